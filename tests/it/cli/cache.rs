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
fn entries(folder: &Path) -> BTreeSet<(PathBuf, u64)> {
    fs::read_dir(folder.join("cache")).into_iter().flatten().flatten().map(|file| (file.path(), file.ino())).collect()
}

/// Returns how many shards a command runs with `--cache`. Asserts that its output equals that of an uncached run.
#[track_caller]
fn shards_run_by(command: impl Fn(&[&str]) -> Command, folder: &Path, line: &str) -> usize {
    let before = entries(folder);
    let [scratch, cached] = [line.to_owned(), format!("{line} --cache")].map(|line| {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(folder).env("QUIPU_WORKER__CACHE_DIR", folder.join("cache")).output().unwrap()
    });
    assert!(scratch.status.success() && scratch == cached, "{line}: {}", String::from_utf8_lossy(&cached.stderr));
    entries(folder).difference(&before).count()
}

#[track_caller]
fn shards_run(folder: &Path, line: &str) -> usize {
    shards_run_by(quipu, folder, line)
}

fn write_part(folder: &Path, name: &str, rows: u32) {
    let mut text = String::from("k,x\n");
    (0..rows).for_each(|row| writeln!(text, "{},{:.6}", row % 7, f64::from(row + rows).sin()).unwrap());
    fs::create_dir_all(folder.join("t")).and_then(|()| fs::write(folder.join("t").join(name), text)).unwrap();
}

#[test]
fn grown_table_runs_only_new_shards() {
    // Shards of a grouped job have four times as many rows.
    let jobs = [("x*0.1 t --reduce sum,variance", 1), ("t --reduce mean(x) --by k", 4), ("7/k t --on-error null", 1)];
    for (job, scale) in jobs {
        let (folder, line) = (tempfile::tempdir().unwrap(), format!("map {job}"));
        let folder = folder.path();
        write_part(folder, "a.csv", scale * 40_001);
        write_part(folder, "b.csv", scale * 30_000);
        assert_eq!(shards_run(folder, &line), 3, "{job}");
        assert_eq!(shards_run(folder, &format!("{line} --slots 3 --name other")), 0, "{job}");
        write_part(folder, "c.csv", 1_000);
        assert_eq!(shards_run(folder, &line), 1, "{job}");
    }
}

#[test]
fn each_reduction_pass_is_cached() {
    let folder = tempfile::tempdir().unwrap();
    let line = "sample x -n 300000 --draw x=normal(0,1) --reduce quantile(0.3,exact)";
    assert_eq!([shards_run(folder.path(), line), shards_run(folder.path(), line)], [4, 0]);
}

#[test]
fn changed_inputs_invalidate_cache() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    // Keep the size and modification time constant, so that only the content changes.
    let write = |name: &str, formula: &str| {
        let mut command = quipu(&["sweep", formula, "--over", "k=1,2", "-o", name]);
        assert!(command.current_dir(folder).output().unwrap().status.success());
        fs::File::open(folder.join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    for table in ["t.csv", "t.parquet"] {
        let line = |v: u8| format!("map {table} --set y=result*l*v --lookup l=l.csv:k -v v={v}");
        write("l.csv", "k");
        for (file, formula, expected) in [(table, "k", 1), (table, "k", 0), (table, "k+1", 1), ("l.csv", "k+1", 1)] {
            write(file, formula);
            assert_eq!(shards_run(folder, &line(1)), expected, "{file} {formula}");
        }
        assert_eq!(shards_run(folder, &line(2)), 1);
        for (path, _) in entries(folder) {
            fs::write(&path, [fs::read(&path).unwrap(), b"damage".to_vec()].concat()).unwrap();
        }
        assert_eq!(shards_run(folder, &line(2)), 1);
    }
}

#[test]
fn full_cache_evicts_least_recently_used() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    fs::write(folder.join("small.toml"), "worker.cache_bytes_max = 10000").unwrap();
    fs::create_dir(folder.join("cache")).and_then(|()| fs::write(folder.join("cache/mine"), "")).unwrap();
    let ran = [1, 2, 1, 3, 1, 2].map(|v| shards_run(folder, &format!("sweep x+{v} --over x=1,2 --config small.toml")));
    assert_eq!((ran, entries(folder).len()), ([1, 1, 0, 1, 0, 1], 3));
}

#[test]
fn shared_cache_is_per_namespace() {
    let mut cluster = Cluster::master();
    let folder = cluster.folder.path().to_owned();
    for log in ["a.log", "b.log"] {
        let mut command = cluster.worker_command(&cluster.master.address("gossip"));
        command.env("QUIPU_WORKER__CACHE_DIR", folder.join("cache"));
        cluster.workers.push(Node::start(command, folder.join(log)));
    }
    let ran = |more: &str| shards_run_by(|args| cluster.client(args), &folder, &format!("map x t --reduce sum{more}"));
    write_part(&folder, "a.csv", 40_001);
    write_part(&folder, "b.csv", 30_000);
    assert_eq!([ran(""), ran(""), ran(" --namespace other")], [3, 0, 3]);
    write_part(&folder, "c.csv", 1_000);
    assert_eq!(ran(""), 1);
}
