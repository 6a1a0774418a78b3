//! Builds the row index of a dataset, one file (part) after another. Shards can already run on the rows indexed so far.

use super::range_index::BlockStart;
use super::records::CsvLayout;
use super::schema::positions_in_file;
use super::slices::{PartSlice, TextSpan, contents};
use super::{FILE_READ_BYTES, OBJECT_READ_BYTES, OPENED_AT_ONCE, PartBytes, PartOpener, PartSlices, in_parallel};
use crate::{RecordIndexer, TableError};
use parking_lot::{Mutex, RwLock};
use quipu_columnar::{ColumnarFile, Packing, ShardColumns, Source};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::dataset::{PartLocation, TablePart};
use quipu_spec::job::{TableFormat, TableSchema};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Number of parts that the indexer opens in advance, before it indexes them.
const PARTS_AHEAD: usize = 2 * OPENED_AT_ONCE;
/// If a file's footer needs more memory than this, the indexer reports progress before it loads the footer. The caller
/// can then check the memory use and stop the indexer.
const FOOTER_REPORTED_BYTES: u64 = 1024 * 1024;

/// The row index of a dataset. Its memory use grows with the number of parts and, for text, with the number of blocks.
/// It does not keep the parts' files open.
#[derive(Debug)]
pub struct DatasetIndex {
    parts: Vec<TablePart>,
    schema: TableSchema,
    opener: Arc<dyn PartOpener>,
    /// The columns that shards receive of uploaded Parquet files; `None` for all.
    sent_columns: Option<Vec<usize>>,
    found: RwLock<Vec<IndexedPart>>,
    /// Number of fully indexed parts. [`Self::build`] holds this lock while it runs.
    done: Mutex<usize>,
    rows_known: AtomicU64,
    memory_bytes: AtomicU64,
    stopped: AtomicBool,
}

#[derive(Debug, Default)]
struct IndexedPart {
    /// The dataset row numbers of the part's rows that have been indexed so far.
    rows: Range<u64>,
    bytes: u64,
    /// For a text part, the start position of each block of rows that begins in the part.
    blocks: Vec<BlockStart>,
    layout: Option<Arc<CsvLayout>>,
    /// For an uploaded part, the source of the bytes that are sent to workers.
    uploaded: Option<UploadedPart>,
}

/// The indexed rows of one dataset file (part), as found by workers or by an earlier job.
#[derive(Clone, Debug)]
pub struct JoinedPart {
    /// The part's rows in the dataset.
    pub rows: Range<u64>,
    /// The part's length in bytes.
    pub bytes: u64,
    /// The part's columns, if they differ from the dataset's. Adjacent parts with equal layouts share one allocation.
    pub layout: Option<Arc<CsvLayout>>,
    /// Whether `rows` covers the whole part.
    pub is_complete: bool,
}

#[derive(Clone, Debug)]
enum UploadedPart {
    Text(Arc<Source>),
    /// A file, and those of its columns that are sent.
    Columns(Arc<ColumnarFile>, Option<Arc<[usize]>>),
}

/// The bytes of an uploaded part that are sent with a slice.
enum Payload {
    Text(Arc<Source>, Range<u64>),
    Columns(Arc<ColumnarFile>, Packing),
}

impl Payload {
    fn bytes(&self) -> u64 {
        match self {
            Self::Text(_, range) => range.end - range.start,
            Self::Columns(_, packing) => packing.bytes(),
        }
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::Text(source, range) => source.read(range.start + offset, len).map(Vec::from),
            Self::Columns(file, packing) => packing.read(file.source(), offset, len),
        }
    }
}

impl IndexedPart {
    /// Returns the position in the file of `row`, or `None` unless `row` is the first row of an indexed block.
    fn block_at(&self, row: u64) -> Option<BlockStart> {
        if !row.is_multiple_of(BLOCK_ROWS) {
            return None;
        }
        let block = (row / BLOCK_ROWS).checked_sub(self.rows.start.div_ceil(BLOCK_ROWS))?;
        self.blocks.get(usize::try_from(block).ok()?).copied()
    }

