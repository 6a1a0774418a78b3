//! `quipu up`: starts a whole cluster, locally or over ssh.

use super::signals::StopRequests;
use crate::cmd::{Context, parse, service_manager};
use crate::failure::{Exit, Failure};
use crate::up::fleet::{self, FleetEnd, FleetError, FleetPlan, LogTarget, Up, WorkerLocation, WorkerSpec};
use crate::up::hosts::{self, Host};
use crate::up::launch::{Common, MasterPlan, PeersPlan, bind_for, node_id_of, split_ssh};
use crate::up::policy::RestartPolicy;
use crate::up::scaling::{self, WorkerRange};
use clap::Args;
use quipu_api::scale::ScaleBounds;
use quipu_cli_jobs::cmd::secret_file;
use quipu_master_store::FURTHER_MASTER;
use quipu_net::tasks;
use quipu_net::trust::ClusterSecret;
use quipu_node::config::{
    ClientSettings, Config, ConfigSources, Contexts, GOSSIP_PORT, HTTP_PORT, LogFormat, Overrides, RPC_PORT,
};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Default number of local workers, so that the cluster survives the loss of one.
const WORKERS: u32 = 2;
/// Maximum number of masters that replicate one job log.
const MASTERS_MAX: i64 = quipu_node::config::MASTERS_MAX as i64;
/// The difference between the port numbers of consecutive local masters.
const PORTS_APART: u16 = 10;
/// Maximum size of a hosts file. Real ones are far smaller.
const HOSTS_BYTES_MAX: u64 = 1 << 20;
/// Upper bound of the timeout options, in seconds: one day.
const SECONDS_MAX: u64 = 86_400;

/// Start and supervise a master and workers
///
/// Nodes are processes on this machine or, over ssh, on the machines of a hosts file. A node that exits is restarted
/// after 0.1 to 10 s. If one exits too often, the whole cluster stops with exit code 70. A drained worker is not
/// restarted.
///
/// Prints one line of JSON to standard output when all nodes are ready. Logs go to standard error, each line prefixed
/// with its node's name.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu up
  quipu up --workers 4 --slots-per-worker 2 --http 127.0.0.1:7402 --log-dir logs
  quipu up --workers 1..8
  quipu up --masters 3 --workers 4 --data-dir /var/lib/quipu
  quipu up --hosts hosts.txt --advertise 10.0.0.1 --ssh 'ssh -i ~/.ssh/cluster' --remote-quipu /opt/quipu/bin/quipu

A hosts file has one worker per line:
  # comment
  [user@]host [slots=N] [zone=Z] [port=P] [advertise=IP]
port is the host's ssh port. advertise is the address at which other nodes reach the host, if its name resolves to another.
ssh must log in without a prompt. Nodes receive the secret on standard input, so it appears in no argument list and is not
written to other machines. Nodes exit when that input closes, so none is left running if quipu up is killed.

On Ctrl-C, SIGTERM or SIGHUP the workers drain, then the master stops. The exit code is 0, or 130 if the cluster was not
ready yet. A second Ctrl-C kills the nodes immediately, with exit code 130.")]
pub(crate) struct UpArgs {
    /// Number of replicated masters on this machine; three tolerate one failure [default: 1]
    ///
    /// The first uses the data directory of a single master, so existing jobs continue; the others use subdirectories
    /// of it. If ports are given, each further master adds 10 to them. Once the job log has been replicated, this
    /// option is required even for one master.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=MASTERS_MAX))]
    masters: Option<u16>,

    /// Number of workers on this machine, or a range such as 1..8 to autoscale [default: 2, or none with --hosts]
    ///
    /// With a range, workers are started for the backlog and drained when they are no longer needed. The `scale` section
    /// of the configuration has the times.
    #[arg(long, value_name = "N")]
    workers: Option<WorkerRange>,

    /// Slots of each local worker [default: the cores, divided among the workers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    slots_per_worker: Option<u32>,

    /// File with hosts to run workers on, over ssh
    #[arg(long, value_name = "FILE", requires = "advertise")]
    hosts: Option<PathBuf>,

    /// IP address at which remote workers reach the master
    #[arg(long, value_name = "IP", value_parser = parse::ip)]
    advertise: Option<IpAddr>,

    /// The ssh command, with options
    #[arg(long, value_name = "COMMAND", default_value = "ssh", requires = "hosts")]
    ssh: String,

