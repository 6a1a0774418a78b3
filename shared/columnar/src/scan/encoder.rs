//! Dictionary-encodes Arrow strings that repeat. That costs less than copying them, and groups and tests of text then
//! work on the codes.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, GenericStringArray, OffsetSizeTrait, StringViewArray, UInt16Array};
use arrow_buffer::NullBufferBuilder;
use arrow_schema::DataType;
use quipu_spec::block::TextList;
use std::hash::{BuildHasher, RandomState};

/// The largest dictionary that a shard keeps for a column.
pub(super) const DICTIONARY_BYTES_MAX: usize = 1 << 20;
/// Blocks of longer strings may have to be split by their size.
const TEXT_BYTES_MAX: usize = 256;
const ENTRIES_MAX: usize = 50_000;
const SLOTS: usize = 1 << 17;
/// Adding an entry costs as much as copying about this many strings.
const ROWS_PER_ENTRY_MIN: usize = 12;
/// The repeats among this many leading rows predict the number of entries.
const SAMPLE_ROWS: usize = 2048;
/// The length of the longest string that fits in its view.
const INLINE_BYTES_MAX: usize = 12;

/// A key is a short string with padding, or a hash with this mark. UTF-8 has neither its top byte nor that of `NO_KEY`.
const HASHED: u128 = 0xfe << 120;
const NO_KEY: u128 = 0xfd << 120;
/// The padding for each length of a short string.
const PADDINGS: [u128; 16] = {
    let (mut paddings, mut len) = ([0; 16], 0);
    while len < 16 {
        paddings[len] = u128::MAX << (8 * len);
        len += 1;
    }
    paddings
};

/// Returns a dictionary and each row's index in it, or `None` unless `parts` are short strings that mostly repeat.
pub(super) fn encode(parts: &[ArrayRef]) -> Option<(TextList, UInt16Array)> {
    let rows: usize = parts.iter().map(Array::len).sum();
    if rows < 4 * SAMPLE_ROWS {
        return None;
    }
    let mut encoder = TextEncoder::new(ENTRIES_MAX.min(rows / ROWS_PER_ENTRY_MIN));
    let sampled = SAMPLE_ROWS.min(parts[0].len());
    encoder.push(&parts[0].slice(0, sampled), &mut vec![0; sampled])?;
    // Among m of n equally frequent strings, about m^2 / 2n repeat.
    if sampled - encoder.dictionary.len() < sampled.pow(2) / (2 * encoder.entries_max + sampled) {
        return None;
    }
    let (mut codes, mut nulls) = (vec![0; rows], NullBufferBuilder::new(rows));
    let mut space = &mut codes[..];
    for part in parts {
        encoder.push(part, space.split_off_mut(..part.len())?)?;
        match part.nulls() {
            Some(own) => nulls.append_buffer(own),
            None => nulls.append_n_non_nulls(part.len()),
        }
    }
    Some((encoder.dictionary, UInt16Array::new(codes.into(), nulls.finish())))
}

/// A hash table with linear probing. It is so sparse that the first probe is predictable.
struct TextEncoder {
    /// Random, so that no input can be crafted to cause collisions.
    seed: u128,
    /// Indexes into `keys`; 0 in a free slot.
    slots: Vec<u16>,
    /// `NO_KEY`, and then the key of each entry.
    keys: Vec<u128>,
    dictionary: TextList,
    entries_max: usize,
}

#[inline(always)]
fn mixed(bits: u128) -> u64 {
    let product = u128::from(bits as u64) * (bits >> 64);
    product as u64 ^ (product >> 64) as u64
}

