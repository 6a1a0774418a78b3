//! What a condition says of rows of which only some values are known, such as those of a partition.

use super::scan::Kind;
use super::{Definitions, Evaluator, Formula, Symbols};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{Scalar, SymbolPolicy};

/// The parts of a condition between its `&&`: a row is left out unless all are true.
#[derive(Default)]
pub struct Conjuncts {
    formulas: Vec<Formula>,
    symbols: SymbolPolicy,
    limits: FormulaLimits,
}

impl Conjuncts {
    /// Those of a condition. One that does not parse has none: its job says what is wrong with it.
    pub fn of(condition: &str, symbols: &SymbolPolicy, limits: &FormulaLimits) -> Self {
        let Ok(definitions) = Definitions::parse(&symbols.definitions, limits, &[]) else { return Self::default() };
        let parse = |text: &str| Formula::parse_with(text, limits, &definitions).ok();
        let (mut pending, mut formulas) = (Vec::from_iter(parse(condition)), Vec::new());
        while let Some(formula) = pending.pop() {
            match split(&formula) {
                Some(texts) => pending.extend(texts.into_iter().filter_map(parse)),
                None => formulas.push(formula),
            }
        }
        Self { formulas, symbols: symbols.clone(), limits: limits.clone() }
    }

    /// Whether the condition is true in no row that has these values.
    pub fn excludes(&self, known: &[(String, Scalar)]) -> bool {
        let is_known = |name: &String| known.iter().any(|(known, _)| known == name);
        self.formulas.iter().filter(|formula| formula.variables().iter().all(is_known)).any(|formula| {
            let checked = formula.check(&Symbols::new(&[], known, &self.symbols));
            let value = checked.and_then(|()| Evaluator::new(formula, &[], known, &self.limits).evaluate_once());
            matches!(value, Ok(Scalar::Boolean(false) | Scalar::Empty))
        })
    }
}

/// The operands of a formula whose outermost operators are `&&`, or what its outermost parentheses hold.
fn split(formula: &Formula) -> Option<Vec<&str>> {
    let (text, mut depth, mut outer) = (formula.text(), 0, Vec::new());
    for token in formula.given_tokens() {
        depth -= i32::from(token.kind == Kind::Close);
        if depth == 0 {
            outer.push(token);
        }
        depth += i32::from(token.kind == Kind::Open);
    }
    if formula.assigns() || outer.iter().any(|token| matches!(token.kind, Kind::Or | Kind::Comma | Kind::Semicolon)) {
        return None;
    }
    if let [open, close] = outer[..]
        && open.kind == Kind::Open
    {
        return Some(vec![text.get(open.end..close.start)?]);
    }
    outer.retain(|token| token.kind == Kind::And);
    outer.first()?;
    let starts = [0].into_iter().chain(outer.iter().map(|and| and.end));
    let ends = outer.iter().map(|and| and.start).chain([text.len()]);
    starts.zip(ends).map(|(start, end)| text.get(start..end)).collect()
}
