//! Formats the decimals of columnar tables as text.

/// Writes `units / 10^scale` with `scale` decimal places. `scale` must be at most 18. A scale of 0 writes an integer.
#[inline(always)]
pub(super) fn write_units(out: &mut Vec<u8>, units: i64, scale: u8) {
    let (mut rest, places) = (units.unsigned_abs(), usize::from(scale));
    let digits = (rest.checked_ilog10().unwrap_or(0) as usize).max(places) + 1;
    let (start, sign, point) = (out.len(), usize::from(units < 0), usize::from(places > 0));
    // Append a fixed 24 bytes and then truncate, because a fixed-length copy compiles to plain stores instead of a
    // function call.
    out.extend_from_slice(&[b'-'; 24]);
    out.truncate(start + sign + digits + point);
    let (whole, fraction) = out[start + sign..].split_at_mut(digits - places);
    let mut fill = |part: &mut [u8]| {
        for digit in part.iter_mut().rev() {
            (*digit, rest) = (b'0' | (rest % 10) as u8, rest / 10);
        }
    };
    if let [dot, fraction @ ..] = fraction {
        *dot = b'.';
        fill(fraction);
    }
    fill(whole);
}

/// Writes a decimal, given its unscaled digits and its scale.
pub(super) fn write_decimal(out: &mut Vec<u8>, digits: &str, scale: i8) {
    let (sign, digits) = digits.strip_prefix('-').map_or(("", digits), |digits| ("-", digits));
    out.extend_from_slice(sign.as_bytes());
    let places = usize::from(scale.unsigned_abs());
    if scale <= 0 {
        out.extend_from_slice(digits.as_bytes());
        let zeros = if digits == "0" { 0 } else { places };
        out.extend(std::iter::repeat_n(b'0', zeros));
    } else {
        let (whole, fraction) = digits.as_bytes().split_at(digits.len().saturating_sub(places));
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        out.push(b'.');
        out.extend(std::iter::repeat_n(b'0', places - fraction.len()));
        out.extend_from_slice(fraction);
    }
}

#[cfg(test)]
mod tests {
    use super::{write_decimal, write_units};

    proptest::proptest! {
        #[test]
        fn scaled_integer_is_formatted_like_the_equal_decimal(units: i64, shift in 0..64_u32, scale in 0..=18_u8) {
            for units in [units >> shift, i64::MIN] {
                let mut out = b"x".to_vec();
                write_units(&mut out, units, scale);
                let expected = quipu_spec::decimal::Decimal::new(units.into(), scale).unwrap();
                assert_eq!(String::from_utf8(out).unwrap(), format!("x{expected}"));
            }
        }
    }

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn decimals_are_written_with_all_digits_of_their_scale() {
        for (digits, scale, expected) in [
            ("12345", 2, "123.45"),
            ("5", 2, "0.05"),
            ("-5", 1, "-0.5"),
            ("0", 2, "0.00"),
            ("12", 0, "12"),
            ("12", -2, "1200"),
            ("0", -2, "0"),
        ] {
            assert_eq!(text(|out| write_decimal(out, digits, scale)), expected);
        }
    }
}
