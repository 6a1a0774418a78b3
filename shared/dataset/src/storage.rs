//! Opens the parts of a table, restricted to the paths and URLs that this process's own configuration allows.

use crate::error::DatasetError;
use quipu_calc::table::TableError;
use quipu_calc::table::dataset::{PartBytes, PartOpener};
use quipu_node::config::LimitsConfig;
use quipu_node::files::{SharedDirs, SharedFileError};
use quipu_node::objects::{ObjectStores, is_url};
use quipu_spec::dataset::{PartLocation, TablePart};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The directories and object stores from which this process may read tables.
#[derive(Clone, Debug)]
pub struct SharedStorage {
    /// The directories from which tables may be read.
    pub folders: SharedDirs,
    /// The directories in which datasets may be written.
    pub output_folders: SharedDirs,
    /// The object store clients, with the URL prefixes that they may access.
    pub stores: Arc<ObjectStores>,
}

impl SharedStorage {
    /// Returns unrestricted storage, for a process that acts for its own user.
    pub fn for_user(limits: &LimitsConfig) -> Self {
        Self {
            folders: SharedDirs::Any,
            output_folders: SharedDirs::Any,
            stores: Arc::new(ObjectStores::for_user(limits)),
        }
    }

    /// An alias of [`Self::for_user`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn of_user(limits: &LimitsConfig) -> Self {
        Self::for_user(limits)
    }

    /// Returns whether reads are confined to the allowed directories, as they are on a node that acts for a tenant.
    pub fn is_confined(&self) -> bool {
        self.folders != SharedDirs::Any
    }

    /// Refuses a path or URL that may not be read, without accessing it.
    ///
    /// # Errors
    /// If `location` is outside the allowed directories and URL prefixes.
    pub fn check_input(&self, location: &str) -> Result<(), DatasetError> {
        if is_url(location) {
            let allowed = self.stores.inputs.check(location, "cluster.shared_urls");
            return allowed.map_err(|error| DatasetError::object(location, error));
        }
        self.folders.dir_of(Path::new(location)).map(drop).map_err(|error| DatasetError::read(location, error.into()))
    }
}

impl PartOpener for SharedStorage {
    fn open(&self, part: &TablePart, dir: Option<&str>) -> Result<PartBytes, TableError> {
        match &part.place {
            PartLocation::Shared { path, version } => {
                let file = self.folders.open(dir.map(Path::new), Path::new(path));
                PartBytes::from_file(file.map_err(SharedFileError::with_path)?, *version)
            }
            PartLocation::Object(object) => {
                self.stores.inputs.check(&object.url, "cluster.shared_urls of this worker").map_err(io::Error::from)?;
                Ok(PartBytes::Ranges(self.stores.open(object)))
            }
            PartLocation::Uploaded { .. } => Err(TableError::Parts("its bytes did not come with the shard".into())),
        }
    }
}
