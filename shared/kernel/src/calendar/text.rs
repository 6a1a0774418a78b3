//! Dates and timestamps in ISO 8601 format.

use super::{Precision, Zone};
use jiff::civil::Time;
use jiff::fmt::temporal::Pieces;
use quipu_spec::calendar::{self, MICROSECONDS_PER_DAY, TIMESTAMPS, write_date, write_timestamp};

/// The maximum length in bytes of a text that is parsed as a timestamp.
const TEXT_BYTES_MAX: usize = 64;

/// Appends a date as `2024-02-29`, clamped to the supported range.
pub fn write_day(out: &mut Vec<u8>, days: i64) {
    write_date(out, Precision::Day.nearest(days));
}

/// Appends a timestamp as `2024-02-29T13:05:00.25Z`, clamped to the supported range.
pub fn write_moment(out: &mut Vec<u8>, microseconds: i64) {
    write_timestamp(out, Precision::Microsecond.nearest(microseconds), 1_000_000, true);
}

/// Formats a date.
pub fn date_text(days: i64) -> String {
    calendar::date_text(Precision::Day.nearest(days))
}

/// Formats a timestamp.
pub fn timestamp_text(microseconds: i64) -> String {
    calendar::timestamp_text(Precision::Microsecond.nearest(microseconds))
}

/// Parses a date such as `2024-02-29`.
pub fn parse_date(text: &[u8]) -> Option<i64> {
    calendar::parse_date(text.trim_ascii())
}

/// Parses a timestamp such as `2024-02-29T10:00:00+01:00`. The offset defaults to UTC, and the time to midnight. Digits
/// below a microsecond are truncated.
pub fn parse_timestamp(text: &[u8]) -> Option<i64> {
    parse_timestamp_in(text, None)
}

/// Like [`parse_timestamp`], but interprets a text without an offset in `zone`.
pub fn parse_timestamp_in(text: &[u8], zone: Option<Zone>) -> Option<i64> {
    match (super::fixed::timestamp(text), zone) {
        (Some((moment, true)), _) | (Some((moment, false)), None) => Some(moment),
        (Some((local, false)), Some(zone)) => Some(zone.moment(local)).filter(|moment| TIMESTAMPS.contains(moment)),
        (None, _) => parse_any_timestamp(text, zone),
    }
}

pub(super) fn parse_any_timestamp(text: &[u8], zone: Option<Zone>) -> Option<i64> {
    let text = text.trim_ascii();
    let moment = |local: i64| Some(zone.map_or(local, |zone| zone.moment(local)));
    let found = if let Some(days) = calendar::parse_date(text) {
        moment(days * MICROSECONDS_PER_DAY)
    } else if text.len() <= TEXT_BYTES_MAX {
        let parsed = Pieces::parse(text).ok().filter(|parsed| parsed.time_zone_annotation().is_none())?;
        let (date, time) = (parsed.date(), parsed.time()?);
        let days = calendar::date_of(date.year().into(), date.month().into(), date.day().into())?;
        let local = days * MICROSECONDS_PER_DAY + microseconds_of(time);
        match parsed.to_numeric_offset() {
            Some(offset) => Some(local - 1_000_000 * i64::from(offset.seconds())),
            None => moment(local),
        }
    } else {
        None
    };
    found.filter(|moment| TIMESTAMPS.contains(moment))
}

/// Returns the whole microseconds since midnight.
pub(super) fn microseconds_of(time: Time) -> i64 {
    let seconds = 3600 * i64::from(time.hour()) + 60 * i64::from(time.minute()) + i64::from(time.second());
    1_000_000 * seconds + i64::from(time.subsec_nanosecond() / 1_000)
}
