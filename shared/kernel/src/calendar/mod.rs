//! Date and timestamp operations. All evaluation tiers share these definitions.
//!
//! [`quipu_spec::calendar`] defines their representation. Values outside [`DATES`] and [`TIMESTAMPS`] are invalid.

#[doc(hidden)]
pub mod fixed;
mod pattern;
#[doc(hidden)]
pub mod simple;
#[cfg(test)]
mod tests;
mod text;
mod zone;

pub use pattern::{DatePatternError, format, has_only_date_fields, parse_date_as, parse_timestamp_as};
pub use text::{date_text, timestamp_text};
pub use text::{parse_date, parse_timestamp, parse_timestamp_in, write_day, write_moment};
pub use zone::Zone;

use quipu_spec::calendar::{DATES, MICROSECONDS_PER_DAY, TIMESTAMPS, YEARS, month_length};
use std::fmt;
use std::ops::RangeInclusive;

/// The error message for a date or timestamp that is out of range.
pub const NO_DATE: &str = "a date outside of the years 1 to 9999";

/// The unit of a date or timestamp, and the time zone in which it is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Precision {
    /// Days: a date.
    Day,
    /// Microseconds: a timestamp, interpreted in UTC.
    Microsecond,
    /// A timestamp, interpreted in a time zone.
    Zoned(Zone),
}

/// A part of a date or timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DateField {
    /// The year, from 1 to 9999.
    Year,
    /// The quarter, from 1 to 4.
    Quarter,
    /// The month, from 1 to 12.
    Month,
    /// The ISO 8601 week of the year, 1 to 53.
    Week,
    /// Day of the month.
    Day,
    /// The day of the week, from 1 for Monday to 7 for Sunday.
    Weekday,
    /// Day of the year, from 1.
    YearDay,
    /// The hour, from 0 to 23.
    Hour,
    /// The minute, from 0 to 59.
    Minute,
    /// The second, from 0 to 59, without its fraction.
    Second,
}

/// A length of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum DateUnit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    /// A week, starting on Monday.
    Week,
    Month,
    Quarter,
    Year,
}

/// Functions of one date or timestamp. In a time zone, some of them fail for values near the limits of [`TIMESTAMPS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DateFunction {
    /// Extracts a field.
    Field(DateField),
    /// Truncates to the start of a unit.
    Truncate(DateUnit),
    /// Converts a date to the timestamp of its midnight in UTC, or converts a timestamp to its date.
    Convert,
    /// Converts a date to the timestamp at which that day begins in the given time zone.
    BeginIn(Zone),
}

/// Date and timestamp functions with two operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DatePair {
    /// Adds a number of units to a date or timestamp. Fails if the result is outside the years 1 to 9999. If the
    /// resulting month is too short for the day, the month's last day is used.
    Add(DateUnit),
    /// Counts the whole units that can be added to the first value without passing the second. Never fails.
    Difference(DateUnit),
    /// Builds the date of a month's first day from two ints, the year and the month. Fails if either is out of range.
    FirstOfMonth,
    /// Builds a date from the first day of a month and a day number. Fails if the month does not have that day.
    DayOfMonth,
}

impl DateUnit {
    const NAMES: [(&'static str, Self); 10] = [
        ("microsecond", Self::Microsecond),
        ("millisecond", Self::Millisecond),
        ("second", Self::Second),
        ("minute", Self::Minute),
        ("hour", Self::Hour),
        ("day", Self::Day),
        ("week", Self::Week),
        ("month", Self::Month),
        ("quarter", Self::Quarter),
        ("year", Self::Year),
    ];

    /// Returns the unit with this singular or plural name.
    pub fn named(name: &str) -> Option<Self> {
        let singular = name.strip_suffix('s').unwrap_or(name);
        Self::NAMES.iter().find(|(known, _)| *known == singular).map(|(_, unit)| *unit)
    }

    /// Lists the units that apply to `precision`, for messages.
    pub fn names(precision: Precision) -> String {
        let units = Self::NAMES.iter().filter(|(_, unit)| unit.applies_to(precision));
        units.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    }

    /// Returns whether the unit applies to values of `precision`.
    pub fn applies_to(self, precision: Precision) -> bool {
        precision != Precision::Day || matches!(self.length(), Length::Months(_) | Length::Days(_))
    }

    fn length(self) -> Length {
        match self {
            Self::Microsecond => Length::Microseconds(1),
            Self::Millisecond => Length::Microseconds(1_000),
            Self::Second => Length::Microseconds(1_000_000),
            Self::Minute => Length::Microseconds(60_000_000),
            Self::Hour => Length::Microseconds(3_600_000_000),
            Self::Day => Length::Days(1),
            Self::Week => Length::Days(7),
            Self::Month => Length::Months(1),
            Self::Quarter => Length::Months(3),
            Self::Year => Length::Months(12),
        }
    }
}

/// The length of a [`DateUnit`], in microseconds, days or months. Months vary in length, so they cannot be expressed in
/// days.
enum Length {
    Microseconds(i64),
    Days(i64),
    Months(i64),
}

impl Precision {
    fn range(self) -> &'static RangeInclusive<i64> {
        match self {
            Self::Day => &DATES,
            Self::Microsecond | Self::Zoned(_) => &TIMESTAMPS,
        }
    }

