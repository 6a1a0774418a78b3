//! A running master reloads its configuration, certificate and secret on SIGHUP, and when their files change.

use crate::access::own_certificate;
use crate::support::{Cluster, quipu, wait_for};
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Timeout for a reload: ten times what it takes.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn only_valid_config_changes_are_applied() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("quipu.toml");
    let write = |text: &str| fs::write(&file, text).expect("written");
    write("[limits]\nrows_max = 1000\n");
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--config").arg(&file).env_remove("QUIPU_LOG_LEVEL");
        command
    });
    let logged = |what: &str| {
        wait_for(what, TIMEOUT, || cluster.master.logged().lines().find(|line| line.contains(what)).map(str::to_owned))
    };
    let submit = |rows: u32| {
        let over = format!("x=0:{rows}:1");
        cluster.run(&["submit", "sweep", "x", "--over", &over, "--reduce", "count"]).status.success()
    };
    assert!(submit(1_000) && !submit(1_001), "rows_max is in force");

    // Change reloadable keys together with one that needs a restart.
    write("[limits]\nrows_max = 5000\ntokens_max = 77\n[scheduler]\nplacement = 'round-robin'\n");
    let line = logged("\"limits.rows_max\"");
    assert!(line.contains("\"1000\"") && line.contains("\"5000\""), "{line}");
    assert!(logged("\"limits.tokens_max\"").contains("needs a restart"));
    logged("\"scheduler.placement\"");
    wait_for("the new limit", TIMEOUT, || submit(5_000).then_some(()));

    // An invalid file leaves the previous configuration in force.
    write("[limits]\nrows_max = 0\n");
    assert!(logged("keeping the previous one").contains("limits.rows_max"));
    assert!(submit(5_000), "as it was");

    // SIGHUP always triggers a reload, and does not stop the node.
    write("[limits]\nrows_max = 5000\n[log]\nlevel = 'debug'\n");
    cluster.master.signal(Signal::SIGHUP);
    logged("\"log.level\"");
    assert!(submit(10));
    logged("\"DEBUG\"");
}

#[test]
fn new_credentials_apply_without_restart() {
    let [dir, next] = [(), ()].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let [certificate, key, authority] = own_certificate(dir.path(), &["localhost"]);
    let [next_certificate, next_key, next_authority] = own_certificate(next.path(), &["localhost"]);
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--http-cert").arg(&certificate).arg("--http-key").arg(&key);
        command
    });
    let url = cluster.master.address("http");
    let asked = |authority: &Path, token: &Path| {
        let mut command = quipu();
        command.args(["status", "--cluster", &url, "--ca-file"]).arg(authority).arg("--token-file").arg(token);
        command.output().expect("client runs").status.code()
    };
    let token = |name: &str| {
        let printed = cluster.output(&["secret", "token"]);
        let file = dir.path().join(name);
        fs::write(&file, printed).expect("written");
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("permissions");
        file
    };
    let first = token("first.token");
    assert_eq!(asked(&authority, &first), Some(0));
    let logged = |what: &str| wait_for(what, TIMEOUT, || cluster.master.logged().contains(what).then_some(()));
    // The certificate is valid for only two days.
    logged("certificate expires soon");

    // The key and the certificate do not match until both are written.
    fs::copy(next_key, &key).expect("copied");
    fs::copy(next_certificate, &certificate).expect("copied");
    wait_for("the new certificate", TIMEOUT, || (asked(&next_authority, &first) == Some(0)).then_some(()));

    let secret = quipu().args(["secret", "new"]).output().expect("secret");
    fs::write(cluster.secret(), secret.stdout).expect("written");
    let second = token("second.token");
    wait_for("the new token", TIMEOUT, || (asked(&next_authority, &second) == Some(0)).then_some(()));
    assert_eq!(asked(&next_authority, &first), Some(77), "the old token is rejected");
}

#[test]
fn sighup_reopens_rotated_log_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (file, moved) = (dir.path().join("master.log"), dir.path().join("master.log-yesterday"));
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--log-file").arg(&file);
        command
    });
    let text = |path: &std::path::Path| fs::read_to_string(path).unwrap_or_default();
    assert!(text(&file).contains("job log opened") && cluster.master.logged().is_empty());
    fs::rename(&file, &moved).expect("moved");
    cluster.master.signal(Signal::SIGHUP);
    wait_for("the new file", TIMEOUT, || text(&file).contains("reloaded on SIGHUP").then_some(()));
    assert!(!text(&moved).contains("SIGHUP"));
}
