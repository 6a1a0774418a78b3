//! Dates and timestamps in user-defined formats, as in `strftime` and `strptime`.

use super::text::microseconds_of;
use super::{Precision, Zone, simple};
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::Offset;
use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS, civil, date_of};

/// The maximum length of a pattern in bytes. Each byte of a pattern can expand to about 20 bytes of output.
pub(super) const PATTERN_BYTES_MAX: usize = 256;

/// An error in formatting or parsing with a pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatePatternError {
    /// The pattern exceeds its length limit.
    #[error("it is longer than {PATTERN_BYTES_MAX} bytes")]
    TooLong,
    /// The pattern has a specifier whose meaning depends on the locale.
    #[error("%{0} depends on the locale: spell out the fields, as in %Y-%m-%d %H:%M:%S")]
    LocaleDependent(char),
    /// The parsed value is outside the supported range.
    #[error("it is outside of the years 1 to 9999")]
    OutOfRange,
    /// The text has fewer than four digits for `%Y`.
    #[error("%Y is a year of four digits, and %y one of two")]
    ShortYear,
    /// The text names an unknown time zone.
    #[error("there is no time zone {0}")]
    UnknownZone(String),
    /// `jiff` rejected the pattern or the value, with this message.
    #[error("{0}")]
    Invalid(String),
}

impl From<jiff::Error> for DatePatternError {
    fn from(error: jiff::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Rejects patterns that are too long or depend on the locale.
fn check(pattern: &str) -> Result<(), DatePatternError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(DatePatternError::TooLong);
    }
    match specifiers(pattern).find(|letter| matches!(letter, b'c' | b'r' | b'x' | b'X')) {
        Some(letter) => Err(DatePatternError::LocaleDependent(letter.into())),
        None => Ok(()),
    }
}

/// Returns the letter of each conversion specifier, without its flags and width.
fn specifiers(pattern: &str) -> impl Iterator<Item = u8> {
    let mut bytes = pattern.bytes();
    std::iter::from_fn(move || {
        bytes.find(|byte| *byte == b'%')?;
        bytes.find(|byte| !matches!(byte, b'_' | b'-' | b'^' | b'#' | b':' | b'.' | b'0'..=b'9'))
    })
}

/// Returns whether a pattern gives the same text for a timestamp and for its date.
pub fn has_only_date_fields(pattern: &str) -> bool {
    specifiers(pattern).all(|letter| b"%AaBbCDdeFGghjmnqtUuVWwYy".contains(&letter))
}

/// Formats a date or timestamp with a `strftime` pattern.
///
/// # Errors
/// If the pattern is invalid.
pub fn format(precision: Precision, value: i64, pattern: &str) -> Result<String, DatePatternError> {
    let mut text = String::with_capacity(pattern.len() + 8);
    simple::write(precision, value, pattern, &mut text)
        .map_or_else(|| format_any(precision, value, pattern), |()| Ok(text))
}

pub(super) fn format_any(precision: Precision, value: i64, pattern: &str) -> Result<String, DatePatternError> {
    check(pattern)?;
    let (days, rest) = precision.split(value);
    let [year, month, day] = civil(days);
    let date = Date::new(year as i16, month as i8, day as i8)?;
    let seconds = rest / 1_000_000;
    let mut parts = BrokenDownTime::from(date);
    if precision != Precision::Day {
        let nanoseconds = rest % 1_000_000 * 1_000;
        let time =
            Time::new((seconds / 3600) as i8, (seconds / 60 % 60) as i8, (seconds % 60) as i8, nanoseconds as i32)?;
        parts = BrokenDownTime::from(DateTime::from_parts(date, time));
        let (name, offset) = match precision {
            Precision::Zoned(zone) => (zone.name(), zone.offset(value) / 1_000_000),
            _ => ("UTC", 0),
        };
        parts.set_offset(Offset::from_seconds(offset as i32).ok());
        parts.set_iana_time_zone(Some(name.to_owned()));
        // `%s` rounds down, like `%S`. By itself, `jiff` would round towards 1970.
        parts.set_timestamp(jiff::Timestamp::from_second(value.div_euclid(1_000_000)).ok());
    }
    Ok(parts.to_string(pattern)?)
}

fn days_of(date: Date) -> Result<i64, DatePatternError> {
    let days = date_of(date.year().into(), date.month().into(), date.day().into());
    days.ok_or(DatePatternError::OutOfRange)
}

pub(super) fn parse(pattern: &str, text: &str) -> Result<BrokenDownTime, DatePatternError> {
    check(pattern)?;
    // The parser's error message may quote the whole input text, so truncate the message.
    let parts = strtime::parse(pattern, text)
        .map_err(|error| DatePatternError::Invalid(format!("{:.300}", error.to_string())))?;
    // Detect years written with fewer than four digits, because `%Y` would parse "24" as the year 24.
    let is_short = parts.year().is_some_and(|year| (0..1000).contains(&year) && !text.contains(&format!("{year:04}")));
    if is_short && (pattern.contains("%Y") || specifiers(pattern).any(|letter| letter == b'F')) {
        return Err(DatePatternError::ShortYear);
    }
    Ok(parts)
}

/// Parses a date with a `strptime` pattern.
///
/// # Errors
/// If the pattern is invalid, or the text is not a matching date.
pub fn parse_date_as(pattern: &str, text: &str) -> Result<i64, DatePatternError> {
    if let Some((days, _)) = simple::parse(pattern, text) {
        return Ok(days);
    }
    let date = parse(pattern, text)?.to_date()?;
    days_of(date)
}

/// Parses a timestamp with a `strptime` pattern. A text with neither offset nor zone is interpreted in `zone`, or else
/// in UTC.
///
/// # Errors
/// If the pattern is invalid, or the text is not a matching timestamp.
pub fn parse_timestamp_as(pattern: &str, text: &str, zone: Option<Zone>) -> Result<i64, DatePatternError> {
    let moment = match simple::parse(pattern, text) {
        Some((days, seconds)) => {
            let local = days * MICROSECONDS_PER_DAY + seconds * 1_000_000;
            zone.map_or(local, |zone| zone.moment(local))
        }
        None => moment_of(&parse(pattern, text)?, zone)?,
    };
    Some(moment).filter(|moment| TIMESTAMPS.contains(moment)).ok_or(DatePatternError::OutOfRange)
}

pub(super) fn moment_of(parts: &BrokenDownTime, zone: Option<Zone>) -> Result<i64, DatePatternError> {
    if let Some(moment) = parts.timestamp() {
        return Ok(moment.as_microsecond());
    }
    let both = parts.to_datetime()?;
    let local = days_of(both.date())? * MICROSECONDS_PER_DAY + microseconds_of(both.time());
    let named = match parts.iana_time_zone() {
        Some(name) => Some(Zone::named(name).ok_or_else(|| DatePatternError::UnknownZone(name.to_owned()))?),
        None => zone,
    };
    Ok(match (parts.offset(), named) {
        (Some(offset), _) => local - 1_000_000 * i64::from(offset.seconds()),
        (None, Some(zone)) => zone.moment(local),
        (None, None) => local,
    })
}
