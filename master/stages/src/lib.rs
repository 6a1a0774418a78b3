//! Tracks the outputs of a job's shards: the [`graph`] of its stages, which workers hold their runs ([`holders`]), how
//! the runs are merged, by workers ([`merge`]) or by the master ([`partials`]), and whether the files are committed or
//! removed ([`outputs`]). [`figures`] measures the stages.
//!
//! These are state machines. Clocks, sockets, files and threads belong to the dispatcher in `quipu-master-core`.

pub mod figures;
pub mod graph;
pub mod holders;
pub mod merge;
pub mod outputs;
pub mod partials;
mod runs;
#[cfg(test)]
mod sim;
