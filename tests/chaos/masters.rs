//! Kills one, two or all replicated masters while `quipu up` restarts them.

use crate::alone;
use crate::job::{JOB_TIMEOUT, Job};
use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::time::{Duration, Instant};

/// Starts three masters and two single-slot workers.
fn start() -> Cluster {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = quipu();
    command.args(["up", "--masters", "3", "--workers", "2", "--slots-per-worker", "1", "--http", "127.0.0.1:0"]);
    command.args(["--log-format", "json", "--data-dir"]).arg(dir.path().join("data"));
    command.arg("--secret-file").arg(dir.path().join("secret"));
    let up = Node::start(command, dir.path().join("up.log"));
    let (urls, secret) = (up.address("http"), up.address("secret_file"));
    assert_eq!(urls.split(',').count(), 3, "{urls}");
    let cluster = Cluster::around(up, dir, move |args| {
        let mut command = quipu();
        command.args(args).args(["--cluster", &urls, "--secret-file", &secret]);
        command
    });
    cluster.wait_for_workers(2);
    cluster
}

/// Returns the id of a master's latest process.
fn process(cluster: &Cluster, name: &str) -> Pid {
    let log = cluster.master.logged();
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut started = events.filter(|event| event["message"] == "node started" && event["node"] == name);
    let pid = started.next_back().and_then(|event| i32::try_from(event["pid"].as_i64()?).ok());
    Pid::from_raw(pid.unwrap_or_else(|| panic!("no start of {name}")))
}

fn leader(cluster: &Cluster) -> String {
    wait_for("a leader", START_TIMEOUT, || {
        let leads = cluster.nodes().into_iter().find(|node| node["leader"] == true)?;
        Some(leads["id"].as_str()?.to_owned())
    })
}

fn kill_masters(cluster: &Cluster, names: &[String]) {
    // Look up all process ids first, so that the masters die together.
    let processes: Vec<Pid> = names.iter().map(|name| process(cluster, name)).collect();
    processes.into_iter().for_each(|pid| kill(pid, Signal::SIGKILL).expect("the process is there"));
}

/// Runs a small job, and returns how long it took.
fn run_small_job(cluster: &Cluster) -> Duration {
    let begun = Instant::now();
    let sum = cluster.output(&["sweep", "x", "--over", "x=1:100/100", "--reduce", "sum", "-O", "json"]);
    assert!(sum.contains("5050"), "{sum}");
    eprintln!("a job is submitted and ends within {:.1} s", begun.elapsed().as_secs_f64());
    begun.elapsed()
}

#[test]
fn running_job_survives_leader_kill() {
    kill_leader_during_a_job();
}

#[test]
fn killing_all_masters_loses_no_job() {
    kill_two_masters_then_all();
}

#[test]
#[ignore = "needs an idle machine"]
fn jobs_run_soon_after_masters_are_killed() {
    let slowest = kill_leader_during_a_job().max(kill_two_masters_then_all());
    // The limit is ten times what an election takes.
    assert!(slowest < Duration::from_secs(30), "{slowest:?}");
}

/// Returns the duration of a job that is submitted just after the kill.
fn kill_leader_during_a_job() -> Duration {
    let _alone = alone();
    let cluster = start();
    let job = Job::start(&cluster, |args| cluster.client(args));
    let first = leader(&cluster);
    kill_masters(&cluster, std::slice::from_ref(&first));
    let duration = run_small_job(&cluster);
    job.finish(&cluster);
    wait_for("the dead master to be back", JOB_TIMEOUT, || {
        let masters: Value = serde_json::from_str(&cluster.output(&["master", "list", "-O", "json"])).expect("JSON");
        let masters = masters.as_array().cloned().unwrap_or_default();
        assert_eq!(masters.len(), 3, "{masters:?}");
        masters.iter().all(|master| master["up"] == true && master["votes"] == true).then_some(())
    });
    duration
}

/// Returns the duration of the slowest job around the kills.
fn kill_two_masters_then_all() -> Duration {
    let _alone = alone();
    let cluster = start();
    let all = ["master-1", "master-2", "master-3"].map(ToOwned::to_owned);
    let mut slowest = Duration::ZERO;
    for killed in [&all[..2], &all[..]] {
        slowest = slowest.max(run_small_job(&cluster));
        let before = cluster.jobs().len();
        kill_masters(&cluster, killed);
        // A client fails immediately if no master is listening.
        wait_for("a master", JOB_TIMEOUT, || cluster.run(&["master", "list"]).status.success().then_some(()));
        slowest = slowest.max(run_small_job(&cluster));
        assert_eq!(cluster.jobs().len(), before + 1, "after {killed:?}");
    }
    slowest
}
