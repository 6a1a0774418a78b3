//! The processes of a run, and the injection of faults into them.

use super::alerts::{Fault, FaultLog};
use super::events::{Event, Recorder};
use super::plan::{Action, FreeSpace, Mistake, WORKERS};
use crate::support::clock::Clock;
use crate::support::disk::SmallDisk;
use crate::support::environment::command_for_build;
use crate::support::hosts::Hosts;
use crate::support::http::{Client, Token};
use crate::support::{Node, START_TIMEOUT, free_ports, logged_in, quipu, wait_for};
use nix::sys::signal::Signal;
use quipu_api::api::TOKENS_PATH;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Unix time at which a run's clock starts: 27 March 2026, two days before daylight saving time begins in Europe.
const BEGINNING_S: i64 = 1_774_569_600;
/// Normal size of the master's disk, which holds all results of a run.
const DISK: &str = "size=16g";
/// Free space that is half of the master's reserve, but enough for its job log.
const LITTLE_BYTES: u64 = 100 << 20;
const NO_SPACE_BYTES: u64 = 8 << 20;
/// Environment variable that names a second binary. Upgrades alternate between it and the binary under test.
pub(super) const OTHER_BUILD: &str = "QUIPU_CHAOS_OTHER_BIN";
/// Configurations that upgrades cycle through.
const CONFIGURATIONS: [&[(&str, &str)]; 3] = [
    &[],
    &[("QUIPU_SCHEDULER__PLACEMENT", "round-robin"), ("QUIPU_SCHEDULER__SHARD_TARGET_MS", "40")],
    &[("QUIPU_SCHEDULER__PLACEMENT", "consistent-hash"), ("QUIPU_WORKER__TIER", "interpreter")],
];

/// Timeout for a drain: ten times the duration of the longest job's shard.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code of a misconfigured node.
const MISCONFIGURED: i32 = 78;

/// A process that an operator has started by mistake.
struct Guest {
    mistake: Mistake,
    child: Child,
    /// File with the process's stdout, which gets a line once a master has admitted it.
    said: PathBuf,
}

impl Drop for Guest {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A master, its workers, and their directory.
pub(super) struct Arena {
    workers: Vec<Option<Node>>,
    /// Node ids of the workers. A restarted worker gets a new id.
    names: [String; WORKERS],
    master: Option<Node>,
    is_master_stopped: bool,
    /// Whether each worker is stopped or partitioned.
    is_away: [bool; WORKERS],
    /// Whether the queue may be paused, judging by the master's responses.
    is_queue_paused: bool,
    /// Whether the disk is too full even for the job log.
    is_disk_full: bool,
    guests: Vec<Guest>,
    /// Substrings of the logged errors that the injected faults explain.
    reasons: BTreeSet<String>,
    /// Unexpected outcomes of operator actions.
    wrong: Vec<String>,
    hosts: Option<Hosts>,
    ports: [u16; 3],
    starts: usize,
    upgrades: usize,
    /// Number of steps of secret rotation so far.
    rotations: usize,
    /// Minutes by which the clocks are currently set back.
    late_minutes: i64,
    /// Id of the clients' current token.
    token_id: Option<u64>,
    /// The disk with the master's data, if this user may mount one.
    disk: Option<SmallDisk>,
    pub dir: tempfile::TempDir,
    pub token: Token,
    pub clock: Clock,
    pub faults: FaultLog,
    begun: Instant,
    /// The current action, as `ROUND.ACTION`.
    pub step: String,
    pub done: BTreeMap<&'static str, u64>,
}

impl Arena {
    /// Starts the master and the workers. With `hosts`, each worker runs on its own host.
    pub(super) fn start(hosts: Option<Hosts>, recorder: &Recorder) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let secret = dir.path().join("secret");
        write_secrets(&secret, &new_secret());
        let mut token = quipu();
        token.args(["secret", "token", "--cluster-id", "test", "--secret-file"]).arg(&secret);
        let token = token.output().expect("token");
        assert!(token.status.success(), "{token:?}");
        let token = Token::new(String::from_utf8(token.stdout).expect("text").trim());
        let clock = Clock::at(BEGINNING_S, dir.path());
        let mut arena = Self {
            workers: (0..WORKERS).map(|_| None).collect(),
            names: Default::default(),
            master: None,
            is_master_stopped: false,
            is_away: [false; WORKERS],
            is_queue_paused: false,
            is_disk_full: false,
            guests: Vec::new(),
            reasons: BTreeSet::new(),
            wrong: Vec::new(),
            hosts,
            ports: free_ports(),
            starts: 0,
            upgrades: 0,
            rotations: 0,
            late_minutes: 0,
            token_id: None,
            disk: SmallDisk::mount(dir.path(), "16g"),
            dir,
            token,
            clock,
            faults: FaultLog::default(),
            begun: Instant::now(),
            step: String::new(),
            done: BTreeMap::new(),
        };
        arena.heal(recorder);
        // The token derived from the secret would not survive a rotation.
        assert!(arena.renew_token(), "a new master makes tokens");
        arena
    }

