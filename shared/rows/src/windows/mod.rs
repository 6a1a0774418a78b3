//! Computes window functions in bounded memory. Arguments and results are passed between stages as keyed chunks, which
//! are stored in runs.
//!
//! ```text
//!  a shard's arguments --partition--> a chunk per partition --PartitionScan--> a chunk per span of rows --values_of--> lookup
//! ```
//! A chunk consists of Arrow IPC record batches without their schema, so chunks can be concatenated. If one process
//! runs all stages, it passes [`HeldArguments`] and [`HeldValues`] instead of chunks, for as long as they fit in memory.

mod aggregate;
mod arguments;
mod coded;
mod gather;
mod groups;
mod held;
mod kernels;
mod known;
mod numbered;
mod order;
mod scan;
mod shift;
mod state;
#[cfg(test)]
mod tests;

pub use arguments::{ShardArguments, partition};
pub use held::{HeldArguments, HeldValues};
pub use scan::{ChunkSink, PartitionScan, ScanInput};

use crate::encode::decode_messages;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_ipc::writer::StreamWriter;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, Schema, SortOptions};
use bytes::Bytes;
use numbered::{NumberedRows, window_values};
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{canonical_floats, numeric_keys};
use quipu_calc::reduce::ReduceError;
use quipu_calc::render::coded::{decoded, is_coded};
use quipu_calc::windows::{PARTITIONS, WindowScan};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The chunk key under which a shard stores the rows whose window function arguments failed. It sorts after the keys of
/// all partitions.
pub const FAILURES_KEY: u64 = 1 << 32;
/// The number of rows in one chunk of window function results, if the groups are spread evenly over the partitions. A
/// shard always reads whole chunks.
const CHUNK_ROWS: u64 = 1024;

/// Pairs of a chunk key and the chunk's bytes, in the order in which a run stores them.
pub type KeyedChunks = Vec<(u64, Vec<u8>)>;

/// An error in computing window functions.
#[derive(Debug, thiserror::Error)]
pub enum WindowError {
    /// A sum overflowed its type. Holds the text of the window function call and the row number.
    #[error("row {1}: {0:.80} overflows; write float(..) around its argument")]
    Overflow(String, i64),
    /// The aggregate of an `over` call failed for a group. Holds the call's text and the cause.
    #[error("{0:.80}: {1}")]
    Aggregate(String, ReduceError),
    /// The window functions' arguments cannot be decoded, or are too large.
    #[error("read the arguments of window functions: {0}")]
    Arguments(#[from] ArrowError),
    /// A stored list of failed rows cannot be decoded.
    #[error("read the failed rows of window functions: {0}")]
    Failures(#[from] postcard::Error),
}

impl WindowError {
    /// Returns the error code with which the job fails if the row values caused this error, and `None` for a decoding
    /// error.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Overflow(..) => Some(Code::IntOverflow),
            Self::Aggregate(_, error) => Some(error.code()),
            Self::Arguments(_) | Self::Failures(_) => None,
        }
    }
}

impl From<WindowError> for std::io::Error {
    fn from(error: WindowError) -> Self {
        Self::other(error)
    }
}

struct ChunkCodec {
    writer: StreamWriter<Vec<u8>>,
    header: Vec<u8>,
}

impl ChunkCodec {
    fn new(types: &Schema) -> Result<Self, ArrowError> {
        let mut writer = StreamWriter::try_new(Vec::new(), types)?;
        Ok(Self { header: std::mem::take(writer.get_mut()), writer })
    }

    fn encode(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
        self.writer.write(batch).map(|()| std::mem::take(self.writer.get_mut()))
    }
}

/// Returns arguments with plain strings in place of the dictionaries that their shard has kept.
fn decoded_batch(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    if !batch.columns().iter().any(|column| is_coded(column)) {
        return Ok(batch.clone());
    }
    let columns = batch.columns().iter().map(decoded).collect::<Result<Vec<_>, _>>()?;
    let types = batch.schema_ref().fields().iter().zip(&columns);
    let fields =
        Vec::from_iter(types.map(|(field, own)| field.as_ref().clone().with_data_type(own.data_type().clone())));
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
}

/// Returns a column of a scan's arguments in an encoding whose bytes are equal for equal values.
fn key_column(scan: &WindowScan, batch: &RecordBatch, index: usize) -> ArrayRef {
    let column = batch.column(index);
    match column.as_string_opt::<i32>() {
        Some(decimals) if scan.decimal_texts.contains(&index) => numeric_keys(decimals),
        _ => canonical_floats(column),
    }
}

/// Encodes each row's `keys` columns as bytes that compare in the rows' sort order. Each key is
/// `(column index, is descending)`. Nulls come last.
fn key_rows(scan: &WindowScan, batch: &RecordBatch, keys: &[(usize, bool)]) -> Result<Rows, ArrowError> {
    encoded_rows(&Vec::from_iter(keys.iter().map(|(index, descending)| (key_column(scan, batch, *index), *descending))))
}

