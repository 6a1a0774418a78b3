//! Draws: `u=uniform(0,1)`, `n=normal(0,1)`, `k=integer(1,6)`, `c=choice("a","b")` and others, as [`KNOWN`] lists them.

use super::error::{DistributionError, SourceError};
use super::parameters::{DrawNumber, check_signature, usage, with_parameters};
use super::sample::Sampler;
use super::text::{check_name, list, split, split_name};
use quipu_formula::{Formula, FormulaLimits, parse_literal};
use quipu_kernel::syntax::split_with_blanks;
use quipu_spec::job::{DependentDistribution, Distribution, Draw, DrawFamily, Scalar};

/// The syntax of each supported distribution, for use in error messages.
const KNOWN: &str = "uniform(a,b) normal(mean,sd) lognormal(mean,sd) exponential(rate) triangular(lo,mode,hi) \
                     pert(lo,mode,hi) beta(a,b) gamma(shape,scale) weibull(shape,scale) student(df) bernoulli(p) \
                     integer(lo,hi) poisson(mean) binomial(n,p) geometric(p) choice(a,b,..) discrete(w0,w1,..) \
                     truncated(distribution,lo,hi)";

const TRUNCATED_USAGE: &str = "truncated takes a distribution and two bounds, as in truncated(normal(10,3),0,20); leave one empty where there is none";

/// Parses one draw. If a parameter or bound is not a literal, the distribution is [`Distribution::Dependent`].
pub fn parse_draw(text: &str) -> Result<Draw, SourceError> {
    let fail = |problem: String| SourceError::Draw { input: text.to_owned(), problem };
    let Some((name, rest)) = split_name(text) else {
        return Err(fail("write a name, = and a distribution, as in u=uniform(0,1)".into()));
    };
    check_name(name)?;
    let (distribution, [lo, hi]) = parse_distribution(name, rest).map_err(fail)?;
    let draw = Draw { name: name.to_owned(), distribution, lo, hi, formula: None };
    Sampler::new(&draw).map_err(|error| fail(error.to_string()))?;
    Ok(draw)
}

/// Splits `name(arguments)`.
fn call(text: &str) -> Option<(&str, &str)> {
    let (name, arguments) = text.strip_suffix(')')?.split_once('(')?;
    Some((name.trim(), arguments))
}

/// Splits `truncated(inner,lo,hi)` into the inner distribution and its bounds. Any other text is returned unchanged,
/// with no bounds.
fn truncation(text: &str) -> Result<(&str, [Option<&str>; 2]), String> {
    let Some(("truncated", arguments)) = call(text) else { return Ok((text, [None; 2])) };
    match split_with_blanks(arguments).map_err(|error| error.to_string())?[..] {
        [_, "", ""] => Err("truncated has no bound; give one, or write the distribution alone".into()),
        [inner, lo, hi] if inner.ends_with(')') => Ok((inner, [lo, hi].map(|text| (!text.is_empty()).then_some(text)))),
        _ => Err(TRUNCATED_USAGE.into()),
    }
}

/// Returns the distribution of `variable`, with its bounds if they are fixed.
fn parse_distribution(variable: &str, text: &str) -> Result<(Distribution, [Option<f64>; 2]), String> {
    let (text, bounds) = truncation(text)?;
    let (name, arguments) = call(text).ok_or_else(|| format!("{text:?} is not a distribution; known are {KNOWN}"))?;
    if name == "choice" {
        if bounds != [None; 2] {
            return Err(DistributionError::NotNumeric.to_string());
        }
        let values = list(&split(arguments, ',')).map_err(|error| error.to_string())?;
        return Ok((Distribution::Choice(values), [None; 2]));
    }
    let family = DrawFamily::ALL.into_iter().find(|family| family.name() == name).ok_or_else(|| unknown(name))?;
    let parameters =
        split_with_blanks(arguments).map_err(|error| error.to_string())?.into_iter().map(str::to_owned).collect();
    let [lo, hi] = bounds.map(|bound| bound.map(str::to_owned));
    let written = DependentDistribution { family, parameters, lo, hi };
    check_signature(&written).map_err(|error| error.to_string())?;
    let literals = written.formulas().map(|text| parameter(variable, family, text)).collect::<Result<Vec<_>, _>>()?;
    let Some(numbers) = literals.into_iter().collect::<Option<Vec<_>>>() else {
        return Ok((Distribution::Dependent(written), [None; 2]));
    };
    let (parameters, limits) = numbers.split_at(written.parameters.len());
    let bounds = DrawNumber::bounds(limits, bounds.map(|bound| bound.is_some())).map_err(|error| error.to_string())?;
    Ok((with_parameters(family, parameters).map_err(|error| error.to_string())?, bounds))
}

/// Returns the value of a parameter that is a literal, and `None` for a formula.
fn parameter(variable: &str, family: DrawFamily, text: &str) -> Result<Option<DrawNumber>, String> {
    if text.is_empty() {
        return Err(format!("a parameter is empty; {}", usage(family)));
    }
    if let Ok(value) = parse_literal(text) {
        return DrawNumber::new(&value).map(Some).map_err(|error| error.to_string());
    }
    let formula =
        Formula::parse(text, &FormulaLimits::CEILING).map_err(|error| format!("{text}: {}", error.message))?;
    if formula.assigns() && !text.contains(';') {
        return Err(format!("{text:?} names a parameter, but parameters go by position; {}", usage(family)));
    }
    if formula.variables().iter().any(|read| read == variable) {
        return Err(format!("{variable} can't be a parameter of itself"));
    }
    Ok(None)
}

fn unknown(name: &str) -> String {
    let names = KNOWN.split(' ').filter_map(|known| known.split('(').next());
    let hint = match names.map(|known| (strsim::damerau_levenshtein(known, name), known)).min() {
        Some((distance, known)) if distance <= 3 => format!("; did you mean {known}?"),
        _ => String::new(),
    };
    format!("unknown distribution {name:?}{hint}; known are {KNOWN}")
}

/// Formats a draw in the syntax of [`parse_draw`], showing at most `values_max` values of a list.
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

pub(super) fn distribution_text(distribution: &Distribution, values_max: usize) -> String {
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
        // This arm is only a fallback: a validated list holds only ints, floats, booleans or strings.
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
        Distribution::Dependent(dependent) => dependent.to_string(),
    }
}
