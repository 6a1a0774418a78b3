//! Orders the values of a sort key without [encoding](super::key_encoding) them, to rule out rows cheaply.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::ArrowNativeType;
use arrow_schema::DataType;
use std::cmp::Ordering;

/// Numbers whose ranks are equal, and of a smaller magnitude than this, are equal themselves.
const EXACT_RANKS_END: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Maps each value to a rank: a float that is non-decreasing in the sort order. Different values may share a rank.
pub(super) fn ranks(array: &ArrayRef, descending: bool) -> Vec<f64> {
    let sign = sign(descending);
    let of_texts = || map_texts(array, 0..array.len(), |text| sign * leading_bits(text) as f64);
    let Some(mut ranks) = number_ranks(array, sign).or_else(of_texts) else { return vec![0.0; array.len()] };
    if let Some(valid) = array.logical_nulls() {
        (!valid.inner()).set_indices().for_each(|row| ranks[row] = f64::INFINITY);
    }
    ranks
}

/// Compares `rows` with the only value of `bound`, in the sort order. `Less` also stands for an unknown order.
pub(super) fn compare_rows(array: &ArrayRef, rows: &[u32], bound: &ArrayRef, descending: bool) -> Vec<Ordering> {
    let rows = rows.iter().map(|row| *row as usize);
    let of_numbers = || {
        let (ranks, bound) = (number_ranks(array, sign(descending))?, number_ranks(bound, sign(descending))?[0]);
        let tie = if bound.abs() < EXACT_RANKS_END { Ordering::Equal } else { Ordering::Less };
        Some(Vec::from_iter(rows.clone().map(|row| (ranks[row] > bound).cmp(&(ranks[row] < bound)).then(tie))))
    };
    let of_texts = || {
        let bound = map_texts(bound, 0..1, |text| text)?[0];
        map_texts(array, rows.clone(), |text| if descending { bound.cmp(text) } else { text.cmp(bound) })
    };
    let (orders, null_order) = match bound.logical_null_count() {
        0 => (of_numbers().or_else(of_texts), Ordering::Greater),
        _ => (None, Ordering::Equal),
    };
    let mut orders = orders.unwrap_or_else(|| vec![Ordering::Less; rows.len()]);
    if let Some(valid) = array.logical_nulls() {
        for (order, row) in orders.iter_mut().zip(rows) {
            *order = if valid.is_null(row) { null_order } else { *order };
        }
    }
    orders
}

fn sign(descending: bool) -> f64 {
    if descending { -1.0 } else { 1.0 }
}

/// Returns the first 53 bits of a string, which a float holds exactly.
fn leading_bits(text: &[u8]) -> i64 {
    (quipu_kernel::text::head(text) >> (64 - f64::MANTISSA_DIGITS)).cast_signed()
}

/// Returns the ranks of numbers, times or booleans. Those of nulls are arbitrary.
fn number_ranks(array: &ArrayRef, sign: f64) -> Option<Vec<f64>> {
    use DataType as T;
    fn mapped<N: ArrowNativeType>(array: &ArrayRef, sign: f64, convert: impl Fn(N) -> f64) -> Vec<f64> {
        array.to_data().buffer::<N>(0)[..array.len()].iter().map(|value| sign * convert(*value)).collect()
    }
    let without_nan = |value: f64| if value < f64::INFINITY { value } else { f64::INFINITY };
    Some(match array.data_type() {
        T::Boolean => array.as_boolean().values().iter().map(|value| sign * f64::from(value)).collect(),
        T::Float64 => mapped(array, sign, without_nan),
        T::Float32 => mapped(array, sign, |value: f32| without_nan(value.into())),
        T::Int8 => mapped::<i8>(array, sign, f64::from),
        T::Int16 => mapped::<i16>(array, sign, f64::from),
        T::Int32 | T::Date32 | T::Time32(_) | T::Decimal32(..) => mapped::<i32>(array, sign, f64::from),
        T::Int64 | T::Date64 | T::Time64(_) | T::Timestamp(..) | T::Duration(_) | T::Decimal64(..) => {
            mapped(array, sign, |value: i64| value as f64)
        }
        T::UInt8 => mapped::<u8>(array, sign, f64::from),
        T::UInt16 => mapped::<u16>(array, sign, f64::from),
        T::UInt32 => mapped::<u32>(array, sign, f64::from),
        T::UInt64 => mapped(array, sign, |value: u64| value as f64),
        T::Decimal128(..) => {
            mapped(array, sign, |units: i128| units.clamp(i64::MIN.into(), i64::MAX.into()) as i64 as f64)
        }
        _ => return None,
    })
}

