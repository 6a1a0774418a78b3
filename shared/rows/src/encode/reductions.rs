//! Writes the JSON document of a job with reductions in the output format.

use super::fields::{Fields, text};
use super::sheet::SheetWriter;
use super::types::reduction_columns;
use super::{Encoder, TextTable, Verbatim, Warn};
use quipu_calc::render::record::csv_line;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{ColumnType, JobSpec, TableColumn};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::io::{self, Write};

/// How reductions are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReductionFormat {
    /// The job's JSON document unchanged, on one line.
    Json,
    /// One line per reduction.
    Plain,
    /// The columns `reduction` and `value`, with one record per number.
    Csv,
    /// The records of `Csv` as a text table, followed by the number of rows.
    Table,
}

/// Returns an encoder for the JSON document of a job with reductions.
pub fn reductions(format: ReductionFormat) -> Box<dyn Encoder> {
    match format {
        ReductionFormat::Json => Box::new(EndOfLine { inner: Verbatim, last: None }),
        _ => Box::new(Whole { format, document: Vec::new() }),
    }
}

/// Returns an encoder that writes the reductions of `spec` as an xlsx file, with the same cells as in CSV.
pub fn reductions_as_xlsx(spec: &JobSpec, limits: &FormulaLimits, warn: Warn) -> Box<dyn Encoder> {
    Box::new(Sheet { columns: reduction_columns(spec, limits), document: Vec::new(), warn })
}

struct Sheet {
    /// The names and types of the reductions, needed to recognise the dates, timestamps and decimals that JSON holds as
    /// strings.
    columns: Vec<TableColumn>,
    document: Vec<u8>,
    warn: Warn,
}

impl Sheet {
    fn type_of(&self, name: &str, value: &RawValue) -> ColumnType {
        let name = name.rsplit_once(".inputs.").map_or(name, |(_, input)| input);
        let column = self.columns.iter().find(|column| column.name == name || column.variable == name);
        match value.get().as_bytes() {
            [b'"', ..] => column.map_or(ColumnType::String, |column| column.ty),
            [b'[', ..] => ColumnType::String,
            b"true" | b"false" => ColumnType::Boolean,
            _ if value.get().contains(['.', 'e']) => ColumnType::Float,
            _ => ColumnType::Int,
        }
    }
}

impl Encoder for Sheet {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        self.document.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let document: Document = serde_json::from_slice(&self.document)?;
        let mut sheet = SheetWriter::new(vec!["reduction".into(), "value".into()])?;
        for (name, value) in document.flattened()? {
            let (ty, spelled) = (self.type_of(&name, &value), text(&value));
            let value = (value.get() != "null").then_some((ty, spelled.as_bytes()));
            sheet.row(&mut [Some((ColumnType::String, name.as_bytes())), value].into_iter())?;
        }
        sheet.finish(&mut self.warn, out)
    }
}

/// Makes sure that output ends with a line break.
struct EndOfLine {
    inner: Verbatim,
    last: Option<u8>,
}

impl Encoder for EndOfLine {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.last = bytes.last().copied().or(self.last);
        self.inner.push(bytes, out)
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        match self.last {
            Some(b'\n') | None => Ok(()),
            Some(_) => out.write_all(b"\n"),
        }
    }
}

/// Buffers the whole JSON document of reductions, which is small, and writes it in `format` at the end.
struct Whole {
    format: ReductionFormat,
    document: Vec<u8>,
}

#[derive(Deserialize)]
struct Document {
    rows: u64,
    failed: u64,
    result: Fields,
}

impl Document {
    fn flattened(&self) -> io::Result<Vec<(String, Box<RawValue>)>> {
        let mut lines = Vec::new();
        for (name, value) in &self.result.0 {
            flatten(name, value, &mut lines)?;
        }
        Ok(lines)
    }
}

