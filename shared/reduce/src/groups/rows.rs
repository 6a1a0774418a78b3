//! Converts groups to the rows of a job's result.

use super::keys::{read_key, take_int, take_text};
use super::runs::{GroupBatch, RangeGroups, SortedRun, for_ranges};
use super::{GroupPlan, RowsSink};
use crate::ReduceError;
use crate::aggregators::{Accumulators, AggregateResult};
use crate::json::scalar_json;
use parking_lot::Mutex;
use quipu_kernel::decimal::with_places;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, Decimals, RowState, Values};
use quipu_spec::job::{ColumnType, ResultEstimates, Scalar};
use quipu_table::render::{
    ColumnarWriter, OutputCell, OutputColumns, OutputLayout, RESULT_BYTES_GUESS, RowRenderer, RowText, columnar_header,
};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The initial size of the buffer into which one key range's rows are rendered as text. The buffer is doubled as
/// needed.
const CAPACITY_BYTES: usize = 1024 * 1024;
/// A Parquet row group ends early once it has this many bytes.
const ROW_GROUP_BYTES: u64 = 32 << 20;
/// Strings are validated in batches of this size, which stay in the L1 cache.
const TEXT_BATCH_BYTES: usize = 8 << 10;

/// Renders the groups in sorted runs as result rows, in the job's output format.
pub(super) struct GroupRows<'a> {
    plan: &'a GroupPlan,
    types: Vec<(String, ColumnType)>,
    layout: OutputLayout,
    bytes_max: u64,
    /// The total size of the result strings and rendered rows that are in memory and not yet written. Threads add to it
    /// while they produce results, because results may be far larger than the aggregation states.
    held_bytes: AtomicUsize,
    estimates: Mutex<ResultEstimates>,
}

impl<'a> GroupRows<'a> {
    pub(super) fn new(plan: &'a GroupPlan, bytes_max: u64) -> Self {
        let types = plan.output_columns();
        let layout = OutputLayout::chosen((0..types.len()).map(OutputCell::Input).collect(), Vec::new(), 0);
        Self { plan, types, layout, bytes_max, held_bytes: AtomicUsize::new(0), estimates: Mutex::default() }
    }

    /// Returns the results that were estimates in any of the groups so far.
    pub(super) fn into_estimates(self) -> ResultEstimates {
        self.estimates.into_inner()
    }

    pub(super) fn write(&self, runs: &[Arc<SortedRun>], out: RowsSink<'_>) -> Result<(), ReduceError> {
        if self.plan.format.is_columnar() { self.write_columns(runs, out) } else { self.write_text(runs, out) }
    }

    /// Returns the approximate size of one result row without its strings, and the memory limit for all unwritten rows,
    /// both in bytes.
    fn sizes(&self) -> (usize, usize) {
        let row_bytes = self.types.iter().map(|(name, _)| name.len() + RESULT_BYTES_GUESS).sum();
        (row_bytes, usize::try_from(self.bytes_max).unwrap_or(usize::MAX))
    }

