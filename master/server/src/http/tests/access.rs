//! Authorization: roles, namespaces, rate limits, sessions, and the audit log.

use super::docs::concrete;
use super::raw::{Answer, DEADLINE, TOKEN};
use super::{Server, start, start_on};
use crate::http::endpoints;
use crate::http::routing::Endpoints;
use crate::http::server::state_of;
use crate::http::{HttpConfig, guarded};
use crate::web::endpoint::{Access, BodyLimit};
use axum::Router;
use axum::body::Body;
use axum::http::Method;
use axum::routing::any;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use quipu_api::service::{ErrorKind, JobState, ServiceError};
use quipu_master_access::audit::AuditLog;
use quipu_master_access::sessions::{Credential, Sessions};
use quipu_master_access::tokens::TokenTable;
use quipu_master_store::Opened;
use quipu_master_store::record::TokenRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::trust::SessionKeys;
use quipu_node::config::LimitsConfig;
use quipu_node::live::Live;
use quipu_spec::access::AccessRole;
use quipu_spec::ids::{JobId, TokenId};
use quipu_test_master::{JobLog, TestMaster, eval_spec};
use std::sync::Arc;
use std::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) fn record(text: &str, role: AccessRole, namespace: Option<&str>) -> TokenRecord {
    TokenRecord {
        name: text.trim_start_matches("qp_").into(),
        role,
        namespace: namespace.map(|name| name.parse().unwrap()),
        digest: *blake3::hash(text.as_bytes()).as_bytes(),
        created_at_ms: 1,
        expires_at_ms: None,
        requests_per_s: None,
    }
}

fn token_table(records: Vec<TokenRecord>) -> Arc<TokenTable> {
    let records = records.into_iter().zip(1..).map(|(record, id)| (TokenId(id), record)).collect();
    Arc::new(TokenTable::new(records, 100, 10_000))
}

async fn start_with(records: Vec<TokenRecord>) -> Server {
    start(|config| config.token_table = token_table(records)).await
}

impl Server {
    async fn with(&self, token: &str, method: &str, path: &str, body: &str) -> Answer {
        let bearer = format!("Bearer {token}");
        let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
        self.ask(method, path, &headers, body).await
    }
}

/// Returns the access that an endpoint must declare, by an independent rule: reading needs `read`, writing `submit`,
/// and cluster-wide operations `operate`.
fn expected_access(method: &Method, path: &str) -> Access {
    let reads = *method == Method::GET;
    match path {
        "/healthz" | "/readyz" | "/grpc.health.v1.Health/Check" => Access::Probe,
        "/login" => Access::Anonymous,
        // These change nothing, or only the caller's own session.
        "/v1/check" | "/logout" => Access::READ,
        _ if path.starts_with("/grpc.") => Access::READ,
        "/quipu.v1.Quipu/GetJob" | "/quipu.v1.Quipu/Watch" | "/quipu.v1.Quipu/Results" | "/quipu.v1.Quipu/Check" => {
            Access::READ
        }
        _ if path.starts_with("/v1/queue:") => Access::OPERATE,
        _ if path.starts_with("/v1/tokens") || path == "/v1/join-tokens" => Access::OPERATE,
        "/admin/tokens" | "/admin/audit" | "/admin/config" => Access::OPERATE,
        _ if path.starts_with("/debug/") => Access::OPERATE,
        "/v1/backup" => Access::OPERATE,
        // A namespace may have its own operator.
        _ if path.starts_with("/v1/library") && !reads => Access::OperateNamespace,
        _ if path.starts_with("/v1/nodes/") && !reads => Access::OPERATE,
        _ if path.starts_with("/v1/masters/") && !reads => Access::OPERATE,
        _ if reads => Access::READ,
        _ => Access::SUBMIT,
    }
}

#[test]
fn endpoint_declarations_follow_access_rules() {
    let endpoints = Endpoints::new(endpoints::all());
    assert!(endpoints.iter().count() > 50);
    for endpoint in endpoints.iter() {
        let (method, path) = (&endpoint.method, endpoint.path.as_str());
        assert_eq!(endpoint.access, expected_access(method, path), "{method} {path}");
        let changes_nothing = *method == Method::GET
            || path.starts_with("/grpc.")
            || endpoint.access == Access::READ && endpoint.handler.is_none()
            || ["/v1/eval", "/v1/check", "/quipu.v1.Quipu/Evaluate", "/quipu.v1.Quipu/Eval"].contains(&path);
        assert_eq!(endpoint.is_audited, !changes_nothing, "{method} {path}");
        let has_body = endpoint.entry.as_ref().is_some_and(|entry| entry.has_body()) || endpoint.handler.is_none();
        assert_eq!(endpoint.body_limit != BodyLimit::None, has_body, "{method} {path}");
    }
}

