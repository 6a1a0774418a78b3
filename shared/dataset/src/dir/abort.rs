//! Aborts runs, and reclaims the files of runs whose processes have failed or died.
//!
//! An abort first fences the run, so that it can't commit, and only then removes the run's files. The fence is an empty
//! abort marker file, which can be created even on a full disk. On a file system, a commit checks for the abort marker
//! while it holds the manifest's lock. In an object store, a commit writes a commit marker before it checks for the
//! abort marker. An abort that finds a commit marker changes the manifest, so that the commit's conditional write
//! fails. Nothing can stop a write without a condition, so each attempt at one has its own marker, and an abort waits
//! until these are withdrawn.

use super::layout::{MANIFEST, abort_marker, commit_marker, private_path, unconditional_markers};
use super::links::paths_of;
use super::publish::{FileFailures, Leftovers};
use super::{COMMIT_TRIES_MAX, CommittedFiles, DatasetDir, Manifest, Selection, StoredFile, back_off};
use crate::error::DatasetError;
use quipu_node::objects::is_url;
use quipu_spec::dataset::run_of;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// A writer aborts another run that has written no file for this long. This is longer than a job is usually paused.
const IDLE_RUN_AGE: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The file with the kernel's boot ID, which differs between machines and between boots.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the IDs of the runs that have an abort marker among the `private` files.
pub(crate) fn marked_runs(private: &[StoredFile]) -> Vec<String> {
    private.iter().filter_map(|file| file.run().filter(|run| file.path == abort_marker(run))).map(Into::into).collect()
}

/// Groups `files` by the run that wrote them, leaving out the runs that the manifest records as ended.
fn open_runs<'f>(files: &'f [StoredFile], leftovers: &Leftovers<'_>) -> BTreeMap<&'f str, Vec<&'f StoredFile>> {
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        if let Some(run) = file.run().filter(|run| !leftovers.is_recorded(run)) {
            runs.entry(run).or_default().push(file);
        }
    }
    runs
}

fn may_commit_unconditionally<'f>(run: &str, files: impl IntoIterator<Item = &'f StoredFile>) -> bool {
    let prefix = unconditional_markers(run);
    files.into_iter().any(|file| file.path.starts_with(&prefix) && file.bytes == 0)
}

fn first_error(failures: FileFailures) -> Result<(), DatasetError> {
    failures.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
}

/// The files that [`DatasetDir::clean`] removes.
#[derive(Default)]
struct AbandonedFiles {
    /// The paths of the abandoned files, relative to the dataset.
    paths: Vec<String>,
    /// Runs with files in `_quipu/`. A commit of such a run may still be in progress.
    staged_runs: Vec<String>,
    /// Runs that have only files under their final names.
    other_runs: Vec<String>,
}

impl DatasetDir {
    /// Returns the abandoned files: files that no manifest lists, and whose run has ended or has written nothing for
    /// `older_than`. Each returned path begins with `root`.
    pub fn abandoned_files(
        &self,
        older_than: Duration,
    ) -> Result<impl Iterator<Item = Result<String, DatasetError>>, DatasetError> {
        Ok(self.find_abandoned(older_than)?.paths.into_iter().map(|path| Ok(self.at(&path))))
    }

    /// Completes interrupted commits, removes the [`abandoned_files`](Self::abandoned_files), and returns their paths.
    /// The runs that wrote those files can no longer be committed.
    pub fn clean(&self, older_than: Duration) -> Result<Vec<String>, DatasetError> {
        let AbandonedFiles { paths, mut staged_runs, other_runs } = self.find_abandoned(older_than)?;
        let manifest = self.fence(&staged_runs)?;
        let is_kept = |path: &String| {
            let run = run_of(path);
            staged_runs.iter().any(|id| Some(id.as_str()) == run && manifest.has_committed(id))
        };
        let removed = paths.iter().filter(|path| !is_kept(path)).map(|path| self.at(path)).collect();
        staged_runs.extend(other_runs);
        first_error(self.reconcile(&staged_runs)?).map(|()| removed)
    }

    fn find_abandoned(&self, older_than: Duration) -> Result<AbandonedFiles, DatasetError> {
        let mut files = self.list(Selection::Private)?;
        let private_files = files.len();
        files.extend(self.list(Selection::Published)?);
        // Read the manifests after listing the files, so that they include every run that was committed before the
        // listing.
        let manifest = self.manifest()?.manifest;
        let mut others = CommittedFiles::new(&self.stores);
        // The directory may be a symbolic link to a partition of another dataset.
        let resolved = fs::canonicalize(&self.root).map(|real| format!("{}/", real.display()));
        let roots = Vec::from_iter([self.root.clone()].into_iter().chain(paths_of(&self.root)).chain(resolved));
        let names = |file: &&StoredFile| Vec::from_iter(roots.iter().map(|root| format!("{root}{}", file.path)));
        let mut found = AbandonedFiles::default();
        for (run, own) in open_runs(&files, &Leftovers::new(&manifest, &[])) {
            let is_old = own.iter().all(|file| file.modified.elapsed().is_ok_and(|age| age >= older_than));
            if !is_old && !self.is_dead(run, &own) {
                continue;
            }
            if files[..private_files].iter().any(|file| file.run() == Some(run)) {
                found.staged_runs.push(run.to_owned());
            } else if !others.has_any(own.iter().flat_map(names))? {
                // No manifest of an enclosing or nested dataset lists this run's files either, so they are abandoned.
                found.other_runs.push(run.to_owned());
            }
        }
        let runs = [&found.staged_runs[..], &found.other_runs].concat();
        let leftovers = Leftovers::new(&manifest, &runs);
        found.paths = files.into_iter().map(|file| file.path).filter(|path| leftovers.contains(path)).collect();
        found.paths.sort();
        Ok(found)
    }

