//! The evaluation plan of a formula: built once per process and shared by its executors.

use super::FEW_ROWS;
use super::calls::CallContext;
use super::interpreter::REGISTERS_MAX;
#[cfg(feature = "jit")]
use super::jit::{Checks, Compiled};
use super::mixed::is_int_or_decimal;
use super::wide::Interpreted;
use quipu_formula::{Evaluator, Formula, FormulaLimits, FormulaType, Symbols};
use quipu_ir::{TextTest, TypedFormula, Untyped};
use quipu_spec::block::Block;
use quipu_spec::evaluation::{EvalTier, TierChoice};
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// A process interprets at least this many rows of a formula before compiling the formula.
const JIT_ROWS_MIN: u64 = 100_000;
/// After the first `JIT_ROWS_MIN` rows, a process interprets this many more operations before it compiles a formula,
/// because compiling costs more than it saves in a short job. It compiles without this delay if the job's row count
/// shows that the job will exceed this number of operations.
const JIT_OPERATIONS_MIN: u64 = 40_000_000;

/// Facts about a formula that are known before it is evaluated.
#[derive(Clone, Debug, PartialEq)]
pub struct FormulaFacts {
    /// The type of the result, or `None` if it depends on the row.
    pub result_type: Option<ColumnType>,
    /// Estimated nanoseconds per row on one core, on the tier that a long run uses.
    pub cost_ns: f64,
    /// The intermediate representation, one instruction per line, if the formula has one.
    pub instructions: Option<Vec<String>>,
    /// The reason why only evalexpr can evaluate the formula, if that is the case.
    pub because: Option<String>,
}

/// A formula prepared for evaluation over given columns.
pub struct Plan {
    formula: Formula,
    variables: Vec<String>,
    types: Vec<ColumnType>,
    bindings: Vec<(String, Scalar)>,
    limits: FormulaLimits,
    choice: TierChoice,
    typed: Result<TypedFormula, Untyped>,
    value_type: FormulaType,
    aggregated_type: Option<ColumnType>,
    interpreter: Option<Interpreted>,
    /// The program that computes in which rows the result is null.
    nulls: Option<Interpreted>,
    /// The plan that computes decimals as scaled ints, for blocks whose decimals fit in 64 bits.
    scaled: Option<Box<Plan>>,
    /// Like `scaled`, for the formula and the program that compute in which rows the result is null.
    scaled_nulls: Option<Box<(TypedFormula, Interpreted)>>,
    /// A simpler plan for blocks without nulls, if one exists.
    dense: OnceLock<Option<Box<Plan>>>,
    /// Rows that all executors have interpreted while the formula waits to be compiled.
    rows: AtomicU64,
    /// The job's row count, or 0 if it is unknown.
    job_rows: u64,
    /// The compiled code: index 0 has failure checks, and index 1 has none.
    #[cfg(feature = "jit")]
    compiled: [OnceLock<Option<Compiled>>; 2],
    #[cfg(feature = "jit")]
    pub(super) fused: super::fused::FusedCache,
}

