//! Reads the rows of a columnar table as blocks. A block of a dataset may have segments in several files.

use super::cells::Faults;
use super::guard::invalid;
use super::retype::retyped;
use super::scan::{BlockColumn, FileScan, ScanPlan, map_slots, rows_within};
use super::{
    ColumnOrigin, ColumnarFile, Decode, FileSlice, KeptPages, ROW_BYTES_AT_ONCE, RowsRequest, arrow_schema,
    unfolded_bytes,
};
use arrow_array::{ArrayRef, NullArray, RecordBatch, RecordBatchOptions};
use arrow_schema::{ArrowError, DataType, Field, Schema};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, TableSchema};
use quipu_table_base::TableError;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// Opens the files of a shard, one after another.
pub type FileSlices = Box<dyn Iterator<Item = Result<FileSlice, TableError>> + Send>;

/// Reads rows, block by block.
pub struct ColumnarReader {
    plan: ScanPlan,
    files: FileSlices,
    /// The scans of the files that hold the current block, in row order.
    scans: Vec<FileScan>,
    /// For each column of the current block, whether it still has to be decoded.
    deferred: Vec<bool>,
    /// The rows of the current block.
    block_rows: Range<u64>,
    end: u64,
    /// The memory charge for arrays that are concatenated from several segments.
    joined: Charge,
}

impl ColumnarFile {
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
        self.read_variables(schema, (request, &[]), memory, kept)
    }

    /// Like [`Self::read`], with the variables of [`ColumnarReader::for_variables`].
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_variables(
        &self,
        schema: &TableSchema,
        (request, variables): (RowsRequest<'_>, &[(String, ColumnType)]),
        memory: &Arc<RunMemory>,
        kept: &Arc<KeptPages>,
    ) -> Result<ColumnarReader, TableError> {
        let (types, rows) = (self.checked_types(schema)?, request.rows.clone());
        let is_aligned = rows.start.is_multiple_of(BLOCK_ROWS) || self.next_group_start(rows.start) == rows.start;
        if request.whole_blocks && !is_aligned {
            return Err(TableError::BadSchema { reason: format!("row {} does not begin a block", rows.start) });
        }
        let plan = ScanPlan::new(schema, &types, &request, memory)?.for_variables(variables);
        let origins = request.columns(schema).into_iter().map(ColumnOrigin::Stored).collect();
        let slice = FileSlice { file: self.clone(), rows, origins, kept: Arc::clone(kept), check: None };
        let scan = FileScan::new(&plan, slice, Arc::new(types))?;
        ColumnarReader::new(plan, request.rows, vec![scan], Box::new(std::iter::empty()))
    }
}

impl ColumnarReader {
    fn new(plan: ScanPlan, rows: Range<u64>, scans: Vec<FileScan>, files: FileSlices) -> Result<Self, TableError> {
        let (deferred, joined) = (vec![false; plan.inputs.len()], plan.memory.charge(0)?);
        Ok(Self { plan, files, scans, deferred, block_rows: rows.start..rows.start, end: rows.end, joined })
    }

    /// Creates a reader for a shard's rows in a dataset.
    ///
    /// # Errors
    /// The schema is invalid, or lacks a requested column.
    pub fn from_files(
        files: FileSlices,
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let types = arrow_schema(schema)?.unwrap_or_else(Schema::empty);
        Self::new(ScanPlan::new(schema, &types, &request, memory)?, request.rows, Vec::new(), files)
    }

    /// Tells the reader of a dataset which variable each requested column supplies. A variable is either the column
    /// itself, or a dotted name such as `geo.lat` that selects a value inside the column.
    pub fn for_variables(self, variables: &[(String, ColumnType)]) -> Self {
        debug_assert!(self.scans.is_empty(), "an open file has chosen its decoders");
        Self { plan: self.plan.for_variables(variables), ..self }
    }

    /// Reads up to [`BLOCK_ROWS`] rows into `block`, which gets the columns that formulas read. Returns `None` if no
    /// rows remain, and otherwise a record batch. With [`Decode::All`] and [`Decode::AllTyped`], it has the request's
    /// [columns](RowsRequest::columns), of which those that only formulas read are null. In other modes it has none.
    ///
    /// # Errors
    /// The file is corrupt, or there is no memory for the rows.
    pub fn next_block(&mut self, block: &mut Block) -> Result<Option<RecordBatch>, TableError> {
        let batch = self.begin_block(block)?;
        (0..self.deferred.len()).try_for_each(|index| self.load(index, None, block))?;
        Ok(batch)
    }

