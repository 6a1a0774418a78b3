//! Orders the formulas of a job into stages, which [`FormulaRun`](super::formula_run::FormulaRun) evaluates.
//!
//! Purely numeric formulas are joined into one typed program, which reads each column once and computes common
//! subexpressions once.

use super::filter::{Filter, FilterParts};
use super::sheet::{Sheet, SheetFormula, ValueSource, formulas_of};
use super::supplied::Supplied;
use super::{JobProgram, guard};
use crate::lookup::IndexNeeds;
use quipu_engine::{FormulaFacts, Plan};
use quipu_formula::{Formula, FormulaType, Symbols};
use quipu_ir::{Join, JoinSource, TypedFormula};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, JobKind, SymbolPolicy};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of operations in a joined program. It is chosen so that the program stays within the JIT's size
/// limit even if every operation needs an error check.
const JOINED_OPERATIONS_MAX: usize = 400;
/// The maximum number of formulas in a joined program. Each formula may occupy a register until the program ends.
const JOINED_FORMULAS_MAX: usize = 100;
/// The maximum number of loops that are checked for shadowed variables. Each check visits all formulas.
const LOOPS_NOTED_MAX: usize = 100;

/// The formulas of a job in topological order: each formula comes after the formulas that it reads.
#[derive(Debug)]
pub(super) struct FormulaSet {
    pub(super) formulas: Vec<SetFormula>,
    pub(super) stages: Vec<FormulaStage>,
    pub(super) condition: Option<Condition>,
    /// If the job has `unique`: the index of the formula that is false for duplicate rows, and the index of the stage
    /// before which those rows are removed.
    pub(super) unique: Option<(usize, usize)>,
    /// The [`guard`] formula, which finds the rows that the condition drops before its last conjunct.
    pub(super) guard: Option<Arc<Plan>>,
}

/// The inputs of a job's reductions, as formula indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Reduced {
    /// Formulas whose values are reduced.
    pub(super) columns: Vec<usize>,
    /// The sources of the group keys. Inputs are identified by their index in a block.
    pub(super) keys: Vec<ValueSource>,
    /// The index of the formula whose row states tell which rows are excluded from the reductions. Excluded rows are
    /// [`RowState::Hole`](quipu_spec::block::RowState::Hole).
    pub(super) witness: usize,
}

/// One formula of a set.
#[derive(Debug)]
pub(super) struct SetFormula {
    /// The formula's name; `None` for the only formula of a job.
    pub(super) name: Option<String>,
    pub(super) plan: Arc<Plan>,
    pub(super) variables: Vec<(String, ColumnType)>,
    pub(super) reads: PlanReads,
    pub(super) supplied: Option<Arc<Supplied>>,
}

impl SetFormula {
    pub(super) fn value_type(&self) -> FormulaType {
        self.supplied.as_ref().map_or(self.plan.output_type(), |supplied| FormulaType::One(supplied.ty))
    }
}

/// The sources of a plan's columns.
#[derive(Clone, Debug)]
pub(super) enum PlanReads {
    /// The plan reads the block's columns directly.
    Block,
    /// The plan reads these distinct sources. Inputs are identified by their index in the block.
    Chosen(Vec<ValueSource>),
}

/// Formulas that are evaluated together.
#[derive(Debug)]
pub(super) struct FormulaStage {
    pub(super) formulas: Range<usize>,
    pub(super) joined: Option<Joined>,
}

/// The formulas of a stage as one program.
#[derive(Debug)]
pub(super) struct Joined {
    pub(super) plan: Arc<Plan>,
    pub(super) reads: PlanReads,
    /// The formulas whose values are needed outside the stage, in the order of the program's results. Each entry holds
    /// the formula's index, and the input columns in which a null makes the formula's result null.
    pub(super) values: Vec<(usize, Vec<usize>)>,
    /// Whether the program can run on blocks that contain nulls. This is so if the only effect of a null input is that
    /// the results that depend on it are null.
    pub(super) takes_nulls: bool,
}

/// The condition that rows must fulfil, and the stage before which it is evaluated.
#[derive(Debug)]
pub(super) struct Condition {
    pub(super) plan: Arc<Plan>,
    pub(super) reads: PlanReads,
    variables: Vec<(String, ColumnType)>,
    pub(super) stage: usize,
}

