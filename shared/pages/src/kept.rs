//! A cache of a file's decoded pages and record batches. A shard often begins in the page or batch in which the
//! previous shard ended, and a column that a shard both filters and outputs has two decoders.
//!
//! Shards begin in row order, so an entry is dropped once the scans of the file have passed its rows.

use super::groups::ChunkFacts;
use super::headers::PageFacts;
use super::levels::PageRecords;
use arrow_array::RecordBatch;
use parking_lot::Mutex;
use parquet::column::page::Page;
use parquet::errors::Result;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::KeptMemory;
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// The cache holds this many entries for each column that is read: a dictionary, and a page for each of a few
/// concurrent shards. The same number of its chunks have their page headers cached.
const ENTRIES_PER_COLUMN: usize = 4;
/// The capacities for a table with few columns: pages or record batches, and chunks.
const PARTS_KEPT_MIN: usize = 64;
const CHUNKS_KEPT_MIN: usize = 256;
/// Maximum number of pages whose record counts are cached, which then take a few megabytes.
const RECORDS_KEPT_MAX: usize = 1 << 16;

pub(super) type ChargedPage = (Page, Arc<Charge>);
pub(super) type ChunkHeaders = (VecDeque<PageFacts>, Charge);

/// A decoded page or record batch, with its charge to the memory budget.
#[derive(Clone, Debug)]
pub enum Decoded {
    /// A decompressed Parquet page.
    Page(Page, Arc<Charge>),
    /// A record batch of Arrow IPC.
    Batch(RecordBatch, Arc<Charge>),
}

/// A cache of the most recently decoded pages or record batches of one file.
#[derive(Debug, Default)]
pub struct KeptPages {
    /// The entries, oldest first.
    parts: Mutex<VecDeque<KeptPart>>,
    /// The page headers of long column chunks, oldest first.
    headers: Mutex<VecDeque<(ChunkFacts, Arc<ChunkHeaders>)>>,
    /// The records in version 1 pages of nested columns, by the page's offset. Their headers do not state them.
    records: Mutex<BTreeMap<u64, PageRecords>>,
    /// The reads in progress that other shards wait for, by the page's offset.
    pending: Mutex<Vec<(u64, Weak<OnceLock<()>>)>>,
    is_reversed: AtomicBool,
    /// The greatest number of Parquet leaf columns that a scan has read.
    columns: AtomicUsize,
    progress: Mutex<ScanProgress>,
}

/// The rows of a file that scans still need.
#[derive(Debug, Default)]
struct ScanProgress {
    /// The remaining rows of each active scan.
    active: Vec<Range<u64>>,
    /// The first row that is left to later scans.
    unassigned: u64,
}

impl ScanProgress {
    fn needs(&self, rows: &Range<u64>) -> bool {
        rows.end > self.unassigned || self.active.iter().any(|own| own.start < rows.end && rows.start < own.end)
    }

    fn remove(&mut self, rows: &Range<u64>) {
        if let Some(at) = self.active.iter().position(|own| own == rows) {
            self.active.swap_remove(at);
        }
    }
}

/// A scan's claim on the entries of a [`KeptPages`] that hold its remaining rows.
#[derive(Debug)]
pub struct ActiveScan {
    kept: Arc<KeptPages>,
    /// The rows that are being read, and all later rows of the scan.
    rows: Range<u64>,
    is_finished: bool,
}

impl ActiveScan {
    /// Declares the rows that the scan reads next, and drops the entries that no scan needs any more.
    pub fn advance(&mut self, next: &Range<u64>) {
        let mut progress = self.kept.progress.lock();
        progress.remove(&self.rows);
        (self.rows.start, self.is_finished) = (next.start, next.end == self.rows.end);
        progress.active.push(self.rows.clone());
        self.kept.drop_passed(&progress);
    }
}

impl Drop for ActiveScan {
    fn drop(&mut self) {
        let mut progress = self.kept.progress.lock();
        progress.remove(&self.rows);
        // A shard that ends early leaves its remaining rows to another.
        if !self.is_finished {
            progress.unassigned = progress.unassigned.min(self.rows.start);
        }
        self.kept.drop_passed(&progress);
    }
}

