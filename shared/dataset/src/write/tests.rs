//! Runs that write a local directory, read back through [`open`].

use super::*;
use crate::dir::Manifest;
use crate::{Cancel, Config, ReadOptions, SharedStorage, open};
use quipu_node::files::SharedDirs;
use quipu_spec::dataset::run_of;
use quipu_spec::job::{JobKind, TableFormat, TableInput, TableSchema};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

fn stage(directory: &Path, options: WriteOptions, results: &str) -> Result<PendingCommit, DatasetError> {
    let spec = JobSpec { format: RowFormat::Csv, ..JobSpec::new(JobKind::Eval { formulas: Vec::new() }) };
    let target = OutputTarget::new(&format!("{}/", directory.display()), options, &LimitsConfig::default())?;
    target.begin_run(spec, None)?.stage(&mut results.as_bytes())
}

fn rows(directory: &Path) -> Result<u64, DatasetError> {
    open(&[directory.into()], &ReadOptions::default(), &Cancel::default())?.local(&Config::default()).count_rows()
}

#[test]
fn rows_are_visible_after_commit() {
    let directory = tempfile::tempdir().unwrap();
    let options = WriteOptions { partition_by: vec!["k".into()], ..WriteOptions::default() };
    let staged = stage(directory.path(), options, "k,x\na,1\nb,2\na,3\n").unwrap();
    assert!(matches!(rows(directory.path()), Err(DatasetError::InvalidData { .. })));
    staged.commit().unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 3);
    assert!(directory.path().join("k=b").is_dir());
}

/// Rewrites a dataset from the path that `alias` gives its file, with an append between the read and the commit.
fn rewrite_from(alias: fn(&Path, &Path)) -> Result<(), DatasetError> {
    let site = tempfile::tempdir().unwrap();
    let (dataset, outside) = (site.path().join("d"), site.path().join("outside"));
    let options = WriteOptions { partition_by: vec!["k".into()], ..WriteOptions::default() };
    let append = || stage(&dataset, WriteOptions { append: true, ..options.clone() }, "k,x\na,1\n").unwrap().commit();
    append().unwrap();
    alias(&dataset.join("k=a"), &outside);
    let file = fs::read_dir(&outside).unwrap().next().unwrap().unwrap().path();
    let table = open(&[file], &ReadOptions::default(), &Cancel::default()).unwrap();
    let overwrite = WriteOptions { overwrite: true, ..options.clone() };
    let mut target = OutputTarget::new(&format!("{}/", dataset.display()), overwrite, &LimitsConfig::default())?;
    target.note_read(table.versions());
    append().unwrap();
    let spec = JobSpec { format: RowFormat::Csv, ..JobSpec::new(JobKind::Eval { formulas: Vec::new() }) };
    target.begin_run(spec, None)?.stage(&mut &b"k,x\na,2\n"[..])?.commit()
}

#[test]
fn rewrite_from_the_target_of_a_linked_partition_conflicts() {
    let outcome = rewrite_from(|partition, outside| {
        fs::rename(partition, outside).unwrap();
        std::os::unix::fs::symlink(outside, partition).unwrap();
    });
    assert!(outcome.unwrap_err().to_string().starts_with("conflict"));
}

#[test]
fn overwrite_from_a_copied_file_has_no_conflict() {
    let outcome = rewrite_from(|partition, outside| {
        let file = fs::read_dir(partition).unwrap().next().unwrap().unwrap();
        fs::create_dir(outside).unwrap();
        fs::copy(file.path(), outside.join(file.file_name())).unwrap();
    });
    assert!(outcome.is_ok(), "{outcome:?}");
}

#[test]
fn dropped_run_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    drop(stage(directory.path(), WriteOptions::default(), "x\n1\n").unwrap());
    assert!(matches!(rows(directory.path()), Err(DatasetError::NotFound { .. })));
}

