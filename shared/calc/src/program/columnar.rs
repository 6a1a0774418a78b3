//! Reads the rows of a columnar table. Each shard decodes the blocks that it needs directly from the file.

use super::cutoff::Cutoffs;
use super::keyed::KeyedRows;
use super::nulls::{NullValue, filled_batch};
use super::output::ShardText;
use super::run::Rows;
use super::{JobProgram, ProgramInput};
use crate::error::{RunError, StepError};
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::ArrowError;
use parking_lot::Mutex;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, RowState, Texts, Values};
use quipu_spec::job::{ColumnType, Scalar, TableFormat, TableSchema};
use quipu_table::columnar::{ColumnarFile, ColumnarReader, KeptPages, RowsRequest, Source, unfolded_bytes, unpack};
use quipu_table::dataset::OpenParts;
use quipu_table::render::{ColumnarWriteError, ColumnarWriter, ColumnsRenderer, OutputColumns, coded, compacted};
use quipu_table::{TableError, TableFile};
use std::ops::Range;
use std::sync::Arc;

/// The name of an uploaded table in error messages.
const UPLOADED: &str = "the uploaded table";

/// The file of a job's table, opened once per process because its footer may be large.
#[derive(Debug, Default)]
pub(crate) struct OpenFile {
    file: Mutex<Option<(Arc<TableFile>, Arc<ColumnarFile>)>>,
    /// A cache of the most recently decoded pages. It is also used for uploaded files, although each shard reopens
    /// those.
    kept: Arc<KeptPages>,
    /// The files that are currently open, if the table is a dataset of several files.
    pub(super) parts: Arc<OpenParts>,
    pub(super) cutoffs: Cutoffs,
}

impl OpenFile {
    fn get(&self, schema: &TableSchema, table: &Arc<TableFile>) -> Result<Arc<ColumnarFile>, StepError> {
        let mut open = self.file.lock();
        if let Some((_, file)) = &*open {
            return Ok(Arc::clone(file));
        }
        let source = table.file().try_clone().and_then(Source::file).map_err(TableError::from);
        let opened = source.and_then(|source| ColumnarFile::open(schema.format, source));
        let file = Arc::new(opened.map_err(|error| at(table.path(), error))?);
        *open = Some((Arc::clone(table), Arc::clone(&file)));
        Ok(file)
    }

    /// If the shard reads a single file, returns the file's name for error messages and the open file. Returns `None`
    /// for a table with several files.
    pub(super) fn single<'i>(
        &self,
        input: &'i ProgramInput,
        schema: &TableSchema,
    ) -> Result<Option<(&'i str, Arc<ColumnarFile>)>, StepError> {
        Ok(Some(match input {
            ProgramInput::File { file, .. } => (file.path(), self.get(schema, file)?),
            ProgramInput::Records(bytes) => {
                let opened = unpack(schema.format, bytes).and_then(|source| ColumnarFile::open(schema.format, source));
                (UPLOADED, Arc::new(opened.map_err(|error| at(UPLOADED, error))?))
            }
            ProgramInput::Dataset(_)
            | ProgramInput::Scanned(_)
            | ProgramInput::Generated
            | ProgramInput::Formulas(_) => return Ok(None),
        }))
    }

    /// Returns a reader of the shard's rows, and the file's name for error messages.
    pub(super) fn reader<'i>(
        &self,
        input: &'i ProgramInput,
        schema: &TableSchema,
        (request, variables): (RowsRequest<'_>, &[(String, ColumnType)]),
        memory: &Arc<RunMemory>,
    ) -> Result<(&'i str, ColumnarReader), StepError> {
        let Some((path, file)) = self.single(input, schema)? else {
            let ProgramInput::Dataset(slices) = input else {
                return Err(RunError::Input("a shard of a columnar table arrived without its file".into()).into());
            };
            let reader = Arc::clone(slices).columnar_reader(Arc::clone(&self.parts), schema, request, memory)?;
            return Ok(("the table", reader.for_variables(variables)));
        };
        // Use a shard-local cache for an uploaded Arrow table. In the shared cache, one of its record batches would
        // keep the shard's whole input in memory.
        let own: Arc<KeptPages> = Arc::default();
        let is_pinning = path == UPLOADED && schema.format == TableFormat::Arrow;
        let kept = if is_pinning { &own } else { &self.kept };
        memory.keep(kept);
        let reader =
            file.read_variables(schema, (request, variables), memory, kept).map_err(|error| at(path, error))?;
        Ok((path, reader))
    }

    /// Returns the number of rows, if the table is a single file that a shard has opened.
    pub(super) fn rows(&self) -> Option<u64> {
        self.file.lock().as_ref().map(|(_, file)| file.rows())
    }

    /// Returns the same table with empty caches of its own, for a reader that has another memory budget.
    pub(super) fn without_caches(&self) -> Self {
        Self { file: Mutex::new(self.file.lock().clone()), ..Self::default() }
    }

    /// Fails if the file has changed since it was opened.
    pub(super) fn check(&self) -> Result<(), RunError> {
        let open = self.file.lock();
        let Some((table, _)) = &*open else { return Ok(()) };
        table.check().map_err(|error| RunError::from_file_error(table.path(), error))
    }
}

