//! Processes rows across the shards of a job: sorts and limits them, computes window functions, and encodes them as one
//! output.
//!
//! Rows arrive as bytes or columns, and only temporary files are written. Paths, object stores and manifests belong in
//! `quipu-dataset`, which re-exports [`encode`] and [`windows`].

#![warn(missing_docs, unnameable_types)]

pub mod encode;
mod sort;
pub mod tasks;
pub mod windows;