impl Condition {
    /// Returns the names and types of the plan's columns.
    pub(super) fn columns<'a>(&'a self, job: &'a JobProgram) -> &'a [(String, ColumnType)] {
        if matches!(self.reads, PlanReads::Block) { &job.columns } else { &self.variables }
    }
}

impl FormulaSet {
    /// Creates a set from a job's only formula and its condition, which both read the block's columns directly.
    pub(super) fn from_single(plan: Plan, condition: Option<Plan>) -> Self {
        let variables = Vec::new();
        let formula =
            SetFormula { name: None, plan: Arc::new(plan), variables, reads: PlanReads::Block, supplied: None };
        Self {
            formulas: vec![formula],
            stages: vec![FormulaStage { formulas: 0..1, joined: None }],
            condition: condition.map(|plan| Condition {
                plan: Arc::new(plan),
                reads: PlanReads::Block,
                variables: Vec::new(),
                stage: 0,
            }),
            unique: None,
            guard: None,
        }
    }

    /// Creates a set from the `wanted` formulas of a sheet and their dependencies. `column` maps an input's index to
    /// its index in a block. Rows are filtered by `condition`, and then by the formula `unique`. Also returns, for each
    /// formula of the sheet, its index in the new set, or `None` if it is not evaluated.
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
        let mut set_indexes = vec![None; sheet.formulas.len()];
        groups.iter().flatten().enumerate().for_each(|(index, formula)| set_indexes[*formula] = Some(index));
        let reads = |reads: &[ValueSource]| {
            let source = |source: &ValueSource| match *source {
                ValueSource::Input(input) => ValueSource::Input(column(input)),
                ValueSource::Formula(formula) => ValueSource::Formula(set_indexes[formula].unwrap_or_default()),
            };
            reads.iter().map(source).collect::<Vec<_>>()
        };
        let formulas: Vec<SetFormula> = groups
            .iter()
            .flatten()
            .map(|index| {
                let formula = &sheet.formulas[*index];
                let (plan, variables) = (Arc::clone(&formula.plan), formula.variables.clone());
                let reads = PlanReads::Chosen(reads(&formula.reads));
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
            reads: PlanReads::Chosen(reads(&condition.reads)),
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
        // Mark the formulas whose values must be stored, because the output, another stage or the condition reads them.
        let mut kept = vec![false; formulas.len()];
        wanted.iter().chain(&unique).filter_map(|index| set_indexes[*index]).for_each(|index| kept[index] = true);
        for (index, formula) in formulas.iter().enumerate() {
            formula
                .reads
                .formulas()
                .filter(|read| stage_of[*read] != stage_of[index])
                .for_each(|read| kept[read] = true);
        }
        condition.iter().flat_map(|condition| condition.reads.formulas()).for_each(|read| kept[read] = true);
        let stage = |range: Range<usize>| {
            let joined = if range.len() > 1 { join(&formulas, range.clone(), &kept) } else { None };
            FormulaStage { formulas: range, joined }
        };
        let stages = ranges.into_iter().map(stage).collect();
        let unique = unique.and_then(|index| set_indexes[index]).map(|index| (index, unique_stage));
        (Self { formulas, stages, condition, unique, guard: None }, set_indexes)
    }

    /// Returns whether another formula or the condition reads `formula`.
    pub(super) fn is_read(&self, formula: usize) -> bool {
        let readers = self.formulas.iter().map(|own| &own.reads).chain(self.condition.iter().map(|own| &own.reads));
        readers.flat_map(PlanReads::formulas).any(|read| read == formula)
    }

    /// If the job consists of a single unnamed formula, returns that formula's plan.
    pub(super) fn only(&self) -> Option<&Plan> {
        self.formulas.first().filter(|formula| formula.name.is_none()).map(|formula| &*formula.plan)
    }

    /// Returns the formulas that the condition depends on, which are the first of the set.
    pub(super) fn before_condition(&self) -> &[SetFormula] {
        let last = self.condition.as_ref().and_then(|condition| self.stages[..condition.stage].last());
        &self.formulas[..last.map_or(0, |stage| stage.formulas.end)]
    }

    /// Compiles the [`guard`] of the condition.
    pub(super) fn guard(&self, job: &JobProgram, tier: TierChoice) -> Option<Plan> {
        let condition = self.condition.as_ref()?;
        guard::compile(condition.plan.formula(), condition.columns(job), job, tier)
    }

    /// Builds the filter that runs before the formulas. Returns `None` if there is no condition, or if the condition
    /// reads a formula that can fail. Such a formula must be evaluated for every row, so no row may be removed first.
    pub(super) fn filter(&self, job: &JobProgram, tier: TierChoice) -> Option<Filter> {
        let condition = self.condition.as_ref()?;
        let cannot_fail = |formula: &SetFormula| {
            let is_plain = |typed: &TypedFormula| !typed.can_fail() && !typed.has_texts() && typed.tests().is_empty();
            formula.plan.vectorised().is_some_and(is_plain)
                && !formula.supplied.as_deref().is_some_and(|supplied| supplied.can_fail(&formula.variables))
        };
        if !self.before_condition().iter().all(cannot_fail) {
            return None;
        }
        let (mut columns, mut computed) = (job.columns.clone(), Vec::new());
        if let PlanReads::Chosen(reads) = &condition.reads {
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

    /// For each of the job's `count` lookups, returns the columns and key aliases that the formulas need in its index.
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
    fn programs(&self) -> impl Iterator<Item = (&Plan, &PlanReads, Vec<usize>)> {
        self.stages.iter().flat_map(|stage| match &stage.joined {
            Some(joined) => {
                vec![(&*joined.plan, &joined.reads, joined.values.iter().map(|(index, _)| *index).collect())]
            }
            None => {
                let formula = |index: usize| (&*self.formulas[index].plan, &self.formulas[index].reads, vec![index]);
                stage.formulas.clone().map(formula).collect()
            }
        })
    }

    /// Describes all formulas together, listing each program with the names of its results and inputs.
    pub(super) fn facts(&self) -> FormulaFacts {
        let mut names: HashMap<ValueSource, String> = HashMap::new();
        for (index, formula) in self.formulas.iter().enumerate() {
            if let PlanReads::Chosen(reads) = &formula.reads {
                let inputs = reads.iter().zip(&formula.variables).map(|(source, (name, _))| (*source, name.clone()));
                names.extend(inputs);
            }
            names.insert(ValueSource::Formula(index), formula.name.clone().unwrap_or_default());
        }
        let name = |source: &ValueSource| names.get(source).map_or("", String::as_str);
        let mut lines = Vec::new();
        for (plan, reads, values) in self.programs() {
            let values: Vec<&str> = values.iter().map(|index| name(&ValueSource::Formula(*index))).collect();
            let reads: Vec<&str> = match reads {
                PlanReads::Block => Vec::new(),
                PlanReads::Chosen(reads) => reads.iter().map(name).collect(),
            };
            lines.push(format!("{} of ({})", values.join(", "), reads.join(", ")));
            let plan_facts = plan.facts();
            lines.extend(plan_facts.instructions.into_iter().flatten().map(|line| format!("  {line}")));
            lines.extend(plan_facts.because.map(|because| format!("  row by row: {because}")));
        }
        FormulaFacts { result_type: None, cost_ns: self.cost_ns(), instructions: Some(lines), because: None }
    }

    /// Returns a warning if a loop reads a named formula that depends on an outer variable that the loop's `variable`
    /// shadows. `owner` is the formula that contains the loop, and `read` holds the names that the loop reads.
    fn hidden_variable_note(&self, owner: Option<&str>, variable: &str, read: &[&str]) -> Option<String> {
        let mut dependent = HashSet::from([variable]);
        for SetFormula { name, plan, .. } in self.formulas.iter().take_while(|own| own.name.as_deref() != owner) {
            if plan.formula().variables().iter().any(|name| dependent.contains(name.as_str())) {
                dependent.extend(name.as_deref());
            }
        }
        let name = read.iter().find(|name| **name != variable && dependent.contains(**name))?;
        Some(format!(
            "{name:.80} reads the {variable:.80} outside the loop, not the loop's; make it a function (--define), or \
             rename the loop's variable"
        ))
    }

    /// Returns warnings about the formulas and the condition of `job`.
    pub(super) fn notes(&self, job: &JobProgram) -> Vec<String> {
        let (columns, bindings) = (&job.columns, &job.spec.bindings);
        // Pass a sample's axes and draws explicitly, because they are missing from the name table that formulas
        // consult.
        let generated = if job.source.is_some() { &job.variables[..] } else { &[] };
        // A warning is normally prefixed with its formula's name. Omit the prefix if the job has only one formula, even
        // when that formula is compiled together with a condition or a total.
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
        let mut loops_left = LOOPS_NOTED_MAX;
        for (name, plan, reads, variables) in named.chain(tested) {
            let read = plan.formula().variables();
            let bound: Vec<_> = bindings.iter().filter(|(name, _)| read.contains(name)).cloned().collect();
            let variables = if matches!(reads, PlanReads::Block) { columns } else { variables };
            let mut symbols = Symbols::new(variables, &bound, &SymbolPolicy::default());
            symbols.variables.extend(generated.iter().map(|(name, ty)| (name.clone(), Some(*ty))));
            let mut own = plan.formula().notes(&symbols);
            let loops = Vec::from_iter(plan.formula().loop_reads().into_iter().take(loops_left));
            loops_left -= loops.len();
            own.extend(loops.iter().filter_map(|(variable, read)| self.hidden_variable_note(name, variable, read)));
            notes.extend(
                own.into_iter().map(|note| name.map_or_else(|| note.clone(), |name| format!("{name}: {note}"))),
            );
        }
        notes
    }
}

impl PlanReads {
    fn formulas(&self) -> impl Iterator<Item = usize> + '_ {
        let chosen: &[ValueSource] = match self {
            Self::Block => &[],
            Self::Chosen(chosen) => chosen,
        };
        formulas_of(chosen)
    }
}

/// Divides the formulas marked in `members` into stages, in dependency order, so that as many formulas as possible
/// share a joined program.
fn group(sheet: &Sheet, members: &[bool]) -> Vec<Vec<usize>> {
    let joinable = |index: usize| {
        let formula = &sheet.formulas[index];
        // Do not join a formula that is a constant boolean. Its values take one byte per row when it is evaluated
        // alone, but eight bytes in a joined program.
        let typed = formula.plan.joinable().filter(|typed| typed.constant_boolean().is_none());
        if formula.supplied.is_some() { None } else { typed.map(|typed| typed.instructions().len()) }
    };
    let mut readers: Vec<Vec<usize>> = vec![Vec::new(); members.len()];
    let mut waiting = vec![0_usize; members.len()];
    let (mut plain, mut alone) = (BTreeSet::new(), BTreeSet::new());
    for index in (0..members.len()).filter(|index| members[*index]) {
        for needed in formulas_of(&sheet.formulas[index].reads).filter(|needed| members[*needed]) {
            readers[needed].push(index);
            waiting[index] += 1;
        }
        if waiting[index] == 0 {
            let ready = if joinable(index).is_some() { &mut plain } else { &mut alone };
            ready.insert(index);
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
        let index = match next {
            Some(index) => {
                open.push(index);
                operations += more;
                index
            }
            None => {
                let Some(index) = alone.pop_first() else { return groups };
                groups.push(vec![index]);
                index
            }
        };
        for reader in &readers[index] {
            waiting[*reader] -= 1;
            if waiting[*reader] == 0 {
                let ready = if joinable(*reader).is_some() { &mut plain } else { &mut alone };
                ready.insert(*reader);
            }
        }
    }
}

/// Combines the formulas of a stage into one program. Returns `None` if they cannot be combined.
fn join(formulas: &[SetFormula], range: Range<usize>, kept: &[bool]) -> Option<Joined> {
    let mut join = Join::default();
    let (mut reads, mut columns) = (Vec::new(), HashMap::new());
    let (mut values, mut takes_nulls) = (Vec::new(), true);
    // For each formula that has been added: its result register, and the input columns in which a null makes its result
    // null.
    let mut done: Vec<(u32, Vec<usize>)> = Vec::with_capacity(range.len());
    for index in range.clone() {
        let formula = &formulas[index];
        let typed = formula.plan.joinable()?;
        let PlanReads::Chosen(own) = &formula.reads else { return None };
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
        if kept[index] {
            values.push((index, nulls.clone()));
        }
        done.push((join.add(typed, &sources), nulls));
    }
    let registers: Vec<u32> = values.iter().map(|(index, _)| done[index - range.start].0).collect();
    let plan = Plan::joined(join.finish(registers)?, &formulas[range.start].plan)?;
    Some(Joined { plan: Arc::new(plan), reads: PlanReads::Chosen(reads), values, takes_nulls })
}
