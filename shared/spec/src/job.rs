//! A job as data: formulas, the source of their rows, and the sink of their values.
//!
//! A spec is plain data: it travels as JSON in requests, on the link and in the job log. Older masters reject unknown
//! fields, so a field that a release adds is omitted while it has its default.

mod dependent;
mod estimates;
#[cfg(feature = "openapi")]
mod schema;
mod table;

pub use dependent::{DependentDistribution, DrawFamily};
pub use estimates::ResultEstimates;
pub use table::*;

use crate::access::Namespace;
use crate::calendar;
use crate::dataset::{Dataset, DatasetCommit, DatasetRead, DatasetSink, PartPlace};
use crate::decimal::Decimal;
use crate::ids::{JobId, ScheduleId};
use crate::lookup::JobLookup;
use crate::query::JobSources;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum number of warnings in a spec.
pub const WARNINGS_MAX: usize = 50;
/// Maximum length of each warning.
pub const WARNING_BYTES_MAX: usize = 2_000;

/// A job, as the client describes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JobSpec {
    /// The kind of job, with its inputs.
    pub kind: JobKind,
    /// Variables with one value for all rows (`-v name=value`).
    #[serde(default)]
    pub bindings: Vec<(String, Scalar)>,
    /// Names that formulas may use.
    #[serde(default)]
    pub symbols: SymbolPolicy,
    /// Policy for rows that fail.
    #[serde(default)]
    pub on_error: OnError,
    /// Reductions to compute in one pass; empty means that rows go to the sink.
    #[serde(default)]
    pub reductions: Vec<Reduction>,
    /// Whether sums, means, variances and standard deviations are correctly rounded from their exact values.
    #[serde(default)]
    pub exact: bool,
    /// Whether quantiles are exact unless they ask for an estimate. The master sets it for a new sweep or sample, and clears
    /// it for a job with a `sink`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact_quantiles: bool,
    /// The format of rows in the sink; not used with reductions, and always [`RowFormat::Ndjson`] for `eval`.
    #[serde(default)]
    pub format: RowFormat,
    /// How long the job may run, counted from its submission.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    /// A descriptive name; at most 128 bytes.
    #[serde(default)]
    pub name: Option<String>,
    /// Scheduling and retention options.
    #[serde(default)]
    pub queue: QueueOptions,
    /// Formulas of the computed columns, by name, in place of the one formula of a `map`, `sweep` or `sample`. They may read
    /// columns, variables and each other.
    #[serde(default)]
    pub set: BTreeMap<String, String>,
    /// Formulas that the others may read, by name; they are not columns of the output.
    #[serde(default, rename = "let")]
    pub lets: BTreeMap<String, String>,
    /// Small tables by name, whose columns formulas read as `NAME.column`.
    #[serde(default)]
    pub lookups: BTreeMap<String, JobLookup>,
    /// Whether the keys of `lookups` may call totals and window functions. Without it, `sum(x)` in a key is the row's own
    /// value, unless another formula has that total. A query sets it if a key has such a call.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub totals_in_lookup_keys: bool,
    /// For a `sample`: axes, at each point of which the same draws are made.
    #[serde(default)]
    pub over: Vec<Axis>,
    /// For a `map`: random variables of its rows.
    #[serde(default)]
    pub draws: Option<RowDraws>,
    /// The columns of the output, in this order. If empty, all columns, with the computed ones last and sorted by name.
    #[serde(default)]
    pub select: Vec<String>,
    /// Reductions of named formulas, which follow those of `reductions`.
    #[serde(default)]
    pub aggregates: Vec<Aggregate>,
    /// Formulas, such as names of columns, by whose values rows are grouped: the result has a row for each group.
    #[serde(default)]
    pub by: Vec<String>,
    /// The names of the keys in `by`, by position. A key without one is named as it is written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub by_names: Vec<Option<String>>,
    /// A condition on groups, over their keys, their results and any other aggregates. It applies before `sort` and `limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub having: Option<String>,
    /// The order in which window functions and `unique` read the rows. It does not sort the output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub order_by: Vec<SortKey>,
    /// Keeps only the first row for each value of these columns or formulas; if empty, of all columns of the output. It
    /// applies after the condition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique: Option<Vec<String>>,
    /// Columns that are left out of the output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drop: Vec<String>,
    /// New names for columns of the output, by their old names. Formulas use the old names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rename: BTreeMap<String, String>,
    /// Tables that the master resolves when the job starts. Until then, the job has no schema and no files for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Box<JobSources>>,
    /// Where workers write the rows, if these are not the job's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sink: Option<DatasetSink>,
    /// Has a worker commit the files of `sink` before the job succeeds. Without it, such a job cannot be retried or scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<DatasetCommit>,
    /// What the job has read of the dataset that its `commit` overwrites. By default, the job's files that are in that dataset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_read: Option<DatasetRead>,
    /// The results of a job with `aggregates`, in order; empty for one result per aggregate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<ResultFormula>,
    /// The order of the output's rows or groups. Ties keep the order of their keys or rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sort: Vec<SortKey>,
    /// Only this many rows or groups are written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Rows from this number on, counted from 0, are left out without being evaluated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_row: Option<u64>,
    /// Lets Parquet output take the unchanged columns of one Parquet file without decoding them, if no row is left out.
    /// The output then has the row groups of the input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copy_chunks: bool,
    /// With `copy_chunks` and a `sink`: the rows in a row group of the input. Shards are sized to hold equally many groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_group_rows: Option<u64>,
    /// With the format `arrow`: each row is rendered as text, and comes with the columns that a client sorts it by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyed_text: Option<KeyedText>,
    /// With the format `arrow`, without `keyed_text`: the keys that a client sorts the rows by. Those that are not columns of
    /// the output follow its columns, with the field metadata `quipu:sort_key`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sort_columns: Vec<SortKey>,
    /// The number of rows that the job's client keeps, after sorting them by the keys of `keyed_text` or `sort_columns`.
    /// The cluster only records it; `limit` makes the cluster limit the rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_limit: Option<u64>,
    /// The types of the totals among `bindings` that are null, such as the maximum of no rows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub null_types: BTreeMap<String, ColumnType>,
    /// What the client has warned about, such as a guess about a file; at most 50 texts of 2,000 bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Rows of text that can be sorted without being parsed again. Their Arrow batches have the key columns, then a binary
