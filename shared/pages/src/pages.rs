//! Reads the pages of a column chunk. Each page is validated before it is decoded, and charged to the memory budget
//! before it is allocated.
//!
//! The page headers of a chunk are scanned first, without their bodies. The scan shows which rows each page holds (so
//! unneeded pages are never read), how much memory each page takes, and whether any page exceeds a limit. Sizes
//! declared inside a page, which the decoders would allocate unchecked, are validated after decompression.

use super::buffers::filled;
use super::charges::PageCharges;
use super::codecs::decompress;
use super::deltas::wrapped_deltas;
use super::general;
use super::groups::ChunkFacts;
use super::headers::{PageFacts, walk, walk_once};
use super::kept::{ChargedPage, Decoded, KeptPages};
use super::layout::PageLayout;
use super::levels::{PageRecords, SkippedPages, longest_text, page_records};
use super::literals::{LiteralReader, TAG_BYTES_MAX};
use super::source::{SharedSource, Source};
use bytes::Bytes;
use parquet::basic::{Compression, Encoding, Type};
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::Result;
use parquet::schema::types::ColumnDescriptor;
use quipu_kernel::budget::Charge;
use quipu_kernel::snappy;
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use std::any::Any;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Pages of at least this size are cached for the next shard, which may begin within them. Decompressing a page of this
/// size again takes longer than most shards take to run.
const KEPT_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The same size for a dictionary, which every shard of its row group needs. Most writers end a dictionary at 1 MiB, except
/// that of a categorical column.
const KEPT_DICTIONARY_BYTES_MIN: u32 = 2 * 1024 * 1024;
/// Pages between this size and `KEPT_BYTES_MIN` are cached only if they cross a shard's boundary, and only until they
/// are used.
const SPLIT_BYTES_MIN: u32 = 128 * 1024;
/// The same lower limit for a page that spans several shards, as it does in a wide table, whose shards are short.
const SPANNING_BYTES_MIN: u32 = 16 * 1024;
/// A shard waits for another that is decompressing a shared page of at least this size, which takes about a millisecond.
const AWAITED_BYTES_MIN: u64 = 1024 * 1024;
/// A column chunk of a local file is read at once if it has at most this size. Otherwise each page takes two reads.
const SMALL_CHUNK_BYTES_MAX: u64 = 32 * 1024;
/// The same limit for a chunk with a dictionary, whose pages are not streamed, if it lies within the shard. It also
/// limits the total size of chunks that are read together.
const CHUNKS_BYTES_MAX: u64 = 256 * 1024;
/// Small chunks are read at once only while less than `1 / SMALL_CHUNKS_PART` of the memory budget is used.
const SMALL_CHUNKS_PART: u64 = 16;
/// Bytes of the repetition and definition levels of one value of a nested column.
const LEVEL_BYTES: u64 = 4;
/// Largest Julian day for which an INT96 timestamp with a valid time of day fits in a 64-bit count of microseconds.
const INT96_SAFE_DAYS: u32 = 104_000_000;
pub(crate) const JULIAN_DAY_OF_1970: i64 = 2_440_588;
/// Bytes of a string view.
const VIEW_BYTES: u64 = 16;
/// Bytes of the offset of a string in its dictionary page.
const OFFSET_BYTES: u64 = 4;

