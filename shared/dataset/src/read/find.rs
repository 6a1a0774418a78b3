//! Expands inputs into files: lists directories and glob patterns, locally or in an object store, and parses partitions
//! from paths.

use crate::error::DatasetError;
use crate::folder::{CommittedFiles, dataset_folders};
use globset::{GlobBuilder, GlobMatcher};
use percent_encoding::percent_decode_str;
use quipu_node::objects::{ListScope, ObjectError, ObjectStores, ObjectUrl, is_url};
use quipu_spec::dataset::NO_VALUE;
use quipu_spec::dataset::PinnedObject;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use walkdir::WalkDir;

const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];
/// A listing may exceed `limits.table_files_max` by this factor, because partition pruning may drop most files.
const LISTED_FACTOR: usize = 20;

#[derive(Clone, Debug)]
pub(super) struct FoundFile {
    /// As the user would write it.
    pub(super) name: String,
    pub(super) origin: FileOrigin,
}

#[derive(Clone, Debug)]
pub(super) enum FileOrigin {
    Stdin,
    Path(PathBuf),
    Object(PinnedObject),
}

impl FoundFile {
    fn at(path: PathBuf) -> Self {
        Self { name: path.display().to_string(), origin: FileOrigin::Path(path) }
    }

    fn of(object: PinnedObject) -> Self {
        Self { name: object.url.clone(), origin: FileOrigin::Object(object) }
    }

    /// Returns the `key=value` directories in its path.
    pub(super) fn partitions(&self) -> Vec<(String, Option<String>)> {
        let decoded = |text: &str| percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), Into::into);
        let folders = self.name.rsplit_once('/').unwrap_or_default().0.split('/');
        let pairs = folders.filter_map(|folder| folder.split_once('=')).filter(|(key, _)| !key.is_empty());
        pairs.map(|(key, value)| (decoded(key), (![NO_VALUE, ""].contains(&value)).then(|| decoded(value)))).collect()
    }

    /// Returns whether its path has a partition directory with this key.
    pub(super) fn is_below(&self, key: &str) -> bool {
        self.partitions().iter().any(|(own, _)| own == key)
    }
}

/// Selects files below a directory.
#[derive(Clone)]
struct FilePattern {
    /// With a trailing slash, or empty.
    folder: String,
    /// The pattern relative to the directory; `None` selects all files.
    glob: Option<GlobMatcher>,
}

impl FilePattern {
    fn folder(text: &str) -> Self {
        Self { folder: format!("{}/", text.trim_end_matches('/')), glob: None }
    }

    fn parse(text: &str) -> Result<Self, DatasetError> {
        let Some(wildcard) = text.find(WILDCARDS) else { return Ok(Self::folder(text)) };
        let (folder, rest) = text.split_at(text[..wildcard].rfind('/').map_or(0, |slash| slash + 1));
        let glob = GlobBuilder::new(rest.trim_end_matches('/')).literal_separator(true).build();
        let glob =
            glob.map_err(|error| DatasetError::options(format!("{text} is not a valid pattern: {}", error.kind())))?;
        Ok(Self { folder: folder.to_owned(), glob: Some(glob.compile_matcher()) })
    }

    /// Returns whether a name is hidden (a marker, checksum or unfinished file) and the pattern does not ask for it.
    fn hides(&self, name: &str) -> bool {
        let asks =
            |sign| self.glob.iter().flat_map(|glob| glob.glob().glob().split('/')).any(|of| of.starts_with(sign));
        (name.starts_with('.') && !asks('.')) || (name.starts_with('_') && !name.contains('=') && !asks('_'))
    }

    /// Returns whether a relative path or one of its ancestors matches.
    fn takes(&self, below: &str) -> bool {
        let mut around = Path::new(below).ancestors().filter(|path| !path.as_os_str().is_empty());
        !below.split('/').any(|name| self.hides(name))
            && self.glob.as_ref().is_none_or(|glob| around.any(|path| glob.is_match(path)))
    }

    /// Returns whether an entry at `depth` matches or may contain a match.
    fn leads_on(&self, below: &str, depth: usize) -> bool {
        let glob = self.glob.as_ref().map_or("**", |glob| glob.glob().glob());
        let is_on_the_way = glob.contains("**") || depth < glob.split('/').count();
        (is_on_the_way && !below.split('/').any(|name| self.hides(name))) || self.takes(below)
    }

