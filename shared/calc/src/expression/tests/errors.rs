//! Tests that all compile errors are reported, each with its span.

use crate::{ColumnType, Compiler, ErrorCode, FunctionSet, SymbolPolicy};

#[test]
fn every_bad_name_in_a_formula_is_reported_with_its_span() {
    let text = "prise * qty\n + math::sqroot(é) + min(1) * flor(2.5)";
    let compiler = Compiler::new().column("price", ColumnType::Float).column("qty", ColumnType::Int);
    let errors = compiler.compile(text).unwrap_err();
    let found: Vec<_> = errors
        .errors()
        .iter()
        .map(|error| (error.code, error.range.clone().map(|range| &text[range]), error.line, error.column))
        .collect();
    assert_eq!(
        found,
        [
            (ErrorCode::UnknownVariable, Some("prise"), Some(1), Some(1)),
            (ErrorCode::UnknownFunction, Some("math::sqroot"), Some(2), Some(4)),
            (ErrorCode::UnknownVariable, Some("é"), Some(2), Some(17)),
            (ErrorCode::WrongArgumentCount, Some("min"), Some(2), Some(22)),
            (ErrorCode::UnknownFunction, Some("flor"), Some(2), Some(31)),
        ]
    );
    assert!(errors.errors()[0].message.contains("did you mean price?"), "{errors}");
}

#[test]
fn symbol_policy_restricts_variables_and_functions() {
    let policy = SymbolPolicy {
        vars_only: Some(vec![("a".into(), None)]),
        functions: FunctionSet::None,
        ..SymbolPolicy::default()
    };
    let compiler = Compiler::new().column("a", ColumnType::Int).column("b", ColumnType::Int).policy(policy);
    let errors = compiler.compile("a + b + floor(1.5)").unwrap_err();
    let codes: Vec<ErrorCode> = errors.errors().iter().map(|error| error.code).collect();
    assert_eq!(codes, [ErrorCode::VariableNotAllowed, ErrorCode::FunctionNotAllowed]);
}

#[test]
fn syntax_error_is_reported_once_with_span() {
    for (text, code, span) in [
        ("1 + ", ErrorCode::UnexpectedEnd, ""),
        ("1 + \"abc", ErrorCode::UnmatchedQuote, "\""),
        ("1 & 2", ErrorCode::UnexpectedCharacter, "&"),
        ("1 + * 2", ErrorCode::MissingOperand, "*"),
        ("\"é\" 3", ErrorCode::MissingOperator, "3"),
    ] {
        let errors = Compiler::new().compile(text).unwrap_err();
        let [error] = errors.errors() else { panic!("{text}: {errors}") };
        assert_eq!((error.code, error.range.clone().map(|range| &text[range])), (code, Some(span)), "{text}");
    }
}

#[test]
fn number_of_errors_for_unknown_names_is_limited() {
    let text = (0..500).map(|n| format!("unknown_{n}")).collect::<Vec<_>>().join(" + ");
    assert_eq!(Compiler::new().compile(&text).unwrap_err().errors().len(), quipu_formula::ERRORS_EACH_MAX);
}
