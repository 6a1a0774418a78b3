//! The HTTP API of a master, over HTTP/1.1 and HTTP/2, with TLS on every address except loopback; and the same calls as
//! gRPC ([`grpc`]).
//!
//! [`serve`] binds and accepts, and [`connection`] serves one connection. [`routing`] finds a request's endpoint, and
//! [`guard`] admits the request by that endpoint's declaration and by its caller ([`callers`]). Each module of handlers
//! declares its own endpoints; [`endpoints`] lists them, and [`openapi`] describes them. A follower relays requests to
//! the leader ([`relay`]). The [`JobService`] makes all decisions about jobs; this module only checks ownership. A
//! panic in a handler ends only its own request.

mod arrival;
mod base_path;
mod batch;
mod body;
mod callers;
mod clocks;
mod cluster;
mod compress;
mod connection;
mod debug;
mod decompress;
mod detail;
mod endpoints;
mod eval;
mod events;
mod extract;
pub mod grpc;
mod guard;
mod jobs;
mod library;
mod memory;
mod metrics;
mod openapi;
mod pacing;
mod relay;
mod repoll;
mod routing;
mod schedules;
mod server;
mod sessions;
mod stall;
mod storage;
mod streams;
mod strict_lines;
mod tags;
#[cfg(test)]
pub(crate) mod tests;
mod tokens;
mod trace;
mod workbooks;

pub use crate::web::pages::{DocumentFiles, PageSources};
pub use relay::{MasterPeers, PROTOCOL};
pub use server::{HttpError, serve};

use crate::feed::ClusterFeed;
use crate::metrics::Metrics;
use crate::profile::Profiler;
use crate::ui::Ui;
use crate::web::endpoint::Endpoint;
use crate::web::limiter::StreamLimiter;
use axum::Router;
use axum::extract::{FromRef, Request, State};
use axum::http::{HeaderName, HeaderValue, Method, header};
use axum::middleware::{self, Next};
use axum::response::Response;
use base_path::BasePath;
use bytes::Bytes;
use governor::DefaultDirectRateLimiter;
use pacing::{Logins, Pacing};
use quipu_api::api::{IDEMPOTENCY_KEY_HEADER, TRACEPARENT_HEADER};
use quipu_api::service::JobService;
use quipu_master_access::audit::AuditLog;
use quipu_master_access::pool::PermitPool;
use quipu_master_access::sessions::Sessions;
use quipu_master_access::tokens::TokenTable;
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_store::Store;
use quipu_master_store::memory::MemoryLedger;
use quipu_net::trust::SessionKeys;
use quipu_node::config::{LimitsConfig, Network};
use quipu_node::live::Live;
use relay::Relay;
use routing::Endpoints;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_rustls::rustls;
use tokio_util::sync::CancellationToken;
use tower_http::cors::CorsLayer;

/// Returns whether a bearer token is one of the cluster's. It must take the same time for every wrong token.
pub type TokenVerifier = Arc<dyn Fn(&str) -> bool + Send + Sync>;
/// Returns the cluster's id for a bearer token that was made of its secret and another id.
pub type RelativeToken = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;
/// Returns whether the master takes jobs now, for `/readyz`.
pub type ReadyProbe = Arc<dyn Fn() -> bool + Send + Sync>;

#[derive(Clone)]
pub struct HttpConfig {
    /// The address to listen on; port 0 lets the system choose. Any address but loopback needs `tls`.
    pub bind: SocketAddr,
    /// Certificate and key. Its ALPN protocols are replaced by those that the server speaks.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    pub tokens: TokenVerifier,
    /// By default, none is known.
    pub relatives: RelativeToken,
    pub token_table: Arc<TokenTable>,
    /// Seal the sessions of browsers; by default they end with this server.
    pub session_keys: Live<SessionKeys>,
    /// Where it is recorded who has logged out.
    pub store: Option<Arc<Store>>,
    /// Set where several masters share a job log: then the leader answers what the others are asked.
    pub peers: Option<MasterPeers>,
    /// The folder whose place only operators are told.
    pub data_dir: Option<PathBuf>,
    pub audit: Option<AuditLog>,
    /// Whether jobs are accepted; by default always.
    pub ready: ReadyProbe,
    /// Host names, without port, under which clients may call this master. Loopback names and the address that a
    /// connection came in on are always allowed.
    pub allowed_hosts: Vec<String>,
    /// Origins of other sites whose pages may call the API; none by default.
    pub cors_origins: Vec<String>,
    /// The path under which a reverse proxy serves it; empty for none.
    pub base_path: String,
    pub pages: PageSources,
    /// Proxies that are believed whom they say that they ask for.
    pub trusted_proxies: Vec<Network>,
    /// The service's engine for formulas at once: its figures are among the metrics.
    pub eval: Arc<EvalEngine>,
    pub limits: LimitsConfig,
    pub protocol: ProtocolLimits,
    /// The metrics that `/metrics` exports, in which requests are counted.
    pub metrics: Arc<Metrics>,
    /// The limits that may change while it serves (`LIVE_KEYS` of the configuration); without it, none changes.
    pub live: Option<Live<LimitsConfig>>,
    /// The ledger of the whole master; without it, requests have one of their own.
    pub memory: Option<Arc<MemoryLedger>>,
}