/// column with each row's text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyedText {
    /// The format of the text: `csv`, `ndjson` or `plain`.
    pub format: RowFormat,
    /// The sort keys.
    pub keys: Vec<SortKey>,
}

/// One result of a job that aggregates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResultFormula {
    /// The result's name. Without a formula, the result is the aggregate of this name.
    pub name: String,
    /// A formula over the aggregates, the keys and earlier results, each by its name: `sum(a) / sum(b)`.
    #[serde(default)]
    pub formula: Option<String>,
}

/// A key by which rows or groups are sorted. Nulls come last in both directions, and NaN is the greatest number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SortKey {
    /// The name of a column, which need not be in the output, or a formula.
    pub column: String,
    /// Whether the greatest value comes first.
    #[serde(default)]
    pub descending: bool,
}

impl SortKey {
    /// Parses `COLUMN`, `COLUMN:asc` or `COLUMN:desc`.
    pub fn parse(text: &str) -> Self {
        let (column, descending) = match text.rsplit_once(':') {
            Some((column, order)) if order.trim().eq_ignore_ascii_case("desc") => (column, true),
            Some((column, order)) if order.trim().eq_ignore_ascii_case("asc") => (column, false),
            _ => (text, false),
        };
        Self { column: column.trim().to_owned(), descending }
    }
}

/// A reduction of a column or formula.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Aggregate {
    /// How values are reduced.
    pub reduction: Reduction,
    /// The formula to reduce, which may name columns and other formulas. By default, the job's only computed column.
    /// `count` counts rows if this is `*`, or if this is absent and the job has several computed columns.
    #[serde(default)]
    pub of: Option<String>,
    /// The second formula of a reduction that has two, such as the weights of a mean.
    #[serde(default)]
    pub with: Option<String>,
    /// The name of the result; without it, the reduction as it is written.
    #[serde(default)]
    pub name: Option<String>,
}

impl Aggregate {
    /// Returns whether this is `count(*)`.
    pub fn counts_rows(&self) -> bool {
        self.reduction == Reduction::Count && self.of.as_deref() == Some("*")
    }

    /// Returns the formulas that are reduced.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        let of = if self.counts_rows() { None } else { self.of.as_ref() };
        of.into_iter().chain(&self.with)
    }
}

/// When a job runs relative to time and to other jobs, and what happens after it ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct QueueOptions {
    /// The job's namespace; by default the one that the token is scoped to.
    pub namespace: Namespace,
    /// Key-value pairs for describing and selecting jobs; at most `limits.labels_max` (16), of at most 128 bytes each.
    pub labels: std::collections::BTreeMap<String, String>,
    /// The priority, from -100 to 100. Higher priorities are served first, and jobs of equal priority get equal shares.
    #[cfg_attr(feature = "openapi", schema(minimum = -100, maximum = 100))]
    pub priority: i8,
    /// Jobs that must finish before this one starts; at most `limits.dependencies_max` (1,000).
    pub after: Vec<Dependency>,
    /// Unix time before which the job does not run.
    pub not_before_ms: Option<u64>,
    /// How often the job is retried after an infrastructure failure, such as a shard that crashed too often or a full
    /// disk.
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    pub retries: u32,
    /// How long a finished job is kept. The master's configuration sets the default and the maximum.
    pub retention_ms: Option<u64>,
    /// Shards per thousand that are executed a second time on another worker, to compare their results.
    #[cfg_attr(feature = "openapi", schema(maximum = 1000))]
    pub verify_permille: u32,
    /// Whether workers with a cache store the outputs of the job's shards there, and reuse cached ones. Ignored while
    /// the job is verified.
    pub cache: bool,
    /// Named concurrency limits, such as `license`: how many of the namespace's jobs with that limit may run
    /// concurrently; 0 holds them all. At most `limits.labels_max` names.
    pub limits: std::collections::BTreeMap<String, u32>,
    /// The webhook URL that is called when the job has finished. An operator must allow its host.
    pub notify: Option<String>,
}

/// A job that another one waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dependency {
    /// The job to wait for. It must have been submitted earlier, which rules out cycles.
    pub job: JobId,
    /// Which outcome of that job is required.
    #[serde(default)]
    pub on: DependencyEnd,
}

