//! Compares the bytes of our encoders with those of the `parquet` crate.

use super::*;
use crate::render::ParquetJoiner;
use crate::render::parquet::group_rows;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    TimestampSecondType,
};
use arrow_array::{
    Array, ArrayRef, Decimal128Array, Float64Array, Int64Array, LargeStringArray, StringArray, StringViewArray,
    StructArray,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use std::sync::Arc;

prop_compose! {
    /// Generates arrays whose lengths and distinct values are near the limits of runs, pages and dictionaries.
    fn ints()(
        rows in prop_oneof![1..40_i64, select(&[504, 1024, 4095, 4096, 4097, 8192, 15_904, 20_000, 20_001][..])],
        distinct in select(&[1, 2, 3, 257, 4095, 4096, 4097, 8191, 8192, 16_383, 16_384, i64::MAX][..]),
        run in select(&[1, 1, 1, 1, 7, 8, 11, 600][..]),
        step in select(&[1, 1, 1, -7919][..]),
        null_percent in proptest::option::of(select(&[0, 2, 50, 97, 100][..])),
    ) -> Int64Array {
        let rows = 0..rows + SLICED_ROWS as i64;
        let values = rows.clone().map(|row| (row / run % distinct - 2) * step);
        let is_valid = |percent| rows.map(|row| row * row % 1009 % 100 >= percent).collect();
        Int64Array::new(values.collect(), null_percent.map(is_valid))
    }
}

/// The first rows of each generated array are sliced off, so that its bitmap begins within a byte.
const SLICED_ROWS: usize = 3;
const NUMBER_TYPES: usize = 13;

fn numbers(ints: &Int64Array, ty: usize) -> ArrayRef {
    let decimals = |precision, shift| {
        let units = ints.unary::<_, Decimal128Type>(|int| i128::from(int) << shift);
        Arc::new(units.with_precision_and_scale(precision, 2).unwrap())
    };
    match ty {
        0 => Arc::new(ints.unary::<_, Int64Type>(|int| int << 30)),
        1 => Arc::new(ints.unary::<_, Int32Type>(|int| int as i32)),
        2 => Arc::new(ints.unary::<_, Date32Type>(|int| int as i32)),
        3 => Arc::new(ints.reinterpret_cast::<TimestampSecondType>()),
        4 => Arc::new(ints.unary::<_, Float64Type>(|int| if int % 999 == -2 { f64::NAN } else { int as f64 / 7.0 })),
        5 => decimals(9, 0),
        6 => decimals(18, 20),
        7 => decimals(38, 0),
        // These lie on both sides of the 64-bit range.
        8 => decimals(38, 55),
        9 => decimals(38, 90),
        10 => Arc::new(ints.unary::<_, Int8Type>(|int| int as i8)),
        11 => Arc::new(ints.unary::<_, Int16Type>(|int| int as i16)),
        _ => Arc::new(ints.unary::<_, Float32Type>(|int| if int % 999 == -2 { f32::NAN } else { int as f32 / 7.0 })),
    }
}

fn texts(texts: impl Iterator<Item = Option<String>>, layout: usize) -> ArrayRef {
    match layout {
        0 => Arc::new(StringArray::from_iter(texts)),
        1 => Arc::new(LargeStringArray::from_iter(texts)),
        _ => Arc::new(StringViewArray::from_iter(texts)),
    }
}

fn batch(array: ArrayRef, is_nullable: bool) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable([("x", array, is_nullable)]).unwrap()
}

fn assert_same_bytes(batches: &[RecordBatch]) {
    let mut own = RowGroupWriter::new(&batches[0].schema(), Codec::Snappy).unwrap();
    assert!(own.columns.iter().any(|column| matches!(column, FieldWriter::Flat(_))));
    let mut reference = writer(&batches[0].schema(), properties(Codec::Snappy)).unwrap();
    for batch in batches {
        own.write(batch).unwrap();
        reference.write(&in_parquet_units(batch).unwrap()).unwrap();
    }
    assert!(own.finish().unwrap().0 == reference.into_inner().unwrap());
}

fn assert_same_column(arrays: &[Int64Array], is_nullable: bool, convert: impl Fn(&Int64Array) -> ArrayRef) {
    let converted = arrays.iter().map(|ints| {
        let nulls = ints.nulls().filter(|nulls| is_nullable || nulls.null_count() == 0).cloned();
        convert(&Int64Array::new(ints.values().clone(), nulls)).slice(SLICED_ROWS, ints.len() - SLICED_ROWS)
    });
    assert_same_bytes(&Vec::from_iter(converted.map(|array| batch(array, is_nullable))));
}

