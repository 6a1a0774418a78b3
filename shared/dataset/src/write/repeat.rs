//! Detects a run that repeats a committed run. The two runs then have the same [identity](quipu_calc::run_ids), as runs
//! with the same idempotency key do. A repeated run adds nothing to the dataset.

use super::{DatasetWriter, OutputTarget};
use crate::dir::{DatasetRun, Manifest};
use crate::error::DatasetError;
use crate::temporary::is_memory_file;
use quipu_calc::decimal::to_float;
use quipu_calc::formula::{add_needed, become_type, defined_name};
use quipu_calc::program::converted_bindings;
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::columnar::Codec;
use quipu_calc::totals::bound_total;
use quipu_spec::access::Namespace;
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use quipu_spec::dataset::{CommitMode, Dataset, PartLocation};
use quipu_spec::job::{ColumnType, Division, JobKind, JobSpec, OnError, Scalar, SortKey, TableInput, Uncertainty};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The number of hexadecimal digits of each digest in a fingerprint.
const DIGEST_DIGITS: usize = 16;

/// What a client knows about a run beyond its job's spec. It distinguishes a repeat from another job with the same key.
#[derive(Clone, Debug, Default)]
pub struct RunOrigin {
    /// The order of the rows, if the spec omits it.
    pub sort: Vec<SortKey>,
    /// The row limit, if the spec omits it.
    pub limit: Option<u64>,
    /// The job's tables, by the name of their lookup. The input table has the empty name.
    pub tables: BTreeMap<String, TableOrigin>,
    /// The formulas of the workbook that the job belongs to.
    pub cells: BTreeSet<String>,
    /// The text and the arguments of that workbook.
    pub workbook: Option<String>,
}

/// The files from which a table was read, before any was copied or uploaded.
#[derive(Clone, Debug, Default)]
pub struct TableOrigin {
    /// The canonical paths and URLs outside the output dataset, or `None` if one is unknown, as that of a pipe is.
    pub files: Option<Vec<String>>,
    /// The runs of the output dataset that wrote the remaining files.
    pub runs: BTreeSet<String>,
    /// The table's [read options](crate::OpenDataset::options_fingerprint), if they are known.
    pub options: Option<String>,
}

/// How two runs with the same identity differ. A cause precedes its effects: other input, for example, also changes the
/// totals in the query.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Input,
    ReadOptions,
    Mode,
    Partitions,
    Query,
}

impl Difference {
    fn description(self) -> &'static str {
        match self {
            Self::Input => "other input",
            Self::ReadOptions => "other options for reading its input",
            Self::Mode => "another write mode, such as --append or --overwrite",
            Self::Partitions => "other partition columns (--partition-by)",
            Self::Query => "other formulas, variables or options",
        }
    }
}

