//! Chooses the sizes of a job's shards, and builds its plan for the scheduler.

use super::admission::Admission;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::program::{JobProgram, THRESHOLD_ROWS_MAX};
use quipu_calc::table::columnar::ShardColumns;
use quipu_calc::windows::WindowPass;
use quipu_master_stages::graph::{RUNS_MAX, WindowPlan};
use quipu_node::files::SharedDirs;
use quipu_scheduler::{JobPlan, Verification};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::dataset::{DatasetSink, FILE_ROWS};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{JobKind, JobSpec, OnError, RowFormat, TableInput};
use std::sync::Arc;

/// The target size of a shard's output in bytes, so that a worker's memory does not grow with a job's rows.
pub const SHARD_BYTES_TARGET: u64 = 4 * 1024 * 1024;
/// The number of formulas in a worker's first shard of an `eval`, before its rate is measured.
const EVAL_INITIAL_ROWS: u64 = 64;
/// The maximum number of formulas in a shard of an `eval`, since they travel with the lease.
const EVAL_SHARD_ROWS_MAX: u64 = 4096;
/// The target duration in nanoseconds of the first shards of generated rows: long compared with a round trip, short
/// compared with a job.
const INITIAL_NS: f64 = 5e6;
/// The maximum rows in the first shards, since cost estimates may be wrong.
const INITIAL_ROWS_MAX: u64 = 1 << 20;
/// The row count of the first shards of a columnar table, and the lower bound on its maximum shard size. It is about
/// one page of rows.
const COLUMNAR_ROWS: u64 = 8 * BLOCK_ROWS;
/// The rows in a shard of an uploaded columnar table. Many writers use this size for a row group, or about this size
/// for a page of numbers, so few pages are pulled twice.
const PULLED_COLUMNAR_ROWS: u64 = 30 * BLOCK_ROWS;
/// The factor by which shards of a table run longer than other shards. Each shard sorts and sends its groups again, and
/// decompresses the dictionaries of its first row group; that overhead would dominate short shards.
const TABLE_TIME_FACTOR: u64 = 8;
/// Shards of a columnar table have this many times more rows if the job filters rows or selects columns.
pub const NARROWED_ROWS_FACTOR: u64 = 16;
/// The maximum rows per shard of a columnar table that is sorted and limited. The threshold tightens as a shard runs,
/// so a longer shard can skip more of its pages.
const THRESHOLD_SHARD_ROWS: u64 = 512 * BLOCK_ROWS;
/// The row count of a shard whose output is cached, unless another limit is lower. Shards are larger if the job would
/// otherwise have more than `CACHED_SHARDS` shards.
const CACHED_ROWS: u64 = 64 * BLOCK_ROWS;
const CACHED_SHARDS: u64 = 4_096;
/// The factor by which the first shards of groups may be longer if the rows are divided evenly among the slots.
const EVEN_ROWS_FACTOR: u64 = 3;
/// The target size in bytes of a file that a shard writes.
const FILE_BYTES_TARGET: u64 = 16 << 20;
/// The maximum number of files, or sets of partitions, that one shard writes.
const SHARD_FILES_MAX: u64 = 16;
/// The number of files that a shard writes before its worker's rate is known.
const INITIAL_SHARD_FILES: u64 = 3;
/// The target size in bytes of a shard's window function values, which it holds in memory.
const WINDOW_BYTES_TARGET: u64 = 8 << 20;
/// The factor by which the shards that compute the arguments of window functions are longer than usual, because each
/// partition reads from all of those shards.
const ARGUMENT_ROWS_FACTOR: u64 = 4;
/// The number of shards that fit in [`Admission::unsorted_bytes_max`].
const UNSORTED_SHARDS: u64 = 4;
/// The number of shards that share the first rows of a table, unless that makes them shorter than [`COLUMNAR_ROWS`].
const PREFIX_SHARDS: u64 = 8;
/// The largest limit of a sort for which a shard's output is small. Several times the limit pass the shard's threshold.
const SMALL_LIMIT_MAX: u64 = 1_000;

