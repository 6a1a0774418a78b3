//! Tests of the spellings of other languages: their values, their standard text, and the names that hide them.

use crate::{Conjuncts, Definitions, Evaluator, Formula, FormulaError, FormulaLimits, Symbols, ambiguous_names};
use quipu_kernel::syntax::split_at_commas;
use quipu_spec::job::{Scalar, SymbolPolicy};

/// The variables of most examples.
pub(super) const INPUTS: &str = r#"a=7; b=2; s="abc"; u="ABC"; n=null; d=date("2024-01-31"); xs=(4, 5, 6); code="A1""#;

/// Checks and evaluates a formula with the `inputs` `NAME=FORMULA; ..`. Returns its value and its warnings.
pub(super) fn run(text: &str, inputs: &str) -> Result<(Scalar, Vec<String>), FormulaError> {
    run_defining(text, inputs, &[])
}

fn run_defining(text: &str, inputs: &str, definitions: &[String]) -> Result<(Scalar, Vec<String>), FormulaError> {
    let limits = FormulaLimits::default();
    let inputs = inputs.split("; ").filter_map(|input| input.split_once('='));
    let bindings = Vec::from_iter(inputs.map(|(name, text)| (name.to_owned(), value(text))));
    let ambiguous = ambiguous_names(text);
    let is_variable = |name: &str| bindings.iter().any(|(own, _)| own == name && ambiguous.contains(own));
    let definitions = Definitions::parse(definitions, &limits, &[])?;
    let formula = Formula::parse_among(text, &limits, [].into(), &definitions, &is_variable)?;
    let symbols = Symbols::new(&[], &bindings, &SymbolPolicy::default());
    formula.check(&symbols)?;
    Ok((Evaluator::new(&formula, &[], &bindings, &limits).evaluate_once()?, formula.notes(&symbols)))
}

pub(super) fn value(text: &str) -> Scalar {
    super::eval(text).unwrap()
}

fn layout(text: &str) -> String {
    Formula::parse(text, &FormulaLimits::default()).map_or_else(|error| error.to_string(), |own| own.layout(1_000))
}

/// Returns the cells of each line of a section of `spellings.txt`.
pub(super) fn section(name: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/spellings.txt")).unwrap();
    let (_, rest) = text.split_once(&format!("# {name}:")).unwrap();
    let lines = rest.lines().skip(1).take_while(|line| !line.is_empty());
    lines.map(|line| line.split(" ==> ").map(str::to_owned).collect()).collect()
}

/// Asserts that `compare` gives two equal values for each line of a section.
pub(super) fn assert_section<T: PartialEq + std::fmt::Debug>(name: &str, compare: impl Fn(&[String]) -> (T, T)) {
    let lines = section(name);
    let wrong = lines.iter().map(|line| (&line[0], compare(line))).filter(|(_, (found, wanted))| found != wanted);
    let wrong = Vec::from_iter(wrong.map(|(text, (found, wanted))| format!("{text}: {found:?}, not {wanted:?}")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn spellings_have_their_values_without_warnings() {
    assert_section("values", |line| (run(&line[0], INPUTS), Ok((value(&line[1]), Vec::new()))));
}

#[test]
fn formatted_spellings_keep_their_values() {
    assert_section("values", |line| (run(&layout(&line[0]), INPUTS).map(|(found, _)| found), Ok(value(&line[1]))));
}

#[test]
fn alternative_syntax_works_in_user_defined_functions() {
    assert_section("values", |line| {
        let definition = format!("own(a, b, s, u, n, d, xs, code) = {}", line[0]);
        (run_defining("OWN(a, b, s, u, n, d, xs, code)", INPUTS, &[definition]), Ok((value(&line[1]), Vec::new())))
    });
}

#[test]
fn formatting_prints_the_standard_spelling() {
    assert_section("formatted", |line| (layout(&line[0]), line[1].clone()));
}

#[test]
fn variables_shadow_other_spellings() {
    assert_section("variables", |line| (run(&line[0], &line[1]).map(|(found, _)| found), Ok(value(&line[2]))));
}

#[test]
fn user_defined_functions_shadow_other_spellings() {
    let definitions = ["not(x) = x + 1", "power(x, y) = x - y", "ABS(x) = 100"].map(String::from);
    let found = run_defining("not(1) + power(9, 2) + ABS(1) + 2 ** 0", "", &definitions);
    assert_eq!(found.unwrap().0, Scalar::Float(110.0));
}

#[test]
fn function_names_are_case_insensitive() {
    // `LEN` counts characters.
    for info in crate::FUNCTIONS.iter().filter(|info| info.name != "len") {
        let name = format!("{}(", info.name.rsplit("::").next().unwrap());
        let upper = info.example.0.replace(&name, &name.to_uppercase());
        assert_eq!(super::eval(&upper), super::eval(info.example.0), "{upper}");
    }
}

#[test]
fn conditions_in_other_spellings_exclude_partitions() {
    let known = [("year".to_owned(), Scalar::Int(2024)), ("c".to_owned(), Scalar::String("NL".into()))];
    for (text, is_excluded) in [
        ("year = 2024", false),
        ("year = 2023", true),
        ("c in ('DE', 'FR') and x > 1", true),
        ("year between 2020 and x", false),
        ("year > 2024 && x ? false : true", false),
        ("=c=\"nl\"", false),
        ("year == True", false),
    ] {
        let conjuncts = Conjuncts::new(text, &SymbolPolicy::default(), &FormulaLimits::default());
        assert_eq!(conjuncts.excludes(&known), is_excluded, "{text}");
    }
}

#[test]
fn lists_are_split_outside_single_quotes_and_brackets() {
    for parts in [["s == 'a,(b'", "x in [1, 2]"], ["owner's", "buyer's"], ["'19", "'20"], ["x'", "y'"], ["a[m]", "b["]]
    {
        assert_eq!(split_at_commas(&parts.join(",")).unwrap(), parts);
    }
}
