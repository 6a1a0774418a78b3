//! Sets `BINARY_VERSION`, the text of `quipu --version`: the version and, where it is known, the commit. Also
//! chooses the linker options of an optimised binary.
//!
//! Only this package reads the commit, so that a new one rebuilds no other crate. The variable has no prefix `QUIPU_`,
//! because `cargo run` also passes it to the program, which reads such variables as configuration.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// A file that holds the commit in a `git archive` or a container build, and a placeholder in a clone.
const COMMIT_FILE: &str = ".git-commit";
/// The number of hexadecimal digits that name a commit.
const COMMIT_DIGITS: usize = 8;
/// Makes the linker merge identical functions and read-only data. Each crate has its own copies of vtables and panic
/// locations, and relocating them causes most page faults of a short command. Two immutable statics with equal contents
/// may then share an address, so no code may use such an address as an identity.
const MERGE_IDENTICAL: &str = "-Wl,--icf=all,--ignore-data-address-equality";

fn main() {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("set by cargo"));
    println!("cargo::rerun-if-changed=build.rs");
    for path in watched_paths(&root) {
        println!("cargo::rerun-if-changed={}", path.strip_prefix(&root).unwrap_or(&path).display());
    }
    let suffix = commit(&root).map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=BINARY_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") && links_with(MERGE_IDENTICAL) {
        println!("cargo::rustc-link-arg-bins={MERGE_IDENTICAL}");
    }
}

/// Returns whether the target's linker accepts `argument`, by linking an empty program.
fn links_with(argument: &str) -> bool {
    let variable = |name| env::var(name).unwrap_or_default();
    let source = Path::new(&variable("OUT_DIR")).join("probe.rs");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(&source).args(["--out-dir", &variable("OUT_DIR"), "--target", &variable("TARGET")]);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={argument}"));
    fs::write(&source, "fn main() {}").and_then(|()| rustc.output()).is_ok_and(|output| output.status.success())
}

/// Returns the abbreviated commit of the source tree at `root`, if it is known.
pub(crate) fn commit(root: &Path) -> Option<String> {
    let recorded = fs::read_to_string(root.join(COMMIT_FILE)).unwrap_or_default();
    abbreviated(recorded.trim()).or_else(|| abbreviated(&git(root, &["rev-parse", "--verify", "HEAD"])?))
}

fn abbreviated(hash: &str) -> Option<String> {
    let is_hash = !hash.is_empty() && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| hash.chars().take(COMMIT_DIGITS).collect())
}

/// Returns the paths that change when the commit does. All exist, because a missing one would make cargo rerun this
/// script in every build.
pub(crate) fn watched_paths(root: &Path) -> Vec<PathBuf> {
    let git_path = |name: &str| git(root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
    let mut paths = vec![root.join(COMMIT_FILE)];
    paths.extend(git_path("HEAD"));
    if let Some(branch) = git(root, &["symbolic-ref", "HEAD"]) {
        // A branch in `packed-refs` has no ref file until its next commit, so watch its reflog, which that commit also
        // changes. If there is no reflog, watch the whole `refs` directory.
        let candidates = [branch.clone(), format!("logs/{branch}"), "refs".to_owned()];
        paths.extend(candidates.iter().filter_map(|name| git_path(name)).find(|path| path.exists()));
    }
    // The reftable format keeps a worktree's HEAD and the shared branches in these directories.
    for option in ["--git-dir", "--git-common-dir"] {
        paths.extend(git(root, &["rev-parse", option]).map(|directory| root.join(directory).join("reftable")));
    }
    paths.retain(|path| path.exists());
    paths
}

/// Returns the output of a git command, or `None` if it fails or git is missing. Naming the repository keeps git from
/// finding an unrelated one that encloses `root`.
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(root).env_remove("GIT_COMMON_DIR").arg("--git-dir=.git").args(args);
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
