//! The quantiles of [`LogOdds`](super::LogOdds) for a strip of distributions.
//!
//! Each row goes through the operations of the scalar method of the same name, and leaves an iteration at the same
//! step, so the results are bit-identical.

use super::{BELL_MIN, FAR, FRACTION_END, GAMMA, HALF_LN_TAU, LAST_STEP, STEPS_MAX, STIRLING_MIN, TERMS_MAX};
use super::{continue_fraction, fraction_start, fraction_step, fraction_terms, stirling_rest, stirling_series};
use crate::math::Function1::{Exp, Ln, LnGamma, Log1p};
use crate::math::hyperbolic::expm1s;
use crate::math::normal;
use crate::math::parts::select;
use crate::math::strip::{FinishedRows, Strip, stage};

/// With at most this many continued fractions left, scalar code finishes them faster.
const SCALAR_ROWS_MAX: usize = 4;

/// The fields of a `LogOdds` for each row.
struct Distributions {
    a: Strip,
    b: Strip,
    x: Strip,
    y: Strip,
    top: Strip,
}

/// Returns the log-odds of beta variables with shapes `a` and `b` that have these probabilities below and above them.
pub(in crate::math) fn quantiles(a: &Strip, b: &Strip, below: &Strip, above: &Strip) -> Strip {
    let [side, tail] = stage!(below, above => [below - above, select(above < below, above, below)]);
    // The iteration would not converge for an empty tail.
    let p = stage!(tail -> select(tail == 0.0, 0.5, tail));
    let distributions = Distributions::beta(a, b).mirrored(&side);
    let d = distributions.lower_quantile(&p);
    stage!(side, tail, d -> select(tail == 0.0, f64::INFINITY.copysign(side), select(side > 0.0, -d, d)))
}

impl Distributions {
    fn beta(a: &Strip, b: &Strip) -> Self {
        let [n, x, y, product] = stage!(a, b => [a + b, a / (a + b), b / (a + b), a * (b / (a + b))]);
        let log = Ln.over_strip(&product);
        let [rest_a, rest_b, rest_n] = [a, b, &n].map(stirling_rests);
        let top = stage!(log, rest_a, rest_b, rest_n -> 0.5 * log - HALF_LN_TAU - rest_a - rest_b + rest_n);
        Self { a: Strip::from_slice(a), b: Strip::from_slice(b), x, y, top }
    }

    /// Mirrors the rows in which `side` is positive.
    fn mirrored(&self, side: &Strip) -> Self {
        let ([a, b], [x, y]) = (swapped(side, &self.a, &self.b), swapped(side, &self.x, &self.y));
        Self { a, b, x, y, top: Strip::from_slice(&self.top) }
    }

    fn ln_density(&self, d: &Strip) -> Strip {
        let Self { a, b, x, y, top } = self;
        let [d, shape, share] = stage!(a, b, x, y, d => {
            let by_a = if d.abs() < FAR { a <= b } else { d < 0.0 };
            [select(by_a, d, -d), select(by_a, a, b), select(by_a, x, y)]
        });
        let e = expm1s(&d);
        let log = Log1p.over_strip(&stage!(share, e -> share * e));
        stage!(a, b, top, d, shape, log -> shape * d - (a + b) * log + top)
    }

    /// Returns the probability below `d`, divided by the density.
    fn tail_by_density(&self, d: &Strip, ln_density: &Strip) -> Strip {
        let mirrored = self.mirrored(d);
        let Self { a, b, x, y, .. } = &mirrored;
        let [negative, gap] = stage!(d, a, b => [select(d > 0.0, -d, d), a - b]);
        let (e, power) = (expm1s(&negative), Exp.over_strip(&negative));
        let [side, at, left] = stage!(a, b, x, y, e, power => {
            let scale = 1.0 / (1.0 + x * e);
            let (x, y, left) = (x * power * scale, y * scale, -a * y * e * scale);
            let n = a + b + 2.0;
            let is_left = select(a <= b, x * n, b + 1.0) < select(a <= b, a + 1.0, y * n);
            [select(is_left, -1.0, 1.0), select(is_left, x, y), select(is_left, left, -left)]
        });
        let tail = fractions(swapped(&side, a, b), at, left);
        // A distribution and its mirror image use the same formula for the density, unless the shapes are equal.
        let density = if gap.rows_in(0.0..f64::MIN_POSITIVE).is_empty() {
            Exp.over_strip(ln_density)
        } else {
            Exp.over_strip(&mirrored.ln_density(&negative))
        };
        stage!(d, side, tail, density -> select((side < 0.0) == (d > 0.0), (1.0 - density * tail) / density, tail))
    }

