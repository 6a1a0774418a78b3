//! `quipu master`: runs a master node.

use super::masters::MasterCommand;
use super::reload::ConfigReloader;
use super::serve::{
    Lifeline, NodeParts, certificate_files, check_reach, export_traces, print_ready, secret_file, shutdown,
    until_a_seed_resolves,
};
use super::{Context, health, parse};
use crate::failure::{Exit, Failure};
use futures_util::FutureExt;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use quipu_calc::formula::{Definitions, split_definitions};
use quipu_master::node::{MasterNode, MasterNodeConfig, MasterNodeError};
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_master_replication::{Bootstrap, LogEnd, PeersConfig};
use quipu_master_server::http::{HttpConfig, HttpError};
use quipu_master_store::{Layout, StoreError};
use quipu_net::link::LinkConfig;
use quipu_net::tasks;
use quipu_net::trust::{CertificateFiles, ClusterSecret};
use quipu_node::config::{Config, GOSSIP_PORT, HTTP_PORT, Overrides, PEERS_PORT, RPC_PORT, parse_ip};
use quipu_node::live::Live;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{NodeId, Role};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

const EXAMPLES: &str = "\
Examples:
  quipu master
  quipu master --http 0.0.0.0:7402 --rpc 0.0.0.0:7401 --gossip 0.0.0.0:7400 --advertise 10.0.0.1 \\
      --secret-file /etc/quipu/secret --data-dir /var/lib/quipu
  quipu master --expect 3 --node-id master-2 --http 10.0.0.2 --rpc 10.0.0.2 --gossip 10.0.0.2 \\
      --seed 10.0.0.1:7400 --secret-file /etc/quipu/secret --data-dir /var/lib/quipu
  quipu master list
  quipu master transfer master-2
  quipu master remove master-3

Without --secret-file, the secret is in the data or the state directory. HTTP uses TLS except on loopback. The data directory
holds jobs, results and uploads, and a master that restarts on it resumes them. Without --data-dir they are lost when the
process exits. `quipu store` checks and backs up a data directory.

Exit codes: 78 if the data directory is in use or has another version, or the cluster has a master with another store;
65 if the directory is corrupt or has lost jobs.";

/// Run a master, or manage replicated masters
#[derive(Debug, clap::Args)]
#[command(after_long_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct MasterArgs {
    #[command(subcommand)]
    pub(crate) manage: Option<MasterCommand>,

    /// Listen address for clients; port 0 picks a free port
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<HTTP_PORT>)]
    http: Option<SocketAddr>,

    /// Listen address for workers; port 0 picks a free port
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<RPC_PORT>)]
    rpc: Option<SocketAddr>,

    /// Listen address for other masters, for high availability; port 0 picks a free port
    ///
    /// Without --expect or --join, a master that belongs to no replicated job log founds one.
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<PEERS_PORT>)]
    peers: Option<SocketAddr>,

    /// Number of masters; give it to every master at every start
    ///
    /// They found one replicated job log when N of them see each other and none knows of an existing one. One of them
    /// may have the jobs of a single master or a backup. A master with an empty data directory joins, and replaces the
    /// member with its --node-id. --peers defaults to port 7403 on the IP of --rpc.
    #[arg(long, value_name = "N", conflicts_with_all = ["join", "standby", "replace"])]
    expect: Option<u16>,

    /// Join the replicated job log of the masters found through --seed
    ///
    /// The data directory must be empty the first time; on later starts the flag has no effect. The master is ready
    /// once it is a voter.
    #[arg(long)]
    join: bool,
    /// With --join: replicate without voting, until `quipu master add`
    #[arg(long, conflicts_with = "replace")]
    standby: bool,
    /// With --join: replace this master, which is removed once the new one has caught up
    #[arg(long, value_name = "NODE", value_parser = |text: &str| NodeId::try_from(text.to_owned()))]
    replace: Option<NodeId>,

    /// Listen address for gossip; port 0 picks a free port
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<GOSSIP_PORT>)]
    gossip: Option<SocketAddr>,

    /// IP or IP:PORT at which other nodes reach this one, if it differs from the listen address
    ///
    /// `auto` uses the source address of the route to the first seed, or else of the default route.
    #[arg(long, value_name = "IP")]
    advertise: Option<String>,

    /// Gossip address of a node to join through; repeatable
    #[arg(long = "seed", value_name = "HOST:PORT")]
    seeds: Vec<String>,

    /// Additional host name that clients may use for this master; repeatable
    #[arg(long = "host-name", value_name = "NAME")]
    host_names: Vec<String>,

    /// Certificate for HTTP and gRPC (PEM), such as one that browsers trust; enables TLS on loopback too
    #[arg(long, value_name = "FILE")]
    http_cert: Option<PathBuf>,

    /// Private key of --http-cert (PEM)
    #[arg(long, value_name = "FILE")]
    http_key: Option<PathBuf>,

    /// Name of the node [default: a new one at every start]
    #[arg(long, value_name = "ID", value_parser = |text: &str| NodeId::try_from(text.to_owned()))]
    node_id: Option<NodeId>,

    /// Zone of this master, such as eu/a
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,

    /// Directory for jobs, results and uploads [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Certificate of this node (PEM), instead of one signed by the CA derived from the secret
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert (PEM)
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,

    /// CA certificate that signed the nodes' certificates (PEM)
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,

    /// Log to this file instead of standard error; reopened on SIGHUP
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,

    #[command(flatten)]
    lifeline: Lifeline,
}

