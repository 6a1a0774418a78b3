//! Administration pages: uploads and, for operators, tokens, the audit log and the configuration.

use super::jobs::time;
use super::layout::{self, Frame, Section};
use super::{UiState, Who, format, node};
use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::Response;
use maud::{Markup, html};
use quipu_api::service::{Code, ServiceError};
use quipu_net::tasks;
use quipu_node::config::is_live;
use quipu_spec::access::{Caller, TokenView};
use serde_json::Value;

const ROWS_MAX: usize = 500;
/// The tabs with their paths. All but the first are for operators.
const TABS: [(&str, &str); 4] = [
    ("Uploads", "/admin/uploads"),
    ("Tokens", "/admin/tokens"),
    ("Audit log", "/admin/audit"),
    ("Configuration", "/admin/config"),
];

fn page(caller: &Caller, headers: &HeaderMap, title: &str, content: &Markup) -> Response {
    let frame = Frame { script: Some("admin.js"), ..Frame::plain(caller, headers, Section::Admin, title) };
    let content = html! {
        div.heading {
            h1 { (title) }
            @if node::may_drain(caller) {
                nav.filters aria-label="Administration" {
                    ul { @for (text, path) in TABS { li { a href=(path) aria-current=[(text == title).then_some("page")] { (text) } } } }
                }
            }
        }
        (content)
    };
    layout::page(&frame, &content)
}

/// Renders a table that the page's script filters as the user types.
fn table<const N: usize>(about: &str, heads: [&str; N], rows: impl ExactSizeIterator<Item = [Markup; N]>) -> Markup {
    let total = rows.len();
    html! {
        section {
            div.filters {
                p.note { (about) @if total > ROWS_MAX { " The first " (ROWS_MAX) " of " (format::count(total as u64)) "." } }
                @if total > 0 { input id="narrow" type="search" aria-label="Filter the rows" placeholder="Filter" hidden; }
            }
            @if total == 0 { div.empty { p { "No entries." } } } @else {
                table.attempts.records {
                    thead { tr { @for head in heads { th scope="col" { (head) } } } }
                    tbody {
                        @for row in rows.take(ROWS_MAX) {
                            tr { @for (head, cell) in heads.iter().zip(row) { td data-label=(head) { (cell) } } }
                        }
                    }
                }
            }
        }
    }
}

pub(super) async fn uploads(State(ui): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let (uploads, namespace) = (ui.sources.uploads.clone(), caller.namespace.clone());
    let listed = tasks::spawn_blocking(move || Some(uploads?.list(namespace.as_ref(), ROWS_MAX))).await;
    let rows = listed.ok().flatten().unwrap_or_default().into_iter().map(|(at_ms, owner, upload)| {
        [html! { code { (upload.digest) } }, html! { (owner) }, html! { (format::bytes(upload.bytes)) }, time(at_ms)]
    });
    let about = format!(
        "Tables uploaded by clients; at most {ROWS_MAX} are listed. An upload is deleted some time after its last job is."
    );
    page(&caller, &headers, "Uploads", &table(&about, ["Digest", "Namespace", "Size", "Uploaded"], rows))
}

pub(super) async fn tokens(State(ui): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let tokens = match ui.service.tokens().await {
        Ok(tokens) => tokens,
        Err(error) => return super::error_page(&caller, &headers, &error),
    };
    let heads = ["Name", "Role", "Namespace", "Created", "Expires", "Action"];
    let content = html! {
        form.card id="new-token" autocomplete="off" {
            h2 { "New token" }
            div.inputs {
                label.field { "Name" input name="name" type="text" required; }
                label.field { "Role" select name="role" { @for role in ["read", "submit", "operate"] { option { (role) } } } }
                label.field { "Namespace" input name="namespace" type="text" placeholder="all"; }
                label.field { "Expiry in days" input name="days" type="text" inputmode="numeric" pattern="[1-9][0-9]*" placeholder="never"; }
            }
            div.actions { button.primary type="submit" { "Create token" } }
            p.newer id="issued" tabindex="-1" hidden {
                "Copy it now; it is not shown again: " code {} " " a href="/admin/tokens" { "Done" }
            }
        }
        (table("Newest first. The token derived from the cluster secret is not listed.", heads, tokens.iter().rev().map(token_row)))
    };
    page(&caller, &headers, "Tokens", &content)
}

fn token_row(token: &TokenView) -> [Markup; 6] {
    [
        html! { (token.name) span.sub { "#" (token.id) } },
        html! { (token.role) },
        html! { (token.namespace.as_ref().map_or("all", |namespace| namespace.as_str())) },
        time(token.created_at_ms),
        token.expires_at_ms.map_or_else(|| html! { "never" }, time),
        html! {
            button.danger type="button" data-action="DELETE" data-path={ "/v1/tokens/" (token.id) } data-next="/admin/tokens"
                data-confirm={ "Revoke " (token.name) "? Requests that use it will be rejected." }
                data-yes="Revoke token" data-no="Keep token" { "Revoke" }
        },
    ]
}

pub(super) async fn audit(State(ui): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let read = match &ui.audit {
        Some(log) => log.latest(ROWS_MAX).await,
        None => Ok(Vec::new()),
    };
    let entries = match read {
        Ok(entries) => entries,
        Err(error) => {
            return super::error_page(
                &caller,
                &headers,
                &ServiceError::new(Code::List, format!("read the audit log: {error}")),
            );
        }
    };
    let about = "Recent changes and rejected requests on this master, newest first.";
    page(
        &caller,
        &headers,
        "Audit log",
        &table(about, ["Time", "Caller", "Request", "Status"], entries.iter().map(audit_row)),
    )
}

fn audit_row(entry: &Value) -> [Markup; 4] {
    let text = |key: &str| entry[key].as_str().unwrap_or_default();
    let status = entry["status"].as_u64().unwrap_or_default();
    [
        time(entry["at_ms"].as_u64().unwrap_or_default()),
        html! { (entry["caller"].as_str().unwrap_or("no token")) span.sub { (text("peer")) " " (text("namespace")) } },
        html! {
            code { (text("method")) " " (text("path")) }
            span.sub { (text("location")) @if let Some(jobs) = entry["changed"].as_u64() { (format::counted(jobs, "job")) " changed" } }
        },
        html! { span.bad[status >= 400] { (status) } },
    ]
}

pub(super) async fn config(State(ui): UiState, Extension(caller): Who, headers: HeaderMap) -> Response {
    let mut settings = ui.sources.settings.get().to_vec();
    settings.sort_by_key(|setting| setting.source == "default");
    let rows = settings.iter().map(|setting| {
        let key = html! { code { (setting.key) } @if is_live(&setting.key) { span.tag { "live" } } };
        [key, html! { code { (setting.value) } }, html! { (setting.source) }]
    });
    let about = "The effective configuration of this master, non-default keys first. Keys marked live can be reloaded without a restart.";
    page(&caller, &headers, "Configuration", &table(about, ["Key", "Value", "Source"], rows))
}
