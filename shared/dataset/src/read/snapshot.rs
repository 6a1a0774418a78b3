//! Reconciles a file listing with one committed version of each dataset in it. A listing is not atomic, and a commit
//! may be in progress or interrupted, so the manifest decides which files are read.

use super::pattern::{FileOrigin, FilePattern, FoundFile, Listing};
use super::versions::DatasetVersion;
use crate::dir::layout::{PRIVATE_DIR, absolute, dataset_dirs, enclosing_dirs, is_final_path, staged_path};
use crate::dir::links::linked_partition;
use crate::dir::{CommittedFiles, DatasetDir, Selection, StoredFile};
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use quipu_node::objects::{ObjectError, is_url};
use quipu_spec::dataset::{directory_of, run_of};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// The delays between the listings of a reader that waits for a writer to publish its committed files.
const PUBLICATION_DELAYS_MS: [u64; 6] = [50, 100, 200, 400, 800, 1_450];

type FilesByPath = HashMap<String, StoredFile>;

/// Returns whether the writer of a file may still be running.
fn is_recent(file: &StoredFile) -> bool {
    file.modified.elapsed().unwrap_or_default() < Duration::from_mins(1)
}

/// Filters file listings to the files that the datasets' manifests record as committed.
pub(super) struct DatasetSnapshot<'s> {
    storage: &'s SharedStorage,
    pub(super) manifests: CommittedFiles,
    /// The directories that patterns have searched.
    pub(super) searches: Vec<DatasetVersion>,
    pub(super) warnings: Vec<String>,
    pub(super) advisories: Vec<String>,
}

fn is_inaccessible(error: &DatasetError) -> bool {
    match error {
        DatasetError::Object { error, .. } => matches!(error, ObjectError::Denied(_)),
        DatasetError::Read { error, .. } => {
            matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotADirectory)
        }
        DatasetError::InvalidOptions { .. } => true,
        _ => false,
    }
}

/// Returns whether `root` has staged files, or a local `_quipu/` that cannot be listed. A denial by an object store
/// proves nothing, because stores also deny keys that do not exist.
fn may_have_staged_files(root: &str, storage: &SharedStorage) -> bool {
    match DatasetDir::for_reader(root, storage).list(Selection::Private) {
        Ok(files) => files.iter().any(|file| file.path == staged_path(&file.path)),
        Err(_) => {
            !is_url(root)
                && Path::new(root)
                    .join(PRIVATE_DIR.trim_end_matches('/'))
                    .symlink_metadata()
                    .is_ok_and(|entry| entry.is_dir())
        }
    }
}

pub(super) fn unfinished(name: &str) -> DatasetError {
    DatasetError::InvalidData {
        message: format!(
            "{name} belongs to a dataset without a manifest: it was copied or linked without `_quipu/`, or its run \
             has not ended or has failed"
        ),
        hint: Some(
            "read the dataset's own directory, name the files one by one, or wait for the run; if it has failed, \
             `quipu dataset clean --without-manifest` deletes the files",
        ),
    }
}

impl<'s> DatasetSnapshot<'s> {
    pub(super) fn new(storage: &'s SharedStorage) -> Self {
        Self {
            storage,
            manifests: CommittedFiles::within(storage),
            searches: Vec::new(),
            warnings: Vec::new(),
            advisories: Vec::new(),
        }
    }

