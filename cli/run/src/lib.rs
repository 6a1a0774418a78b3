//! Runs queries and workbooks for a user: connects to a cluster, follows jobs, and writes their results and warnings.
//!
//! The command line and the Python extension fill in this crate's option structs. Argument parsing belongs in those two
//! front ends, and planning in `quipu-plan`.

mod client_options;
pub mod cluster;
pub mod explain;
pub mod failure;
#[cfg(test)]
mod harness;
pub mod host;
pub mod hosted;
pub mod in_memory;
mod limit;
mod on_end;
mod origin;
pub mod output;
mod output_options;
pub mod parse;
pub mod partitions;
mod plot;
mod profile_hint;
pub mod queue;
mod rejects;
mod result;
mod rows;
pub mod runner;
pub mod secret_file;
pub mod select;
mod session;
mod shadowing;
pub mod signals;
mod staged;
mod submit;
pub mod submit_retry;
mod terminal;
mod totals;
pub mod waiting;
pub mod warnings;
pub mod workbook;

pub use client_options::{ClientOptions, LOG_FORMATS, Sources};
pub use on_end::EndCommand;
pub use output_options::OutputOptions;
pub use queue::QueueRequest;
pub use rejects::RejectOptions;
pub use rows::QueryRun;
pub use runner::JobOptions;
pub use session::{Context, Session};
pub use staged::{DatasetOptions, DirectOutput};
pub use submit::QuerySubmit;
pub use terminal::{Terminal, wants_colour};
