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
pub mod collect;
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
pub mod rollback;
pub mod sequencer;
mod shard_key;
pub mod shared;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod upload_names;
pub mod verify;
pub mod wire;

pub use error::{StoreError, store_error, unknown_job};

use crate::disk_space::DiskWatch;
use crate::metrics::StoreMetrics;
use blobs::BlobReplicas;
use command::{Command, CommandOutcome};
use disk::{DirLock, DiskKv};
use files::HighWater;
use kv::{Kv, MemoryKv};
use parking_lot::Mutex;
use reads::Reads;
use record::{META_KEY, Meta, Table};
use sequencer::{Decided, GroupCommit, Immediate, Observer, Sequencer, State, unix_ms};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

/// Limit on the bytes of commands waiting to be written. Beyond it, clients must retry.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Name prefix of the data directories of additional masters. `quipu up` creates them inside the first master's data
/// directory.
pub const FURTHER_MASTER: &str = "master-";

/// The paths in a data directory.
#[derive(Clone, Debug)]
pub struct Layout {
    pub data_dir: PathBuf,
}

impl Layout {
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: data_dir.into() }
    }

    /// Returns whether the entry `name` of a data directory belongs to a master.
    fn has(name: &str) -> bool {
        let names = ["store", "results", "uploads", "lock", "secret"];
        let prefixes = ["audit.ndjson", backup::STAGING_PREFIX, backup::LINKS_PREFIX, FURTHER_MASTER];
        names.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Returns the directory of the tables, the format file and the high-water mark.
    pub fn store(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    pub fn mark(&self) -> PathBuf {
        self.store().join("acknowledged")
    }

    /// Returns the path of the file that counts the Raft votes and log appends that this master has synced, which other
    /// masters rely on.
    pub fn promises(&self) -> PathBuf {
        self.store().join("promised")
    }

    /// Returns the directory of result files, one per job.
    pub fn results(&self) -> PathBuf {
        self.data_dir.join("results")
    }

    pub fn audit(&self) -> PathBuf {
        self.data_dir.join("audit.ndjson")
    }

    /// Returns the directory of uploaded tables, which are named by digest.
    pub fn uploads(&self) -> PathBuf {
        self.data_dir.join("uploads")
    }
}

pub struct Store {
    kv: Arc<dyn Kv>,
    disk: Option<Arc<DiskKv>>,
    id: uuid::Uuid,
    /// True if the log is not replicated, in which case `id` never changes.
    is_alone: bool,
    replicas: OnceLock<Weak<dyn BlobReplicas>>,
    sequencer: Box<dyn Sequencer>,
    /// The lock on the data directory. This field is declared last, so that the lock is released after the tables are
    /// closed.
    _lock: Option<DirLock>,
}

quipu_spec::impl_send_sync!(Store { kv, disk, id, is_alone, replicas, sequencer, _lock });

/// An open store whose records can be read, but which does not accept commands yet.
pub struct Opened {
    kv: Arc<dyn Kv>,
    disk: Option<Arc<DiskKv>>,
    meta: Meta,
    mark: Option<HighWater>,
    /// The number of acknowledged commands, according to the high-water mark.
    acknowledged: u64,
    lock: Option<DirLock>,
    metrics: StoreMetrics,
    /// The disk's free space. Commits wait while the disk is full.
    disk_watch: DiskWatch,
    /// Returns the system's Unix time in milliseconds.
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
            disk_watch: DiskWatch::default(),
            machine_ms: Box::new(unix_ms),
        }
    }

    /// Opens the store of a data directory, creating it if necessary. Fails if the directory is in use, damaged, or of
    /// another version.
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

    /// Opens a store like [`Self::on_disk`], but without the check of [`Self::checked`].
    fn on_disk_unchecked(data_dir: &Path) -> Result<Self, StoreError> {
        let layout = Layout::new(data_dir);
        let lock = DirLock::take(data_dir)?;
        backup::LiveBackup::remove_leftovers(data_dir)
            .map_err(|error| StoreError::io("remove what a backup has left", data_dir, error))?;
        for dir in [layout.store(), layout.results(), layout.uploads()] {
            std::fs::create_dir_all(&dir)
                .map_err(|error| StoreError::io("create a subdirectory of the data directory", dir, error))?;
        }
        let disk = Arc::new(DiskKv::open(&layout.store())?);
        let (mark, acknowledged) = HighWater::open(layout.mark())?;
        // Sync the store's directory and its parents, because a crash could lose a commit if their directory entries
        // were not durable.
        for dir in [&layout.store(), data_dir, data_dir.parent().unwrap_or(data_dir)] {
            let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            files::sync_dir(dir).map_err(|error| StoreError::io("sync a directory", dir, error))?;
        }
        let meta = match disk.get(Table::Meta, META_KEY)? {
            Some(bytes) => record::decode(Table::Meta, &bytes)?,
            None => Meta { id: uuid::Uuid::new_v4(), ..Meta::default() },
        };
        let kv: Arc<dyn Kv> = Arc::clone(&disk) as Arc<dyn Kv>;
        let (disk, mark, lock) = (Some(disk), Some(mark), Some(lock));
        let (metrics, disk_watch, machine_ms) = (StoreMetrics::default(), DiskWatch::default(), Box::new(unix_ms));
        Ok(Self { kv, disk, meta, mark, acknowledged, lock, metrics, disk_watch, machine_ms })
    }

    /// Refuses a store that has lost acknowledged commands, or Raft votes and appends that other masters rely on.
    pub fn checked(self, data_dir: &Path) -> Result<Self, StoreError> {
        self.check_promises(data_dir)?;
        let (found, acknowledged) = (self.meta.last_applied, self.acknowledged);
        if found < acknowledged {
            return Err(StoreError::Truncated { path: data_dir.to_owned(), found, acknowledged });
        }
        Ok(self)
    }

    /// Refuses a replicated store that has lost Raft votes or appends that it had confirmed. Only the other masters
    /// still have the lost state.
    fn check_promises(&self, data_dir: &Path) -> Result<(), StoreError> {
        let path = Layout::new(data_dir).promises();
        let Some(disk) = &self.disk else { return Ok(()) };
        if !path.exists() {
            return Ok(());
        }
        let ((_, promised), found) = (HighWater::open(path)?, shared::promises(&**disk)?);
        if found < promised {
            return Err(StoreError::Forgotten { path: data_dir.to_owned(), found, promised });
        }
        Ok(())
    }

    /// Wraps the tables, for tests that count accesses or inject failures.
    #[doc(hidden)]
    pub fn through(mut self, through: impl FnOnce(Arc<dyn Kv>) -> Arc<dyn Kv>) -> Self {
        self.kv = through(self.kv);
        self
    }

    /// Replaces the system clock, for tests.
    #[doc(hidden)]
    pub fn by_clock(mut self, machine_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.machine_ms = Box::new(machine_ms);
        self
    }

    pub fn measured_by(mut self, metrics: &StoreMetrics) -> Self {
        self.metrics = metrics.clone();
        self
    }

    /// Makes commits wait while the watched disk is full.
    pub fn waiting_for(mut self, disk_watch: DiskWatch) -> Self {
        self.disk_watch = disk_watch;
        self
    }

    /// Returns whether the log is replicated, so that this master must not run without the others.
    pub fn is_shared(&self) -> Result<bool, StoreError> {
        Ok(self.disk.as_ref().map_or(Ok(0), |disk| shared::promises(&**disk))? > 0)
    }

    /// Starts accepting commands, and calls `observer` with every change. Fails if the commit thread cannot be started.
    pub fn start(self, observer: Observer) -> Result<Store, StoreError> {
        let Self { kv, disk, meta, mark, acknowledged: _, lock, metrics, disk_watch, machine_ms } = self;
        let state = State { kv: Arc::clone(&kv), meta, machine_ms, mark, observer, metrics, disk: disk_watch };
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
    /// Returns the store's unique id. All masters of a replicated log have the same id: a new master adopts it when it
    /// receives their state.
    pub fn id(&self) -> uuid::Uuid {
        if self.is_alone { self.id } else { self.meta().ok().flatten().map_or(self.id, |meta| meta.id) }
    }

    /// Wraps the sequencer, for tests that refuse commands.
    #[doc(hidden)]
    pub fn through(mut self, through: impl FnOnce(Box<dyn Sequencer>) -> Box<dyn Sequencer>) -> Self {
        self.sequencer = through(self.sequencer);
        self
    }

    /// Returns whether the log is replicated among several masters.
    pub fn is_shared(&self) -> bool {
        !self.is_alone
    }

    /// Returns the replicas of outputs and uploads outside this master's disk, if any.
    pub fn replicas(&self) -> Option<Arc<dyn BlobReplicas>> {
        self.replicas.get()?.upgrade()
    }

    pub fn keep_replicas_with(&self, replicas: Weak<dyn BlobReplicas>) {
        self.replicas.get_or_init(|| replicas);
    }

    /// Waits until a quorum has confirmed that this master is still the leader, and until this master has applied every
    /// committed command. Later reads are then current, and later side effects outside the log do not come from a
    /// leader that was already deposed. Fails with [`StoreError::NotLeader`].
    pub async fn confirm_lead(&self) -> Result<(), StoreError> {
        self.sequencer.confirm_lead().await
    }

    /// Refuses later commands that need a [`FEATURE_LEVEL`](wire::FEATURE_LEVEL) above `level`.
    pub fn limit_features(&self, level: u32) {
        self.sequencer.limit_features(level);
    }

    /// Returns whether to record a partial as an [`OutputRecord::Run`](record::OutputRecord::Run), which the dispatcher
    /// merges instead of the store. `job_bytes` is the total size of the job's partials so far; it matters because many
    /// small partials can add up to many groups.
    pub fn takes_as_run(&self, partial: &[u8], job_bytes: u64) -> bool {
        /// The total size of a job's partials up to which the store merges them itself. A job with few groups stays
        /// below this limit, because the dispatcher compacts its partials earlier.
        const MERGED_BYTES_MAX: u64 = 24 << 20;
        (partial.len() > apply::UNMERGED_BYTES_MAX || job_bytes > MERGED_BYTES_MAX)
            && quipu_calc::reduce::JobReducers::has_groups(partial)
            && self.is_durable()
            && self.sequencer.feature_level() >= wire::RUNS_LEVEL
    }

    /// Returns whether a long result may be stored in chunks, as [`ResultHead::Chunks`](record::ResultHead::Chunks).
    pub fn takes_chunks(&self) -> bool {
        self.is_durable() && self.sequencer.feature_level() >= wire::CHUNKS_LEVEL
    }

    /// Fails while some master is too old to support these features: planning a job at its start, schedules that wait
    /// for other schedules, and replacing the rows of a job by their sorted chunks.
    pub fn check_planning(&self) -> Result<(), StoreError> {
        let (needed, agreed) = (wire::PLANNING_LEVEL, self.sequencer.feature_level());
        if agreed < needed { Err(StoreError::OlderMaster { needed, agreed }) } else { Ok(()) }
    }

    /// Returns whether any command was ever applied.
    pub fn has_jobs(&self) -> Result<bool, StoreError> {
        Ok(self.meta()?.is_some_and(|meta| meta.last_applied > 0))
    }

    /// Returns whether the store outlives the process.
    pub fn is_durable(&self) -> bool {
        self.disk.is_some()
    }

    /// Proposes commands; `decided` is called with their outcomes once they are durable. Never blocks on the disk.
    pub fn propose(&self, commands: Vec<Command>, decided: Decided) {
        self.sequencer.propose(commands, decided);
    }

    /// Proposes commands and waits for their outcomes. Fails if the store has stopped.
    pub async fn decide(&self, commands: Vec<Command>) -> Result<Vec<CommandOutcome>, StoreError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.propose(
            commands,
            Box::new(move |decided| {
                // Ignore a send error: the commands take effect even if the caller has stopped waiting.
                let _ = sender.send(decided);
            }),
        );
        receiver.await.unwrap_or_else(|_| Err(StoreError::Stopped("its thread ended".into())))
    }

    /// Proposes commands like [`Self::decide`], but blocks the thread.
    pub fn decide_blocking(&self, commands: Vec<Command>) -> Result<Vec<CommandOutcome>, StoreError> {
        let (sender, decided) = std::sync::mpsc::sync_channel(1);
        self.propose(commands, Box::new(move |outcomes| drop(sender.send(outcomes))));
        decided.recv().unwrap_or_else(|_| Err(StoreError::Stopped("its thread ended".into())))
    }

    /// Checks that the store has capacity for more commands from clients. The master's own commands skip this check,
    /// because the workers' credits already limit them. Fails with [`StoreError::Busy`], or with the reason why the
    /// store has stopped.
    pub fn check_capacity(&self) -> Result<(), StoreError> {
        if let Some(failure) = self.sequencer.failure() {
            return Err(failure);
        }
        match self.sequencer.waiting_bytes() {
            bytes if bytes > WAITING_BYTES_MAX => Err(StoreError::Busy { bytes }),
            _ => Ok(()),
        }
    }

    /// Returns the bytes of commands that are not committed yet.
    pub fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    /// Starts to reclaim the disk space of removed records, because a writer is waiting for space.
    pub fn reclaim_space(&self) {
        self.disk.iter().for_each(|disk| disk.collect_garbage(true));
    }

    /// Returns the store's size on disk, or `None` if it is in memory or cannot be measured.
    pub fn disk_use(&self) -> Option<DiskUse> {
        let disk = self.disk.as_ref()?;
        Some(DiskUse { bytes: disk.disk_bytes().ok()?, journal_bytes: disk.journal_bytes().ok()? })
    }

    /// Returns the reason why the store has stopped, if it has.
    pub fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}
