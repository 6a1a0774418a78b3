//! Combines files into one table: prunes them by their partitions, and unifies their schemas.

use super::envelopes::{ignored_keys_warning, shared_key_warning};
use super::find::{FoundTable, find, too_many_files};
use super::format::format_of_name;
use super::guesses::title_warning;
use super::part::{PartReader, ReadyPart};
use super::path_columns::holds;
use super::pattern::{FileOrigin, FoundFile};
use super::sheet::differing_sheets_warning;
use super::versions::DatasetVersion;
use super::written::{keep_misread_as_text, restore_types};
use crate::dir::WrittenTypes;
use crate::dir::layout::{directory_names, enclosing_dirs};
use crate::error::DatasetError;
use quipu_calc::formula::constant;
use quipu_calc::syntax::is_identifier;
use quipu_calc::table::cell::is_null_word;
use quipu_calc::table::columnar::{WideKeySearch, same_name};
use quipu_calc::table::dataset::{
    OPENED_AT_ONCE, PartOpener, PathColumn, UnionOptions, WrittenColumn, given_type, in_parallel, respell_keys,
    respelled_keys, unite,
};
use quipu_calc::table::{
    ColumnRole, INFER_ROWS_MAX, Inferred, RECORD_BYTES_MAX, TableError, TableWarning, column_of, is_positional,
};
use quipu_spec::dataset::{PartLocation, directory_of};
use quipu_spec::job::{ColumnType, Scalar, Spelling, TableColumn, TableFormat};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of rows that are sampled from every file, in addition to the first rows of the table.
pub(super) const ROWS_OF_EACH: u64 = 100;
/// Limits on the rows and files that are searched for digits that formulas lose. A larger table is assumed to contain
/// nonzero nanoseconds.
pub(super) const SEARCHED_ROWS_MAX: u64 = 1 << 20;
pub(super) const SEARCHED_FILES_MAX: usize = 32;
/// Limits on the excluded files that are consulted for a schema, and on the size of the temporary copy of each.
const CONSULTED_FILES_MAX: usize = 4;
const CONSULTED_COPY_BYTES_MAX: u64 = 8 << 20;
/// Bytes per read while a file is copied.
const COPIED_AT_ONCE: usize = 1 << 20;

/// A file, paired with the values of its path-derived columns (partition values and the file name column).
pub(super) type Valued = (FoundFile, Vec<Option<String>>);
/// A file with its schema, which it may share with other files.
pub(super) type InferredPart = (ReadyPart, Arc<Inferred>);

/// The parts of a table, and their common schema.
pub(super) struct InferredTable {
    pub(super) parts: Vec<ReadyPart>,
    pub(super) inferred: Inferred,
    /// The versions of the datasets that the parts belong to.
    pub(super) versions: Vec<DatasetVersion>,
    pub(super) advisories: Vec<String>,
    pub(super) has_other_schema: bool,
}

