//! Parses and formats lists of reductions, such as `sum,mean,histogram(0,1,10),quantile(0.5)`.

use super::error::ReduceError;
use super::histogram;
use super::limits::REDUCTIONS_MAX;
use quipu_kernel::syntax::split_at_commas;
use quipu_spec::job::{Aggregate, IntervalEnd, QuantileMethod, Reduction};

/// Maximum number of rows that `top` or `bottom` may return.
const RANKED_ROWS_MAX: u32 = 1_000;

const KNOWN: &str = "count sum mean min max argmin argmax variance stddev any all histogram(lo,hi,bins) quantile(p) median \
                     first last distinct product geomean cov(y,x) corr(y,x) slope(y,x) intercept(y,x) top(k) bottom(k) \
                     skewness kurtosis shortfall(p) interval(p)";
const ALIASES: [(&str, &str); 7] = [
    ("avg", "mean"),
    ("average", "mean"),
    ("std", "stddev"),
    ("stdev", "stddev"),
    ("var", "variance"),
    ("nunique", "distinct"),
    ("count_distinct", "distinct"),
];
/// The option of a quantile that asks for an estimate from a single pass over the rows.
const ESTIMATE: &str = "estimate";
const METHODS: [(&str, QuantileMethod); 4] = [
    ("linear", QuantileMethod::Linear),
    ("lower", QuantileMethod::Lower),
    ("higher", QuantileMethod::Higher),
    ("nearest", QuantileMethod::Nearest),
];

/// Parses a comma-separated list of reductions. Commas within parentheses separate arguments.
pub fn parse_reductions(text: &str) -> Result<Vec<Reduction>, ReduceError> {
    let mut reductions = Vec::new();
    for part in split(text)? {
        reductions.push(parse_one(part, text)?);
    }
    check(&reductions)?;
    reductions.iter().try_for_each(|reduction| check_formulas(reduction, 0))?;
    Ok(reductions)
}

/// Parses a comma-separated list of reductions with optional formulas and names: `sum(price * qty)`,
/// `share=mean(paid)`.
pub fn parse_aggregates(text: &str) -> Result<Vec<Aggregate>, ReduceError> {
    let parse = |part| parse_aggregate(part, text);
    let aggregates = split_list(text)?.into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    check_aggregates(&aggregates)?;
    Ok(aggregates)
}

/// Converts `aggregates` to the two lists that a job spec stores, of which only one is filled: plain reductions if no
/// aggregate has a formula or a name, and the aggregates themselves otherwise.
pub fn plain_reductions(aggregates: Vec<Aggregate>) -> (Vec<Reduction>, Vec<Aggregate>) {
    if aggregates.iter().any(|aggregate| aggregate.of.is_some() || aggregate.name.is_some()) {
        return (Vec::new(), aggregates);
    }
    (aggregates.into_iter().map(|aggregate| aggregate.reduction).collect(), Vec::new())
}

/// Splits `name=rest` into the name, if there is one, and the rest. An `=` is not treated as the separator if it is
/// part of a comparison operator, comes first, or comes after a parenthesis, a quote or `CASE WHEN`.
pub fn split_name(part: &str) -> (Option<&str>, &str) {
    let is_formula = |name: &str, rest: &str| {
        let is_in_string =
            name.matches('\'').count() % 2 == 1 && rest.matches('\'').count() % 2 == 1 && name.contains(" '");
        name.is_empty() || is_in_string || name.to_ascii_lowercase().contains("case when ")
    };
    match part.split_once('=') {
        Some((name, rest)) if is_formula(name, rest) => (None, part),
        Some((name, rest)) if !name.contains(['(', '"', '`', '<', '>', '!']) && !rest.starts_with('=') => {
            (Some(name.trim()), rest.trim())
        }
        _ => (None, part),
    }
}

/// Returns the canonical name of a reduction. `name` may be in any letter case, and may be an alias from other tools,
/// such as `avg`.
fn canonical(name: &str) -> Option<&'static str> {
    let known = KNOWN.split_whitespace().filter_map(|known| known.split('(').next()).map(|known| (known, known));
    known.chain(ALIASES).find(|(spelling, _)| spelling.eq_ignore_ascii_case(name)).map(|(_, ours)| ours)
}