proptest! {
    #[test]
    fn numbers_have_the_bytes_of_the_parquet_crate(
        arrays in vec(ints(), 1..6), ty in 0..NUMBER_TYPES, is_nullable in prop::bool::weighted(0.8),
    ) {
        assert_same_column(&arrays, is_nullable, |ints| numbers(ints, ty));
    }

    #[test]
    fn strings_have_the_bytes_of_the_parquet_crate(
        arrays in vec(ints(), 1..5),
        layout in 0..3_usize,
        is_nullable in prop::bool::weighted(0.8),
        common in select(&[0, 0, 9, 21, 130][..]),
        longest in select(&[0, 0, 70_000, 1_100_000][..]),
    ) {
        // Only the last rows may be very long, because a constant column of them would take gigabytes.
        let text = |(rows_left, int): (usize, Option<i64>)| {
            Some(format!("{}{}", "x".repeat(if rows_left == 5 { longest } else { common }), int?))
        };
        assert_same_column(&arrays, is_nullable, |ints| texts((0..ints.len()).rev().zip(ints).map(text), layout));
    }

    #[test]
    fn bounds_of_strings_match_the_parquet_crate(
        common in select(&["a", "\0", "é", "\x7f", "\u{d7ff}", "\u{10ffff}"][..]),
        bytes in select(&[0_usize, 10, 22, 62][..]),
        ends in vec(proptest::option::of("[\0ab\x7fé\u{7ff}\u{d7ff}\u{10ffff}]{0,4}"), 1..9),
        layout in 0..3_usize,
    ) {
        let whole = ends.into_iter().map(|end| Some(common.repeat(bytes / common.len()) + &end?));
        assert_same_bytes(&[batch(texts(whole, layout), true)]);
    }

    #[test]
    fn bounds_of_floats_match_the_parquet_crate(
        arrays in vec(vec(proptest::option::of(select(&[0.0, -0.0, f64::NAN, -f64::NAN, f64::INFINITY, -1.5][..])), 1..4), 1..3),
    ) {
        let arrays = Vec::from_iter(arrays.into_iter().map(Float64Array::from));
        assert_same_bytes(&Vec::from_iter(arrays.iter().map(|all| batch(Arc::new(all.clone()), true))));
        let narrowed = |all: &Float64Array| Arc::new(all.unary::<_, Float32Type>(|float| float as f32));
        assert_same_bytes(&Vec::from_iter(arrays.iter().map(|all| batch(narrowed(all), true))));
    }
}

#[test]
fn columns_keep_their_position_among_those_of_the_parquet_crate() {
    let decimals = |precision| -> ArrayRef {
        Arc::new(Decimal128Array::from(vec![5, -7, 5]).with_precision_and_scale(precision, 2).unwrap())
    };
    let nested = StructArray::try_from(vec![("a", decimals(38)), ("b", decimals(38))]).unwrap();
    let columns = [
        ("nested", Arc::new(nested) as ArrayRef, true),
        ("wide", decimals(38), true),
        ("narrow", decimals(20), true),
        ("required", decimals(38), false),
    ];
    assert_same_bytes(&[RecordBatch::try_from_iter_with_nullable(columns).unwrap()]);
}

#[test]
fn another_type_or_a_null_in_a_required_column_is_an_error() {
    let schema = batch(Arc::new(Int64Array::from(vec![1])), false).schema();
    for wrong in [Arc::new(Float64Array::from(vec![1.0])) as ArrayRef, Arc::new(Int64Array::new_null(1))] {
        assert!(RowGroupWriter::new(&schema, Codec::Snappy).unwrap().write(&batch(wrong, true)).is_err());
    }
}

#[test]
fn whole_files_have_the_row_groups_of_the_parquet_crate() {
    let rows = group_rows(1) as i64;
    for (lengths, codec) in
        [([0, 0], Codec::Snappy), ([rows, 0], Codec::Snappy), ([9, 2 * rows], Codec::Snappy), ([9, 9], Codec::Zstd)]
    {
        let batches = lengths.map(|len| batch(Arc::new(Int64Array::from_iter_values(0..len)), true));
        let properties = properties(codec).into_builder().set_max_row_group_row_count(Some(rows as usize)).build();
        let schema = batches[0].schema();
        let mut reference = writer(&schema, properties).unwrap();
        batches.iter().for_each(|batch| reference.write(batch).unwrap());
        let expected = ParquetJoiner::join(&reference.into_inner().unwrap().into(), &[], codec).unwrap();
        assert!(ParquetJoiner::file_of(&batches, schema.metadata(), codec).unwrap() == expected, "{lengths:?}");
    }
}
