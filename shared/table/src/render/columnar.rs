//! Output in columns, of either form.

use super::OutputColumns;
use super::ipc::IpcBatches;
use super::parquet::{ParquetGroups, group_rows};
use arrow_array::RecordBatch;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::RowFormat;

/// Rows of an output's units, of which a shard must hold whole ones: [`BLOCK_ROWS`], and for Parquet a row group.
pub fn unit_rows(format: RowFormat, columns: &OutputColumns) -> u64 {
    match format {
        RowFormat::Parquet => group_rows(columns.schema().fields().len()),
        RowFormat::Csv | RowFormat::Ndjson | RowFormat::Plain | RowFormat::Arrow => BLOCK_ROWS,
    }
}

/// The first bytes of an output in columns, whatever its rows; empty for text.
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

/// Writes the rows of a shard in columns.
pub struct ColumnarWriter {
    columns: OutputColumns,
    form: RowEncoder,
}

enum RowEncoder {
    Parquet(Box<ParquetGroups>),
    Arrow(Box<IpcBatches>),
}

impl ColumnarWriter {
    /// For these columns; nothing for a form of text.
    ///
    /// # Errors
    /// The same as for [`columnar_header`].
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

    /// Memory of the rows that are not yet part of the output.
    pub fn buffered_bytes(&self) -> u64 {
        match &self.form {
            RowEncoder::Parquet(groups) => groups.buffered_bytes(),
            RowEncoder::Arrow(_) => 0,
        }
    }

    /// Appends what is still to be written of the shard.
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
