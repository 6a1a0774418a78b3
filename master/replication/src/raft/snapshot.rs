//! Snapshots for masters that lag: length-prefixed chunks of record frames, followed by the BLAKE3 digest of all of
//! them.
//!
//! The sender streams from a view of its tables, and needs no file. The receiver writes to separate tables, so a broken
//! connection leaves its state unchanged.

use quipu_master_store::StoreError;
use quipu_master_store::frames::{read_frame, write_frame};
use quipu_master_store::kv::{LogKv, Received, View};
use quipu_master_store::record::{Table, last_number};
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;

/// Size after which a chunk ends. Its last record may extend beyond it.
const CHUNK_BYTES: usize = 1 << 20;

pub enum SnapshotData {
    /// This master's state, to be sent by [`Outgoing`].
    Own(Arc<dyn View>),
    /// A complete state received from another master.
    Received {
        state: Box<dyn Received>,
        /// All jobs in the received state.
        jobs: BTreeSet<JobId>,
    },
}

/// Writes a snapshot from another master to separate tables, leaving this master's state unchanged. Fails if the stream
/// is truncated or does not match its digest.
pub(crate) fn receive(kv: Arc<dyn LogKv>, stream: impl Read) -> Result<SnapshotData, StoreError> {
    let (mut frames, mut jobs) = (Incoming::new(stream), BTreeSet::new());
    let state = kv.receive(&mut || {
        let frame = read_frame(&mut frames).map_err(|error| StoreError::Snapshot(error.to_string()))?;
        if let Some((Table::Jobs, key, _)) = &frame {
            jobs.insert(JobId(last_number(key)));
        }
        Ok(frame)
    })?;
    Ok(SnapshotData::Received { state, jobs })
}

/// Encodes a state as a snapshot stream.
pub(crate) struct Outgoing {
    view: Arc<dyn View>,
    tables: std::iter::Peekable<std::vec::IntoIter<Table>>,
    /// The key at which the scan of the next table resumes.
    from: Vec<u8>,
    hasher: blake3::Hasher,
    chunk: io::Cursor<Vec<u8>>,
    is_ended: bool,
}

impl Outgoing {
    pub(crate) fn new(view: Arc<dyn View>) -> Self {
        let tables: Vec<Table> = Table::ALL.into_iter().filter(|table| !table.is_own()).collect();
        let (tables, hasher, chunk) = (tables.into_iter().peekable(), blake3::Hasher::new(), io::Cursor::default());
        Self { view, tables, from: Vec::new(), hasher, chunk, is_ended: false }
    }

    /// Returns the next chunk, which is empty at the end.
    fn next_chunk(&mut self) -> Result<Vec<u8>, StoreError> {
        let mut chunk = vec![0; 4];
        while let Some(table) = self.tables.peek().copied() {
            let mut next = None;
            self.view.scan(table, &self.from, &[0xff; 300], &mut |key, value| {
                if chunk.len() > CHUNK_BYTES {
                    next = Some(key.to_vec());
                    return Ok(false);
                }
                write_frame(&mut chunk, table, key, value)
                    .map_err(|error| StoreError::io("write a snapshot", "", error))?;
                Ok(true)
            })?;
            match next {
                Some(next) => {
                    self.from = next;
                    break;
                }
                None => {
                    self.tables.next();
                    self.from.clear();
                }
            }
        }
        let len = (chunk.len() - 4) as u32;
        chunk[..4].copy_from_slice(&len.to_le_bytes());
        Ok(chunk)
    }
}

impl Read for Outgoing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 && !self.is_ended {
            let mut chunk = self.next_chunk().map_err(io::Error::other)?;
            self.hasher.update(&chunk[4..]);
            if chunk.len() == 4 {
                self.is_ended = true;
                chunk.extend_from_slice(self.hasher.finalize().as_bytes());
            }
            self.chunk = io::Cursor::new(chunk);
        }
        self.chunk.read(buffer)
    }
}

/// Reads the frames of a snapshot, and fails at their end if they do not match the digest.
struct Incoming<R> {
    inner: R,
    /// Bytes left in the current chunk, or `None` after the last chunk.
    left: Option<u32>,
    hasher: blake3::Hasher,
}

impl<R: Read> Incoming<R> {
    fn new(inner: R) -> Self {
        Self { inner, left: Some(0), hasher: blake3::Hasher::new() }
    }
}

impl<R: Read> Read for Incoming<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let mut len = [0; 4];
            self.inner.read_exact(&mut len)?;
            self.left = Some(u32::from_le_bytes(len)).filter(|len| *len > 0);
            if self.left.is_none() {
                let mut digest = [0; 32];
                self.inner.read_exact(&mut digest)?;
                if *self.hasher.finalize().as_bytes() != digest {
                    return Err(io::Error::other("the received snapshot differs from the one sent"));
                }
            }
        }
        let Some(left) = &mut self.left else { return Ok(0) };
        let wanted = buffer.len().min(*left as usize);
        let len = self.inner.read(&mut buffer[..wanted])?;
        if len == 0 && wanted > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.hasher.update(&buffer[..len]);
        *left -= len as u32;
        Ok(len)
    }
}
