//! Errors of axes and draws.

/// Why axes or draws are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// An axis that cannot be parsed, or has no valid points.
    #[error("axis {input:?}: {problem}")]
    Axis {
        /// The text, or the variable's name.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// A draw that cannot be parsed, or has invalid parameters.
    #[error("draw {input:?}: {problem}")]
    Draw {
        /// The text, or the variable's name.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// A correlation that cannot be parsed, or does not fit the draws.
    #[error("correlation {input:?}: {problem}")]
    Correlation {
        /// The text.
        input: String,
        /// The problem and its solution.
        problem: String,
    },
    /// Correlations that are jointly impossible.
    #[error(
        "the correlations of {name} with {others} contradict those of the others: no variables have them all (the \
         matrix is not positive definite); bring them nearer to 0"
    )]
    Contradiction {
        /// The first variable, in alphabetical order, whose correlations are impossible.
        name: String,
        /// The earlier variables that it is correlated with.
        others: String,
    },
    /// A name that a formula can't use.
    #[error("{name:?} can't be a variable: {problem}")]
    Name {
        /// The text as it was given.
        name: String,
        /// The reason.
        problem: String,
    },
    /// Two axes or draws with the same name.
    #[error("variable {0} is given twice; rename one of the two")]
    Repeated(String),
    /// No axis or draw.
    #[error("no {0} is given; at least one is needed")]
    Missing(&'static str),
    /// A count exceeds its limit.
    #[error("{found} {what}; at most {max} are allowed")]
    TooMany {
        /// What was counted.
        what: &'static str,
        /// The requested count, as text because it may overflow an integer.
        found: String,
        /// The limit.
        max: u64,
    },
}
