//! Merges groups in parallel by key range, through runs that workers exchange.
//!
//! Each shard writes its sorted run as a file ([`group_file`]) and reports a [`GroupSummary`]. The master cuts the keys
//! into [`KeyRanges`], and a shard of the second stage reads its ranges from every file ([`RunIndex::read_range`]).
//! Rows are sorted in the same way ([`row_file`]), as entries whose keys are all distinct.
//!
//! Keys are sampled by their hash. The set of distinct samples therefore does not depend on the sharding, and neither
//! do the ranges nor the files that are written for them.

use super::runs::{SortedRun, entries_of};
use super::{GROUPS, GroupPlan, GroupReducers};
use crate::ReduceError;
use crate::encoding::take_slice;
use crate::radix::sorted_indexes;
use bytes::Bytes;
use quipu_spec::dataset::ByteRanges;
use quipu_spec::error::Code;
use quipu_spec::stage::{KeyRange, StageRun};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// On average, one group key in this many is sampled for choosing the boundaries of key ranges.
const SAMPLING: u64 = 1024;
/// When rows are sorted, a row's chance of being sampled is proportional to its size in units of this many bytes. This
/// limits the bytes in a key range, and not only its rows.
const ROW_BYTES: usize = 128;
/// When the number of sampled keys exceeds this limit, half of the samples are dropped.
const SAMPLES_MAX: usize = 1 << 18;
/// Keys are truncated to this length when they serve as range boundaries, because a prefix separates ranges just as
/// well.
const BOUND_BYTES_MAX: usize = 256;
/// A run's file is indexed in spans, each of which ends after this many groups or bytes. Reading a key range fetches
/// whole spans, and so up to two spans more than the range needs.
const SPAN_GROUPS: usize = 256;
const SPAN_BYTES: usize = 64 << 10;
/// The default number of key ranges. Fewer or more ranges are used if needed to keep the groups per range between the
/// following two limits.
const RANGES: u64 = 64;
const RANGE_GROUPS_MIN: u64 = 1 << 15;
const RANGE_GROUPS_MAX: u64 = 1 << 19;
/// The tolerance, in samples, of the early check of a job's group limit. The job fails when its number of sampled keys
/// exceeds twice the number expected at the limit, plus this tolerance.
const SAMPLES_SLACK: u64 = 64;

/// The summary of a shard's groups that is reported to the master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummary {
    /// The run that holds the groups.
    pub file: StageRun,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    samples: Vec<Vec<u8>>,
}

