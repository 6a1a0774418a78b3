//! The errors for results that cannot be written in the requested output format.

use std::io;

/// Results do not fit the output format. Encoders return it inside an [`io::Error`] of kind `InvalidInput`.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// The result has more rows than an xlsx sheet can hold.
    #[error("an xlsx sheet holds at most 1,048,576 rows, including the header")]
    SheetRows,
    /// The result has more columns than an xlsx sheet can hold.
    #[error("an xlsx sheet holds at most 16,384 columns, and the result has {0}")]
    SheetColumns(usize),
    /// A string is longer than an xlsx cell can hold.
    #[error("row {row}, column {column:?}: an xlsx cell holds at most 32,767 characters")]
    CellLength {
        /// The row number, counted from 1; 0 is the header.
        row: u32,
        /// The name of the column.
        column: String,
    },
    /// The job's spec does not compile in this process, so the column types of its stored text results are unknown.
    #[error("find the column types of the job: {0}")]
    UnknownTypes(String),
    /// The named column is text and is stored in the plain format, which has no quoting, so the results cannot be split
    /// into rows and columns.
    #[error("column {0:?} is text, and the plain format does not mark where a text ends")]
    PlainText(String),
    /// The job's result is a list of the files that workers wrote, so it has no rows to convert.
    #[error("the job wrote its rows to a directory, and its result is the list of those files")]
    FileList,
    /// A Parquet page that was copied from the input cannot be decompressed, or a copied JSON value is not UTF-8.
    #[error("{0}")]
    DamagedInput(String),
    /// A stored row or column cannot be converted to the output format.
    #[error("convert the stored rows: {0}")]
    Conversion(String),
}

impl EncodeError {
    /// Returns the `EncodeError` that the I/O `error` wraps, if any.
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
