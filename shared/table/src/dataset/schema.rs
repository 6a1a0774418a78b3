//! The columns of a dataset: partition columns from paths, each column's index in a part, and validation.

use crate::cell::{CellKind, MomentKind, classify};
use crate::read::scalar_of;
use crate::{STRING_CELL_BYTES_MAX, TableError, names};
use quipu_columnar::ColumnarFile;
use quipu_spec::dataset::{Dataset, PartLocation, TablePart};
use quipu_spec::job::{ColumnType, Scalar, TableColumn, TableSchema};
use quipu_table_base::Spellings;
use std::collections::{BTreeSet, HashMap};

/// Maximum length of a part's name, which equals the maximum length of a file path.
const NAME_BYTES_MAX: usize = 4096;
/// Maximum number of partition values of a part. No real path has this many.
const VALUES_MAX: usize = 64;

/// A partition column, whose values come from the `NAME=VALUE` directories in the paths of a dataset's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathColumn(pub TableColumn);

impl PathColumn {
    /// Creates a partition column with these `values`. If `types` gives the column a type, that type is used. Otherwise
    /// the type is int if all values are ints, date if all are dates, and else string. `may_pad` is whether the
    /// dataset's writer may have padded one-digit numbers, such as months, with a zero.
    pub fn new(name: &str, values: &BTreeSet<&str>, may_pad: bool, types: &str) -> Self {
        let variable = names::variables(&[name.to_owned()]).concat();
        let is_padded = |text: &str| matches!(text.as_bytes(), [b'0', b'0'..=b'9']) && !values.contains(&text[1..]);
        let type_of = |text: &&str| match classify(text.as_bytes()) {
            // Accept an int only in its canonical form, so that two different texts never map to the same value.
            CellKind::Int if text.parse::<i64>().is_ok_and(|number| number.to_string() == *text) => ColumnType::Int,
            _ if may_pad && is_padded(text) => ColumnType::Int,
            _ if text.trim() == *text && MomentKind::from_cell(text.as_bytes()) == Some(MomentKind::Date) => {
                ColumnType::Date
            }
            _ => ColumnType::String,
        };
        // The empty text is null among ints or dates.
        let decisive = values.iter().filter(|text| !text.is_empty() || values.len() == 1);
        let found = decisive.map(type_of).reduce(|one, other| if one == other { one } else { ColumnType::String });
        let mut column =
            TableColumn::new(name, variable, names::given_type(types, name).or(found).unwrap_or(ColumnType::Int));
        // Beside Parquet or Arrow files, the column needs an Arrow type, which has a fixed number of places.
        if column.ty == ColumnType::Decimal(None) {
            let places = |text: &&str| match scalar_of(&column, Some(text)) {
                Ok(Scalar::Decimal(number)) => number.scale(),
                _ => 0,
            };
            let ty = ColumnType::Decimal(Some(values.iter().map(places).max().unwrap_or(0)));
            let fixed = TableColumn { ty, ..column.clone() };
            if values.iter().all(|text| scalar_of(&fixed, Some(text)).is_ok()) {
                column = fixed;
            }
        }
        Self(column)
    }

    /// Parses a partition value from its text in a path.
    ///
    /// # Errors
    /// The text is not a value of the column's type.
    pub fn value(&self, text: Option<&str>) -> Result<Scalar, TableError> {
        scalar_of(&self.0, text)
    }
}

/// Pairs each name with the number of earlier equal names, so that the second `x` of one file matches the second `x` of
/// another.
pub(super) fn numbered<'n>(names: impl Iterator<Item = &'n str>) -> impl Iterator<Item = (&'n str, usize)> {
    let mut seen: HashMap<&str, usize> = HashMap::new();
    names.map(move |name| (name, *seen.entry(name).and_modify(|count| *count += 1).or_default()))
}

/// For each column of the dataset, returns its index in the part's column names `own`, or `None` if the part lacks the
/// column. The last `constants` columns of the schema are partition columns, and are omitted.
pub(super) fn positions_in_part(
    schema: &TableSchema,
    constants: usize,
    own: &[&str],
) -> Result<Vec<Option<usize>>, TableError> {
    let mut spellings = Spellings::default();
    spellings.add(schema.columns.iter().map(|column| column.name.as_str()));
    let mut positions: HashMap<_, _> = numbered(own.iter().map(|name| spellings.resolve(name))).zip(0..).collect();
    let names = numbered(schema.columns.iter().map(|column| column.name.as_str()));
    let mut found: Vec<_> = names.map(|name| positions.remove(&name)).collect();
    found.truncate(schema.columns.len().saturating_sub(constants));
    if positions.is_empty() { Ok(found) } else { Err(TableError::OtherColumns { found: own.join(", ") }) }
}

/// For each stored column of the dataset, returns its index in the Parquet or Arrow `file` of a part, if it has one.
///
/// # Errors
/// The file has a column that the dataset lacks.
pub fn positions_in_file(
    schema: &TableSchema,
    part: &TablePart,
    file: &ColumnarFile,
) -> Result<Vec<Option<usize>>, TableError> {
    let names = Vec::from_iter(file.types().fields().iter().map(|field| field.name().as_str()));
    positions_in_part(schema, part.values.len(), &names)
}

/// Validates an untrusted dataset against its schema.
///
/// # Errors
/// A part is invalid. The error describes the first invalid part.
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
        if let PartLocation::Uploaded { offset, bytes } = part.place {
            if offset < uploaded || dataset.upload.is_none() {
                return Err(bad("uploaded parts follow each other in the dataset's upload"));
            }
            uploaded = offset.saturating_add(bytes);
        }
    }
    Ok(())
}