impl PartReader<'_> {
    pub(super) fn table(&mut self, paths: &[PathBuf]) -> Result<InferredTable, DatasetError> {
        let FoundTable { files, is_one, versions, types: written, warnings, mut advisories } =
            find(paths, &self.storage, self.options.limits.table_files_max)?;
        let (columns, files) = self.path_columns(files, !(is_one || self.options.no_partitions), &written);
        let (spellings, is_one_dataset) = written.spellings(files.iter().map(|(file, _)| file.name.as_str()));
        // The types and spellings of a single named file are inferred.
        self.use_manifests(written, &if is_one { BTreeMap::new() } else { spellings });
        let written = if is_one { &WrittenTypes::default() } else { &self.written };
        let (parts, mut inferred) = if let ([(file, _)], []) = (&files[..], &columns[..]) {
            let failure = |error: TableError| DatasetError::Table(error.in_part(&file.name));
            let ready = self.prepare(file, Vec::new(), self.options.usage.may_overlap)?;
            let inferred = self.infer(&ready, INFER_ROWS_MAX).map_err(failure)?;
            let mut parts = [(ready, Arc::new(inferred))];
            self.fill_empty_columns(&mut parts, written)?;
            restore_types(&mut parts, written, &self.options.types_text());
            let cuts = self.int96_warnings(&parts);
            advisories.extend(self.empty_pages_warning(&parts));
            let [(ready, inferred)] = parts;
            let mut inferred = Arc::unwrap_or_clone(inferred);
            inferred.apply_types(&self.options.types_text()).map_err(failure)?;
            inferred.warnings.extend(cuts);
            (vec![ready], inferred)
        } else {
            let (parts, mut united) =
                self.united(paths, &files, &columns, written, !is_one_dataset && !written.is_empty())?;
            united.warnings.extend(self.int96_warnings(&parts));
            advisories.extend(self.empty_pages_warning(&parts));
            if columns.len() > usize::from(self.options.file_column.is_some()) {
                let keys = is_one_dataset.then_some(&written.partition_by[..]);
                advisories.extend(parts.iter().find_map(|(ready, own)| shadowed_column(&ready.part.name, own, keys)));
            }
            (parts.into_iter().map(|(ready, _)| ready).collect(), united)
        };
        let guesses: Vec<_> = parts.iter().map(|ready| (ready.part.name.as_str(), &ready.guesses)).collect();
        let shared_key = shared_key_warning(&parts);
        if shared_key.is_none() {
            advisories.extend(ignored_keys_warning(&parts, |key| files.len() > 1 || self.options.usage.mentions(key)));
        }
        let sheets: Vec<_> =
            parts.iter().filter_map(|ready| Some((ready.part.name.as_str(), ready.sheet.as_ref()?))).collect();
        let guessed = [title_warning(&guesses), shared_key, differing_sheets_warning(&sheets)];
        let warnings = warnings.into_iter().chain(self.size_warning()).chain(guessed.into_iter().flatten());
        inferred.warnings.splice(..0, warnings.map(|text| TableWarning { column: None, text }));
        self.remark_on_times(&parts, &mut inferred)?;
        self.warn_of_merged_keys(&parts, &mut inferred)?;
        self.warn_of_types(&parts, &files, &columns, &mut inferred);
        advisories.extend(self.warn_of_differences(&parts, &mut inferred)?);
        advisories.extend(repeated_file(&parts));
        self.warn_of_wide_keys(&parts, &mut inferred, &mut advisories);
        let has_null_key = files.iter().any(|(_, values)| values.contains(&None));
        let has_other_schema =
            (has_null_key || parts.len() < files.len()) && files.iter().all(|(file, _)| may_reread(file));
        Ok(InferredTable { parts, inferred, versions, advisories, has_other_schema })
    }

    /// Unites several files. `is_mixed` is whether a dataset is read together with other files.
    fn united(
        &self,
        paths: &[PathBuf],
        files: &[Valued],
        columns: &[PathColumn],
        written: &WrittenTypes,
        is_mixed: bool,
    ) -> Result<(Vec<InferredPart>, Inferred), DatasetError> {
        let listed = files.len();
        let open = |files: &[Valued]| {
            if files.len() > self.options.limits.table_files_max {
                return Err(too_many_files(self.options.limits.table_files_max));
            }
            self.look_at(files, &columns[..columns.len() - usize::from(self.options.file_column.is_some())])
        };
        let kept = self.prune(files, columns)?;
        let (mut count, mut parts) = (kept.len(), open(&kept)?);
        let known = || parts.iter().flat_map(|(_, own)| &own.schema.columns).chain(columns.iter().map(|own| &own.0));
        let distinct_names = &written.distinct_spellings();
        // If only excluded files had `v`, that name would select the column `V`.
        let lacks_spelling = || distinct_names.iter().any(|name| known().all(|column| column.name != *name));
        let misreads = |column: &TableColumn| self.options.usage.condition.misreads(&column.variable);
        if count < listed && (known().any(misreads) || lacks_spelling()) {
            (count, parts) = (listed, open(files)?);
        } else if count < listed && parts.iter().all(|part| self.may_be_empty_page(part)) {
            parts = open_beside_excluded(files, &kept, open).unwrap_or(parts);
        }
        if parts.is_empty() {
            let message = self.size_warning().unwrap_or_else(|| "all files of the table are empty".into());
            return Err(DatasetError::data(message));
        }
        self.fill_empty_columns(&mut parts, written)?;
        restore_types(&mut parts, written, &self.options.types_text());
        let skipped = drop_other_texts(&mut parts, paths);
        let named: Vec<_> = parts.iter().map(|(ready, inferred)| (ready.part.name.as_str(), &**inferred)).collect();
        self.check_file_column(&named, columns)?;
        let (usage, types) = (&self.options.usage, self.options.types_text());
        // Treat all columns as read only for a text table. For a columnar table, the job's compiler determines exactly
        // which columns are needed.
        let parses_all = usage.types_all && !named[0].1.schema.format.is_columnar();
        let is_read = |column: &TableColumn| parses_all || self.is_named(column);
        // A text dataset may have a column's digits in one file and its words in another. They are strings, as they
        // would be in a single file.
        let is_text_dataset = !is_mixed && !named[0].1.schema.format.is_columnar();
        let must_agree =
            |column: &TableColumn| is_read(column) && !(is_text_dataset && written.may_be_string(&column.name));
        let replaced_nulls = &usage.replaced_nulls;
        let options = UnionOptions { types: &types, is_read: &must_agree, replaced_nulls, distinct_names };
        let unite_with = |others: &[InferredPart], options| -> Result<_, DatasetError> {
            let others = others.iter().map(|(ready, own)| (ready.part.name.as_str(), &**own));
            let all = Vec::from_iter(named.iter().copied().chain(others));
            let mut united = unite(&all, columns, options)?;
            if is_mixed && !united.schema.format.is_columnar() {
                keep_misread_as_text(&mut united, &all, written)?;
            }
            Ok(united)
        };
        let excluded = || self.sample_excluded(files, &kept, named[0].1, written);
        let mut united = match unite_with(&[], options) {
            own if count == listed => own?,
            Ok(mut own) if !usage.wants_other_schema => {
                // A column such as `e` takes precedence over the constant, whichever files have it.
                let constants = |table: &Inferred| usage.unknown_names(&table.schema).filter_map(constant).count();
                if constants(&own) > 0
                    && let Ok(wider) = unite_with(&excluded(), options)
                    && constants(&wider) < constants(&own)
                {
                    own = wider;
                }
                let mut unsettled = own.unsettled_columns(&named, &types);
                unsettled.retain(|index| {
                    let column = &own.schema.columns[*index];
                    let has = |role| usage.has(role, column);
                    if own.schema.format.is_columnar() {
                        let is_named = self.is_named(column);
                        let is_written = usage.writes_text && (is_named || usage.copies(&column.name));
                        has(ColumnRole::Key)
                            || (is_named && usage.evaluates(&column.variable, &column.name))
                            || (is_written && own.is_duration(*index))
                    } else {
                        usage.parses(column) || has(ColumnRole::Sorted)
                    }
                });
                if !unsettled.is_empty()
                    && let Ok(wider) = unite_with(&excluded(), UnionOptions { is_read: &|_| false, ..options })
                {
                    unsettled.into_iter().for_each(|index| own.warn_of_excluded(index, &wider));
                }
                own
            }
            // The job or `--types` may need a column that only excluded files have.
            own => unite_with(&excluded(), options).or(own)?,
        };
        united.warnings.extend(skipped.into_iter().chain(check_related(&named)?));
        if count < listed {
            united.notes.insert(0, format!("--where leaves {count} of {listed} files to read"));
            let unknown = usage.unknown_names(&united.schema).find(|name| constant(name).is_none());
            if let Some(name) = unknown.filter(|name| listed - count > CONSULTED_FILES_MAX && is_identifier(name)) {
                united.hint_at_excluded(name, listed - count);
            }
        }
        for (ready, own) in parts.iter_mut().filter(|(_, own)| own.schema.format == TableFormat::Ndjson) {
            let keys = respelled_keys(&united.schema, &own.schema);
            let is_respelled = |column: &&TableColumn| keys.values().any(|key| *key == column.name);
            let is_needed = || united.schema.columns.iter().filter(is_respelled).any(is_read);
            if !keys.is_empty() && (!self.options.shared || is_needed()) {
                self.respell(ready, &keys)?;
            }
        }
        Ok((parts, united))
    }

    /// Infers the schemas of a few of the `files` that are not `kept`, evenly spaced from the first to the last. Skips
    /// those that are unreadable, need a large copy, or have another format than `model`.
    fn sample_excluded(
        &self,
        files: &[Valued],
        kept: &[Valued],
        model: &Inferred,
        written: &WrittenTypes,
    ) -> Vec<InferredPart> {
        let kept: HashSet<_> = kept.iter().map(|(file, _)| &file.name).collect();
        let excluded = Vec::from_iter(files.iter().filter(|(file, _)| !kept.contains(&file.name)));
        let spaced = |step| step * excluded.len().saturating_sub(1) / (CONSULTED_FILES_MAX - 1);
        let copied = self.copied.load(Ordering::Relaxed);
        let spent = self.options.limits.table_copy_bytes_max.saturating_sub(CONSULTED_COPY_BYTES_MAX).max(copied);
        let look = |index: usize| {
            let (file, values) = excluded.get(index).filter(|(file, _)| may_reread(file))?;
            self.copied.store(spent, Ordering::Relaxed);
            let mut ready = self.prepare(file, values.clone(), false).ok()?;
            let mut own = self.infer_part(&mut ready, ROWS_OF_EACH).ok()??;
            ready.copy = None;
            Arc::make_mut(&mut own).warnings.clear();
            let is_alike = (own.schema.format, own.schema.delimiter) == (model.schema.format, model.schema.delimiter);
            (is_alike && !folded_names(&own).is_disjoint(&folded_names(model))).then_some((ready, own))
        };
        let indexes: BTreeSet<_> = (0..CONSULTED_FILES_MAX).map(spaced).collect();
        let mut parts = Vec::from_iter(indexes.into_iter().filter_map(look));
        self.copied.store(copied, Ordering::Relaxed);
        restore_types(&mut parts, written, &self.options.types_text());
        parts
    }

    /// Warns where the job's result depends on the common type of a column, or on the type of a partition column.
    fn warn_of_types(&self, parts: &[ReadyPart], files: &[Valued], keys: &[PathColumn], table: &mut Inferred) {
        let (usage, types) = (&self.options.usage, self.options.types_text());
        table.warn_of_widened_floats(usage.name_uses(), &types);
        table.warn_of_unpadded_times(&usage.comparisons, &types);
        for (index, PathColumn(key)) in keys.iter().enumerate().filter(|(_, key)| key.0.ty == ColumnType::String) {
            let is_declared = given_type(&types, &key.name).is_some()
                || self.options.file_column.as_ref() == Some(&key.name)
                || parts.iter().all(|ready| self.written.get(&ready.part.name, &key.name) == Some(key.ty));
            if is_declared {
                continue;
            }
            if let Some(text) = self.lost_key_type(key, files.iter().map(|(file, values)| (file, &values[index]))) {
                table.warnings.push(TableWarning { column: None, text });
            } else {
                let has_text = |text: &&str| !text.is_empty() && !is_null_word(text.as_bytes());
                let texts = files.iter().filter_map(|(_, values)| values[index].as_deref()).filter(has_text).collect();
                let kept =
                    parts.iter().filter_map(|ready| ready.part.values[index].as_deref()).filter(has_text).collect();
                table.warn_of_text_key(key, (&texts, &kept), &usage.roles, &usage.comparisons);
            }
        }
    }

    /// Returns a warning if a partition column is read as strings because a value does not fit its recorded type, as a
    /// date after the year 9999, a timestamp with nanoseconds or an unsigned int of 64 bits may not.
    fn lost_key_type<'f>(
        &self,
        key: &TableColumn,
        mut values: impl Iterator<Item = (&'f FoundFile, &'f Option<String>)>,
    ) -> Option<String> {
        let (value, ty) = values.find_map(|(file, value)| {
            let (value, ty) = (value.as_deref()?, self.written.get(&file.name, &key.name)?);
            (!holds(ty, value)).then_some((value, ty))
        })?;
        let name = &key.variable;
        let by_value = if ty == ColumnType::Int && value.parse::<u64>().is_ok() {
            format!(", and dec({name}) converts it to a number")
        } else if ty == ColumnType::Timestamp && WrittenColumn::new(ty, Spelling::default()).key(value).is_some() {
            format!(", and {name}=timestamp cuts it to microseconds")
        } else {
            String::new()
        };
        Some(format!(
            "partition column {name:?} was written as {}, but is read as text because of the value {value:?}; --types \
             {name}=string confirms the text{by_value}",
            ty.name()
        ))
    }

    /// Warns of keys that are wide decimals and lose digits. Unless keys are known to merge, the result may be right.
    fn warn_of_wide_keys(&self, parts: &[ReadyPart], table: &mut Inferred, advisories: &mut Vec<String>) {
        let (usage, types) = (&self.options.usage, self.options.types_text());
        let searches = || WideKeySearch::all(&table.schema, &usage.words, SEARCHED_ROWS_MAX);
        let count_failures = |search: &mut WideKeySearch| {
            parts
                .iter()
                .take(SEARCHED_FILES_MAX)
                .filter(|ready| self.read_footer(ready, |file| search.read(file)).is_err())
                .count()
        };
        for (index, mut search) in searches().into_iter().enumerate() {
            let key @ TableColumn { name, variable, .. } = &search.key;
            // Only a whole column keeps its digits in `--unique`.
            let is_nested = column_of(&table.schema, variable).is_none();
            let is_needed = usage.has(ColumnRole::Key, key)
                && (is_nested || usage.evaluates(variable, name))
                && given_type(&types, name).is_none();
            if is_needed && count_failures(&mut search) > 0 {
                // Search again, because the job itself reports only a file that stays unreadable.
                search = searches().swap_remove(index);
                count_failures(&mut search);
            }
            match search.warning() {
                Some(text) if search.merges() => table.warnings.push(TableWarning { column: None, text }),
                text => advisories.extend(text),
            }
        }
    }

    /// Returns whether a formula or `--select` names the column.
    pub(super) fn is_named(&self, column: &TableColumn) -> bool {
        self.options.usage.variables().any(|word| same_name(word, &column.variable) || same_name(word, &column.name))
    }

    /// Replaces an NDJSON file with a temporary copy in which `keys` are renamed to the spelling that the table's other
    /// files use.
    fn respell(&self, ready: &mut ReadyPart, keys: &HashMap<&str, &str>) -> Result<(), DatasetError> {
        let name = &ready.part.name;
        if self.options.shared {
            return Err(DatasetError::InvalidOptions {
                message: format!(
                    "{name} can't be --shared: its keys differ from those of other files in case or blanks"
                ),
                hint: Some("leave --shared out, or spell the keys of all files alike"),
            });
        }
        let no_copy = |error| DatasetError::TemporaryFile { name: name.clone(), error };
        let (out, copy) = tempfile::Builder::new().prefix("quipu-input-").tempfile().map_err(no_copy)?.into_parts();
        self.cancel.remove_on_cancel(copy.to_path_buf());
        let path = copy.to_str().ok_or_else(|| no_copy(io::ErrorKind::InvalidFilename.into()))?.to_owned();
        let bytes = self.storage.open(&ready.part, None)?;
        let (source, max) = (Arc::new(bytes.source()?), self.options.limits.table_copy_bytes_max);
        let write = || -> io::Result<()> {
            let (mut lines, mut out) = (BufReader::with_capacity(COPIED_AT_ONCE, source.reader()), BufWriter::new(out));
            let (mut line, mut respelled) = (Vec::new(), Vec::new());
            while !self.cancel.is_cancelled()
                && (&mut lines).take(RECORD_BYTES_MAX + 2).read_until(b'\n', &mut line)? > 0
            {
                respell_keys(&line, keys, &mut respelled);
                let len = respelled.len() as u64;
                if self.copied.fetch_add(len, Ordering::Relaxed) + len > max {
                    let problem = format!("its copy takes more than {max} bytes (limits.table_copy_bytes_max)");
                    return Err(io::Error::other(problem));
                }
                out.write_all(&respelled)?;
                line.clear();
                respelled.clear();
            }
            out.flush()
        };
        let written = write().map_err(|error| DatasetError::convert(name, error));
        bytes.check(Ok(())).map_err(|error| error.in_part(name))?;
        written?;
        (ready.part.place, ready.copy) = (PartLocation::Shared { path, version: None }, Some(copy));
        Ok(())
    }

    /// Drops the files whose partition values make the `--where` condition false. If that drops every file, keeps the
    /// first file to supply the schema.
    fn prune(&self, files: &[Valued], columns: &[PathColumn]) -> Result<Vec<Valued>, DatasetError> {
        let mut kept = Vec::new();
        let are_alike = |one: &Valued, other: &Valued| {
            columns.is_empty() || (one.1 == other.1 && one.0.partitions() == other.0.partitions())
        };
        for alike in files.chunk_by(are_alike) {
            let ((file, values), mut known) = (&alike[0], self.options.usage.bindings.clone());
            for (column, text) in columns.iter().zip(values) {
                let value =
                    column.value(text.as_deref()).map_err(|error| DatasetError::Table(error.in_part(&file.name)))?;
                let is_null = || {
                    let is_replaced = |name: &String| self.options.usage.replaced_nulls.contains(name);
                    is_below(file, &column.0.name) && !is_replaced(&column.0.variable) && !is_replaced(&column.0.name)
                };
                // A position is known only once the files are open.
                if (value != Scalar::Empty || is_null()) && !is_positional(&column.0.name) {
                    known.push((column.0.variable.clone(), value));
                }
            }
            if !self.options.usage.condition.excludes(&known) {
                kept.extend_from_slice(alike);
            }
        }
        Ok(if kept.is_empty() { files.iter().take(1).cloned().collect() } else { kept })
    }

    fn look_at(&self, files: &[Valued], keys: &[PathColumn]) -> Result<Vec<InferredPart>, DatasetError> {
        let cores = quipu_calc::cores();
        let is_far = files.iter().any(|(file, _)| matches!(file.origin, FileOrigin::Object(_)));
        let threads = if is_far { cores.max(OPENED_AT_ONCE) } else { cores };
        let has_failed = std::sync::OnceLock::new();
        let look = |(file, values): &Valued| -> Result<_, DatasetError> {
            let mut ready = self.prepare(file, values.clone(), false)?;
            let Some(inferred) = self.infer_part(&mut ready, ROWS_OF_EACH)? else { return Ok(None) };
            check_own_columns(file, &inferred, keys)?;
            Ok(Some((ready, inferred)))
        };
        let looked = in_parallel(files, threads, |file| match has_failed.get() {
            Some(()) => Ok(None),
            None => look(file).inspect_err(|_| *has_failed.get_or_init(|| ())),
        });
        let mut looked: Vec<_> = looked.into_iter().collect::<Result<_, _>>()?;
        self.settle_envelopes(files, &mut looked)?;
        let mut parts: Vec<_> = looked.into_iter().flatten().collect();
        let mut lacking = INFER_ROWS_MAX;
        for (ready, inferred) in &mut parts {
            if !inferred.is_whole && inferred.rows_seen < lacking {
                let failure = |error: TableError| DatasetError::Table(error.in_part(&ready.part.name));
                *inferred = Arc::new(self.infer(ready, lacking).map_err(failure)?);
            }
            lacking = lacking.saturating_sub(inferred.rows_seen);
        }
        Ok(parts)
    }

    fn check_file_column(&self, parts: &[(&str, &Inferred)], path_columns: &[PathColumn]) -> Result<(), DatasetError> {
        let Some(name) = &self.options.file_column else { return Ok(()) };
        let all =
            parts.iter().flat_map(|(_, part)| &part.schema.columns).chain(path_columns.iter().map(|column| &column.0));
        match all.filter(|column| column.name == *name).count() {
            1 => Ok(()),
            _ => Err(DatasetError::options(format!("--file-column: the table has a column {name:?} already"))),
        }
    }
}

