//! Opens the tables of lookups, and adapts the types of their join keys to the job's input table.

use crate::units::unit_warnings;
use crate::{JobTables, OpenTable, PlanError, TableOpener};
use quipu_calc::lookup::{LoadedLookup, check_size, describe_table, with_lookup_options};
use quipu_calc::table::ColumnRole;
use quipu_calc::table::columnar::same_name;
use quipu_calc::totals::{has_call_in_lookup_key, with_placeholders};
use quipu_dataset::{TableUse, format_of_extension, words_of};
use quipu_node::config::Config;
use quipu_spec::dataset::PartLocation;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, JobKind, JobSpec, TableFormat};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupTable, OnMissing};
use quipu_spec::query::TableSource;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// The maximum total size of the lookup tables for which the planner checks that the first input rows have a match. It
/// is limited because the check builds each lookup's index an extra time.
const PROBED_BYTES_MAX: u64 = 4 << 20;
/// The number of bytes that are sampled to detect whether a lookup is UTF-8.
const SAMPLED_BYTES_MAX: u64 = 1 << 20;

/// The open lookup tables, keyed by lookup name.
pub(crate) type OpenLookups = BTreeMap<String, OpenTable>;

impl TableOpener {
    /// Opens the lookup tables in `sources`, and records their schemas in `spec`. `input` is the job's input table,
    /// whose dialect the lookup tables inherit.
    pub(crate) fn open_lookups(
        &self,
        spec: &mut JobSpec,
        sources: &BTreeMap<String, TableSource>,
        input: Option<&TableSource>,
    ) -> Result<OpenLookups, PlanError> {
        let mut opened = OpenLookups::new();
        let words = if sources.is_empty() { BTreeSet::new() } else { words_with_sort_keys(spec) };
        let has_draws = spec.draws.is_some() || matches!(spec.kind, JobKind::Sample { .. });
        for (name, source) in sources {
            let unknown = || PlanError::new(Code::BadLookup, format!("the source {name} belongs to no lookup"));
            let lookup = spec.lookups.get_mut(name).ok_or_else(unknown)?;
            // A draw may read a lookup too.
            let is_reported = lookup.join.missing == OnMissing::Error || !has_draws;
            if is_reported && read_columns(&words, name).next().is_none() {
                let effect = match lookup.join.missing {
                    OnMissing::Error => "no row is checked for a match".to_owned(),
                    OnMissing::Null => format!("it adds no column; --select and --set take {name}.COLUMN"),
                };
                self.observer.advise(&format!("no formula reads the lookup {name}, so {effect}"));
            }
            let mut table = self.open_lookup(source, input, lookup_use(name, &lookup.join, &words))?;
            if input.is_none() {
                self.warn_of_lookup(name, &table);
            }
            if table.empty.len() == table.schema.columns.len() {
                self.observer.warn(&format!("the table of the lookup {name} has no rows, so nothing finds a match"));
            }
            table.type_open_ends(&lookup.join);
            lookup.table.bytes = self.lookup_file(&table)?.bytes;
            lookup.table.schema.clone_from(&table.schema);
            opened.insert(name.clone(), table);
        }
        Ok(opened)
    }

    /// Opens the lookup table `own`. A CSV lookup table inherits the dialect options that it does not set, such as the
    /// number format, from the job's `input` table.
    pub(crate) fn open_lookup(
        &self,
        own: &TableSource,
        input: Option<&TableSource>,
        usage: TableUse,
    ) -> Result<OpenTable, PlanError> {
        let has_number_format = |source: &TableSource| source.decimal.is_some() || source.thousands.is_some();
        let source = input.map_or_else(|| own.clone(), |input| self.inheriting(own.clone(), input));
        let table = self.open(&source, usage.clone()).map_err(|error| error.replacing("--types", "--lookup-types"))?;
        if has_number_format(own) || !has_number_format(&source) {
            return Ok(table);
        }
        // The number format was inherited from the job's input. Also try the default format, because a lookup table
        // often comes from a different source.
        let plain = self.open(&TableSource { decimal: None, thousands: None, ..source }, usage);
        let fit = |table: &OpenTable| {
            let columns = &table.schema.columns;
            (columns.len(), columns.iter().filter(|column| column.ty != ColumnType::String).count())
        };
        Ok(plain.ok().filter(|plain| fit(plain) > fit(&table)).unwrap_or(table))
    }

