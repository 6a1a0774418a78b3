//! The rows of a lookup in memory: a hash table of their keys, and the rows of each key in order.

use super::keys::{is_null, shown, value, write_key};
use super::{GROUP_KEY, JoinColumns, check_size};
use crate::error::{CompileError, RunError, StepError};
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::compare::order;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{Scalar, TableSchema};
use quipu_spec::lookup::JobLookup;
use quipu_table::columnar::{ColumnarFile, Decode, KeptPages, RowsRequest, Source};
use quipu_table::{RecordIndexer, TableError, TableReader};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// Memory of a row in the index, beside the bytes of its key.
const ROW_BYTES: u64 = 64;
/// Memory of the list that each key has where rows are found by order.
const LIST_BYTES: u64 = 128;

#[derive(Debug)]
pub(crate) struct LookupIndex {
    /// All rows, with the columns that the join names.
    table: Block,
    /// By their places in `table`.
    columns: JoinColumns,
    /// The row of each key, or its place in `sorted` where rows are found by order.
    by_key: HashMap<Box<[u8]>, usize>,
    /// For each key its rows, each with the value from which it counts, ascending.
    sorted: Option<Vec<Vec<(Scalar, usize)>>>,
    /// Whether null is a key like any other. It is so only among the groups of a workbook.
    has_null_keys: bool,
    memory_bytes: u64,
    /// Follows `memory_bytes` block by block.
    charge: Charge,
}

impl LookupIndex {
    /// Reads and indexes a table. The index, and what is decoded for it, are charged to `memory`.
    pub(super) fn build(
        lookup: &JobLookup,
        bytes: &Bytes,
        bytes_max: u64,
        memory: &Arc<RunMemory>,
        control: &RunControl,
    ) -> Result<Self, StepError> {
        let schema = &lookup.table.schema;
        let mut columns = JoinColumns::new(schema, &lookup.join).map_err(RunError::Lookup)?;
        let read = columns.read();
        for place in columns.compared.iter_mut().chain(&mut columns.to).chain(&mut columns.values) {
            *place = read.partition_point(|other| *other < *place);
        }
        let table = Block {
            columns: read.iter().map(|place| Column::of_type(schema.columns[*place].ty)).collect(),
            nulls: vec![None; read.len()],
            ..Block::default()
        };
        let sorted = lookup.join.as_of.as_ref().map(|_| Vec::new());
        let (by_key, charge) = (HashMap::new(), memory.charge(0)?);
        let has_null_keys = lookup.join.keys.iter().any(|key| key.column.starts_with(GROUP_KEY));
        let mut index = Self { table, columns, by_key, sorted, has_null_keys, memory_bytes: 0, charge };
        let account = |index: &mut Self| -> Result<(), StepError> {
            control.check()?;
            check_size(index.memory_bytes, bytes_max).map_err(RunError::Lookup)?;
            Ok(memory.resize(&mut index.charge, index.memory_bytes)?)
        };
        read_blocks(schema, &read, bytes, memory, |block| {
            index.append(block).map_err(RunError::Lookup)?;
            account(&mut index)
        })?;
        if index.sorted.is_none() {
            // A hash table that grows is in memory twice.
            index.by_key.reserve(index.table.len);
        }
        for first in (0..index.table.len).step_by(BLOCK_ROWS as usize) {
            index
                .index_rows(first..index.table.len.min(first + BLOCK_ROWS as usize), bytes_max)
                .map_err(RunError::Lookup)?;
            account(&mut index)?;
        }
        for rows in index.sorted.iter_mut().flatten() {
            rows.sort_by(|a, b| order(&a.0, &b.0).unwrap_or(Ordering::Equal));
        }
        index.check_order().map_err(RunError::Lookup)?;
        Ok(index)
    }

    fn append(&mut self, block: &mut Block) -> Result<(), CompileError> {
        if let Some(bad) = block.bad_rows.first() {
            return Err(unreadable(bad));
        }
        for (place, column) in block.columns.iter_mut().enumerate() {
            self.memory_bytes += match &*column {
                Column::String(texts) => texts.iter().map(|text| size_of::<String>() + text.capacity()).sum(),
                Column::Decimal(decimals) => size_of_val(&decimals[..]),
                other => other.len() * size_of::<f64>(),
            } as u64;
            self.table.columns[place].append(column);
            let all = &mut self.table.nulls[place];
            match (block.nulls.get(place).and_then(Option::as_ref), all) {
                (Some(nulls), all) => all.get_or_insert_with(|| vec![false; self.table.len]).extend(nulls),
                (None, Some(all)) => all.resize(self.table.len + block.len, false),
                (None, None) => {}
            }
        }
        self.table.len += block.len;
        self.memory_bytes += block.len as u64 * ROW_BYTES;
        Ok(())
    }

