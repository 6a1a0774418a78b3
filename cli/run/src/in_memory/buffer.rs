//! The memory of result columns. It is recycled, because page faults cost more than a simple formula.

use arrow_buffer::Buffer;
use bytemuck::{Pod, cast_slice_mut};
use parking_lot::Mutex;
use quipu_calc::prefetch::LINE_BYTES;
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::Arc;

/// The allocator recycles smaller buffers itself.
const RECYCLED_BYTES_MIN: usize = 64 << 10;
/// The most memory that a process keeps for later results.
const SPARE_BYTES_MAX: usize = 128 << 20;

/// The unit of allocation, which is aligned for every Arrow type.
type Unit = u128;

/// No thread waits for this lock, so a forked process cannot hang on it when it frees an inherited result.
static SPARE: Mutex<SpareBuffers> = Mutex::new(SpareBuffers { buffers: VecDeque::new(), bytes: 0 });

struct SpareBuffers {
    /// The unused buffers, oldest first.
    buffers: VecDeque<Vec<Unit>>,
    bytes: usize,
}

impl SpareBuffers {
    /// Takes the newest buffer that has `len` units, or up to a quarter more.
    fn take(&mut self, len: usize) -> Option<Vec<Unit>> {
        let index = self.buffers.iter().rposition(|units| (len..=len + len / 4).contains(&units.len()))?;
        self.buffers.remove(index).inspect(|units| self.bytes -= size_of_val(&units[..]))
    }

    fn keep(&mut self, units: Vec<Unit>) {
        self.bytes += size_of_val(&units[..]);
        self.buffers.push_back(units);
        while self.bytes > SPARE_BYTES_MAX
            && let Some(oldest) = self.buffers.pop_front()
        {
            self.bytes -= size_of_val(&oldest[..]);
        }
    }
}

/// A buffer that is aligned to a cache line, and starts with arbitrary values.
pub struct ResultBuffer {
    units: Vec<Unit>,
    bytes: usize,
}

impl ResultBuffer {
    pub fn new(bytes: usize) -> Self {
        let len = (bytes + LINE_BYTES).div_ceil(size_of::<Unit>());
        let spare = if bytes < RECYCLED_BYTES_MIN { None } else { SPARE.try_lock().and_then(|mut all| all.take(len)) };
        // With a margin, the buffer also serves slightly longer results.
        Self { units: spare.unwrap_or_else(|| with_huge_pages(len + len / 32)), bytes }
    }

    pub fn values_mut<T: Pod>(&mut self) -> &mut [T] {
        let skipped = self.units.as_ptr().addr().wrapping_neg() % LINE_BYTES / size_of::<Unit>();
        &mut cast_slice_mut(&mut self.units[skipped..])[..self.bytes / size_of::<T>()]
    }

    /// Returns an Arrow buffer with these values. Its memory is recycled when its last user drops it.
    pub fn finish(mut self) -> Buffer {
        let start = NonNull::from(self.values_mut::<u8>()).cast();
        #[allow(unsafe_code, reason = "Arrow has no safe way to own another allocation")]
        // SAFETY: the vector has at least `bytes` initialised bytes, and is not used again until the buffer drops it.
        unsafe {
            Buffer::from_custom_allocation(start, self.bytes, Arc::new(self))
        }
    }
}

impl Drop for ResultBuffer {
    fn drop(&mut self) {
        if (RECYCLED_BYTES_MIN..=SPARE_BYTES_MAX).contains(&size_of_val(&self.units[..]))
            && let Some(mut spare) = SPARE.try_lock()
        {
            spare.keep(std::mem::take(&mut self.units));
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn with_huge_pages(len: usize) -> Vec<Unit> {
    vec![0; len]
}

#[cfg(target_os = "linux")]
fn with_huge_pages(len: usize) -> Vec<Unit> {
    use nix::libc::{MADV_HUGEPAGE, madvise};
    const HUGE_PAGE_BYTES: usize = 2 << 20;
    let mut units = vec![0; len];
    let start = units.as_mut_ptr().cast::<u8>();
    let skipped = start.align_offset(HUGE_PAGE_BYTES);
    let bytes = size_of_val(&units[..]).saturating_sub(skipped) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    if bytes > 0 {
        #[allow(unsafe_code, reason = "advice to the kernel")]
        // SAFETY: the range lies within the allocation, and this advice changes no contents.
        unsafe {
            madvise(start.add(skipped).cast(), bytes, MADV_HUGEPAGE);
        }
    }
    units
}
