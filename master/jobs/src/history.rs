//! A bounded history of a job's ended attempts. It is for display only: no decision depends on it.

use quipu_api::detail::{AttemptOutcome, AttemptView};
use quipu_net::wire::Lease;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of ended attempts kept per job.
pub(crate) const ATTEMPTS_KEPT_MAX: usize = 128;
/// The maximum number of older failed attempts kept per job, in addition to [`ATTEMPTS_KEPT_MAX`].
pub(crate) const WRONG_KEPT_MAX: usize = 32;
/// The maximum number of retried shards remembered per job.
const RETRIED_KEPT_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct History {
    past: VecDeque<(Lease, AttemptView)>,
    /// Older attempts that failed. They are kept longer because they are rare and help with diagnosis.
    wrong: VecDeque<AttemptView>,
    /// The row counts of shards that wait for another attempt, keyed by first row.
    pub queued: BTreeMap<u64, u64>,
    /// The row counts of shards that had more than one attempt, keyed by first row.
    pub retried: BTreeMap<u64, u64>,
    /// The row ranges that were done when the job ended, as first row and end row.
    pub done: Vec<(u64, u64)>,
}

impl History {
    pub(crate) fn views(&self) -> impl Iterator<Item = &AttemptView> {
        self.wrong.iter().chain(self.past.iter().map(|(_, view)| view))
    }

    pub(crate) fn retried(&mut self, first_row: u64, rows: u64) {
        if self.retried.len() < RETRIED_KEPT_MAX {
            self.retried.insert(first_row, rows);
        }
    }

    /// Adds an ended attempt, and drops the oldest if the history is full.
    pub(crate) fn push(&mut self, lease: Lease, view: AttemptView) {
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

    /// Marks a cancelled attempt as completed, because its late output was accepted. Returns the shard's first row, if
    /// the attempt is still in the history.
    pub(crate) fn completed_late(&mut self, lease: &Lease) -> Option<u64> {
        let (_, view) = self.past.iter_mut().rev().find(|(past, _)| past == lease)?;
        (view.outcome, view.rows_done) = (AttemptOutcome::Completed, view.rows);
        Some(view.first_row)
    }
}