    /// Like [`Self::next_block`], but may leave columns undecoded until [`Self::load`] is called for them. A column is
    /// deferred in this way only if none of its cells can cause a row error.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn begin_block(&mut self, block: &mut Block) -> Result<Option<RecordBatch>, TableError> {
        self.deferred.fill(false);
        self.scans.retain(|scan| !scan.is_finished());
        self.joined.shrink_to(0);
        if self.block_rows.end >= self.end {
            return Ok(None);
        }
        self.advance()?;
        self.fill(block)?;
        let is_complete = matches!(self.plan.decode, Decode::All | Decode::AllTyped);
        let arrays = if is_complete { self.read_arrays(None, block.len)? } else { Vec::new() };
        self.batch(arrays, block.len).map(Some)
    }

    /// Returns whether the statistics show that no row of the current block satisfies the request's predicates.
    pub fn is_pruned(&self) -> bool {
        !self.scans.is_empty() && self.scans.iter().all(FileScan::is_pruned)
    }

    /// Returns whether column `index` of the current block is still undecoded, and so needs a call to [`Self::load`].
    pub fn is_deferred(&self, index: usize) -> bool {
        self.deferred[index]
    }

    /// Decodes a deferred column of the current block: only the rows at `offsets`, or all rows if `offsets` is `None`.
    /// Does nothing if the column is not deferred.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn load(&mut self, index: usize, offsets: Option<&[u32]>, block: &mut Block) -> Result<(), TableError> {
        if !std::mem::take(&mut self.deferred[index]) || self.read_input(index, offsets, block)?.is_empty() {
            return Ok(());
        }
        let name = &self.plan.inputs[index].1.name;
        Err(invalid(
            self.plan.format,
            format_args!("column {name:?} holds a value outside the bounds of its statistics"),
        ))
    }

    /// Decodes the output columns of the current block: the rows at `offsets` (all rows for `None`), split into batches
    /// of limited size. Returns `None` unless the request [defers](Decode::deferred) them.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn read_selected(&mut self, offsets: Option<&[u32]>) -> Result<Option<Vec<RecordBatch>>, TableError> {
        if !self.plan.decode.is_deferred() {
            return Ok(None);
        }
        let len = offsets.map_or(self.block_len(), <[u32]>::len);
        let mut parts = Vec::new();
        if len == 0 {
            return Ok(Some(parts));
        }
        let arrays = self.read_arrays(offsets, len)?;
        let mut rest = self.batch(arrays, len)?;
        while !self.plan.whole_blocks
            && let len = rows_within(rest.columns(), rest.num_rows())
            && len < rest.num_rows()
        {
            parts.push(rest.slice(0, len));
            rest = rest.slice(len, rest.num_rows() - len);
        }
        parts.push(rest);
        Ok(Some(parts))
    }

    /// Decodes all rows of the current block for the output column at `slot` among the request's columns. Call it
    /// before [`Self::read_selected`].
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn read_output(&mut self, slot: usize) -> Result<ArrayRef, TableError> {
        let parts = self.scans.iter_mut().map(|scan| scan.keep_array(&self.plan, slot)).collect::<Result<_, _>>()?;
        concatenated(parts, self.plan.columns[slot].field.data_type()).map_err(|error| invalid(self.plan.format, error))
    }

    /// Returns a few values from the statistics, such that every non-null value of [`Self::read_output`] lies between
    /// two of them. It decodes no page.
    pub fn output_bounds(&self, slot: usize) -> Option<ArrayRef> {
        let parts = self.scans.iter().map(|scan| scan.bounds(&self.plan, slot)).collect::<Option<_>>()?;
        concatenated(parts, self.plan.columns[slot].field.data_type()).ok()
    }

    fn block_len(&self) -> usize {
        (self.block_rows.end - self.block_rows.start) as usize
    }

    /// Moves to the next block, and opens the files that hold it.
    fn advance(&mut self) -> Result<(), TableError> {
        let start = self.block_rows.end;
        let end = self.end.min((start + 1).next_multiple_of(BLOCK_ROWS));
        // Rows without columns are only counted.
        let mut next = if self.plan.columns.is_empty() { end } else { start };
        let (mut open, mut bytes) = (self.scans.pop(), 0);
        while next < end && (self.plan.whole_blocks || bytes < ROW_BYTES_AT_ONCE) {
            let mut scan = open.take().map_or_else(|| self.open_next(), Ok)?;
            scan.advance(&self.plan, (end - next) as usize)?;
            next += scan.segment_len() as u64;
            let is_finished = scan.is_finished();
            bytes += if is_finished { scan.segment_bytes() } else { 0 };
            self.scans.push(scan);
            if !is_finished {
                break;
            }
        }
        self.block_rows = start..next;
        Ok(())
    }

    fn open_next(&mut self) -> Result<FileScan, TableError> {
        let slice = self.files.next().ok_or_else(|| TableError::Parts("the files have too few rows".into()))??;
        let types = Arc::clone(slice.file.types());
        FileScan::new(&self.plan, slice, types)
    }

    /// Fills the columns of `block` that cannot be deferred.
    fn fill(&mut self, block: &mut Block) -> Result<(), TableError> {
        block.first_row = self.block_rows.start;
        block.len = self.block_len();
        block.bad_rows.clear();
        block.columns.resize_with(self.deferred.len(), || Column::Int(Vec::new()));
        block.nulls.resize(self.deferred.len(), None);
        let mut faults = Vec::new();
        for index in 0..self.deferred.len() {
            self.deferred[index] = true;
            for scan in &mut self.scans {
                self.deferred[index] &= scan.may_defer(&self.plan, index)?;
            }
            if self.deferred[index] {
                continue;
            }
            for (_, fault) in self.read_input(index, None, block)? {
                let row = (fault.row - block.first_row) as usize;
                block.nulls[index].get_or_insert_with(|| vec![false; block.len])[row] = true;
                faults.push(fault);
            }
        }
        // If several cells of a row are invalid, report only the error of the first column.
        faults.sort_by_key(|fault| fault.row);
        faults.dedup_by_key(|fault| fault.row);
        block.bad_rows.append(&mut faults);
        Ok(())
    }

    fn read_input(&mut self, index: usize, offsets: Option<&[u32]>, block: &mut Block) -> Result<Faults, TableError> {
        let (values, nulls) = (&mut block.columns[index], &mut block.nulls[index]);
        let mut faults = Vec::new();
        for (scan, start, offsets) in segments(&mut self.scans, offsets) {
            let rows = (self.block_rows.start + u64::from(start), offsets.as_deref());
            if start == 0 {
                scan.read_input(&self.plan, index, rows, (values, nulls), &mut faults)?;
            } else {
                let (mut more, mut more_nulls) = (Column::Int(Vec::new()), None);
                scan.read_input(&self.plan, index, rows, (&mut more, &mut more_nulls), &mut faults)?;
                append((values, nulls), more, more_nulls);
            }
        }
        Ok(faults)
    }

    /// Returns an array of `len` rows, at least one, for each of the plan's columns.
    fn read_arrays(&mut self, offsets: Option<&[u32]>, len: usize) -> Result<Vec<ArrayRef>, TableError> {
        map_slots(&self.plan, self.scans.last().is_some_and(|scan| scan.is_reversed), |slot| {
            let column = &self.plan.columns[slot];
            if !column.is_output {
                return Ok(Arc::new(NullArray::new(len)) as ArrayRef);
            }
            let mut parts = Vec::new();
            for (scan, _, offsets) in segments(&mut self.scans, offsets) {
                if !offsets.as_deref().is_some_and(<[u32]>::is_empty) {
                    parts.push(scan.read_array(&self.plan, slot, offsets.as_deref())?);
                }
            }
            if parts.len() > 1 {
                let bytes = parts.iter().map(|part| unfolded_bytes(part)).sum();
                self.plan.memory.grow_for_copies(&mut self.joined, bytes, 1)?;
            }
            concatenated(parts, column.field.data_type()).map_err(|error| invalid(self.plan.format, error))
        })
    }

    fn batch(&self, arrays: Vec<ArrayRef>, len: usize) -> Result<RecordBatch, TableError> {
        let fields = Vec::from_iter(arrays.iter().map(|array| Field::new("", array.data_type().clone(), true)));
        let options = RecordBatchOptions::new().with_row_count(Some(len));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options);
        batch.map_err(|error| invalid(self.plan.format, error))
    }
}