impl MasterArgs {
    pub(crate) fn override_config(&self, overrides: &mut Overrides) {
        overrides
            .set("--http", "master.http", self.http)
            .set("--rpc", "master.rpc", self.rpc)
            .set("--gossip", "master.gossip", self.gossip)
            .set("--peers", "master.peers", self.peers)
            .set("--expect", "master.expect", self.expect)
            .set("--join", "master.join", self.join.then_some(true))
            .set("--standby", "master.standby", self.standby.then_some(true))
            .set("--replace", "master.replace", self.replace.as_ref())
            .set("--advertise", "gossip.advertise", self.advertise.as_ref())
            .set("--seed", "gossip.seeds", (!self.seeds.is_empty()).then_some(&self.seeds))
            .set("--host-name", "master.host_names", (!self.host_names.is_empty()).then_some(&self.host_names))
            .set("--http-cert", "master.http_cert", self.http_cert.as_ref())
            .set("--http-key", "master.http_key", self.http_key.as_ref())
            .set("--node-id", "master.node_id", self.node_id.as_ref())
            .set("--zone", "master.zone", self.zone.as_ref())
            .set("--data-dir", "cluster.data_dir", self.data_dir.as_ref())
            .set("--log-file", "log.file", self.log_file.as_ref())
            .set("--tls-cert", "cluster.tls_cert", self.tls_cert.as_ref())
            .set("--tls-key", "cluster.tls_key", self.tls_key.as_ref())
            .set("--tls-ca", "cluster.tls_ca", self.tls_ca.as_ref());
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if let Some(command) = &self.manage {
            return command.run(context).await;
        }
        let config = context.config();
        let functions = split_definitions(&config.functions.define);
        Definitions::parse(&functions, &config.limits.formula, &[])
            .map_err(|error| Failure::new(Exit::Config, format!("functions.define is invalid: {error}")))?;
        reserve_files_for_connections(config.limits.connections_max);
        let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Internal, error.to_string());
        let node_id = config.master.node_id.clone();
        let mut parts = NodeParts::new(config, Role::Master, node_id, config.master.gossip, 0).await?;
        if let Some(zone) = &config.master.zone {
            parts.gossip.identity.zone.clone_from(zone);
        }
        check_reach(&parts.gossip).await?;
        let shutdown = shutdown(&self.lifeline)?.shared();
        health::serve();
        let identity = parts.gossip.identity.clone();
        export_traces(config, &identity)?;
        super::heap::keep_trimmed(super::heap::MASTER_TRIM_PERIOD);

