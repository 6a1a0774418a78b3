//! Resolves a job's tables on a master, which may read only what the job's namespace is allowed to read.

use crate::observer::StrictWarnings;
use crate::resolve::ResolveHints;
use crate::warnings::{job_warnings, stored_warnings};
use crate::{CollectedWarnings, PlanError, TableOpener};
use quipu_calc::formula::Formula;
use quipu_calc::lookup::LOOKUPS_MAX;
use quipu_calc::lower::{no_input, no_lookup_table, no_schema};
use quipu_calc::program::CompileError;
use quipu_calc::totals::{bound_total, has_earlier_pass};
use quipu_dataset::{Cancel, DatasetVersion, SharedStorage, try_listings};
use quipu_node::config::{Config, LimitsConfig};
use quipu_node::files::{SharedDirs, revalidate};
use quipu_node::objects::{ObjectStores, SharedUrls};
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{JobKind, JobSpec};
use quipu_spec::query::JobSources;
use quipu_spec::storage::Listings;
use std::path::Path;
use std::sync::Arc;

/// The memory that a master may use to check that the first block of a job's table has matches in the job's lookups.
const PROBE_BYTES_MAX: u64 = 128 << 20;
/// The maximum number of a job's paths that workers confirm. It bounds the size of a probe and of its answer.
const LISTINGS_MAX: usize = 64;

/// The directories and URLs that the jobs of a namespace may read in place.
#[derive(Clone)]
pub struct TableAccess {
    /// The directories that the namespace may read.
    pub dirs: SharedDirs,
    /// The URL prefixes in object stores and on web servers that the namespace may read.
    pub urls: SharedUrls,
    /// The master's clients of object stores and web servers.
    pub stores: Arc<ObjectStores>,
    /// The master's limits.
    pub limits: LimitsConfig,
}

impl TableAccess {
    pub(crate) fn storage(&self) -> SharedStorage {
        SharedStorage {
            folders: self.dirs.clone(),
            output_folders: SharedDirs::Below(Vec::new()),
            stores: Arc::new(self.stores.reading_only(self.urls.clone())),
        }
    }

    /// Lists `paths` for workers to confirm. Returns nothing in an embedded cluster, which has only one view. Blocks.
    ///
    /// # Errors
    /// The file system has failed.
    pub fn listings(&self, paths: impl Iterator<Item = String>) -> Result<Listings, ServiceError> {
        if self.dirs == SharedDirs::Any {
            return Ok(Listings::new());
        }
        try_listings(&self.dirs, &self.storage().stores, paths.take(LISTINGS_MAX).collect())
            .map_err(|error| on_master(error.into()))
    }

    /// Returns whether a path of a job's input is more than one file, whose version workers check anyway.
    pub(crate) fn is_listed(&self, path: &Path) -> bool {
        !self.dirs.metadata(path).is_ok_and(|found| found.is_file())
    }
}

/// Names the master in the error for a missing or inaccessible table, which the client and the workers may well have.
pub(crate) fn on_master(error: PlanError) -> ServiceError {
    let mut error = ServiceError::from(error);
    let is_inaccessible = error.known_code() == Some(Code::UnreadableTable)
        && matches!(error.kind, ErrorKind::Forbidden | ErrorKind::Unreachable);
    if error.kind == ErrorKind::NotFound || is_inaccessible {
        error.message.insert_str(0, "on the master: ");
    }
    error
}

/// Validates a job whose tables are still unresolved in `spec.sources`, without accessing the tables.
///
/// # Errors
/// The sources are not valid for the job, exceed a limit, or name a path or URL outside `access`; or a formula does not
/// parse.
pub fn check_sources(spec: &JobSpec, access: &TableAccess) -> Result<(), ServiceError> {
    check_locations(spec, access)?;
    Ok(check_syntax(spec, &access.limits.formula)?)
}

