//! Maps the rows of a grid to the rows of a subgrid, which has a subset of the grid's axes.
//!
//! A *stretch* is a run of grid rows that map either to one subgrid row (a *uniform* stretch) or to consecutive subgrid
//! rows. A *series* is a run of stretches; see [`Projection::series`].

/// A set of axes, with one bit for each.
pub(super) type AxisSet = u128;

/// Subgrid axes that are adjacent in the grid, and so can be indexed as a single axis.
#[derive(Clone, Copy, Debug)]
struct AxisSpan {
    len: u64,
    /// The distance in rows between consecutive points: `stride` in the grid, and `sub_stride` in the subgrid.
    stride: u64,
    sub_stride: u64,
}

#[derive(Debug)]
pub(super) struct Projection {
    /// The spans, with the fastest-varying one first. Never empty.
    spans: Vec<AxisSpan>,
    grid_rows: u64,
    /// The length of each grid axis in the subgrid. An axis that the subgrid omits has length 1.
    pub lens: Vec<u64>,
}

impl Projection {
    /// Projects a grid whose axes have the lengths `lens` onto `axes`.
    pub(super) fn new(lens: &[u64], axes: AxisSet) -> Self {
        let (mut spans, mut own_lens) = (Vec::<AxisSpan>::new(), vec![1; lens.len()]);
        let (mut stride, mut sub_stride) = (1, 1);
        for (axis, &len) in lens.iter().enumerate().rev() {
            if axes >> axis & 1 == 1 {
                match spans.last_mut() {
                    Some(span) if span.stride * span.len == stride => span.len *= len,
                    _ => spans.push(AxisSpan { len, stride, sub_stride }),
                }
                own_lens[axis] = len;
                sub_stride *= len;
            }
            stride *= len;
        }
        if spans.is_empty() {
            spans.push(AxisSpan { len: 1, stride, sub_stride });
        }
        Self { spans, grid_rows: stride, lens: own_lens }
    }

    /// Returns the number of rows of the subgrid.
    pub(super) fn rows(&self) -> u64 {
        self.lens.iter().product()
    }

    /// Returns the subgrid's row for a row of the grid.
    pub(super) fn index(&self, row: u64) -> u64 {
        self.spans.iter().map(|span| row / span.stride % span.len * span.sub_stride).sum()
    }

    /// Returns whether all rows of a stretch map to the same row. Otherwise they map to consecutive rows.
    pub(super) fn is_uniform(&self) -> bool {
        self.spans[0].stride > 1
    }

    /// Returns the number of grid rows in one stretch.
    pub(super) fn stretch(&self) -> u64 {
        if self.is_uniform() { self.spans[0].stride } else { self.spans[0].len }
    }

    /// Returns the number of grid rows in one series. Within a series, uniform stretches map to consecutive subgrid
    /// rows, whereas non-uniform stretches all map to the same range of subgrid rows.
    pub(super) fn series(&self) -> u64 {
        if self.is_uniform() { self.spans[0].stride * self.spans[0].len } else { self.stride_after(0) }
    }

    fn stride_after(&self, span: usize) -> u64 {
        self.spans.get(span + 1).map_or(self.grid_rows, |next| next.stride)
    }

    /// Returns the candidate cache sizes in ascending order, as pairs of (subgrid rows, reads per cached row).
    pub(super) fn cache_sizes(&self) -> Vec<(u64, u64)> {
        let mut sizes = vec![(1, self.spans[0].stride)];
        for (index, span) in self.spans.iter().enumerate() {
            let rows = span.sub_stride * span.len;
            sizes.push((rows, self.stride_after(index) / rows));
        }
        sizes.dedup_by_key(|(_, reads)| *reads);
        sizes
    }
}
