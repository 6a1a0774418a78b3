//! A job, compiled once and run shard by shard: [`JobProgram`]; and a formula that belongs to none yet: [`FormulaProgram`].

mod columnar;
mod compile;
mod fingerprint;
mod formulas;
mod output;
mod run;
mod sheet;
mod supplied;

pub use compile::{CompileError, FormulaProgram, FormulaSurroundings, JobProgram, RefusedFormula};
pub use fingerprint::Fingerprints;
pub use run::RunError;
pub(crate) use run::StepError;

use crate::budget::Charge;
use crate::table::TableFile;
use crate::table::dataset::Pieces;
use bytes::Bytes;
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::EvalTier;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// The input of a shard, once it is here.
#[derive(Clone, Debug)]
pub enum ProgramInput {
    /// From the spec alone.
    Generated,
    /// Formulas of an `eval`.
    Formulas(Vec<String>),
    /// A byte range of a file.
    File {
        /// The file, open.
        file: Arc<TableFile>,
        /// First byte.
        offset: u64,
        /// How many.
        len: u64,
    },
    /// Whole records.
    Records(Bytes),
    /// Rows of the parts of a dataset.
    Pieces(Arc<Pieces>),
}

/// The output of a shard.
#[derive(Debug)]
pub struct ProgramOutput {
    /// The tier that evaluated most of its rows.
    pub tier: EvalTier,
    /// Rows that were evaluated.
    pub rows: u64,
    /// Rows that failed.
    pub failed: u64,
    /// The first of them.
    pub errors: Vec<RowError>,
    /// Rendered rows, or the bytes of a reducer set.
    pub bytes: Bytes,
    /// The charge of `bytes` in the memory of runs.
    pub charge: Option<Charge>,
    /// Rows at the end of the shard that are not part of the output, because it would have become too long.
    pub rows_left: u64,
}

/// Shared by a run and its caller: the caller can cancel the run and read its progress.
#[derive(Debug, Default)]
pub struct RunControl {
    cancelled: AtomicBool,
    rows_done: AtomicU64,
    deadline: Option<Instant>,
    keeps_errors: bool,
    namespace: Option<Namespace>,
}

impl RunControl {
    /// A run that must have ended by `deadline`.
    pub fn new(deadline: Option<Instant>) -> Self {
        Self { deadline, ..Self::default() }
    }

    /// The same run for a namespace, whose modules in WebAssembly are compiled beside those of others.
    #[must_use]
    pub fn of_namespace(self, namespace: Namespace) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// The name of its namespace; empty without one.
    pub fn owner(&self) -> &str {
        self.namespace.as_ref().map_or("", Namespace::as_str)
    }

    /// A run whose output has every row that failed, each with its plain message.
    pub fn keeping_errors() -> Self {
        Self { keeps_errors: true, ..Self::default() }
    }

    pub(crate) fn keeps_errors(&self) -> bool {
        self.keeps_errors
    }

    /// When it must have ended.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Fails when the run is to end.
    pub(crate) fn check(&self) -> Result<(), RunError> {
        if self.is_cancelled() {
            return Err(RunError::Cancelled);
        }
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(RunError::DeadlinePassed),
            _ => Ok(()),
        }
    }

    /// Asks the run to stop, which it does within a few rows.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether it was asked to stop.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Rows done so far.
    pub fn rows_done(&self) -> u64 {
        self.rows_done.load(Ordering::Relaxed)
    }

    /// Resets the progress when a run starts, also for its second try.
    pub(crate) fn begin(&self) {
        self.rows_done.store(0, Ordering::Relaxed);
    }

    /// Notes rows as done.
    pub fn add_rows(&self, rows: u64) {
        self.rows_done.fetch_add(rows, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