fn check_locations(spec: &JobSpec, access: &TableAccess) -> Result<(), ServiceError> {
    let Some(sources) = &spec.sources else { return Ok(()) };
    let (paths, files_max) = (|| sources.tables().flat_map(|table| &table.paths), access.limits.table_files_max);
    if sources.table.is_some() && !matches!(spec.kind, JobKind::Map { .. }) {
        return Err(ServiceError::new(Code::BadField, "only a map has a table among its sources"));
    }
    if let Some(total) = bound_total(spec) {
        let message = format!("{total:.80} has a value, which would not fit the job's sources once they change");
        return Err(ServiceError::new(Code::BadField, message));
    }
    if sources.tables().any(|table| table.paths.is_empty()) || paths().any(|path| path.as_os_str() == "-") {
        return Err(ServiceError::new(Code::BadField, "a table that the cluster reads needs a path or a URL"));
    }
    if sources.lookups.len() > LOOKUPS_MAX || sources.lookups.keys().any(|name| !spec.lookups.contains_key(name)) {
        let message = format!("a job has at most {LOOKUPS_MAX} lookups, and no source without a lookup");
        return Err(ServiceError::new(Code::BadLookup, message));
    }
    if paths().count() > files_max.saturating_add(sources.lookups.len()) {
        let message = format!("the table has more than {files_max} paths (limits.table_files_max)");
        return Err(ServiceError::new(Code::TooManyFiles, message));
    }
    let storage = access.storage();
    paths().try_for_each(|path| storage.check_input(&path.to_string_lossy())).map_err(PlanError::from)?;
    Ok(sources.tables().try_for_each(|table| crate::open::encoding(table).map(drop))?)
}

/// Checks that the job's row formulas parse. A job with a total is skipped, because the total's argument may be a
/// column header that is not a valid formula.
fn check_syntax(spec: &JobSpec, limits: &FormulaLimits) -> Result<(), CompileError> {
    if has_earlier_pass(spec, limits) {
        return Ok(());
    }
    let named = spec.set.values().chain(spec.lets.values()).map(String::as_str);
    spec.kind.formulas().chain(named).filter(|text| !text.is_empty()).try_for_each(|text| {
        Formula::parse(text, limits).map(drop).map_err(|error| CompileError::Formula { text: text.to_owned(), error })
    })
}

/// Resolves the tables in `spec.sources` against the current files, and clears `spec.sources`. The results and warnings
/// of any earlier resolution are discarded. Returns the new warnings. Blocks.
///
/// Nothing outside `access` is listed or opened, and nothing is written.
///
/// # Errors
/// A table is outside `access`, missing or malformed, or needs a copy. `spec` is then unchanged.
pub fn resolve_shared(spec: &mut JobSpec, access: &TableAccess) -> Result<Vec<String>, ServiceError> {
    check_locations(spec, access)?;
    let Some(mut sources) = spec.sources.clone() else { return Ok(Vec::new()) };
    let mut resolved = JobSpec { sources: None, warnings: Vec::new(), ..spec.clone() };
    forget_resolution(&mut resolved, &sources);
    sources.table.iter_mut().chain(sources.lookups.values_mut()).for_each(|table| table.shared = true);
    let is_strict = spec.commit.is_some_and(|commit| commit.strict);
    let warnings = Arc::new(CollectedWarnings::default());
    let opener = TableOpener {
        storage: access.storage(),
        limits: Arc::new(access.limits.clone()),
        cancel: Cancel::default(),
        observer: if is_strict { Arc::new(StrictWarnings(warnings.clone())) } else { warnings.clone() },
    };
    // The file system's cache may still describe a file that another machine has replaced.
    let paths = sources.tables().flat_map(|table| &table.paths).filter(|path| path.is_absolute());
    paths.take(LISTINGS_MAX).for_each(|path| revalidate(path));
    let tables = opener.resolve(&mut resolved, &sources, &ResolveHints::default()).map_err(on_master)?;
    let listed = sources.table.iter().flat_map(|table| table.paths.iter().rev()).filter(|path| access.is_listed(path));
    let listed = sources.lookups.values().flat_map(|table| &table.paths).chain(listed);
    resolved.listings = access.listings(listed.map(|path| path.to_string_lossy().into_owned()))?;
    for (name, lookup) in &mut resolved.lookups {
        if let Some(table) = tables.lookups.get(name) {
            let schema = lookup.table.schema.clone();
            lookup.table = opener.describe_lookup(table)?;
            lookup.table.schema = schema;
        }
    }
    opener.fit_sink(&mut resolved, &tables);
    if let (Some(sink), Some(read)) = (&resolved.sink, &mut resolved.output_read)
        && let Some(named) = DatasetVersion::named_read(tables.versions(), &sink.folder, &opener.storage.folders)
    {
        *read = named;
    }
    if !sources.is_points {
        let mut config = Config::default();
        (config.worker.slots, config.worker.memory_bytes_max) = (1, PROBE_BYTES_MAX);
        opener.warn_of_unmatched(&resolved, &tables, &config)?;
    }
    for warning in job_warnings(&resolved, &access.limits.formula)? {
        warnings.insert(&warning);
    }
    *spec = resolved;
    Ok(stored_warnings(&warnings.texts()))
}

