//! A cache of a file's decoded pages and record batches. A shard often begins in the page or batch in which the
//! previous shard ended.

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use parquet::column::page::Page;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::KeptMemory;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of cached pages or record batches: enough for one page per column for a few concurrent shards.
const PARTS_KEPT_MAX: usize = 64;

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
    /// The cached pages or record batches, each with its offset in the file, oldest first.
    parts: Mutex<VecDeque<(u64, Decoded)>>,
}

impl KeptPages {
    /// Returns the cached page or record batch that starts at this offset of the file.
    pub fn get(&self, offset: u64) -> Option<Decoded> {
        self.parts.lock().iter().find(|(kept, _)| *kept == offset).map(|(_, part)| part.clone())
    }

    /// Caches a page or record batch, and evicts the oldest entry if the cache is full.
    pub fn keep(&self, offset: u64, part: Decoded) {
        let mut parts = self.parts.lock();
        parts.retain(|(kept, _)| *kept != offset);
        parts.push_back((offset, part));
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
