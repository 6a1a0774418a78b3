//! Probes of shared storage: the questions that a master asks before it leases shards that read shared inputs or write a
//! dataset, and the answers of the nodes.

use crate::dataset::{PartLocation, PinnedObject};
use crate::job::{FileVersion, JobKind, JobSpec, TableInput};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of a dataset's files that a worker opens before its first shard. Shards check the others on reading.
const FILES_SAMPLED_MAX: usize = 16;
/// Maximum number of objects that a worker checks before its first shard. Each check costs a request.
const OBJECTS_SAMPLED_MAX: usize = 1;

/// Maximum number of mount points inside a dataset that a probe or a lease names.
pub const NESTED_MOUNTS_MAX: usize = 256;

/// The path, relative to a dataset, of the file that an operator creates to confirm that the dataset is on the intended
/// storage.
pub const ACCEPT_FILE: &str = "_quipu/accept-storage";

/// The end of an error that occurred after the commit. It tells the master that the outcome is not in doubt.
pub const COMMITTED_HINT: &str =
    "the rows are committed, so do not repeat the run; `quipu dataset clean` publishes them and removes old files";

/// The shared storage that workers must reach to run a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageNeeds {
    /// A sample of the files and objects that the job reads in place.
    pub inputs: Vec<PinnedInput>,
    /// The master's listings that workers must confirm.
    pub listings: Listings,
    /// Whether workers must confirm the versions of `inputs` even without listings, because no client chose them.
    pub confirms_versions: bool,
    /// The directory or URL of the dataset that the job writes, with a trailing slash.
    pub output: Option<String>,
    /// The master's [nested mounts](ProbeFindings::nested_mounts) in `output`.
    pub nested_mounts: Vec<String>,
}

impl StorageNeeds {
    /// Returns the shared storage that a job needs.
    pub fn from_spec(spec: &JobSpec) -> Self {
        let inputs = match &spec.kind {
            JobKind::Map { input: TableInput::Shared { path, version }, .. } => {
                vec![PinnedInput::File { path: path.clone(), version: *version }]
            }
            JobKind::Map { input: TableInput::Dataset(dataset), .. } => {
                let locations = || dataset.parts.iter().map(|part| &part.place);
                let files =
                    Vec::from_iter(locations().filter(|location| matches!(location, PartLocation::Shared { .. })));
                let objects = locations().filter(|location| matches!(location, PartLocation::Object(_)));
                // Sample backwards from the last file, because a stale copy usually lacks the newest ones.
                let files = files.iter().rev().step_by(files.len().div_ceil(FILES_SAMPLED_MAX).max(1)).copied();
                files.chain(objects.rev().take(OBJECTS_SAMPLED_MAX)).filter_map(PinnedInput::from_location).collect()
            }
            _ => Vec::new(),
        };
        Self {
            inputs,
            listings: spec.listings.clone(),
            confirms_versions: false,
            nested_mounts: Vec::new(),
            output: spec.sink.as_ref().map(|sink| normalized_dir(&sink.folder)),
        }
    }
}

/// Removes empty and `.` components from the path of a directory, so that prefixes can be compared as text.
pub fn normalized_dir(dir: &str) -> String {
    if !dir.starts_with('/') {
        return dir.to_owned();
    }
    let names = dir.split('/').filter(|name| !matches!(*name, "" | "."));
    names.fold("/".to_owned(), |path, name| path + name + "/")
}

/// One version of a file or object that workers read in place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinnedInput {
    /// A file in a shared directory.
    File {
        /// The file's absolute path.
        path: String,
        /// The version that the master saw at submission.
        version: Option<FileVersion>,
    },
    /// An object.
    Object(PinnedObject),
}

impl PinnedInput {
    /// Returns the input at this location, or `None` for an uploaded part.
    pub fn from_location(location: &PartLocation) -> Option<Self> {
        match location {
            PartLocation::Shared { path, version } => Some(Self::File { path: path.clone(), version: *version }),
            PartLocation::Object(object) => Some(Self::Object(object.clone())),
            PartLocation::Uploaded { .. } => None,
        }
    }

    /// Returns the path or URL.
    pub fn path(&self) -> &str {
        match self {
            Self::File { path, .. } => path,
            Self::Object(object) => &object.url,
        }
    }
}

/// What a node finds at the paths of directories, patterns and lookup files. Paths that it cannot read are left out.
pub type Listings = BTreeMap<String, ListingDigest>;

/// A digest of the names of the files that a directory or pattern selects, or of the content of one file. It ignores
/// modification times, so that copies have the same `groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingDigest {
    /// The number of files and their digest, grouped by a hash of their directory. A change in one directory then does
    /// not hide a difference in another.
    pub groups: BTreeMap<u8, (u32, u64)>,
    /// A digest of the mounts that hold the files.
    pub mounts: u64,
    /// Whether one of those mounts is a network file system.
    pub is_network: bool,
}

/// The file system or object store that a node reaches under a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The mount point, which is a prefix of the path, or the URL of the bucket, with a trailing slash.
    pub point: String,
    /// Identifies what is mounted: the server and export, the file system and its directory, or the endpoint. It does
    /// not depend on any file, so a copy of a directory has a different source, and an emptied directory keeps its
    /// source.
    pub source: String,
    /// Whether the storage is of a kind that several machines share.
    pub is_network: bool,
}

/// A mount on which workers were allowed to write a dataset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedMount {
    /// The directory or URL of the dataset.
    pub dir: String,
    /// The mount.
    pub mount: Mount,
}

/// Identifies one round of storage probes, uniquely across all masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProbeId(pub u64);

