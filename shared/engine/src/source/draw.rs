//! Draws: `u=uniform(0,1)`, `n=normal(0,1)`, `k=integer(1,6)`, `c=choice("a","b")` and others, as [`KNOWN`] lists them.

use super::dependent::dependent;
use super::error::SourceError;
use super::quantile::{Bounds, Quantile, Tail};
use super::sample::Law;
use super::text::{LIST_LEN_MAX, check_name, list, list_type, literal, split, split_name};
use quipu_kernel::math::{COUNT_VARIANCE_MAX, TRIALS_MAX, is_shape};
use quipu_spec::job::{ColumnType, Distribution, Draw, Scalar};

/// How distributions are written.
const KNOWN: &str = "uniform(a,b) normal(mean,sd) lognormal(mean,sd) exponential(rate) triangular(lo,mode,hi) \
                     pert(lo,mode,hi) beta(a,b) gamma(shape,scale) weibull(shape,scale) student(df) bernoulli(p) \
                     integer(lo,hi) poisson(mean) binomial(n,p) geometric(p) choice(a,b,..) discrete(w0,w1,..) \
                     truncated(distribution,lo,hi)";

/// Values of a list in an error.
const VALUES_SHOWN_MAX: usize = 8;
/// The least probability of a geometric distribution: the greatest draw is 37 times its inverse, and an exact float.
const GEOMETRIC_MIN: f64 = 1e-14;

/// Reads one draw.
pub fn parse_draw(text: &str) -> Result<Draw, SourceError> {
    let fail = |problem: String| SourceError::Draw { input: text.to_owned(), problem };
    let Some((name, rest)) = split_name(text) else {
        return Err(fail("write a name, = and a distribution, as in u=uniform(0,1)".into()));
    };
    check_name(name)?;
    let draw = match dependent(name, rest) {
        Some(found) => {
            let (distribution, formula) = found.map_err(fail)?;
            Draw { name: name.to_owned(), distribution, lo: None, hi: None, formula: Some(formula) }
        }
        None => {
            let (distribution, lo, hi) = truncated(rest).map_err(fail)?;
            Draw { name: name.to_owned(), distribution, lo, hi, formula: None }
        }
    };
    Law::new(&draw).map_err(fail)?;
    Ok(draw)
}

/// A distribution with its bounds, where it has any.
fn truncated(text: &str) -> Result<(Distribution, Option<f64>, Option<f64>), String> {
    let arguments = text.strip_suffix(')').and_then(|text| text.split_once('('));
    let Some((_, arguments)) = arguments.filter(|(name, _)| name.trim() == "truncated") else {
        return Ok((distribution(text)?, None, None));
    };
    let mut parts = arguments.rsplitn(3, ',').map(str::trim);
    let (hi, lo, inner) = (parts.next(), parts.next(), parts.next());
    let (Some(hi), Some(lo), Some(inner)) = (hi, lo, inner.filter(|inner| inner.ends_with(')'))) else {
        return Err(
            "truncated takes a distribution and two bounds, as in truncated(normal(10,3),0,20); leave one empty \
                    where there is none"
                .into(),
        );
    };
    let bound = |text: &str| if text.is_empty() { Ok(None) } else { float(text).map(Some) };
    let (lo, hi) = (bound(lo)?, bound(hi)?);
    if lo.is_none() && hi.is_none() {
        return Err("truncated has no bound; give one, or write the distribution alone".into());
    }
    Ok((distribution(inner)?, lo, hi))
}

