//! Tests of counting, pausing, reordering and changing jobs.

use super::{Bench, Worker, sweep};
use bytes::Bytes;
use quipu_api::detail::StateCounts;
use quipu_api::selection::{JobChange, JobSelection, JobSelector};
use quipu_api::service::{JobState, QueueService, StatusService, SubmitRequest};
use quipu_master_store::StoreError;
use quipu_master_store::kv::{Each, Kv, Writes};
use quipu_master_store::record::Table;
use quipu_net::wire::Payload;
use quipu_spec::ids::{JobId, ScheduleId};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[tokio::test]
async fn jobs_are_counted_by_state() {
    let bench = Bench::start(2, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for _ in 0..3 {
        bench.submit(sweep(1)).await;
    }
    let count = async || bench.master.count_jobs(None).await.expect("counted").total;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(count().await, StateCounts { queued: 2, running: 1, ..StateCounts::default() });
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    bench.until(lease.job, JobState::is_final).await;
    let counts = count().await;
    assert_eq!((counts.succeeded, counts.pending()), (1, 2));
}

/// Tables that count their commits.
struct Counted {
    kv: Arc<dyn Kv>,
    commits: Arc<AtomicUsize>,
}

impl Kv for Counted {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.kv.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.kv.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.commits.fetch_add(1, Ordering::Relaxed);
        self.kv.commit(writes)
    }
}

fn selection(jobs: &str) -> JobSelection {
    JobSelection { jobs: JobSelector::list(jobs).expect("selectors"), ..JobSelection::default() }
}

#[tokio::test]
async fn changing_many_jobs_at_once_needs_few_store_commits() {
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&commits);
    let bench = Bench::start(4, |kv| Arc::new(Counted { kv, commits: counted })).await;
    let requests = (0..2_000).map(|number| {
        let mut spec = sweep(1);
        spec.queue.labels = [("half".into(), (number % 2).to_string())].into();
        spec.queue.namespace = if number < 1_000 { "a" } else { "b" }.parse().expect("a name");
        SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
    });
    let accepted = bench.master.submit_batch(requests.collect()).await.expect("accepted");
    assert!(accepted.iter().all(Result::is_ok));
    let change = async |selection, change| {
        let before = commits.load(Ordering::Relaxed);
        let changed = bench.master.change_jobs(selection, change).await.expect("changed");
        let commits = commits.load(Ordering::Relaxed) - before;
        assert!(commits < 50, "{commits} commits for {changed:?}");
        (changed.selected, changed.changed, changed.refused_total)
    };
    let in_a = |jobs| JobSelection { namespace: "a".parse().ok(), ..selection(jobs) };
    let half = JobSelection { labels: [("half".into(), "0".into())].into(), ..in_a("all") };
    assert_eq!(change(half, JobChange::Cancel).await, (500, 500, 0));
    let by_schedule = JobSelection { schedule: Some(ScheduleId(9)), ..selection("all") };
    assert_eq!(change(by_schedule, JobChange::Cancel).await, (0, 0, 0), "no schedule has submitted a job");
    let running = JobSelection { states: vec![JobState::Running], ..selection("all") };
    assert_eq!(change(running, JobChange::Cancel).await, (0, 0, 0), "there is no worker");
    // Selects the ten newest jobs, all unfinished, and one that has ended. The other namespace's job is not visible.
    assert_eq!(change(in_a("last:10,1,2000"), JobChange::Cancel).await, (12, 10, 1));
    assert_eq!(change(in_a("all"), JobChange::Forget).await, (510, 510, 0));
    assert_eq!(
        change(selection("1,2,3-900"), JobChange::Forget).await,
        (2, 0, 2),
        "one job is forgotten, and one has not ended"
    );
    let total = bench.master.count_jobs(None).await.expect("counted").total;
    assert_eq!(total, StateCounts { queued: 1_490, ..StateCounts::default() });
    bench.tree.stop().await;
}

#[tokio::test]
async fn paused_work_is_not_leased_until_resumed() {
    let bench = Bench::start(1, |kv| kv).await;
    let change = async |job: JobId, change| {
        let changed = bench.master.change_jobs(selection(&job.to_string()), change).await.expect("changed");
        assert_eq!((changed.changed, changed.refused), (1, Vec::new()));
    };
    let explained = async |job, words: &str| {
        let lines = bench.master.explain(job).await.expect("explained");
        assert!(lines.iter().any(|line| line.contains(words)), "{words}: {lines:?}");
    };
    let finish = async |worker: &mut Worker, lease, rows| {
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
        worker.acknowledged(lease).await;
    };
    let mut worker = bench.join(1, 1).await;
    let long = bench.submit(sweep(100_000_000)).await;
    let (lease, _, rows, _) = worker.leased().await;
    change(long, JobChange::Pause).await;
    explained(long, &format!("quipu job resume {long}")).await;
    assert!(bench.master.job(long).await.expect("the job exists").paused);

    // The running shard finishes, and other jobs are still scheduled.
    let second = bench.submit(sweep(1)).await;
    finish(&mut worker, lease, rows).await;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, second);
    bench.master.pause_queue(None, true).await.expect("paused");
    let third = bench.submit(sweep(1)).await;
    finish(&mut worker, lease, rows).await;
    explained(third, "quipu queue resume").await;

    // The pauses survive a restart of the dispatcher.
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("a new dispatcher");
    let mut worker = bench.join(2, 1).await;
    explained(long, "is paused").await;
    assert!(worker.commands.try_recv().is_err(), "no shard of a paused job was leased");
    bench.master.pause_queue(None, false).await.expect("resumed");
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, third);
    change(long, JobChange::Resume).await;
    finish(&mut worker, lease, rows).await;
    assert_eq!(worker.leased().await.0.job, long);
    let ended = bench.master.change_jobs(selection(&third.to_string()), JobChange::Pause).await.expect("an answer");
    assert_eq!(ended.refused[0].error.code, "job_ended");
    bench.tree.stop().await;
}

#[tokio::test]
async fn priority_change_reorders_jobs() {
    let bench = Bench::start(1, |kv| kv).await;
    let jobs = [bench.submit(sweep(1)).await, bench.submit(sweep(1)).await, bench.submit(sweep(1)).await];
    let set =
        |job: JobId, priority| bench.master.change_jobs(selection(&job.to_string()), JobChange::Prioritise(priority));
    assert_eq!(set(jobs[2], 7).await.expect("changed").changed, 1);
    assert_eq!(set(jobs[2], 7).await.expect("an answer").changed, 0, "the job already has that priority");
    assert_eq!(bench.master.job(jobs[2]).await.expect("the job exists").priority, 7);
    while bench.jobs().get(jobs[2]).is_none() {
        tokio::task::yield_now().await;
    }
    let mut worker = bench.join(1, 1).await;
    let mut order = Vec::new();
    for _ in jobs {
        let (lease, _, rows, _) = worker.leased().await;
        order.push(lease.job);
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
        worker.acknowledged(lease).await;
    }
    // The last job does not wait behind the first, which has a lower priority.
    assert_eq!(order, [jobs[2], jobs[0], jobs[1]]);
    bench.tree.stop().await;
}
