//! Evaluates date and timestamp functions on single values, using [`quipu_kernel::calendar`]. `quipu_ir::lower::dates`
//! lowers the same functions to the intermediate representation.

use super::calls::{Outcome, arguments, exactly, int, number, string, wrong_count, wrong_type};
use super::conversions::unreadable;
use super::decimals;
use super::error::{ErrorCode, echo};
use super::functions::FunctionInfo;
use super::meter::{Meter, ValueFailure};
use super::numbers::out_of_range;
use super::rounding;
use super::value::Value;
use quipu_kernel::calendar;
use quipu_kernel::calendar::{DateField, DateFunction, DatePair, DateUnit, Precision, Zone};
use quipu_kernel::decimal::{DecimalFunction, Rounding, with_places};
use quipu_spec::calendar::{MICROSECONDS_PER_DAY, TIMESTAMPS, civil, date_of, month_length};

/// The wording that error messages use for a date out of range.
const RANGE: &str = "outside of the years 1 to 9999";

fn value_of(precision: Precision, value: i64) -> Value {
    if precision == Precision::Day { Value::Date(value) } else { Value::Timestamp(value) }
}

/// Returns the precision and raw value of a date, or of a timestamp with an optional time zone.
fn moment(info: &FunctionInfo, value: &Value, zone: Option<&Value>) -> Result<(Precision, i64), ValueFailure> {
    match (value, zone) {
        (Value::Date(days), None) => Ok((Precision::Day, *days)),
        (Value::Date(_), Some(_)) => Err(wrong_type(info, "a timestamp where there is a time zone", value)),
        (Value::Timestamp(moment), None) => Ok((Precision::Microsecond, *moment)),
        (Value::Timestamp(moment), Some(name)) => Ok((zone_of(info, name)?.precision(), *moment)),
        (Value::String(_), _) => Err(wrong_type(info, "a date or timestamp: write date(..) around a text", value)),
        (Value::Tuple(_) | Value::Empty, _) => Err(wrong_count(info, value)),
        _ => Err(wrong_type(info, "a date or timestamp", value)),
    }
}

fn zone_of(info: &FunctionInfo, name: &Value) -> Result<Zone, ValueFailure> {
    let name = string(info, name)?;
    Zone::named(name).ok_or_else(|| out_of_range(info, &no_zone(name)))
}

fn no_zone(name: &str) -> String {
    let known = Zone::like(name).unwrap_or("Europe/Berlin");
    format!(
        "knows no time zone \"{}\": write its name in the IANA database, as \"{known}\", or an offset, as \"+05:30\"",
        echo(name)
    )
}

fn no_unit(name: &str, precision: Precision) -> String {
    let what = if precision == Precision::Day { "dates" } else { "timestamps" };
    format!("takes {} for {what}, not \"{}\"", DateUnit::names(precision), echo(name))
}

fn unit(info: &FunctionInfo, value: &Value, precision: Precision) -> Result<DateUnit, ValueFailure> {
    let name = string(info, value)?;
    let found = DateUnit::named(name).filter(|unit| unit.applies_to(precision));
    found.ok_or_else(|| out_of_range(info, &no_unit(name, precision)))
}

/// Validates a string literal that is passed as a date unit or a time zone. If the literal is invalid, returns the
/// error that every row would fail with.
pub(super) fn check_text_argument(info: &FunctionInfo, index: usize, text: &str) -> Option<ValueFailure> {
    let message = match info.parameter(index)? {
        ("unit" | "places_or_unit", _) if DateUnit::named(text).is_none() => no_unit(text, Precision::Microsecond),
        ("resolution", _) if microseconds_in(text).is_none() => no_resolution(text),
        ("zone", _) if Zone::named(text).is_none() => no_zone(text),
        _ => return None,
    };
    Some(out_of_range(info, &message))
}

/// Computes `date + days` or `date - days`, according to `sign`.
pub(super) fn add_days(date: i64, sign: char, days: i64) -> Outcome {
    let change = if sign == '-' { days.checked_neg() } else { Some(days) };
    let sum = change.and_then(|days| DatePair::Add(DateUnit::Day).apply(Precision::Day, date, days));
    sum.map(Value::Date).ok_or_else(|| {
        let message = format!("{} {sign} {days} is {RANGE}", Value::Date(date));
        ValueFailure::new(ErrorCode::ArgumentOutOfRange, message)
    })
}

