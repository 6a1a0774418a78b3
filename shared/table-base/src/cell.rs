//! The grammar of numbers and booleans in cells, for inference and for reading.
//!
//! - Spaces and tabs around a number or a boolean don't count; a cell of nothing else is empty.
//! - int: `0`, or digits without a leading zero, with an optional `-`, within i64. `-0` is a float, as i64 has no
//!   negative zero.
//! - float: what Rust's `f64` parser accepts (`1.5 .5 5. 1e3 +5 007 nan inf -infinity`, any case), unless the digits
//!   overflow to infinity. Inference is stricter: it treats `+5` and `007` as text, since telephone numbers and post
//!   codes look like that; `--types NAME=float` reads them as numbers.
//! - decimal: the syntax of a float with at most 38 digits, all of which are kept; it is never inferred.
//! - boolean: `true` or `false`, also as `True` and `TRUE`.
//! - date and timestamp: ISO 8601. Inference accepts only those that begin like `2024-02-29`, and that microseconds
//!   represent exactly.
//!
//! A column's [`Spelling`](quipu_spec::job::Spelling) adds other formats of numbers and dates.

use quipu_kernel::calendar::{parse_date, parse_timestamp};
use quipu_kernel::decimal::with_places;
use quipu_kernel::math::canonical;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::ColumnType;

/// Maximum length of a text that is parsed as a number. The exact decimal form of an f64 has fewer than 800 digits.
const NUMBER_BYTES_MAX: usize = 1024;
/// Any integer with at most this many digits fits in an i64.
const SAFE_DIGITS: usize = 18;

/// Maximum length of a number, including any decimal point, for which the digits cannot overflow a u64.
const WORD_DIGITS: usize = 19;
/// Integers up to this value are exact as floats.
pub const EXACT_INT_MAX: u64 = 1 << 53;
/// Powers of ten that are exact as floats, for up to [`WORD_DIGITS`] digits.
const POWERS_OF_TEN: [f64; WORD_DIGITS] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18];

/// The type that inference gives a single cell, judging by its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellKind {
    /// Empty, or only blanks.
    Empty,
    /// An i64.
    Int,
    /// An f64.
    Float,
    /// `true` or `false`, also with capitals.
    Boolean,
    /// Anything else.
    Text,
}

/// Returns the cell without surrounding spaces and tabs.
#[cfg_attr(not(debug_assertions), inline)]
pub fn trim(cell: &[u8]) -> &[u8] {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let Some(start) = cell.iter().position(|byte| !blank(byte)) else { return &[] };
    let end = cell.iter().rposition(|byte| !blank(byte)).map_or(start, |last| last + 1);
    &cell[start..end]
}

/// Parses the cell as an int.
#[cfg_attr(not(debug_assertions), inline)]
pub fn parse_int(cell: &[u8]) -> Option<i64> {
    plain_int(cell).or_else(|| any_int(cell))
}

/// Fast path for the common case of an int: a few digits without a sign. Returns `None` for any other cell.
#[cfg_attr(not(debug_assertions), inline)]
pub fn plain_int(cell: &[u8]) -> Option<i64> {
    if cell.len() > SAFE_DIGITS || cell.is_empty() || (cell.first() == Some(&b'0') && cell.len() > 1) {
        return None;
    }
    let mut value = 0_i64;
    for byte in cell {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.wrapping_mul(10).wrapping_add(i64::from(digit));
    }
    Some(value)
}

