//! Sorts record batches, and writes them in a row format.
//!
//! The output consists of units, which are the row groups of Parquet. Units are encoded independently, and each in the
//! same batches, so the bytes do not depend on the threads or the memory of the sort.

use super::batches::{BatchSink, sortable_sink};
use super::sorted::{BATCH_BYTES, RowCodec};
use crate::sort::{
    ExternalSort, SortPart, SortSpace, bytes_of, concatenated, estimated_bytes, shortest_start, sorted_columns,
};
use crate::tasks::OrderedTasks;
use arrow_array::{ArrayRef, RecordBatch};
use quipu_calc::render::group_rows;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::RowFormat;
use std::io::{self, Write};
use std::sync::Arc;

const BLOCK: usize = BLOCK_ROWS as usize;
/// The assumed memory for a row's encoded key and its position in the order.
const KEY_BYTES: usize = 32;

pub(super) struct BatchSorter {
    codec: Arc<RowCodec>,
    sort: ExternalSort,
    /// The input of the next run, and its size.
    pending: Vec<RecordBatch>,
    pending_bytes: usize,
}

/// A range of the sorted rows.
enum SortedRange {
    /// A whole unit of the output.
    Encoded(Vec<u8>),
    /// The flat columns of a part of a unit, and their length.
    Partial(Vec<ArrayRef>, usize),
}

impl BatchSorter {
    /// Creates a sorter that keeps the first `limit` rows.
    pub(super) fn new(codec: RowCodec, limit: usize, space: Box<dyn SortSpace>) -> Self {
        Self { codec: Arc::new(codec), sort: ExternalSort::new(limit, space), pending: Vec::new(), pending_bytes: 0 }
    }

    pub(super) fn push(&mut self, batch: &RecordBatch) -> io::Result<()> {
        let bytes = estimated_bytes(batch.columns()) + KEY_BYTES * batch.num_rows();
        if self.pending_bytes + bytes > self.sort.sizes.run_bytes {
            self.end_run()?;
        }
        self.pending.push(batch.clone());
        self.pending_bytes += bytes;
        Ok(())
    }

    fn end_run(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let (codec, batches) = (Arc::clone(&self.codec), std::mem::take(&mut self.pending));
        self.pending_bytes = 0;
        self.sort.push(Box::new(move || batches.iter().map(|batch| codec.flatten(batch)).collect()))
    }

    /// Writes the sorted rows in `format`, without the output's header.
    pub(super) fn finish(mut self, format: RowFormat, out: &mut dyn Write) -> io::Result<()> {
        self.end_run()?;
        let mut tasks = OrderedTasks::new(self.sort.sizes.threads);
        let mut writer = UnitWriter::new(&self.codec, format)?;
        let unit_rows = writer.unit_rows;
        let mut write = |range| match range {
            SortedRange::Encoded(bytes) => out.write_all(&bytes),
            SortedRange::Partial(columns, rows) => writer.write(&columns, rows, out),
        };
        self.sort.finish(unit_rows, &mut |parts| {
            let codec = Arc::clone(&self.codec);
            let task = move || {
                let (rows, columns) = (parts.iter().map(SortPart::len).sum(), sorted_columns(&parts)?);
                drop(parts);
                if rows < unit_rows {
                    return Ok(SortedRange::Partial(columns, rows));
                }
                let mut bytes = Vec::new();
                UnitWriter::new(&codec, format)?.write(&columns, rows, &mut bytes)?;
                Ok(SortedRange::Encoded(bytes))
            };
            tasks.push(Box::new(task))?.map_or(Ok(()), &mut write)
        })?;
        while let Some(range) = tasks.pop()? {
            write(range)?;
        }
        writer.end_unit(out)
    }
}

/// Encodes sorted rows, beginning at the start of a unit.
struct UnitWriter<'a> {
    codec: &'a RowCodec,
    sink: Box<dyn BatchSink>,
    unit_rows: usize,
    rows: usize,
    /// For each column, the parts of the next batch.
    pending: Vec<Vec<ArrayRef>>,
    pending_bytes: usize,
}

impl<'a> UnitWriter<'a> {
    fn new(codec: &'a RowCodec, format: RowFormat) -> io::Result<Self> {
        let (mut sink, columns) = (sortable_sink(format), codec.types().fields().len());
        sink.begin(codec.types(), &mut io::sink())?;
        let unit_rows = group_rows(columns) as usize;
        Ok(Self { codec, sink, unit_rows, rows: 0, pending: vec![Vec::new(); columns], pending_bytes: 0 })
    }

