//! Describes the rows and columns that a shard reads from a columnar table, and the files that hold them.

use super::{ColumnarFile, KeptPages, RowPredicate};
use quipu_spec::job::{Scalar, TableSchema};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// The rows and columns that a shard reads from a table.
#[derive(Clone, Debug)]
pub struct RowsRequest<'a> {
    /// The columns that formulas read, by their indexes in the schema.
    pub wanted: &'a [usize],
    /// Which columns are decoded in addition to `wanted`.
    pub decode: Decode,
    /// If set, restricts a `decode` mode that would decode all columns to the columns listed here and in `wanted`.
    pub kept: Option<Vec<usize>>,
    /// Whether rows must come in whole blocks, as reductions and record batches require. Otherwise a block of long rows
    /// is split into smaller parts.
    pub whole_blocks: bool,
    /// The rows to read. With `whole_blocks`, the range must start at the beginning of a block, a row group or a record
    /// batch.
    pub rows: Range<u64>,
    /// Conjuncts of the job's filter. Rows that are known not to satisfy one may be returned as nulls, without being
    /// read.
    pub predicates: &'a [Arc<dyn RowPredicate>],
}

impl RowsRequest<'_> {
    /// Returns the indexes of the columns to decode, in ascending order, which is also their order in a record batch.
    pub fn columns(&self, schema: &TableSchema) -> Vec<usize> {
        let mut columns: Vec<usize> = match (self.decode, &self.kept) {
            (Decode::Wanted, _) => self.wanted.to_vec(),
            (_, Some(kept)) => [self.wanted, kept.as_slice()].concat(),
            (_, None) => (0..schema.columns.len()).collect(),
        };
        columns.sort_unstable();
        columns.dedup();
        columns
    }
}

/// Which columns of a table are decoded, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decode {
    /// Only the columns that formulas read are decoded.
    Wanted,
    /// All columns are decoded. String and binary columns may be returned as views into the file's pages.
    All,
    /// All columns are decoded, each in the table's type.
    AllTyped,
    /// Like `All`, but the output columns are decoded by [`crate::ColumnarReader::read_selected`].
    Selected,
    /// Like `Selected`, with the types of `AllTyped`.
    SelectedTyped,
}

impl Decode {
    /// Returns the mode that decodes the same columns, but only for the rows that the caller selects.
    pub fn deferred(self) -> Self {
        match self {
            Self::Wanted => self,
            Self::All | Self::Selected => Self::Selected,
            Self::AllTyped | Self::SelectedTyped => Self::SelectedTyped,
        }
    }

    pub(super) fn is_deferred(self) -> bool {
        matches!(self, Self::Selected | Self::SelectedTyped)
    }

    pub(super) fn is_typed(self) -> bool {
        matches!(self, Self::AllTyped | Self::SelectedTyped)
    }
}

/// The rows that a shard reads from one file.
pub struct FileSlice {
    /// The open file.
    pub file: ColumnarFile,
    /// The rows, counted within the file.
    pub rows: Range<u64>,
    /// The origin of each of the request's [columns](RowsRequest::columns).
    pub origins: Vec<ColumnOrigin>,
    /// The cache of the file's pages.
    pub kept: Arc<KeptPages>,
    /// Detects changes to a dataset's file. `None` for a single-file table, which the caller checks itself.
    pub check: Option<ReadCheck>,
}

/// Takes the result of reading a file, and fails if the file has changed. Its errors name the file.
pub type ReadCheck = Box<dyn Fn(Result<(), TableError>) -> Result<(), TableError> + Send>;

/// The source of a table column's values within one file.
#[derive(Clone, Debug)]
pub enum ColumnOrigin {
    /// The file's column with this index.
    Stored(usize),
    /// A partition value, or null for a column that the file lacks.
    Constant(Scalar),
}
