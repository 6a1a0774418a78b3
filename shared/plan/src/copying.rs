//! Decides whether a job may copy the column chunks of its input. The spec records the decision, so all shards agree.

use crate::OpenTable;
use quipu_calc::table::columnar::{ColumnarFile, Source};
use quipu_spec::job::{JobSpec, RowFormat, TableFormat};
use std::fs::File;
use std::path::Path;

/// The memory for a row group of the output: most of a worker's default budget.
const GROUP_BYTES_MAX: u64 = 224 << 20;
/// Larger chunks are never copied.
const COPIED_BYTES_MAX: u64 = 64 << 20;
/// The assumed size of a computed value.
const VALUE_BYTES: u64 = 8;

/// Returns whether the output may have the row groups of `table`, whose file `open` opens.
pub(crate) fn may_copy_chunks(spec: &JobSpec, table: &OpenTable, open: impl FnOnce(&Path) -> Option<File>) -> bool {
    if spec.format != RowFormat::Parquet || table.schema.format != TableFormat::Parquet {
        return false;
    }
    if spec.set.is_empty() || !spec.keeps_all_rows() {
        return true;
    }
    let footer = |file| ColumnarFile::open(TableFormat::Parquet, Source::file(file).ok()?).ok();
    let Some(file) = table.local_file().and_then(open).and_then(footer) else { return true };
    let (mut start, mut group_rows) = (0, 0);
    while start < file.rows() {
        let end = file.next_group_start(start + 1);
        (start, group_rows) = (end, group_rows.max(end - start));
    }
    let computed = group_rows.saturating_mul(VALUE_BYTES * spec.set.len() as u64);
    let copied = group_rows.saturating_mul(file.bytes() / file.rows().max(1));
    // Computed columns are in memory twice when the group is written.
    computed.saturating_mul(2) <= GROUP_BYTES_MAX - copied.min(COPIED_BYTES_MAX)
}
