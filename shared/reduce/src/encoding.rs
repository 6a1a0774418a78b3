//! The byte encodings that states, keys and runs are built from.

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) const SIGN: u64 = 1 << 63;

/// Maps a float to bits that sort in the floats' order. -0 is below +0, and every NaN maps to one greatest value.
#[inline]
pub(super) fn ordered_bits(x: f64) -> u64 {
    let bits = if x.is_nan() { f64::NAN } else { x }.to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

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

/// Appends `count` as a varint. The bytes are the same as from [`put`], but small numbers are written faster.
#[inline]
pub(super) fn put_count(out: &mut Vec<u8>, mut count: u64) {
    while count >= 0x80 {
        out.push(count as u8 | 0x80);
        count >>= 7;
    }
    out.push(count as u8);
}

#[inline]
pub(super) fn take_count(bytes: &mut &[u8]) -> Option<u64> {
    let (count, rest) = match *bytes {
        [only @ ..0x80, rest @ ..] => (u64::from(*only), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        _ => return take(bytes),
    };
    *bytes = rest;
    Some(count)
}

/// Consumes a varint from the front of `bytes`, and adds it to `count`.
#[inline]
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

#[inline]
pub(super) fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_count(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// Sorts `words`, and appends them to `out` after their total length in bytes.
pub(super) fn put_sorted(out: &mut Vec<u8>, mut words: Vec<u64>) {
    words.sort_unstable();
    put_count(out, size_of_val(&*words) as u64);
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

pub(super) fn take_words<'a>(bytes: &mut &'a [u8]) -> Option<impl Iterator<Item = u64> + use<'a>> {
    let (words, rest) = take_slice(bytes)?.as_chunks::<8>();
    rest.is_empty().then(|| words.iter().map(|word| u64::from_le_bytes(*word)))
}
