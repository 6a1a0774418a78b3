//! The health of each master. Every master polls every other, so each can report it even without a leader.

use crate::raft::MemberId;
use parking_lot::Mutex;
use quipu_master_store::record::default_at_end;
use quipu_spec::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use uuid::Uuid;

/// Polling interval for the other masters' health.
pub(crate) const PERIOD: Duration = Duration::from_millis(500);
/// A master that has not answered for this long is unreachable.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A master's report on its own health. Later versions append fields, which earlier versions ignore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MasterHealth {
    pub version: String,
    /// The master's [`FEATURE_LEVEL`](quipu_master_store::wire::FEATURE_LEVEL).
    pub feature_level: u32,
    pub now_ms: u64,
    /// Number of outputs and uploads that the master lacks.
    pub missing: u64,
    /// The reason why the master should not lead, if any.
    pub problem: Option<String>,
    /// The state of the master's log. Release 4b189849 does not send it.
    #[serde(deserialize_with = "default_at_end")]
    pub replica: Option<ReplicaReport>,
}

/// The state of a master's copy of the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub node_id: Option<NodeId>,
    /// Identifies this start of the process.
    pub boot: Uuid,
    pub uptime_ms: u64,
    /// The master's count of durable votes and appends; see
    /// [`Vitals::promises`](crate::raft::vitals::Vitals::promises).
    pub promises: u64,
    /// Whether the master has caught up with a leader since its start.
    pub is_current: bool,
    pub applied: Option<u64>,
    /// The term in which the master is the Raft leader and a quorum answers it.
    pub leads: Option<u64>,
    /// The members of the master's log. Empty if it belongs to none.
    pub members: BTreeSet<MemberId>,
    /// Whether the master's store has applied any command. If so, another log's state must not replace it.
    pub has_commands: bool,
    /// Whether the master's store has ever held a job, schedule, token or function.
    pub is_used: bool,
    /// The masters that the reporting master sees while it waits to bootstrap a log, including itself.
    pub candidates: BTreeSet<MemberId>,
    /// The master's `--expect`.
    pub expects: Option<u16>,
    pub witnessed: BTreeMap<MemberId, Witnessed>,
}

/// The counts of synced votes and appends (promises) that another master has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Witnessed {
    boot: Uuid,
    /// The count of durable writes last reported by the process identified by `boot`.
    latest: u64,
    /// The highest count reported by the master's earlier processes. It is reset once the process `boot` has caught up.
    earlier: u64,
}

impl Witnessed {
    pub(crate) fn after(self, report: &ReplicaReport) -> Self {
        let earlier = if report.is_current { 0 } else { self.before(report.boot) };
        Self { boot: report.boot, latest: report.promises, earlier }
    }

    /// Returns the count of durable writes that the master had reported before its process `boot` started.
    pub(crate) fn before(self, boot: Uuid) -> u64 {
        if self.boot == boot { self.earlier } else { self.earlier.max(self.latest) }
    }
}

/// The last report of a reachable master.
#[derive(Clone, Debug)]
pub(crate) struct PeerHealth {
    pub member: MemberId,
    pub age: Duration,
    pub health: MasterHealth,
}

struct Heard {
    at: Instant,
    health: MasterHealth,
    witnessed: Witnessed,
}

/// The latest reports of the other masters.
#[derive(Default)]
pub(crate) struct HealthTable(Mutex<BTreeMap<MemberId, Heard>>);

impl HealthTable {
    pub(crate) fn heard(&self, member: MemberId, health: MasterHealth) {
        let mut table = self.0.lock();
        let before = table.get(&member).map(|heard| heard.witnessed).unwrap_or_default();
        let witnessed = health.replica.as_ref().map_or(before, |report| before.after(report));
        table.insert(member, Heard { at: Instant::now(), health, witnessed });
    }

    pub(crate) fn retain(&self, belongs: impl Fn(MemberId) -> bool) {
        self.0.lock().retain(|member, _| belongs(*member));
    }

    /// Returns a master's latest report, or `None` if it is unreachable.
    pub(crate) fn get(&self, member: MemberId) -> Option<MasterHealth> {
        self.0.lock().get(&member).filter(|heard| heard.at.elapsed() < SILENCE_MAX).map(|heard| heard.health.clone())
    }

    pub(crate) fn reachable(&self) -> Vec<PeerHealth> {
        let peer = |(member, heard): (&MemberId, &Heard)| PeerHealth {
            member: *member,
            age: heard.at.elapsed(),
            health: heard.health.clone(),
        };
        self.0.lock().iter().map(peer).filter(|peer| peer.age < SILENCE_MAX).collect()
    }

    pub(crate) fn witnessed(&self) -> BTreeMap<MemberId, Witnessed> {
        self.0.lock().iter().map(|(member, heard)| (*member, heard.witnessed)).collect()
    }

    /// Returns the lowest feature level of all masters that have ever answered, since an unreachable one may return
    /// with its old version.
    pub(crate) fn feature_level(&self) -> Option<u32> {
        self.0.lock().values().map(|heard| heard.health.feature_level).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_report_of_an_older_version_is_decoded() {
        let old = postcard::to_stdvec(&("0.1.0", 4_u32, 5_u64, 0_u64, None::<String>)).unwrap();
        let health: MasterHealth = postcard::from_bytes(&old).unwrap();
        assert_eq!((health.now_ms, health.replica.is_none()), (5, true));
    }
}
