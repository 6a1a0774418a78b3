//! An output file that appears complete or not at all.

use crate::dir::CommittedFiles;
use crate::dir::layout::{LOCK, MANIFEST};
use crate::error::{DatasetError, is_storage_failure};
#[cfg(target_os = "linux")]
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use quipu_node::objects::{ObjectStores, is_url};
use quipu_spec::dataset::run_of;
use std::fs::{self, File, Permissions};
use std::io::{self, BufWriter, IsTerminal, PipeWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};
use tempfile::NamedTempFile;

/// Output is written in chunks of this size.
const BUFFER_BYTES: usize = 128 * 1024;
/// A background sync is requested each time this many bytes have been written, so that the final sync is short.
const SYNC_BYTES: usize = 4 * 1024 * 1024;
/// Synced pages beyond this file offset are dropped from the page cache. The kernel can then reuse those pages, which
/// is cheaper than allocating new pages and keeps the input file cached.
#[cfg(target_os = "linux")]
const CACHED_BYTES_MAX: nix::libc::off_t = 1 << 30;

/// A file that is replaced atomically by [`commit`](Self::commit). Dropping it instead keeps the old file and leaves nothing behind.
pub struct OutputFile {
    path: PathBuf,
    target: Target,
}

enum Target {
    /// A temporary file beside the final path.
    File { temporary: BufWriter<NamedTempFile>, syncing: Syncing },
    /// A pipe or device, which is written directly.
    Stream(BufWriter<File>),
}

impl OutputFile {
    /// Starts writing the file at `path`. A pipe, a device or an open descriptor such as `/dev/stdout` is written
    /// directly.
    ///
    /// # Errors
    /// If `path` is a directory, is not writable, or belongs to a dataset.
    pub fn create(path: &Path) -> Result<Self, DatasetError> {
        if is_url(&path.to_string_lossy()) {
            return Err(DatasetError::options(format!("write {}: this output must be a local file", path.display())));
        }
        let file = Self::open_file(path).map_err(|error| DatasetError::write(&path.to_string_lossy(), error))?;
        refuse_dataset_file(&file.path.to_string_lossy(), &Arc::default())?;
        Ok(file)
    }

    /// Creates an output that writes to `pipe`. `name` identifies the output in error messages.
    pub fn from_pipe(pipe: PipeWriter, name: PathBuf) -> Self {
        Self { path: name, target: Target::Stream(BufWriter::new(OwnedFd::from(pipe).into())) }
    }

    /// Returns the final path. If the file exists, symbolic links are resolved.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the temporary file, which must be removed if the process exits without unwinding.
    pub fn temporary(&self) -> Option<PathBuf> {
        match &self.target {
            Target::File { temporary, .. } => Some(temporary.get_ref().path().to_path_buf()),
            Target::Stream(_) => None,
        }
    }

    /// Returns whether the path names a terminal.
    pub fn is_terminal(&self) -> bool {
        matches!(&self.target, Target::Stream(file) if file.get_ref().is_terminal())
    }

    fn open_file(path: &Path) -> io::Result<Self> {
        if let Some(file) = open_descriptor(path).transpose()? {
            return Ok(Self {
                path: path.into(),
                target: Target::Stream(BufWriter::with_capacity(BUFFER_BYTES, file)),
            });
        }
        // Resolve symbolic links, so that the commit replaces the link's target and not the link itself.
        let path = match fs::canonicalize(path) {
            Err(error) if is_storage_failure(&error) => return Err(error),
            resolved => resolved.unwrap_or_else(|_| path.to_path_buf()),
        };
        let mut permissions = Permissions::from_mode(0o666);
        match fs::metadata(&path) {
            Ok(there) if there.is_dir() => return Err(io::ErrorKind::IsADirectory.into()),
            Ok(there) if !there.is_file() => {
                let file = fs::OpenOptions::new().write(true).open(&path)?;
                return Ok(Self { path, target: Target::Stream(BufWriter::with_capacity(BUFFER_BYTES, file)) });
            }
            // Open the existing file for writing as a check, so that a file that its owner made read-only is not
            // replaced.
            Ok(there) => {
                fs::OpenOptions::new().append(true).open(&path)?;
                permissions = there.permissions();
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?.to_string_lossy();
        let temporary = tempfile::Builder::new()
            .prefix(&format!(".{name}."))
            .suffix(".partial")
            .permissions(permissions)
            .tempfile_in(dir(&path))?;
        let temporary = BufWriter::with_capacity(BUFFER_BYTES, temporary);
        Ok(Self { path, target: Target::File { temporary, syncing: Syncing::default() } })
    }

    /// Completes the output. A regular file is synced and atomically renamed to its final path.
    pub fn commit(mut self) -> Result<(), DatasetError> {
        self.flush().map_err(|error| DatasetError::write(&self.path.to_string_lossy(), error))?;
        let Self { path, target: Target::File { temporary, mut syncing } } = self else { return Ok(()) };
        let replace = || -> io::Result<()> {
            syncing.wait()?;
            let temporary = temporary.into_inner().map_err(io::IntoInnerError::into_error)?;
            temporary.as_file().sync_all()?;
            temporary.persist(&path).map_err(|error| error.error)?;
            // Sync the directory to make the rename durable.
            File::open(dir(&path)).and_then(|directory| directory.sync_all()).map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("{error}; the file is written, but may not survive a power failure"),
                )
            })
        };
        replace().map_err(|error| DatasetError::write(&path.to_string_lossy(), error))
    }
}