impl Admission {
    /// Returns the plan of a job that was admitted earlier, or `None` if its spec no longer compiles.
    pub fn plan_of(&self, spec: &JobSpec) -> Option<JobPlan> {
        let program = JobProgram::compile(&spec.shard_spec(), &self.limits.formula, TierChoice::Auto).ok()?;
        Some(self.plan(&program, spec))
    }

    /// Returns the memory for rows that wait for the sort of the job's client, if it is limited. Few rows wait if shards
    /// keep a threshold for a small limit.
    pub(crate) fn unsorted_bytes_of(&self, spec: &JobSpec) -> Option<u64> {
        let is_sorted = spec.client_selects_rows() && !spec.row_sort_keys().is_empty();
        let keeps_many = spec.client_limit.is_none_or(|rows| rows > SMALL_LIMIT_MAX);
        if is_sorted && keeps_many { self.unsorted_bytes_max } else { None }
    }

    pub(crate) fn plan(&self, program: &JobProgram, spec: &JobSpec) -> JobPlan {
        let mut plan = plan(program, spec);
        let is_prefix = spec.keeps_all_rows() && !spec.reduces() && spec.row_sort_keys().is_empty();
        if let (true, Some(rows)) = (is_prefix, spec.client_limit) {
            // The client ends the job once it has these rows, so the rest of the running shards is wasted.
            let rows = (rows / PREFIX_SHARDS).max(rows.clamp(1, COLUMNAR_ROWS)).next_multiple_of(plan.granule);
            plan.initial_rows = plan.initial_rows.min(rows);
            // The stages of window functions read all rows.
            if program.window_passes().is_empty() {
                plan.shard_rows_max = plan.shard_rows_max.min(rows.max(COLUMNAR_ROWS.next_multiple_of(plan.granule)));
            }
        }
        let window_rows =
            WINDOW_BYTES_TARGET.checked_div(program.window_passes().iter().map(WindowPass::row_bytes).sum());
        let unsorted_rows = self.unsorted_bytes_of(spec).map(|bytes| bytes / UNSORTED_SHARDS / program.row_bytes());
        if let Some(rows) = window_rows.into_iter().chain(unsorted_rows).min() {
            let shard_rows_max = plan.shard_rows_max.min(rows.max(1).next_multiple_of(plan.granule));
            return JobPlan { shard_rows_max, initial_rows: plan.initial_rows.min(shard_rows_max), ..plan };
        }
        if self.dirs == SharedDirs::Any && plan.shard_rows_max == u64::MAX && groups_all_rows(spec) {
            // Every shard builds, sorts and sends most groups again. In one process, slots are equally fast and leases
            // arrive at once, so each slot can take one equal shard.
            return JobPlan { prefetches: false, initial_rows: EVEN_ROWS_FACTOR * plan.initial_rows, ..plan };
        }
        if self.dirs == SharedDirs::Any || !spec.reads_shared_file() {
            return plan;
        }
        // For a job on shared files, the master only leases and records shards, so the shards can be long. A worker can
        // write several files in one shard if it can seek to any row without an index.
        let is_one_columnar_file = matches!(
            &spec.kind,
            JobKind::Map { input: TableInput::Shared { .. }, schema, .. } if schema.format.is_columnar()
        );
        let writes_files = spec.sink.is_some() && !spec.reduces() && is_one_columnar_file;
        let (initial_rows, shard_rows_max) = if writes_files && spec.selects_rows() {
            (plan.granule, plan.granule)
        } else if writes_files {
            (INITIAL_SHARD_FILES * plan.granule, SHARD_FILES_MAX * plan.granule)
        } else if plan.shard_rows_max == u64::MAX {
            // Every further shard repeats most groups in a run that other workers must fetch.
            let factor = if spec.sink.is_some() && groups_all_rows(spec) { EVEN_ROWS_FACTOR } else { 1 };
            (factor * plan.initial_rows, u64::MAX)
        } else {
            return plan;
        };
        JobPlan {
            time_factor: TABLE_TIME_FACTOR,
            prefetches: spec.sink.is_none(),
            initial_rows,
            shard_rows_max,
            ..plan
        }
    }
}

