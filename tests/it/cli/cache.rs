//! `--cache`: cached shards are not run again, and the output is byte-identical to an uncached run.

use crate::support::command::quipu;
use crate::support::{Cluster, Node};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the cache's files with their inodes, because a shard that runs again writes a new file under the same name.
fn entries(dir: &Path) -> BTreeSet<(PathBuf, u64)> {
    fs::read_dir(dir.join("cache")).into_iter().flatten().flatten().map(|file| (file.path(), file.ino())).collect()
}

/// Returns how many shards a command runs with `--cache`. Asserts that its output equals that of an uncached run.
#[track_caller]
fn shards_run_by(command: impl Fn(&[&str]) -> Command, dir: &Path, line: &str) -> usize {
    let before = entries(dir);
    let [scratch, cached] = [line.to_owned(), format!("{line} --cache")].map(|line| {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(dir).env("QUIPU_WORKER__CACHE_DIR", dir.join("cache")).output().unwrap()
    });
    assert!(scratch.status.success() && scratch == cached, "{line}: {}", String::from_utf8_lossy(&cached.stderr));
    entries(dir).difference(&before).count()
}

#[track_caller]
fn shards_run(dir: &Path, line: &str) -> usize {
    shards_run_by(quipu, dir, line)
}

fn write_part(dir: &Path, name: &str, rows: u32) {
    let mut text = String::from("k,x\n");
    (0..rows).for_each(|row| writeln!(text, "{},{:.6}", row % 7, f64::from(row + rows).sin()).unwrap());
    fs::create_dir_all(dir.join("t")).and_then(|()| fs::write(dir.join("t").join(name), text)).unwrap();
}

#[test]
fn only_new_shards_run_after_rows_are_appended_to_a_table() {
    // Shards of a grouped job have four times as many rows.
    let jobs = [("x*0.1 t --reduce sum,variance", 1), ("t --reduce mean(x) --by k", 4), ("7/k t --on-error null", 1)];
    for (job, scale) in jobs {
        let (dir, line) = (tempfile::tempdir().unwrap(), format!("map {job}"));
        let dir = dir.path();
        write_part(dir, "a.csv", scale * 40_001);
        write_part(dir, "b.csv", scale * 30_000);
        assert_eq!(shards_run(dir, &line), 3, "{job}");
        assert_eq!(shards_run(dir, &format!("{line} --slots 3 --name other")), 0, "{job}");
        write_part(dir, "c.csv", 1_000);
        assert_eq!(shards_run(dir, &line), 1, "{job}");
    }
}

#[test]
fn each_reduction_pass_is_cached() {
    let dir = tempfile::tempdir().unwrap();
    let line = "sample x -n 300000 --draw x=normal(0,1) --reduce quantile(0.3,exact)";
    assert_eq!([shards_run(dir.path(), line), shards_run(dir.path(), line)], [4, 0]);
}

#[test]
fn changed_inputs_invalidate_cache() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // Keep the size and modification time constant, so that only the content changes.
    let write = |name: &str, formula: &str| {
        let mut command = quipu(&["sweep", formula, "--over", "k=1,2", "-o", name]);
        assert!(command.current_dir(dir).output().unwrap().status.success());
        fs::File::open(dir.join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    for table in ["t.csv", "t.parquet"] {
        let line = |v: u8| format!("map {table} --set y=result*l*v --lookup l=l.csv:k -v v={v}");
        write("l.csv", "k");
        for (file, formula, expected) in [(table, "k", 1), (table, "k", 0), (table, "k+1", 1), ("l.csv", "k+1", 1)] {
            write(file, formula);
            assert_eq!(shards_run(dir, &line(1)), expected, "{file} {formula}");
        }
        assert_eq!(shards_run(dir, &line(2)), 1);
        for (path, _) in entries(dir) {
            fs::write(&path, [fs::read(&path).unwrap(), b"damage".to_vec()].concat()).unwrap();
        }
        assert_eq!(shards_run(dir, &line(2)), 1);
    }
}

#[test]
fn full_cache_evicts_the_least_recently_used_entries() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("small.toml"), "worker.cache_bytes_max = 10000").unwrap();
    fs::create_dir(dir.join("cache")).and_then(|()| fs::write(dir.join("cache/mine"), "")).unwrap();
    let ran = [1, 2, 1, 3, 1, 2].map(|v| shards_run(dir, &format!("sweep x+{v} --over x=1,2 --config small.toml")));
    assert_eq!((ran, entries(dir).len()), ([1, 1, 0, 1, 0, 1], 3));
}

#[test]
fn shared_cache_is_per_namespace() {
    let mut cluster = Cluster::master();
    let dir = cluster.dir.path().to_owned();
    for log in ["a.log", "b.log"] {
        let mut command = cluster.worker_command(&cluster.master.address("gossip"));
        command.env("QUIPU_WORKER__CACHE_DIR", dir.join("cache"));
        cluster.workers.push(Node::start(command, dir.join(log)));
    }
    let ran = |more: &str| shards_run_by(|args| cluster.client(args), &dir, &format!("map x t --reduce sum{more}"));
    write_part(&dir, "a.csv", 40_001);
    write_part(&dir, "b.csv", 30_000);
    assert_eq!([ran(""), ran(""), ran(" --namespace other")], [3, 0, 3]);
    write_part(&dir, "c.csv", 1_000);
    assert_eq!(ran(""), 1);
}