fn distribution(text: &str) -> Result<Distribution, String> {
    let Some((name, arguments)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) else {
        return Err(format!("{text:?} is not a distribution; known are {KNOWN}"));
    };
    let name = name.trim();
    let arguments = split(arguments, ',');
    let wrong = |usage: &str| Err(format!("{name} takes {usage}"));
    match (name, &arguments[..]) {
        ("uniform", [a, b]) => Ok(Distribution::Uniform(float(a)?, float(b)?)),
        ("uniform", _) => wrong("a lower and an upper bound, as in uniform(0,1)"),
        ("normal", [mean, sd]) => Ok(Distribution::Normal(float(mean)?, float(sd)?)),
        ("normal", _) => wrong("a mean and a standard deviation, as in normal(0,1)"),
        ("lognormal", [mean, sd]) => Ok(Distribution::LogNormal(float(mean)?, float(sd)?)),
        ("lognormal", _) => wrong("mean and standard deviation of the logarithm, as in lognormal(0,0.5)"),
        ("exponential", [rate]) => Ok(Distribution::Exponential(float(rate)?)),
        ("exponential", _) => wrong("a rate, as in exponential(2)"),
        ("triangular", [lo, mode, hi]) => Ok(Distribution::Triangular(float(lo)?, float(mode)?, float(hi)?)),
        ("triangular", _) => wrong("the least, the likeliest and the greatest value, as in triangular(1,2,5)"),
        ("pert", [lo, mode, hi]) => Ok(Distribution::Pert(float(lo)?, float(mode)?, float(hi)?)),
        ("pert", _) => wrong("the least, the likeliest and the greatest value, as in pert(1,2,5)"),
        ("beta", [a, b]) => Ok(Distribution::Beta(float(a)?, float(b)?)),
        ("beta", _) => wrong("two shapes, as in beta(2,5)"),
        ("gamma", [shape, scale]) => Ok(Distribution::Gamma(float(shape)?, float(scale)?)),
        ("gamma", _) => wrong("a shape and a scale, as in gamma(2,1)"),
        ("weibull", [shape, scale]) => Ok(Distribution::Weibull(float(shape)?, float(scale)?)),
        ("weibull", _) => wrong("a shape and a scale, as in weibull(1.5,1)"),
        ("student", [df]) => Ok(Distribution::Student(float(df)?)),
        ("student", _) => wrong("degrees of freedom, as in student(5)"),
        ("bernoulli", [p]) => Ok(Distribution::Bernoulli(float(p)?)),
        ("bernoulli", _) => wrong("a probability, as in bernoulli(0.5)"),
        ("integer", [lo, hi]) => Ok(Distribution::Integer(int(lo)?, int(hi)?)),
        ("integer", _) => wrong("the least and the greatest integer, as in integer(1,6)"),
        ("poisson", [mean]) => Ok(Distribution::Poisson(float(mean)?)),
        ("poisson", _) => wrong("a mean, as in poisson(3)"),
        ("binomial", [n, p]) => {
            let n = u64::try_from(int(n)?).map_err(|_| format!("{n} is a negative number of trials"))?;
            Ok(Distribution::Binomial { n, p: float(p)? })
        }
        ("binomial", _) => wrong("a number of trials and a probability, as in binomial(10,0.5)"),
        ("geometric", [p]) => Ok(Distribution::Geometric(float(p)?)),
        ("geometric", _) => wrong("a probability, as in geometric(0.5)"),
        ("choice", values) => Ok(Distribution::Choice(list(values)?)),
        ("discrete", weights) => {
            Ok(Distribution::Discrete(weights.iter().map(|w| float(w)).collect::<Result<_, _>>()?))
        }
        _ => {
            let names = KNOWN.split(' ').filter_map(|known| known.split('(').next());
            let close = names.map(|known| (strsim::damerau_levenshtein(known, name), known)).min();
            let hint = match close {
                Some((distance, known)) if distance <= 3 => format!("; did you mean {known}?"),
                _ => String::new(),
            };
            Err(format!("unknown distribution {name:?}{hint}; known are {KNOWN}"))
        }
    }
}

