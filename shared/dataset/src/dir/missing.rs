//! Removes the files that a user has deleted from the manifest. This deletes no data.

use super::layout::{enclosing_dirs, is_final_path, name_of, staged_path};
use super::placement::resolved;
use super::{COMMIT_TRIES_MAX, DatasetDir, DatasetRun, Manifest, Selection, back_off, new_run_id};
use crate::error::DatasetError;
use quipu_node::objects::is_url;
use quipu_node::probe::nested_mounts;
use quipu_spec::dataset::directory_of;
use std::collections::{BTreeSet, HashSet};
use std::fs;

impl DatasetDir {
    /// Returns the files that [`Self::forget_missing`] would remove from the manifest.
    ///
    /// # Errors
    /// If a missing file was moved to another partition, or its directory may lack a mount.
    pub fn missing_files(&self) -> Result<Vec<String>, DatasetError> {
        Ok(self.without_missing(&self.manifest()?.manifest)?.1)
    }

    /// Commits a manifest without the files that no longer exist, and returns their paths, which begin with `root`.
    /// The idempotency keys of their runs stay used, and a rewrite that read the dataset earlier gets a conflict.
    ///
    /// # Errors
    /// As [`Self::missing_files`], and if an object store has no conditional writes.
    pub fn forget_missing(&self) -> Result<Vec<String>, DatasetError> {
        let (id, mut paths) = (new_run_id(), Vec::new());
        for tries in 0..COMMIT_TRIES_MAX {
            back_off(tries);
            let seen = self.manifest()?;
            // The retry of a write whose response was lost reports a conflict.
            if seen.manifest.has_committed(&id) {
                return Ok(paths);
            }
            let mut new;
            (new, paths) = self.without_missing(&seen.manifest)?;
            if paths.is_empty() {
                return Ok(paths);
            }
            self.probe(&id).map_err(|error| match error {
                // Its hint names an option of writers.
                DatasetError::InvalidData { message, .. } => DatasetError::data(message),
                error => error,
            })?;
            // The last run is the dataset's version. It also keeps this a dataset if no file is left.
            new.runs.retain(|run| !run.is_deletion);
            let quipu = env!("CARGO_PKG_VERSION").into();
            new.runs.push(DatasetRun { id: id.clone(), quipu, is_deletion: true, ..DatasetRun::default() });
            if self.replace_manifest(&seen, &new, &id)? {
                return Ok(paths);
            }
        }
        Err(DatasetError::Contended { root: self.root.clone() })
    }

    /// Returns `old` without its missing files, and their paths.
    fn without_missing(&self, old: &Manifest) -> Result<(Manifest, Vec<String>), DatasetError> {
        // Look in the order in which a file moves: staged, and then published.
        let (private, published) = (self.list(Selection::Private)?, self.list(Selection::Published)?);
        let found: HashSet<&str> = private.iter().chain(&published).map(|file| file.path.as_str()).collect();
        // Listings do not follow symbolic links.
        let lacks = |path: &str| !found.contains(path) && (is_url(&self.root) || self.lacks_local_file(path));
        let is_missing =
            |path: &&str| is_final_path(path) && !found.contains(path) && lacks(&staged_path(path)) && lacks(path);
        let missing = BTreeSet::from_iter(old.paths().filter(is_missing));
        // A moved file would become a leftover, which writers remove.
        let names: HashSet<&str> = missing.iter().copied().map(name_of).collect();
        if let Some(moved) = published.iter().find(|file| names.contains(name_of(&file.path))) {
            return Err(DatasetError::InvalidData {
                message: format!("{} was moved from another partition", self.at(&moved.path)),
                hint: Some("nothing was changed; move it back, or out of the dataset"),
            });
        }
        self.check_deleted(&missing)?;
        let mut new = old.clone();
        new.remove_files(|file| missing.contains(file.path.as_str()));
        self.track_mounts(old, &mut new)?;
        Ok((new, missing.into_iter().map(|path| self.at(path)).collect()))
    }

    /// Fails if a `missing` file is below an empty directory or a dangling link. Not all mounts are recorded.
    fn check_deleted(&self, missing: &BTreeSet<&str>) -> Result<(), DatasetError> {
        if is_url(&self.root) {
            return Ok(());
        }
        let mounted = resolved(&self.root).map(|real| nested_mounts(real.as_ref())).unwrap_or_default();
        let directories = BTreeSet::from_iter(missing.iter().flat_map(|path| enclosing_dirs(directory_of(path))));
        for directory in directories.into_iter().filter(|directory| !mounted.iter().any(|point| point == directory)) {
            let path = self.at(directory);
            let has_entries = fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_some());
            if !has_entries && fs::symlink_metadata(path.trim_end_matches('/')).is_ok() {
                return Err(DatasetError::InvalidData {
                    message: format!("{path} is empty or a dangling link, so a mount may be missing there"),
                    hint: Some("nothing was changed; if its files were deleted, remove it too"),
                });
            }
        }
        Ok(())
    }
}