        let secret = Live::new(parts.secret);
        let tokens = Live::new(secret.get().http_tokens(&config.cluster.id));
        let (verified, relatives, cluster_id) = (tokens.clone(), tokens.clone(), config.cluster.id.clone());
        let mut http = HttpConfig::new(config.master.http, Arc::new(move |token| verified.get().verify(token)));
        http.relatives = Arc::new(move |token: &str| relatives.get().is_relative(token).then(|| cluster_id.clone()));
        let session_keys = Live::new(secret.get().session_keys(&config.cluster.id));
        http.session_keys = session_keys.clone();
        http.cors_origins.clone_from(&config.master.cors_origins);
        let settings = Live::new(context.loaded.show());
        http.pages.settings = settings.clone();
        http.pages.documents = super::documents::file;
        http.base_path.clone_from(&config.master.base_path);
        http.trusted_proxies.clone_from(&config.master.trusted_proxies);
        http.eval = EvalEngine::new(EvalConfig { limits: config.limits.clone(), threads: config.master.eval_threads });
        let without_brackets = |name: &String| parse_ip(name).map_or_else(|| name.clone(), |ip| ip.to_string());
        http.allowed_hosts = config.master.host_names.iter().map(without_brackets).collect();
        http.allowed_hosts.extend(parts.gossip.advertise.map(|address| address.ip().to_string()));
        let files = config.master.http_cert.clone().zip(config.master.http_key.clone());
        let files = files.map(|(certificate, key)| CertificateFiles {
            certificate,
            key,
            accept_expired: config.cluster.accept_expired,
        });
        let secure = files.is_some() || !config.master.http.ip().to_canonical().is_loopback();
        if secure {
            let mut hosts = http.allowed_hosts.clone();
            if !config.master.http.ip().is_unspecified() {
                hosts.push(config.master.http.ip().to_string());
            }
            let tls = parts.trust.http_server_config(&hosts, files.as_ref(), SystemTime::now());
            http.tls = Some(tls.map_err(|error| Failure::new(Exit::Config, error.to_string()))?);
        }

        if config.cluster.strict && config.cluster.data_dir.is_none() {
            return Err(Failure::new(Exit::Config, "cluster.strict is set, and no data directory is given".to_owned())
                .hint("set cluster.data_dir (--data-dir), or choose another profile"));
        }
        // The temporary data directory is kept in this variable until the master exits, because dropping the value
        // removes the directory.
        let temporary = match config.cluster.data_dir {
            Some(_) => None,
            None => Some(tempfile::Builder::new().prefix("quipu-").tempdir().map_err(|error| failed(&error))?),
        };
        let is_replicated = config.master.peers.is_some() || config.master.join || config.master.expect.is_some();
        if temporary.is_some() && !is_replicated {
            tracing::warn!("no data directory is given: jobs are lost when this master exits; --data-dir keeps them");
        }
        let data_dir = config.cluster.data_dir.clone().or_else(|| Some(temporary.as_ref()?.path().to_owned()));
        let (signing, cluster_id) = (secret.clone(), config.cluster.id.clone());
        let webhook_key = move |namespace: &Namespace| signing.get().webhook_key(&cluster_id, namespace.as_str());
        let trust = Arc::clone(&parts.trust);
        tasks::spawn(Arc::clone(&trust).keep_renewed());
        let mut link = LinkConfig::new(parts.trust);
        link.limits.refusals_logged_per_s_max = config.limits.stranger_logs_per_s_max;
        let (bootstrap, default_ip) = match (config.master.expect, config.master.join) {
            (Some(count), _) => (Bootstrap::Expect(count), Some(config.master.rpc.ip())),
            (None, true) => (Bootstrap::Join, Some(Ipv4Addr::LOCALHOST.into())),
            (None, false) => (Bootstrap::Found, None),
        };
        let bind = config.master.peers.or(default_ip.map(|ip| SocketAddr::new(ip, PEERS_PORT)));
        let peers = bind.map(|bind| PeersConfig {
            bind,
            bootstrap,
            standby: config.master.standby,
            replace: config.master.replace.clone(),
            leader_zone: config.master.leader_zone.clone(),
            election_ms: config.master.election_ms,
            scrub_ms: config.master.scrub_ms,
        });
        if peers.is_some() && config.cluster.data_dir.is_none() {
            return Err(Failure::new(
                Exit::Config,
                "a master that shares its job log needs a data directory".to_owned(),
            )
            .hint("give --data-dir: without it, this master would have a new identity at every start"));
        }
        let data_dir = data_dir.unwrap_or_default();
        if peers.is_some() && bootstrap == Bootstrap::Found && !Layout::new(&data_dir).store().exists() {
            tokio::select! {
                () = until_a_seed_resolves(&config.gossip.seeds) => {}
                () = shutdown.clone() => return Ok(()),
            }
        }
        let node = MasterNode::start(MasterNodeConfig {
            gossip: parts.gossip,
            link,
            rpc: config.master.rpc,
            http,
            limits: config.limits.clone(),
            scheduler: config.scheduler.clone(),
            scale: config.scale,
            namespaces: config.namespaces.clone(),
            shared_paths: config.cluster.shared_paths.clone(),
            output_paths: config.cluster.output_paths.clone(),
            data_zones: config.cluster.data_zones.clone(),
            stores: config.master_stores().into(),
            functions: functions.into_iter().collect(),
            webhook_hosts: config.master.webhook_hosts.clone(),
            webhook_key: Arc::new(webhook_key),
            data_dir,
            peers,
        })
        .await
        .map_err(failure)?;
        health::follow(node.readiness());
        let tuner = node.tuner();
        let reloader =
            ConfigReloader::new(Role::Master, context.sources.clone(), context.loaded.clone()).showing(settings);
        let mut reloader = reloader.watch(certificate_files(config), move || trust.renew());
        if let Some(file) = secret_file(&config.cluster) {
            let cluster_id = config.cluster.id.clone();
            reloader = reloader.watch(vec![file.clone()], move || match ClusterSecret::read(&file) {
                Ok(new) if new != *secret.get() => {
                    tokens.set(new.http_tokens(&cluster_id));
                    session_keys.set(new.session_keys(&cluster_id));
                    secret.set(new);
                    tracing::warn!(
                        "secret changed: its bearer tokens are now in effect; gossip and links need a restart"
                    );
                }
                Ok(_) => {}
                Err(error) => tracing::error!(%error, "secret not reloaded; the previous one stays in effect"),
            });
        }
        let apply = move |config: &Config| tuner.apply(&config.limits, &config.scheduler, &config.namespaces);
        reloader.spawn(apply).map_err(|error| failed(&error))?;
        let url = format!("{}://{}", if secure { "https" } else { "http" }, node.http_addr());
        tokio::select! {
            has_joined = node.joined() => if has_joined {
                print_ready(&identity, Some(url), Some(node.rpc_addr()), Some(node.gossip_addr()))?;
            },
            () = shutdown.clone() => {}
        }
        node.run(shutdown).await.map_err(|error| match &error {
            // Exit with `TryAgain`, because after a restart this master joins the job log of the other masters.
            MasterNodeError::OtherStore { contents: None, .. } if config.master.expect.is_some() => {
                Failure::new(Exit::TryAgain, error.to_string())
            }
            _ => failure(error),
        })
    }
}

