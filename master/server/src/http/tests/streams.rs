//! Events, results and uploads.

use super::raw::{DEADLINE, exchange, parse, read_answer, read_until, request, wait_until};
use super::start;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quipu_api::service::{Code, ErrorKind};
use quipu_spec::ids::JobId;
use quipu_spec::job::{Reduction, RowFormat};
use quipu_test_master::{digest_of, error, eval_spec, eval_spec_with_rows};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

#[tokio::test]
async fn job_event_stream_ends_after_the_final_state() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/events", &[], "").as_bytes()).await.unwrap();
    let mut bytes = read_until(&mut socket, "\"running\"").await.into_bytes();
    server.master.emit(job, "3\n").await;
    bytes.extend(read_until(&mut socket, "\"rows_done\":1").await.into_bytes());
    server.master.succeed(job).await;
    timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.unwrap().unwrap();
    let answer = parse(&bytes);
    assert!(answer.complete);
    assert_eq!(answer.header("content-type"), Some("text/event-stream"));
    let ids: Vec<_> = answer.text().lines().filter_map(|line| line.strip_prefix("id: ")).collect();
    let last = ids.len();
    assert!(last >= 3, "{ids:?}");
    assert_eq!(ids, (1..last).map(|id| id.to_string()).chain([format!("{last}-final")]).collect::<Vec<_>>());
    let data = answer.text().lines().filter_map(|line| line.strip_prefix("data: "));
    let states: Vec<_> =
        data.map(|json| serde_json::from_str::<serde_json::Value>(json).unwrap()["state"].clone()).collect();
    assert_eq!(states, [vec!["running"; last - 1], vec!["succeeded"]].concat());
    assert_eq!(server.master.spy.open_watches(), 0);
}

#[tokio::test]
async fn events_resume_from_last_event_id() {
    let server = start(|_| {}).await;
    server.master.add_failed(&eval_spec(), Code::RowFailed).await;
    let answer = server.ask("GET", "/v1/jobs/1/events", &[("Last-Event-ID", "41")], "").await;
    assert!(answer.text().contains("id: 42-final"), "{answer:?}");
    let answer = server.ask("GET", "/v1/jobs/1/events", &[("Last-Event-ID", "42-final")], "").await;
    assert_eq!((answer.status, answer.body.len()), (204, 0));
}

#[tokio::test]
async fn idle_event_streams_send_keep_alive_comments() {
    let server = start(|config| config.protocol.keep_alive_interval = Duration::from_millis(20)).await;
    server.master.add_running(&eval_spec()).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/events", &[], "").as_bytes()).await.unwrap();
    read_until(&mut socket, "\n:\n\n").await;
}

#[tokio::test]
async fn client_disconnect_ends_its_subscription_to_job_events() {
    let server = start(|_| {}).await;
    server.master.add_running(&eval_spec()).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/events", &[], "").as_bytes()).await.unwrap();
    read_until(&mut socket, "\"running\"").await;
    assert_eq!(server.master.spy.open_watches(), 1);
    drop(socket);
    wait_until("the watch is dropped", || server.master.spy.open_watches() == 0).await;
}

#[tokio::test]
async fn result_media_type_follows_format() {
    let server = start(|_| {}).await;
    let mut spec = eval_spec();
    server.master.add_succeeded(&spec).await;
    spec.kind = serde_json::from_str(
        r#"{"sweep":{"formula":"x","name":"y","axes":[{"name":"x","values":{"int_range":{"start":0,"stop":9,"step":1}}}]}}"#,
    )
    .unwrap();
    for format in [RowFormat::Csv, RowFormat::Ndjson, RowFormat::Plain] {
        spec.format = format;
        server.master.add_succeeded(&spec).await;
    }
    spec.reductions = vec![Reduction::Sum];
    server.master.add_succeeded(&spec).await;
    for (job, media_type) in [
        (1, "application/x-ndjson"),
        (2, "text/csv; charset=utf-8"),
        (3, "application/x-ndjson"),
        (4, "text/plain; charset=utf-8"),
        (5, "application/json"),
    ] {
        let answer = server.get(&format!("/v1/jobs/{job}/results")).await;
        assert_eq!((answer.status, answer.header("content-type")), (200, Some(media_type)));
        assert_eq!((answer.body, answer.complete), (server.master.output(JobId(job)).await, true));
    }
}

#[tokio::test]
async fn failed_result_stream_does_not_look_complete() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "first\n").await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/results", &[], "").as_bytes()).await.unwrap();
    let mut bytes = read_until(&mut socket, "first\n").await.into_bytes();
    server.master.fail(job, Code::IntOverflow).await;
    let _ = timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.expect("the stream ends");
    let answer = parse(&bytes);
    assert_eq!(answer.status, 200);
    assert!(!answer.complete, "{answer:?}");
}

