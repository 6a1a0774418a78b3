//! Errors of the library.

use quipu_api::service::{Code, CodeText, ServiceError};
use quipu_calc::result_list::parse_results;

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument of a builder could not be parsed. Nothing was submitted.
    #[error("{what} {text:?}: {problem}")]
    Argument {
        /// The kind of argument, such as `axis`.
        what: &'static str,
        /// The given text.
        text: String,
        /// Why the text is invalid.
        problem: String,
    },
    /// The cluster refused the job, or the job failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The embedded cluster did not start.
    #[error(transparent)]
    Start(#[from] crate::embedded::StartError),
    /// The cluster's response is invalid, which indicates a bug.
    #[error("read results: {0}")]
    Results(String),
}

impl Error {
    /// Returns the code that the HTTP API uses for this error, or `None` if the error does not concern a job.
    pub fn code(&self) -> Option<CodeText> {
        let code = match self {
            Self::Service(error) => return Some(error.code.clone()),
            Self::Argument { what: "axis", .. } => Code::BadAxis,
            Self::Argument { what: "draw" | "correlation", .. } => Code::BadDraw,
            Self::Argument { what: "reductions", text, .. } => parse_results(text).err()?.code(),
            Self::Argument { .. } => Code::BadField,
            Self::Start(_) | Self::Results(_) => return None,
        };
        Some(code.into())
    }

    /// Like [`Self::code`], but for a refused workbook returns the code that its first mistake has in a query.
    pub fn query_code(&self) -> Option<CodeText> {
        self.code().map(|code| code.query_code().map_or(code, CodeText::from))
    }
}
