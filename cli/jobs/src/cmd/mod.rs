//! One module for each command or group of options.

mod args;
pub mod argv;
pub mod cluster;
pub mod common;
pub mod dataset;
pub mod describe;
pub mod eval;
pub mod explain;
mod formulas;
mod globals;
#[cfg(test)]
mod harness;
pub mod host;
pub mod hosted;
mod input;
pub mod job;
mod limit;
mod lookup;
pub mod map;
mod on_end;
mod output_args;
pub mod parse;
pub mod partitions;
pub mod patience;
pub mod plot;
mod profile_hint;
pub mod queue;
mod rejects;
mod rows;
mod runner;
pub mod sample;
pub mod secret_file;
mod select;
mod session;
pub mod signals;
pub mod submit;
mod submit_many;
pub mod sweep;
mod terminal;
mod totals;
mod waiting;
mod warnings;
pub mod workbook;

pub use globals::{Globals, Sources};
pub use session::{Context, Session};
pub use terminal::{Terminal, wants_colour};
