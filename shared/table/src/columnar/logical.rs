//! Parquet's logical types that the `parquet` crate loses between a file and Arrow.

use super::schema::map_field;
use arrow_schema::{DataType, Field, FieldRef, Schema, TimeUnit};
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{LogicalType, Type as PhysicalType};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use std::sync::Arc;

/// The metadata key of a field whose logical type is [`UUID`] or [`JSON`]. Arrow has extension types for both, but polars 1
/// cannot open a file that names one.
const LOGICAL_TYPE: &str = "PARQUET:logical_type";
const UUID: &str = "UUID";
const JSON: &str = "JSON";
/// The key by which the `parquet` crate writes a time of day as UTC.
const ADJUSTED_TO_UTC: &str = "adjusted_to_utc";

/// Replaces each field that is not nested, in the order of Parquet's columns.
fn map_leaves(types: &Schema, replace: &mut dyn FnMut(Field) -> Field) -> Schema {
    fn visit(field: &FieldRef, replace: &mut dyn FnMut(Field) -> Field) -> FieldRef {
        let ty = match field.data_type() {
            DataType::List(item) => DataType::List(visit(item, replace)),
            DataType::LargeList(item) => DataType::LargeList(visit(item, replace)),
            DataType::ListView(item) => DataType::ListView(visit(item, replace)),
            DataType::LargeListView(item) => DataType::LargeListView(visit(item, replace)),
            DataType::FixedSizeList(item, len) => DataType::FixedSizeList(visit(item, replace), *len),
            DataType::Map(entry, sorted) => DataType::Map(visit(entry, replace), *sorted),
            DataType::Struct(fields) => DataType::Struct(fields.iter().map(|field| visit(field, replace)).collect()),
            _ => return Arc::new(replace(Field::clone(field))),
        };
        Arc::new(Field::clone(field).with_data_type(ty))
    }
    Schema::new(types.fields().iter().map(|field| visit(field, replace)).collect::<Vec<_>>())
}

/// Reads INT96 in microseconds: it holds any date, such as Spark's 9999-12-31, and 64 bits of nanoseconds end in 2262.
pub(super) fn with_int96_as_microseconds(types: &Schema, leaves: &SchemaDescriptor) -> Schema {
    let mut leaves = leaves.columns().iter();
    map_leaves(types, &mut |field| match (leaves.next().map(|leaf| leaf.physical_type()), field.data_type()) {
        (Some(PhysicalType::INT96), DataType::Timestamp(_, zone)) => {
            let ty = DataType::Timestamp(TimeUnit::Microsecond, zone.clone());
            field.with_data_type(ty)
        }
        _ => field,
    })
}

/// Marks INT96 as UTC, which is what Spark and Hive store, and keeps UUID, JSON and UTC times as field metadata.
pub(super) fn annotated(types: &Schema, leaves: &SchemaDescriptor) -> Schema {
    let mut leaves = leaves.columns().iter();
    map_leaves(types, &mut |mut field| {
        let Some(leaf) = leaves.next() else { return field };
        if let (PhysicalType::INT96, DataType::Timestamp(unit, None)) = (leaf.physical_type(), field.data_type()) {
            field.set_data_type(DataType::Timestamp(*unit, Some("UTC".into())));
        }
        let (key, value) = match leaf.logical_type_ref() {
            Some(LogicalType::Uuid) => (LOGICAL_TYPE, UUID),
            Some(LogicalType::Json) => (LOGICAL_TYPE, JSON),
            Some(LogicalType::Time(time)) if time.is_adjusted_to_u_t_c => (ADJUSTED_TO_UTC, ""),
            _ => return field,
        };
        field.metadata_mut().insert(key, value);
        field
    })
}

/// Returns the field with the nearest types for which Parquet has a logical type. Other programs would read
/// `date64`, `timestamp[s]` and `time32[s]` as plain integers.
pub(crate) fn with_parquet_units(field: &FieldRef) -> FieldRef {
    map_field(field, &|ty| match ty {
        DataType::Date64 => Some(DataType::Date32),
        DataType::Timestamp(TimeUnit::Second, zone) => Some(DataType::Timestamp(TimeUnit::Millisecond, zone.clone())),
        DataType::Time32(TimeUnit::Second) => Some(DataType::Time32(TimeUnit::Millisecond)),
        _ => None,
    })
}

/// Returns the Arrow schema and the Parquet schema of a file with these columns.
pub(crate) fn parquet_schemas(types: &Schema) -> Result<(Schema, SchemaDescriptor)> {
    let types = Schema::new(types.fields().iter().map(with_parquet_units).collect::<Vec<_>>());
    let mut logical = Vec::new();
    let types = map_leaves(&types, &mut |mut field| {
        let extensions = [("arrow.uuid", UUID), ("arrow.json", JSON)];
        if let Some((_, name)) = extensions.into_iter().find(|(known, _)| field.extension_type_name() == Some(known)) {
            field.metadata_mut().retain(|key, _| !key.starts_with("ARROW:extension:"));
            field.metadata_mut().insert(LOGICAL_TYPE, name);
        }
        logical.push(match (field.metadata().get(LOGICAL_TYPE).map(String::as_str), field.data_type()) {
            (Some(UUID), DataType::FixedSizeBinary(16)) => Some(LogicalType::Uuid),
            (Some(JSON), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) => Some(LogicalType::Json),
            _ => None,
        });
        field
    });
    let plain = ArrowSchemaConverter::new().convert(&types)?;
    if logical.len() != plain.num_columns() || logical.iter().all(Option::is_none) {
        return Ok((types, plain));
    }
    let root = with_logical_types(&plain.root_schema_ptr(), &mut logical.into_iter())?;
    Ok((types, SchemaDescriptor::new(root)))
}

fn with_logical_types(node: &TypePtr, logical: &mut dyn Iterator<Item = Option<LogicalType>>) -> Result<TypePtr> {
    Ok(Arc::new(match &**node {
        Type::GroupType { basic_info, fields } => {
            let fields = fields.iter().map(|field| with_logical_types(field, logical)).collect::<Result<_>>()?;
            Type::GroupType { basic_info: basic_info.clone(), fields }
        }
        Type::PrimitiveType { basic_info, physical_type, type_length, .. } => {
            let Some(logical) = logical.next().flatten() else { return Ok(Arc::clone(node)) };
            Type::primitive_type_builder(basic_info.name(), *physical_type)
                .with_repetition(basic_info.repetition())
                .with_id(basic_info.has_id().then(|| basic_info.id()))
                .with_length(*type_length)
                .with_logical_type(Some(logical))
                .build()?
        }
    }))
}
