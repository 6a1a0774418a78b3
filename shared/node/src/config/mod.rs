//! Layered configuration: flag > `QUIPU_*` > context > `./quipu.toml` > the user's file > the system's file > default.
//!
//! One struct holds all settings, so that one file can serve all machines of a cluster. Unknown keys are refused,
//! values are checked once, and each error names the key, its source, and the fix. [`Loaded`] records where each value
//! came from.

mod address;
mod context;
mod layers;
mod network;
mod otel;
mod profile;
mod reload;
mod validate;

pub use address::{InvalidSocketAddress, parse_address, parse_ip};
pub use context::{Contexts, LOCAL as LOCAL_CONTEXT};
pub use network::{InvalidNetwork, Network};
pub use reload::{Change, changes, is_live};
pub use validate::{SLOTS_MAX, WEIGHT_MAX};

pub use layers::{ConfigError, ConfigSources, ContextUse, Loaded, Overrides, Shown};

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

/// Default gossip port. Using one port on all nodes makes seeds easy to write.
pub const GOSSIP_PORT: u16 = 7400;
/// Default port on which masters listen for workers.
pub const RPC_PORT: u16 = 7401;
/// Default port on which masters serve clients.
pub const HTTP_PORT: u16 = 7402;
/// Default port on which masters listen for other masters.
pub const PEERS_PORT: u16 = 7403;
/// The maximum number of masters. Each additional master slows every commit, and seven tolerate three failures.
pub const MASTERS_MAX: usize = 7;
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
    /// Settings of `quipu master`.
    pub master: MasterConfig,
    /// Settings of `quipu worker` and of embedded clusters.
    pub worker: WorkerConfig,
    /// Limits on the work that is accepted.
    pub limits: LimitsConfig,
    /// How work is cut and watched.
    pub scheduler: SchedulerSettings,
    /// The number of workers that autoscalers are told to run.
    pub scale: ScaleConfig,
    /// Quotas of namespaces, by name. One that is not named may take what the limits leave.
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// What is logged and how.
    pub log: LogConfig,
    /// Where traces go.
    pub telemetry: TelemetryConfig,
}

impl Config {
    /// Returns the directories whose tables this node may open by path, across all namespaces.
    pub fn shared_folders(&self) -> SharedFolders {
        let own = self.namespaces.values().filter_map(|quota| quota.shared_paths.as_ref()).flatten();
        SharedFolders::Below(self.cluster.shared_paths.iter().chain(own).cloned().collect())
    }

    /// Returns the directories in which this worker may write datasets, across all namespaces.
    pub fn output_folders(&self) -> SharedFolders {
        let own = self.namespaces.values().filter_map(|quota| quota.output_paths.as_ref()).flatten();
        SharedFolders::Below(self.cluster.output_paths.iter().chain(own).cloned().collect())
    }
}

/// The quotas of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamespaceQuota {
    /// Unfinished jobs.
    pub jobs_pending_max: Option<usize>,
    /// Total size of the specs of unfinished jobs.
    pub pending_bytes_max: Option<u64>,
    /// Total size of retained results.
    pub result_bytes_max: Option<u64>,
    /// Total size of uploads.
    pub upload_bytes_max: Option<u64>,
    /// Total size of the specs of schedules.
    pub schedule_bytes_max: Option<u64>,
    /// Rows per second across all jobs.
    pub rows_per_s_max: Option<u64>,
    /// Relative share of the slots, from 1 (the default) to 1000.
    pub weight: Option<u32>,
    /// Minimum number of shards per thousand that are verified.
    pub verify_permille: Option<u32>,
    /// Allowed function set: `none`, `math` or `all`.
    pub functions: Option<FunctionSet>,
    /// Replaces `cluster.shared_paths`. Workers read it only at start.
    pub shared_paths: Option<Vec<PathBuf>>,
    /// Replaces `cluster.shared_urls`. Workers read it only at start.
    pub shared_urls: Option<Vec<String>>,
    /// Replaces `cluster.output_paths`. Workers read it only at start.
    pub output_paths: Option<Vec<PathBuf>>,
    /// Replaces `cluster.output_urls`. Workers read it only at start.
    pub output_urls: Option<Vec<String>>,
}

/// How commands reach a cluster and print results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientSettings {
    /// URL of the master, or several separated by commas. If unset, commands run in-process.
    pub cluster: Option<String>,
    /// File that holds the client's token.
    pub token_file: Option<PathBuf>,
    /// File that holds the CA certificate for verifying the master.
    pub ca_file: Option<PathBuf>,
    /// Namespace for submitting and listing. A scoped token does not need it.
    pub namespace: Option<Namespace>,
    /// Default output format.
    pub output: Option<OutputFormat>,
}

