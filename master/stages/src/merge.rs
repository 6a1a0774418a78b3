//! The merge stage: which worker merges which range of keys, and which files the workers have written.

use crate::partials::job_error;
use crate::runs::{HeldRuns, RUNS_MAX};
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::{KeyRanges, KeySamples, ReduceError};
use quipu_scheduler::RowRange;
use quipu_spec::dataset::ShardFiles;
use quipu_spec::ids::NodeId;
use quipu_spec::stage::KeyRange;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The maximum number of key ranges in one shard. `LEASE_RUNS_MAX` limits the total runs that those ranges read.
const SHARD_RANGES_MAX: u64 = 16;
const LEASE_RUNS_MAX: u64 = 2048;
/// The maximum size of a job's list of files, which is one record of the job log.
const FILE_LIST_BYTES_MAX: usize = 32 << 20;
/// The number of groups per key range if the output is in object storage and all runs together fit into any worker's
/// memory. With smaller objects, the requests would take longer than the merge.
const OBJECT_RANGE_GROUPS: u64 = 1 << 18;
const SMALL_RUNS_BYTES_MAX: u64 = 32 << 20;
/// The target bytes of the runs in one key range of a serial merge, and the most ranges that are cut to reach it.
const SERIAL_RANGE_BYTES: u64 = 16 << 20;
const SERIAL_RANGES_MAX: u64 = 1024;

/// Refuses a list of files that is too long for the job log.
pub fn check_file_list(bytes: usize) -> Result<(), ServiceError> {
    let message = "the job makes too many files; give more --file-rows, or partition by fewer values";
    if bytes > FILE_LIST_BYTES_MAX { Err(ServiceError::new(Code::OutputTooLarge, message)) } else { Ok(()) }
}

/// Collects the recorded outputs of a job's shards.
pub struct MergeInput {
    samples: KeySamples,
    runs: HeldRuns,
    groups_max: u64,
    is_serial: bool,
    prefers_few_files: bool,
}

impl MergeInput {
    pub fn new(groups_max: u64) -> Self {
        Self {
            samples: KeySamples::new(groups_max),
            runs: HeldRuns::default(),
            groups_max,
            is_serial: false,
            prefers_few_files: false,
        }
    }

    /// Sets whether a single shard merges all key ranges, and lists all their files in one line of output.
    pub fn serial(self, is_serial: bool) -> Self {
        Self { is_serial, ..self }
    }

    /// Sets whether small runs are by default cut into larger key ranges. That gives fewer files, which suits grouped
    /// results in object storage.
    pub fn few_files(self, prefers_few_files: bool) -> Self {
        Self { prefers_few_files, ..self }
    }

    pub fn add(&mut self, rows: RowRange, output: &[u8], made_by: Option<NodeId>) -> Result<(), ServiceError> {
        self.samples.add(output).map_err(job_error)?;
        self.runs.add(rows, output, made_by, false)
    }

    /// Cuts the keys into ranges of about `range_groups` groups.
    pub fn plan(self, range_groups: Option<u64>) -> PlannedMerge {
        let run_bytes = self.runs.0.values().fold(0, |bytes: u64, held| bytes.saturating_add(held.run.bytes));
        let has_large_ranges = self.prefers_few_files && !self.is_serial && run_bytes <= SMALL_RUNS_BYTES_MAX;
        let range_groups = range_groups.or(has_large_ranges.then_some(OBJECT_RANGE_GROUPS));
        // The size of the runs depends on the sharding, so only ranges that do not become files may depend on it. The
        // one lease of a serial merge lists the runs of every range.
        let listed_max = (RUNS_MAX / self.runs.0.len().max(1)) as u64;
        let by_size = (run_bytes / SERIAL_RANGE_BYTES).min(SERIAL_RANGES_MAX).min(listed_max);
        let samples = self.samples.with_ranges_min(if self.is_serial { by_size } else { 0 });
        let (ranges, mut unassigned) = (samples.into_ranges(range_groups), BTreeMap::<_, VecDeque<_>>::new());
        for number in 0..ranges.count() {
            let holder = ranges.main_run(number).and_then(|first_row| self.runs.0.get(&first_row)?.holder.clone());
            unassigned.entry(holder).or_default().push_back(number);
        }
        let (assigned, lines, groups_max) = (BTreeMap::new(), BTreeMap::new(), self.groups_max);
        let is_serial = self.is_serial;
        PlannedMerge(
            MergeStage { ranges, unassigned, assigned, lines, line_bytes: 0, groups: 0, groups_max, is_serial },
            self.runs,
        )
    }
}

pub struct PlannedMerge(pub(crate) MergeStage, pub(crate) HeldRuns);

pub(crate) struct MergeStage {
    pub ranges: KeyRanges,
    /// The key ranges that no shard has been assigned yet, keyed by the worker that holds most of each range's data.
    unassigned: BTreeMap<Option<NodeId>, VecDeque<u64>>,
    /// The number of the key range that is assigned to each leased unit of work.
    assigned: BTreeMap<u64, u64>,
    /// For each finished key range, the line of output that lists its files.
    lines: BTreeMap<u64, Bytes>,
    line_bytes: usize,
    /// The total rows in the files written so far.
    pub groups: u64,
    groups_max: u64,
    /// See [`MergeInput::serial`].
    is_serial: bool,
}

