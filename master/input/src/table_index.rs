//! The byte offset of each block of a table's records. The index is built once, in the background, while shards already
//! run: by a sequential pass on the master, or from the byte ranges that workers have indexed.

use super::assembly::IndexAssembly;
use super::index_cache::file_identity;
use super::uploads::ArrivingTable;
use parking_lot::RwLock;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::table::columnar::{ColumnarFile, Packing, ShardColumns, Source};
use quipu_calc::table::dataset::range_index::BlockStart;
use quipu_calc::table::{RecordIndex, RecordIndexer, TableError, TableFile};
use quipu_master_store::upload_names::is_upload_name;
use quipu_node::files::{SharedFileError, open_below, retry_revalidated};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{FileVersion, TableSchema};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const READ_BYTES: usize = 1024 * 1024;
/// Polling interval for more bytes of an upload or a growing file.
const ARRIVAL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexProgress {
    /// Number of rows whose byte range is known.
    pub rows: u64,
    /// Whether the whole table is indexed.
    pub last: bool,
}

/// Where the master finds a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableLocation {
    pub path: PathBuf,
    /// The directory that the path must not escape through a symbolic link.
    pub dir: Option<PathBuf>,
    /// The file's version when the job was submitted, if other processes may write to the file.
    pub version: Option<FileVersion>,
}

impl TableLocation {
    /// Opens the file, expecting the version that it had when its job was submitted.
    pub fn open(&self) -> Result<TableFile, ServiceError> {
        retry_revalidated(&self.path, || self.open_once())
    }

    fn open_once(&self) -> Result<TableFile, ServiceError> {
        let name = name_of(&self.path);
        let file = match &self.dir {
            Some(dir) => open_below(dir, &self.path).map_err(|error| shared_file_error(&error))?,
            None => File::open(&self.path).map_err(|error| table_error(&name, &error.into()))?,
        };
        TableFile::new(name.clone(), file, self.version).map_err(|error| table_error(&name, &error))
    }
}

/// Converts a failure to open a shared file into a service error.
pub fn shared_file_error(error: &SharedFileError) -> ServiceError {
    if error.is_refusal() {
        return ServiceError::new(Code::SharedPathsOff, error.to_string());
    }
    ServiceError::new(Code::UnreadableTable, format!("on the master: {error}"))
}

fn table_error(name: &str, error: &TableError) -> ServiceError {
    ServiceError::new(table_code(error), format!("{name}: {error}"))
}

/// Returns the error code for a job that fails with a table error.
pub fn table_code(error: &TableError) -> Code {
    if matches!(error.cause(), TableError::Changed) { Code::TableChanged } else { Code::UnreadableTable }
}

/// A shard whose input a worker pulls.
#[derive(Debug)]
pub struct PulledShard {
    first_row: u64,
    rows: u64,
    pub(crate) columns: Arc<ShardColumns>,
    /// The layout of the bytes that the worker pulls. It is cached across chunks, because computing it reads the whole
    /// footer.
    packing: OnceLock<Packing>,
}

impl PulledShard {
    pub fn new(first_row: u64, rows: u64, columns: &Arc<ShardColumns>) -> Self {
        Self { first_row, rows, columns: Arc::clone(columns), packing: OnceLock::new() }
    }

    pub(crate) fn range(&self) -> Range<u64> {
        self.first_row..self.first_row + self.rows
    }

    fn packing(&self, file: &ColumnarFile) -> &Packing {
        self.packing.get_or_init(|| self.columns.packing(file, &self.range()))
    }
}

#[derive(Debug)]
pub struct TableIndex {
    location: TableLocation,
    schema: TableSchema,
    blocks: RwLock<Blocks>,
    /// The open file of a columnar table. Its footer has the number of rows.
    file: OnceLock<ColumnarFile>,
    /// The sorted columns of a columnar table that workers pull. Empty if they open the file themselves.
    sent_columns: Vec<usize>,
    /// Memory used by the footer, once [`Self::measure`] has run.
    footer_bytes: AtomicU64,
    /// Memory used by the locations of the sent columns' pages.
    page_map_bytes: AtomicU64,
    stopped: AtomicBool,
    /// The upload to read instead of the file, if the job started before the upload ended.
    arriving: Option<ArrivingTable>,
}

