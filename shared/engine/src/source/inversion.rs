//! Inverse transform sampling for one set of parameters, without tables, as parameters may change with each row.
//!
//! Seeded draws are reproducible across releases, so the order of the floating-point operations here is fixed.

use super::error::DistributionError;
use super::parameters::{DrawNumber, bounds, check, only_value};
use super::quantile::{Bounds, DIFFERENCE_MIN, Quantile};
use super::sample::{SPACING_53, Sampler, fraction};
use quipu_kernel::math::{DistributionFamily, DistributionFunction, Function1, Function2, higher, lower};
use quipu_spec::job::{ColumnType, Distribution};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The probability that is used instead of 0, because the quantile at probability 0 may be infinite.
pub(super) const PROBABILITY_MIN: f64 = SPACING_53 / 2.0;
/// The maximum size of an integer range that a random fraction with 53 bits can be mapped onto.
const SPAN_MAX: u64 = 1 << 53;
/// The range of widths (`hi - lo`) of a triangular or PERT distribution that can be squared with no risk of overflow
/// or underflow.
const WIDTHS: std::ops::Range<f64> = 1e-140..1e140;
/// The cache covers the counts within `CACHED_SIGMAS` standard deviations plus `CACHED_MARGIN` of the mean.
const CACHED_SIGMAS: f64 = 7.0;
const CACHED_MARGIN: f64 = 16.0;
/// The value of a cache entry whose probability has not been computed yet. It is the bit pattern of a NaN.
const UNKNOWN: u64 = u64::MAX;

/// The random input from which one draw is computed.
#[derive(Clone, Copy)]
pub(super) enum Variate {
    Word(u64),
    /// A standard normal value, which is used for a normal or lognormal distribution without bounds.
    Score(f64),
}

/// A distribution with validated parameters and bounds, ready for inverse transform sampling.
#[derive(Debug)]
pub(super) struct Inversion {
    distribution: Distribution,
    method: Method,
    cache: OnceLock<CountCache>,
}

#[derive(Debug)]
enum Method {
    Untruncated,
    /// Truncates by rescaling the probability to the interval from `below` to `below + kept`.
    Rescaled {
        below: f64,
        kept: f64,
        bounds: Bounds,
    },
    /// Falls back to the sampler for distributions with literal parameters. That sampler is slower to set up, but stays
    /// precise in far tails and over wide ranges.
    Literal(Box<Sampler>),
}

/// A lazily filled cache of the cumulative probabilities of consecutive counts, starting at the count `first`.
#[derive(Debug)]
struct CountCache {
    first: f64,
    bits: Box<[AtomicU64]>,
}

/// A draw whose quantile is computed later, together with those of other rows.
pub(super) struct DeferredDraw {
    pub(super) family: DistributionFamily,
    /// The probability and the parameters.
    pub(super) arguments: [f64; 3],
    offset: f64,
    scale: f64,
    bounds: Bounds,
}

impl DeferredDraw {
    pub(super) fn finish(&self, quantile: f64) -> DrawNumber {
        DrawNumber::Float(lower(higher(self.offset + self.scale * quantile, self.bounds.lo), self.bounds.hi))
    }
}

/// Maps a random word to a probability from `below` to `below + kept`.
fn rescaled(word: u64, below: f64, kept: f64) -> f64 {
    (below + fraction(word).max(PROBABILITY_MIN) * kept).min(1.0_f64.next_down())
}

impl Inversion {
    /// Validates the parameters and bounds. The errors are the same as for a distribution with literal parameters.
    #[inline(always)]
    pub(super) fn new(
        distribution: Distribution,
        limits: [Option<f64>; 2],
        is_truncated: bool,
    ) -> Result<Self, DistributionError> {
        let ty = check(&distribution)?;
        if let Some(value) = only_value(&distribution) {
            bounds(&distribution, limits, ty)?;
            let distribution = Distribution::Normal(value, 0.0);
            return Ok(Self { distribution, method: Method::Untruncated, cache: OnceLock::new() });
        }
        let is_extreme = match distribution {
            Distribution::Integer(lo, hi) => lo.abs_diff(hi) >= SPAN_MAX,
            Distribution::Triangular(lo, _, hi) | Distribution::Pert(lo, _, hi) => !WIDTHS.contains(&(hi - lo)),
            _ => false,
        };
        let method = if is_truncated || is_extreme {
            Method::new(&distribution, ty, limits, is_extreme)?
        } else {
            Method::Untruncated
        };
        Ok(Self { distribution, method, cache: OnceLock::new() })
    }

