//! Metrics of the job log: how long commits take and how many commands share one.

use super::jobs::{NAMESPACES_EXPORTED_MAX, OTHERS};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_master_store::Store;
use quipu_master_store::collect::{gauge, gauges};
use quipu_master_store::ledger::{ByteLedger, StoredKind};
use quipu_master_store::memory::HeldKind;
use quipu_spec::access::Namespace;
use std::fmt;
use std::sync::{Arc, Weak};

/// The label for memory charged to callers who see all namespaces. No namespace can have this name.
const ALL_NAMESPACES: &str = "_all";

/// Reads the store's size at each scrape.
pub struct StoreCollector {
    /// A weak reference, so that a closed store's metrics are no longer exported.
    pub store: Weak<Store>,
    pub ledger: Arc<ByteLedger>,
}

impl fmt::Debug for StoreCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreCollector").finish_non_exhaustive()
    }
}

impl Collector for StoreCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let Some(store) = self.store.upgrade() else { return Ok(()) };
        gauge(
            encoder,
            "quipu_store_waiting_bytes",
            "Bytes of commands that are not yet committed",
            store.waiting_bytes() as f64,
        )?;
        let stopped = i64::from(store.failure().is_some());
        gauge(encoder, "quipu_store_stopped", "1 if the job log has failed and accepts no more writes", stopped)?;
        if let Some(disk) = store.disk_use() {
            let bytes = |bytes: u64| bytes as f64;
            gauge(
                encoder,
                "quipu_store_disk_bytes",
                "Bytes of the job log on the disk, its journals included",
                bytes(disk.bytes),
            )?;
            gauge(
                encoder,
                "quipu_store_journal_bytes",
                "Bytes of the job log's journals, which are replayed at startup",
                bytes(disk.journal_bytes),
            )?;
        }
        let (stored, held) = (self.ledger.stored(), self.ledger.memory().held());
        let stored = by_namespace(StoredKind::ALL.map(StoredKind::name), &stored, Namespace::as_str);
        gauges(encoder, "quipu_stored_bytes", "Bytes on the disk that count against a namespace's quotas", stored)?;
        let held = by_namespace(HeldKind::ALL.map(HeldKind::name), &held, |name| {
            name.as_ref().map_or(ALL_NAMESPACES, Namespace::as_str)
        });
        gauges(encoder, "quipu_memory_bytes", "Bytes of memory that are charged to a namespace", held)?;
        if let Some(space) = self.ledger.disk().space() {
            gauge(
                encoder,
                "quipu_disk_free_bytes",
                "Free bytes on the disk of the data directory",
                space.free_bytes as f64,
            )?;
            gauge(
                encoder,
                "quipu_disk_reserved_bytes",
                "Bytes of that disk that results and uploads must leave free (limits.disk_free_min_bytes)",
                space.free_min_bytes as f64,
            )?;
        }
        Ok(())
    }
}

/// Returns the bytes of each namespace and kind, with the namespaces beyond the limit summed under [`OTHERS`].
fn by_namespace<'a, N, const KINDS: usize>(
    kinds: [&'a str; KINDS],
    accounts: &'a [(N, [u64; KINDS])],
    name: impl Fn(&'a N) -> &'a str,
) -> Vec<([(&'static str, &'a str); 2], f64)> {
    let (named, others) = accounts.split_at(accounts.len().min(NAMESPACES_EXPORTED_MAX));
    let mut lines: Vec<_> = named.iter().map(|(owner, bytes)| (name(owner), *bytes)).collect();
    if !others.is_empty() {
        lines.push((OTHERS, std::array::from_fn(|kind| others.iter().map(|(_, bytes)| bytes[kind]).sum())));
    }
    let by_kind = |(name, bytes): (&'a str, [u64; KINDS])| {
        kinds.into_iter().zip(bytes).map(move |(kind, bytes)| ([("namespace", name), ("kind", kind)], bytes as f64))
    };
    lines.into_iter().flat_map(by_kind).collect()
}
