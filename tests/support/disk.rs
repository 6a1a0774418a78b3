//! Small in-memory file systems that a test can fill. Mounting them needs root.

use super::{START_TIMEOUT, wait_for};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A tmpfs that is unmounted on drop.
pub(crate) struct SmallDisk {
    pub path: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs at `disk` in `dir`. Returns `None` if this user may not mount.
    pub(crate) fn mount(dir: &Path, size: &str) -> Option<Self> {
        let path = dir.join("disk");
        fs::create_dir(&path).expect("a directory");
        let options = format!("size={size}");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&path).status();
        if nix::unistd::geteuid().is_root() && mounted.is_ok_and(|status| status.success()) {
            return Some(Self { path });
        }
        eprintln!("skipped: mounting a file system needs root");
        None
    }

    pub(crate) fn remount(&self, option: &str) {
        let output = self.try_remount(option);
        assert!(output.status.success(), "{option}: {output:?}");
    }

    fn try_remount(&self, option: &str) -> Output {
        Command::new("mount").args(["-o", &format!("remount,{option}")]).arg(&self.path).output().expect("mount")
    }

    /// Resizes the file system so that `bytes` are free.
    pub(crate) fn leave(&self, bytes: u64) {
        // Retry, because a size below the used space is refused, and a master may write before the remount.
        wait_for("a smaller disk", START_TIMEOUT, || {
            let disk = nix::sys::statvfs::statvfs(&self.path).expect("a disk");
            let used = (disk.blocks() - disk.blocks_free()) * disk.fragment_size();
            self.try_remount(&format!("size={}", used + bytes)).status.success().then_some(())
        });
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
    }
}
