//! Evaluates the formulas of a job over blocks of rows.
//!
//! Purely numeric formulas are joined into one typed program, which reads each column once and computes common
//! subexpressions once. That program cannot report a failing row, so a block that has one is evaluated again formula by
//! formula, with the errors that evalexpr gives. Both paths give bit-identical results.

use super::filter::{Filter, FilterParts};
use super::sheet::{Sheet, SheetFormula, ValueSource, formulas_of};
use super::supplied::{Supplied, SupplyRun};
use super::{JobProgram, RunControl, guard};
use crate::error::StepError;
use crate::lookup::IndexNeeds;
use quipu_engine::{Engine, FormulaFacts, Plan, no_column};
use quipu_formula::typed::{Join, JoinSource, TypedFormula};
use quipu_formula::{Formula, FormulaType, Symbols};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::evaluation::{EvalTier, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, OnError, Scalar, SymbolPolicy};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of operations in a joined program. It stays within the JIT's limit even if each needs a check.
const JOINED_OPERATIONS_MAX: usize = 400;
/// The maximum number of formulas in a joined program. Each may keep its value in a register until the end.
const JOINED_FORMULAS_MAX: usize = 100;
/// The number of blocks with a failing row after which a shard stops using the joined program.
const MISSES_MAX: u32 = 8;
/// The size in bytes of a value and its state.
const VALUE_BYTES: u64 = 9;
/// The number of formulas whose values are not charged, since they are small next to the fixed memory of a run.
const FORMULAS_FREE: usize = 64;

/// The formulas of a job, each after those that it reads.
#[derive(Debug)]
pub(super) struct FormulaSet {
    pub(super) formulas: Vec<SetFormula>,
    stages: Vec<Stage>,
    condition: Option<Condition>,
    /// The formula that is false for the rows that `unique` removes, and the stage before which they are removed.
    unique: Option<(usize, usize)>,
    /// The [`guard`] of the condition.
    pub(super) guard: Option<Arc<Plan>>,
}

/// The inputs of a job's reductions, as formula indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Reduced {
    /// Formulas whose values are reduced.
    pub(super) columns: Vec<usize>,
    /// The sources of the group keys. Inputs are identified by their index in a block.
    pub(super) keys: Vec<ValueSource>,
    /// A formula whose holes are the rows that are left out.
    pub(super) witness: usize,
}

/// One formula of a set.
#[derive(Debug)]
pub(super) struct SetFormula {
    /// `None` for the only formula of a job.
    pub(super) name: Option<String>,
    pub(super) plan: Arc<Plan>,
    pub(super) variables: Vec<(String, ColumnType)>,
    reads: Reads,
    supplied: Option<Arc<Supplied>>,
}

impl SetFormula {
    pub(super) fn value_type(&self) -> FormulaType {
        self.supplied.as_ref().map_or(self.plan.output_type(), |supplied| FormulaType::One(supplied.ty))
    }
}

/// The sources of a plan's columns.
#[derive(Clone, Debug)]
enum Reads {
    /// The plan reads the block's columns directly.
    Block,
    /// The plan reads these distinct sources. Inputs are identified by their index in the block.
    Chosen(Vec<ValueSource>),
}

/// Formulas that are evaluated together.
#[derive(Debug)]
struct Stage {
    formulas: Range<usize>,
    joined: Option<Joined>,
}

/// The formulas of a stage as one program.
#[derive(Debug)]
struct Joined {
    plan: Arc<Plan>,
    reads: Reads,
    /// The formulas whose values are needed outside the stage, in the order of the program's results. Each comes with
    /// the columns whose nulls make it null.
    values: Vec<(usize, Vec<usize>)>,
    /// Whether a null input only makes the dependent results null, so that the program can run on blocks with nulls.
    takes_nulls: bool,
}

/// The condition that rows must fulfil, and the stage before which it is evaluated.
#[derive(Debug)]
struct Condition {
    plan: Arc<Plan>,
    reads: Reads,
    variables: Vec<(String, ColumnType)>,
    stage: usize,
}

