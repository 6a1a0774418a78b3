//! Validates the footer of an Arrow IPC file and reads its record batches. A stream has no footer, so its messages are
//! walked instead.

use super::guard::{guarded, invalid};
use super::metadata::with_retained_metadata;
use super::schema::without_dictionaries;
use super::{BATCH_BYTES_MAX, FOOTER_BYTES_MAX, MemoryTable, PIECE_BYTES, part_of_block};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryViewArray, RecordBatch, StringViewArray};
use arrow_buffer::Buffer;
use arrow_ipc::reader::FileDecoder;
use arrow_ipc::{Block, MetadataVersion};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use arrow_select::take::take;
use bytes::{Buf, Bytes};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{Decoded, KeptPages, Source};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

const FORMAT: TableFormat = TableFormat::Arrow;
/// The first and last bytes of a file.
const MAGIC: &[u8] = b"ARROW1";
/// Size of a file's trailer: the footer's length and the magic.
const TAIL_BYTES: u64 = 10;
/// Size of a string view, and of the widest number.
const VIEW_BYTES: u64 = 16;
/// The first bytes of a message.
const CONTINUATION: [u8; 4] = [0xff; 4];
/// Maximum number of messages in a stream.
const MESSAGES_MAX: usize = 500_000;
/// Maximum memory for the offsets and first rows of a stream's messages.
pub(super) const STREAM_INDEX_BYTES_MAX: u64 = (MESSAGES_MAX * (size_of::<Block>() + size_of::<u64>())) as u64;

pub(super) struct IpcFile {
    source: Source,
    /// The decoder, which holds the dictionaries. It is created with the first rows, so that callers that only locate
    /// rows never read dictionaries.
    decoder: OnceLock<FileDecoder>,
    version: MetadataVersion,
    dictionaries: Vec<Block>,
    /// The types of the columns in the file.
    stored: SchemaRef,
    /// The types of the columns, with dictionaries resolved.
    types: SchemaRef,
    batches: Vec<Block>,
    /// Batches in memory that replace `batches`.
    in_memory: Option<Arc<MemoryTable>>,
    /// First row of each batch, and the number of rows.
    pub(super) starts: Vec<u64>,
    dictionary_bytes: u64,
}

impl std::fmt::Debug for IpcFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IpcFile").field("types", &self.types).finish_non_exhaustive()
    }
}

fn bad(reason: &str) -> TableError {
    invalid(FORMAT, reason)
}

/// The schema of a file or stream, and the locations of its messages.
struct IpcLayout {
    schema: Schema,
    version: MetadataVersion,
    dictionaries: Vec<Block>,
    batches: Vec<Block>,
    data_end: u64,
}

/// Returns whether the first bytes of a file are those of an Arrow IPC stream.
pub fn is_arrow_stream(head: &[u8]) -> bool {
    // Before Arrow 0.15, a message began with its padded length, followed by the small offset of its root table.
    let is_legacy = match head.as_chunks().0 {
        [len, root, ..] => {
            let (len, root) = (u64::from(u32::from_le_bytes(*len)), u32::from_le_bytes(*root));
            len % 8 == 4 && len <= FOOTER_BYTES_MAX && (4..=64).contains(&root) && root % 4 == 0
        }
        _ => false,
    };
    is_legacy || head.starts_with(&CONTINUATION)
}

pub(super) fn is_stream(source: &Source) -> bool {
    source.read_up_to(0, 8).is_ok_and(|head| is_arrow_stream(&head))
}

fn schema_of(schema: arrow_ipc::Schema<'_>) -> Result<Schema, String> {
    if !schema.endianness().equals_to_target_endianness() {
        return Err("its byte order is big-endian, which is not read; write it again with pyarrow".into());
    }
    arrow_ipc::convert::try_fb_to_schema(schema).map_err(|error| error.to_string())
}

