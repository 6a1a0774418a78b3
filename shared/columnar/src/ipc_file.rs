//! Reads the record batches of an Arrow IPC file or stream.

use super::dictionary_arrays::{VIEW_BYTES, has_unsupported_dictionary, map_dictionaries};
use super::guard::{guarded, invalid};
use super::ipc_dictionaries::{Dictionaries, Dictionary};
use super::ipc_layout::{FORMAT, IpcLayout, bad, check_block, read_layout, rows_of_block};
use super::ipc_message::read_columns;
use super::metadata::with_retained_metadata;
use super::schema::without_dictionaries;
use super::{MemoryTable, ROW_BYTES_AT_ONCE, part_of_block};
use arrow_array::RecordBatch;
use arrow_ipc::Block;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use arrow_select::take::take;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{Decoded, KeptPages, Source};
use quipu_spec::BLOCK_ROWS;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct IpcFile {
    source: Source,
    dictionaries: Arc<Dictionaries>,
    /// The types of the columns in the file.
    stored: SchemaRef,
    /// The types of the columns, with each dictionary type replaced by the type of its values.
    types: SchemaRef,
    batches: Vec<Block>,
    /// In-memory record batches that are read instead of the file's `batches`.
    pub(super) in_memory: Option<Arc<MemoryTable>>,
    /// The first row of each batch, followed by the total number of rows.
    pub(super) starts: Vec<u64>,
}

impl std::fmt::Debug for IpcFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IpcFile").field("types", &self.types).finish_non_exhaustive()
    }
}

impl IpcFile {
    pub(super) fn open(source: Source) -> Result<Self, TableError> {
        let IpcLayout { mut schema, dictionaries, batches, data_end } = read_layout(&source)?;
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
        let dictionaries = Arc::new(Dictionaries::open(&source, &dictionaries)?);
        let with_nullability = |(column, field): (usize, &FieldRef)| match &in_memory {
            Some(table) if !field.is_nullable() && table.types().field(column).is_nullable() => {
                Arc::new(Field::clone(field).with_nullable(true))
            }
            _ => dictionaries.with_nullability(field),
        };
        schema.fields = schema.fields.iter().enumerate().map(with_nullability).collect();
        let types = Arc::new(logical_types(&schema));
        Ok(Self { source, dictionaries, stored: Arc::new(schema), types, batches, in_memory, starts })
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
}

/// A reader of a row range of an IPC file.
pub(super) struct IpcRows {
    file: Arc<IpcFile>,
    columns: Vec<usize>,
    /// The dictionaries of `columns`, in depth-first order. Empty for a table in memory, whose batches have views.
    dictionaries: Vec<Arc<Dictionary>>,
    rows: Range<u64>,
    batch_rows: u64,
    memory: Arc<RunMemory>,
    kept: Arc<KeptPages>,
    /// The memory charge for the expanded dictionaries of the most recently returned rows.
    rows_charge: Charge,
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
        let mut dictionaries = Vec::new();
        for field in columns.iter().map(|column| &file.stored.fields()[*column]) {
            if has_unsupported_dictionary(field.data_type()) {
                let (name, ty) = (field.name(), field.data_type());
                return Err(invalid(
                    FORMAT,
                    format_args!(
                        "column {name:?} has a dictionary within {ty}, which is not read; leave it out with --select"
                    ),
                ));
            }
            if file.in_memory.is_none() {
                dictionaries.extend(file.dictionaries.read(&file.source, field, memory)?);
            }
        }
        let rows_charge = memory.charge(0)?;
        let (memory, kept) = (Arc::clone(memory), Arc::clone(kept));
        Ok(Self { file, columns, dictionaries, rows, batch_rows, memory, kept, rows_charge, batch_charges: Vec::new() })
    }

    /// Decodes the next `len` rows, or fewer if that many would take too much memory.
    pub(super) fn next_batch(&mut self, len: usize) -> Result<RecordBatch, TableError> {
        let last = self.rows.end.min(self.rows.start + self.batch_rows.min(len as u64));
        self.batch_charges.clear();
        self.rows_charge.shrink_to(0);
        let mut parts = Vec::new();
        let mut at = self.rows.start;
        while at < last {
            let starts = &self.file.starts;
            let number = starts.partition_point(|start| *start <= at).saturating_sub(1);
            let end = starts.get(number + 1).copied().unwrap_or(at).min(last);
            if end <= at {
                return Err(bad("it has fewer rows than its footer says"));
            }
            let offset = usize::try_from(at - starts[number]).unwrap_or(usize::MAX);
            let batch = self.batch(number)?;
            parts.push(self.expanded(&batch, offset, (end - at) as usize)?);
            at = end;
        }
        self.rows.start = last;
        match &parts[..] {
            [one] => Ok(one.clone()),
            [] => Err(bad("there are no such rows")),
            [first, ..] => guarded(FORMAT, || concat_batches(&first.schema(), &parts)),
        }
    }