    /// Prevents each of `runs` from committing, unless it has already committed. Returns a manifest that shows which of
    /// them have committed.
    pub(crate) fn fence(&self, runs: &[String]) -> Result<Manifest, DatasetError> {
        let manifest = self.manifest()?.manifest;
        let ended = manifest.ended_runs();
        let open: Vec<String> = runs.iter().filter(|run| !ended.contains(run.as_str())).cloned().collect();
        if open.is_empty() {
            return Ok(manifest);
        }
        open.iter().try_for_each(|run| self.mark(&abort_marker(run)))?;
        let is_store = is_url(&self.root);
        let private = if is_store { self.list(Selection::Private)? } else { Vec::new() };
        let is_committing = private.iter().any(|file| open.iter().any(|run| file.path == commit_marker(run)));
        for tries in 0..COMMIT_TRIES_MAX {
            back_off(tries);
            if !is_store {
                let Some(_lock) = self.lock()? else { continue };
                return Ok(self.manifest()?.manifest);
            }
            let seen = self.manifest()?;
            let mut new = seen.manifest.clone();
            new.abort(&open);
            if !is_committing || new == seen.manifest || self.replace_manifest(&seen, &new, &open[0])? {
                return Ok(new);
            }
        }
        Err(DatasetError::Contended { root: self.root.clone() })
    }

    /// Waits for the attempts that began to commit `run` without a condition before it was fenced. Returns whether it
    /// is committed.
    pub(crate) fn await_unconditional_commit(&self, run: &str) -> Result<bool, DatasetError> {
        for tries in 0..COMMIT_TRIES_MAX {
            back_off(tries);
            let is_open = may_commit_unconditionally(run, &self.list(Selection::Private)?);
            let is_committed = self.manifest()?.manifest.has_committed(run);
            if is_committed || !is_open {
                return Ok(is_committed);
            }
        }
        Err(DatasetError::data(format!(
            "a worker has begun an --unsafe-commit, which cannot be stopped; repeat the run only if that worker has \
             stopped and the manifest lacks {run}"
        )))
    }

    /// Removes the files in `_quipu/` of runs that have ended or died, to free their space for a new run.
    pub(crate) fn reclaim(&self) -> Result<(), DatasetError> {
        self.reclaim_among(&self.manifest()?.manifest, &self.list(Selection::Private)?)
    }

    /// Like [`Self::reclaim`], for the listed `private` files. Both arguments may be outdated, because they are read
    /// again before anything is removed.
    pub(crate) fn reclaim_among(&self, manifest: &Manifest, private: &[StoredFile]) -> Result<(), DatasetError> {
        let leftovers = Leftovers::new(manifest, &[]);
        // Use the newest file's modification time as the current time, because the storage's clock may differ from this
        // machine's clock.
        let now = private.iter().map(|file| file.modified).max();
        let is_idle = |file: &&StoredFile| {
            now.and_then(|now| now.duration_since(file.modified).ok()).is_some_and(|age| age >= IDLE_RUN_AGE)
        };
        let mut dead = Vec::new();
        for (run, own) in open_runs(private, &leftovers) {
            let has_files = own.iter().any(|file| file.path != abort_marker(run));
            if has_files && (own.iter().all(is_idle) || self.is_dead(run, &own)) {
                dead.push(run.to_owned());
            }
        }
        if dead.is_empty() && !private.iter().any(|file| leftovers.contains(&file.path)) {
            return Ok(());
        }
        self.fence(&dead)?;
        first_error(self.reconcile(&dead)?)
    }

    /// Returns whether an abort marker has stopped a run, or its process has exited.
    fn is_dead(&self, run: &str, files: &[&StoredFile]) -> bool {
        if files.iter().any(|file| file.path == abort_marker(run)) {
            return !may_commit_unconditionally(run, files.iter().copied());
        }
        // A run's process takes the owner lock before it writes a second file. With fewer than two files, a free lock
        // therefore does not prove that the process has exited.
        if files.len() < 2 {
            return false;
        }
        let Some(path) = self.owner_path(run) else { return false };
        self.on_disk(&path, |dirs, path| dirs.open_output(path)).is_ok_and(|file| file.try_lock_shared().is_ok())
    }

    /// Takes the run's owner lock, which shows other processes on this machine that the run is alive. Returns `None` if
    /// the storage does not support locking.
    pub(crate) fn claim(&self, run: &str) -> Result<Option<File>, DatasetError> {
        if is_url(&self.root) {
            return Ok(None);
        }
        self.prepare_private_directory()?;
        let Some(path) = self.owner_path(run) else { return Ok(None) };
        let file = self.on_disk(&path, |dirs, path| dirs.open_lock(path));
        let file = file.map_err(|error| DatasetError::write(&self.at(&path), error))?;
        Ok(file.lock().is_ok().then_some(file))
    }

    /// Returns the path of a run's owner lock file. The path differs between machines and mounts, because a network
    /// file system may not share locks among them.
    pub(crate) fn owner_path(&self, run: &str) -> Option<String> {
        if is_url(&self.root) {
            return None;
        }
        let manifest = self.local_path(MANIFEST).ok()?;
        let device = fs::metadata(manifest.parent()?).ok()?.dev();
        let mount = blake3::hash(format!("{device} {}", fs::read_to_string(BOOT_ID).unwrap_or_default()).as_bytes());
        Some(private_path(run, &format!("owner-{}", &mount.to_hex()[..16])))
    }
}
