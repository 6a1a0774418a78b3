//! Parses the cron patterns of recurring jobs and the time given to `--at`. The current time is always an argument.
//!
//! Time zones come from the system's IANA database, or from the bundled one if the system has none. All times are
//! milliseconds since the Unix epoch.

use croner::errors::CronError;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::{DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan, Zoned};

/// The maximum length in bytes of a pattern, a time or a zone name. Real ones are far shorter.
const TEXT_BYTES_MAX: usize = 256;
/// The search horizon in years. A pattern with no match within it has no next occurrence.
const YEARS_MAX: i16 = 5;
/// The number of years within which every combination of leap year and weekday occurs.
const CYCLE_YEARS: i16 = 40;
/// The year from which a pattern's first occurrence is searched; any year would do.
const CYCLE_START_YEAR: i16 = 2000;
/// The last year that patterns support.
const YEAR_MAX: i16 = 5000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    #[error("the {what} is longer than {TEXT_BYTES_MAX} bytes")]
    TooLong { what: &'static str },
    #[error("there is no time zone {name:?}; give an IANA name such as Europe/Paris, or UTC")]
    UnknownZone { name: String },
    /// The pattern has too few or too many fields.
    #[error(
        "the cron pattern {pattern:?} has {fields} fields; write five (minute hour day month weekday), or six with \
         seconds first, or @hourly, @daily, @weekly, @monthly or @yearly"
    )]
    Fields { pattern: String, fields: usize },
    #[error("the cron pattern {pattern:?} does not parse: {problem}; such as '30 6 * * MON-FRI', at 06:30 on workdays")]
    Pattern { pattern: String, problem: String },
    /// The pattern names no day that exists.
    #[error("the cron pattern {pattern:?} never matches; check its day and month")]
    Never { pattern: String },
    #[error(
        "{text:?} is not a time; write 2026-12-01T06:00:00Z, or '2026-12-01 06:00' or 06:00 in the time zone of --tz"
    )]
    Time { text: String },
    #[error("{text:?} is out of range; give a time from 1970 on")]
    Range { text: String },
}

/// A cron pattern, which determines when a recurring job is due.
///
/// Five fields (minute, hour, day of the month, month, day of the week), or six with seconds first; or `@hourly`,
/// `@daily`, `@weekly`, `@monthly`, `@yearly`, `@annually`. Names of months and days, lists, ranges and steps are
/// accepted, as are `L`, `W` and `#` for last, nearest workday and n-th.
///
/// The rest follows Vixie cron. A day must match both day fields if one of them begins with `*`, and either otherwise.
/// A pattern has fixed times unless its second, minute or hour begins with `*`. A fixed time that the clocks skip runs
/// at the end of the gap, and one that they repeat runs the first time only. Other patterns follow elapsed time.
#[derive(Clone, Debug)]
pub struct CronPattern {
    /// The pattern's six fields, seconds first.
    fields: String,
    zone: TimeZone,
}

impl CronPattern {
    /// Parses a pattern whose times are in `time_zone`, an IANA name.
    pub fn parse(pattern: &str, time_zone: &str) -> Result<Self, CalendarError> {
        let zone = zone(time_zone)?;
        if pattern.len() > TEXT_BYTES_MAX {
            return Err(CalendarError::TooLong { what: "cron pattern" });
        }
        let fields = six_fields(pattern)?;
        parser(false)
            .parse(&format!("{fields} *"))
            .map_err(|error| CalendarError::Pattern { pattern: pattern.to_owned(), problem: problem(&error) })?;
        let read = Self { fields, zone };
        let somewhen = DateTime::constant(CYCLE_START_YEAR, 1, 1, 0, 0, 0, 0).to_zoned(TimeZone::UTC);
        let found = somewhen.ok().and_then(|from| read.first_after(&from, CYCLE_YEARS));
        if found.is_none() {
            return Err(CalendarError::Never { pattern: pattern.to_owned() });
        }
        Ok(read)
    }

    /// Returns the first occurrence after `unix_ms`, or `None` if it is more than [`YEARS_MAX`] years away.
    pub fn next_after(&self, unix_ms: u64) -> Option<u64> {
        // Patterns have a resolution of one second, so the milliseconds can be dropped.
        let second = i64::try_from(unix_ms / 1000).ok()?;
        let from = Timestamp::from_second(second).ok()?.to_zoned(self.zone.clone());
        let next = self.first_after(&from, YEARS_MAX)?;
        u64::try_from(next.timestamp().as_millisecond()).ok().filter(|next| *next > unix_ms)
    }

    /// Returns the first occurrence after `from`. The search goes day by day, for at most `years` years.
    fn first_after(&self, from: &Zoned, years: i16) -> Option<Zoned> {
        let first = from.year();
        let last = first.saturating_add(years).min(YEAR_MAX);
        let starred: Vec<bool> = self.fields.split(' ').map(|field| field.starts_with(['*', '?'])).collect();
        let [second, minute, hour, day, _, weekday] = starred[..] else { return None };
        let pattern = parser(day || weekday).parse(&format!("{} {first}-{last}", self.fields)).ok()?;
        if second || minute || hour {
            return pattern.find_next_occurrence(from, false).ok();
        }
        // The croner crate treats a pattern as fixed only if it has a single time of day, so search in local time here.
        let mut local = from.datetime();
        loop {
            local = pattern.find_next_occurrence(&local, false).ok()?;
            let moment = first_moment_from(local, from.time_zone())?;
            if moment > from.timestamp() {
                return Some(moment.to_zoned(from.time_zone().clone()));
            }
        }
    }
}

