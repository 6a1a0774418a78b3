//! Tests of a master that blocks when it opens a shared table.

use super::interruptions::assert_ends_with;
use super::transfers::Gate;
use super::{Admission, Bench, JobId, JobSpec, SharedDirs, sweep};
use quipu_api::service::{Code, EvalService, QueueService, ScheduleChange, ScheduleService, StatusService};
use quipu_spec::access::Caller;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::{Dependency, DependencyEnd, ScheduleSpec};
use serde_json::{from_value, json};
use std::time::Duration;

/// Returns a master, and a job over its shared files `a.csv` and `b.csv`.
async fn with_table() -> (Bench, JobSpec) {
    let bench = Bench::start(40, |kv| kv).await;
    bench.opener.admission.set(Admission::new(&Default::default(), &Default::default(), SharedDirs::Any));
    let paths = ["a.csv", "b.csv"].map(|name| bench.dir.path().join(name));
    for path in &paths {
        std::fs::write(path, "x\n1\n").expect("written");
    }
    let mut spec =
        quipu_plan::lower(&from_value(json!({ "table": { "paths": paths } })).expect("a query")).expect("a job");
    let access = bench.opener.admission.get().table_access(&Default::default());
    quipu_plan::resolve_shared(&mut spec, &access).expect("resolved");
    (bench, spec)
}

/// Submits jobs whose table hangs by the time that they start.
async fn hung_jobs(count: usize, deadline_ms: Option<u64>) -> (Bench, Vec<JobId>, Gate) {
    let (bench, mut spec) = with_table().await;
    let first = bench.submit(sweep(1)).await;
    spec.queue.after = vec![Dependency { job: first, on: DependencyEnd::Any }];
    let mut jobs = Vec::new();
    for _ in 0..count {
        jobs.push(bench.submit(JobSpec { deadline_ms, ..spec.clone() }).await);
    }
    let gate = Gate::shut(bench.dir.path().join("a.csv"));
    bench.master.cancel(first).await.expect("cancelled");
    (bench, jobs, gate)
}

