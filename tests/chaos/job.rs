//! A job that runs long enough to inject faults in its middle, and its expected result.

use crate::support::{Cluster, quipu, text, wait_for};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

/// CPU time of the job, enough that every fault starts before its end. `QUIPU_CHAOS_JOB_SECONDS` overrides it.
const JOB_SECONDS: f64 = 4.0;
/// Approximate speed of one executor. It is not measured, because a measurement under load would shorten the job.
const POINTS_PER_SECOND: f64 = 12e6;
/// Timeout for the job: ten times what the slowest scenario takes.
pub(crate) const JOB_TIMEOUT: Duration = Duration::from_secs(200);
const FORMULA: &str =
    "math::sin(x) * math::exp(-x * x / 50.0) + if(x > 3.0 && x < 4.0, math::sqrt(x), x / (x * x + 1.0))";
const REDUCE: &str = "count,sum,mean,min,max,argmax,variance,histogram(-10,10,20),quantile(0.9)";

fn job_args(points: u64) -> Vec<String> {
    let over = format!("x=-20.0:20.0/{points}");
    ["sweep", FORMULA, "--over", &over, "--reduce", REDUCE, "-O", "json"].map(ToOwned::to_owned).to_vec()
}

/// Returns the job's number of points, and the result of one executor, which is cached until the binary is rebuilt.
fn reference() -> (u64, String) {
    let seconds = env::var("QUIPU_CHAOS_JOB_SECONDS").map_or(JOB_SECONDS, |value| value.parse().expect("seconds"));
    let points = (seconds * POINTS_PER_SECOND) as u64;
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("chaos-result-{points}.json"));
    // Concurrent tests wait here for the one that computes the result.
    let lock = fs::File::create(path.with_extension("lock")).expect("lock file");
    lock.lock().expect("locked");
    let binary = fs::metadata(env!("CARGO_BIN_EXE_quipu")).and_then(|file| file.modified()).expect("the binary");
    if !fs::metadata(&path).and_then(|file| file.modified()).is_ok_and(|written| written > binary) {
        let output = quipu().args(job_args(points)).args(["--slots", "1"]).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
        fs::write(&path, output.stdout).expect("result file");
    }
    (points, text(&path))
}

/// A job that runs on a cluster while the test injects faults.
pub(crate) struct Job {
    client: Child,
    expected: String,
    started: Instant,
}

impl Job {
    /// Starts the job with a client command, and waits until a tenth of its rows are done.
    pub(crate) fn start(cluster: &Cluster, client: impl FnOnce(&[&str]) -> Command) -> Self {
        let (points, expected) = reference();
        let args = job_args(points);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let client = client(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("client");
        let job = Self { client, expected, started: Instant::now() };
        wait_for("a part of the job", JOB_TIMEOUT, || (cluster.rows_done() >= points / 10).then_some(()));
        job
    }

    /// Waits for the job, and asserts that its result is bit-identical and that each row was counted once.
    pub(crate) fn finish(mut self, cluster: &Cluster) {
        wait_for("the end of the job", JOB_TIMEOUT, || self.client.try_wait().expect("waitable"));
        let output = self.client.wait_with_output().expect("output");
        assert!(output.status.success(), "{output:?}\n{}", cluster.master.logged());
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            self.expected,
            "the result equals that of a single-threaded run"
        );
        eprintln!("job took {:.1} s", self.started.elapsed().as_secs_f64());
        let job = cluster.jobs().pop().expect("the job");
        assert_eq!(job["rows_done"], job["rows_total"], "every row is done, and none twice: {job}");
    }
}
