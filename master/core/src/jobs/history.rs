//! A bounded history of a job's ended attempts. It is for display only: no decision depends on it.

use quipu_api::detail::{AttemptOutcome, AttemptView};
use quipu_net::wire::Lease;
use std::collections::{BTreeMap, VecDeque};

/// Ended attempts that are kept of a job.
pub const ATTEMPTS_KEPT_MAX: usize = 128;
/// Ended attempts that failed and are kept of a job beyond those.
pub const WRONG_KEPT_MAX: usize = 32;
/// Shards with more than one attempt that are remembered of a job.
const RETRIED_KEPT_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct History {
    past: VecDeque<(Lease, AttemptView)>,
    /// Older attempts that failed: they are rarer, and people ask about them.
    wrong: VecDeque<AttemptView>,
    /// Shards that wait for another attempt: rows by first row.
    pub queued: BTreeMap<u64, u64>,
    /// Shards that had more than one: rows by first row.
    pub retried: BTreeMap<u64, u64>,
    /// Rows that were done when the job ended: first row and end.
    pub done: Vec<(u64, u64)>,
}

impl History {
    pub fn views(&self) -> impl Iterator<Item = &AttemptView> {
        self.wrong.iter().chain(self.past.iter().map(|(_, view)| view))
    }

    pub fn retried(&mut self, first_row: u64, rows: u64) {
        if self.retried.len() < RETRIED_KEPT_MAX {
            self.retried.insert(first_row, rows);
        }
    }

    /// Adds an ended attempt; drops the oldest one where there are too many.
    pub fn push(&mut self, lease: Lease, view: AttemptView) {
        if self.past.len() >= ATTEMPTS_KEPT_MAX
            && let Some((_, oldest)) = self.past.pop_front()
            && oldest.outcome.went_wrong()
        {
            if self.wrong.len() >= WRONG_KEPT_MAX {
                self.wrong.pop_front();
            }
            self.wrong.push_back(oldest);
        }
        self.past.push_back((lease, view));
    }

    /// The output of a cancelled attempt counts after all. Returns the shard's first row, if the attempt is still
    /// known.
    pub fn completed_late(&mut self, lease: &Lease) -> Option<u64> {
        let (_, view) = self.past.iter_mut().rev().find(|(past, _)| past == lease)?;
        (view.outcome, view.rows_done) = (AttemptOutcome::Completed, view.rows);
        Some(view.first_row)
    }
}
