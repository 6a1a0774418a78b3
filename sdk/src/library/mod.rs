//! The high-level API: cluster handle, job builders, outputs and errors. `lib.rs` re-exports the public types.

pub mod cluster;
pub mod error;
pub mod jobs;
pub mod output;
mod queries;
#[cfg(test)]
mod tests;
mod workbooks;
