//! The allowlist of webhook hosts. It prevents server-side request forgery through the master.

use quipu_api::service::{Code, ServiceError};
use quipu_node::config::Network;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::net::{IpAddr, SocketAddr};

const URL_BYTES_MAX: usize = 1_024;

/// The allowed webhook hosts: host names, wildcards such as `*.example.com`, and networks.
#[derive(Clone, Debug, Default)]
pub struct WebhookHosts {
    names: Vec<String>,
    networks: Vec<Network>,
}

impl WebhookHosts {
    /// Parses the entries of `master.webhook_hosts`.
    pub fn new(entries: &[String]) -> Self {
        let mut hosts = Self::default();
        for entry in entries {
            match entry.parse() {
                Ok(network) => hosts.networks.push(network),
                Err(_) => hosts.names.push(entry.to_ascii_lowercase()),
            }
        }
        hosts
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.networks.is_empty()
    }

    /// Parses a webhook URL, and checks that its host is allowed. The addresses that a host name resolves to are not
    /// checked here, but each time that the webhook is called.
    pub fn check(&self, text: &str) -> Result<Url, ServiceError> {
        let bad = |what: &str| {
            ServiceError::new(Code::BadWebhook, format!("the URL to notify {what}; give https://HOST/PATH"))
        };
        if text.len() > URL_BYTES_MAX {
            return Err(bad(&format!("has more than {URL_BYTES_MAX} bytes")));
        }
        let url = Url::parse(text).map_err(|error| bad(&format!("does not parse ({error})")))?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(bad("begins with neither http:// nor https://"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(bad("has a user name or a password in it; calls are signed"));
        }
        let host = url.host_str().ok_or_else(|| bad("has no host"))?.to_ascii_lowercase();
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let is_listed = match bare.parse::<IpAddr>() {
            Ok(address) => self.networks.iter().any(|network| network.contains(address)),
            Err(_) => self.names.iter().any(|name| is_named(name, &host)),
        };
        if !is_listed {
            let message = format!(
                "this master may not notify {host:?}: an operator allows hosts with master.webhook_hosts; quipu submit --wait \
                 --on-end runs a command where it is submitted"
            );
            return Err(ServiceError::new(Code::WebhookNotAllowed, message));
        }
        Ok(url)
    }

    fn may_call(&self, address: IpAddr) -> bool {
        Network::may_reach(&self.networks, address)
    }
}

fn is_named(listed: &str, host: &str) -> bool {
    match listed.strip_prefix('*') {
        Some(parent) => host.len() > parent.len() && host.ends_with(parent),
        None => listed == host,
    }
}

impl Resolve for WebhookHosts {
    fn resolve(&self, name: Name) -> Resolving {
        let hosts = self.clone();
        Box::pin(async move {
            let found: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let good: Vec<SocketAddr> = found.iter().filter(|address| hosts.may_call(address.ip())).copied().collect();
            if good.is_empty()
                && let Some(private) = found.first()
            {
                let (name, private) = (name.as_str(), private.ip());
                let message =
                    format!("{name} resolves to {private}, which is not public and not in master.webhook_hosts");
                return Err(message.into());
            }
            Ok(Box::new(good.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::WebhookHosts;
    use quipu_api::service::Code;

    fn hosts() -> WebhookHosts {
        WebhookHosts::new(&["hooks.example.com", "*.internal", "10.1.0.0/16"].map(String::from))
    }

    #[test]
    fn webhooks_may_call_only_allowlisted_hosts() {
        let code = |url: &str| hosts().check(url).map(|_| ()).map_err(|error| error.known_code().unwrap());
        for good in
            ["https://hooks.example.com/x?y=1", "http://HOOKS.example.com:81", "http://a.internal", "http://10.1.2.3/"]
        {
            assert_eq!(code(good), Ok(()), "{good}");
        }
        for other in [
            "https://example.com",
            "https://evil-hooks.example.com",
            "https://internal",
            "http://10.2.0.1",
            "http://127.0.0.1:7402/v1/jobs",
            // Other ways to write 127.0.0.1.
            "http://2130706433/",
            "http://0x7f.1/",
            "http://[::ffff:127.0.0.1]/",
        ] {
            assert_eq!(code(other), Err(Code::WebhookNotAllowed), "{other}");
        }
        for bad in ["", "hooks.example.com", "file:///etc/passwd", "https://me:pw@hooks.example.com", "https:///x"] {
            assert!(matches!(code(bad), Err(Code::BadWebhook | Code::WebhookNotAllowed)), "{bad}");
        }
        assert_eq!(code(&format!("https://hooks.example.com/{}", "x".repeat(2_000))), Err(Code::BadWebhook));
        assert!(WebhookHosts::default().check("https://hooks.example.com").is_err(), "none without a list");
    }

    #[test]
    fn private_address_is_allowed_only_in_an_allowlisted_network() {
        let may_call = |address: &str| hosts().may_call(address.parse().unwrap());
        for public in ["8.8.8.8", "2606:4700::1111", "10.1.2.3"] {
            assert!(may_call(public), "{public}");
        }
        for private in
            ["10.2.0.1", "127.0.0.1", "169.254.169.254", "::1", "::ffff:127.0.0.1", "fd00::1", "64:ff9b::7f00:1"]
        {
            assert!(!may_call(private), "{private}");
        }
    }
}