/// Which outcome of a job lets a dependent job run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DependencyEnd {
    /// Success; with any other outcome the dependent job fails.
    #[default]
    Success,
    /// Any outcome.
    Any,
}

/// A recurring job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ScheduleSpec {
    /// A cron pattern of five fields, or of six with seconds first.
    pub cron: String,
    /// IANA name of the time zone in which the pattern is read.
    #[serde(default = "utc")]
    pub time_zone: String,
    /// Policy for runs that were due while no master ran.
    #[serde(default)]
    pub missed: MissedRuns,
    /// With `run`: the maximum lateness of a run that is caught up. Older runs are skipped.
    #[serde(default)]
    pub missed_within_ms: Option<u64>,
    /// Policy for a run that is due while an earlier one is unfinished.
    #[serde(default)]
    pub overlap: Overlap,
    /// Earlier schedules of the same namespace. Each run waits for their latest runs, and needs their success.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<ScheduleId>,
    /// The job that is submitted at each run.
    pub job: JobSpec,
}

fn utc() -> String {
    "UTC".into()
}

/// Policy for runs of a schedule that were due while no master ran, or while it was paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum MissedRuns {
    /// The missed runs are skipped, and the schedule continues with the next run that is due.
    #[default]
    Skip,
    /// Each missed run is submitted, oldest first, up to the master's limit.
    Run,
}

/// Policy for a run of a schedule that is due while an earlier one is unfinished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Skip,
    /// The new run waits for the earlier ones.
    Queue,
    /// The new run is submitted, and the earlier ones are cancelled.
    Replace,
    /// The new run executes concurrently with the earlier ones.
    Allow,
}

impl JobSpec {
    /// Returns whether nodes may open the job's table by path, in which case other programs can modify it meanwhile.
    pub fn reads_shared_file(&self) -> bool {
        matches!(self.kind, JobKind::Map { input: TableInput::Shared { .. } | TableInput::Dataset(_), .. })
    }

    /// Returns whether `sources` must be resolved before the job can be compiled.
    pub fn is_unresolved(&self) -> bool {
        self.sources.as_ref().is_some_and(|sources| !sources.is_resolved)
    }

    /// Creates a job of this kind, with defaults for all other fields.
    pub fn new(kind: JobKind) -> Self {
        Self {
            kind,
            bindings: Vec::new(),
            symbols: SymbolPolicy::default(),
            on_error: OnError::default(),
            reductions: Vec::new(),
            exact: false,
            exact_quantiles: false,
            format: RowFormat::default(),
            deadline_ms: None,
            name: None,
            queue: QueueOptions::default(),
            set: BTreeMap::new(),
            lets: BTreeMap::new(),
            lookups: BTreeMap::new(),
            totals_in_lookup_keys: false,
            over: Vec::new(),
            draws: None,
            select: Vec::new(),
            aggregates: Vec::new(),
            by: Vec::new(),
            by_names: Vec::new(),
            having: None,
            order_by: Vec::new(),
            unique: None,
            drop: Vec::new(),
            rename: BTreeMap::new(),
            sources: None,
            sink: None,
            commit: None,
            output_read: None,
            results: Vec::new(),
            sort: Vec::new(),
            limit: None,
            end_row: None,
            copy_chunks: false,
            copied_group_rows: None,
            keyed_text: None,
            sort_columns: Vec::new(),
            client_limit: None,
            null_types: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns the digests of the uploads that the job reads.
    pub fn uploads(&self) -> impl Iterator<Item = &str> {
        let table = match &self.kind {
            JobKind::Map { input, .. } => input.upload(),
            _ => None,
        };
        let lookups = self.lookups.values().map(|lookup| &lookup.table).filter(|table| table.path.is_none());
        table.into_iter().chain(lookups.map(|table| &table.digest)).map(String::as_str)
    }

    /// Returns whether a worker commits the files that workers have written.
    pub fn worker_commits(&self) -> bool {
        self.commit.is_some_and(|commit| !commit.by_client)
    }

    /// Returns `output_read` or its default, if the job overwrites a dataset.
    pub fn overwritten_read(&self) -> Option<DatasetRead> {
        self.commit.filter(|commit| commit.mode.replaces_rows())?;
        self.output_read.clone().or_else(|| DatasetRead::of_job(self, &self.sink.as_ref()?.folder))
    }

    /// Returns whether the job reduces its rows.
    pub fn reduces(&self) -> bool {
        !(self.reductions.is_empty() && self.aggregates.is_empty() && self.by.is_empty())
    }

    /// Returns whether the job sorts rows, as opposed to groups.
    pub fn sorts_rows(&self) -> bool {
        !self.sort.is_empty() && !self.reduces()
    }

    /// Returns whether the job sorts or limits rows, which takes a step after its shards.
    pub fn selects_rows(&self) -> bool {
        (!self.sort.is_empty() || self.limit.is_some()) && !self.reduces()
    }

    /// Returns whether the job's client sorts or limits the rows, so that the stored result is not the final one.
    pub fn client_selects_rows(&self) -> bool {
        let is_selected = self.client_limit.is_some() || !self.row_sort_keys().is_empty();
        is_selected && !self.reduces() && !self.selects_rows() && self.sink.is_none()
    }

    /// Returns whether, with a `sink`, one shard must see all rows or groups to apply the limit or to sort the groups.
    pub fn merges_serially(&self) -> bool {
        self.limit.is_some() || (self.reduces() && !self.sort.is_empty())
    }

    /// Returns the spec that the shards run. If the job sorts or limits rows, the shards yield Arrow in row order.
    pub fn of_shards(&self) -> Cow<'_, Self> {
        if self.selects_rows() {
            Cow::Owned(Self { sort: Vec::new(), limit: None, ..self.sortable_by(&self.sort) })
        } else {
            Cow::Borrowed(self)
        }
    }

    /// Returns this job with Arrow output that can be sorted by `keys`. Rows of text keep their bytes.
    pub fn sortable_by(&self, keys: &[SortKey]) -> Self {
        let keyed_text = (!self.format.is_columnar()).then(|| KeyedText { format: self.format, keys: keys.to_vec() });
        let sort_columns = if keyed_text.is_none() { keys.to_vec() } else { Vec::new() };
        Self { format: RowFormat::Arrow, keyed_text, sort_columns, ..self.clone() }
    }

    /// Returns the keys that the rows are sorted by, whether by workers or by a client.
    pub fn row_sort_keys(&self) -> &[SortKey] {
        match &self.keyed_text {
            Some(keyed) => &keyed.keys,
            None if self.sorts_rows() => &self.sort,
            None => &self.sort_columns,
        }
    }

    /// Returns the name that a column of the output has before `rename`.
    pub fn old_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.rename.iter().find(|(_, new)| *new == name).map_or(name, |(old, _)| old)
    }

