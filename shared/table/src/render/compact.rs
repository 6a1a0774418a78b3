//! Rebuilds arrays so that their buffers hold nothing but their own values.
//!
//! Arrow IPC writes buffers as they are. Decoders leave other rows' values in the slots of nulls, and a sliced or
//! filtered array shares its string, list and bitmap buffers with neighbouring rows. Writing those bytes would reveal
//! dropped rows, and would make the output depend on shard boundaries.

use arrow_array::cast::AsArray;
use arrow_array::types::{ByteArrayType, ByteViewType};
use arrow_array::{
    Array, ArrayRef, BooleanArray, FixedSizeListArray, GenericByteArray, GenericByteViewArray, GenericListArray,
    GenericListViewArray, MapArray, OffsetSizeTrait, RecordBatch, RecordBatchOptions, StructArray, UInt64Array,
    UnionArray, make_array,
};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, BooleanBufferBuilder, MutableBuffer, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Field, FieldRef};
use arrow_select::take::take;
use std::ops::Range;
use std::sync::Arc;

type Result<T> = std::result::Result<T, ArrowError>;

/// Returns a copy of the batch whose null slots are zeroed, and whose buffers hold no bytes of rows outside the batch.
/// Dictionary arrays are unchanged.
///
/// # Errors
/// The batch is inconsistent.
pub fn compacted(batch: &RecordBatch) -> Result<RecordBatch> {
    let columns = batch.columns().iter().map(|column| compact(column, None, true)).collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(batch.schema(), columns, &options)
}

/// Compacts a child array. `visible` is the parent's validity bitmap: where the parent is null, the child's values are
/// cleared.
fn child(array: &ArrayRef, visible: Option<&NullBuffer>, field: &Field) -> Result<ArrayRef> {
    compact(array, visible, field.is_nullable())
}

fn compact(array: &ArrayRef, visible: Option<&NullBuffer>, is_nullable: bool) -> Result<ArrayRef> {
    use DataType as T;
    let present = NullBuffer::union(array.nulls(), visible).filter(|present| present.null_count() > 0);
    let present = present.as_ref();
    // Where the parent is null, a non-nullable child gets zeros instead of nulls.
    let has_own_nulls = present.is_some_and(|all| all.null_count() > visible.map_or(0, NullBuffer::null_count));
    let nulls =
        if is_nullable || has_own_nulls { present.map(|nulls| NullBuffer::new(own_bits(nulls.inner()))) } else { None };
    Ok(match array.data_type() {
        T::Null | T::Dictionary(..) => Arc::clone(array),
        T::Boolean => {
            let values = array.as_boolean().values();
            let values = present.map_or_else(|| values.clone(), |present| values & present.inner());
            Arc::new(BooleanArray::new(own_bits(&values), nulls))
        }
        T::Utf8 => bytes(array.as_string::<i32>(), present, nulls)?,
        T::LargeUtf8 => bytes(array.as_string::<i64>(), present, nulls)?,
        T::Binary => bytes(array.as_binary::<i32>(), present, nulls)?,
        T::LargeBinary => bytes(array.as_binary::<i64>(), present, nulls)?,
        T::Utf8View => views(array.as_string_view(), present, nulls)?,
        T::BinaryView => views(array.as_binary_view(), present, nulls)?,
        T::Struct(fields) => {
            let columns = array.as_struct().columns().iter().zip(fields);
            let columns = columns.map(|(column, field)| child(column, present, field)).collect::<Result<_>>()?;
            Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, array.len())?)
        }
        T::FixedSizeList(item, len) => {
            let visible = present.map(|present| present.expand(len.as_usize()));
            let values = child(array.as_fixed_size_list().values(), visible.as_ref(), item)?;
            Arc::new(FixedSizeListArray::try_new_with_length(Arc::clone(item), *len, values, nulls, array.len())?)
        }
        T::List(item) => list(array.as_list::<i32>(), item, present, nulls)?,
        T::LargeList(item) => list(array.as_list::<i64>(), item, present, nulls)?,
        T::ListView(item) => list_view(array.as_list_view::<i32>(), item, present, nulls)?,
        T::LargeListView(item) => list_view(array.as_list_view::<i64>(), item, present, nulls)?,
        T::Map(entry, is_sorted) => {
            let (map, entries) = (array.as_map(), Arc::new(array.as_map().entries().clone()) as ArrayRef);
            let (offsets, spans) = spans(map.value_offsets(), present);
            let entries = gathered(&entries, &spans, entry)?.as_struct().clone();
            Arc::new(MapArray::try_new(Arc::clone(entry), offsets, entries, nulls, *is_sorted)?)
        }
        T::Union(..) => union(array.as_union(), visible)?,
        T::RunEndEncoded(_, field) => {
            let own = take(array, &UInt64Array::from_iter_values(0..array.len() as u64), None)?;
            own.as_any_ree().with_values(child(own.as_any_ree().values(), None, field)?)
        }
        T::FixedSizeBinary(width) => fixed(array, width.as_usize(), present, nulls)?,
        ty => fixed(array, ty.primitive_width().unwrap_or_default(), present, nulls)?,
    })
}