#[test]
fn write_that_fails_after_a_clean_reports_the_abort() {
    struct CleanedMeanwhile(String);
    impl Read for CleanedMeanwhile {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            DatasetDir::new(&self.0, &LimitsConfig::default()).unwrap().clean(Duration::ZERO).unwrap();
            Err(io::ErrorKind::NotFound.into())
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let root = format!("{}/", directory.path().display());
    let spec = JobSpec { format: RowFormat::Csv, ..JobSpec::new(JobKind::Eval { formulas: Vec::new() }) };
    let target = OutputTarget::new(&root, WriteOptions::default(), &LimitsConfig::default()).unwrap();
    let staged = target.begin_run(spec, None).unwrap().stage(&mut CleanedMeanwhile(root));
    assert!(staged.is_err_and(|error| error.to_string().ends_with("was aborted")));
}

#[test]
fn second_write_to_a_dataset_needs_append_or_overwrite() {
    let directory = tempfile::tempdir().unwrap();
    let run = |options| stage(directory.path(), options, "x\n1\n")?.commit();
    run(WriteOptions::default()).unwrap();
    assert_eq!(run(WriteOptions::default()).unwrap_err().hint(), Some("give --overwrite or --append"));
    run(WriteOptions { append: true, ..WriteOptions::default() }).unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 2);
    run(WriteOptions { overwrite: true, ..WriteOptions::default() }).unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 1);
}

#[test]
fn second_write_to_a_partitioned_dataset_suggests_overwrite_partitions() {
    let directory = tempfile::tempdir().unwrap();
    let options = || WriteOptions { partition_by: vec!["k".into()], ..WriteOptions::default() };
    let run = || stage(directory.path(), options(), "k,x\na,1\n")?.commit();
    run().unwrap();
    assert!(run().unwrap_err().hint().unwrap().contains("--overwrite-partitions"));
}

/// A dataset of CSV whose runs are taken through their steps one by one, as a worker would.
struct Scene {
    directory: tempfile::TempDir,
    storage: SharedStorage,
}

fn id(run: u32) -> String {
    format!("{run:032x}")
}

/// Returns the path of a run's file in the partition `k`.
fn path(run: u32, k: &str) -> String {
    format!("k={k}/quipu-{}-{k}.csv", id(run))
}

impl Scene {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let outputs = SharedDirs::Below(vec![directory.path().into()]);
        fs::create_dir(directory.path().join(PRIVATE_DIR)).unwrap();
        Self {
            directory,
            storage: SharedStorage { output_folders: outputs, ..SharedStorage::for_user(&LimitsConfig::default()) },
        }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    fn dir(&self) -> DatasetDir {
        DatasetDir::new(self.directory.path().to_str().unwrap(), &LimitsConfig::default()).unwrap()
    }

    fn spec(&self, run: u32, mode: &str) -> JobSpec {
        let sink = json!({ "folder": self.dir().root, "run": id(run), "partition_by": ["k"] });
        let kind = json!({ "eval": { "formulas": [] } });
        serde_json::from_value(json!({ "kind": kind, "format": "csv", "sink": sink, "commit": { "mode": mode } }))
            .unwrap()
    }

    fn run_of(&self, spec: &JobSpec) -> WorkerRun {
        WorkerRun::new(spec, spec.sink.as_ref().unwrap(), &self.storage, &LimitsConfig::default().formula).unwrap()
    }

    fn run(&self, run: u32, mode: &str) -> WorkerRun {
        self.run_of(&self.spec(run, mode))
    }

    /// Stages a file of one row in each partition, and returns their list.
    fn stage(&self, run: u32, partitions: &[&str]) -> Vec<u8> {
        let (text, mut files) = (format!("run\n{run}\n"), Vec::new());
        for k in partitions {
            fs::write(self.at(&staged_path(&path(run, k))), &text).unwrap();
            files.push(json!({ "path": path(run, k), "rows": 1, "bytes": text.len(), "blake3": "" }));
        }
        json!({ "files": files }).to_string().into_bytes()
    }

    fn commit(&self, run: u32, mode: &str, partitions: &[&str]) {
        self.run(run, mode).commit(&self.stage(run, partitions)).unwrap();
    }

    /// Returns a dataset in which run 2 overwrote run 1, and was killed right after its commit.
    fn interrupted() -> Self {
        let scene = Self::new();
        scene.commit(1, "create", &["a", "b"]);
        scene.commit(2, "overwrite", &["a", "c"]);
        for k in ["a", "c"] {
            fs::rename(scene.at(&path(2, k)), scene.at(&staged_path(&path(2, k)))).unwrap();
        }
        for k in ["a", "b"] {
            fs::write(scene.at(&path(1, k)), "run\n1\n").unwrap();
        }
        scene
    }

    /// Returns the files that `**/*.csv` matches.
    fn visible(&self) -> Vec<String> {
        let entries = walkdir::WalkDir::new(&self.directory).sort_by_file_name().into_iter().flatten();
        let paths = entries.map(|entry| entry.path().strip_prefix(&self.directory).unwrap().display().to_string());
        paths.filter(|path| path.ends_with(".csv")).collect()
    }

