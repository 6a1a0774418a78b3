//! Accounts for the memory of the pages that a shard's decoders use.

use super::general;
use super::kept::KeptPages;
use parking_lot::Mutex;
use parquet::errors::Result;
use quipu_kernel::budget::{Charge, OverBudget};
use quipu_kernel::memory::RunMemory;
use std::sync::Arc;

/// Charges pages, and the values decoded from them, to the memory budget.
#[derive(Debug)]
pub struct PageCharges {
    pub(super) memory: Arc<RunMemory>,
    pub(super) kept: Arc<KeptPages>,
    /// The number of rows that are decoded together.
    pub(super) batch_rows: u64,
    state: Mutex<ChargesState>,
}

#[derive(Debug, Default)]
struct ChargesState {
    /// The memory charges of pages that the decoders have left during the current batch of rows.
    retired: Vec<Arc<Charge>>,
    refused: Option<OverBudget>,
}

impl PageCharges {
    /// Creates the memory accounting for decoders that return `batch_rows` rows at a time.
    pub fn new(memory: Arc<RunMemory>, kept: Arc<KeptPages>, batch_rows: u64) -> Arc<Self> {
        Arc::new(Self { memory, kept, batch_rows, state: Mutex::default() })
    }

    /// Releases the memory charges of pages that no decoder uses any more. Call this before decoding each batch of
    /// rows.
    pub fn begin(&self) {
        self.state.lock().retired.clear();
    }

    /// Takes the over-budget error, if the decoder was stopped for lack of memory.
    pub fn take_refused(&self) -> Option<OverBudget> {
        self.state.lock().refused.take()
    }

    /// Keeps `charges` until the next batch [begins](Self::begin), because they cover the values in the current one.
    pub(super) fn retire(&self, charges: impl IntoIterator<Item = Arc<Charge>>) {
        self.state.lock().retired.extend(charges);
    }

    /// Converts an over-budget error to a decoder's error, and records it for [`Self::take_refused`].
    pub(super) fn granted<T>(&self, result: std::result::Result<T, OverBudget>) -> Result<T> {
        result.map_err(|over| {
            self.state.lock().refused = Some(over);
            general(over.to_string())
        })
    }
}
