//! Makes the files of a directory agree with its manifest: removes replaced files, and publishes committed ones.
//!
//! Any process may do so at any time, also with an outdated manifest, because two facts never revert: a run has ended, and a
//! file of an ended run is not listed.

use super::layout::{abort_marker, is_final_path, staged_path};
use super::{DatasetFolder, Manifest, Selection, StoredFile};
use crate::error::DatasetError;
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::dataset::in_parallel;
use quipu_node::objects::{ObjectError, is_url};
use quipu_spec::dataset::{DatasetFile, directory_of, run_of};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;

/// Concurrent copies or deletions in an object store.
const REQUESTS_AT_ONCE: usize = 32;

/// The files that could not be published or removed, by their relative paths.
pub(crate) type FileFailures = Vec<(String, DatasetError)>;

/// Decides which files are left over.
pub(super) struct Leftovers<'m> {
    /// The runs that the manifest knows.
    recorded: HashSet<&'m str>,
    /// The identities of its committed runs, whose repeats count as recorded.
    identities: HashSet<&'m str>,
    /// Aborted runs that it does not know yet.
    fenced: &'m [String],
    /// The listed files under their final and their staged paths.
    kept: HashSet<String>,
}

impl<'m> Leftovers<'m> {
    pub(super) fn new(manifest: &'m Manifest, fenced: &'m [String]) -> Self {
        let kept = manifest.paths().flat_map(|path| [path.to_owned(), staged_path(path)]).collect();
        Self { recorded: manifest.ended_runs(), identities: manifest.identities(), fenced, kept }
    }

    pub(super) fn is_recorded(&self, run: &str) -> bool {
        self.recorded.contains(run) || self.identities.contains(identity_of(run))
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        let Some(run) = run_of(path).filter(|_| !self.kept.contains(path)) else { return false };
        self.is_recorded(run) || (self.fenced.iter().any(|id| id == run) && path != abort_marker(run))
    }

    fn among<'f>(&self, files: &'f [StoredFile]) -> Vec<&'f str> {
        files.iter().map(|file| file.path.as_str()).filter(|path| self.contains(path)).collect()
    }
}

impl DatasetFolder {
    /// Completes all commits and aborts so far. `fenced` are further runs that can never be committed. `replaced` are paths that
    /// an earlier manifest had; they may be behind a symbolic link, which listings do not follow.
    pub(crate) fn reconcile(&self, fenced: &[String], replaced: &[&str]) -> Result<FileFailures, DatasetError> {
        let manifest = self.manifest()?.manifest;
        let leftovers = Leftovers::new(&manifest, fenced);
        // Staged files go first, so that a slow publisher of a replaced run finds none after the second listing.
        let private = self.list(Selection::Private)?;
        let mut failures = self.remove_all(&leftovers.among(&private));
        let published = self.list(Selection::Published)?;
        // Old rows disappear before new ones appear, so other readers never see both.
        let mut old = BTreeSet::from_iter(leftovers.among(&published));
        old.extend(replaced.iter().copied().filter(|path| !leftovers.kept.contains(*path)));
        failures.extend(self.remove_all(&Vec::from_iter(old)));

        let staged: HashSet<&str> = private.iter().map(|file| file.path.as_str()).collect();
        let sizes: HashMap<&str, u64> = published.iter().map(|file| (file.path.as_str(), file.bytes)).collect();
        let is_staged = |file: &&DatasetFile| staged.contains(staged_path(&file.path).as_str());
        let waiting = manifest.files().filter(is_staged).filter(|file| is_final_path(&file.path));
        let (done, pending): (Vec<_>, Vec<_>) = waiting.partition(|file| sizes.get(&*file.path) == Some(&file.bytes));
        // A late attempt has staged these again. Replacing the published files would fail the jobs that read them.
        let copies: Vec<String> = done.iter().map(|file| staged_path(&file.path)).collect();
        failures.extend(self.remove_all(&Vec::from_iter(copies.iter().map(String::as_str))));
        failures.extend(self.publish_all(&pending));

        // An overwrite may have missed these files: a copy can end after its source is removed, and a late
        // attempt can stage a file again.
        if !pending.is_empty() {
            let latest = self.manifest()?.manifest;
            let listed: HashSet<&str> = latest.paths().collect();
            let paths = pending.iter().map(|file| file.path.as_str());
            failures.extend(self.remove_all(&Vec::from_iter(paths.filter(|path| !listed.contains(path)))));
        }
        Ok(failures)
    }

    /// Creates the directories of files, so that nothing predictable can prevent their publication after the commit.
    pub(crate) fn prepare_publication(&self, files: &[&DatasetFile]) -> Result<(), DatasetError> {
        if is_url(&self.root) || files.is_empty() {
            return Ok(());
        }
        let staging = self.prepare_private_directory()?;
        for (directory, path) in one_per_directory(files) {
            let device = self.on_disk(path, |folders, path| folders.prepare_directory_of(path));
            let failure = |error| DatasetError::write(&self.at(directory), error);
            if device.map_err(failure)? != staging {
                return Err(failure(io::ErrorKind::CrossesDevices.into()));
            }
        }
        Ok(())
    }

    fn threads(&self) -> usize {
        if is_url(&self.root) { REQUESTS_AT_ONCE } else { 1 }
    }

    pub(crate) fn remove_all(&self, paths: &[&str]) -> FileFailures {
        let failed = in_parallel(paths, self.threads(), |path| Some(((*path).to_owned(), self.remove(path).err()?)));
        failed.into_iter().flatten().collect()
    }

    fn publish_all(&self, files: &[&DatasetFile]) -> FileFailures {
        let failed = in_parallel(files, self.threads(), |file| Some((file.path.clone(), self.publish(file).err()?)));
        let mut failures: FileFailures = failed.into_iter().flatten().collect();
        if !is_url(&self.root) {
            for (directory, path) in one_per_directory(files) {
                let synced = self.on_disk(path, |folders, path| folders.sync_directory_of(path));
                failures.extend(
                    synced.err().map(|error| (path.to_owned(), DatasetError::write(&self.at(directory), error))),
                );
            }
        }
        failures
    }

    /// Gives a staged file its final name. If it is gone, another process has published or replaced it.
    fn publish(&self, file: &DatasetFile) -> Result<(), DatasetError> {
        let (staged, whole) = (staged_path(&file.path), self.at(&file.path));
        if is_url(&whole) {
            return match self.stores.rename(&self.at(&staged), &whole, file.bytes) {
                Err(ObjectError::NotFound) => Ok(()),
                renamed => renamed.map_err(|error| DatasetError::object(&whole, error)),
            };
        }
        let from = self.local_path(&staged);
        match from.and_then(|from| self.on_disk(&file.path, |folders, to| folders.rename(&from, to))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DatasetError::write(&whole, error)),
            _ => Ok(()),
        }
    }
}

fn one_per_directory<'f>(files: &[&'f DatasetFile]) -> BTreeMap<&'f str, &'f str> {
    files.iter().map(|file| (directory_of(&file.path), file.path.as_str())).collect()
}
