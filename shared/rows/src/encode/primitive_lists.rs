//! Converts lists of primitive values, such as embeddings, to one byte string each, so that they can be sorted as a flat
//! column. Unlike Arrow's row format, this copies a whole list at once.
//!
//! A list is its values, then one validity byte per item if any item is null, and then a byte that says whether one is.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, LargeBinaryArray, make_array, new_empty_array};
use arrow_buffer::{ArrowNativeType, Buffer, MutableBuffer, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{ArrowError, DataType};
use std::ops::Range;

/// Returns the type and the width of the items, if `ty` is a list of primitive values.
pub(super) fn primitive_items(ty: &DataType) -> Option<(&DataType, usize)> {
    let (DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)) = ty else { return None };
    Some((item.data_type(), item.data_type().primitive_width()?))
}

/// Returns the items of all lists, and the range of each list in them.
fn items_and_ranges(lists: &dyn Array) -> (&ArrayRef, Vec<Range<usize>>) {
    fn ranges<O: ArrowNativeType>(offsets: &[O]) -> Vec<Range<usize>> {
        offsets.windows(2).map(|ends| ends[0].as_usize()..ends[1].as_usize()).collect()
    }
    match (lists.as_list_opt::<i32>(), lists.as_list_opt::<i64>()) {
        (Some(lists), _) => (lists.values(), ranges(lists.value_offsets())),
        (_, Some(lists)) => (lists.values(), ranges(lists.value_offsets())),
        _ => {
            let (lists, size) = (lists.as_fixed_size_list(), lists.as_fixed_size_list().value_length() as usize);
            (lists.values(), (0..lists.len()).map(|row| row * size..(row + 1) * size).collect())
        }
    }
}

/// Converts a column that has [`primitive_items`].
pub(super) fn lists_to_bytes(lists: &dyn Array) -> LargeBinaryArray {
    let (_, width) = primitive_items(lists.data_type()).expect("the items are primitive");
    let (items, ranges) = items_and_ranges(lists);
    let data = items.to_data();
    let values = &data.buffers()[0][data.offset() * width..];
    let mut bytes = Vec::with_capacity(ranges.iter().map(|range| range.len() * width + 1).sum());
    let append = |(row, range): (usize, Range<usize>)| {
        let start = bytes.len();
        if lists.is_valid(row) {
            bytes.extend_from_slice(&values[range.start * width..range.end * width]);
            let nulls = data.nulls().map(|all| all.slice(range.start, range.len())).filter(|own| own.null_count() > 0);
            for (item, is_valid) in nulls.iter().flatten().enumerate() {
                if !is_valid {
                    bytes[start + item * width..][..width].fill(0);
                }
                bytes.push(is_valid.into());
            }
            bytes.push(nulls.is_some().into());
        }
        bytes.len() - start
    };
    let offsets = OffsetBuffer::from_lengths(ranges.into_iter().enumerate().map(append));
    LargeBinaryArray::new(offsets, bytes.into(), lists.nulls().cloned())
}

/// Reverses [`lists_to_bytes`] for a column of type `ty`.
pub(super) fn bytes_to_lists(rows: &LargeBinaryArray, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    let (item_type, width) = primitive_items(ty).expect("the items are primitive");
    let offsets = rows.value_offsets();
    let mut values = MutableBuffer::with_capacity((offsets[rows.len()] - offsets[0]) as usize);
    let (mut validity, mut ends) = (NullBufferBuilder::new(0), vec![0]);
    for row in rows {
        match (row.and_then(<[u8]>::split_last), ty) {
            (Some((0, own)), _) => {
                values.extend_from_slice(own);
                validity.append_n_non_nulls(own.len() / width);
            }
            (Some((_, own)), _) => {
                let (own, flags) = own.split_at(own.len() / (width + 1) * width);
                values.extend_from_slice(own);
                flags.iter().for_each(|flag| validity.append(*flag > 0));
            }
            (None, DataType::FixedSizeList(_, size)) => {
                values.extend_zeros(*size as usize * width);
                validity.append_n_nulls(*size as usize);
            }
            (None, _) => {}
        }
        ends.push(validity.len() as i64);
    }
    let too_many = || ArrowError::OffsetOverflowError(validity.len());
    let buffers: Vec<Buffer> = match ty {
        DataType::List(_) if i32::try_from(validity.len()).is_err() => return Err(too_many()),
        DataType::List(_) => vec![ends.into_iter().map(|end| end as i32).collect()],
        DataType::LargeList(_) => vec![ends.into()],
        _ => Vec::new(),
    };
    let builder = |ty, len| new_empty_array(ty).to_data().into_builder().len(len);
    let items = builder(item_type, validity.len()).buffers(vec![values.into()]).nulls(validity.finish()).build()?;
    let lists = builder(ty, rows.len()).buffers(buffers).child_data(vec![items]).nulls(rows.nulls().cloned());
    lists.build().map(make_array)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::{Decimal128Type, Float32Type, Int8Type, Int64Type};
    use arrow_array::{FixedSizeListArray, Float32Array, LargeListArray, ListArray};
    use arrow_buffer::NullBuffer;
    use arrow_schema::Field;
    use std::sync::Arc;

    #[test]
    fn every_slice_of_every_kind_of_list_is_restored() {
        let list = |row: i8, len: i8| {
            (row % 4 != 1).then(|| Vec::from_iter((0..len).map(|at| (row % 3 > 0 || at != 1).then_some(row - at))))
        };
        fn typed<T: From<i8>>(list: Option<Vec<Option<i8>>>) -> Option<Vec<Option<T>>> {
            list.map(|items| items.into_iter().map(|item| item.map(T::from)).collect())
        }
        let (varying, pairs) = (|| (0..11).map(|row| list(row, row % 5)), || (0..11).map(|row| list(row, 2)));
        let required = Arc::new(Field::new("x", DataType::Float32, false));
        let (floats, nulls) = (Float32Array::from(vec![1.0, f32::NAN, -0.0]), NullBuffer::from(&[true, false, true]));
        let columns: [&dyn Array; 6] = [
            &ListArray::from_iter_primitive::<Int8Type, _, _>(varying()),
            &ListArray::from_iter_primitive::<Decimal128Type, _, _>(varying().map(typed)),
            &LargeListArray::from_iter_primitive::<Int64Type, _, _>(varying().map(typed)),
            &FixedSizeListArray::from_iter_primitive::<Float32Type, _, _>(pairs().map(typed), 2),
            &FixedSizeListArray::from_iter_primitive::<Int8Type, _, _>((0..3).map(|row| list(row, 0)), 0),
            &FixedSizeListArray::new(required, 1, Arc::new(floats), Some(nulls)),
        ];
        for column in columns {
            for (start, end) in (0..=column.len()).flat_map(|end| (0..=end).map(move |start| (start, end))) {
                let lists = column.slice(start, end - start);
                let of_slice = bytes_to_lists(&lists_to_bytes(&lists), column.data_type()).unwrap();
                let sliced = bytes_to_lists(&lists_to_bytes(column).slice(start, end - start), column.data_type());
                assert_eq!([of_slice.to_data(), sliced.unwrap().to_data()], [lists.to_data(), lists.to_data()]);
            }
        }
    }
}
