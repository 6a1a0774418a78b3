//! Caches the values of hoisted terms, and returns them as slices for consecutive rows of the grid.

use super::hoisting::{PAGE_ROWS, TermGroup};
use super::projection::Projection;
use multiversion::multiversion;
use std::ops::Range;

/// `repeat_each` writes this many rows at a time, so each buffer in `copies` has this many rows of padding.
const FILL_ROWS: usize = 16;

/// Computes all terms for rows of the subgrid. Returns `None` if one of those rows fails.
pub(super) type ComputeTerms<'a> = dyn FnMut(Range<u64>, &mut [&mut [u64]]) -> Option<()> + 'a;

/// A direct-mapped cache of pages of a subgrid. A page is computed when a row first needs it.
pub(super) struct TermCache {
    projection: Projection,
    /// The number of the page that each cache slot holds, if any.
    pages: Vec<Option<u64>>,
    /// For each term, the values of its cached pages.
    tables: Vec<Vec<u64>>,
    /// For each term, one value per current row. Unused if `tables` is read in place.
    copies: Vec<Vec<u64>>,
    /// The offset of the current row in `tables`, or `None` if the values are in `copies`.
    start: Option<usize>,
}

impl TermCache {
    pub(super) fn new(TermGroup { projection, pages, registers, .. }: TermGroup) -> Self {
        let rows = (pages * PAGE_ROWS).min(projection.rows()) as usize;
        let tables = registers.iter().map(|_| vec![0; rows]).collect();
        let copies = vec![Vec::new(); registers.len()];
        Self { projection, pages: vec![None; pages as usize], tables, copies, start: None }
    }

    /// Returns the stretch length, which is the maximum number of rows that one [`Self::seek`] makes available.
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

    /// Like [`Self::seek`], but the rows may span several stretches, up to the end of the current series. If the cache
    /// is uniform, [`Self::values`] then returns one value per stretch. Otherwise all stretches have the same values,
    /// and it returns those values once.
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

    /// Makes `first` the current row, and fills `copies` with each term's value in the next `rows` rows.
    pub(super) fn copy(&mut self, first: u64, rows: usize, compute: &mut ComputeTerms<'_>) -> Option<()> {
        self.start = None;
        self.copies.iter_mut().for_each(|copy| copy.resize(copy.len().max(rows + FILL_ROWS), 0));
        let (stretch, series, mut done) = (self.stretch(), self.projection.series(), 0);
        while done < rows {
            let row = first + done as u64;
            let (in_stretch, in_series) = (rows_until(stretch, row, rows - done), rows_until(series, row, rows - done));
            // The number of rows of the current series that this call has already copied, rounded down to a multiple of
            // `stretch`.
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

    /// Caches up to `wanted` subgrid rows, starting at the one for grid row `row`. Returns their range in `tables`.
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

/// Fills `out` with `first` copies of the first value, then `times` copies of each later value. Writes `FILL_ROWS`
/// values at a time, so `out` needs that much padding.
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
