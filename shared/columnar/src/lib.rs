//! Columnar tables: Parquet and Arrow IPC files.
//!
//! In both formats, the footer holds the file's schema and the offsets of its rows. The worker that runs a shard opens
//! the file (or receives the byte ranges that it needs, with their offsets) and decodes only the columns and the pages
//! that the shard's rows lie in. docs/TABLES.md says how types are converted.
//!
//! Files are untrusted. A declared size is checked against the limits here and the actual bytes before anything is
//! allocated for it; a decoder's panic is caught in one place (`guard.rs`) and becomes an error of the table.
//!
//! The Arrow types of datasets and outputs are also decided here. Decoding pages belongs in `quipu-pages`; text
//! formats, reading many files and writing rows belong in `quipu-table`. Other crates use this crate through the
//! `columnar` module of `quipu-table`.

#![warn(missing_docs, unnameable_types)]

mod cells;
mod common_type;
mod constant;
mod convert;
mod copy;
mod dictionary_arrays;
mod direct;
mod file;
mod footers;
mod geo;
mod guard;
mod in_memory;
mod ipc_dictionaries;
mod ipc_file;
mod ipc_layout;
mod ipc_message;
mod logical;
mod metadata;
mod nested;
mod packed;
mod pandas;
mod parquet_file;
mod parquet_rows;
mod projection;
mod reader;
mod request;
mod retype;
mod scan;
mod schema;
mod statistics;
mod times;
mod wide_keys;

pub use cells::fill;
pub use common_type::{caveat, common_field, may_append};
pub use constant::stored_type;
pub use convert::{converted, null_bytes};
pub use copy::{ChunkCopy, CopyTarget, closed_chunk};
pub use file::{ColumnarFile, unfolded_bytes};
pub use guard::name as format_name;
pub use in_memory::{MemoryTable, packed_flags};
pub use ipc_layout::is_arrow_stream;
pub use logical::{enums_as_bytes, parquet_schemas, with_parquet_units};
pub use metadata::{drop_row_metadata, output_losses, output_types, period_columns, united_types, with_categoricals};
pub use nested::{nested_types, nested_variables};
pub use packed::{Packing, ShardColumns, unpack};
pub use projection::project_parquet;
pub use quipu_pages::{Codec, KeptPages, Source};
pub use reader::{ColumnarReader, FileSlices};
pub use request::{ColumnOrigin, Decode, FileSlice, ReadCheck, RowsRequest};
pub use schema::{
    ColumnarSchema, arrow_schema, check_columnar, check_formula_inputs, check_text_output, conflict_in, default_type,
    encode as encode_types, reads_as,
};
pub use statistics::{ColumnBounds, RowPredicate};
pub use times::{StoredTime, has_whole_microseconds};
pub use wide_keys::WideKeySearch;

use quipu_spec::BLOCK_ROWS;

/// Maximum size of a file's footer. A file with thousands of row groups and hundreds of columns stays below this limit.
const FOOTER_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Number of nested values to decode at a time when blocks may be split. A row count would not limit memory, because
/// one row may hold millions of nested values.
const NESTED_VALUES_AT_ONCE: u64 = 1024 * 1024;
/// Bytes of row data to decode or copy at a time when blocks may be split.
pub const ROW_BYTES_AT_ONCE: u64 = 8 * 1024 * 1024;
/// Maximum size of an Arrow IPC record batch, and of all dictionaries of a file, because each is decoded as a whole.
const BATCH_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum number of values in one chunk of a nested column, unless its stored size accounts for more. The row count is
/// no limit on the values, because one row may hold any number of them.
const NESTED_VALUES_MAX: u64 = 64 * 1024 * 1024;

/// Returns how many rows each part of a split block gets: the largest power of two that exceeds neither `rows` nor a
/// block. A power of two ensures that no part crosses a block boundary.
pub fn part_of_block(rows: u64) -> u64 {
    1 << rows.clamp(1, BLOCK_ROWS).ilog2()
}

#[cfg(test)]
mod tests;
