//! Parses the usual ISO 8601 dates and timestamps, whose parts are at fixed positions.

use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS, date_of, days_of};

/// The days of each month in a common year, by the month's number.
const MONTH_DAYS: [i64; 13] = [0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// Parses two digits whose value is below `end`.
#[inline(always)]
fn two_digits(tens: u8, ones: u8, end: i64) -> Option<i64> {
    let (tens, ones) = (i64::from(tens.wrapping_sub(b'0')), i64::from(ones.wrapping_sub(b'0')));
    (ones < 10 && 10 * tens + ones < end).then_some(10 * tens + ones)
}

/// Parses a date in exactly the format `2024-02-29`.
#[inline(always)]
pub fn date(text: &[u8]) -> Option<i64> {
    let [y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1] = *text else { return None };
    let year = 100 * two_digits(y0, y1, 100)? + two_digits(y2, y3, 100)?;
    let (month, day) = (two_digits(m0, m1, 13)?, two_digits(d0, d1, 32)?);
    let is_in_every_year = (1..=MONTH_DAYS[month as usize]).contains(&day);
    if is_in_every_year && year > 0 { Some(days_of(year, month, day)) } else { date_of(year, month, day) }
}

/// Parses a timestamp with minutes, and optionally with seconds and an offset. Returns its microseconds, and whether it
/// has an offset. Returns `None` if it has a fraction of a microsecond.
#[inline]
pub fn timestamp(text: &[u8]) -> Option<(i64, bool)> {
    let (day, time) = text.split_at_checked(10)?;
    let [b'T' | b' ', h0, h1, b':', m0, m1, ref rest @ ..] = *time else { return None };
    let (microseconds, offset) = seconds(rest)?;
    let minute = 60 * two_digits(h0, h1, 24)? + two_digits(m0, m1, 60)?;
    let local = date(day)? * MICROSECONDS_PER_DAY + 60_000_000 * minute + microseconds;
    let minutes = match *offset {
        [] | [b'Z'] => return Some((local, !offset.is_empty())),
        [b'+' | b'-', h0, h1] => 60 * two_digits(h0, h1, 24)?,
        [b'+' | b'-', h0, h1, b':', m0, m1] | [b'+' | b'-', h0, h1, m0, m1] => {
            60 * two_digits(h0, h1, 24)? + two_digits(m0, m1, 60)?
        }
        _ => return None,
    };
    let moment = local + 60_000_000 * if offset[0] == b'-' { minutes } else { -minutes };
    TIMESTAMPS.contains(&moment).then_some((moment, true))
}

/// Parses the colon and the seconds at the start of `text`, if it has them. Returns microseconds, and the remaining text.
#[inline(always)]
fn seconds(text: &[u8]) -> Option<(i64, &[u8])> {
    let [b':', s0, s1, ref rest @ ..] = *text else { return Some((0, text)) };
    let (mut microseconds, mut rest) = (1_000_000 * two_digits(s0, s1, 60)?, rest);
    if let [b'.', b'0'..=b'9', ..] = rest {
        rest = &rest[1..];
        for unit in [100_000, 10_000, 1_000, 100, 10, 1] {
            let [digit @ b'0'..=b'9', after @ ..] = rest else { break };
            (microseconds, rest) = (microseconds + unit * i64::from(digit - b'0'), after);
        }
        if let [b'0', b'0', b'0', after @ ..] | [b'0', b'0', after @ ..] | [b'0', after @ ..] = rest {
            rest = after;
        }
    }
    Some((microseconds, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calendar::text::{parse_any_timestamp, parse_date};

    #[test]
    fn dates_agree_with_the_general_parser() {
        for year in [0, 1, 1900, 1969, 2000, 2023, 2024, 9999] {
            for text in (0..=13).flat_map(|month| (0..=32).map(move |day| format!("{year:04}-{month:02}-{day:02}"))) {
                assert_eq!(date(text.as_bytes()), parse_date(text.as_bytes()), "{text}");
            }
        }
    }

    #[test]
    fn fractions_of_a_microsecond_need_the_general_parser() {
        for fraction in ["1234561", "12345601", "123456001", "1234560000"] {
            assert_eq!(timestamp(format!("2020-11-16 23:56:43.{fraction}").as_bytes()), None, "{fraction}");
        }
    }

    #[test]
    fn timestamps_with_any_changed_byte_agree_with_the_general_parser() {
        for valid in [
            "2024-02-29 23:50:50",
            "1969-12-31T20:00:09.123456Z",
            "0001-01-01T00:00:00.5-00",
            "9999-12-31 23:59:59.250+23:30",
            "2020-11-16 23:56:43.466078000-0500",
            "2020-11-16T23:56:43.4660780Z",
            "2020-11-16 23:56",
            "2020-11-16T23:56+01:00",
        ] {
            assert!(timestamp(valid.as_bytes()).is_some(), "{valid}");
            for (at, byte) in (0..valid.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut text = valid.as_bytes().to_vec();
                text[at] = byte;
                let has_offset = text[10..].iter().any(|byte| b"Zz+-".contains(byte));
                let general = parse_any_timestamp(&text, None).map(|moment| (moment, has_offset));
                assert_eq!(timestamp(&text).or(general), general, "{text:?}");
            }
        }
    }
}
