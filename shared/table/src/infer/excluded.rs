//! Checks the schema of the files that a filter keeps against files that it excludes.

use super::Inferred;
use crate::names::given_type;
use crate::{TableWarning, arrow_schema};
use arrow_schema::DataType;
use quipu_spec::job::{ColumnType, NumberFormat};
use quipu_table_base::same_name;

impl Inferred {
    /// Returns the columns whose values depend on which files are united with `parts`: numbers such as `1.200` in a
    /// format that nothing proves, and times, durations and timestamps that are read as ints, which count in the finest unit.
    pub fn unsettled_columns(&self, parts: &[(&str, &Self)], types: &str) -> Vec<usize> {
        let columns = &self.schema.columns;
        if let Ok(Some(stored)) = arrow_schema(&self.schema) {
            let has_unit = |index: &usize| match stored.field(*index).data_type() {
                DataType::Time32(_) | DataType::Time64(_) | DataType::Duration(_) => {
                    given_type(types, &columns[*index].name).is_none()
                }
                DataType::Timestamp(..) => columns[*index].ty == ColumnType::Int,
                _ => false,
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

    /// Returns whether the column at `index` is stored as a duration.
    pub fn is_duration(&self, index: usize) -> bool {
        let stored = arrow_schema(&self.schema).ok().flatten();
        stored.is_some_and(|stored| matches!(stored.field(index).data_type(), DataType::Duration(_)))
    }

    /// Records a hint for a job that fails because the table has no column `name`, although `excluded` files may have it.
    pub fn hint_at_excluded(&mut self, name: &str, excluded: usize) {
        let hint =
            format!("--where excludes {excluded} of the table's files, and not all were searched for a column {name}");
        self.sample.hints.push((name.to_owned(), hint));
    }

    /// Warns if an [unsettled column](Self::unsettled_columns) has another number format or unit in `wider`, a union with
    /// excluded files. Its values stay, because partitions such as countries may really differ in their notation.
    pub fn warn_of_excluded(&mut self, index: usize, wider: &Self) {
        let stored = arrow_schema(&self.schema).ok().flatten().zip(arrow_schema(&wider.schema).ok().flatten());
        let column = &self.schema.columns[index];
        let Some(other) = wider.schema.columns.get(index) else { return };
        if other.ty == ColumnType::String || !same_name(&other.name, &column.name) {
            return;
        }
        let name = &column.variable;
        let text = match stored.as_ref().map(|(own, all)| (own.field(index).data_type(), all.field(index).data_type()))
        {
            Some((DataType::Timestamp(own, _), DataType::Timestamp(all, _))) if own == all => return,
            Some((own @ DataType::Timestamp(..), all)) => format!(
                "column {name:?} counts in the unit of {own} here, but of {all} with the files that --where excludes; \
                 without --types, unix_time({name}) has one unit"
            ),
            Some((own, all)) if own != all => format!(
                "column {name:?} counts in the unit of {own} here, but of {all} with the files that --where excludes; \
                 --types {name}=int confirms that"
            ),
            None if other.spelling.numbers == Some(NumberFormat::COMMA) => format!(
                "column {name:?} is read with a decimal point, but files that --where excludes have a decimal comma; \
                 --decimal , reads 1.200 as 1200, and --decimal . confirms the point"
            ),
            _ => return,
        };
        self.warnings.push(TableWarning { column: None, text });
    }
}
