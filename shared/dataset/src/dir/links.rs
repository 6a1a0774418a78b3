//! Partitions that are symbolic links. A copy of the dataset may share a link's target, so an overwrite that empties
//! the partition removes the link and not the files. A marker in `_quipu/` lets any process do so after the commit.

use super::layout::{is_final_path, private_path};
use super::{COMMIT_TRIES_MAX, DatasetDir, Manifest, back_off};
use crate::error::DatasetError;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quipu_spec::dataset::run_of;
use std::path::Path;

const UNLINK: &str = "unlink-";

impl DatasetDir {
    /// Returns whether `directory` is a link below which `manifest` lists no file.
    fn is_unused_link(&self, directory: &str, manifest: &Manifest) -> bool {
        Path::new(&self.at(directory)).is_symlink()
            && !manifest.paths().any(|path| Path::new(path).starts_with(directory))
    }

    /// Marks a link above the file `path` for removal, if `new` does not use it. Returns whether there is one.
    pub(super) fn mark_unused_link(&self, path: &str, new: &Manifest, run: &str) -> Result<bool, DatasetError> {
        let mut above = path.match_indices('/').map(|(slash, _)| &path[..slash]);
        let Some(link) = above.find(|directory| self.is_unused_link(directory, new)) else { return Ok(false) };
        self.check_removable(link)?;
        let name = format!("{UNLINK}{}", utf8_percent_encode(link, NON_ALPHANUMERIC));
        self.mark(&private_path(run, &name)).map(|()| true)
    }

    /// Removes the link that the private file `marker` names, if it is the marker of a committed run.
    pub(super) fn remove_marked_link(&self, marker: &str, manifest: &Manifest) -> Result<(), DatasetError> {
        let Some((run, (_, name))) = run_of(marker).zip(marker.split_once(UNLINK)) else { return Ok(()) };
        let link = percent_decode_str(name).decode_utf8_lossy();
        // The marker's name is untrusted, and must be that of a partition.
        if !manifest.has_committed(run) || !is_final_path(&format!("{link}/quipu-{run}-")) {
            return Ok(());
        }
        for tries in 0..COMMIT_TRIES_MAX {
            back_off(tries);
            // The lock keeps other runs from committing files below the link meanwhile.
            let Some(_lock) = self.lock()? else { continue };
            let is_unused = self.is_unused_link(&link, &self.manifest()?.manifest);
            let removed = if is_unused { self.on_disk(&link, |dirs, path| dirs.remove(path)) } else { Ok(()) };
            return removed.map_err(|error| DatasetError::write(&self.at(&link), error));
        }
        Err(DatasetError::Contended { root: self.root.clone() })
    }
}