/// Like [`key_rows`], for results of [`key_column`].
fn encoded_rows(keys: &[(ArrayRef, bool)]) -> Result<Rows, ArrowError> {
    let columns = keys.iter().map(|(column, _)| decoded(column)).collect::<Result<Vec<_>, _>>()?;
    let field = |(column, (_, descending)): (&ArrayRef, &(ArrayRef, bool))| {
        SortField::new_with_options(
            column.data_type().clone(),
            SortOptions { descending: *descending, nulls_first: false },
        )
    };
    RowConverter::new(columns.iter().zip(keys).map(field).collect())?.convert_columns(&columns)
}

/// Encodes each row's group keys as bytes that are equal within a group.
fn group_keys(scan: &WindowScan, batch: &RecordBatch) -> Result<Rows, ArrowError> {
    key_rows(scan, batch, &Vec::from_iter(scan.keys.clone().map(|index| (index, false))))
}

/// Returns each partition of a scan with group keys, and the rows of `batch` that belong to it.
fn partition_members(scan: &WindowScan, batch: &RecordBatch) -> Result<Vec<(u64, UInt32Array)>, ArrowError> {
    let (mut members, block) = (vec![Vec::new(); PARTITIONS as usize], BLOCK_ROWS as usize);
    for first in (0..batch.num_rows()).step_by(block) {
        let keys = group_keys(scan, &batch.slice(first, block.min(batch.num_rows() - first)))?;
        for (key, row) in keys.iter().zip(first as u32..) {
            members[(xxh3_64(key.data()) % PARTITIONS) as usize].push(row);
        }
    }
    members.iter_mut().for_each(Vec::shrink_to_fit);
    Ok(scan.partitions.clone().zip(members.into_iter().map(UInt32Array::from)).collect())
}

/// Returns the span length: the number of consecutive input rows whose window function results are stored under one
/// chunk key.
fn span_rows(scan: &WindowScan) -> u64 {
    BLOCK_ROWS.max(CHUNK_ROWS * (scan.partitions.end - scan.partitions.start))
}

/// Returns the range of chunk keys that hold the scan's results for the input `rows`.
pub fn value_keys(scan: &WindowScan, rows: &Range<u64>) -> Range<u64> {
    rows.start / span_rows(scan)..rows.end.div_ceil(span_rows(scan))
}

/// Decodes the lists of failed rows that consecutive shards stored under [`FAILURES_KEY`], and concatenates them.
///
/// # Errors
/// If a chunk is not an encoded list of failed rows.
pub fn failures_of(chunks: &[Bytes]) -> Result<Arc<[RowError]>, WindowError> {
    let mut failures = Vec::new();
    for chunk in chunks.iter().filter(|chunk| !chunk.is_empty()) {
        failures.append(&mut postcard::from_bytes(chunk)?);
    }
    Ok(failures.into())
}

/// Builds the lookup table through which a shard reads a scan's results. `chunks` are the chunks for the shard's
/// [`value_keys`], in any order.
///
/// # Errors
/// If a chunk does not belong to the scan.
pub fn values_of(
    scan: &WindowScan,
    chunks: &[Bytes],
    failures: &Arc<[RowError]>,
) -> Result<Arc<LoadedLookup>, WindowError> {
    values_within(scan, &(0..u64::MAX), (chunks, &[]), failures)
}

/// Like [`values_of`] for the input `rows`, if the values of some partitions are `held` in memory.
///
/// # Errors
/// As [`values_of`].
pub fn values_within(
    scan: &WindowScan,
    rows: &Range<u64>,
    (chunks, held): (&[Bytes], &[Arc<HeldValues>]),
    failures: &Arc<[RowError]>,
) -> Result<Arc<LoadedLookup>, WindowError> {
    let (_, batches) = decode_messages(&[&[ChunkCodec::new(&scan.types)?.header.into()], chunks].concat())?;
    let decoded = batches.chunks(1).map(NumberedRows::new).collect::<Result<Vec<_>, _>>()?;
    let held = held.iter().flat_map(|values| values.within(value_keys(scan, rows)));
    let values = window_values(&scan.types, &Vec::from_iter(decoded.iter().flatten().chain(held)), rows);
    Ok(Arc::new(LoadedLookup::from_window_values(scan.lookup.clone(), values).with_failures(Arc::clone(failures))))
}

/// Like [`values_of`], given the values of each call for all of the input `rows`.
///
/// # Errors
/// If `calls` do not have the scan's types.
pub fn values_of_calls(
    scan: &WindowScan,
    rows: &Range<u64>,
    mut calls: Vec<ArrayRef>,
) -> Result<Arc<LoadedLookup>, WindowError> {
    calls.insert(0, Arc::new(Int64Array::from_iter_values(rows.clone().map(|row| row.cast_signed() + 1))));
    let all = NumberedRows::new(&[RecordBatch::try_new(Arc::clone(&scan.types), calls)?])?;
    let values = window_values(&scan.types, &Vec::from_iter(&all), rows);
    Ok(Arc::new(LoadedLookup::from_window_values(scan.lookup.clone(), values)))
}
