//! Tests how workers exchange the runs of groups, sorted rows and window functions.

use crate::metrics::{scrape, sum};
use crate::support::command::{run, wait};
use crate::support::disk::SmallDisk;
use crate::support::manifest::dataset_digests;
use crate::support::{Cluster, Node, START_TIMEOUT, wait_for};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

const ROWS: &str = "sweep --set k=i*7919%50021 -O csv --direct --file-rows 4096";
const GROUPS: &str = "--by k --reduce sum(i*0.1)";
const SORT: &str = "--sort k";
const WINDOWS: &str = "--set a=cumsum(i*0.1,k%100) --set b=lead(a,2)";
/// A job whose runs take about 20 MB, of which a worker with the minimum memory keeps 8 MB in memory.
const WIDE: &str = "--sort k --set t=repeat(\"x\",60)";
const LEAST_MEMORY: (&str, &str) = ("QUIPU_WORKER__MEMORY_BYTES_MAX", "67108864");

struct ExchangeCluster {
    cluster: Cluster,
    out: tempfile::TempDir,
}

impl ExchangeCluster {
    fn start() -> Self {
        let out = tempfile::tempdir().expect("a directory");
        let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
            command.env("QUIPU_CLUSTER__OUTPUT_PATHS", out.path());
            command
        });
        Self { cluster, out }
    }

    fn add_workers(&mut self, count: usize, settings: &[(&str, &str)]) {
        let cluster = &mut self.cluster;
        for _ in 0..count {
            let mut command = cluster.worker_command(&cluster.master.address("gossip"));
            command.env("QUIPU_CLUSTER__OUTPUT_PATHS", self.out.path()).envs(settings.iter().copied());
            cluster.workers.push(Node::start(command, cluster.dir.path().join(cluster.workers.len().to_string())));
        }
    }

    fn line(&self, job: &str, directory: &str) -> (String, PathBuf) {
        let path = self.out.path().join(directory).join(job.len().to_string());
        // Groups and window arguments need many rows to span several shards. A plain sort spans several merge shards.
        let rows = if job == SORT { 70_000 } else { 200_000 };
        (format!("{ROWS} --over i=0:{rows} {job} --overwrite -o {}/", path.display()), path)
    }

    fn begin(&self, job: &str) -> Child {
        self.cluster.client(&Vec::from_iter(self.line(job, "remote").0.split(' '))).spawn().expect("the client starts")
    }

    /// Waits for a job, and asserts that its files equal those of an embedded run.
    #[track_caller]
    fn finish(&self, job: &str, mut client: Child) {
        let (line, embedded) = self.line(job, "embedded");
        if !embedded.exists() {
            // `-q` hides the warning about sorting after a window function.
            run(&Vec::from_iter(line.split(' ').chain(["-q"]))).ok();
        }
        assert!(wait(&mut client).success(), "{job}");
        assert_eq!(dataset_digests(&self.line(job, "remote").1), dataset_digests(&embedded), "{job}");
    }

    #[track_caller]
    fn check(&self, job: &str) {
        self.finish(job, self.begin(job));
    }

    /// Pauses the first job in its merge stage.
    fn pause_merge(&self) {
        let mut client = super::http::client(&self.cluster);
        client.wait_until_explained(1, "workers are merging");
        assert_eq!(client.ask("POST", "/v1/jobs/1:pause", &[], b"").expect("a response").status, 200);
    }

    fn counter(&self, name: &str) -> f64 {
        sum(&scrape(&self.cluster, "text/plain"), name, &[])
    }
}

fn has_file_below(node: &Node, directory: &Path) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("its descriptors");
    open.flatten().flat_map(|file| fs::read_link(file.path())).any(|path| path.starts_with(directory))
}

#[test]
fn direct_exchange_matches_embedded_run() {
    let mut own = ExchangeCluster::start();
    for more in [1, 1, 2] {
        own.add_workers(more, &[]);
        [GROUPS, SORT, WINDOWS].into_iter().for_each(|job| own.check(job));
    }
    assert_eq!(own.counter("quipu_relayed_bytes_total"), 0.0);
    assert_eq!(own.counter("quipu_runs_lost_total"), 0.0);
}