#[tokio::test]
async fn token_may_call_only_the_endpoints_that_its_role_allows() {
    let tokens = [("qp_r", AccessRole::Read), ("qp_s", AccessRole::Submit), ("qp_o", AccessRole::Operate)];
    let server = start_with(tokens.iter().map(|(text, role)| record(text, *role, None)).collect()).await;
    server.master.add_succeeded(&eval_spec()).await;
    let endpoints = Endpoints::new(endpoints::all());
    let mut asked = 0;
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.handler.is_some()) {
        let least = match endpoint.access {
            Access::Role(least) => least,
            Access::OperateNamespace => AccessRole::Operate,
            Access::Probe | Access::Anonymous => continue,
        };
        let method = endpoint.method.as_str();
        let path: Vec<String> = endpoint.path.split('/').map(concrete).collect();
        let path = path.join("/");
        let anonymous = server.ask(method, &path, &[("Authorization", "Bearer qp_x")], "").await;
        assert_eq!((anonymous.status, anonymous.problem().as_str()), (401, "wrong_token"), "{method} {path}");
        for (token, role) in tokens {
            // These requests never end, or take at least a second. Other tests cover their success.
            let is_long = path.starts_with("/live/") || path == "/v1/events" || path.ends_with("/profile");
            if is_long && role >= least {
                continue;
            }
            let answer = server.with(token, method, &path, "").await;
            let refused = answer.status == 403;
            assert_eq!(refused, role < least, "{method} {path} with {role}: {answer:?}");
            assert!(answer.status != 401 && (!refused || answer.problem() == "role"), "{method} {path}: {answer:?}");
        }
        asked += 1;
    }
    assert!(asked > 40, "{asked}");
}

#[tokio::test]
async fn undeclared_routes_are_refused() {
    let config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|token| token == TOKEN));
    let state = state_of(config, TestMaster::start().await.spy, false, CancellationToken::new()).unwrap();
    let routes = Router::new().route("/v1/secrets", any(async || "a secret")).route("/healthz", any(async || "well"));
    let router = TowerToHyperService::new(guarded(routes, &state.api));
    for (method, path, token, status) in [
        ("GET", "/v1/secrets", TOKEN, 404),
        ("POST", "/v1/secrets", TOKEN, 404),
        ("GET", "/v1/secrets", "qp_x", 401),
        ("GET", "/healthz", "qp_x", 200),
        ("POST", "/healthz", TOKEN, 405),
    ] {
        let request = axum::http::Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "localhost")
            .header("Authorization", format!("Bearer {token}"));
        let answer = router.call(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(answer.status().as_u16(), status, "{method} {path} with {token}");
    }
}

