//! Backups: exports a store with its results and uploads as one tar file, and imports it.
//!
//! The archive holds `manifest.json`, then `records` (frames of table, key and value), then the files of `results` and
//! `uploads`, and last `digests.json` with the BLAKE3 digest of each. An import is unpacked into a separate directory
//! and checked against the digests before it becomes the store. It gets a new id, so leases of the original are invalid
//! for it.

use super::blobs;
use super::disk::DirLock;
use super::files::{Hashing, sync_dir};
use super::frames::{read_frame, write_frame};
use super::kv::{LogKv, View, Writes};
use super::reads::Reads;
use super::record::{FORMAT_VERSION, META_KEY, Meta, Table, decode};
use super::sequencer::unix_ms;
use super::{Layout, Opened, Store, StoreError};
use crate::upload_names::is_upload_name;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How many bytes of records an import writes in each commit.
const COMMIT_BYTES: usize = 8 << 20;
/// Maximum size of the manifest, and of the digests, which may cover millions of files.
const JSON_BYTES_MAX: u64 = 1 << 30;
/// Name prefix of the staging directory of an import.
pub(super) const STAGING_PREFIX: &str = ".import-";

/// Name prefix of the directory that holds the hard links of a [`LiveBackup`].
pub(super) const LINKS_PREFIX: &str = ".backup-";
const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    format: u8,
    store: String,
    last_applied: u64,
    records: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Transferred {
    pub records: u64,
    pub files: u64,
    /// The total size in bytes of the exported or imported records and files.
    pub bytes: u64,
}

/// Exports a data directory that no master is using to a new file. Fails if the directory cannot be read or the file
/// cannot be written, and then leaves no partial file.
pub fn export(data_dir: &Path, target: &Path) -> Result<Transferred, StoreError> {
    let opened = Opened::existing(data_dir)?.checked(data_dir)?;
    let failed = |error: io::Error| StoreError::io("write the backup", target, error);
    let dir = match target.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    let mut part = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;
    let disk = opened.disk.as_ref().ok_or_else(|| StoreError::Missing { path: data_dir.to_owned() })?;
    let done = write_archive(&*disk.view(), data_dir, BufWriter::new(part.as_file_mut())).map_err(failed)?;
    part.as_file().sync_all().map_err(failed)?;
    part.persist_noclobber(target).map_err(|error| match error.error.kind() {
        io::ErrorKind::AlreadyExists => StoreError::Exists { path: target.to_owned(), fix: "give a new file" },
        _ => failed(error.error),
    })?;
    sync_dir(dir).map_err(failed)?;
    Ok(done)
}

/// A snapshot of a running master's data directory, which copies no data. It consists of a view of the tables, and of
/// hard links that keep the result and upload files even if their jobs are forgotten.
pub struct LiveBackup {
    view: Arc<dyn View>,
    data_dir: PathBuf,
    links: tempfile::TempDir,
}

impl LiveBackup {
    pub fn begin(store: &Store, data_dir: &Path) -> Result<Self, StoreError> {
        let failed = |error| StoreError::io("keep the files of a backup", data_dir, error);
        let disk = store.disk.as_ref().ok_or_else(|| StoreError::Missing { path: data_dir.to_owned() })?;
        let links = tempfile::Builder::new().prefix(LINKS_PREFIX).tempdir_in(data_dir).map_err(failed)?;
        link_files(data_dir, links.path()).map_err(failed)?;
        Ok(Self { view: disk.view(), data_dir: data_dir.to_owned(), links })
    }

    pub fn write(self, out: impl Write) -> io::Result<Transferred> {
        // Hard-link the result and upload files again, to include files that were created between the first linking and
        // the snapshot of the tables.
        link_files(&self.data_dir, self.links.path())?;
        write_archive(&*self.view, self.links.path(), out)
    }

