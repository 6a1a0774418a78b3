//! Access to a dataset's directory, on disk or in an object store. All functions in this module block.
//!
//! A run (one write to the dataset) stages its files under names that readers ignore, and commits by a compare-and-swap
//! of the manifest. After the commit, replaced files are removed and staged files get their final names; any process
//! can complete these two steps.

mod abort;
mod committed;
mod copies;
pub(crate) mod layout;
pub(crate) mod links;
mod listing;
mod manifest;
mod missing;
mod partitions;
mod placement;
mod publish;
mod strays;

pub(crate) use abort::marked_runs;
pub(crate) use committed::{CommittedFiles, WrittenTypes};
pub(crate) use listing::{Selection, StoredFile};
pub(crate) use manifest::{DatasetRun, Manifest, OTHER_TYPE};
pub(crate) use strays::{StrayFile, StrayFiles};

use crate::error::DatasetError;
use crate::storage::SharedStorage;
use layout::{LOCK, MANIFEST, PRIVATE_DIR, abort_marker, absolute, is_run_path, private_path};
use quipu_node::config::LimitsConfig;
use quipu_node::files::{SharedDirs, SharedFileError, revalidate};
use quipu_node::objects::{ObjectError, ObjectStores, ObjectVersion, concurrently, is_url};
use quipu_spec::dataset::{DatasetSink, run_id};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The maximum size of a manifest, which is enough for a million files.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
/// The maximum size of a manifest that a worker reads. The limit is lower than a client's, because a worker reads its
/// tenants' manifests and has less memory for them.
const WORKER_MANIFEST_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of attempts to replace the manifest while concurrent runs also commit. Including the backoff
/// between them, all attempts take about 45 s.
pub(crate) const COMMIT_TRIES_MAX: u32 = 100;
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The maximum number of attempts of [`retry_stale`].
const READ_TRIES_MAX: usize = 5;

/// A snapshot of the manifest, against which a later compare-and-swap is checked. Holds the default manifest if none
/// exists.
#[derive(Default)]
pub(crate) struct SeenManifest {
    pub(crate) manifest: Manifest,
    /// The object's version, if the manifest exists in an object store.
    version: Option<ObjectVersion>,
}

pub(crate) fn new_run_id() -> String {
    run_id(jiff::Timestamp::now().as_millisecond().unsigned_abs(), Uuid::new_v4().as_u128())
}

/// Sleeps before a retry, with exponential backoff and jitter. `failed` is the number of failed attempts.
pub(crate) fn back_off(failed: u32) {
    if failed > 0 {
        let longest = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failed)).min(BACKOFF_MAX);
        std::thread::sleep(longest * u32::from(Uuid::new_v4().as_bytes()[0]) / 255);
    }
}

/// Returns whether a path does not exist or is forbidden, as opposed to a failure of the storage.
fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | PermissionDenied | NotADirectory | InvalidFilename)
}

/// Repeats a read that fails with a stale file handle, as it does on NFS if another machine replaces a file meanwhile.
fn retry_stale<T>(read: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let is_stale = |error: &io::Error| error.kind() == io::ErrorKind::StaleNetworkFileHandle;
    let mut tries = std::iter::repeat_with(&read).take(READ_TRIES_MAX - 1);
    tries.find(|result| !result.as_ref().is_err_and(is_stale)).unwrap_or_else(&read)
}

/// A local directory or object store prefix that holds a dataset. Its methods block.
#[derive(Clone)]
pub struct DatasetDir {
    /// The directory's path or URL with a trailing slash, or the empty string for the current directory.
    pub root: String,
    pub(crate) stores: Arc<ObjectStores>,
    /// The directories to which local paths are confined.
    pub(crate) dirs: SharedDirs,
    /// Whether a manifest in an object store is replaced with a plain write instead of a conditional write
    /// (`--unsafe-commit`).
    pub(crate) is_unconditional: bool,
    /// Whether the dataset is read as a job's input. An input's path may contain symbolic links, provided that they
    /// stay within the shared directories.
    pub(crate) is_input: bool,
    /// The directories of the dataset that are mount points on other nodes.
    pub(crate) nested_mounts: Vec<String>,
}

/// A locked file. Closing it would not release the lock while a forked child process has the descriptor.
struct ManifestLock(File);

impl Drop for ManifestLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

impl DatasetDir {
    /// Creates a handle to the dataset at `location`, a path or URL.
    ///
    /// # Errors
    /// If `location` is empty.
    pub fn new(location: &str, limits: &LimitsConfig) -> Result<Self, DatasetError> {
        if location.is_empty() {
            return Err(DatasetError::options("the name of the directory is empty"));
        }
        let root = format!("{}/", location.trim_end_matches('/'));
        Ok(Self::for_user(&root, &Arc::new(ObjectStores::for_user(limits))))
    }

