//! Infers one number or date format for each column across all text files of a table.

use super::evidence::Evidence;
use super::reading::{ColumnReading, read_columns};
use super::{Inferred, TableWarning, TextSample};
use crate::{TableError, names};
use quipu_spec::job::{ColumnType, TableColumn};
use std::collections::{HashMap, HashSet};

/// The name and the inferred schema of each file.
type NamedParts<'p> = [(&'p str, &'p Inferred)];

/// Returns the key that identifies each column across files: its trimmed, lowercase header, and the number of earlier
/// equal headers.
pub(super) fn keys(columns: &[TableColumn]) -> impl Iterator<Item = (String, usize)> {
    header_keys(columns.iter().map(|column| &column.name))
}

/// Like [`keys`], but takes the headers instead of the columns.
pub(super) fn header_keys<'h>(headers: impl Iterator<Item = &'h String>) -> impl Iterator<Item = (String, usize)> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    headers.map(move |header| {
        let name = header.trim().to_lowercase();
        let before = *seen.entry(name.clone()).and_modify(|count| *count += 1).or_default();
        (name, before)
    })
}

/// Pools the samples of all files, so that a value in any file determines the number or date format of its column in
/// every file.
///
/// `unite` is called with the files' schemas, adjusted to the pooled types, and returns their common schema. The last
/// `path_columns` columns of that schema are partition columns. The result has the formats, notes and warnings of the
/// whole table.
pub(crate) fn unite_spellings(
    parts: &NamedParts<'_>,
    path_columns: usize,
    unite: &dyn Fn(&NamedParts<'_>) -> Result<Inferred, TableError>,
) -> Result<Inferred, TableError> {
    let is_text = parts.iter().all(|(_, part)| !part.schema.format.is_columnar());
    if !is_text {
        return unite(parts);
    }
    let with_rows = parts.iter().find(|(_, part)| part.rows_seen > 0);
    let Some((_, model)) = with_rows.or(parts.first()) else { return unite(parts) };
    let (mut positions, mut headers, mut pooled) = (HashMap::new(), Vec::new(), Vec::new());
    for (file, part) in parts {
        for ((key, column), seen) in keys(&part.schema.columns).zip(&part.schema.columns).zip(&part.sample.evidence) {
            let position = *positions.entry(key).or_insert(pooled.len());
            if position == pooled.len() {
                headers.push(column.name.clone());
                pooled.push(Evidence::default());
            }
            pooled[position].merge(seen, file);
        }
    }
    let variables = names::variables(&headers);
    let readings = read_columns(headers.into_iter().zip(variables).collect(), &pooled, model);
    let declared: HashSet<(String, usize)> = parts
        .iter()
        .flat_map(|(_, part)| {
            keys(&part.schema.columns).enumerate().filter(|(index, _)| part.sample.declared.contains(index))
        })
        .map(|(_, key)| key)
        .collect();
    let table_reading = |key: (String, usize)| {
        if declared.contains(&key) {
            None
        } else {
            positions.get(&key).map(|position| (&readings[*position], &pooled[*position]))
        }
    };
    let adjusted: Vec<Inferred> = parts.iter().map(|(file, part)| adjust(file, part, &table_reading)).collect();
    let mut united = unite(&parts.iter().map(|(file, _)| *file).zip(&adjusted).collect::<Vec<_>>())?;
    let file_columns = united.schema.columns.len().saturating_sub(path_columns);
    for (position, key) in keys(&united.schema.columns[..file_columns]).enumerate().collect::<Vec<_>>() {
        let column = &mut united.schema.columns[position];
        let detected = positions.get(&key).map(|pooled| readings[*pooled].column.spelling).unwrap_or_default();
        let Some((reading, _)) = table_reading(key) else {
            column.spelling = model.sample.rules.declared_spelling(column, detected);
            continue;
        };
        column.spelling = reading.column.spelling;
        let column = column.clone();
        united.report(ColumnReading { column, ..reading.clone() });
    }
    united.limit_notes();
    Ok(united)
}

/// Returns a file's schema with the types that its columns have in the whole table, and without its notes and warnings
/// about columns.
fn adjust<'t>(
    file: &str,
    part: &Inferred,
    table_reading: &dyn Fn((String, usize)) -> Option<(&'t ColumnReading, &'t Evidence)>,
) -> Inferred {
    let (mut schema, mut moments) = (part.schema.clone(), part.moments.clone());
    for ((key, column), kind) in keys(&part.schema.columns).zip(&mut schema.columns).zip(&mut moments) {
        let Some((reading, seen)) = table_reading(key) else { continue };
        // If a column has plain numbers in one file and words in another, leave the files' types unchanged, so that
        // `unite` reports the conflict.
        let has_spellings = seen.written.is_some() || seen.in_either > seen.plain.numbers();
        if reading.column.ty != ColumnType::String || reading.keeps_text || has_spellings {
            (column.ty, *kind) = (reading.column.ty, reading.moments);
        }
    }
    let file_warnings = part.warnings.iter().filter(|warning| warning.column.is_none());
    Inferred {
        schema,
        rows_seen: part.rows_seen,
        is_whole: part.is_whole,
        empty: part.empty.clone(),
        notes: part.notes.iter().take(part.sample.file_notes).cloned().collect(),
        warnings: file_warnings
            .map(|warning| TableWarning { column: None, text: format!("{file}: {}", warning.text) })
            .collect(),
        moments,
        sample: TextSample::default(),
        stored: Default::default(),
    }
}
