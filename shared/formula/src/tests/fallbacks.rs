//! Tests of `try`: which errors it catches, and which assignments take effect.

use super::{code, eval_with};
use crate::ErrorCode;
use quipu_spec::job::Scalar;

#[test]
fn try_returns_its_fallback_when_the_expression_fails() {
    for (text, value) in [
        ("try(12 / 0, -1)", Scalar::Int(-1)),
        ("try(12 / 4, 1 / 0)", Scalar::Int(3)),
        ("try(int(\"n/a\"), 0) + 1", Scalar::Int(1)),
        ("try(9223372036854775807 + x, 5)", Scalar::Int(5)),
        ("try(try(1 / 0, 1 / 0), 7)", Scalar::Int(7)),
        ("try(part(\"a/b\", \"\", 1), \"none\")", Scalar::String("none".into())),
        ("try(null, 3)", Scalar::Empty),
        ("coalesce(try(1 / 0, null), 4)", Scalar::Int(4)),
        // The assignments of a failed expression are undone.
        ("t = 1; try((t = 2; t / 0), t)", Scalar::Int(1)),
        ("t = 1; try((t = 2; t / 0), 0); t", Scalar::Int(1)),
        ("t = 1; try((t = 2; t), 0); t", Scalar::Int(2)),
    ] {
        assert_eq!(eval_with(text, &[("x", Scalar::Int(1))]), Ok(value), "{text}");
    }
}

#[test]
fn try_does_not_catch_type_or_limit_errors() {
    assert_eq!(code("try(\"a\" * 2, 0)"), ErrorCode::WrongType);
    assert_eq!(code("try(sqrt(1, 2), 0)"), ErrorCode::WrongArgumentCount);
    assert_eq!(code("try(1)"), ErrorCode::WrongArgumentCount);
    assert_eq!(code("try(1 / 0, 1 / 0)"), ErrorCode::DivisionByZero);
    let work = format!("t = \"{}\"; try({}, 0)", "a".repeat(5_000), ["len(repeat(t, 5))"; 60].join(" + "));
    assert_eq!(code(&work), ErrorCode::TooMuchWork);
}
