//! The OpenAPI document of the API, made from the request and answer types and from the endpoints' declarations.

mod generators;
#[cfg(test)]
mod tests;

use super::{ApiState, HttpState, endpoints};
use crate::web::endpoint::{Access, Endpoint, JSON};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quipu_api::api::DOCUMENT_PATH;
use serde_json::{Value, json};
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{ComponentsBuilder, ContentBuilder, InfoBuilder, LicenseBuilder, OpenApi, OpenApiBuilder, Paths};

const TITLE: &str = "Quipu";
const DESCRIPTION: &str = "\
Evaluates formulas, one at once or many over the rows of a table, a sweep or a sample, on a cluster.

Every request but those of `/healthz`, `/readyz` and `/login` needs a token: `Authorization: Bearer ...`, as `quipu token \
new` or `quipu secret token` print it, or the cookie of a browser that has logged in. Errors are problem+json (RFC 9457) \
with a stable `code` and, where a formula is wrong, its place. 429 comes with `Retry-After`.";

const TAGS: [(&str, &str); 9] = [
    ("Evaluate at once", "Formulas that are answered without a job."),
    ("Jobs", "Work over many rows: submitted, watched, read, cancelled."),
    ("Schedules", "Jobs that recur."),
    ("Functions", "What the formulas of a namespace may call beside the built-in functions."),
    ("Cluster", "Nodes and versions."),
    ("Access", "Tokens and sessions."),
    ("Insight", "Figures and profiles of the master."),
    ("Probes", "For whoever looks after the process."),
    ("Documentation", "This document."),
];

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::get(DOCUMENT_PATH, Access::READ, document)
            .anywhere()
            .entry("document", "Documentation", "This document")
            .gives_content(200, "OpenAPI 3.1.", [(JSON, ContentBuilder::new().build())]),
    ]
}

async fn document(State(api): ApiState) -> Response {
    let document = api.document.get_or_init(|| {
        let mut document = document_json();
        if let Some(base) = &api.base {
            document["servers"] = json!([{ "url": base.as_str() }]);
        }
        Bytes::from(document.to_string())
    });
    ([(header::CONTENT_TYPE, JSON)], document.clone()).into_response()
}

fn document_json() -> Value {
    // A test makes sure that the document can be serialised.
    let mut document = serde_json::to_value(build()).unwrap_or_default();
    plain_descriptions(&mut document);
    generators::adapt(&mut document);
    document
}

fn build() -> OpenApi {
    let mut paths = Paths::new();
    let mut schemas = Vec::new();
    for endpoint in endpoints::all() {
        let method = endpoint.document_method();
        let Some(mut entry) = endpoint.entry else { continue };
        schemas.append(&mut entry.schemas);
        paths.add_path_operation(&endpoint.path, vec![method], entry.into_operation(endpoint.access));
    }
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some("A token of the cluster, or one that `quipu token new` has made."))
        .build();
    let cookie = ApiKeyValue::with_description("quipu_session", "The session of a browser that has logged in.");
    let components = ComponentsBuilder::new()
        .schemas_from_iter(schemas)
        .security_scheme("token", SecurityScheme::Http(bearer))
        .security_scheme("session", SecurityScheme::ApiKey(ApiKey::Cookie(cookie)))
        .build();
    let info = InfoBuilder::new()
        .title(TITLE)
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(LicenseBuilder::new().name("MIT OR Apache-2.0").identifier(Some("MIT OR Apache-2.0")).build()))
        .build();
    let tags = TAGS.iter().map(|(name, text)| TagBuilder::new().name(*name).description(Some(*text)).build());
    OpenApiBuilder::new().info(info).paths(paths).components(Some(components)).tags(Some(tags)).build()
}

/// Turns links to source code in descriptions into plain code.
fn plain_descriptions(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for (name, member) in members.iter_mut() {
                match member {
                    Value::String(text) if name == "description" => *text = without_links(text),
                    member => plain_descriptions(member),
                }
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(plain_descriptions),
        _ => {}
    }
}

/// Replaces ``[`quipu_master_core::calendar`]`` and ``[`Self::x`](path)`` by their names.
fn without_links(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("[`") {
        let Some(end) = rest[start..].find("`]").map(|end| start + end) else { break };
        out.push_str(&rest[..start]);
        let name = &rest[start + 2..end];
        out.push('`');
        out.push_str(name.rsplit("::").next().unwrap_or(name));
        out.push('`');
        rest = &rest[end + 2..];
        if let Some(target) = rest.strip_prefix('(') {
            rest = target.split_once(')').map_or("", |(_, after)| after);
        }
    }
    out.push_str(rest);
    out
}