    /// Returns a command with the binary and the configuration that all nodes currently use.
    fn build(&self) -> Command {
        let mut command = match env::var_os(OTHER_BUILD) {
            Some(other) if self.upgrades % 2 == 1 => command_for_build(&other),
            _ => quipu(),
        };
        command.envs(CONFIGURATIONS[self.upgrades % CONFIGURATIONS.len()].iter().copied());
        self.clock.show_to(&mut command);
        command
    }

    fn data(&self) -> PathBuf {
        self.disk.as_ref().map_or(self.dir.path(), |disk| &disk.path).join("data")
    }

    pub(super) fn http(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[0]).into()
    }

    fn log(&mut self, name: &str) -> PathBuf {
        self.starts += 1;
        self.dir.path().join(format!("{:04}-{name}.log", self.starts))
    }

    fn start_master(&mut self) {
        if self.master.is_some() {
            return;
        }
        let here = if self.hosts.is_some() { "0.0.0.0" } else { "127.0.0.1" };
        let [http, rpc, gossip] = self.ports;
        let mut command = self.build();
        command.args(["master", "--http", &format!("127.0.0.1:{http}"), "--rpc", &format!("{here}:{rpc}")]);
        command.args(["--gossip", &format!("{here}:{gossip}"), "--cluster-id", "test", "--log-format", "json"]);
        command.arg("--secret-file").arg(self.dir.path().join("secret"));
        command.arg("--data-dir").arg(self.data());
        // Detect lost workers quickly, and never fail a shard because of injected faults.
        command.env("QUIPU_SCHEDULER__LEASE_TTL_MS", "3000").env("QUIPU_SCHEDULER__ATTEMPTS_MAX", "1000");
        // Jobs disappear only when a client forgets them.
        command.env("QUIPU_LIMITS__RETENTION_MS", "100000000000");
        if self.hosts.is_some() {
            command.args(["--advertise", Hosts::HOME]);
        }
        let log = self.log("master");
        self.note_who_is_there();
        // On a full disk, the master becomes ready only after space is freed.
        self.master = Some(if self.is_disk_full { Node::launch(command, log) } else { Node::start(command, log) });
        self.note_who_is_there();
    }

    fn worker_command(&self, worker: usize, cluster_id: &str, secret: &str) -> Command {
        let mut command = self.build();
        let gossip = self.ports[2];
        let (seed, here) = match &self.hosts {
            Some(hosts) => (Hosts::HOME, hosts.address(worker, 2)),
            None => ("127.0.0.1", "127.0.0.1".to_owned()),
        };
        command.args(["worker", "--seed", &format!("{seed}:{gossip}"), "--gossip", &format!("{here}:0")]);
        command.args(["--slots", "1", "--cluster-id", cluster_id, "--log-format", "json"]);
        command.arg("--secret-file").arg(self.dir.path().join(secret));
        command
    }

    fn note_who_is_there(&self) {
        self.faults.note(Fault::MasterAway, self.master.is_none() || self.is_master_stopped);
        let is_missing = |worker: usize| self.workers[worker].is_none() || self.is_away[worker];
        self.faults.note(Fault::WorkersAway, (0..WORKERS).all(is_missing));
    }

    /// Wraps `command` to run on the worker's host, if it has one.
    fn at_worker(&self, worker: usize, command: Command) -> Command {
        match &self.hosts {
            Some(hosts) => hosts.on(&hosts.worker(worker), &command),
            None => command,
        }
    }

    fn start_worker(&mut self, worker: usize) {
        if self.workers[worker].is_some() {
            return;
        }
        let log = self.log(&format!("worker-{worker}"));
        self.names[worker] = format!("w{worker}-{}", self.starts);
        let mut command = self.worker_command(worker, "test", "secret");
        command.args(["--node-id", &self.names[worker]]);
        let command = self.at_worker(worker, command);
        // Do not wait for the `ready` line, because the master may be down.
        self.workers[worker] = Some(Node::launch(command, log));
    }

    /// Sends an operator's POST request, and returns whether it succeeded.
    fn ask_master(&self, path: &str) -> bool {
        let may_answer = self.master.is_some() && !self.is_master_stopped;
        may_answer && self.client().ask("POST", path, &[], b"").is_ok_and(|answer| answer.status < 300)
    }

    pub(super) fn client(&self) -> Client {
        Client::with(self.http(), self.token.clone())
    }

    /// Gives the clients a new token, and revokes the old one. Returns false if the master does not issue one.
    fn renew_token(&mut self) -> bool {
        if self.master.is_none() || self.is_master_stopped {
            return false;
        }
        let (mut client, token) = (self.client(), json!({"name": "clients", "role": "operate"}).to_string());
        let made = client.ask("POST", TOKENS_PATH, &[("content-type", "application/json")], token.as_bytes());
        let Some(made) = made.ok().filter(|made| made.status == 201).map(|made| made.json()) else { return false };
        self.token.renew(made["secret"].as_str().expect("the token's text"));
        if let Some(old) = self.token_id {
            // If this request is lost, the old token merely stays valid.
            let _ = client.ask("DELETE", &format!("{TOKENS_PATH}/{old}"), &[], b"");
        }
        self.token_id = made["token"]["id"].as_u64();
        true
    }

    /// Stops a node with SIGTERM, as a service manager does. Kills it if it is unreachable.
    fn end(&mut self, mut node: Node, is_reachable: bool) {
        if is_reachable {
            node.signal(Signal::SIGTERM);
            let status = node.wait(DRAIN_TIMEOUT);
            // A node that has logged nothing may not have installed its signal handlers yet.
            let has_begun = std::fs::metadata(&node.log).is_ok_and(|log| log.len() > 0);
            if !status.success() && has_begun {
                self.wrong.push(format!("a node that was to stop ended with {status}: {}", node.log.display()));
            }
        } else {
            self.faults.note_moment(Fault::WorkerHarmed);
        }
    }

    /// Restarts all nodes, one at a time.
    fn start_again(&mut self, recorder: &Recorder) {
        let has_master = self.master.is_some() && !self.is_master_stopped;
        for worker in 0..WORKERS {
            if let Some(node) = self.workers[worker].take() {
                self.end(node, has_master && !self.is_away[worker]);
            }
            self.start_worker(worker);
        }
        if let Some(master) = self.master.take() {
            recorder.record(Event::MasterEnded);
            self.note_who_is_there();
            self.end(master, has_master);
            // Record the event again, because the master kept answering during its shutdown.
            recorder.record(Event::MasterEnded);
            self.is_master_stopped = false;
        }
        self.start_master();
    }

    /// Takes the next step of a rotation: add a new secret, make it the signing secret, or remove the old one.
    fn rotate_secret(&mut self, recorder: &Recorder) {
        let path = self.dir.path().join("secret");
        let secrets = fs::read_to_string(&path).expect("the secrets");
        let (first, rest) = secrets.split_once('\n').expect("a line");
        let next = match self.rotations % 3 {
            0 => format!("{secrets}{}", new_secret()),
            1 => format!("{rest}{first}\n"),
            _ => format!("{first}\n"),
        };
        self.rotations += 1;
        write_secrets(&path, &next);
        self.start_again(recorder);
    }

    fn leave_on_disk(&mut self, space: Option<FreeSpace>) -> bool {
        self.is_disk_full = matches!(space, Some(FreeSpace::None)) && self.disk.is_some();
        self.faults.note(Fault::DiskFilled, space.is_some() && self.disk.is_some());
        match (&self.disk, space) {
            (None, _) => return false,
            (Some(disk), None) => disk.remount(DISK),
            (Some(disk), Some(FreeSpace::Little)) => disk.leave(LITTLE_BYTES),
            (Some(disk), Some(FreeSpace::None)) => disk.leave(NO_SPACE_BYTES),
        }
        true
    }

    /// Performs a maintenance action. Returns its name, or `None` if it is not possible now.
    fn keep_up(&mut self, action: Action, recorder: &Recorder) -> Option<&'static str> {
        match action {
            Action::Upgrade => {
                self.upgrades += 1;
                self.start_again(recorder);
                Some("upgraded")
            }
            Action::RotateSecret => {
                self.rotate_secret(recorder);
                Some("secret rotated")
            }
            Action::RenewToken => self.renew_token().then_some("token renewed"),
            Action::FillDisk(space) => {
                self.reasons.insert("the job log waits for space".into());
                self.leave_on_disk(Some(space)).then_some("disk filled")
            }
            Action::Jump(minutes) => {
                self.clock.jump(minutes * 60);
                self.clock.can_jump().then_some("clocks forward")
            }
            Action::SetBack(minutes) => {
                self.late_minutes += minutes;
                self.clock.jump(-minutes * 60);
                self.clock.can_jump().then_some("clocks set back")
            }
            _ => None,
        }
    }

    fn pause_queue(&mut self, is_paused: bool) -> bool {
        let is_done = self.ask_master(if is_paused { "/v1/queue:pause" } else { "/v1/queue:resume" });
        // A request to pause may have taken effect even without a response.
        self.is_queue_paused = is_paused || (self.is_queue_paused && !is_done);
        is_done
    }

    /// Drains a worker and starts a replacement. Returns false if the worker or the master is unavailable.
    fn drain(&mut self, worker: usize) -> bool {
        if self.workers[worker].is_none() || self.is_away[worker] {
            return false;
        }
        let id = &self.names[worker];
        // The worker may be partitioned, or not linked yet after a restart of the master.
        if !self.ask_master(&format!("/v1/nodes/{id}:drain")) {
            return false;
        }
        let Some(node) = &mut self.workers[worker] else { return false };
        let status = node.wait(DRAIN_TIMEOUT);
        if !status.success() {
            self.wrong.push(format!("a drained worker ended with {status}: {}", node.log.display()));
        }
        self.workers[worker] = None;
        self.start_worker(worker);
        true
    }

    /// Starts a misconfigured process. Returns false if the mistake is not possible now.
    fn err(&mut self, mistake: Mistake) -> bool {
        let mut command = match mistake {
            Mistake::SameName(worker) => {
                if self.workers[worker].is_none() {
                    return false;
                }
                // The worker that connects second logs this error.
                self.reasons.insert(format!("another worker is connected as {}", self.names[worker]));
                let mut command = self.worker_command(worker, "test", "secret");
                command.args(["--node-id", &self.names[worker]]);
                self.at_worker(worker, command)
            }
            Mistake::OtherSecret => {
                write_secrets(&self.dir.path().join("other-secret"), &new_secret());
                self.at_worker(0, self.worker_command(0, "test", "other-secret"))
            }
            Mistake::OtherCluster => self.at_worker(0, self.worker_command(0, "other", "secret")),
            Mistake::SecondMaster => {
                if self.master.is_none() || self.is_master_stopped {
                    return false;
                }
                let mut command = self.build();
                command.args(["master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0"]);
                command.args(["--seed", &format!("127.0.0.1:{}", self.ports[2]), "--cluster-id", "test"]);
                command.arg("--secret-file").arg(self.dir.path().join("secret"));
                command
            }
        };
        self.starts += 1;
        let said = self.dir.path().join(format!("{:04}-guest.ready", self.starts));
        let log = fs::File::create(said.with_extension("stderr")).expect("log file");
        let stdout = fs::File::create(&said).expect("a file");
        let child = command.stdin(Stdio::null()).stdout(stdout).stderr(log).spawn().expect("a node starts");
        let mut guest = Guest { mistake, child, said };
        if mistake == Mistake::SecondMaster {
            let status =
                wait_for("the end of a second master", START_TIMEOUT, || guest.child.try_wait().expect("waitable"));
            if status.code() != Some(MISCONFIGURED) {
                self.wrong.push(format!("a second master ended with {status}: {}", guest.said.display()));
            }
            return true;
        }
        self.guests.push(guest);
        true
    }

    /// Kills the misconfigured processes, and checks that the master admitted none from another cluster.
    fn send_guests_away(&mut self) {
        for guest in self.guests.drain(..) {
            let is_stranger = matches!(guest.mistake, Mistake::OtherSecret | Mistake::OtherCluster);
            if is_stranger && fs::metadata(&guest.said).is_ok_and(|file| file.len() > 0) {
                self.wrong.push(format!(
                    "a master has taken a stranger ({:?}): {}",
                    guest.mistake,
                    guest.said.display()
                ));
            }
        }
    }

    /// Injects or heals a fault. Killing a dead node or starting a running one does nothing.
    pub(super) fn act(&mut self, action: Action, recorder: &Recorder) {
        if matches!(action, Action::KillWorker(_) | Action::StopWorker(_) | Action::Cut(_)) {
            self.faults.note_moment(Fault::WorkerHarmed);
        }
        self.carry_out(action, recorder);
        self.note_who_is_there();
    }

    fn carry_out(&mut self, action: Action, recorder: &Recorder) {
        match action {
            Action::StopWorker(worker) | Action::Cut(worker) => self.is_away[worker] = true,
            Action::ContinueWorker(worker) | Action::Mend(worker) => self.is_away[worker] = false,
            _ => {}
        }
        let node = match action {
            Action::KillMaster | Action::StopMaster | Action::ContinueMaster | Action::Reload => self.master.as_ref(),
            Action::KillWorker(worker) | Action::StopWorker(worker) | Action::ContinueWorker(worker) => {
                self.workers[worker].as_ref()
            }
            _ => None,
        };
        let name = match (action, node) {
            (Action::StartMaster, _) => return self.start_master(),
            (Action::StartWorker(worker), _) => return self.start_worker(worker),
            (Action::Mend(worker), _) => return self.cable(worker, "up"),
            (Action::Drain(worker), _) => {
                if self.drain(worker) {
                    "worker drained"
                } else {
                    "worker not drained"
                }
            }
            (Action::ResumeQueue, _) => {
                self.pause_queue(false);
                return;
            }
            (Action::PauseQueue, _) => {
                if !self.pause_queue(true) {
                    return;
                }
                "queue paused"
            }
            (Action::Mistake(mistake), _) => {
                if !self.err(mistake) {
                    return;
                }
                match mistake {
                    Mistake::SameName(_) => "second worker of a name",
                    Mistake::OtherSecret => "worker with another secret",
                    Mistake::OtherCluster => "worker of another cluster",
                    Mistake::SecondMaster => "second master",
                }
            }
            (Action::Cut(worker), _) => {
                self.cable(worker, "down");
                if self.hosts.is_some() { "cut" } else { "not cut: no network namespaces" }
            }
            (Action::FreeDisk, _) => {
                self.leave_on_disk(None);
                return;
            }
            (Action::SetRight, _) => return self.clock.jump(std::mem::take(&mut self.late_minutes) * 60),
            (
                Action::Upgrade
                | Action::RotateSecret
                | Action::RenewToken
                | Action::FillDisk(_)
                | Action::Jump(_)
                | Action::SetBack(_),
                _,
            ) => match self.keep_up(action, recorder) {
                Some(name) => name,
                None => return,
            },
            (_, None) => return,
            (Action::KillMaster, _) => {
                recorder.record(Event::MasterEnded);
                (self.master, self.is_master_stopped) = (None, false);
                "master killed"
            }
            (Action::KillWorker(worker), _) => {
                self.workers[worker] = None;
                "worker killed"
            }
            (Action::StopMaster, Some(node)) => {
                node.signal(Signal::SIGSTOP);
                self.is_master_stopped = true;
                "master stopped"
            }
            (Action::Reload, Some(node)) => {
                node.signal(Signal::SIGHUP);
                "master reloaded"
            }
            (Action::ContinueMaster, Some(node)) => {
                node.signal(Signal::SIGCONT);
                self.is_master_stopped = false;
                return;
            }
            (Action::StopWorker(_), Some(node)) => {
                node.signal(Signal::SIGSTOP);
                "worker stopped"
            }
            (_, Some(node)) => return node.signal(Signal::SIGCONT),
        };
        eprintln!("{:8.3} {:6} {name} ({action:?})", self.begun.elapsed().as_secs_f64(), self.step);
        *self.done.entry(name).or_default() += 1;
    }

    fn cable(&self, worker: usize, state: &str) {
        if let Some(hosts) = &self.hosts {
            hosts.cable(worker, state);
        }
    }

    /// Heals all faults.
    pub(super) fn heal(&mut self, recorder: &Recorder) {
        self.send_guests_away();
        self.act(Action::FreeDisk, recorder);
        self.act(Action::SetRight, recorder);
        self.act(Action::ContinueMaster, recorder);
        self.start_master();
        for worker in 0..WORKERS {
            self.act(Action::Mend(worker), recorder);
            self.act(Action::ContinueWorker(worker), recorder);
            self.start_worker(worker);
        }
        if self.is_queue_paused {
            wait_for("a master that resumes the queue", START_TIMEOUT, || self.pause_queue(false).then_some(()));
        }
    }

    /// Returns the last log lines of nodes that exited unexpectedly, and the unexpected outcomes of operator actions.
    pub(super) fn dead(&mut self) -> Vec<String> {
        let nodes = self.workers.iter_mut().chain([&mut self.master]);
        nodes.flatten().filter_map(Node::last_words).chain(self.wrong.drain(..)).collect()
    }

    /// Returns the log lines that indicate a bug: panics, and errors that no injected fault explains.
    pub(super) fn defects(&self) -> Vec<String> {
        let has_reason = |line: &str| self.reasons.iter().any(|reason| line.contains(reason));
        logged_in(self.dir.path(), |line| {
            line.contains("panicked") || line.contains("\"level\":\"ERROR\"") && !has_reason(line)
        })
    }

    /// Kills the master and runs `store verify`, if this build has that command.
    pub(super) fn verify_store(&mut self) {
        self.master = None;
        let has = quipu().args(["help", "store"]).output().expect("runs").status.success();
        if has {
            let mut verify: Command = quipu();
            verify.args(["store", "verify", "--data-dir"]).arg(self.data());
            let verified = verify.output().expect("runs");
            assert!(verified.status.success(), "{verified:?}");
        }
    }

    pub(super) fn wait_for_workers(&self, up: impl Fn() -> Option<usize>) {
        wait_for("all workers", START_TIMEOUT, || (up()? == WORKERS).then_some(()));
    }
}

fn new_secret() -> String {
    let made = quipu().args(["secret", "new"]).output().expect("secret");
    assert!(made.status.success(), "{made:?}");
    String::from_utf8(made.stdout).expect("text")
}

/// Replaces the file by renaming, because a node that reloads it meanwhile would find it empty.
fn write_secrets(path: &Path, secrets: &str) {
    let new = path.with_extension("new");
    fs::write(&new, secrets).expect("secret file");
    fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).expect("permissions");
    fs::rename(new, path).expect("renamed");
}
