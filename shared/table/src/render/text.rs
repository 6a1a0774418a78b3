//! A size-limited buffer for rows that are rendered as text.

use std::ops::{Deref, DerefMut, Range};

/// A text of at least this length is checked against the buffer's capacity before it is written. A shorter text is
/// written unchecked, so the buffer may briefly exceed its capacity.
const LONG_TEXT_BYTES: usize = 64 * 1024;

/// A bounded buffer of rows as text. A row that does not fit is removed, and written again once the capacity grows.
#[derive(Debug, Default)]
pub struct RowText {
    bytes: Vec<u8>,
    capacity: usize,
    /// Index in the current block of the row that is written next.
    next_row: usize,
    /// Whether part of the current row did not fit in the buffer.
    is_cut: bool,
    /// The end offset of each row in `bytes`; `None` unless [`Self::restart_with_offsets`] has been called.
    row_ends: Option<Vec<usize>>,
}

impl RowText {
    /// Creates a buffer that holds at most `limit` bytes.
    pub fn with_limit(limit: usize) -> Self {
        let mut text = Self::default();
        text.set_capacity(limit);
        text
    }

    /// Sets the total capacity in bytes. It is allocated at once, so that growing does not copy the text repeatedly.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
        self.bytes.reserve_exact(capacity.saturating_sub(self.bytes.len()));
    }

    /// Clears the buffer, and starts recording the end offset of each row that is written afterwards.
    pub fn restart_with_offsets(&mut self) {
        self.bytes.clear();
        self.row_ends.get_or_insert_default().clear();
    }

    /// Returns the rows written since [`Self::restart_with_offsets`].
    pub(super) fn rows(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.row_ends
            .as_deref()
            .unwrap_or_default()
            .iter()
            .map(move |end| &self.bytes[std::mem::replace(&mut start, *end)..*end])
    }

    /// Returns the text of all rows.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Returns the unwritten rows of the current block, which has `rows` rows.
    pub(super) fn rows_left(&self, rows: usize) -> Range<usize> {
        self.next_row..rows
    }

    /// Whether `more` bytes fit. If not, the current row counts as incomplete and is written again later.
    pub(super) fn fits(&mut self, more: usize) -> bool {
        self.is_cut |= self.bytes.len().saturating_add(more) > self.capacity;
        !self.is_cut
    }

    /// Like [`Self::fits`], for `text` after escaping. `escapes` returns the number of bytes that escaping adds for a
    /// given byte. A short text is assumed to fit.
    pub(super) fn fits_text(&mut self, text: &[u8], escapes: impl Fn(u8) -> usize) -> bool {
        text.len() < LONG_TEXT_BYTES
            || self.fits(text.len() + 2 + text.iter().map(|byte| escapes(*byte)).sum::<usize>())
    }

    /// Ends a row that began at `start`. Returns false, and removes the row, if it is incomplete.
    pub(super) fn end_row(&mut self, row: usize, start: usize) -> bool {
        if self.fits(0) {
            if let Some(ends) = &mut self.row_ends {
                ends.push(self.bytes.len());
            }
            return true;
        }
        self.bytes.truncate(start);
        (self.next_row, self.is_cut) = (row, false);
        false
    }

    /// Marks the current block as finished, so that [`Self::rows_left`] starts at row 0 of the next block.
    pub(super) fn end_block(&mut self) -> bool {
        self.next_row = 0;
        true
    }
}

impl Deref for RowText {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for RowText {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}
