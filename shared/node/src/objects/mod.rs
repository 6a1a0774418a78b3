//! Object stores and web servers: S3, Google Cloud Storage, Azure Blob Storage, HTTP.
//!
//! Every call blocks, so callers use their own threads. Credentials and endpoints come from environment variables, the
//! user's configuration files or the machine's metadata service, and never from a job.

mod aws;
mod concurrent;
mod configured;
mod endpoint;
mod list;
mod read;
mod reason;
mod transport;
mod uploads;
mod web;
mod write;
mod xml;

pub use crate::object_error::ObjectError;
pub use crate::object_url::{ObjectUrl, SharedUrls, is_url};
pub use concurrent::concurrently;
pub(crate) use endpoint::bucket_mount;
pub use list::{ListScope, ListedObject};
pub use uploads::{FailedUpload, UploadQueue};
pub use write::{ObjectVersion, StagedObject};

use crate::config::{LimitsConfig, Network};
use futures_util::FutureExt;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::http::HttpBuilder;
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, GetOptions, ObjectMeta, ObjectStore, RetryConfig};
use parking_lot::Mutex;
use quipu_spec::dataset::PinnedObject;
use std::collections::HashMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock, OnceLock, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::runtime::Runtime;
use transport::{Connector, ObjectRead};

/// The time for which a server may stay silent before a request fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The time without a response after which a warning is logged.
const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The Tokio runtime for all object store requests of the process. It is a dedicated runtime, so that threads of any
/// other runtime may block while they wait for a request.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("objects").enable_all().build()
});

impl From<ObjectError> for io::Error {
    fn from(error: ObjectError) -> Self {
        Self::other(error)
    }
}

/// The object store clients of one process. Nothing is set up before the first request.
pub struct ObjectStores {
    /// The URLs that jobs may read.
    pub inputs: SharedUrls,
    /// The URLs that jobs may write.
    pub outputs: SharedUrls,
    /// The private networks in which web servers may be contacted, in addition to the public Internet. `None` allows
    /// all addresses.
    networks: Option<Vec<Network>>,
    retry_for: Duration,
    cache_bytes: u64,
    cache: OnceLock<read::BlockCache>,
    clients: Arc<Mutex<HashMap<String, Client>>>,
    /// The total size of the bodies that are being uploaded in single requests.
    uploading_bytes: Arc<AtomicU64>,
}

/// The client of one bucket or web server.
#[derive(Clone)]
struct Client {
    store: Arc<dyn ObjectStore>,
    /// The client for listing objects; `None` for a web server, which cannot be listed.
    lister: Option<Arc<dyn PaginatedListStore>>,
    /// Whether the store requires all parts of a multipart upload, except the last, to have the same size.
    needs_equal_parts: bool,
    /// When a test last confirmed that the bucket enforces conditional writes.
    conditions_tested_at: Arc<Mutex<Option<Instant>>>,
    /// The client for uploads without a SHA-256 of the body, if this is an S3 bucket that can use them.
    unsigned: Option<Arc<aws::UnsignedUploads>>,
}

impl Client {
    fn for_bucket<S: ObjectStore + PaginatedListStore>(store: S) -> Self {
        let store = Arc::new(store);
        Self {
            lister: Some(Arc::clone(&store) as _),
            store,
            needs_equal_parts: false,
            conditions_tested_at: Arc::default(),
            unsigned: None,
        }
    }
}

// `ObjectStores` is unwind-safe, because its locks guard only caches. This lets users pass library types that contain
// it into `catch_unwind`.
impl UnwindSafe for ObjectStores {}
impl RefUnwindSafe for ObjectStores {}

/// The `Debug` output omits the clients, because they hold credentials.
impl fmt::Debug for ObjectStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStores").field("inputs", &self.inputs).finish_non_exhaustive()
    }
}

/// The default `ObjectStores` allows access to no URL.
impl Default for ObjectStores {
    fn default() -> Self {
        Self::for_node(&LimitsConfig::default(), Default::default(), Vec::new())
    }
}

fn pinned(url: String, meta: ObjectMeta) -> PinnedObject {
    PinnedObject { url, bytes: meta.size, etag: meta.e_tag.unwrap_or_default() }
}

impl ObjectStores {
    /// Creates unrestricted stores, for a command and its embedded cluster, which act with the user's rights.
    pub fn for_user(limits: &LimitsConfig) -> Self {
        let (retry_for, cache_bytes) = (Duration::from_millis(limits.object_retry_ms), limits.object_cache_bytes_max);
        let (cache, clients, uploading_bytes) = Default::default();
        Self {
            inputs: SharedUrls::Any,
            outputs: SharedUrls::Any,
            networks: None,
            retry_for,
            cache_bytes,
            cache,
            clients,
            uploading_bytes,
        }
    }

    /// Creates the stores of a node, which acts on behalf of tenants. `prefixes` holds the URL prefixes that the node
    /// may read, followed by the prefixes that it may write.
    pub fn for_node(limits: &LimitsConfig, prefixes: [Vec<String>; 2], networks: Vec<Network>) -> Self {
        let [inputs, outputs] = prefixes.map(SharedUrls::Below);
        Self { inputs, outputs, networks: Some(networks), ..Self::for_user(limits) }
    }

    /// Returns a read-only copy of these stores for a tenant, restricted to the URLs in `inputs`. The copy shares the
    /// connections of the original.
    pub fn reading_only(&self, inputs: SharedUrls) -> Self {
        Self {
            inputs,
            outputs: SharedUrls::Below(Vec::new()),
            networks: self.networks.clone(),
            retry_for: self.retry_for,
            cache_bytes: self.cache_bytes,
            cache: OnceLock::new(),
            clients: Arc::clone(&self.clients),
            uploading_bytes: Arc::default(),
        }
    }

