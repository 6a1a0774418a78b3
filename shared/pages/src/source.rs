//! Reads the bytes of a columnar file from disk, from an object store or from memory.

use bytes::Bytes;
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, Length};
use quipu_spec::dataset::ByteRanges;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Bytes that are read ahead when a decoder reads sequentially.
const READ_AHEAD_BYTES: usize = 16 * 1024;

/// A file, or those parts of it that are available locally.
#[derive(Debug)]
pub enum Source {
    /// An open file.
    File {
        /// The file.
        file: Arc<File>,
        /// The file's length when it was opened.
        len: u64,
    },
    /// A file whose byte ranges are fetched on demand.
    Ranges(Arc<dyn ByteRanges>),
    /// Parts of a remote file, in order of their offsets.
    Parts {
        /// Offset and bytes of each part.
        parts: Vec<(u64, Bytes)>,
        /// Length of the whole file.
        len: u64,
    },
}

impl Source {
    /// Creates a source from an open file.
    ///
    /// # Errors
    /// If the file's length cannot be read.
    pub fn file(file: File) -> io::Result<Self> {
        let len = file.metadata()?.len();
        Ok(Self::File { file: Arc::new(file), len })
    }

    /// Creates a source from a whole file in memory.
    pub fn bytes(bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        Self::Parts { parts: vec![(0, bytes)], len }
    }

    /// Returns the length of the whole file.
    pub fn len(&self) -> u64 {
        match self {
            Self::File { len, .. } | Self::Parts { len, .. } => *len,
            Self::Ranges(ranges) => ranges.bytes(),
        }
    }

    /// Returns a sequential reader of all bytes.
    pub fn reader(self: &Arc<Self>) -> impl Read + use<> {
        SourceRead { source: Arc::clone(self), at: 0 }
    }

    /// Returns whether the file is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reads `len` bytes at `offset`. A range outside the file fails before anything is allocated.
    ///
    /// # Errors
    /// If the range is outside the file or not available, or reading fails.
    pub fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let end = offset.checked_add(len as u64).filter(|end| *end <= self.len());
        let out = || io::Error::new(io::ErrorKind::UnexpectedEof, format!("no {len} bytes at byte {offset}"));
        let end = end.ok_or_else(out)?;
        match self {
            Self::File { file, .. } => {
                // `read_exact_at` writes all bytes or fails, as `filled` requires.
                super::buffers::filled(len, |bytes| file.read_exact_at(bytes, offset))
            }
            Self::Ranges(ranges) => ranges.read(offset, len).map(Bytes::from),
            Self::Parts { parts, .. } => {
                let after = parts.partition_point(|(start, _)| *start <= offset);
                let (start, bytes) = after.checked_sub(1).and_then(|at| parts.get(at)).ok_or_else(out)?;
                let from = usize::try_from(offset - start).map_err(|_| out())?;
                if end > start + bytes.len() as u64 {
                    return Err(out());
                }
                Ok(bytes.slice(from..from + len))
            }
        }
    }

    /// Like [`Self::read`], but appends the bytes to `out`. A local file is read into `out` without an intermediate
    /// buffer.
    pub fn append_to(&self, out: &mut Vec<u8>, offset: u64, len: usize) -> io::Result<()> {
        let Self::File { file, .. } = self else {
            return self.read(offset, len).map(|bytes| out.extend_from_slice(&bytes));
        };
        let start = out.len();
        out.resize(start + len, 0);
        file.read_exact_at(&mut out[start..], offset)
    }

    /// Reads `len` bytes at `offset`, or fewer if the file or its locally available range ends earlier.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_up_to(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut there = self.len().saturating_sub(offset);
        if let Self::Parts { parts, .. } = self {
            let after = parts.partition_point(|(start, _)| *start <= offset);
            let part = after.checked_sub(1).and_then(|at| parts.get(at));
            there = part.map_or(0, |(start, bytes)| (start + bytes.len() as u64).saturating_sub(offset));
        }
        match usize::try_from(there).unwrap_or(usize::MAX).min(len) {
            0 => Ok(Bytes::new()),
            len => self.read(offset, len),
        }
    }
}

/// Adapts a [`Source`] to the `parquet` crate's reader traits.
#[derive(Clone, Debug)]
pub struct SharedSource(pub Arc<Source>);

impl Length for SharedSource {
    fn len(&self) -> u64 {
        self.0.len()
    }
}

impl ChunkReader for SharedSource {
    type T = BufReader<SourceRead>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        let read = SourceRead { source: Arc::clone(&self.0), at: start };
        Ok(BufReader::with_capacity(READ_AHEAD_BYTES, read))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        self.0.read(start, length).map_err(|error| ParquetError::General(error.to_string()))
    }
}

/// Reads a [`Source`] sequentially from an offset.
#[derive(Debug)]
pub struct SourceRead {
    source: Arc<Source>,
    at: u64,
}

impl Read for SourceRead {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.source.read_up_to(self.at, out.len())?;
        out[..bytes.len()].copy_from_slice(&bytes);
        self.at += bytes.len() as u64;
        Ok(bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::Source;
    use bytes::Bytes;
    use std::io::Write;

    #[test]
    fn read_outside_the_available_bytes_fails() {
        let parts = vec![(2, Bytes::from_static(b"cde")), (8, Bytes::from_static(b"ij"))];
        let sparse = Source::Parts { parts, len: 10 };
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"abcdefghij").unwrap();
        let file = Source::file(file).unwrap();
        for source in [&sparse, &file] {
            assert_eq!(source.read(2, 3).unwrap(), "cde");
            assert_eq!(source.read(8, 2).unwrap(), "ij");
            assert_eq!(source.read_up_to(9, 100).unwrap(), "j");
            assert!(source.read(8, 3).is_err());
            assert!(source.read(u64::MAX, 2).is_err());
            assert!(source.read(0, usize::MAX).is_err());
        }
        assert!(sparse.read(0, 1).is_err());
        assert!(sparse.read(4, 2).is_err());
        assert_eq!(sparse.read_up_to(6, 5).unwrap(), "");
    }
}
