//! Warns if other programs would misread a run's files: because their schema differs from that of the dataset's other
//! files, or because of a partition column. Quipu unites schemas, but most programs apply that of the first file.
//!
//! All of these warnings are advisories, because the harm depends on the reader, the values and the order of the files.

use super::enums::{as_stored, keeps_rows};
use super::split::{column_types, schema_of, type_name};
use super::text_types::record_other_types;
use super::{DatasetWriter, UntypedColumns, empty_results, typed_program};
use crate::dir::layout::{directory_names, is_final_path};
use crate::dir::{DatasetDir, DatasetRun, Manifest, OTHER_TYPE};
use crate::{OpenDataset, SharedStorage};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use quipu_calc::table::columnar::{ColumnarFile, Source, same_name, with_categoricals};
use quipu_calc::table::dataset::{WrittenColumn, common_text_type};
use quipu_calc::totals::with_placeholders;
use quipu_node::objects::is_url;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{ColumnType, JobSpec, RowFormat, Spelling, TableFormat};
use std::collections::{BTreeMap, BTreeSet};

/// The number of differing columns that a warning describes.
const DIFFERENCES_MAX: usize = 4;

/// The columns that a run's files store.
struct FileSchema {
    /// The Arrow type of each column. It is `None` in text.
    types: BTreeMap<String, Option<String>>,
    /// The text columns that have no type in formulas. Earlier releases do not record them.
    others: BTreeSet<String>,
    /// The categorical columns, if they are known.
    categoricals: Option<BTreeSet<String>>,
}

impl FileSchema {
    fn new(run: &DatasetRun, manifest: &Manifest, categoricals: Option<BTreeSet<String>>) -> Self {
        let mut types: BTreeMap<_, _> = match manifest.format {
            RowFormat::Parquet => run.types.iter().map(|(name, ty)| (name.clone(), Some(ty.clone()))).collect(),
            _ => run.columns.keys().map(|name| (name.clone(), None)).collect(),
        };
        types.retain(|name, _| manifest.partition_by.iter().all(|key| key.trim() != name.trim()));
        let others = run.columns.iter().filter(|(_, ty)| *ty == OTHER_TYPE && manifest.format != RowFormat::Parquet);
        Self { types, others: others.map(|(name, _)| name.clone()).collect(), categoricals }
    }

    fn committed(run: &DatasetRun, manifest: &Manifest, dir: &DatasetDir) -> Self {
        Self::new(run, manifest, read_categoricals(run, dir))
    }

    /// Describes the differences from the latest run in `manifest` that has rows and another schema.
    fn drift(&self, manifest: &Manifest, dir: &DatasetDir) -> Option<String> {
        let mut seen = BTreeSet::new();
        let runs = manifest.runs.iter().rev().filter(|run| run.has_rows() && seen.insert((&run.types, &run.columns)));
        let difference =
            runs.map(|run| Self::committed(run, manifest, dir)).find_map(|old| self.difference(&old, &dir.root))?;
        Some(format!(
            "{difference}; Quipu reads both if their values fit one type, but other programs may fail or get wrong \
             values; give both the same columns and types"
        ))
    }

    fn difference(&self, old: &Self, root: &str) -> Option<String> {
        if self.types.is_empty() || old.types.is_empty() {
            return None;
        }
        let is_new = |name: &&String| !old.types.contains_key(*name);
        let is_respelled =
            |name: &String| old.types.keys().any(|own| same_name(own, name) && !self.types.contains_key(own));
        let added = self.types.keys().filter(|name| is_new(name) && !is_respelled(name));
        let mut differences = old.types.keys().chain(added).filter_map(|name| {
            let (before, after) = match (old.types.get(name), self.types.get(name)) {
                (Some(Some(before)), Some(Some(after))) if !are_alike_by_name(before, after) => {
                    (before.clone(), after.clone())
                }
                (Some(_), Some(_)) => {
                    let (before, after) = (old.encoding(name)?, self.encoding(name)?);
                    (before != after).then(|| (before.into(), after.into()))?
                }
                (Some(_), None) => {
                    let respelled = self.types.keys().find(|own| same_name(own, name) && is_new(own));
                    ("present".into(), respelled.map_or("missing".into(), |own| format!("spelled {own:?}")))
                }
                (None, _) if self.others.contains(name) => return None,
                (None, _) => ("missing".into(), "present".into()),
            };
            Some((name, before, after))
        });
        let (name, before, after) = differences.next()?;
        let mut text = format!("the column {name:?} is {before} in {root}, and {after} in the new rows");
        for (name, before, after) in differences.by_ref().take(DIFFERENCES_MAX - 1) {
            text += &format!("; {name:?} is {before}, and then {after}");
        }
        Some(if differences.next().is_some() { text + "; more columns differ" } else { text })
    }

