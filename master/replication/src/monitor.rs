//! Exchanges health reports with the other masters, and acts on them.

use crate::fitness::{Fitness, Observation};
use crate::health::{self, HealthTable, MasterHealth, ReplicaReport};
use crate::members::{Candidate, ListedMaster, Members};
use crate::network::LogCall;
use crate::raft::{LogMember, MemberId};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quipu_api::service::MasterView;
use quipu_master_cluster::leadership::ReplicaState;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::wire::FEATURE_LEVEL;
use quipu_spec::ids::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// How long another master may take to report.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The health polling interval until this master has caught up. It is short because readiness depends on it.
const STARTUP_PERIOD: Duration = Duration::from_millis(100);
/// Polling interval while this master is healthy and all others answer. It is shorter than the interval of idle pings.
const HEALTHY_PERIOD: Duration = Duration::from_millis(900);

pub(crate) struct Monitor {
    me: Candidate,
    boot: Uuid,
    pub(crate) health: HealthTable,
    own: Mutex<OwnState>,
}

#[derive(Default)]
struct OwnState {
    fitness: Fitness,
    leads: Option<u64>,
    /// The value last passed to Raft to enable or disable elections. It is cached because setting it wakes Raft's task.
    elects: Option<bool>,
    candidates: BTreeSet<MemberId>,
    /// The reason why this master has not joined yet.
    obstacle: Option<String>,
}

impl Monitor {
    pub(crate) fn new(me: Candidate, log: &LogMember) -> Self {
        let members = log.members();
        let is_removed = members.nodes().next().is_some() && members.membership().get_node(&log.id).is_none();
        let fitness = if is_removed { Fitness::removed() } else { Fitness::default() };
        let own = Mutex::new(OwnState { fitness, ..OwnState::default() });
        Self { me, boot: Uuid::new_v4(), health: HealthTable::default(), own }
    }

    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        self.own.lock().obstacle = obstacle;
    }

    /// Publishes the masters with which this master would bootstrap a log.
    pub(crate) fn set_candidates(&self, candidates: BTreeSet<MemberId>) {
        self.own.lock().candidates = candidates;
    }
}

impl Members {
    pub(crate) fn fitness(&self) -> Fitness {
        self.monitor.own.lock().fitness
    }

    /// Updates whether this master may vote and lead, and enables or disables its elections accordingly. `leads` is the
    /// current term if this master is the Raft leader and a quorum answers it.
    pub(crate) fn assess(&self, leads: Option<u64>) -> Fitness {
        let (log, monitor) = (self.log(), &self.monitor);
        let (applied, raft_leader) = {
            let metrics = self.raft().metrics();
            let now = metrics.borrow_watched();
            (now.last_applied.map(|last| last.index), now.current_leader)
        };
        let members = log.members();
        let now = Observation {
            me: log.id,
            boot: monitor.boot,
            promises_at_start: log.promises_at_start,
            uptime: log.vitals.uptime(),
            now_ms: unix_ms(),
            voters: members.membership().get_joint_config().clone(),
            is_member: monitor.me.is_taken_in(log),
            applied,
            raft_leader,
            has_lease: leads.is_some(),
            peers: monitor.health.reachable(),
        };
        let mut own = monitor.own.lock();
        own.leads = leads;
        own.fitness.observe(&now);
        log.vitals.set_verified_start(own.fitness.verified_start_ms());
        let elects = own.fitness.may_vote(now.uptime);
        if own.elects.replace(elects) != Some(elects) {
            self.raft().runtime_config().elect(elects);
        }
        own.fitness
    }

