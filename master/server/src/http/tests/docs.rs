//! The OpenAPI document and its page match the server's behaviour.

use super::super::endpoints;
use super::super::routing::Endpoints;
use super::raw::request;
use super::start;
use quipu_test_master::eval_spec;
use std::collections::BTreeSet;

#[tokio::test]
async fn every_api_endpoint_is_documented() {
    let server = start(|_| ()).await;
    let document = server.get("/openapi.json").await.json();
    let mut documented = 0;
    for endpoint in Endpoints::new(endpoints::all()).iter() {
        let method = endpoint.method.as_str().to_lowercase();
        let is_documented = document["paths"][&endpoint.path].get(&method).is_some();
        let is_page = ["/admin", "/docs", "/ui", "/live", "/jobs", "/nodes", "/schedules", "/try"]
            .iter()
            .any(|at| endpoint.path.starts_with(at));
        let is_call = endpoint.handler.is_none();
        let needs_none = is_page || is_call || endpoint.is_refusal || endpoint.path == "/";
        assert_ne!(is_documented, needs_none, "{method} {}", endpoint.path);
        documented += usize::from(is_documented);
    }
    let operations: usize =
        document["paths"].as_object().unwrap().values().map(|item| item.as_object().unwrap().len()).sum();
    assert_eq!(documented, operations);
    assert!(documented > 30, "{documented}");
}

/// Requests each documented path with each of its methods, and expects that a handler answers.
#[tokio::test]
async fn documented_endpoints_exist() {
    // The cluster's event stream would never end. Refusing it also shows that its handler exists.
    let server = start(|config| config.limits.watchers_max = 0).await;
    server.master.add_succeeded(&eval_spec()).await;
    for endpoint in Endpoints::new(endpoints::all()).iter().filter(|endpoint| endpoint.entry.is_some()) {
        let path: Vec<String> = endpoint.path.split('/').map(concrete).collect();
        // A profile takes at least a second.
        if path.last().is_some_and(|last| last == "profile") {
            continue;
        }
        let answer = server.ask(endpoint.method.as_str(), &path.join("/"), &[], "").await;
        let missing = answer.status == 405
            || (answer.status == 404 && ["no_such_action", "no_such_route"].contains(&answer.problem().as_str()));
        assert!(!missing, "{} {}: {answer:?}", endpoint.method, endpoint.path);
    }
}

/// Replaces the parameter in a path segment with an id.
pub(super) fn concrete(segment: &str) -> String {
    match segment.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        Some(("node", action)) => format!("worker-1{action}"),
        Some((_, action)) => format!("1{action}"),
        None => segment.to_owned(),
    }
}

/// Calls `visit` with every value of a document.
fn walk<'v>(value: &'v serde_json::Value, visit: &mut impl FnMut(&'v serde_json::Value)) {
    visit(value);
    match value {
        serde_json::Value::Object(members) => members.values().for_each(|member| walk(member, visit)),
        serde_json::Value::Array(elements) => elements.iter().for_each(|element| walk(element, visit)),
        _ => {}
    }
}

#[tokio::test]
async fn openapi_document_is_consistent() {
    let server = start(|_| ()).await;
    let answer = server.get("/openapi.json").await;
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let document = answer.json();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
    walk(&document, &mut |value| {
        if let Some(target) = value.get("$ref").and_then(|target| target.as_str()) {
            assert!(document.pointer(target.trim_start_matches('#')).is_some(), "{target} is nowhere");
        }
        if let Some(text) = value.get("description").and_then(|text| text.as_str()) {
            assert!(!text.contains("[`") && !text.contains("crate::"), "{text}");
        }
    });
    let mut ids = BTreeSet::new();
    for item in document["paths"].as_object().unwrap().values() {
        for operation in item.as_object().unwrap().values() {
            assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{operation}");
            let responses = operation["responses"].as_object().unwrap();
            assert!(responses.keys().any(|status| status.starts_with('2') || status.starts_with('3')));
            for (status, response) in responses {
                let problem = response["content"].get("application/problem+json").is_some();
                let refused = status.starts_with('4') || status.starts_with('5');
                assert!(problem == refused || response["content"].get("text/html").is_some(), "{status} {operation}");
            }
        }
    }
    assert_eq!(document["paths"]["/v1/jobs"]["post"]["security"][0]["token"], serde_json::json!([]));
    assert_eq!(document["paths"]["/healthz"]["get"]["security"], serde_json::json!([]));
}

#[tokio::test]
async fn docs_page_loads_only_local_assets() {
    let server = start(|_| ()).await;
    let page = server.get("/docs").await;
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    let text = page.text();
    assert!(!text.contains("=\"http") && !text.contains("<script>"), "{text}");
    let mut files = 0;
    for part in text.split(['"']).filter(|part| part.starts_with("/ui/")) {
        let file = server.get(part).await;
        assert_eq!(file.status, 200, "{part}");
        assert!(!file.body.is_empty());
        files += 1;
    }
    assert!(files >= 4, "{text}");
    for path in ["/docs/nothing.js", "/docs/images/nothing.png"] {
        assert_eq!(server.get(path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn documentation_needs_token() {
    let server = start(|_| ()).await;
    for path in ["/openapi.json", "/docs", "/docs/"] {
        let asked = request("GET", path, &[], "").replace("Authorization", "X-Nothing");
        let answer = super::exchange(server.address, &asked).await;
        assert_eq!(answer.status, 401, "{path}");
    }
}
