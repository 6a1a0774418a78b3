//! Writes record batches to a temporary Arrow file, so that a job can read them by path.

use crate::error::DatasetError;
use arrow_array::RecordBatch;
use arrow_ipc::writer::FileWriter;
use arrow_schema::{ArrowError, Schema};
use quipu_calc::table::render::compacted;
use std::io;
use tempfile::NamedTempFile;

/// The maximum number of rows per record batch in the file. Longer batches are split, because a worker decodes a whole
/// batch at a time.
const BATCH_ROWS_MAX: usize = 16 * 1024;

/// Writes batches to a temporary Arrow file.
///
/// # Errors
/// If the temporary directory is missing or full.
pub fn temporary_table(types: &Schema, batches: &[RecordBatch]) -> Result<NamedTempFile, DatasetError> {
    let write = || -> Result<NamedTempFile, ArrowError> {
        let file = tempfile::Builder::new().prefix("quipu-").suffix(".arrow").tempfile()?;
        let mut writer = FileWriter::try_new_buffered(file.as_file().try_clone()?, types)?;
        for batch in batches {
            for first in (0..batch.num_rows()).step_by(BATCH_ROWS_MAX) {
                writer.write(&compacted(&batch.slice(first, BATCH_ROWS_MAX.min(batch.num_rows() - first)))?)?;
            }
        }
        writer.finish().map(|()| file)
    };
    let path = || format!("a temporary file in {}", std::env::temp_dir().display());
    write().map_err(|error| DatasetError::Write { path: path(), error: io::Error::other(error) })
}
