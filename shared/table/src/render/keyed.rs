//! Encodes rendered rows of text together with their sort keys as Arrow batches. See
//! [`KeyedText`](quipu_spec::job::KeyedText).

use super::ipc::IpcBatches;
use super::{OutputColumns, RowText};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, LargeBinaryArray, RecordBatch};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use quipu_spec::block::{Block, Values};
use std::sync::Arc;

/// The name of the last column, which holds each row's rendered text.
const TEXT_COLUMN: &str = "row text";
/// The schema metadata key under which the header line of the text output is stored.
const HEADER_KEY: &str = "quipu:header";

/// Returns the Arrow schema with the sort key columns `keys`, followed by a column for each row's text. `header`, the
/// header line of the text output, is stored in the metadata.
pub fn keyed_schema(keys: &OutputColumns, header: &[u8]) -> SchemaRef {
    let text = Arc::new(Field::new(TEXT_COLUMN, DataType::LargeBinary, false));
    let fields = Vec::from_iter(keys.schema().fields().iter().cloned().chain([text]));
    let metadata = [(HEADER_KEY.to_owned(), String::from_utf8_lossy(header).into_owned())];
    Arc::new(Schema::new(fields).with_metadata(metadata))
}

/// Returns the header line of the text output, which [`keyed_schema`] stored in the schema's metadata.
pub fn keyed_header(schema: &Schema) -> &[u8] {
    schema.metadata().get(HEADER_KEY).map_or(&[], |header| header.as_bytes())
}

/// Returns the concatenated text of a batch's rows, or `None` if the batch's last column is not a `LargeBinary` column.
pub fn keyed_text(batch: &RecordBatch) -> Option<&[u8]> {
    let rows = batch.columns().last()?.as_binary_opt::<i64>()?;
    let offsets = rows.value_offsets();
    rows.value_data().get(*offsets.first()? as usize..*offsets.last()? as usize)
}

/// Writes the rendered rows of a shard with their sort keys, as Arrow IPC messages.
pub struct KeyedWriter {
    keys: OutputColumns,
    schema: SchemaRef,
    batches: IpcBatches,
}

impl KeyedWriter {
    /// Creates a writer for a schema that [`keyed_schema`] has built from `keys`.
    ///
    /// # Errors
    /// Arrow cannot hold the type of a key.
    pub fn new(keys: OutputColumns, schema: SchemaRef) -> Result<Self, ArrowError> {
        Ok(Self { keys, batches: IpcBatches::new(&schema)?, schema })
    }

    /// Returns the first bytes of the output.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn header(schema: &SchemaRef) -> Result<Vec<u8>, ArrowError> {
        IpcBatches::header(schema)
    }

    /// Appends the rows of a block with their sort keys. `text` holds the rendered rows. Keys that are input columns
    /// are taken from `batch` if the table is columnar, and otherwise from `block`.
    ///
    /// # Errors
    /// A key does not have its column's type.
    pub fn write(
        &mut self,
        (block, batch): (&Block, Option<&RecordBatch>),
        values: &[Values],
        text: &RowText,
        out: &mut Vec<u8>,
    ) -> Result<(), ArrowError> {
        let mut columns: Vec<ArrayRef> = match batch {
            _ if self.keys.schema().fields().is_empty() => Vec::new(),
            Some(batch) => self.keys.convert_batch(batch, values)?.columns().to_vec(),
            None => self.keys.convert_block(block, values)?.columns().to_vec(),
        };
        columns.push(Arc::new(LargeBinaryArray::from_iter_values(text.rows())));
        self.batches.write(&RecordBatch::try_new(Arc::clone(&self.schema), columns)?, out)
    }
}
