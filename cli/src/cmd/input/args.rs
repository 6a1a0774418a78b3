//! The options that name an input table and say how to read it.

use crate::cmd::parse;
use clap::{Args, ValueEnum};
use quipu_dataset::{Dialect, Quote, ReadOptions, TableUse, TextEncoding, format_of_extension};
use quipu_node::config::LimitsConfig;
use quipu_spec::job::TableFormat;
use std::path::{Path, PathBuf};

/// Which table, and how to read it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Input")]
pub(crate) struct InputArgs {
    /// The table: files, folders, patterns such as 'sales/**/*.parquet', or URLs; - is standard input
    ///
    /// CSV, JSON, Parquet, Arrow IPC, xlsx or ods; text may be compressed (gzip, zstd, bzip2, xz). URLs begin with s3, gs, az,
    /// http or https. Files follow each other in the order of their names, and folders such as year=2024 are columns.
    #[arg(value_name = "INPUT")]
    pub(crate) paths: Vec<PathBuf>,

    /// Add a column with the name of each row's file
    #[arg(long, value_name = "NAME")]
    file_column: Option<String>,

    /// Don't take folders such as year=2024 as columns
    #[arg(long)]
    no_partitions: bool,

    /// Sheet of a workbook, by its name or its number [default: the first]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,

    /// Form of the table; without it, its ending or its first character tells
    #[arg(long, value_name = "FORM")]
    input_format: Option<InputFormat>,

    /// Separator of a CSV table, such as ';' or tab [default: what its first rows have of , ; tab and |]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    delimiter: Option<u8>,

    /// Set types of columns: int, float, boolean, string, date or timestamp; repeats
    #[arg(long, value_name = "NAME=TYPE,..")]
    pub(super) types: Vec<String>,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Don't upload: every node of the cluster can open INPUT by its path
    ///
    /// The cluster allows that for the folders of cluster.shared_paths.
    #[arg(long)]
    pub(super) shared: bool,

    /// Show types and notes even where standard error is no terminal
    #[arg(long)]
    pub(crate) verbose: bool,
}

impl InputArgs {
    /// Returns the options that also apply to a lookup table.
    pub(crate) fn options_of_lookup(&self, file: &Path) -> Vec<String> {
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_csv = name.split('.').skip(1).filter_map(format_of_extension).all(|form| form == TableFormat::Csv);
        self.dialect.null.iter().filter(|_| is_csv).map(|word| format!("--null={word}")).collect()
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

/// Forms of a table.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum InputFormat {
    /// Comma-separated values with a header
    Csv,
    /// One JSON object a line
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

/// How a table is written, where it is not as the cluster reads it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Input")]
struct DialectArgs {
    /// The first row of a CSV table is data; its columns are c1, c2, ..
    #[arg(long)]
    no_header: bool,

    /// Names for the columns of a CSV table without a header
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    names: Vec<String>,

    /// Leave out so many lines at the start
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip_lines: u64,

    /// Leave out lines of a CSV table that begin with this character
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    comment: Option<u8>,

    /// What stands around cells of a CSV table; none where quotes are text [default: "]
    #[arg(long, value_name = "CHARACTER", value_parser = quote)]
    quote: Option<Quote>,

    /// Take cells that a row of a CSV table lacks at its end as empty
    #[arg(long)]
    pad: bool,

    /// Take these cells of a CSV table, and of its lookups, as empty, such as NA,NULL
    #[arg(long, value_name = "TEXT,..", value_delimiter = ',')]
    null: Vec<String>,

    /// What stands before the fraction of a number in a CSV table, as the comma in 1.234,5
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    decimal: Option<u8>,

    /// What stands between thousands in a CSV table [default: a point where --decimal is a comma]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    thousands: Option<u8>,

    /// Encoding of the text, such as windows-1252; auto takes that one for what is not UTF-8 [default: UTF-8, or UTF-16 where
    /// its first bytes say so]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<TextEncoding>,
}

impl From<DialectArgs> for Dialect {
    fn from(args: DialectArgs) -> Self {
        let DialectArgs { no_header, names, skip_lines, comment, quote, pad, null, decimal, thousands, encoding } =
            args;
        Self { no_header, names, skip_lines, comment, quote, pad, null, decimal, thousands, encoding }
    }
}

fn quote(text: &str) -> Result<Quote, String> {
    if text == "none" { Ok(Quote(None)) } else { parse::delimiter(text).map(|quote| Quote(Some(quote))) }
}

fn encoding(name: &str) -> Result<TextEncoding, String> {
    TextEncoding::for_label(name).ok_or_else(|| {
        format!(
            "{name:?} is no encoding that is known here; write auto, latin1, windows-1252, utf-16le, shift_jis or the like"
        )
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

    fn dialect(options: &str) -> Result<Dialect, clap::Error> {
        Line::try_parse_from(std::iter::once("quipu").chain(options.split_whitespace())).map(|line| line.dialect.into())
    }

    #[test]
    fn flags_reach_the_dialect() {
        let flags = "--no-header --names a,b --skip-lines 2 --comment # --quote ' --pad --null NA,- --decimal , --thousands . --encoding auto";
        let expected = Dialect {
            no_header: true,
            names: vec!["a".into(), "b".into()],
            skip_lines: 2,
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
