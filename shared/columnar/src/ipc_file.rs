//! Reads the record batches of an Arrow IPC file or stream.

use super::guard::{guarded, invalid};
use super::ipc_layout::{FORMAT, IpcLayout, bad, block_bytes, check_block, read_layout, rows_of_block, unpacked_bytes};
use super::metadata::with_retained_metadata;
use super::schema::without_dictionaries;
use super::{BATCH_BYTES_MAX, MemoryTable, ROW_BYTES_AT_ONCE, part_of_block};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryViewArray, RecordBatch, StringViewArray};
use arrow_buffer::Buffer;
use arrow_ipc::reader::FileDecoder;
use arrow_ipc::{Block, MetadataVersion};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use arrow_select::take::take;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{Decoded, KeptPages, Source};
use quipu_spec::BLOCK_ROWS;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Size of a string view, and of the widest number.
const VIEW_BYTES: u64 = 16;

pub(super) struct IpcFile {
    source: Source,
    /// The record batch decoder, which holds the dictionaries. It is created when rows are first decoded, so that a
    /// caller that only needs the positions of rows never reads the dictionaries.
    decoder: OnceLock<FileDecoder>,
    version: MetadataVersion,
    dictionaries: Vec<Block>,
    /// The types of the columns in the file.
    stored: SchemaRef,
    /// The types of the columns, with each dictionary type replaced by the type of its values.
    types: SchemaRef,
    batches: Vec<Block>,
    /// In-memory record batches that are read instead of the file's `batches`.
    pub(super) in_memory: Option<Arc<MemoryTable>>,
    /// The first row of each batch, followed by the total number of rows.
    pub(super) starts: Vec<u64>,
    dictionary_bytes: u64,
}

impl std::fmt::Debug for IpcFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IpcFile").field("types", &self.types).finish_non_exhaustive()
    }
}

impl IpcFile {
    pub(super) fn open(source: Source) -> Result<Self, TableError> {
        let IpcLayout { schema, version, dictionaries, batches, data_end } = read_layout(&source)?;
        if let Some(field) = schema.fields().iter().find(|field| has_odd_dictionary(field.data_type(), true)) {
            return Err(invalid(
                FORMAT,
                format_args!("column {:?} has a dictionary within {}", field.name(), field.data_type()),
            ));
        }
        for block in dictionaries.iter().chain(&batches) {
            check_block(block, data_end)?;
        }
        let mut starts = vec![0_u64];
        let mut next = 0_u64;
        for block in &batches {
            let rows = rows_of_block(&source, block)?;
            next = next.checked_add(rows).ok_or_else(|| bad("there are too many rows"))?;
            starts.push(next);
        }
        let in_memory = MemoryTable::find(&source)?;
        for batch in in_memory.iter().flat_map(|table| &table.batches) {
            next += batch.num_rows() as u64;
            starts.push(next);
        }
        let types = Arc::new(logical_types(&schema));
        let stored = Arc::new(schema);
        let mut dictionary_bytes = 0_u64;
        for block in &dictionaries {
            let unpacked = unpacked_bytes(&source, block)?;
            dictionary_bytes = dictionary_bytes.saturating_add(unpacked + block.bodyLength().cast_unsigned());
        }
        if dictionary_bytes > BATCH_BYTES_MAX {
            return Err(invalid(FORMAT, format_args!("its dictionaries take more than {BATCH_BYTES_MAX} bytes")));
        }
        let decoder = OnceLock::new();
        Ok(Self { source, decoder, version, dictionaries, stored, types, batches, in_memory, starts, dictionary_bytes })
    }

