//! A per-thread pool of page buffers. Zeroing a new buffer and faulting it in takes as long as reading into it.

use bytes::Bytes;
use std::cell::RefCell;

/// Minimum size of a pooled buffer. Smaller buffers are cheap to allocate.
const REUSED_BYTES_MIN: usize = 32 * 1024;
/// Maximum idle bytes per thread: two pages of a million numbers.
const IDLE_BYTES_MAX: usize = 20 << 20;

thread_local! {
    /// The idle buffers. The most recently used one, which may still be in cache, is last.
    static IDLE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

struct ReusedBuffer(Vec<u8>);

/// Returns `len` bytes written by `fill`, which must write all of them or fail: the buffer may still hold another page,
/// from any job.
pub(super) fn filled<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Bytes, E> {
    if !(REUSED_BYTES_MIN..=IDLE_BYTES_MAX / 2).contains(&len) {
        let mut bytes = vec![0; len];
        return fill(&mut bytes).map(|()| bytes.into());
    }
    // Round the size up, since the pages of a column differ slightly in length.
    let size = len.next_multiple_of(len.next_power_of_two() / 16);
    let idle =
        IDLE.with_borrow_mut(|idle| idle.iter().rposition(|buffer| buffer.len() == size).map(|at| idle.remove(at)));
    let mut buffer = ReusedBuffer(idle.unwrap_or_else(|| vec![0; size]));
    fill(&mut buffer.0[..len])?;
    Ok(Bytes::from_owner(buffer).slice(..len))
}

impl AsRef<[u8]> for ReusedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for ReusedBuffer {
    fn drop(&mut self) {
        // While the thread exits, its pool is gone, and the buffer is freed.
        let _ = IDLE.try_with(|idle| {
            let mut idle = idle.borrow_mut();
            idle.push(std::mem::take(&mut self.0));
            while idle.iter().map(Vec::len).sum::<usize>() > IDLE_BYTES_MAX {
                idle.remove(0);
            }
        });
    }
}
