//! What becomes of the outputs of a job's shards: the [`graph`] of its stages, which workers hold their runs ([`holders`]),
//! and how they are merged, by workers ([`merge`]) or by the master ([`partials`]).
//!
//! These are state machines. Clocks, sockets, files and threads belong to the dispatcher in `quipu-master-core`.

pub mod graph;
pub mod holders;
pub mod merge;
pub mod partials;
mod runs;
#[cfg(test)]
mod sim;