/// Functions that formulas may call beside the built-in ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FunctionsConfig {
    /// User-defined functions, one per line. A master's are available to all its clients.
    pub define: String,
}

/// Output format, as accepted by `-O`.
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
    /// Cluster name. It separates clusters that share a secret.
    pub id: String,
    /// File of secrets, one per line. The first signs; all are accepted.
    pub secret_file: Option<PathBuf>,
    /// This node's certificate (PEM), in place of a derived one.
    pub tls_cert: Option<PathBuf>,
    /// Private key for `cluster.tls_cert` (PEM).
    pub tls_key: Option<PathBuf>,
    /// CA that signed the nodes' certificates (PEM).
    pub tls_ca: Option<PathBuf>,
    /// Start even if a certificate file has expired.
    pub accept_expired: bool,
    /// Directory for the job log, uploads, results and any generated secret.
    pub data_dir: Option<PathBuf>,
    /// Directories whose tables may be read in place with `--shared`.
    pub shared_paths: Vec<PathBuf>,
    /// URL prefixes that nodes may read, such as `s3://lake/sales`.
    pub shared_urls: Vec<String>,
    /// Private networks in which those URLs' web servers may be, such as `10.0.0.0/8`.
    pub shared_networks: Vec<Network>,
    /// Shared directories in which workers may write with `--direct`.
    pub output_paths: Vec<PathBuf>,
    /// URL prefixes that workers may write with `--direct`.
    pub output_urls: Vec<String>,
    /// Zones of shared data, as `PREFIX=ZONE`, such as `s3://lake=eu`. Nearby workers are preferred.
    pub data_zones: Vec<String>,
    /// Refuse to start without a secret file or, for a master, a data directory.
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
            output_paths: Vec::new(),
            output_urls: Vec::new(),
            data_zones: Vec::new(),
            strict: false,
        }
    }
}

/// How nodes find each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GossipSettings {
    /// Gossip addresses (`HOST:PORT`) of nodes to contact first.
    pub seeds: Vec<String>,
    /// `IP` or `IP:PORT` at which others reach this node. `auto` uses the route to the first seed.
    pub advertise: Option<String>,
    /// Interval between probes.
    pub period_ms: u64,
    /// Time a suspected node has to respond before it is declared down.
    pub suspicion_ms: u64,
}

impl Default for GossipSettings {
    fn default() -> Self {
        // These values detect a dead node in 2.3 to 3.3 s, at about 1 kB/s per node.
        Self { seeds: Vec::new(), advertise: None, period_ms: 500, suspicion_ms: 1500 }
    }
}

impl GossipSettings {
    /// Returns [`Self::advertise`] as an address; port 0 stands for the bound port. Returns `None` if the key is unset,
    /// `auto`, or invalid (which [`Config::load`] rejects).
    pub fn advertise_address(&self) -> Option<SocketAddr> {
        parse_address(self.advertise.as_deref()?, 0).ok()
    }

    /// Whether the node must detect its advertised address itself.
    pub fn advertises_route(&self) -> bool {
        self.advertise.as_deref() == Some("auto")
    }
}

/// Settings of `quipu master`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MasterConfig {
    /// Node name. If unset, one is generated.
    pub node_id: Option<NodeId>,
    /// Listen address for clients. TLS is used beyond loopback.
    #[serde(deserialize_with = "listen_address::<_, HTTP_PORT>")]
    pub http: SocketAddr,
    /// Listen address for workers.
    #[serde(deserialize_with = "listen_address::<_, RPC_PORT>")]
    pub rpc: SocketAddr,
    /// Listen address for gossip.
    #[serde(deserialize_with = "listen_address::<_, GOSSIP_PORT>")]
    pub gossip: SocketAddr,
    /// Listen address for other masters. Setting it enables replication.
    #[serde(deserialize_with = "optional_address::<_, PEERS_PORT>")]
    pub peers: Option<SocketAddr>,
    /// Number of masters. They found a job log together, and one with an empty directory replaces its former self.
    pub expect: Option<u16>,
    /// Join the existing masters. The first start needs an empty data directory.
    pub join: bool,
    /// With `master.join`, replicate without voting until `quipu master add`.
    pub standby: bool,
    /// With `master.join`, the master to remove once this one has caught up.
    pub replace: Option<NodeId>,
    /// Zone of this master, such as `eu/a`.
    pub zone: Option<String>,
    /// Region or zone whose masters should lead while one of them is healthy.
    pub leader_zone: Option<String>,
    /// Election timeout. Use at least ten round trips between masters.
    pub election_ms: u64,
    /// Interval at which a replicated master verifies and repairs its files.
    pub scrub_ms: u64,
    /// Additional host names to accept and to include in the HTTP certificate.
    pub host_names: Vec<String>,
    /// Origins allowed by CORS, such as `https://app.example`.
    pub cors_origins: Vec<String>,
    /// Path prefix behind a reverse proxy, such as `/quipu`.
    pub base_path: String,
    /// Addresses or networks whose `Forwarded` and `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<Network>,
    /// Certificate for HTTP and gRPC only (PEM), such as one that browsers accept.
    pub http_cert: Option<PathBuf>,
    /// Private key for `master.http_cert` (PEM).
    pub http_key: Option<PathBuf>,
    /// Hosts that `--notify` may call: names, wildcards, or networks for private addresses.
    pub webhook_hosts: Vec<String>,
    /// Threads for synchronous evaluation; 0 means half the cores.
    pub eval_threads: usize,
}

