//! The state of a job that writes a dataset must agree with the dataset, whatever happens to its client and workers.

use crate::support::command::{interrupt, run, wait};
use crate::support::disk::SmallDisk;
use crate::support::{Cluster, Node, START_TIMEOUT, wait_for};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const SMALL: &str = "sweep x --over x=0:3";
/// A job that runs until it is cancelled.
const ENDLESS: &str = "sweep x%7 --over x=0:10000000000 --file-rows 4096";

/// A cluster whose workers may write below a temporary directory.
struct OutputCluster {
    cluster: Cluster,
    root: tempfile::TempDir,
    out: PathBuf,
}

fn allowing(root: &Path, mut command: Command) -> Command {
    command.env("QUIPU_CLUSTER__OUTPUT_PATHS", root);
    command
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the files below a directory that hold rows, committed or not.
fn data_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_rows =
        |path: &PathBuf| !path.ends_with("manifest.json") && path.metadata().is_ok_and(|file| file.len() > 0);
    paths.flat_map(|path| if path.is_dir() { data_files(&path) } else { vec![path] }).filter(has_rows).collect()
}

impl OutputCluster {
    fn start(workers: usize) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let cluster = Cluster::master_on("127.0.0.1:0", |command| allowing(root.path(), command));
        let mut site = Self { cluster, out: root.path().join("a"), root };
        (0..workers).for_each(|_| site.add_worker());
        site.cluster.wait_for_workers(workers);
        site
    }

    fn add_worker(&mut self) {
        let command = allowing(self.root.path(), self.cluster.worker_command(&self.cluster.master.address("gossip")));
        let log = self.cluster.dir.path().join(format!("worker-{}.log", self.cluster.workers.len()));
        self.cluster.workers.push(Node::start(command, log));
    }

    fn line(&self, job: &str) -> String {
        let format = if job.starts_with("submit") { "--rows-as" } else { "-O" };
        format!("{job} {format} csv --append -o {}/", self.out.display())
    }

    /// Runs a command that appends to the dataset, and returns its exit code.
    fn append(&self, job: &str) -> Option<i32> {
        self.cluster.run(&words(&self.line(job))).status.code()
    }

    fn spawn(&self, line: &str) -> Child {
        self.cluster
            .client(&words(line))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the client starts")
    }

    /// Submits `job`, kills its client before the job starts, and waits for the job to succeed.
    fn kill_client_of(&self, job: &str) {
        self.cluster.output(&["queue", "pause"]);
        let mut client = self.spawn(&self.line(job));
        wait_for("the job", START_TIMEOUT, || self.cluster.jobs().pop());
        client.kill().expect("killed");
        wait(&mut client);
        self.cluster.output(&["queue", "resume"]);
        self.cluster.output(&["job", "wait", "last"]);
    }

    fn state(&self) -> String {
        self.cluster.jobs().last().and_then(|job| job["state"].as_str()).expect("a job").to_owned()
    }

    fn rows(&self) -> usize {
        run(&words(&format!("map x {}/ --as y -O plain", self.out.display()))).ok().lines().count()
    }

    fn wait_for_files(&self, are_there: bool) {
        wait_for("the job's files", START_TIMEOUT, || (data_files(&self.out).is_empty() != are_there).then_some(()));
    }

    fn wait_until_explained(&self, part: &str) {
        let explanation =
            || String::from_utf8_lossy(&self.cluster.run(&["job", "explain", "last"]).stdout).into_owned();
        wait_for(part, START_TIMEOUT, || explanation().contains(part).then_some(()));
    }
}

#[test]
fn job_of_killed_client_is_committed() {
    let site = OutputCluster::start(1);
    site.kill_client_of(&format!("{SMALL} --direct"));
    assert_eq!(site.rows(), 3);
    site.cluster.output(&["job", "verify", "1"]);
}

#[test]
fn unsuccessful_jobs_leave_no_files() {
    let site = OutputCluster::start(2);
    for (job, code) in [
        ("submit sweep 1%(x-50000) --over x=0:60000 --file-rows 4096 --wait".to_owned(), 1),
        ("sweep 1%(x-50000) --over x=0:60000 --file-rows 4096 --on-error null --strict".to_owned(), 65),
        (format!("{ENDLESS} --deadline 1s"), 124),
    ] {
        assert_eq!(site.append(&format!("{job} --direct")), Some(code), "{job}");
        site.wait_for_files(false);
    }
    let mut client = site.spawn(&site.line(&format!("{ENDLESS} --direct")));
    site.wait_for_files(true);
    interrupt(&client);
    assert_eq!(wait(&mut client).code(), Some(130));
    site.wait_for_files(false);
}

#[test]
fn next_leader_cleans_up_cancelled_job() {
    let mut site = OutputCluster::start(1);
    site.append(&format!("submit {ENDLESS} --direct"));
    wait_for("a recorded shard", START_TIMEOUT, || {
        site.cluster.jobs()[0]["shards"]["done"].as_u64().filter(|done| *done > 0)
    });
    site.cluster.workers[0].kill();
    site.cluster.output(&["job", "cancel", "1"]);
    assert_eq!(site.state(), "cancelled");
    let root = site.root.path().to_owned();
    site.cluster.restart_master_with(|command| allowing(&root, command));
    assert!(!data_files(&site.out).is_empty());
    site.add_worker();
    site.wait_for_files(false);
}

