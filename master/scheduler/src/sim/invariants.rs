//! The invariants of every history, one function each. [`ON_EFFECT`] is checked before an effect is executed,
//! [`AFTER_STEP`] after each step, and [`SAMPLED`] after some steps. Most read only the [`Ledger`]; a few compare the
//! core's indexes with its state.

use super::fairness::{
    group_stays_within_its_rate, quarantine_has_a_reason, some_worker_is_always_eligible,
    worker_in_quarantine_gets_nothing, worker_on_trial_has_one_probe, worker_that_keeps_failing_is_in_quarantine,
    worker_under_pressure_gets_nothing_while_another_is_fit,
};
use super::ledger::{Ledger, SeenJob, SeenLease};
use crate::breaker::Circuit;
use crate::context::TimerKey;
use crate::jobs::{Job, Jobs, ShardState};
use crate::workers::{Worker, Workers};
use crate::{Effect, JobOutcome, Scheduler};
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::scheduling::{HeldShard, Lease, SPARE_SLOTS};
use std::cmp::Reverse;
use std::collections::BTreeSet;

type OnEffect = fn(&Ledger, &Effect) -> bool;
type AfterStep = fn(&Ledger, &Scheduler) -> bool;

macro_rules! named {
    ($($check:ident),+ $(,)?) => { &[$((stringify!($check), $check)),+] };
}

/// Steps between two checks of the [`SAMPLED`] invariants.
pub(super) const SAMPLED_STEPS: u64 = 8;

/// Invariants checked before each effect.
pub(super) const ON_EFFECT: &[(&str, OnEffect)] = named![
    lease_id_never_repeats,
    adopted_shard_is_held_and_free,
    shard_id_of_a_recorded_shard_is_not_used_again,
    shard_keeps_its_range,
    shard_boundary_is_a_whole_granule,
    shard_has_known_rows_only,
    shard_grows_by_a_bounded_factor,
    shard_stays_in_the_window_or_is_the_lowest,
    done_row_is_not_leased,
    row_above_the_failing_row_is_not_leased,
    lower_priority_is_served_after_a_higher_one,
    failed_shard_is_not_leased_at_once,
    held_shard_is_ended_only_if_it_cannot_be_adopted,
    job_past_its_deadline_gets_no_lease,
    paused_job_gets_no_lease,
    live_worker_is_not_oversubscribed,
    only_a_joined_worker_gets_a_lease,
    draining_worker_gets_no_lease,
    silent_worker_gets_no_lease,
    rejecting_worker_gets_a_pause,
    second_live_attempt_is_speculative_and_elsewhere,
    speculation_waits_for_a_straggler,
    shard_in_quarantine_is_alone_on_its_worker,
    row_is_recorded_once,
    record_is_of_an_attempt_that_was_issued_and_completed,
    acknowledged_output_is_recorded_or_useless,
    ended_job_has_no_more_effects,
    succeeded_job_has_every_row,
    failed_row_is_the_lowest_and_all_below_are_done,
    poison_shard_died_often_enough,
    deadline_outcome_is_not_early,
    closed_worker_left_a_cancel_unanswered,
    timer_is_armed_only_to_come_earlier,
    group_stays_within_its_rate,
];

/// Invariants checked after each step.
pub(super) const AFTER_STEP: &[(&str, AfterStep)] = named![
    live_lease_ends_only_by_silence_or_uselessness,
    no_live_attempt_of_what_is_not_wanted,
    timer_is_armed_for_what_is_due,
    nothing_is_overdue,
    free_workers_are_those_with_credit,
    ready_jobs_are_those_with_something_to_lease,
    higher_priority_does_not_wait_for_a_lower_one,
    held_shards_are_adopted_or_ended,
    shards_pause_within_bounds,
    nothing_leasable_waits_for_a_free_worker,
    held_leases_are_the_attempts,
    stragglers_are_the_shards_with_one_live_attempt,
    worker_in_quarantine_gets_nothing,
    worker_on_trial_has_one_probe,
    worker_that_keeps_failing_is_in_quarantine,
    quarantine_has_a_reason,
    some_worker_is_always_eligible,
    worker_under_pressure_gets_nothing_while_another_is_fit,
];

