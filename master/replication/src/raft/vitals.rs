//! The state of this master's disk and clock. It is readable while the log's own threads are blocked.

use parking_lot::Mutex;
use quipu_master_store::sequencer::unix_ms;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Maximum difference between two clocks that still agree. Gossip refuses a node at twice this difference.
pub(crate) const SKEW_MAX_MS: u64 = 30_000;
/// A disk counts as hung once a sync has lasted this many election timeouts, and at least [`STALL_MIN`].
const STALL_ELECTIONS: u32 = 2;
const STALL_MIN: Duration = Duration::from_secs(4);

pub struct Vitals {
    started: Instant,
    stall: Duration,
    sync_started: Mutex<Option<Instant>>,
    promises_synced: AtomicU64,
    /// The Unix time of `started`, according to the last clock reading that a quorum agreed with.
    verified_start_ms: Mutex<Option<u64>>,
}

impl Vitals {
    pub fn new(election: Duration) -> Self {
        let (sync_started, promises_synced, verified_start_ms) = Default::default();
        let stall = (election * STALL_ELECTIONS).max(STALL_MIN);
        Self { started: Instant::now(), stall, sync_started, promises_synced, verified_start_ms }
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Times a sync of the disk.
    pub(super) fn while_syncing<T>(&self, sync: impl FnOnce() -> T) -> T {
        *self.sync_started.lock() = Some(Instant::now());
        let synced = sync();
        *self.sync_started.lock() = None;
        synced
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.sync_started.lock().is_some_and(|started| started.elapsed() > self.stall)
    }

    pub(super) fn synced(&self, promises: u64) {
        self.promises_synced.fetch_max(promises, Ordering::Relaxed);
    }

    /// Returns the number of durable votes and appends. It never falls, unless the directory is replaced by an older
    /// copy.
    pub fn promises(&self) -> u64 {
        self.promises_synced.load(Ordering::Relaxed)
    }

    /// Records the result of comparing clocks, for [`Self::has_clock_jumped`].
    pub(crate) fn set_verified_start(&self, unix_ms: Option<u64>) {
        *self.verified_start_ms.lock() = unix_ms;
    }

    /// Returns whether the system clock has jumped since a quorum last agreed with it.
    pub(crate) fn has_clock_jumped(&self) -> bool {
        self.verified_start_ms.lock().is_some_and(|start_ms| has_jumped(start_ms, self.uptime(), unix_ms()))
    }
}

/// Returns whether the system clock has jumped since it showed `start_ms` at the start of the process.
pub(crate) fn has_jumped(start_ms: u64, uptime: Duration, now_ms: u64) -> bool {
    now_ms.abs_diff(start_ms.saturating_add(uptime.as_millis() as u64)) > SKEW_MAX_MS
}
