//! The directory to which a process spills intermediate data.

use crate::config::WorkerConfig;
use nix::unistd::{AccessFlags, access};
use std::path::PathBuf;

fn is_writable(path: &PathBuf) -> bool {
    path.is_dir() && access(path, AccessFlags::W_OK).is_ok()
}

/// Returns a temporary directory that is not a `tmpfs`, where spilling would only take more memory.
pub fn temporary_directory_on_disk() -> Option<PathBuf> {
    #[cfg(target_os = "linux")]
    {
        use nix::sys::statfs::{TMPFS_MAGIC, statfs};
        let is_in_memory = |path: &PathBuf| statfs(path).is_ok_and(|mount| mount.filesystem_type() == TMPFS_MAGIC);
        if is_in_memory(&std::env::temp_dir()) {
            return Some("/var/tmp".into()).filter(|path| !is_in_memory(path) && is_writable(path));
        }
    }
    Some(std::env::temp_dir())
}

/// Returns `worker.spill_dir` if this process can write there. A client may share its configuration with the workers
/// of a cluster, without having their directory.
pub fn usable_spill_dir(config: &WorkerConfig) -> Option<PathBuf> {
    config.spill_dir.clone().filter(is_writable)
}

/// Returns the directory for the rows that a client sorts, and for the groups of its embedded master.
pub fn client_spill_directory(config: &WorkerConfig) -> PathBuf {
    usable_spill_dir(config).or_else(temporary_directory_on_disk).unwrap_or_else(std::env::temp_dir)
}
