//! Object stores and web servers: S3, Google Cloud Storage, Azure Blob Storage, HTTP.
//!
//! Every call blocks: those who read tables do so on threads of their own. Credentials and endpoints come from the environment
//! of the process, and from nowhere else.

mod configured;
mod read;
mod web;
mod write;

pub use crate::object_error::ObjectError;
pub use crate::object_url::{ObjectUrl, SharedUrls, is_url};
pub use write::{ObjectVersion, StagedObject};

use crate::config::{LimitsConfig, Network};
use futures_util::StreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::http::HttpBuilder;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};
use quipu_spec::dataset::PinnedObject;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError, mpsc};
use std::time::Duration;
use std::{fmt, io};
use tokio::runtime::Runtime;

/// How long one request may take: as long as the crate gives those to buckets.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without an answer the log says what is waited for.
const WAIT_TOLD_AFTER: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Where the machines of clouds give out credentials; they are asked where the environment has none.
const METADATA_HOSTS: [&str; 2] = ["//169.254.169.254/", "//metadata.google.internal/"];
/// Characters of a store's error that are passed on.
const REASON_CHARS_MAX: usize = 300;

/// Carries the requests of the process. It is one of its own, so that threads of any other may wait for it.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("objects").enable_all().build()
});

impl From<object_store::Error> for ObjectError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error as E;
        match error {
            E::NotFound { .. } => Self::NotFound,
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => Self::Denied,
            E::Precondition { .. } | E::AlreadyExists { .. } => Self::Changed,
            E::NotSupported { .. } => Self::NoRanges,
            error if METADATA_HOSTS.iter().any(|host| error.to_string().contains(host)) => Self::NoCredentials,
            error => {
                // The outer ones repeat the request's URL, which may hold a signature, and a body may repeat its headers.
                let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
                let cause = causes.last().map(ToString::to_string).unwrap_or_default();
                let reason: String =
                    cause.chars().take_while(|c| !"?<{\n".contains(*c)).take(REASON_CHARS_MAX).collect();
                // Errors of listings come without a kind.
                match reason.trim_end_matches([':', ' ']) {
                    reason if reason.contains("403 Forbidden") => Self::Denied,
                    reason if reason.contains("404 Not Found") => Self::NotFound,
                    reason => Self::Unavailable(reason.to_owned()),
                }
            }
        }
    }
}

impl From<ObjectError> for io::Error {
    fn from(error: ObjectError) -> Self {
        Self::other(error)
    }
}

/// The stores as one process reaches them. Nothing is set up before the first request.
pub struct ObjectStores {
    /// What its jobs may read.
    pub inputs: SharedUrls,
    /// What they may write.
    pub outputs: SharedUrls,
    /// Networks beside the public Internet in which web servers may be; none where all are allowed.
    networks: Option<Vec<Network>>,
    retry_for: Duration,
    cache_bytes: u64,
    cache: OnceLock<read::BlockCache>,
    clients: Mutex<HashMap<String, Arc<dyn ObjectStore>>>,
}

/// Without its clients, which hold credentials.
impl fmt::Debug for ObjectStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStores").field("inputs", &self.inputs).finish_non_exhaustive()
    }
}

/// Those of a node that may use none.
impl Default for ObjectStores {
    fn default() -> Self {
        Self::of_node(&LimitsConfig::default(), Default::default(), Vec::new())
    }
}

/// An object as a listing has it.
#[derive(Clone, Debug)]
pub struct ListedObject {
    pub object: PinnedObject,
    /// When it was written, in Unix time.
    pub modified_ms: i64,
}

fn pinned(url: String, meta: ObjectMeta) -> PinnedObject {
    PinnedObject { url, bytes: meta.size, etag: meta.e_tag.unwrap_or_default() }
}

impl ObjectStores {
    /// For a command, and the cluster inside it: all that its user reaches.
    pub fn of_user(limits: &LimitsConfig) -> Self {
        let (retry_for, cache_bytes) = (Duration::from_millis(limits.object_retry_ms), limits.object_cache_bytes_max);
        let (cache, clients) = Default::default();
        Self {
            inputs: SharedUrls::Any,
            outputs: SharedUrls::Any,
            networks: None,
            retry_for,
            cache_bytes,
            cache,
            clients,
        }
    }

