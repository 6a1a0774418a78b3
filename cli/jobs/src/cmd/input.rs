//! The options that name an input table and say how to read it.

use crate::cmd::parse;
use crate::failure::Failure;
use clap::{Args, ValueEnum};
use quipu_dataset::TextEncoding;
use quipu_spec::job::{DateOrder, TableFormat};
use quipu_spec::query::{AsciiChar, CsvQuote, TableSource};
use std::path::PathBuf;

/// The input table, and the options for reading it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Input")]
pub(crate) struct InputArgs {
    /// The input table: files, directories, patterns such as 'sales/**/*.parquet', or URLs; - is standard input
    ///
    /// CSV, JSON, Parquet, Arrow IPC, xlsx or ods; text may be compressed (gzip, zstd, bzip2, xz). URLs begin with s3,
    /// gs, az, http or https. Files are read in name order, and directories such as year=2024 become columns.
    #[arg(value_name = "INPUT")]
    pub(crate) paths: Vec<PathBuf>,

    /// Add a column with the name of each row's file
    #[arg(long, value_name = "NAME")]
    file_column: Option<String>,

    /// Don't turn directories such as year=2024 into columns
    #[arg(long)]
    no_partitions: bool,

    /// Sheet of a spreadsheet, by name or number [default: the first visible one with values]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,

    /// Input format; by default, detected from the file extension or the first character
    #[arg(long, value_name = "FORMAT")]
    input_format: Option<InputFormat>,

    /// CSV delimiter, such as ';' or tab [default: detected among , ; tab and |]
    #[arg(long, value_name = "CHARACTER")]
    delimiter: Option<AsciiChar>,

    /// Set column types: int, float, boolean, string, date, timestamp or decimal; repeatable
    #[arg(long, value_name = "NAME=TYPE,..")]
    types: Vec<String>,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Don't upload: every node of the cluster can open INPUT by its path
    ///
    /// INPUT must be in a directory listed in cluster.shared_paths.
    #[arg(long)]
    pub(crate) shared: bool,

    /// Show the inferred types even if standard error is not a terminal
    #[arg(long)]
    pub(crate) verbose: bool,
}

impl InputArgs {
    pub(crate) fn source(&self) -> Result<TableSource, Failure> {
        let Self { paths, file_column, no_partitions, sheet, input_format, delimiter, types, dialect, shared, .. } =
            self.clone();
        Ok(TableSource {
            paths,
            shared,
            format: input_format.map(TableFormat::from),
            types: parse::column_types(&types).map_err(|error| Failure::usage(error.to_string()))?,
            file_column,
            no_partitions,
            sheet,
            delimiter,
            ..dialect.into()
        })
    }
}

/// Input formats.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum InputFormat {
    /// Comma-separated values with a header
    Csv,
    /// One JSON object per line
    Ndjson,
    /// Apache Parquet
    Parquet,
    /// An Arrow IPC file
    Arrow,
}

impl From<InputFormat> for TableFormat {
    fn from(format: InputFormat) -> Self {
        match format {
            InputFormat::Csv => Self::Csv,
            InputFormat::Ndjson => Self::Ndjson,
            InputFormat::Parquet => Self::Parquet,
            InputFormat::Arrow => Self::Arrow,
        }
    }
}

/// Options for text tables that differ from the default CSV dialect.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Input")]
struct DialectArgs {
    /// The first row of a CSV table is data; its columns are c1, c2, ..
    #[arg(long)]
    no_header: bool,

    /// Names for the columns of a CSV table without a header
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    names: Vec<String>,

    /// Skip the first N lines [default: titles above the header]
    #[arg(long, value_name = "N")]
    skip_lines: Option<u64>,

    /// Skip the last N rows of each CSV file or sheet, such as a row of totals
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip_footer: u8,

    /// Skip CSV lines that begin with this character
    #[arg(long, value_name = "CHARACTER")]
    comment: Option<AsciiChar>,

    /// CSV quote character; none treats quotes as text [default: "]
    #[arg(long, value_name = "CHARACTER")]
    quote: Option<CsvQuote>,

