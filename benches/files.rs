//! Measures file-to-file jobs and aggregates over files: `scripts/bench files [csv parquet gzip many sums]`.
//!
//! Runs alternate with DuckDB's `COPY (SELECT ..) TO`, polars' streaming sinks, and awk for CSV. All use two threads.

#![allow(clippy::print_stdout, reason = "a bench prints its figures")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

const BYTES: u64 = 1_000_000_000;
const THREADS: &str = "2";
const TURNS: usize = 3;
const FORMULA: &str = "price * qty * (1.0 - discount)";

/// Writes a CSV of orders (id, price, quantity, discount, quoted note), and returns the number of rows.
fn write_csv(path: &Path) -> u64 {
    let mut file = BufWriter::new(File::create(path).expect("file"));
    writeln!(file, "id,price,qty,discount,note").expect("written");
    let (mut rows, mut bytes) = (0_u64, 0_u64);
    while bytes < BYTES {
        let line = format!("{rows},{}.{:02},{},0.{:02},\"row, {rows}\"\n", rows % 991, rows % 97, rows % 13, rows % 31);
        bytes += line.len() as u64;
        rows += 1;
        file.write_all(line.as_bytes()).expect("written");
    }
    file.into_inner().expect("flushed");
    rows
}

fn seconds(command: &mut Command) -> Option<f64> {
    let start = Instant::now();
    let output = command.stderr(Stdio::inherit()).output().ok()?;
    output.status.success().then(|| start.elapsed().as_secs_f64())
}

fn quipu(input: &Path, output: &Path, slots: &str) -> Option<f64> {
    let mut command = Command::new(support::environment::binary());
    command.args(["map", FORMULA]).arg(input).args(["--as", "revenue", "--slots", slots, "-q", "-o"]).arg(output);
    seconds(&mut command)
}

/// Returns the seconds that the peer measures itself, which exclude Python's startup.
fn peer(name: &str, input: &Path, output: &Path) -> Option<f64> {
    peer_of("files.py", &[name, THREADS, input.to_str()?], output)
}

fn awk(input: &Path, output: &Path) -> Option<f64> {
    let output = File::create(output).ok()?;
    let program = "NR == 1 { print $0 \",revenue\"; next } { print $0 \",\" $2 * $3 * (1.0 - $4) }";
    let mut command = Command::new("awk");
    let start = Instant::now();
    let status = command.args(["-F", ",", program]).arg(input).stdout(output).status().ok()?;
    status.success().then(|| start.elapsed().as_secs_f64())
}

fn compare(what: &str, rows: u64, input: &Path, dir: &Path, with_awk: bool) {
    let extension = input.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let output = |name: &str| dir.join(format!("{name}.{extension}"));
    let mut times: Vec<(&str, Vec<f64>)> =
        ["quipu", "quipu, one thread", "DuckDB", "polars", "awk"].map(|name| (name, Vec::new())).into();
    for turn in 0..TURNS {
        for (name, times) in &mut times {
            let took = match *name {
                "quipu" => quipu(input, &output("quipu"), THREADS),
                "quipu, one thread" => quipu(input, &output("one"), "1"),
                "DuckDB" => peer("duckdb", input, &output("duckdb")),
                "polars" => peer("polars", input, &output("polars")),
                _ if with_awk && turn == 0 => awk(input, &output("awk")),
                _ => None,
            };
            times.extend(took);
        }
    }
    let best = |times: &[f64]| times.iter().copied().fold(f64::INFINITY, f64::min);
    let ours = best(&times[0].1);
    for (name, times) in times.iter().filter(|(_, times)| !times.is_empty()) {
        let best = best(times);
        println!(
            "{what}: {name} {best:.2} s, {:.1} Mrows/s, ratio to quipu {:.2}",
            rows as f64 / best / 1e6,
            best / ours
        );
    }
    let same = Command::new("cmp").args([output("quipu"), output("one")]).status().expect("cmp").success();
    println!("{what}: outputs of one and two threads are {}", if same { "the same bytes" } else { "DIFFERENT" });
}

/// Compares the same rows in 1,000 files and in one, both summed and mapped.
fn many_files(dir: &Path) {
    let run = |words: &[&str]| {
        let mut command = Command::new(support::environment::binary());
        seconds(command.args(words).args(["--slots", THREADS, "-q"]).current_dir(dir)).expect("quipu runs")
    };
    for format in ["csv", "parquet"] {
        let (small, one) = (format!("small.{format}"), format!("one.{format}"));
        run(&[
            "sample",
            "x * 2.0",
            "--as",
            "y",
            "-n",
            "25000",
            "--seed",
            "1",
            "--draw",
            "x=uniform(0,1)",
            "-o",
            &small,
        ]);
        std::fs::create_dir(dir.join(format)).expect("a directory");
        for number in 0..1000 {
            std::fs::copy(dir.join(&small), dir.join(format!("{format}/{number}.{format}"))).expect("copied");
        }
        run(&["map", format, "--set", "z=1", "--select", "x,y", "-o", &one]);
        for (what, options) in [("sum", &["--reduce", "sum"][..]), ("map", &["-O", format, "-o", "/dev/null"])] {
            let once = |input| run(&[&["map", "x * y", input], options].concat());
            let [many, one] = [format, &one].map(|input| once(input).min(once(input)));
            println!("{what}/{format}/25 Mrows: 1,000 files {many:.2} s, one file {one:.2} s, ratio {:.2}", many / one);
        }
    }
}

