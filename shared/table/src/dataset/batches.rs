//! Reads the Parquet or Arrow files of a dataset as record batches. The batches have the dataset's columns, and do not
//! cross block boundaries.

use super::schema::{positions_in_part, stored_type};
use super::slices::PartSlice;
use super::{PartBytes, PartSlices};
use crate::read::scalar_of;
use crate::{TableError, arrow_schema};
use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, new_null_array,
};
use arrow_schema::{ArrowError, DataType, SchemaRef};
use arrow_select::concat::concat_batches;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_columnar::{
    BatchSource, ColumnBound, ColumnarFile, ColumnarReader, ColumnarSchema, DatasetParts, Decode, KeptPages,
    ROW_BYTES_AT_ONCE, RowsRequest, converted, default_type, null_bytes, unfolded_bytes, unpack,
};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::job::{Scalar, TableSchema};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of files that stay open after a shard ends, because the next shard often continues in the same file.
const PARTS_KEPT_MAX: usize = 2;

/// A cache of the dataset files that this process opened most recently for a job.
#[derive(Debug, Default)]
pub struct OpenParts(Mutex<VecDeque<Arc<OpenPart>>>);

#[derive(Debug)]
struct OpenPart {
    number: usize,
    /// The opened file or object; `None` if the part's bytes were sent with the shard.
    bytes: Option<PartBytes>,
    file: ColumnarFile,
    schema: TableSchema,
    kept: Arc<KeptPages>,
}

impl OpenPart {
    fn check<T>(&self, read: Result<T, TableError>) -> Result<T, TableError> {
        match &self.bytes {
            Some(bytes) => bytes.check(read),
            None => read,
        }
    }
}

/// The source of a dataset column's values within one file.
enum ColumnOrigin {
    /// The values are in the column at this index of the batches decoded from the file.
    Decoded(usize),
    Constant(Scalar),
}

struct SliceRows {
    part: Arc<OpenPart>,
    reader: ColumnarReader,
    origins: Vec<ColumnOrigin>,
}

struct PartBatches {
    slices: Arc<PartSlices>,
    open: Arc<OpenParts>,
    schema: TableSchema,
    /// The indexes of the dataset columns to decode. `types` holds their Arrow types.
    columns: Vec<usize>,
    types: SchemaRef,
    bounds: Vec<ColumnBound>,
    /// The index of the slice that is being read, or is opened next.
    at: usize,
    current: Option<SliceRows>,
    /// Rows that were decoded but not yet returned. They begin the next batch.
    rest: Option<RecordBatch>,
    memory: Arc<RunMemory>,
    charge: Charge,
}

fn misfit(error: ArrowError) -> TableError {
    TableError::BadSchema { reason: error.to_string() }
}

impl DatasetParts for PartSlices {
    type Open = OpenParts;

    fn batches(
        parts: (Arc<Self>, Arc<OpenParts>),
        schema: &TableSchema,
        columns: Vec<usize>,
        bounds: &[ColumnBound],
        memory: &Arc<RunMemory>,
    ) -> Result<Box<dyn BatchSource>, TableError> {
        Ok(Box::new(PartBatches::new(parts, schema, columns, bounds, memory)?))
    }
}

impl BatchSource for PartBatches {
    /// Returns a batch from the start of `rows` to the end of that block. If `whole` is false, the batch may end
    /// earlier when the rows take much memory.
    fn next_batch(&mut self, rows: &Range<u64>, whole: bool) -> Result<RecordBatch, TableError> {
        let mut lacking = (rows.end - rows.start).min(BLOCK_ROWS - rows.start % BLOCK_ROWS) as usize;
        let (mut batches, mut bytes) = (Vec::new(), 0);
        self.memory.resize(&mut self.charge, 0)?;
        while lacking > 0 && (whole || bytes < ROW_BYTES_AT_ONCE) {
            let decoded = match self.rest.take() {
                Some(rest) => rest,
                None => self.decode()?.ok_or_else(|| TableError::Parts("the files have too few rows".into()))?,
            };
            let len = decoded.num_rows().min(lacking);
            self.rest = (len < decoded.num_rows()).then(|| decoded.slice(len, decoded.num_rows() - len));
            let batch = decoded.slice(0, len);
            let more: u64 = batch.columns().iter().map(|array| unfolded_bytes(array)).sum();
            self.memory.grow(&mut self.charge, more)?;
            (lacking, bytes) = (lacking - len, bytes + more);
            batches.push(batch);
        }
        if rows.end - rows.start == batches.iter().map(|batch| batch.num_rows() as u64).sum::<u64>() {
            // Call `decode` once more after the last row, because reaching the end checks that the last file has not
            // changed.
            self.decode()?;
        }
        concat_batches(&self.types, &batches).map_err(misfit)
    }
}

impl PartBatches {
    fn new(
        (slices, open): (Arc<PartSlices>, Arc<OpenParts>),
        schema: &TableSchema,
        columns: Vec<usize>,
        bounds: &[ColumnBound],
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let types = arrow_schema(schema)?.unwrap_or_else(arrow_schema::Schema::empty);
        let types = Arc::new(types.project(&columns).map_err(misfit)?);
        let (schema, charge, memory) = (schema.clone(), memory.charge(0)?, Arc::clone(memory));
        let bounds = bounds.to_vec();
        Ok(Self { slices, open, schema, columns, types, bounds, at: 0, current: None, rest: None, memory, charge })
    }

    fn decode(&mut self) -> Result<Option<RecordBatch>, TableError> {
        let slices = Arc::clone(&self.slices);
        while let Some((slice, sent)) = slices.slices.get(self.at) {
            match self.decode_slice(slice, sent.as_ref()).map_err(|error| error.in_part(&slice.part.name))? {
                None => self.at += 1,
                batch => return Ok(batch),
            }
        }
        Ok(None)
    }

