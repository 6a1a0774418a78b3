//! Tests of the client while its master restarts.

use super::{DEADLINE, Lose, TOKEN, lossy_proxy, start, stub, submit_request, timeouts};
use crate::client::{ClientConfig, ClientTimeouts, HttpClient};
use crate::service::JobService;
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quipu_api::service::{Code, ErrorKind, JobState, ServiceError};
use quipu_master_server::http::HttpConfig;
use quipu_spec::ids::JobId;
use quipu_test_master::eval_spec_with_rows;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// Returns a client with this `restart_patience`, and the arguments of its `on_away` calls.
fn waiting_client(address: SocketAddr, restart_timeout: Duration) -> (HttpClient, Arc<Mutex<Vec<bool>>>) {
    let reports = Arc::new(Mutex::new(Vec::new()));
    let config = ClientConfig::new(format!("http://{address}"), Some(TOKEN.into()));
    let listener = reports.clone();
    let config = ClientConfig {
        timeouts: ClientTimeouts { restart_patience: restart_timeout, ..timeouts() },
        on_away: Some(Arc::new(move |job_goes_on| listener.lock().push(job_goes_on))),
        ..config
    };
    (HttpClient::new(config).unwrap(), reports)
}

/// Makes the server start its response immediately, so that even a stream that breaks early has begun.
fn begin_at_once(config: &mut HttpConfig) {
    config.protocol.small_job_timeout = Duration::ZERO;
}

fn rows(text: &'static str) -> Result<Bytes, ServiceError> {
    Ok(Bytes::from_static(text.as_bytes()))
}

#[tokio::test]
async fn results_resume_at_last_offset() {
    let server = start(begin_at_once).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "x\n1\n2\n3\n").await;
    for bytes in [4, 3, 0] {
        server.master.spy.break_results_after(bytes);
    }
    let (client, _) = waiting_client(server.address, DEADLINE);
    let mut results = client.results(job).await.unwrap();
    let mut all = Vec::new();
    while let Some(chunk) = timeout(DEADLINE, results.next()).await.unwrap() {
        all.extend_from_slice(&chunk.unwrap());
        if all.ends_with(b"3\n") {
            server.master.emit(job, "4\n").await;
        }
    }
    assert_eq!(String::from_utf8(all).unwrap(), "x\n1\n2\n3\n4\n");
    assert_eq!(server.master.spy.calls().result_reads, 4);
}

#[tokio::test]
async fn result_stream_ends_immediately_when_its_job_fails() {
    let server = start(begin_at_once).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "1\n").await;
    let (client, reports) = waiting_client(server.address, DEADLINE);
    let mut results = client.results(job).await.unwrap();
    assert_eq!(results.next().await.unwrap().unwrap(), "1\n");
    server.master.fail(job, Code::IntOverflow).await;
    let ended = timeout(DEADLINE, results.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!((ended.code.as_str(), reports.lock().len()), ("int_overflow", 0));
    assert!(results.next().await.is_none());
}

#[tokio::test]
async fn result_stream_that_keeps_disconnecting_times_out() {
    let server = start(begin_at_once).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "1\n").await;
    server.master.spy.break_results_after(2);
    for _ in 0..10_000 {
        server.master.spy.break_results_after(0);
    }
    let (client, _) = waiting_client(server.address, Duration::from_millis(300));
    let mut results = client.results(job).await.unwrap();
    assert_eq!(results.next().await.unwrap().unwrap(), "1\n");
    let ended = timeout(DEADLINE, results.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!((ended.kind, ended.code.as_str()), (ErrorKind::Unreachable, "results_interrupted"));
}

