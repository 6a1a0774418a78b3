//! Quantile functions (inverse cumulative distribution functions).
//!
//! A probability is given as its smaller [`Tail`], which keeps precision near both 0 and 1.

use super::error::DistributionError;
use super::odds_table::{OCTAVES, OCTAVES_MAX, OddsTable};
use super::steps::Steps;
use quipu_kernel::math::odds::LogOdds;
use quipu_kernel::math::{Function1, normal};
use quipu_spec::job::Distribution;

/// 2^-52: the spacing of the probabilities of draws.
const SPACING: f64 = 1.0 / 4_503_599_627_370_496.0;

/// A probability, represented by its smaller tail: the probability below a quantile or above it, whichever is at most
/// 1/2.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    pub(super) p: f64,
    pub(super) above: bool,
}

impl Tail {
    /// A lower and an upper tail that are more extreme than any tail that a random word yields.
    pub(super) const ENDS: [Self; 2] =
        [Self { p: SPACING / 4.0, above: false }, Self { p: SPACING / 4.0, above: true }];

    /// Converts a random word to the probability (k + 1/2) / 2^52, where k is the word's upper 52 bits.
    #[inline(always)]
    pub(super) fn from_word(word: u64) -> Self {
        Self { p: normal::Probability::tail(word), above: word >> 63 == 1 }
    }

    /// Returns `lower` for a lower tail and `upper` for an upper one. Uses indexing, because a branch would be
    /// mispredicted for half of all draws.
    #[inline(always)]
    pub(super) fn pick<T: Copy>(self, lower: T, upper: T) -> T {
        [lower, upper][usize::from(self.above)]
    }

    #[inline(always)]
    fn below(self) -> f64 {
        self.pick(self.p, 1.0 - self.p)
    }

    #[inline(always)]
    fn above(self) -> f64 {
        self.pick(1.0 - self.p, self.p)
    }

    /// Returns the smaller of a value's lower and upper tail probabilities.
    #[inline(always)]
    fn shorter([below, above]: [f64; 2]) -> Self {
        Self { p: if above < below { above } else { below }, above: above < below }
    }
}

impl normal::Probability for Tail {
    #[inline(always)]
    fn above_half(self) -> f64 {
        if self.above { 0.5 - self.p } else { self.p - 0.5 }
    }

    #[inline(always)]
    fn tail(self) -> f64 {
        self.p
    }
}

/// The range of a distribution's values, including both ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bounds {
    pub(super) lo: f64,
    pub(super) hi: f64,
}

impl Bounds {
    pub(super) const NONE: Self = Self { lo: f64::NEG_INFINITY, hi: f64::INFINITY };

    /// Returns the intersection of both ranges.
    pub(super) fn within(self, other: Self) -> Self {
        Self { lo: self.lo.max(other.lo), hi: self.hi.min(other.hi) }
    }
}

/// The part of a distribution between two bounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Truncation {
    bounds: Bounds,
    /// The probabilities of a value below the lower bound, above the upper bound, and between the bounds.
    below: f64,
    above: f64,
    between: f64,
}

/// Truncation is rejected if the bounds lie in a tail whose probability is at most this value, because the draws would
/// lose precision.
const BETWEEN_MIN: f64 = 1e-290;
/// A truncated range within a tail must cover more than this fraction of the tail's probability. The range then has
/// enough distinct draws that rounding is not noticeable.
const PART_MIN: f64 = 1e-7;
/// If two cumulative probabilities differ by at least this much, their difference has enough significant digits,
/// wherever they lie between 0 and 1.
pub(super) const DIFFERENCE_MIN: f64 = 1e-9;

impl Truncation {
    /// Truncates the distribution with the quantile function `quantile` to `bounds`. The bounds must include some, but
    /// not all, of the distribution's `support`.
    pub(super) fn new(quantile: &Quantile, support: Bounds, bounds: Bounds) -> Result<Self, DistributionError> {
        let lo = if bounds.lo > support.lo { quantile.tails_at(bounds.lo, false) } else { [0.0, 1.0] };
        let hi = if bounds.hi < support.hi { quantile.tails_at(bounds.hi, true) } else { [1.0, 0.0] };
        let (between, longest) = if hi[0] <= 0.5 {
            (hi[0] - lo[0], hi[0])
        } else if lo[1] <= 0.5 {
            (lo[1] - hi[1], lo[1])
        } else {
            (1.0 - lo[0] - hi[1], 1.0)
        };
        if longest.is_nan() || longest <= BETWEEN_MIN {
            return Err(DistributionError::UnlikelyBounds);
        }
        if between.is_nan() || (between < DIFFERENCE_MIN && between <= PART_MIN * longest) {
            return Err(DistributionError::NarrowBounds);
        }
        Ok(Self { bounds, below: lo[0], above: hi[1], between })
    }

