//! Takes the rows that a job has kept from the columns of its input, on several threads.

use crate::arrow::ArrowStream;
use crate::buffers::{ColumnBuffer, OwnedBuffer};
use crate::error::invalid;
use crate::morsels::MorselPlan;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, LargeStringArray, RecordBatch, make_array};
use arrow_buffer::{BooleanBuffer, NullBuffer, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Schema};
use bytemuck::{Pod, cast_slice, cast_slice_mut};
use multiversion::multiversion;
use pyo3::prelude::*;
use quipu_kernel::prefetch::{LINE_BYTES, prefetch_line};
use quipu_run::in_memory::ResultBuffer;
use quipu_spec::error::Code;
use std::cell::Cell;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

/// The estimated cost of taking one value.
const VALUE_NS: f64 = 2.0;
/// The number of output rows per morsel. Each morsel produces one chunk of a string column.
const MORSEL_ROWS: usize = 32 * 1024;
/// The maximum input rows per morsel, so that a sparse mask is also divided among threads.
const MORSEL_SPAN_MAX: usize = 128 * 1024;
/// A mask is cut at multiples of this many rows.
const CUT_ROWS: usize = 4096;
/// Strings up to this length are copied with the bytes after them, so that no branch depends on their length.
const SHORT_BYTES: usize = 16;
/// The same for a column of longer strings.
const MEDIUM_BYTES: usize = 48;
/// The prefetch distance, in output rows.
const ROWS_AHEAD: usize = 64;
/// A morsel's column is gathered in this many parts, which take turns of `TURN_ROWS` rows.
const STREAMS: usize = 4;
const TURN_ROWS: usize = 16;

thread_local! {
    /// The indexes of a morsel's rows, which stay in the cache of one core.
    static INDEXES: Cell<Vec<u64>> = const { Cell::new(Vec::new()) };
}

enum RowSelection {
    Mask(BooleanBuffer),
    /// Row indexes, in any order.
    Listed(Vec<u64>),
}

/// The input row of each row of a result.
#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct KeptRows {
    selection: RowSelection,
    len: usize,
}

/// Consecutive output rows that come from one batch of the input.
struct RowRun<'a> {
    batch: &'a RecordBatch,
    /// The index of the batch's first row in the table.
    first: u64,
    indexes: &'a [u64],
}

impl RowRun<'_> {
    fn offsets(&self) -> impl Iterator<Item = usize> {
        let first = self.first;
        self.indexes.iter().map(move |index| index.wrapping_sub(first) as usize)
    }
}

/// Columns of values of one width, whose kept rows are stored one after another.
struct FixedColumns<'a> {
    width: usize,
    columns: Vec<&'a [u8]>,
}

/// Copies the values at `indexes` to `out`, whose length gives their width.
fn gather(values: &[u8], indexes: &[u64], out: &mut [u8]) {
    match out.len() / indexes.len() {
        1 => gather_as::<u8>(values, indexes, out),
        2 => gather_as::<u16>(cast_slice(values), indexes, out),
        4 => gather_as::<u32>(cast_slice(values), indexes, out),
        8 => gather_words::<1>(cast_slice(values), indexes, out),
        _ => gather_words::<2>(cast_slice(values), indexes, out),
    }
}