impl FormulaSet {
    /// Creates a set from a job's only formula and its condition, which both read the block's columns directly.
    pub(super) fn of_one(plan: Plan, condition: Option<Plan>) -> Self {
        let variables = Vec::new();
        let formula = SetFormula { name: None, plan: Arc::new(plan), variables, reads: Reads::Block, supplied: None };
        Self {
            formulas: vec![formula],
            stages: vec![Stage { formulas: 0..1, joined: None }],
            condition: condition.map(|plan| Condition {
                plan: Arc::new(plan),
                reads: Reads::Block,
                variables: Vec::new(),
                stage: 0,
            }),
            unique: None,
            guard: None,
        }
    }

    /// Creates a set from the `wanted` formulas of a sheet and their dependencies. `column` maps an input to its index
    /// in a block. Rows are filtered by `condition`, and then by the formula `unique`. Also returns the index in the
    /// set of each sheet formula that is evaluated.
    pub(super) fn new(
        sheet: &Sheet,
        wanted: &[usize],
        condition: Option<&SheetFormula>,
        unique: Option<usize>,
        column: impl Fn(usize) -> usize,
    ) -> (Self, Vec<Option<usize>>) {
        let first = sheet.needed_for(condition.into_iter().flat_map(|condition| formulas_of(&condition.reads)));
        let (mut second, mut rest) = (sheet.needed_for(unique), sheet.needed_for(wanted.iter().copied()));
        for ((first, second), rest) in first.iter().zip(&mut second).zip(&mut rest) {
            *rest &= !first && !*second;
            *second &= !first;
        }
        let mut groups = group(sheet, &first);
        let stage = groups.len();
        groups.extend(group(sheet, &second));
        let unique_stage = groups.len();
        groups.extend(group(sheet, &rest));
        let mut places = vec![None; sheet.formulas.len()];
        groups.iter().flatten().enumerate().for_each(|(place, formula)| places[*formula] = Some(place));
        let reads = |reads: &[ValueSource]| {
            let source = |source: &ValueSource| match *source {
                ValueSource::Input(input) => ValueSource::Input(column(input)),
                ValueSource::Formula(formula) => ValueSource::Formula(places[formula].unwrap_or_default()),
            };
            reads.iter().map(source).collect::<Vec<_>>()
        };
        let formulas: Vec<SetFormula> = groups
            .iter()
            .flatten()
            .map(|place| {
                let formula = &sheet.formulas[*place];
                let (plan, variables) = (Arc::clone(&formula.plan), formula.variables.clone());
                let reads = Reads::Chosen(reads(&formula.reads));
                SetFormula {
                    name: Some(formula.name.clone()),
                    plan,
                    variables,
                    reads,
                    supplied: formula.supplied.clone(),
                }
            })
            .collect();
        let condition = condition.map(|condition| Condition {
            plan: Arc::clone(&condition.plan),
            reads: Reads::Chosen(reads(&condition.reads)),
            variables: condition.variables.clone(),
            stage,
        });
        let mut ranges = Vec::with_capacity(groups.len());
        let mut stage_of = vec![0; formulas.len()];
        let mut next = 0;
        for (stage, group) in groups.iter().enumerate() {
            ranges.push(next..next + group.len());
            stage_of[next..next + group.len()].fill(stage);
            next += group.len();
        }
        // Values are kept for the output, for other stages and for the condition.
        let mut kept = vec![false; formulas.len()];
        wanted.iter().chain(&unique).filter_map(|place| places[*place]).for_each(|place| kept[place] = true);
        for (place, formula) in formulas.iter().enumerate() {
            formula
                .reads
                .formulas()
                .filter(|read| stage_of[*read] != stage_of[place])
                .for_each(|read| kept[read] = true);
        }
        condition.iter().flat_map(|condition| condition.reads.formulas()).for_each(|read| kept[read] = true);
        let stage = |range: Range<usize>| {
            let joined = if range.len() > 1 { join(&formulas, range.clone(), &kept) } else { None };
            Stage { formulas: range, joined }
        };
        let stages = ranges.into_iter().map(stage).collect();
        let unique = unique.and_then(|place| places[place]).map(|place| (place, unique_stage));
        (Self { formulas, stages, condition, unique, guard: None }, places)
    }

    /// Returns the plan of the job's only formula, if it has no name.
    pub(super) fn only(&self) -> Option<&Plan> {
        self.formulas.first().filter(|formula| formula.name.is_none()).map(|formula| &*formula.plan)
    }

    /// Returns the condition, if nothing is evaluated before it.
    pub(super) fn first_condition(&self) -> Option<&Formula> {
        self.condition.as_ref().filter(|condition| condition.stage == 0).map(|condition| condition.plan.formula())
    }

