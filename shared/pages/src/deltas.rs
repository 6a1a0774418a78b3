//! Rewrites pages of 32-bit integers in `DELTA_BINARY_PACKED` that the `parquet` crate cannot decode.
//!
//! The format asks writers to wrap their arithmetic. DuckDB computes in 64 bits, which gives first values and minimum
//! deltas outside the range of `i32`, and widths of 33 bits; the low 32 bits of these numbers equal the results of
//! wrapping arithmetic. The `parquet` crate also fails to skip values in a valid miniblock of width 0 if the sum of the
//! miniblock's deltas overflows.

use crate::PAGE_BYTES_MAX;
use crate::levels::Bits;

/// Re-encodes delta-encoded `values` so that the `parquet` crate can decode them. Returns `None` if they need no
/// change, or are damaged.
pub(crate) fn wrapped_deltas(values: &[u8]) -> Option<Vec<u8>> {
    // First scan only the block headers, which is enough to show that most pages need no rewriting.
    walk(values, None).filter(|is_decodable| !is_decodable)?;
    let mut out = Vec::with_capacity(values.len());
    walk(values, Some(&mut out)).map(|_| out)
}

/// Returns whether the `parquet` crate can decode `bytes`. If `out` is given, also appends a re-encoding that the crate
/// can decode.
fn walk(bytes: &[u8], mut out: Option<&mut Vec<u8>>) -> Option<bool> {
    let mut input = Bits { bytes, at: 0 };
    let (block, minis, count, first) = (input.varint()?, input.varint()?, input.varint()?, input.zigzag()?);
    let per_mini = block.checked_div(minis).filter(|values| *values > 0 && values.is_multiple_of(32))?;
    let per_mini = u64::from(u32::try_from(per_mini).ok()?);
    let mut is_decodable = i32::try_from(first).is_ok();
    if let Some(out) = &mut out {
        [block, minis, count, zigzag(first as i32)].into_iter().for_each(|number| write_varint(out, number));
    }
    let mut left = count.saturating_sub(1);
    while left > 0 {
        let least = input.zigzag()?;
        let widths = bytes.get(usize::try_from(input.at / 8).ok()?..)?.get(..usize::try_from(minis).ok()?)?;
        input.at += 8 * minis;
        let overflows = i32::try_from(i64::from(least as i32) * per_mini.cast_signed()).is_err();
        let fitting = |width: &u8| (*width).clamp(overflows.into(), 32);
        is_decodable &= i32::try_from(least).is_ok();
        if let Some(out) = &mut out {
            write_varint(out, zigzag(least as i32));
            out.extend(widths.iter().map(fitting));
        }
        // Ignore the miniblocks after the last value: their declared widths are arbitrary, and they contain no bytes.
        for width in widths.iter().take(left.div_ceil(per_mini) as usize) {
            if *width > 64 {
                return None;
            }
            is_decodable &= fitting(width) == *width;
            let end = input.at.checked_add(per_mini * u64::from(*width))?;
            if let Some(out) = &mut out {
                let out_end = out.len() as u64 + per_mini * u64::from(fitting(width)) / 8;
                if out_end > PAGE_BYTES_MAX {
                    return None;
                }
                repack(&mut input, per_mini.min(left), [*width, fitting(width)].map(u32::from), out)?;
                out.resize(out_end as usize, 0);
            }
            input.at = end;
            left = left.saturating_sub(per_mini);
        }
    }
    Some(is_decodable)
}

/// Reads `count` values of `from` bits each, and appends them to `out`, bit-packed at `to` bits each.
fn repack(input: &mut Bits<'_>, count: u64, [from, to]: [u32; 2], out: &mut Vec<u8>) -> Option<()> {
    let (mut pending, mut bits) = (0_u64, 0);
    for _ in 0..if from == 0 { 0 } else { count } {
        pending |= u64::from(input.take(from)? as u32) << bits;
        bits += to;
        while bits >= 8 {
            out.push(pending as u8);
            (pending, bits) = (pending >> 8, bits - 8);
        }
    }
    out.extend((bits > 0).then_some(pending as u8));
    Some(())
}

fn zigzag(value: i32) -> u64 {
    ((value << 1) ^ (value >> 31)).cast_unsigned().into()
}

pub(super) fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::wrapped_deltas;

    /// Three values in blocks of 128 with four miniblocks; the first value is 0.
    const HEAD: [u8; 5] = [0x80, 1, 4, 3, 0];

    #[test]
    fn decodable_delta_page_is_not_rewritten() {
        assert_eq!(wrapped_deltas(&[&HEAD[..], &[2, 1, 99, 99, 99, 1, 0, 0, 0]].concat()), None);
    }

    #[test]
    fn deltas_wider_than_32_bits_keep_their_low_bits() {
        // The minimum delta is -(2^32 - 1), and two values of 33 bits follow: 2^32 + 5 and 1.
        let wide = [&HEAD[..], &[0xfd, 0xff, 0xff, 0xff, 0x1f, 33, 0, 0, 0], &[5, 0, 0, 0, 3, 0, 0, 0, 0]].concat();
        let wrapped = [&HEAD[..], &[2, 32, 0, 0, 0], &[5, 0, 0, 0, 1, 0, 0, 0], &[0; 120]].concat();
        assert_eq!(wrapped_deltas(&wide), Some(wrapped));
        for len in 0..wide.len() {
            assert_eq!(wrapped_deltas(&wide[..len]), None, "{len} bytes");
        }
    }
}