/// Like [`gather_as`], for values of `N` words, whose speed is that of the memory.
#[inline(never)]
fn gather_words<const N: usize>(words: &[u64], indexes: &[u64], out: &mut [u8]) {
    let values = words.as_chunks::<N>().0;
    let value = |index: &u64| values[*index as usize];
    let (out, mut stores) = (cast_slice_mut::<u8, u64>(out).as_chunks_mut::<N>().0, UncachedStores::default());
    // Memory is read faster in several streams than in one. They take turns at writing whole cache lines.
    let first = out.as_ptr().align_offset(LINE_BYTES).min(out.len());
    let turns = (out.len() - first).saturating_sub(ROWS_AHEAD) / (STREAMS * TURN_ROWS);
    let (head, rest) = out.split_at_mut(first);
    let (mut most, tail) = rest.split_at_mut(STREAMS * turns * TURN_ROWS);
    let mut streams = [(); STREAMS].map(|()| {
        most.split_off_mut(..turns * TURN_ROWS).unwrap_or_default().as_chunks_mut::<TURN_ROWS>().0.iter_mut()
    });
    for turn in 0..turns {
        for (stream, cells) in streams.iter_mut().enumerate() {
            let own = &indexes[first + (stream * turns + turn) * TURN_ROWS..][..ROWS_AHEAD + TURN_ROWS];
            let Some(cells) = cells.next() else { continue };
            for (row, cell) in cells.iter_mut().enumerate() {
                if N > 1 || row % 2 == 0 {
                    prefetch_line(values.as_ptr().wrapping_add(own[ROWS_AHEAD + row] as usize).addr());
                }
                stores.write(cell, value(&own[row]));
            }
        }
    }
    head.iter_mut().zip(indexes).for_each(|(cell, index)| *cell = value(index));
    tail.iter_mut().rev().zip(indexes.iter().rev()).for_each(|(cell, index)| *cell = value(index));
}

#[inline(never)]
fn gather_as<T: Pod>(values: &[T], indexes: &[u64], out: &mut [u8]) {
    cast_slice_mut::<_, T>(out).iter_mut().zip(indexes).for_each(|(cell, row)| *cell = values[*row as usize]);
}

fn unreadable(error: ArrowError) -> PyErr {
    invalid(Code::UnreadableColumn, error)
}

impl KeptRows {
    pub(crate) fn from_mask(mask: BooleanBuffer, len: usize) -> Self {
        Self { selection: RowSelection::Mask(mask), len }
    }

    /// Reads the row numbers in the last column of a result.
    pub(crate) fn from_result(batches: &[RecordBatch]) -> Self {
        let mut indexes = Vec::with_capacity(batches.iter().map(RecordBatch::num_rows).sum());
        for column in batches.iter().filter_map(|batch| batch.columns().last()) {
            let numbers = column.as_primitive::<Int64Type>().values();
            indexes.extend(numbers.iter().map(|number| number.cast_unsigned().wrapping_sub(1)));
        }
        Self { len: indexes.len(), selection: RowSelection::Listed(indexes) }
    }

    /// Returns parts of the selection, each with its number of output rows.
    fn morsels(&self) -> Vec<(Range<usize>, usize)> {
        let RowSelection::Mask(mask) = &self.selection else {
            let parts = (0..self.len).step_by(MORSEL_ROWS).map(|start| start..self.len.min(start + MORSEL_ROWS));
            return parts.map(|part| (part.clone(), part.len())).collect();
        };
        // Morsels shrink towards the end, so that the threads finish together.
        let span_max = |start: usize| ((mask.len() - start) / 3).clamp(4 * CUT_ROWS, MORSEL_SPAN_MAX);
        let mut morsels = Vec::<(Range<usize>, usize)>::new();
        for start in (0..mask.len()).step_by(CUT_ROWS) {
            let end = mask.len().min(start + CUT_ROWS);
            let count = mask.inner().count_set_bits_offset(mask.offset() + start, end - start);
            match morsels.last_mut() {
                _ if count == 0 => {}
                Some((part, rows)) if *rows < MORSEL_ROWS && end - part.start <= span_max(part.start) => {
                    (part.end, *rows) = (end, *rows + count);
                }
                _ => morsels.push((start..end, count)),
            }
        }
        morsels
    }

    fn write_indexes(&self, part: Range<usize>, out: &mut [u64]) {
        match &self.selection {
            RowSelection::Mask(mask) => write_positions(&mask.slice(part.start, part.len()), part.start as u64, out),
            RowSelection::Listed(indexes) => out.copy_from_slice(&indexes[part]),
        }
    }

