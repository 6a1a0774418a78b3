//! Tests that the harness keeps the caller's settings away from the processes under test.

use crate::support::environment::{clear_environment, copy_environment, quipu};
use std::ffi::{OsStr, OsString};
use std::process::Command;

const SETTINGS: [&str; 14] = [
    "QUIPU_DATA_DIR",
    "QUIPU_WORKER__TIER",
    "OTEL_EXPORTER_OTLP_ENDPOINT",
    "OTEL_SDK_DISABLED",
    "TRACEPARENT",
    "TRACESTATE",
    "NO_COLOR",
    "CLICOLOR",
    "CLICOLOR_FORCE",
    "TERM",
    "RUST_LOG",
    "https_proxy",
    "XDG_CONFIG_HOME",
    "CREDENTIALS_DIRECTORY",
];

/// Returns how `command` overrides the variable `name`: `Some(None)` if it removes it, and `None` if it inherits it.
fn override_of<'a>(command: &'a Command, name: &str) -> Option<Option<&'a OsStr>> {
    command.get_envs().find_map(|(known, value)| (known == name).then_some(value))
}

#[test]
fn test_commands_do_not_inherit_settings_from_the_environment() {
    let mut command = Command::new("quipu");
    clear_environment(&mut command, SETTINGS.iter().chain(&["PATH", "HOME"]).map(OsString::from));
    for name in SETTINGS {
        assert_eq!(override_of(&command, name), Some(None), "{name}");
    }
    assert_eq!(override_of(&command, "PATH"), None, "ssh and ip are still found");
    let home = override_of(&command, "HOME").flatten().expect("a home");
    assert_ne!(Some(home), std::env::var_os("HOME").as_deref(), "a home of the tests' own");
    let mut shell = Command::new("sh");
    copy_environment(&command, &mut shell);
    assert!(command.get_envs().eq(shell.get_envs()), "a wrapper removes the same variables");
}

#[test]
fn child_inherits_only_allowed_variables() {
    let mut shell = Command::new("env");
    copy_environment(&quipu(), &mut shell);
    let output = shell.output().expect("env runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let kept =
        ["HOME", "PATH", "USER", "LOGNAME", "SHELL", "TMPDIR", "LD_LIBRARY_PATH", "LD_PRELOAD", "LLVM_PROFILE_FILE"];
    let names: Vec<_> = text.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
    assert!(names.contains(&"HOME") && names.iter().all(|name| kept.contains(name)), "{text}");
}
