//! Reads a table of local text files once, for all shards of a job in this process.
//!
//! One cursor cuts the text into blocks, which numbers the rows, and each block stays in memory until a shard takes it.
//! Any thread may advance the cursor. The positions of all blocks are recorded, so a block that is needed again,
//! or that did not fit into memory, is read from its files.

use super::scan_buffers::ScanBuffers;
use super::scan_cursor::{BlockSegment, ReadSegment, ScanCursor, ScannedTable};
use crate::TableError;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use quipu_spec::BLOCK_ROWS;
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// The maximum number of consecutive reads that a shard makes for other shards, since it must also make progress.
const READS_FOR_OTHERS_MAX: usize = 32;

/// The single pass of a job over its text table.
#[derive(Debug)]
pub struct TextScan {
    pub(super) table: ScannedTable,
    buffers: Arc<ScanBuffers>,
    state: Mutex<SharedCursor>,
    advanced: Condvar,
}

/// How far a [`TextScan`] has come.
#[derive(Clone, Debug, Default)]
pub struct ScanProgress {
    /// The number of rows in complete blocks.
    pub rows: u64,
    /// The approximate size of the complete blocks in bytes.
    pub bytes: u64,
    /// Whether the whole table has been read.
    pub is_complete: bool,
    /// Whether [`TextScan::stop`] was called.
    pub is_stopped: bool,
    /// Why the rest of the table can't be read. The blocks before it are still handed out.
    pub error: Option<Arc<TableError>>,
    /// The number of blocks that are bound to tickets.
    claimed: u64,
}

impl ScanProgress {
    /// Returns whether the cursor has reached the end of the table, or an error.
    pub fn has_ended(&self) -> bool {
        self.is_complete || self.error.is_some()
    }

    /// Returns whether more rows may follow.
    pub fn is_open(&self) -> bool {
        !self.has_ended() && !self.is_stopped
    }

    /// Returns whether no new ticket will get a block.
    pub fn is_exhausted(&self) -> bool {
        self.is_stopped || (self.has_ended() && self.unclaimed() == 0)
    }

    fn unclaimed(&self) -> u64 {
        self.rows.div_ceil(BLOCK_ROWS) - self.claimed
    }
}

#[derive(Debug, Default)]
struct SharedCursor {
    /// `None` while a thread reads, and after the end.
    cursor: Option<Box<ScanCursor>>,
    /// The number of threads that wait for the reading thread.
    waiting: u64,
    progress: ScanProgress,
    segments: Vec<BlockSegment>,
    /// The bytes that no shard has taken yet, by the first row of their segment.
    kept: BTreeMap<u64, Bytes>,
    /// The block of each ticket.
    tickets: BTreeMap<u64, u64>,
}

fn overlapping<'a>(segments: &'a [BlockSegment], rows: &Range<u64>) -> &'a [BlockSegment] {
    let later = &segments[segments.partition_point(|segment| segment.rows.end <= rows.start)..];
    &later[..later.partition_point(|segment| segment.rows.start < rows.end)]
}

impl TextScan {
    /// Creates a scan that keeps at most `bytes_max` bytes of text, besides its current read.
    pub fn new(table: ScannedTable, bytes_max: u64) -> Self {
        let buffers = ScanBuffers::new(usize::try_from(bytes_max).unwrap_or(usize::MAX / 2));
        let state = Mutex::new(SharedCursor { cursor: Some(Box::new(ScanCursor::new())), ..SharedCursor::default() });
        Self { table, buffers, state, advanced: Condvar::new() }
    }

    /// Returns how far the scan has come. Does not wait for a read.
    pub fn progress(&self) -> ScanProgress {
        self.state.lock().progress.clone()
    }

    /// Returns the approximate memory use of the recorded positions.
    pub fn index_bytes(&self) -> u64 {
        let state = self.state.lock();
        (size_of_val(&*state.segments) + state.tickets.len() * size_of::<[u64; 4]>()) as u64
    }

    /// Reads until `is_enough` returns true, or no rows follow. Blocks on I/O.
    pub fn read_until(&self, is_enough: &dyn Fn(&ScanProgress) -> bool) {
        let mut state = self.state.lock();
        while state.progress.is_open() && !is_enough(&state.progress) {
            self.advance(&mut state);
        }
    }

    /// Stops reading and frees the text. Tickets keep their blocks, but no new ticket gets one.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        (state.progress.is_stopped, state.cursor) = (true, None);
        state.kept.clear();
        self.buffers.close();
    }

    /// Returns the number of a ticket's block. A new ticket is bound to the first block that has none. Blocks on I/O.
    pub(super) fn claim(&self, ticket: u64) -> Option<u64> {
        let (mut state, mut reads) = (self.state.lock(), 0);
        loop {
            if let Some(block) = state.tickets.get(&ticket) {
                return Some(*block);
            }
            if state.progress.is_exhausted() {
                return None;
            }
            // The reading thread leaves blocks to the waiting threads first, so that reading continues while they wake.
            let reserved = if (1..READS_FOR_OTHERS_MAX).contains(&reads) { state.waiting } else { 0 };
            if state.progress.unclaimed() > reserved || state.progress.has_ended() {
                let block = state.progress.claimed;
                state.progress.claimed += 1;
                state.tickets.insert(ticket, block);
                return Some(block);
            }
            reads += usize::from(self.advance(&mut state));
        }
    }

    /// Reads once and returns true, or waits for the thread that is reading.
    fn advance(&self, state: &mut MutexGuard<'_, SharedCursor>) -> bool {
        let Some(mut cursor) = state.cursor.take() else {
            state.waiting += 1;
            self.advanced.wait(state);
            state.waiting -= 1;
            return false;
        };
        // After a panic, the waiting threads must still wake up.
        let read = AssertUnwindSafe(|| cursor.advance(&self.table, &self.buffers));
        let read = MutexGuard::unlocked(state, || catch_unwind(read));
        match read.unwrap_or_else(|_| Err(TableError::Parts("the table's reader has crashed".into()))) {
            _ if state.progress.is_stopped => {}
            Ok(segments) => {
                for (segment, text) in segments {
                    state.progress.bytes += segment.bytes.end - segment.bytes.start;
                    state.kept.extend(text.map(|text| (segment.rows.start, text)));
                    state.segments.push(segment);
                }
                let rows = state.segments.last().map_or(0, |last| last.rows.end);
                if cursor.is_at_end(&self.table) {
                    (state.progress.rows, state.progress.is_complete) = (rows, true);
                } else {
                    (state.progress.rows, state.cursor) = (rows - rows % BLOCK_ROWS, Some(cursor));
                }
            }
            Err(error) => state.progress.error = Some(Arc::new(error)),
        }
        self.advanced.notify_all();
        true
    }

    /// Returns the segments of a block, and hands over their bytes if they are still in memory.
    pub(super) fn take(&self, block: u64) -> Vec<ReadSegment> {
        let SharedCursor { segments, kept, .. } = &mut *self.state.lock();
        let own = overlapping(segments, &(block * BLOCK_ROWS..(block + 1) * BLOCK_ROWS));
        own.iter().map(|segment| (segment.clone(), kept.remove(&segment.rows.start))).collect()
    }

    /// Returns the size in the files of the segments that overlap `rows`. Counts only segments that have been read.
    pub fn bytes_of(&self, rows: &Range<u64>) -> u64 {
        overlapping(&self.state.lock().segments, rows).iter().map(|own| own.bytes.end - own.bytes.start).sum()
    }
}
