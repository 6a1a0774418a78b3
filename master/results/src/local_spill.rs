//! Temporary files for the groups of an embedded master whose memory is limited: their sorted runs, and their result.

use crate::log::{ResultLog, StoredRows};
use bytes::Bytes;
use quipu_api::service::Code;
use quipu_calc::reduce::{ReduceError, RunFile, RunStorage};
use quipu_master_store::record::ResultHead;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A merged run or a result stays in memory up to `1 / KEPT_PART` of the process's memory.
const KEPT_PART: u64 = 16;
/// The bytes of a spilled result that its reader gets at once.
const READ_BYTES: usize = 1 << 20;

/// Where an embedded master spills, and from which size.
#[derive(Clone, Debug)]
pub struct LocalSpill {
    directory: PathBuf,
    kept_bytes_max: usize,
}

impl LocalSpill {
    /// Creates the storage for a process that may use `memory_bytes` in all.
    pub fn new(directory: PathBuf, memory_bytes: u64) -> Self {
        Self { directory, kept_bytes_max: usize::try_from(memory_bytes / KEPT_PART).unwrap_or(usize::MAX) }
    }
}

fn write_error(directory: &Path, error: &io::Error) -> ReduceError {
    let message = format!(
        "spill groups to {}: {error}; set worker.spill_dir to a directory with enough free space",
        directory.display()
    );
    ReduceError::Storage { code: Code::SpoolWrite, message }
}

impl RunStorage for LocalSpill {
    fn memory_bytes_max(&self) -> usize {
        self.kept_bytes_max
    }

    fn create(&self) -> Result<Box<dyn RunFile>, ReduceError> {
        let file = tempfile::tempfile_in(&self.directory).map_err(|error| write_error(&self.directory, &error))?;
        Ok(Box::new(TemporaryRun { file, directory: self.directory.clone() }))
    }
}

#[derive(Debug)]
struct TemporaryRun {
    file: File,
    directory: PathBuf,
}

impl RunFile for TemporaryRun {
    fn append(&mut self, bytes: &[u8]) -> Result<(), ReduceError> {
        self.file.write_all(bytes).map_err(|error| write_error(&self.directory, &error))
    }

    fn read(&self, bytes: Range<usize>) -> Result<Vec<u8>, ReduceError> {
        read_groups(&self.file, bytes)
    }
}

pub(crate) fn read_groups(file: &File, bytes: Range<usize>) -> Result<Vec<u8>, ReduceError> {
    let mut read = vec![0; bytes.len()];
    match file.read_exact_at(&mut read, bytes.start as u64) {
        Ok(()) => Ok(read),
        Err(error) => Err(ReduceError::Storage { code: Code::SpoolRead, message: format!("read groups: {error}") }),
    }
}

/// Collects a result in memory, and in a file once it grows too large. Its methods block.
pub struct LocalResultWriter<'a> {
    spill: &'a LocalSpill,
    unspilled: Vec<u8>,
    file: Option<Box<dyn RunFile>>,
    len: usize,
}

impl<'a> LocalResultWriter<'a> {
    pub fn new(spill: &'a LocalSpill) -> Self {
        Self { spill, unspilled: Vec::new(), file: None, len: 0 }
    }

    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ReduceError> {
        self.len += bytes.len();
        if self.file.is_none() && self.len > self.spill.kept_bytes_max {
            self.file.insert(self.spill.create()?).append(&std::mem::take(&mut self.unspilled))?;
        }
        match &mut self.file {
            Some(file) => file.append(bytes)?,
            None => self.unspilled.extend_from_slice(bytes),
        }
        Ok(())
    }

    /// Returns a small result as a document. Adds a spilled one to `results`, with one row for each chunk.
    pub fn finish(self, results: &ResultLog) -> ResultHead {
        let Some(file) = self.file.map(Arc::<dyn RunFile>::from) else {
            return ResultHead::Document(self.unspilled.into());
        };
        for (start, row) in (0..self.len).step_by(READ_BYTES).zip(0..) {
            results.commit(row, 1, StoredRows::Temporary(Arc::clone(&file), start..self.len.min(start + READ_BYTES)));
        }
        ResultHead::Rows { header: Bytes::new(), rows: self.len.div_ceil(READ_BYTES) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::TryStreamExt;

    #[tokio::test]
    async fn result_is_read_whole_from_memory_or_from_its_file() {
        let spill = LocalSpill::new(std::env::temp_dir(), 1_000 * KEPT_PART);
        for len in [0, 1_000, 1_001, READ_BYTES, 2 * READ_BYTES + 1] {
            let result = Vec::from_iter((0..len).map(|index| (index % 251) as u8));
            let (log, mut writer) = (Arc::new(ResultLog::in_memory(Bytes::new())), LocalResultWriter::new(&spill));
            result.chunks(700).for_each(|bytes| writer.push(bytes).unwrap());
            let head = writer.finish(&log);
            assert_eq!(matches!(head, ResultHead::Document(_)), len <= 1_000);
            log.finish_with(&head);
            let chunks: Vec<Bytes> = log.read_from(0).unwrap().try_collect().await.unwrap();
            assert!(chunks.concat() == result, "{len}");
        }
    }
}
