//! Tests of failed shards and formulas.

use super::{Bench, spec, sweep};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{Code, DataService, ErrorKind, JobState, StatusService};
use quipu_net::wire::{Payload, WorkerEvent};
use quipu_spec::block::RowError;
use quipu_spec::job::{Dependency, JobKind, JobSpec, OnError};

#[tokio::test]
async fn job_with_a_poison_shard_is_retried_only_if_it_has_retries() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for (retries, state) in [(0, JobState::Failed), (1, JobState::Scheduled)] {
        let mut spec = sweep(10);
        spec.queue.retries = retries;
        let job = bench.submit(spec).await;
        loop {
            tokio::select! {
                () = bench.until(job, |reached| reached == state) => break,
                (lease, ..) = worker.leased() => {
                    worker.send(WorkerEvent::ShardFailed { lease, reason: "a test".into(), code: None });
                }
            }
        }
        let error = bench.recorded_error(job);
        assert_eq!(error.known_code(), Some(Code::PoisonShard), "{error}");
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn job_with_failed_formulas_keeps_results() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    for (on_error, state) in [(OnError::Fail, JobState::Failed), (OnError::Null, JobState::Succeeded)] {
        let formulas = vec!["1".into(), "1 / 0".into()];
        let job = bench.submit(JobSpec { on_error, ..spec(JobKind::Eval { formulas }) }).await;
        let mut waits = sweep(10);
        waits.queue.after = vec![Dependency { job, on: Default::default() }];
        let (lease, _, rows, _) = worker.leased().await;
        let waits = bench.submit(waits).await;
        let error = RowError::new(1, Code::DivisionByZero, "no");
        worker.complete(lease, rows, vec![error], Payload::Inline(Bytes::from_static(b"outcomes\n")));
        worker.acknowledged(lease).await;
        bench.until(job, |reached| reached == state).await;
        let results: Vec<_> = bench.master.results(job).await.expect("results").collect().await;
        assert_eq!(results.into_iter().collect::<Result<Vec<_>, _>>().expect("bytes").concat(), b"outcomes\n");
        let view = bench.master.job(job).await.expect("the job exists");
        assert_eq!((view.has_results(), view.rows_failed, view.rows_total), (true, 1, Some(2)));
        match on_error {
            OnError::Fail => {
                let error = bench.recorded_error(job);
                assert_eq!(error.known_code(), Some(Code::FormulasFailed));
                assert_eq!(error.message, "1 of 2 formulas failed; first: formula 1: no (division_by_zero)");
                bench.until(waits, |reached| reached == JobState::Failed).await;
            }
            _ => assert_eq!(worker.leased().await.0.job, waits),
        }
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn shard_failure_with_an_error_code_fails_the_job() {
    let bench = Bench::start(2, |kv| kv).await;
    let mut worker = bench.join(1, 1).await;
    let job = bench.submit(sweep(10)).await;
    let (lease, ..) = worker.leased().await;
    let (reason, code) = ("rows need 1 GB".to_owned(), Some(Code::WorkerMemory.into()));
    worker.send(WorkerEvent::ShardFailed { lease, reason: reason.clone(), code });
    let views = bench.master.watch(job).await.expect("watched");
    let last = views
        .filter(|view| std::future::ready(view.state.is_final()))
        .boxed()
        .next()
        .await
        .expect("the job's final view");
    let error = last.error.expect("the job's error");
    assert_eq!((error.kind, error.code.as_str(), &error.message), (ErrorKind::TooLarge, "worker_memory", &reason));
    assert_eq!(worker.cancelled().await, lease);
    // The worker still gets work.
    let next = bench.submit(sweep(10)).await;
    assert_eq!(worker.leased().await.0.job, next);
    bench.tree.stop().await;
}
