//! Tests of user-defined functions: results, scoping and errors.

use crate::{Definitions, ErrorCode, Evaluator, Formula, FormulaError, FormulaLimits, Symbols, split_definitions};
use quipu_spec::job::{FunctionSet, Scalar, SymbolPolicy};

const LIBRARY: [&str; 10] = [
    "bmi(kg, m) = kg / (m * m)",
    "share(part, whole) = if(whole == 0, 0, 100 * part / whole)",
    "area(r) = pi * square(r)",
    "square(x) = x * x",
    "steps(x) = t = x + 1; t *= 2; t - x",
    "answer() = 42",
    "is_missing(x) = is_null(x)",
    "capped(x) = if(x > 9, (x = 9; 1), 0); x",
    "geo::half(x) = x / 2.0",
    "pair(a, b) = b, a",
];

fn parse(text: &str, definitions: &[&str]) -> Result<Formula, FormulaError> {
    let limits = FormulaLimits::default();
    let definitions: Vec<String> = definitions.iter().map(ToString::to_string).collect();
    Formula::parse_with(text, &limits, &Definitions::parse(&definitions, &limits, &[])?)
}

fn eval(text: &str) -> Result<Scalar, FormulaError> {
    let bindings = [("t".to_owned(), Scalar::Int(5)), ("pi".to_owned(), Scalar::Int(3))];
    Evaluator::new(&parse(text, &LIBRARY)?, &[], &bindings, &FormulaLimits::default()).evaluate_once()
}

/// Returns the error from parsing the definitions alone.
fn refused(definitions: &[&str]) -> (ErrorCode, String) {
    match parse("1", definitions) {
        Ok(_) => panic!("{definitions:?} must be refused"),
        Err(error) => {
            assert_eq!((error.line, error.range), (None, None), "the error has no position in the formula");
            (error.code, error.message)
        }
    }
}

#[test]
fn calling_a_user_defined_function_evaluates_its_body() {
    for (text, value) in [
        ("bmi(80.0, 2)", Scalar::Float(20.0)),
        ("bmi(70.0 + 10.0, 1 + 1) * 2", Scalar::Float(40.0)),
        ("-bmi(80.0, 2) ^ 2", Scalar::Float(-400.0)),
        ("share(1, 4) + share(1, 0)", Scalar::Int(25)),
        ("square square 3", Scalar::Int(81)),
        ("square(square(3) + 1)", Scalar::Int(100)),
        ("steps(3) + steps(4) + t", Scalar::Int(16)),
        ("answer() + answer()", Scalar::Int(84)),
        ("is_missing(null) && !is_missing(3)", Scalar::Boolean(true)),
        ("capped(12) + capped(3)", Scalar::Int(12)),
        ("geo::half(3)", Scalar::Float(1.5)),
        ("len(pair(1, 2))", Scalar::Int(2)),
        ("square((a = 2; a + 1))", Scalar::Int(9)),
        ("square(if(t > 3, square(t), 1 / 0))", Scalar::Int(625)),
        ("square(2) + square(2.5)", Scalar::Float(10.25)),
    ] {
        assert_eq!(eval(text), Ok(value), "{text}");
    }
}

#[test]
fn user_defined_functions_see_only_their_parameters() {
    // A function sees neither the caller's `pi` nor its `t`, and its assignments are local.
    assert_eq!(eval("area(1)"), Ok(Scalar::Float(std::f64::consts::PI)));
    assert_eq!(eval("area(pi)"), Ok(Scalar::Float(9.0 * std::f64::consts::PI)));
    assert_eq!(eval("x = 1; steps(x); capped(20); x + t"), Ok(Scalar::Int(6)));
    // Arguments are evaluated first, from the left.
    assert_eq!(eval("a = 1; bmi(a, (a = 2; 1))"), Ok(Scalar::Int(1)));
    assert_eq!(eval("share(1 / 0, 0)").map_err(|error| error.code), Err(ErrorCode::DivisionByZero));
    let (code, message) = refused(&["tax(x) = x * rate"]);
    assert_eq!(code, ErrorCode::UnknownVariable);
    assert_eq!(
        message,
        "in the function tax (at character 14): unknown variable rate: a function sees its parameters only"
    );
}

