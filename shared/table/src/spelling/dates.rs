//! Dates and times in formats other than ISO 8601.
//!
//! A date is three numbers with `/`, `.` or `-` between them, or a day and a year around or after an English month
//! name, with an optional weekday in front. A time of `H:MM[:SS[.f]]` may follow, then `AM` or `PM`, then `Z`, `UTC`,
//! `GMT` or an offset.

use crate::cell::{MomentKind, trim};
use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS, date_of};
use quipu_spec::job::DateOrder;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// The length of the longest name of a month or weekday.
const NAME_BYTES_MAX: usize = "september".len();
/// Two-digit years from this value on mean 19xx, and smaller values mean 20xx, as in POSIX.
const PIVOT_YEAR: i64 = 69;
const FRACTION_DIGITS: usize = 6;

/// A date with an optional time, whose order of day and month may still be undecided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenMoment {
    date: WrittenDate,
    /// The time in microseconds, relative to 00:00 UTC on `date`.
    time: i64,
    pub(crate) kind: MomentKind,
}

#[derive(Clone, Copy, Debug)]
enum WrittenDate {
    /// Year, month and day.
    Known([i64; 3]),
    /// Day and month in either order, then the year.
    YearLast([i64; 3]),
    /// Three numbers of at most two digits each, as in `01/02/03`. Any order of day, month and year is possible.
    Short([i64; 3]),
    /// A date with a month name and two numbers of at most two digits, as in `1 Feb 03` or `Feb 1, 03`. The month is
    /// stored as the middle element.
    ShortNamed([i64; 3]),
}

impl WrittenMoment {
    pub(crate) fn parse(cell: &[u8]) -> Option<Self> {
        let mut text = Scanner(trim(cell));
        if text.name(&WEEKDAYS).is_some() {
            text.skip(b",. ");
        }
        let date = text.numeric_date().or_else(|| text.named_date())?;
        if text.0.is_empty() {
            return Some(Self { date, time: 0, kind: MomentKind::Date });
        }
        if !text.skip(b"T, ") {
            return None;
        }
        let time = text.time()?;
        text.skip(b" ");
        if text.0.is_empty() {
            return Some(Self { date, time, kind: MomentKind::Local });
        }
        let time = time - text.offset_minutes()? * 60_000_000;
        text.0.is_empty().then_some(Self { date, time, kind: MomentKind::Absolute })
    }

    pub(crate) fn has_short_year(self) -> bool {
        matches!(self.date, WrittenDate::Short(_) | WrittenDate::ShortNamed(_))
    }

    /// Returns whether the date is ambiguous unless the order of day and month is known, as `01/02/2025` is.
    pub(crate) fn needs_order(self) -> bool {
        matches!(self.date, WrittenDate::YearLast(_) | WrittenDate::Short(_))
    }

    /// Returns microseconds since the Unix epoch, or `None` if the date is invalid when its numbers are read in
    /// `order`.
    pub(crate) fn microseconds(self, order: DateOrder) -> Option<i64> {
        use WrittenDate::{Known, Short, ShortNamed, YearLast};
        let full = |year: i64| year + if year < PIVOT_YEAR { 2000 } else { 1900 };
        let days = match (self.date, order) {
            (Known([year, month, day]), _)
            | (YearLast([day, month, year]), DateOrder::Dmy)
            | (YearLast([month, day, year]), DateOrder::Mdy) => date_of(year, month, day),
            (YearLast(_), DateOrder::Ymd) => None,
            (Short([year, month, day]) | ShortNamed([year, month, day]), DateOrder::Ymd)
            | (Short([day, month, year]), DateOrder::Dmy)
            | (Short([month, day, year]), DateOrder::Mdy)
            | (ShortNamed([day, month, year]), _) => date_of(full(year), month, day),
        };
        Some(days? * MICROSECONDS_PER_DAY + self.time).filter(|moment| TIMESTAMPS.contains(moment))
    }
}

/// A cursor over the remaining text.
#[derive(Clone, Copy)]
struct Scanner<'t>(&'t [u8]);

