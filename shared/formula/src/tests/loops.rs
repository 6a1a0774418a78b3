//! `for`, `solve`, `integrate` and indexes on the tree-walking evaluator, and their limits.

use super::{code, eval, eval_with};
use crate::roots::{RootSearch, SOLVE_STEPS_MAX};
use crate::{Arguments, CustomFunction, Definitions, ErrorCode, Evaluator, Formula, FormulaLimits, Symbols};
use quipu_kernel::control::RunControl;
use quipu_spec::job::Scalar::{Empty, Float, Int};
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use std::sync::Arc;

fn eval_defined(text: &str, definition: &str) -> Scalar {
    let limits = FormulaLimits::default();
    let formula =
        Formula::parse_with(text, &limits, &Definitions::parse(&[definition.into()], &limits, &[]).unwrap()).unwrap();
    formula.check(&Symbols::default()).unwrap();
    Evaluator::new(&formula, &[], &[], &limits).evaluate_once().unwrap()
}

#[test]
fn loops_carry_state_and_count_steps() {
    for (text, value) in [
        ("s = 0; for(k, 5, s += k); s", Int(10)),
        ("s = 7; for(k, 0, s = 1 / 0) + s", Int(7)),
        ("s = 1; for(k, 100, s *= 2, s < 100)", Int(7)),
        ("for(k, 3, (), true)", Int(3)),
        ("k = 2; s = 0; for(k, k + 1, for(k, 2, s += k)); 10 * s + k", Int(32)),
        ("for(k, 2, t = 1); for(k, 2, t = 0.5)", Int(2)),
        ("s = 0; for(k, 3, s += 1, (s = 9; true)); s", Int(3)),
        ("s = 0; try(for(k, 3, s += 1 / (1 - k)), 0); s", Int(0)),
        ("s = 0; for(k, 3, s += 1, null); s", Empty),
        ("dt = 0.25; for(k, int(2 / dt), ()) + for(k, 1e2, ())", Int(108)),
        ("c = (2, 0, 1); s = 0; for(k, 2, s += c[c[min(k, 5) + 1]]); s", Int(2)),
        ("solve(x, null, 1, x)", Empty),
        ("integrate(x, 0, 1, x + null)", Empty),
    ] {
        assert_eq!(eval(text), Ok(value), "{text}");
    }
}

#[test]
fn invalid_loops_are_refused_before_evaluation() {
    let symbols = Symbols::new(&[("i".into(), ColumnType::Int)], &[("n".into(), Int(2000))], &SymbolPolicy::default());
    for (text, wanted) in [
        ("for(k, n, for(m, n, 1))", ErrorCode::TooMuchWork),
        ("for(k, 600000, 1) + for(k, 600000, 1)", ErrorCode::TooMuchWork),
        ("if(false, for(k, 1e300, 1, false), 0)", ErrorCode::TooMuchWork),
        ("integrate(x, 0, 1, x, n * n)", ErrorCode::TooMuchWork),
        ("for(k, i, 1)", ErrorCode::NotALiteral),
        ("for(k, 3, for(m, k, 1))", ErrorCode::NotALiteral),
        ("m = 1; for(k, 3, (for(j, m, 1); m *= 1000))", ErrorCode::NotALiteral),
        ("for(k, -1, 1)", ErrorCode::ArgumentOutOfRange),
        ("for(k, 2.5, 1)", ErrorCode::ArgumentOutOfRange),
        ("integrate(x, 0, 1, x, 0)", ErrorCode::ArgumentOutOfRange),
        ("for(k, 3, k += 1)", ErrorCode::InvalidAssignment),
        ("for(k, 3, t = 1); t", ErrorCode::UnknownVariable),
        ("for(k, 3, 1); k", ErrorCode::UnknownVariable),
        ("for(1, 3, 1)", ErrorCode::WrongType),
        ("for(k, 3)", ErrorCode::WrongArgumentCount),
        ("for(k, 3, 1, 1)", ErrorCode::WrongType),
        ("s = 0; for(k, 3, s += 0.5)", ErrorCode::WrongType),
        ("solve(x, 0, 1, x == 0.5)", ErrorCode::WrongType),
        ("for(k, 3, i[k])", ErrorCode::WrongType),
        ("for(k, 3, i[k)]", ErrorCode::UnmatchedParenthesis),
    ] {
        let checked = Formula::parse(text, &FormulaLimits::default()).and_then(|formula| formula.check(&symbols));
        assert_eq!(checked.map_err(|error| error.code), Err(wanted), "{text}");
    }
}

#[test]
fn loop_work_limit_is_enforced_without_a_prior_check() {
    assert_eq!(eval_with("for(k, n, 1)", &[("n", Int(i64::MAX))]).unwrap_err().code, ErrorCode::TooMuchWork);
}