#[tokio::test]
async fn client_waits_for_a_master_that_has_answered_before() {
    for lose in [Lose::Request, Lose::Answer] {
        let server = start(|_| {}).await;
        let (proxy, connections) = lossy_proxy(server.address, 7, lose).await;
        let (client, reports) = waiting_client(proxy, DEADLINE);
        client.reached.store(true, Ordering::Relaxed);
        assert_eq!(timeout(DEADLINE, client.submit(submit_request())).await.unwrap().unwrap().id, JobId(1));
        assert_eq!(connections.load(Ordering::Relaxed), 8, "more than tries_max");
        assert_eq!(*reports.lock(), [false], "no job is running yet");
        assert_eq!(server.master.jobs().await.len(), 1, "the idempotency key prevents a duplicate");
    }
}

#[tokio::test]
async fn client_does_not_wait_for_a_master_that_has_never_answered() {
    let server = start(|_| {}).await;
    let (proxy, connections) = lossy_proxy(server.address, 100, Lose::Request).await;
    let (client, reports) = waiting_client(proxy, DEADLINE);
    assert_eq!(client.nodes().await.unwrap_err().kind, ErrorKind::Unreachable);
    assert_eq!(connections.load(Ordering::Relaxed), timeouts().tries_max as usize);
    assert_eq!(reports.lock().len(), 0);
    // A server that is not a Quipu master is not awaited either.
    let other = stub("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n").await;
    let (client, _) = waiting_client(other, DEADLINE);
    assert_eq!(timeout(DEADLINE, client.nodes()).await.unwrap().unwrap_err().code, "foreign_answer");
}

#[tokio::test]
async fn client_waits_for_a_stopped_master_until_the_timeout() {
    let problem = r#"{"type":"urn:quipu:problem:master_stopped","title":"t","status":503,"detail":"the master stopped",
        "code":"master_stopped","kind":"unreachable"}"#;
    let head = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\nConnection: close\r\n";
    let answer = format!("{head}Content-Length: {}\r\n\r\n{problem}", problem.len()).leak();
    let (client, reports) = waiting_client(stub(answer).await, Duration::from_millis(200));
    client.reached.store(true, Ordering::Relaxed);
    let given_up = timeout(DEADLINE, client.job(JobId(1))).await.unwrap().unwrap_err();
    assert_eq!(given_up.code, "master_stopped");
    assert_eq!(*reports.lock(), [false]);
}

#[tokio::test]
async fn job_watch_keeps_reconnecting_beyond_the_retry_limit() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&submit_request().spec).await;
    let (proxy, connections) = lossy_proxy(server.address, 9, Lose::Rest).await;
    let (client, _) = waiting_client(proxy, DEADLINE);
    let mut views = client.watch(job).await.unwrap();
    timeout(DEADLINE, async {
        while connections.load(Ordering::Relaxed) < 10 {
            views.next().await.expect("the watch continues");
        }
    })
    .await
    .unwrap();
    server.master.succeed(job).await;
    let rest: Vec<_> = timeout(DEADLINE, views.collect()).await.unwrap();
    assert_eq!(rest.last().map(|view| view.state), Some(JobState::Succeeded));
}

#[tokio::test]
async fn client_reports_that_the_job_continues_if_the_master_is_unreachable() {
    let server = start(|_| {}).await;
    let (proxy, _) = lossy_proxy(server.address, 3, Lose::Request).await;
    let job = server.master.add_running(&submit_request().spec).await;
    let (client, reports) = waiting_client(proxy, DEADLINE);
    client.reached.store(true, Ordering::Relaxed);
    drop(timeout(DEADLINE, client.results(job)).await.unwrap().unwrap());
    assert_eq!(*reports.lock(), [true]);
}

#[tokio::test]
async fn offset_into_results_is_counted_in_bytes() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&submit_request().spec).await;
    server.master.emit(job, "abcd").await;
    let (client, _) = waiting_client(server.address, DEADLINE);
    let rest: Vec<_> = client.results_from(job, 3).await.unwrap().collect().await;
    assert_eq!(rest, [rows("d")]);
    for query in ["offset=-1", "offset=x", "offset=1&offset=2", "from=1"] {
        let refused = client.get::<serde_json::Value>(&format!("/v1/jobs/{job}/results?{query}")).await.unwrap_err();
        assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::Usage, "bad_query"), "{query}");
    }
}
