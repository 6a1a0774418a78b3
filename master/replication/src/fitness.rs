//! Decides whether this master may vote, lead and serve clients. Pure: times and the other masters' reports are
//! arguments.
//!
//! Raft assumes that a member never forgets a write, and knows nothing of wall clocks. The rules here detect lost
//! writes and wrong clocks.

use crate::health::{PeerHealth, SILENCE_MAX};
use crate::raft::vitals::{SKEW_MAX_MS, has_jumped};
use crate::raft::{MemberId, is_quorum};
use quipu_master_cluster::leadership::ReplicaState;
use std::collections::BTreeSet;
use std::time::Duration;
use uuid::Uuid;

/// A follower counts as lagging if it still lacks an entry that the leader had applied this long ago.
const LAG_MAX: Duration = Duration::from_secs(5);

/// What a master observes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    pub me: MemberId,
    pub boot: Uuid,
    pub promises_at_start: u64,
    pub uptime: Duration,
    pub now_ms: u64,
    /// The sets of voters: two during a membership change.
    pub voters: Vec<BTreeSet<MemberId>>,
    /// Whether this master has the role that it asked for: voter or standby.
    pub is_member: bool,
    pub applied: Option<u64>,
    pub raft_leader: Option<MemberId>,
    /// Whether this master is the Raft leader and a quorum answers it.
    pub has_lease: bool,
    pub peers: Vec<PeerHealth>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// Whether a quorum has been reachable, and so could have reported that this master's data directory was rolled
    /// back.
    has_met_quorum: bool,
    /// Whether another master has seen writes that this data directory lacks.
    is_rolled_back: bool,
    is_current: bool,
    is_member: bool,
    was_member: bool,
    is_removed: bool,
    /// An entry that the leader has applied and this master has not, with the uptime at which this master first noticed
    /// that.
    target: Option<(Option<u64>, Duration)>,
    is_lagging: bool,
    /// The Unix time at which this process started, according to the last clock reading that a quorum agreed with.
    verified_start_ms: Option<u64>,
    is_clock_trusted: bool,
    is_clock_disputed: bool,
}

impl Fitness {
    /// Returns the fitness of a master whose own log says that it was removed.
    pub(crate) fn removed() -> Self {
        Self { was_member: true, is_removed: true, ..Self::default() }
    }

    pub(crate) fn observe(&mut self, now: &Observation) {
        let reachable = now.peers.iter().map(|peer| peer.member).chain([now.me]).collect();
        self.has_met_quorum |= is_quorum(&now.voters, &reachable);
        self.follow_leader(now);
        self.compare_clocks(now);
        let reports = now.peers.iter().filter_map(|peer| peer.health.replica.as_ref());
        let mut witnessed = reports.filter_map(|report| report.witnessed.get(&now.me));
        self.is_rolled_back |= witnessed.any(|witnessed| witnessed.before(now.boot) > now.promises_at_start);
        self.is_rolled_back &= !self.is_current;
    }

    fn follow_leader(&mut self, now: &Observation) {
        let reports = now.peers.iter().filter_map(|peer| peer.health.replica.as_ref());
        let leader = reports.filter(|report| report.leads.is_some()).max_by_key(|report| report.leads);
        self.is_member = now.is_member;
        self.was_member |= now.is_member;
        // The leader does not send a removed master the entry that removes it.
        let is_left_out = leader.map_or(self.is_removed, |leader| !leader.members.contains(&now.me));
        self.is_removed = self.was_member && !now.has_lease && (is_left_out || !now.is_member);

        let is_older_version =
            |peer: &PeerHealth| Some(peer.member) == now.raft_leader && peer.health.replica.is_none();
        let leaders_entry = match leader {
            _ if now.has_lease || now.peers.iter().any(is_older_version) => Some(now.applied),
            leader => leader.map(|leader| leader.applied),
        };
        let pending = if now.has_lease { None } else { self.target };
        self.target = pending.or(leaders_entry.map(|entry| (entry, now.uptime)));
        if self.target.take_if(|(entry, _)| now.applied >= *entry).is_some() {
            self.is_current = true;
        }
        self.is_lagging = self.target.is_some_and(|(_, since)| now.uptime.saturating_sub(since) > LAG_MAX);
    }