/// The bytes of a page with their memory charge, which is released when the last reference to the bytes is dropped.
struct ChargedBytes {
    bytes: Bytes,
    _charge: Arc<Charge>,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns a source that holds `chunks` in memory, if they are all small and in a local file. Adjacent chunks take one
/// read. The chunks must lie within the file, in ascending order.
pub fn small_chunks(
    source: &Source,
    chunks: &[ChunkFacts],
    is_shared: bool,
    charges: &PageCharges,
) -> Option<SharedSource> {
    let Source::File { len, .. } = source else { return None };
    let is_small = |chunk: &ChunkFacts| chunk.len <= SMALL_CHUNK_BYTES_MAX || (chunk.has_dictionary && !is_shared);
    let size = chunks.iter().map(|chunk| chunk.len).fold(0, u64::saturating_add);
    let are_disjoint = chunks.is_sorted_by(|one, next| one.start + one.len <= next.start);
    if size > CHUNKS_BYTES_MAX || !are_disjoint || !chunks.iter().all(is_small) {
        return None;
    }
    let budget = Some(charges.memory.budget()).filter(|budget| budget.used() < budget.max() / SMALL_CHUNKS_PART)?;
    let charge = Arc::new(budget.charge(size).ok()?);
    let read = |run: &[ChunkFacts]| {
        let bytes = source.read(run[0].start, run.iter().map(|chunk| chunk.len as usize).sum()).ok()?;
        Some((run[0].start, Bytes::from_owner(ChargedBytes { bytes, _charge: Arc::clone(&charge) })))
    };
    let parts = chunks.chunk_by(|one, next| one.start + one.len == next.start).map(read).collect::<Option<_>>()?;
    Some(SharedSource(Arc::new(Source::Parts { parts, len: *len })))
}

/// Returns the bytes per decoded value of a column.
pub fn value_bytes(column: &ColumnDescriptor) -> u64 {
    match column.physical_type() {
        Type::BOOLEAN => 1,
        Type::INT32 | Type::FLOAT => 4,
        Type::INT64 | Type::DOUBLE => 8,
        Type::INT96 => 12,
        Type::BYTE_ARRAY => VIEW_BYTES,
        Type::FIXED_LEN_BYTE_ARRAY => u64::try_from(column.type_length()).unwrap_or_default(),
    }
}

/// Returns the offset and the rows of each large data page of a flat column's chunk that begins at `first_row`.
fn large_pages(pages: &VecDeque<PageFacts>, mut first_row: u64) -> Vec<(u64, Range<u64>)> {
    let mut large = Vec::new();
    for page in pages.iter().filter(|page| page.is_data) {
        let rows = first_row..first_row.saturating_add(page.values.into());
        first_row = rows.end;
        if u64::from(page.uncompressed) >= KEPT_BYTES_MIN {
            large.push((page.offset, rows));
        }
    }
    large
}

/// The pages of a column chunk, decompressed and checked.
pub struct CheckedPages {
    source: SharedSource,
    codec: Compression,
    physical_type: Type,
    /// The rows of the row group within the file, if another shard may read some of them.
    shared_rows: Option<Range<u64>>,
    /// The offset and the rows of each large data page, if the row group is shared and the column is flat.
    large_pages: Vec<(u64, Range<u64>)>,
    /// The pages that also serve another shard: each one's offset, this shard's rows in it, and the other rows.
    split: Vec<(u64, u64, u64)>,
    /// The number of rows that the shard reads from the start of the row group on, if it is known.
    shard_rows: Option<u64>,
    /// Whether so few rows are selected that another shard will hardly need the `split` pages, unless it lies within one.
    pub(super) is_sparse: bool,
    /// The column's maximum repetition level and maximum definition level.
    levels: [i16; 2],
    value_bytes: u64,
    charges: Arc<PageCharges>,
    latest: Option<Arc<KeptPages>>,
    /// The headers of the pages that have been neither read nor skipped, in file order.
    ahead: VecDeque<PageFacts>,
    /// A dictionary page that was skipped, and that the decoder may request later.
    deferred: Option<PageFacts>,
    /// Whether the dictionary is large, and has more entries than the shard has rows in the chunk.
    has_large_dictionary: bool,
    /// The offsets of the dictionary page and of the last data page, once they are read.
    dictionary_offset: Option<u64>,
    page_offset: Option<u64>,
    /// The offset of the last page that refers to the dictionary.
    last_indexes_offset: Option<u64>,
    values_bytes_max: u64,
    _ahead_charge: Charge,
    /// The memory charge of the last data page, if it also covers the values that are decoded from it.
    page_charge: Option<Arc<Charge>>,
    /// The leading rows of a nested column that the decoder skips, and that begin in later pages.
    skipped_rows: u64,
    /// The pages that the decoder may skip as if they were one, until it reads a data page.
    skippable: Option<SkippedPages>,
    /// The memory charges for the decoder's copy of the dictionary.
    dictionary_charges: Vec<Arc<Charge>>,
}

impl CheckedPages {
    /// Opens the pages of one column of a row group. `shared_rows` are the group's rows within the file, if another
    /// shard may read some of them.
    pub fn open(
        source: &SharedSource,
        chunk: &ChunkFacts,
        descriptor: &ColumnDescriptor,
        shared_rows: Option<Range<u64>>,
        charges: Arc<PageCharges>,
    ) -> Result<Self> {
        let is_shared = shared_rows.is_some();
        let source = small_chunks(&source.0, &[*chunk], is_shared, &charges).unwrap_or_else(|| source.clone());
        let (ahead, ahead_charge) =
            if is_shared { walk_once(&source, chunk, &charges)? } else { walk(&source, chunk, &charges)? };
        let levels = [descriptor.max_rep_level(), descriptor.max_def_level()];
        let value_bytes = value_bytes(descriptor);
        let large_pages = match (&shared_rows, levels) {
            (Some(rows), [0, _]) => large_pages(&ahead, rows.start),
            _ => Vec::new(),
        };
        Ok(Self {
            source,
            codec: chunk.codec,
            physical_type: descriptor.physical_type(),
            shared_rows,
            large_pages,
            split: Vec::new(),
            shard_rows: None,
            is_sparse: false,
            levels,
            value_bytes,
            charges,
            latest: None,
            values_bytes_max: ahead
                .iter()
                .filter(|page| !page.has_indexes)
                .map(|page| page.uncompressed.max(page.size).into())
                .max()
                .unwrap_or(0),
            last_indexes_offset: ahead.iter().rfind(|page| page.has_indexes).map(|page| page.offset),
            ahead,
            deferred: None,
            has_large_dictionary: false,
            dictionary_offset: None,
            page_offset: None,
            _ahead_charge: ahead_charge,
            page_charge: None,
            skipped_rows: 0,
            skippable: None,
            dictionary_charges: Vec::new(),
        })
    }

