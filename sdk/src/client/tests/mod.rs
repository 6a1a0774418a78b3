//! Tests of the client against a real server and master, directly and through a proxy that drops connections.

mod eval;
mod masters;
mod queue;
mod restart;

use super::{ClientConfig, ClientTimeouts, HttpClient};
use crate::service::JobService;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quipu_api::service::{
    Code, ErrorKind, FormulaPosition, JobQuery, JobState, NodeState, ScheduleChange, ServiceError, SubmitRequest,
};
use quipu_master_server::http::{HttpConfig, serve};
use quipu_net::trust::{Authority, crypto_provider};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId, ScheduleId};
use quipu_spec::job::Scalar;
use quipu_test_master::{JobLog, TestMaster, digest_of, error, eval_spec, eval_spec_with_rows, wait_until};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

const TOKEN: &str = "s3cret-token";
const DEADLINE: Duration = Duration::from_secs(20);

struct Server {
    master: TestMaster,
    address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

async fn start(configure: impl FnOnce(&mut HttpConfig)) -> Server {
    start_on(JobLog::Memory, configure).await
}

async fn start_on(log: JobLog, configure: impl FnOnce(&mut HttpConfig)) -> Server {
    let mut config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|token| token == TOKEN));
    configure(&mut config);
    let master = TestMaster::start_with(log, Arc::clone(&config.eval)).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let (address, _) = serve(config, master.spy.clone(), async { drop(stopped.await) }).await.unwrap();
    Server { master, address, _stop: stop }
}

fn timeouts() -> ClientTimeouts {
    ClientTimeouts { backoff: Duration::from_millis(5), restart_patience: Duration::ZERO, ..ClientTimeouts::default() }
}

fn client(address: SocketAddr) -> HttpClient {
    let config = ClientConfig::new(format!("http://{address}"), Some(TOKEN.into()));
    HttpClient::new(ClientConfig { timeouts: timeouts(), ..config }).unwrap()
}

fn submit_request() -> SubmitRequest {
    SubmitRequest { spec: eval_spec(), traceparent: None, idempotency_key: None, token: None }
}

/// The point at which the proxy drops a connection.
#[derive(Clone, Copy)]
enum Lose {
    /// Before forwarding the request.
    Request,
    /// After the server has begun to respond, without forwarding the response.
    Answer,
    /// After forwarding the first chunk of the response.
    Rest,
}

/// Starts a proxy that drops the first `losses` connections and forwards the rest. Returns its address and a counter of
/// connections.
async fn lossy_proxy(server: SocketAddr, losses: usize, lose: Lose) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let index = counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let mut far = TcpStream::connect(server).await.unwrap();
                let mut buffer = vec![0; 64 << 10];
                if index >= losses {
                    let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
                    return;
                }
                let read = near.read(&mut buffer).await.unwrap();
                if matches!(lose, Lose::Request) {
                    return;
                }
                far.write_all(&buffer[..read]).await.unwrap();
                let read = far.read(&mut buffer).await.unwrap();
                if matches!(lose, Lose::Rest) {
                    near.write_all(&buffer[..read]).await.unwrap();
                }
            });
        }
    });
    (address, count)
}

/// Answers every connection with these bytes.
async fn stub(answer: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut buffer = vec![0; 64 << 10];
                let _ = socket.read(&mut buffer).await;
                let _ = socket.write_all(answer.as_bytes()).await;
                let _ = socket.shutdown().await;
            });
        }
    });
    address
}

/// Returns an address that refuses connections. Its socket stays bound, so that no other test can listen there.
fn closed_port() -> SocketAddr {
    let socket = Box::leak(Box::new(TcpSocket::new_v4().unwrap()));
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket.local_addr().unwrap()
}