impl<'t> Scanner<'t> {
    fn take(&mut self, wanted: impl Fn(&u8) -> bool) -> &'t [u8] {
        let taken;
        (taken, self.0) = self.0.split_at(self.0.iter().take_while(|byte| wanted(byte)).count());
        taken
    }

    /// Skips all leading bytes that are in `bytes`. Returns whether any byte was skipped.
    fn skip(&mut self, bytes: &[u8]) -> bool {
        !self.take(|byte| bytes.contains(byte)).is_empty()
    }

    /// Consumes `word` if the text begins with it, ignoring letter case. Returns whether it was consumed.
    fn eat(&mut self, word: &[u8]) -> bool {
        let found = self.0.split_at_checked(word.len()).filter(|(start, _)| start.eq_ignore_ascii_case(word));
        found.inspect(|(_, rest)| self.0 = rest).is_some()
    }

    /// Parses one to four digits. Returns their value and their count.
    fn number(&mut self) -> Option<(i64, usize)> {
        let digits = self.take(u8::is_ascii_digit);
        let value = || digits.iter().fold(0, |value, digit| value * 10 + i64::from(digit - b'0'));
        (1..=4).contains(&digits.len()).then(|| (value(), digits.len()))
    }

    fn sexagesimal(&mut self) -> Option<i64> {
        self.number().filter(|(value, digits)| *digits == 2 && *value < 60).map(|(value, _)| value)
    }

    /// If the next word equals or abbreviates one of `names`, consumes the word and returns that name's position,
    /// counted from 1. Otherwise consumes nothing.
    fn name(&mut self, names: &[&str]) -> Option<i64> {
        // Scan at most one byte more than the longest month or weekday name, because a longer word cannot match.
        let len = self.0.iter().take(NAME_BYTES_MAX + 1).take_while(|byte| byte.is_ascii_alphabetic()).count();
        if len < 3 {
            return None;
        }
        let (word, rest) = self.0.split_at(len);
        let start = [word[0], word[1], word[2]].map(|letter| letter.to_ascii_lowercase());
        let is_meant = |name: &[u8]| name.first_chunk() == Some(&start) && Scanner(name).eat(word);
        let number = names.iter().position(|name| is_meant(name.as_bytes()))? as i64 + 1;
        self.0 = rest;
        Some(number)
    }

    /// Parses a date of three numbers. Consumes nothing if there is no such date.
    fn numeric_date(&mut self) -> Option<WrittenDate> {
        let mut rest = *self;
        let (first, first_digits) = rest.number()?;
        let separator = rest.0.get(..1).filter(|sign| b"/.-".contains(&sign[0]))?;
        rest.eat(separator);
        let (second, second_digits) = rest.number()?;
        if !rest.eat(separator) {
            return None;
        }
        let (third, third_digits) = rest.number()?;
        let numbers = [first, second, third];
        let date = match [first_digits, second_digits, third_digits] {
            // Reject what looks like a version number, such as 2025.1.3 or 1.2.10.
            [4, 1, _] | [4, _, 1] if separator == b"." => return None,
            [4, 1 | 2, 1 | 2] => WrittenDate::Known(numbers),
            [1 | 2, 1 | 2, 4] => WrittenDate::YearLast(numbers),
            [2, 2, 2] => WrittenDate::Short(numbers),
            [1 | 2, 1 | 2, 2] if separator == b"/" => WrittenDate::Short(numbers),
            _ => return None,
        };
        *self = rest;
        Some(date)
    }

    fn named_date(&mut self) -> Option<WrittenDate> {
        const BETWEEN: &[u8] = b" -/.,";
        let leading = self.name(&MONTHS);
        if leading.is_some() {
            self.skip(BETWEEN);
        }
        let (first, first_digits) = self.number()?;
        let _is_ordinal = [b"st", b"nd", b"rd", b"th"].iter().any(|suffix| self.eat(*suffix));
        self.skip(BETWEEN);
        let month = leading.or_else(|| self.name(&MONTHS))?;
        self.skip(BETWEEN);
        let (last, last_digits) = self.number()?;
        match (first_digits, last_digits) {
            (1 | 2, 4) => Some(WrittenDate::Known([last, month, first])),
            (4, 1 | 2) if leading.is_none() => Some(WrittenDate::Known([first, month, last])),
            (1 | 2, 2) => Some(WrittenDate::ShortNamed([first, month, last])),
            _ => None,
        }
    }

    /// Parses a time of day as microseconds since midnight. Returns `None` if the time is invalid or has
    /// sub-microsecond precision.
    fn time(&mut self) -> Option<i64> {
        let (mut hour, _) = self.number().filter(|(hour, digits)| *digits <= 2 && *hour < 24)?;
        if !self.eat(b":") {
            return None;
        }
        let minute = self.sexagesimal()?;
        let (mut second, mut fraction) = (0, 0);
        if self.eat(b":") {
            second = self.sexagesimal()?;
            if self.eat(b".") || self.eat(b",") {
                let digits = self.take(u8::is_ascii_digit);
                if digits.is_empty() || digits.iter().skip(FRACTION_DIGITS).any(|digit| *digit != b'0') {
                    return None;
                }
                let padded = digits.iter().chain(std::iter::repeat(&b'0')).take(FRACTION_DIGITS);
                fraction = padded.fold(0, |value, digit| value * 10 + i64::from(digit - b'0'));
            }
        }
        let _has_space = self.skip(b" ") || self.eat("\u{202f}".as_bytes());
        let is_afternoon = self.eat(b"PM");
        if is_afternoon || self.eat(b"AM") {
            if !(1..=12).contains(&hour) {
                return None;
            }
            hour = hour % 12 + if is_afternoon { 12 } else { 0 };
        }
        Some(((hour * 60 + minute) * 60 + second) * 1_000_000 + fraction)
    }

    fn offset_minutes(&mut self) -> Option<i64> {
        if (self.eat(b"Z") || self.eat(b"UTC") || self.eat(b"GMT")) && self.0.is_empty() {
            return Some(0);
        }
        let sign = if self.eat(b"-") { -1 } else { self.eat(b"+").then_some(1)? };
        let (hours, minutes) = match self.number()? {
            (both, 4) => (both / 100, both % 100),
            (hours, 1 | 2) => (hours, if self.eat(b":") { self.sexagesimal()? } else { 0 }),
            _ => return None,
        };
        // The name of the zone may follow, as in `+0100 CET`.
        if self.skip(b" ") {
            self.take(u8::is_ascii_uppercase);
        }
        (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_kernel::calendar::parse_timestamp;

    fn read(cell: &str, order: DateOrder) -> Option<i64> {
        WrittenMoment::parse(cell.as_bytes())?.microseconds(order)
    }

    #[test]
    fn dates_in_other_formats_parse_like_their_iso_equivalents() {
        for (cell, order, iso) in [
            ("31/01/2025", DateOrder::Dmy, "2025-01-31"),
            ("1.2.2025", DateOrder::Dmy, "2025-02-01"),
            ("1/2/2025", DateOrder::Mdy, "2025-01-02"),
            ("2025/1/31", DateOrder::Dmy, "2025-01-31"),
            ("1/31/69", DateOrder::Mdy, "1969-01-31"),
            ("25-01-31", DateOrder::Ymd, "2025-01-31"),
            ("31-Jan-25", DateOrder::Mdy, "2025-01-31"),
            ("1 August 2025", DateOrder::Ymd, "2025-08-01"),
            ("Wednesday, 3 September 2025", DateOrder::Ymd, "2025-09-03"),
            ("Sept. 3rd, 2025", DateOrder::Ymd, "2025-09-03"),
            ("31JAN2025", DateOrder::Ymd, "2025-01-31"),
            ("Fri, 31 Jan 2025 10:00:00 GMT", DateOrder::Ymd, "2025-01-31T10:00Z"),
            ("2025-01-31 10:00:00.25 UTC", DateOrder::Ymd, "2025-01-31T10:00:00.25Z"),
            ("2025-01-31 00:30:00 +0100", DateOrder::Ymd, "2025-01-30T23:30Z"),
            ("2025-01-31 10:00 UTC-05:30", DateOrder::Ymd, "2025-01-31T15:30Z"),
            ("1/31/2025 12:05 AM", DateOrder::Mdy, "2025-01-31T00:05"),
            ("1/31/2025, 1:05:09 pm", DateOrder::Mdy, "2025-01-31T13:05:09"),
        ] {
            assert_eq!(read(cell, order), Some(parse_timestamp(iso.as_bytes()).unwrap()), "{cell}");
        }
    }

    #[test]
    fn non_date_text_is_rejected() {
        for cell in [
            "1.2.10",
            "2025.1.3",
            "31/02/2025",
            "01/31/2025",
            "1/2-2025",
            "May 2025",
            "Mayor 1 2025",
            "1 Septembers 2025",
            "2025-01-31T10",
            "2025-01-31 24:00",
            "2025-01-31 13:00 PM",
            "2025-01-31 10:00 EST",
            "2025-01-31 10:00:00.1234567",
        ] {
            assert_eq!(read(cell, DateOrder::Dmy), None, "{cell}");
        }
    }
}
