//! A stable external merge sort, which keeps its runs in memory for as long as they fit.

use super::merge::{RunMerge, RunPages};
use super::page::{PackedPage, Page, column_types};
use super::parts::{SortPart, sorted_rows};
use super::rows::{SortRows, shortest_start};
use super::space::SortSpace;
use super::spill::SortFile;
use crate::tasks::{OrderedTask, OrderedTasks};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A sort uses at most one thread for this much memory.
const THREAD_BYTES_MIN: usize = 8 << 20;
/// The most memory that is set aside for one task.
const TASK_BYTES_MAX: usize = 192 << 20;
/// The number of copies of its rows that a task holds: unsorted, sorted and encoded.
const TASK_COPIES: usize = 3;
/// The largest input of one run, which is chosen so that a column fits in the processor's cache.
const RUN_BYTES_MAX: usize = 16 << 20;
/// The largest input of a packed run. Only a large sort packs runs, and it gains more from merging fewer of them.
const PACKED_RUN_BYTES_MAX: usize = 32 << 20;
/// The smallest and the largest size of a page.
const PAGE_BYTES: Range<usize> = 32 << 10..256 << 10;
/// The memory holds this many pages, within [`PAGE_BYTES`].
const PAGES: usize = 2048;
/// A page has at least this many bytes per column, so that most of its memory holds values.
const COLUMN_PAGE_BYTES_MIN: usize = 1 << 10;
/// A merge reads at least this many runs at once, whatever the memory.
const MERGED_RUNS_MIN: usize = 16;
/// A merge holds this many unpacked pages of a run: the current one, and one that a task still uses.
const UNPACKED_PAGES: usize = 2;
/// With a row limit, the sort collects twice the limit plus this many rows before it drops those beyond the limit.
const SLACK_ROWS: usize = 4_096;
/// A sort packs its runs once it holds this much, or half of its memory for runs. Smaller sorts are faster
/// without packing.
const PLAIN_BYTES_MAX: usize = 1 << 30;

/// The division of a sort's memory.
#[derive(Clone, Copy)]
pub(crate) struct SortSizes {
    memory: usize,
    pub(crate) threads: usize,
    /// The input of a task that sorts a run.
    pub(crate) run_bytes: usize,
    /// The input of a task that sorts a range of the output.
    range_bytes: usize,
    page_bytes: usize,
    /// The runs in memory, and the current page of each spilled run.
    held_bytes: usize,
    /// Whether new runs are packed.
    packs: bool,
}

impl SortSizes {
    fn new(memory: usize, threads: usize, packs: bool) -> Self {
        let task_bytes = TASK_BYTES_MAX.min(memory / 3 * 2 / (threads + 1));
        let range_bytes = (task_bytes / TASK_COPIES).max(1);
        Self {
            memory,
            threads,
            run_bytes: range_bytes.min(if packs { PACKED_RUN_BYTES_MAX } else { RUN_BYTES_MAX }),
            range_bytes,
            page_bytes: (memory / PAGES).clamp(PAGE_BYTES.start, PAGE_BYTES.end).min(range_bytes),
            held_bytes: memory - task_bytes * (threads + 1),
            packs,
        }
    }
}

/// A sorted run in memory.
#[derive(Default)]
struct MemoryRun {
    pages: Vec<Page>,
    rows: usize,
    /// The memory of the pages, including those that a merge unpacks.
    bytes: usize,
}

impl MemoryRun {
    /// Sorts `parts`, and divides the first `limit` rows into pages.
    fn new(parts: &[SortPart], limit: usize, sizes: SortSizes) -> io::Result<Self> {
        let (all, mut run) = (sorted_rows(parts, limit)?, Self::default());
        let page_bytes = sizes.page_bytes.max(COLUMN_PAGE_BYTES_MIN * all.columns.len());
        while run.rows < all.len() {
            let rows = shortest_start(run.rows..all.len(), &|rows| all.bytes(rows) >= page_bytes);
            let page = all.slice(&rows);
            run.bytes += page.memory_bytes();
            run.pages.push(Page::Plain(page));
            run.rows = rows.end;
        }
        if sizes.packs {
            run.pack();
        }
        Ok(run)
    }

