//! Decodes Parquet's hybrid of run-length encoding and bit packing, in which levels and dictionary indexes are stored.

use bytes::Bytes;
use multiversion::multiversion;

/// The stream is damaged, or has too few values.
#[derive(Debug, PartialEq)]
pub(super) struct Damaged;

/// A decoder of values of up to 32 bits in Parquet's hybrid of run-length encoding and bit packing.
#[derive(Clone)]
pub(super) struct Hybrid {
    bytes: Bytes,
    width: usize,
    /// The offset of the next run's header.
    next: usize,
    run: Run,
    /// The number of values left in the current run.
    left: usize,
}

#[derive(Clone, Copy)]
enum Run {
    Repeated(u32),
    /// A bit-packed run, with the bit offset of its next value.
    Packed(usize),
}

impl Hybrid {
    pub(super) fn new(bytes: Bytes, width: u8) -> Result<Self, Damaged> {
        (width <= 32)
            .then(|| Self { bytes, width: width.into(), next: 0, run: Run::Repeated(0), left: 0 })
            .ok_or(Damaged)
    }

    /// Creates a decoder of single bits without run headers, which is the plain encoding of booleans.
    pub(super) fn from_bits(bytes: Bytes) -> Self {
        Self { width: 1, next: bytes.len(), run: Run::Packed(0), left: 8 * bytes.len(), bytes }
    }

    #[inline]
    fn start_run(&mut self) -> Result<(), Damaged> {
        let mut header = 0;
        for shift in (0..35).step_by(7) {
            let byte = *self.bytes.get(self.next).ok_or(Damaged)?;
            (header, self.next) = (header | usize::from(byte & 0x7f) << shift, self.next + 1);
            if byte < 0x80 {
                break;
            }
        }
        let (count, rest) = (header >> 1, &self.bytes[self.next..]);
        let len = if header & 1 == 0 {
            let value = rest.get(..self.width.div_ceil(8)).ok_or(Damaged)?;
            (self.run, self.left) =
                (Run::Repeated(value.iter().rev().fold(0, |all, byte| all << 8 | u32::from(*byte))), count);
            value.len()
        } else {
            // The run may be shorter than declared, because some writers omit the padding of its last group of eight
            // values.
            let len = (count * self.width).min(rest.len());
            let values = if len < count * self.width { 8 * len / self.width } else { 8 * count };
            (self.run, self.left) = (Run::Packed(8 * self.next), values);
            len
        };
        self.next += len;
        Ok(())
    }

    /// Consumes `count` values. For each run that they span, calls `visit` with the index of the run's first consumed
    /// value and the number of values consumed from the run.
    #[inline(always)]
    fn runs(&mut self, count: usize, mut visit: impl FnMut(&[u8], Run, usize, usize)) -> Result<(), Damaged> {
        let mut done = 0;
        while done < count {
            if self.left == 0 {
                self.start_run()?;
            }
            let len = self.left.min(count - done);
            visit(&self.bytes, self.run, done, len);
            if let Run::Packed(bit) = &mut self.run {
                *bit += len * self.width;
            }
            (self.left, done) = (self.left - len, done + len);
        }
        Ok(())
    }

    /// If the next `count` values all belong to one repeated run of `value`, skips them and returns true.
    pub(super) fn skip_run_of(&mut self, value: u32, count: usize) -> Result<bool, Damaged> {
        if self.left == 0 && count > 0 {
            self.start_run()?;
        }
        let is_run = matches!(self.run, Run::Repeated(own) if own == value) && self.left >= count;
        self.left -= if is_run { count } else { 0 };
        Ok(is_run)
    }

    /// Consumes `count` values of one bit. Replaces the contents of `out` with whether each is zero.
    pub(super) fn read_zeros(&mut self, count: usize, out: &mut Vec<bool>) -> Result<(), Damaged> {
        /// For each byte, whether each of its bits is zero.
        static ZEROS: [[bool; 8]; 256] = {
            let (mut table, mut at) = ([[false; 8]; 256], 0);
            while at < 256 * 8 {
                table[at / 8][at % 8] = (at / 8) >> (at % 8) & 1 == 0;
                at += 1;
            }
            table
        };
        // Scattered nulls give short runs. Each is written in steps of 32 values, and the next overwrites the excess.
        const STEP: usize = 32;
        out.resize(count + STEP, false);
        self.runs(count, |bytes, run, first, len| {
            for (step, out) in out[first..].as_chunks_mut::<STEP>().0[..len.div_ceil(STEP)].iter_mut().enumerate() {
                let bits = match run {
                    Run::Repeated(value) => u32::from(value != 0).wrapping_neg(),
                    Run::Packed(bit) => value_at(bytes, bit.wrapping_add(STEP.wrapping_mul(step)), STEP),
                };
                out.copy_from_slice(bits.to_le_bytes().map(|byte| ZEROS[usize::from(byte)]).as_flattened());
            }
        })?;
        out.truncate(count);
        Ok(())
    }

