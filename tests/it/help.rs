//! Conveniences of the command line: help, manual pages, completions, names in place of ids, and the local secret.

use crate::support::Cluster;
use crate::support::command::{Ran, finish, quipu, run};
use std::ffi::OsStr;
use std::fs;
use std::process::Command;

fn ran(command: &mut Command) -> Ran {
    finish(command.spawn().expect("start quipu"), Vec::new())
}

#[test]
fn narrow_terminal_wraps_only_prose() {
    let help = ran(quipu(&["up", "--help"]).env("COLUMNS", "60")).ok();
    let example = help.lines().find(|line| line.starts_with("  quipu up --hosts")).expect("an example");
    assert!(example.ends_with("--remote-quipu /opt/quipu/bin/quipu"), "{help}");
    let prose: Vec<&str> = help.lines().skip_while(|line| !line.starts_with("port is the host's")).take(4).collect();
    assert!(prose.len() == 4 && prose.iter().all(|line| (45..=60).contains(&line.len())), "{help}");
}

#[test]
fn commands_are_listed_by_task() {
    for help in [run(&["--help"]).ok(), run(&["-h"]).ok(), ran(&mut quipu(&[])).err] {
        for start in ["Compute:\n  eval ", "Jobs:\n  submit ", "Cluster:\n  up ", "Tools:\n  check "] {
            assert!(help.contains(start), "{start} in\n{help}");
        }
        assert_eq!(help.matches("\n  sweep ").count(), 1, "{help}");
    }
}

#[test]
fn long_help_describes_command() {
    assert!(run(&["sweep", "--help"]).ok().contains("Cartesian product"));
}

#[test]
fn short_help_covers_only_its_command() {
    let short = run(&["token", "revoke", "-h"]).ok();
    assert!(short.contains("  quipu token revoke 3\n") && !short.contains("token list"), "{short}");
    assert!(!short.contains("--otlp-endpoint"), "{short}");
    assert!(run(&["token", "revoke", "--help"]).ok().contains("--otlp-endpoint"));
}

#[test]
fn nested_commands_have_manual_pages() {
    let dir = tempfile::tempdir().unwrap();
    ran(quipu(&["man"]).arg(dir.path().join("man1"))).ok();
    let page = fs::read_to_string(dir.path().join("man1/quipu-token-revoke.1")).unwrap();
    assert!(page.contains(".SH EXAMPLES\n.nf\n  quipu token revoke 3\n"), "{page}");
}

/// Returns fish's completions for the last of `words`.
fn offered(options: &[&OsStr], words: &[&str]) -> Vec<String> {
    let lines = ran(quipu(&["--", "quipu"]).args(options).args(words).env("_QUIPU_COMPLETE", "fish")).ok();
    lines.lines().filter_map(|line| line.split('\t').next()).map(str::to_owned).collect()
}

#[test]
fn completions_offer_expected_candidates() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completions", shell]).ok().contains("_QUIPU_COMPLETE"), "{shell}");
    }
    for (words, candidate) in [
        (&["swe"][..], "sweep"),
        (&["sweep", "x", "--red"], "--reduce"),
        (&["sweep", "x", "--reduce", "sum,std"], "sum,stddev"),
        (&["job", "list", "--state", "fa"], "failed"),
        (&["node", "list", "--state", "dr"], "draining"),
        (&["job", "show", "la"], "last"),
    ] {
        assert_eq!(offered(&[], words), [candidate]);
    }
}

#[test]
fn commands_accept_names_in_place_of_ids() {
    let cluster = Cluster::start(1);
    for (formula, name) in [("1", "nightly"), ("22", "nightly"), ("3", "n;reboot")] {
        cluster.output(&["submit", "eval", formula, "--name", name, "--label", "team=a"]);
    }
    assert!(cluster.output(&["job", "result", "nightly"]).contains("22"), "the newest of that name");
    assert!(cluster.output(&["job", "list", "-O", "csv"]).ends_with("Z,default,team=a\n"));
    for name in ["yearly", "twice", "twice"] {
        cluster.output(&["submit", "eval", "1", "--cron", "@yearly", "--name", name]);
    }
    let client = cluster.client(&[]);
    let options: Vec<&OsStr> = client.get_args().collect();
    assert_eq!(offered(&options, &["job", "show", "n"]), ["nightly"], "no name that a shell would run");
    assert_eq!(offered(&options, &["schedule", "show", "y"]), ["yearly"]);
    assert_eq!(offered(&options, &["node", "drain", "w"]).len(), 1);
    let code = |args: &[&str]| cluster.client(args).output().unwrap().status.code();
    let removed = ["yearly", "yearly", "twice"].map(|name| code(&["schedule", "remove", name]));
    assert_eq!(removed, [0, 66, 2].map(Some));
    assert_eq!(code(&["job", "cancel", "missing"]), Some(66));
}

#[test]
fn local_secret_is_used_only_for_loopback() {
    let state = tempfile::tempdir().unwrap();
    fs::create_dir(state.path().join("quipu")).unwrap();
    // The secret is invalid, so a client that reads it reports its path before connecting.
    fs::write(state.path().join("quipu/secret"), "no secret").unwrap();
    let reads = |args: &[&str]| {
        let mut command = quipu(args);
        ran(command.args(["--ca-file", "missing"]).env("XDG_STATE_HOME", state.path())).err.contains("quipu/secret")
    };
    assert!(reads(&["secret", "token"]));
    assert!(reads(&["status", "--cluster", "http://127.0.0.1:1,http://[::1]:1,http://localhost:1"]));
    // 0.0.0.0 is not a loopback address, but a packet to it stays on this machine.
    assert!(!reads(&["status", "--cluster", "http://127.0.0.1:1,https://0.0.0.0:1"]));
    assert!(!reads(&["status", "--cluster", "http://127.0.0.1:1", "--token-file", "missing"]));
}
