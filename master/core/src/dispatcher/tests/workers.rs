//! Tests of workers that join, leave or report false data.

use super::{Bench, sweep};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{DataService, JobState, NodeState, QueueService};
use quipu_net::wire::{Lease, Payload, ShardOutput, WorkerCommand, WorkerEvent};
use quipu_spec::evaluation::EvalTier;
use quipu_spec::ids::NodeId;

#[tokio::test]
async fn worker_that_forges_a_lease_is_disconnected() {
    let forged = |lease: Lease| {
        let payload = Payload::Inline(Bytes::from_static(b"666\n"));
        let output = ShardOutput {
            tier: EvalTier::Jit,
            rows: 3,
            rows_left: 0,
            failed: 0,
            errors: Vec::new(),
            payload,
            run_bytes: Default::default(),
        };
        [
            WorkerEvent::ShardCompleted { lease, busy_us: 1, output },
            WorkerEvent::ShardFailed { lease, reason: "no".into(), code: None },
            WorkerEvent::ShardRejected { lease, reason: "no".into() },
            WorkerEvent::InputWanted { lease, offset: 0 },
            WorkerEvent::DrainStarted { returned: vec![lease] },
        ]
    };
    let bench = Bench::start(10, |kv| kv).await;
    let (job, _) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut honest = bench.join(1, 1).await;
    let (lease, _, rows, _) = honest.leased().await;
    for (event, id) in forged(lease).into_iter().zip(2..) {
        let mut rogue = bench.join(id, 1).await;
        rogue.send(event);
        // The connection closes without any command about the job.
        assert!(rogue.commands.recv().await.is_none());
    }
    honest.send(WorkerEvent::InputWanted { lease, offset: 0 });
    assert!(matches!(honest.next().await, WorkerCommand::DeliverInput { bytes, .. } if bytes == b"1\n2\n3\n"[..]));
    honest.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"2\n3\n4\n")));
    honest.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let results = bench.master.results(job).await.expect("results");
    let results: Vec<Bytes> = results.map(|chunk| chunk.expect("bytes")).collect().await;
    assert!(results.concat().ends_with(b"2\n3\n4\n"), "{results:?}");
    assert!(!results.concat().windows(3).any(|bytes| bytes == b"666"), "{results:?}");
    bench.tree.stop().await;
}

#[tokio::test]
async fn job_succeeds_when_a_worker_reports_an_impossible_busy_time() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for _ in 0..3 {
        let job = bench.submit(sweep(10)).await;
        let (lease, _, rows, _) = worker.leased().await;
        let payload = Payload::Inline(Bytes::from_static(b"1\n"));
        let output = ShardOutput {
            tier: EvalTier::Jit,
            rows,
            rows_left: 0,
            failed: 0,
            errors: Vec::new(),
            payload,
            run_bytes: Default::default(),
        };
        worker.send(WorkerEvent::ShardCompleted { lease, busy_us: u64::MAX, output });
        worker.acknowledged(lease).await;
        bench.until(job, |state| state == JobState::Succeeded).await;
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn worker_with_a_duplicate_node_id_waits_until_the_first_disconnects() {
    let bench = Bench::start(10, |kv| kv).await;
    let node = NodeId::try_from("w".to_owned()).expect("a node id");
    let mut first = bench.connect(1, 1, node.clone());
    assert!(matches!(first.next().await, WorkerCommand::Welcome { .. }));
    let job = bench.submit(sweep(10)).await;
    let (lease, _, rows, _) = first.leased().await;
    let mut second = bench.connect(2, 1, node.clone());
    match second.next().await {
        WorkerCommand::Refuse { reason } => {
            assert!(reason.contains("as w:") && reason.contains("--node-id"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    let note = bench.master.nodes.all().into_iter().find(|seen| seen.id == node).and_then(|seen| seen.note);
    assert!(note.as_ref().is_some_and(|note| note.contains("--node-id")), "{note:?}");
    first.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    first.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    bench.dispatcher().worker_disconnected(first.id);
    assert!(matches!(second.next().await, WorkerCommand::Welcome { .. }));
    bench.submit(sweep(10)).await;
    second.leased().await;
    bench.tree.stop().await;
}

#[tokio::test]
async fn worker_reconnects_do_not_count_as_shard_failures() {
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(sweep(10)).await;
    let node = NodeId::try_from("w".to_owned()).expect("a node id");
    for id in 1..20 {
        let mut worker = bench.connect(id, 1, node.clone());
        assert!(matches!(worker.next().await, WorkerCommand::Welcome { .. }));
        let (lease, _, rows, _) = worker.leased().await;
        if id < 19 {
            bench.dispatcher().worker_replaced(worker.id);
        } else {
            worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
        }
    }
    bench.until(job, JobState::is_final).await;
    assert_eq!(bench.jobs().index(|index| index.state(job)), Some(JobState::Succeeded));
    bench.tree.stop().await;
}

#[tokio::test]
async fn draining_worker_counts_as_lost_only_if_it_accepted_a_lease() {
    let bench = Bench::start(10, |kv| kv).await;
    bench.submit(sweep(10)).await;
    let state =
        |node: &NodeId| bench.master.nodes.all().into_iter().find(|seen| seen.id == *node).map(|seen| seen.state);
    let mut worker = bench.join(1, 1).await;
    let WorkerCommand::LeaseShard { .. } = worker.next().await else { panic!("no lease") };
    worker.send(WorkerEvent::DrainStarted { returned: Vec::new() });
    worker.dispatcher.worker_disconnected(worker.id);
    let mut second = bench.join(2, 1).await;
    let (lease, ..) = second.leased().await;
    assert_eq!(state(&worker.node), Some(NodeState::Left));
    // A worker that disconnects with an accepted lease has not finished its drain.
    second.send(WorkerEvent::DrainStarted { returned: Vec::new() });
    second.dispatcher.worker_disconnected(second.id);
    let mut third = bench.join(3, 1).await;
    assert_eq!(third.leased().await.0.shard, lease.shard);
    assert_eq!(state(&second.node), Some(NodeState::Lost));
    bench.tree.stop().await;
}

#[tokio::test]
async fn cancelling_a_job_clears_the_reported_load_of_its_worker() {
    let bench = Bench::start(10, |kv| kv).await;
    // The job has more shards than the worker has credits.
    let job = bench.submit(sweep(1_000_000)).await;
    let mut worker = bench.join(1, 2).await;
    let node = || bench.master.nodes.all().remove(0);
    let (first, _, rows, _) = worker.leased().await;
    let mut held = vec![worker.leased().await.0];
    worker.complete(first, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
    worker.acknowledged(first).await;
    held.push(worker.leased().await.0);
    bench.settle().await;
    assert!(node().leased == 2 && node().rows_per_s > 0.0, "{:?}", node());
    bench.master.cancel(job).await.expect("cancelled");
    for _ in 0..2 {
        let lease = worker.cancelled().await;
        assert!(held.contains(&lease));
        worker.send(WorkerEvent::ShardRejected { lease, reason: "cancelled".into() });
    }
    bench.settle().await;
    assert_eq!((node().leased, node().rows_per_s), (0, 0.0));
    bench.tree.stop().await;
}
