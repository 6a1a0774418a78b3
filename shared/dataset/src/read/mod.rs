//! Opens a table: finds its files, copies those that workers cannot read in place, and infers the schema.

mod copying;
mod dialect;
mod differences;
mod digest;
mod envelopes;
mod find;
mod format;
mod frames;
mod guesses;
mod json;
mod later_rows;
mod local;
mod local_windows;
mod many;
mod meanings;
mod occurrences;
mod options;
mod part;
mod path_columns;
mod pattern;
mod probe;
mod rejects;
mod requote;
mod rewrite;
mod roles;
mod sheet;
mod sheet_archive;
mod snapshot;
mod statistics;
mod times;
mod versions;
mod written;

pub(crate) use dialect::decoded_head;
pub use dialect::{Dialect, Quote, TextEncoding};
pub use digest::{listings, try_listings};
pub use find::names_files;
pub use format::format_of_extension;
pub(crate) use format::{detect_format, format_of_name, is_spreadsheet};
pub use local::LocalTable;
pub use meanings::WordMeanings;
pub use options::{ReadOptions, TableUse, words_of};
pub use statistics::ColumnStatistics;
pub use versions::DatasetVersion;
pub(crate) use versions::selects_rows;

use crate::cancel::Cancel;
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use crate::temporary::is_memory_file;
use many::InferredTable;
use parking_lot::Mutex;
use part::{PartReader, ReadyPart};
use quipu_calc::ordering::formula_of;
use quipu_calc::reduce;
use quipu_calc::table::dataset::{DatasetIndex, given_type};
use quipu_calc::table::{self, ColumnRole, NOTES_MAX, TableWarning};
use quipu_node::config::Config;
use quipu_spec::dataset::{Dataset, PartLocation, TablePart};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, TableColumn, TableFormat, TableInput, TableSchema};
use quipu_spec::lookup::LookupJoin;
use std::collections::BTreeSet;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempPath;

/// Opens files, directories, glob patterns and URLs as one table; `-` is standard input. This function blocks.
///
/// Files are ordered by name. Compressed files, spreadsheets, pipes and other CSV dialects are converted into temporary
/// copies, which live as long as the returned value.
///
/// # Errors
/// If an input is missing or malformed, the options do not fit it, or `cancel` was triggered.
pub fn open(paths: &[PathBuf], options: &ReadOptions, cancel: &Cancel) -> Result<OpenDataset, DatasetError> {
    open_within(paths, options, SharedStorage::for_user(&options.limits), cancel)
}

/// Like [`open`], but lists and reads only the locations that `storage` allows. Set [`ReadOptions::shared`] to forbid
/// temporary copies.
///
/// # Errors
/// In the same cases as [`open`], and if `storage` does not allow an input.
pub fn open_within(
    paths: &[PathBuf],
    options: &ReadOptions,
    storage: SharedStorage,
    cancel: &Cancel,
) -> Result<OpenDataset, DatasetError> {
    let opened = OpenDataset::read(paths, PartReader::new(options, storage, cancel));
    // After a cancellation, report `Cancelled` instead of any other error, because cancelling removes the temporary
    // copies and can make the read fail in any way.
    if cancel.is_cancelled() { Err(DatasetError::Cancelled) } else { opened }
}

