//! Advises Linux to use huge pages for the memory that glibc's allocator is about to hand out.
//!
//! A thread's arena consists of aligned heaps of [`HEAP_BYTES`], and larger blocks are mappings of their own. If glibc had
//! another layout, the advice would miss some memory, but change no contents. The tunable `glibc.malloc.hugetlb` is no
//! alternative, because it must be in the environment when the process starts.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

const HEAP_BYTES: usize = 64 << 20;
/// The start of a heap keeps small pages, so that a small job takes no more memory.
const SMALL_HEAP_BYTES: usize = 4 << 20;
/// Smaller blocks are not examined.
const BLOCK_BYTES_MIN: usize = 32 << 10;
/// A block of this size repeats the advice for its heap, which glibc may have unmapped and mapped again.
const REPEAT_BYTES_MIN: usize = 1 << 20;
/// Blocks of this size are mapped separately, unless a heap has space for them.
const MAPPED_BYTES_MIN: usize = 16 << 20;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
/// A direct-mapped cache of the heaps that have the advice, by their end addresses.
static ADVISED: [AtomicUsize; 1024] = [const { AtomicUsize::new(0) }; 1024];

#[global_allocator]
static ALLOCATOR: AdvisingAllocator = AdvisingAllocator;

struct AdvisingAllocator;

// SAFETY: every method returns what `System` returns for the same arguments.
unsafe impl GlobalAlloc for AdvisingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same contract.
        advised(layout.size(), || unsafe { System.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same contract.
        advised(layout.size(), || unsafe { System.alloc_zeroed(layout) })
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller has the same contract.
        advised(new_size, || unsafe { System.realloc(block, layout, new_size) })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same contract.
        unsafe { System.dealloc(block, layout) }
    }
}

pub(crate) fn enable() {
    // A huge page must be writable as a whole, but a heap that has used up its padding grows only by what is requested.
    // With more padding, glibc would rarely unmap a heap, and each thread would keep more freed memory.
    // SAFETY: `mallopt` takes two numbers, and is called before the process has a second thread.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN as i32);
        libc::mallopt(libc::M_TOP_PAD, (HEAP_BYTES / 2) as i32);
    }
    IS_ENABLED.store(true, Relaxed);
}

#[inline(always)]
fn advised(size: usize, allocate: impl FnOnce() -> *mut u8) -> *mut u8 {
    if size < BLOCK_BYTES_MIN || !IS_ENABLED.load(Relaxed) {
        return allocate();
    }
    let block = allocate();
    if !block.is_null() {
        advise_around(block, size);
    }
    block
}

#[inline(never)]
fn advise_around(block: *mut u8, size: usize) {
    let start = block.addr();
    if size >= MAPPED_BYTES_MIN {
        // Cover the whole mapping, because `mremap` cannot grow one that the advice has split.
        // SAFETY: `System` has just allocated the block with `malloc` or one of its relatives.
        return advise(block, start..start + unsafe { libc::malloc_usable_size(block.cast()) });
    }
    let heap_end = (start + 1).next_multiple_of(HEAP_BYTES);
    let known = &ADVISED[heap_end / HEAP_BYTES % ADVISED.len()];
    if start % HEAP_BYTES + size > SMALL_HEAP_BYTES && (size >= REPEAT_BYTES_MIN || known.load(Relaxed) != heap_end) {
        known.store(heap_end, Relaxed);
        advise(block, start..heap_end);
    }
}

/// Advises the pages of `addresses`. It fails harmlessly if some are not mapped, or if the kernel has no huge pages.
fn advise(block: *mut u8, addresses: Range<usize>) {
    // SAFETY: `sysconf` only reads a number, and this advice changes neither contents nor permissions.
    unsafe {
        let start = addresses.start & !(libc::sysconf(libc::_SC_PAGESIZE) as usize - 1);
        libc::madvise(block.with_addr(start).cast(), addresses.end - start, libc::MADV_HUGEPAGE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the mapping that holds `byte` has the advice.
    fn has_advice(byte: &u8) -> bool {
        let (maps, address) = (std::fs::read_to_string("/proc/self/smaps").unwrap(), std::ptr::from_ref(byte).addr());
        let holds = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            Some((usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?).contains(&address))
        };
        let mut lines = maps.lines().skip_while(|line| holds(line) != Some(true));
        lines.find(|line| line.starts_with("VmFlags:")).unwrap().contains(" hg")
    }

    #[test]
    fn large_heaps_and_blocks_get_huge_pages() {
        let is_supported = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        enable();
        let work = move || {
            let blocks = Vec::from_iter((0..512).map(|_| vec![1_u8; BLOCK_BYTES_MIN]));
            assert!(!has_advice(&blocks[0][0]));
            assert_eq!(has_advice(&blocks[511][0]), is_supported);
            let mut large = vec![7_u8; HEAP_BYTES];
            large.resize(2 * HEAP_BYTES, 8);
            assert_eq!(has_advice(&large[2 * HEAP_BYTES - 1]), is_supported);
            assert_eq!(large[HEAP_BYTES - 1..=HEAP_BYTES], [7, 8]);
        };
        std::thread::spawn(work).join().unwrap();
    }
}