    /// Compiles the [`guard`] of the condition.
    pub(super) fn guard(&self, job: &JobProgram, tier: TierChoice) -> Option<Plan> {
        let condition = self.condition.as_ref()?;
        let variables = if matches!(condition.reads, Reads::Block) { &job.columns } else { &condition.variables };
        guard::compile(condition.plan.formula(), variables, job, tier)
    }

    /// Builds the filter that runs before the formulas. Returns `None` if there is no condition, or if a formula that
    /// it reads can fail, since such a formula must see every row.
    pub(super) fn filter(&self, job: &JobProgram, tier: TierChoice) -> Option<Filter> {
        let condition = self.condition.as_ref()?;
        let cannot_fail = |formula: &SetFormula| {
            let is_plain = |typed: &TypedFormula| !typed.can_fail() && !typed.has_texts() && typed.tests().is_empty();
            formula.plan.vectorised().is_some_and(is_plain)
                && !formula.supplied.as_deref().is_some_and(|supplied| supplied.can_fail(&formula.variables))
        };
        let before = self.stages[..condition.stage].iter().flat_map(|stage| &self.formulas[stage.formulas.clone()]);
        before.into_iter().all(cannot_fail).then_some(())?;
        let (mut columns, mut computed) = (job.columns.clone(), Vec::new());
        if let Reads::Chosen(reads) = &condition.reads {
            columns.iter_mut().for_each(|(name, _)| name.clear());
            for (source, variable) in reads.iter().zip(&condition.variables) {
                match source {
                    ValueSource::Input(column) => columns[*column].clone_from(variable),
                    ValueSource::Formula(_) => computed.push(&variable.0),
                }
            }
        }
        let formula = condition.plan.formula();
        let reads_the_same =
            |conjunct: &Formula| conjunct.variables().iter().all(|name| formula.variables().contains(name));
        let conjuncts = formula.conjuncts(&job.limits, &job.definitions).filter(|all| all.iter().all(reads_the_same));
        let parts = FilterParts {
            columns: &columns,
            computed: &computed,
            parse: &|text| Formula::parse_with(text, &job.limits, &job.definitions).ok().filter(reads_the_same),
            plan: &|formula| Plan::new(formula, &columns, &job.spec.bindings, &job.limits, tier),
        };
        Some(Filter::new(&condition.plan, &conjuncts.unwrap_or_default(), &parts))
    }

    /// Returns what the formulas need from the index of each of the `count` lookups.
    pub(super) fn looked_up(&self, count: usize) -> Vec<IndexNeeds> {
        let mut needs = vec![IndexNeeds::default(); count];
        for (supplied, read) in self.formulas.iter().filter_map(|own| Some((own.supplied.as_ref()?, &own.variables))) {
            if let Some((lookup, column)) = supplied.cell() {
                needs[lookup].values.insert(column);
            }
            if let Some((lookup, aliased)) = supplied.aliased(read) {
                needs[lookup].aliased = Some(aliased);
            }
        }
        needs
    }

    /// Returns the estimated cost per row on one core, in nanoseconds.
    pub(super) fn cost_ns(&self) -> f64 {
        self.programs().map(|(plan, ..)| plan.cost_ns()).sum()
    }

    /// Returns the units of evaluation: joined programs and single formulas.
    fn programs(&self) -> impl Iterator<Item = (&Plan, &Reads, Vec<usize>)> {
        self.stages.iter().flat_map(|stage| match &stage.joined {
            Some(joined) => {
                vec![(&*joined.plan, &joined.reads, joined.values.iter().map(|(place, _)| *place).collect())]
            }
            None => {
                let formula = |place: usize| (&*self.formulas[place].plan, &self.formulas[place].reads, vec![place]);
                stage.formulas.clone().map(formula).collect()
            }
        })
    }