#[test]
fn cancellation_ends_a_loop_inside_try() {
    let (limits, control) = (FormulaLimits::default(), Arc::new(RunControl::default()));
    let mut evaluator = Evaluator::new(&Formula::parse("try(for(k, 9999, 1), 0)", &limits).unwrap(), &[], &[], &limits);
    evaluator.end_with(&control);
    control.cancel();
    assert_eq!(evaluator.evaluate_once().unwrap_err().message, "for was interrupted");
}

#[test]
fn functions_may_have_loops_and_indexes() {
    let total = "total(x, n) = s = 0; for(k, n, s += x * k); s";
    assert_eq!(eval_defined("s = 0; for(k, 3, s += total(k, 2 + 2)); s", total), Int(18));
    assert_eq!(eval_defined("other((4, 5))", "other(c) = c[1]"), Int(5));
}

#[test]
fn user_defined_functions_hide_loops() {
    assert_eq!(eval_defined("x = 1; solve(x, 2, 3, x)", "solve(a, b, c, d) = a + b + c + d"), Int(7));
    let own = CustomFunction::new("solve", Arguments::Exactly(4), |values| Ok(values[0].clone())).unwrap();
    let (text, limits) = ("s = 0; for(k, 4, s += solve(k, 0, 1, k)); s", FormulaLimits::default());
    let formula = Formula::parse_calling(text, &limits, [own].into(), &Arc::default()).unwrap();
    assert_eq!(Evaluator::new(&formula, &[], &[], &limits).evaluate_once(), Ok(Int(6)));
}

#[test]
fn brackets_and_loop_names_remain_valid_in_variables() {
    assert_eq!(eval_with("a[0] + for", &[("a[0]", Int(1)), ("for", Int(2))]), Ok(Int(3)));
    assert_eq!(eval_with("for(k, `a[0]`, 1)", &[("a[0]", Int(4))]), Ok(Int(4)));
}

#[test]
fn formatting_keeps_indexes() {
    let formula = Formula::parse("for(k,3,s+=z[ min(k,1)+1 ]-1)", &FormulaLimits::default()).unwrap();
    assert_eq!(formula.layout(80), "for(k, 3, s += z[min(k, 1) + 1] - 1)");
    assert_eq!(Formula::parse("z[min(a,b)]", &FormulaLimits::default()).unwrap().layout(80), "z[min(a, b)]");
}

#[test]
fn roots_and_integrals_match_known_values() {
    for (text, wanted, tolerance) in [
        ("degrees(solve(a, 0, pi, a - 0.1 * sin(a) - radians(5)))", 5.554_589, 1e-6),
        (
            "c = (-100, 39, 59, 55, 20); solve(r, 0, 1, (v = 0.0; for(k, 5, v += c[k] / (1 + r) ^ k); v))",
            0.280_948_421_2,
            1e-10,
        ),
        ("solve(x, 9, 0, ln(x))", 1.0, 0.0),
        ("solve(x, 2, 5, x - 2) + solve(x, 2, 5, x - 5)", 7.0, 0.0),
        ("integrate(x, 0, 1, 64 * x ^ 63)", 1.0, 1e-14),
        ("integrate(x, 9, -9, exp(-x * x), 4) / sqrt(pi)", -1.0, 1e-14),
        ("integrate(x, 0, 1, integrate(y, 0, x, x * y))", 0.125, 1e-15),
    ] {
        assert!(
            matches!(eval(text), Ok(Float(found)) if (found - wanted).abs() <= tolerance),
            "{text}: {:?}",
            eval(text)
        );
    }
}

#[test]
fn bad_brackets_and_indexes_fail_the_row() {
    for text in
        ["solve(x, 1, 2, x)", "solve(x, -1, 2, ln(x))", "integrate(x, 0, inf, x)", "c = (1, 2); for(k, 3, c[k])"]
    {
        assert_eq!(code(text), ErrorCode::ArgumentOutOfRange, "{text}");
    }
}

/// Returns the root and the number of evaluations.
fn search(lo: f64, hi: f64, f: impl Fn(f64) -> f64) -> (f64, u64) {
    let mut search = RootSearch { x: lo, a: hi, fa: 0.0, b: 0.0, fb: 0.0 };
    let last = (0..SOLVE_STEPS_MAX).find(|step| !search.advance(*step, f(search.x))).expect("the search ends in time");
    (search.x, last + 1)
}

#[test]
fn root_search_locates_the_discontinuity_of_a_step_function() {
    for jump in [-1e308, -1.0, 0.0, 5e-324, 1e-200, 0.3, f64::MAX] {
        assert_eq!(search(f64::MIN, f64::MAX, |x| if x < jump { -2.0 } else { 1.0 }).0, jump);
    }
}

#[test]
fn search_of_a_smooth_function_takes_few_steps() {
    let steps: u64 = (1..=100).map(|m| search(0.0, 3.2, |a| a - 0.7 * a.sin() - 0.03 * f64::from(m)).1).sum();
    assert!(steps < 1100, "{steps}");
}
