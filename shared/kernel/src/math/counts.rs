//! Quantiles of Poisson and binomial distributions over strips, without evaluating the CDF.
//!
//! The quantile is defined by a search over the computed CDF. The methods here give a count only if the probability is
//! so far from a step of the CDF that neither their errors nor those of the CDF matter. Otherwise they give NaN.

use super::parts::select;
use super::strip::{FinishedRows, Strip, stage};
use super::{Function1, normal};

/// The variances, counts and normal scores for which the error bound of [`expansion`] holds.
pub(super) const EXPANDED_VARIANCE_MIN: f64 = 10.0;
pub(super) const EXPANDED_COUNT_MIN: f64 = 5.0;
pub(super) const SCORE_MAX: f64 = 4.5;
/// The distance from a step, in counts, that covers the rounding errors of the CDF in that range.
const COUNT_MARGIN: f64 = 1e-4;
/// For a mean below this bound, the quantile is found by summing the probabilities of 0, 1, 2, ..
pub(super) const SUMMED_MEAN_MAX: f64 = 128.0;
/// The distance from a step, as a probability, that covers the rounding errors of the sums and of the CDF. Those are
/// below 1e-12.
const SUM_MARGIN: f64 = 1e-9;
/// The number of terms that are added between two checks for finished rows.
const TERMS: usize = 8;

pub(super) fn poisson(p: &Strip, mean: &Strip) -> Strip {
    quantiles(p, mean, &Strip::filled(p.len(), 0.0))
}

pub(super) fn binomial(p: &Strip, trials: &Strip, success: &Strip) -> Strip {
    // Count the failures if they are rarer than the successes.
    let [p, mean, rarer] = stage!(p, trials, success => {
        let rarer = select(success > 0.5, 1.0 - success, success);
        [select(success > 0.5, 1.0 - p, p), trials * rarer, rarer]
    });
    let count = quantiles(&p, &mean, &rarer);
    stage!(count, trials, success -> select(success > 0.5, trials - count, count))
}

/// `success` is at most 1/2. A Poisson distribution is the limit at 0.
fn quantiles(p: &Strip, mean: &Strip, success: &Strip) -> Strip {
    let mut count = Strip::filled(p.len(), f64::NAN);
    if !mean.rows_in(0.0..EXPANDED_VARIANCE_MIN).is_full() {
        let z = normal::strip_quantiles(p);
        count = stage!(z, mean, success -> {
            let [x, error] = expansion(z, mean, success);
            let is_covered = (z.abs() <= SCORE_MAX) & (mean * (1.0 - success) >= EXPANDED_VARIANCE_MIN);
            let count = (x + error).floor();
            select(is_covered & (count >= EXPANDED_COUNT_MIN) & (x - error > count), count, f64::NAN)
        });
    }
    // Skip probabilities very close to 1, because the rounded cumulative sum might never exceed them.
    let open = stage!(p, mean, count -> select(count.is_nan() & (mean < SUMMED_MEAN_MAX), p, 0.0));
    let rows = open.rows_in(2.0 * SUM_MARGIN..1.0 - 2.0 * SUM_MARGIN);
    if !rows.is_empty() {
        count.scatter(&rows, &by_sums(p.gather(&rows), &mean.gather(&rows), &success.gather(&rows)));
    }
    count
}

/// Returns a number whose integer part is the quantile at the normal score `z`, and a bound on its error.
///
/// This is the Cornish-Fisher expansion with a continuity correction, as Giles (2016) uses it for the Poisson
/// distribution. The bound has the form of the first omitted term. A test checks that the error is below half of it at
/// the steps of the CDF.
#[inline(always)]
pub(super) fn expansion(z: f64, mean: f64, success: f64) -> [f64; 2] {
    let sd = (mean * (1.0 - success)).sqrt();
    let (inverse, square, spread) = (1.0 / sd, z * z, success * (1.0 - success));
    let second = (2.0 + 2.0 * success + (1.0 - 2.0 * success) * square) * (1.0 / 6.0);
    let third = z * (14.0 * spread - 2.0 - (1.0 + 2.0 * spread) * square) * (1.0 / 72.0);
    let error = (0.05 + square * (0.025 + 0.0125 * square)) * (inverse * inverse);
    [mean + sd * z + second + third * inverse, error + COUNT_MARGIN]
}

/// Subtracts the probabilities of 0, 1, 2, .. from `rest` until it is negative.
fn by_sums(mut rest: Strip, mean: &Strip, success: &Strip) -> Strip {
    // P(k + 1) = P(k) (rate - k odds) / (k + 1).
    let [mut rate, mut odds] = stage!(mean, success => [mean / (1.0 - success), success / (1.0 - success)]);
    let mut log = Strip::filled(rest.len(), 0.0);
    log.set_rows(&odds.rows_in(f64::MIN_POSITIVE..2.0), &odds, |odds| Function1::Log1p.over_strip(odds));
    let ln_first = stage!(mean, success, log -> -mean * select(log > 0.0, log / success, 1.0));
    let mut term = Function1::Exp.over_strip(&ln_first);
    let mut finished = FinishedRows::new(rest.len());
    let mut first = 0.0;
    while !rest.is_empty() {
        let counts: [f64; TERMS] = std::array::from_fn(|at| first + at as f64);
        let inverses = counts.map(|k| 1.0 / (k + 1.0));
        let mut count;
        [count, rest, term] = stage!(rest, term, rate, odds => {
            let (mut count, mut rest, mut term, mut distance) = (first, rest, term, rest);
            for at in 0..TERMS {
                rest -= term;
                term *= (rate - counts[at] * odds) * inverses[at];
                count += select(rest > 0.0, 1.0, 0.0);
                distance = select(rest.abs() < distance, rest.abs(), distance);
            }
            [select(distance > SUM_MARGIN, count, f64::NAN), rest, term]
        });
        first += TERMS as f64;
        let ended = count.rows_in(first..f64::INFINITY).complement();
        finished.remove(&ended, [&mut count, &mut rest, &mut term, &mut rate, &mut odds]);
    }
    finished.finish(&[])
}
