//! Writes Parquet row groups in which some column chunks are copied from the input file, and the others are newly
//! encoded.

use super::footer::{FooterWriter, MAGIC};
use super::parquet::{copied_chunk, end_part, properties};
use super::row_group::RowGroupWriter;
use super::{OutputColumns, parquet::begin_part};
use crate::TableError;
use arrow_array::RecordBatch;
use arrow_schema::Schema;
use parquet::arrow::add_encoded_arrow_schema_to_metadata;
use parquet::errors::ParquetError;
use quipu_columnar::{ChunkCopy, Codec, parquet_schemas};
use quipu_spec::block::Values;
use std::collections::VecDeque;
use std::ops::Range;

/// Why a row group could not be written.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The input cannot be read.
    #[error(transparent)]
    Input(#[from] TableError),
    /// A value does not fit its column.
    #[error(transparent)]
    Output(#[from] ParquetError),
}

/// Writes one output row group for each input row group that begins in a shard. The caller must supply all rows of
/// those groups, even rows beyond the end of the shard.
pub struct CopyingWriter {
    copy: ChunkCopy,
    all: OutputColumns,
    /// The output columns that are newly encoded instead of copied from the input.
    encoded: OutputColumns,
    /// The index and the row range of each input row group that is still to be written.
    groups: VecDeque<(usize, Range<u64>)>,
    /// The writer of the newly encoded columns of the current row group.
    open: Option<RowGroupWriter>,
}

impl CopyingWriter {
    /// Creates a writer for the shard of `rows`. `encoded` is the subset of `all` columns that is not copied.
    pub fn new(copy: ChunkCopy, all: OutputColumns, encoded: OutputColumns, rows: &Range<u64>) -> Self {
        Self { groups: copy.groups_from(rows).into(), copy, all, encoded, open: None }
    }

    /// Returns the row number after the last row that the writer still needs, or `None` if all row groups are written.
    pub fn end_row(&self) -> Option<u64> {
        self.groups.back().map(|(_, rows)| rows.end)
    }

    /// Returns the number of bytes that will be copied from the input when the rows before `end_row` are written.
    pub fn copied_bytes(&self, end_row: u64) -> u64 {
        self.groups.iter().take_while(|(_, rows)| rows.end <= end_row).map(|(group, _)| self.copy.bytes(*group)).sum()
    }

    /// Returns the memory used by rows that are buffered and not yet written to the output.
    pub fn buffered_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, RowGroupWriter::memory_bytes)
    }

    /// Writes a block of `rows` that was decoded as `batch`. A row that has failed is written with nulls.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub fn write(
        &mut self,
        rows: Range<u64>,
        batch: &RecordBatch,
        values: &[Values],
        out: &mut Vec<u8>,
    ) -> Result<(), CopyError> {
        while let Some((group, own)) = self.groups.front().filter(|(_, own)| own.start < rows.end).cloned() {
            if !self.encoded.schema().fields().is_empty() {
                let (start, end) = (own.start.max(rows.start), own.end.min(rows.end));
                let batch = self.encoded.convert_all_rows(batch, values).map_err(ParquetError::from)?;
                let open = match &mut self.open {
                    Some(open) => open,
                    none => none.insert(RowGroupWriter::new(self.encoded.schema(), Codec::Snappy)?),
                };
                open.write(&batch.slice((start - rows.start) as usize, (end - start) as usize))?;
            }
            if own.end > rows.end {
                break;
            }
            self.groups.pop_front();
            self.write_group(group, own.end - own.start, out)?;
        }
        Ok(())
    }

    fn write_group(&mut self, group: usize, rows: u64, out: &mut Vec<u8>) -> Result<(), CopyError> {
        let (mut encoded_bytes, mut encoded) = (Vec::new(), Vec::new());
        if let Some(open) = self.open.take() {
            let (file, footer) = open.finish()?;
            encoded = footer.row_groups().iter().flat_map(|group| group.columns().to_vec()).collect();
            encoded_bytes = file;
        }
        // Reserve space for the footer too, so that appending it does not reallocate `out` and copy the column chunks
        // again.
        out.reserve(
            encoded_bytes.len() + self.copy.bytes(group) as usize + 1024 * (1 + self.all.schema().fields().len()),
        );
        let (mut encoded, (types, leaves)) = (encoded.iter(), parquet_schemas(self.all.schema())?);
        // Embed the Arrow schema in this row group's file. Partitioning and format conversion decode the file, and need
        // the Arrow types, which the Parquet types alone do not determine.
        let mut properties = properties(Codec::Snappy);
        add_encoded_arrow_schema_to_metadata(&Schema::new(types.fields), &mut properties);
        let start = begin_part(out);
        out.extend_from_slice(MAGIC);
        let mut chunks = Vec::new();
        for (column, leaf) in leaves.columns().iter().enumerate() {
            let chunk = match self.copy.append_chunk(group, column, out)? {
                Some(chunk) => chunk,
                None => {
                    let chunk = encoded.next().ok_or_else(|| ParquetError::General("a column is missing".into()))?;
                    let (start, len) = chunk.byte_range();
                    out.extend_from_slice(&encoded_bytes[start as usize..][..len as usize]);
                    chunk.clone()
                }
            };
            chunks.push(copied_chunk(&chunk, leaf)?);
        }
        let mut footer = FooterWriter::new(leaves.root_schema_ptr(), properties)?;
        footer.add_group(chunks, rows)?;
        out.extend(footer.finish()?);
        Ok(end_part(out, start, leaves.num_columns())?)
    }
}