/// Measures sums over two float columns, for each kind of page and two sizes of row groups.
fn sums(dir: &Path) {
    let path = dir.join("sums.parquet");
    println!("| sum over 20 million rows of Parquet | Quipu | DuckDB | polars |\n|---|---|---|---|");
    for pages in ["plain", "dictionary", "snappy"] {
        for group_rows in ["122880", "1048576"] {
            if peer_of("parquet_sums.py", &["write", pages, group_rows], &path).is_none() {
                return println!("not measured: pyarrow and numpy are not here to write the input");
            }
            let mut command = Command::new(support::environment::binary());
            command.args(["map", "x * y", "--reduce", "sum", "--slots", THREADS, "-q"]).arg(&path);
            let ours = (0..TURNS).map(|_| seconds(&mut command).expect("a sum")).fold(f64::INFINITY, f64::min);
            let cell = |name| {
                peer_of("parquet_sums.py", &[name, THREADS], &path)
                    .map(|time| format!("{time:.3} s ({:.2})", time / ours))
            };
            let peers = ["duckdb", "polars"].map(|name| cell(name).unwrap_or_default()).join(" | ");
            println!("| {pages}, groups of {group_rows} | {ours:.3} s | {peers} |");
        }
    }
}

/// Compares a sum over gzipped CSV with the time of Quipu's inflater alone, and of gzip.
fn packed(csv: &Path) {
    let path = csv.with_extension("csv.gz");
    let gzip = |options: &str, input: &Path, out: Stdio| {
        seconds(Command::new("gzip").arg(options).arg(input).stdout(out)).expect("gzip runs")
    };
    gzip("-1c", csv, File::create(&path).expect("a file").into());
    let inflate = |_| {
        let (start, file) = (Instant::now(), File::open(&path).expect("a file"));
        let mut text = std::io::BufReader::with_capacity(1 << 20, flate2::read::MultiGzDecoder::new(file));
        std::io::copy(&mut text, &mut std::io::sink()).expect("inflated");
        start.elapsed().as_secs_f64()
    };
    let mut command = Command::new(support::environment::binary());
    command.args(["map", FORMULA, "--reduce", "sum", "--slots", THREADS, "-q"]).arg(&path);
    let ours = (0..TURNS).map(|_| seconds(&mut command).expect("a sum")).fold(f64::INFINITY, f64::min);
    let (alone, tool) = ((0..TURNS).map(inflate).fold(f64::INFINITY, f64::min), gzip("-dc", &path, Stdio::null()));
    println!(
        "sum/csv.gz/1 GB: {ours:.2} s; the inflater alone {:.2} times as long, gzip -d {:.2}",
        alone / ours,
        tool / ours
    );
}

/// Runs a peer's script, and returns the seconds that it prints.
fn peer_of(script: &str, arguments: &[&str], file: &Path) -> Option<f64> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers").join(script);
    let output = Command::new("python3").arg(script).args(arguments).arg(file).stderr(Stdio::null()).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

fn main() {
    let chosen: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let wants = |name: &str| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name);
    if wants("many") {
        many_files(tempfile::tempdir().expect("a temporary directory").path());
    }
    if chosen == ["many"] {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    if wants("sums") {
        sums(dir.path());
    }
    if chosen == ["sums"] {
        return;
    }
    let csv: PathBuf = dir.path().join("orders.csv");
    let rows = write_csv(&csv);
    if wants("csv") {
        compare("map/csv/1 GB", rows, &csv, dir.path(), true);
    }
    if wants("gzip") {
        packed(&csv);
    }
    if wants("parquet") {
        let parquet = dir.path().join("orders.parquet");
        let copy = format!("COPY (SELECT * FROM '{}') TO '{}' (FORMAT parquet)", csv.display(), parquet.display());
        let made = Command::new("python3").args(["-c", "import duckdb, sys; duckdb.sql(sys.argv[1])", &copy]).status();
        if made.is_ok_and(|status| status.success()) {
            compare("map/parquet/1 GB of CSV", rows, &parquet, dir.path(), false);
        } else {
            println!("map/parquet: DuckDB is not here to write the input (pip install duckdb), not measured");
        }
    }
}
