//! Uses Parquet's statistics to find the row groups and pages in which no row satisfies a predicate.

use super::cells::MILLISECONDS_A_DAY;
use super::guard::guarded;
use super::parquet_file::ParquetFile;
use arrow_array::types::{ArrowPrimitiveType, Float16Type};
use arrow_schema::{DataType, TimeUnit};
use parquet::file::page_index::column_index::{ColumnIndexMetaData, PrimitiveColumnIndex};
use parquet::file::page_index::index_reader::{decode_column_index, decode_offset_index};
use parquet::file::statistics::{Statistics, ValueStatistics};
use quipu_pages::check_structure;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{Scalar, TableFormat};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of a chunk's page index, enough for about 10,000 pages. A longer index is ignored.
const INDEX_BYTES_MAX: u64 = 256 << 10;

/// A condition that rows must satisfy. Other rows are never used.
pub trait RowPredicate: Debug + Send + Sync {
    /// Returns the columns that the condition reads, by their positions in [`wanted`](crate::RowsRequest::wanted).
    fn columns(&self) -> &[usize];

    /// Returns whether no row within `bounds`, which has an entry for each of the [`Self::columns`], satisfies the
    /// condition.
    fn excludes(&self, bounds: &[ColumnBounds]) -> bool;
}

/// What is known about a column's values in some rows.
#[derive(Clone, Debug, PartialEq)]
pub enum ColumnBounds {
    /// Any value may occur.
    Unknown,
    /// All rows are null.
    Null,
    /// Each row is null, NaN, or between these two values, inclusive.
    Between([Scalar; 2]),
}

/// Where a file has the bounds of a predicate's column.
pub(super) enum BoundsSource<'f> {
    /// The value of all rows.
    Constant(&'f Scalar),
    /// The statistics of this Parquet leaf, whose values have this type.
    Leaf(usize, &'f DataType),
}

/// Returns the ascending ranges of `file` in which no row satisfies all `predicates`. Only the row groups that overlap
/// `rows` are examined, and their pages unless `whole_groups` is set.
/// `source_of` locates a column of the predicates in the file.
pub(super) fn excluded_rows<'f>(
    file: &'f ParquetFile,
    rows: &Range<u64>,
    whole_groups: bool,
    predicates: &'f [Arc<dyn RowPredicate>],
    source_of: &dyn Fn(usize) -> Option<BoundsSource<'f>>,
) -> Vec<Range<u64>> {
    let tests = Vec::from_iter(predicates.iter().filter_map(|own| FilePredicate::new(&**own, file, source_of)));
    let mut gaps = Vec::new();
    for group in file.groups_of(rows) {
        if tests.iter().any(|test| test.predicate.excludes(&test.group_bounds(group))) {
            gaps.push(file.rows_of_group(group));
        } else if !whole_groups {
            tests.iter().for_each(|test| test.exclude_pages(group, &mut gaps));
        }
    }
    gaps.retain(|gap| !gap.is_empty());
    gaps.sort_unstable_by_key(|gap| gap.start);
    gaps.dedup_by(|next, last| {
        let is_joined = next.start <= last.end;
        if is_joined {
            last.end = last.end.max(next.end);
        }
        is_joined
    });
    gaps
}

/// Returns whether all `rows` lie in the result of [`excluded_rows`].
pub(super) fn covers(gaps: &[Range<u64>], rows: &Range<u64>) -> bool {
    gaps.get(gaps.partition_point(|gap| gap.end < rows.end)).is_some_and(|gap| gap.start <= rows.start)
}

/// A predicate whose columns are located in a file.
struct FilePredicate<'p> {
    predicate: &'p dyn RowPredicate,
    file: &'p ParquetFile,
    /// The bounds of each column in a skipped row.
    skipped: Vec<ColumnBounds>,
    /// Each column that has statistics: its position in the predicate, its Parquet leaf, and its type.
    stored: Vec<(usize, usize, &'p DataType)>,
}

impl<'p> FilePredicate<'p> {
    /// Returns `None` if a skipped row, whose stored columns are read as nulls, could satisfy the predicate.
    fn new(
        predicate: &'p dyn RowPredicate,
        file: &'p ParquetFile,
        source_of: &dyn Fn(usize) -> Option<BoundsSource<'p>>,
    ) -> Option<Self> {
        let (mut skipped, mut stored) = (Vec::new(), Vec::new());
        for (position, column) in predicate.columns().iter().enumerate() {
            skipped.push(match source_of(*column) {
                None => ColumnBounds::Unknown,
                Some(BoundsSource::Constant(Scalar::Empty)) => ColumnBounds::Null,
                Some(BoundsSource::Constant(value)) => ColumnBounds::Between([value.clone(), value.clone()]),
                Some(BoundsSource::Leaf(leaf, ty)) => {
                    stored.push((position, leaf, ty));
                    ColumnBounds::Null
                }
            });
        }
        predicate.excludes(&skipped).then_some(Self { predicate, file, skipped, stored })
    }

