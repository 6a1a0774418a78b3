//! `quipu sweep`: a formula over the cartesian product of axes.

use crate::cmd::args::{JobArgs, OutputArgs, QueryArgs, RowJobArgs};
use crate::cmd::output_args::{DatasetArgs, LimitArgs};
use crate::cmd::{Context, argv, parse};
use crate::failure::Failure;
use clap::Args;
use quipu_run::QueryRun;
use quipu_spec::job::Axis;
use quipu_spec::query::{Query, TableSource};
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
    pub(crate) job: SweepJob,
    #[command(flatten)]
    limit: LimitArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    dataset: DatasetArgs,
}

/// The formula and the grid of `sweep`, and the options of their job.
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
    pub(crate) common: RowJobArgs,
}

impl SweepArgs {
    pub fn may_have_lookups(&self) -> bool {
        !self.job.common.lookups.is_empty()
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        self.into_command()?.run(context).await
    }

    pub(crate) fn into_command(self) -> Result<QueryRun, Failure> {
        self.job.command(self.limit, self.output, self.dataset)
    }
}

impl QueryArgs for SweepJob {
    fn query(&self) -> Result<Query, Failure> {
        let points = self.from.as_ref().map(TableSource::new);
        Ok(Query { over: self.axes.clone(), points, ..self.common.query(self.formula.as_ref())? })
    }

    fn job(&self) -> &JobArgs {
        &self.common.job
    }
}
