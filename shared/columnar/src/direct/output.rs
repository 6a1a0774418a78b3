//! Decodes a column from Parquet pages into Arrow arrays, for all rows or only for selected ones. The arrays equal
//! those of the `parquet` crate's Arrow reader.

use super::DirectColumn;
use crate::guard::invalid;
use crate::in_memory::packed_flags;
use crate::parquet_file::ParquetFile;
use arrow_array::builder::{GenericStringBuilder, StringViewBuilder};
use arrow_array::{
    Array, ArrayRef, BooleanArray, Int8Array, OffsetSizeTrait, StringViewArray, UInt32Array, make_array,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow_schema::{ArrowError, DataType};
use parquet::file::statistics::Statistics;
use quipu_pages::{DecodedCells, Storage};
use quipu_spec::block::{Column, Decimals, TextList, Texts};
use quipu_spec::job::{ColumnType, TableFormat};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Maximum uncompressed size of a string column chunk that is decoded directly, per row and in total. Larger chunks are
/// decoded by the Arrow reader, which does not copy strings.
const ROW_TEXT_BYTES_MAX: i64 = 256;
const CHUNK_TEXT_BYTES_MAX: i64 = 64 << 20;
/// With fewer rows than this, copying the strings costs less than converting their whole dictionary.
const SHARING_ROWS_MIN: usize = 256;

/// A reader of a column's stored values. Its cells never cause a row error.
pub(crate) struct OutputColumn {
    pages: DirectColumn,
    values: Column,
    nulls: Vec<bool>,
    /// The most recent dictionary of strings, and its entries as an array.
    dictionary: Option<(Arc<TextList>, StringViewArray)>,
    /// Whether the three fields above keep their memory between reads.
    keeps_buffers: bool,
}

impl OutputColumn {
    /// Wraps a column's page reader. Returns `None` if its strings are too long to be copied.
    pub(crate) fn new(mut pages: DirectColumn, keeps_buffers: bool) -> Option<Self> {
        if pages.storage == Storage::Text && !has_short_rows(&pages.file, pages.groups.clone(), pages.leaf) {
            return None;
        }
        pages.text_bytes_max = usize::MAX;
        // Read 32-bit floats as their bits, because widening them would change the payload of a NaN.
        if pages.storage == Storage::Float {
            pages.storage = Storage::Int32;
        }
        Some(Self { pages, values: Column::Int(Vec::new()), nulls: Vec::new(), dictionary: None, keeps_buffers })
    }

    /// Returns the cells of `rows`, or only the cells at `offsets` within `rows`. Successive calls must request
    /// ascending rows. Strings are views, or have the type `wanted` if that saves the caller a copy.
    pub(crate) fn read(
        &mut self,
        rows: &Range<u64>,
        offsets: Option<&[u32]>,
        wanted: Option<&DataType>,
    ) -> Result<ArrayRef, TableError> {
        self.values.reset(match self.pages.storage {
            Storage::Text => ColumnType::String,
            Storage::Double => ColumnType::Float,
            Storage::Boolean => ColumnType::Boolean,
            Storage::WideDecimal { scale, .. } => ColumnType::Decimal(Some(scale)),
            _ => ColumnType::Int,
        });
        self.nulls.clear();
        let mut out = DecodedCells { values: &mut self.values, nulls: &mut self.nulls, too_long: Vec::new() };
        self.pages.guarded(|pages| pages.read_rows(rows, offsets, &mut out))?;
        // A dictionary that the page decoder has dropped is no longer charged.
        self.dictionary.take_if(|(known, _)| Arc::strong_count(known) == 1);
        let has_nulls = out.spread();
        let array = match (&self.values, wanted) {
            (Column::String(Texts::Plain(list)), Some(DataType::Utf8))
                if i32::try_from(list.parts().0.len()).is_ok() =>
            {
                Ok(string_array::<i32>(list, &self.nulls))
            }
            (Column::String(Texts::Plain(list)), Some(DataType::LargeUtf8)) => {
                Ok(string_array::<i64>(list, &self.nulls))
            }
            _ => {
                let nulls = has_nulls.then(|| NullBuffer::new(!&packed(&self.nulls)));
                self.array(rows, nulls).map_err(|error| invalid(TableFormat::Parquet, error))
            }
        };
        if !self.keeps_buffers {
            (self.values, self.nulls, self.dictionary) = (Column::Int(Vec::new()), Vec::new(), None);
        }
        array
    }

    /// Returns the minimum and the maximum of each row group that overlaps `rows`, if the column has the type `ty`,
    /// stores signed integers, and has statistics.
    pub(crate) fn bounds(&self, rows: &Range<u64>, ty: &DataType) -> Option<ArrayRef> {
        let DirectColumn { file, leaf, stored, .. } = &self.pages;
        if stored != ty || !(ty.is_signed_integer() || ty.is_temporal() || ty.is_decimal()) {
            return None;
        }
        let mut ints = Vec::new();
        for group in file.groups_of(rows) {
            let ends = match file.footer.statistics(group, *leaf)? {
                Statistics::Int32(own) => [*own.min_opt()?, *own.max_opt()?].map(i64::from),
                Statistics::Int64(own) => [*own.min_opt()?, *own.max_opt()?],
                _ => return None,
            };
            ints.extend(ends.is_sorted().then_some(ends)?);
        }
        primitive_array(ty, ints.len(), with_width(&mut ints, ty), None).ok()
    }

    fn array(&mut self, rows: &Range<u64>, nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
        let ty = &self.pages.stored;
        let values = match &mut self.values {
            Column::Boolean(flags) => return Ok(Arc::new(BooleanArray::new(packed(flags), nulls))),
            Column::String(texts) => {
                let is_sparse = is_sparse(&self.pages, self.keeps_buffers, rows, texts)
                    && texts.longest() <= ROW_TEXT_BYTES_MAX as usize;
                let (Texts::Coded { dictionary, codes }, false) = (&mut *texts, is_sparse) else {
                    let bytes = match &*texts {
                        Texts::Plain(list) => list.parts().0.len(),
                        Texts::Coded { .. } => texts.iter().map(str::len).sum(),
                    };
                    return Ok(Arc::new(text_array(texts.iter(), bytes, &self.nulls)));
                };
                self.dictionary.take_if(|(known, _)| !Arc::ptr_eq(known, dictionary));
                let (_, entries) = self.dictionary.get_or_insert_with(|| {
                    (Arc::clone(dictionary), text_array(dictionary.iter(), dictionary.parts().0.len(), &[]))
                });
                return arrow_select::take::take(entries, &UInt32Array::new(std::mem::take(codes).into(), nulls), None);
            }
            Column::Float(floats) => Buffer::from_vec(std::mem::take(floats)),
            Column::Int(ints) | Column::Decimal(Decimals::Scaled { units: ints, .. }) => with_width(ints, ty),
            Column::Decimal(Decimals::Any(values)) => values.iter().map(|value| value.units()).collect(),
            _ => unreachable!("`read` gives the column one of these types"),
        };
        primitive_array(ty, self.nulls.len(), values, nulls)
    }
}

/// Returns whether the chunks of `leaf` in `groups` are small, for each row and in total.
pub(crate) fn has_short_rows(file: &ParquetFile, mut groups: Range<usize>, leaf: usize) -> bool {
    groups.all(|group| {
        let rows = file.rows_of_group(group);
        let bytes_max = ROW_TEXT_BYTES_MAX.saturating_mul((rows.end - rows.start).cast_signed());
        file.chunk(group, leaf).uncompressed <= bytes_max.min(CHUNK_TEXT_BYTES_MAX)
    })
}

fn primitive_array(
    ty: &DataType,
    len: usize,
    values: Buffer,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    let data = Int8Array::new_null(0).into_data().into_builder().data_type(ty.clone());
    data.len(len).buffers(vec![values]).nulls(nulls).build().map(make_array)
}

/// Returns whether copying `texts`, the strings selected from `rows`, costs less than converting their dictionary. It
/// assumes that the rest of the row group is selected at the same rate, and that a row costs as much as two entries.
/// Unless the converted dictionary `is_kept`, it serves only these rows.
fn is_sparse(pages: &DirectColumn, is_kept: bool, rows: &Range<u64>, texts: &Texts) -> bool {
    match (texts, &pages.chunk) {
        _ if texts.len() < SHARING_ROWS_MIN => true,
        (Texts::Coded { dictionary, .. }, _) if !is_kept => texts.len() < dictionary.len(),
        (Texts::Coded { dictionary, .. }, Some((group, _))) => {
            let group = pages.file.rows_of_group(*group);
            let selected = (group.end - group.start).saturating_mul(texts.len() as u64) / (rows.end - rows.start);
            selected < dictionary.len() as u64 / 2
        }
        _ => false,
    }
}

fn packed(flags: &[bool]) -> BooleanBuffer {
    packed_flags(bytemuck::cast_slice(flags))
}

/// Builds an array of strings that take at most `bytes`. `nulls` may be empty if no row is null.
fn text_array<'t>(texts: impl ExactSizeIterator<Item = &'t str>, bytes: usize, nulls: &[bool]) -> StringViewArray {
    let bytes = bytes.clamp(1, CHUNK_TEXT_BYTES_MAX as usize);
    let mut array = StringViewBuilder::with_capacity(texts.len()).with_fixed_block_size(bytes as u32);
    for (row, text) in texts.enumerate() {
        if nulls.get(row) == Some(&true) { array.append_null() } else { array.append_value(text) }
    }
    array.finish()
}

/// Builds an array with offsets instead of views. `nulls` has a flag for every row.
fn string_array<O: OffsetSizeTrait>(texts: &TextList, nulls: &[bool]) -> ArrayRef {
    let bytes = texts.parts().1.iter().map(|(start, end)| end - start).sum();
    let mut array = GenericStringBuilder::<O>::with_capacity(texts.len(), bytes);
    for (text, is_null) in texts.iter().zip(nulls) {
        if *is_null { array.append_null() } else { array.append_value(text) }
    }
    Arc::new(array.finish())
}

/// Converts stored integers to the width of `ty`.
fn with_width(ints: &mut Vec<i64>, ty: &DataType) -> Buffer {
    match ty.primitive_width() {
        Some(1) => Buffer::from_vec(Vec::from_iter(ints.iter().map(|int| *int as i8))),
        Some(2) => Buffer::from_vec(Vec::from_iter(ints.iter().map(|int| *int as i16))),
        Some(4) => Buffer::from_vec(Vec::from_iter(ints.iter().map(|int| *int as i32))),
        Some(16) => Buffer::from_vec(Vec::from_iter(ints.iter().map(|int| i128::from(*int)))),
        _ => Buffer::from_vec(std::mem::take(ints)),
    }
}
