//! Prefetching of groups. Rows reach their groups in random order, so each would stall on memory once the groups exceed
//! the cache (Chen et al., "Improving hash join performance through prefetching", 2004).

use quipu_kernel::prefetch::prefetch_line;

/// The prefetch distance, in rows.
pub(super) const ROWS_AHEAD: usize = 16;
/// Bytes that fit in the nearest caches alongside a block.
const CACHED_BYTES_MAX: usize = 64 << 10;

pub(super) fn is_beyond_cache<T>(all: &[T]) -> bool {
    size_of_val(all) > CACHED_BYTES_MAX
}

/// Prefetches the first and the last byte of a value.
#[inline(always)]
pub(super) fn prefetch<T>(value: &T) {
    let first = std::ptr::from_ref(value).addr();
    prefetch_line(first);
    prefetch_line(first.wrapping_add(size_of::<T>().saturating_sub(1)));
}
