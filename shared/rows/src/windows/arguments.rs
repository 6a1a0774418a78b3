//! The arguments of window functions, as one shard has computed them.

use super::numbered::NumberedRows;
use super::{ChunkCodec, FAILURES_KEY, KeyedChunks, WindowError, partition_members};
use crate::encode::decode_messages;
use arrow_array::{Array, BooleanArray, RecordBatch};
use arrow_schema::ArrowError;
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use quipu_calc::program::ProgramOutput;
use quipu_calc::windows::WindowPass;

/// One shard's output of [`WindowPass::arguments`].
pub struct ShardArguments {
    /// The counts and errors of the shard, and the memory charge for its rows.
    pub output: ProgramOutput,
    /// The rows, of which the unreadable ones have no row number. Strings may be
    /// [dictionary-encoded](quipu_calc::render::coded) in some batches.
    pub batches: Vec<RecordBatch>,
}

/// Like [`ShardArguments::partition`], for an encoded `output`.
///
/// # Errors
/// If `output` was not produced by the argument program of `pass`.
pub fn partition(pass: &WindowPass, output: &ProgramOutput) -> Result<KeyedChunks, WindowError> {
    let (errors, bytes) = (output.errors.clone(), output.bytes.clone());
    ShardArguments::decode(pass, ProgramOutput { errors, bytes, charge: None, ..*output })?.partition(pass)
}

impl ShardArguments {
    /// Decodes the rows in the bytes of `output`.
    ///
    /// # Errors
    /// If `output` was not produced by the argument program of `pass`.
    pub fn decode(pass: &WindowPass, mut output: ProgramOutput) -> Result<Self, WindowError> {
        let messages = [Bytes::copy_from_slice(pass.arguments.header()), std::mem::take(&mut output.bytes)];
        Ok(Self { batches: decode_messages(&messages)?.1, output })
    }

    pub(super) fn readable_rows(&self) -> Result<Vec<RecordBatch>, ArrowError> {
        let readable = |batch: &RecordBatch| match batch.column(0).nulls() {
            Some(is_readable) => filter_record_batch(batch, &BooleanArray::from(is_readable.inner().clone())),
            None => Ok(batch.clone()),
        };
        self.batches.iter().map(readable).collect()
    }

    /// Splits the rows into one chunk per partition, keyed by the partition number, and adds the
    /// [failures](Self::failure_chunks). Frees the batches, so that at most two copies of the rows exist.
    ///
    /// # Errors
    /// If the rows were not produced by the argument program of `pass`.
    pub fn partition(&mut self, pass: &WindowPass) -> Result<KeyedChunks, WindowError> {
        let Some(all) = NumberedRows::new(&self.readable_rows()?)? else { return self.failure_chunks() };
        self.batches.clear();
        let mut chunks = Vec::new();
        for scan in &pass.scans {
            let batch = all.batch(&scan.columns, None)?;
            let mut codec = ChunkCodec::new(batch.schema_ref())?;
            if scan.keys.is_empty() {
                chunks.push((scan.partitions.start, codec.encode(&batch)?));
                continue;
            }
            for (partition, rows) in partition_members(scan, &batch)?.iter().filter(|(_, rows)| !rows.is_empty()) {
                chunks.push((*partition, codec.encode(&take_record_batch(&batch, rows)?)?));
            }
        }
        chunks.extend(self.failure_chunks()?);
        Ok(chunks)
    }

    /// Returns the chunk that lists the failed rows, if there are any.
    ///
    /// # Errors
    /// If the list cannot be encoded.
    pub fn failure_chunks(&self) -> Result<KeyedChunks, WindowError> {
        let errors = &self.output.errors;
        Ok(if errors.is_empty() { Vec::new() } else { vec![(FAILURES_KEY, postcard::to_stdvec(errors)?)] })
    }
}