    /// Returns why this master should not lead.
    pub(crate) fn own_problem(&self) -> Option<&'static str> {
        if self.log().vitals.is_disk_hung() {
            Some("its disk hangs: a sync has not returned")
        } else if self.repair.replicas.local.ledger.disk().promise(0, 0).is_err() {
            Some("its disk has no space for results (limits.disk_free_min_bytes)")
        } else {
            self.fitness().problem()
        }
    }

    pub(crate) fn own_health(&self) -> MasterHealth {
        let (log, monitor, store) = (self.log(), &self.monitor, &self.repair.replicas.local.store);
        let (fitness, leads, candidates) = {
            let own = monitor.own.lock();
            (own.fitness, own.leads, own.candidates.clone())
        };
        let applied = self.raft().metrics().borrow_watched().last_applied.map(|last| last.index);
        let replica = ReplicaReport {
            node_id: Some(monitor.me.node_id.clone()),
            boot: monitor.boot,
            uptime_ms: log.vitals.uptime().as_millis() as u64,
            promises: log.vitals.promises(),
            is_current: fitness.is_current(),
            applied,
            leads,
            members: log.members().nodes().map(|(member, _)| *member).collect(),
            // Report an unreadable store as used, so that it is never replaced.
            has_commands: store.has_jobs().unwrap_or(true),
            is_used: store.is_used().unwrap_or(true),
            candidates,
            expects: monitor.me.expects,
            witnessed: monitor.health.witnessed(),
        };
        MasterHealth {
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: FEATURE_LEVEL,
            now_ms: unix_ms(),
            missing: self.repair.missing(),
            problem: self.own_problem().map(Into::into),
            replica: Some(replica),
        }
    }

    pub(crate) async fn report_of(&self, member: MemberId) -> Option<MasterHealth> {
        self.peer(member, LogCall::Health).call(LogCall::Health, &(), REPORT_TIMEOUT).await.ok()
    }

    /// Polls a master. Returns whether it has answered.
    pub(crate) async fn ask_health(&self, member: MemberId) -> bool {
        member == self.me()
            || self.report_of(member).await.map(|health| self.monitor.health.heard(member, health)).is_some()
    }

    /// Detects whether this master is a clone. Returns the name of an older process that has the same member id and
    /// answers at the address known from gossip or the log. A master cannot connect to itself.
    pub(crate) async fn original(&self) -> Option<NodeId> {
        let other = self.report_of(self.me()).await?.replica?;
        let is_older = u128::from(other.uptime_ms) > self.log().vitals.uptime().as_millis();
        if is_older { other.node_id } else { None }
    }

    /// Polls the other masters until the task is aborted. A degraded leader transfers leadership.
    pub async fn watch(self: Arc<Self>, me: Candidate) {
        let (table, mut logged) = (&self.monitor.health, None);
        loop {
            let others = self.log().others();
            let answers = join_all(others.iter().map(|member| self.ask_health(*member))).await;
            table.retain(|member| others.contains(&member));
            self.repair.replicas.local.store.limit_features(table.feature_level().unwrap_or(FEATURE_LEVEL));
            let problem = self.own_problem();
            if std::mem::replace(&mut logged, problem) != problem {
                match problem {
                    Some(problem) => tracing::warn!(trouble = problem, "this master is degraded"),
                    None => tracing::info!("this master is healthy again"),
                }
            }
            // With a hung disk, Raft may not answer.
            if self.log().leading_term().is_some() && !self.log().vitals.is_disk_hung() {
                if let Some(problem) = problem
                    && matches!(timeout(health::SILENCE_MAX, self.hand_over()).await, Ok(Ok(())))
                {
                    tracing::warn!(trouble = problem, "this master has transferred leadership");
                }
                // Ignore the outcome: a membership update that times out is retried in the next iteration.
                let _ = timeout(health::PERIOD, self.update_members(&me)).await;
            }
            let period = if problem.is_some() || answers.contains(&false) { health::PERIOD } else { HEALTHY_PERIOD };
            sleep(if self.fitness().is_current() { period } else { STARTUP_PERIOD }).await;
        }
    }

    /// Returns the masters as clients see them.
    pub fn views(&self) -> Vec<MasterView> {
        let (mut masters, me) = (self.list(), self.me());
        let is_removed = self.fitness().state() == ReplicaState::Removed;
        let is_outside = !self.belongs();
        if is_removed || is_outside {
            masters.retain(|master| master.member != me);
            let name = self.monitor.me.node_id.to_string();
            masters.push(ListedMaster { member: me, name, address: None, votes: false, has: None });
        }
        let health = |member| if member == me { Some(self.own_health()) } else { self.monitor.health.get(member) };
        let up: BTreeSet<MemberId> =
            masters.iter().map(|master| master.member).filter(|member| health(*member).is_some()).collect();
        // A removed master, or one with a hung disk, does not learn of a new leader through Raft.
        let leader = if is_removed || self.log().vitals.is_disk_hung() {
            let leads = |member: &MemberId| Some((self.monitor.health.get(*member)?.replica?.leads?, *member));
            up.iter().filter_map(leads).max().map(|(_, member)| member)
        } else {
            let leader = self.raft().metrics().borrow_watched().current_leader;
            leader.filter(|leader| up.contains(leader) && self.log().is_quorum(&up))
        };
        let last = if leader == Some(me) { masters.iter().filter_map(|master| master.has).max() } else { None };
        let view = |master: ListedMaster| {
            let health = health(master.member);
            MasterView {
                leader: leader == Some(master.member),
                up: health.is_some(),
                id: master.name,
                address: master.address.map(|address| address.to_string()),
                votes: master.votes,
                behind: last.zip(master.has).map(|(last, has)| last - has),
                missing: health.as_ref().map(|health| health.missing),
                version: health.as_ref().map(|health| health.version.clone()),
                trouble: health.and_then(|health| health.problem),
            }
        };
        let mut views: Vec<MasterView> = masters.into_iter().map(view).collect();
        if is_outside && let [own] = &mut views[..] {
            own.trouble =
                Some(self.monitor.own.lock().obstacle.clone().unwrap_or_else(|| "it is copying the job log".into()));
        }
        views.sort_by(|a, b| a.id.cmp(&b.id));
        views
    }
}
