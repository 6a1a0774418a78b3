//! The job log: durable storage of accepted jobs and their progress.
//!
//! ```text
//!   Store::propose --> Sequencer: entry with its time --> apply (pure) --> one atomic, synced commit --> observer, then
//!                                                                           state + number of the last command       the caller
//! ```
//!
//! [`apply`] defines the effects of commands, [`record`] the stored format, [`kv`] the tables, and [`sequencer`] the
//! order of commands. An in-memory store follows the same rules; it serves embedded clusters, and lasts as long as the
//! process. Replication and scheduling belong in other crates.

mod appended;
pub mod apply;
pub mod backup;
pub mod blobs;
pub mod command;
pub mod contents;
pub mod disk;
pub mod disk_space;
mod error;
pub mod files;
pub mod frames;
mod garbage;
pub mod histogram;
pub mod index;
pub mod keys;
pub mod kv;
pub mod ledger;
pub mod memory;
pub mod metrics;
mod migrate;
pub mod progress;
pub mod reads;
pub mod record;
pub mod sequencer;
pub mod shard_key;
pub mod shared;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod upload_names;
pub mod verify;
pub mod wire;

pub use error::{StoreError, store_error};

use crate::disk_space::DiskWatch;
use crate::metrics::StoreMetrics;
use blobs::BlobReplicas;
use command::{Command, CommandOutcome};
use disk::{DiskKv, FolderLock};
use files::HighWater;
use kv::{Kv, MemoryKv};
use reads::Reads;
use record::{META_KEY, Meta, Table};
use sequencer::{Decided, GroupCommit, Immediate, Observer, Sequencer, State, unix_ms};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};

/// Bytes of commands that may wait to be written; clients that bring more are told to try again.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// With a number, the name of a further master's folder in that of the first, where `quipu up` keeps several.
pub const FURTHER_MASTER: &str = "master-";

/// The paths in a data folder.
#[derive(Clone, Debug)]
pub struct Layout {
    pub data_dir: PathBuf,
}