    /// Packs the pages, and returns whether they were plain. A run of few pages stays plain, because a merge would
    /// unpack most of it at once.
    fn pack(&mut self) -> bool {
        let Some(Page::Plain(sample)) = self.pages.get(2 * UNPACKED_PAGES - 1) else { return false };
        let (types, mut buffer) = (column_types(sample), Vec::new());
        self.bytes = UNPACKED_PAGES * self.bytes / self.pages.len();
        for page in &mut self.pages {
            if let Page::Plain(rows) = page {
                let packed = PackedPage::new(rows, types.clone(), &mut buffer);
                self.bytes += packed.bytes.len();
                *page = Page::Packed(packed);
            }
        }
        true
    }

    fn into_pages(self) -> RunPages {
        RunPages::Held(self.pages.into_iter())
    }
}

pub(crate) struct ExternalSort {
    pub(crate) sizes: SortSizes,
    limit: usize,
    /// A key that `limit` earlier rows do not exceed. A further row is within the limit only if its key is less.
    threshold: Option<Arc<[u8]>>,
    space: Box<dyn SortSpace>,
    file: Option<SortFile>,
    /// The runs in input order: first those that are `spilled`, then those `held`, then those still `sorting`.
    spilled: Vec<RunPages>,
    held: VecDeque<MemoryRun>,
    sorting: OrderedTasks<MemoryRun>,
}

impl ExternalSort {
    /// Creates a sort that keeps the first `limit` rows in key order.
    pub(crate) fn new(limit: usize, space: Box<dyn SortSpace>) -> Self {
        let memory = space.memory_bytes();
        let sizes = SortSizes::new(memory, space.threads().min(memory / THREAD_BYTES_MIN).max(1), false);
        let sorting = OrderedTasks::new(sizes.threads);
        Self { sizes, limit, threshold: None, space, file: None, spilled: Vec::new(), held: VecDeque::new(), sorting }
    }

    /// Adds the rows that `input` returns: at least one part, and about [`SortSizes::run_bytes`] in all.
    pub(crate) fn push(&mut self, input: OrderedTask<Vec<SortRows>>) -> io::Result<()> {
        let packs = self.sizes.packs || self.held_bytes() >= PLAIN_BYTES_MAX.min(self.sizes.held_bytes / 2);
        self.sizes = SortSizes::new(self.sizes.memory.min(self.space.memory_bytes()), self.sizes.threads, packs);
        let (limit, sizes, threshold) = (self.limit, self.sizes, self.threshold.clone());
        let sorted = self.sorting.push(Box::new(move || {
            let mut parts = input()?;
            if let Some(threshold) = threshold {
                for part in &mut parts {
                    *part = part.before(&threshold)?;
                }
            }
            MemoryRun::new(&Vec::from_iter(parts.into_iter().map(SortPart::from)), limit, sizes)
        }))?;
        sorted.map_or(Ok(()), |run| self.hold(run))
    }

    /// Calls `emit` with consecutive ranges of the sort order, each as parts that remain to be sorted together. A range
    /// ends at each multiple of `unit_rows`, and earlier only if its rows are too large for one task.
    pub(crate) fn finish(
        mut self,
        unit_rows: usize,
        emit: &mut dyn FnMut(Vec<SortPart>) -> io::Result<()>,
    ) -> io::Result<()> {
        while let Some(run) = self.sorting.pop()? {
            self.hold(run)?;
        }
        if self.reserved_bytes().is_none() {
            self.spill_held()?;
            self.reduce_spilled()?;
        }
        self.spilled.extend(self.held.into_iter().map(MemoryRun::into_pages));
        let (mut merge, mut rows) = (RunMerge::new(self.spilled, self.file.as_ref(), self.limit)?, 0);
        while let Some(parts) =
            merge.next_range(unit_rows - rows % unit_rows, self.sizes.range_bytes, self.file.as_ref())?
        {
            rows += parts.iter().map(SortPart::len).sum::<usize>();
            emit(parts)?;
        }
        Ok(())
    }

    fn held_rows(&self) -> usize {
        self.held.iter().map(|run| run.rows).sum()
    }

    fn held_bytes(&self) -> usize {
        self.held.iter().map(|run| run.bytes).sum()
    }

    /// Returns the memory for merging this many spilled runs.
    fn merge_bytes(&self, runs: usize) -> usize {
        UNPACKED_PAGES * runs * self.file.as_ref().map_or(0, SortFile::mean_page_bytes)
    }

