//! Formats the decimals of columnar tables as text.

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
    use super::write_decimal;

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