impl Default for MasterConfig {
    fn default() -> Self {
        // Bind only to loopback by default.
        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            node_id: None,
            http: loopback(HTTP_PORT),
            rpc: loopback(RPC_PORT),
            gossip: loopback(GOSSIP_PORT),
            peers: None,
            expect: None,
            join: false,
            standby: false,
            replace: None,
            zone: None,
            leader_zone: None,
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

/// Settings of `quipu worker` and of embedded clusters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerConfig {
    /// Node name. If unset, each start generates a new one.
    pub node_id: Option<NodeId>,
    /// Source address of outgoing links. Its port is ignored.
    #[serde(deserialize_with = "optional_address::<_, 0>")]
    pub rpc: Option<SocketAddr>,
    /// Listen address for gossip; port 0 picks a free port.
    #[serde(deserialize_with = "listen_address::<_, 0>")]
    pub gossip: SocketAddr,
    /// Listen address (TCP) for other workers. If unset, a worker takes a free port on its gossip interface, or
    /// none without gossip.
    #[serde(deserialize_with = "optional_address::<_, 0>")]
    pub exchange: Option<SocketAddr>,
    /// Link addresses (`HOST:PORT`) of masters to connect to, instead of using gossip.
    pub masters: Vec<String>,
    /// File that holds a join token, for a worker without the secret.
    pub join: Option<PathBuf>,
    /// Concurrent shards; 0 means one per core.
    pub slots: u32,
    /// Failure domain, such as `eu/a`, used for display and placement.
    pub zone: String,
    /// Relative share of shards under `weighted` placement.
    pub weight: u32,
    /// Time to wait for the previous master before serving one with another store.
    pub master_wait_ms: u64,
    /// Time a draining worker has to finish its shards.
    pub drain_ms: u64,
    /// Drain and exit after this long without work; 0 disables it.
    pub idle_timeout_ms: u64,
    /// Drain and exit after this long; 0 disables it.
    pub lifetime_ms: u64,
    /// Execution tier: `auto`, `evalexpr`, `interpreter` or `jit`.
    pub tier: TierChoice,
    /// Directory for `--cache`. If unset, workers have no cache and in-process jobs use `~/.cache/quipu`.
    pub cache_dir: Option<PathBuf>,
    /// Size of the cache. The least recently used entries are evicted.
    pub cache_bytes_max: u64,
    /// Directory for the intermediate data of groups, sorts and window functions. If unset, it is the temporary
    /// directory, or `/var/tmp` if that is in memory.
    pub spill_dir: Option<PathBuf>,
    /// Size of that data. On a cluster, one namespace may take half.
    pub spill_bytes_max: u64,
    /// Memory shared by all slots, at least 64 MiB. 0 means 256 MiB plus 64 MiB per additional slot, capped at half of the host's or
    /// container's memory.
    pub memory_bytes_max: u64,
}

/// Memory for the runs of a worker with one slot. With all other allocations, the process stays under 512 MB.
const SLOT_MEMORY_BYTES: u64 = 256 << 20;
/// Memory for each further slot. It is smaller, because slots that need much memory wait for each other.
const FURTHER_SLOT_MEMORY_BYTES: u64 = 64 << 20;

impl WorkerConfig {
    /// Returns the effective [`Self::memory_bytes_max`] for `slots` slots in a process limited to `process_bytes_max`.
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
            exchange: None,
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
            spill_dir: None,
            spill_bytes_max: 64 << 30,
            memory_bytes_max: 0,
        }
    }
}

