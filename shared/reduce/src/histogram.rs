//! Counts values in bins of equal width. The bins are half-open, except for the last, which is closed.

use super::bounded::bounded;
use super::error::ReduceError;
use super::kernels::{self, CHUNK};
use super::lanes::Mask;
use super::limits::BINS_MAX;
use super::parse::argument;
use serde::Deserializer;
use serde::{Deserialize, Serialize};

/// The state of `histogram`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Histogram {
    /// The edges of the bins, strictly ascending. A histogram of n bins has n + 1 edges.
    edges: Vec<f64>,
    bins_per_unit: f64,
    counts: Vec<u64>,
    under: u64,
    over: u64,
    nan: u64,
}

/// The serialized form of [`Histogram`] in a partial. The edges are omitted, because they follow from the reduction's
/// arguments.
#[derive(Serialize, Deserialize)]
pub(super) struct HistogramRepr {
    #[serde(deserialize_with = "bounded_bins")]
    counts: Vec<u64>,
    under: u64,
    over: u64,
    nan: u64,
}

/// Rejects a histogram with no bins, too many bins, or bins narrower than float precision.
pub(super) fn check(lo: f64, hi: f64, bins: u32) -> Result<(), ReduceError> {
    let refuse = |problem: String| Err(argument("histogram", problem));
    if bins == 0 {
        return refuse("there must be at least one bin".into());
    }
    if bins > BINS_MAX {
        return Err(ReduceError::TooManyBins(bins.into()));
    }
    if !lo.is_finite() || !hi.is_finite() {
        return refuse(format!("the edges {lo} and {hi} are not both finite"));
    }
    if lo >= hi {
        return refuse(format!("the lower edge {lo} is not below the upper edge {hi}"));
    }
    if !(hi - lo).is_finite() || !(f64::from(bins) / (hi - lo)).is_finite() {
        return refuse(format!("the distance between {lo} and {hi} is too large or too small for floats"));
    }
    let mut previous = lo;
    for i in 1..=bins {
        let next = edge(lo, hi, bins, i);
        if next <= previous {
            return refuse(format!("{bins} bins between {lo} and {hi} are narrower than float precision; use fewer"));
        }
        previous = next;
    }
    Ok(())
}

fn edge(lo: f64, hi: f64, bins: u32, i: u32) -> f64 {
    if i == bins { hi } else { lo + (hi - lo) * (f64::from(i) / f64::from(bins)) }
}

impl Histogram {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.edges) + size_of_val(&*self.counts)
    }

    /// Creates an empty histogram. The arguments must have passed [`check`].
    pub(super) fn new(lo: f64, hi: f64, bins: u32) -> Self {
        Self {
            edges: (0..=bins).map(|i| edge(lo, hi, bins, i)).collect(),
            bins_per_unit: f64::from(bins) / (hi - lo),
            counts: vec![0; bins as usize],
            under: 0,
            over: 0,
            nan: 0,
        }
    }

    pub(super) fn push<M: Mask>(&mut self, values: &[f64], mask: M) {
        let bins = self.counts.len();
        let last = bins - 1;
        let (lo, hi) = (self.edges[0], self.edges[bins]);
        let mut near = [0; CHUNK];
        // The counts of values below the range, values above the range, and NaN. `bins_near` assigns these three cases,
        // in this order, the bin numbers after the last bin.
        let mut outside = [0_u64; 3];
        for (p, chunk) in values.chunks(CHUNK).enumerate() {
            // The cast of `last` is lossless, because a histogram has at most `BINS_MAX` bins, far below 2^32.
            kernels::bins_near(chunk, &mut near, (lo, hi), self.bins_per_unit, last as u32);
            for ((x, near), i) in chunk.iter().zip(near).zip(0_usize..) {
                let counts = M::DENSE || mask.valid(p * CHUNK + i);
                let mut bin = near as usize;
                if bin > last {
                    if let Some(outside) = outside.get_mut(bin - bins) {
                        *outside += u64::from(counts);
                    }
                    continue;
                }
                // Rounding puts a few values in a neighbouring bin, so correct the bin number by comparing the value
                // with the bin's edges.
                while *x < self.edges[bin] {
                    bin -= 1;
                }
                while *x >= self.edges[bin + 1] && bin < last {
                    bin += 1;
                }
                self.counts[bin] = self.counts[bin].wrapping_add(u64::from(counts));
            }
        }
        for (total, more) in [&mut self.under, &mut self.over, &mut self.nan].into_iter().zip(outside) {
            *total = total.wrapping_add(more);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.counts.iter_mut().zip(&other.counts) {
            *mine = mine.saturating_add(*theirs);
        }
        self.under = self.under.saturating_add(other.under);
        self.over = self.over.saturating_add(other.over);
        self.nan = self.nan.saturating_add(other.nan);
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "edges": self.edges, "counts": self.counts, "under": self.under, "over": self.over, "nan": self.nan,
        })
    }

    pub(super) fn to_repr(&self) -> HistogramRepr {
        HistogramRepr { counts: self.counts.clone(), under: self.under, over: self.over, nan: self.nan }
    }

    /// Restores the counts from a partial. Returns `None` if the partial has a different number of bins.
    pub(super) fn with_repr(self, repr: HistogramRepr) -> Option<Self> {
        let fits = repr.counts.len() == self.counts.len();
        fits.then_some(Self { counts: repr.counts, under: repr.under, over: repr.over, nan: repr.nan, ..self })
    }
}

fn bounded_bins<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<u64>, D::Error> {
    bounded::<_, _, { BINS_MAX as usize }>(d)
}