/// Returns each scan with its segment's offset in the block, and with its share of `offsets`, relative to the segment.
fn segments<'s>(
    scans: &'s mut [FileScan],
    mut offsets: Option<&'s [u32]>,
) -> impl Iterator<Item = (&'s mut FileScan, u32, Option<Cow<'s, [u32]>>)> {
    let mut end = 0;
    scans.iter_mut().map(move |scan| {
        let start = end;
        end += scan.segment_len() as u32;
        let own = offsets.as_mut().and_then(|all| all.split_off(..all.partition_point(|offset| *offset < end)));
        let shifted = |own: &'s [u32]| match start {
            0 => Cow::Borrowed(own),
            _ => own.iter().map(|offset| offset - start).collect(),
        };
        (scan, start, own.map(shifted))
    })
}

fn append((values, nulls): BlockColumn<'_>, mut more: Column, more_nulls: Option<Vec<bool>>) {
    if let Some(more_nulls) = more_nulls {
        nulls.get_or_insert_with(|| vec![false; values.len()]).extend(more_nulls);
    }
    values.append(&mut more);
    if let Some(nulls) = nulls {
        nulls.resize(values.len(), false);
    }
}

/// Concatenates the segments of a column of type `ty`. Views are kept only if all segments have them.
fn concatenated(mut parts: Vec<ArrayRef>, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    if parts.iter().any(|part| part.data_type() != parts[0].data_type()) {
        parts = parts.iter().map(|part| retyped(part, ty)).collect::<Result<_, _>>()?;
    }
    arrow_select::concat::concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref)))
}
