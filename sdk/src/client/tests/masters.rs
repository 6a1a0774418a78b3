//! Tests of failover between masters.

use super::{DEADLINE, Lose, TOKEN, closed_port, lossy_proxy, start, submit_request, timeouts};
use crate::client::{ClientConfig, ClientTimeouts, ELECTION_TIMEOUT, HttpClient};
use crate::service::JobService;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Returns a client that tries the masters in the given order.
fn client(masters: [SocketAddr; 2], timeouts: ClientTimeouts) -> HttpClient {
    let client = probing_client(masters, timeouts);
    client.masters.keep_order();
    client
}

fn probing_client(masters: [SocketAddr; 2], timeouts: ClientTimeouts) -> HttpClient {
    let urls = masters.map(|address| format!("http://{address}")).join(", ");
    HttpClient::new(ClientConfig { timeouts, ..ClientConfig::new(urls, Some(TOKEN.into())) }).unwrap()
}

#[tokio::test]
async fn requests_fail_over_to_next_master() {
    let server = start(|_| {}).await;
    let client = || client([closed_port(), server.address], timeouts());
    let asked = client();
    assert_eq!(asked.submit(submit_request()).await.unwrap().id, JobId(1));
    assert!(asked.url().contains(&server.address.to_string()), "the client keeps the master that responded");
    let rows = stream::iter([Ok(Bytes::from_static(b"a\n1\n"))]).boxed();
    assert_eq!(client().upload(&Namespace::default(), rows).await.unwrap().bytes, 4);
}

#[tokio::test]
async fn failover_creates_no_duplicate_job() {
    let server = start(|_| {}).await;
    let (proxy, connections) = lossy_proxy(server.address, usize::MAX, Lose::Answer).await;
    assert_eq!(client([proxy, server.address], timeouts()).submit(submit_request()).await.unwrap().id, JobId(1));
    assert_eq!((connections.load(Ordering::Relaxed), server.master.jobs().await.len()), (1, 1));
}

#[tokio::test]
async fn next_master_is_tried_even_after_the_retry_deadline() {
    let server = start(|_| {}).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let timeouts =
        ClientTimeouts { request: Duration::from_secs(2), retry_within: Duration::from_millis(1), ..timeouts() };
    let client = client([silent.local_addr().unwrap(), server.address], timeouts);
    assert_eq!(timeout(DEADLINE, client.nodes()).await.unwrap().unwrap().len(), 1);
}

#[tokio::test]
async fn each_master_gets_full_retry_count() {
    let server = start(|_| {}).await;
    let (first, at_first) = lossy_proxy(server.address, usize::MAX, Lose::Request).await;
    let (second, at_second) = lossy_proxy(server.address, usize::MAX, Lose::Request).await;
    let lost = client([first, second], timeouts()).nodes().await.unwrap_err();
    assert_eq!(lost.kind, ErrorKind::Unreachable);
    let tries = timeouts().tries_max as usize;
    assert_eq!((at_first.load(Ordering::Relaxed), at_second.load(Ordering::Relaxed)), (tries, tries));
}

#[tokio::test]
async fn client_waits_for_a_leader_election_without_a_warning() {
    let (one, other) = (start(|_| {}).await, start(|_| {}).await);
    for server in [&one, &other] {
        let error = ServiceError::new(Code::NoLeader, "no master leads now").retry_after(1);
        server.master.spy.set_error(Some(error));
    }
    let is_reported = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_reported);
    let urls = [&one, &other].map(|server| format!("http://{}", server.address)).join(",");
    let client = HttpClient::new(ClientConfig {
        timeouts: ClientTimeouts { restart_patience: DEADLINE, ..timeouts() },
        on_away: Some(Arc::new(move |_| flag.store(true, Ordering::Relaxed))),
        ..ClientConfig::new(urls, Some(TOKEN.into()))
    });
    let (client, begun) = (client.unwrap(), Instant::now());
    let submission = tokio::spawn(async move { client.submit(submit_request()).await });
    let asked_often = async {
        // Wait for more tries than a master that has never answered would get.
        while one.master.spy.calls().submissions.len() <= timeouts().tries_max as usize {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, asked_often).await.unwrap();
    assert!(!is_reported.load(Ordering::Relaxed) || begun.elapsed() >= ELECTION_TIMEOUT);
    other.master.spy.set_error(None);
    assert_eq!(timeout(DEADLINE, submission).await.unwrap().unwrap().unwrap().id, JobId(1));
    let asked = [&one, &other].map(|server| server.master.spy.calls().submissions).concat();
    assert!(asked.iter().all(|request| request.idempotency_key == asked[0].idempotency_key));
}

#[tokio::test]
async fn client_prefers_the_first_master_that_reports_ready() {
    let (unready, ready) = (start(|config| config.ready = Arc::new(|| false)).await, start(|_| {}).await);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for first in [unready.address, silent.local_addr().unwrap()] {
        let client = probing_client([first, ready.address], timeouts());
        timeout(DEADLINE, client.nodes()).await.unwrap().unwrap();
        assert!(client.url().contains(&ready.address.to_string()));
    }
}

#[tokio::test]
async fn no_leader_error_is_reported_in_preference_to_connection_error() {
    let server = start(|_| {}).await;
    server.master.spy.set_error(Some(ServiceError::new(Code::NoLeader, "there is no leader")));
    let failed = client([server.address, closed_port()], timeouts()).submit(submit_request()).await.unwrap_err();
    assert_eq!(failed.known_code(), Some(Code::NoLeader));
}
