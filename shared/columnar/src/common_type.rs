//! Finds a common Arrow type for a column whose type differs between the files of a dataset.

use super::convert::{digits_and_scale, numbered as numbered_fields};
use super::logical::unite_logical_types;
use super::schema::{conflict_field, conflict_in, default_type, is_conflict};
use arrow_schema::{DECIMAL256_MAX_PRECISION, DataType, Field, FieldRef, Fields, TimeUnit};
use quipu_spec::decimal::DIGITS_MAX;
use std::collections::HashMap;
use std::mem::discriminant;
use std::sync::Arc;

/// Builds the error message for a field whose two types have no common type.
pub(super) type Conflict<'c> = &'c dyn Fn(&DataType, &DataType) -> String;

/// Returns a field that can hold the values of both `one` and `other`. Where two types have no common type, at any
/// level of a struct or list, the field at that level is marked as a conflict. A conflict is an error only for a job
/// that reads the marked field.
pub fn common_field(one: &Field, other: &Field, conflict: Conflict<'_>) -> Field {
    if is_conflict(one) || other.data_type().is_null() {
        return one.clone().with_nullable(true);
    }
    if one.data_type().is_null() {
        return other.clone().with_name(one.name()).with_nullable(true);
    }
    let Some(ty) = common_type(one.data_type(), other.data_type(), conflict) else {
        return conflict_field(one.name(), conflict(one.data_type(), other.data_type()));
    };
    let mut field = one.clone().with_data_type(ty).with_nullable(one.is_nullable() || other.is_nullable());
    field.metadata_mut().retain(|key, value| other.metadata().get(key) == Some(&*value));
    unite_logical_types(&mut field, [one, other]);
    field
}

/// Returns whether a column of type `new` may be appended to one of type `old`: they have a common type, and formulas
/// see the same kind of value in both.
pub fn may_append(old: &DataType, new: &DataType) -> bool {
    let kind = |ty| default_type(ty).as_ref().map(discriminant);
    let [one, other] = [old, new].map(|ty| Field::new("", ty.clone(), true));
    (old.is_null() || new.is_null() || kind(old) == kind(new))
        && conflict_in(&common_field(&one, &other, &|_, _| String::new())).is_none()
}

/// If combining a column of type `one` with a column of type `other` may change values, returns a description of the
/// change, and the type name that the user can pass to `--types` to accept it.
pub fn caveat(one: &DataType, other: &DataType) -> Option<(&'static str, &'static str)> {
    const FLOAT_DIGITS: u8 = 15;
    let rounds = |exact: &DataType, float: &DataType| {
        float.is_floating() && digits_and_scale(exact).is_some_and(|(digits, _)| digits > FLOAT_DIGITS)
    };
    match (one, other) {
        (DataType::Timestamp(_, one), DataType::Timestamp(_, other)) if one != other => {
            Some(("all are taken in UTC", "timestamp"))
        }
        (DataType::Date32 | DataType::Date64, DataType::Timestamp(_, Some(_)))
        | (DataType::Timestamp(_, Some(_)), DataType::Date32 | DataType::Date64) => {
            Some(("the dates are taken as midnight in UTC", "timestamp"))
        }
        _ if rounds(one, other) || rounds(other, one) => {
            Some(("it is read as float, which rounds numbers of more than 15 digits", "float"))
        }
        _ => None,
    }
}

fn common_type(one: &DataType, other: &DataType, conflict: Conflict<'_>) -> Option<DataType> {
    use DataType as T;
    let common = |one: &FieldRef, other: &FieldRef| Arc::new(common_field(one, other, conflict));
    Some(match (one, other) {
        _ if one == other => one.clone(),
        (T::Struct(one), T::Struct(other)) => T::Struct(common_fields(one, other, conflict)),
        (T::List(one), T::List(other)) => T::List(common(one, other)),
        (T::FixedSizeList(one, len), T::FixedSizeList(other, other_len)) if len == other_len => {
            T::FixedSizeList(common(one, other), *len)
        }
        (
            T::List(one) | T::LargeList(one) | T::FixedSizeList(one, _),
            T::List(other) | T::LargeList(other) | T::FixedSizeList(other, _),
        ) => T::LargeList(common(one, other)),
        (T::Map(entry, _), T::Map(other, _)) => {
            let (T::Struct(one), T::Struct(other)) = (entry.data_type(), other.data_type()) else { return None };
            let fields = one.iter().zip(other).map(|(one, other)| common(one, other)).collect();
            let entry = Field::clone(entry).with_data_type(T::Struct(fields));
            if conflict_in(&entry).is_some() {
                return None;
            }
            T::Map(Arc::new(entry), false)
        }
        (T::Utf8 | T::LargeUtf8 | T::Utf8View, T::Utf8 | T::LargeUtf8 | T::Utf8View) => T::LargeUtf8,
        (
            T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_),
            T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_),
        ) => T::LargeBinary,
        (T::Date32 | T::Date64, T::Date32 | T::Date64) => T::Date32,
        (T::Date32 | T::Date64, time @ T::Timestamp(..)) | (time @ T::Timestamp(..), T::Date32 | T::Date64) => {
            time.clone()
        }
        (T::Timestamp(unit, zone), T::Timestamp(other_unit, other_zone)) => {
            T::Timestamp(*unit.max(other_unit), if zone == other_zone { zone.clone() } else { Some("UTC".into()) })
        }
        (T::Time32(one) | T::Time64(one), T::Time32(other) | T::Time64(other)) => match *one.max(other) {
            unit @ (TimeUnit::Second | TimeUnit::Millisecond) => T::Time32(unit),
            unit => T::Time64(unit),
        },
        (T::Duration(one), T::Duration(other)) => T::Duration(*one.max(other)),
        _ => return common_number(one, other),
    })
}