/// Opens the `kept` files together with a few other `files`, which show whether the former are pages without rows. If no
/// kept file has rows, returns another file to supply the schema.
fn open_beside_excluded(
    files: &[Valued],
    kept: &[Valued],
    open: impl Fn(&[Valued]) -> Result<Vec<InferredPart>, DatasetError>,
) -> Option<Vec<InferredPart>> {
    let kept: HashSet<_> = kept.iter().map(|(file, _)| &file.name).collect();
    let step = files.len().div_ceil(SEARCHED_FILES_MAX);
    let some = files.iter().enumerate().filter(|(index, (file, _))| index % step == 0 || kept.contains(&file.name));
    let some = Vec::from_iter(some.map(|(_, file)| file.clone()));
    let parts = some.iter().all(|(file, _)| may_reread(file)).then(|| open(&some).ok())??;
    let (mut own, others): (Vec<_>, Vec<_>) = parts.into_iter().partition(|(ready, _)| kept.contains(&ready.part.name));
    if others.iter().any(|(ready, _)| ready.guesses.empty_array.is_none()) {
        own.iter_mut().for_each(|(ready, _)| ready.guesses.empty_array = None);
    }
    Some(if own.is_empty() { others.into_iter().take(1).collect() } else { own })
}

/// Returns a warning if two parts are one file, as through a link or `..`.
fn repeated_file(parts: &[ReadyPart]) -> Option<String> {
    let mut names = HashMap::with_capacity(parts.len());
    parts.iter().find_map(|ReadyPart { part, real_path, .. }| {
        let first = names.insert(real_path.as_ref()?, &part.name)?;
        Some(format!("{first} and {} are the same file, so its rows are read twice", part.name))
    })
}

