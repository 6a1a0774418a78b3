//! Opens a Parquet or Arrow file, and reads a shard's rows from it as blocks.

use super::direct::{DirectColumn, OutputColumn};
use super::guard::invalid;
use super::ipc_file::{IpcFile, IpcRows};
use super::ipc_layout::{STREAM_INDEX_BYTES_MAX, is_stream};
use super::packed::Packing;
use super::parquet_file::{ParquetFile, nullable};
use super::reader::Batches;
use super::schema::arrow_schema;
use super::selected::SelectedColumn;
use super::{ColumnBound, ColumnarReader, FOOTER_BYTES_MAX, KeptPages};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, OffsetSizeTrait};
use arrow_schema::{DataType, Schema, SchemaRef};
use quipu_kernel::memory::RunMemory;
use quipu_pages::{PageCharges, Source};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Size of one value of a nested column, excluding its text.
const NESTED_VALUE_BYTES: u64 = 8;

/// Maximum number of output columns that are decoded directly from Parquet pages. With more columns, a block may have
/// to be split to limit its memory, and only the Arrow reader can split blocks.
const SELECTED_COLUMNS_MAX: usize = 128;

/// Memory used by an open file, as a multiple of its footer's size.
const OPENED_FACTOR: u64 = 8;

/// An open file whose footer is read and checked.
#[derive(Debug)]
pub struct ColumnarFile {
    inner: ColumnarFormat,
}

#[derive(Debug)]
enum ColumnarFormat {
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
        Ok(Self { inner })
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
            ColumnarFormat::Parquet(file) => &file.starts,
            ColumnarFormat::Arrow(file) => &file.starts,
        };
        starts.get(starts.partition_point(|start| *start < row)).copied().unwrap_or(self.rows())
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

    /// Returns the byte ranges that are needed to read `rows`: the file's metadata, and the record batches or row
    /// groups that contain `rows`. For Parquet, only the chunks of `columns` are included; the list must be sorted, and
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

    fn checked_types(&self, schema: &TableSchema) -> Result<Schema, TableError> {
        let is_own = |types: &Schema| {
            types.fields() == self.types().fields() || self.parquet().is_some_and(|file| file.had_types(types))
        };
        let changed = || invalid(schema.format, "its columns are not those of the job; has the file changed?");
        arrow_schema(schema)?.filter(is_own).ok_or_else(changed)
    }

    /// Creates a reader for the rows of a shard. The reader charges its memory to `memory`, and caches decoded pages
    /// and record batches in `kept`, where the next shard may find them.
    ///
    /// # Errors
    /// The file's columns differ from those in `schema`, or the file does not have the requested rows.
    pub fn read(
        &self,
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
        kept: &Arc<KeptPages>,
    ) -> Result<ColumnarReader, TableError> {
        let mut columns = request.columns(schema);
        let (decode, whole_blocks, range) = (request.decode, request.whole_blocks, request.rows.clone());
        let changed = |what: &str| invalid(schema.format, format_args!("{what}; has the file changed?"));
        let types = self.checked_types(schema)?;
        if range.end > self.rows() || range.start > range.end {
            return Err(changed("it has too few rows"));
        }
        if whole_blocks && !range.start.is_multiple_of(BLOCK_ROWS) && self.next_group_start(range.start) != range.start
        {
            return Err(TableError::BadSchema { reason: format!("row {} does not begin a block", range.start) });
        }
        if let Some(index) = columns.last().filter(|index| **index >= schema.columns.len()) {
            return Err(TableError::BadSchema { reason: format!("there is no column {index}") });
        }
        let (mut direct, mut selected) = (Vec::new(), Vec::new());
        let selects = decode == Decode::Selected && columns.len() <= SELECTED_COLUMNS_MAX && self.parquet().is_some();
        if let Some(file) = self.parquet()
            && (decode == Decode::Wanted || selects)
        {
            let is_flat = columns.iter().all(|column| !types.field(*column).data_type().is_nested());
            let gaps = file.gaps(&range, if is_flat { request.bounds } else { &[] });
            let charges = PageCharges::new(Arc::clone(memory), Arc::clone(kept), BLOCK_ROWS);
            let open = |index: usize| {
                let is_stored = types.field(index).data_type() == file.types().field(index).data_type();
                if is_stored {
                    DirectColumn::new(file, (index, schema.columns[index].ty), (&range, &gaps), &charges)
                } else {
                    None
                }
            };
            // If blocks may be split, leave a column with long strings to the Arrow reader, because the direct page
            // reader cannot split a block.
            let wanted = |index: &usize| open(*index).take_if(|pages| whole_blocks || pages.has_small_blocks());
            direct = request.wanted.iter().map(wanted).collect();
            // The Arrow reader decodes the remaining columns.
            for column in std::mem::take(&mut columns) {
                let is_left = request.wanted.iter().zip(&direct).any(|(own, pages)| *own == column && pages.is_none());
                let is_output = selects && request.kept.as_ref().is_none_or(|kept| kept.contains(&column));
                let pages = (is_output && !is_left).then(|| open(column).and_then(OutputColumn::new)).flatten();
                selected.push(match pages {
                    Some(pages) => SelectedColumn::Pages(Box::new(pages)),
                    None if is_output || is_left => {
                        columns.push(column);
                        SelectedColumn::Batch(columns.len() - 1)
                    }
                    None => SelectedColumn::Unused,
                });
            }
        }
        let resources = (memory, kept);
        let batches = match &self.inner {
            _ if columns.is_empty() => Batches::Bare,
            ColumnarFormat::Parquet(file) => {
                Batches::Parquet(Box::new(file.rows_of(&request, &types, &columns, resources)?))
            }
            ColumnarFormat::Arrow(file) => {
                let file = Arc::clone(file);
                Batches::Arrow(IpcRows::new(file, columns.clone(), range.clone(), whole_blocks, resources)?)
            }
        };
        let types =
            (decode == Decode::AllTyped).then(|| types.project(&columns).map(|types| nullable(&types))).transpose();
        let types = types.map_err(|error| invalid(schema.format, error))?;
        let mut reader = ColumnarReader::new(schema, request, (batches, &columns), direct, types, memory)?;
        reader.selected = selects.then_some(selected);
        Ok(reader)
    }
}

