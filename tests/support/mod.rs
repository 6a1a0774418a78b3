//! The harness for tests and benchmarks that run the real binary. [`environment`] builds its command, and [`command`]
//! runs it to completion. This module starts clusters of processes, observes their `ready` lines and logs, and kills
//! them by process id. Every wait has a condition and a deadline.

#![allow(dead_code, reason = "each test binary uses its part")]
#![allow(clippy::print_stderr, reason = "tests say what they measured or skipped")]

pub(crate) mod clock;
pub(crate) mod command;
pub(crate) mod disk;
pub(crate) mod environment;
pub(crate) mod hosts;
pub(crate) mod http;
pub(crate) mod manifest;
pub(crate) mod masters;
pub(crate) mod tables;

pub(crate) use environment::quipu;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Timeout for the start of a node, and for similar waits. It only ends a test that hangs, so it allows for heavy load.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Shortest pause between two polls of a condition.
const POLL: Duration = Duration::from_millis(5);
/// Longest pause between two polls of a condition.
const POLL_MAX: Duration = Duration::from_millis(100);

/// Polls `condition` until it returns a value. Panics after `time_limit`.
///
/// The pause grows with the cost of a poll, so that a condition that starts a client does not occupy a core.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, time_limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + time_limit;
    loop {
        let polled = Instant::now();
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {time_limit:?} for {what}");
        std::thread::park_timeout((polled.elapsed() * 9).clamp(POLL, POLL_MAX));
    }
}

pub(crate) struct Node {
    child: Child,
    pub ready: Value,
    pub log: PathBuf,
    ended: Option<ExitStatus>,
}

impl Node {
    /// Starts a node and waits for its `ready` line; a worker prints it once it is linked.
    pub(crate) fn start(command: Command, log: PathBuf) -> Self {
        let (mut node, receiver) = Self::spawn(command, log);
        let line = receiver.recv_timeout(START_TIMEOUT).unwrap_or_default();
        node.ready = serde_json::from_str(&line)
            .unwrap_or_else(|error| panic!("no ready line ({error}) but {line:?}; the log says:\n{}", node.logged()));
        node
    }

    /// Starts a node without waiting for its `ready` line, for example a worker whose master may be down.
    pub(crate) fn launch(command: Command, log: PathBuf) -> Self {
        Self::spawn(command, log).0
    }