    /// Describes all formulas together, listing each program with the names of its results and inputs.
    pub(super) fn facts(&self) -> FormulaFacts {
        let mut names: HashMap<ValueSource, String> = HashMap::new();
        for (place, formula) in self.formulas.iter().enumerate() {
            if let Reads::Chosen(reads) = &formula.reads {
                let inputs = reads.iter().zip(&formula.variables).map(|(source, (name, _))| (*source, name.clone()));
                names.extend(inputs);
            }
            names.insert(ValueSource::Formula(place), formula.name.clone().unwrap_or_default());
        }
        let name = |source: &ValueSource| names.get(source).map_or("", String::as_str);
        let mut lines = Vec::new();
        for (plan, reads, values) in self.programs() {
            let values: Vec<&str> = values.iter().map(|place| name(&ValueSource::Formula(*place))).collect();
            let reads: Vec<&str> = match reads {
                Reads::Block => Vec::new(),
                Reads::Chosen(reads) => reads.iter().map(name).collect(),
            };
            lines.push(format!("{} of ({})", values.join(", "), reads.join(", ")));
            let form = plan.facts();
            lines.extend(form.instructions.into_iter().flatten().map(|line| format!("  {line}")));
            lines.extend(form.because.map(|because| format!("  row by row: {because}")));
        }
        FormulaFacts { result_type: None, cost_ns: self.cost_ns(), instructions: Some(lines), because: None }
    }

    /// Returns warnings about the formulas and the condition of `job`.
    pub(super) fn notes(&self, job: &JobProgram) -> Vec<String> {
        let (columns, bindings) = (&job.columns, &job.spec.bindings);
        // The name table, which formulas consult, has no axes or draws of a sample.
        let generated = if job.source.is_some() { &job.variables[..] } else { &[] };
        // A job's only formula is not named, whether or not it is compiled together with a condition or a total.
        let is_only = |name: &str| match &job.spec.kind {
            JobKind::Map { name: own, .. } | JobKind::Sweep { name: own, .. } | JobKind::Sample { name: own, .. } => {
                own == name && job.spec.set.is_empty() && job.spec.lets.is_empty()
            }
            JobKind::Eval { .. } => false,
        };
        let named = self.formulas.iter().map(|formula| {
            (formula.name.as_deref().filter(|name| !is_only(name)), &formula.plan, &formula.reads, &formula.variables)
        });
        let tested = self.condition.iter().map(|test| (Some("--where"), &test.plan, &test.reads, &test.variables));
        let supplied = self.formulas.iter().filter_map(|formula| formula.supplied.as_deref());
        let mut notes: Vec<String> = supplied.flat_map(Supplied::notes).cloned().collect();
        for (name, plan, reads, variables) in named.chain(tested) {
            let read = plan.formula().variables();
            let bound: Vec<_> = bindings.iter().filter(|(name, _)| read.contains(name)).cloned().collect();
            let variables = if matches!(reads, Reads::Block) { columns } else { variables };
            let mut symbols = Symbols::new(variables, &bound, &SymbolPolicy::default());
            symbols.variables.extend(generated.iter().map(|(name, ty)| (name.clone(), Some(*ty))));
            let own = plan.formula().notes(&symbols);
            notes.extend(
                own.into_iter().map(|note| name.map_or_else(|| note.clone(), |name| format!("{name}: {note}"))),
            );
        }
        notes
    }
}

impl Reads {
    fn formulas(&self) -> impl Iterator<Item = usize> + '_ {
        let chosen: &[ValueSource] = match self {
            Self::Block => &[],
            Self::Chosen(chosen) => chosen,
        };
        formulas_of(chosen)
    }
}

/// Groups formulas in dependency order, so that as many as possible are joined.
fn group(sheet: &Sheet, members: &[bool]) -> Vec<Vec<usize>> {
    let joinable = |place: usize| {
        let formula = &sheet.formulas[place];
        // Alone, a constant boolean fills one byte a row; in a joined program it takes eight.
        let typed = formula.plan.joinable().filter(|typed| typed.constant_boolean().is_none());
        if formula.supplied.is_some() { None } else { typed.map(|typed| typed.instructions().len()) }
    };
    let mut readers: Vec<Vec<usize>> = vec![Vec::new(); members.len()];
    let mut waiting = vec![0_usize; members.len()];
    let (mut plain, mut alone) = (BTreeSet::new(), BTreeSet::new());
    for place in (0..members.len()).filter(|place| members[*place]) {
        for needed in formulas_of(&sheet.formulas[place].reads).filter(|needed| members[*needed]) {
            readers[needed].push(place);
            waiting[place] += 1;
        }
        if waiting[place] == 0 {
            let ready = if joinable(place).is_some() { &mut plain } else { &mut alone };
            ready.insert(place);
        }
    }
    let mut groups: Vec<Vec<usize>> = Vec::new();
    let (mut open, mut operations) = (Vec::new(), 0);
    loop {
        let next = plain.pop_first();
        let more = next.and_then(joinable).unwrap_or_default();
        let is_full = operations + more > JOINED_OPERATIONS_MAX || open.len() == JOINED_FORMULAS_MAX;
        if (is_full || next.is_none()) && !open.is_empty() {
            groups.push(std::mem::take(&mut open));
            operations = 0;
        }
        let place = match next {
            Some(place) => {
                open.push(place);
                operations += more;
                place
            }
            None => {
                let Some(place) = alone.pop_first() else { return groups };
                groups.push(vec![place]);
                place
            }
        };
        for reader in &readers[place] {
            waiting[*reader] -= 1;
            if waiting[*reader] == 0 {
                let ready = if joinable(*reader).is_some() { &mut plain } else { &mut alone };
                ready.insert(*reader);
            }
        }
    }
}

