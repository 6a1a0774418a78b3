//! `quipu map`: a formula over each row of a table.

use crate::cmd::args::{OutputArgs, RowJobArgs};
use crate::cmd::input::{InputArgs, InputTable};
use crate::cmd::rows::RowsPlan;
use crate::cmd::{Context, Session, argv, parse};
use crate::failure::Failure;
use clap::Args;
use quipu_calc::program::JobProgram;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowFormat, Scalar, TableInput};
use std::path::Path;

/// Compute a formula for each row of a table
///
/// Columns are variables. The output has the table's columns and the computed one. Types are inferred from the first
/// 10,000 rows and shown; a later cell that does not fit fails its row. An empty cell is null, and what
/// is computed from null is null.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu map 'price * qty * (1.0 - discount)' sales.csv --as revenue -o revenue.csv
  quipu map 'price * qty' sales.csv --where 'country == \"IS\"' --reduce sum,mean
  quipu map sales.csv --set 'revenue=price * qty' --set 'margin=revenue - cost' --select item,margin
  quipu map 'a + b' log.ndjson --types a=float -O ndjson
  quipu map 'price * qty' sales.csv --null-as qty=1
  zcat big.csv.gz | quipu map 'x * 2' - -o doubled.csv

A file named by --output is replaced; until the job has succeeded, what stands there stays.")]
pub(crate) struct MapArgs {
    #[command(flatten)]
    job: MapJob,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// What is mapped.
#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct MapJob {
    /// Computed for each row
    #[arg(value_parser = argv::formula, required_unless_present_any = ["set", "reduce"], conflicts_with = "set")]
    formula: Option<String>,

    /// Leave out rows for which this formula is not true
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,

    /// Take a value for the empty cells of a column, such as price=0; repeats
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse::binding)]
    null_as: Vec<(String, Scalar)>,

    #[command(flatten)]
    input: InputArgs,
    #[command(flatten)]
    pub(crate) common: RowJobArgs,
}

impl MapArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let plan = RowsPlan::new(context, &self.job.common, self.output)?;
        let session = Session::open(context).await?;
        // The table may be a temporary file, so it lives until the job has ended.
        let (spec, _table) = self.job.spec(context, &session, plan.rows()).await?;
        plan.run(&session, spec, &self.job.common.job).await
    }
}

impl MapJob {
    /// The table, unless the cluster reads it in its place.
    pub(crate) fn copied_input(&self) -> Option<&Path> {
        self.input.copied()
    }

    /// The job with its rows in this format, and its table.
    pub(crate) async fn spec(
        &self,
        context: &Context,
        session: &Session,
        format: RowFormat,
    ) -> Result<(JobSpec, InputTable), Failure> {
        let column = &self.common.rows.column;
        let names = match self.formula {
            Some(_) => vec![column.clone()],
            None => self.common.columns.names().cloned().collect(),
        };
        let table = InputTable::open(session, &self.input, names).await?;
        table.tell(session, self.input.verbose);
        let kind = JobKind::Map {
            formula: self.formula.clone().unwrap_or_default(),
            condition: self.condition.clone(),
            name: column.clone(),
            schema: table.schema.clone(),
            // Handing it over may take long, so it comes last.
            input: TableInput::Shared { path: String::new(), version: None },
        };
        let mut spec = self.common.spec(context, kind, format)?;
        let is_column = |name: &str| table.schema.columns.iter().any(|column| column.variable == name);
        if let Some((name, _)) = spec.bindings.iter().find(|(name, _)| is_column(name)) {
            return Err(Failure::usage(format!("{name} is a column of the table and given with -v too"))
                .hint("drop one of both; --null-as gives its empty cells a value"));
        }
        if let Some((name, _)) = self.null_as.iter().find(|(name, _)| !is_column(name)) {
            return Err(Failure::usage(format!("--null-as: the table has no column {name}")));
        }
        // Bound to a column, a value stands for its nulls.
        spec.bindings.extend(self.null_as.iter().cloned());
        fit_empty_columns(&mut spec, &table.empty, &session.formula_limits);
        if let JobKind::Map { input, .. } = &mut spec.kind {
            *input = table.hand_over(session).await?;
        }
        Ok((spec, table))
    }
}

/// Columns without a value so far are taken as strings; where the formulas don't take these, they are numbers.
fn fit_empty_columns(spec: &mut JobSpec, empty: &[usize], limits: &FormulaLimits) {
    let fits = |spec: &JobSpec| JobProgram::compile(spec, limits, TierChoice::Auto).is_ok();
    if empty.is_empty() || fits(spec) {
        return;
    }
    let mut other = spec.clone();
    if let JobKind::Map { schema, .. } = &mut other.kind {
        empty.iter().for_each(|place| schema.columns[*place].ty = ColumnType::Float);
    }
    if fits(&other) {
        *spec = other;
    }
}
