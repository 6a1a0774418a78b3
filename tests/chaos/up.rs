//! Kills a worker repeatedly while `quipu up` restarts it.

use crate::alone;
use crate::job::{JOB_TIMEOUT, Job};
use crate::support::{Cluster, Node, quipu, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Number of kills, which stays below the restarts that `up` allows per minute.
const KILLS: usize = 4;

/// Returns the process id of each start of a node, oldest first.
fn starts(up: &Node, name: &str) -> Vec<i32> {
    let log = up.logged();
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    events
        .filter(|event| event["message"] == "node ready" && event["node"] == name)
        .filter_map(|event| i32::try_from(event["pid"].as_i64()?).ok())
        .collect()
}

#[test]
fn repeatedly_killed_worker_is_restarted() {
    let _alone = alone();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = quipu();
    // With only one other worker, the job outlasts all the restarts.
    command.args(["up", "--workers", "2", "--slots-per-worker", "1", "--http", "127.0.0.1:0"]);
    command.args(["--log-format", "json", "--secret-file"]).arg(dir.path().join("secret"));
    let up = Node::start(command, dir.path().join("up.log"));
    let (url, secret) = (up.address("http"), up.address("secret_file"));
    let cluster = Cluster::around(up, dir, move |args| {
        let mut command = quipu();
        command.args(args).args(["--cluster", &url, "--secret-file", &secret]);
        command
    });
    cluster.wait_for_workers(2);
    let job = Job::start(&cluster, |args| cluster.client(args));
    for round in 0..KILLS {
        let pid =
            wait_for("a start of the worker", JOB_TIMEOUT, || starts(&cluster.master, "worker-1").get(round).copied());
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the process is there");
    }
    job.finish(&cluster);
    wait_for("the last start of the worker", JOB_TIMEOUT, || starts(&cluster.master, "worker-1").get(KILLS).copied());
    cluster.wait_for_workers(2);
    assert_eq!(starts(&cluster.master, "worker-1").len(), KILLS + 1);
}