/// Joins the formulas of a stage.
fn join(formulas: &[SetFormula], range: Range<usize>, kept: &[bool]) -> Option<Joined> {
    let mut join = Join::default();
    let (mut reads, mut columns) = (Vec::new(), HashMap::new());
    let (mut values, mut takes_nulls) = (Vec::new(), true);
    // For each formula its register, and the columns whose nulls make it null.
    let mut done: Vec<(u32, Vec<usize>)> = Vec::with_capacity(range.len());
    for place in range.clone() {
        let formula = &formulas[place];
        let typed = formula.plan.joinable()?;
        let Reads::Chosen(own) = &formula.reads else { return None };
        let mut source = |source: &ValueSource| match *source {
            ValueSource::Formula(read) if range.contains(&read) => JoinSource::Value(done[read - range.start].0),
            other => JoinSource::Column(*columns.entry(other).or_insert_with(|| {
                reads.push(other);
                reads.len() - 1
            })),
        };
        let sources: Vec<JoinSource> = own.iter().map(&mut source).collect();
        let asks = |column: usize| matches!(sources[column], JoinSource::Value(_));
        takes_nulls &= typed.nulls().is_none() && !typed.inputs().iter().any(|input| input.nulls && asks(input.column));
        let mut nulls = BTreeSet::new();
        for read in typed.reads().iter().filter(|read| read.is_strict) {
            match (sources[read.column], own[read.column]) {
                (JoinSource::Column(column), _) => {
                    nulls.insert(column);
                }
                (JoinSource::Value(_), ValueSource::Formula(read)) => nulls.extend(&done[read - range.start].1),
                (JoinSource::Value(_), ValueSource::Input(_)) => {}
            }
        }
        let nulls: Vec<usize> = nulls.into_iter().collect();
        if kept[place] {
            values.push((place, nulls.clone()));
        }
        done.push((join.add(typed, &sources), nulls));
    }
    let registers: Vec<u32> = values.iter().map(|(place, _)| done[place - range.start].0).collect();
    let plan = Plan::joined(join.finish(registers)?, &formulas[range.start].plan)?;
    Some(Joined { plan: Arc::new(plan), reads: Reads::Chosen(reads), values, takes_nulls })
}

/// Describes which rows a block holds, and which of them to evaluate.
#[derive(Clone, Copy)]
pub(super) struct BlockRows<'a> {
    /// The positions of the rows in the source block, if a filter has removed others.
    pub(super) offsets: Option<&'a [u32]>,
    /// Whether the condition is known to hold for all rows of the block.
    pub(super) is_tested: bool,
    /// Rows from this one on are left out. No filter may have run on a block that has such rows.
    pub(super) end_row: Option<u64>,
}

/// The formulas of a job while a shard is run.
pub(super) struct FormulaRun<'a> {
    set: &'a FormulaSet,
    supplies: SupplyRun,
    memory: &'a Arc<RunMemory>,
    control: &'a Arc<RunControl>,
    /// One lazily created engine per formula. `joined` has one per stage, and `condition` one for the condition.
    engines: Vec<Option<Engine>>,
    joined: Vec<Option<Engine>>,
    condition: Option<Engine>,
    /// For each stage, the number of blocks in which a row failed.
    misses: Vec<u32>,
    /// The columns that a plan reads, while it is evaluated.
    view: Block,
    /// Values of the condition.
    tested: Values,
    /// Which rows are still selected. `None` if all are.
    selected: Option<Vec<bool>>,
    /// Rows of the last block that failed, in row order.
    pub(super) errors: Vec<RowError>,
    /// The charge of the formulas' values.
    _charge: Charge,
}

