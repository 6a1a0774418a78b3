//! Decides whether a new master bootstraps a replicated log or joins an existing one, and when it abandons an unused
//! log.
//!
//! With `--expect N`, a log is bootstrapped only when N masters without a log all report that they see the same
//! masters. The bootstrapping master accepts no job before N masters are voters ([`crate::lead`]).

use crate::LogEnd;
use crate::directory::entry;
use crate::health::{self, ReplicaReport};
use crate::members::{Candidate, JOIN_TIMEOUT, Members};
use crate::network::LogCall;
use crate::raft::MemberId;
use futures_util::future::join_all;
use quipu_net::membership::{GossipHandle, Member, Membership};
use quipu_spec::ids::{NodeId, Role};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The interval between attempts to join.
const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// How long a master waits for the others before it logs a warning. Short waits are normal when masters start together.
const QUIET_WAIT: Duration = Duration::from_secs(10);

/// Another master that is alive according to gossip.
#[derive(Clone, Debug)]
struct SeenMaster {
    name: NodeId,
    /// The master's member id, or `None` if it does not replicate its store.
    member: Option<MemberId>,
    /// Whether the master announces a store.
    has_store: bool,
    /// The term in which the master claims to lead.
    leads: Option<u64>,
    /// The master's report, or `None` if it has not answered or runs an older version.
    report: Option<ReplicaReport>,
}

impl SeenMaster {
    fn has_log(&self) -> bool {
        self.member.is_some() && (self.has_store || self.report.as_ref().is_some_and(|own| !own.members.is_empty()))
    }

