//! Extractors for paths and headers.

use super::{Declared, HttpState};
use crate::web::headers::single;
use crate::web::refusal::Refusal;
use crate::web::visible::visible_job;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::HeaderName;
use axum::http::request::Parts;
use quipu_api::api::{IDEMPOTENCY_KEY_HEADER, check_idempotency_key};
use quipu_api::service::{Code, JobView};
use quipu_spec::access::Caller;
use quipu_spec::ids::JobId;

/// The parameters of a query string, in order. Some may occur more than once.
pub(super) type ListQuery = Result<Query<Vec<(String, String)>>, QueryRejection>;

/// The id in the last segment of a request's path, without an action suffix such as `:cancel`.
pub(super) struct PathId(pub(super) String);

impl FromRequestParts<HttpState> for PathId {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Refusal> {
        let Path(mut segment) = Path::<String>::from_request_parts(parts, state)
            .await
            .map_err(|rejection| Refusal::new(Code::BadPath, rejection.body_text()))?;
        let is_action = parts.extensions.get::<Declared>().is_some_and(|endpoint| endpoint.path.contains("}:"));
        if is_action && let Some(end) = segment.find(':') {
            segment.truncate(end);
        }
        Ok(Self(segment))
    }
}

/// The job that the path names, if its caller may see it.
pub(super) struct VisibleJob(pub(super) JobView);

impl FromRequestParts<HttpState> for VisibleJob {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Refusal> {
        let PathId(id) = PathId::from_request_parts(parts, state).await?;
        let job = number(&id)
            .map(JobId)
            .ok_or_else(|| Refusal::new(Code::BadJobId, format!("{id:?} is not a job id; they are numbers")))?;
        Ok(Self(visible_job(&*state.api.service, caller(parts)?, job).await?))
    }
}

/// Returns the caller that the `guard` middleware has authenticated.
fn caller(parts: &Parts) -> Result<&Caller, Refusal> {
    let unknown = || Refusal::new(Code::NoCaller, "the request has no caller");
    parts.extensions.get().ok_or_else(unknown)
}

pub(super) struct IdempotencyKey(pub(super) Option<String>);

impl FromRequestParts<HttpState> for IdempotencyKey {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, Refusal> {
        let key = single(&parts.headers, &HeaderName::from_static(IDEMPOTENCY_KEY_HEADER))?;
        key.map(check_idempotency_key).transpose()?;
        Ok(Self(key.map(ToOwned::to_owned)))
    }
}

/// Parses an id in a path. Only one spelling is valid: no sign, no leading zeros.
pub(super) fn number(text: &str) -> Option<u64> {
    text.parse::<u64>().ok().filter(|id| id.to_string() == text)
}
