//! The lookup files of a job. Workers read them through the master as one byte stream, concatenated in name order.

use crate::errors::{no_uploads, unknown_upload};
use crate::opening::JobOpener;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::lookup::describe_table;
use quipu_master_input::table_index::shared_file_error;
use quipu_node::files::SharedDirs;
use quipu_spec::job::JobSpec;
use quipu_spec::lookup::LookupTable;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

#[derive(Debug, Default)]
pub struct LookupFiles(Vec<LookupFile>);

#[derive(Debug)]
struct LookupFile {
    path: PathBuf,
    /// The directory that symbolic links in the path must not leave.
    dir: Option<PathBuf>,
    bytes: u64,
}

impl LookupFile {
    fn open(&self) -> Result<File, ServiceError> {
        let dirs = self.dir.clone().map_or(SharedDirs::Any, |dir| SharedDirs::Below(vec![dir]));
        dirs.open(None, &self.path).map_err(|error| match self.dir {
            Some(_) => shared_file_error(&error),
            None => ServiceError::new(Code::UnreadableTable, error.to_string()),
        })
    }
}

impl LookupFiles {
    /// Locates the lookup files. Fails for another namespace's upload, and for a path that the job's namespace may not
    /// read.
    pub fn find(opener: &JobOpener, spec: &JobSpec) -> Result<Self, ServiceError> {
        let namespace = &spec.queue.namespace;
        let find = |LookupTable { digest, bytes, path, .. }: &LookupTable| {
            let (path, dir) = match (path, &opener.uploads) {
                (Some(path), _) => (path.into(), opener.admission.get().dir_of(namespace, path)?),
                (None, Some(uploads)) => {
                    let owned = if uploads.is_owned(digest, namespace) { uploads.path(digest) } else { None };
                    (owned.ok_or_else(|| unknown_upload(digest))?, None)
                }
                (None, None) => return Err(no_uploads()),
            };
            Ok(LookupFile { path, dir, bytes: *bytes })
        };
        spec.lookups.values().map(|lookup| find(&lookup.table)).collect::<Result<_, _>>().map(Self)
    }

    /// Like [`Self::find`], and also checks that the files have the declared sizes; workers check their digests. Blocks
    /// on the disk.
    pub fn open(opener: &JobOpener, spec: &JobSpec) -> Result<Self, ServiceError> {
        let files = Self::find(opener, spec)?;
        for (name, file) in spec.lookups.keys().zip(&files.0) {
            if !file.open()?.metadata().is_ok_and(|found| found.len() == file.bytes) {
                let message =
                    format!("lookup {name}: its table does not have the {} bytes that the job declares", file.bytes);
                return Err(ServiceError::new(Code::TableChanged, message));
            }
        }
        Ok(files)
    }

    /// Returns the path of a shared lookup table whose digest differs from the digest in the job's spec. Blocks on the
    /// disk.
    pub(crate) fn changed<'a>(opener: &JobOpener, spec: &'a JobSpec) -> Result<Option<&'a str>, ServiceError> {
        for table in spec.lookups.values().map(|lookup| &lookup.table) {
            let Some(path) = &table.path else { continue };
            let dir = opener.admission.get().dir_of(&spec.queue.namespace, path)?;
            let file = LookupFile { path: path.into(), dir, bytes: table.bytes }.open()?;
            let current = describe_table(table.schema.clone(), file.take(table.bytes.saturating_add(1)));
            if current.is_ok_and(|current| current.digest != table.digest) {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Reads at most `len` bytes at `offset`, from a single table. Returns no bytes past the end of the last table.
    pub fn read(&self, mut offset: u64, len: usize) -> io::Result<Vec<u8>> {
        for file in &self.0 {
            if offset < file.bytes {
                let mut bytes = vec![0; (file.bytes - offset).min(len as u64) as usize];
                file.open().map_err(io::Error::other)?.read_exact_at(&mut bytes, offset)?;
                return Ok(bytes);
            }
            offset -= file.bytes;
        }
        Ok(Vec::new())
    }
}
