//! Blocks: how rows travel through the engine.
//!
//! A block is up to [`crate::BLOCK_ROWS`] consecutive rows whose first row number is a multiple of it. Sources fill
//! columns, the evaluator turns them into [`Values`], reducers and renderers take those.

mod column;
mod decimals;
mod texts;

pub use column::{Column, keep_rows, spread_rows};
pub use decimals::Decimals;
pub use texts::{TextList, Texts};

use crate::error::{Code, CodeText};
use std::fmt;

/// Input rows: one column a variable, in the order of the source's variables.
#[derive(Clone, Debug, Default)]
pub struct Block {
    /// Global number of the first row; a multiple of [`crate::BLOCK_ROWS`].
    pub first_row: u64,
    /// Number of rows.
    pub len: usize,
    /// The columns, each `len` long; a null has an arbitrary value.
    pub columns: Vec<Column>,
    /// For each column, which rows are null; `None` where none is.
    pub nulls: Vec<Option<Vec<bool>>>,
    /// Rows that could not be read as the schema says (`--types`), in row order. A cell that could not be read is null.
    pub bad_rows: Vec<RowError>,
}

impl Block {
    /// Restores the rows of a block that holds only those at `offsets`, of `len` rows. The others get arbitrary values.
    pub fn spread(&mut self, offsets: &[u32], len: usize) {
        self.columns.iter_mut().for_each(|column| column.spread(offsets, len));
        self.nulls.iter_mut().flatten().for_each(|nulls| spread_rows(nulls, offsets, len, false));
        self.len = len;
    }
}

/// Outcome of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowState {
    /// It has a value.
    Valid,
    /// Its value is null: an input was null, or it failed under `--on-error null`.
    Null,
    /// It is left out: filtered by `--where`, or failed under `--on-error skip` (or `fail`).
    Hole,
}

/// Results of a block.
#[derive(Clone, Debug)]
pub struct Values {
    /// Global number of the first row.
    pub first_row: u64,
    /// One value a row; arbitrary where the state is not `Valid`.
    pub column: Column,
    /// One state a row.
    pub states: Vec<RowState>,
    /// Failed rows in row order, whatever `--on-error` made of them. After the first ones they may lack code and message.
    pub errors: Vec<RowError>,
}

impl Default for Values {
    fn default() -> Self {
        Self { first_row: 0, column: Column::Float(Vec::new()), states: Vec::new(), errors: Vec::new() }
    }
}

impl Values {
    /// Like [`Block::spread`]. The other rows become holes.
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
    /// The failure of a row.
    pub fn new(row: u64, code: Code, message: impl Into<String>) -> Self {
        Self { row, code: code.into(), message: message.into() }
    }
}

/// For people, who count rows from 1.
impl fmt::Display for RowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "row {}: {}", self.row.saturating_add(1), self.message)
    }
}

/// Failed rows that a shard and a job keep in full.
pub const ERRORS_KEPT_MAX: usize = 10;
