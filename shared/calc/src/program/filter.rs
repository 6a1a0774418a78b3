//! Applies a job's condition before other columns are read or formulas are computed, and removes the rejected rows from
//! the block.
//!
//! The leading conjuncts that cannot fail run one at a time, cheapest first, each over the rows that the previous
//! conjuncts kept. Since they cannot fail, reordering them changes no result and no error. If the condition has further
//! conjuncts, the whole condition then runs over the remaining rows.

use super::RunControl;
use super::run::Rows;
use crate::error::StepError;
use quipu_engine::{Engine, Plan};
use quipu_formula::Formula;
use quipu_ir::RegisterType;
use quipu_kernel::columns::offsets_of;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, RowState, Values, keep_rows};
use quipu_spec::job::{ColumnType, OnError};
use std::sync::Arc;

/// The estimated cost, in nanoseconds per row, of each column that a filter step reads.
const COLUMN_NS: f64 = 1.0;
/// The maximum number of conjuncts that run separately. A longer condition is evaluated as a whole.
const CONJUNCTS_MAX: usize = 32;

/// A condition that is split into steps, each of which removes rows.
#[derive(Debug)]
pub(super) struct Filter {
    /// Conjuncts that cannot fail.
    steps: Vec<FilterStep>,
    rest: Rest,
    /// The string columns that `steps` read. The steps are guaranteed not to fail only if no string in these columns is
    /// longer than `text_bytes_max`.
    texts: Vec<usize>,
    text_bytes_max: usize,
}

/// The part of a condition that follows its leading infallible conjuncts.
#[derive(Debug)]
enum Rest {
    Nothing,
    /// The whole condition is evaluated as a final step. This is possible if it reads only columns of the block.
    Whole(FilterStep),
    /// The condition reads named formulas, so it is evaluated later, together with them.
    Later,
}

#[derive(Debug)]
struct FilterStep {
    plan: Arc<Plan>,
    columns: Vec<usize>,
    cost_ns: f64,
}

/// The inputs for building the steps of a filter.
pub(super) struct FilterParts<'a> {
    /// The name and type of each column of a block. The name of a column that the condition does not read is arbitrary,
    /// provided that the condition does not mention it.
    pub(super) columns: &'a [(String, ColumnType)],
    /// The names of the formulas that the condition reads.
    pub(super) computed: &'a [&'a String],
    pub(super) parse: &'a dyn Fn(&str) -> Option<Formula>,
    pub(super) plan: &'a dyn Fn(&Formula) -> Plan,
}

impl FilterParts<'_> {
    /// Plans one step. Returns `None` if `formula` reads another formula.
    fn step(&self, formula: &Formula) -> Option<FilterStep> {
        let mentions = |name: &String| formula.variables().contains(name) || formula.assigned().contains(name);
        if self.computed.iter().any(|name| mentions(name)) {
            return None;
        }
        let columns: Vec<usize> = (0..self.columns.len()).filter(|column| mentions(&self.columns[*column].0)).collect();
        let plan = (self.plan)(formula);
        Some(FilterStep { cost_ns: plan.cost_ns() + COLUMN_NS * columns.len() as f64, plan: Arc::new(plan), columns })
    }
}

impl Filter {
    /// Splits a condition into filter steps. `whole` is the plan of the entire condition, and `conjuncts` are the
    /// operands of its `&&`, from left to right.
    pub(super) fn new(whole: &Plan, conjuncts: &[Formula], parts: &FilterParts<'_>) -> Self {
        let text_bytes_max = if conjuncts.len() <= CONJUNCTS_MAX { whole.short_text_bytes() } else { None };
        let cannot_fail = |step: &FilterStep| {
            let typed = step.plan.typed();
            typed.is_ok_and(|typed| typed.result_type() == RegisterType::Boolean && !typed.can_fail_with_short_texts())
        };
        let splittable = if text_bytes_max.is_some() { conjuncts } else { &[] };
        let leading = splittable.iter().map_while(|conjunct| parts.step(conjunct).filter(cannot_fail));
        let (mut steps, mut count) = (Vec::<FilterStep>::new(), 0);
        for step in leading {
            count += 1;
            // Merge conjuncts that read the same columns, such as the two bounds of a range: a single step is cheaper.
            let merged =
                steps.iter().enumerate().filter(|(_, own)| own.columns == step.columns).find_map(|(index, own)| {
                    let both = format!("({}\n) && ({}\n)", own.plan.formula().text(), step.plan.formula().text());
                    Some((index, parts.step(&(parts.parse)(&both)?).filter(cannot_fail)?))
                });
            match merged {
                Some((index, merged)) => steps[index] = merged,
                None => steps.push(step),
            }
        }
        let rest = match count {
            1.. if count == conjuncts.len() => Rest::Nothing,
            _ => parts.step(whole.formula()).map_or(Rest::Later, Rest::Whole),
        };
        let is_text = |column: &usize| parts.columns[*column].1 == ColumnType::String;
        let texts = steps.iter().flat_map(|step| step.columns.iter().copied()).filter(is_text).collect();
        Self { steps, rest, texts, text_bytes_max: text_bytes_max.unwrap_or(0) }
    }

    /// Creates a filter that only removes the blocks that statistics rule out.
    pub(super) fn without_steps() -> Self {
        Self { steps: Vec::new(), rest: Rest::Later, texts: Vec::new(), text_bytes_max: 0 }
    }

    /// Returns block columns that must not be null: the filter drops a row with a null in one, and raises no error.
    pub(super) fn required_columns(&self) -> Vec<usize> {
        let steps = if matches!(self.rest, Rest::Nothing) { &self.steps[..] } else { &[] };
        let reads = steps.iter().filter_map(|step| step.plan.vectorised()).flat_map(|typed| typed.reads());
        reads.filter(|read| read.is_strict).map(|read| read.column).collect()
    }
}