/// Returns a job's fingerprint: named digests of what it computes and reads. Two runs are compared by the digests that
/// both have, so a digest is omitted where it is unknown, and its definition must never change.
pub(super) fn fingerprint(
    spec: &JobSpec,
    origin: &RunOrigin,
    (mode, partition_by): (CommitMode, &[String]),
    reads_output: bool,
) -> BTreeMap<String, String> {
    let (kind, input, columns) = match &spec.kind {
        JobKind::Map { formula, condition, name, schema, input } => {
            (json!([formula, condition, name]), input_of(input), &schema.columns[..])
        }
        kind => (json!(kind), None, &[][..]),
    };
    // Variables that a worker receives converted to the type of a column or declaration are part of `evaluation`.
    let is_column = |name: &String| columns.iter().any(|column| column.variable == *name);
    let is_converted = |name: &String| {
        is_column(name) || spec.symbols.vars_only.iter().flatten().any(|(declared, _)| declared == name)
    };
    let bindings = Vec::from_iter(spec.bindings.iter().filter(|(name, _)| !is_converted(name)));
    let JobSpec { set, lets, select, over, draws, by, reductions, aggregates, results, .. } = spec;
    let shaping = json!([spec.by_names, spec.having, spec.order_by, spec.unique, spec.drop, spec.rename]);
    let job = |bindings: &[_]| {
        let job = json!([kind, bindings, set, lets, select, over, draws, by, reductions, aggregates, results]);
        // Older stored fingerprints lack `shaping`, so it is hashed only if the job sets one of its fields.
        if shaping == json!([[], null, [], null, [], {}]) { job } else { json!([job, shaping]) }
    };
    // A total is bound under the text of its call.
    let variables = Vec::from_iter(bindings.iter().copied().filter(|(name, _)| !name.ends_with(')')));
    let joins = Vec::from_iter(spec.lookups.iter().map(|(name, lookup)| (name, &lookup.join)));
    let sort = if origin.sort.is_empty() { &spec.sort } else { &origin.sort };
    let query = json!([job(&variables), joins, sort, origin.limit.or(spec.limit).or(spec.end_row)]);
    let mut values = vec![("job".to_owned(), job(&bindings)), ("query".into(), query)];
    values.extend(input.map(|(name, value)| (name.into(), value)));
    values.push(("division".into(), json!(spec.symbols.end_user || spec.symbols.division == Some(Division::Float))));
    let mut converted = BTreeMap::from_iter(converted_bindings(spec));
    converted.retain(|name, value| is_converted(name) && *value != Scalar::Empty);
    converted.iter_mut().filter(|(name, _)| is_column(name)).for_each(|(_, value)| widen(value));
    let Uncertainty { errors, replicates, sensitivity, .. } = spec.uncertainty;
    let evaluation = json!([converted, spec.exact, spec.symbols.end_user, errors, replicates, sensitivity]);
    values.push(("evaluation".into(), evaluation));
    // One digest for each function, because only a worker knows those of the cluster.
    let mut called = Vec::new();
    add_needed(&mut called, &[&spec.symbols.definitions.iter().cloned().collect()], spec.formulas());
    values.extend(called.iter().map(|text| (digest_name("function", defined_name(text)), json!(text))));
    // A run that stops at a failed row has committed the rows of every policy.
    if spec.on_error != OnError::Fail {
        values.push(("on_error".into(), json!(spec.on_error)));
    }
    // Every mode can create a dataset, so a run that does matches all of them.
    if mode != CommitMode::Create {
        values.push(("mode".into(), json!([mode, mode.replaces_rows() && reads_output])));
    }
    // The other modes follow the dataset, whose partitions a later run may change. The format is left out, because
    // `map` and `submit` have different defaults.
    if matches!(mode, CommitMode::Create | CommitMode::Overwrite) {
        values.push(("partitions".into(), json!(partition_by)));
    }
    if !origin.cells.is_empty() {
        values.push(("formulas".into(), json!(origin.cells)));
    }
    values.extend(origin.workbook.as_ref().map(|text| ("workbook".into(), json!(text))));
    for (name, lookup) in &spec.lookups {
        let (path, digest) = (&lookup.table.path, &lookup.table.digest);
        if path.as_deref().is_some_and(|path| !is_transient(path)) {
            values.push((digest_name("paths", name), json!(path)));
        } else if blake3::Hash::from_hex(digest).is_ok() {
            values.push((digest_name("upload", name), json!(digest)));
        }
    }
    for (name, table) in &origin.tables {
        let files = table.files.as_ref().filter(|files| !files.iter().any(|path| is_transient(path)));
        values.extend(files.map(|files| (digest_name("files", name), json!(files))));
        values.extend(table.options.as_ref().map(|options| (digest_name("options", name), json!(options))));
    }
    let digest = |value: Value| blake3::hash(value.to_string().as_bytes()).to_hex()[..DIGEST_DIGITS].to_owned();
    values.into_iter().map(|(name, value)| (name, digest(value))).collect()
}

/// Converts the replacement of a column's nulls to a type that does not depend on the column's, which is inferred anew
/// for each run.
fn widen(value: &mut Scalar) {
    match *value {
        Scalar::Decimal(decimal) => *value = Scalar::Float(to_float(decimal)),
        Scalar::Date(days) => *value = Scalar::Timestamp(days.saturating_mul(MICROSECONDS_PER_DAY)),
        Scalar::Int(_) => become_type(value, ColumnType::Float),
        _ => become_type(value, ColumnType::Timestamp),
    }
}

fn digest_name(kind: &str, table: &str) -> String {
    if table.is_empty() { kind.to_owned() } else { format!("{kind} {table}") }
}

fn input_of(input: &TableInput) -> Option<(&'static str, Value)> {
    let paths: Vec<&String> = match input {
        TableInput::Uploaded { digest } | TableInput::Dataset(Dataset { upload: Some(digest), .. }) => {
            return Some(("upload", json!(digest)));
        }
        TableInput::Shared { path, .. } => vec![path],
        TableInput::Dataset(Dataset { parts, .. }) => Vec::from_iter(parts.iter().map(|part| match &part.place {
            PartLocation::Shared { path, .. } => path,
            PartLocation::Object(object) => &object.url,
            PartLocation::Uploaded { .. } => &part.name,
        })),
    };
    // The list is empty on a worker, which does not receive a dataset's parts.
    (!paths.is_empty() && !paths.iter().any(|path| is_transient(path))).then(|| ("paths", json!(paths)))
}

/// Returns whether `path` is that of a temporary copy, whose name is random.
fn is_transient(path: &str) -> bool {
    let temporary = std::env::temp_dir().join("quipu-").display().to_string();
    let is_copy = path.starts_with(&temporary) && Path::new(path).parent() == Path::new(&temporary).parent();
    is_copy || is_memory_file(Path::new(path))
}