/// A draw as [`parse_draw`] reads it, with at most so many values of a list.
pub fn draw_text(draw: &Draw, values_max: usize) -> String {
    let distribution = distribution_text(&draw.distribution, values_max);
    if let Some(formula) = &draw.formula {
        return format!("{} = {formula}, of {} = {distribution}", draw.name, draw.name);
    }
    if (draw.lo, draw.hi) == (None, None) {
        return format!("{} = {distribution}", draw.name);
    }
    let [lo, hi] = [draw.lo, draw.hi].map(|bound| bound.map(|bound| bound.to_string()).unwrap_or_default());
    format!("{} = truncated({distribution}, {lo}, {hi})", draw.name)
}

fn distribution_text(distribution: &Distribution, values_max: usize) -> String {
    fn listed<T>(name: &str, values: &[T], values_max: usize, text: impl Fn(&T) -> String) -> String {
        let mut texts: Vec<String> = values.iter().take(values_max).map(text).collect();
        if values.len() > values_max {
            texts.push("..".into());
        }
        format!("{name}({})", texts.join(", "))
    }
    let scalar = |value: &Scalar| match value {
        Scalar::Int(x) => x.to_string(),
        Scalar::Float(x) => format!("{x:?}"),
        Scalar::Boolean(x) => x.to_string(),
        Scalar::String(text) => format!("{text:?}"),
        // Others are in no list.
        _ => "()".into(),
    };
    let floats = |name: &str, values: &[f64]| listed(name, values, values_max, f64::to_string);
    match distribution {
        Distribution::Uniform(a, b) => floats("uniform", &[*a, *b]),
        Distribution::Normal(mean, sd) => floats("normal", &[*mean, *sd]),
        Distribution::Exponential(rate) => floats("exponential", &[*rate]),
        Distribution::Bernoulli(p) => floats("bernoulli", &[*p]),
        Distribution::Integer(lo, hi) => format!("integer({lo}, {hi})"),
        Distribution::Choice(values) => listed("choice", values, values_max, scalar),
        Distribution::LogNormal(mean, sd) => floats("lognormal", &[*mean, *sd]),
        Distribution::Triangular(lo, mode, hi) => floats("triangular", &[*lo, *mode, *hi]),
        Distribution::Pert(lo, mode, hi) => floats("pert", &[*lo, *mode, *hi]),
        Distribution::Beta(a, b) => floats("beta", &[*a, *b]),
        Distribution::Gamma(shape, scale) => floats("gamma", &[*shape, *scale]),
        Distribution::Weibull(shape, scale) => floats("weibull", &[*shape, *scale]),
        Distribution::Student(df) => floats("student", &[*df]),
        Distribution::Poisson(mean) => floats("poisson", &[*mean]),
        Distribution::Binomial { n, p } => format!("binomial({n}, {p})"),
        Distribution::Geometric(p) => floats("geometric", &[*p]),
        Distribution::Discrete(weights) => floats("discrete", weights),
    }
}

fn float(text: &str) -> Result<f64, String> {
    match literal(text) {
        Ok(Scalar::Int(x)) => Ok(x as f64),
        Ok(Scalar::Float(x)) if x.is_finite() => Ok(x),
        _ => Err(format!("{text:?} is not a finite number")),
    }
}

fn int(text: &str) -> Result<i64, String> {
    match literal(text) {
        Ok(Scalar::Int(x)) => Ok(x),
        _ => Err(format!("{text:?} is not an int (64 bits)")),
    }
}

