//! Followers relay requests to the leader.

use super::raw::{Answer, DEADLINE, TOKEN, parse, read_answer, read_until, request, wait_until};
use super::{HttpConfig, Server, start};
use crate::http::grpc::proto::quipu_client::QuipuClient;
use crate::http::grpc::proto::{Formulas, GetJobRequest, ResultsRequest, SubmitRequest, submit_request};
use crate::http::{MasterPeers, PROTOCOL};
use quipu_master_access::audit::AuditLog;
use quipu_master_cluster::leadership::{Lead, Leader, Leadership};
use quipu_master_store::Opened;
use quipu_master_store::command::Command;
use quipu_master_store::testing::new_job;
use quipu_net::link::PeerChannel;
use quipu_net::trust::{ClusterSecret, NodeTrust, Pki, node_name};
use quipu_spec::ids::{JobId, NodeId, Role};
use quipu_test_master::{eval_spec, eval_spec_with_rows};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use uuid::Uuid;

/// A master, and the sender that sets its view of the leadership.
struct Master {
    server: Server,
    lead: watch::Sender<Lead>,
}

impl Master {
    async fn start(secret: &ClusterSecret, lead: Lead, configure: impl FnOnce(&mut HttpConfig)) -> Self {
        let name = node_name(Role::Master, &NodeId::random(Role::Master), Uuid::new_v4());
        let trust = NodeTrust::new(secret, "relay", name, &Pki::Derived, SystemTime::now()).unwrap();
        let channel = PeerChannel::new(Arc::new(trust), PROTOCOL).unwrap();
        let (lead, leads) = watch::channel(lead);
        let server = start(|config| {
            config.peers = Some(MasterPeers {
                leadership: Leadership::following(leads),
                replica: watch::channel(quipu_master_cluster::leadership::ReplicaState::Current).1,
                channel,
                time_limit: std::time::Duration::ZERO,
            });
            configure(config);
        })
        .await;
        Self { server, lead }
    }
}

fn at(http: SocketAddr) -> Lead {
    Lead::Elsewhere(Leader { node_id: NodeId::try_from("elsewhere".to_owned()).unwrap(), http, rpc: None })
}

/// Starts a leader and a follower.
async fn pair(at_leader: impl FnOnce(&mut HttpConfig), at_follower: impl FnOnce(&mut HttpConfig)) -> (Master, Master) {
    let secret = ClusterSecret::generate().unwrap();
    let leader = Master::start(&secret, Lead::Here { term: 1 }, at_leader).await;
    let follower = Master::start(&secret, at(leader.server.address), at_follower).await;
    (leader, follower)
}

async fn open(server: &Server, path: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request("GET", path, &[], "").as_bytes()).await.unwrap();
    socket
}

fn spec() -> String {
    serde_json::to_string(&eval_spec()).unwrap()
}

#[tokio::test]
async fn follower_relays_requests_to_leader() {
    let (leader, follower) = pair(|_| {}, |_| {}).await;
    let json = [("Content-Type", "application/json"), ("Idempotency-Key", "k1")];
    let made = follower.server.ask("POST", "/v1/jobs", &json, &spec()).await;
    assert_eq!((made.status, made.header("location"), made.complete), (202, Some("/v1/jobs/1"), true), "{made:?}");
    assert_eq!(made.header("quipu-leader"), Some(format!("http://{}", leader.server.address).as_str()));
    let submitted = leader.server.master.spy.calls().submissions[0].clone();
    assert_eq!(submitted.idempotency_key.as_deref(), Some("k1"));
    assert!(follower.server.master.spy.calls().submissions.is_empty());
    assert_eq!(follower.server.get("/v1/jobs/1").await.json()["id"], 1);
    assert_eq!(follower.server.get("/v1/jobs/9").await.problem(), "unknown_job");
    assert_eq!(follower.server.get("/v1/nowhere").await.problem(), "no_such_route");

    let table = "a\n".repeat(1 << 20);
    let taken = follower.server.ask("PUT", "/v1/uploads", &[], &table).await;
    assert_eq!(taken.json()["bytes"], table.len());
    assert_eq!(leader.server.master.uploads()[0].len(), table.len());

    let page = follower.server.ask("GET", "/jobs/1", &[("Accept", "text/html")], "").await;
    assert!(page.status == 200 && page.text().contains("<html"), "{page:?}");
}

#[tokio::test]
async fn streams_are_relayed_until_client_leaves() {
    let (leader, follower) = pair(|_| {}, |_| {}).await;
    let job = leader.server.master.add_running(&eval_spec_with_rows(2)).await;
    let mut events = open(&follower.server, "/v1/jobs/1/events").await;
    read_until(&mut events, "\"rows_done\":0").await;
    leader.server.master.emit(job, "first").await;
    read_until(&mut events, "\"rows_done\":1").await;
    assert_eq!(leader.server.master.spy.open_watches(), 1);
    drop(events);
    wait_until("the leader drops the watch", || leader.server.master.spy.open_watches() == 0).await;

    let mut results = open(&follower.server, "/v1/jobs/1/results").await;
    read_until(&mut results, "first").await;
    let mut old = TcpStream::connect(follower.server.address).await.unwrap();
    old.write_all(request("GET", "/v1/jobs/1/results", &[], "").replace("HTTP/1.1", "HTTP/1.0").as_bytes())
        .await
        .unwrap();
    assert_eq!(read_answer(&mut old).await.problem(), "http_version");
}

