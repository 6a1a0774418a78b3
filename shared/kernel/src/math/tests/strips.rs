//! Tests that the kernels over strips are bit-identical to the scalar functions, which define the results.

use super::arguments::{SPECIAL, Words};
use crate::math::DistributionFamily::{self, Beta, Binomial, Gamma, Poisson, Student};
use crate::math::DistributionFunction::{Cdf, Quantile};
use crate::math::counts::{EXPANDED_COUNT_MIN, EXPANDED_VARIANCE_MIN, SCORE_MAX, SUMMED_MEAN_MAX, expansion};
use crate::math::fdlibm::threshold;
use crate::math::{Argument, Function1, Function2};

/// The upper 32 bits of arguments at which libm or a kernel changes its formula, other than multiples of 1/32.
const THRESHOLDS: [u32; 10] = [
    0x3c70_0000,
    0x3c90_0000,
    0x3e30_0000,
    0x3fcd_a661,
    0x3fe7_6944,
    0x3fec_cccd,
    0x3ff3_b4c4,
    0x3ffb_b4c3,
    0x4006_db6d,
    0x4390_0000,
];

/// Calls `check` with random block lengths that add up to at least `rows`.
fn in_blocks(rows: usize, mut check: impl FnMut(&mut Words, usize)) {
    let (mut words, mut done) = (Words::new(rows as u64), 0);
    while done < rows {
        let len = 1 + words.word() as usize % 1100;
        check(&mut words, len);
        done += len;
    }
}

fn pick<T: Copy>(words: &mut Words, values: &[T]) -> T {
    values[words.word() as usize % values.len()]
}

fn log_uniform(words: &mut Words, lo: f64, hi: f64) -> f64 {
    (lo * (hi / lo).powf(words.unit())).clamp(lo, hi)
}

/// Returns a block whose values are all in one narrow or wide range, or are hard cases.
fn arguments(words: &mut Words, len: usize) -> Vec<f64> {
    let size: f64 = pick(words, &[1.0, 1.0, 2.0, 8.0, 42.0, 190.0]);
    let (kind, start) = (words.word() % 8, words.unit());
    let value = |row: usize| {
        let sign = pick(words, &[1.0, -1.0]);
        match kind {
            0..=2 => size * words.unit(),
            3 => sign * size * words.unit(),
            4 => size * (start - row as f64 * 3e-4),
            5 => log_uniform(words, 1e-25, 1e25),
            6 => {
                let edges = [threshold(pick(words, &THRESHOLDS)), (size * words.unit() * 32.0).round() / 32.0];
                let edge = pick(words, &edges);
                sign * pick(words, &[edge.next_down(), edge, edge.next_up()])
            }
            _ if row.is_multiple_of(4) => sign * pick(words, SPECIAL),
            _ => f64::from_bits(words.word()),
        }
    };
    (0..len).map(value).collect()
}

fn check_special_functions(rows: usize) {
    use Function1::{Erf, Erfc, Gamma, LnGamma, NormCdf, NormInv};
    in_blocks(rows, |words, len| {
        let (x, mut out) = (arguments(words, len), vec![0.0; len]);
        for function in [Erf, Erfc, Gamma, LnGamma, NormCdf, NormInv] {
            function.over(&x, &mut out);
            for (x, out) in x.iter().zip(&out) {
                assert_eq!(out.to_bits(), function.apply(*x).to_bits(), "{function:?} of {x:?}");
            }
        }
    });
}

fn check_powers(rows: usize) {
    use Argument::{All, Each};
    in_blocks(rows, |words, len| {
        let (x, y, mut out) = (arguments(words, len), arguments(words, len), vec![0.0; len]);
        let forms = [[Each(&x), Each(&y)], [All(x[0]), Each(&y)], [Each(&x), All(y[0])], [Each(&x), All(y[0].round())]];
        let form = pick(words, &forms);
        Function2::Pow.over(form[0], form[1], &mut out);
        for (row, out) in out.iter().enumerate() {
            let [x, y] = form.map(|argument| match argument {
                Each(values) => values[row],
                All(value) => value,
            });
            assert_eq!(out.to_bits(), Function2::Pow.apply(x, y).to_bits(), "{x:?}^{y:?}");
        }
    });
}

/// Returns valid parameters: mostly typical ones, and some from the whole domain.
fn parameters(words: &mut Words, family: DistributionFamily) -> [f64; 2] {
    let is_extreme = words.word().is_multiple_of(32);
    let mut shape = || {
        let shape = if is_extreme { log_uniform(words, 0.05, 1e9) } else { log_uniform(words, 0.3, 50.0) };
        pick(words, &[shape, shape, shape.ceil()])
    };
    match family {
        Beta => [shape(), shape()],
        Gamma => [shape(), 0.0],
        Student => [2.0 * shape(), 0.0],
        Poisson | Binomial => {
            let extremes = [0.0, 1e-310, log_uniform(words, 1e-300, 1.0), log_uniform(words, 1e3, 1e6)];
            let mean = if is_extreme { pick(words, &extremes) } else { log_uniform(words, 0.1, 1e3) };
            if family == Poisson {
                return [mean, 0.0];
            }
            let factor_max = pick(words, &[4.0, 100.0, 1e13]);
            let trials = (mean * log_uniform(words, 1.0, factor_max)).ceil().min(1e12);
            let trials = if mean == 0.0 { pick(words, &[0.0, 1.0, 1e12]) } else { trials };
            let success = mean / trials.max(1.0);
            [trials, pick(words, &[success, 1.0 - success])]
        }
    }
}