    fn staged(&self) -> usize {
        self.dir().list(Selection::Private).unwrap().iter().filter(|file| file.path.ends_with(".staged")).count()
    }

    /// Returns the files that Quipu reads for a pattern.
    fn read(&self, pattern: &str) -> Vec<String> {
        let table = open(&[self.at(pattern)], &ReadOptions::default(), &Cancel::default()).unwrap();
        table.names().map(|name| name.strip_prefix(&self.dir().root).unwrap().to_owned()).collect()
    }

    /// Commits a run of partition `a` whose spec names the file of run 1 there as its table.
    fn rewrite(&self, run: u32, mode: &str) -> Result<(), DatasetError> {
        let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: Vec::new(), arrow: None };
        let input = TableInput::Shared { path: self.dir().at(&path(1, "a")), version: None };
        let kind = JobKind::Map { formula: "1".into(), condition: None, name: "one".into(), schema, input };
        self.run_of(&JobSpec { kind, ..self.spec(run, mode) }).commit(&self.stage(run, &["a"])).map(drop)
    }
}

#[test]
fn staged_files_are_invisible_to_readers() {
    let scene = Scene::new();
    let _staged = stage(scene.directory.path(), WriteOptions::default(), "x\n1\n").unwrap();
    assert_eq!((scene.staged(), scene.visible().len()), (1, 0));
}

#[test]
fn any_process_can_complete_an_interrupted_commit() {
    let completers: [fn(&Scene); 5] = [
        |scene| drop(scene.read("")),
        |scene| drop(scene.dir().clean(Duration::MAX).unwrap()),
        |scene| drop(scene.run(2, "overwrite").commit(b"").unwrap()),
        |scene| assert_eq!(scene.run(2, "overwrite").abort().unwrap().unwrap().files.len(), 2),
        |scene| assert_eq!(scene.run(3, "append").abort().unwrap(), None),
    ];
    for complete in completers {
        let scene = Scene::interrupted();
        complete(&scene);
        assert_eq!(scene.visible(), [path(2, "a"), path(2, "c")]);
    }
}

#[test]
fn append_completes_interrupted_commit() {
    let scene = Scene::interrupted();
    scene.commit(3, "append", &["d"]);
    assert_eq!(scene.visible(), [path(2, "a"), path(2, "c"), path(3, "d")]);
}

#[test]
fn worker_keeps_a_restored_file_but_completes_an_interrupted_deletion() {
    for is_restored in [false, true] {
        let scene = Scene::interrupted();
        if is_restored {
            scene.dir().reconcile(&[]).unwrap();
            fs::write(scene.at(&path(1, "b")), "run\n1\n").unwrap();
        }
        scene.run(3, "append").check_before_shard(0).unwrap();
        scene.commit(3, "append", &["d"]);
        assert_eq!(scene.visible(), [path(2, "a"), path(2, "c"), path(3, "d")]);
        assert_eq!(scene.at(&format!("k=b/_quipu-{}-b.csv.restored", id(1))).exists(), is_restored);
    }
}

#[test]
fn overwritten_run_cannot_publish_its_files_later() {
    let scene = Scene::interrupted();
    scene.commit(3, "overwrite", &["d"]);
    assert_eq!(scene.staged(), 0);
    scene.run(2, "overwrite").commit(b"").unwrap();
    assert_eq!(scene.visible(), [path(3, "d")]);
}

#[test]
fn glob_patterns_find_all_files_of_an_interrupted_commit() {
    for (pattern, partitions) in
        [("**/*.csv", &["a", "c"][..]), ("k=c", &["c"]), ("k=[bc]/*", &["c"]), ("k=a/*", &["a"])]
    {
        let scene = Scene::interrupted();
        assert_eq!(scene.read(pattern), Vec::from_iter(partitions.iter().map(|k| path(2, k))), "{pattern}");
    }
}

#[test]
fn readers_see_the_files_of_a_single_commit_during_overwrites() {
    let scene = Scene::new();
    let partitions = ["a", "b", "c", "d"];
    scene.commit(1, "create", &partitions);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (2..20).for_each(|run| scene.commit(run, "overwrite", &partitions)));
        while !writer.is_finished() {
            // Opening fails if a file is replaced meanwhile.
            let Ok(table) = open(&[scene.at("")], &ReadOptions::default(), &Cancel::default()) else { continue };
            let runs = BTreeSet::from_iter(table.names().map(run_of));
            assert_eq!((table.files(), runs.len()), (4, 1));
        }
    });
}

