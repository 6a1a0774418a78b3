//! Sorts record batches. Keys and rows are converted to Arrow's row format, whose bytes compare as their values do.

use super::external_sort::{ExternalSort, SortSpace};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use quipu_calc::program::{KeyEncoder, numeric_keys, sort_column};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::SortKey;
use std::io;
use std::sync::Arc;

/// A batch of sorted rows is emitted early once its rows reach this many bytes.
const BATCH_BYTES: usize = 16 << 20;

pub(super) struct BatchSorter {
    codec: RowCodec,
    sort: ExternalSort,
}

/// Converts batches to sort keys and rows, and rows back to batches.
pub(super) struct RowCodec {
    key_columns: Vec<usize>,
    keys: KeyEncoder,
    /// The indexes of the text columns whose numbers sort by value rather than as text.
    stringified: Vec<usize>,
    written: Vec<usize>,
    cells: RowConverter,
    types: SchemaRef,
}

type RowSink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

impl RowCodec {
    /// Creates a codec for batches with the schema `types`. Rows are sorted by `keys`, and only the `written` columns
    /// are output. Numbers in the `stringified` text columns sort by value.
    pub(super) fn new(types: &Schema, keys: &[SortKey], written: &[usize], stringified: &[String]) -> io::Result<Self> {
        let stringified = stringified.iter().filter_map(|name| types.index_of(name).ok()).collect();
        let names: Vec<&str> = types.fields().iter().map(|field| field.name().as_str()).collect();
        let key_columns = keys.iter().map(|key| sort_column(key, &names)).collect::<Result<Vec<usize>, _>>();
        let key_columns = key_columns.map_err(io::Error::other)?;
        let type_of = |index: &usize| types.field(*index).data_type().clone();
        let orders = key_columns.iter().zip(keys).map(|(index, key)| (type_of(index), key.descending));
        let keys = KeyEncoder::new(orders.collect()).map_err(io::Error::other)?;
        let cells = written.iter().map(|index| SortField::new(type_of(index))).collect();
        let cells = RowConverter::new(cells).map_err(io::Error::other)?;
        // Arrow's row format decodes a dictionary column to its value type, so take the output types from decoding an
        // empty set of rows.
        let decoded = cells.convert_rows([]).map_err(io::Error::other)?;
        let fields = written.iter().zip(decoded);
        let fields = fields.map(|(at, column)| types.field(*at).clone().with_data_type(column.data_type().clone()));
        let types = Arc::new(Schema::new_with_metadata(Vec::from_iter(fields), types.metadata().clone()));
        Ok(Self { key_columns, keys, stringified, written: written.to_vec(), cells, types })
    }

    /// Returns the schema of the sorted batches.
    pub(super) fn types(&self) -> &SchemaRef {
        &self.types
    }

    pub(super) fn keys(&self, batch: &RecordBatch) -> io::Result<Rows> {
        let key = |index: &usize| -> ArrayRef {
            let column = batch.column(*index);
            match column.as_string_opt::<i32>() {
                Some(texts) if self.stringified.contains(index) => numeric_keys(texts),
                _ => Arc::clone(column),
            }
        };
        self.keys.encode(&Vec::from_iter(self.key_columns.iter().map(key))).map_err(io::Error::other)
    }

    pub(super) fn cells(&self, batch: &RecordBatch) -> io::Result<Rows> {
        let columns = Vec::from_iter(self.written.iter().map(|index| Arc::clone(batch.column(*index))));
        self.cells.convert_columns(&columns).map_err(io::Error::other)
    }

