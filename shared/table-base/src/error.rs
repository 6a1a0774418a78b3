//! Errors and warnings of a table as a whole. An error of one row is a [`quipu_spec::block::RowError`].

use quipu_kernel::budget::OverBudget;
use quipu_spec::dataset::run_of;

/// Why a table can't be read, or a schema can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// Reading the table failed with an I/O error.
    #[error("read the table: {0}")]
    Io(#[from] std::io::Error),
    /// A CSV file has no header record.
    #[error("the table is empty; a CSV file begins with a record that names its columns")]
    NoHeader,
    /// The first row of a CSV table has only numbers, so it is data and not a header.
    #[error(
        "the first row holds only numbers ({first}), and names no columns; --no-header takes it as data, and --skip-lines 1 --names A,B,.. gives names instead"
    )]
    NumbersAsHeader {
        /// The text of the first row, truncated for display.
        first: String,
    },
    /// A JSON-lines file has no records.
    #[error("the table is empty; JSON-lines has one object per line")]
    NoRecords,
    /// The header is not valid UTF-8; it may be UTF-16, for example.
    #[error("the table's header is not UTF-8{hint}; set the encoding with --encoding, such as windows-1252")]
    HeaderEncoding {
        /// A guess at the actual encoding.
        hint: &'static str,
    },
    /// The table has too many columns for a job's schema.
    #[error("the table has more than {max} columns")]
    TooManyColumns {
        /// The limit, [`super::COLUMNS_MAX`].
        max: usize,
    },
    /// The column names are too long for a job's schema.
    #[error("the names of the table's columns take more than {max} bytes")]
    HeaderTooLong {
        /// The limit, [`super::HEADER_BYTES_MAX`].
        max: usize,
    },
    /// A record is longer than [`super::RECORD_BYTES_MAX`].
    #[error("{record}, which begins at line {line}, is longer than {max} bytes; {hint}")]
    RecordTooLong {
        /// The record's name in the message: `row N`, counted from 1, or `the header`.
        record: String,
        /// The line number, counted from 1.
        line: u64,
        /// The maximum length of a record, in bytes.
        max: u64,
        /// The likely cause.
        hint: &'static str,
    },
    /// A block of rows is larger than [`super::BLOCK_BYTES_MAX`].
    #[error("rows {first} to {last} take more than {max} bytes; split long rows, or leave columns out")]
    BlockTooLong {
        /// First row of the block, from 1.
        first: u64,
        /// The row at which the block exceeded the limit, from 1.
        last: u64,
        /// The maximum size of a block, in bytes.
        max: u64,
    },
    /// None of the lines that inference sampled is a JSON object.
    #[error("line {line} is not a JSON object: {reason}; JSON-lines has one object per line")]
    NotJsonLines {
        /// The first line that is not a JSON object, counted from 1.
        line: u64,
        /// The parser's message.
        reason: String,
    },
    /// The given delimiter is not allowed in CSV.
    #[error("the delimiter {} can't separate columns; it is one ASCII character, and no quote or line end", .delimiter.escape_ascii())]
    BadDelimiter {
        /// The rejected delimiter.
        delimiter: u8,
    },
    /// The value of `--types` does not have the form `NAME=TYPE,...`.
    #[error("--types: {part:?} is not NAME=TYPE")]
    BadTypes {
        /// The malformed entry.
        part: String,
    },
    /// `--types` names a type that does not exist.
    #[error(
        "--types: {ty:?} of column {column:?} is not a type; the types are int, float, boolean, string, date, \
         timestamp, decimal, and decimal(2) with two decimal places"
    )]
    UnknownType {
        /// The name of the column.
        column: String,
        /// The type name given in `--types`.
        ty: String,
    },
    /// `--types` names a column that the table does not have.
    #[error("--types: the table has no column {column:?}{nearest}; it has {columns}")]
    UnknownColumn {
        /// The column name given in `--types`.
        column: String,
        /// `; did you mean ...?`, if a column has a similar name.
        nearest: String,
        /// The columns of the table.
        columns: String,
    },
    /// A column appears twice in `--types`.
    #[error("--types: column {column:?} is given twice")]
    TypeGivenTwice {
        /// The name of the column.
        column: String,
    },
    /// The name of a computed column is already used by a column of the table.
    #[error("the table has a column {name:?} already; choose another name for the result with --as")]
    OutputNameTaken {
        /// The conflicting name.
        name: String,
    },
    /// The name of a computed column is invalid.
    #[error("{name:?} can't name the result: {reason}; choose another with --as")]
    OutputName {
        /// The invalid name.
        name: String,
        /// Why the name is invalid.
        reason: &'static str,
    },
    /// A columnar file was given to a reader of text.
    #[error("{format} is not a text format, and has no sequential records")]
    NotText {
        /// The file's format.
        format: &'static str,
    },
    /// A columnar file is malformed, or exceeds a limit.
    #[error("the table is not valid {format}: {reason}")]
    Columnar {
        /// The expected format.
        format: &'static str,
        /// What is wrong with the file.
        reason: String,
    },
    /// `--types` asks for a type that the file's values can't be read as.
    #[error("--types: column {column:?} is {stored} in the file, which can't be read as {ty}")]
    TypeOfFile {
        /// The name of the column.
        column: String,
        /// The column's type in the file.
        stored: String,
        /// The type given in `--types`.
        ty: &'static str,
    },
    /// A formula reads a column whose type formulas do not support.
    #[error(
        "column {column:?} is {stored}, which a formula can't read; leave it out, or if it is a struct or list, name a value within it (geo.lat, tags.0)"
    )]
    Unreadable {
        /// The name of the column.
        column: String,
        /// The column's type in the file.
        stored: String,
    },
    /// The output is text, but a column's type has no text representation.
    #[error("column {column:?} is {stored}, which has no text; write {format}")]
    NoText {
        /// The name of the column.
        column: String,
        /// The column's type in the file.
        stored: String,
        /// An output format that can hold the column.
        format: &'static str,
    },
    /// The sizes that the file declares exceed the memory budget.
    #[error(transparent)]
    Memory(#[from] OverBudget),
    /// The table's file was modified after the job was submitted.
    #[error("the file was written to after the job was submitted, and its result would mix both versions")]
    Changed,
    /// The columns of a file do not match the schema that the job was submitted with.
    #[error("the file has the columns {found}, and not those that the job was made for; submit it again")]
    OtherColumns {
        /// The file's columns.
        found: String,
    },
    /// The files of a dataset are inconsistent.
    #[error("{0}")]
    Parts(String),
    /// An error occurred in one file (part) of a dataset.
    #[error("{part}: {error}{}", overwrite_note(part, error))]
    InPart {
        /// The part's name.
        part: String,
        /// The underlying error.
        error: Box<TableError>,
    },
    /// The schema is invalid: inference could not have produced it.
    #[error("the table's schema is not valid: {reason}")]
    BadSchema {
        /// What is wrong with the schema.
        reason: String,
    },
}

