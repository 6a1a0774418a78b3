//! Records what a job has seen of datasets, so that its overwrite of one can detect a commit in between.
//!
//! A job that has read files of its output depends on that version. A job whose patterns found none there depends only
//! on their absence, so its commit applies the same patterns to the manifest. That needs no version, and so also works
//! for a dataset that did not exist.

use super::OpenDataset;
use super::pattern::FilePattern;
use crate::dir::layout::absolute;
use crate::dir::{CommittedFiles, Manifest};
use quipu_node::files::SharedDirs;
use quipu_node::objects::{ObjectStores, ObjectUrl, is_url};
use quipu_spec::dataset::{DatasetPattern, DatasetRead, run_of};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// The maximum length of a pattern that a commit compiles, which is that of a path. Specs are untrusted.
const GLOB_BYTES_MAX: usize = 4096;

/// What a reader saw of a dataset, or of a directory that may come to hold one.
#[derive(Clone, Debug)]
pub struct DatasetVersion {
    root: String,
    seen: Observation,
}

#[derive(Clone, Debug)]
enum Observation {
    Manifest {
        last_run: String,
        read_at: Instant,
    },
    Search(DatasetPattern),
    /// The relative path of a committed file that the job names, instead of finding it in a directory.
    Named(String),
    /// A named file of a run that no manifest around it lists, such as one in the target of a linked partition. `root`
    /// is its path.
    Unlisted,
}

/// Identifies a directory, however its path or URL is spelled.
#[derive(PartialEq)]
enum DirectoryId {
    Url(ObjectUrl),
    Inode(u64, u64),
}

impl DirectoryId {
    fn new(dir: &str, dirs: &SharedDirs) -> Option<Self> {
        if is_url(dir) {
            return ObjectUrl::parse(dir).ok().map(Self::Url);
        }
        dirs.metadata(dir.as_ref()).ok().map(|found| Self::Inode(found.dev(), found.ino()))
    }
}

/// Returns those of `root` and its ancestors that exist, each with the path from it to `root`.
fn enclosing(root: &str, dirs: &SharedDirs) -> Vec<(DirectoryId, String)> {
    let root = absolute(root);
    let (path, mut spellings) = (Path::new(&root), BTreeSet::from([root.clone()]));
    if !is_url(&root) {
        let real = path.ancestors().find_map(|up| Some(up.canonicalize().ok()?.join(path.strip_prefix(up).ok()?)));
        spellings.extend(real.map(|real| absolute(&format!("{}/", real.display()))));
    }
    let splits = spellings.iter().flat_map(|root| root.match_indices('/').map(|(slash, _)| root.split_at(slash + 1)));
    let splits = splits.filter(|(_, below)| !below.split('/').any(|name| name == ".."));
    splits.filter_map(|(above, below)| Some((DirectoryId::new(above, dirs)?, below.to_owned()))).collect()
}

impl DatasetVersion {
    pub(super) fn from_manifests(manifests: &CommittedFiles) -> impl Iterator<Item = Self> {
        manifests.last_runs().map(|(root, run, read_at)| Self {
            root: root.to_owned(),
            seen: Observation::Manifest { last_run: run.to_owned(), read_at },
        })
    }

    /// Records that a job names the file at the absolute `path`, which the manifest in `root` lists.
    pub(super) fn from_name(root: &str, path: &str) -> Self {
        Self { root: root.to_owned(), seen: Observation::Named(path[root.len()..].to_owned()) }
    }

    /// Records that a job names the local file of a run at `path`, outside any dataset that lists it.
    pub(super) fn from_unlisted(path: &str) -> Self {
        Self { root: path.to_owned(), seen: Observation::Unlisted }
    }

    /// Returns the current version of the dataset at `root`, if it has one of the unlisted files of `versions` under
    /// another path.
    pub(crate) fn from_aliases(versions: &[Self], root: &str, stores: &Arc<ObjectStores>) -> Option<Self> {
        let identity = |path: &str| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        let unlisted = versions.iter().filter(|version| matches!(version.seen, Observation::Unlisted));
        let (runs, files): (HashSet<_>, HashSet<_>) =
            unlisted.filter_map(|version| Some((run_of(&version.root)?, identity(&version.root)?))).unzip();
        if files.is_empty() || is_url(root) {
            return None;
        }
        let (root, mut manifests) = (absolute(root), CommittedFiles::new(stores));
        // The run reads the manifest next, and reports an error.
        manifests.paths_in(&root).ok()??.iter().find(|path| {
            run_of(path).is_some_and(|run| runs.contains(run))
                && identity(&format!("{root}{path}")).is_some_and(|file| files.contains(&file))
        })?;
        manifests.note_skipped(&root);
        Self::from_manifests(&manifests).next()
    }

