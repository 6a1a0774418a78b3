//! `quipu sample`: a formula over random draws.

use crate::cmd::args::{JobArgs, OutputArgs, QueryArgs, RowJobArgs};
use crate::cmd::output_args::{DatasetArgs, LimitArgs};
use crate::cmd::{Context, argv, parse};
use crate::failure::Failure;
use clap::{Args, ValueEnum};
use quipu_run::QueryRun;
use quipu_spec::job::{Axis, Correlation, Draw, SampleMethod};
use quipu_spec::query::Query;

/// Compute a formula for many random draws (Monte Carlo)
///
/// Results are reproducible: draw i of a variable depends only on the seed, the variable's name and i. The same command
/// gives the same rows on any cluster, with its options in any order.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu sample 'if(x*x + y*y <= 1.0, 4.0, 0.0)' -n 10000000 --seed 7 --reduce mean,stddev \\
      --draw 'x=uniform(0,1)' --draw 'y=uniform(0,1)'
  quipu sample 'a + b' -n 5 --seed 1 --draw 'a=integer(1,6)' --draw 'b=integer(1,6)' -O table
  quipu sample 's * math::exp(z)' -n 1_000_000 --seed 3 -v s=100.0 --draw 'z=normal(0,0.2)' \\
      --reduce 'quantile(0.05),quantile(0.95)'
  quipu sample 'a + b' -n 65536 --draw 'a=normal(5,1)' --draw 'b=lognormal(1,0.3)' \\
      --correlate a,b=0.7 --method sobol --reduce mean,stddev
  quipu sample 'x > 3' -n 100_000_000 --draw 'x=normal(0,1)' --reduce p=mean --errors \\
      --until 'stderr(p) < 0.05 * p'
  quipu sample 'a * b' -n 65536 --draw 'a=normal(5,1)' --draw 'b=uniform(1,2)' --sensitivity")]
pub struct SampleArgs {
    #[command(flatten)]
    pub(crate) job: SampleJob,
    #[command(flatten)]
    limit: LimitArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    dataset: DatasetArgs,
}

/// The formula and the random variables of `sample`, and the options of their job.
#[derive(Debug, Args)]
pub struct SampleJob {
    /// The formula for each draw
    #[arg(value_parser = argv::formula, required_unless_present_any = ["set", "reduce", "file", "select"], conflicts_with = "set")]
    formula: Option<String>,

    /// Number of draws
    #[arg(short = 'n', long = "rows", value_name = "N", value_parser = parse::count)]
    n: u64,

    /// Define a random variable; repeatable
    ///
    /// NAME=uniform(A,B)             floats from A up to B
    /// NAME=normal(MEAN,SD)          NAME=student(DF)
    /// NAME=lognormal(MU,SIGMA)      mean and deviation of the logarithm
    /// NAME=exponential(RATE)        NAME=weibull(SHAPE,SCALE)
    /// NAME=gamma(SHAPE,SCALE)       NAME=beta(A,B)
    /// NAME=triangular(LO,MODE,HI)   NAME=pert(LO,MODE,HI)
    /// NAME=gumbel(LOCATION,SCALE)   NAME=pareto(SHAPE,SCALE)
    /// NAME=loguniform(A,B)          NAME=empirical(LOOKUP.COLUMN)
    /// NAME=integer(LO,HI)           integers, both ends included
    /// NAME=poisson(MEAN)            NAME=binomial(N,P)
    /// NAME=geometric(P)             trials up to the first success
    /// NAME=discrete(W0,W1,..)       0, 1, .. in proportion to the weights
    /// NAME=choice(a,b,..)           one of these values
    /// NAME=bernoulli(P)             true with probability P
    /// NAME=truncated(DIST,LO,HI)    DIST restricted to LO..HI; one bound may be empty
    ///
    /// Except in choice, parameters and bounds can be formulas of other draws, axes and -v variables, as in
    /// x=normal(m, 0.1 * m). In a real-valued parameter, / divides as floats: bernoulli(1/6).
    ///
    /// Named parameters describe the variable itself: gumbel(mean=1500,sd=350), lognormal(p5=10,p95=80).
    /// A formula may surround one distribution: x=10 + 2 * student(5).
    #[arg(long = "draw", value_name = "DRAW", required = true, value_parser = parse::draw, verbatim_doc_comment)]
    draws: Vec<Draw>,

    /// Correlate two variables, as in x,y=0.7; repeatable
    ///
    /// The number is the correlation parameter of a Gaussian copula. For normal variables it is their correlation.
    #[arg(long = "correlate", value_name = "A,B=R", value_parser = parse::correlation)]
    correlations: Vec<Correlation>,

    /// Repeat the same draws at each point of an axis, written as for `quipu sweep`; repeatable
    #[arg(long, value_name = "AXIS", value_parser = parse::axis)]
    over: Vec<Axis>,

    /// Sampling method
    #[arg(long, value_enum, default_value_t = Method::Random)]
    method: Method,

    /// Random seed
    #[arg(long, value_name = "S", default_value_t = 0)]
    seed: u64,

    /// Add a standard error and a 95 % confidence interval to means, probabilities and quantiles
    ///
    /// A result NAME is followed by stderr(NAME), ci_low(NAME) and ci_high(NAME). Other estimates, and the methods latin
    /// and sobol, need --replicates.
    #[arg(long)]
    errors: bool,

    /// Divide the N draws into R independent parts, whose spread gives the errors; implies --errors
    #[arg(long, value_name = "R")]
    replicates: Option<u32>,

    /// Stop once the results are precise enough, as in 'stderr(p) < 0.01 * p'; N is the maximum
    ///
    /// The condition is tested at 65536, 131072, .. draws, and must hold in every group. The output equals that of a run
    /// with that number of draws.
    #[arg(long, value_name = "CONDITION")]
    until: Option<String>,

    /// Give each draw's share of the formula's variance: its first-order and total Sobol index, with errors
    ///
    /// Draws that are correlated or read each other count as one input. For D inputs, the formula is evaluated N * (D + 2)
    /// times.
    #[arg(long, conflicts_with = "reduce")]
    sensitivity: bool,

    #[command(flatten)]
    pub(crate) common: RowJobArgs,
}

/// The sampling methods.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Method {
    /// Independent draws
    Random,
    /// Latin hypercube: one draw in each of N equally likely intervals of every distribution; --correlate undoes this
    Latin,
    /// Scrambled Sobol sequence: the mean converges faster; best when N is a power of 2
    Sobol,
}

impl From<Method> for SampleMethod {
    fn from(method: Method) -> Self {
        match method {
            Method::Random => Self::Random,
            Method::Latin => Self::Latin,
            Method::Sobol => Self::Sobol,
        }
    }
}

impl SampleArgs {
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

impl QueryArgs for SampleJob {
    fn query(&self) -> Result<Query, Failure> {
        Ok(Query {
            rows: Some(self.n),
            seed: self.seed,
            draws: self.draws.clone(),
            correlations: self.correlations.clone(),
            method: self.method.into(),
            errors: self.errors,
            replicates: self.replicates,
            until: self.until.clone(),
            sensitivity: self.sensitivity,
            over: self.over.clone(),
            ..self.common.query(self.formula.as_ref())?
        })
    }

    fn job(&self) -> &JobArgs {
        &self.common.job
    }
}
