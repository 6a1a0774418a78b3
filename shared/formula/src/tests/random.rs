//! Fuzz tests: random formulas and bytes terminate, do not panic, and agree with evalexpr.

use super::eval_with;
use super::reference::{eval_with_evalexpr, has_branches, same};
use crate::{ErrorCode, FUNCTIONS, Formula, FormulaLimits, Symbols, constant, parse_literal};
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::sample::select;
use quipu_spec::job::{Scalar, SymbolPolicy};

const FRAGMENTS: &[&str] = &[
    "1",
    "2",
    "0",
    "3.5",
    "1e3",
    "1e-3",
    ".5",
    "5.",
    "0x1f",
    "true",
    "false",
    "nan",
    "inf",
    "9223372036854775807",
    "\"a\"",
    "\"\"",
    "\"\u{e9}\"",
    "x",
    "y",
    "s",
    "t",
    "b",
    "unknown",
    "+",
    "-",
    "*",
    "/",
    "%",
    "^",
    "==",
    "!=",
    "<",
    ">",
    "<=",
    ">=",
    "&&",
    "||",
    "!",
    "=",
    "+=",
    "-=",
    "*=",
    "/=",
    "%=",
    "^=",
    "&&=",
    "||=",
    "(",
    ")",
    "(",
    ")",
    ",",
    ";",
    "()",
    "min",
    "max",
    "floor",
    "if",
    "if(",
    "len",
    "typeof",
    "contains",
    "contains_any(",
    "math::abs",
    "math::sqrt",
    "math::pow(",
    "str::from",
    "str::trim",
    "str::to_uppercase",
    "bitand(",
    "bitnot",
    "round ",
    " ",
    "/**/",
    "/* c */",
    "//c\n",
    "&",
    "|",
    "a=",
    "a",
    "a+=",
    "1e",
    "e",
    "_",
    "#",
    "\u{3b1}",
];

fn bindings() -> Vec<(&'static str, Scalar)> {
    vec![
        ("x", Scalar::Int(3)),
        ("y", Scalar::Float(-2.5)),
        ("s", Scalar::String("abc".into())),
        ("t", Scalar::Tuple(vec![Scalar::Int(1), Scalar::Int(2)])),
        ("b", Scalar::Boolean(true)),
    ]
}

/// Errors for well-formed text that evalexpr accepts and we reject on purpose: names computed at run time, assignments
/// used as operands, and `1;2,3;4`, which evalexpr reads as `1;(2,3,4)`.
const REFUSED: &[ErrorCode] = &[ErrorCode::InvalidAssignment, ErrorCode::MixedSequence];
/// In arbitrary text we also reject prefix notation (`+ 1 2`), and parentheses that evalexpr drops (`2 + 3 ()`).
const REFUSED_IN_RANDOM_TOKENS: &[ErrorCode] = &[
    ErrorCode::InvalidAssignment,
    ErrorCode::MixedSequence,
    ErrorCode::MissingOperand,
    ErrorCode::MissingOperator,
    ErrorCode::UnexpectedEnd,
];

fn random_tokens(count: usize) -> impl Strategy<Value = String> {
    let fragment = prop_oneof![8 => select(FRAGMENTS), 1 => Just(" ")];
    proptest::collection::vec(fragment, 0..count).prop_map(|fragments| fragments.concat())
}

/// Generates well-formed expressions, which reach evaluation more often than random tokens do.
fn expression() -> impl Strategy<Value = String> {
    let leaf = select(&["1", "0", "2.5", "-3", "true", "\"a\"", "x", "y", "s", "t", "b", "nan", "()", "1e300"][..])
        .prop_map(str::to_string);
    leaf.prop_recursive(5, 40, 3, |inner| {
        let operator = select(
            &["+", "-", "*", "/", "%", "^", "==", "!=", "<", ">=", "&&", "||", ",", ";", " + ", "; a = ", "; a += "][..],
        );
        let function = select(
            &["min", "max", "floor", "if", "len", "typeof", "contains", "contains_any", "math::abs", "str::from", "round "]
                [..],
        );
        prop_oneof![
            4 => (inner.clone(), operator, inner.clone()).prop_map(|(a, op, b)| format!("{a}{op}{b}")),
            2 => inner.clone().prop_map(|a| format!("({a})")),
            1 => inner.clone().prop_map(|a| format!("-{a}")),
            1 => inner.clone().prop_map(|a| format!("!{a}")),
            2 => (function, inner.clone()).prop_map(|(f, a)| format!("{f}({a})")),
            1 => (inner.clone(), inner.clone(), inner).prop_map(|(a, b, c)| format!("if({a}, {b}, {c})")),
        ]
    })
}

/// Returns whether our result may differ from evalexpr's on purpose: because of `min` and `max`, because an int may
/// equal a float, or because an untaken branch does not assign.
fn outside_comparison(text: &str) -> bool {
    let assigns = || Formula::parse(text, &FormulaLimits::default()).is_ok_and(|formula| formula.assigns());
    ["min", "max", "==", "!=", "contains"].iter().any(|sign| text.contains(sign)) || has_branches(text) && assigns()
}

