//! Limits on a client: sizes, timeouts and counts.

use super::raw::{DEADLINE, exchange, parse, read_answer, request, wait_until};
use super::start;
use quipu_test_master::eval_spec;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const EVAL: &str = r#"{"kind":{"eval":{"formulas":["1+2"]}}}"#;
const SOON: Duration = Duration::from_millis(500);

async fn until_closed(socket: &mut TcpStream, bytes: &[u8]) -> Vec<u8> {
    socket.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    let _ = timeout(DEADLINE, socket.read_to_end(&mut answer)).await.expect("the server closes");
    answer
}

#[tokio::test]
async fn oversized_bodies_are_refused() {
    let server = start(|config| {
        config.limits.request_bytes_max = 1000;
        config.limits.upload_bytes_max = 1000;
    })
    .await;
    let chunked = [("Transfer-Encoding", "chunked"), ("Content-Type", "application/json")];
    let sized = [("Content-Type", "application/json")];
    for (size, upload, submit) in [(1000, 200, 400), (1001, 413, 413), (300_000, 413, 413)] {
        let body = "x".repeat(size);
        let chunks = format!("{size:x}\r\n{body}\r\n0\r\n\r\n");
        for (headers, body) in [(&sized[..], &body), (&chunked[..], &chunks)] {
            let answer = server.ask("PUT", "/v1/uploads", headers, body).await;
            assert_eq!(answer.status, upload, "{size} {headers:?}: {answer:?}");
            if upload == 413 {
                assert_eq!(answer.problem(), "upload_too_large");
            }
            let answer = server.ask("POST", "/v1/jobs", headers, body).await;
            assert_eq!(answer.status, submit, "{size} {headers:?}: {answer:?}");
            if submit == 413 {
                assert_eq!(answer.problem(), "request_too_large");
            }
        }
    }
}

#[tokio::test]
async fn concurrent_bodies_share_memory_budget() {
    let server = start(|config| config.limits.body_memory_bytes_max = 4_000).await;
    let json = ("Content-Type", "application/json");
    let mut slow = TcpStream::connect(server.address).await.unwrap();
    let half = request("POST", "/v1/jobs", &[json, ("Content-Length", "1000")], "") + &" ".repeat(990);
    slow.write_all(half.as_bytes()).await.unwrap();
    let answered = async |code: Option<&str>| loop {
        let answer = server.ask("POST", "/v1/jobs", &[json], EVAL).await;
        if (answer.status == 429).then(|| answer.problem()) == code.map(str::to_owned) {
            return;
        }
        tokio::task::yield_now().await;
    };
    timeout(DEADLINE, answered(Some("body_memory"))).await.expect("the slow body holds the whole budget");
    drop(slow);
    timeout(DEADLINE, answered(None)).await.expect("the memory is released");
}

#[tokio::test]
async fn response_over_memory_budget_is_refused() {
    let path = "/openapi.json";
    for (memory, status) in [(256 << 20, 200), (70_000, 429)] {
        let server = start(|config| config.limits.body_memory_bytes_max = memory).await;
        // The response is charged before compression, because the compressor also holds all of it.
        for headers in [&[][..], &[("Accept-Encoding", "gzip")]] {
            let answer = server.ask("GET", path, headers, "").await;
            assert_eq!(answer.status, status, "{headers:?}");
        }
    }
}

#[tokio::test]
async fn oversized_request_headers_are_refused() {
    let server = start(|config| config.protocol.head_bytes_max = 8 << 10).await;
    let long = "x".repeat(9 << 10);
    assert_eq!(server.ask("GET", "/healthz", &[("X-Long", &long)], "").await.status, 431);
    let many = [("X-Many", "1"); 80];
    assert_eq!(server.ask("GET", "/healthz", &many, "").await.status, 431);
}

