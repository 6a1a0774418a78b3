//! Lists the files that a directory or glob pattern selects, locally or in an object store, and parses partitions from paths.

use super::format_of_name;
use crate::dir::layout::{PRIVATE_DIR, partition_values};
use crate::error::DatasetError;
use globset::{GlobBuilder, GlobMatcher, GlobSetBuilder};
use parking_lot::Mutex;
use quipu_node::files::SharedDirs;
use quipu_node::objects::{ListScope, ObjectError, ObjectStores};
use quipu_spec::dataset::PinnedObject;
use quipu_spec::job::TableFormat;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use walkdir::{DirEntry, WalkDir};

pub(super) const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];
/// When listing for a tenant, at most this many directory entries are visited per allowed file. This bounds the work
/// for any directory tree.
const VISITED_FACTOR: usize = 2;

#[derive(Clone, Debug)]
pub(super) struct FoundFile {
    /// The path or URL as the user would write it.
    pub(super) name: String,
    pub(super) origin: FileOrigin,
}

#[derive(Clone, Debug)]
pub(super) enum FileOrigin {
    Stdin,
    Path {
        path: PathBuf,
        /// False if a directory listing has shown that the file itself is not a symbolic link.
        may_be_link: bool,
    },
    Object(PinnedObject),
}

impl FoundFile {
    pub(super) fn at(path: PathBuf) -> Self {
        Self { name: path.display().to_string(), origin: FileOrigin::Path { path, may_be_link: true } }
    }

    pub(super) fn from_object(object: PinnedObject) -> Self {
        Self { name: object.url.clone(), origin: FileOrigin::Object(object) }
    }

    /// Returns the `key=value` directories in the file's path. An empty value is null beside a text file, as an empty
    /// CSV cell is.
    pub(super) fn partitions(&self) -> Vec<(String, Option<String>)> {
        if !self.name.contains('=') {
            return Vec::new();
        }
        let is_columnar = || format_of_name(&self.name).is_some_and(TableFormat::is_columnar);
        let is_value = |value: &String| !value.is_empty() || is_columnar();
        partition_values(&self.name).map(|(key, value)| (key, value.filter(is_value))).collect()
    }

    /// Returns whether the file's path has a partition directory with this key.
    pub(super) fn is_below(&self, key: &str) -> bool {
        self.partitions().iter().any(|(own, _)| own == key)
    }
}

/// The files and datasets that were found for a directory or glob pattern.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) files: Vec<FoundFile>,
    /// The directories that contain a `_quipu/` directory, relative to the pattern's directory. They are tracked
    /// separately because a dataset may have no visible file during an overwrite.
    pub(super) datasets: BTreeSet<String>,
}

/// If a relative path is a `_quipu/` directory or lies in one, returns the directory that contains that `_quipu/`.
fn dataset_of(below: &str) -> Option<String> {
    let names = || below.split('/');
    let depth = names().position(|name| name == PRIVATE_DIR.trim_end_matches('/'))?;
    Some(names().take(depth).flat_map(|name| [name, "/"]).collect())
}

/// Selects files below a directory.
#[derive(Clone)]
pub(super) struct FilePattern {
    /// The directory to search, with a trailing slash, or the empty string for the current directory.
    pub(super) dir: String,
    /// The pattern relative to the directory; `None` selects all files.
    glob: Option<GlobMatcher>,
}

impl FilePattern {
    pub(super) fn dir(text: &str) -> Self {
        Self { dir: format!("{}/", text.trim_end_matches('/')), glob: None }
    }

    pub(super) fn parse(text: &str) -> Result<Self, DatasetError> {
        let Some(wildcard) = text.find(WILDCARDS) else { return Ok(Self::dir(text)) };
        let (dir, rest) = text.split_at(text[..wildcard].rfind('/').map_or(0, |slash| slash + 1));
        // No listed path has `..`, and removing it with the segment before it would be wrong after `**` or a link.
        if rest.split(['/', '{', ',', '}']).any(|segment| segment == "..") {
            return Err(DatasetError::NotFound {
                message: format!("{text}: a pattern cannot have .. after a wildcard"),
                hint: Some("write the path without .., or give several inputs"),
            });
        }
        // Listed paths have no empty segments and no `.`.
        let segments = Vec::from_iter(rest.split('/').filter(|segment| !matches!(*segment, "" | ".")));
        let glob = GlobBuilder::new(&segments.join("/")).literal_separator(true).build();
        let glob =
            glob.map_err(|error| DatasetError::options(format!("{text} is not a valid pattern: {}", error.kind())))?;
        Ok(Self { dir: dir.to_owned(), glob: Some(glob.compile_matcher()) })
    }

    /// Creates a pattern for the current directory from a [`Self::glob`].
    pub(super) fn from_glob(glob: &str) -> Option<Self> {
        let glob = GlobBuilder::new(glob).literal_separator(true).build().ok()?;
        // `compile_matcher` panics for a pattern that is too large or too deeply nested.
        GlobSetBuilder::new().add(glob.clone()).build().ok()?;
        Some(Self { dir: String::new(), glob: Some(glob.compile_matcher()) })
    }

