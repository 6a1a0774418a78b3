//! Raft membership. A new master starts as a learner, and becomes a voter once it has caught up. A master is removed
//! only on request, however long it is unreachable.

use super::directory::{Directory, entry, read_entry};
use super::monitor::Monitor;
use super::network::{LogCall, LogPeer};
use super::repair::Repair;
use crate::raft::{LogMember, MemberChange, MemberId, Raft};
use async_trait::async_trait;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quipu_api::service::MasterChange;
use quipu_api::service::{Code, MasterView, ServiceError};
use quipu_master_core::service::MasterGroup;
use quipu_master_store::record::default_at_end;
use quipu_node::config::MASTERS_MAX;
use quipu_spec::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a joining master may take to receive the state, before it asks again.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the target of a leadership transfer may take to become the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A master that asks to join the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub member: MemberId,
    pub node_id: NodeId,
    pub address: SocketAddr,
    /// Whether the master only follows, without a vote.
    pub standby: bool,
    /// The master that this one replaces.
    pub replaces: Option<NodeId>,
    /// The master's `--expect`. If it is set, the joining master replaces its own earlier membership, such as one whose
    /// disk was lost.
    #[serde(deserialize_with = "default_at_end")]
    pub expects: Option<u16>,
}

/// Why a membership change was refused.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("{MASTERS_MAX} masters share the log, which is the limit; remove one first (`quipu master remove`)")]
    Full,
    #[error("no master of this log is called {0}; `quipu master list` names them")]
    Unknown(String),
    #[error(
        "a voting master called {0} already exists, with another data directory; to replace it, start this one with \
         `--replace {0}` too, or else use another --node-id"
    )]
    NameTaken(String),
    #[error("{0} is the only master that votes; stop it instead")]
    Last(String),
    #[error("a master called {0} is running; stop it, or give this one another --node-id")]
    NameInUse(String),
    #[error("{0} can't lead: {1}")]
    Unfit(String, String),
    #[error("{0} does not vote yet, and can't lead")]
    NoVoter(String),
    #[error("{0} is unreachable; see `quipu master status`")]
    Unreachable(String),
    #[error("the remaining masters would have no quorum; start or replace the unreachable ones first")]
    NoQuorum,
    #[error("{0} has not caught up: {1}")]
    Behind(String, io::Error),
    #[error("the masters have not agreed: {0}")]
    Refused(String),
}

impl From<ChangeError> for ServiceError {
    fn from(error: ChangeError) -> Self {
        let message = error.to_string();
        match error {
            ChangeError::Unknown(_) => Self::new(Code::UnknownNode, message),
            ChangeError::Full
            | ChangeError::NameTaken(_)
            | ChangeError::NameInUse(_)
            | ChangeError::Unfit(..)
            | ChangeError::Unreachable(_)
            | ChangeError::NoQuorum
            | ChangeError::Behind(..)
            | ChangeError::Last(_)
            | ChangeError::NoVoter(_) => Self::new(Code::MastersStay, message),
            ChangeError::Refused(_) => Self::new(Code::NoLeader, message).retry_after(1),
        }
    }
}

#[async_trait]
impl MasterGroup for Members {
    fn views(&self) -> Vec<MasterView> {
        Members::views(self)
    }

    async fn change(&self, master: &str, change: MasterChange) -> Result<(), ServiceError> {
        match change {
            MasterChange::Add => self.add(master).await?,
            MasterChange::Remove => self.remove(master).await?,
            MasterChange::Lead => self.transfer(master).await?,
        }
        Ok(())
    }

    async fn fetch_missing(&self) -> Result<(), ServiceError> {
        self.repair.pass().await.map(drop).map_err(|error| {
            ServiceError::new(Code::TooFewCopies, format!("fetch this master's missing files: {error}")).retry_after(1)
        })
    }
}

/// Wraps an error of Raft, which refuses a change while another one is in progress, and until a new leader has
/// committed an entry. Clients and joining masters retry.
fn refused(error: impl Display) -> ChangeError {
    ChangeError::Refused(error.to_string())
}

/// A master in the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMaster {
    pub member: MemberId,
    pub name: String,
    pub address: Option<SocketAddr>,
    pub votes: bool,
    /// Index of the last entry that the master is known to have. Only a leader knows it for other masters.
    pub has: Option<u64>,
}

