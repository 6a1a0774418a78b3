//! Checks the column types that a run of CSV or NDJSON records. An append is refused if a column's new type and its
//! existing type have no common type that readers can use.
//!
//! The manifest records each run's column types. A column without values is compatible with any type, but only the
//! files show whether a column is empty, so they are read if the recorded types conflict.

use super::run_files::infer_written;
use super::split::{schema_of, type_name};
use super::{DatasetWriter, empty_results, typed_program};
use crate::dir::{DatasetRun, Manifest, OTHER_TYPE};
use crate::error::DatasetError;
use arrow_schema::{DataType, Schema};
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::{WrittenColumn, common_text_type};
use quipu_calc::table::{INFER_BYTES_MAX, INFER_ROWS_MAX, InferOptions, Inferred, read_sample};
use quipu_spec::job::{ColumnType, JobKind, RowFormat, Spelling, TableColumn, TableFormat};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io::Read;

/// The number of bytes of each file that are searched for a column's values.
const SAMPLED_BYTES: u64 = INFER_BYTES_MAX as u64;

impl DatasetWriter {
    /// Records a partition column of `run` as a string if one of its values does not fit the type that was inferred for
    /// the table. Text output copies such a cell, and `007` would otherwise be taken for the partition `7`.
    pub(super) fn correct_partition_types(&self, run: &mut DatasetRun) {
        let JobKind::Map { schema, .. } = &self.spec.kind else { return };
        if schema.format.is_columnar() || self.splitter.format == RowFormat::Parquet {
            return;
        }
        for (level, name) in self.splitter.partition_by.iter().enumerate() {
            let is_declared = |own: &TableColumn| own.is_declared && same_name(&own.name, self.spec.old_name(name));
            if let Some(column) = run.column(name)
                && !schema.columns.iter().any(is_declared)
                && !run.partition_texts(level, name).iter().all(|text| column.fits_cell(text))
            {
                run.columns.insert(name.clone(), ColumnType::String.name().into());
                run.spellings.remove(name);
            }
        }
    }

    /// Fails if JSON lines would be partitioned by a nested value that is not a column of the job. Its type would not be
    /// recorded, and readers would get strings.
    pub(super) fn check_nested_partitions(&self) -> Result<(), DatasetError> {
        let is_formula = |name: &String| matches!(&self.spec.kind, JobKind::Map { name: own, .. } if own == name);
        let is_computed = |name: &String| is_formula(name) || self.spec.set.contains_key(name);
        let may_be_nested = |name: &&String| name.contains('.') && !is_computed(name);
        let dotted = Vec::from_iter(self.splitter.partition_by.iter().filter(may_be_nested));
        if self.splitter.format != RowFormat::Ndjson || dotted.is_empty() {
            return Ok(());
        }
        let header = typed_program(&self.spec, &self.limits).and_then(|program| empty_results(&program).ok());
        let Some(schema) = header.and_then(|header| schema_of(&header).ok()) else { return Ok(()) };
        let exists = |name: &str| schema.column_with_name(name).is_some();
        for name in dotted {
            let mut parents = name.match_indices('.').map(|(end, _)| &name[..end]).filter(|parent| exists(parent));
            // After a renaming, the column of this name is a value of another parent.
            if let Some(parent) = parents.find(|parent| !exists(name) || self.spec.old_name(parent) != *parent) {
                return Err(DatasetError::InvalidOptions {
                    message: format!(
                        "--partition-by: the output has no column {name}, which would be a value in {parent}"
                    ),
                    hint: Some("--set makes a nested value a column; a JSON key that appears late also needs --types"),
                });
            }
        }
        Ok(())
    }