impl GroupSummary {
    /// Encodes the summary as a shard's output.
    pub fn to_bytes(&self) -> Vec<u8> {
        // Writing to memory cannot fail.
        postcard::to_stdvec(self).unwrap_or_default()
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct FileSpan {
    first_key: Vec<u8>,
    end: u64,
    checksum: u64,
}

/// The index of a [`StageRun`]. For a run of groups or sorted rows, each index entry covers a span of several
/// consecutive groups or rows. For any other run, each index entry covers one opaque chunk, and has a number as its
/// key.
#[derive(Debug, Default)]
pub struct RunIndex(Vec<FileSpan>);

fn bound(key: &[u8]) -> Vec<u8> {
    key[..key.len().min(BOUND_BYTES_MAX)].to_vec()
}

/// Converts a grouped shard's partial to the contents of an indexed run file, and the file's summary. `first_row` is
/// the shard's first row. Returns `None` if the partial has no groups.
///
/// # Errors
/// If `partial` is not from a grouped job's first pass over the rows.
pub fn group_file(partial: &[u8], first_row: u64) -> Result<Option<(Vec<u8>, GroupSummary)>, ReduceError> {
    let rest = partial.strip_prefix(&[GROUPS]).and_then(|rest| postcard::take_from_bytes::<GroupPlan>(rest).ok());
    let (run, _) = rest.and_then(|(_, rest)| rest.split_last_chunk::<8>()).ok_or(ReduceError::DAMAGED)?;
    // Give every group the same sampling weight. Weighting by size would make the key ranges depend on the sharding,
    // because the size of a group's states does.
    indexed_file(run, first_row, |_| 1)
}

/// Like [`group_file`], but for rows that are to be sorted. `entries` holds the rows, in any order, each written by
/// [`crate::write_entry`] with a distinct key.
///
/// # Errors
/// If the index cannot be encoded.
pub fn row_file(entries: Vec<u8>, first_row: u64) -> Result<Option<(Vec<u8>, GroupSummary)>, ReduceError> {
    let mut run = Vec::with_capacity(entries.len());
    in_key_order(&[&entries]).for_each(|entry| run.extend_from_slice(entry));
    drop(entries);
    indexed_file(&run, first_row, |bytes| bytes.div_ceil(ROW_BYTES) as u64)
}

/// Returns the number of entries in a run.
pub fn count_entries(run: &[u8]) -> usize {
    entries_of(run).count()
}

/// Returns the values of all entries in the order of their keys.
pub fn sorted_values(runs: &[Bytes]) -> Vec<&[u8]> {
    let runs = Vec::from_iter(runs.iter().map(|run| &run[..]));
    in_key_order(&runs).map(|entry| entries_of(entry).next().map_or(&[][..], |entry| entry.states)).collect()
}

/// Returns a sorted run of the `limit` entries that have the lowest keys among all `runs`.
pub fn first_entries(runs: &[Bytes], limit: usize) -> Bytes {
    let (runs, mut first) = (Vec::from_iter(runs.iter().map(|run| &run[..])), Vec::new());
    in_key_order(&runs).take(limit).for_each(|entry| first.extend_from_slice(entry));
    first.into()
}

/// Returns the bytes of each entry, in key order. Sorting takes 32 bytes of memory per entry.
fn in_key_order<'a>(runs: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let mut entries = Vec::new();
    for mut rest in runs.iter().copied() {
        while entries_of(rest).next().is_some() {
            let all = rest;
            take_slice(&mut rest);
            take_slice(&mut rest);
            entries.push(&all[..all.len() - rest.len()]);
        }
    }
    let key = |index: usize| take_slice(&mut { entries[index] }).unwrap_or_default();
    sorted_indexes(entries.len(), key).into_iter().map(move |index| entries[index])
}

/// Appends an index to `run`, and samples its keys. `weight` maps the size of an entry to its sampling weight.
fn indexed_file(
    run: &[u8],
    first_row: u64,
    weight: impl Fn(usize) -> u64,
) -> Result<Option<(Vec<u8>, GroupSummary)>, ReduceError> {
    let (mut spans, mut samples, mut rest, mut last_key) = (Vec::new(), Vec::new(), run, &[][..]);
    while let Some(first) = entries_of(rest).next() {
        let (all, mut groups) = (rest, 0);
        while !rest.is_empty() && groups < SPAN_GROUPS && all.len() - rest.len() < SPAN_BYTES {
            let (key, value) = take_slice(&mut rest).zip(take_slice(&mut rest)).ok_or(ReduceError::DAMAGED)?;
            if xxh3_64(key) % SAMPLING < weight(key.len() + value.len()) {
                samples.push(bound(key));
            }
            last_key = key;
            groups += 1;
        }
        let (end, checksum) = ((run.len() - rest.len()) as u64, xxh3_64(&all[..all.len() - rest.len()]));
        spans.push(FileSpan { first_key: bound(first.key), end, checksum });
    }
    let Some(first_key) = spans.first().map(|span| span.first_key.clone()) else { return Ok(None) };
    let (index, file) = RunIndex(spans).encode(first_row);
    Ok(Some(([run, &index].concat(), GroupSummary { file, first_key, last_key: bound(last_key), samples })))
}

fn read(file: &dyn ByteRanges, start: u64, end: u64) -> Result<Vec<u8>, ReduceError> {
    let len = end.checked_sub(start).ok_or(ReduceError::DAMAGED)?;
    if end > file.bytes() {
        return Err(ReduceError::DAMAGED);
    }
    let unreadable = |error: std::io::Error| ReduceError::Storage { code: Code::Store, message: error.to_string() };
    file.read(start, len as usize).map_err(unreadable)
}

impl RunIndex {
    /// Reads the index of a file.
    ///
    /// # Errors
    /// [`ReduceError::Storage`] if the file can't be read, and [`ReduceError::Corrupt`] if it is damaged.
    pub fn read(bytes: &dyn ByteRanges, file: &StageRun) -> Result<Self, ReduceError> {
        let index = Some(read(bytes, file.index_offset, bytes.bytes())?).filter(|own| xxh3_64(own) == file.checksum);
        index.and_then(|index| postcard::from_bytes(&index).ok()).map(Self).ok_or(ReduceError::DAMAGED)
    }