#[test]
fn error_in_a_user_defined_function_reports_its_position() {
    let error = eval("1 + bmi(3, 0)").unwrap_err();
    assert_eq!(error.code, ErrorCode::DivisionByZero);
    assert!(error.message.starts_with("in the function bmi (at character 17): "), "{error}");
    assert_eq!((error.column, error.range.clone()), (Some(5), Some(4..7)));
    assert!(error.to_string().ends_with(" (at character 5)"), "{error}");
    // The message names the failing function, and the column points to the call in the formula.
    let error = parse("2 * area(\"a\")", &LIBRARY).unwrap().check(&Symbols::default()).unwrap_err();
    assert!(error.message.starts_with("in the function square (at character 15): * takes a number"), "{error}");
    assert_eq!(error.column, Some(5));
    let error = eval("bmi(3)").unwrap_err();
    assert_eq!((error.code, error.column), (ErrorCode::WrongArgumentCount, Some(1)));
    assert_eq!(error.message, "bmi takes 2 arguments, not 1");
    // An error in an argument has its position in the formula itself.
    let error = parse("bmi(1, nope)", &LIBRARY).unwrap().check(&Symbols::default()).unwrap_err();
    assert_eq!((error.code, error.column), (ErrorCode::UnknownVariable, Some(8)));
    let error = parse("shere(1, 2)", &LIBRARY).unwrap().check(&Symbols::default()).unwrap_err();
    assert!(error.message.contains("did you mean share?"), "{error}");
    let policy = SymbolPolicy { functions: FunctionSet::None, ..SymbolPolicy::default() };
    let check = |text, library: &[&str]| parse(text, library).unwrap().check(&Symbols::new(&[], &[], &policy));
    assert_eq!(check("bmi(1, 2)", &LIBRARY), Ok(()));
    let error = check("root(2)", &["root(x) = sqrt(x)"]).unwrap_err();
    assert_eq!(error.code, ErrorCode::FunctionNotAllowed);
    assert!(error.message.starts_with("in the function root (at character 11): sqrt is not allowed"), "{error}");
}

#[test]
fn invalid_function_definitions_are_rejected() {
    for (definition, code, part) in [
        ("x = 3", ErrorCode::BadFunction, "x = 3 defines no function: write name(a, b) = formula"),
        ("f(x)", ErrorCode::BadFunction, "defines no function"),
        ("f(x) == 3", ErrorCode::BadFunction, "defines no function"),
        ("f(x,) = 3", ErrorCode::BadFunction, "defines no function"),
        ("f(1) = 3", ErrorCode::BadFunction, "defines no function"),
        ("f(x, x) = 3", ErrorCode::BadFunction, "two parameters x"),
        ("f(x) =", ErrorCode::BadFunction, "no formula"),
        ("min(x) = x", ErrorCode::BadFunction, "built-in"),
        ("f(x) = x +", ErrorCode::UnexpectedEnd, "in the function f (at character 11): "),
        ("f(x) = (x", ErrorCode::UnmatchedParenthesis, "in the function f (at character 8): "),
        ("f(x) = \"a", ErrorCode::UnmatchedQuote, "in the function f (at character 8): "),
        ("f(value) = valeu", ErrorCode::UnknownVariable, "did you mean value?"),
        ("f(x) = averge(x, 1)", ErrorCode::UnknownFunction, "unknown function averge"),
        ("f(x) = t = 1; g(x)", ErrorCode::UnknownFunction, "unknown function g"),
    ] {
        let (found, message) = refused(&[definition]);
        assert_eq!(found, code, "{definition}: {message}");
        assert!(message.contains(part), "{definition}: {message}");
    }
    assert!(refused(&["f(x) = x", "f(y) = y"]).1.contains("the function f is defined twice"));
    assert!(refused(&["f(x) = x", "g(y) = f(y, 1)"]).1.contains("f takes 1 argument, not 2"));
    assert!(refused(&["f(x) = 1 + f(x)"]).1.contains("can't call itself: f calls f"));
    assert!(refused(&["f(x) = g(x)", "g(x) = h(x)", "h(x) = 1 + g(x)"]).1.contains("g calls h calls g"));
    let long = format!("f(x) = \"{}\"", "a".repeat(7_000));
    let many: Vec<String> = (0..10).map(|index| long.replace("f(", &format!("f{index}("))).collect();
    assert_eq!(refused(&many.iter().map(String::as_str).collect::<Vec<_>>()).0, ErrorCode::FormulaTooLong);
}