fn read_footer(source: &Source) -> Result<IpcLayout, TableError> {
    let read = |offset, len| source.read(offset, len).map_err(|error| invalid(FORMAT, error));
    let tail_at = source.len().checked_sub(TAIL_BYTES).ok_or_else(|| bad("it is too short"))?;
    let tail = read(tail_at, TAIL_BYTES as usize)?;
    if read(0, MAGIC.len())? != MAGIC || !tail.ends_with(MAGIC) {
        return Err(bad("it does not begin and end as such files do; is it cut off?"));
    }
    let footer_bytes = u64::from(u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]));
    if footer_bytes > FOOTER_BYTES_MAX {
        return Err(invalid(FORMAT, format_args!("its footer has {footer_bytes} bytes, over {FOOTER_BYTES_MAX}")));
    }
    let footer_at = tail_at.checked_sub(footer_bytes).ok_or_else(|| bad("its footer is longer than the file"))?;
    let footer = read(footer_at, footer_bytes as usize)?;
    let (schema, version, dictionaries, batches) = guarded(FORMAT, || {
        let footer = arrow_ipc::root_as_footer(&footer).map_err(|error| error.to_string())?;
        let schema = footer.schema().ok_or("its footer has no schema")?;
        let schema = schema_of(schema)?;
        let blocks = |list: Option<_>| list.into_iter().flatten().copied().collect::<Vec<Block>>();
        let found = (blocks(footer.dictionaries()), blocks(footer.recordBatches()));
        Ok::<_, String>((schema, footer.version(), found.0, found.1))
    })?;
    Ok(IpcLayout { schema, version, dictionaries, batches, data_end: footer_at })
}

/// Reads the header of each message, and skips its body.
fn walk_stream(source: &Source) -> Result<IpcLayout, String> {
    let cut_off = |_| "the stream is cut off".to_owned();
    let (mut first, mut dictionaries, mut batches, mut ids) = (None, Vec::new(), Vec::new(), HashSet::new());
    let has_marks = *source.read(0, CONTINUATION.len()).map_err(cut_off)? == CONTINUATION;
    let (mut at, prefix_len) = (0, if has_marks { 8 } else { 4 });
    while at != source.len() {
        let prefix = source.read(at, prefix_len as usize).map_err(cut_off)?;
        let len = prefix_len + u64::from(prefix.slice(prefix.len() - 4..).get_u32_le());
        if len == prefix_len && at + len == source.len() {
            break;
        }
        if prefix.starts_with(&CONTINUATION) != has_marks || len == prefix_len || len > FOOTER_BYTES_MAX {
            return Err(format!("the stream has no message at byte {at}, and does not end there"));
        }
        let head = source.read(at, len as usize).map_err(cut_off)?;
        let message = message_of(&head)?;
        let block = Block::new(at.cast_signed(), len as i32, message.bodyLength());
        match (message.header_as_schema(), message.header_as_dictionary_batch()) {
            (Some(schema), _) if at == 0 => {
                let schema = schema_of(schema)?;
                first = Some((schema, message.version()));
            }
            (_, Some(dictionary)) if ids.insert(dictionary.id()) || dictionary.isDelta() => dictionaries.push(block),
            (_, Some(_)) => {
                return Err("the stream replaces a dictionary, which is not read; unify its dictionaries".into());
            }
            _ => batches.push(block),
        }
        if dictionaries.len() + batches.len() > MESSAGES_MAX {
            return Err(format!("the stream has more than {MESSAGES_MAX} messages; write larger record batches"));
        }
        at = (at + len).saturating_add(message.bodyLength().cast_unsigned());
    }
    let (schema, version) = first.ok_or("the stream does not begin with a schema")?;
    Ok(IpcLayout { schema, version, dictionaries, batches, data_end: at })
}