#[tokio::test]
async fn grpc_calls_are_relayed_with_trailers() {
    let (leader, follower) = pair(|_| {}, |_| {}).await;
    let mut client = QuipuClient::connect(format!("http://{}", follower.server.address)).await.unwrap();
    fn ours<T>(message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let token = MetadataValue::try_from(format!("Bearer {TOKEN}")).unwrap();
        request.metadata_mut().insert("authorization", token);
        request
    }
    let job = Some(submit_request::Job::Formulas(Formulas { formulas: vec!["1+2".into()] }));
    client.submit(ours(SubmitRequest { job, idempotency_key: String::new() })).await.unwrap();
    assert_eq!(leader.server.master.jobs().await.len(), 1);
    let unknown = client.get_job(ours(GetJobRequest { id: 9, with_warnings: false })).await.unwrap_err();
    assert_eq!(unknown.code(), tonic::Code::NotFound, "{unknown:?}");
    leader.server.master.emit(JobId(1), "ab").await;
    let mut results = client.results(ours(ResultsRequest { id: 1, ..Default::default() })).await.unwrap().into_inner();
    let mut all = Vec::new();
    while let Some(chunk) = results.message().await.unwrap() {
        all.extend_from_slice(&chunk.data);
    }
    assert_eq!(all, b"ab");
    follower.lead.send_replace(Lead::Unknown);
    let refused = client.get_job(ours(GetJobRequest { id: 1, with_warnings: false })).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused:?}");
}

#[tokio::test]
async fn leaderless_master_serves_only_local_routes() {
    let (_leader, follower) = pair(|_| {}, |_| {}).await;
    assert_eq!(follower.server.get("/readyz").await.status, 200);
    follower.lead.send_replace(Lead::Unknown);
    let refused = follower.server.submit(&spec()).await;
    assert_eq!(
        (refused.status, refused.problem().as_str(), refused.header("retry-after")),
        (503, "no_leader", Some("1"))
    );
    let page = follower.server.ask("GET", "/jobs", &[("Accept", "text/html")], "").await;
    assert_eq!((page.status, page.header("refresh")), (503, Some("1")));
    assert!(page.text().contains("There is no leader"), "{page:?}");
    assert_eq!(follower.server.get("/readyz").await.problem(), "not_ready");
    for path in ["/healthz", "/v1/version", "/v1/functions", "/metrics", "/docs", "/openapi.json"] {
        assert_eq!(follower.server.get(path).await.status, 200, "{path}");
    }
    let json = [("Content-Type", "application/json")];
    for path in ["/v1/eval", "/v1/check"] {
        let answer = follower.server.ask("POST", path, &json, r#"{"formula":"1+2"}"#).await;
        assert_eq!((answer.status, answer.header("quipu-leader")), (200, None), "{path}: {answer:?}");
    }
}

#[tokio::test]
async fn stale_read_reports_the_last_applied_log_index() {
    let store = Arc::new(Opened::in_memory().start(Arc::new(|_| {})).unwrap());
    store
        .decide(vec![Command::Submit(Box::new(new_job(None))), Command::Submit(Box::new(new_job(None)))])
        .await
        .unwrap();
    let (leader, follower) = pair(|_| {}, |config| config.store = Some(store)).await;
    leader.server.master.add_running(&eval_spec()).await;
    let count = |answer: &Answer| answer.json()["jobs"].as_array().unwrap().len();
    let live = follower.server.get("/v1/jobs?limit=5").await;
    assert_eq!((count(&live), live.header("quipu-applied")), (1, None));
    let stale = follower.server.get("/v1/jobs?stale=1&limit=5").await;
    assert_eq!((count(&stale), stale.header("quipu-applied")), (0, Some("2")));
    // The leader and a standalone master accept `stale=1` too.
    assert_eq!(count(&leader.server.get("/v1/jobs?stale=1").await), 1);
    assert_eq!(start(|_| {}).await.get("/v1/jobs?stale=1").await.status, 200);
    assert_eq!(follower.server.get("/v1/jobs?stale=yes").await.problem(), "bad_query");
}

#[tokio::test]
async fn leader_audits_a_relayed_request_with_the_client_address() {
    let dir = tempfile::tempdir().unwrap();
    let logs = ["leader", "follower"].map(|name| dir.path().join(name));
    let [at_leader, at_follower] = logs.each_ref().map(|path| AuditLog::open(path, 1 << 20).unwrap());
    let (leader, follower) =
        pair(|config| config.audit = Some(at_leader), |config| config.audit = Some(at_follower)).await;
    let forged = [
        ("Content-Type", "application/json"),
        ("Forwarded", "for=192.0.2.7"),
        ("X-Forwarded-For", "192.0.2.8"),
        ("Quipu-Hops", "99"),
    ];
    for server in [&follower.server, &leader.server] {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from((Ipv4Addr::new(127, 0, 0, 2), 0))).unwrap();
        let mut socket = socket.connect(server.address).await.unwrap();
        socket.write_all(request("POST", "/v1/jobs", &forged, &spec()).as_bytes()).await.unwrap();
        assert_eq!(read_answer(&mut socket).await.status, 202);
    }
    let read = |log: &std::path::Path| std::fs::read_to_string(log).unwrap();
    wait_until("both are audited", || read(&logs[0]).lines().count() == 2).await;
    let audited = read(&logs[0]);
    assert!(audited.lines().all(|line| line.contains("127.0.0.2")) && !audited.contains("192.0.2."), "{audited}");
    assert_eq!(read(&logs[1]), "", "one line for one request");
}