    fn write(&mut self, columns: &[ArrayRef], count: usize, out: &mut dyn Write) -> io::Result<()> {
        let mut first = 0;
        while first < count {
            let block = first..count.min(first + BLOCK - self.rows % BLOCK);
            let rows = shortest_start(block, &|rows| self.pending_bytes + bytes_of(columns, rows) >= BATCH_BYTES);
            self.pending.iter_mut().zip(columns).for_each(|(parts, all)| parts.push(all.slice(first, rows.len())));
            first = rows.end;
            self.rows += rows.len();
            self.pending_bytes += bytes_of(columns, rows);
            if self.rows.is_multiple_of(self.unit_rows) {
                self.end_unit(out)?;
            } else if self.rows.is_multiple_of(BLOCK) || self.pending_bytes >= BATCH_BYTES {
                self.end_batch(out)?;
            }
        }
        Ok(())
    }

    fn end_batch(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if std::mem::take(&mut self.pending_bytes) == 0 {
            return Ok(());
        }
        let columns = self.pending.iter_mut().map(|parts| concatenated(&std::mem::take(parts)));
        self.sink.batch(&self.codec.unflatten(columns.collect::<io::Result<_>>()?)?, out)
    }

    fn end_unit(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.end_batch(out)?;
        self.sink.end(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::{ClientSpace, TemporarySpace, decode_arrow};
    use arrow_array::cast::AsArray;
    use arrow_array::types::{Float64Type, Int8Type};
    use arrow_array::{DictionaryArray, Float64Array, Int64Array, ListArray, StringViewArray};
    use quipu_spec::job::SortKey;

    fn written(sorter: BatchSorter, format: RowFormat) -> Vec<u8> {
        let mut out = Vec::new();
        sortable_sink(format).begin(sorter.codec.types(), &mut out).unwrap();
        sorter.finish(format, &mut out).unwrap();
        out
    }

    fn sorted(sorter: BatchSorter) -> RecordBatch {
        decode_arrow(written(sorter, RowFormat::Arrow)).unwrap().1.remove(0)
    }

    #[test]
    fn sorted_output_does_not_depend_on_thread_count_or_memory_budget() {
        let key = |row: &i64| (row % 11 > 0).then_some(row * 7919 % 1009);
        let batch = |rows: &[i64]| {
            let lists = rows.iter().map(|row| (row % 50 == 0).then_some([Some(*row as f64)]));
            let columns: [(_, ArrayRef, _); 3] = [
                ("k", Arc::new(Int64Array::from_iter(rows.iter().map(key))), true),
                ("s", Arc::new(StringViewArray::from_iter_values(rows.iter().map(i64::to_string))), true),
                ("l", Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(lists)), true),
            ];
            RecordBatch::try_from_iter_with_nullable(columns).unwrap()
        };
        let mut rows = Vec::from_iter(0..group_rows(3) as i64 + 5_000);
        let input = Vec::from_iter(rows.chunks(3_000).map(batch));
        rows.sort_by_cached_key(|row| key(row).unwrap_or(i64::MAX));
        let (mut sink, mut expected) = (sortable_sink(RowFormat::Parquet), Vec::new());
        sink.begin(input[0].schema_ref(), &mut expected).unwrap();
        rows.chunks(BLOCK).for_each(|rows| sink.batch(&batch(rows), &mut expected).unwrap());
        sink.end(&mut expected).unwrap();
        for (memory_bytes, threads) in [(1 << 30, 3), (4 << 20, 1)] {
            let codec = RowCodec::new(input[0].schema_ref(), &[SortKey::parse("k")], &[0, 1, 2], &[]).unwrap();
            let mut sorter = BatchSorter::new(codec, usize::MAX, Box::new(ClientSpace::fixed(memory_bytes, threads)));
            input.iter().for_each(|batch| sorter.push(batch).unwrap());
            assert!(written(sorter, RowFormat::Parquet) == expected, "{memory_bytes} bytes");
        }
    }

    #[test]
    fn floats_sort_in_canonical_order() {
        let values: ArrayRef = Arc::new(Float64Array::from(vec![0.0, -f64::NAN, -0.0, f64::INFINITY, f64::NAN, -1.0]));
        let batch = RecordBatch::try_from_iter([("v", values)]).unwrap();
        let codec = RowCodec::new(&batch.schema(), &[SortKey::parse("v")], &[0], &[]).unwrap();
        let mut sorter = BatchSorter::new(codec, usize::MAX, Box::new(TemporarySpace));
        sorter.push(&batch).unwrap();
        let batch = sorted(sorter);
        let bits = Vec::from_iter(batch.column(0).as_primitive::<Float64Type>().values().iter().map(|x| x.to_bits()));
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
            let batch = sorted(sorter);
            assert_eq!(batch.num_columns(), 1);
            let names = String::from_iter(batch.column(0).as_string::<i32>().iter().flatten());
            assert_eq!(names, expected);
        }
    }
}
