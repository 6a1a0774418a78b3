//! Recognises quotes in CSV that are text, such as the inch mark in `5" disk`, but that the reader takes as syntax.

use super::cell::{parse_float, trim};
use super::{BOM, CsvCursor, Field, TableWarning, shorten};
use quipu_spec::job::{ColumnType, TableSchema};

/// Returns whether the quoted part of a field, which more text follows, runs from one row into another.
pub fn joins_rows(quoted: &[u8], delimiter: u8) -> bool {
    memchr::memchr2(b'\n', b'\r', quoted).is_some() && quoted.contains(&delimiter)
}

/// Splits the bytes after an opening quote at the closing one. Returns `None` if there is none.
fn split_at_closing_quote(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0;
    loop {
        at += memchr::memchr(b'"', &text[at..])?;
        if text.get(at + 1) != Some(&b'"') {
            return Some((&text[..at], &text[at + 1..]));
        }
        at += 2;
    }
}

/// Returns whether a field of these records is closed in the middle of a later row's cell.
#[cold]
pub(crate) fn has_joined_rows(mut records: &[u8], delimiter: u8) -> bool {
    while !records.is_empty() {
        let (quoted, rest) = match records {
            [b'"', text @ ..] => split_at_closing_quote(text).unwrap_or_default(),
            _ => (&[][..], records),
        };
        let end = memchr::memchr3(delimiter, b'\n', b'\r', rest).unwrap_or(rest.len());
        if joins_rows(quoted, delimiter) && !trim(&rest[..end]).is_empty() {
            return true;
        }
        records = rest.get(end + 1..).unwrap_or_default();
    }
    false
}

/// Returns a warning if quotes in the `head` of a CSV file seem to be text: they hide rows, or a cell loses them in a column
/// for which `is_used` is true.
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
        let loses_quotes = |(place, field): &(usize, &Field)| {
            let parts = field.raw(head).strip_prefix(b"\"").and_then(split_at_closing_quote);
            parts.is_some_and(|(quoted, rest)| !trim(rest).is_empty() && (quoted.contains(&b'\n') || is_used(*place)))
        };
        if let Some((_, field)) = fields.iter().enumerate().find(loses_quotes) {
            break format!("holds {}, which is read as {}", shorten(field.raw(head)), shorten(&field.text(head)));
        }
    };
    let text = format!("row {row} {problem}; --quote none takes quotes as text, and --quote '\"' confirms the quoting");
    Some(TableWarning { column: None, text })
}

/// Returns whether a record has several lines, each of which would be a row if quotes were text.
fn is_several_rows(schema: &TableSchema, record: &[u8]) -> bool {
    let is_numeric = |ty: ColumnType| matches!(ty, ColumnType::Int | ColumnType::Float);
    let is_row = |line: &[u8]| {
        let cells = || line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == schema.delimiter);
        let has_number =
            cells().zip(&schema.columns).any(|(cell, own)| is_numeric(own.ty) && parse_float(cell).is_some());
        // Prose has commas but rarely tabs, so with tabs the field count is evidence enough.
        cells().count() == schema.columns.len() && (has_number || schema.delimiter == b'\t')
    };
    schema.columns.len() > 1 && record.contains(&b'\n') && record.split(|byte| *byte == b'\n').all(is_row)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::WINDOW;

    fn joined(text: &str) -> Vec<bool> {
        let mut cursor = CsvCursor::new(text.as_bytes(), b',');
        std::iter::from_fn(|| cursor.next_record(&mut Vec::new(), 0)).map(|record| record.is_joined).collect()
    }

    #[test]
    fn joined_rows_are_found_at_any_offset() {
        for padding in (1..200).chain(WINDOW - 30..WINDOW + 30) {
            let text = format!("{},x\n1,\"a\n2,5\" disk\n3,z\n", "p".repeat(padding));
            assert_eq!(joined(&text), [false, true, false], "{padding}");
        }
    }

    #[test]
    fn quoted_line_breaks_join_no_rows() {
        for text in ["1,\"a\n2,b\"", "1,\"a\n2,\"\"b\"\" c\" ,5\" disk", "1,\"a,b\" c", "1,\"a\nb \"c\" d\""] {
            assert_eq!(joined(text), [false], "{text}");
        }
    }
}
