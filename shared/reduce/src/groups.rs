//! Reductions by group: one state for each combination of keys.
//!
//! A shard collects its groups in a hash table ([`table`]) of bounded size, and outputs them as a sorted run
//! ([`runs`]). Runs are merged when too many accumulate, and at the end; large results go to files. The states are
//! those of [`aggregators`](super::aggregators), so neither the order of rows nor that of merging matters.

mod direct;
mod exchange;
mod key_list;
mod key_numbers;
mod keys;
mod recent;
mod rows;
mod runs;
mod slots;
mod sorter;
mod table;
mod word_codes;

pub use exchange::{
    GroupSummary, KeyRanges, KeySamples, RunIndex, count_entries, first_entries, group_file, row_file, sorted_values,
};
pub use key_numbers::KeyNumbers;
pub use rows::column_of_values;
pub use runs::write_entry;
pub use runs::{RunFile, RunStorage};
pub use sorter::EntrySorter;

use super::aggregators::{Accumulators, PassNeed};
use super::encoding::{fill_slice, slice_bytes};
use super::job::{JobReducers, NamedResult};
use super::key_column::KeyColumn;
use super::limits::{PARTIAL_BYTES_MAX, REDUCTIONS_MAX};
use super::prefetch::{ROWS_AHEAD, prefetch_ends};
use super::{ReduceError, parse};
use bytes::Bytes;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::job::{ColumnType, Reduction, ResultEstimates, RowFormat};
use runs::{RangeGroups, RunEntry, RunWriter, SortedRun, entries_of, for_ranges, sampled_groups};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use table::KeyTable;

/// The first byte of a grouped job's serialized partial.
pub(super) const GROUPS: u8 = 0xf2;
/// Memory limit for the groups of one shard. A shard that exceeds it ends after the current block, and its remaining
/// rows go to a new shard.
const SHARD_BYTES_MAX: u64 = 32 << 20;
/// The higher limit for groups with wide states, such as those of many aggregates, if the budget can grow. So few of them
/// fit in the usual limit that a shard would end before most keys repeat.
const WIDE_SHARD_BYTES_MAX: u64 = 96 << 20;
/// The numbers of groups that get the higher limit. Fewer are large because they keep their rows' values, which a longer
/// shard does not shrink. With more, cache misses cost what the shorter runs save.
const WIDE_GROUPS: Range<usize> = 20_000..300_000;
/// Sorted runs are left unmerged while their number and their total size stay within these two limits.
const RUNS_MAX: usize = 512;
const UNMERGED_BYTES_MIN: usize = 16 << 20;
/// No further group is merged on trial after this many bytes.
const SAMPLED_BYTES_MAX: usize = 512 << 10;
/// States of at least this average size are serialized in key order.
const LARGE_STATE_BYTES: usize = 512;
/// Maximum number of sorted runs in spill files before the runs are merged. Each spilled run keeps a file open.
const FILES_MAX: usize = 16;

/// The keys and reductions of a grouped job, and the format of its results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupPlan {
    /// Names and types of the keys.
    pub keys: Vec<(String, ColumnType)>,
    /// The type of each column that is reduced.
    pub columns: Vec<ColumnType>,
    /// The reductions to compute, with their names, in output order.
    pub results: Vec<NamedResult>,
    /// The format of the result rows.
    pub format: RowFormat,
    /// The maximum number of groups that the job may have.
    pub groups_max: u64,
    /// The names of a block's columns.
    pub inputs: Vec<String>,
    /// Whether estimated results are forbidden.
    pub exact: bool,
}

impl GroupPlan {
    /// Rejects reductions that are not available by group, or do not accept their column's type.
    ///
    /// # Errors
    /// Returns the error for the first rejected reduction.
    pub fn check(&self) -> Result<(), ReduceError> {
        use Reduction::{Argmax, Argmin, AutoHistogram, Histogram};
        if self.results.len() > REDUCTIONS_MAX {
            return Err(ReduceError::TooMany(self.results.len()));
        }
        for result @ NamedResult { reduction, column, .. } in &self.results {
            let refuse = |fix: &str| {
                parse::argument(parse::base_name(reduction), format!("it is not available by group; {fix}"))
            };
            match reduction {
                Argmin | Argmax => return Err(refuse("top(1, ..) and bottom(1, ..) give the row")),
                Histogram { .. } | AutoHistogram { .. } => {
                    return Err(refuse(
                        "count by one more key, such as floor(x / 10.0), or reduce one group (--where)",
                    ));
                }
                _ => parse::check(std::slice::from_ref(reduction))?,
            }
            result.check_type(*self.columns.get(*column).ok_or(ReduceError::DAMAGED)?)?;
        }
        parse::check_ranked(self.results.iter().map(|result| &result.reduction), &self.inputs)
    }