/// Returns whether `name` is a reduction.
pub fn is_reduction(name: &str) -> bool {
    canonical(name).is_some()
}

fn parse_aggregate(part: &str, text: &str) -> Result<Aggregate, ReduceError> {
    let (name, part) = split_name(part);
    let (reduction, inner) = part.split_once('(').map_or((part, None), |(name, rest)| (name.trim_end(), Some(rest)));
    let (spelling, reduction) = (reduction, canonical(reduction).unwrap_or(reduction));
    let arguments = match inner {
        None => Vec::new(),
        Some(inner) => {
            let problem = || format!("{part:?} has text after its )");
            let inner = inner
                .strip_suffix(')')
                .ok_or_else(|| ReduceError::Syntax { text: text.to_owned(), problem: problem() })?;
            split_list(inner)?
        }
    };
    let (formulas, own) = match (reduction, &arguments[..]) {
        ("top" | "bottom", [_, ..]) => (&arguments[1..], &arguments[..1]),
        ("histogram", [_, _, _, _] | [_, "auto", _]) => arguments.split_at(1),
        ("quantile", [_, p, ..]) if !is_quantile_option(p) => arguments.split_at(1),
        // Treat the first argument of `median` as a formula, even if it is spelled like the option `lower` or
        // `estimate`. See `median_option`.
        ("median", [first, ..]) if *first != "exact" => arguments.split_at(1),
        ("shortfall" | "interval", [_, p, ..]) if !matches!(*p, "low" | "high") => arguments.split_at(1),
        ("histogram" | "quantile" | "median" | "shortfall" | "interval", _) => arguments.split_at(0),
        _ => arguments.split_at(arguments.len()),
    };
    // For an alias, or a median with options, the result's name is the call as the user wrote it.
    let is_own_name = spelling != reduction || (reduction == "median" && !own.is_empty());
    let written =
        || if arguments.is_empty() { spelling.to_owned() } else { format!("{spelling}({})", arguments.join(",")) };
    let name = name.map(str::to_owned).or_else(|| is_own_name.then(written));
    let reduction = match reduction_of(reduction, own)? {
        Reduction::Mean if formulas.len() > 1 => Reduction::WeightedMean,
        reduction => reduction,
    };
    check_formulas(&reduction, formulas.len())?;
    let [first, second] = [0, 1].map(|index| formulas.get(index).map(|text: &&str| (*text).to_owned()));
    Ok(Aggregate { reduction, of: first, with: second, name })
}

/// Rejects `top` and `bottom` if their result would be too large. Each result row repeats the names of all `inputs`,
/// and the estimate counts only these names, not the values.
pub(super) fn check_ranked<'a>(
    reductions: impl Iterator<Item = &'a Reduction>,
    inputs: &[String],
) -> Result<(), ReduceError> {
    /// Bytes of memory per member of a JSON object, excluding its name.
    const MEMBER_BYTES: usize = 128;
    const BYTES_MAX: usize = 64 << 20;
    let rows = reductions.filter_map(ranked_rows).fold(0, usize::saturating_add);
    if rows.saturating_mul(inputs.iter().map(|name| name.len() + MEMBER_BYTES).sum()) > BYTES_MAX {
        return Err(argument(
            "top",
            format!("{rows} rows of {} inputs are too large a result; ask for fewer", inputs.len()),
        ));
    }
    Ok(())
}

/// Returns the number of rows of `top` or `bottom`, or `None` for any other reduction.
pub fn ranked_rows(reduction: &Reduction) -> Option<usize> {
    if let Reduction::Top { rows } | Reduction::Bottom { rows } = reduction { Some(*rows as usize) } else { None }
}

fn check_formulas(reduction: &Reduction, count: usize) -> Result<(), ReduceError> {
    let name = base_name(reduction);
    if reduction.takes_two() {
        if count != 2 {
            return Err(argument(name, format!("it takes two formulas, as in {name}(price, qty)")));
        }
    } else if count > 1 && matches!(reduction, Reduction::Argmin | Reduction::Argmax) {
        return Err(argument(
            name,
            format!("it takes one formula, as in {name}(price), and --select names the columns of its row"),
        ));
    } else if count > 1 {
        return Err(argument(name, "it takes one formula, as in sum(price * qty)"));
    }
    Ok(())
}

