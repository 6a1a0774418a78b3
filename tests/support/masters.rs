//! A cluster of replicated masters and their workers, in which each process is started and stopped individually.

use super::clock::Clock;
use super::environment::{command_for_build, quipu};
use super::hosts::Hosts;
use super::http::{Client, Token};
use super::{Node, START_TIMEOUT, free_ports, wait_for};
use nix::sys::signal::Signal;
use quipu_api::api::{MASTERS_PATH, MasterList, NODES_PATH};
use quipu_api::service::MasterView;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Number of masters in a cluster. Hosts are numbered masters first, then workers.
pub(crate) const MASTERS: usize = 3;

/// Where the nodes listen.
pub(crate) enum Site {
    Loopback,
    /// Masters serve HTTP on all interfaces, and so use TLS. Clients still connect over loopback.
    Tls,
    /// Each node has its own host, and clients use TLS. The test process runs on the router between the hosts.
    Hosts(Hosts),
}

pub(crate) struct Ensemble {
    pub workers: BTreeMap<usize, Node>,
    pub masters: BTreeMap<usize, Node>,
    /// Node ids of the workers. A restarted worker gets a new id.
    names: BTreeMap<usize, String>,
    pub site: Site,
    /// Whether masters start with `--expect`. Otherwise the first founds the log, and the others join it.
    pub expects: bool,
    /// Environment variables for nodes that start from now on.
    pub settings: Vec<(&'static str, &'static str)>,
    /// Binaries by host, for hosts that do not run the build under test.
    pub builds: BTreeMap<usize, OsString>,
    pub clocks: BTreeMap<usize, Clock>,
    /// Four ports for each master, and four for a spare master.
    ports: [u16; 4 * (MASTERS + 1)],
    starts: usize,
    token: Token,
    authority: Option<String>,
    pub dir: tempfile::TempDir,
}

pub(crate) fn name(master: usize) -> String {
    format!("m{master}")
}

