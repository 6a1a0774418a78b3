//! Tables on a file system that all nodes share: which paths may be read, and how they are opened.
//!
//! Tenants choose the paths, and may write to the directories. So every time a file is opened, the kernel resolves its
//! path relative to the shared directory, and refuses a symbolic link that leads out of that directory, even if
//! directory entries are swapped concurrently.

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Where tables may be opened by their paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedDirs {
    /// Any path that this process may read. An embedded cluster reads with its user's permissions.
    Any,
    /// Only paths below these directories.
    Below(Vec<PathBuf>),
}

/// Why a file can't be opened by its path.
#[derive(Debug, thiserror::Error)]
pub enum SharedFileError {
    /// No directory is shared with the caller.
    #[error("no directory is shared (cluster.shared_paths), so {path} can't be opened by its path")]
    Off { path: String },
    /// The file is outside all shared directories.
    #[error("{path} is not in a shared directory; the shared directories are {dirs}")]
    Outside { path: String, dirs: String },
    /// A component of the path is a symbolic link that escapes the shared directory.
    #[error(
        "{path} leaves {dir} through a symbolic link; links in a shared directory must be relative and stay within it"
    )]
    Link { path: String, dir: String },
    /// A component of an output's path is a symbolic link.
    #[error("{path} has a symbolic link below {dir}; workers do not write through links")]
    OutputLink { path: String, dir: String },
    #[error("{path} is not a file")]
    NoFile { path: String },
    #[error("open {path}: {error}")]
    Io { path: String, error: io::Error },
}

impl SharedFileError {
    /// Whether the path is forbidden, as opposed to missing or unreadable.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Off { .. } | Self::Outside { .. } | Self::Link { .. } | Self::OutputLink { .. })
    }

    /// Converts to an I/O error that keeps the path in its message, and whose kind shows if the file is missing.
    pub fn with_path(self) -> io::Error {
        let is_missing = matches!(&self, Self::Io { error, .. } if error.kind() == io::ErrorKind::NotFound);
        io::Error::new(if is_missing { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, self)
    }
}

/// Identifies a mount within this process. A file can be renamed only between directories with equal IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountId {
    device: u64,
    /// The first field of the mount's line in `/proc/self/mountinfo`. It distinguishes bind mounts of one device.
    pub(crate) number: Option<String>,
}

impl MountId {
    pub(crate) fn new(directory: &File) -> io::Result<Self> {
        let facts = fs::read_to_string(format!("/proc/self/fdinfo/{}", directory.as_raw_fd())).unwrap_or_default();
        let number = facts.lines().find_map(|line| Some(line.strip_prefix("mnt_id:")?.trim().to_owned()));
        Ok(Self { device: directory.metadata()?.dev(), number })
    }
}

impl From<SharedFileError> for io::Error {
    fn from(error: SharedFileError) -> Self {
        match error {
            SharedFileError::Io { error, .. } => error,
            refused => Self::new(io::ErrorKind::PermissionDenied, refused),
        }
    }
}

impl SharedDirs {
    /// Returns the shared directory that confines `path`, or `None` if any path is allowed.
    pub fn dir_of(&self, path: &Path) -> Result<Option<&Path>, SharedFileError> {
        let Self::Below(dirs) = self else { return Ok(None) };
        if dirs.is_empty() {
            return Err(SharedFileError::Off { path: path.display().to_string() });
        }
        let is_plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
        let around = dirs.iter().filter(|dir| is_plain && path.starts_with(dir));
        // If shared directories are nested, choose the outermost, so that a symbolic link may lead from an inner shared
        // directory into an enclosing one.
        around.min_by_key(|dir| dir.components().count()).map(|dir| Some(&**dir)).ok_or_else(|| {
            let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
            SharedFileError::Outside { path: path.display().to_string(), dirs: dirs.join(", ") }
        })
    }

