//! Writes files into a directory that all nodes share.
//!
//! Tenants name the paths and may write to the directories, so the kernel resolves each path below its allowed
//! directory, as in [`crate::files`]. No symbolic link is followed, because a link could lead to the directory of
//! another namespace.

use crate::files::{MountId, SharedDirs, SharedFileError};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{Mode, fstatat, mkdirat};
use nix::unistd::{AccessFlags, UnlinkatFlags, faccessat, geteuid, unlinkat};
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The permission bits that a new file inherits from its directory.
const FILE_BITS: u32 = 0o664;
/// The mode bits that a new directory inherits from its parent.
const DIRECTORY_BITS: u32 = 0o2777;
const PUBLIC_WRITE_BIT: u32 = 0o002;
/// The mode bits of a group-shared directory: set-group-id, and write access for the group.
const SHARED_BITS: u32 = 0o2020;
const GROUP_BITS: u32 = 0o070;
/// In a directory with this bit, only root and the owners of the file or the directory may remove a file.
const STICKY_BIT: u32 = 0o1000;
const ROOT_USER: u32 = 0;

/// The directory below which paths are resolved.
struct OutputRoot<'a> {
    path: &'a Path,
    directory: File,
    /// Whether a node is writing on behalf of a tenant. New files then inherit their directory's permissions, because
    /// the node's umask would make them unreadable for the tenant. Otherwise new files inherit only the group bits, and
    /// only in a group-shared directory.
    is_confined: bool,
}

/// A file that is written under a temporary name. If it is dropped before it is committed, the file is removed.
pub struct StagedFile<'a> {
    dirs: &'a SharedDirs,
    file: File,
    path: PathBuf,
    temporary: PathBuf,
}

impl StagedFile<'_> {
    /// Starts the writeback of dirty pages, and frees clean ones, so that outputs do not evict inputs from the page
    /// cache.
    pub fn release_pages(&self) {
        #[cfg(target_os = "linux")]
        let _ = nix::fcntl::posix_fadvise(&self.file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }

    /// Syncs the files to disk, renames them to their final paths, and syncs their directories.
    pub fn commit_all(files: &[Self]) -> Result<(), SharedFileError> {
        // Run each step for all files before starting the next step, so that the files share the commits of the file
        // system's journal.
        let steps: [fn(&Self, OutputRoot<'_>) -> io::Result<()>; 3] = [
            |own, _| own.file.sync_all().map(|()| own.release_pages()),
            |own, root| root.rename(&own.temporary, &own.path),
            |own, root| root.entry(&own.path)?.0.sync_all(),
        ];
        for step in steps {
            files.iter().try_for_each(|own| own.dirs.in_root(&own.path, |root| step(own, root)))?;
        }
        Ok(())
    }
}

impl Drop for StagedFile<'_> {
    fn drop(&mut self) {
        // Ignore the error: after a commit the temporary file no longer exists, and `quipu dataset clean` removes any
        // leftover file.
        let _ = self.dirs.remove(&self.temporary);
    }
}

impl SharedDirs {
    /// Writes a file atomically and durably, and creates missing directories. Both paths are absolute, and `temporary`
    /// is a unique name on the same file system as `path`.
    pub fn write(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> Result<(), SharedFileError> {
        let staged = self.write_temporary(path, temporary, &[bytes])?;
        self.in_root(path, |root| {
            staged.file.sync_all()?;
            root.rename(temporary, path)?;
            root.entry(path)?.0.sync_all()
        })
    }

    /// Writes `bytes` to `temporary` like [`Self::write`], but does not sync or rename the file. The kernel writes
    /// the data to disk in the background.
    pub fn stage(&self, path: &Path, temporary: &Path, bytes: &[u8]) -> Result<StagedFile<'_>, SharedFileError> {
        self.stage_segments(path, temporary, &[bytes])
    }

