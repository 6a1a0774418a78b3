//! Runs one shard, turning its rows into rendered output or a partial. Its only I/O is reading a range of a file.
//!
//! For each block, the shard fills the columns, evaluates the formulas, and passes the values to the reducers or a
//! renderer. It checks for cancellation and its deadline between blocks, between the formulas of an `eval`, and every
//! few rows if rows may be expensive.

use super::columnar::{ColumnarRows, RowsInColumns, column_bytes};
use super::copying::CopyingRows;
use super::draws::StepRun;
use super::duplicates::DuplicateSearch;
use super::error_bars::{push_replicated, replicate_keys};
use super::filter::{Filter, FilterRun};
use super::formula_run::{BlockRows, FormulaRun};
use super::formulas::Reduced;
use super::grid::{ShardGrid, reduce_without_inputs};
use super::nulls::{BlockFill, take_cell_errors};
use super::output::ShardText;
use super::shared_threshold::SharedThreshold;
use super::sheet::ValueSource;
use super::streamed::StreamedRows;
use super::supplied::SupplyRun;
use super::text_rows::{ParsedRows, ShardRecords};
use super::threshold::Threshold;
use super::uncertainty::replicates_of;
use super::{JobProgram, ProgramInput, ProgramOutput, RunControl};
use crate::error::{RunError, StepError};
use crate::lookup::LoadedLookup;
use crate::render::{EvalFailure, write_eval_line};
use arrow_array::{ArrayRef, RecordBatch};
use bytes::Bytes;
use quipu_formula::{Evaluator, Formula, FormulaError, Symbols};
use quipu_kernel::budget::{Charge, OverBudget};
use quipu_kernel::memory::RunMemory;
use quipu_reduce::{JobReducers, KeyColumn, ReducerSet, ranked_rows};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::ERRORS_KEPT_MAX;
use quipu_spec::block::{Block, Column, Decimals, RowError, RowState, Values, keep_rows};
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{ColumnType, JobKind, JobSpec, OnError, RowFormat, Scalar, TableSchema};
use quipu_table::columnar::{ROW_BYTES_AT_ONCE, part_of_block};
use quipu_table::render::{RESULT_BYTES_GUESS, RowRenderer};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;

impl JobProgram {
    /// Runs the shard for the rows of `range`, which begins at a block boundary or where another shard's output ended.
    /// The shard's memory is charged to `memory`. If it runs out of memory because other runs hold the budget, it waits
    /// for those runs to end and starts again.
    ///
    /// # Errors
    /// The run is interrupted, its input is unavailable, or it runs out of memory. Failed rows are not errors: they are
    /// part of the output.
    pub fn run(
        &self,
        range: Range<u64>,
        input: &ProgramInput,
        control: &Arc<RunControl>,
        memory: &Arc<RunMemory>,
    ) -> Result<ProgramOutput, RunError> {
        self.run_with(range, input, &[], control, memory)
    }

    /// Like [`Self::run`], for a job that may have lookups. `lookups` holds their tables, ordered by name.
    ///
    /// # Errors
    /// As [`Self::run`], or a lookup's table has a duplicate key.
    pub fn run_with(
        &self,
        range: Range<u64>,
        input: &ProgramInput,
        lookups: &[Arc<LoadedLookup>],
        control: &Arc<RunControl>,
        memory: &Arc<RunMemory>,
    ) -> Result<ProgramOutput, RunError> {
        self.run_task(&ShardRun::new(range, (input, lookups), control, memory))
    }

    /// Like [`Self::run_with`]. If the job has a sort and a limit, its shards share `threshold`, and two attempts at
    /// a shard may differ in rows beyond the limit.
    #[doc(hidden)]
    pub fn run_sharing(
        &self,
        range: Range<u64>,
        input: (&ProgramInput, &[Arc<LoadedLookup>]),
        threshold: Option<&SharedThreshold>,
        control: &Arc<RunControl>,
        memory: &Arc<RunMemory>,
    ) -> Result<ProgramOutput, RunError> {
        self.run_task(&ShardRun { shared_threshold: threshold, ..ShardRun::new(range, input, control, memory) })
    }

    /// Like [`Self::run_with`], but returns the rows of an Arrow output as record batches instead of encoding them. The
    /// output's charge covers them, also once their [dictionaries](quipu_table::render::coded) are decoded.
    #[doc(hidden)]
    pub fn run_unencoded(
        &self,
        range: Range<u64>,
        input: (&ProgramInput, &[Arc<LoadedLookup>]),
        control: &Arc<RunControl>,
        memory: &Arc<RunMemory>,
    ) -> Result<(ProgramOutput, Vec<RecordBatch>), RunError> {
        let rows = RefCell::default();
        let batches = (self.spec.format == RowFormat::Arrow).then_some(&rows);
        let output = self.run_task(&ShardRun { batches, ..ShardRun::new(range, input, control, memory) })?;
        Ok((output, rows.into_inner()))
    }