    /// Treat missing cells at the end of a CSV row as empty
    #[arg(long)]
    pad: bool,

    /// Treat these values as null in a CSV table and its lookups, such as NA,NULL
    #[arg(long, value_name = "TEXT,..", value_delimiter = ',')]
    null: Vec<String>,

    /// Decimal separator in a CSV table, such as the comma in 1.234,5 [default: detected]
    #[arg(long, value_name = "CHARACTER")]
    decimal: Option<AsciiChar>,

    /// Thousands separator in a CSV table [default: a point if --decimal is a comma]
    #[arg(long, value_name = "CHARACTER")]
    thousands: Option<AsciiChar>,

    /// Order of dates such as 01/02/2025 [default: detected]
    #[arg(long, value_name = "ORDER")]
    date_order: Option<DateOrderArg>,

    /// Remove blanks around the text cells of a CSV table or sheet
    #[arg(long)]
    trim: bool,

    /// Key of a JSON document that holds its rows, or '' if each object is a row [default: the only one with an array of
    /// objects]
    #[arg(long, value_name = "KEY")]
    json_key: Option<String>,

    /// Text encoding, such as windows-1252; auto uses windows-1252 for text that is not UTF-8 [default: UTF-8, or
    /// UTF-16 if the first bytes indicate it]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<String>,
}

/// Orders of dates.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum DateOrderArg {
    /// Day, month, year
    Dmy,
    /// Month, day, year
    Mdy,
    /// Year, month, day
    Ymd,
}

impl From<DialectArgs> for TableSource {
    fn from(args: DialectArgs) -> Self {
        Self {
            no_header: args.no_header,
            names: args.names,
            skip_lines: args.skip_lines,
            skip_footer: args.skip_footer,
            comment: args.comment,
            quote: args.quote,
            pad: args.pad,
            null: args.null,
            decimal: args.decimal,
            thousands: args.thousands,
            date_order: args.date_order.map(|order| match order {
                DateOrderArg::Dmy => DateOrder::Dmy,
                DateOrderArg::Mdy => DateOrder::Mdy,
                DateOrderArg::Ymd => DateOrder::Ymd,
            }),
            trim: args.trim,
            json_key: args.json_key,
            encoding: args.encoding,
            ..Self::default()
        }
    }
}

fn encoding(name: &str) -> Result<String, String> {
    TextEncoding::for_label(name).map(|_| name.to_owned()).ok_or_else(|| {
        format!("{name:?} is not a known encoding; use one such as auto, latin1, windows-1252, utf-16le or shift_jis")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        dialect: DialectArgs,
    }

    fn dialect(options: &str) -> Result<TableSource, clap::Error> {
        Line::try_parse_from(std::iter::once("quipu").chain(options.split_whitespace())).map(|line| line.dialect.into())
    }

    #[test]
    fn flags_set_dialect_fields() {
        let flags = "--no-header --names a,b --skip-lines 2 --comment # --quote ' --pad --null NA,- --decimal , --thousands . --encoding auto \
                     --skip-footer 1 --date-order mdy --trim --json-key data";
        let expected = TableSource {
            no_header: true,
            names: vec!["a".into(), "b".into()],
            skip_lines: Some(2),
            skip_footer: 1,
            date_order: Some(DateOrder::Mdy),
            trim: true,
            json_key: Some("data".into()),
            comment: Some(AsciiChar(b'#')),
            quote: Some(CsvQuote(Some(AsciiChar(b'\'')))),
            pad: true,
            null: vec!["NA".into(), "-".into()],
            decimal: Some(AsciiChar(b',')),
            thousands: Some(AsciiChar(b'.')),
            encoding: Some("auto".into()),
            ..TableSource::default()
        };
        assert_eq!(dialect(flags).unwrap(), expected);
        assert_eq!(dialect("--quote none").unwrap().quote, Some(CsvQuote(None)));
        assert_eq!(dialect("").unwrap(), TableSource::default());
    }

    #[test]
    fn unknown_encoding_is_refused() {
        assert!(dialect("--encoding klingon").is_err());
    }
}
