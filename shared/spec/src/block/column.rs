//! The values of one variable or formula in a block.

use super::{Decimals, Texts};
use crate::decimal::Decimal;
use crate::job::{ColumnType, Scalar};
use std::sync::Arc;

/// A column of a block.
#[derive(Clone, Debug, PartialEq)]
pub enum Column {
    /// i64 values.
    Int(Vec<i64>),
    /// f64 values.
    Float(Vec<f64>),
    /// Booleans.
    Boolean(Vec<bool>),
    /// Text.
    String(Texts),
    /// Values of mixed types (results only).
    Mixed(Vec<Scalar>),
    /// Dates, in the unit of [`Scalar::Date`].
    Date(Vec<i64>),
    /// Timestamps, in the unit of [`Scalar::Timestamp`].
    Timestamp(Vec<i64>),
    /// Decimals.
    Decimal(Decimals),
}

impl Column {
    /// Returns an empty column of type `ty`.
    pub fn from_type(ty: ColumnType) -> Self {
        match ty {
            ColumnType::Int => Self::Int(Vec::new()),
            ColumnType::Float => Self::Float(Vec::new()),
            ColumnType::Boolean => Self::Boolean(Vec::new()),
            ColumnType::String => Self::String(Texts::default()),
            ColumnType::Date => Self::Date(Vec::new()),
            ColumnType::Timestamp => Self::Timestamp(Vec::new()),
            ColumnType::Decimal(scale) => Self::Decimal(Decimals::with_scale(scale)),
        }
    }

    /// Moves the values of `other` to the end of this column, which becomes `Mixed` if the types differ.
    pub fn append(&mut self, other: &mut Self) {
        match (self, other) {
            (Self::Int(all), Self::Int(more))
            | (Self::Date(all), Self::Date(more))
            | (Self::Timestamp(all), Self::Timestamp(more)) => all.append(more),
            (Self::Float(all), Self::Float(more)) => all.append(more),
            (Self::Boolean(all), Self::Boolean(more)) => all.append(more),
            (Self::String(all), Self::String(more)) => all.append(&std::mem::take(more)),
            (Self::Decimal(all), Self::Decimal(more)) => all.append(more),
            (all, more) => {
                let both = [&*all, &*more].into_iter();
                *all = Self::Mixed(both.flat_map(|column| (0..column.len()).map(|row| column.get(row))).collect());
                *more = Self::Mixed(Vec::new());
            }
        }
    }

    /// Returns the number of values.
    #[inline]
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

    /// Returns whether the column has no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value at `index`, counted from the block's first row.
    #[inline]
    pub fn get(&self, index: usize) -> Scalar {
        match self {
            Self::Int(v) => Scalar::Int(v[index]),
            Self::Float(v) => Scalar::Float(v[index]),
            Self::Boolean(v) => Scalar::Boolean(v[index]),
            Self::String(v) => Scalar::String(v[index].to_owned()),
            Self::Mixed(v) => v[index].clone(),
            Self::Date(v) => Scalar::Date(v[index]),
            Self::Timestamp(v) => Scalar::Timestamp(v[index]),
            Self::Decimal(v) => Scalar::Decimal(v.get(index)),
        }
    }

    /// Empties the column and sets its type to `ty`. Keeps the buffers if the type is unchanged.
    pub fn reset(&mut self, ty: ColumnType) {
        match (&mut *self, ty) {
            (Self::Int(values), ColumnType::Int)
            | (Self::Date(values), ColumnType::Date)
            | (Self::Timestamp(values), ColumnType::Timestamp) => values.clear(),
            (Self::Float(values), ColumnType::Float) => values.clear(),
            (Self::Boolean(values), ColumnType::Boolean) => values.clear(),
            (Self::String(texts), ColumnType::String) => texts.clear(),
            (Self::Decimal(values), ColumnType::Decimal(scale)) => values.clear(scale),
            _ => *self = Self::from_type(ty),
        }
    }

    /// Keeps only the rows at `offsets`, which ascend.
    pub fn keep(&mut self, offsets: &[u32]) {
        match self {
            Self::Int(values)
            | Self::Date(values)
            | Self::Timestamp(values)
            | Self::Decimal(Decimals::Scaled { units: values, .. }) => keep_rows(values, offsets),
            Self::Float(values) => keep_rows(values, offsets),
            Self::Boolean(values) => keep_rows(values, offsets),
            Self::String(texts) => texts.keep(offsets),
            Self::Mixed(values) => keep_rows(values, offsets),
            Self::Decimal(Decimals::Any(values)) => keep_rows(values, offsets),
        }
    }

    /// Undoes [`Self::keep`]: moves the values to `offsets` among `len` rows. The other rows get arbitrary values.
    pub fn spread(&mut self, offsets: &[u32], len: usize) {
        match self {
            Self::Int(values)
            | Self::Date(values)
            | Self::Timestamp(values)
            | Self::Decimal(Decimals::Scaled { units: values, .. }) => spread_rows(values, offsets, len, 0),
            Self::Float(values) => spread_rows(values, offsets, len, 0.0),
            Self::Boolean(values) => spread_rows(values, offsets, len, false),
            Self::String(texts) => texts.spread(offsets, len),
            Self::Mixed(values) => spread_rows(values, offsets, len, Scalar::Empty),
            Self::Decimal(Decimals::Any(values)) => spread_rows(values, offsets, len, Decimal::ZERO),
        }
    }

    /// Returns the values of these rows, which may repeat and come in any order.
    pub fn gather(&self, rows: &[u32]) -> Self {
        fn gather_rows<T: Clone>(values: &[T], rows: &[u32]) -> Vec<T> {
            rows.iter().map(|row| values[*row as usize].clone()).collect()
        }
        match self {
            Self::Int(values) => Self::Int(gather_rows(values, rows)),
            Self::Date(values) => Self::Date(gather_rows(values, rows)),
            Self::Timestamp(values) => Self::Timestamp(gather_rows(values, rows)),
            Self::Float(values) => Self::Float(gather_rows(values, rows)),
            Self::Boolean(values) => Self::Boolean(gather_rows(values, rows)),
            Self::Mixed(values) => Self::Mixed(gather_rows(values, rows)),
            Self::String(Texts::Coded { dictionary, codes }) => {
                Self::String(Texts::Coded { dictionary: Arc::clone(dictionary), codes: gather_rows(codes, rows) })
            }
            Self::String(texts) => Self::String(rows.iter().map(|row| &texts[*row as usize]).collect()),
            Self::Decimal(Decimals::Scaled { units, scale }) => {
                Self::Decimal(Decimals::Scaled { units: gather_rows(units, rows), scale: *scale })
            }
            Self::Decimal(Decimals::Any(values)) => Self::Decimal(Decimals::Any(gather_rows(values, rows))),
        }
    }
}

/// Keeps only the values at `offsets`, which ascend.
pub fn keep_rows<T: Clone>(values: &mut Vec<T>, offsets: &[u32]) {
    let all = &mut values[..];
    for (to, from) in offsets.iter().enumerate() {
        all[to] = all[*from as usize].clone();
    }
    values.truncate(offsets.len());
}

/// Moves the values to `offsets`, which ascend, among `len` rows. The other rows get `filler`.
pub fn spread_rows<T: Clone>(values: &mut Vec<T>, offsets: &[u32], len: usize, filler: T) {
    values.resize(len, filler);
    for (from, to) in offsets.iter().enumerate().rev() {
        values.swap(from, *to as usize);
    }
}
