//! Folds a block in a fixed number of lanes, so that the result is bit-identical at every vector width.
//!
//! A row belongs to the lane given by its number modulo [`LANES`], and each lane folds its rows in order. A row without
//! a value does not change its lane.

/// The number of independent accumulators (lanes) in a fold. It is enough to fill the widest SIMD vectors in use, and
/// to hide the latency of an addition.
pub(super) const LANES: usize = 16;

/// Selects the valid rows of a block.
pub(super) trait Mask: Copy {
    /// Whether the mask always selects every row.
    const DENSE: bool;
    /// Returns the validity flags of the `c`th chunk of [`LANES`] rows.
    fn chunk(self, c: usize) -> [bool; LANES];
    /// Returns one flag per row, or `None` if the mask is dense.
    fn flags(&self) -> Option<&[bool]>;
    /// Returns whether row `i` is valid.
    fn valid(self, i: usize) -> bool;
}

/// A mask that selects every row.
#[derive(Clone, Copy)]
pub(super) struct Dense;

impl Mask for Dense {
    const DENSE: bool = true;
    #[inline(always)]
    fn chunk(self, _c: usize) -> [bool; LANES] {
        [true; LANES]
    }
    #[inline(always)]
    fn flags(&self) -> Option<&[bool]> {
        None
    }
    #[inline(always)]
    fn valid(self, _i: usize) -> bool {
        true
    }
}

/// A mask that selects the rows whose flag is true.
#[derive(Clone, Copy)]
pub(super) struct Sparse<'a>(pub(super) &'a [bool]);

impl Mask for Sparse<'_> {
    const DENSE: bool = false;
    #[inline(always)]
    fn chunk(self, c: usize) -> [bool; LANES] {
        let (chunks, rest) = self.0.as_chunks::<LANES>();
        match chunks.get(c) {
            Some(chunk) => *chunk,
            None => {
                let mut chunk = [false; LANES];
                chunk[..rest.len()].copy_from_slice(rest);
                chunk
            }
        }
    }
    #[inline(always)]
    fn flags(&self) -> Option<&[bool]> {
        Some(self.0)
    }
    #[inline(always)]
    fn valid(self, i: usize) -> bool {
        self.0[i]
    }
}

/// Adds the lanes in a fixed order, by repeatedly adding the upper half to the lower.
#[inline(always)]
pub(super) fn add(mut lanes: [f64; LANES]) -> f64 {
    let mut half = LANES / 2;
    while half > 0 {
        let (low, high) = lanes.split_at_mut(half);
        for (a, b) in low.iter_mut().zip(high) {
            *a += *b;
        }
        half /= 2;
    }
    lanes[0]
}

#[cfg(test)]
mod tests {
    use super::{Dense, Sparse, add};
    use crate::kernels::sum;

    #[test]
    fn simd_lanes_are_summed_by_adding_upper_half_to_lower() {
        let mut lanes = [0.0; 16];
        lanes[0] = 1e16;
        lanes[8] = 1.0;
        lanes[4] = -1e16;
        // (1e16 + 1) loses the 1, and then (1e16 + -1e16) is 0; another order would give 1.
        assert_eq!(add(lanes), 0.0);
    }

    #[test]
    fn masking_a_row_keeps_other_rows_in_their_simd_lanes() {
        let values: Vec<f64> = (0..100).map(|i| 1.0 / f64::from(i + 1)).collect();
        let mask: Vec<bool> = (0..100).map(|i| i % 7 != 3).collect();
        let mut lanes = [0.0; 16];
        for (i, x) in values.iter().enumerate() {
            if mask[i] {
                lanes[i % 16] += x;
            }
        }
        assert_eq!(sum(&values, Sparse(&mask)).to_bits(), add(lanes).to_bits());
        assert_eq!(sum(&values, Sparse(&[true; 100])).to_bits(), sum(&values, Dense).to_bits());
    }
}