    /// Returns the kept rows of each of `fixed`, then with `adds_indexes` their indexes, and the kept rows of `texts`.
    fn gather(
        &self,
        py: Python<'_>,
        fixed: &[FixedColumns<'_>],
        texts: &[RecordBatch],
        adds_indexes: bool,
    ) -> PyResult<(Vec<ResultBuffer>, Vec<Vec<ArrayRef>>)> {
        let shapes =
            fixed.iter().map(|own| (own.width, own.columns.len())).chain(adds_indexes.then_some((size_of::<u64>(), 1)));
        let mut buffers =
            Vec::from_iter(shapes.clone().map(|(width, count)| ResultBuffer::new(self.len * width * count)));
        let morsels = self.morsels();
        let mut chunks = vec![Vec::new(); morsels.len()];

        let mut spaces = Vec::new();
        for (buffer, (width, _)) in buffers.iter_mut().zip(shapes) {
            spaces.extend(buffer.values_mut::<u8>().chunks_mut(self.len.max(1) * width).map(|space| (space, width)));
        }
        let text_columns = texts.first().map_or(0, RecordBatch::num_columns);
        let plan = MorselPlan::new(self.len, VALUE_NS * (1 + spaces.len() + text_columns) as f64);
        let tasks = morsels.into_iter().zip(&mut chunks).map(|((part, rows), chunk)| {
            let own = spaces.iter_mut().filter_map(|(space, width)| space.split_off_mut(..rows * *width));
            (part, rows, Vec::from_iter(own), chunk)
        });
        plan.run(py, tasks, |(part, rows, mut spaces, chunk)| {
            let mut buffer = INDEXES.take();
            buffer.resize(buffer.len().max(rows), 0);
            let indexes = &mut buffer[..rows];
            self.write_indexes(part, indexes);
            if adds_indexes && let Some(space) = spaces.pop() {
                write_uncached(cast_slice_mut(space), indexes.iter().copied());
            }
            for (values, space) in fixed.iter().flat_map(|own| &own.columns).zip(spaces) {
                gather(values, indexes, space);
            }
            let runs = runs_of(texts, indexes);
            chunk.extend((0..text_columns).map(|column| take_texts(&runs, column, indexes.len())));
            INDEXES.set(buffer);
            true
        })?;
        Ok((buffers, chunks))
    }

    fn take_bits(&self, bits: &BooleanBuffer) -> BooleanBuffer {
        match &self.selection {
            RowSelection::Mask(mask) => compress_bits(bits, mask, self.len),
            RowSelection::Listed(rows) => BooleanBuffer::collect_bool(self.len, |row| bits.value(rows[row] as usize)),
        }
    }
}

#[pymethods]
impl KeptRows {
    fn __len__(&self) -> usize {
        self.len
    }

    /// Whether the rows are in input order.
    #[getter]
    fn ascend(&self) -> bool {
        if let RowSelection::Listed(indexes) = &self.selection { indexes.is_sorted() } else { true }
    }

    /// Returns for each input row whether it is kept, unless the rows are sorted or limited.
    fn mask(&self) -> PyResult<Option<ArrowStream>> {
        let RowSelection::Mask(mask) = &self.selection else { return Ok(None) };
        ArrowStream::from_chunks(&DataType::Boolean, vec![Arc::new(BooleanArray::from(mask.clone()))]).map(Some)
    }