/// Copies a bitmap. The copy has zeros after its last bit.
fn own_bits(bits: &BooleanBuffer) -> BooleanBuffer {
    let mut bytes = bits.sliced()[..bits.len().div_ceil(8)].to_vec();
    if let (Some(last), used @ 1..) = (bytes.last_mut(), bits.len() % 8) {
        *last &= (1 << used) - 1;
    }
    BooleanBuffer::new(bytes.into(), 0, bits.len())
}

/// Compacts an array whose values have a fixed `width` in bytes. An array without nulls needs no copy, because the IPC
/// writer itself truncates the value buffer of a sliced array.
fn fixed(array: &ArrayRef, width: usize, present: Option<&NullBuffer>, nulls: Option<NullBuffer>) -> Result<ArrayRef> {
    let data = array.to_data();
    let Some(present) = present else {
        return Ok(if array.nulls().is_none() { Arc::clone(array) } else { make_array(data) });
    };
    let stored = &data.buffers()[0][data.offset() * width..];
    let mut values = MutableBuffer::from_len_zeroed(array.len() * width);
    for (start, end) in present.valid_slices() {
        values[start * width..end * width].copy_from_slice(&stored[start * width..end * width]);
    }
    Ok(make_array(data.into_builder().offset(0).buffers(vec![values.into()]).nulls(nulls).build()?))
}

/// Returns new offsets that start at 0 and give null rows a length of 0. Also returns the ranges of the original values
/// that the remaining rows use.
fn spans<O: OffsetSizeTrait>(offsets: &[O], present: Option<&NullBuffer>) -> (OffsetBuffer<O>, Vec<Range<usize>>) {
    let mut spans: Vec<Range<usize>> = Vec::new();
    let lengths = offsets.windows(2).enumerate().map(|(row, ends)| {
        let span = ends[0].as_usize()..ends[1].as_usize();
        if span.is_empty() || present.is_some_and(|present| present.is_null(row)) {
            return 0;
        }
        let len = span.len();
        match spans.last_mut() {
            Some(last) if last.end == span.start => last.end = span.end,
            _ => spans.push(span),
        }
        len
    });
    (OffsetBuffer::from_lengths(lengths), spans)
}

/// Concatenates the `spans` of `values` into one compacted array.
fn gathered(values: &ArrayRef, spans: &[Range<usize>], field: &Field) -> Result<ArrayRef> {
    let values = match spans {
        [] => values.slice(0, 0),
        [span] => values.slice(span.start, span.len()),
        _ => take(values, &UInt64Array::from_iter_values(spans.iter().cloned().flatten().map(|at| at as u64)), None)?,
    };
    child(&values, None, field)
}

