//! Reads the rows of one column chunk in order. A page that contains no requested row is not decompressed, and nor
//! is a dictionary that no such row uses.

use super::delta::DeltaDecoder;
use super::hybrid::{Damaged, Hybrid};
use super::nulls::{DecodedCells, count_values, value_indexes};
use super::split::SplitDecoder;
use super::stored_texts::StoredTexts;
use super::values::{Storage, append_texts, check_indexes, find_texts, locate_texts};
use crate::general;
use crate::literals::{LiteralReader, TAG_BYTES_MAX};
use crate::pages::CheckedPages;
use bytes::Bytes;
use parking_lot::Mutex;
use parquet::basic::Encoding;
use parquet::column::page::{Page, PageReader};
use parquet::errors::{ParquetError, Result};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Column, TextList, Texts, keep_rows};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Maximum size of the definition levels of a page that is streamed from the file. A page with larger levels is read
/// into memory as a whole, and charged to the worker's memory budget.
const STREAMED_LEVEL_BYTES_MAX: usize = 32 * 1024;
/// A selection of at most this many rows of a block is sparse: most row groups probably have none.
const SPARSE_PICKS_MAX: usize = 2;
/// Up to this many selected rows of a block, their strings are copied from a large dictionary one by one.
const COPIED_PICKS_MAX: usize = 128;
/// Strings are copied from a dictionary only if a block of the longest would be no larger than the dictionary, with that
/// length within these bounds.
const COPIED_TEXT_BYTES: Range<usize> = 256..2048;
/// A decoder that must skip this many rows of a page looks for the position of another shard.
const RESUMED_ROWS_MIN: u64 = 16 * BLOCK_ROWS;

impl From<Damaged> for ParquetError {
    fn from(_: Damaged) -> Self {
        general("a page has damaged or missing values, or text that is not UTF-8")
    }
}

thread_local! {
    /// All columns and files that a thread reads share these, so they are allocated once and stay in the CPU cache.
    static SCRATCH: RefCell<PageBuffers> = RefCell::default();
}

/// Temporary buffers, each for the rows of at most one block.
#[derive(Default)]
struct PageBuffers {
    flags: Vec<bool>,
    value_picks: Vec<u32>,
    indexes: Vec<u32>,
    spans: Vec<(usize, usize)>,
    numbers: Vec<u8>,
    ints: Vec<i64>,
}

/// Decodes the rows of one column chunk.
pub struct ChunkReader {
    pages: CheckedPages,
    storage: Storage,
    /// The definition level of a value. A lower one means that the value, or a struct around it, is null.
    value_level: u32,
    text_bytes_max: usize,
    dictionary: Dictionary,
    page: Option<DataPage>,
    /// The next row to read from the page.
    row: u64,
    /// The first row of the next page.
    page_end: u64,
}

enum Dictionary {
    None,
    Numbers(Bytes),
    /// A string dictionary, with the lengths of the entries that are too long for a formula.
    Texts(Arc<TextList>, HashMap<u32, usize>),
    /// Strings that are copied for as long as few rows are picked.
    Stored(Arc<StoredTexts>),
    /// Strings that are always copied, because they outnumber the shard's rows.
    Large(Arc<StoredTexts>),
}

/// The states of a long page's decoder, by the row that each would read next.
type PagePositions = Mutex<BTreeMap<u64, DataPage>>;

struct DataPage {
    levels: Option<Hybrid>,
    values: PageValues,
}

enum PageValues {
    /// The plain values that have not been read yet.
    Plain(Bytes),
    /// Plain-encoded numbers that are read from the file one block at a time, so that they stay in the CPU cache. The
    /// chunk's page reader has not yet advanced past this page.
    Streamed(LiteralReader),
    Indexes(Hybrid),
    Booleans(Hybrid),
    Deltas(DeltaDecoder),
    /// The lengths of the strings that have not been read yet, and their bytes.
    Lengths(DeltaDecoder, Bytes),
    Split(SplitDecoder),
}

