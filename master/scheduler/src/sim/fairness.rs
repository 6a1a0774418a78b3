//! The invariants of circuit breakers, host pressure and rate limits.

use super::ledger::Ledger;
use crate::breaker::Circuit;
use crate::workers::Worker;
use crate::{Effect, Scheduler};
use quipu_spec::ids::{NodeId, WorkerId};
use quipu_spec::scheduling::Lease;

/// A group never gets more than its rate, one bucket and one shard, in any period.
pub(super) fn group_stays_within_its_rate(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { lease, rows, .. } = effect else { return true };
    let job = ledger.jobs.get(&lease.job);
    let Some(seen) = job.and_then(|job| ledger.groups.get(&job.plan.group)) else { return true };
    let Some(rows_per_s) = seen.rows_per_s else { return true };
    let shard_rows = seen.shard_rows_max.max(*rows);
    seen.excess_with(ledger.now, *rows) <= (rows_per_s.max(1) + shard_rows) * 1_000
}

/// An open breaker gives its node no work.
pub(super) fn worker_in_quarantine_gets_nothing(ledger: &Ledger, core: &Scheduler) -> bool {
    let is_open = |id: &WorkerId| core.workers.get(*id).is_some_and(|worker| core.workers.breaker(worker).is_open());
    !ledger.granted.iter().any(|(worker, _)| is_open(worker))
}

pub(super) fn worker_on_trial_has_one_probe(ledger: &Ledger, core: &Scheduler) -> bool {
    core.workers.iter().all(|(id, worker)| match core.workers.breaker(worker).circuit {
        Circuit::HalfOpen { probe, .. } => {
            let granted: Vec<_> =
                ledger.granted.iter().filter(|(to, _)| *to == id).map(|(_, lease)| lease.attempt).collect();
            let mut on_node = core.workers.iter().filter(|(_, other)| other.node == worker.node);
            let is_held = probe.is_none_or(|probe| on_node.any(|(_, other)| other.held.contains(&probe)));
            is_held && (granted.is_empty() || granted == Vec::from_iter(probe))
        }
        _ => true,
    })
}

/// Returns whether `holds` is true for the newest connection of each node.
fn holds_for_newest(ledger: &Ledger, holds: impl Fn(&NodeId, WorkerId) -> bool) -> bool {
    let is_replaced = |node: &NodeId, id: WorkerId| {
        ledger.workers.iter().any(|(other, seen)| *other > id && seen.facts.node == *node)
    };
    ledger.workers.iter().all(|(&id, seen)| holds(&seen.facts.node, id) || is_replaced(&seen.facts.node, id))
}

fn is_closed(core: &Scheduler, id: WorkerId) -> bool {
    core.workers.get(id).is_some_and(|worker| core.workers.breaker(worker).is_closed())
}

/// A node that keeps failing has no closed breaker.
pub(super) fn worker_that_keeps_failing_is_in_quarantine(ledger: &Ledger, core: &Scheduler) -> bool {
    let failures = |node: &NodeId| ledger.nodes.get(node).map_or(0, |seen| seen.failures);
    holds_for_newest(ledger, |node, id| {
        failures(node) < u64::from(ledger.config.settings.breaker_failures) || !is_closed(core, id)
    })
}

/// No node is in quarantine with fewer failures than the limit.
pub(super) fn quarantine_has_a_reason(ledger: &Ledger, core: &Scheduler) -> bool {
    let incidents = |node: &NodeId| ledger.nodes.get(node).map_or(0, |seen| seen.incidents);
    holds_for_newest(ledger, |node, id| {
        is_closed(core, id) || incidents(node) >= u64::from(ledger.breaker_failures_min)
    })
}

/// At least one present worker is not quarantined.
pub(super) fn some_worker_is_always_eligible(_: &Ledger, core: &Scheduler) -> bool {
    let mut present = core.workers.iter().filter(|(_, worker)| !worker.draining && !worker.suspect).peekable();
    present.peek().is_none() || present.any(|(_, worker)| !core.workers.breaker(worker).is_open())
}

/// A worker that exceeds a pressure limit gets nothing, unless all do or the shard has failed before.
pub(super) fn worker_under_pressure_gets_nothing_while_another_is_fit(ledger: &Ledger, core: &Scheduler) -> bool {
    let strained = |id: &WorkerId| {
        ledger.workers.get(id).is_some_and(|seen| {
            let (host, max) = (seen.host, &ledger.config.settings);
            host.cpu_pressure > max.cpu_pressure_max
                || host.memory_pressure > max.memory_pressure_max
                || host.memory_available_bytes.is_some_and(|bytes| bytes < max.memory_available_min_bytes)
        })
    };
    let is_fit = |(id, worker): (WorkerId, &Worker)| {
        !worker.draining && !worker.suspect && is_closed(core, id) && !strained(&id)
    };
    let is_retry = |lease: &Lease| ledger.jobs[&lease.job].failures.contains_key(&lease.shard);
    !ledger.granted.iter().any(|(id, lease)| strained(id) && !is_retry(lease)) || !core.workers.iter().any(is_fit)
}
