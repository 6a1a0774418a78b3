//! Detects the layout of a CSV file from its first bytes: the delimiter, the header line and the number of columns.

use super::cell::{CellKind, MomentKind, classify, is_null_word, parse_float, parse_int, trim};
use super::delimiter::{DELIMITERS, Misfits, SNIFFED_RECORDS, is_number, separator_line, sniff_delimiter};
use super::spelling::WrittenMoment;
use super::{COLUMNS_MAX, CsvCursor};
use std::borrow::Cow;
use std::ops::Range;

/// Maximum number of title lines that may precede the header.
const TITLE_RECORDS_MAX: usize = 40;

/// The position and shape of the table within a CSV file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextLayout {
    /// The field separator.
    pub delimiter: u8,
    /// The offset of the header, if a title or a `sep=` line is above it; else 0.
    pub start: usize,
    /// The real number of columns, if lines end with extra delimiters; otherwise `None`.
    pub width: Option<usize>,
    /// Whether the header and all rows end with the same number of extra delimiters. The file can then be read as it
    /// is, with empty columns at the end.
    pub trails_evenly: bool,
    /// Whether there is a space between the delimiter and a quoted field, as in `a, "b"`.
    pub has_padded_quotes: bool,
    /// Another delimiter that fits the lines about as well.
    pub alternative_delimiter: Option<u8>,
    /// Why the line at `start` may not be the header that the user means.
    pub header_doubt: Option<HeaderDoubt>,
}

/// Why the detected header of a CSV file may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderDoubt {
    /// The lines above the header were taken for titles.
    BelowTitle,
    /// The detected header may be a title, in which case the real header is the line at this byte offset.
    MayBeTitle(usize),
    /// The header has one field fewer than each row, as when R or pandas writes a table with row names.
    LacksRowNames,
    /// The detected header may be a data row, because it has numbers or dates in the same columns as the rows do.
    MayBeData,
}

impl TextLayout {
    /// Detects the layout from the first bytes of a file, without a byte order mark. `complete` is whether they are the
    /// whole file.
    ///
    /// Title lines above the header are detected only if `is_named` is given. That callback returns whether the job
    /// refers to a column with a given header.
    pub fn detect(
        head: &[u8],
        complete: bool,
        delimiter: Option<u8>,
        decimal: Option<u8>,
        is_named: Option<&dyn Fn(&str) -> bool>,
    ) -> Self {
        let (declared, mut start) = separator_line(head).map_or((None, 0), |(sign, len)| (Some(sign), len));
        let known = delimiter.or(declared);
        let (mut delimiter, mut alternative_delimiter) =
            known.map_or_else(|| sniff_delimiter(head, complete, decimal), |sign| (sign, None));
        let mut header_doubt = None;
        if is_named.is_some() {
            let body = &head[start..];
            let first_lines = |sign| lines(body, complete, sign).take(2 * TITLE_RECORDS_MAX).collect::<Vec<_>>();
            let own = first_lines(delimiter);
            let is_even = own.iter().all(|line| line.cells.len() > 1 && line.cells.len() == own[0].cells.len());
            // Try the other delimiters only if the detected delimiter does not split all lines into the same number of
            // fields.
            let others = DELIMITERS.into_iter().filter(|sign| known.is_none() && !is_even && Some(*sign) != decimal);
            let candidates: Vec<u8> = others.chain([delimiter]).collect();
            let find_header = |is_named: Option<&dyn Fn(&str) -> bool>| {
                let headers = candidates.iter().filter_map(|sign| {
                    let lines = first_lines(*sign);
                    let header = &lines[header_below_title(&lines, is_named)?];
                    Some((header.filled(), *sign, header.range.start))
                });
                headers.max_by_key(|(filled, ..)| *filled).map(|(_, sign, offset)| (sign, offset))
            };
            if let Some((sign, offset)) = find_header(is_named) {
                let table = &body[offset..];
                let mut widths = lines(table, complete, sign).take(SNIFFED_RECORDS).map(|line| line.cells.len());
                let splits_evenly = widths.next().is_some_and(|header| header > 1 && widths.all(|row| row == header));
                (delimiter, alternative_delimiter) = if known.is_none() && splits_evenly {
                    sniff_delimiter(table, complete, decimal)
                } else {
                    (sign, None)
                };
                (start, header_doubt) = (start + offset, Some(HeaderDoubt::BelowTitle));
            } else if let Some((_, offset)) = find_header(None) {
                header_doubt = Some(HeaderDoubt::MayBeTitle(start + offset));
            } else if let Some(offset) = header_with_other_delimiter(body, complete, delimiter, is_named)
                && known.is_none()
            {
                header_doubt = Some(HeaderDoubt::MayBeTitle(start + offset));
            } else if lacks_row_names(&own) {
                header_doubt = Some(HeaderDoubt::LacksRowNames);
            } else if starts_with_data(&own) {
                header_doubt = Some(HeaderDoubt::MayBeData);
            }
        }
        let body = &head[start..];
        let is_padded = lines(body, complete, delimiter).next().is_some_and(|header| {
            header.cells.len() > 1 && header.cells[1..].iter().all(|cell| cell.starts_with(b" "))
        });
        let has_padded_quotes = is_padded && memchr::memmem::find(body, &[delimiter, b' ', b'"']).is_some();
        let width = width_without_trailing(lines(body, complete, delimiter));
        let mut lengths = lines(body, complete, delimiter).map(|line| line.cells.len());
        let is_even = width.is_some() && lengths.next().is_some_and(|header| lengths.all(|row| row == header));
        Self { delimiter, start, width, trails_evenly: is_even, has_padded_quotes, alternative_delimiter, header_doubt }
    }
}