    /// Decodes the reader's columns of a record batch. Recent batches are cached, because consecutive shards often read
    /// the same batch.
    fn batch(&mut self, number: usize) -> Result<RecordBatch, TableError> {
        let file = &*self.file;
        if let Some(batch) = file.in_memory.as_ref().and_then(|table| table.batches.get(number)) {
            return guarded(FORMAT, || batch.project(&self.columns));
        }
        let block = file.batches.get(number).ok_or_else(|| bad("there is no such record batch"))?;
        // If each shard waited for its predecessor's last batch before it decoded its own, one would run at a time.
        if self.kept.is_being_read(block.offset().cast_unsigned())
            && let Some(next) = file.batches.get(number + 1)
            && file.starts[number + 1] < self.rows.end
        {
            // The batch stays in the cache. An error recurs when its rows are read.
            let _ = self.shared(number + 1, next);
        }
        let (batch, charge) = self.shared(number, block)?;
        self.batch_charges.push(charge);
        Ok(batch)
    }

    /// Returns a record batch from the cache, or else decodes it. Concurrent shards wait for the first, because a batch may
    /// be most of the file.
    fn shared(&self, number: usize, block: &Block) -> Result<(RecordBatch, Arc<Charge>), TableError> {
        let offset = block.offset().cast_unsigned();
        let read = || self.cached(offset).map_or_else(|| self.decode(number, block), Ok);
        self.cached(offset).map_or_else(|| self.kept.after_first_reader(offset, read), Ok)
    }

    fn cached(&self, offset: u64) -> Option<(RecordBatch, Arc<Charge>)> {
        let Decoded::Batch(batch, charge) = self.kept.get(offset)? else { return None };
        // Another reader may have cached other columns. Fields are compared by address, because names may repeat.
        let fields = self.columns.iter().map(|column| Arc::as_ptr(&self.file.stored.fields()[*column]));
        batch.schema_ref().fields().iter().map(Arc::as_ptr).eq(fields).then_some((batch, charge))
    }

    fn decode(&self, number: usize, block: &Block) -> Result<(RecordBatch, Arc<Charge>), TableError> {
        let file = &*self.file;
        let values = self.dictionaries.iter().map(|own| (own.id, Arc::clone(&own.values))).collect();
        let (batch, charge) = read_columns(&file.source, block, (&file.stored, &self.columns), &values, &self.memory)?;
        let rows = file.starts[number]..file.starts[number + 1];
        if batch.num_rows() as u64 != rows.end - rows.start {
            return Err(bad("a record batch has other rows than its header says"));
        }
        let charge = Arc::new(charge);
        self.kept.keep(block.offset().cast_unsigned(), rows, Decoded::Batch(batch.clone(), Arc::clone(&charge)));
        Ok((batch, charge))
    }

    /// Returns a slice of `batch` in which the keys of dictionaries are replaced by their values.
    fn expanded(&mut self, batch: &RecordBatch, offset: usize, len: usize) -> Result<RecordBatch, TableError> {
        let mut dictionaries = self.dictionaries.iter();
        let mut charged = Ok(());
        let rows = guarded(FORMAT, || {
            let rows = map_dictionaries(batch.slice(offset, len), &mut |array| {
                // Concatenating the slices copies the values once more.
                let bytes = (2 * copied_bytes(array.data_type())).saturating_mul(array.len() as u64);
                charged = self.memory.grow(&mut self.rows_charge, bytes);
                charged.as_ref().map_err(|error| ArrowError::MemoryError(error.to_string()))?;
                take(dictionaries.next().map_or(array.values(), |own| &own.views), array.keys(), None)
            })?;
            if let Some(table) = &self.file.in_memory { table.with_nulls(rows, &self.columns) } else { Ok(rows) }
        });
        charged?;
        rows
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

/// Returns the types that readers see, in which each dictionary type is replaced by the type of its values.
pub(super) fn logical_types(stored: &Schema) -> Schema {
    with_retained_metadata(without_dictionaries(stored), stored.metadata(), FORMAT)
}
