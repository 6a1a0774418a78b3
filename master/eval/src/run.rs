//! Evaluates the formulas of one request, in turns: first on the caller's thread, for as long as that is cheap, and
//! then in time slices of the pool.

use super::cache::{FormulaKey, PolicyKey, ValueKey, outcome_bytes, value_bytes};
use super::prepared::PreparedFormula;
use super::scope::{Variable, VariableScope};
use super::{EvalEngine, NextStep, add, too_long};
use quipu_api::eval::{EvalRequest, EvalSubject, Evaluated, Outcome};
use quipu_calc::engine::RowRegisters;
use quipu_calc::formula::{Definitions, ErrorCode, Evaluator, FormulaError, FormulaLimits};
use quipu_calc::render::EvalFailure;
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::job::Scalar;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of evaluations on the caller's thread, apart from the compiled rows of columns.
const INLINE_EVALUATIONS_MAX: usize = 16;
/// The maximum bytes of formulas parsed on the caller's thread. Each byte costs up to 40 ns and 4 KiB of stack.
const INLINE_PARSED_BYTES_MAX: usize = 256;
/// The maximum number of variables of a formula that is checked on the caller's thread. To suggest a correction, an
/// unknown name is compared with every variable.
const INLINE_VARIABLES_MAX: usize = 32;
/// The maximum bytes of definitions in an inline request, since they are hashed.
const INLINE_DEFINED_BYTES_MAX: usize = 64 << 10;
/// The maximum number of declared variables in an inline request, since they are hashed, and copied for each check.
const INLINE_DECLARED_MAX: usize = 256;
/// The assumed nanoseconds of one unit of fuel.
const FUEL_NS: u64 = 5;
/// The nanoseconds that it takes to search one byte of a formula for the name of one variable.
const SEARCH_NS: f64 = 0.125;
/// How long a request waits for its WebAssembly modules to compile before it yields to other requests.
const COMPILER_TIMEOUT: Duration = Duration::from_millis(1);
/// The maximum estimated time between two clock readings. It also limits a block's cost if all of its rows fail.
const BLOCK_NS_MAX: f64 = 1_000_000.0;
/// Fewer rows than this are faster on the row program than on the column engine.
const BLOCK_ROWS_MIN: usize = 128;
/// The number of rows whose types are compared row by row, before the search continues column by column.
const PROBED_ROWS: usize = 32;
/// The maximum number of [`Binding`]s that a batch keeps, one for each combination of types.
const BINDINGS_MAX: usize = 16;

/// A request, with its outcomes so far.
pub(super) struct RequestRun {
    request: EvalRequest,
    progress: RunProgress,
}

#[derive(Default)]
struct RunProgress {
    done: Evaluated,
    answer_bytes: usize,
    policy: Option<PolicyKey>,
    /// The request's function definitions, which are parsed on first use.
    definitions: Option<Result<Arc<Definitions>, FormulaError>>,
}

impl RequestRun {
    pub(super) fn new(request: EvalRequest) -> Self {
        let done = Evaluated { outcomes: Vec::with_capacity(request.evaluations()), notes: Vec::new() };
        Self { request, progress: RunProgress { done, ..RunProgress::default() } }
    }

    /// Evaluates for as long as that is certain to cost less than a handover to the pool. Returns the result if it is
    /// complete.
    pub(super) fn run_inline(&mut self, engine: &EvalEngine) -> Option<Evaluated> {
        let (cost_ns, count) = (engine.config.limits.eval_inline_cost_ns_max, self.request.evaluations());
        let EvalRequest { subject, symbols, cache, .. } = &self.request;
        let defined_bytes: usize = symbols.definitions.iter().map(String::len).sum();
        let declared = symbols.vars_only.as_ref().map_or(0, Vec::len) + symbols.lists.len();
        let is_long = count > INLINE_EVALUATIONS_MAX;
        if cost_ns == 0
            || (is_long && (*cache || matches!(subject, EvalSubject::Many(_))))
            || defined_bytes > INLINE_DEFINED_BYTES_MAX
            || declared > INLINE_DECLARED_MAX
        {
            return None;
        }
        // Inlining user-defined functions makes a formula larger than its text.
        let parsed_bytes = (defined_bytes == 0 && !is_long).then_some(INLINE_PARSED_BYTES_MAX);
        let walks = count.clamp(1, INLINE_EVALUATIONS_MAX);
        let fuel = u64::from(cost_ns) / FUEL_NS / walks as u64;
        let budget = InlineBudget { cost_ns: cost_ns.into(), parsed_bytes, walks, fuel };
        self.run(engine, Some(budget), &|| NextStep::Evaluate)
    }

