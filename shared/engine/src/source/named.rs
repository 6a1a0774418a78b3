//! Distributions that are given by their mean and standard deviation, or by two percentiles.

use super::parameters::DrawNumber;
use quipu_kernel::math::{DistributionFamily, DistributionFunction, Function1};
use quipu_spec::job::{DrawFamily, Scalar};
use std::f64::consts::{EULER_GAMMA, PI};

/// The range in which `find_shape` searches for a shape parameter.
const SHAPES: [f64; 2] = [0.05, 1e6];

/// Invalid names or values of named parameters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamedParameterError {
    /// The family has no parameters of these names.
    #[error("{} takes its parameters by position{}", .0.name(), alternatives(*.0))]
    Names(DrawFamily),
    /// A value is not a finite number.
    #[error("a named parameter is not a finite number")]
    NotFinite,
    /// No distribution of the family has these values.
    #[error("no {} distribution has {}", .0.name(), .1)]
    Impossible(DrawFamily, &'static str),
}

/// Converts named parameters to the positional ones of their family.
#[derive(Clone, Copy, Debug)]
pub struct NamedParameters {
    family: DrawFamily,
    given: Given,
    /// Whether the standard deviation precedes the mean, or the higher percentile precedes the lower one.
    is_reversed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Given {
    Mean,
    Moments,
    /// The probabilities of the two percentiles, in ascending order.
    Percentiles([f64; 2]),
}

/// Returns the names of a family's positional parameters.
pub(super) fn positional_names(family: DrawFamily) -> &'static [&'static str] {
    use DrawFamily as F;
    match family {
        F::Uniform | F::LogUniform | F::Beta => &["a", "b"],
        F::Normal => &["mean", "sd"],
        F::LogNormal => &["mu", "sigma"],
        F::Exponential => &["rate"],
        F::Triangular | F::Pert => &["lo", "mode", "hi"],
        F::Gamma | F::Weibull | F::Pareto => &["shape", "scale"],
        F::Gumbel => &["location", "scale"],
        F::Student => &["df"],
        F::Bernoulli | F::Geometric => &["p"],
        F::Integer => &["lo", "hi"],
        F::Poisson => &["mean"],
        F::Binomial => &["n", "p"],
        F::Discrete => &[],
    }
}

fn takes_moments(family: DrawFamily) -> bool {
    use DrawFamily::{Beta, Gamma, Gumbel, LogNormal, Normal, Pareto, Uniform, Weibull};
    matches!(family, Uniform | Normal | LogNormal | Gamma | Weibull | Gumbel | Pareto | Beta)
}

fn takes_percentiles(family: DrawFamily) -> bool {
    family == DrawFamily::LogUniform || (takes_moments(family) && family != DrawFamily::Beta)
}

fn alternatives(family: DrawFamily) -> String {
    let own = positional_names(family).join(", ");
    let forms = [
        (!own.is_empty() && family != DrawFamily::Normal, &*own),
        (family == DrawFamily::Exponential, "mean"),
        (takes_moments(family), "mean, sd"),
        (takes_percentiles(family), "two percentiles such as p5, p95"),
    ];
    forms.iter().filter(|(is_taken, _)| *is_taken).flat_map(|(_, names)| ["; or all by name: ", *names]).collect()
}

impl NamedParameters {
    /// Interprets the `names` of a distribution's parameters.
    ///
    /// # Errors
    /// If the family does not accept this combination of names.
    pub fn new(family: DrawFamily, names: &[String]) -> Result<Self, NamedParameterError> {
        let probability =
            |name: &str| Some(name.strip_prefix('p')?.parse::<f64>().ok()? / 100.0).filter(|p| 0.0 < *p && *p < 1.0);
        let (given, is_reversed) = match Vec::from_iter(names.iter().map(String::as_str))[..] {
            ["mean"] if family == DrawFamily::Exponential => (Given::Mean, false),
            ["mean", "sd"] | ["sd", "mean"] if takes_moments(family) => (Given::Moments, names[0] == "sd"),
            [first, second] if takes_percentiles(family) => match (probability(first), probability(second)) {
                (Some(p), Some(q)) if p != q => (Given::Percentiles([p.min(q), p.max(q)]), q < p),
                _ => return Err(NamedParameterError::Names(family)),
            },
            _ => return Err(NamedParameterError::Names(family)),
        };
        Ok(Self { family, given, is_reversed })
    }

    /// Returns the estimated nanoseconds of one conversion.
    pub fn cost_ns(&self) -> f64 {
        match (self.family, self.given) {
            (DrawFamily::Gamma, Given::Percentiles(_)) => 60_000.0,
            (DrawFamily::Weibull, Given::Moments) => 5_000.0,
            _ => 60.0,
        }
    }

