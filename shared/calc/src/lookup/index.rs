//! The in-memory index of a lookup's table. It maps each key to its row or, in an as-of or range lookup, to a sorted
//! list of rows.

use super::table::{read_table, unreadable};
use super::{GROUP_KEY, JoinColumns, check_size};
use crate::error::{CompileError, RunError, StepError};
use quipu_kernel::budget::Charge;
use quipu_kernel::compare::order;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::RunMemory;
use quipu_keys::{KeyBatch, KeyMap, OrderedRows, is_null, shown, value, write_alias, write_key};
use quipu_reduce::column_of_values;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Texts, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_spec::lookup::JobLookup;
use quipu_table::columnar::Source;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The bytes of memory that are charged for each row of an as-of or range lookup.
const ORDERED_ROW_BYTES: u64 = 64;
/// The bytes of memory that are charged for each key's row list in an as-of or range lookup.
const LIST_BYTES: u64 = 128;

/// A sentinel row number that the key map stores for a key alias that matches several keys of the table. No real row
/// has this number.
const AMBIGUOUS: usize = u32::MAX as usize;

/// For each key of an as-of or range lookup that is being indexed, the start value and the number of each row.
type StartLists = Vec<Vec<(Scalar, usize)>>;

/// The columns and key aliases that a job needs in a lookup's index.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexNeeds {
    /// The value columns, as indexes into the join's value columns.
    pub(crate) values: BTreeSet<usize>,
    /// For each equality key, the key's type in the job if the table needs [aliases](quipu_keys::has_aliases) to match that
    /// type. The whole field is `None` if the job does not search the index.
    pub(crate) aliased: Option<Vec<Option<ColumnType>>>,
}

#[derive(Debug)]
pub(crate) struct LookupIndex {
    /// All rows of the lookup's table, with only the columns that the join uses.
    table: Block,
    /// The join's columns, as indexes into `table`.
    columns: JoinColumns,
    /// The loaded value columns. Maps a column's index among the join's value columns to its index in `table` and its
    /// type.
    values: BTreeMap<usize, (usize, ColumnType)>,
    /// Maps each key to its row or, in an as-of or range lookup, to its list in `ordered`.
    by_key: KeyMap,
    /// Whether this is an as-of or range lookup.
    is_ordered: bool,
    /// The rows of such a lookup, once the index is complete.
    ordered: Option<OrderedRows>,
    /// Whether a null key matches a null key. True only if the table holds the groups from an earlier pass of a
    /// workbook.
    has_null_keys: bool,
    /// The key types for which `by_key` has aliases; see [`IndexNeeds::aliased`].
    aliased: Vec<Option<ColumnType>>,
    /// Whether `by_key` maps any key alias to [`AMBIGUOUS`].
    has_ambiguous: bool,
    /// The size of the index in bytes, excluding `by_key`.
    memory_bytes: u64,
    /// The index's charge against the memory budget. It is updated after each block of rows is indexed.
    charge: Charge,
}

