//! Lists the files of a dataset's directory.

use super::layout::{MANIFEST, PRIVATE_DIR, is_final_path, is_hidden};
use super::{DatasetDir, is_unreachable, retry_stale};
use crate::error::DatasetError;
use quipu_node::files::revalidate;
use quipu_node::objects::{ListScope, ObjectError, is_url};
use quipu_spec::dataset::{PinnedObject, directory_of, run_of};
use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};
use walkdir::{DirEntry, WalkDir};

/// The maximum number of files that are listed when looking for tables that other programs wrote. The limit is needed
/// because the directory may be the root of a large tree.
const VISIBLE_FILES_MAX: usize = 200_000;
/// The maximum number of directory entries that a node lists in a tenant's input dataset.
const INPUT_ENTRIES_MAX: usize = 400_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    /// The files in `_quipu/`.
    Private,
    /// The files of runs under their final names.
    Published,
    /// All files that a reader would find, and the manifests of datasets in subdirectories. Entries that may not be read
    /// are left out.
    Visible,
}

impl Selection {
    /// Returns whether a relative path is selected.
    fn takes(self, path: &str) -> bool {
        match self {
            Self::Private => directory_of(path) == PRIVATE_DIR,
            Self::Published => is_final_path(path),
            Self::Visible => !path.strip_suffix(MANIFEST).unwrap_or(path).split('/').any(is_hidden),
        }
    }

    fn enters(self, entry: &DirEntry) -> bool {
        let name = entry.file_name().to_string_lossy();
        match self {
            _ if entry.depth() == 0 || !entry.file_type().is_dir() => true,
            Self::Private => false,
            Self::Published => name.contains('='),
            Self::Visible => !is_hidden(&name) || (entry.depth() > 1 && name == PRIVATE_DIR.trim_end_matches('/')),
        }
    }
}

pub(crate) struct StoredFile {
    /// The path relative to the dataset.
    pub(crate) path: String,
    pub(crate) bytes: u64,
    /// The modification time, by the storage's clock.
    pub(crate) modified: SystemTime,
    /// The file's version, if it is in an object store.
    pub(crate) object: Option<PinnedObject>,
}

impl StoredFile {
    pub(crate) fn run(&self) -> Option<&str> {
        run_of(&self.path)
    }
}

impl DatasetDir {
    /// Lists the selected files, in no particular order. A missing directory gives an empty list.
    pub(crate) fn list(&self, selection: Selection) -> Result<Vec<StoredFile>, DatasetError> {
        self.list_within(selection, &ListScope::default())
    }

    /// Like [`Self::list`], for a dataset with the partition columns `partition_by`. For an unpartitioned dataset, an
    /// object store is listed one directory at a time, so that the response omits the staged files.
    pub(crate) fn list_data(
        &self,
        selection: Selection,
        partition_by: &[String],
    ) -> Result<Vec<StoredFile>, DatasetError> {
        self.list_within(selection, &ListScope { stem: String::new(), is_shallow: partition_by.is_empty() })
    }

    /// Like [`Self::list`], but an object store is asked only for the keys within `scope`.
    pub(super) fn list_within(&self, selection: Selection, scope: &ListScope) -> Result<Vec<StoredFile>, DatasetError> {
        let start = self.at(if selection == Selection::Private { PRIVATE_DIR } else { "" });
        let count_max = if selection == Selection::Visible { VISIBLE_FILES_MAX } else { usize::MAX };
        if !is_url(&start) {
            return retry_stale(|| self.walk(selection, count_max)).map_err(|error| DatasetError::read(&start, error));
        }
        let (root, is_shallow) = (self.root.clone(), scope.is_shallow);
        // A shallow listing also calls the filter for subdirectories. Accept partition directories, because an earlier
        // run may have been partitioned.
        let is_partition = move |path: &str| is_shallow && path.contains('=') && !path.contains('/');
        let is_wanted =
            move |url: &str| url.strip_prefix(&root).is_some_and(|path| selection.takes(path) || is_partition(path));
        let listed = match self.stores.list_within(&start, scope, count_max, Box::new(is_wanted)) {
            Err(ObjectError::UnreadableKey(_)) if selection == Selection::Visible => Vec::new(),
            listed => listed.map_err(|error| DatasetError::object(&start, error))?,
        };
        let files = listed.into_iter().map(|listed| StoredFile {
            path: listed.object.url[self.root.len()..].to_owned(),
            bytes: listed.object.bytes,
            modified: SystemTime::UNIX_EPOCH + Duration::from_millis(listed.modified_ms.max(0).unsigned_abs()),
            object: Some(listed.object),
        });
        Ok(files.filter(|file| selection.takes(&file.path)).collect())
    }

    /// Lists the private or published files of a tenant's input dataset, without leaving the allowed shared
    /// directories.
    fn walk_input(&self, selection: Selection) -> io::Result<Vec<StoredFile>> {
        let start = if selection == Selection::Private { PRIVATE_DIR } else { "" };
        let (mut files, mut pending, mut entries_left) = (Vec::new(), vec![start.to_owned()], INPUT_ENTRIES_MAX);
        while let Some(directory) = pending.pop() {
            let entries = match self.dirs.read_dir(&self.local_path(&directory)?, entries_left) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            entries_left -= entries.len();
            if entries_left == 0 {
                return Err(io::Error::other(format!("it has more than {INPUT_ENTRIES_MAX} entries")));
            }
            for (name, metadata) in entries {
                let name = name.to_string_lossy();
                let path = format!("{directory}{name}");
                if !metadata.is_dir() && selection.takes(&path) {
                    files.push(StoredFile {
                        path,
                        bytes: metadata.len(),
                        modified: metadata.modified()?,
                        object: None,
                    });
                } else if metadata.is_dir() && selection == Selection::Published && name.contains('=') {
                    pending.push(path + "/");
                }
            }
        }
        Ok(files)
    }

    fn walk(&self, selection: Selection, count_max: usize) -> io::Result<Vec<StoredFile>> {
        let root = self.local_path("")?;
        let start = if selection == Selection::Private { root.join(PRIVATE_DIR) } else { root.clone() };
        if self.is_input && self.is_confined() {
            return self.walk_input(selection);
        }
        revalidate(&start);
        let describe = |entry: walkdir::Result<DirEntry>| -> io::Result<Option<StoredFile>> {
            let entry = entry?;
            let path = entry.path().strip_prefix(&root).map_err(io::Error::other)?.to_string_lossy().into_owned();
            if entry.depth() == 0 || entry.file_type().is_dir() || !selection.takes(&path) {
                return Ok(None);
            }
            let metadata = retry_stale(|| entry.path().symlink_metadata())?;
            Ok(Some(StoredFile { path, bytes: metadata.len(), modified: metadata.modified()?, object: None }))
        };
        // A file may vanish during the walk, because other processes rename and remove files concurrently.
        let is_ignored = |error: &io::Error| {
            error.kind() == ErrorKind::NotFound || (selection == Selection::Visible && is_unreachable(error))
        };
        let files = WalkDir::new(start).into_iter().filter_entry(|entry| selection.enters(entry)).map(describe);
        files
            .filter(|file| !file.as_ref().is_err_and(is_ignored))
            .filter_map(Result::transpose)
            .take(count_max)
            .collect()
    }
}