impl<'a> FormulaRun<'a> {
    pub(super) fn new(
        set: &'a FormulaSet,
        supplies: SupplyRun,
        memory: &'a Arc<RunMemory>,
        control: &'a Arc<RunControl>,
    ) -> Result<Self, StepError> {
        let counted = set.formulas.len().saturating_sub(FORMULAS_FREE) as u64;
        Ok(Self {
            set,
            supplies,
            memory,
            control,
            engines: set.formulas.iter().map(|_| None).collect(),
            joined: set.stages.iter().map(|_| None).collect(),
            condition: None,
            misses: vec![0; set.stages.len()],
            view: Block::default(),
            tested: Values::default(),
            selected: None,
            errors: Vec::new(),
            _charge: memory.charge(counted * BLOCK_ROWS * VALUE_BYTES)?,
        })
    }

    /// The tier that has evaluated most rows.
    pub(super) fn main_tier(&self) -> EvalTier {
        Engine::main_tier_of(self.engines.iter().chain(&self.joined).flatten())
    }

    /// Evaluates a block into one set of values per formula. Values that are read only within their stage may be
    /// missing. The block is unchanged afterwards.
    pub(super) fn evaluate(
        &mut self,
        block: &mut Block,
        BlockRows { offsets, is_tested, end_row }: BlockRows<'_>,
        on_error: OnError,
        values: &mut Vec<Values>,
    ) -> Result<(), StepError> {
        let set = self.set;
        values.resize_with(set.formulas.len(), Values::default);
        self.errors.clear();
        let rows = block.first_row..block.first_row + block.len as u64;
        self.selected = end_row.filter(|end| *end < rows.end).map(|end| rows.map(|row| row < end).collect());
        let tested_at = if is_tested { None } else { set.condition.as_ref().map(|condition| condition.stage) };
        let mut failed_in_condition = Vec::new();
        for stage in 0..=set.stages.len() {
            if tested_at == Some(stage) {
                failed_in_condition = self.select(block, on_error, values)?;
            }
            if let Some((place, _)) = set.unique.filter(|(_, own)| *own == stage) {
                self.remove_duplicates(&values[place]);
            }
            let Some(formulas) = set.stages.get(stage) else { break };
            if !self.evaluate_joined(stage, formulas, block, values)? {
                for place in formulas.formulas.clone() {
                    self.evaluate_one(place, block, offsets, on_error, values)?;
                }
            }
        }
        // Formulas that ran before a row was deselected still have a value for it.
        if let Some(selected) = self.selected.as_ref()
            && (set.formulas.len() > 1 || tested_at > Some(0))
        {
            for states in values.iter_mut().map(|values| &mut values.states) {
                let left_out = states.iter_mut().zip(selected).filter(|(_, selected)| !**selected);
                left_out.for_each(|(state, _)| *state = RowState::Hole);
            }
        }
        if on_error == OnError::Null {
            for row in failed_in_condition {
                for values in values.iter_mut() {
                    if let Some(state) = values.states.get_mut(row) {
                        *state = RowState::Null;
                    }
                }
            }
        }
        if let Some(offsets) = offsets {
            for error in &mut self.errors {
                error.row = block.first_row + u64::from(offsets[(error.row - block.first_row) as usize]);
            }
        }
        Ok(())
    }

    /// Deselects the rows for which `is_first` is false. It is null only for rows that have failed.
    fn remove_duplicates(&mut self, is_first: &Values) {
        let selected = self.selected.get_or_insert_with(|| vec![true; is_first.states.len()]);
        for (row, (selected, state)) in selected.iter_mut().zip(&is_first.states).enumerate() {
            *selected &= *state != RowState::Valid || is_first.column.get(row) != Scalar::Boolean(false);
        }
    }