/// Where a draw's values are kept, within the ends of its distribution; none where it keeps all of them.
pub(super) fn bounds(draw: &Draw, ty: ColumnType) -> Result<Option<(Bounds, Bounds)>, String> {
    if (draw.lo, draw.hi) == (None, None) {
        return Ok(None);
    }
    let support = support(&draw.distribution).ok_or("only distributions of numbers can be truncated")?;
    let asked = Bounds { lo: draw.lo.unwrap_or(f64::NEG_INFINITY), hi: draw.hi.unwrap_or(f64::INFINITY) };
    let is_whole = ty == ColumnType::Int;
    let is_empty = |bounds: Bounds| !(bounds.lo < bounds.hi || is_whole && bounds.lo == bounds.hi);
    if is_empty(asked) {
        return Err(format!("nothing lies from {} to {}; write the lower bound first", asked.lo, asked.hi));
    }
    let asked = if is_whole { Bounds { lo: asked.lo.ceil(), hi: asked.hi.floor() } } else { asked };
    let kept = asked.within(support);
    let is_drawn = match &draw.distribution {
        Distribution::Discrete(weights) => {
            let within = |k: usize| kept.lo <= k as f64 && k as f64 <= kept.hi;
            weights.iter().enumerate().any(|(k, weight)| *weight > 0.0 && within(k))
        }
        _ => true,
    };
    if is_empty(kept) || !is_drawn {
        let text = distribution_text(&draw.distribution, VALUES_SHOWN_MAX);
        return Err(format!("{text} has no value within the bounds; all are from {} to {}", support.lo, support.hi));
    }
    Ok((kept != support).then_some((kept, support)))
}

/// From where to where a distribution's values go; none where they are no numbers in a row.
fn support(distribution: &Distribution) -> Option<Bounds> {
    let (lo, hi) = match *distribution {
        Distribution::Uniform(a, b) => (a, b),
        Distribution::Normal(..) | Distribution::Student(_) => return Some(Bounds::NONE),
        Distribution::Exponential(_)
        | Distribution::LogNormal(..)
        | Distribution::Gamma(..)
        | Distribution::Weibull(..) => (0.0, f64::INFINITY),
        Distribution::Triangular(lo, _, hi) | Distribution::Pert(lo, _, hi) => (lo, hi),
        Distribution::Beta(..) => (0.0, 1.0),
        Distribution::Integer(lo, hi) => (lo as f64, hi as f64),
        Distribution::Poisson(mean) => (0.0, if mean == 0.0 { 0.0 } else { f64::INFINITY }),
        Distribution::Binomial { n, p } => {
            (if p == 1.0 { n as f64 } else { 0.0 }, if p == 0.0 { 0.0 } else { n as f64 })
        }
        Distribution::Geometric(p) => (1.0, if p == 1.0 { 1.0 } else { f64::INFINITY }),
        Distribution::Discrete(ref weights) => {
            let is_drawn = |weight: &f64| *weight > 0.0;
            (weights.iter().position(is_drawn)? as f64, weights.iter().rposition(is_drawn)? as f64)
        }
        Distribution::Bernoulli(_) | Distribution::Choice(_) => return None,
    };
    Some(Bounds { lo, hi })
}