/// A table with a known schema, whose parts workers can read by path or URL.
pub struct OpenDataset {
    parts: Vec<TablePart>,
    /// The file's name, or the number of files, for messages.
    pub name: String,
    /// The names and types of the table's columns.
    pub schema: TableSchema,
    /// Indexes of the columns that have no explicit type and no value in the sampled rows.
    pub empty: Vec<usize>,
    pub(crate) has_rows: bool,
    /// Whether the schema was inferred from all rows.
    is_whole: bool,
    /// Messages about what was detected or guessed while the files were read.
    pub notes: Vec<String>,
    /// The subset of `notes` that warn that the job's result may not be what the user intends.
    pub warnings: Vec<String>,
    /// Warnings about the table's directories that leave the job's result valid. They are no errors in strict mode.
    pub advisories: Vec<String>,
    /// A hint that suggests a read option that the table seems to need. It is shown if the job is rejected.
    pub advice: Option<String>,
    /// Whether all files of the table are spreadsheets.
    pub is_spreadsheet: bool,
    /// Whether opening the table with [`TableUse::wants_other_schema`] may give another schema. That schema includes some
    /// of the files that the job's condition excludes, and its partition columns are strings if they have
    /// no values, or the value `NULL`.
    pub has_other_schema: bool,
    /// Pairs of a column's variable name and a hint. For a string column that looks like numbers or dates, the hint
    /// says how to read it as that type.
    hints: Vec<(String, String)>,
    /// The headers of the columns whose numbers are stored as text.
    stored_as_text: Vec<String>,
    /// The explicit column types, as `NAME=TYPE,..`.
    types: String,
    options_fingerprint: String,
    /// The indexes of columns that are empty in the sample, may have values in later rows, and have a type that matters
    /// to the job.
    undecided: Vec<usize>,
    /// Whether an empty column that the job needs may have values in later rows.
    pub has_unseen_rows: bool,
    versions: Vec<DatasetVersion>,
    storage: SharedStorage,
    /// Keeps the temporary copies alive.
    copies: Vec<TempPath>,
    unfinished: Mutex<Option<UnfinishedCopy>>,
}

// A panic cannot leave the `unfinished` mutex inconsistent, so callers may pass an `OpenDataset` into `catch_unwind`.
impl UnwindSafe for OpenDataset {}
impl RefUnwindSafe for OpenDataset {}

/// The temporary copy of a single-file table, which a background thread is still writing.
pub struct UnfinishedCopy {
    ready: ReadyPart,
    options: ReadOptions,
    /// The warnings that were already reported for the start of the file.
    known: Vec<String>,
}

impl UnfinishedCopy {
    /// Waits until the copy is complete, and returns the new warnings that the rest of the file causes.
    ///
    /// # Errors
    /// If the file is corrupt, or its copy exceeds a size limit.
    pub fn finish(self) -> Result<Vec<String>, DatasetError> {
        let Self { mut ready, options, known } = self;
        if let Some(copy) = ready.background.take() {
            copy.finish().map_err(|error| DatasetError::convert(&ready.part.name, error))?;
        }
        let cancel = Cancel::default();
        let reader = PartReader::new(&options, SharedStorage::for_user(&options.limits), &cancel);
        let warnings = reader.infer_unless_empty(&ready, table::INFER_ROWS_MAX)?.map(|inferred| inferred.warnings);
        Ok(warnings.into_iter().flatten().map(|warning| warning.text).filter(|text| !known.contains(text)).collect())
    }
}