struct Line<'t> {
    range: Range<usize>,
    cells: Vec<Cow<'t, [u8]>>,
    /// Whether a blank line precedes this line.
    follows_gap: bool,
}

impl Line<'_> {
    fn values(&self) -> impl Iterator<Item = &[u8]> {
        self.cells.iter().map(|cell| trim(cell)).filter(|cell| !cell.is_empty())
    }

    fn filled(&self) -> usize {
        self.values().count()
    }

    /// Returns the number of cells, excluding empty cells at the end of the line.
    fn extent(&self) -> usize {
        self.cells.iter().rposition(|cell| !trim(cell).is_empty()).map_or(0, |last| last + 1)
    }

    /// Returns whether the line could be a header: it has at least one text cell, and its other non-empty cells are
    /// text or years.
    fn may_be_header(&self) -> bool {
        self.values().all(|cell| !is_value(cell) || is_year(cell)) && self.values().any(|cell| !is_value(cell))
    }

    /// Returns whether the cells look like lowercase identifiers rather than a title.
    fn has_only_identifiers(&self) -> bool {
        let is_plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || *byte == b'_';
        self.values().all(|cell| cell[0].is_ascii_lowercase() && cell.iter().all(is_plain))
    }

    fn names(&self, is_named: &dyn Fn(&str) -> bool) -> bool {
        self.values().any(|cell| is_named(&String::from_utf8_lossy(cell)))
    }
}

/// Returns whether a cell is a number, a boolean or a date.
fn is_value(cell: &[u8]) -> bool {
    matches!(classify(cell), CellKind::Int | CellKind::Boolean)
        || (is_number(cell) && cell.iter().any(u8::is_ascii_digit))
        || is_moment(cell)
}

fn is_moment(cell: &[u8]) -> bool {
    MomentKind::from_cell(cell).is_some() || WrittenMoment::parse(cell).is_some()
}

fn is_year(cell: &[u8]) -> bool {
    parse_int(cell).is_some_and(|year| (1800..2200).contains(&year))
}

