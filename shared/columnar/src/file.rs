//! Opens a Parquet or Arrow file, and describes its columns and rows.

use super::guard::{guarded, invalid};
use super::ipc_file::IpcFile;
use super::ipc_layout::{STREAM_INDEX_BYTES_MAX, is_stream};
use super::packed::Packing;
use super::parquet_file::ParquetFile;
use super::schema::arrow_schema;
use super::{ColumnarReader, ColumnarSchema, Decode, FOOTER_BYTES_MAX, RowsRequest};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, OffsetSizeTrait};
use arrow_schema::{DataType, Schema, SchemaRef};
use parquet::basic::Type;
use parquet::file::statistics::Statistics;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{CheckedPages, PageCharges, Source};
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::cell::EXACT_INT_MAX;
use quipu_table_base::{TableError, same_name};
use std::ops::Range;
use std::sync::Arc;

/// Size of one value of a nested column, excluding its text.
const NESTED_VALUE_BYTES: u64 = 8;

/// Memory used by an open file, as a multiple of its footer's size.
const OPENED_FACTOR: u64 = 8;

/// Memory limit for scanning a column while a job is planned.
const SEARCH_BYTES_MAX: u64 = 256 * 1024 * 1024;

fn search_memory() -> Arc<RunMemory> {
    RunMemory::new(ByteBudget::new("the search for lost digits", SEARCH_BYTES_MAX))
}

/// An open file whose footer is read and checked.
#[derive(Clone, Debug)]
pub struct ColumnarFile {
    pub(super) inner: ColumnarFormat,
    pub(super) uses_page_decoder: bool,
}

#[derive(Clone, Debug)]
pub(super) enum ColumnarFormat {
    Parquet(Arc<ParquetFile>),
    Arrow(Arc<IpcFile>),
}

impl ColumnarFile {
    /// Opens `source` as a file of the given format, and reads its footer.
    ///
    /// # Errors
    /// The file is not in this format, or exceeds a limit.
    pub fn open(format: TableFormat, source: Source) -> Result<Self, TableError> {
        let inner = match format {
            TableFormat::Parquet => ColumnarFormat::Parquet(Arc::new(ParquetFile::open(source)?)),
            TableFormat::Arrow => ColumnarFormat::Arrow(Arc::new(IpcFile::open(source)?)),
            other => return Err(invalid(other, "it is not a columnar file")),
        };
        Ok(Self { inner, uses_page_decoder: true })
    }

    /// Returns the same file, read only by the `parquet` crate's Arrow reader. Differential tests use it as a reference.
    pub fn without_page_decoder(&self) -> Self {
        Self { uses_page_decoder: false, ..self.clone() }
    }

