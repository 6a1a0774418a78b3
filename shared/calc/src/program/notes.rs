//! Collects the warnings about a compiled job.

use super::JobProgram;
use quipu_formula::Formula;
use quipu_spec::job::ColumnType;
use std::collections::BTreeSet;

/// The maximum number of warnings per job. Users would not read a longer list.
const NOTES_MAX: usize = 10;

impl JobProgram {
    /// Returns warnings about behaviour that may be unintended. Only the first 1,000 formulas of an `eval` are
    /// examined.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.formula_notes();
        if self.formulas.is_some() {
            notes.extend(self.scope_notes());
            notes.extend(self.group_notes());
            notes.extend(self.stringified_notes());
        }
        notes
    }

    /// Returns warnings about independent formulas, such as those of an `eval`. Warnings that differ only in a number,
    /// such as a position, are reported once.
    pub fn notes_of_batch(&self, formulas: &[String]) -> Vec<String> {
        let (symbols, mut seen) = (self.symbols(), BTreeSet::new());
        let parse = |text: &String| Formula::parse_with(text, &self.limits, &self.definitions).ok();
        let notes = formulas.iter().filter_map(parse).flat_map(|formula| formula.notes(&symbols));
        notes.filter(|note| seen.insert(note.replace(char::is_numeric, ""))).take(NOTES_MAX).collect()
    }

    /// Returns warnings about the columns that Parquet or Arrow output has to write as text.
    fn stringified_notes(&self) -> Vec<String> {
        if !self.spec.cell_format().is_columnar() {
            return Vec::new();
        }
        let note = |name: String| match self.definitions.name_table().column_named(&name) {
            Some(column) if column.ty == ColumnType::Decimal(None) && !self.spec.set.contains_key(&column.variable) => {
                format!(
                    "{name:.80} is output as text, because its decimal places may vary; declare them, as in --types '{name:.80}=decimal(2)'"
                )
            }
            _ => stringified_note(&name),
        };
        let is_written = |name: &String| self.hidden_keys.iter().all(|key| key.name != *name);
        let mut names = self.stringified_columns();
        names.retain(is_written);
        if !self.spec.by.is_empty() {
            names.extend(self.shape.stringified_columns().map(String::from));
        }
        names.into_iter().take(NOTES_MAX).map(note).collect()
    }

    /// Returns warnings about the job's formulas.
    fn formula_notes(&self) -> Vec<String> {
        let Some(formulas) = &self.formulas else { return self.notes_of_batch(&self.batch.1) };
        let unused = self.unused.iter().map(|name| format!("no formula reads {name}, so it is not computed"));
        let is_hidden = |name: &&String| {
            let is_column = self.variables.iter().any(|(variable, _)| variable == *name);
            is_column && !self.spec.formulas().any(|text| text.contains(&format!("{name}.")))
        };
        let hidden = self.spec.lookups.keys().filter(is_hidden).map(|name| {
            format!("{name} is a column of the table and hides the lookup; write {name}.COLUMN, or rename the lookup")
        });
        let own = formulas.notes(self);
        let arguments = self.windows.iter().flat_map(|pass| pass.arguments.formula_notes());
        hidden
            .chain(self.draw_notes.iter().cloned())
            .chain(own)
            .chain(arguments)
            .chain(self.shape.warnings.iter().cloned())
            .chain(unused)
            .take(NOTES_MAX)
            .collect()
    }
}

/// Returns the warning for a computed column that a typed output format has to write as text.
pub fn stringified_note(name: &str) -> String {
    format!(
        "{name:.80} is output as text, because it has no fixed type or decimal places; write round(dec(..), 2), \
         float(..) or str(..) around it"
    )
}
