//! Styles and scripts, which are part of the binary.

use crate::web::headers::IMMUTABLE;
use axum::extract::Path;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::LazyLock;

const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";

const FILES: &[(&str, &str, &str)] = &[
    ("style.css", CSS, include_str!("assets/style.css")),
    ("parts.css", CSS, include_str!("assets/parts.css")),
    ("admin.js", JS, include_str!("assets/admin.js")),
    ("api.js", JS, include_str!("assets/api.js")),
    ("jobs.js", JS, include_str!("assets/jobs.js")),
    ("page.js", JS, include_str!("assets/page.js")),
    ("live.js", JS, include_str!("assets/live.js")),
    ("morph.js", JS, include_str!("assets/morph.js")),
    ("literal.js", JS, include_str!("assets/literal.js")),
    ("workbook.js", JS, include_str!("assets/workbook.js")),
    ("try.js", JS, include_str!("assets/try.js")),
];

/// The styles of the login page, which are inlined because fetching an asset needs a token.
pub(super) const LOGIN_STYLE: &str = include_str!("assets/style.css");

/// A digest of all assets. It is part of their URLs, so that browsers may cache them indefinitely.
static BUILD: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for (name, _, text) in FILES {
        hasher.update(name.as_bytes()).update(&[0]).update(text.as_bytes()).update(&[0]);
    }
    hasher.finalize().to_hex()[..12].to_owned()
});

pub(super) fn path(name: &str) -> String {
    format!("/ui/{}/{name}", *BUILD)
}

pub(super) async fn file(Path((build, name)): Path<(String, String)>) -> Response {
    let Some((_, media_type, text)) = FILES.iter().find(|(known, ..)| *known == name) else {
        return (StatusCode::NOT_FOUND, "there is no such file\n").into_response();
    };
    let mut response = ([(header::CONTENT_TYPE, HeaderValue::from_static(media_type))], *text).into_response();
    if build == *BUILD {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
    }
    response
}
