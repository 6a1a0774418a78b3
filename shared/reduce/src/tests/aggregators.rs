//! Tests that results are bit-identical for any sharding and order of merging, and match naive implementations.

use super::{NUMERIC, TestBlock, any_blocks, any_number, booleans, floats, reduced, result, set};
use crate::ReducerSet;
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use quipu_spec::job::Scalar;
use serde_json::json;

fn as_float(value: &Scalar) -> f64 {
    match value {
        Scalar::Int(x) => *x as f64,
        Scalar::Float(x) => *x,
        other => panic!("{other:?} is not a number"),
    }
}

/// Splits blocks into shards at `cuts`, and merges them in the given `order`. With `travel`, each is serialized first.
fn merged(reductions: &str, blocks: &[TestBlock], cuts: &[bool], order: &[u64], travel: bool) -> ReducerSet {
    let mut shards: Vec<ReducerSet> = vec![set(reductions)];
    for (i, block) in blocks.iter().enumerate() {
        if cuts[i % cuts.len()] {
            shards.push(set(reductions));
        }
        super::push(shards.last_mut().unwrap(), block).unwrap();
    }
    if travel {
        shards = shards.iter().map(|shard| ReducerSet::from_bytes(&shard.to_bytes()).unwrap()).collect();
    }
    let mut turn = 0;
    while shards.len() > 1 {
        let pick = |k: usize, n: usize| (order[k % order.len()] % n as u64) as usize;
        let one = shards.swap_remove(pick(turn, shards.len()));
        let other = pick(turn + 1, shards.len());
        shards[other].merge(one).unwrap();
        turn += 2;
    }
    shards.remove(0)
}

proptest! {
    #[test]
    fn results_are_bit_identical_for_any_sharding(
        blocks in any_blocks(),
        cuts in proptest::collection::vec(any::<bool>(), 1..12),
        order in proptest::collection::vec(any::<u64>(), 1..24),
        travel in any::<bool>(),
    ) {
        let reductions = format!("{NUMERIC},skewness,kurtosis,shortfall(0.7),interval(0.6)");
        let whole = reduced(&reductions, &blocks);
        let split = merged(&reductions, &blocks, &cuts, &order, travel);
        prop_assert_eq!(whole.to_bytes(), split.to_bytes());
        prop_assert_eq!(format!("{:?}", whole.finish(7, 1)), format!("{:?}", split.finish(7, 1)));
    }

    #[test]
    fn partials_are_bit_identical_for_any_order_of_blocks(
        blocks in any_blocks(),
        order in proptest::collection::vec(any::<u64>(), 12),
    ) {
        let mut shuffled: Vec<_> = blocks.iter().cloned().zip(order).collect();
        shuffled.sort_by_key(|(_, key)| *key);
        let shuffled: Vec<TestBlock> = shuffled.into_iter().map(|(block, _)| block).collect();
        prop_assert_eq!(reduced(NUMERIC, &blocks).to_bytes(), reduced(NUMERIC, &shuffled).to_bytes());
    }

    #[test]
    fn block_without_values_changes_no_result(blocks in any_blocks()) {
        let some: Vec<TestBlock> = blocks.iter().filter(|block| block.rows().next().is_some()).cloned().collect();
        let (all, some) = (reduced(NUMERIC, &blocks), reduced(NUMERIC, &some));
        prop_assert_eq!(format!("{:?}", all.finish(0, 0)), format!("{:?}", some.finish(0, 0)));
    }

    #[test]
    fn min_and_max_match_a_brute_force_search(blocks in any_blocks()) {
        let rows: Vec<(u64, &Scalar)> = blocks.iter().flat_map(TestBlock::rows).collect();
        let found = result(reduced("count,min,max,argmin,argmax", &blocks));
        prop_assert_eq!(&found["count"], &json!(rows.len()));
        // Use a brute-force total order, which compares floats and ints exactly.
        let nan = rows.iter().find(|(_, value)| as_float(value).is_nan());
        for (name, sign) in [("argmin", 1), ("argmax", -1)] {
            let best = nan.or_else(|| rows.iter().min_by(|a, b| order(a.1, b.1, sign).then(a.0.cmp(&b.0))));
            match best {
                None => prop_assert_eq!(&found[name], &json!(null)),
                Some((row, value)) => {
                    prop_assert_eq!(&found[name]["row"], &json!(row));
                    prop_assert_eq!(&found[name]["value"], &json_of(value));
                    let text = if row % 2 == 1 { json!(null) } else { json!("text") };
                    prop_assert_eq!(&found[name]["inputs"], &json!({ "n": row, "s": text }));
                    prop_assert_eq!(&found[&name[3..]], &found[name]["value"]);
                }
            }
        }
    }

    #[test]
    fn variance_is_close_to_that_of_the_two_pass_algorithm(
        values in proptest::collection::vec(-1e3..1e3_f64, 2..300),
        offset in -1e6..1e6_f64,
    ) {
        let values: Vec<f64> = values.into_iter().map(|x| x + offset).collect();
        let blocks: Vec<TestBlock> = (0..).zip(values.chunks(20)).map(|(number, chunk)| TestBlock { number, ..floats(chunk) }).collect();
        let n = values.len() as f64;
        let mean = values.iter().sum::<f64>() / n;
        let expected = values.iter().map(|x| (x - mean) * (x - mean)).sum::<f64>() / (n - 1.0);
        let found = result(reduced("variance,stddev", &blocks));
        let variance = found["variance"].as_f64().unwrap();
        prop_assert!((variance - expected).abs() <= 1e-9 * expected + 1e-12, "{variance} is not near {expected}");
        prop_assert_eq!(found["stddev"].as_f64(), Some(variance.sqrt()));
    }

    #[test]
    fn histogram_bins_count_the_values_between_their_edges(
        values in proptest::collection::vec(any_number(), 0..60),
        near in proptest::collection::vec((0..=30_usize, -2..=2_i32), 0..30),
    ) {
        let reductions = "histogram(-0.3,29.1,30)";
        let edges = result(set(reductions))["histogram"]["edges"].clone();
        let edges: Vec<f64> = edges.as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect();
        prop_assert_eq!((edges.len(), edges[0], edges[30]), (31, -0.3, 29.1));
        let mut values: Vec<f64> = values.iter().map(as_float).collect();
        values.extend(near.iter().map(|(edge, ulps)| match ulps {
            0 => edges[*edge],
            up if *up > 0 => (0..*up).fold(edges[*edge], |x, _| x.next_up()),
            down => (0..-down).fold(edges[*edge], |x, _| x.next_down()),
        }));
        values.extend([f64::NAN, f64::INFINITY, f64::NEG_INFINITY]);
        let found = result(reduced(reductions, &[floats(&values)]))["histogram"].clone();
        let count = |test: &dyn Fn(f64) -> bool| json!(values.iter().filter(|x| test(**x)).count());
        for bin in 0..30 {
            let inside = |x: f64| x >= edges[bin] && (x < edges[bin + 1] || (bin == 29 && x == edges[30]));
            prop_assert_eq!(&found["counts"][bin], &count(&inside), "bin {}", bin);
        }
        prop_assert_eq!(&found["under"], &count(&|x| x < -0.3));
        prop_assert_eq!(&found["over"], &count(&|x| x > 29.1));
        prop_assert_eq!(&found["nan"], &json!(1));
    }

    #[test]
    fn quantile_of_few_values_is_exact(
        values in proptest::collection::vec(any_number(), 1..200),
        percent in 0..=100_u32,
    ) {
        let mut values: Vec<f64> = values.iter().map(as_float).collect();
        let name = format!("quantile({},lower)", f64::from(percent) / 100.0);
        let found = result(reduced(&name, &[floats(&values)]))[&name].as_f64().unwrap();
        values.sort_by(f64::total_cmp);
        let rank = f64::from(percent) / 100.0 * (values.len() - 1) as f64;
        let exact = values[rank as usize];
        prop_assert_eq!(found, exact);
    }
}