impl Plan {
    /// Plans `formula` for blocks whose columns are `variables`, in that order, with the constants `bindings`.
    pub fn new(
        formula: &Formula,
        variables: &[(String, ColumnType)],
        bindings: &[(String, Scalar)],
        limits: &FormulaLimits,
        choice: TierChoice,
    ) -> Self {
        let typed = TypedFormula::new(formula, variables, bindings);
        let symbols = || Symbols::new(variables, bindings, &SymbolPolicy::default());
        // Do not rely on the result type of the intermediate representation if the formula has strings, because a
        // function's implementation may return a different type than its signature declares.
        let exact = typed.as_ref().ok().filter(|typed| !typed.has_texts());
        // Take the decimal places from the lowered formula, because type inference on the tree does not track scales.
        let places = || {
            let from_branches = |_| TypedFormula::places_of_branches(formula, variables, bindings);
            typed.as_ref().map_or_else(from_branches, TypedFormula::places)
        };
        let value_type = match exact.filter(|typed| !typed.mixes_decimals()) {
            Some(typed) if typed.is_mixed() => FormulaType::IntOrFloat,
            Some(typed) => FormulaType::One(typed.column_type()),
            None => match formula.value_type(&symbols()) {
                FormulaType::One(ColumnType::Decimal(_)) => FormulaType::One(ColumnType::Decimal(places())),
                ty => ty,
            },
        };
        let aggregated_type = value_type
            .in_groups()
            .or_else(|| formula.is_int_or_decimal(&symbols()).then(|| ColumnType::Decimal(places())));
        let typed = typed.and_then(|typed| {
            if is_int_or_decimal(&typed) && typed.scaled().is_none() {
                Err(Untyped { reason: "its type and its scale depend on the row".into(), character: None })
            } else {
                Ok(typed)
            }
        });
        let nulls = typed.as_ref().ok().and_then(TypedFormula::nulls).map(Interpreted::new);
        let interpreter = match nulls {
            // If the interpreter cannot run the program that finds null rows, leave the whole formula to evalexpr.
            Some(None) => None,
            _ => typed.as_ref().ok().and_then(Interpreted::new),
        };
        let mut plan = Self {
            formula: formula.clone(),
            variables: variables.iter().map(|(name, _)| name.clone()).collect(),
            types: variables.iter().map(|(_, ty)| *ty).collect(),
            bindings: bindings.to_vec(),
            limits: limits.clone(),
            choice,
            typed,
            value_type,
            aggregated_type,
            interpreter,
            nulls: nulls.flatten(),
            scaled: None,
            scaled_nulls: None,
            dense: OnceLock::new(),
            rows: AtomicU64::new(0),
            job_rows: 0,
            #[cfg(feature = "jit")]
            compiled: Default::default(),
            #[cfg(feature = "jit")]
            fused: Default::default(),
        };
        let scaled = if plan.interpreter.is_some() { plan.vectorised().and_then(TypedFormula::scaled) } else { None };
        plan.scaled = scaled.and_then(|scaled| Self::from_typed(scaled, &plan)).map(Box::new);
        let nulls = plan.vectorised().and_then(TypedFormula::nulls).filter(|own| !own.defers() && !own.has_texts());
        plan.scaled_nulls = nulls.and_then(TypedFormula::scaled).and_then(|scaled| {
            let program = Interpreted::new(&scaled)?;
            Some(Box::new((scaled, program)))
        });
        plan
    }

    /// Sets the job's row count, if it is known. The formula of a long job is then JIT-compiled sooner.
    #[must_use]
    pub fn for_rows(mut self, rows: Option<u64>) -> Self {
        self.job_rows = rows.unwrap_or(0);
        self.scaled = self.scaled.map(|scaled| Box::new(scaled.for_rows(rows)));
        self
    }

    /// Plans formulas that were joined into one intermediate representation. `like` is the plan of one of those
    /// formulas. Returns `None` if the joined formula needs too many registers.
    pub fn joined(typed: TypedFormula, like: &Self) -> Option<Self> {
        Self::from_typed(if typed.has_decimals() { typed.scaled()? } else { typed }, like)
    }

    /// Builds a plan that computes values, but cannot determine which rows are null or why a row fails.
    fn from_typed(typed: TypedFormula, like: &Self) -> Option<Self> {
        let interpreter = Interpreted::new(&typed)?;
        Some(Self {
            formula: like.formula.clone(),
            variables: Vec::new(),
            types: Vec::new(),
            bindings: Vec::new(),
            limits: like.limits.clone(),
            choice: like.choice,
            value_type: FormulaType::One(typed.column_type()),
            aggregated_type: None,
            typed: Ok(typed),
            interpreter: Some(interpreter),
            nulls: None,
            scaled: None,
            scaled_nulls: None,
            dense: OnceLock::new(),
            rows: AtomicU64::new(0),
            job_rows: like.job_rows,
            #[cfg(feature = "jit")]
            compiled: Default::default(),
            #[cfg(feature = "jit")]
            fused: Default::default(),
        })
    }

