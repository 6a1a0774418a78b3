//! Keeps the indexes that workers have built, so that later jobs over the same file need no index stage.

use crate::assembly::BlockStart;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use quipu_calc::table::TableFile;
use quipu_spec::job::{TableFormat, TableSchema};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

/// Enough for 8 billion rows.
const CACHE_BYTES_MAX: u64 = 32 << 20;
/// File times are coarse, so a file that changed this recently could change again and keep its identity.
const AGE_MIN: Duration = Duration::from_secs(2);

/// One version of a file, with the dialect in which it is read. Unlike the modification time, the change time cannot
/// be set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FileIdentity {
    path: PathBuf,
    inode: u64,
    bytes: u64,
    changed: SystemTime,
    /// `None` for JSON lines.
    delimiter: Option<u8>,
}

impl FileIdentity {
    /// Returns `None` if the file may not be cached yet.
    pub(crate) fn of(path: PathBuf, file: &TableFile, schema: &TableSchema) -> Option<Self> {
        let facts = file.file().metadata().ok()?;
        let since_epoch = Duration::new(facts.ctime().try_into().ok()?, facts.ctime_nsec().try_into().ok()?);
        let changed = SystemTime::UNIX_EPOCH + since_epoch;
        let delimiter = (schema.format == TableFormat::Csv).then_some(schema.delimiter);
        (changed.elapsed().ok()? >= AGE_MIN).then_some(Self {
            path,
            inode: facts.ino(),
            bytes: facts.len(),
            changed,
            delimiter,
        })
    }
}

/// The blocks of a file, and its number of rows.
type CachedIndex = (Arc<[BlockStart]>, u64);

#[derive(Clone)]
pub(crate) struct IndexWeight;

impl Weighter<FileIdentity, CachedIndex> for IndexWeight {
    fn weight(&self, file: &FileIdentity, (blocks, _): &CachedIndex) -> u64 {
        (size_of_val(file) + file.path.capacity() + size_of_val(&**blocks)) as u64
    }
}

/// A small estimate of the number of items keeps the cache in one shard, which then has room for a large index.
pub(crate) static INDEXES: LazyLock<Cache<FileIdentity, CachedIndex, IndexWeight>> =
    LazyLock::new(|| Cache::with_weighter(32, CACHE_BYTES_MAX, IndexWeight));
