//! The division of a sample's rows into independent replicates.

use std::ops::Range;

/// A partition of a sample's rows into consecutive ranges (replicates), whose sizes differ by at most 1.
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
    /// The offsets of this run's rows, relative to the `first_row` that was passed to [`Replicates::runs`].
    pub offsets: Range<usize>,
}

impl Replicates {
    /// The maximum number of replicates. It is small enough that multiplying it by a row number cannot overflow.
    pub const COUNT_MAX: u64 = 1_024;

    /// Splits `rows` into `count` replicates. Returns `None` unless `count` is in `2..=COUNT_MAX` and at most `rows`.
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

    /// Splits the `len` rows starting at `first_row` at replicate boundaries. Row numbers wrap around after the
    /// sample's last row, because a sweep repeats the sample at each grid point.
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
