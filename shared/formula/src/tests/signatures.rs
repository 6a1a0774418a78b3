//! Compares the type check with evaluation, for every operator and every entry of the function table.

use crate::{Arguments, ErrorCode, Evaluator, FUNCTIONS, Formula, FormulaLimits, FunctionInfo, Symbols};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use std::collections::BTreeSet;

const NAMES: [&str; 8] = ["a", "b", "c", "d", "f", "g", "h", "i"];
/// A kind is an index: first each column type, and then a list of each.
const KINDS: usize = 2 * ColumnType::ALL.len();

/// Returns the first or second sample of a kind. A string suits its parameter, so that an error about its value does
/// not hide one about a type.
fn sample(kind: usize, parameter: &str, is_second: bool) -> Scalar {
    let Some(ty) = ColumnType::ALL.get(kind) else {
        return Scalar::Tuple(vec![sample(kind - KINDS / 2, "", is_second); 2 + usize::from(is_second)]);
    };
    match ty {
        ColumnType::Int => Scalar::Int(if is_second { 3 } else { 1 }),
        ColumnType::Float => Scalar::Float(if is_second { 0.5 } else { 2.0 }),
        ColumnType::Decimal(_) => Scalar::Decimal(Decimal::from(2)),
        ColumnType::Boolean => Scalar::Boolean(is_second),
        ColumnType::Date => Scalar::Date(19_000),
        ColumnType::Timestamp => Scalar::Timestamp(1_700_000_000_000_000),
        ColumnType::String => Scalar::String(match parameter {
            _ if parameter.contains("zone") => "UTC".into(),
            _ if parameter.contains("unit") => "day".into(),
            "resolution" => "second".into(),
            "language" => "en".into(),
            _ => (if is_second { "2024-02-29" } else { "1" }).into(),
        }),
    }
}

/// A formula whose variables are the first `count` of `NAMES`.
struct Template {
    formula: Formula,
    count: usize,
    function: Option<&'static FunctionInfo>,
}

impl Template {
    fn new(text: &str, function: Option<&'static FunctionInfo>) -> Self {
        let formula = Formula::parse(text, &FormulaLimits::default()).expect(text);
        Self { count: formula.variables().len(), formula, function }
    }

    fn bindings(&self, kinds: &[usize], is_second: bool) -> Vec<(String, Scalar)> {
        let parameter = |index| self.function.and_then(|info| info.parameter(index)).map_or("", |(name, _)| name);
        let binding =
            |(index, kind): (usize, &usize)| (NAMES[index].into(), sample(*kind, parameter(index), is_second));
        kinds.iter().enumerate().map(binding).collect()
    }

    /// Declares the first variables with `kinds`, and the others without a type.
    fn symbols(&self, kinds: &[usize]) -> Symbols {
        let mut symbols = Symbols { checks_every_branch: true, ..Symbols::default() };
        for (index, name) in NAMES[..self.count].iter().enumerate() {
            symbols.add_constant(name, &kinds.get(index).map_or(Scalar::Empty, |kind| sample(*kind, "", false)));
        }
        symbols
    }

    /// Returns every combination of kinds for up to `exhaustive` variables. For more, returns about `width` accepted
    /// combinations, and all that differ from one of them in one variable.
    fn cases(&self, exhaustive: usize, width: usize) -> BTreeSet<Vec<usize>> {
        let mut cases = vec![Vec::new()];
        for _ in 0..self.count {
            cases = cases.iter().flat_map(|case| (0..KINDS).map(move |kind| [&case[..], &[kind]].concat())).collect();
            if self.count > exhaustive {
                cases.retain(|case| self.formula.check(&self.symbols(case)).is_ok());
                assert!(!cases.is_empty(), "no types are accepted in {}", self.formula.text());
                let step = (cases.len() / width) | 1;
                cases = cases.into_iter().step_by(step).collect();
            }
        }
        if self.count <= exhaustive {
            return cases.into_iter().collect();
        }
        let mut near = BTreeSet::new();
        for case in &cases {
            for index in 0..self.count {
                near.extend((0..KINDS).map(|kind| [&case[..index], &[kind], &case[index + 1..]].concat()));
            }
        }
        near
    }

