//! Applies the types and spellings that manifests record to the files and partitions of text datasets.

use super::many::{InferredPart, Valued};
use crate::dir::WrittenTypes;
use crate::error::DatasetError;
use quipu_calc::table::cell::MomentKind;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::{WrittenColumn, declare_type, given_type};
use quipu_calc::table::{Inferred, TableWarning};
use quipu_spec::dataset::run_of;
use quipu_spec::job::{ColumnType, DateOrder, Spelling};
use std::collections::HashSet;
use std::sync::Arc;

/// Converts the values of the partition column `key` from their recorded spellings to the plain one, if all are valid.
/// `given` and `order` are the user's type and date order, which apply to dates that were written as strings.
pub(super) fn respell_partition(
    files: &mut [Valued],
    (index, key): (usize, &str),
    written: &WrittenTypes,
    given: Option<ColumnType>,
    order: Option<DateOrder>,
) {
    if given == Some(ColumnType::String) {
        return;
    }
    let columns = || files.iter().filter_map(|(file, _)| written.column(&file.name, key));
    let ordered = order.and_then(|order| {
        let mut types = given.into_iter().chain(columns().map(|column| column.ty));
        let ty = types.find(|ty| matches!(ty, ColumnType::Date | ColumnType::Timestamp))?;
        Some(WrittenColumn::new(ty, Spelling { dates: Some(order), short_years: true, ..Spelling::default() }))
    });
    let spelled = ordered.or_else(|| columns().find(|column| !column.spelling.is_plain()));
    let Some(spelled) = spelled else { return };
    let plain = |(file, values): &Valued| {
        let Some(text) = &values[index] else { return Some(None) };
        let plain = match written.column(&file.name, key) {
            // Earlier releases recorded no spellings.
            Some(own) if own.is_comparable(spelled) => own.plain_text(text).or_else(|| spelled.plain_text(text)),
            Some(_) => ordered?.plain_text(text),
            None => WrittenColumn::new(spelled.ty, Spelling::default()).plain_text(text).filter(|plain| plain == text),
        };
        plain.map(Some)
    };
    let Some(texts) = files.iter().map(plain).collect::<Option<Vec<_>>>() else { return };
    for ((_, values), text) in files.iter_mut().zip(texts) {
        values[index] = text;
    }
}

/// For the text files of datasets, restores the column types that their manifests record. Strings keep their
/// detected spelling if the user's `types` converts them.
pub(super) fn restore_types(parts: &mut [InferredPart], written: &WrittenTypes, types: &str) {
    let dates = written.date_columns();
    let (_, is_alone) = written.spellings(parts.iter().map(|(ready, _)| ready.part.name.as_str()));
    for (ready, part) in parts.iter_mut().filter(|(_, part)| !part.schema.format.is_columnar()) {
        for index in 0..part.schema.columns.len() {
            let name = &part.schema.columns[index].name;
            let Some(ty) = written.get(&ready.part.name, name) else { continue };
            if part.empty.contains(&index) {
                // The file may have no value at all, so its type must not widen that of others.
                if ready.may_have_later_values && is_alone && written.is_only_type(name, ty) {
                    let part = Arc::make_mut(part);
                    part.empty.retain(|own| *own != index);
                    declare_type(part, index, ty);
                }
            } else if ty != ColumnType::String || given_type(types, name).is_none_or(|given| given == ty) {
                let has_dates = dates.contains(&name.trim().to_lowercase());
                Arc::make_mut(part).restore_type(index, ty, has_dates);
            }
        }
    }
    if written.is_one_dataset() {
        dates.iter().for_each(|name| unite_moments(parts, written, name));
    }
}

/// Reads the column `name` as timestamps if some runs wrote it with offsets, and others without. Inference would make
/// that mixture a string.
fn unite_moments(parts: &mut [InferredPart], written: &WrittenTypes, name: &str) {
    let find = |(ready, part): &InferredPart| {
        let index = part.schema.columns.iter().position(|column| same_name(&column.name, name))?;
        let recorded = written.get(&ready.part.name, &part.schema.columns[index].name)?;
        let kind = part.moment_kind(index)?;
        matches!(recorded, ColumnType::Date | ColumnType::Timestamp).then_some((index, kind))
    };
    let found = Vec::from_iter(parts.iter().map(find));
    // Times beyond an empty sample may lack an offset.
    let has_unseen_times = parts.iter().any(|(ready, part)| {
        let mut empty = part.empty.iter().map(|index| &part.schema.columns[*index].name);
        !part.is_whole && empty.any(|own| same_name(own, name) && written.get(&ready.part.name, own).is_some())
    });
    let mut kinds = found.iter().flatten().map(|(_, kind)| *kind);
    let hides_mixture = has_unseen_times && kinds.clone().any(|kind| kind == MomentKind::Absolute);
    if !hides_mixture && kinds.next().is_none_or(|first| kinds.all(|kind| first.with(kind).is_some())) {
        return;
    }
    for ((_, part), found) in parts.iter_mut().zip(found) {
        if let Some((index, _)) = found {
            declare_type(Arc::make_mut(part), index, ColumnType::Timestamp);
        }
    }
}

/// Makes a column of `table` a string if its detected spelling would change the values of a dataset among `parts`.
///
/// # Errors
/// If the user has given that column a type.
pub(super) fn keep_misread_as_text(
    table: &mut Inferred,
    parts: &[(&str, &Inferred)],
    written: &WrittenTypes,
) -> Result<(), DatasetError> {
    for (position, column) in table.schema.columns.clone().into_iter().enumerate() {
        let own = Vec::from_iter(parts.iter().filter_map(|(path, part)| {
            let (index, own) =
                part.schema.columns.iter().enumerate().find(|(_, own)| same_name(&own.name, &column.name))?;
            Some((*path, *part, index, own))
        }));
        let spelled_runs: HashSet<_> =
            own.iter().filter(|(.., own)| own.spelling.numbers.is_some()).map(|(path, ..)| run_of(path)).collect();
        let read = WrittenColumn::new(column.ty, column.spelling);
        let misread = own.iter().find(|(path, part, index, own)| {
            written.column(path, &own.name).is_some_and(|recorded| {
                // A run without spellings is plain, unless its files show that an earlier release wrote it.
                let is_plain =
                    recorded.has_fractions() && part.schema.delimiter == b',' && !spelled_runs.contains(&run_of(path));
                (is_plain || written.has_spelling(path, &own.name))
                    && recorded.is_comparable(read)
                    && part.is_misread(*index, recorded.has_fractions(), recorded.spelling, read.spelling)
            })
        });
        let Some((path, ..)) = misread else { continue };
        let message =
            format!("column {:?} of {path} was written in another format than the table seems to have", column.name);
        let hint = "read the dataset separately, or give the format of all files with --decimal or --date-order";
        if column.is_declared {
            return Err(DatasetError::InvalidData { message, hint: Some(hint) });
        }
        declare_type(table, position, ColumnType::String);
        table
            .warnings
            .push(TableWarning { column: None, text: format!("{message}, so it is taken as string; {hint}") });
    }
    Ok(())
}
