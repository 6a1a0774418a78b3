//! Answers a master's [probes](quipu_spec::storage) of shared storage. The master decides what the answers mean.

mod directory;
mod mounts;
mod prober;
#[cfg(test)]
mod tests;

pub use mounts::{mounts_holding, nested_mounts};
pub use prober::Prober;

use crate::files::{SharedDirs, SharedFileError, revalidate};
use crate::objects::{ListScope, ObjectError, ObjectStores, ObjectUrl, bucket_mount, concurrently, is_url};
use directory::OutputDirectory;
use quipu_spec::job::FileVersion;
use quipu_spec::storage::{
    ACCEPT_FILE, Listings, Mount, PinnedInput, ProbeFindings, ProbeId, ProbeMark, StorageContent, StorageProblem,
};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The subdirectory of a dataset in which probes create their marker files, if the subdirectory exists.
const PRIVATE_DIRECTORY: &str = "_quipu/";
const MANIFEST: &str = "_quipu/manifest.json";

/// Returns the name prefix of the marker files of one probe round. It begins with a dot, so that readers of the dataset
/// skip these files.
fn mark_prefix(probe: ProbeId) -> String {
    format!(".quipu-probe-{:016x}-", probe.0)
}

fn mark_name(probe: ProbeId, number: u64) -> String {
    format!("{}{number}", mark_prefix(probe))
}

/// The storage that a node may probe. Its methods block.
#[derive(Clone, Debug)]
pub struct ProbedStorage {
    pub inputs: SharedDirs,
    pub outputs: SharedDirs,
    pub stores: Arc<ObjectStores>,
    /// Whether URLs are checked against the allowed prefixes. False on a master, which has already checked the job's
    /// URLs against the prefixes of its namespace.
    pub checks_urls: bool,
    /// Lists paths. Patterns belong to `quipu-dataset`, which depends on this crate.
    pub list: fn(&Self, Vec<String>) -> Listings,
}

impl ProbedStorage {
    /// Checks that each input can be read in its pinned version. Returns the first input that cannot, together with the
    /// problem.
    pub fn read(&self, inputs: Vec<PinnedInput>) -> Option<(PinnedInput, StorageProblem)> {
        inputs.into_iter().find_map(|input| self.open_current(&input).err().map(|problem| (input, problem)))
    }

    /// Like [`Self::open`], but rules out that another version comes from the file system's cache.
    fn open_current(&self, input: &PinnedInput) -> Result<(), StorageProblem> {
        match (self.open(input), input) {
            (Err(StorageProblem::OtherVersion | StorageProblem::NewerVersion), PinnedInput::File { path, .. }) => {
                revalidate(Path::new(path));
                self.open(input)
            }
            (opened, _) => opened,
        }
    }

    fn open(&self, input: &PinnedInput) -> Result<(), StorageProblem> {
        match input {
            PinnedInput::File { path, version } => {
                let file = self.inputs.open(None, Path::new(path));
                let file = file.map_err(|error| file_problem(error, "cluster.shared_paths"))?;
                let facts = file.metadata().map_err(io_problem)?;
                let found = FileVersion::from_stat(facts.len(), facts.mtime(), facts.mtime_nsec());
                match version.filter(|pinned| *pinned != found) {
                    None => Ok(()),
                    Some(pinned) if pinned.modified_us < found.modified_us => Err(StorageProblem::NewerVersion),
                    Some(_) => Err(StorageProblem::OtherVersion),
                }
            }
            PinnedInput::Object(object) => {
                if self.checks_urls {
                    self.stores.inputs.check(&object.url, "cluster.shared_urls").map_err(object_problem)?;
                }
                self.stores.check_version(object).map_err(object_problem)
            }
        }
    }

    /// Returns the mount that holds the dataset directory `dir`, or that will hold it once it is created.
    pub fn mount(&self, dir: &str) -> Result<Mount, StorageProblem> {
        if is_url(dir) {
            bucket_mount(dir).map_err(object_problem)
        } else {
            OutputDirectory::open(&self.outputs, dir)?.mount()
        }
    }

    /// Returns whether a probe's marker object exists in the bucket to which `dir` currently resolves on this node.
    pub fn has_bucket_mark(&self, dir: &str, probe: ProbeId, number: u64) -> Result<bool, StorageProblem> {
        self.stores.outputs.check(dir, "cluster.output_urls").map_err(object_problem)?;
        match self.stores.head(&format!("{dir}{PRIVATE_DIRECTORY}{}", mark_name(probe, number))) {
            Err(ObjectError::NotFound) => Ok(false),
            found => found.map(|_| true).map_err(object_problem),
        }
    }

    /// Fails if this node cannot create a file in a dataset.
    pub fn check_writable(&self, dir: &str) -> Result<(), StorageProblem> {
        let (probe, number) = (ProbeId(rand::random()), 0);
        let (levels_up, _) = self.mark(dir, probe, number)?;
        self.unmark(dir, probe, ProbeMark { levels_up, number });
        Ok(())
    }

    /// Creates a probe's marker file. Returns the number of levels by which the file's directory is above the dataset's
    /// `_quipu/`, and that directory's mount.
    fn mark(&self, dir: &str, probe: ProbeId, number: u64) -> Result<(u32, Mount), StorageProblem> {
        let name = mark_name(probe, number);
        if !is_url(dir) {
            return OutputDirectory::create_mark(&self.outputs, dir, &name);
        }
        self.stores.outputs.check(dir, "cluster.output_urls").map_err(object_problem)?;
        let staged = self.stores.stage(&format!("{dir}{PRIVATE_DIRECTORY}{name}"), io::empty());
        let staged = staged.map_err(|error| error.downcast().map_or_else(io_problem, object_problem))?;
        staged.finish().map_err(object_problem)?;
        Ok((0, self.mount(dir)?))
    }

