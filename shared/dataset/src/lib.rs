//! Reads and writes the files of tables.

pub mod split;
mod storage;

pub use storage::SharedStorage;
