//! Chooses the worker with the fewest leases per slot, and breaks ties by the worker's speed at this job. Shards are
//! sized by each worker's measured throughput, so equal load means equal time.

use super::Candidate;
use quipu_spec::ids::WorkerId;
use std::cmp::Ordering;

/// Maximum number of equally loaded workers to compare. Comparing more would gain nothing.
const TIES_MAX: usize = 16;

/// Chooses among the least loaded candidates. `candidates` must be sorted by load.
pub(super) fn choose<'a>(mut candidates: impl Iterator<Item = Candidate<'a>>) -> Option<WorkerId> {
    let first = candidates.next()?;
    let ties = candidates.take(TIES_MAX - 1).take_while(|other| other.load_permille == first.load_permille);
    let best = ties.fold(first, |best, other| if is_faster(&other, &best) { other } else { best });
    Some(best.worker)
}

/// Returns whether `other` is faster than `best`. A worker without a measured rate counts as faster, so that every
/// worker is measured early.
fn is_faster(other: &Candidate<'_>, best: &Candidate<'_>) -> bool {
    match (other.rate, best.rate) {
        (Some(other), Some(best)) => other.total_cmp(&best) == Ordering::Greater,
        (None, Some(_)) => true,
        (_, None) => false,
    }
}