impl LookupIndex {
    /// Reads and indexes the key columns, and the value columns in `needs` (all value columns if it is `None`). The
    /// index and the data that is decoded to build it are charged to `memory`.
    pub(super) fn build(
        lookup: &JobLookup,
        source: Source,
        needs: Option<&IndexNeeds>,
        bytes_max: u64,
        memory: &Arc<RunMemory>,
        control: &RunControl,
    ) -> Result<Self, StepError> {
        let schema = &lookup.table.schema;
        let mut columns = JoinColumns::new(schema, &lookup.join).map_err(RunError::Lookup)?;
        let is_wanted = |(value, _): &(usize, usize)| needs.is_none_or(|needs| needs.values.contains(value));
        let values: Vec<(usize, usize)> = columns.values.iter().copied().enumerate().filter(is_wanted).collect();
        columns.values = values.iter().map(|(_, column)| *column).collect();
        let read = columns.read();
        let position = |column: usize| read.partition_point(|other| *other < column);
        columns.compared.iter_mut().chain(&mut columns.to).for_each(|column| *column = position(*column));
        let values =
            values.into_iter().map(|(value, column)| (value, (position(column), schema.columns[column].ty))).collect();
        let (table, charge) = read_table(schema, &read, source, bytes_max, memory, control)?;

        let (is_ordered, mut lists) = (lookup.join.as_of.is_some(), StartLists::new());
        let aliased =
            needs.and_then(|needs| needs.aliased.clone()).unwrap_or_else(|| vec![None; lookup.join.keys.len()]);
        let has_aliases = aliased.iter().any(Option::is_some);
        let dense = match columns.compared[..] {
            [key] if !is_ordered && !has_aliases && table.nulls[key].is_none() => KeyMap::dense(&table.columns[key]),
            _ => None,
        };
        let unindexed = if dense.is_some() { 0 } else { table.len };
        let has_null_keys = lookup.join.keys.iter().any(|key| key.column.starts_with(GROUP_KEY));
        let (by_key, memory_bytes) = (dense.unwrap_or_default(), charge.bytes());
        let mut index = Self {
            table,
            columns,
            values,
            by_key,
            is_ordered,
            ordered: None,
            has_null_keys,
            aliased,
            has_ambiguous: false,
            memory_bytes,
            charge,
        };
        // A map that grows hashes its keys again, in random order.
        if !is_ordered && index.columns.compared.iter().all(|key| index.table.nulls[*key].is_none()) {
            let bytes = index.memory_bytes() + KeyMap::least_bytes(unindexed);
            check_size(bytes, bytes_max).map_err(RunError::Lookup)?;
            memory.resize(&mut index.charge, bytes)?;
            index.by_key.reserve(unindexed);
        }
        for first in (0..=unindexed).step_by(BLOCK_ROWS as usize) {
            let rows = first..unindexed.min(first + BLOCK_ROWS as usize);
            index.index_rows(rows, &mut lists, bytes_max).map_err(RunError::Lookup)?;
            index.account(bytes_max, memory, control)?;
        }
        if has_aliases {
            let mut is_aliased = vec![false; unindexed];
            for first in (0..unindexed).step_by(BLOCK_ROWS as usize) {
                index.add_aliases(first..unindexed.min(first + BLOCK_ROWS as usize), &mut is_aliased);
                index.account(bytes_max, memory, control)?;
            }
        }
        for rows in &mut lists {
            rows.sort_by(|a, b| order(&a.0, &b.0).unwrap_or(Ordering::Equal));
        }
        index.check_order(&lists).map_err(RunError::Lookup)?;
        if let (_, Some(from)) = index.split(&index.columns.compared) {
            let lists = lists.into_iter().map(|list| list.into_iter().map(|(_, row)| row));
            index.ordered = Some(OrderedRows::new(lists, &index.table.columns[from]));
        }
        Ok(index)
    }

    /// Resizes the memory charge to the index's current size. Fails if the size exceeds a limit or the run is
    /// cancelled.
    fn account(&mut self, bytes_max: u64, memory: &RunMemory, control: &RunControl) -> Result<(), StepError> {
        control.check()?;
        let bytes = self.memory_bytes();
        check_size(bytes, bytes_max).map_err(RunError::Lookup)?;
        Ok(memory.resize(&mut self.charge, bytes)?)
    }

    /// Adds key aliases to `by_key`, so that the job's keys match other representations in the table: 1234 finds
    /// `01234`, and a date finds a timestamp of that day. An exact match takes precedence over an alias. `is_aliased`
    /// is indexed by the values of `by_key`, and marks those that have an alias.
    fn add_aliases(&mut self, rows: Range<usize>, is_aliased: &mut [bool]) {
        let compared = self.columns.compared.clone();
        let (keys, _) = self.split(&compared);
        let (mut key, mut alias) = (Vec::new(), Vec::new());
        for row in rows {
            write_key(&mut key, &self.table, keys, row);
            if !write_alias(&mut alias, &self.table, keys, &self.aliased, row) || alias == key {
                continue;
            }
            let Some(own) = self.by_key.get(&key) else { continue };
            match self.by_key.insert(&alias, own) {
                None => is_aliased[own] = true,
                Some(other) if other != own && is_aliased.get(other) == Some(&true) => {
                    self.by_key.replace(&alias, AMBIGUOUS);
                    self.has_ambiguous = true;
                }
                Some(_) => {}
            }
        }
    }

