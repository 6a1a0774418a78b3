//! Sorted runs: groups serialized in key order, each as a key and its states. Runs are merged without a hash table, one
//! key range at a time, so a group needs only as much memory as its serialized size, and almost no memory if its run is
//! in a file.

use super::keys::{PREFIX_BYTES, prefix};
use crate::ReduceError;
use crate::encoding::{put_slice, take_slice};
use crate::prefetch::prefetch_at;
use crate::radix::{sorted_indexes, sorted_short_indexes};
use bytes::Bytes;
use quipu_kernel::prefetch::LINE_BYTES;
use std::any::Any;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, mpsc};
use xxhash_rust::xxh3::xxh3_64;

/// A sorted run is indexed in spans, each of which ends after this many groups or bytes. Key ranges begin at span
/// boundaries.
const SPAN_GROUPS: usize = 64;
const SPAN_BYTES: usize = 16 << 10;
/// The number of spans in one key range, counted over all runs. It is small enough that sorting the range's entries
/// stays within the CPU cache.
const RANGE_SPANS: usize = 256;
/// A key range ends before it has [`RANGE_SPANS`] spans if its groups and their estimated output reach this many bytes.
const RANGE_BYTES: usize = 2 << 20;
/// A [`GroupBatch`] ends after this many groups, or with the group at which its states reach this many bytes. Its merged
/// states then stay in the CPU cache.
const BATCH_GROUPS: usize = 128;
const BATCH_BYTES: usize = 16 << 10;
/// The number of groups that are merged on trial, to predict how much a merge of runs would save.
const SAMPLED_GROUPS: usize = 17;
/// The prefetch distance within a run.
const BYTES_AHEAD: usize = 1 << 10;
const THREADS_MAX: usize = 8;
/// A safety factor for the memory of a key range's output, which can be much larger than estimated, for example when
/// results are JSON lists.
const RANGE_GROWTH: usize = 16;

/// Storage for runs that are too large for memory.
pub trait RunStorage: Sync {
    /// Returns the size in bytes up to which a merged run stays in memory.
    fn memory_bytes_max(&self) -> usize;

    /// Creates an empty file, which is removed on drop.
    ///
    /// # Errors
    /// [`ReduceError::Storage`].
    fn create(&self) -> Result<Box<dyn RunFile>, ReduceError>;
}

/// A file that holds a run.
pub trait RunFile: Debug + Send + Sync {
    /// Appends bytes to the file.
    ///
    /// # Errors
    /// [`ReduceError::Storage`].
    fn append(&mut self, bytes: &[u8]) -> Result<(), ReduceError>;

    /// Reads a range of the bytes that were appended.
    ///
    /// # Errors
    /// [`ReduceError::Storage`].
    fn read(&self, bytes: Range<usize>) -> Result<Vec<u8>, ReduceError>;
}

/// One entry of a sorted run: a group's encoded key and its serialized states.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunEntry<'a> {
    pub(super) prefix: u128,
    pub(super) key: &'a [u8],
    pub(super) states: &'a [u8],
}

impl<'a> RunEntry<'a> {
    #[inline(always)]
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let all = *bytes;
        // An entry's offset depends on the entry before it, so their cache misses would not overlap.
        prefetch_at(all, BYTES_AHEAD);
        prefetch_at(all, BYTES_AHEAD + LINE_BYTES);
        let key = take_slice(bytes)?;
        let prefix = prefix(&all[all.len() - bytes.len() - key.len()..], key.len());
        Some(Self { prefix, key, states: take_slice(bytes)? })
    }

    #[inline(always)]
    fn order(&self, other: &RunEntry<'_>) -> Ordering {
        let is_short = self.key.len().max(other.key.len()) <= PREFIX_BYTES;
        let rest = || if is_short { self.key.len().cmp(&other.key.len()) } else { self.key.cmp(other.key) };
        self.prefix.cmp(&other.prefix).then_with(rest)
    }

    /// Neighbours in key order share their first bytes, so the last ones are compared before `memcmp` is called.
    #[inline(always)]
    fn has_same_key(&self, other: &Self) -> bool {
        let (a, b) = (self.key, other.key);
        let is_alike = (self.prefix == other.prefix) & (a.len() == b.len());
        if a.len() <= PREFIX_BYTES { is_alike } else { is_alike && a.last_chunk::<8>() == b.last_chunk() && a == b }
    }
}

