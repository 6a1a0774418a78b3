//! Encodes strings. Most are hashed and compared by a prefix of fixed size, which needs no branch on their length.

use super::values::{EncodedValues, ValueEncoder, add_entry};
use arrow_array::cast::AsArray;
use arrow_array::{Array, GenericStringArray, OffsetSizeTrait};
use arrow_schema::DataType;
use foldhash::fast::RandomState;
use parquet::file::metadata::ColumnChunkMetaDataBuilder;
use parquet::file::statistics::{Statistics, ValueStatistics};
use std::hash::BuildHasher;
use std::ops::Range;

const LENGTH_BYTES: usize = size_of::<u32>();
/// Arrow stores a string of up to this length within its view.
const INLINE_BYTES_MAX: usize = 12;
/// Longer bounds are truncated in the statistics.
const BOUND_BYTES_MAX: usize = 64;
const PREFIX_BYTES: usize = size_of::<Prefix>();

/// The first bytes of a string, padded with zeros, as big-endian words. A smaller prefix means a smaller string.
type Prefix = [u64; 3];

/// The first `len` bytes of `rest`. The bytes after them let a short string be loaded as whole words.
#[derive(Clone, Copy)]
struct PaddedText<'a> {
    rest: &'a [u8],
    len: usize,
}

impl<'a> PaddedText<'a> {
    fn bytes(self) -> &'a [u8] {
        &self.rest[..self.len]
    }

    #[inline(always)]
    fn prefix(self) -> Prefix {
        const MASKS: [[u8; PREFIX_BYTES]; 2] = [[0xff; PREFIX_BYTES], [0; PREFIX_BYTES]];
        let words: Prefix = match self.rest.get(..PREFIX_BYTES) {
            Some(bytes) => bytemuck::pod_read_unaligned(bytes),
            None => padded(self.rest),
        };
        let mask = &MASKS.as_flattened()[PREFIX_BYTES.saturating_sub(self.len)..][..PREFIX_BYTES];
        let mask: Prefix = bytemuck::pod_read_unaligned(mask);
        std::array::from_fn(|at| u64::from_be(words[at] & mask[at]))
    }
}

#[cold]
#[inline(never)]
fn padded(short: &[u8]) -> Prefix {
    let mut words = Prefix::default();
    bytemuck::bytes_of_mut(&mut words)[..short.len()].copy_from_slice(short);
    words
}

/// Returns an upper bound on the total length of the strings of `rows`.
fn length_bound(array: &dyn Array, rows: Range<usize>) -> usize {
    match array.data_type() {
        DataType::Utf8View => array.as_string_view().views()[rows].iter().map(|view| *view as u32 as usize).sum(),
        DataType::Utf8 => between(array.as_string::<i32>(), rows).len,
        _ => between(array.as_string::<i64>(), rows).len,
    }
}

/// Returns the concatenated strings of `rows`.
#[inline(always)]
fn between<O: OffsetSizeTrait>(array: &GenericStringArray<O>, rows: Range<usize>) -> PaddedText<'_> {
    let (start, end) = (array.value_offsets()[rows.start].as_usize(), array.value_offsets()[rows.end].as_usize());
    PaddedText { rest: &array.value_data()[start..], len: end - start }
}

/// Calls `visit` with each non-null string of `rows`.
#[inline(never)]
fn for_each_text<'a>(array: &'a dyn Array, rows: Range<usize>, mut visit: impl FnMut(PaddedText<'a>)) {
    let (small, large, views) =
        (array.as_string_opt::<i32>(), array.as_string_opt::<i64>(), array.as_string_view_opt());
    let nulls = array.nulls();
    for row in rows.filter(|row| nulls.is_none_or(|nulls| nulls.is_valid(*row))) {
        visit(match (small, large, views) {
            (Some(small), ..) => between(small, row..row + 1),
            (_, Some(large), _) => between(large, row..row + 1),
            (.., Some(views)) => {
                let [len, buffer, offset] = [0, 64, 96].map(|shift| (views.views()[row] >> shift) as u32 as usize);
                let rest = match len {
                    ..=INLINE_BYTES_MAX => &views.views().inner()[row * size_of::<u128>() + LENGTH_BYTES..],
                    _ => &views.data_buffers()[buffer][offset..],
                };
                PaddedText { rest, len }
            }
            _ => unreachable!("the writer of the chunk checks the type"),
        });
    }
}

/// An entry of the dictionary.
struct TextEntry {
    prefix: Prefix,
    /// The string's position in the dictionary page.
    bytes: Range<usize>,
}

#[derive(Default)]
pub(super) struct TextEncoder {
    hasher: RandomState,
    entries: Vec<TextEntry>,
    /// The least and the greatest string.
    bounds: Option<[(Prefix, Vec<u8>); 2]>,
    text_bytes: usize,
}

#[inline(always)]
fn hash(hasher: &RandomState, [first, second, third]: Prefix, text: &[u8]) -> u64 {
    if text.len() <= PREFIX_BYTES { hasher.hash_one((first, second, third, text.len())) } else { hasher.hash_one(text) }
}

