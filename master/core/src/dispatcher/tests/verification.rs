//! Tests of repeating shards on other workers to compare their results.

use super::{Bench, ready, results_of, sweep};
use bytes::Bytes;
use quipu_api::service::{JobState, QueueService, StatusService};
use quipu_api::statement::{DifferingRows, SignedStatement, Statement};
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_jobs::admission::Admission;
use quipu_net::wire::Payload;
use std::sync::Arc;

#[tokio::test]
async fn verifying_a_finished_job_identifies_the_faulty_worker() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(10);
    spec.queue.notify = Some("https://a.example/".into());
    let admission = (*bench.opener.admission.get()).clone();
    let webhooks = Arc::new(WebhookHosts::new(&["a.example".into()]));
    bench.opener.admission.set(Admission { webhooks, ..admission.clone() });
    let job = bench.submit(spec).await;
    // A verification job sends no notification, so the webhook's host need not be allowed any more.
    bench.opener.admission.set(admission);
    let (mut liar, lie) = (bench.join(1, 1).await, &b"3\n"[..]);
    let (lease, _, rows, _) = liar.leased().await;
    liar.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(lie)));
    liar.acknowledged(lease).await;
    bench.until(job, |state| state == JobState::Succeeded).await;
    let mut other = bench.join(2, 1).await;
    for (bytes, differ) in [(&b"1\n"[..], 1), (lie, 0)] {
        let again = bench.master.verify(job, None, None).await.expect("accepted").id;
        let (lease, first_row, rows, _) = other.leased().await;
        assert_eq!((lease.job, first_row, rows), (again, 0, 10));
        other.complete(lease, rows, Vec::new(), ready(bytes));
        other.acknowledged(lease).await;
        bench.until(again, |state| state == JobState::Succeeded).await;
        let signed: SignedStatement = serde_json::from_slice(&results_of(&bench, again).await).expect("a statement");
        let Statement { job: signed_job, result, verified, .. } = signed.statement;
        let whole = blake3::hash(&results_of(&bench, job).await);
        assert_eq!((signed_job, result), (job, whole.to_hex().to_string()));
        assert_eq!((verified.shards, verified.shards_total, verified.differ), (1, 1, differ));
        let (made_by, again_by) = (Some(liar.node.clone()), Some(other.node.clone()));
        let differing = DifferingRows { first_row: 0, rows: 10, made_by, again_by };
        assert_eq!(verified.differing, vec![differing; differ as usize]);
    }
    let view = bench.master.job(job).await.expect("the job");
    assert_eq!((view.shards.verified, view.shards.verified_alone), (1, 0), "the counts are kept with the verified job");
    bench.tree.stop().await;
}

#[tokio::test]
async fn error_for_differing_results_identifies_the_outvoted_worker() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = sweep(10);
    spec.queue.verify_permille = 1_000;
    let job = bench.submit(spec).await;
    let mut workers = Vec::new();
    for id in 1..=3 {
        workers.push(bench.join(id, 1).await);
    }
    for (worker, bytes) in workers.iter_mut().zip([&b"1\n"[..], b"3\n", b"1\n"]) {
        let (lease, _, rows, _) = worker.leased().await;
        worker.complete(lease, rows, Vec::new(), Payload::Inline(Bytes::from_static(bytes)));
        worker.acknowledged(lease).await;
    }
    bench.until(job, |state| state == JobState::Failed).await;
    let error = bench.recorded_error(job);
    assert_eq!(error.code, "results_differ");
    assert!(error.message.ends_with(&format!("worker {} is wrong", workers[1].node)), "{error:?}");
    bench.tree.stop().await;
}
