//! Writes values of any length as whole cache lines.

use quipu_kernel::prefetch::LINE_BYTES;
use quipu_run::in_memory::UncachedStores;

/// The maximum number of bytes in one [`LineWriter::commit`].
pub(super) const STAGED_BYTES: usize = 2048;

/// Buffers bytes and writes them as whole cache lines. Bytes beyond the end of the output are counted but discarded.
pub(super) struct LineWriter<'a> {
    /// The unwritten part of the output, aligned to a cache line.
    out: &'a mut [[u8; LINE_BYTES]],
    staged: [u8; STAGED_BYTES + LINE_BYTES],
    /// The number of bytes appended. An incomplete last cache line is kept at the start of `staged`.
    pub(super) len: usize,
    stores: UncachedStores<'a>,
}

impl<'a> LineWriter<'a> {
    /// `out` must consist of aligned lines.
    pub(super) fn new(out: &'a mut [u8]) -> Self {
        Self { out: out.as_chunks_mut().0, staged: [0; _], len: 0, stores: UncachedStores::default() }
    }

    /// Returns the space for the next bytes.
    #[inline(always)]
    pub(super) fn space(&mut self) -> &mut [u8] {
        &mut self.staged[self.len % LINE_BYTES..][..STAGED_BYTES]
    }

    /// Appends the first `count` bytes of the space.
    #[inline(always)]
    pub(super) fn commit(&mut self, count: usize) {
        let (lines, full) = (self.staged.as_chunks_mut::<LINE_BYTES>().0, (self.len % LINE_BYTES + count) / LINE_BYTES);
        let out = self.out.split_off_mut(..full.min(self.out.len())).unwrap_or_default();
        for (to, from) in out.iter_mut().zip(&*lines) {
            self.stores.write(to, *from);
        }
        lines[0] = lines[full];
        self.len += count;
    }

    #[inline(never)]
    pub(super) fn push(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(STAGED_BYTES) {
            self.space()[..chunk.len()].copy_from_slice(chunk);
            self.commit(chunk.len());
        }
    }

    /// Completes the last line with arbitrary bytes.
    pub(super) fn finish(mut self) {
        self.commit(self.len.wrapping_neg() % LINE_BYTES);
    }
}