    fn span(&self, rows: &Range<u64>) -> Option<TextSpan> {
        let edge = |offset| BlockStart { offset, line: 1, records_after: 0 };
        let start = if rows.start == self.rows.start { edge(0) } else { self.block_at(rows.start)? };
        let end = if rows.end == self.rows.end { edge(self.bytes) } else { self.block_at(rows.end)? };
        let (bytes, records_after) = (start.offset..end.offset, [start.records_after, end.records_after]);
        Some(TextSpan { bytes, line: start.line, records_after, layout: self.layout.clone() })
    }
}

/// Returns the row number after `rows` rows from `first`, unless a table cannot have that many.
fn end_row(first: u64, rows: u64) -> Option<u64> {
    first.checked_add(rows).filter(|end| i64::try_from(*end).is_ok())
}

impl DatasetIndex {
    /// Creates an empty index; [`Self::build`] reads the parts.
    pub fn new(parts: Vec<TablePart>, schema: TableSchema, opener: Arc<dyn PartOpener>) -> Self {
        // Estimate three times the length of the name, because a part's location and its partition values are each
        // about as long as its name.
        let each = |part: &TablePart| size_of::<(TablePart, IndexedPart)>() + 3 * part.name.len();
        let memory_bytes = AtomicU64::new(parts.iter().map(each).sum::<usize>() as u64);
        let (found, done, rows_known, stopped) = Default::default();
        Self { parts, schema, opener, sent_columns: None, found, done, rows_known, memory_bytes, stopped }
    }

    /// Restricts what shards receive of uploaded Parquet files to these columns of the schema.
    #[must_use]
    pub fn sending(self, columns: Vec<usize>) -> Self {
        Self { sent_columns: Some(columns), ..self }
    }

    /// Returns the approximate memory use of the index.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of rows indexed so far. Until the index is complete, the number is rounded down to whole
    /// blocks.
    pub fn rows_known(&self) -> u64 {
        self.rows_known.load(Ordering::Acquire)
    }

    /// Makes [`Self::build`] return early.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Indexes the remaining parts. Calls `report` with the number of rows indexed so far, and whether the index is
    /// complete. Blocks on I/O.
    ///
    /// # Errors
    /// A part can't be read. The error includes the part's name.
    pub fn build(&self, mut report: impl FnMut(u64, bool)) -> Result<(), TableError> {
        if let Some(parts) = self.planned_parts() {
            self.adopt(&parts, &[]);
        }
        let mut done = self.done.lock();
        let mut progress = |rows: u64| {
            let whole = rows / BLOCK_ROWS * BLOCK_ROWS;
            report(self.rows_known.fetch_max(whole, Ordering::AcqRel).max(whole), false);
        };
        let mut rows = done.checked_sub(1).map_or(0, |last| self.found.read()[last].rows.end);
        for parts in self.parts[*done..].chunks(PARTS_AHEAD) {
            let is_far = parts.iter().any(|part| matches!(part.place, PartLocation::Object(_)));
            let opened = in_parallel(parts, if is_far { OPENED_AT_ONCE } else { 1 }, |part| self.open(part));
            for (part, opened) in parts.iter().zip(opened) {
                let indexed = opened.and_then(|(bytes, source)| {
                    if self.schema.format.is_columnar() {
                        bytes.check(self.index_columns(*done, rows, source, &mut progress))
                    } else {
                        bytes.check(self.index_text(*done, rows, Arc::new(source), &mut progress))
                    }
                });
                rows = indexed.map_err(|error| error.in_part(&part.name))?;
                if self.is_stopped() {
                    return Ok(());
                }
                *done += 1;
            }
            // Report one row fewer than were found, so that the final report always increases the row count.
            progress(rows.saturating_sub(1));
        }
        self.rows_known.store(rows, Ordering::Release);
        report(rows, true);
        Ok(())
    }

