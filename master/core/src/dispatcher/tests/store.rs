//! Tests of the threads that read the store, and of its faults.

use super::{Bench, sweep};
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quipu_api::service::{DataService, JobState, QueueService, StatusService};
use quipu_calc::reduce::ReducerSet;
use quipu_master_store::StoreError;
use quipu_master_store::kv::{Each, Kv, Writes};
use quipu_master_store::record::Table;
use quipu_net::wire::Payload;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, Reduction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::ThreadId;

/// Store tables that note which thread reads them, and can make the jobs table unreadable.
struct Watched {
    kv: Arc<dyn Kv>,
    reads: Arc<Reads>,
}

impl Watched {
    fn read(&self, table: Table) {
        if std::thread::current().id() == self.reads.runtime {
            self.reads.blocking.lock().push(table);
        } else {
            self.reads.elsewhere.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Kv for Watched {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read(table);
        // The commit thread must still read the jobs table, or the store would stop.
        let commits = std::thread::current().name() == Some("store");
        if table == Table::Jobs && !commits && self.reads.jobs_unreadable.load(Ordering::Relaxed) {
            return Err(StoreError::Corrupt { table: "jobs", problem: "a test".into() });
        }
        self.kv.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.read(table);
        let hook = self.reads.before_shard_scan.lock().take_if(|_| table == Table::Shards);
        if let Some(hook) = hook {
            hook();
        }
        self.kv.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.kv.commit(writes)
    }
}

struct Reads {
    runtime: ThreadId,
    /// The tables that were read on the runtime's own thread.
    blocking: Mutex<Vec<Table>>,
    elsewhere: AtomicUsize,
    jobs_unreadable: AtomicBool,
    /// Runs once, before the next scan of the shards table.
    before_shard_scan: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

/// Starts a master that serves one job at a time. The dispatcher runs on the only thread of the test's runtime.
async fn watched() -> (Bench, Arc<Reads>) {
    let reads = Arc::new(Reads {
        runtime: std::thread::current().id(),
        blocking: Mutex::default(),
        elsewhere: AtomicUsize::new(0),
        jobs_unreadable: AtomicBool::new(false),
        before_shard_scan: Mutex::default(),
    });
    let watched = Arc::clone(&reads);
    (Bench::start(1, |kv| Arc::new(Watched { kv, reads: watched })).await, reads)
}

#[tokio::test]
async fn submit_succeeds_even_if_the_job_cannot_be_read_back() {
    let (bench, reads) = watched().await;
    let served = bench.submit(sweep(10)).await;
    while bench.master.jobs.get(served).is_none() {
        tokio::task::yield_now().await;
    }
    reads.jobs_unreadable.store(true, Ordering::Relaxed);
    let view = bench.accepted(sweep(10)).await;
    assert_eq!((view.id, view.state), (JobId(2), JobState::Queued));
    assert!(bench.master.job(view.id).await.is_err());
    bench.tree.stop().await;
}

#[tokio::test]
async fn progress_counts_a_shard_that_is_recorded_while_the_partials_are_read() {
    let (bench, reads) = watched().await;
    let job = bench.submit(JobSpec { reductions: vec![Reduction::Count], ..sweep(100_000_000) }).await;
    let partial = ReducerSet::new(&[Reduction::Count], &["x".into()], false).expect("a set").to_bytes();
    let mut worker = bench.join(1, 1).await;
    let (first, _, rows, _) = worker.leased().await;
    worker.complete(first, rows, Vec::new(), Payload::Inline(partial.clone().into()));
    worker.acknowledged(first).await;
    let (second, _, rows, _) = worker.leased().await;

    let (report, scanning) = tokio::sync::oneshot::channel();
    let (resume, resumed) = std::sync::mpsc::channel();
    *reads.before_shard_scan.lock() = Some(Box::new(move || {
        report.send(()).expect("the test waits");
        resumed.recv().expect("the test resumes the scan");
    }));
    let (opener, entry) = (bench.opener.clone(), bench.jobs().get(job).expect("served"));
    let reading = tokio::task::spawn_blocking(move || opener.recorded(job, &entry.admitted));
    scanning.await.expect("the partials are read");
    worker.complete(second, rows, Vec::new(), Payload::Inline(partial.into()));
    worker.acknowledged(second).await;
    resume.send(()).expect("the scan waits");

    // The scan sees both partials. With a progress of one shard, the other would run again and be counted twice.
    assert_eq!(reading.await.expect("no panic").expect("reads").progress.shards, 2);
    bench.tree.stop().await;
}

#[tokio::test]
async fn store_is_read_on_blocking_threads() {
    let (bench, reads) = watched().await;
    let served = bench.submit(sweep(10)).await;
    let mut overdue = sweep(10);
    overdue.deadline_ms = Some(1);
    let overdue = bench.submit(overdue).await;
    bench.until(overdue, |state| state == JobState::Failed).await;

    // The next dispatcher takes over the served job.
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("a new dispatcher");
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, _) = worker.leased().await;
    assert_eq!(lease.job, served);
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    bench.until(served, |state| state == JobState::Succeeded).await;
    assert!(reads.elsewhere.load(Ordering::Relaxed) > 0);
    let blocking = || reads.blocking.lock().clone();
    assert!(blocking().is_empty(), "{:?}", blocking());

    // Client requests read at most a job's record on the runtime's thread.
    let rows: Vec<_> = bench.master.results(served).await.expect("results").collect().await;
    assert!(rows.iter().all(Result::is_ok), "{rows:?}");
    bench.master.job_detail(served).await.expect("a detail");
    bench.master.job_shards(served).await.expect("a map");
    bench.master.retry(served, None).await.expect("accepted");
    assert!(blocking().iter().all(|table| *table == Table::Jobs), "{:?}", blocking());
    bench.tree.stop().await;
}
