//! Detects quotes in CSV that are meant as literal text, such as the inch mark in `5" disk`, but that the reader treats
//! as field quoting.

use super::cell::{parse_float, trim};
use super::{BOM, CsvCursor, Field, TableWarning, shorten};
use quipu_spec::job::{ColumnType, TableSchema};
use quipu_table_base::stray_quotes::split_at_closing_quote;

/// Returns a warning if quotes in `head`, the start of a CSV file, seem to be meant as literal text. The signs are a
/// quoted field that swallows several rows, or a cell whose quotes the reader would drop, in a column for which
/// `is_used` is true.
pub fn quote_warning(schema: &TableSchema, head: &[u8], is_used: &dyn Fn(usize) -> bool) -> Option<TableWarning> {
    memchr::memchr(b'"', head)?;
    let head = head.strip_prefix(BOM).unwrap_or(head);
    let (mut cursor, mut fields) = (CsvCursor::new(head, schema.delimiter), Vec::new());
    cursor.next_record(&mut fields, 0);
    let mut row = 0;
    let problem = loop {
        let record = cursor.next_record(&mut fields, schema.columns.len())?;
        row += 1;
        // A malformed record fails its row anyway, and needs no warning.
        if record.is_joined || record.unclosed || record.fields != schema.columns.len() {
            continue;
        }
        if is_several_rows(schema, &head[record.range]) {
            break "has a quoted cell whose lines look like rows of their own".to_owned();
        }
        let loses_quotes = |(column, field): &(usize, &Field)| {
            let parts = field.raw(head).strip_prefix(b"\"").and_then(split_at_closing_quote);
            parts.is_some_and(|(quoted, rest)| !trim(rest).is_empty() && (quoted.contains(&b'\n') || is_used(*column)))
        };
        if let Some((_, field)) = fields.iter().enumerate().find(loses_quotes) {
            break format!("holds {}, which is read as {}", shorten(field.raw(head)), shorten(&field.text(head)));
        }
    };
    let text = format!("row {row} {problem}; --quote none takes quotes as text, and --quote '\"' confirms the quoting");
    Some(TableWarning { column: None, text })
}

/// Returns whether a record spans several lines, each of which would be a valid row if quotes were literal text.
fn is_several_rows(schema: &TableSchema, record: &[u8]) -> bool {
    let is_numeric = |ty: ColumnType| matches!(ty, ColumnType::Int | ColumnType::Float);
    let is_row = |line: &[u8]| {
        let cells = || line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == schema.delimiter);
        let has_number =
            cells().zip(&schema.columns).any(|(cell, own)| is_numeric(own.ty) && parse_float(cell).is_some());
        // Multi-line prose often contains commas but rarely tabs. So with a tab delimiter, the right field count is
        // enough to treat a line as a row.
        cells().count() == schema.columns.len() && (has_number || schema.delimiter == b'\t')
    };
    schema.columns.len() > 1 && record.contains(&b'\n') && record.split(|byte| *byte == b'\n').all(is_row)
}
