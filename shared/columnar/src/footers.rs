//! Decodes and validates Parquet footers, and caches the results. When client, master and worker run in one process,
//! each opens the job's files, and the files of a dataset usually share their schema.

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
use parquet::file::metadata::{FileMetaData, ParquetMetaData};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use quipu_pages::{ThriftError, check_footer, decode_footer};
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::sync::{Arc, LazyLock, OnceLock, Weak};

const FORMAT: TableFormat = TableFormat::Parquet;
/// Maximum size of all cached footers. Their memory is charged to no job.
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// The number of small footers that fit in the cache.
const CACHE_ENTRIES_GUESS: usize = 1024;

/// A validated footer.
#[derive(Debug)]
pub(super) struct Footer {
    pub(super) metadata: ParquetMetaData,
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

impl Footer {
    /// Returns the footer that has these bytes, and begins at `offset` of its file.
    pub(super) fn decode(bytes: &Bytes, offset: u64) -> Result<Arc<Self>, TableError> {
        let latest = {
            let cache = CACHE.lock();
            if let Some(known) = cache.footers.get(&(offset, bytes.clone())) {
                return Ok(Arc::clone(known));
            }
            cache.latest.upgrade()
        };
        check_footer(bytes).map_err(|error| match error {
            ThriftError::Short => invalid(FORMAT, "its footer is cut off"),
            ThriftError::Bad(reason) => invalid(FORMAT, format!("its footer: {reason}")),
        })?;
        let metadata = guarded(FORMAT, || decode_footer(bytes, offset))?;
        let starts = check_size(&metadata, offset)?;
        let mut memory_bytes = (bytes.len() + metadata.memory_size()) as u64;
        let columns =
            match latest.filter(|latest| has_same_columns(latest.metadata.file_metadata(), metadata.file_metadata())) {
                Some(latest) => Arc::clone(&latest.columns),
                None => {
                    let columns = FooterColumns::new(metadata.file_metadata())?;
                    memory_bytes += 3 * columns.types.fields().size() as u64;
                    Arc::new(columns)
                }
            };
        let footer = Arc::new(Self { metadata, offset, starts, columns, memory_bytes });
        if memory_bytes <= CACHE_BYTES_MAX / 2 {
            // Copy the bytes, because they may be a slice of a shard's whole input.
            let key = (offset, Bytes::copy_from_slice(bytes));
            let mut cache = CACHE.lock();
            cache.footers.insert(key, Arc::clone(&footer));
            cache.latest = Arc::downgrade(&footer);
        }
        Ok(footer)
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
        Ok(Self { types, plain_types, schema: OnceLock::new() })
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
fn check_size(metadata: &ParquetMetaData, data_end: u64) -> Result<Vec<u64>, TableError> {
    let file = metadata.file_metadata();
    let columns = file.schema_descr().num_columns();
    let mut starts = vec![0_u64];
    let mut next = 0_u64;
    for (number, group) in metadata.row_groups().iter().enumerate() {
        let bad = |reason: String| invalid(FORMAT, format!("row group {number}: {reason}"));
        let rows = u64::try_from(group.num_rows()).map_err(|_| bad("it has a negative row count".into()))?;
        next = next.checked_add(rows).ok_or_else(|| bad("there are too many rows".into()))?;
        if group.columns().len() != columns {
            return Err(bad(format!("it has {} of {columns} columns", group.columns().len())));
        }
        for chunk in group.columns() {
            let name = || chunk.column_path().string();
            let start = chunk.dictionary_page_offset().unwrap_or_else(|| chunk.data_page_offset());
            let extent = u64::try_from(start).ok().zip(u64::try_from(chunk.compressed_size()).ok());
            let within = extent.and_then(|(start, len)| start.checked_add(len)).is_some_and(|end| end <= data_end);
            if !within || chunk.file_path().is_some() {
                return Err(bad(format!("column {:?} does not lie in this file", name())));
            }
            if chunk.compression() == Compression::LZO {
                return Err(bad(format!("column {:?} is compressed with LZO, which is not read", name())));
            }
            let nested = chunk.column_descr().max_rep_level() > 0;
            if nested && chunk.num_values() > NESTED_VALUES_MAX {
                let values = chunk.num_values();
                return Err(bad(format!("column {:?} has {values} values, over {NESTED_VALUES_MAX}", name())));
            }
            if !nested && chunk.num_values() != group.num_rows() {
                return Err(bad(format!("column {:?} has {} values", name(), chunk.num_values())));
            }
        }
        starts.push(next);
    }
    // Early versions of parquet-rs left the total at 0.
    if !i64::try_from(next).is_ok_and(|rows| [rows, 0].contains(&file.num_rows())) {
        return Err(invalid(FORMAT, format!("it says {} rows, and its row groups have {next}", file.num_rows())));
    }
    Ok(starts)
}
