//! The init process (PID 1) of a container.
//!
//! PID 1 inherits every orphaned process and must reap it, and signals that it does not handle are lost. If a node is
//! started as PID 1, that process therefore acts as init and runs the node in a child process. The node then has to
//! wait only for its own children.

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::io;
use std::process::{Command, ExitCode};

/// Signals that are forwarded to the child.
const FORWARDED: [Signal; 6] =
    [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGUSR2];
/// The `si_code` of a signal that the kernel sent, for example for Ctrl-C. Such a signal reaches the terminal's whole
/// process group, so it is not forwarded to the child.
const SI_KERNEL: i32 = 0x80;
/// Shells report a process that was killed by a signal with an exit code of this offset plus the signal's number.
const SIGNALLED: i32 = 128;

pub(crate) fn is_first_process() -> bool {
    std::process::id() == 1
}

/// Runs this command line in a child process, and returns its exit code.
pub(crate) fn run_in_child() -> io::Result<ExitCode> {
    let child = Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).spawn()?;
    let child = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
    // Block the signals only after the spawn, because a child inherits the signal mask.
    let signals: SigSet = FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect();
    signals.thread_block()?;
    let signals = SignalFd::new(&signals)?;
    loop {
        if let Some(code) = reap(child) {
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        // An error means that the read was interrupted, so poll the children again.
        let Ok(Some(signal)) = signals.read_signal() else { continue };
        let number = i32::try_from(signal.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok());
        if let Some(forwarded) =
            number.filter(|forwarded| FORWARDED.contains(forwarded) && signal.ssi_code != SI_KERNEL)
        {
            // Ignore an error, because the child may have just exited.
            let _ = kill(child, forwarded);
        }
    }
}

/// Reaps the processes that have exited. Returns the exit code of `child` if it is among them.
fn reap(child: Pid) -> Option<i32> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == child => return Some(code),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == child => return Some(SIGNALLED + signal as i32),
            Ok(WaitStatus::StillAlive) | Err(_) => return None,
            Ok(_) => {}
        }
    }
}