    fn run_task(&self, task: &ShardRun<'_>) -> Result<ProgramOutput, RunError> {
        if self.spec.selects_rows() {
            return Err(RunError::Input("a shard cannot sort or limit rows; compile JobSpec::shard_spec".into()));
        }
        let ShardRun { control, memory, .. } = *task;
        let beside_others = {
            let _entered = memory.enter();
            run_shard(task, self)
        };
        let result = match beside_others {
            Err(StepError::Memory(over)) if !over.is_final() => {
                let (_alone, has_all) = memory.enter_alone(|| control.check().is_err());
                control.begin();
                run_shard(task, self).map_err(|error| match error {
                    // Outputs that were not fetched yet still hold memory. Return `RunError::Input`, which has no error
                    // code, so that the shard is retried.
                    StepError::Memory(over) if !has_all => {
                        RunError::Input(format!("unfetched outputs use up the memory: {over}")).into()
                    }
                    error => error,
                })
            }
            result => result,
        };
        task.finish(&self.spec, result)
    }

    /// Like [`Self::run_with`] for a job with a columnar table and Arrow output, but passes the rows to `sink` without
    /// encoding them. The shard processes all of its rows, and does not start again if it runs out of memory.
    ///
    /// # Errors
    /// As [`Self::run_with`], or the job does not have a columnar table and unsorted, unlimited Arrow output.
    pub fn run_into<'a>(
        &'a self,
        range: Range<u64>,
        (input, lookups): (&ProgramInput, &[Arc<LoadedLookup>]),
        control: &Arc<RunControl>,
        memory: &Arc<RunMemory>,
        sink: &'a mut dyn FnMut(RecordBatch),
    ) -> Result<ProgramOutput, RunError> {
        let (JobKind::Map { schema, .. }, Some(output), RowFormat::Arrow, false) =
            (&self.spec.kind, &self.output, self.spec.cell_format(), self.spec.selects_rows())
        else {
            return Err(RunError::Input("the shards of this job have no record batches".into()));
        };
        let task = ShardRun::new(range, (input, lookups), control, memory);
        let _entered = memory.enter();
        let rows = ColumnarRows::open(&task.range, input, self, schema, memory, Some((output, sink)));
        task.finish(&self.spec, rows.and_then(|rows| Shard::new(&task, self, 0)?.run(rows)))
    }
}

pub(super) struct ShardRun<'a> {
    pub(super) range: Range<u64>,
    pub(super) input: &'a ProgramInput,
    pub(super) lookups: &'a [Arc<LoadedLookup>],
    pub(super) control: &'a Arc<RunControl>,
    pub(super) memory: &'a Arc<RunMemory>,
    /// Set if the output of any row may depend on where `range` ends, because of a [cutoff](super::cutoff).
    pub(super) depends_on_end: Cell<bool>,
    pub(super) shared_threshold: Option<&'a SharedThreshold>,
    /// Receives the rows at the end of the shard, if they are not encoded.
    batches: Option<&'a RefCell<Vec<RecordBatch>>>,
}

impl<'a> ShardRun<'a> {
    fn new(
        range: Range<u64>,
        (input, lookups): (&'a ProgramInput, &'a [Arc<LoadedLookup>]),
        control: &'a Arc<RunControl>,
        memory: &'a Arc<RunMemory>,
    ) -> Self {
        let (depends_on_end, shared_threshold, batches) = Default::default();
        Self { range, input, lookups, control, memory, depends_on_end, shared_threshold, batches }
    }

    fn first_row(&self) -> u64 {
        if let ProgramInput::Scanned(input) = self.input { input.first_row(&self.range) } else { self.range.start }
    }

    /// Returns the expected output size in bytes, for input records that take `input_bytes` in total.
    fn output_bytes(&self, input_bytes: u64) -> u64 {
        input_bytes + RESULT_BYTES_GUESS as u64 * (self.range.end - self.range.start)
    }

    fn finish(&self, spec: &JobSpec, result: Result<ProgramOutput, StepError>) -> Result<ProgramOutput, RunError> {
        result.and_then(|output| self.add_error_locations(spec, output)).map_err(|error| match error {
            StepError::Memory(over) => RunError::Memory { first: self.first_row() + 1, over },
            StepError::Run(error) => error,
        })
    }

    /// Prefixes the error messages of a dataset's failed rows with their file and line.
    fn add_error_locations(&self, spec: &JobSpec, mut output: ProgramOutput) -> Result<ProgramOutput, StepError> {
        let rows = |first: u64| Vec::from_iter(output.errors.iter().map(|error| error.row - first));
        let locations = match (&spec.kind, self.input) {
            _ if self.control.keeps_errors() => Vec::new(),
            (JobKind::Map { schema, .. }, ProgramInput::Dataset(slices)) => {
                slices.locations(schema, &rows(self.range.start))?
            }
            (_, ProgramInput::Scanned(input)) => input.locations(&rows(0))?,
            _ => Vec::new(),
        };
        for (error, location) in output.errors.iter_mut().zip(locations) {
            error.message = format!("{location}: {}", error.message);
        }
        Ok(output)
    }
}

