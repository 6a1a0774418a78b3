//! Compiles and evaluates draws whose parameters are formulas, and orders a sample's draws by their dependencies.

use super::compile::refuse;
use super::{CompileError, JobProgram, RunControl};
use quipu_engine::source::{DependentSampler, NamedParameters, SampleSource};
use quipu_engine::{Engine, Plan};
use quipu_formula::{
    Definitions, Evaluator, Formula, FormulaError, FormulaLimits, FormulaType, Symbols, call_sites, parse_literal,
};
use quipu_kernel::budget::{Charge, OverBudget};
use quipu_kernel::memory::RunMemory;
use quipu_reduce::{is_reduction, split_list};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    ColumnType, Correlation, DependentDistribution, Distribution, Division, Draw, OnError, Scalar, SymbolPolicy,
};
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

/// The maximum number of characters of a draw's definition that are quoted in a message.
const LABEL_CHARS_MAX: usize = 200;
/// The size in bytes of one row's value and row state for a draw parameter. The first `PARAMETERS_FREE` parameters of a
/// draw are not charged to the run's memory.
const VALUE_BYTES: u64 = 9;
const PARAMETERS_FREE: usize = 5;

/// Parses the parameters of a job's draws.
pub(super) struct ParameterParser<'a> {
    job: &'a JobProgram,
    /// The definitions for real-valued parameters, in which `/` is float division unless the job overrides it.
    real: Option<Arc<Definitions>>,
    nodes: usize,
}

/// A draw whose parameters are formulas, after parsing but before type checking.
#[derive(Debug)]
pub(super) struct ParsedDraw {
    /// The draw as the user wrote it.
    label: String,
    dependent: DependentDistribution,
    /// The parameters, in the order of [`DependentDistribution::formulas`].
    parameters: Vec<Parameter>,
    /// The variables that the parameters read, deduplicated.
    pub(super) reads: Vec<String>,
}

#[derive(Debug)]
enum Parameter {
    Literal(Scalar),
    Formula(Formula),
}

/// The variables and limits with which the parameters of a draw are compiled.
pub(super) struct ParameterScope<'a> {
    /// The columns of the blocks that the parameters are evaluated on.
    pub(super) columns: &'a [(String, ColumnType)],
    pub(super) bindings: &'a [(String, Scalar)],
    pub(super) symbols: &'a Symbols,
    pub(super) limits: &'a FormulaLimits,
    pub(super) tier: TierChoice,
    pub(super) rows: Option<u64>,
}

/// A compiled draw whose parameters are formulas.
#[derive(Debug)]
pub(super) struct DependentDraw {
    label: String,
    sampler: DependentSampler,
    /// The evaluation plans of the parameters that are not constant.
    plans: Vec<Arc<Plan>>,
    /// The conversion of named parameters, if one of them is not constant.
    named: Option<RowConversion>,
    pub(super) notes: Vec<String>,
}

/// Converts named parameters to positional ones for each row.
#[derive(Debug)]
struct RowConversion {
    named: NamedParameters,
    /// The value of each named parameter that is constant.
    constants: Vec<Option<Scalar>>,
}

impl RowConversion {
    /// Converts the named parameters of each valid row. `varying` holds the values of the non-constant parameters.
    /// Returns the positional parameters for the sampler, and the offset and error of each row that fails to convert.
    fn apply(&self, varying: &[Values], states: &[RowState]) -> (Vec<Values>, Vec<(usize, String)>) {
        let indexes = Vec::from_iter((0..self.constants.len()).filter(|index| self.constants[*index].is_none()));
        let mut given = Vec::from_iter(self.constants.iter().map(|value| value.clone().unwrap_or(Scalar::Empty)));
        let (mut columns, mut failures) = (vec![vec![0.0; states.len()]; given.len()], Vec::new());
        let (mut converted, mut outcome) = (Vec::new(), Ok(()));
        for row in (0..states.len()).filter(|row| states[*row] == RowState::Valid) {
            let mut has_changed = converted.is_empty();
            for (index, values) in indexes.iter().zip(varying) {
                let value = values.column.get(row);
                has_changed |= value != given[*index];
                given[*index] = value;
            }
            if has_changed {
                converted.clone_from(&given);
                outcome = self.named.convert(&mut converted);
            }
            failures.extend(outcome.as_ref().err().map(|error| (row, error.to_string())));
            for (column, value) in columns.iter_mut().zip(&converted) {
                if let Scalar::Float(x) = value {
                    column[row] = *x;
                }
            }
        }
        let values = |floats| Values { column: Column::Float(floats), states: states.to_vec(), ..Values::default() };
        (columns.into_iter().map(values).chain(varying[indexes.len()..].iter().cloned()).collect(), failures)
    }
}