    /// Estimates the memory that [`Self::open`] uses, from the length of the footer. The result is meaningless for a
    /// file that is not in `format`.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn opened_bytes(format: TableFormat, source: &Source) -> std::io::Result<u64> {
        if format == TableFormat::Arrow && is_stream(source) {
            return Ok(source.len().min(STREAM_INDEX_BYTES_MAX));
        }
        let magic: u64 = if format == TableFormat::Arrow { 6 } else { 4 };
        let length_at = source.len().saturating_sub(magic + 4);
        let length = source.read_up_to(length_at, 4)?;
        let footer_bytes = length.iter().rev().fold(0, |bytes, byte| bytes << 8 | u64::from(*byte));
        Ok(footer_bytes.min(source.len()).min(FOOTER_BYTES_MAX) * OPENED_FACTOR)
    }

    /// Returns the file's Arrow schema, with each dictionary type replaced by the type of its values.
    pub fn types(&self) -> &SchemaRef {
        match &self.inner {
            ColumnarFormat::Parquet(file) => file.types(),
            ColumnarFormat::Arrow(file) => file.types(),
        }
    }

    /// Returns the schema that formulas see.
    ///
    /// # Errors
    /// As [`ColumnarSchema::new`].
    pub fn schema(&self) -> Result<ColumnarSchema, TableError> {
        match &self.inner {
            ColumnarFormat::Parquet(file) => file.footer.columns.schema(),
            ColumnarFormat::Arrow(file) => ColumnarSchema::new(TableFormat::Arrow, file.types()),
        }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        match &self.inner {
            ColumnarFormat::Parquet(file) => file.rows(),
            ColumnarFormat::Arrow(file) => file.rows(),
        }
    }

    /// Returns the first row at or after `row` that begins a row group or a record batch, or else the number of rows.
    pub fn next_group_start(&self, row: u64) -> u64 {
        let starts = match &self.inner {
            ColumnarFormat::Parquet(file) => &file.footer.starts,
            ColumnarFormat::Arrow(file) => &file.starts,
        };
        starts.get(starts.partition_point(|start| *start < row)).copied().unwrap_or(self.rows())
    }

    /// Returns the most bytes that the strings among `columns` take in one row group of Parquet, once decompressed.
    pub fn group_text_bytes(&self, columns: &[usize]) -> u64 {
        let Some(file) = self.parquet() else { return 0 };
        let is_text = |leaf: &usize| file.leaves().column(*leaf).physical_type() == Type::BYTE_ARRAY;
        let leaves = Vec::from_iter(columns.iter().filter_map(|column| file.leaf_of(*column)).filter(is_text));
        let bytes = |group| {
            let chunks = leaves.iter().map(|leaf| file.chunk(group, *leaf).uncompressed.unsigned_abs());
            chunks.fold(0, u64::saturating_add)
        };
        (0..file.footer.row_groups.groups.len()).map(bytes).max().unwrap_or(0)
    }

    /// Returns the columns of doubles that hold only nulls according to Parquet's statistics. pandas writes a column
    /// without values so, whatever type it has in other files.
    pub fn null_floats(&self) -> Vec<usize> {
        let Some(file) = self.parquet() else { return Vec::new() };
        let column = |leaf: usize| file.leaves().get_column_root_idx(leaf);
        let is_null = |leaf: &usize| {
            let nulls = |group| file.footer.statistics(group, *leaf)?.null_count_opt();
            let mut groups = file.footer.row_groups.groups.iter().enumerate();
            self.types().fields().get(column(*leaf)).is_some_and(|field| *field.data_type() == DataType::Float64)
                && groups.all(|(group, (rows, _))| *rows == 0 || nulls(group) == Some(rows.unsigned_abs()))
        };
        (0..file.leaves().num_columns()).filter(is_null).map(column).collect()
    }

    /// Returns the top-level columns that Parquet stores as INT96.
    pub fn int96_columns(&self) -> Vec<usize> {
        let Some(leaves) = self.parquet().map(|file| file.leaves()) else { return Vec::new() };
        let is_int96 = |leaf: &usize| {
            leaves.columns()[*leaf].physical_type() == Type::INT96 && leaves.get_column_root(*leaf).is_primitive()
        };
        (0..leaves.num_columns()).filter(is_int96).map(|leaf| leaves.get_column_root_idx(leaf)).collect()
    }

    /// Returns whether the first page of one of the [`Self::int96_columns`] has digits below a microsecond, which
    /// readers cut.
    ///
    /// # Errors
    /// If that page cannot be read.
    pub fn int96_has_nanoseconds(&self, column: usize) -> Result<bool, TableError> {
        let (Some(file), true) = (self.parquet(), self.int96_columns().contains(&column)) else { return Ok(false) };
        let Some((leaf, group)) = file.leaf_of(column).zip(file.groups_of(&(0..file.rows())).next()) else {
            return Ok(false);
        };
        let charges = PageCharges::new(search_memory(), Arc::default(), 1);
        guarded(TableFormat::Parquet, || {
            let descriptor = &file.leaves().columns()[leaf];
            CheckedPages::open(&file.shared_source(), file.chunk(group, leaf), descriptor, None, charges)?
                .next_has_nanoseconds()
        })
    }

    /// Returns whether Parquet's statistics show that the column `name` has ints or decimals with more digits than
    /// floats keep.
    pub fn has_long_numbers(&self, name: &str) -> bool {
        const EXACT_DECIMAL_MAX: u64 = 10_u64.pow(15);
        let Some((file, column)) = self.parquet().zip(self.column_named(name)) else { return false };
        let (Some(leaf), is_decimal) = (file.leaf_of(column), self.types().field(column).data_type().is_decimal())
        else {
            return false;
        };
        let exact_max = if is_decimal { EXACT_DECIMAL_MAX } else { EXACT_INT_MAX };
        let is_long = |big_endian: &[u8]| {
            let sign = big_endian.first().map_or(0.0, |first| -f64::from(first >> 7));
            big_endian.iter().fold(sign, |high, byte| high * 256.0 + f64::from(*byte)).abs() > exact_max as f64
        };
        (0..file.footer.row_groups.groups.len()).any(|group| match file.footer.statistics(group, leaf) {
            Some(Statistics::Int64(own)) => {
                own.min_opt().into_iter().chain(own.max_opt()).any(|bound| bound.unsigned_abs() > exact_max)
            }
            Some(own @ (Statistics::FixedLenByteArray(_) | Statistics::ByteArray(_))) if is_decimal => {
                own.min_bytes_opt().into_iter().chain(own.max_bytes_opt()).any(is_long)
            }
            _ => false,
        })
    }

    /// Returns the index of the column `name`, or else of one that differs only in letter case and surrounding blanks.
    pub(super) fn column_named(&self, name: &str) -> Option<usize> {
        let fields = self.types().fields();
        let exact = fields.iter().position(|field| field.name() == name);
        exact.or_else(|| fields.iter().position(|field| same_name(field.name(), name)))
    }

    /// Creates a reader of the first `rows` rows of one column, with a memory budget of its own.
    pub(super) fn read_column(&self, column: usize, rows: u64) -> Result<ColumnarReader, TableError> {
        let (kept, rows) = (Some(vec![column]), 0..rows);
        let request =
            RowsRequest { wanted: &[], decode: Decode::All, kept, whole_blocks: false, rows, predicates: &[] };
        self.read(&self.schema()?.schema, request, &search_memory(), &Arc::default())
    }

    /// Returns the file's length.
    pub fn bytes(&self) -> u64 {
        match &self.inner {
            ColumnarFormat::Parquet(file) => file.bytes(),
            ColumnarFormat::Arrow(file) => file.bytes(),
        }
    }

    pub(super) fn parquet(&self) -> Option<&Arc<ParquetFile>> {
        if let ColumnarFormat::Parquet(file) = &self.inner { Some(file) } else { None }
    }

    /// Returns the source of the file's bytes.
    pub fn source(&self) -> &Source {
        match &self.inner {
            ColumnarFormat::Parquet(file) => file.source(),
            ColumnarFormat::Arrow(file) => file.source(),
        }
    }

    /// Reads the page headers of the sorted `columns` of a Parquet file, or of all columns, so that [`Self::packing`] can
    /// omit the pages of other rows. Returns the bytes of memory that this adds. Only the first call has an effect.
    pub fn map_pages(&self, columns: Option<&[usize]>) -> u64 {
        self.parquet().map_or(0, |file| file.map_pages(columns))
    }

    /// Returns the byte ranges that are needed to read `rows`: the file's metadata, and the record batches, row groups
    /// or pages that contain `rows`. For Parquet, only the chunks of `columns` are included; the list must be sorted, and
    /// `None` means all columns.
    pub fn packing(&self, rows: &Range<u64>, columns: Option<&[usize]>) -> Packing {
        let parts = match &self.inner {
            ColumnarFormat::Parquet(file) => file.parts_of(rows, columns),
            ColumnarFormat::Arrow(file) => file.parts_of(rows),
        };
        Packing::new(self.bytes(), parts)
    }

    /// Checks that the file still has the columns recorded in `schema`.
    ///
    /// # Errors
    /// The file's columns differ from the schema's.
    pub fn check(&self, schema: &TableSchema) -> Result<(), TableError> {
        self.checked_types(schema).map(drop)
    }

    pub(super) fn checked_types(&self, schema: &TableSchema) -> Result<Schema, TableError> {
        let is_own = |types: &Schema| {
            types.fields() == self.types().fields() || self.parquet().is_some_and(|file| file.had_types(types))
        };
        let changed = || invalid(schema.format, "its columns are not those of the job; has the file changed?");
        arrow_schema(schema)?.filter(is_own).ok_or_else(changed)
    }
}

