//! Plans a query on a client. The client resolves and uploads the tables that the master cannot read, and leaves the
//! other tables for the master to resolve.

use crate::caveats::select_advisory;
use crate::lookups::lookup_use;
use crate::lower::limit_rows;
use crate::resolve::ResolveHints;
use crate::upload::UploadEnd;
use crate::warnings::job_warnings;
use crate::{JobTables, OpenTable, PlanError, TableOpener};
use quipu_api::service::{JobService, NamespaceStorage};
use quipu_calc::formula::{FunctionLibrary, add_needed};
use quipu_calc::lookup::describe_file;
use quipu_calc::lower::lower_without_row_limit;
use quipu_calc::program::JobProgram;
use quipu_calc::totals::{has_earlier_pass, with_placeholders};
use quipu_dataset::{SharedStorage, TableUse};
use quipu_net::tasks;
use quipu_node::config::Config;
use quipu_node::files::SharedDirs;
use quipu_node::objects::is_url;
use quipu_spec::access::Namespace;
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec};
use quipu_spec::lookup::LookupTable;
use quipu_spec::query::{JobSources, Query, TableSource};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Plans queries for one cluster.
#[derive(Clone)]
pub struct Planner {
    /// The API of the cluster that will run the jobs.
    pub service: Arc<dyn JobService>,
    /// Whether the cluster is in another process, and so needs uploads.
    pub is_remote: bool,
    /// The client's configuration.
    pub config: Arc<Config>,
    /// Opens the client's tables.
    pub opener: TableOpener,
}

/// When a job may start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JobStart {
    /// The job starts only after its whole input has been copied or uploaded.
    #[default]
    AfterInput,
    /// The job starts after the columns that it reads are uploaded. The spec's schema may then have fewer columns than
    /// the local table.
    AfterColumns,
    /// The job may start while its table is being uploaded.
    DuringUpload,
    /// The job may start while its table is being unpacked or converted.
    DuringCopy,
}

/// When a job's shared tables are resolved, which means listing their files and inferring their schemas. Uploaded
/// tables are always snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resolution {
    /// The tables are resolved during planning, for a client that waits for the job. That client also binds the job's
    /// totals, and sorts and limits the result rows.
    #[default]
    Foreground,
    /// The tables are resolved once, during planning, and all runs of the job use that result.
    Frozen,
    /// The tables are resolved during planning for the first run, and again for each retry.
    FirstRun,
    /// The tables are resolved when the job starts, because the jobs that it depends on may write them.
    AfterDependencies,
    /// The tables are resolved at the start of each run of a schedule. If they already exist during planning, the job
    /// is also checked against them then.
    EachRun,
}

/// How a query is to be run.
#[derive(Clone, Debug, Default)]
pub struct PlanOptions {
    /// When the job may start.
    pub start: JobStart,
    /// When the job's shared tables are resolved.
    pub resolution: Resolution,
    /// If the client writes a dataset, or will have workers write one, its partition columns.
    pub partition_by: Option<Vec<String>>,
    /// Whether the query has an idempotency key, and so must give the same spec every time.
    pub is_repeatable: bool,
}

/// A job whose tables the cluster can read. The values of its totals have not been computed yet.
pub struct PreparedJob {
    /// The job's spec.
    pub spec: JobSpec,
    /// The tables that this process has opened for the job.
    pub tables: JobTables,
    /// A future for the end of the upload, if the job's table is still being uploaded.
    pub upload: Option<UploadEnd>,
}

impl Planner {
    /// Converts a query to a job, and uploads the tables that the cluster cannot read in place. A caller that drops the
    /// future should trigger [`TableOpener::cancel`] to stop the file operations that are still running.
    ///
    /// # Errors
    /// The query is invalid, a table is missing or malformed, or an upload fails.
    pub async fn prepare(&self, query: &Query, options: &PlanOptions) -> Result<PreparedJob, PlanError> {
        let (spec, sources) = lower_with_library(query, &self.config)?;
        let shared = match options.resolution {
            Resolution::Foreground | Resolution::Frozen => None,
            resolution => {
                self.shared_sources(&spec, &self.share_objects(&sources, resolution).await?, resolution).await?
            }
        };
        if options.resolution == Resolution::EachRun {
            let is_snapshot = |name: &&String| shared.as_ref().is_none_or(|own| !own.lookups.contains_key(*name));
            for name in sources.lookups.keys().filter(is_snapshot) {
                self.opener.observer.warn(&format!(
                    "every run uses today's copy of the lookup {name}; to read it in each run, keep it as plain text, \
                     Parquet or Arrow in a shared directory and give --shared, or confirm the copy with --frozen"
                ));
            }
        }
        let mut job = match shared {
            Some(shared) if options.resolution != Resolution::FirstRun => {
                self.defer(spec, sources, shared, options.resolution).await?
            }
            shared => {
                let mut job = self.resolve_now(spec, sources, options).await?;
                // If the client has copied an object, the job uses that snapshot and does not resolve the table again.
                let has_copies = job.tables.table.as_ref().is_some_and(|table| table.has_copies());
                let shared = if has_copies { None } else { shared };
                job.spec.sources = shared.map(|shared| Box::new(JobSources { is_resolved: true, ..shared }));
                job
            }
        };
        if options.resolution != Resolution::Foreground {
            limit_rows(&mut job.spec, query.limit);
        }
        Ok(job)
    }

