//! Reads the slices of a text dataset through small buffers.

use super::records::{RecordWriter, header_bytes};
use super::slices::{PartSlice, PartSlices};
use super::{FILE_READ_BYTES, PartBytes};
use crate::{RecordIndexer, TableError};
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::job::{TableFormat, TableSchema};
use std::io::{Cursor, Read};
use std::ops::Range;

/// If rewriting adds more than this many bytes to each record, the input is read in proportionally smaller chunks.
const ADDED_BYTES_FREE: usize = 16;

/// Reads the text of one slice in chunks.
pub(super) struct SliceText<'p> {
    schema: &'p TableSchema,
    slice: &'p PartSlice,
    /// The opened file; `None` if all bytes of the slice were sent with the shard.
    file: Option<PartBytes>,
    /// The byte range of the file that has not been returned yet. `buffered` holds the start of this range.
    rest: Range<u64>,
    buffered: Bytes,
}

impl<'p> SliceText<'p> {
    pub(super) fn open(slices: &'p PartSlices, at: usize, schema: &'p TableSchema) -> Result<Self, TableError> {
        let (slice, sent) = &slices.slices[at];
        let file = sent.is_none().then(|| slices.opener.open(&slice.part, slice.dir.as_deref()));
        let file = file.transpose().map_err(|error| error.in_part(&slice.part.name))?;
        Ok(Self { schema, slice, file, rest: slice.text.bytes.clone(), buffered: sent.clone().unwrap_or_default() })
    }

    /// Consumes and returns the next bytes of the slice; an empty result means the end. `len` is called with the
    /// buffered bytes, and returns how many of them to consume.
    fn take(&mut self, len: impl FnOnce(&[u8]) -> usize) -> Result<Bytes, TableError> {
        if let Some(file) = &self.file
            && self.buffered.is_empty()
            && !self.rest.is_empty()
        {
            let len = (self.rest.end - self.rest.start).min(file.read_bytes() as u64) as usize;
            self.buffered =
                file.read(self.rest.start, len).map_err(|error| error.in_part(&self.slice.part.name))?.into();
        }
        let taken = self.buffered.split_to(len(&self.buffered).min(self.buffered.len()));
        self.rest.start += taken.len() as u64;
        Ok(taken)
    }

    /// Reads the next bytes of a local file into `out` without a copy, if the header and the buffered bytes are
    /// consumed. Returns the number of bytes read.
    fn read_unbuffered(&mut self, out: &mut [u8]) -> Result<usize, TableError> {
        let Some(file @ PartBytes::File(_)) = &self.file else { return Ok(0) };
        if self.rest.start == 0 || self.rest.is_empty() || !self.buffered.is_empty() {
            return Ok(0);
        }
        let len = (self.rest.end - self.rest.start).min(out.len() as u64) as usize;
        file.read_into(self.rest.start, &mut out[..len]).map_err(|error| error.in_part(&self.slice.part.name))?;
        self.rest.start += len as u64;
        Ok(len)
    }

    /// Returns the next chunk as `[header, records]`, or `None` at the end of the slice. `header` is empty except at
    /// the start of the file. `records` holds whole records of up to about `len` bytes in total.
    pub(super) fn records(&mut self, len: usize) -> Result<Option<[Bytes; 2]>, TableError> {
        let (start, schema) = (self.rest.start, self.schema);
        let len = if start == 0 { 1 } else { len };
        let evident_len = |bytes: &[u8]| {
            if start > 0 { evident_end(schema, &bytes[..len.min(bytes.len())]).unwrap_or(0) } else { 0 }
        };
        let evident = self.take(evident_len)?;
        if !evident.is_empty() {
            return Ok(Some([Bytes::new(), evident]));
        }
        let mut indexer = RecordIndexer::new(self.schema)?.starting_at(start, quipu_spec::BLOCK_ROWS);
        let (mut text, mut more) = (Vec::new(), self.take(|_| len)?);
        while !more.is_empty() {
            text.extend_from_slice(&more);
            indexer.push(&more).map_err(|error| error.in_part(&self.slice.part.name))?;
            if indexer.is_between_records() {
                break;
            }
            more = self.take(|bytes| memchr::memchr2(b'\n', b'\r', bytes).map_or(bytes.len(), |end| end + 1))?;
        }
        let mut text = Bytes::from(text);
        let header = if start == 0 { header_bytes(self.schema, &text) } else { 0 };
        Ok((!text.is_empty()).then(|| [text.split_to(header), text]))
    }
}

