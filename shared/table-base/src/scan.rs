//! Finds the ends of fields and records in CSV, 64 bytes at a time and without a branch per byte.
//!
//! The idea is simdjson's (Langdale and Lemire, "Parsing gigabytes of JSON per second", 2019): comparing every byte
//! with the few structural characters gives one bit per byte, and a byte is within quotes if an odd number of quotes
//! precede it. That holds as long as every opening quote is at a valid position; a 64-byte block that violates this is
//! scanned byte by byte.

use multiversion::multiversion;
use multiversion::target::match_target;
use std::hint::select_unpredictable;

/// Bytes per block: one for each bit of a word.
pub const BLOCK: usize = 64;
/// Number of 64-byte blocks that one call of [`scan`] handles: enough to amortise the dispatch on CPU features, and few
/// enough that the output stays in the L1 cache.
const BLOCKS: usize = 64;
/// Maximum number of bytes that one call of [`scan`] handles.
pub const WINDOW: usize = BLOCK * BLOCKS;

/// The quoting state before the next byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanState {
    /// A quote at this position starts quoted text. Either a field begins here, or the previous byte is a closing
    /// quote, in which case the two quotes form an escaped quote (`""`).
    Open,
    /// A quote at this position is literal text, because the field is unquoted or its quoted part has ended.
    Plain,
    /// The next byte is within quotes.
    Quoted,
}

/// Bitmaps of the structural characters in up to [`WINDOW`] bytes: bit `i` of word `w` stands for byte `64 * w + i`.
#[derive(Clone, Debug)]
pub struct Marks {
    /// Delimiters outside quotes.
    pub delimiters: [u64; BLOCKS],
    /// `\n` and `\r` outside quotes.
    pub ends: [u64; BLOCKS],
    /// A bitmap of the positions of all `\n` bytes.
    pub line_feeds: [u64; BLOCKS],
    /// A bitmap of the positions of all spaces and tabs.
    pub blanks: [u64; BLOCKS],
    /// Whether some field may have more text after its closing quote, as in `"a"b`. False positives are possible.
    pub may_have_stray_quote: bool,
    /// Whether some field may be quoted.
    pub(crate) may_have_quote: bool,
    /// Whether some field may have an escaped quote (`""`).
    pub(crate) may_have_escape: bool,
    /// 1 if the last scanned byte is a closing quote, else 0. This carries over to the scan of the next window.
    closes_quote: u64,
}

impl Marks {
    /// Empty bitmaps: the initial value before the first call of [`scan`].
    pub const NONE: Self = Self {
        delimiters: [0; BLOCKS],
        ends: [0; BLOCKS],
        line_feeds: [0; BLOCKS],
        blanks: [0; BLOCKS],
        may_have_stray_quote: false,
        may_have_quote: false,
        may_have_escape: false,
        closes_quote: 0,
    };
}

/// A bitmap for each kind of structural byte in a block.
#[derive(Clone, Copy)]
struct Found {
    quotes: u64,
    line_feeds: u64,
    /// Line feeds and carriage returns.
    ends: u64,
    delimiters: u64,
    blanks: u64,
    /// Blanks and delimiters.
    padding: u64,
}

/// Scans at most [`WINDOW`] bytes, starting in `state`, and returns the state after the last byte. Words of `marks`
/// beyond the last byte are left unchanged.
pub fn scan(bytes: &[u8], delimiter: u8, state: ScanState, marks: &mut Marks) -> ScanState {
    scan_marks::<true>(bytes, delimiter, state, marks)
}

/// Like [`scan`], but leaves the bitmaps of line feeds and blanks unchanged.
pub(crate) fn scan_fields(bytes: &[u8], delimiter: u8, state: ScanState, marks: &mut Marks) -> ScanState {
    scan_marks::<false>(bytes, delimiter, state, marks)
}

