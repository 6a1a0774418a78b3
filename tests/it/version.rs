//! Checks that every file with the version agrees with `Cargo.toml`, and that the build script finds the commit.

#[allow(dead_code, clippy::print_stdout, reason = "only cargo calls its `main`")]
#[path = "../../build.rs"]
mod build_script;

use crate::support::command::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the first group of each match of `pattern` in a file of the source tree.
fn matches(file: &str, pattern: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect("a readable file");
    let pattern = regex::Regex::new(pattern).expect("a valid pattern");
    let found: Vec<String> = pattern.captures_iter(&text).map(|groups| groups[1].to_owned()).collect();
    assert!(!found.is_empty(), "{file} does not match {pattern}");
    found
}

#[test]
fn version_number_is_the_same_in_every_file() {
    // The pattern skips `quipu-fuzz`, whose version is always 0.0.0.
    let locked = r#"name = "quipu[a-z-]*"\nversion = "(0\.[1-9].*|[1-9].*)""#;
    for (file, pattern) in [
        ("Cargo.lock", locked),
        ("fuzz/Cargo.lock", locked),
        ("deploy/helm/quipu/Chart.yaml", r"(?m)^version: (.*)"),
        ("deploy/helm/quipu/Chart.yaml", r"(?m)^appVersion: (.*)"),
        ("docs/KUBERNETES.md", r"/quipu:(\S+)"),
    ] {
        for found in matches(file, pattern) {
            assert_eq!(found, VERSION, "{file}");
        }
    }
}

#[test]
fn changelog_begins_with_version() {
    assert_eq!(matches("CHANGELOG.md", r"(?m)^## (\S+)")[0], VERSION);
}

#[test]
fn wheels_take_version_from_cargo() {
    for file in ["python/pyproject.toml", "python/cli/pyproject.toml"] {
        let dynamic = matches(file, r"(?m)^dynamic = (.*)");
        assert!(dynamic[0].contains(r#""version""#), "{file}: {dynamic:?}");
    }
}

#[test]
fn version_option_prints_version_and_commit() {
    let line = run(&["--version"]).ok();
    assert_eq!(line, format!("quipu {}\n", env!("BINARY_VERSION")));
    let pattern = format!(r"^quipu {}( \([0-9a-f]+\))?\n$", regex::escape(VERSION));
    assert!(regex::Regex::new(&pattern).unwrap().is_match(&line), "{line}");
}

/// Runs git without the caller's configuration and repository.
fn git(directory: &Path, args: &[&str]) -> String {
    let mut command = Command::new("git");
    command.current_dir(directory).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]).args(args);
    let output = command.output().expect("git is installed");
    assert!(output.status.success(), "git {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Adds a commit, and returns its abbreviation.
fn add_commit(directory: &Path) -> String {
    git(directory, &["commit", "--allow-empty", "--message", "Test"]);
    git(directory, &["rev-parse", "HEAD"])[..8].to_owned()
}

/// Returns a repository whose one commit has this project's files for `git archive`, and that commit.
fn repository() -> (TempDir, String) {
    let directory = TempDir::new().expect("a temporary directory");
    let attributes = Path::new(env!("CARGO_MANIFEST_DIR")).join(".gitattributes");
    fs::copy(attributes, directory.path().join(".gitattributes")).expect("a copy");
    fs::write(directory.path().join(".git-commit"), "$Format:%H$\n").expect("a writable directory");
    git(directory.path(), &["init"]);
    git(directory.path(), &["add", "."]);
    let commit = add_commit(directory.path());
    (directory, commit)
}

/// Returns the content of each path that the build script watches; a directory has none.
fn contents(paths: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    paths.iter().map(|path| fs::read(path).ok()).collect()
}

#[test]
fn build_script_finds_the_commit_of_a_git_clone() {
    let (clone, commit) = repository();
    assert_eq!(build_script::commit(clone.path()), Some(commit));
}

#[test]
fn build_script_finds_the_commit_of_a_git_worktree() {
    let (clone, _) = repository();
    git(clone.path(), &["worktree", "add", "other"]);
    let worktree = clone.path().join("other");
    let commit = add_commit(&worktree);
    assert_eq!(build_script::commit(&worktree), Some(commit));
}

#[test]
fn build_script_finds_the_commit_of_a_git_archive() {
    let (clone, commit) = repository();
    git(clone.path(), &["archive", "--prefix=source/", "--output=source.tar", "HEAD"]);
    assert!(Command::new("tar").current_dir(clone.path()).args(["-xf", "source.tar"]).status().unwrap().success());
    add_commit(clone.path());
    assert_eq!(build_script::commit(&clone.path().join("source")), Some(commit));
}

#[test]
fn build_script_ignores_an_enclosing_git_repository() {
    let (outer, _) = repository();
    let source = outer.path().join("source");
    fs::create_dir(&source).unwrap();
    assert_eq!(build_script::commit(&source), None);
    assert_eq!(build_script::watched_paths(&source), Vec::<PathBuf>::new());
}

#[test]
fn new_commit_changes_a_file_that_the_build_script_watches() {
    for preparation in [&["status"][..], &["pack-refs", "--all"], &["checkout", "--detach"]] {
        let (clone, _) = repository();
        git(clone.path(), preparation);
        let watched = build_script::watched_paths(clone.path());
        let before = contents(&watched);
        add_commit(clone.path());
        assert_ne!(contents(&watched), before, "{preparation:?}");
    }
}

#[test]
fn commit_in_another_worktree_triggers_no_rebuild() {
    let (clone, _) = repository();
    git(clone.path(), &["worktree", "add", "other"]);
    let watched = build_script::watched_paths(clone.path());
    let before = contents(&watched);
    add_commit(&clone.path().join("other"));
    assert!(before.iter().all(Option::is_some), "only files are watched: {watched:?}");
    assert_eq!(contents(&watched), before);
}