impl Encoder for Whole {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        self.document.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.document.is_empty() {
            return Ok(());
        }
        let document: Document = serde_json::from_slice(&self.document)?;
        if self.format == ReductionFormat::Plain {
            return document.result.0.iter().try_for_each(|(_, value)| writeln!(out, "{}", text(value)));
        }
        let mut lines: Vec<_> = document.flattened()?.into_iter().map(|(name, value)| (name, text(&value))).collect();
        if self.format == ReductionFormat::Csv {
            out.write_all(b"reduction,value\n")?;
            return lines.iter().try_for_each(|(name, value)| out.write_all(&csv_line([name, value], b',')));
        }
        lines.push(("rows".into(), document.rows.to_string()));
        if document.failed > 0 {
            lines.push(("failed rows".into(), document.failed.to_string()));
        }
        let mut table = TextTable::new(["reduction", "value"]);
        for (name, value) in lines {
            table.row(vec![name, value], out)?;
        }
        table.finish(out)
    }
}

/// Appends one line for each number in `value`, named like `argmin.row` or `histogram(0,1,2) [0, 0.5)`.
fn flatten(name: &str, value: &RawValue, lines: &mut Vec<(String, Box<RawValue>)>) -> io::Result<()> {
    if value.get().starts_with("[{") {
        let rows: Vec<Box<RawValue>> = serde_json::from_str(value.get())?;
        return rows.iter().zip(1..).try_for_each(|(row, rank)| flatten(&format!("{name}.{rank}"), row, lines));
    }
    if !value.get().starts_with('{') {
        lines.push((name.to_owned(), value.to_owned()));
        return Ok(());
    }
    let fields: Fields = serde_json::from_str(value.get())?;
    if let (Some(edges), Some(counts)) = (fields.get("edges"), fields.get("counts")) {
        let edges: Vec<Box<RawValue>> = serde_json::from_str(edges.get())?;
        let counts: Vec<Box<RawValue>> = serde_json::from_str(counts.get())?;
        for (bin, count) in counts.iter().enumerate() {
            let edge = |i: usize| edges.get(i).map(|e| text(e)).unwrap_or_default();
            let close = if bin + 1 == counts.len() { ']' } else { ')' };
            lines.push((format!("{name} [{}, {}{close}", edge(bin), edge(bin + 1)), count.clone()));
        }
    }
    for (key, inner) in &fields.0 {
        if key != "edges" && key != "counts" {
            flatten(&format!("{name}.{key}"), inner, lines)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = r#"{"version":1,"rows":10,"failed":1,"result":{"sum":285,"mean":28.5,"argmin":{"value":0,"row":0,"inputs":{"x":0}},"histogram(0,2,2)":{"edges":[0.0,1.0,2.0],"counts":[4,5],"under":0,"over":1,"nan":0},"min":"NaN"}}"#;

    fn encoded(format: ReductionFormat) -> String {
        let mut encoder = reductions(format);
        let mut out = Vec::new();
        for chunk in DOCUMENT.as_bytes().chunks(10) {
            encoder.push(chunk, &mut out).unwrap();
        }
        encoder.finish(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn json_format_copies_the_result_document_unchanged() {
        assert_eq!(encoded(ReductionFormat::Json), format!("{DOCUMENT}\n"));
    }

    #[test]
    fn plain_format_has_one_line_per_reduction() {
        let plain = encoded(ReductionFormat::Plain);
        assert_eq!(plain.lines().take(2).collect::<Vec<_>>(), ["285", "28.5"]);
        assert_eq!(plain.lines().last(), Some("NaN"));
        assert_eq!(plain.lines().count(), 5);
    }

    #[test]
    fn tabular_formats_flatten_nested_results() {
        let csv = encoded(ReductionFormat::Csv);
        for line in [
            "reduction,value",
            "sum,285",
            "argmin.row,0",
            "argmin.inputs.x,0",
            "\"histogram(0,2,2) [0.0, 1.0)\",4",
            "\"histogram(0,2,2) [1.0, 2.0]\",5",
            "\"histogram(0,2,2).over\",1",
        ] {
            assert!(csv.lines().any(|l| l == line), "{line} in\n{csv}");
        }
        let table = encoded(ReductionFormat::Table);
        assert!(table.starts_with("reduction"), "{table}");
        assert!(table.contains("failed rows"), "{table}");
    }
}