impl Ensemble {
    /// Prepares the secret and the ports, but starts no node.
    pub(crate) fn new(site: Site) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let secret = dir.path().join("secret");
        fs::write(&secret, quipu().args(["secret", "new"]).output().expect("secret").stdout).expect("secret file");
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("permissions");
        let derived =
            |what| succeeded(quipu().args(["secret", what, "--secret-file"]).arg(&secret).output().expect("runs"));
        let token = Token::new(derived("token").trim());
        let authority = (!matches!(site, Site::Loopback)).then(|| derived("ca"));
        let (workers, masters, names, settings, builds, clocks) = Default::default();
        Self {
            workers,
            masters,
            names,
            site,
            expects: false,
            settings,
            builds,
            clocks,
            ports: free_ports(),
            starts: 0,
            token,
            authority,
            dir,
        }
    }

    /// Starts all masters and `workers` workers, and waits until they are ready.
    pub(crate) fn start_all(&mut self, workers: usize) {
        (0..MASTERS).for_each(|master| self.start(master));
        (0..workers).for_each(|worker| self.start_worker(worker));
        self.wait_until_well();
        self.wait_for_workers();
    }

    fn ip(&self, host: usize) -> String {
        match &self.site {
            Site::Hosts(hosts) => hosts.address(host, 2),
            Site::Loopback | Site::Tls => "127.0.0.1".into(),
        }
    }

    /// Returns a master's addresses for HTTP, links, gossip and its peers.
    pub(crate) fn addresses(&self, master: usize) -> [String; 4] {
        std::array::from_fn(|port| format!("{}:{}", self.ip(master), self.ports[4 * master + port]))
    }

    /// Returns the directory that holds all files of a master.
    pub(crate) fn home(&self, master: usize) -> PathBuf {
        let home = self.dir.path().join(name(master));
        fs::create_dir_all(&home).expect("a directory");
        home
    }

    /// Returns a master's data directory, which lies under the mount point of a [`SmallDisk`](super::disk::SmallDisk).
    pub(crate) fn data(&self, master: usize) -> PathBuf {
        self.home(master).join("disk/data")
    }

    pub(crate) fn launch(&mut self, host: usize, name: &str, args: &[&str]) -> Node {
        let mut command = self.builds.get(&host).map_or_else(quipu, |build| command_for_build(build));
        command.args(args).args(["--node-id", name, "--advertise", &self.ip(host), "--log-format", "json"]);
        command.arg("--secret-file").arg(self.dir.path().join("secret")).envs(self.settings.iter().copied());
        for master in 0..MASTERS {
            command.args(["--seed", &self.addresses(master)[2]]);
        }
        if let Some(clock) = self.clocks.get(&host) {
            clock.show_to(&mut command);
        }
        if let Site::Hosts(hosts) = &self.site {
            command = hosts.on(&hosts.worker(host), &command);
        }
        self.starts += 1;
        Node::launch(command, self.dir.path().join(format!("{:04}-{name}.log", self.starts)))
    }

    /// Starts a master with the extra arguments `more`. Its log is not replicated unless they say so.
    pub(crate) fn start_alone(&mut self, master: usize, more: &[&str]) {
        let ([mut http, rpc, gossip, _], data) = (self.addresses(master), self.data(master));
        if matches!(self.site, Site::Tls) {
            http = http.replace("127.0.0.1", "0.0.0.0");
        }
        let args =
            ["master", "--http", &http, "--rpc", &rpc, "--gossip", &gossip, "--data-dir", data.to_str().expect("text")];
        let node = self.launch(master, &name(master), &[&args, more].concat());
        self.masters.insert(master, node);
    }

    pub(crate) fn start_with(&mut self, master: usize, more: &[&str]) {
        let [.., peers] = self.addresses(master);
        self.start_alone(master, &[&["--peers", &peers], more].concat());
    }

    /// Starts a master, unless it is running.
    pub(crate) fn start(&mut self, master: usize) {
        if !self.masters.contains_key(&master) {
            let more: &[&str] = if self.expects {
                &["--expect", "3"]
            } else if master == 0 {
                &[]
            } else {
                &["--join"]
            };
            self.start_with(master, more);
        }
    }

    /// Gives each master the link and peer ports of the next one. No master may be running.
    pub(crate) fn swap_addresses(&mut self) {
        for port in [1, 3] {
            self.ports.swap(port, 4 + port);
            self.ports.swap(4 + port, 8 + port);
        }
    }

    /// Replaces the directory `to` with a copy of `from`.
    pub(crate) fn copy_directory(from: &Path, to: &Path) {
        let _ = fs::remove_dir_all(to);
        fs::create_dir_all(to.parent().expect("a parent")).expect("a directory");
        assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs").success());
    }

    /// Blocks every sync of a master until the result is dropped. Returns `None` if strace is missing or not permitted.
    pub(crate) fn hang_disk(&self, master: usize) -> Option<Node> {
        let pid = self.masters[&master].pid().to_string();
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-p", &pid]);
        strace.args(["-e", "inject=fsync,fdatasync:delay_enter=300s"]);
        Command::new("strace").arg("-V").output().ok()?;
        let mut node = Node::launch(strace, self.home(master).join("strace"));
        let is_attached = wait_for("strace", START_TIMEOUT, || {
            node.logged().contains("attached").then_some(true).or_else(|| node.last_words().map(|_| false))
        });
        is_attached.then_some(node)
    }

    pub(crate) fn start_worker(&mut self, worker: usize) {
        if !self.workers.contains_key(&worker) {
            let (name, gossip) = (format!("w{worker}-{}", self.starts), format!("{}:0", self.ip(MASTERS + worker)));
            let node = self.launch(MASTERS + worker, &name, &["worker", "--gossip", &gossip, "--slots", "1"]);
            self.workers.insert(worker, node);
            self.names.insert(worker, name);
        }
    }

    /// Kills a master with SIGKILL.
    pub(crate) fn kill(&mut self, master: usize) {
        self.masters.remove(&master);
    }

    /// Stops a master with SIGTERM, as a service manager does.
    pub(crate) fn stop(&mut self, master: usize) {
        let mut node = self.masters.remove(&master).expect("it runs");
        node.signal(Signal::SIGTERM);
        assert!(node.wait(START_TIMEOUT).success(), "{}", node.logged());
    }

    /// Returns a client of `masters`, which tries the next one after a failure.
    pub(crate) fn client_of(&self, masters: impl IntoIterator<Item = usize>) -> Client {
        let address = |master| self.addresses(master)[0].parse::<SocketAddr>().expect("an address");
        Client::for_masters(masters.into_iter().map(address).collect(), self.token.clone(), self.authority.as_deref())
    }

    pub(crate) fn client(&self) -> Client {
        self.client_of(self.masters.keys().copied())
    }

    /// Returns a client command that addresses all running masters.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let scheme = if self.authority.is_some() { "https" } else { "http" };
        let urls: Vec<String> =
            self.masters.keys().map(|master| format!("{scheme}://{}", self.addresses(*master)[0])).collect();
        let mut command = quipu();
        command.args(args).args(["--cluster", &urls.join(","), "--secret-file", "secret"]).current_dir(self.dir.path());
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("client runs")
    }

    #[track_caller]
    pub(crate) fn output(&self, args: &[&str]) -> String {
        succeeded(self.run(args))
    }

    /// Polls the leader's list of masters until `found` returns a value.
    #[track_caller]
    pub(crate) fn wait_for_masters<T>(&self, what: &str, found: impl Fn(&[MasterView]) -> Option<T>) -> T {
        let mut client = self.client();
        wait_for(what, 2 * START_TIMEOUT, || {
            found(&serde_json::from_slice::<MasterList>(&client.get(MASTERS_PATH).ok()?.body).ok()?.masters)
        })
    }

    #[track_caller]
    pub(crate) fn leader(&self) -> usize {
        self.wait_for_masters("a leader", |masters| masters.iter().find(|master| master.leader)?.id[1..].parse().ok())
    }

    /// Waits until each running master is ready, votes, and has caught up.
    #[track_caller]
    pub(crate) fn wait_until_well(&self) {
        for &master in self.masters.keys() {
            let mut client = self.client_of([master]);
            wait_for("a master that is ready", 2 * START_TIMEOUT, || {
                client.get("/readyz").ok().filter(|answer| answer.status == 200)
            });
            let is_well = |view: &MasterView| {
                view.votes
                    && view.warning().is_none()
                    && view.missing == Some(0)
                    && view.behind.is_some_and(|entries| entries < 20)
            };
            self.wait_for_masters("a master that is well", |masters| {
                masters.iter().any(|view| view.id == name(master) && is_well(view)).then_some(())
            });
        }
    }

    /// Waits until the leader lists exactly the running workers.
    #[track_caller]
    pub(crate) fn wait_for_workers(&self) {
        let running: BTreeSet<&str> = self.workers.keys().map(|worker| self.names[worker].as_str()).collect();
        let mut client = self.client();
        wait_for(&format!("the workers {running:?}"), START_TIMEOUT, || {
            let answer = client.get(&format!("{NODES_PATH}?state=up")).ok()?.json();
            let workers = answer["nodes"].as_array()?.iter().filter(|node| node["role"] == "worker");
            (workers.filter_map(|node| node["id"].as_str()).collect::<BTreeSet<_>>() == running).then_some(())
        });
    }

    /// Returns how many times any master has become the leader.
    pub(crate) fn leads(&self) -> usize {
        self.logged(|line| line.contains("\"this master leads\"")).len()
    }

    /// Returns the log lines that satisfy `is_wanted`, each prefixed with its file's path.
    pub(crate) fn logged(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        super::logged_in(self.dir.path(), is_wanted)
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("the logs are in {}", self.dir.path().display());
        }
    }
}

#[track_caller]
fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}
