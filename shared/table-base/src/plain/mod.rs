//! Parses a column of cells at a time, for as long as they are in the usual format of their type.
//!
//! Each parser accepts a subset of the grammar in [`crate::cell`], and gives the same values. The caller parses all
//! other cells, and reports their errors.

mod numbers;
mod texts;

use crate::cell::{parse_decimal, parse_flag};
use crate::csv_record::Field;
use quipu_kernel::calendar::fixed;
use quipu_spec::block::Column;
use quipu_spec::job::{ColumnType, TableColumn};
use texts::TextCodes;

/// The parser of one column.
#[derive(Debug, Default)]
pub struct PlainParser {
    codes: TextCodes,
}

impl PlainParser {
    /// Appends the leading `cells` to `values`, and stops at [`Field::NOT_PLAIN`] or at a cell that needs the general
    /// parser. The cells are ranges of `bytes` without quotes. An empty cell gets a placeholder.
    pub fn extend(&mut self, values: &mut Column, column: &TableColumn, bytes: &[u8], cells: &[Field]) {
        let has_plain_numbers = column.spelling.numbers.is_none();
        match values {
            Column::Float(values) if has_plain_numbers => numbers::extend_floats(values, bytes, cells),
            Column::Int(values) if has_plain_numbers => numbers::extend_ints(values, bytes, cells),
            Column::Decimal(values) if has_plain_numbers => {
                let places = if let ColumnType::Decimal(places) = column.ty { places } else { None };
                cells.iter().map_while(|cell| parse_decimal(cell.raw(bytes), places)).for_each(|one| values.push(one));
            }
            Column::Boolean(values) => extend(values, cells, |cell| parse(bytes, cell, parse_flag)),
            Column::Date(values) => extend(values, cells, |cell| parse(bytes, cell, fixed::date)),
            Column::Timestamp(values) => {
                let timestamp = |text: &[u8]| {
                    let (microseconds, has_offset) = fixed::timestamp(text)?;
                    (has_offset || !column.needs_offset).then_some(microseconds)
                };
                extend(values, cells, |cell| parse(bytes, cell, timestamp));
            }
            Column::String(texts) if !column.spelling.trim => self.codes.extend(texts, bytes, cells),
            _ => {}
        }
    }
}

#[inline(never)]
fn extend<T>(values: &mut Vec<T>, cells: &[Field], parse: impl Fn(Field) -> Option<T>) {
    values.reserve(cells.len());
    for cell in cells {
        let Some(value) = parse(*cell) else { return };
        values.push(value);
    }
}

#[inline(always)]
fn parse<T: Default>(bytes: &[u8], cell: Field, parser: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    if cell.is_empty() { Some(T::default()) } else { parser(cell.raw(bytes)) }
}
