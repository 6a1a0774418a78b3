//! Tests of conversions: accepted and rejected input, and errors that quote it.

use super::{code, eval};
use crate::ErrorCode;
use quipu_spec::job::Scalar;

#[test]
fn conversion_functions_give_expected_values() {
    for (text, value) in [
        ("int(-2.9)", Scalar::Int(-2)),
        ("int(\" -12 \")", Scalar::Int(-12)),
        ("int(true)", Scalar::Int(1)),
        ("float(3)", Scalar::Float(3.0)),
        ("float(\"-1e3\")", Scalar::Float(-1000.0)),
        ("float(false)", Scalar::Float(0.0)),
        ("bool(0.0)", Scalar::Boolean(false)),
        ("bool(nan)", Scalar::Boolean(true)),
        ("bool(\" OFF \")", Scalar::Boolean(false)),
        ("str(3) + str(true)", Scalar::String("3true".into())),
    ] {
        assert_eq!(eval(text), Ok(value), "{text}");
    }
}

#[test]
fn unconvertible_values_are_errors() {
    for text in ["int(\"12.5\")", "int(\"\")", "float(\"1,5\")", "bool(\"maybe\")", "int(\"9223372036854775808\")"] {
        assert_eq!(code(text), ErrorCode::UnreadableText, "{text}");
    }
    for text in ["int(1e19)", "int(nan)", "int(-inf)", "number(\"1\", \"tlh\")"] {
        assert_eq!(code(text), ErrorCode::ArgumentOutOfRange, "{text}");
    }
    let long = format!("int(\"{}\")", "x".repeat(3_000));
    let message = eval(&long).expect_err("the text is not an int").message;
    assert!(message.contains("can't read \"xxxx") && message.len() < 150, "{message}");
}

#[test]
fn localised_numbers_are_parsed() {
    for (text, language, value) in [
        ("1,234.50", "en", 1234.5),
        ("$1,234", "en-US", 1234.0),
        ("-$5", "en", -5.0),
        ("$-5", "en", -5.0),
        ("(12 EUR)", "en", -12.0),
        ("7.5 %", "en", 0.075),
        ("10%", "en", 0.1),
        (".5", "en", 0.5),
        ("1.234.567,8 €", "de", 1_234_567.8),
        ("1 234,5", "fr", 1234.5),
        ("\u{2212}1\u{202f}234", "sv", -1234.0),
        ("CHF 1'234.50", "de-CH", 1234.5),
        ("₹12,34,567", "en-IN", 1_234_567.0),
    ] {
        let found = eval(&format!("number(\"{text}\", \"{language}\")"));
        assert_eq!(found, Ok(Scalar::Float(value)), "{text} in {language}");
    }
    for (text, language) in [
        ("1,5", "en"),
        ("1.5", "de"),
        ("12,34", "en"),
        ("1234,567", "en"),
        ("1,,234", "en"),
        (",234", "en"),
        ("1.2.3", "en"),
        ("", "en"),
        (".", "en"),
        ("%", "en"),
        ("$", "en"),
        ("--5", "en"),
        ("(5", "en"),
        ("5 apples", "en"),
        ("1e5", "en"),
        ("inf", "en"),
    ] {
        assert_eq!(
            code(&format!("number(\"{text}\", \"{language}\")")),
            ErrorCode::UnreadableText,
            "{text} in {language}"
        );
    }
}
