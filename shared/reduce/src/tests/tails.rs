//! Tests of `shortfall`, `interval`, `skewness` and `kurtosis`.

use super::{TestBlock, floats, reduced, result, set, with_blocks};
use crate::{ReducerSet, parse_aggregates, parse_reductions, reduction_name};
use quipu_spec::BLOCK_ROWS;
use serde_json::{Value, json};

const MANY: u64 = 70_000;

/// Reduces `values` in shards of `shard_blocks` blocks, with all the passes that this takes.
fn in_passes(reductions: &str, values: &[f64], shard_blocks: usize) -> Value {
    let numbered = (0..).zip(values.chunks(BLOCK_ROWS as usize));
    let blocks: Vec<TestBlock> = numbered.map(|(number, chunk)| TestBlock { number, ..floats(chunk) }).collect();
    let mut start = set(reductions);
    loop {
        let mut all = start.clone();
        for shard in blocks.chunks(shard_blocks).rev() {
            all.merge(ReducerSet::from_bytes(&with_blocks(start.clone(), shard).to_bytes()).unwrap()).unwrap();
        }
        match all.next_pass().unwrap() {
            (next, true) => start = next,
            _ => return result(all),
        }
    }
}

/// Returns samples that are flat, skewed, narrow, discrete, and a few ulp wide.
fn samples() -> [Vec<f64>; 5] {
    let shapes: [fn(f64) -> f64; 5] = [
        |u| u - 0.02,
        |u| (u / (1.0 - u)).sqrt(),
        |u| 1e5 + 1e-3 * (u / (1.0 - u)).ln(),
        |u| (-u.ln()).floor(),
        |u| 1.0 + u * 1e-14,
    ];
    let next = |word: &u64| Some(word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let uniform = || std::iter::successors(Some(u64::MAX / 3), next).map(|word| word as f64 / u64::MAX as f64);
    shapes.map(|shape| uniform().take(MANY as usize).map(shape).collect())
}

#[test]
fn tail_reductions_of_many_values_match_sorting() {
    for mut values in samples() {
        let found = in_passes("shortfall(0.9),interval(0.95)", &values, 7);
        values.sort_by(f64::total_cmp);
        let tail = &values[63_000..];
        assert_eq!(found["shortfall(0.9)"], in_passes("shortfall(0)", tail, 1)["shortfall(0)"]);
        let pairs = values.iter().zip(&values[66_500..]);
        let (low, high) = pairs.min_by(|a, b| (a.1 - a.0).total_cmp(&(b.1 - b.0))).unwrap();
        assert_eq!(found["interval(0.95)"], json!({ "low": low, "high": high }));
    }
}

#[test]
fn interval_among_equal_candidates_is_independent_of_sharding() {
    let values: Vec<f64> = (0..MANY).map(|row| row as f64).collect();
    let [found, other] = [3, 100].map(|blocks| in_passes("interval(0.5)", &values, blocks)["interval(0.5)"].take());
    assert_eq!(found, other);
    let width = found["high"].as_f64().unwrap() - found["low"].as_f64().unwrap();
    assert!((35_000.0..35_010.0).contains(&width), "{width}");
}

#[test]
fn shortfall_counts_its_least_value_in_part() {
    let found = result(reduced("shortfall(0),shortfall(0.375),shortfall(0.9)", &[floats(&[8.0, 1.0, 4.0, 2.0])]));
    assert_eq!(found, json!({ "shortfall(0)": 3.75, "shortfall(0.375)": 5.2, "shortfall(0.9)": 8.0 }));
}

#[test]
fn skewness_and_kurtosis_ignore_offset_and_scale() {
    for (offset, scale) in [(0.0, 1.0), (-4.0, 1.0), (1e15, 1.0), (0.0, 2_f64.powi(1000)), (0.0, 5e-324)] {
        let values = [3.0, 4.0, 5.0, 2.0, 3.0, 4.0, 5.0, 6.0, 4.0, 7.0].map(|x| offset + scale * x);
        let found = result(reduced("skewness,kurtosis", &[floats(&values)]));
        // The values of scipy.stats with `bias=False`.
        assert!((found["skewness"].as_f64().unwrap() - 0.359_543_071_406_797).abs() < 1e-14, "{found}");
        assert!((found["kurtosis"].as_f64().unwrap() + 0.151_799_637_208_416).abs() < 1e-14, "{found}");
    }
}

#[test]
fn undefined_shapes_and_tails_are_null_or_nan() {
    for (values, expected) in [
        (&[][..], json!([null, null, null, null])),
        (&[2.0; 5], json!([null, null, 2.0, 2.0])),
        (&[1.0, 2.0, 3.0, f64::INFINITY], json!(["NaN", "NaN", "inf", "NaN"])),
        (&[f64::NAN, 2.0, 3.0, 4.0], json!(["NaN", "NaN", "NaN", "NaN"])),
    ] {
        let found = in_passes("skewness,kurtosis,shortfall(0.5),interval(0.5,low)", values, 1);
        assert_eq!(Value::from_iter(found.as_object().unwrap().values().cloned()), expected);
    }
}

#[test]
fn names_of_tail_reductions_round_trip() {
    let all = "shortfall(0.99),interval(0.95),interval(0.95,low),interval(0.95,high)";
    assert_eq!(Vec::from_iter(parse_reductions(all).unwrap().iter().map(reduction_name)).join(","), all);
}

#[test]
fn bad_arguments_of_tail_reductions_are_refused() {
    for text in ["shortfall", "shortfall(x)", "shortfall(x,1)", "interval(x,95)", "interval(x,0.9,mid)"] {
        assert!(parse_aggregates(text).is_err(), "{text}");
    }
}