    /// Declares the `rows` of the file that the shard reads, and those of the chunk's row `group`, so that the pages
    /// which it shares with its neighbours are decompressed once. The rows of a repeated column's pages are estimated
    /// from their values.
    pub fn for_rows(mut self, rows: &Range<u64>, group: &Range<u64>) -> Self {
        let rows = rows.start.saturating_sub(group.start)..rows.end.saturating_sub(group.start);
        let total = group.end - group.start;
        let values: u64 = self.ahead.iter().filter(|page| page.is_data).map(|page| u64::from(page.values)).sum();
        let (mut start, mut values_before) = (0, 0);
        self.shard_rows = Some(rows.end - rows.start);
        for page in &self.ahead {
            values_before += if page.is_data { u128::from(page.values) } else { 0 };
            let end = if page.is_data {
                (values_before * u128::from(total) / u128::from(values.max(1))) as u64
            } else {
                total
            };
            let own = end.min(rows.end).saturating_sub(start.max(rows.start));
            let bytes_min = if self.spans_shards(end - start) { SPANNING_BYTES_MIN } else { SPLIT_BYTES_MIN };
            if (1..end - start).contains(&own) && page.uncompressed >= bytes_min {
                self.split.push((page.offset, own, end - start - own));
            }
            if !page.is_data && page.uncompressed >= KEPT_DICTIONARY_BYTES_MIN && own < page.values.into() {
                self.has_large_dictionary = true;
            }
            start = if page.is_data { end } else { start };
        }
        self
    }

    /// Returns whether a page of this many rows serves at least two whole shards.
    fn spans_shards(&self, rows: u64) -> bool {
        self.shard_rows.is_some_and(|own| rows / 2 >= own.max(1))
    }

    /// Declares that the decoder skips the first `rows` of the chunk, so that their pages do not stay charged. Pages
    /// whose records another shard has counted are not read.
    pub fn skipping(mut self, rows: u64) -> Self {
        self.skipped_rows = if self.levels[0] > 0 { rows } else { 0 };
        let data_pages = self.ahead.iter().filter(|page| page.is_data);
        let counted = data_pages.map_while(|page| self.charges.kept.records(page.offset));
        self.skippable = Some(SkippedPages::new(counted, self.skipped_rows)).filter(|pages| pages.count > 0);
        self
    }

    /// Shares the pages with another reader of the same rows of the column, if `latest` is given. Only these
    /// two readers may use that cache.
    pub fn sharing(mut self, latest: Option<Arc<KeptPages>>) -> Self {
        self.latest = latest;
        self
    }

    /// Returns the number of rows in the next page of a flat column: `Some(None)` for a dictionary, and `None` at the
    /// end.
    pub(super) fn next_rows(&self) -> Option<Option<u64>> {
        self.ahead.front().map(|page| page.is_data.then_some(page.values.into()))
    }

