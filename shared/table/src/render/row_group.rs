//! Encodes record batches as a Parquet file of one row group.

use super::parquet::{in_parquet_units, properties, writer};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_schema::{DataType, Fields, Schema};
use parquet::arrow::arrow_writer::{ArrowColumnWriter, compute_leaves};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::writer::SerializedFileWriter;
use quipu_columnar::{Codec, closed_chunk, parquet_schemas};
use quipu_pages::DecimalChunkWriter;

pub(super) struct RowGroupWriter {
    file: SerializedFileWriter<Vec<u8>>,
    fields: Fields,
    columns: Vec<FieldWriter>,
    rows: u64,
}

enum FieldWriter {
    Decimals(Box<DecimalChunkWriter>),
    /// The `parquet` crate's writer of each leaf column.
    Leaves(Vec<ArrowColumnWriter>),
}

impl RowGroupWriter {
    pub(super) fn new(schema: &Schema) -> Result<Self> {
        let (Schema { fields, .. }, leaves) = parquet_schemas(schema)?;
        let (file, factory) = writer(schema, properties(Codec::Snappy))?.into_serialized_writer()?;
        let mut columns = Vec::from_iter(fields.iter().map(|_| FieldWriter::Leaves(Vec::new())));
        for (leaf, general) in factory.create_column_writers(0)?.into_iter().enumerate() {
            let index = leaves.get_column_root_idx(leaf);
            if let DataType::Decimal128(..) = fields[index].data_type()
                && let Some(decimals) = DecimalChunkWriter::new(&leaves.column(leaf))
            {
                columns[index] = FieldWriter::Decimals(Box::new(decimals));
            } else if let FieldWriter::Leaves(all) = &mut columns[index] {
                all.push(general);
            }
        }
        Ok(Self { file, fields, columns, rows: 0 })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let batch = in_parquet_units(batch)?;
        for ((column, field), array) in self.columns.iter_mut().zip(&self.fields).zip(batch.columns()) {
            match column {
                FieldWriter::Decimals(decimals) => {
                    if array.data_type() != field.data_type() {
                        return Err(ParquetError::General(format!("column {:?} has another type", field.name())));
                    }
                    decimals.write(array.as_primitive())?;
                }
                FieldWriter::Leaves(all) => {
                    all.iter_mut().zip(compute_leaves(field, array)?).try_for_each(|(own, leaf)| own.write(&leaf))?;
                }
            }
        }
        self.rows += batch.num_rows() as u64;
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let bytes = |column: &FieldWriter| match column {
            FieldWriter::Decimals(decimals) => decimals.memory_bytes(),
            FieldWriter::Leaves(all) => all.iter().map(ArrowColumnWriter::memory_size).sum(),
        };
        self.columns.iter().map(bytes).sum::<usize>() as u64
    }

    /// Returns the file and its footer. At least one row must have been written.
    pub(super) fn finish(mut self) -> Result<(Vec<u8>, ParquetMetaData)> {
        let mut group = self.file.next_row_group()?;
        for column in self.columns {
            match column {
                FieldWriter::Decimals(decimals) => {
                    let (bytes, metadata) = decimals.finish()?;
                    group.append_column(&bytes, closed_chunk(metadata, self.rows))?;
                }
                FieldWriter::Leaves(all) => {
                    all.into_iter().try_for_each(|leaf| leaf.close()?.append_to_row_group(&mut group))?;
                }
            }
        }
        group.close()?;
        let footer = self.file.finish()?;
        Ok((std::mem::take(self.file.inner_mut()), footer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{ArrayRef, Decimal128Array, StructArray};
    use proptest::prelude::*;
    use proptest::sample::select;
    use std::sync::Arc;

    prop_compose! {
        /// Generates arrays whose lengths and distinct values are near the limits of runs, pages and dictionaries.
        fn decimals()(
            rows in prop_oneof![1..40_u64, select(&[504, 1024, 4095, 4096, 4097, 15_904, 20_000, 20_001][..])],
            distinct in select(&[1_u64, 2, 3, 257, 4095, 4096, 4097, u64::MAX][..]),
            run in select(&[1_u64, 1, 1, 7, 8, 11, 600][..]),
            shift in select(&[0, 0, 0, 100][..]),
            null_percent in proptest::option::of(select(&[0_u64, 2, 50, 97, 100][..])),
        ) -> Decimal128Array {
            let values = (0..rows).map(|row| (i128::from(row / run % distinct) - 2) << shift);
            let is_valid = |percent| (0..rows).map(|row| row * row % 1009 % 100 >= percent).collect();
            Decimal128Array::new(values.collect(), null_percent.map(is_valid))
        }
    }

    fn assert_same_bytes(batches: &[RecordBatch]) {
        let mut own = RowGroupWriter::new(&batches[0].schema()).unwrap();
        let mut reference = writer(&batches[0].schema(), properties(Codec::Snappy)).unwrap();
        for batch in batches {
            own.write(batch).unwrap();
            reference.write(batch).unwrap();
        }
        assert!(own.finish().unwrap().0 == reference.into_inner().unwrap());
    }

    proptest! {
        #[test]
        fn decimals_have_the_bytes_of_the_parquet_crate(arrays in proptest::collection::vec(decimals(), 1..6)) {
            let batch = |array| RecordBatch::try_from_iter_with_nullable([("x", Arc::new(array) as ArrayRef, true)]);
            assert_same_bytes(&Vec::from_iter(arrays.into_iter().map(|array| batch(array).unwrap())));
        }
    }

    #[test]
    fn decimals_keep_their_position_among_other_layouts() {
        let decimals = |precision| -> ArrayRef {
            Arc::new(Decimal128Array::from(vec![5, -7, 5]).with_precision_and_scale(precision, 2).unwrap())
        };
        let nested = StructArray::try_from(vec![("a", decimals(38)), ("b", decimals(38))]).unwrap();
        let columns = [
            ("nested", Arc::new(nested) as ArrayRef, true),
            ("wide", decimals(38), true),
            ("narrow", decimals(20), true),
            ("required", decimals(38), false),
        ];
        assert_same_bytes(&[RecordBatch::try_from_iter_with_nullable(columns).unwrap()]);
    }
}
