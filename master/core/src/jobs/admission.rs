//! Checks jobs before they are accepted, and computes their plan for the scheduler.

use quipu_api::eval::VARIABLES_MAX;
use quipu_api::service::{Code, NamespaceStorage, ServiceError};
use quipu_calc::program::{JobProgram, ResultShape, sort_column};
use quipu_calc::reduce::JobReducers;
use quipu_calc::table::columnar::Codec;
use quipu_calc::table::columnar::ShardColumns;
use quipu_calc::table::dataset::check_dataset;
use quipu_calc::totals::unbound_total;
use quipu_calc::windows::WindowPass;
use quipu_dataset::encode::RowSelector;
use quipu_master_access::tokens::TokenTable;
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_eval::library::LibraryTable;
use quipu_master_input::table_index::shared_file_error;
use quipu_master_stages::graph::{RUNS_MAX, WindowPlan};
use quipu_master_store::index::{Index, Opener};
use quipu_node::config::{LimitsConfig, NamespaceQuota};
use quipu_node::files::SharedDirs;
use quipu_node::objects::{ObjectStores, SharedUrls, is_url};
use quipu_plan::{TableAccess, check_sources};
use quipu_scheduler::{JobPlan, Verification};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::{CommitMode, Dataset, DatasetSink, FILE_ROWS, PartPlace};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    FunctionSet, JobKind, JobSpec, OnError, QueueOptions, RowFormat, Scalar, SymbolPolicy, TableInput,
};
use quipu_spec::job::{WARNING_BYTES_MAX, WARNINGS_MAX};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The target size of a shard's output in bytes, so that a worker's memory does not grow with a job's rows.
pub const SHARD_BYTES_TARGET: u64 = 4 * 1024 * 1024;
/// The maximum length in bytes of a job's name, which is shown in tables and logs.
const NAME_BYTES_MAX: usize = 128;
/// The maximum length in bytes of a label's name, and of its value.
const LABEL_BYTES_MAX: usize = 128;
/// The maximum total bytes of a job's fixed variables and allowed variable names. Synchronous evaluation has a similar
/// limit.
const BINDING_BYTES_MAX: usize = 1 << 20;
/// The inline size of a value in bytes, excluding its heap data.
const SCALAR_BYTES: usize = size_of::<Scalar>();
/// The highest priority. Its negation is the lowest.
pub const PRIORITY_MAX: i8 = 100;
/// The maximum number of retries of a job.
const RETRIES_MAX: u32 = 100;
/// The number of formulas in a worker's first shard of an `eval`, before its rate is measured.
const EVAL_INITIAL_ROWS: u64 = 64;
/// The maximum number of formulas in a shard of an `eval`, since they travel with the lease.
const EVAL_SHARD_ROWS_MAX: u64 = 4096;
/// The target duration in nanoseconds of the first shards of generated rows: long compared with a round trip, short
/// compared with a job.
const INITIAL_NS: f64 = 5e6;
/// The maximum rows in the first shards, since cost estimates may be wrong.
const INITIAL_ROWS_MAX: u64 = 1 << 20;
/// The rows in the first shards of a columnar table, and the minimum for its longest shards. About one page of rows.
const COLUMNAR_ROWS: u64 = 8 * BLOCK_ROWS;

/// The rows in a shard of an uploaded columnar table. Row groups are pulled whole, and many writers use this size, so
/// no row group is pulled twice.
const PULLED_COLUMNAR_ROWS: u64 = 30 * BLOCK_ROWS;
/// The factor by which shards of a table run longer. Each one sorts and sends its groups again, and decompresses the
/// dictionaries of its first row group, which dominates the cost of short shards.
const TABLE_TIME_FACTOR: u64 = 8;
/// Shards of a columnar table have this many times more rows if the job filters rows or selects columns.
pub const NARROWED_ROWS_FACTOR: u64 = 16;
/// The rows in a cached shard, unless another bound is lower. Shards grow if the job would have more than
/// `CACHED_SHARDS`.
const CACHED_ROWS: u64 = 64 * BLOCK_ROWS;
const CACHED_SHARDS: u64 = 4_096;
/// The target size in bytes of a file that a shard writes.
const FILE_BYTES_TARGET: u64 = 16 << 20;
/// The most files, or sets of partitions, that one shard writes.
const SHARD_FILES_MAX: u64 = 16;
/// The number of files that a shard writes before its worker's rate is known.
const INITIAL_SHARD_FILES: u64 = 3;
/// The target size in bytes of a shard's window function values, which it holds in memory.
const WINDOW_BYTES_TARGET: u64 = 8 << 20;
/// The factor by which shards of window arguments are longer than usual, because each partition reads from all of them.
const ARGUMENT_ROWS_FACTOR: u64 = 4;
const SORT_KEYS_MAX: usize = 64;
/// The maximum number of columns by which a dataset is partitioned.
const PARTITION_COLUMNS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub struct Admission {
    pub limits: LimitsConfig,
    /// The quotas of namespaces that are named in the configuration.
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// The tokens; those scoped to a namespace also declare it.
    pub tokens: Arc<TokenTable>,
    /// The directories in which a `map` may read a file by path, unless its namespace has its own. On a cluster only
    /// the operator may allow this, since nodes can read files that the tenant cannot.
    pub folders: SharedDirs,
    /// Where workers may write datasets, unless the namespace has directories of its own.
    pub output_folders: SharedDirs,
    /// The object stores, with the URLs that jobs may read and write.
    pub stores: Arc<ObjectStores>,
    /// The hosts that webhooks may notify of a job's end.
    pub webhooks: Arc<WebhookHosts>,
    /// Functions that formulas may call without defining them.
    pub library: Arc<LibraryTable>,
    pub data_zones: Arc<super::data_zones::DataZones>,
}

