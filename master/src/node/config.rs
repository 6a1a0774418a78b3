//! The configuration that a master starts with.

use quipu_calc::formula::FunctionLibrary;
use quipu_master_replication::PeersConfig;
use quipu_master_server::http::HttpConfig;
use quipu_master_server::webhooks::KeyOf;
use quipu_net::link::LinkConfig;
use quipu_net::membership::GossipConfig;
use quipu_node::config::{LimitsConfig, NamespaceQuota, ScaleConfig, SchedulerSettings};
use quipu_node::objects::ObjectStores;
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub struct MasterNodeConfig {
    /// The gossip settings. The RPC and HTTP addresses in the identity are filled in once they are bound.
    pub gossip: GossipConfig,
    pub link: LinkConfig,
    /// The address for workers' links; port 0 picks a free one.
    pub rpc: SocketAddr,
    /// The HTTP settings. The master fills in the store, the token table, the audit log and its other live objects.
    pub http: HttpConfig,
    /// The master's limits, which replace those in `http`.
    pub limits: LimitsConfig,
    pub scheduler: SchedulerSettings,
    pub scale: ScaleConfig,
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// Functions that all formulas may call.
    pub functions: FunctionLibrary,
    /// Hosts that may receive webhooks.
    pub webhook_hosts: Vec<String>,
    /// Returns the key that signs a namespace's webhooks.
    pub webhook_key: KeyOf,
    pub data_dir: PathBuf,
    /// Set if the job log is replicated.
    pub peers: Option<PeersConfig>,
    /// Directories whose tables jobs may open by path.
    pub shared_paths: Vec<PathBuf>,
    /// Directories in which jobs may write their output.
    pub output_paths: Vec<PathBuf>,
    /// Entries of `cluster.data_zones`.
    pub data_zones: Vec<String>,
    pub stores: Arc<ObjectStores>,
}
