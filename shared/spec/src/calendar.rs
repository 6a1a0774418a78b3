//! Calendar arithmetic, and the text format of dates and timestamps in JSON and in tables.
//!
//! A date counts days since 1970-01-01, and a timestamp microseconds since 1970-01-01T00:00:00Z. Both use the proleptic
//! Gregorian calendar.

use crate::digits::write_padded;
use std::ops::RangeInclusive;

/// The valid dates: the years 1 to 9999, which every table format can hold.
pub const DATES: RangeInclusive<i64> = -719_162..=2_932_896;
/// The valid timestamps: those within [`DATES`] in UTC.
pub const TIMESTAMPS: RangeInclusive<i64> =
    *DATES.start() * MICROSECONDS_PER_DAY..=(*DATES.end() + 1) * MICROSECONDS_PER_DAY - 1;
/// The years of valid dates.
pub const YEARS: RangeInclusive<i64> = 1..=9999;
/// Microseconds per day.
pub const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;

/// Days from 0000-03-01 to 1970-01-01: years are counted from March, so that a leap day ends its year.
const EPOCH_DAYS: i64 = 719_468;
/// Days in 400 years, after which the calendar repeats.
pub const ERA_DAYS: i64 = 146_097;

/// Converts days since 1970-01-01 to year, month and day.
#[inline]
pub fn civil(days: i64) -> [i64; 3] {
    let days = days + EPOCH_DAYS;
    let era = days.div_euclid(ERA_DAYS);
    let day_of_era = days.rem_euclid(ERA_DAYS);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    [era * 400 + year_of_era + i64::from(month <= 2), month, day]
}