async fn until(what: &str, is_reached: impl AsyncFn() -> bool) {
    let reached = async {
        let mut polls = tokio::time::interval(Duration::from_millis(10));
        while !is_reached().await {
            polls.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reached).await.expect(what);
}

async fn until_explained(bench: &Bench, job: JobId, text: &str) {
    until(text, async || bench.master.explain(job).await.is_ok_and(|lines| lines.concat().contains(text))).await;
}

#[tokio::test]
async fn deadline_ends_a_hung_opening() {
    let (bench, jobs, _gate) = hung_jobs(1, Some(500)).await;
    assert_ends_with(&bench, jobs[0], Code::DeadlinePassed).await;
    bench.tree.stop().await;
}

#[tokio::test]
async fn new_dispatcher_cancels_a_hung_opening() {
    let (bench, jobs, _gate) = hung_jobs(1, None).await;
    until_explained(&bench, jobs[0], "has been opening its tables").await;
    let mut dispatchers = bench.tree.dispatcher();
    let old = bench.dispatcher().cell();
    old.kill();
    dispatchers.wait_for(|new| new.as_ref().is_some_and(|new| new.cell() != old)).await.expect("restarted");
    bench.dispatcher().cancel(jobs.clone()).expect("the dispatcher is running");
    assert_ends_with(&bench, jobs[0], Code::Cancelled).await;
    bench.tree.stop().await;
}

#[tokio::test]
async fn other_jobs_pass_those_of_a_hung_mount() {
    let (bench, jobs, gate) = hung_jobs(50, None).await;
    until_explained(&bench, jobs[49], "waiting for storage").await;
    let other = bench.submit(sweep(1)).await;
    assert_eq!(bench.join(1, 1).await.leased().await.0.job, other);
    assert!(bench.jobs().storage_calls.openings().len() < 32);
    bench.master.cancel(jobs[0]).await.expect("cancelled");
    drop(gate);
    until_explained(&bench, jobs[49], "has ended").await;
    assert_ends_with(&bench, jobs[0], Code::Cancelled).await;
    assert!(bench.jobs().get(jobs[0]).is_none());
    bench.tree.stop().await;
}

fn every_second(job: &JobSpec) -> ScheduleSpec {
    from_value(json!({ "cron": "* * * * * *", "job": job })).expect("a schedule")
}

fn awaits_storage(bench: &Bench) -> bool {
    !bench.jobs().storage_calls.awaited_for(Duration::ZERO).is_empty()
}

/// Adds a frozen schedule, and waits until its first run opens its files, of which the second hangs.
async fn hung_schedule() -> (Bench, ScheduleId, Gate) {
    let (bench, frozen) = with_table().await;
    let gate = Gate::shut(bench.dir.path().join("b.csv"));
    let schedule = bench.master.add_schedule(every_second(&frozen), None).await.expect("added").id;
    until("the run opens its files", async || awaits_storage(&bench)).await;
    (bench, schedule, gate)
}

/// Adds a schedule, and waits for its first run.
async fn run_another_schedule(bench: &Bench) {
    let other = bench.master.add_schedule(every_second(&sweep(1)), None).await.expect("added").id;
    until("another schedule runs", async || bench.master.schedule(other).await.expect("exists").runs > 0).await;
}

#[tokio::test]
async fn frozen_schedule_on_a_hung_mount_does_not_stop_others() {
    let (bench, schedule, _gate) = hung_schedule().await;
    run_another_schedule(&bench).await;
    assert_eq!(bench.master.schedule(schedule).await.expect("exists").runs, 0);
    bench.tree.stop().await;
}

#[tokio::test]
async fn frozen_run_reads_the_current_version() {
    let (bench, frozen) = with_table().await;
    std::fs::write(bench.dir.path().join("b.csv"), "x\n1\n2\n").expect("written");
    bench.master.add_schedule(every_second(&frozen), None).await.expect("added");
    until_explained(&bench, JobId(1), "").await;
    let submitted = bench.submit(frozen).await;
    let table = |job| bench.opener.spec(job).expect("a spec").kind;
    assert_eq!(table(JobId(1)), table(submitted));
    bench.tree.stop().await;
}

#[tokio::test]
async fn pause_discards_a_hung_run() {
    let (bench, schedule, gate) = hung_schedule().await;
    let paused = bench.master.change_schedule(schedule, ScheduleChange::Pause).await.expect("paused");
    run_another_schedule(&bench).await;
    drop(gate);
    until("the storage responds", async || !awaits_storage(&bench)).await;
    run_another_schedule(&bench).await;
    assert_eq!(bench.master.schedule(schedule).await.expect("exists"), paused);
    bench.tree.stop().await;
}

#[tokio::test]
async fn edit_replaces_a_hung_run() {
    let (bench, schedule, _gate) = hung_schedule().await;
    bench.master.edit_schedule(schedule, every_second(&sweep(1))).await.expect("edited");
    until_explained(&bench, JobId(1), "").await;
    assert_eq!(bench.opener.spec(JobId(1)).expect("a spec").kind, sweep(1).kind);
    bench.tree.stop().await;
}

#[tokio::test]
async fn workbook_on_a_hung_mount_does_not_block_its_namespace() {
    let (bench, _) = with_table().await;
    let hung = bench.dir.path().join("hung.csv").display().to_string();
    nix::unistd::mkfifo(hung.as_str(), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    // The workbook reads the pipe until this is closed.
    let _writer = std::fs::File::options().read(true).write(true).open(&hung).expect("opens");
    let plan = async |path: &str| {
        let workbook = format!("input.paths = '{path}'\nreduce.n = 'count'");
        let request = from_value(json!({ "workbook": workbook, "files": { "inline.csv": "x\n1\n" } }));
        bench.master.plan_workbook(&Caller::cluster(), request.expect("a request")).await
    };
    assert_eq!(plan(&hung).await.expect_err("it hangs").known_code(), Some(Code::DeadlinePassed));
    until("another workbook is planned", async || plan("inline.csv").await.is_ok()).await;
    std::fs::remove_file(&hung).expect("removed");
    bench.tree.stop().await;
}
