//! Chooses the number of draws of a sample that has a [`StopRule`].
//!
//! Each test of the condition, called a trial, is a separate job that runs as a
//! [`TotalsPass`](super::totals::TotalsPass). The number of draws therefore does not depend on scheduling, and the
//! final job is an ordinary sample.

use crate::estimates::apply_quantile_default;
use crate::result_list::{add_hidden, aggregates_in, key_names, result_names};
use quipu_reduce::aggregate_name;
use quipu_spec::job::{JobKind, JobSpec, QueueOptions, RowFormat, StopRule, StopStage, WARNINGS_MAX};

/// The only result of a trial: whether the condition holds.
pub(super) const MET: &str = "met";
/// The least number of draws in the first trial. With few draws, the estimate of an error is itself unreliable.
const FIRST_ROWS: u64 = 1 << 16;

/// Returns the next trial of a sample, or `None` if its number of draws is final.
pub(super) fn next_trial(spec: &JobSpec) -> Option<JobSpec> {
    let rule = spec.uncertainty.until.as_ref().filter(|rule| rule.stage == StopStage::Pending)?;
    let QueueOptions { namespace, priority, cache, .. } = spec.queue.clone();
    let mut trial = JobSpec {
        name: Some("until".into()),
        queue: QueueOptions { namespace, priority, cache, ..QueueOptions::default() },
        format: RowFormat::Ndjson,
        sources: None,
        sink: None,
        commit: None,
        output_read: None,
        ..spec.clone()
    };
    trial.uncertainty.until = Some(StopRule { stage: StopStage::Trial, ..rule.clone() });
    let JobKind::Sample { rows, .. } = &mut trial.kind else { return None };
    // Round the draws per replicate up to a power of 2, because a Sobol sequence is balanced at those lengths.
    let replicates = u64::from(spec.uncertainty.replicate_count().unwrap_or(1));
    let first = FIRST_ROWS.div_ceil(replicates).next_power_of_two() * replicates;
    *rows = first.max(rule.tested_rows.saturating_mul(2)).min(*rows);
    let names = [key_names(spec), result_names(spec)].concat();
    let (mut read, _) = aggregates_in(&rule.condition, |name| names.iter().any(|own| own == name));
    read.retain(|aggregate| !names.contains(&aggregate_name(aggregate)));
    add_hidden(&mut trial.aggregates, read, spec);
    apply_quantile_default(&mut trial);
    Some(trial)
}

/// Records the outcome of `trial` in `spec`. If the condition is met, the trial's number of draws becomes final.
pub(super) fn record_trial(spec: &mut JobSpec, trial: &JobSpec, is_met: bool) {
    let (JobKind::Sample { rows, .. }, JobKind::Sample { rows: tested, .. }, Some(rule)) =
        (&mut spec.kind, &trial.kind, &mut spec.uncertainty.until)
    else {
        return;
    };
    rule.tested_rows = *tested;
    if is_met {
        (*rows, spec.uncertainty.until) = (*tested, None);
    } else if *tested == *rows {
        rule.stage = StopStage::Unmet;
        spec.warnings.truncate(WARNINGS_MAX - 1);
        spec.warnings.extend(unmet_warning(spec));
    }
}

/// Returns a warning if a sample has reached its maximum number of draws without meeting its stopping rule.
pub fn unmet_warning(spec: &JobSpec) -> Option<String> {
    let rule = spec.uncertainty.until.as_ref().filter(|rule| rule.stage == StopStage::Unmet)?;
    Some(format!("--until: {:.200} does not hold after all {} draws; raise -n", rule.condition, rule.tested_rows))
}
