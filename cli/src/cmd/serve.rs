//! Code that `quipu master` and `quipu worker` share: loading the secret and the certificates, printing the ready line,
//! and shutting down.

use super::service_manager;
use super::signals::StopRequests;
use crate::failure::{Exit, Failure};
use futures_util::future::join_all;
use quipu_cli_jobs::cmd::secret_file::{SECRET, state_dir};
use quipu_net::membership::{GossipConfig, Identity};
use quipu_net::tasks;
use quipu_net::trust::{
    CertificateFiles, ClusterSecret, NodeTrust, OwnCertificate, Pki, install_crypto_provider, node_name,
};
use quipu_node::config::{ClusterConfig, Config};
use quipu_node::private::own_dir;
use quipu_node::telemetry::export::{self, Service};
use quipu_spec::ids::{Generation, NodeId, Role};
use std::io::{self, BufRead, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::lookup_host;
use tokio::sync::oneshot;
use tokio::time::timeout;
use uuid::Uuid;
use zeroize::Zeroizing;

/// The file path that stands for standard input, in options that name a secret or a token.
pub(crate) const STDIN: &str = "-";

/// Timeout for resolving a seed's name. After it, the node starts without that address.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The option that ties a node's lifetime to its standard input.
#[derive(Debug, clap::Args)]
pub(crate) struct Lifeline {
    /// Drain and exit when standard input closes, so that the node does not outlive its parent process
    ///
    /// With --secret-file - the secret is read first, up to a blank line.
    #[arg(long)]
    until_stdin_closes: bool,
}

/// The parts of a node that both roles have.
pub(crate) struct NodeParts {
    pub(crate) secret: ClusterSecret,
    pub(crate) trust: Arc<NodeTrust>,
    pub(crate) gossip: GossipConfig,
}

impl NodeParts {
    pub(crate) async fn new(
        config: &Config,
        role: Role,
        node_id: Option<NodeId>,
        bind: SocketAddr,
        slots: u32,
    ) -> Result<Self, Failure> {
        install_crypto_provider();
        let secret = secret(&config.cluster)?;
        let node_id = node_id.unwrap_or_else(|| NodeId::random(role));
        let boot_id = Uuid::new_v4();
        let now = SystemTime::now();
        let name = node_name(role, &node_id, boot_id);
        let trust = NodeTrust::new(&secret, &config.cluster.id, name, &pki(&config.cluster), now)
            .map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
        let trust = Arc::new(trust);
        let gossip = GossipConfig {
            bind,
            advertise: advertised(config, bind).await?,
            seeds: config.gossip.seeds.clone(),
            keys: secret.gossip_keys(&config.cluster.id),
            cluster_id: config.cluster.id.clone(),
            relative_keys: secret.relative_keys(),
            identity: identity(node_id, role, slots, config.worker.zone.clone(), boot_id),
            period_ms: config.gossip.period_ms,
            suspicion_ms: config.gossip.suspicion_ms,
        };
        Ok(Self { secret, trust, gossip })
    }
}

/// Returns the advertised address of a node that gossips on `bind`, or `None` if `bind` itself is used.
async fn advertised(config: &Config, bind: SocketAddr) -> Result<Option<SocketAddr>, Failure> {
    if !config.gossip.advertises_route() {
        return Ok(config.gossip.advertise_address());
    }
    let source = |targets: Vec<SocketAddr>| {
        targets.into_iter().filter(|target| target.is_ipv4() == bind.is_ipv4()).find_map(source_towards)
    };
    let mut found = None;
    for host_port in config.gossip.seeds.iter().chain(&config.worker.masters) {
        // Skip a host name that does not resolve yet. If none resolves, the source address of the default route is
        // used.
        found = resolved(host_port).await.and_then(source);
        if found.is_some() {
            break;
        }
    }
    // These documentation addresses (RFC 5737, RFC 3849) belong to no host, so they select the default route.
    let world = vec![SocketAddr::from(([192, 0, 2, 1], 9)), SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 9))];
    match found.or_else(|| source(world)) {
        Some(ip) => {
            tracing::info!(%ip, "advertising the address of this node's route to the other nodes");
            Ok(Some(SocketAddr::new(ip, 0)))
        }
        None => {
            Err(Failure::new(Exit::Config, "--advertise auto: this machine has no route to other nodes".to_owned())
                .hint("give the address at which other nodes reach this one"))
        }
    }
}