    /// Returns whether every input row reaches the output or the reductions.
    pub fn keeps_all_rows(&self) -> bool {
        !matches!(self.kind, JobKind::Map { condition: Some(_), .. })
            && self.unique.is_none()
            && self.on_error != OnError::Skip
            && self.end_row.is_none()
    }

    /// Returns the format in which cells are rendered.
    pub fn cell_format(&self) -> RowFormat {
        self.keyed_text.as_ref().map_or(self.format, |keyed| keyed.format)
    }

    /// Returns the random variables of a sample or of a table's rows.
    pub fn all_draws(&self) -> impl Iterator<Item = &Draw> {
        let sampled = if let JobKind::Sample { draws, .. } = &self.kind { &draws[..] } else { &[] };
        sampled.iter().chain(self.draws.iter().flat_map(|draws| &draws.variables))
    }

    /// Returns the text of each formula in the job, including conditions and keys.
    pub fn formulas(&self) -> impl Iterator<Item = &str> {
        let keys = self.lookups.values().flat_map(|lookup| lookup.join.compared()).map(|key| &key.on);
        let drawn = self.all_draws().flat_map(Draw::formulas);
        let named = self.set.values().chain(self.lets.values()).chain(&self.by).chain(keys).chain(drawn);
        let results = self.results.iter().filter_map(|result| result.formula.as_ref());
        let reduced = self.aggregates.iter().flat_map(Aggregate::formulas).chain(results);
        let sort = if self.reduces() { &self.sort[..] } else { self.row_sort_keys() };
        // A plain name sorts by a column as it is, and so is not a formula.
        let is_formula = |key: &&SortKey| key.column.contains(|c| "(+-*/%^<>=!&|.".contains(c));
        let ordered = sort.iter().filter(is_formula).chain(&self.order_by).map(|key| &key.column);
        let filters = self.having.iter().chain(self.unique.iter().flatten());
        self.kind.formulas().chain(named.chain(reduced).chain(filters).chain(ordered).map(String::as_str))
    }

    /// Returns whether the job fails if `rows_failed` of its rows did. This determines the job's state, on which exit
    /// codes, dependent jobs, retries, metrics and schedules all rely.
    pub fn fails_with(&self, rows_failed: u64) -> bool {
        rows_failed > 0 && self.on_error == OnError::Fail
    }

    /// Returns the field delimiter of CSV output.
    pub fn output_delimiter(&self) -> u8 {
        match &self.kind {
            JobKind::Map { schema, .. } if schema.format == TableFormat::Csv && !self.reduces() => schema.delimiter,
            _ => b',',
        }
    }

    /// Returns the format of the job's result stream.
    pub fn result_format(&self) -> ResultFormat {
        if self.sink.is_some() {
            return ResultFormat::Ndjson;
        }
        if self.reduces() && self.by.is_empty() {
            return ResultFormat::Json;
        }
        if matches!(self.kind, JobKind::Eval { .. }) {
            return ResultFormat::Ndjson;
        }
        match self.format {
            RowFormat::Csv => ResultFormat::Csv,
            RowFormat::Ndjson => ResultFormat::Ndjson,
            RowFormat::Plain => ResultFormat::Plain,
            RowFormat::Parquet => ResultFormat::Parquet,
            RowFormat::Arrow => ResultFormat::Arrow,
        }
    }
}

