//! Runs a node as PID 1 of a container, simulated by a pid namespace. Skipped if namespaces are unavailable.

use crate::support::environment::{copy_environment, quipu};
use crate::support::{Cluster, START_TIMEOUT, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::process::Command;

const CONTAINER: [&str; 4] = ["--pid", "--fork", "--mount-proc", "--kill-child"];

/// Returns the children of `parent`, including zombies.
fn children_of(parent: Pid) -> Vec<Pid> {
    let processes = fs::read_dir("/proc").expect("processes").flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let after_name = status.rsplit_once(") ").map(|(_, rest)| rest.split(' ').nth(1).map(ToOwned::to_owned));
        after_name.flatten() == Some(parent.to_string())
    })
    .map(Pid::from_raw)
    .collect()
}

#[test]
fn master_works_as_container_init() {
    let tried = Command::new("unshare").args(CONTAINER).arg("true").status();
    if !tried.is_ok_and(|status| status.success()) {
        eprintln!("skipped: pid namespaces can't be made here");
        return;
    }
    let mut cluster = Cluster::master_on("127.0.0.1:0", |command| {
        let mut contained = Command::new("unshare");
        // Leave an orphan that exits after the master has replaced the shell.
        contained.args(CONTAINER).args(["sh", "-c", "(sleep 1 &); exec \"$0\" \"$@\""]);
        contained.arg(command.get_program()).args(command.get_args());
        copy_environment(&command, &mut contained);
        contained
    });
    let first = children_of(cluster.master.pid())[0];
    wait_for("the end of the orphan", START_TIMEOUT, || (children_of(first).len() == 1).then_some(()));
    let health = |command: &mut Command| command.arg("health").output().expect("it runs").status.code();
    let mut inside = Command::new("nsenter");
    inside.args(["--pid", "--target", &first.to_string()]).arg(quipu().get_program());
    copy_environment(&quipu(), &mut inside);
    assert_eq!(health(&mut inside), Some(0));
    assert_eq!(inside.arg("--ready").output().expect("it runs").status.code(), Some(0));
    assert_eq!(
        health(Command::new("unshare").args(CONTAINER).arg(quipu().get_program())),
        Some(69),
        "another container"
    );
    kill(first, Signal::SIGTERM).expect("the process is there");
    assert_eq!(cluster.master.wait(START_TIMEOUT).code(), Some(0), "{}", cluster.master.logged());
    assert!(cluster.master.logged().contains("stopped"));
}
