//! The fuzzer's bytes choose a formula; every tier must agree with evalexpr's evaluator.

#![no_main]

#[path = "../../tests/support/formulas.rs"]
mod formulas;

use formulas::{Choices, block, compare};

/// Rows per case: few, so that many formulas are tried, but enough for the engine to use its faster tiers.
const ROWS: usize = 64;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    // The columns come from a fixed seed, so that every byte shapes the formula.
    let block = block(&mut Choices::from_seed(1), ROWS);
    compare(&mut Choices::from_bytes(bytes), &block);
});
