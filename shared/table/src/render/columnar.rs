//! Columnar output, as Parquet or Arrow.

use super::OutputColumns;
use super::ipc::IpcBatches;
use super::parquet::{ParquetGroups, group_rows};
use arrow_array::RecordBatch;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::RowFormat;

/// Returns the number of rows that a shard must hold a multiple of: a row group for Parquet, else [`BLOCK_ROWS`].
pub fn unit_rows(format: RowFormat, columns: &OutputColumns) -> u64 {
    match format {
        RowFormat::Parquet => group_rows(columns.schema().fields().len()),
        RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain | RowFormat::Arrow => BLOCK_ROWS,
    }
}

/// Returns the bytes that begin a columnar output, regardless of its rows; empty for a text format.
///
/// # Errors
/// The format can't keep the type of a column; the message names it.
pub fn columnar_header(format: RowFormat, columns: &OutputColumns) -> Result<Vec<u8>, String> {
    match format {
        RowFormat::Parquet => ParquetGroups::header(columns.schema()).map_err(|error| error.to_string()),
        RowFormat::Arrow => IpcBatches::header(columns.schema()).map_err(|error| error.to_string()),
        RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain => Ok(Vec::new()),
    }
}

/// Writes the rows of a shard in a columnar format.
pub struct ColumnarWriter {
    columns: OutputColumns,
    form: RowEncoder,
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
    pub fn new(format: RowFormat, columns: OutputColumns) -> Result<Option<Self>, String> {
        let form = match format {
            RowFormat::Parquet => RowEncoder::Parquet(Box::new(ParquetGroups::new(columns.schema().clone()))),
            RowFormat::Arrow => {
                RowEncoder::Arrow(Box::new(IpcBatches::new(columns.schema()).map_err(|error| error.to_string())?))
            }
            RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain => return Ok(None),
        };
        Ok(Some(Self { columns, form }))
    }

    /// Appends the rows of a block that holds every column of the output.
    ///
    /// # Errors
    /// A value does not have its column's type.
    pub fn write_block(&mut self, block: &Block, values: &[Values], out: &mut Vec<u8>) -> Result<(), String> {
        let batch = self.columns.of_block(block, values).map_err(|error| error.to_string())?;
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
    ) -> Result<(), String> {
        let batch = self.columns.of_batch(batch, values).map_err(|error| error.to_string())?;
        self.write(first_row, &batch, out)
    }

    fn write(&mut self, first_row: u64, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<(), String> {
        match &mut self.form {
            RowEncoder::Parquet(groups) => groups.write(first_row, batch, out).map_err(|error| error.to_string()),
            RowEncoder::Arrow(batches) => batches.write(batch, out).map_err(|error| error.to_string()),
        }
    }

    /// Returns the memory used by rows that are not yet part of the output.
    pub fn buffered_bytes(&self) -> u64 {
        match &self.form {
            RowEncoder::Parquet(groups) => groups.buffered_bytes(),
            RowEncoder::Arrow(_) => 0,
        }
    }

    /// Appends the shard's remaining buffered rows.
    ///
    /// # Errors
    /// The output can't be encoded.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        match &mut self.form {
            RowEncoder::Parquet(groups) => groups.finish(out).map_err(|error| error.to_string()),
            RowEncoder::Arrow(_) => Ok(()),
        }
    }
}