/// Returns the number of days from one date to another.
pub(super) fn days_between(from: i64, to: i64) -> i64 {
    DatePair::Difference(DateUnit::Day).apply(Precision::Day, from, to).unwrap_or_default()
}

/// Parses `text` for a comparison with `other`: as a date if `other` is a date, and otherwise as a timestamp.
pub(super) fn read_as(other: &Value, text: &str) -> Outcome {
    let (found, example) = match other {
        Value::Date(_) => (calendar::parse_date(text.as_bytes()).map(Value::Date), "a date such as \"2024-02-29\""),
        _ => (
            calendar::parse_timestamp(text.as_bytes()).map(Value::Timestamp),
            "a timestamp such as \"2024-02-29T10:00:00+01:00\"",
        ),
    };
    found.ok_or_else(|| {
        let message = format!("\"{}\" is compared with {example}, but is not one", echo(text));
        ValueFailure::new(ErrorCode::UnreadableText, message)
    })
}

/// Returns the minimum or maximum, or `None` unless the elements are all dates or all timestamps.
pub(super) fn extreme(elements: &[Value], better: fn(i64, i64) -> i64) -> Option<Value> {
    let mut best = elements.first()?.clone();
    for element in &elements[1..] {
        best = match (best, element) {
            (Value::Date(a), Value::Date(b)) => Value::Date(better(a, *b)),
            (Value::Timestamp(a), Value::Timestamp(b)) => Value::Timestamp(better(a, *b)),
            _ => return None,
        };
    }
    matches!(best, Value::Date(_) | Value::Timestamp(_)).then_some(best)
}

pub(super) fn field(info: &FunctionInfo, argument: &Value, field: DateField) -> Outcome {
    let (value, zone) = match arguments(argument) {
        [value] => (value, None),
        [value, zone] => (value, Some(zone)),
        _ => return Err(wrong_count(info, argument)),
    };
    let (precision, number) = moment(info, value, zone)?;
    if !field.applies_to(precision) {
        return Err(wrong_type(info, "a timestamp", value));
    }
    let found = DateFunction::Field(field).apply(precision, number);
    found.map(Value::Int).ok_or_else(|| out_of_range(info, RANGE))
}

pub(super) fn date(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (year, month, day) = match arguments(argument) {
        [Value::String(text)] => {
            let date = calendar::parse_date(text.as_bytes());
            return date.map(Value::Date).ok_or_else(|| unreadable(info, text, "a date such as 2024-02-29"));
        }
        [date @ Value::Date(_)] => return Ok(date.clone()),
        [value @ Value::Timestamp(_), zone @ ..] if zone.len() < 2 => {
            let (precision, moment) = moment(info, value, zone.first())?;
            let date = DateFunction::Convert.apply(precision, moment);
            return date
                .map(Value::Date)
                .ok_or_else(|| out_of_range(info, &format!("has no value for {value}: {RANGE}")));
        }
        [year @ Value::Int(_)] => (int(info, year)?, 1, 1),
        [year, month] => (int(info, year)?, int(info, month)?, 1),
        [year, month, day] => (int(info, year)?, int(info, month)?, int(info, day)?),
        [other] => return Err(wrong_type(info, "a text, a timestamp, or year, month and day", other)),
        _ => return Err(wrong_count(info, argument)),
    };
    let date = date_of(year, month, day).map(Value::Date);
    date.ok_or_else(|| out_of_range(info, &format!("knows no day {day} of month {month} of the year {year}")))
}

