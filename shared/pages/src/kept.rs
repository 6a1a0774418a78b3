//! A cache of a file's decoded pages and record batches. A shard often begins in the page or batch in which the
//! previous shard ended, and a column that a shard both filters and outputs has two decoders.

use super::headers::PageFacts;
use arrow_array::RecordBatch;
use parking_lot::Mutex;
use parquet::column::page::Page;
use parquet::errors::Result;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::KeptMemory;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of cached pages or record batches: enough for one page per column for a few concurrent shards.
const PARTS_KEPT_MAX: usize = 64;

pub(super) type ChargedPage = (Page, Arc<Charge>);

/// A decoded page or record batch, with its charge to the memory budget.
#[derive(Clone, Debug)]
pub enum Decoded {
    /// A decompressed Parquet page.
    Page(Page, Arc<Charge>),
    /// A record batch of Arrow IPC.
    Batch(RecordBatch, Arc<Charge>),
    /// The entries of a dictionary page, which are cached under the offset of the page's body.
    Offsets(Arc<TextOffsets>, Arc<Charge>),
}

/// The positions of the strings in a dictionary page.
#[derive(Debug)]
pub struct TextOffsets {
    /// The offset of each entry, followed by the end of the last.
    pub(crate) offsets: Vec<u32>,
    /// The length of the longest entry.
    pub(crate) longest: usize,
}

/// A cache of the most recently decoded pages or record batches of one file.
#[derive(Debug, Default)]
pub struct KeptPages {
    /// The entries, oldest first.
    parts: Mutex<VecDeque<KeptPart>>,
    is_reversed: AtomicBool,
}

#[derive(Debug)]
struct KeptPart {
    /// The offset in the file.
    offset: u64,
    part: Decoded,
    /// The rows that no shard has claimed yet. The entry is dropped when this count reaches 0.
    rows_left: u64,
}

impl KeptPages {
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
            self.keep(facts.offset, Decoded::Page(page.clone(), Arc::clone(&charge)));
        }
        Ok((page, charge))
    }

    /// Caches a page or record batch, and evicts the oldest entry if the cache is full.
    pub fn keep(&self, offset: u64, part: Decoded) {
        self.keep_for(offset, part, u64::MAX);
    }

    /// Like [`Self::keep`], until other shards have [claimed](Self::claim) `rows_left` rows.
    pub(super) fn keep_for(&self, offset: u64, part: Decoded, rows_left: u64) {
        let mut parts = self.parts.lock();
        parts.retain(|entry| entry.offset != offset);
        parts.push_back(KeptPart { offset, part, rows_left });
        if parts.len() > PARTS_KEPT_MAX {
            parts.pop_front();
        }
    }
}

impl KeptMemory for KeptPages {
    /// Empties the cache. An entry that a reader still uses stays allocated until that reader drops it.
    fn release(&self) {
        self.parts.lock().clear();
    }
}
