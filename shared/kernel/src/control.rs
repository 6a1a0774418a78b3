//! Cancellation, deadline and progress of one run.

use quipu_spec::access::Namespace;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// Why a run must stop before its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupted {
    /// The caller cancelled the run.
    Cancelled,
    /// The run's deadline has passed.
    DeadlinePassed,
}

/// A handle through which a caller can cancel a running evaluation and read its progress.
#[derive(Debug, Default)]
pub struct RunControl {
    cancelled: AtomicBool,
    rows_done: AtomicU64,
    deadline: Option<Instant>,
    keeps_errors: bool,
    has_fixed_end: bool,
    namespace: Option<Namespace>,
}

impl RunControl {
    /// Creates a handle for a run that must finish by `deadline`.
    pub fn new(deadline: Option<Instant>) -> Self {
        Self { deadline, ..Self::default() }
    }

    /// Sets the namespace that the run belongs to. The namespace matters for WebAssembly modules: those of different
    /// namespaces are compiled concurrently.
    #[must_use]
    pub fn with_namespace(self, namespace: Namespace) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// Returns the name of the run's namespace, or an empty string if it has none.
    pub fn owner(&self) -> &str {
        self.namespace.as_ref().map_or("", Namespace::as_str)
    }

    /// Creates a handle for a run whose output lists every failed row with its error message.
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

    /// Sets whether the run renders all its rows, however large its output or its Parquet row group becomes.
    #[must_use]
    pub fn with_fixed_end(self, has_fixed_end: bool) -> Self {
        Self { has_fixed_end, ..self }
    }

    /// Returns whether the run renders all its rows, instead of leaving some to another shard.
    pub fn has_fixed_end(&self) -> bool {
        self.has_fixed_end
    }

    /// Returns the time by which the run must end.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Fails if the run was cancelled or its deadline has passed.
    pub fn check(&self) -> Result<(), Interrupted> {
        if self.is_cancelled() {
            return Err(Interrupted::Cancelled);
        }
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(Interrupted::DeadlinePassed),
            _ => Ok(()),
        }
    }

    /// Cancels the run. The run stops within a few rows.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    /// Returns whether the run was cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Returns the rows done so far.
    pub fn rows_done(&self) -> u64 {
        self.rows_done.load(Ordering::Relaxed)
    }

    /// Resets the progress when a run starts or restarts.
    pub fn begin(&self) {
        self.rows_done.store(0, Ordering::Relaxed);
    }

    /// Adds `rows` to the progress.
    pub fn add_rows(&self, rows: u64) {
        self.rows_done.fetch_add(rows, Ordering::Relaxed);
    }
}