/// Invariants checked after every [`SAMPLED_STEPS`]th step. They scan the whole state, and a violation persists.
pub(super) const SAMPLED: &[(&str, AfterStep)] = named![
    counts_are_what_was_seen,
    attempts_are_live_or_have_one_outcome,
    every_row_is_open_done_or_uncut,
    uncut_rows_are_all_others,
    connections_are_those_of_the_workers,
];

/// Returns whether `expected`, in any order, has exactly the items of `found`, which has no duplicates.
fn has_same_items<T: Ord>(expected: impl Iterator<Item = T>, found: impl Iterator<Item = T>) -> bool {
    let mut expected = Vec::from_iter(expected);
    expected.sort_unstable();
    let mut count = 0;
    for item in found {
        if expected.binary_search(&item).is_err() {
            return false;
        }
        count += 1;
    }
    count == expected.len()
}

struct Grant {
    worker: WorkerId,
    lease: Lease,
    first_row: u64,
    end_row: u64,
}

fn grant(effect: &Effect) -> Option<Grant> {
    match *effect {
        Effect::LeaseShard { worker, lease, first_row, rows, .. }
        | Effect::AdoptShard { worker, lease, first_row, rows, .. } => {
            Some(Grant { worker, lease, first_row, end_row: first_row + rows })
        }
        _ => None,
    }
}

fn job<'a>(ledger: &'a Ledger, effect: &Effect) -> Option<&'a SeenJob> {
    match effect {
        Effect::LeaseShard { lease, .. }
        | Effect::AdoptShard { lease, .. }
        | Effect::AcknowledgeShard { lease, .. } => ledger.jobs.get(&lease.job),
        Effect::RecordCompletion { job, .. } | Effect::EndJob { job, .. } => ledger.jobs.get(job),
        _ => None,
    }
}

/// An attempt id is used once in an epoch, and leases carry the epoch of their master.
fn lease_id_never_repeats(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { lease, .. }) = grant(effect) else { return true };
    lease.epoch == ledger.epoch && !ledger.issued.contains(&(lease.epoch, lease.attempt))
}

/// A shard has the same rows in all its attempts.
fn shard_keeps_its_range(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { lease, first_row, end_row, .. }) = grant(effect) else { return true };
    let range = ledger.jobs[&lease.job].ranges.get(&lease.shard);
    range.is_none_or(|&(first, rows)| (first, first + rows) == (first_row, end_row))
}

/// After a restart, new shards get ids above those that are recorded.
fn shard_id_of_a_recorded_shard_is_not_used_again(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { lease, .. }) = grant(effect) else { return true };
    let job = &ledger.jobs[&lease.job];
    let recorded = job.ranges.get(&lease.shard).and_then(|(first_row, _)| job.records.get(first_row));
    recorded.is_none_or(|(_, shard)| *shard != lease.shard)
}

/// Both ends of a shard are multiples of the granule, or the end of the rows.
fn shard_boundary_is_a_whole_granule(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { first_row, end_row, .. }) = grant(effect) else { return true };
    let Some(job) = job(ledger, effect) else { return false };
    let at_end = job.rows_final && end_row == job.rows_known;
    end_row > first_row && first_row % job.plan.granule == 0 && (end_row % job.plan.granule == 0 || at_end)
}

/// No row is leased before it exists.
fn shard_has_known_rows_only(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { end_row, .. }) = grant(effect) else { return true };
    job(ledger, effect).is_some_and(|job| end_row <= job.rows_known)
}

