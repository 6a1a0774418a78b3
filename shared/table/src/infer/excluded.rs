//! Checks the schema of the files that a filter keeps against files that it excludes.

use super::Inferred;
use crate::names::given_type;
use crate::{TableWarning, arrow_schema};
use arrow_schema::DataType;
use quipu_spec::job::{ColumnType, NumberFormat};
use quipu_table_base::same_name;

impl Inferred {
    /// Returns the columns whose values depend on which files are united with `parts`: numbers such as `1.200` in a
    /// format that nothing proves, and times and durations, which count in the finest unit.
    pub fn unsettled_columns(&self, parts: &[(&str, &Self)], types: &str) -> Vec<usize> {
        let columns = &self.schema.columns;
        if let Ok(Some(stored)) = arrow_schema(&self.schema) {
            let has_unit = |index: &usize| {
                let ty = stored.field(*index).data_type();
                matches!(ty, DataType::Time32(_) | DataType::Time64(_) | DataType::Duration(_))
                    && given_type(types, &columns[*index].name).is_none()
            };
            return (0..columns.len()).filter(has_unit).collect();
        }
        let mut ambiguous = std::collections::HashSet::new();
        for (_, part) in parts {
            for (column, seen) in part.schema.columns.iter().zip(&part.sample.evidence) {
                if column.ty != ColumnType::String && seen.point.exclusive.is_some() {
                    return Vec::new();
                }
                if seen.ambiguous.is_some() && seen.recorded.is_none() {
                    ambiguous.insert(column.name.as_str());
                }
            }
        }
        let is_open = |index: &usize| {
            let column = &columns[*index];
            matches!(column.ty, ColumnType::Float | ColumnType::Decimal(_))
                && column.spelling.numbers.is_none()
                && ambiguous.contains(column.name.as_str())
        };
        (0..columns.len()).filter(is_open).collect()
    }

    /// Gives an [unsettled column](Self::unsettled_columns) the number format that it has in `wider`, a union with
    /// excluded files, or warns if its unit differs there. The column keeps its type, which the job's output may have.
    pub fn settle(&mut self, index: usize, wider: &Self) {
        let stored = arrow_schema(&self.schema).ok().flatten().zip(arrow_schema(&wider.schema).ok().flatten());
        let column = &mut self.schema.columns[index];
        let Some(other) = wider.schema.columns.get(index) else { return };
        if other.ty == ColumnType::String || !same_name(&other.name, &column.name) {
            return;
        }
        let name = &column.variable;
        if let Some((own, all)) = stored {
            let (own, all) = (own.field(index).data_type(), all.field(index).data_type());
            if own != all {
                let text = format!(
                    "column {name:?} counts in the unit of {own} here, but of {all} with the files that --where excludes; \
                     --types {name}=int confirms that"
                );
                self.warnings.push(TableWarning { column: None, text });
            }
        } else if other.spelling.numbers == Some(NumberFormat::COMMA) {
            column.spelling.numbers = other.spelling.numbers;
            self.notes
                .push(format!("column {name:?} is read with a decimal comma, as in the files that --where excludes"));
            for doubt in self.sample.order_doubts.extract_if(.., |doubt| doubt.column.as_ref() == Some(&column.name)) {
                self.warnings.retain(|warning| *warning != doubt);
            }
        }
    }
}
