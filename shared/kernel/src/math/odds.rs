//! The beta and gamma distributions: their tails, and their quantiles.
//!
//! A beta variable x with shapes a and b is represented by its log-odds, d = ln(x / (1 - x)) - ln(a / b). The density
//! of d is log-concave for all shapes, and so is each tail, so Newton's method on the logarithm of a tail converges
//! from any start. As b grows, b x / (1 - x) approaches a gamma variable of shape a. With [`GAMMA`] for b they agree to
//! the last bit, so the same code serves both.
//!
//! Tails come from the continued fraction of DiDonato and Morris (1992).

pub(super) mod strips;

use super::exp::exp;
use super::hyperbolic::expm1;
use super::log::{ln, log1p};
use super::normal;
use super::special::ln_gamma;

/// A value of the second shape parameter that is large enough for a beta variable to behave as a gamma variable.
pub(super) const GAMMA: f64 = 1.267_650_600_228_229_4e30;
/// ln(2 pi) / 2.
const HALF_LN_TAU: f64 = 0.918_938_533_204_672_7;
/// From this argument on, Stirling's series is accurate to the last bit.
const STIRLING_MIN: f64 = 16.0;
/// The convergence tolerance of the continued fraction. A term with a smaller relative effect does not change the last
/// bit of the result.
const FRACTION_END: f64 = 2.5e-16;
/// Upper bounds on the number of iterations. No shape parameters are known that reach these bounds.
const TERMS_MAX: u32 = 100_000;
const STEPS_MAX: u32 = 200;
/// Newton's method stops after a step of at most this size, relative to the length scale of the tail. Convergence is
/// quadratic, so the remaining error is about the square of that step.
const LAST_STEP: f64 = 1e-8;
/// If the magnitude of the log-odds exceeds this value, both tails follow a power law for all shape parameters.
const FAR: f64 = 100.0;
/// Below this shape the density is not bell-shaped, so the normal approximation is a poor starting point.
const BELL_MIN: f64 = 0.5;

/// The distribution of a beta variable's log-odds, minus ln(a / b).
#[derive(Clone, Copy, Debug)]
pub struct LogOdds {
    a: f64,
    b: f64,
    /// `x` is a / (a + b), and `y` is b / (a + b).
    x: f64,
    y: f64,
    /// The logarithm of the density at 0.
    top: f64,
}

impl LogOdds {
    /// Returns the log-odds distribution of a beta variable with shapes `a` and `b`.
    pub fn beta(a: f64, b: f64) -> Self {
        let n = a + b;
        let (x, y) = (a / n, b / n);
        let top = 0.5 * ln(a * y) - HALF_LN_TAU - stirling_rest(a) - stirling_rest(b) + stirling_rest(n);
        Self { a, b, x, y, top }
    }

    /// Returns the distribution of ln(X / shape), where X is a gamma variable with this `shape`.
    pub fn gamma(shape: f64) -> Self {
        Self::beta(shape, GAMMA)
    }

    /// Returns ln B(a, b), the logarithm of the beta function at the two shape parameters.
    pub(super) fn ln_beta(self) -> f64 {
        -self.a * log1p(self.b / self.a) - self.b * log1p(self.a / self.b) - self.top
    }

    /// Returns the distribution of the negated log-odds, which is this distribution with `a` and `b` swapped.
    fn mirrored(self) -> Self {
        Self { a: self.b, b: self.a, x: self.y, y: self.x, top: self.top }
    }

    /// Returns the logarithm of the density at `d`. There are two equivalent formulas, one based on each shape
    /// parameter. Normally the formula of the smaller shape is used, because it stays precise when the other shape is
    /// huge. Far in the tails, the sign of `d` selects the formula that does not overflow.
    fn ln_density(self, d: f64) -> f64 {
        let n = self.a + self.b;
        let by_a = if d.abs() < FAR { self.a <= self.b } else { d < 0.0 };
        if by_a {
            self.a * d - n * log1p(self.x * expm1(d)) + self.top
        } else {
            -self.b * d - n * log1p(self.y * expm1(-d)) + self.top
        }
    }

    /// Returns the probability below or above `d`, divided by the density at `d`.
    fn tail_by_density(self, d: f64, above: bool) -> f64 {
        if d > 0.0 {
            return self.mirrored().tail_by_density(-d, !above);
        }
        let e = expm1(d);
        let scale = 1.0 / (1.0 + self.x * e);
        let (x, y) = (self.x * exp(d) * scale, self.y * scale);
        let left = -self.a * self.y * e * scale;
        // The continued fraction converges for only one of the two tails, so the other tail is computed as its
        // complement. The test for which tail converges uses the smaller shape, because that is more precise.
        let n = self.a + self.b + 2.0;
        let is_left = if self.a <= self.b { x * n < self.a + 1.0 } else { y * n > self.b + 1.0 };
        let tail = if is_left { fraction(self.a, self.b, x, left) } else { fraction(self.b, self.a, y, -left) };
        if is_left == above {
            let density = exp(self.ln_density(d));
            return (1.0 - density * tail) / density;
        }
        tail
    }