/// Returns whether the file's path has a partition directory with this key, in any letter case.
pub(super) fn is_below(file: &FoundFile, key: &str) -> bool {
    file.is_below(key) || file.partitions().iter().any(|(own, _)| same_name(own, key))
}

/// Returns whether a file can be read twice, unlike a pipe.
pub(super) fn may_reread(file: &FoundFile) -> bool {
    match &file.origin {
        FileOrigin::Stdin => false,
        FileOrigin::Path { path, may_be_link } => !may_be_link || path.is_file(),
        FileOrigin::Object(_) => true,
    }
}

fn folded_names(part: &Inferred) -> BTreeSet<String> {
    part.schema.columns.iter().map(|column| column.name.trim().to_lowercase()).collect()
}

/// Drops non-table files such as `README.txt` from `parts`, and returns a warning about them. A file is dropped if it
/// was found by listing a directory, lacks a table extension, and shares no column with the files that have a table
/// extension.
fn drop_other_texts(parts: &mut Vec<InferredPart>, named: &[PathBuf]) -> Option<TableWarning> {
    let is_table = |(ready, inferred): &InferredPart| {
        inferred.schema.format != TableFormat::Csv || format_of_name(&ready.part.name).is_some()
    };
    if parts.iter().all(is_table) {
        return None;
    }
    let columns: BTreeSet<_> =
        parts.iter().filter(|part| is_table(part)).flat_map(|part| folded_names(&part.1)).collect();
    let is_other = |part: &mut InferredPart| {
        let is_listed = !named.iter().any(|path| path == Path::new(&part.0.part.name));
        !columns.is_empty() && !is_table(part) && is_listed && folded_names(&part.1).is_disjoint(&columns)
    };
    let dropped: Vec<_> = parts.extract_if(.., is_other).map(|(ready, _)| ready.part.name).collect();
    let more = if dropped.len() > 1 { format!(" (and {} more)", dropped.len() - 1) } else { String::new() };
    let text = format!(
        "{}{more} is skipped, because it has no column in common with the other files; a pattern such as \
         'DIR/**/*.csv' selects files",
        dropped.first()?
    );
    Some(TableWarning { column: None, text })
}