#[derive(Debug, Default)]
struct Blocks {
    starts: Vec<BlockStart>,
    /// First byte past the last record, once known.
    end: Option<u64>,
    /// Total number of rows, once the end is known.
    rows: u64,
}

fn exactly_at(offset: &u64) -> BlockStart {
    BlockStart { offset: *offset, ..BlockStart::default() }
}

impl TableIndex {
    /// Creates an empty index; [`Self::build`] reads the file.
    pub fn new(location: TableLocation, schema: TableSchema) -> Self {
        let (blocks, file) = (RwLock::default(), OnceLock::new());
        Self {
            location,
            schema,
            blocks,
            file,
            sent_columns: Vec::new(),
            footer_bytes: AtomicU64::new(0),
            page_map_bytes: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            arriving: None,
        }
    }

    /// Declares the sorted columns that workers pull, so that each shard receives only the pages of its rows.
    #[must_use]
    pub fn sending(self, sent_columns: Vec<usize>) -> Self {
        Self { sent_columns, ..self }
    }

    /// Creates an empty index for a text upload that is still arriving.
    pub fn from_arriving(upload: ArrivingTable, schema: TableSchema) -> Self {
        let path = upload.path.clone();
        Self { arriving: Some(upload), ..Self::new(TableLocation { path, dir: None, version: None }, schema) }
    }

    pub fn location(&self) -> &TableLocation {
        &self.location
    }

    /// Measures the memory that [`Self::build`] allocates up front; the rest grows gradually. Read errors are ignored
    /// here, because `build` reports them.
    pub(crate) fn measure(&self) {
        if self.schema.format.is_columnar() {
            self.footer_bytes.store(self.opened_bytes().unwrap_or(0), Ordering::Relaxed);
        }
    }

    fn opened_bytes(&self) -> Option<u64> {
        let source = Source::file(self.location.open().ok()?.file().try_clone().ok()?).ok()?;
        ColumnarFile::opened_bytes(self.schema.format, &source).ok()
    }