/// Opens `path` if it names a descriptor of this process. Replacing the file behind it would lose its other output.
fn open_descriptor(path: &Path) -> Option<io::Result<File>> {
    let name = path.to_str()?;
    Some(match (name, name.strip_prefix("/dev/fd/").or(name.strip_prefix("/proc/self/fd/"))) {
        // A duplicate shares its offset with the original.
        ("/dev/stdout", _) | (_, Some("1")) => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        ("/dev/stderr", _) | (_, Some("2")) => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        (_, Some(number)) if !number.contains('/') => File::options().append(true).open(path),
        _ => return None,
    })
}

/// Fails if the output file or object `name` would replace a dataset's manifest, its lock, or one of its data files.
pub(crate) fn refuse_dataset_file(name: &str, stores: &Arc<ObjectStores>) -> Result<(), DatasetError> {
    let is_listed = || matches!(CommittedFiles::new(stores).has(name), Ok(Some(true)));
    if [MANIFEST, LOCK].iter().any(|own| Path::new(name).ends_with(own)) || (run_of(name).is_some() && is_listed()) {
        return Err(DatasetError::InvalidOptions {
            message: format!("{name} is part of a dataset, and cannot be replaced alone"),
            hint: Some("name another file, or write to the dataset's directory with --overwrite or --append"),
        });
    }
    Ok(())
}

/// Syncs a file in the background while more bytes are written.
#[derive(Default)]
struct Syncing {
    /// Bytes written since the last sync was requested.
    written: usize,
    /// The request channel and handle of the sync thread, which syncs once per message and stops at the first error.
    /// The thread's result must be checked, because the kernel reports a write error only once.
    thread: Option<(SyncSender<()>, JoinHandle<io::Result<()>>)>,
}

impl Syncing {
    fn written(&mut self, file: &File, bytes: usize) -> io::Result<()> {
        self.written = self.written.saturating_add(bytes);
        if self.written < SYNC_BYTES {
            return Ok(());
        }
        self.written = 0;
        if self.thread.is_none() {
            // The channel buffers one sync request, so that the disk does not idle between two syncs.
            let (file, (sender, requests)) = (file.try_clone()?, sync_channel(1));
            let sync = move |()| {
                file.sync_data()?;
                // `posix_fadvise` is only an optimisation, so its error is ignored.
                #[cfg(target_os = "linux")]
                let _ = posix_fadvise(&file, CACHED_BYTES_MAX, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
                Ok(())
            };
            // If the thread can't be started, carry on: `commit` then syncs the whole file.
            let thread = thread::Builder::new().name("sync".into()).spawn(move || requests.iter().try_for_each(sync));
            self.thread = thread.ok().map(|thread| (sender, thread));
        }
        match self.thread.as_ref().map(|(sender, _)| sender.try_send(())) {
            Some(Err(TrySendError::Disconnected(()))) => self.wait(),
            _ => Ok(()),
        }
    }

    /// Waits for the requested syncs, and returns their outcome.
    fn wait(&mut self) -> io::Result<()> {
        let Some((sender, thread)) = self.thread.take() else { return Ok(()) };
        drop(sender);
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that syncs the file died")))
    }
}

fn dir(path: &Path) -> &Path {
    path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.target {
            Target::File { temporary, syncing } => {
                let written = temporary.write(&bytes[..bytes.len().min(SYNC_BYTES)])?;
                syncing.written(temporary.get_ref().as_file(), written)?;
                Ok(written)
            }
            Target::Stream(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.target {
            Target::File { temporary, .. } => temporary.flush(),
            Target::Stream(file) => file.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn uncommitted_output_leaves_only_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        fs::write(&path, "old").unwrap();
        let mut out = OutputFile::create(&path).unwrap();
        out.write_all(b"new").unwrap();
        drop(out);
        assert_eq!(names(dir.path()), ["out.csv"]);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    }

    #[test]
    fn crash_before_commit_keeps_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        fs::write(&path, "old").unwrap();
        let mut out = OutputFile::create(&path).unwrap();
        out.write_all(b"new").unwrap();
        out.flush().unwrap();
        // A process that is killed does not clean up.
        let left = out.temporary().unwrap();
        std::mem::forget(out);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(fs::read_to_string(left).unwrap(), "new");
        // A temporary file left by a killed process does not disturb the next run.
        let mut again = OutputFile::create(&path).unwrap();
        again.write_all(b"newer").unwrap();
        again.commit().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "newer");
    }

    #[test]
    fn replaced_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let mut out = OutputFile::create(&path).unwrap();
        out.write_all(b"new").unwrap();
        out.commit().unwrap();
        assert_eq!(names(dir.path()), ["out.csv"]);
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn output_file_is_complete_after_a_background_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        let mut out = OutputFile::create(&path).unwrap();
        let chunk = vec![b'x'; SYNC_BYTES / 2 + 1];
        for _ in 0..3 {
            out.write_all(&chunk).unwrap();
        }
        let Target::File { syncing, .. } = &out.target else { panic!("a file") };
        assert!(syncing.thread.is_some(), "synced at least once");
        out.commit().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 3 * chunk.len() as u64);
        assert_eq!(names(dir.path()), ["out.csv"]);
    }

    #[test]
    fn commit_replaces_symlink_target() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("real.csv"), dir.path().join("link.csv"));
        fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let mut out = OutputFile::create(&link).unwrap();
        out.write_all(b"new").unwrap();
        out.commit().unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
    }

    #[test]
    fn device_file_is_written_without_a_temporary_file() {
        let mut out = OutputFile::create(Path::new("/dev/null")).unwrap();
        out.write_all(b"x").unwrap();
        assert_eq!(out.temporary(), None);
        out.commit().unwrap();
        assert!(!fs::metadata("/dev/null").unwrap().is_file());
    }
}
