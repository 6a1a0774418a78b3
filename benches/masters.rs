//! Compares three masters with three etcd nodes, one after the other on the same disk:
//! `scripts/bench masters [failover] [submit] [join] [alone] [--rounds N] [--seconds N] [--state-mb N]`.
//!
//! `QUIPU_BIN` names the binary under test, and `QUIPU_OTHER_BIN` the one that `alone` compares it with. Requests reach
//! Quipu over TLS, and etcd (Debian's `etcd-server`) in plaintext through its JSON gateway. Figures are printed and
//! never fail anything.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

#[path = "../tests/support/mod.rs"]
mod support;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Parser;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use support::environment::command_for_build;
use support::http::Client;
use support::masters::{Ensemble, MASTERS, Site};
use support::{Node, START_TIMEOUT, free_ports, quipu, wait_for};

const CLIENTS: usize = 64;
const BATCH_JOBS: usize = 1_000;
/// The most puts that etcd accepts in one transaction by default.
const TXN_PUTS: usize = 128;
const SPEC: &str = r#"{"kind":{"eval":{"formulas":["1+2"]}}}"#;
const JSON: (&str, &str) = ("content-type", "application/json");
/// Interval between writes after a kill, because a write forwarded to the dead leader may wait for a long time.
const PROBE_PERIOD: Duration = Duration::from_millis(25);

#[derive(Parser)]
struct Options {
    /// Parts to run; all if none is named
    #[arg(value_parser = ["failover", "submit", "join", "alone"])]
    parts: Vec<String>,
    /// Number of leaders to kill
    #[arg(long, default_value_t = 100)]
    rounds: usize,
    /// Duration of each load
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Total size of the jobs that a new master receives
    #[arg(long, default_value_t = 1_000)]
    state_mb: usize,
    #[arg(long, hide = true)]
    bench: bool,
}