impl IpcFile {
    pub(super) fn open(source: Source) -> Result<Self, TableError> {
        let IpcLayout { schema, version, dictionaries, batches, data_end } =
            if is_stream(&source) { guarded(FORMAT, || walk_stream(&source))? } else { read_footer(&source)? };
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
            let rows = guarded(FORMAT, || rows_of_block(&source, block))?;
            next = next.checked_add(rows).ok_or_else(|| bad("there are too many rows"))?;
            starts.push(next);
        }
        let in_memory = MemoryTable::find(&source)?;
        for batch in in_memory.iter().flat_map(|table| &table.batches) {
            next += batch.num_rows() as u64;
            starts.push(next);
        }
        let types = Arc::new(with_retained_metadata(without_dictionaries(&schema), schema.metadata(), FORMAT));
        let stored = Arc::new(schema);
        let mut dictionary_bytes = 0_u64;
        for block in &dictionaries {
            let unpacked = guarded(FORMAT, || unpacked_bytes(&source, block))?;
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

    /// Returns the byte ranges needed to read `rows`: the whole file except the bodies of record batches without any of
    /// these rows. The headers of those batches stay, because they have the row counts.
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

    /// Decodes a record batch. Recent batches are cached, because consecutive shards often share one.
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
        memory.grow(&mut charge, guarded(FORMAT, || unpacked_bytes(&read, block))?)?;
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

    /// Returns up to a block of rows with these columns, and the charges of the record batches that they refer to.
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
                resolved(&batch.project(columns)?.slice(offset, (end - at) as usize))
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
    /// Charges of the record batches that the last rows refer to.
    batch_charges: Vec<Arc<Charge>>,
}

impl IpcRows {
    /// Creates a reader of these rows and columns, which yields whole blocks or smaller parts.
    pub(super) fn new(
        file: Arc<IpcFile>,
        columns: Vec<usize>,
        rows: Range<u64>,
        whole_blocks: bool,
        room: (&Arc<RunMemory>, &Arc<KeptPages>),
    ) -> Result<Self, TableError> {
        let row_bytes = columns.iter().map(|column| copied_bytes(file.stored.field(*column).data_type()));
        let row_bytes = row_bytes.sum::<u64>().max(1);
        let batch_rows = if whole_blocks { BLOCK_ROWS } else { part_of_block(PIECE_BYTES / row_bytes) };
        let (memory, kept) = room;
        let rows_bytes = (2 * row_bytes).saturating_mul(batch_rows.min(rows.end - rows.start));
        let rows_charge = memory.charge(rows_bytes.saturating_add(file.dictionary_bytes))?;
        let (memory, kept) = (Arc::clone(memory), Arc::clone(kept));
        Ok(Self { file, columns, rows, batch_rows, memory, kept, _rows_charge: rows_charge, batch_charges: Vec::new() })
    }

    /// Returns the number of rows that are decoded together.
    pub(super) fn batch_rows(&self) -> u64 {
        self.batch_rows
    }

