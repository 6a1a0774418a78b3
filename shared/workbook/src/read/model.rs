//! Parses the sections `[draw]`, `[over]` and `[sample]`.

use super::{BookReader, TomlEntry};
use crate::model::SENSITIVITY;
use crate::{BookSpan, BookText};
use quipu_engine::source::{SourceError, parse_axis, parse_correlation, parse_draw};
use quipu_spec::error::Code;
use quipu_spec::job::{Axis, AxisValues, Correlation, SampleMethod, Scalar};

impl BookReader<'_> {
    pub(super) fn draw(&mut self, entry: &TomlEntry<'_>) {
        let draw = self.parse_named(entry, Code::BadDraw, parse_draw);
        self.book.model.draws.extend(draw);
    }

    pub(super) fn axis(&mut self, entry: &TomlEntry<'_>) {
        let axis = match entry.item.as_value().and_then(super::scalar) {
            Some(Scalar::Tuple(mut values)) => {
                let has_floats = values.iter().any(|value| matches!(value, Scalar::Float(_)));
                for value in &mut values {
                    if let Scalar::Int(int) = *value
                        && has_floats
                        && int as f64 as i128 == i128::from(int)
                    {
                        *value = Scalar::Float(int as f64);
                    }
                }
                let axis = Axis { name: entry.key.to_owned(), values: AxisValues::List(values) };
                Some((BookText { text: String::new(), at: entry.at.clone() }, axis))
            }
            _ => self.parse_named(entry, Code::BadAxis, parse_axis),
        };
        self.book.model.axes.extend(axis);
    }

    /// Parses an entry in the syntax `NAME=VALUE` of the command line.
    fn parse_named<T>(
        &mut self,
        entry: &TomlEntry<'_>,
        code: Code,
        parse: fn(&str) -> Result<T, SourceError>,
    ) -> Option<(BookText, T)> {
        let parsed = self.text(entry).and_then(|text| {
            let parsed = parse(&format!("{}={}", entry.key, text.text));
            let parsed = parsed.map_err(|error| self.book.refuse(&text.at, code, error.to_string())).ok()?;
            Some((text, parsed))
        });
        self.book.is_partial |= parsed.is_none();
        parsed
    }

    pub(super) fn sample_option(&mut self, entry: &TomlEntry<'_>) {
        use SampleMethod::{Latin, Random, Sobol};
        self.once("sample", entry);
        match entry.key {
            "rows" => {
                let float = entry.item.as_float().filter(|rows| rows.fract() == 0.0).map(|rows| rows as i64);
                let rows = entry.item.as_integer().or(float).filter(|rows| *rows > 0).map(i64::cast_unsigned);
                self.book.model.rows =
                    self.expect(entry, rows, "a positive integer, such as 1_000_000 or 1e6").or(Some(1));
            }
            "seed" => self.book.model.seed = self.count(entry, "an integer of at least 0").unwrap_or(0),
            "method" => {
                self.book.model.method = self.choice(entry, &[("random", Random), ("latin", Latin), ("sobol", Sobol)]);
            }
            "correlate" => self.texts(entry).iter().for_each(|text| self.correlate(text)),
            "errors" => self.book.model.errors = self.flag(entry),
            "replicates" => self.book.model.replicates = self.count(entry, "a number of replicates"),
            "until" => self.book.model.until = self.text(entry),
            "sensitivity" => self.book.model.sensitivity = self.flag(entry),
            _ => self.unknown(entry, "rows, seed, method, correlate, errors, replicates, until, sensitivity"),
        }
    }

    /// Reads one pair, or the file of a matrix.
    fn correlate(&mut self, written: &BookText) {
        let pairs = if written.text.ends_with(".csv") {
            let Some(path) = self.path(written) else { return };
            if self.given.insert("correlate.matrix".into(), written.at.file).is_some() {
                return self.refuse(&written.at, "a workbook has at most one correlation matrix".into());
            }
            let matrix = (self.read)(&path).map_err(|error| format!("read {path}: {error}"));
            let usage = "write a symmetric matrix with 1 on its diagonal, and the draws' names as its header";
            matrix.and_then(|text| matrix_pairs(&text).ok_or_else(|| format!("{path}: {usage}")))
        } else {
            parse_correlation(&written.text).map(|pair| vec![pair]).map_err(|error| error.to_string())
        };
        match pairs {
            Ok(pairs) => self.book.model.correlations.extend(pairs),
            Err(message) => self.book.refuse(&written.at, Code::BadDraw, message),
        }
    }

    /// Checks what depends on several sections, once all files are read.
    pub(super) fn check_model(&mut self) {
        let (book, model) = (&self.book, &self.book.model);
        let mut problems: Vec<(BookSpan, &str)> = Vec::new();
        for (name, lookup) in book.lookups.iter().filter(|(_, lookup)| lookup.keys.is_empty() && !book.is_partial) {
            if model.draws.iter().filter_map(|(_, draw)| draw.empirical()).all(|(used, _)| used != name) {
                problems.push((lookup.table.at.clone(), super::LOOKUP_USAGE));
            }
        }
        for test in book.tests.values().filter(|test| test.input.is_empty() != book.generates_rows()) {
            let message =
                if test.input.is_empty() { super::TEST_USAGE } else { "a test of generated rows has no `input`" };
            problems.push((test.at.clone(), message));
        }
        if model.sensitivity && book.groups.contains_key(SENSITIVITY) {
            problems.push((model.at.clone(), "sensitivity is the name of a result; give the group another name"));
        }
        if model.rows.is_none() && (model.has_errors() || model.sensitivity) {
            problems.push((model.at.clone(), "errors, replicates, until and sensitivity need sample.rows"));
        } else if model.has_errors() && book.groups.is_empty() && !model.sensitivity {
            problems.push((model.at.clone(), "errors, replicates and until need [reduce], a group or sensitivity"));
        }
        if let Some(until) = &model.until
            && book.groups.len() + usize::from(model.sensitivity) > 1
        {
            let message = "until chooses the number of draws for one result: [reduce], one group or sensitivity";
            problems.push((until.at.clone(), message));
        }
        problems.into_iter().for_each(|(at, message)| self.refuse(&at, message.into()));
    }
}