    /// Runs `work` on a thread that may block on file I/O.
    ///
    /// # Errors
    /// `work` fails or panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TableOpener) -> Result<T, PlanError> + Send + 'static,
    ) -> Result<T, PlanError> {
        let opener = self.opener.clone();
        let done = tasks::spawn_blocking(move || work(&opener)).await;
        done.map_err(|error| PlanError::new(Code::Panic, format!("read the table: {error}")))?
    }

    pub(crate) fn namespace(&self, spec: &JobSpec) -> Option<Namespace> {
        Some(spec.queue.namespace.clone()).filter(|own| !own.is_default()).or(self.config.client.namespace.clone())
    }

    /// Adds to `spec` the definitions of the functions that the job calls and that are stored on the cluster.
    pub(crate) async fn add_cluster_functions(&self, spec: &mut JobSpec) -> Result<(), ServiceError> {
        let functions = self.service.functions(Some(&self.namespace(spec).unwrap_or_default())).await?;
        add_definitions(spec, &functions.into_iter().map(|function| function.definition).collect());
        Ok(())
    }

    async fn resolve_now(
        &self,
        mut spec: JobSpec,
        sources: JobSources,
        options: &PlanOptions,
    ) -> Result<PreparedJob, PlanError> {
        let limits = &self.opener.limits.formula;
        if let Some(text) = select_advisory(&spec) {
            self.opener.observer.advise(text);
        }
        let mut tables = JobTables::default();
        if sources.tables().next().is_some() {
            let may_overlap = options.start == JobStart::DuringCopy;
            let hints = ResolveHints { partition_by: options.partition_by.clone(), may_overlap };
            let sources = sources.clone();
            let resolve = move |opener: &TableOpener| Ok((opener.resolve(&mut spec, &sources, &hints)?, spec));
            (tables, spec) = self.blocking(resolve).await?;
        }
        let has_totals = has_earlier_pass(&spec, limits);
        if self.is_remote && (has_totals || !spec.sort.is_empty()) {
            // Fetch the cluster's user-defined functions now, because one of them may shadow a total or window function
            // of the same name, and because sorting needs their result types.
            self.add_cluster_functions(&mut spec).await?;
        }
        self.provide_lookups(&mut spec, &tables).await?;
        if !spec.lookups.is_empty() && !sources.is_points {
            let config = Arc::clone(&self.config);
            let probe =
                move |opener: &TableOpener| opener.warn_of_unmatched(&spec, &tables, &config).map(|()| (tables, spec));
            (tables, spec) = self.blocking(probe).await?;
        }
        let mut upload = None;
        // Probe whether the table can be read in place only for a foreground job without an idempotency key. A detached
        // job needs a snapshot of the table, and an idempotency key requires the same spec every time.
        let may_probe = options.resolution == Resolution::Foreground && !options.is_repeatable;
        if let Some(table) = &tables.table
            && !(may_probe && self.proves_in_place(table, &spec).await)
        {
            if !sources.is_points {
                self.advise_shared(table, may_probe).await;
            }
            let may_project = options.start == JobStart::AfterColumns && !has_totals && !options.is_repeatable;
            let projected = if may_project { self.upload_columns(table, &spec).await? } else { None };
            if let JobKind::Map { schema, input, .. } = &mut spec.kind {
                match projected {
                    Some(projected) => (*input, *schema) = projected,
                    None if options.start == JobStart::DuringUpload && !has_totals => {
                        (*input, upload) = self.begin_upload(table).await?;
                    }
                    None => *input = self.provide_table(table).await?,
                }
            }
        }
        self.opener.fit_sink(&mut spec, &tables);
        if matches!(options.resolution, Resolution::Frozen | Resolution::EachRun) {
            // All runs of the schedule share this listing, so the files of earlier runs must not conflict.
            spec.output_read.take_if(|read| read.is_search());
        }
        Ok(PreparedJob { spec, tables, upload })
    }

    async fn provide_lookups(&self, spec: &mut JobSpec, tables: &JobTables) -> Result<(), PlanError> {
        for (name, lookup) in &mut spec.lookups {
            let Some(table) = tables.lookups.get(name) else { continue };
            // A job with `cache` needs the digest of the lookup table even in-process, because cached results are keyed
            // by that digest.
            let location = if self.is_remote || spec.queue.cache {
                self.provide_lookup(table).await?
            } else {
                self.opener.describe_in_place(table)?
            };
            lookup.table = LookupTable { schema: lookup.table.schema.clone(), ..location };
        }
        Ok(())
    }

    /// Marks the table as shared if it is in an object store, which the cluster reads in place even without `--shared`.
    async fn share_objects(&self, sources: &JobSources, resolution: Resolution) -> Result<JobSources, PlanError> {
        let mut marked = sources.clone();
        let has_only_urls = |table: &TableSource| table.paths.iter().all(|path| is_url(&path.to_string_lossy()));
        if let Some(table) =
            marked.table.as_mut().filter(|table| self.is_remote && !table.shared && has_only_urls(table))
        {
            let trial = TableSource { shared: true, ..table.clone() };
            let needs_no_copy = move |opener: &TableOpener| {
                Ok(opener
                    .open(&trial, TableUse::default())
                    .err()
                    .is_none_or(|error| error.kind() == ErrorKind::NotFound))
            };
            // Skip the `needs_no_copy` check for `FirstRun`, which opens the table later anyway and then learns whether
            // a copy is needed.
            table.shared = resolution == Resolution::FirstRun || self.blocking(needs_no_copy).await?;
        }
        Ok(marked)
    }

    /// Returns the subset of `sources` that the master can resolve, with their paths made absolute. Returns `None` if
    /// the subset is empty.
    async fn shared_sources(
        &self,
        spec: &JobSpec,
        sources: &JobSources,
        resolution: Resolution,
    ) -> Result<Option<JobSources>, PlanError> {
        let is_table_shared = sources.table.as_ref().map(|table| table.shared);
        if !self.is_remote || is_table_shared == Some(false) || !sources.tables().any(|table| table.shared) {
            return Ok(None);
        }
        let NamespaceStorage { shared_paths, .. } = self.service.storage(self.namespace(spec).as_ref()).await?;
        let dirs = SharedDirs::Below(shared_paths.into_iter().map(PathBuf::from).collect());
        let (mut shared, lookups) = (sources.clone(), spec.lookups.clone());
        let select = move |opener: &TableOpener| {
            for table in shared.table.iter_mut().chain(shared.lookups.values_mut()) {
                table.shared |= is_table_shared.is_some();
                let links = make_absolute(table, &dirs)?;
                if let Some(link) = links.first()
                    && resolution != Resolution::FirstRun
                {
                    opener.observer.advise(&format!(
                        "nodes cannot follow the link {}, so this job keeps its present target; they follow relative \
                         links within a shared directory",
                        link.display()
                    ));
                }
            }
            let confined =
                TableOpener { storage: SharedStorage { folders: dirs, ..opener.storage.clone() }, ..opener.clone() };
            let usage = |name: &String| lookup_use(name, &lookups[name].join, &BTreeSet::new());
            let is_in_place = |name: &String, source: &mut TableSource| {
                source.shared
                    && source.paths.iter().all(|path| is_local(path))
                    && match confined.open_lookup(source, shared.table.as_ref(), usage(name)) {
                        Ok(table) => table.local_file().is_some(),
                        Err(error) => error.kind() == ErrorKind::NotFound,
                    }
            };
            shared.lookups.retain(is_in_place);
            let has_tables = shared.tables().next().is_some();
            Ok(has_tables.then_some(shared))
        };
        self.blocking(select).await
    }

    /// Uploads the lookup tables that are not in `shared`, and leaves the tables in `shared` for the master to resolve
    /// later.
    async fn defer(
        &self,
        mut spec: JobSpec,
        mut sources: JobSources,
        shared: JobSources,
        resolution: Resolution,
    ) -> Result<PreparedJob, PlanError> {
        sources.lookups.retain(|name, _| !shared.lookups.contains_key(name));
        let open = move |opener: &TableOpener| {
            let lookups = opener.open_lookups(&mut spec, &sources.lookups, sources.table.as_ref())?;
            lookups.iter().for_each(|(name, table)| opener.warn_of_lookup(name, table));
            Ok((JobTables { table: None, lookups }, spec))
        };
        let (tables, mut spec) = self.blocking(open).await?;
        if resolution == Resolution::EachRun {
            let (mut trial, shared) = (spec.clone(), shared.clone());
            self.add_cluster_functions(&mut trial).await?;
            self.blocking(move |opener| try_current_files(opener, trial, &shared)).await?;
        }
        self.provide_lookups(&mut spec, &tables).await?;
        spec.sources = Some(Box::new(shared));
        Ok(PreparedJob { spec, tables, upload: None })
    }
}

