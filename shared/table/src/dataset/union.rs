//! Unites the schemas of a dataset's files. Columns are matched by name.

use super::schema::{PathColumn, numbered};
use crate::cell::MomentKind;
use crate::field_changes::{FieldChange, FieldComparison};
use crate::infer::{StoredFacts, unite_spellings};
use crate::{Inferred, NOTES_MAX, TableError, TableWarning, arrow_schema, check_schema, names};
use arrow_schema::{DataType, Field, TimeUnit};
use quipu_columnar::{
    caveat, common_field, conflict_in, default_type, encode_types, format_name, stored_type, united_types,
};
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use quipu_table_base::Spellings;
use std::collections::{BTreeSet, HashMap};

/// The options of a job that affect how the schemas of a dataset's files are merged.
#[derive(Clone, Copy)]
pub struct UnionOptions<'a> {
    /// The value of `--types`.
    pub types: &'a str,
    /// Returns whether the job reads a column's values. Conflicting types are an error only in columns that the job
    /// reads.
    pub is_read: &'a dyn Fn(&TableColumn) -> bool,
    /// The variable names of the columns whose nulls the job replaces with `--null-as`.
    pub replaced_nulls: &'a [String],
    /// Names that differ only in letter case or blanks, and were different columns of the table that was split into the files.
    pub distinct_names: &'a [&'a str],
}

impl Default for UnionOptions<'_> {
    fn default() -> Self {
        Self { types: "", is_read: &|_| true, replaced_nulls: &[], distinct_names: &[] }
    }
}

/// A file's name and schema.
type NamedPart<'p> = (&'p str, &'p Inferred);

/// A dataset column, with its type merged over the files seen so far.
struct United<'p> {
    name: &'p str,
    /// The name of the file that determined the column's type; `None` while the column is empty in all files.
    typed_by: Option<&'p str>,
    ty: ColumnType,
    moments: Option<MomentKind>,
    stored: Option<Field>,
    /// The number of non-empty parts that have the column.
    parts: usize,
    /// The error message if the column's types in the text files are incompatible. The column's type is then string.
    conflict: Option<String>,
    /// The warning message if conversion to the files' common type may change values.
    caveat: Option<String>,
    /// Like `caveat`, if `--types` makes the common floats decimals.
    decimal_caveat: Option<String>,
    /// Whether some file has floats in the column, apart from nulls.
    has_floats: bool,
    /// The first file that stores the column as 32-bit floats.
    float32_in: Option<&'p str>,
    /// Whether every file that has values in the column has ints.
    has_only_ints: bool,
}

impl<'p> United<'p> {
    fn new(column: &TableColumn, name: &'p str, typed_by: Option<&'p str>, stored: Option<Field>) -> Self {
        let float32_in =
            if stored.as_ref().map(Field::data_type) == Some(&DataType::Float32) { typed_by } else { None };
        Self {
            name,
            typed_by,
            ty: column.ty,
            moments: None,
            stored,
            parts: 0,
            conflict: None,
            caveat: None,
            decimal_caveat: None,
            has_floats: column.ty == ColumnType::Float,
            float32_in,
            has_only_ints: column.ty == ColumnType::Int,
        }
    }

    fn is_double(&self) -> bool {
        self.stored.as_ref().is_some_and(|field| *field.data_type() == DataType::Float64)
    }

    fn is_declared_exact(&self, types: &str) -> bool {
        matches!(names::given_type(types, self.name), Some(ColumnType::Int | ColumnType::Decimal(_)))
    }

    /// Returns whether this column overrules the type `other` of a file that has no value in it. It does if they
    /// conflict, or if floats would keep it from being read as the ints or decimals that `types` declares.
    fn overrules(&self, other: &Field, types: &str) -> bool {
        let Some(own) = &self.stored else { return false };
        conflict_in(&common_field(own, other, &|_, _| String::new())).is_some()
            || (other.data_type().is_floating() && self.is_declared_exact(types))
    }

