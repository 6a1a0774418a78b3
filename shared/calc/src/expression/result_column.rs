//! The public result types for evaluating a formula over columns. They are separate from the more compact column type
//! that blocks use internally, because that type may change between releases.

use super::ColumnError;
use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use quipu_spec::block::{self, Decimals, RowError, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_table::render::{date_array, decimal_array, timestamp_array};
use std::sync::Arc;

/// The values of a formula, one for each row.
#[derive(Clone, Debug, PartialEq)]
pub enum ResultValues {
    /// i64 values.
    Int(Vec<i64>),
    /// f64 values.
    Float(Vec<f64>),
    /// Booleans.
    Boolean(Vec<bool>),
    /// Text.
    String(Vec<String>),
    /// Values of mixed types.
    Mixed(Vec<Scalar>),
    /// Dates, in the unit of [`Scalar::Date`].
    Date(Vec<i64>),
    /// Timestamps, in the unit of [`Scalar::Timestamp`].
    Timestamp(Vec<i64>),
    /// Decimals, each with its own scale.
    Decimal(Vec<Decimal>),
}

impl ResultValues {
    /// Creates an empty column of type `ty`.
    pub fn new(ty: ColumnType) -> Self {
        match ty {
            ColumnType::Int => Self::Int(Vec::new()),
            ColumnType::Float => Self::Float(Vec::new()),
            ColumnType::Boolean => Self::Boolean(Vec::new()),
            ColumnType::String => Self::String(Vec::new()),
            ColumnType::Date => Self::Date(Vec::new()),
            ColumnType::Timestamp => Self::Timestamp(Vec::new()),
            ColumnType::Decimal(_) => Self::Decimal(Vec::new()),
        }
    }

    /// An alias of [`Self::new`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn of_type(ty: ColumnType) -> Self {
        Self::new(ty)
    }

    /// Moves the values of `other` to the end of this column. If their types differ, this column becomes
    /// [`Self::Mixed`].
    pub fn append(&mut self, other: &mut Self) {
        match (self, other) {
            (Self::Int(all), Self::Int(more))
            | (Self::Date(all), Self::Date(more))
            | (Self::Timestamp(all), Self::Timestamp(more)) => all.append(more),
            (Self::Float(all), Self::Float(more)) => all.append(more),
            (Self::Boolean(all), Self::Boolean(more)) => all.append(more),
            (Self::String(all), Self::String(more)) => all.append(more),
            (Self::Decimal(all), Self::Decimal(more)) => all.append(more),
            (all, more) => {
                let both = [&*all, &*more].into_iter();
                *all = Self::Mixed(both.flat_map(|column| (0..column.len()).map(|row| column.get(row))).collect());
                *more = Self::Mixed(Vec::new());
            }
        }
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        match self {
            Self::Int(v) | Self::Date(v) | Self::Timestamp(v) => v.len(),
            Self::Float(v) => v.len(),
            Self::Boolean(v) => v.len(),
            Self::String(v) => v.len(),
            Self::Mixed(v) => v.len(),
            Self::Decimal(v) => v.len(),
        }
    }

    /// Whether there is no value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value at `index`.
    pub fn get(&self, index: usize) -> Scalar {
        match self {
            Self::Int(v) => Scalar::Int(v[index]),
            Self::Float(v) => Scalar::Float(v[index]),
            Self::Boolean(v) => Scalar::Boolean(v[index]),
            Self::String(v) => Scalar::String(v[index].clone()),
            Self::Mixed(v) => v[index].clone(),
            Self::Date(v) => Scalar::Date(v[index]),
            Self::Timestamp(v) => Scalar::Timestamp(v[index]),
            Self::Decimal(v) => Scalar::Decimal(v[index]),
        }
    }
}

/// Takes the values out of a block's column.
fn take_values(column: &mut block::Column) -> ResultValues {
    use std::mem::take;
    match column {
        block::Column::Int(values) => ResultValues::Int(take(values)),
        block::Column::Float(values) => ResultValues::Float(take(values)),
        block::Column::Boolean(values) => ResultValues::Boolean(take(values)),
        block::Column::String(texts) => ResultValues::String(texts.iter().map(String::from).collect()),
        block::Column::Mixed(values) => ResultValues::Mixed(take(values)),
        block::Column::Date(values) => ResultValues::Date(take(values)),
        block::Column::Timestamp(values) => ResultValues::Timestamp(take(values)),
        block::Column::Decimal(values) => ResultValues::Decimal(values.iter().collect()),
    }
}