#[tokio::test]
async fn every_service_method_works_over_http() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    let mut request = submit_request();
    request.spec.bindings = vec![
        ("a".into(), Scalar::Float(0.1)),
        ("b".into(), Scalar::Float(f64::INFINITY)),
        ("c".into(), Scalar::Tuple(vec![Scalar::Int(i64::MIN), Scalar::Empty, Scalar::String("é\n".into())])),
    ];
    request.idempotency_key = Some("k".into());
    request.traceparent = Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into());
    let job = client.submit(request.clone()).await.unwrap().id;
    {
        let requests = server.master.spy.calls().submissions;
        assert_eq!(requests[0].spec, request.spec);
        assert_eq!(
            (&requests[0].idempotency_key, &requests[0].traceparent),
            (&request.idempotency_key, &request.traceparent)
        );
    }
    server.master.emit(job, "1\n2\n").await;
    server.master.succeed(job).await;
    assert_eq!(client.job(job).await.unwrap(), server.master.view(job));
    assert_eq!(client.jobs(page(None, 10)).await.unwrap(), server.master.jobs().await);
    let rows: Vec<Bytes> = client.results(job).await.unwrap().try_collect().await.unwrap();
    assert_eq!(rows.concat(), b"1\n2\n");
    let job = server.master.add_running(&eval_spec()).await;
    client.cancel(job).await.unwrap();
    let views: Vec<_> = client.watch(job).await.unwrap().collect().await;
    assert_eq!(views.iter().map(|view| view.state).collect::<Vec<_>>(), [JobState::Cancelled]);
    let chunks = stream::iter([Bytes::from_static(b"a\n"), Bytes::from_static(b"1\n")].map(Ok));
    let upload = client.upload(&Namespace::default(), chunks.boxed()).await.unwrap();
    assert_eq!((upload.bytes, upload.digest), (4, digest_of(b"a\n1\n")));
    let worker = server.master.worker();
    assert_eq!(client.nodes().await.unwrap(), std::slice::from_ref(&worker));
    client.drain(worker.id).await.unwrap();
    wait_until("the worker drains", || server.master.worker().state == NodeState::Draining).await;
    assert_eq!(client.version().await.unwrap().protocol, quipu_net::PROTOCOL_VERSION);
}

#[tokio::test]
async fn every_error_kind_round_trips() {
    let server = start(|_| {}).await;
    // `retry_within` is shorter than the errors' `Retry-After`, so the client does not wait.
    let timeouts = ClientTimeouts { retry_within: Duration::from_secs(2), ..timeouts() };
    let config = ClientConfig::new(format!("http://{}", server.address), Some(TOKEN.into()));
    let client = HttpClient::new(ClientConfig { timeouts, ..config }).unwrap();
    for kind in [
        ErrorKind::Usage,
        ErrorKind::Invalid,
        ErrorKind::NotFound,
        ErrorKind::Conflict,
        ErrorKind::Evaluation,
        ErrorKind::Cancelled,
        ErrorKind::Deadline,
        ErrorKind::Busy,
        ErrorKind::TooLarge,
        ErrorKind::Unauthenticated,
        ErrorKind::Forbidden,
        ErrorKind::Unreachable,
        ErrorKind::Internal,
    ] {
        let expected = ServiceError {
            place: Some(FormulaPosition { formula: "é +".into(), line: 1, column: 4 }),
            retry_after_s: Some(3),
            ..error(kind, "some_code")
        };
        server.master.spy.set_error(Some(expected.clone()));
        let job = JobId(1);
        let empty = stream::empty().boxed();
        let errors = [
            client.submit(submit_request()).await.map(drop),
            client.cancel(job).await,
            client.job(job).await.map(drop),
            client.jobs(page(None, 1)).await.map(drop),
            client.watch(job).await.map(drop),
            client.results(job).await.map(drop),
            client.upload(&Namespace::default(), empty).await.map(drop),
            client.nodes().await.map(drop),
            client.drain(server.master.worker().id).await,
            client.submit_batch(vec![submit_request()]).await.map(drop),
            client.retry(job, None).await.map(drop),
            client.forget(job).await,
            client.explain(job).await.map(drop),
            client.add_schedule(queue::schedule(), None).await.map(drop),
            client.schedules(None).await.map(drop),
            client.change_schedule(ScheduleId(1), ScheduleChange::Pause).await.map(drop),
        ];
        for (index, result) in errors.into_iter().enumerate() {
            assert_eq!(result.unwrap_err(), expected, "method {index}");
        }
    }
}