/// Compares two numbers exactly: by sign, and then by magnitude as (exponent, mantissa).
fn order(a: &Scalar, b: &Scalar, sign: i32) -> std::cmp::Ordering {
    let key = |value: &Scalar| -> (i32, i32, u128) {
        let (negative, magnitude) = match value {
            Scalar::Int(x) => (*x < 0, (i128::from(*x).unsigned_abs(), 0)),
            Scalar::Float(x) if x.is_infinite() => (*x < 0.0, (1, 2000)),
            Scalar::Float(x) => {
                let bits = x.abs().to_bits();
                let exponent = (bits >> 52) as i32;
                let mantissa = u128::from(bits & ((1 << 52) - 1)) | if exponent > 0 { 1 << 52 } else { 0 };
                (x.is_sign_negative(), (mantissa, exponent.max(1) - 1075))
            }
            other => panic!("{other:?} is not a number"),
        };
        let (mantissa, exponent) = magnitude;
        let shift = mantissa.leading_zeros();
        let (mantissa, exponent) =
            if mantissa == 0 { (0, i32::MIN) } else { (mantissa << shift, exponent + 128 - shift as i32) };
        (if negative { -1 } else { 1 }, exponent, mantissa)
    };
    let (a, b) = (key(a), key(b));
    let magnitudes = (a.1, a.2).cmp(&(b.1, b.2));
    let natural = a.0.cmp(&b.0).then(if a.0 < 0 { magnitudes.reverse() } else { magnitudes });
    if sign < 0 { natural.reverse() } else { natural }
}

fn json_of(value: &Scalar) -> serde_json::Value {
    match value {
        Scalar::Int(x) => json!(x),
        Scalar::Float(x) if x.is_nan() => json!("NaN"),
        Scalar::Float(x) if x.is_infinite() => json!(if *x > 0.0 { "inf" } else { "-inf" }),
        Scalar::Float(x) => json!(x),
        other => panic!("{other:?} is not a number"),
    }
}

#[test]
fn boolean_reductions_follow_truth_table() {
    let both = |values: &[bool]| result(reduced("any,all,count", &[booleans(values)]));
    assert_eq!(both(&[true, false]), json!({ "any": true, "all": false, "count": 2 }));
    assert_eq!(both(&[false]), json!({ "any": false, "all": false, "count": 1 }));
    assert_eq!(both(&[true, true]), json!({ "any": true, "all": true, "count": 2 }));
    assert_eq!(both(&[]), json!({ "any": false, "all": true, "count": 0 }));
    // A null is neither true nor false.
    let mut block = booleans(&[true, true, true]);
    block.rows[1] = None;
    assert_eq!(result(reduced("any,all,count", &[block])), json!({ "any": true, "all": true, "count": 2 }));
}
