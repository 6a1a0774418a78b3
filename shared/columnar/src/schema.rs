//! Maps the columns of a columnar file to the types of formulas, and encodes their Arrow types for a job.

use super::guard::{guarded, name};
use arrow_schema::{DataType, Field, FieldRef, Fields, IntervalUnit, Schema};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::job::{ColumnType, RowFormat, TableColumn, TableFormat, TableSchema};
use quipu_table_base::{COLUMNS_MAX, HEADER_BYTES_MAX, NOTES_MAX, TableError, TableWarning, names, shorten};
use std::cell::RefCell;
use std::sync::Arc;

/// Maximum size of a file's encoded Arrow schema, which is stored in every job spec. Even wide tables with nested
/// columns stay below this limit.
const TYPES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of the encoded schema that a thread keeps, which is that of about 10,000 columns.
const KEPT_TYPES_BYTES_MAX: usize = 1024 * 1024;
/// The metadata key that marks a field whose types in different files have no common type. The key's value is the error
/// message for a job that reads the field.
const CONFLICT: &str = "quipu:conflict";

/// The schema of a columnar table, with its notes and warnings.
#[derive(Clone, Debug)]
pub struct ColumnarSchema {
    /// The names and types of the table's columns.
    pub schema: TableSchema,
    /// Notes that tell the user which columns have a different name in formulas, and which columns formulas can't read.
    /// There are at most [`NOTES_MAX`], plus a final note that says how many were omitted.
    pub notes: Vec<String>,
    /// Warnings that the table may not be read as the user expects.
    pub warnings: Vec<TableWarning>,
}

impl ColumnarSchema {
    /// Builds the schema that formulas see from a file's Arrow types.
    ///
    /// # Errors
    /// There are too many columns, or their names are too long.
    pub fn new(format: TableFormat, types: &Schema) -> Result<Self, TableError> {
        if types.fields().len() > COLUMNS_MAX {
            return Err(TableError::TooManyColumns { max: COLUMNS_MAX });
        }
        let headers: Vec<String> = types.fields().iter().map(|field| field.name().clone()).collect();
        if headers.iter().map(String::len).sum::<usize>() > HEADER_BYTES_MAX {
            return Err(TableError::HeaderTooLong { max: HEADER_BYTES_MAX });
        }
        let variables = names::variables(&headers);
        let mut notes = Vec::new();
        let (mut columns, mut warnings) = (Vec::new(), Vec::new());
        for (index, ((name, variable), field)) in headers.into_iter().zip(variables).zip(types.fields()).enumerate() {
            if name.trim() != variable {
                notes.push(format!("column {} {}: formulas call it {variable}", index + 1, shorten(name.as_bytes())));
            }
            if matches!(
                field.data_type(),
                DataType::Struct(_) | DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..)
            ) {
                notes.push(format!(
                    "column {variable:?} is {}: a formula reads its parts, as {variable}.NAME or {variable}.0",
                    field.data_type()
                ));
            } else if default_type(field.data_type()).is_none() {
                notes.push(format!("column {variable:?} is {}, which a formula can't read", field.data_type()));
            }
            if format == TableFormat::Parquet && *field.data_type() == DataType::Interval(IntervalUnit::DayTime) {
                let text = format!(
                    "column {variable:?} holds intervals, whose months are dropped; leave it out with --select"
                );
                warnings.push(TableWarning { column: Some(name.clone()), text });
            }
            let ty = default_type(field.data_type()).unwrap_or(ColumnType::String);
            columns.push(TableColumn::new(name, variable, ty));
        }
        if notes.len() > NOTES_MAX {
            let more = notes.len() - NOTES_MAX;
            notes.truncate(NOTES_MAX);
            notes.push(format!("and {more} more such notes"));
        }
        let arrow = encode(types);
        if arrow.len() > TYPES_BYTES_MAX {
            return Err(TableError::HeaderTooLong { max: TYPES_BYTES_MAX });
        }
        let schema = TableSchema { format, delimiter: b',', columns, arrow: Some(arrow) };
        Ok(Self { schema, notes, warnings })
    }
}

/// Returns the Arrow types of a table's columns, or `None` for a text table.
///
/// # Errors
/// The types can't be decoded, or do not match the schema's columns.
pub fn arrow_schema(schema: &TableSchema) -> Result<Option<Schema>, TableError> {
    let bad = |reason: &str| TableError::BadSchema { reason: reason.to_string() };
    match (&schema.arrow, schema.format) {
        (None, TableFormat::Csv | TableFormat::Ndjson) => Ok(None),
        (Some(_), TableFormat::Csv | TableFormat::Ndjson) => Err(bad("a table of text has no Arrow types")),
        (None, TableFormat::Parquet | TableFormat::Arrow) => Err(bad("a columnar table lacks its Arrow types")),
        (Some(text), _) if text.len() > TYPES_BYTES_MAX => Err(TableError::HeaderTooLong { max: TYPES_BYTES_MAX }),
        (Some(text), format) => {
            let types = decode(text, format)?;
            let names = types.fields().iter().map(|field| field.name());
            if !names.eq(schema.columns.iter().map(|column| &column.name)) {
                return Err(bad("the Arrow types are not those of its columns"));
            }
            Ok(Some(types))
        }
    }
}

