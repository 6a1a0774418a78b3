//! A table in many files: a dataset, and its parts.

use crate::job::FileVersion;
use serde::{Deserialize, Serialize};
use std::{fmt, io};

/// Files of one form whose rows follow each other. Their columns are found by name; one that a part lacks is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dataset {
    /// In the order of their rows; at most `limits.table_files_max`.
    pub parts: Vec<TablePart>,
    /// Digest of the upload that holds the uploaded parts, one behind the other.
    #[serde(default)]
    pub upload: Option<String>,
}

/// One file of a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TablePart {
    /// As messages name it.
    pub name: String,
    /// Where its bytes are.
    pub place: PartPlace,
    /// What the last columns of the schema hold in all its rows, as text: the values of partitions, the file's name.
    #[serde(default)]
    pub values: Vec<Option<String>>,
    /// Whether it is a copy with other lines than the named file has; messages then name its rows.
    #[serde(default)]
    pub rewritten: bool,
}

/// Where the bytes of a part are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PartPlace {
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
        /// The first of them.
        offset: u64,
        /// How many.
        bytes: u64,
    },
    /// An object that nodes read from its store.
    Object(PinnedObject),
}

/// One version of an object in a store. No other one is read.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PinnedObject {
    /// `s3://`, `gs://`, `az://`, `http://` or `https://`, without credentials.
    pub url: String,
    /// Its length.
    pub bytes: u64,
    /// Its entity tag.
    pub etag: String,
}

/// Bytes that are no file of this machine. Readers of tables take them so, and need to know no store.
pub trait ByteRanges: fmt::Debug + Send + Sync {
    /// How many there are.
    fn bytes(&self) -> u64;

    /// Exactly these bytes; blocks.
    ///
    /// # Errors
    /// They can't be read.
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;

    /// Whether a read has found another version in their place.
    fn has_changed(&self) -> bool {
        false
    }

    /// Why a read has failed, if one has: a decoder takes that for damage of its file.
    fn failure(&self) -> Option<io::Error> {
        None
    }
}