/// Changes the membership of the log, which only the leader can do.
pub struct Members {
    log: LogMember,
    pub(crate) directory: Directory,
    pub repair: Arc<Repair>,
    pub(crate) monitor: Monitor,
    /// When a leader last sent entries or a heartbeat.
    leader_heard_at: Mutex<Option<Instant>>,
    /// Serialises membership changes, since each needs the previous one to be committed.
    changing: tokio::sync::Mutex<()>,
}

quipu_spec::impl_send_sync!(Members { log, directory, repair, monitor, leader_heard_at, changing });

impl Members {
    pub fn new(repair: Arc<Repair>, directory: Directory, me: Candidate) -> Self {
        let (leader_heard_at, changing) = Default::default();
        let monitor = Monitor::new(me, &repair.replicas.log);
        Self { log: repair.replicas.log.clone(), directory, repair, monitor, leader_heard_at, changing }
    }

    pub(crate) fn heard_leader(&self) {
        *self.leader_heard_at.lock() = Some(Instant::now());
    }

    pub(crate) fn leader_silence(&self) -> Duration {
        self.leader_heard_at.lock().map_or(Duration::MAX, |at| at.elapsed())
    }

    pub fn me(&self) -> MemberId {
        self.log.id
    }

    pub fn log(&self) -> &LogMember {
        &self.log
    }

    pub fn raft(&self) -> &Raft {
        &self.log.raft
    }

    /// Returns whether this master belongs to a log, or has belonged to one.
    pub fn belongs(&self) -> bool {
        self.raft().metrics().borrow_watched().membership_config.nodes().next().is_some()
    }

    /// Returns whether bootstrapping is incomplete: there is no log yet, or its only master has not finished its first
    /// snapshot.
    pub(crate) fn is_founding(&self) -> bool {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        now.purged.is_none() && now.membership_config.nodes().all(|(member, _)| *member == self.me())
    }

    /// Adds a master as a learner and, unless it is a standby, makes it a voter once it has caught up.
    pub async fn take_in(&self, new: Candidate) -> Result<(), ChangeError> {
        let (same, others): (Vec<_>, Vec<_>) = self.list().into_iter().partition(|master| master.member == new.member);
        if same.iter().any(|master| master.votes) {
            return Ok(());
        }
        let replaced = match (&new.replaces, new.expects) {
            (Some(name), _) => Some(find(&others, name.as_str())?.member),
            (None, Some(expected)) => self.former_self(&new, expected, &others).await?,
            (None, None) => None,
        };
        // A voter with this name exists, so the master's disk was replaced. Adding the master while its dead former
        // member remains would enlarge the quorum without adding a live voter.
        if replaced.is_none() && others.iter().any(|old| old.votes && old.name == new.node_id.as_str()) {
            return Err(ChangeError::NameTaken(new.node_id.to_string()));
        }
        if same.is_empty() {
            let _one = self.changing.lock().await;
            if self.list().len() >= MASTERS_MAX + usize::from(replaced.is_some()) {
                return Err(ChangeError::Full);
            }
            tracing::info!(node_id = %new.node_id, address = %new.address, "a master joins the log");
            self.raft().add_learner(new.member, entry(&new.node_id, new.address), false).await.map_err(refused)?;
        }
        if new.standby { Ok(()) } else { self.promote(new.member, new.node_id.as_str(), replaced).await }
    }

    /// Returns the voter that a master with an empty data directory replaces: the voter with the same name or, if the
    /// log has all expected voters, the voter with the same address. Removes learners left by earlier attempts to join.
    async fn former_self(
        &self,
        new: &Candidate,
        expected: u16,
        others: &[ListedMaster],
    ) -> Result<Option<MemberId>, ChangeError> {
        let mut former = None;
        for old in others.iter().filter(|old| old.name == new.node_id.as_str()) {
            if self.ask_health(old.member).await {
                return Err(ChangeError::NameInUse(old.name.clone()));
            }
            if old.votes {
                former = Some(old.member);
            } else {
                let _one = self.changing.lock().await;
                let change = ChangeMembers::RemoveNodes(BTreeSet::from([old.member]));
                self.raft().change_membership(change, false).await.map_err(refused)?;
            }
        }
        let voters: Vec<&ListedMaster> = others.iter().filter(|old| old.votes).collect();
        if former.is_none()
            && voters.len() >= usize::from(expected)
            && let Some(old) = voters.iter().find(|old| old.address == Some(new.address))
            && !self.ask_health(old.member).await
        {
            return Ok(Some(old.member));
        }
        Ok(former)
    }

    /// Makes a standby master a voter.
    pub async fn add(&self, name: &str) -> Result<(), ChangeError> {
        let member = find(&self.list(), name)?.member;
        self.promote(member, name, None).await
    }

