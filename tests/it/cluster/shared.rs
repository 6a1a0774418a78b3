//! Shared tables, which the master and the workers open by path from separate processes.

use crate::support::{Cluster, Node, quipu};
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Output;

const ROWS: u64 = 100_000;

fn table(factor: u64) -> String {
    let mut table = String::from("id,price\n");
    for id in 0..ROWS {
        writeln!(table, "{id},{}", id % 911 * factor).expect("text");
    }
    table
}

fn failure_text(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn shared_table_is_read_in_place() {
    let files = tempfile::tempdir().expect("a temporary directory");
    let [shared, config] = ["shared", "quipu.toml"].map(|name| files.path().join(name));
    fs::create_dir(&shared).expect("a directory");
    fs::write(&config, format!("[cluster]\nshared_paths = [{shared:?}]\n[namespaces.b]\nshared_paths = []\n"))
        .expect("written");
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_CONFIG", &config);
        command
    });
    let [real, latest, outside, out] = ["shared/1.csv", "shared/latest.csv", "secret.csv", "shared/out.csv"]
        .map(|name| files.path().join(name).to_str().expect("a path").to_owned());
    fs::write(&real, table(1)).expect("written");
    fs::write(&outside, table(1)).expect("written");
    symlink("1.csv", &latest).expect("a link");
    symlink(&outside, &out).expect("a link");

    for path in [&outside, &out] {
        let refused = failure_text(&cluster.run(&["submit", "map", "price", path, "--shared"]), 77);
        assert!(refused.contains("shared"), "{refused}");
    }
    let args_of_b = ["submit", "map", "price", &real, "--shared", "--namespace", "b"];
    assert!(failure_text(&cluster.run(&args_of_b), 77).contains("cluster.shared_paths"));

    let sum = ["map", "price * 2", &latest, "--shared", "--reduce", "sum"];
    let job = cluster.output(&[&["submit"], &sum[..]].concat());
    fs::write(&real, table(3)).expect("written");
    for name in ["one", "two"] {
        let mut command = cluster.worker_command(&cluster.master.address("gossip"));
        command.env("QUIPU_CONFIG", &config);
        cluster.workers.push(Node::start(command, cluster.dir.path().join(name)));
    }
    cluster.wait_for_workers(2);
    let failed = failure_text(&cluster.run(&["job", "wait", job.trim()]), 65);
    assert!(failed.contains("table_changed") || failed.contains("written to after"), "{failed}");
    let again = cluster.output(&["job", "retry", job.trim()]);
    cluster.output(&["job", "wait", again.trim()]);
    let here = quipu().args(sum).output().expect("runs");
    assert_eq!(cluster.output(&["job", "result", again.trim()]).trim(), String::from_utf8_lossy(&here.stdout).trim());

    let map = ["map", "price * 2", &latest, "--shared", "--where", "id % 7 != 0"];
    let here = quipu().args(map).output().expect("runs");
    assert!(cluster.output(&map).into_bytes() == here.stdout, "the same bytes as without a cluster");
    let both = ["map", &latest, &real, "--shared", "--reduce", "n=count(id)"];
    assert!(cluster.output(&both).contains(&format!("\"n\":{}", 2 * ROWS)));
    let pattern = format!("{}/*.csv", shared.display());
    assert!(failure_text(&cluster.run(&["map", "price", &pattern, "--shared"]), 77).contains("out.csv leaves"));
    let uploads = fs::read_dir(cluster.dir.path().join("data/uploads")).map_or(0, Iterator::count);
    assert_eq!(uploads, 0, "nothing travelled");
}
