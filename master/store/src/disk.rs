//! The store's tables on the disk, in fjall; every commit is synced.

use super::frames::Frame;
use super::garbage::TableGarbage;
use super::kv::{Each, FrameOrder, Kv, LogKv, Received, View, Writes};
use super::record::{FORMAT_VERSION, Table, last_number};
use super::{Layout, StoreError};
use crate::disk_space::DiskWatch;
use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, Readable, Snapshot};
use parking_lot::{Mutex, RwLock};
use quipu_node::private::own_dir;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

/// Bytes of a table that are kept in memory before they are written as a sorted file.
const MEMTABLE_BYTES: u64 = 8 << 20;
/// Maximum size of the journals, which bounds the replay at start-up.
const JOURNAL_BYTES: u64 = 64 << 20;
/// The size of fjall's read cache.
const CACHE_BYTES: u64 = 32 << 20;
/// The name of the file that holds the store's format version.
const FORMAT_FILE: &str = "format";
/// The key in [`Table::Member`] that holds the generation number of the current keyspaces. It exists only if the state
/// was installed from a snapshot.
pub const GENERATION_KEY: &[u8] = b"generation";

pub struct DiskKv {
    database: Database,
    keyspaces: RwLock<Keyspaces>,
    /// The last [`Keyspaces::generation`] that was allocated.
    last_generation: AtomicU64,
    dir: PathBuf,
    disk: DiskWatch,
    /// The most recently started garbage collection thread.
    collector: Mutex<Option<JoinHandle<()>>>,
}

/// The fjall keyspaces that hold one generation of the store's state. A snapshot from another master is written to a
/// new generation, beside the current one.
#[derive(Clone)]
struct Keyspaces {
    generation: u64,
    /// One keyspace per table, in the order of [`Table::ALL`].
    by_table: Vec<Keyspace>,
    /// Garbage counters for the tables with large values.
    garbage: Arc<[(Table, TableGarbage); 2]>,
}

impl Keyspaces {
    fn open(database: &Database, generation: u64) -> fjall::Result<Self> {
        let open = |table: &Table| open_keyspace(database, &keyspace_name(*table, generation));
        Ok(Self::new(generation, Table::ALL.iter().map(open).collect::<Result<_, _>>()?))
    }

    fn new(generation: u64, by_table: Vec<Keyspace>) -> Self {
        let garbage =
            [Table::Shards, Table::Results].map(|table| (table, TableGarbage::new(&by_table[table as usize])));
        Self { generation, by_table, garbage: Arc::new(garbage) }
    }

    fn get(&self, table: Table) -> &Keyspace {
        &self.by_table[table as usize]
    }

    fn add(&self, batch: &mut OwnedWriteBatch, writes: Writes) {
        for ((table, key), value) in writes {
            if let Some((_, garbage)) = self.garbage.iter().find(|(own, _)| *own == table) {
                garbage.count(&key, value.as_deref());
            }
            match value {
                Some(value) => batch.insert(self.get(table), key, value.as_ref()),
                None => batch.remove(self.get(table), key),
            }
        }
    }
}

fn open_keyspace(database: &Database, name: &str) -> fjall::Result<Keyspace> {
    database.keyspace(name, || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES))
}

fn keyspace_name(table: Table, generation: u64) -> String {
    match generation {
        0 => table.name().to_owned(),
        _ if table.is_own() => table.name().to_owned(),
        _ => format!("{}.{generation}", table.name()),
    }
}

impl DiskKv {
    /// Opens the tables in `dir`, creating it if necessary. The caller must hold the data directory's lock. Fails if
    /// the directory cannot be used, or was written by another version.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        fs::create_dir_all(dir).map_err(|error| StoreError::io("make the store's directory", dir, error))?;
        check_format(dir)?;
        let failed = |error: fjall::Error| open_error(dir, &error);
        let database = Database::builder(dir.join("tables"))
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNAL_BYTES)
            .manual_journal_persist(true)
            .worker_threads(1)
            .open()
            .map_err(failed)?;
        let own = open_keyspace(&database, Table::Member.name()).map_err(failed)?;
        let generation = own.get(GENERATION_KEY).map_err(failed)?.map_or(0, |bytes| last_number(&bytes));
        remove_generations(&database, |found| found != generation).map_err(failed)?;
        let keyspaces = Keyspaces::open(&database, generation).map_err(failed)?;
        sync_names(dir)?;
        let (keyspaces, last_generation) = (RwLock::new(keyspaces), AtomicU64::new(generation));
        let (disk, collector) = (DiskWatch::new(dir.to_owned(), 0), Mutex::default());
        Ok(Self { database, keyspaces, last_generation, dir: dir.to_owned(), disk, collector })
    }

    fn keyspace(&self, table: Table) -> Keyspace {
        self.keyspaces.read().get(table).clone()
    }

    fn error_mapper(&self, doing: &'static str) -> impl Fn(fjall::Error) -> StoreError {
        error_mapper(&self.dir, doing)
    }

    /// Returns the bytes on disk, including the journals.
    pub(crate) fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.database.disk_space().map_err(self.error_mapper("measure the store"))
    }

    /// Returns the bytes of the journals, which are replayed at start-up.
    pub fn journal_bytes(&self) -> Result<u64, StoreError> {
        self.database.journal_disk_space().map_err(self.error_mapper("measure the store's journals"))
    }

    /// Rewrites the tables in order and drops overwritten values.
    pub fn compact(&self) -> Result<(), StoreError> {
        for keyspace in &self.keyspaces.read().by_table {
            keyspace
                .rotate_memtable_and_wait()
                .and_then(|()| keyspace.major_compact())
                .map_err(self.error_mapper("compact the store"))?;
        }
        Ok(())
    }
}

