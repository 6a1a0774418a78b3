//! Short-circuit evaluation: a branch of `if`, `&&` or `||` that a row does not take cannot fail it.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Formula, FormulaLimits, Symbols};
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};

fn int(text: &str) -> i64 {
    match eval(text) {
        Ok(Scalar::Int(int)) => int,
        other => panic!("{text} is {other:?}"),
    }
}

#[test]
fn untaken_branch_cannot_fail() {
    assert_eq!(int("x = 0; if(x == 0, 0, 12 / x)"), 0);
    assert_eq!(int("x = 4; if(x == 0, 0, 12 / x)"), 3);
    assert_eq!(eval("x = 0; x != 0 && 12 / x > 3"), Ok(Scalar::Boolean(false)));
    assert_eq!(eval("x = 0; x == 0 || 12 / x > 3"), Ok(Scalar::Boolean(true)));
    assert_eq!(int("if(true, 1, if(1 / 0 == 1, 2, 3))"), 1);
    assert_eq!(int("if(true, 1, shl(1, 99) + len(str::substring(\"a\", 7)))"), 1);
}

#[test]
fn error_in_the_taken_branch_fails_the_formula() {
    assert_eq!(code("x = 0; if(x != 0, 0, 12 / x)"), ErrorCode::DivisionByZero);
    assert_eq!(code("x = 0; x == 0 && 12 / x > 3"), ErrorCode::DivisionByZero);
    assert_eq!(code("if(1 / 0 == 1, 2, 3)"), ErrorCode::DivisionByZero);
    assert_eq!(code("a = true; a ||= 1 / 0 == 1; a"), ErrorCode::DivisionByZero);
}

#[test]
fn only_assignments_in_the_taken_branch_take_effect() {
    assert_eq!(int("a = 1; if(true, (a = 2; 0), (a = 3; 0)); a"), 2);
    assert_eq!(int("a = 1; if(false, (a = 2; 0), 0); a"), 1);
    assert_eq!(int("a = 1; false && (a = 2; true); a"), 1);
    assert_eq!(int("a = 1; false || (a = 2; true); a"), 2);
    assert_eq!(code("if(false, (a = 2; 0), 0); a"), ErrorCode::UnknownVariable);
}

#[test]
fn conditionally_assigned_variable_is_an_input() {
    let inputs = |text: &str| {
        let formula = Formula::parse(text, &FormulaLimits::default()).expect("the formula parses");
        formula.variables().join(" ")
    };
    assert_eq!(inputs("if(x > 0, (t = x; t), 0)"), "x");
    assert_eq!(inputs("if(x > 0, (t = x; t), 0); t"), "x t");
    assert_eq!(inputs("if(x > 0, (t = x; t), (t = 1; 0)); t"), "x");
    assert_eq!(inputs("x && (t = y; t); t"), "x y t");
    assert_eq!(inputs("if(t, (t = x; t), t)"), "t x");
}

#[test]
fn wrong_types_are_refused_in_every_branch() {
    let columns = [("x", ColumnType::Int), ("f", ColumnType::Float), ("name", ColumnType::String)]
        .map(|(name, ty)| (name.to_owned(), ty));
    let symbols = Symbols::new(&columns, &[], &SymbolPolicy::default());
    let check =
        |text: &str| Formula::parse(text, &FormulaLimits::default()).and_then(|formula| formula.check(&symbols));
    for (text, column) in [
        ("if(x > 0, 1, name * 2)", 19),
        ("x > 0 && 3", 7),
        ("name > 3", 6),
        ("name == 3", 6),
        ("x != (x > 1)", 3),
        ("!x", 1),
        ("if(x, 1, 2)", 1),
        ("math::sin(name)", 1),
        ("bitand(x, 1.5)", 1),
        ("x = 1.5; x", 3),
        ("t = name; t += 1; t", 13),
        ("-if(x > 0, name, true)", 1),
    ] {
        let found = check(text).map_err(|error| (error.code, error.column));
        assert_eq!(found, Err((ErrorCode::WrongType, Some(column))), "{text}");
    }
    for text in [
        "if(x > 0, 1, 2.5) * 2",
        "t = if(x > 0, 1, name); t * 2",
        "x + f * 2",
        "x == f",
        "name + name < \"a\"",
        "u = (x, f); len(u)",
    ] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
}

#[test]
fn result_of_if_has_the_type_of_the_taken_branch() {
    assert_eq!(eval_with("if(b, 1, 2.5)", &[("b", Scalar::Boolean(true))]), Ok(Scalar::Int(1)));
    assert_eq!(eval_with("if(b, 1, 2.5)", &[("b", Scalar::Boolean(false))]), Ok(Scalar::Float(2.5)));
}
