//! Datasets: tables that consist of many files, which are called parts.
//!
//! Rows are numbered across all parts, so a block may span several files, and results equal those of one file with the
//! same rows. The submitter merges the parts' schemas ([`unite`]). The master locates the rows of each part
//! ([`DatasetIndex`]) and sends a worker the [`PartSlices`] of a shard. The worker reads the slices and converts them
//! to the dataset's columns. Within one process, a [`TextScan`] does both for local text files, in one pass.

mod columnar_parts;
mod copied_part;
mod doubts;
mod index;
mod json_rows;
pub mod range_index;
mod records;
mod scan_buffers;
mod scan_cursor;
mod scanned_blocks;
mod schema;
mod slices;
mod summary;
mod text;
mod text_scan;
mod union;
mod written;

pub use crate::infer::declare_type;
pub use crate::parallel::in_parallel;
pub use copied_part::CopiedPart;
pub use doubts::{LiteralComparison, NameUses};
pub use index::{DatasetIndex, JoinedPart};
pub use quipu_columnar::may_append;
pub use quipu_table_base::names::given_type;
pub use records::{CsvLayout, respell_keys, respelled_keys};
pub use scan_cursor::ScannedTable;
pub use scanned_blocks::{BlockOrder, ScannedBlocks, ScannedInput};
pub use schema::{PathColumn, check_dataset, positions_in_file};
pub use slices::{PartSlices, RowLocation};
pub use summary::{ColumnSummary, TableSummary};
pub use text::SliceRecords;
pub use text_scan::{ScanProgress, TextScan};
pub use union::{UnionOptions, common_text_type, unite};
pub use written::{WrittenColumn, written_delimiter};

pub use columnar_parts::OpenParts;

use super::{TableError, TableFile};
use quipu_columnar::Source;
use quipu_spec::dataset::{ByteRanges, TablePart};
use quipu_spec::job::FileVersion;
use std::fmt::Debug;
use std::fs::File;
use std::io::Read;
use std::sync::Arc;

/// A compatibility alias: earlier releases used this name for [`PartSlices`].
#[doc(hidden)]
pub type Pieces = PartSlices;
/// A compatibility alias: earlier releases used this name for [`RowLocation`].
#[doc(hidden)]
pub type RowPlace = RowLocation;

/// Size of each read when a local file is indexed: large enough for a header, and small enough to stay in the CPU
/// cache.
const FILE_READ_BYTES: usize = 256 * 1024;
/// Size of each read when a file in object storage is indexed. It is larger than for local files, because each read is
/// a network request.
const OBJECT_READ_BYTES: usize = 8 * 1024 * 1024;

/// Opens the files (parts) of a dataset, and refuses those that this process is not allowed to read.
pub trait PartOpener: Debug + Send + Sync {
    /// Opens a part. `dir` is what [`Self::dir`] returned on the master.
    ///
    /// # Errors
    /// The part is missing, has changed, or is in a location that this process may not read.
    fn open(&self, part: &TablePart, dir: Option<&str>) -> Result<PartBytes, TableError>;

    /// Returns the directory that symbolic links in a part's path must not escape.
    fn dir(&self, _part: &TablePart) -> Option<String> {
        None
    }
}

/// The bytes of an opened part.
#[derive(Clone, Debug)]
pub enum PartBytes {
    /// A local file.
    File(Arc<TableFile>),
    /// An object in object storage, or a byte range of an upload.
    Ranges(Arc<dyn ByteRanges>),
}

impl PartBytes {
    /// Wraps an open file. If `version` is given, the file must have that version; otherwise its current version is
    /// recorded.
    ///
    /// # Errors
    /// The file's version differs from `version`.
    pub fn from_file(file: File, version: Option<FileVersion>) -> Result<Self, TableError> {
        Ok(Self::File(Arc::new(TableFile::new(String::new(), file, version)?)))
    }

    /// Returns the part's bytes. The caller must call [`Self::check`] after reading them.
    ///
    /// # Errors
    /// The file's length can't be read.
    pub fn source(&self) -> Result<Source, TableError> {
        Ok(match self {
            Self::File(file) => file.source()?,
            Self::Ranges(ranges) => Source::Ranges(Arc::clone(ranges)),
        })
    }

    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::File(file) => file.version().bytes,
            Self::Ranges(ranges) => ranges.bytes(),
        }
    }

    /// Returns the best size for sequential reads.
    pub(crate) fn read_bytes(&self) -> usize {
        if matches!(self, Self::File(_)) { FILE_READ_BYTES } else { OBJECT_READ_BYTES }
    }

    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, TableError> {
        match self {
            Self::File(file) => file.read(offset, len),
            Self::Ranges(ranges) => self.check(ranges.read(offset, len).map_err(TableError::from)),
        }
    }

    pub(crate) fn read_into(&self, offset: u64, bytes: &mut [u8]) -> Result<(), TableError> {
        match self {
            Self::File(file) => file.read_into(offset, bytes),
            Self::Ranges(_) => Ok(self.read(offset, bytes.len())?.as_slice().read_exact(bytes)?),
        }
    }

    /// Returns `read`, the result of reading the part, unless the part has changed. A change takes precedence, because
    /// a read of a changed part may fail as if the part were corrupt, or may wrongly succeed.
    ///
    /// # Errors
    /// The part has changed, or the read has failed.
    pub fn check<T>(&self, read: Result<T, TableError>) -> Result<T, TableError> {
        match self {
            Self::File(file) => file.check().and(read),
            Self::Ranges(ranges) if ranges.has_changed() => Err(TableError::Changed),
            Self::Ranges(ranges) => read.map_err(|error| ranges.failure().map_or(error, TableError::Io)),
        }
    }
}

/// Number of parts that are opened concurrently in object storage, where opening a part takes a network round trip.
pub const OPENED_AT_ONCE: usize = 8;
