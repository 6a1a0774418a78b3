//! Finds the shared storage on which the master may block when it accepts or opens a job.

use super::opening::JobOpener;
use quipu_master_access::storage_calls::StorageName;
use quipu_node::objects::is_url;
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

impl JobOpener {
    /// Names the storage of jobs without accessing it. Returns `None` if they use none, and in an embedded cluster.
    pub fn storage_name<'a>(&self, specs: impl IntoIterator<Item = &'a JobSpec>) -> Option<StorageName> {
        if !self.store.is_durable() {
            return None;
        }
        let mut roots = BTreeSet::new();
        for spec in specs {
            let dirs = self.admission.get().dirs_of(&spec.queue.namespace);
            let tables = spec.sources.iter().flat_map(|sources| sources.tables());
            let sources = tables.flat_map(|table| &table.paths).filter_map(|path| path.to_str());
            let lookups = spec.lookups.values().filter_map(|lookup| lookup.table.path.as_deref());
            for path in sources.chain(lookups).chain(first_shared_file(spec)) {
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
