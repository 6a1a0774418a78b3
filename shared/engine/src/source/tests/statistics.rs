//! Tests seeded draws against their distributions, and against the exact values of the published version.

use super::{rows, sample};
use crate::source::{RowSource, parse_correlation};
use quipu_spec::block::Column;
use quipu_spec::job::{SampleMethod, Scalar};

const N: usize = 100_000;

fn floats(draw: &str, seed: u64) -> Vec<f64> {
    match rows(&sample(&[draw], N as u64, seed), 0, N).remove(0) {
        Column::Float(values) => values,
        Column::Int(values) => values.iter().map(|x| *x as f64).collect(),
        Column::Boolean(values) => values.iter().map(|x| f64::from(u8::from(*x))).collect(),
        other => panic!("{other:?} has no numbers"),
    }
}

/// Fails if the mean or variance is off by more than five standard errors. `kurtosis` is the fourth standardised
/// moment, on which the error of the variance depends.
fn check_moments(draw: &str, mean: f64, variance: f64, kurtosis: f64) {
    for seed in [1, 7, u64::MAX] {
        let values = floats(draw, seed);
        let n = N as f64;
        let found = values.iter().sum::<f64>() / n;
        let error = (variance / n).sqrt();
        assert!((found - mean).abs() <= 5.0 * error, "{draw}: mean {found} is not {mean}");
        let found = values.iter().map(|x| (x - mean) * (x - mean)).sum::<f64>() / n;
        let error = variance * ((kurtosis - 1.0) / n).sqrt();
        assert!((found - variance).abs() <= 5.0 * error, "{draw}: variance {found} is not {variance}");
    }
}

/// Fails if the Kolmogorov-Smirnov distance is so large that a correct generator reaches it once in 100,000 runs.
fn check_shape(draw: &str, below: impl Fn(f64) -> f64) {
    for seed in [1, 7, u64::MAX] {
        let mut values = floats(draw, seed);
        values.sort_by(f64::total_cmp);
        let n = N as f64;
        let distance = values.iter().enumerate().fold(0.0_f64, |worst, (i, x)| {
            let p = below(*x);
            worst.max((p - i as f64 / n).abs()).max(((i + 1) as f64 / n - p).abs())
        });
        assert!(distance * n.sqrt() < 2.47, "{draw}: distance {distance}");
    }
}

#[test]
fn uniform_draws_match_their_distribution() {
    check_moments("u=uniform(-1,3)", 1.0, 16.0 / 12.0, 1.8);
    check_shape("u=uniform(-1,3)", |x| (x + 1.0) / 4.0);
}

#[test]
fn normal_draws_match_their_distribution() {
    check_moments("n=normal(5,2)", 5.0, 4.0, 3.0);
    check_shape("n=normal(5,2)", |x| libm::erfc((5.0 - x) / 8.0_f64.sqrt()) / 2.0);
}

#[test]
fn exponential_draws_match_their_distribution() {
    check_moments("t=exponential(0.5)", 2.0, 4.0, 9.0);
    check_shape("t=exponential(0.5)", |x| -libm::expm1(-0.5 * x));
    assert!(floats("t=exponential(0.5)", 3).iter().all(|x| *x >= 0.0 && x.is_sign_positive()));
}

#[test]
fn lognormal_draws_match_their_distribution() {
    let e = |x: f64| libm::exp(x / 4.0);
    check_moments("x=lognormal(0,0.5)", e(0.5), (e(1.0) - 1.0) * e(1.0), e(4.0) + 2.0 * e(3.0) + 3.0 * e(2.0) - 3.0);
    check_shape("x=lognormal(1,0.5)", |x| libm::erfc((1.0 - libm::log(x)) / 0.5_f64.sqrt()) / 2.0);
}

#[test]
fn triangular_and_pert_draws_match_their_distributions() {
    check_moments("x=triangular(0,1,4)", 5.0 / 3.0, 13.0 / 18.0, 2.4);
    let below = |x: f64| if x < 1.0 { x * x / 4.0 } else { 1.0 - (4.0 - x) * (4.0 - x) / 12.0 };
    check_shape("x=triangular(0,1,4)", below);
    check_shape("x=triangular(0,0,1)", |x| x * (2.0 - x));
    check_shape("x=triangular(0,1,1)", |x| x * x);
    check_moments("x=pert(0,1,4)", 4.0 / 3.0, 32.0 / 63.0, 2.625);
    check_shape("x=pert(-1,0,3)", |x| {
        let (y, z) = ((x + 1.0) / 4.0, (3.0 - x) / 4.0);
        1.0 - z.powi(4) * (z + 5.0 * y)
    });
}

