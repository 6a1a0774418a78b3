//! Reads a table's file, and detects whether another process modifies it in the meantime.

use super::infer::csv_headers;
use super::{BOM, GrowingFile, HEADER_BYTES_MAX, TableError};
use quipu_columnar::Source;
use quipu_spec::job::{FileVersion, TableFormat, TableSchema};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

/// An open file with its expected version (size and modification time). After reading, callers check that the version
/// has not changed.
#[derive(Debug)]
pub struct TableFile {
    path: String,
    file: Arc<File>,
    version: FileVersion,
    growing: Option<Arc<GrowingFile>>,
}

impl TableFile {
    /// Wraps an open file. `path` is its name in messages. If `version` is `None`, the file's current version becomes
    /// the expected version.
    ///
    /// # Errors
    /// The file's version differs from `version`.
    pub fn new(path: String, file: File, version: Option<FileVersion>) -> Result<Self, TableError> {
        let metadata = file.metadata()?;
        let current = Self::with_metadata(path, Arc::new(file), &metadata)?;
        let version = version.unwrap_or(current.version);
        if version != current.version && current.growing.is_none() {
            return Err(TableError::Changed);
        }
        Ok(Self { version, ..current })
    }

    /// Like [`Self::new`], but takes the expected version from `metadata`, which the caller has read from `file`.
    ///
    /// # Errors
    /// The file can't be compared with those that are still being written.
    pub fn with_metadata(path: String, file: Arc<File>, metadata: &Metadata) -> io::Result<Self> {
        Ok(Self { path, growing: GrowingFile::find(&file)?, file, version: version_of(metadata) })
    }

    /// Returns the bytes that the file has so far. The caller must call [`Self::check`] after reading them.
    pub(crate) fn source(&self) -> io::Result<Source> {
        let len = if self.growing.is_some() { self.file.metadata()?.len() } else { self.version.bytes };
        Ok(Source::File { file: Arc::clone(&self.file), len })
    }

    /// Returns the file's name for messages.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the file itself. The caller must call [`Self::check`] after reading it.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the version that the file is expected to have.
    pub fn version(&self) -> FileVersion {
        self.version
    }

    /// Checks that the file still has the expected version, and so has not changed during earlier reads.
    ///
    /// # Errors
    /// The file was written to.
    pub fn check(&self) -> Result<(), TableError> {
        if self.growing.is_some() || version_of(&self.file.metadata()?) == self.version {
            Ok(())
        } else {
            Err(TableError::Changed)
        }
    }

    /// Returns whether the file has been written completely. Only a [`GrowingFile`] can be incomplete.
    ///
    /// # Errors
    /// The writer of a growing file stopped early.
    pub fn is_complete(&self) -> Result<bool, TableError> {
        Ok(self.growing.as_ref().map_or(Ok(true), |growing| growing.is_complete())?)
    }

    /// Reads `len` bytes at `offset`.
    ///
    /// # Errors
    /// The file is too short, or was written to.
    pub fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, TableError> {
        let mut bytes = vec![0; len];
        self.read_into(offset, &mut bytes).map(|()| bytes)
    }

    /// Like [`Self::read`], but reads into the caller's buffer.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_into(&self, offset: u64, bytes: &mut [u8]) -> Result<(), TableError> {
        let read = self.file.read_exact_at(bytes, offset);
        self.check()?;
        Ok(read?)
    }

    /// Checks that a CSV file still has the schema's columns in the same order, because CSV is read by position. Other
    /// formats need no check here: columnar files carry their schema, and JSON-lines names every value.
    ///
    /// # Errors
    /// The file's columns differ from the schema's, or the file has no header.
    pub fn check_columns(&self, schema: &TableSchema) -> Result<(), TableError> {
        if schema.format != TableFormat::Csv {
            return Ok(());
        }
        // Read 16 extra bytes, for a byte order mark and the header's line end.
        let head_bytes = HEADER_BYTES_MAX + 16;
        let head = self.read(0, usize::try_from(self.version.bytes).unwrap_or(head_bytes).min(head_bytes))?;
        let found = csv_headers(head.strip_prefix(BOM).unwrap_or(&head), schema.delimiter)?;
        let same = found.iter().eq(schema.columns.iter().map(|column| &column.name));
        if same { Ok(()) } else { Err(TableError::OtherColumns { found: found.join(", ") }) }
    }
}

fn version_of(metadata: &Metadata) -> FileVersion {
    FileVersion::from_stat(metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::infer_bytes;
    use std::fs;
    use std::time::{Duration, SystemTime};

    #[test]
    fn read_of_changed_file_fails() {
        let temporary = tempfile::NamedTempFile::new().unwrap();
        fs::write(&temporary, "x\n1\n").unwrap();
        let open = |version| TableFile::new("a.csv".into(), File::open(&temporary).unwrap(), version);
        let table = open(None).unwrap();
        assert_eq!(table.read(2, 2).unwrap(), b"1\n");
        fs::write(&temporary, "x\n2\n").unwrap();
        let later = SystemTime::now() + Duration::from_secs(1);
        File::options().write(true).open(&temporary).unwrap().set_modified(later).unwrap();
        assert!(matches!(table.read(2, 2), Err(TableError::Changed)), "a change of equal length is detected");
        assert!(matches!(open(Some(table.version())), Err(TableError::Changed)));
        fs::write(&temporary, "").unwrap();
        assert!(matches!(table.read(2, 2), Err(TableError::Changed)), "truncation is reported as a change");
    }

    #[test]
    fn reordered_columns_are_detected() {
        let temporary = tempfile::NamedTempFile::new().unwrap();
        let schema = infer_bytes(b"a,\"b \"\"c\"\"\"\n1,2\n", true, Default::default()).unwrap().schema;
        for (text, fits) in
            [("a,\"b \"\"c\"\"\"\n", true), ("\"a\",b \"c\"\n3,4\n", true), ("b,a\n1,2\n", false), ("a\n1\n", false)]
        {
            fs::write(&temporary, text).unwrap();
            let table = TableFile::new("a.csv".into(), File::open(&temporary).unwrap(), None).unwrap();
            assert_eq!(table.check_columns(&schema).is_ok(), fits, "{text}");
        }
    }
}
