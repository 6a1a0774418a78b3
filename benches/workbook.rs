//! Workbooks and lookups: `scripts/bench workbook`.
//!
//! Measures the commands `quipu check` and `quipu explain` on a workbook of 1,000 cells in two passes, and the cost of
//! a lookup per row.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

const CELLS: usize = 1_000;
const ROWS: u32 = 10_000_000;

/// Returns the median seconds of `turns` runs of a command.
fn seconds(dir: &Path, line: &str, turns: usize) -> f64 {
    let once = |_| {
        let mut command = Command::new(support::environment::binary());
        let start = Instant::now();
        let status = command.args(line.split(' ')).current_dir(dir).stdout(Stdio::null()).status();
        assert!(status.is_ok_and(|status| status.success()), "{line}");
        start.elapsed().as_secs_f64()
    };
    let mut times: Vec<f64> = (0..turns).map(once).collect();
    times.sort_by(f64::total_cmp);
    times[turns / 2]
}

fn main() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let mut book = String::from("input.paths = 'table.csv'\nreduce.total = 'sum(c499)'\n[set]\nc0 = 'a * b'\n");
    for cell in 1..CELLS {
        let scale = if cell < CELLS / 2 { "b" } else { "total" };
        writeln!(book, "c{cell} = 'c{} * 0.5 + c{} / {scale}'", cell - 1, cell / 2).expect("text");
    }
    std::fs::write(dir.join("book.toml"), book).expect("written");
    seconds(dir, "sweep a+1.0 --as b --over a=0.0:1.0/10000 -o table.csv", 1);
    for command in ["check", "explain"] {
        println!("{command}, {CELLS} cells: {:.1} ms", 1e3 * seconds(dir, &format!("{command} book.toml"), 11));
    }
    for keys in [100, 1_000_000] {
        seconds(dir, &format!("sweep k*0.5 --over k=0:{keys}:1 -o keys.parquet"), 1);
        let rows = format!("-n {ROWS} --draw k=integer(0,{}) --reduce sum --slots 1", keys - 1);
        let with = seconds(dir, &format!("sample v --lookup v=keys.parquet:k {rows}"), 3);
        let without = seconds(dir, &format!("sample k*0.5 {rows}"), 3);
        println!("lookup in {keys} keys, with its index: {:.0} ns a row", 1e9 * (with - without) / f64::from(ROWS));
    }
}
