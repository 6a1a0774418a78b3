//! Expands input paths, directories, glob patterns and URLs into a list of files.

use super::format_of_extension;
use super::pattern::{FileOrigin, FilePattern, FoundFile, Listing, WILDCARDS};
use super::snapshot::{DatasetSnapshot, unfinished};
use super::versions::DatasetVersion;
use crate::dir::layout::{abort_marker, absolute};
use crate::dir::links::{LINKS_MAX, linked_partition};
use crate::dir::{CommittedFiles, DatasetDir, Selection, WrittenTypes, back_off};
use crate::error::{DatasetError, is_storage_failure};
use crate::storage::SharedStorage;
use quipu_node::files::{SharedDirs, revalidate};
use quipu_node::objects::{ObjectError, ObjectStores, ObjectUrl, is_url};
use quipu_spec::dataset::{PinnedObject, directory_of, run_of};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A listing may exceed `limits.table_files_max` by this factor, because partition pruning may drop most files.
const LISTED_FACTOR: usize = 20;
/// The maximum number of attempts to list the inputs while their datasets are being overwritten.
const LISTINGS_MAX: u32 = 10;

/// The files of one input.
enum InputFiles {
    /// The input names a single file.
    Named(FoundFile),
    Listed(FilePattern, Listing),
}

/// The files of all inputs.
pub(super) struct FoundTable {
    /// The table's files, deduplicated and sorted by name.
    pub(super) files: Vec<FoundFile>,
    /// Whether the inputs name a single file directly.
    pub(super) is_one: bool,
    /// The versions of the datasets that the files belong to.
    pub(super) versions: Vec<DatasetVersion>,
    pub(super) types: WrittenTypes,
    pub(super) warnings: Vec<String>,
    pub(super) advisories: Vec<String>,
}

/// Returns the metadata of `path`. On an error, refreshes the network file system's cache and retries, because another
/// machine may just have created the path.
fn metadata(path: &Path) -> io::Result<fs::Metadata> {
    fs::metadata(path).or_else(|_| {
        revalidate(&std::path::absolute(path)?);
        fs::metadata(path)
    })
}

/// Returns whether the argument `text` is `-`, a URL, a path that may exist, or a pattern that may match a file.
/// Callers use this to tell an input from a formula.
pub fn names_files(text: &str) -> bool {
    // An unreadable directory may hold a match, but must not turn a formula such as `a*b/c` into a pattern.
    let ends_like_table =
        text.ends_with(['*', '/']) || text.split('.').skip(1).any(|end| format_of_extension(end).is_some());
    let may_exist = |path: &Path| metadata(path).err().is_none_or(|error| is_storage_failure(&error));
    let matches = |pattern: FilePattern| match pattern.walk(1) {
        Ok(found) => !found.files.is_empty(),
        Err(_) => ends_like_table && may_exist(&Path::new(".").join(pattern.dir)),
    };
    let is_pattern = text.contains(WILDCARDS) && text.contains(['.', '/']);
    text == "-"
        || is_url(text)
        || may_exist(text.as_ref())
        || (is_pattern && FilePattern::parse(text).is_ok_and(matches))
}

/// Like [`files_of`], for a URL. A URL with wildcards is treated as a pattern only if no object or directory has that
/// literal name.
fn objects_of(url: &str, stores: &ObjectStores, count_max: usize) -> Result<InputFiles, DatasetError> {
    let failure = |error| DatasetError::object(url, error);
    let is_web = ObjectUrl::parse(url).map_err(failure)?.is_web();
    let mut may_be_pattern = url.contains(WILDCARDS);
    if is_web || !(url.ends_with('/') || url.matches('/').count() == 2) {
        match stores.head(url) {
            Ok(PinnedObject { bytes: 0, .. }) if !is_web => may_be_pattern = false,
            Err(ObjectError::NotFound) if !is_web => {}
            // An access policy may deny the literal URL, but allow the keys that it matches as a pattern.
            Err(ObjectError::Denied(_)) if !is_web && may_be_pattern => {}
            object => return Ok(InputFiles::Named(FoundFile::from_object(object.map_err(failure)?))),
        }
    }
    let dir = FilePattern::dir(url);
    let found = match dir.list(stores, count_max) {
        Err(ObjectError::Denied(_)) if may_be_pattern => Listing::default(),
        found => found.map_err(failure)?,
    };
    if found.files.is_empty() && found.datasets.is_empty() && may_be_pattern {
        let pattern = FilePattern::parse(url)?;
        stores.inputs.check(&pattern.dir, "cluster.shared_urls").map_err(failure)?;
        let found = pattern.list(stores, count_max).map_err(failure)?;
        return Ok(InputFiles::Listed(pattern, found));
    }
    Ok(InputFiles::Listed(dir, found))
}

