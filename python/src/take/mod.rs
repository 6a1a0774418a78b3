//! Takes the rows that a job has kept from the columns of its input, on several threads.
//!
//! Columns are copied round-robin, a few rows per turn. Several streams read memory faster than one, and copying
//! strings hides the memory latency of the numeric columns.

mod bits;
mod fixed;
mod lines;
mod texts;

use crate::arrow::ArrowStream;
use crate::buffers::{ColumnBuffer, OwnedBuffer};
use crate::error::invalid;
use crate::morsels::MorselPlan;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, make_array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::{ArrowError, DataType, Schema};
use bits::{compress_bits, write_positions};
use fixed::{take_indexes, take_values};
use pyo3::prelude::*;
use quipu_run::in_memory::{ResultBuffer, count_kept};
use quipu_spec::error::Code;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use texts::{TextChunk, TextSource, take_texts};

/// The estimated cost of taking one value.
const VALUE_NS: f64 = 2.0;
/// The number of mask bits that are converted to row indexes at a time.
const PART_ROWS: usize = 16 * 1024;
/// The prefetch distance, in output rows.
const ROWS_AHEAD: usize = 64;
const TURN_ROWS: usize = 32;
/// The maximum number of columns that are copied round-robin, because a processor prefetches only a few streams.
const STREAMS_MAX: usize = 6;

thread_local! {
    /// The indexes of a part's rows, which stay in the cache of one core.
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

/// Appends rows of one column to its result.
trait ColumnTake {
    /// Takes roughly the first [`TURN_ROWS`] rows of `indexes`. Returns the number taken, which is at least 1.
    fn turn(&mut self, indexes: &[u64]) -> usize;

    fn finish(self: Box<Self>) {}
}

/// Columns of the same fixed width, whose results are stored consecutively in one buffer.
struct FixedColumns<'a> {
    width: usize,
    columns: Vec<&'a [u8]>,
}