/// Resets the schemas, locations and null values that a job derived from the files of `sources`.
fn forget_resolution(spec: &mut JobSpec, sources: &JobSources) {
    if let (JobKind::Map { schema, input, .. }, Some(_)) = (&mut spec.kind, &sources.table) {
        spec.bindings.retain(|(name, _)| schema.columns.iter().all(|column| column.variable != *name));
        (*schema, *input) = (no_schema(), no_input());
    }
    for (_, lookup) in spec.lookups.iter_mut().filter(|(name, _)| sources.lookups.contains_key(*name)) {
        lookup.table = no_lookup_table();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::TableInput;
    use serde_json::{Value, json};
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::PathBuf;

    /// A shared directory `in` with one file, and a file next to it.
    struct Tenant {
        root: tempfile::TempDir,
        access: TableAccess,
    }

    impl Tenant {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("in")).unwrap();
            fs::write(root.path().join("in/a.csv"), "x,y\n1,\n2,3\n").unwrap();
            fs::write(root.path().join("other.csv"), "x,y\n7,8\n").unwrap();
            let (dirs, urls) = (SharedDirs::Below(vec![root.path().join("in")]), SharedUrls::Below(Vec::new()));
            Self { root, access: TableAccess { dirs, urls, stores: Arc::default(), limits: Default::default() } }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.root.path().join(name)
        }

        fn resolve(&self, query: Value) -> Result<JobSpec, ServiceError> {
            let mut spec = crate::lower(&serde_json::from_value(query).unwrap())?;
            resolve_shared(&mut spec, &self.access).map(|_| spec)
        }

        fn code(&self, table: &str) -> Option<Code> {
            self.resolve(json!({ "table": self.path(table) })).unwrap_err().known_code()
        }
    }

    #[test]
    fn resolving_a_table_again_finds_its_new_files() {
        let tenant = Tenant::new();
        let query = json!({ "table": tenant.path("in"), "null_as": { "y": 0 } });
        let mut spec = tenant.resolve(query.clone()).unwrap();
        spec.sources = crate::lower(&serde_json::from_value(query.clone()).unwrap()).unwrap().sources;
        fs::write(tenant.path("in/b.csv"), "x,y\n1.5,2\n").unwrap();
        resolve_shared(&mut spec, &tenant.access).unwrap();
        assert!(matches!(&spec.kind, JobKind::Map { input: TableInput::Dataset(all), .. } if all.parts.len() == 2));
        assert_eq!(spec, tenant.resolve(query).unwrap());
    }

    #[test]
    fn paths_outside_the_shared_directories_are_refused() {
        let tenant = Tenant::new();
        for table in ["other.csv", "missing.csv", "in/../other.csv", "*/a.csv"] {
            assert_eq!(tenant.code(table), Some(Code::SharedPathsOff), "{table}");
        }
    }

    #[test]
    fn symlink_out_of_the_shared_directory_is_refused() {
        let tenant = Tenant::new();
        symlink("..", tenant.path("in/up")).unwrap();
        for table in ["in", "in/up/", "in/up/other.csv", "in/up/*.csv"] {
            assert_eq!(tenant.code(table), Some(Code::SharedPathsOff), "{table}");
        }
    }

    #[test]
    fn url_outside_the_allowed_prefixes_is_refused() {
        let error = Tenant::new().resolve(json!({ "table": "http://127.0.0.1:9/a.csv" })).unwrap_err();
        assert_eq!(error.known_code(), Some(Code::UrlNotAllowed));
    }

    #[test]
    fn shared_table_that_needs_a_converted_copy_is_refused() {
        let tenant = Tenant::new();
        let error = tenant.resolve(json!({ "table": { "paths": [tenant.path("in/a.csv")], "no_header": true } }));
        assert_eq!(error.unwrap_err().known_code(), Some(Code::BadField));
    }
}
