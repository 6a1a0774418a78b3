//! Decides whether a job may copy the column chunks of its input. The spec records the decision, so all shards agree.

use crate::OpenTable;
use quipu_calc::formula::FormulaType;
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::{ChunkCopy, ColumnarFile};
use quipu_calc::table::dataset::{OPENED_AT_ONCE, PartOpener, in_parallel, positions_in_file};
use quipu_calc::totals::with_placeholders;
use quipu_dataset::SharedStorage;
use quipu_spec::dataset::TablePart;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobSpec, RowFormat, TableFormat};
use std::collections::BTreeSet;

/// The memory for a row group of the output: most of a worker's default budget.
const GROUP_BYTES_MAX: u64 = 224 << 20;
/// Larger chunks are never copied.
const COPIED_BYTES_MAX: u64 = 64 << 20;
/// The memory for a row group of a dataset. It suits the smallest budget that a worker can have, with which the rows could
/// also be encoded again.
const PART_GROUP_BYTES_MAX: u64 = 48 << 20;
/// The assumed size of a computed value.
const VALUE_BYTES: u64 = 8;
/// The approximate time to decode and encode one cell. A shard that copies evaluates some rows of the next shard too, so
/// copying from a dataset must save more than that costs.
const ENCODING_NS: f64 = 25.0;
/// At most one in this many files of a dataset, and of its row groups, may be small or have no column to copy.
const EXCEPTION_RATIO: usize = 4;
/// The number of footers that are read before the search may end.
const FILES_AT_ONCE: usize = 4 * OPENED_AT_ONCE;

/// Records in `spec` whether its output may have the row groups of `table`. This function blocks.
pub(crate) fn plan_copying(spec: &mut JobSpec, table: &OpenTable, storage: &SharedStorage, limits: &FormulaLimits) {
    let is_parquet = spec.format == RowFormat::Parquet && table.schema.format == TableFormat::Parquet;
    let is_dataset = table.local_file().is_none();
    (spec.copy_chunks, spec.copy_zstd, spec.copy_parts) = (is_parquet, is_parquet, is_parquet && is_dataset);
    if !is_parquet || spec.reduces() || !spec.keeps_all_rows() {
        spec.copy_parts = false;
        return;
    }
    let compiled = |(job, _): (JobSpec, _)| JobProgram::compile(&job.shard_spec(), limits, TierChoice::Auto).ok();
    let program = with_placeholders(spec, limits).ok().and_then(compiled);
    if is_dataset {
        spec.copy_parts = program.is_some_and(|program| should_copy_parts(&program, table, storage));
    } else if let Some(file) = footer(&table.parts()[0], storage) {
        let copied = group_rows_max(&file).saturating_mul(file.bytes() / file.rows().max(1));
        let texts = program.map_or(0, |program| text_bytes(&program, &file, &Some));
        let computed = value_bytes(&file, spec.set.len()).saturating_add(texts);
        spec.copy_chunks = computed <= GROUP_BYTES_MAX - copied.min(COPIED_BYTES_MAX);
        spec.copy_zstd = spec.copy_chunks;
    }
}

fn footer(part: &TablePart, storage: &SharedStorage) -> Option<ColumnarFile> {
    ColumnarFile::open(TableFormat::Parquet, storage.open(part, None).ok()?.source().ok()?).ok()
}

/// Returns whether the row groups of all files fit in memory, and those of most files are worth copying.
fn should_copy_parts(program: &JobProgram, table: &OpenTable, storage: &SharedStorage) -> bool {
    let (Some(target), parts) = (program.read_columns().copy_to, table.parts()) else { return false };
    let exceptions_max = parts.len() / EXCEPTION_RATIO;
    let is_small = |part: &&TablePart| part.counted.is_some_and(|own| own.rows < ChunkCopy::GROUP_ROWS_MIN);
    if parts.iter().filter(is_small).count() > exceptions_max {
        return false;
    }
    let calls = program.window_passes().iter().flat_map(|pass| &pass.scans).flat_map(|scan| &scan.calls);
    let values = program.computed_types().len() + calls.count();
    // Whether a file is worth copying, and its number of row groups; `None` if it rules out copying.
    let judge = |part: &TablePart| {
        let file = footer(part, storage)?;
        let positions = positions_in_file(&table.schema, part, &file).ok()?;
        let target = target.in_part(&positions);
        let copy = ChunkCopy::for_part(&file, &target, 0)?;
        let saved_ns = ENCODING_NS * copy.copied().filter(|is_copied| *is_copied).count() as f64;
        let texts = text_bytes(program, &file, &|column| *positions.get(column)?);
        let needed = [copy.group_bytes_max(&target)?.saturating_mul(2), value_bytes(&file, values), texts];
        (needed.into_iter().fold(0, u64::saturating_add) <= PART_GROUP_BYTES_MAX)
            .then(|| (copy.is_worthwhile() && program.row_cost_ns() <= saved_ns, copy.group_count()))
    };
    let (mut exceptions, mut groups, mut excepted_groups) = (0, 0, 0);
    for parts in parts.chunks(FILES_AT_ONCE) {
        for verdict in in_parallel(parts, OPENED_AT_ONCE, judge) {
            let Some((is_worthwhile, count)) = verdict else { return false };
            groups += count;
            if !is_worthwhile {
                (exceptions, excepted_groups) = (exceptions + 1, excepted_groups + count);
            }
        }
        if exceptions > exceptions_max {
            return false;
        }
    }
    excepted_groups <= groups / EXCEPTION_RATIO
}

fn group_rows_max(file: &ColumnarFile) -> u64 {
    let (mut start, mut group_rows) = (0, 0);
    while start < file.rows() {
        let end = file.next_group_start(start + 1);
        (start, group_rows) = (end, group_rows.max(end - start));
    }
    group_rows
}

/// Estimates the memory for computed `columns` in the largest row group. They are in memory twice when it is written.
fn value_bytes(file: &ColumnarFile, columns: usize) -> u64 {
    group_rows_max(file).saturating_mul(2 * VALUE_BYTES * columns as u64)
}

/// Estimates the memory for the computed strings of one row group. Each of their columns is assumed to be as large as
/// all strings that formulas read. `position` gives the index in the file of a column of the table.
fn text_bytes(program: &JobProgram, file: &ColumnarFile, position: &dyn Fn(usize) -> Option<usize>) -> u64 {
    let is_text = |ty: &FormulaType| {
        matches!(ty, FormulaType::One(ColumnType::String | ColumnType::Decimal(None)) | FormulaType::Any)
    };
    let columns = program.computed_types().into_iter().filter(is_text).count() as u64;
    let readers = program.window_passes().iter().map(|pass| &pass.arguments).chain([program]);
    let read = BTreeSet::from_iter(readers.flat_map(JobProgram::formula_columns).filter_map(position));
    // A shard also holds the values of window functions for the whole group.
    let copies = 2 + u64::from(!program.window_passes().is_empty());
    file.group_text_bytes(&Vec::from_iter(read)).saturating_mul(columns * copies)
}
