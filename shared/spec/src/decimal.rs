//! Decimal numbers of up to 38 digits that keep their decimal places, as amounts of money need, and their text format.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Maximum number of digits in a decimal, on both sides of the point. Arrow and Parquet hold as many in 128 bits.
pub const DIGITS_MAX: u8 = 38;

/// The powers of ten from `10^0` to `10^DIGITS_MAX`.
pub const POWERS_OF_TEN: [i128; DIGITS_MAX as usize + 1] = {
    let mut powers = [1; DIGITS_MAX as usize + 1];
    let mut at = 1;
    while at < powers.len() {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

/// Number of digits that are parsed and formatted together, because they fit in a 64-bit word.
const WORD_DIGITS: usize = 19;
const WORD: u64 = 10_u64.pow(WORD_DIGITS as u32);
/// The largest exponent that is parsed. With a larger one, only 0 would be representable.
const EXPONENT_MAX: i64 = 9_999;

/// A decimal number: `units / 10^scale`. `0.10` and `0.1` are numerically equal, but `==` also compares the scale,
/// because results must be bit-identical.
// The units are split in halves, so that a decimal does not enlarge the enums that hold one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Decimal {
    high: i64,
    low: u64,
    scale: u8,
}

impl Decimal {
    /// 0 without decimal places.
    pub const ZERO: Self = Self { high: 0, low: 0, scale: 0 };
    /// 1 without decimal places.
    pub const ONE: Self = Self { high: 0, low: 1, scale: 0 };

    /// Returns `units / 10^scale`, or `None` if that needs more than [`DIGITS_MAX`] digits.
    #[inline]
    pub fn new(units: i128, scale: u8) -> Option<Self> {
        const LIMIT: i128 = POWERS_OF_TEN[DIGITS_MAX as usize];
        let fits = units < LIMIT && units > -LIMIT && scale <= DIGITS_MAX;
        fits.then_some(Self { high: (units >> 64) as i64, low: units as u64, scale })
    }

    /// Returns `units / 10^scale`. The scale must be at most [`DIGITS_MAX`].
    #[inline]
    #[doc(hidden)]
    pub fn from_i64_units(units: i64, scale: u8) -> Self {
        Self { high: units >> 63, low: units.cast_unsigned(), scale }
    }

    /// Returns the value times `10^scale`.
    #[inline]
    pub fn units(self) -> i128 {
        (i128::from(self.high) << 64) | i128::from(self.low)
    }

    /// Returns the number of decimal places.
    #[inline]
    pub fn scale(self) -> u8 {
        self.scale
    }

    /// Parses `-12.50`, with an optional exponent. Returns `None` for other text, or for more than [`DIGITS_MAX`]
    /// digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (is_negative, text) = match text {
            [b'-', text @ ..] => (true, text),
            [b'+', text @ ..] => (false, text),
            text => (false, text),
        };
        let (mut units, mut word, mut weight) = (0_u128, 0_u64, 1_u64);
        let (mut places, mut digits, mut has_point, mut end) = (0_i64, 0_usize, false, text.len());
        for (at, byte) in text.iter().enumerate() {
            match byte {
                b'0'..=b'9' => {
                    word = word * 10 + u64::from(byte - b'0');
                    weight *= 10;
                    digits += 1;
                    places += i64::from(has_point);
                    if weight == WORD {
                        units = units.checked_mul(weight.into())?.checked_add(word.into())?;
                        (word, weight) = (0, 1);
                    }
                }
                b'.' if !has_point => has_point = true,
                _ => {
                    end = at;
                    break;
                }
            }
        }
        units = units.checked_mul(weight.into())?.checked_add(word.into())?;
        let exponent = match &text[end..] {
            [] => 0,
            [b'e' | b'E', exponent @ ..] => std::str::from_utf8(exponent).ok()?.parse::<i64>().ok()?,
            _ => return None,
        };
        if digits == 0 || !(-EXPONENT_MAX..=EXPONENT_MAX).contains(&exponent) {
            return None;
        }
        let scale = places - exponent;
        if scale < 0 && units > 0 {
            let power = POWERS_OF_TEN.get(usize::try_from(-scale).ok()?)?;
            units = units.checked_mul(power.unsigned_abs())?;
        }
        let units = i128::try_from(units).ok()?;
        Self::new(if is_negative { -units } else { units }, u8::try_from(scale.max(0)).ok()?)
    }

    /// Appends all digits: `-12.50`.
    pub fn write(self, out: &mut Vec<u8>) {
        if let (Ok(units), ..=WORD_DIGITS) = (i64::try_from(self.units()), usize::from(self.scale)) {
            return crate::digits::write_units(out, units, self.scale);
        }
        let mut text = [b'0'; DIGITS_MAX as usize + 2];
        let mut begin = text.len();
        let mut rest = self.units().unsigned_abs();
        while rest > 0 {
            // Each word but the most significant takes `WORD_DIGITS` digits; the buffer already holds its leading
            // zeros.
            let end = begin;
            let mut word = rest as u64;
            if rest >= u128::from(WORD) {
                word = (rest % u128::from(WORD)) as u64;
                rest /= u128::from(WORD);
            } else {
                rest = 0;
            }
            while word > 0 {
                begin -= 1;
                text[begin] = b'0' + (word % 10) as u8;
                word /= 10;
            }
            if rest > 0 {
                begin = end - WORD_DIGITS;
            }
        }
        let point = text.len() - usize::from(self.scale);
        let begin = begin.min(point - 1);
        if self.high < 0 {
            out.push(b'-');
        }
        out.extend_from_slice(&text[begin..point]);
        if self.scale > 0 {
            out.push(b'.');
            out.extend_from_slice(&text[point..]);
        }
    }
}

