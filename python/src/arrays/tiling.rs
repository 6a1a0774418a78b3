//! Broadcasts the shapes of arrays, orders the axes as they lie in memory, and cuts the elements into rectangular tiles
//! that fit in the cache.

use super::{BorrowedArray, PerAxis};

/// The number of elements of a tile that is copied or read more than once.
const TILE_ROWS: usize = 4096;
/// The number of elements of a tile that is read and written once, in place.
const STREAMED_TILE_ROWS: usize = 1 << 14;
/// The minimum extent of the innermost axis at which calling compiled code per line is faster than copying the tile.
const LINE_ROWS_MIN: usize = 64;
/// If the innermost axis is at least this long, tiles are one-dimensional, so that they can be read in place.
const RUN_ROWS_MIN: usize = 512;
/// If an array is contiguous along another axis than the innermost, a tile has this extent along that axis, so that it
/// uses whole cache lines of both orders.
const TRANSPOSED_EXTENT: usize = 32;
/// The number of elements of a transposed tile. The other arrays need long runs along the innermost axis. The run
/// length is not a power of two, so that the copied lines fall into different cache sets.
const TRANSPOSED_TILE_ROWS: usize = 496 * TRANSPOSED_EXTENT;
/// If tiles divide the innermost axis, their extent is a multiple of this, so that vector loops have no remainder.
const EXTENT_MULTIPLE: usize = 16;

/// The broadcast shape of some arrays, and the order in which its axes are traversed.
pub(crate) struct LoopOrder {
    shape: PerAxis<usize>,
    /// The axes that are longer than 1, innermost first. They are numbered from the last.
    axes: PerAxis<usize>,
    pub(crate) rows: usize,
}

impl LoopOrder {
    /// Chooses the order of the majority of `inputs` and `out`, and row-major order on a tie. Returns `None` if the
    /// inputs cannot be broadcast, or `out` has another shape.
    pub(crate) fn new(inputs: &[&BorrowedArray], out: Option<&BorrowedArray>) -> Option<Self> {
        let rank = inputs.iter().map(|input| input.shape().len()).max()?;
        let mut shape = PerAxis::from_elem(1, rank);
        for input in inputs {
            for (len, own) in shape.iter_mut().rev().zip(input.shape().iter().rev()) {
                if *len != *own && *len != 1 && *own != 1 {
                    return None;
                }
                *len = (*len).max(*own);
            }
        }
        if out.is_some_and(|out| out.shape() != &shape[..]) {
            return None;
        }
        let rows = shape.iter().try_fold(1_usize, |rows, len| rows.checked_mul(*len))?;
        let votes_for_inside = |axis: usize, other: usize| -> isize {
            let strides = inputs.iter().chain(&out).map(|array| (array.stride(axis).abs(), array.stride(other).abs()));
            strides.filter(|(own, other)| *own != 0 && *other != 0).map(|(own, other)| (other - own).signum()).sum()
        };
        // Use an insertion sort, because the arrays' majority votes on pairs of axes need not form a total order.
        let mut axes = PerAxis::new();
        for axis in (0..rank).filter(|axis| shape[rank - 1 - axis] > 1) {
            let position = axes.iter().position(|other| votes_for_inside(axis, *other) > 0);
            axes.insert(position.unwrap_or(axes.len()), axis);
        }
        Some(Self { shape, axes, rows })
    }

    pub(super) fn shape(&self) -> &[usize] {
        &self.shape
    }

    /// Returns the index of `axis` in the shape.
    fn dimension(&self, axis: usize) -> usize {
        self.shape.len() - 1 - axis
    }

    pub(crate) fn is_row_major(&self) -> bool {
        self.axes.is_sorted()
    }

    /// Returns the strides of an array that is contiguous in this order.
    pub(super) fn dense_strides(&self, element_bytes: usize) -> PerAxis<usize> {
        let mut strides = PerAxis::from_elem(element_bytes, self.shape.len());
        let mut stride = element_bytes;
        for dimension in self.axes.iter().map(|axis| self.dimension(*axis)) {
            strides[dimension] = stride;
            stride = stride.saturating_mul(self.shape[dimension]);
        }
        strides
    }

    /// Converts an element's position in this order to its position in row-major order.
    fn row_major(&self, mut position: usize) -> usize {
        let mut row = 0;
        for dimension in self.axes.iter().map(|axis| self.dimension(*axis)) {
            row += position % self.shape[dimension] * self.shape[dimension + 1..].iter().product::<usize>();
            position /= self.shape[dimension];
        }
        row
    }
}

/// Adjacent axes of a [`LoopOrder`] along which each array has a constant stride.
#[derive(Clone, Copy)]
pub(super) struct MergedAxis {
    /// The innermost of these axes.
    pub(super) source: usize,
    pub(super) len: usize,
    /// The extent of each tile but the last.
    pub(super) extent: usize,
}

impl MergedAxis {
    pub(super) fn tiles(&self) -> usize {
        self.len.div_ceil(self.extent)
    }
}

