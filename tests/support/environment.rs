//! Starts the binary under test without the caller's settings. The binary is `QUIPU_BIN` if that is set, and otherwise
//! the one that Cargo built.

use std::ffi::{OsStr, OsString};
use std::process::{Command, Stdio};

/// Environment variables that a child inherits. Others could change the binary's behaviour: settings (`QUIPU_*`),
/// tracing (`OTEL_*`, `TRACEPARENT`), colours (`NO_COLOR`, `CLICOLOR`, `TERM`), proxies, configuration directories.
const KEPT: [&str; 8] =
    ["PATH", "USER", "LOGNAME", "SHELL", "TMPDIR", "LD_LIBRARY_PATH", "LD_PRELOAD", "LLVM_PROFILE_FILE"];

/// Returns a home directory without configuration, one per test process because `quipu up` records its cluster there.
fn home() -> String {
    format!("{}/home-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id())
}

pub(crate) fn quipu() -> Command {
    command_for_build(&binary())
}

pub(crate) fn binary() -> OsString {
    // Cargo builds the binary only for the tests of its own package.
    let built = || option_env!("CARGO_BIN_EXE_quipu").map(OsString::from);
    std::env::var_os("QUIPU_BIN").or_else(built).expect("QUIPU_BIN names the binary; scripts/bench sets it")
}

/// Returns a command that runs `binary` without the caller's settings.
pub(crate) fn command_for_build(binary: &OsStr) -> Command {
    let mut command = Command::new(binary);
    clear_environment(&mut command, std::env::vars_os().map(|(name, _)| name));
    command.stdin(Stdio::null());
    command
}

/// Removes the variables in `names`, except [`KEPT`]. Avoids `env_clear`, which [`copy_environment`] cannot see.
pub(crate) fn clear_environment(command: &mut Command, names: impl Iterator<Item = OsString>) {
    for name in names.filter(|name| !KEPT.iter().any(|kept| name == OsStr::new(kept))) {
        command.env_remove(name);
    }
    command.env("HOME", home());
}

/// Gives `to` the environment of `from`: for a shell, a terminal session or another host that runs the binary.
pub(crate) fn copy_environment(from: &Command, to: &mut Command) {
    for (name, value) in from.get_envs() {
        match value {
            Some(value) => to.env(name, value),
            None => to.env_remove(name),
        };
    }
}