    /// Evaluates until `next` asks for a pause. Returns the result if it is complete.
    pub(super) fn run_slice(&mut self, engine: &EvalEngine, next: &dyn Fn() -> NextStep) -> Option<Evaluated> {
        self.run(engine, None, next)
    }

    fn run(
        &mut self,
        engine: &EvalEngine,
        inline: Option<InlineBudget>,
        next: &dyn Fn() -> NextStep,
    ) -> Option<Evaluated> {
        let Self { request, progress } = self;
        let policy = *progress.policy.get_or_insert_with(|| PolicyKey::new(&request.symbols));
        Turn { engine, request, policy, progress, inline, next, unclocked_ns: f64::INFINITY }.run()?;
        Some(std::mem::take(&mut progress.done))
    }
}

/// What a request may still spend on the caller's thread.
struct InlineBudget {
    cost_ns: f64,
    /// The bytes of formula text that may still be parsed; `None` if no formula may be parsed.
    parsed_bytes: Option<usize>,
    /// The remaining number of evaluations on the tree-walking evaluator, and the fuel limit of each.
    walks: usize,
    fuel: u64,
}

/// A formula bound to the variables of a request, for the rows whose values have the same types.
struct Binding<'a> {
    key: FormulaKey,
    prepared: Arc<PreparedFormula>,
    variables: Vec<Variable<'a>>,
    /// The first row that has these types.
    first_row: usize,
    registers: Option<RowRegisters>,
    evaluator: Option<Box<Evaluator>>,
    /// The values that `evaluator` is bound to.
    values: Vec<(String, Scalar)>,
}

impl Binding<'_> {
    #[inline]
    fn takes(&self, row: usize) -> bool {
        self.variables.iter().all(|variable| variable.is_alike(row, self.first_row))
    }

    /// Returns the first of `rows` whose types differ from this binding's, or `rows.end`.
    fn takes_until(&self, rows: Range<usize>) -> usize {
        // Check the first rows one by one. Scanning column by column is faster, but may read far past the first row
        // whose types differ.
        let probed = rows.end.min(rows.start + PROBED_ROWS);
        (rows.start..probed).find(|row| !self.takes(*row)).unwrap_or_else(|| {
            self.variables.iter().fold(rows.end, |end, variable| variable.alike_until(probed..end, self.first_row))
        })
    }

    /// Evaluates a row on the tree-walking evaluator. `limits` must be the same for all rows.
    fn walk(&mut self, row: usize, limits: &FormulaLimits) -> Result<Scalar, FormulaError> {
        if let Some(evaluator) = &mut self.evaluator {
            for ((_, value), variable) in self.values.iter_mut().zip(&self.variables) {
                value.clone_from(variable.at(row));
            }
            evaluator.rebind(&self.values);
            return evaluator.evaluate_once();
        }
        self.values = self.variables.iter().map(|own| (own.name.to_owned(), own.at(row).clone())).collect();
        self.evaluator
            .insert(Box::new(Evaluator::new(&self.prepared.formula, &[], &self.values, limits)))
            .evaluate_once()
    }
}

/// One time slice (turn) of a request's evaluation. A method that returns `None` ends the turn, and the next turn
/// resumes at the first evaluation without an outcome.
struct Turn<'a> {
    engine: &'a EvalEngine,
    request: &'a EvalRequest,
    policy: PolicyKey,
    progress: &'a mut RunProgress,
    /// The remaining budget on the caller's thread; `None` if this turn runs in the pool.
    inline: Option<InlineBudget>,
    next: &'a dyn Fn() -> NextStep,
    /// The estimated time since `next` last read the clock; infinite if unknown.
    unclocked_ns: f64,
}

