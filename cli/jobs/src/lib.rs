//! The commands that run and follow jobs. They parse flags into a query and options, which `quipu-run` runs.
//!
//! Commands that start or manage nodes belong in `quipu-cli`, so that this crate builds without the HTTP server and Raft.

pub mod cmd;

pub use quipu_run::{failure, output};