    /// Returns the point at which Newton's method starts.
    fn start(&self, p: &Strip, ln_p: &Strip) -> Strip {
        let Self { a, b, top, .. } = self;
        let (ln_a, z) = (Ln.over_strip(a), normal::strip_quantiles(p));
        let skewed = Log1p.over_strip(&stage!(ln_p, b -> (-2.0 * ln_p / b).sqrt() - ln_p / b));
        stage!(a, b, top, ln_p, ln_a, z, skewed -> {
            let bell = select((b < BELL_MIN) | (a == GAMMA), -skewed, z * (1.0 / a + 1.0 / b).sqrt());
            select(a < BELL_MIN, (ln_p - top + ln_a) / a, bell)
        })
    }

    fn lower_quantile(mut self, p: &Strip) -> Strip {
        let mut ln_p = Ln.over_strip(p);
        let mut d = self.start(p, &ln_p);
        let mut finished = FinishedRows::new(p.len());
        for _ in 0..STEPS_MAX {
            let ln_density = self.ln_density(&d);
            let length = self.tail_by_density(&d, &ln_density);
            let ln_length = Ln.over_strip(&length);
            let continues;
            [d, continues] = stage!(d, ln_p, ln_density, length, ln_length => {
                let step = (ln_density + ln_length - ln_p) * length;
                [d - step, select(step.abs() > LAST_STEP * length.min(1.0), 1.0, 0.0)]
            });
            let Self { a, b, x, y, top } = &mut self;
            finished.remove(&continues.rows_in(0.0..1.0), [&mut d, &mut ln_p, a, b, x, y, top]);
            if d.is_empty() {
                break;
            }
        }
        finished.finish(&d)
    }
}

/// Swaps `a` and `b` in the rows in which `side` is positive.
fn swapped(side: &Strip, a: &Strip, b: &Strip) -> [Strip; 2] {
    stage!(side, a, b => [select(side > 0.0, b, a), select(side > 0.0, a, b)])
}

fn fractions([mut a, mut b]: [Strip; 2], mut x: Strip, mut left: Strip) -> Strip {
    let [mut value, mut c, mut d] = stage!(a, left => fraction_start(a, left));
    let mut finished = FinishedRows::new(a.len());
    let mut terms = 0;
    while value.len() > SCALAR_ROWS_MAX && terms < TERMS_MAX {
        terms += 1;
        let k = f64::from(terms);
        let [numerator, term] = stage!(a, b, x, left => fraction_terms([a, b, x, left], k));
        let change;
        [value, c, d, change] = stage!(value, c, d, numerator, term => fraction_step([value, c, d], [numerator, term]));
        let converged = change.rows_in(0.0..FRACTION_END.next_up());
        finished.remove(&converged, [&mut value, &mut c, &mut d, &mut a, &mut b, &mut x, &mut left]);
    }
    for (row, value) in value.iter_mut().enumerate() {
        *value = continue_fraction([a[row], b[row], x[row], left[row]], [*value, c[row], d[row]], terms);
    }
    let value = finished.finish(&value);
    stage!(value -> 1.0 / value)
}

fn stirling_rests(z: &Strip) -> Strip {
    if z.rows_in(z[0]..z[0].next_up()).is_full() {
        return Strip::filled(z.len(), stirling_rest(z[0]));
    }
    let mut rest = stage!(z -> stirling_series(z));
    rest.set_rows(&z.rows_in(0.0..STIRLING_MIN), z, |z| {
        let (ln_gamma, log) = (LnGamma.over_strip(z), Ln.over_strip(z));
        stage!(z, ln_gamma, log -> ln_gamma - ((z - 0.5) * log - z + HALF_LN_TAU))
    });
    rest
}
