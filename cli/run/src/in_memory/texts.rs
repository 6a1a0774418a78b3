//! Tests Arrow strings against constants, without copying them.

use arrow_array::cast::AsArray;
use arrow_array::{Array, GenericStringArray, OffsetSizeTrait, StringViewArray, downcast_integer_array};
use arrow_buffer::ArrowNativeType;
use arrow_schema::DataType;
use multiversion::multiversion;
use quipu_calc::ir::{Comparison, TextTest};
use quipu_calc::prefetch::prefetch_line;

/// A dictionary is tested again for each chunk of rows.
const ENTRIES_MAX: usize = 8192;
/// Each constant of a list takes a pass. With more, an ordinary shard is faster.
const CONSTANTS_MAX: usize = 6;
/// The length of the longest string that fits in its view.
const INLINE_BYTES_MAX: usize = 12;
/// The number of strings that are compared together.
const BATCH_ROWS: usize = 32;
/// The prefetch distance.
const BYTES_AHEAD: usize = 2048;

/// Sets each flag to whether `test` holds in its row; that of a null is arbitrary. Returns `None` if only an ordinary
/// shard can test the array, as when a string may be longer than `bytes_max`.
pub(super) fn test_texts(array: &dyn Array, test: &TextTest, bytes_max: usize, flags: &mut [u8]) -> Option<()> {
    let texts: &dyn TextColumn = match array.data_type() {
        DataType::Utf8 => array.as_string::<i32>(),
        DataType::LargeUtf8 => array.as_string::<i64>(),
        DataType::Utf8View => array.as_string_view(),
        _ => return test_entries(array, test, bytes_max, flags),
    };
    flags.fill(0);
    match test {
        TextTest::Compare(Comparison::Equal, constant) => texts.mark_equal(constant, flags),
        TextTest::Compare(Comparison::NotEqual, constant) => {
            texts.mark_equal(constant, flags);
            flags.iter_mut().for_each(|flag| *flag ^= 1);
        }
        TextTest::IsOneOf(constants) if constants.len() > CONSTANTS_MAX => return None,
        TextTest::IsOneOf(constants) => constants.iter().for_each(|constant| texts.mark_equal(constant, flags)),
        _ => texts.mark_each(test, flags),
    }
    (texts.length_bound() <= bytes_max).then_some(())
}

fn test_entries(array: &dyn Array, test: &TextTest, bytes_max: usize, flags: &mut [u8]) -> Option<()> {
    let coded = array.as_any_dictionary_opt()?;
    let (keys, entries) = (coded.keys(), coded.values());
    if entries.len() > ENTRIES_MAX || entries.null_count() > 0 {
        return None;
    }
    let mut answers = vec![0; entries.len()];
    test_texts(entries, test, bytes_max, &mut answers)?;
    let answer = |key: usize| answers.get(key).copied().unwrap_or(0);
    downcast_integer_array!(
        keys => flags.iter_mut().zip(keys.values().iter()).for_each(|(flag, key)| *flag = answer(key.as_usize())),
        _ => return None
    );
    Some(())
}

trait TextColumn {
    /// Returns an upper bound on the length of the strings.
    fn length_bound(&self) -> usize;
    /// Sets the flags of the strings that equal `constant`, and leaves the others.
    fn mark_equal(&self, constant: &str, flags: &mut [u8]);
    fn mark_each(&self, test: &TextTest, flags: &mut [u8]);
}

/// Returns up to 16 bytes as a little-endian number.
fn word_of(bytes: &[u8]) -> u128 {
    bytes.iter().rfold(0, |word, byte| word << 8 | u128::from(*byte))
}

#[multiversion(targets("x86_64+avx2"))]
fn union_of_lengths<O: OffsetSizeTrait>(offsets: &[O]) -> usize {
    let mut union = 0;
    for (start, end) in offsets.iter().zip(&offsets[1..]) {
        union |= end.as_usize().wrapping_sub(start.as_usize());
    }
    union
}

impl<O: OffsetSizeTrait> TextColumn for GenericStringArray<O> {
    fn length_bound(&self) -> usize {
        union_of_lengths(self.value_offsets())
    }

