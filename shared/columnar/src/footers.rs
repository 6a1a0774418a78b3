//! Decodes and validates Parquet footers, and caches the results. When client, master and worker run in one process,
//! each opens the job's files, and the files of a dataset usually share their schema.
//!
//! Most footers are split in two. The row groups are scanned, and the rest, which is equal for files with one schema,
//! is decoded once. The `parquet` crate decodes the whole footer only on demand, for example for its Arrow reader.

use super::guard::{guarded, invalid};
use super::logical::{annotated, with_int96_as_microseconds, with_logical_types};
use super::metadata::with_retained_metadata;
use super::schema::without_dictionaries;
use super::{ColumnarSchema, NESTED_VALUES_MAX};
use arrow_schema::{Schema, SchemaRef};
use bytes::Bytes;
use parking_lot::Mutex;
use parquet::arrow::parquet_to_arrow_schema;
use parquet::basic::Compression;
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, RowGroupMetaData};
use parquet::file::statistics::Statistics;
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use quipu_kernel::memory::EXPANSION_MAX;
use quipu_pages::{ChunkFacts, RowGroups, ThriftError, check_footer, decode_footer};
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::cell::RefCell;
use std::sync::{Arc, LazyLock, OnceLock, Weak};

const FORMAT: TableFormat = TableFormat::Parquet;
/// Maximum size of all cached footers. Their memory is charged to no job.
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// The number of small footers that fit in the cache.
const CACHE_ENTRIES_GUESS: usize = 1024;
/// A scanned footer is cached from this size. Scanning a smaller one again costs less than keeping it.
const CACHED_BYTES_MIN: usize = 8 * 1024;

/// A validated footer.
#[derive(Debug)]
pub(super) struct Footer {
    pub(super) row_groups: RowGroups,
    /// The bytes from which `metadata` is decoded on first use. They may be empty if it is set from the start.
    bytes: Bytes,
    metadata: OnceLock<Option<ParquetMetaData>>,
    /// If the row groups were scanned, the decoded footer of the same file without rows.
    empty: Option<Arc<Self>>,
    /// The footer's offset in the file.
    pub(super) offset: u64,
    /// The first row of each row group, followed by the total number of rows.
    pub(super) starts: Vec<u64>,
    pub(super) columns: Arc<FooterColumns>,
    memory_bytes: u64,
}

/// The types that are derived from a footer's schema and key-value metadata.
#[derive(Debug)]
pub(super) struct FooterColumns {
    /// The types of the columns, with each dictionary type replaced by the type of its values.
    pub(super) types: SchemaRef,
    /// The column types before [`annotated`] and [`with_logical_types`] were applied to them.
    pub(super) plain_types: Schema,
    pub(super) leaves: SchemaDescPtr,
    /// The top-level column of each leaf, ascending.
    pub(super) roots: Vec<usize>,
    schema: OnceLock<ColumnarSchema>,
}

#[derive(Clone)]
struct FooterBytes;

impl Weighter<(u64, Bytes), Arc<Footer>> for FooterBytes {
    fn weight(&self, _: &(u64, Bytes), footer: &Arc<Footer>) -> u64 {
        footer.memory_bytes
    }
}

struct FooterCache {
    /// The footers, by their offsets and bytes.
    footers: Cache<(u64, Bytes), Arc<Footer>, FooterBytes>,
    latest: Weak<Footer>,
}

static CACHE: LazyLock<Mutex<FooterCache>> = LazyLock::new(|| {
    let footers = Cache::with_weighter(CACHE_ENTRIES_GUESS, CACHE_BYTES_MAX, FooterBytes);
    Mutex::new(FooterCache { footers, latest: Weak::new() })
});

thread_local! {
    /// The footer without rows of the file that the thread scanned last, and the offset at which its schema ends. The next
    /// file usually shares it, and comparing bytes costs less than a lookup in the cache.
    static LATEST_EMPTY: RefCell<(Weak<Footer>, usize)> = const { RefCell::new((Weak::new(), 0)) };
}

impl Footer {
    /// Returns the footer that has these bytes, and begins at `offset` of its file.
    pub(super) fn decode(bytes: &Bytes, offset: u64) -> Result<Arc<Self>, TableError> {
        if bytes.len() >= CACHED_BYTES_MIN {
            return Self::cached(bytes, offset, || {
                Self::scan(bytes, offset).map_or_else(|| Self::whole(bytes, offset), Ok)
            });
        }
        match Self::scan(bytes, offset) {
            Some(footer) => Ok(Arc::new(footer)),
            None => Self::cached(bytes, offset, || Self::whole(bytes, offset)),
        }
    }