    fn encoding(&self, column: &str) -> Option<&'static str> {
        Some(if self.categoricals.as_ref()?.contains(column) { "categorical" } else { "plain text" })
    }
}

fn categoricals(schema: &Schema) -> BTreeSet<String> {
    let fields = with_categoricals(schema).map(|schema| schema.fields).unwrap_or_default();
    let encoded = fields.iter().filter(|field| matches!(field.data_type(), DataType::Dictionary(..)));
    encoded.map(|field| field.name().clone()).collect()
}

/// Reads the categoricals from the footer of a run's local Parquet file, because the manifest records them as strings.
fn read_categoricals(run: &DatasetRun, dir: &DatasetDir) -> Option<BTreeSet<String>> {
    if is_url(&dir.root) || !run.types.values().any(|ty| ty.contains("Utf8")) {
        return None;
    }
    let path = dir.at(&run.files.first().filter(|file| is_final_path(&file.path))?.path);
    let source = Source::file(dir.dirs.open(None, path.as_ref()).ok()?).ok()?;
    Some(categoricals(ColumnarFile::open(TableFormat::Parquet, source).ok()?.types()))
}

fn are_alike_by_name(one: &str, other: &str) -> bool {
    one == other || one.parse().ok().zip(other.parse().ok()).is_some_and(|(one, other)| are_alike(&one, &other))
}

/// Returns whether two types are equal, apart from their layout in memory and the order of struct fields.
fn are_alike(one: &DataType, other: &DataType) -> bool {
    use DataType as T;
    let alike = |one: &Field, other: &Field| are_alike(one.data_type(), other.data_type());
    match (one, other) {
        (T::Utf8 | T::LargeUtf8 | T::Utf8View, T::Utf8 | T::LargeUtf8 | T::Utf8View)
        | (T::Binary | T::LargeBinary | T::BinaryView, T::Binary | T::LargeBinary | T::BinaryView) => true,
        (
            T::Decimal32(a, b) | T::Decimal64(a, b) | T::Decimal128(a, b) | T::Decimal256(a, b),
            T::Decimal32(c, d) | T::Decimal64(c, d) | T::Decimal128(c, d) | T::Decimal256(c, d),
        ) => (a, b) == (c, d),
        (T::Timestamp(unit, Some(one)), T::Timestamp(other_unit, Some(other))) => {
            unit == other_unit && one.replace("+00:00", "UTC") == other.replace("+00:00", "UTC")
        }
        (T::List(one) | T::LargeList(one), T::List(other) | T::LargeList(other)) => alike(one, other),
        (T::FixedSizeList(one, len), T::FixedSizeList(other, other_len)) => len == other_len && alike(one, other),
        // Writers give different names to the key and the value.
        (T::Map(one, _), T::Map(other, _)) => match (one.data_type(), other.data_type()) {
            (T::Struct(one), T::Struct(other)) => one.iter().zip(other).all(|(one, other)| alike(one, other)),
            _ => false,
        },
        (T::Struct(one), T::Struct(other)) => {
            // pyarrow fails on a null in a field that the first file requires.
            let has = |field: &Field| {
                let found = other.find(field.name());
                found.is_some_and(|(_, own)| own.is_nullable() == field.is_nullable() && alike(own, field))
            };
            one.len() == other.len() && one.iter().all(|field| has(field))
        }
        _ => one == other,
    }
}

