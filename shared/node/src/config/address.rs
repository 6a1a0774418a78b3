//! Parses addresses leniently: `[::1]` equals `::1`, and the default port may be omitted.

use serde::{Deserialize, Deserializer, de::Error};
use std::net::{IpAddr, SocketAddr};

/// Text that is not a socket address. The message shows valid examples.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address such as 10.0.0.7:{usual_port} or [::1]:{usual_port}")]
pub struct InvalidSocketAddress {
    text: String,
    usual_port: u16,
}

/// Parses an IP address. IPv6 may be in brackets.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    match bare {
        Some(six) => six.parse().ok().filter(IpAddr::is_ipv6),
        None => text.parse().ok(),
    }
}

/// Parses `IP:PORT`, or a bare `IP` with `usual_port`.
pub fn parse_address(text: &str, usual_port: u16) -> Result<SocketAddr, InvalidSocketAddress> {
    let address = text.parse().ok().or_else(|| Some(SocketAddr::new(parse_ip(text)?, usual_port)));
    address.ok_or_else(|| InvalidSocketAddress { text: text.to_owned(), usual_port })
}

pub(super) fn listen_address<'de, D: Deserializer<'de>, const PORT: u16>(from: D) -> Result<SocketAddr, D::Error> {
    parse_address(&String::deserialize(from)?, PORT).map_err(D::Error::custom)
}

pub(super) fn optional_address<'de, D: Deserializer<'de>, const PORT: u16>(
    from: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.map(|text| parse_address(&text, PORT).map_err(D::Error::custom)).transpose()
}

#[cfg(test)]
mod tests {
    use super::{parse_address, parse_ip};

    #[test]
    fn address_may_omit_brackets_or_port() {
        for (text, wanted) in [
            ("::1", "[::1]:7400"),
            ("[::1]", "[::1]:7400"),
            ("[::1]:5", "[::1]:5"),
            ("0.0.0.0", "0.0.0.0:7400"),
            ("10.0.0.7:0", "10.0.0.7:0"),
        ] {
            assert_eq!(parse_address(text, 7400).map(|address| address.to_string()).as_deref(), Ok(wanted), "{text}");
        }
        for text in ["", "[]", "[::1", "[10.0.0.7]", "localhost", "::1]:7400", "10.0.0.7:"] {
            assert!(parse_address(text, 7400).is_err_and(|error| error.to_string().contains("[::1]:7400")), "{text}");
        }
        assert_eq!(parse_ip("[fd00::1]"), parse_ip("fd00::1"));
    }
}