/// Checks for a file that shares no column with any other file. For CSV this is an error, because the file's first line
/// may not be a header; for other formats it is a warning.
fn check_related(parts: &[(&str, &Inferred)]) -> Result<Option<TableWarning>, DatasetError> {
    let runs: Vec<_> =
        parts.chunk_by(|one, other| std::ptr::eq(one.1, other.1) || one.1.schema == other.1.schema).collect();
    let mut files_with: HashMap<String, usize> = HashMap::new();
    for run in &runs {
        for name in folded_names(run[0].1) {
            *files_with.entry(name).or_default() += run.len();
        }
    }
    let is_alone = |part: &Inferred| {
        let own = folded_names(part);
        part.rows_seen > 0 && (1..files_with.len()).contains(&own.len()) && own.iter().all(|name| files_with[name] == 1)
    };
    let Some((name, part)) = runs.iter().map(|run| run[0]).find(|(_, part)| is_alone(part)) else { return Ok(None) };
    let message = format!("{name} has no column in common with the other files");
    if part.schema.format == TableFormat::Csv {
        let hint = Some("a pattern such as 'DIR/sales-*.csv' selects files; files without a header need --no-header");
        return Err(DatasetError::InvalidData { message, hint });
    }
    let text = format!("{message}; a pattern such as 'DIR/sales-*' selects files");
    Ok(Some(TableWarning { column: None, text }))
}

