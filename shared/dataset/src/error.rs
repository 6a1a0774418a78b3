//! The error type of this crate.

use quipu_calc::table::TableError;
use quipu_node::objects::ObjectError;
use std::io;

/// Why a dataset could not be read or written. Messages name options as the command line spells them.
#[derive(Debug, thiserror::Error)]
pub enum DatasetError {
    /// The options are invalid, or do not apply to these files.
    #[error("{message}")]
    InvalidOptions {
        /// What is wrong.
        message: String,
        /// What to do about it.
        hint: Option<&'static str>,
    },
    /// A file is damaged, exceeds a limit, or conflicts with the other files of its dataset.
    #[error("{message}")]
    InvalidData {
        /// What is wrong.
        message: String,
        /// What to do about it.
        hint: Option<&'static str>,
    },
    /// A directory or pattern yields no file, or a file that a manifest lists is missing.
    #[error("{message}")]
    NotFound {
        /// What is missing.
        message: String,
        /// What to do about it.
        hint: Option<&'static str>,
    },
    /// A file could not be read.
    #[error("read {path}: {error}")]
    Read {
        /// The file.
        path: String,
        /// The cause.
        error: io::Error,
    },
    /// A file could not be written.
    #[error("write {path}: {error}")]
    Write {
        /// The file.
        path: String,
        /// The cause.
        error: io::Error,
    },
    /// A request to an object store or web server failed.
    #[error("{url}: {error}")]
    Object {
        /// The object or prefix.
        url: String,
        /// The cause.
        error: ObjectError,
    },
    /// The schema or the rows of a table are invalid.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The temporary copy of an input could not be created.
    #[error("make a temporary file for {name}: {error}")]
    TemporaryFile {
        /// The input.
        name: String,
        /// The cause.
        error: io::Error,
    },
    /// The workers returned an invalid list of the files that they wrote.
    #[error("read the list of files that workers wrote: {0}")]
    FileList(String),
    /// The failed rows of a job could not be reproduced or written.
    #[error("find the rows that failed: {0}")]
    Rejects(String),
    /// Every attempt to commit lost to a concurrent run.
    #[error("other runs keep changing the dataset in {root}")]
    Contended {
        /// The directory of the dataset.
        root: String,
    },
    /// The run is committed, but one of its files could not be published, or a replaced one could not be removed.
    #[error(transparent)]
    Cleanup(Box<DatasetError>),
    /// [`Cancel::cancel`](crate::Cancel::cancel) was called.
    #[error("interrupted")]
    Cancelled,
}

impl DatasetError {
    /// Returns what the user can do about the error, if the message does not say it.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::InvalidOptions { hint, .. } | Self::InvalidData { hint, .. } | Self::NotFound { hint, .. } => *hint,
            Self::Cleanup(_) => Some(
                "the rows are committed, so do not repeat the run; `quipu dataset clean` publishes them and removes old files",
            ),
            _ => None,
        }
    }

    pub(crate) fn options(message: impl Into<String>) -> Self {
        Self::InvalidOptions { message: message.into(), hint: None }
    }

    pub(crate) fn data(message: impl Into<String>) -> Self {
        Self::InvalidData { message: message.into(), hint: None }
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::NotFound { message: message.into(), hint: None }
    }

    pub(crate) fn object(url: &str, error: ObjectError) -> Self {
        match error {
            ObjectError::BadUrl(_) => Self::options(error.to_string()),
            _ => Self::Object { url: url.to_owned(), error },
        }
    }

    pub(crate) fn read(path: &str, error: io::Error) -> Self {
        Self::object_or(path, error, |error| Self::Read { path: path.to_owned(), error })
    }

    pub(crate) fn write(path: &str, error: io::Error) -> Self {
        Self::object_or(path, error, |error| Self::Write { path: path.to_owned(), error })
    }

    /// An error while a file is decompressed, decoded or converted.
    pub(crate) fn convert(name: &str, error: io::Error) -> Self {
        Self::object_or(name, error, |error| match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::data(format!("{name}: {error}; is the file truncated?")),
            _ => Self::data(format!("{name}: {error}")),
        })
    }

    /// Unwraps the object store's error if `error` carries one, and calls `otherwise` if not.
    fn object_or(url: &str, error: io::Error, otherwise: impl FnOnce(io::Error) -> Self) -> Self {
        error.downcast().map_or_else(otherwise, |error| Self::object(url, error))
    }
}
