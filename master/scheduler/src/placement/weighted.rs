//! Places shards in proportion to the workers' weights, by stride scheduling. Each lease advances a worker's virtual
//! time by a step that is shorter for a higher weight, and the worker with the lowest time is next.

use super::Candidate;
use quipu_spec::ids::WorkerId;

pub(super) fn choose<'a>(candidates: impl Iterator<Item = Candidate<'a>>) -> Option<WorkerId> {
    candidates.map(|candidate| (candidate.pass, candidate.worker)).min().map(|(_, worker)| worker)
}
