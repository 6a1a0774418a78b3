//! The list of all endpoints, and the endpoint that describes them.

use super::{ApiState, HttpState, openapi, tags};
use crate::ui;
use crate::web::endpoint::{Access, Endpoint, JSON};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quipu_api::api::DOCUMENT_PATH;
use serde_json::json;
use utoipa::openapi::ContentBuilder;

pub(super) fn all() -> Vec<Endpoint<HttpState>> {
    [
        super::eval::endpoints(),
        super::jobs::endpoints(),
        super::batch::endpoints(),
        super::detail::endpoints(),
        super::streams::endpoints(),
        super::schedules::endpoints(),
        super::library::endpoints(),
        super::storage::endpoints(),
        super::workbooks::endpoints(),
        super::cluster::endpoints(),
        super::events::endpoints(),
        super::tokens::endpoints(),
        super::sessions::endpoints(),
        super::metrics::endpoints(),
        super::debug::endpoints(),
        vec![document_endpoint()],
        super::grpc::endpoints(),
        ui::endpoints(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn document_endpoint() -> Endpoint<HttpState> {
    Endpoint::get(DOCUMENT_PATH, Access::READ, document)
        .anywhere()
        .entry("document", tags::DOCUMENTATION, "This document")
        .gives_content(200, "OpenAPI 3.1.", [(JSON, ContentBuilder::new().build())])
}

async fn document(State(api): ApiState) -> Response {
    let document = api.document.get_or_init(|| {
        let mut document = openapi::document_json(all());
        if let Some(base) = &api.base {
            document["servers"] = json!([{ "url": base.as_str() }]);
        }
        Bytes::from(document.to_string())
    });
    ([(header::CONTENT_TYPE, JSON)], document.clone()).into_response()
}
