//! Which responses are compressed.

use super::raw::{DEADLINE, request};
use super::start;
use flate2::write::GzDecoder;
use quipu_spec::job::{JobSpec, RowFormat};
use quipu_test_master::{eval_spec, eval_spec_with_rows};
use std::io::Write;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const GZIP: [(&str, &str); 1] = [("Accept-Encoding", "gzip")];

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut decoder = GzDecoder::new(Vec::new());
    decoder.write_all(bytes).unwrap();
    decoder.finish().unwrap()
}

fn spec(format: RowFormat) -> JobSpec {
    let kind = r#"{"sweep":{"formula":"math::sin(x)","name":"y","axes":[{"name":"x","values":{"int_range":{"start":0,"stop":4000,"step":1}}}]}}"#;
    JobSpec { format, ..JobSpec::new(serde_json::from_str(kind).unwrap()) }
}

#[tokio::test]
async fn text_is_compressed_if_the_client_accepts_compression() {
    let server = start(|_| ()).await;
    // Only the views of ended jobs are the same in two responses.
    for _ in 0..50 {
        server.master.add_cancelled(&eval_spec()).await;
    }
    let plain = server.get("/v1/jobs").await;
    assert_eq!(plain.header("content-encoding"), None);
    let answer = server.ask("GET", "/v1/jobs", &GZIP, "").await;
    assert_eq!((answer.status, answer.header("content-encoding")), (200, Some("gzip")));
    assert_eq!(gunzip(&answer.body), plain.body);
    assert!(answer.header("vary").is_some_and(|vary| vary.eq_ignore_ascii_case("accept-encoding")));
    let answer = server.ask("GET", "/v1/jobs", &[("Accept-Encoding", "gzip;q=0.5, zstd")], "").await;
    assert_eq!(answer.header("content-encoding"), Some("zstd"));
    assert_eq!(answer.body[..4], [0x28, 0xb5, 0x2f, 0xfd]);
    for (path, headers) in [("/v1/version", GZIP), ("/v1/jobs", [("Accept-Encoding", "br")])] {
        let answer = server.ask("GET", path, &headers, "").await;
        assert_eq!((answer.status, answer.header("content-encoding")), (200, None), "{path}");
    }
}

#[tokio::test]
async fn columnar_or_event_streams_stay_uncompressed() {
    let server = start(|_| ()).await;
    for format in [RowFormat::Arrow, RowFormat::Parquet] {
        let job = server.master.add_succeeded(&spec(format)).await;
        let output = server.master.output(job).await;
        assert!(output.len() >= 10_000, "{format:?}: {} bytes", output.len());
        let answer = server.ask("GET", &format!("/v1/jobs/{job}/results"), &GZIP, "").await;
        assert_eq!((answer.status, answer.header("content-encoding"), answer.body.len()), (200, None, output.len()));
    }
    let job = server.master.add_succeeded(&eval_spec()).await;
    let answer = server.ask("GET", &format!("/v1/jobs/{job}/events"), &GZIP, "").await;
    assert_eq!((answer.status, answer.header("content-encoding")), (200, None));
    assert!(answer.text().contains("succeeded"), "{answer:?}");
}

#[tokio::test]
async fn compressed_results_stream_incrementally() {
    let server = start(|_| ()).await;
    let job = server.master.add_running(&eval_spec_with_rows(4)).await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    let get = request("GET", &format!("/v1/jobs/{job}/results"), &GZIP, "");
    socket.write_all(get.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    let mut decoder = GzDecoder::new(Vec::new());
    let mut taken = None;
    for count in 1..=3 {
        server.master.emit(job, &format!("{count},chunk\n")).await;
        let wanted: String = (1..=count).map(|count| format!("{count},chunk\n")).collect();
        timeout(DEADLINE, async {
            while decoder.get_ref() != wanted.as_bytes() {
                assert!(socket.read_buf(&mut received).await.unwrap() > 0, "closed after {:?}", decoder.get_ref());
                let head = received.windows(4).position(|w| w == b"\r\n\r\n").map(|at| at + 4);
                let Some(head) = head else { continue };
                let at: &mut usize = taken.get_or_insert(head);
                // Decode only complete chunks.
                while let Some(end) = received[*at..].windows(2).position(|w| w == b"\r\n") {
                    let size = usize::from_str_radix(std::str::from_utf8(&received[*at..*at + end]).unwrap(), 16);
                    let (from, size) = (*at + end + 2, size.unwrap());
                    let Some(chunk) = received.get(from..from + size + 2) else { break };
                    decoder.write_all(&chunk[..size]).unwrap();
                    decoder.flush().unwrap();
                    *at = from + size + 2;
                }
            }
        })
        .await
        .expect("each chunk arrives before the next is produced");
    }
    let head = String::from_utf8_lossy(&received);
    assert!(head.contains("content-encoding: gzip"), "{head}");
}

#[tokio::test]
async fn response_is_uncompressed_when_all_compressors_are_busy() {
    let server = start(|_| ()).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "1,chunk\n").await;
    let get = request("GET", &format!("/v1/jobs/{job}/results"), &GZIP, "");
    let mut sockets = Vec::new();
    let is_compressed = loop {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        socket.write_all(get.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        timeout(DEADLINE, async {
            while !head.windows(4).any(|w| w == b"\r\n\r\n") {
                assert!(socket.read_buf(&mut head).await.unwrap() > 0);
            }
        })
        .await
        .unwrap();
        let is_compressed = String::from_utf8_lossy(&head).contains("content-encoding: gzip");
        sockets.push(socket);
        if !is_compressed || sockets.len() > 100 {
            break is_compressed;
        }
    };
    assert!(!is_compressed && sockets.len() > 1, "{}", sockets.len());
}

#[tokio::test]
async fn aborted_compressed_response_does_not_look_complete() {
    let server = start(|_| ()).await;
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, &"x".repeat(5_000)).await;
    server.master.spy.break_results_after(5_000);
    let answer = server.ask("GET", &format!("/v1/jobs/{job}/results"), &GZIP, "").await;
    assert_eq!((answer.status, answer.complete), (200, false));
}