    fn walk(&self, count_max: usize) -> Result<Vec<FoundFile>, DatasetError> {
        let root = Path::new(if self.folder.is_empty() { "." } else { &self.folder });
        let below = |path: &Path| path.strip_prefix(root).unwrap_or(path).to_owned();
        let leads_on = |path: &Path, depth| depth == 0 || self.leads_on(&below(path).to_string_lossy(), depth);
        let entries = WalkDir::new(root).follow_links(true).into_iter();
        let mut found = Vec::new();
        for entry in entries.filter_entry(|entry| leads_on(entry.path(), entry.depth())) {
            match entry {
                _ if found.len() == count_max => break,
                Ok(entry) if entry.file_type().is_file() && self.takes(&below(entry.path()).to_string_lossy()) => {
                    found.push(FoundFile::at(Path::new(&self.folder).join(below(entry.path()))));
                }
                Err(error) if error.path().is_none_or(|path| leads_on(path, error.depth())) => {
                    return Err(DatasetError::not_found(format!("list {}: {error}", root.display())));
                }
                _ => {}
            }
        }
        Ok(found)
    }

    fn list(&self, stores: &ObjectStores, count_max: usize) -> Result<Vec<FoundFile>, ObjectError> {
        let pattern = self.clone();
        let is_wanted = move |url: &str| url.strip_prefix(&pattern.folder).is_some_and(|below| pattern.takes(below));
        let scope = self.glob.as_ref().map_or_else(ListScope::default, |glob| {
            let glob = glob.glob().glob();
            let stem = glob.split(|c| c == '\\' || WILDCARDS.contains(&c)).next().unwrap_or_default().to_owned();
            ListScope { stem, is_shallow: !glob.contains('/') && !glob.contains("**") }
        });
        let listed = stores.list_within(&self.folder, &scope, count_max, Box::new(is_wanted))?;
        let listed = listed.into_iter().map(|listed| listed.object);
        // Some programs write empty objects in the place of folders.
        Ok(listed.filter(|object| object.bytes > 0).map(FoundFile::of).collect())
    }
}

/// Returns whether an argument names files, to tell it apart from a formula.
pub fn names_files(text: &str) -> bool {
    let matches = || FilePattern::parse(text).and_then(|pattern| pattern.walk(1)).is_ok_and(|found| !found.is_empty());
    let is_pattern = text.contains(WILDCARDS) && text.contains(['.', '/']);
    text == "-" || is_url(text) || Path::new(text).exists() || (is_pattern && matches())
}

/// Drops the files of uncommitted runs. A dataset named by its directory must have every file in its manifest.
fn committed(input: &Path, found: Vec<FoundFile>, stores: &Arc<ObjectStores>) -> Result<Vec<FoundFile>, DatasetError> {
    let (of_runs, mut kept): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|file| !dataset_folders(&file.name).is_empty());
    if of_runs.is_empty() {
        return Ok(kept);
    }
    let mut manifests = CommittedFiles::new(stores);
    for file in of_runs {
        let unfinished = || DatasetError::InvalidData {
            message: format!("{} belongs to a dataset without a manifest: its run has not ended, or failed", file.name),
            hint: Some(
                "wait for it, or name the files one by one; `quipu dataset clean --without-manifest` removes them",
            ),
        };
        if manifests.has(&file.name)?.ok_or_else(unfinished)? {
            kept.push(file);
        }
    }
    let root = FilePattern::folder(&input.to_string_lossy()).folder;
    let there: HashSet<&str> = kept.iter().filter_map(|file| file.name.strip_prefix(&root)).collect();
    let named = if there.is_empty() { None } else { manifests.of(&root)? };
    match named.into_iter().flatten().find(|path| !there.contains(path.as_str())) {
        Some(path) => Err(DatasetError::not_found(format!("{root}{path} is in the manifest, and is missing"))),
        None => Ok(kept),
    }
}