    /// Returns one draw; a boolean is 0 or 1. `is_reused` is true if many rows have the same parameters.
    #[inline(always)]
    pub(super) fn draw(&self, variate: Variate, is_reused: bool) -> DrawNumber {
        use Distribution::{Exponential, Geometric, LogNormal, Normal, Weibull};
        let word = match variate {
            Variate::Word(word) => word,
            Variate::Score(z) => return self.transform(z, is_reused),
        };
        let is_exponential = matches!(self.distribution, Exponential(_) | Weibull(..) | Geometric(_));
        match &self.method {
            Method::Untruncated if is_exponential => {
                self.transform(0.0 - Function1::Ln.apply(fraction(!word) + SPACING_53), is_reused)
            }
            Method::Untruncated => self.transform(fraction(word), is_reused),
            Method::Rescaled { below, kept, bounds } => {
                let p = rescaled(word, *below, *kept);
                let standard = match self.distribution {
                    Normal(..) | LogNormal(..) => Function1::NormInv.apply(p),
                    _ if is_exponential => -Function1::Log1p.apply(-p),
                    _ => p,
                };
                match self.transform(standard, is_reused) {
                    DrawNumber::Int(k) => DrawNumber::Int(k.max(bounds.lo as i64).min(bounds.hi as i64)),
                    DrawNumber::Float(x) => DrawNumber::Float(lower(higher(x, bounds.lo), bounds.hi)),
                }
            }
            Method::Literal(sampler) => sampler.draw_one(word),
        }
    }

    /// Like [`Self::draw`], but leaves the numerical inversion to the caller. Returns `None` if the draw is not a
    /// quantile of a [`DistributionFamily`].
    pub(super) fn deferred(&self, word: u64) -> Option<DeferredDraw> {
        use {Distribution as D, DistributionFamily as F};
        let (p, bounds) = match self.method {
            Method::Untruncated => (fraction(word), Bounds::NONE),
            Method::Rescaled { below, kept, bounds } => (rescaled(word, below, kept), bounds),
            Method::Literal(_) => return None,
        };
        // The default offset is -0, because adding +0 would turn a quantile of -0 into +0.
        let standard = |family, arguments| DeferredDraw { family, arguments, offset: -0.0, scale: 1.0, bounds };
        Some(match self.distribution {
            D::Pert(lo, mode, hi) => {
                let [a, b] = pert_shapes(lo, mode, hi);
                DeferredDraw { offset: lo, scale: hi - lo, ..standard(F::Beta, [p, a, b]) }
            }
            D::Beta(a, b) => standard(F::Beta, [p, a, b]),
            D::Gamma(shape, scale) => DeferredDraw { scale, ..standard(F::Gamma, [p, shape, 0.0]) },
            D::Student(df) => standard(F::Student, [p.max(PROBABILITY_MIN), df, 0.0]),
            D::Poisson(mean) => standard(F::Poisson, [p, mean, 0.0]),
            D::Binomial { n, p: success } => standard(F::Binomial, [p, n as f64, success]),
            _ => return None,
        })
    }

