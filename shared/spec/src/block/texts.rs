//! A column of strings, without an allocation for each row.

use super::{keep_rows, spread_rows};
use std::ops::Index;
use std::sync::Arc;

/// Strings as spans of one buffer.
#[derive(Clone, Debug, Default)]
pub struct TextList {
    buffer: String,
    spans: Vec<(usize, usize)>,
    /// An upper bound on the length of the strings, in bytes.
    longest: usize,
}

impl TextList {
    /// Creates an empty list with space for `count` strings of `bytes` in all.
    pub fn with_capacity(count: usize, bytes: usize) -> Self {
        Self { buffer: String::with_capacity(bytes), spans: Vec::with_capacity(count), longest: 0 }
    }

    /// Returns the number of strings.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether the list has no strings.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the string at an index.
    #[inline(always)]
    pub fn get(&self, index: usize) -> &str {
        let (start, end) = self.spans[index];
        &self.buffer[start..end]
    }

    /// Returns the strings in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.spans.iter().map(|(start, end)| &self.buffer[*start..*end])
    }

    /// Returns the buffer, and the start and end of each string in it. Other bytes may lie between the strings.
    pub fn parts(&self) -> (&str, &[(usize, usize)]) {
        (&self.buffer, &self.spans)
    }

    /// Returns the memory in use, in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.buffer.len() + size_of_val(&*self.spans)
    }

    /// Removes all strings and keeps the buffers.
    pub fn clear(&mut self) {
        self.buffer.clear();
        self.spans.clear();
        self.longest = 0;
    }

    /// Appends a string.
    #[inline]
    pub fn push(&mut self, text: &str) {
        self.push_with(|buffer| {
            buffer.push_str(text);
            true
        });
    }

    /// Appends the string that `write` appends to the buffer. If `write` returns false, the string is empty instead.
    #[inline]
    pub fn push_with(&mut self, write: impl FnOnce(&mut String) -> bool) -> bool {
        let start = self.buffer.len();
        let is_written = write(&mut self.buffer);
        if !is_written {
            self.buffer.truncate(start);
        }
        self.longest = self.longest.max(self.buffer.len() - start);
        self.spans.push((start, self.buffer.len()));
        is_written
    }

    /// Appends spans of `text` with a single copy. They must start and end at its character boundaries.
    pub fn extend_from_spans(&mut self, text: &str, spans: &[(usize, usize)]) {
        let base = self.buffer.len();
        self.buffer.push_str(text);
        self.longest = spans.iter().map(|(start, end)| end - start).fold(self.longest, usize::max);
        self.spans.extend(spans.iter().map(|(start, end)| (base + start, base + end)));
    }

    /// Appends the strings of another list.
    pub fn append(&mut self, other: &Self) {
        self.extend_from_spans(&other.buffer, &other.spans);
    }
}

impl<S: AsRef<str>> FromIterator<S> for TextList {
    fn from_iter<I: IntoIterator<Item = S>>(texts: I) -> Self {
        let mut list = Self::default();
        texts.into_iter().for_each(|text| list.push(text.as_ref()));
        list
    }
}

/// A column of strings. The variants are equivalent.
#[derive(Clone, Debug)]
pub enum Texts {
    /// One string for each row.
    Plain(TextList),
    /// Dictionary-encoded strings.
    Coded {
        /// The strings; never empty. It may hold duplicates, and strings that no row uses.
        dictionary: Arc<TextList>,
        /// For each row, an index into the dictionary.
        codes: Vec<u32>,
    },
}

impl Default for Texts {
    fn default() -> Self {
        Self::Plain(TextList::default())
    }
}

