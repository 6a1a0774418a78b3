//! Runs a long job on worker processes that are killed, paused, added or drained. The result must always be
//! bit-identical to that of a single executor.

use crate::alone;
use crate::job::{JOB_TIMEOUT, Job};
use crate::support::{Cluster, wait_for};
use nix::sys::signal::Signal;
use std::time::Duration;

fn start_job(cluster: &Cluster) -> Job {
    Job::start(cluster, |args| cluster.client(args))
}

fn assert_logged(log: &str, message: &str) {
    assert!(log.contains(message), "the log says {message:?}:\n{log}");
}

#[test]
fn job_survives_one_killed_worker() {
    let _alone = alone();
    let mut cluster = Cluster::start(3);
    let job = start_job(&cluster);
    cluster.workers[0].kill();
    job.finish(&cluster);
    assert_logged(&cluster.master.logged(), "worker lost");
}

#[test]
fn job_finishes_when_all_workers_but_one_are_killed() {
    let _alone = alone();
    let mut cluster = Cluster::start(3);
    let job = start_job(&cluster);
    cluster.workers[0].kill();
    cluster.workers[1].kill();
    job.finish(&cluster);
    cluster.wait_for_workers(1);
}

#[test]
fn paused_worker_rejoins_after_losing_leases() {
    let _alone = alone();
    let cluster = Cluster::start(3);
    let job = start_job(&cluster);
    let paused = &cluster.workers[0];
    paused.signal(Signal::SIGSTOP);
    wait_for("the loss of the paused worker", JOB_TIMEOUT, || {
        cluster.master.logged().contains("worker lost").then_some(())
    });
    paused.signal(Signal::SIGCONT);
    cluster.wait_for_workers(3);
    job.finish(&cluster);
}

#[test]
fn workers_added_midway_get_shards() {
    let _alone = alone();
    let mut cluster = Cluster::start(1);
    let job = start_job(&cluster);
    cluster.add_worker();
    cluster.add_worker();
    job.finish(&cluster);
    let shares: Vec<u64> = cluster
        .nodes()
        .iter()
        .filter(|node| node["role"] == "worker")
        .map(|node| node["shards_done"].as_u64().expect("a number"))
        .collect();
    assert!(shares.len() == 3 && shares.iter().all(|share| *share > 0), "{shares:?}");
}

#[test]
fn drained_worker_exits_successfully() {
    let _alone = alone();
    let mut cluster = Cluster::start(3);
    let job = start_job(&cluster);
    let id = cluster.workers[0].id();
    cluster.output(&["node", "drain", &id]);
    let status = cluster.workers[0].wait(Duration::from_secs(60));
    assert!(status.success(), "{status:?}\n{}", cluster.workers[0].logged());
    job.finish(&cluster);
    assert_logged(&cluster.master.logged(), "worker has drained and left");
}

#[test]
fn terminated_worker_drains() {
    let _alone = alone();
    let mut cluster = Cluster::start(2);
    let job = start_job(&cluster);
    cluster.workers[0].signal(Signal::SIGTERM);
    let status = cluster.workers[0].wait(Duration::from_secs(60));
    assert!(status.success(), "{status:?}\n{}", cluster.workers[0].logged());
    job.finish(&cluster);
}