    /// Returns the probabilities below and above `d`.
    pub fn tails(self, d: f64) -> [f64; 2] {
        let density = exp(self.ln_density(d));
        if density > 0.0 {
            [false, true].map(|above| density * self.tail_by_density(d, above))
        } else if d < 0.0 {
            [0.0, 1.0]
        } else {
            [1.0, 0.0]
        }
    }

    /// Returns the log-odds value whose lower-tail probability is `p`.
    fn lower_quantile(self, p: f64) -> f64 {
        let ln_p = ln(p);
        let mut d = if self.a < BELL_MIN {
            // Approximate the lower tail by a power law.
            (ln_p - self.top + ln(self.a)) / self.a
        } else if self.b < BELL_MIN || self.a == GAMMA {
            -log1p((-2.0 * ln_p / self.b).sqrt() - ln_p / self.b)
        } else {
            normal::quantile(p) * (1.0 / self.a + 1.0 / self.b).sqrt()
        };
        for _ in 0..STEPS_MAX {
            let length = self.tail_by_density(d, false);
            let step = (self.ln_density(d) + ln(length) - ln_p) * length;
            d -= step;
            if step.is_nan() || step.abs() <= LAST_STEP * length.min(1.0) {
                break;
            }
        }
        d
    }

    /// Returns the log-odds value whose lower-tail probability is `p`. If `above` is true, `p` is the upper-tail
    /// probability.
    pub fn quantile(self, p: f64, above: bool) -> f64 {
        if above { -self.mirrored().lower_quantile(p) } else { self.lower_quantile(p) }
    }
}

/// Returns the beta variable's lower tail at `x`, divided by the density of its log-odds. `left` is a - (a + b) x.
fn fraction(a: f64, b: f64, x: f64, left: f64) -> f64 {
    1.0 / continue_fraction([a, b, x, left], fraction_start(a, left), 0)
}

/// Returns the first state of Lentz's method: the value, and the ratios c and d.
#[inline(always)]
fn fraction_start(a: f64, left: f64) -> [f64; 3] {
    let value = a * (left + 1.0) / (a + 1.0);
    // The method divides by `value`, which is 0 at the point where the two tails meet. Replace 0 with a negligibly
    // small number.
    let value = if value == 0.0 { 1e-150 } else { value };
    [value, value, 0.0]
}

/// Returns the partial numerator and denominator `k`, for the arguments of [`fraction`].
#[inline(always)]
fn fraction_terms([a, b, x, left]: [f64; 4], k: f64) -> [f64; 2] {
    let by = 1.0 / (a + 2.0 * k - 1.0);
    let rest = (b - k) * x * k * by;
    let numerator = (a + k - 1.0) * by * ((a + b + k - 1.0) * x) * rest;
    [numerator, k + rest + (a + k) * (left + 1.0 + k * (2.0 - x)) / (a + 2.0 * k + 1.0)]
}

/// Returns the next state, followed by the relative change of the value.
#[inline(always)]
fn fraction_step([value, c, d]: [f64; 3], [numerator, term]: [f64; 2]) -> [f64; 4] {
    let (c, d) = (term + numerator / c, 1.0 / (term + numerator * d));
    [value * (c * d), c, d, (c * d - 1.0).abs()]
}

/// Returns the limit of the value, from the state after `terms` terms.
fn continue_fraction(arguments: [f64; 4], mut state: [f64; 3], terms: u32) -> f64 {
    for k in terms..TERMS_MAX {
        let [value, c, d, change] = fraction_step(state, fraction_terms(arguments, f64::from(k + 1)));
        state = [value, c, d];
        if change <= FRACTION_END {
            break;
        }
    }
    state[0]
}

/// Returns ln gamma(z) - (z - 1/2) ln z + z - ln(2 pi) / 2.
fn stirling_rest(z: f64) -> f64 {
    if z < STIRLING_MIN {
        return ln_gamma(z) - ((z - 0.5) * ln(z) - z + HALF_LN_TAU);
    }
    stirling_series(z)
}

#[inline(always)]
fn stirling_series(z: f64) -> f64 {
    let w = 1.0 / (z * z);
    let series = [1.0 / 12.0, -1.0 / 360.0, 1.0 / 1260.0, -1.0 / 1680.0, 1.0 / 1188.0, -691.0 / 360_360.0];
    series.iter().rev().fold(0.0, |sum, term| sum * w + term) / z
}