#[test]
fn gumbel_pareto_and_loguniform_draws_match_their_distributions() {
    check_shape("x=gumbel(1,2)", |x| libm::exp(-libm::exp((1.0 - x) / 2.0)));
    check_shape("x=pareto(3,2)", |x| 1.0 - 8.0 / (x * x * x));
    check_shape("x=loguniform(0.01,100)", |x| (libm::log10(x) + 2.0) / 4.0);
}

#[test]
fn beta_gamma_and_weibull_draws_match_their_distributions() {
    check_moments("x=beta(2,3)", 0.4, 0.04, 3.0 - 9.0 / 14.0);
    check_shape("x=beta(2,3)", |x| x * x * (6.0 - 8.0 * x + 3.0 * x * x));
    check_shape("x=beta(0.5,0.5)", |x| libm::asin(x.sqrt()) / std::f64::consts::FRAC_PI_2);
    check_moments("x=gamma(2,3)", 6.0, 18.0, 6.0);
    check_shape("x=gamma(2,3)", |x| 1.0 - (1.0 + x / 3.0) * libm::exp(-x / 3.0));
    check_shape("x=gamma(0.5,2)", |x| libm::erf((x / 2.0).sqrt()));
    check_moments("x=gamma(10000,0.1)", 1000.0, 100.0, 3.0006);
    check_moments("x=weibull(2,1)", 0.886_226_925_452_758, 1.0 - std::f64::consts::FRAC_PI_4, 3.245_089);
    check_shape("x=weibull(0.5,3)", |x| -libm::expm1(-(x / 3.0).sqrt()));
}

#[test]
fn student_t_draws_match_their_distribution() {
    check_moments("x=student(10)", 0.0, 1.25, 4.0);
    check_shape("x=student(1)", |x| 0.5 + libm::atan(x) / std::f64::consts::PI);
    check_shape("x=student(2)", |x| 0.5 + x / (2.0 * (2.0 + x * x).sqrt()));
    check_shape("x=student(1e9)", |x| libm::erfc(-x / std::f64::consts::SQRT_2) / 2.0);
}

/// Fails if the cumulative frequencies differ from `probabilities` by more than the Kolmogorov-Smirnov bound.
fn check_counts(draw: &str, first: i64, probabilities: &[f64]) {
    for seed in [1, 7, u64::MAX] {
        let values = floats(draw, seed);
        let mut below = 0.0;
        for (k, p) in (first..).zip(probabilities) {
            below += p;
            let found = values.iter().filter(|x| **x <= k as f64).count() as f64 / N as f64;
            assert!((found - below).abs() * (N as f64).sqrt() < 2.47, "{draw}: {found} up to {k}, not {below}");
        }
        assert!(values.iter().all(|x| *x >= first as f64 && x.fract() == 0.0));
    }
}

#[test]
fn discrete_draws_have_the_expected_frequencies() {
    let e3 = libm::exp(-3.0);
    check_moments("k=poisson(3)", 3.0, 3.0, 10.0 / 3.0);
    check_counts("k=poisson(3)", 0, &[e3, 3.0 * e3, 4.5 * e3, 4.5 * e3, 3.375 * e3]);
    check_moments("k=poisson(1e6)", 1e6, 1e6, 3.0);
    check_moments("k=binomial(10,0.3)", 3.0, 2.1, 2.876_190);
    check_counts("k=binomial(3,0.5)", 0, &[0.125, 0.375, 0.375, 0.125]);
    check_moments("k=binomial(1000000000000,0.000001)", 1e6, 1e6, 3.0);
    check_moments("k=geometric(0.3)", 1.0 / 0.3, 0.7 / 0.09, 9.128_571);
    check_counts("k=geometric(0.5)", 1, &[0.5, 0.25, 0.125, 0.0625]);
    check_counts("k=discrete(0,1,0,3,0)", 0, &[0.0, 0.25, 0.0, 0.75, 0.0]);
}

