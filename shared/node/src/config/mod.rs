//! Layered configuration: flag > `QUIPU_*` > context > `./quipu.toml` > the user's file > the system's file > default.
//!
//! One struct for everything, so that one file can serve all machines of a cluster. Unknown keys are refused, values are
//! checked once, and each error names the key, where it stands, and the fix. [`Loaded`] knows where each value came from.

mod address;
mod context;
mod layers;
mod network;
mod profile;
mod reload;
mod validate;

pub use address::{parse_address, parse_ip};
pub use context::{Contexts, LOCAL as LOCAL_CONTEXT};
pub use network::Network;
pub use profile::BUILT_IN as PROFILES_BUILT_IN;
pub use reload::{Change, LIVE_KEYS, changes, is_live};
pub use validate::{SLOTS_MAX, WEIGHT_MAX};

pub use layers::{ConfigError, ContextUse, Loaded, Overrides, Shown, Surroundings};

use crate::files::SharedFolders;
use address::{listen_address, optional_address};
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::ids::NodeId;
use quipu_spec::job::FunctionSet;
pub use quipu_spec::scheduling::{PlacementPolicy, SchedulerSettings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// Where gossip listens unless told otherwise; one port for all nodes makes seeds easy to write.
pub const GOSSIP_PORT: u16 = 7400;
/// Where masters listen for workers.
pub const RPC_PORT: u16 = 7401;
/// Where masters serve clients.
pub const HTTP_PORT: u16 = 7402;
/// Of masters for each other.
pub const PEERS_PORT: u16 = 7403;
/// The default of `master.election_ms`.
pub const ELECTION_MS: u64 = 1_000;

/// Everything that can be configured. Options without a value are `None`; their defaults depend on the command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How commands reach a cluster and print results.
    pub client: ClientSettings,
    /// Functions that formulas may call beside the built-in ones.
    pub functions: FunctionsConfig,
    /// Settings that all nodes of one cluster share.
    pub cluster: ClusterConfig,
    /// How nodes find each other.
    pub gossip: GossipSettings,
    /// Of `quipu master`.
    pub master: MasterConfig,
    /// Of `quipu worker`, and of embedded clusters.
    pub worker: WorkerConfig,
    /// Limits on the work that is accepted.
    pub limits: LimitsConfig,
    /// How work is cut and watched.
    pub scheduler: SchedulerSettings,
    /// Quotas of namespaces, by name. One that is not named may take what the limits leave.
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// What is logged and how.
    pub log: LogConfig,
    /// Where traces go.
    pub telemetry: TelemetryConfig,
}

impl Config {
    /// The folders whose tables this node opens by their paths, for whatever namespace.
    pub fn shared_folders(&self) -> SharedFolders {
        let own = self.namespaces.values().filter_map(|quota| quota.shared_paths.as_ref()).flatten();
        SharedFolders::Below(self.cluster.shared_paths.iter().chain(own).cloned().collect())
    }
}

/// The quotas of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamespaceQuota {
    /// Its jobs that have not ended.
    pub jobs_pending_max: Option<usize>,
    /// Bytes of their specs.
    pub pending_bytes_max: Option<u64>,
    /// Bytes of its jobs' results on the disk, those of reductions included, for as long as they are kept.
    pub result_bytes_max: Option<u64>,
    /// Bytes of the tables that were uploaded to it.
    pub upload_bytes_max: Option<u64>,
    /// Bytes of the specs of its recurring jobs.
    pub schedule_bytes_max: Option<u64>,
    /// Rows a second that its jobs are leased, all together.
    pub rows_per_s_max: Option<u64>,
    /// Its share of the executors, in proportion to those of other namespaces with work to do; 1 unless set.
    pub weight: Option<u32>,
    /// How many shards of a thousand are executed twice at least, whatever its jobs ask for.
    pub verify_permille: Option<u32>,
    /// The functions that its formulas may call.
    pub functions: Option<FunctionSet>,
    /// Folders whose tables it may open by their paths, instead of `cluster.shared_paths`.
    pub shared_paths: Option<Vec<PathBuf>>,
    /// Prefixes of the objects that it may have nodes read, instead of `cluster.shared_urls`.
    pub shared_urls: Option<Vec<String>>,
    /// Prefixes of the objects that it may have workers write, instead of `cluster.output_urls`.
    pub output_urls: Option<Vec<String>>,
}

