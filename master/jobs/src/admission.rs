//! Validates and compiles jobs before they are accepted. [`super::sizing`] plans their shards, [`super::capacity`]
//! limits their number, and [`super::storage_rules`] limits their paths.

use super::sizing::plan_window;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::program::{JobProgram, ResultShape, sort_column};
use quipu_calc::reduce::JobReducers;
use quipu_calc::table::columnar::ShardColumns;
use quipu_calc::table::dataset::check_dataset;
use quipu_calc::totals::unbound_total;
use quipu_dataset::encode::RowSelector;
use quipu_master_access::tokens::TokenTable;
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_eval::library::LibraryTable;
use quipu_master_stages::graph::WindowPlan;
use quipu_node::config::{LimitsConfig, NamespaceQuota};
use quipu_node::files::SharedDirs;
use quipu_node::objects::ObjectStores;
use quipu_plan::{check_sources, check_variables};
use quipu_scheduler::JobPlan;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::Dataset;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    FunctionSet, JobKind, JobSpec, QueueOptions, SymbolPolicy, TableInput, WARNING_BYTES_MAX, WARNINGS_MAX,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum length in bytes of a job's name, which is shown in tables and logs.
pub(crate) const NAME_BYTES_MAX: usize = 128;
/// The maximum length in bytes of a label's name, and of its value.
const LABEL_BYTES_MAX: usize = 128;
/// The highest job priority. The lowest is `-PRIORITY_MAX`.
pub const PRIORITY_MAX: i8 = 100;
/// The maximum number of retries of a job.
const RETRIES_MAX: u32 = 100;

const SORT_KEYS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Admission {
    pub limits: LimitsConfig,
    /// The quotas of namespaces that are named in the configuration.
    pub namespaces: BTreeMap<Namespace, NamespaceQuota>,
    /// The access tokens. A token that is scoped to a namespace also declares that namespace.
    pub tokens: Arc<TokenTable>,
    /// The directories in which a `map` may read a file by path, unless its namespace configures its own directories.
    /// On a cluster only the operator may allow this, since nodes can read files that the tenant cannot.
    pub dirs: SharedDirs,
    /// Where workers may write datasets, unless the namespace has directories of its own.
    pub output_dirs: SharedDirs,
    /// The object stores, with the URLs that jobs may read and write.
    pub stores: Arc<ObjectStores>,
    /// The hosts that webhooks may notify of a job's end.
    pub webhooks: Arc<WebhookHosts>,
    /// Functions that formulas may call without defining them.
    pub library: Arc<LibraryTable>,
    pub data_zones: Arc<super::data_zones::DataZones>,
    /// In an embedded cluster with a memory limit, the memory for rows that wait for their client's sort.
    pub unsorted_bytes_max: Option<u64>,
    /// The memory limit for text that a job has read but not yet parsed. Set only if all workers are in this process.
    pub scan_bytes_max: Option<u64>,
}

pub struct AdmittedJob {
    pub spec: Arc<JobSpec>,
    /// The spec that is sent to workers. It omits the formulas of an `eval`, which are sent with each shard.
    pub lean_spec: Arc<JobSpec>,
    pub plan: JobPlan,
    /// Empty reducers, if the job has reductions that the master merges.
    pub reducers: Option<JobReducers>,
    /// How the job's result is built from the merged reducers.
    pub shape: Arc<ResultShape>,
    /// Set if the master sorts or limits the job's rows.
    pub selector: Option<Arc<RowSelector>>,
    /// The header bytes that precede the result rows.
    pub header: Vec<u8>,
    /// The expected bytes of output per row.
    pub row_bytes: u64,
    /// [`Admission::unsorted_bytes_max`], if it applies to this job.
    pub unsorted_bytes_max: Option<u64>,
    /// Whether workers open the table themselves.
    pub shared_input: bool,
    /// The columns of the table that workers read.
    pub read_columns: Arc<ShardColumns>,
    /// The plan of each level of window functions, with the columns that its arguments read.
    pub windows: Vec<(WindowPlan, Arc<ShardColumns>)>,
}

impl AdmittedJob {
    /// Returns the sorted columns of a columnar table that the job's shards or its window functions read.
    pub fn all_read_columns(&self) -> Vec<usize> {
        let stages = self.windows.iter().map(|(_, columns)| columns).chain([&self.read_columns]);
        let columns: BTreeSet<_> = stages.flat_map(|columns| &columns.all).copied().collect();
        columns.into_iter().collect()
    }

    /// Returns whether workers merge the job's groups, or its sorted or limited rows, in a stage after its shards.
    pub fn workers_merge(&self) -> bool {
        self.spec.sink.is_some() && (self.spec.reduces() || self.spec.selects_rows())
    }

    /// Returns whether the job's result is a list of files, produced by a stage after its shards.
    pub fn ends_with_stage(&self) -> bool {
        self.workers_merge() || self.spec.worker_commits()
    }

    /// Returns whether the job ends early once it has produced enough rows for its limit.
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
    pub fn new(limits: &LimitsConfig, namespaces: &BTreeMap<Namespace, NamespaceQuota>, dirs: SharedDirs) -> Self {
        let (limits, namespaces) = (limits.clone(), namespaces.clone());
        let (tokens, webhooks, library) = (Arc::default(), Arc::default(), Arc::default());
        Self {
            limits,
            namespaces,
            tokens,
            output_dirs: if dirs == SharedDirs::Any { SharedDirs::Any } else { SharedDirs::Below(Vec::new()) },
            dirs,
            stores: Arc::default(),
            webhooks,
            library,
            data_zones: Arc::default(),
            unsorted_bytes_max: None,
            scan_bytes_max: None,
        }
    }