pub struct AdmittedJob {
    pub spec: Arc<JobSpec>,
    /// The spec for workers: without the formulas of an `eval`, which come with each shard.
    pub lean_spec: Arc<JobSpec>,
    pub plan: JobPlan,
    /// Empty reducers, if the job has reductions that the master merges.
    pub reducers: Option<JobReducers>,
    /// How the job's result is built from the merged reducers.
    pub shape: Arc<ResultShape>,
    /// Set if the master sorts or limits the job's rows.
    pub selector: Option<Arc<RowSelector>>,
    /// The first bytes of the results.
    pub header: Vec<u8>,
    /// The expected bytes of output per row.
    pub row_bytes: u64,
    /// Whether workers open the table themselves.
    pub shared_input: bool,
    /// The columns of the table that workers read.
    pub read_columns: Arc<ShardColumns>,
    /// The plan of each level of window functions, with the columns that its arguments read.
    pub windows: Vec<(WindowPlan, Arc<ShardColumns>)>,
}

impl AdmittedJob {
    /// Returns whether workers merge the job's groups, or its sorted or limited rows, in a stage after its shards.
    pub fn workers_merge(&self) -> bool {
        self.spec.sink.is_some() && (self.spec.reduces() || self.spec.selects_rows())
    }

    /// Returns whether the job's result is a list of files, produced by a stage after its shards.
    pub fn ends_with_stage(&self) -> bool {
        self.workers_merge() || self.spec.worker_commits()
    }

    /// Returns whether the job ends as soon as its first rows reach its limit.
    pub fn stops_at_limit(&self) -> bool {
        self.selector.is_some() && self.spec.sort.is_empty()
    }

    /// Returns whether the shards' outputs are stored as the job's results, or as the input of [`Self::selector`].
    pub fn has_row_results(&self) -> bool {
        self.reducers.is_none() && !self.ends_with_stage()
    }
}

impl Admission {
    /// Creates an admission check from the limits and the quotas of the configured namespaces.
    pub fn new(limits: &LimitsConfig, namespaces: &BTreeMap<Namespace, NamespaceQuota>, folders: SharedDirs) -> Self {
        let (limits, namespaces) = (limits.clone(), namespaces.clone());
        let (tokens, webhooks, library) = (Arc::default(), Arc::default(), Arc::default());
        Self {
            limits,
            namespaces,
            tokens,
            output_folders: if folders == SharedDirs::Any { SharedDirs::Any } else { SharedDirs::Below(Vec::new()) },
            folders,
            stores: Arc::default(),
            webhooks,
            library,
            data_zones: Arc::default(),
        }
    }

    /// Checks a new job that needs no planning. Fails like [`Self::admit`].
    pub fn admit_new(&self, spec: &mut JobSpec) -> Result<AdmittedJob, ServiceError> {
        self.complete_new(spec)?;
        self.admit(spec)
    }

    /// Applies the rules that only new jobs must meet: the functions, webhook hosts and queue limits that are allowed
    /// now. Adds the definitions of the cluster's functions that the job calls.
    pub(super) fn complete_new(&self, spec: &mut JobSpec) -> Result<(), ServiceError> {
        self.check_queue_options(&spec.queue)?;
        if let Some(url) = &spec.queue.notify {
            self.webhooks.check(url)?;
        }
        let verified = self.namespaces.get(&spec.queue.namespace).and_then(|quota| quota.verify_permille);
        spec.queue.cache &= verified.unwrap_or_default() == 0;
        let mut symbols = std::mem::take(&mut spec.symbols);
        self.complete(&spec.queue.namespace, &mut symbols, spec.formulas());
        spec.symbols = symbols;
        Ok(())
    }

