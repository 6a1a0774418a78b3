//! The endpoint that lists the storage of a namespace.

use super::library::{ScopeQuery, scope};
use super::{ApiState, HttpState, tags};
use crate::web::endpoint::{Access, Endpoint};
use crate::web::refusal::Refusal;
use axum::extract::State;
use axum::{Extension, Json};
use quipu_api::api::STORAGE_PATH;
use quipu_api::service::NamespaceStorage;
use quipu_spec::access::{Caller, Namespace};
use utoipa::PartialSchema;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::get(STORAGE_PATH, Access::READ, show)
            .entry("show_storage", tags::JOBS, "List the directories and URLs that jobs may use")
            .query("namespace", "By default the token's namespace, or `default`.", Namespace::schema())
            .gives::<NamespaceStorage>(200, "The storage of the namespace."),
    ]
}

async fn show(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    query: ScopeQuery,
) -> Result<Json<NamespaceStorage>, Refusal> {
    Ok(Json(api.service.storage(scope(&caller, query)?.as_ref()).await?))
}
