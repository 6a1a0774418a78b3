//! Evaluates a formula over columns, block by block.

use super::{ColumnResult, CompiledExpression, Expression};
use crate::program::result_column;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::{ArrowError, DataType};
use quipu_engine::Engine;
use quipu_kernel::calendar::NO_DATE;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, Values};
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::Decimal;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::job::{ColumnType, OnError, TableColumn};
use quipu_table::columnar::{default_type, fill, reads_as};

/// A borrowed input column: its values and their null flags.
#[derive(Clone, Copy, Debug)]
pub struct ColumnRef<'a> {
    values: Slice<'a>,
    nulls: Option<&'a [bool]>,
}

#[derive(Clone, Copy, Debug)]
enum Slice<'a> {
    Int(&'a [i64]),
    Float(&'a [f64]),
    Boolean(&'a [bool]),
    Text(&'a [&'a str]),
    String(&'a [String]),
    Date(&'a [i64]),
    Timestamp(&'a [i64]),
    Decimal(&'a [Decimal]),
}

impl<'a> ColumnRef<'a> {
    /// Creates a column of dates, in days since 1970-01-01. Rows outside the years 1 to 9999 fail.
    pub fn dates(days: &'a [i64]) -> Self {
        Self { values: Slice::Date(days), nulls: None }
    }

    /// Creates a column of timestamps, in microseconds since 1970-01-01T00:00:00Z. Rows outside the years 1 to 9999
    /// fail.
    pub fn timestamps(microseconds: &'a [i64]) -> Self {
        Self { values: Slice::Timestamp(microseconds), nulls: None }
    }

    /// Marks the values whose flag is set as null. `nulls` must have one flag per value.
    #[must_use]
    pub fn with_nulls(mut self, nulls: &'a [bool]) -> Self {
        self.nulls = Some(nulls);
        self
    }

    fn len(&self) -> usize {
        match self.values {
            Slice::Int(values) | Slice::Date(values) | Slice::Timestamp(values) => values.len(),
            Slice::Float(values) => values.len(),
            Slice::Boolean(values) => values.len(),
            Slice::Text(values) => values.len(),
            Slice::String(values) => values.len(),
            Slice::Decimal(values) => values.len(),
        }
    }

    fn column_type(&self) -> ColumnType {
        match self.values {
            Slice::Int(_) => ColumnType::Int,
            Slice::Float(_) => ColumnType::Float,
            Slice::Boolean(_) => ColumnType::Boolean,
            Slice::Text(_) | Slice::String(_) => ColumnType::String,
            Slice::Date(_) => ColumnType::Date,
            Slice::Timestamp(_) => ColumnType::Timestamp,
            Slice::Decimal(_) => ColumnType::Decimal(None),
        }
    }

    /// Copies `rows` of this column into a block's `values` and `nulls`.
    fn fill(&self, rows: std::ops::Range<usize>, values: &mut Column, nulls: &mut Option<Vec<bool>>) {
        values.reset(self.column_type());
        match (self.values, values) {
            (Slice::Int(from), Column::Int(to))
            | (Slice::Date(from), Column::Date(to))
            | (Slice::Timestamp(from), Column::Timestamp(to)) => from[rows.clone()].clone_into(to),
            (Slice::Float(from), Column::Float(to)) => from[rows.clone()].clone_into(to),
            (Slice::Boolean(from), Column::Boolean(to)) => from[rows.clone()].clone_into(to),
            (Slice::Decimal(from), Column::Decimal(to)) => from[rows.clone()].iter().for_each(|value| to.push(*value)),
            (Slice::Text(from), Column::String(to)) => from[rows.clone()].iter().for_each(|text| to.push(text)),
            (Slice::String(from), Column::String(to)) => from[rows.clone()].iter().for_each(|text| to.push(text)),
            _ => {}
        }
        *nulls = self.nulls.map(|nulls| nulls[rows].to_vec());
    }
}

/// Replaces out-of-range dates and timestamps by 0. Returns the indexes of the replaced rows that are not null.
fn refuse_outside(values: &mut Column, nulls: Option<&[bool]>) -> Vec<usize> {
    let (range, values) = match values {
        Column::Date(values) => (&DATES, values),
        Column::Timestamp(values) => (&TIMESTAMPS, values),
        _ => return Vec::new(),
    };
    let mut refused = Vec::new();
    for (row, value) in values.iter_mut().enumerate().filter(|(_, value)| !range.contains(value)) {
        *value = 0;
        refused.push(row);
    }
    refused.retain(|row| !nulls.is_some_and(|nulls| nulls[*row]));
    refused
}

macro_rules! impl_from_slices {
    ($($values:ty => $slice:ident),+) => {
        $(impl<'a> From<&'a [$values]> for ColumnRef<'a> {
            fn from(values: &'a [$values]) -> Self {
                Self { values: Slice::$slice(values), nulls: None }
            }
        }

        impl<'a> From<&'a Vec<$values>> for ColumnRef<'a> {
            fn from(values: &'a Vec<$values>) -> Self {
                values.as_slice().into()
            }
        }

        impl<'a, const N: usize> From<&'a [$values; N]> for ColumnRef<'a> {
            fn from(values: &'a [$values; N]) -> Self {
                values.as_slice().into()
            }
        })+
    };
}

impl_from_slices!(i64 => Int, f64 => Float, bool => Boolean, &'a str => Text, String => String, Decimal => Decimal);

/// A mismatch between the input columns and those that the formula was compiled for. No row is evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ColumnError {
    /// The named column is missing, or there are fewer columns than were declared.
    #[error("the column {0} is missing")]
    Missing(String),
    /// A column's values do not have the declared type.
    #[error("the column {name} must be {wanted}, but has {given}")]
    WrongType {
        /// The name of the column.
        name: String,
        /// The declared type.
        wanted: &'static str,
        /// The type of the given values.
        given: String,
    },
    /// The columns or their null flags differ in length.
    #[error("the column {name} has {given} rows where the others have {wanted}")]
    WrongLength {
        /// The name of the column.
        name: String,
        /// The length of the first column.
        wanted: usize,
        /// The length of this column or of its null flags.
        given: usize,
    },
    /// The result values have mixed types or are tuples, so they cannot be converted to an Arrow array.
    #[error("the values have several types or are tuples, which no Arrow array holds: convert them, as with str::from")]
    Mixed,
    /// A decimal has too many digits when it is rescaled to the largest scale in the column.
    #[error("the decimals have no common scale within 38 digits: {0}")]
    Decimals(String),
}

pub(super) struct BorrowedRows<'a> {
    columns: Vec<Option<BorrowedColumn<'a>>>,
    pub(super) len: usize,
}

enum BorrowedColumn<'a> {
    Slice(ColumnRef<'a>),
    Array(&'a dyn Array, TableColumn),
}

impl<'a> BorrowedRows<'a> {
    /// Borrows `slices`, which are in column order. Columns that the formula does not mention are skipped unless `all`
    /// is set.
    pub(super) fn from_slices(
        inner: &CompiledExpression,
        slices: &[ColumnRef<'a>],
        all: bool,
    ) -> Result<Self, ColumnError> {
        let mut rows = Self { columns: Vec::new(), len: slices.first().map_or(0, ColumnRef::len) };
        for (index, (name, ty)) in inner.columns.iter().enumerate() {
            if !all && !inner.mentioned[index] {
                rows.columns.push(None);
                continue;
            }
            let slice = slices.get(index).ok_or_else(|| ColumnError::Missing(name.clone()))?;
            let lengths = [Some(slice.len()), slice.nulls.map(<[bool]>::len)];
            if let Some(given) = lengths.into_iter().flatten().find(|length| *length != rows.len) {
                return Err(ColumnError::WrongLength { name: name.clone(), wanted: rows.len, given });
            }
            if slice.column_type() != *ty {
                let given = slice.column_type().name().to_owned();
                return Err(ColumnError::WrongType { name: name.clone(), wanted: ty.name(), given });
            }
            rows.columns.push(Some(BorrowedColumn::Slice(*slice)));
        }
        Ok(rows)
    }

    /// Borrows the columns of `batch`, matched by name.
    pub(super) fn from_batch(
        inner: &CompiledExpression,
        batch: &'a RecordBatch,
        all: bool,
    ) -> Result<Self, ColumnError> {
        let mut rows = Self { columns: Vec::new(), len: batch.num_rows() };
        for (index, (name, ty)) in inner.columns.iter().enumerate() {
            if !all && !inner.mentioned[index] {
                rows.columns.push(None);
                continue;
            }
            let array = batch.column_by_name(name).ok_or_else(|| ColumnError::Missing(name.clone()))?;
            let values = match array.data_type() {
                DataType::Dictionary(_, values) => values,
                values => values,
            };
            let fits = match default_type(values) {
                _ if *values == DataType::Null => true,
                default => default.is_some_and(|default| reads_as(default, *ty)),
            };
            if !fits {
                let given = array.data_type().to_string();
                return Err(ColumnError::WrongType { name: name.clone(), wanted: ty.name(), given });
            }
            let column = TableColumn::new(name, name, *ty);
            rows.columns.push(Some(BorrowedColumn::Array(array, column)));
        }
        Ok(rows)
    }

    /// Fills `block` with the range `rows` of the borrowed columns. The block's rows are numbered from `first_row`.
    pub(super) fn fill(&self, rows: std::ops::Range<usize>, first_row: u64, block: &mut Block) {
        block.first_row = first_row;
        block.len = rows.len();
        block.bad_rows.clear();
        block.columns.resize_with(self.columns.len(), || Column::Int(Vec::new()));
        block.nulls.resize(self.columns.len(), None);
        let mut faults = Vec::new();
        for (index, column) in self.columns.iter().enumerate() {
            let (values, nulls) = (&mut block.columns[index], &mut block.nulls[index]);
            match column {
                None => {}
                Some(BorrowedColumn::Slice(slice)) => {
                    slice.fill(rows.clone(), values, nulls);
                    let outside = |row: usize| (row, RowError::new(first_row + row as u64, Code::CellType, NO_DATE));
                    faults.extend(refuse_outside(values, nulls.as_deref()).into_iter().map(outside));
                }
                Some(BorrowedColumn::Array(array, column)) => {
                    let array = array.slice(rows.start, rows.len());
                    let plain = match array.as_any_dictionary_opt() {
                        Some(dictionary) => arrow_select::take::take(dictionary.values(), dictionary.keys(), None).ok(),
                        None => None,
                    };
                    fill(plain.as_ref().unwrap_or(&array), column, first_row, values, nulls, &mut faults);
                }
            }
        }
        // Keep only the first error of each row, in column order.
        faults.sort_by_key(|(row, _)| *row);
        faults.dedup_by_key(|(row, _)| *row);
        block.bad_rows.extend(faults.into_iter().map(|(_, fault)| fault));
    }
}

/// Evaluates a formula over columns of values, on a single thread.
pub struct ColumnEvaluator {
    expression: Expression,
    engine: Engine,
    block: Block,
    values: Values,
}

impl ColumnEvaluator {
    pub(super) fn new(expression: &Expression) -> Self {
        Self {
            expression: expression.clone(),
            engine: Engine::new(&expression.inner.plan),
            block: Block::default(),
            values: Values::default(),
        }
    }

    /// Evaluates slices of equal length, one per column in declaration order. A column that the formula does not
    /// mention needs only a placeholder.
    ///
    /// # Errors
    /// The slices do not match the columns that the formula was compiled for. A failed row is not an error here: it is
    /// reported in the result.
    pub fn evaluate(&mut self, columns: &[ColumnRef<'_>]) -> Result<ColumnResult, ColumnError> {
        let expression = self.expression.clone();
        let rows = BorrowedRows::from_slices(&expression.inner, columns, false)?;
        Ok(self.evaluate_rows(&rows))
    }

    /// Evaluates the rows of a batch, whose columns are found by their names.
    ///
    /// # Errors
    /// The batch does not match the columns that the formula was compiled for. A failed row is not an error here: it is
    /// reported in the result.
    pub fn evaluate_batch(&mut self, batch: &RecordBatch) -> Result<ColumnResult, ColumnError> {
        let expression = self.expression.clone();
        let rows = BorrowedRows::from_batch(&expression.inner, batch, false)?;
        Ok(self.evaluate_rows(&rows))
    }

    /// Evaluates a batch into an Arrow array. The array has the type that a job would write for this formula, whatever
    /// the rows contain. Also returns the errors of the failed rows, which are null in the array.
    ///
    /// # Errors
    /// The batch does not match the columns that the formula was compiled for, or a value does not fit the array's
    /// type.
    #[doc(hidden)]
    pub fn evaluate_array(&mut self, batch: &RecordBatch) -> Result<(ArrayRef, Vec<RowError>), ServiceError> {
        let inner = &self.expression.inner;
        let rows = BorrowedRows::from_batch(inner, batch, false)
            .map_err(|error| ServiceError::new(Code::WrongVariableType, error.to_string()))?;
        let misfit = |error: ArrowError| ServiceError::new(Code::WrongType, error.to_string());
        let mut arrays = Vec::new();
        let mut errors = Vec::new();
        for start in (0..rows.len.max(1)).step_by(BLOCK_ROWS as usize) {
            rows.fill(start..rows.len.min(start + BLOCK_ROWS as usize), start as u64, &mut self.block);
            self.engine.evaluate(&self.block, None, OnError::Null, &mut self.values);
            arrays.push(result_column(inner.plan.output_type()).array(&self.values).map_err(misfit)?);
            errors.append(&mut self.values.errors);
        }
        let arrays: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
        Ok((arrow_select::concat::concat(&arrays).map_err(misfit)?, errors))
    }

    fn evaluate_rows(&mut self, rows: &BorrowedRows<'_>) -> ColumnResult {
        let mut result = ColumnResult::empty(self.expression.result_type());
        for start in (0..rows.len).step_by(BLOCK_ROWS as usize) {
            let end = rows.len.min(start + BLOCK_ROWS as usize);
            rows.fill(start..end, start as u64, &mut self.block);
            self.engine.evaluate(&self.block, None, OnError::Null, &mut self.values);
            result.append(&mut self.values);
        }
        result
    }
}

impl std::fmt::Debug for ColumnEvaluator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ColumnEvaluator").field(&self.expression.text()).finish()
    }
}