/// The output of a job that has not run yet.
struct PlannedRun {
    schema: SchemaRef,
    /// The formula type of each column.
    columns: BTreeMap<String, String>,
}

impl PlannedRun {
    fn new(spec: &JobSpec, partition_by: &[String], limits: &FormulaLimits) -> Option<Self> {
        let header = empty_results(&typed_program(spec, limits)?).ok()?;
        Some(Self { schema: schema_of(&header).ok()?, columns: column_types(&header, partition_by).ok()? })
    }

    fn drift(&self, manifest: &Manifest, dir: &DatasetDir) -> Option<String> {
        let stored = manifest.runs.iter().flat_map(|run| run.types.clone()).collect();
        let fields = self.schema.fields().iter().map(|field| as_stored(field, &stored));
        let types = fields.map(|field| (field.name().clone(), type_name(field.data_type()))).collect();
        let mut run = DatasetRun { types, columns: self.columns.clone(), ..DatasetRun::default() };
        record_other_types(&mut run.columns, &self.schema, &manifest.partition_by);
        FileSchema::new(&run, manifest, Some(categoricals(&self.schema))).drift(manifest, dir)
    }

    /// Returns warnings about the directories `NAME=VALUE` of a dataset in `root` that is partitioned by `keys`.
    fn directory_warnings(&self, root: &str, keys: &[String]) -> Vec<String> {
        let mut warnings = Vec::from_iter(keys.iter().filter_map(|key| self.partition_name_warning(key)));
        let repeated = keys.iter().enumerate().find(|(level, key)| keys[..*level].contains(key));
        warnings.extend(
            repeated.map(|(_, key)| format!("--partition-by names {key:?} twice, so polars cannot read the rows")),
        );
        warnings.extend(directory_names(root).into_iter().find_map(|directory| {
            let (key, _) = directory.split_once('=')?;
            let column = self.schema.fields().iter().map(|field| field.name()).find(|name| same_name(name, key))?;
            Some(format!(
                "readers of {root} may take the column {column:?} from the directory {directory} instead of the rows; \
                 if their values differ, rename the directory or the column"
            ))
        }));
        warnings
    }

    fn partition_name_warning(&self, key: &str) -> Option<String> {
        let mut names = self.schema.fields().iter().map(|field| field.name());
        let harm = if key.starts_with('_') {
            "begins with an underscore, so pyarrow and pandas skip its directories and read no rows".into()
        } else {
            self.schema.column_with_name(key)?;
            let twin = names.find(|name| *name != key && name.eq_ignore_ascii_case(key))?;
            format!("differs only in case from the column {twin:?}, so DuckDB reads them as one")
        };
        Some(format!("the partition column {key:?} {harm}; --rename gives it another name"))
    }

    /// `untyped` names the columns without values, whose types are only guesses.
    fn partition_type_warning(&self, manifest: &Manifest, root: &str, untyped: &[String]) -> Option<String> {
        let type_in = |columns: &BTreeMap<String, String>, name: &str| ColumnType::named(columns.get(name)?);
        manifest.partition_by.iter().enumerate().find_map(|(level, name)| {
            let with_values = manifest.runs.iter().rfind(|run| !run.partition_texts(level, name).is_empty())?;
            let (old, new) = (type_in(&with_values.columns, name)?, type_in(&self.columns, name)?);
            let becomes_text = common_text_type(old, new).is_none_or(|common| common == ColumnType::String);
            (old != new && becomes_text && !untyped.contains(name)).then(|| {
                format!(
                    "the partition column {name:?} is {} in {root}, and {} in the new rows, so one value may get two \
                     directories, and readers may get strings; --types gives both the same type",
                    old.name(),
                    new.name()
                )
            })
        })
    }
}

