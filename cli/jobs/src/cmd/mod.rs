//! One module for each command or group of options.

mod args;
pub mod argv;
pub mod common;
pub mod dataset;
pub mod describe;
pub mod eval;
pub mod explain;
mod filter;
pub mod flags;
mod formulas;
mod globals;
#[cfg(test)]
mod harness;
mod input;
pub mod job;
mod lookup;
pub mod map;
mod output_args;
pub mod plot;
pub mod queue;
pub mod sample;
pub mod submit;
mod submit_many;
pub mod sweep;
pub mod workbook;

pub use globals::Globals;
pub use quipu_run::{
    Context, Session, Sources, Terminal, cluster, parse, secret_file, signals, submit_retry, wants_colour,
};
use quipu_run::{runner, select, waiting, warnings};