/// Returns whether a job groups a columnar table without a filter, so that all its rows cost about the same.
fn groups_all_rows(spec: &JobSpec) -> bool {
    !spec.by.is_empty()
        && matches!(&spec.kind, JobKind::Map { condition: None, schema, .. } if schema.format.is_columnar())
}

pub(crate) fn plan_window(pass: &WindowPass, job: &JobPlan) -> Result<(WindowPlan, Arc<ShardColumns>), ServiceError> {
    let spec = pass.arguments.spec();
    let JobPlan { granule, initial_rows, shard_rows_max, .. } = plan(&pass.arguments, spec);
    let in_columns = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.format.is_columnar());
    let longest = if in_columns { shard_rows_max } else { ARGUMENT_ROWS_FACTOR * shard_rows_max };
    let shard_rows_max = longest.min((WINDOW_BYTES_TARGET / pass.row_bytes()).max(1).next_multiple_of(granule));
    let rows_max = RUNS_MAX as u64 * shard_rows_max;
    if job.rows_known > rows_max {
        return Err(ServiceError::new(
            Code::TooManyRows,
            format!("these window functions take at most {rows_max} rows"),
        ));
    }
    // Shorter shards of a columnar table would decode the same pages several times.
    let initial_rows = if in_columns { shard_rows_max.min(PULLED_COLUMNAR_ROWS) } else { initial_rows };
    let arguments = JobPlan { granule, initial_rows, shard_rows_max, ..job.clone() };
    Ok((WindowPlan { arguments, partitions: pass.partitions() }, pass.arguments.read_columns().into()))
}