impl OpenDataset {
    fn read(paths: &[PathBuf], mut reader: PartReader<'_>) -> Result<Self, DatasetError> {
        let InferredTable { parts: mut ready, inferred, versions, advisories, has_other_schema } =
            reader.table(paths)?;
        let PartReader { options, storage, .. } = reader;
        let usage = &options.usage;
        let name = if let [one] = &ready[..] { one.part.name.clone() } else { format!("{} files", ready.len()) };
        let (order_doubts, stored_as_text) = (inferred.order_doubts().to_vec(), inferred.stored_as_text().to_vec());
        let (mut hints, schema) = (inferred.hints().to_vec(), inferred.schema);
        for computed in &usage.computed {
            table::check_output_name(&schema, computed).map_err(|error| DatasetError::Table(error.in_part(&name)))?;
        }
        let remarks: BTreeSet<&String> = ready.iter().flat_map(|ready| &ready.remarks).collect();
        let mut notes: Vec<String> = remarks.into_iter().take(NOTES_MAX).cloned().collect();
        if schema.format == TableFormat::Csv && schema.delimiter != b',' && options.delimiter.is_none() {
            notes.push(format!("its columns are separated by {:?}", char::from(schema.delimiter)));
        }
        notes.extend(inferred.notes);
        let types = options.types_text();
        let words: BTreeSet<String> = usage.words.iter().map(|word| word.to_lowercase()).collect();
        let is_used = |column: &&TableColumn| usage.parses(column);
        let used: BTreeSet<&String> = schema.columns.iter().filter(is_used).map(|column| &column.name).collect();
        let applies = |warning: &TableWarning| warning.column.as_ref().is_none_or(|name| used.contains(name));
        let known = inferred.warnings.iter().map(|warning| warning.text.clone()).collect();
        let (mut applying, mut others): (Vec<_>, Vec<_>) = inferred.warnings.into_iter().partition(applies);
        let sorted = schema.columns.iter().filter(|column| usage.has(ColumnRole::Sorted, column));
        let sorted: Vec<&String> = sorted.map(|column| &column.name).collect();
        for doubt in order_doubts.into_iter().filter(|doubt| doubt.column.iter().any(|name| sorted.contains(&name))) {
            notes.retain(|note| *note != doubt.text);
            others.retain(|other| *other != doubt);
            if !applying.iter().any(|known| known.text.starts_with(&doubt.text)) {
                applying.push(doubt);
            }
        }
        let texts = |warnings: Vec<TableWarning>| warnings.into_iter().take(NOTES_MAX).map(|warning| warning.text);
        let warnings: Vec<String> = texts(applying).collect();
        notes.extend(texts(others).chain(warnings.iter().cloned()));
        let mut empty = inferred.empty;
        empty.retain(|index| given_type(&types, &schema.columns[*index].name).is_none());
        let needs_type = |index: &usize| {
            let roles = [ColumnRole::Calculated, ColumnRole::Compared, ColumnRole::Sorted];
            roles.into_iter().any(|role| usage.has(role, &schema.columns[*index]))
        };
        let has_unseen_rows = ready.iter().any(|ready| ready.may_have_later_values);
        let undecided: Vec<usize> =
            if has_unseen_rows { empty.iter().copied().filter(needs_type).collect() } else { Vec::new() };
        let variables = undecided.iter().map(|index| &schema.columns[*index].variable);
        hints.extend(variables.map(|variable| (variable.clone(), undecided_warning(variable))));
        let other_sheets = || ready.iter().find_map(|ready| ready.sheet.as_ref()?.choice.clone());
        let advice = ready.iter().find_map(|ready| ready.advice.clone());
        let advice = advice.or_else(|| if words.is_empty() { None } else { other_sheets() });
        // Drop the general advice if a column that the job names has its own hint, which `surprise` returns.
        let has_hint = hints.iter().any(|(variable, _)| words.contains(&variable.to_lowercase()));
        let advice = if has_hint { None } else { advice };
        let is_spreadsheet = ready.iter().all(|ready| ready.sheet.is_some());
        let parts = ready.iter().map(|ready| ready.part.clone()).collect();
        let copies = ready.iter_mut().filter_map(|ready| ready.copy.take()).collect();
        let growing = ready.pop().filter(|ready| ready.background.is_some());
        let unfinished = Mutex::new(growing.map(|ready| UnfinishedCopy { ready, options: options.clone(), known }));
        Ok(Self {
            parts,
            name,
            schema,
            empty,
            has_rows: inferred.rows_seen > 0,
            is_whole: inferred.is_whole,
            notes,
            warnings,
            advisories,
            advice,
            is_spreadsheet,
            has_other_schema,
            hints,
            stored_as_text,
            types,
            options_fingerprint: options.fingerprint(),
            undecided,
            has_unseen_rows,
            versions,
            storage,
            copies,
            unfinished,
        })
    }

    /// Takes the temporary copy that is still being written, if any. See [`TableUse::may_overlap`].
    pub fn take_unfinished(&self) -> Option<UnfinishedCopy> {
        self.unfinished.lock().take()
    }

