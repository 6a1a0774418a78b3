//! Starts a master: opens its store, and connects its core to workers, clients and other masters.
//!
//! The parts are the crates in the directories beside this one. Only the code that joins them belongs here.

pub mod node;
