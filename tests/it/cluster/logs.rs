//! The logs of nodes at the default level.

use crate::support::{Cluster, Node, START_TIMEOUT};

/// Most lines that one job may log on the master, and on a worker.
const JOB_LINES_MAX: [usize; 2] = [6, 2];

fn lines(node: &Node) -> usize {
    node.logged().lines().count()
}

#[test]
fn normal_operation_logs_few_lines() {
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_SCHEDULER__SHARD_TARGET_MS", "1");
        command
    });
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let before = [lines(&cluster.master), lines(&cluster.workers[0])];
    // The job has many shards even at a million rows per millisecond, and is long enough to trigger the JIT.
    cluster.output(&["sweep", "x * x + 1", "--over", "x=0:40000000:1", "--reduce", "count"]);
    let shards = cluster.jobs()[0]["shards"]["done"].as_u64().expect("a number");
    assert!(shards > 6, "{shards} shards");
    for (node, (before, most)) in [&cluster.master, &cluster.workers[0]].iter().zip(before.iter().zip(JOB_LINES_MAX)) {
        let log = node.logged();
        let new: Vec<&str> = log.lines().skip(*before).collect();
        assert!(new.len() <= most, "{} lines:\n{}", new.len(), new.join("\n"));
    }

    let id = cluster.workers[0].id();
    cluster.output(&["node", "drain", &id]);
    assert!(cluster.workers[0].wait(START_TIMEOUT).success());
    let mut idle = cluster.worker_command(&cluster.master.address("gossip"));
    idle.args(["--idle-timeout", "3s"]);
    cluster.workers.push(Node::start(idle, cluster.dir.path().join("idle.log")));
    assert!(cluster.workers[1].wait(START_TIMEOUT).success());
    crate::support::wait_for("both to have left", START_TIMEOUT, || {
        (cluster.master.logged().matches("worker has drained and left").count() == 2).then_some(())
    });
    for node in cluster.workers.iter().chain([&cluster.master]) {
        let log = node.logged();
        assert!(!log.contains("\"WARN\"") && !log.contains("lost"), "{log}");
    }
}
