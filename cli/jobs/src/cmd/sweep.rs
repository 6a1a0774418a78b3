//! `quipu sweep`: a formula over the cartesian product of axes.

use crate::cmd::args::{OutputArgs, RowJobArgs};
use crate::cmd::dataset::DatasetArgs;
use crate::cmd::input::InputTable;
use crate::cmd::input::TableUse;
use crate::cmd::limit::LimitArgs;
use crate::cmd::rows::RowsPlan;
use crate::cmd::{Context, Session, argv, lookup, parse, totals};
use crate::failure::Failure;
use clap::Args;
use quipu_calc::estimates::has_default_quantiles;
use quipu_spec::job::{Axis, JobKind, JobSpec, RowFormat};
use std::path::PathBuf;

/// Compute a formula for each point of a grid
///
/// The grid is the Cartesian product of the axes, and the last axis varies fastest. Points are generated as they are
/// computed, so memory use does not depend on the size of the grid.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu sweep 'x * x' --over x=0:10:2
  quipu sweep 'a * x + b' --over x=0.0:1.0/5 --over a=1,2,3 -v b=10 -O table
  quipu sweep --set 'area=x * y' --set 'round=2 * (x + y)' --over x=1:4:1 --over y=1:4:1
  quipu sweep 'math::exp(-x * x)' --over x=-6.0:6.0/10000000 --reduce sum,mean,argmax
  quipu sweep '1.0 / (x * x)' --over x=1:1000001:1 --reduce sum,variance --exact
  quipu sweep 'x % 7' --over x=0:1000000:1 --reduce 'histogram(0,7,7)' -o histogram.csv")]
pub struct SweepArgs {
    #[command(flatten)]
    pub job: SweepJob,
    #[command(flatten)]
    limit: LimitArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    dataset: DatasetArgs,
}

/// What is swept.
#[derive(Debug, Args)]
pub struct SweepJob {
    /// The formula for each point
    #[arg(value_parser = argv::formula, required_unless_present_any = ["set", "reduce", "file", "select"], conflicts_with = "set")]
    formula: Option<String>,

    /// Add an axis: a variable and its values; repeatable
    ///
    /// x=START:STOP:STEP   START, START+STEP, .. below STOP; integers if all three are
    /// x=START:STOP        integers with a step of 1
    /// x=START:STOP/COUNT  COUNT evenly spaced floats, including both ends
    /// x=log:START:STOP/COUNT  the same on a logarithmic scale
    /// x=a,b,c             these values, all of one type
    ///
    /// Numbers can use constants: x=0:2*pi/100. Points are computed in decimal: x=0:1:0.1 contains exactly 0.3.
    #[arg(long = "over", value_name = "AXIS", required_unless_present = "from", value_parser = parse::axis, verbatim_doc_comment)]
    axes: Vec<Axis>,

    /// Read the points from a table instead of a grid: one column per variable, one row per point
    #[arg(long, value_name = "FILE", conflicts_with = "axes")]
    from: Option<PathBuf>,

    #[command(flatten)]
    pub common: RowJobArgs,
}

impl SweepArgs {
    pub fn may_have_lookups(&self) -> bool {
        !self.job.common.lookups.is_empty()
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let plan = RowsPlan::new(context, &self.job.common, self.output, self.limit)?.staged(context, self.dataset)?;
        let session = Session::open(context).await?;
        let (spec, tables) = self.job.spec(context, &session, plan.rows()).await?;
        plan.reading(&tables).run(&session, spec, &self.job.common.job).await
    }
}

impl SweepJob {
    /// The job with its rows in this format, and its tables.
    pub(crate) async fn spec(
        &self,
        context: &Context,
        session: &Session,
        format: RowFormat,
    ) -> Result<(JobSpec, Vec<InputTable>), Failure> {
        let (formula, name) = (self.formula.clone().unwrap_or_default(), self.common.rows.column.clone());
        let (kind, points) = match &self.from {
            None => (JobKind::Sweep { formula, name, axes: self.axes.clone() }, None),
            Some(file) => {
                let points = lookup::open_table(
                    session,
                    &[],
                    std::slice::from_ref(file),
                    TableUse { types_all: true, ..TableUse::default() },
                )
                .await?;
                let (schema, input) = (points.schema.clone(), points.hand_over(session).await?);
                (JobKind::Map { formula, condition: None, name, schema, input }, Some(points))
            }
        };
        let mut spec = self.common.spec(context, kind, format)?;
        // The master knows a sweep by its kind, but the points of a table make a `map`.
        spec.exact_quantiles = points.is_some() && has_default_quantiles(&spec);
        let mut tables = self.common.lookups.attach(session, &mut spec, None).await?;
        let empty = points.as_ref().map_or(&[][..], |points| &points.empty);
        crate::cmd::input::fit_empty_columns(&mut spec, empty, &tables, &session.formula_limits);
        totals::bind((context, session), &mut spec, &self.common.job).await?;
        tables.extend(points);
        Ok((spec, tables))
    }
}
