//! `quipu describe`: summarises a table's format and columns, and suggests options to read it.

use crate::cmd::Context;
use crate::cmd::args::OutputArgs;
use crate::cmd::input::InputArgs;
use crate::cmd::signals::blocking;
use crate::failure::Failure;
use crate::output::Format;
use crate::output::table::TextTable;
use clap::Args;
use quipu_calc::reduce::DISTINCT_EXACT_MAX;
use quipu_calc::render::record::csv_line;
use quipu_calc::render::write_json;
use quipu_calc::table::dataset::{ColumnSummary, TableSummary};
use quipu_dataset::ColumnStatistics;
use quipu_dataset::encode::CellType;
use quipu_dataset::{LocalTable, TableUse};
use quipu_spec::job::{ColumnType, Scalar, TableColumn, TableFormat, TableSchema};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{self, Write};

/// Maximum number of characters of a value in the human-readable table.
const SHOWN_CHARS_MAX: usize = 24;
/// Significant digits of a statistic in the human-readable table, unless its integer part has more.
const SHOWN_DIGITS: usize = 6;
const HEADER: [&str; 11] =
    ["column", "type", "nulls", "min", "max", "examples", "distinct", "mean", "q1", "median", "q3"];
/// The index of the column of example values in [`HEADER`]. The human-readable table shows that column last.
const EXAMPLES: usize = 5;
/// The types of the cells under [`HEADER`].
const HEADER_TYPES: &[CellType] = &[
    CellType::Fixed(ColumnType::String),
    CellType::Fixed(ColumnType::String),
    CellType::Fixed(ColumnType::Int),
    CellType::NamedBy(1),
    CellType::NamedBy(1),
    CellType::Fixed(ColumnType::String),
    CellType::Fixed(ColumnType::Int),
    CellType::Fixed(ColumnType::Float),
    CellType::Fixed(ColumnType::Float),
    CellType::Fixed(ColumnType::Float),
    CellType::Fixed(ColumnType::Float),
];

/// Show a table's format, columns, types, nulls and statistics
///
/// Reads all rows locally, as `quipu map` would with the same options, and suggests options that would parse the table
/// better. Each column has its range and its number of distinct values; one of numbers also has its mean and its exact
/// quartiles.
#[derive(Debug, Args)]
#[command(mut_arg("paths", |paths| paths.required(true)))]
#[command(mut_arg("shared", |shared| shared.help("Reject inputs that `quipu map --shared` would reject").long_help(None)))]
#[command(after_long_help = "\
Examples:
  quipu describe sales.csv
  quipu describe 'sales/**/*.parquet' -O json
  quipu describe report.xlsx --sheet Totals")]
pub struct DescribeArgs {
    #[command(flatten)]
    input: InputArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Description {
    format: TableFormat,
    /// Whether the input files are spreadsheets. Spreadsheets are read as CSV, so `format` does not show this.
    spreadsheet: bool,
    delimiter: Option<char>,
    files: usize,
    rows: u64,
    rows_failed: u64,
    columns: Vec<DescribedColumn>,
    notes: Vec<String>,
    /// Command-line options that would parse the table better, to be added to the options already given.
    options: Vec<String>,
}

#[derive(Serialize)]
struct DescribedColumn {
    name: String,
    variable: String,
    /// The column's type, or `None` if formulas can't read the column.
    r#type: Option<ColumnType>,
    nulls: Option<u64>,
    min: Value,
    max: Value,
    examples: Vec<Value>,
    distinct: Option<u64>,
    /// Whether `distinct` is an estimate.
    distinct_estimated: bool,
    mean: Value,
    q1: Value,
    median: Value,
    q3: Value,
}

impl DescribeArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let format = self.output.format_or(context, Format::Table)?.for_text("descriptions")?;
        self.output.refuse_codec("descriptions")?;
        let signals = context.signals.listen()?;
        let usage = TableUse { reads_all: true, calculated: Some(BTreeSet::new()), ..TableUse::default() };
        let (opener, source) = (context.table_opener(), self.input.source()?);
        let table = blocking(&signals, move || Ok(opener.open(&source, usage)?)).await?;
        let notes: Vec<String> = table.notes.iter().chain(&table.advisories).chain(&table.advice).cloned().collect();
        let (local, files) = (table.local(context.config()), table.files());
        let description = blocking(&signals, move || describe(&local, notes, files)).await?;
        let description = Description { spreadsheet: table.is_spreadsheet, ..description };
        let mut out = self.output.open_for_text(&context.ui, format, HEADER_TYPES)?;
        description.write(format, &mut out).map_err(|error| out.failure(&error))?;
        out.commit_if(|| context.ui.check_strict())
    }
}