    /// Returns the index's approximate size in memory.
    pub fn memory_bytes(&self) -> usize {
        self.0.iter().map(|span| size_of_val(span) + span.first_key.capacity()).sum()
    }

    /// Reads the entries of the indexed file whose keys are in `range`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_range(&self, file: &dyn ByteRanges, range: &KeyRange) -> Result<Bytes, ReduceError> {
        let spans_before = |key: &[u8]| self.0.partition_point(|span| *span.first_key < *key);
        let first = spans_before(&range.start).saturating_sub(1);
        let end = range.end.as_deref().map_or(self.0.len(), spans_before).max(first);
        let (base, bytes) = (self.start(first), self.read_spans(file, first..end)?);
        // This closure finds the offset of the first entry at or after `key`. It scans from the last span that begins
        // before `key`.
        let offset_of = |key: &[u8]| {
            let from = self.start(spans_before(key).saturating_sub(1).clamp(first, end)) - base;
            let mut rest = &bytes[from as usize..];
            while entries_of(rest).next().is_some_and(|entry| entry.key < key) {
                take_slice(&mut rest);
                take_slice(&mut rest);
            }
            bytes.len() - rest.len()
        };
        let (from, to) = (offset_of(&range.start), range.end.as_deref().map_or(bytes.len(), offset_of));
        let own = bytes.slice(from..to.max(from));
        // If the requested entries fill under 3/4 of the buffer, copy them, because a slice would keep the whole
        // buffer in memory.
        Ok(if own.len() < bytes.len() / 4 * 3 { Bytes::copy_from_slice(&own) } else { own })
    }

    /// Adds the next chunk of a run to the index. Across calls, the keys must be either all ascending or all
    /// descending.
    pub fn push_chunk(&mut self, key: u64, chunk: &[u8]) {
        let end = self.start(self.0.len()) + chunk.len() as u64;
        self.0.push(FileSpan { first_key: key.to_be_bytes().into(), end, checksum: xxh3_64(chunk) });
    }

    /// Returns the serialized index, which the caller appends to the run, and the run's descriptor. `first_row` is the
    /// first row of the shard that wrote the run.
    pub fn encode(&self, first_row: u64) -> (Vec<u8>, StageRun) {
        // Writing to memory cannot fail.
        let (index, index_offset) = (postcard::to_stdvec(&self.0).unwrap_or_default(), self.start(self.0.len()));
        let (bytes, checksum) = (index_offset + index.len() as u64, xxh3_64(&index));
        (index, StageRun { first_row, index_offset, bytes, checksum })
    }

    /// Reads the chunks whose keys are in the range `keys`, and returns them concatenated.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_chunks(&self, file: &dyn ByteRanges, keys: Range<u64>) -> Result<Bytes, ReduceError> {
        let descends = self.0.first().zip(self.0.last()).is_some_and(|(first, last)| first.first_key > last.first_key);
        let [start, end] = [keys.start, keys.end]
            .map(|key| self.0.partition_point(|span| (span.first_key[..] < key.to_be_bytes()[..]) != descends));
        self.read_spans(file, start.min(end)..start.max(end))
    }

    fn read_spans(&self, file: &dyn ByteRanges, mut spans: Range<usize>) -> Result<Bytes, ReduceError> {
        let base = self.start(spans.start);
        let bytes = Bytes::from(read(file, base, self.start(spans.end))?);
        let span = |number: usize| {
            let (start, end) = (self.start(number).checked_sub(base)?, self.0[number].end.checked_sub(base)?);
            bytes.get(start as usize..end as usize)
        };
        let is_intact = spans.all(|number| span(number).is_some_and(|own| xxh3_64(own) == self.0[number].checksum));
        if is_intact { Ok(bytes) } else { Err(ReduceError::DAMAGED) }
    }

    fn start(&self, span: usize) -> u64 {
        span.checked_sub(1).map_or(0, |before| self.0[before].end)
    }
}

