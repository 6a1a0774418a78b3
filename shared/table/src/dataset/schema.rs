//! One schema for all parts: columns are matched by name.

use crate::cell::{CellKind, MomentKind, classify};
use crate::columnar::{default_type, encode_types};
use crate::infer::unite_spellings;
use crate::read::scalar_of;
use crate::{Inferred, NOTES_MAX, STRING_CELL_BYTES_MAX, TableError, arrow_schema, check_schema, names};
use arrow_schema::{DataType, Field, Schema, TimeUnit};
use quipu_spec::dataset::{Dataset, PartPlace};
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::job::{ColumnType, Scalar, TableColumn, TableFormat, TableSchema};
use std::collections::{BTreeSet, HashMap};

/// Longest name of a part: that of a path.
const NAME_BYTES_MAX: usize = 4096;
/// Values of a part: more than any path has partitions.
const VALUES_MAX: usize = 64;

/// A column whose values are in the paths of parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathColumn(pub TableColumn);

impl PathColumn {
    /// The column with these values: of the type that `types` gives it, else int or date if all are such, else string.
    /// `may_pad` says whether who wrote them may have put a zero before a number of one digit, as before a month.
    pub fn new(name: &str, values: &BTreeSet<&str>, may_pad: bool, types: &str) -> Self {
        let variable = names::variables(&[name.to_owned()]).concat();
        let is_padded = |text: &str| matches!(text.as_bytes(), [b'0', b'0'..=b'9']) && !values.contains(&text[1..]);
        let type_of = |text: &&str| match classify(text.as_bytes()) {
            // Two texts must not become one value.
            CellKind::Int if text.parse::<i64>().is_ok_and(|number| number.to_string() == *text) => ColumnType::Int,
            _ if may_pad && is_padded(text) => ColumnType::Int,
            _ if text.trim() == *text && MomentKind::of(text.as_bytes()) == Some(MomentKind::Date) => ColumnType::Date,
            _ => ColumnType::String,
        };
        let found = values.iter().map(type_of).reduce(|one, other| if one == other { one } else { ColumnType::String });
        Self(TableColumn::new(name, variable, given_type(types, name).or(found).unwrap_or(ColumnType::Int)))
    }

    /// What a formula sees of a text in a path.
    ///
    /// # Errors
    /// It is not of the column's type.
    pub fn value(&self, text: Option<&str>) -> Result<Scalar, TableError> {
        scalar_of(&self.0, text)
    }
}

/// The type that `--types` gives the column with this header.
pub fn given_type(types: &str, name: &str) -> Option<ColumnType> {
    let variable = names::variables(&[name.to_owned()]).concat();
    let mut given = types.split(',').filter_map(|part| part.rsplit_once('='));
    ColumnType::named(given.find(|(given, _)| [name.trim(), &variable].contains(&given.trim()))?.1.trim())
}

/// Names with the number of equal ones before them: the second `x` of one file is the second `x` of another.
fn numbered<'n>(names: impl Iterator<Item = &'n str>) -> impl Iterator<Item = (&'n str, usize)> {
    let mut seen: HashMap<&str, usize> = HashMap::new();
    names.map(move |name| (name, *seen.entry(name).and_modify(|count| *count += 1).or_default()))
}

/// For each column of the dataset but the last `constants`: its place among the columns of a part, if that has it.
pub(super) fn places_in_part(
    schema: &TableSchema,
    constants: usize,
    own: &[&str],
) -> Result<Vec<Option<usize>>, TableError> {
    let mut places: HashMap<_, _> = numbered(own.iter().copied()).zip(0..).collect();
    let names = numbered(schema.columns.iter().map(|column| column.name.as_str()));
    let mut found: Vec<_> = names.map(|name| places.remove(&name)).collect();
    found.truncate(schema.columns.len().saturating_sub(constants));
    if places.is_empty() { Ok(found) } else { Err(TableError::OtherColumns { found: own.join(", ") }) }
}

/// A column of all parts so far.
struct United<'p> {
    name: &'p str,
    /// The part that has settled its type; none while it is empty in all.
    typed_by: Option<&'p str>,
    ty: ColumnType,
    moments: Option<MomentKind>,
    stored: Option<Field>,
}

