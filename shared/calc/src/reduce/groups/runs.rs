//! Sorted runs: groups as bytes, each a key and its states, in the order of their keys. Runs merge without a hash table, range
//! of keys by range of keys, so that a group takes no more memory than its bytes.

use super::keys::{PREFIX_BYTES, prefix};
use crate::reduce::ReduceError;
use crate::reduce::laws::{put_slice, take_slice};
use bytes::Bytes;
use std::cmp::Ordering;

/// Of every so many groups a run knows where they begin; ranges of keys are cut at such marks.
const MARK_GROUPS: usize = 64;
/// Marks of all runs together in one range, whose entries then are sorted within the cache.
const RANGE_MARKS: usize = 256;
/// Ranges that a thread works on before their results are taken.
const THREAD_RANGES: usize = 4;
const THREADS_MAX: usize = 8;

/// A group in one run.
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
        let key = take_slice(bytes)?;
        let prefix = prefix(&all[all.len() - bytes.len() - key.len()..], key.len());
        Some(Self { prefix, key, states: take_slice(bytes)? })
    }

    #[inline(always)]
    fn order(&self, other: &Self) -> Ordering {
        let is_short = self.key.len().max(other.key.len()) <= PREFIX_BYTES;
        let rest = || if is_short { self.key.len().cmp(&other.key.len()) } else { self.key.cmp(other.key) };
        self.prefix.cmp(&other.prefix).then_with(rest)
    }
}

pub(super) fn write_entry(out: &mut Vec<u8>, key: &[u8], states: &[u8]) {
    put_slice(out, key);
    put_slice(out, states);
}

#[derive(Clone, Debug)]
pub(super) struct SortedRun {
    pub(super) bytes: Bytes,
    pub(super) groups: usize,
    marks: Vec<usize>,
}

impl SortedRun {
    /// Fails unless the bytes are whole entries with rising keys.
    pub(super) fn new(bytes: Bytes) -> Result<Self, ReduceError> {
        let (mut groups, mut marks) = (0_usize, Vec::new());
        let (mut rest, mut last) = (&bytes[..], None::<RunEntry<'_>>);
        while !rest.is_empty() {
            if groups.is_multiple_of(MARK_GROUPS) {
                marks.push(bytes.len() - rest.len());
            }
            let next = RunEntry::take(&mut rest).filter(|next| last.is_none_or(|last| last.order(next).is_lt()));
            if next.is_none() {
                return Err(ReduceError::DAMAGED);
            }
            (last, groups) = (next, groups + 1);
        }
        Ok(Self { bytes, groups, marks })
    }

    pub(super) fn entries_from(&self, offset: usize) -> impl Iterator<Item = RunEntry<'_>> {
        let mut rest = &self.bytes[offset..];
        std::iter::from_fn(move || RunEntry::take(&mut rest))
    }

    /// Its bytes in pieces of whole entries, each of at least `bytes_min` but the last. There is at least one.
    pub(super) fn pieces(&self, bytes_min: usize) -> impl Iterator<Item = Bytes> + use<> {
        let mut left = Some(self.bytes.clone());
        std::iter::from_fn(move || {
            let mut all = left.take()?;
            let mut rest = &all[..];
            while RunEntry::take(&mut rest).is_some() && all.len() - rest.len() < bytes_min {}
            let piece = all.split_to(all.len() - rest.len());
            left = (!all.is_empty()).then_some(all);
            Some(piece)
        })
    }

    /// Appends the entries from the key of `first` on and below that of `end`.
    fn gather<'a>(&'a self, first: &RunEntry<'a>, end: Option<&RunEntry<'a>>, out: &mut Vec<RunEntry<'a>>) {
        let is_before = |entry: &RunEntry<'a>| entry.order(first).is_lt();
        let behind =
            self.marks.partition_point(|mark| self.entries_from(*mark).next().is_some_and(|at| is_before(&at)));
        let entries = self.entries_from(behind.checked_sub(1).map_or(0, |mark| self.marks[mark]));
        out.extend(entries.skip_while(is_before).take_while(|entry| end.is_none_or(|end| entry.order(end).is_lt())));
    }
}

/// The groups of a range of keys in their order, each with its entries in all runs.
pub(super) type RangeGroups<'a, 'b> = &'b mut dyn Iterator<Item = &'a [RunEntry<'a>]>;

/// Gives each range of keys to `work`, on several threads where there are many, and the results to `take` in their order.
pub(super) fn for_ranges<T: Send>(
    runs: &[SortedRun],
    work: impl Fn(RangeGroups<'_, '_>) -> Result<T, ReduceError> + Sync,
    mut take: impl FnMut(T) -> Result<(), ReduceError>,
) -> Result<(), ReduceError> {
    let marks = runs.iter().flat_map(|run| run.marks.iter().filter_map(|mark| run.entries_from(*mark).next()));
    let mut marks: Vec<RunEntry<'_>> = marks.collect();
    marks.sort_unstable_by(RunEntry::order);
    // Each range passes over half a mark's entries in each run to find its beginning.
    let firsts: Vec<RunEntry<'_>> = marks.into_iter().step_by(RANGE_MARKS.max(4 * runs.len())).collect();
    let range = |place: usize| {
        let mut entries = Vec::new();
        runs.iter().for_each(|run| run.gather(&firsts[place], firsts.get(place + 1), &mut entries));
        let entries = sorted(&entries);
        work(&mut entries.chunk_by(|a, b| a.order(b).is_eq()))
    };
    let share = |first: usize| (first..firsts.len().min(first + THREAD_RANGES)).map(range).collect::<Vec<_>>();
    let shares: Vec<usize> = (0..firsts.len()).step_by(THREAD_RANGES).collect();
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    for wave in shares.chunks(threads) {
        std::thread::scope(|scope| {
            let others: Vec<_> = wave[1..].iter().map(|first| scope.spawn(|| share(*first))).collect();
            let theirs =
                others.into_iter().map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            share(wave[0]).into_iter().chain(theirs.flatten()).try_for_each(|result| take(result?))
        })?;
    }
    Ok(())
}

fn sorted<'a>(entries: &[RunEntry<'a>]) -> Vec<RunEntry<'a>> {
    let places = super::keys::sorted_places(entries.len(), |place| (entries[place].prefix, entries[place].key));
    places.map(|place| entries[place]).collect()
}
