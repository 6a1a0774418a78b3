//! Finds the keys that lose digits because formulas read decimals of more than 38 digits as floats.

use super::cells::decimal_to_float;
use super::nested::{nested_field, values_of};
use super::schema::arrow_schema;
use super::{ColumnarFile, converted};
use arrow_array::Decimal256Array;
use arrow_array::cast::AsArray;
use arrow_buffer::i256;
use arrow_schema::{DataType, Field};
use quipu_spec::block::Block;
use quipu_spec::decimal::DIGITS_MAX;
use quipu_spec::job::{TableColumn, TableSchema};
use quipu_table_base::TableError;
use std::collections::{BTreeSet, HashSet};

/// A search ends at this number of distinct values, which bounds its memory and its time.
const VALUES_MAX: usize = 1 << 16;

/// A search for lost digits in a column of wide decimals, or in such a field of a struct or list column.
#[derive(Debug)]
pub struct WideKeySearch {
    /// The names of the column, or the dotted name of the field.
    pub key: TableColumn,
    /// The field of the table's column, with the type that all files share.
    field: Field,
    /// The path within the column, such as `.ids.0`, or an empty string.
    path: String,
    rows_left: u64,
    seen: HashSet<i256>,
    /// The bits of the floats that the `seen` values are read as.
    floats: HashSet<u64>,
    rounds: bool,
    merges: bool,
}

impl WideKeySearch {
    /// Returns a search of at most `rows_max` rows for each column of wide decimals, and for each nested one that
    /// `words` name.
    pub fn all(schema: &TableSchema, words: &BTreeSet<String>, rows_max: u64) -> Vec<Self> {
        let Ok(Some(types)) = arrow_schema(schema) else { return Vec::new() };
        let is_wide =
            |field: &Field| matches!(field.data_type(), DataType::Decimal256(digits, _) if *digits > DIGITS_MAX);
        let mut found = Vec::new();
        for (column, field) in schema.columns.iter().zip(types.fields()) {
            let paths = words.iter().filter_map(|word| word.strip_prefix(&column.variable));
            let nested = paths.filter(|path| nested_field(field, path).is_some_and(is_wide));
            found.extend(nested.chain(is_wide(field).then_some("")).map(|path| Self {
                key: TableColumn::new(column.name.clone() + path, column.variable.clone() + path, column.ty),
                field: Field::clone(field),
                path: path.to_owned(),
                rows_left: rows_max,
                seen: HashSet::new(),
                floats: HashSet::new(),
                rounds: false,
                merges: false,
            }));
        }
        found
    }

    /// Searches the next file of the table.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&mut self, file: &ColumnarFile) -> Result<(), TableError> {
        let Some(column) = file.column_named(self.field.name()) else { return Ok(()) };
        let rows = file.rows().min(self.rows_left);
        self.rows_left -= rows;
        let mut reader = file.read_column(column, rows)?;
        while !self.merges
            && self.seen.len() < VALUES_MAX
            && let Some(batch) = reader.next_block(&mut Block::default())?
        {
            let field = nested_field(&self.field, &self.path).unwrap_or(&self.field);
            let Ok(values) = values_of(batch.column(0), &self.path) else { break };
            self.add(converted(&values, field, &mut |_| Ok(()))?.as_primitive());
        }
        Ok(())
    }

    fn add(&mut self, values: &Decimal256Array) {
        for units in values.iter().flatten().filter(|units| self.seen.insert(*units)) {
            let digits = units.to_string();
            let float = decimal_to_float(units, values.scale());
            self.rounds = self.rounds || significant_digits(&digits) != significant_digits(&format!("{float:e}"));
            self.merges |= !self.floats.insert(float.to_bits());
        }
    }

    /// Returns whether two different values were found that are read as the same float.
    pub fn merges(&self) -> bool {
        self.merges
    }

    /// Returns a warning if a value was found whose float prints with other digits.
    pub fn warning(&self) -> Option<String> {
        let name = &self.key.variable;
        let effect = if self.merges { "merges" } else { "may merge" };
        let remedy = if self.path.is_empty() {
            format!(
                "--types {name}=decimal reads up to {DIGITS_MAX} digits exactly, and {name}=float accepts the rounding"
            )
        } else {
            "to keep all digits, store it as a string".to_owned()
        };
        let cause = format!("column {name:?} has decimals that are rounded to floats");
        self.rounds.then(|| format!("{cause}, which {effect} different keys in groups, distinct and lookups; {remedy}"))
    }
}

fn significant_digits(number: &str) -> String {
    let digits: String = number.chars().take_while(|c| *c != 'e').filter(char::is_ascii_digit).collect();
    digits.trim_matches('0').to_owned()
}