/// Returns the days since 1970-01-01; the inverse of [`civil`]. `month` must be 1 to 12.
#[inline]
pub fn days_of(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let (era, year_of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let month_from_march = if month > 2 { month - 3 } else { month + 9 };
    let day_of_year = (153 * month_from_march + 2) / 5 + day - 1;
    era * ERA_DAYS + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year - EPOCH_DAYS
}

/// Returns the number of days in a month.
#[inline]
pub fn month_length(year: i64, month: i64) -> i64 {
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    match month {
        2 => 28 + i64::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the date with this year, month and day, if it is valid.
pub fn date_of(year: i64, month: i64, day: i64) -> Option<i64> {
    let exists = YEARS.contains(&year) && (1..=12).contains(&month) && (1..=month_length(year, month)).contains(&day);
    exists.then(|| days_of(year, month, day))
}

/// Appends `2024-02-29`; years beyond 9999, which files may hold, have a sign.
pub fn write_date(out: &mut Vec<u8>, days: i64) {
    let [year, month, day] = civil(days);
    if YEARS.contains(&year) || year == 0 {
        write_padded(out, year.cast_unsigned(), 4);
    } else {
        out.extend_from_slice(format!("{year:+05}").as_bytes());
    }
    write_pair(out, b'-', month as u8, day as u8);
}

/// Appends two numbers from 0 to 99, each as `separator` and two digits.
#[inline(always)]
fn write_pair(out: &mut Vec<u8>, separator: u8, a: u8, b: u8) {
    out.extend_from_slice(&[separator, b'0' + a / 10, b'0' + a % 10, separator, b'0' + b / 10, b'0' + b % 10]);
}

/// Appends `13:05:00`. A non-zero fraction follows, with as many digits as `per_second` has zeros.
pub fn write_time(out: &mut Vec<u8>, units: i64, per_second: i64) {
    // A file may hold any number as a time of day.
    out.extend((units < 0).then_some(b'-'));
    write_clock(out, (units / per_second).unsigned_abs(), (units % per_second).unsigned_abs(), per_second);
}

#[inline(always)]
fn write_clock(out: &mut Vec<u8>, seconds: u64, fraction: u64, per_second: i64) {
    write_padded(out, seconds / 3600, 2);
    write_pair(out, b':', (seconds / 60 % 60) as u8, (seconds % 60) as u8);
    if fraction != 0 {
        out.push(b'.');
        write_padded(out, fraction, per_second.ilog10() as usize);
    }
}

/// Appends `2024-02-29T13:05:00`, followed by `Z` if `utc` is set.
pub fn write_timestamp(out: &mut Vec<u8>, units: i64, per_second: i64, utc: bool) {
    const DAY_SECONDS: i64 = 86_400;
    let (seconds, fraction) = (units.div_euclid(per_second), units.rem_euclid(per_second));
    write_date(out, seconds.div_euclid(DAY_SECONDS));
    out.push(b'T');
    write_clock(out, seconds.rem_euclid(DAY_SECONDS).cast_unsigned(), fraction.cast_unsigned(), per_second);
    if utc {
        out.push(b'Z');
    }
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
    let mut out = Vec::with_capacity(32);
    write(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}

/// Formats a date: `2024-02-29`.
pub fn date_text(days: i64) -> String {
    written(|out| write_date(out, days))
}

/// Formats a timestamp: `2024-02-29T13:05:00.25Z`.
pub fn timestamp_text(microseconds: i64) -> String {
    written(|out| write_timestamp(out, microseconds, 1_000_000, true))
}

/// Parses a number that consists only of ASCII digits.
fn digits(text: &[u8]) -> Option<i64> {
    text.iter().try_fold(0, |sum, byte| byte.is_ascii_digit().then(|| 10 * sum + i64::from(byte - b'0')))
}

/// Parses a date in exactly the format `2024-02-29`.
pub fn parse_date(text: &[u8]) -> Option<i64> {
    let [y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1] = text else { return None };
    date_of(digits(&[*y0, *y1, *y2, *y3])?, digits(&[*m0, *m1])?, digits(&[*d0, *d1])?)
}

/// Parses an offset from UTC such as `+05:30`, and returns it in minutes.
pub fn parse_offset(text: &[u8]) -> Option<i64> {
    let [sign @ (b'+' | b'-'), h0, h1, b':', m0, m1] = *text else { return None };
    let minutes = 60 * digits(&[h0, h1]).filter(|x| *x < 24)? + digits(&[m0, m1]).filter(|x| *x < 60)?;
    Some(if sign == b'-' { -minutes } else { minutes })
}

/// Parses an RFC 3339 timestamp, which is OpenAPI's `date-time`. Digits below a microsecond are truncated.
fn parse_timestamp(text: &[u8]) -> Option<i64> {
    let (date, time) = text.split_at_checked(10)?;
    let (time, offset) = match time {
        [time @ .., b'Z' | b'z'] => (time, 0),
        _ => time.split_last_chunk::<6>().and_then(|(time, offset)| Some((time, parse_offset(offset)?)))?,
    };
    let [b'T' | b't' | b' ', h0, h1, b':', m0, m1, b':', s0, s1, fraction @ ..] = time else { return None };
    let [hour, minute, second] = [[*h0, *h1], [*m0, *m1], [*s0, *s1]].map(|two| digits(&two));
    let (hour, minute, second) = (hour.filter(|x| *x < 24)?, minute.filter(|x| *x < 60)?, second.filter(|x| *x < 60)?);
    let microseconds = match fraction {
        [] => 0,
        [b'.', fraction @ ..] if (1..=9).contains(&fraction.len()) => {
            digits(fraction)? * 10_i64.pow(9 - fraction.len() as u32) / 1_000
        }
        _ => return None,
    };
    let seconds = 3600 * hour + 60 * (minute - offset) + second;
    Some(parse_date(date)? * MICROSECONDS_PER_DAY + 1_000_000 * seconds + microseconds)
        .filter(|moment| TIMESTAMPS.contains(moment))
}

/// Defines a module for serde's `with`: text in human-readable formats (JSON), and a number in binary ones.
macro_rules! readable {
    ($module:ident, $text:ident, $parse:ident, $range:ident, $expected:literal) => {
        pub(crate) mod $module {
            use serde::de::Error;
            use serde::{Deserialize, Deserializer, Serializer};

            pub(crate) fn serialize<S: Serializer>(value: &i64, s: S) -> Result<S::Ok, S::Error> {
                if s.is_human_readable() { s.serialize_str(&super::$text(*value)) } else { s.serialize_i64(*value) }
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<i64, D::Error> {
                let value = if d.is_human_readable() {
                    super::$parse(String::deserialize(d)?.as_bytes())
                } else {
                    Some(i64::deserialize(d)?).filter(|value| super::$range.contains(value))
                };
                value.ok_or_else(|| D::Error::custom($expected))
            }
        }
    };
}

readable!(date_serde, date_text, parse_date, DATES, "a date is a text as \"2024-02-29\", of the years 1 to 9999");
readable!(
    timestamp_serde,
    timestamp_text,
    parse_timestamp,
    TIMESTAMPS,
    "a timestamp is a text as \"2024-02-29T13:05:00Z\", of the years 1 to 9999"
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::Scalar;

    #[test]
    fn dates_follow_gregorian_calendar() {
        for (days, date) in [
            (0, "1970-01-01"),
            (-1, "1969-12-31"),
            (11_016, "2000-02-29"),
            (11_017, "2000-03-01"),
            (19_782, "2024-02-29"),
            (-25_509, "1900-02-28"),
            (-25_508, "1900-03-01"),
            (-719_528, "0000-01-01"),
            (-719_529, "-0001-12-31"),
            (2_932_897, "+10000-01-01"),
            // The extremes that a file may hold.
            (i64::from(i32::MAX), "+5881580-07-11"),
            (i64::from(i32::MIN), "-5877641-06-23"),
        ] {
            assert_eq!(date_text(days), date);
        }
    }

    #[test]
    fn timestamps_before_and_after_1970_are_formatted_correctly() {
        assert_eq!(written(|out| write_timestamp(out, -1, 1_000, false)), "1969-12-31T23:59:59.999");
        assert_eq!(timestamp_text(0), "1970-01-01T00:00:00Z");
        let last = written(|out| write_timestamp(out, i64::MAX, 1_000_000_000, true));
        assert_eq!(last, "2262-04-11T23:47:16.854775807Z");
        assert!(written(|out| write_timestamp(out, i64::MIN, 1, true)).starts_with("-292277022657-"));
    }

    #[test]
    fn dates_round_trip_through_serde() {
        let (first, last) = (*TIMESTAMPS.start(), *TIMESTAMPS.end());
        for (scalar, json) in [
            (Scalar::Date(19_782), r#"{"date":"2024-02-29"}"#),
            (Scalar::Date(*DATES.start()), r#"{"date":"0001-01-01"}"#),
            (Scalar::Date(*DATES.end()), r#"{"date":"9999-12-31"}"#),
            (Scalar::Timestamp(-1), r#"{"timestamp":"1969-12-31T23:59:59.999999Z"}"#),
            (Scalar::Timestamp(first), r#"{"timestamp":"0001-01-01T00:00:00Z"}"#),
            (Scalar::Timestamp(last), r#"{"timestamp":"9999-12-31T23:59:59.999999Z"}"#),
        ] {
            assert_eq!(serde_json::to_string(&scalar).unwrap(), json);
            assert_eq!(serde_json::from_str::<Scalar>(json).unwrap(), scalar);
            let binary = postcard::to_stdvec(&scalar).unwrap();
            assert_eq!(postcard::from_bytes::<Scalar>(&binary).unwrap(), scalar);
        }
        let beyond = postcard::to_stdvec(&Scalar::Timestamp(last + 1)).unwrap();
        assert!(postcard::from_bytes::<Scalar>(&beyond).is_err());
        for json in [
            r#"{"date":19782}"#,
            r#"{"date":"2023-02-29"}"#,
            r#"{"date":"2024-2-29"}"#,
            r#"{"date":"0000-12-31"}"#,
            r#"{"timestamp":"2024-02-29"}"#,
            r#"{"timestamp":"2024-02-29T24:00:00Z"}"#,
            r#"{"timestamp":"2024-02-29T10:00:00.1234567890Z"}"#,
            r#"{"timestamp":"2024-02-29T10:00:00+24:00"}"#,
            r#"{"timestamp":"0001-01-01T00:00:00+00:01"}"#,
            r#"{"timestamp":"2024-02-29T10:00:00"}"#,
        ] {
            assert!(serde_json::from_str::<Scalar>(json).is_err(), "{json}");
        }
    }
}