#[multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
fn scan_marks<const LINES: bool>(bytes: &[u8], delimiter: u8, state: ScanState, marks: &mut Marks) -> ScanState {
    #[inline(always)]
    fn store<const LINES: bool>(marks: &mut Marks, word: usize, found: Found, inside: u64) {
        (marks.delimiters[word], marks.ends[word]) = (found.delimiters & !inside, found.ends & !inside);
        if LINES {
            (marks.line_feeds[word], marks.blanks[word]) = (found.line_feeds, found.blanks);
        }
    }
    let (blocks, rest) = bytes[..bytes.len().min(WINDOW)].as_chunks::<BLOCK>();
    let mut quoting = Quoting::new(state, marks.closes_quote);
    for (word, block) in blocks.iter().enumerate() {
        let found = match_target! {
            "x86_64+avx2+bmi1+bmi2+lzcnt+popcnt" => find_avx2(block, delimiter),
            _ => find(block, delimiter),
        };
        store::<LINES>(marks, word, found, quoting.advance(block, BLOCK, found, delimiter));
    }
    if !rest.is_empty() {
        // A short last block is padded with zero bytes, which match neither a delimiter nor a line end.
        let mut padded = [0; BLOCK];
        padded[..rest.len()].copy_from_slice(rest);
        let found = find(&padded, delimiter);
        store::<LINES>(marks, blocks.len(), found, quoting.advance(&padded, rest.len(), found, delimiter));
    }
    (marks.may_have_stray_quote, marks.closes_quote) = (quoting.strays != 0, quoting.closes);
    (marks.may_have_quote, marks.may_have_escape) = (quoting.recent != 0, quoting.escapes != 0);
    quoting.state()
}

/// The position within a line of CSV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinePosition {
    /// After a line end.
    Between,
    /// The line has only blanks and delimiters so far. It counts as a record only if some other byte follows.
    Leading,
    /// Within a record.
    Within,
}

/// The result of [`count_records`].
#[derive(Clone, Copy, Debug)]
pub struct RecordCount {
    /// The number of bytes that were consumed, a multiple of [`BLOCK`].
    pub bytes: usize,
    /// The number of records that begin in these bytes.
    pub records: u64,
    /// The number of `\n` bytes in them.
    pub line_feeds: u64,
    /// The offset of the last line that begins in them and is not empty.
    pub last_line: Option<usize>,
    /// The scanner's state after the consumed bytes.
    pub state: (ScanState, LinePosition),
}

/// Counts the records in the whole blocks of `bytes`, without locating fields. Stops before the block in which the
/// count would exceed `records_max`.
#[multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
pub fn count_records(bytes: &[u8], delimiter: u8, state: (ScanState, LinePosition), records_max: u64) -> RecordCount {
    let mut quoting = Quoting::new(state.0, 0);
    let (mut after_end, mut is_leading) =
        (u64::from(state.1 == LinePosition::Between), state.1 == LinePosition::Leading);
    let (mut len, mut records_left, mut line_feeds) = (0_usize, records_max, 0_u64);
    // The offset after the first byte of the last line, or 0.
    let mut after_begin = 0_usize;
    for block in bytes.as_chunks::<BLOCK>().0 {
        let found = match_target! {
            "x86_64+avx2+bmi1+bmi2+lzcnt+popcnt" => find_avx2(block, delimiter),
            _ => find(block, delimiter),
        };
        let mut next = quoting;
        let ends = found.ends & !next.advance(block, BLOCK, found, delimiter);
        let begins = (ends << 1 | after_end) & !ends;
        // The carry of a line's first bit passes through its leading padding, to its first content or to its end.
        let (carried, overflows) = found.padding.overflowing_add(begins | u64::from(is_leading));
        let records = (carried & !(found.padding | ends)).count_ones();
        let Some(left) = records_left.checked_sub(records.into()) else { break };
        (quoting, records_left, after_end, is_leading) = (next, left, ends >> 63, overflows);
        len = len.wrapping_add(BLOCK);
        line_feeds = line_feeds.wrapping_add(found.line_feeds.count_ones().into());
        after_begin = select_unpredictable(begins != 0, len.wrapping_sub(begins.leading_zeros() as usize), after_begin);
    }
    let line = match (after_end, is_leading) {
        (1, _) => LinePosition::Between,
        (_, true) => LinePosition::Leading,
        (_, false) => LinePosition::Within,
    };
    let (records, last_line) = (records_max - records_left, after_begin.checked_sub(1));
    RecordCount { bytes: len, records, line_feeds, last_line, state: (quoting.state(), line) }
}

