//! Places the same formula on the same workers, so that their compiled code and caches are reused. Uses rendezvous
//! hashing with bounded loads. Every pair of formula and node has a score, and the highest wins, so a node that joins
//! or leaves moves only its own formulas.
//!
//! The preferred worker gets no more leases than it has slots while others are idle, and after that at most 125 % of
//! its share of the load. No worker is idle while work waits.

use super::Candidate;
use crate::jobs::mix;
use crate::workers::NodeKey;
use quipu_spec::ids::WorkerId;
use std::cmp::Reverse;

/// Maximum load of a worker, in percent of the mean.
const LOAD_MAX_PERCENT: u64 = 125;

/// Returns the score of a node for a formula. The highest score wins.
pub(crate) fn score(affinity: u64, node: NodeKey) -> u64 {
    // Truncating the key is safe, since all bits of a digest are uniform.
    mix(mix(affinity) ^ node as u64)
}

/// Chooses a worker. `held` and `slots` are the total leases and slots of all workers that are neither draining nor
/// unresponsive, including those without a free credit.
pub(super) fn choose<'a>(
    candidates: impl Iterator<Item = Candidate<'a>>,
    affinity: u64,
    held: u64,
    slots: u64,
) -> Option<WorkerId> {
    let rank = |candidate: Candidate<'a>| {
        let share = ((held + 1) * candidate.slots * LOAD_MAX_PERCENT).div_ceil(100 * slots.max(1));
        let tier = match candidate.held {
            held if held < candidate.slots => 0,
            held if held < share => 1,
            _ => 2,
        };
        (tier, Reverse(score(affinity, candidate.node)), candidate.worker)
    };
    candidates.map(rank).min().map(|(.., worker)| worker)
}
