//! The library's own types; `lib.rs` lists the public ones.

pub mod cluster;
pub mod error;
pub mod jobs;
pub mod output;
#[cfg(test)]
mod tests;