pub(super) fn timestamp(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (value, zone) = match arguments(argument) {
        [value] => (value, None),
        [value, zone] => (value, Some(zone_of(info, zone)?)),
        _ => return Err(wrong_count(info, argument)),
    };
    match (value, zone) {
        (Value::String(text), zone) => calendar::parse_timestamp_in(text.as_bytes(), zone)
            .map(Value::Timestamp)
            .ok_or_else(|| unreadable(info, text, "a timestamp such as 2024-02-29T10:00:00+01:00")),
        (Value::Timestamp(_), None) => Ok(value.clone()),
        (Value::Date(days), zone) => {
            let begin = zone.map_or(DateFunction::Convert, DateFunction::BeginIn);
            let found = begin.apply(Precision::Day, *days).map(Value::Timestamp);
            found.ok_or_else(|| out_of_range(info, &format!("has no value for {value}: it is {RANGE}")))
        }
        _ => Err(wrong_type(info, "a text or a date", value)),
    }
}

pub(super) fn date_add(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (start, count, name, zone) = match arguments(argument) {
        [start, count, name] => (start, count, name, None),
        [start, count, name, zone] => (start, count, name, Some(zone)),
        _ => return Err(wrong_count(info, argument)),
    };
    let ((precision, value), count) = (moment(info, start, zone)?, int(info, count)?);
    let sum = DatePair::Add(unit(info, name, precision)?).apply(precision, value, count);
    sum.map(|sum| value_of(precision, sum)).ok_or_else(|| {
        let name = string(info, name).unwrap_or_default();
        out_of_range(info, &format!("has no value for {start} and {count} {name}: it is {RANGE}"))
    })
}

pub(super) fn date_diff(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (from, to, name, zone) = match arguments(argument) {
        [from, to, name] => (from, to, name, None),
        [from, to, name, zone] => (from, to, name, Some(zone)),
        _ => return Err(wrong_count(info, argument)),
    };
    let ((precision, start), (other, end)) = (moment(info, from, zone)?, moment(info, to, zone)?);
    if precision != other {
        return Err(wrong_type(info, "two dates or two timestamps", to));
    }
    let difference = DatePair::Difference(unit(info, name, precision)?).apply(precision, start, end);
    difference.map(Value::Int).ok_or_else(|| out_of_range(info, RANGE))
}

/// Truncates a date or timestamp to a unit, or a number to decimal places.
pub(super) fn trunc(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let (value, name, zone) = match arguments(argument) {
        [Value::Date(_) | Value::Timestamp(_)] => {
            return Err(wrong_type(info, "a unit after a date, as in \"month\"", argument));
        }
        [number] => return decimals::whole(info, number, f64::trunc, Rounding::Down),
        [Value::Int(_) | Value::Float(_) | Value::Decimal(_), _] => return rounding::down(info, argument, meter),
        [value, name] => (value, name, None),
        [value, name, zone] => (value, name, Some(zone)),
        _ => return Err(wrong_count(info, argument)),
    };
    let (precision, number) = moment(info, value, zone)?;
    let begin = DateFunction::Truncate(unit(info, name, precision)?).apply(precision, number);
    let found = begin.map(|begin| value_of(precision, begin));
    found.ok_or_else(|| out_of_range(info, &format!("has no value for {value}: it is {RANGE}")))
}

pub(super) fn end_of_month(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let (start, months) = match arguments(argument) {
        [start] => (start, 0),
        [start, months] => (start, int(info, months)?),
        _ => return Err(wrong_count(info, argument)),
    };
    let parsed = if let Value::String(_) = start { &date(info, start, meter)? } else { start };
    let days = microseconds(info, parsed)?.div_euclid(MICROSECONDS_PER_DAY);
    let later = DatePair::Add(DateUnit::Month).apply(Precision::Day, days, months).map(civil);
    let last = later.and_then(|[year, month, _]| date_of(year, month, month_length(year, month)));
    last.map(Value::Date)
        .ok_or_else(|| out_of_range(info, &format!("has no value for {parsed} and {months} months: it is {RANGE}")))
}

/// Returns the microseconds since 1970 of a timestamp, or of a date's midnight in UTC.
fn microseconds(info: &FunctionInfo, value: &Value) -> Result<i64, ValueFailure> {
    let (precision, count) = moment(info, value, None)?;
    Ok(if precision == Precision::Day { count.saturating_mul(MICROSECONDS_PER_DAY) } else { count })
}

