//! The input of one shard of a dataset: a list of file slices, followed by the bytes of those slices whose files were
//! uploaded.

use super::range_index::{RangeIndex, index_range, record_after};
use super::records::{CsvLayout, RecordWriter, each_record};
use super::text::{SliceRecords, SliceText};
use super::{FILE_READ_BYTES, OPENED_AT_ONCE, PartBytes, PartOpener, in_parallel};
use crate::TableError;
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::dataset::{PartLocation, TablePart};
use quipu_spec::job::{TableFormat, TableSchema};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Objects up to this size are fetched whole, because a second request would take longer than transferring the unneeded
/// bytes.
const SMALL_OBJECT_BYTES: u64 = 2 * 1024 * 1024;

/// A slice of a part: the rows that one shard reads from it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PartSlice {
    /// The part's index in the dataset.
    pub(super) number: usize,
    pub(super) part: TablePart,
    pub(super) dir: Option<String>,
    /// The rows, counted within the part.
    pub(super) rows: Range<u64>,
    pub(super) text: TextSpan,
    /// Number of bytes sent with the slice; `None` if the worker opens the part itself.
    pub(super) sent_bytes: Option<u64>,
}

/// The location of a slice's records in a text file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct TextSpan {
    /// The byte range. It begins at a record, or at the start of the file, before the header.
    pub(super) bytes: Range<u64>,
    /// The line number at the start of `bytes`.
    pub(super) line: u64,
    /// The numbers of records by which the start and the end of `bytes` must be moved forward to reach the slice's
    /// exact boundaries. [`PartSlices::locate`] moves them.
    pub(super) records_after: [u8; 2],
    pub(super) layout: Option<Arc<CsvLayout>>,
}

pub(super) fn contents(slices: &[PartSlice]) -> Vec<u8> {
    // Serialising into memory cannot fail.
    postcard::to_stdvec(slices).unwrap_or_default()
}

/// The rows of a shard, as one slice for each dataset file that holds some of the rows.
#[derive(Debug)]
pub struct PartSlices {
    pub(super) slices: Vec<(PartSlice, Option<Bytes>)>,
    pub(super) opener: Arc<dyn PartOpener>,
}

/// The file, row number and line of a dataset's row, for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLocation {
    /// The name of the row's file.
    pub file: String,
    /// The row's number within that file, from 1.
    pub row: u64,
    /// The line at which the row begins, from 1, if the file has lines.
    pub line: Option<u64>,
    /// The row's bytes, if the file is text.
    pub text: Bytes,
}

impl fmt::Display for RowLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}", self.file),
            None => write!(f, "{}, record {}", self.file, self.row),
        }
    }
}

impl PartSlices {
    /// Parses the output of [`super::DatasetIndex::read_input`].
    ///
    /// # Errors
    /// The input is malformed.
    pub fn parse(input: &Bytes, opener: Arc<dyn PartOpener>) -> Result<Self, TableError> {
        let damaged = || TableError::Parts("the shard's input is damaged".into());
        let (slices, rest) = postcard::take_from_bytes::<Vec<PartSlice>>(input).map_err(|_| damaged())?;
        let mut rest = input.slice_ref(rest);
        let with_bytes = |slice: PartSlice| match slice.sent_bytes {
            _ if slice.rows.is_empty() || slice.text.bytes.start > slice.text.bytes.end => Err(damaged()),
            Some(len) if len > rest.len() as u64 => Err(damaged()),
            len => Ok((slice, len.map(|len| rest.split_to(len as usize)))),
        };
        Ok(Self { slices: slices.into_iter().map(with_bytes).collect::<Result<_, _>>()?, opener })
    }

    /// Returns the location of each slice's part.
    pub fn part_locations(&self) -> impl Iterator<Item = &PartLocation> {
        self.slices.iter().map(|(slice, _)| &slice.part.place)
    }

    /// Finds the exact byte range of each slice. This is necessary because an index built by workers stores only the
    /// offsets of nearby records.
    ///
    /// # Errors
    /// A part can't be read, or has changed.
    pub fn locate(mut self, schema: &TableSchema) -> Result<Self, TableError> {
        for (PartSlice { part, dir, text, .. }, _) in &mut self.slices {
            let [start, end] = std::mem::take(&mut text.records_after);
            if [start, end] == [0; 2] {
                continue;
            }
            let found = self.opener.open(part, dir.as_deref()).and_then(|file| {
                let find = |offset, records| record_after(&file, schema, offset, records);
                Ok((find(text.bytes.start, start)?, find(text.bytes.end, end)?))
            });
            let ((start, lines), (end, _)) = found.map_err(|error| error.in_part(&part.name))?;
            (text.bytes, text.line) = (start..end.max(start), text.line + lines);
        }
        Ok(self)
    }

    /// Indexes the byte ranges listed by [`super::DatasetIndex::unindexed_input`]. Returns `None` if [`index_range`]
    /// does, or if a part can't be read. The dataset is then indexed sequentially, which reports any error.
    pub fn index(&self, schema: &TableSchema, should_continue: &dyn Fn() -> bool) -> Option<Vec<RangeIndex>> {
        let index = |(at, (PartSlice { part, dir, text, .. }, _)): (usize, &(PartSlice, _))| {
            self.read_ahead(at);
            let file = self.opener.open(part, dir.as_deref()).ok()?;
            let mut index = index_range(&file, schema, text.bytes.clone(), should_continue).ok()??;
            if text.bytes.contains(&0) && schema.format == TableFormat::Csv {
                let header_bytes = index.steps.first().map_or(file.bytes(), |(bytes, _)| *bytes);
                let header = file.read(0, header_bytes.min(FILE_READ_BYTES as u64) as usize).ok()?;
                index.layout = CsvLayout::from_header(schema, part.values.len(), &header).ok()?;
            }
            Some(index)
        };
        self.slices.iter().enumerate().map(index).collect()
    }