fn run_shard(task: &ShardRun<'_>, prepared: &JobProgram) -> Result<ProgramOutput, StepError> {
    if let Some(analysis) = &prepared.sensitivity {
        return analysis.run(task, prepared);
    }
    let spec = &*prepared.spec;
    match (&spec.kind, task.input) {
        (JobKind::Eval { .. }, ProgramInput::Formulas(formulas)) => run_eval(task, prepared, formulas),
        (JobKind::Map { schema, .. }, _) if schema.format.is_columnar() => {
            let result = run_columnar(task, prepared, schema);
            // Check that the file is unchanged only after the run, because pages are read throughout the run.
            prepared.file.check()?;
            result
        }
        (JobKind::Map { schema, .. }, ProgramInput::Scanned(input)) => {
            let rows = ParsedRows::new(prepared, schema, ShardRecords::Scanned(input.blocks(&task.range, task.memory)));
            let capacity =
                if prepared.renders_records() { task.output_bytes(input.scan.bytes_of(&task.range)) } else { 0 };
            Shard::new(task, prepared, capacity)?.run(RowsInColumns::new(rows, prepared, task.memory)?)
        }
        (JobKind::Map { schema, .. }, input) => {
            if let Some(rows) = StreamedRows::open(prepared, (input, schema), task.range.start, task.memory)? {
                return Shard::new(task, prepared, 0)?.run(RowsInColumns::new(rows, prepared, task.memory)?);
            }
            let (bytes, _charge) = match input {
                ProgramInput::Dataset(slices) => slices.records(schema, task.memory)?,
                _ => (table_bytes(input)?, task.memory.charge(0)?),
            };
            let reader = prepared.shard_reader(schema, &bytes, task.range.start)?;
            let rows = ParsedRows::new(prepared, schema, ShardRecords::Whole(&bytes, reader));
            let capacity = task.output_bytes(bytes.len() as u64);
            Shard::new(task, prepared, capacity)?.run(RowsInColumns::new(rows, prepared, task.memory)?)
        }
        (JobKind::Sweep { .. } | JobKind::Sample { .. }, _) => {
            let renderer = RowRenderer::new(&prepared.column_names(), &prepared.layout, spec.cell_format());
            let mut rows = GeneratedRows::new(task, prepared, renderer)?;
            let mut shard = Shard::new(task, prepared, 0)?;
            if let Some(grid) = ShardGrid::new(prepared, task.memory) {
                rows.next_row = shard.begin_on_grid(&grid)?;
            }
            shard.run(RowsInColumns::new(rows, prepared, task.memory)?)
        }
        (JobKind::Eval { .. }, _) => Err(RunError::Input("an eval shard came without its formulas".into()).into()),
    }
}

fn run_columnar(task: &ShardRun<'_>, prepared: &JobProgram, schema: &TableSchema) -> Result<ProgramOutput, StepError> {
    if let Some(rows) = CopyingRows::open(&task.range, task.input, prepared, schema, task.memory)? {
        return Shard::new(task, prepared, 0)?.run(rows);
    }
    let rows = ColumnarRows::open(&task.range, task.input, prepared, schema, task.memory, None)?;
    let output = Shard::new(task, prepared, 0)?.run(rows)?;
    if output.rows_left == 0 || !task.depends_on_end.get() {
        return Ok(output);
    }
    // A shard that has ended early is recomputed with only the rows that it covered, and must have the same output.
    // So run a shorter range to its end.
    let end = task.range.start + (output.rows / 2).next_multiple_of(BLOCK_ROWS);
    drop(output);
    task.control.begin();
    let shorter = ShardRun { range: task.range.start..end, depends_on_end: Cell::default(), ..*task };
    let output = run_columnar(&shorter, prepared, schema)?;
    Ok(ProgramOutput { rows_left: output.rows_left + (task.range.end - end), ..output })
}

fn run_eval(task: &ShardRun<'_>, prepared: &JobProgram, formulas: &[String]) -> Result<ProgramOutput, StepError> {
    let spec = &*prepared.spec;
    let symbols = Symbols::new(&[], &spec.bindings, &spec.symbols);
    let mut out = ShardText::new(task.memory, 0)?;
    let mut rows = 0;
    let mut failed = 0;
    let mut errors = Vec::new();
    for (row, text) in (task.range.start..).zip(formulas) {
        let result = prepared.evaluator(text, &symbols).and_then(|mut evaluator| {
            evaluator.end_with(task.control);
            evaluator.evaluate_once()
        });
        // Check for cancellation before using `result`, which is meaningless if the evaluation was interrupted.
        task.control.check()?;
        if let Err(error) = &result {
            failed += 1;
            if errors.len() < ERRORS_KEPT_MAX {
                errors.push(RowError::new(row, error.code, &error.message));
            }
        }
        // Appending before charging is safe here, because the limits on the size of values also bound the size of a
        // line.
        out.append(|out| {
            write_eval_line(out, row, &result.map_err(|error| EvalFailure::from(&error)));
            Ok::<_, StepError>(())
        })?;
        rows += 1;
        task.control.add_rows(1);
        if out.is_long() {
            break;
        }
    }
    let (bytes, charge) = out.into_bytes();
    let rows_left = formulas.len() as u64 - rows;
    let (tier, bytes, charge) = (EvalTier::Evalexpr, bytes.into(), Some(charge));
    Ok(ProgramOutput { tier, rows, failed, errors, bytes, charge, rows_left })
}