    fn decode_slice(&mut self, slice: &PartSlice, sent: Option<&Bytes>) -> Result<Option<RecordBatch>, TableError> {
        let mut rows = self.current.take().map_or_else(|| self.begin(slice, sent), Ok)?;
        let own = match rows.reader.next_block(&mut Block::default()) {
            Ok(Some(own)) => own,
            ended => return rows.part.check(ended),
        };
        let mut arrays = Vec::new();
        for (origin, field) in rows.origins.iter().zip(self.types.fields()) {
            let (ty, len) = (field.data_type(), own.num_rows());
            arrays.push(match origin {
                ColumnOrigin::Decoded(position) => converted(own.column(*position), field, &mut |bytes| {
                    Ok(self.memory.grow(&mut self.charge, bytes)?)
                })?,
                ColumnOrigin::Constant(value) => {
                    let text = if let Scalar::String(text) = value { text.len() as u64 } else { 0 };
                    self.memory
                        .grow(&mut self.charge, null_bytes(ty).saturating_add(text).saturating_mul(len as u64))?;
                    repeated(value, ty, len)
                }
            });
        }
        self.current = Some(rows);
        RecordBatch::try_new(Arc::clone(&self.types), arrays).map(Some).map_err(misfit)
    }

    fn open(&self, slice: &PartSlice, sent: Option<&Bytes>) -> Result<Arc<OpenPart>, TableError> {
        let (format, number) = (self.schema.format, slice.number);
        let part = |file: ColumnarFile, bytes| -> Result<_, TableError> {
            let schema = ColumnarSchema::new(format, file.types())?.schema;
            Ok(Arc::new(OpenPart { number, bytes, file, schema, kept: Arc::default() }))
        };
        if let Some(sent) = sent {
            return part(ColumnarFile::open(format, unpack(format, sent)?)?, None);
        }
        if let Some(known) = self.open.0.lock().iter().find(|part| part.number == number) {
            return Ok(Arc::clone(known));
        }
        let bytes = self.slices.opener.open(&slice.part, slice.dir.as_deref())?;
        let part = part(bytes.check(ColumnarFile::open(format, bytes.source()?))?, Some(bytes))?;
        if slice.rows.end < part.file.rows() {
            let mut open = self.open.0.lock();
            open.push_front(Arc::clone(&part));
            open.truncate(PARTS_KEPT_MAX);
        }
        Ok(part)
    }

    fn begin(&self, slice: &PartSlice, sent: Option<&Bytes>) -> Result<SliceRows, TableError> {
        self.slices.read_ahead(self.at);
        let part = self.open(slice, sent)?;
        let names: Vec<&str> = part.schema.columns.iter().map(|column| column.name.as_str()).collect();
        let positions = positions_in_part(&self.schema, slice.part.values.len(), &names)?;
        let own_type = |position: usize| part.file.types().field(position).data_type();
        let position_of = |column: &usize| (*positions.get(*column)?).filter(|position| !own_type(*position).is_null());
        let mut decoded: Vec<usize> = self.columns.iter().filter_map(position_of).collect();
        decoded.sort_unstable();
        let mut origins = Vec::new();
        for column in &self.columns {
            origins.push(match position_of(column) {
                Some(position) => ColumnOrigin::Decoded(decoded.partition_point(|other| *other < position)),
                None => {
                    let text = column.checked_sub(positions.len()).and_then(|at| slice.part.values.get(at)?.as_deref());
                    ColumnOrigin::Constant(scalar_of(&self.schema.columns[*column], text)?)
                }
            });
        }
        let decode = if decoded.is_empty() { Decode::Wanted } else { Decode::AllTyped };
        let (kept, rows) = (Some(decoded), slice.rows.clone());
        // Skip rows by a file's min/max statistics only for columns whose conversion to the dataset's type changes no
        // value.
        let own = |bound: &ColumnBound| {
            let is_exact =
                |position: &usize| default_type(own_type(*position)) == Some(self.schema.columns[bound.column].ty);
            Some(ColumnBound { column: position_of(&bound.column).filter(is_exact)?, ..bound.clone() })
        };
        let bounds: Vec<ColumnBound> = self.bounds.iter().filter_map(own).collect();
        let request = RowsRequest { wanted: &[], decode, kept, whole_blocks: false, rows, bounds: &bounds };
        self.memory.keep(&part.kept);
        let reader = part.check(part.file.read(&part.schema, request, &self.memory, &part.kept))?;
        Ok(SliceRows { part, reader, origins })
    }
}

/// Returns a column that repeats `value`. `ty` is used only if the value is null.
fn repeated(value: &Scalar, ty: &DataType, len: usize) -> ArrayRef {
    let own = value.column_type().map_or(DataType::Null, stored_type);
    match value {
        Scalar::Int(value) => Arc::new(Int64Array::from_value(*value, len)),
        Scalar::Float(value) => Arc::new(Float64Array::from_value(*value, len)),
        Scalar::Boolean(value) => Arc::new(BooleanArray::from(vec![*value; len])),
        Scalar::String(text) => Arc::new(StringArray::from_iter_values(std::iter::repeat_n(text, len))),
        Scalar::Date(days) => Arc::new(Date32Array::from_value(*days as i32, len)),
        Scalar::Timestamp(us) => Arc::new(TimestampMicrosecondArray::from_value(*us, len).with_data_type(own)),
        Scalar::Decimal(value) => Arc::new(Decimal128Array::from_value(value.units(), len).with_data_type(own)),
        Scalar::Tuple(_) | Scalar::Empty => new_null_array(ty, len),
    }
}
