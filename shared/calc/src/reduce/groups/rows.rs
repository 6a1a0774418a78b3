//! Groups as the rows of a job's result.

use super::GroupPlan;
use super::keys::read_key;
use super::runs::{RangeGroups, SortedRun, for_ranges};
use crate::decimal::with_places;
use crate::reduce::ReduceError;
use crate::reduce::laws::LawResult;
use crate::render::{ColumnarWriter, OutputCell, OutputColumns, OutputLayout, RowRenderer, RowText, columnar_header};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Room for the text of a range of groups, which is doubled where it is too small.
const ROOM_BYTES: usize = 1024 * 1024;

/// Writes the groups of runs in the job's format.
pub(super) struct GroupRows<'a> {
    plan: &'a GroupPlan,
    types: Vec<(String, ColumnType)>,
    layout: OutputLayout,
    bytes_max: u64,
    /// Bytes of lists and of rendered rows so far. Threads count them as they come: both may be far larger than states.
    list_bytes: AtomicUsize,
    text_bytes: AtomicUsize,
}

impl<'a> GroupRows<'a> {
    pub(super) fn new(plan: &'a GroupPlan, bytes_max: u64) -> Self {
        let types = plan.output_columns();
        let layout = OutputLayout::chosen((0..types.len()).map(OutputCell::Input).collect(), Vec::new(), 0);
        Self { plan, types, layout, bytes_max, list_bytes: AtomicUsize::new(0), text_bytes: AtomicUsize::new(0) }
    }

    pub(super) fn write(&self, runs: &[SortedRun]) -> Result<Vec<u8>, ReduceError> {
        if self.plan.format.is_columnar() { self.write_columns(runs) } else { self.write_text(runs) }
    }

    fn write_text(&self, runs: &[SortedRun]) -> Result<Vec<u8>, ReduceError> {
        let names: Vec<String> = self.types.iter().map(|(name, _)| name.clone()).collect();
        let renderer = || RowRenderer::new(&names, &self.layout, self.plan.format);
        let (mut out, mut count) = (renderer().header().unwrap_or_default(), 0);
        let render = |groups: RangeGroups<'_, '_>| {
            let (mut renderer, mut room, mut rows) = (renderer(), ROOM_BYTES, 0);
            let mut text = RowText::with_room(room);
            while let Some(columns) = self.next_columns(groups)? {
                let (block, witness) = block_of(columns, 0);
                while !renderer.render(&block, &witness, &mut text) {
                    // Half of the room was counted before.
                    self.count(&self.text_bytes, room / 2)?;
                    room *= 2;
                    text.set_room(room);
                }
                rows += block.len;
            }
            Ok((rows, text.into_bytes()))
        };
        for_ranges(runs, render, |(rows, text)| {
            count += rows;
            out.extend(text);
            self.check(count, out.len())
        })?;
        Ok(out)
    }

    /// Ranges depend on the shards, and the bytes of a file in columns on its blocks. So rows are cut into blocks anew.
    fn write_columns(&self, runs: &[SortedRun]) -> Result<Vec<u8>, ReduceError> {
        let output = OutputColumns::of_inputs(&self.types, &self.layout, Vec::new());
        let mut out = columnar_header(self.plan.format, &output).map_err(ReduceError::Write)?;
        let Some(mut writer) = ColumnarWriter::new(self.plan.format, output).map_err(ReduceError::Write)? else {
            return Ok(out);
        };
        let (mut pending, mut count) = (self.builders(), 0);
        let mut write = |columns| {
            let (block, witness) = block_of(columns, count as u64);
            writer.write_block(&block, &witness, &mut out).map_err(ReduceError::Write)?;
            count += block.len;
            self.check(count, out.len())
        };
        let compute = |groups: RangeGroups<'_, '_>| {
            std::iter::from_fn(|| self.next_columns(groups).transpose()).collect::<Result<Vec<_>, _>>()
        };
        for_ranges(runs, compute, |pieces| {
            for piece in &pieces {
                for row in 0..rows_of(piece) {
                    pending.iter_mut().zip(piece).for_each(|(to, from)| to.push(from.get(row)));
                    if rows_of(&pending) == BLOCK_ROWS as usize {
                        write(std::mem::replace(&mut pending, self.builders()))?;
                    }
                }
            }
            Ok(())
        })?;
        if rows_of(&pending) > 0 {
            write(pending)?;
        }
        writer.finish(&mut out).map_err(ReduceError::Write)?;
        self.check(count, out.len()).map(|()| out)
    }

