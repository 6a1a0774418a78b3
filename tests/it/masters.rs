//! A misconfiguration: two masters with separate stores in one cluster.

use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use std::process::Command;

/// Returns the command of a master with the cluster's secret and a separate store.
fn second_master(cluster: &Cluster) -> Command {
    let mut command = quipu();
    command.args(["master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0"]);
    command.args(["--cluster-id", "test", "--log-format", "json", "--secret-file"]).arg(cluster.secret());
    command
}

#[test]
fn second_master_refuses_to_start() {
    let cluster = Cluster::master();
    let mut command = second_master(&cluster);
    let output = command.args(["--seed", &cluster.master.address("gossip")]).output().expect("runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{said}");
    assert!(said.contains(&cluster.master.id()) && said.contains(&cluster.master.address("rpc")), "{said}");
}

#[test]
fn independent_masters_warn_when_they_discover_each_other() {
    let mut cluster = Cluster::start(1);
    let second = Node::start(second_master(&cluster), cluster.dir.path().join("second.log"));
    // This worker connects the two gossip groups, as the end of a network partition would.
    let mut bridge = cluster.worker_command(&cluster.master.address("gossip"));
    bridge.args(["--seed", &second.address("gossip")]);
    let bridge = Node::start(bridge, cluster.dir.path().join("bridge.log"));
    wait_for("the warning of both masters", START_TIMEOUT, || {
        let warned = cluster.output(&["status"]).contains(&format!("WARNING  master {}", second.id()));
        (warned && second.logged().contains("another master with a separate store")).then_some(())
    });
    let worker = cluster.workers[0].id();
    cluster.restart_master();
    wait_for("the worker's return to its master", START_TIMEOUT, || {
        (cluster.node_state(&worker)? == "up").then_some(())
    });
    drop(bridge);
}
