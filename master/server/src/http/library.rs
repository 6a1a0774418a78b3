//! Endpoints for the functions of namespaces: add, list, show, remove.

use super::body::JsonBody;
use super::{ApiState, HttpState, callers, tags};
use crate::web::endpoint::{Access, Endpoint, string};
use crate::web::refusal::Refusal;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use quipu_api::api::LIBRARY_PATH;
use quipu_api::library::{FunctionView, LibraryList, NewFunctions};
use quipu_api::service::Code;
use quipu_master_eval::library::unknown_function;
use quipu_spec::access::{Caller, Namespace};
use serde::Deserialize;
use serde_json::json;
use utoipa::PartialSchema;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let (tag, path, name) = (tags::FUNCTIONS, "/v1/library/{function}", "The function's name.");
    let (scope, schema) =
        ("The function's namespace; by default the token's namespace, or `default`.", Namespace::schema);
    vec![
        Endpoint::get(LIBRARY_PATH, Access::READ, list)
            .entry("list_library", tag, "List functions of namespaces")
            .text("Formulas in a namespace can call its functions without defining them.")
            .query("namespace", "Only functions of this namespace.", schema())
            .gives::<LibraryList>(200, "By namespace and name."),
        Endpoint::post(LIBRARY_PATH, Access::OperateNamespace, add)
            .entry("add_functions", tag, "Add functions to a namespace")
            .text(
                "Atomic and idempotent: an existing function gets a new version only if its definition differs. Jobs \
                 keep the version that they started with.",
            )
            .takes_json::<NewFunctions>(json!({ "definitions": ["bmi(kg, m) = kg / (m * m)"] }))
            .gives::<LibraryList>(200, "The updated functions."),
        Endpoint::get(path, Access::READ, show)
            .entry("show_function", tag, "Show a function of a namespace")
            .id("function", name, string())
            .query("namespace", scope, schema())
            .gives::<FunctionView>(200, "The function.")
            .refuses(&[404]),
        Endpoint::delete(path, Access::OperateNamespace, remove)
            .entry("remove_function", tag, "Remove a function of a namespace")
            .text("Jobs that have started keep it.")
            .id("function", name, string())
            .query("namespace", scope, schema())
            .gives::<FunctionView>(200, "The removed function.")
            .refuses(&[404, 409]),
    ]
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Scope {
    namespace: Option<Namespace>,
}

pub(super) type ScopeQuery = Result<Query<Scope>, QueryRejection>;
type FunctionName = Result<Path<String>, PathRejection>;

/// Returns the namespace that a request names, or the caller's.
pub(super) fn scope(caller: &Caller, query: ScopeQuery) -> Result<Option<Namespace>, Refusal> {
    let Query(Scope { namespace }) = query.map_err(|rejection| Refusal::new(Code::BadQuery, rejection.body_text()))?;
    callers::scope(caller, namespace)
}

fn function(name: FunctionName) -> Result<String, Refusal> {
    let Path(name) = name.map_err(|rejection| Refusal::new(Code::BadPath, rejection.body_text()))?;
    Ok(name)
}

async fn list(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    query: ScopeQuery,
) -> Result<Json<LibraryList>, Refusal> {
    Ok(Json(LibraryList { functions: api.service.functions(scope(&caller, query)?.as_ref()).await? }))
}

async fn add(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    JsonBody(mut functions, ..): JsonBody<NewFunctions>,
) -> Result<Json<LibraryList>, Refusal> {
    callers::assign_namespace(&caller, &mut functions.namespace)?;
    Ok(Json(LibraryList { functions: api.service.add_functions(&caller, functions).await? }))
}

async fn show(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    name: FunctionName,
    query: ScopeQuery,
) -> Result<Json<FunctionView>, Refusal> {
    let (namespace, name) = (scope(&caller, query)?.unwrap_or_default(), function(name)?);
    let found = api.service.functions(Some(&namespace)).await?.into_iter().find(|function| function.name == name);
    found.map(Json).ok_or_else(|| unknown_function(&namespace, &name).into())
}

async fn remove(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    name: FunctionName,
    query: ScopeQuery,
) -> Result<Json<FunctionView>, Refusal> {
    let namespace = scope(&caller, query)?.unwrap_or_default();
    Ok(Json(api.service.remove_function(&namespace, &function(name)?).await?))
}
