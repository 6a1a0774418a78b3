//! The options that name an input table and say how to read it.

use crate::cmd::parse;
use clap::{Args, ValueEnum};
use quipu_dataset::{Dialect, Quote, ReadOptions, TableUse, TextEncoding, format_of_extension};
use quipu_node::config::LimitsConfig;
use quipu_spec::job::{DateOrder, TableFormat};
use std::io::Read;
use std::path::{Path, PathBuf};

/// Which table, and how to read it.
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
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    delimiter: Option<u8>,

    /// Set column types: int, float, boolean, string, date, timestamp or decimal; repeatable
    #[arg(long, value_name = "NAME=TYPE,..")]
    pub(super) types: Vec<String>,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Don't upload: every node of the cluster can open INPUT by its path
    ///
    /// INPUT must be in a directory listed in cluster.shared_paths.
    #[arg(long)]
    pub(super) shared: bool,

    /// Show the inferred types even if standard error is not a terminal
    #[arg(long)]
    pub(crate) verbose: bool,
}

impl InputArgs {
    /// Returns the options of a lookup's table: its `own`, and those of this table that fit its file.
    pub(crate) fn for_lookup(&self, mut own: Self) -> Self {
        let Some(file) = own.paths.first() else { return own };
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_csv = name.split('.').skip(1).filter_map(format_of_extension).all(|form| form == TableFormat::Csv);
        if is_csv && own.input_format.is_none() {
            let (theirs, ours) = (&mut own.dialect, &self.dialect);
            if ours.encoding.is_some() && theirs.encoding.is_none() && !starts_as_utf8(file) {
                theirs.encoding = ours.encoding;
            }
            if theirs.decimal.is_none() && theirs.thousands.is_none() {
                (theirs.decimal, theirs.thousands) = (ours.decimal, ours.thousands);
            }
            theirs.null.extend(ours.null.iter().cloned());
            theirs.date_order = theirs.date_order.or(ours.date_order);
            theirs.trim |= ours.trim;
        }
        own
    }

    /// Returns the same options without those for the spelling of numbers, if there are any.
    pub(crate) fn without_number_format(&self) -> Option<Self> {
        let mut plain = self.clone();
        plain.dialect.decimal.take().or(plain.dialect.thousands.take()).map(|_| plain)
    }

    /// Returns the first path, if the cluster gets a copy of the table or a list of its files.
    pub(crate) fn copied(&self) -> Option<&Path> {
        match &self.paths[..] {
            [one] if self.shared && one.is_file() => None,
            paths => paths.first().map(PathBuf::as_path),
        }
    }

    /// Returns the paths, and the options to open them with.
    pub(super) fn into_options(self, usage: TableUse, limits: LimitsConfig) -> (Vec<PathBuf>, ReadOptions) {
        let Self {
            paths,
            file_column,
            no_partitions,
            sheet,
            input_format,
            delimiter,
            types,
            dialect,
            shared,
            verbose: _,
        } = self;
        let format = input_format.map(TableFormat::from);
        let dialect = dialect.into();
        (
            paths,
            ReadOptions { format, delimiter, types, dialect, sheet, file_column, no_partitions, shared, usage, limits },
        )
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
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    comment: Option<u8>,

    /// CSV quote character; none treats quotes as text [default: "]
    #[arg(long, value_name = "CHARACTER", value_parser = quote)]
    quote: Option<Quote>,

    /// Treat missing cells at the end of a CSV row as empty
    #[arg(long)]
    pad: bool,

    /// Treat these values as null in a CSV table and its lookups, such as NA,NULL
    #[arg(long, value_name = "TEXT,..", value_delimiter = ',')]
    null: Vec<String>,

    /// Decimal separator in a CSV table, such as the comma in 1.234,5 [default: detected]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    decimal: Option<u8>,

    /// Thousands separator in a CSV table [default: a point if --decimal is a comma]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    thousands: Option<u8>,

    /// Order of dates such as 01/02/2025 [default: detected]
    #[arg(long, value_name = "ORDER")]
    date_order: Option<DateOrderArg>,

    /// Remove blanks around the text cells of a CSV table or sheet
    #[arg(long)]
    trim: bool,

    /// Key of a JSON document that holds its rows [default: the only one with an array of objects]
    #[arg(long, value_name = "KEY")]
    json_key: Option<String>,

    /// Text encoding, such as windows-1252; auto uses windows-1252 for text that is not UTF-8 [default: UTF-8, or
    /// UTF-16 if the first bytes indicate it]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<TextEncoding>,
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

impl From<DialectArgs> for Dialect {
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
        }
    }
}

fn quote(text: &str) -> Result<Quote, String> {
    if text == "none" { Ok(Quote(None)) } else { parse::delimiter(text).map(|quote| Quote(Some(quote))) }
}

fn encoding(name: &str) -> Result<TextEncoding, String> {
    TextEncoding::for_label(name).ok_or_else(|| {
        format!("{name:?} is not a known encoding; use one such as auto, latin1, windows-1252, utf-16le or shift_jis")
    })
}

/// Whether the start of a file is UTF-8 that is not plain ASCII, or all of a short file is UTF-8.
fn starts_as_utf8(path: &Path) -> bool {
    const BYTES_MAX: u64 = 1 << 20;
    let mut bytes = Vec::new();
    let is_read = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)).is_ok();
    let is_valid = std::str::from_utf8(&bytes).err().is_none_or(|error| error.error_len().is_none());
    is_read && is_valid && !bytes.contains(&0) && (!bytes.is_ascii() || (bytes.len() as u64) < BYTES_MAX)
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

    fn dialect(options: &str) -> Result<Dialect, clap::Error> {
        Line::try_parse_from(std::iter::once("quipu").chain(options.split_whitespace())).map(|line| line.dialect.into())
    }

    #[test]
    fn flags_reach_the_dialect() {
        let flags = "--no-header --names a,b --skip-lines 2 --comment # --quote ' --pad --null NA,- --decimal , --thousands . --encoding auto \
                     --skip-footer 1 --date-order mdy --trim --json-key data";
        let expected = Dialect {
            no_header: true,
            names: vec!["a".into(), "b".into()],
            skip_lines: Some(2),
            skip_footer: 1,
            date_order: Some(DateOrder::Mdy),
            trim: true,
            json_key: Some("data".into()),
            comment: Some(b'#'),
            quote: Some(Quote(Some(b'\''))),
            pad: true,
            null: vec!["NA".into(), "-".into()],
            decimal: Some(b','),
            thousands: Some(b'.'),
            encoding: Some(TextEncoding::Auto),
        };
        assert_eq!(dialect(flags).unwrap(), expected);
        assert_eq!(dialect("--quote none").unwrap().quote, Some(Quote(None)));
        assert_eq!(dialect("").unwrap(), Dialect::default());
    }

    #[test]
    fn unknown_encoding_is_refused() {
        assert!(dialect("--encoding klingon").is_err());
    }
}
