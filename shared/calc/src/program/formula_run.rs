//! Evaluates a [`FormulaSet`] over the blocks of a shard.
//!
//! The formulas of a stage may be joined into one program, which is faster but cannot report which row failed. A block
//! with a failing row is therefore evaluated again formula by formula, which gives the same errors as evalexpr. Both
//! paths give bit-identical results.

use super::formulas::{FormulaSet, FormulaStage, PlanReads, SetFormula};
use super::grid::ShardGrid;
use super::sheet::ValueSource;
use super::supplied::{Supplied, SupplyRun};
use super::{RunControl, guard};
use crate::error::StepError;
use quipu_engine::{Engine, no_column};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{OnError, Scalar};
use std::sync::Arc;

/// A shard stops using a stage's joined program after this many blocks have had a failing row.
const MISSES_MAX: u32 = 8;
/// The size in bytes of one row's value and row state.
const VALUE_BYTES: u64 = 9;
/// The number of formulas whose value buffers are not charged to the memory budget, because they are small compared
/// with a run's fixed memory.
const FORMULAS_FREE: usize = 64;

/// Describes which rows a block holds, and which of them to evaluate.
#[derive(Clone, Copy)]
pub(super) struct BlockRows<'a> {
    /// The positions of the rows in the source block, if a filter has removed others.
    pub(super) offsets: Option<&'a [u32]>,
    /// Whether the condition is known to hold for all rows of the block.
    pub(super) is_tested: bool,
    /// If set, rows with this row number or a higher one are not evaluated. A block that contains such rows must not
    /// have been filtered.
    pub(super) end_row: Option<u64>,
}