/// Appends a key and its value to a run.
#[inline]
pub fn write_entry(out: &mut Vec<u8>, key: &[u8], states: &[u8]) {
    put_slice(out, key);
    put_slice(out, states);
}

pub(super) fn entries_of(mut bytes: &[u8]) -> impl Iterator<Item = RunEntry<'_>> {
    std::iter::from_fn(move || RunEntry::take(&mut bytes))
}

/// A span of consecutive entries in a sorted run, which is the unit of indexing and reading.
#[derive(Debug)]
struct RunSpan {
    /// The byte offset at which the span ends.
    end: usize,
    /// The offset of the span's first key in [`SpanIndex::keys`].
    key: usize,
    checksum: u64,
}

/// The index of a run, which always stays in memory.
#[derive(Debug, Default)]
pub(super) struct SpanIndex {
    groups: usize,
    spans: Vec<RunSpan>,
    /// The first key of each span, encoded as entries without states.
    keys: Vec<u8>,
    span_bytes_max: usize,
    /// Whether spans get checksums, which only a run that may go to a file needs.
    has_checksums: bool,
}

impl SpanIndex {
    /// Returns the index of a run that goes to a file. Fails as [`Self::extend`] does.
    pub(super) fn with_checksums(run: &[u8]) -> Result<Self, ReduceError> {
        let mut index = Self { has_checksums: true, ..Self::default() };
        index.extend(run).map(|()| index)
    }

    /// Extends the index with entries that are appended to the run. Fails unless the bytes are whole entries with
    /// ascending keys.
    fn extend(&mut self, mut rest: &[u8]) -> Result<(), ReduceError> {
        let mut last = None::<RunEntry<'_>>;
        while !rest.is_empty() {
            let (all, key, mut groups) = (rest, self.keys.len(), 0);
            while !rest.is_empty() && groups < SPAN_GROUPS && all.len() - rest.len() < SPAN_BYTES {
                last = RunEntry::take(&mut rest).filter(|next| last.is_none_or(|last| last.order(next).is_lt()));
                let Some(entry) = &last else { return Err(ReduceError::DAMAGED) };
                if groups == 0 {
                    write_entry(&mut self.keys, entry.key, &[]);
                }
                groups += 1;
            }
            let bytes = &all[..all.len() - rest.len()];
            let checksum = if self.has_checksums { xxh3_64(bytes) } else { 0 };
            self.spans.push(RunSpan { end: self.start(self.spans.len()) + bytes.len(), key, checksum });
            (self.groups, self.span_bytes_max) = (self.groups + groups, self.span_bytes_max.max(bytes.len()));
        }
        Ok(())
    }

    /// Returns the byte offset at which a span starts. If `span` equals the number of spans, returns the run's length.
    fn start(&self, span: usize) -> usize {
        span.checked_sub(1).map_or(0, |before| self.spans[before].end)
    }

    fn first_of(&self, span: &RunSpan) -> Option<RunEntry<'_>> {
        entries_of(&self.keys[span.key..]).next()
    }

    /// Returns the spans that may hold keys from `first` up to, but excluding, `end`.
    fn spans_between(&self, first: &RunEntry<'_>, end: Option<&RunEntry<'_>>) -> Range<usize> {
        let up_to = |key: &RunEntry<'_>, holds: fn(Ordering) -> bool| {
            self.spans.partition_point(|span| self.first_of(span).is_some_and(|own| holds(own.order(key))))
        };
        up_to(first, Ordering::is_le).saturating_sub(1)..end.map_or(self.spans.len(), |end| up_to(end, Ordering::is_lt))
    }
}

#[derive(Debug)]
enum RunLocation {
    Memory(Bytes),
    /// A file, and the offset of the run in it.
    File(Arc<dyn RunFile>, usize),
}

#[derive(Debug)]
pub(super) struct SortedRun {
    location: RunLocation,
    index: SpanIndex,
}

