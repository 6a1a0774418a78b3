//! A columnar file of either form, and the rows of a shard as blocks.

use super::cells::fill;
use super::guard::invalid;
use super::ipc_file::{IpcFile, IpcRows, STREAM_INDEX_BYTES_MAX, is_stream};
use super::nested::values_of;
use super::packed::Packing;
use super::parquet_file::{ParquetFile, ParquetRows, nullable};
use super::retype::retyped;
use super::source::Source;
use super::{ColumnBound, FOOTER_BYTES_MAX, KeptPages, PIECE_BYTES};
use crate::{STRING_CELL_BYTES_MAX, TableError, arrow_schema};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, OffsetSizeTrait, RecordBatch, RecordBatchOptions, UInt64Array};
use arrow_schema::{DataType, Schema, SchemaRef};
use arrow_select::take::take_record_batch;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// Bytes of a value of a nested column without its text.
const NESTED_VALUE_BYTES: u64 = 8;

/// Blocks with at least this many bytes of text are searched for rows that share a text.
const FOLDED_BYTES_MIN: u64 = 1024 * 1024;
/// Memory of an open file, as a multiple of its footer's bytes.
const OPENED_FACTOR: u64 = 8;

/// An open file whose footer is read and checked.
#[derive(Debug)]
pub struct ColumnarFile {
    form: ColumnarFormat,
}

#[derive(Debug)]
enum ColumnarFormat {
    Parquet(ParquetFile),
    Arrow(Arc<IpcFile>),
}

impl ColumnarFile {
    /// Reads the footer of a file of this form.
    ///
    /// # Errors
    /// It is not such a file, or is over a limit.
    pub fn open(format: TableFormat, source: Source) -> Result<Self, TableError> {
        let form = match format {
            TableFormat::Parquet => ColumnarFormat::Parquet(ParquetFile::open(source)?),
            TableFormat::Arrow => ColumnarFormat::Arrow(Arc::new(IpcFile::open(source)?)),
            other => return Err(invalid(other, "it is not a columnar file")),
        };
        Ok(Self { form })
    }

    /// About the bytes of memory that [`Self::open`] takes, which follow from the length of the footer. Of a file that is
    /// none of this form they mean nothing.
    ///
    /// # Errors
    /// It can't be read.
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

    /// The columns and their types, with dictionaries resolved.
    pub fn types(&self) -> &SchemaRef {
        match &self.form {
            ColumnarFormat::Parquet(file) => file.types(),
            ColumnarFormat::Arrow(file) => file.types(),
        }
    }

    /// The number of rows.
    pub fn rows(&self) -> u64 {
        match &self.form {
            ColumnarFormat::Parquet(file) => file.rows(),
            ColumnarFormat::Arrow(file) => file.rows(),
        }
    }

    /// The file's length.
    pub fn bytes(&self) -> u64 {
        match &self.form {
            ColumnarFormat::Parquet(file) => file.bytes(),
            ColumnarFormat::Arrow(file) => file.bytes(),
        }
    }

    /// The source of its bytes.
    pub fn source(&self) -> &Source {
        match &self.form {
            ColumnarFormat::Parquet(file) => file.source(),
            ColumnarFormat::Arrow(file) => file.source(),
        }
    }

    /// The part that a reader of these rows needs of the file: the record batches or row groups that they lie in, as a whole,
    /// and what tells their places.
    pub fn packing(&self, rows: &Range<u64>) -> Packing {
        let parts = match &self.form {
            ColumnarFormat::Parquet(file) => file.parts_of(rows),
            ColumnarFormat::Arrow(file) => file.parts_of(rows),
        };
        Packing::new(self.bytes(), parts)
    }

    /// Checks that this is the file that the schema was made from.
    ///
    /// # Errors
    /// It has other columns.
    pub fn check(&self, schema: &TableSchema) -> Result<(), TableError> {
        self.checked_types(schema).map(drop)
    }

    fn checked_types(&self, schema: &TableSchema) -> Result<Schema, TableError> {
        let is_own = |types: &Schema| match &self.form {
            ColumnarFormat::Parquet(file) if types.fields() == file.plain_types().fields() => true,
            _ => types.fields() == self.types().fields(),
        };
        let changed = || invalid(schema.format, "its columns are not those of the job; has the file changed?");
        arrow_schema(schema)?.filter(is_own).ok_or_else(changed)
    }

