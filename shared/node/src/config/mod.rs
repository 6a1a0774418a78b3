//! Layered configuration: flag > `QUIPU_*` > context > `./quipu.toml` > the user's file > the system's file > default.
//!
//! One struct holds all settings, so that one file can serve all machines of a cluster. Unknown keys are refused,
//! values are checked once, and each error names the key, its source, and the fix. [`Loaded`] records where each value
//! came from.

mod address;
mod context;
mod environment;
mod error;
mod keys;
mod layers;
mod limits;
mod network;
mod otel;
mod profile;
mod reload;
mod validate;

pub use address::{InvalidSocketAddress, parse_address, parse_ip};
pub use context::{Contexts, LOCAL as LOCAL_CONTEXT};
pub use error::ConfigError;
pub use layers::{ConfigSources, ContextUse, Loaded, Overrides, Shown};
pub use limits::LimitsConfig;
pub use network::Network;
pub use reload::{Change, changes, is_live};
pub use validate::{SLOTS_MAX, WEIGHT_MAX};

use crate::files::SharedDirs;
use address::{listen_address, optional_address};
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::TierChoice;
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
    /// How jobs are divided into shards, and how their execution is monitored.
    pub scheduler: SchedulerSettings,
    /// Settings for the desired number of workers that is reported to autoscalers.
    pub scale: ScaleConfig,
    /// Quotas of namespaces, by name. A namespace that is not listed is bound only by `limits`.
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// What is logged and how.
    pub log: LogConfig,
    /// Settings for exporting traces.
    pub telemetry: TelemetryConfig,
}

impl Config {
    /// Returns the directories whose tables this node may open by path, across all namespaces.
    pub fn shared_dirs(&self) -> SharedDirs {
        let own = self.namespaces.values().filter_map(|quota| quota.shared_paths.as_ref()).flatten();
        SharedDirs::Below(self.cluster.shared_paths.iter().chain(own).cloned().collect())
    }

    /// Returns the directories in which this worker may write datasets, across all namespaces.
    pub fn output_dirs(&self) -> SharedDirs {
        let own = self.namespaces.values().filter_map(|quota| quota.output_paths.as_ref()).flatten();
        SharedDirs::Below(self.cluster.output_paths.iter().chain(own).cloned().collect())
    }

    /// An alias of [`Self::shared_dirs`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn shared_folders(&self) -> SharedDirs {
        self.shared_dirs()
    }

    /// An alias of [`Self::output_dirs`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn output_folders(&self) -> SharedDirs {
        self.output_dirs()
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
    /// Gives evaluations and checks the profile for end users, and refuses jobs without it.
    pub end_user: Option<bool>,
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
    /// User-defined functions, one per line. Functions defined on a master are available to all its clients.
    pub define: String,
}

/// Output format, as accepted by `-O`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutputFormat {
    /// One value per line.
    Plain,
    /// One JSON document.
    Json,
    /// One JSON object per line.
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
    /// File of cluster secrets, one per line. The first secret is used for signing; all are accepted for verification.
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
    /// Private networks, such as `10.0.0.0/8`, in which nodes may contact the web servers of `cluster.shared_urls`.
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
    /// Expected number of masters. They create a new job log together. A master that restarts with an empty data
    /// directory replaces its earlier membership.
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
    /// Election timeout. Use at least ten times the round-trip time between masters.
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
    /// Time a worker waits for its previous master to return before it switches to a master with a different store.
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
    /// Maximum size of the data in `worker.spill_dir`. On a cluster, one namespace may use half.
    pub spill_bytes_max: u64,
    /// Memory shared by all slots, at least 64 MiB. 0 means 256 MiB plus 64 MiB per additional slot, capped at half of
    /// the host's or container's memory.
    pub memory_bytes_max: u64,
}

/// The default memory for intermediate data of a worker with one slot. Including all other allocations, the worker's
/// process then stays under 512 MB.
const SLOT_MEMORY_BYTES: u64 = 256 << 20;
/// The default memory for each slot after the first. It is less than for the first slot, because slots share their
/// memory, and slots that need a lot wait for each other.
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

    /// Returns the size up to which the memory of a job without a cluster may grow.
    pub fn grown_memory_bytes_max(&self) -> u64 {
        if self.memory_bytes_max == 0 { quipu_net::host::memory_bytes_max().unwrap_or(0) / 4 } else { 0 }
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

/// Settings for the desired number of workers that is reported to autoscalers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScaleConfig {
    /// The fewest workers to ask for.
    pub workers_min: u32,
    /// The most workers to ask for.
    pub workers_max: u32,
    /// Target time from a job's submission to its end, unless the job's deadline is earlier.
    pub finish_within_ms: u64,
    /// Time for which fewer workers must suffice before the desired number of workers is lowered.
    pub down_after_ms: u64,
}

impl Default for ScaleConfig {
    fn default() -> Self {
        Self { workers_min: 0, workers_max: 100, finish_within_ms: 60_000, down_after_ms: 60_000 }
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
    /// One JSON object per line.
    Json,
}

/// Settings for exporting traces.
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