    /// An alias of [`Self::dir_of`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn folder_of(&self, path: &Path) -> Result<Option<&Path>, SharedFileError> {
        self.dir_of(path)
    }

    /// Opens a file below a shared directory. `dir` is the directory to which another node confined the file. It is
    /// used only if it lies within this node's own shared directory.
    pub fn open(&self, dir: Option<&Path>, path: &Path) -> Result<File, SharedFileError> {
        match self.dir_of(path)? {
            Some(own) => open_below(dir.filter(|dir| dir.starts_with(own)).unwrap_or(own), path),
            None => File::open(path).map_err(|error| SharedFileError::Io { path: path.display().to_string(), error }),
        }
    }

    /// Returns the metadata of a file or directory below a shared directory. Follows symbolic links that stay within
    /// the shared directory.
    pub fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        match self.dir_of(path)? {
            Some(dir) => open_entry_below(dir, path)?.metadata(),
            None => fs::metadata(path),
        }
    }

    /// Returns up to `count_max` entries of a directory below a shared directory. Entries that are links are not
    /// followed.
    pub fn read_dir(&self, path: &Path, count_max: usize) -> io::Result<Vec<(OsString, Metadata)>> {
        let directory = self.dir_of(path)?.map(|dir| open_entry_below(dir, path)).transpose()?;
        // List the directory through its open descriptor, because the path could be redirected after it was checked.
        let opened =
            directory.as_ref().map(|directory| PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())));
        let mut entries = Vec::new();
        for entry in fs::read_dir(opened.as_deref().unwrap_or(path))?.take(count_max) {
            let entry = entry?;
            // A stale handle may be that of a file that was replaced rather than removed.
            match retry_revalidated(&entry.path(), || entry.metadata()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                metadata => entries.push((entry.file_name(), metadata?)),
            }
        }
        Ok(entries)
    }
}

/// Forces a network file system to look up an absolute path on its server again, without modifying any file. Otherwise
/// its cache may, for up to a minute, report a file as missing that another machine has created, or open a file that
/// was replaced.
pub fn revalidate(path: &Path) {
    let Some(parent) = path.parent() else { return };
    // Open the parent directory. NFS then checks the directory's attributes, and drops its cached entries if the
    // directory has changed.
    let open_parent =
        || nix::fcntl::open(parent, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty());
    if matches!(open_parent(), Err(Errno::ENOENT | Errno::ESTALE)) {
        revalidate(parent);
        let _ = open_parent();
    }
    // Attempt to create a hard link at `path`, because FUSE bypasses its cache when it looks up a name that is about to
    // be created. The call creates nothing, because a hard link to a directory always fails.
    let _ = std::fs::hard_link("/", path.components().as_path());
}

/// Calls `open`, which expects one version of the file at `path`. After an error, [revalidates](revalidate) the path and
/// calls it once more.
pub fn retry_revalidated<T, E>(path: &Path, open: impl Fn() -> Result<T, E>) -> Result<T, E> {
    open().or_else(|_| {
        revalidate(path);
        open()
    })
}

/// Opens a file for reading, provided that the path and all its links stay below `dir`.
pub fn open_below(dir: &Path, path: &Path) -> Result<File, SharedFileError> {
    let name = || path.display().to_string();
    let file = open_entry_below(dir, path)?;
    let metadata = file.metadata().map_err(|error| SharedFileError::Io { path: name(), error })?;
    if metadata.is_file() { Ok(file) } else { Err(SharedFileError::NoFile { path: name() }) }
}

/// Like [`open_below`], for a file of any type.
fn open_entry_below(dir: &Path, path: &Path) -> Result<File, SharedFileError> {
    let name = || path.display().to_string();
    let within = path
        .strip_prefix(dir)
        .map_err(|_| SharedFileError::Outside { path: name(), dirs: dir.display().to_string() })?;
    let within = if within.as_os_str().is_empty() { Path::new(".") } else { within };
    let top = File::open(dir).map_err(|error| SharedFileError::Io { path: dir.display().to_string(), error })?;
    // Use `O_NONBLOCK`, so that opening a named pipe without a writer does not block the thread.
    let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let mut opened = open_beneath(&top, within, flags, true);
    if matches!(opened, Err(Errno::ENOENT | Errno::ESTALE)) {
        revalidate(path);
        opened = open_beneath(&top, within, flags, true);
    }
    opened.map_err(|errno| match errno {
        Errno::EXDEV | Errno::ELOOP => SharedFileError::Link { path: name(), dir: dir.display().to_string() },
        errno => SharedFileError::Io { path: name(), error: errno.into() },
    })
}

