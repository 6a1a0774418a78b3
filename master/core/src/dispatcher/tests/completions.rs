//! Tests of how completed shards are recorded and counted.

use super::{Bench, results_of, sweep};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use quipu_api::service::{Code, JobState, StatusService};
use quipu_calc::reduce::{JobReducers, ReducerSet};
use quipu_net::wire::{Payload, WorkerCommand};
use quipu_spec::block::RowError;
use quipu_spec::job::{JobSpec, OnError, Reduction};
use std::sync::Arc;

#[tokio::test]
async fn final_view_of_a_job_counts_its_last_shard_as_done() {
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, _) = worker.leased().await;
    let mut views = bench.jobs().get(job).expect("the job is served").subscribe();
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    let view = views.wait_for(|view| view.state.is_final()).await.expect("the job ends").clone();
    assert_eq!((view.state, view.shards.done), (JobState::Succeeded, 1));
}

#[tokio::test]
async fn throttled_watcher_sees_the_end_at_once() {
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    let (lease, _, rows, _) = worker.leased().await;
    let mut watched = bench.master.watch(job).await.expect("watched");
    assert_eq!(watched.by_ref().take(2).count().await, 2);
    let entry = bench.jobs().get(job).expect("the job is served");
    entry.update(|view| view.shards.queued += 1);
    assert!(watched.next().now_or_never().is_none(), "progress is throttled");
    worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(b"0\n")));
    entry.subscribe().wait_for(|view| view.state.is_final()).await.expect("the job ends");
    assert_eq!(watched.next().now_or_never().flatten().map(|view| view.state), Some(JobState::Succeeded));
}

#[tokio::test]
async fn second_pass_ignores_a_partial_result_of_the_first_pass() {
    use quipu_calc::program::{JobProgram, ProgramInput};
    let spec = JobSpec { reductions: vec![Reduction::AutoHistogram { bins: 2 }], ..sweep(7) };
    let compile = || JobProgram::compile(&spec, &Default::default(), Default::default()).expect("a job");
    let memory = quipu_calc::memory::RunMemory::new(quipu_calc::budget::ByteBudget::new("test", u64::MAX));
    let partial = |program: JobProgram| {
        Payload::Inline(program.run(0..7, &ProgramInput::Generated, &Arc::default(), &memory).expect("runs").bytes)
    };
    let bench = Bench::start(10, |kv| kv).await;
    let job = bench.submit(spec.clone()).await;
    let mut worker = bench.join(1, 1).await;
    let (first, ..) = worker.leased().await;
    worker.complete(first, 7, Vec::new(), partial(compile()));
    worker.acknowledged(first).await;
    let WorkerCommand::BeginPass { start, .. } = worker.next().await else { panic!("no second pass") };
    let (stale, ..) = worker.leased().await;
    worker.complete(stale, 7, Vec::new(), partial(compile()));
    worker.acknowledged(stale).await;
    let (second, ..) = worker.leased().await;
    let entry = bench.jobs().get(job).expect("served");
    worker.complete(second, 7, Vec::new(), partial(compile().in_pass(&start).expect("a pass")));
    let held = bench.hold();
    // Wait until a new master would find the second pass in the store.
    while bench.opener.recorded(job, &entry.admitted).expect("reads").start.as_ref() != Some(&start) {
        tokio::task::yield_now().await;
    }
    drop(held);
    let result = String::from_utf8(results_of(&bench, job).await).expect("text");
    assert!(result.contains(r#""rows":7,"#) && result.contains(r#""edges":[0.0,3.0,6.0],"counts":[3,4]"#), "{result}");
    bench.tree.stop().await;
}

#[tokio::test]
async fn job_progress_in_memory_matches_the_store() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(100_000_000);
    spec.reductions = vec![Reduction::Count, Reduction::Sum];
    spec.on_error = OnError::Null;
    let job = bench.submit(spec).await;
    let mut worker = bench.join(1, 1).await;
    for shard in 0..3 {
        let (lease, first_row, rows, _) = worker.leased().await;
        let error = |row| RowError::new(row, Code::IntOverflow, "m");
        let errors = (0..shard).map(|row| error(first_row + row)).collect();
        let set = ReducerSet::new(&[Reduction::Count, Reduction::Sum], &["x".into()], false).expect("a set");
        worker.complete(lease, rows, errors, Payload::Inline(set.to_bytes().into()));
        worker.acknowledged(lease).await;
    }
    let entry = bench.jobs().get(job).expect("served");
    let stored = bench.opener.recorded(job, &entry.admitted).expect("recorded");
    {
        let memory = entry.recorded();
        let counts = |recorded: &quipu_master_stages::partials::Recorded| {
            let progress = &recorded.progress;
            (progress.ranges.clone(), progress.shards, progress.next_shard, progress.failed, progress.errors.clone())
        };
        assert_eq!(counts(&memory), counts(&stored));
        assert_eq!((memory.progress.shards, memory.progress.failed), (3, 3));
        let bytes =
            |recorded: &quipu_master_stages::partials::Recorded| recorded.reducers.as_ref().map(JobReducers::to_bytes);
        assert_eq!(bytes(&memory), bytes(&stored));
    }
    bench.tree.stop().await;
}
