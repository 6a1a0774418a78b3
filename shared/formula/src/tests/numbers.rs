//! Functions of numbers that evalexpr does not have, short names, and constants.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Formula, FormulaLimits, Symbols};
use quipu_spec::job::{ColumnType, Scalar};

fn float(text: &str) -> f64 {
    match eval(text) {
        Ok(Scalar::Float(float)) => float,
        other => panic!("{text} is {other:?}"),
    }
}

#[test]
fn numeric_functions_give_expected_values() {
    for (text, value) in [
        ("round(2.675, 2)", 2.68),
        ("round(1.005, 2)", 1.01),
        ("round(-2.5, 0)", -3.0),
        ("round(1234, -2)", 1200.0),
        ("round(1e300, 22)", 1e300),
        ("round_even(2.5)", 2.0),
        ("round_even(2.665, 2)", 2.66),
        ("round_even(-1250, -2)", -1200.0),
        ("trunc(-2.7)", -2.0),
        ("sign(-0.3)", -1.0),
        ("clamp(7.5, 0.0, 5.0)", 5.0),
        ("mod(-7.5, 2)", 0.5),
        ("mod(7.5, -2)", -0.5),
        ("floor_div(-7.5, 2)", -4.0),
        ("floor_div(1.0, 0)", f64::INFINITY),
        ("sum(1, 2, 0.5)", 3.5),
        ("mean(1, 2, 4, 5)", 3.0),
        ("median(9, 1, 5)", 5.0),
        ("median((4, 1, 3, 2))", 2.5),
        ("math::gamma(5)", 24.0),
        ("math::norm_cdf(0)", 0.5),
        ("math::degrees(pi)", 180.0),
    ] {
        assert_eq!(float(text), value, "{text}");
    }
    for (text, value) in [
        ("sign(-3)", -1),
        ("clamp(7, 0, 5)", 5),
        ("mod(-7, 3)", 2),
        ("mod(7, -3)", -2),
        ("mod(-9223372036854775807, 9223372036854775807)", 0),
        ("floor_div(-7, 2)", -4),
        ("floor_div(-8, 2)", -4),
        ("sum((1, 2, 3))", 6),
        ("gcd(12, 18)", 6),
        ("lcm(4, 6)", 12),
        ("factorial(5)", 120),
        ("binomial(49, 6)", 13_983_816),
    ] {
        assert_eq!(eval(text), Ok(Scalar::Int(value)), "{text}");
    }
    assert!(float("median(1, nan, 3)").is_nan() && float("mean(1, nan)").is_nan() && float("sign(nan)").is_nan());
}

#[test]
fn numeric_functions_reject_invalid_arguments() {
    for (text, expected) in [
        ("round(1.5, 23)", ErrorCode::ArgumentOutOfRange),
        ("round(1.5, 0.5)", ErrorCode::WrongType),
        ("factorial(21)", ErrorCode::ArgumentOutOfRange),
        ("factorial(-1)", ErrorCode::ArgumentOutOfRange),
        ("binomial(-1, 2)", ErrorCode::ArgumentOutOfRange),
        ("binomial(100, 50)", ErrorCode::IntOverflow),
        ("mod(1, 0)", ErrorCode::DivisionByZero),
        ("floor_div(1, 0)", ErrorCode::DivisionByZero),
        ("floor_div(-9223372036854775807 - 1, -1)", ErrorCode::IntOverflow),
        ("sum(9223372036854775807, 1)", ErrorCode::IntOverflow),
        ("sum(1, true)", ErrorCode::WrongType),
        ("sum()", ErrorCode::WrongArgumentCount),
        ("median(\"a\")", ErrorCode::WrongType),
        ("clamp(1, 2)", ErrorCode::WrongArgumentCount),
    ] {
        assert_eq!(code(text), expected, "{text}");
    }
}

#[test]
fn module_prefix_of_a_function_name_is_optional() {
    assert_eq!(eval("sqrt(16) + abs(-2)"), Ok(Scalar::Float(6.0)));
    assert_eq!(eval("to_uppercase(\"a\")"), Ok(Scalar::String("A".into())));
    let limits = FormulaLimits::default();
    let formula = Formula::parse("sin(x) + sqrt(x, 1)", &limits).expect("the formula parses");
    let symbols = Symbols { variables: vec![("x".into(), Some(ColumnType::Float))], ..Symbols::default() };
    assert_eq!(formula.check(&symbols).map_err(|error| error.code), Err(ErrorCode::WrongArgumentCount));
}

#[test]
fn variable_shadows_constant() {
    assert_eq!(eval("tau == 2 * pi && e > 2.718"), Ok(Scalar::Boolean(true)));
    assert_eq!(eval_with("pi + 1", &[("pi", Scalar::Int(3))]), Ok(Scalar::Int(4)));
    assert_eq!(eval("e = 3; e + 1"), Ok(Scalar::Int(4)));
    assert_eq!(eval("e += 1; e"), Ok(Scalar::Float(std::f64::consts::E + 1.0)));
    assert_eq!(code("x = pi; pi = 3"), ErrorCode::WrongType);
    let formula = Formula::parse("e * radius", &FormulaLimits::default()).expect("the formula parses");
    assert_eq!(formula.check(&Symbols::default()).map_err(|error| error.column), Err(Some(5)));
}

/// `scripts/distributions` generates the expected values with mpmath.
#[test]
fn distribution_functions_are_accurate_to_11_digits() {
    for line in include_str!("distributions.txt").lines() {
        let (call, exact) = line.split_once(" = ").expect("a call and its value");
        let exact: f64 = exact.parse().expect("a number");
        let found = super::eval(&format!("float({call})"));
        assert!(
            matches!(found, Ok(Scalar::Float(found)) if (found - exact).abs() <= 1e-11 * exact.abs()),
            "{line}: {found:?}"
        );
    }
}
