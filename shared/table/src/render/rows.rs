//! Renders generated rows (sweeps and samples) as text.

use super::layout::{computed, object_keys};
use super::padded::Prefix;
use super::{Cell, OutputCell, OutputLayout, RowText, end_csv_line, write_csv_text};
use quipu_spec::block::{Block, Column, Decimals, Values};
use quipu_spec::digits::write_units;
use quipu_spec::job::RowFormat;

/// Writes rows of inputs and computed columns.
#[derive(Clone, Debug)]
pub struct RowRenderer {
    names: Vec<String>,
    layout: OutputLayout,
    format: RowFormat,
    /// For JSON, the text before each value, such as `{"x":` and `,"y":`.
    keys: Vec<Prefix>,
}

impl RowRenderer {
    /// Creates a renderer for an output with this layout. `inputs` names the block's columns, in order.
    pub fn new(inputs: &[String], layout: &OutputLayout, format: RowFormat) -> Self {
        let names = layout.headers(|input| inputs.get(input).map_or("", String::as_str));
        let keys = object_keys(names.iter().copied());
        let names = names.into_iter().map(ToOwned::to_owned).collect();
        Self { names, layout: layout.clone(), format, keys }
    }

    /// Returns the header line if the output is CSV, and otherwise `None`.
    pub fn header(&self) -> Option<Vec<u8>> {
        (self.format == RowFormat::Csv).then(|| csv_header(self.names.iter().map(String::as_str), b','))
    }

    /// Appends the block's rows, except for the rows that the output omits. `values` has the results of each formula;
    /// nulls are written as empty or `null`. Returns false if `out` filled up first; further calls append the rest.
    pub fn render(&mut self, block: &Block, values: &[Values], out: &mut RowText) -> bool {
        let units: Vec<_> = self.layout.cells().iter().map(|cell| units_of(block, *cell)).collect();
        for row in out.rows_left(self.layout.rows(values)) {
            let start = out.len();
            if self.layout.is_hole(values, row) {
                continue;
            }
            let cell = |cell: OutputCell| match cell {
                OutputCell::Input(index) => input(block, index, row),
                OutputCell::Computed(formula) => computed(values, formula, row),
            };
            let cells = self.layout.cells().iter().copied().map(cell);
            match self.format {
                RowFormat::Csv => {
                    for ((own, units), index) in self.layout.cells().iter().zip(&units).zip(0_usize..) {
                        if index > 0 {
                            out.push(b',');
                        }
                        match units.and_then(|(units, scale)| Some((*units.get(row)?, scale))) {
                            Some((units, scale)) => write_units(out, units, scale),
                            None => cell(*own).csv(out, b','),
                        }
                    }
                    end_csv_line(out, start);
                }
                RowFormat::Ndjson => {
                    for (key, cell) in self.keys.iter().zip(cells) {
                        key.write(out);
                        cell.json(out);
                    }
                    out.extend_from_slice(b"}\n");
                }
                // `ColumnarWriter` writes the columnar formats.
                RowFormat::Parquet | RowFormat::Arrow => {}
                RowFormat::Plain => {
                    for (index, shown) in self.layout.plain().map(cell).enumerate() {
                        if index > 0 {
                            out.push(b'\t');
                        }
                        shown.plain(out);
                    }
                    out.push(b'\n');
                }
            }
            if !out.end_row(row, start) {
                return false;
            }
        }
        out.end_block()
    }
}

/// If `cell` is an input column without nulls that holds ints or 64-bit decimals, returns its unscaled values and its
/// scale.
fn units_of(block: &Block, cell: OutputCell) -> Option<(&[i64], u8)> {
    let OutputCell::Input(index) = cell else { return None };
    if block.nulls.get(index).is_some_and(Option::is_some) {
        return None;
    }
    match block.columns.get(index)? {
        Column::Int(ints) => Some((ints, 0)),
        Column::Decimal(Decimals::Scaled { units, scale: scale @ ..=18 }) => Some((units, *scale)),
        _ => None,
    }
}

fn input(block: &Block, index: usize, row: usize) -> Cell<'_> {
    let nulls = block.nulls.get(index).and_then(Option::as_ref);
    if nulls.and_then(|nulls| nulls.get(row)) == Some(&true) {
        return Cell::Null;
    }
    block.columns.get(index).map_or(Cell::Null, |column| Cell::at(column, row))
}

/// Returns a header record with its line end.
pub(super) fn csv_header<'a>(names: impl Iterator<Item = &'a str>, delimiter: u8) -> Vec<u8> {
    let mut out = Vec::new();
    for (index, name) in names.enumerate() {
        if index > 0 {
            out.push(delimiter);
        }
        write_csv_text(&mut out, name.as_bytes(), delimiter);
    }
    out.push(b'\n');
    out
}

