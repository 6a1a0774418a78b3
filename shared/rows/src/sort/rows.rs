//! Rows that are being sorted: an encoded key for each row, and [flat](is_flat) columns.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, LargeBinaryArray};
use arrow_buffer::BooleanBuffer;
use arrow_schema::DataType;
use arrow_select::concat::concat;
use arrow_select::filter::FilterBuilder;
use quipu_calc::table::columnar::unfolded_bytes;
use std::io;
use std::ops::Range;

/// The memory of an array apart from its values.
const ARRAY_BYTES: usize = 512;
/// The memory of a page's slice of one column, apart from its values.
const SLICE_BYTES: usize = 160;

/// Returns the approximate memory of columns of any type, without the unused parts of buffers that they share.
pub(crate) fn estimated_bytes(columns: &[ArrayRef]) -> usize {
    let bytes = |column: &ArrayRef| {
        let width = column.data_type().primitive_width().unwrap_or(size_of::<u64>());
        ARRAY_BYTES + width * column.len() + unfolded_bytes(column) as usize
    };
    columns.iter().map(bytes).sum()
}

/// Returns whether a column of this type has no children and no shared buffers, so that each row has a known size.
pub(crate) fn is_flat(ty: &DataType) -> bool {
    use DataType::{Binary, Boolean, LargeBinary, LargeUtf8, Utf8};
    ty.is_primitive() || matches!(ty, Boolean | Utf8 | LargeUtf8 | Binary | LargeBinary)
}

/// Returns the size of some rows of flat columns.
pub(crate) fn bytes_of(columns: &[ArrayRef], rows: Range<usize>) -> usize {
    let narrow = |offsets: &[i32]| (offsets[rows.end] - offsets[rows.start]) as usize + 4 * rows.len();
    let wide = |offsets: &[i64]| (offsets[rows.end] - offsets[rows.start]) as usize + 8 * rows.len();
    let bytes = |column: &ArrayRef| match column.data_type() {
        DataType::Utf8 => narrow(column.as_string::<i32>().value_offsets()),
        DataType::Binary => narrow(column.as_binary::<i32>().value_offsets()),
        DataType::LargeUtf8 => wide(column.as_string::<i64>().value_offsets()),
        DataType::LargeBinary => wide(column.as_binary::<i64>().value_offsets()),
        ty => ty.primitive_width().unwrap_or(1) * rows.len(),
    };
    columns.iter().map(bytes).sum()
}

/// Returns the shortest non-empty prefix of `rows` that satisfies `is_enough`, or else all of `rows`.
pub(crate) fn shortest_start(rows: Range<usize>, is_enough: &dyn Fn(Range<usize>) -> bool) -> Range<usize> {
    let (mut low, mut high) = (rows.start + 1, rows.end);
    while low < high {
        let middle = low.midpoint(high);
        if is_enough(rows.start..middle) { high = middle } else { low = middle + 1 }
    }
    rows.start..high
}

/// Concatenates the parts of one column.
pub(crate) fn concatenated(parts: &[ArrayRef]) -> io::Result<ArrayRef> {
    concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref))).map_err(io::Error::other)
}

#[derive(Clone)]
pub(crate) struct SortRows {
    pub(crate) keys: LargeBinaryArray,
    pub(crate) columns: Vec<ArrayRef>,
}

impl SortRows {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the size of some rows with their keys.
    pub(super) fn bytes(&self, rows: Range<usize>) -> usize {
        let offsets = self.keys.value_offsets();
        (offsets[rows.end] - offsets[rows.start]) as usize + 8 * rows.len() + bytes_of(&self.columns, rows)
    }

    /// Returns the memory of these rows as a page of a run.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes(0..self.len()) + self.columns.len() * SLICE_BYTES
    }

    pub(super) fn slice(&self, rows: &Range<usize>) -> Self {
        let columns = self.columns.iter().map(|column| column.slice(rows.start, rows.len())).collect();
        Self { keys: self.keys.slice(rows.start, rows.len()), columns }
    }

    /// Returns the rows whose keys are less than `bound`.
    pub(super) fn before(&self, bound: &[u8]) -> io::Result<Self> {
        let is_kept = BooleanBuffer::collect_bool(self.len(), |row| self.keys.value(row) < bound);
        let filter = FilterBuilder::new(&BooleanArray::new(is_kept, None)).optimize().build();
        let kept = |column: &dyn Array| filter.filter(column).map_err(io::Error::other);
        let columns = self.columns.iter().map(|column| kept(column)).collect::<io::Result<_>>()?;
        Ok(Self { keys: kept(&self.keys)?.as_binary().clone(), columns })
    }
}
