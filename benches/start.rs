//! Compares the time of one short formula, from process start to exit, with other calculators.
//!
//! `scripts/bench start` prints the median of 200 runs of `quipu eval '1+1'` and of each peer that is installed,
//! and how many times as long as `awk` it took. They take turns, so that a change of the machine's speed affects all.
#![allow(clippy::print_stdout, reason = "figures go to stdout")]

#[path = "../tests/support/mod.rs"]
mod support;

use anyhow::ensure;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const RUNS: usize = 200;
/// Consecutive runs per program, because the first finds the caches filled by another program.
const RUNS_PER_TURN: usize = 10;

const PEERS: [(&str, &[&str]); 5] = [
    ("true", &[]),
    ("awk", &["BEGIN{print 1+1}"]),
    ("sh", &["-c", "echo 1+1 | bc"]),
    ("python3", &["-c", "print(1+1)"]),
    ("quipu", &["eval", "1+1"]),
];

fn main() -> anyhow::Result<()> {
    if !std::env::args().any(|argument| argument == "--bench") {
        return Ok(()); // Built and listed along with tests.
    }
    let mut programs = Vec::new();
    for (name, arguments) in PEERS {
        let mut command = Command::new(if name == "quipu" { support::environment::binary() } else { name.into() });
        command.args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).stdin(Stdio::null());
        let line = [&[name], arguments].concat().join(" ");
        match elapsed(&mut command) {
            Ok(_) => programs.push((line, command, Vec::new())),
            Err(error) => println!("start/{line:<24} left out: {error}"),
        }
    }
    for _ in 0..RUNS / RUNS_PER_TURN {
        for (_, command, times) in &mut programs {
            for _ in 0..RUNS_PER_TURN {
                times.push(elapsed(command)?);
            }
        }
    }
    let mut awk = None;
    for (line, _, mut times) in programs {
        times.sort_unstable();
        let median = times[RUNS / 2].as_secs_f64();
        awk = awk.or(line.starts_with("awk").then_some(median));
        let ratio = awk.map_or(String::new(), |awk| format!("{:.1} x awk", median / awk));
        println!("start/{line:<24} {:8.3} ms  {ratio}", median * 1e3);
    }
    Ok(())
}

fn elapsed(command: &mut Command) -> anyhow::Result<Duration> {
    let start = Instant::now();
    let status = command.status()?;
    ensure!(status.success(), "{status}");
    Ok(start.elapsed())
}
