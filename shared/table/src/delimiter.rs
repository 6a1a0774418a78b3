//! Detects the delimiter of a CSV file from its first records.

use super::cell::{parse_float, trim};
use super::spelling::with_plain_digits;
use super::{BOM, COLUMNS_MAX, CsvCursor};
use quipu_spec::job::NumberFormat;

pub(crate) const DELIMITERS: [u8; 4] = *b",;\t|";
/// Number of records used to detect the delimiter.
pub(super) const SNIFFED_RECORDS: usize = 20;

/// Detects the delimiter of a CSV table from its first bytes. The candidates are comma, semicolon, tab and `|`. The
/// first choice is a candidate that splits all records into the same number of fields. Otherwise, it is one that
/// splits the first record. The default is the comma, unless commas occur within numbers.
/// `decimal` is the decimal separator, if known.
pub fn delimiter_of(head: &[u8], complete: bool, decimal: Option<u8>) -> u8 {
    sniff_delimiter(head, complete, decimal).0
}

/// Returns the most likely delimiter, and a second candidate if that fits the records about as well.
pub(super) fn sniff_delimiter(head: &[u8], complete: bool, decimal: Option<u8>) -> (u8, Option<u8>) {
    let head = head.strip_prefix(BOM).unwrap_or(head);
    // If `delimiter` splits the first record, returns it along with whether all records have the same number of fields.
    let cuts = |delimiter: u8| {
        let (mut cursor, mut fields, mut wanted, mut is_even) = (CsvCursor::new(head, delimiter), Vec::new(), 0, true);
        for number in 0..SNIFFED_RECORDS {
            let Some(record) = cursor.next_record(&mut fields, 0) else { break };
            if number == 0 {
                wanted = record.fields;
            } else if complete || record.range.end < head.len() {
                is_even &= record.fields == wanted;
            }
        }
        (wanted > 1).then_some((delimiter, is_even))
    };
    let found: Vec<(u8, bool)> =
        DELIMITERS.iter().filter(|sign| Some(**sign) != decimal).filter_map(|sign| cuts(*sign)).collect();
    let all = Vec::from_iter(found.iter().map(|(sign, _)| *sign));
    let even = Vec::from_iter(found.iter().filter(|(_, is_even)| *is_even).map(|(sign, _)| *sign));
    let fitting = if even.is_empty() { &all } else { &even };
    let mut ranked = Vec::from_iter(fitting.iter().map(|sign| (Misfits::count(head, *sign, fitting), *sign)));
    ranked.sort_by_key(|(misfits, _)| *misfits);
    match &ranked[..] {
        [(best, delimiter), (second, alternative), ..] => {
            let is_clean = best.unsplit == 0 && second.unsplit > 0 && b";\t".contains(delimiter);
            (*delimiter, (best.stray_quotes == second.stray_quotes && !is_clean).then_some(*alternative))
        }
        [(_, delimiter)] => {
            // Ragged rows may have equally many decimal commas.
            let is_clean = |sign: &u8| Misfits::count(head, *sign, &all) == Misfits::default();
            let clean = all.iter().find(|other| b";\t".contains(other) && is_clean(other) && !is_clean(delimiter));
            clean.map_or((*delimiter, None), |other| (*other, Some(*delimiter)))
        }
        [] if decimal == Some(b',') => match cuts(b',') {
            Some((_, true)) if has_quoted_comma(head) => (b',', None),
            Some(_) => between_decimal_commas(head),
            None => (b';', None),
        },
        [] => (if is_one_column_of_numbers(head) { b';' } else { b',' }, None),
    }
}

/// Like [`sniff_delimiter`], if only the comma splits the first line, and it is also the decimal separator. A semicolon
/// then stands for a single column.
fn between_decimal_commas(head: &[u8]) -> (u8, Option<u8>) {
    let separates = |line: &[u8]| {
        let is_digit = |at: Option<usize>| at.and_then(|at| line.get(at)).is_some_and(u8::is_ascii_digit);
        let is_decimal = |at: usize| is_digit(at.checked_sub(1)) && is_digit(Some(at + 1));
        !is_number(trim(line)) && memchr::memchr_iter(b',', line).any(|at| !is_decimal(at))
    };
    let mut lines = head.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty()).take(SNIFFED_RECORDS);
    let first = lines.next().unwrap_or_default();
    let (separated, others): (Vec<_>, Vec<_>) = lines.filter(|row| row.contains(&b',')).partition(|row| separates(row));
    let has_no_rows = head.trim_ascii() == first.trim_ascii();
    if separates(first) && (has_no_rows || separated.len() > others.len()) {
        return (b',', None);
    }
    let is_list = separates(first) && memchr::memmem::find(first, b", ").is_none();
    (b';', (is_list || !separated.is_empty()).then_some(b','))
}

