//! The input of a shard of a dataset: a list of pieces, and behind it the bytes of those that were uploaded.

use super::range_index::{RangeIndex, index_range, record_after};
use super::records::{CsvLayout, RecordWriter, each_record};
use super::{FILE_READ_BYTES, OPENED_AT_ONCE, PartBytes, PartOpener, in_parallel};
use crate::TableError;
use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::dataset::{PartPlace, TablePart};
use quipu_spec::job::{TableFormat, TableSchema};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Objects of up to so many bytes are fetched whole: a second request would take longer than the bytes that it saves.
const SMALL_OBJECT_BYTES: u64 = 2 * 1024 * 1024;

/// The rows that a shard has in one part.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    /// The part's place in the dataset.
    pub(super) number: usize,
    pub(super) part: TablePart,
    pub(super) folder: Option<String>,
    /// Counted within the part.
    pub(super) rows: Range<u64>,
    pub(super) text: TextSpan,
    /// How many bytes come with it; none where the worker opens the part.
    pub(super) sent_bytes: Option<u64>,
}

/// Where the records of a piece are in a file of text.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct TextSpan {
    /// From the start of the file, with its header, or from that of a record.
    pub(super) bytes: Range<u64>,
    /// The line of the first byte.
    pub(super) line: u64,
    /// The span really begins, and ends, this many records later, until [`Pieces::locate`] has run.
    pub(super) records_after: [u8; 2],
    pub(super) layout: Option<Arc<CsvLayout>>,
}

pub(super) fn contents(pieces: &[Piece]) -> Vec<u8> {
    // Writing into memory has no errors.
    postcard::to_stdvec(pieces).unwrap_or_default()
}

/// The rows of a shard, part by part.
#[derive(Debug)]
pub struct Pieces {
    pub(super) pieces: Vec<(Piece, Option<Bytes>)>,
    pub(super) opener: Arc<dyn PartOpener>,
}

/// Where a row is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPlace {
    /// The name of its file.
    pub file: String,
    /// Its number among the rows of that file, from 1.
    pub row: u64,
    /// The line at which it begins, from 1, where the file has lines.
    pub line: Option<u64>,
    /// Its bytes, where the file is text.
    pub text: Bytes,
}

impl fmt::Display for RowPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}", self.file),
            None => write!(f, "{}, record {}", self.file, self.row),
        }
    }
}

impl Pieces {
    /// Takes what [`super::DatasetIndex::read_input`] gave.
    ///
    /// # Errors
    /// For other bytes.
    pub fn parse(input: &Bytes, opener: Arc<dyn PartOpener>) -> Result<Self, TableError> {
        let damaged = || TableError::Parts("the shard's input is damaged".into());
        let (pieces, rest) = postcard::take_from_bytes::<Vec<Piece>>(input).map_err(|_| damaged())?;
        let mut rest = input.slice_ref(rest);
        let with_bytes = |piece: Piece| match piece.sent_bytes {
            _ if piece.rows.is_empty() || piece.text.bytes.start > piece.text.bytes.end => Err(damaged()),
            Some(len) if len > rest.len() as u64 => Err(damaged()),
            len => Ok((piece, len.map(|len| rest.split_to(len as usize)))),
        };
        Ok(Self { pieces: pieces.into_iter().map(with_bytes).collect::<Result<_, _>>()?, opener })
    }

    /// Finds the exact ends of the pieces. An index that workers have built has only nearby offsets.
    ///
    /// # Errors
    /// A part can't be read, or has changed.
    pub fn locate(mut self, schema: &TableSchema) -> Result<Self, TableError> {
        for (Piece { part, folder, text, .. }, _) in &mut self.pieces {
            let [start, end] = std::mem::take(&mut text.records_after);
            if [start, end] == [0; 2] {
                continue;
            }
            let found = self.opener.open(part, folder.as_deref()).and_then(|file| {
                let find = |offset, records| record_after(&file, schema, offset, records);
                Ok((find(text.bytes.start, start)?, find(text.bytes.end, end)?))
            });
            let ((start, lines), (end, _)) = found.map_err(|error| error.in_part(&part.name))?;
            (text.bytes, text.line) = (start..end.max(start), text.line + lines);
        }
        Ok(self)
    }

    /// Indexes the byte ranges of [`super::DatasetIndex::unindexed_input`]. Returns `None` as [`index_range`] does, and
    /// if a part can't be read: the sequential pass then reports the error.
    pub fn index(&self, schema: &TableSchema, goes_on: &dyn Fn() -> bool) -> Option<Vec<RangeIndex>> {
        let index = |(at, (Piece { part, folder, text, .. }, _)): (usize, &(Piece, _))| {
            self.read_ahead(at);
            let file = self.opener.open(part, folder.as_deref()).ok()?;
            let mut index = index_range(&file, schema, text.bytes.clone(), goes_on).ok()??;
            if text.bytes.contains(&0) && schema.format == TableFormat::Csv {
                let header_bytes = index.steps.first().map_or(file.bytes(), |(bytes, _)| *bytes);
                let header = file.read(0, header_bytes.min(FILE_READ_BYTES as u64) as usize).ok()?;
                index.layout = CsvLayout::of(schema, part.values.len(), &header).ok()?;
            }
            Some(index)
        };
        self.pieces.iter().enumerate().map(index).collect()
    }