    /// Returns the size of the chunk's largest page that holds values rather than dictionary indexes.
    pub(super) fn values_bytes_max(&self) -> u64 {
        self.values_bytes_max
    }

    /// Returns the rows and the size of each remaining data page that holds values rather than dictionary indexes.
    pub(super) fn plain_pages(&self) -> impl Iterator<Item = (u64, u64)> {
        let plain = self.ahead.iter().filter(|page| page.is_data && !page.has_indexes);
        plain.map(|page| (page.values.into(), page.uncompressed.max(page.size).into()))
    }

    /// Returns the column's maximum definition level.
    pub(super) fn value_level(&self) -> u32 {
        self.levels[1].unsigned_abs().into()
    }

    pub(super) fn has_large_dictionary(&self) -> bool {
        self.has_large_dictionary
    }

    /// Returns a value that shards share for the last data page that was read, if that page is cached.
    pub(super) fn derived_from_page<T: Any + Default + Send + Sync>(&self) -> Option<Arc<T>> {
        self.charges.kept.derived(self.page_offset?)
    }

    /// Like [`Self::derived_from_page`], for the dictionary page.
    pub(super) fn derived_from_dictionary<T: Any + Default + Send + Sync>(&self) -> Option<Arc<T>> {
        self.charges.kept.derived(self.dictionary_offset?)
    }

    /// Reads the dictionary page if it was skipped. A caller that copies it must call [`Self::charge_dictionary_copy`].
    pub(super) fn take_dictionary(&mut self) -> Result<Option<Page>> {
        self.deferred.take().map(|facts| self.decode(facts)).transpose()
    }

    /// Charges the decoded values of a dictionary of `count` entries.
    pub(super) fn charge_dictionary_copy(&mut self, count: u64) -> Result<()> {
        let bytes = count.saturating_mul(self.value_bytes - self.offset_bytes());
        self.dictionary_charges.push(Arc::new(self.charges.granted(self.charges.memory.charge(bytes))?));
        Ok(())
    }

    /// Returns the bytes per entry that are charged with a dictionary page, because every decoder locates its strings.
    fn offset_bytes(&self) -> u64 {
        if self.physical_type == Type::BYTE_ARRAY { OFFSET_BYTES } else { 0 }
    }

    /// Returns whether any remaining page refers to the dictionary.
    pub(super) fn has_indexes_ahead(&self) -> bool {
        self.ahead.front().is_some_and(|page| Some(page.offset) <= self.last_indexes_offset)
    }

    /// Releases the charges of a dictionary that the decoder has dropped. The current batch may still refer to strings.
    pub(super) fn release_dictionary(&mut self) {
        let charges = std::mem::take(&mut self.dictionary_charges);
        if self.has_byte_arrays() {
            self.charges.retire(charges);
        }
    }

    fn has_byte_arrays(&self) -> bool {
        matches!(self.physical_type, Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY)
    }

    /// Like [`Self::decode`], for the decoders of the `parquet` crate, which decode a dictionary in full.
    fn decode_for_copy(&mut self, facts: PageFacts) -> Result<Page> {
        let page = self.decode(facts)?;
        if !facts.is_data {
            self.charge_dictionary_copy(facts.values.into())?;
        }
        Ok(page)
    }

    /// Returns a page, which is charged for as long as its buffer lives. The charge outlives the buffer if it also
    /// covers copied strings or nested values. Flat numbers are charged with their batch.
    fn decode(&mut self, facts: PageFacts) -> Result<Page> {
        let read = || self.read(facts);
        let (page, charge) = self.latest.as_ref().map_or_else(read, |latest| latest.latest_or_read(facts, read))?;
        if facts.is_data {
            (self.page_offset, self.skippable) = (Some(facts.offset), None);
            if (self.has_byte_arrays() || self.levels[0] > 0) && !self.skips_all_of(&page, facts.offset) {
                self.charges.retire(self.page_charge.replace(charge));
            }
        } else {
            self.dictionary_offset = Some(facts.offset);
            if self.has_byte_arrays() {
                self.dictionary_charges.push(charge);
            }
        }
        Ok(page)
    }

