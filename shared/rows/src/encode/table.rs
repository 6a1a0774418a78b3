//! Text tables: aligned columns with two blanks between them.

use super::fields::{Fields, text, valid_json};
use super::terminal::sanitise;
use super::{ByLine, Encoder, LineEncoder};
use std::collections::HashMap;
use std::io::{self, Write};
use unicode_width::UnicodeWidthStr;

/// The number of initial rows that determine the column widths. Later rows are written immediately, so that a table of
/// any length needs little memory.
const MEASURED_ROWS: usize = 1_000;
/// A table with more columns gets no further ones. This bounds the empty cells of rows that each have their own keys.
const WIDENED_COLUMNS_MAX: usize = 1_000;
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
    Box::new(ByLine::new(RowTable::default()))
}

/// Lays out NDJSON lines as a text table, whose columns are the keys of its first rows. A key that appears after the
/// header is written starts another table.
#[derive(Default)]
struct RowTable {
    /// The table, once its columns are final.
    table: Option<TextTable>,
    waiting: Vec<Fields>,
    columns: Vec<String>,
    /// The index of each column. Indexes are valid once the columns are final.
    indexes: HashMap<String, usize>,
}

impl RowTable {
    /// Adds the row's new keys to the columns, each after the key that precedes it in the row.
    fn add_columns(&mut self, row: &Fields) {
        let keys = Vec::from_iter(row.0.iter().map(|(key, _)| key));
        let is_new = Vec::from_iter(keys.iter().map(|key| self.indexes.insert((*key).clone(), 0).is_none()));
        let mut start = 0;
        for run in is_new.chunk_by(bool::eq) {
            if run[0] {
                let previous = self.columns.iter().position(|name| start > 0 && name == keys[start - 1]);
                let at = previous.map_or(0, |previous| previous + 1);
                self.columns.splice(at..at, keys[start..start + run.len()].iter().map(|key| (*key).clone()));
            }
            start += run.len();
        }
    }

    /// Makes the columns final, and passes the waiting rows to the table.
    fn write_waiting(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let table = self.table.get_or_insert_with(|| {
            self.indexes = self.columns.iter().cloned().zip(0..).collect();
            TextTable::new(self.columns.clone())
        });
        for row in self.waiting.drain(..) {
            let mut cells = vec![String::new(); self.columns.len()];
            row.0.iter().for_each(|(key, value)| cells[self.indexes[key]] = text(value));
            table.row(cells, out)?;
        }
        Ok(())
    }
}

impl LineEncoder for RowTable {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let row: Fields = serde_json::from_slice(&valid_json(line)?)?;
        if row.0.iter().any(|(key, _)| !self.indexes.contains_key(key)) {
            if self.table.is_some() || self.columns.len() > WIDENED_COLUMNS_MAX {
                std::mem::take(self).finish(out)?;
                out.write_all(b"\n")?;
            }
            self.add_columns(&row);
        }
        self.waiting.push(row);
        if self.table.is_some() || self.waiting.len() >= MEASURED_ROWS { self.write_waiting(out) } else { Ok(()) }
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if !self.waiting.is_empty() {
            self.write_waiting(out)?;
        }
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
