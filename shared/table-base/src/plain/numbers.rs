//! Parses numbers eight bytes at a time in a u64, without branches, so that the compiler vectorises across cells.

use crate::cell::{EXACT_INT_MAX, parse_float, parse_int};
use crate::csv_record::Field;
use multiversion::multiversion;

/// A word with 1 in each byte.
const ONES: u64 = u64::from_le_bytes([1; 8]);
/// The number of cells that are parsed together.
const LANES: usize = 32;
/// The maximum length of a cell that this parser handles: two 64-bit words.
const BYTES_MAX: u64 = 16;

/// Digits with at most one point.
#[derive(Clone, Copy)]
struct Digits {
    /// The digits as an integer, without the point.
    value: u64,
    /// The same as a float, which is exact up to [`EXACT_INT_MAX`].
    float: f64,
    /// Ten to the power of the number of digits after the point.
    divisor: f64,
    has_point: bool,
    is_valid: bool,
}

impl Digits {
    /// Parses eight characters packed into `word`. Each byte has been XORed with `b'0'`, so digits are 0 to 9.
    #[inline(always)]
    fn from_word(word: u64, allows_point: bool) -> Self {
        // 1 in each byte that is not a digit.
        let others = (word.wrapping_add(ONES * 0x76) | word) >> 7 & ONES;
        let point = if allows_point { others } else { 0 };
        let (at_point, before) = ((point << 8).wrapping_sub(point), point.wrapping_sub(u64::from(point != 0)));
        let word = word ^ (at_point & (ONES * u64::from(b'.' ^ b'0')));
        let is_valid = (others ^ point) | (point & before) | (word & at_point) == 0;
        let word = (word & before) << 8 | (word & !before);
        // Each step joins neighbours: digits to pairs, pairs to fours, and fours to the value.
        let pairs = word.wrapping_mul(10).wrapping_add(word >> 8) & 0x00ff_00ff_00ff_00ff;
        let fours = pairs.wrapping_mul(100).wrapping_add(pairs >> 16);
        let value = ((fours & 0xffff) * 10_000).wrapping_add(fours >> 32 & 0xffff);
        let factor = |bytes: u64, power: f64| if point & bytes == 0 { 1.0 } else { power };
        let divisor = factor(0x0001_0001_0001_0001, 1e1) * factor(0x0101_0000_0101, 1e2) * factor(0x0101_0101, 1e4);
        Self { value, float: f64::from(value as i32), divisor, has_point: point != 0, is_valid }
    }

    /// Appends the digits of `tail`, which must have been parsed from a full 8-byte word.
    #[inline(always)]
    fn followed_by(self, tail: Self) -> Self {
        let (scale, float_scale) = if tail.has_point { (10_000_000, 1e7) } else { (100_000_000, 1e8) };
        Self {
            value: self.value.wrapping_mul(scale).wrapping_add(tail.value),
            float: self.float * float_scale + tail.float,
            divisor: if self.has_point { self.divisor * 1e8 } else { tail.divisor },
            has_point: self.has_point | tail.has_point,
            is_valid: self.is_valid & tail.is_valid & !(self.has_point & tail.has_point),
        }
    }
}

/// The first two words and the length of up to [`LANES`] cells.
#[derive(Default)]
struct CellWords {
    first: [u64; LANES],
    second: [u64; LANES],
    lens: [u64; LANES],
}

impl CellWords {
    /// Loads `cells`, and returns whether all of them fit in one word. A cell that cannot be loaded counts as too long.
    #[inline(always)]
    fn load(&mut self, bytes: &[u8], cells: &[Field]) -> bool {
        for (lane, cell) in (0..LANES).zip(cells) {
            let Some(head) = bytes.get(cell.start..).and_then(<[u8]>::first_chunk::<16>) else {
                self.lens[lane] = BYTES_MAX + 1;
                continue;
            };
            let words = u128::from_le_bytes(*head);
            (self.first[lane], self.second[lane]) = (words as u64, (words >> 64) as u64);
            self.lens[lane] = cell.end.wrapping_sub(cell.start) as u64;
        }
        self.lens.iter().fold(true, |all, len| all & (*len <= 8))
    }

