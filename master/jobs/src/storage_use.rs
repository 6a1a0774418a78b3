//! Finds the shared storage on which the master may block when it accepts or opens a job.

use super::opening::JobOpener;
use quipu_master_access::storage_calls::StorageName;
use quipu_node::objects::is_url;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::PartLocation;
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns the first file of a job's table that is in a shared directory.
fn first_shared_file(spec: &JobSpec) -> Option<&str> {
    match &spec.kind {
        JobKind::Map { input: TableInput::Shared { path, .. }, .. } => Some(path),
        JobKind::Map { input: TableInput::Dataset(dataset), .. } => dataset.parts.iter().find_map(|part| {
            if let PartLocation::Shared { path, .. } = &part.place { Some(path.as_str()) } else { None }
        }),
        _ => None,
    }
}

/// Returns the paths and URLs that stand for the storage of a job.
fn opened_paths(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let tables = spec.sources.iter().flat_map(|sources| sources.tables());
    let sources = tables.flat_map(|table| &table.paths).filter_map(|path| path.to_str());
    let lookups = spec.lookups.values().filter_map(|lookup| lookup.table.path.as_deref());
    sources.chain(lookups).chain(first_shared_file(spec))
}

impl JobOpener {
    /// Names the storage of jobs without accessing it. Returns `None` if they use none, and in an embedded cluster.
    pub fn storage_name<'a>(&self, specs: impl IntoIterator<Item = &'a JobSpec>) -> Option<StorageName> {
        self.name_roots(specs.into_iter().map(|spec| (&spec.queue.namespace, opened_paths(spec))))
    }

    /// Names the storage of a job that would read `paths`, like [`Self::storage_name`].
    pub fn storage_of_paths<'a>(
        &self,
        namespace: &'a Namespace,
        paths: impl Iterator<Item = &'a str>,
    ) -> Option<StorageName> {
        self.name_roots(std::iter::once((namespace, paths)))
    }

    /// Lists the buckets and shared directories that hold the paths of each namespace.
    fn name_roots<'a>(
        &self,
        readers: impl Iterator<Item = (&'a Namespace, impl Iterator<Item = &'a str>)>,
    ) -> Option<StorageName> {
        if !self.store.is_durable() {
            return None;
        }
        let mut roots = BTreeSet::new();
        for (namespace, paths) in readers {
            let dirs = self.admission.get().dirs_of(namespace);
            for path in paths {
                if is_url(path) {
                    roots.insert(Vec::from_iter(path.split(['/', '?']).take(3)).join("/"));
                } else if let Ok(dir) = dirs.dir_of(Path::new(path)) {
                    roots.insert(dir.unwrap_or(Path::new("/")).display().to_string());
                }
            }
        }
        (!roots.is_empty()).then(|| Vec::from_iter(roots).join(", ").into())
    }

    /// Returns a function that blocks while the mount of a job's table hangs. Errors are left to the table's readers.
    pub fn mount_probe(&self, spec: &JobSpec) -> Option<impl FnOnce() + Send + use<>> {
        if !self.store.is_durable() {
            return None;
        }
        let path = first_shared_file(spec)?;
        let location = self.shared_location(&spec.queue.namespace, path).ok()?;
        Some(move || drop(location.open()))
    }
}