impl OutputTarget {
    /// Sets the origin of the run that [`Self::begin_run`] starts.
    pub fn with_origin(self, origin: RunOrigin) -> Self {
        Self { origin, ..self }
    }

    /// Returns whether the origin's workbook was committed under this key, and now reads its own output. This needs
    /// no job, so it also works if that commit removed columns that the workbook needs. This method blocks.
    pub fn repeats_workbook(self, namespace: Namespace) -> Result<bool, DatasetError> {
        let mut spec = JobSpec::new(JobKind::Eval { formulas: Vec::new() });
        spec.queue.namespace = namespace;
        let mut writer = DatasetWriter::new(self, spec, Codec::Snappy);
        let of_job = ["job", "query", "evaluation", "division", "partitions"];
        writer.run.fingerprint.retain(|name, _| !of_job.contains(&name.as_str()));
        let (manifest, own) = (writer.dir.manifest()?.manifest, writer.run.fingerprint.get("workbook"));
        Ok(manifest.run_like(&writer.run.id).is_some_and(|run| {
            own.is_some()
                && own == run.fingerprint.get("workbook")
                && writer.rereads_any(run)
                && writer.difference_from(run).is_none()
        }))
    }
}

impl DatasetWriter {
    /// Returns whether the commit of `run` explains why this job reads other rows from `table` than that run did.
    fn rereads(&self, table: &str, run: &DatasetRun) -> bool {
        match self.origin.tables.get(table) {
            Some(TableOrigin { files, runs, .. }) => {
                let is_known = run.fingerprint.contains_key(&digest_name("files", table));
                runs.contains(&run.id) && files.as_ref().is_some_and(|files| files.is_empty() || is_known)
            }
            None if self.origin.tables.is_empty() => table.is_empty() && self.has_read_output(),
            // The table is the result of an earlier pass over the other tables.
            None => self.origin.tables.keys().any(|table| self.rereads(table, run)),
        }
    }

    fn rereads_any(&self, run: &DatasetRun) -> bool {
        self.rereads("", run) || self.origin.tables.keys().any(|table| self.rereads(table, run))
    }

    /// Returns how the job or the input of the committed `run` differs from this one's, if it does.
    fn difference_from(&self, run: &DatasetRun) -> Option<Difference> {
        let agree = |name: &str| Some(self.run.fingerprint.get(name)? == run.fingerprint.get(name)?);
        let rereads_any = self.rereads_any(run);
        let difference = |name: &String| match name.split_once(' ').unwrap_or((name, "")) {
            ("paths" | "upload", table) => (!self.rereads(table, run)).then_some(Difference::Input),
            ("files", table) => (agree(&digest_name("upload", table)) != Some(true)).then_some(Difference::Input),
            // Totals and earlier passes of a rewrite have new values, so only their formulas can be compared.
            ("job", _) if rereads_any && bound_total(&self.spec).is_some() => {
                (agree("query").is_none() && run.formulas != self.run.formulas).then_some(Difference::Query)
            }
            ("formulas", _) => rereads_any.then_some(Difference::Query),
            // A comment changes the text, but not the job.
            ("workbook", _) => None,
            ("options", _) => Some(Difference::ReadOptions),
            ("mode", _) => Some(Difference::Mode),
            ("partitions", _) => Some(Difference::Partitions),
            _ => Some(Difference::Query),
        };
        run.fingerprint.keys().filter(|name| agree(name) == Some(false)).filter_map(difference).min()
    }

    /// Completes a repeat whose job must not be submitted, and returns whether this run is one. Such a job would read
    /// its own output. This method blocks.
    pub fn finish_without_job(&self) -> Result<bool, DatasetError> {
        let reads_output = self.has_read_output() || self.origin.tables.values().any(|table| !table.runs.is_empty());
        if !self.is_repeat || !reads_output {
            return Ok(false);
        }
        self.publish(&Manifest::default()).map(|_| true)
    }

    /// Returns whether `manifest` records this run, or an earlier run with the same identity, as committed.
    ///
    /// # Errors
    /// If the committed run has the same idempotency key, but came from a different job or input.
    pub(super) fn is_in(&self, manifest: &Manifest) -> Result<bool, DatasetError> {
        let earlier = manifest.run_like(&self.run.id).filter(|run| run.id != self.run.id);
        match earlier.and_then(|run| self.difference_from(run)).map(Difference::description) {
            Some(difference) => Err(DatasetError::InvalidData {
                message: format!("this idempotency key was used in {} for a job with {difference}", self.dir.root),
                hint: Some(
                    "nothing was written; the earlier job's rows are committed, and a new key would apply this job too",
                ),
            }),
            None => Ok(manifest.identities().contains(identity_of(&self.run.id))),
        }
    }

    /// Returns whether a run with the same idempotency key was committed before this one began.
    pub fn is_repeat(&self) -> bool {
        self.is_repeat
    }
}
