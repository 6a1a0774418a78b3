//! The errors of compiling a job and of running a shard.

use quipu_formula::FormulaError;
use quipu_kernel::budget::OverBudget;
use quipu_kernel::control::Interrupted;
use quipu_reduce::ReduceError;
use quipu_spec::error::{Code, ErrorKind, FormulaPosition, ServiceError};
use quipu_table::TableError;

/// The reason why a job spec does not compile.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CompileError {
    /// One of the job's formulas is invalid.
    #[error("{error}")]
    Formula {
        /// The formula.
        text: String,
        /// The formula's error.
        error: FormulaError,
    },
    /// Another part of the spec is invalid.
    #[error("{message}")]
    Spec {
        /// The machine-readable error code.
        code: Code,
        /// The human-readable message.
        message: String,
    },
}

impl From<CompileError> for ServiceError {
    fn from(error: CompileError) -> Self {
        let (text, error) = match error {
            CompileError::Formula { text, error } => (text, error),
            CompileError::Spec { code, message } => return Self::new(code, message),
        };
        let location =
            error.line.zip(error.column).map(|(line, column)| FormulaPosition { formula: text, line, column });
        Self::new(error.code, error.message).with_kind(ErrorKind::Invalid).at(location)
    }
}

impl CompileError {
    /// Returns the machine-readable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Formula { error, .. } => error.code,
            Self::Spec { code, .. } => *code,
        }
    }
}

/// The reason why an attempt to run a shard ended without output.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The attempt was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The job's deadline has passed.
    #[error("the deadline has passed")]
    DeadlinePassed,
    /// The job does not compile on this node.
    #[error(transparent)]
    Compile(#[from] CompileError),
    /// The shard exceeds the memory budget.
    #[error("rows {first} and later need more memory than a worker has: {over}")]
    Memory {
        /// The number of the shard's first row, counted from 1.
        first: u64,
        /// The allocation that exceeded the budget.
        over: OverBudget,
    },
    /// The table is damaged. Every worker that reads it would fail.
    #[error("{0}")]
    Table(String),
    /// The table's file was modified after the job was submitted.
    #[error("{0}")]
    Changed(String),
    /// The shard exceeds the job's limit on groups.
    #[error("{0}")]
    Groups(ReduceError),
    /// The table of a lookup is invalid.
    #[error("{0}")]
    Lookup(CompileError),
    /// A value does not fit the type of its output column.
    #[error("{0}")]
    Output(String),
    /// The input can't be read.
    #[error("{0}")]
    Input(String),
}

impl RunError {
    /// Converts an error from reading the local file at `path`.
    pub fn from_file_error(path: &str, error: TableError) -> Self {
        let variant = if matches!(error, TableError::Changed) { Self::Changed } else { Self::Input };
        variant(error.in_part(path).to_string())
    }

    /// Converts a table error whose message already contains the file's path.
    pub fn from_table_error(error: TableError) -> Self {
        match error.cause() {
            TableError::Changed => Self::Changed(error.to_string()),
            TableError::Io(_) => Self::Input(error.to_string()),
            _ => Self::Table(error.to_string()),
        }
    }

    /// Returns the error code if every retry would fail in the same way, so that the job can fail at once. Returns
    /// `None` for other errors.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Memory { .. } => Some(Code::WorkerMemory),
            Self::Table(_) => Some(Code::UnreadableTable),
            Self::Lookup(error) => Some(error.code()),
            Self::Changed(_) => Some(Code::TableChanged),
            Self::Groups(error) => Some(error.code()),
            Self::Output(_) => Some(Code::WrongType),
            Self::Cancelled | Self::DeadlinePassed | Self::Compile(_) | Self::Input(_) => None,
        }
    }
}

/// The error of one step of a shard. The caller adds the shard's row range to a memory error.
pub(crate) enum StepError {
    Memory(OverBudget),
    Run(RunError),
}

impl From<OverBudget> for StepError {
    fn from(over: OverBudget) -> Self {
        Self::Memory(over)
    }
}

impl From<Interrupted> for RunError {
    fn from(reason: Interrupted) -> Self {
        match reason {
            Interrupted::Cancelled => Self::Cancelled,
            Interrupted::DeadlinePassed => Self::DeadlinePassed,
        }
    }
}

impl From<Interrupted> for StepError {
    fn from(reason: Interrupted) -> Self {
        Self::Run(reason.into())
    }
}

impl From<RunError> for StepError {
    fn from(error: RunError) -> Self {
        Self::Run(error)
    }
}

/// Converts an error from reading a dataset. No path is added, because the error already names the affected file.
impl From<TableError> for StepError {
    fn from(error: TableError) -> Self {
        if let TableError::Memory(over) = error {
            return Self::Memory(over);
        }
        Self::Run(RunError::from_table_error(error))
    }
}
