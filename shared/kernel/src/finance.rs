//! The time value of money, with the signs of spreadsheets: money paid is negative, and money received is positive.

use crate::math::{Function1, Function2};

const NEWTON_STEPS: usize = 40;
/// A search for a sign change multiplies and divides `1 + guess` by [`BRACKET_RATIO`], at most this many times.
const BRACKET_STEPS: usize = 50;
const BRACKET_RATIO: f64 = 1.5;
const BISECTIONS: usize = 54;
/// The maximum number of times that [`internal_rate`] reads each cash flow.
pub const RATE_STEPS_MAX: usize = NEWTON_STEPS + 1 + 2 * BRACKET_STEPS + BISECTIONS;

/// Equal payments at a fixed rate of interest.
#[derive(Clone, Copy, Debug)]
pub struct Annuity {
    /// The interest per period: 0.05 for 5 %.
    pub rate: f64,
    /// The number of payments.
    pub periods: f64,
    /// Whether payments are due at the start of each period, and not at its end.
    pub is_due: bool,
}

impl Annuity {
    /// Returns the compound growth factor over `periods`, and the future value of a payment of 1 per period.
    fn factors(self, periods: f64) -> (f64, f64) {
        if self.rate == 0.0 {
            return (1.0, periods);
        }
        let (growth, gain) = if self.rate > -1.0 {
            // `1 + rate` would lose the digits of a small rate.
            let exponent = periods * Function1::Log1p.apply(self.rate);
            (Function1::Exp.apply(exponent), Function1::Expm1.apply(exponent))
        } else {
            let growth = Function2::Pow.apply(1.0 + self.rate, periods);
            (growth, growth - 1.0)
        };
        (growth, gain / self.rate * if self.is_due { 1.0 + self.rate } else { 1.0 })
    }

    /// Returns the payment per period that balances a present and a future value.
    pub fn payment(self, present: f64, future: f64) -> f64 {
        present / self.factors(-self.periods).1 - future / self.factors(self.periods).1
    }

    /// Returns the present value that balances the payments and a future value.
    pub fn present_value(self, payment: f64, future: f64) -> f64 {
        let (growth, payments) = self.factors(-self.periods);
        payment * payments - future * growth
    }

    /// Returns the future value that balances the payments and a present value.
    pub fn future_value(self, payment: f64, present: f64) -> f64 {
        let (growth, payments) = self.factors(self.periods);
        -payment * payments - present * growth
    }
}

/// Returns the present value of cash flows at the ends of consecutive periods.
pub fn net_present_value(rate: f64, flows: &[f64]) -> f64 {
    flows.iter().rev().fold(0.0, |later, flow| (flow + later) / (1.0 + rate))
}

/// Returns a rate above -1 at which the net present value of `flows` is 0, if one is found from `guess`.
pub fn internal_rate(flows: &[f64], guess: f64) -> Option<f64> {
    let has_both_signs = flows.iter().any(|flow| *flow < 0.0) && flows.iter().any(|flow| *flow > 0.0);
    if !(has_both_signs && flows.iter().all(|flow| flow.is_finite()) && guess > -1.0) {
        return None;
    }
    // Leading zeros change no root, but make the value underflow at high rates.
    let flows = &flows[flows.iter().position(|flow| *flow != 0.0)?..];
    // Where there are several roots, Newton's method finds the one that spreadsheets give.
    newton(flows, 1.0 + guess).or_else(|| bisect(flows, 1.0 + guess)).map(|growth| growth - 1.0)
}

/// Returns the value of `flows` at the time of the first, and its derivative by `growth`, which is `1 + rate`.
fn value_and_slope(flows: &[f64], growth: f64) -> (f64, f64) {
    let earlier = |(value, slope): (f64, f64), flow: &f64| (flow + value / growth, (slope - value / growth) / growth);
    flows.iter().rev().fold((0.0, 0.0), earlier)
}

fn newton(flows: &[f64], mut growth: f64) -> Option<f64> {
    for _ in 0..NEWTON_STEPS {
        let (value, slope) = value_and_slope(flows, growth);
        let step = if value == 0.0 { 0.0 } else { value / slope };
        growth -= step;
        if !(growth > 0.0 && growth.is_finite() && slope.is_finite()) {
            return None;
        }
        if step.abs() <= 1e-12 * growth {
            return Some(growth);
        }
    }
    None
}

fn bisect(flows: &[f64], start: f64) -> Option<f64> {
    let is_negative = |growth| value_and_slope(flows, growth).0 < 0.0;
    let (first, mut low, mut high) = (is_negative(start), start, start);
    let (mut near, mut far) = (0..BRACKET_STEPS).find_map(|_| {
        let brackets = [(high, high * BRACKET_RATIO), (low, low / BRACKET_RATIO)];
        (high, low) = (brackets[0].1, brackets[1].1);
        brackets.into_iter().find(|(_, far)| is_negative(*far) != first)
    })?;
    for _ in 0..BISECTIONS {
        let middle = 0.5 * near + 0.5 * far;
        if is_negative(middle) == first { near = middle } else { far = middle }
    }
    Some(near)
}
