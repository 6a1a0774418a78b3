//! Reads the columns that the page decoder does not handle: those of Arrow files, and repeated or rarely encoded Parquet.

use super::ScanPlan;
use crate::FileSlice;
use crate::file::ColumnarFormat;
use crate::guard::invalid;
use crate::ipc_file::IpcRows;
use crate::parquet_rows::ParquetRows;
use arrow_array::RecordBatch;
use arrow_schema::Schema;
use arrow_select::concat::concat_batches;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// A reader of record batches whose lengths the caller chooses.
pub(super) struct ArrowRows {
    decoder: BatchDecoder,
    /// Rows that are decoded, but were not requested yet.
    rest: Option<RecordBatch>,
}

enum BatchDecoder {
    Parquet(Box<ParquetRows>),
    Ipc(IpcRows),
}

impl ArrowRows {
    /// Creates a reader of the file's `columns`, which must be non-empty and ascending. Rows in `gaps` are null.
    pub(super) fn new(
        plan: &ScanPlan,
        slice: &FileSlice,
        (types, columns): (&Schema, &[usize]),
        gaps: &[Range<u64>],
    ) -> Result<Self, TableError> {
        let (rows, resources) = (slice.rows.clone(), (&plan.memory, &slice.kept));
        let decoder = match &slice.file.inner {
            ColumnarFormat::Parquet(file) => {
                let rows = ParquetRows::new(file, (&rows, gaps), (types, columns), plan.whole_blocks, resources)?;
                BatchDecoder::Parquet(Box::new(rows))
            }
            ColumnarFormat::Arrow(file) => {
                BatchDecoder::Ipc(IpcRows::new(Arc::clone(file), columns.to_vec(), rows, plan.whole_blocks, resources)?)
            }
        };
        Ok(Self { decoder, rest: None })
    }

    /// Returns the next `len` rows, or fewer if that many would take too much memory.
    pub(super) fn read(&mut self, len: usize) -> Result<RecordBatch, TableError> {
        let rows = match &mut self.decoder {
            BatchDecoder::Ipc(rows) => return rows.next_batch(len),
            BatchDecoder::Parquet(rows) => rows,
        };
        // The `parquet` crate's batches have a fixed length, and begin where the file's slice does.
        let mut lacking = len.min(rows.batch_rows() as usize);
        let mut parts = Vec::new();
        while lacking > 0 {
            let batch = self.rest.take().map_or_else(|| rows.next_batch(), |rest| Ok(Some(rest)))?;
            let batch = batch.filter(|batch| batch.num_rows() > 0);
            let batch = batch.ok_or_else(|| invalid(TableFormat::Parquet, "it has fewer rows than its footer says"))?;
            let taken = batch.num_rows().min(lacking);
            self.rest = (taken < batch.num_rows()).then(|| batch.slice(taken, batch.num_rows() - taken));
            parts.push(batch.slice(0, taken));
            lacking -= taken;
        }
        concat_batches(parts[0].schema_ref(), &parts).map_err(|error| invalid(TableFormat::Parquet, error))
    }
}