impl ChunkReader {
    /// Creates a reader for a chunk that begins at `first_row`.
    pub fn new(pages: CheckedPages, storage: Storage, text_bytes_max: usize, first_row: u64) -> Self {
        Self {
            value_level: pages.value_level(),
            pages,
            storage,
            text_bytes_max,
            dictionary: Dictionary::None,
            page: None,
            row: first_row,
            page_end: first_row,
        }
    }

    /// Decodes `rows` and appends them to `out`. If `picks` is given, only the rows `base + pick` are appended. The
    /// reader only moves forward, so `rows` must not start before the end of the previous call's range.
    pub fn read(
        &mut self,
        rows: Range<u64>,
        (base, picks): (u64, Option<&[u32]>),
        out: &mut DecodedCells<'_>,
    ) -> Result<()> {
        SCRATCH.with_borrow_mut(|scratch| self.read_with(rows, (base, picks), scratch, out))
    }

    /// Returns whether all pages are in memory, so that reading rows does not access the file.
    pub fn is_in_memory(&self) -> bool {
        self.pages.is_in_memory()
    }

    fn read_with(
        &mut self,
        rows: Range<u64>,
        (base, mut picks): (u64, Option<&[u32]>),
        scratch: &mut PageBuffers,
        out: &mut DecodedCells<'_>,
    ) -> Result<()> {
        self.pages.is_sparse = picks.is_some_and(|picks| picks.len() <= SPARSE_PICKS_MAX);
        let has_few_picks = picks.is_some_and(|picks| picks.len() <= COPIED_PICKS_MAX);
        let mut next = rows.start;
        loop {
            let wanted = picks.map_or(next, |picks| picks.first().map_or(rows.end, |pick| base + u64::from(*pick)));
            if wanted >= rows.end {
                return Ok(());
            }
            self.open_page_of(wanted)?;
            self.load_dictionary(has_few_picks, scratch)?;
            next = next.max(self.row);
            self.skip_to(next, scratch, out)?;
            let (end, shift) = (rows.end.min(self.page_end), (next - base) as u32);
            let own = picks
                .as_mut()
                .and_then(|picks| picks.split_off(..picks.partition_point(|pick| base + u64::from(*pick) < end)));
            let shifted: Option<Vec<u32>> =
                if shift > 0 { own.map(|own| own.iter().map(|pick| pick - shift).collect()) } else { None };
            self.read_page((end - next) as usize, shifted.as_deref().or(own), scratch, out)?;
            next = end;
        }
    }

    /// Advances to `row` within the current page. In a long page, it resumes from the nearest position of an earlier shard.
    fn skip_to(&mut self, row: u64, scratch: &mut PageBuffers, out: &mut DecodedCells<'_>) -> Result<()> {
        let is_streamed = matches!(self.page, Some(DataPage { values: PageValues::Streamed(_), .. }));
        let is_far = row - self.row >= RESUMED_ROWS_MIN && !is_streamed;
        let positions: Option<Arc<PagePositions>> = if is_far { self.pages.derived_from_page() } else { None };
        if let Some(positions) = &positions
            && let Some((nearest, page)) = positions.lock().range(self.row..=row).next_back()
        {
            (self.row, self.page) = (*nearest, page.try_clone());
        }
        while self.row < row {
            self.read_page((row - self.row).min(BLOCK_ROWS) as usize, Some(&[]), scratch, out)?;
        }
        if let Some(positions) = positions
            && let Some(page) = self.page.as_ref().and_then(DataPage::try_clone)
        {
            positions.lock().insert(row, page);
        }
        Ok(())
    }

