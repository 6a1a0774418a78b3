//! Makes the files of a directory agree with its manifest: removes replaced files, and publishes committed ones.
//!
//! Any process may do this at any time, even with an outdated manifest. That is safe because a run that has ended stays
//! ended, and the manifest never again lists a file of an ended run that it omits.

use super::copies::copy_all;
use super::layout::{
    MANIFEST, abort_marker, commit_marker, is_final_path, is_run_path, partial_prefix, staged_path, undeleted_marker,
};
use super::{DatasetDir, Manifest, Selection, StoredFile, StrayFile, StrayFiles};
use crate::error::DatasetError;
use nix::sys::statvfs::statvfs;
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::dataset::in_parallel;
use quipu_node::files::SharedFileError;
use quipu_node::objects::{ListScope, ObjectError, is_url};
use quipu_spec::dataset::{DatasetFile, directory_of, run_of};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;
use uuid::Uuid;

/// The maximum number of concurrent copies that download an object into memory and upload it again.
const UPLOADS_AT_ONCE: usize = 4;

/// The files that could not be published or removed, by their relative paths.
pub(crate) type FileFailures = Vec<(String, DatasetError)>;

/// Decides which files are leftovers: files of ended or aborted runs that the manifest does not list, under any
/// partition.
pub(super) struct Leftovers<'m> {
    /// The IDs of the runs that the manifest records as committed, overwritten or aborted.
    recorded: HashSet<&'m str>,
    /// The identities of the committed runs. Another run with one of these identities counts as recorded too.
    identities: HashSet<&'m str>,
    /// Runs that have been aborted, but that the manifest does not record yet.
    fenced: &'m [String],
    /// The final path and the staged path of every file that the manifest lists.
    kept: HashSet<String>,
    strays: StrayFiles<'m>,
}

impl<'m> Leftovers<'m> {
    pub(super) fn new(manifest: &'m Manifest, fenced: &'m [String]) -> Self {
        let kept = manifest.paths().flat_map(|path| [path.to_owned(), staged_path(path)]).collect();
        let strays = StrayFiles::new(manifest);
        Self { recorded: manifest.ended_runs(), identities: manifest.identities(), fenced, kept, strays }
    }

    pub(super) fn is_recorded(&self, run: &str) -> bool {
        self.recorded.contains(run) || self.identities.contains(identity_of(run))
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        let Some(run) = run_of(path) else { return false };
        if self.kept.contains(path) || matches!(self.strays.classify(path), Some(StrayFile::Moved(_))) {
            return false;
        }
        self.is_recorded(run) || (self.fenced.iter().any(|id| id == run) && path != abort_marker(run))
    }

    fn among<'f>(&self, files: &'f [StoredFile]) -> Vec<&'f str> {
        files.iter().map(|file| file.path.as_str()).filter(|path| self.contains(path)).collect()
    }
}

impl DatasetDir {
    /// Removes leftover files and publishes committed files, which completes all commits and aborts so far. `fenced`
    /// lists aborted runs that the manifest may not record.
    pub(crate) fn reconcile(&self, fenced: &[String]) -> Result<FileFailures, DatasetError> {
        self.reconcile_replacing(fenced, &[]).map(|(failures, _)| failures)
    }

