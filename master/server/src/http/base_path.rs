//! Serves pages and endpoints under a path prefix, such as `https://example.com/quipu/`.
//!
//! The rest of the server knows only paths from the root. This module strips the prefix from requests, and adds it to
//! links, redirects and cookies. Requests without the prefix are served too, so a proxy may strip it or keep it.

use super::relay::PassedOn;
use super::routing::Endpoints;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The path prefix of the dashboard's event streams, whose events contain HTML.
const LIVE: &str = "/live/";
/// The path prefix of the dashboard's scripts, whose source contains URL paths that need the base path.
const SCRIPTS: &str = "/ui/";

#[derive(Debug)]
pub(super) struct BasePath {
    /// The prefix, with a leading slash and no trailing slash.
    path: String,
    /// The first path segment of every endpoint, such as `v1`.
    segments: BTreeSet<String>,
}

/// The syntax of a response body, which determines where it contains URL paths.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Text {
    /// HTML, with paths in attributes. In a server-sent event, the attributes' quotes are escaped.
    Markup,
    /// JavaScript, with paths in string literals.
    Script,
}

impl BasePath {
    /// Creates a base path. Returns `None` if the first segment of `path` is also the first segment of an endpoint's
    /// path, which would make requests ambiguous.
    pub(super) fn new(path: &str, endpoints: &Endpoints) -> Option<Self> {
        let segments: BTreeSet<String> = endpoints.paths().map(|path| first_segment(path).to_owned()).collect();
        let is_free = !segments.contains(first_segment(path));
        is_free.then(|| Self { path: path.to_owned(), segments })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.path
    }

    fn strip(&self, uri: &Uri) -> Option<Uri> {
        let rest = uri.path_and_query()?.as_str().strip_prefix(&self.path)?;
        let rest = match rest.chars().next() {
            Some('/') => rest.to_owned(),
            None | Some('?') => format!("/{rest}"),
            Some(_) => return None,
        };
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(PathAndQuery::try_from(rest).ok()?);
        Uri::from_parts(parts).ok()
    }

    /// Returns `text` with the base path inserted before every endpoint path.
    fn moved(&self, text: &str, kind: Text) -> String {
        let mut moved = String::with_capacity(text.len() + text.len() / 16);
        let mut copied = 0;
        for (at, _) in text.match_indices('/') {
            if self.begins_path(&text[..at], &text[at..], kind) {
                moved.push_str(&text[copied..at]);
                moved.push_str(&self.path);
                copied = at;
            }
        }
        moved + &text[copied..]
    }

    fn begins_path(&self, before: &str, path: &str, kind: Text) -> bool {
        let is_link = match kind {
            Text::Markup => {
                let name = before.strip_suffix("=\"").or_else(|| before.strip_suffix("=\\\""));
                // The `value` and `title` attributes hold user input, which must not be rewritten.
                name.is_some_and(|name| !name.ends_with(" value") && !name.ends_with(" title"))
            }
            Text::Script => before.ends_with(['\'', '`']) && !first_segment(path).is_empty(),
        };
        is_link && self.segments.contains(first_segment(path))
    }

    fn moved_bytes(&self, text: &Bytes, kind: Text) -> Bytes {
        // A body that is not UTF-8 has no links to rewrite, so it is returned unchanged.
        std::str::from_utf8(text).map_or_else(|_| text.clone(), |text| self.moved(text, kind).into())
    }

    fn move_headers(&self, headers: &mut HeaderMap) {
        if let Some(location) = headers.get_mut(header::LOCATION)
            && let Ok(path) = location.to_str()
            && path.starts_with('/')
            && let Ok(moved) = HeaderValue::try_from(format!("{}{path}", self.path))
        {
            *location = moved;
        }
        if let Some(cookie) = headers.get_mut(header::SET_COOKIE)
            && let Ok(text) = cookie.to_str()
            && let Ok(mut moved) = HeaderValue::try_from(text.replace("; Path=/;", &format!("; Path={}/;", self.path)))
        {
            moved.set_sensitive(true);
            *cookie = moved;
        }
    }