impl JobProgram {
    /// Prepares a formula of an `eval` job. As in synchronous evaluation, a variable that is declared but not bound is
    /// read as null, provided that the formula can have a value without that variable.
    fn evaluator(&self, text: &str, symbols: &Symbols) -> Result<Evaluator, FormulaError> {
        let formula = Formula::parse_with(text, &self.limits, &self.definitions)?;
        let (mut bindings, mut symbols) = (Cow::from(&self.spec.bindings), Cow::Borrowed(symbols));
        let allowed = self.spec.symbols.vars_only.iter().flatten().map(|(name, _)| name);
        let declared = allowed.chain(self.spec.symbols.lists.iter().map(|list| &list.name));
        for name in formula.variables().iter().filter(|name| declared.clone().any(|own| own == *name)) {
            if !formula.names().strict.contains(name) && bindings.iter().all(|(own, _)| own != name) {
                bindings.to_mut().push((name.clone(), Scalar::Empty));
                symbols.to_mut().add_constant(name, &Scalar::Empty);
            }
        }
        formula.check(&symbols)?;
        Ok(Evaluator::new(&formula, &[], &bindings, &self.limits))
    }

    /// Evaluates formulas of an `eval` job on the calling thread, and returns the same result lines as running the job
    /// would. The evaluation cannot be interrupted.
    pub fn evaluate_formulas(&self, formulas: &[String]) -> Vec<u8> {
        let bindings = &self.spec.bindings;
        let symbols = Symbols::new(&[], bindings, &self.spec.symbols);
        let mut lines = Vec::new();
        for (row, text) in (0..).zip(formulas) {
            let result = self.evaluator(text, &symbols).and_then(|mut evaluator| evaluator.evaluate_once());
            write_eval_line(&mut lines, row, &result.map_err(|error| EvalFailure::from(&error)));
        }
        lines
    }
}

fn table_bytes(input: &ProgramInput) -> Result<Bytes, RunError> {
    match input {
        ProgramInput::Records(bytes) => Ok(bytes.clone()),
        ProgramInput::File { file, offset, len } => {
            let bytes = usize::try_from(*len).map_err(|error| RunError::Input(error.to_string()))?;
            Ok(file.read(*offset, bytes).map_err(|error| RunError::from_file_error(file.path(), error))?.into())
        }
        ProgramInput::Generated | ProgramInput::Formulas(_) | ProgramInput::Dataset(_) | ProgramInput::Scanned(_) => {
            Err(RunError::Input("a map shard came without bytes".into()))
        }
    }
}

/// A source of a shard's rows, block by block, that also renders them.
pub(super) trait Rows {
    /// Fills the next block. Returns false at the end.
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError>;
    /// Returns whether statistics show that the job's condition rejects every row of the last block.
    fn is_pruned(&self) -> bool {
        false
    }
    /// Returns whether `column` of the last block has not been loaded yet.
    fn is_deferred(&self, _column: usize) -> bool {
        false
    }
    /// Loads a deferred column of the last block: its rows at `offsets`, or all rows. Does nothing for other columns.
    fn load(&mut self, _column: usize, _offsets: Option<&[u32]>, _block: &mut Block) -> Result<(), StepError> {
        Ok(())
    }
    /// Returns one column of the last block's record batch, unfiltered. `None` means that the source has no record
    /// batches, so the caller must read the column from the block.
    fn output_array(&mut self, _column: usize) -> Result<Option<ArrayRef>, StepError> {
        Ok(None)
    }
    /// Returns values that enclose the non-null values of [`Self::output_array`], if statistics provide them.
    fn output_bounds(&self, _column: usize) -> Option<ArrayRef> {
        None
    }
    /// Sets which rows of the last block passed the filter, before rendering. Returns true if `render` expects values
    /// only for those rows, and false if it expects values at the block's original row positions.
    fn select(&mut self, _offsets: Option<&[u32]>) -> Result<bool, StepError> {
        Ok(false)
    }
    /// Renders the rows of the block that was filled last.
    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError>;
    /// Returns whether the output's Parquet row group ends with the last block, because of its size.
    fn has_full_row_group(&self) -> bool {
        false
    }
    /// Flushes buffered output after the last block.
    fn finish(&mut self, _out: &mut ShardText) -> Result<(), StepError> {
        Ok(())
    }
}

/// Filters the block that `rows` has filled last, and loads its deferred columns. Returns the remaining rows, and the
/// errors of the cells that are read as null.
pub(super) fn load_block<'f>(
    spec: &JobSpec,
    rows: &mut dyn Rows,
    filter: Option<&'f mut FilterRun<'_>>,
    block: &mut Block,
) -> Result<(BlockRows<'f>, Vec<RowError>), StepError> {
    let JobSpec { on_error, end_row, .. } = *spec;
    let mut unreadable = match on_error {
        // In a sample, a bad row means that a single draw failed. That draw is null, and the row is kept.
        OnError::Null if matches!(spec.kind, JobKind::Sample { .. }) => std::mem::take(&mut block.bad_rows),
        OnError::Null => take_cell_errors(block),
        OnError::Fail | OnError::Skip => Vec::new(),
    };
    unreadable.retain(|error| end_row.is_none_or(|end| error.row < end));
    let mut own = BlockRows { offsets: None, is_tested: false, end_row };
    if let Some(filter) = filter
        && end_row.is_none_or(|end| block.first_row + block.len as u64 <= end)
    {
        own.is_tested = filter.apply(rows, block)?;
        own.offsets = filter.offsets();
    }
    (0..block.columns.len()).try_for_each(|column| rows.load(column, own.offsets, block))?;
    Ok((own, unreadable))
}

