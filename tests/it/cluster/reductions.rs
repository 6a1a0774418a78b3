//! Grouped and multi-pass reductions are bit-identical on any cluster, even if nodes are killed.

use crate::support::command::run;
use crate::support::{Cluster, wait_for};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const ROWS: [&str; 7] =
    ["sweep", "--over", "i=0:150000:1", "--let", "y=math::sin(float(i))", "--set", "x=1.0 + y * 1e-13"];
/// Reductions over values that are close enough for their median to take four passes.
const PASSES: [&str; 3] = ["-q", "--reduce", "median(exact),histogram(y,auto,5),sum,distinct(y),corr(x,y),top(2),last"];
const LARGE_GROUPS: [&str; 4] = [
    "--reduce",
    "median(y,exact),geomean,slope(x,y),kurtosis,shortfall(0.9),interval(0.9)",
    "--by",
    "floor_div(i, 70000)",
];
const MANY_GROUPS: [&str; 4] = ["--reduce", "sum(y),first", "--by", "i * i % 100003"];

#[test]
fn reductions_are_the_same_for_any_worker_count() {
    let jobs = [&PASSES[..], &LARGE_GROUPS, &MANY_GROUPS].map(|reduce| [&ROWS, reduce].concat());
    let expected = jobs.each_ref().map(|job| run(job).ok());
    assert_eq!(expected.each_ref().map(|out| out.lines().count()), [1, 4, 50_003]);
    let mut cluster = Cluster::master();
    for workers in [1, 2, 4] {
        while cluster.workers.len() < workers {
            cluster.add_worker();
        }
        cluster.wait_for_workers(workers);
        for (job, expected) in jobs.iter().zip(&expected) {
            assert!(cluster.output(job) == *expected, "{workers} workers: {job:?}");
        }
    }
}

#[test]
fn multi_pass_job_survives_killed_nodes() {
    let job = [&ROWS[..], &PASSES].concat();
    let mut cluster = Cluster::start(2);
    let id = cluster.output(&[&["submit"], &job[..]].concat());
    let passes = || cluster.master.logged().matches("rows are read again").count();
    wait_for("the third pass", TIMEOUT, || (passes() >= 2).then_some(()));
    cluster.master.kill();
    cluster.workers[0].kill();
    cluster.restart_master();
    assert_eq!(cluster.output(&["job", "result", id.trim()]), run(&job).ok());
}

#[test]
fn oversized_top_reduction_fails_its_job_but_not_the_cluster() {
    let cluster = Cluster::start(1);
    let texts = ["p", "q", "r", "s", "t"].map(|name| format!("--over={name}=\"{}\"", "a".repeat(8_000)));
    let job = ["sweep", "i", "--over=i=0:900:1", "--reduce", "top(900)"];
    let refused = cluster.run(&[job, texts.each_ref().map(String::as_str)].concat());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the reductions of a column keep"), "{refused:?}");
    assert_eq!(cluster.output(&["sweep", "i", "--over", "i=1,2", "--reduce", "sum", "-O", "plain"]), "3\n");
}

#[test]
fn large_group_partials_survive_restart() {
    // Few groups with long values give 120 MB of partials, of which the store merges more than 64 MB.
    let text = format!("t=\"{}\"", "a".repeat(3_000));
    let rows = ["sweep", "--over", &text, "--over", "i=0:40960:1", "--by", "i % 10000"];
    let job = [&rows[..], &["--reduce", "sum(i),last(t)"]].concat();
    let mut cluster = Cluster::start(1);
    let id = cluster.output(&[&["submit"], &job[..]].concat());
    wait_for("most rows", TIMEOUT, || (cluster.rows_done() >= 32_768).then_some(()));
    cluster.master.kill();
    cluster.restart_master();
    assert!(cluster.output(&["job", "result", id.trim()]) == run(&job).ok());
}

#[test]
fn master_sorts_groups_that_exceed_its_memory() {
    let job =
        ["sweep", "--over", "i=0:150000:1", "--by", "i", "--reduce", "s=sum(i * 7919 % 1009)", "--sort", "s:desc"];
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command: std::process::Command| {
        command.env("QUIPU_LIMITS__JOB_MEMORY_BYTES_MAX", "6000000");
        command
    });
    cluster.add_worker();
    assert!(cluster.output(&job) == run(&job).ok());
}

#[test]
fn spilled_groups_survive_restart() {
    // 25 MB of groups, each in two shards, and a result of 30 MB.
    let job =
        ["sweep", "--over", "i=0:1200000:1", "--by", "i * 7919 % 600000", "--reduce", "sum(i / 3.0),last(i / 7.0)"];
    let small = |mut command: std::process::Command| {
        command.env("QUIPU_LIMITS__JOB_MEMORY_BYTES_MAX", "12000000");
        command
    };
    let mut cluster = Cluster::master_on("127.0.0.1:0", small);
    cluster.add_worker();
    let id = cluster.output(&[&["submit"], &job[..]].concat());
    wait_for("half of the rows", TIMEOUT, || (cluster.rows_done() >= 600_000).then_some(()));
    cluster.restart_master_with(small);
    let expected = run(&job).ok();
    assert!(cluster.output(&["job", "result", id.trim()]) == expected);
    cluster.restart_master_with(small);
    assert!(
        cluster.output(&["job", "result", id.trim()]) == expected,
        "the result is rebuilt from the stored partials"
    );
    cluster.output(&["job", "verify", id.trim()]);
    cluster.master.kill();
    run(&["store", "verify", "--data-dir", &cluster.dir.path().join("data").display().to_string()]).ok();
}