    /// Reads the rows of a shard. Memory is charged to `memory`; parts of the file that the next shard may need are kept in
    /// `kept`.
    ///
    /// # Errors
    /// The file is not the one that the schema was made from, or does not have these rows.
    pub fn read(
        &self,
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
        kept: &Arc<KeptPages>,
    ) -> Result<ColumnarReader, TableError> {
        let columns = request.columns(schema);
        let (decode, whole_blocks, range) = (request.decode, request.whole_blocks, request.rows.clone());
        let changed = |what: &str| invalid(schema.format, format_args!("{what}; has the file changed?"));
        let types = self.checked_types(schema)?;
        if range.end > self.rows() || range.start > range.end {
            return Err(changed("it has too few rows"));
        }
        if whole_blocks && !range.start.is_multiple_of(BLOCK_ROWS) {
            return Err(TableError::BadSchema { reason: format!("row {} does not begin a block", range.start) });
        }
        if let Some(index) = columns.last().filter(|index| **index >= schema.columns.len()) {
            return Err(TableError::BadSchema { reason: format!("there is no column {index}") });
        }
        let room = (memory, kept);
        let batches = match &self.form {
            _ if columns.is_empty() => Batches::Bare,
            ColumnarFormat::Parquet(file) => {
                Batches::Parquet(Box::new(file.rows_of(&request, &types, &columns, room)?))
            }
            ColumnarFormat::Arrow(file) => {
                let file = Arc::clone(file);
                Batches::Arrow(IpcRows::new(file, columns.clone(), range.clone(), whole_blocks, room)?)
            }
        };
        let types =
            (decode == Decode::AllTyped).then(|| types.project(&columns).map(|types| nullable(&types))).transpose();
        let types = types.map_err(|error| invalid(schema.format, error))?;
        ColumnarReader::new(schema, request, batches, types, memory)
    }
}

/// The rows and columns that a shard reads from a table.
#[derive(Clone, Debug)]
pub struct RowsRequest<'a> {
    /// The columns that formulas read, by their indexes in the schema.
    pub wanted: &'a [usize],
    /// Which other columns are decoded.
    pub decode: Decode,
    /// Of all columns only these, beside the wanted ones.
    pub kept: Option<Vec<usize>>,
    /// Whether rows come in whole blocks, as reductions and record batches need them. Otherwise long rows come in smaller
    /// parts.
    pub whole_blocks: bool,
    /// The rows. With `whole_blocks` the first one begins a block.
    pub rows: Range<u64>,
    /// Rows that are known not to fulfil one of these may come as nulls, without being read.
    pub bounds: &'a [ColumnBound],
}

impl RowsRequest<'_> {
    /// The columns that are decoded, in the order of a batch.
    pub fn columns(&self, schema: &TableSchema) -> Vec<usize> {
        let mut columns: Vec<usize> = match (self.decode, &self.kept) {
            (Decode::Wanted, _) => self.wanted.to_vec(),
            (_, Some(kept)) => [self.wanted, kept.as_slice()].concat(),
            (Decode::All | Decode::AllTyped, None) => (0..schema.columns.len()).collect(),
        };
        columns.sort_unstable();
        columns.dedup();
        columns
    }
}

/// Which columns of a table are decoded, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decode {
    /// The columns that formulas read.
    Wanted,
    /// All; text and bytes may be views into the file's pages.
    All,
    /// All, each in the type that [`ColumnarFile::types`] tells.
    AllTyped,
}

/// Reads rows, block by block.
pub struct ColumnarReader {
    format: TableFormat,
    batches: Batches,
    /// The columns that formulas read: where they are in a batch, and what they are. The name of a value within a column is
    /// its path there.
    wanted: Vec<(usize, TableColumn)>,
    /// The wanted types of a batch's columns, if they matter.
    types: Option<SchemaRef>,
    whole_blocks: bool,
    /// Rows that are still to come.
    rows: Range<u64>,
    /// Decoded rows that are returned by the next calls.
    rest: Option<RecordBatch>,
    memory: Arc<RunMemory>,
    /// The charge of texts that are copied: into the block, and into columns of the file's types.
    texts: Charge,
    /// If the block has only distinct rows: for each decoded row its index in the block.
    repeats: Option<Vec<usize>>,
}

enum Batches {
    /// No column is read: rows only count.
    Bare,
    Parquet(Box<ParquetRows>),
    Arrow(IpcRows),
    Parts(Box<dyn BatchSource>),
}

/// Record batches that come from elsewhere than one file.
pub(crate) trait BatchSource: Send {
    /// Returns the next batch, which begins with the first of `rows`. With `whole` it ends only where a block does.
    fn next_batch(&mut self, rows: &Range<u64>, whole: bool) -> Result<RecordBatch, TableError>;
}