    /// Returns the decoder of record batches. The caller must have charged the memory of the dictionaries.
    fn decoder(&self) -> Result<&FileDecoder, TableError> {
        if let Some(decoder) = self.decoder.get() {
            return Ok(decoder);
        }
        let mut decoder = FileDecoder::new(Arc::clone(&self.stored), self.version);
        for block in &self.dictionaries {
            let bytes = block_bytes(&self.source, block)?;
            guarded(FORMAT, || decoder.read_dictionary(block, &Buffer::from(bytes)))?;
        }
        Ok(self.decoder.get_or_init(|| decoder))
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the byte ranges needed to read `rows`: the whole file, except the bodies of record batches that lie
    /// outside `rows`. The headers of all batches are included, because they hold the row counts.
    pub(super) fn parts_of(&self, rows: &Range<u64>) -> Vec<Range<u64>> {
        let mut parts = Vec::with_capacity(self.batches.len() + 1);
        let mut bodies: Vec<Range<u64>> = Vec::new();
        for (block, starts) in self.batches.iter().zip(self.starts.windows(2)) {
            let needed = starts[0] < rows.end && starts[1] > rows.start;
            if !needed {
                let body = block.offset() + i64::from(block.metaDataLength());
                bodies.push(body.cast_unsigned()..(body + block.bodyLength()).cast_unsigned());
            }
        }
        bodies.sort_by_key(|body| body.start);
        let mut next = 0;
        for body in bodies {
            if body.start > next {
                parts.push(next..body.start);
            }
            next = next.max(body.end);
        }
        parts.push(next.min(self.bytes())..self.bytes());
        parts
    }

    pub(super) fn types(&self) -> &SchemaRef {
        &self.types
    }

    pub(super) fn bytes(&self) -> u64 {
        self.source.len()
    }

    pub(super) fn rows(&self) -> u64 {
        self.starts.last().copied().unwrap_or(0)
    }

    /// Decodes a record batch. Recent batches are cached, because consecutive shards often read the same batch.
    fn batch(&self, number: usize, memory: &RunMemory, kept: &KeptPages) -> Result<Decoded, TableError> {
        if let Some(batch) = self.in_memory.as_ref().and_then(|table| table.batches.get(number)) {
            return Ok(Decoded::Batch(batch.clone(), Arc::new(memory.charge(0)?)));
        }
        let block = self.batches.get(number).ok_or_else(|| bad("there is no such record batch"))?;
        let offset = block.offset().cast_unsigned();
        if let Some(batch) = kept.get(offset) {
            return Ok(batch);
        }
        // The batch's arrays borrow the bytes read from the file, without a copy.
        let len = i64::from(block.metaDataLength()) + block.bodyLength();
        let mut charge = memory.charge(len.cast_unsigned())?;
        let bytes = block_bytes(&self.source, block)?;
        let read = Source::Parts { parts: vec![(offset, bytes.clone())], len: self.bytes() };
        memory.grow(&mut charge, unpacked_bytes(&read, block)?)?;
        let decoder = self.decoder()?;
        let batch = guarded(FORMAT, || decoder.read_record_batch(block, &Buffer::from(bytes)))?;
        let rows = self.starts[number + 1] - self.starts[number];
        let batch = batch.filter(|batch| batch.num_rows() as u64 == rows);
        let batch = batch.ok_or_else(|| bad("a record batch has other rows than its header says"))?;
        memory.grow(&mut charge, view_bytes(&batch))?;
        let batch = guarded(FORMAT, || with_views(&batch))?;
        let batch = Decoded::Batch(batch, Arc::new(charge));
        kept.keep(offset, batch.clone());
        Ok(batch)
    }

    /// Returns the given `rows` (at most one block) and `columns`, together with the memory charges of the decoded
    /// record batches whose buffers the result refers to.
    fn rows_of(
        &self,
        rows: &Range<u64>,
        columns: &[usize],
        memory: &RunMemory,
        kept: &KeptPages,
    ) -> Result<(RecordBatch, Vec<Arc<Charge>>), TableError> {
        let (mut parts, mut charges) = (Vec::new(), Vec::new());
        let mut at = rows.start;
        while at < rows.end {
            let number = self.starts.partition_point(|start| *start <= at).saturating_sub(1);
            let end = self.starts.get(number + 1).copied().unwrap_or(at).min(rows.end);
            if end <= at {
                return Err(bad("it has fewer rows than its footer says"));
            }
            let Decoded::Batch(batch, charge) = self.batch(number, memory, kept)? else {
                return Err(bad("there is no such record batch"));
            };
            let part = guarded(FORMAT, || {
                let offset = usize::try_from(at - self.starts[number]).unwrap_or(usize::MAX);
                let part = resolved(batch.project(columns)?.slice(offset, (end - at) as usize))?;
                if let Some(table) = &self.in_memory { table.with_nulls(part, columns) } else { Ok(part) }
            })?;
            parts.push(part);
            charges.push(charge);
            at = end;
        }
        let rows = match &parts[..] {
            [one] => one.clone(),
            [] => return Err(bad("there are no such rows")),
            [first, ..] => guarded(FORMAT, || concat_batches(&first.schema(), &parts))?,
        };
        Ok((rows, charges))
    }
}

/// A reader of a row range of an IPC file.
pub(super) struct IpcRows {
    file: Arc<IpcFile>,
    columns: Vec<usize>,
    rows: Range<u64>,
    batch_rows: u64,
    memory: Arc<RunMemory>,
    kept: Arc<KeptPages>,
    _rows_charge: Charge,
    /// The memory charges of the record batches that the most recently returned rows refer to.
    batch_charges: Vec<Arc<Charge>>,
}

impl IpcRows {
    /// Creates a reader for `rows` and `columns`. Unless `whole_blocks` is set, it may yield less than a block at a
    /// time.
    pub(super) fn new(
        file: Arc<IpcFile>,
        columns: Vec<usize>,
        rows: Range<u64>,
        whole_blocks: bool,
        resources: (&Arc<RunMemory>, &Arc<KeptPages>),
    ) -> Result<Self, TableError> {
        let row_bytes = columns.iter().map(|column| copied_bytes(file.stored.field(*column).data_type()));
        let row_bytes = row_bytes.sum::<u64>().max(1);
        let batch_rows = if whole_blocks { BLOCK_ROWS } else { part_of_block(ROW_BYTES_AT_ONCE / row_bytes) };
        let (memory, kept) = resources;
        let rows_bytes = (2 * row_bytes).saturating_mul(batch_rows.min(rows.end - rows.start));
        let rows_charge = memory.charge(rows_bytes.saturating_add(file.dictionary_bytes))?;
        let (memory, kept) = (Arc::clone(memory), Arc::clone(kept));
        Ok(Self { file, columns, rows, batch_rows, memory, kept, _rows_charge: rows_charge, batch_charges: Vec::new() })
    }

