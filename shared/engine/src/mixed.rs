//! Builds the same column as evalexpr for a result that is an int in some rows and a float or decimal in others.

use crate::results::words;
use multiversion::multiversion;
use quipu_ir::{RegisterType, TypedFormula};
use quipu_kernel::columns::offsets_of;
use quipu_spec::block::{Column, Decimals, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;
use std::hint::select_unpredictable;

/// Returns whether the result is an int in some rows and a decimal in others. Only the plan that computes decimals as
/// scaled ints supports this.
pub(super) fn is_int_or_decimal(typed: &TypedFormula) -> bool {
    typed.is_mixed() && typed.result_type() == RegisterType::Decimal
}

/// Writes a column that mixes ints with another numeric type. `others` holds floats or, if there is a `scale`, decimals
/// as scaled ints.
pub(super) fn write(others: &[u64], scale: Option<u8>, ints: &[u64], are_ints: &[u64], column: &mut Column) {
    let mut values = if let Column::Mixed(values) = column { std::mem::take(values) } else { Vec::new() };
    if values.iter().any(|value| matches!(value, Scalar::String(_) | Scalar::Tuple(_))) {
        values.clear();
    }
    values.resize(others.len(), Scalar::Empty);
    // Write one type at a time, because the processor cannot predict which rows are ints.
    let rows = values.iter_mut().zip(others);
    match scale {
        Some(scale) => rows.for_each(|(slot, bits)| {
            overwrite(slot, Scalar::Decimal(Decimal::from_i64_units(bits.cast_signed(), scale)));
        }),
        None => rows.for_each(|(slot, bits)| overwrite(slot, Scalar::Float(f64::from_bits(*bits)))),
    }
    let mut int_rows = Vec::new();
    offsets_of(&Vec::from_iter(are_ints.iter().take(others.len()).map(|is_int| *is_int != 0)), &mut int_rows);
    for row in int_rows {
        overwrite(&mut values[row as usize], Scalar::Int(ints[row as usize].cast_signed()));
    }
    *column = Column::Mixed(values);
}

/// Like [`write`], but converts the ints to the type of `others`. Returns false unless all ints are zero and some valid
/// row is not an int, because the conversion could otherwise change the value or type of the column's sum.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn write_for_sum(
    [others, ints, are_ints]: [&[u64]; 3],
    scale: Option<u8>,
    is_valid: &dyn Fn(usize) -> bool,
    column: &mut Column,
) -> bool {
    let int_bits = ints.iter().zip(are_ints).fold(0, |all, (int, is_int)| all | int & is_int.wrapping_neg());
    if int_bits != 0 || !are_ints.iter().enumerate().any(|(row, is_int)| *is_int == 0 && is_valid(row)) {
        return false;
    }
    let out = words(column, RegisterType::Float, scale, others.len());
    for ((out, other), is_int) in out.iter_mut().zip(others).zip(are_ints) {
        *out = other & is_int.wrapping_sub(1);
    }
    true
}

/// Like [`write`], but converts the ints to floats, or to decimals without places.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn write_converted([others, ints, are_ints]: [&[u64]; 3], scale: Option<u8>, column: &mut Column) {
    let rows = others.iter().zip(ints).zip(are_ints).map(|((other, int), is_int)| (*other, *int, *is_int != 0));
    let Some(scale) = scale else {
        for (out, (other, int, is_int)) in words(column, RegisterType::Float, None, others.len()).iter_mut().zip(rows) {
            *out = select_unpredictable(is_int, (int.cast_signed() as f64).to_bits(), other);
        }
        return;
    };
    if !rows.clone().any(|(.., is_int)| is_int) {
        return words(column, RegisterType::Float, Some(scale), others.len()).copy_from_slice(others);
    }
    let decimal = |(other, int, is_int): (u64, u64, bool)| {
        let units = select_unpredictable(is_int, int, other).cast_signed();
        Decimal::from_i64_units(units, select_unpredictable(is_int, 0, scale))
    };
    *column = Column::Decimal(Decimals::Any(rows.map(decimal).collect()));
}

/// Overwrites `slot` without dropping its old value, which saves a function call. That value must own no heap memory.
#[inline(always)]
fn overwrite(slot: &mut Scalar, value: Scalar) {
    std::mem::forget(std::mem::replace(slot, value));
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