    /// Adds the base path to a response. Each chunk of a rewritten body is a whole page, script or event.
    fn move_response(self: Arc<Self>, path: &str, mut response: Response) -> Response {
        self.move_headers(response.headers_mut());
        let media_type = response.headers().get(header::CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
        let kind = match media_type.split(|byte| *byte == b';').next().unwrap_or_default() {
            b"text/html" => Text::Markup,
            b"text/event-stream" if path.starts_with(LIVE) => Text::Markup,
            b"text/javascript" if path.starts_with(SCRIPTS) => Text::Script,
            _ => return response,
        };
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.map(|body| {
            let moved = move |chunk: Bytes| self.moved_bytes(&chunk, kind);
            Body::from_stream(body.into_data_stream().map(move |chunk| chunk.map(&moved)))
        })
    }
}

fn first_segment(path: &str) -> &str {
    let path = path.strip_prefix('/').unwrap_or(path);
    path.split(|c: char| !(c.is_ascii_alphanumeric() || "._-~".contains(c))).next().unwrap_or_default()
}

pub(super) async fn serve_under(State(base): State<Arc<BasePath>>, mut request: Request, next: Next) -> Response {
    if let Some(uri) = base.strip(request.uri()) {
        *request.uri_mut() = uri;
    }
    let path = request.uri().path().to_owned();
    let response = next.run(request).await;
    if response.extensions().get::<PassedOn>().is_some() {
        return response;
    }
    base.move_response(&path, response)
}

#[cfg(test)]
mod tests {
    use super::super::endpoints::all;
    use super::super::routing::Endpoints;
    use super::{BasePath, Text};

    fn base() -> BasePath {
        BasePath::new("/quipu", &Endpoints::new(all())).unwrap()
    }

    #[test]
    fn base_path_is_stripped_only_at_a_segment_boundary() {
        for (asked, served) in [
            ("/quipu/jobs?state=failed", Some("/jobs?state=failed")),
            ("/quipu", Some("/")),
            ("/quipu?x=1", Some("/?x=1")),
            ("https://a.example/quipu/v1/jobs", Some("https://a.example/v1/jobs")),
            ("/quipus/jobs", None),
            ("/jobs", None),
        ] {
            let stripped = base().strip(&asked.parse().unwrap()).map(|uri| uri.to_string());
            assert_eq!(stripped.as_deref(), served, "{asked}");
        }
    }

    #[test]
    fn base_path_is_added_only_to_links() {
        for (kind, text, moved) in [
            (Text::Markup, r#"<a href="/">a/b</a>"#, r#"<a href="/quipu/">a/b</a>"#),
            (Text::Markup, r#"<b data-next="/jobs?x">"/jobs"</b>"#, r#"<b data-next="/quipu/jobs?x">"/jobs"</b>"#),
            (Text::Markup, r#"<input value="/jobs">"#, r#"<input value="/jobs">"#),
            (Text::Markup, r#"{"a":"<a href=\"/jobs/1\">"}"#, r#"{"a":"<a href=\"/quipu/jobs/1\">"}"#),
            (Text::Script, "fetch('/v1/x', `/jobs/${id}`)", "fetch('/quipu/v1/x', `/quipu/jobs/${id}`)"),
            (Text::Script, "a.split('/'); '/elsewhere'; 1 /jobs", "a.split('/'); '/elsewhere'; 1 /jobs"),
        ] {
            assert_eq!(base().moved(text, kind), moved);
        }
    }

    #[test]
    fn base_path_that_collides_with_an_endpoint_is_refused() {
        for path in ["/v1", "/jobs/of/us", "/ui"] {
            assert!(BasePath::new(path, &Endpoints::new(all())).is_none(), "{path}");
        }
    }
}