#[tokio::test]
async fn long_lists_are_paginated() {
    let server = start(|_| {}).await;
    server.master.add_queued(&eval_spec(), 1500).await;
    let client = client(server.address);
    for (after, limit, first, count) in [(None, 1200, 1, 1200), (Some(JobId(400)), 5000, 401, 1100), (None, 0, 0, 0)] {
        let jobs = client.jobs(page(after, limit)).await.unwrap();
        assert_eq!((jobs.len(), jobs.first().map_or(0, |job| job.id.0)), (count, first));
    }
}

#[tokio::test]
async fn lost_connection_creates_no_duplicate_job() {
    for lose in [Lose::Request, Lose::Answer] {
        let server = start(|_| {}).await;
        let (proxy, connections) = lossy_proxy(server.address, 2, lose).await;
        assert_eq!(client(proxy).submit(submit_request()).await.unwrap().id, JobId(1));
        assert_eq!(connections.load(Ordering::Relaxed), 3);
        assert_eq!(server.master.jobs().await.len(), 1);
        assert!(server.master.spy.calls().submissions[0].idempotency_key.is_some());
    }
}

#[tokio::test]
async fn unreachable_cluster_error_suggests_fix() {
    let address = closed_port();
    let refused = client(address).job(JobId(1)).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Unreachable);
    for part in [&address.to_string(), "refused", "is a master running"] {
        assert!(refused.message.contains(part), "{}", refused.message);
    }
    let server = start(|_| {}).await;
    let (proxy, connections) = lossy_proxy(server.address, usize::MAX, Lose::Request).await;
    let lost = client(proxy).submit(submit_request()).await.unwrap_err();
    assert_eq!(lost.kind, ErrorKind::Unreachable);
    assert_eq!(connections.load(Ordering::Relaxed), timeouts().tries_max as usize);
}

#[tokio::test]
async fn silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = ClientConfig::new(format!("http://{}", listener.local_addr().unwrap()), None);
    let timeouts = ClientTimeouts { request: Duration::from_millis(50), tries_max: 2, ..timeouts() };
    let client = HttpClient::new(ClientConfig { timeouts, ..config }).unwrap();
    let silent = timeout(DEADLINE, client.job(JobId(1))).await.unwrap().unwrap_err();
    assert_eq!((silent.kind, silent.code.as_str()), (ErrorKind::Unreachable, "no_answer"));
}

#[tokio::test]
async fn error_for_a_response_from_a_non_quipu_server_includes_the_url() {
    for (answer, kind) in [
        ("HTTP/1.1 502 Bad Gateway\r\nContent-Length: 4\r\n\r\n<p/>", ErrorKind::Unreachable),
        ("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", ErrorKind::NotFound),
        ("HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n", ErrorKind::Internal),
        ("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n<html>", ErrorKind::Internal),
        (
            "HTTP/1.1 429 Too\r\nRetry-After: 8\r\nContent-Type: application/problem+json\r\nContent-Length: 2\r\n\r\n{}",
            ErrorKind::Busy,
        ),
    ] {
        let client = client(stub(answer).await);
        let foreign = client.job(JobId(1)).await.unwrap_err();
        assert_eq!(foreign.kind, kind, "{foreign}");
        assert!(foreign.message.contains(client.url()), "{foreign}");
        assert_eq!(foreign.retry_after_s, (kind == ErrorKind::Busy).then_some(8));
    }
}

#[tokio::test]
async fn result_stream_that_ends_early_reports_the_error_of_its_job() {
    let server = start(|_| {}).await;
    let client = client(server.address);
    for (state, kind) in [
        (JobState::Failed, ErrorKind::Evaluation),
        (JobState::Cancelled, ErrorKind::Cancelled),
        (JobState::Succeeded, ErrorKind::Unreachable),
        (JobState::Running, ErrorKind::Unreachable),
    ] {
        let job = server.master.add_running(&eval_spec_with_rows(2)).await;
        server.master.emit(job, "1\n").await;
        if kind == ErrorKind::Unreachable {
            server.master.spy.break_results_after(2);
        }
        let mut rows = client.results(job).await.unwrap();
        assert_eq!(rows.next().await.unwrap().unwrap(), "1\n");
        match state {
            JobState::Failed => server.master.fail(job, Code::IntOverflow).await,
            JobState::Cancelled => server.master.cancel(job).await,
            JobState::Succeeded => server.master.succeed(job).await,
            _ => {}
        }
        assert_eq!(rows.next().await.unwrap().unwrap_err().kind, kind, "{state:?}");
        assert!(rows.next().await.is_none());
    }
    // The error of a job that has already failed is returned immediately.
    let job = server.master.add_failed(&eval_spec(), Code::IntOverflow).await;
    assert_eq!(client.results(job).await.err(), server.master.view(job).error);
}

