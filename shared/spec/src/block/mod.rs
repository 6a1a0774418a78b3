//! Blocks: the columnar batches of rows that the engine processes.
//!
//! A block is up to [`crate::BLOCK_ROWS`] consecutive rows, starting at a multiple of that number. Sources fill
//! columns, the evaluator turns them into [`Values`], and reducers and renderers consume the values.

mod column;
mod decimals;
mod texts;

pub use column::{Column, keep_rows, spread_rows};
pub use decimals::Decimals;
pub use texts::{TextList, Texts};

use crate::error::{Code, CodeText};
use std::fmt;

/// Input rows: one column per variable, in the order of the source's variables.
#[derive(Clone, Debug, Default)]
pub struct Block {
    /// Global number of the first row; a multiple of [`crate::BLOCK_ROWS`].
    pub first_row: u64,
    /// Number of rows.
    pub len: usize,
    /// The columns, each `len` long; a null has an arbitrary value.
    pub columns: Vec<Column>,
    /// The null mask of each column; `None` for a column without nulls.
    pub nulls: Vec<Option<Vec<bool>>>,
    /// Rows that do not match the schema (`--types`), in row order. An unreadable cell is null.
    pub bad_rows: Vec<RowError>,
}

impl Block {
    /// Expands a block that holds only the rows at `offsets` back to `len` rows. The other rows get arbitrary values.
    pub fn spread(&mut self, offsets: &[u32], len: usize) {
        self.columns.iter_mut().for_each(|column| column.spread(offsets, len));
        self.nulls.iter_mut().flatten().for_each(|nulls| spread_rows(nulls, offsets, len, false));
        self.len = len;
    }
}

/// Outcome of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowState {
    /// The row has a value.
    Valid,
    /// The row's value is null: an input was null, or the row failed under `--on-error null`.
    Null,
    /// The row is left out: filtered by `--where`, or failed under `--on-error skip` (or `fail`).
    Hole,
}

/// Results of a block.
#[derive(Clone, Debug)]
pub struct Values {
    /// Global number of the first row.
    pub first_row: u64,
    /// One value per row; arbitrary where the state is not `Valid`.
    pub column: Column,
    /// One state per row.
    pub states: Vec<RowState>,
    /// Failed rows in row order, regardless of `--on-error`. All but the first few may lack a code and a message.
    pub errors: Vec<RowError>,
}

impl Default for Values {
    fn default() -> Self {
        Self { first_row: 0, column: Column::Float(Vec::new()), states: Vec::new(), errors: Vec::new() }
    }
}

impl Values {
    /// Expands the values like [`Block::spread`]. The other rows become holes.
    pub fn spread(&mut self, offsets: &[u32], len: usize) {
        self.column.spread(offsets, len);
        spread_rows(&mut self.states, offsets, len, RowState::Hole);
    }
}

/// Why a row failed.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RowError {
    /// Global row number, from 0.
    pub row: u64,
    /// Stable code, such as `int_overflow`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub code: CodeText,
    /// Human-readable message that names the input and the fix.
    pub message: String,
}

impl RowError {
    /// Creates the error of a row.
    pub fn new(row: u64, code: Code, message: impl Into<String>) -> Self {
        Self { row, code: code.into(), message: message.into() }
    }
}

/// Displays the row number counted from 1.
impl fmt::Display for RowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "row {}: {}", self.row.saturating_add(1), self.message)
    }
}

/// Maximum number of row errors that a shard or a job keeps in full.
pub const ERRORS_KEPT_MAX: usize = 10;