    /// Evaluates the formulas of a stage together. Returns false if they have to be evaluated one by one.
    fn evaluate_joined(
        &mut self,
        stage: usize,
        formulas: &Stage,
        block: &mut Block,
        values: &mut [Values],
    ) -> Result<bool, StepError> {
        let Some(joined) = &formulas.joined else { return Ok(false) };
        if !block.bad_rows.is_empty() || self.misses[stage] >= MISSES_MAX {
            return Ok(false);
        }
        if self.joined[stage].is_none() {
            self.joined[stage] = Some(Engine::new(&joined.plan).for_run(self.memory, self.control)?);
        }
        lend(&joined.reads, block, values, &mut self.view);
        let has_nulls = self.view.nulls.iter().any(Option::is_some);
        // In the order of the program's results, which is that of the formulas.
        let range = formulas.formulas.clone();
        let mut wanted = joined.values.iter().map(|(place, _)| *place).peekable();
        let kept = range.clone().zip(&mut values[range]).filter(|(place, _)| wanted.next_if_eq(place).is_some());
        let mut outs: Vec<&mut Values> = kept.map(|(_, values)| values).collect();
        let is_done = (joined.takes_nulls || !has_nulls)
            && self.joined[stage].as_mut().is_some_and(|engine| engine.evaluate_joined(&self.view, &mut outs));
        if is_done {
            for (values, (_, nulls)) in outs.into_iter().zip(&joined.values) {
                values.first_row = block.first_row;
                values.errors.clear();
                values.states.clear();
                values.states.resize(block.len, RowState::Valid);
                for nulls in nulls.iter().filter_map(|column| self.view.nulls[*column].as_ref()) {
                    let null = values.states.iter_mut().zip(nulls).filter(|(_, null)| **null);
                    null.for_each(|(state, _)| *state = RowState::Null);
                }
                if let Some(selected) = &self.selected {
                    let left_out = values.states.iter_mut().zip(selected).filter(|(_, selected)| !**selected);
                    left_out.for_each(|(state, _)| *state = RowState::Hole);
                }
            }
        } else if joined.takes_nulls || !has_nulls {
            self.misses[stage] += 1;
        }
        give_back(&joined.reads, block, values, &mut self.view);
        Ok(is_done)
    }

    fn evaluate_one(
        &mut self,
        place: usize,
        block: &mut Block,
        offsets: Option<&[u32]>,
        on_error: OnError,
        values: &mut [Values],
    ) -> Result<(), StepError> {
        let formula = &self.set.formulas[place];
        let engine = match &mut self.engines[place] {
            Some(engine) => engine,
            none => none.insert(Engine::new(&formula.plan).for_run(self.memory, self.control)?),
        };
        let mut own = std::mem::take(&mut values[place]);
        let selected = self.selected.as_deref();
        match &formula.reads {
            Reads::Block => engine.evaluate(block, selected, on_error, &mut own),
            reads => {
                lend(reads, block, values, &mut self.view);
                engine.evaluate(&self.view, selected, on_error, &mut own);
                if let Some(supplied) = &formula.supplied {
                    self.supplies.fill(supplied, &self.view, offsets, on_error, &mut own)?;
                }
                give_back(reads, block, values, &mut self.view);
            }
        }
        engine.check_memory()?;
        let mut errors = std::mem::take(&mut own.errors);
        values[place] = own;
        if errors.is_empty() {
            return Ok(());
        }
        if let Some(name) = &formula.name {
            let is_named = formula.supplied.as_deref().is_some_and(Supplied::names_errors);
            // A row that could not be read is no fault of the formula.
            for error in errors.iter_mut().filter(|error| !is_named && !error.message.is_empty()) {
                if block.bad_rows.binary_search_by_key(&error.row, |bad| bad.row).is_err() {
                    error.message = format!("{name}: {}", error.message);
                }
            }
            if on_error != OnError::Null {
                let selected = self.selected.get_or_insert_with(|| vec![true; block.len]);
                for error in &errors {
                    if let Some(selected) = selected.get_mut((error.row - block.first_row) as usize) {
                        *selected = false;
                    }
                }
            }
        }
        self.add_errors(errors);
        Ok(())
    }

    /// Adds rows that had failed before the formulas were evaluated.
    pub(super) fn add_earlier_errors(&mut self, errors: Vec<RowError>) {
        if !errors.is_empty() {
            let later = std::mem::replace(&mut self.errors, errors);
            self.add_errors(later);
        }
    }

    /// Adds failed rows. Each row keeps its first error.
    fn add_errors(&mut self, mut errors: Vec<RowError>) {
        if self.errors.is_empty() {
            self.errors = errors;
            return;
        }
        self.errors.append(&mut errors);
        self.errors.sort_by_key(|error| error.row);
        self.errors.dedup_by_key(|error| error.row);
    }