/// Tracks quotes from block to block.
#[derive(Clone, Copy)]
struct Quoting {
    /// All ones within quotes, else 0.
    carry: u64,
    /// Outside quotes, 1 if a quote would start quoted text, else 0.
    opens: u64,
    /// 1 after a closing quote, else 0.
    closes: u64,
    /// One bit for each of the last 64 blocks, which is set if it has quoted text. Unlike a test of a single block, a
    /// test of all of them is predictable.
    recent: u64,
    /// Not 0 if text has followed a closing quote.
    strays: u64,
    /// Not 0 if a quote has followed a closing quote.
    escapes: u64,
}

impl Quoting {
    #[inline(always)]
    fn new(state: ScanState, closes: u64) -> Self {
        let carry = if state == ScanState::Quoted { u64::MAX } else { 0 };
        Self { carry, opens: u64::from(state == ScanState::Open), closes, recent: closes, strays: 0, escapes: 0 }
    }

    #[inline(always)]
    fn state(self) -> ScanState {
        match (self.carry, self.opens) {
            (0, 0) => ScanState::Plain,
            (0, _) => ScanState::Open,
            _ => ScanState::Quoted,
        }
    }

    /// Advances by the first `len` bytes of a block. Returns the bitmap of the bytes within quotes, which includes each
    /// opening quote, but not the closing one.
    #[inline(always)]
    fn advance(&mut self, block: &[u8; BLOCK], len: usize, found: Found, delimiter: u8) -> u64 {
        let (quotes, last) = (found.quotes, len - 1);
        self.recent = self.recent << 1 | u64::from(quotes | self.carry != 0);
        if self.recent == 0 {
            self.opens = (found.ends >> last & 1) | u64::from(block[last] == delimiter);
            return 0;
        }
        let (mut inside, separators) = (parity(quotes) ^ self.carry, found.delimiters | found.ends);
        let before_open = separators | (quotes & !inside);
        if quotes & inside & !(before_open << 1 | self.opens) == 0 {
            self.opens = before_open >> last & 1;
        } else {
            // A quote is in the middle of an unquoted field.
            let after;
            (inside, after) = quoted_by_bytes(block, delimiter, self.state(), len);
            self.opens = u64::from(after == ScanState::Open);
        }
        let after_closing = (quotes & !inside) << 1 | self.closes;
        self.strays |= after_closing & !(separators | quotes);
        self.escapes |= after_closing & quotes;
        (self.carry, self.closes) = ((inside >> last & 1).wrapping_neg(), (quotes & !inside) >> 63);
        inside
    }
}

/// Returns the prefix XOR: bit `i` is the parity of bits 0 to `i` inclusive.
#[inline(always)]
fn parity(mut bits: u64) -> u64 {
    for shift in [1, 2, 4, 8, 16, 32] {
        bits ^= bits << shift;
    }
    bits
}

/// Returns the bitmap of the bytes within quotes, and the state after `len` bytes. It works byte by byte, and so also
/// handles quotes within unquoted fields.
#[cold]
fn quoted_by_bytes(block: &[u8; BLOCK], delimiter: u8, mut state: ScanState, len: usize) -> (u64, ScanState) {
    let mut inside = 0;
    for (index, byte) in block.iter().take(len).enumerate() {
        state = match (state, *byte) {
            (ScanState::Quoted, b'"') => ScanState::Open,
            (ScanState::Quoted, _) => ScanState::Quoted,
            (ScanState::Open, b'"') => ScanState::Quoted,
            (_, b'\n' | b'\r') => ScanState::Open,
            (_, byte) if byte == delimiter => ScanState::Open,
            (_, _) => ScanState::Plain,
        };
        inside |= u64::from(state == ScanState::Quoted) << index;
    }
    (inside, state)
}