/// Returns the first instant at which the local time in `zone` is `local` or later.
fn first_moment_from(local: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let candidates = zone.to_ambiguous_timestamp(local);
    let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
    let earlier = candidates.earlier().ok()?;
    if is_skipped { zone.following(earlier).next().map(|change| change.timestamp()) } else { Some(earlier) }
}

fn parser(needs_both_days: bool) -> CronParser {
    CronParser::builder().seconds(Seconds::Required).year(Year::Required).dom_and_dow(needs_both_days).build()
}

/// Normalises a pattern to six fields, seconds first, expanding shorthands such as `@daily`.
fn six_fields(pattern: &str) -> Result<String, CalendarError> {
    let lower = pattern.trim().to_ascii_lowercase();
    if lower.starts_with('@') {
        let fields = match lower.as_str() {
            "@yearly" | "@annually" => "0 0 0 1 1 *",
            "@monthly" => "0 0 0 1 * *",
            "@weekly" => "0 0 0 * * SUN",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@hourly" => "0 0 * * * *",
            _ => {
                let problem = "the shorthands are @hourly, @daily, @weekly, @monthly and @yearly".to_owned();
                return Err(CalendarError::Pattern { pattern: pattern.to_owned(), problem });
            }
        };
        return Ok(fields.to_owned());
    }
    let fields: Vec<&str> = pattern.split_whitespace().collect();
    match fields.len() {
        5 => Ok(format!("0 {}", fields.join(" "))),
        6 => Ok(fields.join(" ")),
        count => Err(CalendarError::Fields { pattern: pattern.to_owned(), fields: count }),
    }
}

/// Returns the parser's message in a form that fits inside a sentence.
fn problem(error: &CronError) -> String {
    let text = match error {
        CronError::InvalidPattern(text) | CronError::IllegalCharacters(text) | CronError::ComponentError(text) => {
            text.replace("CronPattern contains illegal", "illegal")
        }
        other => other.to_string(),
    };
    let text = text.trim_end_matches('.');
    let mut characters = text.chars();
    characters.next().map_or_else(String::new, |first| first.to_lowercase().chain(characters).collect())
}

fn zone(name: &str) -> Result<TimeZone, CalendarError> {
    if name.len() > TEXT_BYTES_MAX {
        return Err(CalendarError::TooLong { what: "name of the time zone" });
    }
    TimeZone::get(name).map_err(|_| CalendarError::UnknownZone { name: name.to_owned() })
}

/// Parses a time. A time with `Z` or an offset is absolute; any other time is in `time_zone`, an IANA name. A bare time
/// of day means its next occurrence after now. A time in a daylight saving gap is moved by the length of the gap, and
/// an ambiguous time resolves to its first occurrence.
pub fn parse_time(text: &str, now_unix_ms: u64, time_zone: &str) -> Result<u64, CalendarError> {
    let zone = zone(time_zone)?;
    if text.len() > TEXT_BYTES_MAX {
        return Err(CalendarError::TooLong { what: "time" });
    }
    let text = text.trim();
    let not_a_time = || CalendarError::Time { text: text.to_owned() };
    let out_of_range = || CalendarError::Range { text: text.to_owned() };
    let in_zone = |time: DateTime| time.to_zoned(zone.clone()).map(|zoned| zoned.timestamp());
    let found = if let Ok(moment) = text.parse::<Timestamp>() {
        moment
    } else if is_time_of_day(text) {
        let time: Time = text.parse().map_err(|_| not_a_time())?;
        let now = i64::try_from(now_unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let now = now.ok_or_else(out_of_range)?;
        let today = now.to_zoned(zone.clone()).date();
        let days = (0..=2).filter_map(|days| today.checked_add(days.days()).ok());
        let mut moments = days.filter_map(|day| in_zone(day.to_datetime(time)).ok());
        moments.find(|moment| *moment > now).ok_or_else(out_of_range)?
    } else if text.starts_with(|c: char| c.is_ascii_digit()) && !text.ends_with(['Z', 'z']) {
        in_zone(text.parse().map_err(|_| not_a_time())?).map_err(|_| out_of_range())?
    } else {
        return Err(not_a_time());
    };
    u64::try_from(found.as_millisecond()).map_err(|_| out_of_range())
}

/// Returns whether `text` looks like `06:00` or `06:00:30`.
fn is_time_of_day(text: &str) -> bool {
    let parts: Vec<&str> = text.split(':').collect();
    (2..=3).contains(&parts.len())
        && parts.iter().all(|part| part.len() == 2 && part.bytes().all(|b| b.is_ascii_digit()))
}

/// Formats a Unix time as RFC 3339, in UTC.
pub fn rfc3339(unix_ms: u64) -> String {
    let moment = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    moment.map_or_else(|| format!("{unix_ms} ms after 1970"), |moment| moment.to_string())
}

#[cfg(test)]
mod tests;