fn any_int(cell: &[u8]) -> Option<i64> {
    let cell = trim(cell);
    let (negative, digits) = match cell {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] if !negative => return Some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    if digits.len() <= SAFE_DIGITS {
        let mut value = 0_i64;
        for byte in digits {
            let digit = byte.wrapping_sub(b'0');
            if digit > 9 {
                return None;
            }
            value = value * 10 + i64::from(digit);
        }
        return Some(if negative { -value } else { value });
    }
    // An i64 has at most nineteen digits; the standard parser checks the exact range.
    if digits.len() > SAFE_DIGITS + 1 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Returns whether the cell is an integer that does not fit in an i64.
pub fn is_long_int(cell: &[u8]) -> bool {
    let cell = trim(cell);
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    digits.len() > SAFE_DIGITS
        && digits[0] != b'0'
        && digits.iter().all(u8::is_ascii_digit)
        && parse_int(cell).is_none()
}

/// Parses the cell as a float.
#[cfg_attr(not(debug_assertions), inline)]
pub fn parse_float(cell: &[u8]) -> Option<f64> {
    // A longer cell rarely has digits that a float holds exactly.
    const PLAIN_BYTES_MAX: usize = 16;
    if cell.len() <= PLAIN_BYTES_MAX { plain_float(cell).or_else(|| any_float(cell)) } else { any_float(cell) }
}

/// Parses the common case of a float: an optional `-`, and digits with an optional point. The digits as an integer and
/// the power of ten must both be exact floats, so that one division rounds correctly (Clinger's fast path). Returns
/// `None` for any other cell.
#[cfg_attr(not(debug_assertions), inline)]
pub fn plain_float(cell: &[u8]) -> Option<f64> {
    let (negative, text) = match cell {
        [b'-', text @ ..] => (true, text),
        text => (false, text),
    };
    if text.len() > WORD_DIGITS {
        return None;
    }
    let mut number = 0_u64;
    let mut rest = text;
    while let [byte, after @ ..] = rest {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        number = number.wrapping_mul(10).wrapping_add(u64::from(digit));
        rest = after;
    }
    let decimals = match rest {
        [] => &[],
        [b'.', decimals @ ..] => decimals,
        _ => return None,
    };
    for byte in decimals {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number.wrapping_mul(10).wrapping_add(u64::from(digit));
    }
    // The length comparison rejects an empty text and a lone `.`, neither of which has a digit.
    if number > EXACT_INT_MAX || text.len() == usize::from(!rest.is_empty()) {
        return None;
    }
    let value = number as f64 / POWERS_OF_TEN.get(decimals.len())?;
    Some(if negative { -value } else { value })
}

fn any_float(cell: &[u8]) -> Option<f64> {
    let cell = trim(cell);
    // Inference tries every cell, so words and dates are rejected early.
    let may_be_number = matches!(cell, [b'0'..=b'9' | b'-' | b'+' | b'.' | b'i' | b'I' | b'n' | b'N', ..]);
    if !may_be_number || matches!(cell, [_, _, _, b'0'..=b'9', b'-', ..]) || cell.len() > NUMBER_BYTES_MAX {
        return None;
    }
    let value: f64 = fast_float2::parse(cell).ok()?;
    if value.is_infinite() && cell.iter().any(u8::is_ascii_digit) {
        return None;
    }
    Some(canonical(value))
}

/// Parses the cell as a decimal, with the scale `places` if given.
#[cfg_attr(not(debug_assertions), inline)]
pub fn parse_decimal(cell: &[u8], places: Option<u8>) -> Option<Decimal> {
    let value = Decimal::parse(trim(cell))?;
    places.map_or(Some(value), |places| with_places(value, places))
}

/// Parses the cell as a boolean.
#[cfg_attr(not(debug_assertions), inline)]
pub fn parse_boolean(cell: &[u8]) -> Option<bool> {
    match trim(cell) {
        b"true" | b"True" | b"TRUE" => Some(true),
        b"false" | b"False" | b"FALSE" => Some(false),
        _ => None,
    }
}

/// Parses a cell of a boolean column, which may also be `1`, `0`, `yes` or `no`.
#[cfg_attr(not(debug_assertions), inline)]
pub fn parse_flag(cell: &[u8]) -> Option<bool> {
    parse_boolean(cell).or_else(|| match trim(cell) {
        b"1" | b"yes" | b"Yes" | b"YES" => Some(true),
        b"0" | b"no" | b"No" | b"NO" => Some(false),
        _ => None,
    })
}

/// Whether the cell is a common placeholder for a missing value.
pub fn is_null_word(cell: &[u8]) -> bool {
    let words = [
        "NA", "N/A", "#N/A", "NULL", "None", "\\N", "-", "?", ".", "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!",
        "#NULL!",
    ];
    words.iter().any(|word| trim(cell).eq_ignore_ascii_case(word.as_bytes()))
}

/// If the cell is a common placeholder for a missing value, such as `NA`, returns a hint about `--null` to append to a
/// parse error. Otherwise returns an empty string.
pub fn null_hint(cell: &[u8]) -> String {
    if !is_null_word(cell) {
        return String::new();
    }
    let quote = if trim(cell).iter().all(u8::is_ascii_alphabetic) { "" } else { "'" };
    format!("; --null {quote}{}{quote} reads it as missing", String::from_utf8_lossy(trim(cell)))
}

/// Returns the type that inference gives the cell.
pub fn classify(cell: &[u8]) -> CellKind {
    let cell = trim(cell);
    if cell.is_empty() {
        CellKind::Empty
    } else if parse_int(cell).is_some() {
        CellKind::Int
    } else if parse_boolean(cell).is_some() {
        CellKind::Boolean
    } else if !looks_like_code(cell) && parse_float(cell).is_some() {
        CellKind::Float
    } else {
        CellKind::Text
    }
}

/// Whether a text is a date, a timestamp without a UTC offset, or a timestamp with a UTC offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MomentKind {
    /// A date without a time.
    Date,
    /// A timestamp without an offset, which is read as UTC.
    Local,
    /// A timestamp with an offset.
    Absolute,
}