impl<'a> ParameterParser<'a> {
    pub(super) fn new(job: &'a JobProgram) -> Self {
        Self { job, real: None, nodes: 0 }
    }

    fn real_definitions(&mut self) -> Result<Arc<Definitions>, CompileError> {
        let JobProgram { spec, limits, definitions, .. } = self.job;
        if self.real.is_none() && spec.symbols.division.is_none() {
            let policy = SymbolPolicy { division: Some(Division::Float), ..spec.symbols.clone() };
            let real =
                Definitions::from_policy(&policy, limits, &[]).map_err(|error| refuse(error.code)(&error.message))?;
            self.real = Some(real.with_names(definitions.name_table().clone()));
        }
        Ok(Arc::clone(self.real.as_ref().unwrap_or(definitions)))
    }

    /// Parses the parameter formulas of `draw`. Returns `None` for a draw with fixed parameters.
    pub(super) fn parse(&mut self, draw: &Draw) -> Result<Option<ParsedDraw>, CompileError> {
        let Distribution::Dependent(dependent) = &draw.distribution else { return Ok(None) };
        let label = format!("{}={dependent}", draw.name).chars().take(LABEL_CHARS_MAX).collect();
        let mut parsed = ParsedDraw { label, dependent: dependent.clone(), parameters: Vec::new(), reads: Vec::new() };
        let (real, nodes_max) = (self.real_definitions()?, self.job.limits.effective().job_nodes_max);
        for (index, text) in dependent.formulas().enumerate() {
            let definitions = if dependent.family.takes_int(index) { &self.job.definitions } else { &real };
            let formula = Formula::parse_with(text, &self.job.limits, definitions);
            let formula = formula.map_err(|error| parsed.formula_error(text, error))?;
            self.nodes += formula.nodes();
            if self.nodes > nodes_max {
                let message = format!("the draws have more than {nodes_max} nodes (limits.formula.job_nodes_max)");
                return Err(refuse(Code::TooManyNodes)(&message));
            }
            parsed.reads.extend_from_slice(formula.variables());
            parsed.parameters.push(parse_literal(text).map_or(Parameter::Formula(formula), Parameter::Literal));
        }
        parsed.reads.sort_unstable();
        parsed.reads.dedup();
        if parsed.reads.contains(&draw.name) {
            return Err(parsed.error(&format!("{} can't be a parameter of itself", draw.name)));
        }
        let mut formulas = parsed.parameters.iter().filter_map(|parameter| match parameter {
            Parameter::Formula(formula) => Some(formula),
            Parameter::Literal(_) => None,
        });
        if let Some(call) = formulas.find_map(|formula| self.total_in(formula)) {
            return Err(
                parsed.error(&format!("a parameter can't have the total {call}; compute it first and give it with -v"))
            );
        }
        Ok(Some(parsed))
    }