fn describe(table: &LocalTable, mut notes: Vec<String>, files: usize) -> Result<Description, Failure> {
    let (schema, rows) = (&table.schema, table.count_rows()?);
    let (summary, statistics) = table.describe(rows)?;
    if let Some(first) = summary.first_error.as_ref().map(ToString::to_string) {
        let first = table.locate_error(&first).unwrap_or(first);
        notes.push(format!(
            "{} of {rows} rows don't fit and are not counted in the columns; first: {first}",
            summary.failed
        ));
    }
    let estimated =
        schema.columns.iter().zip(&statistics).filter(|(_, own)| own.as_ref().is_some_and(|own| own.is_estimate));
    let estimated = Vec::from_iter(estimated.map(|(column, _)| column.variable.as_str())).join(", ");
    if !estimated.is_empty() {
        notes.push(format!(
            "a distinct count above {DISTINCT_EXACT_MAX} is an estimate, typically 0.4 % off: {estimated:.400}"
        ));
    }
    let with_nans = schema.columns.iter().zip(&statistics).filter_map(|(column, own)| {
        let nans = own.as_ref()?.nans;
        (nans > 0).then(|| format!("{nans} in {}", column.variable))
    });
    let with_nans = Vec::from_iter(with_nans).join(", ");
    if !with_nans.is_empty() {
        notes.push(format!("min, max, mean and quartiles leave out NaN, unlike --reduce: {with_nans:.400}"));
    }
    Ok(Description {
        format: schema.format,
        spreadsheet: false,
        delimiter: (schema.format == TableFormat::Csv).then_some(char::from(schema.delimiter)),
        files,
        rows,
        rows_failed: summary.failed,
        options: better_options(schema, &summary),
        columns: schema.columns.iter().zip(summary.columns).zip(statistics).map(DescribedColumn::new).collect(),
        notes,
    })
}

/// Returns the `--null` and `--types` options that would parse text columns as the types that their values resemble.
fn better_options(schema: &TableSchema, summary: &TableSummary) -> Vec<String> {
    if schema.format.is_columnar() {
        return Vec::new();
    }
    let (mut nulls, mut types) = (BTreeSet::new(), Vec::new());
    for (column, summary) in schema.columns.iter().zip(&summary.columns) {
        let Some(ColumnSummary { looks_like: Some(ty), null_words, .. }) = summary else { continue };
        if *ty != ColumnType::String && (schema.format == TableFormat::Csv || null_words.is_empty()) {
            nulls.extend(null_words.iter().cloned());
            types.extend((*ty != ColumnType::Float).then(|| format!("{}={}", column.variable, ty.name())));
        }
    }
    let lists =
        [("--null", Vec::from_iter(nulls)), ("--types", types)].into_iter().filter(|(_, list)| !list.is_empty());
    lists.map(|(option, list)| format!("{option}={}", list.join(","))).collect()
}

fn json(value: &Scalar) -> Value {
    let mut text = Vec::new();
    write_json(&mut text, value);
    serde_json::from_slice(&text).unwrap_or_default()
}