impl JobProgram {
    /// Closes the input table, so that the program can run on another table with the same schema.
    #[doc(hidden)]
    pub fn close_table(&mut self) {
        self.file = OpenFile::default();
        self.windows.iter_mut().for_each(|pass| pass.arguments.close_table());
    }
}

pub(super) fn at(path: &str, error: TableError) -> StepError {
    match error {
        TableError::Memory(_) | TableError::InPart { .. } => error.into(),
        // Return an error that is not retried, because another worker would read the same uploaded bytes.
        error if path == UPLOADED => RunError::Table(format!("{path}: {error}")).into(),
        // Do not retry a damaged file, which fails on every worker, but retry an I/O error, which may be local.
        // Decoders report I/O errors only as text, so the message is matched.
        TableError::Columnar { ref reason, .. } if !reason.contains("(os error") => {
            RunError::Table(format!("{path}: {error}")).into()
        }
        error => RunError::from_file_error(path, error).into(),
    }
}

/// The columns of an output, and a function that receives its rows as record batches.
type UnencodedOutput<'a> = (&'a OutputColumns, &'a mut dyn FnMut(RecordBatch));

/// The row source for a shard of a columnar table. It decodes the rows block by block.
pub(super) struct ColumnarRows<'a> {
    path: String,
    reader: ColumnarReader,
    renderer: ColumnsRenderer,
    /// The writer of columnar output; `None` for text output.
    writer: Option<ChargedWriter>,
    /// If set, the rows go to this sink as record batches, and `writer` is `None`.
    unencoded: Option<UnencodedOutput<'a>>,
    keyed: Option<KeyedRows>,
    null_values: Vec<NullValue>,
    /// For each column of a decoded batch, its index in the table.
    decoded: Vec<usize>,
    batch: Option<RecordBatch>,
    /// The rows that passed the filter, decoded with all output columns into one or more batches. Set only if `batch`
    /// lacks some output columns.
    selected: Option<Vec<RecordBatch>>,
}

impl<'a> ColumnarRows<'a> {
    pub(super) fn open(
        range: &Range<u64>,
        input: &ProgramInput,
        prepared: &JobProgram,
        schema: &TableSchema,
        memory: &Arc<RunMemory>,
        unencoded: Option<UnencodedOutput<'a>>,
    ) -> Result<Self, StepError> {
        let spec = &*prepared.spec;
        let mut request = prepared.rows_request(range.clone());
        let drops_duplicates = spec.unique.is_some() || prepared.unique_columns.is_some();
        let has_condition = prepared.formulas.as_ref().is_some_and(|set| set.condition.is_some());
        if drops_duplicates || has_condition || prepared.threshold_rows().is_some() {
            request.decode = request.decode.deferred();
        }
        let decoded = request.columns(schema);
        let (path, reader) = prepared.file.reader(input, schema, (request, &prepared.columns), memory)?;
        let renderer = ColumnsRenderer::new(schema, &prepared.layout, &decoded, spec.cell_format());
        let writer = if unencoded.is_none() { ChargedWriter::for_job(prepared, memory)? } else { None };
        let (keyed, null_values) = (KeyedRows::for_job(prepared, memory)?, prepared.replaced_columns());
        Ok(Self {
            path: path.to_owned(),
            reader,
            renderer,
            writer,
            unencoded,
            keyed,
            null_values,
            decoded,
            batch: None,
            selected: None,
        })
    }

