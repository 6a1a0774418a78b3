//! Flags that say which results are written, where, and in which format.

use crate::cmd::flags::{choice, options_from_flags};
use crate::cmd::parse;
use crate::output::Format;
use clap::Args;
use quipu_calc::column_list::parse_headers;
use quipu_calc::table::columnar::Codec;
use quipu_run::{DatasetOptions, DirectOutput, OutputOptions, RejectOptions};
use std::path::PathBuf;

/// Where output goes and in which format.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Output")]
struct OutputFlags {
    /// Write to this file instead of standard output
    ///
    /// The file is created or replaced atomically when the job succeeds. A failure or Ctrl-C leaves it unchanged. `-`
    /// is standard output.
    #[arg(short = 'o', long, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Output format
    ///
    /// The default follows the extension of --output, then client.output. Otherwise it is plain for formulas and csv
    /// for rows; for reductions it is table on a terminal and json elsewhere.
    #[arg(short = 'O', long, value_name = "FORMAT", value_parser = choice(Format::CHOICES))]
    format: Option<Format>,

    /// Compress the output
    ///
    /// Parquet supports every codec and defaults to snappy. Arrow supports lz4 and zstd. Text supports gzip and zstd,
    /// which the extensions .gz and .zst of --output also select.
    #[arg(long, value_name = "CODEC", value_parser = Codec::NAMES.map(|(name, _)| name))]
    compression: Option<String>,

    /// Prefix CSV and TSV cells that a spreadsheet would run as formulas with '
    ///
    /// These are cells that begin with =, +, -, @, a tab or a line break, except negative numbers. Without this option
    /// they are unchanged, and writing one to a .csv or .tsv file gives a warning.
    #[arg(long)]
    escape_formulas: bool,
}

options_from_flags!(OutputArgs(OutputOptions) from OutputFlags { output, format, compression, escape_formulas });

/// How rows are written to a directory.
#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Output to a directory (-o DIR/ or -o s3://BUCKET/DIR/)")]
struct DatasetFlags {
    /// Partition rows into directories NAME=VALUE by these output columns
    #[arg(long, value_name = "NAME,..")]
    partition_by: Vec<String>,

    /// Start new files after N rows; for Parquet, at the end of the row group [default: 1048576]
    #[arg(long, value_name = "N", value_parser = |text: &str| text.parse().ok().filter(|rows: &u64| *rows > 0).ok_or("give a number of at least 1"))]
    file_rows: Option<u64>,

    /// Replace an existing dataset
    #[arg(long, conflicts_with = "append")]
    overwrite: bool,

    /// Replace only the partitions to which the job writes rows
    #[arg(long, requires = "partition_by", conflicts_with_all = ["overwrite", "append"])]
    overwrite_partitions: bool,

    /// Append to an existing dataset
    #[arg(long)]
    append: bool,

    /// Have the workers write the files, merge groups and sort rows, without the master
    ///
    /// The output must be below a directory in cluster.output_paths or a prefix in cluster.output_urls. With --direct,
    /// --file-rows counts input rows [default: as many as are expected to take 16 MiB]. It is the approximate number of
    /// groups per file with --by, and the approximate number of rows per file with --sort.
    #[arg(long)]
    direct: bool,

    /// Commit without conditional writes, for object storage that lacks them; one of two concurrent runs can be lost
    #[arg(long)]
    unsafe_commit: bool,
}

fn column_names(lists: Vec<String>) -> Vec<String> {
    lists.iter().flat_map(|list| parse_headers(list)).collect()
}

options_from_flags!(DatasetArgs(DatasetOptions) from DatasetFlags { partition_by = column_names, file_rows, overwrite, overwrite_partitions, append, direct, unsafe_commit });

/// The output of a job that no client follows.
#[derive(Debug, Args)]
#[command(next_help_heading = "Output to a directory (-o DIR/ or -o s3://BUCKET/DIR/)")]
pub(crate) struct DirectOutputArgs {
    /// Have workers write the rows to this directory and commit them (with --direct); --rows-as must be csv, ndjson or
    /// parquet
    #[arg(short = 'o', long, value_name = "DIR/")]
    output: Option<PathBuf>,

    /// The codec of Parquet files [default: snappy]
    #[arg(long, value_name = "CODEC", value_parser = Codec::NAMES.map(|(name, _)| name), requires = "output")]
    compression: Option<String>,

    #[command(flatten)]
    pub(crate) dataset: DatasetArgs,
}

impl DirectOutputArgs {
    pub(crate) fn options(&self) -> DirectOutput {
        DirectOutput {
            output: self.output.clone(),
            compression: self.compression.clone(),
            dataset: self.dataset.0.clone(),
        }
    }
}

/// How failed rows are reported when `--on-error` lets the job continue.
#[derive(Debug, Args)]
#[command(next_help_heading = "Rows")]
struct RejectFlags {
    /// Write failed rows to this CSV file, with their file, line and reason; requires --on-error null or skip
    #[arg(long, value_name = "FILE", conflicts_with = "limit")]
    rejects: Option<PathBuf>,

    /// Exit with 1 if a row failed, even with --on-error null or skip; the output is still complete
    #[arg(long, conflicts_with = "limit")]
    strict_exit: bool,
}

options_from_flags!(RejectArgs(RejectOptions) from RejectFlags { rejects, strict_exit });

/// The limit on the number of rows that are written.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct LimitArgs {
    /// Write only the first N rows or groups
    ///
    /// Without --sort or --by, the job stops once it has these rows, and a later row cannot fail it. Totals and window
    /// functions still read all rows, and so does --direct.
    #[arg(long, value_name = "N", value_parser = parse::count, help_heading = "Rows")]
    pub(crate) limit: Option<u64>,
}
