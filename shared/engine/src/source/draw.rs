//! Draws: `u=uniform(0,1)`, `n=normal(0,1)`, `k=integer(1,6)`, `c=choice("a","b")` and others, as [`KNOWN`] lists them.

use super::error::{DistributionError, SourceError};
use super::named::{NamedParameterError, NamedParameters, positional_names};
use super::parameters::{DrawNumber, check, check_signature, usage, with_parameters};
use super::sample::Sampler;
use super::text::{check_name, list, split, split_name};
use quipu_formula::{Formula, FormulaLimits, call_sites, name_tokens, parse_literal};
use quipu_kernel::syntax::{is_identifier, split_with_blanks, unquoted};
use quipu_spec::job::{ColumnType, DependentDistribution, Distribution, Draw, DrawFamily, Scalar};

/// The syntax of each supported distribution, for use in error messages.
const KNOWN: &str = "uniform(a,b) normal(mean,sd) lognormal(mu,sigma) exponential(rate) triangular(lo,mode,hi) \
                     pert(lo,mode,hi) beta(a,b) gamma(shape,scale) weibull(shape,scale) student(df) bernoulli(p) \
                     integer(lo,hi) poisson(mean) binomial(n,p) geometric(p) choice(a,b,..) discrete(w0,w1,..) \
                     gumbel(location,scale) pareto(shape,scale) loguniform(a,b) empirical(lookup.column) \
                     truncated(distribution,lo,hi)";

const TRUNCATED_USAGE: &str = "truncated takes a distribution and two bounds, as in truncated(normal(10,3),0,20); leave one empty where there is none";

/// Parses one draw. If a parameter or bound is not a literal, the distribution is [`Distribution::Dependent`].
pub fn parse_draw(text: &str) -> Result<Draw, SourceError> {
    let fail = |problem: String| SourceError::Draw { input: text.to_owned(), problem };
    let Some((name, rest)) = split_name(text) else {
        return Err(fail("write a name, = and a distribution, as in u=uniform(0,1)".into()));
    };
    check_name(name)?;
    let (rest, formula) = split_transform(name, rest).map_err(fail)?;
    let (distribution, [lo, hi]) = parse_distribution(name, rest).map_err(fail)?;
    let draw = Draw { name: name.to_owned(), distribution, lo, hi, formula };
    Sampler::new(&draw).map_err(|error| fail(error.to_string()))?;
    Ok(draw)
}

/// Returns the type of a draw's values before [`Draw::formula`] is applied, or `None` if its distribution is invalid.
pub fn drawn_type(draw: &Draw) -> Option<ColumnType> {
    check(&draw.distribution).ok()
}

fn known_names() -> impl Iterator<Item = &'static str> {
    KNOWN.split(' ').filter_map(|known| known.split('(').next())
}

/// Splits a formula that contains one distribution, such as `5 + 2 * student(9)`, into that distribution and
/// [`Draw::formula`].
fn split_transform<'t>(variable: &str, text: &'t str) -> Result<(&'t str, Option<String>), String> {
    let mut sites = call_sites(text, &FormulaLimits::CEILING);
    // With one argument, `gamma` is the gamma function, not the gamma distribution.
    let has_one_argument =
        |text| call(text).is_some_and(|(_, all)| split_with_blanks(all).is_ok_and(|all| all.len() == 1));
    sites.retain(|site| match site.name.as_str() {
        "gamma" => !has_one_argument(&text[site.range.clone()]),
        name => known_names().any(|known| known == name),
    });
    let Some(outer) = sites.first().map(|site| site.range.clone()).filter(|outer| outer.len() < text.len()) else {
        return Ok((text, None));
    };
    if sites.iter().any(|site| site.range.start >= outer.end) {
        return Err("a draw has one distribution; give each a variable of its own".into());
    }
    let formula = format!("{} {variable} {}", text[..outer.start].trim_end(), text[outer.end..].trim_start());
    if name_tokens(&formula).iter().filter(|name| *name == variable).count() > 1 {
        return Err(format!("{variable} can't be part of its own formula; give the draw another name"));
    }
    Ok((&text[outer], Some(formula.trim().to_owned())))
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

/// Parses the distribution of `variable`. Also returns its bounds, if all parameters and bounds are literals.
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
    if name == "empirical" {
        if bounds != [None; 2] {
            return Err(DistributionError::TruncatedEmpirical.to_string());
        }
        let argument = unquoted(arguments.trim()).unwrap_or_else(|| arguments.trim().to_owned());
        let parts = argument.split_once('.').filter(|(lookup, _)| is_identifier(lookup));
        let (lookup, column) = parts.ok_or("empirical takes a column of a lookup, as in empirical(history.days)")?;
        return Ok((Distribution::Empirical { lookup: lookup.into(), column: column.into() }, [None; 2]));
    }
    let family = DrawFamily::ALL.into_iter().find(|family| family.name() == name).ok_or_else(|| unknown(name))?;
    let (names, parameters) = split_names(family, &split_with_blanks(arguments).map_err(|error| error.to_string())?);
    let named = (!names.is_empty()).then(|| NamedParameters::new(family, &names)).transpose();
    let named = named.map_err(|error| error.to_string())?;
    let [lo, hi] = bounds.map(|bound| bound.map(str::to_owned));
    let written = DependentDistribution { family, parameters, names, lo, hi };
    check_signature(&written).map_err(|error| error.to_string())?;
    let literals = written.formulas().map(|text| parameter(variable, family, text)).collect::<Result<Vec<_>, _>>()?;
    let Some(mut literals) = literals.into_iter().collect::<Option<Vec<_>>>() else {
        return Ok((Distribution::Dependent(written), [None; 2]));
    };
    if let Some(named) = named {
        named.convert(&mut literals[..written.names.len()]).map_err(|error| error.to_string())?;
    }
    let numbers: Result<Vec<_>, _> = literals.iter().map(DrawNumber::new).collect();
    let numbers = numbers.map_err(|error| error.to_string())?;
    let (parameters, limits) = numbers.split_at(written.parameters.len());
    let bounds = DrawNumber::bounds(limits, bounds.map(|bound| bound.is_some())).map_err(|error| error.to_string())?;
    Ok((with_parameters(family, parameters).map_err(|error| error.to_string())?, bounds))
}

