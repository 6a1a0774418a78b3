//! Rows reach their groups in no order. Where those are too many for the cache, each row would wait for memory; so the
//! processor is told which ones come next (Chen et al., "Improving hash join performance through prefetching", 2004).

use quipu_kernel::prefetch::prefetch_line;

/// How many rows before its use something is asked for.
pub(super) const ROWS_AHEAD: usize = 16;
/// Bytes that stay in the nearest caches beside a block.
const CACHED_BYTES_MAX: usize = 64 << 10;

pub(super) fn is_beyond_cache<T>(all: &[T]) -> bool {
    size_of_val(all) > CACHED_BYTES_MAX
}

/// Begins to bring the first and the last byte of a value into the cache.
#[inline(always)]
pub(super) fn prefetch<T>(value: &T) {
    let first = std::ptr::from_ref(value).addr();
    prefetch_line(first);
    prefetch_line(first.wrapping_add(size_of::<T>().saturating_sub(1)));
}