    /// Returns the approximate memory use of the index.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let blocks = self.blocks.read();
        let columnar = self.footer_bytes.load(Ordering::Relaxed) + self.page_map_bytes.load(Ordering::Relaxed);
        size_of_val(&*blocks.starts) as u64 + columnar
    }

    /// Returns the number of rows whose offsets are known.
    pub(crate) fn rows_known(&self) -> u64 {
        if let Some(file) = self.file.get() {
            return file.rows();
        }
        let blocks = self.blocks.read();
        match blocks.end {
            Some(_) => blocks.rows,
            None => (blocks.starts.len() as u64).saturating_sub(1) * BLOCK_ROWS,
        }
    }

    /// Makes [`Self::build`] return early.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Reads the file and reports rows as their offsets become known. This call blocks. Fails if the file can't be read
    /// or a record exceeds the limit; the message names the file and the row. A fully indexed file is not read again.
    pub(crate) fn build(&self, report: impl FnMut(IndexProgress)) -> Result<(), ServiceError> {
        if let Some(upload) = &self.arriving {
            return self.follow(upload, report);
        }
        let table = self.location.open()?;
        let built = if self.schema.format.is_columnar() {
            self.open_columns(&table, report)
        } else {
            self.read_file(&table, report)
        };
        // A concurrent write can look like corruption, so a changed file is reported first.
        table.check().and(built).map_err(|error| table_error(table.path(), &error))
    }

    /// Returns whether the row offsets of a text file have been indexed up to the end of the file.
    pub(crate) fn is_built(&self) -> bool {
        self.blocks.read().end.is_some()
    }

    /// Returns the length of the file, if it is a shared text file.
    pub(crate) fn shared_text_bytes(&self) -> Option<u64> {
        if self.schema.format.is_columnar() { None } else { self.location.version.map(|version| version.bytes) }
    }

    /// Checks the header, and returns the file's key in the cache of indexes. This call blocks.
    pub(crate) fn identity(&self) -> Result<Option<blake3::Hash>, ServiceError> {
        let table = self.location.open()?;
        table.check_columns(&self.schema).map_err(|error| table_error(table.path(), &error))?;
        Ok(file_identity(&table, &self.schema))
    }

    pub(crate) fn adopt(&self, assembly: &IndexAssembly) {
        let mut blocks = self.blocks.write();
        let known = blocks.starts.len();
        blocks.starts.extend_from_slice(assembly.blocks().get(known..).unwrap_or_default());
        if let Some(rows) = assembly.rows() {
            (blocks.end, blocks.rows) = (self.shared_text_bytes(), rows);
        }
    }

    fn read_file(&self, table: &TableFile, report: impl FnMut(IndexProgress)) -> Result<(), TableError> {
        if self.location.version.is_some() {
            table.check_columns(&self.schema)?;
        }
        let read = |buffer: &mut [u8]| {
            // Check for completeness before reading, because the file may grow and become complete after an empty read.
            let is_complete = table.is_complete()?;
            match table.file().read(buffer) {
                Ok(0) if is_complete => table.check().map(|()| Some(0)),
                Ok(0) => {
                    std::thread::sleep(ARRIVAL_PAUSE);
                    Ok(None)
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(None),
                read => Ok(Some(read?)),
            }
        };
        self.read_rows(read, report)
    }

    fn follow(&self, upload: &ArrivingTable, report: impl FnMut(IndexProgress)) -> Result<(), ServiceError> {
        let (mut offset, mut broken) = (0, None);
        let read = |buffer: &mut [u8]| {
            let len = upload.read_at(buffer, offset).map_err(|error| {
                broken = Some(error);
                io::Error::from(io::ErrorKind::Other)
            })?;
            match len {
                Some(len) => offset += len as u64,
                None => std::thread::sleep(ARRIVAL_PAUSE),
            }
            Ok(len)
        };
        let built = self.read_rows(read, report);
        built.map_err(|error| broken.unwrap_or_else(|| table_error(&name_of(&self.location.path), &error)))
    }

    /// Indexes the bytes that `read` supplies. `read` returns the number of bytes read: 0 at the end, or `None` if it
    /// must be called again.
    fn read_rows(
        &self,
        mut read: impl FnMut(&mut [u8]) -> Result<Option<usize>, TableError>,
        mut report: impl FnMut(IndexProgress),
    ) -> Result<(), TableError> {
        let known = {
            let blocks = self.blocks.read();
            blocks.end.map(|_| blocks.rows)
        };
        if let Some(rows) = known {
            report(IndexProgress { rows, last: true });
            return Ok(());
        }
        let mut indexer = RecordIndexer::new(&self.schema)?;
        // Start small: zeroing a full-size buffer would take a tenth of a small job's time.
        let mut buffer = vec![0; READ_BYTES / 32];
        let mut known = 0;
        while !self.stopped.load(Ordering::Relaxed) {
            let Some(len) = read(&mut buffer)? else { continue };
            if len == 0 {
                let RecordIndex { blocks, records, bytes } = indexer.finish()?;
                *self.blocks.write() =
                    Blocks { starts: blocks.iter().map(exactly_at).collect(), end: Some(bytes), rows: records };
                report(IndexProgress { rows: records, last: true });
                return Ok(());
            }
            indexer.push(&buffer[..len])?;
            if len == buffer.len() {
                buffer.resize(READ_BYTES, 0);
            }
            let found = indexer.offsets();
            // The byte range of a block is known only once the next block begins.
            let whole = (found.len() as u64).saturating_sub(1) * BLOCK_ROWS;
            if whole > known {
                let mut blocks = self.blocks.write();
                // Another indexing pass may be further ahead. A new pass starts when a suspended job resumes, and with
                // each new dispatcher.
                if let Some(new) = found.get(blocks.starts.len()..) {
                    blocks.starts.extend(new.iter().map(exactly_at));
                }
                drop(blocks);
                known = whole;
                report(IndexProgress { rows: known, last: false });
            }
        }
        Ok(())
    }

    /// Reads the footer of a columnar table, which has the number of rows.
    fn open_columns(&self, table: &TableFile, mut report: impl FnMut(IndexProgress)) -> Result<(), TableError> {
        let file = ColumnarFile::open(self.schema.format, Source::file(table.file().try_clone()?)?)?;
        file.check(&self.schema)?;
        table.check()?;
        // The pages are mapped before any shard can see the file, because a shard's input must not change.
        let file = self.file.get_or_init(|| {
            self.page_map_bytes.store(file.map_pages(Some(&self.sent_columns)), Ordering::Relaxed);
            file
        });
        report(IndexProgress { rows: file.rows(), last: true });
        Ok(())
    }

    /// Returns the number of bytes that a worker pulls for `shard` if it can't open the file. The shard's rows must be
    /// aligned as for [`Self::range`].
    pub(crate) fn pulled_bytes(&self, shard: &PulledShard) -> Option<u64> {
        match self.file.get() {
            Some(file) => Some(shard.packing(file).bytes()),
            None => self.range(shard.first_row, shard.rows).map(|[start, end]| end.offset - start.offset),
        }
    }

    /// Reads up to `len` bytes of the shard's input, starting at `offset`. This call blocks. Fails if the file can't be
    /// read, or the rows' offset is not known.
    pub(crate) fn read_pulled(&self, shard: &PulledShard, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        if let Some(file) = self.file.get() {
            return shard.packing(file).read(file.source(), offset, len);
        }
        // Only the index of a shared file has inexact offsets, and such a file is never pulled.
        let [start, end] = self.range(shard.first_row, shard.rows).ok_or(io::ErrorKind::NotFound)?;
        let (first, bytes) = (start.offset, end.offset - start.offset);
        let left = usize::try_from(bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut out = vec![0; left.min(len)];
        match &self.arriving {
            Some(upload) => upload.file().read_exact_at(&mut out, first + offset)?,
            None => File::open(&self.location.path)?.read_exact_at(&mut out, first + offset)?,
        }
        Ok(out)
    }

    /// Returns the byte positions at which these rows start and end. The first and the end row must be multiples of
    /// [`BLOCK_ROWS`], unless the rows end with the file. Returns the whole file for a columnar table.
    pub fn range(&self, first_row: u64, rows: u64) -> Option<[BlockStart; 2]> {
        if self.schema.format.is_columnar() {
            // Return the whole file, because the worker locates the rows of a columnar file itself.
            return self.file.get().map(|file| [exactly_at(&0), exactly_at(&file.bytes())]);
        }
        let blocks = self.blocks.read();
        let start = *blocks.starts.get(usize::try_from(first_row / BLOCK_ROWS).ok()?)?;
        let next_block = usize::try_from((first_row + rows).div_ceil(BLOCK_ROWS)).ok()?;
        let end = match blocks.starts.get(next_block) {
            Some(end) if (first_row + rows).is_multiple_of(BLOCK_ROWS) => *end,
            _ => exactly_at(&blocks.end?),
        };
        Some([start, end])
    }
}

/// Returns the table's name for messages. An upload is named by its digest, to hide the master's paths from tenants.
fn name_of(path: &Path) -> String {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if is_upload_name(name) { format!("the upload {name}") } else { path.display().to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::{ColumnType, TableColumn, TableFormat};

    #[test]
    fn index_can_be_built_repeatedly() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let rows = 3 * READ_BYTES as u64 / 2;
        std::fs::write(file.path(), "x\n".to_owned() + &"1\n".repeat(rows as usize)).expect("written");
        let column = TableColumn::new("x", "x", ColumnType::Int);
        let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: vec![column], arrow: None };
        let location = TableLocation { path: file.path().to_owned(), dir: None, version: None };
        let index = TableIndex::new(location, schema);
        let read = |meanwhile: &dyn Fn()| {
            let mut reports = Vec::new();
            let report = |progress| {
                if reports.is_empty() {
                    meanwhile();
                }
                reports.push(progress);
            };
            index.build(report).expect("an index");
            assert_eq!(reports.last(), Some(&IndexProgress { rows, last: true }));
            assert_eq!(
                index.range(BLOCK_ROWS, BLOCK_ROWS),
                Some([2 + 2 * BLOCK_ROWS, 2 + 4 * BLOCK_ROWS].each_ref().map(exactly_at))
            );
            reports.len()
        };
        assert!(read(&|| assert!(read(&|| {}) > 1)) > 1, "two passes at once");
        assert_eq!(read(&|| {}), 1, "a complete index is reported once");
    }
}