    fn cached(
        bytes: &Bytes,
        offset: u64,
        decode: impl FnOnce() -> Result<Self, TableError>,
    ) -> Result<Arc<Self>, TableError> {
        if let Some(known) = CACHE.lock().footers.get(&(offset, bytes.clone())) {
            return Ok(Arc::clone(known));
        }
        let mut footer = decode()?;
        if footer.memory_bytes > CACHE_BYTES_MAX / 4 * 3 {
            return Ok(Arc::new(footer));
        }
        // Copy the bytes, because they may be a slice of a shard's whole input.
        footer.bytes = Bytes::copy_from_slice(bytes);
        let footer = Arc::new(footer);
        let mut cache = CACHE.lock();
        cache.footers.insert((offset, footer.bytes.clone()), Arc::clone(&footer));
        if footer.metadata.get().is_some() {
            cache.latest = Arc::downgrade(&footer);
        }
        Ok(footer)
    }

    /// Reads a footer without decoding its [`Self::metadata`]. Returns `None` if it is unusual or invalid.
    pub(super) fn scan(bytes: &Bytes, offset: u64) -> Option<Self> {
        let (latest, head_len) = LATEST_EMPTY.with_borrow(|(footer, len)| (footer.upgrade(), *len));
        let (row_groups, parts) = RowGroups::scan(bytes, latest.as_ref().and_then(|own| own.bytes.get(..head_len)))?;
        let is_equal = |own: &Arc<Self>| parts.into_iter().try_fold(&own.bytes[..], <[u8]>::strip_prefix) == Some(&[]);
        let empty = latest.filter(is_equal).or_else(|| {
            let rest = Bytes::from(parts.concat());
            let empty = Self::cached(&rest, 0, || Self::whole(&rest, 0)).ok()?;
            LATEST_EMPTY.set((Arc::downgrade(&empty), parts[0].len()));
            Some(empty)
        })?;
        if !row_groups.fit(empty.metadata().ok()?.file_metadata()) {
            return None;
        }
        let columns = Arc::clone(&empty.columns);
        let starts = check_size(&row_groups, &columns.leaves, offset).ok()?;
        // Count the metadata in advance. Its statistics take at most the footer's size.
        let chunk_bytes = size_of::<ChunkFacts>() + size_of::<ColumnChunkMetaData>();
        let group_bytes = size_of::<RowGroupMetaData>() + columns.leaves.num_columns() * chunk_bytes;
        let memory_bytes = empty.memory_bytes + (2 * bytes.len() + row_groups.groups.len() * group_bytes) as u64;
        Some(Self {
            row_groups,
            bytes: bytes.clone(),
            metadata: OnceLock::new(),
            empty: Some(empty),
            offset,
            starts,
            columns,
            memory_bytes,
        })
    }

    /// Decodes a footer with the `parquet` crate.
    pub(super) fn whole(bytes: &[u8], offset: u64) -> Result<Self, TableError> {
        check_footer(bytes).map_err(|error| match error {
            ThriftError::Short => invalid(FORMAT, "its footer is cut off"),
            ThriftError::Bad(reason) => invalid(FORMAT, format!("its footer: {reason}")),
        })?;
        let metadata = guarded(FORMAT, || decode_footer(bytes, offset))?;
        let (row_groups, file) = (RowGroups::from(&metadata), metadata.file_metadata());
        let starts = check_size(&row_groups, file.schema_descr(), offset)?;
        let chunk_bytes = row_groups.groups.len() * file.schema_descr().num_columns() * size_of::<ChunkFacts>();
        let mut memory_bytes = (bytes.len() + chunk_bytes + metadata.memory_size()) as u64;
        let latest = CACHE.lock().latest.upgrade();
        let is_alike =
            |other: &Arc<Self>| other.metadata().is_ok_and(|all| has_same_columns(all.file_metadata(), file));
        let columns = match latest.filter(is_alike) {
            Some(latest) => Arc::clone(&latest.columns),
            None => {
                let columns = FooterColumns::new(file)?;
                memory_bytes += 3 * columns.types.fields().size() as u64;
                Arc::new(columns)
            }
        };
        Ok(Self {
            row_groups,
            bytes: Bytes::new(),
            metadata: Some(metadata).into(),
            empty: None,
            offset,
            starts,
            columns,
            memory_bytes,
        })
    }

    /// Returns the bounds and the null count of a column chunk, without decoding the whole footer.
    pub(super) fn statistics(&self, group: usize, leaf: usize) -> Option<Statistics> {
        let Some(empty) = &self.empty else {
            return self.metadata().ok()?.row_group(group).column(leaf).statistics().cloned();
        };
        self.row_groups.groups[group].1[leaf].statistics(&self.bytes, empty.metadata().ok()?.file_metadata(), leaf)
    }