    /// Drops the files that no manifest lists, and adds the committed files that match the pattern but are missing from
    /// `listing`. Returns `None` if a commit has replaced some of those files meanwhile.
    pub(super) fn select(
        &mut self,
        pattern: &FilePattern,
        listing: Listing,
    ) -> Result<Option<Vec<FoundFile>>, DatasetError> {
        let (base, mut kept, mut dropped) = (absolute(&pattern.dir), Vec::new(), Vec::new());
        let mut roots = BTreeSet::from_iter(listing.datasets.iter().map(|below| format!("{base}{below}")));
        roots.extend(enclosing_dirs(&base).into_iter().map(str::to_owned));
        let (mut orphans, mut linked) = (Vec::new(), HashMap::new());
        for file in listing.files {
            match if dataset_dirs(&file.name).is_empty() { Some(true) } else { self.manifests.has(&file.name)? } {
                Some(true) => kept.push(file),
                Some(false) => dropped.push(file.name),
                None => orphans.push(file.name),
            }
        }
        // A link such as `latest -> k=2` shows a partition's files a second time, under paths that have no manifest.
        let dirs = &self.storage.folders;
        let mut is_linked = |file: &mut FoundFile| {
            let dir = directory_of(&file.name);
            enclosing_dirs(dir).last().is_some_and(|outer| outer.len() > pattern.dir.len())
                && *linked.entry(dir.to_owned()).or_insert_with(|| linked_partition(dir, dirs).is_some())
        };
        let repeats =
            if listing.datasets.is_empty() { Vec::new() } else { kept.extract_if(.., &mut is_linked).collect() };
        if !(orphans.is_empty() && repeats.is_empty()) {
            let identity =
                |name: &str| dirs.metadata(absolute(directory_of(name)).as_ref()).map(|at| (at.dev(), at.ino()));
            let own = kept.iter().map(|file| &file.name).chain(&dropped).filter(|name| run_of(name).is_some());
            let seen: HashSet<_> = own.flat_map(|name| identity(name)).collect();
            let is_seen = |name: &str| identity(name).is_ok_and(|dir| seen.contains(&dir));
            orphans.iter().find(|name| !is_seen(name)).map_or(Ok(()), |name| Err(unfinished(name)))?;
            kept.extend(repeats.into_iter().filter(|file| !is_seen(&file.name)));
        }
        let found: HashSet<&str> = kept.iter().filter_map(|file| file.name.strip_prefix(&pattern.dir)).collect();
        let mut located = Vec::new();
        for name in &dropped {
            dataset_dirs(&absolute(name)).into_iter().for_each(|root| self.manifests.note_skipped(root));
        }
        self.searches.extend(roots.iter().map(|root| DatasetVersion::from_search(root, &base, pattern)));
        for root in roots {
            let below = root.strip_prefix(&base).filter(|below| listing.datasets.contains(*below));
            let listed = match self.manifests.paths_in(&root) {
                // The listing has no file of this dataset, or its manifest would be cached. So it is unrelated to the
                // pattern, or an overwrite has not published its files yet.
                Err(error) if is_inaccessible(&error) => {
                    match below {
                        Some(below) if pattern.is_dir() && pattern.takes(below) => return Err(error),
                        Some(below) if !pattern.is_dir() && pattern.may_enter(below) => {
                            self.advisories.push(format!("{error}; this dataset is skipped"));
                        }
                        None if may_have_staged_files(&root, self.storage) => {
                            self.advisories.push(format!("{error}; this dataset is skipped"));
                        }
                        _ => {}
                    }
                    None
                }
                listed => listed?,
            };
            let missing = listed.into_iter().flatten().filter_map(|path| {
                let whole = format!("{root}{path}");
                let below = whole.strip_prefix(&base).filter(|below| !found.contains(below) && pattern.takes(below))?;
                is_final_path(path).then(|| (path.clone(), format!("{}{below}", pattern.dir)))
            });
            let missing = Vec::from_iter(missing);
            if !missing.is_empty() {
                self.manifests.note_skipped(&root);
            }
            let Some(files) = self.locate(&root, missing, pattern.is_dir() && root == base)? else {
                return Ok(None);
            };
            located.extend(files);
        }
        // While a commit has not published all its files, it may not have removed the replaced ones either.
        if located.is_empty() {
            self.advisories.extend(dropped.iter().min().and_then(|name| self.manifests.stray_warning(name)));
        }
        for file in &located {
            self.manifests.has(&file.name)?;
        }
        kept.extend(located);
        Ok(Some(kept))
    }

    /// Locates committed files that the listing missed, and publishes any that are still staged. Each entry of
    /// `missing` is a file's path relative to `root` and its display name.
    fn locate(
        &mut self,
        root: &str,
        missing: Vec<(String, String)>,
        needs_all: bool,
    ) -> Result<Option<Vec<FoundFile>>, DatasetError> {
        if missing.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let dir = DatasetDir::for_reader(root, self.storage);
        let list = |selection| {
            let by_path = |file: StoredFile| (file.path.clone(), file);
            dir.list(selection).map(|files| files.into_iter().map(by_path).collect::<FilesByPath>())
        };
        let mut private = list(Selection::Private)?;
        let is_staged =
            |private: &FilesByPath| missing.iter().any(|(path, _)| private.contains_key(&staged_path(path)));
        if !dir.is_confined() && is_staged(&private) {
            // Try to publish the staged files, ignoring errors. A user without write access reads the staged files in
            // place instead, as a node does.
            let _ = dir.reconcile(&[]);
            private = list(Selection::Private)?;
        }
        // A job fails if a staged file moves while it is read, so let a running writer finish.
        for delay_ms in PUBLICATION_DELAYS_MS {
            if !is_staged(&private) || !private.values().any(is_recent) {
                break;
            }
            std::thread::sleep(Duration::from_millis(delay_ms));
            private = list(Selection::Private)?;
        }
        // List the published files after the staged files. A file moves from staged to published to removed, so this
        // order cannot miss it.
        let mut published = list(Selection::Published)?;
        let latest = dir.manifest()?.manifest;
        let listed: HashSet<&str> = latest.paths().collect();
        if missing.iter().any(|(path, _)| !listed.contains(path.as_str())) {
            return Ok(None);
        }
        let (mut files, mut lost) = (Vec::new(), Vec::new());
        for (path, name) in missing {
            match published.remove(&path).or_else(|| private.remove(&staged_path(&path))) {
                Some(StoredFile { object: Some(object), .. }) => {
                    files.push(FoundFile { name, origin: FileOrigin::Object(object) });
                }
                Some(file) => files.push(FoundFile { name, ..FoundFile::at(dir.at(&file.path).into()) }),
                None => lost.push(name),
            }
        }
        match lost.first().map(|name| format!("{name} is in the manifest, and is missing")) {
            Some(message) if needs_all => {
                let hint = Some(
                    "restore it, or read the other files with a quoted pattern such as 'DIR/**/*.parquet'; if it was \
                     deleted on purpose: quipu dataset clean DIR/ --forget-missing",
                );
                return Err(DatasetError::NotFound { message, hint });
            }
            Some(message) if lost.len() > 1 => self.warnings.push(format!("{message}, as are {} more", lost.len() - 1)),
            message => self.warnings.extend(message),
        }
        Ok(Some(files))
    }
}
