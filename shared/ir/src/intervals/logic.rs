//! Comparisons, logical operations and string functions over intervals.

use super::Interval;
use crate::{BinaryOperation, Comparison, TextKernel, TextTest};
use quipu_kernel::compare::order;
use quipu_kernel::decimal::order_float;
use quipu_kernel::text::{left, like_prefix};
use quipu_spec::job::Scalar;
use std::cmp::Ordering;

pub(super) fn always(holds: bool) -> [Scalar; 2] {
    [Scalar::Boolean(holds), Scalar::Boolean(holds)]
}

pub(super) fn truth(interval: &Interval) -> Option<bool> {
    match interval {
        Some([Scalar::Boolean(least), Scalar::Boolean(greatest)]) if least == greatest => Some(*least),
        _ => None,
    }
}

/// Returns the value of a comparison or a logical operation, if it is the same in all rows.
pub(super) fn logical(operation: BinaryOperation, a: &Interval, b: &Interval) -> Option<bool> {
    use BinaryOperation as B;
    match operation {
        B::And | B::Or => {
            let (deciding, both) = (Some(operation == B::Or), [truth(a), truth(b)]);
            if both.contains(&deciding) { deciding } else { both[0].and(both[1]) }
        }
        B::EqualBoolean => compared(Comparison::Equal, a, b),
        B::NotEqualBoolean => compared(Comparison::NotEqual, a, b),
        B::CompareInt(comparison) | B::CompareDecimal(comparison) => compared(comparison, a, b),
        // Statistics ignore NaN, so the result is valid only if a comparison with NaN gives the same result.
        B::CompareFloat(comparison) | B::CompareMixed(comparison) | B::CompareDecimalFloat(comparison) => {
            compared(comparison, a, b).filter(|holds| *holds == comparison.holds(None))
        }
        _ => None,
    }
}

fn compared(comparison: Comparison, a: &Interval, b: &Interval) -> Option<bool> {
    let exact_order = |a: &Scalar, b: &Scalar| match (a, b) {
        (Scalar::Decimal(a), Scalar::Float(b)) => order_float(*a, *b),
        _ => order(a, b),
    };
    let (a, b) = a.as_ref().zip(b.as_ref())?;
    uniform(comparison, exact_order(&a[0], &b[1])?, exact_order(&a[1], &b[0])?)
}

/// Returns the result of `comparison`, if it is the same for every `Ordering` from `least` to `greatest`.
fn uniform(comparison: Comparison, least: Ordering, greatest: Ordering) -> Option<bool> {
    let middle = if least == greatest { least } else { Ordering::Equal };
    let results = [least, middle, greatest].map(|order| comparison.holds(Some(order)));
    (results == [results[0]; 3]).then_some(results[0])
}

/// Returns the result of a test, if it is the same for all strings from `least` to `greatest`.
pub(super) fn text_test(test: &TextTest, least: &str, greatest: &str) -> Option<bool> {
    let is_outside = |text: &String| !(least..=greatest).contains(&text.as_str());
    match test {
        _ if least > greatest => None,
        _ if least == greatest => Some(test.holds(least)),
        TextTest::Compare(comparison, text) => uniform(*comparison, least.cmp(text), greatest.cmp(text)),
        TextTest::StartsWith(prefix) => (is_outside(prefix) && !test.holds(least)).then_some(false),
        TextTest::IsOneOf(texts) => texts.iter().all(is_outside).then_some(false),
        TextTest::EndsWith(_) => None,
    }
}

/// Returns the interval of a string function with two arguments.
pub(super) fn text_call(kernel: TextKernel, a: &Interval, b: &Interval) -> Interval {
    let (Some([Scalar::String(least), Scalar::String(greatest)]), Some([second, same])) = (a, b) else { return None };
    let starts_with = |prefix| text_test(&TextTest::StartsWith(prefix), least, greatest);
    match (kernel, second) {
        (TextKernel::Compare(comparison), _) => compared(comparison, a, b).map(always),
        _ if second != same => None,
        (TextKernel::StartsWith, Scalar::String(prefix)) => starts_with(prefix.clone()).map(always),
        (TextKernel::Like, Scalar::String(pattern)) => (!starts_with(like_prefix(pattern))?).then(|| always(false)),
        (TextKernel::Left, Scalar::Int(count)) => {
            let count = usize::try_from(*count).ok()?;
            Some([least, greatest].map(|end| Scalar::String(left(end, count).into())))
        }
        _ => None,
    }
}
