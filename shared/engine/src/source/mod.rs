//! Generated rows: sweeps and samples.
//!
//! Nothing is materialised: any range of rows is computed from the axes, or from the seed, the names and the row
//! numbers. [`parse_axis`] and [`parse_draw`] parse their syntax. [`SweepSource`] and [`SampleSource`] validate their
//! input again, because specs also arrive as JSON.

mod axis;
mod correlation;
mod dependent;
mod draw;
mod empirical;
mod error;
mod indexed;
mod inversion;
mod named;
mod odds_table;
mod parameters;
mod philox;
mod quantile;
mod replicates;
mod sample;
mod spread;
mod steps;
mod sweep;
mod swept;
#[cfg(test)]
mod tests;
mod text;

pub use axis::parse_axis;
pub use correlation::{correlation_text, parse_correlation};
pub use dependent::DependentSampler;
pub use draw::{draw_text, drawn_type, parse_draw};
pub use empirical::{EmpiricalColumn, EmpiricalValues};
pub use error::SourceError;
pub use named::{NamedParameterError, NamedParameters};
pub use replicates::{ReplicateRun, Replicates};
pub use sample::SampleSource;
pub use sweep::SweepSource;
pub(crate) use sweep::Walk;
pub use swept::SweptSample;

use quipu_spec::block::{Block, Column, Texts};
use quipu_spec::job::{ColumnType, Scalar};
use std::sync::Arc;

/// The maximum number of rows in one job. At 10^9 rows per second, that many rows take one executor eleven days.
pub const ROWS_MAX: u64 = 1_000_000_000_000_000;
/// The maximum number of axes of a sweep. Each axis adds a column to every block.
const AXES_MAX: usize = 64;
/// The maximum number of random variables in a sample. It is the number of dimensions in the table of Sobol direction
/// numbers.
const DRAWS_MAX: usize = 1000;

/// A source of generated rows, which can compute any range of rows directly from the row numbers.
pub trait RowSource: Send + Sync {
    /// Returns the names of the columns, in order.
    fn variables(&self) -> &[String];
    /// Returns the types of the columns, in order.
    fn column_types(&self) -> &[ColumnType];
    /// Returns the number of rows.
    fn rows(&self) -> u64;
    /// Returns the maximum total size in bytes of the strings in one row.
    fn text_bytes_max(&self) -> u64;
    /// Fills `block` with `len` rows from `first_row` on, reusing its buffers. The rows must be within
    /// [`RowSource::rows`].
    fn fill(&self, first_row: u64, len: usize, block: &mut Block);
    /// If the rows form a grid, returns the grid and the number of leading columns that are its axes.
    fn sweep(&self) -> Option<(&SweepSource, usize)> {
        None
    }
}

/// Resets `block` to `columns` columns without nulls or bad rows.
fn begin_block(block: &mut Block, columns: usize, first_row: u64, len: usize) {
    block.first_row = first_row;
    block.len = len;
    block.bad_rows.clear();
    block.nulls.clear();
    block.nulls.resize(columns, None);
    block.columns.resize_with(columns, || Column::Float(Vec::new()));
}

/// Converts the values of a list to a column.
fn list_column(values: &[Scalar], ty: ColumnType) -> Column {
    fn all<T>(values: &[Scalar], one: impl Fn(&Scalar) -> Option<T>) -> Vec<T> {
        values.iter().filter_map(one).collect()
    }
    match ty {
        ColumnType::Int => Column::Int(all(values, |v| if let Scalar::Int(x) = v { Some(*x) } else { None })),
        ColumnType::Float => Column::Float(all(values, |v| if let Scalar::Float(x) = v { Some(*x) } else { None })),
        ColumnType::Boolean => {
            Column::Boolean(all(values, |v| if let Scalar::Boolean(x) = v { Some(*x) } else { None }))
        }
        ColumnType::String => {
            let texts = all(values, |v| if let Scalar::String(x) = v { Some(x.clone()) } else { None });
            let dictionary = Arc::new(texts.iter().collect());
            Column::String(Texts::Coded { dictionary, codes: (0..texts.len() as u32).collect() })
        }
        ColumnType::Date => Column::Date(all(values, |v| if let Scalar::Date(x) = v { Some(*x) } else { None })),
        ColumnType::Timestamp => {
            Column::Timestamp(all(values, |v| if let Scalar::Timestamp(x) = v { Some(*x) } else { None }))
        }
        ColumnType::Decimal(_) => unreachable!("a list has no decimals"),
    }
}

/// Returns the bytes of the longest string in a list, or 0 for other types.
fn longest_text(values: &Column) -> u64 {
    match values {
        Column::String(texts) => texts.longest() as u64,
        _ => 0,
    }
}

/// Returns the buffer of an int column, replacing a column of another type first.
fn ints(column: &mut Column) -> &mut Vec<i64> {
    if !matches!(column, Column::Int(_)) {
        *column = Column::Int(Vec::new());
    }
    match column {
        Column::Int(buffer) => buffer,
        _ => unreachable!("the column was just converted to this type"),
    }
}

fn floats(column: &mut Column) -> &mut Vec<f64> {
    if !matches!(column, Column::Float(_)) {
        *column = Column::Float(Vec::new());
    }
    match column {
        Column::Float(buffer) => buffer,
        _ => unreachable!("the column was just converted to this type"),
    }
}

fn booleans(column: &mut Column) -> &mut Vec<bool> {
    if !matches!(column, Column::Boolean(_)) {
        *column = Column::Boolean(Vec::new());
    }
    match column {
        Column::Boolean(buffer) => buffer,
        _ => unreachable!("the column was just converted to this type"),
    }
}

/// Makes `column` a dictionary-encoded column over `list`, and returns its codes, which index the list.
fn codes<'c>(column: &'c mut Column, list: &Texts) -> &'c mut Vec<u32> {
    let Texts::Coded { dictionary, .. } = list else { unreachable!("`list_column` builds dictionary-encoded strings") };
    if !matches!(column, Column::String(Texts::Coded { dictionary: own, .. }) if Arc::ptr_eq(own, dictionary)) {
        *column = Column::String(Texts::Coded { dictionary: Arc::clone(dictionary), codes: Vec::new() });
    }
    let Column::String(Texts::Coded { codes, .. }) = column else {
        unreachable!("the column was just converted to this type")
    };
    codes
}