/// Like [`files_of`], for a URL. As with a path, it is a pattern only if no object or directory has that name.
fn objects_of(url: &str, stores: &ObjectStores, count_max: usize) -> Result<(Vec<FoundFile>, bool), DatasetError> {
    let failure = |error| DatasetError::object(url, error);
    let is_web = ObjectUrl::parse(url).map_err(failure)?.is_web();
    let mut may_be_pattern = url.contains(WILDCARDS);
    if is_web || !(url.ends_with('/') || url.matches('/').count() == 2) {
        match stores.head(url) {
            Ok(PinnedObject { bytes: 0, .. }) if !is_web => may_be_pattern = false,
            Err(ObjectError::NotFound) if !is_web => {}
            // A policy may allow the keys that a pattern matches, and no others.
            Err(ObjectError::Denied(_)) if !is_web && may_be_pattern => {}
            object => return Ok((vec![FoundFile::of(object.map_err(failure)?)], true)),
        }
    }
    let found = match FilePattern::folder(url).list(stores, count_max) {
        Err(ObjectError::Denied(_)) if may_be_pattern => Vec::new(),
        found => found.map_err(failure)?,
    };
    if found.is_empty() && may_be_pattern {
        return Ok((FilePattern::parse(url)?.list(stores, count_max).map_err(failure)?, false));
    }
    Ok((found, false))
}

/// Returns the files of one input, and whether the input names a single file directly.
fn files_of(input: &Path, stores: &ObjectStores, count_max: usize) -> Result<(Vec<FoundFile>, bool), DatasetError> {
    let text = input.to_string_lossy();
    if text == "-" {
        return Ok((vec![FoundFile { name: "standard input".into(), origin: FileOrigin::Stdin }], true));
    }
    if is_url(&text) {
        return objects_of(&text, stores, count_max);
    }
    let pattern = match fs::metadata(input) {
        Ok(there) if there.is_dir() => FilePattern::folder(&text),
        Ok(_) => return Ok((vec![FoundFile::at(input.to_owned())], true)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && text.contains(WILDCARDS) => FilePattern::parse(&text)?,
        Err(error) => return Err(DatasetError::read(&text, error)),
    };
    Ok((pattern.walk(count_max)?, false))
}

pub(super) fn too_many_files(files_max: usize) -> DatasetError {
    DatasetError::InvalidData {
        message: format!("the table has more than {files_max} files (limits.table_files_max)"),
        hint: Some("choose fewer with a pattern, or with --where on partitions"),
    }
}

/// Returns the files of all inputs, deduplicated and sorted by name, and whether the inputs name a single file
/// directly.
pub(super) fn find(
    inputs: &[PathBuf],
    stores: &Arc<ObjectStores>,
    files_max: usize,
) -> Result<(Vec<FoundFile>, bool), DatasetError> {
    let (mut files, mut is_one) = (Vec::new(), inputs.len() == 1);
    let count_max = files_max.saturating_mul(LISTED_FACTOR);
    for input in inputs {
        let (found, is_named) = files_of(input, stores, count_max)?;
        if files.len() + found.len() >= count_max {
            return Err(too_many_files(files_max));
        }
        let found = if is_named { found } else { committed(input, found, stores)? };
        if found.is_empty() {
            let root = FilePattern::folder(&input.to_string_lossy()).folder;
            if CommittedFiles::new(stores).of(&root).is_ok_and(|paths| paths.is_some_and(|paths| paths.is_empty())) {
                return Err(DatasetError::not_found(format!("the dataset in {root} has no rows, and so no columns")));
            }
            return Err(DatasetError::NotFound {
                message: format!("no file is in or matches {}", input.display()),
                hint: Some("* matches within a directory and ** recursively; names that begin with . or _ are skipped"),
            });
        }
        is_one &= is_named;
        files.extend(found);
    }
    files.sort_by(|one, other| one.name.trim_start_matches("./").cmp(other.name.trim_start_matches("./")));
    // Names that are not UTF-8 may look the same.
    let is_exact = |file: &FoundFile| !file.name.contains(char::REPLACEMENT_CHARACTER);
    files.dedup_by(|one, other| {
        is_exact(one) && one.name.trim_start_matches("./") == other.name.trim_start_matches("./")
    });
    Ok((files, is_one))
}
