//! Runs the Arrow reader of Parquet only for the blocks in which the caller selects rows.

use super::ScanPlan;
use super::arrow_rows::ArrowRows;
use crate::FileSlice;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use quipu_spec::BLOCK_ROWS;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Fewer rows than this are decoded and dropped, which costs less than a new reader.
const SKIPPED_ROWS_MIN: u64 = 8 * BLOCK_ROWS;
/// A new reader decompresses its dictionaries and its first pages again, so a row group gets at most this many.
const READERS_PER_GROUP_MAX: u64 = 8;

/// A reader of output columns, which are decoded together. It must be able to decode a whole block at once.
pub(super) struct DeferredRows {
    /// The file, and the rows that have not been read.
    slice: FileSlice,
    types: SchemaRef,
    /// The file's columns, ascending.
    columns: Vec<usize>,
    gaps: Arc<[Range<u64>]>,
    reader: Option<ArrowRows>,
    /// The rows before the start of the slice.
    latest: Option<RecordBatch>,
}

impl DeferredRows {
    pub(super) fn new(slice: &FileSlice, types: &SchemaRef, columns: Vec<usize>, gaps: &Arc<[Range<u64>]>) -> Self {
        let (file, rows, kept) = (slice.file.clone(), slice.rows.clone(), Arc::clone(&slice.kept));
        let slice = FileSlice { file, rows, origins: Vec::new(), kept, check: None };
        Self { slice, types: Arc::clone(types), columns, gaps: Arc::clone(gaps), reader: None, latest: None }
    }

    /// Moves `column` to a reader of its own, unless it is the only one or rows have been read.
    pub(super) fn split_off(&mut self, column: usize) -> Option<Self> {
        if self.columns.len() == 1 || self.reader.is_some() {
            return None;
        }
        self.columns.retain(|other| *other != column);
        Some(Self::new(&self.slice, &self.types, vec![column], &self.gaps))
    }

    /// Returns the cells of `column` in `rows`, which are the rows of the previous call or later ones.
    pub(super) fn read(&mut self, plan: &ScanPlan, column: usize, rows: &Range<u64>) -> Result<ArrayRef, TableError> {
        let batch = match self.latest.take_if(|_| rows.end == self.slice.rows.start) {
            Some(batch) => batch,
            None => self.decode(plan, rows)?,
        };
        Ok(Arc::clone(self.latest.insert(batch).column(self.columns.partition_point(|other| *other < column))))
    }

    fn decode(&mut self, plan: &ScanPlan, rows: &Range<u64>) -> Result<RecordBatch, TableError> {
        self.latest = None;
        if self.is_far(rows.start) {
            self.reader = None;
        }
        let reader = match &mut self.reader {
            Some(reader) => reader,
            empty => {
                self.slice.rows.start = rows.start;
                empty.insert(ArrowRows::new(plan, &self.slice, (&self.types, &self.columns), &self.gaps)?)
            }
        };
        for start in (self.slice.rows.start..rows.start).step_by(BLOCK_ROWS as usize) {
            reader.read(BLOCK_ROWS.min(rows.start - start) as usize)?;
        }
        self.slice.rows.start = rows.end;
        reader.read((rows.end - rows.start) as usize)
    }

    /// Returns whether a new reader reaches `row` sooner than the current one.
    fn is_far(&self, row: u64) -> bool {
        let next = self.slice.rows.start;
        self.slice.file.parquet().is_some_and(|file| {
            let group = file.rows_of_group(file.groups_of(&(row..row + 1)).start);
            let is_worthwhile = next < group.start || (row - next) * READERS_PER_GROUP_MAX >= group.end - group.start;
            row - next >= SKIPPED_ROWS_MIN && is_worthwhile
        })
    }
}
