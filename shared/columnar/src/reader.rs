//! Reads the rows of a columnar table as blocks.

use super::cells::{Faults, copied_bytes, fill};
use super::direct::DirectColumn;
use super::guard::invalid;
use super::ipc_file::IpcRows;
use super::nested::values_of;
use super::parquet_file::ParquetRows;
use super::retype::retyped;
use super::selected::{SelectedColumn, selected_rows};
use super::{ColumnBound, ROW_BYTES_AT_ONCE, RowsRequest, unfolded_bytes};
use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{Schema, SchemaRef};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Reads rows, block by block.
pub struct ColumnarReader {
    format: TableFormat,
    batches: Batches,
    /// The columns that formulas read. If a formula reads a value inside a struct or list column, the `TableColumn`'s
    /// name is the path of that value within the column.
    wanted: Vec<(Origin, TableColumn)>,
    /// For each column in `wanted`, whether it still has to be decoded for the current block.
    deferred: Vec<bool>,
    /// The output's columns, if their decoding is deferred to [`Self::read_selected`].
    pub(super) selected: Option<Vec<SelectedColumn>>,
    /// The row range of the most recently read block.
    block_rows: Range<u64>,
    /// The types to convert a batch's columns to, if the caller needs exact types.
    types: Option<SchemaRef>,
    whole_blocks: bool,
    /// The rows that remain to be read.
    rows: Range<u64>,
    /// Rows that are already decoded but did not fit in the previous block. The next blocks return them.
    rest: Option<RecordBatch>,
    memory: Arc<RunMemory>,
    /// The memory charge for strings that are copied, either into the block or when columns are converted to `types`.
    texts: Charge,
}

/// The source from which the reader gets the values of a column that formulas read.
enum Origin {
    /// The values are in the decoded record batch, at this column index.
    Batch(usize),
    Pages(Box<DirectColumn>),
}

pub(super) enum Batches {
    /// No column is read; rows are only counted.
    Bare,
    Parquet(Box<ParquetRows>),
    Arrow(IpcRows),
    Parts(Box<dyn BatchSource>),
}

/// A source of record batches other than a single file.
pub trait BatchSource: Send {
    /// Returns the next record batch, which starts at `rows.start`. If `whole` is set, the batch must not end in the
    /// middle of a block.
    fn next_batch(&mut self, rows: &Range<u64>, whole: bool) -> Result<RecordBatch, TableError>;
}

/// The files of a dataset that hold the rows of a shard.
pub trait DatasetParts {
    /// The state that keeps files of the dataset open from one shard to the next.
    type Open;

    /// Returns a source of record batches that contain the given `columns` of the dataset.
    fn batches(
        parts: (Arc<Self>, Arc<Self::Open>),
        schema: &TableSchema,
        columns: Vec<usize>,
        bounds: &[ColumnBound],
        memory: &Arc<RunMemory>,
    ) -> Result<Box<dyn BatchSource>, TableError>;
}

impl ColumnarReader {
    /// Creates a reader. `decoded` lists the table columns that `batches` contain. If a column that formulas read has a
    /// page reader in `direct`, its values come from that page reader instead of from `batches`.
    pub(super) fn new(
        schema: &TableSchema,
        RowsRequest { wanted, whole_blocks, rows, .. }: RowsRequest<'_>,
        (batches, decoded): (Batches, &[usize]),
        direct: Vec<Option<DirectColumn>>,
        types: Option<SchemaRef>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let mut direct = direct.into_iter();
        let origin = |index: &usize| {
            let slot = || decoded.iter().position(|column| column == index).map(Origin::Batch);
            let origin = direct.next().flatten().map(|pages| Origin::Pages(Box::new(pages))).or_else(slot);
            let column = schema.columns.get(*index).cloned();
            origin.zip(column).ok_or_else(|| TableError::BadSchema { reason: format!("there is no column {index}") })
        };
        let wanted = wanted.iter().map(origin).collect::<Result<Vec<_>, _>>()?;
        let (memory, texts, deferred) = (Arc::clone(memory), memory.charge(0)?, vec![false; wanted.len()]);
        let format = schema.format;
        Ok(Self {
            format,
            batches,
            wanted,
            deferred,
            selected: None,
            block_rows: 0..0,
            types,
            whole_blocks,
            rows,
            rest: None,
            memory,
            texts,
        })
    }

