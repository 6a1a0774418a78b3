//! The location and version of a table's files.

use crate::dataset::{Dataset, PartLocation};
use serde::{Deserialize, Serialize};

/// Identifies one version of a file, consistently across all nodes that see the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FileVersion {
    /// The file's size in bytes.
    pub bytes: u64,
    /// The modification time in microseconds since the Unix epoch, a unit that a double holds exactly.
    pub modified_us: i64,
}

impl FileVersion {
    /// Returns the version of a file with this size and modification time, as `stat` reports them.
    pub fn from_stat(bytes: u64, seconds: i64, nanoseconds: i64) -> Self {
        Self { bytes, modified_us: seconds.saturating_mul(1_000_000).saturating_add(nanoseconds / 1_000) }
    }
}

/// The location of a table's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TableInput {
    /// A file that every executor can open by this path (embedded, or a shared directory).
    Shared {
        /// Absolute path.
        path: String,
        /// The file as it was when the job was submitted; the cluster sets it. A job never reads another version.
        #[serde(default)]
        version: Option<FileVersion>,
    },
    /// Bytes that the client has uploaded to the master.
    Uploaded {
        /// BLAKE3 of the bytes, in hexadecimal.
        digest: String,
    },
    /// Multiple files, or objects in object storage.
    Dataset(Dataset),
}

impl TableInput {
    /// Returns the digest of the upload that holds the table, if any.
    pub fn upload(&self) -> Option<&String> {
        match self {
            Self::Shared { .. } => None,
            Self::Uploaded { digest } => Some(digest),
            Self::Dataset(dataset) => dataset.upload.as_ref(),
        }
    }

    /// Returns the path and version of each file that nodes open directly.
    pub fn shared_files_mut(&mut self) -> Vec<(&str, &mut Option<FileVersion>)> {
        match self {
            Self::Shared { path, version } => vec![(path, version)],
            Self::Uploaded { .. } => Vec::new(),
            Self::Dataset(dataset) => {
                let files = dataset.parts.iter_mut().filter_map(|part| match &mut part.place {
                    PartLocation::Shared { path, version } => Some((path.as_str(), version)),
                    PartLocation::Uploaded { .. } | PartLocation::Object(_) => None,
                });
                files.collect()
            }
        }
    }
}
