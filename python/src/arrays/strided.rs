//! Reads and writes the tiles of an array: in place if a tile is contiguous, and otherwise through a buffer.

#![allow(unsafe_code, reason = "the buffer protocol gives pointers")]

use super::dtype::convert;
use super::{ArrayTile, BorrowedArray, Dtype, PerAxis, Tiling, bytes_of};
use bytemuck::{cast_slice, cast_slice_mut};
use multiversion::multiversion;
use quipu_calc::engine::ElementFormat;
use quipu_kernel::prefetch::{LINE_BYTES, prefetch_line};
use std::ptr::NonNull;

/// A copy's inner loop runs along an axis of at least this extent, if there is one.
const INNER_EXTENT_MIN: usize = 7;
/// After a tile is copied, this many cache lines of the next are loaded while the formula runs.
const PREFETCHED_LINES: usize = 32;
/// Runs count as scattered if they are at most this long, and further apart than this.
const SCATTERED_BYTES: usize = 512;
/// The prefetch distance for scattered runs, counted in runs.
const PREFETCHED_RUNS: isize = 16;

/// The copied and the widened elements of one tile of one array.
#[derive(Default)]
pub(crate) struct TileBuffer {
    copied: Vec<u64>,
    widened: Vec<u64>,
    /// The address and extents of the copied tile. Consecutive tiles of a broadcast array are often the same.
    source: Option<(usize, PerAxis<usize>)>,
}

impl TileBuffer {
    /// Must be called before the buffer is used for another array or value.
    pub(crate) fn invalidate(&mut self) {
        self.source = None;
    }

    /// Returns `rows` copies of `value`.
    pub(crate) fn repeat(&mut self, value: u64, rows: usize) -> &[u64] {
        let bits = cast_slice_mut(bytes_of(&mut self.copied, rows * size_of::<u64>()));
        if self.source.as_ref().is_none_or(|(_, extents)| extents[0] < rows) {
            bits.fill(value);
            self.source = Some((0, PerAxis::from_slice(&[rows])));
        }
        bits
    }
}

/// An array with its strides along the axes of a [`Tiling`].
pub(crate) struct TiledArray<'a> {
    array: &'a BorrowedArray,
    strides: PerAxis<isize>,
}

impl<'a> TiledArray<'a> {
    /// # Safety
    /// `tiling` must have been made for `array`, or for one of the same shape and order. All tiles that are passed to
    /// the result must come from `tiling`.
    pub(crate) unsafe fn new(array: &'a BorrowedArray, tiling: &Tiling<'_>) -> Self {
        Self { array, strides: tiling.axes.iter().map(|axis| array.stride(axis.source)).collect() }
    }

    pub(crate) fn dtype(&self) -> Dtype {
        self.array.dtype
    }

    /// Returns the format of each run, or `None` if compiled code needs a copy of the tile.
    pub(crate) fn run_format(&self, tiling: &Tiling<'_>) -> Option<ElementFormat> {
        let format = ElementFormat { stride: self.strides[0], ..self.dtype().format() };
        // The stride that the next axis needs in order to extend the run; `None` after an axis that tiles divide.
        let mut continuing = Some(format.stride);
        for (index, (axis, &stride)) in tiling.axes.iter().zip(&self.strides).enumerate() {
            let is_transposed = stride != 0 && stride.abs() < format.stride.abs();
            if axis.extent > 1 && (is_transposed || (index < tiling.run_axes && continuing != Some(stride))) {
                return None;
            }
            continuing = (axis.extent == axis.len).then(|| stride * axis.len.cast_signed());
        }
        let is_native = !self.array.is_swapped && (!format.is_slice() || self.array.is_aligned());
        (is_native && format.is_readable()).then_some(format)
    }

    fn start(&self, tile: &ArrayTile) -> *mut u8 {
        self.address(&tile.origin)
    }

    #[inline]
    pub(crate) fn address(&self, position: &[usize]) -> *mut u8 {
        let offset = position.iter().zip(&self.strides).map(|(index, stride)| index.cast_signed() * stride).sum();
        self.array.buffer.buf_ptr().cast::<u8>().wrapping_offset(offset)
    }

