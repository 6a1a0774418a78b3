//! Fair shares of connections, streams and unauthenticated requests.

use super::access::record;
use super::raw::{DEADLINE, TOKEN, read_answer, request};
use super::{Server, start};
use quipu_master_access::tokens::TokenTable;
use quipu_master_store::record::TokenRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::access::AccessRole;
use quipu_spec::ids::{JobId, TokenId};
use quipu_test_master::eval_spec;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

/// Connects from a different address than the other test clients use.
async fn from_elsewhere(server: &Server) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((Ipv4Addr::new(127, 0, 0, 2), 0))).unwrap();
    timeout(DEADLINE, socket.connect(server.address)).await.expect("it is accepted").unwrap()
}

fn request_text(token: &str, path: &str) -> String {
    request("GET", path, &[("Authorization", &format!("Bearer {token}"))], "")
}

/// Opens a stream and waits for its head.
async fn open(mut socket: TcpStream, token: &str, path: &str) -> TcpStream {
    socket.write_all(request_text(token, path).as_bytes()).await.unwrap();
    let mut status = [0; 12];
    timeout(DEADLINE, socket.read_exact(&mut status)).await.unwrap().unwrap();
    assert_eq!(&status, b"HTTP/1.1 200", "{path}");
    socket
}

async fn is_closed(socket: &mut TcpStream) {
    let mut rest = Vec::new();
    // A reset also counts as closing.
    let _ = timeout(DEADLINE, socket.read_to_end(&mut rest)).await.expect("the server ends it");
}

fn tokens(records: Vec<TokenRecord>) -> Arc<TokenTable> {
    let records = records.into_iter().zip(1..).map(|(record, id)| (TokenId(id), record));
    Arc::new(TokenTable::new(records.collect(), 100, 10_000))
}

fn two_tenants() -> Arc<TokenTable> {
    tokens(["a", "b"].map(|name| record(&format!("qp_{name}"), AccessRole::Read, Some(name))).into())
}

#[tokio::test]
async fn one_address_cannot_exhaust_connections() {
    let server = start(|config| config.limits.connections_max = 8).await;
    let mut held = Vec::new();
    for _ in 0..50 {
        let mut socket = from_elsewhere(&server).await;
        socket.write_all(b"GET /v1/jobs HTTP/1.1\r\nHost: local").await.unwrap();
        held.push(socket);
        // The other address holds more connections, so one of its own is evicted for this request.
        assert_eq!(server.get("/v1/jobs").await.status, 200);
    }
    is_closed(&mut held[0]).await;
}

#[tokio::test]
async fn only_operators_exceed_connection_limit() {
    let server = start(|config| {
        config.limits.connections_max = 2;
        config.token_table = tokens(vec![record("qp_r", AccessRole::Read, None)]);
    })
    .await;
    server.master.add_running(&eval_spec()).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(open(from_elsewhere(&server).await, "qp_r", "/v1/jobs/1/events").await);
    }
    for _ in 0..300 {
        let refused = server.ask("GET", "/v1/jobs", &[("Authorization", "Bearer qp_r")], "").await;
        assert_eq!((refused.status, refused.problem().as_str()), (429, "too_many_connections"));
        assert_eq!((refused.header("retry-after"), refused.header("connection")), (Some("1"), Some("close")));
    }
    assert_eq!(server.ask("GET", "/healthz", &[("NoToken", "")], "").await.status, 200);
    assert_eq!(server.get("/v1/jobs").await.status, 200, "an operator's token");
    drop(held);
    let freed =
        async { while server.ask("GET", "/v1/jobs", &[("Authorization", "Bearer qp_r")], "").await.status != 200 {} };
    timeout(DEADLINE, freed).await.expect("a connection permit is free");
}

