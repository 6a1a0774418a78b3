//! Preserves the Parquet logical types that the `parquet` crate drops when it converts between Parquet and Arrow
//! schemas.

use super::schema::map_field;
use arrow_schema::{DataType, Field, FieldRef, Metadata, Schema, TimeUnit};
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{ConvertedType, EdgeInterpolationAlgorithm, LogicalType, Type as PhysicalType};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use quipu_spec::job::RowFormat;
use std::collections::HashMap;
use std::sync::Arc;

/// The field metadata key that records a Parquet logical type which the Arrow data type does not imply. Arrow's
/// extension types could express some logical types, but polars 1 cannot open a file that uses an extension type.
const LOGICAL_TYPE: &str = "PARQUET:logical_type";
const UUID: &str = "UUID";
const JSON: &str = "JSON";
const BSON: &str = "BSON";
const ENUM: &str = "ENUM";
const GEOMETRY: &str = "GEOMETRY";
const GEOGRAPHY: &str = "GEOGRAPHY";
const VARIANT: &str = "VARIANT";
const FILE: &str = "FILE";
/// Placeholder for a type that the `parquet` crate does not know, and so cannot write.
const UNSUPPORTED: &str = "unsupported";
/// Placeholder for a column whose logical type differs between the files of a dataset.
const MIXED: &str = "mixed";
/// The field metadata keys that hold the parameters of a logical type.
const CRS: &str = "PARQUET:crs";
const EDGES: &str = "PARQUET:edges";
const VERSION: &str = "PARQUET:variant_version";
/// The field metadata key for the definition of a coordinate reference system (CRS). A CRS of the form `projjson:KEY`
/// refers to an entry of the file's metadata, and that entry is copied to the field under this key.
const PROJJSON: &str = "PARQUET:projjson";
/// The field metadata key that makes the `parquet` crate mark a time-of-day column as adjusted to UTC.
const ADJUSTED_TO_UTC: &str = "adjusted_to_utc";

/// Identifies a schema node by the index of its first leaf and the names of its children. This key is the same in the
/// Arrow schema and the Parquet schema, although the two nest lists differently.
type NodeKey = (usize, Vec<String>);

/// Returns the schema with `replace` applied to each struct field and each leaf field. Leaves are visited in the order
/// of Parquet's columns.
fn map_nodes(types: &Schema, replace: &mut dyn FnMut(NodeKey, Field) -> Field) -> Schema {
    fn visit(field: &FieldRef, leaves: &mut usize, replace: &mut dyn FnMut(NodeKey, Field) -> Field) -> FieldRef {
        let first = *leaves;
        let mut inner = |field: &FieldRef| visit(field, leaves, replace);
        let ty = match field.data_type() {
            DataType::List(item) => DataType::List(inner(item)),
            DataType::LargeList(item) => DataType::LargeList(inner(item)),
            DataType::ListView(item) => DataType::ListView(inner(item)),
            DataType::LargeListView(item) => DataType::LargeListView(inner(item)),
            DataType::FixedSizeList(item, len) => DataType::FixedSizeList(inner(item), *len),
            DataType::Map(entry, sorted) => DataType::Map(inner(entry), *sorted),
            DataType::Struct(fields) => {
                let ty = DataType::Struct(fields.iter().map(inner).collect());
                let names = fields.iter().map(|field| field.name().clone()).collect();
                let field = Field::clone(field).with_data_type(ty);
                return Arc::new(if fields.is_empty() { field } else { replace((first, names), field) });
            }
            _ => {
                *leaves += 1;
                return Arc::new(replace((first, Vec::new()), Field::clone(field)));
            }
        };
        Arc::new(Field::clone(field).with_data_type(ty))
    }
    let mut leaves = 0;
    Schema::new(types.fields().iter().map(|field| visit(field, &mut leaves, replace)).collect::<Vec<_>>())
}

/// Returns the schema with `replace` applied to each leaf field, in the order of Parquet's columns.
fn map_leaves(types: &Schema, replace: &mut dyn FnMut(Field) -> Field) -> Schema {
    map_nodes(types, &mut |(_, children), field| if children.is_empty() { replace(field) } else { field })
}