    /// Maps a random word to a probability within the truncated range. The word is first converted to a fraction as in
    /// [`Tail::from_word`].
    #[inline(always)]
    fn tail(&self, word: u64) -> Tail {
        let u = ((word >> 12) as i64 as f64 + 0.5) * SPACING;
        Tail::shorter([self.below + u * self.between, self.above + (1.0 - u) * self.between])
    }

    /// Converts each random word in `words` to a draw from the truncated distribution, and writes it to `out`.
    pub(super) fn over(&self, quantile: &Quantile, words: &[u64], out: &mut [f64]) {
        let mut tails = [Tail::ENDS[0]; BATCH];
        for (words, out) in words.chunks(BATCH).zip(out.chunks_mut(BATCH)) {
            let tails = &mut tails[..words.len()];
            tails.iter_mut().zip(words).for_each(|(tail, word)| *tail = self.tail(*word));
            quantile.over(tails, out);
            out.iter_mut().for_each(|x| *x = x.clamp(self.bounds.lo, self.bounds.hi));
        }
    }
}

/// The quantile function of one distribution.
#[derive(Clone, Debug)]
pub(super) enum Quantile {
    Normal {
        mean: f64,
        sd: f64,
    },
    Exponential {
        rate: f64,
    },
    /// The lognormal distribution. `mean` and `sd` describe the logarithm of the variable.
    LogNormal {
        mean: f64,
        sd: f64,
    },
    Triangular {
        lo: f64,
        mode: f64,
        hi: f64,
    },
    Weibull {
        shape: f64,
        scale: f64,
    },
    Gumbel {
        location: f64,
        scale: f64,
    },
    Pareto {
        shape: f64,
        scale: f64,
    },
    LogUniform {
        a: f64,
        b: f64,
    },
    /// The geometric distribution with success probability p. `rate` is -ln(1 - p).
    Geometric {
        rate: f64,
    },
    /// The gamma distribution. A draw is a standard gamma variable, divided by its shape and multiplied by `mean`.
    Gamma {
        mean: f64,
        table: OddsTable,
    },
    /// The beta distribution, scaled to the range from `lo` to `hi`. `odds` is the ratio of the two shape parameters.
    Beta {
        odds: f64,
        lo: f64,
        hi: f64,
        table: OddsTable,
    },
    /// Student's t distribution with df degrees of freedom. It is computed from a beta distribution: t^2 / df is the
    /// odds of a beta variable with shapes 1/2 and df/2.
    Student {
        table: OddsTable,
    },
    Steps(Steps),
}

impl Quantile {
    /// Returns the quantile function of a distribution, whose parameters must be valid. Returns `None` if `Quantile`
    /// has no variant for the distribution. For a tabulated discrete distribution, the table covers only the values
    /// within `bounds`.
    pub(super) fn new(distribution: &Distribution, bounds: Bounds) -> Option<Self> {
        // A truncated distribution needs tables that reach further into the tails.
        Self::with_octaves(distribution, bounds, if bounds == Bounds::NONE { OCTAVES } else { OCTAVES_MAX })
    }

    /// Like [`Self::new`], without interpolation tables, which pay off only over many draws.
    pub(super) fn direct(distribution: &Distribution, bounds: Bounds) -> Option<Self> {
        Self::with_octaves(distribution, bounds, 0)
    }

    fn with_octaves(distribution: &Distribution, bounds: Bounds, octaves: usize) -> Option<Self> {
        let table = |log_odds| OddsTable::new(log_odds, octaves);
        let beta = |a: f64, b: f64, lo, hi| Self::Beta { odds: a / b, lo, hi, table: table(LogOdds::beta(a, b)) };
        Some(match *distribution {
            Distribution::Normal(mean, sd) => Self::Normal { mean, sd },
            Distribution::Exponential(rate) => Self::Exponential { rate },
            Distribution::LogNormal(mean, sd) => Self::LogNormal { mean, sd },
            Distribution::Triangular(lo, mode, hi) => Self::Triangular { lo, mode, hi },
            Distribution::Pert(lo, mode, hi) => {
                // PERT is a beta distribution whose mean weights the mode four times as much as each end.
                let part = 4.0 * ((mode - lo) / (hi - lo));
                beta(1.0 + part, 5.0 - part, lo, hi)
            }
            Distribution::Beta(a, b) => beta(a, b, 0.0, 1.0),
            Distribution::Gamma(shape, scale) => {
                Self::Gamma { mean: shape * scale, table: table(LogOdds::gamma(shape)) }
            }
            Distribution::Weibull(shape, scale) => Self::Weibull { shape, scale },
            Distribution::Gumbel(location, scale) => Self::Gumbel { location, scale },
            Distribution::Pareto(shape, scale) => Self::Pareto { shape, scale },
            Distribution::LogUniform(a, b) => Self::LogUniform { a, b },
            Distribution::Student(df) => Self::Student { table: table(LogOdds::beta(0.5, df / 2.0)) },
            Distribution::Poisson(mean) => Self::Steps(Steps::poisson(mean, bounds)),
            Distribution::Binomial { n, p } => Self::Steps(Steps::binomial(n as f64, p, bounds)),
            Distribution::Geometric(p) => Self::Geometric { rate: -Function1::Log1p.apply(-p) },
            Distribution::Discrete(ref weights) => Self::Steps(Steps::discrete(weights, bounds)),
            Distribution::Uniform(..)
            | Distribution::Bernoulli(_)
            | Distribution::Integer(..)
            | Distribution::Choice(_)
            | Distribution::Empirical { .. }
            | Distribution::Dependent(_) => return None,
        })
    }