fn probability(words: &mut Words, family: DistributionFamily, [a, b]: [f64; 2]) -> f64 {
    match words.word() % 64 {
        0 => pick(words, &[0.0, 0.25, 0.5, 1.0, 1e-300]),
        1 => log_uniform(words, 1e-17, 0.1),
        2 => 1.0 - log_uniform(words, 1e-16, 0.1),
        // At or near a step of the CDF.
        3..=6 if Quantile(family).gives_counts() => {
            let [mean, variance] = family.count_moments(a, b);
            let step = Cdf(family).apply([mean + (variance.sqrt() + 0.5) * (10.0 * words.unit() - 5.0), a, b]);
            step + pick(words, &[-1.0, 1.0]) * step.min(1.0 - step) * log_uniform(words, 1e-18, 0.1)
        }
        _ => words.unit(),
    }
}

fn check_quantiles(family: DistributionFamily, rows: usize) {
    let mut undecided = 0;
    in_blocks(rows, |words, len| {
        let constant = words.word().is_multiple_of(8).then(|| parameters(words, family));
        let row = || {
            let [a, b] = constant.unwrap_or_else(|| parameters(words, family));
            [probability(words, family, [a, b]), a, b]
        };
        let valid = std::iter::repeat_with(row).filter(|row| Quantile(family).units(*row).is_some());
        let (arguments, mut out) = (valid.take(len).collect::<Vec<_>>(), vec![0.0; len]);
        family.try_quantiles(&arguments, &mut out);
        undecided += out.iter().filter(|out| out.is_nan()).count();
        // Formulas and draws compare with the CDF differently, so the blocks alternate between both searches.
        let is_draw = Quantile(family).gives_counts() && len.is_multiple_of(2);
        for ([p, a, b], out) in arguments.into_iter().zip(out).filter(|(_, out)| !out.is_nan()) {
            let expected = if is_draw {
                family.least_count(p, a, b, |count| Cdf(family).apply([count, a, b]) < p)
            } else {
                Quantile(family).apply([p, a, b])
            };
            // Counts become ints, so the sign of 0 does not matter.
            let expected = if Quantile(family).gives_counts() { expected.abs() } else { expected };
            assert_eq!(out.to_bits(), expected.to_bits(), "{family:?}({a:?}, {b:?}) at {p:?}: {out}, {expected}");
        }
    });
    assert!(undecided < rows / 8, "{undecided} rows of {family:?} were left to the scalar function");
}

/// Defines a test with `$short` rows, and an ignored one with `$long` rows.
macro_rules! short_and_long {
    ($($name:ident: $short:literal, $long:literal, $check:expr;)+) => {$(
        mod $name {
            use super::*;

            #[test]
            fn short() {
                $check($short);
            }

            #[test]
            #[ignore = "takes minutes"]
            fn long() {
                $check($long);
            }
        }
    )+};
}

// Each kernel gets 10^8 rows. The continuous families share one, and so do the counts.
short_and_long! {
    special_functions_match_scalar_evaluation: 200_000, 100_000_000, check_special_functions;
    powers_match_scalar_evaluation: 200_000, 100_000_000, check_powers;
    beta_quantiles_match_scalar_evaluation: 10_000, 34_000_000, |rows| check_quantiles(Beta, rows);
    gamma_quantiles_match_scalar_evaluation: 10_000, 34_000_000, |rows| check_quantiles(Gamma, rows);
    student_quantiles_match_scalar_evaluation: 10_000, 34_000_000, |rows| check_quantiles(Student, rows);
    poisson_quantiles_match_the_search: 20_000, 50_000_000, |rows| check_quantiles(Poisson, rows);
    binomial_quantiles_match_the_search: 20_000, 50_000_000, |rows| check_quantiles(Binomial, rows);
}

#[test]
fn discrete_quantile_expansion_is_within_half_its_error_bound() {
    let mut words = Words::new(1);
    for _ in 0..50_000 {
        let variance_max = pick(&mut words, &[11.0, SUMMED_MEAN_MAX, 9e5]);
        let variance = log_uniform(&mut words, EXPANDED_VARIANCE_MIN, variance_max);
        let successes = [0.0, 0.5, 0.5 * words.unit(), log_uniform(&mut words, 1e-6, 0.5)];
        let success = pick(&mut words, &successes);
        let trials = (variance / (success * (1.0 - success))).ceil();
        let (family, a) = if success == 0.0 { (Poisson, variance) } else { (Binomial, trials) };
        let mean = family.count_moments(a, success)[0];
        let count = expansion(SCORE_MAX * (2.0 * words.unit() - 1.0), mean, success)[0].floor().max(EXPANDED_COUNT_MIN);
        for step in [count, count + 1.0] {
            let z = Function1::NormInv.apply(Cdf(family).apply([step - 1.0, a, success]));
            let [x, bound] = expansion(z, mean, success);
            assert!((x - step).abs() < bound / 2.0, "{family:?}({a}, {success}): {x} for {step}, bound {bound}");
        }
    }
}