    /// For a node, which reads below some prefixes for others, and writes below some.
    pub fn of_node(limits: &LimitsConfig, prefixes: [Vec<String>; 2], networks: Vec<Network>) -> Self {
        let [inputs, outputs] = prefixes.map(SharedUrls::Below);
        Self { inputs, outputs, networks: Some(networks), ..Self::of_user(limits) }
    }

    fn client(&self, url: &ObjectUrl) -> Result<Arc<dyn ObjectStore>, ObjectError> {
        let clients = || self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients().get(&url.root) {
            return Ok(Arc::clone(client));
        }
        let client = self.connect(&url.root)?;
        Ok(Arc::clone(clients().entry(url.root.clone()).or_insert(client)))
    }

    fn connect(&self, root: &str) -> Result<Arc<dyn ObjectStore>, ObjectError> {
        quipu_net::trust::install_crypto_provider();
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: self.retry_for };
        Ok(match root.split_once("://") {
            Some(("s3", _)) => Arc::new(AmazonS3Builder::from_env().with_url(root).with_retry(retry).build()?),
            Some(("gs", _)) => {
                Arc::new(GoogleCloudStorageBuilder::from_env().with_url(root).with_retry(retry).build()?)
            }
            Some(("az", _)) => Arc::new(MicrosoftAzureBuilder::from_env().with_url(root).with_retry(retry).build()?),
            _ => {
                // A file of a server without ranges comes in one request, however long that takes.
                let options = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
                let options = options.with_read_timeout(REQUEST_TIMEOUT);
                let web = HttpBuilder::new().with_url(root).with_retry(retry).with_client_options(options);
                let Some(guard) = self.networks.clone().map(web::GuardedWeb) else { return Ok(Arc::new(web.build()?)) };
                // An address in place of a name is never looked up; names are checked again at each connection.
                if let Some(found) = reqwest::Url::parse(root).ok().and_then(|url| url.socket_addrs(|| None).ok()) {
                    guard.reachable(root, found).map_err(|error| ObjectError::PrivateHost(error.to_string()))?;
                }
                Arc::new(web.with_http_connector(guard).build()?)
            }
        })
    }

    /// Asks the store of a URL about its key, and waits.
    fn ask<T: Send + 'static, F: Future<Output = Result<T, ObjectError>> + Send + 'static>(
        &self,
        url: &str,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T, ObjectError> {
        let parsed = ObjectUrl::parse(url)?;
        wait(url, request(self.client(&parsed)?, parsed.key))
    }

    /// The present version of an object. Its tag is empty where the server has none.
    pub fn head(&self, url: &str) -> Result<PinnedObject, ObjectError> {
        Ok(pinned(url.to_owned(), self.ask(url, |store, key| async move { Ok(store.head(&key).await?) })?))
    }

    /// Up to `count_max` objects below a prefix whose URLs are wanted, in any order.
    pub fn list(
        &self,
        prefix: &str,
        count_max: usize,
        is_wanted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<Vec<ListedObject>, ObjectError> {
        let root = ObjectUrl::parse(prefix)?.root;
        self.ask(prefix, |store, key| async move {
            let (mut listing, mut found) = (store.list(Some(&key)), Vec::new());
            while found.len() < count_max {
                let Some(meta) = listing.next().await.transpose()? else { break };
                let (url, modified_ms) = (format!("{root}/{}", meta.location), meta.last_modified.timestamp_millis());
                if is_wanted(&url) {
                    found.push(ListedObject { object: pinned(url, meta), modified_ms });
                }
            }
            Ok(found)
        })
    }
}

fn wait<T: Send + 'static>(
    url: &str,
    request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
) -> Result<T, ObjectError> {
    let runtime = RUNTIME.as_ref().map_err(|error| ObjectError::Unavailable(error.to_string()))?;
    let (sender, answer) = mpsc::sync_channel(1);
    runtime.spawn(async move { drop(sender.send(request.await)) });
    let answered = answer.recv_timeout(WAIT_TOLD_AFTER).or_else(|_| {
        tracing::warn!(url, "waiting for object storage that is slow, throttling or unreachable");
        answer.recv()
    });
    answered.map_err(|_| ObjectError::Unavailable("the request was given up".into()))?
}
