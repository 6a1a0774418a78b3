//! The columns of a dataset: those from paths, where a part has each, and the checks of a submitted dataset.

use crate::cell::{CellKind, MomentKind, classify};
use crate::columnar::Spellings;
use crate::read::scalar_of;
use crate::{STRING_CELL_BYTES_MAX, TableError, names};
use arrow_schema::{DataType, TimeUnit};
use quipu_spec::dataset::{Dataset, PartPlace};
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::job::{ColumnType, Scalar, TableColumn, TableSchema};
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
        Self(TableColumn::new(name, variable, names::given_type(types, name).or(found).unwrap_or(ColumnType::Int)))
    }

    /// What a formula sees of a text in a path.
    ///
    /// # Errors
    /// It is not of the column's type.
    pub fn value(&self, text: Option<&str>) -> Result<Scalar, TableError> {
        scalar_of(&self.0, text)
    }
}

/// Names with the number of equal ones before them: the second `x` of one file is the second `x` of another.
pub(super) fn numbered<'n>(names: impl Iterator<Item = &'n str>) -> impl Iterator<Item = (&'n str, usize)> {
    let mut seen: HashMap<&str, usize> = HashMap::new();
    names.map(move |name| (name, *seen.entry(name).and_modify(|count| *count += 1).or_default()))
}

/// For each column of the dataset but the last `constants`: its place among the columns of a part, if that has it.
pub(super) fn places_in_part(
    schema: &TableSchema,
    constants: usize,
    own: &[&str],
) -> Result<Vec<Option<usize>>, TableError> {
    let mut spellings = Spellings::default();
    spellings.add(schema.columns.iter().map(|column| column.name.as_str()));
    let mut places: HashMap<_, _> = numbered(own.iter().map(|name| spellings.of(name))).zip(0..).collect();
    let names = numbered(schema.columns.iter().map(|column| column.name.as_str()));
    let mut found: Vec<_> = names.map(|name| places.remove(&name)).collect();
    found.truncate(schema.columns.len().saturating_sub(constants));
    if places.is_empty() { Ok(found) } else { Err(TableError::OtherColumns { found: own.join(", ") }) }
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
