//! The health of each master. Every master polls every other, so each can report it even without a leader.

use crate::raft::MemberId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How often the others are asked.
pub const PERIOD: Duration = Duration::from_millis(500);
/// A master that has not answered for this long is away.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Half of the difference of clocks at which gossip refuses a node, so that workers would not find it.
const SKEW_MAX_MS: u64 = 30_000;

/// What a master says of itself. Later versions add members at the end, which earlier ones do not read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MasterHealth {
    pub version: String,
    /// As [`FEATURE_LEVEL`](quipu_master_store::wire::FEATURE_LEVEL).
    pub feature_level: u32,
    pub now_ms: u64,
    /// Outputs and uploads that it lacks.
    pub missing: u64,
    /// Why it should not lead.
    pub trouble: Option<String>,
}

/// The last answers of the others.
#[derive(Default)]
pub struct HealthTable(Mutex<BTreeMap<MemberId, (Instant, MasterHealth)>>);

impl HealthTable {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, (Instant, MasterHealth)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn heard(&self, member: MemberId, health: MasterHealth) {
        self.lock().insert(member, (Instant::now(), health));
    }

    pub fn retain(&self, belongs: impl Fn(MemberId) -> bool) {
        self.lock().retain(|member, _| belongs(*member));
    }

    /// None for a master that is away.
    pub fn get(&self, member: MemberId) -> Option<MasterHealth> {
        self.lock().get(&member).filter(|(at, _)| at.elapsed() < SILENCE_MAX).map(|(_, health)| health.clone())
    }

    /// The lowest of all that have ever answered: one that is away may come back as it was.
    pub fn feature_level(&self) -> Option<u32> {
        self.lock().values().map(|(_, health)| health.feature_level).min()
    }

    /// Whether a clock differs from those of all others, of which there are two at least.
    pub fn is_clock_off(&self, now_ms: u64) -> bool {
        let others = self.lock();
        let up = || others.values().filter(|(at, _)| at.elapsed() < SILENCE_MAX);
        up().count() >= 2 && up().all(|(_, health)| health.now_ms.abs_diff(now_ms) > SKEW_MAX_MS)
    }
}
