//! Measures several results from one pass: `scripts/bench several`. With `-- parquet` or `-- csv`, only the formulas
//! over that format run.
//!
//! One formula, ten that share a term, and ten that share only their columns, over 10^7 rows of Parquet and of CSV;
//! then sums and means by group. Runs alternate with DuckDB and polars, if Python has them. All use two threads.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

const ROWS: &str = "10000000";
const THREADS: &str = "2";
const TURNS: usize = 3;
const TERM: &str = "math::sqrt(a * a + b * b) * math::sin(a)";
/// Formulas that share nothing but `a` and `b`.
const APART: [&str; 10] = [
    TERM,
    "a * b + 1.0",
    "math::exp(a) / b",
    "math::cos(b) + a",
    "math::ln(a + 2.0)",
    "a * a * a - b",
    "math::tanh(b) * a",
    "if(a > b, a, b)",
    "math::sqrt(a + 3.0)",
    "math::atan2(a, b)",
];
const GROUPS: [&str; 3] = ["100", "10000", "1000000"];

fn seconds(arguments: &[String]) -> Option<f64> {
    let mut command = Command::new(support::environment::binary());
    command.args(arguments).args(["--slots", THREADS, "-q"]).env("QUIPU_LIMITS__FORMULA__GROUPS_MAX", "1000000");
    let start = Instant::now();
    let status = command.stdout(Stdio::null()).status().ok()?;
    status.success().then(|| start.elapsed().as_secs_f64())
}

/// Returns a peer's best time for the same query, excluding Python's startup.
fn peer(name: &str, table: &Path, question: &str) -> Option<f64> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/several.py");
    let mut command = Command::new("python3");
    let output = command.args([script, name, THREADS, question]).arg(table).stderr(Stdio::null()).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

fn map(table: &Path, formulas: &[String], by: Option<&str>) -> Vec<String> {
    let mut arguments = vec!["map".to_owned(), table.display().to_string()];
    let sums: Vec<String> = (0..formulas.len()).map(|index| format!("sum(f{index})")).collect();
    for (index, formula) in formulas.iter().enumerate() {
        arguments.extend(["--set".to_owned(), format!("f{index}={formula}")]);
    }
    let reduce = if by.is_some() { "sum(a),mean(a * b)".to_owned() } else { sums.join(",") };
    arguments.extend(["--reduce".to_owned(), reduce]);
    arguments.extend(by.into_iter().flat_map(|by| ["--by".to_owned(), by.to_owned()]));
    arguments
}

fn compare(what: &str, table: &Path, arguments: &[String], question: &str, base: Option<f64>) -> f64 {
    let mut best = [f64::INFINITY; 3];
    for _ in 0..TURNS {
        let times = [seconds(arguments), peer("duckdb", table, question), peer("polars", table, question)];
        for (best, time) in best.iter_mut().zip(times) {
            *best = best.min(time.unwrap_or(f64::INFINITY));
        }
    }
    let [own, duckdb, polars] = best;
    let ratio = base.map_or(String::new(), |base| format!("  {:.2} times one formula", own / base));
    println!("{what:<28} {own:6.2} s  DuckDB {:5.2}  polars {:5.2} times as long{ratio}", duckdb / own, polars / own);
    own
}

fn main() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let only = std::env::args().skip(1).find(|word| !word.starts_with('-'));
    for extension in
        ["parquet", "csv"].into_iter().filter(|extension| only.as_deref().is_none_or(|only| only == *extension))
    {
        let table = dir.path().join(format!("table.{extension}"));
        let draws = ["a=uniform(0,1)", "b=uniform(1,2)", "k=integer(0,999999)"];
        let mut make: Vec<String> = ["sample", "-n", ROWS, "--set", "one=1"].map(str::to_owned).into();
        draws.iter().for_each(|draw| make.extend(["--draw".to_owned(), (*draw).to_owned()]));
        make.extend(["--select".to_owned(), "a,b,k".to_owned(), "-o".to_owned(), table.display().to_string()]);
        assert!(seconds(&make).is_some(), "the table is made");
        let shared: Vec<String> = (0..10).map(|index| format!("{TERM} * {index}.5 + b")).collect();
        let apart = APART.map(str::to_owned);
        let one = compare(&format!("{extension}, one formula"), &table, &map(&table, &shared[..1], None), "one", None);
        compare(&format!("{extension}, ten that share"), &table, &map(&table, &shared, None), "shared", Some(one));
        compare(&format!("{extension}, ten apart"), &table, &map(&table, &apart, None), "apart", Some(one));
        if extension == "parquet" && only.is_none() {
            for groups in GROUPS {
                let arguments = map(&table, &[], Some(&format!("k % {groups}")));
                compare(&format!("{groups} groups"), &table, &arguments, groups, None);
            }
        }
    }
}