    fn index_rows(&mut self, rows: Range<usize>, bytes_max: u64) -> Result<(), CompileError> {
        let compared = self.columns.compared.clone();
        let (keys, from) = self.split(&compared);
        let mut key = Vec::new();
        for row in rows {
            if !self.has_null_keys && keys.iter().any(|column| is_null(&self.table, *column, row)) {
                continue;
            }
            write_key(&mut key, &self.table, keys, row);
            self.memory_bytes += key.len() as u64;
            check_size(self.memory_bytes, bytes_max)?;
            let (Some(sorted), Some(from)) = (&mut self.sorted, from) else {
                match self.by_key.insert(key[..].into(), row) {
                    Some(earlier) => return Err(self.duplicate(earlier, row, "have the same key")),
                    None => continue,
                }
            };
            let from = value(&self.table, from, row);
            if order(&from, &from).is_none() {
                return Err(unreadable(format!("row {}: its start value is empty or NaN", row + 1)));
            }
            if let Scalar::String(text) = &from {
                self.memory_bytes += text.len() as u64;
            }
            let place = *self.by_key.entry(key[..].into()).or_insert(sorted.len());
            match sorted.get_mut(place) {
                Some(rows) => rows.push((from, row)),
                None => {
                    self.memory_bytes += LIST_BYTES;
                    sorted.push(vec![(from, row)]);
                }
            }
        }
        Ok(())
    }

    /// Refuses rows that begin at the same value, and ranges that overlap.
    fn check_order(&self) -> Result<(), CompileError> {
        for pair in self.sorted.iter().flatten().flat_map(|rows| rows.windows(2)) {
            let ((from, row), (next_from, next)) = (&pair[0], &pair[1]);
            if order(from, next_from) == Some(Ordering::Equal) {
                return Err(self.duplicate(*row, *next, "have the same key"));
            }
            if self.columns.to.is_some() && self.reaches(*row, next_from) {
                return Err(self.duplicate(*row, *next, "overlap"));
            }
        }
        Ok(())
    }

    #[cold]
    fn duplicate(&self, first: usize, second: usize, what: &str) -> CompileError {
        let key = shown(&self.table, &self.columns.compared, second);
        let message = format!("rows {} and {} {what} ({key}); a key must find one row", first + 1, second + 1);
        CompileError::Spec { code: Code::DuplicateKey, message }
    }