    fn join(&mut self, other: Self, types: &str) {
        self.parts += other.parts;
        let (Some(first), Some(second)) = (self.typed_by, other.typed_by) else {
            if self.typed_by.is_none() {
                *self = Self { parts: self.parts, ..other };
            }
            return;
        };
        self.float32_in = self.float32_in.or(other.float32_in);
        self.has_only_ints &= other.has_only_ints;
        self.has_floats |= other.has_floats;
        let (name, given) = (self.name, names::given_type(types, self.name));
        let differ = |verb: &str, one: &dyn ToString, two: &dyn ToString| {
            format!("column {name:?} {verb} {} in {first} and {} in {second}", one.to_string(), two.to_string())
        };
        if let (Some(one), Some(two)) = (&mut self.stored, &other.stored) {
            if let Some((effect, ty)) = caveat(one.data_type(), two.data_type()) {
                let cause = format!("{}, so {effect}", differ("is", one.data_type(), two.data_type()));
                if given.is_none() {
                    self.caveat.get_or_insert(format!("{cause}; --types {name}={ty} confirms that"));
                } else if matches!(given, Some(ColumnType::Decimal(_))) {
                    let remedy = "--types converts only these floats, so write all files with one type";
                    self.decimal_caveat.get_or_insert(format!("{cause}; {remedy}"));
                }
            }
            let verb = if one.data_type().is_nested() && two.data_type().is_nested() { "holds" } else { "is" };
            let remedy = "write both files with one type, or keep the column out of formulas and output (--select)";
            let mut both = common_field(one, two, &|one, two| format!("{}; {remedy}", differ(verb, one, two)));
            // A common type that keeps the precision of both files may have too small a range for the values of one
            // file. So `--types` may select a type with a wider range.
            match (given, both.data_type()) {
                _ if one.data_type() == two.data_type() => {}
                (Some(ColumnType::Float), ty) if ty.is_decimal() => both.set_data_type(DataType::Float64),
                (Some(ColumnType::Timestamp), DataType::Timestamp(TimeUnit::Nanosecond, zone)) => {
                    both.set_data_type(DataType::Timestamp(TimeUnit::Microsecond, zone.clone()));
                }
                _ => {}
            }
            self.ty = default_type(both.data_type()).unwrap_or(ColumnType::String);
            *one = both;
            return;
        }
        if let Some((one, two)) = self.moments.take().zip(other.moments) {
            self.moments = one.with(two);
            self.ty = self.moments.map_or(ColumnType::String, MomentKind::column_type);
            return;
        }
        if let (None, (ColumnType::Decimal(_), ColumnType::Float) | (ColumnType::Float, ColumnType::Decimal(_))) =
            (given, (self.ty, other.ty))
        {
            let cause = differ("is", &self.ty.name(), &other.ty.name());
            self.caveat.get_or_insert(format!(
                "{cause}, so it is read as float, which rounds numbers of more than 15 digits; --types {name}=float \
                 confirms that, and {name}=decimal keeps the digits"
            ));
        }
        self.ty = common_text_type(self.ty, other.ty).or(given).unwrap_or_else(|| {
            let cause = differ("is", &self.ty.name(), &other.ty.name());
            self.conflict.get_or_insert(format!("{cause}; --types {name}=string reads both"));
            ColumnType::String
        });
    }
}

/// Returns the common type of a column that has the type `one` in one text file and `other` in another, or `None` if
/// the types are incompatible.
pub fn common_text_type(one: ColumnType, other: ColumnType) -> Option<ColumnType> {
    use ColumnType as T;
    Some(match (one, other) {
        _ if one == other => one,
        (T::Int | T::Decimal(_), T::Float) | (T::Float, T::Int | T::Decimal(_)) => T::Float,
        (T::Int, T::Decimal(places)) | (T::Decimal(places), T::Int) => T::Decimal(places),
        (T::Decimal(one), T::Decimal(other)) => T::Decimal(one.zip(other).map(|(one, other)| one.max(other))),
        (T::Date | T::Timestamp, T::Date | T::Timestamp) => T::Timestamp,
        // Dates mixed with strings are strings, as they would be within one file.
        (T::Date | T::Timestamp, T::String) | (T::String, T::Date | T::Timestamp) => T::String,
        _ => return None,
    })
}

fn check_same_format(
    (first, one): (&str, &TableSchema),
    (second, two): (&str, &TableSchema),
) -> Result<(), TableError> {
    let describe = |schema: &TableSchema| match schema.format {
        TableFormat::Csv => format!("CSV with {:?} between its columns", char::from(schema.delimiter)),
        format => format_name(format).to_owned(),
    };
    if (one.format, one.delimiter) == (two.format, two.delimiter) {
        return Ok(());
    }
    let (one, two) = (describe(one), describe(two));
    let remedy = "all files of a table must have one format; a pattern such as 'DIR/**/*.csv' selects among them";
    Err(TableError::Parts(format!("{first} is {one} and {second} is {two}; {remedy}")))
}