/// The per-shard state of a [`FormulaSet`].
pub(super) struct FormulaRun<'a> {
    set: &'a FormulaSet,
    supplies: SupplyRun,
    memory: &'a Arc<RunMemory>,
    control: &'a Arc<RunControl>,
    /// One engine per formula, created on first use. Likewise, `joined` has one engine per stage, and `condition` holds
    /// the condition's engine.
    engines: Vec<Option<Engine>>,
    joined: Vec<Option<Engine>>,
    condition: Option<Engine>,
    /// For each stage, the number of blocks in which a row failed.
    misses: Vec<u32>,
    /// The formulas whose values are only summed and counted.
    summed: Vec<usize>,
    /// The formulas whose ints are converted to the type of their other values.
    converted: Vec<usize>,
    /// A temporary block that holds the input columns of the plan that is currently being evaluated.
    view: Block,
    /// The result of the condition for each row of the current block.
    tested: Values,
    /// For each row of the block, whether it is still selected for evaluation. `None` means that all rows are selected.
    selected: Option<Vec<bool>>,
    /// Rows of the last block that failed, in row order.
    pub(super) errors: Vec<RowError>,
    /// The memory charge for the formulas' values.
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
            summed: Vec::new(),
            converted: Vec::new(),
            view: Block::default(),
            tested: Values::default(),
            selected: None,
            errors: Vec::new(),
            _charge: memory.charge(counted * BLOCK_ROWS * VALUE_BYTES)?,
        })
    }

    /// Creates the engines of all stages, and connects them to `grid` so that they can hoist subexpressions.
    pub(super) fn use_grid(&mut self, grid: &ShardGrid<'_>) -> Result<(), StepError> {
        let connected = |plan, reads| -> Result<_, StepError> {
            let mut engine = Engine::new(plan).for_run(self.memory, self.control)?;
            grid.connect(&mut engine, reads);
            Ok(Some(engine))
        };
        for (stage, engine) in self.set.stages.iter().zip(&mut self.joined) {
            if let Some(joined) = &stage.joined {
                *engine = connected(&joined.plan, &joined.reads)?;
                continue;
            }
            for index in stage.formulas.clone() {
                self.engines[index] = connected(&self.set.formulas[index].plan, &self.set.formulas[index].reads)?;
            }
        }
        Ok(())
    }

    /// Declares that the reductions only sum and count the values of `formulas`, and that a failed row ends the job.
    pub(super) fn only_for_sums(&mut self, formulas: &[usize]) {
        self.summed = formulas.iter().copied().filter(|formula| !self.set.is_read(*formula)).collect();
    }

    /// Declares that the reductions convert the values of each of `formulas` to floats, or to decimals.
    pub(super) fn convert_mixed_results(&mut self, formulas: impl Iterator<Item = usize>) {
        self.converted = formulas.filter(|formula| !self.set.is_read(*formula)).collect();
    }

    /// Returns the engine of `formula`, if that engine has no other result and nothing else in the set needs
    /// evaluating.
    pub(super) fn only_engine(&mut self, formula: usize) -> Option<&mut Engine> {
        let set = self.set;
        let at = set.stages.iter().position(|stage| stage.formulas.contains(&formula))?;
        let (own, engine) = match &set.stages[at].joined {
            Some(joined) if matches!(joined.values[..], [(only, _)] if only == formula) => {
                (set.stages[at].formulas.clone(), &mut self.joined[at])
            }
            Some(_) => return None,
            None => (formula..formula + 1, &mut self.engines[formula]),
        };
        let is_covered = |(index, other): (usize, &SetFormula)| {
            let is_constant = other.plan.typed().is_ok_and(|typed| typed.constant_boolean().is_some());
            other.supplied.is_none() && (own.contains(&index) || is_constant)
        };
        let is_alone =
            set.condition.is_none() && set.unique.is_none() && set.formulas.iter().enumerate().all(is_covered);
        if is_alone { engine.as_mut() } else { None }
    }

    /// Returns the tier that has evaluated most rows.
    pub(super) fn main_tier(&self) -> EvalTier {
        Engine::main_tier_of(self.engines.iter().chain(&self.joined).flatten())
    }

    /// Evaluates all formulas over `block`, and stores each formula's result in `values`. The result of a formula that
    /// is read only within its own stage may not be stored. `block` is unchanged afterwards.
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
            if let Some((index, _)) = set.unique.filter(|(_, own)| *own == stage) {
                self.remove_duplicates(&values[index], on_error);
            }
            let Some(formulas) = set.stages.get(stage) else { break };
            if !self.evaluate_joined(stage, formulas, block, values)? {
                for index in formulas.formulas.clone() {
                    self.evaluate_one(index, block, offsets, on_error, values)?;
                }
            }
        }
        // Mark deselected rows as holes in every result, because formulas that ran before a row was deselected still
        // have a value for that row.
        if let Some(selected) = self.selected.as_ref()
            && (set.formulas.len() > 1 || tested_at > Some(0))
        {
            values.iter_mut().for_each(|values| mark_holes(&mut values.states, selected));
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

    /// Deselects the duplicate rows, for which `is_first` is false. With [`OnError::Fail`], a null also means a
    /// duplicate, which [never reached the scan](super::duplicates). Otherwise it means a failed row, which stays.
    fn remove_duplicates(&mut self, is_first: &Values, on_error: OnError) {
        let selected = self.selected.get_or_insert_with(|| vec![true; is_first.states.len()]);
        let keeps_nulls = on_error != OnError::Fail;
        if let Column::Boolean(flags) = &is_first.column {
            for ((selected, state), flag) in selected.iter_mut().zip(&is_first.states).zip(flags) {
                *selected &= std::hint::select_unpredictable(*state == RowState::Valid, *flag, keeps_nulls);
            }
            return;
        }
        for (row, (selected, state)) in selected.iter_mut().zip(&is_first.states).enumerate() {
            *selected &= match state {
                RowState::Valid => is_first.column.get(row) != Scalar::Boolean(false),
                _ => keeps_nulls,
            };
        }
    }

    /// Returns the rows of the last block that the condition and `unique` have kept. `None` stands for all rows.
    pub(super) fn selected_rows(&self) -> Option<Vec<u32>> {
        let (mut rows, selected) = (Vec::new(), self.selected.as_ref()?);
        (self.set.unique.is_some() || self.set.condition.is_some()).then(|| {
            quipu_kernel::columns::offsets_of(selected, &mut rows);
            rows
        })
    }

    /// Returns whether evaluating `block`, which had `len` rows before any filter, would only drop duplicates.
    pub(super) fn has_only_duplicates(&self, block: &Block, len: u64, is_tested: bool) -> bool {
        let is_first = self.set.unique.and_then(|(index, _)| self.set.formulas[index].supplied.as_ref());
        block.bad_rows.is_empty()
            && (is_tested || self.set.condition.is_none())
            && is_first.is_some_and(|flag| self.supplies.is_never_true(flag, block.first_row..block.first_row + len))
    }

    /// Evaluates the formulas of a stage together. Returns false if they have to be evaluated one by one.
    fn evaluate_joined(
        &mut self,
        stage: usize,
        formulas: &FormulaStage,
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
        take_inputs(&joined.reads, block, values, &mut self.view);
        let has_nulls = self.view.nulls.iter().any(Option::is_some);
        // Collect the output buffers in formula order, which is also the order of the program's results.
        let range = formulas.formulas.clone();
        let mut wanted = joined.values.iter().map(|(index, _)| *index).peekable();
        let kept = range.clone().zip(&mut values[range]).filter(|(index, _)| wanted.next_if_eq(index).is_some());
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
                    for (state, null) in values.states.iter_mut().zip(nulls) {
                        *state = std::hint::select_unpredictable(*null, RowState::Null, *state);
                    }
                }
                if let Some(selected) = &self.selected {
                    mark_holes(&mut values.states, selected);
                }
            }
        } else if joined.takes_nulls || !has_nulls {
            self.misses[stage] += 1;
        }
        restore_inputs(&joined.reads, block, values, &mut self.view);
        Ok(is_done)
    }

    fn evaluate_one(
        &mut self,
        index: usize,
        block: &mut Block,
        offsets: Option<&[u32]>,
        on_error: OnError,
        values: &mut [Values],
    ) -> Result<(), StepError> {
        let formula = &self.set.formulas[index];
        let engine = match &mut self.engines[index] {
            Some(engine) => engine,
            none => none.insert(Engine::new(&formula.plan).for_run(self.memory, self.control)?),
        };
        if self.summed.contains(&index) {
            engine.only_for_sums();
        } else if self.converted.contains(&index) {
            engine.convert_mixed_results();
        }
        let mut own = std::mem::take(&mut values[index]);
        let selected = self.selected.as_deref();
        match &formula.reads {
            PlanReads::Block => engine.evaluate(block, selected, on_error, &mut own),
            reads => {
                take_inputs(reads, block, values, &mut self.view);
                engine.evaluate(&self.view, selected, on_error, &mut own);
                if let Some(supplied) = &formula.supplied {
                    self.supplies.fill(supplied, &self.view, offsets, on_error, &mut own)?;
                }
                restore_inputs(reads, block, values, &mut self.view);
            }
        }
        engine.check_memory()?;
        let mut errors = std::mem::take(&mut own.errors);
        values[index] = own;
        if errors.is_empty() {
            return Ok(());
        }
        if let Some(name) = &formula.name {
            if !formula.supplied.as_deref().is_some_and(Supplied::names_errors) {
                label_errors(&mut errors, name, block);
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

    /// Adds the errors of rows that failed before the formulas were evaluated. They take precedence over formula errors
    /// in the same rows.
    pub(super) fn add_earlier_errors(&mut self, errors: Vec<RowError>) {
        if !errors.is_empty() {
            let later = std::mem::replace(&mut self.errors, errors);
            self.add_errors(later);
        }
    }

    /// Merges `errors` into `self.errors`. If a row has several errors, only the first is kept.
    fn add_errors(&mut self, mut errors: Vec<RowError>) {
        if self.errors.is_empty() {
            self.errors = errors;
            return;
        }
        self.errors.append(&mut errors);
        self.errors.sort_by_key(|error| error.row);
        self.errors.dedup_by_key(|error| error.row);
    }

    /// Selects the rows for which the condition is true. Returns the block offsets of the rows in which evaluating the
    /// condition raised an error.
    fn select(&mut self, block: &mut Block, on_error: OnError, values: &mut [Values]) -> Result<Vec<usize>, StepError> {
        let Some(condition) = &self.set.condition else { return Ok(Vec::new()) };
        let engine = match &mut self.condition {
            Some(engine) => engine,
            none => none.insert(Engine::new(&condition.plan).for_run(self.memory, self.control)?),
        };
        let before = self.selected.take();
        let tested = &mut self.tested;
        take_inputs(&condition.reads, block, values, &mut self.view);
        let read = if matches!(condition.reads, PlanReads::Block) { &*block } else { &self.view };
        engine.evaluate(read, before.as_deref(), on_error, tested);
        if let Some(plan) = self.set.guard.as_ref()
            && !tested.errors.is_empty()
        {
            let mut guard = Engine::new(plan).for_run(self.memory, self.control)?;
            let remaining = guard::remaining_rows(&mut guard, read, before.as_deref());
            guard.check_memory()?;
            if tested.errors.iter().any(|error| !remaining[(error.row - read.first_row) as usize]) {
                // Evaluate again with a new engine. An engine attaches messages only to its first few errors, and
                // errors in the dropped rows may have used up that quota.
                *engine = Engine::new(&condition.plan).for_run(self.memory, self.control)?;
                engine.evaluate(read, Some(&remaining), on_error, tested);
            }
        }
        restore_inputs(&condition.reads, block, values, &mut self.view);
        engine.check_memory()?;
        label_errors(&mut tested.errors, "--where", block);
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

/// Prefixes the messages of `errors` with `label`, except for rows of `block` that could not be read.
fn label_errors(errors: &mut [RowError], label: &str, block: &Block) {
    for error in errors.iter_mut().filter(|error| !error.message.is_empty()) {
        if block.bad_rows.binary_search_by_key(&error.row, |bad| bad.row).is_err() {
            error.message = format!("{label}: {}", error.message);
        }
    }
}

/// Marks the rows that are not `selected` as holes. The loop has no branch, so that it is vectorised.
fn mark_holes(states: &mut [RowState], selected: &[bool]) {
    for (state, selected) in states.iter_mut().zip(selected) {
        *state = std::hint::select_unpredictable(*selected, *state, RowState::Hole);
    }
}

/// Moves the columns that a plan reads out of `block` and `values`, and into the temporary block `view`.
fn take_inputs(reads: &PlanReads, block: &mut Block, values: &mut [Values], view: &mut Block) {
    let PlanReads::Chosen(reads) = reads else { return };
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
                // Unlike `any`, this fold is vectorised.
                let has_nulls = values.states.iter().fold(false, |any, state| any | is_null(state));
                let nulls = has_nulls.then(|| values.states.iter().map(is_null).collect());
                (std::mem::replace(&mut values.column, no_column()), nulls)
            }
        };
        view.columns.push(column);
        view.nulls.push(nulls);
    }
}

/// Moves back the columns that `take_inputs` took.
fn restore_inputs(reads: &PlanReads, block: &mut Block, values: &mut [Values], view: &mut Block) {
    let PlanReads::Chosen(reads) = reads else { return };
    std::mem::swap(&mut view.bad_rows, &mut block.bad_rows);
    for (source, (column, nulls)) in reads.iter().zip(view.columns.drain(..).zip(view.nulls.drain(..))) {
        match *source {
            ValueSource::Input(index) => {
                block.columns[index] = column;
                if let Some(own) = block.nulls.get_mut(index) {
                    *own = nulls;
                }
            }
            ValueSource::Formula(formula) => values[formula].column = column,
        }
    }
}