/// Checks that a columnar table has its Arrow types, and that each column can be read as its declared type.
pub fn check_columnar(schema: &TableSchema) -> Result<(), TableError> {
    let Some(types) = arrow_schema(schema)? else { return Ok(()) };
    for (column, field) in schema.columns.iter().zip(types.fields()) {
        let default = default_type(field.data_type()).unwrap_or(ColumnType::String);
        if !reads_as(default, column.ty) {
            return Err(TableError::TypeOfFile {
                column: column.variable.clone(),
                stored: field.data_type().to_string(),
                ty: column.ty.name(),
            });
        }
    }
    Ok(())
}

/// Returns whether a column whose default type is `default` can be read as `ty`. Dates and timestamps can be read as
/// the numbers that the file stores, ints and decimals as floats, and all numbers as decimals.
pub fn reads_as(default: ColumnType, ty: ColumnType) -> bool {
    let is_date = matches!(default, ColumnType::Date | ColumnType::Timestamp);
    match ty {
        _ if ty == default => true,
        ColumnType::Int => is_date,
        ColumnType::Float => is_date || matches!(default, ColumnType::Int | ColumnType::Decimal(_)),
        ColumnType::Decimal(_) => matches!(default, ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_)),
        _ => false,
    }
}

/// Checks that formulas can read the columns whose variables are in `inputs`.
///
/// # Errors
/// One of these columns has a type that no formula can read.
pub fn check_formula_inputs(schema: &TableSchema, inputs: &[String]) -> Result<(), TableError> {
    let Some(types) = arrow_schema(schema)? else { return Ok(()) };
    for (column, field) in schema.columns.iter().zip(types.fields()) {
        if inputs.contains(&column.variable) && default_type(field.data_type()).is_none() {
            check_conflict(field)?;
            return Err(TableError::Unreadable {
                column: column.variable.clone(),
                stored: field.data_type().to_string(),
            });
        }
    }
    Ok(())
}

/// Checks that the output can hold the columns that `keeps` selects.
///
/// # Errors
/// A selected column has conflicting types in different files, or the output is text and the column's type has no text
/// representation.
pub fn check_text_output(
    schema: &TableSchema,
    format: RowFormat,
    keeps: impl Fn(usize) -> bool,
) -> Result<(), TableError> {
    let Some(types) = arrow_schema(schema)? else { return Ok(()) };
    if format == RowFormat::Plain {
        return Ok(());
    }
    for (index, (column, field)) in schema.columns.iter().zip(types.fields()).enumerate() {
        if !keeps(index) {
            continue;
        }
        check_conflict(field)?;
        if !format.is_columnar() && !has_text(field.data_type()) {
            return Err(TableError::NoText {
                column: column.variable.clone(),
                stored: field.data_type().to_string(),
                format: name(schema.format),
            });
        }
    }
    Ok(())
}

/// Returns the placeholder for a field whose types in different files have no common type. No formula can read the
/// placeholder.
pub(crate) fn conflict_field(name: &str, message: String) -> Field {
    let mut field = Field::new(name, DataType::Struct(Fields::empty()), true);
    field.metadata_mut().insert(CONFLICT, message);
    field
}

pub(crate) fn is_conflict(field: &Field) -> bool {
    field.metadata().contains_key(CONFLICT)
}

/// Returns the error message of the first type conflict between files that is recorded in `field` or its nested fields.
pub fn conflict_in(field: &Field) -> Option<&str> {
    match field.data_type() {
        _ if is_conflict(field) => field.metadata().get(CONFLICT).map(String::as_str),
        DataType::Struct(fields) => fields.iter().find_map(|field| conflict_in(field)),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => conflict_in(item),
        _ => None,
    }
}

pub(super) fn check_conflict(field: &Field) -> Result<(), TableError> {
    conflict_in(field).map_or(Ok(()), |message| Err(TableError::Parts(message.to_owned())))
}

