//! Guards requests to web servers whose URLs come from tenants. A tenant must not be able to reach private addresses
//! through a node.

use crate::config::Network;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::net::SocketAddr;
use std::sync::Arc;

/// An HTTP connector that resolves host names only to addresses that are public or in the listed networks, and follows
/// no redirects.
#[derive(Clone, Debug)]
pub(super) struct GuardedWeb(pub(super) Vec<Network>);

#[derive(Debug, thiserror::Error)]
#[error("{0} resolves to no address that is public or in cluster.shared_networks")]
pub(super) struct PrivateHost(String);

impl GuardedWeb {
    pub(super) fn reachable(&self, host: &str, found: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, PrivateHost> {
        let good: Vec<_> = found.into_iter().filter(|address| Network::may_reach(&self.0, address.ip())).collect();
        if good.is_empty() { Err(PrivateHost(host.to_owned())) } else { Ok(good) }
    }
}

impl Resolve for GuardedWeb {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            Ok(Box::new(guard.reachable(name.as_str(), found)?.into_iter()) as Addrs)
        })
    }
}

impl HttpConnector for GuardedWeb {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        // Disable proxies, because a proxy would resolve host names itself and so bypass the address check.
        let client = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(Arc::new(self.clone()))
            .timeout(super::REQUEST_TIMEOUT)
            .build();
        client
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}
