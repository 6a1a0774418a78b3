//! Errors of axes and draws.

/// Why axes or draws are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// An axis that can't be read, or has no sensible values.
    #[error("axis {input:?}: {problem}")]
    Axis {
        /// The text, or the variable's name.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// A draw that can't be read, or has parameters that make no distribution.
    #[error("draw {input:?}: {problem}")]
    Draw {
        /// The text, or the variable's name.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// A correlation that can't be read, or is none of these draws.
    #[error("correlation {input:?}: {problem}")]
    Correlation {
        /// The text.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// Correlations that no variables can have.
    #[error(
        "the correlations of {name} with {others} contradict those of the others: no variables have them all (the \
         matrix is not positive definite); bring them nearer to 0"
    )]
    Contradiction {
        /// The first variable, in alphabetical order, that can't be had.
        name: String,
        /// Those before it that it is correlated with.
        others: String,
    },
    /// A name that a formula can't use.
    #[error("{name:?} can't be a variable: {problem}")]
    Name {
        /// The text as it was given.
        name: String,
        /// Why not.
        problem: String,
    },
    /// Two axes or draws of one name.
    #[error("variable {0} is given twice; rename one of the two")]
    Repeated(String),
    /// No axis or draw.
    #[error("no {0} is given; at least one is needed")]
    Missing(&'static str),
    /// Too many of something.
    #[error("{found} {what}; at most {max} are allowed")]
    TooMany {
        /// The kind of things that are too many.
        what: &'static str,
        /// How many were asked for, as text because it may not fit a number.
        found: String,
        /// The limit.
        max: u64,
    },
}
