//! HTTP/2: normal use, and frames that no well-behaved client sends.

use super::raw::{DEADLINE, TOKEN, wait_until};
use super::{Server, start};
use axum::body::Body;
use axum::http::{Request, Version};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::body::Body as _;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quipu_test_master::eval_spec;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SOON: Duration = Duration::from_millis(500);
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

fn field(name: &str, value: &str) -> Vec<u8> {
    let mut field = vec![0];
    for text in [name, value] {
        assert!(text.len() < 127, "a length of one byte");
        field.push(u8::try_from(text.len()).unwrap());
        field.extend(text.as_bytes());
    }
    field
}

fn head(method: &str, path: &str) -> Vec<u8> {
    let bearer = format!("Bearer {TOKEN}");
    let fields = [
        (":method", method),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("authorization", &bearer),
    ];
    fields.iter().flat_map(|(name, value)| field(name, value)).collect()
}

/// Opens a socket and sends the HTTP/2 preface and settings.
async fn begun(server: &Server) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    socket
}

async fn frames_until_closed(socket: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    // A reset also counts as closing.
    let _ = timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.expect("the server closes");
    frame_kinds(&bytes)
}

async fn frames_until_goaway(socket: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !frame_kinds(&bytes).contains(&GOAWAY) {
        let read = timeout(DEADLINE, socket.read_buf(&mut bytes)).await.expect("a frame comes");
        assert_ne!(read.unwrap(), 0, "closed after {:?}", frame_kinds(&bytes));
    }
    frame_kinds(&bytes)
}

fn frame_kinds(mut rest: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while rest.len() >= 9 {
        let length = u32::from_be_bytes([0, rest[0], rest[1], rest[2]]) as usize;
        kinds.push(rest[3]);
        rest = rest.get(9 + length..).unwrap_or_default();
    }
    kinds
}

/// Asserts that the server still answers other clients.
async fn assert_healthy(server: &Server) {
    let answer = timeout(DEADLINE, server.get("/v1/jobs")).await.expect("in time");
    assert_eq!(answer.status, 200);
}

async fn well_behaved(server: &Server) -> SendRequest<Body> {
    let socket = TcpStream::connect(server.address).await.unwrap();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(64 << 10).initial_connection_window_size(64 << 10);
    let (sender, connection) = builder.handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn get(path: &str) -> Request<Body> {
    let request = Request::get(format!("http://localhost{path}")).header("authorization", format!("Bearer {TOKEN}"));
    request.body(Body::empty()).unwrap()
}

#[tokio::test]
async fn api_is_served_over_http2() {
    let server = start(|_| {}).await;
    let mut client = well_behaved(&server).await;
    server.master.add_running(&eval_spec()).await;
    for (request, status) in [
        (get("/v1/jobs/1"), 200),
        (get("/nowhere"), 404),
        (Request::get("http://localhost/v1/jobs").body(Body::empty()).unwrap(), 401),
        (Request::get("http://evil.example/healthz").body(Body::empty()).unwrap(), 403),
    ] {
        let what = format!("{request:?}");
        let answer = client.send_request(request).await.unwrap();
        assert_eq!((answer.status().as_u16(), answer.version()), (status, Version::HTTP_2), "{what}");
    }
    let submit = Request::post("http://localhost/v1/jobs").header("authorization", format!("Bearer {TOKEN}"));
    let submit = submit.header("content-type", "application/json");
    let body = r#"{"kind":{"eval":{"formulas":["1+2"]}}}"#;
    assert_eq!(client.send_request(submit.body(Body::from(body)).unwrap()).await.unwrap().status(), 202);
    // Send many requests on one connection, beside an open stream.
    let events = client.send_request(get("/v1/jobs/1/events")).await.unwrap();
    let answers = (0..50).map(|_| client.send_request(get("/healthz")));
    for answer in futures_util::future::join_all(answers).await {
        assert_eq!(answer.unwrap().status(), 200);
    }
    drop(events);
    wait_until("a reset stream is dropped", || server.master.spy.open_watches() == 0).await;
}

#[tokio::test]
async fn shutdown_closes_http2_connections() {
    let server = start(|_| {}).await;
    server.master.add_running(&eval_spec()).await;
    let mut client = well_behaved(&server).await;
    let events = client.send_request(get("/v1/jobs/1/events")).await.unwrap();
    server.stop.send(()).unwrap();
    timeout(DEADLINE, server.task).await.expect("in time").unwrap();
    drop(events);
}

#[tokio::test]
async fn client_that_sends_no_request_is_disconnected() {
    let server = start(|config| config.protocol.head_timeout = SOON).await;
    let whole = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    // The client stops within the preface, before its settings, or before its first request.
    for sent in [&PREFACE[..7], PREFACE, &whole] {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        socket.write_all(sent).await.unwrap();
        frames_until_closed(&mut socket).await;
    }
}

#[tokio::test]
async fn idle_connection_is_closed_after_goaway() {
    let server = start(|config| config.protocol.h2_idle_timeout = SOON).await;
    let mut socket = begun(&server).await;
    socket.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &head("GET", "/healthz"))).await.unwrap();
    let kinds = frames_until_closed(&mut socket).await;
    assert!(kinds.contains(&HEADERS) && kinds.contains(&GOAWAY), "a response, then GOAWAY: {kinds:?}");
}