    fn inheriting(&self, mut own: TableSource, input: &TableSource) -> TableSource {
        let file = own.paths.first().cloned().unwrap_or_default();
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_csv = name.split('.').skip(1).filter_map(format_of_extension).all(|format| format == TableFormat::Csv);
        if is_csv && own.format.is_none() {
            if input.encoding.is_some() && own.encoding.is_none() && !self.starts_as_utf8(&file) {
                own.encoding.clone_from(&input.encoding);
            }
            if own.decimal.is_none() && own.thousands.is_none() {
                (own.decimal, own.thousands) = (input.decimal, input.thousands);
            }
            own.null.extend(input.null.iter().cloned());
            own.date_order = own.date_order.or(input.date_order);
            own.trim |= input.trim;
        }
        own
    }

    /// Returns whether a file appears to be UTF-8. The sampled start of the file must be valid UTF-8, and must either
    /// contain a non-ASCII character or be the whole file.
    fn starts_as_utf8(&self, path: &Path) -> bool {
        let mut bytes = Vec::new();
        let file = self.storage.folders.open(None, path);
        let is_read = file.is_ok_and(|file| file.take(SAMPLED_BYTES_MAX).read_to_end(&mut bytes).is_ok());
        let is_valid = std::str::from_utf8(&bytes).err().is_none_or(|error| error.error_len().is_none());
        is_read && is_valid && !bytes.contains(&0) && (!bytes.is_ascii() || (bytes.len() as u64) < SAMPLED_BYTES_MAX)
    }

    pub(crate) fn warn_of_lookup(&self, name: &str, table: &OpenTable) {
        table.advisories.iter().for_each(|text| self.observer.advise(&with_lookup_options(name, text)));
        for warning in &table.warnings {
            let file = if warning.starts_with(&table.name) { String::new() } else { format!("{}: ", table.name) };
            self.observer.warn(&format!("{file}{}", with_lookup_options(name, warning)));
        }
    }

    /// Adapts the types of the join keys in `lookups` to the matching columns of the job's `table`, and then reports
    /// each lookup's remaining warnings.
    pub(crate) fn match_keys(&self, spec: &mut JobSpec, table: &OpenTable, lookups: &mut OpenLookups) {
        for (name, lookup) in &mut spec.lookups {
            let Some(own) = lookups.get_mut(name) else { continue };
            for key in lookup.join.keys.iter().filter(|key| !spec.set.contains_key(&key.on)) {
                own.match_codes(&key.column, table, &key.on);
            }
            lookup.table.schema.clone_from(&own.schema);
            self.warn_of_lookup(name, own);
        }
    }

    /// Warns about each lookup that has no match for any of the first rows of the job's table.
    pub(crate) fn warn_of_unmatched(
        &self,
        spec: &JobSpec,
        tables: &JobTables,
        config: &Config,
    ) -> Result<(), PlanError> {
        if spec.lookups.is_empty() {
            return Ok(());
        }
        let Some(table) = &tables.table else { return Ok(()) };
        let is_small = spec.lookups.values().map(|lookup| lookup.table.bytes).sum::<u64>() <= PROBED_BYTES_MAX;
        let is_local = table.parts().iter().all(|part| matches!(part.place, PartLocation::Shared { .. }));
        if !is_small || !is_local || tables.lookups.len() < spec.lookups.len() {
            return Ok(());
        }
        let limits = &self.limits.formula;
        if unit_warnings(spec, limits).is_err() {
            // The job will be refused, with the real cause.
            return Ok(());
        }
        if has_call_in_lookup_key(spec, limits) {
            // A key that calls a total or window function cannot be computed from the first rows alone.
            return Ok(());
        }
        let Ok((spec, _)) = with_placeholders(spec, limits) else { return Ok(()) };
        let warnings = table.local(config).unmatched_lookups(&spec, &self.load_lookups(&spec, tables)?, limits);
        warnings.iter().for_each(|warning| self.observer.warn(warning));
        Ok(())
    }