    fn open_page_of(&mut self, row: u64) -> Result<()> {
        while row >= self.page_end {
            if let Some(DataPage { values: PageValues::Streamed(_), .. }) = self.page.take() {
                self.pages.skip_next_page()?;
            }
            let rows = self.pages.next_rows().ok_or(Damaged)?;
            (self.row, self.page_end) = (self.page_end, self.page_end + rows.unwrap_or(0));
            if row >= self.page_end {
                self.pages.skip_next_page()?;
                continue;
            }
            self.page = self.streamed_page();
            if self.page.is_some() {
                continue;
            }
            match self.pages.get_next_page()?.ok_or(Damaged)? {
                Page::DictionaryPage { .. } => return Err(Damaged.into()),
                Page::DataPage { mut buf, encoding, .. } => {
                    // `CheckedPages` has checked the lengths of the levels.
                    let len = if self.value_level > 0 {
                        buf.first_chunk().map(|len| u32::from_le_bytes(*len) as usize)
                    } else {
                        None
                    };
                    let levels = len.map(|len| buf.split_to(4 + len).split_off(4));
                    self.page = Some(self.data_page(levels, buf, encoding)?);
                }
                Page::DataPageV2 { mut buf, encoding, rep_levels_byte_len, def_levels_byte_len, .. } => {
                    let mut levels = buf.split_to(rep_levels_byte_len as usize + def_levels_byte_len as usize);
                    let levels = (self.value_level > 0).then(|| levels.split_off(rep_levels_byte_len as usize));
                    self.page = Some(self.data_page(levels, buf, encoding)?);
                }
            }
        }
        Ok(())
    }

    /// Reads the dictionary if the current page refers to it. Converts its strings, unless few rows are picked. Frees
    /// it after the last page that refers to it.
    fn load_dictionary(&mut self, has_few_picks: bool, scratch: &mut PageBuffers) -> Result<()> {
        let Some(DataPage { values: PageValues::Indexes(_), .. }) = self.page else {
            if !matches!(self.dictionary, Dictionary::None) && !self.pages.has_indexes_ahead() {
                self.dictionary = Dictionary::None;
                self.pages.release_dictionary();
            }
            return Ok(());
        };
        if let Some(page) = self.pages.take_dictionary()? {
            self.dictionary = self.dictionary_of(page, has_few_picks, scratch)?;
        } else if let (Dictionary::Stored(stored), false) = (&self.dictionary, has_few_picks) {
            let stored = Arc::clone(stored);
            self.dictionary = self.converted_texts(&stored.bytes, stored.count(), scratch)?;
        }
        Ok(())
    }

    fn data_page(&self, levels: Option<Bytes>, values: Bytes, encoding: Encoding) -> Result<DataPage> {
        let storage = self.storage;
        let values = match encoding {
            Encoding::PLAIN if storage == Storage::Boolean => PageValues::Booleans(Hybrid::from_bits(values)),
            // The runs follow their length, which takes four bytes.
            Encoding::RLE if storage == Storage::Boolean => {
                PageValues::Booleans(Hybrid::new(values.slice(values.len().min(4)..), 1)?)
            }
            Encoding::PLAIN => PageValues::Plain(values),
            Encoding::PLAIN_DICTIONARY | Encoding::RLE_DICTIONARY => {
                // The first byte is the bit width of the dictionary indexes, but a page that holds only nulls may be
                // empty.
                let width = values.first().copied();
                PageValues::Indexes(Hybrid::new(values.slice(usize::from(width.is_some())..), width.unwrap_or(0))?)
            }
            Encoding::DELTA_BINARY_PACKED if storage.decodes(encoding) => {
                PageValues::Deltas(DeltaDecoder::new(values).ok_or(Damaged)?)
            }
            Encoding::DELTA_LENGTH_BYTE_ARRAY if storage.decodes(encoding) => {
                let lengths = DeltaDecoder::new(values).ok_or(Damaged)?;
                let bytes = lengths.rest().ok_or(Damaged)?;
                PageValues::Lengths(lengths, bytes)
            }
            Encoding::BYTE_STREAM_SPLIT if storage.decodes(encoding) => {
                PageValues::Split(SplitDecoder::new(values, storage.width()).ok_or(Damaged)?)
            }
            other => return Err(general(format!("a page has the encoding {other}, which the footer does not list"))),
        };
        Ok(DataPage { levels: levels.map(|levels| self.levels(levels)).transpose()?, values })
    }

    fn levels(&self, bytes: Bytes) -> Result<Hybrid, Damaged> {
        Hybrid::new(bytes, (u32::BITS - self.value_level.leading_zeros()) as u8)
    }

