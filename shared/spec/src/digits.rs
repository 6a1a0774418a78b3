//! Appends numbers to text, eight digits at a time.
//!
//! The digits are computed in a register and stored with a copy of fixed length. A formatter that fills a buffer of its
//! own, such as `itoa`, needs a second copy of variable length, which takes as long as the digits do.

const WORD_DIGITS: usize = 8;
const WORD_LIMIT: u64 = 100_000_000;
const ASCII_ZEROS: u64 = u64::from_le_bytes([b'0'; WORD_DIGITS]);

/// Returns the eight digits of a number below [`WORD_LIMIT`], one per byte, with the first in the lowest byte.
#[inline(always)]
fn digits_of(number: u64) -> u64 {
    // Each step divides all lanes of the word by a multiplication, and puts each remainder in the lane's upper half.
    let fours = (number / 10_000) | ((number % 10_000) << 32);
    let hundreds = (fours.wrapping_mul(10_486) >> 20) & 0x7f_0000_007f;
    let pairs = hundreds | (fours.wrapping_sub(hundreds.wrapping_mul(100)) << 16);
    let tens = (pairs.wrapping_mul(103) >> 10) & 0x000f_000f_000f_000f;
    tens | (pairs.wrapping_sub(tens.wrapping_mul(10)) << 8)
}

/// Appends the digits of a word, except for the last `omitted`.
#[inline(always)]
fn write_word(out: &mut Vec<u8>, digits: u64, omitted: usize) {
    let end = out.len().wrapping_add(WORD_DIGITS).wrapping_sub(omitted);
    out.extend_from_slice(&(digits | ASCII_ZEROS).to_le_bytes());
    out.truncate(end);
}

/// Appends a minus sign if `is_negative`, without a branch.
#[inline(always)]
fn write_sign(out: &mut Vec<u8>, is_negative: bool) {
    let end = out.len() + usize::from(is_negative);
    out.push(b'-');
    out.truncate(end);
}

/// Appends a number with leading zeros up to `width` digits. `width` must be at least 1.
#[inline(always)]
pub fn write_padded(out: &mut Vec<u8>, number: u64, width: usize) {
    if number >= WORD_LIMIT || width > WORD_DIGITS {
        return write_long(out, number, width);
    }
    let digits = digits_of(number);
    let zeros = (digits.trailing_zeros() as usize / 8).min(WORD_DIGITS - width);
    write_word(out, digits >> (8 * zeros), zeros);
}

fn write_long(out: &mut Vec<u8>, number: u64, width: usize) {
    write_padded(out, number / WORD_LIMIT, width.saturating_sub(WORD_DIGITS).max(1));
    write_word(out, digits_of(number % WORD_LIMIT), 0);
}

/// Appends an integer.
#[inline]
pub fn write_int(out: &mut Vec<u8>, value: i64) {
    write_sign(out, value < 0);
    write_padded(out, value.unsigned_abs(), 1);
}

/// Appends `units / 10^scale` with `scale` decimal places. `scale` must be at most 19.
#[inline]
pub fn write_units(out: &mut Vec<u8>, units: i64, scale: u8) {
    if scale == 0 {
        return write_int(out, units);
    }
    let (size, one) = (units.unsigned_abs(), crate::decimal::POWERS_OF_TEN[usize::from(scale)] as u64);
    write_sign(out, units < 0);
    write_padded(out, size / one, 1);
    out.push(b'.');
    write_padded(out, size % one, scale.into());
}

/// Appends the shortest digits of a float, as in `12.5` or `3.0`, if it has at most eight digits before the point and six
/// after it. Otherwise returns false, as it does for a size that is written with an exponent.
#[inline]
pub fn write_short_float(out: &mut Vec<u8>, value: f64) -> bool {
    const ONE: i64 = 1_000_000;
    let units = (value.abs() * ONE as f64 + 0.5) as i64;
    // The division rounds as a parser does. No two decimals of up to 15 digits are the same float, so none is shorter.
    if units as f64 / ONE as f64 != value.abs() || units >= ONE * WORD_LIMIT.cast_signed() || (1..10).contains(&units) {
        return false;
    }
    let (units, one) = (units.cast_unsigned(), ONE.cast_unsigned());
    write_sign(out, value.is_sign_negative());
    write_padded(out, units / one, 1);
    out.push(b'.');
    let places = digits_of(units % one * (WORD_LIMIT / one));
    write_word(out, places, (places | 1).leading_zeros() as usize / 8);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = b"x".to_vec();
        write(&mut out);
        String::from_utf8(out).unwrap().split_off(1)
    }

    #[test]
    fn every_half_of_a_word_has_the_right_digits() {
        for number in (0..10_000).map(|half| half * 10_000 + (9_999 - half)) {
            assert_eq!(text(|out| write_padded(out, number, 8)), format!("{number:08}"));
        }
    }

    #[test]
    fn only_short_floats_without_an_exponent_are_written() {
        for (value, expected) in [(0.0, "0.0"), (-0.0, "-0.0"), (1e-5, "0.00001"), (-99_999_999.5, "-99999999.5")] {
            assert_eq!(text(|out| assert!(write_short_float(out, value))), expected);
        }
        for value in [9e-6, 1e-7, 5e-324, 1e8, 0.1 + 0.2, 1e300, f64::INFINITY, f64::NAN] {
            assert_eq!(text(|out| assert!(!write_short_float(out, value))), "");
        }
    }

    proptest::proptest! {
        #[test]
        fn numbers_match_the_standard_formatter(bits: i64, shift in 0..64_u32, width in 1..=20_usize, scale in 1..=19_u8) {
            let power = 10_i64.pow(shift % 19);
            for value in [bits >> shift, power, power - 1, -power, i64::MIN] {
                let (size, one, places) = (value.unsigned_abs(), 10_u64.pow(scale.into()), usize::from(scale));
                assert_eq!(text(|out| write_int(out, value)), value.to_string());
                assert_eq!(text(|out| write_padded(out, size, width)), format!("{size:0width$}"));
                let expected = format!("{}{}.{:0places$}", if value < 0 { "-" } else { "" }, size / one, size % one);
                assert_eq!(text(|out| write_units(out, value, scale)), expected);
            }
        }
    }
}