/// A new shard is at most as large as the first ones, or four times the largest that its worker completed.
fn shard_grows_by_a_bounded_factor(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, lease, rows, .. } = effect else { return true };
    let Some(job) = job(ledger, effect) else { return false };
    let proven = ledger.workers.get(worker).and_then(|seen| seen.proven.get(&lease.job)).copied();
    let rows_max = proven.map_or(job.plan.initial_rows, |rows| rows * ledger.config.shard_growth_max);
    job.ranges.contains_key(&lease.shard) || *rows <= rows_max.max(job.plan.granule)
}

/// Every shard begins within the window, and only the one with the lowest unfinished row ends beyond it.
fn shard_stays_in_the_window_or_is_the_lowest(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { first_row, rows, .. } = effect else { return true };
    job(ledger, effect)
        .is_some_and(|job| first_row + rows <= job.window || (*first_row <= job.prefix() && *first_row < job.window))
}

/// A shard with a recorded row is not leased.
fn done_row_is_not_leased(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { first_row, end_row, .. }) = grant(effect) else { return true };
    job(ledger, effect).is_some_and(|job| !overlaps_record(job, first_row, end_row))
}

/// Once a row is known to fail a job, nothing above it is leased.
fn row_above_the_failing_row_is_not_leased(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { first_row, .. }) = grant(effect) else { return true };
    job(ledger, effect).and_then(|job| job.failing).is_none_or(|row| first_row < row)
}

/// A job past its deadline gets no lease.
fn job_past_its_deadline_gets_no_lease(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(_) = grant(effect) else { return true };
    job(ledger, effect).and_then(|job| job.plan.deadline_at).is_none_or(|at| ledger.now < at)
}

/// A paused job gets no new lease. Its running attempts continue, and a new master may adopt them.
fn paused_job_gets_no_lease(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { .. } = effect else { return true };
    job(ledger, effect).is_some_and(|job| !job.plan.is_paused)
}

/// A worker never holds more unreported leases than it has credits and spare ones, however long it is silent.
fn live_worker_is_not_oversubscribed(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { worker, .. }) = grant(effect) else { return true };
    ledger.workers.get(&worker).is_none_or(|seen| seen.held.len() < (seen.credits + SPARE_SLOTS) as usize)
}

/// A worker that never joined or is lost gets no lease.
fn only_a_joined_worker_gets_a_lease(ledger: &Ledger, effect: &Effect) -> bool {
    let Some(Grant { worker, .. }) = grant(effect) else { return true };
    ledger.workers.contains_key(&worker)
}

fn draining_worker_gets_no_lease(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, .. } = effect else { return true };
    ledger.workers.get(worker).is_none_or(|seen| !seen.draining)
}

/// A worker gets no lease between the expiry of one and its next message.
fn silent_worker_gets_no_lease(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, .. } = effect else { return true };
    let Some(seen) = ledger.workers.get(worker) else { return true };
    let expired = seen.held.iter().filter_map(|lease| ledger.leases.get(lease)).filter(|lease| lease.expired);
    expired.filter_map(|lease| lease.cancelled_at).all(|at| at <= seen.heard_at)
}

/// A worker that rejected a lease gets no lease during its backoff.
fn rejecting_worker_gets_a_pause(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, .. } = effect else { return true };
    ledger.workers.get(worker).is_none_or(|seen| seen.paused_until <= ledger.now)
}

/// A shard with a live attempt gets at most one other, marked as speculative, on another worker.
fn second_live_attempt_is_speculative_and_elsewhere(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, lease, speculative, .. } = effect else { return true };
    let live: Vec<_> = ledger.live(lease.job, lease.shard).map(|seen| seen.worker).collect();
    match live[..] {
        [] => !speculative,
        [other] => *speculative && other != *worker,
        _ => false,
    }
}

/// No attempt is duplicated before `straggler_min_ms` has passed.
fn speculation_waits_for_a_straggler(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { lease, speculative: true, .. } = effect else { return true };
    let mut running = ledger.live(lease.job, lease.shard);
    running.next().is_some_and(|seen| ledger.now >= seen.granted_at + ledger.config.straggler_min_ms)
}