    /// Transforms `x` into a draw. Depending on the distribution, `x` must be a standard normal, standard exponential
    /// or uniform value.
    #[inline(always)]
    fn transform(&self, x: f64, is_reused: bool) -> DrawNumber {
        use {Distribution as D, DistributionFamily as F};
        let quantile = |family, p, a, b| DistributionFunction::Quantile(family).apply([p, a, b]);
        DrawNumber::Float(match self.distribution {
            D::Uniform(a, b) => (a + (b - a) * x).min(b.next_down()),
            D::Normal(mean, sd) => mean + sd * x,
            D::LogNormal(mean, sd) => Function1::Exp.apply(mean + sd * x),
            D::Exponential(rate) => x / rate,
            D::Weibull(shape, scale) => scale * Function2::Pow.apply(x, 1.0 / shape),
            D::Gumbel(location, scale) => location - scale * ln(-ln(x.max(PROBABILITY_MIN))),
            D::Pareto(shape, scale) => scale * Function1::Exp.apply(-Function1::Log1p.apply(-x) / shape),
            D::LogUniform(a, b) => Function1::Exp.apply(ln(a) + (ln(b) - ln(a)) * x).clamp(a, b),
            D::Triangular(lo, mode, hi) if x * (hi - lo) < mode - lo => lo + (x * (hi - lo) * (mode - lo)).sqrt(),
            D::Triangular(lo, mode, hi) => hi - ((1.0 - x) * (hi - lo) * (hi - mode)).sqrt(),
            D::Pert(lo, mode, hi) => {
                let [a, b] = pert_shapes(lo, mode, hi);
                lo + (hi - lo) * quantile(F::Beta, x, a, b)
            }
            D::Beta(a, b) => quantile(F::Beta, x, a, b),
            D::Gamma(shape, scale) => scale * quantile(F::Gamma, x, shape, 0.0),
            D::Student(df) => quantile(F::Student, x.max(PROBABILITY_MIN), df, 0.0),
            D::Bernoulli(p) => return DrawNumber::Int((x < p).into()),
            D::Integer(lo, hi) => return DrawNumber::Int(lo + (x * (hi - lo + 1) as f64) as i64),
            D::Geometric(p) => return DrawNumber::Int(1 + (x / -Function1::Log1p.apply(-p)) as i64),
            D::Poisson(mean) => return self.count(F::Poisson, x, [mean, 0.0], is_reused),
            D::Binomial { n, p } => return self.count(F::Binomial, x, [n as f64, p], is_reused),
            D::Discrete(ref weights) => {
                let mut rest = x * weights.iter().sum::<f64>();
                let passed = weights[..weights.len() - 1].iter().take_while(|weight| {
                    rest -= **weight;
                    rest >= 0.0
                });
                return DrawNumber::Int(passed.count() as i64);
            }
            D::Choice(_) | D::Empirical { .. } | D::Dependent(_) => {
                unreachable!("choices and dependent distributions are not inverted")
            }
        })
    }

    /// Returns the quantile of a Poisson or binomial distribution. The result is the same with or without the cache.
    fn count(&self, family: DistributionFamily, p: f64, [a, b]: [f64; 2], is_reused: bool) -> DrawNumber {
        let cache = is_reused.then(|| self.cache.get_or_init(|| CountCache::new(family.count_moments(a, b))));
        let cdf = |count: f64| {
            let compute = || DistributionFunction::Cdf(family).apply([count, a, b]);
            cache.map_or_else(compute, |cache| cache.get(count, compute))
        };
        DrawNumber::Int(family.least_count(p, a, b, |count| cdf(count) < p) as i64)
    }
}

impl Method {
    fn new(
        distribution: &Distribution,
        ty: ColumnType,
        [lo, hi]: [Option<f64>; 2],
        is_extreme: bool,
    ) -> Result<Self, DistributionError> {
        let range = bounds(distribution, [lo, hi], ty)?;
        if !is_extreme {
            let (lo, hi, step) = match ty {
                ColumnType::Int => (lo.map(f64::ceil), hi.map(f64::floor), 1.0),
                _ => (lo, hi, 0.0),
            };
            // `range` is `None` if the bounds exclude no value. Use the whole probability interval then, because the
            // CDF could wrongly exclude a value that has probability 1 and equals a bound.
            let (below, at_most) = if range.is_some() {
                (lo.map_or(0.0, |lo| cdf(distribution, lo - step)), hi.map_or(1.0, |hi| cdf(distribution, hi)))
            } else {
                (0.0, 1.0)
            };
            let kept = at_most - below;
            if kept >= DIFFERENCE_MIN {
                let bounds = Bounds { lo: lo.unwrap_or(f64::NEG_INFINITY), hi: hi.unwrap_or(f64::INFINITY) };
                return Ok(Self::Rescaled { below, kept, bounds });
            }
        }
        Sampler::from_parts(distribution, ty, range, Quantile::direct).map(Box::new).map(Self::Literal)
    }
}