#[test]
fn master_relays_data_between_workers_that_cannot_connect() {
    let mut own = ExchangeCluster::start();
    // The workers advertise an IPv6 address, but listen only on IPv4.
    let masters = own.cluster.master.address("rpc");
    let settings =
        [("QUIPU_WORKER__MASTERS", &*masters), ("QUIPU_WORKER__EXCHANGE", "0.0.0.0:0"), ("QUIPU_ADVERTISE", "::1")];
    own.add_workers(2, &settings);
    own.check(GROUPS);
    let relayed = own.counter("quipu_relayed_bytes_total");
    assert!(relayed > 0.0);
    own.check(SORT);
    assert_eq!(own.counter("quipu_relayed_bytes_total"), relayed, "later runs go to the output's storage");
    assert_eq!(own.counter("quipu_runs_lost_total"), 0.0);
}

#[test]
fn workers_without_ports_need_the_relay_only_for_window_functions() {
    let mut own = ExchangeCluster::start();
    own.add_workers(2, &[("QUIPU_WORKER__MASTERS", &own.cluster.master.address("rpc"))]);
    own.check(GROUPS);
    assert_eq!(own.counter("quipu_relayed_bytes_total"), 0.0);
    own.check(WINDOWS);
    assert!(own.counter("quipu_relayed_bytes_total") > 0.0);
}

#[test]
fn every_stage_is_repeated_when_the_only_worker_is_lost() {
    let (mut own, job) = (ExchangeCluster::start(), format!("{WINDOWS} {SORT}"));
    own.add_workers(1, &[]);
    let client = own.begin(&job);
    own.pause_merge();
    own.cluster.workers[0].kill();
    own.add_workers(2, &[]);
    own.cluster.output(&["job", "resume", "1"]);
    own.finish(&job, client);
    let logged = own.cluster.master.logged();
    for stage in ["Rows", "Window(1, Scan)", "Window(1, Arguments)", "Window(0, Scan)", "Window(0, Arguments)"] {
        assert!(logged.contains(&format!("\"stage\":\"{stage}\"")), "{stage}");
    }
}

#[test]
fn spill_files_survive_a_master_restart_and_are_deleted_at_job_end() {
    let (mut own, spill) = (ExchangeCluster::start(), tempfile::tempdir().expect("a directory"));
    own.add_workers(1, &[LEAST_MEMORY, ("QUIPU_WORKER__SPILL_DIR", &spill.path().to_string_lossy())]);
    let client = own.begin(WIDE);
    own.pause_merge();
    assert!(has_file_below(&own.cluster.workers[0], spill.path()));
    own.cluster.master.kill();
    own.cluster.restart_master_with(|mut command| {
        command.env("QUIPU_CLUSTER__OUTPUT_PATHS", own.out.path());
        command
    });
    own.cluster.output(&["job", "resume", "1"]);
    own.finish(WIDE, client);
    assert_eq!(own.counter("quipu_runs_lost_total"), 0.0);
    wait_for("freed runs", START_TIMEOUT, || (!has_file_below(&own.cluster.workers[0], spill.path())).then_some(()));
}

#[test]
fn output_is_complete_when_the_spill_disk_is_full() {
    let mut own = ExchangeCluster::start();
    let Some(disk) = SmallDisk::mount(own.out.path(), "64k") else { return };
    own.add_workers(1, &[LEAST_MEMORY, ("QUIPU_WORKER__SPILL_DIR", &disk.path.to_string_lossy())]);
    own.check(WIDE);
    own.add_workers(1, &[]);
    own.check("--set t=len(lag(repeat(\"x\",150)+str(i),1,k))");
    assert!(own.cluster.master.logged().contains("the disk is nearly full"));
}

#[test]
fn window_functions_over_uploaded_tables_are_correct() {
    let mut own = ExchangeCluster::start();
    own.add_workers(2, &[]);
    for name in ["t.csv", "t.parquet"] {
        let table = own.out.path().join(name).display().to_string();
        run(&["sweep", "--over=i=0:150000", "--set=k=i%7", "--set=one=1", "-o", &table]).ok();
        let holds = "cumsum(one, k) == floor(i / 7.0) + 1 && coalesce(lead(i, 2, k), i + 14) == i + 14";
        assert_eq!(own.cluster.output(&["map", holds, &table, "--reduce=all,count", "-O", "plain"]), "true\n150000\n");
    }
    own.cluster.output(&["submit", "sweep", "lag(i)", "--over=i=0:20000", "--verify=1", "--wait"]);
    own.cluster.output(&["job", "verify", "3"]);
}
