//! Two masters with a store each in one cluster, which nobody wants.

use crate::support::{Cluster, Node, START_PATIENCE, quipu, wait_for};
use std::process::Command;

/// A master with the cluster's secret and a store of its own.
fn second_master(cluster: &Cluster) -> Command {
    let mut command = quipu();
    command.args(["master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0"]);
    command.args(["--cluster-id", "test", "--log-format", "json", "--secret-file"]).arg(cluster.secret());
    command
}

#[test]
fn second_master_does_not_start_beside_the_first() {
    let cluster = Cluster::master();
    let mut command = second_master(&cluster);
    let output = command.args(["--seed", &cluster.master.address("gossip")]).output().expect("runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{said}");
    assert!(said.contains(&cluster.master.id()) && said.contains(&cluster.master.address("rpc")), "{said}");
}

#[test]
fn masters_that_meet_later_say_so_and_keep_their_workers() {
    let mut cluster = Cluster::start(1);
    let second = Node::start(second_master(&cluster), cluster.folder.path().join("second.log"));
    // It joins both parts, as the end of a network's cut does.
    let mut bridge = cluster.worker_command(&cluster.master.address("gossip"));
    bridge.args(["--seed", &second.address("gossip")]);
    let bridge = Node::start(bridge, cluster.folder.path().join("bridge.log"));
    wait_for("the warning of both masters", START_PATIENCE, || {
        let warned = cluster.output(&["status"]).contains(&format!("WARNING  master {}", second.id()));
        (warned && second.logged().contains("another master with a separate store")).then_some(())
    });
    let worker = cluster.workers[0].id();
    cluster.restart_master();
    wait_for("the worker's return to its master", START_PATIENCE, || {
        (cluster.node_state(&worker)? == "up").then_some(())
    });
    drop(bridge);
}
