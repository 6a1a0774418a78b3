//! The layout that all pages of the dashboard share.

use super::{assets, icons, words};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, Markup, html};
use quipu_api::service::{ErrorKind, ServiceError};
use quipu_spec::access::Caller;

/// Content security policy of all pages: scripts, styles and requests go to this server only, and no other site may
/// show a page in a frame.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
     img-src 'self' data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";
/// The cookie with the user's colour theme. The page's script writes it.
const THEME_COOKIE: &str = "quipu_theme";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    Overview,
    Jobs,
    Schedules,
    Try,
    Elsewhere,
    Admin,
    Documents,
}

pub(super) struct Frame<'a> {
    pub(super) caller: &'a Caller,
    /// The request's headers, which carry the theme cookie.
    pub(super) headers: &'a HeaderMap,
    pub(super) section: Section,
    pub(super) title: &'a str,
    /// The URL of the page's stream of live updates.
    pub(super) live: Option<String>,
    pub(super) script: Option<&'static str>,
}

impl<'a> Frame<'a> {
    /// Creates the frame of a page without live updates or its own script.
    pub(super) fn plain(caller: &'a Caller, headers: &'a HeaderMap, section: Section, title: &'a str) -> Self {
        Self { caller, headers, section, title, live: None, script: None }
    }
}

fn theme(headers: &HeaderMap) -> Option<&'static str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|text| text.split(';')).filter_map(|pair| pair.trim().split_once('='));
    match pairs.find(|(name, _)| *name == THEME_COOKIE)?.1 {
        "dark" => Some("dark"),
        "light" => Some("light"),
        _ => None,
    }
}

pub(super) fn page(frame: &Frame<'_>, content: &Markup) -> Response {
    let link = |section: Section, href: &str, text: &str| {
        let current = (frame.section == section).then_some("page");
        html! { a href=(href) aria-current=[current] { (text) } }
    };
    let markup = html! {
        (DOCTYPE)
        html lang="en" data-theme=[theme(frame.headers)] {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (frame.title) " · Quipu" }
                link rel="icon" href=(ICON);
                link rel="stylesheet" href=(assets::path("style.css"));
                link rel="stylesheet" href=(assets::path("parts.css"));
                script type="module" src=(assets::path("page.js")) {}
                @if frame.live.is_some() { script type="module" src=(assets::path("live.js")) {} }
                @if let Some(script) = frame.script { script type="module" src=(assets::path(script)) {} }
            }
            body data-live=[frame.live.as_deref()] {
                a.skip href="#main" { "Skip to the content" }
                header.top {
                    a.brand href="/" aria-label="Quipu, overview" { (icons::logo("logo")) span { "quipu" } }
                    nav aria-label="Pages" {
                        (link(Section::Overview, "/", "Overview"))
                        (link(Section::Jobs, "/jobs", "Jobs"))
                        (link(Section::Schedules, "/schedules", "Schedules"))
                        (link(Section::Try, "/try", "Try"))
                        (link(Section::Admin, "/admin/uploads", "Admin"))
                        (link(Section::Documents, "/docs/", "Docs"))
                    }
                    div.tools {
                        @if frame.live.is_some() {
                            p.link role="status" id="link" data-state="connecting" {
                                span.dot aria-hidden="true" {} span.word { "connecting" }
                            }
                        }
                        button.icon-button type="button" id="theme" hidden aria-label="Switch between light and dark" {
                            (icons::theme())
                        }
                        p.who title="The token that this browser is logged in with, and its role" {
                            span.name { (frame.caller.name) }
                            span.role { (frame.caller.role) }
                        }
                        form method="post" action="/logout" { button.quiet type="submit" { "Log out" } }
                    }
                }
                main id="main" tabindex="-1" { (content) }
                footer.bottom {
                    p { "Quipu " (env!("CARGO_PKG_VERSION")) }
                    p { a href="/docs" { "API" } " · " a href="/metrics" { "Metrics" } }
                }
                div id="notices" role="status" aria-live="polite" {}
            }
        }
    };
    respond(StatusCode::OK, &markup, POLICY)
}

const ICON: &str = "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 32 32' fill='none' \
    stroke-width='3' stroke-linecap='round'%3E%3Cpath d='M3 7c6-2.6 20-2.6 26 0' stroke='%237a4a2b'/%3E%3Cpath d='M9 \
    6v22' stroke='%23b3411f'/%3E%3Cpath d='M16 5v18' stroke='%230f6b73'/%3E%3Cpath d='M23 6v22' \
    stroke='%23b07a10'/%3E%3Cg stroke='none'%3E%3Ccircle cx='9' cy='17' r='3.5' fill='%23b3411f'/%3E%3Ccircle cx='16' \
    cy='14' r='3.5' fill='%230f6b73'/%3E%3Ccircle cx='23' cy='21' r='3.5' fill='%23b07a10'/%3E%3C/g%3E%3C/svg%3E";

pub(super) fn respond(status: StatusCode, markup: &Markup, policy: &str) -> Response {
    let mut response = (status, Html(markup.0.clone())).into_response();
    let headers = response.headers_mut();
    if let Ok(policy) = HeaderValue::try_from(policy) {
        headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}

pub(super) fn error_page(frame: &Frame<'_>, error: &ServiceError) -> Response {
    let head = match error.kind {
        ErrorKind::NotFound => "Not found",
        ErrorKind::Busy => "Server busy",
        _ => "Request failed",
    };
    let content = html! {
        div.empty {
            h1 { (head) }
            p { (words::sentence(&error.message)) }
            div.actions { a.button href="/" { "Go to the overview" } a.button href="/jobs" { "All jobs" } }
        }
    };
    let mut response = page(frame, &content);
    *response.status_mut() = StatusCode::from_u16(error.kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

#[cfg(test)]
mod tests {
    use super::theme;
    use axum::http::{HeaderMap, HeaderValue, header};

    #[test]
    fn cookie_accepts_only_known_themes() {
        for (cookie, wanted) in [
            ("quipu_theme=dark", Some("dark")),
            ("a=b; quipu_theme=light", Some("light")),
            ("quipu_theme=\"><script>", None),
            ("x", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::COOKIE, HeaderValue::from_str(cookie).unwrap());
            assert_eq!(theme(&headers), wanted, "{cookie}");
        }
        assert_eq!(theme(&HeaderMap::new()), None);
    }
}
