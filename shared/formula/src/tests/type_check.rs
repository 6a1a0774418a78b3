//! Which type errors are refused and which are warnings, and the profile for end users.

use crate::{Definitions, ErrorCode, Evaluator, FAILING_BRANCH_NOTE, Formula, FormulaLimits, FormulaType, Symbols};
use quipu_spec::job::{ColumnType, Division, Scalar, SymbolPolicy};

fn bindings() -> Vec<(String, Scalar)> {
    let list = Scalar::Tuple(vec![Scalar::Float(1.5), Scalar::Float(2.5)]);
    let nested = Scalar::Tuple(vec![Scalar::Int(1), list.clone()]);
    let values = [
        ("q", Scalar::Int(7)),
        ("p", Scalar::Float(0.0)),
        ("name", Scalar::String("x".into())),
        ("day", Scalar::Date(0)),
        ("xs", list),
        ("nested", nested),
    ];
    values.map(|(name, value)| (name.to_owned(), value)).into()
}

fn parse(text: &str, end_user: bool) -> (Formula, Symbols) {
    let (limits, definitions) = (FormulaLimits::default(), vec!["share(a, b) = (s = 1.0 * a; s /= b; s)".into()]);
    let policy = SymbolPolicy { end_user, definitions, ..SymbolPolicy::default() };
    let formula = Formula::parse_with(text, &limits, &Definitions::from_policy(&policy, &limits, &[]).unwrap());
    (formula.expect(text), Symbols::new(&[], &bindings(), &policy))
}

fn run(text: &str, end_user: bool) -> Result<Scalar, ErrorCode> {
    let (formula, symbols) = parse(text, end_user);
    let evaluate = |()| Evaluator::new(&formula, &[], &bindings(), &FormulaLimits::default()).evaluate_once();
    formula.check(&symbols).and_then(evaluate).map_err(|error| error.code)
}

const FAILING: [(&str, &str); 12] = [
    ("abs(name)", "abs takes a number, not a string: convert it with float(..)"),
    ("max(q, name)", "max takes a number as argument 2, not a string"),
    ("max(true, q)", "takes a number or a date or a timestamp as argument 1"),
    ("contains(name, \"x\")", "write find(text, part) >= 0"),
    ("left(name, mod(p, 2))", "takes an int as argument 2, not a float"),
    ("sum(split(name, \",\"))", "takes a number, not a string"),
    ("pow(q)", "takes 2 arguments, not 1"),
    ("lookup(q, (1, 2, 3), 0)", "takes a pair"),
    ("date_add(day, 1, \"hour\")", "for dates, not \"hour\""),
    ("xs * 2", "takes a number, not a tuple"),
    ("max(day, day) * 2", "takes a number, not a date"),
    ("max(dec(q), 0) / 2", "write divide(a, b, 2)"),
];

#[test]
fn unconditional_call_with_wrong_types_is_refused() {
    for (call, message) in FAILING {
        let (formula, symbols) = parse(&format!("coalesce({call}, 0)"), false);
        let errors = formula.errors(&symbols, 9);
        assert!(matches!(&errors[..], [error] if error.message.contains(message)), "{call}: {errors:?}");
    }
}

#[test]
fn call_with_wrong_types_in_a_branch_gives_a_warning() {
    for (call, _) in FAILING {
        let text = format!("if(q > 0, 1, {call})");
        assert_eq!(run(&text, false), Ok(Scalar::Int(1)), "{call}");
        let (formula, symbols) = parse(&text, false);
        assert!(formula.notes(&symbols)[0].starts_with(FAILING_BRANCH_NOTE), "{call}");
    }
}

#[test]
fn checking_every_branch_refuses_a_call_with_wrong_types() {
    for (call, message) in FAILING {
        let (formula, symbols) = parse(&format!("if(q > 0, 1, {call})"), false);
        let error = formula.check(&Symbols { checks_every_branch: true, ..symbols }).unwrap_err();
        assert!(error.message.contains(message), "{call}: {error}");
    }
}