/// How commands reach a cluster and print results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientSettings {
    /// URL of the cluster's master, or of several, separated by commas; without it commands run on an embedded cluster.
    pub cluster: Option<String>,
    /// File with a client's token, as `quipu secret token` prints it.
    pub token_file: Option<PathBuf>,
    /// File with the authority that signed the master's certificate, as `quipu secret ca` prints it.
    pub ca_file: Option<PathBuf>,
    /// The namespace of what is submitted and listed; a token that is kept to one needs none.
    pub namespace: Option<Namespace>,
    /// Form of results.
    pub output: Option<OutputFormat>,
}

/// Functions that formulas may call beside the built-in ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FunctionsConfig {
    /// Their definitions, one a line, as `bmi(kg, m) = kg / (m * m)`.
    pub define: String,
}

/// Form of results, as `-O` takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutputFormat {
    /// One value a line.
    Plain,
    /// One JSON document.
    Json,
    /// One JSON object a line.
    Ndjson,
    /// Comma-separated values with a header.
    Csv,
    Table,
}

/// Settings that all nodes of one cluster share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// Name of the cluster; two clusters with one secret stay apart by it.
    pub id: String,
    /// File with the cluster's secrets, one a line: the first signs, all are accepted.
    pub secret_file: Option<PathBuf>,
    /// Own certificate of this node (PEM), instead of one that the secret's authority signs.
    pub tls_cert: Option<PathBuf>,
    /// Its private key (PEM).
    pub tls_key: Option<PathBuf>,
    /// The authority that signed the nodes' certificates (PEM).
    pub tls_ca: Option<PathBuf>,
    /// Begin also with certificates from files that have expired.
    pub accept_expired: bool,
    /// Folder for state: secrets that were made here, uploads, results.
    pub data_dir: Option<PathBuf>,
    /// Folders of a file system that all nodes share: tables in them may be opened by their paths (`--shared`), by every
    /// namespace without `shared_paths` of its own.
    pub shared_paths: Vec<PathBuf>,
    /// Prefixes of the objects that nodes read for every namespace without `shared_urls` of its own.
    pub shared_urls: Vec<String>,
    /// Networks beside the public Internet in which the web servers of those prefixes may be.
    pub shared_networks: Vec<Network>,
    /// Prefixes of the objects that workers write for every namespace without `output_urls` of its own.
    pub output_urls: Vec<String>,
    /// Make nothing up: without `cluster.secret_file`, and a master without `cluster.data_dir`, a node does not start.
    pub strict: bool,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            id: "quipu".into(),
            secret_file: None,
            tls_cert: None,
            tls_key: None,
            tls_ca: None,
            accept_expired: false,
            data_dir: None,
            shared_paths: Vec::new(),
            shared_urls: Vec::new(),
            shared_networks: Vec::new(),
            output_urls: Vec::new(),
            strict: false,
        }
    }
}

/// How nodes find each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipSettings {
    /// `HOST:PORT` of nodes to join through; any node will do.
    pub seeds: Vec<String>,
    /// `IP` or `IP:PORT` that others reach this node at, where that is not the bound address; `auto` takes the address of the route to the first seed.
    pub advertise: Option<String>,
    /// Time between two probes.
    pub period_ms: u64,
    /// How long a suspect may answer before it is down.
    pub suspicion_ms: u64,
}

impl Default for GossipSettings {
    fn default() -> Self {
        // Found dead in 2.3 to 3.3 s, at about 1 kB/s a node.
        Self { seeds: Vec::new(), advertise: None, period_ms: 500, suspicion_ms: 1500 }
    }
}