    /// For a range lookup whose end column is entirely empty (every range is open-ended), gives the end column the type
    /// of the start column.
    pub fn type_open_ends(&mut self, join: &LookupJoin) {
        let columns = &mut self.schema.columns;
        let index = |name: &String| columns.iter().position(|column| [&column.name, &column.variable].contains(&name));
        let (from, to) = (join.as_of.as_ref().and_then(|key| index(&key.column)), join.to.as_ref().and_then(index));
        if let Some((from, to)) = from.zip(to).filter(|(_, to)| self.empty.contains(to)) {
            (columns[to].ty, columns[to].needs_offset) = (columns[from].ty, columns[from].needs_offset);
            columns[to].spelling = columns[from].spelling;
        }
    }

    /// Returns a warning for each column that had no value to infer its type from, is a string in `schema`, and is used
    /// by the job in a calculation or an ordering.
    pub fn untyped_columns(&self, schema: &TableSchema) -> Vec<String> {
        let columns = self.undecided.iter().filter_map(|index| schema.columns.get(*index));
        columns
            .filter(|column| column.ty == ColumnType::String)
            .map(|column| undecided_warning(&column.variable))
            .collect()
    }

    /// Returns whether the numbers of the column called `name` are stored as text.
    pub fn stores_as_text(&self, name: &str) -> bool {
        self.column_index(name).is_some_and(|index| self.stored_as_text.contains(&self.schema.columns[index].name))
    }

    /// Changes this lookup table's key `column` from an inferred float to a string, if the matching key `on` of the
    /// job's `table` holds numeric codes as strings. The two keys are then compared as text.
    pub fn match_codes(&mut self, column: &str, table: &Self, on: &str) {
        let (Some(own), Some(theirs)) = (self.column_index(column), table.column_index(on)) else { return };
        let (is_text, theirs) = (self.stores_as_text(column), &table.schema.columns[theirs]);
        let has_codes = table.stores_as_text(on) || given_type(&table.types, &theirs.name).is_some();
        let own = &mut self.schema.columns[own];
        let is_inferred = !self.schema.format.is_columnar() && given_type(&self.types, &own.name).is_none();
        // Only float keys are changed, because int keys already match text by their numeric value.
        if theirs.ty == ColumnType::String && (has_codes || is_text) && own.ty == ColumnType::Float && is_inferred {
            own.ty = ColumnType::String;
            let about = format!("column {:?} ", own.variable);
            self.warnings.retain(|warning| !warning.starts_with(&about));
        }
    }

    fn column_index(&self, name: &str) -> Option<usize> {
        let name = quipu_calc::syntax::unquoted(name).unwrap_or_else(|| name.to_owned());
        table::column_of(&self.schema, &name).or_else(|| table::similar_column(&self.schema, &name))
    }

    /// Returns the versions of the datasets that the table's files belong to, and of the directories that were searched.
    pub fn versions(&self) -> &[DatasetVersion] {
        &self.versions
    }

    /// Returns a text that identifies the options with which the table was read.
    pub fn options_fingerprint(&self) -> &str {
        &self.options_fingerprint
    }

    /// Returns the table's files and objects, in row order.
    pub fn parts(&self) -> &[TablePart] {
        &self.parts
    }

    /// Returns this table as the input of a `map` job, for workers that can open the same paths and URLs. `self` must
    /// outlive the job.
    pub fn input(&self) -> TableInput {
        match self.local_file() {
            Some(path) => TableInput::Shared { path: path.display().to_string(), version: None },
            None => TableInput::Dataset(Dataset { parts: self.parts.clone(), upload: None }),
        }
    }

    /// Returns whether any part of the table is a temporary copy.
    pub fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Returns the number of the table's files and objects.
    pub fn files(&self) -> usize {
        self.parts.len()
    }

    /// Returns the table's path, if it is a single local file with no columns derived from its path.
    pub fn local_file(&self) -> Option<&Path> {
        match &self.parts[..] {
            [TablePart { place: PartLocation::Shared { path, .. }, values, .. }] if values.is_empty() => {
                Some(path.as_ref())
            }
            _ => None,
        }
    }

    /// Returns a [`LocalTable`] for reading the rows in this process. `self` must outlive the returned value.
    pub fn local(&self, config: &Config) -> LocalTable {
        let index = DatasetIndex::new(self.parts.clone(), self.schema.clone(), Arc::new(self.storage.clone()));
        LocalTable::new(index, self.schema.clone(), self.local_file().is_some_and(is_memory_file), config)
    }