/// Warns if a directory above the file's table, such as `v=7/` in `v=7/sales/a.csv`, replaces a column of the file. The
/// table's own partitions get no warning, because many programs store their values in the files too. If the table
/// is one dataset, `keys` are its partition columns, and no other directory is a partition.
fn shadowed_column(name: &str, own: &Inferred, keys: Option<&[String]>) -> Option<String> {
    let above = *enclosing_dirs(directory_of(name)).last()?;
    let is_no_key = |directory: &&str| {
        keys.zip(directory.split_once('=')).is_some_and(|(keys, (key, _))| keys.iter().all(|own| own != key))
    };
    let directories = above.split('/').chain(directory_of(name)[above.len()..].split('/').filter(is_no_key));
    directories.filter(|directory| directory_names(directory_of(name)).contains(directory)).find_map(|directory| {
        let (key, _) = directory.split_once('=')?;
        let column = own.schema.columns.iter().find(|column| same_name(&column.name, key))?;
        Some(format!(
            "column {:?} gets its value from the directory {directory}, although {name} stores it; to read the stored \
             values, give --no-partitions or a path without that directory",
            column.name
        ))
    })
}

/// Fails if a file contains a column that the other files get from a partition directory, while its own path has no
/// such directory. The partition column would hide the file's values.
fn check_own_columns(file: &FoundFile, own: &Inferred, keys: &[PathColumn]) -> Result<(), DatasetError> {
    let is_own = |key: &str| own.rows_seen > 0 && own.schema.columns.iter().any(|column| column.name == key);
    let Some(key) = keys.iter().map(|key| &key.0.name).find(|key| is_own(key) && !is_below(file, key)) else {
        return Ok(());
    };
    let message = format!("{} has a column {key:?}, which other files get from their directories {key}=..", file.name);
    Err(DatasetError::InvalidData {
        message,
        hint: Some(
            "move its rows into such directories, or read it separately; --no-partitions takes no column from directories",
        ),
    })
}
