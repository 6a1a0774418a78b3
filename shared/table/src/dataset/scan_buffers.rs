//! The read buffers of a [`TextScan`](super::TextScan). They are reused, which keeps them in the CPU cache and avoids
//! zeroing them.

use parking_lot::Mutex;
use std::sync::Arc;

/// Smaller buffers are not reused, so that a small file never occupies a large buffer.
const REUSED_BYTES_MIN: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct ScanBuffers(Mutex<BufferList>);

#[derive(Debug)]
struct BufferList {
    free: Vec<Vec<u8>>,
    /// The size of all buffers, free or not.
    bytes: usize,
    bytes_max: usize,
}

impl BufferList {
    fn trim(&mut self) {
        while self.bytes > self.bytes_max
            && let Some(freed) = self.free.pop()
        {
            self.bytes -= freed.len();
        }
    }
}

impl ScanBuffers {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(BufferList { free: Vec::new(), bytes: 0, bytes_max })))
    }

    /// Returns an empty buffer for about `len` bytes.
    pub(super) fn take(self: &Arc<Self>, len: usize) -> ScanBuffer {
        let bytes = if len < REUSED_BYTES_MIN { None } else { self.0.lock().free.pop() };
        ScanBuffer { bytes: bytes.unwrap_or_default(), len: 0, owner: Arc::clone(self) }
    }

    /// Returns whether the buffers in use, and `more` bytes, are within the limit.
    pub(super) fn fits(&self, more: usize) -> bool {
        let list = self.0.lock();
        list.bytes + more <= list.bytes_max + list.free.iter().map(Vec::len).sum::<usize>()
    }

    /// Frees the unused buffers now, and the others when they are dropped.
    pub(super) fn close(&self) {
        let mut list = self.0.lock();
        list.bytes_max = 0;
        list.trim();
    }
}

/// A buffer that returns to its [`ScanBuffers`] when it is dropped.
#[derive(Debug)]
pub(super) struct ScanBuffer {
    bytes: Vec<u8>,
    /// The length of the content, which is a prefix of `bytes`.
    len: usize,
    owner: Arc<ScanBuffers>,
}

impl ScanBuffer {
    /// Appends `more` arbitrary bytes, and returns them.
    pub(super) fn extend(&mut self, more: usize) -> &mut [u8] {
        self.len += more;
        if self.len > self.bytes.len() {
            // Allocate 1/16 extra, so that a slightly longer block does not force another reallocation.
            let added = self.len + self.len / 16 - self.bytes.len();
            self.bytes.reserve_exact(added);
            self.bytes.resize(self.bytes.len() + added, 0);
            let mut list = self.owner.0.lock();
            list.bytes += added;
            list.trim();
        }
        &mut self.bytes[self.len - more..self.len]
    }
}

impl AsRef<[u8]> for ScanBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Drop for ScanBuffer {
    fn drop(&mut self) {
        let mut list = self.owner.0.lock();
        if self.bytes.len() < REUSED_BYTES_MIN {
            list.bytes -= self.bytes.len();
        } else {
            list.free.push(std::mem::take(&mut self.bytes));
            list.trim();
        }
    }
}