    pub(crate) fn for_user(root: &str, stores: &Arc<ObjectStores>) -> Self {
        Self {
            root: root.to_owned(),
            stores: Arc::clone(stores),
            dirs: SharedDirs::Any,
            is_unconditional: false,
            is_input: false,
            nested_mounts: Vec::new(),
        }
    }

    /// Creates a handle for reading the dataset at `root`, confined to the locations that `storage` allows.
    pub(crate) fn for_reader(root: &str, storage: &SharedStorage) -> Self {
        Self { dirs: storage.folders.clone(), is_input: true, ..Self::for_user(root, &storage.stores) }
    }

    /// Creates a worker's handle to a job's output dataset. Fails if the worker may not write to the dataset's URL; a
    /// local path is instead checked at each access.
    pub(crate) fn for_worker(sink: &DatasetSink, storage: &SharedStorage) -> Result<Self, DatasetError> {
        if is_url(&sink.folder) {
            let allowed = storage.stores.outputs.check(&sink.folder, "cluster.output_urls of a worker");
            allowed.map_err(|error| DatasetError::object(&sink.folder, error))?;
        }
        Ok(Self { dirs: storage.output_folders.clone(), ..Self::for_user(&sink.folder, &storage.stores) })
    }

    /// Returns whether the directory has a manifest with at least one committed run.
    pub fn has_manifest(&self) -> Result<bool, DatasetError> {
        Ok(self.manifest()?.manifest.has_dataset())
    }

    /// Returns whether local paths are confined to the shared directories, as they are on a node that acts for a
    /// tenant.
    pub(crate) fn is_confined(&self) -> bool {
        self.dirs != SharedDirs::Any
    }

