//! The errors of reductions. A row whose value has the wrong type is reported as a `RowError` instead.

use super::limits::{BINS_MAX, DISTINCT_EXACT_MAX, PARTIAL_BYTES_MAX, REDUCTIONS_MAX};
use quipu_spec::error::Code;

/// An error in parsing reductions, merging a partial or computing a result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReduceError {
    /// No reduction was given.
    #[error("no reduction given; write for example sum,mean")]
    Empty,
    /// The job has more reductions than are allowed.
    #[error("{0} reductions in one job; at most {REDUCTIONS_MAX} are allowed")]
    TooMany(usize),
    /// The name of a reduction is unknown.
    #[error("unknown reduction {name:?}{hint}; known are {known}")]
    Unknown {
        /// The unknown name, as the user wrote it.
        name: String,
        /// A suggestion of a similar name, or an empty string.
        hint: String,
        /// The names of all reductions.
        known: &'static str,
    },
    /// The list of reductions has unbalanced parentheses or an empty entry.
    #[error("can't read the reductions {text:?}: {problem}")]
    Syntax {
        /// The list of reductions, as the user wrote it.
        text: String,
        /// A description of the syntax error.
        problem: String,
    },
    /// A reduction has invalid arguments.
    #[error("{reduction}: {problem}")]
    Argument {
        /// Name of the reduction.
        reduction: &'static str,
        /// What is wrong with the arguments, and how to fix them.
        problem: String,
    },
    /// Two results have the same name.
    #[error("{0} is asked for twice; each result of a job has one name, so leave one out")]
    Repeated(String),
    /// A histogram has more bins than are allowed.
    #[error("histogram: {0} bins; at most {BINS_MAX} are allowed")]
    TooManyBins(u64),
    /// An exact `distinct` count was requested, but the number of distinct values exceeds the limit for exact counting.
    #[error(
        "distinct can't be exact for more than {DISTINCT_EXACT_MAX} values; leave out --exact for an estimate, or count \
         the rows that --by gives"
    )]
    NeverExact,
    /// A result was requested that needs another pass over the rows.
    #[error("{0} takes further passes over the same rows, which only a job makes")]
    NeedsPasses(&'static str),
    /// The result rows of a grouped job exceed this many bytes.
    #[error("the rows of the groups take more than {0} bytes")]
    ResultTooLarge(u64),
    /// Exact results were requested without any reduction.
    #[error("--exact is about reductions, and none is given; add for example --reduce sum,mean")]
    ExactWithoutReductions,
    /// A sum of integers is outside the range of `i64`.
    #[error(
        "the {reduction} is {value}, which is outside the range of an int (64 bits); write float(..) around its argument"
    )]
    IntOverflow {
        /// Name of the reduction.
        reduction: &'static str,
        /// The exact value.
        value: i128,
    },
    /// A sum of decimals needs more than 38 digits.
    #[error("the {0} needs more than 38 digits; round the formula's value to the decimal places that count")]
    DecimalOverflow(&'static str),
    /// A sum or mean received decimals in some rows and floats in others, so its result has no single type.
    #[error("the {0} mixes decimals and floats; write dec(..) or float(..) around the formula")]
    DecimalsAndFloats(&'static str),
    /// The job has more groups than its limit allows.
    #[error("there are more than {0} groups (limits.formula.groups_max); raise it, or use keys with fewer values")]
    TooManyGroups(u64),
    /// The results cannot be written in the job's output format.
    #[error("write the groups: {0}")]
    Write(String),
    /// Groups could not be written to storage, or read back.
    #[error("{message}")]
    Storage {
        /// The error code.
        code: Code,
        /// The message for the user.
        message: String,
    },
    /// A formula over aggregates fails, or an aggregate of a group overflows.
    #[error("{message}")]
    Formula {
        /// The code of the error.
        code: Code,
        /// The result's name and the error.
        message: String,
    },
    /// Two partials cannot be merged, because they have different reductions or inputs.
    #[error("a partial of other reductions or inputs can't be merged")]
    Mismatch,
    /// Two partials that are being merged cover the same rows.
    #[error("rows from {row} on are in two partials")]
    Overlap {
        /// The first repeated row.
        row: u64,
    },
    /// The bytes are not a valid partial.
    #[error("read partial: {0}")]
    Corrupt(&'static str),
    /// A partial was written in an encoding version that this build does not read.
    #[error("read partial: its version is {found}, this node reads version {known}")]
    Version {
        /// The version of the partial.
        found: u8,
        /// The encoding version that this build reads.
        known: u8,
    },
    /// A partial exceeds its size limit.
    #[error("the reductions of a column keep {0} bytes; at most {PARTIAL_BYTES_MAX} are allowed")]
    TooLarge(usize),
}

impl ReduceError {
    pub(super) const DAMAGED: Self = Self::Corrupt("it is cut short or damaged");

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Empty
            | Self::TooMany(_)
            | Self::Syntax { .. }
            | Self::Argument { .. }
            | Self::TooManyBins(_)
            | Self::ExactWithoutReductions => Code::BadReduction,
            Self::NeverExact | Self::NeedsPasses(_) => Code::NeverExact,
            Self::ResultTooLarge(_) | Self::TooLarge(_) => Code::JobMemory,
            Self::TooManyGroups(_) => Code::TooManyGroups,
            Self::Storage { code, .. } | Self::Formula { code, .. } => *code,
            Self::Write(_) => Code::ColumnWithoutForm,
            Self::Unknown { .. } => Code::UnknownReduction,
            Self::Repeated(_) => Code::RepeatedReduction,
            Self::IntOverflow { .. } => Code::IntOverflow,
            Self::DecimalOverflow(_) => Code::DecimalOverflow,
            Self::DecimalsAndFloats(_) => Code::WrongType,
            Self::Mismatch | Self::Overlap { .. } | Self::Corrupt(_) | Self::Version { .. } => Code::BadPartial,
        }
    }
}
