//! Encodes keys as bytes that sort like their values. -0 equals 0, NaN is the greatest float, and nulls come last.
//!
//! No key is a prefix of another, so padding a key with zeros changes neither its identity nor its order.

use crate::encoding::{from_ordered_bits, ordered_bits};
use crate::key_column::{KeyColumn, decimal_key, scaling};
use quipu_kernel::decimal::i256;
use quipu_spec::block::{Column, Texts};
use quipu_spec::decimal::{DIGITS_MAX, Decimal};
use quipu_spec::job::{ColumnType, Scalar};

/// The tag byte that precedes a non-null float or decimal in an encoded key.
const VALUE: u8 = 1;
/// The base of an int's tag byte. The tag is this value plus the int's length in bytes, with all bits inverted if the
/// int is negative.
const INT: u8 = 0x80;
const NULL: u8 = 0xff;
/// A word whose bytes are all 1.
const ONES: u128 = u128::MAX / 0xff;
/// The length of a key's prefix: the leading bytes that are compared as a single `u128`.
pub(super) const PREFIX_BYTES: usize = 16;

/// Returns the first [`PREFIX_BYTES`] bytes of a key as a big-endian number, padded with zeros. The key is the first
/// `len` bytes of `bytes`.
#[inline(always)]
pub(super) fn prefix(bytes: &[u8], len: usize) -> u128 {
    let word = bytes.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; PREFIX_BYTES];
        padded[..bytes.len()].copy_from_slice(bytes);
        padded
    });
    u128::from_be_bytes(word) & if len < PREFIX_BYTES { !(u128::MAX >> (8 * len)) } else { u128::MAX }
}

#[inline(always)]
pub(super) fn write_key(out: &mut Vec<u8>, key: &KeyColumn<'_>, row: usize) {
    match key.column {
        _ if key.nulls.is_some_and(|nulls| nulls.get(row) == Some(&true)) => out.push(NULL),
        Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => write_int(out, all[row]),
        Column::String(all) => write_text(out, &all[row]),
        column => write_scalar(out, &column.get(row)),
    }
}

fn write_scalar(out: &mut Vec<u8>, value: &Scalar) {
    match value {
        Scalar::Int(x) | Scalar::Date(x) | Scalar::Timestamp(x) => write_int(out, *x),
        Scalar::Float(x) => out.extend([VALUE].into_iter().chain(ordered_bits(x + 0.0).to_be_bytes())),
        Scalar::Boolean(x) => out.push((*x).into()),
        Scalar::String(text) => write_text(out, text),
        Scalar::Decimal(x) => out.extend([VALUE].into_iter().chain(decimal_key(*x))),
        _ => out.push(NULL),
    }
}

#[inline(always)]
fn write_int(out: &mut Vec<u8>, x: i64) {
    let (bits, len) = short_int(x);
    write_short(out, bits, len);
}

/// Appends the first `len` bytes of `bits`, in big-endian order.
#[inline(always)]
pub(super) fn write_short(out: &mut Vec<u8>, bits: u128, len: usize) {
    // Copy all 16 bytes and then truncate, because a fixed-length copy compiles without a call to `memcpy`.
    out.extend_from_slice(&bits.to_be_bytes());
    out.truncate(out.len() - (PREFIX_BYTES - len));
}

/// An encoded key packed into a `u128`, with its length in bytes. A length above [`PREFIX_BYTES`] means that the key
/// does not fit, and the `u128` is then meaningless.
pub(super) type ShortKey = (u128, usize);
const LONG: ShortKey = (0, PREFIX_BYTES + 1);

#[inline(always)]
fn short_int(x: i64) -> ShortKey {
    let sign = x >> 63;
    let unused = (x ^ sign).leading_zeros() / 8;
    let tag = (INT + 8 - unused as u8) ^ sign as u8;
    let used = x.cast_unsigned().unbounded_shl(8 * unused);
    (u128::from(tag) << 120 | u128::from(used) << 56, 9 - unused as usize)
}

/// Encodes a string as [`write_text`] does, but into a [`ShortKey`]. The string's bytes are loaded as two words, which
/// may overlap.
#[inline(always)]
fn short_text(text: &str) -> ShortKey {
    let (bytes, len) = (text.as_bytes(), text.len());
    let (first, last) = if len >= PREFIX_BYTES {
        return LONG;
    } else if let Some((first, last)) = bytes.first_chunk().zip(bytes.last_chunk()) {
        (u128::from(u64::from_be_bytes(*first)) << 64, u64::from_be_bytes(*last))
    } else if let Some((first, last)) = bytes.first_chunk().zip(bytes.last_chunk()) {
        (u128::from(u32::from_be_bytes(*first)) << 96, u32::from_be_bytes(*last).into())
    } else {
        (0, bytes.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)))
    };
    let unused = 8 * (PREFIX_BYTES - len) as u32;
    ((first | u128::from(last).unbounded_shl(unused)).wrapping_add(ONES.unbounded_shl(unused)), len + 1)
}

