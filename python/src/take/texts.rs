//! Takes rows from columns of large strings. Each morsel gives one chunk of the result.

#![allow(unsafe_code, reason = "checking the strings and their ranges would take as long as copying them")]

use super::lines::{LineWriter, STAGED_BYTES};
use super::{ColumnTake, ROWS_AHEAD, TURN_ROWS};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, LargeStringArray, RecordBatch};
use arrow_buffer::{BooleanBufferBuilder, Buffer, NullBuffer, OffsetBuffer};
use quipu_kernel::prefetch::{LINE_BYTES, prefetch_line};
use quipu_run::in_memory::ResultBuffer;
use std::ops::Range;
use std::sync::Arc;

/// The prefetch distance within the bytes of the strings.
const BYTES_AHEAD: usize = 2048;

/// A column's arrays, each with the index of its first row.
pub(super) struct TextSource<'a>(Vec<(usize, &'a LargeStringArray)>);

impl<'a> TextSource<'a> {
    pub(super) fn new(batches: &'a [RecordBatch], column: usize) -> Self {
        let (mut arrays, mut first) = (Vec::new(), 0);
        for batch in batches.iter().filter(|batch| batch.num_rows() > 0) {
            arrays.push((first, batch.column(column).as_string()));
            first += batch.num_rows();
        }
        Self(arrays)
    }

    /// Returns the mean length of the strings that the column has within `rows`.
    pub(super) fn mean_bytes(&self, rows: &Range<usize>) -> f64 {
        let (mut bytes, mut count) = (0_i64, 0_usize);
        for (first, texts) in &self.0 {
            let [start, end] = [rows.start, rows.end].map(|row| row.saturating_sub(*first).min(texts.len()));
            bytes += texts.value_offsets()[end] - texts.value_offsets()[start];
            count += end - start;
        }
        bytes as f64 / count.max(1) as f64
    }
}

/// The layout of one chunk: its offsets and then its bytes, each padded to whole cache lines.
pub(super) struct TextChunk {
    rows: usize,
    capacity: usize,
    /// The total length of the strings, once they are copied.
    bytes: Option<usize>,
    nulls: Option<NullBuffer>,
    /// A separately allocated array of the strings, if they exceed `capacity`.
    replacement: Option<ArrayRef>,
}

impl TextChunk {
    /// Plans a chunk of `rows` strings, with a margin over their `expected` bytes.
    pub(super) fn new(rows: usize, expected: usize) -> Self {
        let capacity = (expected + expected / 16).next_multiple_of(LINE_BYTES);
        Self { rows, capacity, bytes: None, nulls: None, replacement: None }
    }

    fn offset_bytes(&self) -> usize {
        (self.rows + 1) * size_of::<i64>()
    }

    pub(super) fn size(&self) -> usize {
        self.offset_bytes().next_multiple_of(LINE_BYTES) + self.capacity
    }

    /// If the strings exceeded the capacity, calls `run` to copy them again into a buffer that is large enough.
    pub(super) fn repair(&mut self, source: &TextSource<'_>, run: impl FnOnce(Box<dyn ColumnTake + '_>)) {
        if let Some(bytes) = self.bytes.filter(|bytes| *bytes > self.capacity) {
            let mut larger = Self::new(self.rows, bytes);
            let mut memory = ResultBuffer::new(larger.size());
            run(take_texts(source, &mut larger, memory.values_mut()));
            // SAFETY: this is the memory that the chunk was taken into.
            self.replacement = Some(unsafe { larger.into_array(&mut memory.finish()) });
        }
    }

    /// Returns the strings, and removes their space from `memory`.
    ///
    /// # Safety
    /// `memory` must begin with the space that [`take_texts`] was given.
    pub(super) unsafe fn into_array(self, memory: &mut Buffer) -> ArrayRef {
        let memory = std::mem::replace(memory, memory.slice(self.size()));
        if let Some(array) = self.replacement {
            return array;
        }
        let len = self.bytes.filter(|bytes| *bytes <= self.capacity).expect("the strings are taken");
        let offsets = memory.slice_with_length(0, self.offset_bytes()).into();
        let bytes = memory.slice_with_length(self.size() - self.capacity, len);
        // SAFETY: the offsets ascend from 0 to the length of `bytes`, and delimit whole strings of valid arrays.
        Arc::new(unsafe { LargeStringArray::new_unchecked(OffsetBuffer::new_unchecked(offsets), bytes, self.nulls) })
    }
}

struct TextTake<'a> {
    /// The remaining source arrays, starting with the current one.
    arrays: &'a [(usize, &'a LargeStringArray)],
    chunk: &'a mut TextChunk,
    ends: LineWriter<'a>,
    bytes: LineWriter<'a>,
    /// The validity bitmap. It ends at the last row that came from an array with nulls.
    valid: BooleanBufferBuilder,
    /// Strings up to this length are copied with the bytes after them, so that no branch depends on their length.
    width: usize,
}