fn bytes<T: ByteArrayType>(
    array: &GenericByteArray<T>,
    present: Option<&NullBuffer>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    // An array whose nulls have no bytes needs no copy, because the IPC writer itself truncates the value buffer of a
    // sliced array.
    let has_same_bitmap =
        array.nulls().map(|own| (own.offset(), own.validity())) == nulls.as_ref().map(|new| (0, new.validity()));
    let is_empty = |row: usize| array.value_length(row).as_usize() == 0;
    if has_same_bitmap && present.is_none_or(|present| (!present.inner()).set_indices().all(is_empty)) {
        return Ok(Arc::new(array.clone()));
    }
    let (offsets, spans) = spans(array.value_offsets(), present);
    let values = Vec::from_iter(spans.into_iter().map(|span| &array.value_data()[span])).concat();
    Ok(Arc::new(GenericByteArray::<T>::try_new(offsets, values.into(), nulls)?))
}

fn views<T: ByteViewType + ?Sized>(
    array: &GenericByteViewArray<T>,
    present: Option<&NullBuffer>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    if present.is_none() && array.nulls().is_none() {
        return Ok(Arc::new(array.gc()));
    }
    let own = |(row, view): (usize, &u128)| if present.is_some_and(|present| present.is_null(row)) { 0 } else { *view };
    let views = array.views().iter().enumerate().map(own).collect();
    Ok(Arc::new(GenericByteViewArray::<T>::try_new(views, array.data_buffers().to_vec(), nulls)?.gc()))
}

fn list<O: OffsetSizeTrait>(
    array: &GenericListArray<O>,
    item: &FieldRef,
    present: Option<&NullBuffer>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let (offsets, spans) = spans(array.value_offsets(), present);
    let values = gathered(array.values(), &spans, item)?;
    Ok(Arc::new(GenericListArray::try_new(Arc::clone(item), offsets, values, nulls)?))
}

/// Compacts a list view. Rows may share values, so each value that any row uses is kept once.
fn list_view<O: OffsetSizeTrait>(
    array: &GenericListViewArray<O>,
    item: &FieldRef,
    present: Option<&NullBuffer>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let (starts, sizes) = (array.value_offsets(), array.value_sizes());
    let has_values = |row: &usize| sizes[*row].as_usize() > 0 && present.is_none_or(|present| present.is_valid(*row));
    let mut rows: Vec<usize> = (0..array.len()).filter(has_values).collect();
    rows.sort_by_key(|row| starts[*row].as_usize());
    let (mut own_starts, mut own_sizes) = (vec![O::usize_as(0); array.len()], vec![O::usize_as(0); array.len()]);
    let (mut spans, mut dropped) = (Vec::<Range<usize>>::new(), 0);
    for row in rows {
        let (start, end) = (starts[row].as_usize(), starts[row].as_usize() + sizes[row].as_usize());
        match spans.last_mut() {
            Some(last) if start <= last.end => last.end = last.end.max(end),
            last => {
                dropped += start - last.map_or(0, |last| last.end);
                spans.push(start..end);
            }
        }
        (own_starts[row], own_sizes[row]) = (O::usize_as(start - dropped), sizes[row]);
    }
    let values = gathered(array.values(), &spans, item)?;
    Ok(Arc::new(GenericListViewArray::try_new(Arc::clone(item), own_starts.into(), own_sizes.into(), values, nulls)?))
}

