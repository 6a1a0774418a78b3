//! An on-disk cache of shard outputs, keyed by fingerprint.
//!
//! The cache is best-effort: a missing, corrupt or unwritable entry only means that the shard runs. Entries are
//! therefore not synced, and processes share a directory without a lock.

use blake3::{Hash, OUT_LEN};
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::ProgramOutput;
use quipu_node::config::WorkerConfig;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

/// The file extension of entries. Other files in the directory are left alone.
const SUFFIX: &str = ".quipu-shard";
/// The disk space in bytes that the smallest file takes.
const FILE_BYTES_MIN: u64 = 4096;
/// Each eviction sweep frees at least `1 / SWEPT_PART` of the cache, so that few writes need a sweep.
const SWEPT_PART: u64 = 8;

#[derive(Debug)]
pub struct ShardCache {
    dir: PathBuf,
    bytes_max: u64,
    /// The bytes that this process may write before it scans the directory again.
    free_bytes: Mutex<u64>,
}

impl ShardCache {
    /// Returns a worker's cache, if one is configured. Its directory is created with the first entry.
    pub fn from_config(config: &WorkerConfig) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            dir: config.cache_dir.clone()?,
            bytes_max: config.cache_bytes_max,
            free_bytes: Mutex::new(0),
        }))
    }

    fn path(&self, key: &Hash) -> PathBuf {
        self.dir.join(format!("{key}-{}{SUFFIX}", quipu_net::PROTOCOL_VERSION))
    }

    pub(crate) fn get(&self, key: &Hash, memory: &RunMemory) -> Option<ProgramOutput> {
        let mut file = File::open(self.path(key)).ok()?;
        let charge = memory.charge(file.metadata().ok()?.len()).ok()?;
        let mut entry = Vec::new();
        file.read_to_end(&mut entry).ok()?;
        let entry = Bytes::from(entry);
        let (checksum, body) = entry.split_first_chunk::<OUT_LEN>()?;
        if blake3::keyed_hash(key.as_bytes(), body) != *checksum {
            return None;
        }
        let ((tier, rows, failed, errors, rows_left), bytes) = postcard::take_from_bytes(body).ok()?;
        // Ignore errors: only the order of eviction depends on the modification time.
        let _ = file.set_modified(SystemTime::now());
        Some(ProgramOutput {
            tier,
            rows,
            failed,
            errors,
            bytes: entry.slice_ref(bytes),
            charge: Some(charge),
            rows_left,
        })
    }

    pub(crate) fn put(&self, key: &Hash, output: &ProgramOutput) -> io::Result<()> {
        let ProgramOutput { tier, rows, failed, errors, bytes, charge: _, rows_left } = output;
        let head = postcard::to_stdvec(&(tier, rows, failed, errors, rows_left)).map_err(io::Error::other)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        if !self.reserve(((OUT_LEN + head.len() + bytes.len()) as u64).max(FILE_BYTES_MIN))? {
            return Ok(());
        }
        let checksum = blake3::Hasher::new_keyed(key.as_bytes()).update(&head).update(bytes).finalize();
        let mut file = tempfile::Builder::new().suffix(SUFFIX).tempfile_in(&self.dir)?;
        [&checksum.as_bytes()[..], &head[..], &bytes[..]].into_iter().try_for_each(|part| file.write_all(part))?;
        file.persist(self.path(key))?;
        Ok(())
    }

    /// Evicts the least recently used entries until `bytes` fit. Returns false if the entry is larger than the cache.
    fn reserve(&self, bytes: u64) -> io::Result<bool> {
        let mut free_bytes = self.free_bytes.lock();
        if bytes > self.bytes_max {
            return Ok(false);
        }
        if bytes > *free_bytes {
            let wanted = bytes.max(self.bytes_max / SWEPT_PART);
            let mut used = wanted;
            for (_, len, path) in self.entries()?.into_iter().rev() {
                used += len;
                if used > self.bytes_max {
                    // Ignore errors, because another process may have removed the file.
                    let _ = fs::remove_file(path);
                }
            }
            *free_bytes = wanted;
        }
        *free_bytes -= bytes;
        Ok(true)
    }

    /// Returns the last use, size and path of each entry, oldest first.
    fn entries(&self) -> io::Result<Vec<(SystemTime, u64, PathBuf)>> {
        let facts = |file: fs::DirEntry| {
            if !file.file_name().to_string_lossy().ends_with(SUFFIX) {
                return None;
            }
            let facts = file.metadata().ok()?;
            Some((facts.modified().ok()?, facts.len().max(FILE_BYTES_MIN), file.path()))
        };
        let mut entries: Vec<_> = fs::read_dir(&self.dir)?.flatten().filter_map(facts).collect();
        entries.sort_unstable();
        Ok(entries)
    }
}
