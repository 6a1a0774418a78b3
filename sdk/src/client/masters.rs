//! The addresses of a cluster's masters, and failover between them.

use super::failure::root_cause;
use futures_util::future::select_ok;
use quipu_api::api::READY_PATH;
use quipu_api::service::{Code, ServiceError};
use quipu_net::trust;
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;
use zeroize::Zeroize;

/// How long an idle connection is kept. It is shorter than the server's idle timeout, so that no request races with the
/// server's close.
const POOL_IDLE: Duration = Duration::from_secs(10);
/// Interval of TCP keepalive probes on an idle connection. The connection is closed after three unanswered probes.
/// Streams have no other timeout.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
const TCP_KEEPALIVE_RETRIES: u32 = 3;
/// Timeout of the readiness probes. If no master is ready by then, the masters are tried in the given order.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Masters {
    /// The masters, in the given order. Never empty.
    all: Vec<Master>,
    /// Index of the current master. It stays the same while that master answers.
    turn: AtomicUsize,
    is_probed: OnceCell<()>,
}

pub(super) struct Master {
    pub(super) http: reqwest::Client,
    pub(super) base: Url,
}

impl Masters {
    /// Creates a client for each of the comma-separated `urls`.
    pub(super) fn new(
        urls: &str,
        mut token: Option<String>,
        ca_pem: Option<&[u8]>,
        connect: Duration,
    ) -> Result<Self, ServiceError> {
        let bases = urls.split(',').map(|url| parse_url(url.trim())).collect::<Result<Vec<_>, _>>()?;
        let headers = token.as_deref().map(bearer).transpose();
        token.zeroize();
        let headers = headers?.unwrap_or_default();
        trust::install_crypto_provider();
        let all =
            bases.into_iter().map(|base| Master::new(base, &headers, ca_pem, connect)).collect::<Result<_, _>>()?;
        Ok(Self { all, turn: AtomicUsize::new(0), is_probed: OnceCell::new() })
    }

    /// On the first call, selects the nearest healthy master: the first to report that it is ready.
    pub(super) async fn prefer_nearest(&self) {
        let probe = |(index, master): (usize, &Master)| {
            let request = master.http.get(format!("{}{}", master.base, READY_PATH.trim_start_matches('/')));
            // Reading the body lets the next request reuse the connection.
            Box::pin(async move { request.send().await?.error_for_status()?.bytes().await.map(|_| index) })
        };
        let choose = async || {
            let probes = select_ok(self.all.iter().enumerate().map(probe));
            if let Ok(Ok((nearest, _))) = tokio::time::timeout(PROBE_TIMEOUT, probes).await {
                self.turn.store(nearest, Ordering::Relaxed);
            }
        };
        if self.all.len() > 1 {
            self.is_probed.get_or_init(choose).await;
        }
    }

    /// Skips the readiness probes, so that a test's masters are tried in the given order.
    #[cfg(test)]
    pub(super) fn keep_order(&self) {
        self.is_probed.set(()).expect("no request was sent yet");
    }

    pub(super) fn count(&self) -> u32 {
        self.all.len() as u32
    }

    pub(super) fn turn(&self) -> usize {
        self.turn.load(Ordering::Relaxed)
    }

    pub(super) fn asked(&self) -> &Master {
        &self.all[self.turn()]
    }

    /// Fails over to the master after `failed`. If several requests fail at the same master, only the first advances
    /// the index.
    pub(super) fn pass(&self, failed: usize) {
        let next = (failed + 1) % self.all.len();
        let _ = self.turn.compare_exchange(failed, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl Master {
    /// Creates a separate connection pool for one master, because plain HTTP to loopback must bypass any proxy.
    fn new(base: Url, headers: &HeaderMap, ca_pem: Option<&[u8]>, connect: Duration) -> Result<Self, ServiceError> {
        let mut http = reqwest::Client::builder()
            .default_headers(headers.clone())
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(connect)
            .pool_idle_timeout(POOL_IDLE)
            .tcp_keepalive(TCP_KEEPALIVE)
            .tcp_keepalive_interval(TCP_KEEPALIVE)
            .tcp_keepalive_retries(TCP_KEEPALIVE_RETRIES);
        if is_loopback(&base) {
            http = http.no_proxy();
        }
        http = match ca_pem {
            // Plain HTTP needs no CA certificates, so do not load the system's. Loading them takes time, and fails if
            // the system has none.
            _ if base.scheme() == "http" => http.tls_certs_only([]),
            Some(pem) => http.tls_backend_preconfigured(
                trust::http_client_config(pem).map_err(|e| ServiceError::new(Code::BadCa, e.to_string()))?,
            ),
            None => http,
        };
        let http = http.build().map_err(|error| {
            let message = format!("prepare to call {base}: {}", root_cause(&error));
            ServiceError::new(Code::BadClient, message)
        })?;
        Ok(Self { http, base })
    }
}

fn parse_url(text: &str) -> Result<Url, ServiceError> {
    // A URL may contain a password, so the error message does not quote an invalid URL.
    let bad = |what: &str| ServiceError::new(Code::BadUrl, format!("the cluster's URL {what}; give https://HOST:PORT"));
    let mut url = Url::parse(text).map_err(|error| bad(&format!("does not parse ({error})")))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(bad("has a user name or a password in it; give a token separately"));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(bad("has a query or a fragment"));
    }
    match (url.scheme(), url.host()) {
        ("http" | "https", Some(_)) => {}
        _ => return Err(bad("begins with neither http:// nor https://")),
    }
    if url.scheme() == "http" && !is_loopback(&url) {
        let message = format!("will not send a token to {url} in the clear: use https://");
        return Err(ServiceError::new(Code::PlainHttp, message));
    }
    if !url.path().ends_with('/') {
        url.set_path(&format!("{}/", url.path()));
    }
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || bare.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn bearer(token: &str) -> Result<HeaderMap, ServiceError> {
    let mut line = format!("Bearer {token}");
    let value = HeaderValue::from_str(&line);
    line.zeroize();
    let mut value = value.map_err(|_| ServiceError::new(Code::BadToken, "the token is not visible ASCII"))?;
    value.set_sensitive(true);
    Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
}