    /// Returns a hint if a column named in `words` was unexpectedly read as text, or if the header was not split at its
    /// delimiter.
    pub fn surprise(&self, words: &BTreeSet<String>) -> Option<String> {
        let is_named = |variable: &str| words.iter().any(|word| word.to_lowercase() == variable.to_lowercase());
        let hints = self.hints.iter().filter(|(variable, _)| is_named(variable)).map(|(_, hint)| hint);
        // A hint that is also a warning is about a column that the job calculates with.
        let hint = hints.min_by_key(|hint| !self.warnings.contains(hint)).cloned();
        if self.schema.format != TableFormat::Csv || self.schema.columns.len() != 1 {
            return hint;
        }
        let uncut = self.schema.columns.iter().find_map(|column| {
            let cuts =
                |sign: &char| column.name.contains(*sign) && column.name.split(*sign).any(|word| words.contains(word));
            let sign = ",;\t|: ".chars().find(cuts)?;
            Some(format!("{:?} is one column; if it is several, give --delimiter {sign:?}", column.name))
        });
        hint.or(uncut)
    }

    /// If a column named in `words` was inferred as a date or timestamp, returns a hint on how to read it as text
    /// instead.
    pub fn dates_as_text(&self, words: &BTreeSet<String>) -> Option<String> {
        let mut named = self.schema.columns.iter().filter(|column| words.contains(&column.variable));
        let column = named.find(|column| matches!(column.ty, ColumnType::Date | ColumnType::Timestamp))?;
        let (name, ty) = (&column.variable, column.ty.name());
        (!self.schema.format.is_columnar()).then(|| format!("{name} is a {ty}; --types {name}=string reads it as text"))
    }

    /// If a column of strings is itself the argument of an aggregate of numbers, returns a hint on how to convert it.
    pub fn strings_as_numbers(&self, spec: &JobSpec) -> Option<String> {
        let JobKind::Map { formula, .. } = &spec.kind else { return None };
        let named =
            spec.aggregates.iter().map(|own| (&own.reduction, [own.of.as_ref().or(Some(formula)), own.with.as_ref()]));
        let all = spec.reductions.iter().map(|reduction| (reduction, [Some(formula), None])).chain(named);
        let numeric = all.filter(|(own, _)| !reduce::takes(own, ColumnType::String));
        let column = numeric.flat_map(|(_, arguments)| arguments).flatten().find_map(|argument| {
            let is_named = |column: &TableColumn| [&*column.variable, &column.name].contains(&argument.trim());
            self.schema.columns.iter().find(|column| column.ty == ColumnType::String && is_named(column))
        })?;
        let name = formula_of(&column.variable);
        Some(format!("{name} is a string; if it holds numbers, number({name}) converts them"))
    }

    /// If `name` is a dotted name within a nested column of a columnar table, returns a hint with the column's type.
    pub fn nested_column(&self, name: &str) -> Option<String> {
        let (root, _) = name.split_once('.')?;
        let types = table::arrow_schema(&self.schema).ok()??;
        let mut columns = self.schema.columns.iter().zip(types.fields().iter().map(|field| field.data_type()));
        let (column, ty) = columns.find(|(column, ty)| ty.is_nested() && column.variable == root)?;
        Some(format!(
            "column {:?} is {:.300}; a formula reads the numbers, strings, booleans and times in it, by their exact names",
            column.variable,
            ty.to_string()
        ))
    }

    /// Returns a hint on how to declare a column, if the table is JSON and may have keys that were not sampled.
    pub fn later_keys(&self) -> Option<String> {
        let hint = "the columns are the keys of the first rows; declare a later key with --types, as in NAME=int";
        (self.schema.format == TableFormat::Ndjson && !self.is_whole).then(|| hint.to_owned())
    }

    /// Returns the names of the table's files and objects, as messages show them.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|part| part.name.as_str())
    }
}

