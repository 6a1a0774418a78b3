//! The byte encodings that states, keys and runs are built from.

use crate::radix::sort_words;
use serde::Serialize;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;

pub(super) const SIGN: u64 = 1 << 63;

/// Maps a float to bits that sort in the floats' order. -0 is below +0, and every NaN maps to one greatest value.
#[inline]
pub(super) fn ordered_bits(x: f64) -> u64 {
    let bits = if x.is_nan() { f64::NAN } else { x }.to_bits();
    bits ^ ((bits.cast_signed() >> 63).cast_unsigned() | SIGN)
}

#[inline]
pub(super) fn from_ordered_bits(bits: u64) -> f64 {
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
}

/// Appends `value` to `out` in the postcard encoding.
pub(super) fn put(out: &mut Vec<u8>, value: &impl Serialize) {
    // Writing to memory cannot fail.
    *out = postcard::to_extend(value, std::mem::take(out)).unwrap_or_default();
}

pub(super) fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    *bytes = rest;
    Some(value)
}

/// The bit of each byte of a varint which says that another byte follows.
const CONTINUED: u64 = 0x8080_8080_8080_8080;

/// Appends `count` as a varint. The bytes are the same as from [`put`], but are written eight at a time.
#[inline(always)]
pub(super) fn put_count(out: &mut Vec<u8>, count: u64) {
    if count < 0x80 { out.push(count as u8) } else { put_long_count(out, count) }
}

#[inline]
fn put_long_count(out: &mut Vec<u8>, count: u64) {
    let word = count & 0x0fff_ffff | (count << 4) & 0x0fff_ffff_0000_0000;
    let word = word & 0x0000_3fff_0000_3fff | (word << 2) & 0x3fff_0000_3fff_0000;
    let word = word & 0x007f_007f_007f_007f | (word << 1) & 0x7f00_7f00_7f00_7f00;
    let continued = (count | 1).ilog2() / 7;
    let low = word | CONTINUED & !u64::MAX.unbounded_shl(8 * continued);
    // The highest bit of `count` is both the continuation bit of the ninth byte, and the tenth byte.
    let high = count >> 56 | (count >> 63) << 8;
    let end = out.len() + continued as usize + 1;
    out.extend_from_slice(&(u128::from(high) << 64 | u128::from(low)).to_le_bytes());
    out.truncate(end);
}

#[inline(always)]
pub(super) fn take_count(bytes: &mut &[u8]) -> Option<u64> {
    let (count, len) = match *bytes {
        [only @ ..0x80, ..] => (u64::from(*only), 1),
        [low, high @ ..0x80, ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, 2),
        _ => Some(long_count(bytes)).filter(|(_, len)| *len > 0)?,
    };
    *bytes = bytes.get(len..)?;
    Some(count)
}

/// Returns the varint at the front of `bytes` and its length, which is 0 if the varint is invalid.
#[inline]
fn long_count(bytes: &[u8]) -> (u64, usize) {
    let word = match bytes.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => bytes.iter().rev().fold(CONTINUED, |word, byte| word << 8 | u64::from(*byte)),
    };
    let ends = !word & CONTINUED;
    let word = word & (ends ^ ends.wrapping_sub(1));
    let word = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let word = word & 0x0000_3fff_0000_3fff | (word & 0x3fff_0000_3fff_0000) >> 2;
    let low = word & 0x0fff_ffff | (word >> 32) << 28;
    if ends != 0 {
        return (low, ends.trailing_zeros() as usize / 8 + 1);
    }
    match bytes.get(8..) {
        Some([ninth @ ..0x80, ..]) => (low | u64::from(*ninth) << 56, 9),
        Some([ninth, tenth @ ..2, ..]) => (low | u64::from(ninth & 0x7f) << 56 | u64::from(*tenth) << 63, 10),
        _ => (0, 0),
    }
}