/// Returns the name of an aggregate's result: the name that the user gave, or else the text of the call, such as
/// `sum(price)`.
pub fn aggregate_name(aggregate: &Aggregate) -> String {
    let formulas: Vec<String> = aggregate.of.iter().chain(&aggregate.with).cloned().collect();
    aggregate.name.clone().unwrap_or_else(|| written(&aggregate.reduction, formulas))
}

fn written(reduction: &Reduction, mut arguments: Vec<String>) -> String {
    let method_name = |method| match method {
        QuantileMethod::CiLow => Some("ci_low"),
        QuantileMethod::CiHigh => Some("ci_high"),
        QuantileMethod::HazenLow => Some("hazen_low"),
        QuantileMethod::HazenHigh => Some("hazen_high"),
        _ => METHODS[1..].iter().find(|(_, known)| *known == method).map(|(name, _)| *name),
    };
    match *reduction {
        Reduction::Quantile(p) => arguments.push(p.to_string()),
        Reduction::QuantileBy { p, method, exact } => {
            arguments.push(p.to_string());
            arguments.extend(method_name(method).into_iter().chain(exact.then_some("exact")).map(str::to_owned));
        }
        Reduction::QuantileEstimate { p, method } => {
            arguments.push(p.to_string());
            arguments.extend(method_name(method).into_iter().chain([ESTIMATE]).map(str::to_owned));
        }
        Reduction::Shortfall(p) => arguments.push(p.to_string()),
        Reduction::Interval { p, end } => {
            arguments.push(p.to_string());
            arguments.extend(end.map(|end| String::from(if end == IntervalEnd::Low { "low" } else { "high" })));
        }
        Reduction::Top { rows } | Reduction::Bottom { rows } => arguments.insert(0, rows.to_string()),
        _ => {}
    }
    let name = base_name(reduction);
    if arguments.is_empty() { name.to_owned() } else { format!("{name}({})", arguments.join(",")) }
}

/// Fails if there are too many aggregates, if an aggregate is invalid, or if two have the same name.
pub fn check_aggregates(aggregates: &[Aggregate]) -> Result<(), ReduceError> {
    if aggregates.len() > REDUCTIONS_MAX {
        return Err(ReduceError::TooMany(aggregates.len()));
    }
    for (index, aggregate) in aggregates.iter().enumerate() {
        let name = aggregate_name(aggregate);
        if aggregates[..index].iter().any(|earlier| aggregate_name(earlier) == name) {
            return Err(ReduceError::Repeated(name));
        }
        check(std::slice::from_ref(&aggregate.reduction))?;
        let second = usize::from(aggregate.with.is_some());
        check_formulas(&aggregate.reduction, 1 + second)?;
    }
    Ok(())
}

/// Splits at commas that are neither in parentheses nor in quotes.
pub fn split_list(text: &str) -> Result<Vec<&str>, ReduceError> {
    if text.trim().is_empty() {
        return Err(ReduceError::Empty);
    }
    split_at_commas(text).map_err(|error| ReduceError::Syntax { text: text.to_owned(), problem: error.to_string() })
}

/// Returns the name of a reduction's result: `sum`, `histogram`, `quantile(0.5)`.
pub fn reduction_name(reduction: &Reduction) -> String {
    written(reduction, Vec::new())
}