    /// Removes the directories of hard links that were left behind when a master was killed during a backup.
    pub(super) fn remove_leftovers(data_dir: &Path) -> io::Result<()> {
        let left = fs::read_dir(data_dir)?
            .flatten()
            .filter(|file| file.file_name().to_string_lossy().starts_with(LINKS_PREFIX));
        left.map(|dir| dir.path()).try_for_each(fs::remove_dir_all)
    }
}

fn link_files(data_dir: &Path, links: &Path) -> io::Result<()> {
    for name in file_names(data_dir)? {
        let link = links.join(&name);
        fs::create_dir_all(link.parent().unwrap_or(links))?;
        match fs::hard_link(data_dir.join(&name), link) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {}
            linked => linked?,
        }
    }
    Ok(())
}

/// Writes an archive of the tables in `view`, and of the results and uploads below `dir`.
fn write_archive(view: &dyn View, dir: &Path, out: impl Write) -> io::Result<Transferred> {
    let (mut tar, mut digests) = (tar::Builder::new(out), BTreeMap::new());
    // The records are read twice, because the tar header needs their total length.
    let (mut done, mut meta, mut hasher) = (Transferred::default(), Meta::default(), blake3::Hasher::new());
    each_record(view, |table, key, value| {
        done.records += 1;
        done.bytes += (key.len() + value.len()) as u64;
        if table == Table::Meta {
            meta = decode(table, value).map_err(io::Error::other)?;
        }
        write_frame(&mut hasher, table, key, value)
    })?;
    let manifest = Manifest {
        format: FORMAT_VERSION,
        store: meta.id.to_string(),
        last_applied: meta.last_applied,
        records: done.records,
    };
    let manifest = serde_json::to_vec(&manifest)?;
    append(&mut tar, "manifest.json", manifest.len() as u64, &manifest[..])?;
    digests.insert("manifest.json".to_owned(), blake3::hash(&manifest).to_hex().to_string());

    let len = hasher.count();
    append(&mut tar, "records", len, io::empty())?;
    each_record(view, |table, key, value| write_frame(tar.get_mut(), table, key, value))?;
    io::copy(&mut io::repeat(0).take(len.next_multiple_of(TAR_BLOCK_BYTES) - len), tar.get_mut())?;
    digests.insert("records".to_owned(), hasher.finalize().to_hex().to_string());

    for name in file_names(dir)? {
        done.bytes += add_file(&mut tar, &name, &dir.join(&name), &mut digests)?;
        done.files += 1;
    }
    let digests = serde_json::to_vec(&digests)?;
    append(&mut tar, "digests.json", digests.len() as u64, &digests[..])?;
    tar.into_inner()?.flush()?;
    Ok(done)
}