    fn check(&self, groups: usize, bytes: usize) -> Result<(), ReduceError> {
        self.plan.check_count(groups)?;
        if bytes as u64 > self.bytes_max { Err(ReduceError::ResultTooLarge(self.bytes_max)) } else { Ok(()) }
    }

    fn count(&self, bytes: &AtomicUsize, more: usize) -> Result<(), ReduceError> {
        self.check(0, bytes.fetch_add(more, Ordering::Relaxed) + more)
    }

    fn builders(&self) -> Vec<ColumnBuilder> {
        self.types.iter().map(|(_, ty)| ColumnBuilder::new(*ty)).collect()
    }

    /// The keys and results of the next block of groups.
    fn next_columns(&self, groups: RangeGroups<'_, '_>) -> Result<Option<Vec<ColumnBuilder>>, ReduceError> {
        let (mut columns, mut states) = (self.builders(), self.plan.accumulators(1));
        for entries in groups.take(BLOCK_ROWS as usize) {
            super::merge_entries(&mut states, entries)?;
            let mut key = entries[0].key;
            for (place, (column, (_, ty))) in columns.iter_mut().zip(&self.types).enumerate() {
                let Some(result) = place.checked_sub(self.plan.keys.len()) else {
                    column.push(read_key(&mut key, *ty).ok_or(ReduceError::DAMAGED)?);
                    continue;
                };
                column.push(match (states.result(0, result)?, ty) {
                    // The sum of no decimals has no places of its own.
                    (LawResult::Scalar(Scalar::Decimal(x)), ColumnType::Decimal(Some(places))) => {
                        Scalar::Decimal(with_places(x, *places).unwrap_or(x))
                    }
                    (LawResult::Scalar(value), _) => value,
                    (LawResult::Json(value), _) => {
                        let list = value.to_string();
                        self.count(&self.list_bytes, list.len())?;
                        Scalar::String(list)
                    }
                });
            }
        }
        Ok((rows_of(&columns) > 0).then_some(columns))
    }
}

fn rows_of(columns: &[ColumnBuilder]) -> usize {
    columns.first().map_or(0, |column| column.nulls.len())
}

/// The columns as a block, with values that say that each row is written.
fn block_of(columns: Vec<ColumnBuilder>, first_row: u64) -> (Block, [Values; 1]) {
    let len = rows_of(&columns);
    let parts = |built: ColumnBuilder| (built.column, built.nulls.contains(&true).then_some(built.nulls));
    let (columns, nulls) = columns.into_iter().map(parts).unzip();
    let witness = Values { first_row, states: vec![RowState::Valid; len], ..Values::default() };
    (Block { first_row, len, columns, nulls, bad_rows: Vec::new() }, [witness])
}

/// A column of results while it is made.
struct ColumnBuilder {
    column: Column,
    nulls: Vec<bool>,
}

impl ColumnBuilder {
    fn new(ty: ColumnType) -> Self {
        let column = match ty {
            ColumnType::Int => Column::Int(Vec::new()),
            ColumnType::Float => Column::Float(Vec::new()),
            ColumnType::Boolean => Column::Boolean(Vec::new()),
            ColumnType::String => Column::String(Vec::new()),
            ColumnType::Date => Column::Date(Vec::new()),
            ColumnType::Timestamp => Column::Timestamp(Vec::new()),
            ColumnType::Decimal(_) => Column::Decimal(Vec::new()),
        };
        Self { column, nulls: Vec::new() }
    }

    fn get(&self, row: usize) -> Scalar {
        if self.nulls[row] { Scalar::Empty } else { self.column.get(row) }
    }

    /// A value of another type counts as null.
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
                all.push(Decimal::ZERO);
                false
            }
            (Column::String(all), Scalar::String(x)) => {
                all.push(x);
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
                all.push(String::new());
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
