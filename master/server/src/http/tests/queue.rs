//! Endpoints for waiting, recurring and ended jobs, and the readiness probe.

use super::raw::{request, wait_until};
use super::{start, start_on};
use quipu_api::service::{Code, ErrorKind, JobState, ScheduleService};
use quipu_spec::ids::JobId;
use quipu_spec::job::Dependency;
use quipu_test_master::{JobLog, error, eval_spec};

#[tokio::test]
async fn job_list_honours_query_parameters() {
    let server = start_on(JobLog::Disk, |_| {}).await;
    let master = &server.master;
    let mut specs = [0, 1, 2, 3, 4, 5].map(|i| {
        let mut spec = eval_spec();
        spec.name = Some(if i < 3 { "early" } else { "late & loud" }.into());
        spec.queue.labels = [("parity".into(), (i % 2).to_string()), ("all".into(), "yes".into())].into();
        spec
    });
    // Job 1 keeps job 2 in the queue.
    specs[0].queue.limits = [("license".into(), 1)].into();
    specs[1].queue.limits = [("license".into(), 1)].into();
    specs[4].queue.after = vec![Dependency { job: JobId(4), on: Default::default() }];
    master.add_running(&specs[0]).await;
    master.submit(&specs[1]).await;
    master.add_failed(&specs[2], Code::RowFailed).await;
    let yearly = serde_json::from_value(serde_json::json!({ "cron": "@yearly", "job": specs[3] })).unwrap();
    let schedule = master.service.add_schedule(yearly, None).await.unwrap().id;
    let run = master.service.run_schedule(schedule, None).await.unwrap().id;
    master.until(run, JobState::Running).await;
    master.submit(&specs[4]).await;
    master.add_running(&specs[5]).await;
    for (query, ids) in [
        ("", &[1, 2, 3, 4, 5, 6][..]),
        ("?order=newest", &[6, 5, 4, 3, 2, 1]),
        ("?order=newest&after=4&limit=2", &[3, 2]),
        ("?order=oldest&after=4", &[5, 6]),
        ("?state=queued", &[2]),
        ("?state=queued,failed", &[2, 3]),
        ("?state=queued&state=failed", &[2, 3]),
        ("?state=succeeded", &[]),
        ("?schedule=1", &[4]),
        ("?schedule=7", &[]),
        ("?label=parity%3D1", &[2, 4, 6]),
        ("?label=parity%3D1&label=all%3Dyes&state=running", &[4, 6]),
        ("?label=parity=1&label=all=no", &[]),
        ("?name=late+%26%20loud", &[4, 5, 6]),
        ("?dependents_of=4", &[5]),
    ] {
        let answer = server.get(&format!("/v1/jobs{query}")).await;
        let page = answer.json();
        let found: Vec<u64> = page["jobs"].as_array().unwrap().iter().map(|job| job["id"].as_u64().unwrap()).collect();
        assert_eq!(found, ids, "{query}");
    }
}

#[tokio::test]
async fn repeated_retry_with_one_idempotency_key_creates_one_job() {
    let server = start(|_| {}).await;
    server.master.add_failed(&eval_spec(), Code::RowFailed).await;
    let headers = [("Idempotency-Key", "again")];
    for _ in 0..2 {
        let answer = server.ask("POST", "/v1/jobs/1:retry", &headers, "").await;
        assert_eq!((answer.status, answer.header("location")), (202, Some("/v1/jobs/2")), "{answer:?}");
        assert_eq!((answer.json()["id"].as_u64(), answer.json()["retry_of"].as_u64()), (Some(2), Some(1)));
    }
    let answer = server.ask("POST", "/v1/jobs/1:retry", &[("Idempotency-Key", "a b")], "").await;
    assert_eq!((answer.status, answer.problem().as_str()), (400, "bad_idempotency_key"));
}

#[tokio::test]
async fn finished_job_can_be_explained_and_deleted_over_http() {
    let server = start(|_| {}).await;
    server.master.add_succeeded(&eval_spec()).await;
    let lines = server.get("/v1/jobs/1/explain").await.json();
    assert_eq!(lines, serde_json::json!({ "lines": ["the job has ended: succeeded"] }));
    let answer = server.ask("DELETE", "/v1/jobs/1", &[], "").await;
    assert_eq!((answer.status, answer.body.len()), (204, 0));
    assert_eq!(server.master.jobs().await, []);
}

