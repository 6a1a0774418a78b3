//! The division of a sample's rows into independent replicates.

use std::ops::Range;

/// Consecutive ranges of a sample's rows, whose sizes differ by at most 1.
#[derive(Clone, Copy, Debug)]
pub struct Replicates {
    rows: u64,
    count: u64,
}

/// Consecutive rows of one replicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicateRun {
    /// The number of the replicate, from 0.
    pub replicate: u64,
    /// The position of the first row in its replicate.
    pub first_point: u64,
    /// The positions of the rows among those that were asked for.
    pub offsets: Range<usize>,
}

impl Replicates {
    /// The maximum number of replicates. Its product with a row number fits 64 bits.
    pub const COUNT_MAX: u64 = 1_024;

    /// Divides `rows` rows. Returns `None` unless there are 2 to [`Self::COUNT_MAX`] replicates, each with a row.
    pub fn new(rows: u64, count: u64) -> Option<Self> {
        (2..=Self::COUNT_MAX.min(rows)).contains(&count).then_some(Self { rows, count })
    }

    /// Returns the number of replicates.
    pub fn count(self) -> u64 {
        self.count
    }

    fn start(self, replicate: u64) -> u64 {
        replicate * self.rows / self.count
    }

    pub(super) fn size(self, replicate: u64) -> u64 {
        self.start(replicate + 1) - self.start(replicate)
    }

    /// Returns the factor that scales a sum over one replicate to the whole sample.
    pub fn scale(self, replicate: u64) -> f64 {
        self.rows as f64 / self.size(replicate) as f64
    }

    /// Cuts `len` rows from `first_row` on at the ends of replicates. After the sample's last row, the replicates repeat,
    /// as they do at each point of a sweep.
    pub fn runs(self, first_row: u64, len: usize) -> impl Iterator<Item = ReplicateRun> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let (start, row) = (end, (first_row + end as u64) % self.rows);
            let replicate = ((row + 1) * self.count - 1) / self.rows;
            end += (self.start(replicate + 1) - row).min((len - start) as u64) as usize;
            (start < len).then(|| ReplicateRun {
                replicate,
                first_point: row - self.start(replicate),
                offsets: start..end,
            })
        })
    }
}
