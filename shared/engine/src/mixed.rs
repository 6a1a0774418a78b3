//! Builds the same column as evalexpr for a result that is an int in some rows and a float or decimal in others.

use quipu_formula::typed::{RegisterType, TypedFormula};
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;

/// Returns whether the result is an int in some rows and a decimal in others. Only the plan that computes decimals as
/// scaled ints supports this.
pub(super) fn is_int_or_decimal(typed: &TypedFormula) -> bool {
    typed.is_mixed() && typed.result_type() == RegisterType::Decimal
}

/// Writes a column that mixes ints with another numeric type. `others` holds floats or, if there is a `scale`, decimals
/// as scaled ints.
pub(super) fn write(others: &[u64], scale: Option<u8>, ints: &[u64], are_ints: &[u64], column: &mut Column) {
    let other = |bits: u64| match scale {
        Some(scale) => Scalar::Decimal(Decimal::new(bits.cast_signed().into(), scale).expect("64 bits fit")),
        None => Scalar::Float(f64::from_bits(bits)),
    };
    let mut values = if let Column::Mixed(values) = column { std::mem::take(values) } else { Vec::new() };
    values.resize(others.len(), Scalar::Empty);
    for (((slot, bits), int), is_int) in values.iter_mut().zip(others).zip(ints).zip(are_ints) {
        // Select without a branch, because the processor cannot predict which rows are ints.
        let bits = std::hint::select_unpredictable(*is_int == 0, *bits, *int);
        let value = if *is_int == 0 { other(bits) } else { Scalar::Int(bits.cast_signed()) };
        if matches!(slot, Scalar::Int(_) | Scalar::Float(_) | Scalar::Decimal(_)) {
            // The old value is a number and owns no heap memory, so forget it. That avoids the function call that
            // dropping a `Scalar` costs.
            std::mem::forget(std::mem::replace(slot, value));
        } else {
            *slot = value;
        }
    }
    *column = Column::Mixed(values);
}

/// Converts a mixed column to a single type if all its valid rows have that type.
pub(super) fn narrow(values: &mut Values) {
    let Column::Mixed(all) = &values.column else { return };
    let valid = || all.iter().zip(&values.states).filter(|(_, state)| **state == RowState::Valid);
    if valid().all(|(value, _)| matches!(value, Scalar::Float(_))) {
        values.column =
            Column::Float(all.iter().map(|value| if let Scalar::Float(x) = value { *x } else { 0.0 }).collect());
    } else if valid().all(|(value, _)| matches!(value, Scalar::Int(_))) {
        values.column = Column::Int(all.iter().map(|value| if let Scalar::Int(x) = value { *x } else { 0 }).collect());
    } else if valid().all(|(value, _)| matches!(value, Scalar::Decimal(_))) {
        let decimal = |value: &Scalar| if let Scalar::Decimal(x) = value { *x } else { Decimal::ZERO };
        values.column = Column::Decimal(all.iter().map(decimal).collect());
    }
}
