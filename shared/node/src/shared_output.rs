//! Writes files into a directory that all nodes share.
//!
//! Tenants name the paths and may write to the directories, so the kernel resolves each path below its allowed directory,
//! as in [`crate::files`]. No link is followed, because one could lead to the directory of another namespace.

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
struct OutputRoot<'a> {
    path: &'a Path,
    directory: File,
    /// Whether it is a node that writes for a tenant. The node's umask would hide the files from that tenant, so they
    /// take the permissions of their directory.
    is_confined: bool,
}

impl SharedFolders {
    /// Durably writes a file, which appears complete or not at all, and creates missing directories. Both paths are
    /// absolute, and `temporary` is a unique name on the same file system.
    pub fn write(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> Result<(), SharedFileError> {
        self.in_root(path, |root| root.write(root.within(path)?, root.within(temporary)?, bytes))
    }

    /// Opens a file of an output for reading.
    pub fn open_output(&self, path: &Path) -> Result<File, SharedFileError> {
        self.in_root(path, |root| {
            let (parent, name) = split(root.within(path)?)?;
            Ok(open_in(&root.open(parent)?, name, OFlag::O_RDONLY)?)
        })
    }

    /// Opens or creates a file that serves only as a lock.
    pub fn open_lock(&self, path: &Path) -> Result<File, SharedFileError> {
        self.in_root(path, |root| {
            let (directory, name) = root.parent_of(root.within(path)?)?;
            let open = |flags| open_in(&directory, name, flags);
            match open(OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL) {
                Ok(file) => root.inherit(&file, &directory, FILE_BITS).map(|()| file),
                // Only NFS needs write access for a lock, and the file may be another user's.
                Err(Errno::EEXIST) => Ok(open(OFlag::O_WRONLY).or_else(|_| open(OFlag::O_RDONLY))?),
                Err(errno) => Err(errno.into()),
            }
        })
    }

    /// Removes a file of an output.
    pub fn remove(&self, path: &Path) -> Result<(), SharedFileError> {
        self.in_root(path, |root| {
            let (parent, name) = split(root.within(path)?)?;
            Ok(unlinkat(&root.open(parent)?, name, UnlinkatFlags::NoRemoveDir)?)
        })
    }

    /// Runs an operation in the allowed directory of `path`.
    fn in_root<T>(
        &self,
        path: &Path,
        operation: impl FnOnce(OutputRoot<'_>) -> io::Result<T>,
    ) -> Result<T, SharedFileError> {
        let name = || path.display().to_string();
        let allowed = self.folder_of(path)?;
        let (root, is_confined) = (allowed.unwrap_or(Path::new("/")), allowed.is_some());
        let done = File::open(root).and_then(|directory| operation(OutputRoot { path: root, directory, is_confined }));
        done.map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EXDEV | Errno::ELOOP) => {
                SharedFileError::OutputLink { path: name(), folder: root.display().to_string() }
            }
            _ => SharedFileError::Io { path: name(), error },
        })
    }
}

/// Returns the directory and the last component of a path.
fn split(path: &Path) -> io::Result<(&Path, &Path)> {
    Ok(path.parent().zip(path.file_name().map(Path::new)).ok_or(io::ErrorKind::InvalidInput)?)
}

/// Opens an entry of a directory. It follows no link, and does not wait for the other end of a pipe.
fn open_in(directory: &File, name: &Path, flags: OFlag) -> nix::Result<File> {
    let flags = flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    openat(directory, name, flags, Mode::from_bits_truncate(0o666)).map(File::from)
}

impl OutputRoot<'_> {
    fn within<'p>(&self, path: &'p Path) -> io::Result<&'p Path> {
        path.strip_prefix(self.path).map_err(io::Error::other)
    }

    fn write(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
        let ((directory, name), (staging, temporary)) = (self.parent_of(path)?, self.parent_of(temporary)?);
        let mut file = open_in(&staging, temporary, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL)?;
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
        let (parent, name) = split(path)?;
        let directory = match self.open(parent) {
            Err(Errno::ENOENT) => self.create(parent)?,
            opened => opened?,
        };
        Ok((directory, name))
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
            true => crate::files::open_beneath(&self.directory, &path, flags, false),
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
    fn no_operation_follows_a_link_to_a_neighbouring_directory() {
        let root = tempfile::tempdir().unwrap();
        let (folders, at) = (SharedFolders::Below(vec![root.path().into()]), |path| root.path().join(path));
        folders.write(&at("other/a"), &at("1"), b"x").unwrap();
        std::os::unix::fs::symlink("other", at("own")).unwrap();
        std::os::unix::fs::symlink("other/a", at("a")).unwrap();
        assert!(folders.write(&at("own/a"), &at("1"), b"y").unwrap_err().is_refusal());
        assert!(folders.remove(&at("own/a")).unwrap_err().is_refusal());
        for path in ["own/a", "a"] {
            assert!(folders.open_output(&at(path)).unwrap_err().is_refusal());
            assert!(folders.open_lock(&at(path)).unwrap_err().is_refusal());
        }
        assert_eq!(fs::read(at("other/a")).unwrap(), b"x");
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