/// The four kinds of job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum JobKind {
    /// Evaluates each formula once; row i is formula i.
    Eval {
        /// The formulas in input order.
        formulas: Vec<String>,
    },
    /// A formula over each row of a table.
    Map {
        /// The formula computed for each row; empty if the job has several formulas (`set`).
        #[serde(default)]
        formula: String,
        /// A filter: rows for which this formula is not true are left out (`--where`).
        condition: Option<String>,
        /// Name of the computed column.
        #[serde(default = "result")]
        name: String,
        /// Types and format of the input.
        schema: TableSchema,
        /// The location of the table's bytes.
        input: TableInput,
    },
    /// A formula over the cartesian product of axes; the last axis is the fastest.
    Sweep {
        /// The formula computed for each point; empty if the job has several formulas (`set`).
        #[serde(default)]
        formula: String,
        /// Name of the computed column.
        #[serde(default = "result")]
        name: String,
        /// At least one axis.
        axes: Vec<Axis>,
    },
    /// A formula over random draws; draw i of a variable is a pure function of (seed, name, i).
    Sample {
        /// The formula computed for each draw; empty if the job has several formulas (`set`).
        #[serde(default)]
        formula: String,
        /// Name of the computed column.
        #[serde(default = "result")]
        name: String,
        /// Number of rows.
        #[cfg_attr(feature = "openapi", schema(maximum = 1_000_000_000_000_000_i64))]
        rows: u64,
        /// The seed of all draws.
        seed: u64,
        /// The random variables.
        draws: Vec<Draw>,
        /// Correlations between the variables. Pairs that are not listed are uncorrelated.
        #[serde(default)]
        correlations: Vec<Correlation>,
        /// How the draws of a variable are spread.
        #[serde(default)]
        method: SampleMethod,
    },
}

fn result() -> String {
    "result".into()
}

impl JobKind {
    /// Returns the formulas, including the filter.
    pub fn formulas(&self) -> impl Iterator<Item = &str> {
        let (several, one, condition) = match self {
            Self::Eval { formulas } => (formulas.as_slice(), None, None),
            Self::Map { formula, condition, .. } => (&[][..], Some(formula), condition.as_ref()),
            Self::Sweep { formula, .. } | Self::Sample { formula, .. } => (&[][..], Some(formula), None),
        };
        several.iter().chain(one).chain(condition).map(String::as_str)
    }

    /// Returns the name of this kind of job, as users type it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Eval { .. } => "eval",
            Self::Map { .. } => "map",
            Self::Sweep { .. } => "sweep",
            Self::Sample { .. } => "sample",
        }
    }
}

/// A serialisable value of a formula. Tuples may nest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scalar {
    /// evalexpr's `int`.
    Int(i64),
    /// evalexpr's `float`. In JSON it is a number, `"NaN"`, `"inf"` or `"-inf"`; binary formats store its bits.
    Float(#[serde(with = "float_bits")] f64),
    /// evalexpr's `boolean`.
    Boolean(bool),
    /// evalexpr's `string`.
    String(String),
    /// evalexpr's `tuple`.
    Tuple(Vec<Scalar>),
    /// evalexpr's `empty`; also a null.
    Empty,
    /// A date: days since 1970-01-01, within [`calendar::DATES`]; in JSON `"2024-02-29"`.
    Date(#[serde(with = "calendar::date_form")] i64),
    /// A timestamp: microseconds since 1970-01-01T00:00:00Z, within [`calendar::TIMESTAMPS`]; in JSON
    /// `"2024-02-29T13:05:00Z"`.
    Timestamp(#[serde(with = "calendar::timestamp_form")] i64),
    /// A decimal; in JSON `"12.50"`.
    Decimal(Decimal),
}

impl Scalar {
    /// Returns the type of a column that can hold this value; `None` for tuples and empty.
    pub fn column_type(&self) -> Option<ColumnType> {
        match self {
            Self::Int(_) => Some(ColumnType::Int),
            Self::Float(_) => Some(ColumnType::Float),
            Self::Boolean(_) => Some(ColumnType::Boolean),
            Self::String(_) => Some(ColumnType::String),
            Self::Date(_) => Some(ColumnType::Date),
            Self::Timestamp(_) => Some(ColumnType::Timestamp),
            Self::Decimal(decimal) => Some(ColumnType::Decimal(Some(decimal.scale()))),
            Self::Tuple(_) | Self::Empty => None,
        }
    }
}

macro_rules! scalar_from {
    ($($from:ty => $variant:ident),+) => {
        $(impl From<$from> for Scalar {
            fn from(value: $from) -> Self {
                Self::$variant(value.into())
            }
        })+
    };
}

scalar_from!(i64 => Int, f64 => Float, bool => Boolean, String => String, &str => String, Decimal => Decimal);

/// Returns the name of a non-finite float, which JSON has no number for.
pub fn float_name(x: f64) -> Option<&'static str> {
    match x {
        _ if x.is_nan() => Some("NaN"),
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ => None,
    }
}

/// Parses a name that [`float_name`] returns.
pub fn named_float(name: &str) -> Option<f64> {
    [f64::NAN, f64::INFINITY, f64::NEG_INFINITY].into_iter().find(|x| float_name(*x) == Some(name))
}

/// Serialises a float as a number, `"NaN"`, `"inf"` or `"-inf"` in human-readable formats, and as its bits otherwise.
mod float_bits {
    use serde::de::{Error, Unexpected, Visitor};
    use serde::{Deserialize, Deserializer, Serializer};
    use std::fmt;

    pub(super) fn serialize<S: Serializer>(x: &f64, s: S) -> Result<S::Ok, S::Error> {
        if !s.is_human_readable() {
            s.serialize_u64(x.to_bits())
        } else if let Some(name) = super::float_name(*x) {
            s.serialize_str(name)
        } else {
            s.serialize_f64(*x)
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<f64, D::Error> {
        if d.is_human_readable() { d.deserialize_any(Readable) } else { u64::deserialize(d).map(f64::from_bits) }
    }

    struct Readable;

    impl Visitor<'_> for Readable {
        type Value = f64;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a number, \"NaN\", \"inf\" or \"-inf\"")
        }
        fn visit_f64<E: Error>(self, x: f64) -> Result<f64, E> {
            Ok(x)
        }
        // A JSON integer is accepted as a float. It is rounded to nearest, as the same digits with a point would be.
        fn visit_i64<E: Error>(self, x: i64) -> Result<f64, E> {
            Ok(x as f64)
        }
        fn visit_u64<E: Error>(self, x: u64) -> Result<f64, E> {
            Ok(x as f64)
        }
        fn visit_str<E: Error>(self, text: &str) -> Result<f64, E> {
            super::named_float(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
        }
    }
}

/// Names that a formula may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SymbolPolicy {
    /// If given, only these variables, with these types (`--vars-only a,b:float`); a missing type means any.
    #[serde(default)]
    pub vars_only: Option<Vec<(String, Option<ColumnType>)>>,
    /// Which functions may be called (`--functions`).
    #[serde(default)]
    pub functions: FunctionSet,
    /// User-defined functions, such as `bmi(kg, m) = kg / (m * m)` (`--define`). The functions that they call must be
    /// allowed too.
    #[serde(default)]
    pub definitions: Vec<String>,
    /// The result type of `/` for two ints (`--division`). By default an int, with a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub division: Option<Division>,
}

