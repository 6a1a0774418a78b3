//! Resolves the client behind trusted proxies, from `Forwarded` (RFC 7239) and `X-Forwarded-*`.
//!
//! Each proxy appends its own client to the list. The list is therefore read from its end, for as long as the writer of
//! an entry is trusted. Earlier entries may be forged, and may even contain an unterminated quote.

use super::limiter::Connection;
use super::refusal::Refusal;
use axum::http::HeaderMap;
use axum::http::uri::Authority;
use quipu_api::service::Code;
use quipu_node::config::Network;
use std::net::{IpAddr, SocketAddr};

const FORWARDED: &str = "forwarded";
const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";
const FORWARDED_HOST: &str = "x-forwarded-host";

/// What one proxy reports about the request that it received: the client's address, the scheme and the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Hop {
    client: Option<IpAddr>,
    scheme: Option<String>,
    host: Option<String>,
}

/// Replaces the peer of `connection` with the client behind trusted proxies, or behind a relaying master. Headers from
/// untrusted peers are ignored.
pub(crate) fn resolve_client_address(
    trusted: &[Network],
    connection: &mut Connection,
    headers: &HeaderMap,
) -> Result<(), Refusal> {
    if connection.is_master {
        // The relaying master has already resolved the client behind its own proxies, so use the address that it
        // reports.
        let Some(hop) = hops(headers)?.into_iter().next() else { return Ok(()) };
        let client = hop.client.or(connection.peer);
        return set_client(connection, client, hop);
    }
    let is_trusted = |address: IpAddr| trusted.iter().any(|network| network.contains(address));
    let Some(mut client) = connection.peer.filter(|peer| is_trusted(*peer)) else { return Ok(()) };
    let mut outermost = None;
    for hop in hops(headers)? {
        let next = hop.client;
        outermost = Some(hop);
        match next {
            Some(next) => client = next,
            None => break,
        }
        if !is_trusted(client) {
            break;
        }
    }
    let Some(hop) = outermost else { return Ok(()) };
    set_client(connection, Some(client), hop)
}

fn set_client(connection: &mut Connection, client: Option<IpAddr>, hop: Hop) -> Result<(), Refusal> {
    connection.peer = client;
    connection.is_secure = hop.scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    connection.outer_host = match hop.host.map(|host| host.parse::<Authority>()) {
        Some(Err(_)) => return Err(bad("the host that a proxy names is not a host and a port".into())),
        host => host.and_then(Result::ok),
    };
    Ok(())
}

fn bad(message: String) -> Refusal {
    Refusal::new(Code::BadHeader, message)
}

/// Returns the reports of the proxies, nearest first.
fn hops(headers: &HeaderMap) -> Result<Vec<Hop>, Refusal> {
    let [standard, clients, schemes, hosts] =
        [FORWARDED, FORWARDED_FOR, FORWARDED_PROTO, FORWARDED_HOST].map(|name| list(headers, name));
    if standard.is_empty() {
        // Many proxies append to `X-Forwarded-For` but overwrite the scheme and host headers. The lists may therefore
        // differ in length, and are aligned at the entry of the nearest proxy.
        let element = |list: &[String], at: usize| list.get(at).or(list.last()).cloned();
        let count = clients.len().max(usize::from(!schemes.is_empty() || !hosts.is_empty()));
        let hop = |at: usize| Hop {
            client: clients.get(at).and_then(|client| address(client)),
            scheme: element(&schemes, at),
            host: element(&hosts, at),
        };
        return Ok((0..count).map(hop).collect());
    }
    if !(clients.is_empty() && schemes.is_empty() && hosts.is_empty()) {
        // Refuse a request with both `Forwarded` and `X-Forwarded-*`. A proxy writes only one of the two kinds and
        // passes the other on unchanged, so the client could have forged it.
        let message = "the request has both Forwarded and X-Forwarded headers, and one kind may be the client's own; have \
                       the proxy remove the kind that it does not write";
        return Err(bad(message.into()));
    }
    Ok(standard.iter().map(|element| hop(element)).collect())
}

/// Returns the elements of a list that may span several headers, last first.
fn list(headers: &HeaderMap, name: &str) -> Vec<String> {
    let values = headers.get_all(name).iter().rev().map(|value| String::from_utf8_lossy(value.as_bytes()));
    values.flat_map(|text| split(&text, ',').map(|element| element.trim().to_owned()).collect::<Vec<_>>()).collect()
}

/// Splits a text, last part first. Separators inside quotes are ignored.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.rsplit(move |c: char| {
        is_quoted ^= c == '"';
        c == separator && !is_quoted
    })
}