/// Keeps only the rows `kept` of `block` and `values`, which hold the source's rows at `offsets`. Returns the offsets of
/// the kept rows.
pub(super) fn narrow((block, values): (&mut Block, &mut [Values]), offsets: Option<&[u32]>, kept: &[u32]) -> Vec<u32> {
    for values in values.iter_mut().filter(|values| values.states.len() == block.len) {
        keep_rows(&mut values.states, kept);
        values.column.keep(if values.column.len() == block.len { kept } else { &[] });
    }
    block.columns.iter_mut().for_each(|column| column.keep(kept));
    block.nulls.iter_mut().flatten().for_each(|nulls| keep_rows(nulls, kept));
    block.len = kept.len();
    kept.iter().map(|row| offsets.map_or(*row, |offsets| offsets[*row as usize])).collect()
}

struct GeneratedRows<'a> {
    prepared: &'a JobProgram,
    renderer: RowRenderer,
    next_row: u64,
    end: u64,
    /// The steps that compute draws from other values, each with the index of the column that it replaces.
    draw_steps: Vec<(usize, StepRun)>,
    values: Values,
    /// The number of rows that are generated per batch. It is less than a whole block if each row takes much memory.
    rows_at_once: u64,
    /// The memory charge for the generated texts and numbers.
    _charge: Charge,
}

/// The number of generated columns whose numeric values are not charged to the memory budget, because they are small
/// compared with a run's fixed memory.
const COLUMNS_FREE: usize = 64;

impl<'a> GeneratedRows<'a> {
    fn new(task: &ShardRun<'_>, prepared: &'a JobProgram, renderer: RowRenderer) -> Result<Self, StepError> {
        let text_bytes = prepared.source.as_ref().map_or(0, |source| source.text_bytes_max());
        let numbers = prepared.columns.len().saturating_sub(COLUMNS_FREE) * size_of::<f64>();
        let row_bytes = text_bytes.saturating_add(numbers as u64);
        let rows_at_once = if prepared.needs_whole_blocks() {
            BLOCK_ROWS
        } else {
            part_of_block(ROW_BYTES_AT_ONCE / row_bytes.max(1))
        };
        let (next_row, end) = (task.range.start, task.range.end);
        let charge = task.memory.charge(row_bytes.saturating_mul(rows_at_once.min(end - next_row)))?;
        let step = |(column, step): &(usize, _)| Ok((*column, StepRun::new(step, task.memory, task.control)?));
        let draw_steps = prepared.draw_steps.iter().map(step).collect::<Result<_, OverBudget>>()?;
        let values = Values::default();
        Ok(Self { prepared, renderer, next_row, end, draw_steps, values, rows_at_once, _charge: charge })
    }
}

impl Rows for GeneratedRows<'_> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        if self.next_row >= self.end {
            return Ok(false);
        }
        let source = self.prepared.source.as_ref().ok_or_else(|| RunError::Input("no source of rows".into()))?;
        let len = (self.end - self.next_row).min(self.rows_at_once);
        source.fill(self.next_row, len as usize, block);
        for (column, step) in &mut self.draw_steps {
            step.apply(*column, block, &mut self.values)?;
        }
        self.next_row += len;
        Ok(true)
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        Ok(out.write(|out| self.renderer.render(block, values, out))?)
    }
}

/// A running shard, with the results that it has accumulated so far.
struct Shard<'a> {
    task: &'a ShardRun<'a>,
    spec: &'a JobSpec,
    filter: Option<&'a Filter>,
    threshold: Option<Threshold<'a>>,
    duplicates: Option<DuplicateSearch<'a>>,
    fill: BlockFill,
    formulas: FormulaRun<'a>,
    /// The inputs of the reductions.
    reduced: &'a Reduced,
    /// The memory charge for the reducers.
    charge: Charge,
    reducers: Option<JobReducers>,
    out: ShardText,
    rows: u64,
    failed: u64,
    errors: Vec<RowError>,
}

impl<'a> Shard<'a> {
    /// Creates a shard whose output of rows is expected to take about `capacity` bytes.
    fn new(task: &'a ShardRun<'a>, prepared: &'a JobProgram, capacity: u64) -> Result<Self, StepError> {
        let formulas = prepared.formulas.as_ref().ok_or_else(|| RunError::Input("the job has no formula".into()))?;
        Ok(Self {
            task,
            spec: &prepared.spec,
            filter: prepared.filter.as_ref(),
            threshold: Threshold::for_job(prepared, task),
            duplicates: DuplicateSearch::for_job(prepared, task.memory),
            fill: BlockFill::new(prepared),
            formulas: FormulaRun::new(
                formulas,
                SupplyRun::new(prepared, task.lookups, task.memory, task.control)?,
                task.memory,
                task.control,
            )?,
            reduced: &prepared.reduced,
            charge: task.memory.charge(0)?,
            reducers: prepared.reducers.clone(),
            out: match task.batches {
                Some(_) => ShardText::unencoded(task.memory)?,
                None => ShardText::new(task.memory, if prepared.reducers.is_some() { 0 } else { capacity })?,
            },
            rows: 0,
            failed: 0,
            errors: Vec::new(),
        })
    }