    /// Returns whether the index has the key aliases that a job needs.
    pub(super) fn fits_keys(&self, needs: &IndexNeeds) -> bool {
        needs.aliased.as_ref().is_none_or(|aliased| *aliased == self.aliased)
    }

    /// Sets to null each row of `found` for which [`Self::find`] had several matches, and returns the indexes of those
    /// rows.
    pub(crate) fn take_ambiguous(&self, found: &mut Values) -> Vec<usize> {
        if !self.has_ambiguous {
            return Vec::new();
        }
        let Column::Int(rows) = &found.column else { return Vec::new() };
        let ambiguous: Vec<usize> = (0..rows.len()).filter(|row| rows[*row] as usize == AMBIGUOUS).collect();
        ambiguous.iter().for_each(|row| found.states[*row] = RowState::Null);
        ambiguous
    }

    /// Returns the loaded value columns, as indexes into the join's value columns.
    pub(super) fn values(&self) -> impl Iterator<Item = usize> {
        self.values.keys().copied()
    }

    fn index_rows(&mut self, rows: Range<usize>, lists: &mut StartLists, bytes_max: u64) -> Result<(), CompileError> {
        let compared = self.columns.compared.clone();
        let (keys, from) = self.split(&compared);
        let is_indexed = |row: &usize| self.has_null_keys || !keys.iter().any(|key| is_null(&self.table, *key, *row));
        let (mut rows, mut batch) = (Vec::from_iter(rows.filter(is_indexed)).into_iter(), KeyBatch::default());
        while batch.fill(&self.table, keys, &mut rows) {
            self.by_key.prefetch(&batch);
            self.index_batch(&batch, from, lists, bytes_max)?;
        }
        Ok(())
    }