impl TableError {
    /// Attributes the error to the dataset file named `part`. Out-of-memory errors are returned unchanged.
    pub fn in_part(self, part: &str) -> Self {
        match self {
            Self::Memory(_) | Self::InPart { .. } => self,
            error => Self::InPart { part: part.to_owned(), error: Box::new(error) },
        }
    }

    /// Returns the underlying error, without the [`Self::InPart`] wrapper that names a file.
    pub fn cause(&self) -> &Self {
        if let Self::InPart { error, .. } = self { error } else { self }
    }
}

/// Returns the likely cause if `error` says that `part`, a file of a dataset, is missing.
fn overwrite_note(part: &str, error: &TableError) -> &'static str {
    match error {
        TableError::Io(error) if error.kind() == std::io::ErrorKind::NotFound && run_of(part).is_some() => {
            "; if the dataset was overwritten after this job listed its files, start a new job"
        }
        _ => "",
    }
}

/// A warning that a table may be read differently from how the user intends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableWarning {
    /// The header of the column that the warning is about. The warning applies only to jobs that read that column.
    /// `None` if the warning is about the whole table.
    pub column: Option<String>,
    /// The warning's message, which states the cause and the remedy.
    pub text: String,
}

/// Maximum number of characters of a cell or name that a message shows.
const SHOWN_CHARS: usize = 40;

/// Formats text for a message: quoted, escaped and truncated.
pub fn shorten(text: &[u8]) -> String {
    // A cell may be megabytes long, so decode only enough bytes for `SHOWN_CHARS` characters of up to four bytes each.
    let head = String::from_utf8_lossy(&text[..text.len().min(4 * SHOWN_CHARS)]);
    let cut = head.chars().count() > SHOWN_CHARS || text.len() > 4 * SHOWN_CHARS;
    let shown: String = head.chars().take(SHOWN_CHARS).collect();
    format!("{shown:?}{}", if cut { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::{TableError, shorten};
    use std::io::ErrorKind::{NotFound, PermissionDenied};

    #[test]
    fn only_a_missing_file_of_a_dataset_suggests_an_overwrite() {
        let own = format!("d/quipu-{:032}-0.csv", 7);
        let messages = [(&*own, NotFound), (&own, PermissionDenied), ("d/a.csv", NotFound)]
            .map(|(part, kind)| TableError::Io(kind.into()).in_part(part).to_string());
        assert_eq!(messages.map(|message| message.contains("overwritten")), [true, false, false]);
    }

    #[test]
    fn cells_in_messages_are_escaped_and_truncated() {
        assert_eq!(shorten(b"a\"b\x1b"), r#""a\"b\u{1b}""#);
        assert_eq!(shorten(&[b'x'; 40]), format!("{:?}", "x".repeat(40)));
        assert_eq!(shorten(&[b'x'; 41]), format!("{:?}...", "x".repeat(40)));
        assert_eq!(shorten("é".repeat(1000).as_bytes()), format!("{:?}...", "é".repeat(40)));
    }
}
