//! Streaming encoders, which turn the results of a job into one output: a file, or text for a terminal.
//!
//! A job renders its rows in a row format, such as CSV or Arrow. [`convert()`] changes the row format of stored
//! results. Each of the other encoders writes a file from one row format, and [`chain()`] connects two encoders.
//!
//! All per-row and per-byte work is behind trait objects and non-generic functions, so it is compiled in this crate and
//! its speed does not depend on the caller's optimisation level.

mod batches;
mod chain;
mod convert;
mod delimited;
mod encoder;
mod error;
mod fields;
mod outcomes;
mod primitive_lists;
mod reductions;
mod selection;
mod sheet;
mod sorted;
mod sorted_output;
mod sorted_runs;
mod table;
mod terminal;
mod types;
mod window;
mod xlsx;

pub use crate::sort::{ClientSpace, SortSpace, TemporarySpace};
pub use batches::decode_arrow;
pub(crate) use batches::decode_messages;
pub use chain::chain;
pub use convert::convert;
pub use delimited::delimited;
pub use encoder::{
    ByLine, Encoder, LineEncoder, Verbatim, arrow, compressed_arrow, compressed_text, compressed_text_on, json_array,
    parquet, parquet_on,
};
pub use error::EncodeError;
#[doc(hidden)]
pub use fields::valid_json;
pub use outcomes::{EvalItem, FailedFormula, OutcomeEncoder, OutcomeFormat};
pub use quipu_calc::render::delimited::{FormulaCells, csv_delimiter};
pub use reductions::{ReductionFormat, reductions, reductions_as_xlsx};
pub use selection::{RowSelector, count_arrow_rows};
pub use sorted_runs::RunSorter;
pub use table::{TextTable, text_table};
pub use terminal::{EscapingWriter, is_harmful, sanitise};
pub use types::reduction_columns;
pub use window::{LimitReached, SortLimit};
// Aliases that are kept for backward compatibility.
#[doc(hidden)]
pub use {terminal::EscapingWriter as Harmless, window::LimitReached as WindowFull, window::SortLimit as RowWindow};

pub use xlsx::{CellType, OUTCOME_CELLS, xlsx, xlsx_of_csv};

/// Receives the warnings of an encoder when it finishes.
pub type Warn = Box<dyn FnMut(&str) + Send>;

/// Truncates `text` to 40 characters for use in a message.
fn excerpt(text: &str) -> String {
    const CHARACTERS_MAX: usize = 40;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
