//! The output buffer of a shard. Memory is charged before it is allocated.

use arrow_array::RecordBatch;
use quipu_kernel::budget::{Charge, OverBudget};
use quipu_kernel::memory::RunMemory;
use quipu_table::render::RowText;
use std::sync::Arc;

/// The smallest step by which the capacity of an output grows.
const CAPACITY_STEP_BYTES: u64 = 1024 * 1024;
/// The minimum number of bytes by which an append grows the memory charge, so that short lines do not each need a
/// charge.
const APPEND_STEP_BYTES: u64 = 64 * 1024;
/// The maximum capacity that is allocated up front for the expected size of an output.
const CAPACITY_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Once its output exceeds this size, a shard ends after the current block, and its other rows go to a new shard.
/// Shards are sized for much less output, so this happens only if rows are much longer than expected.
const SHARD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The output buffer of a shard. It holds the rows as text or in a columnar format.
pub(super) struct ShardText {
    text: RowText,
    /// The rows so far, if they stay unencoded. `text` is then empty.
    batches: Option<Vec<RecordBatch>>,
    batch_bytes: usize,
    charge: Charge,
    memory: Arc<RunMemory>,
}

impl ShardText {
    /// Creates an output for about `guess` bytes. `guess` is 0 if the size is unknown.
    pub(super) fn new(memory: &Arc<RunMemory>, guess: u64) -> Result<Self, OverBudget> {
        let capacity = guess.min(CAPACITY_BYTES_MAX);
        let charge = memory.charge(capacity)?;
        let text = RowText::with_limit(capacity as usize);
        Ok(Self { text, batches: None, batch_bytes: 0, charge, memory: Arc::clone(memory) })
    }

    /// Creates an output that keeps its rows as record batches.
    pub(super) fn unencoded(memory: &Arc<RunMemory>) -> Result<Self, OverBudget> {
        Ok(Self { batches: Some(Vec::new()), ..Self::new(memory, 0)? })
    }

    pub(super) fn is_unencoded(&self) -> bool {
        self.batches.is_some()
    }

    /// Adds rows that take `bytes` to an unencoded output.
    pub(super) fn push(&mut self, batch: RecordBatch, bytes: usize) -> Result<(), OverBudget> {
        self.memory.grow(&mut self.charge, bytes as u64)?;
        self.batch_bytes += bytes;
        self.batches.get_or_insert_default().push(batch);
        Ok(())
    }

    /// Takes the rows of an unencoded output. They stay charged.
    pub(super) fn take_batches(&mut self) -> Vec<RecordBatch> {
        self.batches.take().unwrap_or_default()
    }

    /// Calls `render` to write rows. While it returns false, grows the buffer and calls it again.
    pub(super) fn write(&mut self, mut render: impl FnMut(&mut RowText) -> bool) -> Result<(), OverBudget> {
        while !render(&mut self.text) {
            let more = (self.text.len() as u64).max(CAPACITY_STEP_BYTES);
            self.memory
                .grow(&mut self.charge, more)
                .or_else(|_| self.memory.grow(&mut self.charge, CAPACITY_STEP_BYTES))?;
            self.text.set_capacity(usize::try_from(self.charge.bytes()).unwrap_or(usize::MAX));
        }
        Ok(())
    }

    /// Calls `write` to append bytes, and charges them to the memory budget afterwards. The caller must hold a separate
    /// charge that covers those bytes during the call.
    pub(super) fn append<E>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<(), E>
    where
        E: From<OverBudget>,
    {
        write(&mut self.text)?;
        match (self.text.len() as u64).saturating_sub(self.charge.bytes()) {
            0 => Ok(()),
            more => Ok(self.memory.grow(&mut self.charge, more.max(APPEND_STEP_BYTES))?),
        }
    }

    /// Reserves capacity for `blocks` more blocks of the first block's size, to avoid reallocation. Call it after the
    /// first block. The reserved bytes are charged only when they are written.
    pub(super) fn reserve_blocks(&mut self, blocks: u64) {
        let more = (self.text.len() as u64).saturating_mul(blocks).min(CAPACITY_BYTES_MAX);
        self.text.reserve_exact(more as usize);
    }

    /// Removes all rows, and starts recording the end offset of each new row. The buffer's capacity stays charged to
    /// the memory budget.
    pub(super) fn restart_with_offsets(&mut self) {
        self.text.restart_with_offsets();
    }

    pub(super) fn text(&self) -> &RowText {
        &self.text
    }

    /// Whether the output is so large that the shard should end after the current block.
    pub(super) fn is_long(&self) -> bool {
        self.text.len() + self.batch_bytes >= SHARD_BYTES_MAX
            || self.batch_bytes as u64 >= self.memory.collected_bytes_max()
    }

    /// Returns the output bytes, and the memory charge that covers them.
    pub(super) fn into_bytes(self) -> (Vec<u8>, Charge) {
        let Self { text, batch_bytes, mut charge, .. } = self;
        let mut bytes = text.into_bytes();
        bytes.shrink_to_fit();
        charge.shrink_to((bytes.len() + batch_bytes) as u64);
        (bytes, charge)
    }
}