/// A quarantined shard runs alone on its worker, from its lease until its report.
fn shard_in_quarantine_is_alone_on_its_worker(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { worker, lease, .. } = effect else { return true };
    let Some(seen) = ledger.workers.get(worker) else { return true };
    let suspects = seen.held.iter().any(|held| ledger.leases.get(held).is_some_and(|held| held.quarantined));
    !suspects && (!ledger.is_quarantined(lease) || seen.held.is_empty())
}

/// Within a step, the jobs of a group are served in order of priority.
fn lower_priority_is_served_after_a_higher_one(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { speculative: false, first_row, .. } = effect else { return true };
    if job(ledger, effect).is_some_and(|job| job.plan.verification.chooses(*first_row)) {
        // The second run of a verified shard is leased out of turn.
        return true;
    }
    let served = |job: &SeenJob| ledger.served.get(&job.plan.group).copied();
    job(ledger, effect).is_some_and(|job| served(job).is_none_or(|served| job.plan.priority <= served))
}

/// A shard whose attempt failed is not leased during its backoff.
fn failed_shard_is_not_leased_at_once(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::LeaseShard { lease, .. } = effect else { return true };
    let failed_at = job(ledger, effect).and_then(|job| job.failed_at.get(&lease.shard));
    failed_at.is_none_or(|at| at + ledger.config.retry_backoff_ms / 2 <= ledger.now)
}

/// Only attempts that the joining worker has are adopted, once, and only if no other worker has their rows.
fn adopted_shard_is_held_and_free(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::AdoptShard { held, lease, first_row, rows, .. } = *effect else { return true };
    held.job == lease.job
        && ledger.held.contains(&HeldShard { lease: held, first_row, rows })
        && job(ledger, effect).is_some_and(|job| job.is_adoptable(first_row, rows))
}

/// An attempt from before a restart is thrown away only if it is not needed, or exceeds its worker's credits.
fn held_shard_is_ended_only_if_it_cannot_be_adopted(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::AcknowledgeShard { worker, lease } = effect else { return true };
    let Some(held) = ledger.held.iter().find(|held| held.lease == *lease) else { return true };
    let is_full = ledger.workers.get(worker).is_none_or(|seen| seen.held.len() >= seen.credits as usize);
    is_full || job(ledger, effect).is_none_or(|job| !job.is_adoptable(held.first_row, held.rows))
}

fn overlaps_record(job: &SeenJob, first_row: u64, end_row: u64) -> bool {
    job.records.range(..end_row).next_back().is_some_and(|(_, &(recorded_end, _))| recorded_end > first_row)
}

/// No row is recorded twice, even across epochs.
fn row_is_recorded_once(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::RecordCompletion { first_row, rows, .. } = effect else { return true };
    job(ledger, effect).is_some_and(|job| !overlaps_record(job, *first_row, first_row + rows))
}

/// A record belongs to the attempt that has just completed, and that was issued in this epoch for this range.
fn record_is_of_an_attempt_that_was_issued_and_completed(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::RecordCompletion { job, shard, lease, first_row, rows } = effect else { return true };
    let issued = ledger.leases.get(lease).is_some_and(|seen| (seen.first_row, seen.rows) == (*first_row, *rows));
    let completed = ledger.completed.is_some_and(|(_, completed, _)| completed == *lease);
    issued && completed && lease.epoch == ledger.epoch && (lease.job, lease.shard) == (*job, *shard)
}

/// An output is acknowledged only once it is recorded, or is useless: stale, duplicate or no longer needed. The first
/// output of a verified shard is exempt, since it is only compared.
fn acknowledged_output_is_recorded_or_useless(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::AcknowledgeShard { lease, .. } = effect else { return true };
    let is_unconfirmed =
        |seen: &SeenLease| job(ledger, effect).is_some_and(|job| job.plan.verification.chooses(seen.first_row));
    lease.epoch <= ledger.epoch && (!ledger.is_wanted(lease) || ledger.leases.get(lease).is_some_and(is_unconfirmed))
}

