//! Opens the Parquet or Arrow files of a dataset's shard, and locates the dataset's columns in them.

use super::schema::positions_in_file;
use super::slices::{PartSlice, TextSpan};
use super::{PartBytes, PartSlices};
use crate::TableError;
use crate::read::scalar_of;
use arrow_schema::{DataType, SchemaRef};
use parking_lot::Mutex;
use quipu_columnar::{ColumnOrigin, ColumnarFile, ColumnarReader, FileSlice, KeptPages, RowsRequest, unpack};
use quipu_kernel::memory::RunMemory;
use quipu_spec::job::{ColumnType, TableFormat, TableSchema};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of files that stay open after a shard ends, because adjacent shards often share a file.
const PARTS_KEPT_MAX: usize = 4;

/// A cache of the dataset files that this process opened most recently for a job.
#[derive(Debug, Default)]
pub struct OpenParts(Mutex<VecDeque<OpenPart>>);

#[derive(Clone, Debug)]
pub(super) struct OpenPart {
    number: usize,
    /// The opened file or object; `None` if the part's bytes were sent with the shard.
    pub(super) bytes: Option<PartBytes>,
    pub(super) file: ColumnarFile,
    kept: Arc<KeptPages>,
}

impl OpenParts {
    /// Opens the file of the slice `at`, and keeps it open if other shards also read it.
    pub(super) fn open(&self, slices: &PartSlices, at: usize, format: TableFormat) -> Result<OpenPart, TableError> {
        let (slice, sent) = &slices.slices[at];
        let number = slice.number;
        let part = |file, bytes| OpenPart { number, bytes, file, kept: Arc::default() };
        if let Some(sent) = sent {
            return Ok(part(ColumnarFile::open(format, unpack(format, sent)?)?, None));
        }
        if let Some(known) = self.0.lock().iter().find(|part| part.number == number) {
            return Ok(known.clone());
        }
        let bytes = slices.opener.open(&slice.part, slice.dir.as_deref())?;
        let file = ColumnarFile::open(format, bytes.source()?).or_else(|error| bytes.check(Err(error)))?;
        let part = part(file, Some(bytes));
        if slice.rows != (0..part.file.rows()) {
            let mut open = self.0.lock();
            open.push_front(part.clone());
            open.truncate(PARTS_KEPT_MAX);
        }
        Ok(part)
    }
}

impl PartSlices {
    /// Returns the slices of Parquet or Arrow files that hold `rows`, which are counted from the first row of these.
    #[must_use]
    pub fn columnar_subset(&self, rows: Range<u64>) -> Self {
        let (mut slices, mut first) = (Vec::new(), 0);
        for (slice, sent) in &self.slices {
            let len = slice.rows.end - slice.rows.start;
            let [start, end] = [rows.start, rows.end].map(|row| slice.rows.start + row.saturating_sub(first).min(len));
            if start < end {
                let (part, dir, text) = (slice.part.clone(), slice.dir.clone(), TextSpan::default());
                slices.push((PartSlice { part, dir, rows: start..end, text, ..*slice }, sent.clone()));
            }
            first += len;
        }
        Self { slices, opener: Arc::clone(&self.opener) }
    }

    /// Creates a reader of the slices' rows, which are in Parquet or Arrow files.
    ///
    /// # Errors
    /// The schema is invalid, or lacks a requested column.
    pub fn columnar_reader(
        self: Arc<Self>,
        open: Arc<OpenParts>,
        schema: &TableSchema,
        request: RowsRequest<'_>,
        memory: &Arc<RunMemory>,
    ) -> Result<ColumnarReader, TableError> {
        let mut files = ShardFiles {
            slices: Arc::clone(&self),
            open,
            schema: schema.clone(),
            columns: request.columns(schema),
            layout: None,
            memory: Arc::clone(memory),
        };
        let count = self.slices.len();
        let begin = move |at: usize| {
            self.read_ahead(at);
            files.begin(at).map_err(|error| error.in_part(&self.slices[at].0.part.name))
        };
        ColumnarReader::from_files(Box::new((0..count).map(begin)), schema, request, memory)
    }
}

struct ShardFiles {
    slices: Arc<PartSlices>,
    open: Arc<OpenParts>,
    schema: TableSchema,
    /// The indexes of the dataset's columns that are read.
    columns: Vec<usize>,
    /// The layout of the previous file, which the next one usually shares.
    layout: Option<FileLayout>,
    memory: Arc<RunMemory>,
}

struct FileLayout {
    types: SchemaRef,
    /// The number of partition values.
    constants: usize,
    /// The result of [`positions_in_file`].
    positions: Vec<Option<usize>>,
}

impl ShardFiles {
    fn begin(&mut self, at: usize) -> Result<FileSlice, TableError> {
        let (slice, _) = &self.slices.slices[at];
        let OpenPart { bytes, file, kept, .. } = self.open.open(&self.slices, at, self.schema.format)?;
        let (types, constants) = (file.types(), slice.part.values.len());
        let FileLayout { positions, .. } = match &mut self.layout {
            Some(layout) if layout.types == *types && layout.constants == constants => layout,
            other => {
                let positions = positions_in_file(&self.schema, &slice.part, &file)?;
                other.insert(FileLayout { types: Arc::clone(types), constants, positions })
            }
        };
        let is_null = |column: usize, position: usize| match (
            types.field(position).data_type(),
            self.schema.columns[column].ty,
        ) {
            (DataType::Float64, ColumnType::Float) => false,
            (DataType::Float64, _) => file.null_floats().contains(&position),
            (stored, _) => stored.is_null(),
        };
        let origin = |column: &usize| match positions.get(*column) {
            Some(Some(position)) if !is_null(*column, *position) => Ok(ColumnOrigin::Stored(*position)),
            _ => {
                let text = column.checked_sub(positions.len()).and_then(|at| slice.part.values.get(at)?.as_deref());
                scalar_of(&self.schema.columns[*column], text).map(ColumnOrigin::Constant)
            }
        };
        let origins = self.columns.iter().map(origin).collect::<Result<_, _>>()?;
        let name = slice.part.name.clone();
        let check = move |read: Result<(), TableError>| {
            let checked = if let Some(bytes) = &bytes { bytes.check(read) } else { read };
            checked.map_err(|error| error.in_part(&name))
        };
        self.memory.keep(&kept);
        Ok(FileSlice { file, rows: slice.rows.clone(), origins, kept, check: Some(Box::new(check)) })
    }
}