/// Like [`check_shape`], for a truncated distribution. `tails` returns the untruncated probabilities below and above a
/// value.
fn check_truncated(distribution: &str, lo: Option<f64>, hi: Option<f64>, tails: impl Fn(f64) -> [f64; 2]) {
    let text = |bound: Option<f64>| bound.map(|bound| bound.to_string()).unwrap_or_default();
    let draw = format!("x=truncated({distribution},{},{})", text(lo), text(hi));
    let ([below_lo, above_lo], [below_hi, above_hi]) = (lo.map_or([0.0, 1.0], &tails), hi.map_or([1.0, 0.0], &tails));
    check_shape(&draw, |x| {
        let [below, above] = tails(x);
        // Use the smaller tail, which keeps its precision.
        if above < below {
            (above_lo - above) / (above_lo - above_hi)
        } else {
            (below - below_lo) / (below_hi - below_lo)
        }
    });
    let (lo, hi) = (lo.unwrap_or(f64::NEG_INFINITY), hi.unwrap_or(f64::INFINITY));
    assert!(floats(&draw, 1).iter().all(|x| (lo..=hi).contains(x)), "{draw}");
}

#[test]
fn truncated_draws_follow_their_distribution_within_the_bounds() {
    let normal = |x: f64| [-x, x].map(|x| libm::erfc(x / std::f64::consts::SQRT_2) / 2.0);
    check_truncated("normal(0,1)", Some(-1.0), Some(2.0), normal);
    check_truncated("normal(0,1)", Some(-0.001), Some(0.0), normal);
    // Untruncated draws never reach these ranges, whose probabilities are 1e-23, 1e-16 and 1e-197.
    check_truncated("normal(0,1)", Some(10.0), None, normal);
    check_truncated("normal(0,1)", Some(-9.0), Some(-8.2), normal);
    check_truncated("normal(0,1)", None, Some(-30.0), normal);
    check_truncated("lognormal(0,1)", Some(0.5), Some(3.0), |x| normal(libm::log(x)));
    let exponential = |x: f64| [-libm::expm1(-x), libm::exp(-x)];
    check_truncated("exponential(2)", Some(1.0), Some(5.0), |x| exponential(2.0 * x));
    check_truncated("exponential(2)", Some(100.0), None, |x| exponential(2.0 * x));
    check_truncated("weibull(0.5,3)", None, Some(2.0), |x| exponential((x / 3.0).sqrt()));
    let gamma = |x: f64| [1.0 - (1.0 + x / 3.0) * libm::exp(-x / 3.0), (1.0 + x / 3.0) * libm::exp(-x / 3.0)];
    check_truncated("gamma(2,3)", Some(4.0), Some(20.0), gamma);
    check_truncated("gamma(2,3)", Some(300.0), None, gamma);
    let beta = |x: f64| [x * x * (6.0 - 8.0 * x + 3.0 * x * x), (1.0 - x).powi(3) * (1.0 + 3.0 * x)];
    check_truncated("beta(2,3)", Some(0.2), Some(0.9), beta);
    check_truncated("beta(2,3)", Some(0.999_999), None, beta);
    check_truncated("pert(0,1,4)", Some(1.0), Some(2.0), |x| {
        let (y, z) = (x / 4.0, 1.0 - x / 4.0);
        [1.0 - z.powi(4) * (z + 5.0 * y), z.powi(4) * (z + 5.0 * y)]
    });
    let below = |x: f64| if x < 1.0 { x * x / 4.0 } else { 1.0 - (4.0 - x) * (4.0 - x) / 12.0 };
    check_truncated("triangular(0,1,4)", Some(0.5), Some(3.5), |x| [below(x), 1.0 - below(x)]);
    check_truncated("uniform(0,4)", Some(1.0), Some(3.0), |x| [x / 4.0, 1.0 - x / 4.0]);
    let student = |x: f64| [-x, x].map(|x| 1.0 / ((2.0 + x * x).sqrt() * ((2.0 + x * x).sqrt() + x)));
    check_truncated("student(2)", Some(-1.0), Some(0.5), student);
    check_truncated("student(2)", Some(1000.0), None, student);
}

