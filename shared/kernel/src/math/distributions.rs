//! The beta function, and the probability distributions that are computed from it. Their parameters may differ in each
//! row.

use super::exp::exp;
use super::log::ln;
use super::odds::{self, GAMMA, LogOdds};
use super::strip::{STRIP_ROWS, STRIP_ROWS_MIN, Strip, stage};
use super::{Function1, counts, normal};

/// The range of the shape parameters of the beta and gamma distributions. Within this range, quantiles have their
/// documented accuracy.
const SHAPE_MIN: f64 = 0.05;
const SHAPE_MAX: f64 = 1e9;
/// The maximum variance of a Poisson or binomial distribution. Sampling from one builds a table of probabilities that
/// spans about 17 standard deviations.
pub const COUNT_VARIANCE_MAX: f64 = 1e6;
/// The maximum number of trials of a binomial distribution.
pub const TRIALS_MAX: u64 = 1_000_000_000_000;
/// The fuel cost of a call is `CALL_UNITS + UNITS_A_ROOT * sqrt(smaller shape)`, because the number of terms of the
/// continued fraction grows with the square root of the smaller shape parameter.
const CALL_UNITS: f64 = 1_000.0;
const UNITS_A_ROOT: f64 = 8.0;
/// A bound in ulps on the relative error of a discrete distribution's tail probability. The error grows with the
/// standard deviation and with the logarithm of the probability.
const STEP_ULPS: f64 = 128.0;
const STEP_ULPS_GROWTH: f64 = 16.0;

/// Returns whether a number is valid as a shape parameter.
pub fn is_shape(shape: &f64) -> bool {
    (SHAPE_MIN..=SHAPE_MAX).contains(shape)
}

/// A family of distributions that differ only in their parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DistributionFamily {
    /// The beta distribution, with two shapes.
    Beta,
    /// The gamma distribution, with a shape and scale 1.
    Gamma,
    /// Student's t distribution, with its degrees of freedom.
    Student,
    /// The Poisson distribution, with a mean.
    Poisson,
    /// The binomial distribution, with a number of trials and a probability.
    Binomial,
}

/// A function of two or three floats. An unused third argument is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DistributionFunction {
    /// Euler's beta function.
    Beta,
    /// The cumulative distribution function, evaluated at the first argument. The other arguments are the
    /// distribution's parameters.
    Cdf(DistributionFamily),
    /// The quantile function: the smallest value whose cumulative probability is at least the first argument.
    Quantile(DistributionFamily),
}

impl DistributionFunction {
    /// Returns how many arguments the function takes.
    pub fn arguments(self) -> usize {
        use DistributionFamily::{Beta, Binomial};
        2 + usize::from(matches!(self, Self::Cdf(Beta | Binomial) | Self::Quantile(Beta | Binomial)))
    }

    /// Returns whether the function's values are ints.
    pub fn gives_counts(self) -> bool {
        matches!(self, Self::Quantile(DistributionFamily::Poisson | DistributionFamily::Binomial))
    }

    /// Returns the fuel that a call costs, or `None` if the arguments are outside the function's domain.
    pub fn units(self, [x, a, b]: [f64; 3]) -> Option<u64> {
        let size = match self {
            Self::Beta => [x, a].iter().all(|shape| (1e-100..=1e100).contains(shape)).then_some(0.0),
            Self::Cdf(_) if x.is_nan() => None,
            Self::Quantile(DistributionFamily::Poisson) if x == 1.0 => None,
            Self::Quantile(_) if !(0.0..=1.0).contains(&x) => None,
            Self::Cdf(family) | Self::Quantile(family) => family.size(a, b),
        };
        size.map(|size| (CALL_UNITS + UNITS_A_ROOT * size.sqrt()) as u64)
    }

    /// Describes the function's domain, for messages.
    pub fn domain(self) -> String {
        let (first, family) = match self {
            Self::Beta => return "numbers from 1e-100 to 1e100".into(),
            Self::Cdf(family) => ("a number", family),
            Self::Quantile(family @ DistributionFamily::Poisson) => ("a probability below 1", family),
            Self::Quantile(family) => ("a probability", family),
        };
        let parameters = match family {
            DistributionFamily::Beta => "two shapes from 0.05 to 1e9",
            DistributionFamily::Gamma => "a shape from 0.05 to 1e9",
            DistributionFamily::Student => "0.1 to 2e9 degrees of freedom",
            DistributionFamily::Poisson => "a mean from 0 to 1e6",
            DistributionFamily::Binomial => "up to 1e12 whole trials with a probability, of a variance up to 1e6",
        };
        format!("{first} and {parameters}")
    }