/// Returns the type that formulas see for a column of this Arrow type, or `None` if they can't read it.
pub fn default_type(ty: &DataType) -> Option<ColumnType> {
    use DataType as T;
    match ty {
        T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => {
            Some(ColumnType::Int)
        }
        T::Date32 | T::Date64 => Some(ColumnType::Date),
        T::Timestamp(..) => Some(ColumnType::Timestamp),
        T::Time32(_) | T::Time64(_) | T::Duration(_) => Some(ColumnType::Int),
        T::Float16 | T::Float32 | T::Float64 => Some(ColumnType::Float),
        T::Decimal32(_, scale) | T::Decimal64(_, scale) | T::Decimal128(_, scale) => decimal_of(*scale),
        T::Decimal256(digits, scale) if *digits <= DIGITS_MAX => decimal_of(*scale),
        T::Decimal256(..) => Some(ColumnType::Float),
        T::Boolean => Some(ColumnType::Boolean),
        T::Utf8 | T::LargeUtf8 | T::Utf8View | T::Null => Some(ColumnType::String),
        _ => None,
    }
}

/// Returns the decimal type for this scale. A negative scale, which means trailing zeros before the point, becomes 0.
fn decimal_of(scale: i8) -> Option<ColumnType> {
    Some(ColumnType::Decimal(Some(scale.max(0).unsigned_abs())))
}

/// Whether values of this type can be written as text.
fn has_text(ty: &DataType) -> bool {
    match ty {
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _) => has_text(field.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| has_text(field.data_type())),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => true,
        ty => default_type(ty).is_some(),
    }
}

/// Applies `replace` to every type in the schema, including nested types. A type is kept if `replace` returns `None`.
pub(super) fn map_types(schema: &Schema, replace: &dyn Fn(&DataType) -> Option<DataType>) -> Schema {
    Schema::new(map_fields(schema.fields(), replace))
}

fn map_fields(fields: &Fields, replace: &dyn Fn(&DataType) -> Option<DataType>) -> Fields {
    fields.iter().map(|field| map_field(field, replace)).collect()
}

pub(super) fn map_field(field: &FieldRef, replace: &dyn Fn(&DataType) -> Option<DataType>) -> FieldRef {
    let ty = map_type(field.data_type(), replace);
    Arc::new(Field::new(field.name(), ty, field.is_nullable()).with_metadata(field.metadata().clone()))
}

fn map_type(ty: &DataType, replace: &dyn Fn(&DataType) -> Option<DataType>) -> DataType {
    if let Some(other) = replace(ty) {
        return map_type_within(&other, replace);
    }
    map_type_within(ty, replace)
}

fn map_type_within(ty: &DataType, replace: &dyn Fn(&DataType) -> Option<DataType>) -> DataType {
    match ty {
        DataType::List(field) => DataType::List(map_field(field, replace)),
        DataType::LargeList(field) => DataType::LargeList(map_field(field, replace)),
        DataType::FixedSizeList(field, len) => DataType::FixedSizeList(map_field(field, replace), *len),
        DataType::Map(field, sorted) => DataType::Map(map_field(field, replace), *sorted),
        DataType::Struct(fields) => DataType::Struct(map_fields(fields, replace)),
        ty => ty.clone(),
    }
}

/// Replaces each dictionary type by the type of its values, because a dictionary is only a storage encoding.
pub(super) fn without_dictionaries(schema: &Schema) -> Schema {
    map_types(schema, &|ty| match ty {
        DataType::Dictionary(_, value) => Some((**value).clone()),
        _ => None,
    })
}

/// Encodes an Arrow schema as the string that a [`TableSchema`] stores.
pub fn encode(schema: &Schema) -> String {
    parquet::arrow::encode_arrow_schema(schema)
}

fn decode(text: &str, format: TableFormat) -> Result<Schema, TableError> {
    thread_local! {
        /// The schema that was decoded last. Planning and compiling one job need it dozens of times.
        static LAST: RefCell<Option<(String, Schema)>> = const { RefCell::new(None) };
    }
    if let Some(schema) =
        LAST.with_borrow(|last| last.as_ref().filter(|(own, _)| own == text).map(|(_, own)| own.clone()))
    {
        return Ok(schema);
    }
    let bad = |reason: String| TableError::BadSchema { reason };
    let bytes = BASE64_STANDARD.decode(text).map_err(|error| bad(format!("its Arrow types: {error}")))?;
    // Skip the continuation marker and the length, four bytes each.
    let message = bytes.get(8..).ok_or_else(|| bad("its Arrow types are cut off".into()))?;
    let schema = guarded(format, || arrow_ipc::convert::try_schema_from_flatbuffer_bytes(message))
        .map_err(|error| bad(error.to_string()))?;
    LAST.set((text.len() <= KEPT_TYPES_BYTES_MAX).then(|| (text.to_owned(), schema.clone())));
    Ok(schema)
}