    fn streamed_page(&self) -> Option<DataPage> {
        // Only a whole page of INT96 is checked for overflow.
        if self.storage.width() == 0 || self.storage == Storage::Int96 {
            return None;
        }
        let file = self.pages.file()?;
        let (mut literals, mut levels) = (self.pages.peek_literals()?, None);
        if self.value_level > 0 {
            let mut read = |len: usize| {
                let mut bytes = (len <= STREAMED_LEVEL_BYTES_MAX).then(|| vec![0; len + TAG_BYTES_MAX])?;
                literals.read(file, &mut bytes).map(|()| Bytes::from(bytes).slice(..len))
            };
            let len = u32::from_le_bytes(*read(4)?.first_chunk()?);
            levels = Some(self.levels(read(len as usize)?).ok()?);
        }
        Some(DataPage { levels, values: PageValues::Streamed(literals) })
    }

    fn dictionary_of(&mut self, page: Page, has_few_picks: bool, scratch: &mut PageBuffers) -> Result<Dictionary> {
        if !page.is_dictionary_page() || !matches!(page.encoding(), Encoding::PLAIN | Encoding::PLAIN_DICTIONARY) {
            return Err(Damaged.into());
        }
        let (bytes, count) = (page.buffer(), page.num_values() as usize);
        if self.storage != Storage::Text {
            let len = Some(count * self.storage.width()).filter(|len| *len <= bytes.len()).ok_or(Damaged)?;
            return Ok(Dictionary::Numbers(bytes.slice(..len)));
        }
        let mut locate = || {
            let stored = StoredTexts::new(bytes, count, &mut scratch.spans)?;
            let bytes_max = (bytes.len() / BLOCK_ROWS as usize).clamp(COPIED_TEXT_BYTES.start, COPIED_TEXT_BYTES.end);
            (stored.longest <= bytes_max).then(|| Arc::new(stored))
        };
        if self.pages.has_large_dictionary() {
            let shared = self.pages.derived_from_dictionary::<OnceLock<_>>().unwrap_or_default();
            if let Some(stored) = shared.get_or_init(locate) {
                return Ok(Dictionary::Large(Arc::clone(stored)));
            }
        } else if has_few_picks && let Some(stored) = locate() {
            return Ok(Dictionary::Stored(stored));
        }
        self.converted_texts(bytes, count, scratch)
    }

    fn converted_texts(&mut self, bytes: &[u8], count: usize, scratch: &mut PageBuffers) -> Result<Dictionary> {
        self.pages.charge_dictionary_copy(count as u64)?;
        let (mut list, mut too_long, mut rest) = (TextList::with_capacity(count, bytes.len()), HashMap::new(), bytes);
        while list.len() < count {
            let first = list.len();
            let len = find_texts(rest, (count - first).min(BLOCK_ROWS as usize), &mut scratch.spans)?;
            let refuse = |index, len| _ = too_long.insert((first + index) as u32, len);
            append_texts(
                rest.split_off(..len).ok_or(Damaged)?,
                &scratch.spans,
                &mut list,
                self.text_bytes_max,
                refuse,
            )?;
        }
        Ok(Dictionary::Texts(Arc::new(list), too_long))
    }

