//! A dataset's directory, local or in an object store, and its manifest. Everything here blocks.
//!
//! Each run writes files under unique names. They become visible when the manifest lists them, and the manifest is
//! replaced by an atomic compare-and-swap.

use crate::error::DatasetError;
use crate::output_file::OutputFile;
use quipu_node::config::LimitsConfig;
use quipu_node::files::SharedFolders;
use quipu_node::objects::{ObjectError, ObjectStores, ObjectVersion, is_url};
use quipu_spec::dataset::{DatasetFile, run_id};
use quipu_spec::job::{ColumnType, RowFormat};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use uuid::Uuid;

/// The subdirectory of a dataset that holds its manifest and the temporary files of runs. Readers skip it by its name.
pub const PRIVATE_FOLDER: &str = "_quipu/";
const MANIFEST: &str = "_quipu/manifest.json";
/// Enough for a million files.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
/// A worker reads the manifests of its tenants, and has less memory for them.
const WORKER_MANIFEST_BYTES_MAX: u64 = 16 << 20;
const LOCK: &str = "_quipu/lock";
/// A worker never blocks on a lock, which a tenant could hold for ever.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: RowFormat,
    pub(crate) partition_by: Vec<String>,
    pub(crate) runs: Vec<DatasetRun>,
    /// The ids of the latest runs that were overwritten, so that a repeated commit cannot add one again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DatasetRun {
    pub(crate) id: String,
    /// The version of Quipu that wrote the run.
    pub(crate) quipu: String,
    pub(crate) formulas: Vec<String>,
    /// The Arrow type of each column, for Parquet files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) types: BTreeMap<String, String>,
    /// The type that formulas see in each output column, partitions included. Paths and text do not keep it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) columns: BTreeMap<String, String>,
    pub(crate) files: Vec<DatasetFile>,
}

impl Manifest {
    /// Returns whether a run was committed, even if it was overwritten since.
    pub(crate) fn has_committed(&self, id: &str) -> bool {
        self.runs.iter().map(|run| &run.id).chain(&self.replaced).any(|known| known == id)
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.runs.iter().flat_map(|run| &run.files).map(|file| file.path.as_str())
    }
}

/// A manifest as it was read, with its object version if it is in a store.
pub(crate) type SeenManifest = Option<(Manifest, Option<ObjectVersion>)>;

pub(crate) fn new_run_id() -> String {
    run_id(jiff::Timestamp::now().as_millisecond().unsigned_abs(), Uuid::new_v4().as_u128())
}

/// Returns the directories that may be the root of this file's dataset, innermost first, each with a trailing slash.
/// Empty if the file was not written by a run.
pub(crate) fn dataset_folders(path: &str) -> Vec<&str> {
    fn folder_of(path: &str) -> (&str, &str) {
        path.split_at(path.trim_end_matches('/').rfind('/').map_or(0, |slash| slash + 1))
    }
    let (folder, name) = folder_of(path);
    let run = name.strip_prefix("quipu-").and_then(|rest| rest.split_once('-'));
    let first = run.filter(|(run, _)| Uuid::try_parse(run).is_ok()).map(|_| folder);
    let is_inner = |(_, name): &(&str, &str)| name.contains('=') || *name == PRIVATE_FOLDER;
    std::iter::successors(first, |inner| Some(folder_of(inner)).filter(is_inner).map(|of| of.0)).collect()
}

/// A local directory or object store prefix that holds a dataset. Its methods block.
#[derive(Clone)]
pub struct DatasetFolder {
    /// A path or URL with a trailing slash, or empty.
    pub root: String,
    pub(crate) stores: Arc<ObjectStores>,
    /// Set on a worker: the directories to which local paths are confined.
    pub(crate) confinement: Option<SharedFolders>,
}

impl DatasetFolder {
    /// Refers to the dataset at a path or URL.
    ///
    /// # Errors
    /// If `location` is empty.
    pub fn new(location: &str, limits: &LimitsConfig) -> Result<Self, DatasetError> {
        if location.is_empty() {
            return Err(DatasetError::options("the name of the directory is empty"));
        }
        let root = format!("{}/", location.trim_end_matches('/'));
        Ok(Self::of_user(&root, &Arc::new(ObjectStores::of_user(limits))))
    }

