//! Tests of what a new dispatcher recovers from the store.

use super::{Bench, results_of, sweep};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{Code, DataService, JobState, NodeState, QueueService};
use quipu_master_results::log::StoredRows;
use quipu_master_store::Layout;
use quipu_master_store::command::{Command, CommandOutcome, Completion};
use quipu_master_store::record::{OutputRecord, SpoolRecord};
use quipu_net::wire::Payload;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::ids::{JobId, ShardId};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test]
async fn recorded_output_survives_a_dispatcher_restart() {
    let bench = Bench::start(1, |kv| kv).await;
    let (total, job) = (10_000, bench.submit(sweep(10_000)).await);
    let mut worker = bench.join(1, 1).await;
    let (lease, first_row, rows, _) = worker.leased().await;
    let reading = bench.master.results(job).await.expect("results");

    // Store and record the output, and kill the dispatcher before it learns of the record.
    let held = bench.hold();
    let results = Arc::clone(&bench.jobs().get(job).expect("served").results);
    let output = Bytes::from(b"7\n".repeat(5_000));
    let reservation = results.reserve(output.len() as u64).expect("disk space");
    let (stored, record) = results.put(output.clone(), reservation).expect("stored");
    let StoredRows::Spooled { offset, .. } = stored else { panic!("{stored:?}") };
    let (epoch, spool) = (lease.epoch, Some(SpoolRecord { offset }));
    let completion = Completion {
        job,
        epoch,
        shard: lease.shard,
        first_row,
        rows,
        failed: 0,
        errors: Vec::new(),
        output: record,
        made_by: None,
        spool,
    };
    let recorded = bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    assert_eq!(recorded, [CommandOutcome::Done]);
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    drop(held);
    dispatchers.changed().await.expect("a new dispatcher");

    let (mut worker, mut done) = (bench.join(2, 1).await, rows);
    let rest = Bytes::from(b"8\n".repeat(5_000));
    while done < total {
        let (lease, _, rows, _) = worker.leased().await;
        worker.complete(lease, rows, Vec::new(), Payload::Inline(rest.clone()));
        worker.acknowledged(lease).await;
        done += rows;
    }
    let read = reading.map(|chunk| chunk.expect("bytes")).collect::<Vec<Bytes>>();
    let read = tokio::time::timeout(Duration::from_secs(60), read).await.expect("all results").concat();
    assert!(read.windows(output.len()).any(|part| part == output), "the recorded output is not overwritten");
    assert_eq!(results_of(&bench, job).await, read);
    bench.tree.stop().await;
}

/// A restarted dispatcher must report the failed row's own error, not the generic `row_failed`.
#[tokio::test]
async fn recorded_row_error_survives_a_dispatcher_restart() {
    let bench = Bench::start(1, |kv| kv).await;
    let job = bench.submit(sweep(10_000)).await;
    let (lease, first_row, rows, _) = bench.join(1, 1).await.leased().await;
    let held = bench.hold();
    let errors = vec![RowError { row: first_row, code: Code::DivisionByZero.into(), message: "1 / 0".into() }];
    let (epoch, shard, output) = (lease.epoch, lease.shard, OutputRecord::None);
    let completion =
        Completion { job, epoch, shard, first_row, rows, failed: 1, errors, output, made_by: None, spool: None };
    bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    bench.tree.dispatcher().borrow().as_ref().expect("a dispatcher").cell().kill();
    drop(held);
    bench.until(job, JobState::is_final).await;
    assert_eq!(bench.recorded_error(job).code, "division_by_zero");
    bench.tree.stop().await;
}

#[tokio::test]
async fn resumed_job_is_not_leased_until_its_table_is_indexed_again() {
    let bench = Bench::start(1, |kv| kv).await;
    let first = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    let (lease, ..) = worker.leased().await;
    assert_eq!(lease.job, first);
    let table: &'static [u8] = ("x\n".to_owned() + &"1\n".repeat(10_000)).leak().as_bytes();
    let (job, _) = bench.submit_table(table).await;
    // Simulate an earlier master that recorded the second block but not the first.
    let completion = Completion {
        job,
        epoch: lease.epoch,
        shard: ShardId(2),
        first_row: BLOCK_ROWS,
        rows: BLOCK_ROWS,
        failed: 0,
        errors: Vec::new(),
        output: OutputRecord::Inline(Bytes::from_static(b"2\n")),
        made_by: None,
        spool: None,
    };
    let recorded = bench.opener.store.decide(vec![Command::Complete(Box::new(completion))]).await.expect("recorded");
    assert_eq!(recorded, [CommandOutcome::Done]);
    worker.complete(lease, 1, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    worker.acknowledged(lease).await;
    let (lease, first_row, rows, _) = worker.leased().await;
    assert_eq!((lease.job, first_row), (job, 0));
    assert!(rows <= BLOCK_ROWS, "{rows}");
    bench.tree.stop().await;
}

#[tokio::test]
async fn next_leader_removes_orphaned_results() {
    let bench = Bench::start(1, |kv| kv).await;
    let (queued, cancelled) = (bench.submit(sweep(10)).await, bench.submit(sweep(10)).await);
    bench.master.cancel(cancelled).await.expect("cancelled");
    bench.until(cancelled, |state| state == JobState::Cancelled).await;
    let file = |job: JobId| Layout::new(bench.dir.path()).results().join(job.to_string());
    let orphans = [file(cancelled), file(JobId(99))];
    std::fs::create_dir_all(Layout::new(bench.dir.path()).results()).expect("a directory");
    for path in orphans.iter().chain([&file(queued)]) {
        std::fs::write(path, b"left by a crash").expect("written");
    }
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("a new dispatcher");
    let gone = async {
        while orphans.iter().any(|path| path.exists()) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone).await.expect("the orphaned files are removed");
    assert!(file(queued).exists(), "a queued job may have recorded shards");
    bench.tree.stop().await;
}

/// A master that leads for a second time must not list workers as up, since they may have died in between.
#[tokio::test]
async fn worker_is_not_listed_as_up_until_it_reconnects_after_a_restart() {
    let bench = Bench::start(1, |kv| kv).await;
    let state = || bench.master.nodes.all().remove(0).state;
    let worker = bench.join(1, 1).await;
    bench.settle().await;
    assert_eq!(state(), NodeState::Up);
    let mut dispatchers = bench.tree.dispatcher();
    dispatchers.borrow_and_update().as_ref().expect("a dispatcher").cell().kill();
    dispatchers.changed().await.expect("a new dispatcher");
    assert_eq!(state(), NodeState::Known);
    let _again = bench.connect(2, 1, worker.node);
    bench.settle().await;
    assert_eq!(state(), NodeState::Up);
    bench.tree.stop().await;
}