/// Asserts that the type checker accepts a formula that evaluates successfully.
fn assert_not_refused(text: &str) {
    let owned: Vec<_> = bindings().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let symbols = Symbols::new(&[], &owned, &SymbolPolicy::default());
    let checked = Formula::parse(text, &FormulaLimits::default()).and_then(|formula| formula.check(&symbols));
    assert!(checked.as_ref().err().is_none_or(|error| error.code != ErrorCode::WrongType), "{text}: {checked:?}");
}

/// Returns whether a formula reads a constant, which evalexpr does not have.
fn reads_constant(text: &str) -> bool {
    let formula = Formula::parse(text, &FormulaLimits::default());
    formula.is_ok_and(|formula| formula.variables().iter().any(|name| constant(name).is_some()))
}

fn agree(text: &str, refused: &[ErrorCode]) {
    let ours = eval_with(text, &bindings());
    if outside_comparison(text) || reads_constant(text) {
        return;
    }
    let theirs = eval_with_evalexpr(text, &bindings());
    // Only text that is otherwise an error may be rewritten, and it must then behave like its standard spelling.
    if let Ok(formula) = Formula::parse(text, &FormulaLimits::default())
        && let Some(standard) = formula.standard_text()
    {
        let (tokens, limits) = (crate::scan::scan(text, &FormulaLimits::default()), FormulaLimits::default());
        let is_standard = tokens.and_then(|tokens| crate::grammar::check(text, &tokens, &limits)).is_ok();
        assert!(theirs.is_err() || !is_standard, "{text:?} is {theirs:?} in evalexpr, but became {standard:?}");
        return agree(&standard, refused);
    }
    match (&ours, &theirs) {
        (Ok(ours), Ok(theirs)) => {
            assert!(same(ours, theirs, 4), "{text:?}: {ours:?} here, {theirs:?} in evalexpr");
            assert_not_refused(text);
        }
        (Err(error), Ok(theirs)) => {
            assert!(refused.contains(&error.code), "{text:?}: {error:?} here, {theirs:?} in evalexpr");
        }
        (Ok(_), Err(_)) if has_branches(text) => {}
        // Unlike evalexpr's `round` and `floor`, ours take a second argument.
        (Ok(_), Err(evalexpr::EvalexprError::ExpectedNumber { actual: evalexpr::Value::Tuple(pair) }))
            if pair.len() == 2 && (text.contains("round") || text.contains("floor")) => {}
        (Ok(ours), Err(theirs)) => panic!("{text:?}: {ours:?} here, {theirs:?} in evalexpr"),
        (Err(_), Err(_)) => {}
    }
}

/// Returns a formula's tokens, without whitespace and comments.
fn token_texts(formula: &Formula) -> Vec<String> {
    let text = |token: &crate::scan::FormulaToken| match token.name.as_str() {
        "" => format!("{:?} {}", token.kind, &formula.text()[token.start..token.end]),
        name => format!("{:?} {name}", token.kind),
    };
    formula.tokens().iter().map(text).collect()
}

fn check_layout(text: &str, width: usize) {
    let limits = FormulaLimits::default();
    let Ok(formula) = Formula::parse(text, &limits) else { return };
    let laid_out = formula.layout(width);
    let again =
        Formula::parse(&laid_out, &limits).unwrap_or_else(|error| panic!("{text:?} became {laid_out:?}: {error}"));
    assert_eq!(token_texts(&again), token_texts(&formula), "{text:?} became {laid_out:?}");
    assert_eq!(again.layout(width), laid_out, "{text:?} changes when it is formatted again");
}

proptest! {
    #[test]
    fn formatting_a_formula_is_lossless_and_idempotent(
        tokens in random_tokens(12),
        formula in expression(),
        width in 1_usize..60,
    ) {
        check_layout(&tokens, width);
        check_layout(&formula, width);
    }

    #[test]
    fn random_token_sequences_evaluate_as_in_evalexpr(text in random_tokens(12)) {
        agree(&text, REFUSED_IN_RANDOM_TOKENS);
    }

    #[test]
    fn random_expressions_match_evalexpr(text in expression()) {
        agree(&text, REFUSED);
    }

    #[test]
    fn evaluating_long_random_token_sequences_terminates(text in random_tokens(400)) {
        let _ = eval_with(&text, &bindings());
    }

    #[test]
    fn calls_with_random_arguments_terminate(
        index in 0..FUNCTIONS.len(),
        arguments in proptest::collection::vec(select(&["s", "u", "n", "m", "x", "b", "t"][..]), 0..5),
        s in any::<String>(),
        u in ".{0,8}",
        n in any::<i64>(),
        m in -3_i64..40,
        x in any::<f64>(),
    ) {
        let bindings = [
            ("s", Scalar::String(s)),
            ("u", Scalar::String(u)),
            ("n", Scalar::Int(n)),
            ("m", Scalar::Int(m)),
            ("x", Scalar::Float(x)),
            ("b", Scalar::Boolean(true)),
            ("t", Scalar::Tuple(vec![Scalar::Int(n), Scalar::Float(x)])),
        ];
        let _ = eval_with(&format!("{}({})", FUNCTIONS[index].name, arguments.join(", ")), &bindings);
    }

    #[test]
    fn evaluating_arbitrary_text_terminates(text in any::<String>()) {
        let _ = eval_with(&text, &bindings());
        let _ = parse_literal(&text);
    }

    #[test]
    fn parsing_arbitrary_bytes_terminates(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let text = String::from_utf8_lossy(&bytes);
        let _ = Formula::parse(&text, &FormulaLimits::default());
    }
}
