//! Decides whether a job may copy the column chunks of its input. The spec records the decision, so all shards agree.

use crate::OpenTable;
use quipu_calc::formula::FormulaType;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::{ColumnarFile, Source};
use quipu_calc::totals::with_placeholders;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobSpec, RowFormat, TableFormat};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

/// The memory for a row group of the output: most of a worker's default budget.
const GROUP_BYTES_MAX: u64 = 224 << 20;
/// Larger chunks are never copied.
const COPIED_BYTES_MAX: u64 = 64 << 20;
/// The assumed size of a computed value.
const VALUE_BYTES: u64 = 8;

/// Returns whether the output may have the row groups of `table`, whose file `open` opens.
pub(crate) fn may_copy_chunks(
    spec: &JobSpec,
    table: &OpenTable,
    limits: &FormulaLimits,
    open: impl FnOnce(&Path) -> Option<File>,
) -> bool {
    if spec.format != RowFormat::Parquet || table.schema.format != TableFormat::Parquet {
        return false;
    }
    if spec.reduces() || !spec.keeps_all_rows() {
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
    let needed = computed.saturating_mul(2).saturating_add(text_bytes(spec, &file, limits).unwrap_or(0));
    needed <= GROUP_BYTES_MAX - copied.min(COPIED_BYTES_MAX)
}

/// Estimates the memory for the computed strings of one row group. Each of their columns is assumed to be as large as
/// all strings that formulas read. Returns `None` if the job does not compile.
fn text_bytes(spec: &JobSpec, file: &ColumnarFile, limits: &FormulaLimits) -> Option<u64> {
    let (job, _) = with_placeholders(spec, limits).ok()?;
    let program = JobProgram::compile(&job.shard_spec(), limits, TierChoice::Auto).ok()?;
    let is_text = |ty: &FormulaType| {
        matches!(ty, FormulaType::One(ColumnType::String | ColumnType::Decimal(None)) | FormulaType::Any)
    };
    let columns = program.computed_types().into_iter().filter(is_text).count() as u64;
    let readers = program.window_passes().iter().map(|pass| &pass.arguments).chain([&program]);
    let read = BTreeSet::from_iter(readers.flat_map(JobProgram::formula_columns));
    // A shard also holds the values of window functions for the whole group.
    let copies = 2 + u64::from(!program.window_passes().is_empty());
    Some(file.group_text_bytes(&Vec::from_iter(read)).saturating_mul(columns * copies))
}