    fn write(
        &mut self,
        block: &Block,
        batch: &RecordBatch,
        values: &[Values],
        out: &mut ShardText,
    ) -> Result<(), StepError> {
        let filled = (!self.null_values.is_empty()).then(|| filled_batch(batch, &self.null_values, &self.decoded));
        let filled = filled.transpose()?;
        let batch = filled.as_ref().unwrap_or(batch);
        if let Some((columns, sink)) = &mut self.unencoded {
            sink(
                columns
                    .convert_batch(batch, values)
                    .map_err(|error| RunError::Output(format!("write rows: {error}")))?,
            );
            return Ok(());
        }
        let render = |out: &mut ShardText| Ok(out.write(|out| self.renderer.render(batch, values, out))?);
        match (&mut self.keyed, &mut self.writer) {
            (Some(keyed), _) => keyed.write((block, Some(batch)), values, out, render),
            (None, None) => render(out),
            (None, Some(writer)) => {
                let bytes = written_bytes(batch, values);
                if out.is_unencoded() {
                    return writer.keep(bytes, out, |columns| columns.convert_coded(batch, values));
                }
                writer.write(bytes, out, |writer, out| writer.write_batch(block.first_row, batch, values, out))
            }
        }
    }
}

impl Rows for ColumnarRows<'_> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        // Free the previous batch before decoding the next one.
        self.batch = None;
        self.batch = self.reader.begin_block(block).map_err(|error| at(&self.path, error))?;
        Ok(self.batch.is_some())
    }

    fn is_pruned(&self) -> bool {
        self.reader.is_pruned()
    }

    fn is_deferred(&self, column: usize) -> bool {
        self.reader.is_deferred(column)
    }

    fn load(&mut self, column: usize, offsets: Option<&[u32]>, block: &mut Block) -> Result<(), StepError> {
        self.reader.load(column, offsets, block).map_err(|error| at(&self.path, error))
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        let Some(parts) = self.selected.take() else {
            return self.batch.take().map_or(Ok(()), |batch| self.write(block, &batch, values, out));
        };
        if let [whole] = &parts[..] {
            return self.write(block, whole, values, out);
        }
        let mut rows = 0..block.len as u32;
        parts.iter().try_for_each(|part| {
            let offsets = Vec::from_iter(rows.by_ref().take(part.num_rows()));
            let part_values = |all: &Values| {
                if all.states.len() == block.len {
                    Values {
                        column: all.column.gather(if all.column.len() == block.len { &offsets } else { &[] }),
                        states: offsets.iter().map(|row| all.states[*row as usize]).collect(),
                        ..Values::default()
                    }
                } else {
                    Values::default()
                }
            };
            self.write(block, part, &Vec::from_iter(values.iter().map(part_values)), out)
        })
    }

    fn output_array(&mut self, column: usize) -> Result<Option<ArrayRef>, StepError> {
        let array = self.reader.read_output(column).map_err(|error| at(&self.path, error))?;
        filled_array(array, &self.null_values, self.decoded[column]).map(Some)
    }

    fn output_bounds(&self, column: usize) -> Option<ArrayRef> {
        // A value that replaces nulls may lie outside the statistics.
        if self.null_values.iter().any(|value| value.column == self.decoded[column]) {
            return None;
        }
        self.reader.output_bounds(column)
    }

    fn select(&mut self, offsets: Option<&[u32]>) -> Result<bool, StepError> {
        self.selected = self.reader.read_selected(offsets).map_err(|error| at(&self.path, error))?;
        Ok(self.selected.is_some())
    }

    fn has_full_row_group(&self) -> bool {
        self.writer.as_ref().is_some_and(|charged| charged.writer.has_full_row_group())
    }

    fn finish(&mut self, out: &mut ShardText) -> Result<(), StepError> {
        self.writer.as_mut().map_or(Ok(()), |writer| writer.finish(out))
    }
}

