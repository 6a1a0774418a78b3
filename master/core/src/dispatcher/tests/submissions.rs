//! Tests of submissions, retries and idempotency keys.

use super::{Bench, spec, sweep};
use bytes::Bytes;
use quipu_api::service::{
    Code, JobQuery, JobState, QueueService, ScheduleService, ServiceError, StatusService, SubmitRequest,
};
use quipu_master_eval::library::LibraryTable;
use quipu_master_jobs::admission::Admission;
use quipu_master_store::command::Command;
use quipu_master_store::memory::HeldKind;
use quipu_master_store::record::FunctionRecord;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{Dependency, JobKind};
use std::sync::Arc;

#[tokio::test]
async fn retried_jobs_keep_dependencies() {
    let bench = Bench::start(10, |kv| kv).await;
    let after = |job| {
        let mut waits = sweep(10);
        waits.queue.after = vec![Dependency { job, on: Default::default() }];
        waits
    };
    let first = bench.submit(sweep(10)).await;
    let second = bench.submit(after(first)).await;
    let third = bench.submit(after(second)).await;
    bench.master.cancel(first).await.expect("cancelled");
    bench.until(third, |state| state == JobState::Failed).await;

    let alone = bench.master.retry(second, Some("alone".into())).await.expect_err("the dependency was cancelled");
    assert_eq!(alone.known_code(), Some(Code::DependencyFailed));
    assert!(alone.message.contains(&format!("--with-dependents {first}")), "{alone}");

    let dependents = async |parent| {
        let query = JobQuery { dependents_of: Some(parent), limit: 9, ..JobQuery::default() };
        bench.master.jobs(query).await.expect("listed").iter().map(|job| job.id).collect::<Vec<_>>()
    };
    assert_eq!(dependents(first).await, [second, third]);
    let mut waited_for = Vec::new();
    for job in [first, second, third] {
        let again = bench.master.retry(job, Some(job.to_string())).await.expect("accepted");
        assert_eq!(again.after.iter().map(|other| other.job).collect::<Vec<_>>(), waited_for);
        waited_for = vec![again.id];
    }
    let last = waited_for[0];
    assert_eq!(dependents(first).await, [JobId(last.0 - 1), last]);
    assert_eq!(dependents(second).await, [last]);

    // A repeated request returns the same retry, although the first job has been retried again since.
    let fourth = bench.accepted(sweep(10)).await.id;
    bench.master.cancel(JobId(4)).await.expect("cancelled");
    bench.until(last, |state| state == JobState::Failed).await;
    bench.master.retry(JobId(4), None).await.expect("accepted");
    let known = bench.master.retry(second, Some(second.to_string())).await.expect("known");
    assert_eq!((known.id, fourth), (JobId(5), JobId(7)));
    bench.tree.stop().await;
}

#[tokio::test]
async fn namespace_functions_of_a_job_count_against_the_memory_limit() {
    let bench = Bench::start(10, |kv| kv).await;
    let (namespace, name, definition) =
        (Namespace::default(), "f".to_owned(), format!("f() = \"{}\"", "x".repeat(5_000)));
    let (note, added_by) = (String::new(), String::new());
    let record = FunctionRecord { namespace, name, version: 1, definition, note, added_by, added_at_ms: 0 };
    let library = Arc::new(LibraryTable::new(Default::default(), vec![record]));
    bench.opener.admission.set(Admission { library, ..(*bench.opener.admission.get()).clone() });
    bench.opener.ledger.memory().set_max(HeldKind::Bodies, 100_000);
    let request = |formula: &str| {
        let spec = spec(JobKind::Eval { formulas: vec![formula.into()] });
        SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
    };
    let answers = bench.master.submit_batch(["f()", "f()", "1"].map(request).into()).await.expect("answers");
    let codes: Vec<_> = answers.iter().map(|answer| answer.as_ref().err().and_then(ServiceError::known_code)).collect();
    assert_eq!(codes, [None, Some(Code::BodyMemory), None]);
    bench.submit(request("f()").spec).await;
    bench.tree.stop().await;
}

/// A client that retries during an upgrade of the masters must not get an idempotency key conflict.
#[tokio::test]
async fn idempotency_key_survives_upgrade() {
    use quipu_master_store::keys::{KeyOwner, scoped_key};
    let bench = Bench::start(4, |kv| kv).await;
    let without_a_default = |json: &[u8]| Bytes::from(String::from_utf8_lossy(json).replace("\"exact\":false,", ""));
    let request =
        |rows| SubmitRequest { spec: sweep(rows), traceparent: None, idempotency_key: Some("key".into()), token: None };
    let (command, _) =
        bench.opener.submission(request(10), quipu_master_jobs::submission::JobOrigin::Client).expect("admitted");
    let Command::Submit(mut job) = command else { panic!("{command:?}") };
    (job.spec, job.digest) = (without_a_default(&job.spec), [0; 32]);
    let schedule = |rows| -> quipu_spec::job::ScheduleSpec {
        serde_json::from_value(serde_json::json!({"cron": "0 0 1 1 *", "job": sweep(rows)})).expect("a schedule")
    };
    let spec = without_a_default(&serde_json::to_vec(&schedule(10)).expect("JSON"));
    let key = Some((scoped_key(KeyOwner::Schedule, Namespace::default().as_str(), "key"), [0; 32]));
    bench.opener.store.decide(vec![Command::Submit(job), Command::AddSchedule { spec, key }]).await.expect("decided");

    assert_eq!(bench.master.submit(request(10)).await.expect("known").id, JobId(1));
    assert_eq!(bench.master.add_schedule(schedule(10), Some("key".into())).await.expect("known").id, ScheduleId(1));
    let job = bench.master.submit(request(11)).await.expect_err("another body");
    let schedule = bench.master.add_schedule(schedule(11), Some("key".into())).await.expect_err("another body");
    assert_eq!([job.known_code(), schedule.known_code()], [Some(Code::IdempotencyKeyReused); 2]);
}