/// The meaning of `/` for two ints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Division {
    /// An int, truncated towards zero: `7 / 2` is 3.
    Int,
    /// A float: `7 / 2` is 3.5.
    Float,
}

/// Sets of functions that a formula may call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum FunctionSet {
    /// No function at all.
    None,
    /// `math::*`, `min max floor round ceil if`, bit operations.
    Math,
    /// Every function.
    #[default]
    All,
}

/// Policy for rows that fail. In an `eval`, every formula has its own outcome regardless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OnError {
    /// The job fails with the error of the lowest failing row. An `eval` fails only after all its formulas are
    /// evaluated.
    #[default]
    Fail,
    /// The row's value is null, and the job succeeds; the count and the first rows are reported.
    Null,
    /// The row is left out, and the job succeeds; the count and the first rows are reported.
    Skip,
}

/// Identifies one version of a file, consistently across all nodes that see the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FileVersion {
    /// The file's size in bytes.
    pub bytes: u64,
    /// The modification time in microseconds since the Unix epoch, a unit that a double holds exactly.
    pub modified_us: i64,
}

impl FileVersion {
    /// Returns the version of a file with this size and modification time, as `stat` reports them.
    pub fn from_stat(bytes: u64, seconds: i64, nanoseconds: i64) -> Self {
        Self { bytes, modified_us: seconds.saturating_mul(1_000_000).saturating_add(nanoseconds / 1_000) }
    }
}

/// The location of a table's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TableInput {
    /// A file that every executor can open by this path (embedded, or a shared directory).
    Shared {
        /// Absolute path.
        path: String,
        /// The file as it was when the job was submitted; the cluster sets it. A job never reads another version.
        #[serde(default)]
        version: Option<FileVersion>,
    },
    /// Bytes that the client has uploaded to the master.
    Uploaded {
        /// BLAKE3 of the bytes, in hexadecimal.
        digest: String,
    },
    /// Multiple files, or objects in object storage.
    Dataset(Dataset),
}

impl TableInput {
    /// Returns the digest of the upload that holds the table, if any.
    pub fn upload(&self) -> Option<&String> {
        match self {
            Self::Shared { .. } => None,
            Self::Uploaded { digest } => Some(digest),
            Self::Dataset(dataset) => dataset.upload.as_ref(),
        }
    }

    /// Returns the path and version of each file that nodes open directly.
    pub fn shared_files_mut(&mut self) -> Vec<(&str, &mut Option<FileVersion>)> {
        match self {
            Self::Shared { path, version } => vec![(path, version)],
            Self::Uploaded { .. } => Vec::new(),
            Self::Dataset(dataset) => {
                let files = dataset.parts.iter_mut().filter_map(|part| match &mut part.place {
                    PartPlace::Shared { path, version } => Some((path.as_str(), version)),
                    PartPlace::Uploaded { .. } | PartPlace::Object(_) => None,
                });
                files.collect()
            }
        }
    }
}

/// One axis of a sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Axis {
    /// The variable.
    pub name: String,
    /// The variable's values.
    pub values: AxisValues,
}

/// The values of an axis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AxisValues {
    /// Integers START + i*STEP, half open.
    IntRange {
        /// First value.
        start: i64,
        /// Exclusive end.
        stop: i64,
        /// Step, not 0.
        step: i64,
    },
    /// Floats START + i*STEP, half open; computed in decimals where 15 digits are enough, and each rounded once.
    FloatRange {
        /// First value.
        start: Scalar,
        /// Exclusive end.
        stop: Scalar,
        /// Step, not 0.
        step: Scalar,
    },
    /// COUNT evenly spaced floats, including both ends.
    Linspace {
        /// First value.
        start: Scalar,
        /// Last value.
        stop: Scalar,
        /// The number of values, at least 1.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000_000_000_000_000_i64))]
        count: u64,
    },
    /// Listed values of one type.
    List(Vec<Scalar>),
}