/// Appends `int` as a zigzag varint, as [`put`] does.
#[inline(always)]
pub(super) fn put_int(out: &mut Vec<u8>, int: i64) {
    put_count(out, ((int << 1) ^ (int >> 63)).cast_unsigned());
}

#[inline(always)]
pub(super) fn take_int(bytes: &mut &[u8]) -> Option<i64> {
    take_count(bytes).map(|zigzag| ((zigzag >> 1) ^ (zigzag & 1).wrapping_neg()).cast_signed())
}

/// Consumes a varint from the front of `bytes`, and adds it to `count`.
#[inline(always)]
pub(super) fn absorb_count(count: &mut u64, bytes: &mut &[u8]) -> Option<()> {
    *count = count.checked_add(take_count(bytes)?).filter(|sum| *sum < SIGN)?;
    Some(())
}

/// Appends a length-prefixed slice.
#[inline]
pub(super) fn put_slice(out: &mut Vec<u8>, slice: &[u8]) {
    put_count(out, slice.len() as u64);
    out.extend_from_slice(slice);
}

/// Returns the number of bytes that [`put_count`] appends.
#[inline(always)]
pub(super) fn count_bytes(count: u64) -> usize {
    if count < 0x80 { 1 } else { count.ilog2() as usize / 7 + 1 }
}

/// Returns the number of bytes that [`put_slice`] appends for a slice of `len` bytes.
#[inline(always)]
pub(super) fn slice_bytes(len: usize) -> usize {
    count_bytes(len as u64) + len
}

/// Overwrites the front of `out` with the bytes of [`put_slice`], and returns the rest of `out`.
#[inline(always)]
pub(super) fn fill_slice<'a>(mut out: &'a mut [u8], slice: &[u8]) -> &'a mut [u8] {
    let mut len = slice.len();
    while len >= 0x80 {
        out[0] = len as u8 | 0x80;
        (out, len) = (&mut out[1..], len >> 7);
    }
    out[0] = len as u8;
    let (own, rest) = out[1..].split_at_mut(slice.len());
    own.copy_from_slice(slice);
    rest
}

#[inline(always)]
pub(super) fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_count(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// A temporary copy of a state's words. Most groups of a job with many groups are small enough to need no allocation.
pub(super) type Words = SmallVec<[u64; 16]>;

/// Sorts `words`, and appends them to `out` after their total length in bytes.
pub(super) fn put_sorted(out: &mut Vec<u8>, words: &mut [u64]) {
    sort_words(words);
    put_count(out, size_of_val(words) as u64);
    let start = out.len();
    out.resize(start + size_of_val(words), 0);
    out[start..].as_chunks_mut().0.iter_mut().zip(words).for_each(|(bytes, word)| *bytes = word.to_le_bytes());
}

pub(super) fn take_words<'a>(bytes: &mut &'a [u8]) -> Option<impl ExactSizeIterator<Item = u64> + use<'a>> {
    let (words, rest) = take_slice(bytes)?.as_chunks::<8>();
    rest.is_empty().then(|| words.iter().map(|word| u64::from_le_bytes(*word)))
}

#[cfg(test)]
mod tests {
    use super::{put_count, take, take_count};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    proptest! {
        #[test]
        fn varints_match_postcard(count in any::<u64>(), after in any::<[u8; 8]>(), len in 0..18_usize) {
            for count in (0..64).map(|shift| count >> shift) {
                let mut bytes = Vec::new();
                put_count(&mut bytes, count);
                prop_assert_eq!(&bytes, &postcard::to_stdvec(&count).unwrap());
                prop_assert_eq!(bytes.len(), super::count_bytes(count));
                bytes.extend(after);
                bytes.truncate(len);
                let (mut ours, mut theirs) = (&bytes[..], &bytes[..]);
                prop_assert_eq!(take_count(&mut ours), take::<u64>(&mut theirs));
                prop_assert_eq!(ours, theirs);
            }
        }
    }
}
