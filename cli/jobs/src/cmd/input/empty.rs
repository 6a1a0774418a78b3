//! Types for columns that have no value in the sampled rows.

use super::InputTable;
use quipu_calc::program::JobProgram;
use quipu_dataset::words_of;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, TableColumn};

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

/// A column's lookup (`None` for the job's own table), and its index in the schema.
type EmptyColumn = (Option<String>, usize);

/// If the job does not compile, gives its empty string columns types with which it does. `empty` are those of its own
/// table, and `lookups` are the tables of its lookups, in the order of their names.
pub(crate) fn fit_empty_columns(spec: &mut JobSpec, empty: &[usize], lookups: &[InputTable], limits: &FormulaLimits) {
    let fits = |spec: &JobSpec| JobProgram::compile(&spec.of_shards(), limits, TierChoice::Auto).is_ok();
    let mut columns: Vec<EmptyColumn> = empty.iter().map(|place| (None, *place)).collect();
    for (name, table) in spec.lookups.keys().zip(lookups) {
        let is_text = |place: &&usize| table.schema.columns[**place].ty == ColumnType::String;
        columns.extend(table.empty.iter().filter(is_text).map(|place| (Some(name.clone()), *place)));
    }
    if columns.is_empty() || fits(spec) {
        return;
    }
    let (words, mut other) = (words_of(spec), spec.clone());
    let is_word = |name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name));
    let has_null_value = |name: &str| spec.bindings.iter().any(|(own, _)| own == name);
    let mut used = columns.clone();
    used.retain(|column| match (&column.0, column_mut(&mut other, column)) {
        (None, Some(own)) => is_word(&own.variable) || has_null_value(&own.variable),
        (Some(name), Some(own)) => {
            let join = &spec.lookups[name].join;
            let mut keys = join.compared().map(|key| &key.column).chain(&join.to);
            is_word(name)
                || is_word(&format!("{name}.{}", own.variable))
                || keys.any(|key| key.eq_ignore_ascii_case(&own.name) || *key == own.variable)
        }
        (_, None) => false,
    });
    for attempt in 0..TYPES.len().saturating_pow(used.len() as u32).min(ATTEMPTS_MAX) {
        let digits = std::iter::successors(Some(attempt), |rest| Some(rest / TYPES.len()));
        let unused = columns.iter().filter(|(lookup, _)| lookup.is_none()).map(|column| (column, 0));
        for (column, digit) in unused.chain(used.iter().zip(digits)) {
            if let Some(column) = column_mut(&mut other, column) {
                column.ty = TYPES[digit % TYPES.len()];
            }
        }
        if fits(&other) {
            *spec = other;
            return;
        }
    }
}

fn column_mut<'s>(spec: &'s mut JobSpec, (lookup, place): &EmptyColumn) -> Option<&'s mut TableColumn> {
    let schema = match (lookup, &mut spec.kind) {
        (Some(name), _) => &mut spec.lookups.get_mut(name)?.table.schema,
        (None, JobKind::Map { schema, .. }) => schema,
        (None, _) => return None,
    };
    schema.columns.get_mut(*place)
}
