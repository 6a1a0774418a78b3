//! Commands that keep following their job while the master is killed and restarted.

use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::Duration;

/// The axis of a job that takes a slow worker about two seconds, which is many shards.
const ROWS: &str = "x=0.0:1.0/120000";
/// Number of terms in the job's formula.
const TERMS: usize = 25;
/// Start of the warning. "(the job continues)" follows, unless the request for the number of workers fails first.
const AWAY: &str = "the master is unreachable; waiting for it";
/// Timeout for the command: ten times what its job takes.
const TIMEOUT: Duration = Duration::from_secs(120);

fn formula() -> String {
    let terms: Vec<String> = (0..TERMS).map(|term| format!("math::sin(x * {term}.5)")).collect();
    terms.join(" + ")
}

/// Starts a master and a worker on the slowest tier, so that a job lasts although its rows are few.
fn slow_cluster() -> Cluster {
    let mut cluster = Cluster::master();
    let mut command = cluster.worker_command(&cluster.master.address("gossip"));
    command.env("QUIPU_WORKER__TIER", "evalexpr");
    cluster.workers.push(Node::start(command, cluster.dir.path().join("worker.log")));
    cluster.wait_for_workers(1);
    cluster
}

struct Following {
    child: Child,
    stderr: PathBuf,
}

impl Following {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let stderr = cluster.dir.path().join("command.log");
        let file = File::create(&stderr).expect("file");
        let child = cluster.client(args).stderr(file).spawn().expect("command starts");
        Self { child, stderr }
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap_or_default()
    }

    fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("waitable").is_some()
    }

    fn wait(&mut self) -> ExitStatus {
        wait_for("the end of the command", TIMEOUT, || self.child.try_wait().expect("waitable"))
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Kills the master as soon as the job has finished its first rows.
fn kill_master_mid_job(cluster: &mut Cluster, command: &mut Following) {
    let mut client = super::http::client(cluster);
    wait_for("the first rows", START_TIMEOUT, || {
        assert!(!command.has_ended(), "{}", command.said());
        client.get("/v1/jobs/1").ok()?.json()["rows_done"].as_u64().filter(|rows| *rows > 0)
    });
    cluster.master.kill();
}

/// Kills the master in the middle of the job, and waits until the command has noticed.
fn lose_master(cluster: &mut Cluster, command: &mut Following) {
    kill_master_mid_job(cluster, command);
    wait_for("the warning about the master", START_TIMEOUT, || {
        assert!(!command.has_ended(), "{}", command.said());
        command.said().contains(AWAY).then_some(())
    });
    assert!(!command.has_ended(), "the job was not over: {}", command.said());
}

fn embedded(args: &[&str], out: &Path) {
    let output = quipu().args(args).arg("-o").arg(out).output().expect("runs");
    assert!(output.status.success(), "{output:?}");
}

fn follows_over_a_restart(args: &[&str]) {
    let mut cluster = slow_cluster();
    let (out, expected) = (cluster.dir.path().join("out.csv"), cluster.dir.path().join("expected.csv"));
    let mut command = Following::start(&cluster, &[args, &["-o", out.to_str().expect("a path")]].concat());
    lose_master(&mut cluster, &mut command);
    cluster.restart_master();
    assert!(command.wait().success(), "{}", command.said());
    assert_eq!(command.said().matches("is unreachable").count(), 1, "the message is printed once: {}", command.said());
    embedded(args, &expected);
    assert!(fs::read(&out).expect("output") == fs::read(&expected).expect("output"), "other bytes");
    assert_eq!(cluster.jobs().len(), 1, "no second job was made");
}

#[test]
fn row_stream_resumes_after_restart() {
    follows_over_a_restart(&["sweep", &formula(), "--over", ROWS]);
}

#[test]
fn client_keeps_waiting_for_a_reduction_across_a_master_restart() {
    follows_over_a_restart(&["sweep", &formula(), "--over", ROWS, "--reduce", "mean", "--reduce", "sum"]);
}

#[test]
fn interrupt_stops_a_client_that_is_waiting_for_the_master() {
    let mut cluster = slow_cluster();
    let out = cluster.dir.path().join("out.csv");
    let endless = ["sweep", &formula(), "--over", "x=0.0:1.0/100000000", "-o", out.to_str().expect("a path")];
    let mut command = Following::start(&cluster, &endless);
    lose_master(&mut cluster, &mut command);
    kill(Pid::from_raw(i32::try_from(command.child.id()).expect("a process id")), Signal::SIGINT).expect("is there");
    assert_eq!(command.wait().code(), Some(130), "{}", command.said());
    assert!(command.said().contains("job 1 is not cancelled and keeps running"), "{}", command.said());
    assert!(command.said().contains("quipu job cancel 1"), "{}", command.said());
    let left: Vec<_> =
        fs::read_dir(cluster.dir.path()).expect("a directory").map(|file| file.expect("entry").file_name()).collect();
    assert!(!left.iter().any(|name| name.to_string_lossy().contains("out")), "nothing is left half written: {left:?}");
    cluster.restart_master();
    assert!(cluster.run(&["job", "cancel", "1"]).status.success());
}

#[test]
fn quiet_command_waits_silently() {
    let mut cluster = slow_cluster();
    let out = cluster.dir.path().join("out.csv");
    let args = ["sweep", &formula(), "--over", ROWS, "--quiet", "-o", out.to_str().expect("a path")];
    let mut command = Following::start(&cluster, &args);
    kill_master_mid_job(&mut cluster, &mut command);
    assert!(!command.has_ended(), "the job was not over");
    cluster.restart_master();
    assert!(command.wait().success(), "{}", command.said());
    assert_eq!(command.said(), "");
}

#[test]
fn paused_job_shows_its_progress_after_a_master_restart() {
    let mut cluster = Cluster::start(1);
    cluster.output(&["submit", "sweep", "x % 7", "--over", "x=0:1000000000000", "--reduce", "sum"]);
    let shards_done = |cluster: &Cluster| cluster.jobs()[0]["shards"]["done"].as_u64().expect("a count");
    let before = wait_for("a shard", START_TIMEOUT, || Some(shards_done(&cluster)).filter(|done| *done > 0));
    cluster.output(&["job", "pause", "1"]);
    cluster.restart_master();
    assert!(shards_done(&cluster) >= before && cluster.rows_done() > 0, "{:?}", cluster.jobs());
}