    /// Returns the digits of a cell, and whether a `-` precedes them. An empty cell gives 0.
    #[inline(always)]
    fn digits(&self, lane: usize, is_short: bool, allows_point: bool) -> (Digits, bool) {
        let left = |word: u64, bits: u64| if bits < 64 { word << bits } else { 0 };
        let right = |word: u64, bits: u64| if bits < 64 { word >> bits } else { 0 };
        let (len, is_negative) = (self.lens[lane], self.first[lane] & 0xff == u64::from(b'-'));
        // The sign becomes a leading zero, and the shifts move the cell's last byte to the end of a word.
        let first = self.first[lane] ^ (ONES * 0x30) ^ if is_negative { u64::from(b'-' ^ b'0') } else { 0 };
        let (bits, alone) = (len << 3, left(first, 64_u64.wrapping_sub(len << 3)));
        let mut digits = if is_short {
            Digits::from_word(alone, allows_point)
        } else {
            let (second, free) = (self.second[lane] ^ (ONES * 0x30), 128_u64.wrapping_sub(bits));
            let tail = alone | right(first, bits.wrapping_sub(64)) | left(second, free);
            Digits::from_word(left(first, free), allows_point).followed_by(Digits::from_word(tail, allows_point))
        };
        let signs = u64::from(is_negative).wrapping_add(digits.has_point.into());
        digits.is_valid &= (len <= BYTES_MAX) & ((len > signs) | (signs == 0));
        (digits, is_negative)
    }
}

trait Number: Copy + Default {
    const UNPARSED: Self;

    /// Returns the value of a cell, or a value for which `is_unparsed` holds.
    fn from_words(words: &CellWords, lane: usize, is_short: bool) -> Self;
    fn is_unparsed(self) -> bool;
    fn parse(cell: &[u8]) -> Option<Self>;
}

impl Number for f64 {
    const UNPARSED: Self = Self::NAN;

    #[inline(always)]
    fn from_words(words: &CellWords, lane: usize, is_short: bool) -> Self {
        let (digits, is_negative) = words.digits(lane, is_short, true);
        // The division rounds correctly if both operands are exact.
        let is_exact = digits.is_valid & (digits.float < EXACT_INT_MAX as f64);
        let dividend = if is_exact { digits.float } else { Self::UNPARSED };
        dividend / if is_negative { -digits.divisor } else { digits.divisor }
    }

    #[inline(always)]
    fn is_unparsed(self) -> bool {
        self.is_nan()
    }

    fn parse(cell: &[u8]) -> Option<Self> {
        parse_float(cell)
    }
}

impl Number for i64 {
    const UNPARSED: Self = Self::MIN;

    #[inline(always)]
    fn from_words(words: &CellWords, lane: usize, is_short: bool) -> Self {
        let (digits, is_negative) = words.digits(lane, is_short, false);
        let (first, value) = (words.first[lane], digits.value.cast_signed());
        let (first, value) = if is_negative { (first >> 8, value.wrapping_neg()) } else { (first, value) };
        let has_leading_zero = (first & 0xff == u64::from(b'0')) & (words.lens[lane] > 1);
        if digits.is_valid & !has_leading_zero { value } else { Self::UNPARSED }
    }

    #[inline(always)]
    fn is_unparsed(self) -> bool {
        self == Self::UNPARSED
    }

    fn parse(cell: &[u8]) -> Option<Self> {
        parse_int(cell)
    }
}

