//! Reads arbitrary bytes as two files of a table, in any format.

#![no_main]

#[path = "../../tests/support/tables.rs"]
mod tables;

// The readers turn panics of the Arrow and Parquet decoders into errors, and libFuzzer's panic hook would abort before
// that. A panic that escapes is still a crash.
libfuzzer_sys::fuzz_target!(init: drop(std::panic::take_hook()), |bytes: &[u8]| drop(tables::read_dataset(bytes)));