    /// Calls `emit` with batches of the rows that `source` yields.
    pub(super) fn decode(
        &self,
        source: impl FnOnce(RowSink<'_>) -> io::Result<()>,
        emit: &mut dyn FnMut(&RecordBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        let converter = &self.cells;
        let (parser, mut rows, mut bytes) = (converter.parser(), converter.empty_rows(0, 0), 0);
        let mut flush = |rows: &mut Rows| {
            let batch = converter.convert_rows(&*rows).and_then(|all| RecordBatch::try_new(self.types.clone(), all));
            rows.clear();
            emit(&batch.map_err(io::Error::other)?)
        };
        source(&mut |row| {
            rows.push(parser.parse(row));
            bytes += row.len();
            if rows.num_rows() < BLOCK_ROWS as usize && bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            flush(&mut rows)
        })?;
        if rows.num_rows() > 0 { flush(&mut rows) } else { Ok(()) }
    }
}

impl BatchSorter {
    /// Creates a sorter that keeps the first `limit` rows.
    pub(super) fn new(codec: RowCodec, limit: usize, space: Box<dyn SortSpace>) -> Self {
        Self { codec, sort: ExternalSort::with_space(limit, space) }
    }

    pub(super) fn push(&mut self, batch: &RecordBatch) -> io::Result<()> {
        let keys = self.codec.keys(batch)?;
        let is_accepted: Vec<bool> = keys.iter().map(|key| self.sort.accepts(key.data())).collect();
        let accepted = filter_record_batch(batch, &BooleanArray::from(is_accepted.clone()));
        let cells = self.codec.cells(&accepted.map_err(io::Error::other)?)?;
        let keys = keys.iter().zip(is_accepted).filter_map(|(key, is_accepted)| is_accepted.then_some(key));
        keys.zip(&cells).try_for_each(|(key, row)| self.sort.push(key.data(), row.data()))
    }

    /// Calls `emit` with the sorted batches.
    pub(super) fn finish(self, emit: &mut dyn FnMut(&RecordBatch) -> io::Result<()>) -> io::Result<()> {
        self.codec.decode(|rows| self.sort.finish(rows), emit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::TemporarySpace;
    use arrow_array::types::{Float64Type, Int8Type};
    use arrow_array::{DictionaryArray, Float64Array};

    #[test]
    fn floats_sort_in_canonical_order() {
        let values: ArrayRef = Arc::new(Float64Array::from(vec![0.0, -f64::NAN, -0.0, f64::INFINITY, f64::NAN, -1.0]));
        let batch = RecordBatch::try_from_iter([("v", values)]).unwrap();
        let codec = RowCodec::new(&batch.schema(), &[SortKey::parse("v")], &[0], &[]).unwrap();
        let mut sorter = BatchSorter::new(codec, usize::MAX, Box::new(TemporarySpace));
        sorter.push(&batch).unwrap();
        let mut bits = Vec::new();
        let mut collect = |batch: &RecordBatch| {
            bits.extend(batch.column(0).as_primitive::<Float64Type>().values().iter().map(|x| x.to_bits()));
            Ok(())
        };
        sorter.finish(&mut collect).unwrap();
        assert_eq!(bits, [-1.0, 0.0, -0.0, f64::INFINITY, -f64::NAN, f64::NAN].map(f64::to_bits));
    }

    #[test]
    fn dictionary_encoded_columns_sort_by_value() {
        let batch = |names: [&str; 3], values: [Option<f64>; 3]| {
            let names: ArrayRef = Arc::new(DictionaryArray::<Int8Type>::from_iter(names));
            let values: ArrayRef = Arc::new(Float64Array::from(values.to_vec()));
            RecordBatch::try_from_iter_with_nullable([("name", names, true), ("v", values, true)]).unwrap()
        };
        let batches = [
            batch(["z", "b", "c"], [Some(1.0), None, Some(-2.0)]),
            batch(["d", "a", "f"], [Some(9.5), Some(1.0), None]),
        ];
        for (keys, expected) in [("v:desc", "dzacbf"), ("v", "czadbf"), ("v,name", "cazdbf"), ("name:desc", "zfdcba")] {
            let keys: Vec<SortKey> = keys.split(',').map(SortKey::parse).collect();
            let codec = RowCodec::new(&batches[0].schema(), &keys, &[0], &[]).unwrap();
            let mut sorter = BatchSorter::new(codec, usize::MAX, Box::new(TemporarySpace));
            batches.iter().for_each(|batch| sorter.push(batch).unwrap());
            let mut names = String::new();
            let mut collect = |batch: &RecordBatch| {
                assert_eq!(batch.num_columns(), 1);
                names.extend(batch.column(0).as_string::<i32>().iter().flatten());
                Ok(())
            };
            sorter.finish(&mut collect).unwrap();
            assert_eq!(names, expected);
        }
    }
}
