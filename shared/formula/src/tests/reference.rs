//! Comparison with evalexpr itself.

use super::eval_with;
use crate::FormulaError;
use crate::evaluate::into_scalar;
use crate::value::Value;
use evalexpr::{ContextWithMutableVariables, EvalexprResult, HashMapContext};
use quipu_spec::job::Scalar;

/// Converts a scalar to evalexpr's value type.
fn to_evalexpr(scalar: &Scalar) -> evalexpr::Value {
    match scalar {
        Scalar::Int(int) => evalexpr::Value::Int(*int),
        Scalar::Float(float) => evalexpr::Value::Float(*float),
        Scalar::Boolean(boolean) => evalexpr::Value::Boolean(*boolean),
        Scalar::String(string) => evalexpr::Value::String(string.clone()),
        Scalar::Tuple(elements) => evalexpr::Value::Tuple(elements.iter().map(to_evalexpr).collect()),
        Scalar::Empty => evalexpr::Value::Empty,
        Scalar::Date(_) | Scalar::Timestamp(_) | Scalar::Decimal(_) => panic!("evalexpr has no such values"),
    }
}

/// Evaluates a formula with evalexpr's own context and functions.
pub(super) fn eval_with_evalexpr(text: &str, bindings: &[(&str, Scalar)]) -> EvalexprResult<Scalar> {
    let mut context = HashMapContext::new();
    for (name, value) in bindings {
        context.set_value((*name).to_string(), to_evalexpr(value)).expect("a new variable accepts any value");
    }
    evalexpr::eval_with_context_mut(text, &mut context).map(|value| into_scalar(Value::from(&value)))
}

/// Returns the distance between two floats in ULPs. All NaNs are equal, and zeros of opposite sign are 1 apart.
pub(super) fn ulps(a: f64, b: f64) -> u64 {
    if a.is_nan() && b.is_nan() {
        return 0;
    }
    if a.is_nan() || b.is_nan() {
        return u64::MAX;
    }
    let ordered = |x: f64| {
        let bits = x.to_bits() as i64;
        i128::from(if bits < 0 { i64::MIN - bits } else { bits })
    };
    let zeros_differ = u64::from(a.to_bits() != b.to_bits());
    u64::try_from((ordered(a) - ordered(b)).unsigned_abs()).unwrap_or(u64::MAX).max(zeros_differ)
}

/// Returns whether two values have the same type and value. Floats may differ by `ulps_max`.
pub(super) fn same(ours: &Scalar, theirs: &Scalar, ulps_max: u64) -> bool {
    match (ours, theirs) {
        (Scalar::Float(a), Scalar::Float(b)) => ulps(*a, *b) <= ulps_max,
        (Scalar::Tuple(a), Scalar::Tuple(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b, ulps_max))
        }
        (a, b) => a == b,
    }
}

/// Whether a formula has parts that we evaluate only in some rows, and evalexpr in all.
pub(super) fn has_branches(text: &str) -> bool {
    ["if", "&&", "||"].iter().any(|sign| text.contains(sign))
}

/// Asserts that we and evalexpr give the same value and type, or both fail. We may succeed where a branch skips the
/// failure.
pub(super) fn assert_same(text: &str, bindings: &[(&str, Scalar)], ulps_max: u64) -> Result<Scalar, FormulaError> {
    let ours = eval_with(text, bindings);
    // Text that evalexpr rejects may be valid here as another spelling.
    let standard =
        crate::Formula::parse(text, &crate::FormulaLimits::default()).ok().and_then(|own| own.standard_text());
    let theirs = eval_with_evalexpr(text, bindings)
        .or_else(|error| standard.map_or(Err(error), |text| eval_with_evalexpr(&text, bindings)));
    match (&ours, &theirs) {
        (Ok(a), Ok(b)) => assert!(same(a, b, ulps_max), "{text}: {a:?} here, {b:?} in evalexpr"),
        (Err(_), Err(_)) => {}
        (Ok(_), Err(_)) if has_branches(text) => {}
        _ => panic!("{text}: {ours:?} here, {theirs:?} in evalexpr"),
    }
    ours
}