/// A job ends once, and has no lease or record afterwards.
fn ended_job_has_no_more_effects(ledger: &Ledger, effect: &Effect) -> bool {
    matches!(effect, Effect::AcknowledgeShard { .. }) || job(ledger, effect).is_none_or(|job| job.outcome.is_none())
}

/// Success means that every row is recorded, and that the rows are final.
fn succeeded_job_has_every_row(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::EndJob { outcome: JobOutcome::Succeeded, .. } = effect else { return true };
    job(ledger, effect).is_some_and(|job| job.rows_final && job.prefix() == job.rows_known && job.failing.is_none())
}

/// A failed row is the lowest that is recorded, and every row below it is done.
fn failed_row_is_the_lowest_and_all_below_are_done(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::EndJob { outcome: JobOutcome::FailedRow { row }, .. } = effect else { return true };
    job(ledger, effect).is_some_and(|job| job.failing == Some(*row) && job.prefix() > *row)
}

/// A shard is poison only after `attempts_max` deaths.
fn poison_shard_died_often_enough(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::EndJob { outcome: JobOutcome::Poisoned { shard, attempts, first_row, rows }, .. } = effect else {
        return true;
    };
    let Some(job) = job(ledger, effect) else { return false };
    *attempts >= ledger.config.settings.attempts_max
        && job.deaths.get(shard) == Some(attempts)
        && job.ranges.get(shard) == Some(&(*first_row, *rows))
}

/// No job ends with `DeadlinePassed` before its deadline.
fn deadline_outcome_is_not_early(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::EndJob { outcome: JobOutcome::DeadlinePassed, .. } = effect else { return true };
    job(ledger, effect).and_then(|job| job.plan.deadline_at).is_some_and(|at| at <= ledger.now)
}

/// A connection is closed only after a cancellation was left unanswered for `answer_ttl_ms`.
fn closed_worker_left_a_cancel_unanswered(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::CloseWorker { worker } = effect else { return true };
    ledger.workers.get(worker).is_some_and(|seen| {
        let cancelled = seen.held.iter().filter_map(|lease| ledger.leases.get(lease)?.cancelled_at);
        cancelled.min().is_some_and(|at| at + ledger.config.answer_ttl_ms <= ledger.now)
    })
}

/// A timer that is already armed may only be rearmed for an earlier time.
fn timer_is_armed_only_to_come_earlier(ledger: &Ledger, effect: &Effect) -> bool {
    let Effect::ArmTimer(at) = effect else { return true };
    ledger.armed_at.is_none_or(|armed_at| *at < armed_at)
}

/// A live lease ends only after a time without messages, or because its result is not needed.
fn live_lease_ends_only_by_silence_or_uselessness(ledger: &Ledger, _: &Scheduler) -> bool {
    ledger.cancelled.iter().all(|lease| {
        let seen = &ledger.leases[lease];
        let heard_at = ledger.workers.get(&seen.worker).map_or(0, |worker| worker.heard_of_work_at);
        let waits = seen.accepted && !seen.progressed;
        let renewed_at = if waits { seen.renewed_at.max(heard_at) } else { seen.renewed_at };
        !ledger.is_wanted(lease) || renewed_at + ledger.config.settings.lease_ttl_ms <= ledger.now
    })
}

/// Shards that are done or not needed, and those of ended jobs, have no live attempt: each was cancelled.
fn no_live_attempt_of_what_is_not_wanted(ledger: &Ledger, _: &Scheduler) -> bool {
    ledger.live.iter().all(|lease| ledger.is_wanted(lease))
}