impl HttpConfig {
    /// The default configuration: no TLS, no further host names, always ready.
    pub fn new(bind: SocketAddr, tokens: TokenVerifier) -> Self {
        Self {
            bind,
            tls: None,
            tokens,
            relatives: Arc::new(|_| None),
            token_table: Arc::default(),
            session_keys: Live::new(SessionKeys::new(&[rand::random()])),
            store: None,
            peers: None,
            data_dir: None,
            audit: None,
            ready: Arc::new(|| true),
            allowed_hosts: Vec::new(),
            cors_origins: Vec::new(),
            base_path: String::new(),
            pages: PageSources { documents: |_| None, settings: Live::default(), uploads: None },
            trusted_proxies: Vec::new(),
            eval: EvalEngine::new(EvalConfig::default()),
            limits: LimitsConfig::default(),
            protocol: ProtocolLimits::default(),
            metrics: Arc::default(),
            live: None,
            memory: None,
        }
    }
}

/// Limits of the protocols that nobody has to set, beside those of the configuration. Without any
/// of them, a client could hold the server's memory, its sockets or its tasks for as long as it likes.
#[derive(Clone, Debug)]
pub struct ProtocolLimits {
    /// Bytes of a request's head. It has little more than the token and a trace context.
    pub head_bytes_max: usize,
    /// Concurrent requests of one connection of HTTP/2.
    pub h2_streams_max: u32,
    /// How long a connection of HTTP/2 without requests is kept.
    pub h2_idle_timeout: Duration,
    /// Formulas of one stream that are being evaluated; further ones are read when these are answered.
    pub evaluations_in_flight_max: usize,
    pub handshake_timeout: Duration,
    /// For a whole request head, from the moment at which the server waits for it: so also how long an idle connection
    /// is kept.
    pub head_timeout: Duration,
    /// For a client that does not read its answer. Long, because a person may page through results.
    pub write_stall_timeout: Duration,
    /// For the first results of a job that has not ended, before its stream begins: a failure in this time is answered
    /// with its reason. Most small jobs end in it. Short, since the request keeps its permit.
    pub small_job_patience: Duration,
    /// For requests in flight when the server is told to stop.
    pub drain_timeout: Duration,
    /// Between comments on a silent event stream, so that both sides notice a broken connection.
    pub keep_alive_interval: Duration,
}

impl Default for ProtocolLimits {
    fn default() -> Self {
        Self {
            head_bytes_max: 32 << 10,
            h2_streams_max: 128,
            h2_idle_timeout: Duration::from_secs(300),
            evaluations_in_flight_max: 64,
            handshake_timeout: Duration::from_secs(10),
            head_timeout: Duration::from_secs(30),
            write_stall_timeout: Duration::from_secs(600),
            small_job_patience: Duration::from_millis(50),
            drain_timeout: Duration::from_secs(10),
            keep_alive_interval: Duration::from_secs(15),
        }
    }
}

/// The state that every handler of the API gets.
struct Api {
    endpoints: Endpoints,
    service: Arc<dyn JobService>,
    tokens: TokenVerifier,
    relatives: RelativeToken,
    token_table: Arc<TokenTable>,
    sessions: Sessions,
    /// The job log, where there is one.
    store: Option<Arc<Store>>,
    relay: Option<Relay>,
    /// Whether cookies may travel over TLS only.
    secure: bool,
    data_dir: Option<String>,
    audit: Option<AuditLog>,
    pacing: Pacing,
    /// Limits the denials a second that are audited.
    denials_audited: DefaultDirectRateLimiter,
    ready: ReadyProbe,
    allowed_hosts: Vec<String>,
    cors_origins: Vec<String>,
    base: Option<Arc<BasePath>>,
    pages: PageSources,
    /// The OpenAPI document, which is written when somebody first asks for it.
    document: OnceLock<Bytes>,
    trusted_proxies: Vec<Network>,
    limits: LimitsConfig,
    protocol: ProtocolLimits,
    metrics: Arc<Metrics>,
    profiler: Profiler,
    /// The present limits, for those that may change.
    live: Live<LimitsConfig>,
    in_flight: Semaphore,
    /// For the bodies of these and of their answers.
    memory: Arc<MemoryLedger>,
    /// For operators where others take all of `in_flight`.
    operators_in_flight: Semaphore,
    clients: guard::Clients,
    /// Places of requests without a token, by address.
    strangers: Arc<PermitPool<Option<IpAddr>, ()>>,
    logins: Logins,
    streams: Arc<StreamLimiter>,
    feed: Arc<ClusterFeed>,
    /// Cancelled when the server is to stop.
    stop: CancellationToken,
}