impl MomentKind {
    const DATE_BYTES: usize = "2024-02-29".len();
    const FRACTION_DIGITS_MAX: usize = 6;

    /// Returns the kind of an ISO 8601 date or timestamp. Returns `None` if inference does not accept the cell as
    /// either.
    pub fn from_cell(cell: &[u8]) -> Option<Self> {
        let cell = trim(cell);
        if let Some((_, has_offset)) = quipu_kernel::calendar::fixed::timestamp(cell) {
            return Some(if has_offset { Self::Absolute } else { Self::Local });
        }
        let (date, time) = cell.split_at_checked(Self::DATE_BYTES)?;
        parse_date(date)?;
        if time.is_empty() {
            return Some(Self::Date);
        }
        // The time must include minutes. Otherwise the cell may be an identifier that merely begins with a date.
        if time.get(3) != Some(&b':') {
            return None;
        }
        parse_timestamp(cell)?;
        (!Self::has_nanoseconds(cell)).then_some(if Self::has_offset(cell) { Self::Absolute } else { Self::Local })
    }

    /// Returns whether the text of an ISO 8601 timestamp is finer than a microsecond.
    pub fn has_nanoseconds(cell: &[u8]) -> bool {
        let fraction = trim(cell).iter().skip(Self::DATE_BYTES).skip_while(|byte| !b".,".contains(byte)).skip(1);
        fraction.take_while(|byte| byte.is_ascii_digit()).skip(Self::FRACTION_DIGITS_MAX).any(|digit| *digit != b'0')
    }

    /// Returns whether the text of a timestamp has a UTC offset.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn has_offset(cell: &[u8]) -> bool {
        trim(cell).iter().skip(Self::DATE_BYTES).any(|byte| b"Zz+-".contains(byte))
    }

    /// Returns the kind of a column that contains both `self` and `other` values, or `None` if they are incompatible.
    /// Timestamps with a UTC offset are incompatible with values without an offset, whose time zone would be unknown.
    pub fn with(self, other: Self) -> Option<Self> {
        match (self, other) {
            _ if self == other => Some(self),
            (Self::Date | Self::Local, Self::Date | Self::Local) => Some(Self::Local),
            _ => None,
        }
    }

    /// Returns the type of a column of this kind.
    pub fn column_type(self) -> ColumnType {
        if self == Self::Date { ColumnType::Date } else { ColumnType::Timestamp }
    }
}

