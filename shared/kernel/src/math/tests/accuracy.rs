//! Measures the error of each function over random and hard arguments.
//!
//! `QUIPU_ACCURACY_POINTS` sets how many arguments each function gets, `QUIPU_ACCURACY_SEED` which ones. With
//! `--nocapture`, the tests print each function's largest error.

use super::arguments::Words;
use super::reference::{Reference, error_in_ulps};
use crate::math::{Function1, Function2};

/// The bound that docs/FORMULAS.md promises: within one ulp of the exact value, and so at most one float away from the
/// correctly rounded one.
const ULPS_MAX: f64 = 1.0;
/// Default arguments per function, which take a few seconds in total.
const POINTS: usize = 1500;
/// The default seed.
const SEED: u64 = 1;

fn points() -> usize {
    std::env::var("QUIPU_ACCURACY_POINTS").ok().and_then(|text| text.parse().ok()).unwrap_or(POINTS)
}

fn seed() -> u64 {
    std::env::var("QUIPU_ACCURACY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(SEED)
}

/// The largest error found, with its argument.
struct Worst {
    ulps: f64,
    at: String,
}

impl Worst {
    fn new() -> Self {
        Self { ulps: 0.0, at: "no argument".into() }
    }

    fn add(&mut self, ulps: f64, at: impl FnOnce() -> String) {
        if ulps > self.ulps {
            *self = Self { ulps, at: at() };
        }
    }

    #[allow(clippy::print_stdout, reason = "prints the error table for the documentation")]
    fn report(&self, name: &str, seed: u64, ulps_max: f64) {
        println!("| `{name}` | {:.3} | {} |", self.ulps, self.at);
        assert!(
            self.ulps <= ulps_max,
            "{name} is {} ulps off at {}; QUIPU_ACCURACY_SEED={seed} repeats it",
            self.ulps,
            self.at
        );
    }
}

/// Maps any finite argument into the function's domain.
fn within_domain(function: Function1, x: f64) -> f64 {
    match function {
        Function1::Ln | Function1::Log2 | Function1::Log10 => x.abs(),
        Function1::Asin | Function1::Acos if x.abs() > 1.0 => 1.0 / x,
        Function1::Atanh if x.abs() == 1.0 => 0.5,
        Function1::Atanh if x.abs() > 1.0 => 1.0 / x,
        Function1::Acosh if x.abs() < 1.0 => 1.0 + x.abs(),
        Function1::Acosh => x.abs(),
        Function1::Log1p if x <= -1.0 => x.abs(),
        Function1::Expm1 if x < -800.0 => 1.0 / x,
        // Stay where the result does not underflow to 0.
        Function1::Erfc | Function1::NormCdf => x % 26.0,
        Function1::NormInv => (x.abs() % 1.0).max(1e-300),
        // The result is exactly 0 at 1 and 2.
        Function1::LnGamma if x.abs() == 1.0 || x.abs() == 2.0 => 3.0,
        Function1::LnGamma => x.abs(),
        Function1::Gamma if x < 0.0 && x.fract() == 0.0 => -x % 180.0,
        Function1::Gamma => x % 180.0,
        _ => x,
    }
}

#[test]
fn unary_functions_meet_ulp_bounds() {
    let (seed, mut reference) = (seed(), Reference::new());
    for function in Function1::ALL {
        let (mut words, mut worst) = (Words::new(seed), Worst::new());
        for _ in 0..points() {
            let x = within_domain(function, words.float());
            if x == 0.0 {
                continue;
            }
            let found = function.apply(x);
            worst.add(error_in_ulps(found, &reference.one(function, x)), || format!("{x:?}"));
        }
        worst.report(&format!("{function:?}").to_lowercase(), seed, function.ulps_max());
    }
}

#[test]
fn binary_functions_are_within_one_ulp() {
    let (seed, mut reference) = (seed(), Reference::new());
    for function in Function2::ALL {
        let (mut words, mut worst) = (Words::new(seed), Worst::new());
        for _ in 0..points() {
            let x = words.float();
            let y = words.partner(x);
            let (x, y) = match function {
                Function2::Log => (x.abs(), y.abs()),
                Function2::Pow if x < 0.0 => (x, y.round()),
                _ => (x, y),
            };
            let outside = x == 0.0 || y == 0.0 || (function == Function2::Log && y == 1.0);
            if outside || !y.is_finite() {
                continue;
            }
            if let Some(exact) = reference.two(function, x, y) {
                worst.add(error_in_ulps(function.apply(x, y), &exact), || format!("{x:?}, {y:?}"));
            }
        }
        worst.report(&format!("{function:?}").to_lowercase(), seed, ULPS_MAX);
    }
}