    /// Returns whether this is a tabulated discrete distribution. Its table holds only the values within the truncation
    /// bounds.
    pub(super) fn is_table(&self) -> bool {
        matches!(self, Self::Steps(_))
    }

    /// Returns the number of entries in the table of a tabulated discrete distribution, or 0 for other distributions.
    pub(super) fn table_len(&self) -> usize {
        if let Self::Steps(steps) = self { steps.len() } else { 0 }
    }

    /// Returns the probabilities below and above the bound `x`, which must be within the support. In a discrete
    /// distribution, the probability of `x` itself is included in the first result if `is_upper` is true, and in the
    /// second otherwise.
    fn tails_at(&self, x: f64, is_upper: bool) -> [f64; 2] {
        let normal = |z: f64| [z, -z].map(|z| Function1::NormCdf.apply(z));
        // Returns the probabilities below and above `x` for an exponential distribution with rate 1.
        let exponential = |x: f64| [-Function1::Expm1.apply(-x), Function1::Exp.apply(-x)];
        let ln = |x: f64| Function1::Ln.apply(x);
        match self {
            Self::Normal { mean, sd } => normal((x - mean) / sd),
            Self::LogNormal { mean, sd } => normal((ln(x) - mean) / sd),
            Self::Exponential { rate } => exponential(x * rate),
            Self::Weibull { shape, scale } => exponential(Function1::Exp.apply(shape * (ln(x) - ln(*scale)))),
            Self::Gumbel { location, scale } => {
                let [above, below] = exponential(Function1::Exp.apply((location - x) / scale));
                [below, above]
            }
            Self::Pareto { shape, scale } => exponential(shape * (ln(x) - ln(*scale))),
            Self::LogUniform { a, b } => [ln(x) - ln(*a), ln(*b) - ln(x)].map(|part| part / (ln(*b) - ln(*a))),
            Self::Geometric { rate } => exponential(rate * if is_upper { x } else { x - 1.0 }),
            Self::Triangular { lo, mode, hi } => {
                let width = hi - lo;
                if x < *mode {
                    let below = (x - lo) / width * ((x - lo) / (mode - lo));
                    [below, 1.0 - below]
                } else {
                    let above = (hi - x) / width * ((hi - x) / (hi - mode));
                    [1.0 - above, above]
                }
            }
            Self::Gamma { mean, table } => table.log_odds.tails(ln(x) - ln(*mean)),
            Self::Beta { odds, lo, hi, table } => table.log_odds.tails(ln((x - lo) / (hi - x)) - ln(*odds)),
            Self::Student { table } => {
                // The table describes t^2, where t is the Student variable. The upper tail of t^2 at x^2 is the sum of
                // the two equal tails of t beyond |x|.
                let [within, beyond] = table.log_odds.tails(2.0 * ln(x.abs()));
                let (longer, shorter) = (0.5 + 0.5 * within, 0.5 * beyond);
                if x < 0.0 { [shorter, longer] } else { [longer, shorter] }
            }
            Self::Steps(_) => [0.0, 1.0],
        }
    }

    /// Like [`Self::over`], but takes random words and converts them to probabilities.
    pub(super) fn over_words(&self, words: &[u64], out: &mut [f64]) {
        if let Self::LogNormal { mean, sd } = self {
            // Skip the conversion to `Tail`, because the kernel vectorises better on raw words.
            normal::quantiles(words, out, *mean, *sd);
            return apply(Function1::Exp, out);
        }
        self.over(&words.iter().map(|word| Tail::from_word(*word)).collect::<Vec<_>>(), out);
    }