impl<'p> United<'p> {
    fn join(&mut self, other: Self, types: &str) -> Result<(), TableError> {
        let (Some(first), Some(second)) = (self.typed_by, other.typed_by) else {
            if self.typed_by.is_none() {
                *self = other;
            }
            return Ok(());
        };
        let name = self.name;
        let conflict = |one: &dyn ToString, two: &dyn ToString, remedy: &str| {
            let (one, two) = (one.to_string(), two.to_string());
            TableError::Parts(format!("column {name:?} is {one} in {first} and {two} in {second}; {remedy}"))
        };
        if let (Some(one), Some(two)) = (&mut self.stored, &other.stored) {
            let both = common_type(one.data_type(), two.data_type())
                .ok_or_else(|| conflict(one.data_type(), two.data_type(), "write both files with one type"))?;
            self.ty = default_type(&both).unwrap_or(ColumnType::String);
            one.set_data_type(both);
            return Ok(());
        }
        if let Some((one, two)) = self.moments.take().zip(other.moments) {
            self.moments = one.with(two);
            self.ty = self.moments.map_or(ColumnType::String, MomentKind::column_type);
            return Ok(());
        }
        self.ty = match (self.ty, other.ty) {
            (one, two) if one == two => one,
            (ColumnType::Int, ColumnType::Float) | (ColumnType::Float, ColumnType::Int) => ColumnType::Float,
            (ColumnType::Date | ColumnType::Timestamp, ColumnType::Date | ColumnType::Timestamp) => {
                ColumnType::Timestamp
            }
            // As in one file that has both.
            (ColumnType::Date | ColumnType::Timestamp, ColumnType::String)
            | (ColumnType::String, ColumnType::Date | ColumnType::Timestamp) => ColumnType::String,
            (one, two) => given_type(types, name)
                .ok_or_else(|| conflict(&one.name(), &two.name(), &format!("--types {name}=string reads both")))?,
        };
        Ok(())
    }
}

/// The type that holds all values of both without a change, where they differ in their width only.
pub fn common_type(one: &DataType, other: &DataType) -> Option<DataType> {
    let widest = |ty: &DataType| match ty {
        DataType::Utf8 | DataType::Utf8View => DataType::LargeUtf8,
        DataType::Float32 => DataType::Float64,
        ty if ty.is_integer() && *ty != DataType::UInt64 => DataType::Int64,
        ty => ty.clone(),
    };
    match (one, other) {
        (DataType::Null, ty) | (ty, DataType::Null) => Some(ty.clone()),
        _ if one == other => Some(one.clone()),
        _ => Some(widest(one)).filter(|wide| *wide == widest(other)),
    }
}

/// The type that a column of paths has among those of files in columns.
pub(super) fn stored_type(ty: ColumnType) -> DataType {
    match ty {
        ColumnType::Int => DataType::Int64,
        ColumnType::Float => DataType::Float64,
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::Date => DataType::Date32,
        ColumnType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        ColumnType::Decimal(Some(places)) => DataType::Decimal128(DIGITS_MAX, places.cast_signed()),
        ColumnType::String | ColumnType::Decimal(None) => DataType::Utf8,
    }
}

fn check_same_form((first, one): (&str, &TableSchema), (second, two): (&str, &TableSchema)) -> Result<(), TableError> {
    let form = |schema: &TableSchema| match schema.format {
        TableFormat::Csv => format!("CSV with {:?} between its columns", char::from(schema.delimiter)),
        format => crate::columnar::format_name(format).to_owned(),
    };
    if (one.format, one.delimiter) == (two.format, two.delimiter) {
        return Ok(());
    }
    let (one, two) = (form(one), form(two));
    let remedy = "all files of a table must have one format; a pattern such as 'DIR/**/*.csv' selects among them";
    Err(TableError::Parts(format!("{first} is {one} and {second} is {two}; {remedy}")))
}

