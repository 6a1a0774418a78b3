//! A per-thread pool of page buffers. Reuse pays, because zeroing a new buffer and handling its page faults takes as
//! long as reading data into it.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// Minimum size of a pooled buffer. Smaller buffers are cheap to allocate.
const REUSED_BYTES_MIN: usize = 32 * 1024;
/// Maximum total size of the unused buffers that a thread keeps: enough for two pages of a million numbers each.
const IDLE_BYTES_MAX: usize = 20 << 20;
/// Capacities are powers of two up to this size, and then its multiples.
const CAPACITY_STEP_BYTES: usize = 512 * 1024;

/// Unused buffers. The most recently used buffer, which may still be in the CPU cache, is last. No thread waits for the
/// lock, because its holder may not exist in a forked process.
type IdleBuffers = Mutex<Vec<Vec<u8>>>;

thread_local! {
    static IDLE: Arc<IdleBuffers> = Arc::default();
}

/// A buffer that returns to the thread that filled it. Shards pass pages to their neighbours, often in one direction,
/// so one thread would otherwise keep allocating.
struct ReusedBuffer {
    bytes: Vec<u8>,
    pool: Weak<IdleBuffers>,
}

/// Returns a buffer of `len` bytes that `fill` has written. `fill` must overwrite every byte or fail, because a reused
/// buffer may still contain another page, possibly from another job.
pub(super) fn filled<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Bytes, E> {
    if !(REUSED_BYTES_MIN..=IDLE_BYTES_MAX / 2).contains(&len) {
        let mut bytes = vec![0; len];
        return fill(&mut bytes).map(|()| bytes.into());
    }
    // Few different capacities let all columns share the buffers. Bytes that no page has needed stay untouched.
    let size = len.next_multiple_of(len.next_power_of_two().min(CAPACITY_STEP_BYTES));
    let fits = |buffer: &Vec<u8>| (size..=size + size / 4).contains(&buffer.capacity());
    let mut buffer = IDLE.with(|pool| {
        let idle = pool.try_lock().and_then(|mut idle| idle.iter().rposition(fits).map(|at| idle.remove(at)));
        ReusedBuffer { bytes: idle.unwrap_or_else(|| Vec::with_capacity(size)), pool: Arc::downgrade(pool) }
    });
    buffer.bytes.resize(len.max(buffer.bytes.len()), 0);
    fill(&mut buffer.bytes[..len])?;
    Ok(Bytes::from_owner(buffer).slice(..len))
}

impl AsRef<[u8]> for ReusedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ReusedBuffer {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.upgrade()
            && let Some(mut idle) = pool.try_lock()
        {
            idle.push(std::mem::take(&mut self.bytes));
            while idle.iter().map(Vec::capacity).sum::<usize>() > IDLE_BYTES_MAX {
                idle.remove(0);
            }
        }
    }
}

#[test]
fn buffer_returns_to_the_thread_that_filled_it() {
    let page = filled(50_000, |bytes| std::io::Read::read_exact(&mut std::io::repeat(7), bytes)).unwrap();
    std::thread::spawn(move || drop(page)).join().unwrap();
    assert_eq!(filled(60_000, |bytes| Err(bytes[0])), Err(7));
}