    pub(crate) fn at(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    /// Runs two calls whose order does not matter. In an object store they run concurrently, which saves a round trip.
    pub(crate) fn run_both<A, B: Send>(&self, first: impl FnOnce() -> A, second: impl Fn() -> B + Sync) -> (A, B) {
        if is_url(&self.root) { concurrently(first, second) } else { (first(), second()) }
    }

    fn local_path(&self, path: &str) -> io::Result<PathBuf> {
        std::path::absolute(Path::new(".").join(self.at(path)))
    }

    /// Calls `operation` with the allowed directories and the absolute form of `path`, which is relative to the
    /// dataset.
    fn on_disk<T>(
        &self,
        path: &str,
        operation: impl FnOnce(&SharedDirs, &Path) -> Result<T, SharedFileError>,
    ) -> io::Result<T> {
        Ok(operation(&self.dirs, &self.local_path(path)?)?)
    }

    /// Creates the local `_quipu/` directory.
    fn prepare_private_directory(&self) -> Result<(), DatasetError> {
        let prepared = self.on_disk(MANIFEST, |dirs, path| dirs.prepare_directory_of(path));
        prepared.map_err(|error| DatasetError::write(&self.at(PRIVATE_DIR), error))
    }

    /// Writes `bytes` to `path` atomically, on behalf of `run`.
    pub(crate) fn put(&self, path: &str, bytes: &[u8], run: &str) -> Result<(), DatasetError> {
        let whole = self.at(path);
        let written = if is_url(&whole) {
            self.stores.put(&whole, bytes)
        } else {
            let temporary = self.local_path(&private_path(run, &format!("{}.tmp", Uuid::new_v4())));
            temporary.and_then(|temporary| self.on_disk(path, |dirs, path| dirs.write(path, &temporary, bytes)))
        };
        written.map_err(|error| DatasetError::write(&whole, error))
    }

    /// Creates an empty file.
    pub(crate) fn mark(&self, path: &str) -> Result<(), DatasetError> {
        if is_url(&self.root) {
            return self.put(path, &[], "");
        }
        let marker = self.on_disk(path, |dirs, path| dirs.open_lock(path));
        marker.map(drop).map_err(|error| DatasetError::write(&self.at(path), error))
    }

    /// Returns whether a run has an abort marker.
    pub(crate) fn is_marked_aborted(&self, run: &str) -> Result<bool, DatasetError> {
        let marker = abort_marker(run);
        let whole = self.at(&marker);
        if !is_url(&whole) {
            return Ok(self.read_local(&marker).map_err(|error| DatasetError::read(&whole, error))?.is_some());
        }
        match self.stores.head(&whole) {
            Err(ObjectError::NotFound) => Ok(false),
            found => found.map(|_| true).map_err(|error| DatasetError::object(&whole, error)),
        }
    }

    /// Removes the file at `path`, relative to `root`. A missing file is not an error. A path that no run could have
    /// written is ignored, because paths come from the manifest, which is untrusted.
    pub fn remove(&self, path: &str) -> Result<(), DatasetError> {
        let whole = self.at(path);
        if !is_run_path(path) {
            return Ok(());
        }
        if is_url(&whole) {
            return self.stores.delete(&whole).map_err(|error| DatasetError::object(&whole, error));
        }
        match self.on_disk(path, |dirs, path| dirs.remove(path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DatasetError::write(&whole, error)),
            _ => Ok(()),
        }
    }

    fn manifest_bytes_max(&self) -> u64 {
        if self.is_confined() { WORKER_MANIFEST_BYTES_MAX } else { MANIFEST_BYTES_MAX }
    }

    fn check_manifest_size(&self, bytes: &[u8]) -> Result<(), DatasetError> {
        if !self.is_confined() || bytes.len() as u64 <= WORKER_MANIFEST_BYTES_MAX {
            return Ok(());
        }
        Err(DatasetError::InvalidData {
            message: format!("{} is over a worker's limit of {WORKER_MANIFEST_BYTES_MAX} bytes", self.at(MANIFEST)),
            hint: Some("write fewer files, with more --file-rows or fewer partitions, or begin another dataset"),
        })
    }

    /// Reads the current version of a small local file, bypassing the caches of a network file system.
    fn read_local(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.local_path(path)?;
        self.dirs.dir_of(&path)?;
        let read = || {
            revalidate(&path);
            if !self.is_confined() {
                return fs::read(&path);
            }
            let mut bytes = Vec::new();
            let file = if self.is_input { self.dirs.open(None, &path) } else { self.dirs.open_output(&path) };
            file?.take(WORKER_MANIFEST_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        match retry_stale(read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(Some),
        }
    }

    /// Opens the file at `path`, relative to `root`. Returns `None` if the file is missing or may not be read, and for
    /// a path that no run could have written, because paths come from the manifest, which is untrusted.
    pub(crate) fn open_run_file(&self, path: &str) -> io::Result<Option<Box<dyn Read>>> {
        if is_run_path(path) { self.open_file(path) } else { Ok(None) }
    }

    /// Like [`Self::open_run_file`], for a path from a listing.
    pub(crate) fn open_file(&self, path: &str) -> io::Result<Option<Box<dyn Read>>> {
        if is_url(&self.root) {
            return match self.stores.download(&self.at(path)) {
                Ok(object) => Ok(Some(Box::new(object))),
                Err(error @ ObjectError::Unavailable(_)) => Err(error.into()),
                Err(_) => Ok(None),
            };
        }
        let path = self.local_path(path)?;
        match retry_stale(|| if self.is_confined() { Ok(self.dirs.open_output(&path)?) } else { File::open(&path) }) {
            Err(error) if is_unreachable(&error) => Ok(None),
            file => Ok(Some(Box::new(file?))),
        }
    }

    /// Returns whether the local file at `path` certainly does not exist.
    pub(crate) fn lacks_local_file(&self, path: &str) -> bool {
        !is_url(&self.root)
            && self.local_path(path).is_ok_and(|path| {
                revalidate(&path);
                path.try_exists().is_ok_and(|exists| !exists)
            })
    }

    /// Takes the file lock that guards a local manifest. A client blocks until it gets the lock. A worker gets `None`
    /// if the lock is held and must retry, because a tenant could hold the lock for ever.
    fn lock(&self) -> Result<Option<ManifestLock>, DatasetError> {
        let failure = |error| DatasetError::write(&self.at(LOCK), error);
        let lock = self.on_disk(LOCK, |dirs, path| dirs.open_lock(path)).map_err(failure)?;
        match if self.is_confined() { lock.try_lock() } else { lock.lock().map_err(TryLockError::Error) } {
            Ok(()) => Ok(Some(ManifestLock(lock))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failure(error)),
        }
    }

    pub(crate) fn manifest(&self) -> Result<SeenManifest, DatasetError> {
        let whole = self.at(MANIFEST);
        let (bytes, version) = if is_url(&whole) {
            match self.stores.get(&whole, self.manifest_bytes_max()) {
                Ok((bytes, version)) => (bytes, Some(version)),
                Err(ObjectError::NotFound) => return Ok(SeenManifest::default()),
                Err(error) => return Err(DatasetError::object(&whole, error)),
            }
        } else {
            match self.read_local(MANIFEST).map_err(|error| DatasetError::read(&whole, error))? {
                Some(bytes) => (bytes, None),
                None => return Ok(SeenManifest::default()),
            }
        };
        self.check_manifest_size(&bytes)?;
        let damaged = |error| DatasetError::InvalidData {
            message: format!("{whole} is not a manifest: {error}"),
            hint: Some("restore it from a backup, or write the dataset again in an empty directory"),
        };
        Ok(SeenManifest { manifest: serde_json::from_slice(&bytes).map_err(damaged)?, version })
    }

    /// Replaces the manifest with `new` on behalf of `run`, if the stored manifest still equals `seen`. Returns whether
    /// the manifest was replaced.
    pub(crate) fn replace_manifest(
        &self,
        seen: &SeenManifest,
        new: &Manifest,
        run: &str,
    ) -> Result<bool, DatasetError> {
        let whole = self.at(MANIFEST);
        let bytes = serde_json::to_vec_pretty(new).map_err(|error| DatasetError::write(&whole, error.into()))?;
        self.check_manifest_size(&bytes)?;
        if self.is_unconditional {
            return self.put(MANIFEST, &bytes, run).map(|()| true);
        }
        if is_url(&whole) {
            return match self.stores.put_if(&whole, bytes, seen.version.clone()) {
                Err(ObjectError::Changed) => Ok(false),
                written => written.map(|()| true).map_err(|error| DatasetError::object(&whole, error)),
            };
        }
        let Some(_lock) = self.lock()? else { return Ok(false) };
        if self.manifest()?.manifest != seen.manifest {
            return Ok(false);
        }
        if self.is_marked_aborted(run)? {
            return Err(self.aborted(run));
        }
        self.put(MANIFEST, &bytes, run).map(|()| true)
    }

    /// Returns the error of a run that was aborted.
    pub(crate) fn aborted(&self, run: &str) -> DatasetError {
        DatasetError::InvalidData {
            message: format!("the run {run} in {} was aborted", self.root),
            hint: Some("nothing was committed; its job has ended, or `quipu dataset clean` took it for abandoned"),
        }
    }

    /// Checks with an empty object that this process may write to the object store.
    pub(crate) fn check_writable(&self, run: &str) -> Result<(), DatasetError> {
        if is_url(&self.root) && !self.is_unconditional {
            let path = private_path(run, "probe");
            self.stores.put(&self.at(&path), &[]).map_err(|error| DatasetError::write(&self.root, error))?;
            // A user without delete permission can still append.
            let _ = self.remove(&path);
        }
        Ok(())
    }

    /// Checks that the object store honours conditional writes, and fails if not. Without them, two concurrent runs
    /// could both appear to commit.
    pub(crate) fn probe(&self, run: &str) -> Result<(), DatasetError> {
        let keeps = || self.stores.keeps_conditions(&self.at(&private_path(run, &format!("probe-{}", Uuid::new_v4()))));
        let needs_conditions = is_url(&self.root) && !self.is_unconditional;
        if !needs_conditions || keeps().map_err(|error| DatasetError::object(&self.root, error))? {
            return Ok(());
        }
        Err(DatasetError::InvalidData {
            message: format!("the object storage of {} rejects or ignores conditional writes", self.root),
            hint: Some("one of two concurrent runs could be lost; if there is only one, give --unsafe-commit"),
        })
    }

    /// Returns the ancestor directories in which this process may look for a dataset: those of the real path, then
    /// those of paths with more and more links, each innermost first. Each ancestor is paired with this directory's
    /// path relative to it.
    pub(crate) fn ancestors(&self) -> Vec<(Self, String)> {
        let given = absolute(&self.root);
        if is_url(&given) || self.is_confined() {
            return self.ancestors_of(&given);
        }
        let path = Path::new(&given);
        let real = path.ancestors().find_map(|up| Some(up.canonicalize().ok()?.join(path.strip_prefix(up).ok()?)));
        let real = real.map_or(given.clone(), |real| absolute(&format!("{}/", real.display())));
        let linked = links::paths_of(&given).filter(|own| *own != real && !own.contains("/../"));
        let roots = Vec::from_iter(linked.chain([real.clone()]));
        roots.iter().rev().flat_map(|root| self.ancestors_of(root)).collect()
    }

    fn ancestors_of(&self, root: &str) -> Vec<(Self, String)> {
        let is_allowed = |above: &&str| {
            if is_url(root) {
                self.stores.outputs.check(above, "").is_ok()
            } else {
                self.dirs.dir_of(Path::new(above)).is_ok()
            }
        };
        let above = root.trim_end_matches('/').rmatch_indices('/').map(|(slash, _)| &root[..=slash]);
        let dir = |above: &str| (Self { root: above.to_owned(), ..self.clone() }, root[above.len()..].to_owned());
        above.take_while(is_allowed).map(dir).collect()
    }
}
