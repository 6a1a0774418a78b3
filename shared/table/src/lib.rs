//! Reads and writes tables: CSV, JSON lines, [`columnar`] files and [`dataset`]s of many files. [`render`] has the
//! writers.
//!
//! The client calls [`infer()`] on the start of a file, which determines the [`TableSchema`] of the job. The node that
//! has the whole file runs a [`RecordIndexer`] over it to find the offset of each block of rows. Workers can share the
//! indexing through [`dataset::range_index`]. A shard is the byte range between two block offsets, and a worker reads
//! it with a [`TableReader`]. An embedded job indexes and reads in one pass, with a [`dataset::TextScan`].
//!
//! CSV records are split as by the `csv` crate: a quote is special only as the first byte of a field, and `\n`, `\r`
//! and `\r\n` end a record. Lines of only blanks and delimiters are skipped. In JSON lines, every line that is not
//! blank is a record. [`cell`] defines the syntax of values.
//!
//! Reading one Parquet or Arrow file belongs in `quipu-columnar`. Code that all formats share belongs in
//! `quipu-table-base`, which also has the per-byte loops of CSV. This crate re-exports the items of those two crates
//! that other crates need. Formulas, file discovery and object storage do not belong here.

#![warn(missing_docs, unnameable_types)]

pub mod columnar;
pub mod dataset;
mod delimiter;
mod field_changes;
mod fields;
mod file;
mod growing;
mod index;
mod infer;
mod json_record;
mod layout;
mod parallel;
mod projection;
mod quotes;
mod read;
pub mod render;
mod spelling;
mod totals;
mod types;

pub use columnar::{arrow_schema, check_formula_inputs, check_text_output, infer_columnar};
pub use delimiter::{delimiter_for_width, delimiter_of};
pub use file::TableFile;
pub use growing::GrowingFile;
pub use index::{RecordIndex, RecordIndexer};
pub use infer::{
    ColumnRole, ColumnRoles, InferOptions, InferRules, Inferred, SpellingSearch, infer, infer_bytes, infer_with,
    read_sample,
};
pub use layout::{HeaderDoubt, TextLayout};
pub use projection::TableProjection;
pub use quipu_kernel::syntax::{VARIABLE_BYTES_MAX, is_identifier};
pub use quipu_table_base::names::{displaced, is_positional, variable_of, variables as variables_of, words};
pub use quipu_table_base::{BLOCK_BYTES_MAX, NOTES_MAX, RECORD_BYTES_MAX, TableError, TableWarning, cell};
pub use quotes::quote_warning;
pub use read::TableReader;
pub use spelling::decimal_separator;
pub use totals::{totals_warning, totals_warning_unless};
pub use types::{apply_types, check_name, check_output_name, check_schema, column_of, similar_column};

pub(crate) use fields::NestedNames;
pub use fields::nested_value;
pub use json_record::standard_json;
pub(crate) use json_record::{JsonCursor, KeySink, scan_object};
#[doc(hidden)]
pub use quipu_table_base::STRING_CELL_BYTES_MAX;
#[doc(hidden)]
pub use quipu_table_base::csv_marks::ChunkMarks;
pub(crate) use quipu_table_base::csv_record;
pub use quipu_table_base::csv_record::{CsvCursor, CsvRecord, Field, is_blank_line};
#[doc(hidden)]
pub use quipu_table_base::json_syntax;
pub(crate) use quipu_table_base::{COLUMNS_MAX, HEADER_BYTES_MAX, names, scan, shorten};

use quipu_columnar::format_name;
use quipu_spec::job::{TableFormat, TableSchema};

/// Maximum number of records that inference samples.
pub const INFER_ROWS_MAX: u64 = 10_000;
/// Maximum bytes that inference buffers. It exceeds [`RECORD_BYTES_MAX`], so that at least one whole record is seen.
pub const INFER_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The UTF-8 byte order mark that some programs write at the start of a file.
pub(crate) const BOM: &[u8] = b"\xef\xbb\xbf";

/// Returns the names that a formula may use for the table's columns, in file order.
pub fn variables(schema: &TableSchema) -> impl Iterator<Item = &str> {
    schema.columns.iter().map(|column| column.variable.as_str())
}

/// Returns an error if `format` is columnar (Parquet or Arrow).
pub(crate) fn not_columnar(format: TableFormat) -> Result<(), TableError> {
    if format.is_columnar() { Err(TableError::NotText { format: format_name(format) }) } else { Ok(()) }
}

/// Fails for a delimiter that is not ASCII, or is a quote, a line end or NUL.
pub(crate) fn check_delimiter(delimiter: u8) -> Result<(), TableError> {
    let fits = delimiter.is_ascii() && !matches!(delimiter, b'"' | b'\n' | b'\r' | 0);
    if fits { Ok(()) } else { Err(TableError::BadDelimiter { delimiter }) }
}