/// Like [`filled_batch`], for the table's `column`.
pub(super) fn filled_array(array: ArrayRef, null_values: &[NullValue], column: usize) -> Result<ArrayRef, StepError> {
    let batch = RecordBatch::try_from_iter([("", array)]).map_err(|error| RunError::Output(error.to_string()))?;
    Ok(Arc::clone(filled_batch(&batch, null_values, &[column])?.column(0)))
}

/// Returns the size in bytes of a block's rows as Arrow arrays.
pub(super) fn written_bytes(batch: &RecordBatch, values: &[Values]) -> u64 {
    let inputs = batch.columns().iter().map(|column| unfolded_bytes(column) + CELL_BYTES * column.len() as u64);
    inputs.chain(values.iter().map(computed_bytes)).sum()
}

/// Returns the size in bytes of a formula's results as an Arrow array. A null has a dictionary code, but no text.
fn computed_bytes(values: &Values) -> u64 {
    let Column::String(Texts::Coded { dictionary, codes }) = &values.column else {
        return column_bytes(&values.column);
    };
    let (_, spans) = dictionary.parts();
    let text_bytes = |(code, state): (&u32, &RowState)| {
        let (start, end) = spans[*code as usize];
        std::hint::select_unpredictable(*state == RowState::Valid, end - start, 0)
    };
    codes.iter().zip(&values.states).map(text_bytes).sum::<usize>() as u64 + CELL_BYTES * codes.len() as u64
}

/// The maximum size in bytes of one value, not counting the content of a string.
const CELL_BYTES: u64 = 16;
/// The number of copies of a row in memory during columnar output: as arrays, encoded, and in the output buffer.
pub(super) const COPIES_WRITTEN: u64 = 3;
/// The number of copies of a row for an unencoded output: as arrays, and compacted.
const COPIES_KEPT: u64 = 2;

/// A writer of columnar output that charges its buffers to the run's memory budget.
struct ChargedWriter {
    writer: ColumnarWriter,
    charge: Charge,
    memory: Arc<RunMemory>,
}

impl ChargedWriter {
    /// Creates the writer of a job's output. Returns `None` if the output is text or reductions.
    fn for_job(prepared: &JobProgram, memory: &Arc<RunMemory>) -> Result<Option<Self>, StepError> {
        let spec = &prepared.spec;
        let columns = if !spec.reduces() && spec.keyed_text.is_none() { prepared.output.clone() } else { None };
        let writer = columns.map(|columns| ColumnarWriter::new(spec.format, columns)).transpose();
        let Some(writer) = writer.map_err(|error| RunError::Input(error.to_string()))?.flatten() else {
            return Ok(None);
        };
        Ok(Some(Self { writer, charge: memory.charge(0)?, memory: Arc::clone(memory) }))
    }

    /// Calls `write` and charges the memory that it needs. `bytes` is the size of the rows as Arrow arrays.
    fn write(
        &mut self,
        bytes: u64,
        out: &mut ShardText,
        write: impl FnOnce(&mut ColumnarWriter, &mut Vec<u8>) -> Result<(), ColumnarWriteError>,
    ) -> Result<(), StepError> {
        self.memory.grow_for_copies(&mut self.charge, bytes, COPIES_WRITTEN)?;
        out.append(|out| {
            let written = write(&mut self.writer, out);
            written.map_err(|error| RunError::Output(format!("write rows: {error}")))?;
            self.memory.fit_large(self.writer.buffered_bytes().saturating_mul(COPIES_WRITTEN));
            // The temporary copies are gone, and `append` charges the output next.
            Ok(self.memory.resize(&mut self.charge, self.writer.buffered_bytes())?)
        })
    }

