//! The storage that a cluster shares with its clients.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The directories and URLs that the jobs of a namespace may read and write directly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NamespaceStorage {
    /// Directories whose files nodes read in place.
    pub shared_paths: Vec<String>,
    /// Prefixes of URLs that nodes read.
    pub shared_urls: Vec<String>,
    /// Directories in which workers write datasets.
    pub output_paths: Vec<String>,
    /// Prefixes of URLs below which workers write datasets.
    pub output_urls: Vec<String>,
}

/// An accepted upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upload {
    /// BLAKE3 of the bytes, in hexadecimal.
    pub digest: String,
    /// The upload's size in bytes.
    pub bytes: u64,
}