    /// Returns the rows of all parts, if this process has read their footers to plan the job.
    fn planned_parts(&self) -> Option<Vec<JoinedPart>> {
        if !self.schema.format.is_columnar() {
            return None;
        }
        let mut end = 0;
        let part = |part: &TablePart| {
            let PartLocation::Shared { version, .. } = part.place else { return None };
            let (first, counted) = (end, part.counted.filter(|counted| Some(counted.version) == version)?);
            end = end_row(first, counted.rows)?;
            Some(JoinedPart { rows: first..end, bytes: 0, layout: None, is_complete: true })
        };
        self.parts.iter().map(part).collect()
    }

    /// Returns the dataset's parts, its schema, and the [`PartOpener`] that opens the parts.
    pub fn table(&self) -> (&[TablePart], &TableSchema, &dyn PartOpener) {
        (&self.parts, &self.schema, &*self.opener)
    }

    /// Returns whether all parts are indexed. Returns false while [`Self::build`] runs.
    pub fn is_built(&self) -> bool {
        self.done.try_lock().is_some_and(|done| *done == self.parts.len())
    }

    /// Returns the row range of each columnar part, in the form that [`Self::adopt`] takes. Returns `None` until all
    /// parts are indexed.
    pub fn counted_parts(&self) -> Option<Vec<JoinedPart>> {
        let counted = |part: &IndexedPart| JoinedPart {
            rows: part.rows.clone(),
            bytes: part.bytes,
            layout: None,
            is_complete: true,
        };
        self.is_built().then(|| self.found.read().iter().map(counted).collect())
    }

    /// Encodes the input for [`PartSlices::index`]. Each entry of `ranges` is a part's number and the byte range to
    /// index in that part.
    pub fn unindexed_input(&self, ranges: Vec<(usize, Range<u64>)>) -> Vec<u8> {
        let slice = |(number, bytes): (usize, Range<u64>)| {
            let (part, text) = (self.parts[number].clone(), TextSpan { bytes, ..TextSpan::default() });
            PartSlice { number, dir: self.opener.dir(&part), part, rows: 0..u64::MAX, text, sent_bytes: None }
        };
        contents(&Vec::from_iter(ranges.into_iter().map(slice)))
    }

    /// Adds the results of indexing on workers to this index. `parts` and `blocks` start at the beginning of the
    /// dataset. Does nothing while [`Self::build`] runs.
    pub fn adopt(&self, parts: &[JoinedPart], blocks: &[BlockStart]) {
        let Some(mut done) = self.done.try_lock() else { return };
        for (number, JoinedPart { rows, bytes, layout, is_complete }) in parts.iter().enumerate().skip(*done) {
            let is_shared = number.checked_sub(1).is_some_and(|before| parts[before].layout == *layout);
            self.update(number, |part| {
                let [first, end] = [rows.start, rows.end].map(|row| row.div_ceil(BLOCK_ROWS) as usize);
                let new = blocks.get(first + part.blocks.len()..end).unwrap_or_default();
                let new_layout = if is_shared || part.layout.is_some() { None } else { layout.as_deref() };
                let added = size_of_val(new) as u64 + new_layout.map_or(0, CsvLayout::memory_bytes);
                self.memory_bytes.fetch_add(added, Ordering::Relaxed);
                part.blocks.extend_from_slice(new);
                (part.rows, part.bytes, part.layout) =
                    (rows.start..part.rows.end.max(rows.end), *bytes, layout.clone());
            });
            *done += usize::from(*is_complete);
            // Count one row fewer than were found, so that the final progress report always increases the row count.
            let whole = rows.end.saturating_sub(1) / BLOCK_ROWS * BLOCK_ROWS;
            self.rows_known.fetch_max(if *done == self.parts.len() { rows.end } else { whole }, Ordering::AcqRel);
        }
    }