    /// Evaluates the function. [`Self::units`] must have accepted the arguments.
    pub fn apply(self, [x, a, b]: [f64; 3]) -> f64 {
        match self {
            Self::Beta => exp(LogOdds::beta(x, a).ln_beta()),
            Self::Cdf(family) => family.cdf(x, a, b).clamp(0.0, 1.0),
            Self::Quantile(family) => family.quantile(x, a, b),
        }
    }

    /// Writes [`Self::apply`] of each row of `arguments` to `out`, which must have the same length.
    pub fn over(self, arguments: &[[f64; 3]], out: &mut [f64]) {
        match self {
            Self::Quantile(family) => family.try_quantiles(arguments, out),
            _ => out.fill(f64::NAN),
        }
        for (arguments, out) in arguments.iter().zip(out).filter(|(_, out)| out.is_nan()) {
            *out = self.apply(*arguments);
        }
    }
}

impl DistributionFamily {
    /// Estimates the smaller shape parameter of the underlying beta distribution, which determines the cost of a call.
    /// Returns `None` if the parameters are invalid.
    fn size(self, a: f64, b: f64) -> Option<f64> {
        let variance = |variance: f64| (0.0..=COUNT_VARIANCE_MAX).contains(&variance).then_some(variance);
        match self {
            Self::Beta => (is_shape(&a) && is_shape(&b)).then_some(a.min(b)),
            Self::Gamma => is_shape(&a).then_some(a),
            Self::Student => is_shape(&(a / 2.0)).then_some(0.5),
            Self::Poisson => variance(a),
            Self::Binomial => {
                let is_valid = (0.0..=TRIALS_MAX as f64).contains(&a) && a.fract() == 0.0 && (0.0..=1.0).contains(&b);
                if is_valid { variance(a * b * (1.0 - b)) } else { None }
            }
        }
    }

    fn cdf(self, x: f64, a: f64, b: f64) -> f64 {
        match self {
            Self::Student => {
                // The square of a Student's t variable equals the odds of a beta variable with shapes 1/2 and `a / 2`,
                // divided by the ratio of those shapes.
                let beyond = LogOdds::beta(0.5, a / 2.0).tails(2.0 * ln(x.abs()))[1] / 2.0;
                if x < 0.0 { beyond } else { 1.0 - beyond }
            }
            Self::Poisson | Self::Binomial => self.count_tails(x.floor(), a, b)[0],
            _ if x < 0.0 => 0.0,
            Self::Beta => beta_tails(x.min(1.0), a, b)[0],
            // Gamma probabilities are computed through a beta distribution. That approximation fails this far into the
            // upper tail, so return 1 directly.
            Self::Gamma if x > a * SHAPE_MAX => 1.0,
            Self::Gamma => LogOdds::gamma(a).tails(ln(x / a))[0],
        }
    }

    /// Returns `[P(X <= count), P(X > count)]` for a Poisson or binomial variable X.
    fn count_tails(self, count: f64, a: f64, b: f64) -> [f64; 2] {
        let [above, at_most] = match self {
            _ if count < 0.0 => [1.0, 0.0],
            Self::Poisson if count >= SHAPE_MAX => [0.0, 1.0],
            Self::Poisson => LogOdds::gamma(count + 1.0).tails(ln(a / (count + 1.0))),
            _ if count >= a => [0.0, 1.0],
            _ => beta_tails(b, count + 1.0, a - count),
        };
        [at_most, above]
    }

    /// Returns the mean and variance of a Poisson or binomial distribution.
    pub fn count_moments(self, a: f64, b: f64) -> [f64; 2] {
        if self == Self::Poisson { [a, a] } else { [a * b, a * b * (1.0 - b)] }
    }

    /// Returns the quantile `p` of a Poisson or binomial distribution. `is_low` returns whether the cumulative
    /// probability of a count is below `p`.
    pub fn least_count(self, p: f64, a: f64, b: f64, is_low: impl Fn(f64) -> bool) -> f64 {
        let [mean, variance] = self.count_moments(a, b);
        match self {
            _ if p == 0.0 => 0.0,
            Self::Binomial if p == 1.0 => a * b.ceil(),
            _ => search_count(mean + variance.sqrt() * normal::quantile(p), is_low),
        }
    }