    fn client(&self, url: &ObjectUrl) -> Result<Client, ObjectError> {
        let clients = || self.clients.lock();
        if let Some(client) = clients().get(&url.root) {
            return Ok(client.clone());
        }
        let client = self.connect(&url.root)?;
        Ok(clients().entry(url.root.clone()).or_insert(client).clone())
    }

    fn connect(&self, root: &str) -> Result<Client, ObjectError> {
        quipu_net::trust::install_crypto_provider();
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: self.retry_for };
        Ok(match root.split_once("://") {
            Some(("s3", _)) => {
                let builder = aws::builder()?.with_url(root).with_retry(retry);
                let is_r2 = aws::endpoint(&builder).is_some_and(|url| url.contains(".r2.cloudflarestorage.com"));
                let store = builder.clone().build()?;
                let unsigned = aws::UnsignedUploads::new(builder, &store).map(Arc::new);
                Client { needs_equal_parts: is_r2, unsigned, ..Client::for_bucket(store) }
            }
            Some(("gs", _)) => {
                let builder = GoogleCloudStorageBuilder::from_env().with_http_connector(Connector::default());
                Client::for_bucket(builder.with_url(root).with_retry(retry).build()?)
            }
            Some(("az", _)) => {
                let builder = MicrosoftAzureBuilder::from_env().with_http_connector(Connector::default());
                Client::for_bucket(builder.with_url(root).with_retry(retry).build()?)
            }
            _ => {
                let guard = self.networks.clone().map(web::GuardedWeb);
                // Check the server's address here, because a literal IP address bypasses the DNS resolver that blocks
                // private addresses. Host names are checked again at each connection.
                if let Some(guard) = &guard
                    && let Some(found) = reqwest::Url::parse(root).ok().and_then(|url| url.socket_addrs(|| None).ok())
                {
                    guard.reachable(root, found).map_err(|error| ObjectError::PrivateHost(error.to_string()))?;
                }
                let builder = HttpBuilder::new().with_client_options(ClientOptions::new().with_allow_http(true));
                let store =
                    builder.with_url(root).with_retry(retry).with_http_connector(Connector { guard }).build()?;
                Client {
                    store: Arc::new(store),
                    lister: None,
                    needs_equal_parts: false,
                    conditions_tested_at: Arc::default(),
                    unsigned: None,
                }
            }
        })
    }

    /// Sends `request` for the key of `url` to its store, and blocks for the response.
    fn ask<T: Send + 'static, F: Future<Output = Result<T, ObjectError>> + Send + 'static>(
        &self,
        url: &str,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T, ObjectError> {
        let parsed = ObjectUrl::parse(url)?;
        wait(url, request(self.client(&parsed)?.store, parsed.key))
    }

    /// Returns the current version of an object. The ETag is empty if the object cannot be read in ranges, and must be
    /// downloaded in one request.
    pub fn head(&self, url: &str) -> Result<PinnedObject, ObjectError> {
        let parsed = ObjectUrl::parse(url)?;
        let options = read_options(&parsed);
        let mut meta = self.ask(url, |store, key| async move {
            match store.get_opts(&key, GetOptions { head: true, ..options.clone() }).await {
                // Repeat the refused request as a GET, because the response to a HEAD request has no body that explains
                // the refusal.
                Err(error) if reason::is_unexplained(&error) => Ok(store.get_opts(&key, options).await?.meta),
                answer => Ok(answer?.meta),
            }
        })?;
        // Drop the ETag of a URL without a valid key, which makes the caller download the object. Nodes cannot read it
        // in place, because it matches no allowed prefix.
        if !parsed.has_key() {
            meta.e_tag = None;
        }
        Ok(pinned(url.to_owned(), meta))
    }
}

/// Returns the options with which the object at a URL is read.
fn read_options(url: &ObjectUrl) -> GetOptions {
    let mut options = GetOptions::default();
    if let Some(web) = &url.web {
        options.extensions.insert(ObjectRead::Web(web.clone()));
    } else if url.root.starts_with("gs:") {
        options.extensions.insert(ObjectRead::Google);
    }
    options
}

fn wait<T: Send + 'static>(
    url: &str,
    request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
) -> Result<T, ObjectError> {
    PendingResponse::new(url, request)?.wait()
}

/// The response to a request that runs in the background.
struct PendingResponse<T> {
    url: String,
    answer: mpsc::Receiver<Result<T, ObjectError>>,
}

impl<T: Send + 'static> PendingResponse<T> {
    fn new(
        url: &str,
        request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
    ) -> Result<Self, ObjectError> {
        let runtime = RUNTIME.as_ref().map_err(|error| ObjectError::Unavailable(error.to_string()))?;
        let (sender, answer) = mpsc::sync_channel(1);
        // Boxing the task compiles Tokio's task machinery once for all kinds of requests.
        runtime.spawn(async move { drop(sender.send(request.await)) }.boxed());
        Ok(Self { url: url.to_owned(), answer })
    }

    fn wait(self) -> Result<T, ObjectError> {
        let answered = self.answer.recv_timeout(WAIT_LOGGED_AFTER).or_else(|_| {
            tracing::warn!(url = self.url, "waiting for object storage that is slow, throttling or unreachable");
            self.answer.recv()
        });
        answered.map_err(|_| ObjectError::Unavailable("the request was given up".into()))?
    }
}