    /// Takes the rows of blocks of columns, and of a table of large strings, which may have several batches if the rows
    /// ascend. Returns a buffer for each block, a last one with the indexes of the rows, and the strings.
    fn take(
        &self,
        py: Python<'_>,
        blocks: Vec<Vec<Bound<'_, PyAny>>>,
        texts: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<(Vec<OwnedBuffer>, ArrowStream)> {
        let none = || Ok(ArrowStream { types: Arc::new(Schema::empty()), batches: Vec::new() });
        let ArrowStream { types, batches } = texts.map_or_else(none, ArrowStream::read)?;
        let borrowed = blocks.iter().map(|columns| columns.iter().map(ColumnBuffer::new).collect());
        let blocks = borrowed.collect::<PyResult<Vec<Vec<_>>>>()?;
        let fixed = Vec::from_iter(blocks.iter().map(|columns| FixedColumns {
            width: columns.first().map_or(1, ColumnBuffer::width),
            columns: columns.iter().map(ColumnBuffer::bytes).collect(),
        }));
        let (buffers, mut chunks) = self.gather(py, &fixed, &batches, true)?;
        chunks.retain(|chunk| !chunk.is_empty());
        let batches = chunks.into_iter().map(|chunk| RecordBatch::try_new(Arc::clone(&types), chunk));
        let batches = batches.collect::<Result<_, _>>().map_err(unreadable)?;
        Ok((buffers.into_iter().map(OwnedBuffer::new).collect(), ArrowStream { types, batches }))
    }

    /// Takes the rows of a table. Returns `None` unless it is one batch of booleans, string views and values of up to
    /// 16 bytes.
    fn take_batch(&self, table: &Bound<'_, PyAny>) -> PyResult<Option<ArrowStream>> {
        let ArrowStream { types, batches } = ArrowStream::read(table)?;
        let [batch] = &batches[..] else { return Ok(None) };
        let (columns, mut fixed) = (Vec::from_iter(batch.columns().iter().map(Array::to_data)), Vec::new());
        for data in &columns {
            let width = match (data.data_type(), data.data_type().primitive_width()) {
                (DataType::Boolean, _) => continue,
                (DataType::Utf8View, _) => size_of::<u128>(),
                (_, Some(width @ ..=16)) => width,
                _ => return Ok(None),
            };
            fixed.push(FixedColumns {
                width,
                columns: vec![&data.buffers()[0][data.offset() * width..][..data.len() * width]],
            });
        }
        let mut taken = self.gather(table.py(), &fixed, &[], false)?.0.into_iter();
        let arrays = columns.into_iter().zip(batch.columns()).map(|(data, array)| {
            let nulls = array.nulls().map(|valid| NullBuffer::new(self.take_bits(valid.inner())));
            if let Some(flags) = array.as_boolean_opt() {
                return Arc::new(BooleanArray::new(self.take_bits(flags.values()), nulls)) as ArrayRef;
            }
            let mut buffers = data.buffers().to_vec();
            buffers[0] = taken.next().expect("each column of fixed width has a buffer").finish();
            let builder = data.into_builder().offset(0).len(self.len).buffers(buffers).nulls(nulls);
            #[allow(unsafe_code, reason = "validating views would take longer than copying them")]
            // SAFETY: the values are those of a valid array, whose other buffers they keep.
            let data = unsafe { builder.build_unchecked() };
            make_array(data)
        });
        let batch = RecordBatch::try_new(Arc::clone(&types), arrays.collect());
        Ok(Some(ArrowStream { batches: vec![batch.map_err(unreadable)?], types }))
    }
}

/// Makes non-temporal stores, which do not load the old contents from memory first. Dropping it completes them.
#[derive(Default)]
struct UncachedStores<'a>(PhantomData<&'a mut u64>);

#[allow(unsafe_code, reason = "non-temporal stores have no safe interface")]
impl<'a> UncachedStores<'a> {
    #[inline(always)]
    fn write<const N: usize>(&mut self, cells: &'a mut [u64; N], words: [u64; N]) {
        #[cfg(not(target_arch = "x86_64"))]
        cells.copy_from_slice(&words);
        #[cfg(target_arch = "x86_64")]
        for (cell, word) in cells.iter_mut().zip(words) {
            // SAFETY: the cell is borrowed exclusively until the fence, which also runs on a panic.
            unsafe { std::arch::x86_64::_mm_stream_si64(std::ptr::from_mut(cell).cast(), word.cast_signed()) }
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "non-temporal stores have no safe interface")]
impl Drop for UncachedStores<'_> {
    fn drop(&mut self) {
        // SAFETY: every x86-64 processor has SSE.
        unsafe { std::arch::x86_64::_mm_sfence() }
    }
}

#[inline(always)]
fn write_uncached(out: &mut [u64], values: impl Iterator<Item = u64>) {
    let mut stores = UncachedStores::default();
    for (cell, value) in out.iter_mut().zip(values) {
        stores.write(std::array::from_mut(cell), [value]);
    }
}

/// Returns the `len` bits at which `mask` is set.
fn compress_bits(bits: &BooleanBuffer, mask: &BooleanBuffer, len: usize) -> BooleanBuffer {
    #[inline(always)]
    fn with(
        compress: impl Fn(u64, u64) -> u64,
        bits: &BooleanBuffer,
        mask: &BooleanBuffer,
        len: usize,
    ) -> BooleanBuffer {
        let (mut words, mut at) = (vec![0_u64; len / 64 + 2], 0);
        for (word, kept) in bits.bit_chunks().iter_padded().zip(mask.bit_chunks().iter_padded()) {
            let shifted = u128::from(compress(word, kept)) << (at % 64);
            words[at / 64] |= shifted as u64;
            words[at / 64 + 1] = (shifted >> 64) as u64;
            at += kept.count_ones() as usize;
        }
        BooleanBuffer::new(words.into(), 0, len)
    }
    #[cfg(target_arch = "x86_64")]
    #[allow(unsafe_code, reason = "Arrow uses this instruction only if the build targets it")]
    if is_x86_feature_detected!("bmi2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "bmi2,popcnt")]
        fn with_pext(bits: &BooleanBuffer, mask: &BooleanBuffer, len: usize) -> BooleanBuffer {
            with(|word, kept| std::arch::x86_64::_pext_u64(word, kept), bits, mask, len)
        }
        // SAFETY: the processor has both features.
        return unsafe { with_pext(bits, mask, len) };
    }
    with(arrow_buffer::bit_util::compress, bits, mask, len)
}

/// Writes the positions of the set bits, counted from `first`.
#[multiversion(targets("x86_64+avx2+bmi1+popcnt"))]
fn write_positions(mask: &BooleanBuffer, mut first: u64, out: &mut [u64]) {
    /// For each byte, the positions of its set bits.
    static POSITIONS: [[u8; 8]; 256] = {
        let (mut table, mut byte) = ([[0; 8]; 256], 1_usize);
        while byte < 256 {
            let higher = u64::from_le_bytes(table[byte & (byte - 1)]);
            table[byte] = (higher << 8 | byte.trailing_zeros() as u64).to_le_bytes();
            byte += 1;
        }
        table
    };
    let mut at = 0_usize;
    for mut word in mask.bit_chunks().iter_padded() {
        if word.count_ones() > 4 && out.len() - at >= 64 {
            // Eight values are written for each byte, so that no branch depends on its bits.
            for (byte, base) in word.to_le_bytes().into_iter().zip([0, 8, 16, 24, 32, 40, 48, 56]) {
                let positions = POSITIONS[usize::from(byte)];
                for (cell, position) in out[at..][..8].iter_mut().zip(positions) {
                    *cell = first.wrapping_add(base).wrapping_add(position.into());
                }
                at = at.wrapping_add(byte.count_ones() as usize);
            }
        } else {
            while word != 0 {
                out[at] = first + u64::from(word.trailing_zeros());
                (word, at) = (word & (word - 1), at + 1);
            }
        }
        first += 64;
    }
}

/// Splits `indexes` by batch. They must ascend if there are several batches.
fn runs_of<'a>(batches: &'a [RecordBatch], mut indexes: &'a [u64]) -> Vec<RowRun<'a>> {
    let (mut runs, mut first) = (Vec::new(), 0);
    for batch in batches {
        let end = first + batch.num_rows() as u64;
        if indexes.first().is_some_and(|index| *index < end) {
            let (own, rest) = indexes.split_at(indexes.partition_point(|index| *index < end));
            runs.push(RowRun { batch, first, indexes: own });
            indexes = rest;
        }
        first = end;
    }
    runs
}

/// Takes the `len` strings of `runs`.
fn take_texts(runs: &[RowRun<'_>], column: usize, len: usize) -> ArrayRef {
    let sources = || runs.iter().map(|run| (run, run.batch.column(column).as_string::<i64>()));
    let (mut offsets, mut nulls) = (ResultBuffer::new((len + 1) * size_of::<i64>()), NullBufferBuilder::new(len));
    assert_eq!(runs.iter().map(|run| run.indexes.len()).sum::<usize>(), len, "the table has all kept rows");
    let mut estimate = SHORT_BYTES;
    for (run, texts) in sources() {
        let bytes = texts.value_offsets()[texts.len()] - texts.value_offsets()[0];
        estimate += (bytes as f64 / texts.len() as f64 * run.indexes.len() as f64) as usize;
        match texts.nulls() {
            Some(all) => {
                let is_valid = |row: usize| all.is_valid((run.indexes[row] - run.first) as usize);
                nulls.append_buffer(&NullBuffer::new(BooleanBuffer::collect_bool(run.indexes.len(), is_valid)));
            }
            None => nulls.append_n_non_nulls(run.indexes.len()),
        }
    }
    let ends = offsets.values_mut::<i64>();
    ends[0] = 0;
    let copy_texts =
        if estimate <= len * SHORT_BYTES * 3 / 4 { copy_texts::<SHORT_BYTES> } else { copy_texts::<MEDIUM_BYTES> };
    let mut copy = |capacity: usize| {
        let (mut bytes, mut done) = (ResultBuffer::new(capacity), 0);
        for (run, texts) in sources() {
            copy_texts(run, texts, &mut ends[done..], bytes.values_mut::<u8>());
            done += run.indexes.len();
        }
        let needed = ends[len] as usize;
        if needed <= capacity { Ok(bytes.finish().slice_with_length(0, needed)) } else { Err(needed) }
    };
    let bytes = copy(estimate + estimate / 16).or_else(copy).expect("the second buffer has the exact size");
    #[allow(unsafe_code, reason = "validating the strings again would take as long as copying them")]
    // SAFETY: the offsets ascend from 0 to the length of `bytes`, and delimit whole strings of valid arrays.
    let taken = unsafe {
        let offsets = OffsetBuffer::new_unchecked(offsets.finish().into());
        LargeStringArray::new_unchecked(offsets, bytes, nulls.finish())
    };
    Arc::new(taken)
}

/// Writes the strings' end offsets to `ends`, starting from `ends[0]`, and copies each string that fits into `out`.
#[inline(never)]
fn copy_texts<const N: usize>(run: &RowRun<'_>, texts: &LargeStringArray, ends: &mut [i64], out: &mut [u8]) {
    let (source, offsets, mut at) = (texts.value_data(), texts.value_offsets(), ends[0] as usize);
    let (starts, stops) = (&offsets[..offsets.len() - 1], &offsets[1..]);
    // Below these offsets, `N` more bytes follow.
    let (source_limit, out_limit) = (source.len().saturating_sub(N), out.len().saturating_sub(N));
    let end = move |row: usize| {
        let (start, len) = (starts[row] as usize, stops[row].wrapping_sub(starts[row]) as usize);
        if len <= N && start < source_limit && at < out_limit {
            #[allow(unsafe_code, reason = "the compiler would repeat the checks for each string")]
            // SAFETY: both offsets are below their limits, and `out` is borrowed exclusively.
            unsafe {
                out.as_mut_ptr().add(at).copy_from_nonoverlapping(source.as_ptr().add(start), N);
            }
        } else {
            copy_exactly(&source[start..][..len], out, at);
        }
        at = at.wrapping_add(len);
        at as u64
    };
    write_uncached(cast_slice_mut(&mut ends[1..]), run.offsets().map(end));
}

/// Copies a string to an offset, if it fits. If this were inlined, the compiler would merge it with the copy of fixed
/// length.
#[cold]
#[inline(never)]
fn copy_exactly(text: &[u8], out: &mut [u8], at: usize) {
    if let Some(space) = out.get_mut(at..at + text.len()) {
        space.copy_from_slice(text);
    }
}