/// The per-shard state of a [`Filter`].
pub(super) struct FilterRun<'a> {
    filter: &'a Filter,
    /// The steps, in execution order.
    steps: Vec<StepRun<'a>>,
    whole: Option<StepRun<'a>>,
    selection: Selection,
}

struct StepRun<'a> {
    step: &'a FilterStep,
    engine: Engine,
    /// The number of rows that the step has tested so far. `removed` counts those that it rejected.
    tested: u64,
    removed: u64,
}

impl StepRun<'_> {
    /// Returns the cost per removed row. A step that has not run yet is assumed to remove half of the rows.
    fn rank(&self) -> f64 {
        self.step.cost_ns * (self.tested + 2) as f64 / (self.removed + 1) as f64
    }
}

/// The rows of a block that have passed the filter so far.
#[derive(Default)]
struct Selection {
    /// Whether rows have been removed.
    is_partial: bool,
    /// The positions of the remaining rows in the source's block.
    offsets: Vec<u32>,
    /// Scratch buffers, reused by every step.
    tested: Values,
    flags: Vec<bool>,
    kept: Vec<u32>,
}

impl<'a> FilterRun<'a> {
    pub(super) fn new(
        filter: &'a Filter,
        memory: &Arc<RunMemory>,
        control: &Arc<RunControl>,
    ) -> Result<Self, StepError> {
        let run = |step: &'a FilterStep| -> Result<_, StepError> {
            Ok(StepRun { step, engine: Engine::new(&step.plan).for_run(memory, control)?, tested: 0, removed: 0 })
        };
        let whole = if let Rest::Whole(step) = &filter.rest { Some(run(step)?) } else { None };
        Ok(Self {
            filter,
            steps: filter.steps.iter().map(run).collect::<Result<_, _>>()?,
            whole,
            selection: Selection::default(),
        })
    }

    /// Removes from `block` the rows that the condition rejects. Returns true if the condition is known to hold for all
    /// remaining rows; otherwise the caller must still evaluate the condition. Deferred columns of `rows` are loaded
    /// only if a step reads them.
    pub(super) fn apply(&mut self, rows: &mut dyn Rows, block: &mut Block) -> Result<bool, StepError> {
        self.selection.is_partial = false;
        if rows.is_pruned() {
            self.selection.kept.clear();
            self.selection.retain_kept(rows, block);
            return Ok(true);
        }
        for column in &self.filter.texts {
            rows.load(*column, None, block)?;
        }
        let is_long = |column: &usize| matches!(&block.columns[*column], Column::String(texts) if texts.longest() > self.filter.text_bytes_max);
        // Skip filtering if a long string could make a step fail, or if the block has an unreadable row. An unreadable
        // row must fail even if the condition would reject it.
        if !block.bad_rows.is_empty() || self.filter.texts.iter().any(is_long) {
            return Ok(false);
        }
        self.steps.sort_by(|a, b| a.rank().total_cmp(&b.rank()));
        for step in &mut self.steps {
            if !self.selection.narrow(step, rows, block)? {
                return Ok(false);
            }
        }
        match &mut self.whole {
            Some(whole) => self.selection.narrow(whole, rows, block),
            None => Ok(matches!(self.filter.rest, Rest::Nothing)),
        }
    }

    /// Returns the source-block positions of the rows that the last [`Self::apply`] kept, or `None` if it kept every
    /// row.
    pub(super) fn offsets(&self) -> Option<&[u32]> {
        self.selection.offsets()
    }
}

impl Selection {
    fn offsets(&self) -> Option<&[u32]> {
        self.is_partial.then_some(&self.offsets)
    }

    /// Keeps only the rows for which the step `run` is true. Returns false, without removing any row, if the step fails
    /// in a row or its result is not a boolean.
    fn narrow(&mut self, run: &mut StepRun<'_>, rows: &mut dyn Rows, block: &mut Block) -> Result<bool, StepError> {
        if block.len == 0 {
            return Ok(true);
        }
        for column in &run.step.columns {
            rows.load(*column, self.offsets(), block)?;
        }
        run.engine.evaluate(block, None, OnError::Null, &mut self.tested);
        run.engine.check_memory()?;
        let Values { column, states, errors, .. } = &self.tested;
        self.flags.clear();
        match column {
            _ if !errors.is_empty() => return Ok(false),
            Column::Boolean(holds) => {
                // Use `&` instead of `&&` to avoid a branch, so that the loop is vectorised.
                let stays = |(holds, state): (&bool, &RowState)| (*state == RowState::Valid) & *holds;
                self.flags.extend(holds.iter().zip(states).map(stays));
            }
            _ if states.contains(&RowState::Valid) => return Ok(false),
            _ => self.flags.resize(block.len, false),
        }
        offsets_of(&self.flags, &mut self.kept);
        run.tested += block.len as u64;
        run.removed += (block.len - self.kept.len()) as u64;
        if self.kept.len() < block.len {
            self.retain_kept(rows, block);
        }
        Ok(true)
    }

    /// Removes the rows of `block` that are not in `kept`.
    fn retain_kept(&mut self, rows: &dyn Rows, block: &mut Block) {
        for column in (0..block.columns.len()).filter(|column| !rows.is_deferred(*column)) {
            block.columns[column].keep(&self.kept);
            block.nulls.get_mut(column).into_iter().flatten().for_each(|nulls| keep_rows(nulls, &self.kept));
        }
        block.len = self.kept.len();
        if std::mem::replace(&mut self.is_partial, true) {
            keep_rows(&mut self.offsets, &self.kept);
        } else {
            std::mem::swap(&mut self.offsets, &mut self.kept);
        }
    }
}
