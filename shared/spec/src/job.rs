//! A job as data: formulas, the source of their rows, and the sink of their values.
//!
//! A spec is plain data: it travels as JSON in requests, on the link and in the job log. Older masters reject unknown
//! fields, so a field that a release adds is omitted while it has its default.

mod axis;
mod dependent;
mod draws;
mod estimates;
mod output;
mod queue;
mod reduction;
mod scalar;
mod schedule;
#[cfg(feature = "openapi")]
mod schema;
mod symbols;
mod table;
mod uncertainty;

pub use crate::table_input::{FileVersion, TableInput};
pub use axis::{Axis, AxisValues};
pub use dependent::{DependentDistribution, DrawFamily};
pub use draws::{Correlation, Distribution, Draw, RowDraws, SampleMethod};
pub use estimates::ResultEstimates;
pub use output::{KeyedText, ResultFormat, RowFormat, SortKey};
pub use queue::{Dependency, DependencyEnd, QueueOptions};
pub use reduction::{Aggregate, IntervalEnd, QuantileMethod, Reduction, ResultFormula};
pub use scalar::{Scalar, float_name, named_float};
pub use schedule::{MissedRuns, Overlap, ScheduleSpec};
pub use symbols::{Division, FunctionSet, ListVariable, SymbolPolicy, VariableType};
pub use table::*;
pub use uncertainty::{
    ERROR_FUNCTIONS, INDEX_COLUMNS, INPUT_COLUMN, OUTPUT_COLUMN, StopRule, StopStage, Uncertainty, error_columns,
};

use crate::dataset::{DatasetCommit, DatasetRead, DatasetSink};
use crate::lookup::JobLookup;
use crate::query::JobSources;
use crate::storage::Listings;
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
    /// For a `sample`: its error bars, stopping rule and sensitivity analysis.
    #[serde(default, skip_serializing_if = "Uncertainty::is_default")]
    pub uncertainty: Uncertainty,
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
    /// What the master found when it resolved the job's tables. A master takes only the paths from a request, and omits
    /// the field from responses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(ignore, value_type = Object))]
    pub listings: Listings,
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
    /// With `copy_chunks`: also copies columns that are compressed with Zstandard, not only those with Snappy. All shards
    /// must agree on this, including those that an earlier release has completed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copy_zstd: bool,
    /// With `copy_chunks`: also copies from a dataset. The output then has the row groups of all its files, including those
    /// whose columns are encoded again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copy_parts: bool,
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
    /// Shards may omit rows that sort beyond it; only `limit` makes the cluster limit the rows exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_limit: Option<u64>,
    /// The types of the totals among `bindings` that are null, such as the maximum of no rows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub null_types: BTreeMap<String, ColumnType>,
    /// What the client has warned about, such as a guess about a file; at most 50 texts of 2,000 bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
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
            uncertainty: Uncertainty::default(),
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
            listings: Listings::new(),
            sink: None,
            commit: None,
            output_read: None,
            results: Vec::new(),
            sort: Vec::new(),
            limit: None,
            end_row: None,
            copy_chunks: false,
            copy_zstd: false,
            copy_parts: false,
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
        self.output_read.clone().or_else(|| DatasetRead::from_job(self, &self.sink.as_ref()?.folder))
    }

    /// Returns whether the job reduces its rows.
    pub fn reduces(&self) -> bool {
        !self.reductions.is_empty() || !self.aggregates.is_empty() || self.has_groups()
    }

    /// Returns whether the job reduces its rows to a table, with a row for each group.
    pub fn has_groups(&self) -> bool {
        !self.by.is_empty() || self.uncertainty.sensitivity
    }

    /// Returns whether the job sorts rows, as opposed to groups.
    pub fn sorts_rows(&self) -> bool {
        !self.sort.is_empty() && !self.reduces()
    }

    /// Returns whether the job sorts or limits rows, which needs an extra step after its shards have run.
    pub fn selects_rows(&self) -> bool {
        (!self.sort.is_empty() || self.limit.is_some()) && !self.reduces()
    }

    /// Returns whether the job's client sorts or limits the rows, so that the stored result is not the final one.
    pub fn client_selects_rows(&self) -> bool {
        let is_selected = self.client_limit.is_some() || !self.row_sort_keys().is_empty();
        is_selected && !self.reduces() && !self.selects_rows() && self.sink.is_none()
    }

    /// Returns whether a job with a `sink` must merge all rows or groups in one shard, to apply the limit or to sort
    /// the groups.
    pub fn merges_serially(&self) -> bool {
        self.limit.is_some() || (self.reduces() && !self.sort.is_empty())
    }

    /// Returns the spec that the shards run. If the job sorts or limits rows, the shards yield Arrow in row order.
    pub fn shard_spec(&self) -> Cow<'_, Self> {
        if self.selects_rows() {
            Cow::Owned(Self { sort: Vec::new(), limit: None, ..self.sortable_by(&self.sort) })
        } else {
            Cow::Borrowed(self)
        }
    }

    /// An alias of [`Self::shard_spec`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn of_shards(&self) -> Cow<'_, Self> {
        self.shard_spec()
    }

    /// Returns this job with Arrow output that can be sorted by `keys`. If the job's format is text, each row's
    /// rendered text is carried unchanged.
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
        // A sort key that is a plain name refers to a column directly, and so is not a formula.
        let is_formula = |key: &&SortKey| key.column.contains(|c| "(+-*/%^<>=!&|.".contains(c));
        let ordered = sort.iter().filter(is_formula).chain(&self.order_by).map(|key| &key.column);
        let until = self.uncertainty.until.iter().map(|rule| &rule.condition);
        let filters = self.having.iter().chain(until).chain(self.unique.iter().flatten());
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
        if (self.reduces() && !self.has_groups()) || self.uncertainty.condition_in(StopStage::Trial).is_some() {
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
