//! Probes the directory of a dataset, which may not exist yet. Like writes to the directory, probes follow no symbolic
//! links.

use super::{MANIFEST, PRIVATE_DIRECTORY, file_problem, io_problem, mounts};
use crate::files::{SharedDirs, SharedFileError, open_beneath, revalidate};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use quipu_spec::storage::{Mount, StorageContent, StorageProblem};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Maximum number of a directory's entries that are searched for other datasets.
const NEIGHBOURS_MAX: usize = 32;
/// The maximum number of attempts to create a probe's marker file. Retries are needed because another job may remove
/// the file's directory concurrently.
const MARK_TRIES: u32 = 3;

/// Returns the path of a probe's marker file, `levels_up` directories above the dataset's `_quipu/`.
pub(super) fn mark_path(dir: &str, levels_up: u32, name: &str) -> Option<PathBuf> {
    Some(Path::new(dir).join(PRIVATE_DIRECTORY).ancestors().nth(levels_up as usize)?.join(name))
}

/// The deepest existing directory on the path to a dataset's `_quipu/`.
pub(super) struct OutputDirectory<'a> {
    dir: &'a str,
    root_path: &'a Path,
    root: File,
    path: PathBuf,
    directory: File,
    levels_up: u32,
}

impl<'a> OutputDirectory<'a> {
    pub(super) fn open(allowed: &'a SharedDirs, dir: &'a str) -> Result<Self, StorageProblem> {
        let root_path = allowed.dir_of(Path::new(dir));
        let root_path = root_path.map_err(|error| file_problem(error, "cluster.output_paths"))?;
        let root_path = root_path.unwrap_or(Path::new("/"));
        let root = File::open(root_path).map_err(io_problem)?;
        let private = Path::new(dir).join(PRIVATE_DIRECTORY);
        let below = Vec::from_iter(private.ancestors().map_while(|path| path.strip_prefix(root_path).ok()));
        let mut deepest = Err(Errno::ENOENT);
        for (levels_up, path) in below.into_iter().enumerate().rev() {
            let open = || open_beneath(&root, &Path::new(".").join(path), OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, false);
            let mut opened = open();
            if matches!(opened, Err(Errno::ENOENT | Errno::ESTALE)) {
                // Refresh the file system's cache and retry, because another worker may have just created the directory
                // and its marker file.
                revalidate(&root_path.join(path));
                opened = open();
            }
            match opened {
                Err(Errno::ENOENT) => break,
                // Keep only the result for the deepest directory, because the directories above it need not be
                // readable.
                opened => deepest = opened.map(|directory| (directory, root_path.join(path), levels_up as u32)),
            }
        }
        let (directory, path, levels_up) = deepest.map_err(|errno| match errno {
            Errno::EXDEV | Errno::ELOOP => {
                let link = SharedFileError::OutputLink { path: dir.into(), dir: root_path.display().to_string() };
                StorageProblem::Link(link.to_string())
            }
            errno => io_problem(errno.into()),
        })?;
        Ok(Self { dir, root_path, root, path, directory, levels_up })
    }

    /// Creates a probe's marker file in the deepest existing directory on the path to the dataset's `_quipu/`. Returns
    /// the number of levels by which that directory is above `_quipu/`, and the directory's mount.
    pub(super) fn create_mark(allowed: &SharedDirs, dir: &str, name: &str) -> Result<(u32, Mount), StorageProblem> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        for _ in 0..MARK_TRIES {
            let deepest = OutputDirectory::open(allowed, dir)?;
            let mount = deepest.mount()?;
            match openat(&deepest.directory, name, flags, Mode::from_bits_truncate(0o644)) {
                Err(Errno::ENOENT) => {}
                Err(errno @ (Errno::EACCES | Errno::EROFS)) if deepest.is_empty() => {
                    let (error, path) = (io::Error::from(errno), deepest.path.display());
                    return Err(StorageProblem::Denied(format!(
                        "{error}; {path} is empty, so check that it is mounted"
                    )));
                }
                created => {
                    return created.map(|_| (deepest.levels_up, mount)).map_err(|errno| io_problem(errno.into()));
                }
            }
        }
        Err(StorageProblem::Missing)
    }

    fn is_empty(&self) -> bool {
        fs::read_dir(&self.path).is_ok_and(|mut entries| entries.next().is_none())
    }

    pub(super) fn mount(&self) -> Result<Mount, StorageProblem> {
        mounts::mount_of(&self.directory, &self.path).map_err(io_problem)
    }

    pub(super) fn nested_mounts(&self) -> Vec<String> {
        fs::canonicalize(self.dir).map(|dir| mounts::nested_mounts(&dir)).unwrap_or_default()
    }

    pub(super) fn has_mark(&self, levels_up: u32, name: &str) -> bool {
        mark_path(self.dir, levels_up, name).is_some_and(|path| self.exists(&path))
    }

    /// Returns whether a file in the dataset's `_quipu/` directory exists. `path` is relative to the dataset's
    /// directory.
    pub(super) fn has(&self, path: &str) -> bool {
        self.levels_up == 0 && self.exists(&Path::new(self.dir).join(path))
    }

    pub(super) fn content(&self) -> StorageContent {
        if self.has(MANIFEST) {
            return StorageContent::Dataset;
        }
        let parent = Path::new(self.dir).ancestors().nth(self.levels_up.saturating_sub(1).max(1) as usize);
        // Look for neighbouring datasets only on the same mount. Datasets on another file system prove nothing about
        // this mount.
        let is_on_mount = |parent: &&Path| self.mount().is_ok_and(|mount| parent.starts_with(mount.point));
        let parent = parent.filter(|parent| parent.starts_with(self.root_path)).filter(is_on_mount);
        let mut entries = parent.into_iter().flat_map(fs::read_dir).flatten().flatten().take(NEIGHBOURS_MAX);
        if entries.any(|entry| self.exists(&entry.path().join(MANIFEST))) {
            StorageContent::Neighbours
        } else {
            StorageContent::Nothing
        }
    }

    fn exists(&self, path: &Path) -> bool {
        let flags = OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let Ok(below) = path.strip_prefix(self.root_path) else { return false };
        match open_beneath(&self.root, below, flags, false) {
            // The file may belong to another user and be unreadable, so check only that it exists.
            Err(Errno::EACCES) => fs::symlink_metadata(path).is_ok(),
            opened => opened.is_ok(),
        }
    }
}
