//! Stores a large result in chunks, as it is produced.

use crate::log::ResultLog;
use quipu_api::service::ServiceError;
use quipu_master_store::record::{ResultChunkRecord, ResultHead};
use std::io::{self, Write};

/// The length in bytes of each chunk but the last.
pub const DOCUMENT_CHUNK_BYTES: usize = 4 << 20;

/// A writer that stores a result in chunks. Its methods block, and fail as [`ResultLog::put_chunk`] does.
pub struct ResultChunkWriter<'a> {
    results: &'a ResultLog,
    chunks: Vec<ResultChunkRecord>,
    last: Vec<u8>,
}

impl<'a> ResultChunkWriter<'a> {
    pub fn new(results: &'a ResultLog) -> Self {
        Self { results, chunks: Vec::new(), last: Vec::new() }
    }

    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), ServiceError> {
        while let Some(filling) = bytes.split_off(..DOCUMENT_CHUNK_BYTES - self.last.len()) {
            self.last.extend_from_slice(filling);
            let chunk = std::mem::replace(&mut self.last, Vec::with_capacity(DOCUMENT_CHUNK_BYTES));
            self.chunks.push(self.results.put_chunk(chunk.into())?);
        }
        self.last.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns a result that is shorter than one chunk as a single document, and any other result as a list of chunks.
    pub fn finish(self) -> Result<ResultHead, ServiceError> {
        if self.chunks.is_empty() { Ok(ResultHead::Document(self.last.into())) } else { self.into_chunks() }
    }

    /// Returns the result as chunks, however short it is.
    pub fn into_chunks(mut self) -> Result<ResultHead, ServiceError> {
        if !self.last.is_empty() {
            self.chunks.push(self.results.put_chunk(self.last.into())?);
        }
        Ok(ResultHead::Chunks(self.chunks))
    }
}

impl Write for ResultChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
