//! Tests of the functions `json` and `format`.

use super::{code, eval, eval_with};
use crate::ErrorCode;
use quipu_spec::job::Scalar;

const DOCUMENT: &str = r#"{"id": 7, "price": 2.5, "big": 12345678901234567890, "name": "Ü", "ok": true, "no": null,
    "tags": ["a", "b"], "lines": [{"qty": 2, "a.b": "x"}, {"qty": 3}], "sizes": [1, 2.5, 4]}"#;

#[test]
fn json_function_extracts_a_value_by_its_path() {
    for (formula, value) in [
        ("json(d, \"id\")", Scalar::Int(7)),
        ("json(d, \"price\") * 2", Scalar::Float(5.0)),
        ("json(d, \"big\")", Scalar::Float(12_345_678_901_234_567_890.0)),
        ("json(d, \"name\")", Scalar::String("Ü".into())),
        ("if(json(d, \"ok\"), 1, 2)", Scalar::Int(1)),
        ("json(d, \"lines[1].qty\") + json(d, \"$.lines.0.qty\")", Scalar::Int(5)),
        ("json(d, \"/lines/0/a.b\")", Scalar::String("x".into())),
        ("sum(json(d, \"sizes\"))", Scalar::Float(7.5)),
        ("contains(json(d, \"tags\"), \"b\")", Scalar::Boolean(true)),
        ("json(json(d, \"lines[1]\"), \"qty\")", Scalar::Int(3)),
        ("json(d, \"no\")", Scalar::Empty),
        ("json(d, \"lines[7].qty\")", Scalar::Empty),
        ("json(d, \"id.x\")", Scalar::Empty),
        ("coalesce(json(d, \"missing\"), -1)", Scalar::Int(-1)),
        ("try(json(\"{\", \"a\"), \"broken\")", Scalar::String("broken".into())),
    ] {
        assert_eq!(eval_with(formula, &[("d", Scalar::String(DOCUMENT.into()))]), Ok(value), "{formula}");
    }
    assert_eq!(code("json(\"{\", \"a\")"), ErrorCode::UnreadableText);
    // Nesting within the JSON parser's depth limit, and beyond it.
    for (levels, wanted) in [(100, ErrorCode::ValueTooDeep), (20_000, ErrorCode::UnreadableText)] {
        let nested = Scalar::String("[".repeat(levels) + &"]".repeat(levels.min(100)));
        let error = eval_with("json(d, \"\")", &[("d", nested)]).expect_err("too deep");
        assert_eq!(error.code, wanted);
    }
}

#[test]
fn json_function_follows_the_last_equal_key_and_strict_pointers() {
    let document = r#"{"a": {"b": 1}, "a": {"c": 2}, "~/": 3, "": {"": 4}, "\u0078": [5, [6]]}"#;
    for (path, value) in [
        ("a.b", None),
        ("a.c", Some(2)),
        ("/~0~1", Some(3)),
        ("//", Some(4)),
        ("x.00", Some(5)),
        ("/x/00", None),
        ("/x/+1/0", None),
        ("/x/1/0", Some(6)),
        ("$/x/0", None),
    ] {
        let found = eval_with(&format!("json(d, {path:?})"), &[("d", Scalar::String(document.into()))]);
        assert_eq!(found, Ok(value.map_or(Scalar::Empty, Scalar::Int)), "{path}");
    }
}

#[test]
fn json_function_checks_the_values_beside_its_path() {
    for other in ["1e999", r#""\ud83d""#, "[1,]", "1}{", &("[".repeat(200) + &"]".repeat(200))] {
        let document = Scalar::String(format!(r#"{{"a": 1, "b": {other}}}"#));
        let error = eval_with("json(d, \"a\")", &[("d", document)]).expect_err(other);
        assert_eq!(error.code, ErrorCode::UnreadableText);
    }
}

#[test]
fn format_specifiers_are_applied() {
    for (arguments, text) in [
        (r#""{} and {}", 1, "b""#, "1 and b"),
        (r#""{1}{0}{1}", 1, true"#, "true1true"),
        (r#""{{{}}}", 0.5"#, "{0.5}"),
        (r#""{:.2}", 2.675"#, "2.68"),
        (r#""{:.2}", 3"#, "3.00"),
        (r#""{:.0}", 2.5"#, "3"),
        (r#""{:,}", -1234567"#, "-1,234,567"),
        (r#""{:,.1}", 999999.96"#, "1,000,000.0"),
        (r#""{:,}", 123"#, "123"),
        (r#""{:+}{:+}", 5, -5"#, "+5-5"),
        (r#""{:05}|{:+06.1}", -42, 3.14159"#, "-0042|+003.1"),
        (r#""{:>5}|{:<5}|{:^5}|{:*^6}", "ab", 12, "x", "é""#, "   ab|12   |  x  |**é***"),
        (r#""{:5}|{:5}", "ab", 12"#, "ab   |   12"),
        (r#""{:.3}", "abcdef""#, "abc"),
        (r#""{:.1%}|{:%}", 0.1234, 1"#, "12.3%|100%"),
        (r#""{:,.1}", nan"#, "NaN"),
    ] {
        let formula = format!("format({arguments})");
        assert_eq!(eval(&formula), Ok(Scalar::String(text.into())), "{formula}");
    }
    for arguments in
        [r#""{}{}", 1"#, r#""{x}", 1"#, r#""{", 1"#, r#""}", 1"#, r#""{:q}", 1"#, r#""{:.}", 1"#, r#""{:.999}", 1"#]
    {
        assert_eq!(code(&format!("format({arguments})")), ErrorCode::ArgumentOutOfRange, "{arguments}");
    }
    assert_eq!(code(r#"format("{:99999999}", 1)"#), ErrorCode::ValueTooLarge);
    assert_eq!(code(r#"format("a")"#), ErrorCode::WrongArgumentCount);
}
