//! Computes upper bounds on the decoded size of a page's values, without decoding the values.
//!
//! Decoded values can be much larger than their page in two cases: a row of a nested column can have any number of
//! values, as given by its repetition levels, and a string may be stored as its difference from the previous one.

/// What a page's repetition levels say about its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageRecords {
    /// The number of records that begin in the page.
    pub(super) begun: u64,
    /// The number of values in the longest record.
    pub(super) longest: u64,
    /// Whether the first values belong to the last record of the previous page.
    is_continued: bool,
}

/// The first pages of a nested column's chunk, which hold only rows that are skipped.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct SkippedPages {
    pub(super) count: usize,
    /// The number of records that begin in these pages.
    pub(super) begun: u64,
    /// The number of records that end in them. A decoder counts the rest of a record as a whole one.
    pub(super) ended: u64,
}

impl SkippedPages {
    /// Finds the most pages that can be left unread to skip `rows`, from the records of a chunk's first `pages`.
    pub(super) fn new(pages: impl Iterator<Item = PageRecords>, rows: u64) -> Self {
        let (mut skipped, mut begun) = (Self::default(), 0);
        for (count, page) in pages.enumerate() {
            let (Some(ended), true) = (u64::checked_sub(begun, page.is_continued.into()), begun <= rows) else { break };
            skipped = Self { count, begun, ended };
            begun += page.begun;
        }
        skipped
    }
}

/// Reads the repetition `levels` of a page of `count` values, which have Parquet's hybrid encoding. Returns `None` if
/// they are damaged, or if there are none.
pub(super) fn page_records(levels: &[u8], level_max: i16, count: u64) -> Option<PageRecords> {
    let width = u16::BITS - level_max.cast_unsigned().leading_zeros();
    let mut input = Bits { bytes: levels, at: 0 };
    let (mut seen, mut record, mut begun, mut longest) = (0, 0, 0, 0);
    // Either kind of run has its first level in the lowest bits after its header.
    let mut first = Bits { bytes: levels, at: 0 };
    let is_continued = first.varint().and_then(|_| first.take(width))? > 0;
    while seen < count {
        let head = input.varint().filter(|head| head >> 1 > 0)?;
        if head & 1 == 0 {
            let run = (head >> 1).min(count - seen);
            if input.take(width.div_ceil(8) * 8)? == 0 {
                (longest, record, begun) = (longest.max(record), 1, begun + run);
            } else {
                record += run;
            }
            seen += run;
        } else {
            let packed = (head >> 1).saturating_mul(8);
            let end = input.at.saturating_add(packed.saturating_mul(u64::from(width)));
            let run_end = seen + packed.min(count - seen);
            while seen < run_end {
                // One bit for each of the next values, which is set if the value begins a record.
                let len = if width == 1 { (run_end - seen).min(u64::BITS.into()) as u32 } else { 1 };
                let levels = input.take(len * width)?;
                let mut starts =
                    if width == 1 { !levels & (u64::MAX >> (u64::BITS - len)) } else { (levels == 0).into() };
                let mut counted = 0;
                while starts != 0 {
                    let start = starts.trailing_zeros();
                    (longest, record, begun) = (longest.max(record + u64::from(start - counted)), 0, begun + 1);
                    (counted, starts) = (start, starts & (starts - 1));
                }
                record += u64::from(len - counted);
                seen += u64::from(len);
            }
            input.at = end;
        }
    }
    (count > 0).then_some(PageRecords { begun, longest: longest.max(record), is_continued })
}

/// Returns an upper bound on the string lengths of a `DELTA_BYTE_ARRAY` page: the longest shared prefix plus the
/// longest suffix. Returns `None` if a length is damaged, or if the page declares more than `count` strings.
pub(super) fn longest_text(values: &[u8], count: u64) -> Option<u64> {
    let mut input = Bits { bytes: values, at: 0 };
    let shared = input.longest_delta(count)?;
    Some(shared + input.longest_delta(count)?)
}

/// A reader of bits, least significant first.
pub(crate) struct Bits<'a> {
    pub(crate) bytes: &'a [u8],
    /// The offset of the next bit.
    pub(crate) at: u64,
}