    /// Returns the first aggregate call in `formula`, such as `mean(x)`, so that the caller can reject it. Totals are
    /// not computed for draw parameters, so `mean(x)` would just return the current row's `x`.
    fn total_in<'f>(&self, formula: &'f Formula) -> Option<&'f str> {
        let is_defined = |name: &str| self.job.definitions.names().any(|own| own == name);
        let is_one_value = |argument: &str| {
            let is_tuple = |own: &Formula| {
                let floats: Vec<_> = own.variables().iter().map(|name| (name.clone(), ColumnType::Float)).collect();
                own.value_type(&Symbols::new(&floats, &[], &SymbolPolicy::default())) == FormulaType::Any
            };
            let is_row_value = |name: &String| {
                formula.variables().contains(name) && self.job.spec.bindings.iter().all(|(bound, _)| bound != name)
            };
            let own = Formula::parse_with(argument, &self.job.limits, &self.job.definitions);
            own.is_ok_and(|own| own.variables().iter().any(is_row_value) && !is_tuple(&own))
        };
        call_sites(formula.text(), &self.job.limits).into_iter().find_map(|site| {
            let call = &formula.text()[site.range];
            let is_aggregate = is_reduction(&site.name)
                && !is_defined(&site.name)
                && !formula.variables().iter().any(|name| name == call);
            if !is_aggregate {
                return None;
            }
            let arguments = split_list(call.split_once('(')?.1.strip_suffix(')')?).ok()?;
            matches!(arguments[..], [only] if is_one_value(only)).then_some(call)
        })
    }
}

impl ParsedDraw {
    pub(super) fn column_type(&self) -> ColumnType {
        self.dependent.family.column_type()
    }

    fn error(&self, problem: &dyn Display) -> CompileError {
        refuse(Code::BadDraw)(&format!("draw {:?}: {problem}", self.label))
    }

    fn formula_error(&self, text: &str, mut error: FormulaError) -> CompileError {
        error.message = format!("draw {:?}: {}", self.label, error.message);
        CompileError::Formula { text: text.to_owned(), error }
    }

    /// Checks and compiles the parameter formulas, and constant-folds those that read no column.
    pub(super) fn compile(
        &self,
        scope: &ParameterScope<'_>,
        is_correlated: bool,
    ) -> Result<DependentDraw, CompileError> {
        let ParameterScope { columns, bindings, symbols, limits, tier, rows } = *scope;
        let (mut constants, mut plans, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        for parameter in &self.parameters {
            let formula = match parameter {
                Parameter::Formula(formula) => formula,
                Parameter::Literal(value) => {
                    constants.push(Some(value.clone()));
                    continue;
                }
            };
            let refused = |error| self.formula_error(formula.text(), error);
            formula.check(symbols).map_err(refused)?;
            notes.extend(formula.notes(symbols).into_iter().map(|note| format!("draw {:?}: {note}", self.label)));
            // Constant-fold only cheap (scalar) formulas, because this code also runs on a master when it compiles the
            // job.
            let is_constant =
                formula.is_scalar() && columns.iter().all(|(name, _)| !formula.variables().contains(name));
            let value = is_constant.then(|| Evaluator::new(formula, &[], bindings, limits).evaluate_once());
            let constant = value.transpose().map_err(refused)?.filter(|value| *value != Scalar::Empty);
            if constant.is_none() {
                plans.push(Arc::new(Plan::new(formula, columns, bindings, limits, tier).for_rows(rows)));
            }
            constants.push(constant);
        }
        let named = self.convert_names(&mut constants)?;
        let sampler = DependentSampler::new(&self.label, &self.dependent, &constants, is_correlated)
            .map_err(|error| refuse(Code::BadDraw)(&error))?;
        Ok(DependentDraw { label: self.label.clone(), sampler, plans, named, notes })
    }

    /// Converts the named parameters to positional ones in place, if all are constant. Otherwise sets their entries in
    /// `constants` to `None`, and returns the conversion to apply to each row.
    fn convert_names(&self, constants: &mut [Option<Scalar>]) -> Result<Option<RowConversion>, CompileError> {
        let DependentDistribution { family, names, .. } = &self.dependent;
        if names.is_empty() {
            return Ok(None);
        }
        let named = NamedParameters::new(*family, names).map_err(|error| self.error(&error))?;
        let given = Vec::from_iter(constants.iter_mut().take(names.len()).map(Option::take));
        let Some(mut values) = given.iter().cloned().collect::<Option<Vec<_>>>() else {
            return Ok(Some(RowConversion { named, constants: given }));
        };
        named.convert(&mut values).map_err(|error| self.error(&error))?;
        constants.iter_mut().zip(values).for_each(|(constant, value)| *constant = Some(value));
        Ok(None)
    }
}

impl DependentDraw {
    /// Returns the draw `name` with literal parameters, if all parameters are constant.
    pub(super) fn fixed(&self, name: &str) -> Option<Draw> {
        self.sampler.fixed(name)
    }