    /// Returns the memory that the final merge needs for the spilled runs, or `None` if that is too much to keep other
    /// runs in memory beside them.
    fn reserved_bytes(&self) -> Option<usize> {
        Some(self.merge_bytes(self.spilled.len())).filter(|bytes| *bytes <= self.sizes.held_bytes / 2)
    }

    fn hold(&mut self, run: MemoryRun) -> io::Result<()> {
        let held_bytes = self.sizes.held_bytes;
        if run.rows == 0 {
            return Ok(());
        }
        self.held.push_back(run);
        if self.sizes.packs {
            // Each new run reuses the memory of an earlier one that was still plain.
            self.held.iter_mut().any(MemoryRun::pack);
        }
        if self.held_rows() > self.limit.saturating_mul(2).saturating_add(SLACK_ROWS)
            && self.held_bytes() <= held_bytes / 2
        {
            let runs = self.take_held()?;
            self.merge(runs, &mut |sort, range| {
                sort.held.push_back(range);
                Ok(())
            })?;
            let last_page = self.held.back().and_then(|run| run.pages.last()).map(Page::rows).transpose()?;
            self.threshold = last_page.map(|page| page.keys.value(page.len() - 1).into());
        }
        // Once many runs are spilled, further ones are merged first, so that their number grows slowly.
        while self.held_bytes() + self.reserved_bytes().unwrap_or(0) > held_bytes {
            if self.reserved_bytes().is_some() {
                let (oldest, start) = (self.held.pop_front().unwrap_or_default(), self.file_bytes());
                self.write(oldest)?;
                self.spilled.push(RunPages::Spilled(start..self.file_bytes()));
            } else {
                self.spill_held()?;
            }
        }
        Ok(())
    }

    /// Removes the runs in memory, including those being sorted, because a merge needs the memory of their tasks.
    fn take_held(&mut self) -> io::Result<Vec<RunPages>> {
        while let Some(run) = self.sorting.pop()? {
            self.held.push_back(run);
        }
        Ok(self.held.drain(..).map(MemoryRun::into_pages).collect())
    }

    /// Spills the runs in memory as one.
    fn spill_held(&mut self) -> io::Result<()> {
        let runs = self.take_held()?;
        let merged = self.merge_to_file(runs)?;
        self.spilled.push(merged);
        Ok(())
    }

    /// Merges adjacent spilled runs, until the memory suffices to merge all that remain.
    fn reduce_spilled(&mut self) -> io::Result<()> {
        let runs_max = (self.sizes.held_bytes / self.merge_bytes(1).max(1)).max(MERGED_RUNS_MIN);
        let mut first = 0;
        while self.spilled.len() > runs_max {
            let count = runs_max.min(self.spilled.len() - runs_max + 1);
            if first + count > self.spilled.len() {
                first = 0;
            }
            let runs = self.spilled.drain(first..first + count).collect();
            let merged = self.merge_to_file(runs)?;
            self.spilled.insert(first, merged);
            first += 1;
        }
        Ok(())
    }

    fn merge_to_file(&mut self, runs: Vec<RunPages>) -> io::Result<RunPages> {
        let start = self.file_bytes();
        self.merge(runs, &mut Self::write)?;
        Ok(RunPages::Spilled(start..self.file_bytes()))
    }

    /// Passes the first `limit` rows of `runs` to `emit` in sort order. No task may be running.
    fn merge(
        &mut self,
        runs: Vec<RunPages>,
        emit: &mut dyn FnMut(&mut Self, MemoryRun) -> io::Result<()>,
    ) -> io::Result<()> {
        let sizes = self.sizes;
        let mut merge = RunMerge::new(runs, self.file.as_ref(), self.limit)?;
        while let Some(parts) = merge.next_range(usize::MAX, sizes.run_bytes, self.file.as_ref())? {
            if let Some(range) = self.sorting.push(Box::new(move || MemoryRun::new(&parts, usize::MAX, sizes)))? {
                emit(self, range)?;
            }
        }
        while let Some(range) = self.sorting.pop()? {
            emit(self, range)?;
        }
        Ok(())
    }

