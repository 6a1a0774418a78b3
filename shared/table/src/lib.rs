//! Reads and writes tables: CSV, JSON lines, [`columnar`] files and [`dataset`]s of many files. [`render`] has the writers.
//!
//! The client calls [`infer()`] on the head of a file, which fixes the [`TableSchema`] of the job. The node that has the
//! whole file runs a [`RecordIndexer`] over it to find the offset of each block of rows; a shard is the byte range between
//! two offsets. Workers share that work by [`dataset::range_index`]. The worker reads those bytes with a [`TableReader`].
//!
//! CSV records are split as by the `csv` crate: a quote opens a field only at its start, `\n`, `\r` and `\r\n` end a
//! record. Lines of only blanks and delimiters are skipped. In JSON lines every line that is not blank is a record. [`cell`] defines the syntax
//! of values.
//!
//! Formulas, finding files and object stores do not belong here.

#![deny(unreachable_pub)]
#![warn(missing_docs, unnameable_types)]

pub mod cell;
pub mod columnar;
mod csv_marks;
mod csv_record;
pub mod dataset;
mod error;
mod fields;
mod file;
mod growing;
mod index;
mod infer;
mod json_record;
mod layout;
mod names;
mod projection;
mod quotes;
mod read;
mod registry;
pub mod render;
mod scan;
mod spelling;
mod totals;
mod types;

pub use columnar::{arrow_schema, check_formula_inputs, check_text_output, infer_columnar};
pub use error::TableError;
pub use file::TableFile;
pub use growing::GrowingFile;
pub use index::{RecordIndex, RecordIndexer};
pub use infer::{
    ColumnRole, ColumnRoles, InferOptions, InferRules, Inferred, SpellingSearch, TableWarning, infer, infer_bytes,
    infer_with, read_sample,
};
pub use layout::{HeaderDoubt, TextLayout, delimiter_of};
pub use names::{variable_of, words};
pub use projection::TableProjection;
pub use quipu_kernel::syntax::{VARIABLE_BYTES_MAX, is_identifier};
pub use quotes::{joins_rows, quote_warning};
pub use read::TableReader;
pub use spelling::decimal_separator;
pub use totals::totals_warning;
pub use types::{apply_types, check_name, check_output_name, check_schema, column_of, similar_column};

pub(crate) use csv_record::{CsvCursor, Field};
pub(crate) use error::shorten;
pub(crate) use fields::NestedNames;
pub(crate) use json_record::{JsonCursor, KeySink, scan_object};

use quipu_spec::job::{TableFormat, TableSchema};

/// Longest record: a longer one is a quote that was never closed, or not a table; and one must fit into memory.
pub const RECORD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Most bytes of one block's records, since a worker holds whole blocks in memory: 64 KiB a row on average.
pub const BLOCK_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Records that inference looks at.
pub const INFER_ROWS_MAX: u64 = 10_000;
/// Bytes that inference holds; above [`RECORD_BYTES_MAX`], so that it sees at least one whole record.
pub const INFER_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Columns of a table: the schema travels in every job.
pub const COLUMNS_MAX: usize = 16_384;
/// Bytes of all columns' names together. An object made from a CSV row repeats them, however short the row is, so that
/// this bounds what a block of rows comes to: 512 MiB.
pub const HEADER_BYTES_MAX: usize = 128 * 1024;
/// Longest text that a formula may read from a cell: formulas bound what strings they build.
pub const STRING_CELL_BYTES_MAX: usize = 32 * 1024;
/// Notes that inference makes at most; a table of thousands of odd columns needs no thousands of lines.
pub const NOTES_MAX: usize = 50;

/// The UTF-8 byte order mark that some programs write at the start of a file.
pub(crate) const BOM: &[u8] = b"\xef\xbb\xbf";

/// The names that a formula may use for the table's columns, in file order.
pub fn variables(schema: &TableSchema) -> impl Iterator<Item = &str> {
    schema.columns.iter().map(|column| column.variable.as_str())
}

/// Refuses a file that is no text.
pub(crate) fn not_columnar(format: TableFormat) -> Result<(), TableError> {
    if format.is_columnar() { Err(TableError::NotText { format: columnar::format_name(format) }) } else { Ok(()) }
}

/// Refuses separators that would be taken for something else.
pub(crate) fn check_delimiter(delimiter: u8) -> Result<(), TableError> {
    let fits = delimiter.is_ascii() && !matches!(delimiter, b'"' | b'\n' | b'\r' | 0);
    if fits { Ok(()) } else { Err(TableError::BadDelimiter { delimiter }) }
}