/// Parses an element of `Forwarded`, such as `for="[2001:db8::1]:4711";proto=https;host=quipu.example`.
fn hop(element: &str) -> Hop {
    let mut hop = Hop::default();
    for (name, value) in split(element, ';').filter_map(|pair| pair.split_once('=')) {
        let value = value.trim().trim_matches('"');
        match name.trim().to_ascii_lowercase().as_str() {
            "for" => hop.client = address(value),
            "proto" => hop.scheme = Some(value.to_owned()),
            "host" => hop.host = Some(value.to_owned()),
            _ => {}
        }
    }
    hop
}

/// Parses an address, with or without a port. Returns `None` if the proxy hides it (`unknown`, `_gate`).
fn address(text: &str) -> Option<IpAddr> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let address = bare.parse().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    /// Returns the resolved client, whether it uses TLS, and the host that it names.
    fn seen(peer: &str, headers: &[(&'static str, &str)]) -> (String, bool, Option<String>) {
        let trusted = ["10.0.0.0/8", "::1"].map(|text| text.parse().unwrap());
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        let mut connection = Connection { peer: Some(peer.parse().unwrap()), ..Connection::default() };
        resolve_client_address(&trusted, &mut connection, &map)
            .unwrap_or_else(|refusal| panic!("{}", refusal.into_error()));
        let host = connection.outer_host.map(|host| host.to_string());
        (connection.peer.unwrap().to_string(), connection.is_secure, host)
    }

    fn at(client: &str, is_secure: bool, host: Option<&str>) -> (String, bool, Option<String>) {
        (client.to_owned(), is_secure, host.map(str::to_owned))
    }

    #[test]
    fn headers_of_untrusted_peers_are_ignored() {
        let headers =
            [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https"), ("x-forwarded-host", "q.example")];
        assert_eq!(seen("10.0.0.1", &headers), at("192.0.2.1", true, Some("q.example")));
        assert_eq!(seen("::ffff:10.0.0.1", &headers), at("192.0.2.1", true, Some("q.example")));
        assert_eq!(seen("192.0.2.9", &headers), at("192.0.2.9", false, None));
        assert_eq!(seen("10.0.0.1", &[]), at("10.0.0.1", false, None));
        assert_eq!(seen("10.0.0.1", &[("x-forwarded-proto", "https")]), at("10.0.0.1", true, None));
    }

    #[test]
    fn forwarding_entries_forged_by_the_client_are_ignored() {
        // The client has sent the first address, and the outer proxy has added the second one.
        let forged = [("x-forwarded-for", "203.0.113.7, 192.0.2.1"), ("x-forwarded-for", "10.0.0.2")];
        assert_eq!(seen("10.0.0.1", &forged).0, "192.0.2.1");
        let forged = [("forwarded", "for=10.9.9.9;proto=https, for=192.0.2.1;proto=http;host=q.example")];
        assert_eq!(seen("::1", &forged), at("192.0.2.1", false, Some("q.example")));
        // Malformed input from the client does not hide the proxy's entry after it.
        for junk in ["\"", "é", "for=\"", "for=\"a, for=\"b\""] {
            for (name, added) in [("x-forwarded-for", "192.0.2.1"), ("forwarded", "for=\"192.0.2.1:80\";proto=https")] {
                let text = format!("{junk}, {added}");
                assert_eq!(seen("10.0.0.1", &[(name, &text)]).0, "192.0.2.1", "{name}: {text}");
            }
        }
    }

    #[test]
    fn elements_of_the_forwarded_header_are_parsed() {
        let one = [("forwarded", "For=\"[2001:db8::1]:4711\";Proto=HTTPS ; host=\"q.example:8443\";by=_a")];
        assert_eq!(seen("10.0.0.1", &one), at("2001:db8::1", true, Some("q.example:8443")));
        assert_eq!(seen("10.0.0.1", &[("forwarded", "for=unknown;proto=https")]), at("10.0.0.1", true, None));
        assert_eq!(seen("10.0.0.1", &[("forwarded", "for=\"a,b;c\", for=192.0.2.1:80")]).0, "192.0.2.1");
        assert_eq!(seen("10.0.0.1", &[("forwarded", ",;=,\"")]), at("10.0.0.1", false, None));
    }

    #[test]
    fn mixed_forwarding_headers_are_refused() {
        let mut headers = HeaderMap::new();
        headers.insert(FORWARDED, HeaderValue::from_static("for=203.0.113.7"));
        headers.insert(FORWARDED_FOR, HeaderValue::from_static("192.0.2.1"));
        let mut connection = Connection { peer: Some([10, 0, 0, 1].into()), ..Connection::default() };
        let refused = resolve_client_address(&["10.0.0.1".parse().unwrap()], &mut connection, &headers).unwrap_err();
        assert!(refused.into_error().message.contains("have the proxy remove"));
        assert!(resolve_client_address(&[], &mut connection, &headers).is_ok());
    }
}
