//! Why results cannot be written in a format.

use std::io;

/// Results do not fit the output format. Encoders return it inside an [`io::Error`] of kind `InvalidInput`.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// There are more rows than a sheet has.
    #[error("an xlsx sheet holds at most 1,048,576 rows, including the header")]
    SheetRows,
    /// There are more columns than a sheet has.
    #[error("an xlsx sheet holds at most 16,384 columns, and the result has {0}")]
    SheetColumns(usize),
    /// A text is longer than a cell may be.
    #[error("row {row}, column {column:?}: an xlsx cell holds at most 32,767 characters")]
    CellLength {
        /// The row from 1, or 0 for the header.
        row: u32,
        /// The name of the column.
        column: String,
    },
    /// The job's spec does not compile here, so the types of its stored text are unknown.
    #[error("find the column types of the job: {0}")]
    UnknownTypes(String),
    /// The plain format has no quotes, so its text cannot be split into rows and columns.
    #[error("column {0:?} is text, and the plain format does not mark where a text ends")]
    PlainText(String),
    /// The results list the files that workers wrote.
    #[error("the job wrote its rows to a directory, and its result is the list of those files")]
    FileList,
    /// A page that was copied from the input cannot be decompressed.
    #[error("{0}")]
    DamagedInput(String),
    /// A stored row or column does not fit the output.
    #[error("convert the stored rows: {0}")]
    Conversion(String),
}

impl EncodeError {
    /// Returns the error that `error` carries, if it is of this type.
    pub fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns what the user can do about the error.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::SheetRows => "filter or group the rows, or write CSV or Parquet",
            Self::SheetColumns(_) | Self::CellLength { .. } => "choose columns with --select, or write CSV or Parquet",
            Self::DamagedInput(_) => "restore the input file, or leave the column out with --select",
            Self::FileList => "read the directory with `quipu map`",
            Self::UnknownTypes(_) | Self::PlainText(_) | Self::Conversion(_) => {
                "write the result in its stored format, or submit the job again with --rows-as"
            }
        }
    }
}

impl From<EncodeError> for io::Error {
    fn from(error: EncodeError) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

pub(crate) fn unconvertible(error: impl ToString) -> io::Error {
    EncodeError::Conversion(error.to_string()).into()
}