impl Layout {
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: data_dir.into() }
    }

    /// Whether something in a data folder is a master's, by its name.
    fn has(name: &str) -> bool {
        let names = ["store", "results", "uploads", "lock", "secret"];
        let prefixes = ["audit.ndjson", backup::STAGING_PREFIX, backup::LINKS_PREFIX, FURTHER_MASTER];
        names.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// The store: tables, format, mark.
    pub fn store(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    pub fn mark(&self) -> PathBuf {
        self.store().join("acknowledged")
    }

    /// How many promises this master has given to others; beside [`Self::mark`].
    pub fn promises(&self) -> PathBuf {
        self.store().join("promised")
    }

    /// Files of results, one for each job.
    pub fn results(&self) -> PathBuf {
        self.data_dir.join("results")
    }

    pub fn audit(&self) -> PathBuf {
        self.data_dir.join("audit.ndjson")
    }

    /// Uploaded tables, by digest.
    pub fn uploads(&self) -> PathBuf {
        self.data_dir.join("uploads")
    }
}

pub struct Store {
    kv: Arc<dyn Kv>,
    disk: Option<Arc<DiskKv>>,
    id: uuid::Uuid,
    /// Whether it follows a log of its own, and so keeps its id.
    is_alone: bool,
    replicas: OnceLock<Weak<dyn BlobReplicas>>,
    sequencer: Box<dyn Sequencer>,
    /// Last, so that the lock is released after the tables are closed.
    _lock: Option<FolderLock>,
}

quipu_spec::impl_send_sync!(Store { kv, disk, id, is_alone, replicas, sequencer, _lock });

/// A store that does not take commands yet; its records can be read.
pub struct Opened {
    kv: Arc<dyn Kv>,
    disk: Option<Arc<DiskKv>>,
    meta: Meta,
    mark: Option<HighWater>,
    /// The number of acknowledged commands, as the mark has it.
    acknowledged: u64,
    lock: Option<FolderLock>,
    metrics: StoreMetrics,
    /// Commits wait while it is full.
    room: DiskWatch,
    /// Unix time of this machine.
    machine_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    pub bytes: u64,
    pub journal_bytes: u64,
}

impl Opened {
    pub fn in_memory() -> Self {
        let meta = Meta { id: uuid::Uuid::new_v4(), ..Meta::default() };
        Self {
            kv: Arc::new(MemoryKv::default()),
            disk: None,
            meta,
            mark: None,
            acknowledged: 0,
            lock: None,
            metrics: StoreMetrics::default(),
            room: DiskWatch::default(),
            machine_ms: Box::new(unix_ms),
        }
    }

    /// Opens the store of a data folder, and creates it where there is none. Fails where the folder is in use, damaged,
    /// or of another version.
    pub fn on_disk(data_dir: &Path) -> Result<Self, StoreError> {
        let opened = Self::on_disk_unchecked(data_dir)?.checked(data_dir)?;
        migrate::assign_upload_owners(&opened, &Layout::new(data_dir))?;
        Ok(opened)
    }

    /// Opens an existing store without the check of [`Self::checked`]. Fails with [`StoreError::Missing`], or like
    /// [`Self::on_disk`].
    pub fn existing(data_dir: &Path) -> Result<Self, StoreError> {
        if !Layout::new(data_dir).store().exists() {
            return Err(StoreError::Missing { path: data_dir.to_owned() });
        }
        Self::on_disk_unchecked(data_dir)
    }

    /// Like [`Self::on_disk`] without the check of [`Self::checked`].
    fn on_disk_unchecked(data_dir: &Path) -> Result<Self, StoreError> {
        let layout = Layout::new(data_dir);
        let lock = FolderLock::take(data_dir)?;
        backup::LiveBackup::remove_leftovers(data_dir)
            .map_err(|error| StoreError::io("remove what a backup has left", data_dir, error))?;
        for folder in [layout.store(), layout.results(), layout.uploads()] {
            std::fs::create_dir_all(&folder)
                .map_err(|error| StoreError::io("create a subdirectory of the data directory", folder, error))?;
        }
        let disk = Arc::new(DiskKv::open(&layout.store())?);
        let (mark, acknowledged) = HighWater::open(layout.mark())?;
        // A commit is lost if the name of its folder is not durable.
        for folder in [&layout.store(), data_dir, data_dir.parent().unwrap_or(data_dir)] {
            let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
            files::sync_folder(folder).map_err(|error| StoreError::io("sync a directory", folder, error))?;
        }
        let meta = match disk.get(Table::Meta, META_KEY)? {
            Some(bytes) => record::decode(Table::Meta, &bytes)?,
            None => Meta { id: uuid::Uuid::new_v4(), ..Meta::default() },
        };
        let kv: Arc<dyn Kv> = Arc::clone(&disk) as Arc<dyn Kv>;
        let (disk, mark, lock) = (Some(disk), Some(mark), Some(lock));
        let (metrics, room, machine_ms) = (StoreMetrics::default(), DiskWatch::default(), Box::new(unix_ms));
        Ok(Self { kv, disk, meta, mark, acknowledged, lock, metrics, room, machine_ms })
    }

    /// Refuses a store that has lost acknowledged commands, or promises to other masters.
    pub fn checked(self, data_dir: &Path) -> Result<Self, StoreError> {
        self.check_promises(data_dir)?;
        let (found, acknowledged) = (self.meta.last_applied, self.acknowledged);
        if found < acknowledged {
            return Err(StoreError::Truncated { path: data_dir.to_owned(), found, acknowledged });
        }
        Ok(self)
    }

    /// Refuses a master that has lost what it has promised the others with whom it shares its log: nobody but them has it.
    fn check_promises(&self, data_dir: &Path) -> Result<(), StoreError> {
        let path = Layout::new(data_dir).promises();
        let Some(disk) = self.disk.as_ref().filter(|_| path.exists()) else { return Ok(()) };
        let ((_, promised), found) = (HighWater::open(path)?, shared::promises(&**disk)?);
        if found < promised {
            return Err(StoreError::Forgotten { path: data_dir.to_owned(), found, promised });
        }
        Ok(())
    }

    /// Wraps its tables, for tests that count or break accesses.
    #[doc(hidden)]
    pub fn through(mut self, through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>) -> Self {
        self.kv = through(self.kv);
        self
    }

    /// Goes by another clock than the machine's.
    #[doc(hidden)]
    pub fn by_clock(mut self, machine_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.machine_ms = Box::new(machine_ms);
        self
    }

    pub fn measured_by(mut self, metrics: &StoreMetrics) -> Self {
        self.metrics = metrics.clone();
        self
    }

    /// Lets commits wait while this disk is full.
    pub fn waiting_for(mut self, room: DiskWatch) -> Self {
        self.room = room;
        self
    }

    /// Whether it follows a log that several masters share, and must not go on without them.
    pub fn is_shared(&self) -> Result<bool, StoreError> {
        Ok(self.disk.as_ref().map_or(Ok(0), |disk| shared::promises(&**disk))? > 0)
    }

    /// Starts to take commands; `observer` is called with every change. Fails where the thread can't be started.
    pub fn start(self, observer: Observer) -> Result<Store, StoreError> {
        let Self { kv, disk, meta, mark, acknowledged: _, lock, metrics, room, machine_ms } = self;
        let state = State { kv: Arc::clone(&kv), meta, machine_ms, mark, observer, metrics, disk: room };
        let sequencer: Box<dyn Sequencer> = match disk {
            Some(_) => {
                let started = GroupCommit::start(state);
                Box::new(started.map_err(|error| StoreError::io("start the store's thread", "", error))?)
            }
            None => Box::new(Immediate { state: Mutex::new(state) }),
        };
        Ok(Store { kv, disk, id: meta.id, is_alone: true, replicas: OnceLock::new(), sequencer, _lock: lock })
    }
}

impl Store {
    /// The id that tells it from other stores. All masters of one log have the same, which a new one takes over with their state.
    pub fn id(&self) -> uuid::Uuid {
        match self.is_alone {
            true => self.id,
            false => self.meta().ok().flatten().map_or(self.id, |meta| meta.id),
        }
    }

    /// Wraps its sequencer, for tests that refuse commands.
    #[doc(hidden)]
    pub fn through(mut self, through: impl FnOnce(Box<dyn Sequencer>) -> Box<dyn Sequencer>) -> Self {
        self.sequencer = through(self.sequencer);
        self
    }

    /// Whether it follows a log that several masters share.
    pub fn is_shared(&self) -> bool {
        !self.is_alone
    }

    /// Where outputs and uploads are kept beside this master's disk, if anywhere.
    pub fn replicas(&self) -> Option<Arc<dyn BlobReplicas>> {
        self.replicas.get()?.upgrade()
    }

    pub fn keep_replicas_with(&self, replicas: Weak<dyn BlobReplicas>) {
        self.replicas.get_or_init(|| replicas);
    }

    /// Returns once most masters have confirmed that this one still leads, and it has applied all that they have decided. What
    /// is read after that is the present, and what is done after that outside the log is not the act of a leader that was
    /// deposed before. Fails with [`StoreError::NotLeader`].
    pub async fn confirm_lead(&self) -> Result<(), StoreError> {
        self.sequencer.confirm_lead().await
    }

    /// From now on commands are refused that need more than this [`FEATURE_LEVEL`](wire::FEATURE_LEVEL).
    pub fn limit_features(&self, level: u32) {
        self.sequencer.limit_features(level);
    }

    /// Whether a partial is to be recorded as an [`OutputRecord::Run`](record::OutputRecord::Run), where those
    /// of its job take `job_bytes` so far: small ones may add up to many groups.
    pub fn takes_as_run(&self, partial: &[u8], job_bytes: u64) -> bool {
        /// Above what piles up of a job with few groups before the dispatcher compacts it.
        const MERGED_BYTES_MAX: u64 = 24 << 20;
        (partial.len() > apply::UNMERGED_BYTES_MAX || job_bytes > MERGED_BYTES_MAX)
            && quipu_calc::reduce::JobReducers::has_groups(partial)
            && self.is_durable()
            && self.sequencer.feature_level() >= wire::RUNS_LEVEL
    }

    /// Whether a result may be [`ResultHead::Pieces`](record::ResultHead::Pieces).
    pub fn takes_pieces(&self) -> bool {
        self.is_durable() && self.sequencer.feature_level() >= wire::PIECES_LEVEL
    }

    /// Fails while a master of the cluster cannot plan a job at its start, follow a schedule that waits for another, or
    /// replace the rows of a job by their sorted pieces.
    pub fn check_planning(&self) -> Result<(), StoreError> {
        let (needed, agreed) = (wire::PLANNING_LEVEL, self.sequencer.feature_level());
        if agreed < needed { Err(StoreError::OlderMaster { needed, agreed }) } else { Ok(()) }
    }

    /// Whether anything was ever done in it.
    pub fn has_jobs(&self) -> Result<bool, StoreError> {
        Ok(self.meta()?.is_some_and(|meta| meta.last_applied > 0))
    }

    /// Whether it outlives the process.
    pub fn is_durable(&self) -> bool {
        self.disk.is_some()
    }

    /// Proposes commands; `decided` is called with their outcomes once they are durable. Never blocks on the disk.
    pub fn propose(&self, commands: Vec<Command>, decided: Decided) {
        self.sequencer.propose(commands, decided);
    }

    /// Proposes commands and waits for their outcomes. Fails where the store has stopped.
    pub async fn decide(&self, commands: Vec<Command>) -> Result<Vec<CommandOutcome>, StoreError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.propose(
            commands,
            Box::new(move |decided| {
                // The caller may be gone; the commands are valid all the same.
                let _ = sender.send(decided);
            }),
        );
        receiver.await.unwrap_or_else(|_| Err(StoreError::Stopped("its thread ended".into())))
    }

    /// The same on a thread that may block.
    pub fn decide_blocking(&self, commands: Vec<Command>) -> Result<Vec<CommandOutcome>, StoreError> {
        let (sender, decided) = std::sync::mpsc::sync_channel(1);
        self.propose(commands, Box::new(move |outcomes| drop(sender.send(outcomes))));
        decided.recv().unwrap_or_else(|_| Err(StoreError::Stopped("its thread ended".into())))
    }

    /// Whether clients may propose more; the master's own commands are limited by credits and need not ask. Fails with
    /// [`StoreError::Busy`], or with the reason why the store has stopped.
    pub fn check_room(&self) -> Result<(), StoreError> {
        if let Some(failure) = self.sequencer.failure() {
            return Err(failure);
        }
        match self.sequencer.waiting_bytes() {
            bytes if bytes > WAITING_BYTES_MAX => Err(StoreError::Busy { bytes }),
            _ => Ok(()),
        }
    }

    /// Bytes of commands that are not decided yet.
    pub fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    /// Somebody waits for room on the disk: begins to win back that of removed records.
    pub fn free_room(&self) {
        self.disk.iter().for_each(|disk| disk.collect_garbage(true));
    }

    /// Its size on the disk; `None` in memory, or where it can't be measured.
    pub fn disk_use(&self) -> Option<DiskUse> {
        let disk = self.disk.as_ref()?;
        Some(DiskUse { bytes: disk.disk_bytes().ok()?, journal_bytes: disk.journal_bytes().ok()? })
    }

    /// Why the store has stopped, if it has.
    pub fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}
