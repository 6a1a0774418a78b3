//! The progress of a job. The store records completed shards in its durable record, and the dispatcher in its own copy
//! while the job runs. Both use [`Progress::complete`], so that a job has the same progress before and after a restart.

use super::command::Completion;
use super::record::OutputRecord;
#[cfg(doc)]
use super::record::Table;
use super::shard_key::{ChunkId, ShardKey};
use crate::appended::Appended;
use bytes::Bytes;
use quipu_calc::reduce::{JobReducers, ReduceError};
use quipu_spec::block::ERRORS_KEPT_MAX;
use quipu_spec::block::RowError;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use std::ops::Range;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The completed rows, as sorted and disjoint ranges of first row and exclusive end. Adjacent ranges are merged.
    pub ranges: Vec<(u64, u64)>,
    pub shards: u64,
    /// The first shard id that was never used.
    pub next_shard: u64,
    pub failed: u64,
    /// The errors of the first rows that failed, in row order.
    #[serde(with = "super::record::remote::row_errors")]
    pub errors: Vec<RowError>,
    /// The result of merging the partials of all completed shards, except the shards that `unmerged` counts.
    pub partial: Option<Bytes>,
    /// The number of shards whose partials are not merged yet, and are still stored in [`Table::Shards`].
    pub unmerged: u32,
    /// The job's checkpoints. This is `None` until the current pass records its first [`OutputRecord::Run`], and `None`
    /// is omitted from the encoding.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "runs_at_end")]
    pub runs: Option<StoredRuns>,
}

/// Decodes the optional last field of a [`Progress`] record. The record ends with nothing, with the tag of `Some`
/// followed by a [`StoredRuns`], or with a single number that is ignored.
///
/// That number is the length of the job's result file, which release 7276611 wrote here. It is 0 or more than 4,096, so
/// it never equals the tag of `Some`.
fn runs_at_end<'de, D: Deserializer<'de>>(from: D) -> Result<Option<StoredRuns>, D::Error> {
    const SOME: u64 = 1;
    let (Appended(number), Appended(runs)) = <(Appended<u64>, Appended<StoredRuns>)>::deserialize(from)?;
    if (number == Some(SOME)) != runs.is_some() {
        return Err(D::Error::custom("the runs of a job do not match their tag"));
    }
    Ok(runs)
}

/// The checkpoints of a job whose partials are too large for the store to merge, because the merge would delay every
/// other command.
///
/// The dispatcher merges the partials on another thread, and periodically records the result as a *checkpoint*, in
/// chunks that interleave with other commands. A checkpoint is ignored until its last chunk is recorded. It then
/// replaces the previous checkpoint, and the partials of the rows that it covers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredRuns {
    pub present: Checkpoint,
    /// The incomplete checkpoint. Its chunks directly follow those of `present`.
    pub coming: Checkpoint,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The number of rows that the checkpoint covers. Completed rows only accumulate within a pass, so two checkpoints
    /// with the same count are equal.
    pub rows: u64,
    pub chunks: Range<ChunkId>,
}

impl Checkpoint {
    pub(crate) fn without_chunks(rows: u64, first_chunk: ChunkId) -> Self {
        Self { rows, chunks: first_chunk..first_chunk }
    }

    pub(crate) fn chunk_count(&self) -> u64 {
        self.chunks.end.0 - self.chunks.start.0
    }
}

impl Progress {
    /// Returns `true` if the record at this position in [`Table::Shards`] is a shard or belongs to the current
    /// checkpoint, and `false` for a chunk of any other checkpoint.
    pub fn counts(&self, position: u64) -> bool {
        match ShardKey::at(position) {
            ShardKey::Shard { .. } => true,
            ShardKey::Chunk(chunk) => self.runs.as_ref().is_some_and(|runs| runs.present.chunks.contains(&chunk)),
        }
    }

    /// Returns the number of passes over the rows before the current one.
    pub fn pass(&self) -> u8 {
        self.partial.as_deref().map_or(0, JobReducers::pass_of)
    }

    pub fn rows(&self) -> u64 {
        self.ranges.iter().map(|(first, end)| end - first).sum()
    }

    pub fn overlaps(&self, first_row: u64, end_row: u64) -> bool {
        let after = self.ranges.partition_point(|&(_, end)| end <= first_row);
        self.ranges.get(after).is_some_and(|&(first, _)| first < end_row)
    }

