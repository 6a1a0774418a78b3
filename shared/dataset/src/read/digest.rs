//! Digests of shared paths, by which workers confirm what a master has listed.

use super::pattern::FilePattern;
use quipu_node::files::{SharedDirs, revalidate};
use quipu_node::probe::mounts_holding;
use quipu_spec::storage::{ListingDigest, Listings};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

/// Bounds the work for a path that has grown since the master checked it against the configured limits.
const FILES_MAX: usize = 2_000_000;
/// Of a longer file, only the size and this many bytes are hashed. Tenants choose the files.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Returns the digests of those directories, patterns and files among `paths` that can be read within `dirs`.
pub fn listings(dirs: &SharedDirs, paths: Vec<String>) -> Listings {
    paths.into_iter().filter_map(|path| digest(dirs, &path).map(|digest| (path, digest))).collect()
}

fn short(hash: blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

fn digest(dirs: &SharedDirs, text: &str) -> Option<ListingDigest> {
    let (path, mut digest) = (Path::new(text), ListingDigest::default());
    dirs.dir_of(path).ok()?;
    revalidate(path);
    let locations = if let Ok(file) = dirs.open(None, path) {
        let size = file.metadata().ok()?.len().to_le_bytes();
        let hash = blake3::Hasher::new().update(&size).update_reader(file.take(FILE_BYTES_MAX)).ok()?.finalize();
        digest.groups.insert(0, (1, short(hash)));
        vec![path.canonicalize().ok()?]
    } else {
        let pattern =
            if dirs.metadata(path).is_ok() { FilePattern::dir(text) } else { FilePattern::parse(text).ok()? };
        let (files, mut parents) = (pattern.walk_within(dirs, FILES_MAX).ok()?.files, BTreeSet::new());
        for file in &files {
            let parent = file.name.rsplit_once('/')?.0;
            let (count, names) = digest.groups.entry(blake3::hash(parent.as_bytes()).as_bytes()[0]).or_default();
            *count += 1;
            *names ^= short(blake3::hash(file.name.as_bytes()));
            parents.insert(parent);
        }
        parents.into_iter().filter_map(|parent| Path::new(parent).canonicalize().ok()).collect()
    };
    let mounts = mounts_holding(&locations);
    let sources = String::from_iter(mounts.iter().map(|mount| &*mount.source));
    digest.mounts = short(blake3::hash(sources.as_bytes()));
    digest.is_network = mounts.iter().any(|mount| mount.is_network);
    Some(digest)
}