#[derive(Debug)]
struct KeptPart {
    /// The offset in the file.
    offset: u64,
    part: Decoded,
    /// The rows of the file that may need the entry.
    rows: Range<u64>,
    /// The rows that no shard has claimed yet. The entry is dropped when this count reaches 0.
    rows_left: u64,
    /// What a decoder has derived from the page, and the next shard would otherwise derive again.
    derived: Option<Arc<dyn Any + Send + Sync>>,
}

impl KeptPages {
    /// Registers a scan of these rows of the file.
    pub fn begin_scan(self: &Arc<Self>, rows: Range<u64>) -> ActiveScan {
        let mut progress = self.progress.lock();
        // The previous value is ignored, because a job may pass over the file again.
        progress.unassigned = progress.active.iter().map(|own| own.end).fold(rows.end, u64::max);
        progress.active.push(rows.clone());
        ActiveScan { kept: Arc::clone(self), rows, is_finished: false }
    }

    /// Raises the capacity to what scans of this many Parquet leaf columns need. With less, each shard would evict the
    /// pages that the next one needs.
    pub fn fit_columns(&self, columns: usize) {
        self.columns.fetch_max(columns, Ordering::Relaxed);
    }

    fn capacity(&self, least: usize) -> usize {
        least.max(ENTRIES_PER_COLUMN * self.columns.load(Ordering::Relaxed))
    }

    fn drop_passed(&self, progress: &ScanProgress) {
        self.parts.lock().retain(|entry| progress.needs(&entry.rows));
    }

    /// Returns whether the next scan of the file should decode its columns from last to first. Neighbouring shards
    /// often need the same pages at the same time. In opposite orders, each decompresses half and finds the rest here.
    pub fn next_is_reversed(&self) -> bool {
        self.is_reversed.fetch_not(Ordering::Relaxed)
    }

    /// Returns the cached page or record batch that starts at this offset of the file.
    pub fn get(&self, offset: u64) -> Option<Decoded> {
        self.claim(offset, 0)
    }

    /// Like [`Self::get`], for a shard that has `rows` of the entry's rows.
    pub(super) fn claim(&self, offset: u64, rows: u64) -> Option<Decoded> {
        let mut parts = self.parts.lock();
        let at = parts.iter().position(|entry| entry.offset == offset)?;
        parts[at].rows_left = parts[at].rows_left.saturating_sub(rows);
        if parts[at].rows_left == 0 { parts.remove(at).map(|entry| entry.part) } else { Some(parts[at].part.clone()) }
    }

    /// Calls `read`, after the first concurrent call for the same `offset` has ended. If that one fails, the others
    /// proceed in parallel. `read` must not wait for another shard.
    pub fn after_first_reader<T>(&self, offset: u64, read: impl Fn() -> T) -> T {
        let mut result = None;
        self.pending_read(offset).get_or_init(|| result = Some(read()));
        result.unwrap_or_else(read)
    }

    /// Returns whether [`Self::after_first_reader`] would probably wait.
    pub fn is_being_read(&self, offset: u64) -> bool {
        let is_running = |read: Arc<OnceLock<()>>| read.get().is_none();
        self.pending.lock().iter().any(|(own, read)| *own == offset && read.upgrade().is_some_and(is_running))
    }

    fn pending_read(&self, offset: u64) -> Arc<OnceLock<()>> {
        let mut pending = self.pending.lock();
        pending.retain(|(_, read)| read.strong_count() > 0);
        if let Some(read) = pending.iter().find(|(own, _)| *own == offset).and_then(|(_, read)| read.upgrade()) {
            return read;
        }
        let read = Arc::default();
        pending.push((offset, Arc::downgrade(&read)));
        read
    }