impl SortedRun {
    /// Creates a run in memory. Fails unless the bytes are whole entries with ascending keys.
    pub(super) fn new(bytes: Bytes) -> Result<Arc<Self>, ReduceError> {
        let mut index = SpanIndex::default();
        index.extend(&bytes)?;
        Ok(Arc::new(Self { location: RunLocation::Memory(bytes), index }))
    }

    pub(super) fn in_file(file: Arc<dyn RunFile>, offset: usize, index: SpanIndex) -> Arc<Self> {
        Arc::new(Self { location: RunLocation::File(file, offset), index })
    }

    pub(super) fn groups(&self) -> usize {
        self.index.groups
    }

    pub(super) fn len(&self) -> usize {
        self.index.start(self.index.spans.len())
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.location, RunLocation::Memory(_))
    }

    /// Returns the bytes of memory that the run needs. A run in a file needs only its index and a buffer for its
    /// largest span, because it is read span by span.
    pub(super) fn memory_bytes(&self) -> usize {
        let own = if self.is_in_memory() { self.len() } else { self.index.span_bytes_max };
        own + size_of_val(&*self.index.spans) + self.index.keys.len()
    }

    fn find_in_memory(&self, key: &RunEntry<'_>) -> Option<RunEntry<'_>> {
        let RunLocation::Memory(bytes) = &self.location else { return None };
        let start = self.index.start(self.index.spans_between(key, None).start);
        entries_of(&bytes[start..]).find(|entry| entry.order(key).is_ge()).filter(|entry| entry.key == key.key)
    }

    pub(super) fn read_all(&self) -> Result<Cow<'_, [u8]>, ReduceError> {
        self.read(0..self.index.spans.len())
    }

    fn read(&self, spans: Range<usize>) -> Result<Cow<'_, [u8]>, ReduceError> {
        let (start, end) = (self.index.start(spans.start), self.index.start(spans.end));
        let bytes = match &self.location {
            RunLocation::Memory(bytes) => return Ok(bytes[start..end].into()),
            RunLocation::File(file, offset) => file.read(offset + start..offset + end)?,
        };
        let is_intact = |span: usize| {
            let own = bytes.get(self.index.start(span) - start..self.index.spans[span].end - start);
            own.is_some_and(|own| xxh3_64(own) == self.index.spans[span].checksum)
        };
        if spans.into_iter().all(is_intact) { Ok(bytes.into()) } else { Err(ReduceError::DAMAGED) }
    }

    /// Yields the run in one or more chunks of whole entries. Each chunk but the last has at least `bytes_min` bytes.
    pub(super) fn chunks(
        self: Arc<Self>,
        bytes_min: usize,
    ) -> impl Iterator<Item = Result<Vec<u8>, ReduceError>> + use<> {
        let mut next = Some(0_usize);
        std::iter::from_fn(move || {
            let (start, spans) = (next.take()?, &self.index.spans);
            let first = spans.partition_point(|span| span.end <= start);
            let last = spans.partition_point(|span| span.end < start.saturating_add(bytes_min));
            Some(self.read(first..spans.len().min(last + 1)).map(|bytes| {
                let all = &bytes[start - self.index.start(first)..];
                let mut rest = all;
                while RunEntry::take(&mut rest).is_some() && all.len() - rest.len() < bytes_min {}
                let chunk = &all[..all.len() - rest.len()];
                next = Some(start + chunk.len()).filter(|next| *next < self.len());
                chunk.to_vec()
            }))
        })
    }
}

/// Builds a run from entries in key order, in memory at first and in a file once it grows too large.
pub(super) struct RunWriter<'a> {
    /// The storage to spill to, and the maximum size in bytes up to which the run stays in memory.
    storage: Option<(&'a dyn RunStorage, usize)>,
    bytes: Vec<u8>,
    file: Option<Box<dyn RunFile>>,
    index: SpanIndex,
}

