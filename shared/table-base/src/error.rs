//! Errors and warnings of a table as a whole. An error of one row is a [`quipu_spec::block::RowError`].

use quipu_kernel::budget::OverBudget;

/// Why a table can't be read, or a schema can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The reader failed.
    #[error("read the table: {0}")]
    Io(#[from] std::io::Error),
    /// A CSV file has no header record.
    #[error("the table is empty; a CSV file begins with a record that names its columns")]
    NoHeader,
    /// The first row of a CSV table is data.
    #[error(
        "the first row holds only numbers ({first}), and names no columns; --no-header takes it as data, and --skip-lines 1 --names A,B,.. gives names instead"
    )]
    NumbersAsHeader {
        /// The row, truncated.
        first: String,
    },
    /// A JSON-lines file has no records.
    #[error("the table is empty; JSON-lines has one object per line")]
    NoRecords,
    /// The header is in UTF-16 or another encoding than UTF-8.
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
    /// A record over [`super::RECORD_BYTES_MAX`].
    #[error("{record}, which begins at line {line}, is longer than {max} bytes; {hint}")]
    RecordTooLong {
        /// `row N`, counted from 1, or `the header`.
        record: String,
        /// The line number, counted from 1.
        line: u64,
        /// The limit.
        max: u64,
        /// The likely cause.
        hint: &'static str,
    },
    /// A block over [`super::BLOCK_BYTES_MAX`].
    #[error("rows {first} to {last} take more than {max} bytes; split long rows, or leave columns out")]
    BlockTooLong {
        /// First row of the block, from 1.
        first: u64,
        /// The row at which the block exceeded the limit, from 1.
        last: u64,
        /// The limit.
        max: u64,
    },
    /// No line of the sample is a JSON object.
    #[error("line {line} is not a JSON object: {reason}; JSON-lines has one object per line")]
    NotJsonLines {
        /// The first line that is not a JSON object, counted from 1.
        line: u64,
        /// The parser's message.
        reason: String,
    },
    /// A byte that can't be used as a delimiter.
    #[error("the delimiter {} can't separate columns; it is one ASCII character, and no quote or line end", .delimiter.escape_ascii())]
    BadDelimiter {
        /// The byte.
        delimiter: u8,
    },
    /// `--types` that is not `NAME=TYPE,...`.
    #[error("--types: {part:?} is not NAME=TYPE")]
    BadTypes {
        /// The malformed entry.
        part: String,
    },
    /// A type that does not exist.
    #[error(
        "--types: {ty:?} of column {column:?} is not a type; the types are int, float, boolean, string, date, \
         timestamp, decimal, and decimal(2) with two decimal places"
    )]
    UnknownType {
        /// The column.
        column: String,
        /// The given type.
        ty: String,
    },
    /// A column that the table does not have.
    #[error("--types: the table has no column {column:?}{nearest}; it has {columns}")]
    UnknownColumn {
        /// The text as it was given.
        column: String,
        /// `; did you mean ...?`, if a column has a similar name.
        nearest: String,
        /// The columns of the table.
        columns: String,
    },
    /// A column appears twice in `--types`.
    #[error("--types: column {column:?} is given twice")]
    TypeGivenTwice {
        /// The column.
        column: String,
    },
    /// The computed column has a name that is taken.
    #[error("the table has a column {name:?} already; choose another name for the result with --as")]
    OutputNameTaken {
        /// The name.
        name: String,
    },
    /// The computed column has no usable name.
    #[error("{name:?} can't name the result: {reason}; choose another with --as")]
    OutputName {
        /// The name.
        name: String,
        /// The problem.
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
        /// The problem.
        reason: String,
    },
    /// `--types` asks for a type that the file's values can't be read as.
    #[error("--types: column {column:?} is {stored} in the file, which can't be read as {ty}")]
    TypeOfFile {
        /// The column.
        column: String,
        /// The column's type in the file.
        stored: String,
        /// The given type.
        ty: &'static str,
    },
    /// A formula reads a column whose type formulas do not support.
    #[error(
        "column {column:?} is {stored}, which a formula can't read; name a value within a struct or list (geo.lat, tags.0), or leave it out"
    )]
    Unreadable {
        /// The column.
        column: String,
        /// The column's type in the file.
        stored: String,
    },
    /// The output is text, but a column's type has no text representation.
    #[error("column {column:?} is {stored}, which has no text; write {format}")]
    NoText {
        /// The column.
        column: String,
        /// The column's type in the file.
        stored: String,
        /// An output format that can hold the column.
        format: &'static str,
    },
    /// The sizes that the file declares exceed the memory budget.
    #[error(transparent)]
    Memory(#[from] OverBudget),
    /// A file that is read in place was written to.
    #[error("the file was written to after the job was submitted, and its result would mix both versions")]
    Changed,
    /// A CSV file has other columns than the job was made for.
    #[error("the file has the columns {found}, and not those that the job was made for; submit it again")]
    OtherColumns {
        /// The file's columns.
        found: String,
    },
    /// The parts of a dataset are inconsistent.
    #[error("{0}")]
    Parts(String),
    /// The error of one part of a dataset.
    #[error("{part}: {error}")]
    InPart {
        /// The part's name.
        part: String,
        /// The underlying error.
        error: Box<TableError>,
    },
    /// A schema that inference could not have produced.
    #[error("the table's schema is not valid: {reason}")]
    BadSchema {
        /// The problem.
        reason: String,
    },
}

impl TableError {
    /// Adds the name of a part to the error. Running out of memory is not attributed to a part.
    pub fn in_part(self, part: &str) -> Self {
        match self {
            Self::Memory(_) | Self::InPart { .. } => self,
            error => Self::InPart { part: part.to_owned(), error: Box::new(error) },
        }
    }

    /// Returns the underlying error, without the name of any part.
    pub fn cause(&self) -> &Self {
        if let Self::InPart { error, .. } = self { error } else { self }
    }
}

/// A property of a table that may make a result differ from what the user means.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableWarning {
    /// The header of a column: the warning applies only to jobs that read it. `None` for the whole table.
    pub column: Option<String>,
    /// The cause and the remedy.
    pub text: String,
}

/// Maximum number of characters of a cell or name that a message shows.
const SHOWN_CHARS: usize = 40;

/// Formats text for a message: quoted, escaped and truncated.
pub fn shorten(text: &[u8]) -> String {
    // A character has at most four bytes. Decode only that prefix, because a cell may have megabytes.
    let head = String::from_utf8_lossy(&text[..text.len().min(4 * SHOWN_CHARS)]);
    let cut = head.chars().count() > SHOWN_CHARS || text.len() > 4 * SHOWN_CHARS;
    let shown: String = head.chars().take(SHOWN_CHARS).collect();
    format!("{shown:?}{}", if cut { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::shorten;

    #[test]
    fn cells_in_messages_are_escaped_and_truncated() {
        assert_eq!(shorten(b"a\"b\x1b"), r#""a\"b\u{1b}""#);
        assert_eq!(shorten(&[b'x'; 40]), format!("{:?}", "x".repeat(40)));
        assert_eq!(shorten(&[b'x'; 41]), format!("{:?}...", "x".repeat(40)));
        assert_eq!(shorten("é".repeat(1000).as_bytes()), format!("{:?}...", "é".repeat(40)));
    }
}
