//! Writes files into a directory that all nodes share.
//!
//! Tenants name the paths and may write to the directories, so the kernel resolves each path below its allowed directory,
//! as in [`crate::files`].

use crate::files::{SharedFileError, SharedFolders};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The permission bits that a file takes from its directory.
const FILE_BITS: u32 = 0o664;

/// The directory below which paths are resolved.
struct OutputRoot {
    directory: File,
    /// Whether it is a node that writes for a tenant. The node's umask would hide the files from that tenant, so they
    /// take the permissions of their directory.
    is_confined: bool,
}

impl SharedFolders {
    /// Durably writes a file, which appears complete or not at all, and creates missing directories. Both paths are
    /// absolute, and `temporary` is a unique name on the same file system.
    pub fn write(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> Result<(), SharedFileError> {
        let name = || path.display().to_string();
        let allowed = self.folder_of(path)?;
        let root = allowed.unwrap_or(Path::new("/"));
        let write = || {
            let within = |path| Path::strip_prefix(path, root).map_err(io::Error::other);
            let own = OutputRoot { directory: File::open(root)?, is_confined: allowed.is_some() };
            own.write(within(path)?, within(temporary)?, bytes)
        };
        write().map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EXDEV | Errno::ELOOP) => {
                SharedFileError::Link { path: name(), folder: root.display().to_string() }
            }
            _ => SharedFileError::Io { path: name(), error },
        })
    }
}

impl OutputRoot {
    fn write(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
        let ((directory, name), (staging, temporary)) = (self.parent_of(path)?, self.parent_of(temporary)?);
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let mut file = File::from(openat(&staging, temporary, flags, Mode::from_bits_truncate(0o666))?);
        let mut commit = || {
            self.inherit(&file, &directory, FILE_BITS)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            renameat(&staging, temporary, &directory, name)?;
            directory.sync_all()
        };
        // `quipu dataset clean` removes a temporary file that stays.
        commit().inspect_err(|_| _ = unlinkat(&staging, temporary, UnlinkatFlags::NoRemoveDir))
    }

    /// Opens or creates the directory of a relative path, and returns it with the last component.
    fn parent_of<'p>(&self, path: &'p Path) -> io::Result<(File, &'p Path)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = match self.open(parent) {
            Err(Errno::ENOENT) => self.create(parent)?,
            opened => opened?,
        };
        Ok((directory, name.as_ref()))
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let (parent, name) = self.parent_of(path)?;
        let is_new = match mkdirat(&parent, name, Mode::from_bits_truncate(0o777)) {
            Err(Errno::EEXIST) => false,
            made => made.map(|()| true)?,
        };
        let directory = self.open(path)?;
        if is_new {
            self.inherit(&directory, &parent, 0o3777)?;
        }
        parent.sync_all().map(|()| directory)
    }

    fn open(&self, path: &Path) -> nix::Result<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let path = Path::new(".").join(path);
        match self.is_confined {
            true => crate::files::open_beneath(&self.directory, &path, flags),
            false => openat(&self.directory, &path, flags, Mode::empty()).map(File::from),
        }
    }

    fn inherit(&self, file: &File, directory: &File, bits: u32) -> io::Result<()> {
        if !self.is_confined {
            return Ok(());
        }
        file.set_permissions(Permissions::from_mode(directory.metadata()?.permissions().mode() & bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn files_take_the_permissions_of_their_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o770)).unwrap();
        let (folders, file) = (SharedFolders::Below(vec![root.path().into()]), root.path().join("a/b/c.csv"));
        folders.write(&file, &root.path().join("a/_staging/1"), b"x").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&file), mode(&root.path().join("a/b"))), (0o660, 0o770));
        assert_eq!(fs::read(&file).unwrap(), b"x");
        assert_eq!(fs::read_dir(root.path().join("a/_staging")).unwrap().count(), 0);
    }

    #[test]
    fn nothing_is_written_outside_the_directory() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(&other, root.path().join("link")).unwrap();
        let folders = SharedFolders::Below(vec![root.path().into()]);
        for path in [root.path().join("link/new/a"), root.path().join("../a"), other.path().join("a")] {
            assert!(folders.write(&path, &root.path().join("1"), b"x").unwrap_err().is_refusal(), "{path:?}");
        }
        assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    }
}