/// Returns the offset after the last line feed in `text`, if a quick check proves that the line feed is outside quotes
/// and therefore ends a record. `text` must begin at a record boundary.
fn evident_end(schema: &TableSchema, text: &[u8]) -> Option<usize> {
    let end = memchr::memrchr(b'\n', text)? + 1;
    // A quote that follows a byte other than a quote, a line end or the delimiter either closes a field or is literal
    // text. In both cases the bytes after it are outside quotes.
    let is_ordinary = |byte: &u8| ![b'"', b'\r', b'\n', schema.delimiter].contains(byte);
    let is_unquoted =
        memchr::memrchr(b'"', &text[..end]).is_none_or(|quote| text[..quote].last().is_some_and(is_ordinary));
    (is_unquoted || schema.format != TableFormat::Csv).then_some(end)
}

/// Streams the rows of all slices, as if they were the records of a single file with the dataset's columns.
pub struct SliceRecords<'p> {
    slices: &'p PartSlices,
    schema: &'p TableSchema,
    unopened: Range<usize>,
    open: Option<(SliceText<'p>, RecordWriter<'p>)>,
    chunk: Cursor<Bytes>,
    memory: &'p RunMemory,
    charge: Charge,
}

impl<'p> SliceRecords<'p> {
    /// Creates a reader whose buffers are charged to `memory`.
    pub fn new(slices: &'p PartSlices, schema: &'p TableSchema, memory: &'p RunMemory) -> Result<Self, TableError> {
        let (unopened, charge) = (0..slices.slices.len(), memory.charge(0)?);
        Ok(Self { slices, schema, unopened, open: None, chunk: Cursor::default(), memory, charge })
    }

    /// Returns the next bytes, which may end within a record.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Bytes>, TableError> {
        let (text, writer) = match &mut self.open {
            Some(open) => open,
            none => {
                let Some(at) = self.unopened.next() else { return Ok(None) };
                self.slices.read_ahead(at);
                let text = SliceText::open(self.slices, at, self.schema)?;
                let read_bytes = text.file.as_ref().map_or(0, PartBytes::read_bytes) as u64;
                self.memory.resize(&mut self.charge, read_bytes.min(text.rest.end - text.rest.start))?;
                let writer = RecordWriter::new(self.schema, text.slice)?;
                none.insert((text, writer))
            }
        };
        let chunk = match writer.added_bytes() {
            0 if text.rest.start == 0 => text.records(1)?.map(|[_, body]| body),
            0 => Some(text.take(<[u8]>::len)?).filter(|bytes| !bytes.is_empty()),
            added => {
                let len = FILE_READ_BYTES.div_ceil(added.div_ceil(ADDED_BYTES_FREE));
                text.records(len)?.map(|[_, body]| writer.rewrite(&body).into())
            }
        };
        // Emit a line feed after each slice, because the last record of a file may lack its line end.
        Ok(chunk.or_else(|| self.open.take().map(|_| Bytes::from_static(b"\n"))))
    }

    /// Fills `out`, unless the records end first. Returns the number of bytes written.
    pub fn read(&mut self, out: &mut [u8]) -> Result<usize, TableError> {
        let mut len = self.chunk.read(out)?;
        while len < out.len() {
            // Free the current chunk before the next one is allocated.
            self.chunk = Cursor::default();
            if let Some((text, writer)) = &mut self.open
                && writer.added_bytes() == 0
                && let read @ 1.. = text.read_unbuffered(&mut out[len..])?
            {
                len += read;
                continue;
            }
            let Some(chunk) = self.next_chunk()? else { break };
            self.chunk = Cursor::new(chunk);
            len += self.chunk.read(&mut out[len..])?;
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn fast_search_for_a_record_end_agrees_with_the_indexer(text in "[a ,\"\r\n]{0,16}") {
            let schema: TableSchema = serde_json::from_str(r#"{"format":"csv","delimiter":44,"columns":[]}"#).unwrap();
            assert_eq!(evident_end(&schema, b"\"a\nb\",c\nd"), Some(8));
            let mut indexer = RecordIndexer::new(&schema).unwrap().starting_at(1, 1);
            indexer.push(&text.as_bytes()[..evident_end(&schema, text.as_bytes()).unwrap_or(0)]).unwrap();
            assert!(indexer.is_between_records());
        }
    }
}
