//! Tables of cumulative probabilities for the Poisson, binomial and weighted discrete distributions.

use super::quantile::{Bounds, Tail};

/// If a weight is less than this fraction of the largest weight, its value is too unlikely for any random word to
/// select it.
const WEIGHT_MIN: f64 = 1e-20;

/// A distribution over consecutive integers.
#[derive(Clone, Debug)]
pub(super) struct Steps {
    first: f64,
    /// For each integer k in the table, the probability of a value of at most k.
    at_most: Vec<f64>,
    /// For each integer k in the table, the negated probability of a value greater than k. It ascends like `at_most`,
    /// so one search serves both tails.
    above: Vec<f64>,
}

impl Steps {
    /// Builds the distribution of the integers from `first` on, with the given relative weights.
    fn new(first: f64, weights: &[f64]) -> Self {
        let total: f64 = weights.iter().sum();
        let running = |sum: &mut f64, weight: &f64| {
            *sum += weight / total;
            Some(*sum)
        };
        let at_most = weights.iter().scan(0.0, running).collect();
        let mut above: Vec<f64> = weights.iter().skip(1).rev().scan(0.0, running).map(|sum| -sum).collect();
        above.reverse();
        above.push(0.0);
        Self { first, at_most, above }
    }

    /// Builds the distribution in which the integer i has the relative weight `weights[i]`, truncated to `bounds`.
    pub(super) fn discrete(weights: &[f64], bounds: Bounds) -> Self {
        let first = bounds.lo.max(0.0);
        let kept = weights.iter().enumerate().skip(first as usize).take_while(|(k, _)| *k as f64 <= bounds.hi);
        Self::new(first, &kept.map(|(_, weight)| *weight).collect::<Vec<_>>())
    }

    pub(super) fn poisson(rate: f64, bounds: Bounds) -> Self {
        Self::around(rate.floor(), bounds, |k| rate / (k + 1.0))
    }

    pub(super) fn binomial(n: f64, p: f64, bounds: Bounds) -> Self {
        let odds = p / (1.0 - p);
        Self::around(((n + 1.0) * p).floor().min(n), bounds, |k| (n - k) / (k + 1.0) * odds)
    }

    /// Builds a distribution of the non-negative integers within `bounds`, working outwards from `mode`. `ratio(k)` is
    /// the probability of k + 1 divided by that of k.
    fn around(mode: f64, bounds: Bounds, ratio: impl Fn(f64) -> f64) -> Self {
        let bounds = bounds.within(Bounds { lo: 0.0, ..Bounds::NONE });
        let mode = mode.clamp(bounds.lo, bounds.hi);
        let next = |step: f64| {
            let (mut k, mut weight, ratio) = (mode, 1.0, &ratio);
            move || {
                weight = if step > 0.0 { weight * ratio(k) } else { weight / ratio(k - 1.0) };
                k += step;
                (weight > WEIGHT_MIN && bounds.lo <= k && k <= bounds.hi).then_some(weight)
            }
        };
        let mut weights: Vec<f64> = std::iter::from_fn(next(-1.0)).collect();
        let first = mode - weights.len() as f64;
        weights.reverse();
        weights.push(1.0);
        weights.extend(std::iter::from_fn(next(1.0)));
        Self::new(first, &weights)
    }

    /// Returns the number of integers in the table.
    pub(super) fn len(&self) -> usize {
        self.above.len()
    }

    pub(super) fn quantile(&self, tail: Tail) -> f64 {
        let (table, key) = (tail.pick(&self.at_most, &self.above), tail.pick(tail.p, -tail.p));
        self.first + table.partition_point(|entry| *entry < key) as f64
    }
}