    /// Returns whether the draw can make a row fail.
    pub(super) fn can_fail(&self) -> bool {
        !self.plans.is_empty()
    }

    fn cost_ns(&self) -> f64 {
        let conversion = self.named.as_ref().map_or(0.0, |conversion| conversion.named.cost_ns());
        self.sampler.cost_ns() + conversion + self.plans.iter().map(|plan| plan.cost_ns()).sum::<f64>()
    }
}

/// The per-shard state of a [`DependentDraw`].
pub(super) struct DrawRun {
    draw: Arc<DependentDraw>,
    engines: Vec<Engine>,
    parameters: Vec<Values>,
    _charge: Charge,
}

impl DrawRun {
    pub(super) fn new(
        draw: &Arc<DependentDraw>,
        memory: &Arc<RunMemory>,
        control: &Arc<RunControl>,
    ) -> Result<Self, OverBudget> {
        let charge =
            memory.charge(draw.plans.len().saturating_sub(PARAMETERS_FREE) as u64 * BLOCK_ROWS * VALUE_BYTES)?;
        let engines =
            draw.plans.iter().map(|plan| Engine::new(plan).for_run(memory, control)).collect::<Result<_, _>>()?;
        let parameters = vec![Values::default(); draw.plans.len()];
        Ok(Self { draw: Arc::clone(draw), engines, parameters, _charge: charge })
    }

    /// Draws a value for each valid row of `out`, evaluating the parameters on `block`. A row with a null parameter
    /// becomes null.
    pub(super) fn fill(
        &mut self,
        block: &Block,
        variates: &Column,
        on_error: OnError,
        out: &mut Values,
    ) -> Result<(), OverBudget> {
        let failed = if on_error == OnError::Null { RowState::Null } else { RowState::Hole };
        let labelled = |problem: &str| format!("draw {:?}: {problem}", self.draw.label);
        let has_gaps = out.states.iter().any(|state| *state != RowState::Valid);
        let selected: Option<Vec<bool>> =
            has_gaps.then(|| out.states.iter().map(|state| *state == RowState::Valid).collect());
        for (engine, values) in self.engines.iter_mut().zip(&mut self.parameters) {
            engine.evaluate(block, selected.as_deref(), OnError::Null, values);
            engine.check_memory()?;
            for mut error in values.errors.drain(..) {
                let state = &mut out.states[(error.row - block.first_row) as usize];
                if *state == RowState::Valid {
                    *state = failed;
                    if !error.message.is_empty() {
                        error.message = labelled(&error.message);
                    }
                    out.errors.push(error);
                }
            }
        }
        for values in &self.parameters {
            for (state, own) in out.states.iter_mut().zip(&values.states) {
                *state = if *state == RowState::Valid && *own != RowState::Valid { RowState::Null } else { *state };
            }
        }
        let (converted, impossible) =
            self.draw.named.as_ref().map(|named| named.apply(&self.parameters, &out.states)).unzip();
        impossible.iter().flatten().for_each(|(row, _)| out.states[*row] = failed);
        let failures;
        (out.column, failures) =
            self.draw.sampler.draw(variates, converted.as_ref().unwrap_or(&self.parameters), &out.states);
        for (row, problem) in impossible.into_iter().flatten().chain(failures) {
            out.states[row] = failed;
            out.errors.push(RowError::new(block.first_row + row as u64, Code::ArgumentOutOfRange, labelled(&problem)));
        }
        out.errors.sort_by_key(|error| error.row);
        Ok(())
    }
}

/// A step that replaces a column of a sample's block.
#[derive(Debug)]
pub(super) enum DrawStep {
    /// Turns a column of raw random variates into draws from a distribution whose parameters are formulas.
    Dependent(Arc<DependentDraw>),
    /// Applies [`Draw::formula`].
    Transform(Arc<Plan>),
}

impl DrawStep {
    pub(super) fn cost_ns(&self) -> f64 {
        match self {
            Self::Dependent(draw) => draw.cost_ns(),
            Self::Transform(plan) => plan.cost_ns(),
        }
    }
}

/// The per-shard state of a [`DrawStep`].
pub(super) enum StepRun {
    Dependent(DrawRun),
    Transform(Box<Engine>),
}

impl StepRun {
    pub(super) fn new(step: &DrawStep, memory: &Arc<RunMemory>, control: &Arc<RunControl>) -> Result<Self, OverBudget> {
        match step {
            DrawStep::Dependent(draw) => DrawRun::new(draw, memory, control).map(Self::Dependent),
            DrawStep::Transform(plan) => Engine::new(plan).for_run(memory, control).map(Box::new).map(Self::Transform),
        }
    }

