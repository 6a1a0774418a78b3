//! Tests of string functions: edge cases and limits.

use super::{code, eval, eval_with};
use crate::ErrorCode;
use quipu_spec::job::Scalar;

#[test]
fn string_functions_never_split_a_character() {
    for (text, value) in [
        (r#"left("héllo", 2)"#, "hé"),
        (r#"right("hé", 1)"#, "é"),
        (r#"right("abc", 0) + left("abc", 0)"#, ""),
        (r#"left("abc", 9) + right("abc", 9)"#, "abcabc"),
        (r#"reverse("aé")"#, "éa"),
        (r#"pad_left("é", 3, "é")"#, "ééé"),
        (r#"replace("aaa", "", "b")"#, "aaa"),
        (r#"part("a,b", ",", 3)"#, ""),
        (r#"part("a,b", ",", -2)"#, "a"),
        (r#"regex_replace("John Smith", "([A-Za-z]+) ([A-Za-z]+)", "$2 $1")"#, "Smith John"),
        (r#"regex_extract("abc", "[0-9]")"#, ""),
        // An example from evalexpr's documentation.
        (r#"str::regex_replace("foobar", ".*?(o+)", "b$1")"#, "boobar"),
    ] {
        assert_eq!(eval(text), Ok(Scalar::String(value.into())), "{text}");
    }
}

#[test]
fn like_function_matches_patterns_as_in_sql() {
    for (text, pattern, expected) in [
        ("abc", "abc", true),
        ("abc", "a_c", true),
        ("abc", "a%", true),
        ("abc", "%b%", true),
        ("abc", "b%", false),
        ("abc", "", false),
        ("", "%", true),
        ("aXbXc", "a%X%c", true),
        ("aab", "%ab", true),
        ("50%", r"50\\%", true),
        ("50x", r"50\\%", false),
    ] {
        let found = eval(&format!("like(\"{text}\", \"{pattern}\")"));
        assert_eq!(found, Ok(Scalar::Boolean(expected)), "{text} {pattern}");
    }
}

#[test]
fn string_functions_reject_invalid_arguments() {
    for text in [
        r#"left("abc", -1)"#,
        r#"split("abc", "")"#,
        r#"part("abc", ",", 0)"#,
        r#"pad_left("a", 3, "ab")"#,
        r#"str::char(-1)"#,
        r#"str::char(55296)"#,
        r#"code("")"#,
        r#"regex_matches("a", "(")"#,
        r#"regex_matches("a", "([a-z]{100}){1000}")"#,
        r#"regex_extract("a", "a", 1)"#,
    ] {
        assert_eq!(code(text), ErrorCode::ArgumentOutOfRange, "{text}");
    }
}

#[test]
fn string_calls_that_would_exceed_a_limit_are_rejected() {
    let long = [("s", Scalar::String("ab".repeat(10_000)))];
    for (text, expected) in [
        (r#"repeat(s, 1000000000)"#, ErrorCode::ValueTooLarge),
        (r#"pad_left(s, 9000000000)"#, ErrorCode::ValueTooLarge),
        (r#"replace(s, "a", s)"#, ErrorCode::ValueTooLarge),
        (r#"split(s, "a")"#, ErrorCode::ValueTooLarge),
        (r#"regex_replace(s, "a", s + s)"#, ErrorCode::ValueTooLarge),
        (r#"regex_replace(s, ".*", "$0$0$0")"#, ErrorCode::ValueTooLarge),
        (r#"regex_replace(s, "a", "b")"#, ErrorCode::TooMuchWork),
        (r#"levenshtein(s, s)"#, ErrorCode::TooMuchWork),
        (r#"like(s, s)"#, ErrorCode::TooMuchWork),
        (r#"regex_matches(s, "[ab]*a[ab]{500}c")"#, ErrorCode::TooMuchWork),
    ] {
        assert_eq!(eval_with(text, &long).map_err(|error| error.code), Err(expected), "{text}");
    }
}

#[test]
fn hash_function_returns_the_first_8_bytes_of_blake3() {
    let hash = blake3::hash(b"1");
    let expected = i64::from_le_bytes(hash.as_bytes()[..8].try_into().expect("8 bytes"));
    assert_eq!(eval("hash(1)"), Ok(Scalar::Int(expected)));
    assert_eq!(eval("hash(\"1\")"), Ok(Scalar::Int(expected)));
}
