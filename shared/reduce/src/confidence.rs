//! Standard errors, 95 % confidence intervals, and the estimators of Sobol indices.

use quipu_kernel::math::DistributionFamily::{self, Beta, Gamma, Student};
use quipu_kernel::math::DistributionFunction;
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::job::Scalar;

/// The probability on each side of an interval.
const TAIL: f64 = 0.025;
/// The standard normal quantile of `1 - TAIL`.
const Z: f64 = 1.959_963_984_540_054;

/// Returns a quantile, or `None` if the parameters are outside the supported range.
fn quantile(family: DistributionFamily, p: f64, a: f64, b: f64) -> Option<f64> {
    let function = DistributionFunction::Quantile(family);
    function.units([p, a, b]).map(|_| function.apply([p, a, b]))
}

/// The standard error of an estimate, and its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ErrorBar {
    /// The standard error.
    pub stderr: f64,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end of the interval.
    pub high: f64,
}

impl ErrorBar {
    /// Returns Student's interval for the mean of `count` independent values, at least 2.
    pub fn for_mean(mean: f64, stddev: f64, count: f64) -> Self {
        let stderr = stddev / count.sqrt();
        let margin = stderr * quantile(Student, 1.0 - TAIL, count - 1.0, 0.0).unwrap_or(Z);
        Self { stderr, low: mean - margin, high: mean + margin }
    }

    /// Returns the Clopper-Pearson interval for the share `p` of successes in independent trials.
    pub fn for_probability(p: f64, trials: f64) -> Self {
        if p > 0.5 {
            let Self { stderr, low, high } = Self::for_probability(1.0 - p, trials);
            return Self { stderr, low: 1.0 - high, high: 1.0 - low };
        }
        let (hits, misses) = (p * trials, (1.0 - p) * trials);
        let low = if hits < 0.5 { 0.0 } else { beta_quantile((TAIL, -Z), hits, misses + 1.0) };
        let bar = Self::from_interval(low, beta_quantile((1.0 - TAIL, Z), hits + 1.0, misses));
        // Without a success, the binomial formula would claim that the estimate has no error.
        if p == 0.0 { bar } else { Self { stderr: (p * (1.0 - p) / trials).sqrt(), ..bar } }
    }

    /// Creates an error bar from an interval, and derives the standard error by assuming a normal distribution.
    pub fn from_interval(low: f64, high: f64) -> Self {
        Self { stderr: (high - low) / (2.0 * Z), low, high }
    }

    /// Returns the interval around the estimate from all rows, given the estimates from independent replicates (sectioning).
    /// The mean of the replicates would be a worse centre, because it has the bias of their smaller size.
    pub fn from_replicates(pooled: f64, replicates: &[f64]) -> Self {
        let count = replicates.len() as f64;
        let squares: f64 = replicates.iter().map(|own| (own - pooled) * (own - pooled)).sum();
        Self::for_mean(pooled, (squares / (count - 1.0)).sqrt(), count)
    }

    /// Returns the interval of a quantile whose stratified replicates differ by less than one rank, or else `None`.
    /// Sectioning then measures mostly the position of the quantile between two ranks, and not its error.
    ///
    /// `lows` and `highs` are each replicate's values half a rank below and above Hazen's quantile. Their midpoints are nearly
    /// unbiased, so Student's interval for their mean applies. `tail` is the number of all values beyond the quantile.
    pub fn stratified_interval(pooled: f64, [lows, highs]: [&[f64]; 2], tail: f64) -> Option<[f64; 2]> {
        let count = lows.len() as f64;
        let [low, high] = [lows, highs].map(|all| all.iter().sum::<f64>() / count);
        let mean = low.midpoint(high);
        let deviations = lows.iter().zip(highs).map(|(low, high)| low.midpoint(*high) - mean);
        let stddev = (deviations.map(|x| x * x).sum::<f64>() / (count - 1.0)).sqrt();
        // The remaining bias is inversely proportional to a replicate's tail, and must be small beside the error.
        let is_unbiased = tail / count >= 2.5 * count.sqrt();
        let bar = Self::for_mean(mean, stddev, count);
        (is_unbiased && stddev < high - low).then(|| [bar.low.min(pooled), bar.high.max(pooled)])
    }
}