fn undecided_warning(name: &str) -> String {
    format!(
        "column {name:?} has no value in the rows that types are inferred from, and is read as text; --types {name}=float reads \
         numbers, and {name}=string confirms the text"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;

    fn types(table: &OpenDataset) -> Vec<(&str, &str)> {
        table.schema.columns.iter().map(|c| (c.variable.as_str(), c.ty.name())).collect()
    }

    #[test]
    fn format_is_detected_from_name_or_content() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text, format) in [
            ("a.csv", "x,y\n1,2.5\n", TableFormat::Csv),
            ("a.tsv", "x\ty\n1\t2.5\n", TableFormat::Csv),
            ("a.ndjson", "{\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a.JSONL", "{\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a.data", "\n {\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a", "x,y\n1,2.5\n", TableFormat::Csv),
            ("b.csv", "x;y\n1;2.5\n", TableFormat::Csv),
            ("a.json", "[{\"x\":1,\n\"y\":2.5}]", TableFormat::Ndjson),
        ] {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            let table = open(&[path], &ReadOptions::default(), &Cancel::default())
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(table.schema.format, format, "{name}");
            assert_eq!(types(&table), [("x", "int"), ("y", "float")], "{name}");
        }
    }

    #[test]
    fn read_options_override_the_detected_delimiter_and_types() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.csv");
        fs::write(&path, "x;y\n1;2\n").unwrap();
        let given = ReadOptions {
            delimiter: Some(b';'),
            types: vec!["x=float".into(), "y=string".into()],
            ..ReadOptions::default()
        };
        assert_eq!(types(&open(&[path], &given, &Cancel::default()).unwrap()), [("x", "float"), ("y", "string")]);
    }

    #[test]
    fn listed_files_have_canonical_paths() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["table", "other"] {
            fs::create_dir(at(name)).unwrap();
            fs::write(at(name).join("é.csv"), "x\n1\n").unwrap();
        }
        for (link, target) in [("latest", "table"), ("table/a.csv", "../other/é.csv"), ("table/b", "../other")] {
            std::os::unix::fs::symlink(target, at(link)).unwrap();
        }
        for input in ["table", "latest", "latest/.//**/*.csv"] {
            let table = open(&[at(input)], &ReadOptions::default(), &Cancel::default()).unwrap();
            assert_eq!(table.files(), 3);
            for part in table.parts() {
                let path = fs::canonicalize(&part.name).unwrap().display().to_string();
                assert_eq!(part.place, PartLocation::Shared { path, version: None });
            }
        }
    }

    fn gzip_file(directory: &Path) -> PathBuf {
        let path = directory.join("a.csv.gz");
        let mut out = flate2::write::GzEncoder::new(fs::File::create(&path).unwrap(), flate2::Compression::fast());
        out.write_all(b"x,y\n1,2.5\n3,4\n").unwrap();
        out.finish().unwrap();
        path
    }

    #[test]
    fn temporary_copy_is_removed_when_its_table_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let table = open(&[gzip_file(directory.path())], &ReadOptions::default(), &Cancel::default()).unwrap();
        assert_eq!(table.local(&Config::default()).count_rows().unwrap(), 2);
        let copy = table.local_file().unwrap().to_owned();
        drop(table);
        assert!(!copy.exists());
    }

    #[test]
    fn cancellation_removes_temporary_copies() {
        let directory = tempfile::tempdir().unwrap();
        let cancel = Cancel::default();
        let table = open(&[gzip_file(directory.path())], &ReadOptions::default(), &cancel).unwrap();
        let copy = table.local_file().unwrap();
        assert!(copy.exists());
        cancel.cancel();
        assert!(!copy.exists());
    }

    #[test]
    fn opening_a_table_fails_after_cancellation() {
        let directory = tempfile::tempdir().unwrap();
        let cancel = Cancel::default();
        cancel.cancel();
        let opened = open(&[gzip_file(directory.path())], &ReadOptions::default(), &cancel);
        assert!(matches!(opened, Err(DatasetError::Cancelled)));
    }
}