    /// Returns the `output_read` of a job that overwrites the dataset at `root`, and names files of it that were chosen
    /// before the job saw `versions`. The current manifest says nothing about commits since that choice.
    pub fn named_read<'v>(
        versions: impl Iterator<Item = &'v Self>,
        root: &str,
        dirs: &SharedDirs,
    ) -> Option<DatasetRead> {
        let named = versions.filter_map(|version| match &version.seen {
            Observation::Named(path) => Some((&version.root, path.as_str())),
            _ => None,
        });
        let (output, mut is_output) = (LazyCell::new(|| DirectoryId::new(root, dirs)), BTreeMap::new());
        let in_output = named.filter(|(root, _)| {
            *is_output.entry(*root).or_insert_with(|| output.is_some() && DirectoryId::new(root, dirs) == *output)
        });
        DatasetRead::from_paths(in_output.map(|(_, path)| path))
    }

    /// Records that `pattern`, whose absolute directory is `base`, has searched `root`, which is above or below it.
    pub(super) fn from_search(root: &str, base: &str, pattern: &FilePattern) -> Self {
        let glob = globset::escape(base.strip_prefix(root).unwrap_or_default()) + pattern.glob();
        let prefix = root.strip_prefix(base).unwrap_or_default().to_owned();
        Self { root: root.to_owned(), seen: Observation::Search(DatasetPattern { glob, prefix }) }
    }

    /// If this is a search of one of the directories `enclosing` another, returns its pattern, the directory to which
    /// the pattern is relative, and the path from there to that other directory.
    fn locate(&self, enclosing: &[(DirectoryId, String)], dirs: &SharedDirs) -> Option<(FilePattern, &str, String)> {
        let Observation::Search(DatasetPattern { glob, prefix }) = &self.seen else { return None };
        let id = DirectoryId::new(&self.root, dirs)?;
        let (_, below) = enclosing.iter().find(|(above, _)| *above == id)?;
        Some((compile(glob)?, self.root.strip_suffix(prefix.as_str())?, format!("{prefix}{below}")))
    }

    /// Returns the `output_read` of a job that has seen `versions`, and overwrites the dataset at `root`: the version
    /// that it read first, or else the patterns that reach the dataset.
    pub fn oldest_read<'v>(
        versions: impl Iterator<Item = &'v Self>,
        root: &str,
        dirs: &SharedDirs,
    ) -> Option<DatasetRead> {
        let mut versions = versions.peekable();
        versions.peek()?;
        let (enclosing, mut runs, mut patterns) = (enclosing(root, dirs), Vec::new(), BTreeSet::new());
        for version in versions {
            let Some(id) = DirectoryId::new(&version.root, dirs) else { continue };
            for (_, below) in enclosing.iter().filter(|(above, _)| *above == id) {
                match &version.seen {
                    Observation::Manifest { last_run, read_at } if below.is_empty() => runs.push((read_at, last_run)),
                    Observation::Manifest { .. } | Observation::Named(_) | Observation::Unlisted => {}
                    Observation::Search(DatasetPattern { glob, prefix }) => {
                        patterns.insert(DatasetPattern { glob: glob.clone(), prefix: format!("{prefix}{below}") });
                    }
                }
            }
        }
        if let Some((_, run)) = runs.into_iter().min() {
            return Some(DatasetRead { runs: [run.clone()].into(), ..DatasetRead::default() });
        }
        patterns.retain(|DatasetPattern { glob, prefix }| {
            compile(glob).is_some_and(|own| own.may_enter(prefix) && !prefix.split('/').any(|name| own.hides(name)))
        });
        (!patterns.is_empty()).then(|| DatasetRead { patterns, ..DatasetRead::default() })
    }
}

impl OpenDataset {
    /// Returns whether a directory or pattern of the table would select a file at `path`, which need not exist.
    pub fn would_select(&self, path: &str) -> bool {
        let (dir, file) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        let (dirs, enclosing) = (&self.storage.folders, enclosing(dir, &self.storage.folders));
        self.versions.iter().any(|version| {
            version.locate(&enclosing, dirs).is_some_and(|(pattern, _, dir)| pattern.takes(&format!("{dir}{file}")))
        })
    }

    /// Returns a warning if a directory or pattern has selected the job's `output`, a file or a dataset, among other
    /// files. Each run of the job then reads the rows of the previous run too.
    pub fn own_output_warning(&self, output: &str) -> Option<String> {
        let name = Path::new(output).file_name()?.to_str()?;
        if self.parts.len() < 2 || !self.parts.iter().any(|part| part.name.split('/').any(|own| own == name)) {
            return None;
        }
        let (dir, file) = output.split_at(output.rfind('/').map_or(0, |slash| slash + 1));
        let (dirs, enclosing) = (&self.storage.folders, enclosing(dir, &self.storage.folders));
        let selected = |version: &DatasetVersion| {
            let (pattern, base, dir) = version.locate(&enclosing, dirs)?;
            let start = dir + file;
            let is_output =
                |path: &str| !start.is_empty() && Path::new(path).starts_with(&start) && pattern.takes(path);
            Some(
                self.parts.iter().filter(|part| absolute(&part.name).strip_prefix(base).is_some_and(is_output)).count(),
            )
        };
        self.versions.iter().filter_map(selected).any(|count| (1..self.parts.len()).contains(&count)).then(|| {
            format!(
                "the table includes the output {output}, so each run also reads the rows of the previous run; write \
                 outside the input's directory, or name the inputs one by one"
            )
        })
    }
}

fn compile(glob: &str) -> Option<FilePattern> {
    if glob.len() <= GLOB_BYTES_MAX { FilePattern::from_glob(glob) } else { None }
}

/// Returns whether `pattern` selects a file with rows in `manifest`. An invalid pattern selects every file.
pub(crate) fn selects_rows(pattern: &DatasetPattern, manifest: &Manifest) -> bool {
    let compiled = compile(&pattern.glob);
    let takes = |path: &str| compiled.as_ref().is_none_or(|own| own.takes(&format!("{}{path}", pattern.prefix)));
    manifest.files().any(|file| file.rows > 0 && takes(&file.path))
}
