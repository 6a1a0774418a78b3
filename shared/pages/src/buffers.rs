//! A per-thread pool of page buffers. Reuse pays, because zeroing a new buffer and handling its page faults takes as
//! long as reading data into it.

use bytes::Bytes;
use std::cell::RefCell;

/// Minimum size of a pooled buffer. Smaller buffers are cheap to allocate.
const REUSED_BYTES_MIN: usize = 32 * 1024;
/// Maximum total size of the unused buffers that a thread keeps: enough for two pages of a million numbers each.
const IDLE_BYTES_MAX: usize = 20 << 20;

thread_local! {
    /// The thread's unused buffers. The most recently used buffer, which may still be in the CPU cache, is last.
    static IDLE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

struct ReusedBuffer(Vec<u8>);

/// Returns a buffer of `len` bytes that `fill` has written. `fill` must overwrite every byte or fail, because a reused
/// buffer may still contain another page, possibly from another job.
pub(super) fn filled<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Bytes, E> {
    if !(REUSED_BYTES_MIN..=IDLE_BYTES_MAX / 2).contains(&len) {
        let mut bytes = vec![0; len];
        return fill(&mut bytes).map(|()| bytes.into());
    }
    // Round the buffer size up, so that the pages of a column, whose lengths differ slightly, can reuse the same
    // buffer.
    let size = len.next_multiple_of(len.next_power_of_two() / 16);
    let fits = |buffer: &Vec<u8>| (len..=size + size / 4).contains(&buffer.len());
    let idle = IDLE.with_borrow_mut(|idle| idle.iter().rposition(fits).map(|at| idle.remove(at)));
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
        // If the thread is exiting, its pool no longer exists: `try_with` fails, and the buffer is simply freed.
        let _ = IDLE.try_with(|idle| {
            let mut idle = idle.borrow_mut();
            idle.push(std::mem::take(&mut self.0));
            while idle.iter().map(Vec::len).sum::<usize>() > IDLE_BYTES_MAX {
                idle.remove(0);
            }
        });
    }
}
