//! The object stores that a node's configuration allows.

use super::ObjectStores;
use crate::config::{Config, NamespaceQuota};
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;

impl Config {
    /// Returns a master's object stores. They allow the cluster-wide URL prefixes, which apply to namespaces without
    /// prefixes of their own.
    pub fn master_stores(&self) -> ObjectStores {
        self.stores_with(&BTreeMap::new())
    }

    /// Returns a worker's object stores. They allow the cluster-wide URL prefixes and the prefixes of every namespace.
    pub fn worker_stores(&self) -> ObjectStores {
        self.stores_with(&self.namespaces)
    }

    fn stores_with(&self, namespaces: &BTreeMap<Namespace, NamespaceQuota>) -> ObjectStores {
        let inputs = namespaces.values().filter_map(|quota| quota.shared_urls.as_ref()).flatten();
        let inputs = self.cluster.shared_urls.iter().chain(inputs).cloned().collect();
        let outputs = namespaces.values().filter_map(|quota| quota.output_urls.as_ref()).flatten();
        let outputs = self.cluster.output_urls.iter().chain(outputs).cloned().collect();
        ObjectStores::for_node(&self.limits, [inputs, outputs], self.cluster.shared_networks.clone())
    }
}
