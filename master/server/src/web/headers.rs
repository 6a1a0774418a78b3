//! Headers of requests and responses.

use super::refusal::Refusal;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use quipu_api::service::Code;

/// `Retry-After` when too many requests or streams are open. It is short, because most requests take milliseconds.
pub(crate) const BUSY_RETRY_AFTER_S: u64 = 1;
/// `Cache-Control` of a file whose name changes with its content.
pub(crate) const IMMUTABLE: &str = "private, max-age=31536000, immutable";

/// `Cache-Control` of a stream. It forbids compression by a proxy, which would hold chunks back.
pub(crate) const STREAMED: &str = "no-store, no-transform";
/// The header whose value `no` tells nginx and compatible proxies to forward each chunk immediately.
pub(crate) const BUFFERING: &str = "x-accel-buffering";

/// Returns the value of a header that may occur only once.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Refusal> {
    let mut values = headers.get_all(name).iter();
    let (first, second) = (values.next(), values.next());
    if second.is_some() {
        return Err(bad_header(name, "appears more than once"));
    }
    match first.map(HeaderValue::to_str) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text)),
        Some(Err(_)) => Err(bad_header(name, "is not visible ASCII")),
    }
}

fn bad_header(name: &HeaderName, what: &str) -> Refusal {
    Refusal::new(Code::BadHeader, format!("the header {name} {what}"))
}

/// Returns whether the request accepts a media type (`Accept`, RFC 9110). Without the header, it accepts every type.
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let mut ranges =
        headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).flat_map(|text| text.split(','));
    let essence = |text: &str| text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let wanted = essence(media_type);
    let kind = wanted.split('/').next().unwrap_or_default();
    let mut has_accept = false;
    // The most specific media range takes precedence: `text/csv;q=0, */*` accepts all types except CSV.
    let mut best: Option<(u8, bool)> = None;
    for range in ranges.by_ref().filter(|range| !range.trim().is_empty()) {
        has_accept = true;
        let name = essence(range);
        let rank = match name.as_str() {
            "*/*" => 0,
            name if name.strip_suffix("/*") == Some(kind) => 1,
            name if name == wanted => 2,
            _ => continue,
        };
        if best.is_none_or(|(before, _)| before <= rank) {
            best = Some((rank, !is_refused(range)));
        }
    }
    !has_accept || best.is_some_and(|(_, taken)| taken)
}

/// Returns whether a media range of an `Accept` header has the weight `q=0`, which marks it as not acceptable.
fn is_refused(range: &str) -> bool {
    let weight = range.split(';').skip(1).find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case("q").then(|| value.trim().parse::<f32>().ok())?
    });
    weight == Some(0.0)
}

pub(crate) fn accepts_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|text| text.split(',')).any(|range| range.trim().starts_with("text/html"))
}

/// Returns the requested host: the authority of an absolute request URI, or else the value of the single `Host` header.
pub(crate) fn request_host(request: &Request) -> Result<Authority, Refusal> {
    let bad = |message: &str| Refusal::new(Code::BadHost, message);
    let header = single(request.headers(), &header::HOST)?;
    let named = match (request.uri().authority(), header) {
        (Some(authority), _) => authority.clone(),
        (None, Some(text)) => text.parse::<Authority>().map_err(|_| bad("the Host header is not a host and a port"))?,
        (None, None) => return Err(bad("there is no Host header")),
    };
    if named.as_str().contains('@') {
        return Err(bad("the host has a user name in it"));
    }
    Ok(named)
}

#[cfg(test)]
mod tests {
    use super::accepts;
    use axum::http::{HeaderMap, HeaderValue, header};

    #[test]
    fn most_specific_accept_range_wins() {
        for (accept, media_type, taken) in [
            (None, "text/csv", true),
            (Some(""), "text/csv", true),
            (Some("*/*"), "text/csv", true),
            (Some("text/*"), "text/csv; charset=utf-8", true),
            (Some("TEXT/CSV"), "text/csv; charset=utf-8", true),
            (Some("application/json, text/csv;q=0.5"), "text/csv", true),
            (Some("application/json"), "text/csv", false),
            (Some("text/csv;q=0, */*"), "text/csv", false),
            (Some("*/*;q=0, text/csv"), "text/csv", true),
            (Some("text/csv; q=0"), "text/csv", false),
            (Some("tex/*"), "text/csv", false),
            (Some("garbage"), "text/csv", false),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(accept) = accept {
                headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            }
            assert_eq!(accepts(&headers, media_type), taken, "{accept:?} {media_type}");
        }
    }
}