    /// Returns the names and types of the result's columns: the keys, then the reductions.
    pub fn output_columns(&self) -> Vec<(String, ColumnType)> {
        let column =
            |result: &NamedResult| (result.name.clone(), result_type(&result.reduction, self.columns[result.column]));
        self.keys.iter().cloned().chain(self.results.iter().map(column)).collect()
    }

    fn check_count(&self, groups: usize) -> Result<(), ReduceError> {
        if groups as u64 > self.groups_max { Err(ReduceError::TooManyGroups(self.groups_max)) } else { Ok(()) }
    }

    /// Returns empty states for `groups` groups.
    fn accumulators(&self, groups: usize) -> Accumulators {
        let wanted: Vec<_> = self.results.iter().map(|result| (result.column, &result.reduction)).collect();
        let mut states = Accumulators::new(&wanted, &self.columns, &self.inputs, self.exact);
        states.resize(groups);
        states
    }
}

/// Returns the result type of a reduction over values of type `ty`. A result that consists of several values, such as a
/// histogram, is a JSON string.
pub fn result_type(reduction: &Reduction, ty: ColumnType) -> ColumnType {
    use Reduction as R;
    match reduction {
        R::Count | R::Distinct => ColumnType::Int,
        R::Sum | R::Min | R::Max if ty == ColumnType::Boolean => ColumnType::Int,
        R::Sum | R::Min | R::Max | R::First | R::Last => ty,
        R::Any | R::All => ColumnType::Boolean,
        R::Top { .. } | R::Bottom { .. } | R::Argmin | R::Argmax | R::Histogram { .. } | R::AutoHistogram { .. } => {
            ColumnType::String
        }
        R::Interval { end: None, .. } => ColumnType::String,
        _ => ColumnType::Float,
    }
}