    /// Clamps an input value to the supported range.
    #[inline(always)]
    fn nearest(self, value: i64) -> i64 {
        value.clamp(*self.range().start(), *self.range().end())
    }

    /// Splits a value into its day number and the microseconds since midnight. In a time zone, the local day can be one
    /// day outside the range [`DATES`].
    #[inline(always)]
    fn split(self, value: i64) -> (i64, i64) {
        let value = self.nearest(value);
        let value = match self {
            Self::Day => return (value, 0),
            Self::Microsecond => value,
            Self::Zoned(zone) => value + zone.offset(value),
        };
        (value.div_euclid(MICROSECONDS_PER_DAY), value.rem_euclid(MICROSECONDS_PER_DAY))
    }

    /// Inverts [`Precision::split`]. Returns `None` if the result is out of range.
    #[inline(always)]
    fn join(self, days: i64, rest: i64) -> Option<i64> {
        let value = match self {
            Self::Day => days,
            Self::Microsecond => days * MICROSECONDS_PER_DAY + rest,
            Self::Zoned(zone) => zone.moment(days * MICROSECONDS_PER_DAY + rest),
        };
        self.range().contains(&value).then_some(value)
    }
}

/// Writes the time zone, unless it is UTC.
impl fmt::Display for Precision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zoned(zone) => write!(f, " in {zone:?}"),
            Self::Day | Self::Microsecond => Ok(()),
        }
    }
}

/// Returns 1 for Monday to 7 for Sunday.
#[inline(always)]
fn weekday(days: i64) -> i64 {
    // Count the days from a distant Monday, which is 7 * 150,000 + 3 days before 1970-01-01.
    i64::from((days + 1_050_003) as u32 % 7) + 1
}

/// The offset that makes the day numbers in [`DATES`], and the days just outside that range, positive. It is the number
/// of days from 0000-03-01 to 1970-01-01, plus 400 years.
const SHIFT_DAYS: i64 = 719_468 + 146_097;
const SHIFT_YEARS: u32 = 400;

/// Converts a day number to year, month and day, like [`quipu_spec::calendar::civil`]. This version supports only
/// [`DATES`] and the adjacent days, so it can use 32-bit arithmetic, which vectorises. The algorithm is by Neri and
/// Schneider (Euclidean affine functions and their application to calendar algorithms, 2022).
#[inline(always)]
fn civil(days: i64) -> [i64; 3] {
    let [year, day_of_year] = year_from_march(days);
    let months = 2141 * day_of_year + 197_913;
    let is_next = day_of_year >= 306;
    let month = (months >> 16) - if is_next { 12 } else { 0 };
    let day = (months & 0xffff) / 2141 + 1;
    [i64::from(year + u32::from(is_next)) - i64::from(SHIFT_YEARS), month.into(), day.into()]
}

/// Converts a day number to its year plus `SHIFT_YEARS`, and the days elapsed in that year. Years start on 1 March
/// here.
#[inline(always)]
fn year_from_march(days: i64) -> [u32; 2] {
    let days = 4 * (days + SHIFT_DAYS) as u32 + 3;
    let century = days / 146_097;
    let quarters = (days % 146_097) | 3;
    let product = 2_939_745 * u64::from(quarters);
    let year = (product >> 32) as u32;
    [100 * century + year, product as u32 / 2_939_745 / 4]
}

/// Inverts [`civil`], for a month from 1 to 12.
#[inline(always)]
fn days_of(year: i64, month: i64, day: i64) -> i64 {
    let is_before = month <= 2;
    let year = year as u32 + SHIFT_YEARS - u32::from(is_before);
    let month = month as u32 + if is_before { 12 } else { 0 };
    let century = year / 100;
    let days = 1461 * year / 4 - century + century / 4 + (979 * month - 2919) / 32;
    i64::from(days) + day - 1 - SHIFT_DAYS
}

impl DateFunction {
    /// Applies the function to a date or timestamp. Returns `None` if the result is out of range.
    #[inline(always)]
    pub fn apply(self, precision: Precision, value: i64) -> Option<i64> {
        let (days, rest) = precision.split(value);
        match self {
            Self::Field(field) => Some(field.extract(days, rest)),
            Self::Convert => match precision {
                Precision::Day => Precision::Microsecond.join(days, 0),
                _ => Precision::Day.join(days, 0),
            },
            Self::BeginIn(zone) => Precision::Zoned(zone).join(days, 0),
            Self::Truncate(unit) => match unit.length() {
                // For units shorter than a day, subtract the time elapsed within the unit directly from the timestamp.
                // This works in every time zone.
                Length::Microseconds(length) => Some(precision.nearest(value) - rest % length),
                Length::Days(1) => precision.join(days, 0),
                // 0001-01-01 is a Monday, so truncating to the start of a week never gives a date before the supported
                // range.
                Length::Days(_) => precision.join(days - (weekday(days) - 1), 0),
                Length::Months(length) => {
                    let [year, month, _] = civil(days);
                    precision.join(days_of(year, month - (month - 1) % length, 1), 0)
                }
            },
        }
    }

