//! Explains stray files: those that are named like a run's published files, but that the manifest does not list.
//! Quipu ignores their rows, and other programs read them.

use super::Manifest;
use super::layout::{is_final_path, partition_key};
use quipu_spec::dataset::{directory_of, run_of};
use std::collections::{HashMap, HashSet};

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
                "move it back, or remove the copy; then --set and --overwrite can change a partition's value",
            ),
            Self::Replaced => (
                "its rows were overwritten or aborted",
                "the next commit removes it; to restore rows, append them from a copy outside the dataset",
            ),
            Self::Unknown => (
                "it comes from another dataset, or from a run that was not committed",
                "to keep its rows, move it out and append it; `quipu dataset clean` removes it",
            ),
        };
        (format!("{name} is not in the manifest, so only other programs read it: {cause}"), hint)
    }
}

fn name_of(path: &str) -> &str {
    &path[directory_of(path).len()..]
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
