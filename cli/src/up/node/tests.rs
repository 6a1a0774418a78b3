//! Tests restarts and shutdown, with `sh` processes as nodes.

use super::*;
use crate::up::logs::{NodeLogFormat, SharedStderr};
use std::path::Path;

/// Timeout of every wait: ten times the longest one on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A shell command that prints a ready line.
const READY: &str = r#"echo '{"event":"ready","role":"worker","node_id":"w","gossip":"127.0.0.1:1","pid":'$$'}';"#;

struct Supervised {
    orders: watch::Sender<NodeOrder>,
    events: mpsc::Receiver<NodeEvent>,
    task: JoinHandle<()>,
    log: Arc<NodeLog>,
}

fn supervise(script: &str, over_ssh: bool, policy: RestartPolicy, stop_timeout: Duration) -> Supervised {
    let log = Arc::new(NodeLog::to_stderr("w", SharedStderr::new(), NodeLogFormat::Text { width: 1 }));
    let invocation = Invocation { program: "sh".into(), args: vec!["-c".into(), script.into()] };
    let node = SupervisedNode {
        number: 3,
        name: "w".into(),
        launch: Launch::Worker { invocation, over_ssh },
        log: Arc::clone(&log),
        secret: Arc::new(Zeroizing::new("one\ntwo\n".to_owned())),
        policy,
        stop_timeout,
        ever_ready: false,
    };
    let (orders, receiver) = watch::channel(NodeOrder::Run);
    let (sender, events) = mpsc::channel(16);
    Supervised { orders, events, task: tokio::spawn(node.supervise(receiver, sender)), log }
}

fn quick(restarts_max: u32) -> RestartPolicy {
    let delay = Duration::from_millis(1);
    RestartPolicy { delay_min: delay, delay_max: delay, restarts_max, ..RestartPolicy::default() }
}

impl Supervised {
    async fn event(&mut self) -> NodeEvent {
        timeout(TIMEOUT, self.events.recv()).await.expect("an event in time").expect("a node")
    }

    async fn pid(&mut self) -> u32 {
        match self.event().await {
            NodeEvent::Ready { node: 3, ready } => ready.pid,
            other => panic!("{other:?}"),
        }
    }

    async fn ended(self) {
        timeout(TIMEOUT, self.task).await.expect("an end in time").expect("no panic");
    }
}

fn lives(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

fn kill_9(pid: u32) {
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), Signal::SIGKILL).unwrap();
}

#[tokio::test]
async fn killed_process_restarts_up_to_limit() {
    let mut node = supervise(&format!("{READY} exec cat >&2"), false, quick(2), TIMEOUT);
    let mut pids = Vec::new();
    for _ in 0..2 {
        pids.push(node.pid().await);
        kill_9(pids[pids.len() - 1]);
        assert!(matches!(node.event().await, NodeEvent::Died { node: 3, how } if how == "signal 9 (SIGKILL)"));
    }
    pids.push(node.pid().await);
    kill_9(pids[2]);
    let NodeEvent::GaveUp { node: 3, why } = node.event().await else { panic!("not given up") };
    assert_eq!(why, "died again after 2 restarts within 60s, this time with signal 9 (SIGKILL)");
    pids.dedup();
    assert_eq!(pids.len(), 3, "each start is a process of its own");
    node.ended().await;
}

#[tokio::test]
async fn secret_arrives_on_standard_input() {
    let script = "while read line; do echo \"got [$line]\" >&2; test -n \"$line\" || exit 70; done";
    let mut node = supervise(script, false, quick(0), TIMEOUT);
    assert!(matches!(node.event().await, NodeEvent::GaveUp { why, .. } if why.contains("exit code 70")));
    assert_eq!(node.log.tail(), ["got [one]", "got [two]", "got []"]);
    node.ended().await;
}

#[tokio::test]
async fn node_is_not_restarted_after_a_fatal_exit_code() {
    let mut node = supervise("echo no such option >&2; exit 2", false, quick(10), TIMEOUT);
    assert!(matches!(node.event().await, NodeEvent::GaveUp { why, .. } if why.starts_with("ended with exit code 2")));
    assert_eq!(node.log.tail(), ["no such option"]);
    node.ended().await;
}