impl<'a> Turn<'a> {
    fn run(&mut self) -> Option<()> {
        let scope = VariableScope { shared: &self.request.variables.0, own: &[], columns: &[] };
        match &self.request.subject {
            EvalSubject::One(text) => self.one(text, scope, &mut None),
            EvalSubject::Rows(text, columns) => self.rows(text, VariableScope { columns, ..scope }),
            EvalSubject::Many(evaluations) => {
                let mut previous = None;
                while self.continues()? {
                    let one = &evaluations[self.position()];
                    self.one(&one.formula, VariableScope { own: &one.variables.0, ..scope }, &mut previous)?;
                }
                Some(())
            }
        }
    }

    /// Returns the index of the next evaluation.
    fn position(&self) -> usize {
        self.progress.done.outcomes.len()
    }

    fn is_full(&self) -> bool {
        self.progress.answer_bytes > self.engine.config.limits.eval_bytes_max
    }

    /// Returns whether there is another evaluation to run. Each skipped evaluation gets a failure as its outcome.
    fn continues(&mut self) -> Option<bool> {
        let count = self.request.evaluations();
        if self.position() == count {
            return Some(false);
        }
        if self.unclocked_ns < BLOCK_NS_MAX && !self.is_full() {
            return Some(true);
        }
        self.unclocked_ns = 0.0;
        match if self.is_full() { NextStep::LeaveOut(too_long()) } else { (self.next)() } {
            NextStep::Evaluate => Some(true),
            NextStep::Pause => None,
            NextStep::LeaveOut(failure) => {
                self.progress.done.outcomes.resize(count, Err(failure));
                Some(false)
            }
        }
    }

    /// Charges an estimated cost to the budget of the caller's thread.
    fn spend(&mut self, cost_ns: f64) -> Option<()> {
        self.unclocked_ns += cost_ns;
        let Some(budget) = &mut self.inline else { return Some(()) };
        budget.cost_ns -= cost_ns;
        (budget.cost_ns >= 0.0).then_some(())
    }

    /// Charges the parsing or checking of a formula.
    fn spend_on_check(&mut self, text: &str, scope: VariableScope<'_>) -> Option<()> {
        self.unclocked_ns = f64::INFINITY;
        let Some(budget) = &mut self.inline else { return Some(()) };
        budget.parsed_bytes = Some(budget.parsed_bytes?.checked_sub(text.len())?);
        (scope.len() <= INLINE_VARIABLES_MAX).then_some(())
    }

    /// Charges the copying or hashing of the values of a row.
    fn spend_on_values(&mut self, binding: &Binding<'_>, row: usize) -> Option<()> {
        self.unclocked_ns = f64::INFINITY;
        let Some(budget) = &self.inline else { return Some(()) };
        let bytes: usize = binding.variables.iter().map(|variable| value_bytes(variable.at(row))).sum();
        (bytes as u64 <= budget.fuel).then_some(())
    }

    fn push(&mut self, formula: usize, outcome: Outcome, notes: &[String]) {
        let RunProgress { done, answer_bytes, .. } = self.progress;
        done.push(formula, outcome, notes, self.request.strict);
        *answer_bytes += done.outcomes.last().map_or(0, outcome_bytes);
    }

    /// Evaluates one formula. `previous` is the binding of the one before it, which is often the same formula.
    fn one(&mut self, text: &str, scope: VariableScope<'a>, previous: &mut Option<Binding<'a>>) -> Option<()> {
        match self.bind(text, scope, 0, previous.take())? {
            Ok(binding) => {
                let binding = previous.insert(binding);
                self.admit(binding, 1)?;
                let outcome = self.evaluate(binding, 0)?;
                self.push(self.position(), outcome, &binding.prepared.notes);
            }
            Err(failure) => self.push(self.position(), Err(failure), &[]),
        }
        Some(())
    }

    /// Evaluates a formula over columns. It is checked for each row's types, as if that row were sent alone.
    fn rows(&mut self, text: &str, scope: VariableScope<'a>) -> Option<()> {
        let count = self.request.evaluations();
        let mut bindings: Vec<Binding<'a>> = Vec::new();
        while self.continues()? {
            let first = self.position();
            let index = match bindings.iter().position(|binding| binding.takes(first)) {
                Some(index) => index,
                None => match self.bind(text, scope, first, None)? {
                    Ok(binding) => {
                        bindings.truncate(BINDINGS_MAX - 1);
                        bindings.push(binding);
                        bindings.len() - 1
                    }
                    Err(failure) => {
                        let is_alike = |row| scope.iter().all(|variable| variable.is_alike(row, first));
                        while self.position() < count && !self.is_full() && is_alike(self.position()) {
                            self.push(0, Err(failure.clone()), &[]);
                        }
                        continue;
                    }
                },
            };
            let binding = &mut bindings[index];
            let limit = count.min(first + 1 + (BLOCK_NS_MAX / binding.prepared.formula.tree_cost_ns()) as usize);
            let end = binding.takes_until(first + 1..limit);
            self.alike_rows(binding, first..end)?;
        }
        Some(())
    }

