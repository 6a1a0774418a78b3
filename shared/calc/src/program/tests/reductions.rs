//! Tests that run whole jobs, shard by shard and pass by pass.

use crate::program::{JobProgram, ProgramInput};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_reduce::{JobReducers, ReduceError, parse_aggregates};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, RowFormat};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns a job that reduces `x`, a formula of the row number `i`.
fn job(rows: i64, x: &str, reductions: &str, by: &[&str]) -> JobSpec {
    let axes = vec![Axis { name: "i".into(), values: AxisValues::IntRange { start: 0, stop: rows, step: 1 } }];
    JobSpec {
        aggregates: parse_aggregates(reductions).unwrap(),
        by: by.iter().map(ToString::to_string).collect(),
        ..JobSpec::new(JobKind::Sweep { formula: x.into(), name: "x".into(), axes })
    }
}

/// Runs all passes in shards of `blocks` blocks, merging the partials in reverse order. Returns the final reducers.
fn run(spec: &JobSpec, blocks: u64) -> JobReducers {
    let compile = || JobProgram::compile(spec, &FormulaLimits::default(), TierChoice::Interpreter).unwrap();
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 32 << 20));
    let mut program = compile();
    loop {
        let (rows, mut next, mut partials) = (program.rows().unwrap(), 0, Vec::new());
        while next < rows {
            let range = next..rows.min(next + blocks * BLOCK_ROWS);
            let output = program.run(range.clone(), &ProgramInput::Generated, &Arc::default(), &memory).unwrap();
            assert_eq!(output.errors, []);
            next = range.end - output.rows_left;
            partials.push(JobReducers::from_bytes(&output.bytes).unwrap());
        }
        let mut all = program.reducers().unwrap().clone();
        partials.into_iter().rev().for_each(|partial| all.merge(partial).unwrap());
        match all.next_pass().unwrap() {
            Some(next) => program = compile().in_pass(&next.to_bytes()).unwrap(),
            None => return all,
        }
    }
}

/// Returns the result and the number of passes, and asserts that small shards and a single shard agree.
fn bytes(spec: &JobSpec) -> (Vec<u8>, u8) {
    let [small, large] = [3, 1_000].map(|blocks| run(spec, blocks));
    assert!(small.to_bytes() == large.to_bytes(), "partials depend on shards");
    let passes = small.pass() + 1;
    let result = small.finish(0, 0).unwrap();
    assert!(result == large.finish(0, 0).unwrap(), "results depend on shards");
    (result, passes)
}

fn values(rows: i64, x: &str, reductions: &str) -> (Value, u8) {
    let (document, passes) = bytes(&job(rows, x, reductions, &[]));
    let document: Value = serde_json::from_slice(&document).unwrap();
    (document["result"].as_object().unwrap().values().cloned().collect(), passes)
}

fn text(spec: &JobSpec) -> String {
    String::from_utf8(bytes(spec).0).unwrap()
}

#[test]
fn quantiles_match_numpy() {
    let all = "median,median(x,lower),median(x,higher),median(x,nearest),quantile(0.25),quantile(0),quantile(1,exact)";
    assert_eq!(values(4, "i * i", all), (json!([2.5, 1.0, 4.0, 4.0, 0.75, 0.0, 9.0]), 1));
    assert_eq!(values(2, "if(i == 0, -1.7e308, 1.7e308)", "median").0, json!([0.0]));
}

#[test]
fn median_of_more_than_65536_values_is_estimated() {
    assert_eq!(values(65_536, "i", "median,median(exact),distinct"), (json!([32_767.5, 32_767.5, 65_536]), 1));
    let (found, passes) = values(65_537, "i", "median,median(exact),quantile(1)");
    let off = (found[0].as_f64().unwrap() / 32_768.0 - 1.0).abs();
    assert!(off > 0.0 && off < 1e-3, "{found}");
    assert_eq!((&found[1], &found[2], passes), (&json!(32_768.0), &json!(65_536.0), 2));
}