/// Returns the name of a reduction without its arguments.
pub(super) fn base_name(reduction: &Reduction) -> &'static str {
    match reduction {
        Reduction::Count => "count",
        Reduction::Sum => "sum",
        Reduction::Mean | Reduction::WeightedMean => "mean",
        Reduction::Min => "min",
        Reduction::Max => "max",
        Reduction::Argmin => "argmin",
        Reduction::Argmax => "argmax",
        Reduction::Variance => "variance",
        Reduction::Stddev => "stddev",
        Reduction::Any => "any",
        Reduction::All => "all",
        Reduction::Histogram { .. } | Reduction::AutoHistogram { .. } => "histogram",
        Reduction::Quantile(_) | Reduction::QuantileBy { .. } | Reduction::QuantileEstimate { .. } => "quantile",
        Reduction::Top { .. } => "top",
        Reduction::Bottom { .. } => "bottom",
        Reduction::Median => "median",
        Reduction::First => "first",
        Reduction::Last => "last",
        Reduction::Distinct => "distinct",
        Reduction::Product => "product",
        Reduction::Geomean => "geomean",
        Reduction::Cov => "cov",
        Reduction::Corr => "corr",
        Reduction::Slope => "slope",
        Reduction::Intercept => "intercept",
        Reduction::Skewness => "skewness",
        Reduction::Kurtosis => "kurtosis",
        Reduction::Shortfall(_) => "shortfall",
        Reduction::Interval { .. } => "interval",
    }
}

