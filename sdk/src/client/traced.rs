//! Sends each request in a span of the current trace.

use quipu_api::api::TRACEPARENT_HEADER;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::trace::TraceParent;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Request, RequestBuilder, Response, Url};

/// Sends a request as part of a trace: the trace in its `traceparent` header, or else `trace`. If traces are exported,
/// the request gets its own span, which ends when the response's head arrives.
pub(super) async fn send(request: RequestBuilder, trace: Option<TraceParent>) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let mut request = request?;
    let Some(parent) = parent(request.headers()).or(trace) else { return client.execute(request).await };
    let mut span = begin(&request, parent);
    if let Some(context) = span.context()
        && let Ok(value) = HeaderValue::try_from(context.to_string())
    {
        request.headers_mut().insert(TRACEPARENT_HEADER, value);
    }
    let answer = client.execute(request).await;
    match &answer {
        Ok(response) => {
            let status = response.status();
            span.set("http.response.status_code", i64::from(status.as_u16()));
            if status.is_client_error() || status.is_server_error() {
                span.fail(status.as_str(), status.canonical_reason().unwrap_or_default());
            }
        }
        Err(error) => span.fail(if error.is_timeout() { "timeout" } else { "connection" }, &error.to_string()),
    }
    answer
}

fn parent(headers: &HeaderMap) -> Option<TraceParent> {
    headers.get(TRACEPARENT_HEADER)?.to_str().ok()?.parse().ok()
}

fn begin(request: &Request, parent: TraceParent) -> TraceSpan {
    let (method, url) = (request.method(), request.url());
    let template = template(url);
    let mut span = TraceSpan::within(format!("{method} {template}"), SpanKind::Client, Some(parent));
    if span.is_recording() {
        span.set("http.request.method", method.to_string());
        span.set("url.template", template);
        span.set("url.full", url.to_string());
        span.set("server.address", url.host_str().unwrap_or_default().to_owned());
        if let Some(port) = url.port_or_known_default() {
            span.set("server.port", i64::from(port));
        }
    }
    span
}

/// Returns the URL's path with `{id}` in place of IDs: segments that begin with a digit or follow `nodes`.
fn template(url: &Url) -> String {
    let mut template = String::new();
    let mut before = "";
    for segment in url.path().split('/').skip(1) {
        let (name, action) = segment.split_once(':').map_or((segment, None), |(name, action)| (name, Some(action)));
        let is_id = before == "nodes" || name.starts_with(|first: char| first.is_ascii_digit());
        template.push('/');
        template.push_str(if is_id { "{id}" } else { name });
        if let Some(action) = action {
            template.push(':');
            template.push_str(action);
        }
        before = segment;
    }
    template
}

#[cfg(test)]
mod tests {
    use super::template;

    #[test]
    fn url_templates_omit_ids() {
        let template_for = |path: &str| template(&format!("http://localhost:1{path}").parse().unwrap());
        assert_eq!(template_for("/v1/jobs?limit=3&name=x"), "/v1/jobs");
        assert_eq!(template_for("/v1/jobs/17:cancel"), "/v1/jobs/{id}:cancel");
        assert_eq!(template_for("/v1/jobs/17/results?offset=9"), "/v1/jobs/{id}/results");
        assert_eq!(template_for("/v1/nodes/worker-1:drain"), "/v1/nodes/{id}:drain");
        assert_eq!(template_for("/v1/jobs:batch"), "/v1/jobs:batch");
    }
}