    /// Removes a probe's marker file. Errors are ignored, because a leftover marker file is empty and hidden.
    fn unmark(&self, dir: &str, probe: ProbeId, mark: ProbeMark) {
        let name = mark_name(probe, mark.number);
        if is_url(dir) {
            let _ = self.stores.delete(&format!("{dir}{PRIVATE_DIRECTORY}{name}"));
        } else if let Some(path) = directory::mark_path(dir, mark.levels_up, &name) {
            let _ = self.outputs.remove(&path);
        }
    }

    fn remove_accept_file(&self, dir: &str) {
        // Errors are ignored, because several workers remove the same file.
        let path = format!("{dir}{ACCEPT_FILE}");
        if is_url(dir) { drop(self.stores.delete(&path)) } else { drop(self.outputs.remove(path.as_ref())) }
    }

    fn look(
        &self,
        dir: &str,
        probe: ProbeId,
        marks: &[ProbeMark],
        own: Option<ProbeMark>,
    ) -> Result<ProbeFindings, StorageProblem> {
        if is_url(dir) {
            return self.look_in_bucket(dir, probe, marks, own).map_err(object_problem);
        }
        let directory = OutputDirectory::open(&self.outputs, dir)?;
        let mount = directory.mount()?;
        let seen = seen(marks, own, |mark| directory.has_mark(mark.levels_up, &mark_name(probe, mark.number)));
        let (content, is_accepted) = (directory.content(), directory.has(ACCEPT_FILE));
        // Fail if the directory was remounted during the probe, because the findings might then not come from the
        // reported mount.
        if self.mount(dir)? != mount {
            return Err(StorageProblem::Remounted);
        }
        Ok(ProbeFindings { seen, mount, content, is_accepted, nested_mounts: directory.nested_mounts() })
    }

    fn look_in_bucket(
        &self,
        dir: &str,
        probe: ProbeId,
        marks: &[ProbeMark],
        own: Option<ProbeMark>,
    ) -> Result<ProbeFindings, ObjectError> {
        if self.checks_urls {
            self.stores.outputs.check(dir, "cluster.output_urls")?;
        }
        let exists = |path: &str| match self.stores.head(&format!("{dir}{path}")) {
            Err(ObjectError::NotFound) => Ok(false),
            found => found.map(|_| true),
        };
        let scope = ListScope { stem: mark_prefix(probe), is_shallow: true };
        let private = format!("{dir}{PRIVATE_DIRECTORY}");
        let (listed, (has_manifest, is_accepted)) = concurrently(
            || self.stores.list_within(&private, &scope, usize::MAX, Box::new(|_| true)),
            || concurrently(|| exists(MANIFEST), || exists(ACCEPT_FILE)),
        );
        let listed = listed?;
        let names = BTreeSet::from_iter(listed.iter().filter_map(|at| at.object.url.rsplit('/').next()));
        Ok(ProbeFindings {
            seen: seen(marks, own, |mark| names.contains(mark_name(probe, mark.number).as_str())),
            mount: bucket_mount(dir)?,
            content: if has_manifest? { StorageContent::Dataset } else { StorageContent::Nothing },
            is_accepted: is_accepted?,
            nested_mounts: Vec::new(),
        })
    }

    /// Returns the bucket of a URL, or the configured shared directory that contains a path.
    fn root_of(&self, path: &str) -> String {
        if is_url(path) {
            return ObjectUrl::parse(path).map(|url| url.root).unwrap_or_default();
        }
        let root = [&self.outputs, &self.inputs].into_iter().find_map(|all| all.dir_of(Path::new(path)).ok()?);
        root.map(|root| root.display().to_string()).unwrap_or_default()
    }
}

/// Returns the first marker file that exists. If that marker is this node's own, returns all markers that exist.
fn seen(marks: &[ProbeMark], own: Option<ProbeMark>, exists: impl Fn(&ProbeMark) -> bool) -> Vec<ProbeMark> {
    let mut found = marks.iter().copied().filter(exists);
    match found.next() {
        first if first == own => first.into_iter().chain(found).collect(),
        first => Vec::from_iter(first),
    }
}

fn io_problem(error: io::Error) -> StorageProblem {
    match error.kind() {
        ErrorKind::NotFound => StorageProblem::Missing,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StorageProblem::Denied(error.to_string()),
        ErrorKind::InvalidFilename | ErrorKind::NotADirectory => StorageProblem::BadPath(error.to_string()),
        _ => StorageProblem::Io(error.to_string()),
    }
}

fn file_problem(error: SharedFileError, key: &str) -> StorageProblem {
    match error {
        SharedFileError::Off { .. } | SharedFileError::Outside { .. } => StorageProblem::NotConfigured(key.to_owned()),
        SharedFileError::Link { .. } | SharedFileError::OutputLink { .. } => StorageProblem::Link(error.to_string()),
        SharedFileError::NoFile { .. } => StorageProblem::Io(error.to_string()),
        SharedFileError::Io { error, .. } => io_problem(error),
    }
}

fn object_problem(error: ObjectError) -> StorageProblem {
    match error {
        ObjectError::NotAllowed { key, .. } => StorageProblem::NotConfigured(key.to_owned()),
        ObjectError::NotFound => StorageProblem::Missing,
        ObjectError::Changed => StorageProblem::OtherVersion,
        ObjectError::BadUrl(_) => StorageProblem::BadPath(error.to_string()),
        ObjectError::Unavailable(_) => StorageProblem::Io(error.to_string()),
        _ => StorageProblem::Denied(error.to_string()),
    }
}
