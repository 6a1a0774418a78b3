//! Caches the indexes of text tables and the row counts of columnar datasets, so that later jobs over the same files
//! need no index stage, and the master reads no footers for them.

use crate::assembly::IndexAssembly;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use quipu_calc::table::TableFile;
use quipu_calc::table::dataset::{DatasetIndex, JoinedPart, PartBytes};
use quipu_spec::dataset::PartLocation;
use quipu_spec::job::TableSchema;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

/// The size of the cache of text indexes: enough for 5 billion rows.
const CACHE_BYTES_MAX: u64 = 32 << 20;
/// The size of the cache of row counts: enough for 200,000 files.
const COUNT_BYTES_MAX: u64 = 8 << 20;
/// The minimum age of a file whose index is cached. File timestamps are coarse, so a newer file could change without
/// changing its cache key.
const AGE_MIN: Duration = Duration::from_secs(2);

/// Returns a cache key for one version of a file and the dialect in which it is read. The key uses the change time,
/// which unlike the modification time cannot be set by users. Returns `None` if the file is too new to be cached.
pub(crate) fn file_identity(file: &TableFile, schema: &TableSchema) -> Option<blake3::Hash> {
    let facts = file.file().metadata().ok()?;
    let changed = Duration::new(facts.ctime().try_into().ok()?, facts.ctime_nsec().try_into().ok()?);
    if (SystemTime::UNIX_EPOCH + changed).elapsed().ok()? < AGE_MIN {
        return None;
    }
    let identity = ("file", file.path(), facts.ino(), facts.len(), changed, schema.format, schema.delimiter);
    Some(blake3::hash(&postcard::to_stdvec(&identity).ok()?))
}

/// Returns the equivalent of [`file_identity`] for a dataset. It includes the column names, because a dataset's index
/// stores the position of each column in each file.
pub(crate) fn dataset_identity(index: &DatasetIndex) -> Option<blake3::Hash> {
    let ((parts, schema, opener), mut hasher) = (index.table(), blake3::Hasher::new());
    let names = Vec::from_iter(schema.columns.iter().map(|column| &column.name));
    hasher.update(&postcard::to_stdvec(&("dataset", schema.format, schema.delimiter, names)).ok()?);
    for part in parts {
        hasher.update(&postcard::to_stdvec(&(&part.place, part.values.len())).ok()?);
        if matches!(part.place, PartLocation::Shared { .. })
            && let PartBytes::File(file) = opener.open(part, None).ok()?
        {
            hasher.update(file_identity(&file, schema)?.as_bytes());
        }
    }
    Some(hasher.finalize())
}

#[derive(Clone)]
pub(crate) struct IndexWeight;

impl Weighter<blake3::Hash, Arc<IndexAssembly>> for IndexWeight {
    fn weight(&self, _: &blake3::Hash, index: &Arc<IndexAssembly>) -> u64 {
        index.memory_bytes()
    }
}

impl Weighter<blake3::Hash, Arc<[JoinedPart]>> for IndexWeight {
    fn weight(&self, key: &blake3::Hash, parts: &Arc<[JoinedPart]>) -> u64 {
        (size_of_val(key) + size_of_val(&**parts)) as u64
    }
}

/// The cache of text indexes. The estimated item count is low so that the cache has one shard, whose capacity then fits
/// a large index.
pub(crate) static INDEXES: LazyLock<Cache<blake3::Hash, Arc<IndexAssembly>, IndexWeight>> =
    LazyLock::new(|| Cache::with_weighter(32, CACHE_BYTES_MAX, IndexWeight));

pub(crate) static ROW_COUNTS: LazyLock<Cache<blake3::Hash, Arc<[JoinedPart]>, IndexWeight>> =
    LazyLock::new(|| Cache::with_weighter(32, COUNT_BYTES_MAX, IndexWeight));
