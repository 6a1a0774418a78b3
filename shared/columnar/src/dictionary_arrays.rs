//! Finds and replaces the dictionaries in Arrow columns, including those within lists, maps and structs.

use arrow_array::cast::AsArray;
use arrow_array::{
    AnyDictionaryArray, Array, ArrayRef, BinaryViewArray, FixedSizeListArray, GenericListArray, MapArray,
    OffsetSizeTrait, RecordBatch, RecordBatchOptions, StringViewArray, StructArray,
};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Fields, Schema};
use std::sync::Arc;

/// Size of a string view, and of most wide numbers.
pub(super) const VIEW_BYTES: u64 = 16;

type Replace<'a> = dyn FnMut(&dyn AnyDictionaryArray) -> Result<ArrayRef, ArrowError> + 'a;

/// Converts a dictionary's strings or bytes to views, so that repeating a value copies no bytes.
pub(super) fn as_views(values: &ArrayRef) -> ArrayRef {
    match values.data_type() {
        DataType::Utf8 => Arc::new(StringViewArray::from(values.as_string::<i32>())),
        DataType::LargeUtf8 => Arc::new(StringViewArray::from(values.as_string::<i64>())),
        DataType::Binary => Arc::new(BinaryViewArray::from(values.as_binary::<i32>())),
        DataType::LargeBinary => Arc::new(BinaryViewArray::from(values.as_binary::<i64>())),
        _ => Arc::clone(values),
    }
}

fn any_child(ty: &DataType, test: fn(&DataType) -> bool) -> bool {
    use DataType as T;
    match ty {
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) | T::Map(item, _) => test(item.data_type()),
        T::ListView(item) | T::LargeListView(item) | T::RunEndEncoded(_, item) => test(item.data_type()),
        T::Struct(fields) => fields.iter().any(|field| test(field.data_type())),
        T::Union(fields, _) => fields.iter().any(|(_, field)| test(field.data_type())),
        _ => false,
    }
}

fn has_dictionary(ty: &DataType) -> bool {
    matches!(ty, DataType::Dictionary(..)) || any_child(ty, has_dictionary)
}

/// Returns whether `ty` has a dictionary of nested values, or one that [`map_dictionaries`] does not reach.
pub(super) fn has_unsupported_dictionary(ty: &DataType) -> bool {
    use DataType as T;
    match ty {
        T::Dictionary(_, value) => value.is_nested() || has_dictionary(value),
        T::ListView(_) | T::LargeListView(_) | T::RunEndEncoded(..) | T::Union(..) => has_dictionary(ty),
        _ => any_child(ty, has_unsupported_dictionary),
    }
}

/// Replaces the dictionary fields of a column, in depth-first order. `replace` also gets the type of the entries.
pub(super) fn map_dictionary_fields(field: &FieldRef, replace: &mut dyn FnMut(&Field, &DataType) -> Field) -> FieldRef {
    let mut map = |child| map_dictionary_fields(child, replace);
    let ty = match field.data_type() {
        DataType::Dictionary(_, value) => return Arc::new(replace(field, value)),
        DataType::List(item) => DataType::List(map(item)),
        DataType::LargeList(item) => DataType::LargeList(map(item)),
        DataType::FixedSizeList(item, len) => DataType::FixedSizeList(map(item), *len),
        DataType::Map(entry, sorted) => DataType::Map(map(entry), *sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(map).collect()),
        _ => return Arc::clone(field),
    };
    Arc::new(Field::clone(field).with_data_type(ty))
}

/// Replaces each dictionary array of `batch` by an array of the same length, in depth-first order. Within a sliced
/// list, `replace` gets only the elements of the slice. The columns become nullable, because an entry may be null.
pub(super) fn map_dictionaries(batch: RecordBatch, replace: &mut Replace<'_>) -> Result<RecordBatch, ArrowError> {
    if !batch.columns().iter().any(|column| has_dictionary(column.data_type())) {
        return Ok(batch);
    }
    let columns = map_arrays(batch.columns(), replace)?;
    let fields = batch.schema_ref().fields().iter().zip(&columns);
    let fields: Fields = fields.map(|(field, own)| Field::new(field.name(), own.data_type().clone(), true)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
}

fn map_arrays(arrays: &[ArrayRef], replace: &mut Replace<'_>) -> Result<Vec<ArrayRef>, ArrowError> {
    arrays.iter().map(|array| map_array(array, replace)).collect()
}

fn map_array(array: &ArrayRef, replace: &mut Replace<'_>) -> Result<ArrayRef, ArrowError> {
    let nulls = array.nulls().cloned();
    Ok(match array.data_type() {
        ty if !has_dictionary(ty) => Arc::clone(array),
        DataType::Dictionary(..) => replace(array.as_any_dictionary())?,
        DataType::List(item) => map_list(array.as_list::<i32>(), item, replace)?,
        DataType::LargeList(item) => map_list(array.as_list::<i64>(), item, replace)?,
        DataType::FixedSizeList(item, len) => {
            let values = map_array(array.as_fixed_size_list().values(), replace)?;
            Arc::new(FixedSizeListArray::try_new_with_length(typed(item, &values), *len, values, nulls, array.len())?)
        }
        DataType::Map(entry, sorted) => {
            let (offsets, entries) = map_elements(array.as_map().offsets(), array.as_map().entries(), replace)?;
            Arc::new(MapArray::try_new(typed(entry, &entries), offsets, entries.as_struct().clone(), nulls, *sorted)?)
        }
        DataType::Struct(fields) => {
            let columns = map_arrays(array.as_struct().columns(), replace)?;
            let fields = fields.iter().zip(&columns).map(|(field, column)| typed(field, column)).collect();
            Arc::new(StructArray::try_new(fields, columns, nulls)?)
        }
        _ => Arc::clone(array),
    })
}

fn map_list<O: OffsetSizeTrait>(
    list: &GenericListArray<O>,
    item: &Field,
    replace: &mut Replace<'_>,
) -> Result<ArrayRef, ArrowError> {
    let (offsets, values) = map_elements(list.offsets(), list.values(), replace)?;
    Ok(Arc::new(GenericListArray::try_new(typed(item, &values), offsets, values, list.nulls().cloned())?))
}

/// Maps the `elements` that `offsets` refer to, and returns them with offsets that start at 0.
fn map_elements<O: OffsetSizeTrait>(
    offsets: &OffsetBuffer<O>,
    elements: &dyn Array,
    replace: &mut Replace<'_>,
) -> Result<(OffsetBuffer<O>, ArrayRef), ArrowError> {
    let used = elements.slice(offsets[0].as_usize(), offsets.lengths().sum());
    Ok((OffsetBuffer::from_lengths(offsets.lengths()), map_array(&used, replace)?))
}

fn typed(field: &Field, array: &ArrayRef) -> FieldRef {
    let typed = Field::new(field.name(), array.data_type().clone(), field.is_nullable());
    Arc::new(typed.with_metadata(field.metadata().clone()))
}