    /// Like [`Self::write`], for an unencoded output.
    fn keep(
        &mut self,
        bytes: u64,
        out: &mut ShardText,
        convert: impl FnOnce(&OutputColumns) -> Result<RecordBatch, ArrowError>,
    ) -> Result<(), StepError> {
        let unwritable = |error| RunError::Output(format!("write rows: {error}"));
        self.memory.grow_for_copies(&mut self.charge, bytes, COPIES_KEPT)?;
        let batch = convert(self.writer.columns()).and_then(|batch| compacted(&batch)).map_err(unwritable)?;
        self.charge.shrink_to(0);
        if batch.num_rows() == 0 {
            return Ok(());
        }
        // Buffers may be shared with the input or with other batches, so count only the rows' part of them.
        let sizes = batch.columns().iter().map(|column| column.to_data().get_slice_memory_size());
        let bytes = sizes.sum::<Result<usize, _>>().map_err(unwritable)?;
        let added: usize = batch.columns().iter().map(|column| coded::added_bytes(column)).sum();
        Ok(out.push(batch, bytes + added)?)
    }

    fn finish(&mut self, out: &mut ShardText) -> Result<(), StepError> {
        self.write(self.writer.buffered_bytes(), out, ColumnarWriter::finish)
    }
}

/// Wraps a row source whose blocks hold every column, and writes columnar output if the job asks for it.
pub(super) struct RowsInColumns<R> {
    rows: R,
    writer: Option<ChargedWriter>,
    keyed: Option<KeyedRows>,
}

impl<R: Rows> RowsInColumns<R> {
    pub(super) fn new(rows: R, prepared: &JobProgram, memory: &Arc<RunMemory>) -> Result<Self, StepError> {
        Ok(Self {
            rows,
            writer: ChargedWriter::for_job(prepared, memory)?,
            keyed: KeyedRows::for_job(prepared, memory)?,
        })
    }
}

impl<R: Rows> Rows for RowsInColumns<R> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        self.rows.next(block)
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        if let Some(keyed) = &mut self.keyed {
            return keyed.write((block, None), values, out, |text| self.rows.render(block, values, text));
        }
        let Some(writer) = &mut self.writer else { return self.rows.render(block, values, out) };
        let bytes = block.columns.iter().map(column_bytes).chain(values.iter().map(computed_bytes)).sum();
        if out.is_unencoded() {
            return writer.keep(bytes, out, |columns| columns.convert_block(block, values));
        }
        writer.write(bytes, out, |writer, out| writer.write_block(block, values, out))
    }

    fn has_full_row_group(&self) -> bool {
        self.writer.as_ref().is_some_and(|charged| charged.writer.has_full_row_group())
    }

    fn finish(&mut self, out: &mut ShardText) -> Result<(), StepError> {
        self.writer.as_mut().map_or(Ok(()), |writer| writer.finish(out))
    }
}

pub(super) fn column_bytes(column: &Column) -> u64 {
    let texts = match column {
        Column::String(Texts::Plain(list)) => list.parts().1.iter().map(|(start, end)| end - start).sum::<usize>(),
        Column::String(Texts::Coded { dictionary, codes }) => {
            let (_, spans) = dictionary.parts();
            codes.iter().map(|code| spans[*code as usize]).map(|(start, end)| end - start).sum()
        }
        Column::Mixed(values) => values.iter().map(scalar_bytes).sum(),
        Column::Decimal(values) => values.len() * size_of::<i64>(),
        Column::Int(_) | Column::Float(_) | Column::Boolean(_) | Column::Date(_) | Column::Timestamp(_) => 0,
    };
    texts as u64 + CELL_BYTES * column.len() as u64
}

fn scalar_bytes(value: &Scalar) -> usize {
    match value {
        Scalar::String(text) => text.len(),
        Scalar::Tuple(values) => values.iter().map(|value| size_of::<Scalar>() + scalar_bytes(value)).sum(),
        _ => 0,
    }
}