#[test]
fn truncated_discrete_draws_have_the_expected_frequencies() {
    let shares =
        |weights: &[f64]| weights.iter().map(|weight| weight / weights.iter().sum::<f64>()).collect::<Vec<_>>();
    check_counts("k=truncated(poisson(3),1.5,4)", 2, &shares(&[4.5, 4.5, 3.375]));
    // Each count is 1,000 times as likely as the next.
    check_counts("k=truncated(poisson(1),999,)", 999, &shares(&[1.0, 1e-3, 1e-6]));
    check_counts("k=truncated(binomial(3,0.5),,1)", 0, &shares(&[1.0, 3.0]));
    check_counts("k=truncated(geometric(0.5),3,4)", 3, &shares(&[2.0, 1.0]));
    check_counts("k=truncated(discrete(5,1,3,9),1,2)", 1, &shares(&[1.0, 3.0]));
    check_counts("k=truncated(integer(-5,6),4.5,100)", 5, &shares(&[1.0, 1.0]));
    for (draw, lo, hi) in [
        ("k=truncated(poisson(3),1.5,4)", 2.0, 4.0),
        ("k=truncated(binomial(3,0.5),,1)", 0.0, 1.0),
        ("k=truncated(geometric(0.5),3,4)", 3.0, 4.0),
        ("k=truncated(discrete(5,1,3,9),1,2)", 1.0, 2.0),
    ] {
        assert!(floats(draw, 1).iter().all(|x| (lo..=hi).contains(x)), "{draw}");
    }
    // Bounds that exclude no value must not change the draws.
    assert_eq!(floats("k=truncated(poisson(3),-1,)", 1), floats("k=poisson(3)", 1));
}

fn numbers(source: &dyn RowSource, len: usize) -> Vec<Vec<f64>> {
    let number = |value: Scalar| match value {
        Scalar::Float(x) => x,
        Scalar::Int(x) => x as f64,
        Scalar::Boolean(x) => f64::from(u8::from(x)),
        other => panic!("{other:?} is not a number"),
    };
    let column = |column: Column| (0..len).map(|i| number(column.get(i))).collect();
    rows(source, 0, len).into_iter().map(column).collect()
}

fn correlated(draws: &[&str], correlations: &[&str], seed: u64) -> Vec<Vec<f64>> {
    let correlations: Vec<_> = correlations.iter().map(|text| parse_correlation(text).unwrap()).collect();
    numbers(&sample(draws, N as u64, seed).correlate(&correlations).unwrap(), N)
}

fn correlation(x: &[f64], y: &[f64]) -> f64 {
    let n = x.len() as f64;
    let centred = |values: &[f64]| {
        let mean = values.iter().sum::<f64>() / n;
        values.iter().map(|x| x - mean).collect::<Vec<_>>()
    };
    let (x, y) = (centred(x), centred(y));
    let sum = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
    sum(&x, &y) / (sum(&x, &x) * sum(&y, &y)).sqrt()
}

#[test]
fn normal_draws_have_the_requested_correlations() {
    let draws = ["a=normal(5,2)", "b=normal(0,1)", "c=normal(-1,3)", "d=normal(0,1)"];
    for seed in [1, 7, u64::MAX] {
        let values = correlated(&draws, &["a,b=0.7", "c,b=-0.4"], seed);
        for (i, j, r) in [(0, 1, 0.7_f64), (1, 2, -0.4), (0, 2, 0.0), (0, 3, 0.0), (1, 3, 0.0)] {
            let found = correlation(&values[i], &values[j]);
            assert!((found - r).abs() < 5.0 * (1.0 - r * r) / (N as f64).sqrt(), "{i} {j}: {found} and not {r}");
        }
        let c = &values[2];
        let mean = c.iter().sum::<f64>() / N as f64;
        let variance = c.iter().map(|x| (x - mean) * (x - mean)).sum::<f64>() / N as f64;
        assert!((mean + 1.0).abs() < 0.05 && (variance - 9.0).abs() < 0.25, "{mean} {variance}");
    }
}

