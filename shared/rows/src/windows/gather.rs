//! Gathers the rows of one partition from a shard's column, in which nearly each of them misses the cache.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, StringArray, UInt32Array};
use arrow_buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow_schema::ArrowError;
use arrow_select::take::take;
use quipu_calc::prefetch::prefetch_line;
use std::sync::Arc;

const PREFETCH_ROWS: usize = 24;
/// A string up to this length is moved by a copy of fixed size, which needs no call.
const SHORT_BYTES: usize = 32;

/// Like Arrow's [`take`] for distinct `rows`, but prefetches strings.
pub(super) fn gather(column: &ArrayRef, rows: &UInt32Array) -> Result<ArrayRef, ArrowError> {
    let Some(texts) = column.as_string_opt::<i32>() else { return take(column, rows, None) };
    let (rows, offsets, bytes) = (&rows.values()[..], texts.value_offsets(), texts.value_data());
    let span = |(row, at): (&u32, usize)| {
        if let Some(later) = rows.get(at + PREFETCH_ROWS) {
            prefetch_line(offsets.as_ptr().wrapping_add(*later as usize).addr());
        }
        let (start, end) = (offsets[*row as usize] as usize, offsets[*row as usize + 1] as usize);
        (start, end - start)
    };
    let spans = Vec::from_iter(rows.iter().zip(0_usize..).map(span));
    let ends = OffsetBuffer::<i32>::from_lengths(spans.iter().map(|(_, len)| *len));
    let mut values = Vec::with_capacity(ends[rows.len()] as usize + SHORT_BYTES);
    for ((start, len), at) in spans.iter().copied().zip(0_usize..) {
        if let Some((later, _)) = spans.get(at + PREFETCH_ROWS) {
            prefetch_line(bytes.as_ptr().wrapping_add(*later).addr());
            prefetch_line(bytes.as_ptr().wrapping_add(later + SHORT_BYTES - 1).addr());
        }
        match bytes[start..].first_chunk::<SHORT_BYTES>() {
            Some(head) if len <= SHORT_BYTES => {
                let end = values.len() + len;
                values.extend_from_slice(head);
                values.truncate(end);
            }
            _ => values.extend_from_slice(&bytes[start..start + len]),
        }
    }
    let valid =
        texts.nulls().map(|valid| BooleanBuffer::collect_bool(rows.len(), |at| valid.is_valid(rows[at] as usize)));
    let nulls = valid.map(NullBuffer::new).filter(|nulls| nulls.null_count() > 0);
    Ok(Arc::new(StringArray::try_new(ends, values.into(), nulls)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gathered_strings_equal_those_of_take() {
        let texts = StringArray::from_iter((0..300).map(|row| (row % 7 > 0).then(|| "é".repeat(row % 23))));
        let column: ArrayRef = Arc::new(texts.slice(5, 295));
        for step in [1, 2, 7, 294, 300] {
            for rows in [UInt32Array::from_iter_values((0..295).step_by(step)), Vec::<u32>::new().into()] {
                assert_eq!(&gather(&column, &rows).unwrap(), &take(&column, &rows, None).unwrap());
            }
        }
    }
}