/// Returns a copy of a Parquet schema in which each node below the root gets the logical type that `replace` returns
/// for it. A node for which `replace` returns `None` keeps its type.
fn map_parquet_nodes(
    schema: &SchemaDescriptor,
    replace: &mut dyn FnMut(NodeKey, &Type) -> Option<LogicalType>,
) -> Result<TypePtr> {
    fn visit(
        node: &TypePtr,
        leaves: &mut usize,
        replace: &mut dyn FnMut(NodeKey, &Type) -> Option<LogicalType>,
    ) -> Result<TypePtr> {
        let (first, info) = (*leaves, node.get_basic_info());
        let id = info.has_id().then(|| info.id());
        Ok(Arc::new(match &**node {
            Type::GroupType { fields, .. } => {
                let key = (first, fields.iter().map(|field| field.name().to_owned()).collect());
                let logical = (info.has_repetition() && !fields.is_empty()).then(|| replace(key, node)).flatten();
                let fields = fields.iter().map(|field| visit(field, leaves, replace)).collect::<Result<_>>()?;
                if logical.is_none() {
                    return Ok(Arc::new(Type::GroupType { basic_info: info.clone(), fields }));
                }
                let group = Type::group_type_builder(info.name()).with_repetition(info.repetition()).with_id(id);
                group.with_fields(fields).with_logical_type(logical).build()?
            }
            Type::PrimitiveType { physical_type, type_length, .. } => {
                *leaves += 1;
                let Some(logical) = replace((first, Vec::new()), node) else { return Ok(Arc::clone(node)) };
                Type::primitive_type_builder(info.name(), *physical_type)
                    .with_repetition(info.repetition())
                    .with_id(id)
                    .with_length(*type_length)
                    .with_logical_type(Some(logical))
                    .build()?
            }
        }))
    }
    let (root, mut leaves) = (schema.root_schema(), 0);
    let fields = root.get_fields().iter().map(|field| visit(field, &mut leaves, replace)).collect::<Result<_>>()?;
    Ok(Arc::new(Type::GroupType { basic_info: root.get_basic_info().clone(), fields }))
}

/// Sets the unit of INT96 timestamp columns to microseconds. INT96 can hold any date, such as Spark's 9999-12-31,
/// whereas a 64-bit count of nanoseconds overflows in the year 2262.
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

/// Gives INT96 timestamps the time zone UTC, in which Spark and Hive store them. Also records the logical types UUID,
/// JSON and UTC-adjusted TIME in field metadata.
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

/// Records in field metadata the logical types that [`annotated`] does not handle, and changes ENUM columns from binary
/// to string. `metadata` is the file's key-value metadata.
pub(super) fn with_logical_types(types: &Schema, stored: &SchemaDescriptor, metadata: &Metadata) -> Result<Schema> {
    let mut annotations = HashMap::new();
    map_parquet_nodes(stored, &mut |key, node| {
        annotations.extend(annotation_of(node, metadata).map(|annotation| (key, annotation)));
        None
    })?;
    Ok(map_nodes(types, &mut |key, mut field| {
        let Some(annotation) = annotations.remove(&key) else { return field };
        field.metadata_mut().extend(annotation);
        let text = match field.data_type() {
            _ if logical_name(&field) != Some(ENUM) => return field,
            DataType::Binary => DataType::Utf8,
            DataType::LargeBinary => DataType::LargeUtf8,
            DataType::BinaryView => DataType::Utf8View,
            _ => return field,
        };
        field.with_data_type(text)
    }))
}

/// Returns `column` with each ENUM field changed from a string type to the corresponding binary type.
pub fn enums_as_bytes(column: &FieldRef) -> FieldRef {
    let types = map_leaves(&Schema::new([Arc::clone(column)]), &mut |mut field| {
        let bytes = match field.data_type() {
            _ if logical_name(&field) != Some(ENUM) => return field,
            DataType::Utf8 => DataType::Binary,
            DataType::LargeUtf8 => DataType::LargeBinary,
            DataType::Utf8View => DataType::BinaryView,
            _ => return field,
        };
        field.metadata_mut().retain(|key, _| key != LOGICAL_TYPE);
        field.with_data_type(bytes)
    });
    Arc::clone(&types.fields()[0])
}

