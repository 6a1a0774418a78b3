//! Scans and checks the page headers of a column chunk, without decompressing a page.

use super::charges::PageCharges;
use super::groups::ChunkFacts;
use super::kept::ChunkHeaders;
use super::layout::PageLayout;
use super::literals::LITERAL_BYTES_MIN;
use super::source::SharedSource;
use super::thrift::{PageHeader, ThriftError};
use super::{PAGE_HEADER_BYTES_MAX, general};
use bytes::Buf;
use parquet::basic::Compression;
use parquet::column::page::Page;
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use std::collections::VecDeque;

/// Size of the first read of a page header, which suffices for most headers.
const HEADER_BYTES_GUESS: usize = 512;
/// The headers of a chunk are cached if it has at least this many pages.
const KEPT_PAGES_MIN: usize = 32;
/// Bytes of memory per page in the page index that is built for a column chunk.
const FACTS_BYTES: u64 = size_of::<PageFacts>() as u64;

/// The needed fields of a page header. They are stored compactly, because a file may have millions of pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageFacts {
    pub(super) offset: u64,
    /// The page's size in the file, in bytes, including its header.
    pub(super) size: u32,
    pub(super) uncompressed: u32,
    pub(super) values: u32,
    pub(super) is_data: bool,
    pub(super) has_indexes: bool,
    /// Whether the page is a candidate for streaming: its body may consist only of Snappy literals, and it has no
    /// checksum to verify.
    pub(super) may_be_literals: bool,
    pub(super) header_len: u32,
    checksum: Option<u32>,
    layout: Option<PageLayout>,
}

impl PageFacts {
    /// Returns the page's layout. An invalid one is an error only for a reader that needs the page.
    pub(super) fn layout(&self) -> Result<PageLayout> {
        self.layout.ok_or_else(|| general("a page has a damaged header or an unknown encoding"))
    }

    /// Reads the page and verifies its checksum, without decompressing it.
    pub(super) fn read(&self, source: &SharedSource) -> Result<Page> {
        let layout = self.layout()?;
        // The header is included because the body may be empty, and HTTP has no empty ranges.
        let mut body = source.0.read(self.offset, self.size as usize).map_err(|error| general(error.to_string()))?;
        body.advance(self.header_len as usize);
        if self.checksum.is_some_and(|checksum| checksum != crc32(&body)) {
            return Err(general("Page CRC checksum mismatch"));
        }
        Ok(layout.page(body, self.values))
    }
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// Like [`walk`], for a chunk that other shards read too. The headers of a long chunk are scanned only by the first.
pub(super) fn walk_once(source: &SharedSource, chunk: &ChunkFacts, charges: &PageCharges) -> Result<ChunkHeaders> {
    if let Some((pages, charge)) = charges.kept.headers(chunk).as_deref() {
        return Ok((pages.clone(), charges.granted(charges.memory.charge(charge.bytes()))?));
    }
    let (pages, charge) = walk(source, chunk, charges)?;
    if pages.len() >= KEPT_PAGES_MIN
        && let Ok(copy) = charges.memory.budget().charge(charge.bytes())
    {
        charges.kept.keep_headers(*chunk, (pages.clone(), copy));
    }
    Ok((pages, charge))
}

/// Scans the headers of a chunk's pages.
pub(super) fn walk(source: &SharedSource, chunk: &ChunkFacts, charges: &PageCharges) -> Result<ChunkHeaders> {
    let ChunkFacts { start, len, .. } = *chunk;
    let end = start.saturating_add(len);
    let mut pages = VecDeque::new();
    let mut charge = charges.granted(charges.memory.charge(0))?;
    let (mut at, mut values) = (start, 0_i64);
    while at < end {
        let header = read_header(source, at, end)?;
        let size = header.header_len as u64 + header.compressed.cast_unsigned();
        if size > end - at {
            return Err(general("a page is longer than its column"));
        }
        if header.is_data() {
            values = values.saturating_add(header.values);
        } else if header.kind != 2 || at != start {
            // Only a dictionary page may precede the first data page, and no other page may stand between data pages.
            return Err(general("a column has a page of another kind between its rows"));
        }
        if pages.len() == pages.capacity() {
            charges.granted(charges.memory.grow(&mut charge, pages.len() as u64 * FACTS_BYTES))?;
        }
        // `PageHeader::read` has checked that the sizes and the value count fit in 32 bits.
        let narrow = |bytes: i64| u32::try_from(bytes).unwrap_or(u32::MAX);
        let is_incompressible = (LITERAL_BYTES_MIN as i64..header.compressed).contains(&header.uncompressed);
        let may_be_literals =
            is_incompressible && header.is_plain && header.checksum.is_none() && chunk.codec == Compression::SNAPPY;
        pages.push_back(PageFacts {
            offset: at,
            size: u32::try_from(size).map_err(|error| general(error.to_string()))?,
            uncompressed: narrow(header.uncompressed),
            values: narrow(header.values),
            is_data: header.is_data(),
            has_indexes: header.has_indexes,
            may_be_literals,
            header_len: header.header_len as u32,
            checksum: header.checksum,
            layout: header.layout,
        });
        at += size;
    }
    if values != chunk.values {
        return Err(general(format!("a column has {values} values of {}", chunk.values)));
    }
    Ok((pages, charge))
}

/// The defect of a column chunk. Its text completes the sentence "column X has ...".
#[derive(Debug, thiserror::Error)]
pub enum ChunkDamage {
    /// A page header is invalid, or the headers contradict the footer.
    #[error("a damaged page header")]
    Header,
    /// A page does not match its checksum.
    #[error("a page with a checksum mismatch")]
    Checksum,
}

/// Checks the page headers and checksums of a column chunk that is copied without decoding. Returns the length of the
/// chunk's dictionary page, or 0 if it has none.
pub fn check_chunk(mut bytes: &[u8], chunk: &ColumnChunkMetaData) -> std::result::Result<usize, ChunkDamage> {
    let (len, mut values, mut dictionary_bytes) = (bytes.len(), 0_i64, 0);
    while !bytes.is_empty() {
        let header = PageHeader::read(bytes).map_err(|_| ChunkDamage::Header)?;
        let page = bytes.split_off(..header.header_len + header.compressed as usize).ok_or(ChunkDamage::Header)?;
        if header.checksum.is_some_and(|checksum| checksum != crc32(&page[header.header_len..])) {
            return Err(ChunkDamage::Checksum);
        }
        if header.is_data() {
            values = values.saturating_add(header.values);
        } else if header.kind == 2 && page.len() + bytes.len() == len {
            dictionary_bytes = page.len();
        }
    }
    if values == chunk.num_values() { Ok(dictionary_bytes) } else { Err(ChunkDamage::Header) }
}

/// Reads the header of the page at `at`, in a chunk that ends at `end`. The page's body may be absent from `source`.
pub(super) fn read_header(source: &SharedSource, at: u64, end: u64) -> Result<PageHeader> {
    let mut len = HEADER_BYTES_GUESS;
    loop {
        let wanted = usize::try_from(end - at).unwrap_or(usize::MAX).min(len);
        let bytes = source.0.read_up_to(at, wanted).map_err(|error| general(error.to_string()))?;
        match PageHeader::read(&bytes) {
            Ok(header) => return Ok(header),
            Err(ThriftError::Short) if bytes.len() == len && len < PAGE_HEADER_BYTES_MAX => len *= 4,
            Err(ThriftError::Short) => return Err(general("the header of a page is cut off or too long")),
            Err(ThriftError::Bad(reason)) => return Err(general(reason)),
        }
    }
}
