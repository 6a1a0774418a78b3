//! Writes Parquet `ENUM` columns as bytes if the dataset has them as bytes, as earlier releases wrote them.
//!
//! Text and bytes have the same pages, so only the footer of a finished file changes.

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
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::sync::OnceLock;

/// Pairs of a column's name and its Arrow type.
type StoredTypes = BTreeSet<(String, String)>;

/// Gives the `ENUM` columns in the files of one run the type that they have in the dataset.
#[derive(Debug, Default)]
pub struct EnumColumns {
    /// The types in the manifest, which is read only once a file has an `ENUM` column.
    stored: OnceLock<StoredTypes>,
}

impl EnumColumns {
    /// Returns the bytes that a worker stores for a file of the job `spec`. Blocks.
    ///
    /// # Errors
    /// If the manifest cannot be read, or the file is damaged.
    pub fn conform_on_worker<'a>(
        &self,
        file: &'a [u8],
        spec: &JobSpec,
        sink: &DatasetSink,
        storage: &SharedStorage,
    ) -> Result<Cow<'a, [u8]>, DatasetError> {
        // A verification has no commit, and must reproduce the files of the run that it verifies.
        let mode = spec.commit.map(|commit| commit.mode);
        if spec.format != RowFormat::Parquet || mode.is_some_and(|mode| !keeps_rows(mode)) {
            return Ok(Cow::Borrowed(file));
        }
        let run = mode.is_none().then_some(sink.run.as_str());
        self.conform(file, || stored_types(&DatasetDir::for_worker(sink, storage)?, run))
    }

    /// Returns the Parquet file, with each `ENUM` column changed to bytes if the dataset stores that column as bytes.
    pub(super) fn conform<'a>(
        &self,
        file: &'a [u8],
        read_types: impl FnOnce() -> Result<StoredTypes, DatasetError>,
    ) -> Result<Cow<'a, [u8]>, DatasetError> {
        let damaged = |error: io::Error| DatasetError::data(error.to_string());
        let schema = schema_of(file).map_err(damaged)?;
        if schema.fields().iter().all(|column| enums_as_bytes(column).data_type() == column.data_type()) {
            return Ok(Cow::Borrowed(file));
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
            return Ok(Cow::Borrowed(file));
        }
        let schema = Schema::new_with_metadata(columns, schema.metadata().clone());
        ParquetJoiner::relabel(file, &schema).map(Cow::Owned).map_err(damaged)
    }
}

/// Returns whether a commit in this mode may keep rows of the dataset.
pub(super) fn keeps_rows(mode: CommitMode) -> bool {
    matches!(mode, CommitMode::Append | CommitMode::OverwritePartitions)
}

/// Returns the column types of one run of the dataset, or by default of all runs.
pub(super) fn stored_types(dir: &DatasetDir, run: Option<&str>) -> Result<StoredTypes, DatasetError> {
    let runs = dir.manifest()?.manifest.runs.into_iter();
    Ok(runs.filter(|stored| run.is_none_or(|id| id == stored.id)).flat_map(|stored| stored.types).collect())
}

/// Returns the column with its `ENUM` values as bytes if it fits the dataset only that way, and otherwise unchanged.
fn as_stored(column: &FieldRef, stored: &StoredTypes) -> FieldRef {
    let as_bytes = enums_as_bytes(column);
    let (text, bytes) = (type_name(column.data_type()), type_name(as_bytes.data_type()));
    let needs_bytes = stored.iter().any(|(name, old)| {
        same_name(name, column.name()) && !are_read_together(old, &text) && are_read_together(old, &bytes)
    });
    if needs_bytes { as_bytes } else { column.clone() }
}