/// Maps the strings at `rows`, which may be dictionary-encoded. The string of a null is arbitrary.
fn map_texts<'a, T>(
    array: &'a ArrayRef,
    rows: impl Iterator<Item = usize>,
    map: impl Fn(&'a [u8]) -> T,
) -> Option<Vec<T>> {
    let (texts, indexes) = match array.as_any_dictionary_opt() {
        Some(coded) if !coded.values().data_type().is_string() => return None,
        Some(coded) if coded.values().is_empty() => return Some(rows.map(|_| map(&[])).collect()),
        Some(coded) => {
            let codes = coded.normalized_keys();
            (coded.values(), Vec::from_iter(rows.map(|row| codes[row])))
        }
        None => (array, rows.collect()),
    };
    Some(if let Some(texts) = texts.as_string_opt::<i32>() {
        indexes.iter().map(|index| map(texts.value(*index).as_bytes())).collect()
    } else if let Some(texts) = texts.as_string_opt::<i64>() {
        indexes.iter().map(|index| map(texts.value(*index).as_bytes())).collect()
    } else {
        let texts = texts.as_string_view_opt()?;
        indexes.iter().map(|index| map(texts.value(*index).as_bytes())).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::key_encoding::KeyEncoder;
    use arrow_array::{
        BooleanArray, Date32Array, Decimal128Array, DictionaryArray, Float64Array, Int8Array, Int64Array, NullArray,
        StringArray, StringViewArray, UInt32Array,
    };
    use std::sync::Arc;

    /// Returns arrays, each with whether [`compare_rows`] knows the order of all its values.
    fn arrays() -> Vec<(ArrayRef, bool)> {
        let floats = [f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, 0.0, 1.5];
        let texts = ["", "a", "a\0", "é", "a l", "a lo", "a loz", "a long ", "a long text 2", "a long text 1"];
        let texts = || [None].into_iter().chain(texts.map(Some));
        let ints = vec![Some(i64::MAX), Some(i64::MAX - 1), None, Some(i64::MIN), Some(1 << 53), Some((1 << 53) + 1)];
        let codes = || Int8Array::from(vec![Some(4), None, Some(0), Some(2), Some(4), Some(5)]);
        vec![
            (Arc::new(Float64Array::from_iter(floats.map(Some).into_iter().chain([None]))), false),
            (Arc::new(StringArray::from_iter(texts())), true),
            (Arc::new(StringViewArray::from_iter(texts())), true),
            (Arc::new(DictionaryArray::new(codes(), Arc::new(StringArray::from_iter(texts())))), true),
            (Arc::new(DictionaryArray::new(Int8Array::new_null(2), Arc::new(StringArray::new_null(0)))), true),
            (Arc::new(DictionaryArray::new(codes(), Arc::new(Int64Array::from(ints.clone())))), false),
            (Arc::new(Int64Array::from(ints)), false),
            (Arc::new(Int8Array::from(vec![Some(-128), None, Some(127), Some(0)])), true),
            (Arc::new(UInt32Array::from(vec![u32::MAX, 0, 7])), true),
            (Arc::new(Date32Array::from(vec![Some(9), Some(-3), None, Some(4)]).slice(1, 3)), true),
            (Arc::new(Decimal128Array::from(vec![Some(1 << 70), Some(1 << 71), Some(-1 << 70), None, Some(4)])), false),
            (Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])), true),
            (Arc::new(NullArray::new(2)), true),
        ]
    }

    #[test]
    fn ranks_and_comparisons_never_contradict_the_sort_order() {
        for ((array, is_known), descending) in arrays().iter().flat_map(|array| [(array, false), (array, true)]) {
            let encoder = KeyEncoder::new(vec![(array.data_type().clone(), descending)]).unwrap();
            let (keys, ranks) = (encoder.encode(std::slice::from_ref(array)).unwrap(), ranks(array, descending));
            for (a, b) in (0..array.len()).flat_map(|a| (0..array.len()).map(move |b| (a, b))) {
                let (order, bound) = (keys.row(a).cmp(&keys.row(b)), encoder.decode(keys.row(b).data()).unwrap());
                assert!(order.is_gt() || ranks[a] <= ranks[b], "{array:?}: rows {a} and {b}");
                let found = compare_rows(array, &[a as u32], &bound[0], descending)[0];
                assert!(found == order || (found.is_lt() && !is_known), "{array:?}: rows {a} and {b}");
            }
        }
    }
}