/// The shell's timer is armed no later than the earliest due event.
fn timer_is_armed_for_what_is_due(ledger: &Ledger, core: &Scheduler) -> bool {
    let armed_at = core.context.timers.armed_at();
    let straggler_at = if core.workers.has_idle_slot() { core.jobs.first_straggler_at() } else { None };
    ledger.armed_at == armed_at
        && core
            .context
            .timers
            .first_at()
            .into_iter()
            .chain(straggler_at)
            .all(|at| armed_at.is_some_and(|armed_at| armed_at <= at))
}

/// Every attempt and every backoff has its timer, and none is in the past. Deadlines are checked through the leases.
fn nothing_is_overdue(_: &Ledger, core: &Scheduler) -> bool {
    let shards = core.jobs.iter().flat_map(|(id, job)| job.shards().map(move |shard| (id, shard)));
    let paused = shards.filter_map(|(id, shard)| match shard.state {
        ShardState::Paused { until } => Some((until, TimerKey::Pause(id, shard.first_row))),
        _ => None,
    });
    let expected = core.attempts.timers().chain(core.workers.timers()).chain(paused).chain(core.groups.timers());
    let timers = core.context.timers.iter().filter(|(_, key)| !matches!(key, TimerKey::Deadline(_)));
    has_same_items(expected, timers) && core.context.timers.first_at().is_none_or(|at| at > core.context.now)
}

/// The set of free workers and the census match a scan of all workers.
fn free_workers_are_those_with_credit(_: &Ledger, core: &Scheduler) -> bool {
    core.workers.indices_hold()
}

/// The sets of ready jobs, of quarantines and of groups match a scan of all jobs and groups.
fn ready_jobs_are_those_with_something_to_lease(_: &Ledger, core: &Scheduler) -> bool {
    let priority = |job: &Job| Reverse(job.plan.priority);
    let ready = core.jobs.iter().filter(|(_, job)| job.is_ready());
    let ready = ready.map(|(id, job)| (&*job.plan.group, (priority(job), job.leased), id));
    let quarantined = core.jobs.iter().filter(|(_, job)| job.next_quarantined().is_some());
    let quarantined = quarantined.map(|(id, job)| (&*job.plan.group, priority(job), id));
    has_same_items(ready, core.groups.ready_jobs())
        && has_same_items(quarantined, core.groups.quarantined_jobs())
        && core.groups.indices_hold()
}

/// No job was leased in this step while a job of higher priority in its group was ready.
fn higher_priority_does_not_wait_for_a_lower_one(ledger: &Ledger, core: &Scheduler) -> bool {
    let served = |group: &str| ledger.served.get(group).copied();
    core.groups.ready_jobs().all(|(group, (Reverse(waiting), _), _)| {
        served(group).is_none_or(|served| waiting <= served || core.groups.is_waiting(group))
    })
}

/// Each attempt that a joining worker holds from an older epoch is adopted or ended.
fn held_shards_are_adopted_or_ended(ledger: &Ledger, _: &Scheduler) -> bool {
    ledger.held.len() == ledger.answered
}

/// A shard's backoff is between 50 % and 150 % of the nominal value for its number of deaths.
fn shards_pause_within_bounds(ledger: &Ledger, core: &Scheduler) -> bool {
    core.jobs.iter().all(|(id, job)| {
        job.shards().all(|shard| {
            let ShardState::Paused { until } = shard.state else { return true };
            let Some(failed_at) = ledger.jobs[&id].failed_at.get(&shard.id) else { return false };
            let config = &core.context.config;
            let pause_ms = (config.retry_backoff_ms << (shard.deaths - 1)).min(config.retry_backoff_max_ms);
            (failed_at + pause_ms / 2..=failed_at + pause_ms + pause_ms / 2).contains(&until)
        })
    })
}

