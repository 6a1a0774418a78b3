//! Converts string and binary views, which point into a file's pages, to the Arrow types that the file declares.

use super::cells::INLINE_BYTES_MAX;
use arrow_array::builder::GenericStringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BinaryArray, FixedSizeListArray, GenericStringArray, LargeBinaryArray, LargeListArray, ListArray,
    MapArray, OffsetSizeTrait, StructArray,
};
use arrow_buffer::{BooleanBufferBuilder, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType};
use std::sync::Arc;

fn copied_texts<O: OffsetSizeTrait>(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    const INLINE: usize = INLINE_BYTES_MAX as usize;
    let texts = array.as_string_view();
    let total = super::unfolded_bytes(array) as usize;
    // Long strings go through the builder, which does not validate their UTF-8 again.
    if total > INLINE * texts.len() || total > O::MAX_OFFSET {
        let mut copy = GenericStringBuilder::<O>::with_capacity(texts.len(), total);
        copy.extend(texts);
        return Ok(Arc::new(copy.finish()));
    }
    // The bitmap is copied, because that of a slice holds bits of other rows.
    let nulls = texts.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| {
        let mut copy = BooleanBufferBuilder::new(nulls.len());
        copy.append_buffer(nulls.inner());
        NullBuffer::new(copy.finish())
    });
    let mut bytes = vec![0; total + INLINE];
    let mut offsets = vec![O::usize_as(0); texts.len() + 1];
    let mut end = 0;
    for ((view, offset), row) in texts.views().iter().zip(&mut offsets[1..]).zip(0_usize..) {
        let len = if texts.is_null(row) { 0 } else { *view as u32 as usize };
        if len <= INLINE {
            // A copy of a fixed size needs no call. The next string overwrites the excess.
            bytes[end..end + INLINE].copy_from_slice(&view.to_le_bytes()[4..]);
        } else {
            bytes[end..end + len].copy_from_slice(texts.value(row).as_bytes());
        }
        end += len;
        *offset = O::usize_as(end);
    }
    bytes.truncate(end);
    Ok(Arc::new(GenericStringArray::try_new(OffsetBuffer::<O>::new(offsets.into()), bytes.into(), nulls)?))
}

/// Converts the views in an array, including nested ones, to the types in `ty`.
pub(super) fn retyped(array: &ArrayRef, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    if array.data_type() == ty {
        return Ok(Arc::clone(array));
    }
    Ok(match (array.data_type(), ty) {
        (DataType::Utf8View, DataType::Utf8) => copied_texts::<i32>(array)?,
        (DataType::Utf8View, DataType::LargeUtf8) => copied_texts::<i64>(array)?,
        (DataType::BinaryView, DataType::Binary) => Arc::new(array.as_binary_view().iter().collect::<BinaryArray>()),
        (DataType::BinaryView, DataType::LargeBinary) => {
            Arc::new(array.as_binary_view().iter().collect::<LargeBinaryArray>())
        }
        (DataType::List(_), DataType::List(field)) => {
            let list = array.as_list::<i32>();
            let values = retyped(list.values(), field.data_type())?;
            Arc::new(ListArray::try_new(Arc::clone(field), list.offsets().clone(), values, list.nulls().cloned())?)
        }
        (DataType::LargeList(_), DataType::LargeList(field)) => {
            let list = array.as_list::<i64>();
            let values = retyped(list.values(), field.data_type())?;
            Arc::new(LargeListArray::try_new(Arc::clone(field), list.offsets().clone(), values, list.nulls().cloned())?)
        }
        (DataType::FixedSizeList(..), DataType::FixedSizeList(field, len)) => {
            let list = array.as_fixed_size_list();
            let values = retyped(list.values(), field.data_type())?;
            Arc::new(FixedSizeListArray::try_new(Arc::clone(field), *len, values, list.nulls().cloned())?)
        }
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let columns = array.as_struct().columns().iter().zip(fields);
            let columns = columns.map(|(column, field)| retyped(column, field.data_type()));
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            Arc::new(StructArray::try_new_with_length(fields.clone(), columns, array.nulls().cloned(), array.len())?)
        }
        (DataType::Map(..), DataType::Map(field, sorted)) => {
            let map = array.as_map();
            let entries: ArrayRef = Arc::new(map.entries().clone());
            let entries = retyped(&entries, field.data_type())?.as_struct().clone();
            let offsets = map.offsets().clone();
            Arc::new(MapArray::try_new(Arc::clone(field), offsets, entries, map.nulls().cloned(), *sorted)?)
        }
        (have, want) => {
            return Err(ArrowError::CastError(format!("{have} was decoded where the file has {want}")));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{StringArray, StringViewArray};

    #[test]
    fn copied_strings_have_the_buffers_of_a_builder() {
        let texts = (0..100).map(|row| "é".repeat(row % 9) + &"x".repeat(row % 2));
        let (views, buffers, _) = StringViewArray::from_iter_values(texts).into_parts();
        let all = StringViewArray::new(views, buffers, Some((0..100).map(|row| row % 7 != 3).collect()));
        let bytes = |array: &StringArray| {
            (array.offsets().to_vec(), array.values().to_vec(), array.nulls().map(|nulls| nulls.validity().to_vec()))
        };
        for (start, len) in (0..20).flat_map(|start| [0, 1, 5, 77].map(|len| (start, len))) {
            let slice = all.slice(start, len);
            let expected = StringArray::from_iter(&slice);
            let copy = retyped(&(Arc::new(slice) as ArrayRef), &DataType::Utf8).unwrap();
            assert_eq!(bytes(copy.as_string()), bytes(&expected));
        }
    }
}
