//! A large dictionary of strings that stays in its page, because few of its entries are read.

use super::hybrid::Damaged;
use super::values::{append_texts, check_indexes, find_texts};
use bytes::Bytes;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Texts;

/// A dictionary with fewer entries is cheap to convert as a whole.
const ENTRIES_MIN: usize = 4096;
/// The bytes of the length that precedes each string.
const LENGTH_BYTES: usize = 4;

pub(super) struct StoredTexts {
    pub(super) bytes: Bytes,
    /// The offset of each entry, followed by the end of the last.
    offsets: Vec<u32>,
    /// The length of the longest entry.
    pub(super) longest: usize,
}

impl StoredTexts {
    /// Locates `count` plain-encoded strings. Returns `None` if they are few or damaged.
    pub(super) fn new(bytes: &Bytes, count: usize, spans: &mut Vec<(usize, usize)>) -> Option<Self> {
        if count < ENTRIES_MIN || u32::try_from(bytes.len()).is_err() {
            return None;
        }
        let (mut offsets, mut base) = (Vec::with_capacity(count + 1), 0);
        offsets.push(0);
        for first in (0..count).step_by(BLOCK_ROWS as usize) {
            let len = find_texts(&bytes[base..], (count - first).min(BLOCK_ROWS as usize), spans).ok()?;
            offsets.extend(spans.iter().map(|(_, end)| base.wrapping_add(*end) as u32));
            base += len;
        }
        let longest = offsets.iter().zip(&offsets[1..]).map(|(start, end)| end.wrapping_sub(*start)).fold(0, u32::max);
        Some(Self { bytes: bytes.clone(), offsets, longest: longest as usize - LENGTH_BYTES })
    }

    pub(super) fn count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Appends copies of the entries at `indexes` to `texts`.
    pub(super) fn append_to(&self, texts: &mut Texts, indexes: &[u32]) -> Result<(), Damaged> {
        check_indexes(indexes, self.count())?;
        let offset = |index: u32| self.offsets[index as usize] as usize;
        let spans = Vec::from_iter(indexes.iter().map(|index| (offset(*index) + LENGTH_BYTES, offset(index + 1))));
        let mut more = Texts::default();
        append_texts(&self.bytes, &spans, more.plain(), usize::MAX, |_, _| {})?;
        texts.append(&more);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a dictionary of the numbers below 5,000, followed by `last`.
    fn stored(last: &[u8]) -> Option<StoredTexts> {
        let entries = (0..5_000).map(|number| number.to_string().into_bytes()).chain([last.to_vec()]);
        let bytes = entries.flat_map(|text| (text.len() as u32).to_le_bytes().into_iter().chain(text)).collect();
        StoredTexts::new(&bytes, 5_001, &mut Vec::new())
    }

    #[test]
    fn entries_are_read_in_any_order() {
        let mut texts = Texts::default();
        stored(b"").unwrap().append_to(&mut texts, &[4_096, 0, 5_000, 4_095, 0]).unwrap();
        assert_eq!(Vec::from_iter(texts.iter()), ["4096", "0", "", "4095", "0"]);
    }

    #[test]
    fn invalid_or_missing_entry_is_an_error() {
        for index in [5_000, 5_001] {
            assert_eq!(stored(b"\xff").unwrap().append_to(&mut Texts::default(), &[index]), Err(Damaged));
        }
    }

    #[test]
    fn longest_entry_is_found() {
        assert_eq!(stored(&[b'x'; 257]).unwrap().longest, 257);
    }
}
