//! Repeatedly kills a process at a chosen point of a chosen commit, on one data directory. What the process had
//! reported by then is compared with what the next one recovers.

use super::*;
use crate::reads::Reads;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command as Process, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};

/// `NAME:N`: die when NAME is reached for the Nth time.
const POINT: &str = "QUIPU_TEST_FAILPOINT";
/// The data directory of a child process.
const DIR: &str = "QUIPU_TEST_DIR";
const POINTS: [&str; 4] = ["store::before_apply", "store::after_apply", "store::after_commit", "store::after_mark"];

/// Aborts the process if this failpoint was requested and its count is reached.
pub(crate) fn reach(name: &str) {
    static ASKED: OnceLock<Option<(String, AtomicI64)>> = OnceLock::new();
    let asked = ASKED.get_or_init(|| {
        let text = std::env::var(POINT).ok()?;
        let (name, count) = text.rsplit_once(':')?;
        Some((name.to_owned(), AtomicI64::new(count.parse().ok()?)))
    });
    if let Some((at, left)) = asked
        && at == name
        && left.fetch_sub(1, Ordering::SeqCst) == 1
    {
        std::process::abort();
    }
}

/// The child process: writes to a store and prints each acknowledged command, until it is aborted.
#[test]
fn child_process_writes_to_a_store_until_it_is_aborted() {
    let Ok(dir) = std::env::var(DIR) else { return };
    let store = open(Path::new(&dir));
    let epoch = lead(&store);
    let last = store.meta().expect("read").map_or(0, |meta| meta.last_job);
    for n in last..last + 40 {
        let key = format!("key-{n}");
        let CommandOutcome::Accepted(job) = decide(&store, vec![submit(new_job(Some(&key)))])[0] else {
            panic!("a new key is a new job");
        };
        say(&format!("submitted {} {key}", job.0));
        for shard in 0..3 {
            let output = OutputRecord::Inline(Bytes::from(format!("{}-{shard}", job.0)));
            let outcome = decide(&store, vec![complete(job.0, epoch, shard, 1, output)]);
            assert_eq!(outcome, [CommandOutcome::Done]);
            say(&format!("completed {} {shard}", job.0));
        }
        if n % 2 == 0 {
            decide(&store, vec![conclude(job.0, epoch, JobState::Succeeded)]);
            say(&format!("ended {}", job.0));
        }
    }
}

#[expect(clippy::print_stdout, reason = "its parent reads it")]
fn say(line: &str) {
    use std::io::Write;
    println!("said {line}");
    std::io::stdout().flush().expect("the parent listens");
}

/// Runs a child process on a directory until it dies, and returns the lines that it printed.
fn run_child(dir: &Path, point: &str) -> Vec<String> {
    let mut child = Process::new(std::env::current_exe().expect("this test"))
        .args(["--exact", "tests::crash::child_process_writes_to_a_store_until_it_is_aborted", "--nocapture"])
        .env(POINT, point)
        .env(DIR, dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("child");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let reported =
        lines.map_while(Result::ok).filter_map(|line| Some(line.split_once("said ")?.1.to_owned())).collect();
    assert!(!child.wait().expect("ended").success(), "{point} was reached");
    reported
}

#[test]
fn acknowledged_commands_survive_crashes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut reported: Vec<String> = Vec::new();
    for round in 1..=12_usize {
        let point = format!("{}:{}", POINTS[round % POINTS.len()], 1 + round * 7 % 40);
        reported.extend(run_child(dir.path(), &point));
        check(dir.path(), &reported, &point);
    }
    assert!(reported.iter().filter(|line| line.starts_with("ended")).count() >= 10, "{reported:#?}");
}

fn check(dir: &Path, reported: &[String], point: &str) {
    let store = open(dir);
    let mut jobs: BTreeMap<u64, JobRecord> = BTreeMap::new();
    store
        .jobs(&mut |job, record| {
            jobs.insert(job.0, record);
            true
        })
        .expect("read");
    for line in reported {
        let words: Vec<&str> = line.split(' ').collect();
        let job: u64 = words[1].parse().expect("a job");
        let record = jobs.get(&job).unwrap_or_else(|| panic!("after {point}: {line}, and the job is not there"));
        match words[0] {
            "submitted" => {
                assert_eq!(record.fixed.idempotency_key.as_deref(), Some(words[2]), "after {point}: {line}");
                assert_eq!(decide(&store, vec![submit(new_job(Some(words[2])))]), [CommandOutcome::Known(job)]);
            }
            "completed" => {
                let row = words[2].parse().expect("a row");
                let output = OutputRecord::Inline(Bytes::from(format!("{job}-{row}")));
                assert_eq!(store.output(JobId(job), row).expect("read"), Some(output), "after {point}: {line}");
            }
            _ => assert_eq!(record.state, JobState::Succeeded, "after {point}: {line}"),
        }
    }
    for (job, record) in jobs {
        let progress = store.progress(JobId(job)).expect("read");
        let done = if record.state.is_final() { record.rows_done } else { progress.rows() };
        let mut shards = 0;
        store
            .shards(JobId(job), &mut |_, _| {
                shards += 1;
                true
            })
            .expect("read");
        assert_eq!(done, shards, "after {point}: what is counted of job {job} is what is there");
    }
}
