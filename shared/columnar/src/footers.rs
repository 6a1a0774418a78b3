//! Caches the most recently decoded Parquet footers. When client, master and worker run in one process, each opens the
//! job's file, and decoding the footer takes milliseconds every time.

use parking_lot::Mutex;
use parquet::file::metadata::ParquetMetaData;
use quipu_table_base::TableError;
use std::sync::Arc;

/// Number of cached footers: enough for a table and its lookups.
const KEPT_MAX: usize = 3;
/// Maximum size of a cached footer, because the cache's memory is charged to no job.
const KEPT_BYTES_MAX: usize = 4 << 20;

struct KeptFooter {
    offset: u64,
    bytes: Box<[u8]>,
    metadata: Arc<ParquetMetaData>,
}

static KEPT: Mutex<Vec<KeptFooter>> = Mutex::new(Vec::new());

/// Returns the cached footer for the same bytes at the same offset, or else calls `decode`.
pub(super) fn decoded(
    bytes: &[u8],
    offset: u64,
    decode: impl FnOnce() -> Result<ParquetMetaData, TableError>,
) -> Result<Arc<ParquetMetaData>, TableError> {
    if let Some(kept) = KEPT.lock().iter().find(|kept| kept.offset == offset && *kept.bytes == *bytes) {
        return Ok(Arc::clone(&kept.metadata));
    }
    let metadata = Arc::new(decode()?);
    if bytes.len() + metadata.memory_size() <= KEPT_BYTES_MAX {
        let mut kept = KEPT.lock();
        kept.insert(0, KeptFooter { offset, bytes: bytes.into(), metadata: Arc::clone(&metadata) });
        kept.truncate(KEPT_MAX);
    }
    Ok(metadata)
}