fn names_of(part: &Inferred) -> impl Iterator<Item = &str> {
    part.schema.columns.iter().map(|column| column.name.as_str())
}

/// Groups consecutive parts that have the same inferred schema.
fn alike<'a, 'p>(parts: &'a [NamedPart<'p>]) -> impl Iterator<Item = &'a [NamedPart<'p>]> {
    parts.chunk_by(|(_, one), (_, two)| {
        std::ptr::eq(*one, *two) || (&one.schema, &one.empty, &one.moments) == (&two.schema, &two.empty, &two.moments)
    })
}

fn spellings<'p>(parts: &[NamedPart<'p>], path_columns: &'p [PathColumn], distinct_names: &[&'p str]) -> Spellings<'p> {
    let mut spellings = Spellings::default();
    for run in alike(parts) {
        let part = run[0].1;
        // Leave out the dotted names of nested JSON values, because nested keys must match exactly, including letter
        // case.
        let own = names_of(part).filter(|name| part.schema.format != TableFormat::Ndjson || !name.contains('.'));
        spellings.add(own.chain(path_columns.iter().map(|column| column.0.name.as_str())));
    }
    spellings.add(distinct_names.iter().copied());
    spellings
}

/// Returns the columns of all parts, in order of first appearance.
fn united_columns<'p>(
    parts: &[NamedPart<'p>],
    spellings: &Spellings<'p>,
    types: &str,
) -> Result<Vec<United<'p>>, TableError> {
    let all = joined_columns(parts, spellings, types, &|_, _| false)?;
    let is_mixed = |column: &United<'_>| {
        (column.ty == ColumnType::Float && column.is_declared_exact(types))
            || column.stored.as_ref().and_then(conflict_in).is_some()
    };
    if !all.iter().any(is_mixed) {
        return Ok(all);
    }
    // The type of a column without values is often only its writer's default.
    let filled = joined_columns(parts, spellings, types, &|_, _| true)?;
    joined_columns(parts, spellings, types, &|index, field| {
        let column = &filled[index];
        column.typed_by.is_some() && column.overrules(field, types)
    })
}

/// Joins the columns of all parts. `is_ignored` decides whether the stored type of a column without values counts. It
/// gets the column's index in the result, and that type.
fn joined_columns<'p>(
    parts: &[NamedPart<'p>],
    spellings: &Spellings<'p>,
    types: &str,
    is_ignored: &dyn Fn(usize, &Field) -> bool,
) -> Result<Vec<United<'p>>, TableError> {
    let (mut columns, mut positions) = (Vec::<United<'p>>::new(), HashMap::new());
    for run in alike(parts) {
        let (name, part) = run[0];
        check_same_format((parts[0].0, &parts[0].1.schema), (name, &part.schema))?;
        let stored = arrow_schema(&part.schema)?;
        let with_rows = run.iter().filter(|(_, part)| part.rows_seen > 0).count();
        for (position, key) in numbered(names_of(part).map(|name| spellings.resolve(name))).enumerate() {
            let stored =
                stored.as_ref().map(|types| types.field(position).clone().with_name(key.0).with_nullable(true));
            let united = *positions.entry(key).or_insert(columns.len());
            let lacks_values =
                run.iter().all(|(_, own)| own.rows_seen == 0 || own.null_floats().binary_search(&position).is_ok());
            let is_untyped = lacks_values && stored.as_ref().is_some_and(|field| is_ignored(united, field));
            let typed_by = (!is_untyped && part.empty.binary_search(&position).is_err()).then_some(name);
            let moments = part.moments.get(position).copied().flatten();
            let column = United::new(&part.schema.columns[position], key.0, typed_by, stored);
            let has_only_ints = column.has_only_ints || lacks_values;
            let has_floats = column.has_floats && !lacks_values;
            let column = United { moments, parts: with_rows, has_only_ints, has_floats, ..column };
            match columns.get_mut(united) {
                Some(known) => known.join(column, types),
                None => columns.push(column),
            }
        }
    }
    for column in columns.iter_mut().filter(|column| column.is_double() && !column.has_floats) {
        let (name, ty) = (column.name, if column.has_only_ints { "int" } else { "decimal" });
        if !column.has_only_ints && names::given_type(types, name).is_none() {
            column.caveat.get_or_insert(format!(
                "column {name:?} is decimal in some files and Float64 in others, so it is read as float; --types \
                 {name}=float confirms that"
            ));
        }
        if let Some(caveat) = &mut column.caveat {
            caveat.push_str(&format!(", and {name}={ty} keeps the {ty}s, because the floats are all null"));
        }
    }
    Ok(columns)
}