    /// Returns the memory of a tile that is contiguous, aligned and in native byte order.
    pub(crate) fn in_place(&self, tile: &ArrayTile) -> Option<NonNull<[u8]>> {
        if self.array.is_swapped { None } else { self.dense(tile) }
    }

    /// Like [`Self::in_place`], for either byte order.
    fn dense(&self, tile: &ArrayTile) -> Option<NonNull<[u8]>> {
        let mut bytes = self.dtype().size();
        let start = NonNull::new(self.start(tile))?;
        if start.addr().get() & (bytes - 1) != 0 {
            return None;
        }
        for (extent, stride) in tile.extents.iter().zip(&self.strides) {
            if *extent > 1 && *stride != bytes.cast_signed() {
                return None;
            }
            bytes *= extent;
        }
        Some(NonNull::slice_from_raw_parts(start, bytes))
    }

    fn prefetch_after(&self, tile: &ArrayTile) {
        let span = self.strides[0].wrapping_mul(tile.rows.cast_signed());
        let mut address = self.start(tile).addr().wrapping_add_signed(span);
        for _ in 0..PREFETCHED_LINES.min(span.unsigned_abs() / LINE_BYTES) {
            prefetch_line(address);
            address = address.wrapping_add_signed(LINE_BYTES.cast_signed() * span.signum());
        }
    }

    /// Returns the elements of a tile as 64 bits each.
    pub(crate) fn read<'b>(&'b self, tile: &ArrayTile, buffer: &'b mut TileBuffer) -> &'b [u64] {
        if self.dtype().size() == size_of::<u64>() {
            return cast_slice(self.contiguous(tile, buffer));
        }
        let (mut widened, bytes) = (std::mem::take(&mut buffer.widened), tile.rows * size_of::<u64>());
        self.dtype().widen(self.contiguous(tile, buffer), cast_slice_mut(bytes_of(&mut widened, bytes)));
        buffer.widened = widened;
        cast_slice(bytes_of(&mut buffer.widened, bytes))
    }

    /// Returns the elements of a tile, aligned and in native byte order.
    pub(crate) fn contiguous<'b>(&'b self, tile: &ArrayTile, buffer: &'b mut TileBuffer) -> &'b [u8] {
        if let Some(bytes) = self.in_place(tile) {
            // SAFETY: the exported buffer keeps the tile alive, and the callers of `write` do not write it meanwhile.
            return unsafe { bytes.as_ref() };
        }
        let (size, start) = (self.dtype().size(), self.start(tile));
        let copied = bytes_of(&mut buffer.copied, tile.rows * size);
        if buffer.source.as_ref().is_none_or(|source| source.0 != start.addr() || source.1 != tile.extents) {
            buffer.source = Some((start.addr(), PerAxis::from_slice(&tile.extents)));
            if let Some(swapped) = self.dense(tile) {
                // SAFETY: as for a tile in place.
                copy_swapped(size, unsafe { swapped.as_ref() }, copied);
            } else {
                // SAFETY: the loops cover the tile's elements in the array, and as many consecutive elements in `copied`.
                unsafe { copy(size, start, copied.as_mut_ptr(), &self.gather_loops(tile)) };
                self.swap_bytes(copied);
            }
            self.prefetch_after(tile);
        }
        copied
    }

    /// Converts `values` of the dtype `source`, and writes them to a tile. Returns false if an int does not fit.
    ///
    /// # Safety
    /// The array must be [writable](BorrowedArray::is_writable), and nothing else may access or borrow the tile's
    /// memory during the call.
    pub(crate) unsafe fn write(&self, tile: &ArrayTile, source: Dtype, values: &[u8], spare: &mut Vec<u64>) -> bool {
        assert_eq!(values.len(), tile.rows * source.size());
        let dtype = self.dtype();
        let (mut from, mut fits) = (values, true);
        if dtype != source || self.array.is_swapped {
            if let Some(mut bytes) = self.in_place(tile) {
                // SAFETY: the caller guarantees exclusive access.
                return dtype.narrow(source, values, unsafe { bytes.as_mut() });
            }
            let converted = bytes_of(spare, tile.rows * dtype.size());
            fits = dtype.narrow(source, values, converted);
            self.swap_bytes(converted);
            from = converted;
        }
        let mut loops = self.gather_loops(tile);
        loops.iter_mut().for_each(|own| std::mem::swap(&mut own.from, &mut own.to));
        // SAFETY: the loops cover the elements of `from`, and those of the tile, to which the caller has exclusive access.
        unsafe { copy(dtype.size(), from.as_ptr(), self.start(tile), &loops) };
        fits
    }

