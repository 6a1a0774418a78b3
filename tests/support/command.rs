//! Runs the real binary and waits, with a deadline, for it to exit.

use super::{POLL, environment, wait_for};
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct Ran {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!((self.code, self.err.as_str()), (Some(0), ""), "{self:?}");
        self.out
    }

    /// Asserts that the command succeeded with a warning that contains `part`, and returns its stdout.
    #[track_caller]
    pub(crate) fn warns(self, part: &str) -> String {
        assert!(self.code == Some(0) && self.err.starts_with("warning: ") && self.err.contains(part), "{self:?}");
        self.out
    }

    #[track_caller]
    pub(crate) fn fails(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        self.err
    }

    /// Asserts that the command exited with `code`, and returns its stdout and stderr.
    #[track_caller]
    pub(crate) fn ends(self, code: i32) -> (String, String) {
        assert_eq!(self.code, Some(code), "{self:?}");
        (self.out, self.err)
    }
}

/// Prefix of the line that an unoptimised build prints during a long job.
pub(crate) const PROFILE_HINT: &str = "note: this is an unoptimised build";

pub(crate) fn quipu(args: &[&str]) -> Command {
    let mut command = environment::quipu();
    command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub(crate) fn run(args: &[&str]) -> Ran {
    finish(quipu(args).spawn().expect("start quipu"), Vec::new())
}

pub(crate) fn run_in(dir: &Path, args: &[&str]) -> Ran {
    finish(quipu(args).current_dir(dir).spawn().expect("start quipu"), Vec::new())
}

pub(crate) fn run_with(args: &[&str], input: impl Into<Vec<u8>>) -> Ran {
    finish(quipu(args).stdin(Stdio::piped()).spawn().expect("start quipu"), input.into())
}

pub(crate) fn finish(mut child: Child, input: Vec<u8>) -> Ran {
    let writer = child.stdin.take().map(|mut stdin| {
        thread::spawn(move || {
            // The command may exit before it has read all its input.
            let _ = stdin.write_all(&input);
        })
    });
    let drain = |pipe: Option<Box<dyn Read + Send>>| {
        pipe.map(|mut pipe| {
            thread::spawn(move || {
                let mut bytes = Vec::new();
                let _ = pipe.read_to_end(&mut bytes);
                bytes
            })
        })
    };
    let out = drain(child.stdout.take().map(|p| Box::new(p) as Box<dyn Read + Send>));
    let err = drain(child.stderr.take().map(|p| Box::new(p) as Box<dyn Read + Send>));
    let code = wait(&mut child).code();
    if let Some(writer) = writer {
        writer.join().expect("feed quipu");
    }
    let text = |reader: Option<thread::JoinHandle<Vec<u8>>>| {
        let bytes = reader.map(|r| r.join().expect("read from quipu")).unwrap_or_default();
        String::from_utf8(bytes).expect("output is UTF-8")
    };
    // Whether the hint appears depends on how busy the machine is.
    let err = text(err).split_inclusive('\n').filter(|line| !line.starts_with(PROFILE_HINT)).collect();
    Ran { code, out: text(out), err }
}

#[track_caller]
pub(crate) fn wait(child: &mut Child) -> ExitStatus {
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("wait for quipu") {
            return status;
        }
        if started.elapsed() > DEADLINE {
            let _ = child.kill();
            panic!("quipu did not end in {DEADLINE:?}");
        }
        thread::park_timeout(POLL);
    }
}

#[track_caller]
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, DEADLINE, || holds().then_some(()));
}

/// Sends SIGINT, as Ctrl-C does.
pub(crate) fn interrupt(child: &Child) {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).expect("a process id"));
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).expect("interrupt quipu");
}

pub(crate) fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(dir)
        .expect("read the directory")
        .map(|entry| entry.expect("read the directory").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}