/// Separates the names of parameters from their values. If the names are those of the positional parameters, the values
/// are put in that order, and no names are returned.
fn split_names(family: DrawFamily, arguments: &[&str]) -> (Vec<String>, Vec<String>) {
    let is_named =
        |(name, value): &(&str, &str)| is_identifier(name) && !value.starts_with('=') && !value.contains(';');
    let named: Option<Vec<_>> = arguments.iter().map(|text| split_name(text).filter(is_named)).collect();
    let Some(named) = named else { return (Vec::new(), arguments.iter().map(ToString::to_string).collect()) };
    let value = |wanted: &&str| named.iter().find(|(name, _)| name == wanted).map(|(_, value)| (*value).to_owned());
    match positional_names(family).iter().map(value).collect::<Option<Vec<_>>>() {
        Some(ordered) if ordered.len() == named.len() => (Vec::new(), ordered),
        _ => named.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).unzip(),
    }
}

/// Returns the value of a parameter that is a literal, and `None` for a formula.
fn parameter(variable: &str, family: DrawFamily, text: &str) -> Result<Option<Scalar>, String> {
    if text.is_empty() {
        return Err(format!("a parameter is empty; {}", usage(family)));
    }
    if let Ok(value) = parse_literal(text) {
        return DrawNumber::new(&value).map(|_| Some(value)).map_err(|error| error.to_string());
    }
    let formula =
        Formula::parse(text, &FormulaLimits::CEILING).map_err(|error| format!("{text}: {}", error.message))?;
    if formula.assigns() && !text.contains(';') {
        return Err(NamedParameterError::Names(family).to_string());
    }
    if formula.variables().iter().any(|read| read == variable) {
        return Err(format!("{variable} can't be a parameter of itself"));
    }
    Ok(None)
}

fn unknown(name: &str) -> String {
    let hint = match known_names().map(|known| (strsim::damerau_levenshtein(known, name), known)).min() {
        Some((distance, known)) if distance <= 3 => format!("; did you mean {known}?"),
        _ => String::new(),
    };
    format!("unknown distribution {name:?}{hint}; known are {KNOWN}")
}

/// Formats a draw in the syntax of [`parse_draw`], showing at most `values_max` values of a list.
pub fn draw_text(draw: &Draw, values_max: usize) -> String {
    let mut distribution = distribution_text(&draw.distribution, values_max);
    if (draw.lo, draw.hi) != (None, None) {
        let [lo, hi] = [draw.lo, draw.hi].map(|bound| bound.map(|bound| bound.to_string()).unwrap_or_default());
        distribution = format!("truncated({distribution}, {lo}, {hi})");
    }
    match &draw.formula {
        Some(formula) => format!("{} = {formula}, of {} = {distribution}", draw.name, draw.name),
        None => format!("{} = {distribution}", draw.name),
    }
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
        Distribution::Gumbel(location, scale) => floats("gumbel", &[*location, *scale]),
        Distribution::Pareto(shape, scale) => floats("pareto", &[*shape, *scale]),
        Distribution::LogUniform(a, b) => floats("loguniform", &[*a, *b]),
        Distribution::Empirical { lookup, column } => format!("empirical({lookup}.{column})"),
        Distribution::Student(df) => floats("student", &[*df]),
        Distribution::Poisson(mean) => floats("poisson", &[*mean]),
        Distribution::Binomial { n, p } => format!("binomial({n}, {p})"),
        Distribution::Geometric(p) => floats("geometric", &[*p]),
        Distribution::Discrete(weights) => floats("discrete", weights),
        Distribution::Dependent(dependent) => dependent.to_string(),
    }
}