#[cfg(test)]
mod tests {
    use super::{OutputCell, OutputLayout, RowRenderer, RowText};
    use quipu_spec::block::{Block, Column, RowState, Values};
    use quipu_spec::job::{RowFormat, Scalar};

    fn block() -> Block {
        Block {
            first_row: 4096,
            len: 4,
            columns: vec![Column::Int(vec![1, 2, 3, 4]), Column::String(["a,b", "", "c\"", "d"].into_iter().collect())],
            nulls: vec![None, Some(vec![false, false, false, true])],
            bad_rows: Vec::new(),
        }
    }

    fn values(column: Column) -> Vec<Values> {
        let states = vec![RowState::Valid, RowState::Null, RowState::Hole, RowState::Valid];
        vec![Values { first_row: 4096, column, states, errors: Vec::new() }]
    }

    fn one(inputs: usize, name: &str) -> OutputLayout {
        OutputLayout::all(inputs, vec![(0, name.into())])
    }

    fn rendered(format: RowFormat, column: Column) -> String {
        let mut renderer = RowRenderer::new(&["x".into(), "a b".into()], &one(2, "res\"ult"), format);
        let mut out = RowText::with_limit(0);
        out.extend(renderer.header().unwrap_or_default());
        let (block, values) = (block(), values(column));
        let mut capacity = 0;
        // Start without capacity, so that some rows must be rendered again.
        while !renderer.render(&block, &values, &mut out) {
            capacity += 7;
            out.set_capacity(capacity);
        }
        String::from_utf8(out.into_bytes()).unwrap()
    }

    #[test]
    fn csv_output_skips_dropped_rows() {
        assert_eq!(
            rendered(RowFormat::Csv, Column::Float(vec![1.0, 9.0, 9.0, 1e300])),
            "x,a b,\"res\"\"ult\"\n1,\"a,b\",1.0\n2,\"\",\n4,,1e300\n"
        );
    }

    #[test]
    fn ndjson_has_one_object_per_row() {
        let tuple = Scalar::Tuple(vec![Scalar::Int(1), Scalar::Float(f64::NAN)]);
        let mixed = vec![tuple, Scalar::Int(0), Scalar::Int(0), Scalar::Boolean(true)];
        assert_eq!(
            rendered(RowFormat::Ndjson, Column::Mixed(mixed)),
            "{\"x\":1,\"a b\":\"a,b\",\"res\\\"ult\":[1,\"NaN\"]}\n{\"x\":2,\"a b\":\"\",\"res\\\"ult\":null}\n{\"x\":4,\"a b\":null,\"res\\\"ult\":true}\n"
        );
    }

    #[test]
    fn plain_format_omits_input_columns() {
        let texts = Column::String(["a", "b", "c", "d e"].into_iter().collect());
        assert_eq!(rendered(RowFormat::Plain, texts), "a\n\nd e\n");
    }

    #[test]
    fn row_of_a_single_null_is_not_written_as_a_blank_line() {
        let mut renderer = RowRenderer::new(&[], &one(0, "result"), RowFormat::Csv);
        let mut out = RowText::with_limit(100);
        renderer.render(&Block::default(), &values(Column::Int(vec![1, 2, 3, 4])), &mut out);
        assert_eq!(out.into_bytes(), b"1\n\"\"\n4\n");
    }

    #[test]
    fn chosen_columns_keep_their_order() {
        let cells = vec![OutputCell::Computed(1), OutputCell::Input(0), OutputCell::Computed(0)];
        let layout = OutputLayout::chosen(cells, vec!["b".into(), "a".into()], 0);
        let mut both = values(Column::Int(vec![1, 2, 3, 4]));
        both.extend(values(Column::Boolean(vec![true, true, true, false])));
        for (format, text) in [
            (RowFormat::Csv, "b,x,a\ntrue,1,1\n,2,\nfalse,4,4\n"),
            (RowFormat::Plain, "true\t1\t1\n\t2\t\nfalse\t4\t4\n"),
            (
                RowFormat::Ndjson,
                "{\"b\":true,\"x\":1,\"a\":1}\n{\"b\":null,\"x\":2,\"a\":null}\n{\"b\":false,\"x\":4,\"a\":4}\n",
            ),
        ] {
            let mut renderer = RowRenderer::new(&["x".into(), "s".into()], &layout, format);
            let mut out = RowText::with_limit(1_000);
            out.extend(renderer.header().unwrap_or_default());
            assert!(renderer.render(&block(), &both, &mut out));
            assert_eq!(String::from_utf8(out.into_bytes()).unwrap(), text);
        }
    }

    #[test]
    fn missing_values_of_a_short_column_are_written_as_null() {
        let mut renderer = RowRenderer::new(&["x".into()], &one(1, "y"), RowFormat::Csv);
        let mut out = RowText::with_limit(100);
        renderer.render(&Block::default(), &values(Column::Int(vec![1])), &mut out);
        assert_eq!(out.into_bytes(), b",1\n\"\",\n\"\",\n");
    }
}