/// One random variable of a sample.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Draw {
    /// The variable.
    pub name: String,
    /// The variable's distribution.
    pub distribution: Distribution,
    /// The lower bound, if the distribution is truncated below.
    #[serde(default)]
    pub lo: Option<f64>,
    /// The upper bound, if the distribution is truncated above.
    #[serde(default)]
    pub hi: Option<f64>,
    /// A formula that transforms the draw. In it, the variable's own name is the value drawn from the distribution; it
    /// may also read other variables. By default, the drawn value.
    #[serde(default)]
    pub formula: Option<String>,
}

impl Draw {
    /// Returns the formulas of the parameters and bounds, and the one that transforms the draw.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        let dependent =
            if let Distribution::Dependent(dependent) = &self.distribution { Some(dependent) } else { None };
        dependent.into_iter().flat_map(DependentDistribution::formulas).chain(&self.formula)
    }
}

/// Random variables of the rows of a table: row i has draw i of a sample with this seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RowDraws {
    /// The seed of all draws.
    #[serde(default)]
    pub seed: u64,
    /// The variables; their formulas may read columns.
    pub variables: Vec<Draw>,
}

/// The correlation between two random variables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Correlation {
    /// The first variable.
    pub first: String,
    /// The second variable.
    pub second: String,
    /// Between -1 and 1: the correlation parameter of a Gaussian copula.
    pub r: f64,
}

/// How the draws of a variable are spread over its distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum SampleMethod {
    /// Independent draws.
    #[default]
    Random,
    /// A Latin hypercube: one draw in each of n equally likely strata, where n is the number of rows.
    Latin,
    /// A scrambled Sobol sequence, which covers the joint space of all variables evenly.
    Sobol,
}

/// Distributions of draws. Parameters are finite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// Uniform over `[a, b)`.
    Uniform(f64, f64),
    /// Normal with mean and standard deviation.
    Normal(f64, f64),
    /// Exponential with a rate.
    Exponential(f64),
    /// True with this probability.
    Bernoulli(f64),
    /// Uniform integers, both ends included.
    Integer(i64, i64),
    /// One of these values, each equally likely. All have the same type.
    Choice(Vec<Scalar>),
    /// A float whose logarithm is normal with this mean and standard deviation.
    LogNormal(f64, f64),
    /// Triangular: least value, likeliest value, greatest value.
    Triangular(f64, f64, f64),
    /// PERT, a beta distribution of three estimates: least value, likeliest value, greatest value.
    Pert(f64, f64, f64),
    /// Beta with two shapes.
    Beta(f64, f64),
    /// Gamma with shape and scale.
    Gamma(f64, f64),
    /// Weibull with shape and scale.
    Weibull(f64, f64),
    /// Student's t with degrees of freedom.
    Student(f64),
    /// Poisson with a mean.
    Poisson(f64),
    /// The number of successes in independent trials.
    Binomial {
        /// Number of trials.
        #[cfg_attr(feature = "openapi", schema(maximum = 1_000_000_000_000_i64))]
        n: u64,
        /// Probability of success.
        p: f64,
    },
    /// The number of the first successful trial, counted from 1, given the probability of success.
    Geometric(f64),
    /// An integer from 0, with probability proportional to the weight at that index.
    Discrete(Vec<f64>),
    /// A distribution whose parameters are formulas.
    Dependent(DependentDistribution),
}

/// An aggregate that merges the partials of shards into one value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Reduction {
    /// The number of rows with a value.
    Count,
    /// Sum.
    Sum,
    /// Arithmetic mean.
    Mean,
    /// Least value; NaN if any is NaN.
    Min,
    /// Greatest value; NaN if any is NaN.
    Max,
    /// The first row with the least value, with its inputs.
    Argmin,
    /// The first row with the greatest value, with its inputs.
    Argmax,
    /// Sample variance (n - 1).
    Variance,
    /// Square root of the sample variance.
    Stddev,
    /// True where any value is true.
    Any,
    /// True where all values are true.
    All,
    /// Counts in equal bins over `[lo, hi]`.
    Histogram {
        /// Lower edge.
        lo: f64,
        /// Upper edge, included in the last bin.
        hi: f64,
        /// Number of bins.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 100_000))]
        bins: u32,
    },
    /// Quantile with linear interpolation. Above 65,536 values it is an estimate within 0.1 %, unless the job has `exact` or
    /// `exact_quantiles`.
    Quantile(f64),
    /// Quantile with a choice of interpolation, optionally exact for any number of values.
    #[serde(rename = "quantile_by")]
    QuantileBy {
        /// The probability, from 0 to 1.
        p: f64,
        /// The interpolation between two values.
        #[serde(default)]
        method: QuantileMethod,
        /// Whether to read the rows up to four times, if that is needed for an exact result.
        #[serde(default)]
        exact: bool,
    },
    /// The quantile 0.5.
    Median,
    /// The value of the first row that has one.
    First,
    /// The value of the last row that has one.
    Last,
    /// The number of different values: exact up to 65,536, and an estimate beyond.
    Distinct,
    /// Product, as a float.
    Product,
    /// Geometric mean.
    Geomean,
    /// Mean with the second formula as weights.
    #[serde(rename = "weighted_mean")]
    WeightedMean,
    /// Sample covariance (n - 1) of two formulas.
    Cov,
    /// Pearson's correlation of two formulas.
    Corr,
    /// Slope of the least-squares line of the first formula over the second.
    Slope,
    /// Intercept of the least-squares line of the first formula over the second.
    Intercept,
    /// The greatest values, with their rows.
    Top {
        /// The number of values to keep.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000))]
        rows: u32,
    },
    /// The least values, with their rows.
    Bottom {
        /// The number of values to keep.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000))]
        rows: u32,
    },
    /// Counts in equal bins from the least to the greatest finite value; rows are read twice.
    #[serde(rename = "auto_histogram")]
    AutoHistogram {
        /// Number of bins.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 100_000))]
        bins: u32,
    },
    /// Quantile in one pass, even with `exact_quantiles`: above 65,536 values, an estimate within 0.1 %.
    #[serde(rename = "quantile_estimate")]
    QuantileEstimate {
        /// The probability, from 0 to 1.
        p: f64,
        /// The interpolation between two values.
        #[serde(default)]
        method: QuantileMethod,
    },
}