#[test]
fn aborted_run_cannot_be_committed() {
    for has_later_commit in [false, true] {
        let scene = Scene::new();
        scene.stage(1, &["a"]);
        assert_eq!(scene.run(1, "append").abort().unwrap(), None);
        assert_eq!((scene.staged(), scene.at("_quipu/manifest.json").exists()), (0, false));
        if has_later_commit {
            scene.commit(2, "create", &["b"]);
        }
        let late = scene.run(1, "append").commit(&scene.stage(1, &["a"]));
        assert!(late.unwrap_err().to_string().contains("was aborted"));
        assert!(!scene.visible().contains(&path(1, "a")));
    }
}

#[test]
fn abort_stops_already_prepared_commit() {
    let (scene, run) = (Scene::new(), id(1));
    let (dir, seen) = (scene.dir(), scene.dir().manifest().unwrap());
    scene.run(1, "create").abort().unwrap();
    assert!(dir.replace_manifest(&seen, &seen.manifest, &run).unwrap_err().to_string().contains("was aborted"));
}

#[test]
fn concurrent_commit_and_abort_agree_on_the_outcome() {
    let scene = Scene::new();
    for run in 0..20 {
        let list = scene.stage(run, &["a"]);
        let (committed, aborted) = std::thread::scope(|scope| {
            let commit = scope.spawn(|| scene.run(run, "append").commit(&list));
            let aborted = scene.run(run, "append").abort().unwrap();
            (commit.join().unwrap(), aborted)
        });
        assert_eq!(committed.is_ok(), aborted.is_some());
        assert_eq!(scene.visible().contains(&path(run, "a")), aborted.is_some());
    }
}

#[test]
fn worker_removes_files_written_after_their_run_has_ended() {
    let scene = Scene::new();
    scene.commit(1, "create", &["a"]);
    scene.commit(2, "overwrite", &["a"]);
    scene.run(3, "append").abort().unwrap();
    for (run, left) in [(1, 0), (2, 0), (3, 0), (4, 1)] {
        scene.stage(run, &["a"]);
        RunWatch::default()
            .discard_late_files(&scene.spec(run, "append").sink.unwrap(), &scene.storage, false)
            .unwrap();
        assert_eq!((scene.staged(), scene.visible()), (left, vec![path(2, "a")]), "run {run}");
    }
}

#[test]
fn writer_keeps_the_staged_files_of_a_concurrent_run() {
    let directory = tempfile::tempdir().unwrap();
    let append =
        || stage(directory.path(), WriteOptions { append: true, ..WriteOptions::default() }, "x\n1\n").unwrap();
    let first = append();
    append().commit().unwrap();
    first.commit().unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 2);
}

#[test]
fn writer_removes_files_of_abandoned_runs() {
    let scene = Scene::new();
    drop(scene.dir().claim(&id(1)).unwrap());
    (1..4).for_each(|run| drop(scene.stage(run, &["a"])));
    File::open(scene.at(&staged_path(&path(2, "a")))).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    scene.run(4, "create").check().unwrap();
    assert_eq!([1, 2, 3].map(|run| scene.at(&staged_path(&path(run, "a"))).exists()), [false, false, true]);
}

#[test]
fn manifest_remembers_overwritten_runs_that_still_have_files() {
    let mut manifest = Manifest { replaced: (0..1_002).map(id).collect(), ..Manifest::default() };
    manifest.forget_replaced(|run| run == id(1));
    assert_eq!([0, 1, 2].map(|run| manifest.has_committed(&id(run))), [false, true, true]);
}

#[test]
fn partition_overwrite_conflicts_only_within_its_partitions() {
    let scene = Scene::new();
    scene.commit(1, "create", &["a", "b"]);
    scene.commit(2, "append", &["b"]);
    assert!(scene.rewrite(3, "overwrite").unwrap_err().to_string().starts_with("conflict"));
    scene.rewrite(4, "overwrite_partitions").unwrap();
    assert!(scene.rewrite(5, "overwrite_partitions").unwrap_err().to_string().starts_with("conflict"));
    assert_eq!(scene.visible(), [path(4, "a"), path(1, "b"), path(2, "b")]);
}

#[test]
fn commit_fails_if_a_partition_path_is_a_regular_file() {
    let scene = Scene::new();
    scene.commit(1, "create", &["a"]);
    fs::write(scene.at("k=b"), "").unwrap();
    assert!(scene.run(2, "overwrite").commit(&scene.stage(2, &["b"])).is_err());
    assert_eq!(scene.read("k=a"), [path(1, "a")]);
}