/// Each variable keeps its distribution, and a greater draw of one makes greater draws of the other likelier.
#[test]
fn any_distribution_can_be_correlated() {
    // If the latent normals have correlation r, uniform draws have correlation (6 / pi) * asin(r / 2).
    let uniform = 6.0 / std::f64::consts::PI * libm::asin(0.4);
    let e = |x: f64| libm::expm1(x / 4.0);
    for (draw, r) in [
        ("y=uniform(0,1)", Some(uniform)),
        ("y=lognormal(0,0.5)", None),
        ("y=exponential(1)", None),
        ("y=truncated(normal(0,1),1,3)", None),
        ("y=gamma(2,1)", None),
        ("y=poisson(9)", None),
        ("y=integer(1,6)", None),
        ("y=bernoulli(0.3)", None),
        ("y=choice(1.0,2.0,3.0)", None),
    ] {
        let values = correlated(&["x=uniform(0,1)", draw], &["x,y=0.8"], 7);
        let found = correlation(&values[0], &values[1]);
        assert!(r.is_none_or(|r| (found - r).abs() < 0.01) && (0.5..0.85).contains(&found), "{draw}: {found}");
        let mut alone = floats(draw, 8);
        alone.sort_by(f64::total_cmp);
        for value in [N / 20, N / 4, N / 2, N * 3 / 4, N * 19 / 20].map(|part| alone[part]) {
            let share = |values: &[f64]| values.iter().filter(|x| **x <= value).count() as f64 / N as f64;
            assert!((share(&values[1]) - share(&alone)).abs() < 0.011, "{draw} changed its distribution");
        }
    }
    let values = correlated(&["x=lognormal(0,0.5)", "y=lognormal(0,0.5)"], &["x,y=0.8"], 7);
    let found = correlation(&values[0], &values[1]);
    assert!((found - e(0.8) / e(1.0)).abs() < 0.02, "{found}");
}

#[test]
fn draws_are_independent_of_their_declaration_order() {
    let one = correlated(&["a=normal(0,1)", "b=normal(0,1)", "c=gamma(2,1)"], &["a,b=0.7", "b,c=0.4"], 7);
    let other = correlated(&["c=gamma(2,1)", "b=normal(0,1)", "a=normal(0,1)"], &["c,b=0.4", "b,a=0.7"], 7);
    assert!(one.iter().eq(other.iter().rev()));
    assert_eq!(one[0], floats("a=normal(0,1)", 7));
}

#[test]
fn correlation_errors_suggest_a_fix() {
    let draws = ["a=normal(0,1)", "b=normal(0,1)", "c=normal(0,1)"];
    let refused = |texts: &[&str]| {
        let parsed = texts.iter().map(|text| parse_correlation(text)).collect::<Result<Vec<_>, _>>();
        parsed.and_then(|correlations| sample(&draws, 1, 1).correlate(&correlations)).unwrap_err().to_string()
    };
    for (texts, message) in [
        (&["a=0.5"][..], "correlation \"a=0.5\": write two variables, = and a number, as in x,y=0.7"),
        (&["a,a=0.5"], "correlation \"a,a=0.5\": a appears twice; name two variables"),
        (&["a,b=1"], "correlation \"a,b=1\": 1 is not between -1 and 1; a variable that follows from another one"),
        (&["a,b=x"], "correlation \"a,b=x\": \"x\" is not a number"),
        (&["a,z=0.5"], "correlation \"a,z = 0.5\": no draw is called z; add it, or correct it"),
        (&["a,b=0.5", "b,a=0.4"], "correlation \"b,a = 0.4\": the pair is given twice; leave one out"),
        (
            &["a,b=0.9", "b,c=0.9", "a,c=-0.9"],
            "the correlations of c with a, b contradict those of the others: no variables have them all (the matrix is \
             not positive definite); bring them nearer to 0",
        ),
    ] {
        let found = refused(texts);
        assert!(found.starts_with(message), "{found}");
    }
}

