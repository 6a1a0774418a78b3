//! A formula that is parsed and checked for the types of its variables, as the cache holds it.

use super::compiled::CompiledFormula;
use super::scope::{CheckedType, Variable, VariableScope};
use quipu_calc::formula::{Definitions, Formula, FormulaError, FormulaLimits, Symbols};
use quipu_spec::job::SymbolPolicy;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The number of evaluated rows after which a formula is compiled. That many rows cost about as much as compiling.
pub(super) const COMPILED_FROM_ROWS: usize = 64;

pub(super) struct PreparedFormula {
    pub(super) formula: Formula,
    pub(super) notes: Vec<String>,
    /// The variables that the formula reads or assigns, sorted.
    pub(super) names: Vec<String>,
    /// The [relevant](VariableScope::relevant) variables for which the formula was checked.
    pub(super) types: Vec<(String, CheckedType)>,
    /// Whether the formula's size and its fuel bound the time of an evaluation.
    pub(super) is_bounded: bool,
    rows: AtomicUsize,
    compiled: OnceLock<Option<Box<CompiledFormula>>>,
    /// The bytes of the names of the policy's list variables. The formula keeps a copy of them.
    list_bytes: usize,
}

impl PreparedFormula {
    /// Parses `text`, and checks it for the types that the variables have in `row`.
    pub(super) fn new(
        text: &str,
        scope: VariableScope<'_>,
        row: usize,
        policy: &SymbolPolicy,
        definitions: &Arc<Definitions>,
        limits: &FormulaLimits,
    ) -> Result<Self, FormulaError> {
        let is_variable = |name: &str| scope.iter().any(|variable| variable.name == name);
        let formula = Formula::parse_among(text, limits, Arc::default(), definitions, &is_variable)?;
        let symbols = symbols(scope.iter(), row, policy);
        formula.check(&symbols)?;
        let mut names = [formula.variables(), formula.assigned()].concat();
        names.sort_unstable();
        let typed = |variable: &Variable<'_>| (variable.name.to_owned(), CheckedType::new(variable.at(row)));
        let types: Vec<_> = scope.relevant(text, &names).iter().map(typed).collect();
        let is_scalar = formula.is_scalar() && types.iter().all(|(_, ty)| ty.is_scalar());
        Ok(Self {
            notes: formula.notes(&symbols),
            is_bounded: is_scalar || formula.is_metered(),
            formula,
            names,
            types,
            rows: AtomicUsize::new(0),
            compiled: OnceLock::new(),
            list_bytes: policy.lists.iter().map(|list| size_of::<String>() + list.name.len()).sum(),
        })
    }

    /// Returns whether the formula was type-checked with exactly these variables, and with the types that they have in
    /// `row`.
    pub(super) fn is_for(&self, variables: &[Variable<'_>], row: usize) -> bool {
        let mut pairs = self.types.iter().zip(variables);
        self.types.len() == variables.len()
            && pairs.all(|((name, ty), own)| name == own.name && *ty == CheckedType::new(own.at(row)))
    }

    /// Returns the variables among `absent` without which the formula has no value.
    pub(super) fn required<'n>(&self, scope: VariableScope<'_>, absent: &'n [String]) -> Vec<&'n str> {
        let strict = &self.formula.names().strict;
        let is_required =
            |name: &&String| strict.binary_search(name).is_ok() && scope.own.iter().all(|own| own.0 != **name);
        absent.iter().filter(is_required).map(String::as_str).collect()
    }

    /// Checks the formula as if the variables in `unknown` did not exist.
    pub(super) fn check_without(
        &self,
        unknown: &[&str],
        scope: VariableScope<'_>,
        row: usize,
        policy: &SymbolPolicy,
    ) -> Result<(), FormulaError> {
        self.formula.check(&symbols(scope.iter().filter(|variable| !unknown.contains(&variable.name)), row, policy))
    }

    /// Counts rows that are about to be evaluated. Returns whether it is time to [`Self::compile`].
    pub(super) fn count_rows(&self, rows: usize) -> bool {
        self.is_bounded
            && self.compiled.get().is_none()
            && self.rows.fetch_add(rows, Ordering::Relaxed) + rows >= COMPILED_FROM_ROWS
    }

    pub(super) fn compile(&self, limits: &FormulaLimits) {
        self.compiled.get_or_init(|| CompiledFormula::new(&self.formula, &self.types, limits).map(Box::new));
    }

    pub(super) fn compiled(&self) -> Option<&CompiledFormula> {
        self.compiled.get()?.as_deref()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let texts = self.notes.iter().chain(&self.names).chain(self.types.iter().map(|(name, _)| name));
        size_of::<Self>()
            + self.formula.memory_bytes()
            + self.list_bytes
            + texts.map(|text| size_of::<(String, CheckedType)>() + text.len()).sum::<usize>()
            + self.compiled().map_or(0, CompiledFormula::memory_bytes)
    }
}

fn symbols<'a>(variables: impl Iterator<Item = Variable<'a>>, row: usize, policy: &SymbolPolicy) -> Symbols {
    let (vars_only, lists) = (policy.vars_only.clone(), policy.lists.clone());
    let policy = SymbolPolicy { vars_only, lists, definitions: Vec::new(), ..*policy };
    // The checked formula is reused for other values of the same types.
    let mut symbols = Symbols { policy, defers_bounds: true, ..Symbols::default() };
    variables.for_each(|variable| symbols.add_constant(variable.name, variable.at(row)));
    symbols
}