quipu_spec::impl_send_sync!(Api {
    endpoints,
    service,
    tokens,
    relatives,
    token_table,
    sessions,
    store,
    relay,
    secure,
    data_dir,
    audit,
    pacing,
    denials_audited,
    ready,
    allowed_hosts,
    cors_origins,
    base,
    pages,
    document,
    trusted_proxies,
    limits,
    protocol,
    metrics,
    profiler,
    live,
    in_flight,
    memory,
    operators_in_flight,
    clients,
    strangers,
    logins,
    streams,
    feed,
    stop
});

impl Api {
    fn ui(&self) -> Ui {
        Ui {
            permits: Default::default(),
            service: Arc::clone(&self.service),
            feed: Arc::clone(&self.feed),
            streams: Arc::clone(&self.streams),
            sources: self.pages.clone(),
            audit: self.audit.clone(),
            chapters: OnceLock::new(),
            keep_alive: self.protocol.keep_alive_interval,
            stop: self.stop.clone(),
        }
    }
}

type ApiState = State<Arc<Api>>;

/// An endpoint of this server. The guard adds it to the extensions of a request that it admits.
type Declared = Arc<Endpoint<HttpState>>;

/// The state of the router: handlers of the API take one part, pages of the dashboard the other.
#[derive(Clone)]
struct HttpState {
    api: Arc<Api>,
    ui: Arc<Ui>,
}

impl FromRef<HttpState> for Arc<Api> {
    fn from_ref(state: &HttpState) -> Self {
        Arc::clone(&state.api)
    }
}

impl FromRef<HttpState> for Arc<Ui> {
    fn from_ref(state: &HttpState) -> Self {
        Arc::clone(&state.ui)
    }
}

impl HttpState {
    fn new(api: Api) -> Self {
        Self { ui: Arc::new(api.ui()), api: Arc::new(api) }
    }
}

fn router(state: HttpState) -> Router {
    let api = Arc::clone(&state.api);
    let router = guarded(api.endpoints.router().with_state(state).merge(grpc::router(&api)), &api);
    match &api.base {
        // A layer of the router itself would come after the path has chosen the route.
        Some(base) => Router::new()
            .fallback_service(router)
            .layer(middleware::from_fn_with_state(Arc::clone(base), base_path::serve_under)),
        None => router,
    }
}

/// The stages that a request has yet to pass, with its handler.
trait NextStage: Send {
    fn run(self, request: Request) -> impl Future<Output = Response> + Send;
}

impl<F: FnOnce(Request) -> A + Send, A: Future<Output = Response> + Send> NextStage for F {
    fn run(self, request: Request) -> impl Future<Output = Response> + Send {
        self(request)
    }
}

/// The stages of every request, from the handler outward. They are one layer of the router, because each layer clones
/// all those within it for every request.
async fn stages(State(api): ApiState, request: Request, handler: Next) -> Response {
    let api = &api;
    let relayed = async move |request| match api.relay {
        // Its state is large, and a master that is alone would move it about for nothing.
        Some(_) => Box::pin(relay::pass_on(State(Arc::clone(api)), request, handler)).await,
        None => handler.run(request).await,
    };
    let traced = move |request| trace::trace(request, relayed);
    let guarded = move |request| guard::guard(api, request, traced);
    // Outside of the guard, so that refused requests are counted too.
    let measured = move |request| metrics::measure(api, request, guarded);
    grpc::translate(api, request, measured).await
}

/// Adds the guard and the other stages to every route.
fn guarded(router: Router, api: &Arc<Api>) -> Router {
    let router = router.layer(middleware::from_fn_with_state(Arc::clone(api), stages));
    match cors(&api.cors_origins) {
        Some(layer) => router.layer(layer),
        None => router,
    }
}

/// Tells browsers which other origins may read answers; without any, no headers are sent. Cookies of other origins are
/// never accepted.
fn cors(origins: &[String]) -> Option<CorsLayer> {
    let origins: Vec<HeaderValue> = origins.iter().filter_map(|origin| origin.parse().ok()).collect();
    if origins.is_empty() {
        return None;
    }
    let asked = [IDEMPOTENCY_KEY_HEADER, TRACEPARENT_HEADER, "last-event-id"].map(HeaderName::from_static);
    Some(
        CorsLayer::new()
            .allow_origin(origins)
            .allow_methods([Method::GET, Method::POST, Method::PUT, Method::DELETE])
            .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE].into_iter().chain(asked).collect::<Vec<_>>())
            .expose_headers([header::LOCATION, header::RETRY_AFTER]),
    )
}
