//! The root finder of `solve`, one step at a time. All tiers call these functions, so their roots are bit-identical.
//!
//! A step uses inverse quadratic interpolation where Chandrupatla's criterion allows it, and bisection elsewhere. A
//! search that is slow to converge goes on by bisecting the floats' bit patterns, which ends within 64 steps. There is
//! no tolerance: a search ends at a zero, or between two adjacent floats.

/// The number of steps, both ends included, before a search only bisects bit patterns.
const INTERPOLATED_STEPS: u64 = 36;
/// The maximum number of times that `solve` evaluates its function.
pub(super) const SOLVE_STEPS_MAX: u64 = INTERPOLATED_STEPS + 64;

/// The state of a search for a root. Its methods have no branches on the values, so that loops over rows vectorise.
#[derive(Clone, Copy, Debug)]
pub struct RootSearch {
    /// Where to evaluate the function next, or the root once the search has ended. Initially one end of the interval.
    pub x: f64,
    /// The newer end of the bracket. Initially the end of the interval that is not `x`.
    pub a: f64,
    /// The function's value at `a`.
    pub fa: f64,
    /// The older end of the bracket.
    pub b: f64,
    /// The function's value at `b`.
    pub fb: f64,
}

/// Converts between the bits of a float and its position among all floats, in either direction. Both zeros are 0.
#[inline(always)]
fn ordinal(bits: i64) -> i64 {
    if bits < 0 { i64::MIN.wrapping_sub(bits) } else { bits }
}

impl RootSearch {
    /// Returns whether `fx`, the function's value in this step, is NaN or shows that the ends have the same sign.
    #[inline(always)]
    pub fn fails(&self, step: u64, fx: f64) -> bool {
        fx.is_nan() | ((step == 1) & (fx != 0.0) & ((fx < 0.0) == (self.fb < 0.0)))
    }

    /// Takes the function's value at `x`, and returns whether the search goes on. Steps count from 0.
    #[inline(always)]
    pub fn advance(&mut self, step: u64, fx: f64) -> bool {
        let (a, fa) = (self.x, fx);
        if step == 0 {
            // The opposite sign in `fa` makes the next step keep `b`.
            *self = Self { x: if fx == 0.0 { a } else { self.a }, a: self.a, fa: -fx, b: a, fb: fx };
            return fx != 0.0;
        }
        // `c` is the end that leaves the bracket.
        let keeps_b = (fa < 0.0) == (self.fa < 0.0);
        let (b, fb, c, fc) =
            if keeps_b { (self.b, self.fb, self.a, self.fa) } else { (self.a, self.fa, self.b, self.fb) };
        let (best, f_best, other, f_other) = if fa.abs() <= fb.abs() { (a, fa, b, fb) } else { (b, fb, a, fa) };
        let (xi, phi) = ((a - b) / (c - b), (fa - fb) / (fc - fb));
        // A correction of the better end loses no digits, however far the other points are.
        let slopes = (other - best) * (fc / (f_other - f_best)) - (c - best) * (f_other / (fc - f_best));
        let interpolated = best + slopes * (f_best / (f_other - fc));
        let is_safe = (phi * phi < xi) & ((1.0 - phi) * (1.0 - phi) < 1.0 - xi) & (interpolated.abs() < f64::INFINITY);
        let guess = if is_safe { interpolated } else { 0.5 * a + 0.5 * b };
        let position = |x: f64| ordinal(x.to_bits().cast_signed());
        let (low, high) = (position(a).min(position(b)), position(a).max(position(b)));
        let middle = low.wrapping_add((high.wrapping_sub(low).cast_unsigned() >> 1).cast_signed());
        let inside = position(guess).max(low.wrapping_add(1)).min(high.wrapping_sub(1));
        let next = if step < INTERPOLATED_STEPS - 1 { inside } else { middle };
        let goes_on = (fa != 0.0) & (middle != low);
        *self = Self { x: if goes_on { f64::from_bits(ordinal(next).cast_unsigned()) } else { best }, a, fa, b, fb };
        goes_on
    }
}