#[tokio::test]
async fn missing_executable_counts_as_a_node_failure() {
    let log = Arc::new(NodeLog::to_stderr("w", SharedStderr::new(), NodeLogFormat::Text { width: 1 }));
    let invocation = Invocation { program: "/nowhere/ssh".into(), args: Vec::new() };
    let launch = Launch::Worker { invocation, over_ssh: true };
    let secret = Arc::new(Zeroizing::new(String::new()));
    let (policy, stop_timeout) = (quick(0), TIMEOUT);
    let node =
        SupervisedNode { number: 0, name: "w".into(), launch, log, secret, policy, stop_timeout, ever_ready: false };
    let (_orders, receiver) = watch::channel(NodeOrder::Run);
    let (sender, mut events) = mpsc::channel(16);
    node.supervise(receiver, sender).await;
    let Some(NodeEvent::GaveUp { why, .. }) = events.recv().await else { panic!("not given up") };
    assert!(why.contains("not started: /nowhere/ssh: No such file"), "{why}");
}

#[tokio::test]
async fn drained_worker_is_not_restarted() {
    let mut node = supervise(&format!("{READY} exit 0"), false, quick(10), TIMEOUT);
    node.pid().await;
    assert!(matches!(node.event().await, NodeEvent::Left { node: 3 }));
    node.ended().await;
}

#[tokio::test]
async fn output_before_ready_line_is_logged() {
    let mut node = supervise(&format!("echo welcome; {READY} exec cat >&2"), false, quick(0), TIMEOUT);
    let pid = node.pid().await;
    assert!(node.log.tail().contains(&"welcome".to_owned()));
    node.orders.send_replace(NodeOrder::Kill);
    node.ended().await;
    assert!(!lives(pid));
}

#[tokio::test]
async fn drain_waits_for_exit_after_sigterm() {
    let script = format!("trap 'echo draining >&2; exit 0' TERM; {READY} while :; do read line || exit 9; done");
    let mut node = supervise(&script, false, quick(0), TIMEOUT);
    let pid = node.pid().await;
    node.orders.send_replace(NodeOrder::Drain);
    let log = Arc::clone(&node.log);
    node.ended().await;
    assert!(!lives(pid));
    assert_eq!(log.tail(), ["draining"]);
}

#[tokio::test]
async fn drain_over_ssh_closes_standard_input() {
    let script = format!("trap 'echo signal >&2' TERM; {READY} cat >&2; echo drained >&2");
    let mut node = supervise(&script, true, quick(0), TIMEOUT);
    node.pid().await;
    node.orders.send_replace(NodeOrder::Drain);
    let log = Arc::clone(&node.log);
    node.ended().await;
    assert_eq!(log.tail(), ["one", "two", "", "drained"]);
}

#[tokio::test]
async fn process_is_killed_after_stop_timeout() {
    let script = format!("trap '' TERM; {READY} while :; do sleep 0.01; done");
    let mut node = supervise(&script, false, quick(0), Duration::from_millis(50));
    let pid = node.pid().await;
    node.orders.send_replace(NodeOrder::Drain);
    node.ended().await;
    assert!(!lives(pid));
}

#[tokio::test]
async fn draining_node_can_be_killed_without_waiting() {
    let script = format!("trap '' TERM; {READY} while :; do sleep 0.01; done");
    let mut node = supervise(&script, false, quick(0), Duration::from_secs(3600));
    let pid = node.pid().await;
    node.orders.send_replace(NodeOrder::Drain);
    node.orders.send_replace(NodeOrder::Kill);
    node.ended().await;
    assert!(!lives(pid));
}

#[tokio::test]
async fn node_stops_when_fleet_is_dropped() {
    let mut node = supervise(&format!("{READY} exec cat >&2"), false, quick(10), TIMEOUT);
    let pid = node.pid().await;
    let Supervised { orders, task, .. } = node;
    drop(orders);
    timeout(TIMEOUT, task).await.expect("an end in time").expect("no panic");
    assert!(!lives(pid));
}
