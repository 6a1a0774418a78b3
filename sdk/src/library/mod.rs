//! The high-level API: cluster handle, job builders, outputs and errors. `lib.rs` re-exports the public types.

pub(crate) mod cluster;
pub(crate) mod error;
pub(crate) mod jobs;
pub(crate) mod output;
mod queries;
#[cfg(test)]
mod tests;
mod workbooks;