impl Bits<'_> {
    /// Reads a number of `width` bits, at most 64.
    pub(crate) fn take(&mut self, width: u32) -> Option<u64> {
        let (first, shift) = (usize::try_from(self.at / 8).ok()?, (self.at % 8) as u32);
        self.at = self.at.checked_add(width.into())?;
        let mut window = [0; 16];
        let there = self.bytes.get(first..)?;
        let wanted = ((shift + width).div_ceil(8)) as usize;
        window[..wanted].copy_from_slice(there.get(..wanted)?);
        let bits = u128::from_le_bytes(window) >> shift;
        Some((bits & ((1_u128 << width) - 1)) as u64)
    }

    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(8)?;
            value |= (byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    pub(crate) fn zigzag(&mut self) -> Option<i64> {
        let value = self.varint()?;
        Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    /// Reads a whole `DELTA_BINARY_PACKED` list of up to `count_max` lengths, and returns the greatest.
    fn longest_delta(&mut self, count_max: u64) -> Option<u64> {
        let (block, minis, count) = (self.varint()?, self.varint()?, self.varint()?);
        if count > count_max {
            return None;
        }
        // Sum in 32 bits, as the `parquet` crate's decoder does.
        let mut value = self.zigzag()? as i32;
        let mut longest = u32::try_from(value).ok()?;
        let per_mini = block.checked_div(minis).filter(|values| *values > 0)?;
        let mut left = count.saturating_sub(1);
        while left > 0 {
            let least = self.zigzag()? as i32;
            let widths = self.at;
            self.at = self.at.checked_add(minis.checked_mul(8)?)?;
            for mini in 0..minis {
                if left == 0 {
                    break;
                }
                let start = self.at;
                self.at = widths + mini * 8;
                let width = self.take(8).filter(|width| *width <= 64)? as u32;
                self.at = start;
                for _ in 0..per_mini.min(left) {
                    value = value.wrapping_add(least).wrapping_add(self.take(width)? as i32);
                    longest = longest.max(u32::try_from(value).ok()?);
                }
                left = left.saturating_sub(per_mini);
                self.at = start.checked_add(per_mini.checked_mul(u64::from(width))?)?;
            }
        }
        Some(longest.into())
    }
}

#[cfg(test)]
mod tests {
    use super::{SkippedPages, longest_text, page_records};

    fn longest_record(levels: &[u8], level_max: i16, count: u64) -> u64 {
        page_records(levels, level_max, count).map_or(count, |records| records.longest)
    }

    #[test]
    fn records_are_counted_where_they_begin() {
        // A run of two 1s, a run of three 0s, and eight packed levels of which five are 0.
        let levels = [4, 1, 6, 0, 3, 0b0100_0110];
        assert_eq!([2, 4, 13].map(|count| page_records(&levels, 1, count).unwrap().begun), [0, 2, 8]);
    }

    #[test]
    fn records_span_words_of_packed_levels() {
        for (period, count) in [(1, 200), (3, 199), (63, 128), (64, 129), (70, 200), (300, 65)] {
            let byte = |at: u64| (0..8).map(|bit| u8::from(!(8 * at + bit).is_multiple_of(period)) << bit).sum();
            let levels = Vec::from_iter([25 << 1 | 1].into_iter().chain((0..25).map(byte)));
            let records = page_records(&levels, 1, count).unwrap();
            assert_eq!((records.begun, records.longest), (count.div_ceil(period), period.min(count)));
        }
    }

    #[test]
    fn a_page_is_skipped_only_if_no_later_row_begins_in_it() {
        // The levels of four pages: 0 0 0, then 1 1, then 1 0 1, then 0 0.
        let pages: [(&[u8], u64); 4] = [(&[6, 0], 3), (&[4, 1], 2), (&[3, 0b101], 3), (&[4, 0], 2)];
        let pages = pages.map(|(levels, count)| page_records(levels, 1, count).unwrap());
        for (rows, count, begun, ended) in [(0, 0, 0, 0), (2, 0, 0, 0), (3, 2, 3, 2), (4, 3, 4, 4), (9, 3, 4, 4)] {
            assert_eq!(SkippedPages::new(pages.into_iter(), rows), SkippedPages { count, begun, ended });
        }
        assert_eq!(SkippedPages::new(pages[1..].iter().copied(), 9), SkippedPages::default());
    }

    #[test]
    fn longest_record_is_found_in_rle_and_bit_packed_levels() {
        // Each 0 starts a record. The runs hold one of 1 + 6 values, and the packed bits are 0 1 1 0 1 1 1 0.
        let levels = [2, 0, 12, 1, 3, 0b0111_0110];
        assert_eq!(longest_record(&levels, 1, 7), 7);
        assert_eq!(longest_record(&levels, 1, 15), 7);
        assert_eq!(longest_record(&levels[4..], 1, 8), 4);
        assert_eq!(longest_record(&[200, 1, 0], 1, 100), 1, "each row has one value");
        assert_eq!(longest_record(&levels[..3], 1, 15), 15, "truncated levels give the upper bound");
        assert_eq!(longest_record(&[0, 0], 1, 15), 15, "an empty run counts as damage");
    }

    #[test]
    fn delta_string_length_is_bounded_by_longest_prefix_plus_suffix() {
        // Two lists of 3 lengths, in blocks of 128 with 4 miniblocks: prefixes 0, 1000, 1000 and suffixes 5, 5, 6.
        let shared = [0x80, 1, 4, 3, 0, 0, 10, 0, 0, 0, 0xe8, 0x03];
        let mut bytes = shared.to_vec();
        bytes.resize(8 + 2 + 40, 0);
        bytes.extend([0x80, 1, 4, 3, 10, 0, 1, 0, 0, 0, 0b10, 0, 0, 0]);
        assert_eq!(longest_text(&bytes, 3), Some(1006));
        assert_eq!(longest_text(&bytes[..20], 3), None);
        assert_eq!(longest_text(&bytes, 2), None, "more lengths than the page has values");
        // A prefix length of -1 would make each string as long as all earlier ones together.
        let mut negative = bytes.clone();
        negative[4] = 1;
        assert_eq!(longest_text(&negative, 3), None);
    }
}
