//! Runs Quipu jobs from Rust, in this process ([`embedded`]) or on a cluster ([`client`]), behind one type: [`Cluster`].
//!
//! The crate `quipu` re-exports everything here, and has the examples. Depend on `quipu-sdk` instead to build without
//! the command line, the HTTP server and Raft, none of which belongs in this crate.

#![warn(missing_docs)]

pub mod client;
pub mod embedded;
mod library;
pub mod service;

pub use library::cluster::{Cluster, Running};
pub use library::error::Error;
pub use library::jobs::{Job, Map, Sample, Sweep};
pub use library::output::Output;
pub use quipu_api::eval::{EvalNote, EvalRequest, EvalSubject, Evaluated, Evaluation, Variables};
pub use quipu_api::workbook::{WorkbookInput, WorkbookRequest};
pub use quipu_calc::render::{EvalFailure, EvalOutcome, EvalResult};
/// Reads and writes tables as the command line does: patterns, URLs, compression, CSV dialects and spreadsheets.
///
/// ```
/// use quipu_sdk::dataset::{self, Cancel, Config, ReadOptions};
///
/// # let path = std::env::temp_dir().join(format!("quipu-example-{}.csv", std::process::id()));
/// // A gzip-compressed file is opened in the same way.
/// std::fs::write(&path, "price;qty\n2.5;4\n1.25;8\n")?;
/// let table = dataset::open(&[path.clone()], &ReadOptions::default(), &Cancel::default())?;
///
/// let columns: Vec<_> = table.schema.columns.iter().map(|column| (&*column.name, column.ty.name())).collect();
/// assert_eq!(columns, [("price", "float"), ("qty", "int")]);
/// assert_eq!(table.local(&Config::default()).count_rows()?, 2);
/// # std::fs::remove_file(path)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub use quipu_dataset as dataset;
pub use quipu_spec::job as spec;
pub use quipu_spec::lookup::{LookupKey, OnMissing};
pub use quipu_spec::query::{self, Query};