    /// Like [`Self::reconcile`], and also returns the last manifest that it has read. `replaced` lists paths from an
    /// earlier manifest, which are removed explicitly because listings do not follow symbolic links.
    pub(crate) fn reconcile_replacing(
        &self,
        fenced: &[String],
        replaced: &[&str],
    ) -> Result<(FileFailures, Manifest), DatasetError> {
        // Read the manifest even right after writing it. If that write went to other storage, nothing may be published.
        let manifest = self.manifest()?.manifest;
        // Its writer may have failed or died before the manifest was durable.
        if !is_url(&self.root) && manifest.has_dataset() {
            let synced = self.on_disk(MANIFEST, |dirs, path| dirs.sync_directory_of(path));
            synced.map_err(|error| DatasetError::write(&self.at(MANIFEST), error))?;
        }
        let leftovers = Leftovers::new(&manifest, fenced);
        // Remove leftover staged files first, so that a slow process cannot publish the files of a replaced run after
        // the published files have been listed below.
        let private = self.list(Selection::Private)?;
        // The commit markers of ended runs have no effect, so they share the last batch of deletions.
        let is_marker = |path: &&str| run_of(path).is_some_and(|run| *path == commit_marker(run));
        let (markers, others): (Vec<_>, Vec<_>) = leftovers.among(&private).into_iter().partition(is_marker);
        let mut failures = self.remove_all(&others);
        let published = self.list_data(Selection::Published, &manifest.partition_by)?;
        // Remove replaced files before publishing new files, so that a reader that ignores the manifest never sees both
        // old and new rows.
        let mut old = BTreeSet::from_iter(leftovers.among(&published));
        old.extend(replaced.iter().copied().filter(|path| !leftovers.kept.contains(*path)));
        let staged: HashSet<&str> = private.iter().map(|file| file.path.as_str()).collect();
        if !is_url(&self.root) && !self.is_confined() {
            // A file that was replaced before its publication may have a partial copy, which no reader sees.
            let unpublished = old.iter().filter(|path| is_final_path(path) && staged.contains(&*staged_path(path)));
            unpublished.for_each(|path| self.remove_partial_copies(path));
        }
        failures.extend(self.remove_all(&Vec::from_iter(old)));
        // Without a marker, the next writer would take the remaining files for restored ones, and keep them.
        let failed = failures.iter().filter(|(path, _)| is_final_path(path)).filter_map(|(path, _)| run_of(path));
        let _ = BTreeSet::from_iter(failed).into_iter().try_for_each(|run| {
            let marker = undeleted_marker(run);
            let is_due = others.contains(&&*marker) || replaced.iter().any(|path| run_of(path) == Some(run));
            if is_due { self.mark(&marker) } else { Ok(()) }
        });

        let sizes: HashMap<&str, u64> = published.iter().map(|file| (file.path.as_str(), file.bytes)).collect();
        let is_staged = |file: &&DatasetFile| staged.contains(staged_path(&file.path).as_str());
        let waiting = manifest.files().filter(is_staged).filter(|file| is_final_path(&file.path));
        let (done, pending): (Vec<_>, Vec<_>) = waiting.partition(|file| sizes.get(&*file.path) == Some(&file.bytes));
        // A late attempt can stage a file again after it was published. Delete the staged duplicate, because replacing
        // the published file would fail the jobs that are reading it.
        let copies: Vec<String> = done.iter().map(|file| staged_path(&file.path)).collect();
        failures.extend(self.remove_all(&Vec::from_iter(copies.iter().map(String::as_str))));
        let copied = self.publish_all(&pending, &mut failures)?;
        let obsolete = Vec::from_iter(copied.iter().map(String::as_str).chain(markers));

        // A concurrent overwrite may have missed the files that were just published: a copy can finish after its source
        // is removed, and a late attempt can stage a file again. So reread the manifest, and remove the files that it
        // no longer lists.
        let reread = || (!pending.is_empty()).then(|| self.manifest()).transpose();
        let (undeleted, latest) = self.run_both(|| self.remove_all(&obsolete), reread);
        // Ignore failures to delete the staged copies, so that a user without delete permission can still append.
        failures.extend(undeleted.into_iter().filter(|(path, _)| is_marker(&path.as_str())));
        let Some(latest) = latest? else { return Ok((failures, manifest)) };
        let listed: HashSet<&str> = latest.manifest.paths().collect();
        let paths = pending.iter().map(|file| file.path.as_str());
        failures.extend(self.remove_all(&Vec::from_iter(paths.filter(|path| !listed.contains(path)))));
        Ok((failures, latest.manifest))
    }

    /// Creates the final directories of `files` before the commit, so that no foreseeable error prevents publication.
    pub(crate) fn prepare_publication(&self, files: &[&DatasetFile]) -> Result<(), DatasetError> {
        if is_url(&self.root) || files.is_empty() {
            return Ok(());
        }
        self.prepare_private_directory()?;
        self.check_mounts(files)?;
        for (directory, path) in one_per_directory(files) {
            let prepared = self.on_disk(path, |dirs, path| dirs.prepare_directory_of(path));
            prepared.map_err(|error| DatasetError::write(&self.at(directory), error))?;
        }
        self.check_space(files)
    }

    /// Fails if a file system other than that of `_quipu/` lacks the space for the `files` that will be copied to it.
    fn check_space(&self, files: &[&DatasetFile]) -> Result<(), DatasetError> {
        let directory = |path: &str| self.local_path(directory_of(path)).ok();
        let device = |path: &str| Some(directory(path)?.metadata().ok()?.dev());
        let (staging, mut needed) = (device(MANIFEST), HashMap::<_, u128>::new());
        for DatasetFile { path, bytes, .. } in files {
            let Some(device) = device(path).filter(|own| Some(*own) != staging) else { continue };
            let Some(disk) = directory(path).and_then(|directory| statvfs(&directory).ok()) else { continue };
            let blocks = needed.entry(device).or_default();
            *blocks += u128::from(*bytes).div_ceil(disk.fragment_size().max(1).into());
            // Some file systems report no size.
            if disk.blocks() > 0 && *blocks > disk.blocks_available().into() {
                return Err(DatasetError::write(&self.at(directory_of(path)), io::ErrorKind::StorageFull.into()));
            }
        }
        Ok(())
    }

