//! Tests of error bars and Sobol indices against known values.

use super::{MEGABYTE, memory, run};
use crate::lower::lower_without_row_limit;
use crate::program::JobProgram;
use crate::source::{parse_correlation, parse_draw};
use quipu_reduce::JobReducers;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{INDEX_COLUMNS, RowFormat, SampleMethod, error_columns};
use quipu_spec::query::Query;
use serde_json::Value;

fn sample(formula: &str, rows: u64, draws: &[&str]) -> Query {
    let draws = draws.iter().map(|draw| parse_draw(draw).unwrap()).collect();
    Query { formula: Some(formula.into()), rows: Some(rows), draws, format: RowFormat::Ndjson, ..Query::default() }
}

fn with_errors(query: Query, reduce: &str) -> Query {
    Query { errors: true, reduce: vec![reduce.to_owned().into()], ..query }
}

/// Runs a query in shards of `blocks` blocks, in reverse shard order. Returns the lines of the output.
fn lines(query: &Query, blocks: u64) -> Vec<Value> {
    let spec = lower_without_row_limit(query).unwrap();
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let (mut merged, rows) = (program.reducers().unwrap().clone(), program.rows().unwrap());
    let size = blocks * BLOCK_ROWS;
    for shard in (0..rows.div_ceil(size)).rev() {
        let output = run(&program, shard * size..rows.min((shard + 1) * size), &memory(100 * MEGABYTE)).unwrap();
        merged.merge(JobReducers::from_bytes(&output.bytes).unwrap()).unwrap();
    }
    let output = program.result_shape().finish(merged, rows, 0, u64::MAX).unwrap();
    serde_json::Deserializer::from_slice(&output).into_iter().map(Result::unwrap).collect()
}

fn error_bar(results: &Value, name: &str) -> [f64; 3] {
    error_columns(name).map(|column| results[column].as_f64().unwrap())
}

/// Runs `query` with 1,000 seeds, and counts how often each result's confidence interval contains its true value.
fn coverage<const N: usize>(query: &Query, truths: [(&str, f64); N]) -> [u32; N] {
    let mut counts = [0; N];
    for seed in 0..1_000 {
        let line = lines(&Query { seed, ..query.clone() }, 100).remove(0);
        for (count, (name, truth)) in counts.iter_mut().zip(truths) {
            let [_, low, high] = error_bar(line.get("result").unwrap_or(&line), name);
            *count += u32::from((low..=high).contains(&truth));
        }
    }
    counts
}

fn assert_nominal(counts: &[u32]) {
    assert!(counts.iter().all(|count| (930..=970).contains(count)), "{counts:?}");
}

#[test]
fn intervals_of_independent_rows_cover_the_true_values() {
    let query = with_errors(sample("x", 2_000, &["x=exponential(1)"]), "mean,q=quantile(0.9),p=mean(x > 5.0)");
    let [mean, quantile, probability] =
        coverage(&query, [("mean", 1.0), ("q", std::f64::consts::LN_10), ("p", 0.006_737_947)]);
    assert_nominal(&[mean, quantile]);
    assert!(probability >= 930, "{probability}");
}

#[test]
#[ignore = "takes several seconds without optimisation"]
fn intervals_of_replicates_cover_the_true_values() {
    let query =
        with_errors(sample("x * y", 2_048, &["x=uniform(0,1)", "y=uniform(0,1)"]), "mean,r=sum(x * y) / sum(x)");
    for method in [SampleMethod::Random, SampleMethod::Latin, SampleMethod::Sobol] {
        assert_nominal(&coverage(
            &Query { method, replicates: Some(8), ..query.clone() },
            [("mean", 0.25), ("r", 0.5)],
        ));
    }
}

#[test]
#[ignore = "takes several seconds without optimisation"]
fn intervals_of_stratified_quantiles_cover_the_true_values() {
    let quantiles = "q=quantile(0.9),r=quantile(0.75),s=quantile(x * x, 0.8)";
    let query = with_errors(sample("x", 16_384, &["x=normal(0,1)"]), quantiles);
    for method in [SampleMethod::Latin, SampleMethod::Sobol] {
        let truths = [("q", 1.281_551_565_5), ("r", 0.674_489_750_2), ("s", 1.642_374_415_1)];
        assert_nominal(&coverage(&Query { method, replicates: Some(16), ..query.clone() }, truths));
    }
}

fn analysis(formula: &str, draws: &[&str]) -> Query {
    Query { sensitivity: true, method: SampleMethod::Sobol, ..sample(formula, 1 << 17, draws) }
}

fn ishigami(offset: &str) -> Query {
    let draws = ["a=uniform(-pi,pi)", "b=uniform(-pi,pi)", "c=uniform(-pi,pi)"];
    analysis(&format!("{offset} + sin(a) + 7.0 * sin(b)^2 + 0.1 * c^4 * sin(a)"), &draws)
}

/// Asserts that the leading output rows have the `expected` input names, first-order indices and total indices.
fn assert_indices(query: &Query, expected: &[(&str, [f64; 2])]) {
    let rows = lines(query, 100);
    for (index, (input, indices)) in expected.iter().enumerate() {
        let row = &rows[index];
        assert_eq!(row["input"], *input);
        for (name, truth) in INDEX_COLUMNS.into_iter().zip(indices) {
            let [stderr, ..] = error_bar(row, name);
            assert!(stderr < 0.005, "{row}");
            assert!((row[name].as_f64().unwrap() - truth).abs() < 4.0 * stderr + 5e-5, "{row}");
        }
    }
}

#[test]
fn ishigami_indices_match_the_closed_form_at_any_offset() {
    for offset in ["0.0", "1e9"] {
        assert_indices(&ishigami(offset), &[("a", [0.3139, 0.5576]), ("b", [0.4424, 0.4424]), ("c", [0.0, 0.2437])]);
    }
}

#[test]
#[ignore = "takes several seconds without optimisation"]
fn confidence_intervals_cover_the_true_sobol_indices() {
    let query = Query { rows: Some(1_024), ..analysis("a * b", &["a=uniform(0,1)", "b=uniform(0,1)"]) };
    assert_nominal(&coverage(&query, [("first_order", 3.0 / 7.0), ("total_order", 4.0 / 7.0)]));
}

#[test]
fn dependent_draws_share_sobol_indices() {
    let query = analysis("a + b + x", &["x=normal(m,1)", "b=normal(0,1)", "m=normal(0,1)", "a=normal(0,1)"]);
    let query = Query { correlations: vec![parse_correlation("a,b=0.5").unwrap()], ..query };
    assert_indices(&query, &[("a+b", [0.6, 0.6]), ("m+x", [0.4, 0.4])]);
}

#[test]
fn replicates_and_indices_do_not_depend_on_shards() {
    for method in [SampleMethod::Latin, SampleMethod::Sobol] {
        let indices = Query { rows: Some(20_011), replicates: Some(7), method, ..ishigami("0.0") };
        for query in [with_errors(Query { sensitivity: false, ..indices.clone() }, "mean,median,stddev"), indices] {
            assert_eq!(lines(&query, 1), lines(&query, 100));
        }
    }
}

#[test]
fn elements_of_an_indexed_draw_share_sobol_indices() {
    let query = analysis("t = a; for(k, 3, t += z[k]); t", &["z[3]=normal(0,1)", "a=normal(0,1)"]);
    assert_indices(&query, &[("a", [0.25, 0.25]), ("z[3]", [0.75, 0.75])]);
}
