//! Compresses [flat](super::is_flat) columns for a sort's memory and temporary file, at about the cost of copying them.
//!
//! Integers keep only the bytes of their distance from the smallest one. Floats with few decimal places are scaled to
//! integers. Strings are their lengths, followed by their bytes as an LZ4 block. Other values are copied.

use arrow_array::cast::AsArray;
use arrow_array::types::{BinaryType, ByteArrayType, LargeBinaryType, LargeUtf8Type, Utf8Type};
use arrow_array::{Array, ArrayRef, BooleanArray, GenericByteArray, make_array, new_empty_array};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow_schema::DataType;
use multiversion::multiversion;
use std::io;
use std::sync::Arc;

const WORD_BYTES: usize = size_of::<u64>();
/// The factors that may turn a column of floats into integers.
const DECIMAL_SCALES: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];
/// Adding this to a float of small magnitude rounds it to an integer, which is then in the low bits of the sum.
const ROUNDER: f64 = (3_u64 << 51) as f64;

/// Appends a column to `out`.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn pack(column: &dyn Array, out: &mut Vec<u8>) {
    let (data, rows) = (column.to_data(), column.len());
    out.push(data.nulls().is_some().into());
    if let Some(nulls) = data.nulls() {
        pack_bits(nulls.inner(), out);
    }
    match column.data_type() {
        DataType::Boolean => pack_bits(column.as_boolean().values(), out),
        DataType::Utf8 => pack_strings(column.as_bytes::<Utf8Type>(), out),
        DataType::LargeUtf8 => pack_strings(column.as_bytes::<LargeUtf8Type>(), out),
        DataType::Binary => pack_strings(column.as_bytes::<BinaryType>(), out),
        DataType::LargeBinary => pack_strings(column.as_bytes::<LargeBinaryType>(), out),
        DataType::Float64 => pack_floats(&data.buffer(0)[..rows], out),
        ty => {
            let width = ty.primitive_width().expect("the column is flat");
            let values = &data.buffers()[0][data.offset() * width..][..rows * width];
            match width {
                4 => pack_integers(values.as_chunks().0.iter().map(|value| i32::from_ne_bytes(*value).into()), out),
                8 => pack_integers(values.as_chunks().0.iter().map(|value| i64::from_ne_bytes(*value)), out),
                _ => out.extend_from_slice(values),
            }
        }
    }
}

fn pack_bits(bits: &BooleanBuffer, out: &mut Vec<u8>) {
    out.extend_from_slice(&bits.sliced()[..bits.len().div_ceil(8)]);
}

#[inline(always)]
fn pack_integers(values: impl ExactSizeIterator<Item = i64> + Clone, out: &mut Vec<u8>) {
    let (min, max) = values.clone().fold((i64::MAX, i64::MIN), |(min, max), value| (min.min(value), max.max(value)));
    let width = WORD_BYTES - max.abs_diff(min).leading_zeros() as usize / 8;
    out.extend_from_slice(&min.to_le_bytes());
    out.push(width as u8);
    // Each value is written as a whole word, whose unused bytes the next one overwrites.
    let start = out.len();
    out.resize(start + values.len() * width + WORD_BYTES, 0);
    let packed = &mut out[start..];
    for (row, value) in values.enumerate() {
        packed[row * width..][..WORD_BYTES].copy_from_slice(&value.wrapping_sub(min).to_le_bytes());
    }
}

fn unscaled(integer: i64, scale: f64) -> f64 {
    (f64::from_bits(integer.cast_unsigned()) - ROUNDER) / scale
}

#[inline(always)]
fn pack_floats(values: &[f64], out: &mut Vec<u8>) {
    let scaled = |value: f64, scale: f64| (value * scale + ROUNDER).to_bits().cast_signed();
    // A NaN is never scaled, because arithmetic need not preserve its bits.
    let is_exact = |value: f64, scale| {
        let restored = unscaled(scaled(value, scale), scale);
        (restored == value) & (restored.to_bits() == value.to_bits())
    };
    // Within a chunk there is no branch, so that the divisions are vectorised.
    let are_exact = |chunk: &[f64], scale| chunk.iter().fold(true, |all, value| all & is_exact(*value, scale));
    let places = DECIMAL_SCALES.iter().position(|scale| values.chunks(64).all(|chunk| are_exact(chunk, *scale)));
    out.push(places.unwrap_or(DECIMAL_SCALES.len()) as u8);
    match places {
        Some(places) => pack_integers(values.iter().map(|value| scaled(*value, DECIMAL_SCALES[places])), out),
        None => pack_integers(values.iter().map(|value| value.to_bits().cast_signed()), out),
    }
}