    /// Checks before the commit that the files which `new` drops from `old` can be removed. Otherwise other programs
    /// would read old and new rows together.
    pub(crate) fn check_removal(&self, old: &Manifest, new: &Manifest, run: &str) -> Result<(), DatasetError> {
        let kept: HashSet<&str> = new.paths().collect();
        let replaced =
            Vec::from_iter(old.files().filter(|file| !kept.contains(&*file.path) && is_run_path(&file.path)));
        if is_url(&self.root) {
            // Stores check the permission to delete even for a key that does not exist.
            let Some(file) = replaced.first() else { return Ok(()) };
            let denied = |error: ObjectError| {
                let error = error.with_note("this old file cannot be deleted, so nothing was committed");
                DatasetError::object(&self.at(&file.path), error)
            };
            let absent = format!("{}quipu-{run}-probe", directory_of(&file.path));
            return self.stores.delete(&self.at(&absent)).map_err(denied);
        }
        self.check_mounts(&replaced)?;
        self.check_links(old, &replaced, run)?;
        replaced.iter().try_for_each(|file| self.check_removable(&file.path))
    }

    fn check_removable(&self, path: &str) -> Result<(), DatasetError> {
        // A concurrent overwrite may have removed the file, which NFS can report as a stale handle.
        if let Err(error) = self.on_disk(path, |dirs, path| dirs.check_removable(path))
            && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle)
        {
            let reason = format!("{error}; this old file cannot be removed, so nothing was committed");
            return Err(DatasetError::write(&self.at(path), io::Error::new(error.kind(), reason)));
        }
        Ok(())
    }

    /// Fails on a worker if one of `files` is on another mount than `_quipu/`, the only one that it has proved shared.
    fn check_mounts(&self, files: &[&DatasetFile]) -> Result<(), DatasetError> {
        if !self.is_confined() {
            return Ok(());
        }
        let failure = |path, error| DatasetError::write(&self.at(directory_of(path)), error);
        let mount =
            |path| self.on_disk(path, |dirs, path| dirs.mount_above(path)).map_err(|error| failure(path, error));
        let staging = mount(MANIFEST)?;
        for path in one_per_directory(files).into_values() {
            let is_nested = self.is_on_nested_mount(path);
            if is_nested || mount(path)? != staging {
                let nodes = if is_nested { "on the master or most workers, " } else { "" };
                let reason =
                    format!("{nodes}it is on another mount than the dataset's `_quipu/`, so nothing was committed");
                return Err(failure(path, io::Error::new(io::ErrorKind::CrossesDevices, reason)));
            }
        }
        Ok(())
    }

    pub(crate) fn remove_all(&self, paths: &[&str]) -> FileFailures {
        if !is_url(&self.root) {
            return paths.iter().filter_map(|path| Some(((*path).to_owned(), self.remove(path).err()?))).collect();
        }
        // Delete only paths that a run could have written, because the paths may come from the manifest, which is
        // untrusted.
        let paths = Vec::from_iter(paths.iter().copied().filter(|path| is_run_path(path)));
        let urls = Vec::from_iter(paths.iter().map(|path| self.at(path)));
        let failed = self.stores.delete_all(&urls).into_iter();
        failed.map(|(index, error)| (paths[index].to_owned(), DatasetError::object(&urls[index], error))).collect()
    }

    /// Gives staged files their final names. If a staged file is gone, another process has published or replaced it.
    /// Returns the staged paths that were copied instead of renamed.
    fn publish_all(&self, files: &[&DatasetFile], failures: &mut FileFailures) -> Result<Vec<String>, DatasetError> {
        if is_url(&self.root) {
            return self.publish_objects(files, failures);
        }
        failures.extend(self.publish_files(files));
        Ok(Vec::new())
    }

    fn publish_files(&self, files: &[&DatasetFile]) -> FileFailures {
        let mut failures = FileFailures::new();
        for DatasetFile { path, .. } in files {
            if let Err(error) = self.move_file(path)
                && error.kind() != io::ErrorKind::NotFound
            {
                failures.push((path.clone(), DatasetError::write(&self.at(path), error)));
            }
        }
        for (directory, path) in one_per_directory(files) {
            if let Err(error) = self.on_disk(path, |dirs, path| dirs.sync_directory_of(path)) {
                failures.push((path.to_owned(), DatasetError::write(&self.at(directory), error)));
            }
        }
        failures
    }

    /// Renames a staged file to its final `path`. Outside a cluster's worker, a file for another mount is copied instead.
    fn move_file(&self, path: &str) -> io::Result<()> {
        if self.is_on_nested_mount(path) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let (from, to) = (self.local_path(&staged_path(path))?, self.local_path(path)?);
        match self.dirs.rename(&from, &to) {
            // This error also stands for `EXDEV`.
            Err(SharedFileError::OutputLink { .. }) if !self.is_confined() => {}
            renamed => return Ok(renamed?),
        }
        // Several processes may copy the file at once. With a lock, a stalled one would block all others.
        let partial = self.local_path(&format!("{}{}.partial", partial_prefix(path), Uuid::new_v4()))?;
        let (mut source, mut copy) = (File::open(&from)?, self.dirs.open_lock(&partial)?);
        let copied = io::copy(&mut source, &mut copy).and_then(|_| copy.sync_all());
        copied.and_then(|()| Ok(self.dirs.rename(&partial, &to)?)).inspect_err(|_| drop(fs::remove_file(&partial)))?;
        self.dirs.sync_directory_of(&to)?;
        self.remove_partial_copies(path);
        Ok(self.dirs.remove(&from)?)
    }

    /// Removes the unfinished copies of a file that is published or replaced. No reader sees them, so errors are ignored.
    fn remove_partial_copies(&self, path: &str) {
        let (directory, prefix) = (directory_of(path), partial_prefix(path));
        for entry in fs::read_dir(self.at(directory)).into_iter().flatten().map_while(Result::ok) {
            if entry.file_name().to_string_lossy().starts_with(&prefix[directory.len()..]) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    pub(super) fn is_on_nested_mount(&self, path: &str) -> bool {
        self.nested_mounts.iter().any(|point| path.starts_with(point))
    }

    /// Publishes files in an object store, with one request per file plus one listing.
    fn publish_objects(
        &self,
        files: &[&DatasetFile],
        failures: &mut FileFailures,
    ) -> Result<Vec<String>, DatasetError> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let urls = |file: &DatasetFile| (self.at(&staged_path(&file.path)), self.at(&file.path));
        let mut copies = copy_all(&Vec::from_iter(files.iter().map(|file| file.bytes)), &|index| {
            let (from, to) = urls(files[index]);
            self.stores.copy(&from, &to)
        });
        let stem = files.iter().map(|file| file.path.as_str()).reduce(common_prefix).unwrap_or_default().to_owned();
        let published = self.list_within(Selection::Published, &ListScope { stem, is_shallow: false })?;
        let sizes: HashMap<&str, u64> = published.iter().map(|file| (file.path.as_str(), file.bytes)).collect();
        let is_short = |index: &usize| sizes.get(files[*index].path.as_str()) != Some(&files[*index].bytes);
        // A complete copy counts, even if its response was lost.
        (0..files.len()).filter(|index| !is_short(index)).for_each(|index| copies[index] = Ok(()));
        let short = Vec::from_iter((0..files.len()).filter(is_short));
        // A store may refuse copies, even with status 404, and accept uploads. Stop after a failure, which a user
        // without write access gets for every file.
        let failure = OnceLock::<ObjectError>::new();
        let repeats = in_parallel(&short, UPLOADS_AT_ONCE, |index| {
            failure.get().cloned().map_or(Ok(()), Err)?;
            let (from, to) = urls(files[*index]);
            self.stores.copy_through_memory(&from, &to, files[*index].bytes).map_err(|error| match error {
                ObjectError::NotFound => error,
                _ => failure.get_or_init(|| error).clone(),
            })
        });
        short.into_iter().zip(repeats).for_each(|(index, repeat)| copies[index] = repeat);

        let mut copied = Vec::new();
        for (DatasetFile { path, .. }, copy) in files.iter().zip(copies) {
            match copy {
                Ok(()) => copied.push(staged_path(path)),
                Err(ObjectError::NotFound) => {}
                Err(error) => failures.push((path.clone(), DatasetError::object(&self.at(path), error))),
            }
        }
        Ok(copied)
    }
}

pub(super) fn one_per_directory<'f>(files: &[&'f DatasetFile]) -> BTreeMap<&'f str, &'f str> {
    files.iter().map(|file| (directory_of(&file.path), file.path.as_str())).collect()
}

fn common_prefix<'a>(one: &'a str, other: &'a str) -> &'a str {
    let common = one.chars().zip(other.chars()).take_while(|(left, right)| left == right);
    &one[..common.map(|(left, _)| left.len_utf8()).sum::<usize>()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_prefix_ends_at_a_character_boundary() {
        assert_eq!(common_prefix("k=äö/a", "k=äü/a"), "k=ä");
    }
}
