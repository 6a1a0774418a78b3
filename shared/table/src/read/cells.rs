//! Parses one cell of CSV or one value of JSON into its column, and explains why a cell does not fit.

use crate::cell::{is_long_int, null_hint, parse_flag, trim, type_that_reads};
use crate::spelling::{self, option_hint};
use crate::{STRING_CELL_BYTES_MAX, TableError, shorten};
use quipu_spec::block::Column;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, Scalar, TableColumn};
use std::borrow::Cow;

pub(super) struct RowFault {
    pub(super) code: Code,
    pub(super) message: String,
}

/// The errors of rows, each with its row's index in the block.
pub(super) type Faults = Vec<(usize, RowFault)>;

/// A column that is read into the block.
#[derive(Debug)]
pub(super) struct WantedColumn {
    pub(super) index: usize,
    pub(super) column: TableColumn,
    /// The index of the first block column that reads the same table column. A table column can be read twice: as
    /// values and as text.
    pub(super) first_slot: usize,
    /// Whether this is a string column that no formula reads, and that is only copied to the output.
    pub(super) is_copied: bool,
}

impl WantedColumn {
    pub(super) fn set(&self, values: &mut Column, cell: &[u8]) -> Result<bool, RowFault> {
        set_text(values, &self.column, cell, if self.is_copied { usize::MAX } else { STRING_CELL_BYTES_MAX })
    }
}

