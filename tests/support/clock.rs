//! A fake wall clock that a test can set. Child processes read it through libfaketime (Debian's package `libfaketime`).
//! The monotonic clock is not affected.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

/// Directory in which killed processes leave libfaketime's files, whose names end with the process id.
const SHARED_MEMORY: &str = "/dev/shm";
/// File that libfaketime reads in the home directory. In a multithreaded process, it misses the configured file about
/// once in a thousand reads, and without this fallback would return the real time.
const HOME_FILE: &str = ".faketimerc";
/// System library directories that are searched for libfaketime.
const LIBRARIES: [&str; 2] = ["/usr/lib", "/usr/lib64"];

fn library() -> Option<PathBuf> {
    let platform_dirs = LIBRARIES.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten();
    let dirs = platform_dirs.filter_map(|entry| Some(entry.ok()?.path())).chain(LIBRARIES.map(PathBuf::from));
    dirs.map(|dir| dir.join("faketime/libfaketime.so.1")).find(|path| path.exists())
}

#[derive(Clone)]
pub(crate) struct Clock {
    /// Path of libfaketime. If it is not installed, the clock shows the real time.
    library: Option<PathBuf>,
    /// File from which processes read the clock's offset.
    file: PathBuf,
    ahead_s: Arc<Ahead>,
}

#[derive(Default)]
struct Ahead(AtomicI64);

impl Drop for Ahead {
    fn drop(&mut self) {
        for entry in fs::read_dir(SHARED_MEMORY).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let process = name.contains("faketime_s").then(|| name.rsplit('_').next().map(str::to_owned)).flatten();
            if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

impl Clock {
    /// Returns a clock that currently shows `unix_s`.
    pub(crate) fn at(unix_s: i64, dir: &Path) -> Self {
        let clock = Self::true_one(dir);
        clock.jump(unix_s - clock.unix_s());
        clock
    }

    /// Returns a clock that shows the real time until it jumps.
    pub(crate) fn true_one(dir: &Path) -> Self {
        let clock = Self { library: library(), file: dir.join("clock"), ahead_s: Arc::default() };
        symlink(&clock.file, dir.join(HOME_FILE)).expect("a second name of the clock's file");
        clock.jump(0);
        clock
    }

    pub(crate) fn can_jump(&self) -> bool {
        self.library.is_some()
    }

    /// Moves the clock forward, or back if `seconds` is negative.
    pub(crate) fn jump(&self, seconds: i64) {
        if !self.can_jump() {
            return;
        }
        let ahead_s = self.ahead_s.0.fetch_add(seconds, Ordering::Relaxed) + seconds;
        // Replace the file atomically, so that no process reads a partial offset.
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{ahead_s:+}")).expect("the clock's file");
        fs::rename(next, &self.file).expect("the clock's file");
    }

    pub(crate) fn now(&self) -> SystemTime {
        let (now, ahead_s) = (SystemTime::now(), self.ahead_s.0.load(Ordering::Relaxed));
        let by = Duration::from_secs(ahead_s.unsigned_abs());
        if ahead_s < 0 { now - by } else { now + by }
    }

    pub(crate) fn unix_s(&self) -> i64 {
        let since = self.now().duration_since(SystemTime::UNIX_EPOCH).expect("a time after 1970");
        since.as_secs().cast_signed()
    }

    /// Makes the process of `command` use this clock.
    pub(crate) fn show_to(&self, command: &mut Command) {
        if let Some(library) = &self.library {
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", &self.file);
            command.env("HOME", self.file.with_file_name(""));
            for switch in ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
                command.env(switch, "1");
            }
        }
    }
}