/// Splits `text` into records. Unless `text` is the `complete` file, a last record that may be truncated is omitted.
fn lines(text: &[u8], complete: bool, delimiter: u8) -> impl Iterator<Item = Line<'_>> {
    let (mut cursor, mut fields, mut end) = (CsvCursor::new(text, delimiter), Vec::new(), 0);
    std::iter::from_fn(move || {
        let range = cursor.next_record(&mut fields, COLUMNS_MAX + 1)?.range;
        let follows_gap = !matches!(&text[end..range.start], b"" | b"\n" | b"\r" | b"\r\n");
        end = range.end;
        let cells = fields.iter().map(|field| field.text(text)).collect();
        (complete || end < text.len()).then_some(Line { range, cells, follows_gap })
    })
}

/// Returns the index of the header line, if title lines precede it. If `is_named` is `None`, the decision depends only
/// on the lines, and not on the column names that the job uses.
fn header_below_title(lines: &[Line<'_>], is_named: Option<&dyn Fn(&str) -> bool>) -> Option<usize> {
    let is_header = |index: &usize| {
        let (above, header, below) = (&lines[..*index], &lines[*index], &lines[index + 1..]);
        let (filled, extent) = (header.filled(), header.extent());
        let fitting = below.iter().filter(|row| row.cells.len() >= extent && row.extent() <= header.cells.len());
        if !header.may_be_header() || 2 * fitting.count() < below.len() + usize::from(!below.is_empty()) {
            return false;
        }
        let adjoins = *index == 1 && !header.follows_gap;
        let has_unnamed_columns =
            adjoins && above[0].cells.len() == header.cells.len() && above[0].has_only_identifiers();
        let is_named_here = is_named.is_some_and(|is_named| header.names(is_named));
        let is_named_above =
            is_named.is_some_and(|is_named| has_unnamed_columns || above.iter().any(|line| line.names(is_named)));
        // The candidate header may be the first data row of a table with row names. A cell such as `NA` in it is then a
        // missing value, and not a column name.
        let may_be_row = adjoins && above[0].cells.len() + 1 == header.cells.len();
        let is_missing = |column: usize| may_be_row && header.cells.get(column).is_some_and(|cell| is_null_word(cell));
        let has_values = below
            .iter()
            .any(|row| (0..).zip(&row.cells).any(|(column, cell)| is_value(trim(cell)) && !is_missing(column)));
        let is_narrower = |line: &Line<'_>| {
            line.filled() < filled && (line.extent() < extent || 2 * line.filled() <= filled && filled > 2)
        };
        if above.iter().all(is_narrower) {
            let is_wide = filled > 2 && !below.is_empty() && above[0].cells.len() == 1;
            return is_named_here
                || (!is_named_above && !below.is_empty() && (has_values || header.follows_gap || is_wide));
        }
        // Lines as wide as the table, such as `Exported,2025-01-31`, count as a title only if a blank line follows them
        // and they do not look like a table themselves.
        let is_remark =
            |line: &Line<'_>| line.filled() < 2 || line.values().next().is_some_and(|cell| cell.ends_with(b":"));
        let is_no_table = filled > 1 && (is_remark(&above[0]) || !above[0].may_be_header());
        header.follows_gap && !is_named_above && (is_named_here || (is_no_table && has_values))
    };
    (1..lines.len().min(TITLE_RECORDS_MAX + 1)).find(is_header)
}

/// Returns the offset of the second line, if it may be the header of a table that semicolons or tabs split evenly, and
/// the first line, which has suggested `delimiter`, may be a title.
fn header_with_other_delimiter(
    text: &[u8],
    complete: bool,
    delimiter: u8,
    is_named: Option<&dyn Fn(&str) -> bool>,
) -> Option<usize> {
    let first = lines(text, complete, delimiter).next()?;
    if first.has_only_identifiers() || is_named.is_some_and(|is_named| first.names(is_named)) {
        return None;
    }
    b";\t".iter().filter(|sign| **sign != delimiter).find_map(|sign| {
        let own = Vec::from_iter(lines(text, complete, *sign).take(SNIFFED_RECORDS));
        let [title, header, rows @ ..] = &own[..] else { return None };
        let is_even = rows.len() > 1 && rows.iter().all(|row| row.cells.len() == header.cells.len());
        let is_table = is_even && header.filled() > 1 && header.may_be_header();
        let is_clean = || Misfits::count(&text[header.range.start..], *sign, &[delimiter]) == Misfits::default();
        (title.cells.len() == 1 && is_table && is_clean()).then_some(header.range.start)
    })
}