/// The values of a formula over columns.
#[derive(Clone, Debug)]
pub struct ColumnResult {
    /// One value per row. The column has a single type if all valid rows have the same type. The values of invalid rows
    /// are arbitrary.
    pub values: ResultValues,
    /// Whether each row has a value. A row has none if it failed or if the formula read a null.
    pub valid: Vec<bool>,
    /// The errors of the failed rows, in row order, with rows numbered from 0. Only the first 1,000 errors have a code
    /// and a message.
    pub errors: Vec<RowError>,
    any_valid: bool,
}

impl ColumnResult {
    pub(super) fn empty(ty: Option<ColumnType>) -> Self {
        let values = ResultValues::new(ty.unwrap_or(ColumnType::Float));
        Self { values, valid: Vec::new(), errors: Vec::new(), any_valid: false }
    }

    /// Moves the values and errors of `block` to the end of this result. The column of `block` may be left empty.
    pub(super) fn append(&mut self, block: &mut Values) {
        let (any_valid, mut more) = (block.states.contains(&RowState::Valid), take_values(&mut block.column));
        if !any_valid && std::mem::discriminant(&self.values) != std::mem::discriminant(&more) {
            // The block has no valid value, so append placeholders of the result's current type instead of mixing
            // types.
            extend_arbitrary(&mut self.values, block.states.len());
        } else if self.valid.is_empty() {
            self.values = more;
        } else {
            if !self.any_valid && any_valid {
                self.values = empty_like(&more);
                extend_arbitrary(&mut self.values, self.valid.len());
            }
            self.values.append(&mut more);
        }
        self.any_valid |= any_valid;
        self.valid.extend(block.states.iter().map(|state| *state == RowState::Valid));
        self.errors.append(&mut block.errors);
    }

    /// Returns the value of `row`, or `None` if the row is out of range or has no value.
    pub fn get(&self, row: usize) -> Option<Scalar> {
        (self.valid.get(row) == Some(&true)).then(|| self.values.get(row))
    }

    /// Converts the values to an Arrow array of Int64, Float64, Boolean, Utf8, Date32, Timestamp (microseconds, UTC) or
    /// Decimal128 (with the largest scale among the values). Rows without a value are null.
    ///
    /// # Errors
    /// The values are tuples, or have several types.
    pub fn into_arrow(self) -> Result<ArrayRef, ColumnError> {
        let nulls = self.valid.contains(&false).then(|| NullBuffer::new(BooleanBuffer::from(self.valid)));
        Ok(match self.values {
            ResultValues::Int(values) => Arc::new(Int64Array::new(values.into(), nulls)),
            ResultValues::Float(values) => Arc::new(Float64Array::new(values.into(), nulls)),
            ResultValues::Boolean(values) => Arc::new(BooleanArray::new(values.into(), nulls)),
            ResultValues::String(values) => {
                let is_valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
                let texts = values.iter().enumerate().map(|(row, text)| is_valid(row).then_some(text));
                Arc::new(StringArray::from_iter(texts))
            }
            ResultValues::Date(values) => date_array(&values, nulls),
            ResultValues::Timestamp(values) => timestamp_array(values, nulls),
            ResultValues::Decimal(values) => {
                let is_valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
                let valid = values.iter().enumerate().filter(|(row, _)| is_valid(*row));
                let places = valid.map(|(_, value)| value.scale()).max().unwrap_or(0);
                decimal_array(&Decimals::Any(values), nulls, places)
                    .map_err(|error| ColumnError::Decimals(error.to_string()))?
            }
            ResultValues::Mixed(_) => return Err(ColumnError::Mixed),
        })
    }
}

fn empty_like(column: &ResultValues) -> ResultValues {
    match column {
        ResultValues::Int(_) => ResultValues::Int(Vec::new()),
        ResultValues::Float(_) => ResultValues::Float(Vec::new()),
        ResultValues::Boolean(_) => ResultValues::Boolean(Vec::new()),
        ResultValues::String(_) => ResultValues::String(Vec::new()),
        ResultValues::Mixed(_) => ResultValues::Mixed(Vec::new()),
        ResultValues::Date(_) => ResultValues::Date(Vec::new()),
        ResultValues::Timestamp(_) => ResultValues::Timestamp(Vec::new()),
        ResultValues::Decimal(_) => ResultValues::Decimal(Vec::new()),
    }
}

/// Appends placeholder values for `rows` invalid rows.
fn extend_arbitrary(column: &mut ResultValues, rows: usize) {
    let len = column.len() + rows;
    match column {
        ResultValues::Int(values) | ResultValues::Date(values) | ResultValues::Timestamp(values) => {
            values.resize(len, 0);
        }
        ResultValues::Float(values) => values.resize(len, 0.0),
        ResultValues::Boolean(values) => values.resize(len, false),
        ResultValues::String(values) => values.resize(len, String::new()),
        ResultValues::Mixed(values) => values.resize(len, Scalar::Empty),
        ResultValues::Decimal(values) => values.resize(len, Decimal::ZERO),
    }
}