/// Refuses parameters that make no distribution; the error is a problem for people.
pub(super) fn check(distribution: &Distribution) -> Result<ColumnType, String> {
    let refuse = |is_wrong: bool, problem: &str| {
        let text = || distribution_text(distribution, VALUES_SHOWN_MAX);
        if is_wrong { Err(format!("{}: {problem}", text())) } else { Ok(()) }
    };
    let within_range = |ty| {
        let mut ends = [0.0; 2];
        Quantile::new(distribution, Bounds::NONE)
            .into_iter()
            .for_each(|quantile| quantile.over(&Tail::ENDS, &mut ends));
        refuse(!ends.iter().all(|end| end.is_finite()), "its greatest values overflow a float")?;
        Ok(ty)
    };
    match distribution {
        Distribution::Uniform(a, b) => {
            if !(a.is_finite() && b.is_finite() && a < b) {
                return Err(format!("uniform({a},{b}) is empty; the lower bound must be below the upper one"));
            }
            if !(b - a).is_finite() {
                return Err(format!("the width of uniform({a},{b}) overflows a float"));
            }
            Ok(ColumnType::Float)
        }
        Distribution::Normal(mean, sd) => {
            // No draw lies further out than 8.3 standard deviations.
            if !(*sd >= 0.0 && (mean.abs() + 9.0 * sd).is_finite()) {
                return Err(format!(
                    "normal({mean},{sd}): the standard deviation must be 0 or more, and both within range"
                ));
            }
            Ok(ColumnType::Float)
        }
        Distribution::Exponential(rate) => {
            // No draw is greater than 36.8 / rate.
            if !(*rate > 0.0 && rate.is_finite() && (40.0 / rate).is_finite()) {
                return Err(format!("exponential({rate}): the rate must be above 0, and within range"));
            }
            Ok(ColumnType::Float)
        }
        Distribution::Bernoulli(p) => {
            if !(0.0..=1.0).contains(p) {
                return Err(format!("bernoulli({p}): the probability must be from 0 to 1"));
            }
            Ok(ColumnType::Boolean)
        }
        Distribution::Integer(lo, hi) => {
            if lo > hi {
                return Err(format!("integer({lo},{hi}) is empty; write the lower end first"));
            }
            Ok(ColumnType::Int)
        }
        Distribution::Choice(values) => list_type(values),
        Distribution::LogNormal(mean, sd) => {
            let is_valid = mean.is_finite() && *sd >= 0.0;
            refuse(!is_valid, "the standard deviation of the logarithm must be 0 or more")?;
            within_range(ColumnType::Float)
        }
        Distribution::Triangular(lo, mode, hi) | Distribution::Pert(lo, mode, hi) => {
            let is_valid = lo <= mode && mode <= hi && lo < hi && (hi - lo).is_finite();
            refuse(!is_valid, "write the least, the likeliest and the greatest value in this order")?;
            Ok(ColumnType::Float)
        }
        Distribution::Beta(a, b) => {
            refuse(![a, b].into_iter().all(is_shape), SHAPES)?;
            Ok(ColumnType::Float)
        }
        Distribution::Gamma(shape, scale) => {
            refuse(!is_shape(shape), SHAPES)?;
            refuse(!is_above_0(scale), "the scale must be above 0")?;
            within_range(ColumnType::Float)
        }
        Distribution::Weibull(shape, scale) => {
            refuse(![shape, scale].into_iter().all(is_above_0), "shape and scale must be above 0")?;
            within_range(ColumnType::Float)
        }
        Distribution::Student(df) => {
            refuse(!is_shape(&(df / 2.0)), "the degrees of freedom must be from 0.1 to 2e9")?;
            Ok(ColumnType::Float)
        }
        Distribution::Poisson(mean) => {
            let is_valid = (0.0..=COUNT_VARIANCE_MAX).contains(mean);
            refuse(!is_valid, "the mean must be from 0 to 1,000,000; beyond, normal(mean, sqrt(mean)) is as good")?;
            Ok(ColumnType::Int)
        }
        Distribution::Binomial { n, p } => {
            refuse(*n > TRIALS_MAX, "at most 1e12 trials are allowed")?;
            refuse(!(0.0..=1.0).contains(p), "the probability must be from 0 to 1")?;
            let is_wide = *n as f64 * p * (1.0 - p) > COUNT_VARIANCE_MAX;
            refuse(is_wide, "the variance n p (1 - p) is above 1,000,000; a normal distribution is as good")?;
            Ok(ColumnType::Int)
        }
        Distribution::Geometric(p) => {
            refuse(!(GEOMETRIC_MIN..=1.0).contains(p), "the probability must be from 1e-14 to 1")?;
            Ok(ColumnType::Int)
        }
        Distribution::Discrete(weights) => {
            refuse(weights.len() > LIST_LEN_MAX, "at most 100,000 weights are allowed")?;
            let is_valid = weights.iter().all(|weight| *weight >= 0.0);
            let sum: f64 = weights.iter().sum();
            refuse(!(is_valid && is_above_0(&sum)), "weights must be 0 or more, and one of them above 0")?;
            Ok(ColumnType::Int)
        }
    }
}

const SHAPES: &str = "shapes must be from 0.05 to 1e9";

fn is_above_0(x: &f64) -> bool {
    *x > 0.0 && x.is_finite()
}
