//! A log file that is rotated when full, and can be reopened after an external tool has moved it.

use std::fs::{File, OpenOptions, TryLockError, rename};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Number of rotated files kept beside the current one: `FILE.1`, the newest, to `FILE.4`.
const FILES_KEPT: u32 = 4;

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// Size at which the file is rotated; 0 disables rotation.
    bytes_max: u64,
}

impl LogFile {
    /// Opens and locks the file. Fails if it can't be written, or another process is logging to it.
    pub(super) fn open(path: &Path, bytes_max: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        // Only a lock held by another process is an error, so that logging works on file systems without locks.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(io::Error::other("another process logs to it; each node needs its own file"));
        }
        Ok(Self { path: path.to_owned(), bytes: file.metadata()?.len(), file, bytes_max })
    }

    /// Opens the file that is now at `path`.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        // Release our lock first, because `path` may still be the same file.
        let _ = self.file.unlock();
        *self = Self::open(&self.path, self.bytes_max)?;
        Ok(())
    }

    fn put_aside(&mut self) -> io::Result<()> {
        let numbered = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".{number}"));
            name
        };
        for number in (1..FILES_KEPT).rev() {
            match rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        rename(&self.path, numbered(1))?;
        self.reopen()
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes_max > 0 && self.bytes > 0 && self.bytes + line.len() as u64 > self.bytes_max {
            // If rotation fails, the file keeps growing, and the next attempt follows after another `bytes_max`.
            self.bytes = 0;
            let _ = self.put_aside();
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn log_rotation_drops_the_oldest_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("quipu.log");
        let mut log = LogFile::open(&path, 10).expect("opens");
        for line in 0..20 {
            writeln!(log, "line {line:02}").expect("written");
        }
        let text = |name: &str| fs::read_to_string(dir.path().join(name)).expect(name);
        assert_eq!(
            [text("quipu.log"), text("quipu.log.1"), text("quipu.log.4")],
            ["line 19\n", "line 18\n", "line 15\n"]
        );
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 5);
        // If the directory is removed, rotation fails, but writing must not panic.
        fs::remove_dir_all(dir.path()).expect("removed");
        writeln!(log, "line 20").expect("written");
    }

    #[test]
    fn reopening_a_moved_log_creates_a_new_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (path, moved) = (dir.path().join("log"), dir.path().join("moved"));
        let mut log = LogFile::open(&path, 0).expect("opens");
        rename(&path, &moved).expect("moved");
        writeln!(log, "old").expect("written");
        log.reopen().expect("opens");
        log.reopen().expect("an open file can be reopened");
        writeln!(log, "new").expect("written");
        assert_eq!([&moved, &path].map(|path| fs::read_to_string(path).expect("there")), ["old\n", "new\n"]);
        let error = LogFile::open(&path, 0).expect_err("it is taken").to_string();
        assert!(error.contains("another process"), "{error}");
    }
}