#[test]
fn exact_quantiles_take_at_most_four_passes() {
    let median = |x| values(70_001, x, "median(exact)");
    assert_eq!(median("-1.0 - float(i % 3) * 2.220446049250313e-16"), (json!([-1.0 - f64::EPSILON]), 4));
    assert_eq!(median("1.0 + float(i) / 1073741824.0"), (json!([1.0 + 35_000.0 / 1_073_741_824.0]), 3));
    assert_eq!(median("float(i - 35003) * 5e-324").0, json!([-1.5e-323]));
    assert_eq!(median("if(i < 9, 1.0, inf)"), (json!(["inf"]), 2));
    assert_eq!(median("if(i == 9, nan, 1.0)"), (json!(["NaN"]), 1));
}

#[test]
fn groups_of_any_size_have_exact_quantiles() {
    let spec = JobSpec { exact: true, ..job(140_004, "i", "m=median,count", &["i / 70000"]) };
    assert_eq!(text(&spec), "i / 70000,m,count\n0,34999.5,70000\n1,104999.5,70000\n2,140001.5,4\n");
}

#[test]
fn histogram_finds_its_bin_edges_in_an_extra_pass() {
    let (found, passes) = values(20_002, "if(i > 20000, inf, float(i))", "histogram(auto,2),histogram(7,auto,1)");
    let expected = json!({ "edges": [0.0, 1e4, 2e4], "counts": [10_000, 10_001], "under": 0, "over": 1, "nan": 0 });
    assert_eq!((&found[0], &found[1]["edges"], passes), (&expected, &json!([6.5, 7.5]), 2));
}

#[test]
fn large_distinct_count_is_only_estimated() {
    for rows in [66_000, 200_000] {
        let found = values(rows, "i", "distinct").0[0].as_f64().unwrap();
        assert!((found / rows as f64 - 1.0).abs() < 3.0 * 0.0041, "{found} of {rows}");
    }
    let exact = JobSpec { exact: true, ..job(66_000, "i", "distinct", &[]) };
    assert_eq!(run(&exact, 100).finish(0, 0), Err(ReduceError::NeverExact));
}

#[test]
fn linear_regression_is_accurate_for_values_far_from_zero() {
    let all = "slope(7.0 - 3.0 * x, x),intercept(7.0 - 3.0 * x, x),corr(-x, x),cov(x, i),corr(x, 1),mean(i, i == 5)";
    assert_eq!(values(12_299, "1e15 + float(i)", all).0, json!([-3.0, 7.0, -1.0, 12_606_475.0, null, 5.0]));
}

#[test]
fn products_avoid_intermediate_overflow() {
    assert_eq!(values(18, "i + 1", "product").0, json!([6_402_373_705_728_000.0]));
    assert_eq!(values(3, "i", "product(-3),geomean(0.1),geomean(-1),product").0, json!([-27.0, 0.1, "NaN", 0.0]));
    assert_eq!(
        values(20_000, "if(i < 10000, 8.0, 0.125)", "product,geomean(3.0 * x),product(3)").0,
        json!([1.0, 3.0, "inf"])
    );
}

#[test]
fn top_aggregate_breaks_ties_by_the_lowest_row_number() {
    let row = |value, row| json!({ "value": value, "row": row, "inputs": { "i": row } });
    let expected = json!([[row(6_999, 6_999), row(6_999, 13_999)], [row(0, 0)], 0, 1_999]);
    assert_eq!(values(30_000, "i % 7000", "top(2),bottom(1),first,last").0, expected);
}

#[test]
fn groups_of_several_shards_are_merged_in_key_order() {
    // In a single shard, these groups would exceed the memory budget of `run`.
    let found = text(&job(130_000, "i", "sum,c=cov(x,x)", &["60000 - i % 120000"]));
    let row = |i| match i {
        ..10_000 => format!("{},{},7200000000.0", 60_000 - i, 2 * i + 120_000),
        _ => format!("{},{i},", 60_000 - i),
    };
    assert!(found.lines().skip(1).eq((0..120_000).rev().map(row)));
}

#[test]
fn group_keys_with_a_long_common_prefix_stay_distinct() {
    let spec = job(30_000, "i", "count", &["\"one and the same beginning\"", "i % 10000"]);
    assert!(text(&spec).lines().skip(1).eq((0..10_000).map(|key| format!("one and the same beginning,{key},3"))));
    bytes(&JobSpec { format: RowFormat::Parquet, ..spec.clone() });
    assert_eq!(run(&spec, 100).finish_within(0, 0, 1_000), Err(ReduceError::ResultTooLarge(1_000)));
}
