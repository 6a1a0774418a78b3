//! Streaming encoders, which turn the results of a job into one output: a file, or text for a terminal.
//!
//! All work per row or per byte is behind trait objects and functions that are not generic, so its speed does not depend
//! on how the caller is compiled.

mod fields;
mod outcomes;
mod reductions;
mod table;
mod terminal;

pub use crate::write::encode::{
    ByLine, Encoder, LineEncoder, Verbatim, arrow, compressed_arrow, compressed_text, json_array, parquet,
};
pub use outcomes::{EvalItem, FailedFormula, OutcomeEncoder, OutcomeFormat};
pub use reductions::{ReductionFormat, reductions};
pub use table::{TextTable, text_table};
pub use terminal::{Harmless, is_harmful, sanitise};