#[tokio::test]
async fn pings_do_not_keep_idle_connection_open() {
    let server = start(|config| config.protocol.head_timeout = SOON).await;
    let socket = begun(&server).await;
    let (mut read, mut write) = socket.into_split();
    let pings = tokio::spawn(async move {
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        loop {
            tick.tick().await;
            if write.write_all(&frame(PING, 0, 0, b"12345678")).await.is_err() {
                return;
            }
        }
    });
    let mut bytes = Vec::new();
    let _ = timeout(DEADLINE, read.read_to_end(&mut bytes)).await.expect("the server closes");
    drop(read);
    timeout(DEADLINE, pings).await.expect("writing fails").unwrap();
}

#[tokio::test]
async fn flood_of_stream_resets_closes_only_its_own_connection() {
    let server = start(|_| {}).await;
    let mut socket = begun(&server).await;
    let mut flood = Vec::new();
    for stream in (1..20_001).step_by(2) {
        flood.extend(frame(HEADERS, END_HEADERS | END_STREAM, stream, &head("GET", "/v1/jobs")));
        flood.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    // The server may close the connection during the write.
    let _ = socket.write_all(&flood).await;
    let kinds = frames_until_closed(&mut socket).await;
    assert!(kinds.contains(&GOAWAY) || kinds.len() < 10_000, "{} frames", kinds.len());
    assert_healthy(&server).await;
}

#[tokio::test]
async fn excess_http2_streams_are_refused() {
    let server = start(|config| {
        config.protocol.h2_streams_max = 10;
        config.protocol.head_timeout = Duration::from_secs(1);
        config.limits.body_idle_ms = 1_000;
        config.protocol.h2_idle_timeout = SOON;
    })
    .await;
    let mut socket = begun(&server).await;
    for stream in (1..61).step_by(2) {
        // Without `END_STREAM`, each request waits for a body.
        let mut head = head("POST", "/v1/jobs");
        head.extend(field("content-type", "application/json"));
        socket.write_all(&frame(HEADERS, END_HEADERS, stream, &head)).await.unwrap();
    }
    assert_healthy(&server).await;
    let kinds = frames_until_goaway(&mut socket).await;
    let count = |kind| kinds.iter().filter(|k| **k == kind).count();
    assert_eq!(count(HEADERS), 10, "the first ten are answered when they stall: {kinds:?}");
    assert!(count(RST_STREAM) >= 20, "{kinds:?}");
}

#[tokio::test]
async fn endless_request_headers_close_the_connection() {
    let server = start(|_| {}).await;
    let mut socket = begun(&server).await;
    let mut sent = frame(HEADERS, END_STREAM, 1, &head("GET", "/healthz"));
    let chunk: Vec<u8> = (0..100).flat_map(|_| field("x-long", &"x".repeat(120))).collect();
    for _ in 0..1_000 {
        sent.extend(frame(CONTINUATION, 0, 1, &chunk));
    }
    let _ = socket.write_all(&sent).await;
    frames_until_closed(&mut socket).await;
    assert_healthy(&server).await;
}

#[tokio::test]
async fn too_many_headers_are_refused() {
    let server = start(|_| {}).await;
    let mut client = well_behaved(&server).await;
    let mut request = get("/healthz");
    for number in 0..80 {
        let name = axum::http::HeaderName::try_from(format!("x-{number}")).unwrap();
        request.headers_mut().insert(name, axum::http::HeaderValue::from_static("1"));
    }
    assert_eq!(client.send_request(request).await.unwrap().status(), 431);
    let mut request = get("/healthz");
    request.headers_mut().insert("x-long", "x".repeat(40 << 10).parse().unwrap());
    let answer = client.send_request(request).await;
    assert!(answer.as_ref().is_err() || answer.is_ok_and(|answer| answer.status() == 431));
}

#[tokio::test]
async fn unread_response_releases_its_permit() {
    let server = start(|config| {
        config.limits.result_streams_max = 1;
        config.protocol.write_stall_timeout = SOON;
    })
    .await;
    server.master.add_succeeded(&eval_spec()).await;
    server.master.spy.alter_results(|_| stream::repeat_with(|| Ok(Bytes::from(vec![b'x'; 10_000]))).boxed());
    let mut client = well_behaved(&server).await;
    let mut answer = client.send_request(get("/v1/jobs/1/results")).await.unwrap();
    let first = std::future::poll_fn(|cx| Pin::new(answer.body_mut()).poll_frame(cx)).await;
    assert!(first.unwrap().is_ok());
    // The connection stays open and answers pings; only the window is never opened again.
    let freed = async { while server.get("/v1/jobs/1/results").await.status != 200 {} };
    timeout(DEADLINE, freed).await.expect("the permit is released");
    drop(answer);
}

/// Builds a health check whose body starts with `begin` and never ends.
fn half_a_check(begin: &[u8]) -> Request<Body> {
    let chunks = stream::iter([Ok::<_, std::io::Error>(Bytes::copy_from_slice(begin))]).chain(stream::pending());
    let request = Request::post("http://localhost/grpc.health.v1.Health/Check");
    request.header("content-type", "application/grpc").header("te", "trailers").body(Body::from_stream(chunks)).unwrap()
}

#[tokio::test]
async fn health_check_bodies_are_bounded() {
    let server = start(|config| {
        config.limits.anonymous_body_ms = 300;
        config.limits.anonymous_requests_max = 4;
    })
    .await;
    let mut client = well_behaved(&server).await;
    // One message declares 16 MiB; the other declares 200 bytes that never arrive.
    for begin in [[&[0, 1, 0, 0, 0][..], &[b'x'; 60_000]].concat(), vec![0, 0, 0, 0, 200, 10]] {
        let answer = timeout(DEADLINE, client.send_request(half_a_check(&begin))).await.expect("an answer").unwrap();
        let status =
            answer.headers().get("grpc-status").expect("refused before a message").to_str().unwrap().to_owned();
        assert_ne!(status, "0", "{answer:?}");
    }
    // A complete check is answered, however many others hang.
    let hanging: Vec<_> =
        (0..50).map(|_| tokio::spawn(client.send_request(half_a_check(&[0, 0, 0, 0, 200])))).collect();
    let whole =
        Request::post("http://localhost/grpc.health.v1.Health/Check").header("content-type", "application/grpc");
    let whole = whole.header("te", "trailers").body(Body::from(vec![0; 5])).unwrap();
    let answer = timeout(DEADLINE, client.send_request(whole)).await.expect("in time").unwrap();
    assert!(answer.headers().get("grpc-status").is_none(), "{answer:?}");
    for hung in hanging {
        timeout(DEADLINE, hung).await.expect("each request ends").unwrap().unwrap();
    }
}