/// Appends the value of `column` in each of `rows` to the corresponding entry of `keys`. The encoding is the same as
/// [`write_key`]'s, but it is built with integer operations instead of byte-by-byte writes to memory.
pub(super) fn append_short(keys: &mut [ShortKey], column: &KeyColumn<'_>, rows: &[usize]) {
    #[inline(always)]
    fn append(keys: &mut [ShortKey], nulls: &[bool], rows: &[usize], encode: impl Fn(usize) -> ShortKey) {
        let value = |row: usize| if nulls.get(row) == Some(&true) { (u128::from(NULL) << 120, 1) } else { encode(row) };
        // No value is empty, so all keys are empty if the first one is.
        if let [(_, 0), ..] = keys {
            return keys.iter_mut().zip(rows).for_each(|(key, row)| *key = value(*row));
        }
        for ((bits, len), row) in keys.iter_mut().zip(rows) {
            let more = value(*row);
            *bits |= more.0.unbounded_shr(8 * *len as u32);
            *len += more.1;
        }
    }
    let nulls = column.nulls.unwrap_or_default();
    match column.column {
        Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => {
            append(keys, nulls, rows, |row| short_int(all[row]));
        }
        Column::String(Texts::Coded { dictionary, codes }) if 2 * dictionary.len() < rows.len() => {
            let encoded = Vec::from_iter(dictionary.iter().map(short_text));
            append(keys, nulls, rows, |row| encoded[codes[row] as usize]);
        }
        Column::String(all) => append(keys, nulls, rows, |row| short_text(&all[row])),
        Column::Boolean(all) => append(keys, nulls, rows, |row| (u128::from(all[row]) << 120, 1)),
        Column::Float(all) => {
            append(keys, nulls, rows, |row| {
                (u128::from(VALUE) << 120 | u128::from(ordered_bits(all[row] + 0.0)) << 56, 9)
            });
        }
        _ => keys.fill(LONG),
    }
}

/// Appends a string, terminated by a 0 byte. Each byte of the string is incremented so that it is never 0; that cannot
/// overflow, because UTF-8 has no byte above 0xf4.
#[inline(always)]
fn write_text(out: &mut Vec<u8>, text: &str) {
    if let (bits, len @ ..=PREFIX_BYTES) = short_text(text) {
        return write_short(out, bits, len);
    }
    write_shifted(out, text.as_bytes(), ONES);
    out.push(0);
}

/// Appends `bytes`, each incremented if `step` is [`ONES`], or decremented if it is the negation. No byte may wrap
/// around. The last word overlaps the one before it, which avoids a loop over the remaining bytes.
#[inline(always)]
fn write_shifted(out: &mut Vec<u8>, bytes: &[u8], step: u128) {
    let Some(last) = bytes.last_chunk() else {
        return out.extend(bytes.iter().map(|byte| byte.wrapping_add(step as u8)));
    };
    let shifted = |word: &[u8; 16]| u128::from_le_bytes(*word).wrapping_add(step).to_le_bytes();
    let end = out.len() + bytes.len();
    out.reserve(bytes.len());
    for word in bytes.as_chunks().0 {
        out.extend_from_slice(&shifted(word));
    }
    out.truncate(end - last.len());
    out.extend_from_slice(&shifted(last));
}

/// Decodes and consumes one value from the front of an encoded key. Returns `None` if the bytes are not a value of type
/// `ty`.
pub(super) fn read_key(key: &mut &[u8], ty: ColumnType) -> Option<Scalar> {
    if ty == ColumnType::String && *key.first()? != NULL {
        let mut text = Vec::new();
        take_text(key, &mut text)?;
        return String::from_utf8(text).ok().map(Scalar::String);
    }
    let tag = *key.split_off_first()?;
    Some(match ty {
        _ if tag == NULL => Scalar::Empty,
        ColumnType::Boolean => Scalar::Boolean(tag != 0),
        ColumnType::Float => Scalar::Float(from_ordered_bits(u64::from_be_bytes(key.split_off(..8)?.try_into().ok()?))),
        ColumnType::Decimal(places) => {
            let units = i256::from_be_bytes(key.split_off(..32)?.try_into().ok()?) ^ i256::MIN;
            let is_enough = |places: &u8| units.wrapping_rem(scaling(*places)) == i256::ZERO;
            let places = (places.unwrap_or(0)..=DIGITS_MAX).find(is_enough)?;
            Scalar::Decimal(Decimal::new(units.wrapping_div(scaling(places)).to_i128()?, places)?)
        }
        _ => {
            let int = read_int(tag, key)?;
            match ty {
                ColumnType::Date => Scalar::Date(int),
                ColumnType::Timestamp => Scalar::Timestamp(int),
                _ => Scalar::Int(int),
            }
        }
    })
}

#[inline(always)]
fn read_int(tag: u8, key: &mut &[u8]) -> Option<i64> {
    let (sign, len) = if tag < INT { (-1_i64, !tag - INT) } else { (0, tag - INT) };
    let bytes = key.split_off(..usize::from(len))?;
    Some(match bytes.first_chunk().zip(bytes.last_chunk()) {
        // The two words may overlap.
        Some((high, low)) if len <= 8 => {
            let [high, low] = [high, low].map(|word| i64::from(u32::from_be_bytes(*word)));
            (sign << 32 | high) << (8 * (len - 4)) | low
        }
        _ => bytes.iter().fold(sign, |int, byte| int << 8 | i64::from(*byte)),
    })
}

/// Decodes and consumes an int from the front of an encoded key. Returns `None`, and consumes nothing, if the value is
/// null or truncated.
#[inline(always)]
pub(super) fn take_int(key: &mut &[u8]) -> Option<i64> {
    let (tag, mut rest) = key.split_first().filter(|(tag, _)| **tag != NULL)?;
    read_int(*tag, &mut rest).inspect(|_| *key = rest)
}

/// Decodes and consumes a string from the front of an encoded key, and appends its bytes to `out`. Returns `None`, and
/// consumes nothing, if the value is null or truncated.
#[inline(always)]
pub(super) fn take_text(key: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let end = if *key.first()? == NULL { None } else { memchr::memchr(0, key) }?;
    write_shifted(out, &key.split_off(..=end)?[..end], ONES.wrapping_neg());
    Some(())
}