    fn compare_clocks(&mut self, now: &Observation) {
        let (mut agreeing, mut disagreeing) = (BTreeSet::from([now.me]), BTreeSet::new());
        if is_quorum(&now.voters, &agreeing) {
            (self.verified_start_ms, self.is_clock_trusted, self.is_clock_disputed) = (None, true, false);
            return;
        }
        for peer in &now.peers {
            let their_ms = peer.health.now_ms.saturating_add(peer.age.as_millis() as u64);
            let side = if their_ms.abs_diff(now.now_ms) <= SKEW_MAX_MS { &mut agreeing } else { &mut disagreeing };
            side.insert(peer.member);
        }
        if is_quorum(&now.voters, &agreeing) {
            self.verified_start_ms = Some(now.now_ms.saturating_sub(now.uptime.as_millis() as u64));
        }
        // Once verified, this master's clock stays trusted even if one peer is down and another peer's clock jumps.
        let is_steady = self.verified_start_ms.is_some_and(|start_ms| !has_jumped(start_ms, now.uptime, now.now_ms));
        self.is_clock_trusted = is_steady && !is_quorum(&now.voters, &disagreeing);
        self.is_clock_disputed = !self.is_clock_trusted && !disagreeing.is_empty();
    }

    /// Returns whether this master may grant votes and stand for election. The wait for a quorum is bounded, because
    /// this master's list of members may be out of date.
    pub(crate) fn may_vote(&self, uptime: Duration) -> bool {
        (self.has_met_quorum || uptime > SILENCE_MAX) && !self.is_rolled_back
    }

    /// Returns whether this master may act as the leader if elected: delete, schedule and accept jobs.
    pub(crate) fn may_lead(&self) -> bool {
        self.is_clock_trusted
    }

    pub(crate) fn verified_start_ms(&self) -> Option<u64> {
        self.verified_start_ms
    }

    pub(crate) fn is_current(&self) -> bool {
        self.is_current
    }

    pub(crate) fn state(&self) -> ReplicaState {
        match self {
            Self { is_removed: true, .. } => ReplicaState::Removed,
            Self { is_member: false, .. } => ReplicaState::Joining,
            Self { is_current: false, .. } => ReplicaState::CatchingUp,
            _ => ReplicaState::Current,
        }
    }