/// Opens a path relative to `directory`, and fails if a symbolic link leads out of `directory`. If `follows_links` is
/// false, every symbolic link is refused.
#[cfg(target_os = "linux")]
pub(crate) fn open_beneath(directory: &File, path: &Path, flags: OFlag, follows_links: bool) -> nix::Result<File> {
    use nix::fcntl::{OpenHow, ResolveFlag, openat2};
    let links = if follows_links { ResolveFlag::RESOLVE_NO_MAGICLINKS } else { ResolveFlag::RESOLVE_NO_SYMLINKS };
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_BENEATH | links);
    openat2(directory, path, how).map(File::from)
}

/// Always fails. This stub is enough, because only nodes confine paths, and nodes run on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn open_beneath(_: &File, _: &Path, _: OFlag, _: bool) -> nix::Result<File> {
    Err(Errno::ENOSYS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Read;
    use std::os::unix::fs::symlink;

    fn text(file: Result<File, SharedFileError>) -> Result<String, SharedFileError> {
        let mut text = String::new();
        file?.read_to_string(&mut text).unwrap();
        Ok(text)
    }

    #[test]
    fn symlinks_cannot_escape_a_shared_directory() {
        let temporary = tempfile::tempdir().unwrap();
        let (shared, secret) = (temporary.path().join("shared"), temporary.path().join("secret"));
        fs::create_dir_all(shared.join("days/1")).unwrap();
        fs::write(&secret, "secret").unwrap();
        fs::write(shared.join("days/1/a.csv"), "a").unwrap();
        symlink("days/1", shared.join("latest")).unwrap();
        symlink("../../secret", shared.join("days/out")).unwrap();
        symlink(&secret, shared.join("absolute")).unwrap();
        symlink("../..", shared.join("days/up")).unwrap();
        symlink("loop", shared.join("loop")).unwrap();
        let dirs = SharedDirs::Below(vec![shared.clone()]);
        let open = |name: &str| {
            let path = shared.join(name);
            let dir = dirs.dir_of(&path)?.map(Path::to_owned);
            text(dirs.open(dir.as_deref(), &path))
        };
        assert_eq!(open("days/1/a.csv").unwrap(), "a");
        assert_eq!(open("latest/a.csv").unwrap(), "a");
        for out in ["days/out", "absolute", "days/up/secret", "loop"] {
            assert!(matches!(open(out), Err(SharedFileError::Link { .. })), "{out}: {:?}", open(out));
        }
        for dots in ["../secret", "days/../../secret", "days/../days/1/a.csv"] {
            assert!(matches!(open(dots), Err(SharedFileError::Outside { .. })), "{dots}: {:?}", open(dots));
        }
        assert!(matches!(open("days"), Err(SharedFileError::NoFile { .. })));
        assert!(matches!(open("missing"), Err(SharedFileError::Io { .. })));
        nix::unistd::mkfifo(&shared.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(matches!(open("pipe"), Err(SharedFileError::NoFile { .. })), "opening does not wait for a writer");
    }

    #[test]
    fn peer_cannot_grant_access_outside_the_shared_directories() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("a.csv");
        fs::write(&file, "a").unwrap();
        let (own, none) = (SharedDirs::Below(vec![temporary.path().join("shared")]), SharedDirs::Below(Vec::new()));
        for dir in [None, Some(temporary.path()), Some(Path::new("/"))] {
            assert!(own.open(dir, &file).is_err_and(|error| error.is_refusal()));
            assert!(none.open(dir, &file).is_err_and(|error| error.is_refusal()));
        }
        assert_eq!(text(SharedDirs::Any.open(None, &file)).unwrap(), "a");
    }

    #[test]
    fn revalidating_a_missing_path_creates_no_file() {
        let temporary = tempfile::tempdir().unwrap();
        revalidate(&temporary.path().join("a/b/c"));
        assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);
    }

    #[test]
    fn shared_directories_match_only_whole_path_components() {
        let dirs = SharedDirs::Below(vec!["/data/a".into(), "/data/a/b".into()]);
        assert_eq!(dirs.dir_of(Path::new("/data/a/b/c")).unwrap(), Some(Path::new("/data/a")));
        for other in ["/data/ab/c", "/data", "data/a/c", "/data/a/../b"] {
            assert!(dirs.dir_of(Path::new(other)).is_err(), "{other}");
        }
    }
}
