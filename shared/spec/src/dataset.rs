//! A table in many files: a dataset, its parts, and how workers write a dataset.

use crate::job::{FileVersion, JobKind, JobSpec, TableInput};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

/// The value of a null partition in its directory's name, as Hive writes it.
pub const NO_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";
/// The default number of rows in a file of a dataset, and the maximum for files that workers write.
pub const FILE_ROWS: u64 = 1 << 20;

/// Files of one format whose rows are concatenated. Columns are matched by name; one that a part lacks is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dataset {
    /// The files in row order; at most `limits.table_files_max`.
    pub parts: Vec<TablePart>,
    /// Digest of the upload that holds the uploaded parts, concatenated.
    #[serde(default)]
    pub upload: Option<String>,
}

/// One file of a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TablePart {
    /// The file's name in messages.
    pub name: String,
    /// The location of the file's bytes.
    pub place: PartLocation,
    /// Constant values of the schema's last columns, as text: the partition values and the file's name.
    #[serde(default)]
    pub values: Vec<Option<String>>,
    /// Whether the part is a rewritten copy whose lines differ from the named file's. Messages then give row numbers.
    #[serde(default)]
    pub rewritten: bool,
    /// The row count, if this process has read the file's footer. It is neither sent nor stored.
    #[serde(skip)]
    pub counted: Option<CountedRows>,
}

/// The number of rows in one version of a columnar file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountedRows {
    /// The version whose footer was read.
    pub version: FileVersion,
    /// The footer's row count.
    pub rows: u64,
}

/// The location of a part's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", schema(as = PartPlace))]
pub enum PartLocation {
    /// A file that every node can open by this path.
    Shared {
        /// Absolute path.
        path: String,
        /// The file as it was when the job was submitted; the cluster sets it.
        #[serde(default)]
        version: Option<FileVersion>,
    },
    /// Bytes of the dataset's upload.
    Uploaded {
        /// Offset of the first byte.
        offset: u64,
        /// Length in bytes.
        bytes: u64,
    },
    /// An object that nodes read from object storage.
    Object(PinnedObject),
}

/// One version of an object in object storage. No other version is read.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PinnedObject {
    /// `s3://`, `gs://`, `az://`, `http://` or `https://`, without credentials.
    pub url: String,
    /// The object's size in bytes.
    pub bytes: u64,
    /// The object's entity tag.
    pub etag: String,
}

/// A shared directory, or one in object storage, into which workers write a job's rows or groups, in separate files for
/// each shard. The job's result is then one line of JSON per shard that names its files. They are committed once they are
/// in the directory's manifest. If the job has a `commit`, a worker adds them, and they are hidden until then. Otherwise they
/// are visible at once, and the client adds them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetSink {
    /// The directory's absolute path or URL, with a trailing slash. An operator must allow it.
    pub folder: String,
    /// The run id: 32 hexadecimal digits that are part of each file's name and unique to the job. If a worker commits,
    /// omit it: the master chooses one.
    #[serde(default)]
    pub run: String,
    /// Output columns that partition the rows into directories `NAME=VALUE`.
    #[serde(default)]
    pub partition_by: Vec<String>,
    /// Input rows per shard, rounded up to whole blocks or row groups; at most 1,048,576. By default, as many as are
    /// expected to take 16 MiB. For groups and sorted rows, the approximate number in each file.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_048_576))]
    pub file_rows: Option<u64>,
    /// The name of the Parquet codec; Snappy by default.
    #[serde(default)]
    pub compression: Option<String>,
}

/// How the files that workers wrote are added to their dataset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetCommit {
    /// What happens to an existing dataset.
    #[serde(default)]
    pub mode: CommitMode,
    /// Accept an object store without conditional writes, in which one of two concurrent runs can be lost.
    #[serde(default)]
    pub unsafe_commit: bool,
    /// The client commits after the job has succeeded, as earlier releases do. A worker commits only the job's retries.
    #[serde(default)]
    pub by_client: bool,
    /// Fail the job instead of committing if a row has failed or a result is an estimate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
}

/// What happens to an existing dataset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CommitMode {
    /// The job fails.
    #[default]
    Create,
    /// The files are added to the dataset.
    Append,
    /// The dataset is replaced.
    Overwrite,
    /// The partitions to which the job writes rows are replaced, and the others stay.
    #[serde(rename = "overwrite_partitions")]
    OverwritePartitions,
}

impl CommitMode {
    /// Returns whether the commit can remove rows.
    pub fn replaces_rows(self) -> bool {
        matches!(self, Self::Overwrite | Self::OverwritePartitions)
    }
}