    /// Returns whether the next data page has only skipped rows. The decoder must read a version 1 page to skip it.
    fn skips_all_of(&mut self, page: &Page, offset: u64) -> bool {
        let (Page::DataPage { buf, num_values, .. }, 1..) = (page, self.skipped_rows) else { return false };
        let count = || self.records(buf.get(4..).unwrap_or_default(), *num_values);
        let begun = self.charges.kept.records(offset).or_else(count).map_or(u64::MAX, |records| records.begun);
        let is_skipped = begun <= self.skipped_rows;
        self.skipped_rows = self.skipped_rows.saturating_sub(begun);
        is_skipped
    }

    /// Returns the page from the cache, or else reads it, and caches it if other shards need it.
    fn read(&self, facts: PageFacts) -> Result<ChargedPage> {
        let kept = &self.charges.kept;
        let split = self.split.iter().find(|(offset, ..)| *offset == facts.offset);
        let (_, own_rows, other_rows) = split.copied().unwrap_or_default();
        let bytes = u64::from(facts.uncompressed);
        // A small uncompressed page is as fast to read a second time, and one that is not from a file may keep the whole input
        // of a shard in memory.
        let is_large = bytes >= KEPT_BYTES_MIN || (!facts.is_data && self.has_large_dictionary);
        let spans_shards = self.spans_shards(own_rows + other_rows);
        let is_worth_keeping = u64::from(facts.size) < bytes || ((is_large || spans_shards) && self.file().is_some());
        let other_rows = if self.is_sparse && !(spans_shards && facts.is_data) { 0 } else { other_rows };
        let rows_left = if is_large { u64::MAX } else { other_rows };
        let kept_rows = if rows_left > 0 && is_worth_keeping { self.rows_served_by(facts) } else { None };
        let read = || {
            if let Some(Decoded::Page(page, charge)) = kept.claim(facts.offset, own_rows) {
                return Ok((page, charge));
            }
            let (page, charge) = self.read_from_source(facts)?;
            // A neighbour may have decoded and cached the same page meanwhile, and will not claim it.
            if let Some(rows) = kept_rows
                && kept.claim(facts.offset, own_rows).is_none()
            {
                kept.keep_for(facts.offset, rows.clone(), Decoded::Page(page.clone(), Arc::clone(&charge)), rows_left);
            }
            Ok((page, charge))
        };
        // Waiting cannot deadlock, because a charge that does not fit fails at once.
        let is_awaited = kept_rows.is_some() && bytes >= AWAITED_BYTES_MIN;
        if is_awaited { kept.after_first_reader(facts.offset, read) } else { read() }
    }

    /// Returns rows of the file that include all that need a page, if the row group is shared.
    fn rows_served_by(&self, facts: PageFacts) -> Option<&Range<u64>> {
        let large = self.large_pages.iter().find(|(offset, _)| *offset == facts.offset);
        large.map(|(_, rows)| rows).or(self.shared_rows.as_ref())
    }

    /// Charges, reads, decompresses and checks a page.
    fn read_from_source(&self, facts: PageFacts) -> Result<ChargedPage> {
        let charges = &self.charges;
        let bytes = u64::from(facts.uncompressed);
        let offsets = if facts.is_data { 0 } else { u64::from(facts.values) * self.offset_bytes() };
        let taken = bytes.saturating_add(offsets).saturating_add(facts.size.into());
        charges.memory.fit_decoded(facts.size.into(), taken);
        let mut charge = charges.granted(charges.memory.charge(taken))?;
        let mut page = match self.read_incompressible(facts) {
            Some(page) => page,
            None => self.unpacked(facts.read(&self.source)?, facts.uncompressed as usize)?,
        };
        // Charge the larger of the declared and the actual length, because the declared size of an uncompressed page is
        // never verified.
        charge.shrink_to(offsets.saturating_add(bytes.max(page.buffer().len() as u64)));
        let expanded = self.check(&page, facts.offset)?.saturating_add(self.wrap_deltas(&mut page)?);
        charges.memory.fit_decoded(facts.size.into(), expanded);
        charges.granted(charges.memory.grow(&mut charge, expanded))?;
        let charge = Arc::new(charge);
        Ok((with_charge(page, &charge), charge))
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(*self.source.0, Source::Parts { .. })
    }

    /// Returns the local file that holds the pages, if there is one.
    pub(super) fn file(&self) -> Option<&std::fs::File> {
        if let Source::File { file, .. } = &*self.source.0 { Some(file) } else { None }
    }

