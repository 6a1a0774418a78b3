//! Parses a cell according to the [`Spelling`] of its column.

mod dates;
mod numbers;

pub(crate) use dates::WrittenMoment;
pub(crate) use numbers::with_plain_digits;

use crate::cell::{MomentKind, parse_decimal, parse_float, parse_int, trim};
use quipu_kernel::calendar::{parse_date, parse_timestamp};
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, DateOrder, NumberFormat, Spelling, TableColumn, TableSchema};

/// Rewrites the cell as a plain number (with a decimal point and no thousands separators), and calls `parse` on it.
/// Returns `None` if the cell's separators do not match `spelling`.
#[inline]
pub(crate) fn plain_number<T>(spelling: Spelling, cell: &[u8], parse: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
    match spelling.numbers {
        Some(format) => with_plain_digits(format, cell, parse),
        None => parse(cell),
    }
}

pub(crate) fn int(spelling: Spelling, cell: &[u8]) -> Option<i64> {
    // Inference takes `-0` for a float, but it fits a column of ints.
    plain_number(spelling, cell, parse_int).or_else(|| (crate::cell::trim(cell) == b"-0").then_some(0))
}

pub(crate) fn float(spelling: Spelling, cell: &[u8]) -> Option<f64> {
    plain_number(spelling, cell, parse_float)
}

pub(crate) fn decimal(spelling: Spelling, cell: &[u8], places: Option<u8>) -> Option<Decimal> {
    plain_number(spelling, cell, |plain| parse_decimal(plain, places))
}

/// Parses a date or timestamp that is not in ISO 8601 format. Returns microseconds since the Unix epoch, and the
/// value's kind.
fn written(spelling: Spelling, cell: &[u8]) -> Option<(i64, MomentKind)> {
    let (order, moment) = (spelling.dates?, WrittenMoment::parse(cell)?);
    if moment.has_short_year() && !spelling.short_years {
        return None;
    }
    Some((moment.microseconds(order)?, moment.kind))
}

/// Parses a date cell as days since the Unix epoch.
pub(crate) fn date(spelling: Spelling, cell: &[u8]) -> Option<i64> {
    parse_date(cell).or_else(|| {
        let (microseconds, kind) = written(spelling, cell)?;
        (kind == MomentKind::Date).then_some(microseconds / MICROSECONDS_PER_DAY)
    })
}

/// Parses a timestamp cell. Returns microseconds since the Unix epoch, and whether the cell has a UTC offset.
pub(crate) fn timestamp(spelling: Spelling, cell: &[u8]) -> Option<(i64, bool)> {
    match parse_timestamp(cell) {
        Some(microseconds) => Some((microseconds, MomentKind::has_offset(cell))),
        None => written(spelling, cell).map(|(microseconds, kind)| (microseconds, kind == MomentKind::Absolute)),
    }
}

/// Returns the decimal separator for computed numbers in CSV output, chosen to match the input table's numbers. In a
/// comma-delimited table, the result is a point if any float column uses a point.
pub fn decimal_separator(schema: &TableSchema) -> u8 {
    let separator = |column: &TableColumn| column.spelling.numbers.map_or(b'.', |format| format.decimal);
    let has_point = |column: &TableColumn| column.ty == ColumnType::Float && separator(column) == b'.';
    if schema.delimiter == b',' && schema.columns.iter().any(has_point) {
        return b'.';
    }
    schema.columns.iter().map(separator).find(|sign| *sign != b'.').unwrap_or(b'.')
}

/// If a cell failed to parse because it uses another number or date format than its column, returns a hint on the
/// options that would help.
pub(crate) fn option_hint(column: &TableColumn, cell: &[u8]) -> Option<String> {
    let TableColumn { variable, ty, spelling, .. } = column;
    if matches!(ty, ColumnType::Date | ColumnType::Timestamp) {
        let moment = WrittenMoment::parse(cell)?;
        if timestamp(*spelling, cell).is_some() {
            return None;
        }
        let fits = [DateOrder::Dmy, DateOrder::Mdy].into_iter().any(|order| moment.microseconds(order).is_some());
        return fits.then(|| {
            format!("--date-order dmy, mdy or ymd sets the order of its dates, and --types {variable}=string keeps their text")
        });
    }
    let is_numeric = matches!(ty, ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_));
    let reads = |format| with_plain_digits(format, cell, parse_float);
    let (point, comma) = (reads(NumberFormat::POINT), reads(NumberFormat::COMMA));
    match (spelling.numbers, float(*spelling, cell)) {
        _ if !is_numeric || point.or(comma).is_none() => None,
        (Some(format), None) => Some(format!(
            "the column's decimal separator is {:?}; correct the cell, or keep the text with --types {variable}=string",
            char::from(format.decimal)
        )),
        (None, None) => Some(format!("--decimal , or --decimal . sets its separators, with --types {variable}=float")),
        (None, Some(_)) if trim(cell).contains(&b'.') && comma.is_some() => {
            Some(format!("--types {variable}=float reads it, or --decimal , if its point separates thousands"))
        }
        (_, Some(_)) => None,
    }
}
