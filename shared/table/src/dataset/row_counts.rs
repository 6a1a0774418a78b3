//! Passes a dataset's row counts from its planner to an index in the same process, which then opens no file.

use parking_lot::Mutex;
use quipu_spec::dataset::{PartLocation, TablePart};
use quipu_spec::job::FileVersion;
use std::sync::{Arc, Weak};

/// The published counts, oldest first.
static PUBLISHED: Mutex<Vec<Weak<RowCounts>>> = Mutex::new(Vec::new());

/// The number of rows in one version of a local columnar file.
#[derive(Clone, Debug)]
pub struct FileRows {
    /// The path by which the job names the file.
    pub path: String,
    /// The version whose footer was read.
    pub version: FileVersion,
    /// The footer's row count.
    pub rows: u64,
}

/// The row counts of all files of a dataset, in row order.
#[derive(Debug)]
pub struct RowCounts(Vec<FileRows>);

impl RowCounts {
    /// Makes the counts available to this process until the returned value is dropped.
    pub fn publish(files: Vec<FileRows>) -> Arc<Self> {
        let counts = Arc::new(Self(files));
        let mut published = PUBLISHED.lock();
        published.retain(|other| other.strong_count() > 0);
        published.push(Arc::downgrade(&counts));
        counts
    }

    /// Returns the row count of each part, if counts are published for exactly these files and versions.
    pub(super) fn find(parts: &[TablePart]) -> Option<Vec<u64>> {
        let rows = |(part, file): (&TablePart, &FileRows)| {
            let PartLocation::Shared { path, version } = &part.place else { return None };
            (*path == file.path && *version == Some(file.version)).then_some(file.rows)
        };
        let published = PUBLISHED.lock().clone();
        let live = published.iter().rev().filter_map(Weak::upgrade);
        live.filter(|counts| counts.0.len() == parts.len())
            .find_map(|counts| parts.iter().zip(&counts.0).map(rows).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TableError;
    use crate::dataset::{DatasetIndex, PartBytes, PartOpener};
    use quipu_spec::job::{TableFormat, TableSchema};

    #[derive(Debug)]
    struct NoFiles;

    impl PartOpener for NoFiles {
        fn open(&self, _: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
            Err(TableError::Changed)
        }
    }

    fn file(path: &str, modified: i64, rows: u64) -> FileRows {
        FileRows { path: path.into(), version: FileVersion::from_stat(100, modified, 0), rows }
    }

    /// Returns the rows of an index of `files`, or `None` if it has to open one.
    fn indexed_rows(files: &[FileRows]) -> Option<u64> {
        let part = |file: &FileRows| {
            let place = PartLocation::Shared { path: file.path.clone(), version: Some(file.version) };
            TablePart { name: file.path.clone(), place, values: Vec::new(), rewritten: false }
        };
        let schema = TableSchema { format: TableFormat::Parquet, delimiter: b',', columns: Vec::new(), arrow: None };
        let index = DatasetIndex::new(files.iter().map(part).collect(), schema, Arc::new(NoFiles));
        index.build(|_, _| {}).ok().map(|()| index.rows_known())
    }

    #[test]
    fn index_uses_counts_until_they_are_dropped() {
        let files = [file("a", 1, 5), file("b", 1, 0), file("c", 1, 7)];
        let counts = RowCounts::publish(files.to_vec());
        assert_eq!(indexed_rows(&files), Some(12));
        drop(counts);
        assert_eq!(indexed_rows(&files), None);
    }

    #[test]
    fn index_ignores_counts_of_other_files_or_versions() {
        let _counts = RowCounts::publish(vec![file("d", 1, 5)]);
        assert_eq!(indexed_rows(&[file("d", 2, 5)]), None);
        assert_eq!(indexed_rows(&[file("e", 1, 5)]), None);
        assert_eq!(indexed_rows(&[file("d", 1, 5), file("e", 1, 5)]), None);
    }

    #[test]
    fn index_ignores_counts_that_overflow() {
        let files = [file("f", 1, u64::MAX / 2), file("g", 1, 1)];
        let _counts = RowCounts::publish(files.to_vec());
        assert_eq!(indexed_rows(&files), None);
    }
}