#[test]
fn formula_limits_apply_after_functions_are_inlined() {
    // Each function calls the previous one twice, so the last would have 2^60 tokens.
    let mut doubling = vec!["f0(x) = x + 1".to_owned()];
    doubling.extend((1..60).map(|index| format!("f{index}(x) = f{0}(x) + f{0}(x)", index - 1)));
    let doubling: Vec<&str> = doubling.iter().map(String::as_str).collect();
    assert!(parse("f3(1)", &doubling).is_ok());
    let error = parse("2 * f59(1)", &doubling).unwrap_err();
    assert!(matches!(error.code, ErrorCode::TooManyTokens | ErrorCode::NestedTooDeep), "{error}");
    assert_eq!(error.column, Some(5));
    // These definitions expand in width rather than depth.
    let wide = ["a(x) = x+x+x+x+x+x+x+x+x+x", "b(x) = a(x)+a(x)+a(x)+a(x)+a(x)+a(x)+a(x)+a(x)+a(x)", "c(x) = b(b(x))"];
    assert_eq!(parse("b(1)", &wide).map(|_| ()), Ok(()));
    let error = parse(&["c(1)"; 9].join("+"), &wide).unwrap_err();
    assert_eq!(error.code, ErrorCode::TooManyTokens);
    assert!(error.message.contains("are inlined"), "{error}");
    let long = format!("f(x) = \"{}\"", "a".repeat(3_000));
    assert_eq!(parse("f(1) + f(2) + f(3)", &[&long]).unwrap_err().code, ErrorCode::FormulaTooLong);
    // The deepest allowed call chain fits on a test's stack.
    let mut chain = vec!["g0(x) = x".to_owned()];
    chain.extend((1..99).map(|index| format!("g{index}(x) = g{}(x + 1)", index - 1)));
    let chain: Vec<&str> = chain.iter().map(String::as_str).collect();
    let formula = parse("g98(1)", &chain).unwrap();
    assert_eq!(Evaluator::new(&formula, &[], &[], &FormulaLimits::default()).evaluate_once(), Ok(Scalar::Int(99)));
}

#[test]
fn warning_in_a_user_defined_function_includes_its_name() {
    let notes = parse("share(1, 4)", &LIBRARY).unwrap().notes(&Symbols::default());
    assert_eq!(
        notes,
        [
            "/ in the function share divides two ints and drops the fraction: to keep it, write 1.0 * a / b or give --division float"
        ]
    );
}

#[test]
fn indented_lines_continue_a_function_definition() {
    let text = "// Of the sales team\nf(x) = x\n\ng(x) =\n  t = f(x); // twice\n  t + t\r\n";
    assert_eq!(split_definitions(text), ["f(x) = x", "g(x) =\n  t = f(x); // twice\n  t + t"]);
    assert_eq!(split_definitions("\u{feff}f(x) = x"), ["f(x) = x"]);
}

#[test]
#[cfg(feature = "wasm")]
fn number_of_wasm_modules_is_limited() {
    let wasm = wat::parse_str(r#"(module (func (export "f") (param i64 f64) (result i64) (i64.const 0)))"#).unwrap();
    let define = |number| crate::define_module(&format!("m{number}::f(int, float) -> int"), &wasm);
    let parse = |count| Definitions::parse(&(0..count).map(define).collect::<Vec<_>>(), &Default::default(), &[]);
    assert!(parse(256).is_ok());
    assert!(parse(257).unwrap_err().message.contains("256 are allowed"));
}