#[tokio::test]
async fn request_relayed_in_a_loop_fails_with_a_no_leader_error() {
    let secret = ClusterSecret::generate().unwrap();
    let one = Master::start(&secret, Lead::Unknown, |_| {}).await;
    let other = Master::start(&secret, at(one.server.address), |_| {}).await;
    one.lead.send_replace(at(other.server.address));
    assert_eq!(one.server.get("/v1/jobs").await.problem(), "no_leader");
    // The supposed leader is the master itself, and then an address without a listener.
    one.lead.send_replace(at(one.server.address));
    assert_eq!(one.server.get("/v1/jobs").await.problem(), "no_leader");
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    one.lead.send_replace(at(closed.local_addr().unwrap()));
    assert_eq!(one.server.submit(&spec()).await.problem(), "no_leader");
}

#[tokio::test]
async fn leadership_loss_aborts_open_requests() {
    let (leader, follower) = pair(|_| {}, |_| {}).await;
    leader.server.master.add_running(&eval_spec()).await;
    let mut streams = Vec::new();
    for server in [&follower.server, &leader.server] {
        let mut socket = open(server, "/v1/jobs/1/events").await;
        let begun = read_until(&mut socket, "\"running\"").await;
        streams.push((socket, begun.into_bytes()));
    }
    leader.server.master.spy.hold_submissions(true);
    let submission = tokio::spawn({
        let address = follower.server.address;
        async move {
            let json = [("Content-Type", "application/json")];
            super::exchange(address, &request("POST", "/v1/jobs", &json, &spec())).await
        }
    });
    wait_until("the leader has the job", || leader.server.master.spy.calls().submissions.len() == 1).await;
    for master in [&leader, &follower] {
        master.lead.send_replace(Lead::Unknown);
    }
    // The submission may or may not have taken effect.
    let undecided = timeout(DEADLINE, submission).await.unwrap().unwrap();
    assert_eq!((undecided.status, undecided.problem().as_str()), (503, "undecided"));
    for (mut socket, mut bytes) in streams {
        let _ = timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.expect("an end");
        assert!(!parse(&bytes).complete, "a truncated response never looks complete");
    }
}

#[tokio::test]
async fn token_known_only_to_leader_is_accepted() {
    let (_leader, follower) =
        pair(|config| config.tokens = Arc::new(|token| token == TOKEN || token == "newer"), |_| {}).await;
    let ask = async |token: &str, method: &str, path: &str, body: &str| {
        let bearer = format!("Bearer {token}");
        let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
        follower.server.ask(method, path, &headers, body).await
    };
    assert_eq!(ask("newer", "GET", "/v1/jobs", "").await.status, 200);
    let evaluated = ask("newer", "POST", "/v1/eval", r#"{"formula":"1+2"}"#).await;
    assert!(evaluated.status == 200 && evaluated.header("quipu-leader").is_some(), "{evaluated:?}");
    assert_eq!(ask("wrong", "GET", "/v1/jobs", "").await.problem(), "wrong_token");
    assert_eq!(follower.server.ask("GET", "/v1/jobs", &[("NoToken", "")], "").await.problem(), "no_token");
}

#[tokio::test]
async fn concurrent_relays_are_limited() {
    let (leader, follower) = pair(|_| {}, |config| config.limits.passed_on_max = 1).await;
    leader.server.master.add_running(&eval_spec()).await;
    let mut events = open(&follower.server, "/v1/jobs/1/events").await;
    read_until(&mut events, "\"running\"").await;
    let refused = follower.server.get("/v1/jobs").await;
    assert_eq!((refused.problem().as_str(), refused.header("retry-after")), ("too_many_requests", Some("1")));
    assert!(refused.text().contains("limits.passed_on_max"), "{refused:?}");
    drop(events);
    let freed = async { while follower.server.get("/v1/jobs").await.status != 200 {} };
    timeout(DEADLINE, freed).await.expect("the permit is released");
}
