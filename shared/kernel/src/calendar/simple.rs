//! Formats and parses with the most common `strftime` specifiers, whose fields have a fixed width. `None` leaves a
//! pattern or a value to `jiff`, which defines all results and errors.

use super::Precision;
use super::pattern::PATTERN_BYTES_MAX;
use quipu_spec::calendar::{YEARS, civil, date_of};
use std::ops::RangeInclusive;

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// The years that `%y` stands for.
const SHORT_YEARS: RangeInclusive<i64> = 1969..=2068;

/// Appends a date or timestamp. After `None`, `out` may end with a part of it.
pub fn write(precision: Precision, value: i64, pattern: &str, out: &mut String) -> Option<()> {
    let (days, rest) = precision.split(value);
    let (date, seconds) = (civil(days), (precision != Precision::Day).then_some((rest / 1_000_000) as u32));
    (YEARS.contains(&date[0]) && pattern.len() <= PATTERN_BYTES_MAX)
        .then(|| write_fields(date, seconds, pattern, out))?
}

fn write_fields(date: [i64; 3], seconds: Option<u32>, pattern: &str, out: &mut String) -> Option<()> {
    let ([year, month, day], mut letters) = (date.map(|field| field as u32), pattern.chars());
    while let Some(letter) = letters.next() {
        if letter != '%' {
            out.push(letter);
            continue;
        }
        match letters.next()? {
            'Y' => [year / 100, year].into_iter().for_each(|pair| push_pair(out, pair)),
            'y' if SHORT_YEARS.contains(&date[0]) => push_pair(out, year),
            'm' => push_pair(out, month),
            'b' => out.push_str(MONTHS[month as usize - 1]),
            'd' => push_pair(out, day),
            'H' => push_pair(out, seconds? / 3600),
            'I' => push_pair(out, (seconds? / 3600 + 11) % 12 + 1),
            'p' => out.push_str(if seconds? < 12 * 3600 { "AM" } else { "PM" }),
            'M' => push_pair(out, seconds? / 60 % 60),
            'S' => push_pair(out, seconds? % 60),
            'F' => write_fields(date, seconds, "%Y-%m-%d", out)?,
            'T' => write_fields(date, seconds, "%H:%M:%S", out)?,
            _ => return None,
        }
    }
    Some(())
}

/// Appends the last two digits of a number.
#[inline(always)]
fn push_pair(out: &mut String, number: u32) {
    // The mask shows the compiler that the character takes one byte.
    out.extend([number / 10 % 10, number % 10].map(|digit| char::from(b'0' | digit as u8 & 0xf)));
}

/// Returns the days and the seconds of the day in a text whose fields have their full width.
pub(super) fn parse(pattern: &str, text: &str) -> Option<(i64, i64)> {
    let (mut letters, mut rest) = (pattern.bytes(), text.as_bytes());
    let [mut year, mut month, mut day, mut hour, mut clock_hour, mut half, mut minute, mut second] = [None; 8];
    while let Some(letter) = letters.next() {
        if letter != b'%' {
            rest = rest.strip_prefix(&[letter])?;
            continue;
        }
        let rest = &mut rest;
        let (field, value) = match letters.next()? {
            b'Y' => (&mut year, 100 * take_pair(rest, 10..=99)? + take_pair(rest, 0..=99)?),
            b'y' => (&mut year, SHORT_YEARS.start() + (take_pair(rest, 0..=99)? - SHORT_YEARS.start()).rem_euclid(100)),
            b'm' => (&mut month, take_pair(rest, 1..=12)?),
            b'b' => (&mut month, 1 + take_word(rest, &MONTHS)?),
            b'd' => (&mut day, take_pair(rest, 1..=31)?),
            b'H' => (&mut hour, take_pair(rest, 0..=23)?),
            b'I' => (&mut clock_hour, take_pair(rest, 1..=12)?),
            b'p' => (&mut half, take_word(rest, &["AM", "PM"])?),
            b'M' => (&mut minute, take_pair(rest, 0..=59)?),
            b'S' => (&mut second, take_pair(rest, 0..=59)?),
            _ => return None,
        };
        if field.replace(value).is_some() {
            return None;
        }
    }
    let minutes = match (hour, clock_hour, half, minute) {
        (None, None, None, None) if second.is_none() => 0,
        (Some(hour), None, None, Some(minute)) => 60 * hour + minute,
        (None, Some(hour), Some(half), Some(minute)) => 60 * (hour % 12 + 12 * half) + minute,
        _ => return None,
    };
    let days = date_of(year?, month?, day?)?;
    (rest.is_empty() && pattern.len() <= PATTERN_BYTES_MAX).then_some((days, 60 * minutes + second.unwrap_or(0)))
}

