//! A shard's input that is pulled from the master into a file, because it is too large for memory.

use super::store::{RunStore, SpillFile};
use bytes::Bytes;
use memmap2::Mmap;
use parking_lot::Mutex;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::io;

/// The chunks that have arrived. Their file is freed with the shard's task.
#[derive(Debug)]
pub struct SpilledInput {
    namespace: Namespace,
    job: JobId,
    /// The length of the whole input.
    len: u64,
    /// The file, or the first error in writing it.
    file: Mutex<io::Result<SpillFile>>,
}

impl SpilledInput {
    pub(crate) fn new(namespace: Namespace, job: JobId, len: u64) -> Self {
        Self { namespace, job, len, file: Mutex::new(Ok(None)) }
    }

    /// Appends the next chunk, if the spill space can take the rest of the input. An error is kept for [`Self::bytes`].
    pub(crate) fn append(&self, store: &RunStore, chunk: &[u8]) {
        let mut state = self.file.lock();
        if let Ok(file) = &mut *state
            && let Err(error) = store.spill_for(&self.namespace, self.job, (file, self.len), chunk)
        {
            *state = Err(error);
        }
    }

    /// Returns whether a chunk could not be appended, so that the others need not be pulled.
    pub(crate) fn has_failed(&self) -> bool {
        self.file.lock().is_err()
    }

    /// Maps the whole input into memory, which the system pages in as it is read, and may reclaim.
    pub(crate) fn bytes(&self) -> io::Result<Bytes> {
        match &*self.file.lock() {
            #[allow(unsafe_code, reason = "maps a file")]
            // SAFETY: the file has no name, and is only ever appended to, so the mapped bytes do not change.
            Ok(Some((file, _))) => unsafe { Mmap::map(&**file) }.map(Bytes::from_owner),
            Ok(None) => Ok(Bytes::new()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_node::config::WorkerConfig;

    #[test]
    fn inputs_share_the_spill_space_until_they_are_dropped() {
        let spill_dir = Some(std::env::temp_dir());
        let store = RunStore::new(&WorkerConfig { spill_dir, spill_bytes_max: 8, ..WorkerConfig::default() }, 0, false);
        let spilled = || {
            let input = SpilledInput::new(Namespace::default(), JobId(1), 6);
            [&b"ab"[..], b"cde", b"f"].iter().for_each(|chunk| input.append(&store, chunk));
            input
        };
        let first = spilled();
        assert_eq!(first.bytes().unwrap(), "abcdef");
        assert!(spilled().bytes().unwrap_err().to_string().contains("worker.spill_bytes_max"));
        drop(first);
        assert_eq!(spilled().bytes().unwrap(), "abcdef");
    }

    #[test]
    fn input_beyond_the_spill_space_fails_with_its_first_chunk() {
        let spill_dir = Some(std::env::temp_dir());
        let store = RunStore::new(&WorkerConfig { spill_dir, spill_bytes_max: 8, ..WorkerConfig::default() }, 0, false);
        let input = SpilledInput::new(Namespace::default(), JobId(1), 9);
        input.append(&store, b"a");
        assert!(input.has_failed());
    }
}