    fn disagreement(&self, kinds: &[usize]) -> Option<String> {
        let (formula, symbols) = (&self.formula, self.symbols(kinds));
        let checked = formula.check(&symbols);
        // A list's type does not say how long it is.
        let needs_length = || formula.notes(&symbols).iter().any(|note| note.ends_with("a tuple of unknown length"));
        [false, true].into_iter().find_map(|is_second| {
            let bindings = self.bindings(kinds, is_second);
            let value = Evaluator::new(formula, &[], &bindings, &FormulaLimits::default()).evaluate_once();
            let agrees = match (&checked, &value) {
                (Ok(()), Ok(value)) => value.column_type().is_none_or(|ty| formula.may_give(&symbols, ty)),
                (Ok(()), Err(error)) => {
                    !matches!(error.code, ErrorCode::WrongType | ErrorCode::WrongArgumentCount) || needs_length()
                }
                // The language forbids such a comparison and `is_null()`, although the evaluator has results for them.
                (Err(error), Ok(_)) => error.message.contains("which are never equal") || formula.text() == "is_null()",
                (Err(_), Err(_)) => true,
            };
            (!agrees).then(|| format!("{} of {bindings:?}: {checked:?}, but {value:?}", formula.text()))
        })
    }
}

fn calls() -> Vec<Template> {
    let mut templates = Vec::new();
    for info in FUNCTIONS {
        let counts = match info.arguments {
            Arguments::One | Arguments::Any => 1..=1,
            Arguments::Exactly(count) => count..=count,
            Arguments::Between(low, high) => low..=high,
            Arguments::AtLeast(low) => low..=low + 1,
        };
        // The loops are tested by `operators`, because their first argument is a name and not a value.
        let is_loop = info.parameter(0).is_some_and(|(_, types)| types == "name");
        for count in BTreeSet::from_iter(counts.chain([0, 1]).filter(|count| *count < 2 || !is_loop)) {
            // A bare name would begin a loop in `any` and `all`.
            let arguments = Vec::from_iter(NAMES[..count].iter().map(|name| format!("({name})")));
            templates.push(Template::new(&format!("{}({})", info.name, arguments.join(", ")), Some(info)));
        }
    }
    templates
}

fn operators() -> Vec<Template> {
    let binary = "+ - * / % ^ < <= > >= == !=".split(' ').map(|sign| format!("a {sign} b"));
    let assigning = "= += -= *= /= %= ^= &&= ||=".split(' ').map(|sign| format!("v = a; v {sign} b; v"));
    let others = [
        "-a",
        "!a",
        "a && true",
        "true && a",
        "a || false",
        "false || a",
        "for(k, 2, a, b)",
        "solve(x, a, b, x - 1)",
        "solve(x, 0, 1, a)",
        "integrate(x, a, b, x)",
        "integrate(x, 0, 1, a)",
        "lookup(a, (b, c), 0)",
        "step(a, 0, (b, 1))",
        "interpolate(a, (b, c), (9, 9))",
        "contains((a, 1), b)",
        "contains_any((1, 2), (a, 1))",
        "v = (a, b); max(v)",
        "v = (a, b); round(v)",
        "element((a, a), 1) * b",
        "max(a, a) - b",
        "sum(a) / b",
        "any(x, a, x > b)",
        "all(x, a, x)",
        "map(x, a, 1, b)",
        "sum(map(x, a, x * b))",
        "sum(map(x, a, abs(x), is_null(abs(x))))",
    ];
    binary.chain(assigning).chain(others.map(String::from)).map(|text| Template::new(&text, None)).collect()
}

fn assert_agreement(templates: &[Template], exhaustive: usize, width: usize) {
    let (mut count, mut found) = (0, Vec::new());
    for template in templates {
        let cases = template.cases(exhaustive, width);
        count += cases.len();
        found.extend(cases.iter().filter_map(|kinds| template.disagreement(kinds)).take(2));
    }
    assert!(count > templates.len(), "{count} combinations of types in {} formulas", templates.len());
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn check_and_evaluation_agree_on_calls() {
    assert_agreement(&calls(), 2, 2);
}

#[test]
fn check_and_evaluation_agree_on_operators() {
    assert_agreement(&operators(), 2, 2);
}

#[test]
#[ignore = "slow; scripts/nightly runs it"]
fn check_and_evaluation_agree_on_long_calls() {
    assert_agreement(&Vec::from_iter(calls().into_iter().chain(operators())), 3, 20);
}
