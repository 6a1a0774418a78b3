//! Draws whose parameters are formulas. Each is rewritten as a formula over a draw with fixed parameters.

use super::text::literal;
use quipu_formula::{Formula, FormulaLimits};
use quipu_kernel::syntax::split_at_commas;
use quipu_spec::job::Distribution;

const UNIFORM: Distribution = Distribution::Uniform(0.0, 1.0);
/// The least probability between the bounds of a truncated draw: a difference of probabilities has too few digits below.
const KEPT_MIN: &str = "1e-9";

/// The draw with fixed parameters and the formula of it; `None` where all parameters are literals, or it is no distribution.
pub(super) fn dependent(variable: &str, text: &str) -> Option<Result<(Distribution, String), String>> {
    let (mut name, mut arguments) = call(text)?;
    let mut bounds = [None; 2];
    if name == "truncated" {
        let (inner, lo, hi) = truncation(arguments)?;
        bounds = [lo, hi].map(|bound| Some(bound.trim()).filter(|bound| !bound.is_empty()));
        (name, arguments) = call(inner)?;
    }
    let arguments = split_at_commas(arguments).ok()?;
    let all = || arguments.iter().chain(bounds.iter().flatten());
    if all().all(|argument| literal(argument).is_ok()) {
        return None;
    }
    for argument in all() {
        if Formula::parse(argument, &FormulaLimits::default()).ok()?.variables().iter().any(|read| read == variable) {
            return Some(Err(format!("{variable} can't be a parameter of itself")));
        }
    }
    let arguments: Vec<String> = arguments.iter().map(|argument| format!("({argument})")).collect();
    match bounds {
        [None, None] => whole(name, &arguments, variable).map(Ok),
        bounds => truncated(name, &arguments, bounds, variable).map(|formula| Ok((UNIFORM, formula))),
    }
}

fn call(text: &str) -> Option<(&str, &str)> {
    let (name, arguments) = text.trim().strip_suffix(')')?.split_once('(')?;
    Some((name.trim(), arguments))
}

/// The three arguments of `truncated`, of which the bounds may be empty.
fn truncation(arguments: &str) -> Option<(&str, &str, &str)> {
    let mut open = 0;
    let mut parts = arguments.split(|character| {
        open += i64::from(character == '(') - i64::from(character == ')');
        character == ',' && open == 0
    });
    Some((parts.next()?, parts.next()?, parts.next()?)).filter(|_| parts.next().is_none())
}

/// A draw without bounds, made of the draw `x`.
fn whole(name: &str, arguments: &[String], x: &str) -> Option<(Distribution, String)> {
    let (normal, exponential) = (Distribution::Normal(0.0, 1.0), Distribution::Exponential(1.0));
    Some(match (name, arguments) {
        ("uniform", [a, b]) => (UNIFORM, format!("{a} + ({b} - {a}) * {x}")),
        ("normal", [mean, sd]) => (normal, format!("{mean} + {sd} * {x}")),
        ("lognormal", [mean, sd]) => (normal, format!("math::exp({mean} + {sd} * {x})")),
        ("exponential", [rate]) => (exponential, format!("{x} / {rate}")),
        ("weibull", [shape, scale]) => (exponential, format!("{scale} * {x} ^ (1.0 / {shape})")),
        ("triangular", [lo, mode, hi]) => {
            let (width, rise) = (format!("({hi} - {lo})"), format!("({mode} - {lo})"));
            let up = format!("{lo} + math::sqrt({x} * {width} * {rise})");
            let down = format!("{hi} - math::sqrt((1.0 - {x}) * {width} * ({hi} - {mode}))");
            (UNIFORM, format!("if({x} * {width} < {rise}, {up}, {down})"))
        }
        ("bernoulli", [p]) => (UNIFORM, format!("{x} < {p}")),
        ("geometric", [p]) => (exponential, format!("1 + int({x} / -math::log1p(-{p}))")),
        ("integer", [lo, hi]) => (UNIFORM, format!("{lo} + int({x} * ({hi} - {lo} + 1))")),
        ("gamma", [shape, scale]) => (UNIFORM, format!("{scale} * math::gamma_inv({x}, {shape})")),
        ("pert", [lo, mode, hi]) => {
            (UNIFORM, format!("{lo} + ({hi} - {lo}) * math::beta_inv({x}, {})", pert_shapes(lo, mode, hi)))
        }
        ("student" | "poisson", [_]) | ("beta" | "binomial", [_, _]) => {
            (UNIFORM, format!("math::{name}_inv({x}, {})", arguments.join(", ")))
        }
        ("discrete", [weights @ .., _]) => {
            // How many weights fit into the draw's share of all of them.
            let rest = format!("{x}::rest");
            let fit: String =
                weights.iter().map(|weight| format!(" + ({rest} -= {weight}; int({rest} >= 0))")).collect();
            (UNIFORM, format!("{rest} = {x} * sum({}); 0{fit}", arguments.join(", ")))
        }
        _ => return None,
    })
}

fn pert_shapes(lo: &str, mode: &str, hi: &str) -> String {
    format!("1 + 4.0 * ({mode} - {lo}) / ({hi} - {lo}), 1 + 4.0 * ({hi} - {mode}) / ({hi} - {lo})")
}

