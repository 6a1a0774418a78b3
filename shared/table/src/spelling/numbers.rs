//! Numbers with thousands separators or a decimal comma.

use crate::cell::trim;
use quipu_spec::job::NumberFormat;

/// Maximum length in bytes of a number with separators. For comparison, a decimal has at most 38 digits.
const SPELLED_BYTES_MAX: usize = 96;
/// The thousands separators that every number format accepts: space, no-break space, narrow no-break space, thin space,
/// and apostrophes.
const COMMON_SEPARATORS: [&str; 6] = [" ", "\u{a0}", "\u{202f}", "\u{2009}", "'", "\u{2019}"];
const MINUS_SIGN: &[u8] = "\u{2212}".as_bytes();

/// Rewrites the cell with a decimal point and without thousands separators, and calls `parse` on the result. Returns
/// `None` if the cell's separators do not match `format`.
pub(crate) fn with_plain_digits<T>(
    format: NumberFormat,
    cell: &[u8],
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Option<T> {
    let cell = trim(cell);
    if cell.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+')) {
        return parse(cell);
    }
    let mut buffer = [0; SPELLED_BYTES_MAX];
    match write_plain(format, cell, &mut buffer) {
        Some(len) => parse(&buffer[..len]),
        None if format.decimal == b'.' => parse(cell),
        None => None,
    }
}

fn leading_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

/// Writes the number in `cell` to `buffer` with a decimal point and without thousands separators. Returns the length
/// written.
fn write_plain(format: NumberFormat, cell: &[u8], buffer: &mut [u8]) -> Option<usize> {
    let mut len = 0;
    let mut push = |bytes: &[u8]| {
        buffer.get_mut(len..len + bytes.len())?.copy_from_slice(bytes);
        len += bytes.len();
        Some(())
    };
    let (sign, unsigned) = match cell {
        [b'-' | b'+', ..] => cell.split_at(1),
        _ => cell.strip_prefix(MINUS_SIGN).map_or((&b""[..], cell), |rest| (&b"-"[..], rest)),
    };
    let (first, mut rest) = leading_digits(unsigned);
    first.first()?;
    push(sign)?;
    push(first)?;
    let thousands = [format.thousands];
    let mut separators = std::iter::once(&thousands[..]).chain(COMMON_SEPARATORS.map(str::as_bytes));
    let is_grouped = rest.first().is_some_and(|byte| *byte != format.decimal);
    if is_grouped && let Some(separator) = separators.find(|separator| rest.starts_with(separator)) {
        if first.len() > 3 || first[0] == b'0' {
            return None;
        }
        while let Some(after) = rest.strip_prefix(separator) {
            let group;
            (group, rest) = leading_digits(after);
            // In Indian digit grouping, all groups but the last have two digits: 12,34,567.
            let is_indian = group.len() == 2 && first.len() < 3 && separator == b"," && rest.starts_with(b",");
            if group.len() != 3 && !is_indian {
                return None;
            }
            push(group)?;
        }
    }
    let may_have_exponent = first.len() + rest.len() == unsigned.len();
    if let Some(after) = rest.strip_prefix(&[format.decimal]) {
        let fraction;
        (fraction, rest) = leading_digits(after);
        fraction.first()?;
        push(b".")?;
        push(fraction)?;
    }
    if !(rest.is_empty() || (may_have_exponent && matches!(rest, [b'e' | b'E', ..]))) {
        return None;
    }
    push(rest)?;
    Some(len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::parse_float;

    #[test]
    fn separators_in_a_number_must_fit_the_number_format() {
        for (cell, point, comma) in [
            ("12", Some(12.0), Some(12.0)),
            ("1.5", Some(1.5), None),
            (" -1,5 ", None, Some(-1.5)),
            ("1.200", Some(1.2), Some(1200.0)),
            ("1,200", Some(1200.0), Some(1.2)),
            ("0.200", Some(0.2), None),
            ("1234,567", None, Some(1234.567)),
            ("1,234,567.5", Some(1_234_567.5), None),
            ("1.234.567,5", None, Some(1_234_567.5)),
            ("12,34,567", Some(1_234_567.0), None),
            ("1\u{a0}234,5", None, Some(1234.5)),
            ("1'234.5", Some(1234.5), None),
            ("\u{2212}2,5e3", None, Some(-2500.0)),
            ("1.234e3", Some(1234.0), None),
            ("inf", Some(f64::INFINITY), Some(f64::INFINITY)),
            (".5", Some(0.5), None),
            ("1,", None, None),
            ("1,2,3", None, None),
            ("10.1.2", None, None),
            ("1 234.567,5", None, None),
        ] {
            let read = |format| with_plain_digits(format, cell.as_bytes(), parse_float);
            assert_eq!((read(NumberFormat::POINT), read(NumberFormat::COMMA)), (point, comma), "{cell}");
        }
    }
}
