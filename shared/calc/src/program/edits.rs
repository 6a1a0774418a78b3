//! Applies `drop` and `rename` to the columns of a job's output. This is the last change to the columns, both for rows
//! and for groups.

use super::compile::refuse;
use super::{CompileError, JobProgram};
use crate::ordering::position_of;
use quipu_spec::error::Code;
use quipu_spec::job::{JobKind, RowFormat, TableFormat};
use quipu_table::render::{OutputCell, OutputLayout, own_names};
use quipu_table::{TableError, check_name};
use std::collections::{BTreeMap, BTreeSet};

/// The effect of `drop` and `rename`: which columns are kept and which get new names, by column index.
pub(super) struct ColumnEdits {
    pub(super) kept: Vec<usize>,
    pub(super) new_names: BTreeMap<usize, String>,
}

/// Checks a name that is given to a formula, a group key or a renamed column.
pub(super) fn check_column_name(name: &str) -> Result<(), CompileError> {
    check_name(name).map_err(|error| match error {
        TableError::OutputName { reason, .. } => {
            refuse(Code::BadName)(&format!("{name:?} can't name a column: {reason}"))
        }
        other => refuse(Code::BadName)(&other),
    })
}

impl JobProgram {
    /// Resolves `drop` and `rename` against the output columns in `names`.
    pub(super) fn column_edits(&self, names: &[&str]) -> Result<ColumnEdits, CompileError> {
        let bad_name = refuse(Code::BadName);
        let find = |name: &str, verb: &str| {
            let column = self.definitions.name_table().column_named(name);
            let by_header = || position_of(names, &column?.header);
            position_of(names, name).or_else(by_header).ok_or_else(|| {
                let known = names.join(", ");
                bad_name(&format!("there is no column {name:.80} to {verb}; the output has {known:.400}"))
            })
        };
        let dropped = self.spec.drop.iter().map(|name| find(name, "drop")).collect::<Result<BTreeSet<_>, _>>()?;
        let kept = Vec::from_iter((0..names.len()).filter(|index| !dropped.contains(index)));
        if kept.is_empty() && !dropped.is_empty() {
            return Err(bad_name(&"every column of the output is dropped; keep at least one"));
        }
        let mut new_names = BTreeMap::new();
        for (old, new) in &self.spec.rename {
            let index = find(old, "rename")?;
            check_column_name(new)?;
            if dropped.contains(&index) {
                return Err(bad_name(&format!("{old:.80} is both dropped and renamed")));
            }
            if new_names.insert(index, new.clone()).is_some() {
                return Err(bad_name(&format!("{old:.80} is renamed twice")));
            }
        }
        let unchanged = kept.iter().filter(|index| !new_names.contains_key(index));
        let mut taken = BTreeSet::from_iter(unchanged.map(|index| names[*index]));
        if let Some(name) = new_names.values().find(|name| !taken.insert(name.as_str())) {
            let message = format!("two columns of the output would be called {name:.80}; drop or rename the other one");
            return Err(refuse(Code::RepeatedVariable)(&message));
        }
        Ok(ColumnEdits { kept, new_names })
    }

    /// Returns the column names of a job that outputs rows. The names are unique.
    pub(super) fn output_names<'a>(&'a self, layout: &'a OutputLayout) -> Vec<&'a str> {
        let inputs = match &self.spec.kind {
            JobKind::Map { schema, .. } => own_names(schema),
            _ => self.variables.iter().map(|(name, _)| name.as_str()).collect(),
        };
        layout.headers(|input| inputs[input])
    }

    /// Returns the inputs that may be nested values, such as `geo.lat` beside `geo`. JSON output has these inside their
    /// parent object, unless the job selects them.
    fn inner_values(&self) -> BTreeSet<usize> {
        let JobKind::Map { schema, .. } = &self.spec.kind else { return BTreeSet::new() };
        if (schema.format, self.spec.cell_format()) != (TableFormat::Ndjson, RowFormat::Ndjson)
            || !self.spec.select.is_empty()
        {
            return BTreeSet::new();
        }
        let names = Vec::from_iter(schema.columns.iter().map(|column| column.name.as_str()));
        let all = BTreeSet::from_iter(names.iter().copied());
        let is_inner = |name: &str| name.match_indices('.').any(|(dot, _)| all.contains(&name[..dot]));
        (0..names.len()).filter(|index| is_inner(names[*index])).collect()
    }

    /// Applies `drop` and `rename` to the layout of a row output. If no computed column remains, the formula `witness`
    /// is evaluated instead, to determine which rows are output.
    pub(super) fn edited(&self, layout: OutputLayout, witness: usize) -> Result<OutputLayout, CompileError> {
        let layout = layout.with_inner_values(self.inner_values());
        if self.spec.reduces() || (self.spec.drop.is_empty() && self.spec.rename.is_empty() && !self.has_counters()) {
            return Ok(layout);
        }
        let names = self.output_names(&layout);
        let ColumnEdits { mut kept, mut new_names } = self.column_edits(&names)?;
        kept.retain(|index| !self.definitions.name_table().is_indexed(names[*index]));
        let layout = layout.with_names(&new_names);
        new_names.retain(|index, _| matches!(layout.cells()[*index], OutputCell::Input(_)));
        if kept.len() == layout.cells().len() && new_names.is_empty() {
            return Ok(layout);
        }
        let edited = layout.projected(&kept);
        let computed = Vec::from_iter(edited.formulas().zip(edited.names().iter().cloned()));
        Ok(match computed.first() {
            // The plain format shows only computed columns. Keep it that way after `drop` and `rename`.
            Some(_) if layout.keeps_inputs() && self.spec.cell_format() == RowFormat::Plain => {
                OutputLayout::all(self.own_columns(), computed).with_names(&new_names)
            }
            first => edited.with_witness(first.map_or(witness, |(formula, _)| *formula)),
        })
    }
}