#[tokio::test]
async fn watch_survives_lost_connections() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec()).await;
    let (proxy, connections) = lossy_proxy(server.address, 2, Lose::Rest).await;
    let mut views = client(proxy).watch(job).await.unwrap();
    assert_eq!(views.next().await.unwrap().state, JobState::Running);
    timeout(DEADLINE, async {
        while connections.load(Ordering::Relaxed) < 3 {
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
async fn watch_ends_when_cluster_is_lost() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec()).await;
    let (proxy, connections) = lossy_proxy(server.address, usize::MAX, Lose::Rest).await;
    let views: Vec<_> = timeout(DEADLINE, client(proxy).watch(job).await.unwrap().collect()).await.unwrap();
    assert!(views.iter().all(|view| view.state == JobState::Running));
    assert!(connections.load(Ordering::Relaxed) <= timeouts().tries_max as usize);
}

#[tokio::test]
async fn dropped_watch_closes_server_stream() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec()).await;
    let mut views = client(server.address).watch(job).await.unwrap();
    views.next().await.unwrap();
    assert_eq!(server.master.spy.open_watches(), 1);
    drop(views);
    wait_until("the server's watch is dropped", || server.master.spy.open_watches() == 0).await;
}

#[tokio::test]
async fn oversized_upload_fails_while_streaming() {
    let server = start(|config| config.limits.upload_bytes_max = 1 << 20).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = taken.clone();
    let endless = stream::repeat_with(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(Bytes::from(vec![b'x'; 64 << 10]))
    });
    let refused = timeout(DEADLINE, client(server.address).upload(&Namespace::default(), endless.boxed()))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::TooLarge, "upload_too_large"));
    assert!(taken.load(Ordering::Relaxed) > 16, "the limit was reached");
}

#[tokio::test]
async fn upload_digest_and_size_limit_use_the_uncompressed_bytes() {
    let server = start(|config| config.limits.upload_bytes_max = 1 << 20).await;
    let client = client(server.address);
    let chunks = |count, rows| stream::repeat_with(move || Ok(b"1,2\n".repeat(rows).into())).take(count).boxed();
    let put = |chunks, compresses| client.put_upload(quipu_api::api::UPLOADS_PATH, chunks, compresses);
    for count in [0, 5] {
        assert_eq!(put(chunks(count, 50_000), true).await.unwrap(), put(chunks(count, 50_000), false).await.unwrap());
    }
    assert_eq!(put(chunks(1, 300_000), true).await.unwrap_err().code.as_str(), "upload_too_large");
}

#[tokio::test]
async fn upload_reports_an_error_from_its_input_stream() {
    let server = start(|_| {}).await;
    let chunks = [Ok(Bytes::from_static(b"a\n")), Err(std::io::Error::other("disk on fire"))];
    let failed = client(server.address).upload(&Namespace::default(), stream::iter(chunks).boxed()).await.unwrap_err();
    assert_eq!((failed.kind, failed.code.as_str()), (ErrorKind::Invalid, "upload_source"));
    assert!(failed.message.contains("disk on fire"), "{failed}");
    assert!(server.master.uploads().is_empty());
}

#[tokio::test]
async fn rejected_token_is_not_echoed() {
    let server = start(|_| {}).await;
    for token in [None, Some("wr0ng-token".to_owned())] {
        let client = HttpClient::new(ClientConfig::new(format!("http://{}", server.address), token)).unwrap();
        let refused = client.nodes().await.unwrap_err();
        assert_eq!(refused.kind, ErrorKind::Unauthenticated);
        assert!(!format!("{refused:?} {client:?}").contains("wr0ng"), "{refused:?}");
    }
}

