//! Tests of the transfer of inputs, outputs and runs.

use super::{Bench, ready, sweep};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{DataService, JobState};
use quipu_net::wire::{
    CHUNK_BYTES, ExchangeCommand, ExchangeEvent, Lease, Payload, RunAnswer, RunPart, ShardInput, WorkerCommand,
    WorkerEvent,
};
use std::path::PathBuf;

#[tokio::test]
async fn master_relays_data_only_for_a_job_that_the_worker_has_leased() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut workers = Vec::new();
    for (id, namespace) in [(1, "a"), (2, "b")] {
        let mut spec = sweep(10);
        spec.queue.namespace = namespace.parse().expect("a namespace");
        let mut worker = bench.join(id, 1).await;
        bench.submit(spec).await;
        workers.push((worker.leased().await.0, worker));
    }
    let [(own, reader), (foreign, holder)] = &mut workers[..] else { unreachable!() };
    let run = quipu_spec::stage::StageRun { first_row: 0, index_offset: 0, bytes: 1, checksum: 0 };
    for (request, lease) in [(1, Lease { job: foreign.job, ..*own }), (2, *own)] {
        let (holder, part) = (holder.node.clone(), RunPart { run, offset: 0, len: 1 });
        reader.send(WorkerEvent::Exchange(ExchangeEvent::RunWanted { lease, request, holder, part }));
    }
    let WorkerCommand::Exchange(answer) = reader.next().await else { panic!("no answer") };
    assert_eq!(answer, ExchangeCommand::DeliverRun { request: 1, answer: RunAnswer::Refused });
    let WorkerCommand::Exchange(ExchangeCommand::ReadRun { namespace, job, .. }) = holder.next().await else {
        panic!("not relayed")
    };
    assert_eq!((namespace.as_str(), job), ("a", own.job));
    bench.tree.stop().await;
}

#[tokio::test]
async fn data_transfers_continue_while_the_dispatcher_is_busy() {
    let bench = Bench::start(10, |kv| kv).await;
    let (job, _) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, input) = worker.leased().await;
    let ShardInput::Pulled { len } = input else { panic!("{input:?}") };
    assert_eq!((lease.job, rows, len), (job, 3, 6));
    let held = bench.hold();
    worker.send(WorkerEvent::InputWanted { lease, offset: 0 });
    match worker.next().await {
        WorkerCommand::DeliverInput { bytes, .. } => assert_eq!(bytes, &b"1\n2\n3\n"[..]),
        other => panic!("{other:?}"),
    }
    drop(held);

    let output = vec![b'7'; CHUNK_BYTES * 3];
    worker.complete(lease, rows, Vec::new(), ready(&output));
    let fetched = |command| match command {
        WorkerCommand::FetchOutput { offset, .. } => offset as usize,
        other => panic!("{other:?}"),
    };
    let mut asked = vec![fetched(worker.next().await), fetched(worker.next().await)];
    let held = bench.hold();
    for number in 0..3 {
        let offset = asked[number];
        let bytes = Bytes::copy_from_slice(&output[offset..offset + CHUNK_BYTES]);
        worker.send(WorkerEvent::OutputDelivered { lease, offset: offset as u64, bytes });
        if number == 0 {
            asked.push(fetched(worker.next().await));
        }
    }
    drop(held);
    worker.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let results = bench.master.results(job).await.expect("results");
    let results: Vec<Bytes> = results.map(|chunk| chunk.expect("bytes")).collect().await;
    assert!(results.concat().ends_with(&output), "the output is among the results");
    bench.tree.stop().await;
}

/// A FIFO that replaces a table's file, and blocks its readers until it is dropped.
pub(super) struct Gate(PathBuf);

impl Gate {
    pub(super) fn shut(path: PathBuf) -> Self {
        std::fs::remove_file(&path).expect("a file");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        Self(path)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // Opening a FIFO for both reading and writing never blocks, and unblocks its readers while it stays open.
        std::mem::forget(std::fs::File::options().read(true).write(true).open(&self.0));
    }
}

#[tokio::test]
async fn blocked_table_read_does_not_delay_other_jobs() {
    let bench = Bench::start(10, |kv| kv).await;
    let (_, table) = bench.submit_table(b"x\n1\n2\n3\n").await;
    let mut worker = bench.join(1, 2).await;
    let (slow, ..) = worker.leased().await;
    let gate = Gate::shut(table);
    worker.send(WorkerEvent::InputWanted { lease: slow, offset: 0 });
    let quick = bench.submit(sweep(10)).await;
    for shard in 0..3 {
        let (lease, _, rows, _) = worker.leased().await;
        assert_ne!(lease.job, slow.job);
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"1\n")));
        worker.acknowledged(lease).await;
        if shard == 0 {
            bench.until(quick, |state| state == JobState::Succeeded).await;
        }
        if shard < 2 {
            bench.submit(sweep(10)).await;
        }
    }
    drop(gate);
    assert!(matches!(worker.next().await, WorkerCommand::DeliverInput { lease, .. } if lease == slow));
    bench.tree.stop().await;
}