    /// Returns a reader that streams the next page from the file, if that page is plain-encoded and may consist only of
    /// Snappy literals. Does not advance to the following page.
    pub(super) fn peek_literals(&self) -> Option<LiteralReader> {
        self.literals(*self.ahead.front()?)
    }

    fn literals(&self, facts: PageFacts) -> Option<LiteralReader> {
        let (true, [0, _]) = (facts.may_be_literals, self.levels) else { return None };
        let stream = facts.offset + u64::from(facts.header_len)..facts.offset + u64::from(facts.size);
        LiteralReader::open(self.file()?, stream, facts.uncompressed as usize)
    }

    /// Reads a page that consists only of Snappy literals straight into its final buffer, which saves a copy.
    fn read_incompressible(&self, facts: PageFacts) -> Option<Page> {
        let (mut literals, file, len) = (self.literals(facts)?, self.file()?, facts.uncompressed as usize);
        let bytes = filled(len + TAG_BYTES_MAX, |out| literals.read(file, out).ok_or(())).ok()?;
        let layout = PageLayout::V1 { encoding: Encoding::PLAIN, levels: [Encoding::RLE; 2] };
        Some(layout.page(bytes.slice(..len), facts.values))
    }

    fn unpacked(&self, mut page: Page, len: usize) -> Result<Page> {
        // In a version 2 data page, the levels at the start are never compressed; `plain` is their length.
        let (buf, plain) = match &mut page {
            _ if self.codec == Compression::UNCOMPRESSED => return Ok(page),
            Page::DataPageV2 { is_compressed: false, .. } => return Ok(page),
            Page::DataPageV2 { buf, def_levels_byte_len, rep_levels_byte_len, .. } => {
                (buf, *def_levels_byte_len as usize + *rep_levels_byte_len as usize)
            }
            Page::DataPage { buf, .. } | Page::DictionaryPage { buf, .. } => (buf, 0),
        };
        if plain > len.min(buf.len()) {
            return Err(general("a page is shorter than its levels"));
        }
        // Bit-packed dictionary indexes are usually incompressible.
        if let (Compression::SNAPPY, 0) = (self.codec, plain)
            && let Some(literal) = snappy::only_literal(buf, len)
        {
            *buf = buf.slice_ref(literal);
            return Ok(page);
        }
        let unpacked = filled(len, |out| {
            out[..plain].copy_from_slice(&buf[..plain]);
            decompress(self.codec, &buf[plain..], &mut out[plain..])
        });
        *buf = unpacked.map_err(|error| general(format!("a page can't be unpacked: {error}")))?;
        Ok(page)
    }

    /// Rewrites a validated page with [`wrapped_deltas`]. Returns the number of bytes by which the page has grown.
    fn wrap_deltas(&self, page: &mut Page) -> Result<u64> {
        if self.physical_type != Type::INT32 || page.encoding() != Encoding::DELTA_BINARY_PACKED {
            return Ok(0);
        }
        let (start, buf) = match page {
            Page::DataPage { buf, .. } => (buf.len() - after_levels(buf, self.levels)?.len(), buf),
            Page::DataPageV2 { buf, def_levels_byte_len, rep_levels_byte_len, .. } => {
                (*def_levels_byte_len as usize + *rep_levels_byte_len as usize, buf)
            }
            Page::DictionaryPage { .. } => return Ok(0),
        };
        let Some(values) = wrapped_deltas(&buf[start..]) else { return Ok(0) };
        let growth = (start + values.len()).saturating_sub(buf.len());
        *buf = [&buf[..start], &values[..]].concat().into();
        Ok(growth as u64)
    }

    /// Returns whether the next page of an INT96 column has a timestamp with digits below a microsecond.
    ///
    /// # Errors
    /// If the page cannot be read.
    pub fn next_has_nanoseconds(&mut self) -> Result<bool> {
        let values = match self.get_next_page()? {
            Some(Page::DictionaryPage { buf, .. }) => buf,
            Some(Page::DataPage { buf, encoding: Encoding::PLAIN, .. }) => after_levels(&buf, self.levels)?,
            Some(Page::DataPageV2 {
                buf, encoding: Encoding::PLAIN, rep_levels_byte_len, def_levels_byte_len, ..
            }) => buf.slice(rep_levels_byte_len as usize + def_levels_byte_len as usize..),
            _ => return Ok(false),
        };
        let has_nanoseconds = |&[ref nanos @ .., _, _, _, _]: &[u8; 12]| i64::from_le_bytes(*nanos) % 1_000 != 0;
        Ok(values.as_chunks().0.iter().any(has_nanoseconds))
    }

