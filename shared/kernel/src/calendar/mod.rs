//! Dates and timestamps: the one definition of what formulas do with them.
//!
//! [`quipu_spec::calendar`] says what the numbers mean. What is outside of [`DATES`] and [`TIMESTAMPS`] does not exist.

mod pattern;
#[cfg(test)]
mod tests;
mod text;
mod zone;

pub use pattern::{format, parse_date_as, parse_timestamp_as};
pub use text::{date_text, timestamp_text};
pub use text::{parse_date, parse_timestamp, parse_timestamp_in, write_day, write_moment};
pub use zone::Zone;

use quipu_spec::calendar::{DATES, MICROSECONDS_A_DAY, TIMESTAMPS, YEARS, month_length};
use std::fmt;
use std::ops::RangeInclusive;

/// The error text for a value that is no date or timestamp although its type is.
pub const NO_DATE: &str = "a date outside of the years 1 to 9999";

/// The unit of a value, and its time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Precision {
    /// Days: a date.
    Day,
    /// Microseconds: a timestamp, seen in UTC.
    Microsecond,
    /// A timestamp, seen in a time zone.
    Zoned(Zone),
}

/// A part of a date or timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DateField {
    /// 1 to 9999.
    Year,
    /// 1 to 4.
    Quarter,
    /// 1 to 12.
    Month,
    /// Of the year as ISO 8601 counts them: 1 to 53.
    Week,
    /// Of the month.
    Day,
    /// 1 for Monday to 7 for Sunday.
    Weekday,
    /// Day of the year, from 1.
    YearDay,
    /// 0 to 23.
    Hour,
    /// 0 to 59.
    Minute,
    /// 0 to 59, without its fraction.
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
    /// From Monday.
    Week,
    Month,
    Quarter,
    Year,
}

/// Functions of one date or timestamp. With a time zone some fail at the ends of [`TIMESTAMPS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DateFunction {
    /// A part of it.
    Field(DateField),
    /// The beginning of the unit that it is in.
    Truncate(DateUnit),
    /// The timestamp where a date begins in UTC, or the date of a timestamp.
    Convert,
    /// The timestamp where a date begins in a time zone.
    BeginIn(Zone),
}

/// Functions of a date or timestamp and something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DatePair {
    /// It and a number of units; fails outside of the years 1 to 9999. A day that the month does not have becomes its last.
    Add(DateUnit),
    /// The whole units up to another one: as many as can be added without going beyond it. Never fails.
    Difference(DateUnit),
    /// Of two ints, a year and a month: its first day. Fails where there is none.
    FirstOfMonth,
    /// Of such a first day and an int: that day of the month. Fails where there is none.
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

    /// The unit of this name, in singular or plural.
    pub fn named(name: &str) -> Option<Self> {
        let singular = name.strip_suffix('s').unwrap_or(name);
        Self::NAMES.iter().find(|(known, _)| *known == singular).map(|(_, unit)| *unit)
    }

    /// The names of all units that values of this precision have, for messages.
    pub fn names(precision: Precision) -> String {
        let units = Self::NAMES.iter().filter(|(_, unit)| unit.is_of(precision));
        units.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    }

    /// Whether values of this precision have such units.
    pub fn is_of(self, precision: Precision) -> bool {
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

/// How long a unit is: months and days have no common measure.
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

    /// Clamps a value of an input to the range that exists.
    #[inline(always)]
    fn nearest(self, value: i64) -> i64 {
        value.clamp(*self.range().start(), *self.range().end())
    }

    /// A value's day and what has passed of it. In a time zone the day can be one beyond [`DATES`].
    #[inline(always)]
    fn split(self, value: i64) -> (i64, i64) {
        let value = self.nearest(value);
        let value = match self {
            Self::Day => return (value, 0),
            Self::Microsecond => value,
            Self::Zoned(zone) => value + zone.offset(value),
        };
        (value.div_euclid(MICROSECONDS_A_DAY), value.rem_euclid(MICROSECONDS_A_DAY))
    }

    /// The inverse of [`Precision::split`], if it is in the range.
    #[inline(always)]
    fn join(self, days: i64, rest: i64) -> Option<i64> {
        let value = match self {
            Self::Day => days,
            Self::Microsecond => days * MICROSECONDS_A_DAY + rest,
            Self::Zoned(zone) => zone.moment(days * MICROSECONDS_A_DAY + rest),
        };
        self.range().contains(&value).then_some(value)
    }
}

/// The time zone in which a timestamp is seen, where that is not UTC.
impl fmt::Display for Precision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zoned(zone) => write!(f, " in {zone:?}"),
            Self::Day | Self::Microsecond => Ok(()),
        }
    }
}

/// 1 for Monday to 7 for Sunday.
#[inline(always)]
fn weekday(days: i64) -> i64 {
    // A Monday is 7 * 150,000 days and 3 before 1970-01-01.
    i64::from((days + 1_050_003) as u32 % 7) + 1
}