fn pack_strings<T: ByteArrayType>(column: &GenericByteArray<T>, out: &mut Vec<u8>) {
    let offsets = column.value_offsets();
    pack_integers(offsets.windows(2).map(|ends| (ends[1].as_usize() - ends[0].as_usize()) as i64), out);
    let block = lz4_flex::block::compress(&column.values()[offsets[0].as_usize()..offsets[column.len()].as_usize()]);
    out.extend_from_slice(&(block.len() as u64).to_le_bytes());
    out.extend_from_slice(&block);
}

/// The remaining bytes of columns that [`pack`] wrote, each with `rows` rows.
pub(super) struct PackedColumns<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) rows: usize,
}

impl<'a> PackedColumns<'a> {
    /// Reads the next column, which has the type `ty`.
    pub(super) fn unpack(&mut self, ty: &DataType) -> io::Result<ArrayRef> {
        let nulls = (self.byte()? > 0).then(|| self.bits().map(NullBuffer::new)).transpose()?;
        let values = match ty {
            DataType::Boolean => return Ok(Arc::new(BooleanArray::new(self.bits()?, nulls))),
            DataType::Utf8 => return self.strings::<Utf8Type>(nulls),
            DataType::LargeUtf8 => return self.strings::<LargeUtf8Type>(nulls),
            DataType::Binary => return self.strings::<BinaryType>(nulls),
            DataType::LargeBinary => return self.strings::<LargeBinaryType>(nulls),
            DataType::Float64 => match DECIMAL_SCALES.get(self.byte()?) {
                Some(scale) => Vec::from_iter(self.integers()?.map(|integer| unscaled(integer, *scale))).into(),
                None => Vec::from_iter(self.integers()?).into(),
            },
            _ => match ty.primitive_width().expect("the column is flat") {
                4 => Vec::from_iter(self.integers()?.map(|integer| integer as i32)).into(),
                8 => Vec::from_iter(self.integers()?).into(),
                width => Buffer::from(self.take(self.rows * width)?),
            },
        };
        let data = new_empty_array(ty).to_data().into_builder().len(self.rows).buffers(vec![values]);
        data.nulls(nulls).build().map(make_array).map_err(io::Error::other)
    }

    fn take(&mut self, count: usize) -> io::Result<&'a [u8]> {
        self.bytes.split_off(..count).ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    fn byte(&mut self) -> io::Result<usize> {
        Ok(self.take(1)?[0].into())
    }

    fn word(&mut self) -> io::Result<u64> {
        self.take(WORD_BYTES).map(first_word)
    }

    fn bits(&mut self) -> io::Result<BooleanBuffer> {
        Ok(BooleanBuffer::new(self.take(self.rows.div_ceil(8))?.into(), 0, self.rows))
    }

    fn integers(&mut self) -> io::Result<impl Iterator<Item = i64> + use<'a>> {
        let (min, width) = (self.word()?, self.byte()?);
        let mask = !u64::MAX.unbounded_shl(8 * width as u32);
        let packed = self.take(self.rows * width + WORD_BYTES)?;
        Ok((0..self.rows).map(move |row| (first_word(&packed[row * width..]) & mask).wrapping_add(min).cast_signed()))
    }

    fn strings<T: ByteArrayType>(&mut self, nulls: Option<NullBuffer>) -> io::Result<ArrayRef> {
        let offsets = OffsetBuffer::<T::Offset>::from_lengths(self.integers()?.map(|length| length as usize));
        let block_bytes = self.word()? as usize;
        let values = lz4_flex::block::decompress(self.take(block_bytes)?, offsets[self.rows].as_usize());
        let column = GenericByteArray::<T>::try_new(offsets, values.map_err(io::Error::other)?.into(), nulls);
        Ok(Arc::new(column.map_err(io::Error::other)?))
    }
}