    fn spawn(mut command: Command, log: PathBuf) -> (Self, Receiver<String>) {
        let stderr = File::create(&log).expect("log file");
        let mut child = command.stdout(Stdio::piped()).stderr(stderr).spawn().expect("node starts");
        let stdout = child.stdout.take().expect("piped");
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let mut stdout = BufReader::new(stdout);
            let _ = stdout.read_line(&mut line);
            let _ = sender.send(line);
            // Keep reading, so that the node never writes to a closed pipe.
            let _ = std::io::copy(&mut stdout, &mut std::io::sink());
        });
        (Self { child, ready: Value::Null, log, ended: None }, receiver)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).expect("a process id"))
    }

    pub(crate) fn address(&self, field: &str) -> String {
        self.ready[field].as_str().unwrap_or_else(|| panic!("{field} in {}", self.ready)).to_owned()
    }

    pub(crate) fn id(&self) -> String {
        self.address("node_id")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("the process is there");
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        if self.ended.is_none() {
            let _ = self.child.kill();
            self.ended = self.child.wait().ok();
        }
    }

    pub(crate) fn wait(&mut self, time_limit: Duration) -> ExitStatus {
        let status = wait_for("the end of a node", time_limit, || self.child.try_wait().expect("waitable"));
        self.ended = Some(status);
        status
    }

    /// Returns the exit status and the last log lines, if the process has exited.
    pub(crate) fn last_words(&mut self) -> Option<String> {
        let status = self.child.try_wait().expect("waitable")?;
        let log = self.logged();
        let last = log.lines().rev().take(5).collect::<Vec<_>>();
        Some(format!("{} has ended with {status}: {}", self.log.display(), last.join("\n")))
    }

    pub(crate) fn logged(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn peak_memory(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("VmHWM of a live process");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Builds a client command from its arguments.
type MakeClient = Box<dyn Fn(&[&str]) -> Command + Send>;

pub(crate) struct Cluster {
    /// Workers, in the order of their start. Dropped before the master.
    pub workers: Vec<Node>,
    pub master: Node,
    /// Directory of the secret, the logs and the master's data.
    pub dir: tempfile::TempDir,
    /// Overrides the default client command, which uses the address in the master's `ready` line.
    client: Option<MakeClient>,
}

impl Cluster {
    pub(crate) fn master() -> Self {
        Self::master_on("127.0.0.1:0", |command| command)
    }

    /// Starts a master that binds all its sockets to `bind`. `adapt` may change its command.
    pub(crate) fn master_on(bind: &str, adapt: impl FnOnce(Command) -> Command) -> Self {
        // Replace port 0 with reserved ports, so that they are still free when the master restarts.
        let addresses = match bind.strip_suffix(":0") {
            Some(host) => free_ports::<3>().map(|port| format!("{host}:{port}")),
            None => [bind; 3].map(str::to_owned),
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let secret = quipu().args(["secret", "new"]).output().expect("secret");
        assert!(secret.status.success(), "{secret:?}");
        let path = dir.path().join("secret");
        fs::write(&path, &secret.stdout).expect("secret file");
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("permissions");
        let command = Self::master_command(dir.path(), addresses.each_ref().map(String::as_str));
        let master = Node::start(adapt(command), dir.path().join("master.log"));
        Self { workers: Vec::new(), master, dir, client: None }
    }

    /// Returns the command of a master that keeps its data in `dir`, given its HTTP, link and gossip addresses.
    fn master_command(dir: &Path, [http, rpc, gossip]: [&str; 3]) -> Command {
        let mut command = quipu();
        command.args(["master", "--http", http, "--rpc", rpc, "--gossip", gossip]);
        command.args(["--cluster-id", "test", "--log-format", "json", "--secret-file"]).arg(dir.join("secret"));
        command.arg("--data-dir").arg(dir.join("data"));
        // Concurrent tests saturate the machine, and the scheduler would avoid whichever worker reports that first.
        command.env("QUIPU_SCHEDULER__CPU_PRESSURE_MAX", "100");
        command
    }

    /// Restarts the master on the same addresses and data, killing it first if it is running.
    pub(crate) fn restart_master(&mut self) {
        self.restart_master_with(|command| command);
    }

    /// Restarts the master with its command changed by `adapt`.
    pub(crate) fn restart_master_with(&mut self, adapt: impl FnOnce(Command) -> Command) {
        let addresses = ["http", "rpc", "gossip"].map(|field| self.master.address(field));
        let [http, rpc, gossip] = addresses.each_ref().map(|address| address.rsplit('/').next().unwrap_or(address));
        let log = self.master.log.with_extension("again.log");
        self.master.kill();
        self.master = Node::start(adapt(Self::master_command(self.dir.path(), [http, rpc, gossip])), log);
    }

    /// Wraps a cluster that `quipu up` manages. The `up` process stands in for the master.
    pub(crate) fn around(
        up: Node,
        dir: tempfile::TempDir,
        client: impl Fn(&[&str]) -> Command + Send + 'static,
    ) -> Self {
        Self { workers: Vec::new(), master: up, dir, client: Some(Box::new(client)) }
    }

    /// Replaces the command through which clients reach the master.
    pub(crate) fn through(&mut self, client: impl Fn(&[&str]) -> Command + Send + 'static) {
        self.client = Some(Box::new(client));
    }

    /// Starts a master and `workers` single-slot workers, and waits until all are up.
    pub(crate) fn start(workers: usize) -> Self {
        let mut cluster = Self::master();
        for _ in 0..workers {
            cluster.add_worker();
        }
        cluster.wait_for_workers(workers);
        cluster
    }

    pub(crate) fn secret(&self) -> PathBuf {
        self.dir.path().join("secret")
    }

    /// Returns the command of a single-slot worker that joins through `seed`.
    pub(crate) fn worker_command(&self, seed: &str) -> Command {
        let mut command = quipu();
        command.args(["worker", "--seed", seed, "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0", "--slots", "1"]);
        command.args(["--cluster-id", "test", "--log-format", "json", "--secret-file"]).arg(self.secret());
        command
    }

    pub(crate) fn add_worker(&mut self) -> usize {
        let log = self.dir.path().join(format!("worker-{}.log", self.workers.len()));
        let command = self.worker_command(&self.master.address("gossip"));
        self.workers.push(Node::start(command, log));
        self.workers.len() - 1
    }

    pub(crate) fn client(&self, args: &[&str]) -> Command {
        if let Some(client) = &self.client {
            return client(args);
        }
        let mut command = quipu();
        command.args(args).args(["--cluster", &self.master.address("http"), "--secret-file"]).arg(self.secret());
        command.args(["--cluster-id", "test"]);
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Output {
        self.client(args).output().expect("client runs")
    }

    /// Runs a client command that must succeed, and returns its stdout.
    pub(crate) fn output(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    pub(crate) fn nodes(&self) -> Vec<Value> {
        let nodes: Value = serde_json::from_str(&self.output(&["node", "list", "-O", "json"])).expect("JSON");
        nodes.as_array().or_else(|| nodes["nodes"].as_array()).expect("an array of nodes").clone()
    }

    pub(crate) fn node_state(&self, id: &str) -> Option<String> {
        let node = self.nodes().into_iter().find(|node| node["id"] == id)?;
        node["state"].as_str().map(ToOwned::to_owned)
    }

    pub(crate) fn wait_for_workers(&self, count: usize) {
        wait_for(&format!("{count} workers"), START_TIMEOUT, || {
            let up = self.nodes().iter().filter(|node| node["role"] == "worker" && node["state"] == "up").count();
            (up == count).then_some(())
        });
    }

    pub(crate) fn jobs(&self) -> Vec<Value> {
        let jobs: Value = serde_json::from_str(&self.output(&["job", "list", "-O", "json"])).expect("JSON");
        jobs.as_array().or_else(|| jobs["jobs"].as_array()).expect("an array of jobs").clone()
    }

    /// Returns the number of finished rows of the newest job, or 0 if there is no job.
    pub(crate) fn rows_done(&self) -> u64 {
        self.jobs().last().and_then(|job| job["rows_done"].as_u64()).unwrap_or_default()
    }
}

/// Reads a file as text, which a failed assertion shows more legibly than bytes.
pub(crate) fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}

/// Reserves `N` unused ports until this process exits.
///
/// They lie below the ephemeral range, so neither an outgoing connection nor a bind to port 0 takes the port of a
/// stopped master. Concurrent tests get different blocks, because each holds a socket on its block's first port.
pub(crate) fn free_ports<const N: usize>() -> [u16; N] {
    const FIRST_PORT: u16 = 18_000;
    const BLOCKS: u32 = 600;
    const BLOCK_PORTS: u16 = 20;
    assert!(N < usize::from(BLOCK_PORTS), "{N} ports do not fit in a block");
    let is_free =
        |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    for block in (0..BLOCKS).map(|offset| (std::process::id() + offset) % BLOCKS) {
        let first = FIRST_PORT + block as u16 * BLOCK_PORTS;
        let Ok(reservation) = UdpSocket::bind(("127.0.0.1", first)) else { continue };
        let ports: [u16; N] = std::array::from_fn(|index| first + 1 + index as u16);
        if ports.into_iter().all(is_free) {
            std::mem::forget(reservation);
            return ports;
        }
    }
    panic!("no block of ports is free");
}

/// Returns the lines of the logs in `dir` that satisfy `is_wanted`, each prefixed with its file's path.
pub(crate) fn logged_in(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("the directory") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let log = fs::read_to_string(&path).unwrap_or_default();
            found.extend(log.lines().filter(|line| is_wanted(line)).map(|line| format!("{}: {line}", path.display())));
        }
    }
    found.sort();
    found
}

/// Returns a CSV table whose column `note` has lines of `line_bytes`. `rows` is a multiple of 2,000. The lines repeat
/// too rarely for a dictionary or for Snappy.
pub(crate) fn incompressible_table(line_bytes: usize, rows: usize) -> String {
    let mut state = 1_u64;
    let mut letter = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'a' + ((state >> 33) % 26) as u8)
    };
    let lines =
        String::from_iter((1..=2_000 * line_bytes).map(|at| if at % line_bytes == 0 { '\n' } else { letter() }));
    "note\n".to_owned() + &lines.repeat(rows / 2_000)
}
