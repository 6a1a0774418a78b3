//! `quipu plot`: a job whose output is a chart.

use crate::cmd::args::OutputArgs;
use crate::cmd::{Context, map, sample, sweep};
use crate::failure::Failure;
use crate::output::Format;
use clap::Subcommand;

/// Plot groups, a histogram or a sweep, as text or SVG
///
/// Groups are drawn as bars, or as lines if there are many numeric or date keys. A sweep over one axis is a line; over
/// two axes it is several lines or a heat map. This is equivalent to the command without `plot` and with -O chart or -O
/// svg.
///
/// A sample is a histogram; with --errors, a convergence chart; with --sensitivity, a tornado chart.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu plot sweep 'math::sin(x) / x' --over x=-20.0:20.0/400
  quipu plot sweep 'x * y' --over x=-1.0:1.0/41 --over y=-1.0:1.0/41 -o saddle.svg
  quipu plot map sales.csv --reduce 'sum(price * qty)' --by region
  quipu plot sample x -n 100000 --draw 'x=normal(0,1)' --reduce 'histogram(auto,20),median'")]
pub enum PlotCommand {
    /// Plot groups, a histogram or columns of a table
    Map(Box<map::MapArgs>),
    /// Plot a formula over one or two axes
    Sweep(Box<sweep::SweepArgs>),
    /// Plot the distribution, convergence or sensitivity of a sample
    Sample(Box<sample::SampleArgs>),
}

impl PlotCommand {
    pub async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let output = self.output();
        let format = output.format_or_rendered(Format::Chart)?;
        if !format.is_chart() {
            return Err(
                Failure::usage("a chart is text or SVG").hint("give -O chart, -O svg or a file that ends in .svg")
            );
        }
        output.0.format = Some(format);
        match self {
            Self::Map(args) => args.run(context).await,
            Self::Sweep(args) => args.run(context).await,
            Self::Sample(args) => args.run(context).await,
        }
    }

    fn output(&mut self) -> &mut OutputArgs {
        match self {
            Self::Map(args) => &mut args.output,
            Self::Sweep(args) => &mut args.output,
            Self::Sample(args) => &mut args.output,
        }
    }
}
