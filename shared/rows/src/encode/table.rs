//! Text tables: aligned columns with two blanks between them.

use super::fields::{Fields, text};
use super::terminal::sanitise;
use super::{ByLine, Encoder, LineEncoder};
use quipu_calc::table::standard_json;
use std::io::{self, Write};
use unicode_width::UnicodeWidthStr;

/// The number of initial rows that determine the column widths. Later rows are written immediately, so that a table of
/// any length needs little memory.
const MEASURED_ROWS: usize = 1_000;
const GAP: usize = 2;

/// Writes rows as aligned columns. Numbers are aligned right, and control characters are escaped.
pub struct TextTable {
    header: Vec<String>,
    waiting: Vec<Vec<String>>,
    /// For each column, its width and whether it is numeric. `None` until the first rows have been measured.
    columns: Option<Vec<(usize, bool)>>,
}

impl TextTable {
    /// Creates a table with these column names.
    pub fn new(header: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { header: header.into_iter().map(Into::into).collect(), waiting: Vec::new(), columns: None }
    }

    /// Adds a row. The first rows are buffered until the widths are known.
    pub fn row(&mut self, cells: Vec<String>, out: &mut dyn Write) -> io::Result<()> {
        match &self.columns {
            Some(columns) => write_row(&cells, columns, out),
            None => {
                self.waiting.push(cells);
                if self.waiting.len() >= MEASURED_ROWS { self.measure(out) } else { Ok(()) }
            }
        }
    }

    /// Writes the buffered rows.
    pub fn finish(mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.columns.is_none() { self.measure(out) } else { Ok(()) }
    }

    fn measure(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let columns: Vec<(usize, bool)> = (0..self.header.len())
            .map(|c| {
                let cells = || self.waiting.iter().filter_map(|row| row.get(c));
                let width = cells().map(|cell| shown(cell).width()).max().unwrap_or(0).max(self.header[c].width());
                let mut filled = cells().filter(|cell| !cell.is_empty()).peekable();
                (width, filled.peek().is_some() && filled.all(|cell| is_number(cell)))
            })
            .collect();
        write_row(&self.header, &columns, out)?;
        for row in self.waiting.drain(..) {
            write_row(&row, &columns, out)?;
        }
        self.columns = Some(columns);
        Ok(())
    }
}

fn is_number(cell: &str) -> bool {
    cell.parse::<f64>().is_ok()
}

fn shown(cell: &str) -> String {
    sanitise(cell).replace('\n', "\\n").replace('\t', "\\t")
}

fn write_row(cells: &[String], columns: &[(usize, bool)], out: &mut dyn Write) -> io::Result<()> {
    let mut line = String::new();
    for (cell, (width, right)) in cells.iter().zip(columns) {
        let cell = shown(cell);
        let fill = width.saturating_sub(cell.width());
        if *right {
            line.extend(std::iter::repeat_n(' ', fill));
        }
        line.push_str(&cell);
        line.extend(std::iter::repeat_n(' ', GAP + if *right { 0 } else { fill }));
    }
    line.truncate(line.trim_end_matches(' ').len());
    line.push('\n');
    out.write_all(line.as_bytes())
}

/// Returns an encoder that lays out results in NDJSON as a text table.
pub fn text_table() -> Box<dyn Encoder> {
    Box::new(ByLine::new(RowTable { table: None, columns: Vec::new() }))
}

/// Lays out NDJSON lines as a text table. The keys of the first object are the table's columns.
struct RowTable {
    table: Option<TextTable>,
    columns: Vec<String>,
}

impl LineEncoder for RowTable {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let row: Fields = serde_json::from_slice(&standard_json(line))?;
        if self.table.is_none() {
            self.columns = row.0.iter().map(|(name, _)| name.clone()).collect();
        }
        let table = self.table.get_or_insert_with(|| TextTable::new(self.columns.clone()));
        table.row(self.columns.iter().map(|name| row.get(name).map(text).unwrap_or_default()).collect(), out)
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.table.take().map_or(Ok(()), |table| table.finish(out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cells(row: &[&str]) -> Vec<String> {
        row.iter().map(|c| (*c).to_string()).collect()
    }

    #[test]
    fn only_numbers_are_right_aligned() {
        let mut table = TextTable::new(["name", "n"]);
        let mut out = Vec::new();
        for row in [["ab", "1"], ["数", "-20"], ["x\x1by\n", ""]] {
            table.row(cells(&row), &mut out).unwrap();
        }
        table.finish(&mut out).unwrap();
        let expected = "name          n\nab            1\n数          -20\nx\\u{1b}y\\n\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn long_text_table_prints_every_row() {
        let mut table = TextTable::new(["n"]);
        let mut out = Vec::new();
        for n in 0..3 * MEASURED_ROWS {
            table.row(vec![n.to_string()], &mut out).unwrap();
        }
        table.finish(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.lines().count(), 3 * MEASURED_ROWS + 1);
        assert_eq!(text.lines().last(), Some("2999"));
    }

    #[test]
    fn empty_table_prints_only_its_header() {
        let mut out = Vec::new();
        TextTable::new(["a", "b"]).finish(&mut out).unwrap();
        assert_eq!(out, b"a  b\n");
    }
}
