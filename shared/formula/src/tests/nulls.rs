//! Tests of null propagation, the functions that handle nulls, and the literal `null`.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Evaluator, Formula, FormulaLimits, Symbols};
use quipu_spec::block::{Block, Column, RowState};
use quipu_spec::job::{ColumnType, OnError, Scalar, SymbolPolicy};

/// Returns four rows of `a`, `b` and the string `s`: no nulls, `a` null, `b` null, and all null.
fn block() -> Block {
    Block {
        first_row: 0,
        len: 4,
        columns: vec![
            Column::Int(vec![8, 0, 3, 0]),
            Column::Int(vec![2, 5, 0, 0]),
            Column::String(["x", "y", "z", ""].into_iter().collect()),
        ],
        nulls: vec![
            Some(vec![false, true, false, true]),
            Some(vec![false, false, true, true]),
            Some(vec![false, false, false, true]),
        ],
        bad_rows: Vec::new(),
    }
}

/// Returns the value of each row, or `None` for null.
fn rows(text: &str) -> Vec<Option<Scalar>> {
    let limits = FormulaLimits::default();
    let formula = Formula::parse(text, &limits).unwrap_or_else(|error| panic!("{text}: {error}"));
    let names = ["a", "b", "s"].map(String::from);
    let values = Evaluator::new(&formula, &names, &[], &limits).evaluate(&block(), OnError::Fail);
    assert_eq!(values.errors, [], "{text}");
    (0..4).map(|row| (values.states[row] == RowState::Valid).then(|| values.column.get(row))).collect()
}

fn ints(values: [Option<i64>; 4]) -> Vec<Option<Scalar>> {
    values.into_iter().map(|value| value.map(Scalar::Int)).collect()
}

#[test]
fn nulls_can_be_tested_or_replaced() {
    let is_null = [false, true, false, true].map(|value| Some(Scalar::Boolean(value)));
    assert_eq!(rows("is_null(a)"), is_null);
    assert_eq!(rows("is_null(a + 1)"), is_null);
    assert_eq!(rows("coalesce(a, 7)"), ints([Some(8), Some(7), Some(3), Some(7)]));
    assert_eq!(rows("coalesce(a, b)"), ints([Some(8), Some(5), Some(3), None]));
    assert_eq!(rows("coalesce(a, b, len(s), -1)"), ints([Some(8), Some(5), Some(3), Some(-1)]));
    assert_eq!(rows("if(is_null(a), 0, a) + if(is_null(b), 0, b)"), ints([Some(10), Some(5), Some(3), Some(0)]));
    assert_eq!(rows("if(is_null(s), 0, len(s))"), ints([Some(1), Some(1), Some(1), Some(0)]));
}

#[test]
fn formulas_can_produce_null() {
    assert_eq!(rows("nullif(coalesce(a, 0), 8)"), ints([None, Some(0), Some(3), Some(0)]));
    assert_eq!(rows("nullif(a, b)"), ints([Some(8), None, Some(3), None]));
    assert_eq!(rows("if(coalesce(a, 0) > 5, null, 1)"), ints([None, Some(1), Some(1), Some(1)]));
    assert_eq!(rows("null"), [None, None, None, None]);
    assert_eq!(eval("coalesce(nullif(3, 3.0), 4)"), Ok(Scalar::Int(4)));
    assert_eq!(eval("null + 1"), Ok(Scalar::Empty));
    assert_eq!(eval_with("coalesce(a, 3)", &[("a", Scalar::Empty)]), Ok(Scalar::Int(3)));
}

#[test]
fn ordinary_operators_and_functions_propagate_null() {
    for text in
        ["a + b", "min(a, b)", "a == b", "len((a, b))", "(a, b); 1", "t = a; u = b; t + u", "a > 1 && b > 1; a; b"]
    {
        assert_eq!(rows(text)[1..], [None, None, None], "{text}");
    }
    // The row is null even if another part of it would fail.
    assert_eq!(rows("1 / (b - 5) + a")[1], None);
}

#[test]
fn null_does_not_propagate_when_the_result_does_not_depend_on_it() {
    assert_eq!(rows("if(b > 3, b, a)"), ints([Some(8), Some(5), None, None]));
    assert_eq!(rows("if(is_null(b), 1, 2) * 12 / coalesce(a, 1)"), ints([Some(3), Some(24), Some(4), Some(12)]));
    assert_eq!(rows("t = a; coalesce(t, 0)"), ints([Some(8), Some(0), Some(3), Some(0)]));
    assert_eq!(rows("t = 1; t += a; coalesce(t, 0)"), ints([Some(9), Some(0), Some(4), Some(0)]));
    assert_eq!(rows("is_null(a) || a > 5")[..3], [true, true, false].map(|value| Some(Scalar::Boolean(value))));
}

#[test]
fn binding_replaces_nulls_in_the_column_of_the_same_name() {
    let limits = FormulaLimits::default();
    let formula = Formula::parse("a * 2 + if(is_null(a), 100, 0)", &limits).expect("the formula parses");
    let names = ["a", "b", "s"].map(String::from);
    let mut evaluator = Evaluator::new(&formula, &names, &[("a".into(), Scalar::Int(5))], &limits);
    assert_eq!(evaluator.evaluate(&block(), OnError::Fail).column, Column::Int(vec![16, 10, 6, 10]));
}

#[test]
fn null_is_parsed_as_literal() {
    assert_eq!(code("null = 3"), ErrorCode::InvalidAssignment);
    assert_eq!(code("coalesce(1)"), ErrorCode::WrongArgumentCount);
    let symbols = Symbols::new(&[("a".into(), ColumnType::Int)], &[], &SymbolPolicy::default());
    let check =
        |text: &str| Formula::parse(text, &FormulaLimits::default()).and_then(|formula| formula.check(&symbols));
    assert_eq!(check("if(a > 1, a, null)"), Ok(()));
    let error = check("a == null").expect_err("the comparison is never true");
    assert!(error.message.contains("is_null"), "{error}");
}

#[test]
fn null_in_a_variable_propagates_only_if_the_variable_is_read() {
    assert_eq!(rows("t = b; a"), rows("a"));
    assert_eq!(rows("t = b; u = t + 1; u += a; u"), rows("a + b + 1"));
    assert_eq!(rows("t = b; if(a > 5, t, a)"), rows("if(a > 5, b, a)"));
}
