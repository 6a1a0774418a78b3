//! The worker whose last lease is the oldest, whatever its load.

use super::Candidate;
use quipu_spec::ids::WorkerId;

/// Workers without a lease so far come first.
pub(super) fn choose<'a>(candidates: impl Iterator<Item = Candidate<'a>>) -> Option<WorkerId> {
    candidates.map(|candidate| (candidate.last_granted, candidate.worker)).min().map(|(_, worker)| worker)
}
