//! The first process of a container.
//!
//! The system gives it every process whose parent has died, and it has to wait for their ends; and a signal that it does
//! not handle is lost. So a node that is started as such runs in a child, which may wait for its own children alone.

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::io;
use std::process::{Command, ExitCode};

/// Signals that are passed on to the child.
const FORWARDED: [Signal; 6] =
    [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGUSR2];
/// `si_code` of a signal that the kernel sent, as for Ctrl-C: then the terminal's whole group has it.
const SI_KERNEL: i32 = 0x80;
/// The offset that shells add to a signal's number for the exit code of the process that it ended.
const SIGNALLED: i32 = 128;

pub(crate) fn is_first_process() -> bool {
    std::process::id() == 1
}

/// Runs this command line in a child until that ends, and gives its exit code.
pub(crate) fn run_in_child() -> io::Result<ExitCode> {
    let child = Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).spawn()?;
    let child = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
    // Later than the start, because a child inherits what is blocked.
    let signals: SigSet = FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect();
    signals.thread_block()?;
    let signals = SignalFd::new(&signals)?;
    loop {
        if let Some(code) = reap(child) {
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        // An error is an interruption; then the children are looked at again.
        let Ok(Some(signal)) = signals.read_signal() else { continue };
        let number = i32::try_from(signal.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok());
        if let Some(forwarded) =
            number.filter(|forwarded| FORWARDED.contains(forwarded) && signal.ssi_code != SI_KERNEL)
        {
            // The child may have ended just now.
            let _ = kill(child, forwarded);
        }
    }
}

/// Takes note of everybody who has ended; gives the exit code of `child` if it is among them.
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