    /// Returns the value that is attached to the cached page at `offset`, which is initially the default. Returns `None`
    /// if the page is not cached.
    pub(super) fn derived<T: Any + Default + Send + Sync>(&self, offset: u64) -> Option<Arc<T>> {
        let mut parts = self.parts.lock();
        let entry = parts.iter_mut().find(|entry| entry.offset == offset)?;
        Arc::clone(entry.derived.get_or_insert_with(|| Arc::<T>::default())).downcast().ok()
    }

    pub(super) fn headers(&self, chunk: &ChunkFacts) -> Option<Arc<ChunkHeaders>> {
        self.headers.lock().iter().find(|(own, _)| own == chunk).map(|(_, headers)| Arc::clone(headers))
    }

    pub(super) fn keep_headers(&self, chunk: ChunkFacts, headers: ChunkHeaders) {
        let mut kept = self.headers.lock();
        kept.push_back((chunk, Arc::new(headers)));
        if kept.len() > self.capacity(CHUNKS_KEPT_MIN) {
            kept.pop_front();
        }
    }

    pub(super) fn records(&self, offset: u64) -> Option<PageRecords> {
        self.records.lock().get(&offset).copied()
    }

    pub(super) fn keep_records(&self, offset: u64, records: PageRecords) {
        let mut kept = self.records.lock();
        if kept.len() >= RECORDS_KEPT_MAX {
            kept.clear();
        }
        kept.insert(offset, records);
    }

    /// Returns a page for one of the two decoders of a column. Keeps only the dictionary page and the data page of the
    /// decoder that is ahead, whose memory charge already covers them.
    pub(super) fn latest_or_read(
        &self,
        facts: PageFacts,
        read: impl FnOnce() -> Result<ChargedPage>,
    ) -> Result<ChargedPage> {
        let is_alike =
            |entry: &KeptPart| matches!(&entry.part, Decoded::Page(page, _) if page.is_data_page() == facts.is_data);
        self.parts.lock().retain(|entry| !is_alike(entry) || entry.offset >= facts.offset);
        if let Some(Decoded::Page(page, charge)) = self.get(facts.offset) {
            return Ok((page, charge));
        }
        let (page, charge) = read()?;
        if !self.parts.lock().iter().any(is_alike) {
            self.keep(facts.offset, 0..u64::MAX, Decoded::Page(page.clone(), Arc::clone(&charge)));
        }
        Ok((page, charge))
    }

    /// Caches a page or record batch that serves `rows` of the file, and evicts the oldest entry if the cache is full.
    pub fn keep(&self, offset: u64, rows: Range<u64>, part: Decoded) {
        self.keep_for(offset, rows, part, u64::MAX);
    }

    /// Like [`Self::keep`], until other shards have [claimed](Self::claim) `rows_left` rows.
    pub(super) fn keep_for(&self, offset: u64, rows: Range<u64>, part: Decoded, rows_left: u64) {
        let mut parts = self.parts.lock();
        parts.retain(|entry| entry.offset != offset);
        parts.push_back(KeptPart { offset, part, rows, rows_left, derived: None });
        if parts.len() > self.capacity(PARTS_KEPT_MIN) {
            parts.pop_front();
        }
    }
}

impl KeptMemory for KeptPages {
    /// Empties the cache. An entry that a reader still uses stays allocated until that reader drops it.
    fn release(&self) {
        self.parts.lock().clear();
        self.headers.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn later_reader_waits_until_the_first_returns_or_panics() {
        for panics in [false, true] {
            let (kept, order) = (&KeptPages::default(), &Mutex::new(Vec::new()));
            std::thread::scope(|scope| {
                let first = move || {
                    scope.spawn(|| kept.after_first_reader(4, || order.lock().push("later")));
                    let deadline = Instant::now() + Duration::from_secs(60);
                    while kept.pending.lock()[0].1.strong_count() < 2 {
                        assert!(Instant::now() < deadline, "the later reader never waited");
                        std::thread::yield_now();
                    }
                    kept.after_first_reader(5, || order.lock().push("other page"));
                    assert!(!panics);
                };
                assert_eq!(scope.spawn(move || kept.after_first_reader(4, first)).join().is_err(), panics);
            });
            assert_eq!(*order.lock(), ["other page", "later"]);
        }
    }
}