/// The rows and columns that a shard reads from a table.
#[derive(Clone, Debug)]
pub struct RowsRequest<'a> {
    /// The columns that formulas read, by their indexes in the schema.
    pub wanted: &'a [usize],
    /// Which columns are decoded in addition to `wanted`.
    pub decode: Decode,
    /// If set, restricts a `decode` mode that would decode all columns to the columns listed here and in `wanted`.
    pub kept: Option<Vec<usize>>,
    /// Whether rows must come in whole blocks, as reductions and record batches require. Otherwise a block of long rows
    /// is split into smaller parts.
    pub whole_blocks: bool,
    /// The rows to read. With `whole_blocks`, the range must start at the beginning of a block, a row group or a record
    /// batch.
    pub rows: Range<u64>,
    /// Comparisons from the job's filter. Rows that are known to fail a comparison may be returned as nulls, without
    /// being read.
    pub bounds: &'a [ColumnBound],
}

impl RowsRequest<'_> {
    /// Returns the indexes of the columns to decode, in ascending order, which is also their order in a record batch.
    pub fn columns(&self, schema: &TableSchema) -> Vec<usize> {
        let mut columns: Vec<usize> = match (self.decode, &self.kept) {
            (Decode::Wanted, _) => self.wanted.to_vec(),
            (_, Some(kept)) => [self.wanted, kept.as_slice()].concat(),
            (Decode::All | Decode::AllTyped | Decode::Selected, None) => (0..schema.columns.len()).collect(),
        };
        columns.sort_unstable();
        columns.dedup();
        columns
    }
}

/// Which columns of a table are decoded, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decode {
    /// Only the columns that formulas read are decoded.
    Wanted,
    /// All columns are decoded. String and binary columns may be returned as views into the file's pages.
    All,
    /// All columns are decoded, each in the type that [`ColumnarFile::types`] reports.
    AllTyped,
    /// Like `All`, but the decoding of some columns may be deferred to [`ColumnarReader::read_selected`].
    Selected,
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