/// No worker stays free while a job has something to lease, unless the job's group avoids that node after repeated
/// failures, or the job's next shard failed there and waits for another worker. A worker is reserved only for a waiting
/// quarantined shard.
fn nothing_leasable_waits_for_a_free_worker(ledger: &Ledger, core: &Scheduler) -> bool {
    let failures = |group: &str, node: &NodeId| {
        let jobs = ledger.jobs.values().filter(|job| job.outcome.is_none() && &*job.plan.group == group);
        jobs.flat_map(|job| job.failures.values().flatten()).filter(|failed_on| *failed_on == node).count()
    };
    let is_avoided = |group: &str, node: &NodeId| {
        let is_other = |(_, seen): (WorkerId, &Worker)| seen.facts.node != *node && core.workers.is_eligible(seen);
        failures(group, node) >= ledger.config.settings.breaker_failures as usize && core.workers.iter().any(is_other)
    };
    let awaits_other = |id: JobId, node: &NodeId| {
        let shard = core.jobs.get(id).and_then(Job::next_queued);
        let Some(failed_on) = shard.and_then(|shard| ledger.jobs[&id].failures.get(&shard.id)) else { return false };
        let is_other =
            |(_, seen): (WorkerId, &Worker)| !failed_on.contains(&seen.facts.node) && core.workers.is_available(seen);
        failed_on.contains(node) && core.workers.iter().any(is_other)
    };
    let may_idle = |id: JobId, node: &NodeId| is_avoided(&ledger.jobs[&id].plan.group, node) || awaits_other(id, node);
    core.groups.next_ready(|_| false).all(|id| core.workers.free().all(|(_, worker)| may_idle(id, &worker.facts.node)))
        && (core.workers.reserved().is_none() || core.groups.next_quarantined().is_some())
}

/// A worker's credits are held by exactly its attempts, which are the leases that the ledger sees as unreported.
fn held_leases_are_the_attempts(ledger: &Ledger, core: &Scheduler) -> bool {
    let held: usize = core.workers.iter().map(|(_, worker)| worker.held.len()).sum();
    held == core.attempts.iter().count()
        && core.workers.iter().map(|(id, _)| id).eq(ledger.workers.keys().copied())
        && core.workers.iter().all(|(id, worker)| {
            // The attempt ids in `seen` are distinct, by `lease_id_never_repeats`.
            let seen = &ledger.workers[&id].held;
            seen.len() == worker.held.len()
                && seen.iter().all(|lease| worker.held.contains(&lease.attempt))
                && worker.held.iter().all(|attempt| core.attempts.get(*attempt).is_some_and(|a| a.worker == id))
        })
}

/// Each shard with one live attempt is in the set of possible stragglers exactly once, unless it died too often.
fn stragglers_are_the_shards_with_one_live_attempt(_: &Ledger, core: &Scheduler) -> bool {
    let expected = core.jobs.iter().flat_map(|(id, job)| {
        job.shards().filter(|shard| shard.deaths < core.context.config.quarantine_deaths).filter_map(move |shard| {
            match shard.state {
                ShardState::Leased { straggler_at, .. } => Some((straggler_at, id, shard.first_row)),
                _ => None,
            }
        })
    });
    has_same_items(expected, core.jobs.stragglers().map(|(at, id, row)| (Some(at), id, row)))
}

/// The counts shown to users agree with the events and effects.
fn counts_are_what_was_seen(ledger: &Ledger, core: &Scheduler) -> bool {
    core.jobs.iter().all(|(id, _)| {
        let (Some(counts), Some(seen)) = (core.job_counts(id), ledger.jobs.get(&id)) else { return false };
        let live: BTreeSet<_> = ledger.live.iter().filter(|lease| lease.job == id).map(|lease| lease.shard).collect();
        let rows_done: u64 = seen.records.iter().map(|(row, (end_row, _))| end_row - row).sum();
        counts.leased == live.len() as u64
            && counts.done == seen.records.len() as u64
            && core.job_rows(id) == Some((rows_done, seen.rows_known))
    })
}

