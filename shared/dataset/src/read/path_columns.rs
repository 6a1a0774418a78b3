//! Turns the `NAME=VALUE` directories and the names of a table's files into columns.

use super::many::Valued;
use super::part::PartReader;
use super::pattern::FoundFile;
use super::written::respell_partition;
use crate::dir::WrittenTypes;
use crate::dir::layout::dataset_dirs;
use quipu_calc::table::cell::is_null_word;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::{PathColumn, WrittenColumn, common_text_type, given_type};
use quipu_spec::job::{ColumnType, Spelling, TableColumn};
use std::collections::BTreeSet;

impl PartReader<'_> {
    /// Returns the columns that come from the paths of `files`, and each file with its values for them.
    pub(super) fn path_columns(
        &self,
        files: Vec<FoundFile>,
        has_partitions: bool,
        written: &WrittenTypes,
    ) -> (Vec<PathColumn>, Vec<Valued>) {
        let (mut keys, mut valued) = (Vec::<String>::new(), Vec::<Valued>::new());
        for file in files {
            let mut values = vec![None; keys.len()];
            let partitions = if has_partitions { file.partitions() } else { Vec::new() };
            for (key, value) in partitions.clone() {
                let is_respelled =
                    |known: &String| same_name(known, &key) && partitions.iter().all(|(own, _)| own != known);
                match keys.iter().position(|known| *known == key).or_else(|| keys.iter().position(is_respelled)) {
                    Some(index) => values[index] = value,
                    None => {
                        keys.push(key);
                        values.push(value);
                    }
                }
            }
            valued.push((file, values));
        }
        for (file, values) in &mut valued {
            values.resize(keys.len(), None);
            values.extend(self.options.file_column.as_ref().map(|_| Some(file.name.clone())));
        }
        // Allow zero-padded numbers in partition values only if Quipu wrote none of the files. Quipu never pads
        // numbers, so in its datasets a leading zero means that the value is text.
        let may_pad = (keys.is_empty() && self.options.file_column.is_none())
            || valued.iter().all(|(file, _)| dataset_dirs(&file.name).is_empty());
        let (types, usage) = (self.options.types_text(), &self.options.usage);
        let needs_text = usage.wants_other_schema || usage.names_null_text;
        for (index, key) in keys.iter().enumerate() {
            match given_type(&types, key) {
                Some(ColumnType::String) => {}
                Some(_) => read_as_null(&mut valued, index, |text| is_null_word(text.as_bytes())),
                None if !needs_text => read_null_word(&mut valued, (index, key), may_pad, written),
                None => {}
            }
            respell_partition(
                &mut valued,
                (index, key),
                written,
                given_type(&types, key),
                self.options.dialect.date_order,
            );
        }
        let column = |(index, key): (usize, &String)| {
            let values = valued.iter().filter_map(|(_, values)| values[index].as_deref()).collect();
            let inferred = PathColumn::new(key, &values, may_pad, &types);
            let with_values = valued.iter().filter(|(_, own)| values.is_empty() || own[index].is_some());
            let mut recorded = with_values.filter_map(|(file, _)| written.get(&file.name, key));
            let agreed = recorded.next().and_then(|first| {
                recorded.try_fold(first, |one, other| {
                    common_text_type(one, other).filter(|ty| one == other || *ty != ColumnType::String)
                })
            });
            let is_text = values.is_empty() && self.options.usage.wants_other_schema;
            let agreed = agreed.or(is_text.then_some(ColumnType::String));
            let restored = if given_type(&types, key).is_none() { agreed } else { None };
            let is_rounded = |ty: ColumnType, (file, own): &Valued| {
                let value = |ty| WrittenColumn::new(ty, Spelling::default()).key(own[index].as_deref()?);
                written.get(&file.name, key).is_some_and(|recorded| recorded != ty && value(recorded) != value(ty))
            };
            let restored = restored.filter(|ty| {
                values.iter().all(|text| holds(*ty, text))
                    && !(*ty == ColumnType::Float && valued.iter().any(|file| is_rounded(*ty, file)))
            });
            PathColumn(TableColumn { ty: restored.unwrap_or(inferred.0.ty), ..inferred.0 })
        };
        let mut columns: Vec<_> = keys.iter().chain(&self.options.file_column).enumerate().map(column).collect();
        if let Some(PathColumn(name_column)) = columns.get_mut(keys.len()) {
            name_column.ty = ColumnType::String;
        }
        (columns, valued)
    }
}

/// Reads another program's `NULL` in the partition column `key` as a null, as DuckDB does, if the other values are ints
/// or dates.
fn read_null_word(files: &mut [Valued], (index, key): (usize, &str), may_pad: bool, written: &WrittenTypes) {
    let is_null = |text: &str| text.eq_ignore_ascii_case("null");
    let texts = || files.iter().filter_map(|(_, values)| values[index].as_deref());
    let is_string = |(file, values): &Valued| match values[index].as_deref() {
        Some(text) if is_null(text) => !dataset_dirs(&file.name).is_empty(),
        text => text.is_some() && written.get(&file.name, key) == Some(ColumnType::String),
    };
    if !texts().any(is_null) || files.iter().any(is_string) {
        return;
    }
    let others = BTreeSet::from_iter(texts().filter(|text| !is_null(text)));
    if !others.is_empty() && PathColumn::new(key, &others, may_pad, "").0.ty != ColumnType::String {
        read_as_null(files, index, is_null);
    }
}

fn read_as_null(files: &mut [Valued], index: usize, is_null: impl Fn(&str) -> bool) {
    for (_, values) in files {
        values[index].take_if(|text| is_null(text));
    }
}

/// Returns whether the partition value `text` can be read as `ty` without loss.
pub(super) fn holds(ty: ColumnType, text: &str) -> bool {
    WrittenColumn::new(ty, Spelling::default()).holds(text)
}