#[test]
fn paused_worker_leaves_no_file_after_cancel() {
    let mut site = OutputCluster::start(2);
    site.append(&format!("submit {ENDLESS} --direct"));
    site.wait_for_files(true);
    site.cluster.workers[0].signal(Signal::SIGSTOP);
    site.cluster.output(&["job", "cancel", "1"]);
    site.wait_for_files(false);
    site.cluster.workers[0].signal(Signal::SIGCONT);
    site.cluster.workers[0].signal(Signal::SIGTERM);
    site.cluster.workers[0].wait(START_TIMEOUT);
    site.wait_for_files(false);
}

#[test]
fn job_cancelled_during_its_commit_cannot_commit_later() {
    let mut site = OutputCluster::start(1);
    site.append(&format!("{SMALL} --direct"));
    let lock = File::open(site.out.join("_quipu/lock")).expect("the dataset's lock");
    lock.lock().expect("locked");
    site.append(&format!("submit {SMALL} --direct"));
    site.wait_until_explained("committing the files");
    wait_for("the commit's lease", START_TIMEOUT, || site.cluster.nodes().into_iter().find(|node| node["leased"] == 1));
    site.cluster.workers[0].signal(Signal::SIGSTOP);
    let mut cancel = site.spawn("job cancel 2");
    site.wait_until_explained("may have committed");
    drop(lock);
    site.add_worker();
    site.cluster.run(&["job", "wait", "2"]);
    wait(&mut cancel);
    site.cluster.workers[0].signal(Signal::SIGCONT);
    site.cluster.workers[0].signal(Signal::SIGTERM);
    site.cluster.workers[0].wait(START_TIMEOUT);
    assert_eq!((site.state(), site.rows(), data_files(&site.out).len()), ("cancelled".into(), 3, 1));
    for _ in 0..2 {
        site.cluster.output(&["job", "retry", "2"]);
        site.cluster.output(&["job", "wait", "last"]);
        assert_eq!((site.rows(), data_files(&site.out).len()), (6, 2));
    }
}

#[test]
fn files_of_a_job_that_fills_the_disk_are_deleted() {
    let mut site = OutputCluster::start(1);
    let Some(disk) = SmallDisk::mount(site.root.path(), "512k") else { return };
    site.out = disk.path.join("a");
    assert_eq!(site.append("submit sweep x --over x=0:200000 --file-rows 4096 --direct --wait"), Some(70));
    assert_eq!(site.append("submit sweep x --over x=0:20000 --direct --wait"), Some(0));
    assert_eq!(site.rows(), 20_000);
}

#[test]
fn append_stays_idempotent_after_its_job_is_deleted() {
    let site = OutputCluster::start(1);
    let job = format!("{SMALL} --idempotency-key k");
    site.kill_client_of(&job);
    for route in [job.clone(), format!("{job} --direct"), format!("submit {job} --direct --wait")] {
        assert_eq!([site.append(&route), site.append(&route)], [Some(0); 2], "{route}");
        site.cluster.output(&["job", "forget", "all"]);
        assert_eq!(site.append(&route.replace("0:3", "0:4")), Some(65), "{route}");
        site.cluster.output(&["job", "forget", "all"]);
    }
    run(&words(&format!("{} -q", site.line(&job)))).ok();
    assert_eq!((site.rows(), data_files(&site.out).len()), (3, 1));
}

#[test]
fn concurrent_runs_with_the_same_idempotency_key_append_once() {
    let site = OutputCluster::start(1);
    let line = site.line(&format!("{SMALL} --idempotency-key k -q"));
    let direct = format!("{line} --direct");
    std::thread::scope(|scope| {
        for line in [&line, &line, &direct] {
            scope.spawn(move || run(&words(line)).ok());
        }
        site.cluster.output(&words(&direct));
    });
    assert_eq!((site.rows(), data_files(&site.out).len()), (3, 1));
}

#[test]
fn missing_staged_files_are_rewritten() {
    for order in ["", " --sort x"] {
        let mut site = OutputCluster::start(1);
        site.append(&format!("{SMALL} --direct"));
        let lock = File::open(site.out.join("_quipu/lock")).expect("the dataset's lock");
        lock.lock().expect("locked");
        site.append(&format!("submit sweep x --over x=0:10000 --file-rows 4096 --direct{order}"));
        site.wait_until_explained("committing the files");
        site.cluster.workers[0].kill();
        let staged = data_files(&site.out).into_iter().find(|path| path.extension() == Some("staged".as_ref()));
        fs::remove_file(staged.expect("a staged file")).expect("removed");
        drop(lock);
        site.add_worker();
        site.cluster.output(&["job", "wait", "2"]);
        assert_eq!(site.rows(), 10_003, "{order}");
    }
}

#[test]
fn write_into_a_partition_directory_fails_and_creates_no_files() {
    let mut site = OutputCluster::start(1);
    assert_eq!(site.append(&format!("{SMALL} --as y --partition-by x")), Some(0));
    site.out.push("x=9");
    assert_eq!(site.append(&format!("submit {SMALL} --direct --wait")), Some(65));
    assert!(!site.out.exists());
}
