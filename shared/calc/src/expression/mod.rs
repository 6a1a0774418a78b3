//! The API for evaluating formulas without a cluster: compile once, then evaluate rows or columns.
//!
//! A [`Compiler`] holds the names that a formula may use and its limits. It compiles a text into an [`Expression`],
//! which threads can share. Each thread creates its own [`RowEvaluator`] (single rows), [`ColumnEvaluator`] (columns)
//! or [`Reducer`] (aggregates of columns). Everything is synchronous. docs/LIBRARY.md has examples.

mod columns;
mod reduce;
mod result_column;
mod row;
#[cfg(test)]
mod tests;

pub use columns::{ColumnError, ColumnEvaluator, ColumnRef};
pub use reduce::Reducer;
pub use result_column::{ColumnResult, ResultValues as Column};
pub use row::RowEvaluator;

use arrow_schema::Schema;
use quipu_engine::{Plan, RowProgram};
use quipu_formula::{CustomFunction, Definitions, ERRORS_EACH_MAX, Formula, FormulaError, Symbols, ValueRef, declare};
use quipu_reduce::{ReduceError, ReducerSet, parse_reductions};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use quipu_table::columnar::default_type;
use std::fmt;
use std::sync::Arc;

/// The maximum number of user-defined functions per compiler.
const FUNCTIONS_MAX: usize = 256;

/// Compiles formulas, given the columns that they may read and their resource limits. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Compiler {
    columns: Vec<(String, ColumnType)>,
    constants: Vec<(String, Scalar)>,
    functions: Vec<CustomFunction>,
    definitions: Vec<String>,
    policy: SymbolPolicy,
    limits: FormulaLimits,
    tier: TierChoice,
}

impl Compiler {
    /// Creates a compiler with no variables and the default limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a column: a variable with one value per row. Values are later passed in the order in which columns were
    /// added. If two columns have the same name, formulas see the first.
    #[must_use]
    pub fn column(mut self, name: impl Into<String>, ty: ColumnType) -> Self {
        self.columns.push((name.into(), ty));
        self
    }

    /// Adds the columns of an Arrow schema that formulas can read; the others are left out.
    #[must_use]
    pub fn arrow_columns(mut self, schema: &Schema) -> Self {
        let readable = schema.fields().iter().filter_map(|field| {
            let ty = match field.data_type() {
                arrow_schema::DataType::Dictionary(_, values) => default_type(values),
                ty => default_type(ty),
            };
            Some((field.name().clone(), ty?))
        });
        self.columns.extend(readable);
        self
    }

    /// Adds a variable with one value for all rows. If a column has the same name, the value replaces that column's
    /// nulls. A later constant of the same name takes precedence.
    #[must_use]
    pub fn constant(mut self, name: impl Into<String>, value: impl Into<Scalar>) -> Self {
        self.constants.push((name.into(), value.into()));
        self
    }

    /// Adds a user-defined function, replacing any of the same name. Functions beyond the first 256 are ignored.
    #[must_use]
    pub fn function(mut self, function: CustomFunction) -> Self {
        self.functions.retain(|known| known.name() != function.name());
        if self.functions.len() < FUNCTIONS_MAX {
            self.functions.push(function);
        }
        self
    }

    /// Adds a function that is defined by a formula, such as `bmi(kg, m) = kg / (m * m)`. [`Compiler::compile`] rejects
    /// an invalid definition.
    #[must_use]
    pub fn define(mut self, definition: impl Into<String>) -> Self {
        self.definitions.push(definition.into());
        self
    }

