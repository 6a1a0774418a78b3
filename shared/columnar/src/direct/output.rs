//! Decodes an output column directly from Parquet pages, for only the rows that pass the filter. The resulting array is
//! the same as the `parquet` crate's Arrow reader would produce.

use super::DirectColumn;
use arrow_array::builder::StringViewBuilder;
use arrow_array::types::{
    Date32Type, Decimal128Type, Int32Type, Int64Type, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType,
};
use arrow_array::{ArrayRef, ArrowPrimitiveType, Float64Array, PrimitiveArray};
use arrow_buffer::NullBuffer;
use arrow_schema::{DataType, TimeUnit};
use quipu_kernel::columns::offsets_of;
use quipu_pages::{DecodedCells, Storage};
use quipu_spec::block::{Column, Texts};
use quipu_spec::job::ColumnType;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Maximum uncompressed size of a string column chunk that is decoded directly, per row and in total. Larger chunks are
/// decoded by the Arrow reader, which does not copy strings.
const ROW_TEXT_BYTES_MAX: i64 = 256;
const CHUNK_TEXT_BYTES_MAX: i64 = 64 << 20;

/// A reader for an input column that is written unchanged to the output. Its cells never cause a row error.
pub(crate) struct OutputColumn(DirectColumn);

impl OutputColumn {
    /// Wraps a column's page reader. Returns `None` if only the Arrow reader can decode the column.
    pub(crate) fn new(pages: DirectColumn) -> Option<Self> {
        let is_supported = match pages.storage {
            Storage::Double => true,
            Storage::Text => pages.groups.clone().all(|group| {
                let chunk = pages.file.metadata().row_group(group).column(pages.leaf);
                let bytes_max = ROW_TEXT_BYTES_MAX.saturating_mul(chunk.num_values());
                chunk.uncompressed_size() <= bytes_max.min(CHUNK_TEXT_BYTES_MAX)
            }),
            _ => int_array(&[], None, &pages.stored).is_some(),
        };
        is_supported.then(|| Self(DirectColumn { text_bytes_max: usize::MAX, ..pages }))
    }

    /// Returns the cells of `rows`, or only the cells at `offsets` within `rows`. Successive calls must request
    /// ascending rows.
    pub(crate) fn read(&mut self, rows: &Range<u64>, offsets: Option<&[u32]>) -> Result<ArrayRef, TableError> {
        let (mut flags, mut present) = (Vec::new(), Vec::new());
        let mut values = Column::from_type(match self.0.storage {
            Storage::Text => ColumnType::String,
            Storage::Double => ColumnType::Float,
            _ => ColumnType::Int,
        });
        let mut out = DecodedCells { values: &mut values, nulls: &mut flags, too_long: Vec::new() };
        self.0.guarded(|pages| pages.read_rows(rows, offsets, &mut out))?;
        if let Column::String(texts) = &values {
            return Ok(text_array(texts, &flags));
        }
        let nulls = (values.len() < flags.len()).then(|| {
            let are_valid = Vec::from_iter(flags.iter().map(|is_null| !is_null));
            offsets_of(&are_valid, &mut present);
            values.spread(&present, flags.len());
            NullBuffer::from(are_valid)
        });
        Ok(match values {
            Column::Float(floats) => Arc::new(Float64Array::new(floats.into(), nulls)),
            Column::Int(ints) => int_array(&ints, nulls, &self.0.stored).expect("`new` has checked the type"),
            _ => unreachable!("the column has one of three types"),
        })
    }
}

/// Builds a string array. `texts` has only the rows that are not null.
fn text_array(texts: &Texts, nulls: &[bool]) -> ArrayRef {
    let (mut array, mut values) = (StringViewBuilder::with_capacity(nulls.len()), texts.iter());
    // Deduplicate long strings, because many rows may refer to the same dictionary entry.
    if texts.iter().any(|text| text.len() > ROW_TEXT_BYTES_MAX as usize) {
        array = array.with_deduplicate_strings();
    }
    nulls.iter().for_each(|is_null| array.append_option(if *is_null { None } else { values.next() }));
    Arc::new(array.finish())
}

/// Builds an Arrow array of type `ty` from its raw integers. Returns `None` for the less common types, which are not
/// supported here.
fn int_array(ints: &[i64], nulls: Option<NullBuffer>, ty: &DataType) -> Option<ArrayRef> {
    fn typed<T: ArrowPrimitiveType>(values: Vec<T::Native>, nulls: Option<NullBuffer>, ty: &DataType) -> ArrayRef {
        Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(ty.clone()))
    }
    let narrow = || ints.iter().map(|int| *int as i32).collect();
    Some(match ty {
        DataType::Int32 => typed::<Int32Type>(narrow(), nulls, ty),
        DataType::Date32 => typed::<Date32Type>(narrow(), nulls, ty),
        DataType::Int64 => typed::<Int64Type>(ints.to_vec(), nulls, ty),
        DataType::Decimal128(..) => typed::<Decimal128Type>(ints.iter().copied().map(i128::from).collect(), nulls, ty),
        DataType::Timestamp(TimeUnit::Millisecond, _) => typed::<TimestampMillisecondType>(ints.to_vec(), nulls, ty),
        DataType::Timestamp(TimeUnit::Microsecond, _) => typed::<TimestampMicrosecondType>(ints.to_vec(), nulls, ty),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => typed::<TimestampNanosecondType>(ints.to_vec(), nulls, ty),
        _ => return None,
    })
}
