//! Row groups of Parquet in which a condition is true in no row, as their least and greatest values show.

use crate::formula::typed::Comparison;
use crate::lookup::order;
use arrow_schema::{DataType, TimeUnit};
use parquet::file::statistics::{Statistics, ValueStatistics};
use quipu_spec::job::Scalar;

/// A comparison that rows must fulfil. Nobody reads the other rows, nor those in which the column is null.
#[derive(Clone, Debug)]
pub struct ColumnBound {
    /// By its index in the schema. Formulas read it in the type that the file gives it.
    pub(crate) column: usize,
    pub(crate) comparison: Comparison,
    pub(crate) value: Scalar,
}

impl ColumnBound {
    /// Whether it holds for no value of a column chunk. Statistics leave NaN out, for which only `!=` holds.
    pub(super) fn excludes(&self, statistics: &Statistics, ty: &DataType) -> bool {
        let Some([least, greatest]) = ends(statistics, ty) else { return false };
        let Some((least, greatest)) = order(&least, &self.value).zip(order(&greatest, &self.value)) else {
            return false;
        };
        match self.comparison {
            Comparison::Equal => least.is_gt() || greatest.is_lt(),
            Comparison::NotEqual => false,
            Comparison::Less | Comparison::LessEqual => !self.comparison.holds(Some(least)),
            Comparison::Greater | Comparison::GreaterEqual => !self.comparison.holds(Some(greatest)),
        }
    }
}

/// The least and the greatest value, as formulas see them.
fn ends(statistics: &Statistics, ty: &DataType) -> Option<[Scalar; 2]> {
    fn both<T>(of: &ValueStatistics<T>, scalar: impl Fn(&T) -> Option<Scalar>) -> Option<[Scalar; 2]> {
        Some([scalar(of.min_opt()?)?, scalar(of.max_opt()?)?])
    }
    let microseconds = |unit: &TimeUnit, value: i64| match unit {
        TimeUnit::Second => value.checked_mul(1_000_000),
        TimeUnit::Millisecond => value.checked_mul(1_000),
        TimeUnit::Microsecond => Some(value),
        TimeUnit::Nanosecond => Some(value.div_euclid(1_000)),
    };
    match (statistics, ty) {
        (Statistics::Int32(of), DataType::Int8 | DataType::Int16 | DataType::Int32) => {
            both(of, |int| Some(Scalar::Int((*int).into())))
        }
        (Statistics::Int32(of), DataType::Date32) => both(of, |days| Some(Scalar::Date((*days).into()))),
        (Statistics::Int64(of), DataType::Int64) => both(of, |int| Some(Scalar::Int(*int))),
        (Statistics::Int64(of), DataType::Timestamp(unit, _)) => {
            both(of, |moment| microseconds(unit, *moment).map(Scalar::Timestamp))
        }
        (Statistics::Float(of), DataType::Float32) => both(of, |float| Some(Scalar::Float((*float).into()))),
        (Statistics::Double(of), DataType::Float64) => both(of, |float| Some(Scalar::Float(*float))),
        // Early writers compared bytes as signed numbers.
        (Statistics::ByteArray(of), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
            if !statistics.is_min_max_deprecated() =>
        {
            both(of, |text| Some(Scalar::String(text.as_utf8().ok()?.to_owned())))
        }
        _ => None,
    }
}
