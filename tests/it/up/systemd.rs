//! Verifies the service files in `scripts/systemd`, and the notifications that nodes send to a service manager.

use crate::support::{Cluster, START_TIMEOUT};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

#[test]
fn systemd_accepts_service_files() {
    let found = Command::new("systemd-analyze").arg("--version").output();
    if !found.is_ok_and(|output| output.status.success()) {
        eprintln!("skipped: systemd-analyze can't be run here");
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    for name in ["quipu-master.service", "quipu-worker@.service"] {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/systemd").join(name);
        let text = fs::read_to_string(source).expect("service file");
        // `systemd-analyze` requires the executable to exist.
        let text = text.replace("/usr/local/bin/quipu", env!("CARGO_BIN_EXE_quipu"));
        let copy = dir.path().join(name.replace('@', "@1"));
        fs::write(&copy, text).expect("copy");
        let output = Command::new("systemd-analyze").arg("verify").arg(&copy).output().expect("systemd-analyze runs");
        let said = String::from_utf8_lossy(&output.stderr);
        // Ignore messages about the machine's other units, which are read too.
        let ours: Vec<&str> = said.lines().filter(|line| line.contains("quipu")).collect();
        assert!(output.status.success() && ours.is_empty(), "{said}");
    }
}

#[test]
fn master_notifies_service_manager() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("socket");
    socket.set_read_timeout(Some(START_TIMEOUT)).expect("timeout");
    let hear = |what: &str| loop {
        let mut bytes = [0; 4096];
        let len = socket.recv(&mut bytes).unwrap_or_else(|error| panic!("{what} was not heard: {error}"));
        let said = String::from_utf8_lossy(&bytes[..len]).into_owned();
        if said.lines().any(|line| line == what) {
            return said;
        }
    };
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "100000");
        command
    });
    assert!(hear("READY=1").contains("STATUS=serving at http"));
    hear("WATCHDOG=1");
    cluster.master.signal(Signal::SIGHUP);
    assert!(hear("RELOADING=1").contains("MONOTONIC_USEC="));
    hear("READY=1");
    cluster.master.signal(Signal::SIGTERM);
    hear("STOPPING=1");
    assert!(cluster.master.wait(START_TIMEOUT).success());
}