impl TableOpener {
    /// Like [`Planner::prepare`], for a job whose shards the caller runs itself.
    ///
    /// # Errors
    /// The query is invalid, or a table is missing or malformed.
    pub fn prepare_in_process(&self, query: &Query, config: &Config) -> Result<PreparedJob, PlanError> {
        let (mut spec, sources) = lower_with_library(query, config)?;
        let tables = self.resolve(&mut spec, &sources, &ResolveHints::default())?;
        for (lookup, table) in spec.lookups.values_mut().zip(tables.lookups.values()) {
            lookup.table = LookupTable { schema: lookup.table.schema.clone(), ..self.describe_in_place(table)? };
        }
        self.warn_of_unmatched(&spec, &tables, config)?;
        Ok(PreparedJob { spec, tables, upload: None })
    }

    fn describe_in_place(&self, table: &OpenTable) -> Result<LookupTable, PlanError> {
        let path = self.lookup_file(table)?.path;
        describe_file(table.schema.clone(), path.to_string_lossy().into_owned())
            .map_err(|error| PlanError::read(&path.display(), error))
    }
}

/// Lowers a query, and adds the configured functions that it calls. Returns the job and its unresolved tables.
pub(crate) fn lower_with_library(query: &Query, config: &Config) -> Result<(JobSpec, JobSources), PlanError> {
    let mut spec = lower_without_row_limit(query).map_err(PlanError::from_lowering)?;
    add_definitions(&mut spec, &FunctionLibrary::read(&config.functions.define));
    let sources = spec.sources.take().map(|sources| *sources).unwrap_or_default();
    Ok((spec, sources))
}

