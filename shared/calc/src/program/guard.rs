//! The guard of a `--where` condition. It drops a row in which an early conjunct is null, so that an error in a later
//! conjunct does not fail that row.
//!
//! In a formula, `null && b` evaluates `b`, because the result may be false instead of null. A condition drops the row
//! for either result. The filter and predicate pushdown skip such rows without evaluating `b`, so `b` must not fail
//! them on any other execution path either.

use super::JobProgram;
use quipu_engine::{Engine, Plan};
use quipu_formula::{Formula, FormulaLimits};
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, OnError, Scalar};

/// Compiles the guard: a formula that is false for a row if any conjunct of `condition` before the last is false or
/// null. Returns `None` if `condition` has only one conjunct.
pub(super) fn compile(
    condition: &Formula,
    variables: &[(String, ColumnType)],
    job: &JobProgram,
    tier: TierChoice,
) -> Option<Plan> {
    let conjuncts = condition.conjuncts(&job.limits, &job.definitions).filter(|all| all.len() > 1)?;
    let leading = conjuncts.split_last()?.1.iter().map(|conjunct| format!("coalesce(({}\n), false)", conjunct.text()));
    // Parse with the highest limits, so that the added `coalesce` calls do not count against the limits of the user's
    // formula.
    let guard = Formula::parse_with(&Vec::from_iter(leading).join(" && "), &FormulaLimits::CEILING, &job.definitions);
    Some(Plan::new(&guard.ok()?, variables, &job.spec.bindings, &job.limits, tier))
}

/// Returns which of the `selected` rows pass the guard. A row in which evaluating the guard raises an error also
/// passes.
pub(super) fn remaining_rows(guard: &mut Engine, block: &Block, selected: Option<&[bool]>) -> Vec<bool> {
    let mut values = Values::default();
    guard.evaluate(block, selected, OnError::Null, &mut values);
    let remains = |(row, state): (usize, &RowState)| match state {
        RowState::Valid => values.column.get(row) != Scalar::Boolean(false),
        RowState::Null => true,
        RowState::Hole => false,
    };
    values.states.iter().enumerate().map(remains).collect()
}
