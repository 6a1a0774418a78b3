//! Handles the schema metadata that other programs, such as pandas, use to interpret columns. Decides which metadata is
//! kept when a table is read, and which is still valid for an output.
//!
//! The metadata is stored in the job's Arrow schema. Unknown keys are dropped, because they may not be valid for an
//! output with different rows and columns.

use super::geo::GeoMetadata;
use super::logical::lost_logical_type;
use super::pandas::PandasMetadata;
use super::schema::{arrow_schema, encode};
use arrow_schema::{DataType, Field, FieldRef, Metadata, Schema};
use quipu_spec::job::{RowFormat, TableFormat, TableSchema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;

const PANDAS: &str = "pandas";
/// The metadata key of `DataFrame.attrs`, which pandas itself copies to derived frames.
const PANDAS_ATTRIBUTES: &str = "PANDAS_ATTRS";
const GEO: &str = "geo";
/// The metadata key under which Hugging Face datasets describe their features, such as class labels and images.
const FEATURES: &str = "huggingface";
/// The metadata key of Spark's schema. The entry is never copied to an output, because Spark would then read only the
/// columns that the entry lists.
const SPARK: &str = "org.apache.spark.sql.parquet.row.metadata";
/// The metadata key that lists the [`MetadataLoss`]es of a job's table. It is never written to an output.
const LOSSES: &str = "quipu:losses";
/// Maximum length of a metadata value. Longer values are dropped, because the metadata is stored in every job spec.
const VALUE_BYTES_MAX: usize = 256 * 1024;

/// Metadata of the input that other programs use, and that an output will lack.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct MetadataLoss {
    /// The affected column. The loss matters only if the output has that column.
    column: Option<String>,
    warning: String,
}

impl MetadataLoss {
    pub(super) fn for_table(warning: String) -> Self {
        Self { column: None, warning }
    }

    /// Describes metadata that a column loses. `predicate` continues a sentence that begins with the column's name.
    pub(super) fn for_column(name: &str, predicate: &str) -> Self {
        Self { column: Some(name.to_owned()), warning: format!("column {name:?} {predicate}") }
    }
}

/// The parsed metadata of a schema.
#[derive(Default)]
struct KnownMetadata {
    pandas: Option<PandasMetadata>,
    attributes: Option<String>,
    geo: Option<GeoMetadata>,
    features: Option<Value>,
    losses: Vec<MetadataLoss>,
}

impl KnownMetadata {
    fn parse(metadata: &Metadata) -> Self {
        Self {
            pandas: parsed(metadata, PANDAS),
            attributes: metadata.get(PANDAS_ATTRIBUTES).cloned(),
            geo: parsed(metadata, GEO),
            features: parsed(metadata, FEATURES),
            losses: parsed(metadata, LOSSES).unwrap_or_default(),
        }
    }