impl Reduction {
    /// Returns the probability and interpolation of a quantile; `None` for other reductions.
    pub fn as_quantile(&self) -> Option<(f64, QuantileMethod)> {
        match *self {
            Self::Median => Some((0.5, QuantileMethod::Linear)),
            Self::Quantile(p) => Some((p, QuantileMethod::Linear)),
            Self::QuantileBy { p, method, .. } | Self::QuantileEstimate { p, method } => Some((p, method)),
            _ => None,
        }
    }

    /// Returns whether the reduction takes two formulas.
    pub fn takes_two(&self) -> bool {
        matches!(self, Self::WeightedMean | Self::Cov | Self::Corr | Self::Slope | Self::Intercept)
    }
}

/// How a quantile is interpolated when its position, `p * (n - 1)`, lies between two values. The names are those of
/// numpy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum QuantileMethod {
    /// Linear interpolation.
    #[default]
    Linear,
    /// The lower value.
    Lower,
    /// The higher value.
    Higher,
    /// The nearer value; on a tie, the one of even rank.
    Nearest,
}

/// How rows are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RowFormat {
    /// Comma-separated values; the stream begins with a header row.
    #[default]
    Csv,
    /// One JSON object per line.
    Ndjson,
    /// The computed value alone, one per line.
    Plain,
    /// Row groups of Apache Parquet.
    Parquet,
    /// A stream of Arrow IPC messages.
    Arrow,
}

impl RowFormat {
    /// Returns whether the format stores typed columns, as opposed to text.
    pub fn is_columnar(self) -> bool {
        match self {
            Self::Csv | Self::Ndjson | Self::Plain => false,
            Self::Parquet | Self::Arrow => true,
        }
    }
}

/// The format of a results stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ResultFormat {
    /// Rows as comma-separated values.
    Csv,
    /// Rows as one JSON object per line.
    Ndjson,
    /// The computed values, one per line.
    Plain,
    /// Small Parquet files, each prefixed with its length: one without rows, then one per row group.
    Parquet,
    /// A stream of Arrow IPC messages, without the end-of-stream marker.
    Arrow,
    /// One JSON document of the reductions.
    Json,
}

#[cfg(test)]
mod tests {
    use super::Scalar;
    use proptest::prelude::{any, prop_assert_eq, proptest};

    fn bits(scalar: &Scalar) -> u64 {
        let Scalar::Float(x) = scalar else { panic!("{scalar:?} is no float") };
        x.to_bits()
    }

    fn from_json(json: &str) -> Result<Scalar, serde_json::Error> {
        serde_json::from_str(json)
    }

    proptest! {
        #[test]
        fn floats_round_trip_bit_identically(x in any::<f64>()) {
            let scalar = Scalar::Float(x);
            let json = serde_json::to_string(&scalar).unwrap();
            // JSON has one NaN; every other float keeps all its bits.
            let expected = if x.is_nan() { f64::NAN.to_bits() } else { x.to_bits() };
            prop_assert_eq!(bits(&from_json(&json).unwrap()), expected);
            let binary = postcard::to_stdvec(&scalar).unwrap();
            prop_assert_eq!(bits(&postcard::from_bytes(&binary).unwrap()), x.to_bits());
        }
    }

    #[test]
    fn floats_are_readable_in_json() {
        for (x, json) in [
            (1.5, "1.5"),
            (2.0, "2.0"),
            (-0.0, "-0.0"),
            (f64::NAN, "\"NaN\""),
            (f64::INFINITY, "\"inf\""),
            (f64::NEG_INFINITY, "\"-inf\""),
        ] {
            let json = format!("{{\"float\":{json}}}");
            assert_eq!(serde_json::to_string(&Scalar::Float(x)).unwrap(), json);
            assert_eq!(bits(&from_json(&json).unwrap()), x.to_bits());
        }
        assert_eq!(from_json("{\"float\":3}").unwrap(), Scalar::Float(3.0));
        assert_eq!(from_json("{\"float\":-3}").unwrap(), Scalar::Float(-3.0));
        let refused = from_json("{\"float\":\"three\"}").unwrap_err().to_string();
        assert!(refused.contains("a number, \"NaN\", \"inf\" or \"-inf\""), "{refused}");
    }
}