/// Consumes two digits whose value is in `range`.
#[inline(always)]
fn take_pair(text: &mut &[u8], range: RangeInclusive<i64>) -> Option<i64> {
    let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', ref rest @ ..] = **text else { return None };
    *text = rest;
    Some(i64::from(10 * (tens - b'0') + (ones - b'0'))).filter(|value| range.contains(value))
}

/// Consumes one of `words`, which have one length, and returns its index.
#[inline(always)]
fn take_word(text: &mut &[u8], words: &[&str]) -> Option<i64> {
    let found = text.split_off(..words[0].len())?;
    words.iter().position(|word| word.as_bytes() == found).map(|index| index as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calendar::pattern::{self, format_any, moment_of};
    use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS};

    const PATTERNS: [&str; 9] = [
        "%d/%m/%Y %H:%M",
        "%Y%m%d%H%M%S",
        "%m-%d-%y",
        "%d %b %y  é0%I:%M:%S %p",
        "%p%I%M%b%d%Y",
        "%FT%T",
        "%Y%m%d %H",
        "%Y%m%d%d %I:%M",
        "%Y%m%d %H:%M %p",
    ];

    /// Returns times of every hour and month, around the limits of `%y` and of all years.
    fn moments() -> impl Iterator<Item = i64> {
        let starts = [1, 999, 1000, 1968, 1969, 2000, 2068, 2069, 9999].map(|year| date_of(year, 1, 1).unwrap());
        let times = |days| (0..30).map(move |step| (days + 12 * step) * MICROSECONDS_PER_DAY + step * 3_661_000_007);
        starts.into_iter().flat_map(times).chain([*TIMESTAMPS.end()])
    }

    #[test]
    fn written_text_is_that_of_jiff() {
        for (pattern, moment) in PATTERNS.iter().flat_map(|pattern| moments().map(move |moment| (pattern, moment))) {
            let days = moment.div_euclid(MICROSECONDS_PER_DAY);
            for (precision, value) in [(Precision::Microsecond, moment), (Precision::Day, days)] {
                let mut text = String::new();
                match write(precision, value, pattern, &mut text) {
                    Some(()) => assert_eq!(Ok(text), format_any(precision, value, pattern)),
                    None => assert!(pattern.contains("%y") || precision == Precision::Day, "{pattern}"),
                }
            }
        }
    }

    #[test]
    fn parsed_times_with_any_changed_digit_are_those_of_jiff() {
        let mut parsed = 0;
        for (pattern, moment) in PATTERNS.iter().flat_map(|pattern| moments().map(move |moment| (pattern, moment))) {
            let Ok(valid) = format_any(Precision::Microsecond, moment, pattern) else { continue };
            let changed = |(at, _)| ["0", "3", "6", " ", ""].map(|new| [&valid[..at], new, &valid[at + 1..]].concat());
            for text in valid.match_indices(char::is_numeric).flat_map(changed).chain([valid.clone()]) {
                let Some((days, seconds)) = parse(pattern, &text) else { continue };
                let expected = pattern::parse(pattern, &text).and_then(|parts| moment_of(&parts, None));
                assert_eq!(Ok(days * MICROSECONDS_PER_DAY + seconds * 1_000_000), expected, "{text} as {pattern}");
                parsed += 1;
            }
        }
        assert!(parsed > 10_000, "{parsed}");
    }
}
