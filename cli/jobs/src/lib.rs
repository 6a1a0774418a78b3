//! The commands that run and follow jobs, with their options, output and errors.
//!
//! Commands that start or manage nodes belong in `quipu-cli`, so that this crate builds without the HTTP server and Raft.

pub mod cmd;
pub mod failure;
pub mod output;
