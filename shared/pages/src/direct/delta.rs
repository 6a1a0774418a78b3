//! Decodes `DELTA_BINARY_PACKED`, in which most writers of Parquet's version 2 store ints without a dictionary,
//! and some the lengths of strings.

use super::hybrid::{Damaged, unpack, value_at};
use crate::levels::Bits;
use bytes::Bytes;
use std::ops::Range;

/// A decoder whose sums wrap at 64 bits. Their low halves are therefore also those of a 32-bit column.
#[derive(Clone, Default)]
pub(super) struct DeltaDecoder {
    bytes: Bytes,
    miniblocks: usize,
    miniblock_len: usize,
    /// The number of values that have not been read.
    left: usize,
    /// The last value that was read, or the first value if `is_at_start`.
    value: i64,
    is_at_start: bool,
    /// The minimum delta of the current block, and the offsets of the widths of its remaining miniblocks.
    least: i64,
    widths: Range<usize>,
    /// The bit offset of the next delta, its width, and the deltas that remain in its miniblock.
    bit: usize,
    width: usize,
    miniblock_left: usize,
}

impl DeltaDecoder {
    pub(super) fn new(bytes: Bytes) -> Option<Self> {
        // A page that holds only nulls may be empty.
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let mut header = Bits { bytes: &bytes, at: 0 };
        let mut count = || u32::try_from(header.varint()?).ok().map(|count| count as usize);
        let (block_len, miniblocks, left) = (count()?, count()?, count()?);
        let miniblock_len = block_len.checked_div(miniblocks)?;
        let is_valid = miniblock_len > 0 && miniblock_len.is_multiple_of(32) && miniblock_len * miniblocks == block_len;
        let (value, bit) = (header.zigzag()?, header.at as usize);
        is_valid.then(|| Self {
            bytes,
            miniblocks,
            miniblock_len,
            left,
            value,
            is_at_start: true,
            bit,
            ..Self::default()
        })
    }

    /// Returns the bytes after the encoded values. Call it before reading any.
    pub(super) fn rest(&self) -> Option<Bytes> {
        let mut end = self.clone();
        for _ in 0..self.left.saturating_sub(1).div_ceil(self.miniblock_len.max(1)) {
            end.start_miniblock()?;
            end.bit += end.miniblock_len * end.width;
        }
        (end.bit / 8 <= self.bytes.len()).then(|| self.bytes.slice(end.bit / 8..))
    }

    fn start_miniblock(&mut self) -> Option<()> {
        if self.widths.is_empty() {
            let mut header = Bits { bytes: &self.bytes, at: self.bit as u64 };
            self.least = header.zigzag()?;
            let start = header.at as usize / 8;
            (self.widths, self.bit) = (start..start + self.miniblocks, 8 * (start + self.miniblocks));
        }
        (self.width, self.miniblock_left) = (usize::from(*self.bytes.get(self.widths.next()?)?), self.miniblock_len);
        (self.width <= 64).then_some(())
    }

    /// Fills `out` with the next values. `deltas` is a temporary buffer.
    pub(super) fn read(&mut self, mut out: &mut [i64], deltas: &mut Vec<u32>) -> Result<(), Damaged> {
        self.left = self.left.checked_sub(out.len()).ok_or(Damaged)?;
        if self.is_at_start
            && let Some(first) = out.split_off_first_mut()
        {
            (*first, self.is_at_start) = (self.value, false);
        }
        while !out.is_empty() {
            if self.miniblock_left == 0 {
                self.start_miniblock().ok_or(Damaged)?;
            }
            let own = out.split_off_mut(..self.miniblock_left.min(out.len())).ok_or(Damaged)?;
            let (bytes, start, width) = (&self.bytes[..], self.bit, self.width);
            (self.bit, self.miniblock_left) = (start + own.len() * width, self.miniblock_left - own.len());
            if self.bit > 8 * bytes.len() {
                return Err(Damaged);
            }
            let (mut value, least) = (self.value, self.least);
            let mut next = |delta: u64| {
                value = value.wrapping_add(least.wrapping_add_unsigned(delta));
                value
            };
            if width <= 32 {
                deltas.resize(own.len(), 0);
                unpack(bytes, start, width, deltas);
                own.iter_mut().zip(&*deltas).for_each(|(out, delta)| *out = next((*delta).into()));
            } else {
                for (out, bit) in own.iter_mut().zip((start..).step_by(width)) {
                    let [low, high] = [value_at(bytes, bit, 32), value_at(bytes, bit + 32, width - 32)].map(u64::from);
                    *out = next(high << 32 | low);
                }
            }
            self.value = value;
        }
        Ok(())
    }
}