/// The number of workers that autoscalers are told to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScaleConfig {
    /// The fewest workers to ask for.
    pub workers_min: u32,
    /// The most workers to ask for.
    pub workers_max: u32,
    /// Time from submission in which a job should end, unless its deadline is earlier.
    pub finish_within_ms: u64,
    /// Time for which fewer workers must suffice before the number falls.
    pub down_after_ms: u64,
}

impl Default for ScaleConfig {
    fn default() -> Self {
        Self { workers_min: 0, workers_max: 100, finish_within_ms: 60_000, down_after_ms: 60_000 }
    }
}

/// Limits on the work that is accepted; more is refused with the limit's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Jobs of one priority that run concurrently, divided equally among namespaces. Others wait.
    pub jobs_active_max: usize,
    /// Unfinished jobs. Further submissions are told to retry.
    pub jobs_pending_max: usize,
    /// Total size of the specs of unfinished jobs.
    pub pending_bytes_max: u64,
    /// Finished jobs that are retained. Those closest to expiry are deleted first.
    pub jobs_kept_max: usize,
    /// Default retention of a finished job.
    pub retention_ms: u64,
    /// Longest retention that a job can get.
    pub retention_max_ms: u64,
    /// Time a departed node stays listed.
    pub nodes_gone_ms: u64,
    /// Jobs that can depend on one job.
    pub dependents_max: u32,
    /// Jobs that one job can depend on.
    pub dependencies_max: usize,
    /// Labels per job.
    pub labels_max: usize,
    /// Missed runs that a schedule catches up on. Older ones are skipped.
    pub catch_up_max: u32,
    /// Disk space that results and uploads leave free. Below half of it, new work is rejected.
    pub disk_free_min_bytes: u64,
    /// Time a job waits for disk space before it fails.
    pub disk_wait_ms: u64,
    /// Formulas in one `eval` job.
    pub formulas_per_job_max: usize,
    /// Rows per job. The default keeps row numbers exact in any JSON parser.
    pub rows_max: u64,
    /// Files per table after partition pruning. A command lists up to 20 times as many.
    pub table_files_max: usize,
    /// Size of the client's temporary copies of decompressed, converted or piped input.
    pub table_copy_bytes_max: u64,
    /// Size of a spreadsheet after decompression.
    pub sheet_bytes_max: u64,
    /// Time for which a failed object storage request is retried.
    pub object_retry_ms: u64,
    /// Size of each process's cache of object storage reads.
    pub object_cache_bytes_max: u64,
    /// Size of a request body, except uploads.
    pub request_bytes_max: usize,
    /// Size of one upload.
    pub upload_bytes_max: u64,
    /// Size of one job's results.
    pub job_spool_bytes_max: u64,
    /// Default quota for a namespace's retained results.
    pub namespace_result_bytes_max: u64,
    /// Default quota for a namespace's uploads.
    pub namespace_upload_bytes_max: u64,
    /// Default quota for the specs of a namespace's schedules.
    pub namespace_schedule_bytes_max: u64,
    /// Schedules per namespace.
    pub namespace_schedules_max: usize,
    /// Schedules in the cluster.
    pub schedules_max: usize,
    /// Total size of the specs of all schedules.
    pub schedule_bytes_max: u64,
    /// Namespace functions in the cluster. One namespace can have half.
    pub library_functions_max: usize,
    /// Total size of namespace functions, including WebAssembly modules.
    pub library_bytes_max: u64,
    /// Concurrent requests. Further ones are told to retry.
    pub requests_in_flight_max: usize,
    /// Memory for request and response bodies; a parsed body counts four times. One namespace can use half.
    pub body_memory_bytes_max: u64,
    /// Memory for shard outputs that are not yet on disk. Further outputs wait.
    pub output_memory_bytes_max: u64,
    /// Memory for the merged partials and table indexes of running jobs. One namespace can use half. Beyond it, groups
    /// spill to disk and other jobs fail.
    pub job_memory_bytes_max: u64,
    /// Concurrent requests per client address.
    pub requests_per_client_max: usize,
    /// Namespaces with unfinished jobs, not counting those named in the configuration or by a token.
    pub namespaces_max: usize,
    /// Namespaces that one token can create under `limits.namespaces_max`.
    pub namespaces_per_token_max: usize,
    /// Access tokens. The same limit applies to join tokens.
    pub tokens_max: usize,
    /// Workers that have joined with a token.
    pub joined_workers_max: u32,
    /// Lifetime of a joined worker's certificate. It renews at half this time.
    pub worker_certificate_ms: u64,
    /// Messages per second from a joined worker before it is disconnected.
    pub worker_messages_per_s_max: u32,
    /// Default rate limit and burst size per token. The admin token is exempt.
    pub token_requests_per_s_max: u32,
    /// Rejections per second per token. Further ones are delayed by a second. Unauthenticated requests share one
    /// budget.
    pub refusals_per_s_max: u32,
    /// Concurrent job event streams.
    pub event_streams_max: usize,
    /// Concurrent result streams and gRPC evaluation streams.
    pub result_streams_max: usize,
    /// Concurrent cluster streams, such as dashboard tabs.
    pub watchers_max: usize,
    /// Concurrent requests and streams that a follower forwards to the leader.
    pub passed_on_max: usize,
    /// Additional concurrent requests reserved for operators.
    pub operator_requests_max: usize,
    /// Concurrent logins and gRPC health checks.
    pub anonymous_requests_max: usize,
    /// Logins per minute, per address and per token.
    pub logins_per_minute_max: u32,
    /// Timeout for a request body, except uploads.
    pub body_ms: u64,
    /// Timeout for the body of an unauthenticated request.
    pub anonymous_body_ms: u64,
    /// Minimum transfer rate of any request body.
    pub body_bytes_per_s_min: u64,
    /// Window over which that minimum rate is measured.
    pub body_idle_ms: u64,
    /// Log lines per second caused by unauthenticated peers.
    pub stranger_logs_per_s_max: u32,
    /// Logouts remembered per token. The oldest is dropped first.
    pub logouts_max: u32,
    /// Idle timeout of a dashboard session.
    pub session_idle_ms: u64,
    /// Timeout of one webhook call.
    pub webhook_ms: u64,
    /// Time after a job finishes for which its webhook is retried.
    pub webhook_retry_ms: u64,
    /// Concurrent webhook calls.
    pub webhooks_in_flight_max: usize,
    /// Size at which the audit log rotates. Eight files are kept.
    pub audit_bytes_max: u64,
    /// Jobs per batch.
    pub batch_jobs_max: usize,
    /// Client connections. At the limit, an idle connection of the busiest address is closed.
    pub connections_max: usize,
    /// Evaluations per synchronous request.
    pub eval_batch_max: usize,
    /// Body size of a synchronous request.
    pub eval_bytes_max: usize,
    /// Size of the cache of parsed formulas, and of the cache of values.
    pub eval_cache_bytes_max: u64,
    /// Synchronous requests waiting for a thread. Beyond it, the token with the most is told to retry.
    pub eval_queue_max: usize,
    /// Timeout of a synchronous request.
    pub eval_deadline_ms: u64,
    /// Estimated cost up to which a request skips the thread pool; 0 sends all to the pool.
    pub eval_inline_cost_ns_max: u32,
    /// Limits per formula. They cannot exceed [`FormulaLimits::CEILING`].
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
            // One request on each of a client's 64 connections, plus some for interactive use.
            requests_per_client_max: 96,
            namespaces_max: 10_000,
            namespaces_per_token_max: 1_000,
            tokens_max: 10_000,
            joined_workers_max: 10_000,
            worker_certificate_ms: 24 * 3_600_000,
            // Several times the rate of a worker with a hundred slots that runs the smallest shards.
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
            // An idle connection takes 20 to 30 kB.
            connections_max: 8_192,
            eval_batch_max: 1_000,
            eval_bytes_max: 1 << 20,
            eval_cache_bytes_max: 32 << 20,
            eval_queue_max: 256,
            eval_deadline_ms: 2_000,
            // About the cost of a round trip to another thread.
            eval_inline_cost_ns_max: 20_000,
            formula: FormulaLimits::default(),
        }
    }
}

/// What is logged and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// `error`, `warn`, `info`, `debug`, `trace`, `off`, or directives such as `info,rustls=debug`. Dependencies
    /// default to `warn`.
    pub level: String,
    /// `text` or `json`.
    pub format: LogFormat,
    /// Log file of a master or worker, instead of stderr. It is reopened on SIGHUP.
    pub file: Option<PathBuf>,
    /// Size at which the log file rotates; 0 disables rotation. Four old files are kept.
    pub file_bytes_max: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".into(), format: LogFormat::Text, file: None, file_bytes_max: 64 << 20 }
    }
}

/// Format of log lines.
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
    /// URL of an OTLP gRPC collector. If unset, no traces are exported.
    pub otlp_endpoint: Option<String>,
    /// Fraction of the traces started by this process that are sampled.
    pub sample_ratio: f64,
    /// Spans waiting for export, about 1 kB each. Further spans are dropped.
    pub queue_spans_max: usize,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { otlp_endpoint: None, sample_ratio: 1.0, queue_spans_max: 8192 }
    }
}

#[cfg(test)]
mod tests;