    /// Returns the text of the pattern, relative to its directory.
    pub(super) fn glob(&self) -> &str {
        self.glob.as_ref().map_or("**", |glob| glob.glob().glob())
    }

    /// Returns whether the pattern selects all files of its directory.
    pub(super) fn is_dir(&self) -> bool {
        self.glob.is_none()
    }

    /// Returns whether `name` is skipped as hidden. Names that start with `.` or `_` (markers, checksums, unfinished
    /// files) are hidden, unless a segment of the pattern starts with the same character.
    pub(super) fn hides(&self, name: &str) -> bool {
        let asks = |sign| {
            self.glob.iter().flat_map(|glob| glob.glob().glob().split('/')).any(|segment| segment.starts_with(sign))
        };
        (name.starts_with('.') && !asks('.')) || (name.starts_with('_') && !name.contains('=') && !asks('_'))
    }

    /// Returns whether the pattern selects the relative path `below`, by matching either the path itself or one of its
    /// parent directories.
    pub(super) fn takes(&self, below: &str) -> bool {
        let mut around = Path::new(below).ancestors().filter(|path| !path.as_os_str().is_empty());
        !below.split('/').any(|name| self.hides(name))
            && self.glob.as_ref().is_none_or(|glob| around.any(|path| glob.is_match(path)))
    }

    /// Returns false if the pattern certainly selects nothing in the relative directory `below`, which ends with a slash.
    pub(super) fn may_enter(&self, below: &str) -> bool {
        let segments = self.glob.iter().flat_map(|glob| glob.glob().glob().split('/'));
        let start = segments.take(below.matches('/').count()).take_while(|segment| !segment.contains("**"));
        let start = Self::parse(&Vec::from_iter(start).join("/")).ok().and_then(|start| start.glob);
        start.is_none_or(|glob| below.match_indices('/').any(|(end, _)| glob.is_match(&below[..end])))
    }

    /// Returns whether the entry `below`, at `depth`, matches the pattern or may be a directory that contains a match.
    fn leads_on(&self, below: &str, depth: usize) -> bool {
        let glob = self.glob();
        let is_on_the_way = glob.contains("**") || depth < glob.split('/').count();
        (is_on_the_way && !below.split('/').any(|name| self.hides(name))) || self.takes(below)
    }

    /// Returns whether it matters that the entry `below`, at `depth`, is unreadable or a dangling link.
    fn needs(&self, below: &str, depth: usize) -> bool {
        depth == 0 || self.takes(below) || (self.leads_on(below, depth) && self.may_enter(&format!("{below}/")))
    }