/// An empty marker file that one worker creates in one round of probes, so that other nodes can look for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProbeMark {
    /// The number of directory levels between the dataset's `_quipu/` and the ancestor that holds the marker file. A
    /// probe creates no directory.
    pub levels_up: u32,
    /// The connection number of the worker that created the marker file.
    pub number: u64,
}

/// A master's request that a node probe shared storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeRequest {
    /// Open these inputs, and compare their versions.
    Read(Vec<PinnedInput>),
    /// Create a [`ProbeMark`].
    Mark {
        /// The directory or URL of the dataset.
        dir: String,
        /// The number that identifies the marker file.
        number: u64,
    },
    /// Look for the marker files in the given order. Stop at the first that exists, unless this node created it.
    Look {
        /// The directory or URL of the dataset.
        dir: String,
        /// The marker files of this round of probes.
        marks: Vec<ProbeMark>,
        /// The marker file that this node created, if any.
        own: Option<ProbeMark>,
    },
    /// End the round of probes, and remove this node's marker file. This request has no answer.
    Clean {
        /// The connection numbers of lost workers, whose marker files may be in the same directory.
        orphans: Vec<u64>,
        /// Whether to remove the [`ACCEPT_FILE`] too.
        is_accepted: bool,
    },
    /// Compute the [`Listings`] of these paths.
    List(Vec<String>),
}

/// The answer to the [`ProbeRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeAnswer {
    /// The first input whose pinned version cannot be read, if any.
    Read(Option<(PinnedInput, StorageProblem)>),
    /// The `levels_up` of the created marker file, and the mount that the file is on.
    Mark(Result<(u32, Mount), StorageProblem>),
    /// The marker files, mount and datasets that the node has found.
    Look(Result<ProbeFindings, StorageProblem>),
    /// The listings of the paths that the node can read.
    List(Listings),
}

/// What one node finds at the path of a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeFindings {
    /// The marker files that the node has found, in the order of the request.
    pub seen: Vec<ProbeMark>,
    /// The mount that holds or will hold the dataset.
    pub mount: Mount,
    /// Which datasets, if any, the node found at the probed path.
    pub content: StorageContent,
    /// Whether the [`ACCEPT_FILE`] exists.
    pub is_accepted: bool,
    /// The mount points inside the dataset, relative to it, with a trailing slash.
    pub nested_mounts: Vec<String>,
}

/// The datasets at a path. An unmounted mount point has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StorageContent {
    /// No dataset was found.
    #[default]
    Nothing,
    /// The dataset does not exist, but its parent directory has other datasets.
    Neighbours,
    /// The dataset exists.
    Dataset,
}

/// The storage failure that ended an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageFault {
    /// The pinned version of an input cannot be read.
    Input(PinnedInput, StorageProblem),
    /// The dataset cannot be written, or is on another mount than the lease names.
    Output(StorageProblem),
}

/// Why a worker cannot use a path. The text follows "worker W cannot use PATH: ".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageProblem {
    /// The node's configuration does not allow the path. Holds the configuration key that would allow it.
    NotConfigured(String),
    /// The file, the object or the configured directory does not exist.
    Missing,
    /// The input has another size, time or entity tag.
    OtherVersion,
    /// Access is denied, or the file system is read-only.
    Denied(String),
    /// The path leads through a symbolic link that is not allowed.
    Link(String),
    /// The path cannot be that of a dataset.
    BadPath(String),
    /// Any other error of the storage.
    Io(String),
    /// A probe has not completed.
    Unresponsive,
    /// The mount has changed since the probe.
    Remounted,
    /// The worker sees different storage at the path than other nodes do. Holds the names of those nodes.
    Separate(String),
    /// The mount that earlier jobs wrote to is missing. Holds its mount point.
    Unmounted(String),
    /// Only one node sees this mount, and earlier jobs wrote to a different mount.
    Replaced,
    /// Only this worker has answered, and nothing shows that its storage is shared with other nodes.
    Unconfirmed,
    /// The worker finds other files at the path than the master did when it resolved the job's tables.
    OtherListing,
    /// The input was modified later than its pinned version.
    NewerVersion,
}

impl fmt::Display for StorageProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotConfigured(key) => write!(f, "it is not in {key:.40} of that worker"),
            Self::Missing => f.write_str("it does not exist there; check the mount"),
            Self::OtherVersion => f.write_str("it has another version there than at the master; check the mount"),
            Self::NewerVersion => {
                f.write_str("it has another version there than at the master, a newer one; check both mounts")
            }
            Self::Denied(reason) | Self::Link(reason) | Self::BadPath(reason) | Self::Io(reason) => {
                write!(f, "{reason:.400}")
            }
            Self::Unresponsive => f.write_str("the worker or its storage does not respond"),
            Self::Remounted => f.write_str("its mount changed while a shard was running"),
            Self::Separate(nodes) => write!(f, "it sees other storage there than {nodes:.200}; check the mount"),
            Self::Unmounted(point) => write!(f, "{point:.200} is not mounted, as it was for earlier jobs"),
            Self::Replaced => {
                f.write_str("it is not the storage that earlier jobs wrote to, and no second node confirms it")
            }
            Self::Unconfirmed => f.write_str("no second node confirms that its storage is the shared one"),
            Self::OtherListing => f.write_str("the master found other data there when it planned the job"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_paths_are_normalized() {
        assert_eq!(normalized_dir("//srv/./results//a/"), "/srv/results/a/");
        assert_eq!(normalized_dir("s3://lake/a/"), "s3://lake/a/");
    }
}