    /// Consumes `count` values. Replaces the contents of `out` with the values at the ascending offsets `picks`, or
    /// with all `count` values if `picks` is `None`.
    pub(super) fn read(&mut self, count: usize, picks: Option<&[u32]>, out: &mut Vec<u32>) -> Result<(), Damaged> {
        let width = self.width;
        out.resize(picks.map_or(count, <[u32]>::len), 0);
        let Some(mut picks) = picks else {
            return self.runs(count, |bytes, run, first, len| match run {
                Run::Repeated(value) => out[first..first + len].fill(value),
                Run::Packed(bit) => unpack(bytes, bit, width, &mut out[first..first + len]),
            });
        };
        let mut out = &mut out[..];
        self.runs(count, |bytes, run, first, len| {
            let end = (first + len) as u32;
            let mut taken = 0;
            for (out, pick) in out.iter_mut().zip(picks).take_while(|(_, pick)| **pick < end) {
                *out = match run {
                    Run::Repeated(value) => value,
                    Run::Packed(bit) => value_at(
                        bytes,
                        bit.wrapping_add((*pick as usize).wrapping_sub(first).wrapping_mul(width)),
                        width,
                    ),
                };
                taken += 1;
            }
            (picks, out) = (&picks[taken..], &mut std::mem::take(&mut out)[taken..]);
        })
    }
}

#[inline(always)]
pub(super) fn value_at(bytes: &[u8], bit: usize, width: usize) -> u32 {
    let rest = bytes.get(bit / 8..).unwrap_or_default();
    let word = match rest.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    (word >> (bit % 8) & !u64::MAX.wrapping_shl(width as u32)) as u32
}

/// Fills `out` with the bit-packed values of `width` bits that start at bit offset `bit`.
pub(super) fn unpack(bytes: &[u8], mut bit: usize, width: usize, mut out: &mut [u32]) {
    let one = |out: &mut u32, bit: &mut usize| (*out, *bit) = (value_at(bytes, *bit, width), *bit + width);
    while !bit.is_multiple_of(8)
        && let Some(first) = out.split_off_first_mut()
    {
        one(first, &mut bit);
    }
    let done = 8 * unpack_groups(&bytes[bit / 8..], width, out.as_chunks_mut().0);
    bit += done * width;
    out[done..].iter_mut().for_each(|out| one(out, &mut bit));
}

/// Unpacks groups of eight values, and stops before a 64-bit load would pass the end of `bytes`. Returns the number of
/// groups unpacked.
#[multiversion(targets("x86_64+avx2"))]
fn unpack_groups(bytes: &[u8], width: usize, out: &mut [[u32; 8]]) -> usize {
    #[inline(always)]
    fn unpack_width<const WIDTH: usize>(bytes: &[u8], out: &mut [[u32; 8]]) -> usize {
        let groups = out.len().min(bytes.len().saturating_sub(8) / WIDTH);
        for (group, values) in out[..groups].iter_mut().enumerate() {
            let own = &bytes[group.wrapping_mul(WIDTH)..][..WIDTH + 8];
            *values = std::array::from_fn(|index| {
                // At a width of up to 8 bits, all eight values lie in the same 64-bit word.
                let byte = if WIDTH <= 8 { 0 } else { index * WIDTH / 8 };
                let word = own[byte..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
                (word >> (index * WIDTH - 8 * byte) & ((1 << WIDTH) - 1)) as u32
            });
        }
        groups
    }
    macro_rules! widths {
        ($($width:literal)+) => {
            match width {
                $($width => unpack_width::<$width>(bytes, out),)+
                _ => 0,
            }
        };
    }
    widths!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20)
}
