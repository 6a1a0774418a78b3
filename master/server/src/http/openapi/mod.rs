//! Builds the OpenAPI document from the endpoints' declarations and their request and response types.

mod generators;
#[cfg(test)]
mod tests;

use super::{HttpState, tags};
use crate::web::endpoint::Endpoint;
use serde_json::Value;
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{ComponentsBuilder, InfoBuilder, LicenseBuilder, OpenApi, OpenApiBuilder, Paths};

const TITLE: &str = "Quipu";
const DESCRIPTION: &str = "\
Evaluates formulas on a cluster: synchronously, or as jobs over the rows of a table, a sweep or a sample.

Every request except those to `/healthz`, `/readyz` and `/login` needs a token: either `Authorization: Bearer ...`, as \
printed by `quipu token new` or `quipu secret token`, or the cookie of a browser that has logged in. Errors are \
problem+json (RFC 9457) with a stable `code` and, for an invalid formula, the position. 429 comes with `Retry-After`.";

pub(super) fn document_json(endpoints: Vec<Endpoint<HttpState>>) -> Value {
    // The default is never used: a test checks that the document can be serialised.
    let mut document = serde_json::to_value(build(endpoints)).unwrap_or_default();
    plain_descriptions(&mut document);
    generators::adapt(&mut document);
    document
}

fn build(endpoints: Vec<Endpoint<HttpState>>) -> OpenApi {
    let mut paths = Paths::new();
    let mut schemas = Vec::new();
    for endpoint in endpoints {
        let method = endpoint.document_method();
        let Some(mut entry) = endpoint.entry else { continue };
        schemas.append(&mut entry.schemas);
        paths.add_path_operation(&endpoint.path, vec![method], entry.into_operation(endpoint.access));
    }
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some("The cluster token, or one created by `quipu token new`."))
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
    let tags = tags::ALL.iter().map(|(name, text)| TagBuilder::new().name(*name).description(Some(*text)).build());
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

/// Replaces ``[`quipu_api::calendar`]`` and ``[`Self::x`](path)`` by their names.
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
