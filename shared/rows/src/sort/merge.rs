//! Divides sorted runs into consecutive ranges of the sort order, without visiting each row.
//!
//! Each round compares the next `step` rows of each of the `k` runs, and takes the chunk with the smallest last key.
//! All rows of that chunk are among the next `k * step` rows in sort order. `step` shrinks as the range fills, down to
//! one row.

use super::page::Page;
use super::parts::SortPart;
use super::rows::{SortRows, shortest_start};
use super::spill::SortFile;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The remaining pages of a sorted run. A page has at least one row.
pub(super) enum RunPages {
    Held(std::vec::IntoIter<Page>),
    /// A range of bytes in the [`SortFile`].
    Spilled(Range<u64>),
}

impl RunPages {
    fn next(&mut self, file: Option<&SortFile>) -> io::Result<Option<SortRows>> {
        match self {
            Self::Held(pages) => pages.next().map(|page| page.rows()).transpose(),
            Self::Spilled(bytes) if bytes.is_empty() => Ok(None),
            Self::Spilled(bytes) => file.ok_or(io::ErrorKind::NotFound)?.read(bytes).map(Some),
        }
    }
}

struct RunCursor {
    /// The current page, or `None` at the end of the run.
    page: Option<Arc<SortRows>>,
    /// The rows of `page` that belong to the current range.
    taken: Range<usize>,
    /// The rows of earlier pages that belong to the current range.
    parts: Vec<SortPart>,
    later: RunPages,
}

impl RunCursor {
    /// Returns the next rows of the current page, at most `step`.
    fn offer(&self, step: usize) -> Option<(&SortRows, Range<usize>)> {
        self.page.as_deref().map(|page| (page, self.taken.end..page.len().min(self.taken.end.saturating_add(step))))
    }

    fn end_part(&mut self) {
        if !self.taken.is_empty() {
            self.parts.extend(self.page.clone().map(|page| SortPart { page, rows: self.taken.clone() }));
            self.taken.start = self.taken.end;
        }
    }

    /// Takes the rows of the current page up to `end`, and loads the next page if none is left.
    fn advance(&mut self, end: usize, file: Option<&SortFile>) -> io::Result<()> {
        self.taken.end = end;
        if self.page.as_ref().is_some_and(|page| end < page.len()) {
            return Ok(());
        }
        self.end_part();
        self.taken = 0..0;
        self.page = self.later.next(file)?.map(Arc::new);
        Ok(())
    }
}

/// A merge of sorted runs. Of two equal keys, that of the earlier run comes first.
pub(super) struct RunMerge {
    runs: Vec<RunCursor>,
    rows_left: usize,
}

impl RunMerge {
    /// Starts a merge of the first `limit` rows. `file` has the spilled pages.
    pub(super) fn new(runs: Vec<RunPages>, file: Option<&SortFile>, limit: usize) -> io::Result<Self> {
        let open = |later| {
            let mut run = RunCursor { page: None, taken: 0..0, parts: Vec::new(), later };
            run.advance(0, file).map(|()| run)
        };
        Ok(Self { runs: runs.into_iter().map(open).collect::<io::Result<_>>()?, rows_left: limit })
    }

    /// Returns parts of the runs that together hold the next `rows` rows, or `None` at the end. The range ends early
    /// once it has `bytes_max`, which it exceeds by at most a page of each run.
    pub(super) fn next_range(
        &mut self,
        rows: usize,
        bytes_max: usize,
        file: Option<&SortFile>,
    ) -> io::Result<Option<Vec<SortPart>>> {
        let (mut wanted, mut bytes) = (rows.min(self.rows_left), 0);
        let mut greatest = (Vec::new(), 0);
        while wanted > 0 && bytes < bytes_max {
            let count = self.runs.iter().filter(|run| run.page.is_some()).count();
            let Some(step) = wanted.checked_div(2 * count).map(|step| step.max(1)) else { break };
            let entry = |index: usize, run: &RunCursor| {
                run.offer(step).map(|(page, rows)| Reverse((page.keys.value(rows.end - 1).to_vec(), index)))
            };
            let mut offers = BinaryHeap::from_iter(self.runs.iter().enumerate().filter_map(|(at, run)| entry(at, run)));
            while wanted > count * (step - 1)
                && bytes < bytes_max
                && let Some(Reverse((key, index))) = offers.pop()
                && let Some((page, rows)) = self.runs[index].offer(step)
            {
                wanted -= rows.len();
                bytes += page.bytes(rows.clone());
                self.runs[index].advance(rows.end, file)?;
                offers.extend(entry(index, &self.runs[index]));
                greatest = greatest.max((key, index));
            }
        }
        let mut parts = Vec::new();
        for (index, run) in self.runs.iter_mut().enumerate() {
            // A range that ends early still lacks rows below its greatest key. Each page's last row is above that key.
            if wanted > 0
                && let Some((page, rest)) = run.offer(usize::MAX)
            {
                let is_beyond = |row: usize| (page.keys.value(row), index) >= (&greatest.0[..], greatest.1);
                run.taken.end = shortest_start(rest, &|rows| is_beyond(rows.end - 1)).end - 1;
            }
            run.end_part();
            parts.append(&mut run.parts);
        }
        self.rows_left -= parts.iter().map(SortPart::len).sum::<usize>();
        Ok((!parts.is_empty()).then_some(parts))
    }
}
