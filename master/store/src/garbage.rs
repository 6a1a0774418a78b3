//! Reclaims the space of large deleted values: grouped partials, and results of reductions.
//!
//! fjall drops a deleted value only when it compacts the LSM level that holds the value, which may take gigabytes of
//! further writes. Until then, one tenant's deleted jobs would occupy disk space that all tenants share.

use crate::disk_space::DiskWatch;
use fjall::Keyspace;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Minimum bytes of garbage that justify a compaction. Smaller amounts are left to fjall's own compactions.
const GARBAGE_BYTES_MIN: u64 = 32 << 20;
/// Upper bound of a record's overhead in a file, beyond its value.
const RECORD_BYTES: u64 = 64;
/// A write of a value larger than this looks up the old value, to count it as garbage. Smaller writes skip the lookup,
/// because they rarely replace a large value and it would cost each commit a read.
const LARGE_VALUE_BYTES: usize = 64 << 10;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// A key that no record has, since no record's key is one byte long.
const NO_KEY: [u8; 1] = [0xff];

/// Estimates of the live and the removed bytes in the files of a table.
pub(super) struct TableGarbage {
    keyspace: Keyspace,
    /// Upper bound of the bytes of live records.
    live: AtomicU64,
    /// Bytes of the values removed since the last compaction.
    removed: AtomicU64,
}

impl TableGarbage {
    pub(super) fn new(keyspace: &Keyspace) -> Self {
        Self { keyspace: keyspace.clone(), live: keyspace.disk_space().into(), removed: 0.into() }
    }

    /// Counts a write, before it is made.
    pub(super) fn count(&self, key: &[u8], value: Option<&[u8]>) {
        let bytes = |len: u64| len + RECORD_BYTES;
        let is_asked = value.is_none_or(|value| value.len() > LARGE_VALUE_BYTES);
        let old = is_asked.then(|| self.keyspace.size_of(key).ok().flatten()).flatten();
        let (old, new) = (old.map_or(0, |len| bytes(len.into())), value.map_or(0, |value| bytes(value.len() as u64)));
        self.removed.fetch_add(old, Ordering::Relaxed);
        self.live.update(Ordering::Relaxed, Ordering::Relaxed, |live| (live + new).saturating_sub(old));
    }

    /// Starts to compact the table if most of it is garbage, and the disk has space for a copy of the rest. If a writer
    /// is waiting for space (`is_awaited`), one large removed value is enough.
    pub(super) fn collect(&self, disk: &DiskWatch, is_awaited: bool) -> Option<JoinHandle<()>> {
        let (live, removed) = (self.live.load(Ordering::Relaxed), self.removed.load(Ordering::Relaxed));
        let is_most = || self.keyspace.disk_space().saturating_sub(live) >= live.max(GARBAGE_BYTES_MIN);
        let is_due = (removed >= GARBAGE_BYTES_MIN && is_most() || is_awaited && removed > LARGE_VALUE_BYTES as u64)
            && disk.space().is_some_and(|space| space.free_bytes / 2 > live + GARBAGE_BYTES_MIN);
        let keyspace = is_due.then(|| self.keyspace.clone())?;
        self.removed.store(0, Ordering::Relaxed);
        let work = move || {
            if let Err(error) = compact(&keyspace) {
                tracing::warn!(?error, table = %keyspace.name(), "reclaim the space of deleted data");
            }
        };
        std::thread::Builder::new().name("store-garbage".into()).spawn(work).ok()
    }
}

fn compact(keyspace: &Keyspace) -> fjall::Result<()> {
    flush(keyspace)?;
    keyspace.major_compact()?;
    flush(keyspace)
}

/// Flushes the memtable to a file, so that fjall releases obsolete values and files. fjall releases only those older
/// than its last two writes, so this first makes two writes that have no effect.
fn flush(keyspace: &Keyspace) -> fjall::Result<()> {
    keyspace.remove(NO_KEY)?;
    keyspace.remove(NO_KEY)?;
    keyspace.rotate_memtable()?;
    // Poll with a timeout, because fjall's own wait never returns after a failed write.
    let begun = Instant::now();
    while keyspace.sealed_memtable_count() > 0 && begun.elapsed() < FLUSH_TIMEOUT {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::disk::DiskKv;
    use crate::kv::Kv;
    use crate::record::Table;
    use bytes::Bytes;

    const VALUE_BYTES: usize = 12 << 20;

    fn bytes_below(path: &std::path::Path) -> u64 {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| bytes_below(&entry.path())).sum(),
            Err(_) => path.metadata().map_or(0, |file| file.len()),
        }
    }

    #[test]
    fn garbage_collection_reclaims_only_removed_values() {
        let dir = tempfile::tempdir().expect("a directory");
        let kv = DiskKv::open(dir.path()).expect("opens");
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let write = |(job, value): (u64, Option<Bytes>)| ((Table::Results, job.to_be_bytes().to_vec()), value);
        for job in 0..8 {
            kv.commit([write((job, Some(value.clone())))].into()).expect("written");
        }
        kv.compact().expect("compacted");
        kv.commit((1..8).map(|job| write((job, None))).collect()).expect("removed");
        kv.finish_collecting();
        let left = bytes_below(&dir.path().join("tables/keyspaces"));
        assert!(left / VALUE_BYTES as u64 == 1, "{left} bytes are left");
        kv.commit([write((9, Some(value.clone())))].into()).expect("written");
        kv.compact().expect("compacted");
        kv.commit([write((9, None))].into()).expect("removed");
        for (is_awaited, values) in [(false, 2), (true, 1)] {
            kv.collect_garbage(is_awaited);
            kv.finish_collecting();
            let left = bytes_below(&dir.path().join("tables/keyspaces"));
            assert!((left / VALUE_BYTES as u64).min(2) == values, "{left} bytes are left");
        }
        drop(kv);
        let kv = DiskKv::open(dir.path()).expect("opens again");
        let read = |job: u64| kv.get(Table::Results, &job.to_be_bytes()).expect("reads");
        assert!(read(0) == Some(value) && read(1).is_none());
    }
}