/// Returns the field metadata that stands for a node's logical type, unless Arrow's data type or [`annotated`] already
/// preserves that type.
fn annotation_of(node: &Type, metadata: &Metadata) -> Option<Vec<(&'static str, String)>> {
    let info = node.get_basic_info();
    let (name, crs, parameter) = match (info.logical_type_ref(), info.converted_type()) {
        (Some(LogicalType::Enum), _) | (None, ConvertedType::ENUM) => (ENUM, None, None),
        (Some(LogicalType::Bson), _) | (None, ConvertedType::BSON) => (BSON, None, None),
        (Some(LogicalType::File), _) => (FILE, None, None),
        (Some(LogicalType::Variant(variant)), _) => {
            (VARIANT, None, variant.specification_version.map(|version| (VERSION, version.to_string())))
        }
        (Some(LogicalType::Geometry(geometry)), _) => (GEOMETRY, geometry.crs.clone(), None),
        (Some(LogicalType::Geography(geography)), _) => match geography.algorithm {
            Some(EdgeInterpolationAlgorithm::_Unknown(_)) => (UNSUPPORTED, None, None),
            edges => (GEOGRAPHY, geography.crs.clone(), edges.map(|edges| (EDGES, edges.to_string()))),
        },
        (Some(LogicalType::_Unknown { .. }), _) => (UNSUPPORTED, None, None),
        _ => return None,
    };
    let definition = crs.as_deref().and_then(projjson_key).and_then(|key| metadata.get(key));
    let parameters = [definition.map(|json| (PROJJSON, json.clone())), crs.map(|crs| (CRS, crs)), parameter];
    Some(parameters.into_iter().flatten().chain([(LOGICAL_TYPE, name.to_owned())]).collect())
}

fn projjson_key(crs: &str) -> Option<&str> {
    crs.strip_prefix("projjson:")
}

fn logical_name(field: &Field) -> Option<&str> {
    field.metadata().get(LOGICAL_TYPE).map(String::as_str)
}

/// Returns the logical type that a field's metadata stands for, if it fits the field's data type.
fn logical_type_of(field: &Field) -> Option<LogicalType> {
    let parameter = |key: &str| field.metadata().get(key).cloned();
    let ty = field.data_type();
    let is_bytes = matches!(ty, DataType::Binary | DataType::LargeBinary | DataType::BinaryView);
    Some(match (logical_name(field)?, ty) {
        (UUID, DataType::FixedSizeBinary(16)) => LogicalType::Uuid,
        (JSON, _) if ty.is_string() => LogicalType::Json,
        (ENUM, _) if ty.is_string() => LogicalType::Enum,
        (BSON, _) if is_bytes => LogicalType::Bson,
        (GEOMETRY, _) if is_bytes => LogicalType::geometry(parameter(CRS)),
        (GEOGRAPHY, _) if is_bytes => {
            LogicalType::geography(parameter(CRS), parameter(EDGES).and_then(|edges| edges.parse().ok()))
        }
        (VARIANT, DataType::Struct(_)) => LogicalType::variant(parameter(VERSION).and_then(|text| text.parse().ok())),
        (FILE, DataType::Struct(_)) => LogicalType::File,
        _ => return None,
    })
}

/// Returns a copy of the Parquet schema in which every column that is read as a string has the logical type STRING,
/// because the `parquet` crate validates UTF-8 only in STRING columns. Returns `None` if no column needs the change.
pub(super) fn with_validated_text(types: &Schema, stored: &SchemaDescriptor) -> Result<Option<SchemaDescriptor>> {
    let (mut leaves, mut unchecked) = (stored.columns().iter().enumerate(), Vec::new());
    map_leaves(types, &mut |field| {
        let leaf = leaves.next().filter(|(_, leaf)| leaf.converted_type() != ConvertedType::UTF8);
        if let Some((index, _)) = leaf
            && field.data_type().is_string()
        {
            unchecked.push(index);
        }
        field
    });
    if unchecked.is_empty() {
        return Ok(None);
    }
    let root = map_parquet_nodes(stored, &mut |(leaf, _), node| {
        (node.is_primitive() && unchecked.binary_search(&leaf).is_ok()).then_some(LogicalType::String)
    })?;
    Ok(Some(SchemaDescriptor::new(root)))
}

