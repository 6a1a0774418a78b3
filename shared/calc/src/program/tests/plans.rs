//! Tests that certain formulas are lowered to the intermediate representation.

use quipu_engine::Plan;
use quipu_formula::{Definitions, Formula, FormulaError, FormulaLimits};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::ColumnType;

const LIBRARY: [&str; 5] = [
    "bmi(kg, m) = kg / (m * m)",
    "share(part, whole) = if(whole == 0, 0, 100 * part / whole)",
    "area(r) = pi * square(r)",
    "square(x) = x * x",
    "steps(x) = t = x + 1; t *= 2; t - x",
];

fn parse(text: &str, definitions: &[&str]) -> Result<Formula, FormulaError> {
    let limits = FormulaLimits::default();
    let definitions: Vec<String> = definitions.iter().map(ToString::to_string).collect();
    Formula::parse_with(text, &limits, &Definitions::parse(&definitions, &limits, &[])?)
}

#[test]
fn user_defined_function_is_inlined() {
    let columns = [("w", ColumnType::Float), ("h", ColumnType::Float), ("n", ColumnType::Int)];
    let columns = columns.map(|(name, ty)| (name.to_owned(), ty));
    for (call, written) in [
        ("bmi(w, h)", "w / (h * h)"),
        ("share(n, 7)", "if(7 == 0, 0, 100 * n / 7)"),
        ("area(w) + area(h)", "3.141592653589793 * (w * w) + 3.141592653589793 * (h * h)"),
        ("if(is_null(w), 0, share(n, n))", "if(is_null(w), 0, if(n == 0, 0, 100 * n / n))"),
        ("if(h > 1.0, steps(n), 0)", "if(h > 1.0, (u = n + 1; u *= 2; u - n), 0)"),
    ] {
        let typed = |formula: Formula| {
            let plan = Plan::new(&formula, &columns, &[], &FormulaLimits::default(), TierChoice::Auto);
            plan.typed().unwrap_or_else(|untyped| panic!("{call}: {untyped}")).clone()
        };
        assert_eq!(typed(parse(call, &LIBRARY).unwrap()), typed(parse(written, &[]).unwrap()), "{call}");
    }
}

#[test]
fn lookups_in_tuples_of_numbers_are_vectorised() {
    const SET: &str = "contains((0,2,4), x)";
    let columns = [("x".to_owned(), ColumnType::Int), ("y".to_owned(), ColumnType::Float)];
    let plan = |text: &str| {
        let formula = Formula::parse(text, &FormulaLimits::default()).unwrap();
        Plan::new(&formula, &columns, &[], &FormulaLimits::default(), TierChoice::Auto)
    };
    for text in [SET, "interpolate(y, (0, 1), (x, 2), (3, 4))", "lookup(x, (1, 2), (2, 2.5), 0)"] {
        assert_eq!(plan(text).facts().because, None, "{text}");
    }
    // The membership test is lowered to plain comparisons, so it must be cheap.
    assert!(plan(SET).facts().cost_ns < 1.0, "{:?}", plan(SET).facts());
}