impl CountCache {
    fn new([mean, variance]: [f64; 2]) -> Self {
        let reach = (CACHED_SIGMAS * variance.sqrt() + CACHED_MARGIN).ceil();
        Self { first: mean.floor() - reach, bits: (0..2 * reach as usize).map(|_| AtomicU64::new(UNKNOWN)).collect() }
    }

    fn get(&self, count: f64, compute: impl Fn() -> f64) -> f64 {
        let slot = if count >= self.first { self.bits.get((count - self.first) as usize) } else { None };
        let Some(slot) = slot else {
            return compute();
        };
        match slot.load(Ordering::Relaxed) {
            UNKNOWN => {
                let probability = compute();
                slot.store(probability.to_bits(), Ordering::Relaxed);
                probability
            }
            bits => f64::from_bits(bits),
        }
    }
}

fn pert_shapes(lo: f64, mode: f64, hi: f64) -> [f64; 2] {
    [mode - lo, hi - mode].map(|side| 1.0 + 4.0 * side / (hi - lo))
}

fn ln(x: f64) -> f64 {
    Function1::Ln.apply(x)
}

/// Returns the cumulative probability at `at`, which must be an integer for a distribution of ints.
fn cdf(distribution: &Distribution, at: f64) -> f64 {
    use {Distribution as D, DistributionFamily as F, Function1 as F1};
    let family_cdf = |family, x, a, b| DistributionFunction::Cdf(family).apply([x, a, b]);
    let square = |x: f64| x * x;
    let probability = match *distribution {
        D::Uniform(a, b) => (at - a) / (b - a),
        D::Normal(mean, sd) => F1::NormCdf.apply((at - mean) / sd),
        D::LogNormal(mean, sd) => F1::NormCdf.apply((F1::Ln.apply(higher(at, 0.0)) - mean) / sd),
        D::Exponential(rate) => -F1::Expm1.apply(-at * rate),
        D::Weibull(shape, scale) => -F1::Expm1.apply(-Function2::Pow.apply(higher(at, 0.0) / scale, shape)),
        D::Gumbel(location, scale) => F1::Exp.apply(-F1::Exp.apply((location - at) / scale)),
        D::Pareto(shape, scale) => -F1::Expm1.apply(shape * ln(scale / higher(at, scale))),
        D::LogUniform(a, b) => (ln(higher(at, a)) - ln(a)) / (ln(b) - ln(a)),
        D::Triangular(lo, ..) if at <= lo => 0.0,
        D::Triangular(.., hi) if at >= hi => 1.0,
        D::Triangular(lo, mode, hi) if at < mode => square(at - lo) / (hi - lo) / (mode - lo),
        D::Triangular(lo, mode, hi) => 1.0 - square(hi - at) / (hi - lo) / (hi - mode),
        D::Pert(lo, mode, hi) => {
            let [a, b] = pert_shapes(lo, mode, hi);
            family_cdf(F::Beta, (at - lo) / (hi - lo), a, b)
        }
        D::Beta(a, b) => family_cdf(F::Beta, at, a, b),
        D::Gamma(shape, scale) => family_cdf(F::Gamma, at / scale, shape, 0.0),
        D::Student(df) => family_cdf(F::Student, at, df, 0.0),
        D::Integer(lo, hi) => (at - lo as f64 + 1.0) / (hi - lo + 1) as f64,
        D::Geometric(p) => -F1::Expm1.apply(at * F1::Log1p.apply(-p)),
        D::Poisson(mean) => family_cdf(F::Poisson, at, mean, 0.0),
        D::Binomial { n, p } => family_cdf(F::Binomial, at, n as f64, p),
        D::Discrete(ref weights) => {
            weights.iter().take((at + 1.0) as usize).fold(0.0, |sum, weight| sum + weight) / weights.iter().sum::<f64>()
        }
        D::Bernoulli(_) | D::Choice(_) | D::Empirical { .. } | D::Dependent(_) => {
            unreachable!("this distribution cannot be truncated")
        }
    };
    probability.clamp(0.0, 1.0)
}