    /// Returns whether the function fails for some operands.
    pub fn can_fail(self, precision: Precision) -> bool {
        match self {
            Self::Field(_) => false,
            Self::BeginIn(_) => true,
            Self::Convert | Self::Truncate(_) => matches!(precision, Precision::Zoned(_)),
        }
    }
}

impl DateField {
    /// Returns whether values of `precision` have this field.
    pub fn applies_to(self, precision: Precision) -> bool {
        precision != Precision::Day || !matches!(self, Self::Hour | Self::Minute | Self::Second)
    }

    #[inline(always)]
    fn extract(self, days: i64, rest: i64) -> i64 {
        match self {
            Self::Year => civil(days)[0],
            Self::Quarter => (civil(days)[1] + 2) / 3,
            Self::Month => civil(days)[1],
            Self::Day => civil(days)[2],
            Self::Weekday => weekday(days),
            Self::YearDay => days - days_of(civil(days)[0], 1, 1) + 1,
            Self::Week => {
                // A week belongs to the year that contains its Thursday.
                let thursday = days + 4 - weekday(days);
                (thursday - days_of(civil(thursday)[0], 1, 1)) / 7 + 1
            }
            Self::Hour => rest / 3_600_000_000,
            Self::Minute => rest / 60_000_000 % 60,
            Self::Second => rest / 1_000_000 % 60,
        }
    }
}

impl DatePair {
    /// Applies the function. Returns `None` if the result does not exist.
    #[inline(always)]
    pub fn apply(self, precision: Precision, a: i64, b: i64) -> Option<i64> {
        match self {
            Self::Add(unit) => add(precision, a, b, unit),
            Self::Difference(unit) => Some(difference(precision, a, b, unit)),
            Self::FirstOfMonth => (YEARS.contains(&a) && (1..=12).contains(&b)).then(|| days_of(a, b, 1)),
            Self::DayOfMonth => {
                let [year, month, _] = civil(Precision::Day.split(a).0);
                (1..=month_length(year, month)).contains(&b).then(|| days_of(year, month, b))
            }
        }
    }

    /// Returns whether the function fails for some operands.
    pub fn can_fail(self) -> bool {
        !matches!(self, Self::Difference(_))
    }
}

#[inline(always)]
fn add(precision: Precision, value: i64, count: i64, unit: DateUnit) -> Option<i64> {
    let value = precision.nearest(value);
    // Adding 0 must return the value unchanged. A round trip through local time could change it, because a local time
    // occurs twice when the clocks go back.
    if count == 0 {
        return Some(value);
    }
    let (days, rest) = precision.split(value);
    match unit.length() {
        Length::Microseconds(length) => {
            let sum = value.checked_add(count.checked_mul(length)?)?;
            (precision != Precision::Day && TIMESTAMPS.contains(&sum)).then_some(sum)
        }
        Length::Days(length) => {
            let days = days.checked_add(count.checked_mul(length)?).filter(|days| DATES.contains(days))?;
            precision.join(days, rest)
        }
        Length::Months(length) => {
            let [year, month, day] = civil(days);
            let months = (12 * year + month - 1).checked_add(count.checked_mul(length)?)?;
            let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
            if !YEARS.contains(&year) {
                return None;
            }
            precision.join(days_of(year, month, day.min(month_length(year, month))), rest)
        }
    }
}

#[inline(always)]
fn difference(precision: Precision, from: i64, to: i64, unit: DateUnit) -> i64 {
    let ((from_days, from_rest), (to_days, to_rest)) = (precision.split(from), precision.split(to));
    match unit.length() {
        // Units shorter than a day measure elapsed time, which does not depend on the time zone.
        Length::Microseconds(length) => (precision.nearest(to) - precision.nearest(from)) / length,
        Length::Days(length) if precision == Precision::Day => (to_days - from_days) / length,
        Length::Days(length) => {
            ((to_days - from_days) * MICROSECONDS_PER_DAY + to_rest - from_rest) / (length * MICROSECONDS_PER_DAY)
        }
        Length::Months(length) => {
            let [[from_year, from_month, from_day], [to_year, to_month, to_day]] = [civil(from_days), civil(to_days)];
            let months = 12 * (to_year - from_year) + to_month - from_month;
            // The last month counts only if `to` reaches the day of the month and the time of day of `from`. That day
            // is clamped to the length of the month of `to`.
            let due = (from_day.min(month_length(to_year, to_month)), from_rest);
            let is_short = match months.signum() {
                1 => (to_day, to_rest) < due,
                -1 => (to_day, to_rest) > due,
                _ => false,
            };
            (months - if is_short { months.signum() } else { 0 }) / length
        }
    }
}