/// Estimates the mean of a smooth function. With random sampling, the error falls with the square root of the rows.
#[test]
fn stratified_samples_converge_faster_than_random_samples() {
    let error = |method: SampleMethod, seed: u64| {
        let draws = ["a=normal(0,1)", "b=exponential(1)", "c=triangular(0,1,2)", "d=uniform(0,1)"];
        let values = numbers(&sample(&draws, 1 << 14, seed).spread(method), 1 << 14);
        let sum: f64 = (0..1 << 14).map(|i| (values[0][i] + values[1][i]) * values[2][i] + values[3][i]).sum();
        (sum / f64::from(1 << 14) - 1.5).abs()
    };
    let errors = |method| (1..=9).map(|seed| error(method, seed)).sum::<f64>() / 9.0;
    let (random, latin, sobol) =
        (errors(SampleMethod::Random), errors(SampleMethod::Latin), errors(SampleMethod::Sobol));
    assert!(latin < random / 1.5 && sobol < random / 20.0, "{random} {latin} {sobol}");
}

#[test]
fn degenerate_distributions_are_constant() {
    let cases = [
        ("k=poisson(0)", 0.0),
        ("k=binomial(0,0.5)", 0.0),
        ("k=binomial(9,0)", 0.0),
        ("k=binomial(9,1)", 9.0),
        ("k=geometric(1)", 1.0),
        ("k=discrete(0,0,2)", 2.0),
        ("x=lognormal(0,0)", 1.0),
    ];
    for (draw, value) in cases {
        assert!(floats(draw, 1).iter().all(|x| *x == value), "{draw}");
    }
}

#[test]
fn bernoulli_draws_are_true_with_the_given_probability() {
    let (p, q) = (0.3, 0.7);
    check_moments("b=bernoulli(0.3)", p, p * q, 3.0 + (1.0 - 6.0 * p * q) / (p * q));
    assert!(floats("b=bernoulli(0)", 1).iter().all(|x| *x == 0.0));
    assert!(floats("b=bernoulli(1)", 1).iter().all(|x| *x == 1.0));
}

#[test]
fn discrete_uniform_draws_are_unbiased() {
    // Chi squared with 5 degrees of freedom is above 32 once in 200,000 times.
    let check = |draw: &str, index: &dyn Fn(Scalar) -> usize| {
        let column = rows(&sample(&[draw], N as u64, 7), 0, N).remove(0);
        let mut counts = [0.0; 6];
        for i in 0..N {
            counts[index(column.get(i))] += 1.0;
        }
        let expected = N as f64 / 6.0;
        let chi: f64 = counts.iter().map(|count| (count - expected) * (count - expected) / expected).sum();
        assert!(chi < 32.0, "{draw}: {counts:?}");
    };
    check("k=integer(-2,3)", &|value| if let Scalar::Int(x) = value { (x + 2) as usize } else { 9 });
    check("c=choice(0.0,1.0,2.0,3.0,4.0,5.0)", &|value| if let Scalar::Float(x) = value { x as usize } else { 9 });
    check("c=choice(5,4,3,2,1,0)", &|value| if let Scalar::Int(x) = value { x as usize } else { 9 });
    check(r#"c=choice("a","b","c","d","e","f")"#, &|value| match value {
        Scalar::String(text) => usize::from(text.as_bytes()[0] - b'a'),
        _ => 9,
    });
}

#[test]
fn integer_draws_stay_uniform_under_rejection_sampling() {
    // The range has 2^63 + 1 values, so almost half of all random words are rejected.
    let width = 2.0_f64.powi(63);
    check_moments("k=integer(-9223372036854775808,0)", -width / 2.0, width * width / 12.0, 1.8);
    check_shape("k=integer(-9223372036854775808,0)", |x| x / width + 1.0);
    check_shape("k=integer(-9223372036854775808,9223372036854775807)", |x| x / width / 2.0 + 0.5);
}

#[test]
fn rounding_never_puts_a_draw_outside_its_bounds() {
    // This half-open range contains only the float 1, although many draws would round up to its upper bound.
    assert!(floats("u=uniform(1,1.0000000000000002)", 1).iter().all(|x| *x == 1.0));
    assert!(floats("u=uniform(-1,1)", 1).iter().all(|x| (-1.0..1.0).contains(x)));
    assert!(floats("k=integer(5,5)", 1).iter().all(|x| *x == 5.0));
    assert!(floats("n=normal(3,0)", 1).iter().all(|x| *x == 3.0));
    assert!(floats("k=integer(9223372036854775806,9223372036854775807)", 1).iter().all(|x| *x >= 9.2e18));
}