impl Kv for DiskKv {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.keyspace(table).get(key).map_err(self.error_mapper("read the store"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        scan(self.keyspace(table).range(from..to), each, self.error_mapper("read the store"))
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.write_batch(writes, Some(durability()))
    }
}

impl LogKv for DiskKv {
    fn write(&self, writes: Writes) -> Result<(), StoreError> {
        self.write_batch(writes, None)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.database.persist(durability()).map_err(self.error_mapper("write to the store"))
    }

    fn view(&self) -> Arc<dyn View> {
        let keyspaces = self.keyspaces.read();
        Arc::new(DiskView { snapshot: self.database.snapshot(), keyspaces: keyspaces.clone(), dir: self.dir.clone() })
    }

    fn receive(
        self: Arc<Self>,
        next: &mut dyn FnMut() -> Result<Option<Frame>, StoreError>,
    ) -> Result<Box<dyn Received>, StoreError> {
        let map_error = self.error_mapper("write a received state");
        let generation = self.last_generation.fetch_add(1, Ordering::Relaxed) + 1;
        let keyspaces = Keyspaces::open(&self.database, generation).map_err(&map_error)?;
        let received = Box::new(DiskState { kv: Arc::clone(&self), keyspaces });
        let (mut order, mut pending) = (FrameOrder::default(), next()?);
        while let Some((table, ..)) = pending {
            let mut ingestion = received.keyspaces.get(table).start_ingestion().map_err(&map_error)?;
            while let Some((_, key, value)) = pending.take_if(|(found, ..)| *found == table) {
                order.check(table, &key)?;
                ingestion.write(key, value).map_err(&map_error)?;
                pending = next()?;
            }
            ingestion.finish().map_err(&map_error)?;
        }
        sync_names(&self.dir)?;
        Ok(received)
    }
}

/// A snapshot that was received from another master, and written to its own keyspaces.
struct DiskState {
    kv: Arc<DiskKv>,
    /// The received keyspaces or, after installation, the old keyspaces that they replaced.
    keyspaces: Keyspaces,
}

impl Received for DiskState {
    fn install(mut self: Box<Self>, writes: Writes) -> Result<(), StoreError> {
        let kv = Arc::clone(&self.kv);
        let mut present = kv.keyspaces.write();
        let mut batch = kv.database.batch().durability(Some(durability()));
        // Recreate the garbage counters, now that the files of the keyspaces exist.
        self.keyspaces = Keyspaces::new(self.keyspaces.generation, self.keyspaces.by_table.clone());
        self.keyspaces.add(&mut batch, writes);
        batch.insert(self.keyspaces.get(Table::Member), GENERATION_KEY, self.keyspaces.generation.to_be_bytes());
        batch.commit().map_err(kv.error_mapper("install a received state"))?;
        std::mem::swap(&mut *present, &mut self.keyspaces);
        Ok(())
    }
}

impl Drop for DiskState {
    fn drop(&mut self) {
        // Remove this generation's keyspaces. If readers still use them, their files remain until those readers finish.
        let over = self.keyspaces.generation;
        if let Err(error) = remove_generations(&self.kv.database, |found| found == over) {
            tracing::warn!(error = %problem(&error), "remove an obsolete state; the next start will retry");
        }
    }
}

impl DiskKv {
    fn write_batch(&self, writes: Writes, durability: Option<PersistMode>) -> Result<(), StoreError> {
        let mut batch = self.database.batch().durability(durability);
        let keyspaces = self.keyspaces.read();
        keyspaces.add(&mut batch, writes);
        batch.commit().map_err(self.error_mapper("write to the store"))?;
        drop(keyspaces);
        self.collect_garbage(false);
        Ok(())
    }

    /// Starts garbage collection if it is due and not running. `is_awaited` means that a writer is waiting for space.
    pub(super) fn collect_garbage(&self, is_awaited: bool) {
        let garbage = Arc::clone(&self.keyspaces.read().garbage);
        let mut collector = self.collector.lock();
        if collector.as_ref().is_none_or(JoinHandle::is_finished) {
            *collector = garbage.iter().find_map(|(_, garbage)| garbage.collect(&self.disk, is_awaited));
        }
    }

