//! A [cutoff](super::cutoff) from the rows that all shards of a job have output so far.
//!
//! With only its own threshold, every shard starts again by passing all rows, and decodes the pages of their other
//! columns. With this one, a shard's output depends on timing, though the job's sorted and limited rows do not.

use parking_lot::Mutex;
use quipu_spec::BLOCK_ROWS;
use std::collections::BTreeSet;

/// The ranks of further blocks are ignored, which bounds the memory.
const BLOCKS_MAX: usize = 1 << 16;

/// The smallest ranks among the output rows of one job. Its shards must have the same program and table.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct SharedThreshold(Mutex<BestRanks>);

#[derive(Debug, Default)]
struct BestRanks {
    ranks: Vec<f64>,
    /// The first rows of the blocks that have added ranks.
    blocks: BTreeSet<u64>,
    cutoff: Option<f64>,
}

impl SharedThreshold {
    /// Returns the greatest rank that may be within the limit.
    pub(super) fn cutoff(&self) -> f64 {
        self.0.lock().cutoff.unwrap_or(f64::INFINITY)
    }

    /// Adds the ranks of output rows of the block at `first_row`.
    pub(super) fn push(&self, first_row: u64, added: impl Iterator<Item = f64>, limit: usize) {
        let BestRanks { ranks, blocks, cutoff } = &mut *self.0.lock();
        // A repeated attempt must not count a row twice.
        let mut overlapping =
            blocks.range(first_row.saturating_sub(BLOCK_ROWS - 1)..first_row.saturating_add(BLOCK_ROWS));
        if overlapping.next().is_some() || blocks.len() == BLOCKS_MAX {
            return;
        }
        blocks.insert(first_row);
        ranks.extend(added);
        // Trim only beyond a margin, so that selection costs amortised O(1) per rank.
        if ranks.len() > limit + limit / 8 {
            *cutoff = Some(*ranks.select_nth_unstable_by(limit - 1, f64::total_cmp).1);
            ranks.truncate(limit);
        }
    }
}