    /// Writes the quantile for each row of a probability and two valid parameters, or NaN if the row must be computed
    /// on its own. A count is written only if rounding errors of the CDF cannot affect it, so it is also the result of
    /// [`Self::least_count`] with an exact comparison. The count at the probability 0 is always NaN.
    pub fn try_quantiles(self, arguments: &[[f64; 3]], out: &mut [f64]) {
        for (rows, out) in arguments.chunks(STRIP_ROWS).zip(out.chunks_mut(STRIP_ROWS)) {
            if rows.len() < STRIP_ROWS_MIN {
                out.fill(f64::NAN);
                continue;
            }
            let [p, a, b] = [0, 1, 2].map(|at| {
                let mut column = Strip::new(rows.len());
                column.iter_mut().zip(rows).for_each(|(value, row)| *value = row[at]);
                column
            });
            out.copy_from_slice(&self.strip_quantiles(&p, &a, &b));
        }
    }

    fn strip_quantiles(self, p: &Strip, a: &Strip, b: &Strip) -> Strip {
        let log_odds = |b: &Strip| odds::strips::quantiles(a, b, p, &stage!(p -> 1.0 - p));
        let exp = |d: Strip, factor: f64| Function1::Exp.over_strip(&stage!(d -> d * factor));
        match self {
            Self::Beta => {
                let power = exp(log_odds(b), -1.0);
                stage!(a, b, power -> 1.0 / (1.0 + b / a * power))
            }
            Self::Gamma => {
                let power = exp(log_odds(&Strip::filled(p.len(), GAMMA)), 1.0);
                stage!(a, power -> a * power)
            }
            Self::Student => {
                let [a, b, within, beyond] = stage!(p, a => {
                    let beyond = 2.0 * p.min(1.0 - p);
                    [0.5, a / 2.0, 1.0 - beyond, beyond]
                });
                let size = exp(odds::strips::quantiles(&a, &b, &within, &beyond), 0.5);
                stage!(p, size -> size.copysign(p - 0.5))
            }
            Self::Poisson => counts::poisson(p, a),
            Self::Binomial => counts::binomial(p, a, b),
        }
    }

    fn quantile(self, p: f64, a: f64, b: f64) -> f64 {
        match self {
            Self::Beta => 1.0 / (1.0 + b / a * exp(-log_odds(LogOdds::beta(a, b), p, 1.0 - p))),
            Self::Gamma => a * exp(log_odds(LogOdds::gamma(a), p, 1.0 - p)),
            Self::Student => {
                let beyond = 2.0 * p.min(1.0 - p);
                exp(log_odds(LogOdds::beta(0.5, a / 2.0), 1.0 - beyond, beyond) / 2.0).copysign(p - 0.5)
            }
            Self::Poisson | Self::Binomial => {
                // `p` may be exactly the cumulative probability of a count, but that probability is computed with
                // rounding error. So also accept a count that falls short of `p` by at most `slack`, the rounding error
                // of the smaller tail probability.
                let tail = p.min(1.0 - p);
                let ulps = STEP_ULPS + STEP_ULPS_GROWTH * (self.count_moments(a, b)[1].sqrt() - ln(tail));
                let slack = tail * ulps * f64::EPSILON;
                self.least_count(p, a, b, |count| {
                    let [at_most, above] = self.count_tails(count, a, b);
                    at_most < p - slack && (p <= 0.5 || 1.0 - (above - slack) < p)
                })
            }
        }
    }
}

/// Returns `[P(X < x), P(X > x)]` for a beta variable X with shapes `a` and `b`.
fn beta_tails(x: f64, a: f64, b: f64) -> [f64; 2] {
    LogOdds::beta(a, b).tails(ln(x / (1.0 - x) * (b / a)))
}

/// Returns the quantile of `distribution` that has the probability `below` below it and `above` above it. The
/// computation uses the smaller of the two probabilities, which is more precise.
fn log_odds(distribution: LogOdds, below: f64, above: f64) -> f64 {
    let tail = below.min(above);
    if tail == 0.0 { f64::INFINITY.copysign(below - above) } else { distribution.quantile(tail, above < below) }
}

/// Returns the smallest integer for which `is_low` is false. Uses exponential search from `guess`, and then bisection.
fn search_count(guess: f64, is_low: impl Fn(f64) -> bool) -> f64 {
    let mut near = guess.round().max(0.0);
    let goes_up = is_low(near);
    let mut step = if goes_up { 1.0 } else { -1.0 };
    while is_low(near + step) == goes_up {
        (near, step) = (near + step, 2.0 * step);
    }
    let (mut low, mut high) = (near.min(near + step), near.max(near + step));
    while high - low > 1.0 {
        let middle = ((low + high) / 2.0).floor();
        *(if is_low(middle) { &mut low } else { &mut high }) = middle;
    }
    high
}