    /// Advances by `count` rows in the current page. Appends to `out` the rows at the offsets `picks`, or all `count`
    /// rows if `picks` is `None`.
    fn read_page(
        &mut self,
        count: usize,
        picks: Option<&[u32]>,
        scratch: &mut PageBuffers,
        out: &mut DecodedCells<'_>,
    ) -> Result<()> {
        let PageBuffers { flags, value_picks, indexes, spans, numbers, ints } = scratch;
        let page = self.page.as_mut().ok_or(Damaged)?;
        self.row += count as u64;
        let (mut count, mut picks) = (count, picks.filter(|picks| picks.len() < count));
        if let Some(stream) = &mut page.levels
            && !stream.skip_run_of(self.value_level, count)?
        {
            if self.value_level == 1 {
                stream.read_zeros(count, flags)?;
            } else {
                stream.read(count, None, indexes)?;
                flags.clear();
                flags.extend(indexes.iter().map(|level| *level != self.value_level));
            }
            match picks {
                None => out.nulls.extend_from_slice(flags),
                Some(rows) => {
                    out.nulls.extend(rows.iter().map(|row| flags[*row as usize]));
                    value_indexes(flags, rows, value_picks);
                    picks = Some(value_picks);
                }
            }
            count = count_values(flags);
        } else {
            out.nulls.resize(out.nulls.len() + picks.map_or(count, <[u32]>::len), false);
        }
        let first = out.values.len();
        let mut append_picked = |bytes: &[u8], spans: &mut Vec<(usize, usize)>, texts: &mut Texts| {
            picks.into_iter().for_each(|picks| keep_rows(spans, picks));
            let refuse = |index, len| out.too_long.push((first + index, len));
            if let Texts::Plain(list) = texts {
                return append_texts(bytes, spans, list, self.text_bytes_max, refuse);
            }
            let mut more = Texts::default();
            append_texts(bytes, spans, more.plain(), self.text_bytes_max, refuse).map(|()| texts.append(&more))
        };
        match (&mut page.values, &self.dictionary, &mut *out.values) {
            (PageValues::Booleans(bits), _, values) => {
                let Column::Boolean(values) = values else { return Err(Damaged.into()) };
                bits.read_zeros(count, flags)?;
                picks.into_iter().for_each(|picks| keep_rows(flags, picks));
                values.extend(flags.iter().map(|is_zero| !is_zero));
            }
            (PageValues::Plain(bytes), _, Column::String(texts)) => {
                let len = find_texts(bytes, count, spans)?;
                append_picked(&bytes.split_to(len), spans, texts)?;
            }
            (PageValues::Lengths(lengths, bytes), _, values) => {
                let Column::String(texts) = values else { return Err(Damaged.into()) };
                ints.resize(count, 0);
                lengths.read(ints, indexes)?;
                let len = locate_texts(bytes, ints, spans)?;
                append_picked(&bytes.split_to(len), spans, texts)?;
            }
            (PageValues::Plain(bytes), _, numbers) => {
                let len = Some(count * self.storage.width()).filter(|len| *len <= bytes.len()).ok_or(Damaged)?;
                self.storage.append_numbers(&bytes.split_to(len), picks, numbers)?;
            }
            (PageValues::Deltas(decoder), _, values) => {
                ints.resize(count, 0);
                decoder.read(ints, indexes)?;
                picks.into_iter().for_each(|picks| keep_rows(ints, picks));
                self.storage.append_wrapped(ints, values)?;
            }
            (PageValues::Split(decoder), _, values) => {
                // Interleaving all values is vectorised.
                let is_dense = picks.is_none_or(|picks| 8 * picks.len() > count);
                let (gathered, picked) = if is_dense { (None, picks) } else { (picks, None) };
                decoder.read(count, gathered, numbers)?;
                self.storage.append_numbers(numbers, picked, values)?;
            }
            (PageValues::Streamed(literals), _, values) => {
                let (len, left) = (count * self.storage.width(), literals.bytes_left());
                let mut rest = None;
                // This closure reads the next `len` bytes of the page into `bytes`. The spare bytes at the end of
                // `bytes` are scratch space for a Snappy tag.
                let mut fill = |bytes: &mut [u8]| -> Result<()> {
                    let file = self.pages.file().ok_or(Damaged)?;
                    let read = if let Some([]) = picks { literals.skip(file, len) } else { literals.read(file, bytes) };
                    if read.is_none() {
                        // Streaming failed, because the rest of the page is compressed or damaged, so decompress the
                        // whole page.
                        let whole = self.pages.get_next_page()?.ok_or(Damaged)?;
                        let mut unread = whole.buffer().slice(whole.buffer().len().checked_sub(left).ok_or(Damaged)?..);
                        bytes[..len].copy_from_slice(unread.get(..len).ok_or(Damaged)?);
                        rest = Some(unread.split_off(len));
                    }
                    Ok(())
                };
                if let (Column::Float(floats), Storage::Double, None) = (&mut *values, self.storage, picks)
                    && cfg!(target_endian = "little")
                {
                    floats.resize(first + count + 1, 0.0);
                    fill(&mut bytemuck::cast_slice_mut(&mut floats[first..])[..len + TAG_BYTES_MAX])?;
                    floats.pop();
                } else {
                    numbers.resize(len + TAG_BYTES_MAX, 0);
                    fill(numbers)?;
                    self.storage.append_numbers(&numbers[..len], picks, values)?;
                }
                if let Some(rest) = rest {
                    page.values = PageValues::Plain(rest);
                }
            }
            (PageValues::Indexes(stream), dictionary, values) => {
                // If more than a third of the rows are picked, unpack all dictionary indexes and filter them
                // afterwards. Bulk unpacking costs a quarter as much per value as extracting single values.
                let is_dense = picks.is_some_and(|picks| 3 * picks.len() > count);
                stream.read(count, if is_dense { None } else { picks }, indexes)?;
                if is_dense && let Some(picks) = picks {
                    keep_rows(indexes, picks);
                }
                match (dictionary, values) {
                    _ if indexes.is_empty() => {}
                    (Dictionary::Texts(entries, too_long), Column::String(texts)) => {
                        check_indexes(indexes, entries.len())?;
                        texts.append_coded(entries, indexes);
                        let refused =
                            (first..).zip(&*indexes).filter_map(|(at, index)| Some((at, *too_long.get(index)?)));
                        if !too_long.is_empty() {
                            out.too_long.extend(refused);
                        }
                    }
                    (Dictionary::Stored(stored) | Dictionary::Large(stored), Column::String(texts)) => {
                        stored.append_to(texts, indexes)?;
                    }
                    (Dictionary::Numbers(entries), numbers) => {
                        self.storage.append_numbers(entries, Some(indexes), numbers)?;
                    }
                    _ => return Err(general("a page refers to a dictionary that its column does not have")),
                }
            }
        }
        Ok(())
    }

