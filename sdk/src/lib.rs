//! Runs Quipu jobs from Rust, in this process ([`embedded`]) or on a cluster ([`client`]), behind one type: [`Cluster`].
//!
//! The crate `quipu` re-exports everything here, and has the examples. Depend on this one to build without the command
//! line, the HTTP server and Raft, none of which belongs here.

#![warn(missing_docs)]

pub mod client;
pub mod embedded;
mod library;

pub use library::cluster::{Cluster, Running};
pub use library::error::Error;
pub use library::jobs::{Job, Sample, Sweep};
pub use library::output::Output;
pub use quipu_api::service;
pub use quipu_api::workbook::{WorkbookInput, WorkbookRequest};
pub use quipu_calc::render::{EvalFailure, EvalOutcome, EvalResult};
pub use quipu_spec::job as spec;