/// File descriptors that a master needs in addition to its connections: for links, tables, results and the store.
const EXTRA_FILES: u64 = 1_024;

/// Raises this process's limit of open files as far as the system allows: many systems start services with 1,024.
/// Returns the limit if it stays below `wanted`.
pub(super) fn raise_file_limit(wanted: u64) -> Option<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let raised = soft >= wanted || setrlimit(Resource::RLIMIT_NOFILE, wanted.min(hard), hard).is_ok();
    Some(if raised { hard } else { soft }).filter(|limit| *limit < wanted)
}

fn reserve_files_for_connections(connections: usize) {
    if let Some(files) = raise_file_limit(connections as u64 + EXTRA_FILES) {
        tracing::warn!(
            files,
            connections,
            "the open file limit is below the connection limit; raise LimitNOFILE, or lower limits.connections_max"
        );
    }
}

/// Maps a master's error to an exit code, which distinguishes configuration errors, corrupt data, and errors that a
/// restart may clear.
fn failure(error: MasterNodeError) -> Failure {
    let exit = match &error {
        MasterNodeError::Http(HttpError::BasePath(_))
        | MasterNodeError::OtherStore { .. }
        | MasterNodeError::LogEnded(LogEnd::Cloned(_))
        | MasterNodeError::Store(
            StoreError::Locked { .. } | StoreError::Open { .. } | StoreError::Format { .. } | StoreError::Shared { .. },
        ) => Exit::Config,
        MasterNodeError::Gossip(error) if error.is_of_configuration() => Exit::Config,
        MasterNodeError::Store(
            StoreError::Truncated { .. } | StoreError::Forgotten { .. } | StoreError::Corrupt { .. },
        ) => Exit::Data,
        _ => Exit::Internal,
    };
    Failure::new(exit, error.to_string())
}