/// Returns whether a numeric cell has a plus sign or a leading zero, as telephone numbers and post codes do: `+49`,
/// `007`, `-01.5`.
fn looks_like_code(cell: &[u8]) -> bool {
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    matches!(digits, [b'+', ..]) || matches!(digits, [b'0', next, ..] if next.is_ascii_digit())
}

/// Returns the type to suggest for a cell that cannot be parsed as `ty`: a wider numeric type that can parse the cell,
/// or else string.
pub fn type_that_reads(cell: &[u8], ty: ColumnType) -> ColumnType {
    match ty {
        ColumnType::Int if matches!(classify(cell), CellKind::Int | CellKind::Float) => ColumnType::Float,
        ColumnType::Decimal(Some(_)) if parse_decimal(cell, None).is_some() => ColumnType::Decimal(None),
        ColumnType::Decimal(_) if parse_float(cell).is_some() => ColumnType::Float,
        _ => ColumnType::String,
    }
}

#[cfg(test)]
mod tests {
    use super::{CellKind, classify, parse_float, parse_int, trim};
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
    use std::fmt::Write as _;

    #[test]
    fn cells_are_classified_by_the_documented_grammar() {
        let table: &[(&str, CellKind)] = &[
            ("", CellKind::Empty),
            (" \t ", CellKind::Empty),
            ("0", CellKind::Int),
            (" 5", CellKind::Int),
            ("-5\t", CellKind::Int),
            ("9223372036854775807", CellKind::Int),
            ("-9223372036854775808", CellKind::Int),
            ("9223372036854775808", CellKind::Float),
            ("-9223372036854775809", CellKind::Float),
            ("99999999999999999999", CellKind::Float),
            ("-0", CellKind::Float),
            ("1.0", CellKind::Float),
            (".5", CellKind::Float),
            ("5.", CellKind::Float),
            ("-1e-3", CellKind::Float),
            ("1E5", CellKind::Float),
            ("0.007", CellKind::Float),
            ("NaN", CellKind::Float),
            ("-inf", CellKind::Float),
            ("Infinity", CellKind::Float),
            ("true", CellKind::Boolean),
            (" false ", CellKind::Boolean),
            ("True", CellKind::Boolean),
            ("FALSE", CellKind::Boolean),
            ("tRUE", CellKind::Text),
            ("007", CellKind::Text),
            ("-007", CellKind::Text),
            ("00", CellKind::Text),
            ("01.5", CellKind::Text),
            ("+5", CellKind::Text),
            ("1_000", CellKind::Text),
            ("1,5", CellKind::Text),
            ("0x1f", CellKind::Text),
            ("1e400", CellKind::Text),
            ("--1", CellKind::Text),
            ("-", CellKind::Text),
            ("1 2", CellKind::Text),
            ("\u{a0}5", CellKind::Text),
            ("٣", CellKind::Text),
        ];
        for (cell, kind) in table {
            assert_eq!(classify(cell.as_bytes()), *kind, "{cell:?}");
        }
    }

    #[test]
    fn only_the_float_parser_accepts_a_leading_zero_or_plus() {
        assert_eq!(parse_float(b"+5"), Some(5.0));
        assert_eq!(parse_float(b"007"), Some(7.0));
        assert_eq!(parse_int(b"007"), None);
        assert_eq!(parse_int(b"+5"), None);
    }

    #[test]
    fn float_parser_normalises_nan_and_rejects_overflow() {
        for text in ["nan", "NaN", "-nan", "+NAN"] {
            assert_eq!(parse_float(text.as_bytes()).map(f64::to_bits), Some(f64::NAN.to_bits()), "{text}");
        }
        assert_eq!(parse_float(b"1e309"), None);
        assert_eq!(parse_float(b"inf"), Some(f64::INFINITY));
        assert_eq!(parse_float(b"1e-400"), Some(0.0));
        assert_eq!(parse_float(&[b'1'; 2000]), None);
        assert_eq!(parse_float(b"\xff"), None);
    }

    #[test]
    fn trim_keeps_inner_blanks() {
        assert_eq!(trim(b"  a b\t"), b"a b");
        assert_eq!(trim(b"\n"), b"\n");
    }