    /// Adds keys to the index. `from` is the column of the start values in an as-of or range lookup.
    fn index_batch(
        &mut self,
        batch: &KeyBatch,
        from: Option<usize>,
        lists: &mut StartLists,
        bytes_max: u64,
    ) -> Result<(), CompileError> {
        for (row, key) in batch.iter() {
            check_size(self.memory_bytes() + key.len() as u64, bytes_max)?;
            let Some(from) = from else {
                match self.by_key.insert(key, row) {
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
            self.memory_bytes += ORDERED_ROW_BYTES;
            let list = self.by_key.insert(key, lists.len()).unwrap_or(lists.len());
            match lists.get_mut(list) {
                Some(rows) => rows.push((from, row)),
                None => {
                    self.memory_bytes += LIST_BYTES;
                    lists.push(vec![(from, row)]);
                }
            }
        }
        Ok(())
    }

    /// Returns an error if two rows with the same key have the same start value, or have overlapping ranges.
    fn check_order(&self, lists: &StartLists) -> Result<(), CompileError> {
        for pair in lists.iter().flat_map(|rows| rows.windows(2)) {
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

    /// Splits `compared` into the equality keys and the as-of key, if any.
    fn split<'c>(&self, compared: &'c [usize]) -> (&'c [usize], Option<usize>) {
        match compared.split_last() {
            Some((last, keys)) if self.is_ordered => (keys, Some(*last)),
            _ => (compared, None),
        }
    }

    /// Returns whether the value `at` is below the end of the range in table row `row`. True if the range has no end.
    fn reaches(&self, row: usize, at: &Scalar) -> bool {
        let to = self.columns.to.filter(|to| !is_null(&self.table, *to, row));
        to.is_none_or(|to| order(at, &self.table.columns[to].get(row)) == Some(Ordering::Less))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes + self.by_key.memory_bytes()
    }

    /// Looks up each valid row of `found` by the `compared` columns of `block`, and stores the matching row number.
    /// Returns the rows without a match, which become null.
    pub(crate) fn find(&self, block: &Block, compared: &[usize], found: &mut Values) -> Vec<usize> {
        let (keys, at) = self.split(compared);
        let mut missing = self.find_keys(block, keys, found);
        let (Some((ordered, at)), Column::Int(lists)) = (self.ordered.as_ref().zip(at), &found.column) else {
            return missing;
        };
        let lists = Vec::from_iter(lists.iter().map(|list| *list as usize));
        let searched =
            |(list, state): (&usize, &RowState)| (*state == RowState::Valid && *list != AMBIGUOUS).then_some(*list);
        let rows = ordered.find(lists.iter().zip(&found.states).map(searched), block, at);
        missing.extend(find_each(found, |row| match lists[row] {
            AMBIGUOUS => Some(AMBIGUOUS),
            _ => Some(rows[row]? as usize)
                .filter(|own| self.columns.to.is_none() || self.reaches(*own, &value(block, at, row))),
        }));
        missing.sort_unstable();
        missing
    }

    /// Like [`Self::find`] for the equality `keys`, but stores their values in `by_key`.
    fn find_keys(&self, block: &Block, keys: &[usize], found: &mut Values) -> Vec<usize> {
        let (only, nulls) = match keys {
            [key] => (Some(&block.columns[*key]), block.nulls[*key].as_deref()),
            _ => (None, None),
        };
        let mut key = Vec::new();
        let mut single = |row: usize| {
            write_key(&mut key, block, keys, row);
            self.by_key.get(&key)
        };
        match (only, &self.by_key) {
            _ if keys.is_empty() => {
                let own = single(0);
                find_each(found, |_| own)
            }
            // A dense map has no null key.
            (Some(Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints)), KeyMap::Dense(map)) => match nulls
            {
                None => find_each(found, |row| map.get(ints[row])),
                Some(nulls) => find_each(found, |row| if nulls[row] { None } else { map.get(ints[row]) }),
            },
            (Some(Column::String(Texts::Coded { dictionary, codes })), _) if dictionary.len() < block.len => {
                // The last entry is that of null.
                let mut values = vec![None; dictionary.len() + 1];
                find_each(found, |row| {
                    let is_null = nulls.is_some_and(|nulls| nulls[row]);
                    *values[if is_null { dictionary.len() } else { codes[row] as usize }]
                        .get_or_insert_with(|| single(row))
                })
            }
            _ => {
                let (mut batch, mut values) = (KeyBatch::default(), Vec::with_capacity(block.len));
                let mut rows = (0..found.states.len()).filter(|row| found.states[*row] == RowState::Valid);
                while batch.fill(block, keys, &mut rows) {
                    self.by_key.get_all(&batch, &mut values);
                }
                let mut values = values.into_iter();
                find_each(found, |_| Some(values.next()?? as usize))
            }
        }
    }

    /// Formats the key of a job's row for an error message.
    pub(crate) fn shown_key(block: &Block, compared: &[usize], row: usize) -> String {
        shown(block, compared, row)
    }

    /// Fills `out` with the values of `column` at the rows that [`Self::find`] stored in `found`. A row without a
    /// match, or with an empty cell, becomes null.
    pub(crate) fn gather(&self, column: usize, found: &Block, out: &mut Values) {
        let (column, ty) = self.values[&column];
        let rows = if let Some(Column::Int(rows)) = found.columns.first() { &rows[..] } else { &[] };
        let own = |(row, state): (usize, &mut RowState)| {
            let own = rows.get(row).map(|own| *own as usize).filter(|own| *own < self.table.len);
            let own = own.filter(|own| !is_null(found, 0, row) && !is_null(&self.table, column, *own));
            if *state == RowState::Valid && own.is_none() {
                *state = RowState::Null;
            }
            own.unwrap_or(0) as u32
        };
        let rows: Vec<u32> = out.states.iter_mut().enumerate().map(own).collect();
        out.column = match self.table.len {
            0 => column_of_values(ty, &mut rows.iter().map(|_| Scalar::Empty)).0,
            _ => self.table.columns[column].gather(&rows),
        };
    }
}

/// Calls `find` for each valid row of `found`, and stores the matching table row in `found`. Rows without a match
/// become null, and their indexes are returned.
#[inline(always)]
fn find_each(found: &mut Values, mut find: impl FnMut(usize) -> Option<usize>) -> Vec<usize> {
    let (mut rows, mut missing) = (vec![0; found.states.len()], Vec::new());
    for (row, state) in found.states.iter_mut().enumerate().filter(|(_, state)| **state == RowState::Valid) {
        match find(row) {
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
