//! Workers and clients with a wrong address or cluster id get an error that explains it.

use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use std::process::Command;

fn worker(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = quipu();
    command.args(["worker", "--slots", "1", "--log-format", "json", "--secret-file"]).arg(cluster.secret()).args(args);
    command
}

#[test]
fn unusable_seeds_are_refused_at_start() {
    let cluster = Cluster::master();
    let link = cluster.master.address("rpc");
    // 0.0.0.0 is not a loopback address, but a packet to it stays on this machine.
    for (args, hint) in [
        (&[][..], "--seed HOST:7400"),
        (&["--seed", "0.0.0.0:7400"], "--advertise auto"),
        (&["--seed", "0.0.0.0:7400", "--gossip", "0.0.0.0"], "--advertise"),
        (&["--seed", &link], "give the port of --gossip"),
    ] {
        let output = worker(&cluster, args).output().expect("runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(78), "{args:?}: {said}");
        assert!(said.contains(hint) && output.stdout.is_empty(), "{args:?}: {said}");
    }
}

#[test]
fn wrong_cluster_id_is_diagnosed() {
    let cluster = Cluster::master();
    let mut gossip = worker(&cluster, &["--seed", &cluster.master.address("gossip")]);
    gossip.args(["--cluster-id", "other"]);
    let gossip = Node::launch(gossip, cluster.dir.path().join("gossip.log"));
    let mut dials = worker(&cluster, &["--master", &cluster.master.address("rpc")]);
    dials.args(["--cluster-id", "other"]);
    let dials = Node::launch(dials, cluster.dir.path().join("dials.log"));
    for (node, words) in [
        (&gossip, "\"cluster_id\":\"test\""),
        (&gossip, "this worker has no master"),
        (&cluster.master, "\"cluster_id\":\"other\""),
        (&dials, "the peer has another cluster id"),
    ] {
        wait_for(words, START_TIMEOUT, || node.logged().contains(words).then_some(()));
    }
    let mut client = quipu();
    client.args(["status", "--cluster-id", "other", "--cluster", &cluster.master.address("http"), "--secret-file"]);
    let refused = client.arg(cluster.secret()).output().expect("runs");
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(77), "{said}");
    assert!(said.contains("--cluster-id test") && !said.contains("hint"), "{said}");
}
