//! Sorts parts of pages together, and moves the values of columns into their order.
//!
//! A range of a large sort has a short part of each of hundreds of runs, so a part borrows its page instead of slicing
//! every column.

use super::keys::{is_sorted, order, ordered_keys};
use super::rows::{SortRows, concatenated};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, UInt32Array, downcast_primitive_array, make_array};
use arrow_buffer::bit_util::unset_bit;
use arrow_buffer::{ArrowNativeType, BooleanBuffer, Buffer, NullBuffer};
use arrow_schema::{ArrowError, DataType};
use arrow_select::concat::concat;
use arrow_select::interleave::interleave;
use arrow_select::take::take;
use quipu_calc::prefetch::prefetch_line;
use std::io;
use std::ops::Range;
use std::sync::Arc;

pub(crate) struct SortPart {
    pub(super) page: Arc<SortRows>,
    pub(super) rows: Range<usize>,
}

impl From<SortRows> for SortPart {
    fn from(page: SortRows) -> Self {
        Self { rows: 0..page.len(), page: Arc::new(page) }
    }
}

impl SortPart {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    fn column(&self, index: usize) -> ArrayRef {
        self.page.columns[index].slice(self.rows.start, self.len())
    }
}

/// Returns the first `limit` rows of at least one part in sort order. Ties keep the order of the parts.
pub(super) fn sorted_rows(parts: &[SortPart], limit: usize) -> io::Result<SortRows> {
    let keys = all_keys(parts)?.as_binary::<i64>().clone();
    // A single part would not be copied, and its buffers may hold more than its rows.
    if parts.len() > 1 && keys.len() <= limit && is_sorted(&keys) {
        return Ok(SortRows { keys, columns: joined(&Vec::from_iter(parts))? });
    }
    let (keys, order) = ordered_keys(&keys, limit).map_err(io::Error::other)?;
    Ok(SortRows { keys, columns: gather(parts, &order)? })
}

/// Like [`sorted_rows`] for all rows, without their keys. Each part must be sorted, and have a row.
pub(crate) fn sorted_columns(parts: &[SortPart]) -> io::Result<Vec<ArrayRef>> {
    if let Some(in_order) = in_sequence(parts) {
        return joined(&in_order);
    }
    let order = order(all_keys(parts)?.as_binary(), usize::MAX);
    gather(parts, &order.into())
}

/// Returns sorted parts in the order of their rows, unless their ranges of keys overlap. They do not if the input was in
/// the sort order, and rarely if it was in the opposite one.
fn in_sequence(parts: &[SortPart]) -> Option<Vec<&SortPart>> {
    let ends = |index: usize| {
        let SortPart { page, rows } = &parts[index];
        [rows.start, rows.end - 1].map(|row| (page.keys.value(row), index))
    };
    let mut all = Vec::from_iter((0..parts.len()).map(ends));
    all.sort_unstable();
    all.as_flattened().is_sorted().then(|| all.iter().map(|[(_, index), _]| &parts[*index]).collect())
}

fn joined(parts: &[&SortPart]) -> io::Result<Vec<ArrayRef>> {
    let column = |index| concatenated(&Vec::from_iter(parts.iter().map(|part| part.column(index))));
    (0..parts[0].page.columns.len()).map(column).collect()
}

fn all_keys(parts: &[SortPart]) -> io::Result<ArrayRef> {
    let keys = Vec::from_iter(parts.iter().map(|part| part.page.keys.slice(part.rows.start, part.len())));
    concat(&Vec::from_iter(keys.iter().map(|keys| keys as &dyn Array))).map_err(io::Error::other)
}

fn gather(parts: &[SortPart], order: &UInt32Array) -> io::Result<Vec<ArrayRef>> {
    let count = parts.iter().map(SortPart::len).sum();
    let mut positions = vec![0; count];
    order.values().iter().zip(0..).for_each(|(row, position)| positions[*row as usize] = position);
    let column = |(index, first): (usize, &ArrayRef)| match first.data_type().primitive_width() {
        Some(4) if order.len() == count => scattered::<u32>(parts, index, &positions),
        _ if order.len() == count && is_word(first.data_type()) => scattered::<u64>(parts, index, &positions),
        _ => {
            // Concatenating a column reads it sequentially, and leaves it in the cache for the random reads.
            let own = Vec::from_iter(parts.iter().map(|part| part.column(index)));
            take(&concat(&Vec::from_iter(own.iter().map(AsRef::as_ref)))?, order, None)
        }
    };
    parts[0].page.columns.iter().enumerate().map(column).collect::<Result<_, _>>().map_err(io::Error::other)
}

