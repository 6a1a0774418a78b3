use super::*;
use std::fs;

const PROBE: ProbeId = ProbeId(7);

fn storage(root: &Path) -> ProbedStorage {
    let dirs = SharedDirs::Below(vec![root.into()]);
    let list = |_: &_, _| Listings::new();
    ProbedStorage { inputs: dirs.clone(), outputs: dirs, stores: Arc::default(), checks_urls: true, list }
}

fn dir(root: &Path, path: &str) -> String {
    format!("{}/{path}/", root.display())
}

fn commit(root: &Path, dataset: &str) {
    fs::create_dir_all(root.join(dataset).join(PRIVATE_DIRECTORY)).unwrap();
    fs::write(root.join(dataset).join(MANIFEST), "{}").unwrap();
}

#[test]
fn write_probe_leaves_no_file_behind() {
    let root = tempfile::tempdir().unwrap();
    storage(root.path()).check_writable(&dir(root.path(), "a/b")).unwrap();
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
}

#[test]
fn probe_marker_is_created_in_the_private_directory_of_a_dataset() {
    let root = tempfile::tempdir().unwrap();
    commit(root.path(), "a");
    let levels_up = |path| storage(root.path()).mark(&dir(root.path(), path), PROBE, 1).unwrap().0;
    assert_eq!([levels_up("a"), levels_up("b/c")], [0, 3]);
}

#[test]
fn probe_reports_only_the_first_marker_unless_this_node_created_it() {
    let root = tempfile::tempdir().unwrap();
    let (storage, dir) = (storage(root.path()), dir(root.path(), "a"));
    let marks = [1, 2, 3].map(|number| ProbeMark { levels_up: 2, number });
    for number in [2, 3] {
        storage.mark(&dir, PROBE, number).unwrap();
    }
    let seen = |own| storage.look(&dir, PROBE, &marks, own).unwrap().seen;
    assert_eq!(seen(Some(marks[1])), marks[1..]);
    assert_eq!(seen(Some(marks[2])), [marks[1]]);
    assert_eq!(seen(None), [marks[1]]);
}

#[test]
fn probe_finds_datasets_at_or_beside_the_output_path() {
    let root = tempfile::tempdir().unwrap();
    let content = |path| storage(root.path()).look(&dir(root.path(), path), PROBE, &[], None).unwrap().content;
    assert_eq!(content("a"), StorageContent::Nothing);
    commit(root.path(), "a");
    assert_eq!(content("a"), StorageContent::Dataset);
    assert_eq!([content("b"), content("b/c")], [StorageContent::Neighbours; 2]);
}

#[test]
fn reported_mount_is_the_same_after_the_dataset_is_created() {
    let root = tempfile::tempdir().unwrap();
    let mount = || storage(root.path()).mount(&dir(root.path(), "a/b")).unwrap();
    let before = mount();
    commit(root.path(), "a/b");
    assert_eq!(mount(), before);
}

#[test]
fn probe_distinguishes_the_causes_of_an_unwritable_output() {
    let root = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(".", root.path().join("link")).unwrap();
    fs::write(root.path().join("file"), "").unwrap();
    let problem =
        |allowed: &str, path| storage(&root.path().join(allowed)).check_writable(&dir(root.path(), path)).unwrap_err();
    assert!(matches!(problem("", "link/a"), StorageProblem::Link(_)));
    assert!(matches!(problem("", "file/a"), StorageProblem::BadPath(_)));
    assert!(matches!(problem("gone", "other"), StorageProblem::NotConfigured(_)));
    assert_eq!(problem("gone", "gone/a"), StorageProblem::Missing);
}

#[test]
fn input_must_match_pinned_version() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("a"), "x").unwrap();
    let problem = |name: &str, version| {
        let path = root.path().join(name).display().to_string();
        storage(root.path()).read(vec![PinnedInput::File { path, version }]).map(|(_, problem)| problem)
    };
    assert_eq!(problem("a", None), None);
    assert_eq!(problem("a", Some(FileVersion { bytes: 1, modified_us: 1 })), Some(StorageProblem::NewerVersion));
    assert_eq!(problem("a", Some(FileVersion { bytes: 1, modified_us: i64::MAX })), Some(StorageProblem::OtherVersion));
    assert_eq!(problem("b", None), Some(StorageProblem::Missing));
}