/// The probability of the float `at` or less, which is whole for a distribution of ints.
fn cdf(name: &str, arguments: &[String], at: &str) -> Option<String> {
    let unclamped = match (name, arguments) {
        ("uniform", [a, b]) => format!("({at} - {a}) / ({b} - {a})"),
        ("normal", [mean, sd]) => format!("math::norm_cdf(({at} - {mean}) / {sd})"),
        ("lognormal", [mean, sd]) => format!("math::norm_cdf((math::ln(max({at}, 0.0)) - {mean}) / {sd})"),
        ("exponential", [rate]) => format!("-math::expm1(-{at} * {rate})"),
        ("weibull", [shape, scale]) => format!("-math::expm1(-((max({at}, 0.0) / {scale}) ^ {shape}))"),
        ("triangular", [lo, mode, hi]) => {
            let up = format!("max({at} - {lo}, 0.0) ^ 2 / ({hi} - {lo}) / ({mode} - {lo})");
            format!(
                "if({at} >= {hi}, 1.0, if({at} < {mode}, {up}, 1 - ({hi} - {at}) ^ 2 / ({hi} - {lo}) / ({hi} - {mode})))"
            )
        }
        ("geometric", [p]) => format!("-math::expm1({at} * math::log1p(-{p}))"),
        ("integer", [lo, hi]) => format!("({at} - {lo} + 1) / ({hi} - {lo} + 1)"),
        ("gamma", [shape, scale]) => format!("math::gamma_cdf({at} / {scale}, {shape})"),
        ("pert", [lo, mode, hi]) => {
            format!("math::beta_cdf(({at} - {lo}) / ({hi} - {lo}), {})", pert_shapes(lo, mode, hi))
        }
        ("student" | "poisson" | "beta" | "binomial", _) => format!("math::{name}_cdf({at}, {})", arguments.join(", ")),
        ("discrete", weights) => {
            let kept: Vec<String> =
                (0..).zip(weights).map(|(k, weight): (u32, _)| format!("float({at} >= {k}) * {weight}")).collect();
            format!("sum({}) / sum({})", kept.join(", "), weights.join(", "))
        }
        _ => return None,
    };
    Some(format!("clamp({unclamped}, 0.0, 1.0)"))
}

/// A draw between bounds, made of the uniform draw `x`: that is moved between the probabilities of the bounds.
fn truncated(name: &str, arguments: &[String], [lo, hi]: [Option<&str>; 2], x: &str) -> Option<String> {
    let (made_of, value) = whole(name, arguments, x)?;
    let counts = matches!(name, "geometric" | "integer" | "poisson" | "binomial" | "discrete");
    let (up, down, before, ty) =
        if counts { ("ceil", "floor", " - 1", "int") } else { ("float", "float", "", "float") };
    let (mut value, mut below, mut within) = (format!("({value})"), "0.0".to_owned(), "1.0".to_owned());
    if let Some(lo) = lo {
        below = cdf(name, arguments, &format!("({up}({lo}){before})"))?;
        value = format!("max({value}, {ty}({up}({lo})))");
    }
    if let Some(hi) = hi {
        within = cdf(name, arguments, &format!("{down}({hi})"))?;
        value = format!("min({value}, {ty}({down}({hi})))");
    }
    let p = format!("min({x}::below + {x} * {x}::kept, {:?})", 1.0_f64.next_down());
    let drawn = match made_of {
        Distribution::Normal(..) => format!("math::norm_inv({p})"),
        Distribution::Exponential(_) => format!("-math::log1p(-{p})"),
        _ => p,
    };
    Some(format!(
        "{x}::below = {below}; {x}::kept = {within} - {x}::below; {x} = {drawn}; if({x}::kept >= {KEPT_MIN}, {value}, null)"
    ))
}

#[cfg(test)]
mod tests {
    use crate::source::{RowSource, SampleSource, parse_draw};
    use crate::{Engine, Plan};
    use quipu_formula::{Formula, FormulaLimits};
    use quipu_spec::block::{Block, RowState, Values};
    use quipu_spec::evaluation::TierChoice;
    use quipu_spec::job::{ColumnType, OnError, Scalar};
    use std::sync::Arc;

    /// Draws of a distribution in which `k` is 3.
    fn draws(text: &str) -> Vec<Scalar> {
        let (draw, limits) = (parse_draw(&format!("x={text}")).unwrap(), FormulaLimits::default());
        let (mut block, mut values) = (Block::default(), Values::default());
        SampleSource::new(std::slice::from_ref(&draw), 300, 5).unwrap().fill(0, 300, &mut block);
        values.column = block.columns[0].clone();
        if let Some(formula) = &draw.formula {
            let (columns, k) = ([("x".into(), ColumnType::Float)], [("k".into(), Scalar::Int(3))]);
            let plan = Plan::new(&Formula::parse(formula, &limits).unwrap(), &columns, &k, &limits, TierChoice::Auto);
            assert!(plan.typed().is_ok(), "{formula}: {:?}", plan.typed());
            Engine::new(&Arc::new(plan)).evaluate(&block, None, OnError::Fail, &mut values);
            assert!(
                values.states.iter().all(|state| *state == RowState::Valid),
                "{formula}: {:?}",
                values.errors.first()
            );
        }
        (0..300).map(|row| values.column.get(row)).collect()
    }

    #[test]
    fn a_formula_for_a_parameter_gives_the_draws_of_its_value() {
        let all = "uniform(0,k) normal(k,2) lognormal(0,k) exponential(k) weibull(2,k) triangular(0,1,k) pert(0,k,9) beta(k,2) \
            gamma(k,2) student(k) poisson(k) binomial(k,0.3) integer(-2,k) discrete(1,k,2,4) geometric(0.25)";
        for whole in all.split(' ') {
            for text in [whole.into(), format!("truncated({whole},0.5,2.5)"), format!("truncated({whole},,k)")] {
                for pair in draws(&text).into_iter().zip(draws(&text.replace('k', "3"))) {
                    match pair {
                        (Scalar::Float(a), Scalar::Float(b)) => {
                            assert!((a - b).abs() < 1e-8 * b.abs().max(1.0), "{text}: {a} {b}");
                        }
                        (a, b) => assert_eq!(a, b, "{text}"),
                    }
                }
            }
        }
    }
}
