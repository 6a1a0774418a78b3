//! Reads text cells. A block with few distinct, short texts is dictionary-encoded, so that each of them is validated,
//! copied, and later hashed or passed to a function only once.

use crate::STRING_CELL_BYTES_MAX;
use crate::csv_record::Field;
use quipu_spec::block::{TextList, Texts};
use std::sync::Arc;

/// A text padded with zeros, whose last byte is its length.
type TextKey = [u64; 3];
const KEY_BYTES: usize = size_of::<TextKey>();
/// For each length, the mask of that many bytes at the start of a key.
static FIRST_BYTES: [TextKey; KEY_BYTES] = {
    let (mut masks, mut last) = ([[0; 3]; KEY_BYTES], 0);
    while last + 1 < KEY_BYTES {
        masks[last + 1] = masks[last];
        masks[last + 1][last / 8] |= 0xff << (last % 8 * 8);
        last += 1;
    }
    masks
};
/// The size of the hash table. It is sparse, because a collision costs a branch misprediction.
const SLOTS: usize = 2048;
/// The code that marks an empty slot. Valid codes are smaller, so this is also the maximum size of a dictionary.
const VACANT: u8 = u8::MAX;

/// A hash table from the texts of one block's dictionary to their codes.
#[derive(Debug, Default)]
pub(super) struct TextCodes {
    slots: Vec<u8>,
    /// The key of each code.
    keys: Vec<TextKey>,
}

/// Returns the key of a cell, if it is short enough.
#[inline(always)]
fn key_of(bytes: &[u8], cell: Field) -> Option<TextKey> {
    let (rest, len) = (bytes.get(cell.start..)?, cell.end.wrapping_sub(cell.start));
    let mask = FIRST_BYTES.get(len)?;
    let mut padded;
    let head = if let Some(head) = rest.first_chunk::<KEY_BYTES>() {
        head
    } else {
        padded = [0; KEY_BYTES];
        padded[..rest.len()].copy_from_slice(rest);
        &padded
    };
    let word = |at: usize| u64::from_le_bytes(head.as_chunks().0[at]) & mask[at];
    Some([word(0), word(1), word(2) | (len as u64) << 56])
}

impl TextCodes {
    /// Appends the leading cells that are UTF-8 and not too long.
    pub(super) fn extend(&mut self, texts: &mut Texts, bytes: &[u8], mut cells: &[Field]) {
        if texts.is_empty() && cells.first().is_some_and(|cell| key_of(bytes, *cell).is_some()) {
            (self.slots, self.keys) = (vec![VACANT; SLOTS], Vec::new());
            *texts = Texts::Coded { dictionary: Arc::default(), codes: Vec::new() };
        }
        if let Texts::Coded { dictionary, codes } = texts {
            let known = codes.len();
            if self.encode(Arc::make_mut(dictionary), codes, bytes, cells).is_some() {
                return;
            }
            cells = &cells[codes.len() - known..];
        }
        let list = texts.plain();
        for cell in cells {
            let text = bytes.get(cell.start..cell.end).filter(|text| text.len() <= STRING_CELL_BYTES_MAX);
            let Some(Ok(text)) = text.map(str::from_utf8) else { return };
            list.push(text);
        }
    }

    /// Appends the codes of `cells`. Returns `None` at the first cell that the dictionary cannot hold.
    #[inline(never)]
    fn encode(&mut self, dictionary: &mut TextList, codes: &mut Vec<u32>, bytes: &[u8], cells: &[Field]) -> Option<()> {
        let slots = self.slots.first_chunk_mut::<SLOTS>()?;
        codes.reserve(cells.len());
        for cell in cells {
            let [a, b, c] = key_of(bytes, *cell)?;
            let hash = (a ^ b.rotate_left(21) ^ c.rotate_left(43)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut slot = (hash >> (u64::BITS - SLOTS.ilog2())) as usize;
            loop {
                match self.keys.get(usize::from(slots[slot])) {
                    Some(key) if (key[0] ^ a) | (key[1] ^ b) | (key[2] ^ c) == 0 => break,
                    Some(_) => slot = (slot + 1) % SLOTS,
                    None if self.keys.len() == usize::from(VACANT) => return None,
                    None => {
                        dictionary.push(str::from_utf8(cell.raw(bytes)).ok()?);
                        slots[slot] = self.keys.len() as u8;
                        self.keys.push([a, b, c]);
                    }
                }
            }
            codes.push(u32::from(slots[slot]));
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::proptest;

    fn read(words: &[String]) -> Texts {
        let (mut end, bytes) = (0, words.concat());
        let cells = Vec::from_iter(words.iter().map(|word| {
            end += word.len();
            Field::from(end - word.len()..end)
        }));
        let (mut codes, mut texts) = (TextCodes::default(), Texts::default());
        cells.chunks(7).for_each(|cells| codes.extend(&mut texts, bytes.as_bytes(), cells));
        texts
    }

    #[test]
    fn texts_are_dictionary_encoded_only_below_256_distinct_values() {
        for distinct in [1, 255, 256, 600] {
            let words = Vec::from_iter((0..600).map(|row| format!("{:23}", row % distinct)));
            let texts = read(&words);
            assert_eq!(matches!(texts, Texts::Coded { .. }), distinct < 256);
            assert_eq!(texts, words.iter().collect());
        }
    }

    proptest! {
        #[test]
        fn strings_with_a_common_prefix_are_read_unchanged(words in proptest::collection::vec("a{0,21}[\\x00aé]{0,2}", 0..80)) {
            assert_eq!(read(&words), words.iter().collect());
        }
    }
}