    /// Prepares the formulas for `grid`, and reduces the leading blocks that need no inputs. Returns the next row.
    fn begin_on_grid(&mut self, grid: &ShardGrid<'_>) -> Result<u64, StepError> {
        let ShardRun { range, control, memory, .. } = self.task;
        self.formulas.use_grid(grid)?;
        // Only a sweep may skip generating its inputs: a sample's draws can fail rows even if no formula reads them.
        if let (JobKind::Sweep { .. }, None, [formula]) =
            (&self.spec.kind, self.spec.end_row, &self.reduced.columns[..])
            && let Some(reducers) = self.reducers.as_mut().filter(|reducers| !reducers.wants_inputs())
            && let (Some(set), Some(engine)) = (reducers.only_set(), self.formulas.only_engine(*formula))
        {
            let mut charge = |set: &ReducerSet| Ok(memory.resize(&mut self.charge, set.memory_bytes())?);
            self.rows = reduce_without_inputs(engine, set, range.clone(), control, &mut charge)? - range.start;
        }
        Ok(range.start + self.rows)
    }

    fn run(mut self, mut rows: impl Rows) -> Result<ProgramOutput, StepError> {
        let mut block = Block::default();
        let mut values: Vec<Values> = Vec::new();
        let mut rows_left = 0;
        let on_error = self.spec.on_error;
        let mut filter =
            self.filter.map(|filter| FilterRun::new(filter, self.task.memory, self.task.control)).transpose()?;
        let mut threshold = self.threshold.take();
        let is_grouped = self.reducers.as_mut().is_some_and(|reducers| reducers.groups().is_some());
        if on_error == OnError::Fail && self.reducers.as_ref().is_some_and(JobReducers::has_only_sums_and_counts) {
            self.formulas.only_for_sums(&self.reduced.columns);
        }
        if let Some(groups) = self.reducers.as_mut().and_then(JobReducers::groups) {
            let columns = self.reduced.columns.iter().zip(&groups.plan().columns);
            let converted = columns.filter(|(_, ty)| matches!(ty, ColumnType::Float | ColumnType::Decimal(_)));
            self.formulas.convert_mixed_results(converted.map(|(formula, _)| *formula));
        }
        let wants_inputs = self.reducers.as_ref().is_none_or(JobReducers::wants_inputs);
        // A scan supplies exactly the shard's blocks, but their row numbers may lie outside the shard's range.
        let (range, is_scanned) = (&self.task.range, matches!(self.task.input, ProgramInput::Scanned(_)));
        let own_end = if is_scanned { u64::MAX } else { range.end };
        // Stop at the shard's end row, because a shard whose range was shortened still has its whole input text. A
        // shard with Parquet output reads past its end row to complete a row group.
        let end = if self.spec.format == RowFormat::Parquet { u64::MAX } else { own_end };
        while rows.next(&mut block)? && block.first_row < end {
            let len = block.len as u64;
            // Do not count rows beyond the shard's range. They are read only to complete a row group, and another shard
            // counts them.
            let counted = len.min(own_end.saturating_sub(block.first_row));
            // Skip a pruned block if the job has groups or its renderer accepts a selection. Ungrouped reductions merge
            // by block number, so they need every block. Never skip the first block, because reducing it loads the
            // groups of an earlier pass.
            if self.rows > 0 && filter.is_some() && rows.is_pruned() && (is_grouped || rows.select(Some(&[]))?) {
                self.skip(counted)?;
                continue;
            }
            let (mut own, unreadable) = load_block(self.spec, &mut rows, filter.as_mut(), &mut block)?;
            let may_skip = self.rows > 0 && on_error == OnError::Fail && self.reducers.is_none();
            if may_skip && self.formulas.has_only_duplicates(&block, len, own.is_tested) && rows.select(Some(&[]))? {
                self.skip(counted)?;
                continue;
            }
            self.fill.apply(&mut block);
            self.formulas.evaluate(&mut block, own, on_error, &mut values)?;
            self.formulas.add_earlier_errors(unreadable);
            // Check for interruption before using the values, which are incomplete if evaluation was interrupted.
            self.task.control.check()?;
            let kept = self.remaining_rows(&mut rows, (&block, &values), own.offsets)?;
            let kept = kept.filter(|kept| kept.len() < block.len);
            let narrowed = kept.map(|kept| narrow((&mut block, &mut values), own.offsets, &kept));
            own.offsets = narrowed.as_deref().or(own.offsets);
            if let Some(threshold) = &mut threshold {
                own.offsets = threshold.apply(&mut rows, (&mut block, &mut values), own.offsets)?;
            }
            let takes_selection = is_grouped || rows.select(own.offsets)?;
            // Move the filtered rows back to their original positions in the block. The rounding of float sums depends
            // on row positions, and most renderers cannot handle a selection vector.
            if let Some(offsets) = own.offsets
                && !takes_selection
            {
                for (index, values) in values.iter_mut().enumerate() {
                    let is_needed = |reducers: &JobReducers| {
                        self.reduced.columns.contains(&index) && !reducers.ignores_positions(values)
                    };
                    if values.states.len() == offsets.len() && self.reducers.as_ref().is_none_or(is_needed) {
                        values.spread(offsets, len as usize);
                    }
                }
                if wants_inputs {
                    block.spread(offsets, len as usize);
                }
            }
            self.reduce(&block, own.offsets, &mut values)?;
            self.formulas.errors.retain(|error| error.row < own_end);
            self.rows += counted;
            self.task.control.add_rows(counted);
            let errors = &self.formulas.errors;
            self.failed += errors.len() as u64;
            let capacity =
                if self.task.control.keeps_errors() { usize::MAX } else { ERRORS_KEPT_MAX - self.errors.len() };
            self.errors.extend(errors.iter().take(capacity).cloned());
            if on_error == OnError::Fail && !errors.is_empty() {
                // The job will fail at this row or an earlier one, so later rows need not be computed.
                return Ok(self.output(Bytes::new(), None, 0));
            }
            if self.reducers.is_none() {
                rows.render(&block, &values, &mut self.out)?;
                if self.spec.format == RowFormat::Arrow && block.first_row == self.task.range.start {
                    self.out.reserve_blocks((self.task.range.end - block.first_row) / BLOCK_ROWS);
                }
                // A Parquet shard ends at every full row group and nowhere else, so that its files depend only on the
                // rows.
                let is_full =
                    if self.spec.format == RowFormat::Parquet { rows.has_full_row_group() } else { self.out.is_long() };
                if is_full && !self.task.control.has_fixed_end() {
                    rows_left = range.end.saturating_sub(block.first_row + len);
                    break;
                }
            } else if self.reducers.as_mut().is_some_and(|reducers| reducers.ends_shard(self.task.memory)) {
                let next = if is_scanned {
                    range.start + self.rows.next_multiple_of(BLOCK_ROWS)
                } else {
                    block.first_row + len
                };
                rows_left = range.end.saturating_sub(next);
                break;
            }
        }
        if let Some(reducers) = &self.reducers {
            let bytes = reducers.to_bytes().into();
            return Ok(self.output(bytes, None, rows_left));
        }
        threshold.map_or(Ok(()), Threshold::finish)?;
        rows.finish(&mut self.out)?;
        if let Some(batches) = self.task.batches {
            batches.replace(self.out.take_batches());
        }
        let empty = ShardText::new(self.task.memory, 0)?;
        let (bytes, charge) = std::mem::replace(&mut self.out, empty).into_bytes();
        Ok(self.output(bytes.into(), Some(charge), rows_left))
    }