    fn into_metadata(self) -> Metadata {
        fn json(value: Option<impl Serialize>) -> Option<String> {
            serde_json::to_string(&value?).ok()
        }
        let values = [
            (PANDAS, json(self.pandas)),
            (PANDAS_ATTRIBUTES, self.attributes),
            (GEO, json(self.geo)),
            (FEATURES, json(self.features)),
            (LOSSES, json(Some(self.losses).filter(|losses| !losses.is_empty()))),
        ];
        values.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

fn parsed<T: DeserializeOwned>(metadata: &Metadata, key: &str) -> Option<T> {
    serde_json::from_str(metadata.get(key)?).ok()
}

/// Returns `types` with those entries of the file's `stored` metadata whose keys this module knows.
pub(super) fn with_retained_metadata(types: Schema, stored: &Metadata, format: TableFormat) -> Schema {
    let mut known = KnownMetadata { losses: Vec::new(), ..KnownMetadata::parse(stored) };
    if let Some(pandas) = &mut known.pandas {
        pandas.normalize(&types, format);
    }
    let mut metadata = known.into_metadata();
    metadata.retain(|_, value| value.len() <= VALUE_BYTES_MAX);
    let is_dropped = |key: &&str| stored.contains_key(key) && !metadata.contains_key(key);
    let dropped = [PANDAS, PANDAS_ATTRIBUTES, GEO, FEATURES].into_iter().filter(is_dropped).map(|key| {
        MetadataLoss::for_table(format!(
            "the schema metadata {key:?} is dropped, because it is invalid or longer than {VALUE_BYTES_MAX} bytes; \
             write the input without it"
        ))
    });
    let losses = dropped.chain(user_defined_types(stored)).collect();
    metadata.extend(KnownMetadata { losses, ..KnownMetadata::default() }.into_metadata());
    types.with_metadata(metadata)
}

/// Returns a [`MetadataLoss`] for each column that Spark reads as a user-defined type, such as a vector of MLlib.
fn user_defined_types(stored: &Metadata) -> Vec<MetadataLoss> {
    let spark: Value = parsed(stored, SPARK).unwrap_or_default();
    let fields = spark["fields"].as_array().into_iter().flatten();
    let predicate = "has a user-defined type of Spark, which the output does not declare; leave it out with --select";
    fields
        .filter(|field| field["type"].to_string().contains(r#""type":"udt""#))
        .filter_map(|field| Some(MetadataLoss::for_column(field["name"].as_str()?, predicate)))
        .collect()
}

/// Returns the schema of a dataset: the merged `fields`, and the metadata on which the schemas of its files (`parts`)
/// agree.
pub fn united_types(parts: &[Schema], fields: Vec<Field>) -> Schema {
    let types = Schema::new(fields);
    if parts.iter().all(|part| part.metadata().is_empty()) {
        return types;
    }
    let mut known: Vec<KnownMetadata> = parts.iter().map(|part| KnownMetadata::parse(part.metadata())).collect();
    let mut losses = Vec::new();
    for loss in known.iter_mut().flat_map(|part| std::mem::take(&mut part.losses)) {
        if !losses.contains(&loss) {
            losses.push(loss);
        }
    }
    let pandas = Vec::from_iter(parts.iter().zip(known.iter().map(|part| part.pandas.as_ref())));
    let geo = Vec::from_iter(parts.iter().zip(known.iter().map(|part| part.geo.as_ref())));
    let attributes_agree = known.iter().all(|part| part.attributes == known[0].attributes);
    let features_agree = known.iter().all(|part| part.features == known[0].features);
    let united = KnownMetadata {
        pandas: PandasMetadata::unite(&pandas, &types, &mut losses),
        attributes: if attributes_agree { known[0].attributes.clone() } else { None },
        geo: GeoMetadata::unite(&geo, &mut losses),
        features: if features_agree { known[0].features.clone() } else { None },
        losses,
    };
    types.with_metadata(united.into_metadata())
}

/// Drops the metadata that is valid only while all rows stay in one file and in their order: a pandas range index, and
/// GeoParquet bounding boxes.
fn without_row_metadata(metadata: &Metadata) -> Metadata {
    let mut known = KnownMetadata::parse(metadata);
    known.losses.extend(known.pandas.as_mut().and_then(PandasMetadata::drop_range));
    known.geo.iter_mut().for_each(GeoMetadata::drop_bounds);
    known.into_metadata()
}

/// Removes row-dependent metadata from the schema of a job's table. Call it if the output omits rows, reorders them, or
/// splits them into several files.
pub fn drop_row_metadata(schema: &mut TableSchema) {
    if let Some(types) = arrow_schema(schema).ok().flatten().filter(|types| !types.metadata().is_empty()) {
        let metadata = without_row_metadata(types.metadata());
        schema.arrow = Some(encode(&types.with_metadata(metadata)));
    }
}

/// Returns the schema of an output of `fields`, with the part of the input's `metadata` that remains valid. `unchanged`
/// names the columns that are copied unchanged from the input.
pub fn output_types(metadata: &Metadata, fields: Vec<FieldRef>, unchanged: &HashSet<&str>) -> Schema {
    let types = Schema::new(fields);
    let mut known = KnownMetadata { losses: Vec::new(), ..KnownMetadata::parse(metadata) };
    if let Some(pandas) = &mut known.pandas {
        pandas.restrict(&types, unchanged);
    }
    known.geo = known.geo.and_then(|geo| geo.restricted(unchanged));
    if let Some(Value::Object(features)) = known.features.as_mut().and_then(|all| all.pointer_mut("/info/features")) {
        features.retain(|name, _| unchanged.contains(name.as_str()));
    }
    types.with_metadata(known.into_metadata())
}

/// Returns the names of the columns with the pandas `Period` type, whose values are stored as ints counted from 1970.
pub fn period_columns(schema: &TableSchema) -> Vec<String> {
    let Ok(Some(types)) = arrow_schema(schema) else { return Vec::new() };
    let periods = types.fields().iter().filter(|field| field.extension_type_name() == Some("pandas.period"));
    periods.map(|field| field.name().clone()).collect()
}

/// Returns whether polars wrote this column as a `Categorical` or an `Enum`.
fn is_polars_categorical(field: &Field) -> bool {
    field.metadata().keys().any(|key| key.starts_with("_PL_CATEGORICAL") || key.starts_with("_PL_ENUM"))
}

/// Returns the Arrow schema to embed in a Parquet file so that pandas and polars restore categorical columns, or `None`
/// if no column is categorical. The new schema gives these columns dictionary types. That does not change the pages,
/// because Parquet stores a dictionary type in the same way as its value type.
pub fn with_categoricals(types: &Schema) -> Option<Schema> {
    let pandas: Option<PandasMetadata> = parsed(types.metadata(), PANDAS);
    let categoricals = pandas.as_ref().map(PandasMetadata::categoricals).unwrap_or_default();
    let declared = |field: &FieldRef| {
        let keys = match field.data_type() {
            ty if !ty.is_string() => return Arc::clone(field),
            _ if is_polars_categorical(field) => DataType::UInt32,
            _ if categoricals.contains_key(field.name().as_str()) => DataType::Int32,
            _ => return Arc::clone(field),
        };
        let ty = DataType::Dictionary(Box::new(keys), Box::new(field.data_type().clone()));
        Arc::new(Field::clone(field).with_data_type(ty))
    };
    let fields: Vec<FieldRef> = types.fields().iter().map(declared).collect();
    (fields[..] != types.fields()[..]).then(|| Schema::new_with_metadata(fields, types.metadata().clone()))
}

/// Returns a warning for each logical type and each metadata entry that an output in `format` cannot preserve.
/// `unchanged` lists the table's columns that the output keeps, and `adds_columns` is whether it also has new columns.
pub fn output_losses(schema: &TableSchema, unchanged: &[usize], adds_columns: bool, format: RowFormat) -> Vec<String> {
    let Ok(Some(types)) = arrow_schema(schema) else { return Vec::new() };
    let KnownMetadata { pandas, geo, mut losses, .. } = KnownMetadata::parse(types.metadata());
    if adds_columns {
        losses.extend(pandas.as_ref().and_then(PandasMetadata::lost_labels));
    }
    if !format.is_columnar() {
        losses.clear();
    }
    let categoricals = pandas.as_ref().map(PandasMetadata::categoricals).unwrap_or_default();
    let fields: Vec<&FieldRef> = unchanged.iter().filter_map(|column| types.fields().get(*column)).collect();
    for field in &fields {
        let is_ordered = categoricals.get(field.name().as_str()).copied();
        let is_categorical = is_ordered.is_some() || is_polars_categorical(field);
        let categories = match format {
            _ if !is_categorical || !format.is_columnar() => None,
            _ if !field.data_type().is_string() => {
                Some("is categorical, and is written as plain values; leave it out with --select")
            }
            _ if is_ordered == Some(true) => Some(
                "is an ordered categorical, and the order of its categories is lost; leave it out with --select, or \
                 write the input with as_unordered()",
            ),
            RowFormat::Arrow => {
                Some("is categorical, and is written as plain strings; write Parquet, or leave it out with --select")
            }
            _ => None,
        };
        let has_geo = geo.as_ref().is_some_and(|geo| geo.describes(field.name()));
        let predicates = categories.map(str::to_owned).into_iter().chain(lost_logical_type(field, format, has_geo));
        losses.extend(predicates.map(|predicate| MetadataLoss::for_column(field.name(), &predicate)));
    }
    let names: HashSet<&String> = fields.iter().map(|field| field.name()).collect();
    losses.retain(|loss| loss.column.as_ref().is_none_or(|name| names.contains(name)));
    losses.into_iter().take(quipu_table_base::NOTES_MAX).map(|loss| loss.warning).collect()
}
