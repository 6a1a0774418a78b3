//! Tests of batches, finished jobs, schedules and an overloaded master.

use super::{DEADLINE, Lose, Server, client, lossy_proxy, page, start, start_on, stub, submit_request};
use crate::client::batch;
use crate::service::JobService;
use quipu_api::detail::JobTally;
use quipu_api::service::{Code, ErrorKind, JobQuery, JobState, ScheduleChange, SubmitRequest};
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{JobKind, ScheduleSpec};
use quipu_test_master::JobLog;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

pub(super) fn schedule() -> ScheduleSpec {
    serde_json::from_str(r#"{"cron":"0 0 29 2 *","job":{"kind":{"eval":{"formulas":["1"]}}}}"#).unwrap()
}

fn formula(text: String) -> SubmitRequest {
    let mut request = submit_request();
    request.spec.kind = JobKind::Eval { formulas: vec![text] };
    request
}

fn batches(server: &Server) -> Vec<usize> {
    server.master.spy.calls().batches
}

#[tokio::test]
async fn split_batch_keeps_job_order() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    server.master.pause_queue(true).await;
    let requests: Vec<_> = (0..5_003).map(|i| formula(i.to_string())).collect();
    let answers = client.submit_batch(requests).await.unwrap();
    assert_eq!(batches(&server), [5_000, 3]);
    let jobs: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
    assert_eq!(jobs, (1..=5_003).map(JobId).collect::<Vec<_>>());
    let taken = server.master.spy.calls().submissions;
    assert!(taken.iter().all(|request| request.idempotency_key.as_ref().is_some_and(|key| key.len() == 36)));
    assert_eq!(taken[5_002].spec.kind, JobKind::Eval { formulas: vec!["5002".into()] });
    assert!(client.submit_batch(Vec::new()).await.unwrap().is_empty());
}

#[tokio::test]
async fn batches_are_split_by_size() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    server.master.pause_queue(true).await;
    let requests = [30 << 10, 30 << 10, 30 << 10, 90 << 10, 10].map(|bytes| formula("1".repeat(bytes)));
    let answers = batch::submit(&client, requests.into(), 80 << 10).await.unwrap();
    assert_eq!(answers.into_iter().map(Result::unwrap).collect::<Vec<_>>(), (1..=5).map(JobId).collect::<Vec<_>>());
    assert_eq!(batches(&server), [2, 1, 1, 1]);
}

#[tokio::test]
async fn invalid_job_does_not_fail_batch() {
    let server = start(|_| {}).await;
    let mut requests = vec![formula("1".into()), submit_request(), formula("2".into())];
    let sweep = r#"{"sweep":{"formula":"nowhere","name":"y","axes":[{"name":"x","values":{"list":[{"int":1}]}}]}}"#;
    requests[1].spec.kind = serde_json::from_str(sweep).unwrap();
    let answers = client(server.address).submit_batch(requests).await.unwrap();
    assert_eq!((&answers[0], &answers[2]), (&Ok(JobId(1)), &Ok(JobId(2))));
    let refused = answers[1].as_ref().unwrap_err();
    assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::Invalid, "unknown_variable"));
}

#[tokio::test]
async fn batch_retried_after_a_lost_connection_creates_no_duplicate_jobs() {
    for lose in [Lose::Request, Lose::Answer] {
        let server = start(|_| {}).await;
        let (proxy, connections) = lossy_proxy(server.address, 2, lose).await;
        let answers = client(proxy).submit_batch(vec![formula("1".into()), formula("2".into())]).await.unwrap();
        assert_eq!(answers, [Ok(JobId(1)), Ok(JobId(2))]);
        assert_eq!(connections.load(Ordering::Relaxed), 3);
        assert_eq!(server.master.jobs().await.len(), 2);
    }
}

#[tokio::test]
async fn accepted_jobs_survive_later_batch_error() {
    let server = start(|config| config.limits.batch_jobs_max = 4_999).await;
    let client = client(server.address);
    server.master.pause_queue(true).await;
    let many = |count| (0..count).map(|i: usize| formula(i.to_string())).collect::<Vec<_>>();
    assert_eq!(client.submit_batch(many(5_000)).await.unwrap_err().code, "batch_too_large");
    // A large first job has a request of its own; the next request is refused.
    let mut requests = vec![formula("1".repeat(9 << 20))];
    requests.extend(many(5_000));
    let answers = client.submit_batch(requests).await.unwrap();
    assert_eq!((answers.len(), &answers[0]), (5_001, &Ok(JobId(1))));
    assert!(answers[1..].iter().all(|answer| answer.as_ref().unwrap_err().code == "batch_too_large"));
}

