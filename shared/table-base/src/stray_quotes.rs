//! Finds rows of CSV that a stray quote, such as the inch mark in `5" disk`, has joined into one record.

use crate::cell::trim;

/// Returns whether `quoted` seems to span two rows, because it contains both a line end and a delimiter. `quoted` is
/// the text between the quotes of a field that has more text after its closing quote.
fn joins_rows(quoted: &[u8], delimiter: u8) -> bool {
    memchr::memchr2(b'\n', b'\r', quoted).is_some() && quoted.contains(&delimiter)
}

/// Splits `text`, which follows an opening quote, into the bytes before and after the closing quote. Returns `None` if
/// there is no closing quote.
pub fn split_at_closing_quote(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0;
    loop {
        at += memchr::memchr(b'"', &text[at..])?;
        if text.get(at + 1) != Some(&b'"') {
            return Some((&text[..at], &text[at + 1..]));
        }
        at += 2;
    }
}

/// Returns whether a quote in these records opens a field in one row and closes in the middle of a later row's cell.
#[cold]
pub fn has_joined_rows(mut records: &[u8], delimiter: u8) -> bool {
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

#[cfg(test)]
mod tests {
    use crate::csv_record::CsvCursor;
    use crate::scan::WINDOW;

    fn joined(text: &str) -> Vec<bool> {
        let mut cursor = CsvCursor::new(text.as_bytes(), b',');
        std::iter::from_fn(|| cursor.next_record(&mut Vec::new(), 0)).map(|record| record.is_joined).collect()
    }

    #[test]
    fn rows_joined_by_stray_quotes_are_detected_at_any_offset() {
        for padding in (1..200).chain(WINDOW - 30..WINDOW + 30) {
            let text = format!("{},x\n1,\"a\n2,5\" disk\n3,z\n", "p".repeat(padding));
            assert_eq!(joined(&text), [false, true, false], "{padding}");
        }
    }

    #[test]
    fn quoted_line_break_is_not_mistaken_for_a_stray_quote() {
        for text in ["1,\"a\n2,b\"", "1,\"a\n2,\"\"b\"\" c\" ,5\" disk", "1,\"a,b\" c", "1,\"a\nb \"c\" d\""] {
            assert_eq!(joined(text), [false], "{text}");
        }
    }
}