    /// Fails if a column of the last run in `manifest` has values whose type is incompatible with every earlier run.
    pub(super) fn check_text_types(&self, manifest: &Manifest, options: InferOptions) -> Result<(), DatasetError> {
        let Some((own, earlier)) = manifest.runs.split_last() else { return Ok(()) };
        for (name, new) in own.columns.iter().filter(|(name, _)| !self.is_partition(name)) {
            let new = as_read(new);
            let (mut fitting, mut conflicting) = (Vec::new(), Vec::new());
            let sampled = |run| self.sampled(run, name, options);
            let lacks_order = LazyCell::new(|| self.lacks_date_order(own, name, options));
            for (run, old) in earlier.iter().rev().filter_map(|run| Some((run, type_in(run, name)?))) {
                let fits = match (old, new) {
                    // The type of a key may depend on rows that are not in the result, so groups are read as strings then.
                    ("string", _) | (_, "string") if self.spec.reduces() => true,
                    // Earlier releases record such decimals as strings.
                    ("string", "decimal") => true,
                    // Readers would unite these pairs, but committed values would become strings or be rounded.
                    ("date" | "timestamp", "string") => *lacks_order,
                    ("decimal", "float") => false,
                    _ => have_common_type(old, new),
                };
                if fits { fitting.push(run) } else { conflicting.push((run, old)) }
            }
            let has_values = |run| sampled(run).is_some();
            if conflicting.is_empty()
                || self.find_value(own, name, options, &|_, _| true).is_none()
                || fitting.into_iter().any(has_values)
            {
                continue;
            }
            if !has_values(own) {
                if let Some((latest, old)) = conflicting.into_iter().find(|(run, _)| has_values(run))
                    && let Some(cell) = latest.column(name).and_then(|old| self.late_misfit(own, name, old, options))
                {
                    return Err(self.refusal(
                        &format!("whose column {name:?} is {old}, which would misread the value {cell:.80}"),
                        "nothing was appended; that value follows many empty cells, so sort the rows by its column to have its \
                         type and notation inferred",
                    ));
                }
                continue;
            }
            // Readers get strings for timestamps with nanoseconds, and for the times of day that some releases record as ints.
            let differs = |&(run, old): &_| {
                let Some((mut head, index)) = sampled(run) else {
                    return own.column(name).is_some_and(|new| self.changes_late_value(run, name, new, options));
                };
                head.restore_type(index, ColumnType::Timestamp, false);
                let is_text = head.schema.columns[index].ty == ColumnType::String && !head.needs_date_order(index);
                !(is_text && matches!((old, new), ("int" | "timestamp", "string")))
            };
            if let Some((_, old)) = conflicting.into_iter().find(differs) {
                return Err(self.type_conflict(name, old, new));
            }
        }
        Ok(())
    }

    /// Returns whether the column `name` of `run` begins with dates that do not show the order of day and month.
    pub(super) fn lacks_date_order(&self, run: &DatasetRun, name: &str, options: InferOptions) -> bool {
        self.sampled(run, name, options).is_some_and(|(head, index)| head.needs_date_order(index))
    }

    /// Returns a cell of the column `name` in `run` that is invalid in `old`, or has another value there than in the
    /// standard notation.
    fn late_misfit(&self, run: &DatasetRun, name: &str, old: WrittenColumn, options: InferOptions) -> Option<String> {
        let plain = WrittenColumn::new(old.ty, Spelling::default());
        self.find_value(run, name, options, &|cell, is_text| {
            let read = if is_text { old } else { plain };
            !read.fits_cell(cell) || plain.key(cell).is_some_and(|key| read.key(cell) != Some(key))
        })
    }

    /// Returns whether `run` has a value beyond the samples of its files that would have another text as a value of `new`.
    fn changes_late_value(&self, run: &DatasetRun, name: &str, new: WrittenColumn, options: InferOptions) -> bool {
        let is_changed = |cell: &str, _| new.plain_text(cell).is_none_or(|text| text != cell);
        run.files.iter().any(|file| file.bytes > SAMPLED_BYTES)
            && self.find_value(run, name, options, &is_changed).is_some()
    }

