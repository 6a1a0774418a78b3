//! Tests of dates, timestamps and time zones: results and errors.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Formula, FormulaLimits, Symbols};
use quipu_kernel::calendar::{date_text, timestamp_text};
use quipu_spec::job::{ColumnType, Scalar};

fn eval_to_text(text: &str) -> String {
    match eval(text) {
        Ok(Scalar::Date(days)) => date_text(days),
        Ok(Scalar::Timestamp(moment)) => timestamp_text(moment),
        Ok(Scalar::Int(int)) => int.to_string(),
        Ok(Scalar::Boolean(boolean)) => boolean.to_string(),
        Ok(Scalar::String(text)) => text,
        other => panic!("{text} gives {other:?}"),
    }
}

#[test]
fn date_arithmetic_gives_expected_values() {
    for (text, value) in [
        ("date(\"2024-02-28\") + 1", "2024-02-29"),
        ("1 + date(\"2024-02-29\")", "2024-03-01"),
        ("date(2024, 3) - 1", "2024-02-29"),
        ("date(2024) - date(2023)", "365"),
        ("d = date(2024); d += 30; d -= 1; d", "2024-01-30"),
        ("max(date(2024), date(2025), date(2023))", "2025-01-01"),
        ("min(timestamp(date(2024)), timestamp(date(2023)))", "2023-01-01T00:00:00Z"),
        ("date(timestamp(\"2024-02-29T23:30:00Z\"))", "2024-02-29"),
        ("date(timestamp(\"2024-02-29T23:30:00Z\"), \"Europe/Berlin\")", "2024-03-01"),
        ("timestamp(date(2024, 7, 1), \"Europe/Berlin\")", "2024-06-30T22:00:00Z"),
        ("trunc(date(2024, 8, 17), \"quarter\")", "2024-07-01"),
        ("trunc(timestamp(\"2024-08-17T10:17:31Z\"), \"hours\")", "2024-08-17T10:00:00Z"),
        ("trunc(timestamp(\"2024-08-17T23:17:31Z\"), \"day\", \"Europe/Berlin\")", "2024-08-17T22:00:00Z"),
        ("date_add(timestamp(date(2024)), 90, \"second\")", "2024-01-01T00:01:30Z"),
        ("date_diff(date(2024, 12, 31), date(2024), \"weeks\")", "-52"),
        ("str(date(2024)) + typeof(date(2024))", "2024-01-01date"),
    ] {
        assert_eq!(eval_to_text(text), value, "{text}");
    }
}

#[test]
fn dates_can_be_compared_with_dates_or_strings() {
    for (text, value) in [
        ("date(2024) < date(2024) + 1", "true"),
        ("date(2024) == \"2024-01-01\"", "true"),
        ("\"2024-01-02\" > date(2024)", "true"),
        ("date(2024) != \"2024-01-01\"", "false"),
        ("timestamp(date(2024)) >= \"2024-01-01T01:00:00+01:00\"", "true"),
        ("contains((date(2023), date(2024)), date(2024))", "true"),
        ("\"10\" < \"9\"", "true"),
    ] {
        assert_eq!(eval_to_text(text), value, "{text}");
    }
    assert_eq!(code("date(2024) == \"tomorrow\""), ErrorCode::UnreadableText);
    assert_eq!(code("date(2024) < timestamp(date(2024))"), ErrorCode::WrongType);
}

#[test]
fn invalid_date_operations_are_errors() {
    for (text, expected) in [
        ("date(\"2023-02-29\")", ErrorCode::UnreadableText),
        ("date(\"29.02.2024\")", ErrorCode::UnreadableText),
        ("timestamp(\"2024-02-29T10:\")", ErrorCode::UnreadableText),
        ("date(2023, 2, 29)", ErrorCode::ArgumentOutOfRange),
        ("date(0)", ErrorCode::ArgumentOutOfRange),
        ("date(9999, 12, 31) + 1", ErrorCode::ArgumentOutOfRange),
        ("date(1) - 1", ErrorCode::ArgumentOutOfRange),
        ("date(1) + 9223372036854775807", ErrorCode::ArgumentOutOfRange),
        ("date(1) - (-9223372036854775807 - 1)", ErrorCode::ArgumentOutOfRange),
        ("date_add(date(2024), 8000, \"year\")", ErrorCode::ArgumentOutOfRange),
        ("date_add(date(2024), 1, \"hour\")", ErrorCode::ArgumentOutOfRange),
        ("date(2024) * 2", ErrorCode::WrongType),
        ("date(2024) + 1.5", ErrorCode::WrongType),
        ("date(2024) + date(2024)", ErrorCode::WrongType),
        ("-date(2024)", ErrorCode::WrongType),
        ("int(date(2024))", ErrorCode::WrongType),
        ("hour(date(2024))", ErrorCode::WrongType),
        ("year(2024)", ErrorCode::WrongType),
        ("year(date(2024), \"Europe/Berlin\")", ErrorCode::WrongType),
        ("hour(timestamp(date(2024)), \"Berlin\")", ErrorCode::ArgumentOutOfRange),
        ("date_format(date(2024), \"%H\")", ErrorCode::ArgumentOutOfRange),
        ("date_parse(\"1.2.\", \"%d.%m.%Y\")", ErrorCode::UnreadableText),
    ] {
        assert_eq!(code(text), expected, "{text}");
    }
}

#[test]
fn date_errors_suggest_a_fix() {
    let columns = [("d", ColumnType::Date), ("t", ColumnType::Timestamp), ("s", ColumnType::String)];
    let symbols =
        Symbols { variables: columns.map(|(name, ty)| (name.to_owned(), Some(ty))).into(), ..Symbols::default() };
    let check = |text: &str| Formula::parse(text, &FormulaLimits::default()).unwrap().check(&symbols);
    for (text, part) in [
        ("d * 2", "date_add"),
        ("t + 1", "date_add"),
        ("d < t", "write date(..)"),
        ("d == 3", "never equal"),
        ("d > \"tomorrow\"", "\"2024-02-29\""),
        ("hour(d)", "takes a timestamp"),
        ("year(s)", "takes a date or a timestamp"),
        ("hour(t, \"berlin\")", "\"Europe/Berlin\""),
        ("trunc(d, \"fortnight\")", "week"),
        ("date_add(d, 1.5, \"day\")", "takes an int"),
    ] {
        let error = check(text).expect_err(text);
        assert!(error.message.contains(part), "{text}: {}", error.message);
    }
    for text in ["d + 1 > \"2024-01-01\"", "t == s", "if(d == s, d, d - 1)", "trunc(1.5) + year(d)", "d - d + 1.5"] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
}

#[test]
fn date_variables_keep_their_type() {
    let today = [("today", Scalar::Date(19_782))];
    assert_eq!(eval_with("today + 1", &today), Ok(Scalar::Date(19_783)));
    assert_eq!(eval_with("today = 3", &today).unwrap_err().code, ErrorCode::WrongType);
}