    async fn promote(&self, new: MemberId, name: &str, replaced: Option<MemberId>) -> Result<(), ChangeError> {
        // Wait twice: the first catch-up may take long, and the second covers the data that arrived meanwhile.
        for _ in 0..2 {
            self.wait_for(new, name).await?;
        }
        let _one = self.changing.lock().await;
        self.raft().change_membership(promotion(new, replaced), false).await.map_err(refused)?;
        tracing::info!(node_id = name, "the master has caught up, and votes");
        Ok(())
    }

    /// Waits until a master has all current entries, outputs and uploads.
    async fn wait_for(&self, member: MemberId, name: &str) -> Result<(), ChangeError> {
        let applied = self.raft().metrics().borrow_watched().last_applied.map(|last| last.index);
        let caught_up = if member == self.me() {
            self.catch_up(applied).await
        } else {
            self.peer(member, LogCall::CatchUp).call(LogCall::CatchUp, &applied, JOIN_TIMEOUT).await
        };
        caught_up.map_err(|error| ChangeError::Behind(name.to_owned(), error))
    }

    /// Waits until this master has applied entry `index`, and fetches its missing blobs. Serves [`LogCall::CatchUp`].
    pub(crate) async fn catch_up(&self, index: Option<u64>) -> io::Result<()> {
        self.raft()
            .wait(Some(JOIN_TIMEOUT))
            .applied_index_at_least(index, "the leader's entries")
            .await
            .map_err(io::Error::other)?;
        self.repair.pass().await
    }

    pub(crate) fn peer(&self, member: MemberId, call: LogCall) -> LogPeer {
        self.repair.replicas.network.member(&self.log, member, call)
    }