/// Returns the objects that a prefix or pattern selects, and none for a single object.
pub(super) fn listed_objects(
    url: &str,
    stores: &ObjectStores,
    count_max: usize,
) -> Result<Vec<FoundFile>, DatasetError> {
    stores.inputs.check(url, "cluster.shared_urls").map_err(|error| DatasetError::object(url, error))?;
    Ok(match objects_of(url, stores, count_max)? {
        InputFiles::Listed(_, listing) => listing.files,
        InputFiles::Named(_) => Vec::new(),
    })
}

fn files_of(input: &Path, storage: &SharedStorage, count_max: usize) -> Result<InputFiles, DatasetError> {
    let text = input.to_string_lossy();
    storage.check_input(&text)?;
    if text == "-" {
        return Ok(InputFiles::Named(FoundFile { name: "standard input".into(), origin: FileOrigin::Stdin }));
    }
    if is_url(&text) {
        return objects_of(&text, &storage.stores, count_max);
    }
    let found = if storage.is_confined() { storage.folders.metadata(input) } else { metadata(input) };
    let mut pattern = match found {
        Ok(there) if there.is_dir() => FilePattern::dir(&text),
        Ok(_) => return Ok(InputFiles::Named(FoundFile::at(input.to_owned()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound && text.contains(WILDCARDS) => FilePattern::parse(&text)?,
        Err(error) => return Err(DatasetError::read(&text, error)),
    };
    if let Some(partition) = linked_partition(&pattern.dir, &storage.folders) {
        storage.check_input(&partition)?;
        pattern.dir = partition;
    }
    let found = match &storage.folders {
        SharedDirs::Any => pattern.walk(count_max)?,
        dirs => pattern.walk_within(dirs, count_max)?,
    };
    Ok(InputFiles::Listed(pattern, found))
}

/// Renames a file that is reached through a link to a partition, so that its path has the partition's values.
fn through_partition(file: FoundFile, storage: &SharedStorage) -> Result<FoundFile, DatasetError> {
    let dir = directory_of(&file.name);
    let Some(partition) = linked_partition(dir, &storage.folders) else { return Ok(file) };
    let FileOrigin::Path { path, .. } = &file.origin else { return Ok(file) };
    storage.check_input(&partition)?;
    Ok(FoundFile::at(Path::new(&partition).join(path.file_name().unwrap_or_default())))
}

pub(super) fn too_many_files(files_max: usize) -> DatasetError {
    DatasetError::InvalidData {
        message: format!("the table has more than {files_max} files (limits.table_files_max)"),
        hint: Some("choose fewer with a pattern, or with --where on partitions"),
    }
}

/// Returns the error for an input directory or pattern that yields no files.
fn no_files(input: &Path, snapshot: &mut DatasetSnapshot<'_>, storage: &SharedStorage) -> DatasetError {
    let root = FilePattern::dir(&input.to_string_lossy()).dir;
    match snapshot.manifests.paths_in(&absolute(&root)) {
        Ok(Some(paths)) if paths.is_empty() => {
            return DatasetError::not_found(format!("the dataset in {root} has no rows, and so no columns"));
        }
        Ok(None) => {
            let private = DatasetDir::for_reader(&root, storage).list(Selection::Private).unwrap_or_default();
            if let Some(file) = private.iter().find(|file| file.run().is_some_and(|run| file.path != abort_marker(run)))
            {
                return unfinished(&format!("{root}{}", file.path));
            }
        }
        _ => {}
    }
    DatasetError::NotFound {
        message: format!("no file is in or matches {}", input.display()),
        hint: Some("* matches within a directory and ** recursively; names that begin with . or _ are skipped"),
    }
}

/// Returns the files of all inputs. The files taken from one dataset all belong to the same committed version.
pub(super) fn find(inputs: &[PathBuf], storage: &SharedStorage, files_max: usize) -> Result<FoundTable, DatasetError> {
    for tries in 0..LISTINGS_MAX {
        back_off(tries);
        if let Some(table) = try_find(inputs, storage, files_max)? {
            return Ok(table);
        }
    }
    Err(DatasetError::Contended { root: Vec::from_iter(inputs.iter().map(|input| input.to_string_lossy())).join(", ") })
}

/// Returns a file's name without any leading `./`. `trim_start_matches` would build a searcher for each comparison.
fn sort_name(file: &FoundFile) -> &str {
    let mut name = file.name.as_str();
    while let Some(rest) = name.strip_prefix("./") {
        name = rest;
    }
    name
}

/// Makes one attempt to list the files of all inputs. Returns `None` if a dataset was overwritten during the listing.
fn try_find(inputs: &[PathBuf], storage: &SharedStorage, files_max: usize) -> Result<Option<FoundTable>, DatasetError> {
    let count_max = files_max.saturating_mul(LISTED_FACTOR);
    let (mut listings, mut count) = (Vec::new(), 0);
    for input in inputs {
        let found = files_of(input, storage, count_max)?;
        count += if let InputFiles::Listed(_, listing) = &found { listing.files.len() } else { 1 };
        if count >= count_max {
            return Err(too_many_files(files_max));
        }
        listings.push(found);
    }
    let is_one = matches!(listings[..], [InputFiles::Named(_)]);
    // Read the manifests only after all listings, so that they include the run of every published file that was listed.
    let (mut files, mut named, mut snapshot) = (Vec::new(), Vec::new(), DatasetSnapshot::new(storage));
    for (input, found) in inputs.iter().zip(listings) {
        match found {
            InputFiles::Named(file) => {
                let file = if is_one { file } else { through_partition(file, storage)? };
                // A file that the user names directly is read even if no manifest lists it. This call only records the
                // version and column types of the file's dataset.
                named.extend(version_of_named(&file.name, &mut snapshot.manifests)?);
                files.push(file);
            }
            InputFiles::Listed(pattern, listing) => match snapshot.select(&pattern, listing)? {
                None => return Ok(None),
                Some(found) if found.is_empty() => return Err(no_files(input, &mut snapshot, storage)),
                Some(found) => files.extend(found),
            },
        }
    }
    files.sort_by(|one, other| sort_name(one).cmp(sort_name(other)));
    // Two different names that are not valid UTF-8 can become equal after lossy conversion, so never treat those as
    // duplicates.
    let is_exact = |file: &FoundFile| !file.name.contains(char::REPLACEMENT_CHARACTER);
    files.dedup_by(|one, other| sort_name(one) == sort_name(other) && is_exact(one));
    let DatasetSnapshot { mut manifests, warnings, advisories, searches, .. } = snapshot;
    // The types are taken first, because a link's name need not show the run that wrote its target.
    let types = manifests.types();
    for file in &files {
        for target in linked_run_files(file, &manifests) {
            named.extend(version_of_named(&target, &mut manifests)?);
        }
    }
    let versions = DatasetVersion::from_manifests(&manifests).chain(searches).chain(named).collect();
    Ok(Some(FoundTable { files, is_one, versions, types, warnings, advisories }))
}

/// Counts the dataset of the file `name` as read, if a manifest lists the file, and returns what the job has seen of it.
fn version_of_named(name: &str, manifests: &mut CommittedFiles) -> Result<Option<DatasetVersion>, DatasetError> {
    match manifests.has(name) {
        Ok(Some(true)) => {
            let path = absolute(name);
            Ok(manifests.root_of(&path).map(|root| DatasetVersion::from_name(root, &path)))
        }
        Err(error) if error.is_storage_failure() => Err(error),
        _ => Ok((run_of(name).is_some() && !is_url(name)).then(|| DatasetVersion::from_unlisted(name))),
    }
}

/// If `file` reaches a run's file through links that bypass its dataset's directory, returns the other paths of that
/// file. The real path alone is not enough, because a partition may itself be a link.
fn linked_run_files(file: &FoundFile, manifests: &CommittedFiles) -> Vec<String> {
    let FileOrigin::Path { path, may_be_link: true } = &file.origin else { return Vec::new() };
    let is_linked = match run_of(&file.name) {
        Some(_) => manifests.root_of(&absolute(&file.name)).is_none(),
        None => path.is_symlink(),
    };
    let Some(real) = is_linked.then(|| path.canonicalize().ok()).flatten() else { return Vec::new() };
    let target = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let paths = std::iter::successors(target(path), target).take(LINKS_MAX).chain([real]);
    paths.filter_map(|path| path.into_os_string().into_string().ok()).filter(|path| run_of(path).is_some()).collect()
}