impl GossipSettings {
    /// [`Self::advertise`] as an address; port 0 stands for the bound one. `None` where it is not set, or `auto` (or not
    /// valid, which [`Config::load`] does not let through).
    pub fn advertise_address(&self) -> Option<SocketAddr> {
        parse_address(self.advertise.as_deref()?, 0).ok()
    }

    /// Whether the node has to find out by itself where others reach it.
    pub fn advertises_route(&self) -> bool {
        self.advertise.as_deref() == Some("auto")
    }
}

/// Of `quipu master`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MasterConfig {
    /// Name of the node; without it a fresh one at every start.
    pub node_id: Option<NodeId>,
    /// Where it serves clients; beyond loopback with TLS.
    #[serde(deserialize_with = "listen_address::<_, HTTP_PORT>")]
    pub http: SocketAddr,
    /// Where it listens for workers.
    #[serde(deserialize_with = "listen_address::<_, RPC_PORT>")]
    pub rpc: SocketAddr,
    /// Where it gossips.
    #[serde(deserialize_with = "listen_address::<_, GOSSIP_PORT>")]
    pub gossip: SocketAddr,
    /// Where it talks with other masters, if several share a job log; without it, this one has its log for itself.
    #[serde(deserialize_with = "optional_address::<_, PEERS_PORT>")]
    pub peers: Option<SocketAddr>,
    /// Take part in the job log of the masters that gossip knows, with an empty data folder. Where that is done already, it
    /// changes nothing.
    pub join: bool,
    /// With `master.join`: follow the log without a vote, until `quipu master add` gives it one.
    pub standby: bool,
    /// With `master.join`: the master that is taken out of the log once this one has caught up.
    pub replace: Option<NodeId>,
    /// About how long after the leader's last word another master stands for election; at least ten round trips between them.
    pub election_ms: u64,
    /// How often one of several masters holds its results and uploads against their digests, and replaces damaged ones.
    pub scrub_ms: u64,
    /// Further host names that clients may call it by; they stand in its HTTP certificate too.
    pub host_names: Vec<String>,
    /// Origins of other sites whose pages may ask, such as `https://app.example`; with a bearer token, as everybody.
    pub cors_origins: Vec<String>,
    /// Path under which a reverse proxy serves it, such as `/quipu`; links and cookies then keep to it.
    pub base_path: String,
    /// Addresses and networks of reverse proxies, which are believed what `Forwarded` or `X-Forwarded-*` say of a client.
    pub trusted_proxies: Vec<Network>,
    /// Own certificate for HTTP and gRPC alone (PEM), such as browsers take; read again when they change.
    pub http_cert: Option<PathBuf>,
    /// Its private key (PEM).
    pub http_key: Option<PathBuf>,
    /// Hosts that jobs may have called when they end (`--notify`): names, `*.example.com`, and for addresses that are not
    /// public their networks. Nobody is called unless there are some.
    pub webhook_hosts: Vec<String>,
    /// Threads for formulas that are evaluated at once; 0 means half the cores.
    pub eval_threads: usize,
}

impl Default for MasterConfig {
    fn default() -> Self {
        // Nothing but loopback is bound unless somebody says so.
        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            node_id: None,
            http: loopback(HTTP_PORT),
            rpc: loopback(RPC_PORT),
            gossip: loopback(GOSSIP_PORT),
            peers: None,
            join: false,
            standby: false,
            replace: None,
            election_ms: ELECTION_MS,
            scrub_ms: 86_400_000,
            host_names: Vec::new(),
            cors_origins: Vec::new(),
            base_path: String::new(),
            trusted_proxies: Vec::new(),
            http_cert: None,
            http_key: None,
            webhook_hosts: Vec::new(),
            eval_threads: 0,
        }
    }
}

