//! Publishes the current leader, by combining Raft's view with what gossip knows about the other masters.

use super::directory::Directory;
use super::members::Members;
use crate::raft::{MemberId, Types};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::rt::RecvError;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant, RaftMetrics, ServerState};
use quipu_master_cluster::leadership::{Lead, Leadership, ReplicaState};
use quipu_net::membership::{GossipHandle, Membership};
use quipu_scheduler::zones::is_within;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Polling interval for the leadership, which is also checked on every change of the vote.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);
/// The longest polling interval while this master leads. A poll then only detects an expired lease or a hung disk.
const LEADING_PERIOD: Duration = Duration::from_millis(300);
/// Polling interval while there is no leader.
const ELECTION_PERIOD: Duration = Duration::from_millis(10);

/// How long a leader outside the preferred zone waits before it transfers leadership, so that an unstable zone causes
/// few elections.
const TERM_MIN: Duration = Duration::from_secs(10);

/// The leadership as the log reports it.
struct LogView {
    me: MemberId,
    term: u64,
    leader: Option<MemberId>,
    /// Whether this master leads, and a quorum has answered it recently.
    has_lease: bool,
    /// Whether this master is a voter. A non-voter might not learn of a new leader.
    votes: bool,
}

/// Keeps a new log from accepting jobs until it has the expected number of voters, so that no job is acknowledged with
/// only one copy.
pub(crate) struct Forming {
    pub expected: u16,
    /// Whether this process bootstraps the log from an existing store.
    pub has_own_store: bool,
}

impl Forming {
    fn is_over(&self, members: &Members) -> bool {
        let has_led = !self.has_own_store && members.repair.replicas.local.store.has_jobs().unwrap_or(true);
        has_led || members.raft().voter_ids().count() >= usize::from(self.expected)
    }
}

impl LogView {
    /// Derives the view from Raft's metrics. A leader counts as deposed once no quorum has answered it for `lease`, or
    /// once `silent`, the time since this master heard from it, reaches `lease`.
    fn new(now: &RaftMetrics<Types>, lease: Duration, silent: Duration) -> Self {
        // Until an entry of this term is applied, the tables may lack what the previous leader acknowledged.
        let has_applied = now.last_applied.is_some_and(|last| last.leader_id.term == now.current_term);
        let mut voters = now.membership_config.voter_ids();
        let is_alone = voters.by_ref().take(2).eq([now.id]);
        let is_answered = now.last_quorum_acked.as_ref().is_some_and(|acked| acked.elapsed() < lease);
        Self {
            me: now.id,
            term: now.current_term,
            leader: now.current_leader.filter(|leader| *leader == now.id || silent < lease),
            has_lease: now.state == ServerState::Leader && has_applied && (is_alone || is_answered),
            votes: now.membership_config.voter_ids().any(|voter| voter == now.id),
        }
    }

    fn lead(&self, directory: &Directory) -> Lead {
        let known = match self.leader {
            Some(leader) if leader == self.me => {
                return if self.has_lease { Lead::Here { term: self.term } } else { Lead::Unknown };
            }
            Some(leader) => directory.get(leader),
            None if self.votes => None,
            None => directory.leading().map(|(_, known)| known),
        };
        known.and_then(|known| known.leader()).map_or(Lead::Unknown, Lead::Elsewhere)
    }
}

/// Keeps `lead` up to date, and announces by gossip when this master starts or stops leading. Returns the reason when
/// the log ends.
pub(crate) async fn follow(
    members: Arc<Members>,
    lease: Duration,
    mut forming: Option<Forming>,
    gossip: GossipHandle,
    (lead, replica): (watch::Sender<Lead>, watch::Sender<ReplicaState>),
) -> String {
    let (metrics, mut roles) = (members.raft().metrics(), members.raft().server_metrics());
    let store = &members.repair.replicas.local.store;
    let (mut role, mut announced) = (role_of(&roles.borrow_watched()), None);
    loop {
        let (mut view, stopped) = {
            let metrics = metrics.borrow_watched();
            let view = LogView::new(&metrics, lease, members.leader_silence());
            (view, metrics.running_state.as_ref().err().map(ToString::to_string))
        };
        let (has_store, is_hung) = (view.votes, members.log().vitals.is_disk_hung());
        let fitness = members.assess((view.has_lease && !is_hung).then_some(view.term));
        replica.send_if_modified(|state| std::mem::replace(state, fitness.state()) != fitness.state());
        view.has_lease &= fitness.may_lead();
        if is_hung || fitness.state() == ReplicaState::Removed {
            (view.leader, view.votes) = (None, false);
        }
        forming.take_if(|forming| forming.is_over(&members));
        let now = if stopped.is_some() || forming.is_some() { Lead::Unknown } else { view.lead(&members.directory) };
        let term = now.term();
        let is_new = lead.send_if_modified(|before| {
            let is_new = *before != now;
            if is_new {
                *before = now.clone();
            }
            is_new
        });
        if is_new {
            match &now {
                Lead::Here { term } => tracing::info!(term, "this master leads"),
                Lead::Elsewhere(leader) => tracing::info!(node_id = %leader.node_id, "another master leads"),
                Lead::Unknown => {
                    tracing::warn!("no leader is reachable; new work is rejected until one is");
                }
            }
        }
        if announced != Some((has_store, term)) {
            // Until this master votes, it may not have received the cluster's store.
            gossip.announce(has_store.then(|| store.id()), term).await;
            announced = Some((has_store, term));
        }
        if let Some(stopped) = stopped {
            return stopped;
        }
        let period = match now {
            Lead::Unknown => ELECTION_PERIOD,
            Lead::Elsewhere(_) => PERIOD,
            Lead::Here { .. } => LEADING_PERIOD.min(lease / 4),
        };
        tokio::select! {
            changed = role_changed(&mut roles, &mut role) => if changed.is_err() {
                let stopped = metrics.borrow_watched().running_state.clone();
                return stopped.map_or_else(|why| why.to_string(), |()| "the log has ended".into());
            },
            () = sleep(period) => {}
        }
    }
}