    fn file_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, SortFile::bytes)
    }

    fn write(&mut self, run: MemoryRun) -> io::Result<()> {
        if run.pages.is_empty() {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(SortFile::new(&mut *self.space)?),
        };
        file.write(run.pages, self.sizes.threads, &mut *self.space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sort::ClientSpace;
    use arrow_array::cast::AsArray;
    use arrow_array::types::UInt32Type;
    use arrow_array::{LargeBinaryArray, UInt32Array};
    use quipu_calc::budget::ByteBudget;
    use quipu_node::config::WorkerConfig;
    use std::fs::File;

    /// Adds one run of up to two parts, whose only column holds `numbers`.
    fn push(sort: &mut ExternalSort, numbers: &[u32], key: impl Fn(&u32) -> Vec<u8>) -> io::Result<()> {
        let keys = LargeBinaryArray::from_iter_values(numbers.iter().map(key));
        let rows = SortRows { keys, columns: vec![Arc::new(UInt32Array::from(numbers.to_vec()))] };
        let (len, half) = (rows.len(), rows.len().div_ceil(2));
        let parts = (0..len).step_by(half).map(|first| rows.slice(&(first..len.min(first + half)))).collect();
        sort.push(Box::new(|| Ok(parts)))
    }

    fn sorted_values(sort: ExternalSort) -> Vec<u32> {
        let mut values = Vec::new();
        let mut collect = |parts: Vec<SortPart>| {
            values.extend(crate::sort::sorted_columns(&parts)?[0].as_primitive::<UInt32Type>().values());
            Ok(())
        };
        sort.finish(700, &mut collect).unwrap();
        values
    }

    #[test]
    fn external_sort_matches_a_stable_sort_for_any_memory_budget() {
        for (count, key_bytes) in [(0, 2), (1, 2), (10_000, 2), (10_000, 16), (10_000, 17), (10_000, 40), (30_000, 2)] {
            // The keys have many duplicates, and differ only in their last two bytes.
            let key = |n: &u32| [vec![7; key_bytes - 2], ((n * 7919 % 1009) as u16).to_be_bytes().to_vec()].concat();
            let numbers = Vec::from_iter(0..count);
            let mut expected = numbers.clone();
            expected.sort_by_cached_key(key);
            for (limit, memory_bytes) in
                [0, 1, 25, 3_000, usize::MAX].into_iter().flat_map(|limit| [(limit, 20_000), (limit, usize::MAX)])
            {
                let mut sort = ExternalSort::new(limit, Box::new(ClientSpace::fixed(memory_bytes, 3)));
                numbers.chunks(150).for_each(|run| push(&mut sort, run, key).unwrap());
                assert_eq!(sort.spilled.is_empty(), count <= 1 || limit == 0 || memory_bytes == usize::MAX);
                let mut values = Vec::<u32>::new();
                let mut collect = |parts: Vec<SortPart>| {
                    let unit = values.len() / 700;
                    values.extend(crate::sort::sorted_columns(&parts)?[0].as_primitive::<UInt32Type>().values());
                    assert_eq!((values.len() - 1) / 700, unit);
                    Ok(())
                };
                sort.finish(700, &mut collect).unwrap();
                let expected = expected.iter().take(limit);
                assert!(values.iter().eq(expected), "{count} keys of {key_bytes} bytes, {limit}, {memory_bytes}");
            }
        }
    }

    #[test]
    fn ordered_input_keeps_the_order_of_its_ties() {
        // Ties span the ends of some runs, and one row is out of order.
        let keys: [fn(&u32) -> u32; 5] =
            [|n| *n, |n| n / 7, |n| !n, |n| !(n / 7), |n| if *n == 4_321 { 17 } else { n / 7 }];
        for (shape, key) in keys.into_iter().enumerate() {
            for memory_bytes in [20_000, usize::MAX] {
                let mut numbers = Vec::from_iter(0..10_000);
                let mut sort = ExternalSort::new(usize::MAX, Box::new(ClientSpace::fixed(memory_bytes, 2)));
                numbers.chunks(450).for_each(|run| push(&mut sort, run, |n| key(n).to_be_bytes().into()).unwrap());
                numbers.sort_by_key(key);
                assert!(sorted_values(sort) == numbers, "shape {shape}, {memory_bytes} bytes");
            }
        }
    }

    #[test]
    fn packed_runs_stay_in_memory_and_spill_when_it_is_full() {
        // With its key and offset, a row takes 116 bytes, and few when it is packed.
        let key = |n: &u32| [vec![7; 100], (n % 1000 * 7919 % 1009).to_be_bytes().to_vec()].concat();
        for (count, limit, spills) in
            [(40_000, usize::MAX, false), (40_000, 15_000, false), (400_000, usize::MAX, true)]
        {
            let mut numbers = Vec::from_iter(0..count);
            let mut sort = ExternalSort::new(limit, Box::new(ClientSpace::fixed(12 << 20, 1)));
            numbers.chunks(8000).for_each(|run| push(&mut sort, run, key).unwrap());
            assert!(count as usize * 116 > sort.sizes.held_bytes);
            assert!(matches!(sort.held[0].pages[0], Page::Packed(_)));
            assert_eq!(sort.file.is_some(), spills, "{count} rows, {limit}");
            numbers.sort_by_cached_key(key);
            numbers.truncate(limit);
            assert!(sorted_values(sort) == numbers, "{count} rows, {limit}");
        }
    }

    #[test]
    fn too_many_spilled_runs_are_merged_in_stable_passes() {
        let key = |n: &u32| vec![(n * 7919 % 101) as u8];
        for runs in [MERGED_RUNS_MIN + 1, 40, MERGED_RUNS_MIN.pow(2) + 20] {
            let mut numbers = Vec::from_iter(0..5 * runs as u32);
            let mut sort = ExternalSort::new(usize::MAX, Box::new(ClientSpace::fixed(0, 1)));
            numbers.chunks(5).for_each(|run| push(&mut sort, run, key).unwrap());
            assert_eq!(sort.spilled.len(), runs);
            sort.reduce_spilled().unwrap();
            assert_eq!(sort.spilled.len(), MERGED_RUNS_MIN);
            numbers.sort_by_cached_key(key);
            assert_eq!(sorted_values(sort), numbers);
        }
    }

    #[test]
    fn sort_spills_when_the_shared_memory_budget_runs_low() {
        let config = WorkerConfig { slots: 1, memory_bytes_max: 256 << 20, ..WorkerConfig::default() };
        let worker = ByteBudget::new("memory", config.memory_bytes_max);
        let mut sort = ExternalSort::new(usize::MAX, Box::new(ClientSpace::new(&config, None, Some(worker.clone()))));
        (0..8).for_each(|run| push(&mut sort, &[run], |_| vec![0; 1 << 20]).unwrap());
        assert!(sort.spilled.is_empty());
        let _lookup = worker.charge(200 << 20).unwrap();
        push(&mut sort, &[8], |_| vec![1]).unwrap();
        assert!(sort.held_bytes() < 3 << 20);
    }

    #[test]
    fn sort_fails_when_disk_space_is_refused() {
        struct NoSpace;
        impl SortSpace for NoSpace {
            fn memory_bytes(&self) -> usize {
                0
            }

            fn create_file(&mut self) -> io::Result<File> {
                tempfile::tempfile()
            }

            fn reserve(&mut self, bytes: u64) -> io::Result<()> {
                Err(io::Error::other(format!("{bytes} bytes")))
            }
        }
        let mut sort = ExternalSort::new(usize::MAX, Box::new(NoSpace));
        assert_eq!(push(&mut sort, &[1], |_| b"key".into()).unwrap_err().to_string(), "64 bytes");
    }

    #[test]
    fn limited_sort_drops_rows_that_tie_with_its_threshold() {
        let mut sort = ExternalSort::new(10, Box::new(ClientSpace::fixed(usize::MAX, 1)));
        for run in Vec::from_iter(0..50_000).chunks(50) {
            push(&mut sort, run, |n| vec![u8::from(*n != 40_000)]).unwrap();
        }
        assert_eq!(sort.held_rows(), 11);
        assert_eq!(sorted_values(sort), [40_000, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn sort_with_a_small_row_limit_buffers_few_records() {
        let mut sort = ExternalSort::new(10, Box::new(ClientSpace::fixed(usize::MAX, 1)));
        for run in Vec::from_iter((0..50_000).rev()).chunks(50) {
            push(&mut sort, run, |n| n.to_be_bytes().into()).unwrap();
            assert!(sort.held_rows() <= 20 + SLACK_ROWS);
        }
    }
}