    /// Name or path of the quipu binary on the hosts
    #[arg(long, value_name = "PATH", default_value = "quipu", requires = "hosts")]
    remote_quipu: String,

    /// Listen address for clients; port 0 picks a free port
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<HTTP_PORT>)]
    http: Option<SocketAddr>,

    /// Listen address for workers [default: a free loopback port, or port 7401 with --hosts]
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<RPC_PORT>)]
    rpc: Option<SocketAddr>,

    /// Listen address for the master's gossip [default: a free loopback port, or port 7400 with --hosts]
    #[arg(long, value_name = "ADDR", value_parser = parse::address::<GOSSIP_PORT>)]
    gossip: Option<SocketAddr>,

    /// Directory for the master's jobs, results and uploads
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Write each node's log to a file in this directory instead of standard error
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// Restarts allowed per node and minute; one more failure stops the cluster
    #[arg(long, value_name = "N", default_value_t = RestartPolicy::default().restarts_max)]
    restarts_max: u32,

    /// Time limit for all nodes to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    start_timeout: u64,

    /// Time limit for a node to drain before it is killed
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    stop_timeout: u64,

    /// Stop when standard input closes, so that the cluster does not outlive its parent process
    #[arg(long)]
    until_stdin_closes: bool,
}

impl UpArgs {
    pub(crate) fn override_config(&self, overrides: &mut Overrides) {
        overrides.set("--http", "master.http", self.http).set("--data-dir", "cluster.data_dir", self.data_dir.as_ref());
    }

    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let interrupts = interrupts(self.until_stdin_closes)
            .map_err(|error| Failure::new(Exit::Internal, format!("listen for signals: {error}")))?;
        let secret_file = secret_file(context)?;
        let secret = ClusterSecret::load_or_create(&secret_file).map_err(|error| secret_file::failure(&error))?;
        let secret_file = std::path::absolute(&secret_file).unwrap_or(secret_file);
        warn_of_shared_secret(context, &secret_file);
        let (wanted, followed) = watch::channel(0);
        let plan = self.plan(context, &secret, followed).await?;
        plan.masters.iter().try_for_each(check_ports)?;
        let (masters, workers) = (plan.masters.len(), plan.workers.len());
        let spares = plan.spare_workers.len();
        let bounds = ScaleBounds { min: Some(workers as u32), max: Some((workers + spares) as u32) };
        // This guard is held until the nodes have stopped, so that the context `local` exists as long as the cluster
        // runs.
        let mut local = None;
        let end = fleet::run(plan, interrupts, |up| {
            local = hold_context(context.config(), up, &secret_file);
            announce(context, up, (masters, workers), &secret_file, local.is_some());
            if spares > 0
                && let Some(urls) = &up.http
            {
                match super::cluster::with_secret(context.config(), urls, &secret_file) {
                    Ok(client) => drop(tasks::spawn(scaling::poll(client, bounds, wanted))),
                    Err(failure) => tracing::error!(error = failure.message, "workers are not scaled"),
                }
            }
        });
        let end = end.await;
        drop(local);
        match end.map_err(failure)? {
            FleetEnd::Clean => Ok(()),
            FleetEnd::BeforeUp | FleetEnd::Killed => Err(Failure::silent(Exit::Interrupted)),
        }
    }

    async fn plan(
        &self,
        context: &Context,
        secret: &ClusterSecret,
        wanted: watch::Receiver<usize>,
    ) -> Result<FleetPlan, Failure> {
        let config = context.config();
        let json = config.log.format == LogFormat::Json;
        let common = Common {
            cluster_id: config.cluster.id.clone(),
            log_level: config.log.level.clone(),
            log_format: if json { "json" } else { "text" }.to_owned(),
            config_file: context.config_file.clone(),
            profile: context.loaded.profile.clone(),
        };
        let bind = |given: Option<SocketAddr>, port| {
            given.unwrap_or_else(|| match self.advertise {
                Some(ip) if self.hosts.is_some() => bind_for(ip, port),
                _ => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            })
        };
        let master = MasterPlan {
            node_id: "master".to_owned(),
            http: config.master.http,
            rpc: bind(self.rpc, RPC_PORT),
            gossip: bind(self.gossip, GOSSIP_PORT),
            advertise: self.advertise,
            data_dir: config.cluster.data_dir.clone(),
            peers: None,
        };
        let mut workers = self.workers_here(config.worker.slots, master.gossip.ip());
        let spare_workers = workers.split_off(self.workers.map_or(workers.len(), |range| range.min as usize));
        let failed = |error: io::Error| Failure::new(Exit::Internal, format!("prepare the masters: {error}"));
        let (masters, temporary) = match self.masters {
            None => (vec![master], None),
            Some(count) => several(master, count).map_err(failed)?,
        };
        if let (Some(path), Some(advertise)) = (&self.hosts, self.advertise) {
            workers.extend(self.workers_of(path, advertise).await?);
        }
        let log = match &self.log_dir {
            None => LogTarget::Stderr { json },
            Some(dir) => {
                std::fs::create_dir_all(dir)
                    .map_err(|error| Failure::usage(format!("create log directory {}: {error}", dir.display())))?;
                LogTarget::Dir(dir.clone())
            }
        };
        let program = std::env::current_exe()
            .map_err(|error| Failure::new(Exit::Internal, format!("find this program's own file: {error}")))?;
        Ok(FleetPlan {
            program,
            common,
            masters,
            workers,
            spare_workers,
            wanted,
            secret: Arc::new(secret.to_lines()),
            policy: RestartPolicy { restarts_max: self.restarts_max, ..RestartPolicy::default() },
            start_timeout: Duration::from_secs(self.start_timeout),
            stop_timeout: Duration::from_secs(self.stop_timeout),
            log,
            _temporary: temporary,
        })
    }

    fn workers_here(&self, slots_configured: u32, gossip: IpAddr) -> Vec<WorkerSpec> {
        let count = self.workers.map_or(if self.hosts.is_some() { 0 } else { WORKERS }, |range| range.max);
        let cores = u32::try_from(quipu_calc::cores()).unwrap_or(1);
        let configured = (slots_configured > 0).then_some(slots_configured);
        let slots = self.slots_per_worker.or(configured).unwrap_or_else(|| (cores / count.max(1)).max(1));
        let near = if gossip.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { gossip };
        let worker = |number| WorkerSpec {
            node_id: format!("worker-{number}"),
            location: WorkerLocation::Here,
            advertise: self.advertise.unwrap_or(near),
            slots: Some(slots),
            zone: None,
        };
        (1..=count).map(worker).collect()
    }

    async fn workers_of(&self, path: &Path, master: IpAddr) -> Result<Vec<WorkerSpec>, Failure> {
        let ssh = split_ssh(&self.ssh).ok_or_else(|| {
            Failure::usage(format!("--ssh {:?} is not a command", self.ssh)).hint("such as --ssh 'ssh -i key'")
        })?;
        let hosts = hosts::parse(&read_hosts(path)?).map_err(|error| {
            Failure::new(Exit::Config, format!("{}:{}: {}", path.display(), error.line, error.problem))
        })?;
        let mut workers = Vec::new();
        for (number, host) in (1..).zip(hosts) {
            let advertise = address_of(&host, master).await.map_err(|problem| {
                Failure::new(Exit::Config, format!("{}:{}: {problem}", path.display(), host.line))
                    .hint("give the address at which other nodes reach it: advertise=IP")
            })?;
            workers.push(WorkerSpec {
                node_id: node_id_of(&host, number),
                advertise,
                slots: host.slots,
                zone: host.zone.clone(),
                location: WorkerLocation::Host { host, ssh: ssh.clone(), remote_quipu: self.remote_quipu.clone() },
            });
        }
        Ok(workers)
    }
}