    /// Checks a new job that needs no planning. Fails like [`Self::admit`].
    pub fn admit_new(&self, spec: &mut JobSpec) -> Result<AdmittedJob, ServiceError> {
        self.complete_new(spec)?;
        self.admit(spec)
    }

    /// Applies the rules that only new jobs must meet: the current restrictions on functions, webhook hosts and queue
    /// options. Also adds the definitions of the cluster's functions that the job calls.
    pub(crate) fn complete_new(&self, spec: &mut JobSpec) -> Result<(), ServiceError> {
        self.check_queue_options(&spec.queue)?;
        if let Some(url) = &spec.queue.notify {
            self.webhooks.check(url)?;
        }
        // The end-user profile cannot be enabled here, because it changes types and values that the client may have
        // planned with.
        if self.is_for_end_users(&spec.queue.namespace) && !spec.symbols.end_user {
            let message = format!(
                "jobs of this namespace need the profile for end users (namespaces.{}.end_user): give --end-user, or set \
                 end_user",
                spec.queue.namespace
            );
            return Err(ServiceError::new(Code::BadField, message));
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

    /// Runs the checks that are possible before a job's tables are resolved.
    pub(crate) fn check_unresolved(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        self.check_settings(spec)?;
        check_sources(spec, &self.table_access(&spec.queue.namespace))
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
            self.dir_of(&spec.queue.namespace, path)?;
        }
        if let JobKind::Map { input: TableInput::Dataset(dataset), schema, .. } = &spec.kind {
            check_dataset(dataset, schema).map_err(|error| ServiceError::new(Code::BadSchema, error.to_string()))?;
            self.check_parts(&spec.queue.namespace, dataset)?;
        }
        let program = JobProgram::compile(spec, &self.limits.formula, TierChoice::Auto)?;
        let mut lean_spec = Arc::clone(program.spec());
        if self.dirs == SharedDirs::Any && spec.queue.verify_permille > 0 {
            // Only an embedded worker learns that a job is verified, because it must then write comparable runs.
            Arc::make_mut(&mut lean_spec).queue.verify_permille = spec.queue.verify_permille;
        }
        let program = if spec.selects_rows() { self.compile_sorted(&lean_spec)? } else { program };
        self.check_rows(spec, program.rows())?;
        if spec.sink.is_some() && program.reducers().is_some_and(JobReducers::may_take_passes) {
            let message = "shortfall, interval and exact quantiles may take several passes, which workers can't merge; \
                           leave out --direct or --exact";
            return Err(ServiceError::new(Code::BadField, message));
        }
        let plan = JobPlan { data_zone: self.data_zones.for_job(spec), ..self.plan(&program, spec) };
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
            unsorted_bytes_max: self.unsorted_bytes_of(spec),
            shared_input: spec.reads_shared_file(),
            read_columns: program.read_columns().into(),
        })
    }

    /// Compiles the shard program of a job that sorts or limits rows, as workers do, and checks that its output has the
    /// sort columns.
    fn compile_sorted(&self, spec: &JobSpec) -> Result<JobProgram, ServiceError> {
        let program = JobProgram::compile(&spec.shard_spec(), &self.limits.formula, TierChoice::Auto)?;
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

    /// Refuses a table that consists of too many files.
    pub(crate) fn check_files(&self, input: &TableInput) -> Result<(), ServiceError> {
        match (input, self.limits.table_files_max) {
            (TableInput::Dataset(Dataset { parts, .. }), max) if parts.len() > max => {
                let message = format!("{} files are over the limit of {max} (limits.table_files_max)", parts.len());
                Err(ServiceError::new(Code::TooManyFiles, message))
            }
            _ => Ok(()),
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

    /// Restricts `symbols` to the namespace's functions and profile, and adds the definitions of the namespace's and
    /// the cluster's functions that `formulas` call.
    pub fn complete<'f>(
        &self,
        namespace: &Namespace,
        symbols: &mut SymbolPolicy,
        formulas: impl Iterator<Item = &'f str>,
    ) {
        self.library.complete(namespace, &mut symbols.definitions, formulas);
        symbols.functions = std::cmp::min(symbols.functions, self.function_set(namespace));
        symbols.end_user |= self.is_for_end_users(namespace);
    }

    fn is_for_end_users(&self, namespace: &Namespace) -> bool {
        self.namespaces.get(namespace).is_some_and(|quota| quota.end_user == Some(true))
    }

    pub fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.namespaces.get(namespace).and_then(|quota| quota.functions).unwrap_or(FunctionSet::All)
    }
}

pub fn check_priority(priority: i8) -> Result<(), ServiceError> {
    if (-PRIORITY_MAX..=PRIORITY_MAX).contains(&priority) {
        return Ok(());
    }
    let message = format!("priority {priority} is not from -{PRIORITY_MAX} to {PRIORITY_MAX}");
    Err(ServiceError::new(Code::BadPriority, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_api::eval::VARIABLES_MAX;
    use quipu_spec::ids::JobId;
    use quipu_spec::job::{Dependency, Scalar};

    #[test]
    fn restriction_on_functions_applies_only_to_new_jobs() {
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
        assert!(admission.admit(&spec).is_ok(), "an earlier job is still admitted");
        assert!(admission.admit_new(&mut spec).is_err_and(|refused| refused.code == "function_not_allowed"));
    }

    #[test]
    fn cluster_functions_that_a_job_calls_are_added_to_its_spec() {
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
        let refused = admission.admit_new(&mut spec).map(drop).expect_err("too many dependencies");
        assert_eq!(refused.known_code(), Some(Code::TooManyDependencies));
        assert!(refused.message.contains("limits.dependencies_max"), "{refused}");
        assert!(admission.admit(&spec).is_ok(), "an earlier job is still admitted");
    }

    #[test]
    fn variable_bindings_are_limited_in_number_and_size() {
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