/// Returns the source address of datagrams to `target`. Sends nothing.
fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr =
        if target.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// Resolves `HOST:PORT`. Returns `None` if the lookup fails or times out.
async fn resolved(host_port: &str) -> Option<Vec<SocketAddr>> {
    timeout(RESOLVE_TIMEOUT, lookup_host(host_port)).await.ok()?.ok().map(Iterator::collect)
}

/// Waits until the name of a seed resolves, if there are seeds. Until then, a master that is about to bootstrap a job
/// log cannot discover that a log already exists.
pub(crate) async fn until_a_seed_resolves(seeds: &[String]) {
    let mut is_logged = false;
    while !seeds.is_empty() && join_all(seeds.iter().map(|seed| resolved(seed))).await.iter().all(Option::is_none) {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(
                seeds = seeds.join(", "),
                "no seed resolves; waiting, because the cluster may already have a job log. --expect 1 founds one without them"
            );
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Fails if no seed is reachable from the gossip socket's bind address. The check is skipped if any seed's name does
/// not resolve yet.
pub(crate) async fn check_reach(gossip: &GossipConfig) -> Result<(), Failure> {
    let (bind, mut known) = (gossip.bind, Vec::new());
    for seed in &gossip.seeds {
        match resolved(seed).await {
            Some(addresses) => known.extend(addresses),
            None => return Ok(()),
        }
    }
    let reaches =
        |seed: &SocketAddr| seed.is_ipv4() == bind.is_ipv4() && (seed.ip().is_loopback() || !bind.ip().is_loopback());
    if known.is_empty() || known.iter().any(reaches) {
        return Ok(());
    }
    let (seeds, any) = (gossip.seeds.join(", "), if known[0].is_ipv4() { "0.0.0.0" } else { "[::]" });
    Err(Failure::new(Exit::Config, format!("gossip on {bind} can't reach {seeds}: it never leaves this address"))
        .hint(format!("give --gossip {any}:{} --advertise auto", bind.port())))
}

/// Returns the identity of a node that starts now.
pub(crate) fn identity(node_id: NodeId, role: Role, slots: u32, zone: String, boot_id: Uuid) -> Identity {
    let started_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    Identity {
        node_id,
        generation: Generation(u64::try_from(started_ms).unwrap_or(u64::MAX)),
        role,
        rpc: None,
        http: None,
        store: None,
        slots,
        zone,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot_id,
        log: None,
        leads: None,
    }
}

/// Starts exporting a node's traces, if a collector is configured.
pub(crate) fn export_traces(config: &Config, identity: &Identity) -> Result<(), Failure> {
    let service = match identity.role {
        Role::Master => Service::Master,
        Role::Worker => Service::Worker,
    };
    export::start(&config.telemetry, service, &config.cluster.id, Some(&identity.node_id))
        .map_err(|error| Failure::new(Exit::Config, error.to_string()))
}

/// Reads the secret from its file, from standard input, or from the state directory, where a missing one is created.
fn secret(config: &ClusterConfig) -> Result<ClusterSecret, Failure> {
    let read = match &config.secret_file {
        Some(path) if path == Path::new(STDIN) => ClusterSecret::parse(&stdin_until_blank_line()?, path),
        Some(path) => ClusterSecret::read(path),
        None if config.strict => {
            return Err(Failure::new(Exit::Config, "cluster.strict is set, and no secret is given".to_owned())
                .hint("set cluster.secret_file (--secret-file), or choose another profile"));
        }
        None => {
            let dir = state_dir(config)?;
            // Make only the secret file private here. A master makes its other files in this directory private when it
            // opens its store.
            own_dir(&dir, |name| name == SECRET)
                .map_err(|error| Failure::new(Exit::Config, format!("make the state directory: {error}")))?;
            let path = dir.join(SECRET);
            tracing::info!(path = %path.display(), "no cluster.secret_file is given; using the default file");
            ClusterSecret::load_or_create(&path)
        }
    };
    read.map_err(|error| Failure::new(Exit::Config, error.to_string()))
}

/// Reads a secret or a token from standard input, up to a blank line. The rest is left for other readers.
pub(crate) fn stdin_until_blank_line() -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut text = Zeroizing::new(Vec::new());
    let mut stdin = io::stdin().lock();
    loop {
        let before = text.len();
        let read = stdin
            .read_until(b'\n', &mut text)
            .map_err(|error| Failure::new(Exit::Config, format!("read standard input: {error}")))?;
        if read == 0 || text[before..].trim_ascii().is_empty() {
            return Ok(text);
        }
    }
}

fn pki(config: &ClusterConfig) -> Pki {
    match (&config.tls_cert, &config.tls_key, &config.tls_ca) {
        (Some(certificate), Some(key), Some(authorities)) => Pki::Own(OwnCertificate {
            files: CertificateFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                accept_expired: config.accept_expired,
            },
            authorities: authorities.clone(),
        }),
        _ => Pki::Derived,
    }
}