/// A partition of a shape into tiles. Tiles, and the elements within a tile, are numbered in the loop order.
pub(crate) struct Tiling<'a> {
    pub(crate) order: &'a LoopOrder,
    /// At least one axis, innermost first.
    pub(super) axes: PerAxis<MergedAxis>,
    /// The number of inner axes in a run: the part of a tile that one call of compiled code evaluates.
    pub(super) run_axes: usize,
}

pub(crate) struct ArrayTile {
    pub(crate) origin: PerAxis<usize>,
    pub(super) extents: PerAxis<usize>,
    pub(crate) rows: usize,
}

impl<'a> Tiling<'a> {
    /// Divides `arrays` into tiles of up to about `rows_max` elements. Set `streams` if each element in native byte
    /// order is accessed only once and in place; tiles may then be larger than the CPU cache.
    pub(crate) fn new(order: &'a LoopOrder, arrays: &[&BorrowedArray], rows_max: usize, streams: bool) -> Self {
        let mut axes = merged_axes(order, arrays);
        let inner = axes[0];
        let mut rows =
            if streams && arrays.iter().all(|array| !array.is_swapped) { STREAMED_TILE_ROWS } else { TILE_ROWS };
        let transposed = arrays.iter().find_map(|array| {
            let strides = axes.iter().map(|axis| array.stride(axis.source).abs()).enumerate();
            let (index, stride) = strides.filter(|(_, stride)| *stride != 0).min_by_key(|(_, stride)| *stride)?;
            (stride < array.stride(inner.source).abs()).then_some(index)
        });
        if let Some(index) = transposed {
            axes[index].extent = axes[index].len.min(TRANSPOSED_EXTENT);
            rows = TRANSPOSED_TILE_ROWS;
        } else if inner.len >= RUN_ROWS_MIN {
            rows = rows.min(inner.len);
        } else {
            rows = TILE_ROWS;
        }
        for index in 0..axes.len() {
            let others = axes.iter().map(|axis| axis.extent).product::<usize>() / axes[index].extent;
            let axis = &mut axes[index];
            let tiles = axis.len.div_ceil((rows.min(rows_max) / others).max(axis.extent));
            let multiple = if index == 0 { EXTENT_MULTIPLE } else { 1 };
            axis.extent = axis.len.div_ceil(tiles).next_multiple_of(multiple).min(axis.len);
        }
        let run_axes = if axes[0].extent >= LINE_ROWS_MIN { 1 } else { axes.len() };
        Self { order, axes, run_axes }
    }

    pub(crate) fn count(&self) -> usize {
        self.axes.iter().map(MergedAxis::tiles).product()
    }

    #[inline(always)]
    pub(crate) fn tile(&self, mut index: usize) -> ArrayTile {
        let mut tile = ArrayTile { origin: PerAxis::new(), extents: PerAxis::new(), rows: 1 };
        for axis in &self.axes {
            let start = index % axis.tiles() * axis.extent;
            let extent = axis.extent.min(axis.len - start);
            tile.origin.push(start);
            tile.extents.push(extent);
            tile.rows *= extent;
            index /= axis.tiles();
        }
        tile
    }

    /// Returns whether each tile has consecutive elements of the loop order.
    pub(super) fn is_sequential(&self) -> bool {
        self.axes.iter().skip_while(|axis| axis.extent == axis.len).skip(1).all(|axis| axis.extent == 1)
    }

    pub(crate) fn run_rows(&self, tile: &ArrayTile) -> usize {
        tile.extents[..self.run_axes].iter().product()
    }

    /// Moves `position` from the origin of one run of `tile` to that of the next.
    pub(crate) fn next_run(&self, tile: &ArrayTile, position: &mut [usize]) {
        for (axis, index) in position.iter_mut().enumerate().skip(self.run_axes) {
            *index += 1;
            if *index < tile.origin[axis] + tile.extents[axis] {
                return;
            }
            *index = tile.origin[axis];
        }
    }

    /// Returns the row number of a tile's element: its index in the flattened result.
    pub(crate) fn row(&self, tile: &ArrayTile, mut element: usize) -> u64 {
        let (mut position, mut stride) = (0, 1);
        for ((axis, start), extent) in self.axes.iter().zip(&tile.origin).zip(&tile.extents) {
            position += (start + element % extent) * stride;
            element /= extent;
            stride *= axis.len;
        }
        self.order.row_major(position) as u64
    }
}

fn merged_axes(order: &LoopOrder, arrays: &[&BorrowedArray]) -> PerAxis<MergedAxis> {
    let mut axes = PerAxis::<MergedAxis>::new();
    for &source in &order.axes {
        let len = order.shape[order.dimension(source)];
        let continues = |inner: &MergedAxis| {
            arrays.iter().all(|array| array.stride(source) == array.stride(inner.source) * inner.len.cast_signed())
        };
        match axes.last_mut() {
            Some(inner) if continues(inner) => inner.len *= len,
            _ => axes.push(MergedAxis { source, len, extent: 1 }),
        }
    }
    if axes.is_empty() {
        axes.push(MergedAxis { source: 0, len: 1, extent: 1 });
    }
    axes
}
