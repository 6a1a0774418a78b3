//! Reads JSON text token by token. Unlike serde_json, it gives the digits of a number and the span of a value without a
//! second pass, and it reads short numbers several times as fast.

use quipu_spec::job::Scalar;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::borrow::Cow;

/// Stands for the end of the text. UTF-8 has no such byte.
pub(super) const END: u8 = u8::MAX;
/// The powers of ten for short numbers. Both they and integers of up to 15 digits are exact as floats, so a quotient is
/// correctly rounded.
const POWERS_OF_TEN: [f64; 15] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14];

/// A cursor over JSON text. A method returns `None` if the next token is not of the kind that it expects.
#[derive(Clone, Copy)]
pub(super) struct BodyCursor<'j> {
    text: &'j str,
    at: usize,
}

pub(super) enum JsonNumber<'j> {
    Int(i64),
    /// A number of at most 15 digits, all of which a float preserves.
    Float(f64),
    /// A number with more digits or an exponent, or a negative zero.
    Long(&'j str),
}

impl<'j> BodyCursor<'j> {
    pub(super) fn new(text: &'j str) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the text between an earlier position and this one.
    pub(super) fn since(&self, start: Self) -> &'j str {
        &self.text[start.at..self.at]
    }

    #[inline]
    fn byte(&self) -> u8 {
        self.text.as_bytes().get(self.at).copied().unwrap_or(END)
    }

    /// Skips blanks, and returns the byte after them.
    #[inline]
    pub(super) fn peek(&mut self) -> u8 {
        while matches!(self.byte(), b' ' | b'\n' | b'\r' | b'\t') {
            self.at += 1;
        }
        self.byte()
    }

    /// Skips `sign` if it is the next byte, and returns whether it did.
    #[inline]
    fn take(&mut self, sign: u8) -> bool {
        if self.byte() != sign {
            return false;
        }
        self.at += 1;
        true
    }

    /// Like [`Self::take`], but blanks may come first.
    #[inline]
    fn skip(&mut self, sign: u8) -> bool {
        self.take(sign) || (self.peek() == sign && self.take(sign))
    }

    /// Enters an array or an object, and returns whether it has an item.
    #[inline]
    pub(super) fn begin(&mut self, open: u8, close: u8) -> Option<bool> {
        self.skip(open).then(|| !self.skip(close))
    }

    /// Reads the comma or closing bracket after an item, and returns whether another item follows.
    #[inline]
    pub(super) fn has_more(&mut self, close: u8) -> Option<bool> {
        if self.skip(b',') { Some(true) } else { self.take(close).then_some(false) }
    }

    /// Reads the name of a member and its colon.
    #[inline]
    pub(super) fn name(&mut self) -> Option<Cow<'j, str>> {
        let name = self.string()?;
        self.skip(b':').then_some(name)
    }

    #[inline]
    pub(super) fn word(&mut self, word: &str) -> Option<()> {
        self.text.as_bytes()[self.at..].starts_with(word.as_bytes()).then(|| self.at += word.len())
    }

    /// Leaves the next value to serde_json.
    pub(super) fn deserialize<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut values = serde_json::Deserializer::from_str(&self.text[self.at..]).into_iter::<T>();
        let value = values.next()?.ok()?;
        self.at += values.byte_offset();
        Some(value)
    }

    /// Skips a value of any shape, and returns its text.
    pub(super) fn skip_value(&mut self) -> Option<&'j str> {
        let (first, start) = (self.peek(), *self);
        if matches!(first, b'-' | b'0'..=b'9') {
            self.number()?;
        } else if self.unescaped().is_none() {
            self.deserialize::<IgnoredAny>()?;
        }
        Some(self.since(start))
    }

    /// Reads a string if it has no escapes.
    #[inline]
    fn unescaped(&mut self) -> Option<&'j str> {
        if self.peek() != b'"' {
            return None;
        }
        let rest = &self.text[self.at + 1..];
        let (text, after) = rest.split_at(rest.bytes().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?);
        after.starts_with('"').then(|| self.at += text.len() + 2)?;
        Some(text)
    }

    #[inline]
    pub(super) fn string(&mut self) -> Option<Cow<'j, str>> {
        self.unescaped().map(Cow::Borrowed).or_else(|| self.deserialize().map(Cow::Owned))
    }

    /// Appends the next digits to `units`, and returns their count.
    #[inline(always)]
    fn digits(&mut self, units: &mut i64) -> usize {
        let (bytes, mut end) = (self.text.as_bytes(), self.at);
        while let Some(digit @ b'0'..=b'9') = bytes.get(end) {
            *units = units.wrapping_mul(10).wrapping_add((digit - b'0').into());
            end += 1;
        }
        end - std::mem::replace(&mut self.at, end)
    }

    #[inline(always)]
    pub(super) fn number(&mut self) -> Option<JsonNumber<'j>> {
        let (start, mut units, mut places) = (self.at, 0, 0);
        let is_negative = self.take(b'-');
        let (first, whole) = (self.byte(), self.digits(&mut units));
        if whole == 0 || (first == b'0' && whole > 1) {
            return None;
        }
        if self.take(b'.') {
            places = self.digits(&mut units);
            if places == 0 {
                return None;
            }
        }
        if matches!(self.byte(), b'e' | b'E') {
            self.at += 1;
            self.at += usize::from(matches!(self.byte(), b'+' | b'-'));
            if self.digits(&mut 0) == 0 {
                return None;
            }
        } else if whole + places <= POWERS_OF_TEN.len() && !(is_negative && units == 0) {
            let units = if is_negative { -units } else { units };
            let float = || JsonNumber::Float(units as f64 / POWERS_OF_TEN[places]);
            return Some(if places == 0 { JsonNumber::Int(units) } else { float() });
        }
        Some(JsonNumber::Long(&self.text[start..self.at]))
    }
}

/// Converts a [`JsonNumber::Long`], unless it is out of range. As in a formula, an integer beyond 64 bits becomes a
/// float.
pub(super) fn long_number(text: &str) -> Option<Scalar> {
    // serde_json reads `-0` as a float.
    if text != "-0"
        && let Ok(int) = text.parse()
    {
        return Some(Scalar::Int(int));
    }
    text.parse().ok().filter(|float: &f64| float.is_finite()).map(Scalar::Float)
}
