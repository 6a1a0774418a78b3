//! Any bytes as two files of a table, in any form: `cargo +nightly fuzz run dataset fuzz/corpus/dataset fuzz/seeds/dataset`.

#![no_main]

#[path = "../../tests/support/tables.rs"]
mod tables;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(tables::read_dataset(bytes)));