    pub(crate) fn of_user(root: &str, stores: &Arc<ObjectStores>) -> Self {
        Self { root: root.to_owned(), stores: Arc::clone(stores), confinement: None }
    }

    /// Returns whether a run was ever committed here.
    pub fn has_manifest(&self) -> Result<bool, DatasetError> {
        Ok(self.manifest()?.is_some())
    }

    /// Returns the files of runs that no manifest lists and that are at least `older_than` old. Each begins with `root`.
    pub fn abandoned_files(
        &self,
        older_than: Duration,
    ) -> Result<impl Iterator<Item = Result<String, DatasetError>>, DatasetError> {
        // Manifests are read after the listing, so they include every run that was committed by then.
        let files = self.files_of_runs()?;
        let mut committed = CommittedFiles::new(&self.stores);
        let old = files.into_iter().filter(move |(_, written)| written.elapsed().is_ok_and(|age| age >= older_than));
        Ok(old.filter_map(move |(path, _)| match committed.has(&path) {
            Ok(Some(true)) => None,
            Ok(_) => Some(Ok(path)),
            Err(error) => Some(Err(error)),
        }))
    }

    pub(crate) fn at(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    pub(crate) fn put(&self, path: &str, bytes: &[u8]) -> Result<(), DatasetError> {
        let whole = self.at(path);
        let failure = |error| DatasetError::write(&whole, error);
        if is_url(&whole) {
            return self.stores.stage(&whole, bytes).and_then(|staged| Ok(staged.finish()?)).map_err(failure);
        }
        if let Some(allowed) = &self.confinement {
            let temporary = self.at(&format!("{PRIVATE_FOLDER}quipu-{}-new.tmp", new_run_id()));
            return allowed.write(whole.as_ref(), temporary.as_ref(), bytes).map_err(|error| failure(error.into()));
        }
        Path::new(&whole).parent().map_or(Ok(()), make_folders).map_err(failure)?;
        let mut out = OutputFile::create(Path::new(&whole))?;
        out.write_all(bytes).map_err(failure)?;
        out.commit()
    }

    /// Removes a file by its path relative to `root`. Ignores paths that no run would write, because a manifest is
    /// untrusted.
    pub fn remove(&self, path: &str) -> Result<(), DatasetError> {
        let whole = self.at(path);
        if !dataset_folders(path).contains(&"") {
            return Ok(());
        }
        if is_url(&whole) {
            return self.stores.delete(&whole).map_err(|error| DatasetError::object(&whole, error));
        }
        let removed = match &self.confinement {
            Some(allowed) => allowed.remove(whole.as_ref()).map_err(io::Error::from),
            None => fs::remove_file(&whole),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DatasetError::write(&whole, error)),
            _ => Ok(()),
        }
    }

    fn manifest_bytes_max(&self) -> u64 {
        if self.confinement.is_some() { WORKER_MANIFEST_BYTES_MAX } else { MANIFEST_BYTES_MAX }
    }

    fn check_manifest_size(&self, bytes: &[u8]) -> Result<(), DatasetError> {
        if self.confinement.is_none() || bytes.len() as u64 <= WORKER_MANIFEST_BYTES_MAX {
            return Ok(());
        }
        Err(DatasetError::InvalidData {
            message: format!("{} is over a worker's limit of {WORKER_MANIFEST_BYTES_MAX} bytes", self.at(MANIFEST)),
            hint: Some("write fewer files, or begin another dataset"),
        })
    }