/// Returns the plan by which the scheduler splits a job into shards and schedules them.
fn plan(program: &JobProgram, spec: &JobSpec) -> JobPlan {
    let in_columns = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.format.is_columnar());
    let pulled = in_columns && matches!(&spec.kind, JobKind::Map { input, .. } if input.upload().is_some());
    let unit_rows = program.unit_rows();
    let granule = match (&spec.kind, unit_rows) {
        (JobKind::Eval { .. }, _) => 1,
        // A Parquet row group can't be split, and only a shard finds where one of long rows ends early.
        (_, Some(unit)) if program.spec().format == RowFormat::Parquet => match spec.copied_group_rows {
            // A shard writes the row groups that begin in it, so a shard longer than a row group would sometimes get
            // twice the work.
            Some(rows) if spec.sink.is_some() => rows.clamp(BLOCK_ROWS, FILE_ROWS) / BLOCK_ROWS * BLOCK_ROWS,
            _ => unit,
        },
        _ if pulled => PULLED_COLUMNAR_ROWS,
        (_, unit) => unit.unwrap_or(BLOCK_ROWS),
    };
    let reduces = program.reducers().is_some();
    // Streamed shards are read block by block, so their length costs no memory. A cached shard's text is hashed whole,
    // so it is not streamed.
    let is_shared = matches!(&spec.kind, JobKind::Map { input, .. } if input.upload().is_none());
    let is_streamed = reduces && (in_columns || (is_shared && !spec.queue.cache));
    let has_threshold = in_columns
        && !spec.row_sort_keys().is_empty()
        && spec.limit.or(spec.client_limit).is_some_and(|rows| rows <= THRESHOLD_ROWS_MAX);
    // A sort has no output before its last row, so its shards can be as long as a typical row group, whose pages are
    // then decoded once.
    let is_sorted =
        in_columns && !spec.row_sort_keys().is_empty() && program.row_bytes() * COLUMNAR_ROWS <= 2 * SHARD_BYTES_TARGET;
    let initial_rows = match &spec.kind {
        JobKind::Eval { .. } => EVAL_INITIAL_ROWS,
        JobKind::Map { .. } if pulled => PULLED_COLUMNAR_ROWS,
        JobKind::Map { .. } if is_streamed || has_threshold => {
            let factor = if (spec.by.is_empty() && !has_threshold) || !in_columns {
                TABLE_TIME_FACTOR
            } else {
                TABLE_TIME_FACTOR * TABLE_TIME_FACTOR
            };
            let rows = (factor as f64 * INITIAL_NS / program.row_cost_ns()) as u64;
            rows.clamp(COLUMNAR_ROWS, factor * COLUMNAR_ROWS).next_multiple_of(BLOCK_ROWS)
        }
        JobKind::Map { .. } if is_sorted => PULLED_COLUMNAR_ROWS,
        JobKind::Map { .. } => unit_rows.unwrap_or(if in_columns { COLUMNAR_ROWS } else { BLOCK_ROWS }),
        // Until a rate is measured, aim for a few milliseconds at the formula's estimated cost.
        JobKind::Sweep { .. } | JobKind::Sample { .. } => ((INITIAL_NS / program.row_cost_ns()) as u64)
            .clamp(1, INITIAL_ROWS_MAX)
            .next_multiple_of(BLOCK_ROWS)
            .next_multiple_of(granule),
    };
    let target_rows = (SHARD_BYTES_TARGET / program.row_bytes().max(1)).max(1).next_multiple_of(BLOCK_ROWS);
    let shard_rows_max = match &spec.kind {
        _ if !reduces && program.spec().format == RowFormat::Parquet => granule,
        JobKind::Eval { .. } => EVAL_SHARD_ROWS_MAX,
        // A worker pulls the whole input of a shard before it runs it.
        JobKind::Map { .. } if pulled => granule,
        // Small shards of Parquet would decode the pages between them twice.
        JobKind::Map { .. } if is_streamed => u64::MAX,
        JobKind::Map { .. } if has_threshold => THRESHOLD_SHARD_ROWS,
        // The output of filtered or projected rows is usually far smaller than `row_bytes` suggests.
        JobKind::Map { condition, .. }
            if in_columns && !spec.queue.cache && (condition.is_some() || !spec.select.is_empty()) =>
        {
            (NARROWED_ROWS_FACTOR * target_rows).max(COLUMNAR_ROWS)
        }
        JobKind::Map { .. } if is_sorted => PULLED_COLUMNAR_ROWS,
        JobKind::Map { .. } if in_columns => target_rows.max(COLUMNAR_ROWS),
        // Use larger shards for grouped jobs, because the master merges a group once per shard that contains it.
        JobKind::Map { .. } if !spec.by.is_empty() => 4 * target_rows,
        JobKind::Map { .. } => target_rows,
        JobKind::Sweep { .. } | JobKind::Sample { .. } if reduces => u64::MAX,
        JobKind::Sweep { .. } | JobKind::Sample { .. } => target_rows,
    };
    // The cache identifies a shard by its rows, so shard boundaries must be the same in every run, whatever the
    // workers' rates.
    let cached_rows = CACHED_ROWS.max(program.rows().unwrap_or_default() / CACHED_SHARDS).min(shard_rows_max);
    // The rows of each output file must also be the same in every run.
    let file_rows = |sink: &DatasetSink| {
        let chosen = if spec.selects_rows() { None } else { sink.file_rows };
        chosen.unwrap_or(FILE_BYTES_TARGET / program.row_bytes().max(1))
    };
    let sink_rows = if reduces { None } else { spec.sink.as_ref().map(file_rows) };
    let [granule, initial_rows, shard_rows_max] = match sink_rows.or(spec.queue.cache.then_some(cached_rows)) {
        Some(rows) => [rows.max(1).next_multiple_of(granule); 3],
        None => [granule, initial_rows, shard_rows_max],
    };
    JobPlan {
        granule,
        rows_known: program.rows().unwrap_or_default(),
        rows_final: program.rows().is_some(),
        initial_rows,
        shard_rows_max,
        time_factor: match spec.kind {
            JobKind::Map { .. } if !spec.by.is_empty() || has_threshold || is_sorted => TABLE_TIME_FACTOR,
            _ => 1,
        },
        prefetches: true,
        straggler_min_ms: 0,
        fail_fast: spec.on_error == OnError::Fail && !matches!(spec.kind, JobKind::Eval { .. }),
        deadline_at: None,
        up_to_row: u64::MAX,
        priority: spec.queue.priority,
        is_paused: false,
        affinity: affinity(spec),
        data_zone: None,
        group: spec.queue.namespace.to_string().into(),
        verification: Verification { permille: spec.queue.verify_permille, key: rand::random() },
    }
}