/// Applies the checks of [`parse_reductions`] to reductions that are already parsed. Job specs can arrive as JSON,
/// which bypasses the parser.
pub(super) fn check(reductions: &[Reduction]) -> Result<(), ReduceError> {
    if reductions.is_empty() {
        return Err(ReduceError::Empty);
    }
    if reductions.len() > REDUCTIONS_MAX {
        return Err(ReduceError::TooMany(reductions.len()));
    }
    for (i, reduction) in reductions.iter().enumerate() {
        let name = reduction_name(reduction);
        if reductions[..i].iter().any(|earlier| reduction_name(earlier) == name) {
            return Err(ReduceError::Repeated(name));
        }
        match *reduction {
            Reduction::Histogram { lo, hi, bins } => histogram::check(lo, hi, bins)?,
            Reduction::AutoHistogram { bins } => histogram::check(0.0, 1.0, bins)?,
            Reduction::Top { rows } | Reduction::Bottom { rows } if !(1..=RANKED_ROWS_MAX).contains(&rows) => {
                return Err(argument(base_name(reduction), format!("{rows} is not from 1 to {RANKED_ROWS_MAX}")));
            }
            Reduction::Quantile(p) | Reduction::QuantileBy { p, .. } | Reduction::QuantileEstimate { p, .. }
                if !(0.0..=1.0).contains(&p) =>
            {
                return Err(argument("quantile", format!("{p} is not from 0 to 1")));
            }
            Reduction::Shortfall(p) if !(0.0..1.0).contains(&p) => {
                return Err(argument("shortfall", format!("{p} is not from 0 to below 1")));
            }
            Reduction::Interval { p, .. } if !(0.0..=1.0).contains(&p) => {
                return Err(argument("interval", format!("{p} is not from 0 to 1")));
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn argument(reduction: &'static str, problem: impl Into<String>) -> ReduceError {
    ReduceError::Argument { reduction, problem: problem.into() }
}

/// Splits at commas outside parentheses.
fn split(text: &str) -> Result<Vec<&str>, ReduceError> {
    let syntax = |problem: &str| ReduceError::Syntax { text: text.to_owned(), problem: problem.to_owned() };
    let mut parts = Vec::new();
    let mut start = 0;
    let mut open = false;
    for (i, c) in text.char_indices() {
        match c {
            '(' if open => return Err(syntax("parentheses do not nest")),
            '(' => open = true,
            ')' if !open => return Err(syntax("a ) has no (")),
            ')' => open = false,
            ',' if !open => {
                parts.push(text[start..i].trim());
                start = i + 1;
            }
            _ => {}
        }
    }
    if open {
        return Err(syntax("a ( is not closed"));
    }
    parts.push(text[start..].trim());
    if text.trim().is_empty() {
        return Err(ReduceError::Empty);
    }
    if parts.iter().any(|part| part.is_empty()) {
        return Err(syntax("there is nothing between two commas"));
    }
    Ok(parts)
}

fn parse_one(part: &str, text: &str) -> Result<Reduction, ReduceError> {
    let (name, arguments) = match part.split_once('(') {
        None => (part, None),
        Some((name, rest)) => {
            let Some(inner) = rest.strip_suffix(')') else {
                return Err(ReduceError::Syntax {
                    text: text.to_owned(),
                    problem: format!("{part:?} has text after its )"),
                });
            };
            (name.trim_end(), Some(inner.split(',').map(str::trim).collect::<Vec<_>>()))
        }
    };
    reduction_of(canonical(name).unwrap_or(name), &arguments.unwrap_or_default())
}

/// Builds a reduction from its name and its arguments other than formulas.
fn reduction_of(name: &str, arguments: &[&str]) -> Result<Reduction, ReduceError> {
    let reduction = match name {
        "count" => Reduction::Count,
        "sum" => Reduction::Sum,
        "mean" => Reduction::Mean,
        "min" => Reduction::Min,
        "max" => Reduction::Max,
        "argmin" => Reduction::Argmin,
        "argmax" => Reduction::Argmax,
        "variance" => Reduction::Variance,
        "stddev" => Reduction::Stddev,
        "any" => Reduction::Any,
        "all" => Reduction::All,
        "median" if !arguments.is_empty() => return quantile_of(0.5, arguments),
        "median" => Reduction::Median,
        "first" => Reduction::First,
        "last" => Reduction::Last,
        "distinct" => Reduction::Distinct,
        "product" => Reduction::Product,
        "geomean" => Reduction::Geomean,
        "cov" => Reduction::Cov,
        "corr" => Reduction::Corr,
        "slope" => Reduction::Slope,
        "intercept" => Reduction::Intercept,
        "skewness" => Reduction::Skewness,
        "kurtosis" => Reduction::Kurtosis,
        "shortfall" => return probability_of("shortfall", arguments).map(Reduction::Shortfall),
        "interval" => {
            let (rest, end) = match arguments {
                [rest @ .., "low"] => (rest, Some(IntervalEnd::Low)),
                [rest @ .., "high"] => (rest, Some(IntervalEnd::High)),
                all => (all, None),
            };
            return probability_of("interval", rest).map(|p| Reduction::Interval { p, end });
        }
        "histogram" => return histogram_of(arguments),
        "quantile" => {
            const USAGE: &str = "it takes one number from 0 to 1, as in quantile(0.5)";
            let [p, options @ ..] = arguments else { return Err(argument("quantile", USAGE)) };
            let order =
                |_| argument("quantile", format!("{p:?} is not a finite number; write it as quantile(x, 0.95)"));
            // Adding 0.0 turns -0 into 0, so that `quantile(-0)` and `quantile(0)` get the same result name.
            return quantile_of(number("quantile", p).map_err(order)? + 0.0, options);
        }
        "top" => return rows_of("top", arguments).map(|rows| Reduction::Top { rows }),
        "bottom" => return rows_of("bottom", arguments).map(|rows| Reduction::Bottom { rows }),
        _ => return Err(unknown(name)),
    };
    if arguments.is_empty() { Ok(reduction) } else { Err(argument(base_name(&reduction), "it takes no arguments")) }
}

fn probability_of(name: &'static str, arguments: &[&str]) -> Result<f64, ReduceError> {
    let p = if let [p] = arguments { number(name, p).ok() } else { None };
    p.map(|p| p + 0.0).ok_or_else(|| argument(name, format!("it takes a probability, as in {name}(x, 0.95)")))
}

fn rows_of(name: &'static str, arguments: &[&str]) -> Result<u32, ReduceError> {
    let rows = if let [rows] = arguments { rows.parse().ok() } else { None };
    rows.ok_or_else(|| argument(name, format!("it takes a number of rows first, as in {name}(3, price)")))
}

fn histogram_of(arguments: &[&str]) -> Result<Reduction, ReduceError> {
    const USAGE: &str = "it takes two edges, or auto, and a number of bins, as in histogram(0,1,10)";
    let count = |bins: &str| {
        let problem = || format!("{bins:?} is not a number of bins; write a positive integer");
        let bins: u64 = bins.parse().map_err(|_| argument("histogram", problem()))?;
        u32::try_from(bins).map_err(|_| ReduceError::TooManyBins(bins))
    };
    match arguments {
        ["auto", bins] => count(bins).map(|bins| Reduction::AutoHistogram { bins }),
        [lo, hi, bins] => {
            Ok(Reduction::Histogram { lo: number("histogram", lo)?, hi: number("histogram", hi)?, bins: count(bins)? })
        }
        _ => Err(argument("histogram", USAGE)),
    }
}

fn method_of(word: &str) -> Option<QuantileMethod> {
    METHODS.iter().find(|(name, _)| *name == word).map(|(_, method)| *method)
}

fn is_quantile_option(word: &str) -> bool {
    word == "exact" || word == ESTIMATE || method_of(word).is_some()
}

fn quantile_of(p: f64, options: &[&str]) -> Result<Reduction, ReduceError> {
    let (method, precision) = match *options {
        [] | ["linear"] => return Ok(Reduction::Quantile(p)),
        [precision @ ("exact" | ESTIMATE)] => (Some(QuantileMethod::Linear), precision),
        [method] => (method_of(method), ""),
        [method, precision @ ("exact" | ESTIMATE)] | [precision @ ("exact" | ESTIMATE), method] => {
            (method_of(method), precision)
        }
        _ => (None, ""),
    };
    let method = method.ok_or_else(|| {
        let known = "one of exact, estimate and one of linear, lower, higher, nearest";
        argument("quantile", format!("{:?} is not an option; the options are {known}", options.join(",")))
    })?;
    Ok(match precision {
        ESTIMATE => Reduction::QuantileEstimate { p, method },
        _ => Reduction::QuantileBy { p, method, exact: precision == "exact" },
    })
}

/// Resolves the ambiguity of `median(estimate)`, which the parser reads as the median of a variable named `estimate`.
/// If `is_variable` says that the job has no variable of that name, the word is treated as the `estimate` option
/// instead.
pub fn median_option(aggregate: Aggregate, is_variable: impl Fn(&str) -> bool) -> Aggregate {
    if aggregate.reduction != Reduction::Median || aggregate.of.as_deref() != Some(ESTIMATE) || is_variable(ESTIMATE) {
        return aggregate;
    }
    let reduction = Reduction::QuantileEstimate { p: 0.5, method: QuantileMethod::Linear };
    Aggregate { reduction, of: None, name: Some(aggregate_name(&aggregate)), with: aggregate.with }
}

fn unknown(name: &str) -> ReduceError {
    let close = KNOWN
        .split(' ')
        .filter_map(|known| known.split('(').next())
        .map(|known| (strsim::damerau_levenshtein(known, name), known))
        .min();
    let hint = match close {
        _ if name == "covariance" => "; did you mean cov?".into(),
        _ if name == "correlation" => "; did you mean corr?".into(),
        Some((distance, known)) if distance <= 2 => format!("; did you mean {known}?"),
        _ => String::new(),
    };
    ReduceError::Unknown { name: name.to_owned(), hint, known: KNOWN }
}

fn number(reduction: &'static str, text: &str) -> Result<f64, ReduceError> {
    match text.parse::<f64>() {
        Ok(x) if x.is_finite() => Ok(x),
        _ => Err(argument(reduction, format!("{text:?} is not a finite number"))),
    }
}

#[cfg(test)]
mod tests {
    use super::{aggregate_name, parse_aggregates, parse_reductions, reduction_name};
    use crate::ReduceError;
    use quipu_spec::error::Code;
    use quipu_spec::job::Reduction;

    #[test]
    fn commas_in_parentheses_do_not_split_list() {
        let parsed = parse_reductions(" sum, mean ,histogram(0, 1e1 ,10),quantile(0.5)").unwrap();
        assert_eq!(
            parsed,
            [
                Reduction::Sum,
                Reduction::Mean,
                Reduction::Histogram { lo: 0.0, hi: 10.0, bins: 10 },
                Reduction::Quantile(0.5)
            ]
        );
        let names: Vec<String> = parsed.iter().map(reduction_name).collect();
        assert_eq!(names, ["sum", "mean", "histogram", "quantile(0.5)"]);
    }

    #[test]
    fn plain_reduction_names_round_trip() {
        let all = "count,sum,mean,min,max,argmin,argmax,variance,stddev,any,all";
        let names: Vec<String> = parse_reductions(all).unwrap().iter().map(reduction_name).collect();
        assert_eq!(names.join(","), all);
    }

    #[test]
    fn parse_errors_suggest_a_fix() {
        let cases = [
            ("", "no reduction given; write for example sum,mean"),
            ("sum,,mean", "can't read the reductions \"sum,,mean\": there is nothing between two commas"),
            ("quantile(0.5", "can't read the reductions \"quantile(0.5\": a ( is not closed"),
            ("quantile)0.5(", "can't read the reductions \"quantile)0.5(\": a ) has no ("),
            ("quantile((0.5))", "can't read the reductions \"quantile((0.5))\": parentheses do not nest"),
            ("sum(1)x", "can't read the reductions \"sum(1)x\": \"sum(1)x\" has text after its )"),
            ("sum(1)", "sum: it takes no arguments"),
            ("quantile", "quantile: it takes one number from 0 to 1, as in quantile(0.5)"),
            ("quantile(1.5)", "quantile: 1.5 is not from 0 to 1"),
            ("quantile(nan)", "quantile: \"nan\" is not a finite number; write it as quantile(x, 0.95)"),
            ("sum,sum", "sum is asked for twice; each result of a job has one name, so leave one out"),
            (
                "quantile(0),quantile(-0.0)",
                "quantile(0) is asked for twice; each result of a job has one name, so leave one out",
            ),
            ("histogram(0,1)", "histogram: it takes two edges, or auto, and a number of bins, as in histogram(0,1,10)"),
            ("histogram(0,1,0)", "histogram: there must be at least one bin"),
            ("histogram(0,1,5000000000)", "histogram: 5000000000 bins; at most 100000 are allowed"),
            ("histogram(0,1,200000)", "histogram: 200000 bins; at most 100000 are allowed"),
            ("histogram(1,0,5)", "histogram: the lower edge 1 is not below the upper edge 0"),
        ];
        for (text, message) in cases {
            assert_eq!(parse_reductions(text).unwrap_err().to_string(), message, "{text}");
        }
    }

    #[test]
    fn aggregates_accept_formulas() {
        let text = "sum(price * (1.0 - off)), share=mean(paid == \\\"a,)b\\\"), quantile(x, 0.5), quantile(0.5), count, histogram(x,0,1,2)"
            .replace("\\\"", "\"");
        let parsed = parse_aggregates(&text).unwrap();
        let found: Vec<(String, Option<&str>)> =
            parsed.iter().map(|aggregate| (aggregate_name(aggregate), aggregate.of.as_deref())).collect();
        let expected = [
            ("sum(price * (1.0 - off))", Some("price * (1.0 - off)")),
            ("share", Some("paid == \"a,)b\"")),
            ("quantile(x,0.5)", Some("x")),
            ("quantile(0.5)", None),
            ("count", None),
            ("histogram(x)", Some("x")),
        ];
        assert_eq!(found, expected.map(|(name, formula)| (name.to_owned(), formula)));
        for text in [
            "sum(a,b)",
            "corr(a)",
            "mean(a,b,c)",
            "top(0,x)",
            "top(x,3)",
            "median(x,low)",
            "quantile(0.5,lower,higher)",
            "sum(a",
            "sum(a)b",
            "summ(a)",
            "sum(a),sum(a)",
            "sum()",
            "quantile(x,2)",
            "a=sum,a=count",
        ] {
            assert!(parse_aggregates(text).is_err(), "{text}");
        }
    }

    #[test]
    fn misspelt_name_gets_suggestion() {
        let error = parse_reductions("medan").unwrap_err();
        assert!(error.to_string().starts_with("unknown reduction \"medan\"; did you mean mean?; known are count sum"));
        assert_eq!(error.code(), Code::UnknownReduction);
        assert!(matches!(parse_reductions("frobnicate"), Err(ReduceError::Unknown { hint, .. }) if hint.is_empty()));
    }

    #[test]
    fn too_many_reductions_are_refused() {
        let text = (0..65).map(|i| format!("quantile(0.{i:02})")).collect::<Vec<_>>().join(",");
        assert_eq!(parse_reductions(&text), Err(ReduceError::TooMany(65)));
    }
}
