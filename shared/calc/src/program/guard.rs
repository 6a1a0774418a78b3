//! Lets a null conjunct of `--where` drop its row before a later conjunct can fail in it.
//!
//! In a formula, `null && b` evaluates `b`, because the result may be false. A condition drops the row in both cases.
//! The filter and predicate pushdown skip such rows, so they must not fail on any other path either.

use super::JobProgram;
use quipu_engine::{Engine, Plan};
use quipu_formula::{Formula, FormulaLimits};
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, OnError, Scalar};

/// Returns a formula that is false where a row is dropped before the last conjunct of `condition`, if it has several.
pub(super) fn compile(
    condition: &Formula,
    variables: &[(String, ColumnType)],
    job: &JobProgram,
    tier: TierChoice,
) -> Option<Plan> {
    let conjuncts = condition.conjuncts(&job.limits, &job.definitions).filter(|all| all.len() > 1)?;
    let leading = conjuncts.split_last()?.1.iter().map(|conjunct| format!("coalesce(({}\n), false)", conjunct.text()));
    // The added calls must not count against the limits of the user's formula.
    let guard = Formula::parse_with(&Vec::from_iter(leading).join(" && "), &FormulaLimits::CEILING, &job.definitions);
    Some(Plan::new(&guard.ok()?, variables, &job.spec.bindings, &job.limits, tier))
}

/// Returns which of the `selected` rows pass the guard. A row in which the guard fails also passes.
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
