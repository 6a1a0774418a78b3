//! The binary under test, without the settings of whoever runs the tests. It is the one of this build, or the one that
//! `QUIPU_BIN` names.

use std::ffi::{OsStr, OsString};
use std::process::{Command, Stdio};

/// What a child keeps of the caller's environment. Everything else could change what the binary does: its own settings
/// (`QUIPU_*`), tracing (`OTEL_*`, `TRACEPARENT`), colours (`NO_COLOR`, `CLICOLOR`, `TERM`), proxies, configuration folders.
const KEPT: [&str; 7] = ["PATH", "USER", "LOGNAME", "SHELL", "TMPDIR", "LD_LIBRARY_PATH", "LLVM_PROFILE_FILE"];

/// A home in which there is no configuration; each test process has its own, as `quipu up` notes its cluster there.
fn home() -> String {
    format!("{}/home-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id())
}

pub fn quipu() -> Command {
    of_build(&binary())
}

pub fn binary() -> OsString {
    // Cargo builds the binary only for the tests of its own package.
    let built = || option_env!("CARGO_BIN_EXE_quipu").map(OsString::from);
    std::env::var_os("QUIPU_BIN").or_else(built).expect("QUIPU_BIN names the binary; scripts/bench sets it")
}

/// The same of another build.
pub fn of_build(binary: &OsStr) -> Command {
    let mut command = Command::new(binary);
    clear_environment(&mut command, std::env::vars_os().map(|(name, _)| name));
    command.stdin(Stdio::null());
    command
}

/// Removes all of the caller's variables but [`KEPT`]. One by one rather than with `env_clear`, which
/// [`copy_environment`] would not see.
pub fn clear_environment(command: &mut Command, names: impl Iterator<Item = OsString>) {
    for name in names.filter(|name| !KEPT.iter().any(|kept| name == OsStr::new(kept))) {
        command.env_remove(name);
    }
    command.env("HOME", home());
}

/// Gives `to` the environment of `from`: for a shell, a terminal session or another host that runs the binary.
pub fn copy_environment(from: &Command, to: &mut Command) {
    for (name, value) in from.get_envs() {
        match value {
            Some(value) => to.env(name, value),
            None => to.env_remove(name),
        };
    }
}