/// The columns of all parts, in the order in which they first come.
fn united_columns<'p>(parts: &[(&'p str, &'p Inferred)], types: &str) -> Result<Vec<United<'p>>, TableError> {
    let (mut columns, mut places) = (Vec::<United<'p>>::new(), HashMap::new());
    for alike in parts.chunk_by(|(_, one), (_, two)| {
        (&one.schema, &one.empty, &one.moments) == (&two.schema, &two.empty, &two.moments)
    }) {
        let (part, Inferred { schema, empty, moments, .. }) = alike[0];
        check_same_form((parts[0].0, &parts[0].1.schema), (part, schema))?;
        let stored = arrow_schema(schema)?;
        for (place, key) in numbered(schema.columns.iter().map(|column| column.name.as_str())).enumerate() {
            let stored = stored.as_ref().map(|types| types.field(place).clone().with_nullable(true));
            let typed_by = empty.binary_search(&place).is_err().then_some(part);
            let moments = moments.get(place).copied().flatten();
            let column = United { name: key.0, typed_by, ty: schema.columns[place].ty, moments, stored };
            let united = *places.entry(key).or_insert(columns.len());
            match columns.get_mut(united) {
                Some(known) => known.join(column, types)?,
                None => columns.push(column),
            }
        }
    }
    Ok(columns)
}

/// The notes of all parts, each once.
fn united_notes(parts: &[(&str, &Inferred)]) -> Vec<String> {
    let mut said = BTreeSet::new();
    let notes = parts.iter().flat_map(|(name, part)| part.notes.iter().map(move |note| (name, note)));
    notes.filter(|(_, note)| said.insert(*note)).map(|(name, note)| format!("{name}: {note}")).take(NOTES_MAX).collect()
}

/// The schema of a dataset with these named parts, with `--types` applied. Columns of paths come last, and take the place of
/// those that files have under the same name.
///
/// # Errors
/// There is no part, or two of them have different forms, or types that don't go together.
pub fn unite(parts: &[(&str, &Inferred)], of_paths: &[PathColumn], types: &str) -> Result<Inferred, TableError> {
    unite_spellings(parts, of_paths.len(), &|parts| unite_types(parts, of_paths, types))
}

fn unite_types(parts: &[(&str, &Inferred)], of_paths: &[PathColumn], types: &str) -> Result<Inferred, TableError> {
    let TableSchema { format, delimiter, .. } = parts.first().ok_or(TableError::NoHeader)?.1.schema;
    let mut united = united_columns(parts, types)?;
    united.retain(|column| of_paths.iter().all(|other| other.0.name != column.name));
    let of_files = united.len();
    united.extend(of_paths.iter().map(|PathColumn(column)| {
        let stored = Some(Field::new(&column.name, stored_type(column.ty), true));
        United { name: &column.name, typed_by: Some(""), ty: column.ty, moments: None, stored }
    }));
    let headers: Vec<String> = united.iter().map(|column| column.name.to_owned()).collect();
    let column = |(of, variable): (&United<'_>, _)| {
        let needs_offset = of.moments == Some(MomentKind::Absolute);
        TableColumn { needs_offset, ..TableColumn::new(of.name, variable, of.ty) }
    };
    let columns: Vec<TableColumn> = united.iter().zip(names::variables(&headers)).map(column).collect();
    if let Some((own, _)) = of_paths.iter().zip(&columns[of_files..]).find(|(own, united)| own.0 != **united) {
        return Err(TableError::Parts(format!("formulas would call two columns {}", own.0.variable)));
    }
    let stored = || united.iter().filter_map(|column| column.stored.clone()).collect::<Vec<_>>();
    let arrow = format.is_columnar().then(|| encode_types(&Schema::new(stored())));
    let notes = united_notes(parts);
    let mut inferred = Inferred {
        schema: TableSchema { format, delimiter, columns, arrow },
        rows_seen: parts.iter().fold(0, |rows, (_, part)| rows.saturating_add(part.rows_seen)),
        is_whole: parts.iter().all(|(_, part)| part.is_whole),
        empty: (0..of_files).filter(|place| united[*place].typed_by.is_none()).collect(),
        notes,
        warnings: Vec::from_iter(parts.iter().flat_map(|(_, part)| part.warnings.clone()).collect::<BTreeSet<_>>()),
        moments: Vec::new(),
        sample: Default::default(),
    };
    inferred.apply_types(types)?;
    // That may have declared further keys of JSON-lines.
    inferred.schema.columns[of_files..].rotate_left(of_paths.len());
    check_schema(&inferred.schema)?;
    Ok(inferred)
}

/// Checks a dataset that came from elsewhere against its schema.
///
/// # Errors
/// The first part that does not fit.
pub fn check_dataset(dataset: &Dataset, schema: &TableSchema) -> Result<(), TableError> {
    let bad = |reason: &str| TableError::BadSchema { reason: reason.to_owned() };
    let mut uploaded = 0;
    for part in &dataset.parts {
        let first = schema.columns.len().checked_sub(part.values.len());
        let first = first.ok_or_else(|| bad("a part has more values than the table has columns"))?;
        let value_bytes: usize = part.values.iter().flatten().map(String::len).sum();
        if part.name.len() > NAME_BYTES_MAX || part.values.len() > VALUES_MAX || value_bytes > STRING_CELL_BYTES_MAX {
            return Err(bad("the name or the values of a part are too many or too long"));
        }
        for (column, text) in schema.columns[first..].iter().zip(&part.values) {
            scalar_of(column, text.as_deref()).map_err(|error| error.in_part(&part.name))?;
        }
        if let PartPlace::Uploaded { offset, bytes } = part.place {
            let end = Some(offset.saturating_add(bytes)).filter(|_| offset >= uploaded && dataset.upload.is_some());
            uploaded = end.ok_or_else(|| bad("uploaded parts follow each other in the dataset's upload"))?;
        }
    }
    Ok(())
}
