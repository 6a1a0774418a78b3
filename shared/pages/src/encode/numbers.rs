//! Encodes ints, floats, times and decimals.

use super::values::{EncodedValues, ValueEncoder, add_entry};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Int8Type, Int16Type};
use arrow_array::{Array, ArrowPrimitiveType};
use arrow_schema::DataType;
use bytemuck::Pod;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parquet::file::metadata::ColumnChunkMetaDataBuilder;
use parquet::file::statistics::{Statistics, ValueStatistics};
use std::borrow::Cow;
use std::hash::{BuildHasher, Hash};
use std::ops::Range;

/// A physical type of Parquet with a fixed width.
pub(super) trait StoredNumber: Pod + Send {
    /// An int that identifies a value, and has the order of the statistics.
    type Key: Copy + Hash + Ord + Send;

    fn key(self) -> Self::Key;

    fn is_nan(self) -> bool {
        false
    }

    /// Converts a narrower int, or the units of a decimal whose precision fits this type.
    fn from_int(int: i128) -> Self;

    /// Converts the value to the byte order of Parquet, or back.
    fn stored(self) -> Self;

    fn statistics(bounds: Option<[Self::Key; 2]>, nulls: u64, nans: u64) -> Statistics;
}

fn value_statistics<K, T>(bounds: Option<[K; 2]>, nulls: u64, convert: fn(K) -> T) -> ValueStatistics<T> {
    let (min, max) = bounds.map(|[min, max]| (convert(min), convert(max))).unzip();
    ValueStatistics::new(min, max, None, Some(nulls), false)
}

macro_rules! stored_int {
    ($int:ty, $order:ident, $variant:ident, $bound:expr) => {
        impl StoredNumber for $int {
            type Key = Self;

            fn key(self) -> Self {
                self
            }

            fn from_int(int: i128) -> Self {
                int as Self
            }

            fn stored(self) -> Self {
                self.$order()
            }

            fn statistics(bounds: Option<[Self; 2]>, nulls: u64, _: u64) -> Statistics {
                Statistics::$variant(value_statistics(bounds, nulls, $bound).with_backwards_compatible_min_max(true))
            }
        }
    };
}

stored_int!(i32, to_le, Int32, |int| int);
stored_int!(i64, to_le, Int64, |int| int);
stored_int!(i128, to_be, FixedLenByteArray, |int| int.to_be_bytes().to_vec().into());

macro_rules! stored_float {
    ($float:ty, $key:ty, $variant:ident) => {
        impl StoredNumber for $float {
            type Key = $key;

            /// Maps the bits to an int in the IEEE 754 total order. The mapping is its own inverse.
            fn key(self) -> $key {
                let bits = self.to_bits().cast_signed();
                bits ^ ((bits >> (<$key>::BITS - 1)) & <$key>::MAX)
            }

            fn is_nan(self) -> bool {
                self.is_nan()
            }

            fn from_int(_: i128) -> Self {
                unreachable!("ints and decimals are not stored as floats")
            }

            fn stored(self) -> Self {
                Self::from_bits(self.to_bits().to_le())
            }

            fn statistics(bounds: Option<[$key; 2]>, nulls: u64, nans: u64) -> Statistics {
                let float = |key: $key| Self::from_bits(Self::from_bits(key.cast_unsigned()).key().cast_unsigned());
                Statistics::$variant(value_statistics(bounds, nulls, float).with_nan_count(bounds.map(|_| nans)))
            }
        }
    };
}

stored_float!(f32, i32, Float);
stored_float!(f64, i64, Double);

pub(super) struct NumberEncoder<T: StoredNumber> {
    hasher: RandomState,
    /// The least and the greatest value other than NaN.
    bounds: Option<[T::Key; 2]>,
    /// The bounds of the NaNs, which are written if the chunk has no other value.
    nan_bounds: Option<[T::Key; 2]>,
    nans: u64,
}

fn widen<K: Copy + Ord>(bounds: &mut Option<[K; 2]>, mut keys: impl Iterator<Item = K>) {
    let first = bounds.or_else(|| keys.next().map(|key| [key; 2]));
    *bounds = first.map(|first| keys.fold(first, |[min, max], key| [min.min(key), max.max(key)]));
}