impl ColumnarReader {
    fn new(
        schema: &TableSchema,
        request: RowsRequest<'_>,
        batches: Batches,
        types: Option<SchemaRef>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let columns = request.columns(schema);
        let RowsRequest { wanted, whole_blocks, rows, .. } = request;
        let slot = |index: &usize| {
            let slot = columns.iter().position(|column| column == index);
            let column = schema.columns.get(*index).cloned();
            slot.zip(column).ok_or_else(|| TableError::BadSchema { reason: format!("there is no column {index}") })
        };
        let wanted = wanted.iter().map(slot).collect::<Result<Vec<_>, _>>()?;
        let (memory, texts) = (Arc::clone(memory), memory.charge(0)?);
        let format = schema.format;
        Ok(Self { format, batches, wanted, types, whole_blocks, rows, rest: None, memory, texts, repeats: None })
    }

    /// Reads from a source of batches; without one, rows are only counted.
    pub(crate) fn from_source(
        source: Option<Box<dyn BatchSource>>,
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        Self::new(schema, request, source.map_or(Batches::Bare, Batches::Parts), None, memory)
    }

    /// Reads up to [`BLOCK_ROWS`] rows into the block, with one column for each that is wanted; gives the columns that
    /// were decoded, and nothing at the end. If `folds` is set and rows share long texts of the
    /// one wanted column, the block has each text once, and [`Self::repeats`] says which row has which text.
    ///
    /// # Errors
    /// The file is broken, or there is no memory for the rows.
    pub fn next_block(&mut self, block: &mut Block, folds: bool) -> Result<Option<RecordBatch>, TableError> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let decoded = self.rest.take().map_or_else(|| self.decode(), Ok)?;
        let len = if self.whole_blocks { decoded.num_rows() } else { rows_within(&decoded, PIECE_BYTES) };
        let batch = decoded.slice(0, len);
        self.rest = (len < decoded.num_rows()).then(|| decoded.slice(len, decoded.num_rows() - len));
        let first_row = self.rows.start;
        self.rows.start += len as u64;
        let folded = if folds { self.folded(&batch) } else { None };
        self.repeats = None;
        match folded {
            Some((distinct, repeats)) => {
                self.fill(&distinct, first_row, block)?;
                self.repeats = Some(repeats);
            }
            None => self.fill(&batch, first_row, block)?,
        }
        let Some(types) = &self.types else { return Ok(Some(batch)) };
        // Views into pages are copied.
        let copies = batch.columns().iter().map(|array| unfolded_bytes(array)).sum();
        self.memory.grow(&mut self.texts, copies)?;
        let columns = batch.columns().iter().zip(types.fields());
        let columns = columns.map(|(array, field)| retyped(array, field.data_type())).collect::<Result<Vec<_>, _>>();
        let typed = columns.and_then(|columns| RecordBatch::try_new(types.clone(), columns));
        typed.map(Some).map_err(|error| invalid(self.format, error))
    }

    /// Says which variable each wanted column is read for: the column's own, or a dotted name of a value within it.
    pub fn for_variables(mut self, variables: &[(String, ColumnType)]) -> Self {
        for ((_, column), (variable, ty)) in self.wanted.iter_mut().zip(variables) {
            if let Some(path) = variable.strip_prefix(&column.variable).filter(|path| !path.is_empty()) {
                *column = TableColumn::new(path, variable, *ty);
            }
        }
        self
    }

    /// If the last block has only distinct rows: for each decoded row its index in the block.
    pub fn repeats(&self) -> Option<&[usize]> {
        self.repeats.as_deref()
    }

    /// Fills the block with every row of the last batch.
    ///
    /// # Errors
    /// There is no memory for the rows.
    pub fn unfold(&mut self, batch: &RecordBatch, block: &mut Block) -> Result<(), TableError> {
        self.repeats = None;
        self.fill(batch, block.first_row, block)
    }

    /// The distinct rows of a batch, and for each row its index among them; nothing if few rows are equal.
    fn folded(&self, batch: &RecordBatch) -> Option<(RecordBatch, Vec<usize>)> {
        let [(slot, _)] = &self.wanted[..] else { return None };
        let texts =
            batch.column(*slot).as_string_view_opt().filter(|texts| unfolded_bytes(texts) >= FOLDED_BYTES_MIN)?;
        // Equal views refer to the same bytes.
        let mut seen = HashMap::new();
        let mut rows = Vec::new();
        let mut repeats = Vec::with_capacity(texts.len());
        for (row, view) in texts.views().iter().enumerate() {
            let key = texts.is_valid(row).then_some(*view);
            repeats.push(*seen.entry(key).or_insert_with(|| {
                rows.push(row as u64);
                rows.len() - 1
            }));
        }
        let is_worth_it = rows.len() <= texts.len() / 2;
        let distinct = is_worth_it.then(|| take_record_batch(batch, &UInt64Array::from(rows)))?;
        Some((distinct.ok()?, repeats))
    }

    /// Fills the block with the rows of a batch.
    fn fill(&mut self, batch: &RecordBatch, first_row: u64, block: &mut Block) -> Result<(), TableError> {
        self.memory.resize(&mut self.texts, 0)?;
        block.first_row = first_row;
        block.len = batch.num_rows();
        block.bad_rows.clear();
        block.columns.resize_with(self.wanted.len(), || Column::Int(Vec::new()));
        block.nulls.resize(self.wanted.len(), None);
        let mut faults = Vec::new();
        for (index, (slot, column)) in self.wanted.iter().enumerate() {
            let array = batch.columns().get(*slot).ok_or_else(|| invalid(self.format, "it misses a column"))?;
            let array = &values_of(array, &column.name).map_err(|error| invalid(self.format, error))?;
            self.memory.grow(&mut self.texts, copied_bytes(array))?;
            let (values, nulls) = (&mut block.columns[index], &mut block.nulls[index]);
            fill(array, column, block.first_row, values, nulls, &mut faults);
        }
        // The first fault of each row, by the order of the columns.
        faults.sort_by_key(|(row, _)| *row);
        faults.dedup_by_key(|(row, _)| *row);
        block.bad_rows.extend(faults.into_iter().map(|(_, fault)| fault));
        Ok(())
    }

    /// Decodes the next rows.
    fn decode(&mut self) -> Result<RecordBatch, TableError> {
        let left = self.rows.end - self.rows.start;
        let (batch, at_once) = match &mut self.batches {
            Batches::Bare => {
                let options = RecordBatchOptions::new().with_row_count(Some(left.min(BLOCK_ROWS) as usize));
                let bare = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options);
                (Some(bare.map_err(|error| invalid(self.format, error))?), BLOCK_ROWS)
            }
            Batches::Parts(parts) => return parts.next_batch(&self.rows, self.whole_blocks),
            Batches::Parquet(rows) => (rows.next_batch()?, rows.batch_rows()),
            Batches::Arrow(rows) => (rows.next_batch()?, rows.batch_rows()),
        };
        let batch = batch.filter(|batch| batch.num_rows() as u64 == left.min(at_once));
        batch.ok_or_else(|| invalid(self.format, "it has fewer rows than its footer says"))
    }
}

