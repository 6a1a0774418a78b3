//! Prefetches the states of groups. Rows access their groups in random order, so once the states exceed the CPU cache,
//! every row would stall on memory (Chen et al., "Improving hash join performance through prefetching", 2004).

use quipu_kernel::prefetch::prefetch_line;

/// The prefetch distance, in rows.
pub(super) const ROWS_AHEAD: usize = 16;
/// The size up to which per-group data fits in the fastest CPU caches together with a block, and so needs no
/// prefetching.
const CACHED_BYTES_MAX: usize = 64 << 10;
const CACHE_LINE_BYTES: usize = 64;

pub(super) fn is_beyond_cache<T>(all: &[T]) -> bool {
    size_of_val(all) > CACHED_BYTES_MAX
}

/// Prefetches the first and the last byte of a value.
#[inline(always)]
pub(super) fn prefetch<T>(value: &T) {
    prefetch_at(std::slice::from_ref(value), 0);
}

/// Prefetches every cache line of a value.
#[inline(always)]
pub(super) fn prefetch_whole<T>(value: &T) {
    prefetch(value);
    for line in 1..size_of::<T>().div_ceil(CACHE_LINE_BYTES) {
        prefetch_line(std::ptr::from_ref(value).addr().wrapping_add(line * CACHE_LINE_BYTES));
    }
}

/// Like [`prefetch`], for the element at an index, which may be out of bounds.
#[inline(always)]
pub(super) fn prefetch_at<T>(all: &[T], index: usize) {
    let first = all.as_ptr().wrapping_add(index).addr();
    prefetch_line(first);
    prefetch_line(first.wrapping_add(size_of::<T>().saturating_sub(1)));
}

/// Like [`prefetch_at`], for elements that never cross a cache line.
#[inline(always)]
pub(super) fn prefetch_aligned<T>(all: &[T], index: usize) {
    prefetch_line(all.as_ptr().wrapping_add(index).addr());
}

/// Prefetches the first and the last of `bytes`.
#[inline(always)]
pub(super) fn prefetch_ends(bytes: &[u8]) {
    prefetch_line(bytes.as_ptr().addr());
    prefetch_line(bytes.as_ptr_range().end.addr().wrapping_sub(1));
}