    fn swap_bytes(&self, bytes: &mut [u8]) {
        if self.array.is_swapped {
            swap_bytes(self.dtype().size(), bytes);
        }
    }

    /// Returns at least two nested loops, innermost first, that copy a tile to consecutive memory.
    fn gather_loops(&self, tile: &ArrayTile) -> PerAxis<CopyLoop> {
        let mut loops = PerAxis::<CopyLoop>::new();
        let mut to = self.dtype().size().cast_signed();
        for (&count, &from) in tile.extents.iter().zip(&self.strides).filter(|(count, _)| **count > 1) {
            match loops.last_mut() {
                Some(inner) if inner.from * inner.count.cast_signed() == from => inner.count *= count,
                _ => loops.push(CopyLoop { count, from, to }),
            }
            to *= count.cast_signed();
        }
        loops.sort_by_key(|own| (INNER_EXTENT_MIN.saturating_sub(own.count), own.from.abs()));
        loops.resize(loops.len().max(2), CopyLoop { count: 1, from: 0, to: 0 });
        loops
    }

    /// Returns whether each element has the memory of the same element of `other`.
    fn is_same_view(&self, other: &Self) -> bool {
        self.array.addresses() == other.array.addresses() && self.strides == other.strides
    }

    /// Returns whether no element of this writable array shares memory with a later element of `input`.
    pub(crate) fn trails(&self, input: &Self, tiling: &Tiling<'_>) -> bool {
        if !self.array.may_overlap(input.array) || self.is_same_view(input) {
            return true;
        }
        let ascends = self.strides[0] > 0 && self.strides.is_sorted() && tiling.is_sequential();
        let is_shifted = self.strides == input.strides && self.dtype().size() == input.dtype().size();
        ascends && is_shifted && self.array.addresses().start < input.array.addresses().start
    }

    /// Returns an upper bound on the distance between the numbers of a tile of this writable array and a tile of `input`
    /// that share memory. Returns `None` if the arrays share none.
    pub(crate) fn overlap_distance(&self, input: &Self, tiling: &Tiling<'_>) -> Option<usize> {
        if !self.array.may_overlap(input.array) {
            return None;
        }
        if self.is_same_view(input) {
            return Some(0);
        }
        let (outer, inner) = tiling.axes.split_last()?;
        let stride = self.strides[inner.len()];
        if stride == 0 || stride != input.strides[inner.len()] {
            return Some(tiling.count());
        }
        // Both arrays advance equally along the outermost axis, as in a stencil, so only nearby indexes of it overlap.
        let slab = |own: &Self| own.array.span(inner.iter().map(|axis| axis.len).zip(own.strides.iter().copied()));
        let (own, other) = (slab(self), slab(input));
        let indexes = ((own.end - other.start).max(other.end - own.start) - 1) / stride;
        Some((indexes.unsigned_abs().div_ceil(outer.extent) + 1) * (tiling.count() / outer.tiles()) - 1)
    }
}

/// A loop of a copy, with its strides in bytes.
#[derive(Clone, Copy)]
struct CopyLoop {
    count: usize,
    from: isize,
    to: isize,
}

