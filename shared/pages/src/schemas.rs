//! Decodes a Parquet schema once for consecutive files that share it. It is a large part of a small file's footer.

use super::thrift::schema_prefix;
use parquet::file::metadata::ParquetMetaDataReader;
use parquet::schema::types::SchemaDescPtr;
use std::cell::RefCell;

/// Maximum encoded size of the schema that a thread keeps. Its memory is charged to no job.
const KEPT_BYTES_MAX: usize = 8 * 1024;

thread_local! {
    /// The schema that the thread decoded last, with the bytes from which it was decoded.
    static LATEST: RefCell<Option<(Vec<u8>, SchemaDescPtr)>> = const { RefCell::new(None) };
}

/// Returns the schema of a footer that has passed `check_footer`, unless it is large, invalid or not at the start.
pub(super) fn shared_schema(footer: &[u8]) -> Option<SchemaDescPtr> {
    LATEST.with_borrow_mut(|latest| {
        if latest.as_ref().is_none_or(|(prefix, _)| !footer.starts_with(prefix)) {
            let prefix = schema_prefix(&footer[..footer.len().min(KEPT_BYTES_MAX)])?;
            *latest = Some((prefix.to_vec(), ParquetMetaDataReader::decode_schema(prefix).ok()?));
        }
        latest.as_ref().map(|(_, schema)| SchemaDescPtr::clone(schema))
    })
}

#[test]
fn schema_is_shared_only_if_its_bytes_are_equal() {
    // A version, a root with one required INT32 column, and a row count.
    let schema = |name: u8, rows: u8| {
        let head = [0x15, 2, 0x19, 0x2c, 0x48, 1, b'r', 0x15, 2, 0, 0x15, 2, 0x25, 0, 0x18, 1];
        shared_schema(&[&head[..], &[name, 0, 0x16, rows, 0]].concat()).unwrap()
    };
    assert!(SchemaDescPtr::ptr_eq(&schema(b'a', 2), &schema(b'a', 4)));
    assert_eq!(schema(b'b', 2).column(0).name(), "b");
    assert!(shared_schema(&[0]).is_none());
}
