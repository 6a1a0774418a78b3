//! The error type of this crate.

use nix::libc::{EACCES, EILSEQ, EINVAL, ELOOP, ENAMETOOLONG, ENOENT, ENOTDIR, EPERM};
use quipu_calc::table::TableError;
use quipu_node::objects::ObjectError;
use quipu_spec::storage::COMMITTED_HINT;
use std::io;

/// Returns whether a file system has failed, as opposed to answering that a path is missing, forbidden or malformed.
pub fn is_storage_failure(error: &io::Error) -> bool {
    let answers = [ENOENT, ENOTDIR, EACCES, EPERM, ENAMETOOLONG, EINVAL, EILSEQ, ELOOP];
    error.raw_os_error().is_some_and(|code| !answers.contains(&code))
}

/// Why a dataset could not be read or written. Messages name options as the command line spells them.
#[derive(Debug, thiserror::Error)]
pub enum DatasetError {
    /// The options are invalid, or do not apply to these files.
    #[error("{message}")]
    InvalidOptions {
        /// The error message.
        message: String,
        /// Advice to the user on how to fix the options.
        hint: Option<&'static str>,
    },
    /// A file is damaged, exceeds a limit, or conflicts with the other files of its dataset.
    #[error("{message}")]
    InvalidData {
        /// The error message.
        message: String,
        /// Advice to the user on how to fix the error.
        hint: Option<&'static str>,
    },
    /// A directory or pattern yields no file, or a file that a manifest lists is missing.
    #[error("{message}")]
    NotFound {
        /// The error message, which names the missing file or pattern.
        message: String,
        /// Advice to the user on how to fix the error.
        hint: Option<&'static str>,
    },
    /// A file could not be read.
    #[error("read {path}: {error}")]
    Read {
        /// The path of the file that could not be read.
        path: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A file could not be written.
    #[error("write {path}: {error}")]
    Write {
        /// The path of the file that could not be written.
        path: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A request to an object store or web server failed.
    #[error("{url}: {error}")]
    Object {
        /// The URL of the requested object or prefix.
        url: String,
        /// The error of the request.
        error: ObjectError,
    },
    /// The schema or the rows of a table are invalid.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The temporary copy of an input could not be created.
    #[error("make a temporary file for {name}: {error}")]
    TemporaryFile {
        /// The name of the input that was to be copied.
        name: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The workers returned an invalid list of the files that they wrote.
    #[error("read the list of files that workers wrote: {0}")]
    FileList(String),
    /// The failed rows of a job could not be reproduced or written.
    #[error("write the rejects: {0}")]
    Rejects(String),
    /// Every attempt to commit failed because a concurrent run changed the manifest first.
    #[error("other runs keep changing the dataset in {root}")]
    Contended {
        /// The directory of the dataset.
        root: String,
    },
    /// The run is committed, but publishing one of its files or removing a replaced file failed.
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
            Self::Cleanup(_) => Some(COMMITTED_HINT),
            _ => None,
        }
    }

    /// Returns whether a file system has failed during a read.
    pub(crate) fn is_storage_failure(&self) -> bool {
        matches!(self, Self::Read { error, .. } if is_storage_failure(error))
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

    /// Wraps an error that occurred while the file `name` was decompressed, decoded or converted.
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
