//! Record batches that an embedded cluster reads in place.
//!
//! A job can refer to its table only by path. The batches are therefore attached to a placeholder Arrow file that
//! contains just their schema, and readers of that file get the batches as its rows.

use super::dictionary_arrays::{as_views, map_dictionaries};
use super::guard::guarded;
use super::ipc_file::logical_types;
use super::{ColumnarSchema, Source};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef, RecordBatch, make_array};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow_schema::{ArrowError, DataType, SchemaBuilder, SchemaRef, TimeUnit};
use arrow_select::concat::concat;
use multiversion::multiversion;
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::{FileRegistry, TableError};
use std::collections::HashMap;
use std::fs::File;
use std::ops::{BitOr, Neg, Range};
use std::sync::Arc;

/// A search for NaN stops after the first chunk of this length that has one.
const SEARCH_ROWS: usize = 1024;

static TABLES: FileRegistry<MemoryTable> = FileRegistry::new();

/// Record batches that readers in this process get as the rows of a placeholder file, until this value is dropped. The
/// placeholder file must be neither uploaded nor hashed.
#[derive(Debug)]
pub struct MemoryTable {
    types: SchemaRef,
    pub(super) batches: Vec<RecordBatch>,
    /// The number of rows up to the end of each batch.
    ends: Vec<u64>,
    /// The columns of floats in which NaN stands for null.
    nan_as_null: Vec<usize>,
    file: File,
}

impl MemoryTable {
    /// Attaches `batches` to `file`, which must be an Arrow file that has their schema `types` and no rows. In the
    /// columns `nan_as_null`, which hold floats, readers get null for NaN.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn attach(
        file: &File,
        types: SchemaRef,
        batches: &[RecordBatch],
        nan_as_null: Vec<usize>,
    ) -> Result<Arc<Self>, TableError> {
        let ends = Vec::from_iter(batches.iter().scan(0_u64, |end, batch| {
            *end += batch.num_rows() as u64;
            Some(*end)
        }));
        let types = with_nullability(types, batches);
        let batches = guarded(TableFormat::Arrow, || with_views(batches))?;
        Ok(TABLES.insert(file, Self { types, batches, ends, nan_as_null, file: file.try_clone()? })?)
    }

    /// Marks the NaNs that stand for null in `rows`, which has the table's `columns`. Doing so for each block saves a
    /// pass over the whole column.
    pub(super) fn with_nulls(&self, rows: RecordBatch, columns: &[usize]) -> Result<RecordBatch, ArrowError> {
        if self.nan_as_null.is_empty() {
            return Ok(rows);
        }
        let marked = |(array, column): (&ArrayRef, &usize)| match self.nulls_of(*column, array) {
            Some(nulls) if nulls.null_count() > array.null_count() => {
                array.to_data().into_builder().nulls(Some(nulls)).build().map(make_array)
            }
            _ => Ok(Arc::clone(array)),
        };
        RecordBatch::try_new(rows.schema(), rows.columns().iter().zip(columns).map(marked).collect::<Result<_, _>>()?)
    }

    /// Returns the nulls of some [stored](Self::stored) rows of a column, including the NaNs that stand for null.
    pub fn nulls_of(&self, column: usize, rows: &ArrayRef) -> Option<NullBuffer> {
        let numbers = match rows.data_type() {
            _ if !self.is_nan_null(column) => None,
            DataType::Float64 => numbers_among::<_, i64>(rows.as_primitive::<Float64Type>().values()),
            DataType::Float32 => numbers_among::<_, i32>(rows.as_primitive::<Float32Type>().values()),
            _ => None,
        };
        NullBuffer::union(rows.nulls(), numbers.as_ref())
    }

    /// Returns whether NaN stands for null in a column.
    pub fn is_nan_null(&self, column: usize) -> bool {
        self.nan_as_null.contains(&column)
    }

    /// Returns the schema.
    pub fn types(&self) -> &SchemaRef {
        &self.types
    }

    /// Returns the schema that formulas see, unless a column is nested, or has timestamps whose zone or nanoseconds
    /// they may ignore.
    pub fn plain_schema(&self) -> Option<TableSchema> {
        let is_plain = |ty: &DataType| match ty {
            DataType::Timestamp(unit, zone) => {
                *unit != TimeUnit::Nanosecond && zone.as_deref().is_none_or(|zone| zone == "UTC")
            }
            _ => ty.is_primitive() || ty.is_string() || matches!(ty, DataType::Null | DataType::Boolean),
        };
        let types = Some(logical_types(&self.types))
            .filter(|types| types.fields().iter().all(|own| is_plain(own.data_type())))?;
        ColumnarSchema::new(TableFormat::Arrow, &types).ok().filter(|own| own.warnings.is_empty()).map(|own| own.schema)
    }

    /// Returns the placeholder file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns `rows` of a column as they are stored. They are copied only if they lie in several batches.
    pub fn stored(&self, column: usize, rows: &Range<u64>) -> Option<ArrayRef> {
        match &self.parts(column, rows)?[..] {
            [only] => Some(Arc::clone(only)),
            parts => concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref))).ok(),
        }
    }

    /// Returns `rows` of a column, as a slice of each batch that has some.
    pub(super) fn parts(&self, column: usize, rows: &Range<u64>) -> Option<Vec<ArrayRef>> {
        let first = self.ends.partition_point(|end| *end <= rows.start);
        let last = self.ends.partition_point(|end| *end < rows.end);
        let part = |number: usize| {
            let array = self.batches.get(number)?.columns().get(column)?;
            let start = self.ends[number] - array.len() as u64;
            let own = rows.start.max(start)..rows.end.min(self.ends[number]);
            Some(array.slice((own.start - start) as usize, (own.end - own.start) as usize))
        };
        (first..=last).map(part).collect()
    }

    /// Returns the table that is attached to a file, if any.
    ///
    /// # Errors
    /// The file's metadata cannot be read.
    pub fn find(source: &Source) -> std::io::Result<Option<Arc<Self>>> {
        if let Source::File { file, .. } = source { TABLES.find(file) } else { Ok(None) }
    }
}