impl From<i64> for Decimal {
    fn from(int: i64) -> Self {
        Self { high: int >> 63, low: int.cast_unsigned(), scale: 0 }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::with_capacity(DIGITS_MAX as usize + 3);
        self.write(&mut text);
        f.write_str(&String::from_utf8_lossy(&text))
    }
}

impl fmt::Debug for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Serialises as a string in human-readable formats, since most JSON parsers round numbers; otherwise as units and
/// scale.
impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() { s.collect_str(self) } else { (self.units(), self.scale).serialize(s) }
    }
}

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let decimal = if d.is_human_readable() {
            Self::parse(String::deserialize(d)?.as_bytes())
        } else {
            let (units, scale) = Deserialize::deserialize(d)?;
            Self::new(units, scale)
        };
        decimal.ok_or_else(|| D::Error::custom("a decimal is a text as \"12.50\", of at most 38 digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::Decimal;
    use crate::job::{ColumnType, Scalar};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    fn read(text: &str) -> Option<String> {
        Decimal::parse(text.as_bytes()).map(|decimal| decimal.to_string())
    }

    #[test]
    fn decimal_with_an_exponent_of_i64_min_is_refused() {
        assert_eq!(read("1e-9223372036854775808"), None);
    }

    #[test]
    fn parsing_keeps_decimal_places() {
        let largest = "9".repeat(38);
        let smallest = format!("-0.{}1", "0".repeat(37));
        for text in
            ["0", "0.00", "-0.05", "12.50", "100", &largest, &smallest, "-12345678901234567890.123456789012345678"]
        {
            assert_eq!(read(text).as_deref(), Some(text));
        }
        for (text, written) in [
            ("+5", "5"),
            (".5", "0.5"),
            ("5.", "5"),
            ("007.50", "7.50"),
            ("-0", "0"),
            ("1.5e3", "1500"),
            ("15e-4", "0.0015"),
            ("0e99", "0"),
            ("10000000000000000000000000000000000000e-38", "0.10000000000000000000000000000000000000"),
        ] {
            assert_eq!(read(text).as_deref(), Some(written), "{text}");
        }
    }

    #[test]
    fn invalid_or_oversized_decimal_text_is_refused() {
        let long = format!("1{}", "0".repeat(38));
        let deep = format!("0.{}1", "0".repeat(38));
        let huge = "9".repeat(10_000);
        for text in ["", "-", ".", "1.2.3", "1,5", " 1", "1 ", "1e", "e5", "1e38", "nan", "inf", "0x1", "1e99999999999"]
        {
            assert_eq!(read(text), None, "{text:?}");
        }
        for text in [&long, &deep, &huge, "1e-39"] {
            assert_eq!(read(text), None, "{text:?}");
        }
        assert_eq!(Decimal::new(0, 39), None);
    }

    #[test]
    fn decimals_round_trip_through_serde() {
        let decimal = Scalar::Decimal(Decimal::new(-1050, 2).unwrap());
        let json = r#"{"decimal":"-10.50"}"#;
        assert_eq!(serde_json::to_string(&decimal).unwrap(), json);
        assert_eq!(serde_json::from_str::<Scalar>(json).unwrap(), decimal);
        let binary = postcard::to_stdvec(&decimal).unwrap();
        assert_eq!(postcard::from_bytes::<Scalar>(&binary).unwrap(), decimal);
        assert!(binary.len() < 6);
        for json in [r#"{"decimal":10.5}"#, r#"{"decimal":"10,5"}"#] {
            assert!(serde_json::from_str::<Scalar>(json).is_err(), "{json}");
        }
        let beyond = postcard::to_stdvec(&(i128::MAX, 2_u8)).unwrap();
        assert!(postcard::from_bytes::<Decimal>(&beyond).is_err());
    }

    #[test]
    fn python_type_names_are_aliases_of_column_types() {
        for (alias, name) in [("bool", "boolean"), ("str", "string"), ("datetime", "timestamp"), ("Decimal", "decimal")]
        {
            assert_eq!(ColumnType::named(alias).map(ColumnType::name), Some(name));
        }
    }

    #[test]
    fn column_types_round_trip_through_serde() {
        for ty in ColumnType::ALL.into_iter().chain([ColumnType::Decimal(Some(0)), ColumnType::Decimal(Some(38))]) {
            let json = serde_json::to_string(&ty).unwrap();
            assert_eq!(json, format!("{:?}", ty.name()));
            assert_eq!(serde_json::from_str::<ColumnType>(&json).unwrap(), ty);
            let binary = postcard::to_stdvec(&ty).unwrap();
            assert_eq!(postcard::from_bytes::<ColumnType>(&binary).unwrap(), ty);
        }
        assert_eq!(postcard::to_stdvec(&ColumnType::Timestamp).unwrap(), [5]);
        assert_eq!(ColumnType::Decimal(Some(2)).name(), "decimal(2)");
        for name in ["decimal(39)", "decimal(", "decimal()", "decimal(+2)", "decimal(02)", "money", "Int"] {
            assert_eq!(ColumnType::named(name), None, "{name}");
        }
        assert!(postcard::from_bytes::<ColumnType>(&[6, 1, 39]).is_err());
    }

    proptest! {
        #[test]
        fn decimals_round_trip_through_text(units in any::<i128>(), scale in 0_u8..39) {
            let decimal = Decimal::new(units % super::POWERS_OF_TEN[38], scale);
            prop_assert_eq!(decimal.map(|decimal| Decimal::parse(decimal.to_string().as_bytes())), Some(decimal));
        }
    }
}