    /// Counts `rows` that need no evaluation.
    fn skip(&mut self, rows: u64) -> Result<(), StepError> {
        self.task.control.check()?;
        self.rows += rows;
        self.task.control.add_rows(rows);
        Ok(())
    }

    /// Returns the rows of an evaluated block that the condition keeps and that are not known to be duplicates, so that
    /// only those are decoded and rendered. `None` stands for all rows.
    fn remaining_rows(
        &mut self,
        rows: &mut dyn Rows,
        (block, values): (&Block, &[Values]),
        offsets: Option<&[u32]>,
    ) -> Result<Option<Vec<u32>>, StepError> {
        if self.reducers.is_some() || !self.formulas.errors.is_empty() {
            return Ok(None);
        }
        self.duplicates.take_if(|search| !search.is_worthwhile());
        match &mut self.duplicates {
            Some(search) => search.candidates(rows, (block, values), offsets),
            None => Ok(self.formulas.selected_rows()),
        }
    }

    fn output(self, bytes: Bytes, charge: Option<Charge>, rows_left: u64) -> ProgramOutput {
        let tier = self.formulas.main_tier();
        ProgramOutput { tier, rows: self.rows, failed: self.failed, errors: self.errors, bytes, charge, rows_left }
    }

    /// Passes the values to the reducers. A value of the wrong type fails its row.
    fn reduce(&mut self, block: &Block, offsets: Option<&[u32]>, values: &mut [Values]) -> Result<(), StepError> {
        let (Some(reducers), reduced) = (&mut self.reducers, self.reduced) else { return Ok(()) };
        let reducers = reducers.current();
        // Charge one copy of the block for each `top` reduction, because each may copy every row of the block.
        let reductions = self.spec.reductions.iter().chain(self.spec.aggregates.iter().map(|one| &one.reduction));
        for _ in reductions.filter_map(ranked_rows) {
            self.task.memory.grow(&mut self.charge, block.columns.iter().map(column_bytes).sum())?;
        }
        if let JobReducers::Groups(groups) = reducers {
            if !self.formulas.errors.is_empty() {
                // Exclude failed rows from the groups, so that a failed row's keys do not create a group.
                let failed = values[reduced.witness].states.iter_mut().filter(|state| **state == RowState::Null);
                failed.for_each(|state| *state = RowState::Hole);
            }
            for (formula, ty) in reduced.columns.iter().zip(&groups.plan().columns) {
                match ty {
                    ColumnType::Float => make_floats(&mut values[*formula].column),
                    ColumnType::Decimal(_) => make_decimals(&mut values[*formula].column),
                    _ => {}
                }
            }
            let key = |source: &ValueSource| match *source {
                ValueSource::Input(column) => KeyColumn {
                    column: &block.columns[column],
                    nulls: block.nulls.get(column).and_then(Option::as_deref),
                },
                // A formula stores its nulls in its row states. The loop below adds them to the key column.
                ValueSource::Formula(formula) => KeyColumn { column: &values[formula].column, nulls: None },
            };
            let nulls: Vec<Option<Vec<bool>>> = reduced.keys.iter().map(|source| nulls_of(source, values)).collect();
            let mut keys: Vec<KeyColumn<'_>> = reduced.keys.iter().map(key).collect();
            for (key, nulls) in keys.iter_mut().zip(&nulls) {
                key.nulls = nulls.as_deref().or(key.nulls);
            }
            let columns: Vec<&Values> = reduced.columns.iter().map(|formula| &values[*formula]).collect();
            let states = &values[reduced.witness].states;
            let pushed = match replicates_of(self.spec) {
                Some(all) => push_replicated(groups, block, (&keys, &replicate_keys(all, block)), &columns, states),
                None => groups.push(block, &keys, &columns, states, offsets),
            };
            pushed.map_err(RunError::Groups)?;
            return Ok(self.task.memory.resize(&mut self.charge, reducers.memory_bytes())?);
        }
        // Marks the row of `error` as failed in `formulas` and records the error. Returns false if the row is outside
        // the block.
        let mut fail_row = |error: RowError, formulas: &[usize], values: &mut [Values]| {
            for formula in formulas {
                let Some(state) = values[*formula].states.get_mut((error.row - block.first_row) as usize) else {
                    return false;
                };
                *state = if self.spec.on_error == OnError::Null { RowState::Null } else { RowState::Hole };
            }
            let errors = &mut self.formulas.errors;
            if let Err(at) = errors.binary_search_by_key(&error.row, |earlier| earlier.row) {
                errors.insert(at, error);
            }
            true
        };
        if let JobReducers::Several(columns) = reducers
            && self.spec.on_error == OnError::Skip
        {
            // If one aggregate rejects a row, all aggregates skip it.
            for (column, formula) in reduced.columns.iter().enumerate() {
                while columns
                    .check(column, &values[*formula])
                    .is_err_and(|error| fail_row(error, &reduced.columns, values))
                {}
            }
        }
        for (column, formula) in reduced.columns.iter().enumerate() {
            let next = reduced.columns.get(column + 1).unwrap_or(formula);
            let mut push = |values: &[Values]| match reducers {
                JobReducers::One(set) => set.push(block, &values[*formula]),
                JobReducers::Several(columns) => columns.push(column, block, &values[*formula], &values[*next]),
                JobReducers::Groups(_) | JobReducers::Further(..) => Ok(()),
            };
            while push(values).is_err_and(|error| fail_row(error, &[*formula], values)) {}
        }
        Ok(self.task.memory.resize(&mut self.charge, reducers.memory_bytes())?)
    }
}