    fn check_queue_options(&self, queue: &QueueOptions) -> Result<(), ServiceError> {
        let long = |text: &String| text.is_empty() || text.len() > LABEL_BYTES_MAX;
        let LimitsConfig { labels_max, dependencies_max, .. } = self.limits;
        if queue.labels.len() > labels_max
            || queue.labels.iter().any(|(key, value)| long(key) || value.len() > LABEL_BYTES_MAX)
        {
            let message = format!(
                "a job has at most {labels_max} labels (limits.labels_max), of 1 to {LABEL_BYTES_MAX} bytes each"
            );
            return Err(ServiceError::new(Code::BadLabel, message));
        }
        if queue.limits.len() > labels_max || queue.limits.keys().any(long) {
            let message = format!(
                "a job has at most {labels_max} named limits (limits.labels_max), with names of 1 to {LABEL_BYTES_MAX} \
                 bytes each"
            );
            return Err(ServiceError::new(Code::BadLabel, message));
        }
        check_priority(queue.priority)?;
        if queue.after.len() > dependencies_max {
            return Err(ServiceError::new(
                Code::TooManyDependencies,
                format!("a job waits for at most {dependencies_max} others (limits.dependencies_max)"),
            ));
        }
        if queue.verify_permille > 1_000 {
            return Err(ServiceError::new(Code::BadVerify, "at most 1000 per mille of a job's shards can be verified"));
        }
        if queue.retries > RETRIES_MAX {
            return Err(ServiceError::new(
                Code::TooManyRetries,
                format!("a job is retried at most {RETRIES_MAX} times"),
            ));
        }
        Ok(())
    }

    /// Checks a job whose tables are not resolved yet, as far as that is possible without them.
    pub(super) fn check_unresolved(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        self.check_settings(spec)?;
        check_sources(spec, &self.table_access(&spec.queue.namespace))
    }

    /// Returns what the jobs of a namespace may read in place.
    pub(crate) fn table_access(&self, namespace: &Namespace) -> TableAccess {
        let (folders, urls) = (self.folders_of(namespace), self.urls_of(namespace));
        TableAccess { folders, urls, stores: Arc::clone(&self.stores), limits: self.limits.clone() }
    }

    /// Checks the parts of a job that depend on no table.
    fn check_settings(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        if let Some(name) = &spec.name
            && name.len() > NAME_BYTES_MAX
        {
            return Err(ServiceError::new(
                Code::NameTooLong,
                format!("a job's name has at most {NAME_BYTES_MAX} bytes"),
            ));
        }
        if spec.warnings.len() > WARNINGS_MAX || spec.warnings.iter().any(|text| text.len() > WARNING_BYTES_MAX) {
            let message = format!("a job has at most {WARNINGS_MAX} warnings of {WARNING_BYTES_MAX} bytes each");
            return Err(ServiceError::new(Code::BadField, message));
        }
        check_variables(spec)?;
        if spec.commit.is_some() && spec.sink.is_none() {
            return Err(ServiceError::new(Code::BadField, "a job with \"commit\" needs a \"sink\""));
        }
        spec.sink.iter().try_for_each(|sink| self.check_sink(spec, sink))
    }

    /// Checks a job and plans it. An error in a formula has the kind `Invalid` and a position; other errors have the
    /// kind `Usage`.
    pub fn admit(&self, spec: &JobSpec) -> Result<AdmittedJob, ServiceError> {
        self.check_settings(spec)?;
        if let Some(total) = unbound_total(spec, &self.limits.formula) {
            let message = format!(
                "{total:.80} aggregates a whole column, which takes a pass before this job; an embedded cluster needs \
                 its value bound first"
            );
            return Err(ServiceError::new(Code::BadReduction, message));
        }
        if let JobKind::Map { input: TableInput::Shared { path, .. }, .. } = &spec.kind {
            self.folder_of(&spec.queue.namespace, path)?;
        }
        if let JobKind::Map { input: TableInput::Dataset(dataset), schema, .. } = &spec.kind {
            check_dataset(dataset, schema).map_err(|error| ServiceError::new(Code::BadSchema, error.to_string()))?;
            self.check_parts(&spec.queue.namespace, dataset)?;
        }
        let program = JobProgram::compile(spec, &self.limits.formula, TierChoice::Auto)?;
        let lean_spec = Arc::clone(program.spec());
        let program = if spec.selects_rows() { self.compile_sorted(&lean_spec)? } else { program };
        self.check_rows(spec, program.rows())?;
        if spec.sink.is_some() && program.reducers().is_some_and(JobReducers::may_take_passes) {
            let message =
                "exact quantiles may take several passes, which workers can't merge; leave out --direct or --exact";
            return Err(ServiceError::new(Code::BadField, message));
        }
        let plan = JobPlan { data_zone: self.data_zones.of(spec), ..self.plan(&program, spec) };
        let windows = program.window_passes().iter().map(|pass| plan_window(pass, &plan)).collect::<Result<_, _>>()?;
        let has_selector = spec.selects_rows() && spec.sink.is_none();
        Ok(AdmittedJob {
            windows,
            spec: Arc::new(spec.clone()),
            lean_spec,
            plan,
            reducers: if spec.sink.is_none() { program.reducers().cloned() } else { None },
            shape: Arc::clone(program.result_shape()),
            selector: has_selector.then(|| Arc::new(RowSelector::new(spec, &program))),
            header: if spec.sink.is_some() || has_selector { Vec::new() } else { program.header().to_vec() },
            row_bytes: program.row_bytes(),
            shared_input: spec.reads_shared_file(),
            read_columns: program.read_columns().into(),
        })
    }