/// Returns the certificate and key files that a node reloads.
pub(crate) fn certificate_files(config: &Config) -> Vec<PathBuf> {
    let (cluster, master) = (&config.cluster, &config.master);
    let files = [&cluster.tls_cert, &cluster.tls_key, &master.http_cert, &master.http_key];
    files.into_iter().flatten().cloned().collect()
}

/// Returns the file that holds a node's secret, or `None` if the secret came from standard input.
pub(crate) fn secret_file(config: &ClusterConfig) -> Option<PathBuf> {
    match &config.secret_file {
        Some(path) => (path != Path::new(STDIN)).then(|| path.clone()),
        None => state_dir(config).ok().map(|dir| dir.join(SECRET)),
    }
}

/// Prints the JSON line that signals readiness to scripts, and notifies the service manager.
pub(crate) fn print_ready(
    identity: &Identity,
    http: Option<String>,
    rpc: Option<SocketAddr>,
    gossip: Option<SocketAddr>,
) -> Result<(), Failure> {
    let line = serde_json::json!({
        "event": "ready",
        "role": identity.role,
        "node_id": identity.node_id,
        "http": http,
        "rpc": rpc,
        "gossip": gossip,
        "pid": std::process::id(),
    });
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}")
        .and_then(|()| stdout.flush())
        .map_err(|error| Failure::new(Exit::Internal, format!("print the ready line: {error}")))?;
    service_manager::ready(&match http {
        Some(url) => format!("serving at {url}"),
        None => format!("{} takes work", identity.node_id),
    });
    Ok(())
}

/// Returns a future that resolves on SIGINT, on SIGTERM or, with `--until-stdin-closes`, at the end of standard input.
/// A second signal exits the process.
pub(crate) fn shutdown(lifeline: &Lifeline) -> Result<impl Future<Output = ()> + use<>, Failure> {
    let mut requests =
        StopRequests::listen().map_err(|error| Failure::new(Exit::Internal, format!("listen for signals: {error}")))?;
    let stdin = stdin_closed(lifeline.until_stdin_closes);
    let (stop, stopped) = oneshot::channel();
    tasks::spawn(async move {
        tokio::select! {
            () = requests.next() => {}
            () = stdin => {}
        }
        service_manager::stopping();
        // Ignore a send error, which means that the node has already stopped.
        let _ = stop.send(());
        requests.next().await;
        tracing::warn!("second signal, stopping immediately");
        std::process::exit(i32::from(Exit::Interrupted as u8));
    });
    Ok(async move {
        // An error means that the task that waits for signals has ended, so there is nothing left to wait for.
        let _ = stopped.await;
    })
}

/// Completes when standard input closes. Never completes unless `is_watched` is set.
pub(crate) async fn stdin_closed(is_watched: bool) {
    if !is_watched {
        return std::future::pending().await;
    }
    let (closed, stdin) = oneshot::channel::<()>();
    // Use a dedicated thread, because a read of standard input cannot be cancelled.
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(closed);
    });
    let _ = stdin.await;
}