    /// Converts `values` in place from the named parameters to the family's positional parameters.
    ///
    /// # Errors
    /// A value is not a finite number, or no distribution of the family has these values.
    pub fn convert(&self, values: &mut [Scalar]) -> Result<(), NamedParameterError> {
        let number = |value: Option<&Scalar>| {
            // Adding 0.0 turns -0 into 0, so that equal values give bit-identical parameters.
            let number = value.and_then(|value| DrawNumber::new(value).ok()).map(|x| x.float() + 0.0);
            number.filter(|x| x.is_finite()).ok_or(NamedParameterError::NotFinite)
        };
        let (first, last) = (number(values.first())?, number(values.last())?);
        let (x, y) = if self.is_reversed { (last, first) } else { (first, last) };
        let (found, what) = match self.given {
            Given::Mean => ((x > 0.0).then_some([1.0 / x; 2]), "this mean"),
            Given::Moments => (from_moments(self.family, x, y), "this mean and standard deviation"),
            Given::Percentiles(at) => (from_percentiles(self.family, at, [x, y]), "these percentiles"),
        };
        let found = found.filter(|found| found.iter().all(|x| x.is_finite()));
        let found = found.ok_or(NamedParameterError::Impossible(self.family, what))?;
        values.iter_mut().zip(found).for_each(|(value, x)| *value = Scalar::Float(x));
        Ok(())
    }
}

fn ln(x: f64) -> f64 {
    Function1::Ln.apply(x)
}

fn exp(x: f64) -> f64 {
    Function1::Exp.apply(x)
}

fn from_moments(family: DrawFamily, mean: f64, sd: f64) -> Option<[f64; 2]> {
    use DrawFamily as F;
    let relative_variance = (sd / mean) * (sd / mean);
    let log_variance = Function1::Log1p.apply(relative_variance);
    Some(match family {
        _ if sd < 0.0 => return None,
        F::Normal => [mean, sd],
        F::Uniform => [mean - 3_f64.sqrt() * sd, mean + 3_f64.sqrt() * sd],
        F::Gumbel => {
            let scale = sd * 6_f64.sqrt() / PI;
            [mean - EULER_GAMMA * scale, scale]
        }
        _ if mean <= 0.0 => return None,
        F::LogNormal => [ln(mean) - log_variance / 2.0, log_variance.sqrt()],
        F::Gamma => [1.0 / relative_variance, mean * relative_variance],
        F::Pareto => {
            let shape = 1.0 + (1.0 + 1.0 / relative_variance).sqrt();
            [shape, mean * (shape - 1.0) / shape]
        }
        F::Beta => {
            let size = Some(mean * (1.0 - mean) / (sd * sd) - 1.0).filter(|size| *size > 0.0)?;
            [mean * size, (1.0 - mean) * size]
        }
        F::Weibull => {
            let log_moment = |order: f64, shape: f64| Function1::LnGamma.apply(1.0 + order / shape);
            let shape = find_shape(log_variance, &|shape| log_moment(2.0, shape) - 2.0 * log_moment(1.0, shape))?;
            [shape, mean / exp(log_moment(1.0, shape))]
        }
        _ => return None,
    })
}

fn from_percentiles(family: DrawFamily, at: [f64; 2], values: [f64; 2]) -> Option<[f64; 2]> {
    use DrawFamily as F;
    // Returns the location and scale that map the quantiles of a standard distribution to the given values.
    let line = |[u, v]: [f64; 2], [x, y]: [f64; 2]| {
        let scale = (y - x) / (v - u);
        [x - scale * u, scale]
    };
    let ends = |[location, scale]: [f64; 2]| [location, location + scale];
    let shape_and_scale = |[location, scale]: [f64; 2]| [1.0 / scale, exp(location)];
    let normal = || at.map(|p| Function1::NormInv.apply(p));
    let exponential = || at.map(|p| -Function1::Log1p.apply(-p));
    Some(match family {
        _ if values[1] < values[0] => return None,
        F::Normal => line(normal(), values),
        F::Uniform => ends(line(at, values)),
        F::Gumbel => line(at.map(|p| -ln(-ln(p))), values),
        _ if values[0] <= 0.0 => return None,
        F::LogNormal => line(normal(), values.map(ln)),
        F::LogUniform => ends(line(at, values.map(ln))).map(exp),
        F::Pareto => shape_and_scale(line(exponential(), values.map(ln))),
        F::Weibull => shape_and_scale(line(exponential().map(ln), values.map(ln))),
        F::Gamma => {
            let quantile = |p, shape| DistributionFunction::Quantile(DistributionFamily::Gamma).apply([p, shape, 0.0]);
            let shape = find_shape(values[1] / values[0], &|shape| quantile(at[1], shape) / quantile(at[0], shape))?;
            [shape, values[1] / quantile(at[1], shape)]
        }
        _ => return None,
    })
}

/// Returns the shape at which the decreasing function `spread` equals `wanted`, by bisection on float bit patterns.
fn find_shape(wanted: f64, spread: &dyn Fn(f64) -> f64) -> Option<f64> {
    let [mut low, mut high] = SHAPES.map(f64::to_bits);
    while high - low > 1 {
        let middle = low.midpoint(high);
        if spread(f64::from_bits(middle)) > wanted { low = middle } else { high = middle }
    }
    let [low, high] = [low, high].map(f64::from_bits);
    (SHAPES[0] < low && high < SHAPES[1]).then_some(high)
}