    fn group_bounds(&self, group: usize) -> Vec<ColumnBounds> {
        let mut bounds = self.skipped.clone();
        for (position, leaf, ty) in &self.stored {
            let statistics = self.file.footer.statistics(group, *leaf);
            let nulls = statistics.as_ref().and_then(Statistics::null_count_opt);
            bounds[*position] = match statistics.and_then(|all| ends(&all, ty)) {
                Some(ends) => ColumnBounds::Between(ends),
                None if nulls == Some(self.file.chunk(group, *leaf).values.cast_unsigned()) => ColumnBounds::Null,
                None => ColumnBounds::Unknown,
            };
        }
        bounds
    }

    /// Adds the excluded pages of a row group to `gaps`. Columns have different page boundaries, so each page is tested
    /// with the row group's bounds for the other columns.
    fn exclude_pages(&self, group: usize, gaps: &mut Vec<Range<u64>>) {
        let first = self.file.rows_of_group(group).start;
        for (position, leaf, ty) in &self.stored {
            let Some((index, starts)) = page_index(self.file, group, *leaf) else { continue };
            let mut bounds = self.group_bounds(group);
            for (page, rows) in starts.windows(2).enumerate() {
                let Some(ends) = page_statistics(&index, page).and_then(|own| ends(&own, ty)) else { continue };
                bounds[*position] = ColumnBounds::Between(ends);
                if self.predicate.excludes(&bounds) {
                    gaps.push(first + rows[0].cast_unsigned()..first + rows[1].cast_unsigned());
                }
            }
        }
    }
}

/// Returns the statistics of a chunk's pages, and the first row of each page followed by the number of rows. Returns
/// `None` if the chunk has no readable page index.
fn page_index(file: &ParquetFile, group: usize, leaf: usize) -> Option<(ColumnIndexMetaData, Vec<i64>)> {
    let read = |(offset, len): (i64, i32)| {
        let len = u64::try_from(len).ok().filter(|len| *len <= INDEX_BYTES_MAX)?;
        let bytes = file.source().read(u64::try_from(offset).ok()?, len as usize).ok()?;
        check_structure(&bytes).ok().map(|()| bytes)
    };
    let [values, offsets] = file.footer.page_indexes(group, leaf)?;
    let ty = file.leaves().columns()[leaf].physical_type();
    let values = read(values)?;
    let values = guarded(TableFormat::Parquet, || decode_column_index(&values, ty)).ok()?;
    let offsets = read(offsets)?;
    let offsets = guarded(TableFormat::Parquet, || decode_offset_index(&offsets)).ok()?;
    let starts = offsets.page_locations().iter().map(|page| page.first_row_index);
    let starts: Vec<i64> = starts.chain([file.chunk(group, leaf).values]).collect();
    let is_valid = starts[0] == 0 && starts.is_sorted() && starts.len() as u64 == values.num_pages() + 1;
    is_valid.then_some((values, starts))
}

/// Returns the minimum and maximum of a page, in the representation of a chunk's statistics.
fn page_statistics(index: &ColumnIndexMetaData, page: usize) -> Option<Statistics> {
    fn both<T: Copy>(typed: &PrimitiveColumnIndex<T>, page: usize) -> ValueStatistics<T> {
        ValueStatistics::new(typed.min_value(page).copied(), typed.max_value(page).copied(), None, None, false)
    }
    Some(match index {
        ColumnIndexMetaData::BOOLEAN(typed) => Statistics::Boolean(both(typed, page)),
        ColumnIndexMetaData::INT32(typed) => Statistics::Int32(both(typed, page)),
        ColumnIndexMetaData::INT64(typed) => Statistics::Int64(both(typed, page)),
        ColumnIndexMetaData::FLOAT(typed) => Statistics::Float(both(typed, page)),
        ColumnIndexMetaData::DOUBLE(typed) => Statistics::Double(both(typed, page)),
        ColumnIndexMetaData::BYTE_ARRAY(typed) => {
            let [least, greatest] = [typed.min_value(page)?, typed.max_value(page)?].map(|end| end.to_vec().into());
            Statistics::byte_array(Some(least), Some(greatest), None, None, false)
        }
        ColumnIndexMetaData::FIXED_LEN_BYTE_ARRAY(typed) => {
            let [least, greatest] = [typed.min_value(page)?, typed.max_value(page)?].map(|end| end.to_vec().into());
            Statistics::fixed_len_byte_array(Some(least), Some(greatest), None, None, false)
        }
        _ => return None,
    })
}