#[test]
fn unusable_configurations_are_refused() {
    for (url, token, code) in [
        ("127.0.0.1:7700", None, "bad_url"),
        ("localhost:7700", None, "bad_url"),
        ("ftp://localhost", None, "bad_url"),
        ("", None, "bad_url"),
        ("https://user:pa55@quipu.example", None, "bad_url"),
        ("https://quipu.example/?x=1", None, "bad_url"),
        ("http://quipu.example:7700", None, "plain_http"),
        ("http://192.0.2.1", None, "plain_http"),
        ("https://localhost", Some("two\nlines"), "bad_token"),
    ] {
        let config = ClientConfig::new(url, token.map(Into::into));
        assert!(!format!("{config:?}").contains("lines"));
        let refused = HttpClient::new(config).unwrap_err();
        assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::Usage, code), "{url}");
        assert!(!refused.message.contains("pa55") && !refused.message.contains("lines"), "{refused}");
    }
    for pem in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let config = ClientConfig::new("https://localhost", None);
        let refused = HttpClient::new(ClientConfig { ca_pem: Some(pem.into()), ..config }).unwrap_err();
        assert_eq!((refused.kind, refused.code.as_str()), (ErrorKind::Usage, "bad_ca"), "{refused}");
    }
    for url in ["http://localhost:1", "http://[::1]:1", "http://127.9.9.9", "https://quipu.example/prefix"] {
        let ca_pem = Some(Authority::from_seed([7; 32], "test").unwrap().pem().into_bytes());
        let client = HttpClient::new(ClientConfig { ca_pem, ..ClientConfig::new(url, None) }).unwrap();
        assert!(client.url().ends_with('/'));
    }
}

#[tokio::test]
async fn tls_failures_suggest_fix() {
    let authority = Authority::from_seed([7; 32], "test").unwrap();
    let signed = authority.sign_http(&["127.0.0.1".into()], SystemTime::now()).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![signed.certificate], signed.key)
        .unwrap();
    let server = start(|config| {
        // With TLS, the server may listen beyond loopback.
        config.bind = "0.0.0.0:0".parse().unwrap();
        config.tls = Some(Arc::new(tls));
    })
    .await;
    let port = server.address.port();
    let client = |url: String, seed: u8| {
        let ca_pem = Some(Authority::from_seed([seed; 32], "test").unwrap().pem().into_bytes());
        let config = ClientConfig::new(url, Some(TOKEN.into()));
        HttpClient::new(ClientConfig { ca_pem, timeouts: timeouts(), ..config }).unwrap()
    };
    let good = client(format!("https://127.0.0.1:{port}"), 7);
    let job = good.submit(SubmitRequest { spec: eval_spec_with_rows(2), ..submit_request() }).await.unwrap().id;
    assert_eq!(good.job(job).await.unwrap().id, job);
    server.master.emit(job, "1\n").await;
    let mut rows = good.results(job).await.unwrap();
    assert_eq!(rows.next().await.unwrap().unwrap(), "1\n");
    server.master.fail(job, Code::IntOverflow).await;
    let broken = rows.try_collect::<Vec<_>>().await.unwrap_err();
    assert_eq!(broken.code, "int_overflow");

    for (url, seed, fix) in [
        (format!("https://127.0.0.1:{port}"), 8, "--ca-file"),
        (format!("https://localhost:{port}"), 7, "a name that its certificate has"),
        (format!("http://127.0.0.1:{port}"), 7, "https://"),
    ] {
        let failed = client(url.clone(), seed).nodes().await.unwrap_err();
        assert_eq!(failed.kind, ErrorKind::Unreachable, "{url}");
        assert!(failed.message.contains(fix) && failed.message.contains(&url), "{failed}");
    }
    let plain = start(|_| {}).await;
    let failed = client(format!("https://{}", plain.address), 7).nodes().await.unwrap_err();
    assert!(failed.message.contains("does the server speak TLS"), "{failed}");
}

#[tokio::test]
async fn node_id_round_trips_through_a_url_path() {
    let server = start(|_| {}).await;
    let unknown = NodeId::try_from("unknown".to_owned()).unwrap();
    assert_eq!(client(server.address).drain(unknown).await.unwrap_err().code, "unknown_node");
}

fn page(after: Option<JobId>, limit: usize) -> JobQuery {
    JobQuery { after, limit, ..JobQuery::default() }
}
