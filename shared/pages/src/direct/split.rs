//! Decodes `BYTE_STREAM_SPLIT`, which stores the first bytes of all values, then their second bytes, and so on.

use super::hybrid::Damaged;
use bytes::Bytes;
use multiversion::multiversion;

#[derive(Clone)]
pub(super) struct SplitDecoder {
    bytes: Bytes,
    width: usize,
    /// The index of the next value.
    next: usize,
}

impl SplitDecoder {
    /// Creates a decoder of values of `width` bytes.
    pub(super) fn new(bytes: Bytes, width: usize) -> Option<Self> {
        (width > 0 && bytes.len().is_multiple_of(width)).then_some(Self { bytes, width, next: 0 })
    }

    /// Consumes `count` values. Replaces `out` with the plain encoding of those at the offsets `picks`, or of all.
    pub(super) fn read(&mut self, count: usize, picks: Option<&[u32]>, out: &mut Vec<u8>) -> Result<(), Damaged> {
        let (width, len, values) = (self.width, self.bytes.len() / self.width, self.next..self.next + count);
        if values.end > len {
            return Err(Damaged);
        }
        self.next = values.end;
        let stream = |byte: usize| &self.bytes[byte * len..][values.clone()];
        out.resize(picks.map_or(count, <[u32]>::len) * width, 0);
        match (picks, width) {
            (None, 4) => interleave_4(std::array::from_fn(stream), out.as_chunks_mut().0),
            (None, 8) => interleave_8(std::array::from_fn(stream), out.as_chunks_mut().0),
            _ => {
                for (byte, stream) in (0..width).map(stream).enumerate() {
                    for (index, out) in out.chunks_exact_mut(width).enumerate() {
                        out[byte] = stream[picks.map_or(index, |picks| picks[index] as usize)];
                    }
                }
            }
        }
        Ok(())
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn interleave_4(streams: [&[u8]; 4], out: &mut [[u8; 4]]) {
    let streams = streams.map(|stream| &stream[..out.len()]);
    for index in 0..out.len() {
        out[index] = (0..4).fold(0, |word, byte| word | u32::from(streams[byte][index]) << (8 * byte)).to_le_bytes();
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn interleave_8(streams: [&[u8]; 8], out: &mut [[u8; 8]]) {
    let streams = streams.map(|stream| &stream[..out.len()]);
    for index in 0..out.len() {
        out[index] = (0..8).fold(0, |word, byte| word | u64::from(streams[byte][index]) << (8 * byte)).to_le_bytes();
    }
}
