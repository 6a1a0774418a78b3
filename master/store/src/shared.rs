//! The interface between a store and a replicated log.

use super::disk::DiskKv;
use super::kv::Kv;
use super::metrics::StoreMetrics;
use super::record::{Meta, Table, decode};
use super::sequencer::Sequencer;
use super::{Opened, Store, StoreError};
use std::sync::{Arc, OnceLock};

/// Key in [`Table::Member`] of the record that says where the replicated log begins and ends.
pub const TAIL_KEY: &[u8] = b"tail";

/// Returns how many Raft votes and log entries this master has written, which other masters rely on.
pub fn promises(kv: &dyn Kv) -> Result<u64, StoreError> {
    kv.get(Table::Member, TAIL_KEY)?.map_or(Ok(0), |bytes| decode(Table::Member, &bytes))
}

impl Store {
    /// Returns the on-disk tables, or `None` for an in-memory store.
    pub fn disk(&self) -> Option<Arc<DiskKv>> {
        self.disk.clone()
    }
}

impl Opened {
    /// Returns the on-disk tables, or `None` for an in-memory store.
    pub fn disk(&self) -> Option<Arc<DiskKv>> {
        self.disk.clone()
    }

    /// Returns the store's metadata record.
    pub fn head(&self) -> Meta {
        self.meta
    }

    /// Replaces the store's metadata record, after entries of a replicated log were applied to the tables.
    pub fn set_head(&mut self, meta: Meta) {
        self.meta = meta;
    }

    /// Returns the metrics in which commits are counted.
    pub fn metrics(&self) -> StoreMetrics {
        self.metrics.clone()
    }

    /// Starts a store whose commands a replicated log orders and applies.
    pub fn start_replicated(self, sequencer: Box<dyn Sequencer>) -> Store {
        let Self { kv, disk, meta, lock, .. } = self;
        Store { kv, disk, id: meta.id, is_alone: false, replicas: OnceLock::new(), sequencer, _lock: lock }
    }
}
