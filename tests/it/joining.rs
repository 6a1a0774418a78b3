//! Workers that join with a token instead of the cluster's secret, tested through the command line.

use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Exit code for a denied permission.
const NOT_ALLOWED: Option<i32> = Some(77);

fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).expect("a file");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("permissions");
}

/// Creates a join token, and returns the path of a file that holds it.
fn join_token(cluster: &Cluster, args: &[&str]) -> PathBuf {
    let text = cluster.output(&[&["token", "join", "--role", "worker"], args].concat());
    assert!(text.starts_with("qpj."), "{text:?}");
    let path = cluster.dir.path().join("join.token");
    write_secret(&path, &text);
    path
}

/// Returns the command of a worker that knows only the master's address and a join token.
fn guest(cluster: &Cluster, id: &str, token: &Path) -> Command {
    let mut command = quipu();
    command.args(["worker", "--master", &cluster.master.address("rpc"), "--slots", "1", "--node-id", id]);
    command.args(["--log-format", "json", "--join"]).arg(token).arg("--data-dir").arg(cluster.dir.path().join(id));
    command
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn start(cluster: &Cluster, command: Command, log: &str) -> Node {
    Node::start(command, cluster.dir.path().join(log))
}

#[test]
fn joined_worker_survives_pod_restart() {
    let cluster = Cluster::master();
    let (token, dir) = (join_token(&cluster, &["--uses", "2"]), cluster.dir.path().join("guest"));
    let restart = |node: Node, change: &dyn Fn(), log: &str| {
        drop(node);
        wait_for("its loss", START_TIMEOUT, || cluster.node_state("guest").filter(|state| state != "up"));
        change();
        start(&cluster, guest(&cluster, "guest", &token), log)
    };
    let node = start(&cluster, guest(&cluster, "guest", &token), "first.log");
    let open = || fs::set_permissions(dir.join("worker.pem"), fs::Permissions::from_mode(0o660)).expect("opened");
    let node = restart(node, &open, "opened.log");
    let _node = restart(node, &|| fs::remove_dir_all(&dir).expect("removed"), "emptied.log");

    fs::remove_dir_all(&dir).expect("removed");
    let twin = guest(&cluster, "guest", &token).output().expect("ends");
    assert_eq!(twin.status.code(), NOT_ALLOWED, "{twin:?}");
    assert!(stderr(&twin).contains("also revokes the token"), "{twin:?}");
}

#[test]
fn joined_worker_works_until_revoked() {
    let mut cluster = Cluster::master();
    let token = join_token(&cluster, &["--zone", "rack-2"]);
    let mut node = start(&cluster, guest(&cluster, "guest", &token), "guest.log");
    cluster.wait_for_workers(1);
    let seen = cluster.nodes().into_iter().find(|node| node["id"] == "guest").expect("the worker");
    assert_eq!((&seen["zone"], &seen["gossip"]), (&"rack-2".into(), &serde_json::Value::Null));
    let count = |cluster: &Cluster| {
        let counted = cluster.output(&["sweep", "x * x", "--over", "x=1:100001:1", "--reduce", "count", "-O", "json"]);
        assert!(counted.contains("100000"), "{counted}");
    };
    count(&cluster);

    // By default, a token can be used only once.
    let replayed = guest(&cluster, "other", &token).output().expect("ends");
    assert_eq!(replayed.status.code(), NOT_ALLOWED, "{replayed:?}");
    assert!(stderr(&replayed).contains("quipu token join"), "{replayed:?}");

    // The worker rejoins with its stored certificate, and no longer needs the token.
    node.kill();
    fs::remove_file(&token).expect("the token");
    let kept = cluster.dir.path().join("guest/worker.pem");
    assert_eq!(fs::metadata(&kept).expect("its certificate").permissions().mode() & 0o777, 0o600);
    let certificate = fs::read_to_string(&kept).expect("its certificate");
    let mut node = start(&cluster, guest(&cluster, "guest", &token), "guest-again.log");
    cluster.wait_for_workers(1);

    // When the worker is revoked, its shards run elsewhere.
    cluster.add_worker();
    cluster.wait_for_workers(2);
    let endless = ["submit", "sweep", "math::sin(x)", "--over", "x=0:1000000000000:1", "--reduce", "count"];
    let job = cluster.output(&endless);
    let leased = |id: &str| cluster.nodes().iter().any(|node| node["id"] == id && node["leased"] != 0);
    wait_for("a shard on the guest", START_TIMEOUT, || leased("guest").then_some(()));
    cluster.output(&["node", "revoke", "guest"]);
    assert_eq!(node.wait(START_TIMEOUT).code(), NOT_ALLOWED, "{}", node.logged());
    assert!(node.logged().contains("revoked"), "{}", node.logged());
    let seen = cluster.nodes().into_iter().find(|node| node["id"] == "guest").expect("the worker");
    assert_eq!((&seen["state"], &seen["note"]), (&"left".into(), &"it was revoked".into()));
    let again = || cluster.jobs().last()?["shards"]["retried"].as_u64().filter(|&retried| retried > 0);
    wait_for("its shards to run elsewhere", START_TIMEOUT, again);
    cluster.output(&["job", "cancel", job.trim()]);
    count(&cluster);

    // The revocation survives a restart of the master, even if the worker restores its old certificate.
    cluster.restart_master();
    write_secret(&kept, &certificate);
    write_secret(&token, "qpj.1.");
    let mut node = Node::launch(guest(&cluster, "guest", &token), cluster.dir.path().join("guest-revoked.log"));
    assert_eq!(node.wait(START_TIMEOUT).code(), NOT_ALLOWED, "{}", node.logged());

    // A worker that holds the cluster's secret cannot be revoked.
    let own = cluster.workers[0].id();
    let refused = cluster.run(&["node", "revoke", &own]);
    assert_eq!(refused.status.code(), Some(66), "{refused:?}");
    assert!(stderr(&refused).contains("secret"), "{refused:?}");
}

#[test]
fn join_token_is_listed_until_it_is_revoked() {
    let cluster = Cluster::master();
    let token = join_token(&cluster, &["--zone", "rack-2", "--uses", "3"]);
    let listed = || cluster.output(&["token", "list", "--join", "-O", "ndjson"]);
    let seen: serde_json::Value = serde_json::from_str(&listed()).expect("one token");
    assert_eq!((&seen["zone"], &seen["uses_left"]), (&"rack-2".into(), &3.into()));
    cluster.output(&["token", "revoke", &seen["id"].to_string()]);
    assert_eq!(listed(), "");
    assert_eq!(guest(&cluster, "late", &token).output().expect("ends").status.code(), NOT_ALLOWED);
}

#[test]
fn worker_dials_master_without_gossip() {
    let cluster = Cluster::master();
    let mut command = quipu();
    command.args(["worker", "--master", &cluster.master.address("rpc"), "--slots", "1", "--cluster-id", "test"]);
    command.arg("--secret-file").arg(cluster.secret());
    let _worker = start(&cluster, command, "worker.log");
    cluster.wait_for_workers(1);
    assert_eq!(cluster.output(&["eval", "--name", "job", "6 * 7"]), "42\n");
}

#[test]
fn duplicate_node_id_does_not_evict_worker() {
    let mut cluster = Cluster::master();
    let twin = |cluster: &Cluster, log: &str| {
        let mut command = cluster.worker_command(&cluster.master.address("gossip"));
        command.args(["--node-id", "twin"]);
        Node::launch(command, cluster.dir.path().join(log))
    };
    let mut first = twin(&cluster, "first.log");
    cluster.wait_for_workers(1);
    let second = twin(&cluster, "second.log");
    let says = |node: &Node| node.logged().contains("another worker is connected as twin");
    wait_for("the second worker's refusal", START_TIMEOUT, || says(&second).then_some(()));
    let count = |name: &str| cluster.output(&["sweep", "x", "--over", "x=0:1000000:1", "--reduce", name, "-O", "json"]);
    assert!(count("count").contains("1000000"));
    assert!(cluster.master.logged().contains("a second worker with this id waits"));
    assert!(!cluster.master.logged().contains("worker lost"), "{}", cluster.master.logged());
    // The second worker takes over once the first is gone.
    first.kill();
    assert!(count("max").contains("999999"));
    cluster.workers.push(second);
}
