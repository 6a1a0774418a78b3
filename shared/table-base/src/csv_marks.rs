//! Locates and copies selected fields of CSV records through bitmaps of their delimiters, so the bytes of the other
//! fields are never visited.

use crate::csv_record::{Field, is_blank_line};
use crate::scan::{BLOCK, Marks, ScanState, WINDOW, scan_fields};
use std::ops::Range;

/// Bitmaps of the unquoted delimiters and line ends in a chunk of CSV, with one bit per byte. The chunk must begin at
/// the start of a record.
#[derive(Default)]
pub struct ChunkMarks {
    /// The bitmap of delimiters. It ends with two empty words, so that 64 bits can be read from any position.
    delimiters: Vec<u64>,
    ends: Vec<u64>,
    /// Whether some field may have more text after its closing quote, as in `"a"b`. False positives are possible.
    pub may_have_stray_quote: bool,
}

/// Describes which fields to copy from each CSV record.
pub struct FieldRuns {
    /// The field separator.
    pub delimiter: u8,
    /// The number of fields in a valid record.
    pub fields: usize,
    /// The indexes of the fields to copy, as ascending ranges.
    pub runs: Vec<Range<usize>>,
}

impl ChunkMarks {
    /// Replaces the bitmaps of delimiters and line ends with those of `bytes`.
    pub fn scan(&mut self, bytes: &[u8], delimiter: u8) {
        self.delimiters.clear();
        self.ends.clear();
        self.may_have_stray_quote = false;
        let (mut state, mut marks) = (ScanState::Open, Marks::NONE);
        for window in bytes.chunks(WINDOW) {
            state = scan_fields(window, delimiter, state, &mut marks);
            self.may_have_stray_quote |= marks.may_have_stray_quote;
            let words = window.len().div_ceil(BLOCK);
            self.delimiters.extend_from_slice(&marks.delimiters[..words]);
            self.ends.extend_from_slice(&marks.ends[..words]);
        }
        self.delimiters.extend([0; 2]);
    }

    /// Returns the offset after the last line end, or 0 if there is none.
    pub fn lines_end(&self) -> usize {
        let word = self.ends.iter().rposition(|ends| *ends != 0);
        word.map_or(0, |word| (word + 1) * BLOCK - self.ends[word].leading_zeros() as usize)
    }

    /// Returns the field that contains `position`, or ends there. It must be before [`Self::lines_end`].
    #[inline]
    pub fn field_at(&self, position: usize) -> Field {
        let stops = |word: usize| self.delimiters[word] | self.ends[word];
        let (word, later) = (position / BLOCK, u64::MAX << (position % BLOCK));
        let (mut first, mut before) = (word, stops(word) & !later);
        while before == 0 && first > 0 {
            first -= 1;
            before = stops(first);
        }
        let (mut last, mut after) = (word, stops(word) & later);
        while after == 0 {
            last += 1;
            after = stops(last);
        }
        ((first + 1) * BLOCK - before.leading_zeros() as usize..last * BLOCK + after.trailing_zeros() as usize).into()
    }

    /// Returns the position after the next `count` delimiters from `position`. That many delimiters must exist.
    #[inline(always)]
    fn skip_fields(&self, mut position: usize, mut count: usize) -> usize {
        while count > 0 {
            let pair = &self.delimiters[position / BLOCK..][..2];
            let mut bits = ((u128::from(pair[1]) << BLOCK | u128::from(pair[0])) >> (position % BLOCK)) as u64;
            let found = bits.count_ones() as usize;
            if count <= found {
                for _ in 1..count {
                    bits &= bits.wrapping_sub(1);
                }
                return position + bits.trailing_zeros() as usize + 1;
            }
            (position, count) = (position + BLOCK, count - found);
        }
        position
    }
}

/// Appends the wanted fields of each complete line in `bytes` to `out`. Returns the offset after the last complete
/// line, or `None` if a record has the wrong number of fields.
#[multiversion::multiversion(targets("x86_64+avx2+bmi1+bmi2+lzcnt+popcnt"))]
pub fn copy_fields(bytes: &[u8], marks: &ChunkMarks, wanted: &FieldRuns, out: &mut Vec<u8>) -> Option<usize> {
    let (mut start, mut fields) = (0, 1);
    for word in 0..marks.ends.len() {
        let (mut ends, mut delimiters) = (marks.ends[word], marks.delimiters[word]);
        while ends != 0 {
            let (end, own_bits) = (word * BLOCK + ends.trailing_zeros() as usize, ends ^ (ends - 1));
            if !is_blank_line(&bytes[start..end], wanted.delimiter) {
                if fields + (delimiters & own_bits).count_ones() as usize != wanted.fields {
                    return None;
                }
                copy_record(bytes, start..end, marks, wanted, out);
            }
            (start, fields, ends, delimiters) = (end + 1, 1, ends & !own_bits, delimiters & !own_bits);
        }
        fields += delimiters.count_ones() as usize;
    }
    Some(start)
}

#[inline(always)]
fn copy_record(bytes: &[u8], record: Range<usize>, marks: &ChunkMarks, wanted: &FieldRuns, out: &mut Vec<u8>) {
    let (line_start, mut position, mut field) = (out.len(), record.start, 0);
    for run in &wanted.runs {
        let from = marks.skip_fields(position, run.start - field);
        position = if run.end == wanted.fields { record.end + 1 } else { marks.skip_fields(from, run.len()) };
        out.extend_from_slice(&bytes[from..position]);
        field = run.end;
    }
    out.pop();
    let line = &out[line_start..];
    if is_blank_line(line, wanted.delimiter) {
        // Readers skip blank lines. Quote the first field, so that the line counts as a record and its values stay the
        // same.
        out.insert(line_start + memchr::memchr(wanted.delimiter, line).unwrap_or(line.len()), b'"');
        out.insert(line_start, b'"');
    }
    out.push(b'\n');
}
