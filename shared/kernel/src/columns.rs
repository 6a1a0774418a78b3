//! Operations on whole columns that readers and the engine share.

use crate::math;
use multiversion::multiversion;
use quipu_spec::block::Column;
use quipu_spec::job::ColumnType;

/// Makes the column one of this type; its values are overwritten.
pub fn become_type(column: &mut Column, ty: ColumnType) {
    match (&column, ty) {
        (Column::Int(_), ColumnType::Int)
        | (Column::Float(_), ColumnType::Float)
        | (Column::Boolean(_), ColumnType::Boolean)
        | (Column::String(_), ColumnType::String)
        | (Column::Date(_), ColumnType::Date)
        | (Column::Timestamp(_), ColumnType::Timestamp)
        | (Column::Decimal(_), ColumnType::Decimal(_)) => {}
        (_, ColumnType::Int) => *column = Column::Int(Vec::new()),
        (_, ColumnType::Float) => *column = Column::Float(Vec::new()),
        (_, ColumnType::Boolean) => *column = Column::Boolean(Vec::new()),
        (_, ColumnType::String) => *column = Column::String(Vec::new()),
        (_, ColumnType::Date) => *column = Column::Date(Vec::new()),
        (_, ColumnType::Timestamp) => *column = Column::Timestamp(Vec::new()),
        (_, ColumnType::Decimal(_)) => *column = Column::Decimal(Vec::new()),
    }
}

/// Makes every NaN the one that results have.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub fn make_canonical(values: &mut [u64]) {
    // NaNs are rare. The check only reads, so the common case writes nothing.
    let any = values.iter().fold(false, |any, value| any | f64::from_bits(*value).is_nan());
    if any {
        for value in values {
            *value = math::canonical(f64::from_bits(*value)).to_bits();
        }
    }
}
