//! Opens the files of a dataset's shard one by one, so that their column chunks can be copied to the output.

use super::columnar_parts::OpenPart;
use super::schema::positions_in_file;
use super::{OpenParts, PartBytes, PartSlices};
use crate::TableError;
use quipu_columnar::{ChunkCopy, CopyTarget};
use quipu_spec::job::TableSchema;
use std::ops::Range;
use std::sync::Arc;

/// A shard's share of one Parquet file of a dataset.
pub struct CopiedPart {
    /// The slice of the file that holds `rows`.
    pub slice: Arc<PartSlices>,
    /// The shard's rows in the file, numbered as in the table, and then the rest of the last row group that begins in them.
    pub rows: Range<u64>,
    /// The columns that are copied.
    pub copy: ChunkCopy,
    bytes: Option<PartBytes>,
}

impl PartSlices {
    /// Splits the slices of a columnar shard of `rows` by file. Returns each slice with the number of its first row.
    pub fn by_file(&self, rows: &Range<u64>) -> Vec<(u64, Self)> {
        let (Self { slices, opener }, mut end) = (self.columnar_subset(0..rows.end - rows.start), rows.start);
        Vec::from_iter(slices.into_iter().map(|own| {
            let first = end;
            end += own.0.rows.end - own.0.rows.start;
            (first, Self { slices: vec![own], opener: Arc::clone(&opener) })
        }))
    }
}

impl CopiedPart {
    /// Opens the file of an item of [`PartSlices::by_file`].
    ///
    /// # Errors
    /// The file cannot be read or does not match `schema`, or `target` has nested columns.
    pub fn open(
        (first, mut slice): (u64, PartSlices),
        open: &OpenParts,
        schema: &TableSchema,
        target: &CopyTarget,
    ) -> Result<Self, TableError> {
        let name = slice.slices[0].0.part.name.clone();
        let OpenPart { bytes, file, .. } = open.open(&slice, 0, schema.format).map_err(|error| error.in_part(&name))?;
        let (own, _) = &mut slice.slices[0];
        let positions = positions_in_file(schema, &own.part, &file).map_err(|error| error.in_part(&name))?;
        let target = target.in_part(&positions);
        let copy =
            first.checked_sub(own.rows.start).and_then(|first_row| ChunkCopy::for_part(&file, &target, first_row));
        let copy = copy.ok_or_else(|| TableError::Parts("its row groups cannot be copied".into()).in_part(&name))?;
        let mut rows = first..first + (own.rows.end - own.rows.start);
        rows.end = copy.groups_from(&rows).pop().map_or(rows.end, |(_, last)| last.end.max(rows.end));
        own.rows.end = own.rows.start + (rows.end - first);
        Ok(Self { slice: Arc::new(slice), rows, copy, bytes })
    }

    /// Returns `copied`, the result of copying chunks, unless the file has changed. An error names the file.
    ///
    /// # Errors
    /// As [`PartBytes::check`].
    pub fn check(&self, copied: Result<(), TableError>) -> Result<(), TableError> {
        let checked = if let Some(bytes) = &self.bytes { bytes.check(copied) } else { copied };
        checked.map_err(|error| error.in_part(&self.slice.slices[0].0.part.name))
    }
}