impl MergeStage {
    pub(crate) fn units(&self) -> u64 {
        if self.is_serial { 1 } else { self.ranges.count() }
    }

    pub(crate) fn shard_ranges(&self) -> u64 {
        (LEASE_RUNS_MAX / self.ranges.file_count().max(1)).clamp(1, SHARD_RANGES_MAX)
    }

    /// Returns the key ranges of a shard. They are chosen at its first lease: first ranges whose data `worker` holds,
    /// then ranges of the worker with the most unassigned ranges.
    pub(crate) fn assign(&mut self, units: RowRange, worker: &NodeId) -> Option<Vec<KeyRange>> {
        if self.is_serial {
            self.assigned.insert(0, 0);
            return (0..self.ranges.count()).map(|number| self.ranges.get(number)).collect();
        }
        let range_of = |unit| {
            let number = (self.assigned.get(&unit).copied())
                .or_else(|| self.unassigned.get_mut(&Some(worker.clone()))?.pop_front())
                .or_else(|| self.unassigned.values_mut().max_by_key(|ranges| ranges.len())?.pop_back())?;
            self.assigned.insert(unit, number);
            self.ranges.get(number)
        };
        (units.first_row..units.first_row + units.rows).map(range_of).collect()
    }

    /// Adds a shard's output, which has one line for each key range. Fails if the output is invalid, or the job has too
    /// many groups or files.
    pub(crate) fn add(&mut self, units: RowRange, mut output: Bytes) -> Result<(), ServiceError> {
        for unit in units.first_row..units.first_row + units.rows {
            let line = output.split_to(output.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
            let (Some(range), Ok(ShardFiles { files, .. })) = (self.assigned.get(&unit), serde_json::from_slice(&line))
            else {
                return Err(ServiceError::new(Code::BadPartial, "a worker did not list the files of a key range"));
            };
            self.groups = files.iter().fold(self.groups, |groups, file| groups.saturating_add(file.rows));
            self.line_bytes += line.len();
            self.lines.insert(*range, line);
        }
        if self.groups > self.groups_max {
            return Err(job_error(ReduceError::TooManyGroups(self.groups_max)));
        }
        check_file_list(self.line_bytes)
    }

    /// Returns the subset of `runs`, identified by first row, that no unfinished range reads.
    pub(crate) fn unneeded(&self, mut runs: BTreeSet<u64>) -> BTreeSet<u64> {
        let mut unfinished = (0..self.ranges.count()).filter(|number| !self.lines.contains_key(number));
        while !runs.is_empty()
            && let Some(range) = unfinished.next().and_then(|number| self.ranges.get(number))
        {
            for run in &range.runs {
                runs.remove(run);
            }
        }
        runs
    }

    pub(crate) fn ranges_done(&self) -> usize {
        self.lines.len()
    }

    /// Returns the job's result: the files of all ranges, in key order.
    pub(crate) fn file_list(&self) -> Bytes {
        self.lines.values().flatten().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_calc::reduce::{row_file, write_entry};

    fn ranges(prefers_few_files: bool, bytes: u64, range_groups: Option<u64>) -> u64 {
        ranges_of(MergeInput::new(u64::MAX).few_files(prefers_few_files), bytes, range_groups)
    }

    /// Returns the number of ranges for a run of 150,000 keys whose reported size is `bytes`.
    fn ranges_of(mut input: MergeInput, bytes: u64, range_groups: Option<u64>) -> u64 {
        let mut entries = Vec::new();
        (0..150_000_u64).for_each(|key| write_entry(&mut entries, &key.to_be_bytes(), &[]));
        let (_, mut summary) = row_file(entries, 0).unwrap().unwrap();
        summary.file.bytes = bytes;
        input.add(RowRange { first_row: 0, rows: 1 }, &summary.to_bytes(), None).unwrap();
        input.plan(range_groups).0.ranges.count()
    }

    #[test]
    fn serial_merge_of_long_groups_has_more_ranges() {
        let serial = |bytes| ranges_of(MergeInput::new(u64::MAX).serial(true), bytes, None);
        assert_eq!([serial(1 << 20), serial(50 * SERIAL_RANGE_BYTES)], [4, 50]);
        assert_eq!(ranges(false, 50 * SERIAL_RANGE_BYTES, None), 4);
    }

    #[test]
    fn small_runs_are_merged_into_fewer_files_for_object_storage() {
        assert!(ranges(true, SMALL_RUNS_BYTES_MAX, None) < ranges(false, SMALL_RUNS_BYTES_MAX, None));
    }

    #[test]
    fn preferring_few_files_has_no_effect_on_large_runs() {
        assert_eq!(ranges(true, SMALL_RUNS_BYTES_MAX + 1, None), ranges(false, SMALL_RUNS_BYTES_MAX + 1, None));
    }

    #[test]
    fn explicit_range_size_overrides_the_preference_for_few_files() {
        assert_eq!(ranges(true, 1 << 20, Some(10_000)), ranges(false, 1 << 20, Some(10_000)));
    }
}