#[inline(always)]
fn find(block: &[u8; BLOCK], delimiter: u8) -> Found {
    let (line_feeds, delimiters) = (equal(block, b'\n'), equal(block, delimiter));
    let (ends, blanks) = (line_feeds | equal(block, b'\r'), equal(block, b' ') | equal(block, b'\t'));
    Found { quotes: equal(block, b'"'), line_feeds, ends, delimiters, blanks, padding: blanks | delimiters }
}

/// Returns the bitmap of the bytes that equal `needle`. Compares eight bytes at a time in a u64.
#[inline(always)]
fn equal(block: &[u8; BLOCK], needle: u8) -> u64 {
    const LOW: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    /// A multiplier that gathers the top bits of eight bytes in the highest byte.
    const GATHER: u64 = 0x0002_0408_1020_4081;
    let needles = u64::from_le_bytes([needle; 8]);
    let mut bits = 0;
    for (index, bytes) in block.as_chunks::<8>().0.iter().enumerate() {
        let differences = u64::from_le_bytes(*bytes) ^ needles;
        // The top bit of a byte is set where the byte is not zero; no byte carries into the next.
        let differs = ((differences & LOW).wrapping_add(LOW) | differences) & !LOW;
        let equals = differs ^ !LOW;
        bits |= (equals.wrapping_mul(GATHER) >> 56) << (8 * index);
    }
    bits
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,bmi1,bmi2,lzcnt,popcnt")]
#[inline]
fn find_avx2(block: &[u8; BLOCK], delimiter: u8) -> Found {
    use std::arch::x86_64::{
        __m256i, _mm256_cmpeq_epi8, _mm256_movemask_epi8, _mm256_or_si256, _mm256_set1_epi8, _mm256_setr_epi64x,
        _mm256_shuffle_epi8,
    };
    let word = |at: usize| i64::from_le_bytes(block.as_chunks().0[at]);
    let low = _mm256_setr_epi64x(word(0), word(1), word(2), word(3));
    let high = _mm256_setr_epi64x(word(4), word(5), word(6), word(7));
    let equal = |needle: u8| {
        let needles = _mm256_set1_epi8(needle.cast_signed());
        [_mm256_cmpeq_epi8(low, needles), _mm256_cmpeq_epi8(high, needles)]
    };
    let either = |a: [__m256i; 2], b: [__m256i; 2]| [_mm256_or_si256(a[0], b[0]), _mm256_or_si256(a[1], b[1])];
    let bits = |[low, high]: [__m256i; 2]| {
        u64::from(_mm256_movemask_epi8(low).cast_unsigned())
            | u64::from(_mm256_movemask_epi8(high).cast_unsigned()) << 32
    };
    // Find spaces and tabs with one comparison. The shuffle looks up each byte in `table` by its low four bits, and
    // only a space or a tab is mapped to itself.
    let (space, tab) = (i64::from(b' '), i64::from(b'\t') << 8);
    let table = _mm256_setr_epi64x(space, tab, space, tab);
    let blank = |half| _mm256_cmpeq_epi8(half, _mm256_shuffle_epi8(table, half));
    let (line_feeds, delimiters, blanks) = (equal(b'\n'), equal(delimiter), [blank(low), blank(high)]);
    Found {
        quotes: bits(equal(b'"')),
        line_feeds: bits(line_feeds),
        ends: bits(either(line_feeds, equal(b'\r'))),
        delimiters: bits(delimiters),
        blanks: bits(blanks),
        padding: bits(either(blanks, delimiters)),
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, Marks, ScanState, WINDOW, equal, quoted_by_bytes, scan};
    use proptest::prelude::{any, prop_assert_eq, prop_oneof, proptest};
    use proptest::strategy::{Just, Strategy};
    use proptest::string::string_regex;

    type Bits = (Vec<bool>, Vec<bool>, ScanState);

    /// Finds delimiters and line ends with the byte-wise state machine alone.
    fn expected(bytes: &[u8], delimiter: u8, mut state: ScanState) -> Bits {
        let (mut delimiters, mut ends) = (Vec::new(), Vec::new());
        for byte in bytes {
            let mut block = [0; BLOCK];
            block[0] = *byte;
            let (inside, after) = quoted_by_bytes(&block, delimiter, state, 1);
            delimiters.push(inside == 0 && *byte == delimiter);
            ends.push(inside == 0 && matches!(byte, b'\n' | b'\r'));
            state = after;
        }
        (delimiters, ends, state)
    }

    /// Finds delimiters and line ends with [`scan`], in chunks of `chunk_bytes` bytes.
    fn scanned(bytes: &[u8], delimiter: u8, mut state: ScanState, chunk_bytes: usize) -> Bits {
        let (mut delimiters, mut ends) = (Vec::new(), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            let mut marks = Marks::NONE;
            state = scan(chunk, delimiter, state, &mut marks);
            for index in 0..chunk.len() {
                let bit = |words: &[u64]| words[index / BLOCK] >> (index % BLOCK) & 1 == 1;
                assert_eq!(bit(&marks.line_feeds), chunk[index] == b'\n');
                assert_eq!(bit(&marks.blanks), b" \t".contains(&chunk[index]));
                delimiters.push(bit(&marks.delimiters));
                ends.push(bit(&marks.ends));
            }
        }
        (delimiters, ends, state)
    }

    #[test]
    fn word_at_a_time_search_finds_every_byte_value() {
        for needle in 0..=u8::MAX {
            for shift in 0..4 {
                let block: [u8; BLOCK] = std::array::from_fn(|index| (64 * shift + index) as u8);
                let at = usize::from(needle).wrapping_sub(64 * shift);
                let bit = if at < BLOCK { 1_u64 << at } else { 0 };
                assert_eq!(equal(&block, needle), bit, "{needle} {shift}");
                assert_eq!(equal(&[needle; BLOCK], needle), u64::MAX);
            }
        }
    }

    #[test]
    fn quotes_are_tracked_across_block_boundaries() {
        for lead in 0..=2 * BLOCK {
            for tail in
                ["\"a,b\",c\n", "\"\"\"\"\n", "x\"y\",\"z\"\r\n", "\"a\"\"b,\n\",\"c", "\"a\"b\",\"\n", ",\"\",\"\n"]
            {
                let text = format!(
                    "{}{tail}{tail}{tail}",
                    "x".repeat(lead.saturating_sub(1)) + if lead > 0 { "," } else { "" }
                );
                assert_eq!(
                    scanned(text.as_bytes(), b',', ScanState::Open, WINDOW),
                    expected(text.as_bytes(), b',', ScanState::Open),
                    "{text:?}"
                );
            }
        }
    }

    fn state() -> impl Strategy<Value = ScanState> {
        prop_oneof![Just(ScanState::Open), Just(ScanState::Plain), Just(ScanState::Quoted)]
    }

    proptest! {
        #[test]
        fn scanner_agrees_with_a_state_machine_on_random_text(
            text in "[\",\r\nab;]{0,200}", semicolon in any::<bool>(), state in state(), chunk_bytes in 1_usize..=WINDOW
        ) {
            let delimiter = if semicolon { b';' } else { b',' };
            let chunk_bytes = if chunk_bytes > 400 { WINDOW } else { chunk_bytes };
            prop_assert_eq!(scanned(text.as_bytes(), delimiter, state, chunk_bytes), expected(text.as_bytes(), delimiter, state));
        }

        #[test]
        fn scanner_agrees_with_a_state_machine_on_random_tables(
            cells in proptest::collection::vec(
                string_regex("[ab1]{0,12}[,\n]|\"([ab,\n]|\"\"){0,30}\"(,|\r\n)|a\"{1,2}b,").unwrap(),
                0..100,
            )
        ) {
            let text = cells.concat();
            for chunk_bytes in [1, 63, 64, 65, 200, WINDOW] {
                prop_assert_eq!(
                    scanned(text.as_bytes(), b',', ScanState::Open, chunk_bytes), expected(text.as_bytes(), b',', ScanState::Open)
                );
            }
        }

        #[test]
        fn scanner_agrees_with_a_state_machine_on_arbitrary_bytes(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            state in state(),
        ) {
            prop_assert_eq!(scanned(&bytes, b'\t', state, WINDOW), expected(&bytes, b'\t', state));
        }
    }
}
