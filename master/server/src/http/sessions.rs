//! Browser login: the form that accepts a token, and the session cookie that the browser then sends instead of the
//! token.

use super::body::{read_within, require_media_type};
use super::callers::{SESSION_COOKIE, cookie, holder_of};
use super::memory::budget;
use super::pacing::LoginKey;
use super::{Api, ApiState, HttpState, tags};
use crate::ui::login;
use crate::web::endpoint::{Access, BodyLimit, Endpoint, string, text};
use crate::web::limiter::Connection;
use crate::web::refusal::Refusal;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_api::api::{LOGIN_PATH, LOGOUT_PATH};
use quipu_api::service::Code;
use quipu_master_access::pool::client_of;
use quipu_master_jobs::errors::store_error;
use quipu_master_store::sequencer::unix_ms;
use std::time::Duration;
use utoipa::openapi::schema::{AdditionalProperties, Schema};
use utoipa::openapi::{ContentBuilder, ObjectBuilder, Required};

const FORM: &str = "application/x-www-form-urlencoded";

/// Maximum size of the login form, which has only the field `token`.
const FORM_BYTES_MAX: usize = 512;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let fields = ObjectBuilder::new()
        .property("token", string())
        .required("token")
        .additional_properties(Some(AdditionalProperties::FreeForm(false)))
        .build();
    let fields = ContentBuilder::new().schema(Some(Schema::Object(fields))).build();
    vec![
        Endpoint::get(LOGIN_PATH, Access::Anonymous, form)
            .anywhere()
            .entry("login_page", tags::ACCESS, "Show the login page")
            .gives_content(200, "A page.", [("text/html", text())]),
        Endpoint::post(LOGIN_PATH, Access::Anonymous, log_in)
            .limited(BodyLimit::Bytes(FORM_BYTES_MAX))
            .entry("log_in", tags::ACCESS, "Open a browser's session")
            .takes_content(FORM, fields, "", Required::True)
            .gives_content(303, "The session is open; the response sets its cookie.", [])
            .gives_content(401, "The token is invalid.", [("text/html", text())]),
        Endpoint::post(LOGOUT_PATH, Access::READ, log_out)
            .entry("log_out", tags::ACCESS, "End a browser's session")
            .gives_content(303, "The session is closed.", []),
    ]
}

async fn form() -> Response {
    login::response(StatusCode::OK, None)
}

/// Opens a session from a form with the field `token`.
async fn log_in(
    State(api): ApiState,
    Extension(connection): Extension<Connection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refusal> {
    require_media_type(&headers, FORM, Code::NotAForm)?;
    let client = connection.peer.map(client_of);
    api.logins.count(LoginKey::Client(client))?;
    let (time_limit, budget) = (Duration::from_millis(api.limits.anonymous_body_ms), budget(&api, None));
    let (form, _memory) = read_within(&api, &headers, body, FORM_BYTES_MAX, time_limit, &budget).await?;
    let token = form_urlencoded::parse(&form).find(|(name, _)| name == "token").map(|(_, value)| value);
    let Some(holder) = token.and_then(|token| holder_of(&api, token.trim())) else {
        let error = "That token is not one of this cluster's, or is no longer valid.";
        return Ok(login::response(StatusCode::UNAUTHORIZED, Some(error)));
    };
    api.logins.count(LoginKey::Credential(holder.credential()))?;
    let session = api
        .sessions
        .open(holder.credential(), unix_ms())
        .map_err(|error| Refusal::new(Code::NoRandom, format!("open a session: {error}")))?;
    Ok((
        StatusCode::SEE_OTHER,
        [(header::LOCATION, HeaderValue::from_static("/"))],
        [set_cookie(&api, &connection, &session, "")?],
    )
        .into_response())
}

async fn log_out(
    State(api): ApiState,
    Extension(connection): Extension<Connection>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    if let Some(session) = cookie(&headers) {
        api.sessions.close(session, unix_ms()).await.map_err(store_error)?;
    }
    let location = [(header::LOCATION, HeaderValue::from_static(LOGIN_PATH))];
    Ok((StatusCode::SEE_OTHER, location, [set_cookie(&api, &connection, "", "; Max-Age=0")?]).into_response())
}

/// Returns a fresh cookie if the browser's session cookie is due for renewal.
pub(super) fn renew(api: &Api, connection: &Connection, session: &str) -> Option<(header::HeaderName, HeaderValue)> {
    set_cookie(api, connection, &api.sessions.renewed(session, unix_ms())?, "").ok()
}

fn set_cookie(
    api: &Api,
    connection: &Connection,
    session: &str,
    end: &str,
) -> Result<(header::HeaderName, HeaderValue), Refusal> {
    let secure = if api.secure || connection.is_secure { "; Secure" } else { "" };
    let cookie = format!("{SESSION_COOKIE}={session}; Path=/; HttpOnly; SameSite=Strict{secure}{end}");
    let mut value = HeaderValue::try_from(cookie)
        .map_err(|error| Refusal::new(Code::BadCookie, format!("write a cookie: {error}")))?;
    value.set_sensitive(true);
    Ok((header::SET_COOKIE, value))
}