    /// Returns the offset and the length of a chunk's column index and of its offset index, if both are usable.
    pub(super) fn page_indexes(&self, group: usize, leaf: usize) -> Option<[(i64, i32); 2]> {
        let Some(empty) = &self.empty else {
            let chunk = self.metadata().ok()?.row_group(group).column(leaf);
            let values = (chunk.column_index_offset()?, chunk.column_index_length()?);
            return Some([values, (chunk.offset_index_offset()?, chunk.offset_index_length()?)]);
        };
        self.row_groups.groups[group].1[leaf].page_indexes(&self.bytes, empty.metadata().ok()?.file_metadata(), leaf)
    }

    /// Returns the fully decoded footer. Fails if it contradicts the scan, which a repeated field can cause.
    pub(super) fn metadata(&self) -> Result<&ParquetMetaData, TableError> {
        let decode = || {
            let metadata = guarded(FORMAT, || decode_footer(&self.bytes, self.offset)).ok()?;
            (RowGroups::from(&metadata) == self.row_groups).then_some(metadata)
        };
        self.metadata.get_or_init(decode).as_ref().ok_or_else(|| invalid(FORMAT, "its footer is damaged"))
    }
}

fn has_same_columns(one: &FileMetaData, other: &FileMetaData) -> bool {
    one.schema() == other.schema() && one.key_value_metadata() == other.key_value_metadata()
}

impl FooterColumns {
    fn new(file: &FileMetaData) -> Result<Self, TableError> {
        let stored = guarded(FORMAT, || parquet_to_arrow_schema(file.schema_descr(), file.key_value_metadata()))?;
        let plain_types = with_int96_as_microseconds(&without_dictionaries(&stored), file.schema_descr());
        let types = annotated(&plain_types, file.schema_descr());
        let types = guarded(FORMAT, || with_logical_types(&types, file.schema_descr(), stored.metadata()))?;
        let types = Arc::new(with_retained_metadata(types, stored.metadata(), FORMAT));
        let leaves = file.schema_descr_ptr();
        let roots = (0..leaves.num_columns()).map(|leaf| leaves.get_column_root_idx(leaf)).collect();
        Ok(Self { types, plain_types, leaves, roots, schema: OnceLock::new() })
    }

    /// Returns the schema that formulas see.
    pub(super) fn schema(&self) -> Result<ColumnarSchema, TableError> {
        if let Some(known) = self.schema.get() {
            return Ok(known.clone());
        }
        let schema = ColumnarSchema::new(FORMAT, &self.types)?;
        Ok(self.schema.get_or_init(|| schema).clone())
    }
}

/// Validates the footer's row groups against the file's size and the footer's totals. Returns the first row of each
/// group, followed by the number of rows.
fn check_size(file: &RowGroups, leaves: &SchemaDescriptor, data_end: u64) -> Result<Vec<u64>, TableError> {
    let columns = leaves.num_columns();
    let mut starts = Vec::with_capacity(file.groups.len() + 1);
    starts.push(0);
    let mut next = 0_u64;
    for (number, (group_rows, chunks)) in file.groups.iter().enumerate() {
        let bad = |reason: String| invalid(FORMAT, format!("row group {number}: {reason}"));
        let rows = u64::try_from(*group_rows).map_err(|_| bad("it has a negative row count".into()))?;
        next = next.checked_add(rows).ok_or_else(|| bad("there are too many rows".into()))?;
        if chunks.len() != columns {
            return Err(bad(format!("it has {} of {columns} columns", chunks.len())));
        }
        for (chunk, leaf) in chunks.iter().zip(leaves.columns()) {
            let name = || leaf.path().string();
            if chunk.start.checked_add(chunk.len).is_none_or(|end| end > data_end) {
                return Err(bad(format!("column {:?} does not lie in this file", name())));
            }
            if chunk.codec == Compression::LZO {
                return Err(bad(format!("column {:?} is compressed with LZO, which is not read", name())));
            }
            let nested = leaf.max_rep_level() > 0;
            let values_max = NESTED_VALUES_MAX.max(chunk.len.saturating_mul(EXPANSION_MAX));
            if nested && u64::try_from(chunk.values).is_ok_and(|values| values > values_max) {
                let values = chunk.values;
                return Err(bad(format!("column {:?} has {values} values, over {values_max}", name())));
            }
            if !nested && chunk.values != *group_rows {
                return Err(bad(format!("column {:?} has {} values", name(), chunk.values)));
            }
        }
        starts.push(next);
    }
    // Early versions of parquet-rs left the total at 0.
    if !i64::try_from(next).is_ok_and(|rows| [rows, 0].contains(&file.rows)) {
        return Err(invalid(FORMAT, format!("it says {} rows, and its row groups have {next}", file.rows)));
    }
    Ok(starts)
}