    fn read_local_manifest(&self, path: &str) -> io::Result<Vec<u8>> {
        let Some(allowed) = &self.confinement else { return fs::read(path) };
        let mut bytes = Vec::new();
        allowed.open_output(path.as_ref())?.take(WORKER_MANIFEST_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Locks a local manifest. Returns `None` if a worker has to try again.
    fn lock(&self) -> io::Result<Option<File>> {
        let Some(allowed) = &self.confinement else {
            make_folders(Path::new(&self.at(PRIVATE_FOLDER)))?;
            let lock = File::create(self.at(LOCK))?;
            return lock.lock().map(|()| Some(lock));
        };
        let lock = allowed.open_lock(self.at(LOCK).as_ref())?;
        match lock.try_lock() {
            Ok(()) => return Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(None)
    }

    pub(crate) fn manifest(&self) -> Result<SeenManifest, DatasetError> {
        let whole = self.at(MANIFEST);
        let (bytes, version) = match is_url(&whole).then(|| self.stores.get(&whole, self.manifest_bytes_max())) {
            Some(Err(ObjectError::NotFound)) => return Ok(None),
            Some(Err(error)) => return Err(DatasetError::object(&whole, error)),
            Some(Ok((bytes, version))) => (bytes, Some(version)),
            None => match self.read_local_manifest(&whole) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                read => (read.map_err(|error| DatasetError::read(&whole, error))?, None),
            },
        };
        self.check_manifest_size(&bytes)?;
        let damaged = |error| DatasetError::InvalidData {
            message: format!("{whole} is not a manifest: {error}"),
            hint: Some("restore it from a backup, or write the dataset again in an empty directory"),
        };
        Ok(Some((serde_json::from_slice(&bytes).map_err(damaged)?, version)))
    }

    /// Replaces the manifest if it still equals `seen`. Returns whether it did.
    pub(crate) fn replace_manifest(&self, seen: &SeenManifest, new: &Manifest) -> Result<bool, DatasetError> {
        let whole = self.at(MANIFEST);
        let failure = |error: io::Error| DatasetError::write(&whole, error);
        let bytes = serde_json::to_vec_pretty(new).map_err(|error| failure(error.into()))?;
        self.check_manifest_size(&bytes)?;
        let (old, version) = seen.clone().unzip();
        if is_url(&whole) {
            return match self.stores.put_if(&whole, bytes, version.flatten()) {
                Err(ObjectError::Changed) => Ok(false),
                written => written.map(|()| true).map_err(|error| DatasetError::object(&whole, error)),
            };
        }
        let Some(_lock) = self.lock().map_err(failure)? else { return Ok(false) };
        if self.manifest()?.map(|(now, _)| now) == old { self.put(MANIFEST, &bytes).map(|()| true) } else { Ok(false) }
    }

    /// Refuses a store that ignores conditional writes, in which two runs could both appear to commit.
    pub(crate) fn probe(&self, run: &str) -> Result<(), DatasetError> {
        let keeps = || self.stores.keeps_conditions(&self.at(&format!("_quipu/probe-{run}")));
        if !is_url(&self.root) || keeps().map_err(|error| DatasetError::object(&self.root, error))? {
            return Ok(());
        }
        Err(DatasetError::InvalidData {
            message: format!("the object storage of {} ignores conditional writes", self.root),
            hint: Some("one of two concurrent runs could be lost; if there is only one, give --unsafe-commit"),
        })
    }

    /// Returns the files that runs wrote below the root, with their modification times.
    pub(crate) fn files_of_runs(&self) -> Result<Vec<(String, SystemTime)>, DatasetError> {
        let all: Vec<(String, SystemTime)> = if is_url(&self.root) {
            let listed = self.stores.list(&self.root, usize::MAX, |url| !dataset_folders(url).is_empty());
            let listed = listed.map_err(|error| DatasetError::object(&self.root, error))?.into_iter();
            let time = |ms: i64| SystemTime::UNIX_EPOCH + Duration::from_millis(ms.max(0).unsigned_abs());
            listed.map(|listed| (listed.object.url, time(listed.modified_ms))).collect()
        } else {
            let dated = |entry: walkdir::Result<walkdir::DirEntry>| -> io::Result<_> {
                let entry = entry?;
                Ok((entry.path().display().to_string(), entry.metadata()?.modified()?))
            };
            // Workers rename their temporary files meanwhile.
            let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound && Path::new(&self.root).exists();
            let entries = walkdir::WalkDir::new(&self.root).into_iter().map(dated);
            let entries = entries.filter(|entry| !entry.as_ref().is_err_and(is_gone)).collect::<io::Result<_>>();
            entries.map_err(|error| DatasetError::read(&self.root, error))?
        };
        let own = all.into_iter().filter(|(path, _)| dataset_folders(path).contains(&self.root.as_str()));
        Ok(own.collect())
    }
}

/// Creates a directory and its ancestors durably.
fn make_folders(folder: &Path) -> io::Result<()> {
    let folder = std::path::absolute(folder)?;
    let missing = folder.ancestors().take_while(|folder| !folder.exists()).count();
    fs::create_dir_all(&folder)?;
    folder.ancestors().skip(1).take(missing).try_for_each(|above| File::open(above)?.sync_all())
}

fn absolute(path: &str) -> String {
    let whole = std::path::absolute(path).ok().filter(|_| !is_url(path));
    whole.map_or_else(|| path.to_owned(), |whole| whole.display().to_string())
}

/// Returns the id of the run that wrote a file, by its name.
pub(crate) fn run_of(path: &str) -> Option<&str> {
    Some(path.rsplit('/').next()?.strip_prefix("quipu-")?.split_once('-')?.0)
}

/// The types with which runs wrote their columns.
#[derive(Default)]
pub(crate) struct WrittenTypes {
    by_run: BTreeMap<String, BTreeMap<String, String>>,
}

impl WrittenTypes {
    /// Reads the manifests of the datasets that these files belong to, each once.
    pub(crate) fn of<'p>(
        paths: impl Iterator<Item = &'p str>,
        stores: &Arc<ObjectStores>,
    ) -> Result<Self, DatasetError> {
        let (mut types, mut roots) = (Self::default(), std::collections::HashSet::new());
        for path in paths {
            let Some(run) = run_of(path) else { continue };
            for root in dataset_folders(&absolute(path)).into_iter().rev() {
                if types.by_run.contains_key(run) || !roots.insert(root.to_owned()) {
                    continue;
                }
                let seen = DatasetFolder::of_user(root, stores).manifest()?;
                types.by_run.extend(seen.into_iter().flat_map(|(all, _)| all.runs).map(|run| (run.id, run.columns)));
            }
        }
        Ok(types)
    }

    /// Returns the type of a column of a file, if the file's run has recorded it.
    pub(crate) fn get(&self, path: &str, column: &str) -> Option<ColumnType> {
        ColumnType::named(self.by_run.get(run_of(path)?)?.get(column)?)
    }
}

/// Looks up whether files are committed, reading each manifest once.
pub(crate) struct CommittedFiles {
    stores: Arc<ObjectStores>,
    by_folder: std::collections::HashMap<String, Option<std::collections::BTreeSet<String>>>,
}

impl CommittedFiles {
    pub(crate) fn new(stores: &Arc<ObjectStores>) -> Self {
        Self { stores: Arc::clone(stores), by_folder: Default::default() }
    }

    /// Returns the relative paths in a directory's manifest, or `None` without a manifest.
    pub(crate) fn of(&mut self, root: &str) -> Result<Option<&std::collections::BTreeSet<String>>, DatasetError> {
        if !self.by_folder.contains_key(root) {
            let seen = DatasetFolder::of_user(root, &self.stores).manifest()?;
            self.by_folder
                .insert(root.to_owned(), seen.map(|(manifest, _)| manifest.paths().map(Into::into).collect()));
        }
        Ok(self.by_folder[root].as_ref())
    }

    /// Returns whether a manifest lists the file, or `None` without a manifest.
    pub(crate) fn has(&mut self, path: &str) -> Result<Option<bool>, DatasetError> {
        let (path, mut found) = (absolute(path), None);
        for root in dataset_folders(&path).into_iter().rev() {
            found = self.of(root)?.map(|paths| paths.contains(&path[root.len()..])).or(found);
            if found == Some(true) {
                break;
            }
        }
        Ok(found)
    }
}
