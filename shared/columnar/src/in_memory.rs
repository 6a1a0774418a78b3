//! Record batches that an embedded cluster reads in place.
//!
//! A job can refer to its table only by path. The batches are therefore attached to a placeholder Arrow file that
//! contains just their schema, and readers of that file get the batches as its rows.

use super::Source;
use super::guard::guarded;
use super::ipc_file::with_views;
use arrow_array::RecordBatch;
use quipu_spec::job::TableFormat;
use quipu_table_base::{FileRegistry, TableError};
use std::fs::File;
use std::sync::Arc;

static TABLES: FileRegistry<MemoryTable> = FileRegistry::new();

/// Record batches that readers in this process get as the rows of a placeholder file, until this value is dropped. The
/// placeholder file must be neither uploaded nor hashed.
#[derive(Debug)]
pub struct MemoryTable {
    pub(super) batches: Vec<RecordBatch>,
    _file: File,
}

impl MemoryTable {
    /// Attaches `batches` to `file`, which must be an Arrow file that has the batches' schema and no rows.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn attach(file: &File, batches: &[RecordBatch]) -> Result<Arc<Self>, TableError> {
        let batches = guarded(TableFormat::Arrow, || batches.iter().map(with_views).collect::<Result<_, _>>())?;
        Ok(TABLES.insert(file, Self { batches, _file: file.try_clone()? })?)
    }

    pub(super) fn find(source: &Source) -> std::io::Result<Option<Arc<Self>>> {
        if let Source::File { file, .. } = source { TABLES.find(file) } else { Ok(None) }
    }
}