/// Like Arrow's [`interleave`], but prefetches values of eight bytes, because the `rows` of large `parts` miss the cache.
pub(crate) fn interleaved(parts: &[&dyn Array], rows: &[(usize, usize)]) -> Result<ArrayRef, ArrowError> {
    const PREFETCH_ROWS: usize = 32;
    if !is_word(parts[0].data_type()) {
        return interleave(parts, rows);
    }
    let words = Vec::from_iter(parts.iter().map(|part| primitive_values(*part).typed_data::<u64>()));
    let value = |((part, row), at): (&(usize, usize), usize)| {
        if let Some((part, row)) = rows.get(at + PREFETCH_ROWS) {
            prefetch_line(words[*part].as_ptr().wrapping_add(*row).addr());
        }
        words[*part][*row]
    };
    let bitmaps = Vec::from_iter(parts.iter().map(|part| part.nulls()));
    let is_valid = |at: usize| bitmaps[rows[at].0].is_none_or(|bitmap| bitmap.is_valid(rows[at].1));
    let nulls = bitmaps.iter().any(Option::is_some).then(|| BooleanBuffer::collect_bool(rows.len(), is_valid).into());
    like(parts[0], Vec::from_iter(rows.iter().zip(0_usize..).map(value)), nulls)
}

/// Returns whether values of this type can be moved as `u64`. An interval of days and milliseconds has that size, but not
/// that alignment.
fn is_word(ty: &DataType) -> bool {
    ty.primitive_width() == Some(size_of::<u64>()) && !matches!(ty, DataType::Interval(_))
}

/// Returns an array of the primitive type of `model`, whose values are as wide as `T`.
fn like<T: ArrowNativeType>(
    model: &dyn Array,
    values: Vec<T>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    let data = model.to_data().into_builder().offset(0).len(values.len());
    data.buffers(vec![Buffer::from_vec(values)]).nulls(nulls).build().map(make_array)
}

fn primitive_values(column: &dyn Array) -> &Buffer {
    downcast_primitive_array!(column => column.values().inner(), other => unreachable!("{other} has no width"))
}

/// Moves each row of a column of `parts`, whose values are as wide as `T`, to its entry in `positions`.
fn scattered<T: ArrowNativeType>(
    parts: &[SortPart],
    column: usize,
    mut positions: &[u32],
) -> Result<ArrayRef, ArrowError> {
    const LINE_BYTES: usize = 64;
    const PREFETCH_LINES: usize = 16;
    let count = positions.len();
    let (mut values, mut valid) = (vec![T::default(); count], vec![u8::MAX; count.div_ceil(8)]);
    // The parts are short and not in the cache. All are located first, so that those misses overlap.
    let sources = Vec::from_iter(parts.iter().map(|SortPart { page, rows }| {
        let array = page.columns[column].as_ref();
        (&primitive_values(array).typed_data::<T>()[rows.clone()], array.nulls(), rows)
    }));
    for (index, (source, nulls, rows)) in sources.iter().enumerate() {
        if let Some((next, ..)) = sources.get(index + 1) {
            let lines = next.chunks(LINE_BYTES / size_of::<T>()).take(PREFETCH_LINES);
            lines.for_each(|line| prefetch_line(line.as_ptr().addr()));
        }
        let own = &positions[..rows.len()];
        for (position, value) in own.iter().zip(*source) {
            values[*position as usize] = *value;
        }
        if let Some(nulls) = nulls {
            let is_null = !&nulls.inner().slice(rows.start, rows.len());
            is_null.set_indices().for_each(|row| unset_bit(&mut valid, own[row] as usize));
        }
        positions = &positions[rows.len()..];
    }
    let nulls = NullBuffer::new(BooleanBuffer::new(Buffer::from_vec(valid), 0, count));
    like(&parts[0].page.columns[column], values, Some(nulls))
}