#[tokio::test]
async fn scoped_token_is_confined_to_its_namespace() {
    let records = ["a", "b"].map(|name| record(&format!("qp_{name}"), AccessRole::Operate, Some(name)));
    let server = start_with(records.into()).await;
    let body = serde_json::to_string(&eval_spec()).unwrap();
    let made = server.with("qp_a", "POST", "/v1/jobs", &body).await;
    assert_eq!((made.status, &made.json()["namespace"]), (202, &"a".into()));
    server.master.until(JobId(1), JobState::Running).await;
    let mut spec = eval_spec();
    spec.queue.namespace = "b".parse().unwrap();
    let named = serde_json::to_string(&spec).unwrap();
    let refused = server.with("qp_a", "POST", "/v1/jobs", &named).await;
    assert_eq!((refused.status, refused.problem().as_str()), (403, "other_namespace"));
    for (method, path) in [
        ("GET", "/v1/jobs/1"),
        ("GET", "/v1/jobs/1/explain"),
        ("GET", "/v1/jobs/1/events"),
        ("GET", "/v1/jobs/1/results"),
        ("POST", "/v1/jobs/1:cancel"),
        ("POST", "/v1/jobs/1:retry"),
        ("DELETE", "/v1/jobs/1"),
    ] {
        let other = server.with("qp_b", method, path, "").await;
        assert_eq!((other.status, other.problem().as_str()), (404, "unknown_job"), "{method} {path}");
    }
    assert_eq!(server.with("qp_a", "GET", "/v1/jobs/1", "").await.status, 200);
    assert_eq!(server.with(TOKEN, "GET", "/v1/jobs/1", "").await.status, 200);
    for path in ["/v1/jobs?namespace=a", "/v1/jobs:count?namespace=a"] {
        let asked = server.with("qp_b", "GET", path, "").await;
        assert_eq!((asked.status, asked.problem().as_str()), (403, "other_namespace"));
    }
    for (action, body, status, code) in [
        ("cancel", r#"{"jobs":"all","namespace":"a"}"#, 403, "other_namespace"),
        ("cancel", r#"{"jobs":"3-1"}"#, 400, "bad_field"),
        ("forget", r#"{"jobs":"all","state":"failed"}"#, 400, "bad_field"),
        ("forget", &format!(r#"{{"jobs":"{}1"}}"#, "1,".repeat(140_000)), 413, "request_too_large"),
    ] {
        let refused = server.with("qp_b", "POST", &format!("/v1/jobs:{action}"), body).await;
        assert_eq!((refused.status, refused.problem().as_str()), (status, code), "{action} {body:.80}");
    }
    let cancelled = server.with("qp_b", "POST", "/v1/jobs:cancel", r#"{"jobs":"all"}"#).await;
    assert_eq!((cancelled.status, &cancelled.json()["selected"]), (200, &0.into()));
    for (token, running) in [("qp_a", 1), ("qp_b", 0), (TOKEN, 1)] {
        let counted = server.with(token, "GET", "/v1/jobs:count", "").await.json();
        assert_eq!(counted["total"]["running"], running, "{counted}");
        let view = server.with(token, "GET", "/v1/cluster", "").await.json();
        assert_eq!(view["jobs_running"], running, "{view}");
    }
    // A batch fails line by line.
    let line = |spec| format!("{}\n", serde_json::json!({ "spec": spec }));
    let lines = line(serde_json::to_value(eval_spec()).unwrap()) + &line(serde_json::to_value(&spec).unwrap());
    let headers = [("Authorization", "Bearer qp_a"), ("Content-Type", "application/x-ndjson")];
    let batch = server.ask("POST", "/v1/jobs:batch", &headers, &lines).await;
    let answers: Vec<serde_json::Value> = batch.text().lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    assert!(answers[0]["job"].is_u64(), "{answers:?}");
    assert_eq!(answers[1]["error"]["code"], "other_namespace");
    // A token that is scoped to a namespace may not perform cluster-wide operations.
    let drain = server.with("qp_a", "POST", "/v1/nodes/worker-1:drain", "").await;
    assert_eq!((drain.status, drain.problem().as_str()), (403, "other_namespace"));
}

#[tokio::test]
async fn evaluation_uses_the_namespace_of_its_caller() {
    let server = start_with(vec![record("qp_a", AccessRole::Submit, Some("a"))]).await;
    let body = |namespace: &str| format!(r#"{{"formula":"1"{namespace}}}"#);
    let (none, a, b) = (body(""), body(r#","namespace":"a""#), body(r#","namespace":"b""#));
    for path in ["/v1/eval", "/v1/check"] {
        let earlier = server.master.spy.calls().evaluations.len();
        for (token, body, status) in
            [("qp_a", &none, 200), ("qp_a", &a, 200), ("qp_a", &b, 403), (TOKEN, &none, 200), (TOKEN, &b, 200)]
        {
            assert_eq!(server.with(token, "POST", path, body).await.status, status, "{path} {token} {body}");
        }
        let asked = server.master.spy.calls().evaluations.split_off(earlier);
        let asked: Vec<_> =
            asked.iter().map(|(caller, namespace)| (caller.token.is_some(), namespace.as_str())).collect();
        assert_eq!(asked, [(true, "a"), (true, "a"), (false, "default"), (false, "b")], "{path}");
    }
}

#[tokio::test]
async fn schedules_of_other_namespaces_are_hidden() {
    let records = ["a", "b"].map(|name| record(&format!("qp_{name}"), AccessRole::Submit, Some(name)));
    let server = start_on(JobLog::Disk, |config| config.token_table = token_table(records.into())).await;
    let spec = serde_json::json!({ "cron": "@daily", "job": eval_spec() }).to_string();
    let made = server.with("qp_a", "POST", "/v1/schedules", &spec).await;
    assert_eq!(made.status, 201, "{made:?}");
    let count = |answer: Answer| answer.json()["schedules"].as_array().unwrap().len();
    assert_eq!(count(server.with("qp_a", "GET", "/v1/schedules", "").await), 1);
    assert_eq!(count(server.with("qp_b", "GET", "/v1/schedules", "").await), 0);
    for (method, path) in [("GET", "/v1/schedules/1"), ("POST", "/v1/schedules/1:pause"), ("DELETE", "/v1/schedules/1")]
    {
        assert_eq!(server.with("qp_b", method, path, "").await.status, 404, "{method} {path}");
    }
    assert_eq!(server.with("qp_a", "DELETE", "/v1/schedules/1", "").await.status, 200);
}

#[tokio::test]
async fn expired_or_throttled_token_is_refused() {
    let slow = TokenRecord { requests_per_s: Some(2), ..record("qp_slow", AccessRole::Read, None) };
    let old = TokenRecord { expires_at_ms: Some(2), ..record("qp_old", AccessRole::Read, None) };
    let server = start_with(vec![slow, old]).await;
    let mut answers = Vec::new();
    // The burst is two, but the quota refills while the test runs, so send many more.
    for _ in 0..20 {
        answers.push(server.with("qp_slow", "GET", "/v1/version", "").await);
    }
    let refused = answers.iter().find(|answer| answer.status == 429).expect("it is too fast");
    assert_eq!(refused.problem(), "token_rate");
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(answers[0].status, 200);
    assert_eq!(server.with("qp_old", "GET", "/v1/version", "").await.status, 401);
    assert_eq!(server.with(TOKEN, "GET", "/v1/version", "").await.status, 200);
}

#[tokio::test]
async fn tokens_can_be_created_listed_and_revoked_over_http() {
    let server = start_on(JobLog::Disk, |_| {}).await;
    let made = server.with(TOKEN, "POST", "/v1/tokens", r#"{"name":"ci","role":"submit","namespace":"a"}"#).await;
    assert_eq!((made.status, made.header("location")), (201, Some("/v1/tokens/1")));
    assert!(made.json()["secret"].as_str().unwrap().starts_with("qp_"));
    let listed = server.get("/v1/tokens").await;
    assert_eq!(listed.json()["tokens"][0]["name"], "ci");
    assert!(!listed.text().contains("secret") && !listed.text().contains("digest"), "{}", listed.text());
    assert_eq!(server.ask("DELETE", "/v1/tokens/1", &[], "").await.status, 204);
    for (path, status, code) in [
        ("/v1/tokens/1", 404, "unknown_token"),
        ("/v1/tokens/01", 400, "bad_token_id"),
        ("/v1/tokens/x", 400, "bad_token_id"),
    ] {
        let answer = server.ask("DELETE", path, &[], "").await;
        assert_eq!((answer.status, answer.problem().as_str()), (status, code), "{path}");
    }
    for body in [r#"{"name":"x","role":"root"}"#, r#"{"name":"x"}"#, r#"{"name":"x","role":"read","namespace":"A"}"#] {
        assert_eq!(server.with(TOKEN, "POST", "/v1/tokens", body).await.status, 400, "{body}");
    }
}

#[tokio::test]
async fn session_lasts_from_login_to_logout() {
    let keys = Live::new(SessionKeys::new(&[[7; 32]]));
    let store = Arc::new(Opened::in_memory().start(Arc::new(|_| {})).unwrap());
    let master = || {
        start(|config| {
            let records = vec![(TokenId(1), record("qp_r", AccessRole::Read, None))];
            config.token_table = Arc::new(TokenTable::new(records, 100, 10_000));
            (config.session_keys, config.store) = (keys.clone(), Some(Arc::clone(&store)));
        })
    };
    let (server, other) = (master().await, master().await);
    let host = format!("localhost:{}", server.address.port());
    let origin = format!("http://{host}");
    let form = [("Content-Type", "application/x-www-form-urlencoded"), ("Origin", origin.as_str()), ("Host", &host)];
    let wrong = server.ask("POST", "/login", &form, "token=qp_wrong").await;
    assert_eq!(wrong.status, 401);
    assert!(wrong.text().contains("role=\"alert\"") && !wrong.text().contains("qp_wrong"), "{}", wrong.text());
    let entered = server.ask("POST", "/login", &form, "token=qp_r").await;
    assert_eq!((entered.status, entered.header("location")), (303, Some("/")));
    let cookie = entered.header("set-cookie").unwrap();
    assert!(cookie.contains("; HttpOnly") && cookie.contains("; SameSite=Strict") && cookie.contains("; Path=/"));
    let pair = cookie.split(';').next().unwrap().to_owned();
    assert!(!pair.contains("qp_r"), "the cookie is not the token");
    let session = |method: &'static str, path: &'static str, origin: Option<&str>| {
        let mut headers = vec![("Cookie", pair.clone()), ("Host", host.clone()), ("NoToken", String::new())];
        headers.extend(origin.map(|origin| ("Origin", origin.to_owned())));
        let server = &server;
        async move {
            let headers: Vec<(&str, &str)> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
            server.ask(method, path, &headers, "").await
        }
    };
    assert_eq!(session("GET", "/v1/version", None).await.status, 200);
    let blind = session("POST", "/logout", None).await;
    assert_eq!((blind.status, blind.problem().as_str()), (403, "no_origin"));
    let foreign = session("POST", "/logout", Some("http://evil.example")).await;
    assert_eq!((foreign.status, foreign.problem().as_str()), (403, "origin_not_allowed"));
    let write = session("POST", "/v1/jobs/1:cancel", Some(&origin)).await;
    assert_eq!((write.status, write.problem().as_str()), (403, "role"));
    let headers = [("Cookie", pair.as_str()), ("NoToken", "")];
    let elsewhere = || other.ask("GET", "/v1/version", &headers, "");
    let known = elsewhere().await;
    assert_eq!((known.status, known.header("set-cookie")), (200, None), "another master knows the session");
    let left = session("POST", "/logout", Some(&origin)).await;
    assert_eq!((left.status, left.header("location")), (303, Some("/login")));
    assert_eq!((session("GET", "/v1/version", None).await.status, elsewhere().await.status), (401, 401));
}

#[tokio::test]
async fn active_session_renews_its_cookie() {
    let keys = Live::new(SessionKeys::new(&[[7; 32]]));
    let server = start(|config| config.session_keys = keys.clone()).await;
    let idle_ms = LimitsConfig::default().session_idle_ms;
    let sessions = Sessions { keys, store: None, idle_ms, logouts_max: 1 };
    let ask = async |age_ms| {
        let cookie = sessions.open(Credential::Cluster, unix_ms() - age_ms).unwrap();
        let cookie = format!("quipu_session={cookie}");
        server.ask("GET", "/v1/version", &[("Cookie", &cookie), ("NoToken", "")], "").await
    };
    assert_eq!(ask(0).await.header("set-cookie"), None);
    let renewed = ask(idle_ms / 2).await;
    let cookie = renewed.header("set-cookie").unwrap().split(['=', ';']).nth(1).unwrap();
    assert_eq!(sessions.find(cookie, unix_ms() + idle_ms / 2), Some(Credential::Cluster));
    let over = ask(idle_ms).await;
    assert_eq!((over.status, over.header("set-cookie")), (401, None));
}

#[tokio::test]
async fn anonymous_page_request_gets_login_form() {
    let server = start(|_| {}).await;
    let page = server.ask("GET", "/", &[("NoToken", ""), ("Accept", "text/html,*/*")], "").await;
    assert_eq!(page.status, 401);
    assert!(page.text().contains("method=\"post\" action=\"/login\""), "{}", page.text());
    let other = server.ask("GET", "/", &[("NoToken", ""), ("Accept", "*/*")], "").await;
    assert_eq!((other.status, other.problem().as_str()), (401, "no_token"));
    assert_eq!(server.ask("GET", "/login", &[("NoToken", "")], "").await.status, 200);
}

#[tokio::test]
async fn audit_log_records_only_writes_or_denials() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.ndjson");
    let log = AuditLog::open(&path, 1 << 20).unwrap();
    let reader = TokenTable::new(vec![(TokenId(7), record("qp_reader", AccessRole::Read, None))], 100, 10_000);
    let server = start(|config| {
        config.audit = Some(log);
        config.token_table = Arc::new(reader);
    })
    .await;
    server.submit(&serde_json::to_string(&eval_spec()).unwrap()).await;
    server.get("/v1/jobs").await;
    server.ask("GET", "/v1/jobs", &[("Authorization", "Bearer qp_wrong")], "").await;
    server.with("qp_reader", "POST", "/v1/jobs/1:cancel", "").await;
    server.ask("POST", "/v1/jobs/1:cancel", &[], "").await;
    let selection = serde_json::json!({ "jobs": "1,5-9", "labels": { "team": "a" } });
    server.with(TOKEN, "POST", "/v1/jobs:cancel", &selection.to_string()).await;
    let deadline = Instant::now() + DEADLINE;
    let entries = loop {
        let text = std::fs::read_to_string(&path).unwrap();
        let entries: Vec<serde_json::Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        if entries.len() >= 5 {
            assert!(!text.contains("qp_wrong"), "{text}");
            break entries;
        }
        assert!(Instant::now() < deadline, "{text}");
        tokio::task::yield_now().await;
    };
    let logged: Vec<_> =
        entries.iter().map(|e| (e["method"].as_str().unwrap(), e["status"].as_u64().unwrap())).collect();
    assert_eq!(logged, [("POST", 202), ("GET", 401), ("POST", 403), ("POST", 202), ("POST", 200)]);
    assert_eq!((&entries[4]["selection"], &entries[4]["changed"]), (&selection, &0.into()));
    assert_eq!((&entries[0]["caller"], &entries[0]["location"]), (&"cluster".into(), &"/v1/jobs/1".into()));
    assert_eq!((&entries[2]["caller"], &entries[2]["token"]), (&"reader".into(), &7.into()));
    assert_eq!((&entries[1]["caller"], &entries[1]["peer"]), (&serde_json::Value::Null, &"127.0.0.1".into()));
}

#[tokio::test]
async fn cors_allows_only_configured_origins() {
    const APP: &str = "https://app.example";
    let preflight = [("Origin", APP), ("Access-Control-Request-Method", "POST"), ("NoToken", "")];
    let closed = start(|_| {}).await;
    let refused = closed.ask("GET", "/v1/jobs", &[("Origin", APP)], "").await;
    assert_eq!((refused.status, refused.problem().as_str()), (403, "origin_not_allowed"));
    let asked = closed.ask("OPTIONS", "/v1/jobs", &preflight, "").await;
    assert!(asked.status >= 400 && asked.header("access-control-allow-origin").is_none(), "{asked:?}");
    let open = start(|config| config.cors_origins = vec![APP.into()]).await;
    let asked = open.ask("OPTIONS", "/v1/jobs", &preflight, "").await;
    assert_eq!((asked.status, asked.header("access-control-allow-origin")), (200, Some(APP)));
    assert_eq!(asked.header("access-control-allow-credentials"), None);
    let jobs = open.ask("GET", "/v1/jobs", &[("Origin", APP)], "").await;
    assert_eq!((jobs.status, jobs.header("access-control-allow-origin")), (200, Some(APP)));
    let other = open.ask("GET", "/v1/jobs", &[("Origin", "https://evil.example")], "").await;
    assert_eq!((other.status, other.header("access-control-allow-origin")), (403, None));
}

#[tokio::test]
async fn all_html_has_content_security_policy() {
    let server = start(|_| {}).await;
    server.master.add_succeeded(&eval_spec()).await;
    for path in [
        "/",
        "/jobs",
        "/jobs/1",
        "/jobs/9",
        "/schedules",
        "/nodes/worker-1",
        "/try",
        "/ui/jobs/1/results",
        "/login",
        "/docs",
        "/docs/",
        "/admin/config",
    ] {
        let page = server.ask("GET", path, &[("Accept", "text/html")], "").await;
        assert!(page.header("content-type").is_some_and(|kind| kind.starts_with("text/html")), "{path}: {page:?}");
        let policy = page.header("content-security-policy").unwrap_or_default();
        assert!(policy.contains("default-src 'none'"), "{path}: {policy:?}");
    }
}

#[tokio::test]
async fn only_operators_see_data_directory() {
    let records = vec![(TokenId(1), record("qp_r", AccessRole::Read, None))];
    let server = start(|config| {
        config.data_dir = Some("/var/lib/quipu".into());
        config.token_table = Arc::new(TokenTable::new(records, 100, 10_000));
    })
    .await;
    let failure = || ServiceError {
        message: "the disk of /var/lib/quipu is full".into(),
        ..quipu_test_master::error(ErrorKind::Busy, "disk_full")
    };
    server.master.spy.set_error(Some(failure()));
    let tenant = server.with("qp_r", "GET", "/v1/cluster", "").await;
    assert!(tenant.status == 429 && !tenant.text().contains("/var/lib"), "{tenant:?}");
    server.master.spy.set_error(Some(failure()));
    assert!(server.get("/v1/cluster").await.text().contains("/var/lib/quipu"));
}