#[tokio::test]
async fn streams_interrupted_by_shutdown_do_not_look_complete() {
    let server = start(|_| {}).await;
    let running = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(running, "id: 1").await;
    let ended = server.master.add_running(&eval_spec()).await;
    server.master.emit(ended, "id: 1").await;
    server.master.succeed(ended).await;
    let mut sockets = Vec::new();
    // The second result stream is slow: it is still open when the server stops.
    let (more, rest) = tokio::sync::oneshot::channel();
    server.master.spy.alter_results(|chunks| chunks);
    server.master.spy.alter_results(|chunks| chunks.chain(stream::once(async { Ok(rest.await.unwrap()) })).boxed());
    for path in ["/v1/jobs/1/events", "/v1/events", "/live/jobs/1", "/v1/jobs/1/results", "/v1/jobs/2/results"] {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        socket.write_all(request("GET", path, &[], "").as_bytes()).await.unwrap();
        let read = read_until(&mut socket, "id: 1").await.into_bytes();
        sockets.push((path, socket, read));
    }
    server.stop.send(()).unwrap();
    let (path, mut last, mut whole) = sockets.pop().unwrap();
    for (path, mut socket, mut read) in sockets {
        let _ = timeout(DEADLINE, socket.read_to_end(&mut read)).await.expect("the stream ends");
        assert!(!parse(&read).complete, "{path}: {}", String::from_utf8_lossy(&read));
    }
    // The results of a finished job are streamed to their end.
    more.send(Bytes::from_static(b", all")).unwrap();
    timeout(DEADLINE, last.read_to_end(&mut whole)).await.unwrap().unwrap();
    let answer = parse(&whole);
    assert!(answer.complete && answer.text() == "id: 1, all", "{path}: {answer:?}");
}

#[tokio::test]
async fn results_that_fail_immediately_return_a_problem_document() {
    let server = start(|_| {}).await;
    server.master.add_running(&eval_spec()).await;
    let failure = || Err(error(ErrorKind::Evaluation, "int_overflow"));
    let soon = async move {
        tokio::task::yield_now().await;
        failure()
    };
    for chunks in [stream::iter([failure()]).boxed(), stream::once(soon).boxed()] {
        server.master.spy.alter_results(|_| chunks);
        let answer = server.get("/v1/jobs/1/results").await;
        assert_eq!((answer.status, answer.problem().as_str()), (422, "int_overflow"));
    }
}

#[tokio::test]
async fn results_endpoint_refuses_http_1_0() {
    let server = start(|_| {}).await;
    server.master.add_running(&eval_spec()).await;
    let old = request("GET", "/v1/jobs/1/results", &[], "").replace("HTTP/1.1", "HTTP/1.0");
    let answer = exchange(server.address, &old).await;
    assert_eq!((answer.status, answer.problem().as_str()), (505, "http_version"));
}

#[tokio::test]
async fn result_stream_applies_backpressure() {
    const CHUNK: usize = 64 << 10;
    const CHUNKS: usize = 1000;
    let server = start(|config| config.protocol.write_stall_timeout = Duration::from_millis(300)).await;
    server.master.add_running(&eval_spec()).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = taken.clone();
    let chunks = stream::repeat_with(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(Bytes::from(vec![b'x'; CHUNK]))
    });
    server.master.spy.alter_results(|_| chunks.take(CHUNKS).boxed());
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/results", &[], "").as_bytes()).await.unwrap();
    // Nothing is read until the server has given up, so only the bytes in the socket buffers arrive.
    wait_until("the stalled stream is dropped", || Arc::strong_count(&taken) == 1).await;
    assert!(taken.load(Ordering::Relaxed) < CHUNKS, "all was taken though nothing was read");
    let answer = read_answer(&mut socket).await;
    assert!(!answer.complete && answer.body.len() < CHUNK * CHUNKS);
}

#[tokio::test]
async fn plain_and_chunked_uploads_are_stored_intact() {
    let server = start(|_| {}).await;
    let answer = server.ask("PUT", "/v1/uploads", &[], "a,b\n1,2\n").await;
    assert_eq!((answer.status, &answer.json()["bytes"]), (200, &8.into()));
    assert_eq!(answer.json()["digest"], digest_of(b"a,b\n1,2\n"));
    let chunked = [("Transfer-Encoding", "chunked")];
    let answer = server.ask("PUT", "/v1/uploads", &chunked, "3\r\na,b\r\n5\r\n\n1,2\n\r\n0\r\n\r\n").await;
    assert_eq!(answer.json()["digest"], digest_of(b"a,b\n1,2\n"));
    assert_eq!(server.master.uploads(), [b"a,b\n1,2\n"]);
}

#[tokio::test]
async fn truncated_upload_is_not_stored() {
    let server = start(|_| {}).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    let half = request("PUT", "/v1/uploads", &[("Content-Length", "100")], "");
    socket.write_all((half + "a,b\n").as_bytes()).await.unwrap();
    socket.shutdown().await.unwrap();
    let mut rest = Vec::new();
    let _ = timeout(DEADLINE, socket.read_to_end(&mut rest)).await.expect("the server closes");
    assert!(rest.is_empty() || parse(&rest).status == 400, "{:?}", String::from_utf8_lossy(&rest));
    assert!(server.master.uploads().is_empty());
}