#[tokio::test]
async fn malformed_batch_response_is_rejected() {
    for answer in [
        "HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 202 Accepted\r\nContent-Length: 10\r\n\r\n{\"job\":1}\n",
        "HTTP/1.1 202 Accepted\r\nContent-Length: 6\r\n\r\n{}\n{}\n",
        "HTTP/1.1 202 Accepted\r\nContent-Length: 6\r\n\r\n<html>",
    ] {
        let client = client(stub(answer).await);
        let refused = client.submit_batch(vec![formula("1".into()), formula("2".into())]).await.unwrap_err();
        assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::Internal, "bad_answer"), "{answer}");
    }
}

#[tokio::test]
async fn requests_to_a_busy_master_are_retried_except_submissions() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    let job = client.submit(submit_request()).await.unwrap().id;
    server.master.spy.set_busy(3);
    assert_eq!(timeout(DEADLINE, client.job(job)).await.unwrap().unwrap().id, job);
    assert_eq!(server.master.spy.busy_left(), 0);
    server.master.spy.set_busy(1);
    let error = client.submit(submit_request()).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_s), (ErrorKind::Busy, Some(0)));
    server.master.spy.set_busy(1);
    let answers = client.submit_batch(vec![submit_request()]).await.unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().retry_after_s, Some(0));
}

#[tokio::test]
async fn job_filters_reach_service_intact() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    let mut spec = submit_request().spec;
    spec.name = Some("a&b=c 100 % é".into());
    spec.queue.labels = [("k".into(), "v=w&x#+".into()), ("other".into(), String::new())].into();
    let running = server.master.add_running(&spec).await;
    server.master.add_queued(&spec, 1_199).await;
    server.master.add_queued(&submit_request().spec, 1).await;
    let tally = client.count_jobs(None).await.unwrap();
    assert_eq!((tally.total.running, tally.total.queued), (1, 1_200));
    let other = client.count_jobs(Some(&"other".parse().unwrap())).await.unwrap();
    assert_eq!(other, JobTally { paused: tally.paused, ..JobTally::default() });
    let query = JobQuery { name: spec.name.clone(), labels: spec.queue.labels.clone(), ..page(None, 2_000) };
    assert_eq!(client.jobs(query.clone()).await.unwrap().len(), 1_200);
    let newest = client.jobs(JobQuery { newest_first: true, ..query.clone() }).await.unwrap();
    assert_eq!(newest.len(), 1_200);
    assert!(newest.is_sorted_by(|a, b| a.id > b.id));
    let states = vec![JobState::Running, JobState::Failed];
    let found = client.jobs(JobQuery { states, ..query.clone() }).await.unwrap();
    assert_eq!(found.iter().map(|view| view.id).collect::<Vec<_>>(), [running]);
    let by_schedule = JobQuery { schedule: Some(ScheduleId(1)), ..query.clone() };
    assert!(client.jobs(by_schedule).await.unwrap().is_empty());
    assert!(client.jobs(JobQuery { name: Some("a".into()), ..query }).await.unwrap().is_empty());
}

#[tokio::test]
async fn finished_job_can_be_explained_retried_and_forgotten_over_http() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    let job = client.submit(submit_request()).await.unwrap().id;
    assert_eq!(client.retry(job, None).await.unwrap_err().kind, ErrorKind::Conflict);
    assert_eq!(client.forget(job).await.unwrap_err().kind, ErrorKind::Conflict);
    server.master.fail(job, Code::RowFailed).await;
    assert_eq!(client.explain(job).await.unwrap(), server.master.service.explain(job).await.unwrap());
    let again = client.retry(job, Some("again".into())).await.unwrap().id;
    assert_eq!(client.retry(job, Some("again".into())).await.unwrap().id, again);
    assert_eq!(client.job(again).await.unwrap().retry_of, Some(job));
    assert_eq!(client.retry(job, Some("a b".into())).await.unwrap_err().code, "bad_idempotency_key");
    // A retry's idempotency key is also chosen before the first try.
    let (proxy, _) = lossy_proxy(server.address, 1, Lose::Answer).await;
    let third = super::client(proxy).retry(job, None).await.unwrap().id;
    assert_eq!((third, client.jobs(page(None, 10)).await.unwrap().len()), (JobId(3), 3));
    client.forget(job).await.unwrap();
    assert_eq!(client.job(job).await.unwrap_err().kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn schedules_round_trip() {
    let server = start_on(JobLog::Disk, |_| {}).await;
    let client = client(server.address);
    let view = client.add_schedule(schedule(), Some("k".into())).await.unwrap();
    assert_eq!((view.id, &view.spec), (ScheduleId(1), &schedule()));
    assert_eq!(client.schedules(None).await.unwrap().as_slice(), std::slice::from_ref(&view));
    assert!(client.change_schedule(view.id, ScheduleChange::Pause).await.unwrap().paused);
    assert!(!client.change_schedule(view.id, ScheduleChange::Resume).await.unwrap().paused);
    assert_eq!(client.change_schedule(view.id, ScheduleChange::Remove).await.unwrap(), view);
    let gone = client.change_schedule(view.id, ScheduleChange::Remove).await.unwrap_err();
    assert_eq!(gone.kind, ErrorKind::NotFound);
}
