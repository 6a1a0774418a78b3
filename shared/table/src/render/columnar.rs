//! Columnar output, as Parquet or Arrow.

use super::OutputColumns;
use super::ipc::IpcBatches;
use super::parquet::{ParquetGroups, group_rows};
use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use parquet::errors::ParquetError;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::RowFormat;

/// Why rows could not be written in a columnar format.
#[derive(Debug, thiserror::Error)]
pub enum ColumnarWriteError {
    /// A value does not fit its column, or Arrow IPC cannot encode the rows.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    /// Parquet cannot encode the rows.
    #[error(transparent)]
    Parquet(#[from] ParquetError),
}

/// Returns the number of rows to which shard sizes must be aligned: the size of a row group for Parquet, else
/// [`BLOCK_ROWS`].
pub fn unit_rows(format: RowFormat, columns: &OutputColumns) -> u64 {
    match format {
        RowFormat::Parquet => group_rows(columns.schema().fields().len()),
        RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain | RowFormat::Arrow => BLOCK_ROWS,
    }
}

/// Returns the bytes that begin a columnar output, regardless of its rows; empty for a text format.
///
/// # Errors
/// The format can't represent the type of a column. The message names the column.
pub fn columnar_header(format: RowFormat, columns: &OutputColumns) -> Result<Vec<u8>, ColumnarWriteError> {
    match format {
        RowFormat::Parquet => Ok(ParquetGroups::header(columns.schema())?),
        RowFormat::Arrow => Ok(IpcBatches::header(columns.schema())?),
        RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain => Ok(Vec::new()),
    }
}

/// Writes the rows of a shard in a columnar format.
pub struct ColumnarWriter {
    columns: OutputColumns,
    encoder: RowEncoder,
}

enum RowEncoder {
    Parquet(Box<ParquetGroups>),
    Arrow(Box<IpcBatches>),
}

impl ColumnarWriter {
    /// Creates a writer of these columns. Returns `None` for a text format.
    ///
    /// # Errors
    /// As [`columnar_header`].
    pub fn new(format: RowFormat, columns: OutputColumns) -> Result<Option<Self>, ColumnarWriteError> {
        let encoder = match format {
            RowFormat::Parquet => RowEncoder::Parquet(Box::new(ParquetGroups::new(columns.schema().clone()))),
            RowFormat::Arrow => RowEncoder::Arrow(Box::new(IpcBatches::new(columns.schema())?)),
            RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain => return Ok(None),
        };
        Ok(Some(Self { columns, encoder }))
    }

    /// Returns the columns that are written.
    pub fn columns(&self) -> &OutputColumns {
        &self.columns
    }

    /// Appends the rows of a block that holds every column of the output.
    ///
    /// # Errors
    /// A value does not have its column's type.
    pub fn write_block(
        &mut self,
        block: &Block,
        values: &[Values],
        out: &mut Vec<u8>,
    ) -> Result<(), ColumnarWriteError> {
        let batch = self.columns.convert_block(block, values)?;
        self.write(block.first_row, &batch, out)
    }

    /// Appends the rows of a block that begins at `first_row` and was decoded as `batch`.
    ///
    /// # Errors
    /// A value does not have its column's type.
    pub fn write_batch(
        &mut self,
        first_row: u64,
        batch: &RecordBatch,
        values: &[Values],
        out: &mut Vec<u8>,
    ) -> Result<(), ColumnarWriteError> {
        let batch = self.columns.convert_batch(batch, values)?;
        self.write(first_row, &batch, out)
    }

    fn write(&mut self, first_row: u64, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<(), ColumnarWriteError> {
        match &mut self.encoder {
            RowEncoder::Parquet(groups) => Ok(groups.write(first_row, batch, out)?),
            RowEncoder::Arrow(batches) => Ok(batches.write(batch, out)?),
        }
    }

    /// Returns the memory used by rows that are buffered and not yet written to the output.
    pub fn buffered_bytes(&self) -> u64 {
        match &self.encoder {
            RowEncoder::Parquet(groups) => groups.buffered_bytes(),
            RowEncoder::Arrow(_) => 0,
        }
    }

    /// Returns whether the current Parquet row group is so large that it should end with the current block.
    pub fn has_full_row_group(&self) -> bool {
        matches!(&self.encoder, RowEncoder::Parquet(groups) if groups.is_full())
    }

    /// Ends the current Parquet row group if it [is full](Self::has_full_row_group).
    ///
    /// # Errors
    /// The output can't be encoded.
    pub fn end_full_row_group(&mut self, out: &mut Vec<u8>) -> Result<(), ColumnarWriteError> {
        if self.has_full_row_group() { self.finish(out) } else { Ok(()) }
    }

    /// Appends the shard's remaining buffered rows.
    ///
    /// # Errors
    /// The output can't be encoded.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), ColumnarWriteError> {
        match &mut self.encoder {
            RowEncoder::Parquet(groups) => Ok(groups.finish(out)?),
            RowEncoder::Arrow(_) => Ok(()),
        }
    }
}