/// What a job has read of the dataset that it overwrites. Its commit is refused if that has changed since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetRead {
    /// Ids of runs in the manifest. It is a conflict if one was overwritten, or if a run after all of them has added rows.
    pub runs: BTreeSet<String>,
    /// Directories such as `day=1/`. If there are any, added rows conflict only in these and in those that the job replaces.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub partitions: BTreeSet<String>,
    /// Patterns that selected no file of the dataset. It is a conflict if one now selects rows. If there are any and
    /// `runs` is empty, nothing else conflicts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub patterns: BTreeSet<DatasetPattern>,
}

/// A pattern with which a job has listed a dataset, or a directory above it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetPattern {
    /// The pattern, relative to that directory.
    pub glob: String,
    /// The path from that directory to the dataset, with a trailing slash unless it is empty.
    pub prefix: String,
}

impl DatasetRead {
    /// Returns whether the job has only searched the dataset, and has found no file in it.
    pub fn is_search(&self) -> bool {
        self.runs.is_empty() && !self.patterns.is_empty()
    }

    /// Returns what a job reads of the dataset in `dir`, judging by the paths and URLs in its spec.
    pub fn from_job(spec: &JobSpec, dir: &str) -> Option<Self> {
        let mut paths = Vec::from_iter(spec.lookups.values().filter_map(|lookup| lookup.table.path.as_ref()));
        match &spec.kind {
            JobKind::Map { input: TableInput::Shared { path, .. }, .. } => paths.push(path),
            JobKind::Map { input: TableInput::Dataset(dataset), .. } => {
                paths.extend(dataset.parts.iter().filter_map(|part| match &part.place {
                    PartLocation::Shared { path, .. } => Some(path),
                    PartLocation::Object(object) => Some(&object.url),
                    PartLocation::Uploaded { .. } => None,
                }));
            }
            _ => {}
        }
        Self::from_paths(paths.into_iter().filter_map(|path| path.strip_prefix(dir)))
    }

    /// Returns what a job reads of a dataset in which its files have these relative paths, if runs wrote any of them.
    pub fn from_paths<'p>(paths: impl Iterator<Item = &'p str>) -> Option<Self> {
        let mut read = Self::default();
        for path in paths {
            if let Some(run) = run_of(path) {
                read.runs.insert(run.to_owned());
                read.partitions.insert(directory_of(path).to_owned());
            }
        }
        (!read.runs.is_empty()).then_some(read)
    }
}

/// Returns the directory of a path or URL with its trailing slash, or an empty string for a bare name.
pub fn directory_of(path: &str) -> &str {
    &path[..path.trim_end_matches('/').rfind('/').map_or(0, |slash| slash + 1)]
}

/// Returns the id of the run that wrote a file, whose name is then `quipu-RUN-..`.
pub fn run_of(path: &str) -> Option<&str> {
    let (run, _) = path.rsplit('/').next()?.strip_prefix("quipu-")?.split_once('-')?;
    (run.len() == 32 && run.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(run)
}

/// Formats the id of a run. Ids sort by time, so the rows of later runs are read later.
pub fn run_id(unix_ms: u64, random: u128) -> String {
    format!("{unix_ms:012x}{:020x}", random >> 48)
}

/// The files that a worker has written for one shard. This is one line of the result of a job with a [`DatasetSink`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFiles {
    /// The files, in row order within each partition.
    pub files: Vec<DatasetFile>,
    /// The Arrow type of each column, for Parquet files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub types: BTreeMap<String, String>,
    /// The aggregates in the files that are estimates.
    #[serde(default, skip_serializing_if = "crate::job::ResultEstimates::is_empty")]
    pub estimates: crate::job::ResultEstimates,
}

/// A file that was written into a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetFile {
    /// The path relative to the dataset's directory.
    pub path: String,
    /// The number of rows.
    pub rows: u64,
    /// The file's size in bytes.
    pub bytes: u64,
    /// The file's digest, in hexadecimal.
    pub blake3: String,
}

/// Random access to bytes that are not a local file. It keeps table readers independent of object stores.
pub trait ByteRanges: fmt::Debug + Send + Sync {
    /// Returns the total size in bytes.
    fn bytes(&self) -> u64;

    /// Reads exactly `len` bytes at `offset`, blocking the thread.
    ///
    /// # Errors
    /// Fails if the bytes cannot be read.
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;

    /// Returns whether a read has found that the source was replaced by another version.
    fn has_changed(&self) -> bool {
        false
    }

    /// Returns the error of a failed read, if any. Decoders would misreport such a failure as a damaged file.
    fn failure(&self) -> Option<io::Error> {
        None
    }
}
