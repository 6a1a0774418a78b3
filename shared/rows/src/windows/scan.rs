//! Computes the window function results for one partition.
//!
//! A scan in input order streams the rows: once for running functions such as `cumsum`, and at least twice for
//! aggregates. A scan in any other order holds the rows in memory and sorts them.

use super::aggregate::AggregateState;
use super::groups::ScanGroups;
use super::held::{HeldArguments, HeldValues, ScanBatch};
use super::known::KnownGroups;
use super::numbered::NumberedRows;
use super::order::UnsortedPartition;
use super::state::CallState;
use super::{ChunkCodec, KeyedChunks, WindowError, key_column, key_rows, span_rows};
use crate::encode::decode_arrow;
use crate::tasks::map_in_order;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::take::take;
use quipu_calc::budget::ByteBudget;
use quipu_calc::windows::{WindowPass, WindowScan};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A span holds its aggregates once per group, instead of once per row, if it has this many rows for each group.
const ROWS_PER_GROUP_MIN: usize = 4;

/// The arguments that one shard has for a scan.
#[derive(Clone, Copy)]
pub enum ScanInput<'a> {
    /// The chunk of a partition.
    Encoded(&'a [u8]),
    /// The rows of the partition with this number, or of all partitions.
    Held(&'a HeldArguments, Option<u64>),
    /// Rows of [`WindowPass::arguments`], of all partitions. None of them has failed.
    Rows(&'a RecordBatch),
}

/// A callback that receives the window function arguments of each shard.
pub type ChunkSink<'a, E> = &'a mut dyn FnMut(ScanInput<'_>) -> Result<(), E>;

/// Computes the window function results for the rows of one partition.
pub struct PartitionScan<'a> {
    scan: &'a WindowScan,
    arguments: ChunkCodec,
    values: ChunkCodec,
    /// The values so far, if they are kept in memory instead of being encoded.
    held: Option<HeldValues>,
    groups: ScanGroups,
    known: KnownGroups,
    /// The states of running functions, such as `cumsum`. A scan has either `running` states or `aggregates`, never
    /// both.
    running: Vec<CallState<'a>>,
    aggregates: Vec<AggregateState>,
    threads: usize,
}

impl<'a> PartitionScan<'a> {
    /// # Errors
    /// If `scan` does not belong to `pass`.
    pub fn new(pass: &WindowPass, scan: &'a WindowScan) -> Result<Self, WindowError> {
        let types = pass.argument_types().project(&scan.columns)?;
        let (mut running, mut aggregates) = (Vec::new(), Vec::new());
        for (call, values) in scan.calls.iter().zip(&scan.values) {
            let own = Vec::from_iter(values.clone().map(|index| types.field(index).data_type()));
            match &call.reduction {
                Some(reduction) => aggregates.push(AggregateState::new(reduction, &own)),
                None => running.push(CallState::new(call)),
            }
        }
        let (arguments, values) = (ChunkCodec::new(&types)?, ChunkCodec::new(&scan.types)?);
        let (groups, known) = (ScanGroups::default(), KnownGroups::new(None));
        Ok(Self { scan, arguments, values, held: None, groups, known, running, aggregates, threads: 1 })
    }

    /// Makes [`Self::run`] return the values instead of writing chunks, provided that all of them fit in `budget`.
    #[must_use]
    pub fn holding(self, budget: Option<&Arc<ByteBudget>>) -> Self {
        Self { held: budget.and_then(HeldValues::empty), known: KnownGroups::new(budget), ..self }
    }

    /// Lets the scan sort and gather its rows on this many threads.
    #[must_use]
    pub fn with_threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    /// Runs the scan. `read` is called once per pass, and must feed its callback this partition's chunk from every
    /// shard, in the scan's direction. After each step, `write` receives any new result chunks and the approximate
    /// memory in use.
    ///
    /// # Errors
    /// `read` or `write` fails, a value overflows, or a chunk does not belong to this scan.
    pub fn run<E: From<WindowError>>(
        mut self,
        read: &dyn Fn(ChunkSink<'_, E>) -> Result<(), E>,
        write: &mut dyn FnMut(KeyedChunks, u64) -> Result<(), E>,
    ) -> Result<Option<HeldValues>, E> {
        self.advance(read, write)
    }

    /// Returns whether the values of a row depend only on that row and those before it.
    pub fn is_streaming(&self) -> bool {
        self.scan.order.is_empty() && !self.scan.is_reversed && self.aggregates.is_empty()
    }

    /// Returns the values of the next [rows](ScanInput::Rows), or `None` if they exceed `budget`. Unless the scan
    /// [is streaming](Self::is_streaming), `batches` must have all rows of the table.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn next_values(
        &mut self,
        batches: &[RecordBatch],
        budget: &Arc<ByteBudget>,
    ) -> Result<Option<HeldValues>, WindowError> {
        let mut inputs = Vec::from_iter(batches.iter().map(ScanInput::Rows));
        if self.scan.is_reversed {
            inputs.reverse();
        }
        (self.held, self.known) = (HeldValues::empty(budget), KnownGroups::new(Some(budget)));
        self.advance(&|take| inputs.iter().copied().try_for_each(take), &mut |_, _| Ok(()))
    }

    fn advance<E: From<WindowError>>(
        &mut self,
        read: &dyn Fn(ChunkSink<'_, E>) -> Result<(), E>,
        write: &mut dyn FnMut(KeyedChunks, u64) -> Result<(), E>,
    ) -> Result<Option<HeldValues>, E> {
        if self.scan.order.is_empty() {
            while self.is_aggregating() {
                let mut position = 0;
                read(&mut |chunk| {
                    position += 1;
                    self.aggregate_input(position, chunk)?;
                    write(Vec::new(), self.memory_bytes())
                })?;
                self.end_pass()?;
            }
            let mut position = 0;
            read(&mut |chunk| {
                position += 1;
                let known = self.known.remove(position);
                write(self.stream(chunk, known)?, self.memory_bytes())
            })?;
            return Ok(self.take_held());
        }
        let mut rows = UnsortedPartition::default();
        read(&mut |chunk| {
            self.hold(chunk, &mut rows)?;
            write(Vec::new(), self.memory_bytes() + rows.memory_bytes() as u64)
        })?;
        if self.scan.is_reversed {
            rows.reverse();
        }
        let threads = self.threads;
        let rows = rows.sort(self.groups.len(), threads).map_err(|error| WindowError::Arguments(error.into()))?;
        let (mut held, mut indexes) = (rows.memory_bytes(), Vec::from_iter(0..rows.sorted_batches()));
        let sorted_batch = |index| rows.sorted_batch(index);
        while self.is_aggregating() {
            gather_in_order(indexes.clone(), threads, &sorted_batch, &mut |_, (batch, groups)| {
                self.aggregate(&batch, groups.values())?;
                write(Vec::new(), self.memory_bytes() + held as u64)
            })?;
            self.end_pass()?;
        }
        if self.scan.is_reversed {
            indexes.reverse();
        }
        let mut values = vec![Vec::new(); indexes.len()];
        gather_in_order(indexes, threads, &sorted_batch, &mut |index, (batch, groups)| {
            values[index] = self.compute(&batch, &groups, &[], &|row| rows.row_number(index, row))?;
            held += values[index].iter().map(Array::get_array_memory_size).sum::<usize>();
            write(Vec::new(), self.memory_bytes() + held as u64)
        })?;
        let in_input_order = |index| rows.in_input_order(&values, index);
        gather_in_order((0..rows.input_batches()).collect(), threads, &in_input_order, &mut |_, columns| {
            write(self.emit_spans(columns)?, self.memory_bytes() + held as u64)
        })?;
        Ok(self.take_held())
    }

    fn take_held(&mut self) -> Option<HeldValues> {
        let mut held = self.held.take()?;
        held.spans.sort_by_key(|(key, _)| *key);
        Some(held)
    }

    /// Returns the approximate memory in bytes of the scan's groups and their states.
    pub fn memory_bytes(&self) -> u64 {
        let running = self.running.iter().map(CallState::memory_bytes);
        let states: usize = running.chain(self.aggregates.iter().map(AggregateState::memory_bytes)).sum();
        (self.groups.memory_bytes() + states) as u64
    }

    fn decode(&mut self, input: ScanInput<'_>) -> Result<Option<ScanBatch>, WindowError> {
        let batch = match input {
            ScanInput::Encoded(chunk) => {
                decode_arrow([&self.arguments.header, chunk].concat())?.1.pop().map(|batch| (batch, None))
            }
            ScanInput::Rows(batch) => Some((batch.project(&self.scan.columns)?, None)),
            ScanInput::Held(arguments, partition) => Some(arguments.batch(self.scan, partition, &mut self.groups)?),
        };
        Ok(batch.filter(|(batch, _)| batch.num_rows() > 0))
    }

    fn groups_of(&mut self, batch: &RecordBatch, known: Option<Vec<u32>>) -> Result<Vec<u32>, WindowError> {
        Ok(known.map_or_else(|| self.groups.numbers(self.scan, batch), Ok)?)
    }

    /// Keeps the values of a span in memory, or appends them to `chunks`, after any that were kept so far.
    fn emit(&mut self, key: u64, values: RecordBatch, chunks: &mut KeyedChunks) -> Result<(), WindowError> {
        if self.held.is_none() {
            chunks.push((key, self.values.encode(&values)?));
            return Ok(());
        }
        self.keep(key, NumberedRows::new(&[values])?, chunks)
    }

    fn keep(&mut self, key: u64, rows: Option<NumberedRows>, chunks: &mut KeyedChunks) -> Result<(), WindowError> {
        let (Some(held), Some(rows)) = (&mut self.held, rows) else { return Ok(()) };
        let is_full = held.charge.grow(rows.memory_bytes() as u64).is_err();
        held.spans.push((key, rows));
        if is_full && let Some(held) = self.held.take() {
            let columns = Vec::from_iter(0..self.scan.types.fields().len());
            for (key, rows) in held.spans {
                self.emit(key, rows.batch(&columns, None)?, chunks)?;
            }
        }
        Ok(())
    }

    /// Processes this partition's chunk from the next shard, in the scan's direction, and returns the result chunks for
    /// its rows.
    ///
    /// # Errors
    /// If a sum overflows or the chunk does not belong to this scan. Also if the scan sorts or aggregates, which
    /// requires [`Self::run`].
    pub fn push(&mut self, chunk: &[u8]) -> Result<KeyedChunks, WindowError> {
        if !self.scan.order.is_empty() || self.is_aggregating() {
            return Err(ArrowError::InvalidArgumentError("this scan needs all rows before it has values".into()).into());
        }
        self.stream(ScanInput::Encoded(chunk), None)
    }

    /// Returns the result chunks of the next input. Its groups are `known` only if a pass of aggregates has kept them.
    fn stream(&mut self, chunk: ScanInput<'_>, known: Option<Vec<u32>>) -> Result<KeyedChunks, WindowError> {
        let (batch, known) = match (chunk, known) {
            // The values of aggregates depend only on the groups, so the arguments need not be gathered again.
            (ScanInput::Held(arguments, partition), known @ Some(_)) => {
                (arguments.row_numbers(self.scan, partition)?, known)
            }
            (chunk, known) => {
                let Some((batch, coded)) = self.decode(chunk)? else { return Ok(Vec::new()) };
                (batch, known.or(coded))
            }
        };
        let mut spans = self.spans(&batch);
        if self.scan.is_reversed {
            spans.reverse();
        }
        let (mut chunks, mut shifted) = (Vec::new(), Vec::new());
        // Values may share the memory of held arguments, which outlive them.
        if let ScanInput::Held(..) = chunk {
            for (index, state) in self.running.iter_mut().enumerate() {
                let ty = self.scan.types.field(1 + index).data_type();
                shifted.push(state.shift(arguments_of(self.scan, index, &batch), ty)?);
            }
        }
        for (key, span) in spans {
            let rows = batch.slice(span.start, span.len());
            let ready = shifted.iter().map(|all| all.as_ref().map(|all| all.slice(span.clone())).transpose());
            let ready = ready.collect::<Result<Vec<_>, _>>()?;
            let groups = self.groups_of(&rows, known.as_ref().map(|all| all[span].to_vec()))?;
            if let Some(columns) = self.group_values(groups.len()) {
                let (numbers, types) = (NumberedRows::new(&[rows.project(&[0])?])?, Arc::clone(&self.scan.types));
                self.keep(key, numbers.map(|own| own.with_group_values(types, columns, &groups)), &mut chunks)?;
                continue;
            }
            let (groups, numbers) = (groups.into(), rows.column(0));
            let mut columns =
                self.compute(&rows, &groups, &ready, &|row| numbers.as_primitive::<Int64Type>().value(row))?;
            columns.insert(0, Arc::clone(numbers));
            let values = RecordBatch::try_new(Arc::clone(&self.scan.types), columns)?;
            self.emit(key, values, &mut chunks)?;
        }
        Ok(chunks)
    }

    /// Returns the aggregates of all groups, if a span of this many `rows` should hold them instead of its rows' values.
    fn group_values(&self, rows: usize) -> Option<Vec<ArrayRef>> {
        let are_few = self.groups.len() <= (rows / ROWS_PER_GROUP_MIN).min(u16::MAX.into());
        let primitive = |state: &AggregateState| state.values().filter(|all| all.data_type().is_primitive()).cloned();
        (are_few && self.held.is_some() && self.running.is_empty())
            .then(|| self.aggregates.iter().map(primitive).collect())?
    }

    fn hold(&mut self, chunk: ScanInput<'_>, rows: &mut UnsortedPartition) -> Result<(), WindowError> {
        if let Some((batch, known)) = self.decode(chunk)? {
            let keys = key_rows(self.scan, &batch, &self.scan.order)?;
            rows.push(&batch, self.scan.keys.start, keys, self.groups_of(&batch, known)?)?;
        }
        Ok(())
    }

    /// Returns the result chunks for the row numbers and values of a batch in input order.
    fn emit_spans(&mut self, columns: Vec<ArrayRef>) -> Result<KeyedChunks, WindowError> {
        let mut chunks = Vec::new();
        let batch = RecordBatch::try_new(Arc::clone(&self.scan.types), columns)?;
        for (key, span) in self.spans(&batch) {
            self.emit(key, batch.slice(span.start, span.len()), &mut chunks)?;
        }
        Ok(chunks)
    }

    /// Splits a batch, whose rows are in input order, into one range of rows for each result chunk key.
    fn spans(&self, batch: &RecordBatch) -> Vec<(u64, Range<usize>)> {
        let (numbers, span) = (batch.column(0).as_primitive::<Int64Type>().values(), span_rows(self.scan));
        let key_of = |number: &i64| number.unsigned_abs().saturating_sub(1) / span;
        let (mut spans, mut first) = (Vec::new(), 0);
        while let Some(key) = numbers.get(first).map(key_of) {
            let rows = numbers[first..].partition_point(|number| key_of(number) <= key).max(1);
            spans.push((key, first..first + rows));
            first += rows;
        }
        spans
    }

    fn is_aggregating(&self) -> bool {
        self.aggregates.iter().any(|state| state.values().is_none())
    }

    /// Adds the input at `position` of a pass in input order to the aggregates.
    fn aggregate_input(&mut self, position: usize, chunk: ScanInput<'_>) -> Result<(), WindowError> {
        let Some((batch, coded)) = self.decode(chunk)? else { return Ok(()) };
        let needs_hashing = coded.is_none() && !self.scan.keys.is_empty();
        let known = coded.or_else(|| self.known.remove(position));
        let groups = self.groups_of(&batch, known)?;
        self.aggregate(&batch, &groups)?;
        if needs_hashing {
            self.known.insert(position, groups);
        }
        Ok(())
    }

    fn aggregate(&mut self, batch: &RecordBatch, members: &[u32]) -> Result<(), WindowError> {
        for (state, values) in self.aggregates.iter_mut().zip(&self.scan.values) {
            let argument = |index| {
                if state.compares() { key_column(self.scan, batch, index) } else { Arc::clone(batch.column(index)) }
            };
            let arguments = Vec::from_iter(values.clone().map(argument));
            state.push(&arguments, members, self.groups.len())?;
        }
        Ok(())
    }

    fn end_pass(&mut self) -> Result<(), WindowError> {
        let mut calls = self.aggregates.iter_mut().zip(self.scan.types.fields().iter().skip(1));
        calls.try_for_each(|(state, field)| state.end_pass(field.name(), self.groups.len(), field.data_type()))
    }

    /// Computes a column for each call from `batch`, the scan's next rows. Its first column has equal numbers for rows
    /// with the same sort key. The running calls that have a column in `ready` have already seen these rows.
    fn compute(
        &mut self,
        batch: &RecordBatch,
        groups: &UInt32Array,
        ready: &[Option<ArrayRef>],
        row_number: &dyn Fn(usize) -> i64,
    ) -> Result<Vec<ArrayRef>, WindowError> {
        let (mut columns, mut overflows) = (Vec::new(), Vec::new());
        for values in self.aggregates.iter().filter_map(AggregateState::values) {
            columns.push(take(values, groups, None)?);
        }
        for (index, state) in self.running.iter_mut().enumerate() {
            if let Some(Some(values)) = ready.get(index) {
                columns.push(Arc::clone(values));
                continue;
            }
            match state.compute(
                arguments_of(self.scan, index, batch),
                (groups.values(), self.groups.len()),
                self.scan.types.field(1 + index).data_type(),
            )? {
                Ok(values) => columns.push(values),
                Err(row) => overflows.push((row, &self.scan.calls[index].text)),
            }
        }
        // Report the first overflowing row of any call, so that the error does not depend on where batches end.
        if let Some((index, call)) = overflows.into_iter().min() {
            return Err(WindowError::Overflow(call.clone(), row_number(index)));
        }
        Ok(columns)
    }
}

/// Returns the argument of a running call, or the first column for a call that counts rows.
fn arguments_of<'b>(scan: &WindowScan, call: usize, batch: &'b RecordBatch) -> &'b ArrayRef {
    batch.column(scan.values[call].clone().next().unwrap_or(0))
}

/// Gathers the batches at `indexes` on `threads` threads, and passes each with its index to `take`, in order.
fn gather_in_order<T: Send, E: From<WindowError>>(
    indexes: Vec<usize>,
    threads: usize,
    gather: &(dyn Fn(usize) -> Result<T, ArrowError> + Sync),
    take: &mut dyn FnMut(usize, T) -> Result<(), E>,
) -> Result<(), E> {
    let mut failure = None;
    let ended = map_in_order(indexes, threads, &|index| (index, gather(index)), &mut |(index, batch)| {
        failure = batch.map_err(|error| WindowError::from(error).into()).and_then(|batch| take(index, batch)).err();
        if failure.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
    });
    failure.map_or_else(|| Ok(ended.map_err(|error| WindowError::Arguments(error.into()))?), Err)
}