#[test]
fn independent_draws_do_not_correlate() {
    let (one, other) = (floats("x=uniform(-1,1)", 7), floats("y=uniform(-1,1)", 7));
    let other_seed = floats("x=uniform(-1,1)", 8);
    // A product of two draws has mean 0 and variance 1/9.
    let bound = 5.0 * (N as f64).sqrt() / 3.0;
    let correlation = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
    for (name, sum) in [
        ("rows", correlation(&one, &one[1..])),
        ("second rows", correlation(&one, &one[2..])),
        ("variables", correlation(&one, &other)),
        ("seeds", correlation(&one, &other_seed)),
    ] {
        assert!(sum.abs() < bound, "{name}: {sum}");
    }
}

/// Job results depend on these bits, so they may change only with the numerics version.
#[test]
fn seeded_draws_are_bit_identical_to_recorded_values() {
    let draws = [
        "u=uniform(0,1)",
        "n=normal(0,1)",
        "t=exponential(1)",
        "b=bernoulli(0.5)",
        "k=integer(1,6)",
        "c=choice(\"a\",\"b\",\"c\")",
        "l=lognormal(0,0.5)",
        "a=triangular(0,1,4)",
        "r=pert(0,1,4)",
        "d=beta(2,3)",
        "g=gamma(2,3)",
        "w=weibull(1.5,1)",
        "s=student(5)",
        "i=poisson(3)",
        "j=binomial(10,0.5)",
        "m=geometric(0.1)",
        "o=discrete(1,2,3)",
        "q=truncated(gamma(2,3),40,)",
    ];
    let source = sample(&draws, 10, 7);
    let spread = |method| rows(&sample(&draws[..1], 10, 7).spread(method), 0, 3);
    let correlated = source.clone().correlate(&[parse_correlation("n,u=0.5").unwrap()]).unwrap();
    let mut columns = rows(&source, 0, 3);
    columns.extend(
        [spread(SampleMethod::Latin), spread(SampleMethod::Sobol), rows(&correlated, 0, 3)].map(|mut c| c.remove(0)),
    );
    let text: Vec<String> = columns
        .iter()
        .map(|column| {
            let cell = |i: usize| match column.get(i) {
                Scalar::Float(x) => format!("{:016x}", x.to_bits()),
                Scalar::Int(x) => x.to_string(),
                Scalar::Boolean(x) => x.to_string(),
                Scalar::String(x) => x,
                other => panic!("{other:?} is not a draw"),
            };
            (0..3).map(cell).collect::<Vec<_>>().join(" ")
        })
        .collect();
    let pinned = [
        "3fc65febc73e4fdc 3fd0761a6c60f136 3fbe84e9829fad50",
        "bfeb8632c5e4d2ef bff531ef8f57d651 bff08e15c35f1033",
        "3fddd60f54f48797 3ff6395f9ce7af2d 400416f091eb16e5",
        "true false true",
        "6 3 3",
        "b b a",
        "3fea5013963eda65 3ff97d6b6d42c1d1 3ff28c887bc67f7a",
        "3ffc21da2d857a2c 3ff2e973a275221e 3ff8e333a7395e9c",
        "3ffef303211d8d6e 3ff207fb95079afe 3feee1651e154c0e",
        "3fe222260cedc357 3f8faf50e8f78636 3fe4ca3649e692fe",
        "401aca2c1b9f821b 3ff7cd3c4cf156ff 40141e012d98a7eb",
        "3fe5c650e306752f 3fe0397122fb94d0 3fcda0a7dae28e6d",
        "3fe95738791239b7 bfe3a45be8681be6 3fdb0ba8698160f7",
        "1 4 4",
        "6 7 3",
        "18 6 2",
        "0 2 2",
        "4047bdb7121dfb41 4045d25f8aa74939 40450c09cc50dc2f",
        "3fcbd66460b96e60 3fe7391aebd1a5a9 3fe9fb42eb3b9891",
        "3fca6632312d2dc0 3feba5b3358efc8f 3fd28d29bd1636d6",
        "3fbb830002959f98 3fbc237a42f3b7d8 3fafbc9409c4bef0",
    ];
    assert_eq!(text, pinned);
}