    /// Like [`Self::stage`], for a file in consecutive segments.
    pub fn stage_segments(
        &self,
        path: &Path,
        temporary: &Path,
        segments: &[impl AsRef<[u8]>],
    ) -> Result<StagedFile<'_>, SharedFileError> {
        self.write_temporary(path, temporary, segments).inspect(StagedFile::release_pages)
    }

    fn write_temporary(
        &self,
        path: &Path,
        temporary: &Path,
        segments: &[impl AsRef<[u8]>],
    ) -> Result<StagedFile<'_>, SharedFileError> {
        self.in_root(path, |root| {
            let (directory, _) = root.parent_of(root.within(path)?)?;
            let (staging, name) = root.parent_of(root.within(temporary)?)?;
            let file = open_in(&staging, name, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL)?;
            let mut staged = StagedFile { dirs: self, file, path: path.into(), temporary: temporary.into() };
            root.inherit(&staged.file, &directory, FILE_BITS)?;
            segments.iter().try_for_each(|segment| staged.file.write_all(segment.as_ref()))?;
            Ok(staged)
        })
    }

    /// Creates the parent directory of `path` if it is missing, and checks that this process may write there.
    pub fn prepare_directory_of(&self, path: &Path) -> Result<(), SharedFileError> {
        self.in_root(path, |root| check_writable(&root.parent_of(root.within(path)?)?.0))
    }

    /// Returns the mount of the deepest existing directory above `path`.
    pub fn mount_above(&self, path: &Path) -> Result<MountId, SharedFileError> {
        self.in_root(path, |root| {
            let mut above = root.within(path)?.ancestors().skip(1).map(|path| root.open(path));
            MountId::new(&above.find(|opened| !matches!(opened, Err(Errno::ENOENT))).ok_or(Errno::ENOENT)??)
        })
    }

    /// Checks that a file exists, and that permissions allow this process to remove it.
    pub fn check_removable(&self, path: &Path) -> Result<(), SharedFileError> {
        self.in_root(path, |root| {
            let (directory, name) = root.entry(path)?;
            let owner = fstatat(&directory, name, AtFlags::AT_SYMLINK_NOFOLLOW)?.st_uid;
            let parent = directory.metadata()?;
            if parent.mode() & STICKY_BIT != 0 && ![ROOT_USER, owner, parent.uid()].contains(&geteuid().as_raw()) {
                return Err(Errno::EPERM.into());
            }
            check_writable(&directory)
        })
    }

    /// Renames a file, and creates missing directories. Call [`Self::sync_directory_of`] on `to` to make the rename
    /// durable.
    pub fn rename(&self, from: &Path, to: &Path) -> Result<(), SharedFileError> {
        self.in_root(to, |root| root.parent_of(root.within(to)?).and_then(|_| root.rename(from, to)))
    }

    /// Syncs the parent directory of `path`, so that its entries are durable.
    pub fn sync_directory_of(&self, path: &Path) -> Result<(), SharedFileError> {
        self.in_root(path, |root| root.entry(path)?.0.sync_all())
    }

    /// Opens an output file for reading.
    pub fn open_output(&self, path: &Path) -> Result<File, SharedFileError> {
        self.in_root(path, |root| {
            let (directory, name) = root.entry(path)?;
            Ok(open_in(&directory, name, OFlag::O_RDONLY)?)
        })
    }

    /// Opens or creates an empty file, which serves as a lock or a marker.
    pub fn open_lock(&self, path: &Path) -> Result<File, SharedFileError> {
        self.in_root(path, |root| {
            let (directory, name) = root.parent_of(root.within(path)?)?;
            let open = |flags| open_in(&directory, name, flags);
            match open(OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL) {
                Ok(file) => root.inherit(&file, &directory, FILE_BITS).map(|()| file),
                // Fall back to opening the file read-only, because it may belong to another user, and only NFS needs
                // write access for a lock.
                Err(Errno::EEXIST) => Ok(open(OFlag::O_WRONLY).or_else(|_| open(OFlag::O_RDONLY))?),
                Err(errno) => Err(errno.into()),
            }
        })
    }

    /// Removes an output file.
    pub fn remove(&self, path: &Path) -> Result<(), SharedFileError> {
        self.in_root(path, |root| {
            let (directory, name) = root.entry(path)?;
            Ok(unlinkat(&directory, name, UnlinkatFlags::NoRemoveDir)?)
        })
    }

    /// Opens the shared directory that contains `path`, and calls `operation` with it.
    fn in_root<T>(
        &self,
        path: &Path,
        operation: impl FnOnce(OutputRoot<'_>) -> io::Result<T>,
    ) -> Result<T, SharedFileError> {
        let name = || path.display().to_string();
        let allowed = self.dir_of(path)?;
        let (root, is_confined) = (allowed.unwrap_or(Path::new("/")), allowed.is_some());
        let done = File::open(root).and_then(|directory| operation(OutputRoot { path: root, directory, is_confined }));
        done.map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EXDEV | Errno::ELOOP) => {
                SharedFileError::OutputLink { path: name(), dir: root.display().to_string() }
            }
            _ => SharedFileError::Io { path: name(), error },
        })
    }
}

