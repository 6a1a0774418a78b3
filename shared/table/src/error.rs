//! Errors of a table as a whole. An error of one row is a [`quipu_spec::block::RowError`].

use quipu_kernel::budget::OverBudget;

/// Why a table can't be read, or a schema can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The reader failed.
    #[error("read the table: {0}")]
    Io(#[from] std::io::Error),
    /// No header record.
    #[error("the table is empty; a CSV file begins with a record that names its columns")]
    NoHeader,
    /// The first row of a CSV table is data.
    #[error(
        "the first row holds only numbers ({first}), and names no columns; --no-header takes it as data, and --skip-lines 1 --names A,B,.. gives names instead"
    )]
    NumbersAsHeader {
        /// The row, cut short.
        first: String,
    },
    /// No record of JSON-lines.
    #[error("the table is empty; JSON-lines has one object per line")]
    NoRecords,
    /// UTF-16 or another encoding.
    #[error("the table's header is not UTF-8{hint}; set the encoding with --encoding, such as windows-1252")]
    HeaderEncoding {
        /// A guess at its real format.
        hint: &'static str,
    },
    /// A schema would be too large to travel.
    #[error("the table has more than {max} columns")]
    TooManyColumns {
        /// [`super::COLUMNS_MAX`].
        max: usize,
    },
    /// A schema would be too large to travel.
    #[error("the names of the table's columns take more than {max} bytes")]
    HeaderTooLong {
        /// [`super::HEADER_BYTES_MAX`].
        max: usize,
    },
    /// A record over [`super::RECORD_BYTES_MAX`].
    #[error("{place}, which begins at line {line}, is longer than {max} bytes; {hint}")]
    RecordTooLong {
        /// `row N`, counted from 1, or `the header`.
        place: String,
        /// Line from 1.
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
        /// The row with which it got too long, from 1.
        last: u64,
        /// The limit.
        max: u64,
    },
    /// No line of the sample is a JSON object.
    #[error("line {line} is not a JSON object: {reason}; JSON-lines has one object per line")]
    NotJsonLines {
        /// The first such line, from 1.
        line: u64,
        /// The parser's message.
        reason: String,
    },
    /// A separator that can't separate.
    #[error("the delimiter {} can't separate columns; it is one ASCII character, and no quote or line end", .delimiter.escape_ascii())]
    BadDelimiter {
        /// The byte.
        delimiter: u8,
    },
    /// `--types` that is not `NAME=TYPE,...`.
    #[error("--types: {part:?} is not NAME=TYPE")]
    BadTypes {
        /// The part in question.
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
        /// `; did you mean ...?` where something is near.
        nearest: String,
        /// The columns of the table.
        columns: String,
    },
    /// A column twice in `--types`.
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
    /// A file in columns was given to what reads text.
    #[error("{format} is not a text format, and has no sequential records")]
    NotText {
        /// The form.
        format: &'static str,
    },
    /// A file in columns that is not what it says, or is over a limit.
    #[error("the table is not valid {format}: {reason}")]
    Columnar {
        /// The form that it should have.
        format: &'static str,
        /// The problem.
        reason: String,
    },
    /// `--types` asks for what the file's values can't be read as.
    #[error("--types: column {column:?} is {stored} in the file, which can't be read as {ty}")]
    TypeOfFile {
        /// The column.
        column: String,
        /// Its type in the file.
        stored: String,
        /// The given type.
        ty: &'static str,
    },
    /// A formula reads a column whose type it can't have.
    #[error(
        "column {column:?} is {stored}, which a formula can't read; name a value within a struct or list (geo.lat, tags.0), or leave it out"
    )]
    Unreadable {
        /// The column.
        column: String,
        /// Its type in the file.
        stored: String,
    },
    /// A column has no text, and the output is text.
    #[error("column {column:?} is {stored}, which has no text; write {format}")]
    NoText {
        /// The column.
        column: String,
        /// Its type in the file.
        stored: String,
        /// A form that keeps it.
        format: &'static str,
    },
    /// The file declares more than there is memory for.
    #[error(transparent)]
    Memory(#[from] OverBudget),
    /// A file that is read in place was written to.
    #[error("the file was written to after the job was submitted, and its result would mix both versions")]
    Changed,
    /// A CSV file has other columns than the job was made for.
    #[error("the file has the columns {found}, and not those that the job was made for; submit it again")]
    OtherColumns {
        /// Its columns.
        found: String,
    },
    /// The parts of a dataset don't go together.
    #[error("{0}")]
    Parts(String),
    /// The error of one part of a dataset.
    #[error("{part}: {error}")]
    InPart {
        /// Its name.
        part: String,
        /// What is wrong with it.
        error: Box<TableError>,
    },
    /// A schema that no inference makes.
    #[error("the table's schema is not valid: {reason}")]
    BadSchema {
        /// The problem.
        reason: String,
    },
}

impl TableError {
    /// The same with the name of its part. A lack of memory is no fault of one.
    pub fn in_part(self, part: &str) -> Self {
        match self {
            Self::Memory(_) | Self::InPart { .. } => self,
            error => Self::InPart { part: part.to_owned(), error: Box::new(error) },
        }
    }

    /// What is wrong, in whichever part.
    pub fn cause(&self) -> &Self {
        if let Self::InPart { error, .. } = self { error } else { self }
    }
}

/// Characters of a cell or a name that a message shows.
const SHOWN_CHARS: usize = 40;

/// The text as messages show it: quoted, escaped and cut.
pub(crate) fn shorten(text: &[u8]) -> String {
    // Four bytes a character at most, so that a cell of megabytes is not decoded for a message.
    let head = String::from_utf8_lossy(&text[..text.len().min(4 * SHOWN_CHARS)]);
    let cut = head.chars().count() > SHOWN_CHARS || text.len() > 4 * SHOWN_CHARS;
    let shown: String = head.chars().take(SHOWN_CHARS).collect();
    format!("{shown:?}{}", if cut { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::shorten;

    #[test]
    fn long_cells_are_cut_and_escaped() {
        assert_eq!(shorten(b"a\"b\x1b"), r#""a\"b\u{1b}""#);
        assert_eq!(shorten(&[b'x'; 40]), format!("{:?}", "x".repeat(40)));
        assert_eq!(shorten(&[b'x'; 41]), format!("{:?}...", "x".repeat(40)));
        assert_eq!(shorten("é".repeat(1000).as_bytes()), format!("{:?}...", "é".repeat(40)));
    }
}
