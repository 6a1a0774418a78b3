//! Renders the rows of a columnar table, with computed columns, as text.

use super::layout::{computed, object_keys, own_names};
use super::padded::Prefix;
use super::text_column::TextColumn;
use super::{OutputCell, OutputLayout, RowText, end_csv_line};
use arrow_array::RecordBatch;
use quipu_spec::block::{RowState, Values};
use quipu_spec::job::{RowFormat, TableSchema};
use std::iter::{once, repeat};

/// Writes a columnar table's rows and computed columns as text.
#[derive(Clone, Debug)]
pub struct ColumnsRenderer {
    format: RowFormat,
    /// Input columns are identified by their indexes in a batch.
    layout: OutputLayout,
    /// The columns that the format shows, each with the text before its value: a separator, or a key such as `,"y":`.
    cells: Vec<(Prefix, OutputCell)>,
}

impl ColumnsRenderer {
    /// Creates a renderer for a table of `schema`, and an output with this layout and format. `decoded` lists the
    /// columns of each batch, in order.
    pub fn new(schema: &TableSchema, layout: &OutputLayout, decoded: &[usize], format: RowFormat) -> Self {
        let names = own_names(schema);
        let keys = object_keys(layout.headers(|input| names.get(input).copied().unwrap_or_default()).into_iter());
        let layout = layout.with_inputs_at(|input| decoded.binary_search(&input).ok());
        let separators = |text: &[u8]| once(Prefix::new(Vec::new())).chain(repeat(Prefix::new(text.to_vec())));
        let cells = match format {
            RowFormat::Ndjson => keys.into_iter().zip(layout.cells().iter().copied()).collect(),
            RowFormat::Plain => separators(b"\t").zip(layout.plain()).collect(),
            _ => separators(b",").zip(layout.cells().iter().copied()).collect(),
        };
        Self { format, layout, cells }
    }

    /// Appends the rows of a block that was decoded as `batch`, except for the rows that the output omits. `values` has
    /// the results of each formula. Returns false if `out` filled up first; further calls append the rest.
    pub fn render(&self, batch: &RecordBatch, values: &[Values], out: &mut RowText) -> bool {
        match self.format {
            RowFormat::Csv => self.render_as(RowFormat::Csv, batch, values, out),
            RowFormat::Ndjson => self.render_as(RowFormat::Ndjson, batch, values, out),
            RowFormat::Plain => self.render_as(RowFormat::Plain, batch, values, out),
            // `ColumnarWriter` writes the columnar formats.
            RowFormat::Parquet | RowFormat::Arrow => out.end_block(),
        }
    }

    /// Inlining gives each format a loop of its own.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn render_as(&self, format: RowFormat, batch: &RecordBatch, values: &[Values], out: &mut RowText) -> bool {
        let columns = Vec::from_iter(batch.columns().iter().map(|array| TextColumn::new(array.as_ref())));
        let states = self.layout.states(values);
        for row in out.rows_left(states.len()).filter(|row| states[*row] != RowState::Hole) {
            let start = out.len();
            for (prefix, cell) in &self.cells {
                prefix.write(out);
                match (*cell, format) {
                    (OutputCell::Input(column), _) => columns[column].write(format, out, row),
                    (OutputCell::Computed(formula), RowFormat::Csv) => computed(values, formula, row).csv(out, b','),
                    (OutputCell::Computed(formula), RowFormat::Ndjson) => computed(values, formula, row).json(out),
                    (OutputCell::Computed(formula), _) => computed(values, formula, row).plain(out),
                }
            }
            match format {
                RowFormat::Csv => end_csv_line(out, start),
                RowFormat::Ndjson => out.extend_from_slice(b"}\n"),
                _ => out.push(b'\n'),
            }
            if !out.end_row(row, start) {
                return false;
            }
        }
        out.end_block()
    }
}
