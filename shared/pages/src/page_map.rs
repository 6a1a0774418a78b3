//! Locates the pages of a column chunk, so that a shard can be sent only those that hold its rows.

use super::groups::ChunkFacts;
use super::headers::read_header;
use super::source::SharedSource;
use parquet::basic::Type;
use parquet::schema::types::ColumnDescriptor;
use std::ops::Range;

/// A chunk is mapped only if its pages have this many bytes on average. The map then takes at most 0.4 % of the chunk's
/// size, and omitting a page saves more than the separate read of its header costs.
const PAGE_BYTES_MIN: u64 = 4096;

/// The pages of a flat column's chunk.
#[derive(Debug)]
pub struct PageMap {
    start: u64,
    pages: Box<[MappedPage]>,
    /// Whether a reader inspects the dictionary even if none of its rows uses it.
    always_reads_dictionary: bool,
}

#[derive(Clone, Copy, Debug)]
struct MappedPage {
    header_len: u32,
    body_len: u32,
    /// This is 0 for a dictionary.
    rows: u32,
    is_data: bool,
    has_indexes: bool,
}

impl PageMap {
    /// Reads the page headers of a chunk. Returns `None` if the chunk has to be sent whole: its pages are small, a header
    /// is damaged, or the column is repeated, so that only the bodies of its pages show which rows they hold.
    pub fn scan(source: &SharedSource, chunk: &ChunkFacts, column: &ColumnDescriptor) -> Option<Self> {
        if column.max_rep_level() > 0 {
            return None;
        }
        let (mut pages, mut at, end) = (Vec::new(), chunk.start, chunk.start.checked_add(chunk.len)?);
        while at < end {
            if pages.len() as u64 >= chunk.len / PAGE_BYTES_MIN {
                return None;
            }
            let header = read_header(source, at, end).ok()?;
            let page = MappedPage {
                header_len: u32::try_from(header.header_len).ok()?,
                body_len: u32::try_from(header.compressed).ok()?,
                rows: if header.is_data() { u32::try_from(header.values).ok()? } else { 0 },
                is_data: header.is_data(),
                has_indexes: header.has_indexes,
            };
            at = at.checked_add(u64::from(page.header_len) + u64::from(page.body_len))?;
            pages.push(page);
        }
        let always_reads_dictionary = column.physical_type() == Type::BYTE_ARRAY;
        (at == end).then(|| Self { start: chunk.start, pages: pages.into(), always_reads_dictionary })
    }

    /// Returns the approximate memory use of the map.
    pub fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + size_of_val(&*self.pages)) as u64
    }

    /// Returns the byte ranges of the file that a reader of `rows` of the chunk needs: the pages with those rows, their
    /// dictionary, and the headers of all other pages. With every header, the reader makes the same checks and choices as
    /// for the whole chunk.
    pub fn parts_of(&self, rows: &Range<u64>) -> Vec<Range<u64>> {
        let mut end_row = 0;
        let is_read = Vec::from_iter(self.pages.iter().map(|page| {
            let first_row = end_row;
            end_row += u64::from(page.rows);
            page.is_data && (page.rows == 0 || (first_row < rows.end && rows.start < end_row))
        }));
        let pages = self.pages.iter().zip(is_read);
        // A decoder that skips no rows reads the dictionary before it looks at a data page.
        let reads_dictionary = self.always_reads_dictionary
            || rows.start == 0
            || pages.clone().any(|(page, is_read)| is_read && page.has_indexes);
        let mut at = self.start;
        let part = |(page, is_read): (&MappedPage, bool)| {
            let (start, body) = (at, at + u64::from(page.header_len));
            at = body + u64::from(page.body_len);
            start..if is_read || (!page.is_data && reads_dictionary) { at } else { body }
        };
        pages.map(part).collect()
    }
}
