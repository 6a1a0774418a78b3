//! Resolves the sort keys of a job that outputs rows. A key that is not an output column becomes a hidden formula,
//! whose values are stored with the rows until they are sorted. An input column that a formula cannot read exactly is
//! copied instead.

use super::compile::refuse;
use super::{CompileError, JobProgram};
use crate::ordering::{bare_key, is_computation, position_of, row_variable};
use arrow_schema::{DataType, TimeUnit};
use quipu_reduce::REDUCTIONS_MAX;
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::error::Code;
use quipu_spec::job::{JobKind, JobSpec, SortKey};
use std::collections::BTreeSet;

/// A sort key that is not a column of the output.
#[derive(Clone, Debug)]
pub(super) struct HiddenKey {
    /// The name of the extra column that holds the key. The code that sorts the rows finds the column by this name.
    pub(super) name: String,
    /// The key's formula, or the name of a formula.
    pub(super) text: String,
    /// The index of the key's formula among the job's formulas.
    pub(super) formula: usize,
}

/// Returns whether a formula truncates, rounds or rejects some values of a stored type.
pub(super) fn exceeds_formula_type(stored: &DataType) -> bool {
    match stored {
        DataType::Decimal256(digits, _) => *digits > DIGITS_MAX,
        _ => matches!(stored, DataType::Timestamp(TimeUnit::Nanosecond, _) | DataType::UInt64),
    }
}

/// A sort key that is copied from an input column which the output omits.
#[derive(Debug)]
pub(super) struct CopiedKey {
    /// As [`HiddenKey::name`].
    pub(super) name: String,
    /// The index of the column in the table.
    pub(super) input: usize,
    pub(super) stored: DataType,
}

impl CopiedKey {
    /// Returns `None` unless `key` is an input column that a formula cannot read exactly.
    pub(super) fn new(spec: &JobSpec, key: &HiddenKey) -> Option<Self> {
        let JobKind::Map { schema, .. } = &spec.kind else { return None };
        let input = schema.columns.iter().position(|column| column.variable == key.text)?;
        let stored = quipu_table::arrow_schema(schema).ok()??.field(input).data_type().clone();
        let is_copied = exceeds_formula_type(&stored) && !spec.set.contains_key(&key.text);
        is_copied.then(|| Self { name: key.name.clone(), input, stored })
    }
}

/// Returns the index in `names` of the column that a sort key refers to. If there is no exact match, letter case,
/// spaces and underscores are ignored.
///
/// # Errors
/// No column matches the key.
pub fn sort_column(key: &SortKey, names: &[&str]) -> Result<usize, CompileError> {
    position_of(names, &bare_key(&key.column)).ok_or_else(|| no_sort_column(key, names))
}

pub(super) fn no_sort_column(key: &SortKey, names: &[&str]) -> CompileError {
    let (wanted, known) = (bare_key(&key.column), names.join(", "));
    let hint = wanted.rsplit_once(':').map(|(_, word)| format!(" (a direction is :asc or :desc, not :{word:.20})"));
    let as_sql = wanted.rsplit_once(' ').filter(|(_, word)| ["asc", "desc"].contains(&&*word.to_ascii_lowercase()));
    let as_sql = as_sql.map(|(name, word)| format!(" (write {:.80}:{})", name.trim_end(), word.to_ascii_lowercase()));
    let hint = hint.or(as_sql).unwrap_or_default();
    refuse(Code::BadName)(&format!("there is no column {wanted:.80} to sort by{hint}; the output has {known:.400}"))
}

pub(super) fn too_many_sort_formulas() -> CompileError {
    refuse(Code::BadField)(&format!("at most {REDUCTIONS_MAX} sort keys may be missing from the output"))
}

impl JobProgram {
    /// Returns the index of the output column that a row sort key refers to. `names` holds the output's column names.
    pub(super) fn shown_key(&self, key: &SortKey, names: &[&str]) -> Option<usize> {
        let name = bare_key(&key.column);
        // Reject an output column whose name is only similar to the key, if the key exactly names a column that the
        // output omits.
        let is_same = |index: &usize| {
            let variable = |name: &str| row_variable(&self.spec, name);
            names[*index] == name || variable(&name).is_none_or(|own| Some(own) == variable(names[*index]))
        };
        position_of(names, &name).filter(is_same)
    }

    /// Returns the error for an unknown sort key of rows. It also lists the input columns that the output omits.
    fn no_row_sort_column(&self, key: &SortKey, names: &[&str]) -> CompileError {
        let (error, shown) = (no_sort_column(key, names), BTreeSet::from_iter(self.layout.inputs()));
        let inputs = self.variables[..self.own_columns()].iter().map(|(name, _)| name.as_str()).enumerate();
        let omitted = inputs.filter(|(index, name)| !shown.contains(index) && !names.contains(name));
        let omitted = Vec::from_iter(omitted.map(|(_, name)| name)).join(", ");
        if omitted.is_empty() {
            return error;
        }
        refuse(Code::BadName)(&format!("{error}, and the input also has {omitted:.400}"))
    }

    /// Returns the sort keys that are not output columns. Their [`HiddenKey::formula`] indexes are not set yet.
    pub(super) fn find_hidden_keys(&self) -> Result<Vec<HiddenKey>, CompileError> {
        let (spec, mut hidden) = (&*self.spec, Vec::<HiddenKey>::new());
        if spec.row_sort_keys().is_empty() {
            return Ok(hidden);
        }
        let names = self.output_names(&self.layout);
        let is_variable = |name: &str| {
            self.variables.iter().any(|(own, _)| own == name)
                || self.definitions.name_table().column_named(name).is_some()
                || spec.lookups.contains_key(name)
                || spec.all_draws().any(|draw| draw.name == name)
                || name
                    .split_once('[')
                    .is_some_and(|(base, _)| self.definitions.name_table().indexed_variable(base).is_some())
        };
        for key in spec.row_sort_keys().iter().filter(|key| self.shown_key(key, &names).is_none()) {
            let text = match row_variable(spec, &key.column) {
                Some(variable) => variable.to_owned(),
                None if is_computation(&key.column) || is_variable(&key.column) => self.argument(&key.column),
                None => return Err(self.no_row_sort_column(key, &names)),
            };
            let name = bare_key(&key.column);
            if hidden.iter().all(|known| known.name != name) {
                hidden.push(HiddenKey { name, text, formula: 0 });
            }
            if hidden.len() > REDUCTIONS_MAX {
                return Err(too_many_sort_formulas());
            }
        }
        Ok(hidden)
    }

    /// Returns the indexes of the input columns that shards write, as output columns or as sort keys.
    pub(super) fn written_inputs(&self) -> impl Iterator<Item = usize> {
        self.layout.inputs().chain(self.copied_keys.iter().map(|key| key.input))
    }

    /// Returns the formula index and the name of each hidden key.
    pub(super) fn hidden_columns(&self) -> Vec<(usize, String)> {
        self.hidden_keys.iter().map(|key| (key.formula, key.name.clone())).collect()
    }
}