/// Returns the total bytes of an array's strings and nested values. A value that several rows share is counted once for
/// each of those rows.
pub fn unfolded_bytes(array: &dyn Array) -> u64 {
    let within = |values: &ArrayRef, (first, len): (usize, usize)| {
        NESTED_VALUE_BYTES * len as u64 + unfolded_bytes(&values.slice(first, len))
    };
    match array.data_type() {
        // The low 32 bits of a view hold its length.
        DataType::Utf8View => array.as_string_view().views().iter().map(|view| u64::from(*view as u32)).sum(),
        DataType::BinaryView => array.as_binary_view().views().iter().map(|view| u64::from(*view as u32)).sum(),
        DataType::Utf8 => span(array.as_string::<i32>().value_offsets()).1 as u64,
        DataType::LargeUtf8 => span(array.as_string::<i64>().value_offsets()).1 as u64,
        DataType::Binary => span(array.as_binary::<i32>().value_offsets()).1 as u64,
        DataType::LargeBinary => span(array.as_binary::<i64>().value_offsets()).1 as u64,
        DataType::FixedSizeBinary(bytes) => u64::try_from(*bytes).unwrap_or_default() * array.len() as u64,
        DataType::List(_) => within(array.as_list::<i32>().values(), span(array.as_list::<i32>().value_offsets())),
        DataType::LargeList(_) => within(array.as_list::<i64>().values(), span(array.as_list::<i64>().value_offsets())),
        DataType::FixedSizeList(..) => {
            let list = array.as_fixed_size_list();
            within(list.values(), (0, list.values().len()))
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let (first, len) = span(map.value_offsets());
            let columns = map.entries().columns().iter();
            columns.map(|column| within(column, (first, len))).sum()
        }
        DataType::Struct(_) => array.as_struct().columns().iter().map(|column| unfolded_bytes(column)).sum(),
        _ => 0,
    }
}

/// Returns the index of the first value that the offsets refer to, and the number of values.
fn span<O: OffsetSizeTrait>(offsets: &[O]) -> (usize, usize) {
    let first = offsets.first().map_or(0, |first| first.as_usize());
    (first, offsets.last().map_or(0, |last| last.as_usize()) - first)
}
