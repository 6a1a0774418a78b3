//! Cancellation, deadline and progress of one run.

use quipu_spec::access::Namespace;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// Why a run must stop before its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupted {
    /// The caller cancelled it.
    Cancelled,
    /// Its deadline has passed.
    DeadlinePassed,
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

    /// Sets whether the output lists every failed row.
    #[must_use]
    pub fn with_all_errors(self, keeps_errors: bool) -> Self {
        Self { keeps_errors, ..self }
    }

    /// Returns whether the output lists every failed row.
    pub fn keeps_errors(&self) -> bool {
        self.keeps_errors
    }

    /// When it must have ended.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Fails when the run is to end.
    pub fn check(&self) -> Result<(), Interrupted> {
        if self.is_cancelled() {
            return Err(Interrupted::Cancelled);
        }
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(Interrupted::DeadlinePassed),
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
    pub fn begin(&self) {
        self.rows_done.store(0, Ordering::Relaxed);
    }

    /// Notes rows as done.
    pub fn add_rows(&self, rows: u64) {
        self.rows_done.fetch_add(rows, Ordering::Relaxed);
    }
}
