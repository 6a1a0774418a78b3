//! Decides which differences between a table's files matter to a job.

use super::many::SEARCHED_FILES_MAX;
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::{ColumnRole, Inferred};
use quipu_spec::job::{TableColumn, TableFormat};
use std::cell::OnceCell;

impl PartReader<'_> {
    /// Warns of the columns and fields that differ between the files, for the uses other than parsing a whole column.
    /// Returns advisories.
    pub(super) fn warn_of_differences(
        &self,
        parts: &[ReadyPart],
        table: &mut Inferred,
    ) -> Result<Vec<String>, DatasetError> {
        let (usage, failure) = (&self.options.usage, OnceCell::new());
        let is_copied =
            |name: &str| usage.copies_all_but.as_ref().is_some_and(|but| !but.iter().any(|own| same_name(own, name)));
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
        let is_searchable = is_parquet && parts.len() <= SEARCHED_FILES_MAX;
        table.warn_of_rounded_decimals(|column| is_used(column) && (!is_searchable || has_long_numbers(&column.name)));
        let advisories = table.warn_of_fields(usage.name_uses(), is_used);
        Ok(failure.into_inner().map_or(Ok(advisories), Err)?)
    }
}