#[tokio::test]
async fn schedules_can_be_managed_over_http() {
    let server = start_on(JobLog::Disk, |_| {}).await;
    let json = [("Content-Type", "application/json")];
    let body = r#"{"cron":"0 0 29 2 *","job":{"kind":{"eval":{"formulas":["1"]}}}}"#;
    let added = server.ask("POST", "/v1/schedules", &json, body).await;
    assert_eq!((added.status, added.header("location")), (201, Some("/v1/schedules/1")), "{added:?}");
    let view = added.json();
    assert_eq!((&view["spec"]["time_zone"], &view["spec"]["missed"]), (&"UTC".into(), &"skip".into()));
    assert_eq!(server.get("/v1/schedules").await.json()["schedules"][0], view);
    assert_eq!(server.get("/v1/schedules/1").await.json(), view);
    for (action, paused) in [("pause", true), ("resume", false)] {
        let changed = server.ask("POST", &format!("/v1/schedules/1:{action}"), &[], "").await;
        assert_eq!((changed.status, &changed.json()["paused"]), (200, &paused.into()));
    }
    let later = body.replace("0 0 29", "0 6 29");
    let edited = server.ask("PUT", "/v1/schedules/1", &json, &later).await;
    assert_eq!((edited.status, &edited.json()["spec"]["cron"]), (200, &"0 6 29 2 *".into()));
    assert_eq!(server.ask("PUT", "/v1/schedules/1", &json, body).await.json(), view);
    let run = server.ask("POST", "/v1/schedules/1:run", &[("Idempotency-Key", "k")], "").await;
    assert_eq!((run.status, run.header("location")), (202, Some("/v1/jobs/1")), "{run:?}");
    let last = server.get("/v1/schedules/1").await.json();
    assert_eq!(last["spec"], view["spec"]);
    assert_eq!(server.ask("DELETE", "/v1/schedules/1", &[], "").await.json(), last);
    assert_eq!(server.get("/v1/schedules").await.json()["schedules"], serde_json::json!([]));
    for (body, code) in [("{", "bad_json"), ("{}", "bad_field"), (r#"{"cron":"@daily","jobs":1}"#, "bad_field")] {
        let refused = server.ask("POST", "/v1/schedules", &json, body).await;
        assert_eq!((refused.status, refused.problem().as_str()), (400, code), "{body}");
    }
}

#[tokio::test]
async fn failed_readiness_probe_gives_the_reason() {
    let server = start(|_| {}).await;
    assert_eq!(server.get("/readyz").await.status, 200);
    server.master.spy.set_unready(Some(error(ErrorKind::Internal, "disk_full")));
    let answer = server.get("/readyz").await;
    assert_eq!((answer.status, answer.problem().as_str()), (503, "not_ready"));
    assert!(answer.json()["detail"].as_str().unwrap().contains("disk_full happened"), "{answer:?}");
    assert_eq!(server.get("/healthz").await.status, 200);
    server.master.spy.set_unready(None);
    assert_eq!(server.get("/readyz").await.status, 200);
}

#[tokio::test]
async fn requests_are_limited_per_client() {
    let server = start(|config| {
        config.limits.requests_per_client_max = 2;
        config.limits.operator_requests_max = 0;
    })
    .await;
    server.master.spy.hold_submissions(true);
    let post =
        request("POST", "/v1/jobs", &[("Content-Type", "application/json")], r#"{"kind":{"eval":{"formulas":["1"]}}}"#);
    let address = server.address;
    let held: Vec<_> = (0..2)
        .map(|_| {
            let post = post.clone();
            tokio::spawn(async move { super::raw::exchange(address, &post).await })
        })
        .collect();
    wait_until("both are submitted", || server.master.spy.calls().submissions.len() == 2).await;
    let third = server.get("/v1/jobs").await;
    assert_eq!((third.status, third.problem().as_str()), (429, "too_many_requests_of_client"));
    assert_eq!(third.header("retry-after"), Some("1"));
    assert_eq!(server.get("/readyz").await.status, 200);
    server.master.spy.hold_submissions(false);
    for held in held {
        assert_eq!(held.await.unwrap().status, 202);
    }
    assert_eq!(server.get("/v1/jobs").await.status, 200);
}