/// Parses a correlation matrix in CSV, and returns its non-zero pairs. A first column of row labels is optional.
fn matrix_pairs(text: &str) -> Option<Vec<Correlation>> {
    /// The maximum number of variables that a sample can correlate.
    const NAMES_MAX: usize = 64;
    /// The tolerance for comparing cells. Other programs may round a matrix's upper and lower triangles differently.
    const TOLERANCE: f64 = 1e-12;
    let mut reader = csv::ReaderBuilder::new().trim(csv::Trim::All).from_reader(text.as_bytes());
    let header = reader.headers().ok()?.clone();
    let rows: Vec<_> = reader.records().take(NAMES_MAX + 1).collect::<Result<_, _>>().ok()?;
    let labels = header.len().checked_sub(rows.len()).filter(|labels| *labels <= 1 && rows.len() > 1)?;
    let name = |index: usize| header[labels + index].to_owned();
    let cell = |row: usize, column: usize| rows[row][labels + column].parse::<f64>().ok();
    let mut pairs = Vec::new();
    for (row, record) in rows.iter().enumerate() {
        cell(row, row).filter(|r| (r - 1.0).abs() < TOLERANCE && (labels == 0 || record[0] == name(row)))?;
        for column in 0..row {
            let mirrored = cell(row, column)?;
            let r = cell(column, row).filter(|r| (r - mirrored).abs() < TOLERANCE)?;
            pairs.extend((r != 0.0).then(|| Correlation { first: name(column), second: name(row), r }));
        }
    }
    Some(pairs)
}