impl TextEncoder {
    #[inline(always)]
    fn index_of(&mut self, prefix: Prefix, text: &[u8], out: &mut EncodedValues) -> u16 {
        let is_equal = |index: &u16| {
            let entry = &self.entries[usize::from(*index)];
            (0..prefix.len()).all(|at| entry.prefix[at] == prefix[at])
                && entry.bytes.len() == text.len()
                && (text.len() <= PREFIX_BYTES || out.dictionary[entry.bytes.clone()] == *text)
        };
        let known = out.entries.find(hash(&self.hasher, prefix, text), is_equal).copied();
        known.unwrap_or_else(|| self.insert(prefix, text, out))
    }

    #[inline(never)]
    fn insert(&mut self, prefix: Prefix, text: &[u8], out: &mut EncodedValues) -> u16 {
        let dictionary = &mut out.dictionary;
        self.write_plain(prefix, text, dictionary);
        self.entries.push(TextEntry { prefix, bytes: dictionary.len() - text.len()..dictionary.len() });
        add_entry(&mut out.entries, |index| {
            let entry = &self.entries[usize::from(*index)];
            hash(&self.hasher, entry.prefix, &dictionary[entry.bytes.clone()])
        })
    }

    /// Every distinct string passes through here, so repeated entries of the dictionary cost no comparisons.
    #[inline(always)]
    fn write_plain(&mut self, prefix: Prefix, text: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(&(text.len() as u32).to_le_bytes());
        out.extend_from_slice(text);
        let [min, max] = self.bounds.get_or_insert_with(|| [(); 2].map(|()| (prefix, text.to_vec())));
        if min.0[0] < prefix[0] && prefix[0] < max.0[0] {
            return;
        }
        let exceeded = match (prefix, text) {
            new if new < (min.0, &min.1) => min,
            new if new > (max.0, &max.1) => max,
            _ => return,
        };
        exceeded.0 = prefix;
        text.clone_into(&mut exceeded.1);
    }
}

impl ValueEncoder for TextEncoder {
    fn count_within(&self, array: &dyn Array, rows: Range<usize>, bytes: usize) -> usize {
        if length_bound(array, rows.clone()) + LENGTH_BYTES * rows.len() <= bytes {
            return rows.len();
        }
        let (mut count, mut used) = (0, 0);
        for_each_text(array, rows, |text| {
            count += usize::from(used <= bytes);
            used += LENGTH_BYTES + text.len;
        });
        count.max(1)
    }

    fn push(&mut self, array: &dyn Array, rows: Range<usize>, out: &mut EncodedValues) {
        if out.is_plain {
            self.entries = Vec::new();
            return for_each_text(array, rows, |text| {
                self.text_bytes += text.len;
                self.write_plain(text.prefix(), text.bytes(), &mut out.plain);
            });
        }
        for_each_text(array, rows, |text| {
            self.text_bytes += text.len;
            let index = self.index_of(text.prefix(), text.bytes(), out);
            out.indexes.push(index);
        });
    }

    fn memory_bytes(&self) -> usize {
        let bounds: usize = self.bounds.iter().flatten().map(|(_, text)| text.capacity()).sum();
        self.entries.capacity() * size_of::<TextEntry>() + bounds
    }

    fn add_statistics(&self, chunk: ColumnChunkMetaDataBuilder, nulls: u64) -> ColumnChunkMetaDataBuilder {
        let typed = match &self.bounds {
            Some([(_, min), (_, max)]) => {
                let lower = truncated(min).map_or(&min[..], str::as_bytes);
                let upper = truncated(max).and_then(successor);
                let upper = upper.as_ref().map_or(&max[..], String::as_bytes);
                ValueStatistics::new(Some(lower.into()), Some(upper.into()), None, Some(nulls), false)
                    .with_min_is_exact(lower == min)
                    .with_max_is_exact(upper == max)
            }
            None => ValueStatistics::new(None, None, None, Some(nulls), false),
        };
        let chunk = chunk.set_unencoded_byte_array_data_bytes(Some(self.text_bytes as i64));
        chunk.set_statistics(Statistics::ByteArray(typed))
    }
}

/// Returns the characters of `bound` that fit in the statistics, if not all do.
fn truncated(bound: &[u8]) -> Option<&str> {
    let (kept, [_, ..]) = bound.split_at_checked(BOUND_BYTES_MAX)? else { return None };
    Some(kept.utf8_chunks().next()?.valid())
}

/// Returns a string that is no longer than `prefix`, and greater than all strings that begin with it.
fn successor(prefix: &str) -> Option<String> {
    prefix.char_indices().rev().find_map(|(at, last)| {
        let next = char::from_u32(u32::from(last) + 1).filter(|next| next.len_utf8() == last.len_utf8())?;
        Some(format!("{}{next}", &prefix[..at]))
    })
}