    /// Writes the quantile at each probability in `tails` to `out`, which must have the same length. The quantiles of a
    /// discrete distribution are integers.
    pub(super) fn over(&self, tails: &[Tail], out: &mut [f64]) {
        match self {
            Self::Normal { mean, sd } => normal::quantiles(tails, out, *mean, *sd),
            Self::Exponential { rate } => {
                exponentials(tails, out);
                out.iter_mut().for_each(|x| *x /= rate);
            }
            Self::LogNormal { mean, sd } => {
                normal::quantiles(tails, out, *mean, *sd);
                apply(Function1::Exp, out);
            }
            Self::Triangular { lo, mode, hi } => {
                let width = hi - lo;
                let (left, right) = ((mode - lo) / width, (hi - mode) / width);
                each(tails, out, |tail| {
                    let from_lo = lo + width * (tail.below() * left).sqrt();
                    let from_hi = hi - width * (tail.above() * right).sqrt();
                    [from_hi, from_lo][usize::from(tail.below() < left)]
                });
            }
            Self::Weibull { shape, scale } => {
                exponentials(tails, out);
                // Raise each value to the power 1 / shape as exp(ln(x) / shape). The relative error of 1e-13 is too
                // small to be detected in random draws.
                apply(Function1::Ln, out);
                out.iter_mut().for_each(|ln| *ln /= shape);
                apply(Function1::Exp, out);
                out.iter_mut().for_each(|x| *x *= scale);
            }
            Self::Gumbel { location, scale } => {
                exponentials(&Vec::from_iter(tails.iter().map(|tail| Tail { above: !tail.above, ..*tail })), out);
                apply(Function1::Ln, out);
                out.iter_mut().for_each(|x| *x = location - scale * *x);
            }
            Self::Pareto { shape, scale } => {
                exponentials(tails, out);
                out.iter_mut().for_each(|x| *x /= shape);
                apply(Function1::Exp, out);
                out.iter_mut().for_each(|x| *x *= scale);
            }
            Self::LogUniform { a, b } => {
                let [lo, hi] = [*a, *b].map(|bound| Function1::Ln.apply(bound));
                each(tails, out, |tail| lo + (hi - lo) * tail.below());
                apply(Function1::Exp, out);
                out.iter_mut().for_each(|x| *x = x.clamp(*a, *b));
            }
            Self::Geometric { rate } => {
                exponentials(tails, out);
                out.iter_mut().for_each(|x| *x = (*x / rate).ceil().max(1.0));
            }
            Self::Gamma { mean, table } => {
                table.over(tails, out);
                apply(Function1::Exp, out);
                out.iter_mut().for_each(|x| *x *= mean);
            }
            Self::Beta { odds, lo, hi, table } => {
                table.over(tails, out);
                apply(Function1::Exp, out);
                let width = hi - lo;
                out.iter_mut().for_each(|x| *x = (lo + width / (1.0 + 1.0 / (odds * *x))).min(*hi));
            }
            Self::Student { table } => {
                // The t distribution is symmetric. So if one tail of t has probability p, the corresponding upper tail
                // of |t| has probability 2p. Look up the quantile of |t|, and apply the sign afterwards.
                let folded = |tail: &Tail| Tail { p: (2.0 * tail.p).min(1.0 - 2.0 * tail.p), above: tail.p <= 0.25 };
                table.over(&tails.iter().map(folded).collect::<Vec<_>>(), out);
                out.iter_mut().for_each(|x| *x *= 0.5);
                apply(Function1::Exp, out);
                for (t, tail) in out.iter_mut().zip(tails) {
                    *t = tail.pick(-*t, *t);
                }
            }
            Self::Steps(steps) => each(tails, out, |tail| steps.quantile(tail)),
        }
    }
}

#[inline(always)]
fn each(tails: &[Tail], out: &mut [f64], value: impl Fn(Tail) -> f64) {
    for (slot, tail) in out.iter_mut().zip(tails) {
        *slot = value(*tail);
    }
}

/// The number of values that are computed in one batch. A batch fits in the L1 cache.
const BATCH: usize = 512;

/// Applies `function` to each value in place.
pub(super) fn apply(function: Function1, values: &mut [f64]) {
    let mut arguments = [0.0; BATCH];
    for batch in values.chunks_mut(BATCH) {
        let arguments = &mut arguments[..batch.len()];
        arguments.copy_from_slice(batch);
        function.over(arguments, batch);
    }
}

/// Writes the quantiles of the exponential distribution of rate 1.
fn exponentials(tails: &[Tail], out: &mut [f64]) {
    let mut logs = [0.0; BATCH];
    for (tails, out) in tails.chunks(BATCH).zip(out.chunks_mut(BATCH)) {
        let logs = &mut logs[..tails.len()];
        each(tails, out, |tail| tail.p);
        Function1::Ln.over(out, logs);
        each(tails, out, |tail| -tail.p);
        apply(Function1::Log1p, out);
        for ((log, near), tail) in out.iter_mut().zip(logs).zip(tails) {
            // Negate by subtracting from 0, because unary minus would turn 0 into -0.
            *log = 0.0 - tail.pick(*log, *near);
        }
    }
}
