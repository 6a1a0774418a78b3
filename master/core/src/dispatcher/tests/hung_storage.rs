//! Tests of a master that blocks when it opens a shared table.

use super::interruptions::assert_ends_with;
use super::transfers::Gate;
use super::{Admission, Bench, JobId, JobSpec, SharedDirs, sweep};
use quipu_api::service::{Code, QueueService, ScheduleService, StatusService};
use quipu_spec::job::{Dependency, DependencyEnd};
use serde_json::{from_value, json};
use std::time::Duration;

/// Returns a master, and a job over its shared file `a.csv`.
async fn with_table() -> (Bench, JobSpec) {
    let bench = Bench::start(40, |kv| kv).await;
    bench.opener.admission.set(Admission::new(&Default::default(), &Default::default(), SharedDirs::Any));
    let path = bench.dir.path().join("a.csv");
    std::fs::write(&path, "x\n1\n").expect("written");
    let mut spec = quipu_plan::lower(&from_value(json!({ "table": path })).expect("a query")).expect("a job");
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

async fn until_explained(bench: &Bench, job: JobId, text: &str) {
    let explained = async {
        let mut polls = tokio::time::interval(Duration::from_millis(10));
        while !bench.master.explain(job).await.is_ok_and(|lines| lines.concat().contains(text)) {
            polls.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), explained).await.expect(text);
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

#[tokio::test]
async fn frozen_schedule_on_a_hung_mount_does_not_stop_others() {
    let (bench, frozen) = with_table().await;
    let schedule = |job| from_value(json!({ "cron": "* * * * * *", "job": job })).expect("a schedule");
    let held = bench.hold();
    for job in [frozen, sweep(1)] {
        bench.master.add_schedule(schedule(job), None).await.expect("added");
    }
    let _gate = Gate::shut(bench.dir.path().join("a.csv"));
    drop(held);
    until_explained(&bench, JobId(1), "").await;
    bench.tree.stop().await;
}
