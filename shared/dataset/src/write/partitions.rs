//! Groups the rows of a batch by the values of its partition columns.

use arrow_array::cast::AsArray;
use arrow_array::types::Date32Type;
use arrow_array::{Array, RecordBatch, downcast_integer_array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::DataType;
use quipu_calc::render::write_plain;
use quipu_spec::job::Scalar;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Returns the rows of each partition in ascending order, by the texts of its values in the columns `keys`.
pub(super) fn rows_by_partition(batch: &RecordBatch, keys: &[usize]) -> io::Result<BTreeMap<Vec<Vec<u8>>, Vec<u32>>> {
    let columns = Vec::from_iter(keys.iter().map(|key| Arc::clone(batch.column(*key))));
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(&columns));
    let encoded = encoded.map_err(|error| io::Error::other(format!("--partition-by: {error}")))?;
    let mut by_key = foldhash::HashMap::<_, Vec<u32>>::default();
    for (row, key) in (0..).zip(&encoded) {
        by_key.entry(key).or_default().push(row);
    }
    // In the order of their first rows, so that an error does not depend on the hashes.
    let mut groups = Vec::from_iter(by_key.into_values());
    groups.sort_unstable_by_key(|rows| rows[0]);
    let mut by_text = BTreeMap::<_, Vec<u32>>::new();
    for rows in groups {
        let texts = columns.iter().map(|column| key_text(column, rows[0] as usize)).collect::<io::Result<_>>()?;
        by_text.entry(texts).or_default().extend(rows);
    }
    // A null and an empty string are different keys with the same text.
    by_text.values_mut().for_each(|rows| rows.sort_unstable());
    Ok(by_text)
}

fn key_text(array: &dyn Array, row: usize) -> io::Result<Vec<u8>> {
    if array.is_null(row) {
        return Ok(Vec::new());
    }
    Ok(downcast_integer_array!(
        array => array.value(row).to_string().into_bytes(),
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        DataType::LargeUtf8 => array.as_string::<i64>().value(row).into(),
        DataType::Utf8View => array.as_string_view().value(row).into(),
        DataType::Boolean => array.as_boolean().value(row).to_string().into_bytes(),
        DataType::Date32 => {
            let (days, mut text) = (array.as_primitive::<Date32Type>().value(row).into(), Vec::new());
            let is_date = quipu_spec::calendar::DATES.contains(&days);
            write_plain(&mut text, &if is_date { Scalar::Date(days) } else { Scalar::Int(days) });
            text
        }
        other => return Err(io::Error::other(format!("--partition-by takes ints, strings, booleans and dates, not {other}")))
    ))
}

#[test]
fn null_and_empty_string_share_a_partition_in_row_order() {
    let keys = arrow_array::StringArray::from(vec![None, Some("a"), Some(""), None, Some("a")]);
    let batch = RecordBatch::try_from_iter([("k", Arc::new(keys) as _)]).unwrap();
    let expected = [(vec![vec![]], vec![0, 2, 3]), (vec![b"a".to_vec()], vec![1, 4])];
    assert_eq!(rows_by_partition(&batch, &[0]).unwrap(), expected.into());
}