/// Of `quipu worker`, and of embedded clusters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerConfig {
    /// Name of the node; without it a fresh one at every start.
    pub node_id: Option<NodeId>,
    /// Address that its links go out from; the system chooses unless it is set. Its port is of no meaning.
    #[serde(deserialize_with = "optional_address::<_, 0>")]
    pub rpc: Option<SocketAddr>,
    /// Where it gossips; port 0 takes a free one.
    #[serde(deserialize_with = "listen_address::<_, 0>")]
    pub gossip: SocketAddr,
    /// `HOST:PORT` of the links of masters to dial; the worker takes no part in gossip then.
    pub masters: Vec<String>,
    /// File with the token to join with, where the worker is not to hold the cluster's secret.
    pub join: Option<PathBuf>,
    /// Executors; 0 means one a core.
    pub slots: u32,
    /// Where it stands, for people and placement.
    pub zone: String,
    /// Its share of the shards under `scheduler.placement = "weighted"`; twice the weight, twice the shards.
    pub weight: u32,
    /// How long a worker waits for the master that it has served, before it serves one with another store.
    pub master_wait_ms: u64,
    /// How long a worker that leaves may finish what it has.
    pub drain_ms: u64,
    /// After so long without work the worker drains and exits with 0; 0 means that it stays.
    pub idle_timeout_ms: u64,
    /// After so long it does so whatever it does; 0 means that it stays.
    pub lifetime_ms: u64,
    /// Who evaluates formulas.
    pub tier: TierChoice,
    /// Folder for the outputs of shards of jobs with `--cache`; workers may share one. Without it a worker has no cache, and a
    /// command without a cluster takes `~/.cache/quipu`.
    pub cache_dir: Option<PathBuf>,
    /// Bytes of that folder; the outputs that were not used for longest make room.
    pub cache_bytes_max: u64,
    /// Bytes of decoded pages, indexes of lookups, texts and output that all slots take together; 0 means 256 MiB, and
    /// 64 MiB for each slot beyond the first, but at most half of the memory that the host or its container has. A job whose
    /// rows need more fails. The files of lookups take a quarter as much on top.
    pub memory_bytes_max: u64,
}

/// Memory for the runs of a worker with one slot. With its other memory the process stays under 512 MB.
const SLOT_MEMORY_BYTES: u64 = 256 << 20;
/// Memory for each further slot. It is less, because slots that need much wait for each other.
const FURTHER_SLOT_MEMORY_BYTES: u64 = 64 << 20;

impl WorkerConfig {
    /// [`Self::memory_bytes_max`] for so many slots in a process that can have so much memory.
    pub fn memory_bytes(&self, slots: u32, process_bytes_max: Option<u64>) -> u64 {
        match self.memory_bytes_max {
            0 => {
                let wanted = SLOT_MEMORY_BYTES + FURTHER_SLOT_MEMORY_BYTES * u64::from(slots.saturating_sub(1));
                process_bytes_max.map_or(wanted, |bytes| wanted.min((bytes / 2).max(validate::WORKER_MEMORY_MIN)))
            }
            bytes => bytes,
        }
    }
}

impl Default for WorkerConfig {
    fn default() -> Self {
        let gossip = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self {
            node_id: None,
            rpc: None,
            gossip,
            masters: Vec::new(),
            join: None,
            slots: 0,
            zone: String::new(),
            weight: 1,
            master_wait_ms: 60_000,
            drain_ms: 60_000,
            idle_timeout_ms: 0,
            lifetime_ms: 0,
            tier: TierChoice::Auto,
            cache_dir: None,
            cache_bytes_max: 4 << 30,
            memory_bytes_max: 0,
        }
    }
}

