//! The schema metadata `pandas`, from which pandas restores the index, the column labels and the dtypes of a frame.

use super::metadata::MetadataLoss;
use arrow_schema::{DataType, Field, Schema, TimeUnit};
use quipu_spec::job::TableFormat;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{HashMap, HashSet};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PandasMetadata {
    /// The levels of the pandas index. Each level is either the name of a column, or a JSON object that describes a
    /// range index.
    index_columns: Vec<Value>,
    /// The levels of the frame's column index, which holds the column labels.
    #[serde(default)]
    column_indexes: Vec<Value>,
    columns: Vec<PandasColumn>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct PandasColumn {
    /// The column's label in pandas or, for an index column, the name of its index level.
    name: Value,
    field_name: String,
    pandas_type: Value,
    numpy_type: Value,
    metadata: Value,
}

impl PandasColumn {
    /// Builds the entry that matches how pandas reads `field` when there is no metadata. Even these default entries are
    /// needed, because fastparquet requires an entry for every column.
    fn plain(field: &Field) -> Self {
        let mut metadata = Value::Null;
        let (pandas_type, numpy_type) = match field.data_type() {
            DataType::Boolean => ("bool".into(), "bool".into()),
            ty if ty.is_integer() || ty.is_floating() => (ty.to_string().to_lowercase(), ty.to_string().to_lowercase()),
            DataType::Timestamp(unit, zone) => {
                let unit = match unit {
                    TimeUnit::Second => "s",
                    TimeUnit::Millisecond => "ms",
                    TimeUnit::Microsecond => "us",
                    TimeUnit::Nanosecond => "ns",
                };
                metadata = zone.as_deref().map_or(Value::Null, |zone| json!({ "timezone": zone }));
                (if zone.is_some() { "datetimetz" } else { "datetime" }.into(), format!("datetime64[{unit}]"))
            }
            ty if ty.is_string() => ("unicode".into(), "object".into()),
            _ => ("object".into(), "object".into()),
        };
        let (name, field_name) = (field.name().as_str().into(), field.name().clone());
        Self { name, field_name, pandas_type: pandas_type.into(), numpy_type: numpy_type.into(), metadata }
    }

    fn is_categorical(&self) -> bool {
        self.metadata["categorical"] == true
    }

    /// Returns whether pandas needs this entry to restore the column's dtype, as for `Int64`, `boolean` or
    /// `int64[pyarrow]`.
    fn has_own_dtype(&self) -> bool {
        let dtype = self.numpy_type.as_str().unwrap_or_default();
        let is_extension = dtype.starts_with(char::is_uppercase) || dtype == "boolean" || dtype.ends_with("[pyarrow]");
        is_extension || self.is_categorical()
    }
}

fn fields_by_name(types: &Schema) -> HashMap<&str, &Field> {
    // If names repeat, the first field wins.
    types.fields().iter().rev().map(|field| (field.name().as_str(), &**field)).collect()
}

impl PandasMetadata {
    /// Drops the column entries that [`Self::restrict`] can rebuild from the Arrow types, and replaces pandas' mark on
    /// categorical columns with a key that only Quipu reads.
    ///
    /// pyarrow recognises a categorical by its Arrow type. fastparquet recognises it by pandas' mark, and then assumes
    /// that all row groups share one dictionary, which is not true in the files that Quipu writes.
    pub(super) fn normalize(&mut self, types: &Schema, format: TableFormat) {
        let fields = fields_by_name(types);
        self.columns.retain_mut(|column| {
            if column.field_name.is_empty() {
                column.field_name = column.name.as_str().unwrap_or_default().to_owned();
            }
            let Some(field) = fields.get(column.field_name.as_str()) else { return false };
            let plain = PandasColumn::plain(field);
            if column.pandas_type == "categorical" {
                let is_ordered = column.metadata["ordered"] == true;
                *column = PandasColumn { name: column.name.take(), ..plain.clone() };
                // When pandas reads Parquet, it restores a categorical only if the categories are strings.
                if field.data_type().is_string() || format == TableFormat::Arrow {
                    column.metadata["categorical"] = true.into();
                    column.metadata["ordered"] = is_ordered.into();
                }
            }
            *column != plain
        });
    }

    /// Returns the names of the categorical columns, and whether each is ordered.
    pub(super) fn categoricals(&self) -> HashMap<&str, bool> {
        let categoricals = self.columns.iter().filter(|column| column.is_categorical());
        categoricals.map(|column| (column.field_name.as_str(), column.metadata["ordered"] == true)).collect()
    }

    /// Drops an index that is stored as a range. Returns a [`MetadataLoss`] unless it is the default index.
    pub(super) fn drop_range(&mut self) -> Option<MetadataLoss> {
        let range = self.index_columns.iter().find(|level| !level.is_string())?.clone();
        self.index_columns.retain(Value::is_string);
        let is_default = range["name"].is_null() && range["start"] == 0 && range["step"] == 1;
        (!is_default).then(|| lost_range(&range))
    }

    /// Returns a [`MetadataLoss`] if the pandas column labels are not strings but, for example, numbers, dates or
    /// tuples. An output with a new column cannot keep those labels, because pandas would fail to convert the new
    /// column's name to the label type.
    pub(super) fn lost_labels(&self) -> Option<MetadataLoss> {
        let are_strings = match &self.column_indexes[..] {
            [] => true,
            [level] => matches!(level["pandas_type"].as_str(), Some("unicode" | "string" | "object" | "empty")),
            _ => false,
        };
        let warning = "pandas reads the column labels of the output as strings, and those of the input as numbers, dates \
                       or tuples; write the input with string labels";
        (!are_strings).then(|| MetadataLoss::for_table(warning.to_owned()))
    }

    fn use_string_labels(&mut self) {
        self.column_indexes.clear();
        for column in &mut self.columns {
            if !self.index_columns.iter().any(|level| *level == column.field_name) {
                column.name = column.field_name.as_str().into();
            }
        }
    }

    /// Adapts the metadata to an output of `types`, in which the `unchanged` columns keep their dtypes.
    pub(super) fn restrict(&mut self, types: &Schema, unchanged: &HashSet<&str>) {
        let adds_columns = types.fields().iter().any(|field| !unchanged.contains(field.name().as_str()));
        if adds_columns && self.lost_labels().is_some() {
            self.use_string_labels();
        }
        self.index_columns.retain(|level| level.as_str().is_none_or(|name| types.index_of(name).is_ok()));
        let mut entries: HashMap<_, _> =
            self.columns.drain(..).map(|entry| (entry.field_name.clone(), entry)).collect();
        for field in types.fields() {
            self.columns.push(match entries.remove(field.name()) {
                Some(mut entry) if unchanged.contains(field.name().as_str()) => {
                    if entry.is_categorical() {
                        entry.metadata["ordered"] = false.into();
                    }
                    entry
                }
                Some(entry) => PandasColumn { name: entry.name, ..PandasColumn::plain(field) },
                None => PandasColumn::plain(field),
            });
        }
    }

    /// Merges the pandas metadata of several files (`parts`) for a dataset whose schema is `types`.
    pub(super) fn unite(
        parts: &[(&Schema, Option<&Self>)],
        types: &Schema,
        losses: &mut Vec<MetadataLoss>,
    ) -> Option<Self> {
        let (first_types, first) = parts.iter().find_map(|(types, part)| Some((*types, (*part)?)))?;
        let mut united = Self { columns: Vec::new(), ..first.clone() };
        let levels = |part: Option<&Self>| part.map_or(Vec::new(), |part| part.index_columns.clone());
        let stored = |part: Option<&Self>| Vec::from_iter(levels(part).into_iter().filter(Value::is_string));
        united.index_columns = stored(Some(first));
        if parts.iter().any(|(_, part)| stored(*part) != united.index_columns) {
            united.index_columns.clear();
            let warning = "the files have different pandas indexes, so pandas reads these as columns of the output; \
                           write all files with to_parquet(index=True) and one index";
            losses.push(MetadataLoss::for_table(warning.to_owned()));
        }
        // pandas itself renumbers the rows of several files, so a dropped range index is reported only if it has a
        // name.
        let named = parts.iter().flat_map(|(_, part)| levels(*part)).find(|level| !level["name"].is_null());
        losses.extend(named.as_ref().map(lost_range));

        let fields = fields_by_name(types);
        let (mut entries, mut retyped) = (HashMap::<&str, &PandasColumn>::new(), HashSet::new());
        for (own_types, part) in parts {
            for (name, own) in fields_by_name(own_types) {
                let (own, common) = (own.data_type(), fields.get(name).map(|field| field.data_type()));
                if !own.is_null() && !common.is_some_and(|ty| ty == own || (ty.is_string() && own.is_string())) {
                    retyped.insert(name);
                }
            }
            let is_typed = |entry: &&PandasColumn| entry.pandas_type != "empty";
            for entry in part.iter().flat_map(|part| &part.columns).filter(is_typed) {
                let chosen = entries.entry(&entry.field_name).or_insert(entry);
                if (entry.has_own_dtype() && !chosen.has_own_dtype()) || entry.metadata["ordered"] == true {
                    *chosen = entry;
                }
            }
        }
        for field in types.fields() {
            let Some(entry) = entries.remove(field.name().as_str()) else { continue };
            if !retyped.contains(field.name().as_str()) {
                united.columns.push(entry.clone());
                continue;
            }
            united.columns.push(PandasColumn { name: entry.name.clone(), ..PandasColumn::plain(field) });
            let predicate = "has different types in the files, so its pandas dtype is lost; write all files with one \
                             dtype, or leave it out with --select";
            losses.extend(entry.has_own_dtype().then(|| MetadataLoss::for_column(field.name(), predicate)));
        }
        if let Some(loss) = united.lost_labels()
            && types.fields().len() != first_types.fields().len()
        {
            losses.push(loss);
            united.use_string_labels();
        }
        Some(united)
    }
}

fn lost_range(range: &Value) -> MetadataLoss {
    let name = range["name"].as_str().map_or(String::new(), |name| format!(" {name:?}"));
    MetadataLoss::for_table(format!(
        "the pandas index{name} is stored as a range, which is kept only from one file to one file with all rows in \
         order; write the input with to_parquet(index=True)"
    ))
}