    /// Evaluates consecutive rows whose values have the types of `binding`.
    fn alike_rows(&mut self, binding: &mut Binding<'a>, rows: Range<usize>) -> Option<()> {
        self.admit(binding, rows.len())?;
        let needs_each_row = self.request.cache || (self.request.strict && !binding.prepared.notes.is_empty());
        let compiled = if needs_each_row || rows.len() < BLOCK_ROWS_MIN { None } else { binding.prepared.compiled() };
        let mut block = None;
        if let Some(compiled) = compiled.filter(|compiled| compiled.runs_blocks()) {
            // Failing rows make a block far slower than estimated, so the caller's thread runs at most one block.
            if self.inline.is_some() && rows.end != self.request.evaluations() {
                return None;
            }
            self.spend(compiled.block_row_ns * rows.len() as f64)?;
            self.unclocked_ns = f64::INFINITY;
            block = compiled.block(&binding.variables, rows.clone());
        }
        while self.position() < rows.end && (self.position() == rows.start || self.continues()?) {
            let row = self.position();
            if let Some(block) = block.as_ref().filter(|block| block.states[row - rows.start] == RowState::Valid) {
                self.push_valid(block, row - rows.start, &binding.prepared.notes);
                continue;
            }
            let outcome = self.evaluate(binding, row)?;
            self.push(0, outcome, &binding.prepared.notes);
        }
        Some(())
    }

    /// Adds the values of a block, which has no strings, from `start` up to the next row that has no value.
    fn push_valid(&mut self, block: &Values, start: usize, notes: &[String]) {
        let rows = start..start + block.states[start..].iter().take_while(|state| **state == RowState::Valid).count();
        let done = &mut self.progress.done;
        notes.iter().for_each(|note| done.add_note(0, note));
        match &block.column {
            Column::Float(all) => done.outcomes.extend(all[rows].iter().map(|own| Ok(Scalar::Float(*own)))),
            Column::Int(all) => done.outcomes.extend(all[rows].iter().map(|own| Ok(Scalar::Int(*own)))),
            Column::Boolean(all) => done.outcomes.extend(all[rows].iter().map(|own| Ok(Scalar::Boolean(*own)))),
            column => done.outcomes.extend(rows.map(|row| Ok(column.get(row)))),
        }
    }