/// Bytes of the texts that are copied into a block. Texts that are too long for a formula are not copied.
fn copied_bytes(array: &ArrayRef) -> u64 {
    let Some(texts) = array.as_string_view_opt() else { return unfolded_bytes(array) };
    let lengths = texts.views().iter().map(|view| *view as u32 as usize);
    lengths.filter(|len| *len <= STRING_CELL_BYTES_MAX).sum::<usize>() as u64
}

/// Bytes of the texts and nested values of a column, counted for each row, even if rows share them.
pub fn unfolded_bytes(array: &dyn Array) -> u64 {
    let within = |values: &ArrayRef, (first, len): (usize, usize)| {
        NESTED_VALUE_BYTES * len as u64 + unfolded_bytes(&values.slice(first, len))
    };
    match array.data_type() {
        // The length is a view's low half.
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

/// The first value that the offsets refer to, and the number of values.
fn span<O: OffsetSizeTrait>(offsets: &[O]) -> (usize, usize) {
    let first = offsets.first().map_or(0, |first| first.as_usize());
    (first, offsets.last().map_or(0, |last| last.as_usize()) - first)
}

/// The number of first rows of a batch whose values have up to `bytes_max` bytes; at least one.
fn rows_within(batch: &RecordBatch, bytes_max: u64) -> usize {
    if batch.columns().iter().map(|array| unfolded_bytes(array)).sum::<u64>() <= bytes_max {
        return batch.num_rows();
    }
    let mut bytes = 0;
    let row_bytes = |row| batch.columns().iter().map(|array| unfolded_bytes(&array.slice(row, 1))).sum::<u64>();
    let fits = |row: &usize| {
        bytes += row_bytes(*row);
        bytes <= bytes_max
    };
    (0..batch.num_rows()).take_while(fits).count().max(1)
}