#[inline(always)]
fn extend<T: Number>(values: &mut Vec<T>, bytes: &[u8], cells: &[Field]) {
    // Parse the first cell alone, so that a run of invalid cells does not cost a whole set of lanes for each.
    let Some(first) = cells.first().and_then(|cell| super::parse(bytes, *cell, T::parse)) else { return };
    values.push(first);
    let (mut words, mut parsed) = (CellWords::default(), [T::default(); LANES]);
    let mut were_long = false;
    for cells in cells[1..].chunks(LANES) {
        if were_long {
            parsed.fill(T::UNPARSED);
        } else if words.load(bytes, cells) {
            for (lane, value) in parsed.iter_mut().enumerate() {
                *value = T::from_words(&words, lane, true);
            }
        } else {
            for (lane, value) in parsed.iter_mut().enumerate() {
                *value = T::from_words(&words, lane, false);
            }
        }
        let lanes = &parsed[..cells.len()];
        if lanes.iter().fold(false, |any, value| any | value.is_unparsed()) {
            for (value, cell) in lanes.iter().zip(cells) {
                let value = if value.is_unparsed() { super::parse(bytes, *cell, T::parse) } else { Some(*value) };
                let Some(value) = value else { return };
                values.push(value);
            }
            // Floats with all their digits are too long for the lanes.
            were_long = cells.iter().filter(|cell| cell.range().len() as u64 > BYTES_MAX).count() > LANES / 2;
        } else {
            values.extend_from_slice(lanes);
        }
    }
}

/// Appends the leading cells that are floats or empty.
#[multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
pub(super) fn extend_floats(values: &mut Vec<f64>, bytes: &[u8], cells: &[Field]) {
    extend(values, bytes, cells);
}

/// Appends the leading cells that are ints or empty.
#[multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
pub(super) fn extend_ints(values: &mut Vec<i64>, bytes: &[u8], cells: &[Field]) {
    extend(values, bytes, cells);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{ProptestConfig, proptest};

    /// Returns the int and the bits of the float, for a cell that has other digits after it.
    fn by_words(text: &[u8]) -> (Option<i64>, Option<u64>) {
        let mut words = CellWords::default();
        let is_short = words.load(&[text, b"1.3-567890123456"].concat(), &[Field::from(0..text.len())]);
        let parse = |is_short| {
            let (int, float) = (i64::from_words(&words, 0, is_short), f64::from_words(&words, 0, is_short));
            ((!int.is_unparsed()).then_some(int), (!float.is_unparsed()).then_some(float.to_bits()))
        };
        assert_eq!(parse(is_short), parse(false));
        parse(false)
    }

    fn by_bytes(text: &[u8]) -> (Option<i64>, Option<u64>) {
        (parse_int(text), parse_float(text).map(f64::to_bits))
    }

    fn assert_same_if_accepted(text: &[u8]) {
        let (own, general) = (by_words(text), by_bytes(text));
        assert_eq!((own.0.or(general.0), own.1.or(general.1)), general, "{text:?}");
    }

    #[test]
    fn empty_cell_is_zero() {
        assert_eq!(by_words(b""), (Some(0), Some(0)));
    }

    #[test]
    fn no_byte_is_mistaken_for_a_digit() {
        for number in ["1", "-9", "9.9", "99999999", "1234.6789012", "9007199254740993", "12345678901234567"] {
            for (at, byte) in (0..number.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut text = number.as_bytes().to_vec();
                text[at] = byte;
                assert_same_if_accepted(&text);
            }
        }
    }

    proptest! {
        #[test]
        fn long_and_short_floats_agree_with_std(texts in proptest::collection::vec("-?[0-9]\\.[0-9]{11,20}", 0..80)) {
            let (mut bytes, mut cells, mut values) = (Vec::new(), Vec::new(), Vec::new());
            for text in &texts {
                cells.push(Field::from(bytes.len()..bytes.len() + text.len()));
                bytes.extend(text.bytes());
            }
            extend_floats(&mut values, &bytes, &cells);
            assert_eq!(values, Vec::from_iter(texts.iter().map(|text| text.parse::<f64>().unwrap())));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn short_numbers_agree_with_the_general_parsers(text in "-?[0-9.]{1,15}|[-.01]{1,4}") {
            assert_eq!(by_words(text.as_bytes()), by_bytes(text.as_bytes()));
        }
    }
}
