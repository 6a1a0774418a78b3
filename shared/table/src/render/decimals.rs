//! Decimals of columnar tables as text.

use std::io::Write;

/// A decimal's digits with the point where its scale has it.
pub(super) fn write_decimal(out: &mut Vec<u8>, digits: &str, scale: i8) {
    let (sign, digits) = digits.strip_prefix('-').map_or(("", digits), |digits| ("-", digits));
    out.extend_from_slice(sign.as_bytes());
    let places = usize::from(scale.unsigned_abs());
    if scale <= 0 {
        out.extend_from_slice(digits.as_bytes());
        let zeros = if digits == "0" { 0 } else { places };
        out.extend(std::iter::repeat_n(b'0', zeros));
    } else if digits.len() > places {
        let (whole, fraction) = digits.split_at(digits.len() - places);
        let _ = write!(out, "{whole}.{fraction}");
    } else {
        let _ = write!(out, "0.{digits:0>places$}");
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
    fn decimals_keep_their_digits() {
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
