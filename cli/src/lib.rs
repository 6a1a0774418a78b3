//! The `quipu` command line: options, output, and the commands that start nodes.
//!
//! `cmd` has one module for each command. Code that a library user would need as well belongs in `quipu-sdk`.

mod cmd;
mod failure;
mod init;
mod output;
#[cfg(feature = "top")]
mod top;
mod up;

/// Runs the command that the arguments of this process name.
pub fn main() -> std::process::ExitCode {
    cmd::main()
}