/// Adds the definitions of the functions in `library` that a job calls.
pub(crate) fn add_definitions(spec: &mut JobSpec, library: &FunctionLibrary) {
    let mut definitions = std::mem::take(&mut spec.symbols.definitions);
    add_needed(&mut definitions, &[library], spec.formulas());
    spec.symbols.definitions = definitions;
}

/// Checks a scheduled job against the current files, and reports the errors and warnings that a run would have now.
fn try_current_files(opener: &TableOpener, mut spec: JobSpec, sources: &JobSources) -> Result<(), PlanError> {
    match opener.resolve(&mut spec, sources, &ResolveHints::default()) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            opener.observer.note(&format!("note: the formulas are checked when a run starts: {error}"));
            return Ok(());
        }
        resolved => resolved?,
    };
    // Check against the highest possible limits, because the cluster applies its own limits to each run.
    let limits = &FormulaLimits::CEILING;
    JobProgram::compile(&with_placeholders(&spec, limits)?.0.shard_spec(), limits, TierChoice::Auto)?;
    job_warnings(&spec, limits)?.iter().for_each(|warning| opener.observer.warn(warning));
    Ok(())
}

/// Makes the paths of a table absolute. Symbolic links that nodes can follow within `dirs` are not resolved, because
/// they may point to a new target in a later run. Returns the resolved links whose targets are below `dirs`.
fn make_absolute(table: &mut TableSource, dirs: &SharedDirs) -> Result<Vec<PathBuf>, PlanError> {
    let needs_resolving = |path: &Path| {
        let is_absolute_link = path.read_link().is_ok_and(|target| target.is_absolute());
        path.ends_with("..") || is_absolute_link || (path.is_symlink() && dirs.dir_of(path).is_err())
    };
    let is_configured = |own: &Path| dirs.dir_of(own).is_ok_and(|dir| dir == Some(own));
    let mut links = Vec::new();
    let mut absolute = |path: &Path| -> io::Result<PathBuf> {
        let whole = std::path::absolute(path)?;
        let mut ancestors = whole.ancestors().take_while(|ancestor| !is_configured(ancestor));
        let plain = match ancestors.find(|ancestor| needs_resolving(ancestor)) {
            Some(link) => {
                let target = link.canonicalize()?;
                if link.is_symlink() && dirs.dir_of(&target).is_ok() && !is_configured(&target) {
                    links.push(link.to_owned());
                }
                if link == whole { target } else { target.join(whole.strip_prefix(link).map_err(io::Error::other)?) }
            }
            None => whole.clone(),
        };
        plain.to_str().map(PathBuf::from).ok_or_else(|| io::ErrorKind::InvalidFilename.into())
    };
    for path in table.paths.iter_mut().filter(|path| is_local(path)) {
        *path = absolute(path).map_err(|error| PlanError::read(&path.display(), error))?;
    }
    Ok(links)
}

/// Returns whether an input is neither a URL nor standard input.
fn is_local(path: &Path) -> bool {
    path.as_os_str() != "-" && !is_url(&path.to_string_lossy())
}