impl<T: StoredNumber> NumberEncoder<T> {
    pub(super) fn boxed() -> Box<dyn ValueEncoder> {
        Box::new(Self { hasher: RandomState::default(), bounds: None, nan_bounds: None, nans: 0 })
    }

    fn push_values(&mut self, values: &[T], out: &mut EncodedValues) {
        let nans = values.iter().filter(|value| value.is_nan());
        if let count @ 1.. = nans.clone().count() {
            self.nans += count as u64;
            widen(&mut self.nan_bounds, nans.map(|nan| nan.key()));
        }
        let EncodedValues { dictionary, entries, is_plain, indexes, plain } = out;
        if *is_plain {
            self.widen_bounds(values);
            let start = plain.len();
            plain.resize(start + size_of_val(values), 0);
            for (bytes, value) in plain[start..].chunks_exact_mut(size_of::<T>()).zip(values) {
                bytes.copy_from_slice(bytemuck::bytes_of(&value.stored()));
            }
            return;
        }
        indexes.extend(values.iter().map(|value| {
            let key = value.key();
            let known = entries.find(self.hasher.hash_one(key), |index| Self::key_at(dictionary, *index) == key);
            known.copied().unwrap_or_else(|| self.insert(*value, entries, dictionary))
        }));
    }

    fn key_at(dictionary: &[u8], index: u16) -> T::Key {
        let start = usize::from(index) * size_of::<T>();
        bytemuck::pod_read_unaligned::<T>(&dictionary[start..start + size_of::<T>()]).stored().key()
    }

    #[inline(never)]
    fn insert(&mut self, value: T, entries: &mut HashTable<u16>, dictionary: &mut Vec<u8>) -> u16 {
        self.widen_bounds(&[value]);
        dictionary.extend_from_slice(bytemuck::bytes_of(&value.stored()));
        add_entry(entries, |index| self.hasher.hash_one(Self::key_at(dictionary, *index)))
    }

    #[inline(always)]
    fn widen_bounds(&mut self, values: &[T]) {
        widen(&mut self.bounds, values.iter().filter(|value| !value.is_nan()).map(|value| value.key()));
    }
}

impl<T: StoredNumber> ValueEncoder for NumberEncoder<T> {
    fn count_within(&self, _: &dyn Array, _: Range<usize>, bytes: usize) -> usize {
        // For byte arrays, the `parquet` crate includes the value that exceeds the limit.
        let is_byte_array = size_of::<T>() == size_of::<i128>();
        (bytes / size_of::<T>() + usize::from(is_byte_array)).max(1)
    }

    fn push(&mut self, array: &dyn Array, rows: Range<usize>, out: &mut EncodedValues) {
        fn converted<A: ArrowPrimitiveType<Native: Into<i128>>, T: StoredNumber>(
            array: &dyn Array,
            rows: Range<usize>,
        ) -> Cow<'static, [T]> {
            array.as_primitive::<A>().values()[rows].iter().map(|int| T::from_int((*int).into())).collect()
        }
        let data;
        let values: Cow<'_, [T]> = match array.data_type() {
            DataType::Int8 => converted::<Int8Type, T>(array, rows.clone()),
            DataType::Int16 => converted::<Int16Type, T>(array, rows.clone()),
            DataType::Decimal128(..) if size_of::<T>() < size_of::<i128>() => {
                converted::<Decimal128Type, T>(array, rows.clone())
            }
            _ => {
                data = array.to_data();
                Cow::Borrowed(&bytemuck::cast_slice(&data.buffers()[0][..rows.end * size_of::<T>()])[rows.start..])
            }
        };
        let values = &*values;
        match array.nulls().map(|all| all.inner().slice(rows.start, rows.len())) {
            Some(valid) => {
                let mut dense = Vec::with_capacity(rows.len());
                dense.extend(valid.set_indices().map(|row| values[row]));
                self.push_values(&dense, out);
            }
            None => self.push_values(values, out),
        }
    }

    fn add_statistics(&self, chunk: ColumnChunkMetaDataBuilder, nulls: u64) -> ColumnChunkMetaDataBuilder {
        chunk.set_statistics(T::statistics(self.bounds.or(self.nan_bounds), nulls, self.nans))
    }
}
