//! Explains stray files: those that are named like a run's published files, but that the manifest does not list.
//! Quipu ignores their rows, and other programs read them.

use super::layout::{is_final_path, name_of, partition_key, staged_path, undeleted_marker};
use super::{DatasetDir, Manifest, Selection, StoredFile};
use crate::error::DatasetError;
use quipu_node::objects::{ObjectError, is_url};
use quipu_spec::dataset::{directory_of, run_of};
use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StrayFile<'m> {
    /// The manifest lists the file under this path, in another partition. It may be the only copy of committed rows.
    Moved(&'m str),
    /// The file was replaced or aborted. Its removal is unfinished, or a user has restored it.
    Replaced,
    /// The manifest does not record the file's run.
    Unknown,
}

impl StrayFile<'_> {
    /// Returns a message about the file `name`, and a hint.
    pub(crate) fn describe(self, name: &str) -> (String, &'static str) {
        let (cause, hint) = match self {
            Self::Moved(_) => (
                "it was moved or copied from another partition",
                "move it back, or remove the copy; if its directory is a symbolic link, remove only the link; then \
                 --set and --overwrite can change a partition's value",
            ),
            Self::Replaced => (
                "its rows were overwritten or aborted",
                "the next writer hides or removes it; to restore rows, append them from a copy outside the dataset",
            ),
            Self::Unknown => (
                "it comes from another dataset, or from a run that was not committed",
                "to keep its rows, move it out and append it; `quipu dataset clean` removes it once it is a day old \
                 (--older-than)",
            ),
        };
        (format!("{name} is not in the manifest, so only other programs read it: {cause}"), hint)
    }
}

/// Recognises the stray files of one manifest.
pub(crate) struct StrayFiles<'m> {
    /// The listed paths by file name, which is unique across partitions.
    listed: HashMap<&'m str, &'m str>,
    ended: HashSet<&'m str>,
}

impl<'m> StrayFiles<'m> {
    pub(crate) fn new(manifest: &'m Manifest) -> Self {
        Self { listed: manifest.paths().map(|path| (name_of(path), path)).collect(), ended: manifest.ended_runs() }
    }

    /// Classifies a path relative to the dataset. Returns `None` if it is listed, or is not the final path of a run's file.
    pub(crate) fn classify(&self, path: &str) -> Option<StrayFile<'m>> {
        let partition = |path| partition_key(directory_of(path));
        match self.listed.get(name_of(path)).copied() {
            listed if listed == Some(path) || !is_final_path(path) => None,
            Some(listed) if partition(listed) != partition(path) => Some(StrayFile::Moved(listed)),
            _ if self.ended.contains(run_of(path)?) => Some(StrayFile::Replaced),
            _ => Some(StrayFile::Unknown),
        }
    }
}

impl DatasetDir {
    /// Returns a warning if there is a file of a run that the manifest does not record, which no overwrite removes.
    pub fn unknown_run_warning(&self) -> Option<String> {
        let (files, manifest) = (self.list(Selection::Published).ok()?, self.manifest().ok()?.manifest);
        let strays = StrayFiles::new(&manifest);
        let file = files.iter().find(|file| strays.classify(&file.path) == Some(StrayFile::Unknown))?;
        let (message, hint) = StrayFile::Unknown.describe(&self.at(&file.path));
        Some(format!("{message}; {hint}"))
    }

    /// Gives hidden names to the overwritten files among `visible`, and returns a warning if there were any. A commit
    /// would remove them, but a user may have restored them and have no other copy.
    pub(crate) fn hide_restored(
        &self,
        manifest: &Manifest,
        visible: &[StoredFile],
        private: &[StoredFile],
    ) -> Result<Option<String>, DatasetError> {
        let paths: HashSet<&str> = visible.iter().chain(private).map(|file| file.path.as_str()).collect();
        let (strays, mut warning) = (StrayFiles::new(manifest), None);
        let was_deleted = |run| manifest.has_committed(run) && !paths.contains(&*undeleted_marker(run));
        let replaced = visible.iter().filter(|file| strays.classify(&file.path) == Some(StrayFile::Replaced));
        let restored = Vec::from_iter(replaced.filter(|file| file.run().is_some_and(was_deleted)));
        if restored.is_empty() {
            return Ok(None);
        }
        // A commit removes files before it publishes its own, so an interrupted deletion leaves some staged. List them
        // again, because `private` may be older than the manifest.
        let unpublished: HashSet<_> = manifest.paths().filter(|path| !paths.contains(path)).map(staged_path).collect();
        if !unpublished.is_empty() && self.list(Selection::Private)?.iter().any(|file| unpublished.contains(&file.path))
        {
            return Ok(None);
        }
        for file in restored {
            let hidden = format!("{}_{}.restored", directory_of(&file.path), name_of(&file.path));
            if self.keep_as(file, &hidden)? {
                warning = Some(format!(
                    "files whose rows were overwritten are kept under hidden names, such as {}; to restore their rows, \
                     move them out and append them; otherwise remove them",
                    self.at(&hidden)
                ));
            }
        }
        Ok(warning)
    }

    /// Renames a file, or copies an object, whose original the commit removes. Returns false if the file is gone, or
    /// this process may not change it.
    fn keep_as(&self, file: &StoredFile, path: &str) -> Result<bool, DatasetError> {
        let to = self.at(path);
        if !is_url(&to) {
            let from = self.local_path(&file.path);
            return match from.and_then(|from| self.on_disk(path, |dirs, to| dirs.rename(&from, to))) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(false),
                renamed => renamed.map(|()| true).map_err(|error| DatasetError::write(&to, error)),
            };
        }
        match self.stores.copy(&self.at(&file.path), &to).and_then(|()| self.stores.head(&to)) {
            Ok(copy) if copy.bytes == file.bytes => Ok(true),
            Ok(_) => {
                Err(DatasetError::data(format!("{to} is an incomplete copy; move its original out of the dataset")))
            }
            Err(ObjectError::NotFound | ObjectError::Denied(_)) => Ok(false),
            Err(error) => Err(DatasetError::object(&to, error)),
        }
    }
}