    /// Rejects INT96 timestamps that would overflow in the decoder. `values` comes from a plain-encoded page or a
    /// dictionary page.
    fn check_int96(&self, values: &[u8]) -> Result<()> {
        if self.physical_type == Type::INT96 && !values.as_chunks().0.iter().all(int96_fits) {
            return Err(general(
                "a column of INT96 holds a timestamp that is more than 292,000 years away; leave it out with --select",
            ));
        }
        Ok(())
    }

    /// Checks a decompressed page. Returns the additional bytes that decoding its rows needs.
    fn check(&self, page: &Page, offset: u64) -> Result<u64> {
        match page {
            Page::DictionaryPage { buf, num_values, .. } => {
                // Every dictionary value takes at least one byte. Only booleans are smaller, and they are never
                // dictionary-encoded.
                if *num_values as usize > buf.len() {
                    return Err(general("a dictionary has fewer bytes than values"));
                }
                self.check_int96(buf).map(|()| 0)
            }
            Page::DataPage { buf, num_values, encoding, .. } => {
                let values = after_levels(buf, self.levels)?;
                check_values(*encoding, values.clone(), *num_values)?;
                let records = self.records(buf.get(4..).unwrap_or_default(), *num_values);
                if let (Some(records), Some(_)) = (records, &self.shared_rows) {
                    self.charges.kept.keep_records(offset, records);
                }
                self.expanded(*encoding, records, &values, *num_values)
            }
            Page::DataPageV2 { buf, num_values, encoding, rep_levels_byte_len, def_levels_byte_len, .. } => {
                let levels = (*rep_levels_byte_len as usize).saturating_add(*def_levels_byte_len as usize);
                if levels > buf.len() {
                    return Err(general("a page is shorter than its levels"));
                }
                let values = buf.slice(levels..);
                check_values(*encoding, values.clone(), *num_values)?;
                self.expanded(*encoding, self.records(buf, *num_values), &values, *num_values)
            }
        }
    }

    /// Returns what the `repetition` levels of `count` values say, if the column is nested and they are intact.
    fn records(&self, repetition: &[u8], count: u32) -> Option<PageRecords> {
        if self.levels[0] > 0 { page_records(repetition, self.levels[0], count.into()) } else { None }
    }