    fn open(&self, part: &TablePart) -> Result<(PartBytes, Source), TableError> {
        let bytes = self.opener.open(part, None)?;
        let source = bytes.source()?;
        if matches!(part.place, PartLocation::Object(_)) {
            // Prefetch the footer or the first bytes into the object cache.
            let first = if self.schema.format.is_columnar() { source.len().saturating_sub(1) } else { 0 };
            bytes.check(source.read_up_to(first, 1).map_err(TableError::from))?;
        }
        Ok((bytes, source))
    }

    fn is_uploaded(&self, number: usize) -> bool {
        matches!(self.parts[number].place, PartLocation::Uploaded { .. })
    }

    /// Applies `change` to the index entry of the part `number`, which must be the last existing entry or the next new
    /// entry.
    fn update(&self, number: usize, change: impl FnOnce(&mut IndexedPart)) {
        let mut found = self.found.write();
        found.resize_with(number + 1, IndexedPart::default);
        change(&mut found[number]);
    }

    /// Indexes a columnar part whose first row has the dataset row number `first`. Returns the row number after the
    /// part's last row.
    fn index_columns(
        &self,
        number: usize,
        first: u64,
        source: Source,
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, TableError> {
        let footer_bytes = ColumnarFile::opened_bytes(self.schema.format, &source)?;
        self.memory_bytes.fetch_add(footer_bytes, Ordering::Relaxed);
        if footer_bytes > FOOTER_REPORTED_BYTES {
            progress(0);
        }
        if self.is_stopped() {
            return Ok(first);
        }
        let file = ColumnarFile::open(self.schema.format, source)?;
        let end =
            end_row(first, file.rows()).ok_or_else(|| TableError::Parts("the files have too many rows".into()))?;
        let uploaded = self.is_uploaded(number).then(|| {
            let columns = self.sent_columns_of(&self.parts[number], &file);
            self.memory_bytes.fetch_add(file.map_pages(columns.as_deref()), Ordering::Relaxed);
            UploadedPart::Columns(Arc::new(file), columns)
        });
        if uploaded.is_none() {
            self.memory_bytes.fetch_sub(footer_bytes, Ordering::Relaxed);
        }
        self.update(number, |part| (part.rows, part.uploaded) = (first..end, uploaded));
        Ok(end)
    }

    /// Returns the sorted positions of the sent columns in the file of a part, or `None` for all. A file whose columns do
    /// not match the schema is sent with all of them, and its shard reports the error.
    fn sent_columns_of(&self, part: &TablePart, file: &ColumnarFile) -> Option<Arc<[usize]>> {
        let sent = self.sent_columns.as_ref()?;
        let positions = positions_in_file(&self.schema, part, file).ok()?;
        let mut columns = Vec::from_iter(sent.iter().filter_map(|column| *positions.get(*column)?));
        columns.sort_unstable();
        Some(columns.into())
    }

    /// Indexes a text part whose first row has the dataset row number `first`. Returns the row number after the part's
    /// last row.
    fn index_text(
        &self,
        number: usize,
        first: u64,
        source: Arc<Source>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, TableError> {
        let is_object = matches!(self.parts[number].place, PartLocation::Object(_));
        let at_once = if is_object { OBJECT_READ_BYTES } else { FILE_READ_BYTES };
        let uploaded = self.is_uploaded(number).then(|| UploadedPart::Text(Arc::clone(&source)));
        self.update(number, |part| {
            (part.rows, part.bytes, part.uploaded) = (first..part.rows.end.max(first), source.len(), uploaded);
        });
        let mut indexer = RecordIndexer::new(&self.schema)?.after_records(first);
        for (reads, offset) in (0..source.len()).step_by(at_once).take_while(|_| !self.is_stopped()).enumerate() {
            let bytes = source.read_up_to(offset, at_once)?;
            if offset == 0 && self.schema.format == TableFormat::Csv {
                self.note_layout(number, &bytes)?;
            }
            indexer.push(&bytes)?;
            self.note_blocks(number, &indexer);
            if is_object || reads % 4 == 3 {
                progress(indexer.records().saturating_sub(1));
            }
        }
        if !self.is_stopped() {
            indexer.check_end_of_part(self.parts.len())?;
        }
        Ok(indexer.records())
    }

    fn note_layout(&self, number: usize, head: &[u8]) -> Result<(), TableError> {
        let Some(layout) = CsvLayout::from_header(&self.schema, self.parts[number].values.len(), head)? else {
            return Ok(());
        };
        let before = number.checked_sub(1).and_then(|before| self.found.read()[before].layout.clone());
        let layout = before.filter(|before| **before == layout).unwrap_or_else(|| {
            self.memory_bytes.fetch_add(layout.memory_bytes(), Ordering::Relaxed);
            Arc::new(layout)
        });
        self.update(number, |part| part.layout = Some(layout));
        Ok(())
    }

    fn note_blocks(&self, number: usize, indexer: &RecordIndexer) {
        self.update(number, |part| {
            let known = part.blocks.len();
            let found = indexer.offsets().iter().zip(indexer.lines()).skip(known);
            part.blocks.extend(found.map(|(&offset, &line)| BlockStart { offset, line, records_after: 0 }));
            part.rows.end = part.rows.end.max(indexer.records());
            self.memory_bytes.fetch_add(size_of_val(&part.blocks[known..]) as u64, Ordering::Relaxed);
        });
    }

    fn cut(&self, rows: &Range<u64>, needed: &ShardColumns) -> Option<(Vec<PartSlice>, Vec<Payload>)> {
        if rows.end > self.rows_known() {
            return None;
        }
        let found = self.found.read();
        let (mut slices, mut payloads) = (Vec::new(), Vec::new());
        let touched = found.iter().enumerate().skip(found.partition_point(|part| part.rows.end <= rows.start));
        let touched = touched.take_while(|(_, part)| part.rows.start < rows.end);
        for (number, indexed) in touched.filter(|(_, part)| !part.rows.is_empty()) {
            let shared = rows.start.max(indexed.rows.start)..rows.end.min(indexed.rows.end);
            let own = shared.start - indexed.rows.start..shared.end - indexed.rows.start;
            let text = if self.schema.format.is_columnar() { TextSpan::default() } else { indexed.span(&shared)? };
            let payload = indexed.uploaded.clone().map(|uploaded| match uploaded {
                UploadedPart::Text(source) => Payload::Text(source, text.bytes.clone()),
                UploadedPart::Columns(file, columns) => {
                    let positions = || positions_in_file(&self.schema, &self.parts[number], &file).ok();
                    let packing = match needed.copy_to.as_ref().and_then(|_| positions()) {
                        Some(positions) => needed.part_packing(&file, &positions, &own),
                        None => file.packing(&own, columns.as_deref()),
                    };
                    Payload::Columns(file, packing)
                }
            });
            let part = self.parts[number].clone();
            let (dir, sent_bytes) = (self.opener.dir(&part), payload.as_ref().map(Payload::bytes));
            slices.push(PartSlice { number, part, dir, rows: own, text, sent_bytes });
            payloads.extend(payload);
        }
        Some((slices, payloads))
    }

    /// Returns the length in bytes of the input of a shard of `rows`, as [`PartSlices::parse`] takes it. Returns `None`
    /// if the rows are not indexed yet.
    pub fn input_bytes(&self, rows: &Range<u64>) -> Option<u64> {
        self.input_bytes_for(rows, &ShardColumns::default())
    }

    /// Like [`Self::input_bytes`], for a shard that may copy the chunks of uploaded files, as `needed` says.
    pub fn input_bytes_for(&self, rows: &Range<u64>, needed: &ShardColumns) -> Option<u64> {
        let (slices, payloads) = self.cut(rows, needed)?;
        Some(contents(&slices).len() as u64 + payloads.iter().map(Payload::bytes).sum::<u64>())
    }

    /// Reads up to `len` bytes of the input of a shard of `rows`, starting at `offset`. Blocks on I/O.
    ///
    /// # Errors
    /// The rows are not indexed yet, or the upload can't be read.
    pub fn read_input(&self, rows: &Range<u64>, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.read_input_for(rows, &ShardColumns::default(), offset, len)
    }

    /// Like [`Self::read_input`], for the input of [`Self::input_bytes_for`].
    ///
    /// # Errors
    /// As [`Self::read_input`].
    pub fn read_input_for(
        &self,
        rows: &Range<u64>,
        needed: &ShardColumns,
        offset: u64,
        len: usize,
    ) -> io::Result<Vec<u8>> {
        let (slices, payloads) = self.cut(rows, needed).ok_or(io::ErrorKind::NotFound)?;
        let head = Source::bytes(contents(&slices).into());
        let all = 0..head.len();
        let (mut out, mut at, end) = (Vec::new(), 0, offset.saturating_add(len as u64));
        for payload in std::iter::once(Payload::Text(Arc::new(head), all)).chain(payloads) {
            let (from, to) = (offset.max(at), end.min(at + payload.bytes()));
            if from < to {
                out.extend(payload.read(from - at, (to - from) as usize)?);
            }
            at += payload.bytes();
        }
        Ok(out)
    }

    /// Returns the file slices that hold `rows`, so that this process can read them itself. The rows must already be
    /// indexed.
    ///
    /// # Errors
    /// As [`Self::read_input`].
    pub fn slices(&self, rows: &Range<u64>) -> Result<PartSlices, TableError> {
        PartSlices::parse(&self.read_input(rows, 0, usize::MAX)?.into(), Arc::clone(&self.opener))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::dataset::CountedRows;
    use quipu_spec::job::FileVersion;

    #[derive(Debug)]
    struct NoFiles;

    impl PartOpener for NoFiles {
        fn open(&self, _: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
            Err(TableError::Changed)
        }
    }

    /// Returns a part whose rows were counted when its modification time was 1.
    fn part(modified: i64, rows: u64) -> TablePart {
        let version = |modified| FileVersion::from_stat(100, modified, 0);
        let place = PartLocation::Shared { path: "a".into(), version: Some(version(modified)) };
        let counted = Some(CountedRows { version: version(1), rows });
        TablePart { name: "a".into(), place, values: Vec::new(), rewritten: false, counted }
    }

    /// Returns the rows of an index of `parts`, or `None` if it has to open one.
    fn indexed_rows(parts: &[TablePart]) -> Option<u64> {
        let schema = TableSchema { format: TableFormat::Parquet, delimiter: b',', columns: Vec::new(), arrow: None };
        let index = DatasetIndex::new(parts.to_vec(), schema, Arc::new(NoFiles));
        index.build(|_, _| {}).ok().map(|()| index.rows_known())
    }

    #[test]
    fn index_opens_no_file_if_row_counts_are_known() {
        assert_eq!(indexed_rows(&[part(1, 5), part(1, 0), part(1, 7)]), Some(12));
    }

    #[test]
    fn index_ignores_the_row_count_of_a_modified_file() {
        assert_eq!(indexed_rows(&[part(1, 5), part(2, 5)]), None);
    }

    #[test]
    fn row_counts_are_not_serialised() {
        let sent = serde_json::from_value(serde_json::to_value(part(1, 5)).unwrap()).unwrap();
        assert_eq!(indexed_rows(&[part(1, 5), sent]), None);
    }

    #[test]
    fn index_ignores_counts_that_overflow() {
        assert_eq!(indexed_rows(&[part(1, u64::MAX / 2), part(1, 1)]), None);
    }
}