    /// Asserts that the result is bit-identical to the standard parser's, or `None` if that overflows or fails.
    fn check_float(text: &str) {
        let expected = text.parse::<f64>().ok().filter(|value| value.is_finite());
        assert_eq!(parse_float(text.as_bytes()).map(f64::to_bits), expected.map(f64::to_bits), "{text:?}");
    }

    /// Checks millions of typical decimals: up to 19 digits, with the point anywhere.
    #[test]
    fn short_decimals_are_rounded_as_by_the_std_parser() {
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut text = String::new();
        for _ in 0..2_000_000 {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            let digits = (state >> 8) % 10_u64.pow((state % 19) as u32 + 1);
            let scale = (state >> 3) as usize % 21;
            text.clear();
            if state & 1 == 1 {
                text.push('-');
            }
            let _ = write!(text, "{digits}");
            let point = text.len().saturating_sub(scale).max((state & 1) as usize);
            text.insert(point, '.');
            check_float(&text);
        }
        for text in
            ["", "-", ".", "-.", "0", "-0", "0.", "-.0", "9007199254740992", "9007199254740993", "0.30000000000000004"]
        {
            check_float(text);
        }
    }

    #[test]
    fn number_parsers_agree_with_std_on_all_short_texts() {
        let mut texts = vec![String::new()];
        for from in 0.. {
            let Some(text) = texts.get(from).cloned() else { break };
            check_float(&text);
            let is_plain = text == "0" || !text.strip_prefix('-').unwrap_or(&text).starts_with(['0', '+']);
            let expected = if is_plain { text.parse::<i64>().ok() } else { None };
            assert_eq!(parse_int(text.as_bytes()), expected, "{text:?}");
            if text.len() < 5 {
                texts.extend("059./:-+e\u{7f}".chars().map(|next| format!("{text}{next}")));
            }
        }
        assert_eq!(texts.len(), 111_111);
    }

    proptest! {
        #[test]
        fn formatted_numbers_round_trip(int in any::<i64>(), float in any::<f64>()) {
            prop_assert_eq!(parse_int(int.to_string().as_bytes()), Some(int));
            let back = parse_float(format!("{float:?}").as_bytes());
            prop_assert!(back.is_some_and(|back| back == float || (back.is_nan() && float.is_nan())));
        }

        #[test]
        fn long_and_special_floats_agree_with_std(
            text in "[-+]?([0-9]{0,25}[.]?[0-9]{0,40}([eE][-+]?[0-9]{0,4})?|(?i-u:inf|infinity|nan))[.e(x]?",
        ) {
            let is_overflow = |value: &f64| value.is_infinite() && text.contains(|c: char| c.is_ascii_digit());
            let expected = text.parse::<f64>().ok().filter(|value| !is_overflow(value)).map(super::canonical);
            prop_assert_eq!(parse_float(text.as_bytes()).map(f64::to_bits), expected.map(f64::to_bits));
        }

        #[test]
        fn int_parser_agrees_with_std(text in "-?[0-9+ _]{0,22}") {
            let trimmed = text.trim_matches([' ', '\t']);
            let digits = trimmed.strip_prefix('-').unwrap_or(trimmed);
            let plain = !digits.starts_with('+') && (digits == "0" && !trimmed.starts_with('-') || !digits.starts_with('0'));
            let expected = if plain { trimmed.parse::<i64>().ok() } else { None };
            prop_assert_eq!(parse_int(text.as_bytes()), expected);
        }

        #[test]
        fn float_parser_agrees_with_std(text in "-?[0-9]{0,20}(\\.[0-9]{0,20})?(e-?[0-9]{1,3})?") {
            check_float(&text);
        }

        #[test]
        fn cell_classification_agrees_with_the_number_parsers(cell in proptest::collection::vec(any::<u8>(), 0..40)) {
            let kind = classify(&cell);
            prop_assert_eq!(kind == CellKind::Int, parse_int(&cell).is_some());
            prop_assert!(kind != CellKind::Float || parse_float(&cell).is_some());
        }
    }
}
