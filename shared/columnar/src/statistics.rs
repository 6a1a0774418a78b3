//! Uses Parquet's min/max statistics to find row groups and pages in which no row satisfies a condition.

use super::guard::guarded;
use arrow_schema::{DataType, TimeUnit};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::page_index::column_index::{ColumnIndexMetaData, PrimitiveColumnIndex};
use parquet::file::page_index::index_reader::{decode_column_index, decode_offset_index};
use parquet::file::statistics::{Statistics, ValueStatistics};
use quipu_kernel::compare::{Comparison, order};
use quipu_pages::{Source, check_structure};
use quipu_spec::job::{Scalar, TableFormat};
use std::ops::Range;

/// Maximum size of a chunk's page index, enough for about 10,000 pages. A longer index is ignored.
const INDEX_BYTES_MAX: u64 = 256 << 10;

/// A comparison that rows must satisfy. Rows that fail it, or in which the column is null, are never used.
#[derive(Clone, Debug)]
pub struct ColumnBound {
    /// The column's index in the schema. Formulas must read the column in the file's own type.
    pub column: usize,
    /// How the column is compared with `value`.
    pub comparison: Comparison,
    /// The constant on the right-hand side.
    pub value: Scalar,
}

impl ColumnBound {
    /// Returns whether `statistics` prove that no value in a column chunk satisfies this comparison. Statistics ignore
    /// NaN, which is harmless because NaN satisfies only `!=`, and `!=` never excludes a chunk.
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

    /// Returns the row ranges of the pages in which no value satisfies this comparison, or `None` if the chunk has no
    /// readable page index.
    pub(super) fn excluded_pages(
        &self,
        source: &Source,
        chunk: &ColumnChunkMetaData,
        ty: &DataType,
    ) -> Option<Vec<Range<u64>>> {
        let read = |offset: Option<i64>, len: Option<i32>| {
            let len = u64::try_from(len?).ok().filter(|len| *len <= INDEX_BYTES_MAX)?;
            let bytes = source.read(u64::try_from(offset?).ok()?, len as usize).ok()?;
            check_structure(&bytes).ok().map(|()| bytes)
        };
        let values = read(chunk.column_index_offset(), chunk.column_index_length())?;
        let values = guarded(TableFormat::Parquet, || decode_column_index(&values, chunk.column_type())).ok()?;
        let offsets = read(chunk.offset_index_offset(), chunk.offset_index_length())?;
        let offsets = guarded(TableFormat::Parquet, || decode_offset_index(&offsets)).ok()?;
        let starts = offsets.page_locations().iter().map(|page| page.first_row_index).chain([chunk.num_values()]);
        let starts: Vec<i64> = starts.collect();
        if starts[0] != 0 || !starts.is_sorted() || starts.len() as u64 != values.num_pages() + 1 {
            return None;
        }
        let is_excluded = |page: &usize| page_statistics(&values, *page).is_some_and(|page| self.excludes(&page, ty));
        let rows = |page: usize| starts[page].cast_unsigned()..starts[page + 1].cast_unsigned();
        Some((0..starts.len() - 1).filter(is_excluded).map(rows).collect())
    }
}

/// Returns the minimum and maximum of a page, in the representation of a chunk's statistics.
fn page_statistics(index: &ColumnIndexMetaData, page: usize) -> Option<Statistics> {
    fn both<T: Copy>(typed: &PrimitiveColumnIndex<T>, page: usize) -> ValueStatistics<T> {
        ValueStatistics::new(typed.min_value(page).copied(), typed.max_value(page).copied(), None, None, false)
    }
    Some(match index {
        ColumnIndexMetaData::INT32(typed) => Statistics::Int32(both(typed, page)),
        ColumnIndexMetaData::INT64(typed) => Statistics::Int64(both(typed, page)),
        ColumnIndexMetaData::FLOAT(typed) => Statistics::Float(both(typed, page)),
        ColumnIndexMetaData::DOUBLE(typed) => Statistics::Double(both(typed, page)),
        ColumnIndexMetaData::BYTE_ARRAY(typed) => {
            let [least, greatest] =
                [typed.min_value(page), typed.max_value(page)].map(|text| Some(text?.to_vec().into()));
            Statistics::byte_array(least, greatest, None, None, false)
        }
        _ => return None,
    })
}

/// Converts the minimum and maximum in `statistics` to the values that formulas use for a column of type `ty`.
pub(super) fn ends(statistics: &Statistics, ty: &DataType) -> Option<[Scalar; 2]> {
    fn both<T>(typed: &ValueStatistics<T>, scalar: impl Fn(&T) -> Option<Scalar>) -> Option<[Scalar; 2]> {
        Some([scalar(typed.min_opt()?)?, scalar(typed.max_opt()?)?])
    }
    let microseconds = |unit: &TimeUnit, value: i64| match unit {
        TimeUnit::Second => value.checked_mul(1_000_000),
        TimeUnit::Millisecond => value.checked_mul(1_000),
        TimeUnit::Microsecond => Some(value),
        TimeUnit::Nanosecond => Some(value.div_euclid(1_000)),
    };
    match (statistics, ty) {
        (Statistics::Int32(typed), DataType::Int8 | DataType::Int16 | DataType::Int32) => {
            both(typed, |int| Some(Scalar::Int((*int).into())))
        }
        (Statistics::Int32(typed), DataType::Date32) => both(typed, |days| Some(Scalar::Date((*days).into()))),
        (Statistics::Int64(typed), DataType::Int64) => both(typed, |int| Some(Scalar::Int(*int))),
        (Statistics::Int64(typed), DataType::Timestamp(unit, _)) => {
            both(typed, |moment| microseconds(unit, *moment).map(Scalar::Timestamp))
        }
        (Statistics::Float(typed), DataType::Float32) => both(typed, |float| Some(Scalar::Float((*float).into()))),
        (Statistics::Double(typed), DataType::Float64) => both(typed, |float| Some(Scalar::Float(*float))),
        // Ignore the deprecated min/max fields for strings, because early writers computed them by comparing bytes as
        // signed numbers.
        (Statistics::ByteArray(typed), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
            if !statistics.is_min_max_deprecated() =>
        {
            both(typed, |text| Some(Scalar::String(text.as_utf8().ok()?.to_owned())))
        }
        _ => None,
    }
}