/// Each node lists exactly its workers, and a disconnected node is kept only for its breaker.
fn connections_are_those_of_the_workers(_ledger: &Ledger, core: &Scheduler) -> bool {
    core.workers.nodes_hold()
}

/// Every attempt that was granted is counted as live, or under one outcome.
fn attempts_are_live_or_have_one_outcome(_ledger: &Ledger, core: &Scheduler) -> bool {
    let live = core.attempts.iter().filter(|attempt| attempt.is_live()).count() as u64;
    let counts = core.attempt_counts();
    let ended: u64 = counts.outcomes().iter().map(|(_, count)| count).sum();
    counts.granted == live + ended && counts.live() == live
}

/// Below the cursor, each row is done or in exactly one open shard, and the sets of shards match the shards' states.
fn every_row_is_open_done_or_uncut(ledger: &Ledger, core: &Scheduler) -> bool {
    core.jobs.iter().all(|(id, job)| {
        let seen = &ledger.jobs[&id];
        let mut ranges: Vec<(u64, u64)> = seen.records.iter().map(|(&row, &(end_row, _))| (row, end_row)).collect();
        ranges.extend(job.shards().map(|shard| (shard.first_row, shard.end_row())));
        ranges.sort_unstable();
        let disjoint = ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0);
        // Rows above a failing row need not be covered.
        let needed_row = job.cursor.min(job.failing.unwrap_or(u64::MAX));
        let mut covered_row = 0;
        for &(first_row, end_row) in &ranges {
            if first_row <= covered_row {
                covered_row = end_row;
            }
        }
        disjoint && covered_row >= needed_row && Jobs::indices_hold(job)
    })
}

/// Each known row is uncut, done or open. None is lost or counted twice, even where shards were adopted.
fn uncut_rows_are_all_others(ledger: &Ledger, core: &Scheduler) -> bool {
    core.jobs.iter().filter(|(_, job)| job.failing.is_none()).all(|(id, job)| {
        let done: u64 = ledger.jobs[&id].records.iter().map(|(row, (end_row, _))| end_row - row).sum();
        let open: u64 = job.shards().map(|shard| shard.rows).sum();
        job.uncut_rows() + done + open == job.rows_known
    })
}

/// Lists state left behind by ended jobs. Workers, their breakers and the rate limits of groups may remain.
pub(super) fn leftovers(core: &Scheduler) -> Vec<String> {
    let in_workers = core.workers.iter().flat_map(|(id, worker)| {
        let held = (!worker.held.is_empty()).then(|| format!("worker {id} holds {:?}", worker.held));
        let jobs = Workers::measured_jobs(worker).map(move |job| format!("worker {id} has a rate of job {job}"));
        let trial = matches!(core.workers.breaker(worker).circuit, Circuit::HalfOpen { probe: Some(_), .. });
        let trial = (trial || worker.exclusive.is_some()).then(|| format!("worker {id} waits for an attempt"));
        held.into_iter().chain(jobs).chain(trial)
    });
    let stays = |key| matches!(key, TimerKey::Backoff(_) | TimerKey::Breaker(_) | TimerKey::Group(_));
    let in_sets = [
        ("jobs", core.jobs.iter().count()),
        ("attempts", core.attempts.iter().count()),
        ("ready jobs", core.groups.ready_jobs().count()),
        ("stragglers", core.jobs.stragglers().count()),
        ("unconfirmed shards", core.jobs.unconfirmed().count()),
        ("quarantines", core.groups.quarantined_jobs().count()),
        ("reserved workers", usize::from(core.workers.reserved().is_some())),
        ("jobs and attempts in groups", core.groups.uses()),
        ("failures of groups", core.groups.failures()),
        ("timers", core.context.timers.iter().filter(|(_, key)| !stays(*key)).count()),
    ];
    in_workers.chain(in_sets.iter().filter(|(_, count)| *count > 0).map(|set| format!("{set:?}"))).collect()
}