    /// Waits for a running garbage collection to finish.
    pub(super) fn finish_collecting(&self) {
        let collector = self.collector.lock().take();
        // Ignore a panic of the collector thread, which was already logged.
        let _ = collector.map(JoinHandle::join);
    }
}

impl Drop for DiskKv {
    fn drop(&mut self) {
        self.finish_collecting();
    }
}

struct DiskView {
    snapshot: Snapshot,
    keyspaces: Keyspaces,
    dir: PathBuf,
}

impl View for DiskView {
    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        let range = self.snapshot.range(self.keyspaces.get(table), from..to);
        scan(range, each, error_mapper(&self.dir, "read the store"))
    }
}

fn scan(range: fjall::Iter, each: Each<'_>, map_error: impl Fn(fjall::Error) -> StoreError) -> Result<(), StoreError> {
    for guard in range {
        let (key, value) = guard.into_inner().map_err(&map_error)?;
        if !each(&key, &value)? {
            break;
        }
    }
    Ok(())
}

/// Removes the keyspaces of the generations that `is_over` selects: obsolete states, or received states that were never
/// installed.
fn remove_generations(database: &Database, is_over: impl Fn(u64) -> bool) -> fjall::Result<()> {
    for name in database.list_keyspace_names() {
        let (table, generation) = match name.split_once('.') {
            Some((table, generation)) => (table, generation.parse().ok()),
            None => (&*name, Some(0)),
        };
        // Keep unknown keyspaces, which may belong to a later version.
        let is_ours = Table::ALL.into_iter().any(|known| known.name() == table && !known.is_own());
        if is_ours && generation.is_some_and(&is_over) {
            database.delete_keyspace(open_keyspace(database, &name)?)?;
        }
    }
    Ok(())
}

/// Syncs the directories that contain the keyspace directories. fjall syncs only the contents of each keyspace
/// directory, and not its entry in the parent.
fn sync_names(dir: &Path) -> Result<(), StoreError> {
    for made in [dir.join("tables/keyspaces"), dir.join("tables")] {
        super::files::sync_dir(&made).map_err(|error| StoreError::io("sync a directory of the store", &made, error))?;
    }
    Ok(())
}

fn error_mapper(dir: &Path, doing: &'static str) -> impl Fn(fjall::Error) -> StoreError {
    let dir = dir.to_owned();
    move |error| match error {
        // A storage error without an underlying system error means that the data is corrupt.
        fjall::Error::Storage(ref inner) if inner.source().is_none() => {
            StoreError::Corrupt { table: "all", problem: format!("{inner:?}") }
        }
        error => StoreError::io(doing, &dir, problem(&error)),
    }
}

/// Returns the persist mode of a commit, which is synced before it is acknowledged. The power-failure tests also build
/// a version with the feature `unsafe-no-sync`, which must lose data.
fn durability() -> PersistMode {
    if cfg!(feature = "unsafe-no-sync") { PersistMode::Buffer } else { PersistMode::SyncData }
}

/// Refuses a directory of another format version, and writes the version into a new directory.
fn check_format(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(FORMAT_FILE);
    let ours = format!("quipu store {FORMAT_VERSION}\n");
    match fs::read_to_string(&path) {
        Ok(found) if found == ours => Ok(()),
        Ok(found) => Err(StoreError::Format {
            path: dir.to_owned(),
            found: found.trim().trim_start_matches("quipu store ").chars().take(40).collect(),
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && !dir.join("tables").exists() => {
            super::files::write_durably(&path, ours.as_bytes())
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(StoreError::Format { path: dir.to_owned(), found: "none (its file `format` is missing)".into() })
        }
        Err(error) => Err(StoreError::io("read the store's format", path, error)),
    }
}

fn open_error(dir: &Path, error: &fjall::Error) -> StoreError {
    match error {
        fjall::Error::Locked => StoreError::Locked { path: dir.to_owned() },
        fjall::Error::InvalidVersion(version) => {
            StoreError::Format { path: dir.to_owned(), found: format!("{version:?} of its tables") }
        }
        fjall::Error::Io(error) => StoreError::io("open the store", dir, error),
        error => StoreError::Corrupt { table: "all", problem: format!("{error:?}") },
    }
}

fn problem(error: &fjall::Error) -> String {
    match error {
        fjall::Error::Io(error) => error.to_string(),
        fjall::Error::Poisoned => "an earlier write failed".into(),
        error => format!("{error:?}"),
    }
}

/// The lock on a data directory. It is released on drop, or when the process ends.
#[derive(Debug)]
pub(crate) struct DirLock {
    _file: File,
}

impl DirLock {
    /// Takes the lock, creating the directory if necessary. Fails with [`StoreError::Locked`] if another process holds
    /// it.
    pub(crate) fn take(data_dir: &Path) -> Result<Self, StoreError> {
        own_dir(data_dir, Layout::has)
            .map_err(|error| StoreError::Open { path: data_dir.to_owned(), problem: error.to_string() })?;
        let path = data_dir.join("lock");
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(|error| StoreError::io("open the data directory's lock", &path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { _file: file }),
            Err(fs::TryLockError::WouldBlock) => Err(StoreError::Locked { path: data_dir.to_owned() }),
            Err(fs::TryLockError::Error(error)) => Err(StoreError::io("lock the data directory", path, error)),
        }
    }
}
