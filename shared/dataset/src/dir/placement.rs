//! Keeps a commit from changing the wrong directory: the one beneath a partition's missing mount, or the partition of
//! this or another dataset behind a symbolic link.

use super::layout::{absolute, enclosing_dirs, is_final_path, staged_path};
use super::publish::one_per_directory;
use super::{DatasetDir, DatasetRun, Manifest, Selection};
use crate::error::DatasetError;
use quipu_node::objects::is_url;
use quipu_node::probe::nested_mounts;
use quipu_spec::dataset::{DatasetFile, directory_of};
use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;

/// Returns the canonical path of a directory, with a trailing slash.
pub(super) fn resolved(dir: &str) -> Option<String> {
    Some(format!("{}/", fs::canonicalize(absolute(dir)).ok()?.to_str()?.trim_end_matches('/')))
}

fn is_same_directory(one: &str, other: &str) -> bool {
    let identity = |dir| fs::metadata(dir).ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| identity(other) == Some(one))
}

impl DatasetDir {
    /// Records in `run` where this process sees a local dataset with partitions.
    pub(crate) fn record_directory(&self, run: &mut DatasetRun) {
        if !is_url(&self.root)
            && run.files.iter().any(|file| !directory_of(&file.path).is_empty())
            && let Some(real) = resolved(&self.root)
        {
            // Tenants know a node's directories only by their configured paths.
            run.directory = Some(if self.is_confined() { self.root.clone() } else { real });
        }
    }

    /// Records in `new` the mount points of `old` and of this process. Fails if the commit changes one that lacks its mount.
    pub(crate) fn track_mounts(&self, old: &Manifest, new: &mut Manifest) -> Result<(), DatasetError> {
        if is_url(&self.root) || (old.partition_by.is_empty() && new.partition_by.is_empty()) {
            return Ok(());
        }
        let mounted = resolved(&self.root).map(|real| nested_mounts(real.as_ref())).unwrap_or_default();
        let has_files = |point: &&String| new.paths().any(|path| is_final_path(path) && path.starts_with(*point));
        let points = BTreeSet::from_iter(old.mounts.iter().chain(&mounted).filter(has_files).cloned());
        new.mounts = Vec::from_iter(points);
        if old.mounts.is_empty() { Ok(()) } else { self.check_unmounted(old, new, &mounted) }
    }

    /// Fails if the commit changes a recorded mount point that is not `mounted`, and has none of its committed files.
    /// In any other directory, a user may have deleted the files.
    fn check_unmounted(&self, old: &Manifest, new: &Manifest, mounted: &[String]) -> Result<(), DatasetError> {
        let recorded: HashSet<&str> = old.mounts.iter().map(String::as_str).collect();
        let [before, after] = [old, new].map(|manifest| BTreeSet::from_iter(manifest.paths()));
        let changed = before.symmetric_difference(&after).filter(|path| is_final_path(path));
        for directory in BTreeSet::from_iter(changed.flat_map(|path| enclosing_dirs(directory_of(path)))) {
            let files = || {
                let below = before.range(directory..).copied().take_while(|path| path.starts_with(directory));
                below.filter(|path| is_final_path(path))
            };
            let is_mounted = mounted.iter().any(|point| directory.starts_with(point));
            // `check_mounts` reports the mounts of other nodes.
            if is_mounted || self.is_on_nested_mount(directory) {
                continue;
            }
            if !recorded.contains(directory) || !files().all(|path| self.lacks(path)) || self.lacks(directory) {
                continue;
            }
            // Look in the order in which concurrent commits move a file: staged, published, and then replaced.
            let lost: HashSet<_> = files().filter(|path| self.lacks(&staged_path(path)) && self.lacks(path)).collect();
            if !lost.is_empty() && self.manifest()?.manifest.paths().any(|path| lost.contains(path)) {
                let reason = "all its committed files are missing, so nothing was committed; a mount may be missing \
                              there; if the files were deleted, remove the directory too";
                return Err(DatasetError::write(
                    &self.at(directory),
                    io::Error::new(ErrorKind::CrossesDevices, reason),
                ));
            }
        }
        Ok(())
    }

    /// Like [`Self::lacks_local_file`], but stays within the allowed directories, and is cheap if `path` exists.
    fn lacks(&self, path: &str) -> bool {
        let found = self.local_path(path).and_then(|path| self.dirs.metadata(&path));
        found.is_err_and(|error| error.kind() == ErrorKind::NotFound) && self.lacks_local_file(path)
    }

    /// Fails if `run` writes to a partition that is a symbolic link to another one, whose value its rows would get.
    pub(crate) fn check_linked_partitions(&self, run: &DatasetRun) -> Result<(), DatasetError> {
        let is_local = !is_url(&self.root) && !self.is_confined();
        let Some(own) = is_local.then(|| resolved(&self.root)).flatten() else { return Ok(()) };
        let written = run.files.iter().flat_map(|file| enclosing_dirs(directory_of(&file.path)));
        for directory in BTreeSet::from_iter(written) {
            if let Some(target) = resolved(&self.at(directory)).as_deref().and_then(|target| target.strip_prefix(&own))
                && target != directory
                && target.split_terminator('/').all(|name| name.contains('='))
            {
                return Err(DatasetError::InvalidData {
                    message: format!(
                        "{} is a link to {}, whose rows have other values",
                        self.at(directory),
                        self.at(target)
                    ),
                    hint: Some("nothing was committed; remove the link"),
                });
            }
        }
        Ok(())
    }

    /// Fails if `run` would delete one of the `replaced` files through a symbolic link, and another dataset lists it.
    /// Looks for that dataset around the link's target, and where the runs of `old` were committed.
    pub(super) fn check_links(&self, old: &Manifest, replaced: &[&DatasetFile], run: &str) -> Result<(), DatasetError> {
        // Workers refuse every link.
        let Some(own) = (!self.is_confined()).then(|| resolved(&self.root)).flatten() else { return Ok(()) };
        let targets = Vec::from_iter(one_per_directory(replaced).into_keys().filter_map(|directory| {
            resolved(&self.at(directory)).filter(|target| *target != format!("{own}{directory}"))
        }));
        if targets.is_empty() {
            return Ok(());
        }
        let mut roots = BTreeSet::from_iter(targets.iter().flat_map(|target| enclosing_dirs(target)));
        roots.extend(old.runs.iter().filter_map(|run| run.directory.as_deref()).filter(|root| root.starts_with('/')));
        let replaced: HashSet<&str> = replaced.iter().map(|file| file.path.as_str()).collect();
        for root in roots.into_iter().filter(|root| !is_same_directory(root, &own)) {
            let other = Self::for_user(root, &self.stores);
            let manifest = match other.manifest() {
                Ok(seen) => seen.manifest,
                Err(error) if error.is_storage_failure() => return Err(error),
                Err(_) => continue,
            };
            let common = manifest.paths().filter(|path| replaced.contains(path)).map(directory_of);
            let is_shared = |directory: &&str| is_same_directory(&other.at(directory), &self.at(directory));
            let Some(shared) = BTreeSet::from_iter(common).into_iter().find(is_shared) else { continue };
            // A second mount of this dataset may have other inode numbers, but it shows the files of this run.
            if !other.list(Selection::Private)?.iter().any(|file| file.run() == Some(run)) {
                return Err(DatasetError::InvalidData {
                    message: format!("{} is linked to files of the dataset in {root}", self.at(shared)),
                    hint: Some("nothing was overwritten; remove the link, or copy the dataset with `cp -aL`"),
                });
            }
        }
        Ok(())
    }
}
