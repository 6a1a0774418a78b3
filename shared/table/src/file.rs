//! A table's file that is read while others may write to it.

use super::infer::csv_headers;
use super::{BOM, GrowingFile, HEADER_BYTES_MAX, TableError};
use quipu_spec::job::{FileVersion, TableFormat, TableSchema};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

/// A file that is open, in one version: whoever reads bytes of it asks afterwards whether it is still that one.
#[derive(Debug)]
pub struct TableFile {
    path: String,
    file: File,
    version: FileVersion,
    growing: Option<Arc<GrowingFile>>,
}

impl TableFile {
    /// An open file, as messages name it. Without a version it is the present one.
    ///
    /// # Errors
    /// The file has another version.
    pub fn new(path: String, file: File, version: Option<FileVersion>) -> Result<Self, TableError> {
        let version = version.map_or_else(|| version_of(&file), Ok)?;
        let opened = Self { growing: GrowingFile::find(&file)?, path, file, version };
        opened.check()?;
        Ok(opened)
    }

    /// As messages name it.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// For readers that [`Self::check`] it later.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The version that is read.
    pub fn version(&self) -> FileVersion {
        self.version
    }

    /// Whether what was read so far is all of one version.
    ///
    /// # Errors
    /// The file was written to.
    pub fn check(&self) -> Result<(), TableError> {
        match self.growing.is_some() || version_of(&self.file)? == self.version {
            true => Ok(()),
            false => Err(TableError::Changed),
        }
    }

    /// Whether its end is the end of the table. That is so unless it is a [`GrowingFile`].
    ///
    /// # Errors
    /// It will never be complete.
    pub fn is_complete(&self) -> Result<bool, TableError> {
        Ok(self.growing.as_ref().map_or(Ok(true), |growing| growing.is_complete())?)
    }

    /// Bytes at a place.
    ///
    /// # Errors
    /// They are not there, or the file was written to.
    pub fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, TableError> {
        let mut bytes = vec![0; len];
        self.read_into(offset, &mut bytes).map(|()| bytes)
    }

    /// Like [`Self::read`], into the caller's buffer.
    ///
    /// # Errors
    /// The same.
    pub fn read_into(&self, offset: u64, bytes: &mut [u8]) -> Result<(), TableError> {
        let read = self.file.read_exact_at(bytes, offset);
        self.check()?;
        Ok(read?)
    }

    /// Checks that the file still has the columns of the schema, in their order: a CSV file is read by place. A table in
    /// columns says so itself, and JSON-lines has a name at each value.
    ///
    /// # Errors
    /// It has other columns, or no header.
    pub fn check_columns(&self, schema: &TableSchema) -> Result<(), TableError> {
        if schema.format != TableFormat::Csv {
            return Ok(());
        }
        // With room for a byte order mark and the line's end.
        let room = HEADER_BYTES_MAX + 16;
        let head = self.read(0, usize::try_from(self.version.bytes).unwrap_or(room).min(room))?;
        let found = csv_headers(head.strip_prefix(BOM).unwrap_or(&head), schema.delimiter)?;
        let same = found.iter().eq(schema.columns.iter().map(|column| &column.name));
        if same { Ok(()) } else { Err(TableError::OtherColumns { found: found.join(", ") }) }
    }
}

fn version_of(file: &File) -> io::Result<FileVersion> {
    let facts = file.metadata()?;
    Ok(FileVersion::from_stat(facts.len(), facts.mtime(), facts.mtime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::infer_bytes;
    use std::fs;
    use std::time::{Duration, SystemTime};

    #[test]
    fn bytes_of_another_version_are_never_given() {
        let place = tempfile::NamedTempFile::new().unwrap();
        fs::write(&place, "x\n1\n").unwrap();
        let open = |version| TableFile::new("a.csv".into(), File::open(&place).unwrap(), version);
        let table = open(None).unwrap();
        assert_eq!(table.read(2, 2).unwrap(), b"1\n");
        fs::write(&place, "x\n2\n").unwrap();
        let later = SystemTime::now() + Duration::from_secs(1);
        File::options().write(true).open(&place).unwrap().set_modified(later).unwrap();
        assert!(matches!(table.read(2, 2), Err(TableError::Changed)), "as long as before, but written to");
        assert!(matches!(open(Some(table.version())), Err(TableError::Changed)));
        fs::write(&place, "").unwrap();
        assert!(matches!(table.read(2, 2), Err(TableError::Changed)), "and not the end of the file");
    }

    #[test]
    fn columns_that_changed_places_are_noticed() {
        let place = tempfile::NamedTempFile::new().unwrap();
        let schema = infer_bytes(b"a,\"b \"\"c\"\"\"\n1,2\n", true, Default::default()).unwrap().schema;
        for (text, fits) in
            [("a,\"b \"\"c\"\"\"\n", true), ("\"a\",b \"c\"\n3,4\n", true), ("b,a\n1,2\n", false), ("a\n1\n", false)]
        {
            fs::write(&place, text).unwrap();
            let table = TableFile::new("a.csv".into(), File::open(&place).unwrap(), None).unwrap();
            assert_eq!(table.check_columns(&schema).is_ok(), fits, "{text}");
        }
    }
}