#[tokio::test]
async fn tenants_get_fair_shares_of_streams() {
    let server = start(|config| {
        config.limits.event_streams_max = 4;
        config.limits.watchers_max = 4;
        config.token_table = two_tenants();
    })
    .await;
    for namespace in ["a", "b"] {
        let mut spec = eval_spec();
        spec.queue.namespace = namespace.parse().unwrap();
        server.master.add_running(&spec).await;
    }
    for (path_a, path_b, code) in [
        ("/v1/jobs/1/events", "/v1/jobs/2/events", "too_many_streams"),
        ("/v1/events", "/live/overview", "too_many_watchers"),
    ] {
        let connect = async || TcpStream::connect(server.address).await.unwrap();
        let mut many = Vec::new();
        for _ in 0..4 {
            many.push(open(connect().await, "qp_a", path_a).await);
        }
        let more = server.ask("GET", path_a, &[("Authorization", "Bearer qp_a")], "").await;
        assert_eq!((more.status, more.problem().as_str()), (429, code), "the largest holder is refused");
        let _two = [open(connect().await, "qp_b", path_b).await, open(connect().await, "qp_b", path_b).await];
        is_closed(&mut many[0]).await;
        is_closed(&mut many[1]).await;
        let third = server.ask("GET", path_b, &[("Authorization", "Bearer qp_b")], "").await;
        assert_eq!(third.status, 429, "both tenants hold equal shares");
        // An operator gets a permit regardless of what others hold.
        let _operator = open(connect().await, TOKEN, path_b).await;
    }
    // Result streams have separate permits.
    server.master.succeed(JobId(2)).await;
    let results = server.ask("GET", "/v1/jobs/2/results", &[("Authorization", "Bearer qp_b")], "").await;
    assert_eq!(results.status, 200);
}

#[tokio::test]
async fn streams_end_when_their_token_expires() {
    let server = start(|config| {
        let mut record = record("qp_brief", AccessRole::Read, None);
        record.expires_at_ms = Some(unix_ms() + 4_000);
        config.token_table = tokens(vec![record]);
    })
    .await;
    server.master.add_running(&eval_spec()).await;
    let mut streams = Vec::new();
    for path in ["/v1/jobs/1/events", "/v1/events", "/live/overview", "/v1/jobs/1/results"] {
        let socket = TcpStream::connect(server.address).await.unwrap();
        streams.push(open(socket, "qp_brief", path).await);
    }
    for stream in &mut streams {
        is_closed(stream).await;
    }
}

#[tokio::test]
async fn stalled_anonymous_bodies_do_not_block_login() {
    let server = start(|config| {
        config.limits.anonymous_requests_max = 2;
        config.limits.requests_in_flight_max = 1;
        config.limits.operator_requests_max = 0;
    })
    .await;
    let form = [("Content-Type", "application/x-www-form-urlencoded"), ("Content-Length", "60"), ("NoToken", "")];
    let half = request("POST", "/login", &form, "") + "token=";
    let mut held = Vec::new();
    for _ in 0..20 {
        let mut socket = from_elsewhere(&server).await;
        socket.write_all(half.as_bytes()).await.unwrap();
        held.push(socket);
    }
    assert_eq!(read_answer(&mut held[0]).await.status, 429, "the oldest request is evicted");
    assert_eq!(server.get("/v1/jobs").await.status, 200, "they are not among the requests in flight");
    let body = format!("token={TOKEN}");
    assert_eq!(server.ask("POST", "/login", &[form[0], form[2]], &body).await.status, 303);
}

#[tokio::test]
async fn bodies_of_anonymous_requests_are_limited() {
    let server = start(|config| config.limits.anonymous_body_ms = 200).await;
    let form = [("Content-Type", "application/x-www-form-urlencoded"), ("NoToken", "")];
    let large = server.ask("POST", "/login", &form, &format!("token={}", "x".repeat(600))).await;
    assert_eq!((large.status, large.problem().as_str()), (413, "request_too_large"));
    let headers = [form[0], form[1], ("Content-Length", "500")];
    let socket = TcpStream::connect(server.address).await.unwrap();
    let (mut read, mut write) = socket.into_split();
    write.write_all(request("POST", "/login", &headers, "").as_bytes()).await.unwrap();
    // An occasional byte would defeat a timeout that restarts with each one.
    let trickle = tokio::spawn(async move {
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        for _ in 0..499 {
            tick.tick().await;
            if write.write_all(b"x").await.is_err() {
                break;
            }
        }
        write
    });
    let mut status = [0; 12];
    timeout(DEADLINE, read.read_exact(&mut status)).await.expect("an answer").unwrap();
    assert_eq!(&status, b"HTTP/1.1 408");
    drop(read);
    timeout(DEADLINE, trickle).await.expect("it ends").unwrap();
}

#[tokio::test]
async fn logins_are_rate_limited() {
    let server = start(|config| config.limits.logins_per_minute_max = 3).await;
    let form = [("Content-Type", "application/x-www-form-urlencoded"), ("NoToken", "")];
    let body = format!("token={TOKEN}");
    for _ in 0..3 {
        assert_eq!(server.ask("POST", "/login", &form, &body).await.status, 303);
    }
    let refused = server.ask("POST", "/login", &form, &body).await;
    assert_eq!((refused.status, refused.problem().as_str()), (429, "too_many_logins"));
    assert!(refused.header("retry-after").is_some());
}
