//! Tests of the functions that follow spreadsheets, and of Unix time.

use super::{code, eval};
use crate::{Definitions, ErrorCode, Evaluator, Formula, FormulaLimits};
use quipu_kernel::calendar::date_text;
use quipu_kernel::decimal::to_float;
use quipu_spec::job::Scalar;

fn recorded() -> impl Iterator<Item = (&'static str, &'static str)> {
    let cases = include_str!("spreadsheet.tsv").lines().skip(1).map(|line| line.split_once('\t').unwrap());
    // LibreOffice misses this tie, because the float quotient is just below 43.5.
    cases.map(|(formula, value)| (formula, if formula == "mround(4.35, 0.1)" { "4.4" } else { value }))
}

/// LibreOffice prints 15 digits, and its `IRR` stops at an error of 1e-7.
fn agrees(formula: &str, expected: &str) -> bool {
    let (relative, absolute) = match formula.split('(').next() {
        Some("irr") => (0.0, 1e-7),
        Some("pmt" | "pv" | "fv" | "npv") => (1e-12, 0.0),
        _ => (if formula.contains("/ 3") { 1e-14 } else { 0.0 }, 0.0),
    };
    let is_near = |x: f64| expected.parse().is_ok_and(|y: f64| (x - y).abs() <= relative * y.abs() + absolute);
    match eval(formula) {
        Ok(Scalar::Float(x)) => is_near(x),
        Ok(Scalar::Decimal(x)) => is_near(to_float(x)),
        Ok(Scalar::Date(days)) => date_text(days) == expected,
        Ok(_) => false,
        Err(error) => {
            expected == "error" && matches!(error.code, ErrorCode::ArgumentOutOfRange | ErrorCode::DivisionByZero)
        }
    }
}

#[test]
fn values_match_libreoffice() {
    assert!(recorded().count() > 500);
    let differing = recorded().filter(|(formula, value)| !agrees(formula, value));
    assert_eq!(Vec::from_iter(differing.map(|case| (case, eval(case.0)))), []);
}

#[test]
fn values_for_decimals_match_libreoffice() {
    // A third has no exact decimal representation.
    for (formula, value) in
        recorded().filter(|(formula, _)| !formula.contains("/ 3") && formula.matches('(').count() == 1)
    {
        let (first, rest) = formula.split_at(formula.find([',', ')']).unwrap());
        let formula = format!("{}){rest}", first.replace('(', "(dec("));
        assert!(agrees(&formula, value), "{formula} is {:?}, not {value}", eval(&formula));
    }
}

fn assert_texts(cases: &[(&str, &str)]) {
    for (formula, text) in cases {
        assert_eq!(eval(&format!("str({formula})")), Ok((*text).into()), "{formula}");
    }
}

#[test]
fn rounding_keeps_all_digits_of_decimals() {
    assert_texts(&[
        (r#"roundup(dec("1.000000000000000000001"), 2)"#, "1.01"),
        (r#"trunc(dec("-19.999"), 2)"#, "-19.99"),
        (r#"mround(dec("10000000000000000001.025"), 0.05)"#, "10000000000000000001.05"),
    ]);
}

#[test]
fn extreme_floats_round_in_their_direction() {
    assert_texts(&[
        ("roundup(5e-324, -2)", "100"),
        ("rounddown(9.99999999999999)", "9"),
        ("rounddown(123456789012345.67, 1)", "123456789012345.6"),
        ("roundup(1e300, 22) == 1e300", "true"),
        ("ceiling(0.0 / 0, 5)", "NaN"),
    ]);
}

#[test]
fn irr_finds_rates_far_from_its_guess() {
    assert_texts(&[("round(irr(-100, 1), 9)", "-0.99"), ("round(irr((-1, 0, 1e6), 1e5), 6)", "999")]);
}

#[test]
fn unix_time_converts_in_both_directions() {
    assert_texts(&[
        (r#"unix_time(timestamp("1969-12-31T23:59:59.5Z"))"#, "-1"),
        (r#"unix_time(from_unix_time(1700000000.25), "milliseconds")"#, "1700000000250"),
        (r#"from_unix_time(253402300799999999, "microsecond")"#, "9999-12-31T23:59:59.999999Z"),
    ]);
}

#[test]
fn fixed_offsets_are_time_zones() {
    assert_texts(&[
        (r#"date_format(from_unix_time(0), "%d %H:%M %:z", "-03:30")"#, "31 20:30 -03:30"),
        (r#"timestamp("2024-01-01T00:00", "+05:45")"#, "2023-12-31T18:15:00Z"),
    ]);
}

#[test]
fn arguments_out_of_range_fail() {
    for formula in [
        "from_unix_time(1700000000000)",
        "from_unix_time(0.0 / 0)",
        r#"from_unix_time(1, "day")"#,
        r#"hour(from_unix_time(0), "+18:01")"#,
        r#"eomonth("9999-12-01", 1)"#,
        "roundup(1, 23)",
        "npv(-1, 5)",
    ] {
        assert_eq!(code(formula), ErrorCode::ArgumentOutOfRange, "{formula}");
    }
}

#[test]
fn definitions_and_variables_may_shadow_spreadsheet_functions() {
    let names =
        "roundup rounddown mround ceiling pmt pv fv npv irr eomonth unix_time from_unix_time any all map indexes";
    let limits = FormulaLimits::default();
    for name in names.split(' ') {
        let definitions = Definitions::parse(&[format!("{name}(a, b, c) = a + b + c")], &limits, &[]).unwrap();
        let formula = Formula::parse_with(&format!("{name}({name}, 2, {name})"), &limits, &definitions).unwrap();
        let value = Evaluator::new(&formula, &[], &[(name.into(), Scalar::Int(5))], &limits).evaluate_once();
        assert_eq!(value, Ok(Scalar::Int(12)), "{name}");
    }
}
