//! The surface for programs that evaluate formulas without a cluster: compile once, evaluate rows or columns.
//!
//! A [`Compiler`] knows what a formula may see and cost; an [`Expression`] is what it makes of a text, shared by threads.
//! Of that come a [`RowEvaluator`] (one row of values), a [`ColumnEvaluator`] (columns into a column) and a [`Reducer`]
//! (columns into a few figures), one a thread. All is synchronous. docs/LIBRARY.md has examples.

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

/// Functions that a compiler takes beside the built-in ones.
const FUNCTIONS_MAX: usize = 256;

/// Compiles formulas, with the columns that they may name and the limits of their work. Cheap to clone.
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
    /// A compiler of formulas that see no variable yet, within the default limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a column: a variable with a value of its own in each row. Values are handed in in the order of the columns.
    /// If two columns have the same name, formulas see the first.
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

    /// Adds a variable with one value for all rows; for a column of the same name it is the value of its nulls. A later
    /// constant hides it.
    #[must_use]
    pub fn constant(mut self, name: impl Into<String>, value: impl Into<Scalar>) -> Self {
        self.constants.push((name.into(), value.into()));
        self
    }

    /// Adds a function of one's own in place of an earlier one of the same name. Beyond 256 functions none is added.
    #[must_use]
    pub fn function(mut self, function: CustomFunction) -> Self {
        self.functions.retain(|known| known.name() != function.name());
        if self.functions.len() < FUNCTIONS_MAX {
            self.functions.push(function);
        }
        self
    }

    /// Adds a function that is defined by a formula, as `bmi(kg, m) = kg / (m * m)`. [`Compiler::compile`] refuses one that
    /// is none.
    #[must_use]
    pub fn define(mut self, definition: impl Into<String>) -> Self {
        self.definitions.push(definition.into());
        self
    }

    /// Sets what a formula may cost. Whatever is set, [`FormulaLimits::CEILING`] holds.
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

    /// Sets what `/` gives for two ints; by default an int. [`Self::policy`] replaces this setting.
    #[must_use]
    pub fn division(mut self, division: quipu_spec::job::Division) -> Self {
        self.policy.division = Some(division);
        self
    }

    /// Sets who evaluates columns. The values are the same, the speed is not.
    #[must_use]
    pub fn tier(mut self, tier: TierChoice) -> Self {
        self.tier = tier;
        self
    }

    /// Compiles a formula.
    ///
    /// # Errors
    /// Everything that can be found to be wrong with it, in the order of the text. A formula that does not parse has one
    /// error; in one that parses, every name and call is checked.
    pub fn compile(&self, text: &str) -> Result<Expression, CompileErrors> {
        let definitions = [self.definitions.as_slice(), &self.policy.definitions].concat();
        let policy = SymbolPolicy { definitions, division: self.policy.division, ..SymbolPolicy::default() };
        let formula = Definitions::of_policy(&policy, &self.limits, &self.functions)
            .and_then(|definitions| {
                Formula::parse_calling(text, &self.limits, self.functions.as_slice().into(), &definitions)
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
        let row = plan.typed().ok().and_then(|typed| RowProgram::new(typed, &self.columns));
        let is_mentioned =
            |(name, _): &(String, ColumnType)| formula.variables().contains(name) || formula.assigned().contains(name);
        let mentioned = self.columns.iter().map(is_mentioned).collect();
        let inner = CompiledExpression { plan: Arc::new(plan), row, columns: self.columns.clone(), mentioned, symbols };
        Ok(Expression { inner: Arc::new(inner) })
    }
}

/// A compiled formula. Cheap to clone, and shared by threads: each makes its own evaluators.
#[derive(Clone)]
pub struct Expression {
    inner: Arc<CompiledExpression>,
}

struct CompiledExpression {
    plan: Arc<Plan>,
    /// Set if the formula has a typed form.
    row: Option<RowProgram>,
    columns: Vec<(String, ColumnType)>,
    /// For each column, whether the formula reads or assigns a variable of its name.
    mentioned: Vec<bool>,
    symbols: Symbols,
}

impl Expression {
    /// The text that it was compiled from.
    pub fn text(&self) -> &str {
        self.inner.plan.formula().text()
    }

    /// The variables that it reads, columns and constants, in the order of their first use.
    pub fn variables(&self) -> &[String] {
        self.inner.plan.formula().variables()
    }

    /// The type of its values; `None` where that depends on the row, or is not known before a row is seen.
    pub fn result_type(&self) -> Option<ColumnType> {
        self.inner.plan.typed().ok().and(self.inner.plan.value_type().one())
    }

    /// How it is evaluated, for the other crates of Quipu.
    #[doc(hidden)]
    pub fn plan(&self) -> &Arc<Plan> {
        &self.inner.plan
    }

    /// A few lines for people on what it does and may not be meant to, such as a division of ints.
    pub fn notes(&self) -> Vec<String> {
        self.inner.plan.formula().notes(&self.inner.symbols)
    }

    /// Why it is evaluated row by row on evalexpr, where the faster tiers don't take it: it has text or tuples, calls a
    /// function of one's own, or its type depends on the row.
    pub fn slow_because(&self) -> Option<String> {
        self.inner.plan.form().because
    }

    /// Evaluates one row; see [`RowEvaluator::evaluate`], which is faster from the second row on.
    ///
    /// # Errors
    /// Why the row fails.
    pub fn evaluate(&self, row: &[ValueRef<'_>]) -> Result<Scalar, FormulaError> {
        self.row_evaluator().evaluate(row)
    }

    /// An evaluator of single rows, for one thread.
    pub fn row_evaluator(&self) -> RowEvaluator {
        RowEvaluator::new(self)
    }

    /// An evaluator of columns, for one thread.
    pub fn column_evaluator(&self) -> ColumnEvaluator {
        ColumnEvaluator::new(self)
    }

    /// A reducer of the formula's values, for one thread. `reductions` are written as in `sum,mean,quantile(0.99)`
    /// (docs/REDUCTIONS.md).
    ///
    /// # Errors
    /// Reductions that can't be read, or do not go together.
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

/// The errors of a formula, at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompileErrors {
    errors: Vec<FormulaError>,
}

impl CompileErrors {
    /// The errors, in the order of the text.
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