/// Returns the quantile `p` of a beta distribution whose smaller shape is about `a`. `z` is the same quantile of the
/// standard normal distribution. Shapes above 10^9 use the gamma or the normal limit, with the beta's mean and variance.
fn beta_quantile((p, z): (f64, f64), a: f64, b: f64) -> f64 {
    quantile(Beta, p, a, b).unwrap_or_else(|| {
        let (mean, score) = (a / (a + b), quantile(Gamma, p, a, 0.0).map_or(z, |x| (x - a) / a.sqrt()));
        mean + score * (mean * (1.0 - mean) / (a + b + 1.0)).sqrt()
    })
}

/// Returns the fractional ranks, from 0, of the ends of the confidence interval for the quantile `p` of `count` independent
/// values. They may lie outside the sample.
///
/// The number of values below the true quantile is binomial. These are its quantiles by the Cornish-Fisher expansion, which
/// avoids the excess coverage of whole ranks.
pub(crate) fn interval_ranks(p: f64, count: u64) -> [f64; 2] {
    let mean = p * count as f64;
    let centre = mean - 0.5 + (Z * Z - 1.0) * (1.0 - 2.0 * p) / 6.0;
    let margin = Z * (mean * (1.0 - p)).sqrt();
    [centre - margin, centre + margin]
}

/// Returns the sums of Jansen's estimators: the numerators of an input's first-order and total index, and their common
/// denominator. `first` and `second` are a model's values for two independent samples, and `mixed` those for the first sample
/// with that input from the second. Only differences enter, so a large mean costs no accuracy.
pub fn sobol_sums(first: &[f64], second: &[f64], mixed: &[f64]) -> [f64; 3] {
    let mut sums = [0.0; 3];
    for ((first, second), mixed) in first.iter().zip(second).zip(mixed) {
        let (own, all) = (mixed - first, second - first);
        sums = [sums[0] + own * (2.0 * all - own), sums[1] + own * own, sums[2] + all * all];
    }
    sums
}

/// Converts numbers to floats, and booleans to 0 and 1.
///
/// # Errors
/// The offset of the first row that is null, not finite, or of another type.
pub fn finite_floats(values: &Values) -> Result<Vec<f64>, usize> {
    let floats: Vec<f64> = match &values.column {
        Column::Float(all) => all.clone(),
        Column::Int(all) => all.iter().map(|x| *x as f64).collect(),
        Column::Boolean(all) => all.iter().map(|x| f64::from(*x)).collect(),
        column => (0..column.len()).map(|row| number_of(&column.get(row)).unwrap_or(f64::NAN)).collect(),
    };
    let unfit = floats.iter().zip(&values.states).position(|(x, state)| !x.is_finite() || *state != RowState::Valid);
    unfit.map_or(Ok(floats), Err)
}

/// Converts a number to a float, and a boolean to 0 or 1.
pub fn number_of(value: &Scalar) -> Option<f64> {
    match *value {
        Scalar::Float(x) => Some(x),
        Scalar::Int(x) => Some(x as f64),
        Scalar::Boolean(x) => Some(x.into()),
        Scalar::Decimal(x) => Some(quipu_kernel::decimal::to_float(x)),
        _ => None,
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    /// The expected ends are SciPy's `beta.ppf`, multiplied by the number of trials.
    #[test]
    fn probability_intervals_match_clopper_pearson() {
        for (hits, trials, ends) in [
            (0.0, 1e5, [0.0, 3.688_811]),
            (3.0, 10.0, [0.667_395, 6.524_529]),
            (10.0, 10.0, [6.915_029, 10.0]),
            (5.0, 1e12, [1.623_486, 11.668_332]),
        ] {
            let bar = ErrorBar::for_probability(hits / trials, trials);
            for (end, expected) in [bar.low, bar.high].into_iter().zip(ends) {
                assert!((end * trials - expected).abs() < 1e-6, "{hits} of {trials}: {bar:?}");
            }
        }
    }

    #[test]
    fn intervals_of_huge_samples_match_the_normal_approximation() {
        for bar in [ErrorBar::for_probability(0.3, 1e14), ErrorBar::for_mean(0.3, 1.0, 1e14)] {
            assert!(((bar.high - 0.3) / bar.stderr - Z).abs() < 1e-5, "{bar:?}");
        }
    }
}