    /// Selects the rows for which the condition holds. Returns the block offsets of the rows in which it fails.
    fn select(&mut self, block: &mut Block, on_error: OnError, values: &mut [Values]) -> Result<Vec<usize>, StepError> {
        let Some(condition) = &self.set.condition else { return Ok(Vec::new()) };
        let engine = match &mut self.condition {
            Some(engine) => engine,
            none => none.insert(Engine::new(&condition.plan).for_run(self.memory, self.control)?),
        };
        let before = self.selected.take();
        let tested = &mut self.tested;
        lend(&condition.reads, block, values, &mut self.view);
        let read = if matches!(condition.reads, Reads::Block) { &*block } else { &self.view };
        engine.evaluate(read, before.as_deref(), on_error, tested);
        if let Some(plan) = self.set.guard.as_ref()
            && !tested.errors.is_empty()
        {
            let mut guard = Engine::new(plan).for_run(self.memory, self.control)?;
            let remaining = guard::remaining_rows(&mut guard, read, before.as_deref());
            guard.check_memory()?;
            if tested.errors.iter().any(|error| !remaining[(error.row - read.first_row) as usize]) {
                // An engine explains only its first errors, and may have spent them on rows that are dropped.
                *engine = Engine::new(&condition.plan).for_run(self.memory, self.control)?;
                engine.evaluate(read, Some(&remaining), on_error, tested);
            }
        }
        give_back(&condition.reads, block, values, &mut self.view);
        engine.check_memory()?;
        let mut selected = Vec::with_capacity(block.len);
        match &tested.column {
            Column::Boolean(holds) => {
                let rows = tested.states.iter().zip(holds);
                selected.extend(rows.map(|(state, holds)| *state == RowState::Valid && *holds));
            }
            column => {
                selected.resize(block.len, false);
                for (row, selected) in selected.iter_mut().enumerate() {
                    if tested.states[row] != RowState::Valid {
                        continue;
                    }
                    match column.get(row) {
                        Scalar::Boolean(holds) => *selected = holds,
                        _ => tested.errors.push(RowError::new(
                            block.first_row + row as u64,
                            Code::ConditionNotBoolean,
                            "the condition (--where) is neither true nor false; compare something, with == and not =",
                        )),
                    }
                }
            }
        }
        self.selected = Some(selected);
        let errors = std::mem::take(&mut tested.errors);
        let failed = errors.iter().map(|error| (error.row - block.first_row) as usize).collect();
        self.add_errors(errors);
        Ok(failed)
    }
}

/// Moves the columns that a plan reads into a block of their own.
fn lend(reads: &Reads, block: &mut Block, values: &mut [Values], view: &mut Block) {
    let Reads::Chosen(reads) = reads else { return };
    view.first_row = block.first_row;
    view.len = block.len;
    view.columns.clear();
    view.nulls.clear();
    std::mem::swap(&mut view.bad_rows, &mut block.bad_rows);
    for source in reads {
        let (column, nulls) = match *source {
            ValueSource::Input(column) => {
                let nulls = block.nulls.get_mut(column).and_then(Option::take);
                (std::mem::replace(&mut block.columns[column], no_column()), nulls)
            }
            ValueSource::Formula(formula) => {
                let values = &mut values[formula];
                let is_null = |state: &RowState| *state == RowState::Null;
                let nulls = values.states.iter().any(is_null).then(|| values.states.iter().map(is_null).collect());
                (std::mem::replace(&mut values.column, no_column()), nulls)
            }
        };
        view.columns.push(column);
        view.nulls.push(nulls);
    }
}

/// Moves back the columns that `lend` took.
fn give_back(reads: &Reads, block: &mut Block, values: &mut [Values], view: &mut Block) {
    let Reads::Chosen(reads) = reads else { return };
    std::mem::swap(&mut view.bad_rows, &mut block.bad_rows);
    for (source, (column, nulls)) in reads.iter().zip(view.columns.drain(..).zip(view.nulls.drain(..))) {
        match *source {
            ValueSource::Input(place) => {
                block.columns[place] = column;
                if let Some(own) = block.nulls.get_mut(place) {
                    *own = nulls;
                }
            }
            ValueSource::Formula(formula) => values[formula].column = column,
        }
    }
}
