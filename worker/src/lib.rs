//! The worker of a Quipu cluster: executes shards. Scheduling belongs in the master, and file formats in
//! `quipu-dataset` and `quipu-table`.
//!
//! Reading order: [`core`] (the state machine), [`task`], `executor` (runs a shard), `sink` (writes its rows as
//! files), `agent` (the actor around the core), [`message`], [`tree`] (supervision), `master_selector` and [`node`] (a
//! worker in a cluster).

mod agent;
pub mod cache;
mod commit;
pub mod core;
pub mod exchange;
mod executor;
mod limit;
mod master_selector;
pub mod message;
pub mod node;
mod referral;
mod search;
mod serial_merge;
mod sink;
mod stages;
mod storage;
pub mod task;
pub mod tree;
mod windows;
