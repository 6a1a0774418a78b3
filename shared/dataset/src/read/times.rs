//! Warns where a job does not see the time zone or the nanoseconds of a stored timestamp.

use super::many::{InferredPart, SEARCHED_FILES_MAX, SEARCHED_ROWS_MAX};
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use quipu_calc::table::columnar::{StoredTime, has_whole_microseconds};
use quipu_calc::table::dataset::{PartOpener, given_type};
use quipu_calc::table::{ColumnRole, Inferred, NOTES_MAX, TableWarning};
use quipu_spec::job::TableFormat;

impl PartReader<'_> {
    /// Adds a note for each column with a time zone in a columnar table, and warns where formulas ignore the zone or
    /// truncate nanoseconds.
    pub(super) fn remark_on_times(&self, parts: &[ReadyPart], table: &mut Inferred) -> Result<(), DatasetError> {
        let (words, types) = (&self.options.usage.words, self.options.types_text());
        for time in StoredTime::all(&table.schema, words)? {
            let (column, variable) = (&table.schema.columns[time.column], &time.variable);
            if let Some(zone) = time.zone.as_ref()
                && table.notes.len() < NOTES_MAX
            {
                table.notes.push(format!("column {variable:?} has the time zone {zone}"));
            }
            let is_nested = *variable != column.variable;
            if !(is_nested || (self.is_named(column) && given_type(&types, &column.name).is_none())) {
                continue;
            }
            let is_evaluated = self.options.usage.evaluates(variable, &column.name);
            let mut texts = Vec::new();
            if is_evaluated || is_nested {
                texts.extend(time.zone_warning(&(words | &self.options.usage.job_words)));
            }
            let is_cut = time.has_nanoseconds && is_evaluated;
            let cut = format!("column {variable:?} has nanoseconds, which formulas and keys cut to microseconds");
            if time.has_nanoseconds && is_nested {
                texts.push(format!("{cut}; to keep them, store it as a column of its own"));
            } else if is_cut && !self.has_whole_microseconds(parts, table.schema.format, &column.name) {
                texts.push(format!(
                    "{cut}; --types {variable}=int keeps them, and {variable}=timestamp accepts the cut"
                ));
            }
            table.warnings.extend(texts.into_iter().map(|text| TableWarning { column: None, text }));
        }
        Ok(())
    }

    /// Returns whether all timestamps in the column `name` are known to be whole microseconds, so that truncation loses
    /// nothing.
    fn has_whole_microseconds(&self, parts: &[ReadyPart], format: TableFormat, name: &str) -> bool {
        let mut rows_left = SEARCHED_ROWS_MAX;
        let mut search = |ready: &ReadyPart| {
            has_whole_microseconds(format, self.storage.open(&ready.part, None)?.source()?, name, &mut rows_left)
        };
        // Treat a read error as `false` here; the job itself reports an unreadable file later.
        parts.len() <= SEARCHED_FILES_MAX && parts.iter().all(|ready| search(ready).unwrap_or(false))
    }

    /// Returns a warning for each INT96 column that the job reads or copies, if its first page has nanoseconds. Unlike
    /// other columns, it is not assumed to have them, because Spark stores microseconds as INT96.
    pub(super) fn int96_warnings(&self, parts: &[InferredPart]) -> Vec<TableWarning> {
        let has_int96 = |(_, own): &&InferredPart| own.rows_seen > 0 && !own.int96_columns().is_empty();
        let Some((ready, own)) = parts.iter().find(has_int96) else { return Vec::new() };
        let types = self.options.types_text();
        let warning = |index: &usize| {
            let column = own.schema.columns.get(*index)?;
            let is_copied = self.options.usage.copies(&column.name);
            let is_read = self.is_named(column) || self.options.usage.has(ColumnRole::Sorted, column);
            let is_used = (is_copied || is_read) && given_type(&types, &column.name).is_none();
            // The job itself reports an unreadable file.
            (is_used && self.read_footer(ready, |file| file.int96_has_nanoseconds(*index)).ok()?).then(|| {
                let variable = &column.variable;
                let text = format!(
                    "column {variable:?} is INT96 with nanoseconds, which are cut to microseconds, also in the output; \
                     --types {variable}=timestamp accepts the cut"
                );
                TableWarning { column: None, text }
            })
        };
        own.int96_columns().iter().filter_map(warning).collect()
    }
}