    /// Opens the file of a lookup. Fails if it exceeds `lookup_bytes_max`.
    pub(crate) fn lookup_file<'t>(&self, table: &'t OpenTable) -> Result<LookupBytes<'t>, PlanError> {
        let not_one = || {
            PlanError::new(
                Code::BadLookup,
                format!("a lookup table must be a single local file, unlike {}", table.name),
            )
            .with_hint("combine the rows first: quipu map TABLE -o lookup.parquet")
        };
        let path = table.local_file().ok_or_else(not_one)?;
        let unreadable = |error| PlanError::read(&path.display(), error);
        let file = self.storage.folders.open(None, path).map_err(|error| unreadable(error.into()))?;
        let bytes = file.metadata().map_err(unreadable)?.len();
        check_size(bytes, self.limits.formula.effective().lookup_bytes_max)
            .map_err(|error| PlanError::new(error.code(), error.to_string()))?;
        Ok(LookupBytes { path, file, bytes })
    }

    /// Returns the description of a lookup table (schema, size, digest and path) for a master that opens the file by
    /// its path.
    pub(crate) fn describe_lookup(&self, table: &OpenTable) -> Result<LookupTable, PlanError> {
        let LookupBytes { path, file, bytes } = self.lookup_file(table)?;
        let described = describe_table(table.schema.clone(), file.take(bytes));
        let described = described.map_err(|error| PlanError::read(&path.display(), error))?;
        Ok(LookupTable { path: Some(path.to_string_lossy().into_owned()), ..described })
    }

    /// Reads a lookup for use in this process.
    ///
    /// # Errors
    /// The table is not a single local file, or is too large or unreadable.
    pub fn load_lookup(&self, table: &OpenTable, join: &LookupJoin) -> Result<Arc<LoadedLookup>, PlanError> {
        let LookupBytes { path, file, bytes } = self.lookup_file(table)?;
        let unreadable = |error| PlanError::read(&path.display(), error);
        let mut contents = Vec::with_capacity(bytes as usize);
        file.take(bytes).read_to_end(&mut contents).map_err(unreadable)?;
        let table = describe_table(table.schema.clone(), &contents[..]).map_err(unreadable)?;
        Ok(Arc::new(LoadedLookup::new(JobLookup { table, join: join.clone() }, contents.into())))
    }

    /// Reads the lookups of a job for use in this process, in the order of their names.
    ///
    /// # Errors
    /// As [`Self::load_lookup`].
    pub fn load_lookups(&self, spec: &JobSpec, tables: &JobTables) -> Result<Vec<Arc<LoadedLookup>>, PlanError> {
        let opened = spec.lookups.iter().filter_map(|(name, lookup)| Some((tables.lookups.get(name)?, &lookup.join)));
        opened.map(|(table, join)| self.load_lookup(table, join)).collect()
    }
}

fn words_with_sort_keys(spec: &JobSpec) -> BTreeSet<String> {
    words_of(spec).into_iter().chain(spec.sort.iter().map(|key| key.column.clone())).collect()
}

/// Returns the columns of the lookup `name` among a job's `words`. The lookup's name alone gives an empty string.
fn read_columns<'w>(words: &'w BTreeSet<String>, name: &'w str) -> impl Iterator<Item = &'w str> {
    let parts = words.iter().map(|word| word.split_once(['.', '[']).unwrap_or((word, "")));
    parts.filter(|(lookup, _)| same_name(lookup, name)).map(|(_, column)| column)
}

/// Returns whether the job reads the lookup `name`.
pub(crate) fn is_read(spec: &JobSpec, name: &str) -> bool {
    read_columns(&words_with_sort_keys(spec), name).next().is_some()
}

/// Returns how a job with these `words` uses the table of its lookup `name`.
pub(crate) fn lookup_use(name: &str, join: &LookupJoin, words: &BTreeSet<String>) -> TableUse {
    let bounds = || join.as_of.iter().map(|key| &key.column).chain(&join.to);
    let keys = || join.keys.iter().map(|key| &key.column);
    let roles = keys().map(|key| (key, ColumnRole::Key)).chain(bounds().map(|bound| (bound, ColumnRole::Bounded)));
    let values = read_columns(words, name).filter(|column| !column.is_empty()).map(str::to_owned);
    TableUse {
        words: keys().chain(bounds()).cloned().chain(values).collect(),
        job_words: words.clone(),
        roles: roles.map(|(column, role)| (column.to_lowercase(), [role].into())).collect(),
        types_all: true,
        ..TableUse::default()
    }
}

/// The file of a lookup.
pub(crate) struct LookupBytes<'t> {
    pub(crate) path: &'t Path,
    pub(crate) file: File,
    pub(crate) bytes: u64,
}

/// Ensures that a join key of the job's table stays text if the lookup stores the matching column as text.
pub(crate) fn keep_text_keys(usage: &mut TableUse, spec: &JobSpec, opened: &OpenLookups) {
    for (name, lookup) in &spec.lookups {
        // An uploaded lookup is not open here, so only its schema shows whether a key is text.
        let is_string = |key: &str| {
            let schema = &lookup.table.schema;
            quipu_calc::table::column_of(schema, key)
                .is_some_and(|index| schema.columns[index].ty == ColumnType::String)
        };
        let is_text = |key: &str| opened.get(name).map_or_else(|| is_string(key), |table| table.stores_as_text(key));
        for key in lookup.join.keys.iter().filter(|key| is_text(&key.column)) {
            usage.roles.entry(key.on.trim_matches('`').to_lowercase()).or_default().remove(&ColumnRole::Matched);
        }
    }
}
