//! Assembles the output columns for the rows of a block that pass a filter.

use super::direct::OutputColumn;
use super::guard::invalid;
use arrow_array::{ArrayRef, NullArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow_schema::{Field, Schema};
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// The source of one output column's values, for the rows that pass the filter.
pub(super) enum SelectedColumn {
    /// The values are in the unfiltered record batch, at this column index.
    Batch(usize),
    Pages(Box<OutputColumn>),
    /// A column that only formulas read.
    Unused,
}

/// Builds a record batch of the rows at `offsets` within `rows`, or of all `rows` if `offsets` is `None`. `batch` holds
/// the columns that are already decoded.
pub(super) fn selected_rows(
    columns: &mut [SelectedColumn],
    (batch, rows): (&RecordBatch, &Range<u64>),
    offsets: Option<&[u32]>,
) -> Result<RecordBatch, TableError> {
    let failed = |error| invalid(TableFormat::Parquet, error);
    let len = offsets.map_or(batch.num_rows(), <[u32]>::len);
    let indexes = offsets.map(|offsets| UInt32Array::from(offsets.to_vec()));
    let read = |column: &mut SelectedColumn| -> Result<ArrayRef, TableError> {
        match (column, &indexes) {
            (SelectedColumn::Batch(slot), None) => Ok(Arc::clone(batch.column(*slot))),
            (SelectedColumn::Batch(slot), Some(indexes)) => {
                arrow_select::take::take(batch.column(*slot), indexes, None).map_err(failed)
            }
            (SelectedColumn::Pages(pages), _) => pages.read(rows, offsets),
            (SelectedColumn::Unused, _) => Ok(Arc::new(NullArray::new(len))),
        }
    };
    let arrays = columns.iter_mut().map(read).collect::<Result<Vec<_>, _>>()?;
    let fields = Vec::from_iter(arrays.iter().map(|array| Field::new("", array.data_type().clone(), true)));
    let options = RecordBatchOptions::new().with_row_count(Some(len));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options).map_err(failed)
}
