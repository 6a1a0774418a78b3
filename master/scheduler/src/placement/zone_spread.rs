//! Spreads a job's shards evenly over the regions and then over their zones, so that the loss of a region or zone costs
//! as little of the job as possible. Within a zone, it chooses the least loaded worker.

use super::Candidate;
use crate::zones::region;
use quipu_spec::ids::WorkerId;
use std::collections::BTreeMap;

/// Chooses a worker. `leased` counts the job's live attempts by zone, and may omit zones that have none.
pub(super) fn choose<'a>(
    candidates: impl Iterator<Item = Candidate<'a>>,
    leased: &BTreeMap<&str, u64>,
) -> Option<WorkerId> {
    let in_zone = |candidate: &Candidate<'_>| leased.get(candidate.zone).copied().unwrap_or(0);
    let mut by_region = BTreeMap::<&str, u64>::new();
    leased.iter().for_each(|(zone, count)| *by_region.entry(region(zone)).or_default() += count);
    let in_region = |candidate: &Candidate<'_>| by_region.get(region(candidate.zone)).copied().unwrap_or(0);
    candidates
        .map(|candidate| (in_region(&candidate), in_zone(&candidate), candidate.load_permille, candidate.worker))
        .min()
        .map(|(.., worker)| worker)
}
