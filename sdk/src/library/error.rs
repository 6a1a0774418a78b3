//! Errors of the library.

use quipu_api::service::ServiceError;

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument of a builder can't be read; nothing was submitted.
    #[error("{what} {text:?}: {problem}")]
    Argument {
        /// Which argument.
        what: &'static str,
        /// The given text.
        text: String,
        /// The problem.
        problem: String,
    },
    /// The cluster refused the job, or the job failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The embedded cluster did not start.
    #[error(transparent)]
    Start(#[from] crate::embedded::StartError),
    /// The cluster's answer is invalid: a defect.
    #[error("read results: {0}")]
    Results(String),
}