    fn write_text(&self, runs: &[Arc<SortedRun>], out: RowsSink<'_>) -> Result<(), ReduceError> {
        let names: Vec<String> = self.types.iter().map(|(name, _)| name.clone()).collect();
        let renderer = || RowRenderer::new(&names, &self.layout, self.plan.format);
        out(&renderer().header().unwrap_or_default())?;
        let render = |groups: &mut RangeGroups<'_>| {
            let (mut renderer, mut capacity, mut rows, mut held) = (renderer(), CAPACITY_BYTES, 0, 0);
            let mut text = RowText::with_limit(capacity);
            while let Some(columns) = self.next_columns(groups, &mut held)? {
                let (block, witness) = block_of(columns, 0);
                while !renderer.render(&block, &witness, &mut text) {
                    // The buffer is about to double. Half of its current capacity has already been counted against the
                    // memory limit, so count the other half.
                    self.hold(&mut held, capacity / 2)?;
                    capacity *= 2;
                    text.set_capacity(capacity);
                }
                rows += block.len;
            }
            Ok((rows, text.into_bytes(), held))
        };
        let mut count = 0;
        for_ranges(runs, self.sizes(), render, |(rows, text, held)| {
            count += rows;
            self.plan.check_count(count)?;
            out(&text)?;
            self.held_bytes.fetch_sub(held, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Writes the result in a columnar format. The rows are regrouped into full blocks, because the file's bytes depend
    /// on the block boundaries, and the key ranges in which the rows arrive depend on the sharding.
    fn write_columns(&self, runs: &[Arc<SortedRun>], out: RowsSink<'_>) -> Result<(), ReduceError> {
        let output = OutputColumns::for_inputs(&self.types, &self.layout, Vec::new());
        let mut bytes =
            columnar_header(self.plan.format, &output).map_err(|error| ReduceError::Write(error.to_string()))?;
        let Some(mut writer) =
            ColumnarWriter::new(self.plan.format, output).map_err(|error| ReduceError::Write(error.to_string()))?
        else {
            return out(&bytes);
        };
        let (mut pending, mut pending_bytes, mut count) = (self.builders(), 0, 0);
        let mut write = |columns| {
            let (block, witness) = block_of(columns, count as u64);
            writer.write_block(&block, &witness, &mut bytes).map_err(|error| ReduceError::Write(error.to_string()))?;
            count += block.len;
            self.plan.check_count(count)?;
            self.check(writer.buffered_bytes())?;
            if writer.buffered_bytes() >= ROW_GROUP_BYTES {
                writer.finish(&mut bytes).map_err(|error| ReduceError::Write(error.to_string()))?;
            }
            out(&std::mem::take(&mut bytes))
        };
        let compute = |groups: &mut RangeGroups<'_>| self.all_columns(groups);
        for_ranges(runs, self.sizes(), compute, |(blocks, held)| {
            pending_bytes += held;
            for columns in blocks {
                pending.iter_mut().zip(columns).for_each(|(to, from)| to.append(from));
                if rows_of(&pending) >= BLOCK_ROWS as usize {
                    let rest = pending.iter_mut().map(|column| column.split_off(BLOCK_ROWS as usize)).collect();
                    write(std::mem::replace(&mut pending, rest))?;
                    self.held_bytes.fetch_sub(std::mem::take(&mut pending_bytes), Ordering::Relaxed);
                }
            }
            Ok(())
        })?;
        if rows_of(&pending) > 0 {
            write(pending)?;
        }
        writer.finish(&mut bytes).map_err(|error| ReduceError::Write(error.to_string()))?;
        out(&bytes)
    }

    pub(super) fn for_each_block(
        &self,
        runs: &[Arc<SortedRun>],
        take: &mut dyn FnMut(Block) -> Result<(), ReduceError>,
    ) -> Result<(), ReduceError> {
        let mut count = 0;
        let compute = |groups: &mut RangeGroups<'_>| self.all_columns(groups);
        for_ranges(runs, self.sizes(), compute, |(blocks, held)| {
            for columns in blocks {
                count += rows_of(&columns);
                self.plan.check_count(count)?;
                take(block_of(columns, 0).0)?;
            }
            self.held_bytes.fetch_sub(held, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Computes the result columns for one key range, block by block. Also returns the bytes that were counted against
    /// the memory limit for these columns.
    fn all_columns(&self, groups: &mut RangeGroups<'_>) -> Result<(Vec<Vec<ColumnBuilder>>, usize), ReduceError> {
        let mut held = 0;
        let blocks = std::iter::from_fn(|| self.next_columns(groups, &mut held).transpose());
        Ok((blocks.collect::<Result<Vec<_>, _>>()?, held))
    }

    fn check(&self, bytes: u64) -> Result<(), ReduceError> {
        if bytes > self.bytes_max { Err(ReduceError::ResultTooLarge(self.bytes_max)) } else { Ok(()) }
    }

    /// Counts `more` bytes against the memory limit, and adds them to `own`, the total of the current key range. Fails
    /// if all key ranges together exceed the limit.
    fn hold(&self, own: &mut usize, more: usize) -> Result<(), ReduceError> {
        if more == 0 {
            return Ok(());
        }
        *own += more;
        self.check((self.held_bytes.fetch_add(more, Ordering::Relaxed) + more) as u64)
    }

    fn builders(&self) -> Vec<ColumnBuilder> {
        self.types.iter().map(|(_, ty)| ColumnBuilder::new(*ty)).collect()
    }

    /// Returns the keys and results of the next block of groups.
    fn next_columns(
        &self,
        groups: &mut RangeGroups<'_>,
        held: &mut usize,
    ) -> Result<Option<Vec<ColumnBuilder>>, ReduceError> {
        let (mut columns, mut states) = (self.builders(), self.plan.accumulators(0));
        let (mut batch, mut estimates) = (GroupBatch::default(), ResultEstimates::default());
        while groups.next_batch(BLOCK_ROWS as usize - rows_of(&columns), &mut batch) {
            let count = batch.keys.len();
            states.replace_all(count, &mut batch.states)?;
            let (keys, results) = columns.split_at_mut(self.plan.keys.len());
            for column in &mut *keys {
                self.hold(held, column.push_keys(&mut batch.keys)?)?;
            }
            for (index, column) in results.iter_mut().enumerate() {
                let pushed = self.push_results(column, (&states, count), index, &mut estimates, held);
                // Batches depend on the sharding, so the error must not be that of the first failing column.
                pushed.map_err(|error| self.first_error(&states, count, keys).unwrap_or(error))?;
            }
        }
        self.estimates.lock().merge(estimates);
        Ok((rows_of(&columns) > 0).then_some(columns))
    }

    /// Returns the first error among the results of `count` groups, in row order. Their keys are the last rows of `keys`.
    #[cold]
    fn first_error(&self, states: &Accumulators, count: usize, keys: &[ColumnBuilder]) -> Option<ReduceError> {
        let mut cells = (0..count).flat_map(|group| (0..self.plan.results.len()).map(move |index| (group, index)));
        let (group, index, error) =
            cells.find_map(|(group, index)| Some((group, index, states.result(group, index).err()?)))?;
        if !matches!(error, ReduceError::IntOverflow { .. } | ReduceError::DecimalOverflow(_)) {
            return Some(error);
        }
        let text = |key: &ColumnBuilder| {
            let row = key.nulls.len() - count + group;
            scalar_json(if key.nulls[row] { Scalar::Empty } else { key.column.get(row) }).to_string()
        };
        let (name, key) = (&self.plan.results[index].name, Vec::from_iter(keys.iter().map(text)).join(", "));
        Some(ReduceError::Formula {
            code: error.code(),
            message: format!("{name:.80} of the group {key:.80}: {error}"),
        })
    }

    /// Appends result number `index` of the first `count` groups of `states`, and records in `estimates` if it is one.
    fn push_results(
        &self,
        column: &mut ColumnBuilder,
        (states, count): (&Accumulators, usize),
        index: usize,
        estimates: &mut ResultEstimates,
        held: &mut usize,
    ) -> Result<(), ReduceError> {
        let named = &self.plan.results[index];
        let mut group = 0;
        while group < count {
            let mut text_bytes = 0;
            let pushed = if column.ty == ColumnType::String {
                column.push_texts(group..count, &mut text_bytes, |group, out| states.text_result(group, index, out))?
            } else if column.has_declared_scale() {
                states.number_results(group..count, index, &mut column.column)
            } else {
                0
            };
            column.nulls.resize(column.column.len(), false);
            if pushed == 0 {
                let result = states.result(group, index)?;
                result.note_estimate(&named.name, &named.reduction, estimates);
                let value = match (result, column.ty) {
                    // Give the decimal the scale of its column, because a sum of no decimals has no scale of its own.
                    (AggregateResult::Scalar(Scalar::Decimal(x)), ColumnType::Decimal(Some(places))) => {
                        Scalar::Decimal(with_places(x, places).unwrap_or(x))
                    }
                    (AggregateResult::Scalar(value), _) => value,
                    (AggregateResult::Estimate { value, .. }, _) => Scalar::Float(value),
                    (AggregateResult::Json(value), _) => Scalar::String(value),
                };
                if let Scalar::String(text) = &value {
                    text_bytes = text.len();
                }
                column.push(value);
            }
            self.hold(held, text_bytes)?;
            group += pushed.max(1);
        }
        Ok(())
    }
}

fn rows_of(columns: &[ColumnBuilder]) -> usize {
    columns.first().map_or(0, |column| column.nulls.len())
}

/// Converts the columns to a block. Also returns a placeholder `Values` in which every row is valid, so that the writer
/// outputs all rows.
fn block_of(columns: Vec<ColumnBuilder>, first_row: u64) -> (Block, [Values; 1]) {
    let len = rows_of(&columns);
    let parts = |built: ColumnBuilder| (built.column, built.nulls.contains(&true).then_some(built.nulls));
    let (columns, nulls) = columns.into_iter().map(parts).unzip();
    let witness = Values { first_row, states: vec![RowState::Valid; len], ..Values::default() };
    (Block { first_row, len, columns, nulls, bad_rows: Vec::new() }, [witness])
}

/// Builds a column of type `ty` from `values`. Also returns the column's null flags, if any value is null. Ints are
/// converted to floats if `ty` is float.
pub fn column_of_values(ty: ColumnType, values: &mut dyn Iterator<Item = Scalar>) -> (Column, Option<Vec<bool>>) {
    let mut built = ColumnBuilder::new(ty);
    for value in values {
        built.push(match (value, ty) {
            (Scalar::Int(int), ColumnType::Float) => Scalar::Float(int as f64),
            (value, _) => value,
        });
    }
    (built.column, built.nulls.contains(&true).then_some(built.nulls))
}

/// A result column under construction.
struct ColumnBuilder {
    ty: ColumnType,
    column: Column,
    nulls: Vec<bool>,
}

impl ColumnBuilder {
    fn new(ty: ColumnType) -> Self {
        Self { ty, column: Column::from_type(ty), nulls: Vec::new() }
    }

    fn append(&mut self, mut other: Self) {
        self.column.append(&mut other.column);
        self.nulls.append(&mut other.nulls);
    }

    fn split_off(&mut self, at: usize) -> Self {
        let rows: Vec<u32> = (0..self.nulls.len() as u32).collect();
        let column = self.column.gather(&rows[at..]);
        self.column.keep(&rows[..at]);
        Self { ty: self.ty, column, nulls: self.nulls.split_off(at) }
    }

    fn has_declared_scale(&self) -> bool {
        match self.column {
            Column::Decimal(Decimals::Scaled { scale, .. }) => self.ty == ColumnType::Decimal(Some(scale)),
            _ => true,
        }
    }

    /// Consumes and appends the first value of each of `keys`. Returns the bytes of the strings among them.
    fn push_keys(&mut self, keys: &mut [&[u8]]) -> Result<usize, ReduceError> {
        let (first, mut text_bytes) = (self.nulls.len(), 0);
        while let row = self.nulls.len() - first
            && row < keys.len()
        {
            match &mut self.column {
                Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => {
                    all.extend(keys[row..].iter_mut().map_while(take_int));
                }
                _ => {
                    self.push_texts(row..keys.len(), &mut text_bytes, |row, out| take_text(&mut keys[row], out))?;
                }
            }
            if self.column.len() == self.nulls.len() {
                self.push(read_key(&mut keys[row], self.ty).ok_or(ReduceError::DAMAGED)?);
            }
            self.nulls.resize(self.column.len(), false);
        }
        Ok(text_bytes)
    }

    /// If this is a column of strings, appends those that `write` gives for the first of `rows`, without their null flags.
    /// It stops when `write` returns `None` or a batch is full. Returns their number, and adds their size to `total`.
    fn push_texts(
        &mut self,
        rows: Range<usize>,
        total: &mut usize,
        mut write: impl FnMut(usize, &mut Vec<u8>) -> Option<()>,
    ) -> Result<usize, ReduceError> {
        let Column::String(texts) = &mut self.column else { return Ok(0) };
        let (mut bytes, mut spans) = (Vec::with_capacity(TEXT_BATCH_BYTES), Vec::with_capacity(rows.len()));
        for row in rows {
            let start = bytes.len();
            if start >= TEXT_BATCH_BYTES || write(row, &mut bytes).is_none() {
                bytes.truncate(start);
                break;
            }
            spans.push((start, bytes.len()));
        }
        // Validating each string as it is written would stall on its stores.
        let are_whole = |text: &&str| spans.iter().all(|(start, _)| text.is_char_boundary(*start));
        let text = str::from_utf8(&bytes).ok().filter(are_whole).ok_or(ReduceError::DAMAGED)?;
        texts.plain().extend_from_spans(text, &spans);
        *total += bytes.len();
        Ok(spans.len())
    }

    /// Appends a value, or a null if the value's type differs from the column's.
    fn push(&mut self, value: Scalar) {
        let is_there = match (&mut self.column, value) {
            (Column::Int(all), Scalar::Int(x))
            | (Column::Date(all), Scalar::Date(x))
            | (Column::Timestamp(all), Scalar::Timestamp(x)) => {
                all.push(x);
                true
            }
            (Column::Float(all), Scalar::Float(x)) => {
                all.push(x);
                true
            }
            (Column::Boolean(all), Scalar::Boolean(x)) => {
                all.push(x);
                true
            }
            (Column::Decimal(all), Scalar::Decimal(x)) => {
                all.push(x);
                true
            }
            (Column::Decimal(all), _) => {
                all.push_filler();
                false
            }
            (Column::String(all), Scalar::String(x)) => {
                all.push(&x);
                true
            }
            (Column::Int(all) | Column::Date(all) | Column::Timestamp(all), _) => {
                all.push(0);
                false
            }
            (Column::Float(all), _) => {
                all.push(0.0);
                false
            }
            (Column::Boolean(all), _) => {
                all.push(false);
                false
            }
            (Column::String(all), _) => {
                all.push("");
                false
            }
            (Column::Mixed(all), value) => {
                all.push(value);
                true
            }
        };
        self.nulls.push(!is_there);
    }
}
