//! Hints that bring memory into the cache before it is read.

use std::ops::Range;

/// The size of a cache line.
pub const LINE_BYTES: usize = 64;

/// Prefetches the cache line that contains an address, which need not be valid. Does nothing on processors other than
/// x86-64.
#[inline(always)]
pub fn prefetch_line(_address: usize) {
    #[cfg(target_arch = "x86_64")]
    #[allow(unsafe_code, reason = "a prefetch has no observable effect")]
    // SAFETY: the instruction needs SSE, which every x86-64 has, and never faults, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(std::ptr::without_provenance(_address));
    }
}

/// Prefetches the next block of some columns while math kernels compute the current block. It requests only a few cache
/// lines at a time, because a processor stalls once a few dozen requests are outstanding.
#[derive(Debug, Default)]
pub struct BlockPrefetcher {
    /// For each column, the address range that has not been prefetched yet.
    columns: Vec<Range<usize>>,
    bytes_per_row: usize,
}

impl BlockPrefetcher {
    /// Sets the columns to load, at 64 bits per row. `kernels` is the number of kernels that run over each block.
    pub fn start<'a>(&mut self, columns: impl Iterator<Item = &'a [u8]>, kernels: usize) {
        self.columns.clear();
        self.columns.extend(columns.map(<[u8]>::as_ptr_range).map(|bytes| bytes.start.addr()..bytes.end.addr()));
        self.bytes_per_row = size_of::<u64>().div_ceil(kernels.max(1));
    }

    /// Prefetches more of each column, after a kernel has computed `rows` rows. Each kernel prefetches an equal share
    /// of the next block.
    #[inline(always)]
    pub(crate) fn advance(&mut self, rows: usize) {
        for column in &mut self.columns {
            let end = column.end.min(column.start + rows * self.bytes_per_row);
            (column.start..end).step_by(LINE_BYTES).for_each(prefetch_line);
            column.start = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kernel_prefetches_its_share_of_the_next_block() {
        let (block, mut prefetcher) = ([0; 8_000], BlockPrefetcher::default());
        prefetcher.start([&block[..], &block[..80]].into_iter(), 2);
        for left in [[4_000, 0], [0, 0], [0, 0]] {
            prefetcher.advance(1_000);
            assert_eq!(Vec::from_iter(prefetcher.columns.iter().map(Range::len)), left);
        }
    }
}
