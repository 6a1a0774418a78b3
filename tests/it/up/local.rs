//! `quipu up` on one machine: it starts nodes, restarts those that die, and leaves no process behind.

use crate::support::{Node, START_TIMEOUT, quipu, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Timeout for a restart or an exit: ten times what it takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const SWEEP: [&str; 6] = ["sweep", "math::sin(x) * x", "--over", "x=-3.0:3.0/200001", "--reduce", "count,sum,argmax"];

struct Up {
    node: Node,
    dir: tempfile::TempDir,
}

fn up_command(dir: &Path, args: &[&str]) -> Command {
    let mut command = quipu();
    command.args(["up", "--http", "127.0.0.1:0", "--slots-per-worker", "1", "--log-format", "json"]);
    command.arg("--secret-file").arg(dir.join("secret")).args(args).current_dir(dir);
    command
}

impl Up {
    fn start(args: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let node = Node::start(up_command(dir.path(), args), dir.path().join("up.log"));
        assert_eq!(node.address("role"), "up");
        Self { node, dir }
    }

    /// Returns the events in the log of `up`.
    fn events(&self) -> Vec<Value> {
        let log = self.node.logged();
        // The last line may be half written.
        log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn starts(&self, name: &str) -> Vec<i32> {
        let ready = |event: &Value| event["message"] == "node ready" && event["node"] == name;
        self.events().iter().filter(|event| ready(event)).map(pid_of).collect()
    }

    fn all_pids(&self) -> Vec<i32> {
        self.events().iter().filter(|event| event["message"] == "node started").map(pid_of).collect()
    }

    fn wait_for_start(&self, name: &str, number: usize) -> i32 {
        wait_for(&format!("start {number} of {name}"), TIMEOUT, || self.starts(name).get(number - 1).copied())
    }

    fn wait_for_message(&self, message: &str) {
        wait_for(message, TIMEOUT, || self.events().iter().any(|event| event["message"] == message).then_some(()));
    }

    fn client(&self, args: &[&str]) -> Command {
        let mut command = quipu();
        command.args(args).args(["--cluster", &self.node.address("http")]);
        command.args(["--secret-file", &self.node.address("secret_file")]);
        command
    }

    fn wait_for_workers(&self, count: usize) {
        wait_for(&format!("{count} workers"), START_TIMEOUT, || {
            let output = self.client(&["node", "list", "-O", "json"]).output().expect("client runs");
            let nodes: Value = serde_json::from_slice(&output.stdout).ok()?;
            let nodes = nodes.as_array().or_else(|| nodes["nodes"].as_array())?;
            let up = nodes.iter().filter(|node| node["role"] == "worker" && node["state"] == "up").count();
            (up == count).then_some(())
        });
    }

    fn assert_computes(&self) {
        let near = quipu().args(SWEEP).args(["-O", "json"]).output().expect("runs");
        let far = self.client(&SWEEP).args(["-O", "json"]).output().expect("runs");
        assert!(near.status.success() && far.status.success(), "{near:?}\n{far:?}\n{}", self.node.logged());
        assert_eq!(String::from_utf8_lossy(&far.stdout), String::from_utf8_lossy(&near.stdout));
    }

    fn assert_all_gone(&self) {
        let pids = self.all_pids();
        assert!(!pids.is_empty(), "{}", self.node.logged());
        wait_for("the end of all nodes", TIMEOUT, || pids.iter().all(|pid| !lives(*pid)).then_some(()));
    }
}

#[test]
fn local_context_exists_while_quipu_up_is_running() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = up_command(dir.path(), &["--workers", "1"]);
    command.env("XDG_CONFIG_HOME", home.path());
    let mut up = Node::start(command, dir.path().join("up.log"));
    let client = |args: &[&str]| {
        let output = quipu().args(args).env("XDG_CONFIG_HOME", home.path()).output().expect("client runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let http = up.address("http");
    let (code, status) = client(&["status", "-O", "json"]);
    let status: Value = serde_json::from_str(&status).expect("a status");
    assert_eq!((code, &status["cluster"], &status["context"]), (Some(0), &http.into(), &"local".into()));
    assert_eq!(client(&["context", "list"]), (Some(0), "  local\n".into()));
    assert_eq!(client(&["context", "use", "local"]).0, Some(0));
    assert_eq!(client(&["context", "list"]).1, "* local\n");
    up.signal(Signal::SIGTERM);
    up.wait(TIMEOUT);
    assert_eq!(client(&["eval", "1"]).0, Some(78), "the context in use has gone");
    assert_eq!(client(&["context", "use", "--none"]).0, Some(0));
    assert_eq!(client(&["eval", "1"]), (Some(0), "1\n".into()));
    assert_eq!(client(&["status"]).0, Some(2), "nothing is left to go to");
}

fn pid_of(event: &Value) -> i32 {
    event["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_else(|| panic!("pid in {event}"))
}

/// Returns whether the process exists and is not a zombie.
fn lives(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    status.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

fn send(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).expect("the process is there");
}

#[test]
fn two_workers_match_embedded_run() {
    let up = Up::start(&["--workers", "2"]);
    assert_eq!(up.node.ready["workers"], 2);
    let nodes: Vec<&str> =
        up.node.ready["nodes"].as_array().expect("nodes").iter().filter_map(|node| node["node_id"].as_str()).collect();
    assert_eq!(nodes, ["master", "worker-1", "worker-2"]);
    up.wait_for_workers(2);
    up.assert_computes();
    let mode = fs::metadata(up.dir.path().join("secret")).map(|file| std::os::unix::fs::MetadataExt::mode(&file));
    assert_eq!(mode.expect("secret was made") & 0o7777, 0o600);
}

#[test]
fn secret_is_not_in_arguments_or_environment() {
    let up = Up::start(&["--workers", "1"]);
    let secret = fs::read_to_string(up.dir.path().join("secret")).expect("secret");
    for pid in up.all_pids() {
        for file in ["cmdline", "environ"] {
            let text = fs::read(format!("/proc/{pid}/{file}")).expect("a live process");
            assert!(!text.is_empty());
            assert!(!String::from_utf8_lossy(&text).contains(secret.trim()), "{file} of {pid} holds the secret");
        }
    }
}

#[test]
fn killed_worker_is_restarted() {
    let up = Up::start(&["--workers", "1"]);
    let first = up.wait_for_start("worker-1", 1);
    send(first, Signal::SIGKILL);
    let second = up.wait_for_start("worker-1", 2);
    assert_ne!(first, second);
    assert!(!lives(first));
    up.wait_for_workers(1);
    up.assert_computes();
    let died =
        up.events().into_iter().find(|event| event["message"] == "node died, starting it again").expect("logged");
    assert_eq!((pid_of(&died), died["node"].as_str()), (first, Some("worker-1")));
    assert_eq!(died["status"], "signal 9 (SIGKILL)");
    assert!(died["delay_ms"].as_u64().is_some_and(|delay| (100..=200).contains(&delay)), "{died}");
}

#[test]
fn killed_master_restarts_on_same_address() {
    let up = Up::start(&["--workers", "1"]);
    up.wait_for_workers(1);
    send(up.wait_for_start("master", 1), Signal::SIGKILL);
    up.wait_for_start("master", 2);
    let gossip: Vec<Value> = up
        .events()
        .into_iter()
        .filter(|event| event["message"] == "node ready" && event["node"] == "master")
        .map(|event| event["gossip"].clone())
        .collect();
    assert_eq!(gossip[0], gossip[1]);
    up.wait_for_workers(1);
    up.assert_computes();
    assert_eq!(up.starts("worker-1").len(), 1, "the worker is still running");
}

#[test]
fn exceeded_restart_limit_stops_cluster() {
    let mut up = Up::start(&["--workers", "2", "--restarts-max", "1"]);
    send(up.wait_for_start("worker-2", 1), Signal::SIGKILL);
    send(up.wait_for_start("worker-2", 2), Signal::SIGKILL);
    assert_eq!(up.node.wait(TIMEOUT).code(), Some(70));
    let log = up.node.logged();
    let error = log.split("error: ").last().expect("an error");
    assert!(error.starts_with("worker-2 died again after 1 restarts within 60s"), "{log}");
    assert!(error.contains("its last lines:\n"), "{log}");
    up.assert_all_gone();
}

#[test]
fn sigterm_stops_cluster_cleanly() {
    let mut up = Up::start(&["--workers", "2"]);
    up.node.signal(Signal::SIGTERM);
    assert_eq!(up.node.wait(TIMEOUT).code(), Some(0), "{}", up.node.logged());
    assert_eq!(up.all_pids().len(), 3, "nothing was started again");
    assert!(up.all_pids().iter().all(|pid| !lives(*pid)), "{}", up.node.logged());
    assert!(!up.events().iter().any(|event| event["message"] == "node did not exit, killing it"));
}

#[test]
fn second_interrupt_kills_hung_worker() {
    let mut up = Up::start(&["--workers", "1", "--stop-timeout", "3600"]);
    send(up.wait_for_start("worker-1", 1), Signal::SIGSTOP);
    up.node.signal(Signal::SIGINT);
    // Two signals in quick succession, as `timeout` sends them, count as one request.
    up.node.signal(Signal::SIGTERM);
    up.wait_for_message("draining the workers, then stopping the masters");
    wait_for("its end after another request", TIMEOUT, || {
        up.node.signal(Signal::SIGINT);
        up.node.last_words()
    });
    assert_eq!(up.node.wait(TIMEOUT).code(), Some(130), "{}", up.node.logged());
    assert!(up.all_pids().iter().all(|pid| !lives(*pid)), "{}", up.node.logged());
}

#[test]
fn nodes_exit_when_the_quipu_up_process_is_killed() {
    let mut up = Up::start(&["--workers", "2"]);
    up.node.kill();
    up.assert_all_gone();
}

#[test]
fn drained_worker_is_not_restarted() {
    let up = Up::start(&["--workers", "2"]);
    up.wait_for_workers(2);
    let output = up.client(&["node", "drain", "worker-1"]).output().expect("client runs");
    assert!(output.status.success(), "{output:?}");
    up.wait_for_message("node has left and will not be restarted");
    up.wait_for_workers(1);
    up.assert_computes();
    assert_eq!(up.starts("worker-1").len(), 1);
}

#[test]
fn log_dir_gets_one_file_per_node() {
    let mut up = Up::start(&["--workers", "1", "--log-dir", "logs"]);
    up.node.signal(Signal::SIGTERM);
    assert_eq!(up.node.wait(TIMEOUT).code(), Some(0));
    for node in ["master", "worker-1"] {
        let log = fs::read_to_string(up.dir.path().join(format!("logs/{node}.log"))).expect("a log");
        assert!(log.lines().count() > 0 && log.lines().all(|line| line.starts_with('{')), "{log}");
    }
    let is_of_a_node = |target: &str| target.starts_with("quipu_") && !target.starts_with("quipu_cli::");
    assert!(!up.events().iter().any(|event| event["target"].as_str().is_some_and(is_of_a_node)));
}

#[test]
fn occupied_port_fails_immediately() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address").to_string();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = up_command(dir.path(), &["--rpc", &address, "--workers", "0"]);
    let output = command.output().expect("runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(70), "{said}");
    assert!(said.contains(&format!("error: {address} is already in use")), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
}

/// Returns the arguments for one host, with a stand-in for ssh that fails as if the host were unreachable.
fn unreachable_host(dir: &Path) -> [&'static str; 10] {
    fs::write(dir.join("hosts"), "10.255.255.1\n").expect("hosts file");
    let ssh = "sh -c 'echo no route to host >&2; exit 255'";
    let loopback = "127.0.0.1:0";
    ["--hosts", "hosts", "--advertise", "127.0.0.1", "--rpc", loopback, "--gossip", loopback, "--ssh", ssh]
}

#[test]
fn start_timeout_stops_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = up_command(dir.path(), &unreachable_host(dir.path()));
    let output = command.args(["--restarts-max", "1000", "--start-timeout", "6"]).output().expect("runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(70), "{said}");
    assert!(output.stdout.is_empty(), "{output:?}");
    let expected = "error: worker-10-255-255-1-1 is not ready after 6s, it died last with exit code 255 (ssh could not";
    assert!(said.contains(expected) && said.contains("its last lines:\n  no route to host"), "{said}");
}

#[test]
fn signal_during_start_exits_with_130() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = dir.path().join("up.log");
    let mut command = up_command(dir.path(), &unreachable_host(dir.path()));
    command.args(["--restarts-max", "1000", "--start-timeout", "3600"]);
    let mut up = command.stderr(fs::File::create(&log).expect("log")).spawn().expect("up starts");
    wait_for("the first death", TIMEOUT, || crate::support::text(&log).contains("starting it again").then_some(()));
    send(i32::try_from(up.id()).expect("a process id"), Signal::SIGTERM);
    let status = wait_for("the end", TIMEOUT, || up.try_wait().expect("waitable"));
    assert_eq!(status.code(), Some(130), "{}", crate::support::text(&log));
}

#[test]
fn no_node_starts_when_the_hosts_options_are_invalid() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("hosts"), "# ours\n127.0.0.1 slots=none\n").expect("hosts file");
    let run = |args: &[&str]| {
        let output = up_command(dir.path(), args).output().expect("runs");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!said.contains("node started"), "{said}");
        (output.status.code(), said)
    };
    let (code, said) = run(&["--hosts", "hosts", "--advertise", "127.0.0.1"]);
    assert_eq!(code, Some(78), "{said}");
    assert!(said.contains("error: hosts:2: slots=\"none\" is not a number from 1 to 1024"), "{said}");
    let (code, said) = run(&["--hosts", "missing", "--advertise", "127.0.0.1"]);
    assert_eq!(code, Some(66), "{said}");
    let (code, said) = run(&["--hosts", "hosts"]);
    assert_eq!(code, Some(2), "{said}");
    let (code, said) = run(&["--hosts", "hosts", "--advertise", "127.0.0.1", "--ssh", "'open"]);
    assert_eq!(code, Some(2), "{said}");
}

#[test]
fn worker_count_scales_with_the_backlog_within_its_range() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = up_command(dir.path(), &["--workers", "0..2"]);
    command.env("QUIPU_SCALE__DOWN_AFTER_MS", "1000");
    let up = Up { node: Node::start(command, dir.path().join("up.log")), dir };
    let client = |args: &[&str]| {
        let mut command = quipu();
        command.args(args).args(["--cluster", &up.node.address("http"), "--secret-file", "secret"]);
        let output = command.current_dir(up.dir.path()).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    let workers = || {
        client(&["node", "list", "-O", "ndjson"])
            .lines()
            .filter(|line| line.contains("worker-") && line.contains("\"up\""))
            .count()
    };
    assert_eq!(workers(), 0);
    for _ in 0..2 {
        let job = client(&["submit", "sweep", "math::sin(x)", "--over", "x=0.0:1.0/100000000000", "--reduce", "sum"]);
        wait_for("two workers", TIMEOUT, || (workers() == 2).then_some(()));
        client(&["job", "cancel", job.trim()]);
        wait_for("no worker", TIMEOUT, || (workers() == 0).then_some(()));
    }
    assert!(!up.node.logged().contains("node died"), "{}", up.node.logged());
}