fn key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("00000000-0000-4000-8000-{:012x}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Stores the given number of items with one request. Returns true if all were acknowledged.
type Write = fn(&mut Client, usize) -> bool;

fn submit(client: &mut Client, jobs: usize) -> bool {
    if jobs == 1 {
        let answer = client.ask("POST", "/v1/jobs", &[JSON, ("idempotency-key", &key())], SPEC.as_bytes());
        return answer.is_ok_and(|answer| answer.status == 202);
    }
    let lines: String = (0..jobs).map(|_| format!("{{\"spec\":{SPEC},\"idempotency_key\":\"{}\"}}\n", key())).collect();
    let answer = client.ask("POST", "/v1/jobs:batch", &[("content-type", "application/x-ndjson")], lines.as_bytes());
    answer.is_ok_and(|answer| String::from_utf8_lossy(&answer.body).matches("{\"job\":").count() == jobs)
}

fn put(client: &mut Client, puts: usize) -> bool {
    let one = || format!(r#"{{"key":"{}","value":"{}"}}"#, BASE64.encode(key()), BASE64.encode(SPEC));
    let (path, body) = match puts {
        1 => ("/v3/kv/put", one()),
        _ => {
            let all: Vec<String> = (0..puts).map(|_| format!(r#"{{"requestPut":{}}}"#, one())).collect();
            ("/v3/kv/txn", format!(r#"{{"success":[{}]}}"#, all.join(",")))
        }
    };
    client.ask("POST", path, &[], body.as_bytes()).is_ok_and(|answer| answer.status == 200)
}

struct EtcdNodes {
    nodes: [Option<Node>; MASTERS],
    /// The client ports, followed by the peer ports.
    ports: [u16; 2 * MASTERS],
    dir: tempfile::TempDir,
}

impl EtcdNodes {
    fn start() -> Option<Self> {
        if let Err(error) = Command::new("etcd").arg("--version").output() {
            println!("etcd is left out: {error}; apt-get install etcd-server adds it");
            return None;
        }
        let mut etcd = Self {
            nodes: Default::default(),
            ports: free_ports(),
            dir: tempfile::tempdir().expect("a temporary directory"),
        };
        etcd.heal();
        Some(etcd)
    }

    /// Starts the nodes that are not running, and waits until each accepts writes.
    fn heal(&mut self) {
        let urls = self.ports.map(|port| format!("http://127.0.0.1:{port}"));
        let all: Vec<String> = (0..MASTERS).map(|node| format!("{node}={}", urls[MASTERS + node])).collect();
        for (number, node) in self.nodes.iter_mut().enumerate().filter(|(_, node)| node.is_none()) {
            let (mut command, clients, peers) = (Command::new("etcd"), &urls[number], &urls[MASTERS + number]);
            command.current_dir(self.dir.path()).args([
                "--name",
                &number.to_string(),
                "--initial-cluster",
                &all.join(","),
            ]);
            command.args(["--listen-client-urls", clients, "--advertise-client-urls", clients]);
            command.args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]);
            *node = Some(Node::launch(command, self.dir.path().join(format!("{number}.log"))));
        }
        (0..MASTERS).for_each(|node| wait_for("etcd", START_TIMEOUT, || put(&mut self.client(node), 1).then_some(())));
    }

    fn client(&self, node: usize) -> Client {
        // etcd refuses every token while it has no users.
        Client::new(([127, 0, 0, 1], self.ports[node]).into(), "")
    }

    fn leader(&self) -> usize {
        let leads = |node: &usize| {
            let status =
                self.client(*node).ask("POST", "/v3/maintenance/status", &[], b"{}").map(|answer| answer.json());
            status.is_ok_and(|status| status["leader"].is_string() && status["leader"] == status["header"]["member_id"])
        };
        wait_for("etcd's leader", START_TIMEOUT, || (0..MASTERS).find(leads))
    }
}

fn quantile_ms(times: &[Duration], share: f64) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    let rank = (times.len() as f64 * share).ceil() as usize;
    times.get(rank.saturating_sub(1)).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

fn print_times(subject: &str, times: &[Duration], more: &str) {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| quantile_ms(times, share));
    println!("masters/{subject:<30} p50 {p50:>8.2} ms  p99 {p99:>8.2} ms  max {max:>8.2} ms  {more}");
}

/// Runs clients that each keep one write in flight until `meanwhile` returns. Returns items per second.
fn load(subject: &str, client: &Client, write: Write, [clients, items]: [usize; 2], meanwhile: impl FnOnce()) -> f64 {
    /// Stops the clients when dropped, even after a panic.
    struct Over<'a>(&'a AtomicBool);
    impl Drop for Over<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (begun, is_over, refused) = (Instant::now(), AtomicBool::new(false), AtomicU64::new(0));
    let run = || {
        let (mut client, mut times) = (client.another(), Vec::new());
        while !is_over.load(Ordering::Relaxed) {
            let sent = Instant::now();
            if write(&mut client, items) {
                times.push(sent.elapsed());
            } else {
                refused.fetch_add(1, Ordering::Relaxed);
            }
        }
        times
    };
    let times: Vec<Duration> = thread::scope(|scope| {
        let (over, clients) = (Over(&is_over), Vec::from_iter((0..clients).map(|_| scope.spawn(run))));
        meanwhile();
        drop(over);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    let rate = (times.len() * items) as f64 / begun.elapsed().as_secs_f64();
    print_times(subject, &times, &format!("{rate:>7.0}/s, {refused:?} refused"));
    rate
}

/// Returns the time from a kill until a write is acknowledged.
fn first_write(killed: Instant, client: &Client, write: Write) -> Duration {
    let (acknowledged, first) = std::sync::mpsc::channel();
    wait_for("a write", START_TIMEOUT, || {
        let (mut client, acknowledged) = (client.another(), acknowledged.clone());
        thread::spawn(move || write(&mut client, 1).then(|| acknowledged.send(killed.elapsed())));
        first.recv_timeout(PROBE_PERIOD).ok()
    })
}

fn failover(rounds: usize) {
    let mut ensemble = Ensemble::new(Site::Tls);
    ensemble.start_all(1);
    ensemble.output(&["submit", "sweep", "x % 7", "--over", "x=0:1000000000000000:1", "--reduce", "max"]);
    let done =
        |client: &mut Client| client.get("/v1/jobs/1").ok()?.json()["shards"]["done"].as_u64().filter(|done| *done > 0);
    let (mut accepted, mut busy, mut repeated) = (Vec::new(), Vec::new(), 0);
    for _ in 0..rounds {
        let leader = ensemble.leader();
        let mut client = ensemble.client_of([(leader + 1) % MASTERS]);
        let before = wait_for("a job that runs", START_TIMEOUT, || done(&mut client));
        let killed = Instant::now();
        ensemble.kill(leader);
        accepted.push(first_write(killed, &client, submit));
        let found = wait_for("the job", START_TIMEOUT, || done(&mut client));
        repeated += before.saturating_sub(found);
        // The first two completions may be shards that the worker held across the failover.
        wait_for("a new shard", START_TIMEOUT, || done(&mut client).filter(|done| *done > found + 2));
        busy.push(killed.elapsed());
        ensemble.start_all(1);
    }
    drop(ensemble);
    print_times("failover/quipu/next submit", &accepted, &format!("{rounds} rounds"));
    print_times("failover/quipu/next new shard", &busy, &format!("{repeated} finished shards were lost"));
    let Some(mut etcd) = EtcdNodes::start() else { return };
    let round = |_| {
        let (leader, killed) = (etcd.leader(), Instant::now());
        etcd.nodes[leader] = None;
        let time = first_write(killed, &etcd.client((leader + 1) % MASTERS), put);
        etcd.heal();
        time
    };
    print_times("failover/etcd/next put", &Vec::from_iter((0..rounds).map(round)), "");
}

fn submits(time: Duration) {
    let wait = || thread::sleep(time);
    let mut ensemble = Ensemble::new(Site::Tls);
    ensemble.start_all(0);
    let at = |after| ensemble.client_of([(ensemble.leader() + after) % MASTERS]);
    let single = load("submit/quipu/single", &at(0), submit, [CLIENTS, 1], wait);
    load("submit/quipu/at a follower", &at(1), submit, [CLIENTS, 1], wait);
    let batched = load("submit/quipu/batches", &at(0), submit, [4, BATCH_JOBS], wait);
    println!("masters/submit: {} times a master began to lead", ensemble.leads());
    drop(ensemble);
    let Some(etcd) = EtcdNodes::start() else { return };
    let single = single / load("submit/etcd/single", &etcd.client(etcd.leader()), put, [CLIENTS, 1], wait);
    let batched = batched / load("submit/etcd/batches", &etcd.client(etcd.leader()), put, [32, TXN_PUTS], wait);
    println!("masters/submit: {single:.2} times etcd's rate one by one, {batched:.2} times in batches");
}

/// Returns the spec of an incompressible job of 100 kB.
fn large_spec() -> String {
    let mut bytes = vec![0; 75_000];
    blake3::Hasher::new().update(key().as_bytes()).finalize_xof().fill(&mut bytes);
    let formulas: Vec<String> = bytes.chunks(3_000).map(|text| format!("\"{}\"", BASE64.encode(text))).collect();
    serde_json::json!({"kind": {"eval": {"formulas": formulas}}}).to_string()
}

fn join(state_mb: usize, time: Duration) {
    let mut ensemble = Ensemble::new(Site::Tls);
    ensemble.start_all(0);
    ensemble.output(&["queue", "pause"]);
    let (mut client, begun) = (ensemble.client_of([ensemble.leader()]), Instant::now());
    for _ in 0..state_mb * 10 {
        let mut ask = || client.ask("POST", "/v1/jobs", &[JSON], large_spec().as_bytes()).ok();
        let answer =
            wait_for("the cluster to accept the job", START_TIMEOUT, || ask().filter(|answer| !answer.is_busy()));
        assert_eq!(answer.status, 202, "{}", answer.json());
    }
    println!("masters/join: {state_mb} MB of jobs were submitted in {:.1} s", begun.elapsed().as_secs_f64());
    let client = ensemble.client_of([ensemble.leader()]);
    load("join/submits before", &client, submit, [4, 1], || thread::sleep(time));
    let begun = Instant::now();
    load("join/submits meanwhile", &client, submit, [4, 1], || {
        ensemble.start(MASTERS);
        ensemble.wait_for_masters("a fourth vote", |masters| masters.get(MASTERS)?.votes.then_some(()));
    });
    let (seconds, memory) = (begun.elapsed().as_secs_f64(), ensemble.masters[&MASTERS].peak_memory() >> 20);
    println!("masters/join: {state_mb} MB, a vote after {seconds:.1} s, with {memory} MB of memory");
    println!("masters/join: {} times a master began to lead", ensemble.leads());
}

/// Compares a single master of this build with one of another build, in alternating runs.
fn alone(time: Duration) {
    let Some(other) = std::env::var_os("QUIPU_OTHER_BIN") else {
        return println!("masters/alone is left out: QUIPU_OTHER_BIN names the build to compare with");
    };
    let builds = [("this", quipu().get_program().to_owned()), ("other", other)];
    let (mut rates, mut starts) = ([0.0; 2], [Vec::new(), Vec::new()]);
    for turn in [0, 1, 1, 0, 0, 1] {
        let (mut ensemble, (name, build)) = (Ensemble::new(Site::Loopback), &builds[turn]);
        for _ in 0..50 {
            let begun = Instant::now();
            assert!(command_for_build(build).args(["eval", "1 + 2"]).output().expect("runs").status.success());
            starts[turn].push(begun.elapsed());
        }
        ensemble.builds.insert(0, build.clone());
        ensemble.start_alone(0, &[]);
        ensemble.wait_for_workers();
        rates[turn] +=
            load(&format!("alone/submit/{name}"), &ensemble.client(), submit, [CLIENTS, 1], || thread::sleep(time));
    }
    builds.iter().zip(starts).for_each(|((name, _), times)| print_times(&format!("alone/eval/{name}"), &times, ""));
    println!("masters/alone: {:.3} times the other's rate", rates[0] / rates[1]);
}

fn main() {
    if !std::env::args().any(|argument| argument == "--bench") {
        return; // Built and listed along with tests.
    }
    let Options { parts, rounds, seconds, state_mb, .. } = Options::parse();
    let time = Duration::from_secs(seconds);
    let all: [(&str, &dyn Fn()); 4] = [
        ("failover", &|| failover(rounds)),
        ("submit", &|| submits(time)),
        ("join", &|| join(state_mb, time)),
        ("alone", &|| alone(time)),
    ];
    all.iter().filter(|(name, _)| parts.is_empty() || parts.iter().any(|part| part == name)).for_each(|(_, run)| run());
}
