//! Encodes record batches as a Parquet file of one row group.

use super::parquet::{in_parquet_units, properties, writer};
use arrow_array::RecordBatch;
use arrow_schema::{Fields, Schema};
use parquet::arrow::arrow_writer::{ArrowColumnWriter, compute_leaves};
use parquet::errors::Result;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::writer::SerializedFileWriter;
use quipu_columnar::{Codec, closed_chunk, parquet_schemas};
use quipu_pages::ChunkWriter;

pub(super) struct RowGroupWriter {
    file: SerializedFileWriter<Vec<u8>>,
    fields: Fields,
    columns: Vec<FieldWriter>,
    rows: usize,
}

enum FieldWriter {
    Flat(Box<ChunkWriter>),
    /// The `parquet` crate's writer of each leaf column.
    Leaves(Vec<ArrowColumnWriter>),
}

impl RowGroupWriter {
    pub(super) fn new(schema: &Schema, codec: Codec) -> Result<Self> {
        let (Schema { fields, .. }, leaves) = parquet_schemas(schema)?;
        let (file, factory) = writer(schema, properties(codec))?.into_serialized_writer()?;
        let mut columns = Vec::from_iter(fields.iter().map(|_| FieldWriter::Leaves(Vec::new())));
        for leaf in 0..leaves.num_columns() {
            let index = leaves.get_column_root_idx(leaf);
            if codec == Codec::Snappy
                && let Some(flat) = ChunkWriter::new(&leaves.column(leaf), fields[index].data_type())
            {
                columns[index] = FieldWriter::Flat(Box::new(flat));
            }
        }
        // The crate creates the writers of all columns at once, and each allocates a dictionary.
        if columns.iter().any(|column| matches!(column, FieldWriter::Leaves(_))) {
            for (leaf, general) in factory.create_column_writers(0)?.into_iter().enumerate() {
                if let FieldWriter::Leaves(all) = &mut columns[leaves.get_column_root_idx(leaf)] {
                    all.push(general);
                }
            }
        }
        Ok(Self { file, fields, columns, rows: 0 })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let batch = in_parquet_units(batch)?;
        for ((column, field), array) in self.columns.iter_mut().zip(&self.fields).zip(batch.columns()) {
            match column {
                FieldWriter::Flat(flat) => flat.write(array.as_ref())?,
                FieldWriter::Leaves(all) => {
                    all.iter_mut().zip(compute_leaves(field, array)?).try_for_each(|(own, leaf)| own.write(&leaf))?;
                }
            }
        }
        self.rows += batch.num_rows();
        Ok(())
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        let bytes = |column: &FieldWriter| match column {
            FieldWriter::Flat(flat) => flat.encoded_bytes(),
            FieldWriter::Leaves(all) => all.iter().map(ArrowColumnWriter::get_estimated_total_bytes).sum(),
        };
        self.columns.iter().map(bytes).sum()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let bytes = |column: &FieldWriter| match column {
            FieldWriter::Flat(flat) => flat.memory_bytes(),
            FieldWriter::Leaves(all) => all.iter().map(ArrowColumnWriter::memory_size).sum(),
        };
        self.columns.iter().map(bytes).sum::<usize>() as u64
    }

    /// Returns the file and its footer. A file without rows has no row group.
    pub(super) fn finish(mut self) -> Result<(Vec<u8>, ParquetMetaData)> {
        if self.rows > 0 {
            let bytes = self.memory_bytes() as usize;
            self.file.inner_mut().reserve(bytes);
            let mut group = self.file.next_row_group()?;
            for column in self.columns {
                match column {
                    FieldWriter::Flat(flat) => {
                        let (bytes, metadata) = flat.finish()?;
                        group.append_column(&bytes, closed_chunk(metadata, self.rows as u64))?;
                    }
                    FieldWriter::Leaves(all) => {
                        all.into_iter().try_for_each(|leaf| leaf.close()?.append_to_row_group(&mut group))?;
                    }
                }
            }
            group.close()?;
        }
        let footer = self.file.finish()?;
        Ok((std::mem::take(self.file.inner_mut()), footer))
    }
}

#[cfg(test)]
mod tests;