    /// Returns the intermediate representation if the formula can be merged with other formulas into one pass. That
    /// requires that it uses only numbers, runs on every tier, and is null only where an input is null.
    pub fn joinable(&self) -> Option<&TypedFormula> {
        if !matches!(self.fastest().interpreter, Some(Interpreted::Bits(_))) {
            return None;
        }
        let typed = self.vectorised()?;
        let has_int_functions = typed.instructions().iter().any(|step| step.operation.is_int_function());
        let is_plain = typed.tests().is_empty()
            && !typed.has_texts()
            && !has_int_functions
            && !typed.defers()
            && !typed.is_mixed();
        (self.choice != TierChoice::Evalexpr && !typed.makes_nulls() && is_plain).then_some(typed)
    }

    pub(super) fn scaled(&self) -> Option<&Self> {
        self.scaled.as_deref()
    }

    /// Returns the plan to use for `block`. For a block without nulls, the plan reads no null flags.
    pub(super) fn for_block(&self, block: &Block) -> &Self {
        let Ok(typed) = &self.typed else { return self };
        if typed.inputs().iter().any(|input| input.nulls && matches!(block.nulls.get(input.column), Some(Some(_)))) {
            return self;
        }
        self.without_nulls()
    }

    /// Returns the plan for inputs without nulls.
    pub(super) fn without_nulls(&self) -> &Self {
        let (Ok(typed), Some(Interpreted::Bits(_))) = (&self.typed, &self.interpreter) else { return self };
        let dense = self.dense.get_or_init(|| Self::from_typed(typed.without_null_flags()?, self).map(Box::new));
        dense.as_deref().unwrap_or(self)
    }

    /// Returns the plan that evaluates the majority of blocks: the scaled plan if there is one.
    fn fastest(&self) -> &Self {
        self.scaled().unwrap_or(self)
    }

    /// Returns the intermediate representation. Returns an error with the reason if the formula cannot be lowered, or
    /// if its result type depends on the row.
    pub fn typed(&self) -> Result<&TypedFormula, &Untyped> {
        static MIXED: LazyLock<Untyped> = LazyLock::new(|| Untyped {
            reason: "its type depends on the row: int or another number".into(),
            character: None,
        });
        self.typed.as_ref().and_then(|typed| if typed.is_mixed() { Err(&*MIXED) } else { Ok(typed) })
    }

    /// Returns the type of the formula's values, which is the same on every tier.
    pub fn value_type(&self) -> FormulaType {
        self.value_type
    }

    /// Returns the type of the formula's output column. If the formula yields both ints and decimals of a known scale,
    /// the ints are converted to decimals.
    pub fn output_type(&self) -> FormulaType {
        match self.aggregated_type {
            Some(ty @ ColumnType::Decimal(Some(_))) => FormulaType::One(ty),
            _ => self.value_type,
        }
    }

    /// Returns the type that grouped aggregation uses for the values. If the formula yields ints in some rows and
    /// floats or decimals in others, the ints are converted to the other type.
    pub fn aggregated_type(&self) -> Option<ColumnType> {
        self.aggregated_type
    }

    /// Returns the intermediate representation, even if its result is an int in some rows and a float or decimal in
    /// others.
    pub fn vectorised(&self) -> Option<&TypedFormula> {
        self.typed.as_ref().ok()
    }

    pub(super) fn call_context(&self) -> CallContext {
        let calls = self.vectorised().map_or(0, TypedFormula::calls).max(1);
        let functions = Arc::clone(self.formula.custom_functions());
        let (units, text_bytes_max) = (self.limits.effective().fuel_max / calls, self.text_bytes_max().unwrap_or(0));
        CallContext { functions, units, text_bytes_max, control: None }
    }

    pub(super) fn choice(&self) -> TierChoice {
        self.choice
    }

    /// Returns the formula.
    pub fn formula(&self) -> &Formula {
        &self.formula
    }

    /// Returns the estimated nanoseconds per row on one core, in a long run.
    pub fn cost_ns(&self) -> f64 {
        let is_typed = self.interpreter.is_some() && self.choice != TierChoice::Evalexpr;
        let typed = if is_typed { self.fastest().vectorised() } else { None };
        typed.map_or_else(|| self.formula.looped_tree_cost_ns(&self.bindings), TypedFormula::cost_ns)
    }

