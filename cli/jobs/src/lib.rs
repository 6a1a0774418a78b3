//! The commands that run and follow jobs. Each command parses its flags into a query and options, and passes both to
//! `quipu-run`.
//!
//! Commands that start or manage nodes belong in `quipu-cli`, so that this crate builds without the HTTP server and Raft.

pub mod cmd;

pub use quipu_run::{failure, output};