fn check_writable(directory: &File) -> io::Result<()> {
    Ok(faccessat(directory, ".", AccessFlags::W_OK | AccessFlags::X_OK, AtFlags::empty())?)
}

/// Returns the directory and the last component of a path.
fn split(path: &Path) -> io::Result<(&Path, &Path)> {
    Ok(path.parent().zip(path.file_name().map(Path::new)).ok_or(io::ErrorKind::InvalidInput)?)
}

/// Opens an entry of a directory, without following a link or blocking on a pipe.
fn open_in(directory: &File, name: &Path, flags: OFlag) -> nix::Result<File> {
    let flags = flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    openat(directory, name, flags, Mode::from_bits_truncate(0o666)).map(File::from)
}

impl OutputRoot<'_> {
    fn within<'p>(&self, path: &'p Path) -> io::Result<&'p Path> {
        path.strip_prefix(self.path).map_err(io::Error::other)
    }

    /// Opens the parent directory of an absolute path, which must exist. Returns the directory and the path's last
    /// component.
    fn entry<'p>(&self, path: &'p Path) -> io::Result<(File, &'p Path)> {
        let (parent, name) = split(self.within(path)?)?;
        Ok((self.open(parent)?, name))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let ((source, old_name), (target, new_name)) = (self.entry(from)?, self.entry(to)?);
        Ok(renameat(&source, old_name, &target, new_name)?)
    }

    /// Opens the parent directory of a relative path, creating it if needed. Returns the directory and the path's last
    /// component.
    fn parent_of<'p>(&self, path: &'p Path) -> io::Result<(File, &'p Path)> {
        let (parent, name) = split(path)?;
        let directory = match self.open(parent) {
            Err(Errno::ENOENT) => self.create(parent)?,
            opened => opened?,
        };
        Ok((directory, name))
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        // A path that leaves a missing directory does not create it.
        if path.ends_with("..") {
            return Err(io::ErrorKind::NotFound.into());
        }
        let (parent, name) = self.parent_of(path)?;
        let is_new = match mkdirat(&parent, name, Mode::from_bits_truncate(0o777)) {
            Err(Errno::EEXIST) => false,
            made => made.map(|()| true)?,
        };
        let directory = self.open(path)?;
        if is_new {
            // The sticky bit keeps other users from replacing the manifest. It is inherited only where everyone may
            // write.
            let is_public = parent.metadata()?.mode() & PUBLIC_WRITE_BIT != 0;
            self.inherit(&directory, &parent, DIRECTORY_BITS | if is_public { STICKY_BIT } else { 0 })?;
        }
        parent.sync_all().map(|()| directory)
    }

    fn open(&self, path: &Path) -> nix::Result<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let path = Path::new(".").join(path);
        if self.is_confined {
            crate::files::open_beneath(&self.directory, &path, flags, false)
        } else {
            openat(&self.directory, &path, flags, Mode::empty()).map(File::from)
        }
    }

    fn inherit(&self, file: &File, directory: &File, bits: u32) -> io::Result<()> {
        let around = directory.metadata()?.mode();
        if self.is_confined {
            return file.set_permissions(Permissions::from_mode(around & bits));
        }
        if around & SHARED_BITS == SHARED_BITS {
            // Ignore the error, because some file systems have one fixed mode for all files and refuse to change it.
            let _ =
                file.set_permissions(Permissions::from_mode(file.metadata()?.mode() | (around & bits & GROUP_BITS)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn files_inherit_directory_permissions() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o770)).unwrap();
        let (dirs, file) = (SharedDirs::Below(vec![root.path().into()]), root.path().join("a/b/c.csv"));
        dirs.write(&file, &root.path().join("a/_staging/1"), b"x").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&file), mode(&root.path().join("a/b"))), (0o660, 0o770));
        assert_eq!(fs::read(&file).unwrap(), b"x");
        assert_eq!(fs::read_dir(root.path().join("a/_staging")).unwrap().count(), 0);
    }

    #[test]
    fn directories_inherit_the_sticky_bit_only_if_everyone_may_write() {
        for (outer, inner) in [(0o3770, 0o2770), (0o1777, 0o1777)] {
            let root = tempfile::tempdir().unwrap();
            fs::set_permissions(&root, Permissions::from_mode(outer)).unwrap();
            SharedDirs::Below(vec![root.path().into()]).open_lock(&root.path().join("a/lock")).unwrap();
            assert_eq!(fs::metadata(root.path().join("a")).unwrap().mode() & 0o7777, inner);
        }
    }

    #[test]
    fn files_inherit_the_group_permissions_of_a_setgid_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o2770)).unwrap();
        let at = |path| root.path().join(path);
        SharedDirs::Any.write(&at("a/file"), &at("a/1"), b"x").unwrap();
        SharedDirs::Any.open_lock(&at("a/lock")).unwrap();
        let group_bits = ["a", "a/file", "a/lock"].map(|path| fs::metadata(at(path)).unwrap().mode() & 0o2070);
        assert_eq!(group_bits, [0o2070, 0o060, 0o060]);
    }

    #[test]
    fn uncommitted_staged_files_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let (dirs, at) = (SharedDirs::Any, |name| root.path().join(name));
        let staged = [("a", "1"), ("b", "2"), ("c", "3")]
            .map(|(name, temporary)| dirs.stage(&at(name), &at(temporary), name.as_bytes()).unwrap());
        assert!(!at("a").exists());
        StagedFile::commit_all(&staged[..2]).unwrap();
        drop(staged);
        assert_eq!(["a", "b"].map(|name| fs::read_to_string(at(name)).unwrap()), ["a", "b"]);
        assert_eq!(fs::read_dir(&root).unwrap().count(), 2);
    }

    #[test]
    fn commit_does_not_recreate_a_removed_output_directory() {
        let root = tempfile::tempdir().unwrap();
        let (dirs, output) = (SharedDirs::Any, root.path().join("out"));
        let staged = dirs.stage(&output.join("a"), &output.join("_staging/1"), b"x").unwrap();
        fs::remove_dir_all(&output).unwrap();
        assert!(StagedFile::commit_all(&[staged]).is_err());
        assert!(!output.exists());
    }

    #[test]
    fn operations_on_shared_output_do_not_follow_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let (dirs, at) = (SharedDirs::Below(vec![root.path().into()]), |path| root.path().join(path));
        dirs.write(&at("other/a"), &at("1"), b"x").unwrap();
        std::os::unix::fs::symlink("other", at("own")).unwrap();
        std::os::unix::fs::symlink("other/a", at("a")).unwrap();
        assert!(dirs.write(&at("own/a"), &at("1"), b"y").unwrap_err().is_refusal());
        assert!(dirs.remove(&at("own/a")).unwrap_err().is_refusal());
        for path in ["own/a", "a"] {
            assert!(dirs.open_output(&at(path)).unwrap_err().is_refusal());
            assert!(dirs.open_lock(&at(path)).unwrap_err().is_refusal());
        }
        assert_eq!(fs::read(at("other/a")).unwrap(), b"x");
    }

    #[test]
    fn writes_cannot_escape_the_shared_directory() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(&other, root.path().join("link")).unwrap();
        let dirs = SharedDirs::Below(vec![root.path().into()]);
        for path in [root.path().join("link/new/a"), root.path().join("../a"), other.path().join("a")] {
            assert!(dirs.write(&path, &root.path().join("1"), b"x").unwrap_err().is_refusal(), "{path:?}");
        }
        assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    }

    /// Users of `quipu` reach these methods through `SharedStorage`. The release fixtures cannot name their type.
    #[test]
    fn released_methods_keep_their_signatures() {
        type Outcome<T> = Result<T, SharedFileError>;
        let _: for<'a> fn(&'a SharedDirs, &Path, &Path, &[u8]) -> Outcome<StagedFile<'a>> = SharedDirs::stage;
        let _: for<'a> fn(&'a SharedDirs, &Path) -> Outcome<Option<&'a Path>> = SharedDirs::folder_of;
    }
}
