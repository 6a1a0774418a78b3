//! Tests of decimals: results and errors.

use super::{code, eval, eval_with};
use crate::{ErrorCode, Formula, FormulaLimits, Symbols, become_type};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};

fn eval_to_text(text: &str) -> String {
    match eval(text) {
        Ok(Scalar::Decimal(decimal)) => decimal.to_string(),
        Ok(Scalar::Float(float)) => format!("{float:?}"),
        Ok(Scalar::Int(int)) => format!("int {int}"),
        Ok(Scalar::Boolean(boolean)) => boolean.to_string(),
        Ok(Scalar::String(text)) => text,
        other => panic!("{text} gives {other:?}"),
    }
}

#[test]
fn decimals_keep_every_digit() {
    for (text, value) in [
        ("dec(\"0.10\") + dec(\"0.2\")", "0.30"),
        ("dec(\"19.99\") * 3", "59.97"),
        ("dec(\"100.00\") * 0.19", "19.0000"),
        ("-dec(\"1.50\") - 1", "-2.50"),
        ("total = dec(\"1.10\"); total *= 2; total -= 1; total", "1.20"),
        ("round(dec(\"2.675\"), 2)", "2.68"),
        ("round_even(dec(\"2.665\"), 2)", "2.66"),
        ("round(dec(\"1250\"), -2)", "1300"),
        ("round(dec(\"2.5\"))", "3"),
        ("round(dec(5), 2)", "5.00"),
        ("floor(dec(\"-2.5\")) + ceil(dec(\"2.1\")) * 10 + trunc(dec(\"-9.9\"))", "18"),
        ("divide(10, 3, 4)", "3.3333"),
        ("divide(dec(\"-0.5\"), 100, 2)", "-0.01"),
        ("divide_even(dec(\"-0.5\"), 100, 2)", "0.00"),
        ("abs(dec(\"-0.10\"))", "0.10"),
        ("min(dec(\"2.50\"), 3, 2.4)", "2.40"),
        ("max(dec(\"2.50\"), 0)", "2.50"),
        ("sum(dec(\"0.1\"), 1, 0.25)", "1.35"),
        ("clamp(dec(\"7.5\"), 0, 5)", "5.0"),
        ("sign(dec(\"-0.01\"))", "-1"),
        ("dec(\"-7.5\") % 2", "-1.5"),
        ("mod(dec(\"-7.5\"), 2)", "0.5"),
        ("floor_div(dec(\"-7.5\"), 2)", "-4"),
        ("int(dec(\"-7.99\"))", "int -7"),
        ("float(dec(\"0.10\")) + sqrt(dec(\"6.25\")) + dec(2) ^ 3", "10.6"),
        ("mean(dec(\"0.1\"), 2)", "1.05"),
        ("str(dec(\"0.10\")) + typeof(dec(1))", "0.10decimal"),
        ("format(\"{:,.2} {:.1%} {:.4}\", dec(\"1234.565\"), dec(\"0.125\"), dec(7))", "1,234.57 12.5% 7.0000"),
        ("if(dec(1) > 0, dec(\"1.0\"), dec(2))", "1.0"),
        ("coalesce(null, dec(\"0.50\"))", "0.50"),
        ("dec(\" 12.50 \")", "12.50"),
        ("dec(2.50)", "2.5"),
    ] {
        assert_eq!(eval_to_text(text), value, "{text}");
    }
    assert_eq!(eval("dec(null) + 1"), Ok(Scalar::Empty));
}

#[test]
fn float_in_decimal_arithmetic_is_rounded_to_15_digits() {
    for (text, value) in [
        ("round(dec(\"19.99\") * (1 - 0.07), 2)", "18.59"),
        ("dec(0.1 + 0.2)", "0.3"),
        ("dec(1) * (-2.0 / 3)", "-0.666666666666667"),
        ("max(dec(0), 1.1 * 3)", "3.3"),
        ("divide(dec(93), 1 - 0.07, 2)", "100.00"),
        ("dec(1e20 / 3)", "33333333333333300000"),
        ("dec(9007199254740991.0)", "9007199254740991"),
    ] {
        assert_eq!(eval_to_text(text), value, "{text}");
    }
}

