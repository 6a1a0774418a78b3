//! Describes a job whose formulas can run directly on the columns of a table in memory, without blocks.

use super::JobProgram;
use super::filter::Filter;
use super::formulas::{PlanReads, SetFormula};
use super::sheet::ValueSource;
use crate::row_number::{ROW_NUMBER, has_window_values};
use quipu_engine::Plan;
use quipu_ir::TextTest;
use quipu_spec::job::ColumnType;
use quipu_table::STRING_CELL_BYTES_MAX;
use std::sync::Arc;

/// The maximum number of formulas in a slice plan. With more, an ordinary shard's joined program is faster.
const FORMULAS_MAX: usize = 16;
/// The maximum cost of the formulas, in nanoseconds per row, if the job has a condition. Above it, an ordinary shard is
/// faster, because it does not evaluate the rows that the condition drops.
const FILTERED_NS_MAX: f64 = 4.0;

/// The steps that compute a job's output, provided that no row fails.
#[derive(Debug)]
pub struct SlicePlan {
    /// The steps in dependency order: each step reads only earlier steps.
    pub steps: Vec<SliceStep>,
    /// The step of the job's condition.
    pub condition: Option<usize>,
    /// The steps that must not be null. A row in which one is null is filtered out, even if the condition is not null.
    pub required: Vec<usize>,
    /// The step of each output column: a formula or the row number. No step is listed twice.
    pub outputs: Vec<usize>,
}

/// The source of one value per row.
#[derive(Debug)]
pub enum SliceStep {
    /// A column of the table.
    Column {
        /// The column's index in the table.
        index: usize,
        /// The type that formulas read.
        ty: ColumnType,
        /// Whether the job replaces the column's nulls.
        is_filled: bool,
    },
    /// A window function: the name of its scan, its index among the scan's calls, and its type.
    Window(String, usize, ColumnType),
    /// The row's number, from 1.
    RowNumber,
    /// A formula: its plan, which has a [`Plan::slice_type`], and the step that supplies each of the plan's columns.
    Formula(Arc<Plan>, Vec<usize>),
    /// A string predicate: the step of the tested column, the test, and the length in bytes above which it may fail.
    Test(usize, TextTest, usize),
    /// The matching row of a lookup of window values. It is not computed, because `Window` steps read those values
    /// directly.
    Unused,
}

impl JobProgram {
    /// Returns the job's steps, or `None` if it needs ordinary shards.
    #[doc(hidden)]
    pub fn slice_plan(&self) -> Option<&SlicePlan> {
        self.slices.get_or_init(|| self.plan_slices()).as_ref()
    }

    fn plan_slices(&self) -> Option<SlicePlan> {
        let (set, types) = (self.formulas.as_ref()?, self.output_types()?);
        let written = set.formulas.iter().filter(|formula| formula.supplied.is_none());
        if set.formulas.len() > FORMULAS_MAX
            || set.unique.is_some()
            || self.spec.end_row.is_some()
            || self.spec.lookups.values().any(|lookup| !has_window_values(&lookup.join))
            || self.layout.names().len() != types.fields().len()
            || (set.condition.is_some() && written.map(|own| own.plan.cost_ns()).sum::<f64>() > FILTERED_NS_MAX)
        {
            return None;
        }
        let inputs = self.columns.len();
        let step_of = |source: &ValueSource| match *source {
            ValueSource::Input(index) => Some(index),
            // Require a single type, because a slice does not record which values are ints and which are floats.
            ValueSource::Formula(index) => set.formulas[index].value_type().one().and(Some(inputs + index)),
        };
        let steps_of = |reads: &PlanReads| {
            let PlanReads::Chosen(reads) = reads else { return None };
            reads.iter().map(step_of).collect::<Option<Vec<_>>>()
        };
        let evaluated =
            |plan: &Arc<Plan>, reads| plan.slice_type().map(|_| SliceStep::Formula(Arc::clone(plan), reads));
        let column = |(index, (name, ty)): (&usize, &(String, ColumnType))| {
            let is_filled = self.spec.bindings.iter().any(|(bound, _)| bound == name);
            Some(SliceStep::Column { index: *index, ty: *ty, is_filled })
        };
        let formula = |formula: &SetFormula| match &formula.supplied {
            None => evaluated(&formula.plan, steps_of(&formula.reads)?),
            Some(_) if formula.name.as_deref() == Some(ROW_NUMBER) => Some(SliceStep::RowNumber),
            Some(supplied) if supplied.aliased(&formula.variables).is_some() => Some(SliceStep::Unused),
            Some(supplied) => {
                let (lookup, call) = supplied.cell()?;
                Some(SliceStep::Window(self.spec.lookups.keys().nth(lookup)?.clone(), call, supplied.ty))
            }
        };
        let steps = self.wanted_columns.iter().zip(&self.columns).map(column).chain(set.formulas.iter().map(formula));
        let required = self.filter.iter().flat_map(Filter::required_columns).collect();
        let mut plan =
            SlicePlan { steps: steps.collect::<Option<_>>()?, condition: None, required, outputs: Vec::new() };
        if let Some(condition) = &set.condition {
            let (mut own, mut reads) = (Arc::clone(&condition.plan), steps_of(&condition.reads)?);
            if let Some(typed) = condition.plan.vectorised().filter(|typed| !typed.tests().is_empty()) {
                let bytes_max = own.short_text_bytes()?.min(STRING_CELL_BYTES_MAX);
                let (typed, tests) = typed.with_tests_as_columns(reads.len());
                if typed.has_decimals() || own.value_type().one() != Some(ColumnType::Boolean) {
                    return None;
                }
                for (column, test) in tests {
                    reads.push(plan.steps.len());
                    plan.steps.push(SliceStep::Test(reads[column], test, bytes_max));
                }
                own = Arc::new(Plan::joined(typed, &own)?);
            }
            plan.condition = Some(plan.steps.len());
            plan.steps.push(evaluated(&own, reads)?);
        }
        for step in self.layout.formulas().map(|index| inputs + index) {
            if plan.outputs.contains(&step)
                || !matches!(plan.steps[step], SliceStep::Formula(..) | SliceStep::RowNumber)
            {
                return None;
            }
            plan.outputs.push(step);
        }
        Some(plan)
    }
}