fn microseconds_in(resolution: &str) -> Option<i64> {
    match DateUnit::named(resolution)? {
        DateUnit::Second => Some(1_000_000),
        DateUnit::Millisecond => Some(1_000),
        DateUnit::Microsecond => Some(1),
        _ => None,
    }
}

fn no_resolution(name: &str) -> String {
    format!("takes second, millisecond or microsecond, not \"{}\"", echo(name))
}

/// Returns the first argument of a function of Unix time, and the microseconds in its unit.
fn with_resolution<'v>(info: &FunctionInfo, argument: &'v Value) -> Result<(&'v Value, i64), ValueFailure> {
    let (value, name) = match arguments(argument) {
        [value] => (value, "second"),
        [value, name] => (value, string(info, name)?),
        _ => return Err(wrong_count(info, argument)),
    };
    Ok((value, microseconds_in(name).ok_or_else(|| out_of_range(info, &no_resolution(name)))?))
}

pub(super) fn unix_time(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (value, unit) = with_resolution(info, argument)?;
    Ok(Value::Int(microseconds(info, value)?.div_euclid(unit)))
}

pub(super) fn from_unix_time(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (value, unit) = with_resolution(info, argument)?;
    let count = number(info, value)?;
    let moment = match value {
        Value::Int(int) => int.checked_mul(unit),
        Value::Decimal(decimal) => {
            let places = unit.ilog10() as u8;
            let rounded = DecimalFunction::Round(places.cast_signed(), Rounding::HalfUp).apply(*decimal);
            rounded.and_then(|rounded| with_places(rounded, places)?.units().try_into().ok())
        }
        _ if count.is_nan() => return Err(out_of_range(info, "has no value for NaN")),
        _ => Some((count as i64).saturating_mul(unit).saturating_add((count.fract() * unit as f64).round() as i64)),
    };
    let Some(moment) = moment.filter(|moment| TIMESTAMPS.contains(moment)) else {
        let shown = if let Value::Int(int) = value { int.to_string() } else { format!("{count:?}") };
        let has_unit = arguments(argument).len() > 1;
        let hint = if has_unit { "" } else { "; a second argument, such as \"millisecond\", sets the unit" };
        let message = format!("has no value for {shown}: it is {RANGE}{hint}");
        return Err(out_of_range(info, &message));
    };
    Ok(Value::Timestamp(moment))
}

pub(super) fn date_format(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let (value, pattern, zone) = match arguments(argument) {
        [value, pattern] => (value, pattern, None),
        [value, pattern, zone] => (value, pattern, Some(zone)),
        _ => return Err(wrong_count(info, argument)),
    };
    let ((precision, number), pattern) = (moment(info, value, zone)?, string(info, pattern)?);
    let text = calendar::format(precision, number, pattern)
        .map_err(|reason| out_of_range(info, &format!("can't write {value} as \"{}\": {reason}", echo(pattern))))?;
    meter.charge(text.len())?;
    Ok(Value::String(text))
}

fn unlike(info: &FunctionInfo, text: &str, pattern: &str, reason: &calendar::DatePatternError) -> ValueFailure {
    let message = format!("{} can't read \"{}\" as \"{}\": {reason}", info.name, echo(text), echo(pattern));
    ValueFailure::new(ErrorCode::UnreadableText, message)
}

pub(super) fn date_parse(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [text, pattern] = exactly(info, argument)?;
    let (text, pattern) = (string(info, text)?, string(info, pattern)?);
    calendar::parse_date_as(pattern, text).map(Value::Date).map_err(|reason| unlike(info, text, pattern, &reason))
}

pub(super) fn timestamp_parse(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (text, pattern, zone) = match arguments(argument) {
        [text, pattern] => (text, pattern, None),
        [text, pattern, zone] => (text, pattern, Some(zone_of(info, zone)?)),
        _ => return Err(wrong_count(info, argument)),
    };
    let (text, pattern) = (string(info, text)?, string(info, pattern)?);
    let found = calendar::parse_timestamp_as(pattern, text, zone).map(Value::Timestamp);
    found.map_err(|reason| unlike(info, text, pattern, &reason))
}