fn each_record(view: &dyn View, mut each: impl FnMut(Table, &[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
    // Skip the Raft log: an imported store belongs to no Raft group.
    for table in Table::ALL.into_iter().filter(|table| !table.is_raft_log()) {
        let mut outcome = Ok(());
        let scanned = view.scan(table, &[], &[0xff; 300], &mut |key, value| {
            outcome = each(table, key, value);
            Ok(outcome.is_ok())
        });
        scanned.map_err(io::Error::other).and(outcome)?;
    }
    Ok(())
}

fn append(tar: &mut tar::Builder<impl Write>, name: &str, len: u64, bytes: impl Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(len);
    header.set_mode(0o600);
    tar.append_data(&mut header, name, bytes)
}

fn add_file(
    tar: &mut tar::Builder<impl Write>,
    name: &str,
    path: &Path,
    digests: &mut BTreeMap<String, String>,
) -> io::Result<u64> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut reader = Hashing::new(BufReader::new(file).take(len));
    append(tar, name, len, &mut reader)?;
    digests.insert(name.to_owned(), reader.digest().to_hex().to_string());
    Ok(len)
}

/// Returns the relative paths of the results and uploads in a data directory.
fn file_names(data_dir: &Path) -> io::Result<Vec<String>> {
    let (mut names, mut dirs) = (Vec::new(), vec!["results".to_owned(), "uploads".to_owned()]);
    while let Some(dir) = dirs.pop() {
        let files = match fs::read_dir(data_dir.join(&dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            files => files?,
        };
        for file in files {
            let file = file?;
            let name = format!("{dir}/{}", file.file_name().to_string_lossy());
            if file.file_type()?.is_dir() {
                dirs.push(name);
            } else if is_file_name(&name) {
                names.push(name);
            }
        }
    }
    names.sort();
    Ok(names)
}

/// Returns whether `name`, an entry of a backup, is a path that a master creates for a result or an upload. Rejecting
/// all other paths prevents path traversal.
fn is_file_name(name: &str) -> bool {
    match name.split('/').collect::<Vec<_>>()[..] {
        ["results", job] => blobs::job_of(job).is_some(),
        ["results", job, digest] => blobs::job_of(job).is_some() && blake3::Hash::from_hex(digest).is_ok(),
        ["uploads", name] => is_upload_name(name),
        _ => false,
    }
}

/// Creates a data directory from a backup. The directory must not have a store. Fails if the backup is damaged or of
/// another version, or the directory cannot be written, and then leaves nothing behind.
pub fn import(source: &Path, data_dir: &Path) -> Result<Transferred, StoreError> {
    let is_new = !data_dir.exists();
    let _lock = DirLock::take(data_dir)?;
    let imported = import_locked(source, data_dir);
    if imported.is_err() && is_new {
        // The directory holds only the lock file, so a failure to remove it is harmless.
        let _ = fs::remove_file(data_dir.join("lock")).and_then(|()| fs::remove_dir(data_dir));
    }
    imported
}

/// Imports into a staging directory, and then moves its contents into the data directory. The store moves last, since a
/// data directory is not valid without its store.
fn import_locked(source: &Path, data_dir: &Path) -> Result<Transferred, StoreError> {
    let failed = |error: io::Error| StoreError::io("make a data directory", data_dir, error);
    let dirs = |data_dir: &Path| {
        let layout = Layout::new(data_dir);
        [layout.results(), layout.uploads(), layout.store()]
    };
    for dir in dirs(data_dir) {
        match fs::read_dir(&dir).map(|mut files| files.next().is_none()) {
            Ok(true) => {}
            Ok(false) => return Err(StoreError::Exists { path: dir, fix: "import into a new data directory" }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
    }
    for file in fs::read_dir(data_dir).map_err(failed)? {
        let file = file.map_err(failed)?;
        if file.file_name().to_string_lossy().starts_with(STAGING_PREFIX) {
            // A killed import left this staging directory behind. Holding the lock proves that no other import is
            // running.
            fs::remove_dir_all(file.path()).map_err(failed)?;
        }
    }
    let staging = tempfile::Builder::new().prefix(STAGING_PREFIX).tempdir_in(data_dir).map_err(failed)?;
    let imported = import_into(source, staging.path())?;
    for (from, to) in dirs(staging.path()).into_iter().zip(dirs(data_dir)) {
        // The target directory may already exist: `rename` replaces it if it is empty.
        fs::rename(from, to).map_err(failed)?;
    }
    sync_dir(data_dir).map_err(failed)?;
    Ok(imported)
}

fn import_into(source: &Path, data_dir: &Path) -> Result<Transferred, StoreError> {
    let failed = |error: io::Error| StoreError::io("write what is imported", data_dir, error);
    let bad = |problem: String| StoreError::Backup { path: source.to_owned(), problem };
    let damaged = |error: io::Error| bad(error.to_string());
    let layout = Layout::new(data_dir);
    let mut opened = Opened::on_disk_unchecked(data_dir)?;
    let file = File::open(source).map_err(|error| StoreError::io("read the backup", source, error))?;
    let mut tar = tar::Archive::new(BufReader::new(file));
    let (mut manifest, mut expected) = (None::<Manifest>, None::<BTreeMap<String, String>>);
    let (mut found, mut done) = (BTreeMap::new(), Transferred::default());
    for entry in tar.entries().map_err(damaged)? {
        let entry = entry.map_err(damaged)?;
        let name = entry.path().map_err(damaged)?.to_string_lossy().into_owned();
        let mut reader = Hashing::new(entry);
        match name.as_str() {
            "manifest.json" => manifest = Some(json(&mut reader).map_err(bad)?),
            "digests.json" => {
                expected = Some(json(&mut reader).map_err(bad)?);
                continue;
            }
            "records" => {
                let Some(Manifest { format, .. }) = &manifest else {
                    return Err(bad("its manifest is missing".into()));
                };
                if *format != FORMAT_VERSION {
                    return Err(bad(format!("it has format {format}, and this quipu reads {FORMAT_VERSION}")));
                }
                read_frames(&mut reader, &opened, &mut done, &bad)?;
            }
            _ => {
                if !is_file_name(&name) {
                    return Err(bad(format!("it has a file {name:.80}, which does not belong to a store")));
                }
                let target = data_dir.join(&name);
                let dir = target.parent().unwrap_or(data_dir);
                fs::create_dir_all(dir).map_err(failed)?;
                let mut file = File::create_new(&target).map_err(failed)?;
                done.bytes += copy(&mut reader, &mut file)
                    .map_err(|(reads, error)| if reads { damaged(error) } else { failed(error) })?;
                file.sync_all().and_then(|()| sync_dir(dir)).map_err(failed)?;
                done.files += 1;
            }
        }
        found.insert(name, reader.digest().to_hex().to_string());
    }
    let (Some(manifest), Some(expected)) = (manifest, expected) else {
        return Err(bad("its end is missing".into()));
    };
    if found != expected || done.records != manifest.records {
        return Err(bad("its contents do not match their digests".into()));
    }
    let bytes = opened.kv().get(Table::Meta, META_KEY)?;
    // A store that has applied no command has no metadata record.
    let meta = bytes.map_or(Ok(Meta::default()), |bytes| decode(Table::Meta, &bytes))?;
    if meta.last_applied != manifest.last_applied {
        return Err(bad(format!("its last command is {}, and should be {}", meta.last_applied, manifest.last_applied)));
    }
    opened.set_head(meta);
    let writes = opened.after_rollback(unix_ms())?;
    opened.kv().commit(writes)?;
    if let Some(mark) = &mut opened.mark {
        mark.set(meta.last_applied)?;
    }
    for dir in [layout.results(), layout.uploads(), layout.store()] {
        sync_dir(&dir).map_err(failed)?;
    }
    Ok(done)
}

fn json<T: DeserializeOwned>(reader: &mut impl Read) -> Result<T, String> {
    let mut text = Vec::new();
    reader.take(JSON_BYTES_MAX).read_to_end(&mut text).map_err(|error| error.to_string())?;
    serde_json::from_slice(&text).map_err(|error| error.to_string())
}

/// Copies `reader` to `file`. An error is paired with `true` if it came from reading, and `false` if from writing.
fn copy(reader: &mut impl Read, file: &mut File) -> Result<u64, (bool, io::Error)> {
    let (mut buffer, mut copied) = (vec![0; 64 << 10], 0);
    loop {
        let len = match reader.read(&mut buffer) {
            Ok(0) => return Ok(copied),
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err((true, error)),
        };
        file.write_all(&buffer[..len]).map_err(|error| (false, error))?;
        copied += len as u64;
    }
}

fn read_frames(
    reader: &mut impl Read,
    opened: &Opened,
    done: &mut Transferred,
    bad: &dyn Fn(String) -> StoreError,
) -> Result<(), StoreError> {
    let (mut writes, mut waiting) = (Writes::new(), 0);
    while let Some((table, key, value)) = read_frame(reader).map_err(|error| bad(error.to_string()))? {
        done.records += 1;
        done.bytes += (key.len() + value.len()) as u64;
        waiting += key.len() + value.len();
        writes.insert((table, key), Some(value.into()));
        if waiting > COMMIT_BYTES {
            opened.kv().commit(std::mem::take(&mut writes))?;
            waiting = 0;
        }
    }
    opened.kv().commit(writes)
}