/// Sets the logical type of the merged field `common` to [`MIXED`] if the logical types of `one` and `other` differ.
pub(crate) fn unite_logical_types(common: &mut Field, [one, other]: [&Field; 2]) {
    let gives_meaning = |field: &Field| {
        matches!(logical_name(field), Some(GEOMETRY | GEOGRAPHY | VARIANT | FILE | UNSUPPORTED | MIXED))
    };
    if !gives_meaning(one) && !gives_meaning(other) {
        return;
    }
    // Nested types must match exactly, because VARIANT columns that are shredded differently have no common struct
    // type.
    let is_alike = !one.data_type().is_nested() || one.data_type().equals_datatype(other.data_type());
    let agree = |key: &&str| one.metadata().get(key) == other.metadata().get(key);
    if !(is_alike && [LOGICAL_TYPE, CRS, EDGES, PROJJSON].iter().all(agree)) {
        common.metadata_mut().insert(LOGICAL_TYPE, MIXED);
    }
}

/// Returns a warning if an output in `format` loses a logical type of `column`. The text continues a sentence that
/// begins with the column's name. `has_geo` is whether the GeoParquet metadata describes the column.
pub(super) fn lost_logical_type(column: &FieldRef, format: RowFormat, has_geo: bool) -> Option<String> {
    let column = Schema::new([Arc::clone(column)]);
    column.flattened_fields().into_iter().find_map(|field| {
        let (name, remedy) = (logical_name(field)?, "leave it out with --select");
        match (name, format) {
            (UNSUPPORTED, RowFormat::Parquet | RowFormat::Arrow) => {
                Some(format!("has a logical type that Quipu does not know and cannot write; {remedy}"))
            }
            (MIXED, RowFormat::Parquet | RowFormat::Arrow) => Some(format!(
                "has different logical types in the files, so the output has none; convert each file alone, or {remedy}"
            )),
            (GEOMETRY | GEOGRAPHY, RowFormat::Arrow) if has_geo => None,
            (VARIANT, RowFormat::Parquet) => None,
            (GEOMETRY | GEOGRAPHY | FILE, RowFormat::Arrow) | (VARIANT, _) => Some(format!(
                "holds {name}, which only Parquet keeps, and is written as it is stored; write Parquet, or {remedy}"
            )),
            _ => None,
        }
    })
}

/// Converts `date64`, `timestamp[s]` and `time32[s]` in a field to the nearest types for which Parquet has a logical
/// type. Otherwise other programs would read these columns as plain integers.
pub fn with_parquet_units(field: &FieldRef) -> FieldRef {
    map_field(field, &|ty| match ty {
        DataType::Date64 => Some(DataType::Date32),
        DataType::Timestamp(TimeUnit::Second, zone) => Some(DataType::Timestamp(TimeUnit::Millisecond, zone.clone())),
        DataType::Time32(TimeUnit::Second) => Some(DataType::Time32(TimeUnit::Millisecond)),
        _ => None,
    })
}

/// Returns the Arrow schema and the Parquet schema of a file with these columns.
pub fn parquet_schemas(types: &Schema) -> Result<(Schema, SchemaDescriptor)> {
    let mut metadata = types.metadata().clone();
    let types = Schema::new(types.fields().iter().map(with_parquet_units).collect::<Vec<_>>());
    let (mut logical, mut leaves) = (HashMap::new(), 0);
    let types = map_nodes(&types, &mut |key, mut field| {
        leaves += usize::from(key.1.is_empty());
        let extensions = [("arrow.uuid", UUID), ("arrow.json", JSON)];
        if let Some((_, name)) = extensions.into_iter().find(|(known, _)| field.extension_type_name() == Some(known)) {
            field.metadata_mut().retain(|key, _| !key.starts_with("ARROW:extension:"));
            field.metadata_mut().insert(LOGICAL_TYPE, name);
        }
        if let Some(ty) = logical_type_of(&field) {
            let key_of_crs = field.metadata().get(CRS).and_then(|crs| projjson_key(crs));
            metadata.extend(key_of_crs.zip(field.metadata().get(PROJJSON)));
            logical.insert(key, ty);
        } else {
            field
                .metadata_mut()
                .retain(|key, _| ![LOGICAL_TYPE, CRS, EDGES, PROJJSON, VERSION].contains(&key.as_str()));
        }
        field
    });
    let types = types.with_metadata(metadata);
    let plain = ArrowSchemaConverter::new().convert(&types)?;
    if leaves != plain.num_columns() || logical.is_empty() {
        return Ok((types, plain));
    }
    let root = map_parquet_nodes(&plain, &mut |key, _| logical.remove(&key))?;
    Ok((types, SchemaDescriptor::new(root)))
}
