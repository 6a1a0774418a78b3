//! The naming scheme of the files in a dataset's directory.
//!
//! Before its commit, a run writes only files named `_quipu/quipu-RUN-..`, which have no table extension. The files get
//! their final names after the commit.

use percent_encoding::percent_decode_str;
use quipu_node::objects::is_url;
use quipu_spec::dataset::{NO_VALUE, directory_of, run_of};

/// The subdirectory of a dataset that holds the manifest and the uncommitted files of runs. Readers skip it because its
/// name starts with an underscore.
pub const PRIVATE_DIR: &str = "_quipu/";
pub(crate) const MANIFEST: &str = "_quipu/manifest.json";
pub(crate) const LOCK: &str = "_quipu/lock";

/// Returns the path of a run's private file, relative to its dataset. The file is removed once the run has ended.
pub fn private_path(run: &str, name: &str) -> String {
    format!("{PRIVATE_DIR}quipu-{run}-{name}")
}

/// Returns the name of a file. That of a run's file is unique across all partitions.
pub(crate) fn name_of(path: &str) -> &str {
    &path[directory_of(path).len()..]
}

/// Returns the path at which the file with the final `path` is staged until its run is committed. Both paths are
/// relative to the dataset.
pub fn staged_path(path: &str) -> String {
    let name = name_of(path);
    format!("{PRIVATE_DIR}{}.staged", name.rsplit_once('.').map_or(name, |(stem, _)| stem))
}

/// Returns the start of the hidden paths beside the final `path` under which a staged file is copied to another mount.
pub(super) fn partial_prefix(path: &str) -> String {
    let (directory, name) = path.split_at(directory_of(path).len());
    format!("{directory}.{}.", name.rsplit_once('.').map_or(name, |(stem, _)| stem))
}

/// Returns the path of a run's abort marker: an empty file that blocks the run's commit until the manifest records the
/// abort.
pub(crate) fn abort_marker(run: &str) -> String {
    private_path(run, "aborted")
}

/// Returns the path of a run's commit marker: an empty object which signals that the run may be writing the manifest.
pub(crate) fn commit_marker(run: &str) -> String {
    private_path(run, "committing")
}

/// Returns the prefix of the empty objects which signal that an attempt may write the manifest without a condition.
pub(crate) fn unconditional_markers(run: &str) -> String {
    private_path(run, "unconditional-")
}

/// Returns the path of the empty file which records that an overwrite failed to delete files of `run`.
pub(super) fn undeleted_marker(run: &str) -> String {
    private_path(run, "undeleted")
}

/// Returns the directories that may be the root of this file's dataset, innermost first, each with a trailing slash.
/// Empty if the file was not written by a run.
pub(crate) fn dataset_dirs(path: &str) -> Vec<&str> {
    run_of(path).map_or_else(Vec::new, |_| enclosing_dirs(directory_of(path)))
}

/// Returns `dir`, followed by each ancestor that could be the root of a dataset in which `dir` is a partition,
/// innermost first.
pub(crate) fn enclosing_dirs(dir: &str) -> Vec<&str> {
    fn outer(inner: &str) -> Option<&str> {
        let (outer, name) = inner.split_at(directory_of(inner).len());
        (name.contains('=') || name == PRIVATE_DIR).then_some(outer)
    }
    std::iter::successors(Some(dir), |inner| outer(inner)).collect()
}

/// Returns whether a run could have written `path`, which is relative to the dataset. Paths from manifests and workers
/// are untrusted, and must pass this check.
pub(crate) fn is_run_path(path: &str) -> bool {
    dataset_dirs(path).contains(&"")
}

/// Returns whether a relative path can be the published path of a run's file.
pub(crate) fn is_final_path(path: &str) -> bool {
    is_run_path(path) && !path.split_inclusive('/').any(|name| name == PRIVATE_DIR)
}

/// Returns whether readers skip a file or directory of this name.
pub(crate) fn is_hidden(name: &str) -> bool {
    name.starts_with('.') || (name.starts_with('_') && !name.contains('='))
}

/// Returns the names of the directories in the path `directory`, without those that a later `..` leaves again.
pub(crate) fn directory_names(directory: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for name in directory.split('/').filter(|name| !matches!(*name, "" | ".")) {
        if name == ".." { _ = names.pop() } else { names.push(name) }
    }
    names
}

/// Returns the `NAME=VALUE` directories in a file's path, outermost first. Both parts are percent-decoded, and the
/// value is `None` for the null marker.
pub(crate) fn partition_values(path: &str) -> impl DoubleEndedIterator<Item = (String, Option<String>)> {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), Into::into);
    let pairs = directory_names(directory_of(path))
        .into_iter()
        .filter_map(|dir| dir.split_once('='))
        .filter(|(key, _)| !key.is_empty());
    pairs.map(move |(key, value)| (decoded(key), (value != NO_VALUE).then(|| decoded(value))))
}

/// Returns a key that is equal for all spellings of one partition's directory. Spellings differ because Quipu releases
/// percent-encode different characters.
pub(crate) fn partition_key(directory: &str) -> Vec<(Vec<u8>, bool)> {
    let decoded = |name: &str| {
        let is_null = name.split_once('=').is_some_and(|(_, value)| value == NO_VALUE);
        (percent_decode_str(name).collect(), is_null)
    };
    directory.split_terminator('/').map(decoded).collect()
}

/// Converts a local path to an absolute path. A URL is returned unchanged.
pub(crate) fn absolute(path: &str) -> String {
    if is_url(path) {
        return path.to_owned();
    }
    let whole = std::path::absolute(if path.is_empty() { "./" } else { path }).ok();
    let Some(whole) = whole.map(|whole| whole.display().to_string()) else { return path.to_owned() };
    if path.is_empty() || path.ends_with('/') { format!("{}/", whole.trim_end_matches('/')) } else { whole }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staged_file_does_not_have_the_extension_of_a_table() {
        assert_eq!(staged_path("x=1.5/quipu-7-0.parquet"), "_quipu/quipu-7-0.staged");
    }

    #[test]
    fn paths_outside_dataset_belong_to_no_run() {
        let name = format!("quipu-{:032}-0.csv", 7);
        let accepted =
            ["", "k=1/", "../", "/", "/k=1/", "k=1/../", "other/"].map(|at| is_run_path(&format!("{at}{name}")));
        assert_eq!(accepted, [true, true, false, false, false, false, false]);
    }

    #[test]
    fn directory_that_is_left_again_is_no_partition() {
        for (path, expected) in
            [("k=z/../d/a", ""), ("k=z/./../j=1/a", "j"), ("../k=z/x/../a", "k"), ("k=z//j=1/../a", "k")]
        {
            assert_eq!(String::from_iter(partition_values(path).map(|(key, _)| key)), expected, "{path}");
        }
    }

    #[test]
    fn escaping_does_not_change_partition_key() {
        assert_eq!(partition_key("city=Z%C3%BCrich/"), partition_key("city=Zürich/"));
        assert_ne!(partition_key("k=%5F_HIVE_DEFAULT_PARTITION__/"), partition_key("k=__HIVE_DEFAULT_PARTITION__/"));
    }
}