/// Makes those columns nullable whose dictionary has a null entry. The declared flag covers only the keys.
fn with_nullability(mut types: SchemaRef, batches: &[RecordBatch]) -> SchemaRef {
    for column in 0..types.fields().len() {
        let mut arrays = batches.iter().map_while(|batch| batch.columns().get(column)?.as_any_dictionary_opt());
        if !types.field(column).is_nullable() && arrays.any(|array| array.values().is_nullable()) {
            let mut changed = SchemaBuilder::from(&*types);
            Arc::make_mut(changed.field_mut(column)).set_nullable(true);
            types = Arc::new(changed.finish());
        }
    }
    types
}

/// Converts the dictionaries of `batches` [to views](as_views), each only once. The Arrow C interface makes a new array
/// for every batch, so a shared dictionary is recognised by the addresses of its buffers.
fn with_views(batches: &[RecordBatch]) -> Result<Vec<RecordBatch>, ArrowError> {
    let mut known = HashMap::new();
    let mut views_of = |values: &ArrayRef| {
        let ty = values.data_type();
        if !matches!(ty, DataType::Utf8 | DataType::LargeUtf8 | DataType::Binary | DataType::LargeBinary) {
            return Arc::clone(values);
        }
        let data = values.to_data();
        let buffers = Vec::from_iter(data.buffers().iter().map(Buffer::as_ptr));
        let nulls = data.nulls().map(|nulls| (nulls.buffer().as_ptr(), nulls.offset()));
        let key = (ty.clone(), data.offset(), data.len(), buffers, nulls);
        Arc::clone(known.entry(key).or_insert_with(|| as_views(values)))
    };
    let viewed = |batch| map_dictionaries(batch, &mut |array| Ok(array.with_values(views_of(array.values()))));
    batches.iter().cloned().map(viewed).collect()
}

/// Returns which values are not NaN, or `None` if none is NaN. `Lane` is an int as wide as a value.
#[multiversion(targets("x86_64+avx2"))]
fn numbers_among<T: Copy + PartialOrd, Lane>(values: &[T]) -> Option<NullBuffer>
where
    Lane: From<bool> + Neg<Output = Lane> + BitOr<Output = Lane> + PartialEq,
{
    let is_nan = |value: &T| value.partial_cmp(value).is_none();
    let mut words = Vec::new();
    for (index, chunk) in values.chunks(SEARCH_ROWS).enumerate() {
        if words.is_empty() {
            // One vector instruction tests two vectors, and the loop has no early exit.
            let mut any = Lane::from(false);
            for (a, b) in chunk.iter().zip(&chunk[chunk.len() / 2..]) {
                any = any | -Lane::from(is_nan(a) | is_nan(b));
            }
            if any == false.into() {
                continue;
            }
            words = vec![u64::MAX; values.len().div_ceil(64)];
        }
        for (word, own) in words[index * SEARCH_ROWS / 64..].iter_mut().zip(chunk.chunks(64)) {
            let mut nans = 0;
            for (bit, value) in own.iter().enumerate() {
                nans |= u64::from(is_nan(value)).wrapping_shl(bit as u32);
            }
            *word = !nans;
        }
    }
    (!words.is_empty()).then(|| BooleanBuffer::new(words.into(), 0, values.len()).into())
}

/// Packs bytes, each 0 or 1, into bits.
pub fn packed_flags(flags: &[u8]) -> BooleanBuffer {
    // The product has the lowest bits of all eight bytes in its top byte.
    let byte = |flags: &[u8; 8]| (u64::from_le_bytes(*flags).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u8;
    let (words, rest) = flags.as_chunks();
    let last = rest.iter().rfold(0_u8, |byte, flag| byte << 1 | flag);
    BooleanBuffer::new(Vec::from_iter(words.iter().map(byte).chain([last])).into(), 0, flags.len())
}