    /// Returns what is known about the formula before it is evaluated.
    pub fn facts(&self) -> FormulaFacts {
        let typed = self.typed.as_ref().ok();
        FormulaFacts {
            result_type: self.value_type.one(),
            cost_ns: self.cost_ns(),
            instructions: typed.map(|typed| typed.to_string().lines().map(ToOwned::to_owned).collect()),
            because: self.untyped_reason(),
        }
    }

    /// Returns the reason why only evalexpr can evaluate the formula, if that is the case.
    fn untyped_reason(&self) -> Option<String> {
        match (&self.typed, &self.interpreter) {
            (Err(untyped), _) => Some(untyped.to_string()),
            (Ok(_), None) => Some(format!("more than {REGISTERS_MAX} of its values are needed at once")),
            (Ok(_), Some(_)) => None,
        }
    }

    /// Returns the maximum length in bytes of an input string for which no row can exceed the value-size limit or the
    /// fuel limit. Returns `None` if no length guarantees that.
    pub(super) fn text_bytes_max(&self) -> Option<usize> {
        /// An upper bound on the fuel that one token costs, apart from its strings.
        const TOKEN_COST: usize = 64;
        /// An upper bound on how many times the evaluator charges fuel for one token's string, counting its uses as a
        /// value and as an argument.
        const PAYMENTS: usize = 4;
        let limits = self.limits.effective();
        let tokens = self.formula.token_count().max(1);
        let tests = self.typed.as_ref().map_or(&[][..], TypedFormula::tests);
        let constants = TOKEN_COST * tokens + tests.iter().map(TextTest::bytes).sum::<usize>();
        // If the formula has strings, count only half of the fuel, because the other half is reserved for its function
        // calls.
        let has_texts = self.vectorised().is_some_and(TypedFormula::has_texts);
        let fuel = usize::try_from(limits.fuel_max >> u8::from(has_texts)).unwrap_or(usize::MAX);
        if constants > limits.value_bytes_max {
            return None;
        }
        let left = fuel.checked_sub(PAYMENTS * constants)?;
        Some(limits.value_bytes_max.min(left / (PAYMENTS * tokens))).filter(|max| self.longest_constant() <= *max)
    }

    fn longest_constant(&self) -> usize {
        self.vectorised().and_then(|typed| typed.texts().iter().map(String::len).max()).unwrap_or(0)
    }

    /// Returns the maximum length of a "short" input string. With inputs up to this length, the operations that
    /// [`TypedFormula::can_fail_with_short_texts`] treats as infallible stay within the fuel and size limits. Returns
    /// `None` if no length guarantees that.
    pub fn short_text_bytes(&self) -> Option<usize> {
        /// The maximum growth of a string by two case conversions, each of which at most triples its length.
        const GROWTH: usize = 9;
        let typed = self.vectorised()?;
        if !typed.has_texts() && typed.tests().is_empty() {
            return Some(usize::MAX);
        }
        let for_like = self.call_context().text_limits(0).fuel as usize / self.longest_constant().max(1);
        Some(self.text_bytes_max()?.min(for_like) / GROWTH).filter(|max| self.longest_constant() <= *max)
    }

    /// Returns the index of the only column that the formula mentions.
    pub(super) fn only_column(&self) -> Option<usize> {
        let is_mentioned =
            |name: &String| self.formula.variables().contains(name) || self.formula.assigned().contains(name);
        let mut columns = self.variables.iter().enumerate().filter(|(_, name)| is_mentioned(name));
        let (column, _) = columns.next()?;
        columns.next().is_none().then_some(column)
    }

    /// Returns the tier for the next block of `rows` rows, given the rows evaluated so far.
    pub fn tier(&self, rows: usize) -> EvalTier {
        if self.interpreter.is_none() {
            return EvalTier::Evalexpr;
        }
        match self.choice {
            TierChoice::Evalexpr => EvalTier::Evalexpr,
            TierChoice::Interpreter => EvalTier::Interpreter,
            TierChoice::Jit => self.jit_or_interpreter(),
            TierChoice::Auto if rows < FEW_ROWS => EvalTier::Evalexpr,
            TierChoice::Auto => {
                let before = self.rows.load(Ordering::Relaxed);
                let operations = self.typed.as_ref().map_or(1, |typed| typed.instructions().len().max(1)) as u64;
                if before < JIT_ROWS_MIN || before.max(self.job_rows) < JIT_ROWS_MIN + JIT_OPERATIONS_MIN / operations {
                    self.rows.fetch_add(rows as u64, Ordering::Relaxed);
                    EvalTier::Interpreter
                } else {
                    self.jit_or_interpreter()
                }
            }
        }
    }