#[test]
fn decimals_compare_by_value() {
    for text in [
        "dec(\"0.10\") == dec(\"0.1\")",
        "dec(\"3.00\") == 3",
        "3 == dec(\"3.00\")",
        "dec(\"0.1\") == 0.1",
        "dec(\"0.3\") < 0.1 + 0.2",
        "0.5 <= dec(\"0.50\")",
        "dec(5) != 5.5",
        "dec(5) < inf && !(dec(5) < nan)",
        "contains((1, dec(\"2.0\")), 2)",
        "lookup(dec(\"1.50\"), (1.5, true), false)",
        "bool(dec(\"0.01\")) && !bool(dec(\"0.00\"))",
        "is_null(nullif(dec(\"1.0\"), 1))",
    ] {
        assert_eq!(eval(text), Ok(Scalar::Boolean(true)), "{text}");
    }
}

#[test]
fn invalid_decimal_operations_are_errors() {
    let most = "9".repeat(38);
    for (text, expected) in [
        (format!("dec(\"{most}\") + 1"), ErrorCode::DecimalOverflow),
        (format!("dec(\"{most}\") * 2"), ErrorCode::DecimalOverflow),
        (format!("max(dec(\"{most}\"), dec(\"0.1\"))"), ErrorCode::DecimalOverflow),
        (format!("round(dec(\"{most}\"), 1)"), ErrorCode::DecimalOverflow),
        (format!("int(dec(\"{most}\"))"), ErrorCode::ArgumentOutOfRange),
        (format!("dec(\"{most}1\")"), ErrorCode::UnreadableText),
        ("dec(\"1,5\")".into(), ErrorCode::UnreadableText),
        ("dec(1e38 / 0.7)".into(), ErrorCode::ArgumentOutOfRange),
        ("dec(1) * (1e-30 / 3)".into(), ErrorCode::ArgumentOutOfRange),
        ("dec(1) + nan".into(), ErrorCode::ArgumentOutOfRange),
        ("dec(1) / 3".into(), ErrorCode::WrongType),
        ("dec(1) + \"1\"".into(), ErrorCode::WrongType),
        ("dec(1) < \"1\"".into(), ErrorCode::WrongType),
        ("dec(true)".into(), ErrorCode::WrongType),
        ("divide(1, dec(\"0.00\"), 2)".into(), ErrorCode::DivisionByZero),
        ("dec(1) % 0".into(), ErrorCode::DivisionByZero),
        ("floor_div(dec(1), 0)".into(), ErrorCode::DivisionByZero),
        ("divide(1, 3, 39)".into(), ErrorCode::ArgumentOutOfRange),
        ("divide(1, 3, -1)".into(), ErrorCode::ArgumentOutOfRange),
        ("round(dec(1), 99)".into(), ErrorCode::ArgumentOutOfRange),
    ] {
        assert_eq!(code(&text), expected, "{text}");
    }
}

#[test]
fn decimal_errors_suggest_a_fix() {
    let columns = [("price", ColumnType::Decimal(Some(2))), ("s", ColumnType::String), ("b", ColumnType::Boolean)];
    let symbols =
        Symbols { variables: columns.map(|(name, ty)| (name.to_owned(), Some(ty))).into(), ..Symbols::default() };
    let check = |text: &str| Formula::parse(text, &FormulaLimits::default()).unwrap().check(&symbols);
    for (text, part) in [
        ("price / 3", "divide(a, b, 2)"),
        ("price == s", "never equal"),
        ("price + s", "a decimal"),
        ("dec(b)", "not a boolean"),
        ("round(price, 1.5)", "an int"),
        ("decimal(\"1.5\")", "dec"),
    ] {
        let error = check(text).expect_err(text);
        assert!(error.message.contains(part), "{text}: {}", error.message);
    }
    for text in ["price * 1.19 > 100", "sqrt(price) / 2", "round(price, 1) + floor(price)", "if(b, price, 0) * 2"] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
}

#[test]
fn variable_declared_as_decimal_is_converted_only_if_lossless() {
    for (value, places, expected) in [
        (Scalar::String("12.50".into()), None, Some("12.50")),
        (Scalar::Float(12.5), Some(2), Some("12.50")),
        (Scalar::Int(3), Some(2), Some("3.00")),
        (Scalar::String("12.505".into()), Some(2), None),
        (Scalar::Float(0.1 + 0.2), None, None),
        (Scalar::Boolean(true), None, None),
    ] {
        let mut found = value.clone();
        become_type(&mut found, ColumnType::Decimal(places));
        let wanted = expected.map_or(value, |text| Scalar::Decimal(Decimal::parse(text.as_bytes()).unwrap()));
        assert_eq!(found, wanted);
    }
    let price = [("price", Scalar::Decimal(Decimal::new(1250, 2).unwrap()))];
    assert_eq!(eval_with("price * 2 == 25", &price), Ok(Scalar::Boolean(true)));
    assert_eq!(eval_with("price = 3", &price).unwrap_err().code, ErrorCode::WrongType);
}