    /// Binds a formula to its variables, for the types that they have in `row`.
    fn bind(
        &mut self,
        text: &str,
        scope: VariableScope<'a>,
        row: usize,
        previous: Option<Binding<'a>>,
    ) -> Option<Result<Binding<'a>, EvalFailure>> {
        self.spend((text.len() * (scope.len() + 1)) as f64 * SEARCH_NS)?;
        let bound = if let Some(previous) = previous
            && previous.prepared.formula.text() == text
            && let variables = scope.relevant(text, &previous.prepared.names)
            && previous.prepared.is_for(&variables, row)
        {
            add(&self.engine.counters.formula_hits, 1);
            Ok(Binding { variables, ..previous })
        } else {
            self.prepare(text, scope, row)?
        };
        if !self.request.absent.is_empty()
            && let Ok(Binding { prepared, .. }) = &bound
            && let required @ [_, ..] = &prepared.required(scope, &self.request.absent)[..]
        {
            self.spend_on_check(text, scope)?;
            if let Err(error) = prepared.check_without(required, scope, row, &self.request.symbols) {
                return Some(Err(EvalFailure::from(&error)));
            }
        }
        Some(bound)
    }

    /// Finds the formula in the cache, or parses and checks it.
    fn prepare(
        &mut self,
        text: &str,
        scope: VariableScope<'a>,
        row: usize,
    ) -> Option<Result<Binding<'a>, EvalFailure>> {
        let EvalEngine { caches, counters, config, .. } = self.engine;
        let bound = |key, prepared, variables| Binding {
            key,
            prepared,
            variables,
            first_row: row,
            registers: None,
            evaluator: None,
            values: Vec::new(),
        };
        let mut key = FormulaKey::new(text, self.policy);
        if let Some(first) = caches.formula(key) {
            let mut variables = scope.relevant(text, &first.names);
            let found = if first.is_for(&variables, row) {
                Some(first)
            } else {
                key = key.with_types(&variables, row);
                caches.formula(key).filter(|other| {
                    variables = scope.relevant(text, &other.names);
                    other.is_for(&variables, row)
                })
            };
            if let Some(prepared) = found {
                add(&counters.formula_hits, 1);
                return Some(Ok(bound(key, prepared, variables)));
            }
        }
        self.spend_on_check(text, scope)?;
        add(&counters.formula_misses, 1);
        let (limits, policy) = (&config.limits.formula, &self.request.symbols);
        let definitions =
            self.progress.definitions.get_or_insert_with(|| Definitions::from_policy(policy, limits, &[]));
        let prepare = |definitions| PreparedFormula::new(text, scope, row, policy, definitions, limits);
        Some(match definitions.as_ref().map_err(Clone::clone).and_then(prepare).map(Arc::new) {
            Ok(prepared) => {
                caches.insert_formula(key, &prepared);
                let variables = scope.relevant(text, &prepared.names);
                Ok(bound(key, prepared, variables))
            }
            Err(error) => Err(EvalFailure::from(&error)),
        })
    }

    /// Decides whether this turn evaluates `rows` rows of a formula, and compiles the formula if it is used often.
    fn admit(&mut self, binding: &Binding<'_>, rows: usize) -> Option<()> {
        let prepared = &binding.prepared;
        if self.inline.is_some() && !prepared.is_bounded {
            return None;
        }
        if prepared.count_rows(rows) {
            // Constant folding may use a formula's whole fuel limit, so compile only in the pool.
            self.spend(f64::INFINITY)?;
            prepared.compile(&self.engine.config.limits.formula);
            // Insert the formula again, so that the cache accounts for its compiled size.
            self.engine.caches.insert_formula(binding.key, prepared);
        }
        Some(())
    }

    /// Evaluates one row, or takes its value from the cache.
    fn evaluate(&mut self, binding: &mut Binding<'_>, row: usize) -> Option<Outcome> {
        if !self.request.cache {
            return self.compute(binding, row);
        }
        self.spend_on_values(binding, row)?;
        let EvalEngine { caches, counters, .. } = self.engine;
        let key = ValueKey::new(binding.key, &binding.variables, row);
        if let Some(outcome) = caches.values.get(&key) {
            add(&counters.value_hits, 1);
            return Some((*outcome).clone());
        }
        let outcome = self.compute(binding, row)?;
        add(&counters.value_misses, 1);
        caches.values.insert(key, Arc::new(outcome.clone()));
        Some(outcome)
    }

    fn compute(&mut self, binding: &mut Binding<'_>, row: usize) -> Option<Outcome> {
        if let Some(compiled) = binding.prepared.compiled() {
            self.spend(compiled.row_ns)?;
            let registers = binding.registers.get_or_insert_with(|| compiled.registers());
            if let Some(value) = compiled.row(registers, &binding.variables, row) {
                return Some(Ok(value));
            }
        }
        self.spend(binding.prepared.formula.tree_cost_ns())?;
        self.spend_on_values(binding, row)?;
        let limits = &self.engine.config.limits.formula;
        let value = if let Some(budget) = &mut self.inline {
            budget.walks = budget.walks.checked_sub(1)?;
            // `try` cannot catch running out of fuel, so any other outcome would be the same with the full fuel limit.
            match binding.walk(row, &FormulaLimits { fuel_max: limits.fuel_max.min(budget.fuel), ..limits.clone() }) {
                Err(error) if error.code == ErrorCode::TooMuchWork => return None,
                value => value,
            }
        } else {
            if !binding.prepared.formula.is_compiled(self.request.namespace.as_str(), COMPILER_TIMEOUT) {
                return None;
            }
            binding.walk(row, limits)
        };
        Some(value.map_err(|error| EvalFailure::from(&error)))
    }
}
