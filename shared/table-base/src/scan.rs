//! Finds the ends of fields and records in CSV, 64 bytes at a time and without a branch per byte.
//!
//! The idea is simdjson's (Langdale and Lemire, "Parsing gigabytes of JSON per second", 2019): comparing every byte
//! with the few structural characters gives one bit per byte, and a byte is within quotes if an odd number of quotes
//! precede it. That holds as long as every opening quote is at a valid position; a 64-byte block that violates this is
//! scanned byte by byte.

use multiversion::multiversion;
use multiversion::target::match_target;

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
        closes_quote: 0,
    };
}

/// A bitmap for each kind of structural byte in a block.
#[derive(Clone, Copy)]
struct Found {
    quotes: u64,
    line_feeds: u64,
    returns: u64,
    delimiters: u64,
    blanks: u64,
}

/// Scans at most [`WINDOW`] bytes, starting in `state`, and returns the state after the last byte. Words of `marks`
/// beyond the last byte are left unchanged.
#[multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
pub fn scan(bytes: &[u8], delimiter: u8, mut state: ScanState, marks: &mut Marks) -> ScanState {
    let (blocks, rest) = bytes.as_chunks::<BLOCK>();
    let mut padded = [0; BLOCK];
    if let Some(head) = padded.get_mut(..rest.len()) {
        head.copy_from_slice(rest);
    }
    let (mut strays, mut closes_quote) = (0, marks.closes_quote);
    for word in 0..bytes.len().div_ceil(BLOCK).min(BLOCKS) {
        let (block, len) = if word < blocks.len() { (&blocks[word], BLOCK) } else { (&padded, rest.len()) };
        let found = match_target! {
            "x86_64+avx2+bmi1+bmi2+lzcnt+popcnt" => find_avx2(block, delimiter),
            _ => find(block, delimiter),
        };
        let (inside, after) =
            quoted(found, state, len).unwrap_or_else(|| quoted_by_bytes(block, delimiter, state, len));
        // A short last block is padded with zero bytes, which match neither a delimiter nor a line end.
        marks.delimiters[word] = found.delimiters & !inside;
        marks.ends[word] = (found.line_feeds | found.returns) & !inside;
        marks.line_feeds[word] = found.line_feeds;
        marks.blanks[word] = found.blanks;
        let closing = found.quotes & !inside;
        strays |= (closing << 1 | closes_quote) & !(found.delimiters | found.line_feeds | found.returns | found.quotes);
        (state, closes_quote) = (after, closing >> 63);
    }
    (marks.may_have_stray_quote, marks.closes_quote) = (strays != 0, closes_quote);
    state
}

/// Returns the bitmap of bytes within quotes, and the state after `len` bytes. Returns `None` if a quote is in the
/// middle of an unquoted field.
#[inline(always)]
fn quoted(found: Found, state: ScanState, len: usize) -> Option<(u64, ScanState)> {
    let Found { quotes, line_feeds, returns, delimiters, .. } = found;
    let carry = if state == ScanState::Quoted { u64::MAX } else { 0 };
    // The bitmap includes each opening quote, but not the closing one.
    let inside = parity(quotes) ^ carry;
    let (opening, closing) = (quotes & inside, quotes & !inside);
    let before_open = delimiters | line_feeds | returns | closing;
    if opening & !(before_open << 1 | u64::from(state == ScanState::Open)) != 0 {
        return None;
    }
    let last = 1_u64 << (len.wrapping_sub(1) & 63);
    let after = if inside & last != 0 {
        ScanState::Quoted
    } else if before_open & last != 0 {
        ScanState::Open
    } else {
        ScanState::Plain
    };
    Some((inside, after))
}

/// Returns the prefix XOR: bit `i` is the parity of bits 0 to `i` inclusive.
#[inline(always)]
fn parity(mut bits: u64) -> u64 {
    for shift in [1, 2, 4, 8, 16, 32] {
        bits ^= bits << shift;
    }
    bits
}

/// Slow path of [`quoted`]: computes the same result byte by byte, and also handles quotes within unquoted fields.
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
    Found {
        quotes: equal(block, b'"'),
        line_feeds: equal(block, b'\n'),
        returns: equal(block, b'\r'),
        delimiters: equal(block, delimiter),
        blanks: equal(block, b' ') | equal(block, b'\t'),
    }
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
fn find_avx2(block: &[u8; BLOCK], delimiter: u8) -> Found {
    use std::arch::x86_64::{
        _mm256_cmpeq_epi8, _mm256_movemask_epi8, _mm256_set1_epi8, _mm256_setr_epi64x, _mm256_shuffle_epi8,
    };
    let load = |bytes: &[u8; 32]| {
        let [a, b, c, d] = [0, 1, 2, 3].map(|word| {
            let mut bits = [0; 8];
            bits.copy_from_slice(&bytes[8 * word..8 * word + 8]);
            i64::from_le_bytes(bits)
        });
        _mm256_setr_epi64x(a, b, c, d)
    };
    let (halves, _) = block.as_chunks::<32>();
    let (low, high) = (load(&halves[0]), load(&halves[1]));
    let equal = |needle: u8| {
        let needles = _mm256_set1_epi8(needle.cast_signed());
        let low = _mm256_movemask_epi8(_mm256_cmpeq_epi8(low, needles)).cast_unsigned();
        let high = _mm256_movemask_epi8(_mm256_cmpeq_epi8(high, needles)).cast_unsigned();
        u64::from(low) | u64::from(high) << 32
    };
    // Find spaces and tabs with one comparison. The shuffle looks up each byte in `table` by its low four bits, and
    // only a space or a tab is mapped to itself.
    let (space, tab) = (i64::from(b' '), i64::from(b'\t') << 8);
    let table = _mm256_setr_epi64x(space, tab, space, tab);
    let blanks = |half| {
        u64::from(_mm256_movemask_epi8(_mm256_cmpeq_epi8(half, _mm256_shuffle_epi8(table, half))).cast_unsigned())
    };
    Found {
        quotes: equal(b'"'),
        line_feeds: equal(b'\n'),
        returns: equal(b'\r'),
        delimiters: equal(delimiter),
        blanks: blanks(low) | blanks(high) << 32,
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
