//! The error type of this crate.

use quipu_calc::program::CompileError;
use quipu_calc::table::TableError;
use quipu_dataset::DatasetError;
use quipu_node::files::SharedFileError;
use quipu_node::objects::ObjectError;
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use std::fmt::Display;
use std::io;

/// Why a query could not be planned. Error messages refer to options by their command-line names.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PlanError {
    /// The query or one of its tables is invalid.
    #[error("{error}")]
    Input {
        /// The underlying error.
        error: ServiceError,
        /// A suggested fix.
        hint: Option<&'static str>,
    },
    /// The cluster or the job compiler rejected the query.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

impl PlanError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self::Input { error: ServiceError::new(code, message), hint: None }
    }

    pub(crate) fn read(path: &dyn Display, error: io::Error) -> Self {
        DatasetError::Read { path: path.to_string(), error }.into()
    }

    /// Converts an error from lowering a query to a job spec. A conflict between the query's fields is reported as
    /// invalid input, not as a compiler error.
    pub(crate) fn from_lowering(error: CompileError) -> Self {
        if error.code() == Code::BadField { Self::Input { error: error.into(), hint: None } } else { error.into() }
    }

    pub(crate) fn with_hint(self, hint: &'static str) -> Self {
        let (Self::Input { error, .. } | Self::Service(error)) = self;
        Self::Input { error, hint: Some(hint) }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        let (Self::Input { error, .. } | Self::Service(error)) = self;
        error.kind
    }

    pub(crate) fn replacing(mut self, from: &str, to: &str) -> Self {
        let (Self::Input { error, .. } | Self::Service(error)) = &mut self;
        error.message = error.message.replace(from, to);
        self
    }
}

impl From<CompileError> for PlanError {
    fn from(error: CompileError) -> Self {
        Self::Service(error.into())
    }
}

impl From<PlanError> for ServiceError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Input { error, hint: Some(hint) } => {
                Self { message: format!("{}; {hint}", error.message), ..error }
            }
            PlanError::Input { error, hint: None } | PlanError::Service(error) => error,
        }
    }
}

impl From<DatasetError> for PlanError {
    fn from(error: DatasetError) -> Self {
        let (code, kind) = classify(&error);
        Self::Input { hint: error.hint(), error: ServiceError::new(code, error.to_string()).with_kind(kind) }
    }
}

fn classify(error: &DatasetError) -> (Code, ErrorKind) {
    let unreadable = |kind| (Code::UnreadableTable, kind);
    let is_refusal = |error: &io::Error| {
        error.get_ref().and_then(|cause| cause.downcast_ref()).is_some_and(SharedFileError::is_refusal)
    };
    match error {
        DatasetError::InvalidOptions { .. } => (Code::BadField, ErrorKind::Usage),
        DatasetError::InvalidData { .. } => unreadable(ErrorKind::Invalid),
        DatasetError::Read { error, .. } if is_refusal(error) => (Code::SharedPathsOff, ErrorKind::Forbidden),
        DatasetError::NotFound { .. } | DatasetError::Read { .. } => unreadable(ErrorKind::NotFound),
        DatasetError::Object { error, .. } => match error {
            ObjectError::BadUrl(_) => (Code::BadField, ErrorKind::Usage),
            ObjectError::NotFound => unreadable(ErrorKind::NotFound),
            ObjectError::NotAllowed { .. } | ObjectError::PrivateHost(_) => (Code::UrlNotAllowed, ErrorKind::Forbidden),
            ObjectError::Denied(_) | ObjectError::NoCredentials(_) => unreadable(ErrorKind::Forbidden),
            ObjectError::Changed => (Code::TableChanged, ErrorKind::Conflict),
            ObjectError::NoRanges
            | ObjectError::NoConditions
            | ObjectError::WrongRegion(_)
            | ObjectError::UnreadableKey(_)
            | ObjectError::Unavailable(_) => unreadable(ErrorKind::Unreachable),
        },
        DatasetError::Table(error) => match error.cause() {
            TableError::Io(_) => unreadable(ErrorKind::NotFound),
            TableError::OutputNameTaken { .. } | TableError::OutputName { .. } => (Code::BadName, ErrorKind::Usage),
            TableError::BadDelimiter { .. }
            | TableError::BadTypes { .. }
            | TableError::UnknownType { .. }
            | TableError::TypeOfFile { .. }
            | TableError::UnknownColumn { .. }
            | TableError::TypeGivenTwice { .. } => (Code::BadSchema, ErrorKind::Usage),
            _ => unreadable(ErrorKind::Invalid),
        },
        DatasetError::Cleanup(cause) => classify(cause),
        DatasetError::Write { .. }
        | DatasetError::TemporaryFile { .. }
        | DatasetError::FileList(_)
        | DatasetError::Rejects(_) => unreadable(ErrorKind::Internal),
        DatasetError::Contended { .. } => unreadable(ErrorKind::Busy),
        DatasetError::Cancelled => (Code::Cancelled, ErrorKind::Cancelled),
    }
}