/// Describes how the committed `run` differs from the other rows in `manifest`, if it has written any. `untyped` names
/// its columns without values. This function blocks.
pub(super) fn committed_drift(
    run: &str,
    untyped: &[String],
    mut manifest: Manifest,
    dir: &DatasetDir,
) -> Option<String> {
    let own = manifest.run_like(run).filter(|run| run.has_rows())?.clone();
    manifest.runs.retain(|run| run.id != own.id);
    strings_after_dates(&own.columns, untyped, &manifest, &dir.root)
        .or_else(|| mixed_partition_notation(&own, &manifest, &dir.root))
        .or_else(|| FileSchema::committed(&own, &manifest, dir).drift(&manifest, dir))
}

/// Warns if new `columns` have strings where the text files of `manifest` have dates. A commit accepts dates whose
/// order of day and month is unknown.
fn strings_after_dates(
    columns: &BTreeMap<String, String>,
    untyped: &[String],
    manifest: &Manifest,
    root: &str,
) -> Option<String> {
    let is_string = |name: &&String| columns[*name] == ColumnType::String.name() && !untyped.contains(name);
    let has_dates = |name: &&String| {
        let mut stored = manifest.runs.iter().filter(|run| run.has_rows()).filter_map(|run| run.column(name));
        stored.any(|column| matches!(column.ty, ColumnType::Date | ColumnType::Timestamp))
    };
    let is_in_text = |name: &&String| !manifest.format.is_columnar() && !manifest.partition_by.contains(name);
    let name = columns.keys().filter(is_in_text).filter(is_string).find(has_dates)?;
    Some(format!(
        "the column {name:?} has dates in {root}, and strings in the new rows, so it may be read as strings; for dates \
         such as 01/02/2025, give --date-order"
    ))
}

/// Warns if `own` and a run of `manifest` name their directories in different notations. Only the manifest tells which
/// directory has which, so other programs split one value, or merge two.
fn mixed_partition_notation(own: &DatasetRun, manifest: &Manifest, root: &str) -> Option<String> {
    let mut pairs =
        manifest.partition_by.iter().enumerate().flat_map(|key| manifest.runs.iter().map(move |old| (key, old)));
    pairs.find_map(|((level, name), old)| {
        let (one, other) = (own.column(name)?, old.column(name)?);
        if one.spelling == other.spelling || !one.is_comparable(other) {
            return None;
        }
        let (new_texts, old_texts) = (own.partition_texts(level, name), old.partition_texts(level, name));
        let misread = |texts: &BTreeSet<String>, written: WrittenColumn, others: &BTreeSet<String>, read: Spelling| {
            let is_digits = |text: &str| text.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit());
            // Digits alone have no notation, but are another spelling of a whole number with separators.
            let competes = |text: &str| {
                let is_whole = written.plain_text(text).is_some_and(|plain| is_digits(&plain));
                others.iter().any(|other| is_whole || !is_digits(other))
            };
            let read = WrittenColumn::new(written.ty, read);
            texts.iter().find(|text| written.key(text) != read.key(text) && competes(text)).cloned()
        };
        let text = misread(&new_texts, one, &old_texts, other.spelling);
        text.or_else(|| misread(&old_texts, other, &new_texts, one.spelling)).map(|text| {
            format!(
                "the directories of {name:?} in {root} have values in two notations, one as in {text:?}; Quipu reads both, \
                 but other programs may split or merge partitions; a rewrite with the same -O and --partition-by gives \
                 them one notation"
            )
        })
    })
}

impl DatasetWriter {
    /// Returns the advisories about the run's directories, and whether its schema may differ from the dataset's.
    pub(super) fn review_columns(&self, manifest: &Manifest) -> (Vec<String>, bool) {
        let extends = keeps_rows(self.mode) && manifest.runs.iter().any(DatasetRun::has_rows);
        let (root, keys, mut advisories) = (&self.dir.root, &self.splitter.partition_by, Vec::new());
        if self.is_on_worker || !(extends || has_partition_directories(root, keys)) {
            return (advisories, false);
        }
        let planned = PlannedRun::new(&self.spec, keys, &self.limits);
        if let Some(planned) = &planned {
            advisories.extend(planned.directory_warnings(root, keys));
            if extends {
                advisories.extend(planned.partition_type_warning(manifest, root, &self.empty_columns));
            }
        }
        // A run that is known to match need not read the manifest again.
        let may_mix_notations = self.splitter.format != RowFormat::Parquet && !keys.is_empty();
        let differs = |planned: PlannedRun| {
            strings_after_dates(&planned.columns, &self.empty_columns, manifest, root).is_some()
                || planned.drift(manifest, &self.dir).is_some()
        };
        let may_differ = may_mix_notations || planned.is_none_or(differs);
        (advisories, extends && may_differ)
    }
}

