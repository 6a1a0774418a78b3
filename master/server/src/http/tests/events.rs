//! The stream of cluster events, and the details of jobs and nodes.

use super::raw::{read_until, request};
use super::start;
use quipu_api::service::{ErrorKind, StatusService};
use quipu_test_master::{error, eval_spec, eval_spec_with_rows};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

async fn watch(address: SocketAddr, path: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(request("GET", path, &[("Accept", "text/event-stream")], "").as_bytes()).await.unwrap();
    socket
}

#[tokio::test]
async fn event_stream_clients_share_one_cluster_snapshot() {
    const WATCHERS: usize = 40;
    let server = start(|config| config.protocol.keep_alive_interval = Duration::from_millis(50)).await;
    let mut sockets = Vec::new();
    for _ in 0..WATCHERS {
        sockets.push(watch(server.address, "/v1/events").await);
    }
    for socket in &mut sockets {
        let text = read_until(socket, "\"jobs_running\":0").await;
        assert!(text.contains("text/event-stream") && text.contains("\ndata: {\"nodes\":["), "{text}");
    }
    let polls = server.master.spy.calls().cluster_reads;
    assert!(polls < WATCHERS / 2, "{polls} snapshots for {WATCHERS} watchers");
    // Nothing has changed, so only keep-alive comments arrive.
    let quiet = read_until(&mut sockets[0], ":\n\n").await;
    assert!(!quiet.contains("data:"), "{quiet}");
    let job = server.master.add_running(&eval_spec_with_rows(2)).await;
    server.master.emit(job, "3\n").await;
    for socket in &mut sockets {
        read_until(socket, "\"rows_done\":1").await;
    }
    drop(sockets);
    // A new watcher gets the snapshot too, whether or not the feed stopped in between.
    let mut again = watch(server.address, "/v1/events").await;
    read_until(&mut again, "\"rows_done\":1").await;
}

#[tokio::test]
async fn number_of_cluster_event_streams_is_limited() {
    let server = start(|config| config.limits.watchers_max = 1).await;
    let mut first = watch(server.address, "/v1/events").await;
    read_until(&mut first, "data: ").await;
    let answer = server.get("/live/overview").await;
    assert_eq!((answer.status, answer.problem()), (429, "too_many_watchers".to_owned()));
    assert!(answer.header("retry-after").is_some());
}

#[tokio::test]
async fn dashboard_gets_snapshots_as_html() {
    let server = start(|_| {}).await;
    server.master.add_running(&eval_spec()).await;
    let mut socket = watch(server.address, "/live/overview").await;
    let text = read_until(&mut socket, "\n\n").await;
    let text = if text.contains("data: ") { text } else { read_until(&mut socket, "\n\n").await };
    assert!(text.contains("\"running\":\"") && text.contains("node-worker-1"), "{text}");
}

#[tokio::test]
async fn detail_endpoints_describe_running_job() {
    let server = start(|_| {}).await;
    let job = server.master.add_running(&eval_spec()).await;
    let attempt = server.master.service.job_attempts(job).await.unwrap().attempts[0].attempt;
    let detail = server.get("/v1/jobs/1/detail").await;
    assert_eq!(detail.json()["spec"]["kind"]["eval"]["formulas"][0], "1+2");
    assert_eq!(server.get("/v1/jobs/1/shards").await.json()["cells"], serde_json::json!([{ "leased": 1 }]));
    let attempts = server.get("/v1/jobs/1/attempts").await.json();
    assert_eq!((&attempts["total"], &attempts["attempts"][0]["outcome"]), (&1.into(), &"running".into()));
    let on_node = server.get("/v1/nodes/worker-1/attempts").await.json();
    assert_eq!(
        (&on_node["attempts"][0]["job"], &on_node["attempts"][0]["attempt"]["attempt"]),
        (&1.into(), &attempt.0.into())
    );
    for path in ["/v1/jobs/9/detail", "/v1/jobs/9/shards", "/v1/jobs/9/attempts"] {
        assert_eq!(server.get(path).await.status, 404, "{path}");
    }
    assert_eq!(server.get("/v1/nodes/INVALID/attempts").await.problem(), "bad_node_id");
    server.master.spy.set_error(Some(error(ErrorKind::Busy, "starting")));
    assert_eq!(server.get("/v1/cluster").await.status, 429);
}