/// Returns the union of two structs' fields, matched by name. A field that only one struct has becomes nullable.
fn common_fields(one: &Fields, other: &Fields, conflict: Conflict<'_>) -> Fields {
    let mut others: HashMap<_, _> = numbered_fields(other).zip(other).collect();
    let optional = |field: &FieldRef| Field::clone(field).with_nullable(true);
    let mut fields = Vec::new();
    for (key, field) in numbered_fields(one).zip(one) {
        fields.push(others.remove(&key).map_or_else(|| optional(field), |other| common_field(field, other, conflict)));
    }
    fields.extend(numbered_fields(other).filter_map(|key| others.remove(&key)).map(optional));
    fields.into()
}

fn common_number(one: &DataType, other: &DataType) -> Option<DataType> {
    let both = [one, other];
    if !both.iter().all(|ty| ty.is_numeric()) {
        return None;
    }
    if both.iter().any(|ty| ty.is_floating()) {
        return Some(DataType::Float64);
    }
    if both.iter().all(|ty| ty.is_integer() && **ty != DataType::UInt64) {
        return Some(DataType::Int64);
    }
    if both.iter().all(|ty| ty.is_unsigned_integer()) {
        return Some(DataType::UInt64);
    }
    let [(digits, scale), (other_digits, other_scale)] = [digits_and_scale(one)?, digits_and_scale(other)?];
    let whole = (i16::from(digits) - i16::from(scale)).max(i16::from(other_digits) - i16::from(other_scale));
    let scale = scale.max(other_scale);
    let precision = |max: u8| (whole + i16::from(scale)).clamp(1, max.into()) as u8;
    // Cap the precision instead of failing, because many writers declare the maximum precision by default. A value that
    // exceeds the capped precision is refused when it is read.
    Some(if digits.max(other_digits) <= DIGITS_MAX {
        DataType::Decimal128(precision(DIGITS_MAX), scale)
    } else {
        DataType::Decimal256(precision(DECIMAL256_MAX_PRECISION), scale)
    })
}

#[cfg(test)]
mod tests {
    use super::{common_field, may_append};
    use crate::{conflict_in, converted};
    use arrow_array::{Array, new_null_array};
    use arrow_schema::{DataType, Field};

    fn field(ty: &str) -> Field {
        Field::new("x", ty.parse().unwrap(), true)
    }

    const PAIRS: [(&str, &str, &str); 17] = [
        ("Int8", "UInt32", "Int64"),
        ("UInt8", "UInt64", "UInt64"),
        ("Int8", "UInt64", "Decimal128(20, 0)"),
        ("Int64", "Float32", "Float64"),
        ("Float16", "Float32", "Float64"),
        ("Decimal128(3, 2)", "Decimal32(5, 1)", "Decimal128(6, 2)"),
        ("Decimal128(38, 2)", "Decimal128(38, 4)", "Decimal128(38, 4)"),
        ("Decimal256(50, 2)", "Int32", "Decimal256(50, 2)"),
        ("Date64", "Date32", "Date32"),
        ("Date32", "Timestamp(ms)", "Timestamp(ms)"),
        ("Timestamp(s)", r#"Timestamp(ns, "Asia/Tokyo")"#, r#"Timestamp(ns, "UTC")"#),
        ("Time32(s)", "Time64(ns)", "Time64(ns)"),
        ("Duration(s)", "Duration(ms)", "Duration(ms)"),
        ("Binary", "FixedSizeBinary(2)", "LargeBinary"),
        ("List(Null)", "List(Utf8)", "List(Utf8)"),
        ("List(Int32)", "FixedSizeList(2 x Int64)", "LargeList(Int64)"),
        (r#"Struct("a": Int32)"#, r#"Struct("a": Int64, "b": Utf8)"#, r#"Struct("a": Int64, "b": Utf8)"#),
    ];

    #[test]
    fn common_type_is_the_same_in_either_order() {
        for (one, other, expected) in PAIRS {
            for (one, other) in [(one, other), (other, one)] {
                assert_eq!(common_field(&field(one), &field(other), &|_, _| String::new()), field(expected));
            }
        }
    }

    #[test]
    fn arrays_of_two_different_types_convert_to_their_common_type() {
        for (one, other, common) in PAIRS {
            for own in [one, other] {
                let array = converted(&new_null_array(field(own).data_type(), 3), &field(common), &mut |_| Ok(()));
                assert_eq!(array.unwrap().data_type(), field(common).data_type(), "{own}");
            }
        }
    }

    #[test]
    fn type_conflict_inside_a_list_is_found() {
        let united = common_field(&field("List(Int64)"), &field("List(Utf8)"), &|one, other| format!("{one} {other}"));
        assert_eq!(conflict_in(&united), Some("Int64 Utf8"));
    }

    #[test]
    fn appending_requires_arrow_types_that_map_to_the_same_formula_type() {
        assert!(may_append(&DataType::Date64, &DataType::Date32));
        assert!(may_append(&DataType::Decimal128(3, 2), &DataType::Decimal128(9, 4)));
        assert!(!may_append(&DataType::Int64, &DataType::Float64));
        assert!(!may_append(&DataType::Int64, field("Time32(s)").data_type()));
    }
}