/// Returns the nested fields that some file lacks, or stores in a type whose conversion may change values.
fn changed_fields(parts: &[NamedPart<'_>], united: &[United<'_>], spellings: &Spellings<'_>) -> Vec<FieldChange> {
    let nested = united.iter().zip(0..).filter_map(|(own, column)| {
        let common = own.stored.as_ref().filter(|field| field.data_type().is_nested())?;
        Some((own.name, (column, common.data_type())))
    });
    let (nested, mut found) = (HashMap::<_, _>::from_iter(nested), Vec::new());
    let filled = alike(parts).filter_map(|run| run.iter().find(|(_, part)| part.rows_seen > 0));
    for (file, part) in filled.take_while(|_| !nested.is_empty()) {
        let Ok(Some(types)) = arrow_schema(&part.schema) else { continue };
        for (name, field) in names_of(part).zip(types.fields()) {
            if let Some(&(column, common)) = nested.get(spellings.resolve(name)) {
                FieldComparison { column, file, found: &mut found }.compare(field.data_type(), common, &[]);
            }
        }
    }
    found
}

/// Returns the inference notes of all parts, without duplicates.
fn united_notes(parts: &[NamedPart<'_>]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let notes = parts.iter().flat_map(|(name, part)| part.notes.iter().map(move |note| (name, note)));
    notes.filter(|(_, note)| seen.insert(*note)).map(|(name, note)| format!("{name}: {note}")).take(NOTES_MAX).collect()
}

/// Returns the warnings of all parts.
fn own_warnings<'p>(parts: &[NamedPart<'p>], spellings: &Spellings<'p>) -> BTreeSet<TableWarning> {
    let resolved = |warning: &'p TableWarning| TableWarning {
        column: warning.column.as_deref().map(|name| spellings.resolve(name).to_owned()),
        text: warning.text.clone(),
    };
    parts.iter().flat_map(|(_, part)| &part.warnings).map(resolved).collect()
}