    fn is_empty(&self) -> bool {
        self.report.as_ref().is_some_and(|report| !report.has_commands)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum BootstrapStep {
    Join(MemberId),
    Found,
    /// A log exists, but this master has its own store and cannot join.
    Refuse,
    Wait(String),
}

/// Returns the masters that would bootstrap a log together.
fn candidates(me: MemberId, seen: &[SeenMaster]) -> BTreeSet<MemberId> {
    seen.iter().filter(|master| master.report.is_some()).filter_map(|master| master.member).chain([me]).collect()
}

/// Decides the next step of a master that is not a voter yet. `expects` is `None` if it may not bootstrap a log.
fn decide(me: MemberId, expects: Option<u16>, has_own_store: bool, seen: &[SeenMaster]) -> BootstrapStep {
    if let Some(member) = seen.iter().find(|master| master.has_log()) {
        // If several logs exist, prefer one that has data.
        let rank = |master: &SeenMaster| match &master.report {
            Some(report) => Some((report.is_used, report.members.len(), report.leads?, master.member?)),
            None => Some((true, 0, master.leads?, master.member?)),
        };
        return match seen.iter().filter_map(rank).max() {
            _ if has_own_store => BootstrapStep::Refuse,
            Some((.., leader)) => BootstrapStep::Join(leader),
            None => BootstrapStep::Wait(format!("the job log of {} has no leader", member.name)),
        };
    }
    if let Some(single) = seen.iter().find(|master| master.member.is_none()) {
        let name = &single.name;
        return BootstrapStep::Wait(format!(
            "{name} does not replicate its job log; restart it with --expect or --peers"
        ));
    }
    let Some(expected) = expects else {
        return BootstrapStep::Wait("gossip knows no master with a job log; is a --seed missing?".into());
    };
    let all = candidates(me, seen);
    if let Some(other) = seen.iter().find(|master| master.report.as_ref().is_some_and(|own| own.expects != expects)) {
        return BootstrapStep::Wait(format!(
            "{} was not started with --expect {expected}, as this master was",
            other.name
        ));
    }
    if all.len() < usize::from(expected) {
        return BootstrapStep::Wait(format!(
            "{} of {expected} expected masters have been found; each needs its own --node-id, and a --seed that leads to \
             the others",
            all.len()
        ));
    }
    if let Some(other) = seen.iter().find(|master| master.report.as_ref().is_none_or(|own| own.candidates != all)) {
        return BootstrapStep::Wait(format!("{} does not see the same masters yet", other.name));
    }
    let with_store = seen.iter().filter(|master| !master.is_empty()).map(|master| master.name.as_str());
    match with_store.chain(has_own_store.then_some("this master")).collect::<Vec<_>>()[..] {
        [ref others @ .., last] if !others.is_empty() => BootstrapStep::Wait(format!(
            "{} and {last} each have a store, and only one can become the job log; `quipu store stats` shows them",
            others.join(", ")
        )),
        ref holders if has_own_store || holders.is_empty() && all.first() == Some(&me) => BootstrapStep::Found,
        _ => BootstrapStep::Wait("another master is founding the job log".into()),
    }
}

async fn probe_masters(members: &Members, gossip: &GossipHandle) -> Vec<SeenMaster> {
    let probe = async |Member { identity, .. }| {
        let member = identity.log.map(|log| log.member);
        let report = match member {
            Some(member) => members.report_of(member).await.and_then(|health| health.replica),
            None => None,
        };
        SeenMaster {
            name: identity.node_id,
            member,
            has_store: identity.store.is_some(),
            leads: identity.leads,
            report,
        }
    };
    join_all(gossip.members().into_iter().filter(|member| member.identity.role == Role::Master).map(probe)).await
}

/// Asks a leader to add this master to the log.
pub(crate) async fn ask_to_join(members: &Members, leader: MemberId, me: &Candidate) -> std::io::Result<()> {
    members.repair.replicas.network.ask(leader, LogCall::Join, me, JOIN_TIMEOUT).await
}

/// Joins or bootstraps a log, and returns once this master is a member.
pub(crate) async fn enter(members: &Members, gossip: &GossipHandle, me: &Candidate) -> Result<(), LogEnd> {
    let (log, store) = (members.log(), &members.repair.replicas.local.store);
    let (begun, mut logged) = (Instant::now(), (String::new(), false));
    while !me.is_taken_in(log) {
        let seen = probe_masters(members, gossip).await;
        // Read this before calling `belongs`: a snapshot installed between the two reads would otherwise look like this
        // master's own data.
        let has_commands = store.has_jobs().map_err(|error| LogEnd::Failed(error.to_string()))?;
        let is_outside = !members.belongs() && log.term() == 0;
        let expects = if is_outside { me.expects } else { None };
        members.monitor.set_candidates(expects.map(|_| candidates(log.id, &seen)).unwrap_or_default());
        let problem = match decide(log.id, expects, has_commands && is_outside, &seen) {
            BootstrapStep::Join(leader) => ask_to_join(members, leader, me).await.err().map(|error| error.to_string()),
            BootstrapStep::Found => {
                tracing::info!(masters = expects, "founding the job log");
                let founded = log.found(&entry(&me.node_id, me.address).addr).await;
                return founded.map_err(|error| LogEnd::Failed(error.to_string()));
            }
            BootstrapStep::Refuse => return Err(LogEnd::HasStore),
            BootstrapStep::Wait(reason) => Some(reason),
        };
        members.monitor.set_obstacle(problem.clone());
        if let Some(now) = problem.map(|problem| (problem, begun.elapsed() > QUIET_WAIT)).filter(|now| *now != logged) {
            let (problem, is_overdue) = &now;
            if *is_overdue {
                tracing::warn!(problem, "this master has not joined the others yet");
            } else {
                tracing::info!(problem, "this master has not joined the others yet");
            }
            logged = now;
        }
        sleep(JOIN_PAUSE).await;
    }
    Ok(())
}

/// Returns when this master must stop: either it is a clone of a running master, or it is the only member of an unused
/// log while another log has data or several members.
pub(crate) async fn displaced(members: &Members, gossip: &GossipHandle) -> LogEnd {
    let store = &members.repair.replicas.local.store;
    let is_disposable = || members.log().others().is_empty() && store.is_used().is_ok_and(|is_used| !is_used);
    let is_better = |master: &SeenMaster| {
        master.has_log() && master.report.as_ref().is_some_and(|report| report.is_used || report.members.len() > 1)
    };
    loop {
        if members.directory.get(members.me()).is_some()
            && let Some(original) = members.original().await
        {
            return LogEnd::Cloned(original);
        }
        if is_disposable()
            && let Some(better) = probe_masters(members, gossip).await.into_iter().find(is_better)
            // Check again: the other master may have joined this master's log meanwhile, and so report several members.
            && is_disposable()
        {
            return LogEnd::GaveWay(better.name);
        }
        sleep(health::PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(member: MemberId, candidates: &[MemberId]) -> SeenMaster {
        let report = ReplicaReport {
            candidates: candidates.iter().copied().collect(),
            expects: Some(3),
            ..ReplicaReport::default()
        };
        let name = NodeId::try_from(format!("m{member}")).unwrap();
        SeenMaster { name, member: Some(member), has_store: false, leads: None, report: Some(report) }
    }

    fn with(mut master: SeenMaster, change: impl FnOnce(&mut ReplicaReport)) -> SeenMaster {
        change(master.report.as_mut().unwrap());
        master
    }

    fn leader(member: MemberId, term: u64, is_used: bool) -> SeenMaster {
        with(empty(member, &[]), |own| (own.members, own.leads, own.is_used) = ([member].into(), Some(term), is_used))
    }

    fn waits(step: &BootstrapStep) -> bool {
        matches!(step, BootstrapStep::Wait(_))
    }

    /// Five masters that expect three, with every possible set of links between them.
    #[test]
    fn no_network_partition_lets_two_masters_bootstrap_a_log() {
        let pairs: Vec<(u64, u64)> = (0..5).flat_map(|a| (0..a).map(move |b| (a, b))).collect();
        for links in 0..1_u32 << pairs.len() {
            let is_linked = |a: u64, b: u64| {
                let bit = pairs.iter().position(|pair| *pair == (a.max(b), a.min(b)));
                bit.is_none_or(|bit| links >> bit & 1 == 1)
            };
            let view = |me: u64| Vec::from_iter((0..5).filter(|other| is_linked(me, *other)));
            let founds = |me: &u64| {
                let others = view(*me).into_iter().filter(|other| other != me);
                let seen: Vec<_> = others.map(|other| empty(other, &view(other))).collect();
                decide(*me, Some(3), false, &seen) == BootstrapStep::Found
            };
            let founders = (0..5).filter(founds).count();
            assert!(founders <= 1, "{links:b}");
            assert!(founders == 1 || links.count_zeros() > 22, "all see each other");
        }
    }

    #[test]
    fn log_is_not_bootstrapped_with_too_few_masters() {
        assert!(waits(&decide(1, Some(3), false, &[empty(2, &[1, 2])])));
    }

    #[test]
    fn log_is_not_bootstrapped_if_masters_expect_different_cluster_sizes() {
        let other = with(empty(2, &[1, 2]), |own| own.expects = Some(5));
        let reason = "m2 was not started with --expect 2, as this master was";
        assert_eq!(decide(1, Some(2), false, &[other]), BootstrapStep::Wait(reason.into()));
    }

    #[test]
    fn log_is_not_bootstrapped_if_another_master_already_has_one() {
        let all = [1, 2, 3];
        let member = with(empty(4, &all), |own| own.members = [4, 5, 6].into());
        let silent = SeenMaster { has_store: true, report: None, ..empty(4, &all) };
        let single = SeenMaster { member: None, ..silent.clone() };
        for other in [member, silent, single] {
            assert!(waits(&decide(1, Some(3), false, &[empty(2, &all), empty(3, &all), other])));
        }
    }

    #[test]
    fn only_the_master_that_has_data_bootstraps_the_log() {
        let all = [1, 2, 3];
        let with_data = |member| with(empty(member, &all), |own| own.has_commands = true);
        assert_eq!(decide(3, Some(3), true, &[empty(1, &all), empty(2, &all)]), BootstrapStep::Found);
        assert!(waits(&decide(1, Some(3), false, &[empty(2, &all), with_data(3)])));
        assert!(waits(&decide(1, Some(3), true, &[empty(2, &all), with_data(3)])));
    }

    #[test]
    fn new_master_prefers_to_join_a_log_that_has_data() {
        assert_eq!(decide(1, None, false, &[leader(2, 9, false), leader(3, 1, true)]), BootstrapStep::Join(3));
        assert_eq!(decide(1, Some(3), true, &[leader(3, 1, true)]), BootstrapStep::Refuse);
    }
}