fn union(array: &UnionArray, visible: Option<&NullBuffer>) -> Result<ArrayRef> {
    let (mut offsets, mut children) = (vec![0; array.len()], Vec::new());
    for (id, field) in array.fields().iter() {
        let (mut indexes, mut shown) = (Vec::new(), BooleanBufferBuilder::new(array.len()));
        for row in (0..array.len()).filter(|row| !array.is_dense() || array.type_id(*row) == id) {
            offsets[row] = indexes.len() as i32;
            indexes.push(array.value_offset(row) as u64);
            shown.append(array.type_id(row) == id && visible.is_none_or(|visible| visible.is_valid(row)));
        }
        let values = take(array.child(id), &UInt64Array::from(indexes), None)?;
        children.push(child(&values, Some(&NullBuffer::new(shown.finish())), field)?);
    }
    let offsets = array.is_dense().then(|| offsets.into());
    Ok(Arc::new(UnionArray::try_new(array.fields().clone(), array.type_ids().to_vec().into(), offsets, children)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::builder::{Int64Builder, MapBuilder, StringBuilder, UnionBuilder};
    use arrow_array::types::{Float64Type, Int32Type, Int64Type};
    use arrow_array::{
        FixedSizeBinaryArray, Int32Array, Int64Array, ListArray, ListViewArray, RunArray, StringArray, StringViewArray,
    };
    use arrow_ipc::writer::StreamWriter;

    /// Returns arrays of four rows. Only the second row, which is null if possible, and the last depend on `secret`.
    fn arrays(secret: i64) -> Vec<ArrayRef> {
        let nulls = || Some(NullBuffer::from(vec![true, false, true, secret > 0]));
        let numbers = [1, secret, 3, secret];
        let words = numbers.map(|number| format!("a string that no view holds: {number}"));
        let ints: ArrayRef = Arc::new(Int64Array::from(numbers.to_vec()));
        let views: ArrayRef = Arc::new(StringViewArray::from_iter_values(&words));
        let field = |array: &ArrayRef, is_nullable| Arc::new(Field::new("x", array.data_type().clone(), is_nullable));
        let mut map = MapBuilder::new(None, StringBuilder::new(), Int64Builder::new());
        for (word, number) in words.iter().zip(numbers) {
            map.keys().append_value(word);
            map.values().append_value(number);
            map.append(true).unwrap();
        }
        let (ones, fields) = (|| OffsetBuffer::from_lengths([1; 4]), vec![field(&ints, false), field(&views, true)]);
        let plain: Vec<ArrayRef> = vec![
            Arc::clone(&ints),
            Arc::clone(&views),
            Arc::new(BooleanArray::from(numbers.map(|number| number > 0).to_vec())),
            Arc::new(StringArray::from_iter_values(&words)),
            Arc::new(FixedSizeBinaryArray::try_from_iter(numbers.map(i64::to_le_bytes).into_iter()).unwrap()),
            Arc::new(StructArray::new(fields.into(), vec![Arc::clone(&ints), Arc::clone(&views)], None)),
            Arc::new(ListArray::new(field(&views, true), ones(), Arc::clone(&views), None)),
            Arc::new(FixedSizeListArray::new(field(&ints, false), 1, Arc::clone(&ints), None)),
            Arc::new(ListViewArray::new(field(&ints, true), vec![2, 1, 0, 3].into(), vec![1; 4].into(), ints, None)),
            Arc::new(map.finish()),
        ];
        let with_nulls = |array: ArrayRef| make_array(array.to_data().into_builder().nulls(nulls()).build().unwrap());
        let mut all = Vec::from_iter(plain.into_iter().map(with_nulls));
        for mut union in [UnionBuilder::new_dense(), UnionBuilder::new_sparse()] {
            union.append::<Int64Type>("i", 1).unwrap();
            union.append_null::<Int64Type>("i").unwrap();
            union.append::<Float64Type>("f", 0.5).unwrap();
            union.append::<Int64Type>("i", secret).unwrap();
            all.push(Arc::new(union.build().unwrap()));
        }
        all.push(Arc::new(RunArray::<Int32Type>::try_new(&Int32Array::from(vec![1, 2, 3, 4]), &all[0]).unwrap()));
        all
    }

    fn first_rows(array: &ArrayRef) -> RecordBatch {
        RecordBatch::try_from_iter_with_nullable([("x", array.slice(0, 3), true)]).unwrap()
    }

    #[test]
    fn compacted_arrays_with_equal_values_serialize_identically() {
        let written = |array: &ArrayRef| {
            let batch = compacted(&first_rows(array)).unwrap();
            let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref()).unwrap();
            writer.write(&batch).unwrap();
            writer.into_inner().unwrap()
        };
        for (one, other) in arrays(987_654_321).iter().zip(&arrays(-7)) {
            assert!(written(one) == written(other), "{}", one.data_type());
        }
    }

    #[test]
    fn compaction_preserves_values() {
        for array in arrays(5) {
            for (first, len) in [(0, 4), (1, 3), (2, 1), (3, 0)] {
                let rows = array.slice(first, len);
                assert_eq!(&compact(&rows, None, true).unwrap(), &rows);
            }
        }
    }
}