impl GroupReducers {
    /// Adds the groups that [`RunIndex::read_range`] has read, and returns the total memory in use, in bytes.
    ///
    /// # Errors
    /// If the entries are not sorted groups.
    pub fn add_entries(&mut self, entries: Bytes) -> Result<u64, ReduceError> {
        if !entries.is_empty() {
            self.add_runs(vec![SortedRun::new(entries)?]);
        }
        if self.is_compaction_due() {
            self.compact()?;
        }
        Ok(self.memory_bytes())
    }
}

/// Collects the summaries of a job's shards.
#[derive(Debug)]
pub struct KeySamples {
    /// The summaries so far, without their samples.
    files: Vec<GroupSummary>,
    samples: BTreeSet<Vec<u8>>,
    /// The downsampling factor: only one in this many of the sampled keys that shards report is kept.
    thinning: u64,
    groups_max: u64,
    ranges_min: u64,
}

impl KeySamples {
    /// Creates a collector for a job that may have `groups_max` groups.
    pub fn new(groups_max: u64) -> Self {
        Self { files: Vec::new(), samples: BTreeSet::new(), thinning: 1, groups_max, ranges_min: 0 }
    }

    /// Makes [`Self::into_ranges`] return at least this many ranges, as far as there are sampled keys.
    #[must_use]
    pub fn with_ranges_min(self, ranges_min: u64) -> Self {
        Self { ranges_min, ..self }
    }

    /// Adds a shard's output: a serialized [`GroupSummary`], or no bytes if the shard had no groups.
    ///
    /// # Errors
    /// If the output is not a summary, or the job is far over its group limit.
    pub fn add(&mut self, output: &[u8]) -> Result<(), ReduceError> {
        if !output.is_empty() {
            let mut summary: GroupSummary = postcard::from_bytes(output).map_err(|_| ReduceError::DAMAGED)?;
            let is_kept = |sample: &[u8], thinning| xxh3_64_with_seed(sample, 1).is_multiple_of(thinning);
            let samples = std::mem::take(&mut summary.samples).into_iter();
            self.samples.extend(samples.filter(|sample| is_kept(sample, self.thinning)));
            while self.samples.len() > SAMPLES_MAX && self.thinning < u64::from(u32::MAX) {
                self.thinning *= 2;
                self.samples.retain(|sample| is_kept(sample, self.thinning));
            }
            self.files.push(summary);
        }
        if self.samples.len() as u64 * self.thinning > self.groups_max / SAMPLING * 2 + SAMPLES_SLACK {
            return Err(ReduceError::TooManyGroups(self.groups_max));
        }
        Ok(())
    }

    /// Splits the key space into ranges of about `groups` groups each. If `groups` is `None`, the size of a range is
    /// chosen from the estimated total number of groups.
    pub fn into_ranges(self, groups: Option<u64>) -> KeyRanges {
        let sampling = SAMPLING * self.thinning;
        let (samples, estimate) = (Vec::from_iter(&self.samples), self.samples.len() as u64 * sampling);
        // By default, the number of ranges is a power of two, so that the ranges divide evenly among typical numbers of
        // worker slots.
        let default = || RANGES.min(1 << (estimate / RANGE_GROUPS_MIN).max(1).ilog2());
        let count = match groups {
            Some(groups) => estimate.div_ceil(groups.max(sampling)),
            None => default().max(estimate.div_ceil(RANGE_GROUPS_MAX)),
        };
        let count = (count.max(self.ranges_min) as usize).min(samples.len());
        let later = (1..count).map(|number| samples[number * samples.len() / count].clone());
        let starts = std::iter::once(Vec::new()).chain(later);
        let middles = (0..count).map(|number| samples[(2 * number + 1) * samples.len() / (2 * count)]);
        let with_key = |key| self.files.iter().find(|own| (&own.first_key..=&own.last_key).contains(&key));
        let main_runs = middles.map(|key| with_key(key).map(|own| own.file.first_row)).collect();
        KeyRanges { files: self.files, starts: starts.collect(), main_runs }
    }
}

