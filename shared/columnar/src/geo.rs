//! The GeoParquet schema metadata (key `geo`), which declares the geometry columns and their coordinate systems.

use super::metadata::MetadataLoss;
use arrow_schema::Schema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The keys in a geometry column's metadata whose values depend on the column's rows, or on other columns.
const BOUNDS: &str = "bbox";
const KINDS: &str = "geometry_types";
const COVERING: &str = "covering";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GeoMetadata {
    primary_column: String,
    columns: BTreeMap<String, Map<String, Value>>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl GeoMetadata {
    pub(super) fn describes(&self, column: &str) -> bool {
        self.columns.contains_key(column)
    }

    pub(super) fn drop_bounds(&mut self) {
        self.columns.values_mut().for_each(|column| column.retain(|key, _| key != BOUNDS));
    }

    /// Restricts the metadata to the `unchanged` columns. Returns `None` if none of them is a geometry column.
    pub(super) fn restricted(mut self, unchanged: &HashSet<&str>) -> Option<Self> {
        self.columns.retain(|name, _| unchanged.contains(name.as_str()));
        let is_kept = |path: &Value| path[0].as_str().is_some_and(|name| unchanged.contains(name));
        let is_covered = |covering: &Value| covering[BOUNDS].as_object().is_some_and(|all| all.values().all(is_kept));
        for column in self.columns.values_mut() {
            column.retain(|key, value| key != COVERING || is_covered(value));
        }
        self.with_primary_column()
    }

    fn with_primary_column(mut self) -> Option<Self> {
        if !self.describes(&self.primary_column) {
            self.primary_column = self.columns.keys().next()?.clone();
        }
        Some(self)
    }

    /// Merges the GeoParquet metadata of several files. A geometry column stays in the metadata only if all files that
    /// contain the column agree on its encoding and coordinate system.
    pub(super) fn unite(parts: &[(&Schema, Option<&Self>)], losses: &mut Vec<MetadataLoss>) -> Option<Self> {
        let mut united = Self { columns: BTreeMap::new(), ..parts.iter().find_map(|(_, part)| *part)?.clone() };
        let names: BTreeSet<&String> =
            parts.iter().filter_map(|(_, part)| *part).flat_map(|part| part.columns.keys()).collect();
        for name in names {
            let having = parts.iter().filter(|(types, _)| types.index_of(name).is_ok());
            let all: Option<Vec<_>> = having.map(|(_, part)| (*part)?.columns.get(name)).collect();
            if let Some(column) = all.and_then(|all| common_column(&all)) {
                united.columns.insert(name.clone(), column);
            } else {
                let predicate = "has different GeoParquet metadata in the files, so the output has none; convert each \
                                 file alone, or leave it out with --select";
                losses.push(MetadataLoss::for_column(name, predicate));
            }
        }
        united.with_primary_column()
    }
}

fn common_column(all: &[&Map<String, Value>]) -> Option<Map<String, Value>> {
    let fixed = |column: &Map<String, Value>| {
        let mut column = column.clone();
        column.retain(|key, _| ![BOUNDS, KINDS, COVERING].contains(&key.as_str()));
        column
    };
    let mut common = fixed(all.first()?);
    if all.iter().any(|column| fixed(column) != common) {
        return None;
    }
    // An empty `geometry_types` list allows any geometry type, so the merged list is empty if any file's list is.
    let kinds = all.iter().map(|column| column.get(KINDS)?.as_array().filter(|kinds| !kinds.is_empty()));
    let kinds = kinds.collect::<Option<Vec<_>>>().unwrap_or_default();
    let kinds: BTreeSet<&str> = kinds.into_iter().flatten().filter_map(Value::as_str).collect();
    common.insert(KINDS.to_owned(), kinds.into_iter().collect());
    let covering = all[0].get(COVERING).filter(|first| all.iter().all(|column| column.get(COVERING) == Some(*first)));
    common.extend(covering.map(|covering| (COVERING.to_owned(), covering.clone())));
    Some(common)
}