    /// Replaces `column` of `block` with this step's result, and adds the failed rows to `block.bad_rows`. `values` is
    /// a scratch buffer.
    pub(super) fn apply(&mut self, column: usize, block: &mut Block, values: &mut Values) -> Result<(), OverBudget> {
        // Set the earlier errors aside so that their rows are still evaluated. A failed draw is null, and affects only
        // the draws that read it.
        let mut errors = std::mem::take(&mut block.bad_rows);
        match self {
            Self::Dependent(run) => {
                values.states.clear();
                values.states.resize(block.len, RowState::Valid);
                run.fill(block, &block.columns[column], OnError::Null, values)?;
            }
            Self::Transform(engine) => {
                engine.evaluate(block, None, OnError::Null, values);
                engine.check_memory()?;
            }
        }
        std::mem::swap(&mut block.columns[column], &mut values.column);
        let is_null = |state: &RowState| *state != RowState::Valid;
        block.nulls[column] = values.states.iter().any(is_null).then(|| values.states.iter().map(is_null).collect());
        errors.append(&mut values.errors);
        errors.sort_by_key(|error| error.row);
        errors.dedup_by_key(|error| error.row);
        block.bad_rows = errors;
        Ok(())
    }
}

/// A sample's draw that still has to be compiled, because it has parameter formulas or a transform.
struct PendingDraw<'a> {
    column: usize,
    name: &'a str,
    parsed: Option<ParsedDraw>,
    transform: Option<Formula>,
}

impl JobProgram {
    /// Compiles the draws of a sample that have parameter formulas or a transform, in dependency order.
    pub(super) fn take_draw_steps(
        &mut self,
        draws: &[Draw],
        correlations: &[Correlation],
        tier: TierChoice,
    ) -> Result<(), CompileError> {
        let (mut parser, mut pending) = (ParameterParser::new(self), Vec::new());
        for (column, draw) in (self.spec.over.len()..).zip(draws) {
            let parse = |text: &String| {
                Formula::parse_with(text, &self.limits, &self.definitions)
                    .map_err(|error| CompileError::Formula { text: text.clone(), error })
            };
            let (parsed, transform) = (parser.parse(draw)?, draw.formula.as_ref().map(parse).transpose()?);
            if parsed.is_some() || transform.is_some() {
                pending.push(PendingDraw { column, name: &draw.name, parsed, transform });
            }
        }
        for index in dependency_order(&pending)? {
            let PendingDraw { column, name, parsed, transform } = &pending[index];
            if let Some(parsed) = parsed {
                let is_correlated =
                    correlations.iter().any(|pair| pair.r != 0.0 && (pair.first == *name || pair.second == *name));
                let draw = self.compile_dependent(parsed, is_correlated, tier)?;
                self.draw_notes.extend_from_slice(&draw.notes);
                self.add_step(*column, parsed.column_type(), DrawStep::Dependent(Arc::new(draw)));
            }
            if let Some(formula) = transform {
                self.take_transform(*column, formula, tier)?;
            }
        }
        Ok(())
    }

