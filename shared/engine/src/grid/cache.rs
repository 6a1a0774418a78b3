//! Caches the values of hoisted terms, and presents them for consecutive rows of the grid.

use super::hoisting::{PAGE_ROWS, TermGroup};
use super::projection::Projection;
use multiversion::multiversion;
use std::ops::Range;

/// Copies are filled in steps of this many rows, and have space for one step too many.
const FILL_ROWS: usize = 16;

/// Computes all terms for rows of the subgrid. Returns `None` if one of those rows fails.
pub(super) type ComputeTerms<'a> = dyn FnMut(Range<u64>, &mut [&mut [u64]]) -> Option<()> + 'a;

/// A direct-mapped cache of pages of a subgrid. A page is computed when a row first needs it.
pub(super) struct TermCache {
    projection: Projection,
    /// The number of the page at each position.
    pages: Vec<Option<u64>>,
    /// The pages of each term.
    tables: Vec<Vec<u64>>,
    /// The values of each term for the current rows, unless the tables are read in place.
    copies: Vec<Vec<u64>>,
    /// Where the current rows begin in the tables, if those are read in place.
    start: Option<usize>,
}

impl TermCache {
    pub(super) fn new(TermGroup { projection, pages, registers, .. }: TermGroup) -> Self {
        let rows = (pages * PAGE_ROWS).min(projection.rows()) as usize;
        let tables = registers.iter().map(|_| vec![0; rows]).collect();
        let copies = vec![Vec::new(); registers.len()];
        Self { projection, pages: vec![None; pages as usize], tables, copies, start: None }
    }

    /// Returns the most rows that [`Self::seek`] gives at once.
    pub(super) fn stretch(&self) -> u64 {
        self.projection.stretch()
    }

    /// Returns whether [`Self::seek`] gives one value for all rows.
    pub(super) fn is_uniform(&self) -> bool {
        self.projection.is_uniform()
    }

    /// Returns the values of a term from the current row on.
    pub(super) fn values(&self, term: usize) -> &[u64] {
        self.start.map_or(&self.copies[term], |start| &self.tables[term][start..])
    }

    /// Makes `row` the current row, without a copy. Returns how many of the `wanted` rows are available.
    pub(super) fn seek(&mut self, row: u64, wanted: usize, compute: &mut ComputeTerms<'_>) -> Option<usize> {
        let rows = rows_until(self.projection.stretch(), row, wanted);
        let cached = self.fetch(row, if self.is_uniform() { 1 } else { rows }, compute)?;
        self.start = Some(cached.start);
        Some(if self.is_uniform() { rows } else { cached.len() })
    }

    /// Like [`Self::seek`], for several stretches. The values are then one for each uniform stretch, or otherwise those
    /// of one whole stretch.
    pub(super) fn seek_series(&mut self, row: u64, wanted: usize, compute: &mut ComputeTerms<'_>) -> Option<usize> {
        let (rows, stretch) = (rows_until(self.projection.series(), row, wanted), self.stretch() as usize);
        let offset = (row % self.stretch()) as usize;
        let values = if self.is_uniform() { (offset + rows).div_ceil(stretch) } else { stretch };
        let cached = self.fetch(row - offset as u64, values, compute)?;
        self.start = Some(cached.start);
        if self.is_uniform() {
            return Some(rows.min(cached.len() * stretch - offset));
        }
        if cached.len() < stretch {
            self.copy(row - offset as u64, stretch, compute)?;
        }
        Some(rows)
    }

    /// Makes `first` the current row, with a copy that has a value for each of `rows` rows.
    pub(super) fn copy(&mut self, first: u64, rows: usize, compute: &mut ComputeTerms<'_>) -> Option<()> {
        self.start = None;
        self.copies.iter_mut().for_each(|copy| copy.resize(copy.len().max(rows + FILL_ROWS), 0));
        let (stretch, series, mut done) = (self.stretch(), self.projection.series(), 0);
        while done < rows {
            let row = first + done as u64;
            let (in_stretch, in_series) = (rows_until(stretch, row, rows - done), rows_until(series, row, rows - done));
            // The length of the whole stretches that were just copied in this series.
            let repeated = ((row % series).min(done as u64) / stretch * stretch) as usize;
            done += if self.is_uniform() {
                let stretch = stretch.min(rows as u64) as usize;
                let cached = self.fetch(row, 1 + (in_series - in_stretch).div_ceil(stretch), compute)?;
                for (copy, table) in self.copies.iter_mut().zip(&self.tables) {
                    repeat_each(&table[cached.clone()], in_stretch, stretch, &mut copy[done..rows + FILL_ROWS]);
                }
                in_stretch + (cached.len() - 1) * stretch
            } else if repeated > 0 {
                let (from, len) = (done - repeated, repeated.min(in_series));
                self.copies.iter_mut().for_each(|copy| copy.copy_within(from..from + len, done));
                len
            } else {
                let cached = self.fetch(row, in_stretch, compute)?;
                for (copy, table) in self.copies.iter_mut().zip(&self.tables) {
                    copy[done..][..cached.len()].copy_from_slice(&table[cached.clone()]);
                }
                cached.len()
            };
        }
        Some(())
    }

    /// Returns where the tables hold up to `wanted` consecutive rows of the subgrid, from the one that `row` maps to.
    fn fetch(&mut self, row: u64, wanted: usize, compute: &mut ComputeTerms<'_>) -> Option<Range<usize>> {
        let (index, capacity) = (self.projection.index(row), self.pages.len() as u64 * PAGE_ROWS);
        let start = (index % capacity) as usize;
        let end = (start + wanted).min(capacity as usize);
        let positions = start / PAGE_ROWS as usize..end.div_ceil(PAGE_ROWS as usize);
        for (position, page) in positions.zip(index / PAGE_ROWS..) {
            if self.pages[position].take() != Some(page) {
                let rows = page * PAGE_ROWS..self.projection.rows().min((page + 1) * PAGE_ROWS);
                let (at, len) = (position * PAGE_ROWS as usize, (rows.end - rows.start) as usize);
                compute(rows, &mut Vec::from_iter(self.tables.iter_mut().map(|table| &mut table[at..][..len])))?;
            }
            self.pages[position] = Some(page);
        }
        Some(start..end)
    }
}

/// Writes the first value `first` times, and each later one `times` times, as far as whole steps fit in `out`.
#[multiversion(targets("x86_64+avx2"))]
fn repeat_each(values: &[u64], first: usize, times: usize, out: &mut [u64]) {
    let (mut start, mut len) = (0, first);
    for value in values {
        for step in out[start..].as_chunks_mut().0.iter_mut().take(len.div_ceil(FILL_ROWS)) {
            *step = [*value; FILL_ROWS];
        }
        (start, len) = (start + len, times);
    }
}

/// Returns the number of rows from `row` to the next multiple of `period`, but at most `most`.
fn rows_until(period: u64, row: u64, most: usize) -> usize {
    (period - row % period).min(most as u64) as usize
}