/// Days from 0000-03-01 to 1970-01-01, and 400 years more, so that every day of [`DATES`] and its neighbours count up.
const SHIFT_DAYS: i64 = 719_468 + 146_097;
const SHIFT_YEARS: u32 = 400;

/// Year, month and day, as [`quipu_spec::calendar::civil`], but for [`DATES`] and the days beside them alone: numbers of
/// 32 bits go through vectors. The algorithm is that of Neri and Schneider (Euclidean affine functions and their
/// application to calendar algorithms, 2022).
#[inline(always)]
fn civil(days: i64) -> [i64; 3] {
    let [year, day_of_year] = year_from_march(days);
    let months = 2141 * day_of_year + 197_913;
    let is_next = day_of_year >= 306;
    let month = (months >> 16) - if is_next { 12 } else { 0 };
    let day = (months & 0xffff) / 2141 + 1;
    [i64::from(year + u32::from(is_next)) - i64::from(SHIFT_YEARS), month.into(), day.into()]
}

/// The year that began in March, and the days that have passed of it.
#[inline(always)]
fn year_from_march(days: i64) -> [u32; 2] {
    let days = 4 * (days + SHIFT_DAYS) as u32 + 3;
    let century = days / 146_097;
    let quarters = (days % 146_097) | 3;
    let product = 2_939_745 * u64::from(quarters);
    let year = (product >> 32) as u32;
    [100 * century + year, product as u32 / 2_939_745 / 4]
}

/// The inverse of [`civil`], for a month of 1 to 12.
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
    /// Its value for a date or timestamp.
    #[inline(always)]
    pub fn of(self, precision: Precision, value: i64) -> Option<i64> {
        let (days, rest) = precision.split(value);
        match self {
            Self::Field(field) => Some(field.of(days, rest)),
            Self::Convert => match precision {
                Precision::Day => Precision::Microsecond.join(days, 0),
                _ => Precision::Day.join(days, 0),
            },
            Self::BeginIn(zone) => Precision::Zoned(zone).join(days, 0),
            Self::Truncate(unit) => match unit.length() {
                // What has passed of it is the same in every zone.
                Length::Microseconds(length) => Some(precision.nearest(value) - rest % length),
                Length::Days(1) => precision.join(days, 0),
                // The first day of all is a Monday.
                Length::Days(_) => precision.join(days - (weekday(days) - 1), 0),
                Length::Months(length) => {
                    let [year, month, _] = civil(days);
                    precision.join(days_of(year, month - (month - 1) % length, 1), 0)
                }
            },
        }
    }

    /// Whether it has no value for some operands.
    pub fn can_fail(self, precision: Precision) -> bool {
        match self {
            Self::Field(_) => false,
            Self::BeginIn(_) => true,
            Self::Convert | Self::Truncate(_) => matches!(precision, Precision::Zoned(_)),
        }
    }
}

impl DateField {
    /// Whether values of this precision have it.
    pub fn is_of(self, precision: Precision) -> bool {
        precision != Precision::Day || !matches!(self, Self::Hour | Self::Minute | Self::Second)
    }

    #[inline(always)]
    fn of(self, days: i64, rest: i64) -> i64 {
        match self {
            Self::Year => civil(days)[0],
            Self::Quarter => (civil(days)[1] + 2) / 3,
            Self::Month => civil(days)[1],
            Self::Day => civil(days)[2],
            Self::Weekday => weekday(days),
            Self::YearDay => days - days_of(civil(days)[0], 1, 1) + 1,
            Self::Week => {
                // A week belongs to the year that has its Thursday.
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
    /// Its value for a date or timestamp and another operand.
    #[inline(always)]
    pub fn of(self, precision: Precision, a: i64, b: i64) -> Option<i64> {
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

    /// Whether it has no value for some operands.
    pub fn can_fail(self) -> bool {
        !matches!(self, Self::Difference(_))
    }
}

#[inline(always)]
fn add(precision: Precision, value: i64, count: i64, unit: DateUnit) -> Option<i64> {
    let value = precision.nearest(value);
    // A time that there is twice stays the one that it is.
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
        // What passes is the same in every zone.
        Length::Microseconds(length) => (precision.nearest(to) - precision.nearest(from)) / length,
        Length::Days(length) if precision == Precision::Day => (to_days - from_days) / length,
        Length::Days(length) => {
            ((to_days - from_days) * MICROSECONDS_A_DAY + to_rest - from_rest) / (length * MICROSECONDS_A_DAY)
        }
        Length::Months(length) => {
            let [[from_year, from_month, from_day], [to_year, to_month, to_day]] = [civil(from_days), civil(to_days)];
            let months = 12 * (to_year - from_year) + to_month - from_month;
            // In that month, the day from which it counted as whole.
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