/// Takes strings into `space`, which has the size of `chunk`. The rows must ascend if `source` has several arrays.
pub(super) fn take_texts<'a>(
    source: &'a TextSource<'a>,
    chunk: &'a mut TextChunk,
    space: &'a mut [u8],
) -> Box<dyn ColumnTake + 'a> {
    let (ends, bytes) = space.split_at_mut(space.len() - chunk.capacity);
    let (mut ends, bytes, valid) = (LineWriter::new(ends), LineWriter::new(bytes), BooleanBufferBuilder::new(0));
    ends.push(&0_i64.to_ne_bytes());
    Box::new(TextTake { arrays: &source.0, chunk, ends, bytes, valid, width: 16 })
}

impl TextTake<'_> {
    /// Copies strings with moves of `N` bytes. Stops at one that is longer or near the end of the array's bytes, and
    /// returns the number copied.
    #[inline(never)]
    fn copy_short<const N: usize>(&mut self, indexes: &[u64]) -> usize {
        const { assert!(TURN_ROWS * N <= STAGED_BYTES) };
        let ((first, texts), before) = (self.arrays[0], self.bytes.len);
        let (source, offsets) = (texts.value_data(), texts.value_offsets());
        let (starts, stops, limit) = (&offsets[..offsets.len() - 1], &offsets[1..], source.len().saturating_sub(N));
        let (out, mut at, mut done) = (self.bytes.space().as_mut_ptr().wrapping_sub(before), before, 0_usize);
        for (end, index) in self.ends.space().as_chunks_mut::<8>().0[..TURN_ROWS].iter_mut().zip(indexes) {
            let row = (*index as usize).wrapping_sub(first);
            let (start, len) = (starts[row] as usize, stops[row].wrapping_sub(starts[row]) as usize);
            if len > N || start >= limit {
                break;
            }
            let from = source.as_ptr().wrapping_add(start);
            if N > 16 {
                prefetch_line(from.addr().wrapping_add(BYTES_AHEAD));
            }
            // SAFETY: `N` bytes follow `limit`, and the space has `N` bytes for each row of a turn.
            unsafe {
                out.wrapping_add(at).copy_from_nonoverlapping(from, N);
            }
            (at, done) = (at.wrapping_add(len), done.wrapping_add(1));
            *end = (at as i64).to_ne_bytes();
        }
        self.ends.commit(done * size_of::<i64>());
        self.bytes.commit(at - before);
        done
    }

    /// Copies strings of any length, and raises `width` to the longest length for later turns.
    #[inline(never)]
    fn copy_exactly(&mut self, indexes: &[u64]) {
        let ((first, texts), mut staged) = (self.arrays[0], 0);
        for (end, index) in self.ends.space().as_chunks_mut::<8>().0.iter_mut().zip(indexes) {
            let (row, offsets) = (*index as usize - first, texts.value_offsets());
            let text = &texts.value_data()[offsets[row] as usize..offsets[row + 1] as usize];
            if let Some(space) = self.bytes.space().get_mut(staged..staged + text.len()) {
                space.copy_from_slice(text);
                staged += text.len();
            } else {
                self.bytes.commit(std::mem::take(&mut staged));
                self.bytes.push(text);
            }
            self.width = self.width.max(text.len());
            *end = ((self.bytes.len + staged) as i64).to_ne_bytes();
        }
        self.bytes.commit(staged);
        self.ends.commit(size_of_val(indexes));
    }
}

impl ColumnTake for TextTake<'_> {
    fn turn(&mut self, indexes: &[u64]) -> usize {
        let mut own = &indexes[..indexes.len().min(TURN_ROWS)];
        while let Some((next, _)) = self.arrays.get(1).filter(|(next, _)| own[own.len() - 1] as usize >= *next) {
            match own.partition_point(|index| (*index as usize) < *next) {
                0 => self.arrays = &self.arrays[1..],
                rows => own = &own[..rows],
            }
        }
        let ((first, texts), before) = (self.arrays[0], self.ends.len / size_of::<i64>() - 1);
        let row_of = |index: &u64| (*index as usize).wrapping_sub(first);
        if let Some(later) = indexes.get(ROWS_AHEAD..ROWS_AHEAD + TURN_ROWS) {
            for [index, _] in later.as_chunks::<2>().0 {
                prefetch_line(texts.value_offsets().as_ptr().wrapping_add(row_of(index)).addr());
            }
        }
        let done = match self.width {
            ..=16 => self.copy_short::<16>(own),
            17..=32 => self.copy_short::<32>(own),
            _ => self.copy_short::<64>(own),
        };
        if done < own.len() {
            self.copy_exactly(&own[done..]);
        }
        if let Some(all) = texts.nulls() {
            let valid = own.iter().rfold(0_u64, |word, index| word << 1 | u64::from(all.is_valid(row_of(index))));
            self.valid.append_n(before - self.valid.len(), true);
            self.valid.append_packed_range(0..own.len(), &valid.to_le_bytes());
        }
        own.len()
    }

    fn finish(mut self: Box<Self>) {
        assert_eq!(self.ends.len, self.chunk.offset_bytes(), "the chunk has all its rows");
        self.chunk.bytes = Some(self.bytes.len);
        if !self.valid.is_empty() {
            self.valid.append_n(self.chunk.rows - self.valid.len(), true);
            self.chunk.nulls = Some(self.valid.finish().into());
        }
        self.ends.finish();
        self.bytes.finish();
    }
}
