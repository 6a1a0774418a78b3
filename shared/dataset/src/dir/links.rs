//! Follows the symbolic links that lead to a dataset's partitions, such as `sales/latest -> day=2`.
//!
//! The real path of a directory is not enough to find its dataset, because a partition may itself be a link.

use super::layout::{PRIVATE_DIR, absolute, enclosing_dirs};
use quipu_node::files::SharedDirs;
use quipu_node::objects::is_url;
use std::path::{Component, Path, PathBuf};

/// The longest chain of symbolic links that Linux follows.
pub(crate) const LINKS_MAX: usize = 40;

/// Returns the directory's path with a trailing slash, and without `.` or repeated slashes in the middle.
fn spelled(dir: &Path) -> Option<String> {
    Some(format!("{}/", PathBuf::from_iter(dir.components()).to_str()?.trim_end_matches('/')))
}

/// Replaces the last directory of `dir` that is no partition by its target, if it is a link.
fn follow(dir: &str) -> Option<String> {
    let outer = *enclosing_dirs(dir).last()?;
    let link = Path::new(outer.trim_end_matches('/'));
    let mut target = link.parent()?.join(link.read_link().ok()?);
    if target.components().any(|component| component == Component::ParentDir) {
        target = target.parent()?.canonicalize().ok()?.join(target.file_name()?);
    }
    spelled(&target.join(&dir[outer.len()..]))
}

/// Returns the local directory `dir`, and its further paths as its links are followed one at a time.
pub(crate) fn paths_of(dir: &str) -> impl Iterator<Item = String> {
    let first = if dir.is_empty() || is_url(dir) { None } else { spelled(dir.as_ref()) };
    std::iter::successors(first, |dir| follow(dir)).take(LINKS_MAX)
}

/// If `dir` reaches a dataset's partition through a link, returns its path within that dataset. Only that path leads to
/// the manifest, and has the partition's values.
pub(crate) fn linked_partition(dir: &str, dirs: &SharedDirs) -> Option<String> {
    let exists = |path: &str| dirs.metadata(absolute(path).as_ref()).is_ok();
    let is_in_dataset = |dir: &String| enclosing_dirs(dir).iter().any(|root| exists(&format!("{root}{PRIVATE_DIR}")));
    let mut paths = paths_of(dir).peekable();
    let own = paths.next()?;
    if paths.peek().is_none() || !exists(&own) || is_in_dataset(&own) {
        return None;
    }
    paths.find(is_in_dataset)
}