    /// Returns why this master should not lead, as a message for operators.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        match self {
            Self { is_removed: true, .. } => Some(
                "it was removed from the cluster, and only forwards requests; stop it, or let it join again with a new \
                 data directory",
            ),
            Self { is_rolled_back: true, .. } => {
                Some("its data directory is an old copy; it votes again once it has caught up with a leader")
            }
            Self { is_clock_disputed: true, .. } => Some("its clock differs from those of the others"),
            Self { is_lagging: true, .. } => Some("it has not caught up with the leader"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{MasterHealth, ReplicaReport, Witnessed};

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn peer(member: MemberId, now_ms: u64, report: ReplicaReport) -> PeerHealth {
        let health = MasterHealth { now_ms, replica: Some(report), ..MasterHealth::default() };
        PeerHealth { member, age: Duration::ZERO, health }
    }

    fn follower(member: MemberId, now_ms: u64) -> PeerHealth {
        peer(member, now_ms, ReplicaReport::default())
    }

    fn leader(applied: u64, members: &[MemberId]) -> PeerHealth {
        let members = members.iter().copied().collect();
        peer(2, NOW_MS, ReplicaReport { leads: Some(1), applied: Some(applied), members, ..ReplicaReport::default() })
    }

    /// Returns an observation by master 1 of three.
    fn with(peers: Vec<PeerHealth>) -> Observation {
        let (boot, voters) = (Uuid::from_u128(2), vec![BTreeSet::from([1, 2, 3])]);
        let base = Observation { promises_at_start: 10, is_member: true, applied: Some(5), ..Observation::default() };
        Observation { me: 1, boot, now_ms: NOW_MS, voters, peers, ..base }
    }

    fn after(observations: &[Observation]) -> Fitness {
        let mut fitness = Fitness::default();
        observations.iter().for_each(|now| fitness.observe(now));
        fitness
    }

    /// Returns a follower that has seen master 1 report these promises, each from a different process.
    fn witness(promises: &[u64]) -> PeerHealth {
        let report = |(boot, promises): (u128, &u64)| ReplicaReport {
            boot: Uuid::from_u128(boot),
            promises: *promises,
            ..ReplicaReport::default()
        };
        let witnessed = (1..).zip(promises).fold(Witnessed::default(), |known, next| known.after(&report(next)));
        peer(3, NOW_MS, ReplicaReport { witnessed: [(1, witnessed)].into(), ..ReplicaReport::default() })
    }

    #[test]
    fn starting_master_waits_for_a_quorum_or_a_timeout_before_voting() {
        assert!(!after(&[with(vec![])]).may_vote(Duration::ZERO));
        assert!(after(&[with(vec![])]).may_vote(2 * SILENCE_MAX));
        assert!(after(&[with(vec![witness(&[10])])]).may_vote(Duration::ZERO));
    }

    #[test]
    fn master_restored_from_an_old_copy_votes_only_after_catching_up() {
        for promises in [&[11][..], &[11, 10]] {
            let seen = with(vec![witness(promises), leader(9, &[1, 2, 3])]);
            assert!(!after(&[seen.clone(), with(vec![])]).may_vote(Duration::MAX));
            assert!(after(&[seen.clone(), Observation { applied: Some(9), ..seen }]).may_vote(Duration::ZERO));
        }
    }

    #[test]
    fn writes_by_the_current_process_are_not_mistaken_for_a_rollback() {
        assert_eq!(after(&[with(vec![witness(&[10, 50])])]).problem(), None);
    }

    #[test]
    fn master_may_lead_only_if_a_quorum_agrees_with_its_clock() {
        assert!(!after(&[with(vec![])]).may_lead());
        assert!(!after(&[with(vec![follower(2, NOW_MS + HOUR_MS)])]).may_lead());
        assert!(after(&[with(vec![follower(2, NOW_MS + HOUR_MS), follower(3, NOW_MS + 900)])]).may_lead());
        assert!(after(&[Observation { voters: vec![BTreeSet::from([1])], ..with(vec![]) }]).may_lead());
    }

    #[test]
    fn clock_is_trusted_until_it_jumps_or_a_quorum_disagrees() {
        let verified = with(vec![follower(2, NOW_MS)]);
        let may_lead = |next: Observation| after(&[verified.clone(), next]).may_lead();
        assert!(may_lead(with(vec![follower(2, NOW_MS + HOUR_MS)])));
        assert!(!may_lead(with(vec![follower(2, NOW_MS + HOUR_MS), follower(3, NOW_MS + HOUR_MS)])));
        assert!(!may_lead(Observation { now_ms: NOW_MS + HOUR_MS, ..with(vec![]) }));
    }

    #[test]
    fn master_counts_as_removed_when_the_leader_no_longer_lists_it() {
        let removed = [with(vec![leader(5, &[2, 3])]), with(vec![])];
        assert_eq!(after(&removed).state(), ReplicaState::Removed);
        assert_eq!(after(&[Observation { is_member: false, ..removed[0].clone() }]).state(), ReplicaState::Joining);
    }

    #[test]
    fn lagging_follower_is_degraded() {
        let behind = with(vec![leader(9, &[1, 2, 3])]);
        assert_eq!(after(std::slice::from_ref(&behind)).state(), ReplicaState::CatchingUp);
        let later = Observation { uptime: 2 * LAG_MAX, ..behind.clone() };
        assert_eq!(after(&[behind, later]).problem(), Some("it has not caught up with the leader"));
    }
}