#[cfg(test)]
mod tests {
    use super::{GAMMA, LogOdds, exp, ln};

    /// The smaller tails of gamma variables, from `mpmath`: shape, value divided by the shape, probability, and whether
    /// the tail is the upper one.
    const GAMMA_TAILS: [(f64, f64, f64, bool); 19] = [
        (0.01, 0.001, 0.103_663_201_732_802_8, true),
        (0.01, 0.95, 0.040_140_314_977_568_89, true),
        (0.01, 5.0, 0.024_452_116_006_979_75, true),
        (0.5, 0.001, 0.025_227_120_630_039_61, false),
        (0.5, 0.3, 0.416_117_579_229_634_8, false),
        (0.5, 0.95, 0.329_719_297_312_679, true),
        (0.5, 5.0, 0.025_347_318_677_468_264, true),
        (1.0, 0.001, 0.000_999_500_166_625_008_3, false),
        (1.0, 1.3, 0.272_531_793_034_012_6, true),
        (3.7, 0.001, 6.496_445_702_336_899e-11, false),
        (3.7, 0.95, 0.469_252_449_328_568_25, true),
        (3.7, 5.0, 6.778_229_106_117_211e-6, true),
        (120.0, 0.3, 2.812_183_104_131_370_6e-28, false),
        (120.0, 0.95, 0.299_248_425_298_533_9, false),
        (120.0, 1.004, 0.470_431_786_671_401_3, true),
        (120.0, 1.3, 0.001_202_032_011_139_589_4, true),
        (120.0, 5.0, 2.359_831_823_578_569_7e-127, true),
        (250_000.0, 0.95, 6.090_575_474_285_54e-143, false),
        (250_000.0, 1.004, 0.022_858_005_736_215_31, true),
    ];

    #[test]
    fn gamma_quantiles_match_mpmath() {
        for (shape, value, p, above) in GAMMA_TAILS {
            let d = LogOdds::gamma(shape).quantile(p, above);
            let error = (d - ln(value)).abs();
            assert!(error < 1e-12, "{shape} {value}: {} is off by {error:e}", exp(d));
        }
    }

    /// The tail is x^a for b = 1, an arc sine for shapes 1/2 and 1/2, and a polynomial for shapes 2 and 3.
    #[test]
    fn beta_quantiles_match_closed_forms() {
        let value = |a: f64, b: f64, p: f64, above: bool| {
            let odds = a / b * exp(LogOdds::beta(a, b).quantile(p, above));
            1.0 / (1.0 + 1.0 / odds)
        };
        for p in [1e-14, 1e-5, 0.01, 0.3, 0.4999] {
            for a in [0.001, 0.3, 1.0, 7.0, 1e4] {
                let (found, known) = (value(a, 1.0, p, false), exp(ln(p) / a));
                assert!((found - known).abs() <= 1e-12 * known, "{a} {p}: {found} and not {known}");
                let (found, known) = (value(1.0, a, p, true), 1.0 - known);
                assert!((found - known).abs() <= 1e-12, "{a} {p}: {found} and not {known}");
            }
            let (found, known) = (value(0.5, 0.5, p, false), (std::f64::consts::FRAC_PI_2 * p).sin().powi(2));
            assert!((found - known).abs() <= 1e-13 * known, "{p}: {found} and not {known}");
            let x = value(2.0, 3.0, p, false);
            let again = x * x * (6.0 - 8.0 * x + 3.0 * x * x);
            assert!((again - p).abs() <= 1e-13 * p, "{p}: {again}");
        }
    }

    #[test]
    fn quantile_search_converges_for_extreme_shape_parameters() {
        for a in [1e-3, 0.02, 0.4, 0.6, 1.0, 3.0, 50.0, 1e3, 1e6, 1e9] {
            for b in [1e-3, 0.02, 0.4, 0.6, 1.0, 3.0, 50.0, 1e3, 1e6, 1e9, GAMMA] {
                let distribution = LogOdds::beta(a, b);
                let mut last = f64::NEG_INFINITY;
                for (p, above) in [
                    (1e-300, false),
                    (1e-16, false),
                    (1e-3, false),
                    (0.49, false),
                    (0.49, true),
                    (1e-3, true),
                    (1e-16, true),
                    (1e-300, true),
                ] {
                    let d = distribution.quantile(p, above);
                    assert!(d > last && d.is_finite(), "{a} {b} {p} {above}: {d} after {last}");
                    last = d;
                }
            }
        }
    }
}
