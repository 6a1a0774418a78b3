//! Authentication: bearer tokens, the cookies of browsers, and the namespace of a caller.

use super::Api;
use crate::web::headers::single;
use crate::web::refusal::Refusal;
use axum::http::{HeaderMap, Method, header};
use quipu_api::service::Code;
use quipu_master_access::sessions::Credential;
use quipu_master_access::tokens::Token;
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::access::{Caller, Namespace};
use std::sync::Arc;
use std::time::Duration;

pub(super) const SESSION_COOKIE: &str = "quipu_session";

/// Identifies the caller, and counts the request.
///
/// The error must not contain a token or a part of one.
pub(super) fn authenticate(api: &Api, method: &Method, headers: &HeaderMap) -> Result<Caller, Refusal> {
    let refuse = |code, message: &str| Err(Refusal::new(code, message));
    if let Some(value) = single(headers, &header::AUTHORIZATION)? {
        let bearer = value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let Some((_, token)) = bearer else {
            return refuse(Code::NoToken, "the Authorization header has no bearer token");
        };
        if let Some(holder) = holder_of(api, token.trim()) {
            return counted(holder);
        }
        if let Some(id) = (api.relatives)(token.trim()) {
            let message = format!("the token is for another cluster id; this cluster's is {id:?}: --cluster-id {id}");
            return refuse(Code::OtherClusterId, &message);
        }
        return refuse(
            Code::WrongToken,
            "the bearer token is not one of this cluster's, or is no longer valid; `quipu secret token` prints the \
             cluster's own",
        );
    }
    let Some(credential) = cookie(headers).and_then(|id| api.sessions.find(id, unix_ms())) else {
        return refuse(Code::NoToken, "there is no bearer token; `quipu secret token` prints the cluster's");
    };
    // Refuse a cookie-authenticated write that has no `Origin` header. Browsers send `Origin` with every write, so such
    // a request does not come from the dashboard's pages.
    if !matches!(*method, Method::GET | Method::HEAD) {
        let Some(origin) = single(headers, &header::ORIGIN)? else {
            let message =
                "a write with a session's cookie needs the Origin header that browsers send; use a bearer token";
            return Err(Refusal::new(Code::NoOrigin, message));
        };
        if api.cors_origins.iter().any(|other| other == origin) {
            let message = "pages of other origins write with a bearer token, not with this host's cookie";
            return Err(Refusal::new(Code::OriginNotAllowed, message));
        }
    }
    let holder = match credential {
        Credential::Cluster => Some(Holder::Cluster),
        Credential::Token(id) => api.token_table.get(id).map(Holder::Token),
    };
    match holder {
        Some(holder) => counted(holder),
        None => refuse(Code::WrongToken, "the token that this session was opened with is no longer valid"),
    }
}

/// The owner of a valid token.
pub(super) enum Holder {
    Cluster,
    Token(Arc<Token>),
}

impl Holder {
    pub(super) fn credential(&self) -> Credential {
        match self {
            Self::Cluster => Credential::Cluster,
            Self::Token(token) => Credential::Token(token.id()),
        }
    }
}

/// Looks up the owner of a token; `None` if `text` is not a valid token.
pub(super) fn holder_of(api: &Api, text: &str) -> Option<Holder> {
    if (api.tokens)(text) { Some(Holder::Cluster) } else { api.token_table.find(text).map(Holder::Token) }
}

pub(super) fn cookie(headers: &HeaderMap) -> Option<&str> {
    let pairs = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    pairs.flat_map(|text| text.split(';')).find_map(|pair| pair.trim().strip_prefix(SESSION_COOKIE)?.strip_prefix('='))
}

fn counted(holder: Holder) -> Result<Caller, Refusal> {
    let Holder::Token(token) = holder else { return Ok(Caller::cluster()) };
    token.count_request().map_err(|wait| too_fast(&token, wait))?;
    Ok(token.caller.clone())
}

fn too_fast(token: &Token, wait: Duration) -> Refusal {
    let message = format!(
        "the token {:?} has exceeded its rate limit; wait, or use a token with a higher rate \
         (limits.token_requests_per_s_max, quipu token new --requests-per-second)",
        token.caller.name
    );
    Refusal::new(Code::TokenRate, message).retry_after_s(wait.as_secs() + 1)
}

/// Puts a new job or schedule into its caller's namespace.
pub(super) fn assign_namespace(caller: &Caller, namespace: &mut Namespace) -> Result<(), Refusal> {
    match &caller.namespace {
        Some(own) if namespace.is_default() => *namespace = own.clone(),
        Some(own) if own != namespace => {
            let message = format!("this token is scoped to namespace {own}, and the request names {namespace}");
            return Err(Refusal::new(Code::OtherNamespace, message));
        }
        _ => {}
    }
    Ok(())
}

/// Returns the namespace that a request covers: the requested namespace, or else the caller's; `None` for all
/// namespaces.
pub(super) fn scope(caller: &Caller, asked: Option<Namespace>) -> Result<Option<Namespace>, Refusal> {
    let Some(mut asked) = asked else { return Ok(caller.namespace.clone()) };
    assign_namespace(caller, &mut asked)?;
    Ok(Some(asked))
}
