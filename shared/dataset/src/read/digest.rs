//! Digests of shared paths, by which workers confirm what a master has listed.

use super::find::listed_objects;
use super::pattern::{FilePattern, FoundFile};
use crate::error::{DatasetError, is_storage_failure};
use quipu_node::files::{SharedDirs, SharedFileError, revalidate};
use quipu_node::objects::{ObjectStores, SharedUrls, is_url};
use quipu_node::probe::{ProbedStorage, mounts_holding};
use quipu_spec::storage::{ListingDigest, Listings};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

/// Bounds the work for a path that has grown since the master checked it against the configured limits.
const FILES_MAX: usize = 2_000_000;
/// Of a longer file, only the size and this many bytes are hashed. Tenants choose the files.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Returns the digests of those directories, patterns and files among `paths` that a node can read.
pub fn listings(storage: &ProbedStorage, paths: Vec<String>) -> Listings {
    let urls = if storage.checks_urls { storage.stores.inputs.clone() } else { SharedUrls::Any };
    let stores = storage.stores.reading_only(urls);
    paths
        .into_iter()
        .filter_map(|path| digest(&storage.inputs, &stores, &path).ok().map(|digest| (path, digest)))
        .collect()
}

/// Like [`listings`], for the master that plans a job. Workers confirm only the paths that it returns.
///
/// # Errors
/// If the file system fails twice for one path.
pub fn try_listings(dirs: &SharedDirs, stores: &ObjectStores, paths: Vec<String>) -> Result<Listings, DatasetError> {
    let list = |path: String| {
        // On NFS, a handle becomes stale if another machine replaces its file or directory.
        let retry =
            |error: DatasetError| if error.is_storage_failure() { digest(dirs, stores, &path) } else { Err(error) };
        match digest(dirs, stores, &path).or_else(retry) {
            Ok(digest) => Some(Ok((path, digest))),
            Err(error) => error.is_storage_failure().then_some(Err(error)),
        }
    };
    paths.into_iter().filter_map(list).collect()
}

fn short(hash: blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

/// Adds the names of `files` to a digest, and returns their directories.
fn add_names<'a>(digest: &mut ListingDigest, files: &'a [FoundFile]) -> BTreeSet<&'a str> {
    let mut parents = BTreeSet::new();
    for file in files {
        let parent = file.name.rsplit_once('/').unwrap_or_default().0;
        let (count, names) = digest.groups.entry(blake3::hash(parent.as_bytes()).as_bytes()[0]).or_default();
        *count += 1;
        *names ^= short(blake3::hash(file.name.as_bytes()));
        parents.insert(parent);
    }
    parents
}

fn digest(dirs: &SharedDirs, stores: &ObjectStores, text: &str) -> Result<ListingDigest, DatasetError> {
    let (path, mut digest) = (Path::new(text), ListingDigest::default());
    if is_url(text) {
        let objects = listed_objects(text, stores, FILES_MAX)?;
        // A single object needs no vote, because workers compare its ETag.
        if objects.is_empty() {
            return Err(DatasetError::not_found(format!("{text} lists no objects")));
        }
        add_names(&mut digest, &objects);
        return Ok(digest);
    }
    let failure = |error| DatasetError::read(text, error);
    dirs.dir_of(path).map_err(|error| failure(error.into()))?;
    revalidate(path);
    let file = match dirs.open(None, path) {
        Err(SharedFileError::Io { error, .. }) if is_storage_failure(&error) => return Err(failure(error)),
        opened => opened.ok(),
    };
    let locations = if let Some(file) = file {
        let size = file.metadata().map_err(failure)?.len().to_le_bytes();
        let hash =
            blake3::Hasher::new().update(&size).update_reader(file.take(FILE_BYTES_MAX)).map_err(failure)?.finalize();
        digest.groups.insert(0, (1, short(hash)));
        vec![path.canonicalize().map_err(failure)?]
    } else {
        let pattern = match dirs.metadata(path) {
            Ok(_) => FilePattern::dir(text),
            Err(error) if is_storage_failure(&error) => return Err(failure(error)),
            Err(_) => FilePattern::parse(text)?,
        };
        let files = pattern.walk_within(dirs, FILES_MAX)?.files;
        let parents = add_names(&mut digest, &files);
        parents.into_iter().filter_map(|parent| Path::new(parent).canonicalize().ok()).collect()
    };
    let mounts = mounts_holding(&locations);
    let sources = String::from_iter(mounts.iter().map(|mount| &*mount.source));
    digest.mounts = short(blake3::hash(sources.as_bytes()));
    digest.is_network = mounts.iter().any(|mount| mount.is_network);
    Ok(digest)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_storage_failure_is_an_error() {
        let list = |path: &str| try_listings(&SharedDirs::Any, &ObjectStores::default(), vec![path.into()]);
        // The first page is not mapped, so reading it fails with `EIO`.
        assert!(list("/proc/self/mem").is_err());
        assert!(list("/proc/self/missing/*").unwrap().is_empty());
    }
}