/// Returns whether every row begins with a row name for which the header has no field, so that rows have one field more
/// than the header.
fn lacks_row_names(lines: &[Line<'_>]) -> bool {
    let [header, rows @ ..] = lines else { return false };
    let has_name = |row: &Line<'_>| row.cells.len() == header.cells.len() + 1 && !is_value(trim(&row.cells[0]));
    rows.len() > 1 && rows.iter().all(has_name) && rows.iter().any(|row| row.extent() > header.cells.len())
}

/// Returns whether the first line looks like data: it has a number above each column of numbers, and a date above each
/// column of dates. Years and ascending numbers do not count as data, because they are common headers in wide tables.
fn starts_with_data(lines: &[Line<'_>]) -> bool {
    let [first, rows @ ..] = lines else { return false };
    let mut above_values = Vec::new();
    for (column, own) in first.cells.iter().map(|cell| trim(cell)).enumerate() {
        let cells = rows.iter().filter_map(|row| row.cells.get(column)).map(|cell| trim(cell));
        let mut cells = cells.filter(|cell| !cell.is_empty() && !is_null_word(cell)).peekable();
        let Some(is_dates) = cells.peek().map(|cell| is_moment(cell)) else { continue };
        if cells.all(is_value) {
            if !is_value(own) || is_moment(own) != is_dates {
                return false;
            }
            above_values.push(own);
        }
    }
    let ascends = |pair: &[&[u8]]| parse_float(pair[0]).zip(parse_float(pair[1])).is_some_and(|(one, next)| one < next);
    let is_series = above_values.len() > 1 && above_values.windows(2).all(ascends);
    first.filled() == first.cells.len() && !is_series && !above_values.iter().all(|cell| is_year(cell))
}

/// Returns the number of named columns, if the header or every row ends with extra fields that are all empty.
fn width_without_trailing<'t>(mut lines: impl Iterator<Item = Line<'t>>) -> Option<usize> {
    let header = lines.next()?;
    let (width, is_header_longer) = (header.extent(), header.cells.len() > header.extent());
    let mut has_rows = false;
    for row in lines {
        if row.extent() > width || (row.cells.len() <= width && !is_header_longer) {
            return None;
        }
        has_rows = true;
    }
    (width > 0 && (has_rows || is_header_longer)).then_some(width)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(text: &str, named: &str) -> TextLayout {
        TextLayout::detect(text.as_bytes(), true, None, None, Some(&|name| name == named))
    }

    #[test]
    fn header_is_found_below_titles() {
        for (title, table, delimiter) in [
            ("Sales 2025\n\n", "region,qty\nnorth,1\n", b','),
            ("Sales, 2025\n", "region;qty\nnorth;1,5\nsouth;2,5\n", b';'),
            ("Sales,,\n,,\n", "a,b,c\nx,y,z\n", b','),
            ("Exported,2025-01-31\nBy,me\n\n", "region,qty\nnorth,1\n", b','),
            ("# made by a tool\r\n", "a\tb\r\n1\t2\r\n", b'\t'),
            (",Sales,,\n", "region,2024,2025,2026\nnorth,1,2,3\n", b','),
            ("Stock\n\n", "qty\n1\n", b','),
        ] {
            let found = layout(&format!("{title}{table}"), "qty");
            assert_eq!((found.start, found.delimiter), (title.len(), delimiter), "{title}");
        }
    }

    #[test]
    fn ordinary_header_is_not_mistaken_for_a_title() {
        for text in [
            "k,v\n\na,n/a\nb,1\n",
            ",a\nx,y\nz,1\n",
            "name\nSmith, John\nDoe, Jane\n",
            "qty,,\nx,y,z\nu,v,1\n",
            "name\n\nx\ny\n",
            "a;b\nx,y,z;w\nu,v,1;2\n",
            "v\n1,5\n2,5\n",
        ] {
            assert_eq!(layout(text, "qty").start, 0, "{text}");
        }
    }

    #[test]
    fn ambiguous_header_row_is_reported() {
        for (text, doubt) in [
            ("Sales,,\nregion,qty,n\na,1,2\n", Some(HeaderDoubt::BelowTitle)),
            ("Qty,,\nAnn,x,y\nBob,3,4\n", Some(HeaderDoubt::MayBeTitle(6))),
            ("name,,\nAnn,x,y\nBob,3,4\n", Some(HeaderDoubt::MayBeTitle(7))),
            ("Sales 2025\nName;City\nAnn;Oslo\nBob;Rome\n", Some(HeaderDoubt::MayBeTitle(11))),
            ("Sales, 2025\nName;Price, EUR\nAnn;1,5\nBob;2,5\n", Some(HeaderDoubt::MayBeTitle(12))),
            ("tags\na;b\nc;d\ne;f\n", None),
            ("Id,Tags\n1,a;b\n2,c;d\n3,e;f\n", None),
            ("s1,s2\nBRCA1,NA,NA\nTP53,5,6\n", Some(HeaderDoubt::LacksRowNames)),
            ("Ann,3\nBob,4\n", Some(HeaderDoubt::MayBeData)),
            ("2025-01-31,x,3.5\n2025-02-01,y,4\n", Some(HeaderDoubt::MayBeData)),
            ("name,2024\nBob,4\n", None),
            ("name,1,2\nBob,4,3\n", None),
            ("name,2025-01-31\nBob,4\n", None),
            (",0\nBob,4\n", None),
            ("a,b\nx,1,\ny,2,\n", None),
            ("sep=;\na;b\n1;2\n", None),
        ] {
            let found = TextLayout::detect(
                text.as_bytes(),
                true,
                None,
                None,
                Some(&|name: &str| name.eq_ignore_ascii_case("qty")),
            );
            assert_eq!(found.header_doubt, doubt, "{text}");
        }
    }

    #[test]
    fn field_contents_decide_between_two_possible_delimiters() {
        for (text, delimiter, alternative) in [
            ("Name;Preis, netto\nx;2,5\ny;4,5\n", b';', None),
            ("Liste\nName;Preis, netto\nx;2,5\ny;4,5\n", b';', None),
            ("Name;Preis,netto\nx;2,5\n", b';', Some(b',')),
            ("Name, first\tage\nDoe, Jo\t3\n", b'\t', None),
            ("a,\"b;c\"\n1,\"x;y\"\n", b',', None),
            ("id,a|b\n1,2|3\n", b',', Some(b'|')),
        ] {
            let found = layout(text, "");
            assert_eq!((found.delimiter, found.alternative_delimiter), (delimiter, alternative), "{text}");
        }
    }

    #[test]
    fn excel_sep_line_sets_the_delimiter() {
        let found = layout("sep=:\r\na:b\r\n1:2\r\n", "");
        assert_eq!((found.start, found.delimiter), (5, b':'));
    }

    #[test]
    fn trailing_delimiters_are_ignored_only_if_consistent_across_rows() {
        for (text, width) in [
            ("a,b\n1,2,\n3,4,\n", Some(2)),
            ("a,b,\n1,2\n", Some(2)),
            ("a,b,,\n1,2,,\n", Some(2)),
            ("a,b\n1,2\n3,5,\n", None),
            ("a,b,\n1,2,3\n", None),
            ("a,b\n", None),
        ] {
            assert_eq!(layout(text, "").width, width, "{text}");
        }
    }
}
