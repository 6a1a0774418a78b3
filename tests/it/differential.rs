//! Random formulas: every tier of the engine gives evalexpr's values, types and failures.
//!
//! `QUIPU_FUZZ_ROWS` sets the approximate number of rows to compare, on all cores. `QUIPU_FUZZ_SEED` sets the seed.

use crate::formulas::{Choices, block, compare, compare_formula};
use quipu_calc::formula::{Arguments, Definitions, FUNCTIONS};
use std::sync::atomic::{AtomicU64, Ordering};

/// The default number of rows.
const ROWS: u64 = 500_000;
const SEED: u64 = 1;
/// Number of formulas run on each block, because generating a block costs more than evaluating it.
const FORMULAS_PER_BLOCK: u64 = 16;
/// Lower bound on the mean number of rows compared per block. It fixes the number of blocks in advance, so that a seed
/// always gives the same verdict.
const ROWS_PER_BLOCK: u64 = 26_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn every_tier_matches_evalexpr() {
    let rows_wanted = number("QUIPU_FUZZ_ROWS").unwrap_or(ROWS);
    let seed = number("QUIPU_FUZZ_SEED").unwrap_or(SEED);
    eprintln!("seed {seed}: QUIPU_FUZZ_SEED={seed} repeats this run");
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let (rows, formulas, typed, next) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let case = next.fetch_add(1, Ordering::Relaxed);
                    if case >= rows_wanted.div_ceil(ROWS_PER_BLOCK) {
                        break;
                    }
                    let mut choices = Choices::from_seed(seed.wrapping_add(case.wrapping_mul(0x2545_f491_4f6c_dd1d)));
                    let len = [4096, 4096, 4096, 1025, 100, 9][(case % 6) as usize];
                    let block = block(&mut choices, len);
                    for _ in 0..FORMULAS_PER_BLOCK {
                        let compared = compare(&mut choices, &block) as u64;
                        rows.fetch_add(compared, Ordering::Relaxed);
                        typed.fetch_add(u64::from(compared > 0), Ordering::Relaxed);
                        formulas.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let (rows, formulas, typed) = (rows.into_inner(), formulas.into_inner(), typed.into_inner());
    eprintln!("{rows} rows of {typed} typed formulas (of {formulas}) compared on every tier: no difference");
    assert!(rows >= rows_wanted && typed * 2 > formulas, "too few formulas were vectorised: {typed} of {formulas}");
}

#[test]
fn tiers_agree_on_calls_up_to_two_arguments() {
    compare_calls(2);
}

#[test]
#[ignore = "long: scripts/nightly runs it"]
fn tiers_agree_on_calls_up_to_three_arguments() {
    compare_calls(3);
}

/// Compares every function with every combination of up to `arguments_max` arguments. Random formulas are mostly well
/// typed, so they seldom have a call that only one tier refuses.
fn compare_calls(arguments_max: usize) {
    // A column and a constant of each type, a number whose type depends on the row, null and a tuple.
    const ARGUMENTS: [&str; 15] =
        ["x", "i", "p", "d", "t", "m", "s", "2", "0.5", "true", "dec(3)", "\"day\"", "max(y, 0)", "null", "(j, y)"];
    let mut choices = Choices::from_seed(SEED);
    let block = block(&mut choices, 24);
    let definitions = std::sync::Arc::new(Definitions::default());
    let mut lists = vec![Vec::new()];
    let (mut typed, mut differing) = (0, Vec::new());
    for count in 0..=arguments_max {
        let functions = FUNCTIONS
            .iter()
            .filter(|function| count < 3 || !matches!(function.arguments, Arguments::One | Arguments::Exactly(2)));
        for (function, list) in functions.flat_map(|function| lists.iter().map(move |list| (function, list))) {
            let call = format!("{}({})", function.name, list.join(", "));
            let compared = std::panic::AssertUnwindSafe(|| compare_formula(&call, &definitions, &mut choices, &block));
            match std::panic::catch_unwind(compared) {
                Ok(rows) => typed += usize::from(rows > 0),
                Err(_) => differing.push(call),
            }
        }
        lists = lists.iter().flat_map(|list| ARGUMENTS.map(|next| [list.as_slice(), &[next]].concat())).collect();
    }
    assert_eq!(differing, [""; 0]);
    assert!(typed > 1_000, "only {typed} calls were vectorised");
}