/// Returns whether the paths of a dataset in `root` that is partitioned by `keys` may have a directory `NAME=VALUE`.
fn has_partition_directories(root: &str, keys: &[String]) -> bool {
    !keys.is_empty() || root.contains('=')
}

/// Returns the advisories about the columns that a job over `table` writes to its sink, for a job that no client
/// follows. They are compared with the dataset only in a directory that `storage` can read. This function blocks.
pub fn sink_advisories(
    spec: &JobSpec,
    table: Option<&OpenDataset>,
    storage: &SharedStorage,
    limits: &FormulaLimits,
) -> Vec<String> {
    let Some(sink) = &spec.sink else { return Vec::new() };
    let dir = DatasetDir::for_reader(&sink.folder, storage);
    let compares = spec.commit.is_some_and(|commit| keeps_rows(commit.mode))
        && table.is_none_or(|table| table.has_rows)
        && !is_url(&sink.folder)
        && storage.check_input(&sink.folder).is_ok();
    let mut advisories = Vec::new();
    if (compares || has_partition_directories(&sink.folder, &sink.partition_by))
        && let Ok((job, _)) = with_placeholders(spec, limits)
        && let Some(planned) =
            PlannedRun::new(&JobSpec { sort: Vec::new(), limit: None, ..job }, &sink.partition_by, limits)
    {
        advisories.extend(planned.directory_warnings(&sink.folder, &sink.partition_by));
        if compares
            && let Ok(manifest) = dir.manifest().map(|seen| seen.manifest)
            && (manifest.format, &manifest.partition_by) == (spec.format, &sink.partition_by)
        {
            let untyped = table.map(UntypedColumns::new).unwrap_or_default();
            advisories.extend(planned.partition_type_warning(&manifest, &dir.root, &untyped.names));
            advisories.extend(planned.drift(&manifest, &dir));
        }
    }
    advisories
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_layout_and_field_order_may_differ() {
        for (one, other, expected) in [
            ("Decimal128(9, 1)", "Decimal128(9, 3)", false),
            ("Decimal128(3, 2)", "Decimal128(6, 2)", false),
            ("Decimal128(9, 1)", "Decimal64(9, 1)", true),
            ("Duration(s)", "Duration(ms)", false),
            (r#"Timestamp(ms, "UTC")"#, r#"Timestamp(ns, "UTC")"#, false),
            (r#"Timestamp(ms, "UTC")"#, r#"Timestamp(ms, "+01:00")"#, false),
            (r#"Timestamp(ms, "UTC")"#, r#"Timestamp(ms, "+00:00")"#, true),
            ("Int32", "Int64", false),
            ("UInt32", "Int32", false),
            ("Utf8", "Null", false),
            ("List(Null)", "List(Utf8)", false),
            ("List(Utf8)", "LargeList(non-null Utf8View, field: 'element')", true),
            (r#"Struct("a": Float32)"#, r#"Struct("a": Float64)"#, false),
            (r#"Struct("a": Int8)"#, r#"Struct("a": non-null Int8)"#, false),
            (r#"Struct("a": Int8)"#, r#"Struct("a": Int8, "b": Utf8)"#, false),
            (r#"Struct("b": Utf8, "a": Int8)"#, r#"Struct("a": Int8, "b": Utf8)"#, true),
        ] {
            let (one, other) = (one.parse().unwrap(), other.parse().unwrap());
            assert_eq!([are_alike(&one, &other), are_alike(&other, &one)], [expected; 2], "{one}, {other}");
        }
    }
}