    /// Returns whether the strings of a block take at most about `block_bytes`. Call it before reading any row.
    pub fn has_short_texts(&mut self, block_bytes: u64) -> Result<bool> {
        let row_bytes = block_bytes / BLOCK_ROWS;
        if self.longest_text_bound() <= row_bytes {
            return Ok(true);
        }
        if self.pages.plain_pages().any(|(rows, bytes)| bytes > block_bytes.min(rows * row_bytes)) {
            return Ok(false);
        }
        if self.pages.next_rows() == Some(None) {
            self.pages.skip_next_page()?;
            let page = self.pages.take_dictionary()?.ok_or(Damaged)?;
            self.dictionary = SCRATCH.with_borrow_mut(|scratch| self.dictionary_of(page, false, scratch))?;
        }
        Ok(match &self.dictionary {
            Dictionary::Texts(entries, _) => {
                entries.parts().1.iter().all(|(start, end)| (end - start) as u64 <= row_bytes)
            }
            Dictionary::Stored(stored) | Dictionary::Large(stored) => stored.longest as u64 <= row_bytes,
            Dictionary::None | Dictionary::Numbers(_) => true,
        })
    }

    /// Returns an upper bound on the length of any string, from the sizes of the pages.
    pub fn longest_text_bound(&self) -> u64 {
        self.pages.values_bytes_max()
    }
}

impl DataPage {
    /// Returns a decoder at the same position, unless the page is streamed.
    fn try_clone(&self) -> Option<Self> {
        let values = match &self.values {
            PageValues::Plain(bytes) => PageValues::Plain(bytes.clone()),
            PageValues::Indexes(stream) => PageValues::Indexes(stream.clone()),
            PageValues::Booleans(stream) => PageValues::Booleans(stream.clone()),
            PageValues::Deltas(decoder) => PageValues::Deltas(decoder.clone()),
            PageValues::Lengths(lengths, bytes) => PageValues::Lengths(lengths.clone(), bytes.clone()),
            PageValues::Split(decoder) => PageValues::Split(decoder.clone()),
            PageValues::Streamed(_) => return None,
        };
        Some(Self { levels: self.levels.clone(), values })
    }
}