    /// Returns an upper bound on the memory that decoding one batch needs in addition to the page itself. Nested
    /// columns need extra memory, and so do strings that are stored as a difference from the previous string.
    fn expanded(&self, encoding: Encoding, records: Option<PageRecords>, values: &[u8], count: u32) -> Result<u64> {
        if encoding == Encoding::PLAIN {
            self.check_int96(values)?;
        }
        let (count, rows) = (u64::from(count), self.charges.batch_rows);
        let at_once = match self.levels[0] {
            0 => count.min(rows),
            _ => records.map_or(count, |records| records.longest.saturating_mul(rows).min(count)),
        };
        let nested = if self.levels[0] == 0 { 0 } else { self.value_bytes + LEVEL_BYTES };
        // The delta decoders keep the lengths of all strings of a page in memory, which takes `length_bytes` per
        // string.
        let (text, length_bytes) = match encoding {
            Encoding::DELTA_BYTE_ARRAY if !values.is_empty() => {
                (longest_text(values, count).ok_or_else(|| general("a page has damaged lengths of texts"))?, 8)
            }
            Encoding::DELTA_LENGTH_BYTE_ARRAY => (0, 4),
            _ => (0, 0),
        };
        Ok(at_once.saturating_mul(nested.saturating_add(text)).saturating_add(length_bytes * count))
    }
}

/// Returns whether the decoder, which uses wrapping arithmetic, converts this INT96 timestamp to the correct number of
/// microseconds.
fn int96_fits(&[ref nanos @ .., a, b, c, d]: &[u8; 12]) -> bool {
    let days = i32::from_le_bytes([a, b, c, d]);
    if days.unsigned_abs() <= INT96_SAFE_DAYS {
        return true;
    }
    let nanos = i64::from_le_bytes(*nanos);
    let julian = i128::from(days) * i128::from(MICROSECONDS_PER_DAY) + i128::from(nanos / 1_000);
    // When Spark writes a timestamp after the year 287,000, its arithmetic overflows and it stores a negative time of
    // day. The decoder's wrapping arithmetic undoes that overflow, so these values are accepted.
    let is_wrapped = nanos < 0 && i64::try_from(julian).is_ok();
    is_wrapped || i64::try_from(julian - i128::from(JULIAN_DAY_OF_1970 * MICROSECONDS_PER_DAY)).is_ok()
}

/// Attaches the memory charge to the page's buffer, because string arrays keep the buffer alive after the page is
/// dropped.
fn with_charge(mut page: Page, charge: &Arc<Charge>) -> Page {
    let (Page::DataPage { buf, .. } | Page::DataPageV2 { buf, .. } | Page::DictionaryPage { buf, .. }) = &mut page;
    *buf = Bytes::from_owner(ChargedBytes { bytes: std::mem::take(buf), _charge: Arc::clone(charge) });
    page
}

/// Returns the values of a version 1 page, by skipping its length-prefixed levels.
fn after_levels(buf: &Bytes, levels: [i16; 2]) -> Result<Bytes> {
    let mut rest = buf.clone();
    for _ in levels.iter().filter(|level| **level > 0) {
        let head = rest.get(..4).and_then(|head| head.try_into().ok()).map(u32::from_le_bytes);
        let len = head.map(|len| len as usize).filter(|len| *len <= rest.len() - 4);
        let len = len.ok_or_else(|| general("a page is shorter than its levels"))?;
        rest = rest.slice(4 + len..);
    }
    Ok(rest)
}

/// Checks that the value count in a delta encoding's header does not exceed the page's value count, because the
/// decoders trust the header.
fn check_values(encoding: Encoding, mut values: Bytes, page_values: u32) -> Result<()> {
    // For `DELTA_BYTE_ARRAY`, checking the prefixes' header is enough: the `parquet` crate checks that the suffixes,
    // which follow, have the same count.
    let delta = matches!(
        encoding,
        Encoding::DELTA_BINARY_PACKED | Encoding::DELTA_LENGTH_BYTE_ARRAY | Encoding::DELTA_BYTE_ARRAY
    );
    if !delta || values.is_empty() {
        return Ok(());
    }
    let mut number = || {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *values.first()?;
            values = values.slice(1..);
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    };
    let (block, minis, count) = (number(), number(), number());
    let fits = block.zip(minis).zip(count).is_some_and(|((block, minis), count)| {
        block <= u64::from(u32::MAX) && minis <= block && count <= u64::from(page_values)
    });
    if fits { Ok(()) } else { Err(general("a page says more values of its encoding than it has")) }
}

impl Drop for CheckedPages {
    fn drop(&mut self) {
        self.charges.retire(self.page_charge.take());
        self.release_dictionary();
    }
}

impl Iterator for CheckedPages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for CheckedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        self.ahead.pop_front().map(|facts| self.decode_for_copy(facts)).transpose()
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        let Some(facts) = self.ahead.front() else { return Ok(None) };
        let num_levels = facts.is_data.then_some(facts.values as usize);
        // In a version 1 page of a nested column, only the levels show which rows it holds.
        let num_rows = if self.levels[0] == 0 {
            num_levels
        } else if let PageLayout::V2 { rows, .. } = facts.layout()? {
            Some(rows as usize)
        } else {
            self.skippable.and_then(|pages| facts.is_data.then_some(pages.ended as usize))
        };
        Ok(Some(PageMetadata { num_rows, num_levels, is_dict: !facts.is_data }))
    }

    fn skip_next_page(&mut self) -> Result<()> {
        if let Some(dictionary) = self.ahead.pop_front_if(|facts| !facts.is_data) {
            self.deferred = Some(dictionary);
        } else if let Some(pages) = self.skippable.take() {
            self.ahead.drain(..pages.count);
            self.skipped_rows -= pages.begun;
        } else {
            self.ahead.pop_front();
        }
        Ok(())
    }

    fn supports_deferred_dictionary(&self) -> bool {
        true
    }

    fn take_deferred_dictionary(&mut self) -> Result<Option<Page>> {
        self.deferred.take().map(|facts| self.decode_for_copy(facts)).transpose()
    }
}