    /// Compiles the shards of a job that sorts or limits rows, as workers do, and checks that their output has its
    /// keys.
    fn compile_sorted(&self, spec: &JobSpec) -> Result<JobProgram, ServiceError> {
        let program = JobProgram::compile(&spec.of_shards(), &self.limits.formula, TierChoice::Auto)?;
        let fields = program.output_types().into_iter().flat_map(|types| types.fields());
        let names = Vec::from_iter(fields.map(|field| field.name().as_str()));
        if spec.sort.len() > SORT_KEYS_MAX {
            return Err(ServiceError::new(
                Code::BadField,
                format!("a cluster sorts by at most {SORT_KEYS_MAX} columns"),
            ));
        }
        spec.sort.iter().try_for_each(|key| sort_column(key, &names).map(drop))?;
        Ok(program)
    }

    /// Refuses a table of too many files.
    pub fn check_files(&self, input: &TableInput) -> Result<(), ServiceError> {
        match (input, self.limits.table_files_max) {
            (TableInput::Dataset(Dataset { parts, .. }), max) if parts.len() > max => {
                let message = format!("{} files are over the limit of {max} (limits.table_files_max)", parts.len());
                Err(ServiceError::new(Code::TooManyFiles, message))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a dataset with parts at paths or URLs that the namespace may not read.
    pub(super) fn check_parts(&self, namespace: &Namespace, dataset: &Dataset) -> Result<(), ServiceError> {
        let urls = self.urls_of(namespace);
        dataset.parts.iter().try_for_each(|part| match &part.place {
            PartPlace::Shared { path, .. } => self.folder_of(namespace, path).map(drop),
            PartPlace::Object(object) => urls
                .check(&object.url, "cluster.shared_urls")
                .map_err(|error| ServiceError::new(Code::UrlNotAllowed, error.to_string())),
            PartPlace::Uploaded { .. } => Ok(()),
        })
    }

    /// Refuses a sink that the namespace may not write to, or that does not fit its job.
    fn check_sink(&self, spec: &JobSpec, sink: &DatasetSink) -> Result<(), ServiceError> {
        self.check_output(&spec.queue.namespace, &sink.folder)?;
        let has_rows = !matches!(spec.kind, JobKind::Eval { .. });
        let has_run = sink.run.len() == 32 && sink.run.bytes().all(|digit| digit.is_ascii_hexdigit());
        let gets_run = sink.run.is_empty() && spec.worker_commits();
        let problem = if !has_rows || !matches!(spec.format, RowFormat::Parquet | RowFormat::Csv | RowFormat::Ndjson) {
            "takes the rows or groups of a map, sweep or sample as parquet, csv or ndjson".into()
        } else if spec.reduces() && spec.by.is_empty() {
            "takes rows or groups, and --reduce without --by has one result".into()
        } else if !sink.folder.ends_with('/') || sink.folder.starts_with("http") {
            "is a shared directory or one in object storage, with a trailing slash".into()
        } else if !has_run && !gets_run {
            "has a run of 32 hexadecimal digits".into()
        } else if sink.file_rows.is_some_and(|rows| !(1..=FILE_ROWS).contains(&rows)) {
            format!("has files of 1 to {FILE_ROWS} rows")
        } else if sink.partition_by.len() > PARTITION_COLUMNS_MAX
            || sink.partition_by.iter().any(|name| name.len() > NAME_BYTES_MAX)
        {
            format!(
                "has partitions by at most {PARTITION_COLUMNS_MAX} columns, with names of at most {NAME_BYTES_MAX} bytes"
            )
        } else if sink.partition_by.is_empty()
            && spec.commit.is_some_and(|own| own.mode == CommitMode::OverwritePartitions)
        {
            "needs partition_by to overwrite partitions".into()
        } else if sink.compression.as_deref().is_some_and(|name| Codec::named(name).is_none()) {
            format!("is compressed with one of {}", Codec::NAMES.map(|(name, _)| name).join(", "))
        } else {
            return Ok(());
        };
        Err(ServiceError::new(Code::BadField, format!("a dataset that workers write {problem}")))
    }

    /// Refuses a directory or URL that the namespace's jobs may not write to.
    fn check_output(&self, namespace: &Namespace, location: &str) -> Result<(), ServiceError> {
        let quota = self.namespaces.get(namespace);
        let allowed = if is_url(location) {
            let own = quota.and_then(|quota| quota.output_urls.clone());
            let urls = own.map_or_else(|| self.stores.outputs.clone(), SharedUrls::Below);
            urls.check(location, "cluster.output_urls, or those of the namespace").map_err(|error| error.to_string())
        } else {
            let own = quota.and_then(|quota| quota.output_paths.clone());
            let folders = own.map_or_else(|| self.output_folders.clone(), SharedDirs::Below);
            folders.dir_of(Path::new(location)).map(drop).map_err(|_| {
                format!(
                    "{location:.300} is not below a directory in cluster.output_paths, or in those of the namespace"
                )
            })
        };
        allowed.map_err(|message| ServiceError::new(Code::UrlNotAllowed, message))
    }

    /// Returns the directories and URLs that are configured for a namespace.
    pub fn storage_of(&self, namespace: &Namespace) -> NamespaceStorage {
        let own = self.namespaces.get(namespace).cloned().unwrap_or_default();
        let paths = |own: Option<Vec<PathBuf>>, all: &SharedDirs| {
            let all = if let SharedDirs::Below(all) = all { &all[..] } else { &[] };
            own.as_deref().unwrap_or(all).iter().map(|path| path.display().to_string()).collect()
        };
        let urls = |own: Option<Vec<String>>, all: &SharedUrls| {
            own.unwrap_or_else(|| if let SharedUrls::Below(all) = all { all.clone() } else { Vec::new() })
        };
        NamespaceStorage {
            shared_paths: paths(own.shared_paths, &self.folders),
            shared_urls: urls(own.shared_urls, &self.stores.inputs),
            output_paths: paths(own.output_paths, &self.output_folders),
            output_urls: urls(own.output_urls, &self.stores.outputs),
        }
    }

    fn urls_of(&self, namespace: &Namespace) -> SharedUrls {
        let own = self.namespaces.get(namespace).and_then(|quota| quota.shared_urls.clone());
        own.map_or_else(|| self.stores.inputs.clone(), SharedUrls::Below)
    }

    pub fn folders_of(&self, namespace: &Namespace) -> SharedDirs {
        let own = self.namespaces.get(namespace).and_then(|quota| quota.shared_paths.clone());
        own.map_or_else(|| self.folders.clone(), SharedDirs::Below)
    }

    /// Returns the allowed directory below which a table must be opened. Fails if the namespace may not read the path.
    pub fn folder_of(&self, namespace: &Namespace, path: &str) -> Result<Option<PathBuf>, ServiceError> {
        let folders = self.folders_of(namespace);
        let folder = folders.dir_of(Path::new(path)).map(|folder| folder.map(Path::to_owned));
        folder.map_err(|error| shared_file_error(&error))
    }

    /// Returns the plan of a job that was admitted earlier, or `None` if its spec no longer compiles.
    pub fn plan_of(&self, spec: &JobSpec) -> Option<JobPlan> {
        let program = JobProgram::compile(&spec.of_shards(), &self.limits.formula, TierChoice::Auto).ok()?;
        Some(self.plan(&program, spec))
    }

    fn plan(&self, program: &JobProgram, spec: &JobSpec) -> JobPlan {
        let plan = plan(program, spec);
        if let Some(rows) =
            WINDOW_BYTES_TARGET.checked_div(program.window_passes().iter().map(WindowPass::row_bytes).sum())
        {
            let shard_rows_max = plan.shard_rows_max.min(rows.max(1).next_multiple_of(plan.granule));
            return JobPlan { shard_rows_max, initial_rows: plan.initial_rows.min(shard_rows_max), ..plan };
        }
        if self.folders == SharedDirs::Any || !spec.reads_shared_file() {
            return plan;
        }
        // A cluster's master only leases and records the shards of such jobs, so the shards are long. A worker can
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
            (plan.initial_rows, u64::MAX)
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

    fn check_rows(&self, spec: &JobSpec, rows: Option<u64>) -> Result<(), ServiceError> {
        let rows = rows.unwrap_or_default();
        let (max, code, what, limit) = match spec.kind {
            JobKind::Eval { .. } => (
                self.limits.formulas_per_job_max as u64,
                Code::TooManyFormulas,
                "formulas are over the limit of {} a job",
                "limits.formulas_per_job_max",
            ),
            _ => (self.limits.rows_max, Code::TooManyRows, "rows are over the limit of {}", "limits.rows_max"),
        };
        if rows <= max {
            return Ok(());
        }
        let message = format!("{rows} {} ({limit})", what.replace("{}", &max.to_string()));
        Err(ServiceError::new(code, message))
    }

    /// Reserves capacity for the jobs being submitted, which `more` counts per namespace. They count as pending until
    /// [`Index::arrived`], so that concurrent requests cannot reserve the same capacity. If too many jobs are pending,
    /// fails with the kind `Busy` and a retry delay.
    pub fn make_room(
        &self,
        jobs: &mut Index,
        opener: Opener,
        more: &BTreeMap<Namespace, usize>,
    ) -> Result<(), ServiceError> {
        self.check_room(jobs, more.values().sum())?;
        for (taken, (namespace, count)) in more.iter().enumerate() {
            if let Err(refused) = self.check_namespace(jobs, opener, namespace, *count) {
                more.iter().take(taken).for_each(|(namespace, count)| jobs.arrived(namespace, *count));
                return Err(refused);
            }
            let is_named = self.has_place(namespace);
            jobs.expect(namespace, *count, (!is_named).then_some(opener));
        }
        Ok(())
    }

    fn check_room(&self, jobs: &Index, more: usize) -> Result<(), ServiceError> {
        let (pending, bytes) = (jobs.pending_count(), jobs.pending_bytes());
        let message = if pending + jobs.arriving_count() + more > self.limits.jobs_pending_max {
            format!(
                "{pending} jobs are pending, and the limit is {} (limits.jobs_pending_max)",
                self.limits.jobs_pending_max
            )
        } else if bytes > self.limits.pending_bytes_max {
            format!(
                "the specs of pending jobs take {bytes} bytes, and the limit is {} (limits.pending_bytes_max)",
                self.limits.pending_bytes_max
            )
        } else {
            return Ok(());
        };
        Err(ServiceError::new(Code::TooManyJobs, message).retry_after(1))
    }

    /// Returns whether an operator has declared a namespace, in the configuration or with a token scoped to it.
    pub fn has_place(&self, namespace: &Namespace) -> bool {
        namespace.is_default() || self.namespaces.contains_key(namespace) || self.tokens.names(namespace)
    }

    fn check_namespace(
        &self,
        jobs: &Index,
        opener: Opener,
        namespace: &Namespace,
        more: usize,
    ) -> Result<(), ServiceError> {
        let (usage, arriving) = (jobs.usage(namespace), jobs.arriving_at(namespace));
        if !jobs.is_open(namespace) && !self.has_place(namespace) {
            let (own, all) = jobs.opened(opener);
            let of_token = (own, self.limits.namespaces_per_token_max, "limits.namespaces_per_token_max");
            let of_all = (all, self.limits.namespaces_max, "limits.namespaces_max");
            if let Some((count, _, limit)) = [of_token, of_all].into_iter().find(|(count, max, _)| count >= max) {
                let message = format!(
                    "{count} undeclared namespaces already have jobs ({limit}), and {namespace} is new; an operator \
                     can declare it in the configuration, or by creating a token scoped to it"
                );
                return Err(ServiceError::new(Code::TooManyNamespaces, message).retry_after(1));
            }
        }
        let Some(quota) = self.namespaces.get(namespace) else { return Ok(()) };
        if let Some(max) = quota.jobs_pending_max
            && usage.pending + arriving + more > max
        {
            let message = format!(
                "{} jobs of namespace {namespace} are pending, and the limit is {max} \
                 (namespaces.{namespace}.jobs_pending_max)",
                usage.pending
            );
            return Err(ServiceError::new(Code::NamespaceJobs, message).retry_after(1));
        }
        if let Some(max) = quota.pending_bytes_max
            && usage.pending_bytes > max
        {
            let message = format!(
                "the specs of pending jobs of namespace {namespace} take {} bytes, and the limit is {max} \
                 (namespaces.{namespace}.pending_bytes_max)",
                usage.pending_bytes
            );
            return Err(ServiceError::new(Code::NamespaceBytes, message).retry_after(1));
        }
        Ok(())
    }

    /// Restricts `symbols` to the functions that the namespace allows, and adds the definitions of the namespace's and
    /// the cluster's functions that `formulas` call.
    pub fn complete<'f>(
        &self,
        namespace: &Namespace,
        symbols: &mut SymbolPolicy,
        formulas: impl Iterator<Item = &'f str>,
    ) {
        self.library.complete(namespace, &mut symbols.definitions, formulas);
        symbols.functions = std::cmp::min(symbols.functions, self.function_set(namespace));
    }

    pub fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.namespaces.get(namespace).and_then(|quota| quota.functions).unwrap_or(FunctionSet::All)
    }
}

/// Limits a job's fixed variables, which the master and every worker keep in memory while the job runs.
fn check_variables(spec: &JobSpec) -> Result<(), ServiceError> {
    let named = spec.symbols.vars_only.iter().flatten().map(|(name, _)| SCALAR_BYTES + name.len());
    let bytes = spec.bindings.iter().map(|(name, value)| name.len() + memory_bytes(value)).chain(named).sum::<usize>();
    let count = spec.bindings.len();
    if count <= VARIABLES_MAX && bytes <= BINDING_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "{count} variables with fixed values take {bytes} bytes of memory; a job has at most {VARIABLES_MAX}, of \
         {BINDING_BYTES_MAX} bytes in all: make them columns of a table"
    );
    Err(ServiceError::new(Code::TooManyVariables, message))
}

fn memory_bytes(value: &Scalar) -> usize {
    SCALAR_BYTES
        + match value {
            Scalar::String(text) => text.len(),
            Scalar::Tuple(values) => values.iter().map(memory_bytes).sum(),
            _ => 0,
        }
}

pub fn check_priority(priority: i8) -> Result<(), ServiceError> {
    if (-PRIORITY_MAX..=PRIORITY_MAX).contains(&priority) {
        return Ok(());
    }
    let message = format!("priority {priority} is not from -{PRIORITY_MAX} to {PRIORITY_MAX}");
    Err(ServiceError::new(Code::BadPriority, message))
}

fn plan_window(pass: &WindowPass, job: &JobPlan) -> Result<(WindowPlan, Arc<ShardColumns>), ServiceError> {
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
    let arguments = JobPlan { granule, initial_rows, shard_rows_max, ..job.clone() };
    Ok((WindowPlan { arguments, partitions: pass.partitions() }, pass.arguments.read_columns().into()))
}

/// Returns the plan by which the scheduler cuts and serves a job.
fn plan(program: &JobProgram, spec: &JobSpec) -> JobPlan {
    let in_columns = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.format.is_columnar());
    let pulled = in_columns && matches!(&spec.kind, JobKind::Map { input, .. } if input.upload().is_some());
    let unit_rows = program.unit_rows();
    let granule = match (&spec.kind, unit_rows) {
        (JobKind::Eval { .. }, _) => 1,
        // A row group can't be cut.
        (_, Some(unit)) if program.spec().format == RowFormat::Parquet => match spec.copied_group_rows {
            // A shard writes the row groups that begin in it, so a longer one would sometimes get twice the work.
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
    let initial_rows = match &spec.kind {
        JobKind::Eval { .. } => EVAL_INITIAL_ROWS,
        JobKind::Map { .. } if pulled => PULLED_COLUMNAR_ROWS,
        JobKind::Map { .. } if is_streamed => {
            let factor = if spec.by.is_empty() || !in_columns {
                TABLE_TIME_FACTOR
            } else {
                TABLE_TIME_FACTOR * TABLE_TIME_FACTOR
            };
            let rows = (factor as f64 * INITIAL_NS / program.row_cost_ns()) as u64;
            rows.clamp(COLUMNAR_ROWS, factor * COLUMNAR_ROWS).next_multiple_of(BLOCK_ROWS)
        }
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
        // Row groups are pulled whole.
        JobKind::Map { .. } if pulled => granule,
        // Small shards of Parquet would decode the pages between them twice.
        JobKind::Map { .. } if is_streamed => u64::MAX,
        // The output of filtered or projected rows is usually far smaller than `row_bytes` suggests.
        JobKind::Map { condition, .. }
            if in_columns && !spec.queue.cache && (condition.is_some() || !spec.select.is_empty()) =>
        {
            (NARROWED_ROWS_FACTOR * target_rows).max(COLUMNAR_ROWS)
        }
        JobKind::Map { .. } if in_columns => target_rows.max(COLUMNAR_ROWS),
        // The master merges each group once for every shard that has it.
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
            JobKind::Map { .. } if !spec.by.is_empty() => TABLE_TIME_FACTOR,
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
    use quipu_spec::ids::{JobId, TokenId};
    use quipu_spec::job::Dependency;

    #[test]
    fn arriving_jobs_count_as_pending() {
        let name: Namespace = "a".parse().expect("a name");
        let quota = NamespaceQuota { jobs_pending_max: Some(3), ..NamespaceQuota::default() };
        let limits = LimitsConfig { jobs_pending_max: 4, ..LimitsConfig::default() };
        let admission = Admission::new(&limits, &[(name.clone(), quota)].into(), SharedDirs::Below(Vec::new()));
        let mut index = Index::new(1_000);
        let opener = Opener::Token(TokenId(1));
        let ask = |index: &mut Index, name: &Namespace, count| {
            let more = [(name.clone(), count)].into();
            admission.make_room(index, opener, &more).map_err(|refused| refused.code.to_string())
        };
        assert_eq!(ask(&mut index, &name, 2), Ok(()));
        assert_eq!(ask(&mut index, &name, 2), Err("namespace_jobs".into()), "as if the first two were there");
        assert_eq!(ask(&mut index, &Namespace::default(), 3), Err("too_many_jobs".into()));
        index.arrived(&name, 2);
        assert_eq!((ask(&mut index, &name, 3), index.opened(opener)), (Ok(()), (0, 0)));
    }

    #[test]
    fn function_limit_applies_only_to_new_jobs() {
        let quota = NamespaceQuota { functions: Some(FunctionSet::None), ..NamespaceQuota::default() };
        let admission = Admission::new(
            &LimitsConfig::default(),
            &[(Namespace::default(), quota)].into(),
            SharedDirs::Below(Vec::new()),
        );
        let mut spec: JobSpec = serde_json::from_str(
            r#"{"kind":{"sweep":{"formula":"math::sqrt(4.0) + x","name":"y",
                "axes":[{"name":"x","values":{"int_range":{"start":0,"stop":9,"step":1}}}]}}}"#,
        )
        .expect("a spec");
        assert!(admission.admit(&spec).is_ok(), "it was admitted before");
        assert!(admission.admit_new(&mut spec).is_err_and(|refused| refused.code == "function_not_allowed"));
    }