/// Converts the minimum and maximum in `statistics` to the values that formulas use for a column of type `ty`.
pub(super) fn ends(statistics: &Statistics, ty: &DataType) -> Option<[Scalar; 2]> {
    fn both<T>(typed: &ValueStatistics<T>, scalar: impl Fn(&T) -> Option<Scalar>) -> Option<[Scalar; 2]> {
        Some([scalar(typed.min_opt()?)?, scalar(typed.max_opt()?)?])
    }
    // Writers computed the deprecated min/max fields with signed comparisons, also of single bytes.
    let is_signed_order = statistics.is_min_max_deprecated();
    match (statistics, ty) {
        (Statistics::Boolean(typed), DataType::Boolean) => both(typed, |flag| Some(Scalar::Boolean(*flag))),
        (Statistics::Float(typed), DataType::Float32) => both(typed, |float| Some(Scalar::Float((*float).into()))),
        (Statistics::Double(typed), DataType::Float64) => both(typed, |float| Some(Scalar::Float(*float))),
        (Statistics::Int32(typed), DataType::UInt32) if !is_signed_order => {
            both(typed, |int| Some(Scalar::Int(int.cast_unsigned().into())))
        }
        (Statistics::Int32(_), DataType::Timestamp(..)) => None,
        (Statistics::Int32(typed), DataType::Date64) => both(typed, |days| Some(Scalar::Date((*days).into()))),
        (Statistics::Int32(typed), _) => both(typed, |int| from_integer((*int).into(), ty)),
        (Statistics::Int64(typed), _) => both(typed, |int| from_integer(*int, ty)),
        _ if is_signed_order => None,
        (Statistics::ByteArray(typed), _) if ty.is_string() => {
            both(typed, |text| Some(Scalar::String(text.as_utf8().ok()?.to_owned())))
        }
        (Statistics::FixedLenByteArray(typed), DataType::Float16) => both(typed, |bytes| {
            let half = <Float16Type as ArrowPrimitiveType>::Native::from_le_bytes(bytes.data().try_into().ok()?);
            Some(Scalar::Float(half.into()))
        }),
        (Statistics::ByteArray(typed), _) => both(typed, |bytes| from_units(big_endian(bytes.data())?, ty)),
        (Statistics::FixedLenByteArray(typed), _) => both(typed, |bytes| from_units(big_endian(bytes.data())?, ty)),
        _ => None,
    }
}

/// Converts the integer that a column of type `ty` stores.
fn from_integer(int: i64, ty: &DataType) -> Option<Scalar> {
    use DataType as T;
    match ty {
        T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Time32(_) | T::Time64(_) | T::Duration(_) => {
            Some(Scalar::Int(int))
        }
        // If neither end has its highest bit set, the signed and the unsigned order agree.
        T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => (int >= 0).then_some(Scalar::Int(int)),
        T::Date32 => Some(Scalar::Date(int)),
        T::Date64 => Some(Scalar::Date(int.div_euclid(MILLISECONDS_A_DAY))),
        T::Timestamp(TimeUnit::Second, _) => int.checked_mul(1_000_000).map(Scalar::Timestamp),
        T::Timestamp(TimeUnit::Millisecond, _) => int.checked_mul(1_000).map(Scalar::Timestamp),
        T::Timestamp(TimeUnit::Microsecond, _) => Some(Scalar::Timestamp(int)),
        T::Timestamp(TimeUnit::Nanosecond, _) => Some(Scalar::Timestamp(int.div_euclid(1_000))),
        _ => from_units(int.into(), ty),
    }
}

/// Converts the unscaled value of a decimal. Returns `None` for other types.
fn from_units(units: i128, ty: &DataType) -> Option<Scalar> {
    let (DataType::Decimal32(_, scale) | DataType::Decimal64(_, scale) | DataType::Decimal128(_, scale)) = ty else {
        return None;
    };
    Decimal::new(units, u8::try_from(*scale).ok()?).map(Scalar::Decimal)
}

/// Decodes a two's complement integer of up to 16 bytes.
fn big_endian(bytes: &[u8]) -> Option<i128> {
    let (first, rest) = bytes.split_first().filter(|(_, rest)| rest.len() < size_of::<i128>())?;
    Some(rest.iter().fold(first.cast_signed().into(), |high: i128, byte| high << 8 | i128::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date64_has_bounds_in_both_representations() {
        let days = Statistics::int32(Some(-1), Some(2), None, None, false);
        let milliseconds = Statistics::int64(Some(-1), Some(2 * MILLISECONDS_A_DAY + 5), None, None, false);
        for statistics in [days, milliseconds] {
            assert_eq!(ends(&statistics, &DataType::Date64), Some([-1, 2].map(Scalar::Date)));
        }
    }

    #[test]
    fn float16_has_bounds() {
        let [least, greatest] = [0xc0, 0x3e].map(|high: u8| Some(vec![0, high].into()));
        let statistics = Statistics::fixed_len_byte_array(least, greatest, None, None, false);
        assert_eq!(ends(&statistics, &DataType::Float16), Some([-2.0, 1.5].map(Scalar::Float)));
    }

    #[test]
    fn decimals_of_variable_length_have_bounds() {
        let statistics =
            Statistics::byte_array(Some(vec![0xff_u8].into()), Some(vec![1_u8, 0].into()), None, None, false);
        let expected = [-1, 256].map(|units| Scalar::Decimal(Decimal::from_i64_units(units, 2)));
        assert_eq!(ends(&statistics, &DataType::Decimal128(9, 2)), Some(expected));
    }
}