/// Converts a column to floats. This is needed for a formula that gives an int in some rows and a float in others.
fn make_floats(column: &mut Column) {
    let float = |value: &Scalar| match *value {
        Scalar::Int(int) => int as f64,
        Scalar::Float(float) => float,
        _ => 0.0,
    };
    *column = Column::Float(match column {
        Column::Float(_) => return,
        Column::Int(ints) => ints.iter().map(|int| *int as f64).collect(),
        Column::Mixed(all) => all.iter().map(float).collect(),
        _ => vec![0.0; column.len()],
    });
}

/// Converts a column to decimals. This is needed for a formula that gives an int in some rows and a decimal in others.
fn make_decimals(column: &mut Column) {
    let decimal = |value: &Scalar| match *value {
        Scalar::Int(int) => int.into(),
        Scalar::Decimal(decimal) => decimal,
        _ => Decimal::ZERO,
    };
    *column = Column::Decimal(match column {
        Column::Decimal(_) => return,
        Column::Int(ints) => Decimals::Scaled { units: std::mem::take(ints), scale: 0 },
        Column::Mixed(all) => Decimals::Any(all.iter().map(decimal).collect()),
        _ => Decimals::Scaled { units: vec![0; column.len()], scale: 0 },
    });
}

/// Returns the null flags of `source`, or `None` if it is not a formula or has no nulls.
fn nulls_of(source: &ValueSource, values: &[Values]) -> Option<Vec<bool>> {
    let ValueSource::Formula(formula) = source else { return None };
    let states = &values[*formula].states;
    let is_null = |state: &RowState| *state != RowState::Valid;
    states.iter().any(is_null).then(|| states.iter().map(is_null).collect())
}
