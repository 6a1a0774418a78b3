//! Compares the sample of a text file with the types and spellings that the manifest of its dataset records.

use super::{Inferred, needed_order};
use crate::cell::MomentKind;
use quipu_spec::job::{ColumnType, Spelling, TableColumn};

/// Replaces the inferred type of a text file's column with `ty`, the type that the file's writer declared.
pub fn declare_type(part: &mut Inferred, index: usize, ty: ColumnType) {
    let column = &mut part.schema.columns[index];
    let detected = column.spelling;
    *column = TableColumn::new(&*column.name, &*column.variable, ty);
    column.spelling = part.sample.rules.declared_spelling(column, detected);
    if let Some(moments) = part.moments.get_mut(index) {
        *moments = None;
    }
    let about = format!("column {:?} ", column.variable);
    part.notes.retain(|note| !note.starts_with(&about));
    part.warnings.retain(|warning| warning.column.as_ref() != Some(&column.name));
    part.sample.order_doubts.retain(|doubt| doubt.column.as_ref() != Some(&column.name));
    part.sample.declared.push(index);
}

impl Inferred {
    /// Gives the column at `index` the type `ty` with which it was written, where inference cannot recover that type.
    /// `has_dates` is whether other files were written with dates in the column.
    pub fn restore_type(&mut self, index: usize, ty: ColumnType, has_dates: bool) {
        let (column, seen) = (&mut self.schema.columns[index], &mut self.sample.evidence[index]);
        // These are cells such as `07`, which are numbers only if their column is declared so.
        let codes = seen.numerals.count.saturating_sub(seen.plain.numbers());
        match (ty, column.ty) {
            // The writer could not tell the day from the month, but the other files may.
            (ColumnType::String, _) if has_dates && seen.needs_order => {}
            (ColumnType::String | ColumnType::Decimal(_) | ColumnType::Boolean, _) => declare_type(self, index, ty),
            // The file has times with and without an offset.
            (ColumnType::Timestamp, ColumnType::String) if seen.iso_moments == seen.filled() => {
                declare_type(self, index, ty);
            }
            // JSON has NaN and the infinities as strings.
            (ColumnType::Float, ColumnType::String) if seen.float_words == seen.filled() => {
                declare_type(self, index, ty);
            }
            // `07` is a valid float, but not a valid int.
            (ColumnType::Int, _) if seen.codes > 0 => {}
            (ColumnType::Int | ColumnType::Float, ColumnType::String)
                if codes > 0 && codes + seen.in_either >= seen.filled() =>
            {
                declare_type(self, index, ty);
            }
            (ColumnType::Float, ColumnType::Int) if !seen.plain.inexact.is_some() => {
                (column.ty, seen.prefers_float) = (ty, true);
            }
            _ => {}
        }
    }

    /// Returns the kind of dates or timestamps that inference has found in the column at `index`.
    pub fn moment_kind(&self, index: usize) -> Option<MomentKind> {
        *self.moments.get(index)?
    }

    /// Returns whether the cells of the column at `index` are dates whose values depend on the order of day and month.
    pub fn needs_date_order(&self, index: usize) -> bool {
        let seen = &self.sample.evidence[index];
        seen.needs_order && seen.dates.iter().any(|tally| tally.count == seen.filled())
    }

    /// Returns whether a cell of the column at `index` may be valid both as it was `written` and as it is `read`, with
    /// different values. A format that the user specifies is taken to be right.
    pub fn is_misread(&self, index: usize, has_fractions: bool, written: Spelling, read: Spelling) -> bool {
        let (Some(seen), rules) = (self.sample.evidence.get(index), &self.sample.rules) else { return false };
        let decimal = |spelling: Spelling| spelling.numbers.map_or(b'.', |format| format.decimal);
        let changes_numbers = rules.numbers.is_none()
            && decimal(written) != decimal(read)
            && (seen.ambiguous.is_some() || (seen.is_partial && has_fractions));
        let changes_dates = rules.date_order.is_none()
            && needed_order(written).zip(needed_order(read)).is_some_and(|(one, other)| one != other)
            && seen.needs_order;
        changes_numbers || changes_dates
    }
}