/// Returns Raft's vote, role, leader and members, with the time of the last heartbeat cleared so that values can be
/// compared.
fn role_of(now: &RaftServerMetrics<Types>) -> RaftServerMetrics<Types> {
    RaftServerMetrics { last_leader_contact: None, ..now.clone() }
}

/// Waits until the Raft state differs from `role`, and updates `role`. Other changes are ignored, because a follower's
/// metrics change with every entry.
async fn role_changed(
    roles: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    role: &mut RaftServerMetrics<Types>,
) -> Result<(), RecvError> {
    let changed = roles.wait_until(|now| role_of(now) != *role).await?;
    *role = role_of(&changed);
    Ok(())
}

/// Whenever this master, which is outside the preferred zone, becomes the leader, transfers leadership to a healthy
/// voter inside that zone.
pub(crate) async fn yield_to_zone(members: Arc<Members>, leadership: Leadership, gossip: GossipHandle, zone: String) {
    loop {
        let term = leadership.won().await;
        sleep(TERM_MIN).await;
        let inside = gossip.members().into_iter().filter(|node| is_within(&node.identity.zone, &zone));
        for next in inside.filter(|node| node.identity.log.is_some()) {
            if leadership.term() == Some(term) && members.transfer(next.id().as_str()).await.is_ok() {
                tracing::info!(node_id = %next.id(), zone, "transferred leadership to the preferred zone");
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_master_cluster::leadership::Leader;
    use quipu_net::membership::{Identity, LogAddress, Member};
    use quipu_spec::ids::{Generation, NodeId, Role};
    use std::net::SocketAddr;

    fn master(member: MemberId, leads: Option<u64>) -> Member {
        let address = SocketAddr::from(([10, 0, 0, 1], member as u16));
        let identity = Identity {
            node_id: NodeId::try_from(format!("master-{member}")).expect("an id"),
            generation: Generation(1),
            role: Role::Master,
            rpc: None,
            http: Some(address),
            store: None,
            slots: 0,
            zone: String::new(),
            version: String::new(),
            boot_id: uuid::Uuid::nil(),
            log: Some(LogAddress { member, address }),
            leads,
        };
        Member { identity, gossip: address }
    }

    fn elsewhere(member: MemberId) -> Lead {
        let Identity { node_id, http, .. } = master(member, None).identity;
        Lead::Elsewhere(Leader { node_id, http: http.expect("it has one"), rpc: None })
    }

    #[test]
    fn leader_id_comes_from_raft_and_its_address_from_gossip() {
        let directory = Directory::default();
        let view = LogView { me: 1, term: 7, leader: Some(1), has_lease: true, votes: true };
        assert_eq!(view.lead(&directory), Lead::Here { term: 7 });
        assert_eq!(LogView { has_lease: false, ..view }.lead(&directory), Lead::Unknown, "the lease has expired");

        let follower = LogView { me: 1, term: 7, leader: Some(2), has_lease: false, votes: true };
        assert_eq!(follower.lead(&directory), Lead::Unknown, "gossip does not know it yet");
        directory.add(&master(2, Some(7)));
        directory.add(&master(3, Some(8)));
        assert_eq!(follower.lead(&directory), elsewhere(2));

        let lone = LogView { leader: None, ..follower };
        assert_eq!(lone.lead(&directory), Lead::Unknown, "a voter does not believe gossip");
        assert_eq!(LogView { votes: false, ..lone }.lead(&directory), elsewhere(3), "a learner relies on gossip");
    }
}
