//! Writes a Parquet `ENUM` column as binary if the dataset already stores that column as binary, which is how earlier
//! releases wrote it.
//!
//! Parquet encodes text and binary values identically, so only the footer of a finished file has to change.

use super::commit::are_read_together;
use super::split::{schema_of, type_name};
use crate::dir::DatasetDir;
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use arrow_schema::{FieldRef, Schema};
use quipu_calc::render::ParquetJoiner;
use quipu_calc::table::columnar::{enums_as_bytes, same_name};
use quipu_spec::dataset::{CommitMode, DatasetSink};
use quipu_spec::job::{JobSpec, RowFormat};
use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::io;
use std::sync::OnceLock;

/// Pairs of a column's name and its Arrow type.
type StoredTypes = BTreeSet<(String, String)>;

/// Changes the `ENUM` columns in one run's Parquet files to the type, text or binary, that the dataset already uses for
/// them.
#[derive(Debug, Default)]
pub struct EnumColumns {
    /// The column types from the manifest. They are loaded when the first file with an `ENUM` column is seen.
    stored: OnceLock<StoredTypes>,
}

impl EnumColumns {
    /// Returns `file`, which a worker produced for the job `spec`, with its `ENUM` columns changed to match the
    /// dataset, or `None` if they already match. `file` is in segments, the last of which has the whole footer.
    /// This method blocks.
    ///
    /// # Errors
    /// If the manifest cannot be read, or the file is damaged.
    pub fn conform_on_worker(
        &self,
        file: &[impl Borrow<[u8]>],
        spec: &JobSpec,
        sink: &DatasetSink,
        storage: &SharedStorage,
    ) -> Result<Option<Vec<u8>>, DatasetError> {
        // A job that verifies an earlier job has no `commit`. It must reproduce the earlier run's files, so it uses
        // only that run's types.
        let mode = spec.commit.map(|commit| commit.mode);
        if spec.format != RowFormat::Parquet || mode.is_some_and(|mode| !keeps_rows(mode)) {
            return Ok(None);
        }
        let run = mode.is_none().then_some(sink.run.as_str());
        self.conform(file, || stored_types(&DatasetDir::for_worker(sink, storage)?, run))
    }

    /// Returns the Parquet file, with each `ENUM` column changed to bytes if the dataset stores that column as bytes.
    /// Returns `None` if no column changes.
    pub(super) fn conform(
        &self,
        file: &[impl Borrow<[u8]>],
        read_types: impl FnOnce() -> Result<StoredTypes, DatasetError>,
    ) -> Result<Option<Vec<u8>>, DatasetError> {
        let damaged = |error: io::Error| DatasetError::data(error.to_string());
        let schema = schema_of(file.last().map_or(&[], Borrow::borrow)).map_err(damaged)?;
        if schema.fields().iter().all(|column| enums_as_bytes(column).data_type() == column.data_type()) {
            return Ok(None);
        }
        let stored = match self.stored.get() {
            Some(stored) => stored,
            None => {
                let types = read_types()?;
                self.stored.get_or_init(|| types)
            }
        };
        let columns: Vec<FieldRef> = schema.fields().iter().map(|column| as_stored(column, stored)).collect();
        if columns.iter().eq(schema.fields().iter()) {
            return Ok(None);
        }
        let schema = Schema::new_with_metadata(columns, schema.metadata().clone());
        ParquetJoiner::relabel(&file.concat().into(), &schema).map(Some).map_err(damaged)
    }
}

/// Returns whether a commit in `mode` may keep some of the dataset's existing rows.
pub(super) fn keeps_rows(mode: CommitMode) -> bool {
    matches!(mode, CommitMode::Append | CommitMode::OverwritePartitions)
}

/// Returns the column types that the manifest records for `run`, or for all runs if `run` is `None`.
pub(super) fn stored_types(dir: &DatasetDir, run: Option<&str>) -> Result<StoredTypes, DatasetError> {
    let runs = dir.manifest()?.manifest.runs.into_iter();
    Ok(runs.filter(|stored| run.is_none_or(|id| id == stored.id)).flat_map(|stored| stored.types).collect())
}

/// Returns `column` with its `ENUM` type changed to binary if the `stored` types are compatible with binary but not
/// with text. Otherwise returns it unchanged.
pub(super) fn as_stored(column: &FieldRef, stored: &StoredTypes) -> FieldRef {
    let as_bytes = enums_as_bytes(column);
    let (text, bytes) = (type_name(column.data_type()), type_name(as_bytes.data_type()));
    let needs_bytes = stored.iter().any(|(name, old)| {
        same_name(name, column.name()) && !are_read_together(old, &text) && are_read_together(old, &bytes)
    });
    if needs_bytes { as_bytes } else { column.clone() }
}