    /// Returns the first value of the column `name` in `run` that `is_wanted`.
    pub(super) fn find_value(
        &self,
        run: &DatasetRun,
        name: &str,
        options: InferOptions,
        is_wanted: &dyn Fn(&str, bool) -> bool,
    ) -> Option<String> {
        let mut found = None;
        let mut check = |cell: &str, is_text: bool| {
            let is_null = cell.is_empty() && options.format == TableFormat::Csv;
            found = (!is_null && is_wanted(cell, is_text)).then(|| cell.to_owned());
            found.as_ref().map(|_| true)
        };
        run.files.iter().any(|file| self.first_cell(file, name, options, &mut check) == Some(Some(true)));
        found
    }

    /// Fails if a directory of `run` has a decimal such as `1.125` in a local notation. Such keys are recorded as strings,
    /// so it would be read, and replaced, as another number.
    pub(super) fn check_decimal_partitions(&self, run: &DatasetRun) -> Result<(), DatasetError> {
        let JobKind::Map { schema, .. } = &self.spec.kind else { return Ok(()) };
        if (schema.format, self.splitter.format) != (TableFormat::Csv, RowFormat::Csv) || self.spec.reduces() {
            return Ok(());
        }
        for (level, name) in self.splitter.partition_by.iter().enumerate() {
            let copied = schema.columns.iter().find(|own| same_name(&own.name, self.spec.old_name(name)));
            let copied = copied.filter(|own| !self.spec.set.contains_key(&own.variable));
            let Some(column) = copied.filter(|own| own.ty == ColumnType::Decimal(None)) else { continue };
            let [own, plain] =
                [column.spelling, Spelling::default()].map(|spelling| WrittenColumn::new(column.ty, spelling));
            let is_ambiguous = |text: &String| own.key(text) != plain.key(text) && own.evident_key(text).is_none();
            if let Some(text) = run.partition_texts(level, name).into_iter().find(is_ambiguous) {
                return Err(DatasetError::InvalidData {
                    message: format!(
                        "--partition-by: the directory of {name:?} with {text:?} could be read as another number"
                    ),
                    hint: Some(
                        "nothing was committed; declare the places, as in decimal(3), so that the notation is recorded",
                    ),
                });
            }
        }
        Ok(())
    }

    /// Fails if `run` has durations in another unit than a run in `kept`. Readers could not tell their ints apart.
    pub(super) fn check_durations(&self, run: &DatasetRun, kept: &Manifest) -> Result<(), DatasetError> {
        let stored = kept.runs.iter().filter(|old| old.has_rows() && run.has_rows()).flat_map(|old| &old.durations);
        for (name, old) in stored {
            if let Some((_, new)) = run.durations.iter().find(|(own, new)| same_name(own, name) && *new != old) {
                return Err(self.refusal(
                    &format!("whose column {name:?} is {old}, and not {new}"),
                    "nothing was appended; text has durations as ints, so convert them to the dataset's unit in --set",
                ));
            }
        }
        Ok(())
    }

    /// Returns the schema of one of the run's files, staged or published, in whose sample `column` has a value, and the
    /// column's index.
    fn sampled(&self, run: &DatasetRun, column: &str, options: InferOptions) -> Option<(Inferred, usize)> {
        for file in run.files.iter().filter(|file| file.rows > 0) {
            let sample = self.open_file(file).and_then(|file| read_sample(file, options, INFER_ROWS_MAX).ok());
            let Some(mut head) = sample.and_then(|(head, is_whole)| infer_written(&head, is_whole, options)) else {
                continue;
            };
            let Some(index) = head.schema.columns.iter().position(|own| same_name(&own.name, column)) else { continue };
            if head.empty.contains(&index) && !head.is_whole {
                let (mut source, mut bytes) = (self.open_file(file)?.take(SAMPLED_BYTES), Vec::new());
                source.read_to_end(&mut bytes).ok()?;
                head.fill_empty(&[index], &bytes, bytes.len() as u64 >= file.bytes);
            }
            if !head.empty.contains(&index) {
                return Some((head, index));
            }
        }
        None
    }