/// Parses `cell` and appends it to `values`. Returns whether the cell is null. A placeholder is appended even if
/// parsing fails.
fn set_text(values: &mut Column, column: &TableColumn, cell: &[u8], string_bytes_max: usize) -> Result<bool, RowFault> {
    // The result for a cell that does not parse as the column's type: null if the cell is blank, and otherwise an
    // error.
    let misfit = || if trim(cell).is_empty() { Ok(true) } else { Err(cell_fault(column, cell)) };
    match values {
        Column::Int(values) => {
            let value = spelling::int(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Float(values) => {
            let value = spelling::float(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Date(values) => {
            let value = spelling::date(column.spelling, cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Timestamp(values) => {
            let value = spelling::timestamp(column.spelling, cell);
            values.push(value.map_or(0, |(microseconds, _)| microseconds));
            if column.needs_offset && value.is_some_and(|(_, has_offset)| !has_offset) {
                return Err(offset_fault(column, cell));
            }
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Decimal(values) => {
            let places = if let ColumnType::Decimal(places) = column.ty { places } else { None };
            let value = spelling::decimal(column.spelling, cell, places);
            match value {
                Some(value) => values.push(value),
                None => values.push_filler(),
            }
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::Boolean(values) => {
            let value = parse_flag(cell);
            values.push(value.unwrap_or_default());
            value.map_or_else(misfit, |_| Ok(false))
        }
        Column::String(values) => {
            let result = check_text(column, if column.spelling.trim { trim(cell) } else { cell }, string_bytes_max);
            values.push(result.as_ref().map_or("", |text| text));
            result.map(str::is_empty)
        }
        Column::Mixed(_) => Ok(true),
    }
}

/// Parses the value of a partition column from its text in a path.
pub(crate) fn scalar_of(column: &TableColumn, text: Option<&str>) -> Result<Scalar, TableError> {
    let Some(text) = text else { return Ok(Scalar::Empty) };
    if let (ColumnType::Int, Ok(number)) = (column.ty, text.parse()) {
        // A partition value may have leading zeros, as in `month=03`, although an int in a cell may not.
        return Ok(Scalar::Int(number));
    }
    if column.ty == ColumnType::String && text.is_empty() {
        return Ok(Scalar::String(String::new()));
    }
    let mut values = Column::from_type(column.ty);
    let is_null = set_text(&mut values, column, text.as_bytes(), STRING_CELL_BYTES_MAX)
        .map_err(|fault| TableError::Parts(fault.message))?;
    Ok(if is_null { Scalar::Empty } else { values.get(0) })
}

/// Returns whether `text` is a valid cell of `column`. Unlike [`scalar_of`], it refuses an int with leading zeros.
pub(crate) fn is_valid_cell(column: &TableColumn, text: &str) -> bool {
    set_text(&mut Column::from_type(column.ty), column, text.as_bytes(), STRING_CELL_BYTES_MAX).is_ok()
}

/// Parses a JSON value from its text, and appends it to `values`. Returns whether the value is null. The text of
/// a missing value is empty.
pub(super) fn set_json(values: &mut Column, wanted: &WantedColumn, json: &[u8]) -> Result<bool, RowFault> {
    let column = &wanted.column;
    match json {
        b"" | b"null" => {
            let _ = wanted.set(values, b"");
            Ok(true)
        }
        [b'{', ..] if !wanted.is_copied => nested_fault(values, wanted, "an object"),
        [b'[', ..] if !wanted.is_copied => nested_fault(values, wanted, "an array"),
        [b'"', inner @ .., b'"'] => {
            let text = match memchr::memchr(b'\\', inner) {
                None => Cow::Borrowed(inner),
                // The JSON scanner has already validated the string, so unescaping can fail only on a lone surrogate.
                Some(_) => match serde_json::from_slice::<String>(json) {
                    Ok(text) => Cow::Owned(text.into_bytes()),
                    Err(_) => {
                        let _ = wanted.set(values, b"");
                        let message = format!("column {:?} holds text with half a surrogate pair", column.variable);
                        return Err(RowFault { code: Code::InvalidUtf8, message });
                    }
                },
            };
            let null = wanted.set(values, &text)?;
            match column.ty {
                // JSON has its own null, so an empty string is not null.
                ColumnType::String => Ok(false),
                _ if null => Err(cell_fault(column, &text)),
                _ => Ok(false),
            }
        }
        token => wanted.set(values, token),
    }
}

fn nested_fault(values: &mut Column, wanted: &WantedColumn, what: &str) -> Result<bool, RowFault> {
    let _ = wanted.set(values, b"");
    let message = format!("column {:?} holds {what}, which a formula can't read", wanted.column.variable);
    Err(RowFault { code: Code::CellType, message })
}

/// Checks that the cell is UTF-8 and at most `bytes_max` long, and returns its text.
fn check_text<'c>(column: &TableColumn, cell: &'c [u8], bytes_max: usize) -> Result<&'c str, RowFault> {
    let variable = &column.variable;
    if cell.len() > bytes_max {
        let message =
            format!("column {variable:?} holds {} bytes of text; a formula reads at most {bytes_max}", cell.len());
        return Err(RowFault { code: Code::CellTooLong, message });
    }
    std::str::from_utf8(cell).map_err(|_| {
        let message = format!(
            "column {variable:?} holds {}, which is not UTF-8; set the encoding with --encoding",
            shorten(cell)
        );
        RowFault { code: Code::InvalidUtf8, message }
    })
}

fn offset_fault(TableColumn { variable, .. }: &TableColumn, cell: &[u8]) -> RowFault {
    let message = format!(
        "column {variable:?} holds {}, without the offset that its first rows have; --types {variable}=timestamp takes it as UTC",
        shorten(cell)
    );
    RowFault { code: Code::CellType, message }
}

fn cell_fault(column: &TableColumn, cell: &[u8]) -> RowFault {
    let TableColumn { variable, ty, .. } = column;
    if *ty == ColumnType::Int && is_long_int(cell) {
        let message = format!(
            "column {variable:?} holds {}, which is outside the 64 bits of an int; --types {variable}=string keeps it, and \
             {variable}=float rounds it",
            shorten(cell)
        );
        return RowFault { code: Code::CellType, message };
    }
    if let Some(remedy) = option_hint(column, cell) {
        let (cell, ty) = (shorten(cell), ty.name());
        let message = format!("column {variable:?} holds {cell}, which is not a valid {ty}; {remedy}");
        return RowFault { code: Code::CellType, message };
    }
    let reads = spelling::plain_number(column.spelling, cell, |plain| Some(type_that_reads(plain, *ty)));
    let reads = reads.unwrap_or(ColumnType::String).name();
    let message = format!(
        "column {variable:?} holds {}, which is not a valid {}; --types {variable}={reads} reads it{}",
        shorten(cell),
        ty.name(),
        null_hint(cell)
    );
    RowFault { code: Code::CellType, message }
}

/// Returns a fault if the text is not UTF-8.
pub(super) fn text_fault(text: &[u8]) -> Option<RowFault> {
    let valid = std::str::from_utf8(text).err()?.valid_up_to();
    let message = format!("it holds {}, which is not UTF-8; set the encoding with --encoding", shorten(&text[valid..]));
    Some(RowFault { code: Code::InvalidUtf8, message })
}
