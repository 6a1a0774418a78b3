//! Computes window functions in bounded memory, from and into the chunks of runs.
//!
//! ```text
//!  a shard's arguments --partition--> a chunk per partition --PartitionScan--> a chunk per span of rows --values_of--> lookup
//! ```
//! A chunk consists of Arrow IPC record batches without their schema, so chunks can be concatenated.

mod state;
#[cfg(test)]
mod tests;

use crate::encode::{canonical_floats, decode_arrow};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array};
use arrow_ipc::writer::StreamWriter;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, Schema};
use arrow_select::concat::concat_batches;
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use foldhash::quality::RandomState;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::ProgramOutput;
use quipu_calc::windows::{WindowPass, WindowScan};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use state::CallState;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The key of the chunk that lists the failed rows of a shard of arguments. It follows those of the partitions.
pub const FAILURES_KEY: u64 = 1 << 32;
/// The rows in a chunk of values, if groups are spread evenly. A shard reads whole chunks.
const CHUNK_ROWS: u64 = 1024;
/// The memory of a group in the hash table, beside its key.
const GROUP_BYTES: usize = 64;

/// Chunks with their keys, in the order in which a run stores them.
pub type KeyedChunks = Vec<(u64, Vec<u8>)>;

/// Why window functions have no values.
#[derive(Debug, thiserror::Error)]
pub enum WindowError {
    /// The sum of this call does not fit its type at this row number.
    #[error("row {1}: {0:.80} overflows; write float(..) around its argument")]
    Overflow(String, i64),
    /// The arguments cannot be decoded, or are too large.
    #[error("read the arguments of window functions: {0}")]
    Arguments(#[from] ArrowError),
    /// A list of failed rows is damaged.
    #[error("read the failed rows of window functions: {0}")]
    Failures(#[from] postcard::Error),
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

/// Returns bytes that are equal for the rows of one group, or `None` if the scan has no keys.
fn group_keys(scan: &WindowScan, batch: &RecordBatch) -> Result<Option<Rows>, ArrowError> {
    let keys: Vec<ArrayRef> = batch.columns()[1 + scan.calls.len()..].iter().map(canonical_floats).collect();
    let fields = keys.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    (!keys.is_empty()).then(|| RowConverter::new(fields)?.convert_columns(&keys)).transpose()
}

/// Cuts the output of a shard of [`WindowPass::arguments`] into chunks, whose keys are their partitions.
///
/// # Errors
/// The output is not that of the pass.
pub fn partition(pass: &WindowPass, output: &ProgramOutput) -> Result<KeyedChunks, WindowError> {
    let (types, batches) = decode_arrow([pass.arguments.header(), &output.bytes].concat())?;
    let (mut all, mut chunks) = (concat_batches(&types, &batches)?, Vec::new());
    drop(batches);
    if let Some(is_readable) = all.column(0).nulls() {
        all = filter_record_batch(&all, &BooleanArray::from(is_readable.inner().clone()))?;
    }
    for scan in pass.scans.iter().filter(|_| all.num_rows() > 0) {
        let batch = all.project(&scan.columns)?;
        let mut codec = ChunkCodec::new(batch.schema_ref())?;
        let Some(keys) = group_keys(scan, &batch)? else {
            chunks.push((scan.partitions.start, codec.encode(&batch)?));
            continue;
        };
        let count = scan.partitions.end - scan.partitions.start;
        let mut members = vec![Vec::new(); count as usize];
        keys.iter().zip(0..).for_each(|(key, row)| members[(xxh3_64(key.data()) % count) as usize].push(row));
        for (partition, rows) in scan.partitions.clone().zip(members).filter(|(_, rows)| !rows.is_empty()) {
            chunks.push((partition, codec.encode(&take_record_batch(&batch, &UInt32Array::from(rows))?)?));
        }
    }
    if !output.errors.is_empty() {
        chunks.push((FAILURES_KEY, postcard::to_stdvec(&output.errors)?));
    }
    Ok(chunks)
}

/// The input rows whose values share a key.
fn span_rows(scan: &WindowScan) -> u64 {
    BLOCK_ROWS.max(CHUNK_ROWS * (scan.partitions.end - scan.partitions.start))
}

/// Returns the keys of the chunks that have the values of these rows.
pub fn value_keys(scan: &WindowScan, rows: &Range<u64>) -> Range<u64> {
    rows.start / span_rows(scan)..rows.end.div_ceil(span_rows(scan))
}

/// Computes the values of one partition.
pub struct PartitionScan<'a> {
    scan: &'a WindowScan,
    arguments: ChunkCodec,
    values: ChunkCodec,
    groups: HashMap<Box<[u8]>, usize, RandomState>,
    group_bytes: usize,
    calls: Vec<CallState<'a>>,
}

impl<'a> PartitionScan<'a> {
    /// # Errors
    /// The scan is not one of the pass.
    pub fn new(pass: &WindowPass, scan: &'a WindowScan) -> Result<Self, WindowError> {
        Ok(Self {
            scan,
            arguments: ChunkCodec::new(&pass.argument_types().project(&scan.columns)?)?,
            values: ChunkCodec::new(&scan.types)?,
            groups: HashMap::default(),
            group_bytes: 0,
            calls: scan.calls.iter().map(CallState::new).collect(),
        })
    }

    /// Takes the partition's chunk of the next shard in the scan's direction, and returns the values of its rows.
    ///
    /// # Errors
    /// A sum overflows, or the chunk is not one of this scan.
    pub fn push(&mut self, chunk: &[u8]) -> Result<KeyedChunks, WindowError> {
        let Some(batch) = decode_arrow([&self.arguments.header, chunk].concat())?.1.pop() else {
            return Ok(Vec::new());
        };
        let (numbers, span) = (batch.column(0).as_primitive::<Int64Type>().values(), span_rows(self.scan));
        let key_of = |number: &i64| number.unsigned_abs().saturating_sub(1) / span;
        let (mut spans, mut first) = (Vec::new(), 0);
        while let Some(key) = numbers.get(first).map(key_of) {
            let rows = numbers[first..].partition_point(|number| key_of(number) <= key).max(1);
            spans.push((key, batch.slice(first, rows)));
            first += rows;
        }
        if self.scan.is_reversed {
            spans.reverse();
        }
        spans.iter().map(|(key, rows)| Ok((*key, self.compute(rows)?))).collect()
    }

    fn compute(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, WindowError> {
        let groups = match group_keys(self.scan, batch)? {
            Some(keys) => keys.iter().map(|key| self.group_of(key.data())).collect(),
            None => vec![0; batch.num_rows()],
        };
        let (mut columns, mut overflows) = (vec![Arc::clone(batch.column(0))], Vec::new());
        for ((state, call), column) in self.calls.iter_mut().zip(&self.scan.calls).zip(1..) {
            match state.compute(batch.column(column), &groups, self.scan.types.field(column).data_type())? {
                Ok(values) => columns.push(values),
                Err(index) => overflows.push((index, &call.text)),
            }
        }
        // The first row of any call, so that the error does not depend on where batches end.
        if let Some((index, call)) = overflows.into_iter().min() {
            return Err(WindowError::Overflow(call.clone(), batch.column(0).as_primitive::<Int64Type>().value(index)));
        }
        Ok(self.values.encode(&RecordBatch::try_new(Arc::clone(&self.scan.types), columns)?)?)
    }

    fn group_of(&mut self, key: &[u8]) -> usize {
        self.groups.get(key).copied().unwrap_or_else(|| {
            self.group_bytes += GROUP_BYTES + key.len();
            self.groups.insert(key.into(), self.groups.len());
            self.groups.len() - 1
        })
    }

    /// The approximate memory of its groups and their windows.
    pub fn memory_bytes(&self) -> u64 {
        (self.group_bytes + self.calls.iter().map(CallState::memory_bytes).sum::<usize>()) as u64
    }
}

/// Decodes the chunks with [`FAILURES_KEY`] of consecutive shards.
///
/// # Errors
/// They are other chunks.
pub fn failures_of(chunks: &[Bytes]) -> Result<Arc<[RowError]>, WindowError> {
    let mut failures = Vec::new();
    for chunk in chunks.iter().filter(|chunk| !chunk.is_empty()) {
        failures.append(&mut postcard::from_bytes(chunk)?);
    }
    Ok(failures.into())
}

/// Makes a shard's lookup from the chunks that have its [`value_keys`], in any order.
///
/// # Errors
/// The scan's types cannot be encoded.
pub fn values_of(
    scan: &WindowScan,
    chunks: &[Bytes],
    failures: &Arc<[RowError]>,
) -> Result<Arc<LoadedLookup>, WindowError> {
    let mut table = StreamWriter::try_new(Vec::new(), &scan.types)?;
    // The marker of the end has 8 bytes.
    table.get_mut().reserve(chunks.iter().map(Bytes::len).sum::<usize>() + 8);
    chunks.iter().for_each(|chunk| table.get_mut().extend_from_slice(chunk));
    Ok(Arc::new(LoadedLookup::new(scan.lookup.clone(), table.into_inner()?.into()).with_failures(Arc::clone(failures))))
}