    /// Of compared columns those that must be equal, and the one that is compared by order.
    fn split<'c>(&self, compared: &'c [usize]) -> (&'c [usize], Option<usize>) {
        match compared.split_last() {
            Some((last, keys)) if self.sorted.is_some() => (keys, Some(*last)),
            _ => (compared, None),
        }
    }

    /// Whether the range of a row has not ended at a value.
    fn reaches(&self, row: usize, at: &Scalar) -> bool {
        let to = self.columns.to.filter(|to| !is_null(&self.table, *to, row));
        to.is_none_or(|to| order(at, &self.table.columns[to].get(row)) == Some(Ordering::Less))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Gives each valid row of `found` the number of its row here, by the `compared` columns of the block. Returns the rows
    /// that find none; they are null.
    pub(crate) fn find(&self, block: &Block, compared: &[usize], found: &mut Values) -> Vec<usize> {
        let (keys, at) = self.split(compared);
        let (mut rows, mut missing) = (vec![0; block.len], Vec::new());
        let (mut key, mut last_key, mut last) = (Vec::new(), Vec::new(), None);
        for (row, state) in found.states.iter_mut().enumerate().filter(|(_, state)| **state == RowState::Valid) {
            write_key(&mut key, block, keys, row);
            // Tables are often sorted by the key, and a total has none.
            if last.is_none() || key != last_key {
                last = self.by_key.get(&key[..]).copied();
                std::mem::swap(&mut key, &mut last_key);
            }
            let own = match (last, &self.sorted, at) {
                (Some(place), Some(sorted), Some(at)) => self.find_as_of(&sorted[place], &value(block, at, row)),
                _ => last,
            };
            match own {
                Some(own) => rows[row] = own as i64,
                None => {
                    *state = RowState::Null;
                    missing.push(row);
                }
            }
        }
        found.column = Column::Int(rows);
        missing
    }

    fn find_as_of(&self, rows: &[(Scalar, usize)], at: &Scalar) -> Option<usize> {
        let begun = rows.partition_point(|(from, _)| order(from, at).is_some_and(Ordering::is_le));
        Some(rows[begun.checked_sub(1)?].1).filter(|row| self.reaches(*row, at))
    }

    /// The key of a row of a job, for a message.
    pub(crate) fn shown_key(block: &Block, compared: &[usize], row: usize) -> String {
        shown(block, compared, row)
    }

    /// Makes those rows of `out` null that have found no row, or an empty cell; `found` has the column that [`Self::find`]
    /// made. Returns the others' rows here, and the bytes of their texts.
    pub(crate) fn cells(&self, column: usize, found: &Block, out: &mut Values) -> (Vec<Option<usize>>, u64) {
        let column = self.columns.values[column];
        let Some(Column::Int(rows)) = found.columns.first() else { return (vec![None; found.len], 0) };
        let own = |(row, (state, own)): (usize, (&mut RowState, &i64))| {
            let own = *own as usize;
            let is_there = own < self.table.len && !is_null(found, 0, row) && !is_null(&self.table, column, own);
            if *state == RowState::Valid && !is_there {
                *state = RowState::Null;
            }
            (*state == RowState::Valid).then_some(own)
        };
        let rows: Vec<Option<usize>> = out.states.iter_mut().zip(rows).enumerate().map(own).collect();
        let bytes = match &self.table.columns[column] {
            Column::String(texts) => rows.iter().flatten().map(|row| texts[*row].len() as u64).sum(),
            _ => 0,
        };
        (rows, bytes)
    }

    /// The values of a column in these rows.
    pub(crate) fn gather(&self, column: usize, rows: &[Option<usize>]) -> Column {
        fn each<T: Clone>(values: &[T], rows: &[Option<usize>], null: &T) -> Vec<T> {
            rows.iter().map(|row| row.map_or(null, |row| &values[row]).clone()).collect()
        }
        match &self.table.columns[self.columns.values[column]] {
            Column::Int(values) => Column::Int(each(values, rows, &0)),
            Column::Date(values) => Column::Date(each(values, rows, &0)),
            Column::Timestamp(values) => Column::Timestamp(each(values, rows, &0)),
            Column::Float(values) => Column::Float(each(values, rows, &0.0)),
            Column::Boolean(values) => Column::Boolean(each(values, rows, &false)),
            Column::String(values) => Column::String(each(values, rows, &String::new())),
            Column::Decimal(values) => Column::Decimal(each(values, rows, &crate::Decimal::ZERO)),
            Column::Mixed(values) => Column::Mixed(each(values, rows, &Scalar::Empty)),
        }
    }
}

fn unreadable(error: impl ToString) -> CompileError {
    CompileError::Spec { code: Code::UnreadableTable, message: error.to_string() }
}

/// Reads the `wanted` columns of a whole table.
fn read_blocks(
    schema: &TableSchema,
    wanted: &[usize],
    bytes: &Bytes,
    memory: &Arc<RunMemory>,
    mut take: impl FnMut(&mut Block) -> Result<(), StepError>,
) -> Result<(), StepError> {
    let failed = |error: TableError| match error {
        TableError::Memory(over) => StepError::Memory(over),
        error => RunError::Lookup(unreadable(error)).into(),
    };
    let mut block = Block::default();
    if schema.format.is_columnar() {
        let file = ColumnarFile::open(schema.format, Source::bytes(bytes.clone())).map_err(failed)?;
        let rows = 0..file.rows();
        let request =
            RowsRequest { wanted, decode: Decode::Wanted, kept: None, whole_blocks: false, rows, bounds: &[] };
        let kept = Arc::<KeptPages>::default();
        memory.keep(&kept);
        let mut reader = file.read(schema, request, memory, &kept).map_err(failed)?;
        while reader.next_block(&mut block, false).map_err(failed)?.is_some() {
            take(&mut block)?;
        }
        return Ok(());
    }
    let mut indexer = RecordIndexer::new(schema).map_err(failed)?;
    indexer.push(bytes).map_err(failed)?;
    // An empty cell is one byte of the file, and may be a text in a block.
    let cells = wanted.len() as u64 * indexer.records().min(BLOCK_ROWS);
    let _block = memory.charge(cells * size_of::<String>() as u64)?;
    let Some(start) = indexer.finish().map_err(failed)?.blocks.first().copied() else { return Ok(()) };
    let mut reader = TableReader::new(schema, wanted, &bytes[start as usize..], 0).map_err(failed)?;
    let mut records = Vec::new();
    while reader.next_block(&mut block, &mut records).map_err(failed)? > 0 {
        take(&mut block)?;
    }
    Ok(())
}
