//! Groups the rows of a batch by the values of its partition columns.

use super::split::PARTITIONS_MAX;
use arrow_array::cast::AsArray;
use arrow_array::types::Date32Type;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array, downcast_integer_array, make_array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{DataType, Field};
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use quipu_spec::calendar::write_date;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The text of a partition's value in each partition column.
type PartitionValues = Vec<Vec<u8>>;

/// The rows that one row group has for one partition.
pub(super) struct PartitionRows {
    /// Partitions share a batch, because thousands of small arrays would fragment the heap.
    batch: Arc<RecordBatch>,
    pub(super) rows: Range<usize>,
    /// The rows' share of the memory of the row group.
    pub(super) bytes: usize,
}

impl PartitionRows {
    pub(super) fn into_batch(self) -> io::Result<RecordBatch> {
        let column = |all: &ArrayRef| {
            let own = all.slice(self.rows.start, self.rows.len());
            // A null bitmap affects where pages end, so drop one that only other partitions need.
            if own.nulls().is_some() && own.null_count() == 0 { make_array(own.to_data()) } else { own }
        };
        RecordBatch::try_new(self.batch.schema(), self.batch.columns().iter().map(column).collect())
            .map_err(io::Error::other)
    }
}

/// Decodes a row group, and divides its columns `others` by the values of its columns `keys`.
pub(super) fn scatter(
    group: Bytes,
    keys: &[usize],
    others: &[usize],
) -> io::Result<Vec<(PartitionValues, PartitionRows)>> {
    let mut parts = Vec::new();
    for batch in ParquetRecordBatchReaderBuilder::try_new(group)?.with_batch_size(usize::MAX).build()? {
        let batch = batch.map_err(io::Error::other)?;
        // One partition beyond the limit is enough for the caller to report too many partitions.
        let mut partitions = Vec::from_iter(rows_by_partition(&batch, keys)?.into_iter().take(PARTITIONS_MAX + 1));
        let kept = batch.project(others).map_err(io::Error::other)?;
        let row_bytes = kept.get_array_memory_size() / kept.num_rows().max(1);
        // A slice of a nested column would keep the children of all partitions.
        let is_nested = kept.columns().iter().any(|column| column.data_type().is_nested());
        for sharing in partitions.chunks_mut(if is_nested { 1 } else { usize::MAX }) {
            let order = UInt32Array::from(Vec::from_iter(sharing.iter().map(|(_, rows)| &rows[..])).concat());
            let batch = Arc::new(take_record_batch(&kept, &order).map_err(io::Error::other)?);
            let mut first = 0;
            for (values, own) in sharing {
                let (rows, bytes) = (first..first + own.len(), row_bytes * own.len());
                first = rows.end;
                parts.push((std::mem::take(values), PartitionRows { batch: Arc::clone(&batch), rows, bytes }));
            }
        }
    }
    Ok(parts)
}

/// Returns the rows of each partition in ascending order, by the texts of its values in the columns `keys`.
fn rows_by_partition(batch: &RecordBatch, keys: &[usize]) -> io::Result<BTreeMap<PartitionValues, Vec<u32>>> {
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
        let text = |key: &usize| {
            key_text(batch.column(*key), rows[0] as usize).ok_or_else(|| wrong_type(batch.schema_ref().field(*key)))
        };
        let texts = keys.iter().map(text).collect::<io::Result<_>>()?;
        by_text.entry(texts).or_default().extend(rows);
    }
    // A null and an empty string are different keys with the same text.
    by_text.values_mut().for_each(|rows| rows.sort_unstable());
    Ok(by_text)
}

fn wrong_type(field: &Field) -> io::Error {
    let (name, ty) = (field.name(), field.data_type());
    io::Error::other(format!(
        "--partition-by takes ints, strings, booleans and dates, but column {name:?} has the type {ty}; compute a key \
         with --set, for example with date() or str()"
    ))
}

/// Returns the text of a partition value, or `None` if its type cannot be one.
fn key_text(array: &dyn Array, row: usize) -> Option<Vec<u8>> {
    if array.is_null(row) {
        return Some(Vec::new());
    }
    Some(downcast_integer_array!(
        array => array.value(row).to_string().into_bytes(),
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        DataType::LargeUtf8 => array.as_string::<i64>().value(row).into(),
        DataType::Utf8View => array.as_string_view().value(row).into(),
        DataType::Boolean => array.as_boolean().value(row).to_string().into_bytes(),
        DataType::Date32 => {
            let mut text = Vec::new();
            write_date(&mut text, array.as_primitive::<Date32Type>().value(row).into());
            text
        }
        _ => return None
    ))
}

#[test]
fn null_and_empty_string_share_a_partition_in_row_order() {
    let keys = arrow_array::StringArray::from(vec![None, Some("a"), Some(""), None, Some("a")]);
    let batch = RecordBatch::try_from_iter([("k", Arc::new(keys) as _)]).unwrap();
    let expected = [(vec![vec![]], vec![0, 2, 3]), (vec![b"a".to_vec()], vec![1, 4])];
    assert_eq!(rows_by_partition(&batch, &[0]).unwrap(), expected.into());
}

#[test]
fn error_for_a_wrong_type_names_the_column() {
    let keys = arrow_array::TimestampMicrosecondArray::from(vec![None, Some(1)]);
    let batch = RecordBatch::try_from_iter([("at", Arc::new(keys) as _)]).unwrap();
    assert!(rows_by_partition(&batch, &[0]).unwrap_err().to_string().contains("column \"at\" has the type Timestamp"));
}
