//! A cache of decoded parts of a file: the next shard often begins in the same part.

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use parquet::column::page::Page;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::KeptMemory;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of cached parts: enough for one page per column of a few concurrent shards.
const PARTS_KEPT_MAX: usize = 64;

/// A part of a file, with the charge of its memory.
#[derive(Clone, Debug)]
pub enum Decoded {
    /// A decompressed Parquet page.
    Page(Page, Arc<Charge>),
    /// A record batch of Arrow IPC.
    Batch(RecordBatch, Arc<Charge>),
}

/// The most recently decoded parts of one file.
#[derive(Debug, Default)]
pub struct KeptPages {
    /// The parts with their offsets in the file, oldest first.
    parts: Mutex<VecDeque<(u64, Decoded)>>,
}

impl KeptPages {
    /// Returns the part at this offset of the file.
    pub fn get(&self, offset: u64) -> Option<Decoded> {
        self.parts.lock().iter().find(|(kept, _)| *kept == offset).map(|(_, part)| part.clone())
    }

    /// Caches a part, and evicts the oldest one if there are too many.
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
    /// Empties the cache. A part that a reader still uses stays allocated until that reader drops it.
    fn release(&self) {
        self.parts.lock().clear();
    }
}
