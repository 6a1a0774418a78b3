//! Runs the tree evaluator once per dictionary entry, for a formula that reads only one dictionary-encoded column.

use super::{Plan, no_column};
use quipu_formula::Evaluator;
use quipu_spec::block::{Block, Column, RowState, Texts, Values};
use quipu_spec::job::OnError;
use std::sync::Arc;

/// Evaluates the formula once per dictionary entry instead of once per row. Returns `None` if the dictionary is too
/// large for that to be faster, or if a row fails. The caller must then evaluate the block row by row.
pub(super) fn evaluate(
    plan: &Plan,
    evaluator: &mut Evaluator,
    block: &Block,
    selected: Option<&[bool]>,
) -> Option<Values> {
    if !block.bad_rows.is_empty() {
        return None;
    }
    let index = plan.only_column()?;
    let Column::String(Texts::Coded { dictionary, codes }) = block.columns.get(index)? else { return None };
    let null_code = Some(dictionary.len()).filter(|entries| *entries < block.len / 2)?;
    let nulls = block.nulls.get(index).and_then(Option::as_deref);
    let is_selected = |row: usize| selected.is_none_or(|selected| selected.get(row) == Some(&true));
    let code = |row: usize| if nulls.is_some_and(|nulls| nulls[row]) { null_code as u32 } else { codes[row] };
    let codes: Vec<u32> = (0..block.len).map(code).collect();
    let mut is_used = vec![false; null_code + 1];
    (0..block.len).filter(|row| is_selected(*row)).for_each(|row| is_used[codes[row] as usize] = true);

    // Build a block with one row for each dictionary entry, and a last row for null.
    let mut entries = Block { len: is_used.len(), nulls: vec![None; index], ..Block::default() };
    entries.columns.resize_with(index, no_column);
    let own = (0..null_code as u32).chain([0]).collect();
    entries.columns.push(Column::String(Texts::Coded { dictionary: Arc::clone(dictionary), codes: own }));
    entries.nulls.push(Some((0..=null_code).map(|code| code == null_code).collect()));
    let Values { column, states, errors, .. } = evaluator.evaluate_where(&entries, Some(&is_used), OnError::Null);
    let column = match column {
        _ if !errors.is_empty() => return None,
        Column::Mixed(_) => return None,
        Column::String(mut texts) => {
            Column::String(Texts::Coded { dictionary: Arc::new(std::mem::take(texts.plain())), codes: codes.clone() })
        }
        column => column.gather(&codes),
    };
    let state = |(row, code): (usize, &u32)| if is_selected(row) { states[*code as usize] } else { RowState::Hole };
    Some(Values { first_row: block.first_row, column, states: codes.iter().enumerate().map(state).collect(), errors })
}
