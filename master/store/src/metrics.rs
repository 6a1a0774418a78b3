//! Metrics of commits.

use crate::histogram::{AtomicHistogram, Buckets};
use prometheus_client::registry::Registry;

#[derive(Clone, Debug)]
pub struct StoreMetrics {
    /// The duration of each commit, until it is durable on disk.
    pub commit: AtomicHistogram,
    pub commit_commands: AtomicHistogram,
}

impl Default for StoreMetrics {
    fn default() -> Self {
        Self { commit: AtomicHistogram::new(Buckets::LATENCY), commit_commands: AtomicHistogram::new(Buckets::COUNT) }
    }
}

impl StoreMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "quipu_store_commit_seconds",
            "Time to commit to the job log, including the sync to disk",
            self.commit.clone(),
        );
        registry.register("quipu_store_commit_commands", "Commands per commit", self.commit_commands.clone());
    }
}