    /// Returns the tier that a long run uses.
    pub fn long_run_tier(&self) -> EvalTier {
        match (self.choice, &self.interpreter) {
            (TierChoice::Evalexpr, _) | (_, None) => EvalTier::Evalexpr,
            (TierChoice::Interpreter, _) => EvalTier::Interpreter,
            (TierChoice::Auto | TierChoice::Jit, Some(_)) => self.fastest().jit_or_interpreter(),
        }
    }

    #[cfg(not(feature = "jit"))]
    fn jit_or_interpreter(&self) -> EvalTier {
        EvalTier::Interpreter
    }

    /// Returns the JIT tier if the formula compiles on this machine and gains from it, and the interpreter otherwise.
    #[cfg(feature = "jit")]
    fn jit_or_interpreter(&self) -> EvalTier {
        if let (TierChoice::Auto, Some(Interpreted::Bits(program))) = (self.choice, &self.interpreter)
            && program.outruns_jit()
        {
            return EvalTier::Interpreter;
        }
        if self.compiled(false).is_some() { EvalTier::Jit } else { EvalTier::Interpreter }
    }

    /// Returns the machine code, compiling it on first use. The code has no checks if `proven` is true.
    #[cfg(feature = "jit")]
    pub(super) fn compiled(&self, proven: bool) -> Option<&Compiled> {
        let typed = self
            .typed
            .as_ref()
            .ok()
            .filter(|typed| !typed.defers() && !matches!(self.interpreter, Some(Interpreted::Wide(_))))?;
        let unchecked = proven && typed.can_fail();
        let cell = &self.compiled[usize::from(unchecked)];
        let checks = if unchecked { Checks::Proven } else { Checks::Checked };
        let compile = || match Compiled::new(typed, checks) {
            Ok(compiled) => Some(compiled),
            Err(error) => {
                tracing::debug!(%error, "formula is interpreted: it could not be compiled");
                None
            }
        };
        cell.get_or_init(compile).as_ref()
    }

    pub(super) fn interpreter(&self) -> Option<&Interpreted> {
        self.interpreter.as_ref()
    }

    pub(super) fn nulls(&self) -> Option<&Interpreted> {
        self.nulls.as_ref()
    }

    pub(super) fn scaled_nulls(&self) -> Option<&(TypedFormula, Interpreted)> {
        self.scaled_nulls.as_deref()
    }

    /// Creates a tree-walking evaluator, which evaluates one row at a time, for one executor.
    pub fn evaluator(&self) -> Evaluator {
        Evaluator::new(&self.formula, &self.variables, &self.bindings, &self.limits).with_types(&self.types)
    }
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan").field("formula", &self.formula.text()).finish_non_exhaustive()
    }
}

#[cfg(all(test, feature = "jit"))]
mod tests {
    use super::*;

    #[test]
    fn formula_is_compiled_early_when_the_job_is_known_to_be_long() {
        let limits = FormulaLimits::default();
        let (formula, columns) = (Formula::parse("x * x + 1.0", &limits).unwrap(), [("x".into(), ColumnType::Float)]);
        for (rows, expected) in [
            (None, EvalTier::Interpreter),
            (Some(1_000_000), EvalTier::Interpreter),
            (Some(100_000_000), EvalTier::Jit),
        ] {
            let plan = Plan::new(&formula, &columns, &[], &limits, TierChoice::Auto).for_rows(rows);
            assert_eq!(plan.tier(JIT_ROWS_MIN as usize), EvalTier::Interpreter);
            assert_eq!(plan.tier(4_096), expected, "{rows:?}");
        }
    }
}
