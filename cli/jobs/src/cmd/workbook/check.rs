//! `quipu check`: reports every error of a workbook, without running a pass over its table.

use super::{OpenBook, print, require_valid};
use crate::cmd::{Context, Session};
use crate::failure::{Exit, Failure};
use clap::Args;
use quipu_workbook::json_schema;
use serde_json::json;
use std::path::PathBuf;

/// Check a workbook, and report every error with its position
///
/// Reads only the first rows of the input table, to infer types. Lookup tables are read in full, to find duplicate
/// keys. Exits with 65 if there is an error.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu check sales.toml
  quipu check sales.toml march.csv -O json
  quipu check --schema > workbook.schema.json")]
pub struct CheckArgs {
    /// The workbook
    #[arg(required_unless_present = "schema")]
    book: Option<PathBuf>,

    /// A table to use instead of the workbook's input
    #[arg(value_name = "INPUT")]
    inputs: Vec<PathBuf>,

    /// Print the JSON schema of workbooks, for editors
    #[arg(long, conflicts_with = "book")]
    schema: bool,

    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain", value_parser = ["plain", "json"])]
    format: String,
}

impl CheckArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let book = if self.schema { None } else { self.book.as_ref() };
        let Some(path) = book else {
            return print(&format_args!("{:#}", json_schema()));
        };
        let session = Session::open(context).await?;
        let mut open = OpenBook::read(context, &session, path, &[]).await?;
        open.open_tables(&session, &self.inputs).await?;
        open.check_lookups(&session)?;
        let plan = open.plan(&session, Some(open.book.results()));
        if self.format == "json" {
            print(&json!({ "version": 1, "errors": plan.errors }))?;
            return if plan.errors.is_empty() { Ok(()) } else { Err(Failure::silent(Exit::Data)) };
        }
        require_valid(&session, &plan)?;
        if open.schemas.input.is_none() && !open.book.generates_rows() {
            session.ui.alert("there is no table, so column names were not checked; give one as INPUT");
        }
        print(&format_args!("{}: {} cells, no errors", path.display(), plan.cells.len()))
    }
}