    /// Returns the path of an entry of [`Self::walk`] relative to the directory. Every entry starts with the directory
    /// as it was written, so no components need to be compared.
    fn relative<'p>(&self, path: &'p Path) -> &'p OsStr {
        let root = if self.dir.is_empty() { "./" } else { &self.dir };
        let bytes = path.as_os_str().as_bytes();
        OsStr::from_bytes(bytes.strip_prefix(root.as_bytes()).unwrap_or(bytes))
    }

    pub(super) fn walk(&self, count_max: usize) -> Result<Listing, DatasetError> {
        let root = Path::new(if self.dir.is_empty() { "." } else { &self.dir });
        let leads_on = |path: &Path, depth| depth == 0 || self.leads_on(&self.relative(path).to_string_lossy(), depth);
        let needs = |path: &Path, depth| self.needs(&self.relative(path).to_string_lossy(), depth);
        let entries = WalkDir::new(root).follow_links(true).into_iter();
        let (mut found, mut datasets) = (Vec::new(), BTreeSet::new());
        let enters = |entry: &DirEntry| {
            if entry.file_type().is_dir() {
                datasets.extend(dataset_of(&self.relative(entry.path()).to_string_lossy()));
            }
            leads_on(entry.path(), entry.depth())
        };
        for entry in entries.filter_entry(enters) {
            match entry {
                _ if found.len() == count_max => break,
                Ok(entry)
                    if entry.file_type().is_file() && self.takes(&self.relative(entry.path()).to_string_lossy()) =>
                {
                    let may_be_link = entry.path_is_symlink();
                    let path = if self.dir.is_empty() { self.relative(entry.path()).into() } else { entry.into_path() };
                    let name = path.to_string_lossy().into_owned();
                    found.push(FoundFile { name, origin: FileOrigin::Path { path, may_be_link } });
                }
                Err(error) if error.path().is_none_or(|path| needs(path, error.depth())) => {
                    let is_dangling =
                        error.path().is_some_and(|path| path.is_symlink() && matches!(path.try_exists(), Ok(false)));
                    let hint = is_dangling.then_some("the link's target is missing; mount it, or remove the link");
                    return Err(DatasetError::NotFound { message: format!("list {}: {error}", root.display()), hint });
                }
                _ => {}
            }
        }
        Ok(Listing { files: found, datasets })
    }

    /// Like [`Self::walk`], but for a tenant's job: symbolic links that lead out of the shared directories are not
    /// followed.
    pub(super) fn walk_within(&self, dirs: &SharedDirs, count_max: usize) -> Result<Listing, DatasetError> {
        let root = Path::new(&self.dir);
        let (mut listing, mut pending) = (Listing::default(), vec![(PathBuf::new(), 1)]);
        let mut entries_left = count_max.saturating_mul(VISITED_FACTOR);
        let failure = |below: &Path, error| DatasetError::read(&root.join(below).to_string_lossy(), error);
        while let Some((directory, depth)) = pending.pop() {
            let entries = match dirs.read_dir(&root.join(&directory), entries_left) {
                Err(_) if !self.needs(&directory.to_string_lossy(), depth - 1) => continue,
                entries => entries.map_err(|error| failure(&directory, error))?,
            };
            entries_left -= entries.len();
            if entries_left == 0 {
                let message = format!("{} has too many entries to list (limits.table_files_max)", self.dir);
                return Err(DatasetError::InvalidData { message, hint: Some("name a subdirectory") });
            }
            for (name, mut metadata) in entries {
                let below = directory.join(name);
                let text = below.to_string_lossy().into_owned();
                if metadata.is_dir() {
                    listing.datasets.extend(dataset_of(&text));
                }
                if !self.leads_on(&text, depth) {
                    continue;
                }
                if metadata.is_symlink() {
                    metadata = match dirs.metadata(&root.join(&below)) {
                        Err(_) if !self.needs(&text, depth) => continue,
                        target => target.map_err(|error| failure(&below, error))?,
                    };
                }
                if metadata.is_dir() {
                    pending.push((below, depth + 1));
                } else if metadata.is_file() && self.takes(&text) {
                    listing.files.push(FoundFile::at(root.join(below)));
                }
            }
        }
        Ok(listing)
    }

    pub(super) fn list(&self, stores: &ObjectStores, count_max: usize) -> Result<Listing, ObjectError> {
        let (pattern, datasets) = (self.clone(), Arc::new(Mutex::new(BTreeSet::new())));
        let seen = Arc::clone(&datasets);
        let is_wanted = move |url: &str| {
            let Some(below) = url.strip_prefix(&pattern.dir) else { return false };
            seen.lock().extend(dataset_of(below));
            pattern.takes(below)
        };
        let scope = self.glob.as_ref().map_or_else(ListScope::default, |glob| {
            let glob = glob.glob().glob();
            let stem = glob.split(|c| c == '\\' || WILDCARDS.contains(&c)).next().unwrap_or_default().to_owned();
            ListScope { stem, is_shallow: !glob.contains('/') && !glob.contains("**") }
        });
        let listed = stores.list_within(&self.dir, &scope, count_max, Box::new(is_wanted))?;
        let listed = listed.into_iter().map(|listed| listed.object);
        // Skip empty objects, because some programs write them as directory markers.
        let files = listed.filter(|object| object.bytes > 0).map(FoundFile::from_object).collect();
        let datasets = std::mem::take(&mut *datasets.lock());
        Ok(Listing { files, datasets })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_enters_only_directories_that_match_its_start() {
        let enters = |text| FilePattern::parse(text).unwrap().may_enter("v=1/d/");
        assert_eq!(["t", "*", "**/e/*", "*/d/k=1/*", "{v=1/d/k=1,e}/*", "v=[12]/**"].map(enters), [true; 6]);
        assert_eq!(["*.csv", "*/e/*", "v={2,3}/d/*", "v=[23]/**"].map(enters), [false; 4]);
    }

    #[test]
    fn redundant_separators_after_a_wildcard_are_ignored() {
        for text in ["d/*//*.csv", "d/*/./*.csv", "d/*/."] {
            let pattern = FilePattern::parse(text).unwrap();
            assert!(pattern.takes("a/b.csv"), "{text}");
            assert!(!pattern.takes("a/.b.csv"), "{text}");
        }
    }

    #[test]
    fn relative_path_matches_strip_prefix() {
        for dir in ["", "./", "/", "a/", "a//", "a/./", "../é/"] {
            let pattern = FilePattern::parse(&format!("{dir}*")).unwrap();
            let root = Path::new(if dir.is_empty() { "." } else { dir });
            for below in [&b"a"[..], b".a", b"a/k=1/b", b"\xff"] {
                let path = root.join(OsStr::from_bytes(below));
                assert_eq!(pattern.relative(&path), path.strip_prefix(root).unwrap().as_os_str());
            }
        }
    }

    #[test]
    fn parent_directory_is_refused_only_after_a_wildcard() {
        for text in ["d/*/../a.csv", "**/..", "d/{a,../b}/*.csv", "s3://b/*/c/../a.csv"] {
            assert!(matches!(FilePattern::parse(text), Err(DatasetError::NotFound { .. })), "{text}");
        }
        for text in ["../d/../*.csv", "d/*/..data/a..csv", "d/.."] {
            assert!(FilePattern::parse(text).is_ok(), "{text}");
        }
    }
}
