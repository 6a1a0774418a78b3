//! Chooses the worker whose last lease is the oldest, regardless of its load.

use super::Candidate;
use quipu_spec::ids::WorkerId;

/// Chooses the worker whose last lease is the oldest. Workers that never had a lease come first.
pub(super) fn choose<'a>(candidates: impl Iterator<Item = Candidate<'a>>) -> Option<WorkerId> {
    candidates.map(|candidate| (candidate.last_granted, candidate.worker)).min().map(|(_, worker)| worker)
}