/// Resets group 0 of `states` and merges `entries`, which share one key, into it.
fn merge_entries(states: &mut Accumulators, entries: &[RunEntry<'_>]) -> Result<(), ReduceError> {
    states.reset(0);
    entries.iter().try_for_each(|entry| states.absorb(0, entry.states))
}

/// The groups and their aggregation states, for the blocks that have been added so far.
#[derive(Clone, Debug)]
pub struct GroupReducers {
    plan: Arc<GroupPlan>,
    /// The keys of the groups in the blocks that were pushed. `states` holds the aggregation states of these groups.
    table: KeyTable,
    states: Accumulators,
    /// The sorted runs taken from partials.
    runs: Vec<Arc<SortedRun>>,
    /// The sorted runs are merged when their total size exceeds this many bytes.
    merge_at_bytes: usize,
}

/// The merged run from [`GroupReducers::compacted`] or [`GroupReducers::spilled`].
#[derive(Debug)]
pub struct CompactedRuns {
    made_of: Vec<Arc<SortedRun>>,
    run: Arc<SortedRun>,
    merge_at_bytes: usize,
}

impl CompactedRuns {
    /// Returns the size of the run in bytes.
    pub fn bytes(&self) -> u64 {
        self.run.len() as u64
    }

    /// Splits the merged run by key range into serialized partials of `job`, each of about `bytes_min` bytes. If the
    /// run was spilled, this reads its file.
    pub fn partials(
        &self,
        job: &JobReducers,
        bytes_min: usize,
    ) -> impl Iterator<Item = Result<Vec<u8>, ReduceError>> + use<> {
        let head = job.head_of_groups();
        let partial = move |run: Vec<u8>| [&head[..], &run, &(run.len() as u64).to_le_bytes()].concat();
        Arc::clone(&self.run).chunks(bytes_min).map(move |run| run.map(&partial))
    }
}

impl GroupReducers {
    /// Creates reducers without any rows.
    ///
    /// # Errors
    /// As [`GroupPlan::check`].
    pub fn new(plan: GroupPlan) -> Result<Self, ReduceError> {
        plan.check()?;
        Ok(Self::from_runs(Arc::new(plan), Vec::new()))
    }

    fn from_runs(plan: Arc<GroupPlan>, runs: Vec<Arc<SortedRun>>) -> Self {
        Self {
            states: plan.accumulators(0),
            plan,
            table: KeyTable::default(),
            runs,
            merge_at_bytes: UNMERGED_BYTES_MIN,
        }
    }

    /// Returns the plan.
    pub fn plan(&self) -> &GroupPlan {
        &self.plan
    }

    /// Returns the bytes of all runs, in memory or in files.
    pub fn run_bytes(&self) -> usize {
        self.runs.iter().map(|run| run.len()).sum()
    }

    fn runs_in_memory(&self) -> impl Iterator<Item = &Arc<SortedRun>> {
        self.runs.iter().filter(|run| run.is_in_memory())
    }

    /// Returns the bytes that [`Self::spilled`] would move out of memory.
    pub fn unspilled_bytes(&self) -> usize {
        self.runs_in_memory().map(|run| run.len()).sum()
    }

    /// Returns the number of runs in files.
    pub fn files(&self) -> usize {
        self.runs.len() - self.runs_in_memory().count()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let runs: usize = self.runs.iter().map(|run| run.memory_bytes()).sum();
        (self.table.memory_bytes() + self.states.memory_bytes() + runs) as u64
    }

    pub(super) fn is_full(&self) -> bool {
        self.memory_bytes() > SHARD_BYTES_MAX
    }

    /// Returns whether a full shard continues, and raises the budget of `memory` if it does.
    pub(super) fn may_continue(&self, memory: &RunMemory) -> bool {
        WIDE_GROUPS.contains(&self.table.len())
            && self.memory_bytes() <= WIDE_SHARD_BYTES_MAX
            && memory.fit_slots(WIDE_SHARD_BYTES_MAX - SHARD_BYTES_MAX)
    }

    pub(super) fn may_take_passes(&self) -> bool {
        self.states.may_take_passes()
    }

    /// Fails if the number of groups is already known to exceed the job's limit. The exact number is known only after
    /// the final merge.
    pub(super) fn check(&self) -> Result<(), ReduceError> {
        self.plan.check_count(self.runs.iter().map(|run| run.groups()).fold(self.table.len(), usize::max))
    }

    /// Adds the rows of a block, given their `keys`, the values of each reduced column, and each row's state. If the
    /// block holds only selected rows of a source block, `offsets` gives their positions in the source block.
    pub fn push(
        &mut self,
        block: &Block,
        keys: &[KeyColumn<'_>],
        columns: &[&Values],
        states: &[RowState],
        offsets: Option<&[u32]>,
    ) -> Result<(), ReduceError> {
        // In the second and later passes over the rows, `runs` initially holds the groups' starting states. Move those
        // states into the hash table before adding rows.
        for run in std::mem::take(&mut self.runs) {
            for entry in entries_of(&run.read_all()?) {
                let group = self.table.group_of((entry.prefix, entry.key));
                self.states.resize(self.table.len());
                self.states.absorb(group as usize, entry.states)?;
            }
        }
        let groups = self.table.groups_of(keys, states);
        self.states.resize(self.table.len());
        self.states.push(block, columns, Some(&groups), offsets);
        self.check()
    }

    fn write_table(&self, out: &mut Vec<u8>) {
        if self.table.is_sorted() || self.states.memory_bytes() >= LARGE_STATE_BYTES * self.table.len() {
            let mut states = Vec::new();
            out.reserve(self.states.memory_bytes() + self.table.key_bytes());
            for group in self.table.sorted() {
                states.clear();
                self.states.write(group, &mut states);
                write_entry(out, self.table.key(group), &states);
            }
            return;
        }
        // Read the groups in memory order, and write each entry at its offset in the run. That misses the cache once
        // for each group, where reading in key order would miss it for the key, the states and the offsets of both.
        let (order, groups, mut buffer) = (self.table.sorted(), 0..self.table.len(), Vec::new());
        let measured: Option<Vec<usize>> = groups.clone().map(|group| self.states.written_bytes(group)).collect();
        let is_measured = measured.is_some();
        let lens = measured.unwrap_or_else(|| {
            buffer.reserve(self.states.memory_bytes());
            Vec::from_iter(groups.clone().map(|group| {
                let start = buffer.len();
                self.states.write(group, &mut buffer);
                buffer.len() - start
            }))
        });
        let entry_bytes = |group: usize| slice_bytes(self.table.key(group).len()) + slice_bytes(lens[group]);
        let mut offsets = Vec::from_iter(groups.map(entry_bytes));
        let end = order.fold(out.len(), |start, group| start + std::mem::replace(&mut offsets[group], start));
        // In a partial, the run's length follows.
        out.reserve_exact(end - out.len() + size_of::<u64>());
        out.resize(end, 0);
        let mut start = 0;
        for ((offset, len), group) in offsets.iter().zip(&lens).zip(0_usize..) {
            if let Some(later) = offsets.get(group + ROWS_AHEAD) {
                prefetch_ends(&out[*later..][..entry_bytes(group + ROWS_AHEAD)]);
            }
            if is_measured {
                buffer.clear();
                self.states.write(group, &mut buffer);
                assert_eq!(buffer.len(), *len, "a state must have its measured size");
                start = 0;
            }
            fill_slice(fill_slice(&mut out[*offset..], self.table.key(group)), &buffer[start..][..*len]);
            start += len;
        }
    }

    /// Returns all groups as sorted runs: the existing runs, and a new run with the groups in the hash table.
    fn all_runs(&self) -> Result<Vec<Arc<SortedRun>>, ReduceError> {
        let (mut runs, mut own) = (self.runs.clone(), Vec::new());
        self.write_table(&mut own);
        runs.push(SortedRun::new(own.into())?);
        runs.retain(|run| run.groups() > 0);
        Ok(runs)
    }

    /// Appends the runs of another partial without merging them.
    pub(super) fn append(&mut self, other: &Self) -> Result<(), ReduceError> {
        // Ignore `groups_max` when comparing the plans, because that limit may have been changed while the job ran.
        if *self.plan != (GroupPlan { groups_max: self.plan.groups_max, ..GroupPlan::clone(&other.plan) }) {
            return Err(ReduceError::Mismatch);
        }
        self.add_runs(other.all_runs()?);
        Ok(())
    }

    /// Adds runs, and postpones a merge that would mostly just copy them.
    fn add_runs(&mut self, runs: Vec<Arc<SortedRun>>) {
        let was_due = self.can_compact() && self.run_bytes() > self.merge_at_bytes;
        self.runs.extend(runs);
        let is_due = self.can_compact() && self.run_bytes() > self.merge_at_bytes;
        if is_due && !was_due && self.files() == 0 && !self.would_shrink() {
            self.merge_at_bytes = 2 * self.run_bytes();
        }
    }

    /// Predicts from a sample of the groups whether merging the runs would halve their size.
    fn would_shrink(&self) -> bool {
        let (mut states, mut shares, mut sampled_bytes) = (self.plan.accumulators(1), Vec::new(), 0);
        for entries in sampled_groups(&self.runs) {
            // The real merge reports a damaged state.
            if sampled_bytes > SAMPLED_BYTES_MAX || merge_entries(&mut states, &entries).is_err() {
                break;
            }
            let bytes: usize = entries.iter().map(|entry| entry.key.len() + entry.states.len()).sum();
            let mut merged = entries[0].key.to_vec();
            states.write(0, &mut merged);
            shares.push(merged.len() as f64 / bytes as f64);
            sampled_bytes += bytes;
        }
        2.0 * shares.iter().sum::<f64>() <= shares.len() as f64
    }

    /// Returns whether there are several runs, which may take less memory when merged.
    pub fn can_compact(&self) -> bool {
        self.runs.len() > 1
    }

    /// Returns whether enough runs have accumulated to merge them.
    pub fn is_compaction_due(&self) -> bool {
        // Merge early if the runs together have far more entries than the group limit. Runs may share keys, so only
        // merging shows whether the job really has too many groups.
        let is_suspect = self.runs.iter().map(|run| run.groups() as u64).sum::<u64>() / 2 > self.plan.groups_max;
        let are_many = self.runs.len() > RUNS_MAX || self.files() > FILES_MAX;
        self.can_compact() && (is_suspect || are_many || self.run_bytes() > self.merge_at_bytes)
    }

    /// Merges the runs into one in memory.
    pub(super) fn compact(&mut self) -> Result<(), ReduceError> {
        if self.can_compact() {
            self.adopt(self.compacted(None)?);
        }
        Ok(())
    }

    /// Merges all sorted runs into one, and writes that run to `storage` if it is large. Merging is slow, so the caller
    /// may do it on another thread, using a clone of `self`; the clone shares the runs.
    ///
    /// # Errors
    /// If a partial was damaged, or the storage fails.
    pub fn compacted(&self, storage: Option<&dyn RunStorage>) -> Result<CompactedRuns, ReduceError> {
        let mut merged = RunWriter::new(storage.map(|storage| (storage, storage.memory_bytes_max())));
        self.write_merged(&self.runs, |entries| merged.push(entries))?;
        let run = merged.finish();
        // If the merge shrank the runs only a little, few keys were repeated. Then postpone the next merge, which would
        // mostly just copy.
        let growth = if run.len() > self.run_bytes() / 4 * 3 { 32 } else { 4 };
        let merge_at_bytes = UNMERGED_BYTES_MIN.max(run.len().saturating_mul(growth));
        Ok(CompactedRuns { made_of: self.runs.clone(), run, merge_at_bytes })
    }

    /// Merges the sorted runs that are in memory into a single run in a file. Runs that are already in files are not
    /// rewritten.
    ///
    /// # Errors
    /// As [`Self::compacted`].
    pub fn spilled(&self, storage: &dyn RunStorage) -> Result<CompactedRuns, ReduceError> {
        let (made_of, mut merged): (Vec<_>, _) =
            (self.runs_in_memory().cloned().collect(), RunWriter::new(Some((storage, 0))));
        self.write_merged(&made_of, |entries| merged.push(entries))?;
        Ok(CompactedRuns { made_of, run: merged.finish(), merge_at_bytes: self.merge_at_bytes })
    }

    /// Replaces the input runs of a merge with the merged run. Does nothing if any of the input runs is no longer
    /// present.
    pub fn adopt(&mut self, CompactedRuns { made_of, run, merge_at_bytes }: CompactedRuns) {
        let mut runs = self.runs.clone();
        let remove = |old| runs.iter().position(|run| Arc::ptr_eq(run, old)).map(|at| runs.remove(at)).is_some();
        if made_of.iter().all(remove) {
            runs.insert(0, run);
            (self.runs, self.merge_at_bytes) = (runs, merge_at_bytes);
        }
    }

    fn write_merged(
        &self,
        runs: &[Arc<SortedRun>],
        mut out: impl FnMut(&[u8]) -> Result<(), ReduceError>,
    ) -> Result<(), ReduceError> {
        if let [only] = runs
            && only.is_in_memory()
        {
            return out(&only.read_all()?);
        }
        let merge = |groups: &mut RangeGroups<'_>| {
            let (mut states, mut bytes, mut part) = (self.plan.accumulators(1), Vec::new(), Vec::new());
            for entries in groups {
                if let [only] = entries {
                    write_entry(&mut part, only.key, only.states);
                    continue;
                }
                merge_entries(&mut states, entries)?;
                bytes.clear();
                states.write(0, &mut bytes);
                write_entry(&mut part, entries[0].key, &bytes);
            }
            Ok(part)
        };
        for_ranges(runs, (0, usize::MAX), merge, |part| out(&part))
    }

    /// Serializes the partial by appending the plan, the merged run and the run's length to `begin`. Returns an empty
    /// vector if an aggregation state is damaged.
    pub(super) fn to_bytes(&self, begin: Vec<u8>) -> Vec<u8> {
        // Writing to memory cannot fail, and every length in the plan is known.
        let mut out = postcard::to_extend(&*self.plan, begin).unwrap_or_default();
        let start = out.len();
        if self.runs.is_empty() {
            self.write_table(&mut out);
        } else if self.all_runs().and_then(|runs| self.write_merged(&runs, appending(&mut out, u64::MAX))).is_err() {
            return Vec::new();
        }
        out.extend(((out.len() - start) as u64).to_le_bytes());
        out.shrink_to_fit();
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, ReduceError> {
        Self::from_shared(&Bytes::copy_from_slice(bytes))
    }

    pub(super) fn from_shared(bytes: &Bytes) -> Result<Self, ReduceError> {
        let (plan, rest) = postcard::take_from_bytes(bytes).map_err(|_| ReduceError::DAMAGED)?;
        let whole = rest.split_last_chunk().filter(|(run, len)| u64::from_le_bytes(**len) == run.len() as u64);
        let (run, _) = whole.ok_or(ReduceError::DAMAGED)?;
        Ok(Self { runs: vec![SortedRun::new(bytes.slice_ref(run))?], ..Self::new(plan)? })
    }

    /// Returns the initial reducers of the next pass over the rows, if that pass is needed.
    pub(super) fn next_pass(&self) -> Result<Option<Self>, ReduceError> {
        let look = |groups: &mut RangeGroups<'_>| {
            let (mut states, mut bytes) = (self.plan.accumulators(1), Vec::new());
            let (mut part, mut is_wanted) = (Vec::new(), false);
            for entries in groups {
                merge_entries(&mut states, entries)?;
                bytes.clear();
                let need = states.write_next_pass(0, &mut bytes);
                if need != PassNeed::Nothing {
                    write_entry(&mut part, entries[0].key, &bytes);
                }
                is_wanted |= need == PassNeed::Wanted;
            }
            Ok((part, is_wanted))
        };
        let (mut run, mut is_wanted) = (Vec::new(), false);
        for_ranges(&self.all_runs()?, (0, usize::MAX), look, |(part, wants)| {
            is_wanted |= wants;
            if run.len() <= PARTIAL_BYTES_MAX {
                run.extend(part);
            } else if is_wanted {
                return Err(ReduceError::TooLarge(run.len()));
            }
            Ok(())
        })?;
        let runs = vec![SortedRun::new(run.into())?];
        Ok(is_wanted.then(|| Self::from_runs(Arc::clone(&self.plan), runs)))
    }

    /// Renders a row for each group, in key order.
    pub(super) fn finish(&self, bytes_max: u64) -> Result<Vec<u8>, ReduceError> {
        let mut rows = Vec::new();
        self.write_rows(bytes_max, &mut appending(&mut rows, bytes_max))?;
        Ok(rows)
    }

    /// Streams the rendered rows of the groups to `out`, holding at most `bytes_max` bytes of them in memory. Returns
    /// which results are estimates.
    ///
    /// # Errors
    /// An error of `out` or of a reduction, [`ReduceError::ResultTooLarge`], or [`ReduceError::TooManyGroups`].
    pub fn write_rows(&self, bytes_max: u64, out: RowsSink<'_>) -> Result<ResultEstimates, ReduceError> {
        let rows = rows::GroupRows::new(&self.plan, bytes_max);
        rows.write(&self.all_runs()?, out).map(|()| rows.into_estimates())
    }

    /// Passes the result rows to `take` as blocks with the columns of [`GroupPlan::output_columns`]. The sizes of the
    /// blocks depend on how the job was sharded.
    ///
    /// # Errors
    /// As [`Self::write_rows`].
    pub fn for_each_block(
        &self,
        bytes_max: u64,
        take: &mut dyn FnMut(Block) -> Result<(), ReduceError>,
    ) -> Result<ResultEstimates, ReduceError> {
        let rows = rows::GroupRows::new(&self.plan, bytes_max);
        rows.for_each_block(&self.all_runs()?, take).map(|()| rows.into_estimates())
    }
}

/// A callback that receives the next bytes of a result.
pub type RowsSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), ReduceError>;

fn appending(out: &mut Vec<u8>, bytes_max: u64) -> impl FnMut(&[u8]) -> Result<(), ReduceError> {
    move |bytes| {
        out.extend_from_slice(bytes);
        if out.len() as u64 > bytes_max { Err(ReduceError::ResultTooLarge(bytes_max)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
