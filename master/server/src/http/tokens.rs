//! Endpoints for tokens: create, list, revoke. A token's text appears only in the response that creates it.

use super::body::JsonBody;
use super::extract::{PathId, number};
use super::jobs::location;
use super::{ApiState, HttpState, tags};
use crate::web::endpoint::{Access, Endpoint};
use crate::web::refusal::Refusal;
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_api::api::{JOIN_TOKENS_PATH, JoinTokenList, TOKENS_PATH, TokenList};
use quipu_api::service::Code;
use quipu_spec::access::{IssuedJoinToken, IssuedToken, NewJoinToken, NewToken};
use quipu_spec::ids::TokenId;
use serde_json::json;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::get(TOKENS_PATH, Access::OPERATE, list)
            .entry("list_tokens", tags::ACCESS, "List tokens")
            .gives::<TokenList>(200, "Every token, by id. Their secret values are not stored."),
        Endpoint::post(TOKENS_PATH, Access::OPERATE, add)
            .entry("make_token", tags::ACCESS, "Create a token")
            .takes_json::<NewToken>(json!({ "name": "reports", "role": "submit" }))
            .makes::<IssuedToken>(201, "The token with its secret value, which is shown only once."),
        Endpoint::get(JOIN_TOKENS_PATH, Access::OPERATE, list_for_workers)
            .entry("list_join_tokens", tags::ACCESS, "List the valid join tokens")
            .gives::<JoinTokenList>(200, "Join tokens that are neither used up nor expired, by id."),
        Endpoint::post(JOIN_TOKENS_PATH, Access::OPERATE, add_for_workers)
            .entry("make_join_token", tags::ACCESS, "Create a join token")
            .text("Workers that join with it do not need the cluster secret. It is revoked like any other token.")
            .takes_json::<NewJoinToken>(json!({ "uses": 1, "expires_in_ms": 3_600_000 }))
            .makes::<IssuedJoinToken>(201, "The token with its secret value, which is shown only once."),
        Endpoint::delete("/v1/tokens/{token}", Access::OPERATE, revoke)
            .entry("revoke_token", tags::ACCESS, "Revoke a token")
            .number("token", "The token's id.")
            .gives_content(204, "The token is revoked.", [])
            .refuses(&[404]),
    ]
}

async fn list(State(api): ApiState) -> Result<Json<TokenList>, Refusal> {
    Ok(Json(TokenList { tokens: api.service.tokens().await? }))
}

async fn list_for_workers(State(api): ApiState) -> Result<Json<JoinTokenList>, Refusal> {
    Ok(Json(JoinTokenList { tokens: api.service.join_tokens().await? }))
}

async fn add(State(api): ApiState, JsonBody(token, ..): JsonBody<NewToken>) -> Result<Response, Refusal> {
    let issued = api.service.add_token(token).await?;
    let location = [(header::LOCATION, location(TOKENS_PATH, issued.token.id.0)?)];
    Ok((StatusCode::CREATED, location, Json(&issued)).into_response())
}

async fn add_for_workers(
    State(api): ApiState,
    JsonBody(token, ..): JsonBody<NewJoinToken>,
) -> Result<Response, Refusal> {
    let issued = api.service.add_join_token(token).await?;
    let location = [(header::LOCATION, location(TOKENS_PATH, issued.id.0)?)];
    Ok((StatusCode::CREATED, location, Json(&issued)).into_response())
}

async fn revoke(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    let bad = || Refusal::new(Code::BadTokenId, format!("{id:?} is not a token's id; they are numbers"));
    api.service.revoke_token(number(&id).map(TokenId).ok_or_else(bad)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