    /// Records the decimals without a fixed number of places, which Parquet would hold as strings. Their type decides
    /// whether the run records their spelling.
    pub(super) fn record_decimals(&mut self, program: &JobProgram) {
        for name in program.varying_decimals() {
            if !self.is_partition(&name) {
                self.run.columns.entry(name).and_modify(|ty| *ty = ColumnType::Decimal(None).name().into());
            }
        }
    }
}

/// Records how text holds the columns of `program` that formulas read as ints, or not at all: times of day as strings,
/// durations without their unit, and lists, structs and bytes.
pub(super) fn record_stored_types(run: &mut DatasetRun, program: &JobProgram, partition_by: &[String]) {
    let Some(schema) = empty_results(program).ok().and_then(|header| schema_of(&header).ok()) else { return };
    record_other_types(&mut run.columns, &schema, partition_by);
    for field in schema.fields() {
        match (field.data_type(), run.columns.get_mut(field.name())) {
            (DataType::Time32(_) | DataType::Time64(_), Some(ty)) => *ty = ColumnType::String.name().into(),
            (ty, _) => record_durations(run, field.name(), ty),
        }
    }
}

/// Records the durations in a value of the type `ty`. Those in a struct have dotted names.
fn record_durations(run: &mut DatasetRun, name: &str, ty: &DataType) {
    use DataType as T;
    match ty {
        T::Duration(_) => drop(run.durations.insert(name.to_owned(), type_name(ty))),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => record_durations(run, name, item.data_type()),
        // Writers give different names to the key and the value.
        T::Map(entry, _) if let T::Struct(fields) = entry.data_type() => {
            for (part, field) in ["key", "value"].iter().zip(fields) {
                record_durations(run, &format!("{name}.{part}"), field.data_type());
            }
        }
        T::Struct(fields) => {
            fields
                .iter()
                .for_each(|field| record_durations(run, &format!("{name}.{}", field.name()), field.data_type()));
        }
        _ => {}
    }
}

/// Adds the columns of `schema` that have no type in formulas, other than partitions, to the `columns` of a text run.
pub(super) fn record_other_types(columns: &mut BTreeMap<String, String>, schema: &Schema, partition_by: &[String]) {
    for name in schema.fields().iter().map(|field| field.name()).filter(|name| !partition_by.contains(name)) {
        columns.entry(name.clone()).or_insert_with(|| OTHER_TYPE.into());
    }
}

/// Returns the name of the type that readers get for a `recorded` one.
fn as_read(recorded: &str) -> &str {
    if recorded == OTHER_TYPE { ColumnType::String.name() } else { recorded }
}

/// Returns the name of the type that `run` recorded for `column`, [as it is read](as_read).
fn type_in<'r>(run: &'r DatasetRun, column: &str) -> Option<&'r str> {
    let respelled = || run.columns.iter().find(|(own, _)| same_name(own, column)).map(|(_, ty)| ty);
    run.columns.get(column).or_else(respelled).map(|ty| as_read(ty))
}

/// Returns whether readers can find a common type for the two named types. An unknown type is assumed to be compatible.
fn have_common_type(one: &str, other: &str) -> bool {
    one == other
        || ColumnType::named(one)
            .zip(ColumnType::named(other))
            .is_none_or(|(one, other)| common_text_type(one, other).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_schema::{Field, TimeUnit};

    #[test]
    fn nested_durations_are_recorded_under_dotted_names() {
        let (seconds, millis) = (DataType::Duration(TimeUnit::Second), DataType::Duration(TimeUnit::Millisecond));
        let (key, value) = (Field::new("k", DataType::Utf8, false), Field::new("v", millis, true));
        let fields = vec![
            Field::new("laps", DataType::new_list(seconds, true), true),
            Field::new_map("waits", "entries", key, value, false, true),
            Field::new("count", DataType::Int64, true),
        ];
        let mut run = DatasetRun::default();
        record_durations(&mut run, "race", &DataType::Struct(fields.into()));
        let expected = [("race.laps", "Duration(s)"), ("race.waits.value", "Duration(ms)")];
        assert_eq!(run.durations, expected.map(|(name, ty)| (name.into(), ty.into())).into());
    }
}