    /// Decodes the next `len` rows, or fewer if that many would take too much memory.
    pub(super) fn next_batch(&mut self, len: usize) -> Result<RecordBatch, TableError> {
        let end = self.rows.end.min(self.rows.start + self.batch_rows.min(len as u64));
        self.batch_charges.clear();
        let rows = self.rows.start..end;
        let (batch, charges) = self.file.rows_of(&rows, &self.columns, &self.memory, &self.kept)?;
        self.batch_charges = charges;
        self.rows.start = end;
        Ok(batch)
    }
}

/// Returns the bytes per row that are copied when a dictionary column is expanded to its values. Columns of other types
/// borrow the file's bytes.
fn copied_bytes(ty: &DataType) -> u64 {
    match ty {
        DataType::Dictionary(_, value) => match **value {
            DataType::FixedSizeBinary(bytes) => u64::try_from(bytes).unwrap_or_default(),
            _ => VIEW_BYTES,
        },
        _ => 1,
    }
}

/// Returns whether `ty` contains an unsupported dictionary: a dictionary inside another type, or a dictionary of nested
/// values.
fn has_odd_dictionary(ty: &DataType, top: bool) -> bool {
    match ty {
        DataType::Dictionary(_, value) => !top || value.is_nested() || matches!(**value, DataType::Dictionary(..)),
        DataType::List(field) | DataType::LargeList(field) | DataType::FixedSizeList(field, _) => {
            has_odd_dictionary(field.data_type(), false)
        }
        DataType::ListView(field) | DataType::LargeListView(field) | DataType::Map(field, _) => {
            has_odd_dictionary(field.data_type(), false)
        }
        DataType::RunEndEncoded(_, field) => has_odd_dictionary(field.data_type(), false),
        DataType::Struct(fields) => fields.iter().any(|field| has_odd_dictionary(field.data_type(), false)),
        DataType::Union(fields, _) => fields.iter().any(|(_, field)| has_odd_dictionary(field.data_type(), false)),
        _ => false,
    }
}

/// Returns the types that readers see, in which each dictionary type is replaced by the type of its values.
pub(super) fn logical_types(stored: &Schema) -> Schema {
    with_retained_metadata(without_dictionaries(stored), stored.metadata(), FORMAT)
}

/// Returns the bytes that [`with_views`] allocates.
fn view_bytes(batch: &RecordBatch) -> u64 {
    let values =
        batch.columns().iter().filter_map(|column| Some(column.as_any_dictionary_opt()?.values().len() as u64));
    values.sum::<u64>() * VIEW_BYTES
}

/// Converts the strings and bytes in dictionaries to views, so that repeating a value copies no bytes.
pub(super) fn with_views(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let viewed = |column: &ArrayRef| -> ArrayRef {
        let Some(dictionary) = column.as_any_dictionary_opt() else { return Arc::clone(column) };
        let values = dictionary.values();
        let views: ArrayRef = match values.data_type() {
            DataType::Utf8 => Arc::new(StringViewArray::from(values.as_string::<i32>())),
            DataType::LargeUtf8 => Arc::new(StringViewArray::from(values.as_string::<i64>())),
            DataType::Binary => Arc::new(BinaryViewArray::from(values.as_binary::<i32>())),
            DataType::LargeBinary => Arc::new(BinaryViewArray::from(values.as_binary::<i64>())),
            _ => return Arc::clone(column),
        };
        dictionary.with_values(views)
    };
    with_columns(batch, batch.columns().iter().map(viewed).collect())
}

/// Replaces each dictionary column by its decoded values.
fn resolved(batch: RecordBatch) -> Result<RecordBatch, ArrowError> {
    if batch.columns().iter().all(|column| column.as_any_dictionary_opt().is_none()) {
        return Ok(batch);
    }
    let column = |column: &ArrayRef| match column.as_any_dictionary_opt() {
        None => Ok(Arc::clone(column)),
        Some(dictionary) => take(dictionary.values(), dictionary.keys(), None),
    };
    with_columns(&batch, batch.columns().iter().map(column).collect::<Result<_, _>>()?)
}

/// Returns a copy of `batch` whose arrays are replaced by `columns`. The new arrays may have different types.
fn with_columns(batch: &RecordBatch, columns: Vec<ArrayRef>) -> Result<RecordBatch, ArrowError> {
    let field = |(field, column): (&Arc<Field>, &ArrayRef)| {
        let ty = column.data_type().clone();
        Field::new(field.name(), ty, field.is_nullable()).with_metadata(field.metadata().clone())
    };
    let fields: Vec<Field> = batch.schema().fields().iter().zip(&columns).map(field).collect();
    let options = arrow_array::RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
}
