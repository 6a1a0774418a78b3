//! A cluster's files must be private to their owner whatever the umask, so these tests use umask 000.

use crate::support::environment::copy_environment;
use crate::support::{Cluster, Node, quipu};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Wraps `command` in a shell that sets umask 000.
fn without_umask(command: Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", "umask 000; exec \"$0\" \"$@\""]).arg(command.get_program()).args(command.get_args());
    copy_environment(&command, &mut shell);
    if let Some(dir) = command.get_current_dir() {
        shell.current_dir(dir);
    }
    shell.stdin(Stdio::null());
    shell
}

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).expect("it is there").permissions().mode() & 0o777
}

/// Returns `dir` and all paths below it.
fn all_of(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    let below = entries.flat_map(|path| if path.is_dir() { all_of(&path) } else { vec![path] });
    std::iter::once(dir.to_owned()).chain(below).collect()
}

#[track_caller]
fn assert_private(dir: &Path) {
    let paths = all_of(dir);
    let open: Vec<_> = paths.iter().map(|path| (path, mode(path))).filter(|(_, mode)| mode & 0o077 != 0).collect();
    assert!(open.is_empty(), "other users can access {open:?}");
}

#[test]
fn master_data_is_private() {
    let mut cluster = Cluster::master_on("127.0.0.1:0", without_umask);
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let table = cluster.dir.path().join("table.csv");
    fs::write(&table, "a\n1\n2\n").expect("table");
    let table = table.to_str().expect("UTF-8");
    assert_eq!(cluster.output(&["map", "a * 2", table, "-O", "plain", "--name", "job"]).lines().count(), 2);
    let data = cluster.dir.path().join("data");
    for part in ["store", "results", "uploads", "audit.ndjson", "lock"] {
        assert!(data.join(part).exists(), "{part}");
    }
    assert_private(&data);

    // Loosen the permissions to those that an earlier version used.
    for path in all_of(&data) {
        let open = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(&path, Permissions::from_mode(open)).expect("its owner's");
    }
    cluster.restart_master_with(without_umask);
    assert_private(&data);
    assert!(
        cluster.master.logged().contains("this directory was accessible to other users"),
        "{}",
        cluster.master.logged()
    );

    cluster.master.kill();
    let backup = cluster.dir.path().join("backup.tar");
    let mut export = quipu();
    export.args(["store", "export"]).arg(&backup).arg("--data-dir").arg(&data);
    assert!(without_umask(export).status().expect("runs").success());
    assert_eq!(mode(&backup), 0o600);
    let restored = cluster.dir.path().join("restored");
    let mut import = quipu();
    import.args(["store", "import"]).arg(&backup).arg("--data-dir").arg(&restored);
    assert!(without_umask(import).status().expect("runs").success());
    assert_private(&restored);
}

#[test]
fn files_written_by_quipu_up_are_private() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut up = quipu();
    up.args(["up", "--http", "127.0.0.1:0", "--workers", "1", "--slots-per-worker", "1"]);
    up.args(["--secret-file", "state/secret", "--data-dir", "data", "--log-dir", "logs"]).current_dir(dir.path());
    let mut up = Node::start(without_umask(up), dir.path().join("up.log"));
    for part in ["state", "data", "logs"] {
        assert_private(&dir.path().join(part));
    }
    up.kill();
}

#[test]
fn private_key_that_others_can_read_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [certificate, key, _] = super::access::own_certificate(dir.path(), &["localhost"]);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).expect("its owner's");
    let mut master = quipu();
    master.args(["master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0"]);
    master.arg("--http-cert").arg(&certificate).arg("--http-key").arg(&key);
    master.arg("--data-dir").arg(dir.path().join("data"));
    let refused = master.output().expect("runs");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(78), "{message}");
    assert!(message.contains("key.pem has mode 0644") && message.contains("chmod 600"), "{message}");
}
