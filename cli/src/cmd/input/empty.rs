//! Types for columns that have no value in the sampled rows.

use quipu_calc::program::JobProgram;
use quipu_dataset::words_of;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec};

/// The types that are tried, in this order.
const TYPES: [ColumnType; 6] = [
    ColumnType::Float,
    ColumnType::String,
    ColumnType::Timestamp,
    ColumnType::Date,
    ColumnType::Int,
    ColumnType::Boolean,
];
/// Combinations of types that are compiled at most: all those of four columns.
const ATTEMPTS_MAX: usize = TYPES.len().pow(4);

/// Gives the string columns `empty` types with which the job compiles, if it does not as it is.
pub(crate) fn fit_empty_columns(spec: &mut JobSpec, empty: &[usize], limits: &FormulaLimits) {
    let fits = |spec: &JobSpec| JobProgram::compile(spec, limits, TierChoice::Auto).is_ok();
    let JobKind::Map { schema, .. } = &spec.kind else { return };
    if empty.is_empty() || fits(spec) {
        return;
    }
    let words = words_of(spec);
    let is_used = |place: &usize| words.iter().any(|word| word.eq_ignore_ascii_case(&schema.columns[*place].variable));
    let used: Vec<usize> = empty.iter().copied().filter(is_used).collect();
    let mut other = spec.clone();
    for attempt in 0..TYPES.len().saturating_pow(used.len() as u32).min(ATTEMPTS_MAX) {
        if let JobKind::Map { schema, .. } = &mut other.kind {
            empty.iter().for_each(|place| schema.columns[*place].ty = TYPES[0]);
            let digits = std::iter::successors(Some(attempt), |rest| Some(rest / TYPES.len()));
            used.iter().zip(digits).for_each(|(place, digit)| schema.columns[*place].ty = TYPES[digit % TYPES.len()]);
        }
        if fits(&other) {
            *spec = other;
            return;
        }
    }
}