    fn compile_dependent(
        &self,
        parsed: &ParsedDraw,
        is_correlated: bool,
        tier: TierChoice,
    ) -> Result<DependentDraw, CompileError> {
        let scope = ParameterScope {
            columns: &self.columns,
            bindings: &self.spec.bindings,
            symbols: &self.symbols(),
            limits: &self.limits,
            tier,
            rows: self.rows(),
        };
        parsed.compile(&scope, is_correlated).map_err(|mut refused| {
            let is_computed = |name: &String| self.spec.lets.contains_key(name) || self.spec.set.contains_key(name);
            if let CompileError::Formula { error, .. } = &mut refused
                && error.code == Code::UnknownVariable
                && let Some(name) = parsed.reads.iter().find(|name| is_computed(name))
            {
                error.message = format!(
                    "draw {:?}: {name} is computed after the draws; a parameter can read other draws, axes and -v variables",
                    parsed.label
                );
            }
            refused
        })
    }

    fn take_transform(&mut self, column: usize, formula: &Formula, tier: TierChoice) -> Result<(), CompileError> {
        let (name, symbols) = (self.columns[column].0.clone(), self.symbols());
        formula.check(&symbols).map_err(|error| CompileError::Formula { text: formula.text().to_owned(), error })?;
        let plan = Plan::new(formula, &self.columns, &self.spec.bindings, &self.limits, tier).for_rows(self.rows());
        let untyped = |reason: &dyn Display| {
            refuse(Code::BadDraw)(&format!("draw {name:?}: it must have one type, but {reason}"))
        };
        plan.typed().map_err(|reason| untyped(reason))?;
        let ty = plan.value_type().one().ok_or_else(|| untyped(&"its type depends on the row"))?;
        self.draw_notes.extend(formula.notes(&symbols).into_iter().map(|note| format!("draw {name:?}: {note}")));
        self.add_step(column, ty, DrawStep::Transform(Arc::new(plan)));
        Ok(())
    }

    fn add_step(&mut self, column: usize, ty: ColumnType, step: DrawStep) {
        (self.columns[column].1, self.variables[column].1) = (ty, ty);
        self.draw_steps.push((column, step));
    }
}

/// Returns the indexes of `draws` in topological order: each draw comes after the draws that it reads.
fn dependency_order(draws: &[PendingDraw<'_>]) -> Result<Vec<usize>, CompileError> {
    let indexes: HashMap<&str, usize> = draws.iter().map(|draw| draw.name).zip(0..).collect();
    let (mut missing, mut readers) = (vec![0_usize; draws.len()], vec![Vec::new(); draws.len()]);
    for (index, draw) in draws.iter().enumerate() {
        let parameter_reads = draw.parsed.iter().flat_map(|parsed| &parsed.reads);
        let reads = parameter_reads.chain(draw.transform.iter().flat_map(Formula::variables));
        for other in reads.filter(|name| *name != draw.name).filter_map(|name| indexes.get(name.as_str())) {
            missing[index] += 1;
            readers[*other].push(index);
        }
    }
    let mut ready: Vec<usize> = (0..draws.len()).filter(|index| missing[*index] == 0).collect();
    let mut order = Vec::with_capacity(draws.len());
    while let Some(index) = ready.pop() {
        order.push(index);
        for reader in &readers[index] {
            missing[*reader] -= 1;
            if missing[*reader] == 0 {
                ready.push(*reader);
            }
        }
    }
    match missing.iter().position(|missing| *missing > 0) {
        None => Ok(order),
        Some(index) => {
            let name = draws[index].name;
            Err(refuse(Code::BadDraw)(&format!("draw {name:?}: it depends on draws that depend on it")))
        }
    }
}

/// Returns a warning if correlations undo the stratification of a Latin hypercube.
pub(super) fn latin_warning(source: &SampleSource) -> Option<String> {
    let names = source.mixed_variables().join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "--correlate undoes the Latin hypercube for {names:.200}, so means converge more slowly; use --method sobol"
        )
    })
}