impl<'a> RunWriter<'a> {
    pub(super) fn new(storage: Option<(&'a dyn RunStorage, usize)>) -> Self {
        let index = SpanIndex { has_checksums: storage.is_some(), ..SpanIndex::default() };
        Self { storage, bytes: Vec::new(), file: None, index }
    }

    pub(super) fn push(&mut self, entries: &[u8]) -> Result<(), ReduceError> {
        self.index.extend(entries)?;
        match (&mut self.file, self.storage) {
            (Some(file), _) => file.append(entries),
            (none, Some((storage, bytes_max))) if self.bytes.len() + entries.len() > bytes_max => {
                let file = none.insert(storage.create()?);
                file.append(&std::mem::take(&mut self.bytes))?;
                file.append(entries)
            }
            (None, _) => {
                self.bytes.extend_from_slice(entries);
                Ok(())
            }
        }
    }

    pub(super) fn finish(self) -> Arc<SortedRun> {
        let Self { bytes, file, index, .. } = self;
        match file {
            Some(file) => SortedRun::in_file(file.into(), 0, index),
            None => Arc::new(SortedRun { location: RunLocation::Memory(bytes.into_boxed_slice().into()), index }),
        }
    }
}

/// Yields the entries of a few groups, which are spread evenly over the spans of the runs in memory.
pub(super) fn sampled_groups(runs: &[Arc<SortedRun>]) -> impl Iterator<Item = Vec<RunEntry<'_>>> {
    let spans = runs.iter().flat_map(|run| run.index.spans.iter().map(|span| (&run.index, span)));
    let stride = (runs.iter().map(|run| run.index.spans.len()).sum::<usize>() / SAMPLED_GROUPS).max(1);
    let keys = spans.skip(stride / 2).step_by(stride).filter_map(|(index, span)| index.first_of(span));
    keys.map(|key| runs.iter().filter_map(|run| run.find_in_memory(&key)).collect())
}

/// The entries of one key range from all runs, in key order. As an iterator, it yields the entries of each group.
pub(super) struct RangeGroups<'a>(&'a [RunEntry<'a>]);

impl<'a> Iterator for RangeGroups<'a> {
    type Item = &'a [RunEntry<'a>];

    fn next(&mut self) -> Option<Self::Item> {
        self.0.split_off(..self.0.chunk_by(RunEntry::has_same_key).next()?.len())
    }
}

/// Consecutive groups whose states are merged together, one aggregator after the other.
#[derive(Default)]
pub(super) struct GroupBatch<'a> {
    /// The key of each group.
    pub(super) keys: Vec<&'a [u8]>,
    /// The serialized states of each entry, with the index of its group.
    pub(super) states: Vec<(usize, &'a [u8])>,
}

impl<'a> RangeGroups<'a> {
    /// Replaces `batch` with the next groups: at most `groups_max`, and few if their states are large. Returns false if
    /// the batch is empty.
    pub(super) fn next_batch(&mut self, groups_max: usize, batch: &mut GroupBatch<'a>) -> bool {
        let mut groups_max = groups_max.min(BATCH_GROUPS);
        let (Some(mut last), 1..) = (self.0.first(), groups_max) else { return false };
        batch.keys.resize(groups_max, &[]);
        batch.states.clear();
        let (mut group, mut bytes) = (0, 0);
        // The number of entries in a group is unpredictable, so no branch depends on it.
        for entry in self.0 {
            group += usize::from(!entry.has_same_key(last));
            if group == groups_max {
                break;
            }
            batch.keys[group] = entry.key;
            batch.states.push((group, entry.states));
            (last, bytes) = (entry, bytes + entry.states.len());
            if bytes >= BATCH_BYTES {
                groups_max = group + 1;
            }
        }
        batch.keys.truncate(groups_max.min(group + 1));
        self.0 = &self.0[batch.states.len()..];
        true
    }
}

/// Calls `work` on each key range, in parallel if there are several, and passes the results to `take` in order. `work`
/// is expected to produce about `group_bytes` per group, and all pending results should fit in `bytes_max`.
pub(super) fn for_ranges<T: Send + 'static>(
    runs: &[Arc<SortedRun>],
    sizes: (usize, usize),
    work: impl Fn(&mut RangeGroups<'_>) -> Result<T, ReduceError> + Sync,
    mut take: impl FnMut(T) -> Result<(), ReduceError>,
) -> Result<(), ReduceError> {
    for_ranges_erased(runs, sizes, &|groups| Ok(Box::new(work(groups)?)), &mut |result| {
        take(*result.downcast().expect("every result comes from `work`"))
    })
}