/// Returns the warnings about columns that some files lack or store in another type.
fn difference_warnings<'p>(
    parts: &[NamedPart<'p>],
    columns: (&[United<'p>], &[TableColumn]),
    spellings: &Spellings<'p>,
    replaced_nulls: &[String],
) -> BTreeSet<TableWarning> {
    let mut warnings = BTreeSet::new();
    let with_rows: Vec<_> = parts.iter().filter(|(_, part)| part.rows_seen > 0).collect();
    // For each column, find the first file that lacks it, and record that file in `lacking`. `unseen` holds the columns
    // for which no such file has been found yet.
    let mut unseen: BTreeSet<&str> = columns.0.iter().map(|column| column.name).collect();
    let mut lacking = HashMap::new();
    for (name, part) in
        with_rows.chunk_by(|one, two| std::ptr::eq(one.1, two.1) || one.1.schema == two.1.schema).map(|run| run[0])
    {
        let own: BTreeSet<&str> = names_of(part).map(|name| spellings.resolve(name)).collect();
        lacking.extend(unseen.difference(&own).map(|column| (*column, *name)));
        unseen.retain(|column| own.contains(column));
    }
    for (united, TableColumn { name, variable, .. }) in columns.0.iter().zip(columns.1) {
        let first_lacking = if replaced_nulls.contains(variable) { None } else { lacking.get(united.name) };
        let missing = first_lacking.map(|first| {
            let (count, all) = (with_rows.len() - united.parts, with_rows.len());
            format!(
                "column {name:?} is missing in {count} of {all} files (first: {first}), and is null there; \
                 --null-as {variable}=VALUE gives it a value"
            )
        });
        let texts = missing.into_iter().chain(united.caveat.clone());
        warnings.extend(texts.map(|text| TableWarning { column: Some(name.clone()), text }));
    }
    warnings
}

/// Merges the schemas of the named `parts` into the schema of their dataset, and applies `--types`. Partition columns
/// come last, and replace file columns of the same name.
///
/// # Errors
/// If there is no part, two parts have different formats, or a column that is read has no common type.
pub fn unite(
    parts: &[(&str, &Inferred)],
    path_columns: &[PathColumn],
    options: UnionOptions<'_>,
) -> Result<Inferred, TableError> {
    unite_spellings(parts, path_columns.len(), &|parts| unite_types(parts, path_columns, options))
}

fn unite_types(
    parts: &[(&str, &Inferred)],
    path_columns: &[PathColumn],
    UnionOptions { types, is_read, replaced_nulls, distinct_names }: UnionOptions<'_>,
) -> Result<Inferred, TableError> {
    let TableSchema { format, delimiter, .. } = parts.first().ok_or(TableError::NoHeader)?.1.schema;
    let spellings = spellings(parts, path_columns, distinct_names);
    let mut united = united_columns(parts, &spellings, types)?;
    united.retain(|column| path_columns.iter().all(|other| other.0.name != column.name));
    let file_columns = united.len();
    united.extend(path_columns.iter().map(|PathColumn(column)| {
        let stored = Field::new(&column.name, stored_type(column.ty), true);
        United::new(column, &column.name, Some(""), Some(stored))
    }));
    let headers: Vec<String> = united.iter().map(|column| column.name.to_owned()).collect();
    let column = |(merged, variable): (&United<'_>, _)| {
        let needs_offset = merged.moments == Some(MomentKind::Absolute);
        TableColumn { needs_offset, ..TableColumn::new(merged.name, variable, merged.ty) }
    };
    let columns: Vec<TableColumn> = united.iter().zip(names::variables(&headers)).map(column).collect();
    if let Some(name) = names::displaced(&headers, path_columns.len()) {
        let variable = names::variable_of(name);
        return Err(TableError::Parts(format!(
            "formulas would call two columns {variable}, of which {name:?} comes from the files' paths; \
             --no-partitions takes no column from directories"
        )));
    }
    let mut notes = united_notes(parts);
    for (merged, column) in united.iter().zip(&columns) {
        match merged.conflict.as_deref().or_else(|| conflict_in(merged.stored.as_ref()?)) {
            Some(conflict) if is_read(column) || names::given_type(types, &column.name).is_some() => {
                return Err(TableError::Parts(conflict.to_owned()));
            }
            Some(conflict) if notes.len() < NOTES_MAX => notes.push(conflict.to_owned()),
            _ => {}
        }
    }
    let stored = || united.iter().filter_map(|column| column.stored.clone()).collect::<Vec<_>>();
    let part_types = || Vec::from_iter(alike(parts).filter_map(|run| arrow_schema(&run[0].1.schema).ok()?));
    let arrow = format.is_columnar().then(|| encode_types(&united_types(&part_types(), stored())));
    let mut warnings = difference_warnings(parts, (&united[..file_columns], &columns), &spellings, replaced_nulls);
    let mut facts = StoredFacts {
        differences: warnings.iter().map(|warning| warning.text.clone()).collect(),
        fields: changed_fields(parts, &united[..file_columns], &spellings),
        ..StoredFacts::default()
    };
    warnings.extend(own_warnings(parts, &spellings));
    for (index, column) in united.iter().enumerate().filter(|(_, column)| column.is_double()) {
        facts.widened.extend(column.float32_in.map(|file| (index, file.to_owned())));
        facts.roundings.extend(column.caveat.clone());
        facts.decimal_roundings.extend(column.decimal_caveat.clone().map(|text| (index, text)));
    }
    let mut inferred = Inferred {
        schema: TableSchema { format, delimiter, columns, arrow },
        rows_seen: parts.iter().fold(0, |rows, (_, part)| rows.saturating_add(part.rows_seen)),
        is_whole: parts.iter().all(|(_, part)| part.is_whole),
        empty: (0..file_columns).filter(|position| united[*position].typed_by.is_none()).collect(),
        notes,
        warnings: warnings.into_iter().collect(),
        moments: Vec::new(),
        sample: Default::default(),
        stored: facts,
    };
    inferred.apply_types(types)?;
    // `--types` may have appended columns for further JSON-lines keys, so move the partition columns back to the end.
    inferred.schema.columns[file_columns..].rotate_left(path_columns.len());
    if format.is_columnar() {
        // `--types` may have removed the places of a decimal, which its Arrow type needs.
        for (column, PathColumn(own)) in inferred.schema.columns[file_columns..].iter_mut().zip(path_columns) {
            if column.ty == ColumnType::Decimal(None) {
                column.ty = own.ty;
            }
        }
    }
    check_schema(&inferred.schema)?;
    Ok(inferred)
}