    /// Removes a master from the log, whether or not it is running. It cannot rejoin with the same data directory.
    pub async fn remove(&self, name: &str) -> Result<(), ChangeError> {
        let _one = self.changing.lock().await;
        let masters = self.list();
        let gone = find(&masters, name)?;
        let ids = BTreeSet::from([gone.member]);
        if gone.votes {
            let left: Vec<_> = masters.iter().filter(|master| master.votes && master.member != gone.member).collect();
            if left.is_empty() {
                return Err(ChangeError::Last(name.to_owned()));
            }
            self.check_left(&left).await?;
        }
        if gone.member == self.me() {
            self.hand_over().await?;
            // The client's retry reaches the new leader.
            return Err(refused(format!("{name} has handed over, and the next leader can remove it")));
        }
        let change = if gone.votes { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        self.raft().change_membership(change, false).await.map_err(refused)?;
        tracing::info!(name, "master removed from the job log");
        Ok(())
    }

    /// Checks that a quorum of the remaining voters is reachable and has all data, since the removed master's copies
    /// are lost.
    async fn check_left(&self, left: &[&ListedMaster]) -> Result<(), ChangeError> {
        let mut complete = 0;
        for master in left {
            if self.ask_health(master.member).await {
                self.wait_for(master.member, &master.name).await?;
                complete += 1;
            }
        }
        if complete * 2 > left.len() { Ok(()) } else { Err(ChangeError::NoQuorum) }
    }

    /// Transfers leadership to the master `name`.
    pub async fn transfer(&self, name: &str) -> Result<(), ChangeError> {
        self.transfer_to(find(&self.list(), name)?).await
    }

    async fn transfer_to(&self, next: &ListedMaster) -> Result<(), ChangeError> {
        if !next.votes {
            return Err(ChangeError::NoVoter(next.name.clone()));
        }
        if next.member == self.me() {
            return Ok(());
        }
        if !self.ask_health(next.member).await {
            return Err(ChangeError::Unreachable(next.name.clone()));
        }
        if let Some(problem) = self.monitor.health.get(next.member).and_then(|health| health.problem) {
            return Err(ChangeError::Unfit(next.name.clone(), problem));
        }
        self.raft().trigger().transfer_leader(next.member).await.map_err(refused)?;
        let led = self.raft().wait(Some(TRANSFER_TIMEOUT)).current_leader(next.member, "the next leader").await;
        led.map(drop).map_err(|_| refused(format!("{} has not been elected", next.name)))
    }

    /// Transfers leadership to the healthy voter with the longest log.
    pub async fn hand_over(&self) -> Result<(), ChangeError> {
        let mut others = self.list();
        others.retain(|master| {
            master.votes && self.monitor.health.get(master.member).is_some_and(|health| health.problem.is_none())
        });
        others.sort_by_key(|master| master.has);
        while let Some(next) = others.pop() {
            match self.transfer_to(&next).await {
                Err(ChangeError::Unreachable(_) | ChangeError::Unfit(..)) => {}
                done => return done,
            }
        }
        Err(ChangeError::NoQuorum)
    }

    /// Records the masters' current names and addresses in the membership. Also completes a joint membership left by
    /// the previous leader, during which both the old and the new voters must agree.
    pub(crate) async fn update_members(&self, me: &Candidate) -> Result<(), ChangeError> {
        let _one = self.changing.try_lock().map_err(refused)?;
        let members = self.log.members();
        let mut changed = BTreeMap::new();
        for (&member, written) in members.nodes() {
            let now = if member == me.member {
                Some(entry(&me.node_id, me.address))
            } else {
                self.directory.get(member).map(|known| entry(&known.node_id, known.address))
            };
            changed.extend(now.filter(|now| now != written).map(|now| (member, now)));
        }
        let change = match &members.membership().get_joint_config()[..] {
            [_, .., voters] => ChangeMembers::ReplaceAllVoters(voters.clone()),
            _ if changed.is_empty() => return Ok(()),
            _ => ChangeMembers::SetNodes(changed),
        };
        self.raft().change_membership(change, false).await.map(drop).map_err(refused)
    }

    pub fn list(&self) -> Vec<ListedMaster> {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        let voters: BTreeSet<MemberId> = now.membership_config.voter_ids().collect();
        let listed = |(member, node): (&MemberId, &openraft::BasicNode)| {
            let known = read_entry(node);
            let replicated = now.replication.as_ref().and_then(|all| all.get(member)?.as_ref().map(|last| last.index));
            ListedMaster {
                member: *member,
                name: known.map_or_else(|| format!("{member:016x}"), |(name, _)| name.to_owned()),
                address: known.map(|(_, address)| address),
                votes: voters.contains(member),
                has: if *member == self.me() { now.last_log_index } else { replicated },
            }
        };
        now.membership_config.nodes().map(listed).collect()
    }
}

/// Returns the membership change that makes a learner a voter. If an earlier leader left a joint membership, the change
/// applies to its newer set of voters, so voters that were being removed stay removed.
fn promotion(new: MemberId, replaced: Option<MemberId>) -> MemberChange {
    let replaced = replaced.into_iter().collect();
    ChangeMembers::Batch(vec![ChangeMembers::AddVoterIds(BTreeSet::from([new])), ChangeMembers::RemoveVoters(replaced)])
}

fn find<'a>(masters: &'a [ListedMaster], name: &str) -> Result<&'a ListedMaster, ChangeError> {
    let is_meant = |master: &&ListedMaster| master.name == name || format!("{:016x}", master.member) == name;
    // A master that rejoined under its old name is listed twice. Choose the member that is further behind.
    masters.iter().filter(is_meant).min_by_key(|master| master.has).ok_or_else(|| ChangeError::Unknown(name.to_owned()))
}

/// Returns whether a master has a vote in its log.
pub fn votes(log: &LogMember) -> bool {
    log.raft.metrics().borrow_watched().membership_config.voter_ids().any(|voter| voter == log.id)
}

impl Candidate {
    /// Returns whether this master has the role that it asked for: voter or standby.
    pub(crate) fn is_taken_in(&self, log: &LogMember) -> bool {
        votes(log) || self.standby && log.members().membership().get_node(&self.member).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberConfig;
    use openraft::membership::RaftMembershipEdit;

    fn promoted(voters: &[[MemberId; 3]], new: MemberId, replaced: Option<MemberId>) -> MemberConfig {
        let before = MemberConfig::new_with_defaults(voters.iter().copied().map(BTreeSet::from).collect(), [new]);
        promotion(new, replaced).apply(&before, false).expect("a valid change")
    }

    fn only(voters: &[MemberId]) -> MemberConfig {
        MemberConfig::new_with_defaults(vec![voters.iter().copied().collect()], [])
    }

    #[test]
    fn promoting_a_learner_removes_the_master_that_it_replaces() {
        assert_eq!(promoted(&[[1, 2, 3]], 4, Some(3)), only(&[1, 2, 4]));
    }

    #[test]
    fn promoting_a_learner_completes_an_interrupted_membership_change() {
        assert_eq!(promoted(&[[1, 2, 3], [1, 2, 4]], 5, None), only(&[1, 2, 4, 5]));
    }
}