    /// Creates a reader for a shard's rows in a dataset of files.
    pub fn from_parts<P: DatasetParts>(
        parts: (Arc<P>, Arc<P::Open>),
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let decoded = request.columns(schema);
        let batches = if decoded.is_empty() {
            Batches::Bare
        } else {
            Batches::Parts(P::batches(parts, schema, decoded.clone(), request.bounds, memory)?)
        };
        Self::new(schema, request, (batches, &decoded), Vec::new(), None, memory)
    }

    /// Reads up to [`BLOCK_ROWS`] rows into `block`, which gets the columns that formulas read. Returns a record batch
    /// of the columns that were decoded as Arrow arrays, or `None` if no rows remain.
    ///
    /// # Errors
    /// The file is corrupt, or there is no memory for the rows.
    pub fn next_block(&mut self, block: &mut Block) -> Result<Option<RecordBatch>, TableError> {
        let batch = self.begin_block(block)?;
        (0..self.wanted.len()).try_for_each(|index| self.load(index, None, block))?;
        Ok(batch)
    }

    /// Like [`Self::next_block`], but may leave columns undecoded until [`Self::load`] is called for them. A column is
    /// deferred in this way only if none of its cells can cause a row error.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn begin_block(&mut self, block: &mut Block) -> Result<Option<RecordBatch>, TableError> {
        self.deferred.fill(false);
        if self.rows.is_empty() {
            return Ok(None);
        }
        let decoded = self.rest.take().map_or_else(|| self.decode(), Ok)?;
        let len = if self.whole_blocks { decoded.num_rows() } else { rows_within(&decoded, ROW_BYTES_AT_ONCE) };
        let batch = decoded.slice(0, len);
        self.rest = (len < decoded.num_rows()).then(|| decoded.slice(len, decoded.num_rows() - len));
        self.block_rows = self.rows.start..self.rows.start + len as u64;
        self.rows.start = self.block_rows.end;
        self.fill(&batch, block)?;
        let Some(types) = &self.types else { return Ok(Some(batch)) };
        // Charge for the conversion to the file's types, which copies the strings that views only borrow from pages.
        let copies = batch.columns().iter().map(|array| unfolded_bytes(array)).sum();
        self.memory.grow(&mut self.texts, copies)?;
        let columns = batch.columns().iter().zip(types.fields());
        let columns = columns.map(|(array, field)| retyped(array, field.data_type())).collect::<Result<Vec<_>, _>>();
        let rows = RecordBatchOptions::new().with_row_count(Some(len));
        let typed = columns.and_then(|columns| RecordBatch::try_new_with_options(types.clone(), columns, &rows));
        typed.map(Some).map_err(|error| invalid(self.format, error))
    }

    /// Tells the reader which variable each requested column supplies. A variable is either the column itself, or a
    /// dotted name such as `geo.lat` that selects a value inside the column.
    pub fn for_variables(mut self, variables: &[(String, ColumnType)]) -> Self {
        for ((_, column), (variable, ty)) in self.wanted.iter_mut().zip(variables) {
            if let Some(path) = variable.strip_prefix(&column.variable).filter(|path| !path.is_empty()) {
                *column = TableColumn::new(path, variable, *ty);
            }
        }
        self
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
        if !std::mem::take(&mut self.deferred[index]) {
            return Ok(());
        }
        let mut faults = Vec::new();
        self.read_pages(index, offsets, block, &mut faults)?;
        if faults.is_empty() {
            return Ok(());
        }
        let name = &self.wanted[index].1.name;
        Err(invalid(self.format, format_args!("column {name:?} holds a value outside the bounds of its statistics")))
    }

    /// Decodes the output columns that [`super::Decode::Selected`] left out of the current block's `batch`. Returns the
    /// rows at `offsets` (all rows for `None`), split into batches of limited size. Returns `None` if the reader does
    /// not defer output columns, so that `batch` is already complete.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn read_selected(
        &mut self,
        batch: &RecordBatch,
        offsets: Option<&[u32]>,
    ) -> Result<Option<Vec<RecordBatch>>, TableError> {
        let (Some(columns), mut parts) = (&mut self.selected, Vec::new()) else { return Ok(None) };
        if let Some([]) = offsets {
            return Ok(Some(parts));
        }
        let mut rest = selected_rows(columns, (batch, &self.block_rows), offsets)?;
        let copies = columns.iter().zip(rest.columns()).filter(|(from, _)| matches!(from, SelectedColumn::Pages(_)));
        self.memory.grow(&mut self.texts, copies.map(|(_, array)| array.get_buffer_memory_size() as u64).sum())?;
        while let len = rows_within(&rest, ROW_BYTES_AT_ONCE)
            && len < rest.num_rows()
        {
            parts.push(rest.slice(0, len));
            rest = rest.slice(len, rest.num_rows() - len);
        }
        parts.push(rest);
        Ok(Some(parts))
    }

    fn read_pages(
        &mut self,
        index: usize,
        offsets: Option<&[u32]>,
        block: &mut Block,
        faults: &mut Faults,
    ) -> Result<(), TableError> {
        let (Origin::Pages(pages), column) = &mut self.wanted[index] else { return Ok(()) };
        pages.read(
            column,
            (self.block_rows.clone(), offsets),
            (&mut block.columns[index], &mut block.nulls[index]),
            faults,
        )?;
        // Charging the copied strings only after the copy is safe, because they are no larger than their pages, which
        // were charged before they were read.
        let copied = if let Column::String(texts) = &block.columns[index] { texts.memory_bytes() } else { 0 };
        Ok(self.memory.grow(&mut self.texts, copied as u64)?)
    }

    /// Fills `block` from the columns of `batch`, and decodes the directly read Parquet columns that cannot be
    /// deferred.
    fn fill(&mut self, batch: &RecordBatch, block: &mut Block) -> Result<(), TableError> {
        self.memory.resize(&mut self.texts, 0)?;
        block.first_row = self.block_rows.start;
        block.len = batch.num_rows();
        block.bad_rows.clear();
        block.columns.resize_with(self.wanted.len(), || Column::Int(Vec::new()));
        block.nulls.resize(self.wanted.len(), None);
        let mut faults = Vec::new();
        for index in 0..self.wanted.len() {
            let known = faults.len();
            match &mut self.wanted[index] {
                (Origin::Pages(pages), _) => {
                    self.deferred[index] = pages.is_faultless(&self.block_rows)?;
                    if !self.deferred[index] {
                        self.read_pages(index, None, block, &mut faults)?;
                    }
                }
                (Origin::Batch(slot), column) => {
                    let array = batch.columns().get(*slot).ok_or_else(|| invalid(self.format, "it misses a column"))?;
                    let array = &values_of(array, &column.name).map_err(|error| invalid(self.format, error))?;
                    self.memory.grow(&mut self.texts, copied_bytes(array))?;
                    fill(
                        array,
                        column,
                        block.first_row,
                        &mut block.columns[index],
                        &mut block.nulls[index],
                        &mut faults,
                    );
                }
            }
            for (row, _) in &faults[known..] {
                block.nulls[index].get_or_insert_with(|| vec![false; block.len])[*row] = true;
            }
        }
        // If several cells of a row are invalid, report only the error of the first column.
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

/// Returns how many leading rows of a batch fit in `bytes_max`, and at least one.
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