#[tokio::test]
async fn silent_connection_is_closed_after_the_header_timeout() {
    let server = start(|config| config.protocol.head_timeout = SOON).await;
    // Nothing at all, half a head, and a head that never ends.
    for start in ["", "GET /healthz HTTP/1.1\r\nHost: local", "GET /healthz HTTP/1.1\r\nHost: localhost\r\n"] {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        let answer = until_closed(&mut socket, start.as_bytes()).await;
        assert!(answer.is_empty() || parse(&answer).status == 408, "{:?}", String::from_utf8_lossy(&answer));
    }
    // A connection that is idle after its response.
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    let answer = until_closed(&mut socket, b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    assert_eq!(parse(&answer).status, 200);
}

#[tokio::test]
async fn slowly_sent_request_headers_time_out() {
    let server = start(|config| config.protocol.head_timeout = Duration::from_millis(200)).await;
    let socket = TcpStream::connect(server.address).await.unwrap();
    let (mut read, mut write) = socket.into_split();
    // One byte every few milliseconds would keep an idle timer alive for ever.
    let trickle = tokio::spawn(async move {
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        loop {
            tick.tick().await;
            if write.write_all(b"x").await.is_err() {
                return;
            }
        }
    });
    let mut answer = Vec::new();
    let _ = timeout(DEADLINE, read.read_to_end(&mut answer)).await.expect("the server closes");
    drop(read);
    timeout(DEADLINE, trickle).await.expect("writing fails").unwrap();
}

#[tokio::test]
async fn stalled_bodies_time_out() {
    let server = start(|config| config.limits.body_idle_ms = 50).await;
    for (method, path) in [("POST", "/v1/jobs"), ("PUT", "/v1/uploads")] {
        let headers = [("Content-Type", "application/json"), ("Content-Length", "100")];
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        socket.write_all((request(method, path, &headers, "") + "{").as_bytes()).await.unwrap();
        let answer = read_answer(&mut socket).await;
        assert_eq!((answer.status, answer.problem().as_str()), (408, "body_stalled"), "{path}");
    }
}

#[tokio::test]
async fn requests_beyond_the_limit_get_a_retry_after_header() {
    let server = start(|config| {
        config.limits.requests_in_flight_max = 1;
        config.limits.operator_requests_max = 1;
    })
    .await;
    server.master.spy.hold_submissions(true);
    let post = request("POST", "/v1/jobs", &[("Content-Type", "application/json")], EVAL);
    let address = server.address;
    let first = tokio::spawn(async move { exchange(address, &post).await });
    wait_until("the first is submitted", || server.master.spy.calls().submissions.len() == 1).await;
    let post = request("POST", "/v1/jobs", &[("Content-Type", "application/json")], EVAL);
    let beyond = tokio::spawn(async move { exchange(address, &post).await });
    wait_until("an operator gets a reserve permit", || server.master.spy.calls().submissions.len() > 1).await;
    let second = server.get("/v1/jobs").await;
    assert_eq!((second.status, second.problem().as_str()), (429, "too_many_requests"));
    assert_eq!(second.header("retry-after"), Some("1"));
    assert_eq!(server.get("/healthz").await.status, 200);
    server.master.spy.hold_submissions(false);
    assert_eq!((first.await.unwrap().status, beyond.await.unwrap().status), (202, 202));
    assert_eq!(server.get("/v1/jobs").await.status, 200);
}

#[tokio::test]
async fn excess_event_streams_are_refused() {
    let server = start(|config| {
        config.limits.event_streams_max = 1;
        config.limits.result_streams_max = 1;
    })
    .await;
    let job = server.master.add_running(&eval_spec()).await;
    server.master.add_succeeded(&eval_spec()).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/events", &[], "").as_bytes()).await.unwrap();
    let mut byte = [0];
    timeout(DEADLINE, socket.read_exact(&mut byte)).await.unwrap().unwrap();
    let answer = server.get("/v1/jobs/1/events").await;
    assert_eq!((answer.status, answer.problem().as_str()), (429, "too_many_streams"));
    assert_eq!(server.get("/v1/jobs/2/results").await.status, 200, "results have separate permits");
    drop(socket);
    let again = async { while server.get("/v1/jobs/1/events").await.status != 200 {} };
    server.master.succeed(job).await;
    timeout(DEADLINE, again).await.unwrap();
}

#[tokio::test]
async fn bare_line_feed_in_request_headers_is_refused() {
    let server = start(|_| {}).await;
    for bad in ["GET /healthz HTTP/1.1\nHost: localhost\n\n", "GET /healthz HTTP/1.1\r\nHost: localhost\nA: b\r\n\r\n"]
    {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        assert_eq!(parse(&until_closed(&mut socket, bad.as_bytes()).await).status, 400, "{bad:?}");
    }
    let submitted = server.submit("{\n\"kind\":\n{\"eval\":{\"formulas\":[\"1+2\"]}}}").await;
    assert_eq!(submitted.status, 202, "a body may have any lines");
}