/// Returns the plans of `count` replicated masters, and their temporary directory if no data directory is given.
fn several(first: MasterPlan, count: u16) -> io::Result<(Vec<MasterPlan>, Option<tempfile::TempDir>)> {
    let temporary = match first.data_dir {
        Some(_) => None,
        None => Some(tempfile::Builder::new().prefix("quipu-").tempdir()?),
    };
    let dir = first.data_dir.clone().or_else(|| Some(temporary.as_ref()?.path().to_owned())).unwrap_or_default();
    // Choose all ports now, because each master needs the other masters' ports before it starts. Keep the sockets bound
    // until all ports are chosen, so that no port is chosen twice.
    let (mut taken_udp, mut taken_tcp) = (Vec::new(), Vec::new());
    let mut masters = Vec::new();
    for number in 0..count {
        let further = |address: SocketAddr| match address.port() {
            0 => address,
            port => SocketAddr::new(address.ip(), port.saturating_add(PORTS_APART * number)),
        };
        let mut gossip = further(first.gossip);
        if gossip.port() == 0 {
            let socket = UdpSocket::bind(gossip)?;
            gossip.set_port(socket.local_addr()?.port());
            taken_udp.push(socket);
        }
        let socket = TcpListener::bind((first.gossip.ip(), 0))?;
        let bind = socket.local_addr()?;
        taken_tcp.push(socket);
        let name = format!("{FURTHER_MASTER}{}", number + 1);
        masters.push(MasterPlan {
            http: further(first.http),
            rpc: further(first.rpc),
            gossip,
            data_dir: Some(if number == 0 { dir.clone() } else { dir.join(&name) }),
            peers: Some(PeersPlan { bind, join: number > 0, seeds: Vec::new() }),
            node_id: name,
            ..first.clone()
        });
    }
    let near = |master: &MasterPlan| {
        let ip = master.gossip.ip();
        let ip = master.advertise.unwrap_or(if ip.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { ip });
        SocketAddr::new(ip, master.gossip.port())
    };
    let all: Vec<SocketAddr> = masters.iter().map(near).collect();
    for peers in masters.iter_mut().filter_map(|master| master.peers.as_mut()) {
        peers.seeds.clone_from(&all);
    }
    Ok((masters, temporary))
}