    /// Decodes the next batch of rows.
    pub(super) fn next_batch(&mut self) -> Result<Option<RecordBatch>, TableError> {
        let end = self.rows.end.min(self.rows.start + self.batch_rows);
        self.batch_charges.clear();
        let rows = self.rows.start..end;
        let (batch, charges) = self.file.rows_of(&rows, &self.columns, &self.memory, &self.kept)?;
        self.batch_charges = charges;
        self.rows.start = end;
        Ok(Some(batch))
    }
}

/// Returns the bytes copied per row to resolve a dictionary column. Other columns borrow the file's bytes.
fn copied_bytes(ty: &DataType) -> u64 {
    match ty {
        DataType::Dictionary(_, value) => match **value {
            DataType::FixedSizeBinary(bytes) => u64::try_from(bytes).unwrap_or_default(),
            _ => VIEW_BYTES,
        },
        _ => 1,
    }
}

/// Checks that a block lies in the file and is not too large.
fn check_block(block: &Block, data_end: u64) -> Result<(), TableError> {
    let place = u64::try_from(block.offset()).ok();
    let lens = u64::try_from(block.metaDataLength()).ok().zip(u64::try_from(block.bodyLength()).ok());
    let end = place.zip(lens).and_then(|(start, (head, body))| start.checked_add(head)?.checked_add(body));
    if end.is_none_or(|end| end > data_end) {
        return Err(bad("a record batch does not lie in the file"));
    }
    match lens {
        Some((head, body)) if head <= FOOTER_BYTES_MAX && body <= BATCH_BYTES_MAX => Ok(()),
        _ => Err(invalid(
            FORMAT,
            format_args!("a record batch has more than {BATCH_BYTES_MAX} bytes; write smaller ones"),
        )),
    }
}

fn block_bytes(source: &Source, block: &Block) -> Result<Bytes, TableError> {
    let len = i64::from(block.metaDataLength()) + block.bodyLength();
    let bytes = source.read(block.offset().cast_unsigned(), usize::try_from(len).unwrap_or(usize::MAX));
    bytes.map_err(|error| invalid(FORMAT, error))
}

fn head_of(source: &Source, block: &Block) -> Result<Bytes, String> {
    let len = usize::try_from(block.metaDataLength()).map_err(|error| error.to_string())?;
    source.read(block.offset().cast_unsigned(), len).map_err(|error| error.to_string())
}

fn message_of(head: &[u8]) -> Result<arrow_ipc::Message<'_>, String> {
    let skipped = if head.starts_with(&CONTINUATION) { 8 } else { 4 };
    arrow_ipc::root_as_message(head.get(skipped..).ok_or("a message is cut off")?).map_err(|error| error.to_string())
}

/// Returns the declared decompressed size of a record batch or dictionary. The decoder allocates no more than that.
fn unpacked_bytes(source: &Source, block: &Block) -> Result<u64, String> {
    let head = head_of(source, block)?;
    let message = message_of(&head)?;
    let batch = message.header_as_record_batch().or_else(|| message.header_as_dictionary_batch()?.data());
    let buffers = batch.filter(|batch| batch.compression().is_some()).and_then(|batch| batch.buffers());
    let body = block.offset().cast_unsigned() + head.len() as u64;
    let mut bytes = 0;
    for buffer in buffers.into_iter().flatten().filter(|buffer| buffer.length() != 0) {
        let length = source.read(body.saturating_add(buffer.offset().cast_unsigned()), 8);
        // An uncompressed buffer declares the length -1.
        bytes += length.map_err(|error| error.to_string())?.get_i64_le().max(0).cast_unsigned();
        if bytes > BATCH_BYTES_MAX {
            return Err(format!(
                "a record batch has more than {BATCH_BYTES_MAX} bytes when it is unpacked; write smaller ones"
            ));
        }
    }
    Ok(bytes)
}

/// Returns the number of rows in a record batch's header.
fn rows_of_block(source: &Source, block: &Block) -> Result<u64, String> {
    let head = head_of(source, block)?;
    let batch = message_of(&head)?.header_as_record_batch().ok_or("a message is not a record batch")?;
    u64::try_from(batch.length()).map_err(|_| "a record batch has a negative row count".into())
}

/// Whether a type has a dictionary that can't be resolved: one within another type, or one of nested values.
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
fn resolved(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let column = |column: &ArrayRef| match column.as_any_dictionary_opt() {
        None => Ok(Arc::clone(column)),
        Some(dictionary) => take(dictionary.values(), dictionary.keys(), None),
    };
    with_columns(batch, batch.columns().iter().map(column).collect::<Result<_, _>>()?)
}

/// Returns the batch with `columns` instead of its own. Their types may differ.
fn with_columns(batch: &RecordBatch, columns: Vec<ArrayRef>) -> Result<RecordBatch, ArrowError> {
    let field = |(field, column): (&Arc<Field>, &ArrayRef)| {
        let ty = column.data_type().clone();
        Field::new(field.name(), ty, field.is_nullable()).with_metadata(field.metadata().clone())
    };
    let fields: Vec<Field> = batch.schema().fields().iter().zip(&columns).map(field).collect();
    let options = arrow_array::RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
}
