//! Tests of inline tables, sets and polynomials.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Evaluator, Formula, FormulaLimits};
use quipu_spec::job::Scalar;

#[test]
fn functions_of_inline_tables_give_expected_values() {
    for (text, value) in [
        ("lookup(2, (1, 10), (2.0, 20), (2, 30), 0)", Scalar::Int(20)),
        ("lookup(3, (1, 10), (2, 20), 0)", Scalar::Int(0)),
        ("lookup(\"b\", (\"a\", 1), (\"b\", \"x\"), 0)", Scalar::String("x".into())),
        ("step(0.999, 0, (1, 1), (2, 2))", Scalar::Int(0)),
        ("step(1, 0, (1, 1), (2, 2))", Scalar::Int(1)),
        ("step(nan, 0, (1, 1))", Scalar::Int(0)),
        ("step(\"mu\", \"-\", (\"a\", \"a-l\"), (\"m\", \"m-z\"))", Scalar::String("m-z".into())),
        ("interpolate(-5, (0, 1), (2, 3.5), (4, 0.1))", Scalar::Float(1.0)),
        ("interpolate(1, (0, 1), (2, 3.5), (4, 0.1))", Scalar::Float(2.25)),
        ("interpolate(2, (0, 1), (2, 3.5), (4, 0.1))", Scalar::Float(3.5)),
        ("interpolate(4, (0, 1), (2, 3.5), (4, 0.1))", Scalar::Float(0.1)),
        ("interpolate(inf, (0, 1), (2, 3.5), (4, 0.1))", Scalar::Float(0.1)),
        ("polynomial(3, 1)", Scalar::Float(1.0)),
        ("polynomial(3, 1, 2, 1)", Scalar::Float(16.0)),
        ("t = (1, 2); contains(t, 2) && !contains(t, 3)", Scalar::Boolean(true)),
        ("lookup(x, (1, 2), (5, 6), 0)", Scalar::Int(6)),
    ] {
        assert_eq!(eval_with(text, &[("x", Scalar::Int(5))]), Ok(value), "{text}");
    }
    assert!(matches!(eval("interpolate(nan, (0, 1), (1, 2))"), Ok(Scalar::Float(value)) if value.is_nan()));
}

#[test]
fn null_table_entry_propagates_only_if_the_result_depends_on_it() {
    for (text, value) in [
        ("lookup(\"NL\", (\"NL\", 21), null)", Scalar::Int(21)),
        ("lookup(\"DE\", (\"NL\", 21), null)", Scalar::Empty),
        ("lookup(2, (1, null), (null, 7), (2, 20), 0)", Scalar::Int(20)),
        ("lookup(1, (1, null), (1, 20), 0)", Scalar::Empty),
        ("lookup(null, (null, 1), 0)", Scalar::Empty),
        ("lookup((1, null), ((1, 2), 1), 0)", Scalar::Empty),
        ("step(5, null, (1, 10), (null, 20), (9, null))", Scalar::Int(10)),
        ("step(0, null, (1, 10))", Scalar::Empty),
        ("contains((1, null), 1)", Scalar::Boolean(true)),
        ("contains((1, null), 2)", Scalar::Empty),
        ("contains_any((1, null), (null, 1))", Scalar::Boolean(true)),
        ("contains_any((1, null), (null, 2))", Scalar::Empty),
        ("interpolate(1, (0, 0), (2, 10), (4, null))", Scalar::Float(5.0)),
        ("interpolate(2, (0, null), (2, 10), (4, null))", Scalar::Float(10.0)),
        ("interpolate(3, (0, 0), (2, 10), (4, null))", Scalar::Empty),
        ("interpolate(-1, (0, null), (2, 10))", Scalar::Empty),
        ("interpolate(1, (0, 0), (2, 10), (null, 30))", Scalar::Empty),
    ] {
        assert_eq!(eval(text), Ok(value), "{text}");
    }
}

#[test]
fn malformed_inline_tables_are_rejected() {
    for (text, wanted) in [
        ("interpolate(1, (2, 1), (2, 3))", ErrorCode::ArgumentOutOfRange),
        ("interpolate(1, (2, 1), (1, 3))", ErrorCode::ArgumentOutOfRange),
        ("interpolate(1, (0, 1), (nan, 3))", ErrorCode::ArgumentOutOfRange),
        ("interpolate(1, (0, 1), (inf, 3))", ErrorCode::ArgumentOutOfRange),
        ("interpolate(1, (0, 1))", ErrorCode::WrongArgumentCount),
        ("interpolate(1, (0, 1), (1, 2, 3))", ErrorCode::WrongType),
        ("interpolate(1, (0, 1), 2)", ErrorCode::WrongType),
        ("lookup(1, 2)", ErrorCode::WrongArgumentCount),
        ("lookup(1, 2, 3)", ErrorCode::WrongType),
        ("step(1, 2)", ErrorCode::WrongArgumentCount),
        ("step(1, 0, (\"a\", 2))", ErrorCode::WrongType),
        ("polynomial(1, \"a\")", ErrorCode::WrongType),
    ] {
        assert_eq!(code(text), wanted, "{text}");
    }
}

/// Returns a formula that searches a set of `elements` numbers, none of which is `x`.
fn set(elements: usize) -> String {
    let elements: Vec<String> = (0..elements).map(|number| (2 * number).to_string()).collect();
    format!("contains(({}), x)", elements.join(","))
}

#[test]
fn inline_numeric_tables_consume_no_fuel() {
    let limits = FormulaLimits { fuel_max: 1, value_bytes_max: 32, ..FormulaLimits::default() };
    let bindings = [("x".to_owned(), Scalar::Int(7))];
    let value = |text: &str| Evaluator::new(&Formula::parse(text, &limits)?, &[], &bindings, &limits).evaluate_once();
    assert_eq!(value(&set(400)), Ok(Scalar::Boolean(false)));
    assert_eq!(value("lookup(x, (1, 2), (7, 9), 0)"), Ok(Scalar::Int(9)));
    // A tuple that a variable holds is a value.
    assert_eq!(value("t = (1, 2, 3); contains(t, x)").map_err(|error| error.code), Err(ErrorCode::TooMuchWork));
}

#[test]
fn interpolation_does_not_overflow() {
    for (x, y) in [(0.0, 1e308), (0.5, 0.0), (1.0, -1e308)] {
        assert_eq!(super::eval(&format!("interpolate({x}, (0, 1e308), (1, -1e308))")), Ok(Scalar::Float(y)));
    }
}