/// Returns a hash of the job's formulas, which does not depend on its rows.
fn affinity(spec: &JobSpec) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for formula in spec.formulas() {
        hasher.update(formula.as_bytes());
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::{ColumnType, Reduction, TableColumn, TableFormat, TableSchema};
    use serde_json::{from_value, json};

    fn grouped(format: TableFormat, condition: Option<String>, is_direct: bool) -> JobSpec {
        let columns = vec![TableColumn::new("x", "x", ColumnType::Int)];
        let schema = TableSchema { format, delimiter: b',', columns, arrow: None };
        let input = TableInput::Shared { path: "/data/in".into(), version: None };
        JobSpec {
            by: vec!["x".into()],
            reductions: vec![Reduction::Sum],
            sink: is_direct.then(|| from_value(json!({ "folder": "/data/out/" })).expect("a sink")),
            ..JobSpec::new(JobKind::Map { formula: "x".into(), condition, name: "y".into(), schema, input })
        }
    }

    #[test]
    fn first_rows_of_a_table_take_a_short_first_shard() {
        let admission = Admission::new(&Default::default(), &Default::default(), SharedDirs::Any);
        let rows = |format, condition| JobSpec::new(grouped(format, condition, false).kind);
        let program =
            JobProgram::compile(&rows(TableFormat::Csv, None), &Default::default(), TierChoice::Auto).expect("a job");
        for (condition, client_limit, is_short) in
            [(None, Some(5), true), (None, Some(u64::MAX), false), (Some("x > 0".into()), Some(5), false)]
        {
            let spec = JobSpec { client_limit, ..rows(TableFormat::Parquet, condition) };
            assert_eq!(admission.plan(&program, &spec).initial_rows == BLOCK_ROWS, is_short, "{spec:?}");
        }
    }

    #[test]
    fn no_shard_is_much_longer_than_the_first_rows() {
        let admission = Admission::new(&Default::default(), &Default::default(), SharedDirs::Any);
        let spec = JobSpec { select: vec!["x".into()], ..JobSpec::new(grouped(TableFormat::Csv, None, false).kind) };
        let program = JobProgram::compile(&spec, &Default::default(), TierChoice::Auto).expect("a job");
        let kind = grouped(TableFormat::Parquet, None, false).kind;
        let rows_max = |client_limit| {
            admission.plan(&program, &JobSpec { client_limit, kind: kind.clone(), ..spec.clone() }).shard_rows_max
        };
        assert!(rows_max(None) > 100_000);
        assert_eq!(rows_max(Some(100_000)), COLUMNAR_ROWS);
    }

    #[test]
    fn direct_job_that_groups_all_rows_has_longer_first_shards() {
        let dirs = SharedDirs::Below(vec!["/data".into()]);
        let admission = Admission::new(&Default::default(), &Default::default(), dirs);
        // One program gives all cases the same cost per row.
        let spec = grouped(TableFormat::Csv, None, false);
        let program = JobProgram::compile(&spec, &Default::default(), TierChoice::Auto).expect("a job");
        for (format, condition, is_direct, factor) in [
            (TableFormat::Parquet, None, true, EVEN_ROWS_FACTOR),
            (TableFormat::Parquet, None, false, 1),
            (TableFormat::Parquet, Some("x > 0".into()), true, 1),
            (TableFormat::Csv, None, true, 1),
        ] {
            let spec = grouped(format, condition, is_direct);
            let usual_rows = plan(&program, &spec).initial_rows;
            assert_eq!(admission.plan(&program, &spec).initial_rows, factor * usual_rows, "{spec:?}");
        }
    }
}