    #[test]
    fn called_cluster_functions_are_added() {
        let admission = |functions: &[&str]| Admission {
            library: Arc::new(LibraryTable::new(functions.iter().map(ToString::to_string).collect(), Vec::new())),
            ..Admission::new(&LimitsConfig::default(), &BTreeMap::new(), SharedDirs::Any)
        };
        let sweep = r#"{"kind":{"sweep":{"formula":"f(x) + h(x)","name":"y",
            "axes":[{"name":"x","values":{"int_range":{"start":0,"stop":9,"step":1}}}]}},
            "symbols":{"definitions":["h(x) = 3"]}}"#;
        let mut spec: JobSpec = serde_json::from_str(sweep).expect("a spec");
        let (first, later) =
            (admission(&["f(x) = g(x)", "g(x) = 1", "h(x) = 2", "k(x) = 4"]), admission(&["f(x) = 5"]));
        assert!(first.admit_new(&mut spec).is_ok());
        assert_eq!(spec.symbols.definitions, ["h(x) = 3", "f(x) = g(x)", "g(x) = 1"]);
        // A retried job keeps the definitions that it had.
        let before = spec.clone();
        assert!(later.admit_new(&mut spec).is_ok());
        assert_eq!(spec, before);
    }

    #[test]
    fn dependency_limit_applies_only_to_new_jobs() {
        let mut spec: JobSpec = serde_json::from_str(r#"{"kind":{"eval":{"formulas":["1"]}}}"#).expect("a spec");
        spec.queue.after = (1..=3).map(|job| Dependency { job: JobId(job), on: Default::default() }).collect();
        let mut admission = Admission::new(&LimitsConfig::default(), &BTreeMap::new(), SharedDirs::Any);
        assert!(admission.admit_new(&mut spec).is_ok());
        admission.limits.dependencies_max = 2;
        let refused = admission.admit_new(&mut spec).map(drop).expect_err("one too many");
        assert_eq!(refused.known_code(), Some(Code::TooManyDependencies));
        assert!(refused.message.contains("limits.dependencies_max"), "{refused}");
        assert!(admission.admit(&spec).is_ok(), "it was accepted before");
    }

    #[test]
    fn fixed_variables_are_bounded() {
        let admission = Admission::new(&LimitsConfig::default(), &BTreeMap::new(), SharedDirs::Below(Vec::new()));
        let admit = |bindings: Vec<(String, Scalar)>| {
            let mut spec: JobSpec = serde_json::from_str(r#"{"kind":{"eval":{"formulas":["1"]}}}"#).expect("a spec");
            spec.bindings = bindings;
            admission.admit(&spec).map(drop).map_err(|error| error.code)
        };
        let named = |count: usize| (0..count).map(|number| (format!("v{number}"), Scalar::Int(1))).collect::<Vec<_>>();
        assert_eq!(admit(named(VARIABLES_MAX)), Ok(()));
        assert_eq!(admit(named(VARIABLES_MAX + 1)), Err(Code::TooManyVariables.into()));
        // An element takes eight bytes of JSON, but several times as much in memory.
        let tuple = |len| vec![("a".to_owned(), Scalar::Tuple(vec![Scalar::Empty; len]))];
        assert_eq!(admit(tuple(1_000)), Ok(()));
        assert_eq!(admit(tuple(100_000)), Err(Code::TooManyVariables.into()));
    }
}