/// Fails if one of the master's listen addresses is already in use. This is checked before any node starts, so that the
/// error is not buried in the nodes' logs.
fn check_ports(master: &MasterPlan) -> Result<(), Failure> {
    for (option, address, bound) in [
        ("--http", master.http, TcpListener::bind(master.http).map(drop)),
        ("--rpc", master.rpc, TcpListener::bind(master.rpc).map(drop)),
        ("--gossip", master.gossip, UdpSocket::bind(master.gossip).map(drop)),
    ] {
        if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            let message = format!("{address} is already in use; stop what listens there, or give another {option}");
            return Err(Failure::new(Exit::Internal, message));
        }
    }
    Ok(())
}

fn read_hosts(path: &Path) -> Result<String, Failure> {
    let read_failure = |error: io::Error| Failure::read(&error, &path.display());
    let mut text = String::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(HOSTS_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(read_failure)?;
    if text.len() as u64 > HOSTS_BYTES_MAX {
        let problem = format!("{} is larger than {HOSTS_BYTES_MAX} bytes: is it a hosts file?", path.display());
        return Err(Failure::new(Exit::Config, problem));
    }
    Ok(text)
}

/// Returns the address at which other nodes reach a host.
async fn address_of(host: &Host, master: IpAddr) -> Result<IpAddr, String> {
    if let Some(address) = host.advertise.or_else(|| host.name.parse().ok()) {
        return Ok(address);
    }
    // The port does not matter: only the address is used.
    let found: Vec<IpAddr> = tokio::net::lookup_host((host.name.as_str(), 0))
        .await
        .map_err(|error| format!("look up {}: {error}", host.name))?
        .map(|address| address.ip())
        .collect();
    // Skip loopback addresses unless the master listens on loopback, because a machine's own name often resolves to its
    // loopback address.
    let fits = |ip: &&IpAddr| ip.is_ipv4() == master.is_ipv4() && (!ip.is_loopback() || master.is_loopback());
    found.iter().find(fits).copied().ok_or_else(|| {
        let kind = if master.is_ipv4() { "IPv4" } else { "IPv6" };
        format!("{} has no {kind} address that the master at {master} can reach, only {found:?}", host.name)
    })
}

/// Warns if jobs may read the secret's file. The nodes cannot check that, because they get only its content.
fn warn_of_shared_secret(context: &Context, file: &Path) {
    if let Ok(Some(dir)) = context.config().shared_dirs().dir_of(file) {
        context.ui.warn(&format!(
            "the shared directory {} holds the cluster's secret, so jobs can read it; give a --secret-file outside it",
            dir.display()
        ));
    }
}

/// Returns the path of the secret: the configured one, or a file in the user's state directory.
fn secret_file(context: &Context) -> Result<PathBuf, Failure> {
    if let Some(path) = &context.config().cluster.secret_file {
        if path == Path::new("-") {
            return Err(Failure::usage("the secret of `quipu up` can't come from standard input")
                .hint("give --secret-file FILE; it is created if it is missing"));
        }
        return Ok(path.clone());
    }
    let dir = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    dir("XDG_STATE_HOME")
        .or_else(|| dir("HOME").map(|home| home.join(".local/state")))
        .map(|state| state.join("quipu").join("secret"))
        .ok_or_else(|| {
            Failure::new(Exit::Config, "there is no directory for the secret: neither XDG_STATE_HOME nor HOME is set")
                .hint("give --secret-file FILE; it is created if it is missing")
        })
}

/// Returns a channel with the number of stop requests so far.
fn interrupts(until_stdin_closes: bool) -> io::Result<watch::Receiver<u32>> {
    let mut requests = StopRequests::listen()?.and_hang_up()?;
    let (sender, receiver) = watch::channel(0);
    tasks::spawn(async move {
        let mut stdin = std::pin::pin!(super::serve::stdin_closed(until_stdin_closes));
        loop {
            tokio::select! {
                () = requests.next() => {}
                () = &mut stdin, if *sender.borrow() == 0 => {}
                () = sender.closed() => return,
            }
            service_manager::stopping();
            sender.send_modify(|count| *count += 1);
        }
    });
    Ok(receiver)
}

/// Registers this cluster as the context `local`. The cluster still runs if that fails.
fn hold_context(config: &Config, up: &Up, secret_file: &Path) -> Option<File> {
    let mut config = config.clone();
    config.client = ClientSettings { cluster: Some(up.http.clone()?), ..ClientSettings::default() };
    config.cluster.secret_file = Some(secret_file.to_owned());
    let held = Contexts::from_sources(&ConfigSources::from_process())?.hold_local(&config);
    held.inspect_err(|error| tracing::warn!(%error, "this cluster is not the context `local`")).ok()?
}

/// Reports that the cluster is up: a line of JSON for programs, a hint for people.
fn announce(context: &Context, up: &Up, (masters, workers): (usize, usize), secret_file: &Path, is_local: bool) {
    let nodes: Vec<serde_json::Value> = up
        .nodes
        .iter()
        .map(|node| serde_json::json!({"node_id": node.node_id, "pid": node.pid, "gossip": node.gossip}))
        .collect();
    let line = serde_json::json!({
        "event": "ready",
        "role": "up",
        "http": up.http,
        "gossip": up.gossip,
        "secret_file": secret_file,
        "masters": masters,
        "workers": workers,
        "pid": std::process::id(),
        "nodes": nodes,
    });
    let mut stdout = io::stdout().lock();
    // Ignore a closed pipe: the cluster is up regardless.
    let _ = writeln!(stdout, "{line}").and_then(|()| stdout.flush());
    let masters = if masters == 1 { "a master".to_owned() } else { format!("{masters} masters") };
    let workers = if workers == 1 { "a worker".to_owned() } else { format!("{workers} workers") };
    service_manager::ready(&format!("{masters} and {workers} are up"));
    // If the log format is JSON, skip the hint for people: the ready line is enough for a program.
    if context.config().log.format == LogFormat::Json {
        return;
    }
    if is_local {
        let dashboard = up.http.as_deref().and_then(|urls| urls.split(',').next()).unwrap_or_default();
        context.ui.say_unless_quiet(format_args!(
            "the cluster is up with {masters} and {workers}; to use it:\n  quipu status\n  quipu --context local COMMAND\n  \
             {dashboard} in a browser, with the token of `quipu token new me --role operate`"
        ));
        return;
    }
    let word = |text: &str| shlex::try_quote(text).map_or_else(|_| text.to_owned(), |quoted| quoted.into_owned());
    let mut export = format!("QUIPU_SECRET_FILE={}", word(&secret_file.to_string_lossy()));
    if let Some(http) = &up.http {
        export = format!("QUIPU_CLUSTER={} {export}", word(http));
    }
    let id = &context.config().cluster.id;
    if *id != quipu_node::config::ClusterConfig::default().id {
        export = format!("{export} QUIPU_CLUSTER_ID={}", word(id));
    }
    context.ui.say_unless_quiet(format_args!(
        "the cluster is up with {masters} and {workers}; to use it:\n  export {export}\n  quipu status"
    ));
}

fn failure(error: FleetError) -> Failure {
    let (exit, hint) = match &error {
        FleetError::NoSeed(_) => (Exit::Usage, None),
        FleetError::Quote(_) => (Exit::Config, None),
        FleetError::NotUp { .. } => (Exit::Internal, Some("--start-timeout gives it more time")),
        FleetError::Log { .. } | FleetError::GaveUp { .. } => (Exit::Internal, None),
    };
    let failure = Failure::new(exit, error.to_string());
    match hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