    /// Returns a digest of the slices' contents, including the file names and row numbers that appear in messages. A
    /// part in object storage is identified by its ETag. A local file is hashed by `hash_file`, which receives the
    /// part's number, the opened file and the slice's byte range.
    pub fn fingerprint(
        &self,
        hash_file: impl Fn(usize, &PartBytes, Range<u64>) -> Option<blake3::Hash>,
    ) -> Option<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        for (PartSlice { number, part, dir, rows, text, .. }, sent) in &self.slices {
            let content = match (sent, &part.place) {
                (Some(bytes), _) => blake3::hash(bytes),
                (None, PartLocation::Object(object)) => blake3::hash(&postcard::to_stdvec(object).ok()?),
                (None, _) => hash_file(*number, &self.opener.open(part, dir.as_deref()).ok()?, text.bytes.clone())?,
            };
            let facts = (&part.name, &part.values, part.rewritten, rows, text, content.as_bytes());
            hasher.update(&postcard::to_stdvec(&facts).ok()?);
        }
        Some(hasher.finalize())
    }

    /// Prefetches the small objects among the next few slices into the object cache, in parallel. Call it before
    /// reading the slice `at`.
    pub(super) fn read_ahead(&self, at: usize) {
        if !at.is_multiple_of(OPENED_AT_ONCE) {
            return;
        }
        let next = self.slices.iter().skip(at).take(OPENED_AT_ONCE).map(|(slice, _)| &slice.part);
        let small: Vec<&TablePart> = next
            .filter(|part| matches!(&part.place, PartLocation::Object(object) if object.bytes <= SMALL_OBJECT_BYTES))
            .collect();
        // Errors are ignored here: reading the slice hits the same error, and reports it.
        in_parallel(&small, OPENED_AT_ONCE, |part| -> Option<usize> {
            let source = self.opener.open(part, None).ok()?.source().ok()?;
            Some(source.read_up_to(0, usize::MAX).ok()?.len())
        });
    }

    /// Returns all rows of the text slices in one buffer, as if they were the records of a single file with the
    /// dataset's columns.
    pub fn records(&self, schema: &TableSchema, memory: &RunMemory) -> Result<(Bytes, Charge), TableError> {
        let writers = self.slices.iter().map(|(slice, _)| RecordWriter::new(schema, slice));
        let writers = writers.collect::<Result<Vec<_>, _>>()?;
        let capacity = writers.iter().map(RecordWriter::bytes_max).fold(0, u64::saturating_add);
        let charge = memory.charge(capacity)?;
        let (mut out, mut records) = (Vec::with_capacity(capacity as usize), SliceRecords::new(self, schema, memory)?);
        while let Some(chunk) = records.next_chunk()? {
            out.extend_from_slice(&chunk);
        }
        Ok((out.into(), charge))
    }

    /// Returns the locations of `rows`, which must be ascending and counted from the first row of the slices.
    ///
    /// # Errors
    /// A part can't be read.
    pub fn locations(&self, schema: &TableSchema, mut rows: &[u64]) -> Result<Vec<RowLocation>, TableError> {
        let (mut locations, mut first) = (Vec::new(), 0);
        for (at, (slice, _)) in self.slices.iter().enumerate() {
            let end = first + (slice.rows.end - slice.rows.start);
            let own;
            (own, rows) = rows.split_at(rows.partition_point(|row| *row < end));
            let known = locations.len();
            locations.extend(own.iter().map(|row| RowLocation {
                file: slice.part.name.clone(),
                row: slice.rows.start + (row - first) + 1,
                line: None,
                text: Bytes::new(),
            }));
            if !own.is_empty() && !schema.format.is_columnar() {
                self.find_records(at, schema, &mut locations[known..])?;
            }
            first = end;
        }
        Ok(locations)
    }

    /// A compatibility alias: earlier releases used this name for [`Self::locations`].
    #[doc(hidden)]
    pub fn places(&self, schema: &TableSchema, rows: &[u64]) -> Result<Vec<RowLocation>, TableError> {
        self.locations(schema, rows)
    }

    /// Fills in the line number and the record text of `locations`, which must all be in the slice with index `at`.
    fn find_records(&self, at: usize, schema: &TableSchema, locations: &mut [RowLocation]) -> Result<(), TableError> {
        let line_feeds = |text: &[u8]| memchr::memchr_iter(b'\n', text).count() as u64;
        let (slice, mut text) = (&self.slices[at].0, SliceText::open(self, at, schema)?);
        let (mut locations, mut row, mut line) = (locations.iter_mut().peekable(), slice.rows.start, slice.text.line);
        while locations.peek().is_some()
            && let Some([header, body]) = text.records(FILE_READ_BYTES)?
        {
            let mut counted = 0;
            line += line_feeds(&header);
            each_record(schema, &body, |record| {
                row += 1;
                while let Some(location) = locations.next_if(|location| location.row == row) {
                    line += line_feeds(&body[counted..record.start]);
                    counted = record.start;
                    location.line = (!slice.part.rewritten).then_some(line);
                    location.text = Bytes::copy_from_slice(&body[record.clone()]);
                }
            });
            line += line_feeds(&body[counted..]);
        }
        Ok(())
    }
}
