//! The rows of an as-of or range lookup, in one list per key, and the search for the last row that has begun.

use crate::values::is_null;
use quipu_kernel::compare::order;
use quipu_spec::block::{Block, Column};
use std::cmp::Ordering;
use std::hint::select_unpredictable;

/// Lists of rows, each in the order of their start values.
#[derive(Debug)]
pub struct OrderedRows {
    /// The table's rows, list after list. Within a list, their start values ascend.
    rows: Vec<u32>,
    /// The start value of each of `rows`.
    starts: Column,
    /// The position in `rows` where each list begins, and the end of the last. No list is empty.
    bounds: Vec<u32>,
}

/// A binary search for one row of a block, among `len` positions from `first`.
struct Search {
    row: u32,
    first: u32,
    len: u32,
}

impl OrderedRows {
    /// Takes `lists` of rows, each in the order of their values in the column `starts`.
    pub fn new(lists: impl Iterator<Item = impl Iterator<Item = usize>>, starts: &Column) -> Self {
        let (mut rows, mut bounds) = (Vec::new(), vec![0]);
        for list in lists {
            rows.extend(list.map(|row| row as u32));
            bounds.push(rows.len() as u32);
        }
        Self { starts: starts.gather(&rows), rows, bounds }
    }

    /// For each row of `block` that has one of `lists`, returns the last row of that list whose start is at most the
    /// value in column `at`.
    pub fn find(&self, lists: impl Iterator<Item = Option<usize>>, block: &Block, at: usize) -> Vec<Option<u32>> {
        let search = |(row, list): (usize, Option<usize>)| {
            let list = if is_null(block, at, row) { None } else { list }?;
            Some(Search { row: row as u32, first: self.bounds[list], len: self.bounds[list + 1] - self.bounds[list] })
        };
        let searches = Vec::from_iter(lists.enumerate().filter_map(search));
        match (&self.starts, &block.columns[at]) {
            (Column::Int(starts), Column::Int(values))
            | (Column::Date(starts), Column::Date(values))
            | (Column::Timestamp(starts), Column::Timestamp(values)) => {
                self.complete(searches, block.len, |start, row| starts[start] <= values[row])
            }
            (Column::Float(starts), Column::Float(values)) => {
                self.complete(searches, block.len, |start, row| starts[start] <= values[row])
            }
            (Column::String(starts), Column::String(values)) => {
                self.complete(searches, block.len, |start, row| starts[start] <= values[row])
            }
            (starts, values) => self.complete(searches, block.len, |start, row| {
                order(&starts.get(start), &values.get(row)).is_some_and(Ordering::is_le)
            }),
        }
    }

    /// Advances all searches in step, so that their cache misses overlap. `has_begun` compares a position with a row.
    fn complete(
        &self,
        mut searches: Vec<Search>,
        len: usize,
        has_begun: impl Fn(usize, usize) -> bool,
    ) -> Vec<Option<u32>> {
        let longest = searches.iter().map(|search| search.len).max().unwrap_or(1);
        for _ in 0..u64::from(longest).next_power_of_two().ilog2() {
            for Search { row, first, len } in &mut searches {
                let middle = *first + *len / 2;
                *first = select_unpredictable(has_begun(middle as usize, *row as usize), middle, *first);
                *len -= *len / 2;
            }
        }
        let mut found = vec![None; len];
        for Search { row, first, .. } in searches {
            found[row as usize] = has_begun(first as usize, row as usize).then(|| self.rows[first as usize]);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_matches_a_scan_of_each_list() {
        let lists = [0..1, 1..3, 3..6, 6..39, 39..103];
        let ints = Vec::from_iter(lists.iter().flat_map(|list| (0..list.len() as i64).map(|index| 3 * index - 5)));
        let as_floats = |ints: &[i64]| Column::Float(ints.iter().map(|int| *int as f64).collect());
        let as_texts = |ints: &[i64]| Column::String(ints.iter().map(|int| format!("{:03}", int + 9)).collect());
        let values = Vec::from_iter((0..1_200).map(|row| row / 6 - 8));
        let list_of = |row: usize| Some(row % 6).filter(|list| *list < lists.len());
        let nulls = Vec::from_iter((0..values.len()).map(|row| row % 11 == 0));
        let expected = Vec::from_iter((0..values.len()).map(|row| {
            let last = lists[list_of(row)?].clone().rfind(|own| !nulls[row] && ints[*own] <= values[row])?;
            Some(last as u32)
        }));
        for (starts, column) in [
            (Column::Int(ints.clone()), Column::Int(values.clone())),
            (as_floats(&ints), as_floats(&values)),
            (Column::Int(ints.clone()), as_floats(&values)),
            (as_texts(&ints), as_texts(&values)),
        ] {
            let (columns, nulls) = (vec![column], vec![Some(nulls.clone())]);
            let block = Block { len: values.len(), columns, nulls, ..Block::default() };
            let ordered = OrderedRows::new(lists.iter().cloned(), &starts);
            assert_eq!(ordered.find((0..block.len).map(list_of), &block, 0), expected);
        }
    }
}