impl Texts {
    /// Returns the number of rows.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Plain(list) => list.len(),
            Self::Coded { codes, .. } => codes.len(),
        }
    }

    /// Returns whether the column has no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the string of a row, or `None` if the row is out of bounds.
    #[inline]
    pub fn get(&self, row: usize) -> Option<&str> {
        (row < self.len()).then(|| &self[row])
    }

    /// Returns the strings in row order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        (0..self.len()).map(|row| &self[row])
    }

    /// Returns an upper bound on the length of the strings, in bytes.
    pub fn longest(&self) -> usize {
        match self {
            Self::Plain(list) => list.longest,
            Self::Coded { dictionary, .. } => dictionary.longest,
        }
    }

    /// Returns the memory in use, in bytes, excluding a shared dictionary.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Plain(list) => list.memory_bytes(),
            Self::Coded { dictionary, codes } if Arc::strong_count(dictionary) > 1 => size_of_val(&**codes),
            Self::Coded { dictionary, codes } => dictionary.memory_bytes() + size_of_val(&**codes),
        }
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        match self {
            Self::Plain(list) => list.clear(),
            Self::Coded { .. } => *self = Self::default(),
        }
    }

    /// Converts the column to `Plain` and returns its strings.
    #[inline]
    pub fn plain(&mut self) -> &mut TextList {
        if let Self::Coded { .. } = self {
            *self = self.iter().collect();
        }
        let Self::Plain(list) = self else { unreachable!("the variant was just assigned") };
        list
    }

    /// Appends a row.
    #[inline]
    pub fn push(&mut self, text: &str) {
        self.plain().push(text);
    }

    /// Appends the rows of another column.
    pub fn append(&mut self, other: &Self) {
        match (&mut *self, other) {
            (_, Self::Coded { dictionary, codes }) => self.append_coded(dictionary, codes),
            (Self::Plain(list), Self::Plain(more)) => list.append(more),
            (Self::Coded { .. }, Self::Plain(_)) => self.merge(other),
        }
    }

    /// Appends dictionary-encoded rows.
    pub fn append_coded(&mut self, dictionary: &Arc<TextList>, more: &[u32]) {
        let coded = || Self::Coded { dictionary: Arc::clone(dictionary), codes: more.to_vec() };
        match self {
            Self::Coded { dictionary: own, codes } if Arc::ptr_eq(own, dictionary) => codes.extend_from_slice(more),
            _ if self.is_empty() => *self = coded(),
            _ => self.merge(&coded()),
        }
    }

    /// Appends `other`, merging both columns into one new dictionary.
    fn merge(&mut self, other: &Self) {
        let (mut list, mut codes) = (TextList::default(), Vec::new());
        match self {
            // A shared dictionary is cloned if it is small, so that the codes stay in place.
            Self::Coded { dictionary, codes: own }
                if Arc::strong_count(dictionary) == 1 || dictionary.memory_bytes() < size_of_val(&**own) =>
            {
                (list, codes) = (std::mem::take(Arc::make_mut(dictionary)), std::mem::take(own));
            }
            _ => self.copy_into(&mut list, &mut codes),
        }
        other.copy_into(&mut list, &mut codes);
        *self = if list.is_empty() { Self::default() } else { Self::Coded { dictionary: Arc::new(list), codes } };
    }

    /// Appends the rows to the dictionary `list` and to `codes`. Copies this column's dictionary or its rows, whichever
    /// is smaller.
    fn copy_into(&self, list: &mut TextList, codes: &mut Vec<u32>) {
        let first = list.len() as u32;
        let span_bytes = self.len() * size_of::<(usize, usize)>();
        let is_smaller =
            |bytes: usize| bytes < span_bytes || bytes - span_bytes < self.iter().map(str::len).sum::<usize>();
        match self {
            Self::Coded { dictionary, codes: own } if is_smaller(dictionary.memory_bytes()) => {
                list.append(dictionary);
                return codes.extend(own.iter().map(|code| first.wrapping_add(*code)));
            }
            Self::Coded { .. } => self.iter().for_each(|text| list.push(text)),
            Self::Plain(own) => list.append(own),
        }
        codes.extend(first..list.len() as u32);
    }

    pub(super) fn keep(&mut self, offsets: &[u32]) {
        match self {
            Self::Plain(list) => keep_rows(&mut list.spans, offsets),
            Self::Coded { codes, .. } => keep_rows(codes, offsets),
        }
    }

    pub(super) fn spread(&mut self, offsets: &[u32], len: usize) {
        match self {
            Self::Plain(list) => spread_rows(&mut list.spans, offsets, len, (0, 0)),
            Self::Coded { codes, .. } => spread_rows(codes, offsets, len, 0),
        }
    }
}

impl Index<usize> for Texts {
    type Output = str;

    #[inline(always)]
    fn index(&self, row: usize) -> &str {
        let (list, index) = match self {
            Self::Plain(list) => (list, row),
            Self::Coded { dictionary, codes } => (&**dictionary, codes[row] as usize),
        };
        list.get(index)
    }
}

impl<S: AsRef<str>> FromIterator<S> for Texts {
    fn from_iter<I: IntoIterator<Item = S>>(texts: I) -> Self {
        Self::Plain(texts.into_iter().collect())
    }
}

impl PartialEq for Texts {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coded(entries: &[&str], codes: &[u32]) -> Texts {
        Texts::Coded { dictionary: Arc::new(entries.iter().collect()), codes: codes.to_vec() }
    }

    #[test]
    fn appending_string_columns_keeps_all_rows_in_any_encoding() {
        let encodings = [
            Texts::default(),
            ["é", ""].iter().collect(),
            coded(&["a", "b"], &[1, 1, 0]),
            coded(&["", "é"], &[1; 20]),
            coded(&["c", "d"], &[1]),
        ];
        for (first, second) in encodings.iter().flat_map(|first| encodings.iter().map(move |second| (first, second))) {
            let mut both = first.clone();
            both.append(second);
            both.append(first);
            assert_eq!(both, first.iter().chain(second.iter()).chain(first.iter()).collect());
        }
    }

    #[test]
    fn appending_a_column_copies_a_repeated_string_only_once() {
        let long = "x".repeat(10_000);
        let mut texts = coded(&[&long], &[0; 100]);
        texts.append(&coded(&[&long], &[0; 100]));
        assert!(texts.memory_bytes() < 3 * long.len());
    }
}
