//! Workbooks on the command line: `quipu run`, `quipu check` and `quipu explain`.

mod check;
mod explain;

pub use check::CheckArgs;
pub(crate) use explain::{as_dot, as_table};
pub use quipu_run::workbook::WorkbookDir;
pub(crate) use quipu_run::workbook::{OpenBook, require_valid};

use crate::cmd::args::{JobArgs, OutputArgs};
use crate::cmd::output_args::DatasetArgs;
use crate::cmd::{Context, parse};
use crate::failure::Failure;
use clap::Args;
use quipu_run::workbook::{WorkbookCommand, print};
use quipu_spec::job::Scalar;
use std::path::PathBuf;

/// Run a workbook: a TOML file of formulas, draws, lookups, totals and groups that refer to each other
///
/// Its results are `rows`, `reduce`, `sensitivity` and each group. Those with a file under `[output]` are written there once all
/// passes have succeeded. If there is none, or with --show, -o or -O, one result is written as by `quipu map`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu run sales.toml
  quipu run sales.toml march.csv -v vat=0.11 --show region -O table
  quipu run sales.toml s3://lake/days/ -o s3://lake/sales/ --direct
  quipu run sales.toml --test

A workbook (docs/WORKBOOKS.md):
  input.paths = ['sales.csv']
  set.revenue = 'price * qty'
  set.share = 'revenue / region.total'
  group.region.total = 'sum(revenue)'")]
pub struct WorkbookArgs {
    /// The workbook
    book: PathBuf,

    /// A table to use instead of the workbook's input
    #[arg(value_name = "INPUT")]
    inputs: Vec<PathBuf>,

    /// Override a variable of the workbook; repeatable
    #[arg(short = 'v', long = "var", value_name = "NAME=VALUE", value_parser = parse::binding)]
    vars: Vec<(String, Scalar)>,

    /// Compute only this result: rows, reduce, sensitivity, or the name of a group
    #[arg(long, value_name = "RESULT")]
    show: Option<String>,

    /// Run the workbook's tests instead (exit code 1 if one fails)
    #[arg(long, conflicts_with_all = ["inputs", "show", "shared", "output", "format"])]
    test: bool,

    /// Don't upload: every node of the cluster can open the input by its path
    ///
    /// The input must be in a directory listed in cluster.shared_paths.
    #[arg(long)]
    shared: bool,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    dataset: DatasetArgs,

    #[command(flatten)]
    job: JobArgs,
}

impl WorkbookArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { book, inputs, vars, show, test, shared, output, dataset, job } = self;
        let (name, deadline_ms, queue) = (job.name(), job.deadline_ms(), job.queue()?);
        let (output, dataset, job) = (output.0, dataset.0, job.options());
        WorkbookCommand { book, inputs, vars, show, test, shared, output, dataset, job, name, deadline_ms, queue }
            .run(context)
            .await
    }
}
