//! Reads beyond the sample from which types are inferred, to find the types of empty columns and to check keys.

use super::part::{PartReader, ReadyPart};
use crate::dir::WrittenTypes;
use crate::error::DatasetError;
use bytes::Bytes;
use quipu_calc::table::dataset::{PartOpener, given_type};
use quipu_calc::table::{ColumnRole, INFER_BYTES_MAX, Inferred, SpellingSearch, TableError};
use quipu_spec::dataset::PartLocation;
use quipu_spec::job::{ColumnType, TableColumn};
use std::collections::HashSet;
use std::sync::Arc;

/// The minimum number of bytes that are charged to the read budget for each object in an object store, because each
/// object costs a request.
const OBJECT_BYTES_MIN: usize = 1 << 20;

fn folded_name(column: &TableColumn) -> String {
    column.name.trim().to_lowercase()
}

impl PartReader<'_> {
    /// Reads up to `bytes_left` bytes from the start of a file, and subtracts the amount read from `bytes_left`.
    /// Returns the bytes, and whether they are the whole file.
    fn long_head(&self, ready: &ReadyPart, bytes_left: &mut usize) -> Result<(Bytes, bool), DatasetError> {
        let read = || -> Result<_, TableError> {
            let source = self.storage.open(&ready.part, None)?.source()?;
            let head = source.read_up_to(0, *bytes_left)?;
            let is_whole = head.len() as u64 == source.len() && ready.background.is_none();
            Ok((head, is_whole))
        };
        let (head, is_whole) = read().map_err(|error| DatasetError::Table(error.in_part(&ready.part.name)))?;
        let least = if matches!(ready.part.place, PartLocation::Object(_)) { OBJECT_BYTES_MIN } else { 0 };
        *bytes_left = bytes_left.saturating_sub(head.len().max(least));
        Ok((head, is_whole))
    }

    /// Reads up to [`INFER_BYTES_MAX`] bytes of the text files to infer the types of columns that the job needs but
    /// that are empty in the sample of every file, or of every file that was `written` with the same type.
    pub(super) fn fill_empty_columns(
        &self,
        parts: &mut [(ReadyPart, Arc<Inferred>)],
        written: &WrittenTypes,
    ) -> Result<(), DatasetError> {
        if parts.iter().all(|(_, part)| part.empty.is_empty() || part.schema.format.is_columnar()) {
            return Ok(());
        }
        // A column without values is recorded as a string.
        let recorded = |ready: &ReadyPart, column: &TableColumn| {
            written.get(&ready.part.name, &column.name).filter(|ty| *ty != ColumnType::String)
        };
        // Each column with values is listed without a type, and with its written one.
        let mut filled = HashSet::new();
        for (ready, part) in &*parts {
            let own =
                part.schema.columns.iter().enumerate().filter(|(index, _)| part.empty.binary_search(index).is_err());
            for (_, column) in own {
                filled.extend([None, recorded(ready, column)].map(|ty| (folded_name(column), ty)));
            }
        }
        let (usage, types, mut bytes_left) = (&self.options.usage, self.options.types_text(), INFER_BYTES_MAX);
        for (ready, part) in parts.iter_mut().filter(|(_, part)| !part.is_whole && !part.schema.format.is_columnar()) {
            let is_needed = |index: &usize| {
                let column = &part.schema.columns[*index];
                let is_read = usage.parses(column)
                    || usage.reads_all
                    || usage.has(ColumnRole::Sorted, column)
                    || (usage.records_types && usage.copies(&column.name));
                is_read
                    && !filled.contains(&(folded_name(column), recorded(ready, column)))
                    && given_type(&types, &column.name).is_none()
            };
            let indices: Vec<usize> = part.empty.iter().copied().filter(is_needed).collect();
            if indices.is_empty() {
                continue;
            }
            let mut is_whole = false;
            if bytes_left > 0 {
                let head;
                (head, is_whole) = self.long_head(ready, &mut bytes_left)?;
                Arc::make_mut(part).fill_empty(&indices, &head, is_whole);
            }
            ready.may_have_later_values = !is_whole;
        }
        Ok(())
    }

    /// Warns if different cells of a float or timestamp key column may parse to the same value, and so become one key.
    /// Searches the first [`INFER_BYTES_MAX`] bytes of a text table.
    pub(super) fn warn_of_merged_keys(&self, parts: &[ReadyPart], table: &mut Inferred) -> Result<(), DatasetError> {
        let (schema, types) = (&table.schema, self.options.types_text());
        let is_searched = |index: &usize| {
            let column = &schema.columns[*index];
            let has = |role| self.options.usage.has(role, column);
            let may_merge = match column.ty {
                ColumnType::Float => has(ColumnRole::Key),
                ColumnType::Timestamp => !table.is_whole && (has(ColumnRole::Key) || has(ColumnRole::Sorted)),
                _ => false,
            };
            may_merge && !schema.format.is_columnar() && given_type(&types, &column.name).is_none()
        };
        let mut search = SpellingSearch::new(schema, (0..schema.columns.len()).filter(is_searched).collect());
        let mut bytes_left = INFER_BYTES_MAX;
        for ready in parts {
            if !search.is_open() || bytes_left == 0 {
                break;
            }
            let (head, is_whole) = self.long_head(ready, &mut bytes_left)?;
            search.search(&head, is_whole);
        }
        let mut warnings = search.finish();
        warnings.retain(|warning| !table.warnings.contains(warning));
        table.warnings.extend(warnings);
        Ok(())
    }
}