/// Returns the delimiter of a table that is said to have `width` columns, if that settles a doubt: between two
/// candidates, or because the first record is too short to show a delimiter. A wrong `width` must not override clear
/// evidence.
pub fn delimiter_for_width(head: &[u8], complete: bool, decimal: Option<u8>, width: usize) -> Option<u8> {
    if width < 2 || separator_line(head).is_some() {
        return None;
    }
    let widths = |sign: u8| {
        let mut cursor = CsvCursor::new(head, sign);
        let records = std::iter::from_fn(move || cursor.next_record(&mut Vec::new(), 0)).take(SNIFFED_RECORDS);
        records.filter(|record| complete || record.range.end < head.len()).map(|record| record.fields)
    };
    let fits = |sign: &u8| Some(*sign) != decimal && widths(*sign).any(|own| own == width);
    let (detected, alternative) = sniff_delimiter(head, complete, decimal);
    if widths(detected).next() > Some(1) {
        return (fits(&detected) && !fits(&alternative?)).then_some(detected);
    }
    let mut fitting = DELIMITERS.into_iter().filter(fits);
    if let (Some(only), None) = (fitting.next(), fitting.next()) { Some(only) } else { None }
}

/// Returns whether a comma is adjacent to a quote. That happens when the comma is both the delimiter and the decimal
/// separator, because decimal numbers are then quoted.
fn has_quoted_comma(head: &[u8]) -> bool {
    head.windows(2).any(|pair| pair == b",\"" || pair == b"\",")
}

/// Counts of fields that suggest that a candidate delimiter is wrong. The counts are declared in order of importance.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Misfits {
    /// The number of fields that contain a quote but are not enclosed in quotes.
    stray_quotes: usize,
    /// The number of unquoted fields that contain another candidate delimiter. Punctuation (followed by a space) and
    /// decimal commas are not counted.
    unsplit: usize,
}

impl Misfits {
    pub(super) fn count(head: &[u8], delimiter: u8, candidates: &[u8]) -> Self {
        let (mut cursor, mut fields, mut misfits) = (CsvCursor::new(head, delimiter), Vec::new(), Self::default());
        for _ in 0..SNIFFED_RECORDS {
            cursor.next_record(&mut fields, COLUMNS_MAX);
            for cell in fields.iter().map(|field| trim(field.raw(head))) {
                if matches!(cell, [b'"', .., b'"']) || (b";\t".contains(&delimiter) && is_number(cell)) {
                    continue;
                }
                let separates = |at: usize| candidates.contains(&cell[at]) && cell.get(at + 1) != Some(&b' ');
                misfits.stray_quotes += usize::from(cell.contains(&b'"'));
                misfits.unsplit += usize::from((0..cell.len()).any(separates));
            }
        }
        misfits
    }
}

/// Returns whether the text is a single column of numbers such as `1,5` below a header. A comma delimiter would split
/// those numbers.
fn is_one_column_of_numbers(head: &[u8]) -> bool {
    let mut lines = head.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty()).take(SNIFFED_RECORDS);
    let is_one_name = lines.next().is_some_and(|header| !header.iter().any(|byte| DELIMITERS.contains(byte)));
    let rows: Vec<&[u8]> = lines.filter(|line| *line != b"\"\"").collect();
    is_one_name && rows.iter().all(|row| is_number(row)) && rows.iter().any(|row| row.contains(&b','))
}

/// Returns whether a cell is a number in the format `1,234.5` or `1.234,5`.
pub(super) fn is_number(cell: &[u8]) -> bool {
    [NumberFormat::POINT, NumberFormat::COMMA]
        .iter()
        .any(|format| with_plain_digits(*format, cell, parse_float).is_some())
}

/// If the first line declares the delimiter, as Excel's `sep=;` does, returns that delimiter and the line's length.
pub(super) fn separator_line(head: &[u8]) -> Option<(u8, usize)> {
    let len = head.iter().position(|byte| b"\r\n".contains(byte))?;
    match &head[..len] {
        [b'"', s, e, p, b'=', sign, b'"'] | [s, e, p, b'=', sign] if [*s, *e, *p].eq_ignore_ascii_case(b"sep") => {
            Some((*sign, len))
        }
        _ => None,
    }
}
