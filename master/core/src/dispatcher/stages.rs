//! The progress of auxiliary [`Stage`]s: a state machine with no clock and no I/O.
//!
//! ```text
//!   index stage --rows, as found--> the job's shards --all recorded--> merge stage --files--> commit stage
//!   (large shared text)                                     (groups, or sorted rows)      (unless the client commits)
//! ```
//! The job's shards are durable. A stage is not: its outputs depend only on the input or on those shards, so a new leader
//! runs it again and gets the same ones. The commit is idempotent.

use bytes::Bytes;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::reduce::{KeyRanges, ReduceError};
use quipu_master_input::assembly::IndexAssembly;
use quipu_scheduler::{JobPlan, RowRange};
use quipu_spec::block::RowError;
use quipu_spec::dataset::ShardFiles;
use quipu_spec::stage::Stage;
use std::collections::BTreeMap;
use std::ops::Range;

/// The bytes in one unit of the index stage.
const UNIT_BYTES: u64 = 1 << 20;
/// The first shards of the index stage are short, so that the job's own can begin.
const INITIAL_UNITS: u64 = 32;
/// It bounds a shard's output to 2 MB, for records of two bytes.
const UNITS_MAX: u64 = 256;
/// The key ranges in one shard of the merge stage, and the files that they may list together.
const SHARD_RANGES_MAX: u64 = 16;
const LEASE_FILES_MAX: u64 = 2048;
/// The list of a job's files is one record of the job log.
const FILE_LIST_BYTES_MAX: usize = 32 << 20;

pub(crate) enum StageState {
    Index(IndexAssembly),
    Merge(MergeStage),
    /// `committed` is the list of files as the manifest has it.
    Commit {
        file_list: Bytes,
        committed: Bytes,
    },
}

impl StageState {
    pub fn commit(file_list: &[u8]) -> Self {
        // The input that a worker pulls is never empty.
        Self::Commit { file_list: [file_list, b"\n"].concat().into(), committed: Bytes::new() }
    }

    pub fn stage(&self) -> Stage {
        match self {
            Self::Index(_) => Stage::Index,
            Self::Merge(_) => Stage::Merge,
            Self::Commit { .. } => Stage::Commit,
        }
    }

    /// Returns how the scheduler cuts the stage. It keeps the job's priority, placement and share.
    pub fn plan(&self, job: JobPlan) -> JobPlan {
        let (rows_known, initial_rows, shard_rows_max) = match self {
            Self::Index(assembly) => (assembly.bytes().div_ceil(UNIT_BYTES), INITIAL_UNITS, UNITS_MAX),
            Self::Merge(merge) => {
                let ranges = (LEASE_FILES_MAX / merge.ranges.file_count().max(1)).clamp(1, SHARD_RANGES_MAX);
                (merge.ranges.count(), ranges, ranges)
            }
            Self::Commit { .. } => (1, 1, 1),
        };
        JobPlan { granule: 1, rows_known, rows_final: true, initial_rows, shard_rows_max, fail_fast: true, ..job }
    }
}

/// Refuses a list of files that is too long for the job log.
pub(super) fn check_file_list(bytes: usize) -> Result<(), ServiceError> {
    let message = "the job makes too many files; give more --file-rows, or partition by fewer values";
    if bytes > FILE_LIST_BYTES_MAX { Err(ServiceError::new(Code::OutputTooLarge, message)) } else { Ok(()) }
}

/// Returns the bytes that a shard of the index stage covers.
pub(super) fn bytes_of(RowRange { first_row, rows }: RowRange) -> Range<u64> {
    first_row * UNIT_BYTES..(first_row + rows) * UNIT_BYTES
}

pub(crate) struct MergeStage {
    pub ranges: KeyRanges,
    /// The line that lists the files of each finished range.
    lines: BTreeMap<u64, Bytes>,
    line_bytes: usize,
    groups: u64,
    groups_max: u64,
    /// The error of the first range that has one.
    failure: Option<RowError>,
}

impl MergeStage {
    pub fn new(ranges: KeyRanges, groups_max: u64) -> Self {
        Self { ranges, lines: BTreeMap::new(), line_bytes: 0, groups: 0, groups_max, failure: None }
    }

    /// Adds a shard's output, which has a line for each range. Fails if it is invalid, or the job has too many groups or files.
    pub fn add(&mut self, ranges: RowRange, mut output: Bytes) -> Result<(), ServiceError> {
        (ranges.first_row..ranges.first_row + ranges.rows).try_for_each(|range| {
            let len = output.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            self.add_range(range, output.split_to(len))
        })
    }

    fn add_range(&mut self, range: u64, line: Bytes) -> Result<(), ServiceError> {
        let ShardFiles { files, .. } = serde_json::from_slice(&line)
            .map_err(|error| ServiceError::new(Code::BadPartial, format!("the files of key range {range}: {error}")))?;
        self.groups = files.iter().fold(self.groups, |groups, file| groups.saturating_add(file.rows));
        self.line_bytes += line.len();
        self.lines.insert(range, line);
        if self.groups > self.groups_max {
            return Err(super::reducing::job_error(ReduceError::TooManyGroups(self.groups_max)));
        }
        check_file_list(self.line_bytes)
    }

    /// Notes the error of a range, whose number is its `row`.
    pub fn fail(&mut self, error: RowError) {
        self.failure = self.failure.take().into_iter().chain([error]).min_by_key(|error| error.row);
    }

    /// Returns the job's error, as the master would report it if it had merged the groups.
    pub fn error(self) -> Option<ServiceError> {
        let RowError { code, message, .. } = self.failure?;
        let kind =
            if code == Code::TooManyGroups.as_str() { Code::TooManyGroups.kind() } else { ErrorKind::Evaluation };
        Some(ServiceError { kind, code, message, place: None, retry_after_s: None })
    }

    pub fn ranges_done(&self) -> usize {
        self.lines.len()
    }

    /// Returns the job's result: the files of all ranges, in key order.
    pub fn file_list(&self) -> Bytes {
        self.lines.values().flatten().copied().collect()
    }
}