fn take_in_turns(columns: &mut [Box<dyn ColumnTake + '_>], indexes: &[u64]) {
    let groups = columns.len().div_ceil(STREAMS_MAX);
    for group in columns.chunks_mut(columns.len().div_ceil(groups)) {
        let (mut left, mut is_done) = ([indexes; STREAMS_MAX], false);
        while !std::mem::replace(&mut is_done, true) {
            for (column, left) in group.iter_mut().zip(&mut left).filter(|(_, left)| !left.is_empty()) {
                (*left, is_done) = (&left[column.turn(left)..], false);
            }
        }
    }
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

    /// Splits the selection into ranges, each with its number of kept rows. Omits the ranges that keep no row.
    fn morsels(&self, plan: &MorselPlan) -> Vec<(Range<usize>, usize)> {
        let len = if let RowSelection::Mask(mask) = &self.selection { mask.len() } else { self.len };
        let parts = plan.shrinking(len.div_ceil(PART_ROWS), PART_ROWS);
        let ranges = parts.map(|own| own.start * PART_ROWS..len.min(own.end * PART_ROWS));
        let count = |range: &Range<usize>| match &self.selection {
            RowSelection::Mask(mask) => count_kept(&mask.slice(range.start, range.len())),
            RowSelection::Listed(_) => range.len(),
        };
        ranges.map(|range| (range.clone(), count(&range))).filter(|(_, rows)| *rows > 0).collect()
    }

    /// Takes the rows in a range of the selection.
    fn take_range(&self, range: &Range<usize>, mut columns: Vec<Box<dyn ColumnTake + '_>>) {
        match &self.selection {
            _ if columns.is_empty() => {}
            RowSelection::Listed(indexes) => take_in_turns(&mut columns, &indexes[range.clone()]),
            RowSelection::Mask(mask) => {
                let mut indexes = INDEXES.take();
                indexes.resize(PART_ROWS, 0);
                for start in range.clone().step_by(PART_ROWS) {
                    let rows = write_positions(
                        &mask.slice(start, PART_ROWS.min(range.end - start)),
                        start as u64,
                        &mut indexes,
                    );
                    take_in_turns(&mut columns, &indexes[..rows]);
                }
                INDEXES.set(indexes);
            }
        }
        columns.into_iter().for_each(ColumnTake::finish);
    }

    /// Returns a chunk for each morsel, and one buffer for all the chunks.
    fn plan_chunks(
        &self,
        source: &TextSource<'_>,
        morsels: &[(Range<usize>, usize)],
    ) -> (Vec<TextChunk>, ResultBuffer) {
        let chunks = Vec::from_iter(morsels.iter().map(|(range, rows)| {
            let inputs = if let RowSelection::Mask(_) = self.selection { range } else { &(0..usize::MAX) };
            TextChunk::new(*rows, (source.mean_bytes(inputs) * *rows as f64) as usize)
        }));
        let memory = ResultBuffer::new(chunks.iter().map(TextChunk::size).sum());
        (chunks, memory)
    }

    /// Gathers the kept rows. Returns a buffer for each entry of `fixed`, followed by a buffer of row indexes if
    /// `adds_indexes` is set, and the columns of `texts` for each morsel.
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
        let mut spaces = Vec::new();
        for (buffer, (width, _)) in buffers.iter_mut().zip(shapes) {
            spaces.extend(buffer.values_mut::<u8>().chunks_mut(self.len.max(1) * width).map(|space| (space, width)));
        }
        let text_columns = texts.first().map_or(0, RecordBatch::num_columns);
        let plan = MorselPlan::new(self.len, VALUE_NS * (1 + spaces.len() + text_columns) as f64);
        let morsels = self.morsels(&plan);
        let sources = Vec::from_iter((0..text_columns).map(|column| TextSource::new(texts, column)));
        let mut planned = Vec::from_iter(sources.iter().map(|source| self.plan_chunks(source, &morsels)));
        let mut text_spaces =
            Vec::from_iter(planned.iter_mut().map(|(chunks, memory)| (chunks.iter_mut(), memory.values_mut::<u8>())));

        let tasks = morsels.iter().map(|(range, rows)| {
            let own = spaces.iter_mut().filter_map(|(space, width)| space.split_off_mut(..rows * *width));
            let chunks = text_spaces.iter_mut().filter_map(|(chunks, space)| {
                let chunk = chunks.next()?;
                Some((space.split_off_mut(..chunk.size())?, chunk))
            });
            (range, *rows, Vec::from_iter(own), Vec::from_iter(chunks))
        });
        plan.run(py, tasks, |(range, rows, mut spaces, mut chunks)| {
            let mut columns = Vec::from_iter(spaces.pop_if(|_| adds_indexes).map(take_indexes));
            for (values, space) in fixed.iter().flat_map(|own| &own.columns).zip(spaces) {
                columns.push(take_values(values, space.len() / rows, space));
            }
            for (source, (space, chunk)) in sources.iter().zip(&mut chunks) {
                columns.push(take_texts(source, chunk, space));
            }
            self.take_range(range, columns);
            for (source, (_, chunk)) in sources.iter().zip(chunks) {
                chunk.repair(source, |column| self.take_range(range, vec![column]));
            }
            true
        })?;

        let mut batches = vec![Vec::new(); morsels.len()];
        for (chunks, memory) in planned {
            let mut memory = memory.finish();
            for (batch, chunk) in batches.iter_mut().zip(chunks) {
                #[allow(unsafe_code, reason = "the strings are not validated again")]
                // SAFETY: the chunks got consecutive parts of this memory.
                batch.push(unsafe { chunk.into_array(&mut memory) });
            }
        }
        Ok((buffers, batches))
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
            // SAFETY: the values are copied from a valid array, and the data buffers that views refer to are unchanged.
            let data = unsafe { builder.build_unchecked() };
            make_array(data)
        });
        let batch = RecordBatch::try_new(Arc::clone(&types), arrays.collect());
        Ok(Some(ArrowStream { batches: vec![batch.map_err(unreadable)?], types }))
    }
}
