//! Interpolation tables for the quantiles of the beta, gamma and Student distributions.

use super::quantile::Tail;
use quipu_kernel::math::odds::LogOdds;
use std::sync::{Arc, OnceLock};

/// The number of octaves that a quantile table needs in order to cover the smallest tail probability that a draw can
/// have. An octave is a range of probabilities between two consecutive powers of two.
pub(super) const OCTAVES: usize = 52;
/// The number of octaves (ranges between consecutive powers of two) that a quantile table needs for a truncated
/// distribution, whose tail probabilities can be far smaller than without truncation.
pub(super) const OCTAVES_MAX: usize = 970;
/// The number of intervals into which each octave of probabilities is divided. Each interval has its own polynomial.
const PARTS: usize = 8;
/// The biased float exponent of 1/4. The first octave covers the probabilities from 1/4 to 1/2.
const FIRST_EXPONENT: u64 = 1021;
const FRACTION: u64 = 0x000f_ffff_ffff_ffff;

/// The Chebyshev nodes at which the polynomials interpolate: cos((k + 1/2) pi / 9).
const NODES: [f64; 9] = [
    0.984_807_753_012_208,
    -0.984_807_753_012_208,
    0.0,
    0.642_787_609_686_539_4,
    -0.642_787_609_686_539_4,
    0.866_025_403_784_438_6,
    -0.866_025_403_784_438_6,
    0.342_020_143_325_668_7,
    -0.342_020_143_325_668_7,
];

/// The coefficients of a polynomial in Newton form.
type Polynomial = [f64; NODES.len()];
type Octave = [Polynomial; PARTS];

/// A piecewise polynomial approximation of the quantile function of a `LogOdds` distribution. The polynomials are built
/// on first use.
#[derive(Clone, Debug)]
pub(super) struct OddsTable {
    pub(super) log_odds: LogOdds,
    /// Octaves of the lower and the upper tail, interleaved.
    octaves: Arc<[OnceLock<Box<Octave>>]>,
}

impl OddsTable {
    pub(super) fn new(log_odds: LogOdds, octaves: usize) -> Self {
        Self { log_odds, octaves: (0..2 * octaves).map(|_| OnceLock::new()).collect() }
    }

    /// Returns the quantile, with an absolute or relative error below 1e-10.
    fn quantile(&self, tail: Tail) -> f64 {
        self.locate(tail).map_or_else(|| self.log_odds.quantile(tail.p, tail.above), |point| interpolate([point])[0])
    }

    /// Writes [`Self::quantile`] of each tail to `out`, which must have the same length.
    pub(super) fn over(&self, tails: &[Tail], out: &mut [f64]) {
        for (tails, out) in tails.chunks(4).zip(out.chunks_mut(4)) {
            if let [a, b, c, d] = *tails
                && let (Some(a), Some(b), Some(c), Some(d)) =
                    (self.locate(a), self.locate(b), self.locate(c), self.locate(d))
            {
                out.copy_from_slice(&interpolate([a, b, c, d]));
            } else {
                out.iter_mut().zip(tails).for_each(|(out, tail)| *out = self.quantile(*tail));
            }
        }
    }

    /// Returns the polynomial whose interval contains `tail`, and the point in [-1, 1) at which to evaluate it.
    #[inline(always)]
    fn locate(&self, tail: Tail) -> Option<(&Polynomial, f64)> {
        let bits = tail.p.to_bits();
        let octave = FIRST_EXPONENT.wrapping_sub(bits >> 52);
        let index = octave.wrapping_mul(2).wrapping_add(tail.above.into()) as usize;
        let polynomials = self.octaves.get(index)?.get_or_init(|| self.octave(octave, tail.above));
        let part = (bits & FRACTION) >> 49;
        let x = 2.0 * f64::from_bits(((bits << 3) & FRACTION) | 1.0_f64.to_bits()) - 3.0;
        Some((&polynomials[part as usize], x))
    }

    #[cold]
    fn octave(&self, octave: u64, above: bool) -> Box<Octave> {
        let least = f64::from_bits((FIRST_EXPONENT - octave) << 52);
        let polynomial = |part: usize| {
            let middle = 1.0 + (part as f64 + 0.5) / PARTS as f64;
            let mut terms = NODES.map(|x| self.log_odds.quantile(least * (middle + x / (2 * PARTS) as f64), above));
            // Compute Newton's divided differences in place.
            for order in 1..terms.len() {
                for k in (order..terms.len()).rev() {
                    terms[k] = (terms[k] - terms[k - 1]) / (NODES[k] - NODES[k - order]);
                }
            }
            terms
        };
        Box::new(std::array::from_fn(polynomial))
    }
}

/// Evaluates several polynomials in lockstep, to hide the latency of each one's chain of dependent operations.
#[inline(always)]
fn interpolate<const N: usize>(points: [(&Polynomial, f64); N]) -> [f64; N] {
    let mut sums = [0.0; N];
    for (at, node) in NODES.iter().enumerate().rev() {
        for (sum, (polynomial, x)) in sums.iter_mut().zip(&points) {
            *sum = *sum * (x - node) + polynomial[at];
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::{LogOdds, OCTAVES, OddsTable, PARTS, Tail};

    /// Checks the ends of each polynomial's interval and points between its nodes, for a wide range of shapes.
    #[test]
    fn quantile_tables_have_the_documented_accuracy() {
        let gammas = [0.05, 0.2, 0.5, 1.0, 30.0, 1e4, 1e9].map(LogOdds::gamma);
        let betas = [(0.5, 0.05), (0.5, 2.5), (0.05, 0.05), (2.0, 3.0), (1e3, 0.2), (1e9, 1e9)];
        for log_odds in gammas.into_iter().chain(betas.map(|(a, b)| LogOdds::beta(a, b))) {
            let table = OddsTable::new(log_odds, OCTAVES);
            for i in 0..OCTAVES * PARTS {
                let start = 0.5_f64.powi((i / PARTS) as i32 + 2);
                for part in [0.0, 0.02, 0.56, 0.999_999] {
                    let p = start * (1.0 + ((i % PARTS) as f64 + part) / PARTS as f64);
                    for above in [false, true] {
                        let (found, exact) = (table.quantile(Tail { p, above }), log_odds.quantile(p, above));
                        let error = (found - exact).abs() / exact.abs().max(1.0);
                        assert!(error < 1e-10, "{log_odds:?} {p} {above}: {found} and not {exact}");
                    }
                }
            }
        }
    }
}