    /// A digest of the rows and of how messages name them: objects by their entity tags, files by what `of_file` makes of
    /// their numbers, bytes and spans of text.
    pub fn fingerprint(
        &self,
        of_file: impl Fn(usize, &PartBytes, Range<u64>) -> Option<blake3::Hash>,
    ) -> Option<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        for (Piece { number, part, folder, rows, text, .. }, sent) in &self.pieces {
            let content = match (sent, &part.place) {
                (Some(bytes), _) => blake3::hash(bytes),
                (None, PartPlace::Object(object)) => blake3::hash(&postcard::to_stdvec(object).ok()?),
                (None, _) => of_file(*number, &self.opener.open(part, folder.as_deref()).ok()?, text.bytes.clone())?,
            };
            let facts = (&part.name, &part.values, part.rewritten, rows, text, content.as_bytes());
            hasher.update(&postcard::to_stdvec(&facts).ok()?);
        }
        Some(hasher.finalize())
    }

    /// Before a piece is read: brings the small objects of the next few into the cache of objects, all at the same time.
    pub(super) fn read_ahead(&self, at: usize) {
        if !at.is_multiple_of(OPENED_AT_ONCE) {
            return;
        }
        let next = self.pieces.iter().skip(at).take(OPENED_AT_ONCE).map(|(piece, _)| &piece.part);
        let small: Vec<&TablePart> = next
            .filter(|part| matches!(&part.place, PartPlace::Object(object) if object.bytes <= SMALL_OBJECT_BYTES))
            .collect();
        // Whoever reads the piece meets the same error, and reports it.
        in_parallel(&small, OPENED_AT_ONCE, |part| -> Option<usize> {
            let source = self.opener.open(part, None).ok()?.source().ok()?;
            Some(source.read_up_to(0, usize::MAX).ok()?.len())
        });
    }

    fn text(&self, (piece, sent): &(Piece, Option<Bytes>)) -> Result<Bytes, TableError> {
        let read = || {
            let opened = self.opener.open(&piece.part, piece.folder.as_deref())?;
            let Range { start, end } = piece.text.bytes;
            opened.check(opened.source()?.read(start, (end - start) as usize).map_err(TableError::from))
        };
        sent.clone().map_or_else(read, Ok).map_err(|error| error.in_part(&piece.part.name))
    }

    /// All rows of a table of text, as the records of one file with the dataset's columns.
    pub fn records(&self, schema: &TableSchema, memory: &RunMemory) -> Result<(Bytes, Charge), TableError> {
        let writers = self.pieces.iter().map(|(piece, _)| RecordWriter::new(schema, piece));
        let writers = writers.collect::<Result<Vec<_>, _>>()?;
        let room = writers.iter().map(RecordWriter::bytes_max).fold(0, u64::saturating_add);
        let charge = memory.charge(room)?;
        let mut out = Vec::with_capacity(room as usize);
        for (at, (writer, piece)) in writers.iter().zip(&self.pieces).enumerate() {
            self.read_ahead(at);
            writer.write(&self.text(piece)?, &mut out);
        }
        Ok((out.into(), charge))
    }

    /// Where these rows are. They are counted from the first one of the pieces, and in ascending order.
    ///
    /// # Errors
    /// A part can't be read.
    pub fn places(&self, schema: &TableSchema, mut rows: &[u64]) -> Result<Vec<RowPlace>, TableError> {
        let (mut places, mut first) = (Vec::new(), 0);
        for entry @ (piece, _) in &self.pieces {
            let end = first + (piece.rows.end - piece.rows.start);
            let own;
            (own, rows) = rows.split_at(rows.partition_point(|row| *row < end));
            let (mut text, mut records) = (Bytes::new(), Vec::new());
            if !own.is_empty() && !schema.format.is_columnar() {
                text = self.text(entry)?;
                each_record(schema, piece, &text, |record| records.push(record));
            }
            let (mut line, mut counted) = (piece.text.line, 0);
            for row in own.iter().map(|row| row - first) {
                let record = records.get(row as usize).cloned();
                if let Some(record) = &record {
                    line += memchr::memchr_iter(b'\n', &text[counted..record.start]).count() as u64;
                    counted = record.start;
                }
                let line = (record.is_some() && !piece.part.rewritten).then_some(line);
                let (file, text) = (piece.part.name.clone(), text.slice(record.unwrap_or_default()));
                places.push(RowPlace { file, row: piece.rows.start + row + 1, line, text });
            }
            first = end;
        }
        Ok(places)
    }
}