    /// Counts a completed shard. Returns false and changes nothing if the shard has no rows or overlaps completed rows:
    /// the first completion wins, and the later output is dropped.
    pub fn complete(&mut self, done: &Completion) -> bool {
        let end_row = done.first_row.saturating_add(done.rows);
        if done.rows == 0 || self.overlaps(done.first_row, end_row) {
            return false;
        }
        self.add(done.first_row, end_row);
        self.shards += 1;
        self.next_shard = self.next_shard.max(done.shard.0 + 1);
        self.failed += done.failed;
        self.errors.extend_from_slice(&done.errors);
        self.errors.sort_by_key(|error| error.row);
        self.errors.truncate(ERRORS_KEPT_MAX);
        self.unmerged += u32::from(done.output.partial().is_some());
        if self.runs.is_none() && matches!(done.output, OutputRecord::Run(_)) {
            let none = Checkpoint::without_chunks(0, ChunkId::FIRST);
            self.runs = Some(StoredRuns { present: none.clone(), coming: none });
        }
        true
    }

    /// Starts a new pass, in which all rows run again in shards with new ids.
    pub fn begin_pass(&mut self) {
        *self = Self { shards: self.shards, next_shard: self.next_shard, ..Self::default() };
    }

    /// Reverts the completion of a shard whose output is lost. The shard must have no failed rows.
    pub(crate) fn take_back(&mut self, first_row: u64, end_row: u64) {
        let left = |&(first, end): &(u64, u64)| [(first, end.min(first_row)), (first.max(end_row), end)];
        self.ranges = self.ranges.iter().flat_map(left).filter(|(first, end)| first < end).collect();
        self.shards = self.shards.saturating_sub(1);
    }

    /// Adds a range of rows that overlaps no completed range.
    fn add(&mut self, first_row: u64, end_row: u64) {
        let mut at = self.ranges.partition_point(|&(_, end)| end < first_row);
        let mut merged = (first_row, end_row);
        while let Some(&(first, end)) = self.ranges.get(at)
            && first <= merged.1
        {
            merged = (merged.0.min(first), merged.1.max(end));
            self.ranges.remove(at);
        }
        at = at.min(self.ranges.len());
        self.ranges.insert(at, merged);
    }
}

/// Merges one more serialised partial into `merged`. Merging is exact, so the order does not matter. Fails if the bytes
/// are not a partial, or belong to other reductions.
pub(crate) fn merge_partial(merged: &mut Option<JobReducers>, bytes: &[u8]) -> Result<(), ReduceError> {
    let partial = JobReducers::from_bytes(bytes)?;
    match merged {
        Some(merged) => merged.merge(partial),
        None => {
            *merged = Some(partial);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{prop_assert_eq, proptest};
    use quipu_spec::error::Code;
    use quipu_spec::ids::{Epoch, JobId, ShardId};

    proptest! {
        #[test]
        fn adjacent_ranges_of_completed_rows_are_merged(
            order in proptest::sample::subsequence((0..64_u64).collect::<Vec<_>>(), 0..64)
        ) {
            let mut progress = Progress::default();
            let mut rows = std::collections::BTreeSet::new();
            for row in order.into_iter().map(|n| (n * 37) % 64) {
                prop_assert_eq!(progress.overlaps(row, row + 1), rows.contains(&row));
                if rows.insert(row) {
                    progress.add(row, row + 1);
                }
            }
            prop_assert_eq!(progress.rows(), rows.len() as u64);
            let starts = rows.iter().filter(|row| **row == 0 || !rows.contains(&(*row - 1))).count();
            prop_assert_eq!(progress.ranges.len(), starts);
        }
    }

    #[test]
    fn rows_of_a_lost_shard_are_removed_from_the_progress() {
        let mut progress = Progress { ranges: vec![(0, 10), (20, 30)], shards: 4, ..Progress::default() };
        for (shard, left) in [
            ((3, 5), vec![(0, 3), (5, 10), (20, 30)]),
            ((0, 3), vec![(5, 10), (20, 30)]),
            ((20, 30), vec![(5, 10)]),
            ((5, 10), vec![]),
        ] {
            progress.take_back(shard.0, shard.1);
            assert_eq!(progress.ranges, left);
        }
        assert_eq!(progress, Progress::default());
    }

    #[test]
    fn shard_that_completes_twice_is_counted_once() {
        let errors = (4..9).map(|row| RowError::new(row, Code::IntOverflow, "m")).collect();
        let (output, spool) = (OutputRecord::Partial(Bytes::new()), None);
        let (job, epoch, shard) = (JobId(1), Epoch(1), ShardId(7));
        let done =
            Completion { job, epoch, shard, first_row: 4, rows: 8, failed: 5, errors, output, made_by: None, spool };
        let mut progress = Progress::default();
        assert!(progress.complete(&done));
        let counted = progress.clone();
        assert_eq!((counted.rows(), counted.shards, counted.next_shard, counted.failed), (8, 1, 8, 5));
        assert_eq!((counted.errors.len(), counted.unmerged), (5, 1));
        let overlapping = Completion { first_row: 11, rows: 2, ..done.clone() };
        let without_rows = Completion { first_row: 90, rows: 0, ..done.clone() };
        assert!(!progress.complete(&done) && !progress.complete(&overlapping) && !progress.complete(&without_rows));
        assert_eq!(progress, counted);
    }
}
