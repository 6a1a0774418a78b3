//! The `quipu` command line: its entry point, and the commands that start and manage nodes.
//!
//! `cmd` has one module for each command. Those that run jobs are in `quipu-cli-jobs`.

mod cmd;
mod init;
#[cfg(feature = "top")]
mod top;
mod up;

use quipu_cli_jobs::{failure, output};

/// Runs the command that the arguments of this process name. `--version` prints `version` after the program's name.
pub fn main(version: &'static str) -> std::process::ExitCode {
    cmd::main(version)
}