/// Copies elements of `size` bytes in at least two nested loops, innermost first.
///
/// # Safety
/// Each element that the loops reach must be readable at `from` and writable at `to`, and the two must not overlap.
#[multiversion(targets("x86_64+avx2"))]
unsafe fn copy(size: usize, from: *const u8, to: *mut u8, loops: &[CopyLoop]) {
    let [inner, outer, ref others @ ..] = *loops else { unreachable!("a copy has two loops") };
    for mut plane in 0..others.iter().map(|own| own.count).product::<usize>() {
        let (mut from, mut to) = (from, to);
        for own in others {
            let index = (plane % own.count).cast_signed();
            (from, to) = (from.wrapping_offset(index * own.from), to.wrapping_offset(index * own.to));
            plane /= own.count;
        }
        // SAFETY: the plane is a part of the caller's elements.
        unsafe {
            match size {
                1 => copy_plane::<u8>(from, to, inner, outer),
                2 => copy_plane::<u16>(from, to, inner, outer),
                4 => copy_plane::<u32>(from, to, inner, outer),
                _ => copy_plane::<u64>(from, to, inner, outer),
            }
        }
    }
}

/// # Safety
/// As for [`copy`].
#[inline(always)]
unsafe fn copy_plane<T: Copy>(mut from: *const u8, mut to: *mut u8, inner: CopyLoop, outer: CopyLoop) {
    let size = size_of::<T>().cast_signed();
    // The processor does not predict short runs that are far apart, as in a transposition.
    let run_bytes = inner.count * size_of::<T>();
    let is_scattered = |inner: isize, outer: isize| {
        inner == size && run_bytes <= SCATTERED_BYTES && outer.unsigned_abs() > SCATTERED_BYTES
    };
    let scattered = [is_scattered(inner.from, outer.from), is_scattered(inner.to, outer.to)];
    for _ in 0..outer.count {
        if scattered != [false; 2] {
            let (start, stride) = if scattered[0] { (from.addr(), outer.from) } else { (to.addr(), outer.to) };
            let start = start.wrapping_add_signed(stride.wrapping_mul(PREFETCHED_RUNS));
            for line in 0..(start % LINE_BYTES + run_bytes).div_ceil(LINE_BYTES) {
                prefetch_line(start.wrapping_add(line * LINE_BYTES));
            }
        }
        // SAFETY: each branch copies the elements of `inner`. Constant strides let the compiler vectorise the loop.
        unsafe {
            match (inner.from, inner.to) {
                strides if strides == (size, size) => to.copy_from_nonoverlapping(from, inner.count * size_of::<T>()),
                strides if strides == (0, size) => copy_run::<T>(from, 0, to, size, inner.count),
                strides if strides == (-size, size) => copy_run::<T>(from, -size, to, size, inner.count),
                strides if strides == (2 * size, size) => copy_run::<T>(from, 2 * size, to, size, inner.count),
                _ => copy_run::<T>(from, inner.from, to, inner.to, inner.count),
            }
        }
        (from, to) = (from.wrapping_offset(outer.from), to.wrapping_offset(outer.to));
    }
}

/// # Safety
/// As for [`copy`].
#[inline(always)]
unsafe fn copy_run<T: Copy>(from: *const u8, from_stride: isize, to: *mut u8, to_stride: isize, count: usize) {
    for index in 0..count.cast_signed() {
        // SAFETY: the caller guarantees that both elements exist. They need not be aligned.
        unsafe {
            let value = from.offset(index.wrapping_mul(from_stride)).cast::<T>().read_unaligned();
            to.offset(index.wrapping_mul(to_stride)).cast::<T>().write_unaligned(value);
        }
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn swap_bytes(size: usize, bytes: &mut [u8]) {
    match size {
        2 => cast_slice_mut(bytes).iter_mut().for_each(|own: &mut u16| *own = own.swap_bytes()),
        4 => cast_slice_mut(bytes).iter_mut().for_each(|own: &mut u32| *own = own.swap_bytes()),
        8 => cast_slice_mut(bytes).iter_mut().for_each(|own: &mut u64| *own = own.swap_bytes()),
        _ => {}
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn copy_swapped(size: usize, from: &[u8], to: &mut [u8]) {
    match size {
        2 => convert(from, to, u16::swap_bytes),
        4 => convert(from, to, u32::swap_bytes),
        8 => convert(from, to, u64::swap_bytes),
        _ => to.copy_from_slice(from),
    }
}