#[test]
fn formulas_that_can_run_are_accepted() {
    for text in [
        "max(null, name)",
        "xs == 1",
        "sum(element(nested, 1))",
        "t = (1, name); len(element(t, 1))",
        "t = (name, name); t = (1, 2); sum(t)",
        "t = (name, name); for(k, 2, (if(k > 0, sum(t), 0); t = (1, 2)))",
        "abs(if(q > 0, 1, name))",
        "abs(json(\"1\", \"\"))",
    ] {
        assert!(run(text, false).is_ok(), "{text}");
        let (formula, symbols) = parse(text, false);
        assert_eq!(formula.check(&Symbols { checks_every_branch: true, ..symbols }), Ok(()), "{text}");
    }
}

#[test]
fn assumed_type_is_not_checked_against_a_signature() {
    let (formula, symbols) = parse("len(p) + len(q)", false);
    let errors = formula.errors(&Symbols { assumed: ["p".to_owned()].into(), ..symbols }, 9);
    assert_eq!(Vec::from_iter(errors.iter().map(|error| error.column)), [Some(10)]);
}

#[test]
fn element_of_a_homogeneous_tuple_has_a_known_type() {
    for text in ["q * element((1.5, 2.5), q % 2)", "element(xs, 0)", "max(xs)"] {
        let (formula, symbols) = parse(text, false);
        assert_eq!(formula.value_type(&symbols), FormulaType::One(ColumnType::Float), "{text}");
    }
}

#[test]
fn int_counts_as_a_float_result() {
    for text in ["5", "if(q > 10, p * 0.9, 0)"] {
        let (formula, symbols) = parse(text, true);
        assert_eq!(formula.check_result(&symbols, ColumnType::Float), Ok(()), "{text}");
    }
}

#[test]
fn end_user_profile_checks_the_result_type_of_every_branch() {
    for end_user in [false, true] {
        let (formula, symbols) = parse("if(q > 10, true, name)", end_user);
        assert_eq!(formula.check_result(&symbols, ColumnType::Boolean).is_err(), end_user);
    }
}

#[test]
fn end_user_profile_refuses_otherwise_valid_formulas() {
    use ErrorCode::{DivisionByZero, FormulaWarning, SyntaxNotAllowed, WrongType};
    for (texts, code) in [
        (&["q = 5", "q += 1", "1; 2", "sqrt 4"][..], SyntaxNotAllowed),
        (&["2^3^2", "q // 2", "abs(if(q > 0, 1, name))", "if(q > 0, 1, name) + 1", "pow(xs)"], FormulaWarning),
        (&["q / p", "q / -p", "p / 0", "q % p", "mod(q, p)", "floor_div(q, p)", "share(q, 0)"], DivisionByZero),
        (&["q > 0 || like(q, name)"], WrongType),
    ] {
        for text in texts {
            assert!(run(text, false).is_ok(), "{text}");
            assert_eq!(run(text, true), Err(code), "{text}");
        }
    }
}

#[test]
fn end_user_profile_overrides_int_division() {
    let policy = SymbolPolicy { end_user: true, division: Some(Division::Int), ..SymbolPolicy::default() };
    let limits = FormulaLimits::default();
    let formula = Formula::parse_with("7 / 2", &limits, &Definitions::from_policy(&policy, &limits, &[]).unwrap());
    assert_eq!(formula.unwrap().value_type(&Symbols::default()), FormulaType::One(ColumnType::Float));
}

#[test]
fn end_user_profile_divides_as_floats() {
    for text in ["q / 2", "try(q / p, 3.5)", "if(p == 0, 3.5, q / p)", "share(q + 0, 2)", "coalesce(null / 0, 3.5)"] {
        assert_eq!(run(text, true), Ok(Scalar::Float(3.5)), "{text}");
    }
}