#[inline]
fn first_word(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("a word is left"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::IntervalDayTime;
    use arrow_array::{
        BinaryArray, Decimal128Array, Float32Array, Float64Array, Int8Array, Int32Array, Int64Array,
        IntervalDayTimeArray, LargeBinaryArray, LargeStringArray, StringArray, TimestampSecondArray, UInt64Array,
    };

    /// Asserts that a column is restored bit for bit, and returns its packed size.
    fn packed_bytes(column: &dyn Array) -> usize {
        let mut bytes = Vec::new();
        pack(column, &mut bytes);
        let mut packed = PackedColumns { bytes: &bytes, rows: column.len() };
        assert_eq!(packed.unpack(column.data_type()).unwrap().to_data(), column.to_data());
        assert!(packed.bytes.is_empty());
        let mut cut = PackedColumns { bytes: &bytes[..bytes.len() - 1], rows: column.len() };
        assert!(cut.unpack(column.data_type()).is_err());
        bytes.len()
    }

    #[test]
    fn every_slice_of_every_flat_type_is_restored() {
        let numbers = [0, 1, 255, 256, -1, 1 << 24, 7, 7, -(1 << 40), 1 << 55, i64::MAX, i64::MIN, 3];
        let rows = || numbers.iter().enumerate().map(|(row, n)| (row != 2 && row != 12).then_some(*n));
        let texts = || rows().map(|n| n.map(|n| "é".repeat(n as usize % 300)));
        let floats = [1.0, 2.5, 0.07, -12.345_678, 0.1 + 0.2, 1e15, 1e300, 5e-324, 0.0, -0.0, 1.0, f64::INFINITY, 3.0];
        let nans = [1.0, f64::NAN, 1.0, -f64::NAN, 1.0, f64::from_bits(0x7ff0_0000_0000_0001)];
        let intervals = rows().map(|n| n.map(|n| IntervalDayTime::new(n as i32, (n >> 32) as i32)));
        let columns: [&dyn Array; 15] = [
            &BooleanArray::from_iter(rows().map(|n| n.map(|n| n % 2 == 0))),
            &Int8Array::from_iter(rows().map(|n| n.map(|n| n as i8))),
            &Int32Array::from(vec![0, i32::MAX, i32::MIN, -1, 300]),
            &Int64Array::from_iter(rows()),
            &UInt64Array::from_iter(rows().map(|n| n.map(i64::cast_unsigned))),
            &Float32Array::from_iter_values(floats.map(|x| x as f32)),
            &Float64Array::from_iter_values(floats),
            &Float64Array::from_iter_values(nans),
            &Decimal128Array::from_iter(rows().map(|n| n.map(i128::from))).with_precision_and_scale(30, 4).unwrap(),
            &TimestampSecondArray::from_iter(rows()).with_timezone("UTC"),
            &IntervalDayTimeArray::from_iter(intervals),
            &StringArray::from_iter(texts()),
            &LargeStringArray::from_iter(texts()),
            &BinaryArray::from_iter(texts()),
            &LargeBinaryArray::from_iter(texts()),
        ];
        for column in columns {
            for start in 0..column.len() {
                (1..=column.len() - start).for_each(|rows| _ = packed_bytes(&column.slice(start, rows)));
            }
        }
    }

    #[test]
    fn close_integers_short_decimals_and_repeated_text_take_few_bytes() {
        let rows = || (0..1000).map(|row| row * 7919 % 1009);
        assert!(packed_bytes(&Int64Array::from_iter_values(rows().map(|n| n - (1 << 50)))) < 2100);
        assert!(packed_bytes(&Float64Array::from_iter_values(rows().map(|n| (n - 500) as f64 / 100.0))) < 2100);
        assert!(packed_bytes(&StringArray::from_iter_values(rows().map(|n| format!("category {}", n % 3)))) < 2100);
    }
}