    /// Sets the resource limits of a formula. [`FormulaLimits::CEILING`] always applies.
    #[must_use]
    pub fn limits(mut self, limits: FormulaLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets which variables and which built-in functions a formula may name.
    #[must_use]
    pub fn policy(mut self, policy: SymbolPolicy) -> Self {
        self.policy = policy;
        self
    }

    /// Sets whether `/` on two ints is integer division (the default) or float division. A later call of
    /// [`Self::policy`] replaces this setting.
    #[must_use]
    pub fn division(mut self, division: quipu_spec::job::Division) -> Self {
        self.policy.division = Some(division);
        self
    }

    /// Selects the [profile](SymbolPolicy::end_user) for formulas that end users write. A later call of
    /// [`Self::policy`] replaces this setting.
    #[must_use]
    pub fn end_user(mut self) -> Self {
        self.policy.end_user = true;
        self
    }

    /// Sets the tier that evaluates columns. It affects only the speed, never the values.
    #[must_use]
    pub fn tier(mut self, tier: TierChoice) -> Self {
        self.tier = tier;
        self
    }

    /// Compiles a formula.
    ///
    /// # Errors
    /// Returns all errors that can be detected, in source order. A formula that does not parse has one error; otherwise
    /// every name and call is checked.
    pub fn compile(&self, text: &str) -> Result<Expression, CompileErrors> {
        let definitions = [self.definitions.as_slice(), &self.policy.definitions].concat();
        let policy = SymbolPolicy { definitions, ..self.policy.clone() };
        let formula = Definitions::from_policy(&policy, &self.limits, &self.functions)
            .and_then(|definitions| {
                let definitions = definitions.with_lists(&self.constants);
                let is_variable = |name: &str| {
                    self.columns.iter().any(|(own, _)| own == name) || self.constants.iter().any(|(own, _)| own == name)
                };
                Formula::parse_among(text, &self.limits, self.functions.as_slice().into(), &definitions, &is_variable)
            })
            .map_err(|error| CompileErrors { errors: vec![error] })?;
        let mut constants = self.constants.clone();
        declare(&mut constants, &self.policy);
        let symbols = Symbols::new(&self.columns, &constants, &self.policy);
        let errors = formula.errors(&symbols, ERRORS_EACH_MAX);
        if !errors.is_empty() {
            return Err(CompileErrors { errors });
        }
        let plan = Plan::new(&formula, &self.columns, &constants, &self.limits, self.tier);
        let row = RowProgram::new(&plan, &self.columns);
        let is_mentioned =
            |(name, _): &(String, ColumnType)| formula.variables().contains(name) || formula.assigned().contains(name);
        let mentioned = self.columns.iter().map(is_mentioned).collect();
        let inner = CompiledExpression { plan: Arc::new(plan), row, columns: self.columns.clone(), mentioned, symbols };
        Ok(Expression { inner: Arc::new(inner) })
    }
}

/// A compiled formula. Cheap to clone, and shareable: each thread creates its own evaluators.
#[derive(Clone)]
pub struct Expression {
    inner: Arc<CompiledExpression>,
}

struct CompiledExpression {
    plan: Arc<Plan>,
    /// The program for evaluating single rows. `None` unless the formula compiles to the typed intermediate
    /// representation.
    row: Option<RowProgram>,
    columns: Vec<(String, ColumnType)>,
    /// For each column, whether the formula reads or assigns a variable with that column's name.
    mentioned: Vec<bool>,
    symbols: Symbols,
}

impl Expression {
    /// Returns the formula's source text.
    pub fn text(&self) -> &str {
        self.inner.plan.formula().text()
    }

    /// Returns the columns and constants that the formula reads, in order of first use.
    pub fn variables(&self) -> &[String] {
        self.inner.plan.formula().variables()
    }

    /// Returns the result type, or `None` if it depends on the row or is unknown before evaluation.
    pub fn result_type(&self) -> Option<ColumnType> {
        self.inner.plan.typed().ok().and(self.inner.plan.value_type().one())
    }

    /// Returns the evaluation plan. Only for the other crates of Quipu.
    #[doc(hidden)]
    pub fn plan(&self) -> &Arc<Plan> {
        &self.inner.plan
    }

    /// Returns warnings about behaviour that may be unintended, such as integer division.
    pub fn notes(&self) -> Vec<String> {
        self.inner.plan.formula().notes(&self.inner.symbols)
    }

    /// Returns the reason why the formula falls back to row-by-row evaluation on evalexpr, if it does. For example, it
    /// may have tuples as values, or a type that depends on the row.
    pub fn slow_because(&self) -> Option<String> {
        self.inner.plan.facts().because
    }

    /// Evaluates one row with a new evaluator. For more than one row, reusing [`RowEvaluator::evaluate`] is faster.
    ///
    /// # Errors
    /// Returns the row's error if evaluation fails.
    pub fn evaluate(&self, row: &[ValueRef<'_>]) -> Result<Scalar, FormulaError> {
        self.row_evaluator().evaluate(row)
    }

    /// Creates a single-threaded evaluator of rows.
    pub fn row_evaluator(&self) -> RowEvaluator {
        RowEvaluator::new(self)
    }

    /// Creates a single-threaded evaluator of columns.
    pub fn column_evaluator(&self) -> ColumnEvaluator {
        ColumnEvaluator::new(self)
    }

    /// Creates a single-threaded reducer of the formula's values. `reductions` is a list such as
    /// `sum,mean,quantile(0.99)` (docs/REDUCTIONS.md).
    ///
    /// # Errors
    /// The reductions do not parse, or cannot be combined.
    pub fn reducer(&self, reductions: &str) -> Result<Reducer, ReduceError> {
        let names: Vec<String> = self.inner.columns.iter().map(|(name, _)| name.clone()).collect();
        Ok(Reducer::new(self, ReducerSet::new(&parse_reductions(reductions)?, &names, false)?))
    }
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Expression").field(&self.text()).finish()
    }
}

/// The errors from compiling a formula. There is always at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompileErrors {
    errors: Vec<FormulaError>,
}

impl CompileErrors {
    /// Returns the errors in source order.
    pub fn errors(&self) -> &[FormulaError] {
        &self.errors
    }
}

impl fmt::Display for CompileErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.errors.iter().enumerate() {
            write!(f, "{}{error}", if index == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

impl std::error::Error for CompileErrors {}