/// Limits on the work that is accepted; more is refused with the limit's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Jobs of one priority that are served at once, in equal parts for namespaces with jobs; each costs memory and a place
    /// in the schedule.
    pub jobs_active_max: usize,
    /// Jobs that have not ended; those that are not served cost a line in memory and their record on the disk.
    pub jobs_pending_max: usize,
    /// Bytes of the specs of jobs that have not ended, on the disk.
    pub pending_bytes_max: u64,
    /// Ended jobs that can still be asked for; the one that would go first goes first.
    pub jobs_kept_max: usize,
    /// How long an ended job can be asked for, unless it says so itself.
    pub retention_ms: u64,
    /// How long at most, where it says so itself.
    pub retention_max_ms: u64,
    /// How long a node is listed that has left or was lost.
    pub nodes_gone_ms: u64,
    /// Jobs that may wait for one.
    pub dependents_max: u32,
    /// Jobs that one may wait for: they are part of its record, which is written again at each change.
    pub dependencies_max: usize,
    /// Labels of a job, which are part of it too.
    pub labels_max: usize,
    /// Runs of a schedule that are made up for at most, after a time without a master.
    pub catch_up_max: u32,
    /// Bytes that results and uploads leave free on the disk of `cluster.data_dir`: with less, they wait or are refused;
    /// with less than half of it, nothing new is taken on.
    pub disk_free_min_bytes: u64,
    /// How long a job waits for room for its results before it fails.
    pub disk_wait_ms: u64,
    /// Formulas of one `eval`; they are held in memory.
    pub formulas_per_job_max: usize,
    /// Rows of one sweep, sample or table. Row numbers stay exact in a double, and so in every client's JSON.
    pub rows_max: u64,
    /// Files of one table.
    pub table_files_max: usize,
    /// Bytes of the temporary copies that a command makes of a table: unpacked, rewritten, or from a pipe.
    pub table_copy_bytes_max: u64,
    /// Bytes of a spreadsheet, unpacked.
    pub sheet_bytes_max: u64,
    /// How long a request to an object store is tried again.
    pub object_retry_ms: u64,
    /// Bytes of objects that a process keeps.
    pub object_cache_bytes_max: u64,
    /// Bytes of a request's body, uploads apart; it is read into memory.
    pub request_bytes_max: usize,
    /// Bytes of one upload; it is spooled to `cluster.data_dir`.
    pub upload_bytes_max: u64,
    /// Bytes of one job's results; they are spooled too.
    pub job_spool_bytes_max: u64,
    /// Bytes of the results of a namespace that has no `result_bytes_max` of its own, for as long as they are kept.
    pub namespace_result_bytes_max: u64,
    /// The same of its uploads.
    pub namespace_upload_bytes_max: u64,
    /// The same of the specs of its recurring jobs, which stay in memory.
    pub namespace_schedule_bytes_max: u64,
    /// Recurring jobs of one namespace.
    pub namespace_schedules_max: usize,
    /// Recurring jobs in all; each is looked at whenever one is due.
    pub schedules_max: usize,
    /// Bytes of their specs, which stay in memory.
    pub schedule_bytes_max: u64,
    /// Functions that namespaces have for their formulas (`quipu function add`), all together; they stay in memory. One
    /// namespace gets half of them.
    pub library_functions_max: usize,
    /// Bytes of their definitions, modules in WebAssembly included.
    pub library_bytes_max: u64,
    /// Requests that are answered at once; more are told to try again.
    pub requests_in_flight_max: usize,
    /// Bytes of memory for the bodies of these and of their answers; parsed, a body counts as four times its text. One
    /// namespace gets half of it.
    pub body_memory_bytes_max: u64,
    /// Bytes of memory for results on their way from workers to the disk; further ones wait.
    pub output_memory_bytes_max: u64,
    /// Bytes of memory for what jobs keep while they are served: merged partials and indexes of tables. One namespace gets
    /// half of it; groups beyond that go to files, and a job that needs more of anything else fails.
    pub job_memory_bytes_max: u64,
    /// Requests of one client, by its address, that are answered at once, so that it does not take the places of all others.
    pub requests_per_client_max: usize,
    /// Namespaces with jobs that have not ended, those apart that are named in the configuration or by a token: these
    /// always have a place.
    pub namespaces_max: usize,
    /// The same that one token has opened.
    pub namespaces_per_token_max: usize,
    /// Tokens of the HTTP API.
    pub tokens_max: usize,
    /// Workers that have joined with a token and hold no secret.
    pub joined_workers_max: u32,
    /// How long the certificate of such a worker is good for; it gets a new one at half of that, while it is linked.
    pub worker_certificate_ms: u64,
    /// Messages a second of such a worker; one that sends more loses its link.
    pub worker_messages_per_s_max: u32,
    /// Requests a second of a token that has no rate of its own; as many may come at once. The cluster's own is not held
    /// to it.
    pub token_requests_per_s_max: u32,
    /// Answers a second and token that refuse (no token, no right, a request that makes no sense) and come at once; further
    /// ones wait a second. Requests without a good token are counted together.
    pub refusals_per_s_max: u32,
    /// Streams of jobs' events at once. When all are taken, the one that is silent for longest of the token or namespace that
    /// has most makes room for one that has fewer; the same holds for the next two.
    pub event_streams_max: usize,
    /// Streams of results at once, those of formulas over gRPC among them.
    pub result_streams_max: usize,
    /// Streams of the cluster as it changes at once, as open pages of the dashboard are.
    pub watchers_max: usize,
    /// Requests and streams at once that a master passes on to the one that leads, where several share a job log.
    pub passed_on_max: usize,
    /// Requests of operators that are answered at once beyond [`Self::requests_in_flight_max`], so that others can't keep
    /// them out.
    pub operator_requests_max: usize,
    /// Requests that need no token at once: logins, and health checks of gRPC. The oldest of the address that has most makes
    /// room for the next.
    pub anonymous_requests_max: usize,
    /// Logins a minute of one address, and of one token; as many may come at once.
    pub logins_per_minute_max: u32,
    /// How long the whole body of a request may take, uploads apart.
    pub body_ms: u64,
    /// The same of a request that needs no token.
    pub anonymous_body_ms: u64,
    /// Bytes a second that every body has to bring, uploads included; counted over [`Self::body_idle_ms`].
    pub body_bytes_per_s_min: u64,
    /// How long a body may bring less.
    pub body_idle_ms: u64,
    /// Log lines a second that strangers can cause by connections that come to nothing; what is left out is counted.
    pub stranger_logs_per_s_max: u32,
    /// Logouts of one token that are remembered until the session would have ended by itself; the oldest goes first.
    pub logouts_max: u32,
    /// How long a browser stays logged in without a request.
    pub session_idle_ms: u64,
    /// How long a webhook may take to answer.
    pub webhook_ms: u64,
    /// How long after a job's end its webhook is called again where that fails, with growing pauses.
    pub webhook_retry_ms: u64,
    /// Webhooks that are called at once.
    pub webhooks_in_flight_max: usize,
    /// Bytes of the audit log's file before the next one is begun; eight are kept.
    pub audit_bytes_max: u64,
    /// Jobs of one batch; the whole of it must fit [`Self::request_bytes_max`].
    pub batch_jobs_max: usize,
    /// Connections of clients. When all are taken, the one that is silent for longest of the address that has most makes room;
    /// a further one is told to try again only where all are in use.
    pub connections_max: usize,
    /// Evaluations of one request to `/v1/eval`.
    pub eval_batch_max: usize,
    /// Bytes of the body of such a request.
    pub eval_bytes_max: usize,
    /// Bytes of parsed formulas that are kept between such requests, and as many of values.
    pub eval_cache_bytes_max: u64,
    /// Such requests that wait for a thread; with more, the token that has most of them is told to try again.
    pub eval_queue_max: usize,
    /// How long such a request may take.
    pub eval_deadline_ms: u64,
    /// Estimated cost up to which such a request is evaluated on the thread that reads it; 0 sends all to threads of
    /// their own.
    pub eval_inline_cost_ns_max: u32,
    /// On each formula. Nothing raises them above [`FormulaLimits::CEILING`].
    pub formula: FormulaLimits,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            jobs_active_max: 1_000,
            jobs_pending_max: 1_000_000,
            pending_bytes_max: 4 << 30,
            jobs_kept_max: 1_000_000,
            retention_ms: 7 * 24 * 3_600_000,
            retention_max_ms: 90 * 24 * 3_600_000,
            nodes_gone_ms: 24 * 3_600_000,
            dependents_max: 1_000,
            table_files_max: 50_000,
            table_copy_bytes_max: 64 << 30,
            sheet_bytes_max: 1 << 30,
            object_retry_ms: 60_000,
            object_cache_bytes_max: 64 << 20,
            dependencies_max: 1_000,
            labels_max: 16,
            catch_up_max: 100,
            disk_free_min_bytes: 256 << 20,
            disk_wait_ms: 3_600_000,
            formulas_per_job_max: 1_000_000,
            rows_max: 1 << 53,
            request_bytes_max: 16 << 20,
            upload_bytes_max: 64 << 30,
            job_spool_bytes_max: 64 << 30,
            namespace_result_bytes_max: 256 << 30,
            namespace_upload_bytes_max: 128 << 30,
            namespace_schedule_bytes_max: 2 << 20,
            namespace_schedules_max: 1_000,
            schedules_max: 10_000,
            schedule_bytes_max: 32 << 20,
            library_functions_max: 10_000,
            library_bytes_max: 64 << 20,
            requests_in_flight_max: 128,
            body_memory_bytes_max: 256 << 20,
            output_memory_bytes_max: 192 << 20,
            job_memory_bytes_max: 192 << 20,
            // 64 connections of one client, each with a request, and some for people beside them.
            requests_per_client_max: 96,
            namespaces_max: 10_000,
            namespaces_per_token_max: 1_000,
            tokens_max: 10_000,
            joined_workers_max: 10_000,
            worker_certificate_ms: 24 * 3_600_000,
            // Several times what a worker of a hundred slots says of the smallest shards.
            worker_messages_per_s_max: 20_000,
            token_requests_per_s_max: 10_000,
            refusals_per_s_max: 500,
            event_streams_max: 512,
            result_streams_max: 512,
            watchers_max: 2_048,
            passed_on_max: 4_096,
            operator_requests_max: 16,
            anonymous_requests_max: 64,
            logins_per_minute_max: 60,
            // 16 MiB at 1 Mbit/s.
            body_ms: 135_000,
            anonymous_body_ms: 5_000,
            body_bytes_per_s_min: 128,
            body_idle_ms: 30_000,
            stranger_logs_per_s_max: 5,
            logouts_max: 1_000,
            session_idle_ms: 12 * 3_600_000,
            webhook_ms: 10_000,
            webhook_retry_ms: 24 * 3_600_000,
            webhooks_in_flight_max: 32,
            audit_bytes_max: 64 << 20,
            batch_jobs_max: 10_000,
            // An idle one takes 20 to 30 kB.
            connections_max: 8_192,
            eval_batch_max: 1_000,
            eval_bytes_max: 1 << 20,
            eval_cache_bytes_max: 32 << 20,
            eval_queue_max: 256,
            eval_deadline_ms: 2_000,
            // About what the way to another thread and back costs.
            eval_inline_cost_ns_max: 20_000,
            formula: FormulaLimits::default(),
        }
    }
}

/// What is logged and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// `error`, `warn`, `info`, `debug`, `trace`, `off`, or directives such as `info,quipu_master=debug`. Libraries log
    /// from `warn` up, unless a directive names them.
    pub level: String,
    /// For people or for machines.
    pub format: LogFormat,
    /// Where masters and workers log, instead of standard error; opened again on SIGHUP.
    pub file: Option<PathBuf>,
    /// Bytes of that file before the next one is begun; four full ones are kept. With 0 it grows, for programs that move
    /// it.
    pub file_bytes_max: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".into(), format: LogFormat::Text, file: None, file_bytes_max: 64 << 20 }
    }
}

/// Form of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Where traces go.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TelemetryConfig {
    /// URL of a collector that takes OTLP over gRPC; without it no trace is exported.
    pub otlp_endpoint: Option<String>,
    /// Part of the traces that begin here which are sampled; of others, whoever began them has decided.
    pub sample_ratio: f64,
    /// Spans that wait to be sent; more are dropped. One takes about 1 kB.
    pub queue_spans_max: usize,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { otlp_endpoint: None, sample_ratio: 1.0, queue_spans_max: 8192 }
    }
}

#[cfg(test)]
mod tests;