impl DescribedColumn {
    fn new(((column, summary), statistics): ((&TableColumn, Option<ColumnSummary>), Option<ColumnStatistics>)) -> Self {
        let TableColumn { name, variable, ty, .. } = column.clone();
        let (r#type, nulls) = summary.as_ref().map(|summary| (ty, summary.nulls)).unzip();
        let ColumnSummary { range, examples, .. } = summary.unwrap_or_default();
        let (min, max) = range.map(|(min, max)| (json(&min), json(&max))).unwrap_or_default();
        let distinct = statistics.as_ref().map(|statistics| statistics.distinct);
        let ColumnStatistics { is_estimate: distinct_estimated, mean, quartiles, .. } = statistics.unwrap_or_default();
        let mean = mean.map(|mean| json(&mean.into())).unwrap_or_default();
        let [q1, median, q3] = quartiles.map(|all| all.map(|own| json(&own.into()))).unwrap_or_default();
        let examples = examples.iter().map(json).collect();
        Self { name, variable, r#type, nulls, min, max, examples, distinct, distinct_estimated, mean, q1, median, q3 }
    }

    /// Returns the column's cells under [`HEADER`]. With `is_for_people`, text is truncated and statistics are rounded.
    fn cells(&self, is_for_people: bool) -> Vec<String> {
        let chars_max = if is_for_people { SHOWN_CHARS_MAX } else { usize::MAX };
        let text = |value: &Value| match value {
            Value::Null => String::new(),
            Value::String(text) if text.chars().count() > chars_max => {
                text.chars().take(chars_max).chain(['…']).collect()
            }
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        let (ty, nulls) = (self.r#type.map_or("-", ColumnType::name).to_owned(), text(&self.nulls.into()));
        let examples = self.examples.iter().map(text).collect::<Vec<_>>().join(", ");
        let statistic = |value: &Value| match value.as_f64() {
            Some(number) if is_for_people => text(&rounded(number).into()),
            _ => text(value),
        };
        let distinct = text(&self.distinct.into());
        let mut cells = vec![self.variable.clone(), ty, nulls, text(&self.min), text(&self.max), examples, distinct];
        cells.extend([&self.mean, &self.q1, &self.median, &self.q3].map(statistic));
        cells
    }
}

/// Rounds to [`SHOWN_DIGITS`] significant digits. A large number keeps its whole integer part and one decimal place.
fn rounded(number: f64) -> f64 {
    let is_large = number.abs() >= 10_u32.pow(SHOWN_DIGITS as u32 - 1).into();
    let text = if is_large { format!("{number:.1}") } else { format!("{number:.*e}", SHOWN_DIGITS - 1) };
    text.parse().unwrap_or(number)
}

impl Description {
    fn write(&self, format: Format, out: &mut dyn Write) -> io::Result<()> {
        match format {
            Format::Json | Format::Ndjson => writeln!(out, "{}", serde_json::to_string(self)?),
            Format::Csv | Format::Tsv | Format::Xlsx => {
                out.write_all(&csv_line(HEADER, b','))?;
                self.columns.iter().try_for_each(|column| out.write_all(&csv_line(column.cells(false), b',')))
            }
            _ => self.write_for_people(out),
        }
    }

    fn write_for_people(&self, out: &mut dyn Write) -> io::Result<()> {
        let counted = |count: u64, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let format_name = match self.format {
            _ if self.spreadsheet => "Spreadsheet",
            TableFormat::Csv => "CSV",
            TableFormat::Ndjson => "JSON",
            TableFormat::Parquet => "Parquet",
            TableFormat::Arrow => "Arrow IPC",
        };
        let (files, columns) = (counted(self.files as u64, "file"), counted(self.columns.len() as u64, "column"));
        writeln!(out, "{format_name}, {files}, {}, {columns}", counted(self.rows, "row"))?;
        let mut header = HEADER;
        header[EXAMPLES..].rotate_left(1);
        let mut table = TextTable::new(header);
        for column in &self.columns {
            let mut cells = column.cells(true);
            cells[EXAMPLES..].rotate_left(1);
            table.row(cells, out)?;
        }
        table.finish(out)?;
        self.notes.iter().try_for_each(|note| writeln!(out, "note: {note}"))?;
        if !self.options.is_empty() {
            let words = self.options.iter().filter_map(|option| option.split_once('=')).flat_map(<[&str; 2]>::from);
            writeln!(out, "read it with: {}", shlex::try_join(words).map_err(io::Error::other)?)?;
        }
        Ok(())
    }
}