/// The result for one key range. Its type is erased, so that the threads and channels are compiled once.
type RangeResult = Box<dyn Any + Send>;

fn for_ranges_erased(
    runs: &[Arc<SortedRun>],
    (group_bytes, bytes_max): (usize, usize),
    work: &(dyn Fn(&mut RangeGroups<'_>) -> Result<RangeResult, ReduceError> + Sync),
    take: &mut dyn FnMut(RangeResult) -> Result<(), ReduceError>,
) -> Result<(), ReduceError> {
    let threads = quipu_kernel::cores().min(THREADS_MAX);
    // Size the key ranges so that `2 * threads + 1` results fit in `bytes_max`: each thread holds one finished result
    // and one in progress, and `take` holds one more.
    let firsts = range_firsts(runs, group_bytes, RANGE_BYTES.min(bytes_max / (2 * threads + 1) / RANGE_GROWTH));
    let range = |number: usize| {
        let (first, end) = (&firsts[number], firsts.get(number + 1));
        let spans = runs.iter().map(|run| run.read(run.index.spans_between(first, end)));
        let spans = spans.collect::<Result<Vec<_>, _>>()?;
        let (mut entries, mut sources) = (Vec::new(), 0);
        for bytes in &spans {
            let (own, before) = (entries_of(bytes).skip_while(|entry| entry.order(first).is_lt()), entries.len());
            // Less than one span lies beyond the range, so decoding it costs less than comparing every key.
            entries.extend(own);
            let within = entries[before..].partition_point(|entry| end.is_none_or(|end| entry.order(end).is_lt()));
            entries.truncate(before + within);
            sources += usize::from(entries.len() > before);
        }
        let entries = if sources > 1 { sorted(&entries) } else { entries };
        work(&mut RangeGroups(&entries))
    };
    let (range, ranges) = (&range, firsts.len());
    let threads = threads.min(ranges);
    if threads <= 1 {
        return (0..ranges).try_for_each(|number| take(range(number)?));
    }
    std::thread::scope(|scope| {
        let begin = |first: usize| {
            let (sender, results) = mpsc::sync_channel(1);
            scope
                .spawn(move || (first..ranges).step_by(threads).try_for_each(|number| sender.send(range(number)).ok()));
            results
        };
        let results: Vec<_> = (0..threads).map(begin).collect();
        // A channel closes early only if its thread panicked, and then the scope panics too.
        let mut in_order = results.iter().cycle().take(ranges).map_while(|results| results.recv().ok());
        in_order.try_for_each(|result| take(result?))
    })
}

/// Returns the first key of each range.
fn range_firsts(runs: &[Arc<SortedRun>], group_bytes: usize, range_bytes_max: usize) -> Vec<RunEntry<'_>> {
    let mut spans = Vec::new();
    for SortedRun { index, .. } in runs.iter().map(Arc::as_ref) {
        let bytes = |number: usize| index.spans[number].end - index.start(number) + SPAN_GROUPS * group_bytes;
        spans.extend(
            index.spans.iter().zip(0..).filter_map(|(span, number)| Some((index.first_of(span)?, bytes(number)))),
        );
    }
    // Use the stable sort, which is faster here because the spans of each run are already sorted.
    spans.sort_by(|(a, _), (b, _)| a.order(b));
    // Make key ranges longer when there are many runs, because each range has to scan about half a span of every run to
    // find its first key.
    let spans_max = RANGE_SPANS.max(4 * runs.len());
    let (mut firsts, mut count, mut range_bytes) = (Vec::new(), spans_max, 0);
    for (first, bytes) in spans {
        if count >= spans_max || range_bytes >= range_bytes_max {
            firsts.push(first);
            (count, range_bytes) = (0, 0);
        }
        (count, range_bytes) = (count + 1, range_bytes + bytes);
    }
    firsts
}

fn sorted<'a>(entries: &[RunEntry<'a>]) -> Vec<RunEntry<'a>> {
    let order = if entries.iter().all(|entry| entry.key.len() <= PREFIX_BYTES) {
        sorted_short_indexes(entries.len(), |index| entries[index].prefix)
    } else {
        sorted_indexes(entries.len(), |index| entries[index].key)
    };
    order.into_iter().map(|index| entries[index]).collect()
}