#[inline(always)]
fn slot_of(key: u128, seed: u128) -> usize {
    (mixed(key ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

/// Returns the last 16 bytes of a string, or all bytes of a shorter one.
#[inline(always)]
fn last_word(text: &[u8]) -> u128 {
    match (text.last_chunk(), text.first_chunk().zip(text.last_chunk())) {
        (Some(word), _) => u128::from_le_bytes(*word),
        (None, Some((low, high))) => u128::from(u64::from_le_bytes(*high)) << 64 | u128::from(u64::from_le_bytes(*low)),
        (None, None) => text.iter().fold(0, |word, byte| word << 8 | u128::from(*byte)),
    }
}

#[inline(always)]
fn hashed_key(text: &[u8], seed: u128) -> u128 {
    let add = |hash: u64, word: &[u8; 16]| mixed(u128::from_le_bytes(*word) ^ seed ^ u128::from(hash));
    HASHED | (text.len() as u128) << 64 | u128::from(text.as_chunks().0.iter().fold(mixed(last_word(text) ^ seed), add))
}

/// Like `known.starts_with(text)`, without a call.
#[inline(always)]
fn starts_with(known: &[u8], text: &[u8]) -> bool {
    let Some(known) = known.get(..text.len()) else { return false };
    last_word(known) == last_word(text)
        && known.as_chunks::<16>().0.iter().zip(text.as_chunks::<16>().0).all(|(a, b)| a == b)
}

impl TextEncoder {
    fn new(entries_max: usize) -> Self {
        let random = RandomState::new();
        let seed = u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1));
        Self { seed, slots: vec![0; SLOTS], keys: vec![NO_KEY], dictionary: TextList::default(), entries_max }
    }

    /// Writes the code of each row. A null gets that of the bytes that it happens to have.
    fn push(&mut self, part: &ArrayRef, codes: &mut [u16]) -> Option<()> {
        match part.data_type() {
            DataType::Utf8 => self.push_adjacent(part.as_string::<i32>(), codes),
            DataType::LargeUtf8 => self.push_adjacent(part.as_string::<i64>(), codes),
            _ => self.push_views(part.as_string_view_opt()?, codes),
        }
    }

    #[inline(never)]
    fn push_adjacent<O: OffsetSizeTrait>(&mut self, texts: &GenericStringArray<O>, codes: &mut [u16]) -> Option<()> {
        let (bytes, offsets) = (texts.value_data(), texts.value_offsets());
        let (starts, ends) = (&offsets[..codes.len()], &offsets[1..][..codes.len()]);
        let short_key = |row: usize| {
            let (start, end) = (starts[row].as_usize(), ends[row].as_usize());
            Some(PADDINGS.get(end.wrapping_sub(start))? | u128::from_le_bytes(*bytes.get(start..)?.first_chunk()?))
        };
        self.push_rows(codes, short_key, |row| bytes.get(starts[row].as_usize()..ends[row].as_usize()))
    }

    #[inline(never)]
    fn push_views(&mut self, texts: &StringViewArray, codes: &mut [u16]) -> Option<()> {
        let (views, buffers) = (&texts.views()[..codes.len()], texts.data_buffers());
        let field = |row: usize, index: u32| (views[row] >> (32 * index)) as u32 as usize;
        let text = |row: usize| match field(row, 0) {
            len @ ..=INLINE_BYTES_MAX => bytemuck::bytes_of(&views[row])[size_of::<u32>()..].get(..len),
            len => buffers.get(field(row, 2))?.get(field(row, 3)..)?.get(..len),
        };
        self.push_rows(codes, |row| (field(row, 0) <= INLINE_BYTES_MAX).then_some(views[row]), text)
    }

    #[inline(always)]
    fn push_rows<'t>(
        &mut self,
        codes: &mut [u16],
        short_key: impl Fn(usize) -> Option<u128>,
        text: impl Fn(usize) -> Option<&'t [u8]>,
    ) -> Option<()> {
        let mut row = 0;
        loop {
            // These loops make no call, so the table's fields stay in registers.
            let (seed, slots, keys) = (self.seed, &self.slots[..SLOTS], &self.keys[..]);
            let ((buffer, spans), first) = (self.dictionary.parts(), row);
            while row < codes.len()
                && let Some(key) = short_key(row)
                && let index = slots[slot_of(key, seed)]
                && keys.get(usize::from(index)) == Some(&key)
            {
                codes[row] = index.wrapping_sub(1);
                row += 1;
            }
            while row < codes.len()
                && short_key(row).is_none()
                && let own = text(row)?
                && let index = slots[slot_of(hashed_key(own, seed), seed)]
                && let Some((start, end)) = spans.get(usize::from(index).wrapping_sub(1))
                && end.wrapping_sub(*start) == own.len()
                && starts_with(&buffer.as_bytes()[*start..], own)
            {
                codes[row] = index.wrapping_sub(1);
                row += 1;
            }
            if row > first {
                continue;
            }
            let Some(code) = codes.get_mut(row) else { return Some(()) };
            *code = self.code_of(short_key(row), text(row)?)?;
            row += 1;
        }
    }

    #[inline(never)]
    fn code_of(&mut self, short_key: Option<u128>, text: &[u8]) -> Option<u16> {
        let key = short_key.unwrap_or_else(|| hashed_key(text, self.seed));
        let mut slot = slot_of(key, self.seed);
        while let Some(code) = self.slots[slot].checked_sub(1) {
            if self.keys[usize::from(code) + 1] == key
                && (short_key.is_some() || self.dictionary.get(code.into()).as_bytes() == text)
            {
                return Some(code);
            }
            slot = (slot + 1) % SLOTS;
        }
        self.insert(slot, key, text)
    }

    #[cold]
    fn insert(&mut self, slot: usize, key: u128, text: &[u8]) -> Option<u16> {
        let code = self.dictionary.len();
        if code == self.entries_max
            || text.len() > TEXT_BYTES_MAX
            || self.dictionary.memory_bytes() > DICTIONARY_BYTES_MAX
        {
            return None;
        }
        self.dictionary.push(std::str::from_utf8(text).ok()?);
        self.keys.push(key);
        self.slots[slot] = code as u16 + 1;
        Some(code as u16)
    }
}
