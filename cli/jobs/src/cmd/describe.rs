//! `quipu describe`: what a table is and holds, and how to read it.

use crate::cmd::Context;
use crate::cmd::args::OutputArgs;
use crate::cmd::input::{InputArgs, InputTable, LocalTable, TableUse, blocking};
use crate::failure::Failure;
use crate::output::Format;
use crate::output::table::TextTable;
use clap::Args;
use quipu_calc::render::record::csv_line;
use quipu_calc::render::write_json;
use quipu_calc::table::dataset::{ColumnSummary, TableSummary};
use quipu_dataset::encode::CellType;
use quipu_spec::job::{ColumnType, Scalar, TableColumn, TableFormat, TableSchema};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{self, Write};

/// Characters of a value that the table for people shows.
const SHOWN_CHARS_MAX: usize = 24;
const HEADER: [&str; 6] = ["column", "type", "nulls", "min", "max", "examples"];
/// The types of the first cells under [`HEADER`].
const HEADER_TYPES: &[CellType] = &[
    CellType::Fixed(ColumnType::String),
    CellType::Fixed(ColumnType::String),
    CellType::Fixed(ColumnType::Int),
    CellType::NamedBy(1),
    CellType::NamedBy(1),
];

/// Show a table's format, columns, types, nulls and ranges
///
/// Reads all rows locally, as `quipu map` would with the same options, and suggests options that would parse the table
/// better.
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
    /// Whether the files are spreadsheets, which are read as CSV.
    spreadsheet: bool,
    delimiter: Option<char>,
    files: usize,
    rows: u64,
    rows_failed: u64,
    columns: Vec<DescribedColumn>,
    notes: Vec<String>,
    /// Arguments to add to those that were given.
    options: Vec<String>,
}

#[derive(Serialize)]
struct DescribedColumn {
    name: String,
    variable: String,
    /// None where formulas can't read it.
    r#type: Option<ColumnType>,
    nulls: Option<u64>,
    min: Value,
    max: Value,
    examples: Vec<Value>,
}

impl DescribeArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let format = self.output.format_or(context, Format::Table)?.for_text("descriptions")?;
        self.output.refuse_codec("descriptions")?;
        let signals = context.signals.listen()?;
        let usage = TableUse { reads_all: true, calculated: Some(BTreeSet::new()), ..TableUse::default() };
        let table = InputTable::open_for(&signals, &context.config().limits, self.input, usage).await?;
        let notes: Vec<String> = table.notes.iter().chain(&table.advice).cloned().collect();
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
    let summary = table.summarise(rows)?;
    if let Some(first) = summary.first_error.as_ref().map(ToString::to_string) {
        let first = table.locate_error(&first).unwrap_or(first);
        notes.push(format!(
            "{} of {rows} rows don't fit and are not counted in the columns; first: {first}",
            summary.failed
        ));
    }
    Ok(Description {
        format: schema.format,
        spreadsheet: false,
        delimiter: (schema.format == TableFormat::Csv).then_some(char::from(schema.delimiter)),
        files,
        rows,
        rows_failed: summary.failed,
        options: better_options(schema, &summary),
        columns: schema.columns.iter().zip(summary.columns).map(DescribedColumn::new).collect(),
        notes,
    })
}

/// The options with which columns of text become what they look like.
fn better_options(schema: &TableSchema, summary: &TableSummary) -> Vec<String> {
    let (mut nulls, mut types) = (BTreeSet::new(), Vec::new());
    for (column, summary) in schema.columns.iter().zip(&summary.columns).filter(|_| !schema.format.is_columnar()) {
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
    fn new((column, summary): (&TableColumn, Option<ColumnSummary>)) -> Self {
        let TableColumn { name, variable, ty, .. } = column.clone();
        let (r#type, nulls) = summary.as_ref().map(|summary| (ty, summary.nulls)).unzip();
        let ColumnSummary { range, examples, .. } = summary.unwrap_or_default();
        let (min, max) = range.map(|(min, max)| (json(&min), json(&max))).unwrap_or_default();
        Self { name, variable, r#type, nulls, min, max, examples: examples.iter().map(json).collect() }
    }

    /// Its cells under [`HEADER`], with texts cut behind so many characters.
    fn cells(&self, chars_max: usize) -> Vec<String> {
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
        vec![self.variable.clone(), ty, nulls, text(&self.min), text(&self.max), examples]
    }
}

impl Description {
    fn write(&self, format: Format, out: &mut dyn Write) -> io::Result<()> {
        match format {
            Format::Json | Format::Ndjson => writeln!(out, "{}", serde_json::to_string(self)?),
            Format::Csv | Format::Tsv | Format::Xlsx => {
                out.write_all(&csv_line(HEADER, b','))?;
                self.columns.iter().try_for_each(|column| out.write_all(&csv_line(column.cells(usize::MAX), b',')))
            }
            _ => self.write_for_people(out),
        }
    }

    fn write_for_people(&self, out: &mut dyn Write) -> io::Result<()> {
        let counted = |count: u64, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let form = match self.format {
            _ if self.spreadsheet => "Spreadsheet",
            TableFormat::Csv => "CSV",
            TableFormat::Ndjson => "JSON",
            TableFormat::Parquet => "Parquet",
            TableFormat::Arrow => "Arrow IPC",
        };
        let (files, columns) = (counted(self.files as u64, "file"), counted(self.columns.len() as u64, "column"));
        writeln!(out, "{form}, {files}, {}, {columns}", counted(self.rows, "row"))?;
        let mut table = TextTable::new(HEADER);
        self.columns.iter().try_for_each(|column| table.row(column.cells(SHOWN_CHARS_MAX), out))?;
        table.finish(out)?;
        self.notes.iter().try_for_each(|note| writeln!(out, "note: {note}"))?;
        if !self.options.is_empty() {
            let words = self.options.iter().filter_map(|option| option.split_once('=')).flat_map(<[&str; 2]>::from);
            writeln!(out, "read it with: {}", shlex::try_join(words).map_err(io::Error::other)?)?;
        }
        Ok(())
    }
}