/// A division of the whole key space into one or more contiguous ranges.
#[derive(Debug)]
pub struct KeyRanges {
    files: Vec<GroupSummary>,
    starts: Vec<Vec<u8>>,
    main_runs: Vec<Option<u64>>,
}

impl KeyRanges {
    /// Returns the number of ranges.
    pub fn count(&self) -> u64 {
        self.starts.len() as u64
    }

    /// Returns the number of run files, which is an upper bound on the number of runs that one key range reads.
    pub fn file_count(&self) -> u64 {
        self.files.len() as u64
    }

    /// Finds a run whose keys span the middle of the key range `number`, and returns the first row of the shard that
    /// wrote the run. If the input is ordered by key, that run holds most of the range's groups.
    pub fn main_run(&self, number: u64) -> Option<u64> {
        *self.main_runs.get(number as usize)?
    }

    /// Returns the key range with index `number`. Ranges are numbered in key order.
    pub fn get(&self, number: u64) -> Option<KeyRange> {
        let number = usize::try_from(number).ok()?;
        let (start, end) = (self.starts.get(number)?.clone(), self.starts.get(number + 1).cloned());
        let overlaps =
            |own: &&GroupSummary| own.last_key >= start && end.as_ref().is_none_or(|end| own.first_key < *end);
        let runs = self.files.iter().filter(overlaps).map(|own| own.file.first_row).collect();
        Some(KeyRange { number: number as u64, start, end, runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JobReducers, KeyColumn, NamedResult, write_entry};
    use quipu_spec::block::{Block, Column, RowState, Values};
    use quipu_spec::job::{ColumnType, Reduction, RowFormat};

    const ROWS: u64 = 10 * 4096;

    #[derive(Debug)]
    struct InMemory(Vec<u8>);

    impl ByteRanges for InMemory {
        fn bytes(&self) -> u64 {
            self.0.len() as u64
        }

        fn read(&self, offset: u64, len: usize) -> std::io::Result<Vec<u8>> {
            Ok(self.0[offset as usize..][..len].to_vec())
        }
    }

    fn no_groups() -> GroupReducers {
        GroupReducers::new(GroupPlan {
            keys: vec![("k".into(), ColumnType::String)],
            columns: vec![ColumnType::Int],
            results: vec![NamedResult { name: "s".into(), column: 0, reduction: Reduction::Sum }],
            format: RowFormat::Ndjson,
            groups_max: ROWS,
            inputs: Vec::new(),
            exact: false,
        })
        .unwrap()
    }

    /// Returns the groups of `rows`. Half of the keys differ only beyond the length of a bound.
    fn groups_of(rows: Range<u64>) -> GroupReducers {
        let (mut groups, long) = (no_groups(), "5".repeat(BOUND_BYTES_MAX));
        for first_row in rows.step_by(4096) {
            let mut keys = Column::from_type(ColumnType::String);
            let Column::String(texts) = &mut keys else { unreachable!() };
            for key in (first_row..first_row + 4096).map(|row| row * 7919 % 20_011) {
                texts.push(&format!("{}{key}", if key % 2 == 0 { "" } else { &long }));
            }
            let (states, column) =
                (vec![RowState::Valid; 4096], Column::Int((first_row as i64..).take(4096).collect()));
            let values = Values { first_row, column, states: states.clone(), ..Values::default() };
            let block = Block { first_row, len: 4096, ..Block::default() };
            groups.push(&block, &[KeyColumn { column: &keys, nulls: None }], &[&values], &states, None).unwrap();
        }
        groups
    }

    fn file_of(rows: Range<u64>) -> (InMemory, GroupSummary) {
        let partial = JobReducers::Groups(Box::new(groups_of(rows.clone()))).to_bytes();
        group_file(&partial, rows.start).unwrap().map(|(bytes, summary)| (InMemory(bytes), summary)).unwrap()
    }

    /// Runs an exchange, and returns the rendered rows of each range.
    fn exchanged(shard_rows: u64) -> Vec<Vec<u8>> {
        let files: Vec<_> =
            (0..ROWS).step_by(shard_rows as usize).map(|first| file_of(first..ROWS.min(first + shard_rows))).collect();
        let mut samples = KeySamples::new(ROWS);
        files.iter().for_each(|(_, summary)| samples.add(&summary.to_bytes()).unwrap());
        let ranges = samples.into_ranges(Some(1));
        let rows = |range: KeyRange| {
            let mut groups = no_groups();
            for first_row in &range.runs {
                let (bytes, summary) = &files[(first_row / shard_rows) as usize];
                let index = RunIndex::read(bytes, &summary.file).unwrap();
                groups.add_entries(index.read_range(bytes, &range).unwrap()).unwrap();
            }
            groups.finish(u64::MAX).unwrap()
        };
        (0..ranges.count()).map(|number| rows(ranges.get(number).unwrap())).collect()
    }

    #[test]
    fn key_ranges_are_independent_of_sharding() {
        let ranges = exchanged(4096);
        assert!(ranges.len() > 3, "{} ranges", ranges.len());
        assert!(ranges.concat() == groups_of(0..ROWS).finish(u64::MAX).unwrap());
        assert!(ranges == exchanged(3 * 4096));
    }

    #[test]
    fn key_ranges_are_independent_of_sharding_after_downsampling() {
        let (_, summary) = file_of(0..4096);
        let keys = Vec::from_iter((0..SAMPLES_MAX + 9_000).map(|key| key.to_be_bytes().to_vec()));
        let starts = |shard_keys| {
            let mut all = KeySamples::new(u64::MAX);
            for own in keys.chunks(shard_keys) {
                all.add(&GroupSummary { samples: own.to_vec(), ..summary.clone() }.to_bytes()).unwrap();
            }
            assert!(all.samples.len() <= SAMPLES_MAX);
            all.into_ranges(Some(1_000 * SAMPLING)).starts
        };
        let ranges = starts(1_000);
        assert!(ranges.len().abs_diff(keys.len() / 1_000) < 5, "{} ranges", ranges.len());
        assert!(ranges == starts(keys.len()));
    }

    #[test]
    fn wider_rows_are_split_into_more_key_ranges() {
        let ranges = |row_bytes| {
            let (mut entries, mut samples) = (Vec::new(), KeySamples::new(u64::MAX));
            (0..8_192_u32).for_each(|key| write_entry(&mut entries, &key.to_le_bytes(), &vec![0; row_bytes]));
            samples.add(&row_file(entries, 0).unwrap().unwrap().1.to_bytes()).unwrap();
            samples.into_ranges(None).count()
        };
        assert_eq!(ranges(100), 1);
        assert_eq!(ranges(6_000), 8);
    }

    #[test]
    fn chunks_are_found_whether_keys_ascend_or_descend() {
        for (keys, found) in [([1, 2, 2, 4, 5], [2, 2, 4]), ([5, 4, 2, 2, 1], [4, 2, 2])] {
            let (mut index, run) = (RunIndex::default(), InMemory(keys.into()));
            keys.iter().for_each(|key| index.push_chunk(u64::from(*key), &[*key]));
            assert_eq!(index.read_chunks(&run, 2..5).unwrap(), found[..]);
            assert!(index.read_chunks(&run, 3..4).unwrap().is_empty());
        }
    }

    #[test]
    fn damaged_file_of_groups_is_refused() {
        let all = KeyRange::default();
        for from_end in [3, 100_000] {
            let (mut bytes, summary) = file_of(0..4096);
            *bytes.0.iter_mut().nth_back(from_end).unwrap() ^= 1;
            let index = RunIndex::read(&bytes, &summary.file);
            assert_eq!(index.and_then(|index| index.read_range(&bytes, &all)), Err(ReduceError::DAMAGED));
        }
    }
}