    fn mark_equal(&self, constant: &str, flags: &mut [u8]) {
        let (bytes, offsets, constant) = (self.value_data(), self.value_offsets(), constant.as_bytes());
        let done = mark_equal_in_batches(bytes, offsets, constant, flags);
        for (flag, ends) in flags[done..].iter_mut().zip(offsets[done..].windows(2)) {
            *flag |= u8::from(&bytes[ends[0].as_usize()..ends[1].as_usize()] == constant);
        }
    }

    fn mark_each(&self, test: &TextTest, flags: &mut [u8]) {
        flags.iter_mut().zip(self).for_each(|(flag, text)| *flag = text.is_some_and(|text| test.holds(text)).into());
    }
}

/// The fast path of [`TextColumn::mark_equal`]. Stops near the end of `bytes`, and returns the number of rows marked.
#[multiversion(targets("x86_64+avx2"))]
fn mark_equal_in_batches<O: OffsetSizeTrait>(bytes: &[u8], offsets: &[O], constant: &[u8], flags: &mut [u8]) -> usize {
    // The lengths and the last eight bytes are compared without a branch.
    let skipped = constant.len().saturating_sub(size_of::<u64>());
    let (tail, mask) = (word_of(&constant[skipped..]) as u64, word_of(&[0xff; 8][..constant.len() - skipped]) as u64);
    let tails = bytes.get(skipped..).unwrap_or_default();
    let Some(start_max) = tails.len().checked_sub(size_of::<u64>()) else { return 0 };
    let (mut done, mut words, mut likes) = (0, [0; BATCH_ROWS], [0; BATCH_ROWS]);
    for flags in flags.as_chunks_mut::<BATCH_ROWS>().0 {
        let offsets = &offsets[done..][..=BATCH_ROWS];
        for row in 0..BATCH_ROWS {
            let start = offsets[row].as_usize();
            if start > start_max {
                return done;
            }
            if row % 8 == 0 {
                prefetch_line(offsets[row..].as_ptr().addr().wrapping_add(BYTES_AHEAD));
                prefetch_line(tails.as_ptr().wrapping_add(start).addr().wrapping_add(BYTES_AHEAD));
            }
            #[allow(unsafe_code, reason = "the compiler would check the bounds twice more")]
            // SAFETY: eight bytes follow `start_max`.
            let word = unsafe { tails.as_ptr().add(start).cast::<[u8; 8]>().read() };
            words[row] = u64::from_le_bytes(word);
        }
        for row in 0..BATCH_ROWS {
            let len = offsets[row + 1].as_usize().wrapping_sub(offsets[row].as_usize());
            likes[row] = u8::from(((words[row] & mask) ^ tail) | (len ^ constant.len()) as u64 == 0);
        }
        if skipped > 0 && likes != [0; BATCH_ROWS] {
            for (like, start) in likes.iter_mut().zip(offsets).filter(|(like, _)| **like != 0) {
                *like = bytes[start.as_usize()..].starts_with(constant).into();
            }
        }
        for (flag, like) in flags.iter_mut().zip(likes) {
            *flag |= like;
        }
        done += BATCH_ROWS;
    }
    done
}

impl TextColumn for StringViewArray {
    fn length_bound(&self) -> usize {
        if self.data_buffers().is_empty() {
            return INLINE_BYTES_MAX;
        }
        self.views().iter().fold(0, |union, view| union | *view as u32) as usize
    }

    fn mark_equal(&self, constant: &str, flags: &mut [u8]) {
        // A view begins with the length, followed by a short string and zeros, or by four bytes of a long one.
        let len = constant.len();
        let wanted = word_of(&constant.as_bytes()[..len.min(INLINE_BYTES_MAX)]) << u32::BITS | len as u128;
        let rows = flags.iter_mut().zip(self.views().iter());
        if len <= INLINE_BYTES_MAX {
            return rows.for_each(|(flag, view)| *flag |= u8::from(*view == wanted));
        }
        for (row, (flag, view)) in rows.enumerate() {
            *flag |= u8::from(*view as u64 == wanted as u64 && self.is_valid(row) && self.value(row) == constant);
        }
    }

    fn mark_each(&self, test: &TextTest, flags: &mut [u8]) {
        flags.iter_mut().zip(self).for_each(|(flag, text)| *flag = text.is_some_and(|text| test.holds(text)).into());
    }
}
