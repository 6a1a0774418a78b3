//! Migrations of data directories that an earlier release wrote.

use crate::reads::Reads;
use crate::upload_names::{owner_name, parse_name};
use crate::{Layout, Opened, StoreError, files};
use quipu_net::spec_json::SpecJson;
use quipu_spec::access::Namespace;
use quipu_spec::job::ScheduleSpec;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The namespaces that own each upload, by digest.
type Owners = BTreeMap<String, BTreeSet<Namespace>>;

/// Assigns owners to the uploads in a store of release 7276611, in which every namespace could read every upload.
///
/// An upload's owners are the namespaces whose jobs or schedules read it, or else the default namespace. Stores of
/// later releases are not migrated, because there a job may name the digest of an upload that its namespace never sent.
///
/// An old store is recognised by `last_ms` being 0. The first command after the migration sets `last_ms`, so a crash
/// before that command only repeats the migration.
pub(crate) fn assign_upload_owners(opened: &Opened, layout: &Layout) -> Result<(), StoreError> {
    let is_ownerless = opened.meta.last_applied > 0 && opened.meta.last_ms == 0;
    if !is_ownerless {
        return Ok(());
    }
    let directory = layout.uploads();
    let failed = |error| StoreError::io("assign owners to the uploads", &directory, error);
    let mut owners = read_owners(&directory).map_err(failed)?;
    for (digest, namespace) in readers(opened)? {
        if let Some(namespaces) = owners.get_mut(&digest) {
            namespaces.insert(namespace);
        }
    }
    for (digest, mut namespaces) in owners {
        if namespaces.is_empty() {
            namespaces.insert(Namespace::default());
        }
        for namespace in namespaces {
            File::create(directory.join(owner_name(&digest, &namespace))).map_err(failed)?;
        }
    }
    files::sync_dir(&directory).map_err(failed)
}

/// Returns every upload with its existing owners. An upload may already have owners after a downgrade.
fn read_owners(directory: &Path) -> io::Result<Owners> {
    let mut owners = Owners::new();
    for entry in fs::read_dir(directory)? {
        if let Some((digest, owner)) = entry?.file_name().to_str().and_then(parse_name) {
            owners.entry(digest.to_owned()).or_default().extend(owner);
        }
    }
    Ok(owners)
}

/// Returns the digests of the uploads that jobs and schedules read, each with the reader's namespace.
fn readers(opened: &Opened) -> Result<BTreeSet<(String, Namespace)>, StoreError> {
    let mut readers = BTreeSet::new();
    // Finished jobs count too, since they can be retried.
    opened.jobs(&mut |_, record| {
        let digests = record.fixed.upload.iter().flat_map(|digests| digests.split(' '));
        readers.extend(digests.map(|digest| (digest.to_owned(), record.fixed.namespace.clone())));
        true
    })?;
    for (_, record) in opened.schedules()? {
        // A damaged spec fails its schedule when the schedule is due, and must not keep the master from starting.
        if let Ok(ScheduleSpec { job, .. }) = ScheduleSpec::from_json(&record.spec) {
            readers.extend(job.uploads().map(|digest| (digest.to_owned(), job.queue.namespace.clone())));
        }
    }
    Ok(readers)
}
