//! Tests of user-defined functions: types, limits and names.

use crate::{
    Arguments, ColumnRef, ColumnType, Compiler, CustomFunction, CustomFunctionError, ErrorCode, FormulaLimits,
    FunctionSet, Scalar, SymbolPolicy,
};

fn tax() -> CustomFunction {
    CustomFunction::typed("shop::tax", &[ColumnType::Float, ColumnType::String], |arguments| match arguments {
        [Scalar::Float(price), Scalar::String(country)] if country == "NL" => Ok(Scalar::Float(price * 0.25)),
        [_, Scalar::String(country)] => Err(format!("no tax is known for {country}")),
        _ => Err("called with other types".into()),
    })
    .unwrap()
}

fn code(compiler: &Compiler, text: &str) -> ErrorCode {
    match compiler.compile(text) {
        Err(errors) => errors.errors()[0].code,
        Ok(expression) => expression.evaluate(&[]).unwrap_err().code,
    }
}

#[test]
fn typed_function_checks_its_arguments() {
    let compiler = Compiler::new().function(tax());
    let value = |text| compiler.compile(text).unwrap().evaluate(&[]);
    assert_eq!(value("1.0 + shop::tax(2.0, \"NL\")"), Ok(Scalar::Float(1.5)));
    assert_eq!(value("shop::tax(4, \"NL\")"), Ok(Scalar::Float(1.0)));
    let text = "1.0 + shop::tax(2.0, \"XX\")";
    let error = value(text).unwrap_err();
    assert_eq!(error.code, ErrorCode::FunctionFailed);
    assert!(error.message.contains("no tax is known for XX"), "{error}");
    assert_eq!(error.range.map(|range| &text[range]), Some("shop::tax"));
    assert_eq!(compiler.compile("shop::tax(\"NL\", 2.0)").unwrap_err().errors()[0].code, ErrorCode::WrongType);
    assert_eq!(code(&compiler, "a = (\"NL\", 2.0); shop::tax a"), ErrorCode::WrongType);
    assert_eq!(code(&compiler, "shop::tax(2.0)"), ErrorCode::WrongArgumentCount);
    assert_eq!(code(&compiler, "a = (2.0, \"NL\", 1); shop::tax a"), ErrorCode::WrongArgumentCount);
    assert_eq!(code(&compiler, "shop::tx(2.0, \"NL\")"), ErrorCode::UnknownFunction);
}

#[test]
fn symbol_policy_does_not_forbid_custom_functions() {
    let policy = SymbolPolicy { functions: FunctionSet::None, ..SymbolPolicy::default() };
    let compiler = Compiler::new().function(tax()).policy(policy);
    assert!(compiler.compile("shop::tax(2.0, \"NL\")").is_ok());
    assert_eq!(code(&compiler, "floor(2.5)"), ErrorCode::FunctionNotAllowed);
}

#[test]
fn custom_functions_count_against_limits() {
    let limits = FormulaLimits { value_bytes_max: 100, fuel_max: 1_000, ..FormulaLimits::default() };
    let text = CustomFunction::new("text", Arguments::Exactly(1), |arguments| match arguments {
        [Scalar::Int(bytes)] => Ok(Scalar::String("x".repeat(*bytes as usize))),
        _ => Err("takes an int".into()),
    });
    let compiler = Compiler::new().limits(limits).function(text.unwrap());
    assert!(compiler.compile("len(text(100))").unwrap().evaluate(&[]).is_ok());
    assert_eq!(code(&compiler, "text(101)"), ErrorCode::ValueTooLarge);
    let long = ["len(text(90))"; 12].join(" + ");
    assert_eq!(code(&compiler, &long), ErrorCode::TooMuchWork);
    let nested = CustomFunction::new("nest", Arguments::Exactly(0), |_| {
        Ok((0..3).fold(Scalar::Int(1), |value, _| Scalar::Tuple(vec![value])))
    });
    let limits = FormulaLimits { value_depth_max: 2, ..FormulaLimits::default() };
    assert_eq!(code(&Compiler::new().limits(limits).function(nested.unwrap()), "nest()"), ErrorCode::ValueTooDeep);
}

#[test]
fn invalid_function_names_are_rejected() {
    let define = |name| CustomFunction::new(name, Arguments::Any, |_| Ok(Scalar::Empty)).map(|_| ());
    assert_eq!(define("math::sin"), Err(CustomFunctionError::BuiltIn("math::sin".into())));
    for name in ["", "1a", "a b", "a-b", "a::", "true", "inf", "nan", "é", "a\u{0}"] {
        assert!(matches!(define(name), Err(CustomFunctionError::BadName(_))), "{name:?}");
    }
    assert_eq!(define("_a::b2"), Ok(()));
    let constant = |value: i64| CustomFunction::new("f", Arguments::Any, move |_| Ok(Scalar::Int(value))).unwrap();
    let compiler = Compiler::new().function(constant(1)).function(constant(2));
    assert_eq!(compiler.compile("f(0)").unwrap().evaluate(&[]), Ok(Scalar::Int(2)));
}

#[test]
fn custom_function_is_evaluated_over_columns() {
    let compiler = Compiler::new().column("price", ColumnType::Float).constant("country", "NL").function(tax());
    let expression = compiler.compile("shop::tax(price, country)").unwrap();
    assert!(expression.slow_because().is_some());
    let result = expression.column_evaluator().evaluate(&[ColumnRef::from(&[4.0, 8.0])]).unwrap();
    assert_eq!((result.get(0), result.get(1)), (Some(Scalar::Float(1.0)), Some(Scalar::Float(2.0))));
}
