//! Reads values inside struct and list columns, which formulas refer to by dotted names such as `geo.lat` or `tags.0`.

use super::schema::{arrow_schema, check_conflict, default_type};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, OffsetSizeTrait, UInt64Array};
use arrow_schema::{ArrowError, DataType, Field, Schema};
use arrow_select::take::take;
use quipu_spec::job::{ColumnType, TableSchema};
use quipu_table_base::TableError;
use quipu_table_base::names::words;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Maximum number of dotted names, such as `geo.lat`, in one job. Each name adds a column to every block.
const NAMES_MAX: usize = 256;

/// Finds the dotted names in `formulas` that refer to a value inside a struct or list column. Returns each name with
/// the index of the column and the type of the value.
pub fn nested_variables<'f>(
    schema: &TableSchema,
    formulas: impl Iterator<Item = &'f str>,
) -> Result<BTreeMap<&'f str, (usize, ColumnType)>, TableError> {
    let Some(types) = arrow_schema(schema)? else { return Ok(BTreeMap::new()) };
    let mut found = BTreeMap::new();
    for (word, column, field) in named_fields(schema, &types, formulas) {
        check_conflict(field)?;
        found.extend(default_type(field.data_type()).map(|ty| (word, (column, ty))));
    }
    if found.len() > NAMES_MAX {
        return Err(TableError::BadSchema {
            reason: format!("formulas name more than {NAMES_MAX} values within columns"),
        });
    }
    Ok(found)
}

/// Like [`nested_variables`], but returns each name with its stored type.
pub fn nested_types<'f>(schema: &TableSchema, formulas: impl Iterator<Item = &'f str>) -> BTreeMap<&'f str, DataType> {
    let mut dotted = formulas.filter(|text| words(text).any(|word| word.contains('.'))).peekable();
    let Some(Ok(Some(types))) = dotted.peek().map(|_| arrow_schema(schema)) else { return BTreeMap::new() };
    named_fields(schema, &types, dotted).map(|(word, _, field)| (word, field.data_type().clone())).collect()
}

/// Returns each dotted name in `formulas` that refers to a nested field, with the index of its column and that field.
fn named_fields<'f, 't>(
    schema: &'t TableSchema,
    types: &'t Schema,
    formulas: impl Iterator<Item = &'f str>,
) -> impl Iterator<Item = (&'f str, usize, &'t Field)> {
    let columns: HashMap<&str, usize> = schema.columns.iter().map(|column| &*column.variable).zip(0..).collect();
    formulas.flat_map(words).filter_map(move |word| {
        let (root, path) = word.split_at(word.find('.')?);
        if columns.contains_key(word) {
            return None;
        }
        let column = *columns.get(root)?;
        Some((word, column, nested_field(types.field(column), path)?))
    })
}

/// Returns the field at a path such as `.stops.0.lat`.
pub(super) fn nested_field<'t>(column: &'t Field, path: &str) -> Option<&'t Field> {
    steps(column.data_type(), path).map(|(_, field)| field)
}

/// Returns the type at a path, which is the column's own for an empty path.
pub(super) fn type_at<'t>(column: &'t Field, path: &str) -> Option<&'t DataType> {
    if path.is_empty() { Some(column.data_type()) } else { nested_field(column, path).map(Field::data_type) }
}

/// Resolves a path such as `.stops.0.lat` to the field or element index of each step, and the final field.
fn steps<'t>(mut ty: &'t DataType, path: &str) -> Option<(Vec<usize>, &'t Field)> {
    let (mut steps, mut last) = (Vec::new(), None);
    for part in path.strip_prefix('.')?.split('.') {
        let (step, field) = match ty {
            DataType::Struct(fields) => fields.find(part)?,
            DataType::List(field) | DataType::LargeList(field) | DataType::FixedSizeList(field, _) => {
                (part.parse().ok()?, field)
            }
            _ => return None,
        };
        steps.push(step);
        (ty, last) = (field.data_type(), Some(&**field));
    }
    Some((steps, last?))
}

/// Returns the values at `path`, or the column itself if the path does not resolve. A value is null if one of its
/// ancestors is, or a list is too short.
pub(super) fn values_of(mut array: &ArrayRef, path: &str) -> Result<ArrayRef, ArrowError> {
    let Some((steps, _)) = steps(array.data_type(), path) else { return Ok(Arc::clone(array)) };
    let mut steps = steps.into_iter().peekable();
    // The field of a struct without nulls needs no copy.
    while let Some(fields) = array.as_struct_opt().filter(|fields| fields.null_count() == 0)
        && let Some(step) = steps.next()
    {
        array = fields.column(step);
    }
    if steps.peek().is_none() {
        return Ok(Arc::clone(array));
    }
    let mut indexes: Vec<Option<usize>> = (0..array.len()).map(Some).collect();
    for step in steps {
        let (inner, child_index): (&ArrayRef, &dyn Fn(usize) -> Option<usize>) = match array.data_type() {
            DataType::List(_) => (array.as_list::<i32>().values(), &|row| element::<i32>(array, row, step)),
            DataType::LargeList(_) => (array.as_list::<i64>().values(), &|row| element::<i64>(array, row, step)),
            DataType::FixedSizeList(_, len) => (array.as_fixed_size_list().values(), &move |row| {
                (step < *len as usize).then(|| row * *len as usize + step)
            }),
            _ => (array.as_struct().column(step), &Some),
        };
        indexes.iter_mut().for_each(|at| *at = at.filter(|row| array.is_valid(*row)).and_then(child_index));
        array = inner;
    }
    if array.is_empty() {
        return Ok(arrow_array::new_null_array(array.data_type(), indexes.len()));
    }
    take(array, &indexes.into_iter().map(|at| at.map(|at| at as u64)).collect::<UInt64Array>(), None)
}

fn element<O: OffsetSizeTrait>(lists: &ArrayRef, row: usize, index: usize) -> Option<usize> {
    let offsets = lists.as_list::<O>().value_offsets();
    (offsets[row].as_usize()..offsets[row + 1].as_usize()).nth(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Int64Array, StructArray};

    fn wrapped(name: &str, child: ArrayRef, null_row: Option<usize>) -> ArrayRef {
        let fields = vec![Field::new(name, child.data_type().clone(), true)];
        let nulls = null_row.map(|null_row| (0..child.len()).map(|row| row != null_row).collect());
        Arc::new(StructArray::new(fields.into(), vec![child], nulls))
    }

    #[test]
    fn field_is_null_where_any_struct_around_it_is() {
        for (outer, inner) in [(None, None), (Some(0), None), (Some(1), None), (None, Some(2)), (Some(1), Some(2))] {
            let column = wrapped("a", wrapped("b", Arc::new(Int64Array::from_iter_values(0..4)), inner), outer);
            let expected = (1..4).map(|row| (![outer, inner].contains(&Some(row))).then_some(row as i64));
            let found = values_of(&column.slice(1, 3), ".a.b").unwrap();
            assert_eq!(found.as_primitive(), &expected.collect::<Int64Array>(), "{outer:?} {inner:?}");
        }
    }
}
