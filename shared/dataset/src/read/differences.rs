//! Decides which differences between a table's files matter to a job.

use super::many::SEARCHED_FILES_MAX;
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use quipu_calc::table::{ColumnRole, Inferred, TableWarning};
use quipu_spec::job::{TableColumn, TableFormat};
use std::cell::OnceCell;

impl PartReader<'_> {
    /// Warns of the columns and fields that differ between the files, for the uses other than parsing a whole column.
    /// Returns as advisories the warnings that no option can confirm, unless values are known to change.
    pub(super) fn warn_of_differences(
        &self,
        parts: &[ReadyPart],
        table: &mut Inferred,
    ) -> Result<Vec<String>, DatasetError> {
        let (usage, failure) = (&self.options.usage, OnceCell::new());
        let is_copied = |name: &str| usage.copies(name);
        let is_sorted = |column: &TableColumn| usage.has(ColumnRole::Sorted, column);
        let is_used = |column: &TableColumn| {
            self.is_named(column) || usage.has(ColumnRole::Key, column) || is_sorted(column) || is_copied(&column.name)
        };
        let is_parquet = table.schema.format == TableFormat::Parquet;
        let has_long_numbers = |name: &str| {
            parts.iter().take(SEARCHED_FILES_MAX).any(|ready| {
                self.read_footer(ready, |file| Ok(file.has_long_numbers(name))).unwrap_or_else(|error| {
                    failure.get_or_init(|| error.in_part(&ready.part.name));
                    true
                })
            })
        };
        table.confirm_differences(|column| is_sorted(column) || usage.names_field_of(column));
        table.confirm_rounding(|name| is_parquet && !usage.types_all && is_copied(name) && has_long_numbers(name));
        let mut advisories = table.field_warnings(usage.name_uses(), is_used);
        if is_parquet && parts.len() <= SEARCHED_FILES_MAX {
            let rounded = table.decimal_warnings(|column| is_used(column) && has_long_numbers(&column.name));
            table.warnings.extend(rounded.into_iter().map(|text| TableWarning { column: None, text }));
        } else {
            advisories.extend(table.decimal_warnings(is_used));
        }
        Ok(failure.into_inner().map_or(Ok(advisories), Err)?)
    }
}
